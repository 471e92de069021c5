"""Build the horizon of a scenario from its settings: start, time zone and length."""

import re
from datetime import UTC, date, datetime, timedelta
from typing import Any, Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.settings import FILE, TEXTS
from veilgrid.scenario.timestamps import times_of
from veilgrid.tables.diagnostics import Notes, meant

CHANGING_ZONES: Final = (
    *("Europe/Berlin", "Europe/London", "Europe/Helsinki"),
    *("America/New_York", "America/Chicago", "America/Denver", "America/Los_Angeles"),
    *("America/Halifax", "America/St_Johns", "America/Anchorage", "America/Santiago"),
    *("Australia/Sydney", "Australia/Adelaide", "Pacific/Auckland"),
)
"""One zone for each way in which clocks change where many people live."""
_CENTRAL_EUROPE: Final = re.compile("mez|mesz|cest")
_DAY: Final = timedelta(days=1)


def horizon_of(settings: dict[str, Any], notes: Notes) -> Horizon | None:
    """Return the horizon, or ``None`` if the settings have errors."""
    zone = _zone(settings, notes)
    if zone is None and "time_zone" in settings:
        return None
    start = _start(settings["start"], zone, notes) if "start" in settings else None
    minutes = settings.get("interval_minutes")
    if start is None or minutes is None:
        return None
    count = settings.get("interval_count")
    if count is None:
        count = _intervals_a_day(start, minutes, notes)
    if count is None:
        return None
    end = start.astimezone(UTC) + timedelta(minutes=minutes * count)
    if zone is None:
        zone = _zone_by_length(start, end, notes)
    return Horizon(
        start=start.isoformat(),
        interval_minutes=minutes,
        interval_count=count,
        time_zone=zone.key if zone else "",
    )


def _zone(settings: dict[str, Any], notes: Notes) -> ZoneInfo | None:
    name = settings.get("time_zone")
    if name is None:
        return None
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        pass
    here, known = f"{FILE} key time_zone", available_timezones()
    word = _CENTRAL_EUROPE.sub("cet", name.replace(" ", "_").casefold())
    for like in (str.casefold, _city):
        found = [zone for zone in known if like(zone) == word]
        if len(found) == 1:
            notes.remark(here, f"is {name!r}, read as {found[0]}")
            return ZoneInfo(found[0])
    advice = meant(name, known) or TEXTS["time_zone"]
    if re.search(r"[+-]\d", name):
        advice = 'name a place, as "Europe/Berlin"; or write the offset behind start, and no zone'
    notes.fault(here, f"is {name!r}, no such zone is known", advice)
    return None


def _city(zone: str) -> str:
    """Return the city of a zone. Etc/GMT+2 is left out, because its sign is counter-intuitive."""
    return "" if zone.startswith("Etc/") else zone.rpartition("/")[2].casefold()


def _start(text: str, zone: ZoneInfo | None, notes: Notes) -> datetime | None:
    """Read the start as a moment in its zone or with its offset."""
    here = f"{FILE} key start"
    first, second = times_of(text, date.max)
    if first is None and second is None:
        problem = f"is {text[:40]!r}, no such date and time exists"
        notes.fault(here, problem, TEXTS["start"])
    elif first is None or second is None or first != second:
        notes.fault(here, f"is {text!r}, which may be two days", "write 2026-05-04 00:00")
    elif first.tzinfo is not None:
        found = first.astimezone(zone or first.tzinfo)
        if found.replace(tzinfo=None) != first.replace(tzinfo=None):
            notes.remark(here, f"is {text}, when clocks in {zone} show {found:%H:%M}")
        return found
    elif zone is None:
        advice = 'add time_zone, e.g. "Europe/Berlin", or an offset, e.g. +02:00'
        notes.fault(here, f"is {text!r}, a time on clocks that no zone is named for", advice)
    else:
        found = first.replace(tzinfo=zone)
        if found.astimezone(UTC).astimezone(zone).replace(tzinfo=None) == first:
            return found
        notes.fault(here, f"is {text!r}, which the clocks leave out in {zone}")
    return None


def _intervals_a_day(start: datetime, minutes: int, notes: Notes) -> int | None:
    """Return how many intervals there are until clocks show the time of the start again."""
    length = (start + _DAY).astimezone(UTC) - start.astimezone(UTC)
    count, rest = divmod(length, timedelta(minutes=minutes))
    if rest:
        problem = f"is missing, and intervals of {minutes} minutes do not fill a day"
        notes.fault(f"{FILE} key interval_count", problem)
        return None
    return count


def _zone_by_length(start: datetime, end: datetime, notes: Notes) -> ZoneInfo | None:
    """Find the zone in which a horizon with an offset alone is whole days long.

    25 hours are a day where clocks go back in it, and nowhere else.
    """
    for zone in map(ZoneInfo, CHANGING_ZONES):
        if start.astimezone(zone).utcoffset() != start.utcoffset():
            continue
        if end.astimezone(zone).utcoffset() == start.utcoffset():
            continue
        offset = start.isoformat()[-6:]
        here, advice = f"{FILE} key start", f'time_zone = "{zone}" says it'
        if end.astimezone(zone).time() == start.time():
            problem = (
                f"has the offset {offset} only; clocks are read as in {zone}, where they change"
            )
            notes.remark(here, problem, advice)
            return zone
        if not (end - start) % _DAY:
            problem = f"keeps the offset {offset} throughout, though clocks change in {zone}"
            notes.remark(here, problem, advice)
            return None
    return None
