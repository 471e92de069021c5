"""The coordinator of exchange ADMM: its settings, penalties and iterates [model 4].

Written as Douglas-Rachford splitting: the state is one array, the *state* of each flexible site and
interval (net demand plus price over penalty). The network step turns states into targets and
prices, the sites answer near their targets, and ``state += relaxation (answer - target)``. Prices
come out of the network step, so they are always prices that this network can have, and the
Lagrangian at them bounds the optimum from below (:mod:`veilgrid.coordination.optimality_gap`).

Sites without any choice are rigid: their penalty is infinite, which takes them out of the
iteration; their prices still come from the network step.
"""

from dataclasses import dataclass, replace
from enum import StrEnum

import numpy as np

from veilgrid.coordination.anderson import (
    GuardedAnderson,
    IntervalBalance,
    Powers,
    stiffness_of,
)
from veilgrid.coordination.network_step import NetworkStep, NetworkTarget
from veilgrid.coordination.site_step import SiteAnswer
from veilgrid.errors import invariant
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats

TIGHTENED = (4, 8, 16, 32, 64)
"""Iterations at which the inner distance from limits is set anew."""

DEARER = 1.5
"""Later it is set anew where it has come to cost so many times what it may."""

SCALE_LEAST = 1e-3
"""Part of all payments at the substation that costs count for at least, where they cancel."""


class Balance(StrEnum):
    """Of which penalties the movements of prices and targets are balanced together.

    Masked sites balance the day as a whole: workers would learn more from a factor an interval.
    """

    BY_INTERVAL = "interval"
    BY_DAY = "day"
    NONE = "none"


@dataclass(frozen=True, slots=True, kw_only=True)
class ExchangeSettings:
    """How the exchange scheme runs. The defaults were measured, see docs/protocols/coordination.md.

    Attributes
    ----------
    iteration_count_max : > 0
    gap_max : > 0
        The run stops when the certified gap is below it.
    excess_max : > 0, per-unit
        ... and no network row is exceeded by more,
    apart_max : > 0, per-unit
        ... and flows and squared voltages are no further from those that were agreed on.
    penalty : > 0
        In units of the mean tariff over a site's own range of power.
    relaxation : in [1, 2)
    evenness : in [0, 1]
        1 = the same penalty for all sites, 0 = inversely to each site's range of power.
    memory : >= 1
        Past iterations that Anderson acceleration mixes; 1 = none.
    mixing_interval : >= 1
        Plain iterations from one mixing to the next.
    inner_share : in [0, 1)
        Part of ``gap_max`` that may be spent on an inner distance from limits.
    balance
        How penalties change on the way (:class:`IntervalBalance`).
    shadow_price_max : > 0
        Ceiling of a row's shadow price in units of the highest tariff.
    """

    iteration_count_max: int = 200
    gap_max: float = 8e-5
    excess_max: float = 9e-7
    apart_max: float = np.inf
    penalty: float = 1.5
    relaxation: float = 1.7
    evenness: float = 0.5
    memory: int = 20
    mixing_interval: int = 3
    inner_share: float = 0.5
    balance: Balance = Balance.BY_INTERVAL
    shadow_price_max: float = 200.0


