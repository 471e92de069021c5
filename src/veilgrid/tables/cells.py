"""The cells of a table as they stand in a text with separators."""

import csv
import gzip
import io
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from veilgrid.tables.diagnostics import Notes
from veilgrid.tables.encoding import plain

SEPARATORS: Final = ",;\t|"
HEADER_MAX: Final = 100_000
"""Columns of a table at most."""
HEAD_ROWS: Final = 60
"""The header stands in one of so many first rows."""
UNPACKED_MAX: Final = 2**30
"""Octets that a compressed file may hold, so that a small one cannot fill the memory."""
PART: Final = 2**20
Line = tuple[int, list[str]]
Counts = tuple[int, int]


@dataclass(frozen=True, slots=True)
class Sheet:
    """Rows that have anything in them, each with its number in the file, from 1.

    Attributes
    ----------
    separator
        Between cells; empty in a workbook.
    """

    name: str
    separator: str
    rows: list[Line]


class PlainCells(dict[str, str]):
    """Cells in one spelling; equal ones share their memory."""

    def __missing__(self, text: str) -> str:
        found = self[text] = plain(text)
        return found


def unpacked(file: str, data: bytes, notes: Notes) -> bytes | None:
    """Return the contents of a file that may be compressed with gzip."""
    if not data.startswith(b"\x1f\x8b"):
        return data
    found, problem = bytearray(), ""
    try:
        with gzip.open(io.BytesIO(data)) as packed:  # It may have been written in several pieces.
            while len(found) <= UNPACKED_MAX and (part := packed.read(PART)):
                found += part
    except (OSError, EOFError, zlib.error):
        problem = "is a damaged gzip file"
    if len(found) > UNPACKED_MAX:
        problem = "holds more than 1 GB"
    if problem:
        notes.fault(file, problem, "unpack it, or save it again")
    return None if problem else bytes(found)


def separator_of(text: str, header_row: Callable[[Sequence[Line]], tuple[int, Counts]]) -> str:
    """Return what stands between the cells of a text: with it, one of the first rows is a header.

    ``header_row`` returns which of some rows it is, and how many columns are known. Empty if no
    row is a header.
    """
    lines = io.StringIO(text, newline="")
    start = "".join(line for line, _ in zip(lines, range(HEAD_ROWS), strict=False))
    best, found = ((0, 0), HEADER_MAX), ""
    for separator in SEPARATORS:
        rows = list(_rows("", start, separator, Notes(), is_strict=False))
        if rows:
            at, counts = header_row(rows)
            if (counts, len(rows[at][1])) > best:
                best, found = (counts, len(rows[at][1])), separator
    return found


def sheet_of(file: str, text: str, separator: str, notes: Notes) -> Sheet | None:
    """Read all rows of a text; ``None`` if a quote is never closed or the like, which is noted."""
    before = len(notes.findings)
    rows = list(_rows(file, text, separator or ",", notes, is_strict=bool(separator)))
    return Sheet("", separator, rows) if len(notes.findings) == before else None


def _rows(
    file: str, text: str, separator: str, notes: Notes, *, is_strict: bool = True
) -> Iterator[Line]:
    lines = csv.reader(io.StringIO(text, newline=""), delimiter=separator, strict=is_strict)
    known, before = PlainCells(), 0
    while True:
        first = before + 1
        try:
            cells = next(lines)
        except StopIteration:
            return
        except csv.Error as error:
            notes.fault(f"{file} row {first}", *_why(str(error)))
            return
        before = lines.line_num
        if before > first and _takes_rows_in(cells, separator):
            notes.fault(f"{file} row {first}", *_why("unexpected end of data"))
            return
        found = [known[cell] for cell in cells]
        if any(found):
            yield first, found


def _why(error: str) -> tuple[str, str]:
    """Say what a person can do about an error of the reader of text."""
    if "field limit" in error:
        return "has a cell of more than 100,000 characters", "is this a table?"
    if "end of data" in error:
        return "a quote opens here and is not closed", 'close it, or write "" for a quote in a text'
    return "has a quote in the middle of a cell", 'write "" for a quote in a text'


def _takes_rows_in(cells: Sequence[str], separator: str) -> bool:
    """Whether a cell with line breaks holds what looks like further rows."""
    return len(cells) > 1 and any(
        line.count(separator) >= len(cells) - 1 for cell in cells for line in cell.splitlines()[1:]
    )
