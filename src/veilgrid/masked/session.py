"""The coordination state of a masked day, derived from the solutions received so far.

After a restart, the operator replays its journal and reaches the same state.

In each *step* on the ledger, workers solve one masked subproblem for every flexible site. The
prices and targets determine its linear cost c'.
"""

from dataclasses import dataclass, field, replace
from typing import Final

import numpy as np

from veilgrid.coordination.coordinator import (
    Balance,
    Coordinator,
    ExchangeState,
    KnownDay,
    Metric,
)
from veilgrid.coordination.loop import Loop, SubproblemKind
from veilgrid.coordination.outcome import Progress, RunStatus
from veilgrid.coordination.public.float_bytes import decode_checked_doubles, octets_of
from veilgrid.coordination.public.public_day import PublicDay
from veilgrid.coordination.site_step import SiteAnswer
from veilgrid.coordination.stopping_rule import StopRule
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats
from veilgrid.ledger.day.client import LedgerAgreement, bus_of
from veilgrid.masked.edge_device import RegisteredBid, SitePrices
from veilgrid.masked.messages import (
    CHEAPEST,
    VOID,
    AnswersReceived,
    Offered,
    StepReport,
    Tasked,
)

WHOLE_COST_MAX: Final = 4.0
"""Gaps are relative to the total cost, capped at this multiple of the substation's cost."""


class _CheckedStopRule(StopRule):
    """A stopping rule that validators, who know only the substation cost, accept [masked 3.3]."""

    def scale(self, demand_p: Floats, own_cost: float) -> float:
        """Return the reference cost of relative gaps, in currency units."""
        total, exchange = super().scale(demand_p, own_cost), super().scale(demand_p, 0.0)
        return min(total, WHOLE_COST_MAX * exchange)


