"""The ADMM loop that the schemes share: send prices, solve subproblems, update, stop [model 4].

The subproblem solver is a parameter. It can be the sites themselves, workers that solve masked
problems, or a wrapper that records the traffic. :class:`AdmmLoop` calls no solver and only exposes
the next request, so a coordinator that receives solutions as messages can run the same loop.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from enum import StrEnum
from typing import Final, NamedTuple, Protocol

import numpy as np

from veilgrid.coordination._traffic_model import estimate_traffic
from veilgrid.coordination.baselines import diagnose_infeasible_sites, least_violation
from veilgrid.coordination.coordinator import (
    Coordinator,
    ExchangeSettings,
    ExchangeState,
    KnownDay,
    Metric,
)
from veilgrid.coordination.network_step import NetworkTarget
from veilgrid.coordination.outcome import (
    Coordination,
    Interrupted,
    Progress,
    ProgressSink,
    RunStatus,
)
from veilgrid.coordination.site_step import SiteAnswer, SiteSteps
from veilgrid.coordination.stopping_rule import Retry, StopRule
from veilgrid.errors import InputError
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site

SETTINGS: Final = ExchangeSettings()
"""The default settings of all ADMM schemes."""

FEASIBILITY_CHECKS = (10, 20, 40, 80)
"""The iterations at which extreme prices trigger a feasibility check."""

SUSPICIOUS_PRICE = 10.0
"""A nodal price counts as extreme above this multiple of the highest tariff."""

FEASIBILITY_TOLERANCE = 1e-5
"""A solution that violates a site's constraints by more than this (per-unit) is a solver failure.
"""


class SubproblemKind(StrEnum):
    """The kind of subproblem that the sites solve next: proximal, or a best response to prices."""

    TARIFF = "tariff"
    """The best response to the substation's tariff, used in the first iteration."""
    NEAR = "near"
    """The ADMM subproblem, with a proximal term that pulls the net demand towards its target."""
    CHEAPEST = "cheapest"
    """The best response to the current prices, which bounds the optimality gap of the plan."""


