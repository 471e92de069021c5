"""What the sites of one process keep to themselves on a sealed day, and what they share of it.

Each site signs and shares its own messages; keeping their numbers in one array only saves doing
the same arithmetic site by site.
"""

from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from typing import Final

import numpy as np
from scipy import sparse

from veilgrid.coordination.anderson import IntervalBalance
from veilgrid.coordination.public.float_bytes import doubles_in, octets_of
from veilgrid.coordination.public.public_parameters import (
    POWER_BITS,
    PRICE_ACCEPTED_MAX,
    Integers,
    Register,
    power_steps,
)
from veilgrid.coordination.site_step import SiteSteps
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.sealed.anderson import MixingMemory, Mixture
from veilgrid.sealed.iteration.program import AMOUNT_BITS, BALANCE_BITS, PRODUCT_BITS
from veilgrid.sealed.proofs.bid import proof_of
from veilgrid.sealed.proofs.spot_check import moved_price_steps, plan_steps
from veilgrid.sealed.site._local_solver import Cheapest, free_of_cost

Vectors = dict[int, Integers | list[int]]
"""What each site shares, by bus."""

BALANCE_MAX: Final = 2.0**60
"""Larger sums of squares, in steps, count as this: only the sign of all sites' sum matters."""


class OwnSites:
    """Prices, states, answers and past of the sites of a group that still take part.

    Parameters
    ----------
    sites : by bus
        The sites' own problems.
    own
        Buses that take part, in the order of all arrays.
    register
        The public model.
    memory
        How many past steps are kept for mixing.
    executor
        Where sites are solved side by side.

    Attributes
    ----------
    price_p, price_q, ray_p, ray_q : (site, interval), currency per per-unit
    state, step, demand : (active then reactive, site, interval), per-unit
    alone_steps, steps
        The problems that states are made from, without penalties and with the present ones.
    is_stepped
        Whether ``step`` follows from the present states.
    """

    def __init__(
        self,
        sites: Mapping[int, Site],
        own: Sequence[int],
        register: Register,
        memory: int,
        executor: ThreadPoolExecutor,
    ) -> None:
        self.own = list(own)
        self.members = [sites[bus] for bus in self.own]
        nothing = np.zeros(len(self.own))
        self.alone_steps = SiteSteps(self.members, nothing, nothing, executor)
        self._places = {bus: place for place, bus in enumerate(self.own)}
        self._weigh(register)
        self._memory, self._memory_size = MixingMemory(memory), memory
        shape = (len(self.own), register.interval_count)
        self.price_p, self.price_q = np.tile(register.buy, (len(self.own), 1)), np.zeros(shape)
        self.ray_p, self.ray_q = np.zeros(shape), np.zeros(shape)
        self.state = self._former_state = np.zeros((2, *shape))
        self._former_price = np.zeros((2, *shape))
        self.demand = np.zeros((2, *shape))
        self.step = np.zeros((2, *shape))
        self._moved = np.zeros((2, *shape))
        self._last: tuple[Floats, Floats] | None = None
        self.setpoints: list[Floats] = []
        self.is_stepped = False

    def _weigh(self, register: Register) -> None:
        """Take the penalties of the public model; arrays are (part, site, interval)."""
        self.register = register
        inverse_penalty = np.stack(
            [register.inverse_penalty_p[self.own], register.inverse_penalty_q[self.own]]
        )
        self._inverse_penalty = inverse_penalty[:, :, np.newaxis] * register.softness
        penalty = np.divide(
            1.0,
            self._inverse_penalty,
            out=np.zeros_like(self._inverse_penalty),
            where=self._inverse_penalty > 0.0,
        )
        self._weight = np.sqrt(penalty / register.unit)
        self.steps = self.alone_steps.with_penalties(penalty[0], penalty[1])

    def is_of_other_rules(self, register: Register) -> bool:
        """Whether penalties or the distance from limits are no longer those of before."""
        mine = self.register
        return register.stiffness is not mine.stiffness or register.inner != mine.inner

    def reweigh(self, register: Register) -> None:
        """Go on from the same targets and prices under other penalties, without a past."""
        targets = self.targets
        self._weigh(register)
        self.state = targets + self._inverse_penalty * np.stack([self.price_p, self.price_q])
        self._memory = MixingMemory(self._memory_size)

    def count_moves(self, *, is_counted: bool) -> None:
        """Add up, in the metric, by how much the prices just heard and their targets moved."""
        price, targets = np.stack([self.price_p, self.price_q]), self.targets
        if is_counted and self._last is not None:
            moved = np.zeros_like(price)
            scaled = (price - self._last[0]) / self.register.unit
            np.divide(scaled, self._weight, out=moved, where=self._weight > 0.0)
            self._moved[0] += (moved**2).sum(axis=0)
            self._moved[1] += ((self._weight * (targets - self._last[1])) ** 2).sum(axis=0)
        self._last = price, targets

    def _imbalances(self) -> Integers:
        """Return each site's part of what tells how penalties change, (site, 2 intervals)."""
        found = np.concatenate(IntervalBalance.excess(*self._moved), axis=1)
        self._moved[:] = 0.0
        steps = np.clip(np.rint(found * 2.0**BALANCE_BITS), -BALANCE_MAX, BALANCE_MAX)
        return np.asarray(steps, dtype=np.int64)

    # -- hearing --------------------------------------------------------------------------------

    def hear(self, bus: int, prices: Floats, *, is_ray: bool) -> None:
        """Take a site's prices, active then reactive where there are any.

        Impossible ones, which only a state out of range brings about, are cut off.
        """
        most = PRICE_ACCEPTED_MAX * self.register.unit
        prices = np.minimum(np.maximum(prices, -most), most)
        place, times = self._places[bus], self.register.interval_count
        active, reactive = (self.ray_p, self.ray_q) if is_ray else (self.price_p, self.price_q)
        active[place] = prices[:times]
        if len(prices) > times:
            reactive[place] = prices[times:]

    def _go_on(self, targets: Floats, price_p: Floats, price_q: Floats) -> None:
        self.price_p, self.price_q = price_p, price_q
        self.state = targets + self._inverse_penalty * np.stack([price_p, price_q])

    def packed(self) -> bytes:
        """Return targets and prices as octets of float64: no penalty is in them."""
        values = np.concatenate([self.targets, np.stack([self.price_p, self.price_q])])
        return octets_of(values)

    def restore(self, octets: bytes) -> bool:
        """Go on from what :meth:`packed` returned; return whether it is of these sites."""
        values, shape = doubles_in(octets), (4, *self.price_p.shape)
        if values.size != np.prod(shape):
            return False
        targets, (price_p, price_q) = np.split(values.reshape(shape).copy(), 2)
        self._go_on(targets, price_p, price_q)
        return True

    # -- answering ------------------------------------------------------------------------------

    @property
    def targets(self) -> Floats:
        """What answers are to be near: (active then reactive, site, interval), per-unit."""
        return np.asarray(
            self.state - self._inverse_penalty * np.stack([self.price_p, self.price_q])
        )

    def take(self, setpoints: list[Floats]) -> None:
        """Take the answers to the present prices."""
        self.setpoints, self.demand = setpoints, self._demands(setpoints)

    def _demands(self, setpoints: list[Floats]) -> Floats:
        loads, injections = self._together
        return np.asarray(loads - (injections @ np.concatenate(setpoints)).reshape(loads.shape))

    @cached_property
    def _together(self) -> tuple[Floats, sparse.csr_matrix]:
        """Return the loads of all sites, and what takes their set-points to what they feed in."""
        active = [site.load_p for site in self.members], [site.inject_p for site in self.members]
        reactive = [site.load_q for site in self.members], [site.inject_q for site in self.members]
        blocks = [sparse.block_diag(one, format="csr") for _, one in (active, reactive)]
        return np.array([active[0], reactive[0]]), sparse.vstack(blocks, format="csr")

    def state_first(self) -> None:
        """Ask for the active demands that answered the tariff alone, and for the reactive load."""
        load_q = np.array([site.load_q for site in self.members])
        start = np.stack([self.demand[0], load_q.reshape(self.demand[0].shape)])
        self.state = start + np.stack([self.price_p, self.price_q]) * self._inverse_penalty

    def measure(self, relaxation: float) -> None:
        """Take the step from the present states that the answers ask for."""
        off = self.demand - self.targets
        self.step = relaxation * np.where(self._inverse_penalty > 0.0, off, 0.0)
        self.is_stepped = True

    # -- what is shared -------------------------------------------------------------------------

    def products(self, *, is_due: bool) -> list[list[int]]:
        """Return each site's products of its steps, in steps of the scale."""
        found = self._memory.products(self._flat(self.state), self._flat(self.step), is_due=is_due)
        return [[round(value * 2.0**PRODUCT_BITS) for value in row] for row in found.tolist()]

    def next_states(
        self, products: list[list[int]], mixture: Mixture | None, *, is_balanced: bool = False
    ) -> Vectors:
        """Move the states, by ``None`` not at all, and return them with the products.

        If ``is_balanced``, what tells how penalties are to change follows.
        """
        self._former_state = self.state
        self._former_price = np.stack([self.price_p, self.price_q])
        if mixture is not None:
            point, step = self._flat(self.state), self._flat(self.step)
            self.state = self._unflat(self._memory.next_point(point, step, mixture))
        # Whatever prices others' states led to, an honest state stays within the range of shares.
        most = self.register.state_max[:, self.own] / 2.0**POWER_BITS
        self.state = np.clip(self.state, -most, most)
        self.is_stepped = False
        pairs = self._pairs(self.state)
        if not is_balanced and not any(products):
            return dict(pairs)
        more = self._imbalances().tolist() if is_balanced else [[] for _ in self.own]
        return {
            bus: [*pairs[bus].tolist(), *products[place], *more[place]]
            for place, bus in enumerate(self.own)
        }

    def _flat(self, values: Floats) -> Floats:
        """Return (part, site, interval) as weighted (site, element)."""
        weighted = np.swapaxes(values * self._weight, 0, 1)
        return np.ascontiguousarray(weighted.reshape(len(self.own), -1))

    def _unflat(self, values: Floats) -> Floats:
        wide = np.swapaxes(values.reshape(len(self.own), 2, -1), 0, 1)
        out = self.state.copy()
        np.divide(wide, self._weight, out=out, where=self._weight > 0.0)
        return out

    def _pairs(self, values: Floats) -> dict[int, Integers]:
        """Return one vector a bus, active then reactive, in steps."""
        return dict(zip(self.own, np.hstack(list(power_steps(values))), strict=True))

    def answers(self, products: list[list[int]]) -> Vectors:
        """Return demands, own cost, payment and products."""
        unit, pairs = self.register.unit, self._pairs(self.demand)
        vectors: Vectors = {}
        for place, bus in enumerate(self.own):
            own = self.members[place].cost(self.setpoints[place])
            paid = self._paid(place, self.demand[:, place])
            amounts = [round(value / unit * 2.0**AMOUNT_BITS) for value in (own, paid)]
            vectors[bus] = [*pairs[bus].tolist(), *amounts, *products[place]]
        return vectors

    def _paid(self, place: int, demand: Floats) -> float:
        return float(self.price_p[place] @ demand[0] + self.price_q[place] @ demand[1])

    def site_gaps(self, found: Cheapest) -> Vectors:
        """Return what each site would save by its cheapest answer to the prices alone."""
        unit, vectors = self.register.unit, Vectors()
        for place, (bus, x) in enumerate(zip(self.own, found.setpoints, strict=True)):
            site = self.members[place]
            now = site.cost(self.setpoints[place]) + self._paid(place, self.demand[:, place])
            least = site.cost(x) + self._paid(place, np.stack([site.demand_p(x), site.demand_q(x)]))
            vectors[bus] = [round((now - least) / unit * 2.0**AMOUNT_BITS)]
        return vectors

    def excess_proofs(self, found: Cheapest) -> Vectors:
        """Return what proves each site's demands that reduce the weighted excess of rows most."""
        vectors: Vectors = {}
        for place, bus in enumerate(self.own):
            site, x = self.members[place], found.setpoints[place]
            ray = (self.ray_p[place], self.ray_q[place])
            rows = found.row_multipliers[place]
            proof = proof_of(free_of_cost(site), x, x, rows, *ray, self.register.unit)
            # Where no device costs anything, the point that the shape asks for does not count.
            nothing = np.zeros(np.count_nonzero(site.quadratic), dtype=np.int64)
            vectors[bus] = np.concatenate([proof[: len(x)], nothing, proof[len(x) :]])
        return vectors

    def moved_prices(self, register: Register) -> tuple[Floats, Floats]:
        """Return the prices at which the last answers are the cheapest: moved by the penalty.

        ``register`` is the one of the iteration that was answered.
        """
        state = power_steps(self._former_state)
        price = power_steps(self._former_price / self.register.unit)
        out = np.zeros((2, len(self.own), register.interval_count))
        for place, bus in enumerate(self.own):
            demand = np.array(plan_steps(self.members[place], self.setpoints[place]))
            steps = moved_price_steps(register, bus, price[:, place], state[:, place], demand)
            out[:, place] = steps / 2.0**POWER_BITS * register.unit
        return out[0], out[1]

    def proofs(self, found: Cheapest, price_p: Floats, price_q: Floats) -> Vectors:
        """Return each site's plan with the multipliers that prove it at prices (site, interval)."""
        return {
            bus: proof_of(
                self.members[place],
                self.setpoints[place],
                found.setpoints[place],
                found.row_multipliers[place],
                price_p[place],
                price_q[place],
                self.register.unit,
            )
            for place, bus in enumerate(self.own)
        }
