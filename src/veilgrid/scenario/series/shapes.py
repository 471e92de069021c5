"""Turn a file of any shape into plain tables with one header and one row for each time."""

import io
import re
import zipfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import pairwise
from math import isnan
from operator import itemgetter
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Finding, InputError
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.series.labels import Label, meter_unit, parse_label, series_unit, unit_within
from veilgrid.scenario.series.layouts import UNSUPPORTED, Layout, find_layout
from veilgrid.scenario.series.time_columns import TIME_ALIASES, TIME_COLUMNS, is_time
from veilgrid.tables.cells import HEADER_SEARCH_ROWS, NumberedRow, Sheet, decompress
from veilgrid.tables.diagnostics import Diagnostics, format_names, quote_text, suggest_name
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import HeaderMatcher, TableSchema, parse_quantity, read_sheet
from veilgrid.tables.units import unit_of
from veilgrid.tables.workbook import is_legacy_workbook, is_workbook, read_sheets

_MATCHER: Final = HeaderMatcher(
    TableSchema(required=(), optional=TIME_COLUMNS, aliases=TIME_ALIASES)
)
_CLOCK: Final = re.compile(r"\d\d?:\d\d(:00)?( ?[-–] ?\d\d?:\d\d(:00)?)?")
_HOUR_NUMBER: Final = re.compile(r"(?:h|hour|hora|stunde)? ?0?(\d\d?)", re.IGNORECASE)
_DAY_COLUMNS_MIN: Final = 23


@dataclass(frozen=True, kw_only=True)
class Grid:
    """A plain table of a file.

    Attributes
    ----------
    titles
        The rows above the header, and the notes between it and the data.
    units
        The row of units, or empty.
    labels
        The meaning of columns whose header alone does not give it, by position.
    has_header
        False if the file has none and its columns are unclear, so that ``header`` numbers them.
    """

    file: str
    layout: Layout
    separator: str
    header: list[str]
    header_line: int
    rows: list[NumberedRow] = field(repr=False)
    titles: list[NumberedRow] = field(default_factory=list)
    units: Sequence[str] = ()
    labels: dict[int, Label] = field(default_factory=dict)
    has_header: bool = True

    @cached_property
    def ragged(self) -> list[int]:
        """The indices of the rows that have more or fewer cells than the header."""
        width = len(self.header)
        return [index for index, (_, cells) in enumerate(self.rows) if len(cells) != width]

    @cached_property
    def columns(self) -> list[list[str]]:
        """The cells of each column. A row that is too short has empty ones."""
        width = len(self.header)
        rows = [cells for _, cells in self.rows]
        for index in self.ragged:
            rows[index] = [*rows[index], *[""] * width][:width]
        return [list(map(itemgetter(position), rows)) for position in range(width)]

    @cached_property
    def lines(self) -> NDArray[np.int32]:
        """The number of each row in the file."""
        return np.fromiter(map(itemgetter(0), self.rows), np.int32, len(self.rows))

    def full_header(self, position: int) -> str:
        """Return the header of a column, followed by its entry in the row of units."""
        unit = "".join(self.units[position : position + 1]).strip("[]()-")
        return f"{self.header[position]} ({unit})" if unit else self.header[position]

    def find_column(self, name: str) -> int | None:
        """Return the position of the only column whose header is ``name`` or begins with it."""
        key = fold_name(name)
        tests = (
            lambda header: header == name,
            lambda header: fold_name(header) == key,
            lambda header: bool(key) and fold_name(header).startswith(key),
        )
        for test in tests:
            matching = [position for position, header in enumerate(self.header) if test(header)]
            if len(matching) == 1:
                return matching[0]
        numbered = re.fullmatch(r"column ([1-9]\d{0,5})", name)
        return int(numbered[1]) - 1 if numbered and int(numbered[1]) <= len(self.header) else None

    def require_column(self, name: str, key: str) -> int:
        """Return the position of the column that a setting names, or raise an `InputError`."""
        position = self.find_column(name)
        if position is None:
            problem = f"has no single column {quote_text(name)}, which the setting {key} names"
            advice = suggest_name(name, self.header) or f"it has {format_names(self.header)}"
            raise InputError([Finding(f"{self.file} row {self.header_line}", problem, advice)])
        return position

    def location(self, position: int, line: int = 0) -> str:
        """Name a cell, by default that of the header."""
        return f"{self.file} row {line or self.header_line}, column {self.header[position]}"


