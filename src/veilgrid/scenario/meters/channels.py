"""Read the channels of a table: the series of one meter and role, in kWh, with their own times."""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.meters.columns import Columns
from veilgrid.scenario.meters.context import EMPTY_ROW_ADVICE, Context
from veilgrid.scenario.meters.meaning.rows import RowGroup
from veilgrid.scenario.meters.settings import FileSettings, advise
from veilgrid.scenario.series import registers
from veilgrid.scenario.series.axis import ragged_row
from veilgrid.scenario.series.labels import Label, meter_unit, unit_of_cell, unit_within
from veilgrid.scenario.series.settings import Unclear
from veilgrid.scenario.series.shapes import Grid
from veilgrid.scenario.series.times import DAY, Axis, Fault, usual_step
from veilgrid.tables.diagnostics import format_more_rows, format_names, quote_text
from veilgrid.tables.numbers import NO_READING, Numbers, parse_columns
from veilgrid.tables.reader import parse_quantity
from veilgrid.tables.units import unit_of, unit_symbol

UNIT_ADVICE: Final = "end the file's name with its unit, as in readings_kwh.csv"
POWER_MIN_KW: Final = 0.005
"""Hardly any meter has a lower average power."""
_POWER_MAX_KW: Final = 1000.0
_UNIT_DAYS_MIN: Final = 3
_BUSY_SHARE_MIN: Final = 0.9
_STRIDES_MIN: Final = 3
"""This many equal distances in a row between a column's values show a longer interval."""


@dataclass(frozen=True, kw_only=True)
class Channel:
    """The readings of one meter and role in one file.

    Attributes
    ----------
    column
        The header in the file.
    key
        What the setting ``columns`` calls it: the header, or in long form the cell of its rows.
    header_name
        The name that the headers of an export may hold.
    edge
        ``start`` or ``end``: what the times of the file mark.
    label
        Its meaning, with the unit that was applied.
    begins, ends
        The instants between which each energy was measured.
    kwh
        NaN where a row has no reading.
    step
        The usual length of a row of the file, in minutes.
    is_table
        True if the headers of the file name its meters.
    is_empty_zero
        True if an interval without a reading has no energy.
    """

    file: str
    column: str
    key: str
    header_name: str
    edge: str
    label: Label
    settings: FileSettings
    begins: Floats = field(repr=False)
    ends: Floats = field(repr=False)
    kwh: Floats = field(repr=False)
    is_estimated: NDArray[np.bool_] = field(repr=False)
    lines: NDArray[np.int32] = field(repr=False)
    step: float
    is_table: bool = False
    is_empty_zero: bool = False


@dataclass(frozen=True, slots=True)
class _Candidate:
    """A column within a group of rows. ``values`` are in kWh or kW, in the order of ``axis``."""

    position: int
    label: Label
    axis: Axis
    values: Floats
    register: registers.RegisterKind | None
    cell: str = ""

    @property
    def count(self) -> int:
        return int(np.count_nonzero(~np.isnan(self.values)))

    @property
    def is_power(self) -> bool:
        return not self.label.unit.endswith("h")

    @property
    def is_register(self) -> bool:
        return self.register is not None or self.label.is_register


def unit_of_file(file: InputFile) -> str:
    """Return the unit that its caller gave a file, or else the one that its name contains."""
    name = re.sub(r"(?i)(?<![\d_.-])[ _-]?\d{1,3}([.,]\d)? ?kw\b", "", file.name.rpartition("/")[2])
    name = re.sub(r"KW[ _-]\d\d?(?!\d)", "", name)  # This is a calendar week.
    parts = re.split(r"[\W_]+", name)[1:]
    units = {meter_unit(part) for part in parts if part != "W"} - {""}
    return meter_unit(file.unit) or (units.pop() if len(units) == 1 else "")


