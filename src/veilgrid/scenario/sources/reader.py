"""Find the series of buses and devices in the sources of a table, and join them.

In wide form each series has a column; in long form a column names the series of each row.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

import numpy as np

from veilgrid.errors import InputError
from veilgrid.grid.network import Floats
from veilgrid.scenario.meters.model import Meter, MeterData
from veilgrid.scenario.series.labels import parse_label
from veilgrid.scenario.series.layouts import GENERIC
from veilgrid.scenario.series.time_columns import split_words
from veilgrid.scenario.sources.alignment import Alignment, Series
from veilgrid.scenario.sources.exports import ExportReader, doubts_of
from veilgrid.scenario.sources.options import FORECAST_FILE, LOAD_FILE
from veilgrid.scenario.sources.parts import Extent, Part, Request, TimedRows
from veilgrid.scenario.sources.table import SourceTable, Term, series_matcher
from veilgrid.tables.reader import TOTALS_LABEL, format_names, suggest_name
from veilgrid.tables.units import stem_and_unit

_PERIOD_ENERGY: Final = "watt hours period"
"""Forecast.Solar's energy of the period that ends at the given time."""
_ESTIMATE: Final = re.compile(r"\bpv\b|solar|estimate|\bwatt")
_FORECAST_DETAIL: Final = re.compile(r"\b(estimate ?[19]0|p[19]0|irradiance|[gd][hnt]i)\b")


@dataclass
class SeriesTable:
    """The series of a table, from all its sources.

    Attributes
    ----------
    header_location
        The row in which a missing column is reported.
    unknown
        The location of each column of numbers that is named after nothing known, by its header.
    extents
        The time that each part covers.
    covered_intervals
        If the rows end early and the rest cannot be estimated, the number of intervals before that.
    is_valid
        False if errors have been reported, so that the values mean nothing.
    """

    header_location: str = ""
    series: dict[str, Series] = field(default_factory=dict)
    unknown: dict[str, str] = field(default_factory=dict)
    extents: list[Extent] = field(default_factory=list)
    covered_intervals: int = 0
    is_valid: bool = True

    def values(self) -> dict[str, Floats]:
        """Return the values by name; empty if the table is invalid."""
        return {name: own.values for name, own in self.series.items() if self.is_valid}

    def add(self, parts: Sequence[Part], table: SourceTable, request: Request) -> None:
        """Align the parts of one source, and add up those of the same name."""
        diagnostics = table.diagnostics
        self.header_location = self.header_location or table.header_location
        terms: dict[str, list[Series]] = {}
        for part in parts:
            alignment = Alignment(part, table.source, request, diagnostics)
            self.extents += [part.extent] if part.extent else []
            self.covered_intervals = alignment.covered_intervals
            for series in alignment.series():
                terms.setdefault(series.column.name, []).append(series)
        for name, (total, *others) in terms.items():
            if name in self.series:
                problem = f"has a series for {name}, and so has another file or section"
                diagnostics.add_error(table.grid.file, problem, "keep one of them")
            self.series[name] = total
            for other in others:
                total.values = total.values + other.values
                total.is_gap = total.is_gap | other.is_gap
            if others or total.column.sign < 0:
                total.values[np.abs(total.values) < 1e-15] = 0.0
                if request.check and (problem := request.check(total.values.min())):
                    where = total.location(int(total.values.argmin()))
                    diagnostics.add_error(where, f"gives a sum that {problem}")


