"""Weekly price schedules: tariffs whose rows hold on some days of the week."""

import re
from collections.abc import Mapping, Sequence
from datetime import date
from typing import Final

import numpy as np

from veilgrid.billing.readings import raise_errors
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats, Integers
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.reader import Diagnostics, Row, Table

_DAY: Final = 1440
_WEEK: Final = 7 * _DAY
_ENGLISH: Final = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
_GERMAN: Final = ("montag", "dienstag", "mittwoch", "donnerstag", "freitag", "samstag", "sonntag")
_DAY_NUMBERS: Final = {
    name[:length]: number
    for names in (_ENGLISH, _GERMAN)
    for number, name in enumerate(names)
    for length in range(2, len(name) + 1)
}
_GROUPS: Final = {
    **dict.fromkeys(("", "all", "daily", "every day", "täglich"), "mon-sun"),
    **dict.fromkeys(("weekday", "weekdays", "workday", "workdays", "working days"), "mon-fri"),
    **dict.fromkeys(("weekend", "weekends", "wochenende"), "sat-sun"),
}
_CLOCK: Final = re.compile(r"(\d\d?)(?::([0-5]\d)(?::00)?)?")


def parse_weekdays(text: str) -> frozenset[int] | None:
    """Return the days, from 0 for Monday, in a text such as ``Mon-Wed, Sat``; else ``None``."""
    days: set[int] = set()
    for part in re.split(r"[,;/+&]", text.casefold().replace(".", "")):
        spans = re.sub(r"\s*(?:[-–]|\bto\b|\bbis\b)\s*", "-", _GROUPS.get(part.strip(), part))
        for span in spans.split():
            ends = [_DAY_NUMBERS.get(name, -1) for name in span.split("-")]
            if -1 in ends or len(ends) > 2:
                return None
            days |= {(ends[0] + step) % 7 for step in range((ends[-1] - ends[0]) % 7 + 1)}
    return frozenset(days)


def schedule_values(
    table: Table,
    headers: Mapping[str, str],
    values: Floats,
    horizon: Horizon,
    diagnostics: Diagnostics,
) -> Floats:
    """Return the mean of each column in each interval, for ``values`` of shape (columns, rows).

    ``headers`` names the column ``days`` and, if the table has them, ``time``, ``end`` and
    ``date``. A row holds from its time until the next row, or until its end. Of two rows for one
    time, the one for fewer days applies. The rows with one date replace all earlier ones.

    Raises
    ------
    InputError
        If a cell is invalid, two rows contradict each other, or no row covers some time.
    """
    times = horizon.local_times()
    dates = np.array([time.toordinal() for time in times])
    starts = np.array([time.weekday() * _DAY + 60 * time.hour + time.minute for time in times])
    minutes = (starts[:, None] + np.arange(horizon.interval_minutes)) % _WEEK
    valid_from = [_valid_from(table, row, headers.get("date"), diagnostics) for row in table.rows]
    rows = np.full(minutes.shape, -1)
    for first in sorted(set(valid_from)):
        version = [index for index, own in enumerate(valid_from) if own == first]
        week = _rows_by_minute(table, headers, version, diagnostics)
        rows[dates >= first] = week[minutes[dates >= first]]
    raise_errors(diagnostics)
    if (rows < 0).any():
        when = times[int((rows < 0).any(axis=1).argmax())]
        problem = f"has no price for {when:%A, %Y-%m-%d %H:%M}"
        diagnostics.add_error(table.file, problem, "add a row that covers it")
        raise_errors(diagnostics)
    return np.array([column[rows].mean(axis=1) for column in values])


def _valid_from(table: Table, row: Row, header: str | None, diagnostics: Diagnostics) -> int:
    if header is None or not row.cells[header]:
        return 0
    days = {moment.toordinal() for moment in parse_time(row.cells[header], date.min) if moment}
    if len(days) != 1 or days == {date.min.toordinal()}:
        problem = f"is {row.cells[header]!r}, which is not one definite date"
        diagnostics.add_error(table.cell_location(row.line, header), problem, "write 2026-06-15")
    return min(days, default=0)


def _minute(table: Table, row: Row, header: str | None, diagnostics: Diagnostics) -> int:
    if header is None:
        return 0
    match = _CLOCK.fullmatch(row.cells[header] or "0")
    minute = 60 * int(match[1]) + int(match[2] or 0) if match else -1
    if not 0 <= minute <= _DAY:
        problem = f"is {row.cells[header]!r}, but a time of day is needed beside weekdays"
        advice = "write it as 07:00, and put a date from which the row holds in a column date"
        diagnostics.add_error(table.cell_location(row.line, header), problem, advice)
    return max(minute, 0)


def _rows_by_minute(
    table: Table, headers: Mapping[str, str], indices: Sequence[int], diagnostics: Diagnostics
) -> Integers:
    """Return the row that holds in each minute of the week, or -1."""
    week, sizes = np.full(_WEEK, -1), np.full(_WEEK, np.inf)
    spans = []
    for index in indices:
        row = table.rows[index]
        days = parse_weekdays(row.cells[headers["days"]])
        if not days:
            where = table.cell_location(row.line, headers["days"])
            advice = "write days such as Mon-Fri or Sat, Sun"
            diagnostics.add_error(where, f"is {row.cells[headers['days']]!r}", advice)
            continue
        start, end = (_minute(table, row, headers.get(r), diagnostics) for r in ("time", "end"))
        length = ((end - start) % _DAY or _DAY) if "end" in headers else 1
        covered = (np.array(sorted(days))[:, None] * _DAY + start + np.arange(length)) % _WEEK
        spans.append((covered.size, index, covered.ravel()))
    for size, index, covered in sorted(spans, key=lambda span: (-span[0], span[1])):
        if len(clashes := covered[sizes[covered] == size]):
            problem = f"holds at the same time as row {table.rows[week[clashes[0]]].line}"
            where = f"{table.file} row {table.rows[index].line}"
            diagnostics.add_error(where, problem, "give each day and time one row")
        week[covered], sizes[covered] = index, size
    changes = np.flatnonzero(week >= 0)
    if "end" in headers or not len(changes):
        return week
    # Before the week's first change, index -1 selects its last one.
    held: Integers = week[changes[np.searchsorted(changes, np.arange(_WEEK), side="right") - 1]]
    if "time" not in headers:
        held[week[np.arange(_WEEK) // _DAY * _DAY] < 0] = -1
    return held
