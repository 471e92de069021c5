"""How many rows one round takes, found out before a large file is read."""

import os
from pathlib import Path
from typing import Final

from veilgrid.errors import Finding, InputError

INPUTS_MAX: Final = 1_000_000
"""Sources or devices of a round, whose parties run in this process."""

_ORDER_OCTETS: Final = 16_000
"""Memory for an order of a market: each is looked at again and again, so all shares are kept."""

_MEMORY: Final = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")

ORDERS_MAX: Final = min(INPUTS_MAX, max(_MEMORY // _ORDER_OCTETS, INPUTS_MAX // 2))
"""Orders of a round: half a million, and up to a million where the machine has memory for them."""

_CHUNK: Final = 1 << 22


def check_rows(path: Path, most: int, what: str) -> None:
    """Refuse a text file with more rows than one round takes.

    Raises
    ------
    InputError
        It has more; what cannot be opened is told by who reads it.
    """
    try:
        with path.open("rb") as file:
            lines = sum(chunk.count(b"\n") for chunk in iter(lambda: file.read(_CHUNK), b""))
    except OSError:
        return
    if lines > most + 1:
        problem = f"has {lines:,} lines; a round takes {most:,} {what} at most"
        raise InputError([Finding(path.name, problem, "split the file")])
