"""The MPC programs that the parties run in the tasks of a sealed day [sealed 4].

Every task is a separate computation. Between tasks the parties keep only the sites' messages and
the prices, which are masked by secret one-time pads. [sealed 4.3] lists what each task reveals, and
to whom.

A site's *bid* is its secret-shared optimisation problem, to which it commits at gate closure. A
site's *state* is its ADMM iterate: its demand plus its price divided by its penalty. The *network
step* is the ADMM update that projects the sites' states onto the network's limits and yields the
prices. A *row* is one linear network constraint: a voltage limit, or one side of the polygon that
approximates a branch rating. The *working set* holds the rows that have been found violated so far.
The *exchange* is the power that is imported or exported at the substation. A site's *fallback* is
its uncoordinated schedule, which it follows if it is excluded. A *site gap* is a site's part of the
optimality gap: what its best response to the prices would save it. In a *spot check*, every site
proves that its inputs to some past iterations follow from its bid. A *price unit* is the highest
tariff, rounded up to a power of two. A value at *scale* ``2**k`` is a fixed-point integer with
``k`` fractional bits. In array shapes, the axis *word* holds the two 64-bit words of a field
element.

The keys of the results are part of the protocol. ``missing`` lists the sites without a valid input,
``binding`` is the active set, ``kept`` the masked prices, and ``fits`` says whether the solutions
meet all limits and the allowed gap.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec
import numpy as np

from veilgrid.coordination.public.public_day import PublicDay
from veilgrid.coordination.public.public_parameters import (
    FACTOR_BITS,
    POWER_BITS,
    POWER_MAX,
    STATE_MAX,
    Register,
)
from veilgrid.coordination.public.sparsity import Shape
from veilgrid.mpc import Engine, Mailbox, Shares, Steps, concatenate
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, encode, encode_words, octets_of
from veilgrid.mpc.field.lagrange import constants
from veilgrid.mpc.inputs.private_output import mask_for_later, recover_masked
from veilgrid.mpc.rounds import together
from veilgrid.sealed.iteration.active_set import AT_HIGH, AT_LOW, ActiveSet
from veilgrid.sealed.iteration.active_set_check import ALL_CONSTRAINTS, CheckScope
from veilgrid.sealed.iteration.dual import StepResult
from veilgrid.sealed.iteration.initial_state_check import FirstStates
from veilgrid.sealed.iteration.inputs import (
    AGENT,
    OUT_OF_RANGE,
    PRIVATE_OUTPUTS,
    Pads,
    accept_inputs,
    check_ranges,
    leading_elements,
)
from veilgrid.sealed.iteration.network_step import (
    PASSES_MAX,
    exceeded_among,
    limit_checks,
    network_step,
    reveal_negative,
)
from veilgrid.sealed.iteration.range_check import find_oversized_states

Measurement = Callable[[Engine], Steps[dict[str, Any]]]
"""A computation on past and current messages that runs alongside a task and adds to its result."""

AMOUNT_BITS: Final = 40
"""Fractional bits of the amounts that sites report, in price units."""

WIDE_BITS: Final = 2 * POWER_BITS + FACTOR_BITS
"""Fractional bits of products of prices and powers before they are opened."""

NARROW_PRICE: Final = 2**64
"""Assumed bound of prices at scale ``2**62``; larger prices are computed correctly too.

It is low enough for sums over thousands of sites on their fallback to pass the overflow check.
"""

AMOUNT_MAX: Final = 2**60
"""Assumed bound of the elements of a site's solution or site gap, before any range check."""

CLAIM_MAX: Final = 2**56
"""Bound of reported amounts in units of ``2**-40``, equal to 65,536 price units.

That is more than the largest load pays in 288 intervals at three times the highest tariff.
"""

PRODUCT_MAX: Final = 2**100
"""Assumed bound of sums over all sites."""


