"""The coordination of a masked day as a function of what its operator has taken so far.

After a restart the operator replays what its journal holds and stands where it stood.
"""

from dataclasses import dataclass, field, replace

import numpy as np

from veilgrid.coordination.exchange import (
    Balance,
    Coordinator,
    ExchangeState,
    KnownDay,
    Metric,
    StopRule,
)
from veilgrid.coordination.loop import Ask, Loop
from veilgrid.coordination.outcome import RunStatus
from veilgrid.coordination.public_day import PublicDay
from veilgrid.coordination.site_step import SiteAnswer
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats
from veilgrid.ledger.day_client import LedgerAgreement, bus_of
from veilgrid.masked.mask import RecoveryRows
from veilgrid.masked.message import (
    CHEAPEST,
    NEAR,
    VOID,
    AnswersReceived,
    Declared,
    StepReport,
    floats_of,
    octets_of,
)


@dataclass(slots=True)
class MemberRows:
    """What the operator keeps of a site with a choice."""

    declared: Declared
    rows: RecoveryRows
    near: Floats
    cheapest: Floats


@dataclass(slots=True)
class Session:
    """A day's coordination, begun anew where a site falls out.

    Attributes
    ----------
    rows
        What each member declared.
    fallback_p, fallback_q : (bus, interval), per-unit
        Net demands of sites without choice, and of those that do not take part.
    taken
        Last step of the ledger whose answers were taken.
    last_near
        Masked solutions near the last targets, by member.
    """

    public: PublicDay
    agreement: LedgerAgreement
    rows: dict[str, MemberRows]
    fallback_p: Floats
    fallback_q: Floats
    excluded: set[str] = field(default_factory=set)
    status: str = ""
    primal: float = np.inf
    taken: int = 0
    report: StepReport | None = None
    last_near: dict[str, Floats] = field(default_factory=dict)
    loop: Loop = field(init=False)

    @property
    def members(self) -> list[str]:
        """Sites with a choice that take part, in bus order."""
        return [name for name in self.agreement.members if name not in self.excluded]

    @property
    def indices(self) -> list[int]:
        """Their buses."""
        return [self.agreement.buses.index(bus_of(name)) for name in self.members]

    @property
    def kind(self) -> str:
        """What is asked now: the cheapest answers to prices, or those near targets."""
        is_over = self.loop.status is RunStatus.CONVERGED
        return CHEAPEST if is_over or self.loop.question is Ask.CHEAPEST else NEAR

    @property
    def offer(self) -> ExchangeState:
        """The targets and prices that members are offered."""
        return self.loop.offer

    @property
    def iterations(self) -> int:
        """Of the coordination so far."""
        return self.loop.iteration

    @property
    def dual(self) -> float:
        """Movement of targets in the last step, currency per per-unit."""
        return self.loop.dual

    def begin(self, start: ExchangeState | None = None, iteration: int = 0) -> None:
        """Start, at the tariff or where a site fell out."""
        register, settings = self.public.register, self.public.settings
        members = self.indices
        inverse_penalty_p, inverse_penalty_q = (
            register.inverse_penalty_p[members],
            register.inverse_penalty_q[members],
        )
        reactive = np.divide(
            1.0,
            inverse_penalty_q,
            out=np.zeros_like(inverse_penalty_q),
            where=inverse_penalty_q > 0.0,
        )
        terms = KnownDay(
            members=tuple(members),
            names=self.agreement.buses,
            buy=register.buy,
            sell=register.sell,
        )
        # H' registered once would have to be registered anew, entry by entry.
        fixed = replace(settings, balance=Balance.NONE)
        metric = Metric(active=1.0 / inverse_penalty_p, reactive=reactive)
        rule = StopRule(
            limits=register.limits,
            buy=register.buy,
            sell=register.sell,
            settings=settings,
            turnover_min=self.public.turnover_min * register.unit,
        )
        if start is None:
            blank = np.zeros((len(members), register.interval_count))
            start = ExchangeState(
                target_p=self.fallback_p[members],
                target_q=self.fallback_q[members],
                price_p=blank + register.buy,
                price_q=blank,
            )
        coordinator = Coordinator(terms, register.limits, metric, fixed)
        self.loop = Loop(coordinator, rule, self.fallback_p, self.fallback_q, opening=start)
        self.loop.iteration = iteration

    def absorb(self, taken: AnswersReceived) -> None:
        """Take what a step came to and decide what the next one is."""
        self.taken = taken.step
        if taken.kind == VOID:
            self._without(taken.excluded)
            self.report = StepReport(taken.step, VOID, tuple(self.members))
            return
        if taken.kind == CHEAPEST:
            self.loop.check(taken.site_gap)
            self.report = self._checked(taken.step)
        else:
            self._take(taken, *self._recovered(taken))
        if self.loop.question is None:
            self.status = str(self.loop.status)

    def _recovered(self, taken: AnswersReceived) -> tuple[Floats, Floats]:
        """Recover the members' net demands with the rows that sites declared."""
        count = self.public.register.interval_count
        demand_p = np.zeros((len(self.members), count))
        demand_q = np.zeros_like(demand_p)
        self.last_near = {}
        for place, site in enumerate(self.members):
            masked = floats_of(taken.variables[site], len(self.rows[site].near))
            invariant(masked is not None, "what was taken was read before")
            self.last_near[site] = np.asarray(masked)
            found = self.rows[site].rows.recover(self.last_near[site])
            demand_p[place] = found[:count]
            uncontrolled = self.fallback_q[self.indices[place]]
            demand_q[place] = found[count:] if len(found) > count else uncontrolled
        return demand_p, demand_q

    def _take(self, taken: AnswersReceived, demand_p: Floats, demand_q: Floats) -> None:
        members = self.indices
        self.loop.take(SiteAnswer([], demand_p, demand_q))
        target = self.loop.result
        target_p, target_q = target.target_p[members], target.target_q[members]
        off = np.abs(np.concatenate([demand_p - target_p, demand_q - target_q]))
        self.primal = float(off.max(initial=0.0))
        self.report = StepReport(
            taken.step,
            NEAR,
            tuple(self.members),
            octets_of(demand_p),
            octets_of(demand_q),
            octets_of(target_p),
            octets_of(target_q),
        )

    def _checked(self, step: int) -> StepReport:
        """Report a check of the plan; if it ends the day, with all that it is settled by."""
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
        )

    def _without(self, excluded: tuple[str, ...]) -> None:
        """Go on without sites: they count at their forecast, the others where they stood."""
        before, offer = self.members, self.offer
        self.excluded |= set(excluded)
        places = [before.index(name) for name in self.members]
        self.status = ""
        if not places:
            self.status = "nobody"
            return
        start = ExchangeState(
            target_p=offer.target_p[places],
            target_q=offer.target_q[places],
            price_p=offer.price_p[places],
            price_q=offer.price_q[places],
        )
        self.begin(start, self.iterations)

    def linear(self, name: str) -> Floats:
        """Return the c' of a site that follows from the present offer."""
        place, row = self.members.index(name), self.rows[name]
        register, index = self.public.register, self.indices[place]
        offer, is_near = self.offer, self.kind == NEAR
        pull = 1.0 if is_near else 0.0
        inverse_penalty_p, inverse_penalty_q = (
            register.inverse_penalty_p[index],
            register.inverse_penalty_q[index],
        )
        move = [offer.price_p[place] - pull * offer.target_p[place] / inverse_penalty_p]
        if inverse_penalty_q > 0.0:
            move.append(offer.price_q[place] - pull * offer.target_q[place] / inverse_penalty_q)
        own = row.near if is_near else row.cheapest
        return np.asarray(own + row.rows.matrix.T @ np.concatenate(move))