def read_grids(
    file: InputFile, diagnostics: Diagnostics, matcher: HeaderMatcher = _MATCHER
) -> list[Grid]:
    """Return the tables of time series in a file.

    The header is the row that names series of the ``matcher``, or else the one above the times.

    Raises
    ------
    InputError
        If the file is in a format that is not supported, or holds no such table.
    """
    sheet = _choose_sheet(file.name, _read_sheets(file, matcher, diagnostics), matcher, diagnostics)
    layout = _layout_of(sheet)
    if layout.shape != "table" or (index := _named_header(sheet, matcher)) is None:
        return SHAPES[layout.shape](file.name, sheet, layout, diagnostics)
    (line, header), *rows = sheet.rows[index:]
    has_units = bool(rows) and (
        bool(matcher.units_below(header, rows[0][1])) or _is_units_row(rows[0][1], header)
    )
    grid = Grid(
        file=file.name,
        layout=layout,
        separator=sheet.separator,
        header=header,
        header_line=line,
        rows=rows[has_units:],
        titles=sheet.rows[:index],
        units=rows[0][1] if has_units else (),
    )
    return [grid]


def _named_header(sheet: Sheet, matcher: HeaderMatcher) -> int | None:
    """Return the index of the row that names series. In long form, rows of data name them too."""
    index = matcher.find_header_row(sheet.rows)[0]
    cells = sheet.rows[index][1]
    return index if any(map(matcher.names_series, cells)) and not any(map(is_time, cells)) else None


def _read_sheets(file: InputFile, matcher: HeaderMatcher, diagnostics: Diagnostics) -> list[Sheet]:
    if file.sheet:
        return [file.sheet]
    own = Diagnostics()
    data = decompress(file.name, file.data, own)
    sheets: list[Sheet] = []
    if data is not None:
        _reject_unsupported(file.name, data)
        if is_workbook(data) or is_legacy_workbook(data):
            sheets = read_sheets(file.name, data, own)
        elif sheet := read_sheet(file.name, data, matcher, own, allows_json=True):
            sheets = [sheet]
    if own.errors or not sheets:
        raise InputError(own.errors or [Finding(file.name, "is empty")])
    diagnostics.warnings += own.warnings
    return sheets


def _reject_unsupported(file: str, data: bytes) -> None:
    """Raise an :class:`InputError` that names the format if it is XML, EDIFACT or an archive."""
    advice = "download the readings as CSV or as a workbook; remove this file from their folder"
    if is_workbook(data) and zipfile.is_zipfile(stream := io.BytesIO(data)):
        try:
            names = zipfile.ZipFile(stream).namelist()
        except (zipfile.BadZipFile, ValueError, NotImplementedError):
            return  # The reader of workbooks reports the damage.
        if not {"[Content_Types].xml", "xl/workbook.xml", "content.xml"} & set(names):
            problem = f"is a zip archive of {format_names(names)}"
            advice = "unpack it; XML is not supported" if ".xml" in problem else "unpack it"
            raise InputError([Finding(file, problem, advice)])
    start = data[:20_000].replace(b"\0", b"").lstrip(b"\xef\xbb\xbf\xff\xfe").decode("latin-1")
    for pattern, name in UNSUPPORTED:
        if re.search(pattern, start):
            raise InputError([Finding(file, f"is {name}, which is not supported", advice)])


def _layout_of(sheet: Sheet) -> Layout:
    rows = sheet.rows[:HEADER_SEARCH_ROWS]
    return find_layout("\n".join(";".join(cells[:20]).rstrip(";") for _, cells in rows))


