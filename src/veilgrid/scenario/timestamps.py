"""Parse dates and times in the forms that people, meters and markets use."""

import re
from datetime import UTC, date, datetime, timedelta, timezone
from functools import lru_cache
from typing import Final

from veilgrid.grid.horizon import Horizon

_DATE: Final = (
    r"(?P<year>\d{4})(?P<s>[-/.])(?P<month>\d\d?)(?P=s)(?P<day>\d\d?)"
    r"|(?P<year2>\d{4})(?P<month2>\d\d)(?P<day2>\d\d)"
    r"|(?P<first>\d\d?)(?P<mark>[-/.])(?P<second>\d\d?)(?P=mark)(?P<year3>\d{4}|\d\d)"
)
_CLOCK: Final = (
    r"(?P<hour>\d\d?)(?:[:.h]?(?P<minute>\d\d)(?:[:.]?(?P<seconds>\d\d)(?:[.,]\d+)?)?)?"
    r"(?:\s*(?P<half>[ap])\.?m\.?)?(?:\s*(?:Uhr|h))?"
)
_OFFSETS: Final = {
    **{"Z": 0, "UTC": 0, "GMT": 0, "WET": 0, "WEST": 1, "BST": 1, "MEZ": 1, "CET": 1},
    **{"MESZ": 2, "CEST": 2, "EET": 2, "EEST": 3, "EDT": -4, "EST": -5, "PDT": -7, "PST": -8},
    **{"CDT": -5, "MDT": -6, "MST": -7, "AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13},
}
_OFFSET: Final = rf"(?:[A-Z]{{3,4}}(?=[+-]))?(?P<zone>{'|'.join(_OFFSETS)}|[+-]\d\d(?::?\d\d)?)"
_TIME: Final = re.compile(
    rf"(?:[^\W\d]{{2,}}\.?,?\s+)?(?:{_DATE})"
    rf"(?:(?:\s*[T,:_\s]\s*|(?<=\d{{8}})(?=\d{{4}})){_CLOCK}(?:\s*\(?{_OFFSET}\)?)?)?",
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
_ZONE_NAME: Final = re.compile(r"(?<=[+-]\d{4}) (\([^()]*\)|[A-Z]{3,4})$|\[\w+/\w+\]$")
"""The name that JavaScript, Go and Java write after an offset."""
_SERIAL_DATE: Final = re.compile(r"[34]\d{4}([.,]\d+)?")
"""Spreadsheet serial dates of the years 1982 to 2036."""
_UNIX_TIME: Final = re.compile(r"1\d{9}(\d{3})?")
_DATE_PARTS: Final = ("year", "month", "day")
_DAY: Final = timedelta(days=1)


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