@dataclass(frozen=True, kw_only=True)
class SourceReader:
    """The reader of one source. Its methods raise an `InputError` if the source is unusable.

    Attributes
    ----------
    default_name
        The owner of a series that has no name; empty if that is not clear.
    is_open
        True if no list of members exists, so that every column of numbers adds one.
    read_elsewhere
        The columns that other sections of the settings read from the same file.
    meter_sections, plant_owners
        What :class:`ExportReader` needs.
    unknown
        Receives what `SeriesTable.unknown` holds.
    """

    table: SourceTable
    request: Request
    default_name: str = ""
    is_open: bool = False
    read_elsewhere: Collection[str] = ()
    meter_sections: Sequence[Mapping[str, Any]] = ()
    plant_owners: Collection[str] = ()
    unknown: dict[str, str] = field(default_factory=dict)

    def parts(self) -> list[Part]:
        """Return the parts of all series in the source."""
        table = self.table
        if table.source.columns:
            return self._mapped_parts()
        if table.source.table == LOAD_FILE and (parts := self._metered_parts()):
            return parts
        if not table.named and (groups := self._rows_by_name()):
            return [
                part for name, rows in groups.items() for part in self._series_parts(name, rows)
            ]
        if self.is_open:
            table = self._with_members()
        elif not table.named and self.default_name and table.numeric and table.time_cells:
            return self._series_parts(self.default_name, table)
        return self._named_parts(table)

    def _named_parts(self, table: SourceTable) -> list[Part]:
        """Read the columns whose headers name buses or devices."""
        terms, unknown = table.named_terms()
        for position in unknown:
            header, where = table.grid.header[position], table.grid.location(position)
            if TOTALS_LABEL.fullmatch(stem_and_unit(header)[0]):
                table.diagnostics.add_warning(where, "is not read: it holds totals")
            elif position in table.numeric:
                self.unknown[header] = where
            else:
                table.diagnostics.add_warning(where, "is not read: it holds no numbers")
        rows = TimedRows(table, self.request)
        return rows.parts(terms, finds_registers=self.request.is_recording)

    def _with_members(self) -> SourceTable:
        """Take the headers for the names of members, except for totals and other quantities."""
        table, names = self.table, []
        for position, header in table.numeric.items():
            label, name = parse_label(header, table.grid.layout), stem_and_unit(header)[0]
            if position in table.named or label.role != "ignore":
                names += [] if TOTALS_LABEL.fullmatch(name) else [name]
            elif not (label.is_pure or label.has_other_unit):
                problem = "may be a member, or hold something other than energy"
                remedy = "if it is a member, list all of them in buses.csv"
                table.reject(table.grid.location(position), problem, remedy, ignore=[header])
        if not names:
            table.reject(table.grid.file, "names no member", "give each a column of numbers")
        schema = replace(table.matcher.schema, entity_columns=names, optional=(), aliases={})
        return replace(table, matcher=series_matcher(schema))

    def _exports(self, table: SourceTable) -> ExportReader:
        source = table.source
        is_selected = any((source.columns, source.where, source.value, source.time))
        is_selected |= bool(source.date or source.end)
        return ExportReader(
            table=table,
            request=self.request,
            sections=self.meter_sections,
            plant_owners=self.plant_owners,
            only_load=is_selected or not self.request.is_recording,
        )

    def _metered_parts(self) -> list[Part]:
        """Return what the meter reader finds in a load table; empty if its columns are plain."""
        table = self.table
        if table.source.value or (table.keys and not table.has_dates):
            return []
        exports = self._exports(table)
        is_export = exports.is_export()
        is_unnamed = is_export and bool(self.default_name) and not table.keys
        if not table.has_dates:
            is_one_load = is_unnamed and (
                len(_value_columns(table)) == 1 or not exports.may_be_members()
            )
            return self._series_parts(self.default_name, table) if is_one_load else []
        if not (is_export or exports.has_directions()):
            return []
        try:
            data = exports.read()
        except InputError as error:
            doubts = doubts_of(error)
            if is_unnamed and len(table.numeric) == 1 and not doubts:
                return self._series_parts(self.default_name, table)
            if (is_export or doubts) and not exports.may_be_members():
                raise
            table.diagnostics.warnings += doubts
            return []
        meters = list(data.meters.values())
        has_feed_in = any("export" in m.directions or m.generation_kwh is not None for m in meters)
        if self.is_open and not (is_export or has_feed_in):
            return []  # The whole headers are the names, as in usage_anna.
        named = [(self._name_of(meter, data), meter) for meter in meters]
        return [exports.part(name, meter, data) for name, meter in named if name]

    def _name_of(self, meter: Meter, data: MeterData) -> str:
        """Return the member of a meter; empty if there is none, which is noted as unknown."""
        matches = [m.column for m in self.table.matcher.match_cell(meter.name)]
        matches = [name for name in matches if self.table.matcher.names_series(name)]
        is_only = len(data.meters) == 1 and bool(self.default_name)
        if is_only and not (meter.is_named and (matches or self.is_open)):
            return self.default_name
        if len(matches) == 1:
            return matches[0]
        if not self.is_open:
            self.unknown[meter.name] = meter.location()
        return meter.name if self.is_open else ""

    def _mapped_parts(self) -> list[Part]:
        """Return the parts that the setting ``columns`` describes."""
        table, grid = self.table, self.table.grid
        known = table.matcher.schema.entity_columns
        parts: list[Part] = []
        terms: list[Term] = []
        is_read = np.zeros(len(grid.rows), bool)
        for name, entries in table.source.columns.items():
            if name not in known and not self.is_open:
                problem = f"has columns for {name}, but no such bus or device uses this table"
                table.reject(grid.file, problem, suggest_name(name, known) or "correct the name")
            for entry in entries:
                sign = -1.0 if entry.startswith("-") and entry not in grid.header else 1.0
                text = entry[1:].strip() if sign < 0 else entry
                is_chosen = [text in cells for _, cells in grid.rows]
                if grid.find_column(text) is None and any(is_chosen):
                    key = grid.rows[is_chosen.index(True)][1].index(text)
                    parts += self._series_parts(name, table.select(is_chosen, key), sign)
                    is_read |= is_chosen
                elif table.keys:
                    parts += self._series_parts(name, table, sign, text)
                else:
                    terms.append(table.term(name, grid.require_column(text, "columns"), sign))
        if terms:
            return [*parts, *self._term_parts(table, terms)]
        if is_read.any() and not is_read.all():
            problem = f"has {np.count_nonzero(~is_read)} rows that no entry of columns selects"
            table.diagnostics.add_warning(grid.file, problem)
        return parts

    def _rows_by_name(self) -> dict[str, SourceTable]:
        """Group the rows of a table in long form; empty if no column names buses or devices."""
        table, matcher = self.table, self.table.matcher
        for position in filter(table.may_be_key, table.others):
            cells = table.grid.columns[position]
            names = {}
            for cell in filter(None, dict.fromkeys(cells)):
                if self.is_open and position in table.keys:
                    names[cell] = cell
                elif matcher.names_series(cell) and len(found := matcher.match_cell(cell)) == 1:
                    names[cell] = found[0].column
            if not names:
                continue
            if unknown := sorted({*cells} - {*names, ""}):
                problem = f"names {format_names(unknown)}, which the scenario does not have"
                where = table.grid.location(position)
                table.diagnostics.add_warning(where, f"{problem}; these rows are not read")
            groups: dict[str, list[tuple[int, list[str]]]] = {name: [] for name in names.values()}
            for row, cell in zip(table.grid.rows, cells, strict=True):
                if cell in names:
                    groups[names[cell]].append(row)
            skipped = table.skipped | {position}
            return {
                name: replace(table, grid=replace(table.grid, rows=rows), skipped=skipped)
                for name, rows in groups.items()
            }
        return {}

    def _series_parts(
        self, name: str, table: SourceTable, sign: float = 1.0, header: str = ""
    ) -> list[Part]:
        """Return the parts of rows that hold one series, in a column that is named or found."""
        grid, is_whole = table.grid, table is self.table
        if header or table.source.value:
            key = "columns" if header else "value"
            chosen = [grid.require_column(header or table.source.value, key)]
        else:
            chosen = _value_columns(table)
        if table.source.table == LOAD_FILE and table.keys:
            # The rows have several registers of one meter.
            others = table.numeric.keys() - chosen - {*table.keys}
            exports = self._exports(replace(table, skipped=table.skipped | others))
            data = exports.read()
            if len(data.meters) == 1:
                return [exports.part(name, meter, data, sign) for meter in data.meters.values()]
        table.require_one_series()
        parts = {parse_label(grid.header[position], grid.layout).part for position in chosen}
        is_sum = len(parts - {""}) == len(chosen) > 1  # They are tariff registers or phases.
        if len(chosen) != 1 and not is_sum:
            first = next(iter(table.numeric.values()), "...")
            listed = format_names(table.numeric.values())
            problem = f"does not say which column holds the values: {listed}"
            setting = {"columns": {name: first}} if is_whole else {"value": first}
            table.reject(table.header_location, problem, "", **setting)
        if is_whole and not (header or table.source.value):
            table.diagnostics.add_warning(grid.location(chosen[0]), f"is read as {name}")
        return self._term_parts(table, [table.term(name, position, sign) for position in chosen])

    def _term_parts(self, table: SourceTable, terms: Sequence[Term]) -> list[Part]:
        table.check_titles()
        elsewhere = map(table.grid.find_column, self.read_elsewhere)
        table.warn_of_unread({*(term.position for term in terms), *elsewhere})
        if split_words(table.grid.header[terms[0].position]) == _PERIOD_ENERGY:
            table = replace(table, source=replace(table.source, times="end"))
        return TimedRows(table, self.request).parts(terms, finds_registers=True)


def is_auxiliary(header: str) -> bool:
    """Return whether a header names another quantity, or a detail of a forecast."""
    is_detail = bool(_FORECAST_DETAIL.search(split_words(header)))
    return is_detail or parse_label(header, GENERIC).role == "ignore"


def _value_columns(table: SourceTable) -> list[int]:
    """Return the columns that may hold a load, the central estimate of a forecast, or a series."""
    if table.source.table not in (LOAD_FILE, FORECAST_FILE):
        return list(table.numeric)
    words = {p: split_words(h) for p, h in table.numeric.items() if not is_auxiliary(h)}
    roles = {p: parse_label(table.numeric[p], table.grid.layout).role for p in words}
    if table.source.table == LOAD_FILE:
        choices = [[p for p in words if roles[p] == role] for role in ("consumption", "import", "")]
    else:
        choices = [
            [p for p in words if words[p] == _PERIOD_ENERGY],
            [p for p in words if words[p] == "watts"],
            [p for p in words if roles[p] == "generation" or _ESTIMATE.search(words[p])],
            [p for p in words if roles[p] not in ("import", "consumption")],
        ]
    return next(filter(None, choices), [])