def _choose_sheet(
    file: str, sheets: list[Sheet], matcher: HeaderMatcher, diagnostics: Diagnostics
) -> Sheet:
    """Return the first sheet of a known layout, or else the only one with series or times."""
    if len(sheets) == 1:
        return sheets[0]
    stacked = [sheet for sheet in sheets if _layout_of(sheet).shape == "stacked header"]
    dated = [sheet for sheet in sheets if _first_data_row(sheet.rows) is not None]
    longest = max((len(sheet.rows) for sheet in dated), default=0)
    named = [sheet for sheet in sheets if _named_header(sheet, matcher) is not None]
    scores = [matcher.find_header_row(sheet.rows)[1] for sheet in named]
    named = [sheet for sheet, score in zip(named, scores, strict=True) if score == max(scores)]
    candidates = stacked[:1] or named or [s for s in dated if 20 * len(s.rows) > longest]
    if len(candidates) > 1:
        names = format_names(sheet.name for sheet in candidates)
        advice = "save each sheet that is needed as a file of its own"
        raise InputError([Finding(file, f"has readings in each of the sheets {names}", advice)])
    chosen = (candidates or sheets)[0]
    diagnostics.add_warning(file, f"is read from sheet {chosen.name}; others are not")
    return chosen


def _first_data_row(rows: Sequence[NumberedRow]) -> int | None:
    """Return the index of the row that begins the first run of rows with a time in one column."""
    start = [cells for _, cells in rows[:HEADER_SEARCH_ROWS]]
    dated = [
        set()
        if cells[0].startswith("#") or _is_dated_title(cells)
        else {position for position, cell in enumerate(cells[:20]) if is_time(cell)}
        for cells in start
    ]
    runs = (
        index
        for length in (3, 2, 1)
        for index in range(len(start))
        if set.intersection(*dated[index : index + length])
    )
    first = next(runs, None)
    # A row whose time cannot be read, or a note, may interrupt the data near their beginning.
    for index in range(first or 0):
        shared = dated[index] & dated[first or 0]
        is_alike = len(start[index]) == len(start[first or 0]) and _has_number(start[index])
        if shared and is_alike and all(map(_has_number, start[index : first or 0])):
            return index
    return first


def _is_dated_title(cells: Sequence[str]) -> bool:
    """Return whether a row with times is a header or a title, such as ``Start date, 1.6.2026``."""
    if sum(bool(_CLOCK.fullmatch(cell)) for cell in cells) >= _DAY_COLUMNS_MIN:
        return True
    is_pair = cells[0][:1].isalpha() and not is_time(cells[0]) and sum(map(bool, cells)) == 2
    return is_pair and ":" not in "".join(cells[1:])


def _has_number(cells: Sequence[str]) -> bool:
    return any(not isnan(parse_quantity(cell)[0]) for cell in cells[:20] if not is_time(cell))


def _names_time(row: NumberedRow) -> bool:
    """Return whether a row has the usual name of a time column."""
    return any(_MATCHER.find_header_row([row])[1])


def _is_units_row(cells: Sequence[str], above: Sequence[str]) -> bool:
    """Return whether a row has the units of the header above it, and nothing under its times."""
    texts = [cell.strip("[]()") for cell in cells[1:] if cell not in ("", "-")]
    if not texts:
        return "-" in cells[1:]
    if not cells[0] and len(above) == len(cells) and all(above) and not _has_number(cells):
        return all(map(series_unit, texts))
    units = [text for text in texts if unit_of(text)]
    has_header = sum(map(bool, above)) >= len(cells) and any(series_unit(t) == t for t in units)
    return (has_header or any(map(meter_unit, units))) and 2 * len(units) > len(texts)