@dataclass(frozen=True, kw_only=True)
class ExchangeState:
    """Where a run stopped, to start the next day from.

    Attributes
    ----------
    target_p, target_q, price_p, price_q : (flexible site, interval)
    powers : (interval,), None = all zero
        Of :data:`BALANCE_FACTOR`, by which penalties are multiplied from here on. Another day
        begins without: what is out of balance differs too much.
    members
        Names of the sites; empty = in the order of the day that is planned.
    """

    target_p: Floats
    target_q: Floats
    price_p: Floats
    price_q: Floats
    powers: Powers | None = None
    members: tuple[str, ...] = ()

    @property
    def stiffness(self) -> Floats:
        """By which penalties are multiplied from here on, (interval,)."""
        if self.powers is None:
            return np.ones(self.target_p.shape[1])
        return stiffness_of(self.powers)

    def without(self, place: int) -> "ExchangeState":
        """Return the targets and prices of all sites but one."""
        return ExchangeState(
            target_p=np.delete(self.target_p, place, axis=0),
            target_q=np.delete(self.target_q, place, axis=0),
            price_p=np.delete(self.price_p, place, axis=0),
            price_q=np.delete(self.price_q, place, axis=0),
        )

    def fitted(self, opening: "ExchangeState") -> "ExchangeState | None":
        """Take over what fits another day: ``None`` if nothing does.

        Parameters
        ----------
        opening
            Of the other day: its first answers to the tariff. Sites that are flexible only there
            start from it.
        """
        place = {name: row for row, name in enumerate(self.members)}
        known = [row for row, name in enumerate(opening.members) if name in place]
        if not known or self.target_p.shape[1:] != opening.target_p.shape[1:]:
            return None
        rows = [place[opening.members[row]] for row in known]

        def merged(old: Floats, new: Floats) -> Floats:
            both = new.copy()
            both[known] = old[rows]
            return both

        return ExchangeState(
            target_p=merged(self.target_p, opening.target_p),
            target_q=merged(self.target_q, opening.target_q),
            price_p=merged(self.price_p, opening.price_p),
            price_q=merged(self.price_q, opening.price_q),
            members=opening.members,
        )


@dataclass(frozen=True, kw_only=True)
class Metric:
    """Penalties of the flexible sites.

    Attributes
    ----------
    active, reactive : (flexible site,), currency per per-unit squared and interval
        ``reactive`` is zero where reactive power does not matter.
    """

    active: Floats
    reactive: Floats

    @classmethod
    def of(cls, day: Day, limits: Limits, penalty: float, evenness: float) -> "Metric":
        """Scale penalties by the tariff and by each site's range of power.

        A site with twice the range may move twice as far for the same price; that makes the
        iteration independent of currency and base.
        """
        ranges = np.array(
            [
                float(np.max(np.abs(site.inject_p) @ (site.upper - site.lower), initial=0.0))
                for site in (day.sites[i] for i in day.flexible)
            ]
        )
        price = float(np.mean(np.maximum(np.abs(day.buy), np.abs(day.sell)))) or 1.0
        widest = float(ranges.max(initial=0.0)) or 1.0
        own = np.maximum(ranges, 0.05 * widest)
        middle = float(np.median(own)) if len(own) else 1.0
        active = penalty * price / (own ** (1.0 - evenness) * middle**evenness)
        return cls(active=active, reactive=np.zeros_like(active) if limits.are_absent else active)

    def without(self, place: int) -> "Metric":
        """Leave out one of the sites."""
        return Metric(
            active=np.delete(self.active, place), reactive=np.delete(self.reactive, place)
        )


@dataclass(frozen=True, kw_only=True)
class KnownDay:
    """What a coordinator knows of a day: no site's own problem is among it.

    Attributes
    ----------
    members
        Buses of the sites with a choice.
    names
        Of all sites.
    buy, sell : (interval,)
        Tariff, currency per per-unit and interval.
    """

    members: tuple[int, ...]
    names: tuple[str, ...]
    buy: Floats
    sell: Floats

    @classmethod
    def of(cls, day: Day) -> "KnownDay":
        """Take them from a day."""
        names = tuple(str(site.name) for site in day.sites)
        return cls(members=tuple(day.flexible), names=names, buy=day.buy, sell=day.sell)


def shadow_price_ceiling(settings: ExchangeSettings, day: "Day | KnownDay") -> float:
    """Return the largest shadow price of a row, currency.

    Where energy costs nothing to buy, it is measured by what it sells for, or by one: limits have
    to be worth something.
    """
    highest = float(np.max(np.abs(day.buy))) or float(np.max(np.abs(day.sell))) or 1.0
    return settings.shadow_price_max * highest


def is_tightened(iteration: int, inner_cost: float, budget: float) -> bool:
    """Whether the inner distance is set anew: at given iterations, then where it has become dear.

    Shadow prices of rows swing in between, and each change costs iterations.
    """
    is_dear = iteration > TIGHTENED[-1] and inner_cost > DEARER * budget
    return iteration in TIGHTENED or is_dear


