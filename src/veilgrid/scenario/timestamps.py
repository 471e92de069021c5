"""Parse dates and times in the forms that people, meters and markets use."""

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats, Integers

_DATE: Final = (
    r"(?P<year>\d{4})(?P<s>[-/.])(?P<month>\d\d?)(?P=s)(?P<day>\d\d?)"
    r"|(?P<year2>\d{4})(?P<month2>\d\d)(?P<day2>\d\d)"
    r"|(?P<first>\d\d?)(?P<mark>[-/.])(?P<second>\d\d?)(?P=mark)(?P<year3>\d{4}|\d\d)"
)
_CLOCK: Final = (
    r"(?P<hour>\d\d?)[:.h]?(?P<minute>\d\d)(?:[:.]?(?P<seconds>\d\d)(?:[.,]\d+)?)?"
    r"(?:\s*(?P<half>[ap])\.?m\.?)?(?:\s*(?:Uhr|h))?"
)
_OFFSETS: Final = {
    **{"Z": 0, "UTC": 0, "GMT": 0, "WET": 0, "WEST": 1, "BST": 1, "MEZ": 1, "CET": 1},
    **{"MESZ": 2, "CEST": 2, "EET": 2, "EEST": 3, "EDT": -4, "EST": -5, "PDT": -7, "PST": -8},
}
_OFFSET: Final = rf"(?:[A-Z]{{3,4}}(?=[+-]))?(?P<zone>{'|'.join(_OFFSETS)}|[+-]\d\d(?::?\d\d)?)"
_TIME: Final = re.compile(
    rf"(?:[^\W\d]{{2,}}\.?,?\s+)?(?:{_DATE})(?:\s*[T,\s]\s*{_CLOCK}(?:\s*\(?{_OFFSET}\)?)?)?",
    re.IGNORECASE,
)
_TIME_OF_DAY: Final = re.compile(rf"{_CLOCK}(?:\s*\(?{_OFFSET}\)?)?", re.IGNORECASE)
_HOUR: Final = re.compile(r"(\d\d?)\s*(?:h|Uhr|([ap]\.?m\.?))", re.IGNORECASE)
_RANGE: Final = re.compile(
    r"(?P<long>.+?)\s+(?:-|–|—|bis|to|until)\s+\S.*|(?P<short>\d\d?:\d\d)\s*[-–]\s*\d\d?:\d\d"
)
_MONTHS: Final = {
    name: month
    for month, names in enumerate(
        (
            *(("jan", "jän"), ("feb",), ("mar", "mär", "mrz"), ("apr",), ("may", "mai"), ("jun",)),
            *(("jul",), ("aug",), ("sep",), ("oct", "okt"), ("nov",), ("dec", "dez")),
        ),
        start=1,
    )
    for name in names
}
"""First letters of the months in English and German."""
_DAY_AND_NAME: Final = re.compile(
    r"(\d\d?)(?:\.|st|nd|rd|th)?[ /-]*([^\W\d]{3,9})\.?[ ,/-]*(\d{4}|\d\d)\b"
)
_NAME_AND_DAY: Final = re.compile(r"\b([^\W\d]{3,9})\.? (\d\d?)(?:st|nd|rd|th)?,? (\d{4})\b")
_ZONE_NAME: Final = re.compile(r"(?<=[+-]\d{4}) \([^()]*\)$")
"""The name that JavaScript writes after an offset."""
_SERIAL_DATE: Final = re.compile(r"[34]\d{4}([.,]\d+)?")
"""Spreadsheet serial dates of the years 1982 to 2036."""
_UNIX_TIME: Final = re.compile(r"1\d{9}(\d{3})?")
_DATE_PARTS: Final = ("year", "month", "day")
_DAY: Final = timedelta(days=1)


FORMAT_ADVICE: Final = "write times as 2026-05-04 00:15"
OFFSET_ADVICE: Final = "write times with their offset, as 2026-05-04T00:15+02:00"


