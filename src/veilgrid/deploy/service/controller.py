"""The real-time controller of a site process: from meter readings and live sums to set-points.

It runs :mod:`veilgrid.control.realtime`, as a backtest does. A site with fresh readings follows
the live sums, or its own meter while there are none. Without fresh readings it keeps the plan.
"""

import json
import logging
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NamedTuple

import numpy as np

from veilgrid.backtesting.planning import site_terms
from veilgrid.control.model import SiteModel, site_model
from veilgrid.control.policy import Policy, SiteTerms, day_ahead_contribution, make_policy
from veilgrid.control.realtime import (
    Offer,
    SiteState,
    clearing_position,
    follow,
    make_offer,
    self_consume,
)
from veilgrid.deploy.daily.bulletin import Bulletin
from veilgrid.deploy.daily.store import load_record
from veilgrid.deploy.day_files import forecast_errors_in, plan_files
from veilgrid.deploy.devices.mqtt_topics import LiveSetpoint, unique_labels
from veilgrid.deploy.service.meters import MeterHistory, MeterReading, parse_reading
from veilgrid.deploy.settings import Settings
from veilgrid.forecast.profiles import HISTORY_DAYS
from veilgrid.grid.network import Floats
from veilgrid.pki import write_private
from veilgrid.scenario.folders import open_scenario

READING_AGE_MAX_S: Final = 15.0
SUM_AGE_MAX_S: Final = 6.0
SUMS: Final = "sums"
_PRICE_TOLERANCE: Final = 0.02
"""A site's price beyond the tariff by this share of its level shows that a network limit binds."""
_log = logging.getLogger("veilgrid.node")


class Summand(NamedTuple):
    """A private input to a sum, and the function that takes the result."""

    values: Floats
    on_sum: Callable[[Floats], None]


@dataclass(kw_only=True)
class _Site:
    """One site on one planned day; the policy is computed when it is first needed."""

    model: SiteModel
    plan: Floats
    errors: Floats
    terms: SiteTerms
    policy: Policy | None = None


@dataclass(kw_only=True)
class _Day:
    """One plan of the process's sites, and the community's day-ahead sums once they are known."""

    slug: str
    start_s: float
    end_s: float
    hours: float
    unit_kw: float
    buses: dict[str, str]
    sites: dict[str, _Site] = field(default_factory=dict)
    sums: Floats | None = None
    has_contributed: bool = False

    def contribution(self, site: _Site) -> Floats:
        return day_ahead_contribution(site.model, site.plan, site.errors, self.hours)

    def policy(self, site: _Site) -> Policy:
        policy = site.policy
        if policy is None:
            sums = self.sums
            total = self.contribution(site) if sums is None else sums
            policy = make_policy(site.model, site.plan, site.errors, total, site.terms, self.hours)
            site.policy = policy if sums is self.sums else None
        return policy


