"""Plan the rest of a day again: what has been stays, batteries hold what was measured."""

import math
from collections.abc import Mapping
from dataclasses import replace
from datetime import datetime, time, timedelta
from typing import Any, Final

import numpy as np

from veilgrid.deploy.day_files import last_plan, measured_in
from veilgrid.deploy.settings import Settings
from veilgrid.grid.day import Day
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site

_STORED: Final = ("stored energy", "stored heat")


def with_past(settings: Settings, day: Day, base_mva: float) -> Day:
    """Fix what this process's own sites have done up to the turn; whole days stay as they are.

    A site without an earlier plan of the day is taken to have followed its fallback so far.
    """
    turn = settings.turn
    if turn is None or not turn.since or settings.me.role != "site":
        return day
    kept = {site["site"]: site["kept"] for site in last_plan(settings, turn.day, turn)}
    measured = measured_in(settings.data_folder)
    count = begun(day.horizon, turn.since)

    def so_far(site: Site) -> Mapping[str, Any]:
        fallback = {"x": site.uncontrolled, "load_p": site.load_p, "load_q": site.load_q}
        return kept.get(str(site.name), fallback)  # type: ignore[no-any-return]

    sites = tuple(
        fixed(site, so_far(site), count, measured, base_mva)
        if str(site.name) in settings.me.buses
        else site
        for site in day.sites
    )
    return replace(day, sites=sites)


def begun(horizon: Horizon, since: str) -> int:
    """Return how many intervals have begun before a local time of day; those are past."""
    start = horizon.local_time(0)
    now = datetime.combine(start.date(), time.fromisoformat(since), horizon.zone)
    now += timedelta(days=now.time() < start.time())
    hours = (now.timestamp() - start.timestamp()) / 3600
    return min(math.ceil(hours / horizon.hours - 1e-9), horizon.interval_count)


def fixed(
    site: Site, kept: Mapping[str, Any], count: int, measured: Mapping[str, float], base_mva: float
) -> Site:
    """Return a site whose first intervals are as they were planned.

    Parameters
    ----------
    site
        As its owner's files have it.
    kept
        ``x`` (variable,), ``load_p`` and ``load_q`` (interval,) of the plan so far, per-unit.
    count
        So many intervals are past.
    measured
        What batteries and heat stores hold now, MWh, by device; others hold what was planned.
    base_mva
        Of per-unit numbers.
    """
    x = np.asarray(kept["x"])
    if x.shape != site.lower.shape or not count:
        return site
    past = np.zeros(x.shape, dtype=bool)
    for span in site.spans:
        past[span.start : span.start + count] = True
    lower, upper = np.where(past, x, site.lower), np.where(past, x, site.upper)
    held = site.matrix @ np.where(past, x, 0.0)
    is_past = np.asarray((abs(site.matrix) @ ~past) == 0.0)
    row_lower = np.where(is_past, np.minimum(site.row_lower, held), site.row_lower)
    row_upper = np.where(is_past, np.maximum(site.row_upper, held), site.row_upper)
    energy = {span.device: span.start for span in site.spans if span.group == "energy"}
    first = 0
    for device, what, length in site.row_names:
        if what in _STORED and device in measured and count < length:
            # What was measured differs from the plan: the next interval begins with it.
            last = energy[device] + count - 1
            more = (x[last] - measured[device] / base_mva) * site.matrix[first + count, last]
            row_lower[first + count] += more
            row_upper[first + count] += more
        first += length

    def load(name: str) -> Floats:
        return np.concatenate([kept[name][:count], getattr(site, name)[count:]])

    # A grid rule binds only what is still to come.
    is_ahead = np.arange(site.interval_count) >= count
    conditions = tuple(
        rule._replace(bound=np.where(is_ahead, rule.bound, row_upper[rule.row :][: len(is_ahead)]))
        for rule in site.conditions
    )
    usual = np.where(past, x, site.uncontrolled)
    return replace(
        site,
        lower=lower,
        upper=upper,
        row_lower=row_lower,
        row_upper=row_upper,
        conditions=conditions,
        uncontrolled=usual,
        load_p=load("load_p"),
        load_q=load("load_q"),
    )
