"""Put a part on the intervals of the horizon, and apply the rules for times without a value.

An interval gets the time-weighted mean of its rows. Rows outside the horizon are not checked.
"""

from dataclasses import dataclass, field, replace
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Interpretation, RowsOutsideHorizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.series.resampling import Overlap, first_instant
from veilgrid.scenario.series.settings import Unclear
from veilgrid.scenario.series.times import DAY, errors_within, format_instant, wall_times
from veilgrid.scenario.sources.options import FORECAST_FILE, SourceOptions
from veilgrid.scenario.sources.parts import Column, Part, Request
from veilgrid.tables.reader import Diagnostics, format_more_rows, format_names, parse_number

NIGHT_FRACTION: Final = 0.05
"""A forecast may omit the night if it begins and ends below this share of its peak."""


@dataclass(kw_only=True)
class Series:
    """The values of a bus, a device or a price in each interval.

    Attributes
    ----------
    is_gap
        In a recording, the intervals that lack a reading. The time without one counts as zero.
    part, column
        Where the values come from; for a sum, its first term.
    lines
        The first row of the file in each interval, or 0.
    is_averaged
        True if some interval has several rows.
    """

    values: Floats = field(repr=False)
    is_gap: NDArray[np.bool_] = field(repr=False)
    part: Part
    column: Column
    lines: NDArray[np.int32] = field(repr=False)
    is_averaged: bool

    def location(self, interval: int | None = None) -> str:
        """Name the header, or the cell of an interval, for a message."""
        line = self.part.header_line if interval is None else self.lines[interval]
        row = f" row {line}," if line else ""
        return f"{self.part.file}{row} column {self.column.header}"


