"""Detection of a table's time columns and of the time zone that a file states."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import date, datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.cells import NumberedRow
from veilgrid.tables.encoding import fold_name

TIME_COLUMNS: Final[tuple[str, ...]] = ("interval", "date", "time", "end")
"""The roles of time columns: a row's interval number, date, start time and end time."""
TIME_ALIASES: Final = {
    "interval": (
        *("period", "hour", "quarter", "slot", "mtu", "stunde", "viertelstunde", "intervall"),
        *("hora", "uur", "settlement period", "hour ending"),
    ),
    "date": ("day", "datum", "tag", "fecha", "delivery day"),
    "time": (
        *("timestamp", "datetime", "date time", "start", "start time", "begin", "from", "utc"),
        *("local time", "valid from", "delivery start", "zeit", "uhrzeit", "zeitstempel"),
        *("zeitpunkt", "datum uhrzeit", "datum zeit", "von", "beginn", "datum von", "date von"),
        "anfang",
    ),
    "end": ("end time", "to", "until", "valid to", "ende", "bis", "datum bis", "date bis"),
}
"""Common names of those columns. Others are recognised by their cells."""
_ROLE_OF: Final = {
    fold_name(name): role for role, names in TIME_ALIASES.items() for name in (role, *names)
}
NUMBERED_ROW_MINUTES: Final = (1, 5, 10, 15, 20, 30, 60)
"""Lengths that numbered rows may have; rows with times may have any length."""
_START: Final = re.compile(
    r"\b(start\w*|begin\w*|from|von|van|od|anfang|ab|d[ée]but|mtu|alku\w*)\b"
)
_END: Final = re.compile(r"\b(end|ends|ending|endtime|ende|eind\w*|to|until|till|bis|tot|do|fin)\b")
_METADATA_TIME: Final = re.compile(r"creat|updat|issu|publish|modif|fetch|retriev|intraday")
_DURATION: Final = re.compile(r"PT(\d+[HMS])+")
_DATE_ONLY: Final = re.compile(r"[^:]*|.*[T ]00:00(:00(\.0+)?)?Z?|.* 12:00 ?AM")
_WITH_OFFSET: Final = r"\d{4}-.*:\d\d(Z|[+-]\d\d:\d\d)"
_REGIONS: Final = {
    "Europe/Berlin": "CET CEST MEZ MESZ",
    "Europe/Helsinki": "EET EEST",
    "Europe/Lisbon": "WET WEST",
    "Europe/London": "BST",
    "America/New_York": "ET EDT EPT",
    "America/Chicago": "CDT CPT",
    "America/Denver": "MDT",
    "America/Los_Angeles": "PDT PPT",
    "Australia/Sydney": "AEDT",
}
"""Abbreviations that files use for the local time of a region, including its summer time."""
_REGION_OF: Final = {name: zone for zone, names in _REGIONS.items() for name in names.split()}
_FIXED_HOURS: Final = {
    **{"UTC": 0, "GMT": 0, "ZULU": 0, "EST": -5, "MST": -7, "PST": -8},
    **{"AEST": 10, "AWST": 8, "JST": 9},
}
_OFFSET: Final = re.compile(
    r"(?:UTC|GMT|\(|^)\s*([+-])\s*(\d\d?)(?::?(\d\d))?(?!\d)", re.IGNORECASE
)
_UNKNOWN_ZONE: Final = re.compile(r"[(\[]\s*([A-Z]{1,3}[SD]T)\s*[)\]]")
_ZONE_LABEL: Final = re.compile(r"time.?zone|zeitzone|tijdzone|\btz\b|\btimes?\b|zeit", re.I)


@dataclass(frozen=True, slots=True)
class TimeColumns:
    """The time columns of a table.

    Attributes
    ----------
    positions
        Position of the column for each role of :data:`TIME_COLUMNS` that the table has.
    redundant
        Positions of further columns with times or durations.
    rivals
        Those of them that also state when a row applies, unless the settings have chosen.
    has_start_times
        True if the header identifies the times as start times.
    """

    positions: Mapping[str, int] = field(default_factory=dict)
    redundant: frozenset[int] = frozenset()
    rivals: Sequence[int] = ()
    has_start_times: bool = False