@dataclass(frozen=True, slots=True)
class TimestampProblem:
    """An error that prevents timestamps from being aligned with a horizon.

    It is returned, not raised. ``positions`` holds the indices of the affected rows within the
    column.
    """

    positions: Sequence[int]
    problem: str
    advice: str = FORMAT_ADVICE


def parse_times(texts: Sequence[str], horizon: Horizon) -> tuple[Floats, list[TimestampProblem]]:
    """Return the minutes from the start of the horizon to each time, and the errors.

    An invalid time is NaN. Times without an offset are in the horizon's time zone. The
    two passes of the hour that is repeated in autumn are told apart by the order of the rows.
    """
    first, end = horizon.local_time(0).date(), horizon.local_time(horizon.interval_count).date()
    interpretations = [parse_time(text, first) for text in texts]
    valid = [index for index, pair in enumerate(interpretations) if pair != (None, None)]
    minutes, errors = np.full(len(texts), np.nan), []
    if invalid := [index for index, pair in enumerate(interpretations) if pair == (None, None)]:
        text = texts[invalid[0]]
        errors.append(
            TimestampProblem(invalid, f"is {text[:40]!r}, a time is needed" if text else "is empty")
        )
    if not valid:
        return minutes, errors
    orders = [
        [time for index in valid if (time := interpretations[index][order])] for order in (0, 1)
    ]
    orders = [times for times in orders if len(times) == len(valid)]
    if not orders:
        problem = "has the day first in some rows and the month first in others"
        return minutes, [TimestampProblem(range(len(texts)), problem)]

    def plausibility(times: Sequence[datetime]) -> tuple[int, int]:
        """Prefer the date order with consecutive days, then that with more rows in the horizon."""
        days = [time.date() for time in times]
        return -(max(days) - min(days)).days, sum(first <= day <= end for day in days)

    times = max(orders, key=plausibility)
    text = texts[valid[0]]
    if times[0].tzinfo is None and parse_time(text, first) != parse_time(text, first + _DAY):
        times = _with_day_rollover(times)
    minutes[valid], dst_errors = _minutes_since_start(times, horizon)
    errors += [
        replace(error, positions=[valid[index] for index in error.positions])
        for error in dst_errors
    ]
    return _without_jitter(minutes), errors


def _without_jitter(minutes: Floats) -> Floats:
    """Round times to whole minutes if rows are minutes apart, to remove a logger's delay."""
    steps = np.diff(np.unique(minutes[np.isfinite(minutes)]))
    return np.round(minutes) if len(steps) and steps.min() >= 2.0 else minutes


def _with_day_rollover(times: Sequence[datetime]) -> list[datetime]:
    """Advance the date wherever times without a date decrease by more than half a day."""
    days, dated = 0, list(times[:1])
    for before, time in pairwise(times):
        days += before - time > timedelta(hours=12)
        dated.append(time + timedelta(days=days))
    return dated


class DailyTimes(NamedTuple):
    """Times without a date on every day of a horizon.

    Attributes
    ----------
    begins
        The start of each occurrence, in minutes after the start of the horizon.
    rows
        The index of the text that each occurrence comes from.
    are_ends
        True if the texts are end times. ``begins`` holds start times in either case.
    """

    begins: Floats
    rows: Integers
    are_ends: bool


