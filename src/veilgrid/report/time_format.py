"""When an interval begins, as people say it."""

from veilgrid.grid.horizon import Horizon


def clock(horizon: Horizon, interval: int) -> str:
    """Return the local time of an interval's start.

    With the date if the horizon has more than one, and with the offset if the clocks change
    within it: then 02:00 can come twice.
    """
    moment = horizon.local_time(interval)
    first, last = horizon.local_time(0), horizon.local_time(horizon.interval_count - 1)
    date = f"{moment:%Y-%m-%d} " if first.date() != last.date() else ""
    is_changed = first.utcoffset() != last.utcoffset()
    return date + moment.isoformat()[11:16] + (moment.isoformat()[19:] if is_changed else "")
