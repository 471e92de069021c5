"""The ADMM loop that the schemes share: send prices, solve subproblems, update, stop [model 4].

Who answers is an argument: sites that solve their own problems, workers that solve them masked, or
whoever records what was said besides. :class:`Loop` itself asks nobody. It says what is to be asked
next, so that a coordinator whose answers arrive as messages runs the same one.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from enum import StrEnum
from typing import Final, NamedTuple, Protocol

import numpy as np

from veilgrid.coordination._traffic_model import traffic
from veilgrid.coordination.baselines import least_violation, site_findings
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
"""The defaults of every scheme that moves prices."""

SUSPICION = (10, 20, 40, 80)
"""Iterations at which extreme prices make the run ask whether the day is feasible."""

SUSPICIOUS_PRICE = 10.0
"""A nodal price of so many times the highest tariff is extreme."""

POSSIBLE_MAX = 1e-5
"""Per-unit; an answer that breaks a rule of its own site by more was not found at all."""


class Ask(StrEnum):
    """What sites are asked: to answer near targets, or the cheapest that prices alone allow."""

    TARIFF = "tariff"
    """First: the cheapest answer to the substation's tariff."""
    NEAR = "near"
    CHEAPEST = "cheapest"
    """What would be cheapest at the present prices: by so much the plan may miss the optimum."""


class Loop:
    """One coordination from question to question; pure.

    Parameters
    ----------
    coordinator, rule
        Who moves prices, and when it may stop.
    demand_p, demand_q : (bus, interval), per-unit
        Of sites without choice; rows of the others are ignored.
    opening
        Targets and prices to begin from; without any the sites are first asked for their answers
        to the tariff.
    last
        Where the last day ended; taken up after the first answers.

    Attributes
    ----------
    question
        What to ask now; ``None`` at the end.
    offer
        The targets and prices that go with it.
    result
        Network step whose targets and prices were answered last.
    demand : two of (bus, interval)
        Net demands of all buses by the last answers.
    primal : per-unit
        Largest difference of the last answers from the targets of ``result``.
    dual : currency per per-unit
        How far targets moved before, times penalties.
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
            blank = np.zeros((len(coordinator.members), demand_p.shape[1]))
            self.offer = ExchangeState(
                target_p=blank, target_q=blank, price_p=blank + rule.buy, price_q=blank
            )
            self.question: Ask | None = Ask.TARIFF
        else:
            coordinator.start(opening)
            self.offer, self.question = coordinator.offer(), Ask.NEAR
            self.result = coordinator.result

    def take(self, answer: SiteAnswer, own_cost: float = 0.0) -> None:
        """Take the members' answers; ``own_cost`` is what their devices cost, if it is known."""
        coordinator, members = self.coordinator, self.coordinator.members
        self.iteration, self._own_cost = self.iteration + 1, own_cost
        self._is_first = self.question is Ask.TARIFF
        if self.question is Ask.TARIFF:
            opening = replace(self.offer, target_p=answer.demand_p, target_q=answer.demand_q)
            coordinator.start(opening)
            self.offer = coordinator.offer()
        else:
            coordinator.take(answer, own_cost, is_plain=self.rule.is_close)
        self.result, self.dual = coordinator.result, coordinator.dual
        off = np.abs(answer.demand_p - self.result.target_p[members])
        self.primal = coordinator.primal if not self._is_first else float(off.max(initial=0.0))
        demand_p, demand_q = (part.copy() for part in self.demand)
        demand_p[members], demand_q[members] = answer.demand_p, answer.demand_q
        self.demand = demand_p, demand_q
        if self.rule.is_promising(self.result, demand_p, demand_q, own_cost, coordinator.primal):
            self.question = Ask.CHEAPEST
        else:
            self.go_on()

    def check(self, site_gap: float) -> None:
        """Take by how much the members' cheapest answers would be cheaper, currency in all."""
        gap = self.rule.network_gap(self.result, *self.demand) + site_gap
        size = self.rule.scale(self.demand[0], self._own_cost)
        if self.rule.is_met(gap / size, self.coordinator.primal):
            self.status, self.question = RunStatus.CONVERGED, None
        else:
            self.go_on()

    def go_on(self) -> None:
        """Make the next offer, unless there were enough."""
        if self.iteration >= self.coordinator.settings.iteration_count_max:
            self.question = None
            return
        if not self._is_first:
            self.offer = self.coordinator.offer()
        elif self._last is not None:
            self.offer = self.coordinator.resume(self._last) or self.offer
        self.question = Ask.NEAR

    def without(self, buses: Sequence[int], demand_p: Floats, demand_q: Floats) -> "Loop":
        """Return the loop that goes on without some members, the others from where they stand.

        ``demand_p`` and ``demand_q`` are as at the beginning, with the forecasts of these sites.
        """
        coordinator, offer = self.coordinator, self.offer
        for bus in buses:
            offer = offer.without(coordinator.members.index(bus))
            coordinator = coordinator.without(bus)
        rule = replace(self.rule, retry=Retry(), is_close=False)
        opening = offer if coordinator.members and self.question is not Ask.TARIFF else None
        rest = Loop(coordinator, rule, demand_p, demand_q, opening=opening, last=self._last)
        rest.iteration = self.iteration
        return rest

    @property
    def is_suspect(self) -> bool:
        """Whether prices say that the day may have no plan at all."""
        if self.question is None:
            return self.status is not RunStatus.CONVERGED
        if self.iteration not in SUSPICION:
            return False
        highest = SUSPICIOUS_PRICE * float(np.max(np.abs(self.rule.buy)))
        is_high = float(np.abs(self.result.price_p).max()) > highest
        return is_high or bool(self.coordinator.network.unmet())


