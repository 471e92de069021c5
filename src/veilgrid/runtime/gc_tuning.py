"""Tune the memory allocator and the garbage collector in veilgrid's own processes.

Importing the library changes neither. Only commands and their child processes call :func:`tune`.
"""

import atexit
import ctypes
import gc
import sys
from functools import cache
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3

_YOUNG_MAX: Final = 20_000
"""New objects between collections. At Python's 700, imports spend much of their time in them."""


@cache
def tune() -> None:
    """Collect garbage less often, and keep freed arrays: new ones are not pages to clear first."""
    gc.set_threshold(_YOUNG_MAX)
    atexit.register(gc.freeze)  # Nothing has to be collected of a process that ends.
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None) if sys.platform == "linux" else None
    if mallopt is not None:
        mallopt(_M_MMAP_THRESHOLD, 32 << 20)
        mallopt(_M_TRIM_THRESHOLD, 256 << 20)