class Loop:
    """The state machine of one ADMM run, without I/O.

    Parameters
    ----------
    coordinator, rule
        The coordinator that updates prices, and the stopping rule.
    demand_p, demand_q : (bus, interval), per-unit
        The net demands of inflexible sites. The rows of flexible sites are ignored.
    opening
        The initial targets and prices. If omitted, the sites first respond to the tariff.
    last
        The previous day's final state, used as a warm start after the first iteration.

    Attributes
    ----------
    question
        The kind of subproblem that the sites solve next, or ``None`` once the run has ended.
    offer
        The targets and prices of that subproblem.
    result
        The network step whose targets and prices the sites responded to last.
    demand : two of (bus, interval)
        The net demands of all buses in the latest solutions.
    primal : per-unit
        The primal residual: the largest deviation of these demands from the targets of ``result``.
    dual : currency per per-unit
        The dual residual: the last change of the targets, multiplied by the penalties.
    """

    def __init__(
        self,
        coordinator: Coordinator,
        rule: StopRule,
        demand_p: Floats,
        demand_q: Floats,
        *,
        opening: ExchangeState | None = None,
        last: ExchangeState | None = None,
    ) -> None:
        self.coordinator, self.rule, self._last = coordinator, rule, last
        self.demand = demand_p, demand_q
        self.status, self.iteration = RunStatus.ITERATION_LIMIT, 0
        self.primal = self.dual = np.inf
        self._own_cost, self._is_first = 0.0, False
        coordinator.declare(demand_p, demand_q)
        if opening is None:
            zeros = np.zeros((len(coordinator.members), demand_p.shape[1]))
            self.offer = ExchangeState(
                target_p=zeros, target_q=zeros, price_p=zeros + rule.buy, price_q=zeros
            )
            self.question: SubproblemKind | None = SubproblemKind.TARIFF
        else:
            coordinator.start(opening)
            self.offer, self.question = coordinator.offer(), SubproblemKind.NEAR
            self.result = coordinator.result

    def take(self, answer: SiteAnswer, own_cost: float = 0.0) -> None:
        """Process the flexible sites' solutions. ``own_cost`` is their device cost, if known."""
        coordinator, flexible_buses = self.coordinator, self.coordinator.members
        self.iteration, self._own_cost = self.iteration + 1, own_cost
        self._is_first = self.question is SubproblemKind.TARIFF
        if self.question is SubproblemKind.TARIFF:
            initial = replace(self.offer, target_p=answer.demand_p, target_q=answer.demand_q)
            coordinator.start(initial)
            self.offer = coordinator.offer()
        else:
            coordinator.take(answer, own_cost, is_plain=self.rule.is_close)
        self.result, self.dual = coordinator.result, coordinator.dual
        residual = np.abs(answer.demand_p - self.result.target_p[flexible_buses])
        self.primal = coordinator.primal if not self._is_first else float(residual.max(initial=0.0))
        demand_p, demand_q = (part.copy() for part in self.demand)
        demand_p[flexible_buses], demand_q[flexible_buses] = answer.demand_p, answer.demand_q
        self.demand = demand_p, demand_q
        if self.rule.is_promising(self.result, demand_p, demand_q, own_cost, coordinator.primal):
            self.question = SubproblemKind.CHEAPEST
        else:
            self.go_on()

    def check(self, site_gap: float) -> None:
        """Apply the stopping rule, given the sum of the sites' optimality gaps in currency."""
        gap = self.rule.network_gap(self.result, *self.demand) + site_gap
        reference_cost = self.rule.scale(self.demand[0], self._own_cost)
        if self.rule.is_met(gap / reference_cost, self.coordinator.primal):
            self.status, self.question = RunStatus.CONVERGED, None
        else:
            self.go_on()

    def go_on(self) -> None:
        """Prepare the next iteration, or end the run at the iteration limit."""
        if self.iteration >= self.coordinator.settings.iteration_count_max:
            self.question = None
            return
        if not self._is_first:
            self.offer = self.coordinator.offer()
        elif self._last is not None:
            self.offer = self.coordinator.resume(self._last) or self.offer
        self.question = SubproblemKind.NEAR

    def without(self, buses: Sequence[int], demand_p: Floats, demand_q: Floats) -> "Loop":
        """Return a loop that continues from the current iterate without the sites at ``buses``.

        ``demand_p`` and ``demand_q`` are as in the constructor, and include the forecasts of the
        removed sites.
        """
        coordinator, iterate = self.coordinator, self.offer
        for bus in buses:
            iterate = iterate.without(coordinator.members.index(bus))
            coordinator = coordinator.without(bus)
        stopping_rule = replace(self.rule, retry=Retry(), is_close=False)
        initial = (
            iterate if coordinator.members and self.question is not SubproblemKind.TARIFF else None
        )
        remaining = Loop(
            coordinator, stopping_rule, demand_p, demand_q, opening=initial, last=self._last
        )
        remaining.iteration = self.iteration
        return remaining

    @property
    def is_suspect(self) -> bool:
        """True if the prices, or a failure to converge, suggest that the day is infeasible."""
        if self.question is None:
            return self.status is not RunStatus.CONVERGED
        if self.iteration not in FEASIBILITY_CHECKS:
            return False
        threshold = SUSPICIOUS_PRICE * float(np.max(np.abs(self.rule.buy)))
        is_high = float(np.abs(self.result.price_p).max()) > threshold
        return is_high or bool(self.coordinator.network.unmet())


class Sites(Protocol):
    """A solver for the subproblems of the flexible sites."""

    def answer(self, question: SubproblemKind, offer: ExchangeState, iteration: int) -> SiteAnswer:
        """Solve the subproblems for targets and prices, each (flexible site, interval)."""
        ...

    def site_gap(self, offer: ExchangeState, iteration: int) -> float:
        """Return the cost of the last solutions above the best responses, in currency."""
        ...


