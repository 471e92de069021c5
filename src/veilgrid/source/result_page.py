"""What one of very many sources is told of a figure, so that answers do not grow with all of them.

What a figure lists by source is dealt out on pages. The parties sign a summary: all the rest, and
the digest of each page. A source gets the summary and the pages that could name it or its message.
"""

import hashlib
import json
import math
import zlib
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Final

SUMMARY: Final = "committee/1/summary"
ENTRIES_MAX: Final = 128
"""A figure that lists no more is told whole."""

_LISTED: Final = ("rejected", "renewed", "awards", "standings")


def page_of(key: str, count: int) -> int:
    """Return on which of so many pages a source's name or a message's mark is listed."""
    return zlib.crc32(key.encode()) % count


@lru_cache(maxsize=4)
def paged(figure: bytes) -> tuple[bytes, tuple[str, ...]]:
    """Return summary and pages of a figure; both are empty where it is short."""
    whole = json.loads(figure)
    listed = {name: whole.pop(name) for name in _LISTED if name in whole}
    total = sum(map(len, listed.values()))
    if total <= ENTRIES_MAX:
        return b"", ()
    pages: list[dict[str, Any]] = [{name: {} for name in listed} for _ in range(math.isqrt(total))]
    for name, entries in listed.items():
        for key, value in _by_key(name, entries).items():
            pages[page_of(key, len(pages))][name][key] = value
    texts = tuple(map(json.dumps, pages))
    return json.dumps({**whole, "pages": list(map(_digest, texts))}).encode(), texts


def _by_key(name: str, entries: Any) -> Mapping[str, Any]:
    if name == "rejected":
        return {one["source"]: one["reason"] for one in entries}
    return dict.fromkeys(entries, True) if name == "renewed" else dict(entries)


def pages_for(pages: Sequence[str], source: str, mark: str) -> tuple[str, ...]:
    """Return those of all pages, or of their digests, that a source needs."""
    return tuple(pages[page_of(key, len(pages))] for key in (source, mark))


def excerpt_of(
    summary: Mapping[str, Any], pages: Sequence[str], source: str, mark: str
) -> dict[str, Any] | None:
    """Return the figure with the entries of one source; None if these are not its pages."""
    if tuple(map(_digest, pages)) != pages_for(summary["pages"], source, mark):
        return None
    figure = {name: value for name, value in summary.items() if name != "pages"}
    by_source, by_mark = map(json.loads, pages)
    for name, entries in by_source.items():
        own = {key: value for key, value in entries.items() if key == source}
        if name == "rejected":
            figure[name] = [{"source": source, "reason": reason} for reason in own.values()]
        elif name == "renewed":
            figure[name] = [mark] if mark in by_mark[name] else []
        else:
            figure[name] = own
    return {**figure, "excerpt": True}


def _digest(page: str) -> str:
    return hashlib.sha256(page.encode()).hexdigest()
