"""The optimality certificate of a plan: its feasibility and its duality gap [model 5].

For any prices that the network can have, the Lagrangian - each site's least cost at those prices
plus the network's own least cost - bounds the optimum from below. With the cost of the balanced
plan above it, the difference is the gap, whatever happened on the way.
"""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from veilgrid.coordination.baselines import Central, mixed_alone, stack
from veilgrid.coordination.integer_choices import (
    bounded_day,
    choices_of,
    chooses,
    is_broken,
    violation,
)
from veilgrid.coordination.network_step import NetworkStep, NetworkTarget
from veilgrid.coordination.site_step import SiteAnswer, SiteSteps
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.qp.mixed_integer import solve_mixed

PRIMAL_MAX = 1e-6
DUAL_MAX = 1e-6
GAP_MAX = 5e-4

NEGLIGIBLE = 1e-6
"""Part of the turnover that a site's plan may cost above its bound without a closer look."""

SMALL = 800
"""Variables up to which a day with choices is solved as a whole where prices leave a gap."""

TURNOVER_MIN = 0.01
"""Currency; below it, differences are less than the micro-units that money is kept in."""


@dataclass(frozen=True, kw_only=True)
class DayCertificate:
    """How far a plan may be from optimal and feasible, recomputed from the day's data.

    Attributes
    ----------
    primal : per-unit
        Largest violation of a site's own constraint, of a device's choice or of a network row.
    dual : share of the highest tariff
        How far the prices are from prices that the network can have.
    gap
        (cost - bound) / turnover.
    cost, bound : currency
        Of the balanced plan, and what no plan can undercut.
    choice_gap
        The part of ``gap`` that other choices of devices (charge or discharge, on or off) might
        close at most.
    price_gap
        (cost - least cost at the prices) / turnover, with the plan's own choices of devices; absent
        where it is ``gap``. On small days with choices a plan can be proved without its prices.
    """

    primal: float
    dual: float
    gap: float
    cost: float
    bound: float
    choice_gap: float = 0.0
    price_gap: float | None = None

    @property
    def is_accepted(self) -> bool:
        """Whether all stay within the stated tolerance, the gap without the part of choices.

        A NaN never does.
        """
        is_kept = self.primal <= PRIMAL_MAX and self.dual <= DUAL_MAX
        return is_kept and abs(self.gap - self.choice_gap) <= GAP_MAX

    @property
    def is_priced(self) -> bool:
        """Whether the prices, too, are those of the plan: nobody could have chosen them."""
        return abs(self.gap if self.price_gap is None else self.price_gap) <= GAP_MAX


def turnover(day: Day, cost: float) -> float:
    """Return what relative gaps are measured against, currency.

    The cost itself, but at least one per cent of what the loads alone would cost: on a day whose
    earnings happen to cancel its costs, a gap relative to their difference would mean nothing.
    """
    load = np.sum([site.load_p for site in day.sites], axis=0)
    return max(abs(cost), 0.01 * day.exchange_cost(np.abs(load)), TURNOVER_MIN)


def bound_from_prices(
    day: Day, limits: Limits, setpoints: list[Floats], answer: SiteAnswer, target: NetworkTarget
) -> DayCertificate:
    """Certify set-points against prices of a network step.

    Parameters
    ----------
    day, limits
        The data.
    setpoints : one (variable,) array a site
        The plan.
    answer
        Cheapest answers of the flexible sites to ``target``'s prices alone.
    target
        Prices from :meth:`NetworkStep.project`.
    """
    bound = lagrangian(day, answer, target.price_p, target.price_q) - float(target.rent.sum())
    cost = day.cost(setpoints)
    ceiling = float(np.max(np.maximum(np.abs(day.buy), np.abs(day.sell)))) or 1.0
    outside = np.maximum(target.price - day.buy, day.sell - target.price)
    return DayCertificate(
        primal=primal_violation(day, limits, setpoints),
        dual=max(float(outside.max()), 0.0) / ceiling,
        gap=(cost - bound) / turnover(day, cost),
        cost=cost,
        bound=bound,
    )


def primal_violation(day: Day, limits: Limits, setpoints: list[Floats]) -> float:
    """Return the largest violation of any constraint by set-points, per-unit."""
    worst = 0.0
    for site, x in zip(day.sites, setpoints, strict=True):
        activity = site.matrix @ x
        for low, value, high in (
            (site.lower, x, site.upper),
            (site.row_lower, activity, site.row_upper),
        ):
            worst = max(worst, float(np.max(low - value, initial=0.0)))
            worst = max(worst, float(np.max(value - high, initial=0.0)))
        worst = max(worst, violation(site, x))
    if not limits.are_absent:
        worst = max(worst, float(limits.excess(day.flows(setpoints)).max()))
    return worst


def lagrangian(day: Day, answer: SiteAnswer, price_p: Floats, price_q: Floats) -> float:
    """Return the sites' least cost at prices, payments included, currency.

    ``answer`` holds the cheapest answers of the flexible sites to these prices alone.
    """
    plan = list(day.load_only)
    for index, x in zip(day.flexible, answer.setpoints, strict=True):
        plan[index] = x
    demand_p, demand_q = day.demands(plan)
    own = sum(site.cost(x) for site, x in zip(day.sites, plan, strict=True))
    return own + float((price_p * demand_p).sum() + (price_q * demand_q).sum())


def cheapest_answer(day: Day, price_p: Floats, price_q: Floats) -> SiteAnswer:
    """Let all flexible sites answer prices (bus, interval) alone, by the general solver.

    What proves a plan has nothing in common with how coordination found it.
    """
    members = list(day.flexible)
    nothing = np.zeros(len(members))
    zeros = np.zeros((len(members), day.interval_count))
    with ThreadPoolExecutor() as pool:
        sites = [day.sites[i] for i in members]
        steps = SiteSteps(sites, nothing, nothing, pool, forms=[None] * len(sites))
        return steps.answer(price_p[members], price_q[members], zeros, zeros)