class LocalSites:
    """A solver for the sites' subproblems that runs in this process."""

    def __init__(self, day: Day, metric: Metric, pool: ThreadPoolExecutor) -> None:
        self._sites, self._metric, self._pool = [day.sites[i] for i in day.flexible], metric, pool
        no_penalty = np.zeros(len(self._sites))
        self._cheapest = SiteSteps(self._sites, no_penalty, no_penalty, pool)
        self._proximal: SiteSteps | None = None
        self._proximal_scaling = b""
        self._last: SiteAnswer | None = None

    def answer(
        self,
        question: SubproblemKind,
        offer: ExchangeState,
        iteration: int,  # noqa: ARG002 - used by implementations that record it
    ) -> SiteAnswer:
        """Solve the subproblems of all sites.

        Raises
        ------
        InputError
            The constraints of a site are infeasible.
        """
        solver = (
            self._proximal_solver(offer.stiffness)
            if question is SubproblemKind.NEAR
            else self._cheapest
        )
        solution = solver.answer(offer.price_p, offer.price_q, offer.target_p, offer.target_q)
        if question is SubproblemKind.TARIFF and not all(
            map(_is_feasible, self._sites, solution.setpoints)
        ):
            findings = diagnose_infeasible_sites(self._sites)
            if findings:
                raise InputError(findings)
        self._last = solution
        return solution

    def site_gap(self, offer: ExchangeState, iteration: int) -> float:  # noqa: ARG002
        """Return the cost of the last solutions above the best responses, in currency."""
        zeros = np.zeros_like(offer.price_p)
        best = self._cheapest.answer(offer.price_p, offer.price_q, zeros, zeros)
        last = best if self._last is None else self._last
        costs = [self._costs(solutions, offer) for solutions in (last, best)]
        return float(np.maximum(costs[0] - costs[1], 0.0).sum())

    def _costs(self, answer: SiteAnswer, offer: ExchangeState) -> Floats:
        """Return each site's device cost plus its payment at these prices, (flexible site,)."""
        device_costs = [site.cost(x) for site, x in zip(self._sites, answer.setpoints, strict=True)]
        payments = offer.price_p * answer.demand_p + offer.price_q * answer.demand_q
        return np.asarray(np.array(device_costs) + payments.sum(axis=1))

    def _proximal_solver(self, stiffness: Floats) -> SiteSteps:
        """Return the proximal solver, rebuilding it if the penalties have changed."""
        if self._proximal is None or self._proximal_scaling != stiffness.tobytes():
            active = self._metric.active[:, np.newaxis] * stiffness
            reactive = self._metric.reactive[:, np.newaxis] * stiffness
            self._proximal = self._cheapest.with_penalties(active, reactive)
            self._proximal_scaling = stiffness.tobytes()
        return self._proximal


def _is_feasible(site: Site, setpoints: Floats) -> bool:
    """Return whether a best response is feasible. If it is not, no feasible point exists."""
    activity = site.matrix @ setpoints
    violation = np.maximum(site.row_lower - activity, activity - site.row_upper)
    return not bool((violation > FEASIBILITY_TOLERANCE).any())


def without(day: Day, index: int) -> Day:
    """Return the day with an unresponsive site fixed at its uncontrolled set-points."""
    uncontrolled = day.sites[index].uncontrolled
    fixed = replace(day.sites[index], lower=uncontrolled, upper=uncontrolled)
    return replace(day, sites=tuple(fixed if i == index else s for i, s in enumerate(day.sites)))


class CoordinationRun(NamedTuple):
    """The outcome of a coordination run, with a trace of its iterations.

    Attributes
    ----------
    checked
        The iterations in which the optimality gap was checked.
    announced
        For each network step, the number of constraints in the working set after each pass.
    excluded
        The indices of the sites that stopped responding.
    """

    outcome: Coordination
    checked: Sequence[int]
    announced: Sequence[Sequence[int]]
    excluded: tuple[int, ...] = ()


