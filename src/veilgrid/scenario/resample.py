"""Resampling of a table's numbered or timestamped rows to the intervals of a horizon.

A row applies from its time until the next row. A long row applies to several intervals, and an
interval with several rows gets their time-weighted mean. Rows outside the horizon are not checked.
Times are minutes after the start of the horizon. The *role* of a time column is ``interval``,
``date``, ``time`` or ``end``. A *sparse* table has a row only where its value changes.
"""

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, tzinfo
from typing import Final

import numpy as np
from numpy.typing import NDArray
from scipy import sparse

from veilgrid.errors import Interpretation, NightWithoutRows, RowsOutsideHorizon
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats, Integers
from veilgrid.scenario.downloads.time_columns import TIME_COLUMNS
from veilgrid.scenario.downloads.uneven import durations, overlaps
from veilgrid.scenario.timestamps import TimestampProblem, parse_times, repeat_daily
from veilgrid.tables.reader import Diagnostics, Table, format_more_rows, format_names, parse_number

__all__ = ["TIME_COLUMNS", "RowAlignment", "TimeOptions", "align_rows", "read_values"]

NUMBERED_ROW_MINUTES: Final = (1, 5, 10, 15, 20, 30, 60)
"""Lengths that numbered rows may have; rows with times may have any length."""
DENSE_ROWS_PER_DAY: Final = 12
"""The number of rows per day from which uneven steps in a tariff are gaps, not price changes."""
NIGHT_FRACTION: Final = 0.05
"""A forecast may omit the night if it begins and ends below this share of its peak."""
_MINUTES_PER_DAY: Final = 1440.0
_NUMBERED: Final = re.compile(r"^(?:h|hour|stunde|q|pt)\s*(\d+)$", re.IGNORECASE)
_NO_VALUE: Final = frozenset({"", "-", "–", "n/e", "n/a", "N/A"})


@dataclass(kw_only=True)
class TimeOptions:
    """The time-related properties of a table, known before its rows are aligned.

    Attributes
    ----------
    columns
        Name of the column for each role of :data:`TIME_COLUMNS` that the table has.
    value_columns
        Names of the columns of numbers.
    has_start_times
        True if the header identifies the times as start times.
    is_price, is_solar, is_cumulative
        Prices may have a row only where they change, and a solar forecast may omit the night. The
        rows of a cumulative table are meter readings that count up.
    is_cumulative_inferred
        True if the table is treated as cumulative only because its values never decrease.
    missing
        The user's rule for times without a value; empty for the default.
    zone
        The scenario's time zone, in which messages give times.
    advice
        A function that completes a remedy with the settings section of this table.
    covered_intervals
        Set by :func:`align_rows` if the rows end early: the number of intervals that they cover.
    """

    columns: Mapping[str, str]
    value_columns: Sequence[str]
    has_start_times: bool
    is_price: bool
    is_solar: bool
    is_cumulative: bool
    is_cumulative_inferred: bool = False
    missing: str
    zone: tzinfo
    advice: Callable[[str], str]
    covered_intervals: int = 0


@dataclass(frozen=True, slots=True)
class RowAlignment:
    """The alignment of a table's rows with the intervals.

    A span is the time for which one row of uneven length applies.

    Attributes
    ----------
    rows
        Positions in the table: (interval, row of the interval), or (span,) with ``overlap``.
    minutes
        Length over which the energy of a row was converted to power.
    lines : (interval,)
        First row of the file that applies to each interval.
    overlap : (interval, span), minutes
        For rows of uneven length; ``None`` if an interval gets the plain mean of its rows.
    lengths : (span,), minutes
        Duration of each span.
    next_readings : (span,)
        For cumulative readings, the position of the reading that ends each span.
    """

    rows: Integers = field(repr=False)
    minutes: float
    lines: tuple[int, ...] = field(repr=False)
    overlap: sparse.csr_matrix | None = field(default=None, repr=False)
    lengths: Floats | None = field(default=None, repr=False)
    next_readings: Integers | None = field(default=None, repr=False)

    @classmethod
    def of(cls, table: Table, rows: Integers, minutes: float) -> "RowAlignment":
        """Align rows of equal length, (interval, row of the interval)."""
        return cls(rows, minutes, tuple(table.rows[row].line for row in rows[:, 0]))


