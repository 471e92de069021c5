"""One reader of tables: whatever program wrote a file, its rows come out as the format has them.

Bytes become text (:mod:`_text`) and cells (:mod:`_cells`) or the sheets of a workbook
(:mod:`_workbook`); the header is found and its columns get the names of the format
(:mod:`_columns`); numbers get a decimal point and the unit of their column (:mod:`_canonical`).
What has one meaning is read, with a remark on what was taken how; what has two is refused. Every
fault is noted, none is raised.
"""

import csv
import io
import math
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from veilgrid.tables._columns import Column, Finder, Wanted
from veilgrid.tables._normalise import Numbers, Unclear, canonical
from veilgrid.tables.cells import HEADER_MAX, Line, Sheet, separator_of, sheet_of, unpacked
from veilgrid.tables.diagnostics import NAMED_MAX, Notes, likewise, meant, several, shown, told_once
from veilgrid.tables.encoding import decoded, keyword, plain
from veilgrid.tables.units import Unit, in_kilo, is_kilo
from veilgrid.tables.workbook import is_workbook, sheets_of

__all__ = [
    "NAMED_MAX",
    "TOTALS",
    "Notes",
    "Row",
    "Table",
    "Wanted",
    "check_strangers",
    "csv_text",
    "decoded",
    "figure",
    "likewise",
    "meant",
    "number",
    "plain",
    "read_table",
    "several",
    "shown",
    "told_once",
]

TOTALS = re.compile(
    r"((grand|sub)?[ -]?totals?|sum|(gesamt|zwischen)?summe|gesamt|somme|totale|suma|average|mean|"
    r"mittelwert|durchschnitt|[\u03a3\u2211])\W*",
    re.IGNORECASE,
)
"""What rows of totals are called."""


class Cells(Mapping[str, str]):
    """The cells of a row by column: looked up when asked for, as tables may be wide and long."""

    __slots__ = ("_columns", "_texts")

    def __init__(self, texts: list[str], columns: Mapping[str, tuple[int, dict[str, str]]]) -> None:
        self._texts, self._columns = texts, columns

    def __getitem__(self, column: str) -> str:
        """Return a cell in the form of the format."""
        at, new = self._columns[column]
        text = self._texts[at]
        return new.get(text, text)

    def written(self, column: str) -> str:
        """Return a cell as it stands in the file, for people who look for it there."""
        return self._texts[self._columns[column][0]]

    def respell(self, column: str, new: Mapping[str, str]) -> None:
        """Hand out some cells of a column otherwise, in all rows of the table."""
        own = self._columns[column][1]
        own |= {**new, **{text: new[now] for text, now in own.items() if now in new}}

    def __iter__(self) -> Iterator[str]:
        return iter(self._columns)

    def __len__(self) -> int:
        return len(self._columns)


@dataclass(frozen=True, slots=True)
class Row:
    """A row of a file: its number there, counted from 1, and its cells by column."""

    line: int
    cells: Cells


@dataclass(frozen=True, slots=True)
class Table:
    """A file whose header could be read.

    Attributes
    ----------
    header
        Names of the format where the file means them, else what the file says.
    rows
        Those of data; what does not fit the header is left out and noted.
    head
        Number of the header's row.
    units
        Of columns of numbers, where the format or the file says one.
    in_kilo
        Columns that the file has in kW, kWh or the like: so they are named to people.
    """

    file: str
    header: tuple[str, ...]
    rows: tuple[Row, ...] = field(repr=False)
    head: int = 1
    units: Mapping[str, Unit] = field(default_factory=dict, repr=False)
    in_kilo: frozenset[str] = frozenset()

    def numbers(self, column: str) -> NDArray[np.float64]:
        """Return the numbers of a column, (row,); NaN where a cell holds none."""
        texts = [row.cells[column] for row in self.rows]
        known = {text: number(text)[0] for text in set(texts)}
        found = np.array([known[text] for text in texts], dtype=np.float64)
        return np.where(np.isfinite(found), found, np.nan)

    def at(self, line: int, column: str) -> str:
        """Name a cell as findings do."""
        name = in_kilo(column) if column in self.in_kilo else column
        return f"{self.file} row {line}, column {name}"


