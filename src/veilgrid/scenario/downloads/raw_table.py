"""A time series table before its numbers are parsed: its header, time columns and time zone.

A member is a customer of the community. ``source`` holds the user's options for reading the file,
from its section of ``scenario.toml``.
"""

import re
from collections import Counter
from collections.abc import Sequence
from datetime import tzinfo
from math import isfinite
from typing import Final

from veilgrid.scenario.downloads import time_columns
from veilgrid.scenario.downloads.sources import SourceOptions, section_header
from veilgrid.scenario.settings import FILE as SETTINGS_FILE
from veilgrid.tables.cells import HEADER_SEARCH_ROWS, NumberedRow, Sheet
from veilgrid.tables.diagnostics import Diagnostics, format_names, quote_text, suggest_name
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import HeaderMatcher, parse_quantity

_SAMPLE_ROWS: Final = 30
_SERIAL_DATE: Final = re.compile(r"4\d{4}[.,]\d+")


class RawTable:
    """The cells of a file with the structure that can be seen without reading its numbers.

    Attributes
    ----------
    file, table
        Name of the file, and the standard name of the table that it holds.
    title_rows, header_line, header, units, body
        The rows above the header, the header's row number and cells, an optional row of units, and
        the data rows.
    series_columns
        The columns, by position, whose header is the name of a member, a device or a price.
    key_columns
        The positions of the columns that identify the member or device of a row.
    ignored
        The positions of the columns that the settings exclude, or that only select rows.
    read_elsewhere
        The positions of the columns that other sections of the settings read.
    time_columns
        The columns that hold the dates and times.
    """

    def __init__(
        self,
        file: str,
        table: str,
        sheet: Sheet,
        source: SourceOptions,
        matcher: HeaderMatcher,
        diagnostics: Diagnostics,
    ) -> None:
        self.file, self.table, self.separator = file, table, sheet.separator
        self.source, self.matcher, self.diagnostics = source, matcher, diagnostics
        self.key_columns: set[int] = set()
        self.read_elsewhere: set[int | None] = set()
        self._locate_header(sheet.rows)
        ignored = [self.require_column(label, "ignore") for label in source.ignore]
        self.ignored = {position for position in ignored if position is not None}
        self.series_columns = {
            position: column
            for position, label in enumerate(self.header)
            if position not in self.ignored
            for column in self._data_columns(label)
        }
        configured = {
            role: position
            for role in ("date", "time", "end")
            if getattr(source, role)
            if (position := self.require_column(getattr(source, role), role)) is not None
        }
        sample = _sample(self.body)
        # A member may be called "Start" or "time"; a column of times is still not its load.
        holds_times = [
            position
            for position in self.series_columns
            if any(map(_has_time_of_day, self.cells(sample, position)))
        ]
        self.series_columns = {
            position: name
            for position, name in self.series_columns.items()
            if position not in holds_times
        }
        reserved = {*self.series_columns, *self.ignored}
        self.time_columns = time_columns.find_time_columns(
            self.header, sample, reserved, configured
        )

    def _data_columns(self, label: str) -> list[str]:
        schema = self.matcher.schema
        matches = self.matcher.match_cell(label) if label else []
        return [match.column for match in matches if not schema.is_text(match.column)]

    def _locate_header(self, rows: list[NumberedRow]) -> None:
        """Locate the header: by known names, or else above the first rows with times."""
        header_index, (_, known_count) = self.matcher.find_header_row(rows)
        first_data_index = None
        # If a column names the series of each row, the known names appear in the data rows.
        if any(
            _has_time_of_day(cell) or _SERIAL_DATE.fullmatch(cell) for cell in rows[header_index][1]
        ):
            header_index, known_count = 0, 0
        if not known_count or not any(map(self._data_columns, rows[header_index][1])):
            first_data_index = _first_dated_row(rows)
        if first_data_index is not None:
            width = sum(map(bool, rows[first_data_index][1]))
            above = [
                index
                for index in range(first_data_index)
                if sum(map(bool, rows[index][1])) >= width - 1
            ]
            header_index = (
                header_index
                if known_count and header_index in above[-2:]
                else max(above[-2:], default=-1, key=lambda index: _header_rank(rows[index][1]))
            )
        self.title_rows = rows[: max(header_index, 0)]
        if header_index < 0 and first_data_index is not None:
            self.title_rows, header_index = rows[:first_data_index], first_data_index - 1
            self.header_line = rows[first_data_index][0]
            self.header = [
                f"column {number}" for number in range(1, len(rows[first_data_index][1]) + 1)
            ]
        else:
            self.header_line, self.header = rows[header_index]
        self.body = rows[header_index + 1 :]
        self.units: NumberedRow | None = None
        if self.body and (
            first_data_index == header_index + 2
            or self.matcher.units_below(self.header, self.body[0][1])
        ):
            is_data = any(map(time_columns.is_time, self.body[0][1]))
            self.units = None if is_data else self.body.pop(0)

    def zone(self) -> tzinfo | None:
        """Return the zone of the times, if the settings or the file state one."""
        if self.source.time_zone:
            return time_columns.parse_zone(self.source.time_zone)
        positions = self.time_columns.positions
        roles = [role for role in ("time", "date", "end", "interval") if role in positions]
        for position in (positions[role] for role in roles):
            if zone := time_columns.parse_zone(self.full_label(position)):
                return zone
            if name := time_columns.unknown_zone(self.full_label(position)):
                problem = f"names the time zone {name}, which is unknown or ambiguous"
                self.diagnostics.add_error(
                    self.column_location(position), problem, self.advice('write time_zone = "..."')
                )
        stated = time_columns.zone_of_file(self.title_rows, self.header, self.body)
        if stated is None or not roles:
            return None
        self.diagnostics.add_warning(
            self.file, f"says {quote_text(stated[1])}, so its times are in {stated[0]}"
        )
        return stated[0]

    def find_column(self, label: str, *, is_exact: bool = False) -> int | None:
        """Return the position of the only column whose header is ``label`` or begins with it."""
        key = fold_name(label)
        tests = (
            lambda cell: cell == label,
            lambda cell: fold_name(cell) == key,
            lambda cell: bool(key) and fold_name(cell).startswith(key),
        )
        for test in tests[: 1 if is_exact else None]:
            matching = [position for position, cell in enumerate(self.header) if test(cell)]
            if len(matching) == 1:
                return matching[0]
        return None

    def require_column(self, label: str, key: str) -> int | None:
        """Return the position of a column that the setting ``key`` names, or report its absence."""
        position = self.find_column(label)
        if position is None:
            problem = (
                f"has no single column {quote_text(label)}, which {key} in {SETTINGS_FILE} names"
            )
            advice = (
                suggest_name(label, self.header) or f"its columns are {format_names(self.header)}"
            )
            self.diagnostics.add_error(f"{self.file} row {self.header_line}", problem, advice)
        return position

    def full_label(self, position: int) -> str:
        """Return the header of a column, followed by its entry in the row of units."""
        below = self.cells([self.units], position)[0] if self.units else ""
        return (
            f"{self.header[position]} ({below.strip('[]()')})" if below else self.header[position]
        )

    def column_location(self, position: int) -> str:
        """Return the location of a column's header for a message."""
        return f"{self.file} row {self.header_line}, column {self.header[position]}"

    def advice(self, setting: str) -> str:
        """Return a remedy that names the section of the settings for this table."""
        return f"{setting} under {section_header(self.table)} in {SETTINGS_FILE}"

    @staticmethod
    def cells(rows: Sequence[NumberedRow], position: int) -> list[str]:
        """Return the cells of a column; a row that is too short gives an empty one."""
        return [cells[position] if position < len(cells) else "" for _, cells in rows]

    def time_labels(self, rows: Sequence[NumberedRow]) -> list[tuple[str, ...]]:
        """Return the cells of the time columns for each row."""
        columns = [self.cells(rows, position) for position in self.time_columns.positions.values()]
        return list(zip(*columns, strict=True)) if columns else [()] * len(rows)

    def other_columns(self) -> list[int]:
        """Return the positions of the columns that hold neither times nor keys."""
        skipped = {
            *self.time_columns.positions.values(),
            *self.time_columns.redundant,
            *self.ignored,
            *self.key_columns,
        }
        return [
            position
            for position, label in enumerate(self.header)
            if label and position not in skipped
        ]

    def is_numeric(self, rows: Sequence[NumberedRow], position: int) -> bool:
        """Return whether a column holds numbers."""
        cells = [cell for cell in self.cells(rows, position) if cell not in ("", "-")]
        sample = cells[:: len(cells) // _SAMPLE_ROWS + 1]
        return 3 * sum(isfinite(parse_quantity(cell)[0]) for cell in sample) > len(sample)

    def numeric_columns(self, rows: Sequence[NumberedRow]) -> dict[int, str]:
        """Return the header of each column of numbers, by position."""
        return {
            position: self.header[position]
            for position in self.other_columns()
            if self.is_numeric(rows, position)
        }


def _has_time_of_day(cell: str) -> bool:
    """Return whether a cell has a time of day."""
    return ":" in cell and time_columns.is_time(cell)


def _sample(rows: Sequence[NumberedRow]) -> list[NumberedRow]:
    """Return the first rows, and some from all over the file."""
    spread = rows[_SAMPLE_ROWS :: len(rows) // _SAMPLE_ROWS + 1]
    return [row for row in (*rows[:_SAMPLE_ROWS], *spread) if not row[1][0].startswith("#")]


def _header_rank(cells: Sequence[str]) -> tuple[int, int]:
    """Rank a row as a header by its cells and its text, which titles and rows of units lack."""
    return sum(map(bool, cells)), sum(map(len, cells))


def _first_dated_row(rows: Sequence[NumberedRow]) -> int | None:
    """Return the index of the first run of full-width rows with a time in the same column."""
    start = [cells for _, cells in rows[:HEADER_SEARCH_ROWS]]
    width = Counter(map(len, start)).most_common(1)[0][0]
    dated = [
        {position for position, cell in enumerate(cells[:20]) if time_columns.is_time(cell)}
        if len(cells) >= width - 1 and not cells[0].startswith("#")
        else set()
        for cells in start
    ]
    runs = (index for index in range(len(dated) - 1) if set.intersection(*dated[index : index + 4]))
    return next(runs, None)