def _table(file: str, sheet: Sheet, layout: Layout, diagnostics: Diagnostics) -> list[Grid]:
    """Locate the header of a table; unfold it if it has a column for each time of day."""
    rows = sheet.rows
    first = _first_data_row(rows)
    if first is None:
        first = _MATCHER.find_header_row(rows)[0] + 1
        first += first < len(rows) and _is_units_row(rows[first][1], rows[first - 1][1])
    has_header = True
    if first == 0:
        if header := _implied_header([cells for _, cells in rows[:30]]):
            diagnostics.add_warning(file, f"has no header, and is read as {', '.join(header)}")
        else:
            header = [f"column {number + 1}" for number in range(len(rows[0][1]))]
            has_header = False
        rows, first = [(rows[0][0], header), *rows], 1
    has_units = (
        first > 1
        and _is_units_row(rows[first - 1][1], rows[first - 2][1])
        and not _names_time(rows[first - 1])
    )
    above = range(first - has_units)
    wide = [index for index in above if any(rows[index][1][1:])]
    index = max([i for i in wide if not rows[i][1][0].startswith("#")] or wide or above)
    if index and _has_number(rows[index][1]) and _names_time(rows[index - 1]):
        index, first = (index, first) if _names_time(rows[index]) else (index - 1, index)
    grid = Grid(
        file=file,
        layout=layout,
        separator=sheet.separator,
        header=rows[index][1],
        header_line=rows[index][0],
        rows=rows[first:],
        titles=[rows[i] for i in above if i != index and i < first],
        units=rows[first - 1][1] if has_units else (),
        has_header=has_header,
    )
    return [_unfold_days(_stack_blocks(grid), diagnostics)]


def _implied_header(rows: Sequence[list[str]]) -> list[str]:
    """Return the header of a single series that has none; empty if its columns are unclear."""
    if not all(len(cells) == len(rows[0]) and is_time(cells[0]) for cells in rows):
        return []
    if len(rows[0]) == 2:
        return ["time", "value"]
    if len(rows[0]) != 3 or ":" in rows[0][0]:
        return []
    if all(_CLOCK.fullmatch(cells[1]) for cells in rows):
        return ["date", "time", "value"]
    counts = [[str(n) for n in range(first, first + 20)] for first in (0, 1)]
    return ["date", "hour", "value"] if [cells[1] for cells in rows[:20]] in counts else []


def _stack_blocks(grid: Grid) -> Grid:
    """Make one table in long form of series that stand one below the other, each with a header."""
    width, first = len(grid.header), grid.rows[0][1] if grid.rows else []
    values = [position for position, cell in enumerate(first[:width]) if cell and not is_time(cell)]
    if len(values) != 1:
        return grid
    (value,) = values
    starts = {
        index: cells[value]
        for index, (_, cells) in enumerate(grid.rows[:-1])
        if cells[0][:1].isalpha() and len(cells) == width > 1 and all(cells)
        if not any(is_time(cell) or not isnan(parse_quantity(cell)[0]) for cell in cells)
        if is_time(grid.rows[index + 1][1][0])
    }
    if {*starts.values()} <= {grid.header[value]}:
        return grid
    rows, series = [], grid.header[value]
    for index, (line, cells) in enumerate(grid.rows):
        if index in starts:
            series = starts[index]
        else:
            rows.append(
                (
                    line,
                    [*cells[:value], series, *cells[value:]]
                    if len(cells) == width and is_time(cells[0])
                    else cells,
                )
            )
    units = {unit_within(header) for header in (grid.header[value], *starts.values())}
    title = f"value [{min(units)}]" if len(units) == 1 and all(units) else "value"
    header = [*grid.header[:value], "block", title, *grid.header[value + 1 :]]
    return replace(grid, header=header, rows=rows, units=())


def _decimal_hours(header: Sequence[str]) -> dict[int, str]:
    """Return the times of day of headers such as 0, 0.5, 1 and 1.5, by position."""
    minutes = {
        i: round(60 * float(cell.replace(",", ".")))
        for i, cell in enumerate(header)
        if re.fullmatch(r"\d\d?([.,]\d+)?", cell)
    }
    steps = {later - earlier for earlier, later in pairwise(minutes.values())}
    if len(steps) != 1 or len(minutes) <= 25 or len(minutes) * steps.pop() != 24 * 60:
        return {}
    return {i: f"{minute // 60:02}:{minute % 60:02}" for i, minute in minutes.items()}