class Controller:
    """Turns readings into set-points. One thread calls :meth:`step`; any may call the rest.

    Attributes
    ----------
    changed
        Is set when a reading or a sum has arrived, so that a step is worthwhile.
    """

    def __init__(self, settings: Settings, clock: Callable[[], float]) -> None:
        self._settings, self._clock = settings, clock
        self.history, self.changed = MeterHistory(settings), threading.Event()
        self._days: dict[tuple[Path, int], _Day] = {}
        self._readings: dict[str, tuple[float, MeterReading]] = {}
        self._offers: tuple[float, dict[str, Offer]] = 0.0, {}
        self._cleared: tuple[float, Mapping[str, Offer], float] = 0.0, {}, 0.0
        self._setpoints: dict[str, LiveSetpoint] = {}
        self._modes: dict[str, str] = {}

    def take_reading(self, label: str, payload: bytes) -> str:
        """Take a live reading of the site with a topic label; return why it is rejected, if so."""
        now_s, days = self._clock(), list(self._days.values())
        day = self._day_at(now_s) or (days[-1] if days else None)
        if day is None or (bus := day.buses.get(label)) is None:
            return "is ignored until the site has a plan"
        try:
            reading = parse_reading(payload)
        except ValueError as error:
            return str(error)
        if problem := _mismatch(day.sites[bus].model, reading, day.unit_kw):
            return problem
        self._readings[bus] = now_s, reading
        self.changed.set()
        self.history.add(bus, reading, now_s)
        return ""

    def setpoints(self) -> dict[str, LiveSetpoint]:
        """Return the live set-points that are still valid, by device."""
        now_s = self._clock()
        return {name: one for name, one in self._setpoints.items() if one.until.timestamp() > now_s}

    def live_summand(self) -> Summand | None:
        """Return the sum of the present offers of this process's sites, if there are any."""
        made_s, offers = self._offers
        if not offers or self._clock() - made_s > SUM_AGE_MAX_S:
            return None

        def on_sum(sums: Floats) -> None:
            self._cleared = made_s, offers, clearing_position(sums)
            self.changed.set()

        return Summand(np.sum([offer.demands for offer in offers.values()], axis=0), on_sum)

    def unsummed_plans(self) -> dict[str, int]:
        """Return the length of the summand of each current plan that has not been submitted."""
        return {
            day.slug: (HISTORY_DAYS + 1) * len(next(iter(day.sites.values())).model.load_p)
            for day in self._days.values()
            if not day.has_contributed and day.end_s > self._clock()
        }

    def take_day_summand(self, slug: str) -> Summand | None:
        """Return the summand of a plan's day-ahead sums, but only once, even across restarts."""
        day = next((day for day in self._days.values() if day.slug == slug), None)
        if day is None or day.has_contributed:
            return None
        path = self._sums_path(slug)
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_private(path, b"null")
        day.has_contributed = True

        def on_sum(sums: Floats) -> None:
            day.sums = sums
            for site in day.sites.values():
                site.policy = None
            write_private(path, json.dumps(sums.tolist()).encode())
            _log.info("%s: the community's day-ahead sums have arrived", slug)

        return Summand(np.sum([*map(day.contribution, day.sites.values())], axis=0), on_sum)

    def step(self) -> None:
        """Load new plans, and compute the offer and the set-points of each site with readings."""
        self._load_plans()
        now_s, offers, setpoints = self._clock(), dict[str, Offer](), dict[str, LiveSetpoint]()
        day, modes = self._day_at(now_s), dict.fromkeys(self._modes, "plan")
        for bus, (read_s, reading) in list(self._readings.items()):
            if day is None or bus not in day.sites or now_s - read_s > READING_AGE_MAX_S:
                continue
            site = day.sites[bus]
            if _mismatch(site.model, reading, day.unit_kw):  # A new day has other devices.
                continue
            position = (now_s - day.start_s) / (3600 * day.hours)
            t, remaining = int(position), max(1.0 - position % 1.0, 1e-3)
            policy, model = day.policy(site), _measured(site.model, t, reading, day.unit_kw)
            stored = [reading.devices[store.device].kwh for store in model.stores]
            state = SiteState(np.array(stored, float) / day.unit_kw)
            offer = offers[bus] = make_offer(policy, model, t, state, remaining)
            summed_s, summed, cleared = self._cleared
            if bus in summed and now_s - summed_s <= SUM_AGE_MAX_S:
                modes[bus] = "live"
                x = follow(
                    policy, model, t, state, offer, cleared, summed=summed[bus], remaining=remaining
                )
            else:
                modes[bus] = "self-consumption"
                x = self_consume(model, t, state, policy.terms, policy, remaining)
            until_s = min(read_s + READING_AGE_MAX_S, day.end_s)
            setpoints |= _by_device(model, t, x * day.unit_kw, reading, modes[bus], until_s)
        self._offers, self._setpoints = (now_s, offers), setpoints
        for bus in [bus for bus, mode in modes.items() if mode != self._modes.get(bus)]:
            _log.info("the control mode of %s is now %s", bus, modes[bus])
        self._modes = modes
        self.history.save_if_due(now_s)

    def _day_at(self, now_s: float) -> _Day | None:
        return next((day for day in self._days.values() if day.start_s <= now_s < day.end_s), None)

    def _sums_path(self, slug: str) -> Path:
        return self._settings.state_folder / SUMS / f"{slug}.json"

    def _load_plans(self) -> None:
        days: dict[tuple[Path, int], _Day] = {}
        for plan, data in list(plan_files(self._settings).values())[-2:]:
            key = plan, plan.stat().st_mtime_ns
            day = self._days.get(key) or self._load(plan, data)
            days |= {key: day} if day.sites else {}
        self._days = days

    def _load(self, plan: Path, data: Path) -> _Day:
        scenario, entries = open_scenario(data), json.loads(plan.read_bytes())
        horizon, base_mva, model_day = scenario.horizon, scenario.network.base_mva, scenario.day()
        names = [str(site.name) for site in model_day.sites]
        labels = dict(zip(names, unique_labels(names), strict=True))
        day = _Day(
            slug=plan.stem,
            start_s=horizon.local_time(0).timestamp(),
            end_s=horizon.local_time(horizon.interval_count).timestamp(),
            hours=horizon.hours,
            unit_kw=1e3 * base_mva,
            buses={labels[entry["site"]]: entry["site"] for entry in entries},
        )
        errors, terms = forecast_errors_in(data), site_terms(scenario, model_day)
        bulletin = load_record(self._settings, plan.stem, Bulletin)
        limit_mw = np.inf if bulletin is None else np.array(bulletin.inputs.limit_mw)
        for entry in entries:
            bus, index = entry["site"], names.index(entry["site"])
            model = site_model(model_day.sites[index], scenario.devices, base_mva)
            x = model.by_group(np.array(entry["kept"]["x"]))
            price = np.array(entry.get("price", scenario.buy)) * horizon.hours * base_mva
            day.sites[bus] = _Site(
                model=model,
                plan=x,
                errors=errors.get(bus, np.zeros((HISTORY_DAYS, horizon.interval_count))),
                terms=_within_plan(terms[index], model.net_demand(x)[0], price, limit_mw),
            )
        if (path := self._sums_path(plan.stem)).exists():
            sums = json.loads(path.read_bytes())
            day.has_contributed, day.sums = True, None if sums is None else np.array(sums)
        return day