class Alignment:
    """The rows of a part in each interval. Errors and warnings go to the diagnostics.

    Attributes
    ----------
    covered_intervals
        If the rows end early and the rest cannot be estimated, the number of intervals before that.
    """

    def __init__(
        self, part: Part, source: SourceOptions, request: Request, diagnostics: Diagnostics
    ) -> None:
        self._source, self._request, self._diagnostics = source, request, diagnostics
        self._horizon = request.horizon
        self._start = first_instant(request.horizon)
        self._allows_gaps = request.is_recording and not request.is_price and not source.missing
        self.covered_intervals = 0
        self._part = part = self._with_previous_day(part)
        self._overlap = Overlap(part.begins, part.ends, request.horizon)
        self._overlap.is_even &= not part.lists_changes
        self._rows = part.rows[self._overlap.used]
        self._is_gap = ~self._overlap.covers(np.ones(len(self._rows), bool))
        diagnostics.errors += errors_within(part.faults, request.horizon)
        if self._is_gap.any():
            self._report_gaps()
        else:
            self._describe_rows()

    def series(self) -> list[Series]:
        """Return the values of the columns."""
        lines = self._overlap.first_lines(self._part.lines[self._rows])
        is_averaged = bool((np.diff(self._overlap.minutes.indptr) > 1).any())
        result = []
        for column in self._part.columns:
            values = column.values[self._rows]
            is_empty = np.isnan(values)
            self._check_cells(column, values)
            is_gap = self._is_gap
            if is_empty.any() and self._allows_gaps:
                is_gap = is_gap | (self._overlap.minutes @ is_empty > 0)
            if column.energy_minutes:
                values = values * (column.energy_minutes / self._overlap.lengths)
            series = Series(
                values=column.sign * self._overlap.means(np.nan_to_num(values)),
                is_gap=is_gap,
                part=self._part,
                column=column,
                lines=lines,
                is_averaged=is_averaged,
            )
            result.append(series)
        return result

    def _check_cells(self, column: Column, values: Floats) -> None:
        """Report the first cell with each kind of problem."""
        problems: dict[int, str] = {}
        is_zero_rule = self._source.missing == "zero"
        for row in self._rows[np.isnan(values)].tolist():
            cell = column.cells[row]
            if cell in column.problems or not (self._allows_gaps or is_zero_rule):
                problems[row] = column.problems.get(cell) or parse_number(cell)[1]
        if is_zero_rule and (count := int(np.isnan(values).sum())):
            problem = f"has {count} rows with an empty value, read as 0"
            self._diagnostics.add_warning(self._part.file, problem)
        check, is_known = self._request.check, ~np.isnan(values)
        if check and is_known.any() and (check(np.nanmin(values)) or check(np.nanmax(values))):
            for row, value in zip(self._rows[is_known], values[is_known].tolist(), strict=True):
                problems[row] = check(value)
        by_kind: dict[str, list[int]] = {}
        for row in sorted(row for row in problems if problems[row]):
            by_kind.setdefault(problems[row].rpartition(",")[2], []).append(row)
        for first, *others in by_kind.values():
            where = f"{self._part.file} row {self._part.lines[first]}, column {column.header}"
            more = format_more_rows(len(others), "of this column")
            self._diagnostics.add_error(where, problems[first] + more)

    def _with_previous_day(self, part: Part) -> Part:
        """Estimate the values after the end of the file by those of 24 hours earlier.

        Prices get this for one day by default, because those of tomorrow are published late.
        """
        rule, horizon = self._source.missing, self._horizon
        is_default = self._request.is_price and not rule
        if not (is_default or rule == "previous-day") or not (part.extent and part.extent.is_dated):
            return part
        has_value = np.any([~np.isnan(c.values[part.rows]) for c in part.columns], axis=0)
        count = int(np.flatnonzero(has_value).max(initial=-1)) + 1
        end = part.ends[count - 1] if count else np.inf
        missing_minutes = self._start + horizon.minutes - end
        if missing_minutes <= 0 or (is_default and (end <= self._start or missing_minutes > DAY)):
            return part
        if part.begins[0] > end - DAY:
            self.covered_intervals = int((end - self._start) // horizon.interval_minutes)
            return part
        last_day = np.flatnonzero(part.ends[:count] > end - DAY)
        shifts = DAY * np.arange(1, np.ceil(missing_minutes / DAY) + 1)[:, np.newaxis]
        since = format_instant(max(end, self._start), horizon.zone)
        problem = f"has no values from {since} on; those of 24 hours earlier are used"
        warning = self._source.unclear(part.file, part.file, problem, "add them", missing="reject")
        self._diagnostics.warnings.append(warning)
        return replace(
            part,
            rows=np.append(part.rows[:count], np.tile(part.rows[last_day], len(shifts))),
            begins=np.append(part.begins[:count], part.begins[last_day].clip(end - DAY) + shifts),
            ends=np.append(part.ends[:count], part.ends[last_day] + shifts),
        )

    def _describe_rows(self) -> None:
        """Say how the rows have been used, unless each is one interval."""
        part, lengths, step = self._part, self._overlap.lengths, self._horizon.interval_minutes
        count, warnings = len(np.unique(part.rows)), self._diagnostics.warnings
        outside = count - len(np.unique(self._rows))
        if part.lists_changes:
            if not self._request.is_recording:
                problem = f"has {count} rows: each holds until the next one"
                warnings.append(Interpretation(part.file, problem))
            return
        if outside and part.extent and not self._request.is_recording:
            problem = f"{outside} of {count} rows lie outside the horizon"
            warnings.append(RowsOutsideHorizon(part.file, problem))
        low, high = lengths.min(), lengths.max()
        if not self._overlap.is_even:
            span = f"{low:g}" if low == high else f"{low:g} to {high:g}"
            problem = f"has rows of {span} minutes; each interval gets their time-weighted mean"
        elif low > step:
            problem = f"has a row every {low:g} minutes, held for {low / step:g} intervals"
        else:
            problem = f"has {step / low:g} rows per interval, which are averaged"
        if not (self._overlap.is_even and low == step):
            warnings.append(Interpretation(part.file, problem))

    def _report_gaps(self) -> None:
        """Accept intervals without rows as zero or as the gaps of a recording, or reject them."""
        part, horizon, gaps = self._part, self._horizon, np.flatnonzero(self._is_gap)
        is_numbered = part.extent is not None and not part.extent.is_dated
        if not len(self._rows) and len(part.rows):
            instants = part.begins[0], part.begins[-1], self._start
            first, last, start = (format_instant(t, horizon.zone)[:10] for t in instants)
            period = first if first == last else f"{first} to {last}"
            problem = f"covers {period}, but the period begins on {start}"
            self._reject(problem, "correct the dates", "start in scenario.toml")
        elif self._source.missing == "zero" and not is_numbered:
            problem = f"lacks rows in {len(gaps)} intervals, which count as 0"
            self._diagnostics.add_warning(part.file, problem)
        elif not is_numbered and self._is_night(gaps):
            problem = "has no rows for the night, which counts as 0"
            self._diagnostics.warnings.append(Interpretation(part.file, problem))
        elif self._allows_gaps and not is_numbered:
            return
        else:
            starts = (horizon.local_time(gap).isoformat(" ", "minutes") for gap in gaps.tolist())
            count = horizon.interval_count
            absent = format_names(gaps if is_numbered else starts)
            problem = f"{count - len(gaps)} of {count} intervals are present, missing: {absent}"
            if part.gap_advice:
                self._diagnostics.add_error(part.file, problem, part.gap_advice)
            elif is_numbered or self._is_gap[-1] or self._request.is_price:
                other = "correct interval_count in scenario.toml"
                self._reject(problem, "give every interval one row", other)
            else:
                other = self._source.advise(part.file, 'missing = "zero"')
                self._reject(problem, "add the missing rows", other)
        self._is_gap = np.zeros(len(self._is_gap), bool)

    def _reject(self, problem: str, remedy: str, in_settings: str) -> None:
        advice = f"{remedy}, or {in_settings}"
        self._diagnostics.errors.append(Unclear(self._part.file, problem, advice, remedy=remedy))

    def _is_night(self, gaps: NDArray[np.int64]) -> bool:
        """Return whether a forecast has no gap around noon, and is low beside its gaps."""
        if self._source.missing or self._source.table != FORECAST_FILE or not len(self._rows):
            return False
        instants = self._start + gaps * float(self._horizon.interval_minutes)
        hours = wall_times(instants, self._horizon.zone) % DAY // 60
        if ((hours >= 10) & (hours < 14)).any():
            return False
        shared = self._overlap.minutes
        before = shared.indices[np.maximum(shared.indptr[gaps + 1] - 1, 0)]
        after = shared.indices[np.minimum(shared.indptr[gaps], shared.nnz - 1)]
        neighbours = self._rows[np.union1d(before, after)]
        sizes = (np.nan_to_num(column.values) for column in self._part.columns)
        return all(size[neighbours].max() <= NIGHT_FRACTION * size.max() for size in sizes)
