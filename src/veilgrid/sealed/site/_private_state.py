"""The private numbers of the sites of one process, and the vectors that they share.

Each site signs and shares its own messages. Their numbers are kept in one array only to avoid
repeating the same arithmetic site by site. In array shapes, the axis *part* is active, then
reactive power.

A site's *state* is its ADMM iterate: its demand plus its price divided by its penalty. A site's
*target* is the demand towards which the ADMM penalty pulls it. An iteration maps its *start state*
to an *updated state* by one ADMM update without acceleration; their difference is the *residual*. A
*mixing* is a step of Anderson acceleration, which combines past updated states. A site's *proof* is
its plan with the Lagrange multipliers that show it to be optimal. A *site gap* is a site's part of
the optimality gap: what its best response to the prices would save it. In a *spot check*, every
site proves that its inputs to some past iterations follow from its bid. The *ray* is the congestion
part of the prices, which serves as a Farkas certificate of infeasibility.
"""

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from typing import NamedTuple

import numpy as np
from scipy import sparse

from veilgrid.coordination.public.float_bytes import decode_doubles, octets_of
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
from veilgrid.sealed.proofs.spot_check import fixed_point_demands, marginal_prices
from veilgrid.sealed.site._local_solver import BestResponses, without_costs
from veilgrid.sealed.stall_watch import SpotCheck

Vectors = dict[int, Integers | list[int]]
"""The vector that each site secret-shares, by bus."""


class _Answer(NamedTuple):
    """The last shared states, their prices, and the set-points that responded to them."""

    state: Floats
    price: Floats
    setpoints: list[Floats]