def _within_plan(terms: SiteTerms, planned: Floats, price: Floats, limit_mw: Any) -> SiteTerms:
    """Limit a site's net demand in the intervals in which the network may be at a limit.

    While the operator publishes a limit, the site stays between zero and its plan. Where its price
    shows congestion, it may not move beyond its plan in the congested direction.
    """
    is_limited = np.isfinite(limit_mw)
    lower = np.where(is_limited, np.minimum(planned, 0.0), -np.inf)
    upper = np.where(is_limited, np.maximum(planned, 0.0), np.inf)
    margin = _PRICE_TOLERANCE * np.abs([terms.buy, terms.sell]).max()
    upper = np.where(price > terms.buy + margin, planned, upper)
    lower = np.where(price < np.minimum(terms.sell, terms.buy) - margin, planned, lower)
    lower, upper = (np.clip(limit, terms.lower, terms.upper) for limit in (lower, upper))
    return replace(terms, lower=lower, upper=upper)


def _mismatch(model: SiteModel, reading: MeterReading, unit_kw: float) -> str:
    """Return why a reading does not describe the planned devices; empty if it does."""
    planned = {span.device for span in model.spans}
    if planned != reading.devices.keys():
        return f"must list exactly the site's planned devices: {', '.join(sorted(planned))}"
    for store in model.stores:
        stored_kwh, most_kwh = reading.devices[store.device].kwh, store.upper.max() * unit_kw
        if stored_kwh is None:
            return f"lacks kwh for {store.device}"
        if stored_kwh > 1.01 * most_kwh and not store.has_window:
            return f"has {stored_kwh:g} kWh for {store.device}, which holds {most_kwh:g} at most"
    return ""


def _measured(model: SiteModel, t: int, reading: MeterReading, unit_kw: float) -> SiteModel:
    """Return the model with the measured load and available generation in one interval."""
    load, lower, upper = model.load_p.copy(), model.lower.copy(), model.upper.copy()
    load[t] = reading.load_kw / unit_kw
    for group in model.renewable:
        device, total = reading.devices[model.spans[group].device], model.upper[group].sum()
        must_run = model.lower[group].sum() / total if total > 0.0 else 0.0
        if device.available_kw is None:
            lower[group, t] = upper[group, t] = max(device.kw, 0.0) / unit_kw
        else:
            upper[group, t] = device.available_kw / unit_kw
            lower[group, t] = must_run * upper[group, t]
    return replace(model, load_p=load, lower=lower, upper=upper)


def _by_device(
    model: SiteModel, t: int, x_kw: Floats, reading: MeterReading, mode: str, until_s: float
) -> dict[str, LiveSetpoint]:
    """Return each device's feed-in.

    A generator that does not report its available power controls itself, because a limit at its
    present output would never rise again.
    """
    powers = dict.fromkeys(reading.devices, 0.0)
    for span, power in zip(model.spans, -model.demand_p[:, t] * x_kw, strict=True):
        powers[span.device] += float(power)
    renewable = [model.spans[group].device for group in model.renewable]
    free = {name for name in renewable if reading.devices[name].available_kw is None}
    until = datetime.fromtimestamp(int(until_s), UTC)
    return {
        name: LiveSetpoint("local" if name in free else mode, round(power, 4) + 0.0, until)
        for name, power in powers.items()
    }