@dataclass(frozen=True, slots=True)
class _TimedRows:
    """Rows in the order of time: their times, their positions in the table, their stated ends."""

    times: Floats
    positions: Integers
    ends: Floats

    def where(self, chosen: NDArray[np.bool_] | Integers) -> "_TimedRows":
        return _TimedRows(self.times[chosen], self.positions[chosen], self.ends[chosen])


def align_rows(
    table: Table, horizon: Horizon, time_options: TimeOptions, diagnostics: Diagnostics
) -> RowAlignment | None:
    """Find the rows of each interval, or report why that is not possible and return ``None``."""
    role = next((role for role in TIME_COLUMNS if role in time_options.columns), "")
    if not role and len(table.rows) in (1, horizon.interval_count):
        rows = np.arange(horizon.interval_count) % len(table.rows)
        description = (
            "applies to all intervals"
            if len(table.rows) == 1
            else "has one row for each interval, in order"
        )
        diagnostics.add_warning(table.file, f"has no time column: it {description}")
        return RowAlignment.of(table, rows[:, np.newaxis], float(horizon.interval_minutes))
    if not role:
        problem = "is missing: the rows cannot be assigned to intervals"
        advice = time_options.advice(
            'number the intervals from 0, give times, or write time = "COLUMN"'
        )
        diagnostics.add_error(table.cell_location(table.header_line, "interval"), problem, advice)
        return None
    texts = _cells(table, time_options, role)
    if role == "interval":
        numbers = [parse_number(_NUMBERED.sub(r"\1", text))[0] for text in texts]
        is_numbered = 2 * np.isfinite(numbers).sum() >= len(numbers)
        if is_numbered and max(filter(np.isfinite, numbers), default=0.0) < 1e9:  # not Unix time
            if "date" in time_options.columns and len(set(_cells(table, time_options, "date"))) > 1:
                return _align_numbered_by_day(
                    table, np.array(numbers), horizon, time_options, diagnostics
                )
            return _align_numbered(table, numbers, horizon, diagnostics)
    if not texts:
        diagnostics.add_error(table.file, "holds no rows", "give every interval one row")
        return None
    if role == "date" and (
        time_role := next((r for r in ("time", "end") if r in time_options.columns), "")
    ):
        texts = _join_date_and_time(texts, _cells(table, time_options, time_role))
        role = "end" if time_role == "end" else role
    return _align_timestamped(table, role, texts, horizon, time_options, diagnostics)


def _cells(table: Table, time_options: TimeOptions, role: str) -> list[str]:
    column = time_options.columns[role]
    return [row.cells[column] for row in table.rows]


def _join_date_and_time(days: Sequence[str], times: Sequence[str]) -> list[str]:
    """Join dates and times of day; a spreadsheet gives a date the time 00:00."""
    dates = {day: re.sub(r"[T ]00:00(:00)?$", "", day) for day in set(days)}
    return [f"{dates[day]} {time}" for day, time in zip(days, times, strict=True)]


