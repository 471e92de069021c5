"""Rows of a table put onto the intervals of a horizon, whether they have numbers or times.

A row begins at a moment and holds until the next one. Where that is longer than an interval, the
row holds for several; where it is shorter, an interval gets the mean of its rows.
"""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats, Integers
from veilgrid.scenario.timestamps import Unplaced, daily, minutes_of
from veilgrid.tables.reader import Notes, Table, likewise, number, several

ROW_COLUMNS: Final = ("interval", "date", "time", "end")
"""Columns that may say which interval a row is."""
COUNTED_MINUTES: Final = (1, 5, 10, 15, 20, 30, 60)
"""Lengths that rows may have if they are only counted; with times, any length will do."""
MANY: Final = 12
"""Rows from which a table that has one only where something changes looks like one with gaps."""
_NUMBERED: Final = re.compile(r"^(?:h|hour|stunde|q|pt)\s*(\d+)$", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Placed:
    """Which rows of a table hold for which interval.

    Attributes
    ----------
    rows : (interval, row of the interval)
        Positions in the table; an interval gets the mean of its rows.
    minutes
        For which a row holds.
    lines : (interval,)
        In which row of the file an interval stands first.
    """

    rows: Integers = field(repr=False)
    minutes: float
    lines: tuple[int, ...] = field(repr=False)

    @classmethod
    def of(cls, table: Table, rows: Integers, minutes: float) -> "Placed":
        """Place rows, (interval, row of the interval), of a table."""
        return cls(rows, minutes, tuple(table.rows[row].line for row in rows[:, 0]))


def placed(table: Table, horizon: Horizon, notes: Notes, *, is_held: bool = False) -> Placed | None:
    """Find the rows of each interval; ``None`` if that is not possible, which is noted.

    What ``is_held`` may have a row only where it changes.
    """
    column, texts = _labels(table)
    numbers = [number(_NUMBERED.sub(r"\1", text))[0] for text in texts]
    is_counted = column == "interval" and 2 * np.isfinite(numbers).sum() >= len(numbers)
    if not column and len(table.rows) in (1, horizon.interval_count):
        rows = np.arange(horizon.interval_count) % len(table.rows)
        how = "holds throughout" if len(table.rows) == 1 else "has a row an interval, in order"
        notes.remark(table.file, f"says no times: it {how}")
        return Placed.of(table, rows[:, np.newaxis], float(horizon.interval_minutes))
    if not column:
        problem = "is missing: nothing says which interval a row is"
        advice = "number the intervals from 0, or give their times"
        notes.fault(f"{table.file} row 1, column interval", problem, advice)
        return None
    highest = max(filter(np.isfinite, numbers), default=0.0)
    if is_counted and highest < 1e9:  # beyond are seconds since 1970
        return _counted(table, numbers, horizon, notes)
    if not texts:
        notes.fault(table.file, "holds no rows", "give every interval one row")
        return None
    if is_held and len(texts) < min(MANY, horizon.interval_count):
        found = _held(table, texts, horizon, notes)
        if found is not None:
            return found
    return _dated(table, column, texts, horizon, notes)


def _held(table: Table, texts: Sequence[str], horizon: Horizon, notes: Notes) -> Placed | None:
    """Let a few rows with times of the day, unevenly spaced, each hold until the next one."""
    each_day = daily(texts, horizon)
    if each_day is None or each_day.are_ends:
        return None
    begins, at, _ = each_day
    if len(np.unique(np.diff(np.sort(begins)))) < min(2, len(texts)):
        return None
    order = np.argsort(begins)
    starts = np.arange(horizon.interval_count) * horizon.interval_minutes
    rows = at[order][np.searchsorted(begins[order], starts + 1e-6) - 1]
    notes.remark(table.file, f"has {len(texts)} rows: each holds until the next one, every day")
    return Placed.of(table, rows[:, np.newaxis], float(horizon.interval_minutes))


def _labels(table: Table) -> tuple[str, list[str]]:
    """Return the column that says which interval a row is, and its cells."""
    there = [name for name in ROW_COLUMNS if name in table.header]
    column = there[0] if there else ""
    texts = [row.cells[column] for row in table.rows] if column else []
    if column == "date" and "time" in there:
        times = [row.cells["time"] for row in table.rows]
        texts = [f"{day} {time}" for day, time in zip(texts, times, strict=True)]
    return column, texts


def _counted(table: Table, numbers: list[float], horizon: Horizon, notes: Notes) -> Placed | None:
    """Place rows by number; too few or many that count without a gap are longer or shorter."""
    length, low = float(horizon.interval_minutes), 0
    each = horizon.minutes / max(len(numbers), 1)
    if each in (length, *COUNTED_MINUTES):
        if sorted(numbers) == list(range(len(numbers))):
            length = each
        elif numbers == list(range(1, len(numbers) + 1)):
            length, low = each, 1
    if low:
        notes.remark(f"{table.file} column interval", "is counted from 1")
    last = low + round(horizon.minutes / length) - 1
    seen: dict[int, int] = {}
    before = len(notes.findings)
    for position, (row, value) in enumerate(zip(table.rows, numbers, strict=True)):
        here = table.at(row.line, "interval")
        if not np.isfinite(value) or value != int(value) or value < 0:
            problem = number(row.cells["interval"])[1]
            notes.fault(here, problem or f"is {value:g}, must be 0, 1, 2 ...")
        elif int(value) in seen:
            other = table.rows[seen[int(value)]].line
            notes.fault(here, f"interval {int(value)} is already in row {other}")
        elif value > last:
            notes.fault(here, f"is {int(value)}, the last interval is {last}", "count from 0")
        else:
            seen[int(value)] = position
    begins = (np.array(list(seen), np.float64) - low) * length
    found = _covering(table.file, begins, length, horizon, notes, str)
    if found is None or len(notes.findings) > before:
        return None
    return Placed.of(table, np.array(list(seen.values()))[found], length)


def _dated(
    table: Table, column: str, texts: Sequence[str], horizon: Horizon, notes: Notes
) -> Placed | None:
    """Place rows by time; a file may be longer than the horizon."""
    begins, at = minutes_of(texts, horizon), np.arange(len(texts))
    each_day = None
    if isinstance(begins, Unplaced) or not _is_whole(begins, horizon):
        each_day = daily(texts, horizon, are_ends=column == "end")
    if each_day is not None:
        begins, at, are_ends = each_day
        how = "up to" if are_ends else "from"
        problem = f"has times without a date: a row holds {how} its time on every day"
        notes.remark(f"{table.file} column {column}", problem)
    if isinstance(begins, Unplaced):
        here = table.at(table.rows[begins.positions[0]].line, column)
        notes.fault(here, begins.problem + likewise(len(begins.positions) - 1), begins.advice)
        return None
    length = _length(begins, horizon)
    if each_day is None and (column == "end" or _are_ends(begins, length, horizon)):
        begins = begins - length
        if column != "end":
            notes.remark(f"{table.file} column {column}", "is read as when intervals end")
    inside = np.flatnonzero((begins > -length) & (begins < horizon.minutes))
    first: dict[float, int] = {}
    for position in inside.tolist():
        other = first.setdefault(begins[position], position)
        if other != position:
            here = table.at(table.rows[at[position]].line, column)
            problem = f"{texts[at[position]]} is already in row {table.rows[at[other]].line}"
            notes.fault(here, problem, "an interval has one row")
            return None
    if not len(inside):
        about = (horizon.local_time(time / horizon.interval_minutes) for time in (begins[0], 0))
        theirs, ours = (f"{time:%Y-%m-%d}" for time in about)
        advice = "correct start in scenario.toml, or the dates"
        notes.fault(table.file, f"is about {theirs}, the scenario begins on {ours}", advice)
        return None
    outside = len(texts) - len(np.unique(at[inside]))
    if outside and len(at) == len(texts):
        notes.remark(table.file, f"{outside} of {len(texts)} rows lie outside the horizon")

    def named(interval: int) -> str:
        return horizon.local_time(interval).isoformat(" ", "minutes")

    found = _covering(table.file, begins[inside], length, horizon, notes, named)
    return None if found is None else Placed.of(table, at[inside[found]], length)


def _length(begins: Floats, horizon: Horizon) -> float:
    """Return for how many minutes a row holds: what most often lies between two."""
    steps = Counter(np.diff(np.unique(begins)).tolist()).most_common(1)
    return steps[0][0] if steps else float(horizon.interval_minutes)


def _is_whole(times: Floats, horizon: Horizon) -> bool:
    """Whether times, be they beginnings or ends, reach over the horizon without a gap."""
    length, known = _length(times, horizon), np.unique(times)
    begin, end = known[0], known[-1] + length
    if begin == length:
        begin, end = begin - length, end - length
    is_dense = bool((np.diff(known) <= length).all())
    return is_dense and begin <= 0.0 and end >= horizon.minutes


def _are_ends(times: Floats, length: float, horizon: Horizon) -> bool:
    """Whether times are ends of intervals: as beginnings, they would lack the first one.

    A file that is longer than the horizon tells by the midnight at its end.
    """
    first, last = float(times.min()), float(times.max())
    may_be_begins = first <= 0.0 and last + length >= horizon.minutes
    may_be_ends = first - length <= 0.0 and last >= horizon.minutes
    if not (may_be_begins and may_be_ends):
        return may_be_ends
    clocks = [horizon.local_time(time / horizon.interval_minutes) for time in (first, last)]
    return [f"{clock:%H:%M}" == "00:00" for clock in clocks] == [False, True]


def _covering(
    file: str,
    begins: Floats,
    length: float,
    horizon: Horizon,
    notes: Notes,
    named: Callable[[int], str],
) -> Integers | None:
    """Return which of some rows hold for each interval, (interval, row), by place in ``begins``.

    ``named`` tells an interval as the file does.
    """
    step, count = horizon.interval_minutes, horizon.interval_count
    each = max(1, round(step / length))
    wanted = np.arange(count)[:, np.newaxis] * step + np.arange(each) * length
    order = np.argsort(begins)
    place = np.searchsorted(begins[order], wanted + 1e-6) - 1
    since = wanted - np.append(begins[order], -np.inf)[place]
    is_there = (since < length - 1e-6).all(axis=1)
    if (length % step and step % length) or (since[is_there] % min(step, length) > 1e-6).any():
        problem = f"has a row every {length:g} minutes; intervals of {step} minutes do not fit them"
        notes.fault(file, problem, "correct start and interval_minutes in scenario.toml")
        return None
    if not is_there.all():
        absent = several(map(named, np.flatnonzero(~is_there).tolist()))
        problem = f"{is_there.sum()} of {count} intervals are there, missing: {absent}"
        advice = "give every interval one row, or correct interval_count in scenario.toml"
        notes.fault(file, problem, advice)
        return None
    if length > step:
        notes.remark(
            file, f"has a row every {length:g} minutes, held for {length / step:g} intervals"
        )
    elif length < step:
        notes.remark(file, f"has {each} rows an interval, which gets their mean")
    return order[place]


def read_values(
    table: Table,
    where: Placed | None,
    columns: Sequence[str],
    notes: Notes,
    rule: Callable[[float], str] = lambda value: "",  # noqa: ARG005 - no rule by default
) -> Floats | None:
    """Read columns of a table by interval, (column, interval); ``None`` if anything was noted.

    ``rule`` says what is wrong with a value, empty if nothing is. Without places all rows are
    looked at for faults.
    """
    before = len(notes.findings)
    used = range(len(table.rows)) if where is None else np.unique(where.rows).tolist()
    values = np.zeros((len(columns), len(table.rows)))
    for index, column in enumerate(columns):
        faults: dict[str, list[tuple[int, str]]] = {}
        for position in used:
            row = table.rows[position]
            value, problem = number(row.cells[column])
            values[index, position] = value
            problem = problem or rule(value)
            if problem:
                faults.setdefault(problem.rpartition(",")[2], []).append((row.line, problem))
        for group in faults.values():
            line, problem = group[0]
            more = likewise(len(group) - 1, "of this column")
            notes.fault(table.at(line, column), problem + more)
    if where is None or len(notes.findings) > before:
        return None
    return np.asarray(values[:, where.rows].mean(axis=2))