class Sites(Protocol):
    """Who answers for the sites with a choice."""

    def answer(self, question: Ask, offer: ExchangeState, iteration: int) -> SiteAnswer:
        """Answer an offer, arrays (member, interval)."""
        ...

    def site_gap(self, offer: ExchangeState, iteration: int) -> float:
        """Return what the last answers cost more than the cheapest at these prices, currency."""
        ...


class LocalSites:
    """Sites that solve their own problems, in this process."""

    def __init__(self, day: Day, metric: Metric, pool: ThreadPoolExecutor) -> None:
        self._sites, self._metric, self._pool = [day.sites[i] for i in day.flexible], metric, pool
        nothing = np.zeros(len(self._sites))
        self._cheapest = SiteSteps(self._sites, nothing, nothing, pool)
        self._near: SiteSteps | None = None
        self._near_to = b""
        self._last: SiteAnswer | None = None

    def answer(
        self,
        question: Ask,
        offer: ExchangeState,
        iteration: int,  # noqa: ARG002 - for those who record it
    ) -> SiteAnswer:
        """Let all sites answer.

        Raises
        ------
        InputError
            The rules of a site contradict each other.
        """
        near = self._near_at(offer.stiffness) if question is Ask.NEAR else self._cheapest
        found = near.answer(offer.price_p, offer.price_q, offer.target_p, offer.target_q)
        if question is Ask.TARIFF and not all(map(_is_possible, self._sites, found.setpoints)):
            findings = site_findings(self._sites)
            if findings:
                raise InputError(findings)
        self._last = found
        return found

    def site_gap(self, offer: ExchangeState, iteration: int) -> float:  # noqa: ARG002
        """Compare the last answers with the cheapest ones."""
        blank = np.zeros_like(offer.price_p)
        best = self._cheapest.answer(offer.price_p, offer.price_q, blank, blank)
        last = best if self._last is None else self._last
        costs = [self._costs(answer, offer) for answer in (last, best)]
        return float(np.maximum(costs[0] - costs[1], 0.0).sum())

    def _costs(self, answer: SiteAnswer, offer: ExchangeState) -> Floats:
        """Return each site's own cost with what it pays at these prices, (member,)."""
        own = [site.cost(x) for site, x in zip(self._sites, answer.setpoints, strict=True)]
        paid = offer.price_p * answer.demand_p + offer.price_q * answer.demand_q
        return np.asarray(np.array(own) + paid.sum(axis=1))

    def _near_at(self, stiffness: Floats) -> SiteSteps:
        """Prepare the sites' problems anew where penalties changed."""
        if self._near is None or self._near_to != stiffness.tobytes():
            active = self._metric.active[:, np.newaxis] * stiffness
            reactive = self._metric.reactive[:, np.newaxis] * stiffness
            self._near = self._cheapest.with_penalties(active, reactive)
            self._near_to = stiffness.tobytes()
        return self._near