def coordinate(
    day: Day,
    limits: Limits,
    metric: Metric,
    sites: Sites,
    settings: ExchangeSettings,
    start: object = None,
    progress: ProgressSink | None = None,
) -> CoordinationRun:
    """Run ADMM for one day with the given subproblem solver.

    Parameters
    ----------
    day, limits
        The day to plan and its network limits.
    metric
        The penalties of the flexible sites.
    sites
        The solver for their subproblems.
    settings
        The ADMM settings.
    start
        The ``warm`` attribute of the previous day's outcome, used from the second iteration
        on. With any other value, the run continues from the sites' responses to the tariff.
    progress
        A callback for each iteration. An exception from it ends the run.
    """
    setpoints, history = list(day.load_only), list[Progress]()
    gap_check_iterations, working_set_sizes = list[int](), list[list[int]]()
    violations: tuple[tuple[int, int, float], ...] = ()
    previous_day = start if isinstance(start, ExchangeState) else None
    loop = _create_loop(day, limits, metric, settings, previous_day, working_set_sizes)
    try:
        while loop.question is not None:
            iteration = len(history) + 1
            if loop.question is SubproblemKind.CHEAPEST:
                gap_check_iterations.append(len(history))
                loop.check(sites.site_gap(loop.offer, iteration))
            else:
                solutions = sites.answer(loop.question, loop.offer, iteration)
                for index, x in zip(day.flexible, solutions.setpoints, strict=True):
                    setpoints[index] = x
                pairs = zip(day.sites, setpoints, strict=True)
                device_cost = float(sum(site.cost(x) for site, x in pairs))
                loop.take(solutions, device_cost)
                cost = device_cost + loop.rule.exchange_cost(loop.demand[0])
                history.append(Progress(iteration, loop.primal, loop.dual, cost))
                if progress is not None:
                    progress(history[-1])
            if loop.question is not SubproblemKind.CHEAPEST and loop.is_suspect:
                violations = least_violation(day, limits)
                if violations:
                    loop.status = RunStatus.INFEASIBLE
                    break
    except Interrupted:
        loop.status = RunStatus.ABORTED
    result: NetworkTarget = loop.result
    outcome = Coordination(
        status=loop.status,
        setpoints=[] if violations else setpoints,
        price_p=result.price_p,
        price_q=result.price_q,
        rent=float(result.rent.sum()),
        history=tuple(history),
        violations=violations,
        warm=loop.offer,
    )
    return CoordinationRun(outcome, gap_check_iterations, working_set_sizes)


def _create_loop(
    day: Day,
    limits: Limits,
    metric: Metric,
    settings: ExchangeSettings,
    last: ExchangeState | None,
    announced: list[list[int]],
) -> Loop:
    coordinator = Coordinator(KnownDay.of(day), limits, metric, settings)
    stopping_rule, fixed_demand = (
        StopRule.of(day, limits, settings),
        day.demands(list(day.load_only)),
    )
    coordinator.network.announced = announced
    return Loop(coordinator, stopping_rule, *fixed_demand, last=last)


def plan_exchange(
    day: Day,
    limits: Limits,
    settings: ExchangeSettings = SETTINGS,
    start: object = None,
    progress: ProgressSink | None = None,
) -> Coordination:
    """Plan a day by exchange ADMM: sites solve their subproblems and a coordinator updates prices.

    Parameters are those of :func:`coordinate`.
    """
    penalties = Metric.of(day, limits, settings.penalty, settings.evenness)
    with ThreadPoolExecutor() as pool:
        solver = LocalSites(day, penalties, pool)
        run = coordinate(day, limits, penalties, solver, settings, start, progress)
    outcome = run.outcome
    message_count, byte_count = estimate_traffic(
        day,
        outcome.status,
        outcome.iteration_count,
        list(run.checked),
        are_limits_absent=limits.are_absent,
    )
    return replace(outcome, message_count=message_count, byte_count=byte_count)
