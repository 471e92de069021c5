"""Find the billing period from the time column of a table of readings."""

from collections import Counter
from collections.abc import Sequence
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from itertools import pairwise
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.time_axis import DST_ZONES
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.reader import Diagnostics, Table, quote_text

_DAY = timedelta(days=1)
_DEFAULT_INTERVAL = timedelta(minutes=15)
_INTERVALS_MAX = 600_000


def time_labels(table: Table) -> tuple[str, list[str]]:
    """Return the column that dates the rows, and each row's date and time as text."""
    columns: list[str] = [name for name in ("date", "time") if name in table.header]
    if not columns:
        columns.extend([name for name in ("end", "interval") if name in table.header][:1])
    if not columns:
        advice = "name it time, and fill it with times such as 2026-06-01T00:15+02:00"
        raise InputError([Finding(table.file, "has no time column", advice)])
    return columns[-1], [" ".join(row.cells[name] for name in columns) for row in table.rows]


def has_offsets(table: Table) -> bool:
    """Return whether the table's first time states its offset from UTC."""
    if not table.rows or not {"date", "time", "end"} & set(table.header):
        return False
    return any(
        moment and moment.tzinfo for moment in parse_time(time_labels(table)[1][0], date.max)
    )


def infer_horizon(
    table: Table,
    zone: str,
    first_day: date | None,
    last_day: date | None,
    diagnostics: Diagnostics,
    *,
    minutes_max: int = 60,
) -> Horizon:
    """Return the intervals that the table spans, or those from the first to the last day.

    The interval length is the most common time between rows, and may be at most ``minutes_max``.

    Raises
    ------
    InputError
        If the times cannot be read or are ambiguous.
    """
    if not table.rows:
        raise InputError([Finding(table.file, "has no rows of readings")])
    column, labels = time_labels(table)
    times = _parse(table, column, labels, first_day)
    time_zone = _named_zone(zone) if zone else _zone_of_offsets(times)
    moments = sorted(
        {(t if t.tzinfo else t.replace(tzinfo=time_zone)).astimezone(UTC) for t in times}
    )
    step_counts = Counter(later - earlier for earlier, later in pairwise(moments))
    step = min(step_counts, key=lambda step: (-step_counts[step], step), default=_DEFAULT_INTERVAL)
    if not step_counts:
        diagnostics.add_warning(
            table.file, "has a single time; its interval is taken to last 15 minutes"
        )
    if step % timedelta(minutes=1) or step > timedelta(minutes=minutes_max):
        problem = f"has a row every {step / timedelta(minutes=1):g} minutes"
        advice = f"billing needs intervals of 1 to {minutes_max} whole minutes"
        raise InputError([Finding(table.file, problem, advice)])
    start, end = moments[0], moments[-1] + step
    at_midnight = [
        moment.astimezone(time_zone).time() == time() for moment in (start - step, end - step)
    ]
    if column == "end" or all(at_midnight):  # The rows are labelled with their intervals' ends.
        start, end = start - step, end - step
    if first_day is not None:
        start = datetime.combine(first_day, time(), time_zone).astimezone(UTC)
    if last_day is not None:
        end = datetime.combine(last_day + _DAY, time(), time_zone).astimezone(UTC)
    count = -((start - end) // step)
    if not 0 < count <= _INTERVALS_MAX or start > moments[-1] or end <= moments[0] - step:
        first, last = (
            f"{moment.astimezone(time_zone):%Y-%m-%d}" for moment in (moments[0], moments[-1])
        )
        problem = f"has readings from {first} to {last}, which do not give a period to bill"
        raise InputError([Finding(table.file, problem, "check the dates, --from and --to")])
    return Horizon(
        start=start.astimezone(time_zone).isoformat(),
        interval_minutes=step // timedelta(minutes=1),
        interval_count=count,
        time_zone=time_zone.key if isinstance(time_zone, ZoneInfo) else "",
    )


def _parse(table: Table, column: str, labels: Sequence[str], day: date | None) -> list[datetime]:
    """Read all times, with the day or the month first, whichever gives consecutive days."""
    pairs = [parse_time(label, day or date.min + _DAY) for label in labels]
    for row, label, pair in zip(table.rows, labels, pairs, strict=True):
        known = pair[0] or pair[1]
        if known is None or known.year == date.min.year:
            advice = "write it as 2026-06-01T00:15+02:00, or date a single day with --from"
            problem = f"is {quote_text(label)}, but a date and a time are needed"
            raise InputError([Finding(table.cell_location(row.line, column), problem, advice)])
    orders = [[t for t in order if t] for order in zip(*pairs, strict=True) if all(order)]
    if len(orders) == 2 and orders[0] != orders[1]:
        spans = [max(t.date() for t in order) - min(t.date() for t in order) for order in orders]
        orders = [order for order, span in zip(orders, spans, strict=True) if span == min(spans)]
        if len(orders) == 2:
            orders = [order for order in orders if order[0].date() == day]
    if not orders:
        problem = (
            f"is {quote_text(labels[0])}; it is not clear whether the day or the month is first"
        )
        where = table.cell_location(table.rows[0].line, column)
        raise InputError([Finding(where, problem, "write dates as 2026-06-01")])
    return orders[0]


def _named_zone(name: str) -> ZoneInfo:
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        problem = f"is {name!r}, which is not a known time zone"
        raise InputError([Finding("--zone", problem, "for example Europe/Vienna")]) from None


def _zone_of_offsets(times: Sequence[datetime]) -> tzinfo:
    """Return the offset that the times state, or a zone that explains how it changes."""
    if len({moment.utcoffset() for moment in times}) > 1 and all(moment.tzinfo for moment in times):
        for zone in map(ZoneInfo, DST_ZONES):
            if all(moment.astimezone(zone).utcoffset() == moment.utcoffset() for moment in times):
                return zone
    return times[0].tzinfo or UTC