TURNOVERS_MAX: Final = 256.0
"""Cap on the cost to which gaps are relative, as a multiple of ``turnover_min``.

That minimum is at most a hundredth of the cost of all loads at the tariff. Costs are secret, so an
expensive must-run device must not widen the gap that all others are allowed.
"""

SUSPICIOUS_GAP: Final = -0.05
"""Reported gap, relative to the cost, below which a day is suspected to be infeasible."""


class Tolerances(msgspec.Struct, frozen=True):
    """The public stopping tolerances of the ADMM iteration.

    Attributes
    ----------
    gap_max
        The largest acceptable relative optimality gap.
    excess_max
        The largest acceptable violation of a network constraint, per-unit.
    turnover_min : price units
        Gaps are relative to the plan's cost, clipped to between this value and
        :data:`TURNOVERS_MAX` times this value.
    """

    gap_max: float
    excess_max: float
    turnover_min: float

    @classmethod
    def of(cls, public: PublicDay) -> "Tolerances":
        """Return the tolerances of a day."""
        settings = public.settings
        return cls(settings.gap_max, settings.excess_max, public.turnover_min)

    def allowed(self, cost: float) -> float:
        """Return the largest acceptable gap of a plan with this cost, in price units."""
        reference_cost = min(max(abs(cost), self.turnover_min), TURNOVERS_MAX * self.turnover_min)
        return self.gap_max * reference_cost

    def is_suspicious(self, cost: float, gap: float) -> bool:
        """Return whether the dual bound is so far above the cost that the day may be infeasible."""
        return gap < SUSPICIOUS_GAP * max(abs(cost), self.turnover_min)


class Binding(msgspec.Struct, frozen=True):
    """An active set in serialisable form: the price statuses, and (interval, row, status)."""

    price: list[int]
    rows: list[tuple[int, int, int]]

    @classmethod
    def of(cls, active: ActiveSet) -> "Binding":
        """Convert an active set to its serialisable form."""
        rows = [
            (interval, row_id, status)
            for interval, rows in enumerate(active.rows)
            for row_id, status in sorted(rows.items())
        ]
        return cls(list(active.price), rows)

    @property
    def congested(self) -> list[int]:
        """Intervals in which a row has a shadow price; in others reactive power costs nothing."""
        return sorted({interval for interval, _, status in self.rows if status != AT_LOW})

    def active(self) -> ActiveSet:
        """Return the active set."""
        active = ActiveSet(list(self.price), [{} for _ in self.price])
        for interval, row_id, status in self.rows:
            active.rows[interval][row_id] = status
        return active


def _arrange_by_bus(
    mpc: Engine, params: Register, vectors: Mapping[int, Shares]
) -> tuple[Shares, Shares]:
    """Arrange the demands or states at the head of each vector as active and reactive by bus."""
    interval_count, buses = params.interval_count, params.bus_count
    active = np.zeros((buses, interval_count, 2), np.uint64)
    reactive = np.zeros((buses, interval_count, 2), np.uint64)
    for bus, vector in vectors.items():
        active[bus], reactive[bus] = (
            vector.data[:interval_count],
            vector.data[interval_count : 2 * interval_count],
        )
    flat = (active.reshape(-1, 2), reactive.reshape(-1, 2))
    return mpc.wrap(flat[0], STATE_MAX), mpc.wrap(flat[1], STATE_MAX)


# -- bids -----------------------------------------------------------------------------------------


def bids_program(mpc: Engine, mailbox: Mailbox, shapes: Sequence[Shape]) -> Steps[dict[str, Any]]:
    """Agree on which sites committed to a bid within range; nothing else is revealed."""
    inputs = yield from accept_inputs(mpc, mailbox, POWER_MAX)
    inputs.vectors.pop(AGENT, None)  # The agent's vector is never used; only its seeds are needed.
    segments = {bus: shape.bid_runs for bus, shape in enumerate(shapes)}
    inputs = yield from check_ranges(mpc, inputs, segments)
    yield from mpc.agree()
    return {"bids": len(inputs.vectors), **(inputs.failure_result if inputs.flags else {})}


