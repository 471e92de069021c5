"""Read columns of a source as a *part*: rows that share their times, with when each applies.

A row applies until the next one or a gap. A table that *lists changes* has no gaps: it has a row
only where its value changes. Times without a date apply on every day.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Interpretation
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats, Integers
from veilgrid.scenario.series import registers
from veilgrid.scenario.series.axis import RowTimes, TimeContext, TimeForm, ragged_row
from veilgrid.scenario.series.labels import NO_CONSUMPTION
from veilgrid.scenario.series.resampling import durations, first_instant
from veilgrid.scenario.series.times import DAY, Axis, Fault, both_passes, wall_period
from veilgrid.scenario.sources.options import SourceOptions
from veilgrid.scenario.sources.table import SourceTable, Term
from veilgrid.tables.diagnostics import format_more_rows
from veilgrid.tables.numbers import convert_columns
from veilgrid.tables.units import conversion_factor, unit_of

DENSE_ROWS_PER_DAY: Final = 12
"""The number of rows per day from which uneven steps are gaps, and not changes of the value."""
_KILO: Final = 1000.0


@dataclass(frozen=True, kw_only=True)
class Request:
    """What a caller needs of a table.

    Attributes
    ----------
    unit, default_unit
        The unit of the result, and that of the numbers of a file that states none.
    check
        Returns the problem with a value, or an empty string. The valid values form one range.
    is_recording
        True if the horizon is to follow the measurements, which may have gaps and feed-in.
    """

    horizon: Horizon
    unit: str = ""
    default_unit: str = ""
    check: Callable[[float], str] | None = None
    is_recording: bool = False

    @property
    def is_price(self) -> bool:
        """Whether the values are no powers, so that they hold until they change."""
        return not self.unit or "/" in self.unit


class Extent(NamedTuple):
    """The instants that rows cover. If they are only numbered, ``is_dated`` is false."""

    begin: float
    end: float
    is_dated: bool = True


@dataclass(frozen=True, kw_only=True)
class Column:
    """The numbers of a term in the requested unit, by row; NaN where a cell has none.

    Attributes
    ----------
    cells, problems
        The cells, and why those are invalid that do not stand for a missing value.
    energy_minutes
        If the cells are energies, the time over which they have been converted to power.
    has_unit
        False if the default unit has been applied.
    """

    name: str
    header: str
    values: Floats = field(repr=False)
    cells: Sequence[str] = field(default=(), repr=False)
    problems: Mapping[str, str] = field(default_factory=dict)
    energy_minutes: float = 0.0
    sign: float = 1.0
    has_unit: bool = True


@dataclass(frozen=True, kw_only=True)
class Part:
    """Columns, and the *spans* of time in which their rows apply, in the order of time.

    Attributes
    ----------
    lines
        The number of each row in the file.
    rows, begins, ends
        The row of each span, and its instants.
    extent
        The time that the rows cover; ``None`` if they repeat to fill any horizon.
    faults
        The errors that matter only within the horizon.
    is_metered, is_net
        The rows come from a register or a meter's export, and are its net demand with feed-in.
    gap_advice
        The remedy if the rows do not cover the horizon, unless it is the usual one.
    """

    file: str
    header_line: int
    lines: NDArray[np.int32] = field(repr=False)
    rows: Integers = field(repr=False)
    begins: Floats = field(repr=False)
    ends: Floats = field(repr=False)
    columns: Sequence[Column] = ()
    extent: Extent | None = None
    faults: Sequence[Fault] = ()
    lists_changes: bool = False
    is_metered: bool = False
    is_net: bool = False
    gap_advice: str = ""


def read_columns(
    table: SourceTable, terms: Sequence[Term], request: Request, row_minutes: float
) -> list[Column]:
    """Parse the numbers of some columns, whose rows usually last ``row_minutes``.

    Raises
    ------
    InputError
        If a unit cannot be converted, or a power has none.
    """
    grid, target, hours = table.grid, unit_of(request.unit), row_minutes / 60.0
    inputs = []
    for term in terms:
        unit = term.unit or unit_of(request.default_unit)
        if unit and target and conversion_factor(unit, target, hours) is None:
            problem = f"is in a unit that {term.name} cannot have"
            table.reject(grid.location(term.position), problem, "correct the unit")
        inputs.append((grid.header[term.position], grid.columns[term.position], unit))
    parsed = convert_columns(grid.file, inputs, grid.separator, (target, hours), table.diagnostics)
    columns = []
    for term, (header, cells, unit), numbers in zip(terms, inputs, parsed, strict=True):
        if not (unit or numbers.unit or request.is_price):
            remedy = "add it to the name, as in load_p_kw.csv"
            table.reject(grid.file, "states no unit", remedy, unit="kWh")
        for row in np.flatnonzero(np.isnan(numbers.values)):
            if not cells[row] and any(map(NO_CONSUMPTION.fullmatch, grid.rows[row][1])):
                numbers.values[row] = 0.0
        column = Column(
            name=term.name,
            header=header,
            values=numbers.values,
            cells=cells,
            problems=numbers.problems,
            energy_minutes=row_minutes if numbers.is_energy else 0.0,
            sign=term.sign,
            has_unit=bool(term.unit or (numbers.unit and numbers.unit.kind != "money")),
        )
        columns.append(column)
    return columns


class TimedRows:
    """The rows of a table with their times.

    Attributes
    ----------
    part
        Their spans, without columns.
    step
        The usual length of a row in minutes.

    Raises
    ------
    InputError
        If the times cannot be read.
    """

    def __init__(self, table: SourceTable, request: Request) -> None:
        self._table, self._request, self._horizon = table, request, request.horizon
        self._context = TimeContext(
            diagnostics=table.diagnostics,
            zone=request.horizon.zone,
            horizon=request.horizon,
            is_period_open=request.is_recording,
        )
        self.times = RowTimes(table.grid, table.time_columns, table.source, self._context)
        rows = np.flatnonzero(self.times.is_dated)
        self._axis: Axis | None = None
        self.step = float(request.horizon.interval_minutes)
        is_profile = len(np.unique(self.times.clock[rows] % DAY)) == len(rows)
        if self.times.form is TimeForm.IN_ORDER and len(rows) == 1:
            count = request.horizon.interval_count
            begins = first_instant(request.horizon) + self.step * np.arange(count)
            self.part = self._part(np.zeros(count, np.int64), begins, begins + self.step)
        elif self.times.form is TimeForm.TIME_OF_DAY and is_profile and not table.source.cumulative:
            self.part = self._on_every_day(rows[np.argsort(self.times.clock[rows])])
        else:
            self.part = self._on_axis(rows)

    def parts(self, terms: Sequence[Term], *, finds_registers: bool) -> list[Part]:
        """Return the parts of some columns. The differences of a register have their own times."""
        grid, part, axis = self._table.grid, self.part, self._axis
        needed = 1 + max((term.position for term in terms), default=0)
        faults = list(part.faults)
        for span in np.flatnonzero(np.isin(part.rows, grid.ragged))[:1000]:
            cells = grid.rows[part.rows[span]][1]
            if len(cells) < needed or any(cells[len(grid.header) :]):
                faults.append(ragged_row(grid, part.rows[span], part.begins[span]))
        part = replace(part, faults=faults)
        plain, counted = [], []
        columns = read_columns(self._table, terms, self._request, self.step)
        for term, column in zip(terms, columns, strict=True):
            if axis and (kind := self._register_kind(column, axis, finds=finds_registers)):
                counted.append(self._differences(part, axis, term.position, column, kind))
            else:
                plain.append(column)
        if counted and not plain:
            return counted
        return [*counted, replace(part, columns=plain, is_metered=bool(counted))]

    def _part(self, rows: Integers, begins: Floats, ends: Floats) -> Part:
        grid = self._table.grid
        return Part(
            file=grid.file,
            header_line=grid.header_line,
            lines=grid.lines,
            rows=rows,
            begins=begins,
            ends=ends,
            faults=self._context.faults,
        )

    def _on_axis(self, rows: Integers) -> Part:
        """Return the spans of rows that occur once."""
        times, grid = self.times, self._table.grid
        axis = self._axis = times.axis(rows, np.zeros(len(grid.rows)), is_strict=True)
        self.step = axis.step
        if len(dropped := np.setdiff1d(rows, axis.rows)):
            problem = "is a time that is repeated or that daylight saving skips, and is not read"
            more = format_more_rows(len(dropped) - 1)
            self._table.diagnostics.add_warning(times.location(dropped[0]), problem + more)
        instants, is_dated = axis.instants, times.form in (TimeForm.DATED, TimeForm.TIME_OF_DAY)
        if not is_dated:
            return self._numbered(axis)
        self._check_repeated_hour(axis)
        lengths = self._until_next_change(axis) if self._request.is_price else None
        lists_changes = lengths is not None
        if lengths is None:
            lengths = axis.lengths()
        if axis.edge == "end":
            part = self._part(axis.rows, instants - lengths, instants)
        else:
            part = self._part(axis.rows, instants, instants + lengths)
        extent = Extent(part.begins[0], part.ends[-1]) if len(rows) > 1 else None
        return replace(part, extent=extent, lists_changes=lists_changes)

    def _numbered(self, axis: Axis) -> Part:
        """Return the spans of rows without times, none of which may lie beyond the horizon."""
        start, horizon = first_instant(self._horizon), self._horizon
        if not axis.is_even or axis.step * len(axis.rows) != horizon.minutes:
            self.step = float(horizon.interval_minutes)
        for index in np.flatnonzero(axis.instants >= start + horizon.minutes)[:1]:
            number = (axis.instants[index] - start) / self.step
            problem = f"is {number:.0f}, the last interval is {horizon.interval_count - 1}"
            where = self.times.location(axis.rows[index])
            self._context.faults.append(Fault(np.nan, where, problem, "count from 0"))
        part = self._part(axis.rows, axis.instants, axis.instants + self.step)
        if self.times.form is TimeForm.IN_ORDER:
            return part
        end = start + len(axis.rows) * horizon.interval_minutes
        return replace(part, extent=Extent(start, end, is_dated=False))

    def _check_repeated_hour(self, axis: Axis) -> None:
        """Reject the hour that occurs twice if the rows have no order that tells its passes."""
        first, second = both_passes(self.times.clock[axis.rows], self.times.zone or axis.zone)
        is_twice = (second > first) & (not self.times.has_offsets)
        order = np.sign(np.diff(axis.rows[~is_twice]))
        for index in np.flatnonzero(is_twice)[:1] if len(np.unique(order)) > 1 else ():
            where = self.times.location(axis.rows[index])
            problem = "is a time which occurs twice that day, and the rows are unsorted"
            advice = "write times with their offset, as 2026-05-04T00:15+02:00"
            self._context.faults.append(Fault(axis.instants[index], where, problem, advice))

    def _until_next_change(self, axis: Axis) -> Floats | None:
        """Return how long prices hold if they have only a few rows per day; otherwise ``None``."""
        steps, walls = np.diff(axis.instants), self.times.clock[axis.rows]
        if axis.edge == "end":
            return None
        are_dates = not (walls % DAY).any() and (np.diff(walls) > DAY).all()
        if are_dates and self.times.form is TimeForm.DATED and not self.times.is_order_guessed:
            if axis.instants[-1] < first_instant(self._horizon) + self._horizon.minutes:
                problem = "is the last change and holds until the end of the period"
                self._table.diagnostics.add_warning(self.times.location(axis.rows[-1]), problem)
            return axis.with_stated_lengths(np.append(steps, np.inf))
        if not len(steps):
            return None
        is_few = len(walls) < DENSE_ROWS_PER_DAY * np.ceil(steps.sum() / DAY)
        is_few &= np.median(steps) > 60.0 and (not axis.is_even or len(walls) == 2)
        if not (is_few or steps.min() >= DAY - 60.0):
            return None
        rest_of_day = DAY - walls[-1] % DAY
        return axis.with_stated_lengths(np.append(steps, max(rest_of_day, steps.max())))

    def _on_every_day(self, rows: Integers) -> Part:
        """Repeat a daily profile. A time that the clocks skip or repeat occurs never or twice."""
        walls, times = self.times.clock[rows], self.times
        steps = np.diff(walls, append=walls[0] + DAY)
        self.step = float(steps.min())
        is_few = len(rows) < DENSE_ROWS_PER_DAY
        is_whole_day = walls[-1] % DAY == 0 and (walls[0] - steps[0]) % DAY == 0 and len(rows) > 1
        are_ends = times.edge == "end" or (is_whole_day and self._table.source.times != "start")
        if are_ends:
            walls = walls - (np.roll(steps, 1) if is_few else steps[0])
        first, last = wall_period(self._horizon)
        days = DAY * np.arange(first // DAY - 2, last // DAY + 3)
        tiled = np.add.outer(days, walls % DAY).ravel()
        early, late = both_passes(tiled, times.zone or self._horizon.zone)
        exists = np.concatenate([early <= late, early < late])
        begins = np.concatenate([early, late])[exists]
        order = np.argsort(begins)
        begins, span_rows = begins[order], np.tile(rows, 2 * len(days))[exists][order]
        if self._request.is_price:
            lists_changes = is_few and (len(rows) == 1 or np.ptp(steps) > 0)
        else:  # Evenly spaced rows of an hour or less are a series that was cut short.
            is_cut_short = steps.min() <= 60.0 and (steps > steps.min()).sum() == 1
            lists_changes = is_few and not (is_cut_short or self._table.source.missing)
        if self._horizon.minutes > DAY + 60 and not lists_changes:
            preposition = "up to" if are_ends else "from"
            problem = f"has times without a date: a row holds {preposition} its time on every day"
            self._table.diagnostics.warnings.append(Interpretation(times.location(), problem))
        lengths = np.append(np.diff(begins), 0.0) if lists_changes else durations(begins)
        part = self._part(span_rows, begins, begins + lengths)
        return replace(part, lists_changes=bool(lists_changes))

    def _register_kind(self, column: Column, axis: Axis, *, finds: bool) -> str:
        """Return how a column counts up; empty if it holds the values of its own rows."""
        is_stated = self._table.source.cumulative
        is_open = is_stated is None and finds and column.energy_minutes
        if not (is_stated or is_open):
            return ""
        readings = self._kwh(column)[axis.rows]
        must_be_sure = not self._request.is_recording
        found = registers.find_register(readings, axis, must_be_sure=must_be_sure)
        if is_stated:
            return found.kind if found else "rising"
        return found.kind if found and not found.is_doubtful else ""

    def _kwh(self, column: Column) -> Floats:
        return np.asarray(column.values * _KILO * (column.energy_minutes or 60.0) / 60.0).round(9)

    def _differences(
        self, part: Part, axis: Axis, position: int, column: Column, kind: str
    ) -> Part:
        """Return the part of a register: the energy from each reading to the next."""
        table, source = self._table, self._table.source
        readings = self._kwh(column)[axis.rows]
        register = registers.Register(table.grid, position, axis, table.diagnostics)
        own_row = source.times == "start" or registers.includes_own_row(readings, axis)
        spans = register.differences(readings, kind, includes_own_row=own_row)
        if spans is None:
            table.reject(table.grid.location(position), "has fewer than two register readings")
        if not source.cumulative:
            register.warn_of_guess(source)
        is_known = ~np.isnan(spans.kwh)
        values = np.full(len(column.values), np.nan)
        values[spans.rows[is_known]] = spans.kwh[is_known] / _KILO
        return replace(
            part,
            rows=spans.rows[is_known],
            begins=spans.begins[is_known],
            ends=spans.ends[is_known],
            columns=[
                replace(column, values=values, energy_minutes=60.0 * bool(column.energy_minutes))
            ],
            extent=Extent(spans.begins[0], spans.ends[-1]),
            is_metered=True,
            gap_advice=register_advice(source),
        )


def register_advice(source: SourceOptions) -> str:
    """Return the remedy if the readings of a register do not cover the horizon."""
    advice = "a register needs a reading at the start and one at the end of the horizon"
    if source.cumulative:
        return advice
    setting = source.advise(source.file, "cumulative = false")
    return f"{advice}; the column is read as one because it never decreases, otherwise {setting}"
