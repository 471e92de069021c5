"""When a deployment plans: each day before its gate closure, and again while it runs.

All processes find the same turn from the same directory and a clock that is right to the minute.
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
    """What a directory says of this; see :class:`~veilgrid.deploy.settings.DeploymentFile`."""

    @property
    def closes(self) -> str:
        """Local time at which gates close."""
        ...

    @property
    def zone(self) -> str:
        """Whose local time."""
        ...

    @property
    def replans(self) -> tuple[str, ...]:
        """Local times at which the rest of the day is planned again."""
        ...

    @property
    def deviation_price(self) -> float:
        """Currency for each MWh beside the plan."""
        ...


@dataclass(frozen=True, slots=True, order=True)
class Turn:
    """One planning of one day.

    Attributes
    ----------
    begins_s : seconds since 1970
        When bids are taken.
    day
        That is planned, as 2026-06-01.
    since
        Local time from which on it is planned again, as 14:00; empty: the whole day, ahead.
    """

    begins_s: float
    day: str
    since: str = ""

    @property
    def name(self) -> str:
        """What journals, files and logs call it."""
        return f"{self.day} from {self.since}" if self.since else self.day

    @property
    def slug(self) -> str:
        """The same for names of files."""
        return self.name.replace(" from ", "-").replace(":", "")


def findings(times: Times, where: str) -> Iterator[Finding]:
    """Yield what is wrong with the times in a directory, and the price of being off the plan."""
    if not 0 <= times.deviation_price < float("inf"):
        problem = f"is {times.deviation_price}"
        yield Finding(f"{where}, key deviation_price", problem, "0 or more, for each MWh")
    for key, texts in (("closes", (times.closes,)), ("replans", times.replans)):
        for text in texts:
            if text and not _TIME.fullmatch(text):
                yield Finding(f"{where}, key {key}", f"{text!r} is no time of day", "as 12:00")
    if times.replans and not times.closes:
        yield Finding(f"{where}, key replans", "needs closes", "as 12:00")
    try:
        ZoneInfo(times.zone)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        advice = "for example Europe/Berlin"
        yield Finding(f"{where}, key zone", f"{times.zone!r} is no time zone", advice)


def present(times: Times, now_s: float) -> Turn:
    """Return the turn that has begun last."""
    return max(one for one in _around(times, now_s) if one.begins_s <= now_s)


def following(times: Times, turn: Turn) -> Turn:
    """Return the turn after another."""
    return min(one for one in _around(times, turn.begins_s) if one > turn)


def day_before(day: str) -> str:
    """Return the day before, in the same form."""
    return (date.fromisoformat(day) - timedelta(days=1)).isoformat()


def _around(times: Times, now_s: float) -> Iterator[Turn]:
    """Yield all turns of a few days."""
    zone = ZoneInfo(times.zone)
    today = datetime.fromtimestamp(now_s, UTC).astimezone(zone).date()
    for ahead in range(-2, 4):
        day = today + timedelta(days=ahead)
        eve = day - timedelta(days=1)
        yield Turn(_moment(eve, times.closes, zone), day.isoformat())
        for since in times.replans:
            yield Turn(_moment(day, since, zone), day.isoformat(), since)


def _moment(day: date, text: str, zone: ZoneInfo) -> float:
    return datetime.combine(day, time.fromisoformat(text), zone).timestamp()
