"""Derive safe file names from untrusted names, so that they cannot leave their folder."""

import itertools
import re
from collections.abc import Iterable

LENGTH_MAX = 80
RESERVED = re.compile(r"(con|prn|aux|nul|com\d|lpt\d)(\..*)?", re.IGNORECASE)
"""File names that Windows reserves for devices."""


def file_names(names: Iterable[str], fallback: str) -> list[str]:
    """Return a unique file name for each name, also on case-insensitive file systems.

    ``fallback`` replaces a name that has no usable characters.
    """
    used: set[str] = set()
    safe_names = []
    for name in names:
        stem = re.sub(r"[^\w .+-]", "-", name)[:LENGTH_MAX].strip(". ") or fallback
        stem = f"{stem}-" if RESERVED.fullmatch(stem) else stem
        suffixes = (f"-{suffix}" if suffix > 1 else "" for suffix in itertools.count(1))
        unique_name = next(
            stem + suffix for suffix in suffixes if (stem + suffix).lower() not in used
        )
        used.add(unique_name.lower())
        safe_names.append(unique_name)
    return safe_names