def split_words(label: str) -> str:
    """Return a header as lower-case words: ``PeriodEnd`` becomes ``period end``."""
    return re.sub(r"[\W_]+", " ", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", label)).casefold().strip()


def is_time(text: str) -> bool:
    """Return whether a cell is a date or a time, and could not be an ordinary number."""
    is_number = re.fullmatch(r"[\d.,]+", text) and text.count(".") < 2
    if is_number and not re.fullmatch(r"1\d{9}(\d{3})?|20\d\d[01]\d[0-3]\d(\d{4})?", text):
        return False
    return parse_time(text, date(2000, 1, 1)) != (None, None)


def find_time_columns(
    header: Sequence[str],
    sample: Sequence[NumberedRow],
    reserved: Collection[int],
    configured: Mapping[str, int],
) -> TimeColumns:
    """Assign roles to columns by their names and their cells.

    The columns in ``reserved`` hold data or are ignored, and are not considered. ``configured`` has
    the roles that the settings give; if there are any, no others are assigned.
    """
    candidates: dict[str, list[int]] = {}
    redundant = set()
    for position, label in enumerate(header):
        cells = [row[position] for _, row in sample if position < len(row) and row[position]]
        if position in reserved:
            continue
        if cells and all(_DURATION.fullmatch(cell) for cell in cells):
            redundant.add(position)
        elif role := _detect_role(label, cells, is_first=position == 0):
            candidates.setdefault(role, []).append(position)
            redundant.add(position)
    positions = dict(configured) or _choose_columns(candidates, header, sample)
    label = header[positions["time"]] if "time" in positions else ""
    has_start_times = "time" in configured or "end" in candidates or names_start(label)
    rivals = [] if configured else [*candidates.get("time", ()), *candidates.get("end", ())]
    others = frozenset(redundant - {*positions.values()})
    return TimeColumns(positions, others, rivals, has_start_times)


def names_start(label: str) -> bool:
    """Return whether a header has a word such as ``start``."""
    return bool(_START.search(split_words(label)))


def role_of_header(label: str) -> str:
    """Return the role that a header names, apart from a time zone; empty if it names none."""
    bare = re.sub(r"[(\[].*|\b(utc|gmt|local)\b.*", "", label.replace("_", " "), flags=re.I)
    return _ROLE_OF.get(fold_name(label)) or _ROLE_OF.get(fold_name(bare), "")


def _detect_role(label: str, cells: Sequence[str], *, is_first: bool) -> str:
    words = split_words(label)
    role_by_name = role_of_header(label)
    if label in ("interval", "end") or 2 * sum(map(is_time, cells)) <= len(cells):
        return role_by_name if cells or label in TIME_COLUMNS or is_first else ""
    is_numeric = all(cell.isdigit() for cell in cells)
    # The number of a meter may look like a Unix time, but does not advance.
    is_code = is_numeric and len(cells[0]) in (10, 13) and 4 * len({*cells}) <= len(cells)
    is_named = role_by_name or re.search("time|date|unix|epoch|start|end", words)
    if is_numeric and not is_named and (is_code or not is_first):
        return ""
    if _METADATA_TIME.search(words) and not is_first and "last" not in words:
        return "other"
    is_date = all(_DATE_ONLY.fullmatch(cell) and len(cell) != 13 for cell in cells)
    is_date = is_date and not (is_numeric and len(cells[0]) > 8) and role_by_name != "interval"
    if _END.search(words) and not _START.search(words):
        return "end date" if is_date else "end"
    return "date" if is_date and (role_by_name != "time" or cells[0][-1:].isdigit()) else "time"


def _choose_columns(
    candidates: Mapping[str, Sequence[int]], header: Sequence[str], sample: Sequence[NumberedRow]
) -> dict[str, int]:
    """Choose one column for each role. Among several, times in UTC are the least ambiguous."""

    def is_coarse(position: int) -> bool:
        """Return whether one time stands in many rows, as that of a revision does."""
        first = [row[position] for _, row in sample[:20] if position < len(row)]
        return 4 * len({*first}) <= len(first)

    def all_match(position: int, pattern: str) -> bool:
        texts = [row[position] for _, row in sample[:20] if position < len(row)]
        return all(re.fullmatch(pattern, text) for text in texts)

    # Start times with an offset say more than a time of day beside them, whose zone is unknown.
    times = candidates.get("time", ())
    if any(
        names_start(header[i]) and all_match(i, _WITH_OFFSET) and not is_coarse(i) for i in times
    ):
        dated = [i for i in times if not all_match(i, r"\d\d?(:\d\d){1,2}")]
        candidates = {**candidates, "time": dated or times}
    position_by_role = {
        role: min(
            positions,
            key=lambda position: (
                header[position] != role,
                role != "date" and is_coarse(position),
                "utc" not in header[position].lower(),
                position,
            ),
        )
        for role, positions in candidates.items()
    }

    def cells(role: str) -> list[str]:
        return [
            row[position_by_role[role]] for _, row in sample if position_by_role[role] < len(row)
        ]

    def has_dates(role: str) -> bool:
        first, second = (parse_time(cells(role)[0], date(year, 1, 1)) for year in (2000, 2001))
        return first == second

    if (
        "date" in position_by_role
        and len(candidates["date"]) > 1
        and "time" not in position_by_role
    ):
        position_by_role["date"] = candidates["date"][0]
    time_role = next(
        (role for role in ("time", "end") if role in position_by_role and cells(role)), None
    )
    if time_role and has_dates(time_role):
        position_by_role.pop("date", None)
    elif time_role == "end" and "end date" in position_by_role:
        position_by_role["date"] = position_by_role["end date"]
    elif time_role == "time":
        position_by_role.pop("end", None)
    if (
        time_role
        and "interval" in position_by_role
        and header[position_by_role["interval"]] != "interval"
    ):
        del position_by_role["interval"]
    return {role: position for role, position in position_by_role.items() if role in TIME_COLUMNS}


def parse_zone(text: str) -> tzinfo | None:
    """Return the time zone that a header, a title or a setting names, if it names one."""
    for name in re.findall(r"[A-Z][a-z]+/[A-Z][A-Za-z_/-]+", text):
        try:
            return ZoneInfo(name)
        except (ZoneInfoNotFoundError, ValueError, OSError):
            continue
    offset = _OFFSET.search(text.replace("−", "-"))
    if offset and int(offset[2]) <= 14:
        shift = timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0))
        return timezone(-shift if offset[1] == "-" else shift)
    words = [
        token for token in split_words(text).upper().split() if len(token) > 2 or token in text
    ]
    for token in words:
        if token in _REGION_OF:
            return ZoneInfo(_REGION_OF[token])
    hours = [_FIXED_HOURS[token] for token in words if token in _FIXED_HOURS]
    return timezone(timedelta(hours=hours[0])) if hours else None


def unknown_zone(label: str) -> str:
    """Return an abbreviation in a header that looks like a time zone but has no single meaning."""
    match = _UNKNOWN_ZONE.search(label)
    return match[1] if match and parse_zone(label) is None else ""


def zone_of_file(
    titles: Sequence[NumberedRow], header: Sequence[str], sample: Sequence[NumberedRow]
) -> tzinfo | None:
    """Return the time zone that a title row or a column of time zones names."""
    texts = [" ".join(cells) for _, cells in titles]
    texts = [text for text in texts if _ZONE_LABEL.search(text)]
    for position, label in enumerate(header):
        if fold_name(label) in ("timezone", "tz", "zeitzone"):
            texts += [cells[position] for _, cells in sample[:1] if position < len(cells)]
    return next(filter(None, map(parse_zone, texts)), None)


def in_time_zone(horizon: Horizon, zone: tzinfo | None) -> Horizon:
    """Return the same intervals with the wall clock of another zone."""
    if zone is None:
        return horizon
    start = datetime.fromisoformat(horizon.start).astimezone(zone)
    return replace(horizon, start=start.isoformat(), time_zone=getattr(zone, "key", ""))
