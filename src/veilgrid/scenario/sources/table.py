"""The columns of one source before their numbers are parsed: times, named series and the rest."""

import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import date
from functools import cached_property
from itertools import compress
from math import isfinite
from typing import Final, NoReturn

from veilgrid.errors import InputError
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.series.axis import find_time_columns
from veilgrid.scenario.series.labels import IDENTIFIER, UNIT_COLUMN, series_unit
from veilgrid.scenario.series.shapes import Grid, read_grids
from veilgrid.scenario.series.time_columns import TIME_ALIASES, TimeColumns, is_time, split_words
from veilgrid.scenario.sources.options import SourceOptions
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.reader import (
    Diagnostics,
    HeaderMatcher,
    TableSchema,
    check_rows_above_header,
    format_names,
    parse_quantity,
    quote_text,
    without_comments,
)
from veilgrid.tables.units import Unit, unit_of

_SAMPLE_ROWS: Final = 30
_IMPLIED_UNITS: Final = (
    (r"pv estimate|pv power rooftop", "kW"),
    (r"watts", "W"),
    (r"watt hours( period)?", "Wh"),
)
"""Units that Solcast and Forecast.Solar do not write into their headers."""


@dataclass(frozen=True, slots=True)
class Term:
    """A column that is added to the series of ``name``, or with a ``sign`` of -1 subtracted.

    ``unit`` is ``None`` if neither the table nor its section of the settings states one.
    """

    name: str
    position: int
    unit: Unit | None
    sign: float = 1.0


def series_matcher(schema: TableSchema) -> HeaderMatcher:
    """Return the matcher of a schema's series and of time columns. A series may be called time."""
    names = schema.entity_column_set
    aliases = {
        role: [alias for alias in others if alias not in names]
        for role, others in TIME_ALIASES.items()
        if role not in names
    }
    optional = [*schema.optional, *aliases]
    return HeaderMatcher(replace(schema, optional=optional, aliases={**aliases, **schema.aliases}))


