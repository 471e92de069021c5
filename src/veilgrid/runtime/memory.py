"""The memory that this process can use."""

import os
import sys


def memory_limit(ceiling: int) -> int:
    """Return the least of ``ceiling``, the physical memory and the process limit, in bytes."""
    limits = [ceiling]
    if sys.platform != "win32":
        import resource

        limits.append(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
        limits.append(resource.getrlimit(resource.RLIMIT_AS)[0])
    return min(limit for limit in limits if limit > 0)