def _unfold_days(grid: Grid, diagnostics: Diagnostics) -> Grid:
    """Give each cell of a table with one row for each day a row of its own."""
    times = {i: cell for i, cell in enumerate(grid.header) if _CLOCK.fullmatch(cell)}
    times, title = times or _decimal_hours(grid.header), "time"
    if len(times) < _DAY_COLUMNS_MIN:
        matches = {i: _HOUR_NUMBER.fullmatch(cell) for i, cell in enumerate(grid.header)}
        times, title = {i: match[1] for i, match in matches.items() if match}, "hour"
        has_clock = any(":" in cell.removesuffix("T00:00") for _, c in grid.rows[:3] for cell in c)
        is_day = list(map(int, times.values())) in [
            [*range(a, b)] for a, b in ((0, 24), (1, 25), (1, 26))
        ]
        if has_clock or not is_day or not any(map(is_time, grid.rows[0][1] if grid.rows else ())):
            return grid
        between = [i for i in range(min(times), max(times)) if i not in times]
        if any(re.match(r"\d\d?[.,]\d", grid.header[i]) for i in between):
            return grid  # Parts of hours: the full hours alone would lose their readings.
    keys = list(range(min(times)))
    for line, cells in grid.rows:
        if any(cells[len(grid.header) :]):
            problem = f"has {len(cells)} cells, the header has {len(grid.header)}"
            advice = "download the day on which the clocks change with one row for each interval"
            diagnostics.add_error(f"{grid.file} row {line}", problem, advice)
    rows = [
        (line, [*cells[: len(keys)], time, cells[position]])
        for line, cells in grid.rows
        for position, time in times.items()
        if position < len(cells) and (cells[position] or title == "time")
    ]
    header = [*grid.header[: len(keys)], title, "value"]
    return replace(grid, header=header, rows=rows, units=())


def _blocks(file: str, sheet: Sheet, layout: Layout, diagnostics: Diagnostics) -> list[Grid]:
    """Separate tables that stand side by side. Daily sums give way to shorter intervals."""
    (grid,) = _table(file, sheet, layout, diagnostics)
    edges = [i for i, cell in enumerate(grid.header) if cell == grid.header[0]]

    def cut(rows: list[NumberedRow], begin: int, end: int) -> list[NumberedRow]:
        return [(line, cells[begin:end]) for line, cells in rows if any(cells[begin:end])]

    blocks = [
        replace(
            grid,
            header=grid.header[begin:end],
            rows=cut(grid.rows, begin, end),
            titles=cut(grid.titles, begin, end),
        )
        for begin, end in pairwise([*edges, len(grid.header)])
    ]
    fine = [block for block in blocks if any("00:00" not in c[0] for _, c in block.rows[:9])]
    if fine and len(fine) < len(blocks):
        diagnostics.add_warning(file, "also has daily sums, which are not read")
    return fine or blocks


def _time_columns(file: str, sheet: Sheet, layout: Layout, _: Diagnostics) -> list[Grid]:
    """Transpose a table with a row for each series and a column for each time."""
    (line, header), *series = sheet.rows
    first = next((i for i, cell in enumerate(header) if is_time(cell)), len(header))
    padded = [[*cells, *[""] * len(header)] for _, cells in series]
    titles = [f"{cells[1]} {cells[0]} [{cells[2]}]" for cells in padded]
    rows = [(line, [header[i], *(cells[i] for cells in padded)]) for i in range(first, len(header))]
    header = ["time", *titles]
    return [
        Grid(file=file, layout=layout, separator=",", header=header, header_line=line, rows=rows)
    ]