# -- state: the network step -----------------------------------------------------------------------


OUTSIDE_BID: Final = "its first state is not one that its bid can draw"
"""The reason for excluding a site whose initial state violates the bounds of its bid."""


def state_program(
    mpc: Engine,
    params: Register,
    mailbox: Mailbox,
    fixed_sites: Mapping[int, Shares],
    binding: Binding,
    pads: Pads,
    *,
    scope: CheckScope = ALL_CONSTRAINTS,
    fresh: Collection[int] = (),
    before: "PricedStep | None" = None,
    shapes: Sequence[Shape] = (),
    measurements: Sequence[Measurement] = (),
) -> Steps[dict[str, Any]]:
    """Run the network step on the sites' states, and output its prices privately to each site.

    If ``shapes`` is given, these are the day's first states, which are checked against the bids.
    """
    inputs = yield from accept_inputs(mpc, mailbox, STATE_MAX)
    if inputs.flags:
        return inputs.failure_result
    interval_count = params.interval_count
    states = leading_elements(inputs.vectors, 2 * interval_count)
    initial_states = FirstStates(mpc, params, shapes, pads.bids, states if shapes else {})
    state_p, state_q = _arrange_by_bus(
        mpc, params, {**states, **initial_states.states, **fixed_sites}
    )
    previous = None if before is None else before.step(mpc)
    step, out_of_bounds, *side_results = yield from together(
        network_step(
            mpc,
            params,
            state_p,
            state_q,
            binding.active(),
            scope=scope,
            fresh=fresh,
            former=previous,
        ),
        initial_states.find_out_of_bounds(),
        *(compute(mpc) for compute in measurements),
    )
    if out_of_bounds:
        return {"missing": [[bus, OUTSIDE_BID] for bus in out_of_bounds]}
    if step.passes > PASSES_MAX or not step.is_possible:
        # Either the step is hard, or a state is so large that the comparisons were invalid.
        oversized = yield from find_oversized_states(mpc, params, states)
        if oversized:
            return _out_of_range_result(oversized)
    buses = sorted(inputs.vectors)
    duals = mask_for_later(mpc, np.concatenate(step.duals), pads.purpose)
    final, prices = Binding.of(step.active), _bus_prices(step, buses)
    if buses:
        prices = prices[
            :,
            [*range(interval_count), *(interval_count + interval for interval in final.congested)],
        ]
    opened, outputs = yield from pads.open(mpc, duals, _by_bus(buses, prices))
    return {
        "binding": msgspec.to_builtins(final),
        "passes": step.passes,
        "kept": bytes(octets_of(PRIME_FIELD.flat(opened))),
        PRIVATE_OUTPUTS: outputs,
        **_merge(side_results),
    }