def _align_numbered(
    table: Table, numbers: list[float], horizon: Horizon, diagnostics: Diagnostics
) -> RowAlignment | None:
    """Align numbered rows. Their count determines their length if it is not one interval."""
    length, first_number = float(horizon.interval_minutes), 0
    row_minutes = horizon.minutes / max(len(numbers), 1)
    if row_minutes in (length, *NUMBERED_ROW_MINUTES):
        if sorted(numbers) == list(range(len(numbers))):
            length = row_minutes
        elif numbers == list(range(1, len(numbers) + 1)):
            length, first_number = row_minutes, 1
    if first_number:
        diagnostics.add_warning(f"{table.file} column interval", "is counted from 1")
    last = first_number + round(horizon.minutes / length) - 1
    seen: dict[int, int] = {}
    error_count = len(diagnostics.errors)
    for position, (row, value) in enumerate(zip(table.rows, numbers, strict=True)):
        location = table.cell_location(row.line, "interval")
        if not np.isfinite(value) or value != int(value) or value < 0:
            problem = parse_number(row.cells["interval"])[1]
            diagnostics.add_error(location, problem or f"is {value:g}, must be 0, 1, 2 ...")
        elif int(value) in seen:
            other = table.rows[seen[int(value)]].line
            diagnostics.add_error(location, f"interval {int(value)} is already in row {other}")
        elif value > last:
            diagnostics.add_error(
                location, f"is {int(value)}, the last interval is {last}", "count from 0"
            )
        else:
            seen[int(value)] = position
    begins = (np.array(list(seen), np.float64) - first_number) * length
    row_indices = _find_covering_rows(table.file, begins, length, horizon, diagnostics, str)
    if row_indices is None or len(diagnostics.errors) > error_count:
        return None
    return RowAlignment.of(table, np.array(list(seen.values()))[row_indices], length)


def _align_numbered_by_day(
    table: Table,
    numbers: Floats,
    horizon: Horizon,
    time_options: TimeOptions,
    diagnostics: Diagnostics,
) -> RowAlignment | None:
    """Align rows that have a date and the number of an hour or a shorter period of that day."""
    days = _cells(table, time_options, "date")
    midnights, errors = parse_times(days, horizon)
    per_day = Counter(Counter(days).values()).most_common(1)[0][0]
    length = min(
        NUMBERED_ROW_MINUTES, key=lambda minutes: abs(_MINUTES_PER_DAY / minutes - per_day)
    )
    first_number = min(float(np.nanmin(numbers)), 1.0)
    problem = f"counts periods of {length} minutes from {first_number:g} on each day"
    diagnostics.add_warning(f"{table.file} column {time_options.columns['interval']}", problem)
    rows = _sort_rows(midnights + (numbers - first_number) * length)
    time_options.has_start_times = True  # Not a copy: the caller reads covered_intervals from it.
    return _align_parsed_times(
        table, "date", days, rows, errors, horizon, time_options, diagnostics
    )


def _sort_rows(
    times: Floats, positions: Integers | None = None, ends: Floats | None = None
) -> _TimedRows:
    positions = np.arange(len(times)) if positions is None else positions
    rows = _TimedRows(times, positions, np.full(len(times), np.nan) if ends is None else ends)
    return rows.where(np.argsort(times, kind="stable")[: np.isfinite(times).sum()])


def _align_timestamped(
    table: Table,
    role: str,
    texts: Sequence[str],
    horizon: Horizon,
    time_options: TimeOptions,
    diagnostics: Diagnostics,
) -> RowAlignment | None:
    """Align rows by their times. Times without a date apply on every day."""
    times, errors = parse_times(texts, horizon)
    daily_times = None
    if errors or not _covers_horizon(times, horizon):
        daily_times = repeat_daily(texts, horizon, are_ends=role == "end")
    if daily_times is None:
        ends = None
        if role == "time" and "end" in time_options.columns:
            ends = parse_times(_cells(table, time_options, "end"), horizon)[0]
        return _align_parsed_times(
            table,
            role,
            texts,
            _sort_rows(times, None, ends),
            errors,
            horizon,
            time_options,
            diagnostics,
        )
    preposition = "up to" if daily_times.are_ends else "from"
    problem = f"has times without a date: a row holds {preposition} its time on every day"
    rows = _sort_rows(daily_times.begins, daily_times.rows)
    if not time_options.is_price or not _lists_only_changes(rows, len(texts)):
        where = f"{table.file} column {time_options.columns[role]}"
        diagnostics.warnings.append(Interpretation(where, problem))
    role = "time" if role == "end" else role
    columns = {
        **time_options.columns,
        role: time_options.columns.get(role) or time_options.columns["end"],
    }
    daily_timing = replace(time_options, columns=columns, has_start_times=True)
    return _align_parsed_times(table, role, texts, rows, [], horizon, daily_timing, diagnostics)


