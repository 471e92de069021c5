"""Sites whose answers to prices and targets are solved masked, by third parties [masked 3, 5].

The sites' half of a day, whoever coordinates: bids are masked and registered, each offer becomes
one c' a site that is checked by whoever holds the recovery rows, workers solve, validators judge,
and net demands and set-points are recovered.
"""

from collections.abc import Callable
from dataclasses import replace

import msgspec
import numpy as np

from veilgrid.coordination.exchange import ExchangeState
from veilgrid.coordination.loop import Ask, SiteSilent
from veilgrid.coordination.site_step import SiteAnswer
from veilgrid.grid.day import Day
from veilgrid.grid.network import Floats
from veilgrid.masked.edge import EdgeDevice, RegisteredBid, SitePrices, agrees
from veilgrid.masked.mask import MaskedProblem, MaskOptions
from veilgrid.masked.mask_site import site_form
from veilgrid.masked.message import CHEAPEST, NEAR
from veilgrid.masked.record import Misconduct, Watched
from veilgrid.masked.solver_pool import SolverPool
from veilgrid.masked.task import site_gap_of, with_linear
from veilgrid.secret import Randomness


class MaskedSites:
    """The flexible sites of a day with their edge devices.

    Parameters
    ----------
    day
        Whose bids are masked.
    penalty_p, penalty_q : (flexible site,)
        On net demands, at scale one.
    options
        Of the masks.
    pool
        Who solves and judges.
    randomness
        Of the keys.
    misconduct
        Which edge devices, or which coordinator, cheat.
    watch
        Called with the data of each answer.
    """

    def __init__(
        self,
        day: Day,
        penalty_p: Floats,
        penalty_q: Floats,
        options: MaskOptions,
        pool: SolverPool,
        randomness: Randomness,
        misconduct: Misconduct,
        watch: Callable[[Watched], None] | None = None,
    ) -> None:
        self._watch = watch
        self._last: dict[int, Floats] = {}
        self._sites = list(day.sites)
        self.options, self.pool, self._misconduct = options, pool, misconduct
        self.members = list(day.flexible)
        self.edges: dict[int, EdgeDevice] = {}
        self.bids: dict[int, RegisteredBid] = {}
        self.named: list[str] = []
        for place, index in enumerate(self.members):
            form = site_form(day.sites[index], float(penalty_p[place]), float(penalty_q[place]))
            self.edges[index] = EdgeDevice(form, options, randomness)
            self._register(index)
        pool.open({index: bid.book.digest for index, bid in self.bids.items()})

    def _register(self, index: int) -> None:
        traffic, edge = self.pool.traffic, self.edges[index]
        self.bids[index] = RegisteredBid.of(edge)
        traffic.order(len(msgspec.msgpack.encode(self.bids[index].book)))
        both = len(edge.near.octets) + 8 * edge.cheapest.quadratic.size
        traffic.send(both)  # to the store
        traffic.send(both, self.pool.readers)
        rows = self.bids[index].rows
        traffic.send(8 * (rows.matrix.size + rows.offset.size))

    def exclude(self, index: int) -> None:
        """Go on without a site."""
        self.pool.exclude(self.edges[index].name)
        self.members.remove(index)
        del self.edges[index], self.bids[index]

    def answer(self, question: Ask, offer: ExchangeState, iteration: int) -> SiteAnswer:
        """Get accepted answers of all members.

        Raises
        ------
        SiteSilent
            An edge device does not answer.
        """
        for index, since in self._misconduct.refusing.items():
            if iteration >= since and index in self.members:
                raise SiteSilent(index)
        kind = NEAR if question is Ask.NEAR else CHEAPEST
        if kind == NEAR and self.options.is_fresh_each_iteration:
            self._remask()
        problems = self._problems(kind, self._favoured(offer))
        settled = self.pool.settle(kind, iteration, problems)
        records = tuple(settled[index] for index in self.members)
        self._last = {i: settled[i].submission.solution.values for i in self.members}
        demand_p, demand_q = np.zeros_like(offer.price_p), np.zeros_like(offer.price_q)
        setpoints = []
        for place, index in enumerate(self.members):
            own = self.edges[index].setpoints(settled[index].submission.solution)
            demand_p[place], reactive = self.bids[index].demands(self._last[index])
            demand_q[place] = self._sites[index].demand_q(own) if reactive is None else reactive
            setpoints.append(own)
        if self._watch is not None:
            solutions = tuple(self.edges[i].key.recover(y) for i, y in self._last.items())
            seen = demand_p, demand_q, records, tuple(problems.values()), solutions
            self._watch(Watched(iteration, offer, *seen, kind))
        return SiteAnswer(setpoints, demand_p, demand_q)

    def site_gap(self, offer: ExchangeState, iteration: int) -> float:
        """Have the cheapest answers to these prices solved, and compare the last ones."""
        problems = self._problems(CHEAPEST, offer)
        best = self.pool.settle(CHEAPEST, iteration, problems)
        return site_gap_of(
            (problem, self._last[index], best[index].submission.solution.values)
            for index, problem in problems.items()
        )

    def _favoured(self, offer: ExchangeState) -> ExchangeState:
        """Return what a coordinator offers: the same, unless it favours somebody."""
        premium = np.array([self._misconduct.favouring.get(i, 0.0) for i in self.members])
        return replace(offer, price_p=offer.price_p + premium[:, np.newaxis])

    def _problems(self, kind: str, offer: ExchangeState) -> dict[int, MaskedProblem]:
        """Let edge devices mask an offer; a c' that does not follow is replaced [masked 5]."""
        made = {}
        for place, index in enumerate(self.members):
            edge, own = self.edges[index], SitePrices.of(offer, place)
            falsify = self._misconduct.falsifying.get(index)
            problem = edge.task(kind, own if falsify is None else falsify(edge, own))
            due = self.bids[index].linear(kind, own)
            if not agrees(problem.linear, due):
                self.named.append(edge.name)
                problem = with_linear(problem, due)
            made[index] = problem
        return made

    def _remask(self) -> None:
        """Draw fresh keys and register again; workers can keep no factor."""
        for worker in self.pool.workers.values():
            worker.forget()
        for index, edge in self.edges.items():
            edge.remask()
            self._register(index)