class Certified(NamedTuple):
    """A certificate and the network prices that prove it."""

    certificate: DayCertificate
    target: NetworkTarget


def certify(
    day: Day, limits: Limits, setpoints: list[Floats], price_p: Floats, price_q: Floats
) -> Certified:
    """Certify set-points with any prices, from whatever scheme.

    One network step turns the prices into the nearest ones that the network can have; at a
    solution it leaves them as they are.

    Parameters
    ----------
    day, limits
        The data.
    setpoints : one (variable,) array a site
        The plan.
    price_p, price_q : (bus, interval), currency per per-unit and interval
        What the scheme ended with.
    """
    members = list(day.flexible)
    inverse_penalty = np.zeros(len(day.sites))
    inverse_penalty[members] = 1.0 / max(float(np.mean(np.abs(day.buy))), 1e-9)
    inverse_penalty_q = np.zeros_like(inverse_penalty) if limits.are_absent else inverse_penalty
    highest = max(float(np.max(np.abs(day.buy))), float(np.max(np.abs(price_p))))
    step = NetworkStep(
        limits,
        day.buy,
        day.sell,
        inverse_penalty,
        inverse_penalty_q,
        shadow_price_max=1e4 * highest,
    )
    demand_p, demand_q = day.demands(setpoints)
    target = step.project(
        demand_p + inverse_penalty[:, np.newaxis] * price_p,
        demand_q + inverse_penalty_q[:, np.newaxis] * price_q,
    )
    answer = cheapest_answer(day, target.price_p, target.price_q)
    found = bound_from_prices(day, limits, setpoints, answer, target)
    return Certified(_with_choices(day, limits, setpoints, answer, target, found), target)


def _with_choices(
    day: Day,
    limits: Limits,
    setpoints: list[Floats],
    answer: SiteAnswer,
    target: NetworkTarget,
    found: DayCertificate,
) -> DayCertificate:
    """Raise a bound by what the sites' cheapest answers cost more once devices can carry them out.

    ``answer`` is the cheapest one to ``target``'s prices where choices do not count.
    """
    missing = sum(
        max(_least_cost(day.sites[i], target, i) - _cost_at(day.sites[i], target, i, x), 0.0)
        for i, x in zip(day.flexible, answer.setpoints, strict=True)
        if is_broken(day.sites[i], x)
    )
    bound, size = found.bound + missing, turnover(day, found.cost)
    if (found.cost - bound) / size <= GAP_MAX or not any(chooses(site) for site in day.sites):
        return replace(found, bound=bound, gap=(found.cost - bound) / size)
    if sum(len(site.linear) for site in day.sites) <= SMALL:
        whole = Central(day, limits, stack(list(day.sites)), [])
        bound = max(bound, min(whole.mixed().bound, found.cost))
    chosen = bounded_day(day, setpoints, target.price_p)
    least = cheapest_answer(chosen, target.price_p, target.price_q)
    within = lagrangian(chosen, least, target.price_p, target.price_q) - float(target.rent.sum())
    gap, part = (found.cost - bound) / size, (within - bound) / size
    return replace(
        found,
        bound=bound,
        gap=gap,
        choice_gap=min(max(part, 0.0), max(gap, 0.0)),
        price_gap=(found.cost - within) / size,
    )


def _cost_at(site: Site, target: NetworkTarget, index: int, x: Floats) -> float:
    """Cost of a site's set-points with payments at the network's prices, currency."""
    paid = target.price_p[index] @ site.demand_p(x) + target.price_q[index] @ site.demand_q(x)
    return site.cost(x) + float(paid)


def _least_cost(site: Site, target: NetworkTarget, index: int) -> float:
    """Return what no set-points that the site's devices can carry out undercut, currency."""
    price_p, price_q = target.price_p[index], target.price_q[index]
    own = stack([site])
    earned = site.inject_p.T @ price_p + site.inject_q.T @ price_q
    found = solve_mixed(replace(own, linear=own.linear - earned), choices_of([site]))
    return found.bound + float(price_p @ site.load_p + price_q @ site.load_q)


def certify_alone(day: Day, setpoints: list[Floats], price_p: Floats) -> DayCertificate:
    """Certify that each site's own plan is its cheapest at the substation's tariff.

    Parameters
    ----------
    day
        The data.
    setpoints : one (variable,) array a site
        What everybody would do alone.
    price_p : (bus, interval), currency per per-unit and interval
        Each site's own marginal price, between the tariffs.
    """
    price = np.clip(price_p, day.sell, day.buy)
    limits = Limits(tree=day.network.tree, squared_min=None, squared_max=None)
    nothing = np.zeros_like(price)
    answer = cheapest_answer(day, price, nothing)
    bound = lagrangian(day, answer, price, nothing)
    costs = [
        site.cost(x) + day.exchange_cost(site.demand_p(x))
        for site, x in zip(day.sites, setpoints, strict=True)
    ]
    cost = sum(costs)
    for index, x in zip(day.flexible, answer.setpoints, strict=True):
        site = day.sites[index]
        least = site.cost(x) + float(price[index] @ site.demand_p(x))
        if chooses(site) and costs[index] - least > NEGLIGIBLE * turnover(day, cost):
            bound += max(mixed_alone(day, site).bound - least, 0.0)
    return DayCertificate(
        primal=primal_violation(day, limits, setpoints),
        dual=0.0,
        gap=(cost - bound) / turnover(day, cost),
        cost=cost,
        bound=bound,
    )