def read_table(
    file: str,
    data: bytes,
    required: Sequence[str] | Wanted,
    notes: Notes,
    optional: Sequence[str] = (),
    track: Callable[[Sequence[Line]], Iterable[Line]] = iter,
) -> Table | None:
    """Read a table; ``None`` if not even the header is usable.

    ``required`` and ``optional`` name the columns, or a :class:`Wanted` says all about them.
    ``track`` is given the rows and hands them back one by one, so that it can show how far this is.
    """
    if isinstance(required, Wanted):
        wanted = required
    else:
        wanted = Wanted(required=required, optional=optional)
    finder = Finder(wanted)
    sheet = _sheet(file, data, finder, notes)
    if sheet is None:
        return None
    at = finder.header_row(sheet.rows)[0]
    line, header = sheet.rows[at]
    _check_above(file, sheet.rows[: at + 1], notes)
    if len(header) > HEADER_MAX:
        problem = f"has {len(header)} columns, at most {HEADER_MAX}"
        notes.fault(f"{file} row {line}", problem)
        return None
    body = sheet.rows[at + 1 :]
    units = finder.units_below(header, body[0][1]) if body else []
    if units:
        notes.remark(f"{file} row {body[0][0]}", "is read as the units of the columns")
        del body[0]
    columns = finder.columns(f"{file} row {line}", header, units, body, notes)
    if columns is None:
        return None
    names = [one.position for one in columns if one.is_known and wanted.is_text(one.name)]
    has_comments = any(not cells[0].startswith("#") for _, cells in body)
    rows = list(
        _rows_of_data(file, header, columns, names, track(body), notes, has_comments=has_comments)
    )
    numbers = _numbers(columns, rows, wanted)
    texts = canonical(file, list(numbers.values()), sheet.separator, notes)
    new = dict(zip(numbers, texts, strict=True))
    for one in columns:
        if one.is_known and wanted.is_keyword(one.name):
            found = {cells[one.position] for _, cells in rows}
            new[one.position] = {text: keyword(text) for text in found}
    places = {one.name: (one.position, new.get(one.position, {})) for one in columns}
    return Table(
        file,
        tuple(column.name for column in columns),
        tuple(Row(line, Cells(cells, places)) for line, cells in rows),
        line,
        {one.name: one.wanted for one in numbers.values() if one.wanted},
        frozenset(one.name for one in columns if is_kilo(one.unit)),
    )


def _sheet(file: str, data: bytes, finder: Finder, notes: Notes) -> Sheet | None:
    """Return the cells of the file, of a workbook those of the sheet with the wanted columns."""
    content = unpacked(file, data, notes)
    if content is None:
        return None
    if not is_workbook(content):
        text = decoded(file, content, notes)
        if text is None:
            return None
        return sheet_of(file, text, separator_of(text, finder.header_row), notes)
    sheets = sheets_of(file, content, notes)
    counts = [finder.header_row(sheet.rows)[1] for sheet in sheets]
    best = [sheet for sheet, count in zip(sheets, counts, strict=True) if count == max(counts)]
    if not best:
        return None
    if len(best) > 1 and any(max(counts)):
        names = " and ".join(sheet.name for sheet in best)
        notes.fault(file, f"has such a table in the sheets {names}", "keep one of them")
        return None
    if len(sheets) > 1:
        notes.remark(file, f"is read from sheet {best[0].name}; others are not")
    return best[0]


def _check_above(file: str, rows: Sequence[Line], notes: Notes) -> None:
    """Say that rows above the header are not read; refuse if they look like data."""
    *above, (head, header) = rows
    titles = [(line, cells) for line, cells in above if not cells[0].startswith(("sep=", "#"))]
    for line, cells in titles:
        filled = [cell for cell in cells if cell]
        if len(filled) >= max(3, len(header) - 1) and any(cell[0].isdigit() for cell in filled):
            problem = f"holds data above the header, which is row {head}"
            notes.fault(f"{file} row {line}", problem, "move the header up")
            return
    if titles:
        what = "the row" if len(titles) == 1 else f"{len(titles)} rows"
        notes.remark(f"{file} row {head}", f"is the header; {what} above it is no data")


