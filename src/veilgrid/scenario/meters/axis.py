"""Read the time columns of a table, and put the rows of each series in the order of time."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from functools import cached_property
from typing import Final, NoReturn

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats, Integers
from veilgrid.scenario.downloads import time_columns
from veilgrid.scenario.meters.labels import METERING_POINT
from veilgrid.scenario.meters.layouts import ZONE_OF_METERING_POINT
from veilgrid.scenario.meters.model import MeterOptions, Unclear
from veilgrid.scenario.meters.settings import FileSettings, advise
from veilgrid.scenario.meters.shapes import Grid
from veilgrid.scenario.meters.times import (
    DAY,
    Axis,
    Fault,
    TimeParser,
    choose_date_order,
    format_instant,
    is_midnight,
    localise,
    moment_of,
    period_numbers,
    usual_step,
    wall_time,
)
from veilgrid.scenario.resample import NUMBERED_ROW_MINUTES
from veilgrid.scenario.time_axis import DST_ZONES
from veilgrid.tables.diagnostics import Diagnostics, format_more_rows, format_names, quote_text
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import TOTALS_LABEL, parse_quantity

ZONE_ADVICE: Final = "if the clocks change in it, name the time zone with --zone"
EMPTY_ROW_ADVICE: Final = "; a row with a time and empty cells is estimated"
_ONE_ROW_ADVICE: Final = "give every interval exactly one row"
_DEFAULT_STEP: Final = 15.0
_RANGE: Final = re.compile(r"\d\d:\d\d(:\d\d)? ?(-|–|to|bis) ?\d.*\d:\d\d|:\d\d[-–]\d\d?:\d\d-")


@dataclass(frozen=True, slots=True)
class Survey:
    """What a question shows of a file: its header, and cells and the role of each series."""

    header: Sequence[str]
    is_table: bool = False
    samples: dict[str, list[str]] = field(default_factory=dict)
    roles: dict[str, str] = field(default_factory=dict)


@dataclass(kw_only=True)
class Context:
    """What the reading of all files shares.

    Attributes
    ----------
    zone
        The local time zone, if the options or the horizon give it.
    faults
        The errors that matter only within the period.
    offsets
        Samples of the offsets from UTC that the files state, by instant.
    file_zones
        By file, the zone of its times; ``None`` if nothing relates them to UTC.
    is_folder
        True if the files are those of a folder, or several.
    stated_zones
        The local time zones that layouts and metering points imply.
    headers
        By file, its header, and a few cells of each series of numbers.
    is_zone_inferred
        True if a file's zone is only one that has the same clock changes.
    """

    options: MeterOptions
    diagnostics: Diagnostics
    zone: tzinfo | None = None
    horizon: Horizon | None = None
    first_day: date | None = None
    parser: TimeParser = field(default_factory=TimeParser)
    faults: list[Fault] = field(default_factory=list)
    offsets: dict[float, float] = field(default_factory=dict)
    file_zones: dict[str, tzinfo | None] = field(default_factory=dict)
    is_zone_inferred: bool = False
    is_folder: bool = False
    stated_zones: set[tzinfo] = field(default_factory=set)
    headers: dict[str, Survey] = field(default_factory=dict)

    @cached_property
    def known_names(self) -> dict[str, str]:
        """The names that the user has listed, by their folded spelling."""
        return {fold_name(name): name for name in self.options.names}

    @property
    def minutes_max(self) -> int:
        """The length of the longest readings that are accepted."""
        return max(self.options.minutes_max, self.horizon.interval_minutes if self.horizon else 0)


def zone_of_offsets(offsets: Mapping[float, float]) -> tzinfo:
    """Return the offset that the times state, or a zone that explains how it changes."""
    if len(set(offsets.values())) > 1:
        for name in DST_ZONES:
            zone = time_columns.parse_zone(name)
            if zone and all(wall_time(moment_of(t, zone)) - t == o for t, o in offsets.items()):
                return zone
    return timezone(timedelta(minutes=offsets[min(offsets)]))


class RowTimes:
    """The times of the rows of a table.

    Attributes
    ----------
    positions
        The columns that hold times.
    is_dated
        The rows that have a time and are not totals.
    clock
        The wall time of each row.
    """

    def __init__(
        self, grid: Grid, columns: Sequence[Sequence[str]], settings: FileSettings, context: Context
    ) -> None:
        self._grid, self._columns, self._context = grid, columns, context
        self._settings = settings
        sample = [*grid.rows[:30], *grid.rows[30 :: len(grid.rows) // 30 + 1]]
        reserved = {
            position
            for position, label in enumerate(grid.header)
            if position in grid.labels
            or label in settings.ignore
            or label in settings.columns
            or (label in context.options.names and not time_columns.is_time(columns[position][0]))
        }
        found = time_columns.find_time_columns(grid.header, sample, reserved, {})
        self._roles = dict(found.positions)
        self.positions = {*found.positions.values()} | {
            position
            for position in found.redundant
            if "time" not in self._roles or not _holds_energy(columns[position])
        }
        role = next((r for r in ("time", "end", "date", "interval") if r in self._roles), "")
        self._position = self._roles.get(role, 0)
        self._elapsed: Floats | None = None
        self._has_date_column = role != "date" and "date" in self._roles
        self._offsets = np.full(len(grid.rows), np.nan)
        self._walls = self._read_walls(role)
        is_range = any(map(_RANGE.search, columns[self._position][:3]))
        is_start = found.has_start_times or is_range or self._elapsed is not None
        stated = "end" if role == "end" else "start" if is_start else ""
        self._edge = settings.times or grid.layout.times or stated
        self.is_dated = ~np.isnan(self._walls)
        self._report_undated()
        self._drop_totals(found.redundant | {self._roles.get("end", self._position)})
        self._zone = self._find_zone(settings)
        self.clock = self._walls if self._elapsed is None else self._walls + self._elapsed
        if self._elapsed is None:
            _check_step(grid.file, usual_step(self._walls[self.is_dated]), context)

    def _reject(self, row: int, problem: str, advice: str) -> NoReturn:
        where = self._grid.location(self._position, self._grid.rows[row][0])
        text = quote_text(self._columns[self._position][row])
        raise InputError([Finding(where, f"is {text}{problem}", advice)])

    def _read_walls(self, role: str) -> Floats:
        context, cells = self._context, self._columns[self._position]
        first = context.horizon.local_time(0) if context.horizon else None
        if first is None and context.first_day:
            first = datetime.combine(context.first_day, time())
        start = wall_time(first) if first else np.nan
        if not role or (role == "interval" and not time_columns.is_time(cells[0])):
            return self._numbered_intervals(cells if role else None, start)
        walls, self._offsets = self._parse(self._position, start)
        if role == "date" and "interval" in self._roles:
            numbers = period_numbers(self._columns[self._roles["interval"]])
            per_day = np.nanmax(numbers, initial=1.0)
            length = min(NUMBERED_ROW_MINUTES, key=lambda minutes: abs(DAY / minutes - per_day))
            self._elapsed = (numbers - np.nanmin(numbers, initial=1.0)) * length
            return np.asarray(walls + 0 * numbers)
        if self._has_date_column:
            days = self._parse(self._roles["date"], start)[0] // DAY * DAY
            return np.asarray(np.where(walls <= DAY, days + walls, np.nan))
        if np.nanmax(walls, initial=-1.0) > DAY or np.isnan(walls).all():
            return np.where(walls > DAY, walls, np.nan)
        if first is None:
            advice = "write it as 2026-06-01T00:15+02:00, or date a single day with --from"
            self._reject(0, ", but a date and a time are needed", advice)
        rollovers = np.cumsum(np.diff(walls, prepend=walls[0]) < -DAY / 2)
        return np.asarray(start // DAY * DAY + walls + DAY * rollovers)

    def _parse(self, position: int, near: float) -> tuple[Floats, Floats]:
        day_first, month_first, offsets = self._context.parser.parse(self._columns[position])
        stated = {"day first": day_first, "month first": month_first}.get(self._settings.dates)
        walls = choose_date_order(day_first, month_first, near) if stated is None else stated
        if walls is None:
            file, text = self._grid.file, quote_text(self._columns[position][0])
            where = self._grid.location(position, self._grid.rows[0][0])
            problem = f"is {text}; it is not clear whether the day or the month is first"
            advice = "write dates as 2026-06-01, or " + advise(file, 'dates = "month first"')
            raise InputError([Unclear(where, problem, advice, file, {"dates": "day first"})])
        return walls, offsets

    def _numbered_intervals(self, cells: Sequence[str] | None, start: float) -> Floats:
        """Date rows that are numbered, or only in order, by the given horizon."""
        horizon, count = self._context.horizon, len(self._grid.rows)
        if horizon is None or (cells is None and count != horizon.interval_count):
            advice = "name it time, and fill it with times such as 2026-06-01T00:15+02:00"
            raise InputError([Finding(self._grid.file, "has no time column", advice)])
        if cells is None:
            problem = "has no time column: it has one row for each interval, in order"
            self._context.diagnostics.add_warning(self._grid.file, problem)
        numbers = np.arange(count) * 1.0 if cells is None else period_numbers(cells)
        length = float(horizon.interval_minutes)
        is_whole = np.array_equal(np.sort(numbers) - numbers.min(), np.arange(count))
        if (
            is_whole
            and numbers.min() <= 1
            and horizon.minutes / count in (length, *NUMBERED_ROW_MINUTES)
        ):
            numbers, length = numbers - numbers.min(), horizon.minutes / count
        self._elapsed = numbers * length
        return np.asarray(start + 0 * numbers)

    def _report_undated(self) -> None:
        """Skip totals and notes. Any other row without a readable time is an error."""
        grid, invalid = self._grid, []
        for row in np.flatnonzero(~self.is_dated).tolist():
            line, cells = grid.rows[row]
            numbers = [parse_quantity(cell)[0] for cell in self._other_cells(row)]
            is_last_total = row == len(grid.rows) - 1 and not self._columns[self._position][row]
            is_note = cells[0].startswith("#") or np.isnan(numbers).all()
            if is_last_total or any(map(TOTALS_LABEL.fullmatch, cells)):
                problem = "is not read because it holds totals"
            elif cells in [grid.header, *(title for _, title in grid.titles)] or (
                is_note and not re.match(r"\d", cells[0])
            ):
                problem = (
                    f"is not read because it holds no reading: {quote_text(max(cells, key=len))}"
                )
            else:
                invalid.append(row)
                continue
            self._context.diagnostics.add_warning(f"{grid.file} row {line}", problem)
        if invalid or not self.is_dated.any():
            problem = f", but a date and a time are needed{format_more_rows(len(invalid) - 1)}"
            row = invalid[0] if invalid else 0
            if self._has_date_column and not time_columns.is_time(
                self._columns[self._roles["date"]][row]
            ):
                self._position = self._roles["date"]
            self._reject(row, problem, "write it as 2026-06-01T00:15+02:00")

    def _drop_totals(self, positions: frozenset[int]) -> None:
        """Leave out rows that state a day or more among much shorter ones."""
        for position in sorted(positions - {self._position}):
            cells = self._columns[position]
            if self._has_date_column or not re.search(r"\d{4}.*\d[:.]\d", cells[0]):
                continue
            ends = choose_date_order(*self._context.parser.parse(cells)[:2], np.nan)
            lengths = (self._walls if ends is None else ends) - self._walls
            is_total = lengths >= DAY - 60
            if is_total.any() and 2 * ((lengths > 0) & (lengths <= 60)).sum() > len(lengths):
                where = f"{self._grid.file} row {self._grid.rows[int(is_total.argmax())][0]}"
                problem = "is not read because it holds the total of a day or more"
                more = format_more_rows(int(is_total.sum()) - 1)
                self._context.diagnostics.add_warning(where, problem + more)
                self.is_dated &= ~is_total

    def _find_zone(self, settings: FileSettings) -> tzinfo | None:
        """Return the zone of the times, and note what the file says about the local zone."""
        grid, context = self._grid, self._context
        label = " ".join([grid.header[self._position], *grid.units[self._position :][:1]])
        stated = time_columns.zone_of_file(grid.titles, grid.header, grid.rows)
        zone = time_columns.parse_zone(settings.time_zone or label) or (stated and stated[0])
        if zone is None and (name := time_columns.unknown_zone(label)):
            problem = f"names the time zone {name}, which is unknown or ambiguous"
            advice = advise(grid.file, 'time_zone = "..."')
            raise InputError([Finding(grid.location(self._position), problem, advice)])
        rows = np.flatnonzero(self.is_dated & ~np.isnan(self._offsets))
        if len(rows):
            changes = np.flatnonzero(np.diff(self._offsets[rows]))[:20]
            samples = rows[np.unique([0, *changes, *(changes + 1), len(rows) - 1]).astype(int)]
            own = {
                float(self._walls[r] - self._offsets[r]): float(self._offsets[r]) for r in samples
            }
            context.offsets |= own if any(own.values()) else {}
            if len(rows) == self.is_dated.sum() or not (zone or context.zone):
                zone = zone_of_offsets(own)
        texts = [*grid.header, *grid.rows[0][1], *(c for _, cells in grid.titles for c in cells)]
        point = METERING_POINT.search(" ".join(texts))
        implied = grid.layout.zone or ZONE_OF_METERING_POINT.get(point[0][:2] if point else "", "")
        context.stated_zones.update(filter(None, [time_columns.parse_zone(implied)]))
        is_fixed = implied.startswith("UTC")  # A format's own clock is not the local one.
        zone = zone or (None if is_fixed else context.zone) or time_columns.parse_zone(implied)
        context.file_zones[grid.file] = zone
        return zone

    def repeats(self, rows: Integers) -> bool:
        """Return whether times repeat throughout, rather than in one hour or by mistake."""
        return len(np.unique(self.clock[rows])) < 0.75 * len(rows)

    def axis(self, rows: Integers, sizes: Floats, *, is_strict: bool) -> Axis:
        """Sort the rows of one series. ``sizes`` has each row's largest number, or -1 for none.

        With ``is_strict``, every interval must have exactly one row.
        """
        is_blank = sizes <= 0
        if len(rows) > 1 and np.median(np.diff(self._walls[rows])) < 0:
            rows = rows[::-1]
        if self._zone is None and not is_strict:
            self._infer_clock_changes(rows)
        instants, is_skipped = self._instants(rows)
        if len(instants) > 2 and usual_step(instants) >= 2 and np.median(np.diff(instants)) >= 2:
            instants = np.round(instants)  # A logger writes its rows a little late.
        for index in np.flatnonzero(is_skipped & ~is_blank[rows])[:1]:
            advice = advise(self._grid.file, 'a fixed offset such as time_zone = "UTC+1"')
            problem = f"is a time that daylight saving skips in {self._zone}"
            offset = self._zone.utcoffset(datetime(2026, 1, 1)) if self._zone else None  # noqa: DTZ001
            proposal = {"time_zone": str(timezone(offset or timedelta()))}
            self._add_fault(rows[index], instants[index], problem, advice, **proposal)
        order = np.lexsort((is_blank[rows], instants))
        order = order[~is_skipped[order]] if not is_skipped.all() else order
        rows, instants = rows[order], instants[order]
        is_repeated = np.diff(instants, prepend=-np.inf) == 0
        # Times that repeat throughout belong to two series, even if one of them is always zero.
        is_checked = is_strict or (is_repeated & (sizes[rows] >= 0)).mean() > 0.25
        for index in np.flatnonzero(is_repeated & (is_checked | ~is_blank[rows]))[:1000]:
            row, other = rows[index], rows[index - 1]
            if is_strict or not self._zone or self._other_cells(row) != self._other_cells(other):
                text, line = self._columns[self._position][row], self._grid.rows[other][0]
                self._add_fault(row, instants[index], f"{text} is already in row {line}")
        rows, instants = rows[~is_repeated], instants[~is_repeated]
        step = usual_step(instants) or self._single_step()
        zone = self._context.zone or self._zone or UTC
        self._check_clock_change(rows, instants, step)
        edge = self._edge or self._detect_edge(instants, step, zone, is_strict=is_strict)
        return Axis(rows=rows, instants=instants, step=step, edge=edge, zone=zone)

    def _other_cells(self, row: int) -> list[str]:
        return [cell for i, cell in enumerate(self._grid.rows[row][1]) if i not in self.positions]

    def _infer_clock_changes(self, rows: Integers) -> None:
        """Adopt the daylight saving rule that explains an export's absent and repeated hours."""
        walls = self._walls[rows]
        if self._elapsed is not None or not (np.diff(walls) != usual_step(walls)).any():
            return

        def count_flaws(zone: tzinfo | None) -> int:
            self._zone = zone
            instants, is_skipped = self._instants(rows)
            steps = np.diff(np.sort(instants[~is_skipped]))
            return int(is_skipped.sum() + (steps != usual_step(instants)).sum())

        zones = [None, *map(time_columns.parse_zone, DST_ZONES[:4])]
        self._zone = min(zones, key=count_flaws)
        if self._zone:
            problem = f"has clock changes like those of {self._zone}, which is taken as its zone"
            advice = "name the time zone with --zone"
            self._context.diagnostics.add_warning(self._grid.file, problem, advice)
            self._context.file_zones[self._grid.file] = self._zone
            self._context.is_zone_inferred = True

    def _instants(self, rows: Integers) -> tuple[Floats, NDArray[np.bool_]]:
        walls, offsets, zone = self._walls[rows], self._offsets[rows], self._zone or UTC
        if self._elapsed is not None:
            days, inverse = np.unique(walls, return_inverse=True)
            instants = localise(days, zone)[0][inverse] + self._elapsed[rows]
            if len(np.unique(instants)) == len(rows):
                return instants, np.zeros(len(rows), bool)
            walls = walls + self._elapsed[rows]  # The numbers are hours of the clock.
        elif self._has_date_column:  # The last row of a day may call 24:00 00:00.
            steps = np.diff(walls, prepend=walls[0])
            walls = walls + DAY * ((walls % DAY == 0) & (steps <= 60 - DAY) & (steps > -DAY))
        if not np.isnan(offsets).any():
            return walls - offsets, np.zeros(len(rows), bool)
        best = None
        for shift in (0.0, usual_step(walls)):  # An end time may keep its interval's offset.
            instants, is_skipped = localise(walls - shift, zone)
            instants = np.where(np.isnan(offsets), instants + shift, walls - offsets)
            is_skipped &= np.isnan(offsets)
            if self._edge == "end" and not shift:  # 02:00 is the moment at which clocks jump.
                is_skipped &= walls % 60 != 0
            flaws = len(rows) - len(np.unique(instants[~is_skipped]))
            if best is None or flaws < best[0]:
                best = flaws, instants, is_skipped
            if not flaws or self._edge == "start":
                break
        return (best[1], best[2]) if best else (instants, is_skipped)

    def _add_fault(
        self, row: int, instant: float, problem: str, advice: str = "", **proposal: str
    ) -> None:
        advice = advice or _ONE_ROW_ADVICE + ("" if self._zone else f"; {ZONE_ADVICE}")
        where = self._grid.location(self._position, self._grid.rows[row][0])
        self._context.faults.append(
            Fault(float(instant), where, problem, advice, file=self._grid.file, proposal=proposal)
        )

    def uneven_rows(self, axis: Axis, index: int, shift: float) -> Fault:
        """Describe a row that is not followed by the next interval's; times are ``shift`` late."""
        line, (this, following) = (
            self._grid.rows[axis.rows[index]][0],
            axis.instants[index : index + 2],
        )
        advice = _ONE_ROW_ADVICE + ("" if self._zone else f"; {ZONE_ADVICE}")
        if (following - this) % axis.step:
            where = self._grid.location(self._position, line)
            return Fault(this - shift, where, "begins rows of uneven length", advice)
        begin, end = this + axis.step - shift, following - shift
        absent = format_names(
            format_instant(t, axis.zone) for t in np.arange(begin, end, axis.step)[:10_000]
        )
        problem = f"is followed by a gap, missing: {absent}"
        advice += EMPTY_ROW_ADVICE * self._context.options.estimates_gaps
        file = self._grid.file
        return Fault(
            begin, f"{file} row {line}", problem, advice, end, file, {"missing": "estimate"}
        )

    def _single_step(self) -> float:
        text = self._columns[self._position][int(self.is_dated.argmax())]
        edges = self._context.parser.parse(re.split(r" (?:-|–|to|bis) ", text))[0]
        if len(edges) == 2 and edges[1] > edges[0]:
            return float(edges[1] - edges[0])
        if not {"time", "end", "interval"} & self._roles.keys() and ":" not in text:
            return DAY
        if self._context.horizon:
            return float(self._context.horizon.interval_minutes)
        problem = "has a single time; its interval is taken to last 15 minutes"
        self._context.diagnostics.add_warning(self._grid.file, problem)
        return _DEFAULT_STEP

    def _check_clock_change(self, rows: Integers, instants: Floats, step: float) -> None:
        """Without a zone, an hour that is absent early on a Sunday is no gap."""
        if self._zone is None and step <= 60:
            is_sunday_night = (instants[:-1] // DAY % 7 == 3) & (instants[:-1] % DAY <= 180)
            for index in np.flatnonzero(is_sunday_night & (np.diff(instants) == step + 60)):
                problem = "is followed by a gap of one hour, as when the clocks change"
                self._add_fault(rows[index], instants[index], problem)

    def _detect_edge(self, instants: Floats, step: float, zone: tzinfo, *, is_strict: bool) -> str:
        """Take the times as ends if the rows then span whole days, or only then the horizon."""
        first, last = float(instants[0]), float(instants[-1])
        if step >= DAY - 60:
            return "start"
        is_end = any(
            is_midnight(last, clock)
            and not is_midnight(first, clock)
            and (is_midnight(first - step, clock) or not is_strict)
            for clock in (zone, self._zone or zone)
        )
        if horizon := self._context.horizon:
            start = horizon.local_time(0).timestamp() / 60
            is_end |= first == start + step and last >= start + horizon.minutes
        if is_end:
            where, advice = self._grid.location(self._position), 'times = "start"'
            advice = f"otherwise {advise(self._grid.file, advice)}"
            self._context.diagnostics.add_warning(
                where, "is read as the end times of the intervals", advice
            )
        return "end" if is_end else "start"


def _check_step(file: str, step: float, context: Context) -> None:
    """Reject a file of daily or monthly sums before its columns are interpreted."""
    if step > context.minutes_max:
        raise InputError([too_long(file, "row", step, context)])


def too_long(file: str, item: str, step: float, context: Context) -> Finding:
    """Return the error for a file that has a row or a reading only every ``step`` minutes."""
    advice = f"download readings with intervals of 1 to {context.minutes_max} minutes"
    return Finding(file, f"has a {item} every {step:g} minutes", advice)


def _holds_energy(cells: Sequence[str]) -> bool:
    """Return whether a column with a name such as ``Tag`` has fractions, and so is a meter's."""
    return any(re.fullmatch(r"-?\d{1,3}[.,]\d*[1-9]\d*", cell) for cell in cells[:200])
