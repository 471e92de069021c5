"""One day's plan of a site process, and the control policies that follow from it."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import numpy as np

from veilgrid.control.envelope import Envelope
from veilgrid.control.model import SiteModel, build_site_model
from veilgrid.control.policy import (
    EnergyCost,
    Policy,
    day_ahead_contribution,
    make_policy,
)
from veilgrid.control.terms import SiteTerms, site_terms
from veilgrid.deploy.daily.messages import DailyInputs
from veilgrid.deploy.daily.store import load_record
from veilgrid.deploy.day_files import read_forecast_errors
from veilgrid.deploy.devices.mqtt_topics import unique_labels
from veilgrid.deploy.devices.site_signals import read_envelopes
from veilgrid.deploy.service.directory import member_buses
from veilgrid.deploy.service.forecasts import LOAD, REACTIVE, error_key
from veilgrid.deploy.settings import Settings
from veilgrid.forecast.profiles import HISTORY_DAYS
from veilgrid.grid.network import Floats
from veilgrid.scenario.folders import open_scenario

_PRICE_TOLERANCE: Final = 0.02
"""A nodal price beyond the tariff by this fraction of the highest price indicates congestion."""


@dataclass(kw_only=True)
class PlannedSite:
    """The model, planned set-points, error samples and terms of one site on one day.

    Attributes
    ----------
    plan
        The planned set-points of the devices.
    errors, load_errors, reactive_errors : (sample, interval), per-unit
        The forecast errors of the net demand, the active load and the reactive load.
    terms
        The prices, and the limits of the connection.
    fallback_limits
        The limits that apply without an operating envelope.
    """

    model: SiteModel
    plan: Floats
    errors: Floats
    load_errors: Floats
    reactive_errors: Floats
    terms: SiteTerms
    fallback_limits: Envelope
    has_forecast: bool


@dataclass(kw_only=True)
class PlannedDay:
    """One plan of the process's sites, and the community's day-ahead sums once they are known.

    The day-ahead sums add up all members' planned demand and forecast errors under MPC.

    Attributes
    ----------
    base_kw
        The base power.
    buses
        The bus of each site, by its label in MQTT topics.
    members
        The buses of community members. Other buses are planned too, but count in no sum.
    envelopes
        The operating envelope of each bus, per-unit, once it is known.
    """

    run_id: str
    start_s: float
    end_s: float
    interval_hours: float
    base_kw: float
    buses: dict[str, str]
    members: list[str]
    sites: dict[str, PlannedSite] = field(default_factory=dict)
    sums: Floats | None = None
    has_contributed_to_sums: bool = False
    envelopes: dict[str, Envelope] = field(default_factory=dict)
    has_contributed_to_envelopes: bool = False
    _policies: dict[tuple[str, bool, bool, str], Policy] = field(default_factory=dict)

    def contribution(self, bus: str) -> Floats:
        """Return a site's summand of the day-ahead sums, per-unit."""
        site = self.sites[bus]
        return day_ahead_contribution(site.model, site.plan, site.errors, self.interval_hours)

    def policy(self, bus: str, next_day: "PlannedDay | None") -> Policy:
        """Return a site's policy, in which stored energy keeps its value beyond midnight.

        That value comes from the following day once its sums are known. Until then, the following
        day is taken to repeat this one.
        """
        if next_day is None or next_day.sums is None or bus not in next_day.sites:
            next_day = self
        costs = next_day._policy(bus, "", {}).initial_energy_costs
        return self._policy(bus, next_day.run_id, costs)

    def _policy(self, bus: str, next_run_id: str, final_costs: Mapping[str, EnergyCost]) -> Policy:
        site, sums, envelope = self.sites[bus], self.sums, self.envelopes.get(bus)
        key = bus, sums is None, envelope is None, next_run_id
        if key not in self._policies:
            total = self.contribution(bus) if sums is None else sums
            terms = site.terms.with_limits(*(envelope or site.fallback_limits))
            self._policies[key] = make_policy(
                site.model, site.plan, site.errors, total, terms, self.interval_hours, final_costs
            )
        return self._policies[key]


def load_planned_day(settings: Settings, plan_path: Path, data_folder: Path) -> PlannedDay:
    """Read a stored plan and the folder with the data from which it was made."""
    scenario, entries = open_scenario(data_folder), json.loads(plan_path.read_bytes())
    horizon, base_mva, model_day = scenario.horizon, scenario.network.base_mva, scenario.day()
    names = [str(site.name) for site in model_day.sites]
    labels = dict(zip(names, unique_labels(names), strict=True))
    buses = [entry["site"] for entry in entries]
    day = PlannedDay(
        run_id=plan_path.stem,
        start_s=horizon.local_time(0).timestamp(),
        end_s=horizon.local_time(horizon.interval_count).timestamp(),
        interval_hours=horizon.hours,
        base_kw=1e3 * base_mva,
        buses={labels[bus]: bus for bus in buses},
        members=member_buses(settings.deployment, settings.me.node, buses),
    )
    errors, terms = read_forecast_errors(data_folder), site_terms(scenario, model_day)
    zero_errors = np.zeros((HISTORY_DAYS, horizon.interval_count))
    daily_inputs = load_record(settings, plan_path.stem, DailyInputs)
    limit_mw = np.inf if daily_inputs is None else np.array(daily_inputs.inputs.limit_mw)
    for bus, entry in zip(buses, entries, strict=True):
        index = names.index(bus)
        model = build_site_model(model_day.sites[index], scenario.devices, base_mva)
        # The key "kept" of a stored plan holds the site's solution vector and load.
        setpoints = model.by_group(np.array(entry["kept"]["x"]))
        price = np.array(entry.get("price", scenario.buy)) * horizon.hours * base_mva
        day.sites[bus] = PlannedSite(
            model=model,
            plan=setpoints,
            errors=errors.get(bus, zero_errors),
            load_errors=errors.get(error_key(bus, LOAD), errors.get(bus, zero_errors)),
            reactive_errors=errors.get(error_key(bus, REACTIVE), zero_errors),
            terms=terms[index],
            fallback_limits=_limit_to_plan(
                terms[index], model.net_demand(setpoints)[0], price, limit_mw
            ),
            has_forecast=bus in errors,
        )
    if (limits_kw := read_envelopes(settings.state_folder, day.run_id)) is not None:
        day.has_contributed_to_envelopes = True
        day.envelopes = {bus: Envelope(*(pair / day.base_kw)) for bus, pair in limits_kw.items()}
    return day


def _limit_to_plan(terms: SiteTerms, planned: Floats, price: Floats, limit_mw: Any) -> Envelope:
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
    return Envelope(lower, upper)
