"""Plan the rest of a day again: what has been stays, batteries hold what was measured."""

import math
from collections.abc import Mapping
from dataclasses import replace
from datetime import time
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

    Without an earlier plan of the day everything is planned as if it began.
    """
    turn = settings.turn
    if turn is None or not turn.since or settings.me.role != "site":
        return day
    kept = {site["site"]: site["kept"] for site in last_plan(settings, turn.day, turn)}
    measured = measured_in(settings.data_folder)
    count = begun(day.horizon, turn.since)
    sites = tuple(
        fixed(site, kept[str(site.name)], count, measured, base_mva)
        if str(site.name) in kept and str(site.name) in settings.me.buses
        else site
        for site in day.sites
    )
    return replace(day, sites=sites)


def begun(horizon: Horizon, since: str) -> int:
    """Return how many intervals have begun before a local time of day; those are past."""
    start, now = (time.fromisoformat(text) for text in (horizon.start[11:16], since))
    minutes = (now.hour - start.hour) * 60 + now.minute - start.minute
    return min(math.ceil(minutes % 1440 / 60 / horizon.hours - 1e-9), horizon.interval_count)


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

    usual = np.where(past, x, site.uncontrolled)
    return replace(
        site,
        lower=lower,
        upper=upper,
        row_lower=row_lower,
        row_upper=row_upper,
        uncontrolled=usual,
        load_p=load("load_p"),
        load_q=load("load_q"),
    )