def _inverse(penalty: Floats) -> Floats:
    """One over penalties where there are any."""
    return np.divide(1.0, penalty, out=np.zeros_like(penalty), where=penalty > 0.0)


def _spread(values: Floats, members: list[int], count: int) -> Floats:
    wide = np.zeros((count, *values.shape[1:]))
    wide[members] = values
    return wide


class Coordinator:
    """The coordinator's half: keeps the states, asks for answers, certifies.

    Pure arrays; :meth:`offer` and :meth:`take` alternate.
    """

    def __init__(
        self, terms: KnownDay, limits: Limits, metric: Metric, settings: ExchangeSettings
    ) -> None:
        self.settings, self.metric, self.members = settings, metric, list(terms.members)
        self._terms, self._limits = terms, limits
        self._count, interval_count = len(terms.names), len(terms.buy)
        self._balance = IntervalBalance(interval_count)
        self._moved = np.zeros((2, interval_count))
        self._names = tuple(terms.names[i] for i in terms.members)
        self._opening: ExchangeState | None = None
        self.network = NetworkStep(
            limits,
            terms.buy,
            terms.sell,
            _spread(_inverse(metric.active), self.members, self._count),
            _spread(_inverse(metric.reactive), self.members, self._count),
            shadow_price_ceiling(settings, terms),
        )
        self._stiffen()
        self._has_reactive = bool((metric.reactive > 0.0).any())
        self._mixer = GuardedAnderson(settings.memory, settings.mixing_interval)
        self._state_p = np.zeros((self._count, interval_count))
        self._state_q = np.zeros_like(self._state_p)
        self._target: NetworkTarget | None = None
        self._offers = 0
        self._own_cost = 0.0
        self.primal = self.dual = np.inf

    def without(self, bus: int) -> "Coordinator":
        """Return one that has not begun, and for which a member has no choice."""
        terms = replace(self._terms, members=tuple(i for i in self.members if i != bus))
        metric = self.metric.without(self.members.index(bus))
        other = Coordinator(terms, self._limits, metric, self.settings)
        other.network.announced = self.network.announced
        return other

    def _stiffen(self) -> None:
        """Take up the penalties that are due from here on."""
        stiffness = self._balance.stiffness
        own = np.concatenate([self.metric.active, self.metric.reactive])[:, np.newaxis]
        self._weight = np.sqrt(own * stiffness)
        self.network.stiffen(stiffness)

    @property
    def result(self) -> NetworkTarget:
        """The last network step's result."""
        invariant(self._target is not None, "an offer was made before its result is asked for")
        return self._target  # type: ignore[return-value]

    def declare(self, demand_p: Floats, demand_q: Floats) -> None:
        """Take the net demands (bus, interval) of rigid sites; flexible rows are ignored."""
        self._state_p, self._state_q = demand_p.copy(), demand_q.copy()

    def start(self, state: ExchangeState) -> None:
        """Begin from targets and prices of the flexible sites."""
        self._opening = replace(state, members=self._names)
        self._state(state)

    def resume(self, last: ExchangeState) -> ExchangeState | None:
        """Go over from the first answers to where the last day ended, if that fits.

        The first answers to the tariff are certified like any others before: a day that they
        solve needs no start from the last one.

        Parameters
        ----------
        last
            The last day's offer when it ended.

        Returns
        -------
        ExchangeState
            Targets and prices for the flexible sites, or ``None``: the run goes on as begun.
        """
        invariant(self._opening is not None, "a run is begun before it is resumed")
        state = last.fitted(self._opening)  # type: ignore[arg-type]
        if state is None:
            return None
        self._state(state)
        self._mixer.forget()
        self._target = None
        return self.offer()

    def _state(self, state: ExchangeState) -> None:
        """Set the states that have these targets and prices."""
        members, metric, stiffness = self.members, self.metric, self._balance.stiffness
        penalty = metric.active[:, np.newaxis] * stiffness
        self._state_p[members] = state.target_p + state.price_p / penalty
        if self._has_reactive:
            penalty = metric.reactive[:, np.newaxis] * stiffness
            self._state_q[members] = state.target_q + state.price_q / penalty

    def offer(self) -> ExchangeState:
        """Do the network step; return targets and prices for the flexible sites."""
        previous = self._target
        self._offers += 1
        if previous is not None:
            self._tighten(previous)
        self._target = found = self.network.project(self._state_p, self._state_q)
        is_changed = previous is not None and self._compare(previous, found)
        members = self.members
        offered = ExchangeState(
            target_p=found.target_p[members],
            target_q=found.target_q[members],
            price_p=found.price_p[members],
            price_q=found.price_q[members],
            powers=self._balance.powers,
            members=self._names,
        )
        if is_changed:
            # The same targets and prices come out of other states under other penalties.
            self._stiffen()
            self._state(offered)
            self._mixer.forget()
        return offered

    def _tighten(self, previous: NetworkTarget) -> None:
        """Set the distance kept from limits where that is due."""
        paid = previous.price * previous.target_p.sum(axis=0)
        bought = float(paid.sum())
        # The gap is relative to the whole cost; a distance that is smaller still takes fewer steps.
        scale = min(abs(bought), abs(self._own_cost + bought))
        scale = max(scale, SCALE_LEAST * float(np.abs(paid).sum()))
        budget = self.settings.inner_share * self.settings.gap_max * scale
        if is_tightened(self._offers, self.network.inner_cost, budget):
            self.network.tighten(budget)

    def _compare(self, previous: NetworkTarget, found: NetworkTarget) -> bool:
        """Measure what a step changed; return whether penalties change by it."""
        members = self.members

        def moved(before: Floats, after: Floats) -> Floats:
            return after[members] - before[members]

        target = np.concatenate(
            [
                moved(previous.target_p, found.target_p),
                moved(previous.target_q, found.target_q),
            ]
        )
        self.dual = float(np.max(np.abs(self._weight**2 * target), initial=0.0))
        if self.settings.balance == Balance.NONE:
            return False
        price = np.concatenate(
            [moved(previous.price_p, found.price_p), moved(previous.price_q, found.price_q)]
        )
        ratio = np.divide(price, self._weight, out=price, where=self._weight > 0.0)
        return self._judge(ratio, self._weight * target)

    def _judge(self, price: Floats, target: Floats) -> bool:
        """Add up what a step changed, in the metric; now and then change penalties by it."""
        if self._offers in IntervalBalance.JUDGED:
            least = IntervalBalance.LEAST * float(np.max(np.abs(self.network.buy)))
            moved = self._moved
            if self.settings.balance == Balance.BY_DAY:
                moved = np.broadcast_to(moved.sum(axis=1, keepdims=True), moved.shape)
            stiffer, softer = IntervalBalance.excess(*moved)
            self._moved = np.zeros_like(self._moved)
            return self._balance.change(stiffer > least, softer > least)
        if not self._mixer.is_striding or self._offers > IntervalBalance.STRIDES_FROM:
            self._moved += [(price**2).sum(axis=0), (target**2).sum(axis=0)]
        return False

    def take(self, answer: SiteAnswer, own_cost: float = 0.0, *, is_plain: bool = False) -> None:
        """Move the states by what the sites answered to the last offer.

        Parameters
        ----------
        answer
            Of the sites with a choice.
        own_cost
            What the answers cost at the sites, currency, as far as that is known.
        is_plain
            Without acceleration.
        """
        self._own_cost = own_cost
        target = self.result
        members = self.members
        off_p = answer.demand_p - target.target_p[members]
        off_q = answer.demand_q - target.target_q[members]
        if not self._has_reactive:
            off_q = np.zeros_like(off_q)
        self.primal = float(np.max(np.abs(np.concatenate([off_p, off_q])), initial=0.0))
        count = len(members)
        state = np.concatenate([self._state_p[members], self._state_q[members]])
        moved = self._weight * np.concatenate([off_p, off_q]) * self.settings.relaxation
        mixed = self._mixer.mix(
            (self._weight * state).ravel(), moved.ravel(), is_plain=is_plain
        ).reshape(state.shape)
        unweighted = np.divide(mixed, self._weight, out=state.copy(), where=self._weight > 0.0)
        self._state_p[members], self._state_q[members] = unweighted[:count], unweighted[count:]
