"""Tariffs whose rows follow the calendar: weekdays, months, and lists of price changes.

The *role* of a column is ``days``, ``months``, ``date``, ``time`` or ``end``. A row holds from its
time until the next row, or until its end. Of two rows for one time, the one that covers less of the
calendar applies. The rows with one date replace all earlier ones.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time, tzinfo
from math import isfinite
from typing import Final, NamedTuple

import numpy as np

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Integers
from veilgrid.scenario.downloads.time_columns import TIME_ALIASES, in_time_zone, parse_zone
from veilgrid.scenario.tariff.calendar import parse_months, parse_weekdays
from veilgrid.scenario.tariff.table import CALENDAR_ALIASES
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import Diagnostics, Row, Table, parse_quantity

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
    headers
        The table's column for each role. A list of price changes has only ``date``.
    zone
        The zone of its times, if that is not the local one.
    """

    table: Table
    headers: Mapping[str, str]
    zone: tzinfo | None

    def rows_by_minute(
        self, rows: Sequence[Row], horizon: Horizon, diagnostics: Diagnostics
    ) -> Integers | None:
        """Return which of ``rows`` holds, (interval, minute of it), or report why none does."""
        horizon, error_count = in_time_zone(horizon, self.zone), len(diagnostics.errors)
        if self.headers.keys() == {"date"}:
            held = self._changes(rows, horizon, diagnostics)
        else:
            held = self._calendar(rows, horizon, diagnostics)
        if len(diagnostics.errors) == error_count and (held < 0).any():
            when = horizon.local_time(int((held < 0).any(axis=1).argmax()))
            problem = f"has no price for {when:%A, %Y-%m-%d %H:%M}"
            diagnostics.add_error(self.table.file, problem, "add a row that covers it")
        return held if len(diagnostics.errors) == error_count else None

    def _changes(self, rows: Sequence[Row], horizon: Horizon, diagnostics: Diagnostics) -> Integers:
        changes_s = _change_times_s(rows, self.headers["date"], horizon) or []
        start_s = horizon.local_time(0).timestamp()
        minutes_s = start_s + 60.0 * np.arange(horizon.minutes)
        if changes_s and changes_s[-1] <= minutes_s[-1]:
            where = f"{self.table.file} row {rows[-1].line}"
            diagnostics.add_warning(
                where, "is the last change and holds until the end of the period"
            )
        held = np.searchsorted(changes_s, minutes_s, side="right") - 1
        return held.reshape(horizon.interval_count, -1)

    def _calendar(
        self, rows: Sequence[Row], horizon: Horizon, diagnostics: Diagnostics
    ) -> Integers:
        times = horizon.local_times()
        dates = np.array([moment.toordinal() for moment in times])
        months = np.array([moment.month - 1 for moment in times])
        starts = np.array([t.weekday() * _DAY + 60 * t.hour + t.minute for t in times])
        minutes = (starts[:, None] + np.arange(horizon.interval_minutes)) % _WEEK
        versions: dict[int, list[_Rule]] = {}
        for position, row in enumerate(rows):
            rule = self._rule(position, row, diagnostics)
            versions.setdefault(self._valid_from(row, diagnostics), []).append(rule)
        held, clashes = np.full(minutes.shape, -1), dict[int, int]()
        for first, rules in sorted(versions.items()):
            for month in range(12):
                week = self._week([rule for rule in rules if month in rule.months], clashes)
                applies = (dates >= first) & (months == month)
                held[applies] = week[minutes[applies]]
        for position, other in clashes.items():
            diagnostics.add_error(
                f"{self.table.file} row {rows[position].line}",
                f"holds at the same time as row {rows[other].line}",
                "give each day and time one row",
            )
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
        if "end" in self.headers or not len(changes):
            return week
        # Before the week's first change, index -1 selects its last one.
        held: Integers = week[changes[np.searchsorted(changes, np.arange(_WEEK), side="right") - 1]]
        if "time" not in self.headers:
            held[week[np.arange(_WEEK) // _DAY * _DAY] < 0] = -1
        return held

    def _rule(self, position: int, row: Row, diagnostics: Diagnostics) -> _Rule:
        days, months = (self._chosen(row, role, diagnostics) for role in ("days", "months"))
        start, end = (self._minute(row, role, diagnostics) for role in ("time", "end"))
        length = ((end - start) % _DAY or _DAY) if "end" in self.headers else 1
        minutes = (np.array(sorted(days), int)[:, None] * _DAY + start + np.arange(length)) % _WEEK
        return _Rule(position, months, minutes.ravel())

    def _text(self, row: Row, role: str) -> str:
        return row.cells[self.headers[role]] if role in self.headers else ""

    def _reject(self, row: Row, role: str, why: str, advice: str, errors: Diagnostics) -> None:
        where = self.table.cell_location(row.line, self.headers[role])
        errors.add_error(where, f"is {self._text(row, role)!r}{why}", advice)

    def _chosen(self, row: Row, role: str, diagnostics: Diagnostics) -> frozenset[int]:
        chosen = _PARSERS[role](self._text(row, role))
        if not chosen:
            self._reject(row, role, "", f"write {role} such as {_EXAMPLES[role]}", diagnostics)
        return chosen or frozenset()

    def _minute(self, row: Row, role: str, diagnostics: Diagnostics) -> int:
        match = _CLOCK.fullmatch(self._text(row, role) or "0")
        minute = 60 * int(match[1]) + int(match[2] or 0) if match else -1
        if not 0 <= minute <= _DAY:
            why = ", but a time of day is needed beside weekdays or months"
            advice = "write it as 07:00, and put a date from which the row holds in a column date"
            self._reject(row, role, why, advice, diagnostics)
        return max(minute, 0)

    def _valid_from(self, row: Row, diagnostics: Diagnostics) -> int:
        if not (text := self._text(row, "date")):
            return 0
        days = {moment.toordinal() for moment in parse_time(text, date.min) if moment}
        if len(days) != 1 or days == {date.min.toordinal()}:
            why = ", which is not one definite date"
            self._reject(row, "date", why, "write 2026-06-15", diagnostics)
        return min(days, default=0)


def find_schedule(
    table: Table, horizon: Horizon, zone: tzinfo | None, diagnostics: Diagnostics
) -> Schedule | None:
    """Return the schedule that a table holds, or ``None`` if it is an ordinary time series."""
    headers = calendar_columns(table)
    times = {h: role for h, role in time_columns(table).items() if h not in headers.values()}
    zone = zone or next(filter(None, map(parse_zone, times)), None)
    if not headers:
        if len(times) != 1 or "end" in times.values():
            return None
        [header] = times
        changes_s = _change_times_s(table.rows, header, in_time_zone(horizon, zone))
        if not changes_s or changes_s[0] > horizon.local_time(0).timestamp():
            return None
        return Schedule(table, {"date": header}, zone)
    for header, role in times.items():
        role = "date" if fold_name(header) == "validfrom" else role
        where = table.cell_location(table.header_line, header)
        if role in headers:
            diagnostics.add_error(where, f"means the same as {headers[role]}", "keep one of them")
        elif role == "interval":
            diagnostics.add_error(where, "is unknown", "give times of day in a column time")
        headers[role] = header
    for header in table.header:
        cells = [cell for row in table.rows if (cell := row.cells[header])]
        has_text = not any(isfinite(parse_quantity(cell)[0]) for cell in cells)
        is_known = header in (*headers.values(), *times) or _REMARK.match(fold_name(header))
        if cells and has_text and not is_known:
            # It may be a condition, such as a holiday, without which the prices would be wrong.
            advice = "beside prices, a schedule has the columns days, months, time, end and date"
            where = table.cell_location(table.header_line, header)
            diagnostics.add_error(where, "is unknown", advice)
    return Schedule(table, headers, zone)


def time_columns(table: Table) -> dict[str, str]:
    """Return the role of each column whose header, apart from a time zone, names one."""
    roles = {fold_name(n): role for role, names in TIME_ALIASES.items() for n in (role, *names)}
    stems = {header: fold_name(re.sub(r"\s*[\[(].*", "", header)) for header in table.header}
    return {header: roles[stem] for header, stem in stems.items() if stem in roles}


def calendar_columns(table: Table) -> dict[str, str]:
    """Return the columns that restrict rows to weekdays or months, by role.

    Their values decide. A list of dated prices may name each row's weekday or month for
    information, which restricts nothing.
    """
    if not table.rows:
        return {}
    has_dates = any(_DATE.search(table.rows[0].cells[header]) for header in table.header)
    columns: dict[str, str] = {}
    for header in table.header:
        cells = {row.cells[header] for row in table.rows} - {""}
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
                columns.setdefault(role, header)
                break
    return columns


def _change_times_s(rows: Sequence[Row], header: str, horizon: Horizon) -> list[float] | None:
    """Return the times of a list of price changes: definite dates more than a day apart."""
    moments: list[datetime] = []
    for row in rows:
        readings = {moment for moment in parse_time(row.cells[header], date.min) if moment}
        if len(readings) != 1:
            return None
        [moment] = readings
        is_later = not moments or moment.toordinal() > moments[-1].toordinal() + 1
        if moment.time() != time() or moment.year == date.min.year or not is_later:
            return None
        moments.append(moment)
    return [moment.replace(tzinfo=moment.tzinfo or horizon.zone).timestamp() for moment in moments]
