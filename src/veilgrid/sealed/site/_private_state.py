"""The private numbers of the sites of one process, and the vectors that they share.

Each site signs and shares its own messages. Their numbers are kept in one array only to avoid
repeating the same arithmetic site by site.
"""

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from typing import NamedTuple

import numpy as np
from scipy import sparse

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
from veilgrid.sealed.anderson import Mixture
from veilgrid.sealed.iteration.program import AMOUNT_BITS
from veilgrid.sealed.proofs.bid import proof_of
from veilgrid.sealed.proofs.spot_check import marginal_prices, plan_steps
from veilgrid.sealed.site._local_solver import Cheapest, free_of_cost
from veilgrid.sealed.stall_watch import SpotCheck

Vectors = dict[int, Integers | list[int]]
"""The vector that each site secret-shares, by bus."""


class _Answer(NamedTuple):
    """The last shared states, their prices, and the set-points that answered these."""

    state: Floats
    price: Floats
    setpoints: list[Floats]


class OwnSites:
    """The prices, ADMM states, solutions and history of a process's participating sites.

    Parameters
    ----------
    sites : by bus
        The sites' own problems.
    own
        Buses that take part, in the order of all arrays.
    register
        The public parameters.
    executor
        Solves the sites' subproblems in parallel.

    Attributes
    ----------
    price_p, price_q, ray_p, ray_q : (site, interval), currency per per-unit
    state, image, demand : (active then reactive, site, interval), per-unit
    alone_steps, steps
        The subproblems from which states are computed, without penalties and with the current ones.
    is_stepped
        Whether ``image``, the plain ADMM update, follows from the present states.
    """

    def __init__(
        self,
        sites: Mapping[int, Site],
        own: Sequence[int],
        register: Register,
        executor: ThreadPoolExecutor,
    ) -> None:
        self.own = list(own)
        self.members = [sites[bus] for bus in self.own]
        nothing = np.zeros(len(self.own))
        self.alone_steps = SiteSteps(self.members, nothing, nothing, executor)
        self._places = {bus: place for place, bus in enumerate(self.own)}
        self._weigh(register)
        shape = (len(self.own), register.interval_count)
        self.price_p, self.price_q = np.tile(register.buy, (len(self.own), 1)), np.zeros(shape)
        self.ray_p, self.ray_q = np.zeros(shape), np.zeros(shape)
        self.state = self.image = self.demand = self._shared = np.zeros((2, *shape))
        self._points: dict[int, Floats] = {}
        self._images: dict[int, Floats] = {}
        self._answers: dict[int, _Answer] = {}
        self.setpoints: list[Floats] = []
        self.is_stepped = False

    def _weigh(self, register: Register) -> None:
        """Adopt the penalties of the public parameters; arrays are (part, site, interval)."""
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
        self.steps = self.alone_steps.with_penalties(penalty[0], penalty[1])

    def is_of_other_rules(self, register: Register) -> bool:
        """Whether the penalties or the safety margin to the limits have changed."""
        mine = self.register
        return register.stiffness is not mine.stiffness or register.inner != mine.inner

    def reweigh(self, register: Register) -> None:
        """Continue from the same targets and prices with new penalties."""
        targets = self.targets
        self._weigh(register)
        self.state = targets + self._inverse_penalty * np.stack([self.price_p, self.price_q])

    # -- hearing --------------------------------------------------------------------------------

    def hear(self, bus: int, prices: Floats, *, is_ray: bool) -> None:
        """Store a site's prices: active, followed by reactive if there are any.

        Prices out of range, which only a state out of range can cause, are clipped.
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
        """Return targets and prices as float64 bytes, which are independent of the penalties."""
        values = np.concatenate([self.targets, np.stack([self.price_p, self.price_q])])
        return octets_of(values)

    def restore(self, octets: bytes) -> bool:
        """Resume from the result of :meth:`packed`; return whether it belongs to these sites."""
        values, shape = doubles_in(octets), (4, *self.price_p.shape)
        if values.size != np.prod(shape):
            return False
        targets, (price_p, price_q) = np.split(values.reshape(shape).copy(), 2)
        self._go_on(targets, price_p, price_q)
        return True

    # -- answering ------------------------------------------------------------------------------

    @property
    def targets(self) -> Floats:
        """The proximal targets: (active then reactive, site, interval), per-unit."""
        return np.asarray(
            self.state - self._inverse_penalty * np.stack([self.price_p, self.price_q])
        )

    def take(self, setpoints: list[Floats]) -> None:
        """Store the subproblem solutions for the current prices."""
        self.setpoints, self.demand = setpoints, self._demands(setpoints)

    def _demands(self, setpoints: list[Floats]) -> Floats:
        loads, injections = self._together
        return np.asarray(loads - (injections @ np.concatenate(setpoints)).reshape(loads.shape))

    @cached_property
    def _together(self) -> tuple[Floats, sparse.csr_matrix]:
        """The loads of all sites, and the matrix that maps their set-points to injections."""
        active = [site.load_p for site in self.members], [site.inject_p for site in self.members]
        reactive = [site.load_q for site in self.members], [site.inject_q for site in self.members]
        blocks = [sparse.block_diag(one, format="csr") for _, one in (active, reactive)]
        return np.array([active[0], reactive[0]]), sparse.vstack(blocks, format="csr")

    def state_first(self) -> None:
        """Set the first state: the active demand at the tariff, and the reactive load."""
        load_q = np.array([site.load_q for site in self.members])
        start = np.stack([self.demand[0], load_q.reshape(self.demand[0].shape)])
        self.state = start + np.stack([self.price_p, self.price_q]) * self._inverse_penalty
        self.image = self._on_grid(self.state)

    def update(self, iteration: int, relaxation: float, *, is_rebased: bool = False) -> None:
        """Compute the plain update from the answers, and remember the iteration."""
        step = relaxation * np.where(self._inverse_penalty > 0.0, self.demand - self.targets, 0.0)
        self.image = self._images[iteration] = self._on_grid(self.state + step)
        self._points[iteration] = self._on_grid(self.state) if is_rebased else self._shared
        self._answers[iteration] = _Answer(
            self._shared, np.stack([self.price_p, self.price_q]), self.setpoints
        )
        self.is_stepped = True

    def forget(self, oldest: int) -> None:
        """Drop the iterations before the oldest one that can still be needed."""
        for iteration in [number for number in self._answers if number < oldest]:
            del self._points[iteration], self._images[iteration], self._answers[iteration]

    def _on_grid(self, state: Floats) -> Floats:
        """Round a state as it is shared; it stays in range whatever prices others have caused."""
        most = self.register.state_max[:, self.own]
        return np.asarray(np.clip(np.rint(state * 2.0**POWER_BITS), -most, most) / 2.0**POWER_BITS)

    # -- what is shared -------------------------------------------------------------------------

    def next_states(self, mixture: Mixture | None) -> Vectors:
        """Move the states as a mixture prescribes, or not at all, and return them."""
        moved = self.state if mixture is None else mixture.apply(self._points, self._images)
        self.state = self._shared = self._on_grid(moved)
        self.is_stepped = False
        return dict(self._pairs(self.state))

    def with_points(self, states: Vectors, iteration: int) -> Vectors:
        """Append the states at which an iteration started."""
        points = self._pairs(self._points[iteration])
        return {bus: np.concatenate([states[bus], points[bus]]) for bus in self.own}

    def _pairs(self, values: Floats) -> dict[int, Integers]:
        """Return one fixed-point vector per bus, active then reactive."""
        return dict(zip(self.own, np.hstack(list(power_steps(values))), strict=True))

    def answers(self) -> Vectors:
        """Return each site's demands, device cost and image."""
        demands, images = self._pairs(self.demand), self._pairs(self.image)
        vectors: Vectors = {}
        for site, x, bus in zip(self.members, self.setpoints, self.own, strict=True):
            cost = round(site.cost(x) / self.register.unit * 2.0**AMOUNT_BITS)
            vectors[bus] = [*demands[bus].tolist(), cost, *images[bus].tolist()]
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
        """Return each site's proof of the demands that minimise the weighted violation."""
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

    def proofs(self, found: Cheapest) -> Vectors:
        """Return each site's plan with the multipliers that prove it at the present prices."""
        price = np.stack([self.price_p, self.price_q])
        return dict(zip(self.own, self._proofs(self.setpoints, found, price), strict=True))

    def checked_prices(
        self, check: SpotCheck, register_of: Callable[[int], Register]
    ) -> list[Floats]:
        """Return the prices (part, site, interval) at which each proof of a spot check holds."""
        prices = []
        for number in check.iterations:
            point, price, setpoints = self._answers[number]
            plans = [plan_steps(site, x) for site, x in zip(self.members, setpoints, strict=True)]
            demand = np.array(plans).swapaxes(0, 1)
            registers = register_of(number - 1), register_of(number)
            prices.append(marginal_prices(*registers, self.own, price, point, demand))
        if check.site_gap_at is not None:
            prices.append(self._answers[check.site_gap_at].price)
        return prices

    def checked_proofs(
        self, check: SpotCheck, prices: Sequence[Floats], found: Sequence[Cheapest]
    ) -> Vectors:
        """Return the proofs of a spot check; that of a site gap is about the cheapest plan."""
        plans = [self._answers[number].setpoints for number in check.iterations]
        plans += [cheapest.setpoints for cheapest in found[len(plans) :]]
        proofs = [self._proofs(*one) for one in zip(plans, found, prices, strict=True)]
        return dict(zip(self.own, map(np.concatenate, zip(*proofs, strict=True)), strict=True))

    def _proofs(self, plans: list[Floats], found: Cheapest, price: Floats) -> list[Integers]:
        return [
            proof_of(
                site,
                plans[place],
                found.setpoints[place],
                found.row_multipliers[place],
                price[0, place],
                price[1, place],
                self.register.unit,
            )
            for place, site in enumerate(self.members)
        ]