def repeat_daily(
    texts: Sequence[str], horizon: Horizon, *, are_ends: bool = False
) -> DailyTimes | None:
    """Repeat times without a date on every day of a horizon, or return ``None`` if impossible.

    A time that daylight saving skips does not occur on that day, and a repeated one occurs twice.
    Times that end at midnight but do not begin there are read as end times.
    """
    first, end = (horizon.local_time(index).date() for index in (0, horizon.interval_count))
    local_times: list[datetime] = []
    for text in texts:
        time = parse_time(text, first)[0]
        if time is None or time.tzinfo is not None or time == parse_time(text, end + _DAY)[0]:
            return None
        local_times.append(time)
    if len({local_time.time() for local_time in local_times}) < len(local_times):
        return None
    local_times = _with_day_rollover(local_times)
    if len(local_times) > 1:
        are_ends |= (
            local_times[0].hour + local_times[0].minute > 0
            and local_times[-1] == local_times[0].replace(hour=0, minute=0) + _DAY
        )
        local_times = [
            local_time - are_ends * (local_times[1] - local_times[0]) for local_time in local_times
        ]
    start, zone = datetime.fromisoformat(horizon.start), horizon.zone
    occurrences = [
        ((moment - start).total_seconds() / 60.0, index)
        for day in range(-1, (end - first).days + 2)
        for index, local_time in enumerate(local_times)
        for moment in _local_instants(local_time + day * _DAY, zone)
    ]
    begins, rows = zip(*occurrences, strict=True)
    return DailyTimes(np.array(begins), np.array(rows), are_ends)


def _local_instants(local_time: datetime, zone: tzinfo) -> list[datetime]:
    """Return the instants at which a zone's clock shows a time: one, or none or two at DST."""
    early, late = (local_time.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1))
    return [early] if early == late else [early, late] if early < late else []


def interval_at(text: str, horizon: Horizon, earliest: int = 0) -> int | str:
    """Return the interval that starts at a time, or a message that explains why none does.

    A time without a date means its first occurrence from interval ``earliest`` on, even if that is
    beyond the horizon.
    """
    first = horizon.local_time(0).date()
    time, other = (parse_time(text, day)[0] for day in (first, first + _DAY))
    if time is None:
        return f"is {text[:40]!r}, the number of an interval or a time is needed"
    start, step = datetime.fromisoformat(horizon.start), timedelta(minutes=horizon.interval_minutes)
    while True:
        moment = time if time.tzinfo else time.replace(tzinfo=horizon.zone)
        interval, remainder = divmod(moment.astimezone(UTC) - start, step)
        if time == other or interval >= earliest:
            break
        time += _DAY
    if remainder:
        before, following = (f"{horizon.local_time(interval + index):%H:%M}" for index in (0, 1))
        return f"is {text}, intervals begin at {before} and {following}"
    return interval


def _minutes_since_start(
    times: Sequence[datetime], horizon: Horizon
) -> tuple[Floats, list[TimestampProblem]]:
    start, zone = datetime.fromisoformat(horizon.start), horizon.zone
    minutes, seen = np.zeros(len(times)), Counter[datetime]()
    ambiguous: list[int] = []
    skipped: list[int] = []
    direction = -1 if times[-1].replace(tzinfo=None) < times[0].replace(tzinfo=None) else 1
    for index in range(len(times))[::direction]:
        moment = times[index]
        if moment.tzinfo is None:
            moments = _local_instants(moment, zone)
            if len(moments) > 1:
                ambiguous.append(index)
                seen[moment] += 1
            elif not moments:
                skipped.append(index)
            moment = moments[seen[moment] > 1] if moments else moment.replace(tzinfo=zone)
        minutes[index] = (moment - start).total_seconds() / 60.0
    errors = []
    # 02:00 may stand for the moment at which clocks jump to 03:00, unless 03:00 has a row too.
    others = np.delete(minutes, skipped)
    if skipped := sorted(
        index for index in skipped if times[index].minute or minutes[index] in others
    ):
        problem = f"is {times[skipped[0]]}, which daylight saving skips in {horizon.time_zone}"
        errors.append(TimestampProblem(skipped, problem, OFFSET_ADVICE))
    ordinary = np.delete(minutes, [*ambiguous, *skipped])[::direction]
    ordinary = ordinary[(ordinary >= 0.0) & (ordinary <= horizon.minutes)]
    ambiguous = [index for index in ambiguous if 0.0 <= minutes[index] <= horizon.minutes]
    if any(seen[times[index]] > 1 for index in ambiguous) and bool((np.diff(ordinary) < 0.0).any()):
        problem = f"is {times[ambiguous[0]]}, which occurs twice that day, and rows are unsorted"
        errors.append(TimestampProblem(ambiguous, problem, OFFSET_ADVICE))
    for error in errors:
        minutes[list(error.positions)] = np.nan
    return minutes, errors


