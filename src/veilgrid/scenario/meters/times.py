"""The times of a file's rows. An *instant* is in minutes since 1970 in UTC.

A *wall time* is what a local clock shows, in minutes since the clock showed 1970.
"""

import re
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, tzinfo
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.network import Floats, Integers
from veilgrid.scenario.timestamps import parse_time

DAY: Final = 1440.0
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 - the origin of wall times
_MINUTE: Final = timedelta(minutes=1)
_YEARS: Final = range(1970, 2200)


@dataclass(frozen=True, slots=True)
class Fault:
    """An error that matters only if the time from ``instant`` to ``end`` is in the period.

    If ``instant`` is NaN, it always matters. ``proposal`` is a setting for ``file`` that helps.
    """

    instant: float
    where: str
    problem: str
    advice: str = ""
    end: float = -np.inf
    file: str = ""
    proposal: Mapping[str, object] = field(default_factory=dict)


class TimeParser(dict[str, int]):
    """A parser that remembers its results, because the files of a community share their times."""

    def __init__(self) -> None:
        self._results = array("d")

    def __missing__(self, text: str) -> int:
        pair = [t if t and t.year in _YEARS else None for t in parse_time(text, date(1970, 1, 1))]
        known = pair[0] or pair[1]
        offset = known.utcoffset() if known else None
        self._results.extend(wall_time(moment) if moment else np.nan for moment in pair)
        self._results.append(np.nan if offset is None else offset / _MINUTE)
        index = self[text] = len(self)
        return index

    def parse(self, cells: Sequence[str]) -> tuple[Floats, Floats, Floats]:
        """Return the wall times with the day first and with the month first, and the offsets.

        A time without a date falls on the first day of 1970. What a cell lacks is NaN.
        """
        indices = np.fromiter(map(self.__getitem__, cells), np.int64, len(cells))
        day_first, month_first, offsets = np.array(self._results).reshape(-1, 3)[indices].T
        return day_first, month_first, offsets


def wall_time(moment: datetime) -> float:
    """Return the wall time of a moment."""
    return (moment.replace(tzinfo=None) - _EPOCH) / _MINUTE


def moment_of(instant: float, zone: tzinfo) -> datetime:
    """Return an instant as a time in a zone."""
    return (_EPOCH.replace(tzinfo=UTC) + instant * _MINUTE).astimezone(zone)


def format_instant(instant: float, zone: tzinfo) -> str:
    """Format an instant for a message."""
    return f"{moment_of(instant, zone):%Y-%m-%d %H:%M}"


def is_midnight(instant: float, zone: tzinfo) -> bool:
    """Return whether a day begins at an instant."""
    return wall_time(moment_of(instant, zone)) % DAY == 0


def wall_times(instants: Floats, zone: tzinfo) -> Floats:
    """Return the wall times of instants."""

    def offset(instant: float) -> float:
        return wall_time(moment_of(instant, zone)) - instant

    days, inverse = np.unique(instants // DAY * DAY, return_inverse=True)
    early, late = (np.array([offset(day + shift) for day in days]) for shift in (0, DAY))
    offsets = early[inverse]
    for index in np.flatnonzero((early != late)[inverse]):
        offsets[index] = offset(instants[index])
    return np.asarray(instants + offsets)


def localise(walls: Floats, zone: tzinfo) -> tuple[Floats, NDArray[np.bool_]]:
    """Return the instants of wall times, and which of these daylight saving skips.

    The two passes of a repeated hour are told apart by the order of the times, whether one pass
    follows the other or the two alternate.
    """

    def offset(wall: float, fold: int = 0) -> float:
        moment = (_EPOCH + wall * _MINUTE).replace(tzinfo=zone, fold=fold)
        return (moment.utcoffset() or timedelta()) / _MINUTE

    days, inverse = np.unique(walls // DAY * DAY, return_inverse=True)
    early, late = (np.array([offset(day + shift) for day in days.tolist()]) for shift in (0, DAY))
    offsets, is_skipped = early[inverse], np.zeros(len(walls), bool)
    latest: dict[int, float] = {}
    for index in np.flatnonzero((early != late)[inverse]):
        wall, day = float(walls[index]), int(inverse[index])
        first, second = offset(wall), offset(wall, 1)
        offsets[index], is_skipped[index] = first, first < second
        if first > second:
            previous = latest.get(day, -np.inf)
            offsets[index] = second if wall <= previous else first
            latest[day] = np.inf if wall < previous else wall
    return walls - offsets, is_skipped


def usual_step(instants: Floats) -> float:
    """Return the most common time between distinct instants; 0 if there is only one."""
    steps = np.diff(np.sort(instants))
    values, counts = np.unique(steps[steps > 0], return_counts=True)
    return float(values[counts.argmax()]) if len(values) else 0.0


def choose_date_order(day_first: Floats, month_first: Floats, near: float) -> Floats | None:
    """Return the order that reads more dates, spans fewer days, or includes the day ``near``."""
    if np.array_equal(day_first, month_first, equal_nan=True):
        return day_first

    def rank(walls: Floats) -> tuple[int, float, bool]:
        days = walls[~np.isnan(walls)] // DAY
        return len(days), -float(np.ptp(days)) if len(days) else 0.0, near // DAY in days

    if rank(day_first) == rank(month_first):
        return None
    return max(day_first, month_first, key=rank)


def period_numbers(cells: Sequence[str]) -> Floats:
    """Return the numbers of hours or intervals, such as ``7`` or ``H7``; NaN for other cells."""
    matches = {cell: re.fullmatch(r"(?:[^\W\d]+ ?)?(\d{1,6})(?:\.0)?", cell) for cell in set(cells)}
    numbers = {cell: float(match[1]) if match else np.nan for cell, match in matches.items()}
    return np.array([numbers[cell] for cell in cells])


@dataclass(frozen=True, kw_only=True)
class Axis:
    """Rows in the order of time.

    Attributes
    ----------
    rows
        Their indices in the table.
    instants
        The times that they state.
    step
        The usual length of a row in minutes.
    edge
        ``start`` or ``end``: the edge of its interval that a row's time marks.
    zone
        The zone in which the days of the file begin.
    """

    rows: Integers = field(repr=False)
    instants: Floats = field(repr=False)
    step: float
    edge: str
    zone: tzinfo