@dataclass(slots=True)
class Session:
    """The ADMM loop of a day, driven by subproblem solutions that arrive as messages.

    Attributes
    ----------
    bids
        The registered data of each flexible site.
    fallback_p, fallback_q : (bus, interval), per-unit
        The net demands of inflexible sites and of sites that do not take part.
    taken
        The last ledger step whose solutions were applied.
    answers
        The masked solutions that form the current plan, by site.
    answered
        The prices and targets that these solutions respond to.
    history, checked
        One entry per iteration, and the iterations in which the optimality gap was checked.
    """

    public: PublicDay
    agreement: LedgerAgreement
    bids: dict[str, RegisteredBid]
    fallback_p: Floats
    fallback_q: Floats
    excluded: set[str] = field(default_factory=set)
    status: str = ""
    primal: float = np.inf
    taken: int = 0
    report: StepReport | None = None
    answers: dict[str, Floats] = field(default_factory=dict)
    history: list[Progress] = field(default_factory=list)
    checked: list[int] = field(default_factory=list)
    answered: ExchangeState = field(init=False)
    loop: Loop = field(init=False)

    @property
    def members(self) -> list[str]:
        """The flexible sites that take part, in bus order."""
        return [name for name in self.agreement.members if name not in self.excluded]

    @property
    def indices(self) -> list[int]:
        """The bus indices of the flexible sites that take part."""
        return [self.agreement.buses.index(bus_of(name)) for name in self.members]

    @property
    def kind(self) -> str:
        """The kind of the current subproblem, or of the last one after convergence."""
        return (self.loop.question or SubproblemKind.CHEAPEST).value

    @property
    def iterations(self) -> int:
        """The number of ADMM iterations so far."""
        return self.loop.iteration

    @property
    def dual(self) -> float:
        """The dual residual of the last step, currency per per-unit."""
        return self.loop.dual

    def begin(self, *, asks_tariff: bool, last: ExchangeState | None = None) -> None:
        """Start from the best responses to the tariff or, for old journals, from the forecasts.

        The final iterate of the previous day, if given, is applied after the first solutions.
        """
        register, settings = self.public.register, self.public.settings
        buses = self.indices
        inverse_penalty_p, inverse_penalty_q = (
            register.inverse_penalty_p[buses],
            register.inverse_penalty_q[buses],
        )
        reactive = np.divide(
            1.0,
            inverse_penalty_q,
            out=np.zeros_like(inverse_penalty_q),
            where=inverse_penalty_q > 0.0,
        )
        view = KnownDay(
            members=tuple(buses),
            names=self.agreement.buses,
            buy=register.buy,
            sell=register.sell,
        )
        penalties = Metric(active=1.0 / inverse_penalty_p, reactive=reactive)
        rule = _CheckedStopRule(
            limits=register.limits,
            buy=register.buy,
            sell=register.sell,
            settings=settings,
            turnover_min=self.public.turnover_min * register.unit,
        )
        start, balance = None, Balance.BY_DAY
        if not asks_tariff:
            balance = Balance.NONE
            zeros = np.zeros((len(buses), register.interval_count))
            start = ExchangeState(
                target_p=self.fallback_p[buses],
                target_q=self.fallback_q[buses],
                price_p=zeros + register.buy,
                price_q=zeros,
            )
        coordinator = Coordinator(
            view, register.limits, penalties, replace(settings, balance=balance)
        )
        forecasts = self.fallback_p, self.fallback_q
        self.loop = Loop(coordinator, rule, *forecasts, opening=start, last=last)

    def absorb(self, received: AnswersReceived) -> None:
        """Apply the solutions of a step and determine the next step."""
        self.taken = received.step
        if received.kind == VOID:
            self._without(received.excluded)
            self.report = StepReport(received.step, VOID, tuple(self.members))
            return
        if received.kind == CHEAPEST:
            self.checked.append(self.iterations)
            self.loop.check(received.site_gap)
            self.report = self._report_check(received.step)
        else:
            self._take(received, *self._recover_demands(received))
        if self.loop.question is None:
            self.status = str(self.loop.status)

    def _recover_demands(self, received: AnswersReceived) -> tuple[Floats, Floats]:
        """Unmask the net demands with the rows of their masks that the sites have disclosed."""
        count = self.public.register.interval_count
        demand_p = np.zeros((len(self.members), count))
        demand_q = np.zeros_like(demand_p)
        self.answers, indices = {}, self.indices
        for position, site in enumerate(self.members):
            masked = decode_checked_doubles(received.variables[site], len(self.bids[site].near))
            invariant(masked is not None, "applied solutions were validated before")
            self.answers[site] = np.asarray(masked)
            demand_p[position], reactive = self.bids[site].demands(self.answers[site])
            uncontrolled = self.fallback_q[indices[position]]
            demand_q[position] = uncontrolled if reactive is None else reactive
        return demand_p, demand_q

    def _take(self, received: AnswersReceived, demand_p: Floats, demand_q: Floats) -> None:
        buses, loop, self.answered = self.indices, self.loop, self.loop.offer
        loop.take(SiteAnswer([], demand_p, demand_q), received.own_cost)
        cost = received.own_cost + loop.rule.exchange_cost(loop.demand[0])
        self.history.append(Progress(loop.iteration, loop.primal, loop.dual, cost))
        target = loop.result
        target_p, target_q = target.target_p[buses], target.target_q[buses]
        residual = np.abs(np.concatenate([demand_p - target_p, demand_q - target_q]))
        self.primal = float(residual.max(initial=0.0))
        self.report = StepReport(
            received.step,
            received.kind,
            tuple(self.members),
            octets_of(demand_p),
            octets_of(demand_q),
            octets_of(target_p),
            octets_of(target_q),
        )

    def _report_check(self, step: int) -> StepReport:
        """Report a check of the plan; the last one includes the data for the settlement."""
        if self.loop.status is not RunStatus.CONVERGED:
            return StepReport(step, CHEAPEST, tuple(self.members))
        target, demand = self.loop.result, self.loop.demand
        return StepReport(
            step,
            CHEAPEST,
            tuple(self.members),
            target_p=octets_of(target.target_p),
            target_q=octets_of(target.target_q),
            price_p=octets_of(target.price_p),
            price_q=octets_of(target.price_q),
            total_p=octets_of(demand[0]),
            total_q=octets_of(demand[1]),
            rent=float(target.rent.sum()),
            is_last=True,
            inner=float(self.loop.coordinator.network.inner),
        )

    def _without(self, excluded: tuple[str, ...]) -> None:
        """Continue without these sites, counting them at their forecast."""
        before = self.indices
        self.excluded |= set(excluded)
        self.status = "" if self.members else "nobody"  # No flexible site is left.
        if self.members:
            removed = sorted(set(before) - set(self.indices))
            self.loop = self.loop.without(removed, self.fallback_p, self.fallback_q)

    def prices(self, site: str) -> SitePrices:
        """Return a site's current prices and targets."""
        return SitePrices.of(self.loop.offer, self.members.index(site))

    def linear(self, site: str) -> Floats:
        """Return the c' of a site that follows from the current prices and targets."""
        return self.bids[site].linear(self.kind, self.prices(site))

    def asked(self, step: int, site: str, site_prices: SitePrices) -> tuple[Offered, Tasked]:
        """Return the message with a site's prices, and the task for workers and validators."""
        linear = octets_of(self.bids[site].linear(self.kind, site_prices))
        prices = octets_of(site_prices.price_p), octets_of(site_prices.price_q)
        targets = octets_of(site_prices.target_p), octets_of(site_prices.target_q)
        price_message = Offered(step, self.kind, site, *prices, *targets, linear, site_prices.power)
        return price_message, self.bids[site].book.tasked(
            step, self.kind, linear, site_prices.power
        )