def _align_parsed_times(
    table: Table,
    role: str,
    texts: Sequence[str],
    rows: _TimedRows,
    errors: Sequence[TimestampProblem],
    horizon: Horizon,
    time_options: TimeOptions,
    diagnostics: Diagnostics,
) -> RowAlignment | None:
    """Align the rows with readable times; the others matter only if they may be in the horizon."""
    column, tentative = time_options.columns[role], Diagnostics()
    nearby = rows.where(
        (rows.times > -_MINUTES_PER_DAY) & (rows.times < horizon.minutes + _MINUTES_PER_DAY)
    )
    length = _resolution(nearby.times if len(nearby.times) > 1 else rows.times, horizon)
    inside = rows.positions[(rows.times >= -length) & (rows.times <= horizon.minutes)]
    low, high = (inside.min() - 1, inside.max() + 1) if len(inside) else (0, -1)
    is_mostly_unreadable = sum(len(error.positions) for error in errors) > 0.1 * len(texts)
    relevant_errors = [
        replace(error, positions=positions)
        for error in errors
        if (
            positions := [
                position
                for position in error.positions
                if low <= position <= high or is_mostly_unreadable
            ]
        )
    ]
    alignment = None
    if len(rows.times):
        are_ends = role == "end" or (
            not time_options.has_start_times
            and not time_options.is_cumulative
            and _are_ends(rows.times, length, horizon)
        )
        if are_ends and role != "end":
            tentative.add_warning(
                f"{table.file} column {column}", "is read as the end times of the intervals"
            )
        aligner = _Aligner(table, column, texts, horizon, time_options, tentative, length, are_ends)
        alignment = aligner.align(
            rows,
            may_be_uneven=not any(
                low < position < high for error in relevant_errors for position in error.positions
            ),
        )
    if alignment is None and (relevant_errors or not len(rows.times)):
        for error in relevant_errors[:1] or errors[:1]:
            location = table.cell_location(table.rows[error.positions[0]].line, column)
            diagnostics.add_error(
                location, error.problem + format_more_rows(len(error.positions) - 1), error.advice
            )
        return None
    diagnostics.errors += tentative.errors
    diagnostics.warnings += tentative.warnings
    for error in errors if alignment else ():
        location = table.cell_location(table.rows[error.positions[0]].line, column)
        diagnostics.add_warning(
            location,
            f"{error.problem}, so the row is not read{format_more_rows(len(error.positions) - 1)}",
        )
    return alignment


