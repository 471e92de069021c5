"""The schedule of planning runs: one at each day's gate closure, and re-plans during the day.

All processes derive the same run from the membership file, if their clocks agree to the minute.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from typing import Final, Protocol
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from veilgrid.errors import Finding

_TIME: Final = re.compile(r"([01]\d|2[0-3]):[0-5]\d")


class Times(Protocol):
    """The schedule keys of :class:`~veilgrid.deploy.settings.DeploymentFile`."""

    @property
    def closes(self) -> str:
        """The local time of gate closure."""
        ...

    @property
    def zone(self) -> str:
        """The time zone of all local times."""
        ...

    @property
    def replans(self) -> tuple[str, ...]:
        """The local times at which the rest of the day is planned again."""
        ...

    @property
    def deviation_price(self) -> float:
        """The price of each MWh by which a meter deviates from the plan."""
        ...


@dataclass(frozen=True, slots=True, order=True)
class Turn:
    """One planning run.

    Attributes
    ----------
    begins_s : seconds since 1970
        The gate closure: the time at which the sites' data are read.
    day
        The day that is planned, such as 2026-06-01.
    since
        For a re-plan, the local time from which it applies, such as 14:00; otherwise empty.
    """

    begins_s: float
    day: str
    since: str = ""

    @property
    def name(self) -> str:
        """The name of the run in journals and logs."""
        return f"{self.day} from {self.since}" if self.since else self.day

    @property
    def slug(self) -> str:
        """The ID of the run in file names and messages, such as 2026-06-01-1400."""
        return self.name.replace(" from ", "-").replace(":", "")


def findings(times: Times, where: str) -> Iterator[Finding]:
    """Yield the errors in the schedule keys and the deviation price of a membership file."""
    if not 0 <= times.deviation_price < float("inf"):
        problem = f"is {times.deviation_price}"
        yield Finding(f"{where}, key deviation_price", problem, "0 or more, for each MWh")
    for key, texts in (("closes", (times.closes,)), ("replans", times.replans)):
        for text in texts:
            if text and not _TIME.fullmatch(text):
                yield Finding(
                    f"{where}, key {key}", f"{text!r} is not a time of day", "such as 12:00"
                )
    if times.replans and not times.closes:
        yield Finding(f"{where}, key replans", "needs closes", "such as 12:00")
    try:
        ZoneInfo(times.zone)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        advice = "for example Europe/Berlin"
        yield Finding(f"{where}, key zone", f"{times.zone!r} is not a time zone", advice)


def present(times: Times, now_s: float) -> Turn:
    """Return the run that has begun most recently."""
    return max(run for run in _runs_around(times, now_s) if run.begins_s <= now_s)


def following(times: Times, turn: Turn) -> Turn:
    """Return the run that follows another."""
    return min(run for run in _runs_around(times, turn.begins_s) if run > turn)


def day_before(day: str) -> str:
    """Return the day before, in the same form."""
    return (date.fromisoformat(day) - timedelta(days=1)).isoformat()


def _runs_around(times: Times, now_s: float) -> Iterator[Turn]:
    """Yield all runs within a few days of a time."""
    zone = ZoneInfo(times.zone)
    today = datetime.fromtimestamp(now_s, UTC).astimezone(zone).date()
    for day_offset in range(-2, 4):
        day = today + timedelta(days=day_offset)
        previous_day = day - timedelta(days=1)
        yield Turn(_timestamp(previous_day, times.closes, zone), day.isoformat())
        for replan_from in times.replans:
            yield Turn(_timestamp(day, replan_from, zone), day.isoformat(), replan_from)


def _timestamp(day: date, text: str, zone: ZoneInfo) -> float:
    return datetime.combine(day, time.fromisoformat(text), zone).timestamp()