class TableReader:
    """The reader of the channels of one table."""

    def __init__(
        self, grid: Grid, file_unit: str, settings: FileSettings, context: Context
    ) -> None:
        self._grid, self._settings, self._context = grid, settings, context
        self._file_unit, self._diagnostics = file_unit, context.diagnostics
        self._cells, self._lines = grid.columns, grid.lines
        self._first_fault = len(context.faults)
        self._columns = Columns(grid, settings, context)
        self._times = self._columns.times
        self._numbers: list[Numbers] = []
        needed = 1 + max(self._columns.labels) if self._columns.is_table else 0
        self._ragged = [
            row
            for row in grid.ragged
            if any(grid.rows[row][1][len(grid.header) :]) or len(grid.rows[row][1]) < needed
        ]

    def channels(self) -> list[Channel]:
        """Return the channels that are needed; a total replaces its parts, for example."""
        grid, columns = self._grid, self._columns
        groups = columns.groups()
        texts = [self._cells[position] for position in columns.labels]
        for position, cells in zip(columns.labels, texts, strict=True):
            if "ersatzwert" in "".join(grid.header[position + 1 : position + 2]).casefold():
                substitutes = self._cells[position + 1]
                cells[:] = [
                    a or b * b[:1].isdigit() for a, b in zip(cells, substitutes, strict=True)
                ]
        parsed = parse_columns(grid.file, texts, grid.separator, self._diagnostics)
        numbers = dict(zip(columns.labels, parsed, strict=True))
        sizes = np.full(len(grid.rows), -1.0)
        for column in parsed:
            sizes = np.fmax(sizes, np.abs(column.values))
        is_strict = columns.is_table and len(groups) == 1
        self._numbers = parsed
        self._marks = {position: columns.marked(position) for position in numbers}
        scaled = {position: self._scaled(position, column) for position, column in numbers.items()}
        candidates = []
        for group in groups:
            axis = self._times.axis(group.rows, sizes, is_strict=is_strict)
            self._report_bad_cells(axis, numbers)
            for position, (values, units) in scaled.items():
                candidates.append(self._candidate(position, group, axis, values, units))
        chosen = self._choose(candidates)
        self._report_unread(candidates, chosen)
        self._settle_invalid_rows()
        if self._count_up_together(chosen):
            kind = registers.RegisterKind("rising", 0, "")
            chosen = [replace(own, register=kind) for own in chosen]
        self._check_registers(chosen)
        includes_own_row = self._settings.times == "start" or any(
            registers.includes_own_row(own.values, own.axis)
            for own in chosen
            if own.register and own.register.kind == "daily"
        )
        has_registers = any(own.is_register for own in chosen)
        if self._times.is_edge_open and not has_registers:
            problem = "begins one interval after midnight, so its times may be starts or ends"
            where = self._times.location()
            error = self._settings.unclear(grid.file, where, problem, times="end")
            self._diagnostics.errors.append(error)
        return [
            self._from_register(own, includes_own_row=includes_own_row)
            if own.is_register or (has_registers and not own.is_power and _never_falls(own.values))
            else self._from_intervals(own, is_strict=is_strict)
            for own in chosen
        ]

    def _report_unread(self, candidates: list[_Candidate], chosen: list[_Candidate]) -> None:
        """Name every column of numbers that gives no channel, in long form with its rows."""
        grid, names = self._grid, self._columns.unread()
        read = {(own.position, id(own.axis)) for own in chosen}
        positions = {own.position for own in chosen}
        for own in candidates:
            if (own.position, id(own.axis)) not in read and own.count:
                rows = f" of {own.label.part or own.cell or own.label.name}"
                names.append(grid.header[own.position] + rows * (own.position in positions))
        if names:
            problem = f"has columns that are not read: {format_names(dict.fromkeys(names))}"
            self._diagnostics.add_warning(f"{grid.file} row {grid.header_line}", problem)

    def _settle_invalid_rows(self) -> None:
        """Apply the setting ``skip_invalid`` to the faults of this table, or else propose it."""
        file, faults = self._grid.file, self._context.faults
        own = faults[self._first_fault :]
        faults[self._first_fault :] = [fault for fault in own if not fault.is_skippable]
        for fault in (fault for fault in own if fault.is_skippable):
            if self._settings.skip_invalid:
                self._diagnostics.add_warning(fault.where, f"is not read: {fault.problem}")
            else:
                advice = f"{fault.advice}; or {advise(file, 'skip_invalid = true')}"
                proposal = {"skip_invalid": True}
                faults.append(replace(fault, advice=advice, file=file, proposal=proposal))

    def _report_bad_cells(self, axis: Axis, numbers: dict[int, Numbers]) -> None:
        grid, faults = self._grid, self._context.faults
        shift = axis.step * (axis.edge == "end")
        for index in np.flatnonzero(np.isin(axis.rows, self._ragged))[:1000]:
            faults.append(ragged_row(grid, axis.rows[index], axis.instants[index] - shift))
        for position, column in numbers.items():
            for index in (
                np.flatnonzero(np.isnan(column.values[axis.rows])) if column.problems else ()
            ):
                row = axis.rows[index]
                if problem := column.problems.get(self._cells[position][row], ""):
                    where = grid.location(position, int(self._lines[row]))
                    advice = "leave the cell empty if the reading is missing"
                    if is_number := parse_quantity(self._cells[position][row])[0] > 0:
                        advice = "save the file without thousands separators"
                    instant = axis.instants[index] - shift
                    faults.append(
                        Fault(instant, where, problem, advice, is_skippable=not is_number)
                    )

    def _scaled(self, position: int, numbers: Numbers) -> tuple[Floats, Sequence[str] | str]:
        """Return a column in kWh or kW, and its unit or that of each row."""
        label, settings = self._columns.labels[position], self._settings
        values = np.where(self._marks[position][1] & np.isnan(numbers.values), 0.0, numbers.values)
        if len(invalid := np.flatnonzero(self._marks[position][2] & ~np.isnan(values))):
            where = self._grid.location(position, int(self._lines[invalid[0]]))
            problem = "has a status that marks it as invalid, so it counts as missing"
            self._diagnostics.add_warning(where, problem + format_more_rows(len(invalid) - 1))
            values[invalid] = np.nan
        if settings.skip_invalid:
            values[self._ragged] = np.nan
        if numbers.unit and not meter_unit(unit_symbol(numbers.unit)):
            problem = "has cells in a unit that is not one of energy or power"
            where, columns = self._grid.location(position), {self._grid.header[position]: "ignore"}
            raise InputError([settings.unclear(self._grid.file, where, problem, columns=columns)])
        unit = unit_symbol(numbers.unit) or meter_unit(settings.unit) or label.unit
        cells = None if unit else self._columns.units(position)
        if cells is None:
            unit = unit or self._default_unit(position, np.nan_to_num(values))
            return _in_kilo(values, unit), unit
        texts, scaled = np.array(cells), np.full(len(values), np.nan)
        stated = [text for text in dict.fromkeys(cells) if not NO_READING.fullmatch(text)]
        units = {text: unit_of_cell(text) for text in stated}
        units |= dict.fromkeys({*cells} - {*stated}, units[stated[0]] if len(stated) == 1 else "")
        for text, symbol in units.items():
            scaled[texts == text] = _in_kilo(values[texts == text], symbol or "kWh")
        return scaled, [units[text] or f"?{text}" for text in cells]

    def _default_unit(self, position: int, values: Floats) -> str:
        """Return the unit of a column whose header, cells and rows state none."""
        grid, options, labels = self._grid, self._context.options, self._columns.labels
        unit = self._columns.title.unit or grid.layout.unit or self._file_unit
        unit = unit or meter_unit(options.unit)
        if size_unit := labels[position].size_unit:
            is_common = all(size_unit in (own.size_unit, own.unit) for own in labels.values())
            if unit and unit != size_unit and not (is_common and len(labels) > 1):
                problem = f"may be in {size_unit}, or in {unit} with a size in its name"
                advice = f"add [{size_unit}] or [{unit}] to the header"
                where = grid.location(position)
                raise InputError([Unclear(where, problem, advice, grid.file, {"unit": unit})])
            return size_unit
        if not (unit or self._columns.is_table or re.search(r"\d\W*[kM]?W", grid.header[position])):
            unit = unit_within(grid.header[position])
        is_stated = self._columns.title.unit or grid.layout.unit
        possible = None if is_stated else self._columns.possible_unit()
        if unit and possible and unit != possible[0]:
            problem = f"is read in {unit}, because {possible[0]} in {possible[1]} may be a code"
            advice = "to confirm or correct that, " + advise(grid.file, 'unit = "..."')
            self._diagnostics.add_warning(grid.file, problem, advice)
        if not (unit or possible) and options.default_unit:
            problem = f"states no unit and is read in {options.default_unit}"
            self._diagnostics.add_warning(grid.file, problem, UNIT_ADVICE)
        elif not (unit or possible) and self._is_plainly_kwh():
            problem = "states no unit and is read in kWh, because no other unit fits its values"
            self._diagnostics.add_warning(grid.file, problem, UNIT_ADVICE)
        elif not unit and values.any():
            advice = f"{UNIT_ADVICE}, or pass --unit"
            is_large = np.median(np.abs(values[values != 0])) > 20 and not _never_falls(values)
            is_log = (self._times.clock[self._times.is_dated] % 1 != 0).mean() > 0.5
            proposal = {"unit": ("W" if is_log else "Wh") if is_large else "kWh"}
            problem = "does not state its unit"
            if possible:
                problem += f"; {possible[0]} in {possible[1]} may be a code"
            raise InputError([Unclear(grid.file, problem, advice, grid.file, proposal)])
        return unit or options.default_unit or "kWh"

    def _is_plainly_kwh(self) -> bool:
        """Return whether the values of an export can only be a consumer's kilowatt-hours.

        Hourly rows and registers leave only the scale open. In Wh the meter would draw less than
        any does, and in MWh more than the limit. Unlike gas, electricity flows at all hours.
        """
        times = self._times
        rows = np.flatnonzero(times.is_dated)
        rows = rows[np.argsort(times.clock[rows], kind="stable")]
        step = usual_step(times.clock[rows])
        if self._columns.is_table or len(rows) * step < _UNIT_DAYS_MIN * DAY:
            return False
        power_kw = np.zeros(len(rows))
        for column in self._numbers:
            values = column.values[rows]
            if _never_falls(values):
                values = np.diff(values, prepend=np.nan)
            elif step != 60:
                return False
            power_kw += np.nan_to_num(np.abs(values)) * 60 / step
        limit_kw = self._context.options.power_max_kw
        is_too_large = 1000 * power_kw.max() > (limit_kw if limit_kw < np.inf else _POWER_MAX_KW)
        is_too_small = power_kw.mean() / 1000 < POWER_MIN_KW and (power_kw % 1).any()
        return bool(is_too_large and is_too_small and np.mean(power_kw > 0) > _BUSY_SHARE_MIN)

    def _candidate(
        self, position: int, group: RowGroup, axis: Axis, values: Floats, units: Sequence[str] | str
    ) -> _Candidate:
        label, title, own = self._columns.labels[position], self._columns.title, values[axis.rows]
        known = np.flatnonzero(~np.isnan(own))
        if not isinstance(units, str):
            stated = list(dict.fromkeys(units[row] for row in axis.rows[known])) or ["kWh"]
            if len({unit.endswith("h") for unit in stated}) > 1 or min(stated).startswith("?"):
                listed = format_names(quote_text(unit.lstrip("?")) for unit in stated)
                problem = f"is in {listed}; either energy or power is needed"
                raise InputError([Finding(self._grid.location(position), problem)])
            units = stated[0]
        role = label.role
        if role not in ("import", "export", "net") and not label.is_declared:
            is_stated = bool(title.text) or not (role or label.name)
            role = group.role or (title.role if is_stated else "") or role
        if group.name and label.name and len(self._columns.labels) > 1:
            group = replace(group, name=f"{group.name} {label.name}")
        label = replace(
            label,
            name=group.name or label.name,
            identifier=label.identifier or group.identifier or title.identifier * (not label.name),
            role=role,
            part=group.part or label.part,
            unit=units,
            sign=label.sign * group.sign,
        )
        register = None
        if self._settings.cumulative is False or not units.endswith("h"):
            label = replace(label, is_register=False)
        elif len(known):
            # The load of a planned day may be a made-up ramp.
            must_be_sure = self._context.options.only_load
            register = registers.find_register(own, axis, must_be_sure=must_be_sure)
            label = replace(label, is_register=label.is_register or bool(self._settings.cumulative))
        return _Candidate(position, label, axis, own, register, group.cell)

    def _choose(self, candidates: list[_Candidate]) -> list[_Candidate]:
        """Choose among the columns that describe the same energy."""
        alternatives: dict[tuple[str, str, bool], list[_Candidate]] = {}
        roles = {
            (own.label.name, own.label.role) for own in candidates if not own.label.is_residual
        }
        for candidate in candidates:
            own, name = candidate, candidate.label.name
            is_like_load = (
                own.label.is_residual
                if own.label.role == "import"
                else own.is_register and not own.label.role
            )
            if is_like_load and (name, "consumption") in roles and (name, "import") not in roles:
                own = replace(own, label=replace(own.label, role="consumption"))
            key = own.label.name, own.label.role, own.label.is_residual
            alternatives.setdefault(key, []).append(own)
        return [own for group in alternatives.values() for own in self._best_of(group)]

    def _best_of(self, group: list[_Candidate]) -> list[_Candidate]:
        """Return the total, or else its parts, of the columns of one meter and role."""
        if len(group) == 1 or self._grid.labels:
            return group
        options = group
        if all(own.label.is_declared for own in group):
            return group
        if not self._columns.is_table:
            filled = [own for own in group if own.count] or group[:1]
            options = [own for own in filled if np.nan_to_num(own.values).any()] or filled
            most = max(own.count for own in options)
            options = [own for own in options if own.label.part or 2 * own.count >= most]
            has_registers = any(own.is_register for own in options)
            counts_up = [
                own.is_register or (has_registers and _never_falls(own.values)) for own in options
            ]
            # A register also knows the energy of the rows in which the other column is empty.
            has_gaps = any(
                np.isnan(own.values[1:]).any() and not is_register
                for own, is_register in zip(options, counts_up, strict=True)
            )
            ranks = [
                (is_register != has_gaps, own.is_power)
                for own, is_register in zip(options, counts_up, strict=True)
            ]
            options = [own for own, rank in zip(options, ranks, strict=True) if rank == min(ranks)]
        options = [own for own in options if not own.label.part] or options
        if len({own.label.part for own in options}) < len(options):
            headers = format_names(self._grid.header[own.position] for own in options)
            problem = f"has several columns for the same energy: {headers}"
            advice = f"keep one of them, or {advise(self._grid.file, 'ignore = [...]')}"
            where = f"{self._grid.file} row {self._grid.header_line}"
            others = [self._grid.header[own.position] for own in options[1:]]
            proposal = {"columns": dict.fromkeys(others, "ignore")}
            raise InputError([Unclear(where, problem, advice, self._grid.file, proposal)])
        return options

    def _count_up_together(self, chosen: list[_Candidate]) -> bool:
        """Recognise short registers: both directions are always positive, and neither falls."""
        return (
            self._settings.cumulative is None
            and not self._columns.is_table
            and {"import", "export"} <= {own.label.role for own in chosen}
            and all(len(own.values) > 3 and (own.values > 0).all() for own in chosen)
            and all(_never_falls(own.values) and not own.is_power for own in chosen)
            and any(np.count_nonzero(np.diff(own.values)) > 1 for own in chosen)
        )

    def _check_registers(self, chosen: list[_Candidate]) -> None:
        """Reject what only looks like a register: a doubtful one, or one among interval values."""
        has_intervals = any(
            not own.is_register and not own.is_power and not _never_falls(own.values)
            for own in chosen
        )
        has_intervals &= not self._context.options.allows_mixed_registers
        for own in chosen:
            if own.register is None or own.label.is_register:
                continue
            if own.register.is_doubtful or (has_intervals and self._columns.is_table):
                file, header = self._grid.file, self._grid.header[own.position]
                row = own.axis.rows[np.flatnonzero(~np.isnan(own.values))[own.register.index]]
                advice = (
                    f"if they are, add the word cumulative to the header or "
                    f"{advise(file, 'cumulative = true')}; if they are interval values, write "
                    f"cumulative = false there, or give them as power in a column {header} [kW]"
                )
                where = self._grid.location(own.position, int(self._lines[row]))
                proposal = {"cumulative": not has_intervals and own.register.kind != "sawtooth"}
                self._context.faults.append(
                    Fault(np.nan, where, own.register.reason, advice, file=file, proposal=proposal)
                )

    def _channel(
        self, own: _Candidate, rows: NDArray[np.int64], spans: tuple[Floats, Floats], kwh: Floats
    ) -> Channel:
        is_zero = self._grid.layout.is_empty_zero and self._settings.missing != "estimate"
        return Channel(
            file=self._grid.file,
            column=self._grid.header[own.position],
            key=own.cell or self._grid.header[own.position],
            header_name=self._columns.header_name,
            edge=own.axis.edge,
            label=own.label,
            settings=self._settings,
            begins=spans[0],
            ends=spans[1],
            kwh=kwh if own.label.sign > 0 else 0.0 - kwh,
            is_estimated=self._marks[own.position][0][rows],
            lines=self._lines[rows],
            step=own.axis.step,
            is_table=self._columns.is_table,
            is_empty_zero=is_zero or self._settings.missing == "zero",
        )

    def _from_intervals(self, own: _Candidate, *, is_strict: bool) -> Channel:
        axis, values, rows = own.axis, own.values, own.axis.rows
        is_end, instants = axis.edge == "end", axis.instants
        lengths = axis.lengths()
        if not axis.is_even:
            if is_strict and not self._context.options.allows_gaps:
                self._require_even_rows(own)
            lengths = np.where(lengths >= DAY - 60, axis.step, lengths)
        is_exclusive = bool(own.label.part)  # A tariff register is empty outside its hours.
        if np.isnan(values).any() and not is_exclusive:
            keep, lengths = _with_longer_rows(instants, lengths, values, is_end=is_end)
            instants, values, rows = instants[keep], values[keep], rows[keep]
        spans = (instants - lengths, instants) if is_end else (instants, instants + lengths)
        return self._channel(own, rows, spans, values * (lengths / 60) if own.is_power else values)

    def _require_even_rows(self, own: _Candidate) -> None:
        """Reject the gaps of a prepared table, in which a missing row is probably a mistake."""
        axis, steps = own.axis, np.diff(own.axis.instants)
        if self._settings.missing or own.position != min(self._columns.labels):
            return
        shift = axis.step * (axis.edge == "end")
        for index in np.flatnonzero(steps != axis.step)[:1000]:
            fault = self._times.uneven_rows(axis, int(index), shift)
            if fault.proposal and self._context.options.estimates_gaps:
                fault = replace(fault, advice=fault.advice + EMPTY_ROW_ADVICE)
            self._context.faults.append(fault)

    def _from_register(self, own: _Candidate, *, includes_own_row: bool) -> Channel:
        """Take the differences of a register's readings."""
        register = registers.Register(self._grid, own.position, own.axis, self._diagnostics)
        kind = own.register.kind if own.register else "rising"
        spans = register.differences(own.values, kind, includes_own_row=includes_own_row)
        if spans is None:
            own = replace(own, values=np.full(len(own.values), np.nan))
            return self._from_intervals(own, is_strict=False)
        if own.register and not own.label.is_register:
            register.warn_of_guess(self._settings)
        own = replace(own, label=replace(own.label, is_register=True))
        channel = self._channel(own, spans.rows, (spans.begins, spans.ends), spans.kwh)
        return replace(channel, is_estimated=channel.is_estimated | spans.is_restart)


