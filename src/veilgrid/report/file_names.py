"""Derive safe file names from untrusted names, so that they cannot leave their folder."""

import itertools
import re
from collections.abc import Iterable

LENGTH_MAX = 80
RESERVED = re.compile(r"(con|prn|aux|nul|com\d|lpt\d)(\..*)?", re.IGNORECASE)
"""File names that Windows reserves for devices."""


def file_names(names: Iterable[str], blank: str) -> list[str]:
    """Return a unique file name for each name, also on case-insensitive file systems.

    ``blank`` replaces a name that has no usable characters.
    """
    used: set[str] = set()
    safe_names = []
    for name in names:
        plain = re.sub(r"[^\w .+-]", "-", name)[:LENGTH_MAX].strip(". ") or blank
        plain = f"{plain}-" if RESERVED.fullmatch(plain) else plain
        counts = (f"-{count}" if count > 1 else "" for count in itertools.count(1))
        chosen = next(plain + count for count in counts if (plain + count).lower() not in used)
        used.add(chosen.lower())
        safe_names.append(chosen)
    return safe_names
