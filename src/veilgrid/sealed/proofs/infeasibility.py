"""Prove on shares, from the committed bids, that a day is infeasible [sealed 7].

Weight the network constraints by their shadow prices. If the smallest weighted load that the sites
can achieve still exceeds the weighted limits, no plan is feasible [Farkas]. That minimum is a
linear program for each site over its committed constraints. Its solution and multipliers are
checked like those of the certificate, using only the congestion part of the prices and zero device
costs. The optimality gap of each proof counts against the claim of infeasibility. A site that gives
less relief than it could therefore cannot make a day infeasible, and is identified instead.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import numpy as np

from veilgrid.coordination.public.public_parameters import FACTOR_BITS, POWER_BITS
from veilgrid.coordination.public.sparsity import PRICE_MAX, Shape
from veilgrid.mpc import Engine, Mailbox, Shares, Steps
from veilgrid.mpc.field.fields import PRIME_FIELD, encode
from veilgrid.mpc.inputs.range_proofs import not_negative
from veilgrid.sealed.iteration.dual import StepResult, rounded_steps
from veilgrid.sealed.iteration.inputs import committed, ranged, take_in
from veilgrid.sealed.iteration.network_step import excess_of
from veilgrid.sealed.iteration.program import Priced
from veilgrid.sealed.proofs.kkt import COST_BITS, beyond, check_kkt, payments, rounded
from veilgrid.sealed.proofs.optimality import placed
from veilgrid.sealed.proofs.proof_layout import Stack

INFEASIBILITY_MIN: Final = 2.0**-14
"""Margin in price units, far above rounding, by which the minimum must exceed the limits.

The gaps that the proofs are allowed are added to it.
"""

HONEST_MAX: Final = 2**77
"""Bound of honest surpluses and proof gaps at scale 2**65: 4,096 price units."""


@dataclass(frozen=True)
class Doubted:
    """A day that is suspected to be infeasible.

    Attributes
    ----------
    priced
        The network step whose constraints appear to be unsatisfiable.
    absent
        Buses without a valid bid.
    allowed : price units
        The total optimality gap that all proofs together may have.
    """

    priced: Priced
    absent: frozenset[int]
    allowed: float


def infeasibility_program(
    mpc: Engine,
    shapes: Sequence[Shape],
    bids: Mailbox,
    proofs: Mailbox,
    doubted: Doubted,
) -> Steps[dict[str, Any]]:
    """Open whether the binding constraints are infeasible, and which sites' proofs fail.

    If they are infeasible, the violations that remain under the most relieving demands are opened
    too, coarsely rounded.
    """
    proved = yield from take_in(mpc, proofs, PRICE_MAX)
    priced, register = doubted.priced, doubted.priced.register
    runs = {bus: shapes[bus].proof_runs for bus in proved.vectors}
    proved = yield from ranged(mpc, proved, runs)
    if proved.flags:
        return proved.refusal
    step = priced.step(mpc)
    own = committed(mpc, shapes, bids, doubted.absent)
    stack = _free_of_cost(
        mpc, Stack.of(shapes, own, [proved.vectors.get(bus) for bus in range(len(shapes))])
    )
    buses = np.arange(len(shapes), dtype=np.int64)
    ray_p = yield from rounded(mpc, step.prices(buses, is_ray=True))
    ray_q = yield from rounded(mpc, step.prices(buses, is_reactive=True))
    judged = yield from check_kkt(mpc, stack, ray_p, ray_q)
    outside = yield from beyond(mpc, judged.windows)
    left = yield from payments(mpc, stack, ray_p, ray_q, judged.demand_p, judged.demand_q)
    lacking, is_exceeded = yield from _compared(
        mpc, step, judged.gaps, left, doubted, sorted(proved.vectors)
    )
    wrong = {bus for bus, count in enumerate(judged.failed) if count} | set(outside) | set(lacking)
    if wrong or not is_exceeded:
        return {"unproved": sorted(wrong), "is_unmet": False}
    places = priced.binding.active().binding()
    demand_p, demand_q = (
        placed(mpc, register, buses, part) for part in (judged.demand_p, judged.demand_q)
    )
    worst = yield from excess_of(mpc, register, demand_p, demand_q, places)
    return {"unproved": [], "is_unmet": True, "unmet": worst}


def _free_of_cost(mpc: Engine, stack: Stack) -> Stack:
    """Return the same sites with devices that cost nothing."""
    nothing = {name: mpc.constant([0] * len(stack.bids[name])) for name in ("quadratic", "linear")}
    return replace(stack, bids={**stack.bids, **nothing})


def _compared(
    mpc: Engine,
    step: StepResult,
    gaps: Shares,
    left: Shares,
    doubted: Doubted,
    members: Sequence[int],
) -> Steps[tuple[list[int], bool]]:
    """Open which sites' gaps are too large, and whether the joint minimum exceeds the limits."""
    subtract = PRIME_FIELD.subtract
    spare = rounded_steps(doubted.allowed / max(len(members), 1), COST_BITS + 1)
    own = np.ascontiguousarray(gaps.data[list(members)])
    near = mpc.constant([spare] * len(members)).data
    # No honest gap is negative; subtracting a negative one would increase the total.
    slacks = np.concatenate([subtract(near, own), PRIME_FIELD.add(near, own)])
    up = encode([2 ** (COST_BITS + 1 - POWER_BITS - FACTOR_BITS)])
    bound = PRIME_FIELD.scale(up, step.rent().data)
    least = subtract(left.sum().data, gaps.sum().data)
    beyond_bounds = subtract(least, bound)
    margin = rounded_steps(INFEASIBILITY_MIN + doubted.allowed, COST_BITS + 1)
    over = subtract(beyond_bounds, mpc.constant([margin]).data)
    values = mpc.wrap(np.concatenate([slacks, over]), HONEST_MAX)
    *fine, is_exceeded = yield from not_negative(mpc, values, HONEST_MAX)
    pairs = zip([*members, *members], fine, strict=True)
    return sorted({bus for bus, is_fine in pairs if not is_fine}), is_exceeded