def _stacked_header(
    file: str, sheet: Sheet, layout: Layout, diagnostics: Diagnostics
) -> list[Grid]:
    """Read the header rows of an EDA workbook, which name each column's meter and quantity."""
    first = next((i for i, (_, c) in enumerate(sheet.rows) if is_time(c[0])), len(sheet.rows))
    stack = {re.sub(r"\W", "", c[0]).casefold(): (line, c) for line, c in sheet.rows[:first]}
    line, points = stack["meteringpointid"]
    owners, directions, codes = (
        [*stack.get(key, (0, []))[1], *[""] * len(points)]
        for key in ("name", "energydirection", "metercode")
    )
    header, labels = ["time", *[""] * (len(points) - 1)], {}
    for position, point in enumerate(points[1:], 1):
        label = parse_label(f"{directions[position]} {codes[position]}".strip(), layout)
        if point not in ("", "MM", "TOTAL") and label.role != "ignore":
            header[position] = point
            labels[position] = replace(label, name=point, part="", owner=owners[position])
        elif point == "MM" and position - 1 in labels:
            header[position] = "quality"
    if unread := sorted({*points[1:]} - {*header, "", "MM", "TOTAL"}):
        problem = f"has no metered consumption or generation of {format_names(unread)}"
        diagnostics.add_warning(file, problem)
    if any("Teilnahmefaktor" in code for code in codes):
        problem = "is read as metered, before participation factors"
        diagnostics.add_warning(file, problem, "give factors below 100 % in the table of members")
    used = [position for position, title in enumerate(header) if title]
    return [
        Grid(
            file=file,
            layout=layout,
            separator=sheet.separator,
            header=[header[position] for position in used],
            header_line=line,
            rows=[(n, [c[i] for i in used if i < len(c)]) for n, c in sheet.rows[first:]],
            labels={used.index(position): label for position, label in labels.items()},
        )
    ]


def _nem12(file: str, sheet: Sheet, layout: Layout, diagnostics: Diagnostics) -> list[Grid]:
    """Unfold NEM12: record 200 names a channel, 300 holds a day, and 400 its quality."""
    rows: list[NumberedRow] = []
    channel: list[str] = []
    day: list[NumberedRow] = []
    minutes = 0
    for line, cells in sheet.rows:
        numbers = [int(cell) if cell.isdecimal() else 0 for cell in [*cells[:9], *[""] * 9]]
        if cells[0] == "200" and numbers[8] in (1, 5, 10, 15, 30, 60):
            role = {"E": "import", "B": "export"}.get(cells[4][:1], "")
            channel, minutes = [cells[1], role and f"{role} {cells[4]}", cells[7]], numbers[8]
        elif cells[0] == "300" and minutes and len(cells) > 2 + 1440 // minutes:
            flag = cells[2 + 1440 // minutes]
            day = [
                (line, [cells[1], f"{start // 60:02}:{start % 60:02}", *channel, value, flag])
                for start, value in zip(range(0, 1440, minutes), cells[2:], strict=False)
            ]
            rows += day if channel[1] else []
        elif cells[0] == "400" and len(cells) > 3:
            for _, row in day[max(numbers[1] - 1, 0) : numbers[2]]:
                row[-1] = cells[3]
        elif cells[0] not in ("100", "500", "900"):
            diagnostics.add_error(f"{file} row {line}", "is not a complete record of NEM12")
    for _, row in rows:
        row[-2:] = ["", ""] if row[-1] == "N" else [row[-2], "" if row[-1] == "A" else "estimated"]
    header = ["date", "time", "NMI", "register", "unit", "value", "quality"]
    return [Grid(file=file, layout=layout, separator=",", header=header, header_line=1, rows=rows)]


SHAPES: Final[dict[str, Callable[[str, Sheet, Layout, Diagnostics], list[Grid]]]] = {
    "table": _table,
    "blocks": _blocks,
    "time columns": _time_columns,
    "stacked header": _stacked_header,
    "NEM12": _nem12,
}
