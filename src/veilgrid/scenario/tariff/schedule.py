"""Tariffs whose rows follow the calendar: weekdays and months.

The *role* of a column is ``days``, ``months``, ``date``, ``time`` or ``end``. A row holds from its
time until the next row, or until its end. Of two rows for one time, the one that covers less of the
calendar applies. The rows with one date replace all earlier ones.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, tzinfo
from math import isfinite
from typing import Final, NamedTuple

import numpy as np

from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Integers
from veilgrid.scenario.series.axis import ragged_row
from veilgrid.scenario.series.resampling import first_instant
from veilgrid.scenario.series.shapes import Grid
from veilgrid.scenario.series.time_columns import in_time_zone, parse_zone, role_of_header
from veilgrid.scenario.sources.parts import Part
from veilgrid.scenario.sources.table import SourceTable
from veilgrid.scenario.tariff.calendar import parse_months, parse_weekdays
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import parse_quantity

CALENDAR_ALIASES: Final = {
    "days": ("weekday", "weekdays", "day of week", "tage", "wochentag", "wochentage"),
    "months": ("month", "season", "seasons", "monat", "monate", "saison", "jahreszeit"),
}
"""Common names of the columns that restrict a row to some weekdays or months."""
_DAY: Final = 1440
_WEEK: Final = 7 * _DAY
_CLOCK: Final = re.compile(r"(\d\d?)(?::([0-5]\d)(?::00)?)?")
_DATE: Final = re.compile(r"\d+[-./]\d+[-./]\d+")
_REMARK: Final = re.compile("note|remark|comment|label|name|descr|bemerk|kommentar|bezeich|hinweis")
_PARSERS: Final = {"days": parse_weekdays, "months": parse_months}
_EXAMPLES: Final = {"days": "Mon-Fri or Sat, Sun", "months": "Oct-Mar or Jun, Jul"}
_CERTAIN_HEADERS: Final = ("days", "months", "season", "seasons", "saison", "jahreszeit")
"""A column with one of these names restricts the rows, even if its cells cannot be read."""


class _Rule(NamedTuple):
    """A row's position, its months, and the minutes of the week that it covers or begins at."""

    position: int
    months: frozenset[int]
    minutes: Integers