def _never_falls(values: Floats) -> bool:
    """Return whether a column may be the register of a meter that is idle most of the time."""
    changes = np.diff(values[~np.isnan(values)])
    return not (changes < 0).any()


def _in_kilo(values: Floats, symbol: str) -> Floats:
    unit = unit_of(symbol)
    factor = float(unit.size * 1000) if unit else 1.0
    return values * factor if factor >= 1 else values / round(1 / factor)


def _with_longer_rows(
    instants: Floats, lengths: Floats, values: Floats, *, is_end: bool
) -> tuple[NDArray[np.bool_], Floats]:
    """Let values that recur at a longer, regular distance cover the empty rows between them.

    Return the rows that remain, and their lengths.
    """
    if is_end:
        keep, longer = _with_longer_rows(-instants[::-1], lengths[::-1], values[::-1], is_end=False)
        return keep[::-1], longer[::-1]
    known, keep = np.flatnonzero(~np.isnan(values)), np.ones(len(values), bool)
    strides, lengths = np.diff(instants[known]), lengths.copy()
    starts = np.flatnonzero(np.diff(strides, prepend=np.nan) != 0)
    counts = np.diff(starts, append=len(strides))
    is_run = (counts >= _STRIDES_MIN) & (strides[starts] > lengths[known[starts]])
    for start, count in zip(starts[is_run], counts[is_run], strict=True):
        stride, own = strides[start], known[start : start + count + 1]
        if DAY % stride:
            continue
        if start + count < len(strides) and strides[start + count] < stride:
            own = own[:-1]
        keep[own[0] : np.searchsorted(instants, instants[own[-1]] + stride)] = False
        keep[own], lengths[own] = True, stride
    return keep, lengths[keep]