@dataclass(frozen=True)
class SourceTable:
    """The table of a source, or some of its rows.

    Attributes
    ----------
    skipped
        The positions of the columns that the settings exclude, or that only select rows.
    further
        Other tables of the same file, as some meter exports have.
    """

    grid: Grid
    source: SourceOptions
    matcher: HeaderMatcher
    diagnostics: Diagnostics
    skipped: frozenset[int] = frozenset()
    further: Sequence[Grid] = ()

    @classmethod
    def open(
        cls, file: InputFile, source: SourceOptions, schema: TableSchema, diagnostics: Diagnostics
    ) -> "SourceTable":
        """Read a file, and apply the settings ``ignore`` and ``where``.

        Raises
        ------
        InputError
            If the file holds no table, or lacks what those settings name.
        """
        matcher = series_matcher(schema)
        grid, *further = read_grids(file, diagnostics, matcher)
        rows = list(without_comments(grid.file, grid.header, grid.rows, diagnostics))
        ignored = frozenset(grid.require_column(name, "ignore") for name in source.ignore)
        table = cls(replace(grid, rows=rows), source, matcher, diagnostics, ignored, further)
        if not rows:
            table.reject(grid.file, "holds no rows", "give every interval one row")
        for name, accepted in source.where.items():
            position = grid.require_column(name, "where")
            cells = table.grid.columns[position]
            table = table.select([cell in accepted for cell in cells], position)
            if not table.grid.rows:
                present = format_names(dict.fromkeys(cells))
                problem = f"has no row with {quote_text(accepted[0])}, only {present}"
                table.reject(grid.location(position), problem, where={name: cells[0]})
        return table

    def select(self, is_chosen: Sequence[bool], *keys: int) -> "SourceTable":
        """Return some rows. The columns ``keys``, which have selected them, are then skipped."""
        grid = replace(self.grid, rows=list(compress(self.grid.rows, is_chosen)))
        return replace(self, grid=grid, skipped=self.skipped | {*keys})

    def reject(self, place: str, problem: str, remedy: str = "", **proposal: object) -> NoReturn:
        """Raise the error that a change of the file, or the proposed setting, removes."""
        error = self.source.unclear(self.grid.file, place, problem, remedy, **proposal)
        raise InputError([error])

    @property
    def header_location(self) -> str:
        """The location of the header for a message."""
        return f"{self.grid.file} row {self.grid.header_line}"

    @cached_property
    def named(self) -> list[int]:
        """The columns that name a series. A member called "Start" does not own the start times."""
        return [
            position
            for position, header in enumerate(self.grid.header)
            if position not in self.skipped and self.matcher.names_series(header)
            if not any(":" in cell and is_time(cell) for cell in self._sample(position))
        ]

    @cached_property
    def time_columns(self) -> TimeColumns:
        """The columns that hold the dates and times."""
        return find_time_columns(self.grid, self.source, {*self.named, *self.skipped})

    @cached_property
    def others(self) -> list[int]:
        """The columns that have a header, and are neither skipped nor times."""
        times = self.time_columns
        used = {*times.positions.values(), *times.redundant, *self.skipped}
        return [p for p, header in enumerate(self.grid.header) if header and p not in used]

    @cached_property
    def numeric(self) -> dict[int, str]:
        """The header of each of the other columns that holds numbers, by position."""
        headers = {}
        for position in self.others:
            cells = [cell for cell in self._sample(position) if cell != "-"]
            if 3 * sum(isfinite(parse_quantity(cell)[0]) for cell in cells) > len(cells):
                headers[position] = self.grid.header[position]
        return headers

    def _sample(self, position: int) -> list[str]:
        cells = list(filter(None, self.grid.columns[position]))
        return cells[:: len(cells) // _SAMPLE_ROWS + 1]

    @cached_property
    def has_dates(self) -> bool:
        """Whether its times have dates, and so do not depend on the horizon."""
        return any(
            is_time(cell) and parse_time(cell, date.min) == parse_time(cell, date(2000, 1, 1))
            for position in self.time_columns.positions.values()
            for cell in self._sample(position)[:3]
        )

    @cached_property
    def time_cells(self) -> list[tuple[str, ...]]:
        """The cells of the time columns in each row; empty if there are none."""
        columns = (self.grid.columns[p] for p in self.time_columns.positions.values())
        return list(zip(*columns, strict=True))

    @cached_property
    def keys(self) -> list[int]:
        """In long form, where times repeat throughout, the columns that tell their rows apart."""
        counts = Counter(self.time_cells)
        repeated = sum(count for count in counts.values() if count > 1)
        if len(self.time_cells) < 4 or 2 * repeated <= len(self.time_cells):
            return []
        return [
            position
            for position in self.others
            if self.may_be_key(position)
            if len({*zip(self.time_cells, self.grid.columns[position], strict=True)})
            > 1.2 * len(counts)
        ]

    def may_be_key(self, position: int) -> bool:
        """Return whether a column holds texts, or numbers that identify something."""
        words = split_words(self.grid.header[position])
        return position not in self.numeric or bool(IDENTIFIER.search(words))

    def require_one_series(self) -> None:
        """Raise an `InputError` if the rows belong to several series."""
        for position in self.keys[:1]:
            cells = list(dict.fromkeys(self.grid.columns[position]))
            problem = f"separates several series: {format_names(cells)}"
            choice = {self.grid.header[position]: cells[0]}
            self.reject(self.grid.location(position), problem, "keep one of them", where=choice)

    def named_terms(self) -> tuple[list[Term], list[int]]:
        """Return the columns that are named after series, and the positions of the unknown ones.

        Raises
        ------
        InputError
            If a column is missing, repeated or without a name, or has an impossible unit.
        """
        grid, own = self.grid, Diagnostics()
        self.check_titles()
        times = self.time_columns
        skipped = {*times.positions.values(), *times.redundant, *self.skipped}
        columns = self.matcher.identify_columns(
            self.header_location, grid.header, grid.units, grid.rows, own, skipped
        )
        if columns is None:
            raise InputError(own.errors)
        self.diagnostics.warnings += own.warnings
        known = {column.position for column in columns if column.is_known} & {*self.named}
        terms = [Term(c.name, c.position, c.unit) for c in columns if c.position in known]
        return terms, [column.position for column in columns if column.position not in known]

    def check_titles(self) -> None:
        """Warn of the rows above the header, and reject them if they look like data."""
        grid = self.grid
        above = [row for row in grid.titles if row[0] < grid.header_line]
        header = grid.header_line, grid.header
        check_rows_above_header(grid.file, [*above, header], self.diagnostics)

    def term(self, name: str, position: int, sign: float = 1.0) -> Term:
        """Return a chosen column with the unit of the settings, its header or a column of units."""
        grid = self.grid
        words = split_words(grid.header[position])
        implied = (unit for pattern, unit in _IMPLIED_UNITS if re.fullmatch(pattern, words))
        unit = self.source.unit or series_unit(grid.full_header(position)) or next(implied, "")
        for other, header in enumerate(grid.header):
            if not unit and UNIT_COLUMN.fullmatch(split_words(header)):
                units = list(filter(None, dict.fromkeys(grid.columns[other])))
                unit = series_unit(f"({units[0]})") if units else ""
                if len(units) > 1 or (units and not unit):
                    problem = f"is {format_names(units)}, not one unit of power, energy or price"
                    self.reject(grid.location(other), problem, where={header: units[0]})
        return Term(name, position, unit_of(unit or grid.layout.unit), sign)

    def warn_of_unread(self, used: Collection[int | None]) -> None:
        """Warn of the columns of numbers that are neither used nor identifiers."""
        unread = [h for p, h in self.numeric.items() if p not in used and not self.may_be_key(p)]
        if unread:
            problem = f"has columns that are not read: {format_names(unread)}"
            self.diagnostics.add_warning(self.header_location, problem)