@dataclass(slots=True)
class _Aligner:
    """The alignment procedure for timestamped rows with a resolution of ``length`` minutes.

    ``texts`` are the cells of the time column ``column``. ``are_ends`` is true if they give the end
    of each row's period rather than its start.
    """

    table: Table
    column: str
    texts: Sequence[str]
    horizon: Horizon
    timing: TimeOptions
    diagnostics: Diagnostics
    length: float
    are_ends: bool

    def align(self, rows: _TimedRows, *, may_be_uneven: bool) -> RowAlignment | None:
        """Align rows of equal length, or else of uneven length.

        If both fail, the errors of the first attempt are reported.
        """
        if not self._check_distinct(rows):
            return None
        is_sparse = (
            self.timing.is_price and may_be_uneven and _lists_only_changes(rows, len(self.texts))
        )
        if is_sparse and (stepwise := self._align_uneven(rows, is_sparse=True)):
            self.diagnostics.warnings.append(
                Interpretation(
                    self.table.file, f"has {len(self.texts)} rows: each holds until the next one"
                )
            )
            return stepwise
        is_profile = may_be_uneven and self._is_daily_profile(rows)
        rows = self._with_previous_day(rows)
        tentative = Diagnostics()
        alignment = None if self.timing.is_cumulative else self._align_even(rows, tentative)
        if alignment is None and may_be_uneven and (uneven := self._align_uneven(rows)):
            return uneven
        if alignment is None and is_profile and (held := self._align_uneven(rows, is_sparse=True)):
            self.diagnostics.warnings.append(
                Interpretation(
                    self.table.file, f"has {len(self.texts)} rows: each holds until the next one"
                )
            )
            return held
        if alignment is None and self.timing.is_cumulative:
            problem = "lacks register readings for a part of the horizon, or at its start or end"
            advice = "download a longer period"
            if self.timing.is_cumulative_inferred:
                problem = f"is read as a meter register because it never decreases, but {problem}"
                setting = self.timing.advice("write cumulative = false")
                advice += f"; if each value is the energy of its own row, {setting}"
            tentative.add_error(self.table.file, problem, advice)
        self.diagnostics.errors += tentative.errors
        self.diagnostics.warnings += tentative.warnings
        return alignment

    def _is_daily_profile(self, rows: _TimedRows) -> bool:
        """Return whether a few times without a date mark the changes of a daily profile.

        Evenly spaced rows of an hour or less are a series that was cut short instead.
        """
        count = len(self.texts)
        is_repeated = len(rows.positions) > count
        if self.timing.is_cumulative or self.timing.missing or not is_repeated:
            return False
        steps = np.diff(rows.times[: count + 1])
        is_cut_short = steps.min() <= 60.0 and (steps > steps.min()).sum() == 1
        return count < DENSE_ROWS_PER_DAY and not is_cut_short

    def _local_time(self, minutes: float) -> datetime:
        moment = self.horizon.local_time(minutes / self.horizon.interval_minutes)
        return moment.astimezone(self.timing.zone)

    def _begins(self, rows: _TimedRows) -> Floats:
        return rows.times - self.length * self.are_ends

    def _is_inside(self, rows: _TimedRows) -> NDArray[np.bool_]:
        begins = self._begins(rows)
        return (begins > -self.length) & (begins < self.horizon.minutes)

    def _check_distinct(self, rows: _TimedRows) -> bool:
        inside = rows.where(self._is_inside(rows))
        for index in np.flatnonzero(np.diff(inside.times) == 0.0)[:1]:
            first, second = inside.positions[index : index + 2]
            location = self.table.cell_location(self.table.rows[second].line, self.column)
            problem = f"{self.texts[second]} is already in row {self.table.rows[first].line}"
            self.diagnostics.add_error(location, problem, "an interval has one row")
            return False
        return True

    def _with_previous_day(self, rows: _TimedRows) -> _TimedRows:
        """Estimate the values after the end of the file by those of 24 hours earlier.

        Prices get this for one day by default, because those of tomorrow are published late.
        """
        rule, horizon = self.timing.missing, self.horizon
        if rule != "previous-day" and (rule or not self.timing.is_price):
            return rows
        count = len(rows.positions)
        while count and all(
            self.table.rows[rows.positions[count - 1]].cells[name] in _NO_VALUE
            for name in self.timing.value_columns
        ):
            count -= 1
        known = rows.where(np.arange(count))
        begins = self._begins(known)
        end = begins[-1] + self.length if count else horizon.minutes
        days = int(np.ceil((horizon.minutes - end) / _MINUTES_PER_DAY))
        if days < 1 or (not rule and (end <= 0.0 or days > 1)):
            return rows
        if begins[0] > end - _MINUTES_PER_DAY:
            self.timing.covered_intervals = int(end // horizon.interval_minutes)
            return rows
        last_day = known.where(begins >= end - _MINUTES_PER_DAY)
        shifts = _MINUTES_PER_DAY * np.arange(1, days + 1)[:, np.newaxis]
        since = self._local_time(max(end, 0.0))
        problem = (
            f"has no values from {since:%Y-%m-%d %H:%M} on; those of 24 hours earlier are used"
        )
        self.diagnostics.add_warning(
            self.table.file, problem, self.timing.advice('or write missing = "reject"')
        )
        return _TimedRows(
            np.append(known.times, last_day.times + shifts),
            np.append(known.positions, np.tile(last_day.positions, days)),
            np.append(known.ends, last_day.ends + shifts),
        )

    def _align_even(self, rows: _TimedRows, diagnostics: Diagnostics) -> RowAlignment | None:
        horizon, file = self.horizon, self.table.file
        inside = rows.where(self._is_inside(rows))
        if not len(inside.positions):
            times = (*self._begins(rows)[[0, -1]], 0.0)
            first, last, start_date = (f"{self._local_time(time):%Y-%m-%d}" for time in times)
            period = first if first == last else f"{first} to {last}"
            advice = "correct start in scenario.toml, or the dates"
            diagnostics.add_error(
                file, f"covers {period}, but the scenario begins on {start_date}", advice
            )
            return None
        outside = len(self.texts) - len(np.unique(inside.positions))
        if outside and len(rows.positions) <= len(self.texts):
            diagnostics.warnings.append(
                RowsOutsideHorizon(
                    file, f"{outside} of {len(self.texts)} rows lie outside the horizon"
                )
            )

        def format_time(interval: int) -> str:
            return self._local_time(interval * horizon.interval_minutes).isoformat(" ", "minutes")

        begins = self._begins(inside)
        if (np.diff(begins) < self.length - 1e-6).any():
            diagnostics.add_error(
                file,
                "has rows of uneven length that do not cover the horizon",
                "add the missing rows; only a daily profile, with fewer than "
                f"{DENSE_ROWS_PER_DAY} rows and times such as 07:00, may list just the changes",
            )
            return None
        gap_advice = "add the missing rows"
        if not self.timing.is_price:
            gap_advice += self.timing.advice(', or count them as 0 with missing = "zero"')
        row_indices = _find_covering_rows(
            file, begins, self.length, horizon, diagnostics, format_time, gap_advice
        )
        return (
            None
            if row_indices is None
            else RowAlignment.of(self.table, inside.positions[row_indices], self.length)
        )

    def _spans(self, rows: _TimedRows, *, is_sparse: bool) -> tuple[Floats, Floats]:
        """Return when each row begins and ends."""
        times = rows.times
        if self.timing.is_cumulative:
            return times, np.append(times[1:], times[-1])
        if self.are_ends:
            return times - durations(-times[::-1])[::-1], times
        lengths = durations(times)
        if is_sparse:
            last = self.horizon.local_time(times[-1] / self.horizon.interval_minutes)
            rest_of_day = _MINUTES_PER_DAY - 60.0 * last.hour - last.minute
            lengths = np.append(np.diff(times), max(rest_of_day, np.diff(times).max()))
        ends = np.where(rows.ends > times, rows.ends, times + lengths)
        return times, np.minimum(ends, np.append(times[1:], np.inf))

    def _align_uneven(self, rows: _TimedRows, *, is_sparse: bool = False) -> RowAlignment | None:
        """Weight the rows by their overlap with each interval; ``None`` if there are gaps."""
        step, count = self.horizon.interval_minutes, self.horizon.interval_count
        rows = rows.where(np.diff(rows.times, prepend=-np.inf) > 0.0)
        if len(rows.positions) < 2:
            return None
        begins, ends = self._spans(rows, is_sparse=is_sparse)
        used = np.flatnonzero((ends > np.maximum(begins, 0.0)) & (begins < self.horizon.minutes))
        overlap = overlaps(begins[used], ends[used], step, count)
        is_short = np.asarray(overlap.sum(axis=1)).ravel() < step - 1e-6
        if not len(used) or (
            is_short.any() and not self._may_be_zero(rows.positions[used], overlap, is_short)
        ):
            return None
        lengths = (ends - begins)[used]
        if not is_sparse and not is_short.any() and (lengths != step).any():
            low, high = lengths.min(), lengths.max()
            span = f"{low:g}" if low == high else f"{low:g} to {high:g}"
            problem = f"has rows of {span} minutes; each interval gets their time-weighted mean"
            self.diagnostics.warnings.append(Interpretation(self.table.file, problem))
        first = overlap.indices[np.minimum(overlap.indptr[:-1], overlap.nnz - 1)]
        lines = tuple(self.table.rows[position].line for position in rows.positions[used][first])
        following = rows.positions[used + 1] if self.timing.is_cumulative else None
        return RowAlignment(rows.positions[used], float(step), lines, overlap, lengths, following)

    def _may_be_zero(
        self, used: Integers, overlap: sparse.csr_matrix, is_short: NDArray[np.bool_]
    ) -> bool:
        """Return whether missing rows count as zero, and warn if they do."""
        file, short = self.table.file, np.flatnonzero(is_short)
        if self.timing.missing == "zero":
            self.diagnostics.add_warning(
                file, f"lacks rows in {len(short)} intervals, which count as 0"
            )
            return True
        if self.timing.missing or not self.timing.is_solar:
            return False
        if any(
            10 <= self._local_time(minute).hour < 14
            for minute in short * self.horizon.interval_minutes * 1.0
        ):
            return False
        # The rows next to a gap are those that begin or end the covered part of a day.
        previous_rows = overlap.indices[np.maximum(overlap.indptr[short + 1] - 1, 0)]
        next_rows = overlap.indices[np.minimum(overlap.indptr[short], overlap.nnz - 1)]
        for name in self.timing.value_columns:
            values = np.nan_to_num(self.table.numbers(name))
            if (
                values[used[np.union1d(previous_rows, next_rows)]].max()
                > NIGHT_FRACTION * values.max()
            ):
                return False
        self.diagnostics.warnings.append(
            NightWithoutRows(file, "has no rows for the night, which counts as 0")
        )
        return True


def _lists_only_changes(rows: _TimedRows, row_count: int) -> bool:
    """Return whether a table has only a few rows per day, one for each change of the price."""
    steps = np.diff(rows.times)
    if not len(steps) or steps.min() <= 0.0:
        return False
    is_uneven = bool(np.ptp(steps) > 0.0)
    if len(rows.positions) > row_count:  # Times without a date were repeated for each day.
        return row_count == 1 or (is_uneven and row_count < DENSE_ROWS_PER_DAY)
    is_few = (
        row_count < DENSE_ROWS_PER_DAY * np.ceil(np.ptp(rows.times) / _MINUTES_PER_DAY)
        and np.median(steps) > 60.0
    )
    return bool(
        steps.min() >= _MINUTES_PER_DAY - 60.0 or (is_few and (is_uneven or row_count == 2))
    )


def _resolution(begins: Floats, horizon: Horizon) -> float:
    """Return the most common number of minutes between two rows."""
    steps = Counter(np.diff(np.unique(begins)).tolist()).most_common(1)
    return steps[0][0] if steps else float(horizon.interval_minutes)


def _covers_horizon(times: Floats, horizon: Horizon) -> bool:
    """Return whether times, as starts or as ends, cover the horizon without a gap."""
    length, known = _resolution(times, horizon), np.unique(times)
    begin, end = known[0], known[-1] + length
    if begin == length:
        begin, end = begin - length, end - length
    is_dense = bool((np.diff(known) <= length).all())
    return is_dense and begin <= 0.0 and end >= horizon.minutes


def _are_ends(times: Floats, length: float, horizon: Horizon) -> bool:
    """Return whether the times mark the ends of their rows' periods rather than the starts.

    They do if only that reading covers the horizon. If both readings cover it, they do if the file
    then spans whole days, from midnight to midnight.
    """
    first, last = float(times.min()), float(times.max())
    may_be_begins = first <= 0.0 and last + length >= horizon.minutes
    may_be_ends = first - length <= 0.0 and last >= horizon.minutes
    if not (may_be_begins and may_be_ends):
        return may_be_ends
    ends = (first - length, first, last)
    local_times = [horizon.local_time(time / horizon.interval_minutes) for time in ends]
    return [f"{local_time:%H:%M}" == "00:00" for local_time in local_times] == [True, False, True]


def _find_covering_rows(
    file: str,
    begins: Floats,
    length: float,
    horizon: Horizon,
    diagnostics: Diagnostics,
    format_interval: Callable[[int], str],
    gap_advice: str = "",
) -> Integers | None:
    """Return the rows of equal length for each interval, (interval, row), as indices of ``begins``.

    ``format_interval`` formats an interval for messages. ``gap_advice`` replaces the default remedy
    if rows are missing although the table reaches the end of the horizon.
    """
    step, count = horizon.interval_minutes, horizon.interval_count
    rows_per_interval = max(1, round(step / length))
    row_starts = np.arange(count)[:, np.newaxis] * step + np.arange(rows_per_interval) * length
    order = np.argsort(begins)
    preceding = np.searchsorted(begins[order], row_starts + 1e-6) - 1
    offset = row_starts - np.append(begins[order], -np.inf)[preceding]
    is_covered = (offset < length - 1e-6).all(axis=1)
    is_unaligned = (length % step and step % length) or (
        offset[is_covered] % min(step, length) > 1e-6
    ).any()
    if is_unaligned and (is_covered.all() or len(begins) < DENSE_ROWS_PER_DAY):
        problem = f"has a row every {length:g} minutes; intervals of {step} minutes do not fit them"
        diagnostics.add_error(file, problem, "correct start and interval_minutes in scenario.toml")
        return None
    if not is_covered.all():
        absent = format_names(map(format_interval, np.flatnonzero(~is_covered).tolist()))
        problem = f"{is_covered.sum()} of {count} intervals are present, missing: {absent}"
        advice = "give every interval one row, or correct interval_count in scenario.toml"
        diagnostics.add_error(
            file, problem, gap_advice if gap_advice and is_covered[-1] else advice
        )
        return None
    if length > step:
        diagnostics.warnings.append(
            Interpretation(
                file, f"has a row every {length:g} minutes, held for {length / step:g} intervals"
            )
        )
    elif length < step:
        diagnostics.warnings.append(
            Interpretation(file, f"has {rows_per_interval} rows per interval, which are averaged")
        )
    return order[preceding]


def read_values(
    table: Table,
    alignment: RowAlignment | None,
    columns: Sequence[str],
    diagnostics: Diagnostics,
    check_value: Callable[[float], str] = lambda value: "",  # noqa: ARG005 - no rule by default
) -> Floats | None:
    """Read columns of a time series as (column, interval), or return ``None`` on any error.

    ``check_value`` returns the problem with a value, or an empty string. If the rows could not be
    aligned, all of them are validated.
    """
    error_count = len(diagnostics.errors)
    used: Sequence[int] = range(len(table.rows))
    if alignment is not None:
        used = np.union1d(
            alignment.rows,
            alignment.rows if alignment.next_readings is None else alignment.next_readings,
        ).tolist()
    values = np.zeros((len(columns), len(table.rows)))
    for index, column in enumerate(columns):
        errors: dict[str, list[tuple[int, str]]] = {}
        for position in used:
            row = table.rows[position]
            value, problem = parse_number(row.cells[column])
            values[index, position] = value
            problem = problem or check_value(value)
            if problem:
                errors.setdefault(problem.rpartition(",")[2], []).append((row.line, problem))
        for group in errors.values():
            line, problem = group[0]
            more = format_more_rows(len(group) - 1, "of this column")
            diagnostics.add_error(table.cell_location(line, column), problem + more)
    if alignment is None or len(diagnostics.errors) > error_count:
        return None
    if alignment.overlap is None or alignment.lengths is None:
        return np.asarray(values[:, alignment.rows].mean(axis=2))
    spans = values[:, alignment.rows]
    if alignment.next_readings is not None:
        spans = values[:, alignment.next_readings] - spans
        for index, span in np.argwhere(spans < 0.0)[:1]:
            location = table.cell_location(
                table.rows[alignment.next_readings[span]].line, columns[index]
            )
            diagnostics.add_error(
                location, "is lower than the reading before it", "was the meter replaced?"
            )
            return None
    is_energy = np.array([column in table.energy_columns for column in columns], dtype=bool)
    powers = np.where(
        is_energy[:, np.newaxis], spans * alignment.minutes / alignment.lengths, spans
    )
    return np.asarray((alignment.overlap @ powers.T).T / alignment.minutes)
