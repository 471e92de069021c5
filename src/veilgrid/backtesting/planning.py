"""The day-ahead step for all sites: plan, exchange sums, and derive each site's policy.

A site, or member, is the load and devices of one bus, and its policy is the rule by which it is
controlled in real time. A scheme is the method by which the sites are coordinated
(:mod:`veilgrid.plan.schemes`): ``exchange`` is exchange ADMM, and ``alone`` is no coordination. The
risk is the accepted fraction of intervals with a violated network limit; it sets the safety margins
and the operating envelopes.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

import numpy as np

from veilgrid.control.envelope import (
    Envelope,
    Margins,
    apply_margins,
    combine_errors,
    error_contribution,
    path_positions,
    planning_margins,
    safety_factor,
    site_envelope,
    site_paths,
    uncontrollable_errors,
)
from veilgrid.control.model import SiteModel, build_site_model
from veilgrid.control.policy import Policy, day_ahead_contribution, make_policy
from veilgrid.control.sums import Aggregator
from veilgrid.control.terms import site_terms
from veilgrid.coordination.outcome import CoordinationResult, RunStatus
from veilgrid.errors import InputError, RunAborted
from veilgrid.forecast.scenario_forecast import ScenarioForecast
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.plan.integer_choices import DecisionStage, coordinate_with_decisions
from veilgrid.plan.pipeline import plan_day
from veilgrid.plan.schemes import SCHEMES
from veilgrid.scenario.scenario import Scenario

DEFAULT_SCHEME: Final = "exchange"

BINDING_VOLTAGE, BINDING_RATING = 0.003, 0.02
"""A limit binds in a plan if less than this is left: squared per-unit, and share of a rating."""


@dataclass(frozen=True, kw_only=True)
class DayAheadResult:
    """The result of the day-ahead step, by bus index.

    Attributes
    ----------
    envelopes
        Empty unless a risk is stated and the network has limits.
    fallbacks
        Short descriptions of the fallbacks that were necessary.
    """

    policies: Mapping[int, Policy]
    envelopes: Mapping[int, Envelope] = field(default_factory=dict)
    fallbacks: tuple[str, ...] = ()


def site_models(scenario: Scenario, day: Day, members: tuple[int, ...]) -> dict[int, SiteModel]:
    """Return the control model of each member."""
    base = scenario.network.base_mva
    return {bus: build_site_model(day.sites[bus], scenario.devices, base) for bus in members}


def prepare_day(
    forecast: ScenarioForecast,
    members: tuple[int, ...],
    scheme: str,
    aggregator: Aggregator,
    risk: float | None,
    history_days: int,
) -> DayAheadResult:
    """Plan on the forecasts and give each member its policy and its envelope."""
    scenario = forecast.scenario
    day = scenario.day()
    models, limits = site_models(scenario, day, members), Limits.of(day.network)
    factor = 0.0 if risk is None else safety_factor(risk, history_days)
    margins = None
    if risk is not None and not limits.are_absent:
        margins = _margins(forecast, models, limits, aggregator, factor)
    setpoints, fallbacks = _plan(scenario, day, scheme, margins)
    plans = {bus: models[bus].by_group(setpoints[bus]) for bus in members}
    errors, hours = forecast.net_errors, day.horizon.hours
    envelopes: dict[int, Envelope] = {}
    if margins is not None:
        # Each site has a piecewise linear curve of growing import and export limits. The parties
        # find the highest level along these curves, common to all sites, that the network allows.
        curves = {bus: site_paths(models[bus], plans[bus], errors[bus], factor) for bus in members}
        levels = path_positions(apply_margins(limits, margins[1]), curves, aggregator)
        if levels is not None:
            envelopes = {bus: site_envelope(curves[bus], levels) for bus in members}
            if np.min(levels) < 0.0:
                fallbacks += ["no envelope was safe in some intervals"]
    site_limits = envelopes or _envelopes_at_binding_limits(day, limits, setpoints, members)
    contributions = {
        bus: day_ahead_contribution(models[bus], plans[bus], errors[bus], hours) for bus in members
    }
    sums = None if scheme == "alone" else aggregator.total(contributions)
    policies = {}
    for bus, prices_and_limits in enumerate(site_terms(scenario, day)):
        if bus in models:
            limited = prices_and_limits
            if bus in site_limits:
                limited = limited.with_limits(*site_limits[bus])
            total = contributions[bus] if sums is None else sums
            policies[bus] = make_policy(models[bus], plans[bus], errors[bus], total, limited, hours)
    return DayAheadResult(policies=policies, envelopes=envelopes, fallbacks=tuple(fallbacks))


def _margins(
    forecast: ScenarioForecast,
    models: Mapping[int, SiteModel],
    limits: Limits,
    aggregator: Aggregator,
    factor: float,
) -> tuple[Margins, Margins] | None:
    """Return the margins of the plan, and the reserve for errors that no site can control."""
    horizon = forecast.scenario.horizon
    block_length, count = max(60 // horizon.interval_minutes, 1), horizon.interval_count
    uncontrollable_active = forecast.load_errors.copy()
    for bus, model in models.items():
        uncontrollable_active[bus] = uncontrollable_errors(
            model, uncontrollable_active[bus], forecast.generation_errors[bus]
        )
    margins = []
    for active in (forecast.net_errors, uncontrollable_active):
        reactive = forecast.reactive_errors
        inputs = {
            bus: error_contribution(active[bus], reactive[bus], block_length) for bus in models
        }
        margins.append(combine_errors(limits, inputs, aggregator, factor, block_length, count))
    total, uncontrollable = margins
    if total is None or uncontrollable is None:
        return None
    return planning_margins(limits, total, uncontrollable), uncontrollable


def _plan(
    scenario: Scenario, day: Day, scheme: str, margins: tuple[Margins, Margins] | None
) -> tuple[list[Floats], list[str]]:
    """Plan with the widest margins that are feasible; the last resort is no plan at all."""
    attempts: list[tuple[Day, Margins | None, str]] = [(day, None, "")]
    if margins is not None:
        attempts = [
            (day, margins[0], ""),
            (day, margins[1], "the plan had room only for the margin of the load errors"),
            (day, None, "the plan had no room for any margin"),
        ]
    if not Limits.of(day.network).are_absent:
        attempts.append((without_network_limits(day), None, "no plan met the network limits"))
    for attempt, margin, fallback in attempts:
        try:
            outcome = _coordinate(attempt, scheme, margin)
        except InputError as error:
            if any(finding.where == scenario.name for finding in error.findings):
                raise  # The scenario is too large for the scheme.
            break
        if outcome.status is RunStatus.ABORTED:
            raise RunAborted(f"the plan from {day.horizon.start} was aborted")
        if outcome.setpoints and outcome.status is not RunStatus.INFEASIBLE:
            is_converged = outcome.status is RunStatus.CONVERGED
            fallbacks = [fallback, "" if is_converged else "the plan did not converge"]
            return outcome.setpoints, list(filter(None, fallbacks))
    return day.uncontrolled, ["no plan was feasible, so devices were controlled without one"]


def without_network_limits(day: Day) -> Day:
    """Return the day on the same network without voltage limits and ratings."""
    network = replace(
        day.network,
        buses=tuple(
            replace(bus, voltage_min_pu=None, voltage_max_pu=None) for bus in day.network.buses
        ),
        branches=tuple(replace(branch, rating_mva=np.inf) for branch in day.network.branches),
        voltage_min_pu=None,
        voltage_max_pu=None,
    )
    return replace(day, network=network)


def _coordinate(day: Day, scheme: str, margins: Margins | None) -> CoordinationResult:
    solve, limits = SCHEMES[scheme], Limits.of(day.network)
    if scheme == DEFAULT_SCHEME and limits.are_absent:
        # Without limits there is nothing to check, and the settlement of the plan is not used.
        def run(restricted_day: Day, start: object) -> CoordinationResult:
            return solve(restricted_day, limits, start, None)

        return coordinate_with_decisions(
            run, day, limits, None, DecisionStage.SEQUENTIAL_AFTER_RUN, day.uncontrolled
        )
    if margins is None:
        return plan_day(day, scheme).outcome

    def solve_with_margins(
        restricted_day: Day, full_limits: Limits, *arguments: Any, **options: Any
    ) -> CoordinationResult:
        return solve(restricted_day, apply_margins(full_limits, margins), *arguments, **options)

    # The parameter "drive" replaces the function that solves the dispatch problem.
    return plan_day(day, scheme, drive=solve_with_margins).outcome


def _envelopes_at_binding_limits(
    day: Day, limits: Limits, setpoints: list[Floats], members: tuple[int, ...]
) -> dict[int, Envelope]:
    """Limit each site to its plan where that is at a network limit; used without a risk."""
    if limits.are_absent:
        return {}
    planned = day.demands(setpoints)[0]
    lower, upper = np.full(planned.shape, -np.inf), np.full(planned.shape, np.inf)
    excess = limits.excess(day.flows(setpoints))
    tolerance = np.resize(BINDING_RATING * np.nan_to_num(limits.tree.rating_pu), len(excess))
    tolerance[: 2 * len(planned)] = BINDING_VOLTAGE
    for row in np.flatnonzero((excess > -tolerance[:, np.newaxis]).any(axis=1)):
        weights, is_binding = limits.row(int(row))[0][:, np.newaxis], excess[row] > -tolerance[row]
        upper = np.where(is_binding & (weights > 0.0), planned, upper)
        lower = np.where(is_binding & (weights < 0.0), planned, lower)
    return {bus: Envelope(lower[bus], upper[bus]) for bus in members}