def _is_possible(site: Site, setpoints: Floats) -> bool:
    """Whether a site's cheapest answer keeps the site's own rules: else these contradict."""
    activity = site.matrix @ setpoints
    off = np.maximum(site.row_lower - activity, activity - site.row_upper)
    return not bool((off > POSSIBLE_MAX).any())


def without(day: Day, index: int) -> Day:
    """Return the day with a silent site fixed at its register's fallback."""
    uncontrolled = day.sites[index].uncontrolled
    fixed = replace(day.sites[index], lower=uncontrolled, upper=uncontrolled)
    return replace(day, sites=tuple(fixed if i == index else s for i, s in enumerate(day.sites)))


class Coordinated(NamedTuple):
    """A coordinated day and the way to it.

    Attributes
    ----------
    checked
        Iterations whose plan was compared with the cheapest answers.
    announced
        By network step, how many limits were in play after each pass over the network.
    excluded
        Sites that fell silent, by index.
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
) -> Coordinated:
    """Coordinate a day with whoever answers.

    Parameters
    ----------
    day, limits
        What to plan and within which limits.
    metric
        Penalties of the sites with a choice.
    sites
        Who answers for them.
    settings
        How.
    start
        ``warm`` of the last day's outcome, used from the second iteration on; anything else goes
        on from the first answers, which are to the tariff.
    progress
        Called once an iteration; an exception from it ends the run.
    """
    setpoints, history = list(day.load_only), list[Progress]()
    checked, announced = list[int](), list[list[int]]()
    violations: tuple[tuple[int, int, float], ...] = ()
    last = start if isinstance(start, ExchangeState) else None
    loop = _begun(day, limits, metric, settings, last, announced)
    try:
        while loop.question is not None:
            iteration = len(history) + 1
            if loop.question is Ask.CHEAPEST:
                checked.append(len(history))
                loop.check(sites.site_gap(loop.offer, iteration))
            else:
                answer = sites.answer(loop.question, loop.offer, iteration)
                for index, x in zip(day.flexible, answer.setpoints, strict=True):
                    setpoints[index] = x
                pairs = zip(day.sites, setpoints, strict=True)
                own_cost = float(sum(site.cost(x) for site, x in pairs))
                loop.take(answer, own_cost)
                cost = own_cost + loop.rule.exchange_cost(loop.demand[0])
                history.append(Progress(iteration, loop.primal, loop.dual, cost))
                if progress is not None:
                    progress(history[-1])
            if loop.question is not Ask.CHEAPEST and loop.is_suspect:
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
    return Coordinated(outcome, checked, announced)


def _begun(
    day: Day,
    limits: Limits,
    metric: Metric,
    settings: ExchangeSettings,
    last: ExchangeState | None,
    announced: list[list[int]],
) -> Loop:
    coordinator = Coordinator(KnownDay.of(day), limits, metric, settings)
    rule, known = StopRule.of(day, limits, settings), day.demands(list(day.load_only))
    coordinator.network.announced = announced
    return Loop(coordinator, rule, *known, last=last)


def plan_exchange(
    day: Day,
    limits: Limits,
    settings: ExchangeSettings = SETTINGS,
    start: object = None,
    progress: ProgressSink | None = None,
) -> Coordination:
    """Plan a day by exchange ADMM: sites solve their own problems, a coordinator moves prices.

    Parameters are those of :func:`coordinate`.
    """
    metric = Metric.of(day, limits, settings.penalty, settings.evenness)
    with ThreadPoolExecutor() as pool:
        sites = LocalSites(day, metric, pool)
        found = coordinate(day, limits, metric, sites, settings, start, progress)
    outcome = found.outcome
    messages, octets = traffic(
        day,
        outcome.status,
        outcome.iteration_count,
        list(found.checked),
        are_limits_absent=limits.are_absent,
    )
    return replace(outcome, message_count=messages, byte_count=octets)