@dataclass(frozen=True)
class Schedule:
    """A table whose rows follow the calendar.

    Attributes
    ----------
    positions
        The table's column for each role.
    zone
        The zone of its times, if that is not the local one.
    """

    grid: Grid
    positions: Mapping[str, int]
    zone: tzinfo | None
    _errors: list[Finding] = field(default_factory=list)

    def part(self, horizon: Horizon) -> Part:
        """Return the row of each interval, or of each minute if prices change within intervals.

        Raises
        ------
        InputError
            If a row is invalid, or a time has no row or several.
        """
        grid, horizon = self.grid, in_time_zone(horizon, self.zone)
        for row in grid.ragged:
            if len(grid.rows[row][1]) < len(grid.header) or any(
                grid.rows[row][1][len(grid.header) :]
            ):
                fault = ragged_row(grid, row, 0.0)
                raise InputError([Finding(fault.where, fault.problem, fault.advice)])
        held = self._rows_by_minute(horizon)
        if self._errors:
            raise InputError(self._errors)
        if (held < 0).any():
            when = horizon.local_time(int((held < 0).any(axis=1).argmax()))
            problem = f"has no price for {when:%A, %Y-%m-%d %H:%M}"
            raise InputError([Finding(grid.file, problem, "add a row that covers it")])
        rows = held[:, 0] if (held == held[:, :1]).all() else held.ravel()
        edges = first_instant(horizon) + np.linspace(0.0, horizon.minutes, len(rows) + 1).round()
        return Part(
            file=grid.file,
            header_line=grid.header_line,
            lines=grid.lines,
            rows=rows,
            begins=edges[:-1],
            ends=edges[1:],
        )

    def _rows_by_minute(self, horizon: Horizon) -> Integers:
        """Return the row that holds, or -1, (interval, minute of it)."""
        times = horizon.local_times()
        dates = np.array([moment.toordinal() for moment in times])
        months = np.array([moment.month - 1 for moment in times])
        starts = np.array([t.weekday() * _DAY + 60 * t.hour + t.minute for t in times])
        minutes = (starts[:, None] + np.arange(horizon.interval_minutes)) % _WEEK
        versions: dict[int, list[_Rule]] = {}
        for row in range(len(self.grid.rows)):
            versions.setdefault(self._valid_from(row), []).append(self._rule(row))
        held, clashes = np.full(minutes.shape, -1), dict[int, int]()
        for first, rules in sorted(versions.items()):
            for month in range(12):
                week = self._week([rule for rule in rules if month in rule.months], clashes)
                applies = (dates >= first) & (months == month)
                held[applies] = week[minutes[applies]]
        for row, other in clashes.items():
            problem = f"holds at the same time as row {self.grid.lines[other]}"
            where = f"{self.grid.file} row {self.grid.lines[row]}"
            self._errors.append(Finding(where, problem, "give each day and time one row"))
        return held

    def _week(self, rules: Sequence[_Rule], clashes: dict[int, int]) -> Integers:
        """Return the row that holds in each minute of a week, or -1, and add to ``clashes``."""
        week = np.full(_WEEK, -1)
        by_position = {rule.position: rule for rule in rules}
        for rule in sorted(rules, key=lambda rule: (-rule.minutes.size, -len(rule.months))):
            for position in set(week[rule.minutes].tolist()) - {-1}:
                wider = by_position[position]
                is_narrower = rule.months < wider.months or (
                    rule.months == wider.months and rule.minutes.size < wider.minutes.size
                )
                if not is_narrower:
                    clashes[rule.position] = position
            week[rule.minutes] = rule.position
        changes = np.flatnonzero(week >= 0)
        if "end" in self.positions or not len(changes):
            return week
        # Before the week's first change, index -1 selects its last one.
        held: Integers = week[changes[np.searchsorted(changes, np.arange(_WEEK), side="right") - 1]]
        if "time" not in self.positions:
            held[week[np.arange(_WEEK) // _DAY * _DAY] < 0] = -1
        return held

    def _rule(self, row: int) -> _Rule:
        days, months = (self._chosen(row, role) for role in ("days", "months"))
        start, end = (self._minute(row, role) for role in ("time", "end"))
        length = ((end - start) % _DAY or _DAY) if "end" in self.positions else 1
        minutes = (np.array(sorted(days), int)[:, None] * _DAY + start + np.arange(length)) % _WEEK
        return _Rule(row, months, minutes.ravel())

    def _text(self, row: int, role: str) -> str:
        return self.grid.columns[self.positions[role]][row] if role in self.positions else ""

    def _reject(self, row: int, role: str, why: str, advice: str) -> None:
        where = self.grid.location(self.positions[role], self.grid.lines[row])
        self._errors.append(Finding(where, f"is {self._text(row, role)!r}{why}", advice))

    def _chosen(self, row: int, role: str) -> frozenset[int]:
        chosen = _PARSERS[role](self._text(row, role))
        if not chosen:
            self._reject(row, role, "", f"write {role} such as {_EXAMPLES[role]}")
        return chosen or frozenset()

    def _minute(self, row: int, role: str) -> int:
        match = _CLOCK.fullmatch(self._text(row, role) or "0")
        minute = 60 * int(match[1]) + int(match[2] or 0) if match else -1
        if not 0 <= minute <= _DAY:
            why = ", but a time of day is needed beside weekdays or months"
            advice = "write it as 07:00, and put a date from which the row holds in a column date"
            self._reject(row, role, why, advice)
        return max(minute, 0)

    def _valid_from(self, row: int) -> int:
        if not (text := self._text(row, "date")):
            return 0
        days = {moment.toordinal() for moment in parse_time(text, date.min) if moment}
        if len(days) != 1 or days == {date.min.toordinal()}:
            self._reject(row, "date", ", which is not one definite date", "write 2026-06-15")
        return min(days, default=0)


def find_schedule(table: SourceTable) -> Schedule | None:
    """Return the schedule that a table holds, or ``None`` if it is an ordinary time series.

    Raises
    ------
    InputError
        If a schedule has a column whose meaning is not clear.
    """
    grid, positions = table.grid, _calendar_columns(table)
    if not positions:
        return None
    zone, errors = parse_zone(table.source.time_zone), []
    for position, header in enumerate(grid.header):
        if position in table.skipped or position in positions.values():
            continue
        role = "date" if fold_name(header) == "validfrom" else role_of_header(header)
        where, cells = grid.location(position), list(filter(None, grid.columns[position]))
        has_text = cells and not any(isfinite(parse_quantity(cell)[0]) for cell in cells)
        if role in positions:
            problem = f"means the same as {grid.header[positions[role]]}"
            errors.append(Finding(where, problem, "keep one of them"))
        elif role == "interval":
            errors.append(Finding(where, "is unknown", "give times of day in a column time"))
        elif role:
            positions[role] = position
            zone = zone or parse_zone(header)
        elif has_text and not _REMARK.match(fold_name(header)):
            # It may be a condition, such as a holiday, without which the prices would be wrong.
            advice = "beside prices, a schedule has the columns days, months, time, end and date"
            errors.append(Finding(where, "is unknown", advice))
    if errors:
        raise InputError(errors)
    return Schedule(grid, positions, zone)


def _calendar_columns(table: SourceTable) -> dict[str, int]:
    """Return the columns that restrict rows to weekdays or months, by role.

    Their values decide. A list of dated prices may name each row's weekday or month for
    information, which restricts nothing.
    """
    grid = table.grid
    has_dates = any(map(_DATE.search, grid.rows[0][1]))
    columns: dict[str, int] = {}
    for position, header in enumerate(grid.header):
        cells = set() if position in table.skipped else {*grid.columns[position]} - {""}
        name = fold_name(header)
        for role, parse in _PARSERS.items():
            is_named = name in map(fold_name, (role, *CALENDAR_ALIASES[role]))
            if not cells or not (is_named or parse(min(cells))):
                continue
            sets = [parse(cell) for cell in cells]
            has_words = any(re.search(r"[^\W\d]", cell) for cell in cells)
            has_ranges = any(len(chosen) > 1 for chosen in sets if chosen)
            if is_named:
                is_certain = name in _CERTAIN_HEADERS and not has_dates
                is_calendar = is_certain or (any(sets) and (has_words or has_ranges))
            else:
                is_calendar = all(sets) and has_words and cells != {"all"}
            if is_calendar and (has_ranges or not has_dates):
                columns.setdefault(role, position)
                break
    return columns