ParsedTime = datetime | None


@lru_cache(maxsize=1 << 16)  # The meters of a table in long form share their times.
def parse_time(text: str, day: date) -> tuple[ParsedTime, ParsedTime]:
    """Parse a time both day-first and month-first. An invalid result is ``None``.

    The two results differ only if the text is ambiguous, as 05/04/2026 is. A range is read as its
    start. A time without an offset is local time, and one without a date falls on ``day``.
    """
    span = _RANGE.fullmatch(text)
    if span is not None:
        text = span["long"] or span["short"]
    if any(letter.isalpha() for letter in text):
        text = _replace_month_name(_ZONE_NAME.sub("", text))
    if _SERIAL_DATE.fullmatch(text):
        minutes = round(float(text.replace(",", ".")) * 1440.0)
        moment = datetime(1899, 12, 30) + timedelta(minutes=minutes)  # noqa: DTZ001
        return moment, moment
    if _UNIX_TIME.fullmatch(text):
        moment = datetime.fromtimestamp(int(text[:10]), UTC)
        return moment, moment
    match = _TIME.fullmatch(text)
    if match is None:
        hour = _HOUR.fullmatch(text)
        text = f"{hour[1]}:00 {hour[2] or ''}".strip() if hour else text
        clock_match = _TIME_OF_DAY.fullmatch(text) if ":" in text else None
        parsed = (
            None
            if clock_match is None
            else _build_datetime(clock_match, day.year, day.month, day.day)
        )
        return parsed, parsed
    if match["first"] is None:
        year, month, day_ = (int(match[part] or match[f"{part}2"]) for part in _DATE_PARTS)
        parsed = _build_datetime(match, year, month, day_)
        return parsed, parsed
    first, second, year = (int(match[part]) for part in ("first", "second", "year3"))
    year += 2000 * (year < 100)
    day_first = _build_datetime(match, year, second, first)
    return day_first, day_first if match["mark"] == "." else _build_datetime(
        match, year, first, second
    )


def _replace_month_name(text: str) -> str:
    """Rewrite a date that has a month name in ISO 8601. Other texts are returned unchanged."""
    for pattern, order in ((_DAY_AND_NAME, (3, 2, 1)), (_NAME_AND_DAY, (3, 1, 2))):
        match = pattern.search(text)
        month = _MONTHS.get(match[order[1]][:3].casefold()) if match else None
        if match and month:
            year = int(match[order[0]])
            date_ = f"{year + 2000 * (year < 100)}-{month:02}-{match[order[2]]}"
            return text[: match.start()] + date_ + text[match.end() :]
    return text


def _build_datetime(match: "re.Match[str]", year: int, month: int, day: int) -> ParsedTime:
    hour, minute, seconds = (int(match[part] or 0) for part in ("hour", "minute", "seconds"))
    if match["half"]:
        hour = hour % 12 + 12 * (match["half"].lower() == "p")
    is_end_of_day = (hour, minute, seconds) == (24, 0, 0)
    try:
        moment = datetime(year, month, day, hour % 24 if is_end_of_day else hour, minute, seconds)  # noqa: DTZ001
        return moment.replace(tzinfo=_zone(match["zone"])) + timedelta(days=is_end_of_day)
    except (ValueError, OverflowError):
        return None


def _zone(text: str | None) -> timezone | None:
    if text is None:
        return None
    if text.upper() in _OFFSETS:
        return timezone(timedelta(hours=_OFFSETS[text.upper()]))
    sign = -1 if text[0] == "-" else 1
    return timezone(sign * timedelta(hours=int(text[1:3]), minutes=int(text[3:].strip(":") or 0)))