def _merge(results: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    return {key: value for result in results for key, value in result.items()}


def draw_coin(mpc: Engine) -> Steps[dict[str, Any]]:
    """Reveal a random number from which the iterations of a spot check are chosen [sealed 6.4]."""
    return {"coin": (yield from mpc.coin()) % 2**32}


@dataclass(frozen=True)
class PricedStep:
    """A completed network step.

    Attributes
    ----------
    register, binding
        The public parameters under which it ran, and its final active set.
    kept
        Its prices, masked with one-time pads that no party knows.
    session
        The session of its task.
    """

    register: Register
    binding: Binding
    kept: bytes
    session: bytes

    def step(self, mpc: Engine) -> StepResult:
        """Recover the shares of the prices, without communication."""
        active, duals = self.binding.active(), recover_masked(mpc, self.kept, self.session)
        numbers = [tuple(sorted(rows)) for rows in active.rows]
        ends = np.cumsum([1 + len(rows) for rows in numbers])[:-1]
        parts = [np.ascontiguousarray(part) for part in np.split(duals, ends)]
        return StepResult(self.register, active, parts, numbers, 0)


def _out_of_range_result(buses: Sequence[int]) -> dict[str, Any]:
    """Return the result of a task whose prices are out of range because of these sites' states."""
    return {"missing": [[bus, OUT_OF_RANGE] for bus in buses]}


def _bus_prices(step: StepResult, buses: Sequence[int], *, is_ray: bool = False) -> Words:
    """Return prices of buses, (bus, active then reactive, word); reactive only under limits."""
    indices = np.array(buses, dtype=np.int64)
    if not buses:
        return np.zeros((0, 0, 2), np.uint64)
    parts = [step.prices(indices, is_ray=is_ray)]
    if not step.register.limits.are_absent:
        parts.append(step.prices(indices, is_reactive=True))
    return np.concatenate([part.data.reshape(len(indices), -1, 2) for part in parts], axis=1)


def _by_bus(buses: Sequence[int], values: Words) -> dict[int, Words]:
    return dict(zip(buses, values, strict=True))


# -- solution: cost, gap and feasibility of the sites' solutions -----------------------------------


def answer_program(
    mpc: Engine,
    params: Register,
    mailbox: Mailbox,
    priced: PricedStep,
    fixed_sites: Mapping[int, Shares],
    tolerances: Tolerances,
    *,
    defers_limit_check: bool = False,
    measurements: Sequence[Measurement] = (),
) -> Steps[dict[str, Any]]:
    """Reveal the cost of the sites' solutions and the network's part of their gap.

    Each vector holds the demands, the device cost and the state after the ADMM update. If the gap
    is small enough, the violated network rows are revealed too. With ``defers_limit_check``, that
    happens only once the squared residual is as small, and other rows are compared only if none in
    the working set is violated.
    """
    inputs = yield from accept_inputs(mpc, mailbox, AMOUNT_MAX)
    if inputs.flags:
        return inputs.failure_result
    interval_count = params.interval_count
    device_cost = _total(
        [vector[2 * interval_count] for vector in inputs.vectors.values()]
    ) or mpc.constant([0])
    demands = {**inputs.vectors, **fixed_sites}
    step = priced.step(mpc)
    total = _total([vector[:interval_count] for vector in demands.values()]) or mpc.constant(
        [0] * interval_count
    )
    exchange = _exchange_cost(params, total, priced.binding.price)
    (cost, gap), *side_results = yield from together(
        _cost_and_gap(mpc, step, demands, device_cost, exchange),
        *(compute(mpc) for compute in measurements),
    )
    result: dict[str, Any] = {"cost": cost, "gap": gap, "fits": False, **_merge(side_results)}
    allowed_gap = tolerances.allowed(cost)
    is_early = (
        defers_limit_check and "products" in result and result["products"][-1][-1] > allowed_gap
    )
    if gap <= allowed_gap and (not is_early or tolerances.is_suspicious(cost, gap)):
        plan = (mpc, params, *_arrange_by_bus(mpc, params, demands), tolerances.excess_max)
        # Ratings take two thirds of all comparisons, so while none binds they are checked last.
        has_rating_rows = any(row >= 2 * params.bus_count for _, row, _ in priced.binding.rows)
        # Nearly feasible solutions usually violate only rows of the working set, if any.
        working_set = [
            (row, interval) for interval, row, _ in priced.binding.rows if defers_limit_check
        ]
        correction, exceeded = yield from together(
            _direction_correction(mpc, params, total, exchange),
            exceeded_among(*plan, working_set)
            if working_set
            else limit_checks(*plan, CheckScope(ratings=has_rating_rows)),
        )
        if working_set and not exceeded:
            exceeded = yield from limit_checks(*plan, CheckScope(ratings=has_rating_rows))
        if not has_rating_rows and not exceeded and gap + correction <= allowed_gap:
            exceeded = yield from limit_checks(*plan, CheckScope(voltages=False))
        result |= {"cost": cost + correction, "gap": gap + correction}
        result["fits"] = not exceeded and result["gap"] <= allowed_gap
        result["exceeded"] = [list(location) for location in exceeded]
    return result


def _direction_correction(
    mpc: Engine, params: Register, total: Shares, guessed: Words
) -> Steps[float]:
    """Reveal by how much the substation's cost exceeds that for the guessed flow directions."""
    exports = yield from reveal_negative(mpc, [total.data])
    exact = _exchange_cost(params, total, [AT_LOW if bit else AT_HIGH for bit in exports])
    difference = PRIME_FIELD.scale(encode([2**POWER_BITS]), PRIME_FIELD.subtract(exact, guessed))
    return (yield from mpc.open_elements(difference))[0] / 2.0**WIDE_BITS


def _cost_and_gap(
    mpc: Engine,
    step: StepResult,
    demands: Mapping[int, Shares],
    device_cost: Shares,
    exchange: Words,
) -> Steps[tuple[float, float]]:
    """Reveal the total cost, and exchange cost plus rent minus all payments, in price units."""
    price = mpc.wrap(_bus_prices(step, list(demands)).reshape(-1, 2), NARROW_PRICE)
    width = len(price) // len(demands)
    demand = concatenate([vector[:width] for vector in demands.values()]).claim(POWER_MAX)
    payments = yield from mpc.inner(price, demand)
    # Reports can be any field element, so no bound is tracked and any result is accepted.
    exchange_cost, rent = mpc.wrap(exchange, 1), step.rent().claim(1)
    cost = exchange_cost * 2**POWER_BITS + device_cost.claim(1) * 2 ** (WIDE_BITS - AMOUNT_BITS)
    gap = (exchange_cost + rent) * 2**POWER_BITS - payments.claim(1)
    opened = yield from mpc.open_elements(concatenate([cost, gap]).data)
    return opened[0] / 2.0**WIDE_BITS, opened[1] / 2.0**WIDE_BITS


def _total(parts: Sequence[Shares]) -> Shares | None:
    if not parts:
        return None
    ones = constants(PRIME_FIELD, (1,) * len(parts))
    total = PRIME_FIELD.combine(ones, np.array([part.data for part in parts]))
    return Shares(total, PRODUCT_MAX if parts[1:] else parts[0].bound)


def _exchange_cost(params: Register, total: Shares, directions: Sequence[int]) -> Words:
    """Return the cost of import and export for the given flow directions, at scale 2**62.

    The true cost is the maximum over all directions, so a wrong guess can only underestimate it.
    """
    is_export = np.array(directions) == AT_LOW
    tariff = np.where(is_export, params.sell, params.buy) / params.unit
    weights = encode_words(np.rint(tariff * 2.0**FACTOR_BITS).astype(np.int64))
    return PRIME_FIELD.inner(np.ascontiguousarray(total.data), weights)


# -- site gap: optimality of the sites' solutions --------------------------------------------------


def site_gap_program(mpc: Engine, mailbox: Mailbox) -> Steps[dict[str, Any]]:
    """Reveal the sum of the sites' optimality gaps at the current prices."""
    inputs = yield from accept_inputs(mpc, mailbox, AMOUNT_MAX)
    if inputs.flags:
        return inputs.failure_result
    total = _total(list(inputs.vectors.values())) or mpc.constant([0])
    opened = yield from mpc.open_elements(total.data)
    return {"site_gap": opened[0] / 2.0**AMOUNT_BITS}


# -- Farkas ray: prices for the proof in proofs/infeasibility.py -----------------------------------


def ray_program(
    mpc: Engine, priced: PricedStep, members: Sequence[int], pads: Pads
) -> Steps[dict[str, Any]]:
    """Output to each site the part of its prices that comes from network rows."""
    buses = sorted(members)
    rays = _bus_prices(priced.step(mpc), buses, is_ray=True)
    _, outputs = yield from pads.open(mpc, PRIME_FIELD.zeros(0), _by_bus(buses, rays))
    return {PRIVATE_OUTPUTS: outputs}