class LocalSites:
    """The prices, ADMM states, solutions and history of a process's participating sites.

    Parameters
    ----------
    sites : by bus
        The sites' own problems.
    own
        Buses that take part, in the order of all arrays.
    params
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
        Whether the updated state has been computed from the present states.
    """

    def __init__(
        self,
        sites: Mapping[int, Site],
        own: Sequence[int],
        params: Register,
        executor: ThreadPoolExecutor,
    ) -> None:
        self.own = list(own)
        self.members = [sites[bus] for bus in self.own]
        zeros = np.zeros(len(self.own))
        self.alone_steps = SiteSteps(self.members, zeros, zeros, executor)
        self._indices = {bus: index for index, bus in enumerate(self.own)}
        self._set_penalties(params)
        shape = (len(self.own), params.interval_count)
        self.price_p, self.price_q = np.tile(params.buy, (len(self.own), 1)), np.zeros(shape)
        self.ray_p, self.ray_q = np.zeros(shape), np.zeros(shape)
        self.state = self.image = self.demand = self._shared = np.zeros((2, *shape))
        self._points: dict[int, Floats] = {}
        self._images: dict[int, Floats] = {}
        self._answers: dict[int, _Answer] = {}
        self.setpoints: list[Floats] = []
        self.is_stepped = False

    def _set_penalties(self, params: Register) -> None:
        """Adopt the penalties of the public parameters; arrays are (part, site, interval)."""
        self.register = params
        inverse_penalty = np.stack(
            [params.inverse_penalty_p[self.own], params.inverse_penalty_q[self.own]]
        )
        self._inverse_penalty = inverse_penalty[:, :, np.newaxis] * params.softness
        penalty = np.divide(
            1.0,
            self._inverse_penalty,
            out=np.zeros_like(self._inverse_penalty),
            where=self._inverse_penalty > 0.0,
        )
        self.steps = self.alone_steps.with_penalties(penalty[0], penalty[1])

    def has_other_parameters(self, params: Register) -> bool:
        """Return whether the penalties or the safety margin to the limits have changed."""
        current = self.register
        return params.stiffness is not current.stiffness or params.inner != current.inner

    def update_penalties(self, params: Register) -> None:
        """Continue from the same targets and prices with new penalties."""
        targets = self.targets
        self._set_penalties(params)
        self.state = targets + self._inverse_penalty * np.stack([self.price_p, self.price_q])

    # -- receiving prices --------------------------------------------------------------------------

    def store_prices(self, bus: int, prices: Floats, *, is_ray: bool) -> None:
        """Store a site's prices: active, followed by reactive if there are any.

        Prices out of range, which only a state out of range can cause, are clipped.
        """
        bound = PRICE_ACCEPTED_MAX * self.register.unit
        prices = np.minimum(np.maximum(prices, -bound), bound)
        index, interval_count = self._indices[bus], self.register.interval_count
        active, reactive = (self.ray_p, self.ray_q) if is_ray else (self.price_p, self.price_q)
        active[index] = prices[:interval_count]
        if len(prices) > interval_count:
            reactive[index] = prices[interval_count:]

    def _continue_from(self, targets: Floats, price_p: Floats, price_q: Floats) -> None:
        self.price_p, self.price_q = price_p, price_q
        self.state = targets + self._inverse_penalty * np.stack([price_p, price_q])

    def pack(self) -> bytes:
        """Return targets and prices as float64 bytes, which are independent of the penalties."""
        values = np.concatenate([self.targets, np.stack([self.price_p, self.price_q])])
        return octets_of(values)

    def restore(self, data: bytes) -> bool:
        """Resume from the result of :meth:`pack`; return whether it belongs to these sites."""
        values, shape = decode_doubles(data), (4, *self.price_p.shape)
        if values.size != np.prod(shape):
            return False
        targets, (price_p, price_q) = np.split(values.reshape(shape).copy(), 2)
        self._continue_from(targets, price_p, price_q)
        return True

    # -- solving the subproblems -------------------------------------------------------------------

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
        loads, injections = self._stacked_model
        return np.asarray(loads - (injections @ np.concatenate(setpoints)).reshape(loads.shape))

    @cached_property
    def _stacked_model(self) -> tuple[Floats, sparse.csr_matrix]:
        """The loads of all sites, and the matrix that maps their set-points to injections."""
        active = [site.load_p for site in self.members], [site.inject_p for site in self.members]
        reactive = [site.load_q for site in self.members], [site.inject_q for site in self.members]
        blocks = [sparse.block_diag(matrices, format="csr") for _, matrices in (active, reactive)]
        return np.array([active[0], reactive[0]]), sparse.vstack(blocks, format="csr")

    def set_first_state(self) -> None:
        """Set the first state: the active demand at the tariff, and the reactive load."""
        load_q = np.array([site.load_q for site in self.members])
        start = np.stack([self.demand[0], load_q.reshape(self.demand[0].shape)])
        self.state = start + np.stack([self.price_p, self.price_q]) * self._inverse_penalty
        self.image = self._quantise(self.state)

    def update(self, iteration: int, relaxation: float, *, is_rebased: bool = False) -> None:
        """Compute the updated states from the solutions, and remember the iteration.

        Set ``is_rebased`` if the iteration did not start at the states that were last shared.
        """
        residual = relaxation * np.where(
            self._inverse_penalty > 0.0, self.demand - self.targets, 0.0
        )
        self.image = self._images[iteration] = self._quantise(self.state + residual)
        self._points[iteration] = self._quantise(self.state) if is_rebased else self._shared
        self._answers[iteration] = _Answer(
            self._shared, np.stack([self.price_p, self.price_q]), self.setpoints
        )
        self.is_stepped = True

    def forget(self, oldest: int) -> None:
        """Drop the iterations before the oldest one that can still be needed."""
        for iteration in [number for number in self._answers if number < oldest]:
            del self._points[iteration], self._images[iteration], self._answers[iteration]

    def _quantise(self, state: Floats) -> Floats:
        """Round a state as it is shared; it stays in range whatever prices others have caused."""
        bound = self.register.state_max[:, self.own]
        return np.asarray(
            np.clip(np.rint(state * 2.0**POWER_BITS), -bound, bound) / 2.0**POWER_BITS
        )

    # -- vectors to share --------------------------------------------------------------------------

    def next_states(self, mixture: Mixture | None) -> Vectors:
        """Move the states as a mixture prescribes, or not at all, and return them."""
        moved = self.state if mixture is None else mixture.apply(self._points, self._images)
        self.state = self._shared = self._quantise(moved)
        self.is_stepped = False
        return dict(self._vectors_by_bus(self.state))

    def with_points(self, states: Vectors, iteration: int) -> Vectors:
        """Append the states at which an iteration started."""
        start_states = self._vectors_by_bus(self._points[iteration])
        return {bus: np.concatenate([states[bus], start_states[bus]]) for bus in self.own}

    def _vectors_by_bus(self, values: Floats) -> dict[int, Integers]:
        """Return one fixed-point vector per bus, active then reactive."""
        return dict(zip(self.own, np.hstack(list(power_steps(values))), strict=True))

    def answers(self) -> Vectors:
        """Return each site's demands, device cost and updated state."""
        demands, updated_states = (
            self._vectors_by_bus(self.demand),
            self._vectors_by_bus(self.image),
        )
        vectors: Vectors = {}
        for site, x, bus in zip(self.members, self.setpoints, self.own, strict=True):
            cost = round(site.cost(x) / self.register.unit * 2.0**AMOUNT_BITS)
            vectors[bus] = [*demands[bus].tolist(), cost, *updated_states[bus].tolist()]
        return vectors

    def _payment(self, index: int, demand: Floats) -> float:
        return float(self.price_p[index] @ demand[0] + self.price_q[index] @ demand[1])

    def site_gaps(self, responses: BestResponses) -> Vectors:
        """Return each site's optimality gap: what its best response to the prices would save."""
        unit, vectors = self.register.unit, Vectors()
        for index, (bus, x) in enumerate(zip(self.own, responses.setpoints, strict=True)):
            site = self.members[index]
            current = site.cost(self.setpoints[index]) + self._payment(index, self.demand[:, index])
            minimum = site.cost(x) + self._payment(
                index, np.stack([site.demand_p(x), site.demand_q(x)])
            )
            vectors[bus] = [round((current - minimum) / unit * 2.0**AMOUNT_BITS)]
        return vectors

    def excess_proofs(self, responses: BestResponses) -> Vectors:
        """Return each site's proof of the demands that minimise the weighted violation."""
        vectors: Vectors = {}
        for index, bus in enumerate(self.own):
            site, x = self.members[index], responses.setpoints[index]
            ray = (self.ray_p[index], self.ray_q[index])
            rows = responses.row_multipliers[index]
            proof = proof_of(without_costs(site), x, x, rows, *ray, self.register.unit)
            # Without device costs the linearisation point is irrelevant, but the shape requires
            # one.
            zeros = np.zeros(np.count_nonzero(site.quadratic), dtype=np.int64)
            vectors[bus] = np.concatenate([proof[: len(x)], zeros, proof[len(x) :]])
        return vectors

    def proofs(self, responses: BestResponses) -> Vectors:
        """Return each site's plan with the multipliers that prove it at the present prices."""
        price = np.stack([self.price_p, self.price_q])
        return dict(zip(self.own, self._proofs(self.setpoints, responses, price), strict=True))

    def checked_prices(
        self, check: SpotCheck, params_of: Callable[[int], Register]
    ) -> list[Floats]:
        """Return the prices (part, site, interval) at which each proof of a spot check holds."""
        prices = []
        for number in check.iterations:
            state, price, setpoints = self._answers[number]
            plans = [
                fixed_point_demands(site, x)
                for site, x in zip(self.members, setpoints, strict=True)
            ]
            demand = np.array(plans).swapaxes(0, 1)
            parameter_sets = params_of(number - 1), params_of(number)
            prices.append(marginal_prices(*parameter_sets, self.own, price, state, demand))
        if check.site_gap_at is not None:
            prices.append(self._answers[check.site_gap_at].price)
        return prices

    def checked_proofs(
        self, check: SpotCheck, prices: Sequence[Floats], responses: Sequence[BestResponses]
    ) -> Vectors:
        """Return the proofs of a spot check; that of a site gap is about the cheapest plan."""
        plans = [self._answers[number].setpoints for number in check.iterations]
        plans += [response.setpoints for response in responses[len(plans) :]]
        proofs = [
            self._proofs(*arguments) for arguments in zip(plans, responses, prices, strict=True)
        ]
        return dict(zip(self.own, map(np.concatenate, zip(*proofs, strict=True)), strict=True))

    def _proofs(
        self, plans: list[Floats], responses: BestResponses, price: Floats
    ) -> list[Integers]:
        return [
            proof_of(
                site,
                plans[index],
                responses.setpoints[index],
                responses.row_multipliers[index],
                price[0, index],
                price[1, index],
                self.register.unit,
            )
            for index, site in enumerate(self.members)
        ]
