"""Real-time control of one site from its own state, its own policy and a few community sums.

1. Each site computes a :class:`DemandCurve`: its net demand at each of a few public price
   steps between the tariff's ``buy`` and ``sell`` (:func:`compute_demand_curve`).
2. The computing parties add the curves up on secret shares. The sums are the community's net
   demand at each step, and their differences are its headroom.
3. Each site finds the position between the steps at which the sum is zero, or the end of the range
   if there is none, and runs its devices at that point of its own curve (:func:`dispatch_cleared`).

A demand curve depends on the site's load, generation and stored energy, but not on the present
power of its devices. The loop therefore has no fast feedback path, and a late sum only makes the
response late. Without a sum, a site falls back to :func:`self_consume`.

A site is the load and devices of one bus. Its policy holds its plan, the value of its stored
energy, and its prices and limits (``terms``). A store is a battery, a car or a thermal store, and a
group is one controllable quantity of a device, such as its charging power. All functions read only
interval ``t`` of the ``measured`` model.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

import numpy as np

from veilgrid.control.clearing import BUY_STEP, CURVE_LENGTH, MIDWAY_KNOTS, STEP_KNOTS, SURPLUS_STEP
from veilgrid.control.model import SiteModel, Store
from veilgrid.control.policy import Policy, StoreValue
from veilgrid.control.rows import cancel_simultaneous_flow, enforce_conditional_rows, enforce_rows
from veilgrid.control.terms import TIE_BREAK, SiteTerms
from veilgrid.grid.network import Floats

_ORDERING_PRICES: Final = np.array([0.5, 0.25, -1.0])
"""Further multiples of the price level, which order the devices when a limit of the site binds."""


class SiteState(NamedTuple):
    """The energy in each store, (store,), and the highest import so far, both per-unit."""

    energy: Floats
    peak: float = 0.0


@dataclass(frozen=True, kw_only=True)
class DemandCurve:
    """The present demand curve of a site. Only ``demands`` is sent, as secret shares.

    Attributes
    ----------
    demands : (CURVE_LENGTH,), per-unit
        The net demand at each price step, in increasing order.
    baseline : per-unit
        The load minus the available renewable generation.
    setpoints : (group, point)
        The site's merit order: its set-points for increasing net demands.
    totals : (point,)
        The net demand at each of those points.
    """

    demands: Floats
    baseline: float
    setpoints: Floats = field(repr=False)
    totals: Floats = field(repr=False)


def compute_demand_curve(
    policy: Policy, measured: SiteModel, t: int, state: SiteState, remaining: float = 1.0
) -> DemandCurve:
    """Compute a site's demand curve for interval ``t``.

    Parameters
    ----------
    policy
        The policy that was derived from the latest plan.
    measured
        The site's model with the present load, available generation and heat demand in interval t.
    t
        Interval of the plan.
    state
        The present state.
    remaining : in (0, 1]
        The fraction of the interval that is still to come.
    """
    terms = policy.terms
    price_scale = float(terms.price_scale[t])
    tie_break = TIE_BREAK * price_scale
    site_prices = [terms.import_prices[t], terms.export_prices[t]]
    if terms.peak_price > 0.0:
        site_prices.append(site_prices[0] + terms.peak_price)
    prices = np.unique(np.concatenate([*site_prices, price_scale * _ORDERING_PRICES]))
    setpoints = _merit_order(policy, measured, t, state, prices[::-1], tie_break, remaining)
    totals = measured.load_p[t] + measured.demand_p[:, t] @ setpoints
    columns = 2 * (len(prices) - 1 - np.searchsorted(prices, site_prices))
    importing, exporting = np.maximum(totals[columns[0]], 0.0), np.minimum(totals[columns[1]], 0.0)
    if terms.peak_price > 0.0:
        paid_peak = max(policy.planned_peak, state.peak)
        importing = np.maximum(np.minimum(importing, paid_peak), totals[columns[2]])
    at_steps = np.where(importing > -exporting, importing, exporting)
    # Between two steps, stores stop discharging before any starts to charge. A site with fees
    # passes through self-consumption instead.
    midway = 0.0 if terms.has_wedge[t] else totals[columns[1, BUY_STEP:SURPLUS_STEP] + 1]
    demands = np.empty(CURVE_LENGTH)
    demands[STEP_KNOTS] = at_steps
    demands[MIDWAY_KNOTS] = np.minimum(
        np.maximum(midway, demands[MIDWAY_KNOTS - 1]), demands[MIDWAY_KNOTS + 1]
    )
    order = np.argsort(totals, kind="stable")
    demands = np.minimum(np.maximum(demands, terms.lower[t]), terms.upper[t])
    demands = np.minimum(np.maximum(demands, totals[order[0]]), totals[order[-1]])
    return DemandCurve(
        demands=np.maximum.accumulate(demands),
        baseline=float(measured.baseline[t]),
        setpoints=setpoints[:, order],
        totals=totals[order],
    )


def dispatch_cleared(
    policy: Policy,
    measured: SiteModel,
    t: int,
    state: SiteState,
    curve: DemandCurve,
    position: float,
    *,
    summed_curve: DemandCurve | None = None,
    remaining: float = 1.0,
) -> Floats:
    """Return the set-points, (group,), for a :func:`clearing_position`.

    ``curve`` is the site's present demand curve. If the sums are late, ``summed_curve`` is the
    earlier one that went into them. The devices then deliver the power that was cleared for that
    curve, as far as the present one allows.
    """
    cleared = summed_curve or curve
    demand = np.interp(position, np.arange(CURVE_LENGTH), cleared.demands)
    demand = min(
        max(demand + curve.baseline - cleared.baseline, curve.demands[0]), curve.demands[-1]
    )
    totals = curve.totals
    above = min(max(int(np.searchsorted(totals, demand)), 1), len(totals) - 1)
    width = totals[above] - totals[above - 1]
    weight = min(max((demand - totals[above - 1]) / width, 0.0), 1.0) if width > 0.0 else 0.0
    setpoints = (1.0 - weight) * curve.setpoints[:, above - 1] + weight * curve.setpoints[:, above]
    return _round_to_feasible(measured, t, state, setpoints, policy.terms, remaining)


def self_consume(
    measured: SiteModel,
    t: int,
    state: SiteState,
    terms: SiteTerms,
    policy: Policy | None = None,
    remaining: float = 1.0,
) -> Floats:
    """Return the set-points, (group,), with which batteries maximise self-consumption.

    Other devices keep the plan, or run uncontrolled if there is no policy. The limits in ``terms``
    are enforced as far as the devices allow.
    """
    values = None if policy is None else policy.values
    lower, upper = _variable_bounds(measured, t, state, values, remaining)
    setpoints = (measured.uncontrolled if policy is None else policy.plan)[:, t].copy()
    setpoints[measured.renewable] = upper[measured.renewable]
    batteries = [
        store for store in measured.stores if store.kind == "battery" and not store.has_window
    ]
    for store in batteries:
        setpoints[store.groups] = 0.0
    setpoints = np.minimum(np.maximum(setpoints, lower), upper)
    demand, load = measured.demand_p[:, t], measured.load_p[t]
    for store in batteries:
        for group in store.groups:
            balancing = setpoints[group] - (load + demand @ setpoints) / demand[group]
            setpoints[group] = min(max(balancing, lower[group]), upper[group])
    rows, bounds = measured.rows[t], measured.bounds[t]
    if terms.lower[t] > -np.inf or terms.upper[t] < np.inf:
        rows = np.vstack([demand, -demand, rows])
        bounds = np.concatenate([[terms.upper[t] - load, load - terms.lower[t]], bounds])
    enforce_rows(measured, rows, bounds, setpoints[:, np.newaxis], lower, upper)
    return _round_to_feasible(measured, t, state, setpoints, terms, remaining)


def simulate_step(
    measured: SiteModel, t: int, state: SiteState, setpoints: Floats, fraction: float = 1.0
) -> tuple[SiteState, float]:
    """Simulate a fraction of interval ``t``; return the new state and the demand left unserved.

    A deployment reads the state from its devices instead. Demand remains unserved only if a store
    runs empty at full power, such as an undersized heat pump on a cold day.
    """
    energy = np.array(
        [
            _next_energy(store, t, before, setpoints, fraction)
            for store, before in zip(measured.stores, state.energy, strict=True)
        ]
    )
    net = float(measured.load_p[t] + measured.demand_p[:, t] @ setpoints)
    stored = np.maximum(energy, 0.0)
    return SiteState(stored, max(state.peak, net)), float((stored - energy).sum())


def _idle_energy(store: Store, t: int, energy: float, fraction: float) -> float:
    if store.retention[t] == 0.0 and fraction < 1.0:  # A car has arrived; its energy is measured.
        return energy
    return float(store.retention[t] ** fraction * energy + fraction * store.source[t])


def _next_energy(store: Store, t: int, energy: float, setpoints: Floats, fraction: float) -> float:
    change = store.charge_gain[t] * setpoints[store.charge]
    if store.discharge is not None:
        change -= store.discharge_gain[t] * setpoints[store.discharge]
    return float(_idle_energy(store, t, energy, fraction) + fraction * change)


def _variable_bounds(
    model: SiteModel,
    t: int,
    state: SiteState,
    values: tuple[StoreValue, ...] | None,
    remaining: float,
) -> tuple[Floats, Floats]:
    """Narrow the bounds of the powers so that every store ends the interval at a viable level."""
    lower, upper = model.lower[:, t].copy(), model.upper[:, t].copy()
    for index, store in enumerate(model.stores):
        idle = _idle_energy(store, t, state.energy[index], remaining)
        if values is None:
            floor, ceiling = store.lower[t], store.upper[t]
        else:
            floor, ceiling = values[index].levels[t, 0], values[index].levels[t, -1]
        gains = (remaining * store.charge_gain[t], -remaining * store.discharge_gain[t])
        for group, gain in zip(store.groups, gains, strict=False):
            power_min, power_max = sorted(((floor - idle) / gain, (ceiling - idle) / gain))
            upper[group] = max(min(upper[group], power_max), lower[group])
            lower[group] = min(max(lower[group], power_min), upper[group])
    return lower, upper


def _merit_order(
    policy: Policy,
    model: SiteModel,
    t: int,
    state: SiteState,
    prices: Floats,
    tie_break: float,
    remaining: float,
) -> Floats:
    """Return the best set-points at each of some falling prices, and at a point between each two.

    The result has shape (group, 2 prices - 1).
    """
    lower, upper = _variable_bounds(model, t, state, policy.values, remaining)
    linear, quadratic = model.linear[:, t], np.maximum(model.quadratic[:, t], 1e-3 * tie_break)
    best = np.repeat(policy.plan[:, t, np.newaxis], len(prices), axis=1)
    for group in model.stateless:
        gain = 2.0 * tie_break - linear[group] - prices * model.demand_p[group, t]
        best[group] = gain / quadratic[group] if model.quadratic[group, t] else np.sign(gain) * 1e12
    column = prices[:, np.newaxis]
    for store, value, energy in zip(model.stores, policy.values, state.energy, strict=True):
        energy_changes = (value.levels[t] - _idle_energy(store, t, energy, remaining)) / remaining
        marginal, group, gain = value.marginal[t], store.charge, store.charge_gain[t]
        break_even_power = (marginal * gain - linear[group] - column) / quadratic[group]
        best[group] = np.minimum(energy_changes[1:] / gain, break_even_power).max(axis=1)
        if store.discharge is not None:
            group, gain = store.discharge, store.discharge_gain[t]
            break_even_power = (column - linear[group] - marginal * gain) / quadratic[group]
            best[group] = np.minimum(energy_changes[:-1] / -gain, break_even_power).max(axis=1)
    best = np.minimum(np.maximum(best, lower[:, np.newaxis]), upper[:, np.newaxis])
    cancel_simultaneous_flow(model, best)
    if policy.is_damped:
        _damp(policy, model, t, state, prices, best)
    enforce_rows(model, model.rows[t], model.bounds[t], best, lower, upper)
    points = np.repeat(best, 2, axis=1)[:, :-1]
    for store in model.stores:
        if store.discharge is not None:
            points[store.discharge, 1::2] = best[store.discharge, 1:]
    enforce_rows(model, model.rows[t], model.bounds[t], points, lower, upper)
    enforce_conditional_rows(model, t, model.load_p[t], points)
    return points


def _damp(
    policy: Policy, model: SiteModel, t: int, state: SiteState, prices: Floats, best: Floats
) -> None:
    """Make the power of batteries proportional to their gain at intermediate prices, in place.

    The responses at ``buy`` and at the value of surplus stay exact and bound those in between.
    """
    terms = policy.terms
    high, low = terms.import_prices[t, BUY_STEP], terms.export_prices[t, SURPLUS_STEP]
    margin = 3.0 * TIE_BREAK * terms.price_scale[t]
    intermediate = np.flatnonzero((prices < high - margin) & (prices > low + margin))
    if not len(intermediate) or intermediate[0] == 0 or intermediate[-1] == len(prices) - 1:
        return
    for store, value, energy in zip(model.stores, policy.values, state.energy, strict=True):
        if store.discharge is None:
            continue
        levels = value.levels[t]
        marginal = np.interp(energy, (levels[1:] + levels[:-1]) / 2.0, value.marginal[t])
        gains = (
            marginal * store.charge_gain[t] - prices[intermediate],
            prices[intermediate] - marginal * store.discharge_gain[t],
        )
        for group, gain in zip(store.groups, gains, strict=True):
            power = model.upper[group, t] * (gain - model.linear[group, t]) / (high - low)
            power_min, power_max = sorted(best[group, [intermediate[0] - 1, intermediate[-1] + 1]])
            best[group, intermediate] = np.clip(power, power_min, power_max)


def _round_to_feasible(
    model: SiteModel,
    t: int,
    state: SiteState,
    setpoints: Floats,
    terms: SiteTerms,
    remaining: float,
) -> Floats:
    """Round powers that are below a device's minimum to off or to that minimum."""
    cancel_simultaneous_flow(model, setpoints)
    min_when_on = model.min_when_on[:, t]

    def violation(option: Floats) -> tuple[float, float]:
        device_excess = float((model.rows[t] @ option - model.bounds[t]).max(initial=0.0))
        for store, energy in zip(model.stores, state.energy, strict=True):
            after = _next_energy(store, t, energy, option, remaining)
            device_excess += max(store.lower[t] - after, after - store.upper[t], 0.0)
        net = model.load_p[t] + model.demand_p[:, t] @ option
        return round(device_excess, 10), round(
            max(terms.lower[t] - net, net - terms.upper[t], 0.0), 10
        )

    for group in np.flatnonzero((setpoints > 0.0) & (setpoints < min_when_on)):
        off, on = setpoints.copy(), setpoints.copy()
        off[group], on[group] = 0.0, min_when_on[group]
        options = (off, on) if 2.0 * setpoints[group] < min_when_on[group] else (on, off)
        setpoints = min(options, key=violation)
    enforce_conditional_rows(model, t, model.load_p[t], setpoints)
    return setpoints
