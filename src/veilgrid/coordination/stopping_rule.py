"""The stopping rule of exchange ADMM: feasibility and a certified optimality gap [model 4]."""

from dataclasses import dataclass, field

import numpy as np

from veilgrid.coordination.coordinator import ExchangeSettings
from veilgrid.coordination.network_step import NetworkTarget
from veilgrid.coordination.optimality_gap import turnover
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Flows, Limits, flows
from veilgrid.grid.network import Floats


@dataclass
class Retry:
    """When the sites' optimality gaps are worth asking for again, after a certificate that failed.

    Attributes
    ----------
    residual
        Primal residual then.
    site_gap
        Sum of optimality gaps then, in the unit of gaps.
    """

    residual: float = np.inf
    site_gap: float = np.inf

    def is_worth_it(self, residual: float, gap: float, allowed: float) -> bool:
        """Whether answers have settled since, or prices alone have closed the gap far enough.

        Optimality gaps of settled answers fall with the square of the residual, so where that has
        grown the last ones stand for no less.
        """
        if not residual > 0.7 * self.residual:
            return True
        growth = max(self.residual, residual) ** 2
        return self.residual > 0.0 and gap + growth / self.residual**2 * self.site_gap <= allowed


@dataclass(kw_only=True)
class StopRule:
    """When a run may stop: no row exceeded, and the certified gap small enough.

    Attributes
    ----------
    turnover_min : currency
        Gaps are relative to the plan's cost, but at least to this.
    retry
        What the last certificate that failed found.
    is_close
        Whether the gap was small enough at last, but sites not yet near enough to their targets.
    """

    limits: Limits
    buy: Floats
    sell: Floats
    settings: ExchangeSettings
    turnover_min: float
    retry: Retry = field(default_factory=Retry)
    is_close: bool = False
    _bracket: float = np.inf
    _apart: float = 0.0

    @classmethod
    def of(cls, day: Day, limits: Limits, settings: ExchangeSettings) -> "StopRule":
        """Take the public constants of a day."""
        return cls(
            limits=limits,
            buy=day.buy,
            sell=day.sell,
            settings=settings,
            turnover_min=turnover(day, 0.0),
        )

    def exchange_cost(self, demand_p: Floats) -> float:
        """Cost of the substation's exchange that net demands (bus, interval) make, currency."""
        exchange = demand_p.sum(axis=0)
        return float(np.maximum(self.buy * exchange, self.sell * exchange).sum())

    def network_gap(self, target: NetworkTarget, demand_p: Floats, demand_q: Floats) -> float:
        """Return the network's part of the gap, currency; the rest is the sites'."""
        paid = float((target.price_p * demand_p).sum() + (target.price_q * demand_q).sum())
        return self.exchange_cost(demand_p) - paid + float(target.rent.sum())

    def scale(self, demand_p: Floats, own_cost: float) -> float:
        """Return what gaps are measured against, currency."""
        return max(abs(own_cost + self.exchange_cost(demand_p)), self.turnover_min)

    def is_promising(
        self,
        target: NetworkTarget,
        demand_p: Floats,
        demand_q: Floats,
        own_cost: float,
        residual: float,
    ) -> bool:
        """Whether the sites' cheapest answers are worth asking for."""
        if not self.limits.are_absent:
            state = flows(self.limits.tree, demand_p, demand_q)
            near = self.limits.near(state, 0.0)
            excess = self.limits.excess(Flows(*(part[:, near] for part in state)), near)
            if float(excess.max(initial=0.0)) > self.settings.excess_max:
                return False
        gap_max, size = self.settings.gap_max, self.scale(demand_p, own_cost)
        self._bracket = self.network_gap(target, demand_p, demand_q) / size
        self._apart = self._apart_of(target, demand_p, demand_q)
        is_small = self._bracket <= gap_max
        if is_small and self.is_close:
            return self._apart <= self.settings.apart_max
        return is_small and self.retry.is_worth_it(residual, self._bracket, gap_max)

    def is_met(self, gap: float, residual: float) -> bool:
        """Whether a certified gap ends the run; remembers what was found where it did not."""
        self.is_close = gap <= self.settings.gap_max
        if not self.is_close:
            self.retry = Retry(residual, gap - self._bracket)
        return self.is_close and self._apart <= self.settings.apart_max

    def _apart_of(self, target: NetworkTarget, demand_p: Floats, demand_q: Floats) -> float:
        """Return how far flows and squared voltages are from those of the targets, per-unit."""
        if self.settings.apart_max == np.inf:
            return 0.0
        tree = self.limits.tree
        found, wanted = (
            flows(tree, demand_p, demand_q),
            flows(tree, target.target_p, target.target_q),
        )
        others = np.arange(len(tree)) != tree.root
        apart = float(np.abs(found.active - wanted.active)[others].max(initial=0.0))
        if self.limits.are_absent:
            return apart
        off = np.abs(found.reactive - wanted.reactive)[others].max(initial=0.0)
        lifted = np.abs(found.voltage_squared - wanted.voltage_squared).max()
        return max(apart, float(off), float(lifted))