def _rows_of_data(
    file: str,
    header: Sequence[str],
    columns: Sequence[Column],
    names: Sequence[int],
    body: Iterable[Line],
    notes: Notes,
    *,
    has_comments: bool,
) -> Iterator[Line]:
    """Leave out rows that are none: comments, the header once more, totals, ragged ones.

    ``names`` are the positions of the columns of names. Rows that begin with ``#`` are comments
    unless there are no others (``has_comments``).
    """
    width = 1 + max(column.position for column in columns)
    for line, cells in body:
        here = f"{file} row {line}"
        if cells[0].startswith("#") and has_comments:
            if any(cells[1:]) and not re.match("#+ ", cells[0]):
                notes.remark(here, f"is no data but a comment: {shown(cells[0])}")
        elif len(cells) > width and any(cells[width:]):
            count = max(at for at, cell in enumerate(cells, 1) if cell)
            advice = "a text or number with a comma in it needs quotes, decimals a point"
            notes.fault(here, f"has {count} cells, the header has {width}", advice)
        elif cells[0].startswith("```") and not any(cells[1:]):
            notes.remark(here, f"is no data: {shown(cells[0])}")
        elif len(cells) < width:
            advice = "an empty cell still needs its comma"
            notes.fault(here, f"has {len(cells)} cells, the header has {width}", advice)
        elif cells[0] == header[0] and cells[:width] == header[:width]:
            notes.remark(here, "is the header once more and no data")
        elif any(TOTALS.fullmatch(cells[at]) for at in names):
            notes.fault(here, "is a row of totals", "leave it out")
        else:
            yield line, cells


def _numbers(columns: Sequence[Column], rows: Sequence[Line], wanted: Wanted) -> dict[int, Numbers]:
    """Return by position the columns that hold numbers."""
    return {
        column.position: Numbers(
            column.name,
            dict.fromkeys(cells[column.position] for _, cells in rows),
            column.unit,
            wanted.unit_of(column.name),
            "alike" if column.name in wanted.alike else column.name,
            wanted.hours,
        )
        for column in columns
        if column.is_known and not wanted.is_text(column.name)
    }


def check_strangers(table: Table, known: Sequence[str], notes: Notes) -> None:
    """Note columns that nobody reads: as a fault if a known name resembles them."""
    for name in table.header:
        if name not in known:
            absent = [word for word in known if word not in table.header]
            close, here = meant(name, absent), f"{table.file} row {table.head}, column {name}"
            if close:
                notes.fault(here, "is unknown", close)
            else:
                notes.remark(here, "is ignored: the format knows no such column")


def number(text: str) -> tuple[float, str]:
    """Read a finite number; the second result says what is wrong, empty if nothing is."""
    if isinstance(text, Unclear):
        return math.nan, text.problem
    try:
        value = math.nan if "_" in text else float(text)
    except ValueError:
        value = math.nan
        if text.count(",") == 1 and text.replace(",", ".").replace(".", "", 1).isdigit():
            return value, f"is {shown(text)}, decimals are written with a point"
    if math.isfinite(value):
        return value, ""
    return value, f"is {shown(text)}, a finite number is needed" if text else "is empty"


def figure(value: float | None) -> str:
    """Write a number so that it reads back the same; absent and unlimited are empty."""
    if value is None or math.isinf(value):
        return ""
    text = repr(float(value))
    return text.removesuffix(".0")


def csv_text(header: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Write a table as CSV text."""
    stream = io.StringIO()
    writer = csv.writer(stream, lineterminator="\n")
    writer.writerow(header)
    writer.writerows(rows)
    return stream.getvalue()
