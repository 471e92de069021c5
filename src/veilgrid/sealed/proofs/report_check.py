"""Compare what the sites reported in the last iteration with what they prove [sealed 6.3].

The coordination ends on reported demands, device costs and site gaps. The certificate recomputes
each of them from the committed bids, and every comparison concerns one site alone.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np

from veilgrid.mpc import Engine, Shares, Steps, concatenate
from veilgrid.mpc.inputs.range_proofs import not_negative
from veilgrid.mpc.prss import Stream
from veilgrid.mpc.shares import public_matrix
from veilgrid.sealed.iteration.dual import COMPARED_BOUND, rounded_steps
from veilgrid.sealed.iteration.program import AMOUNT_BITS
from veilgrid.sealed.proofs.kkt import COST_BITS
from veilgrid.sealed.proofs.optimality import SealedCertificate

COMBINATIONS: Final = 3
"""Number of random combinations in which two vectors are compared."""

WEIGHT_BITS: Final = 16
"""Bits of the weights of these combinations."""

DEMAND_STEPS: Final = 2**12
"""Rounding error that two demand profiles may add up to over a day, scale 2**32."""

SHARE: Final = 0.25
"""Fraction of the allowed gap that all sites together may hide in one kind of report."""

ROUNDING: Final = 2.0**-24
"""Price units an interval that rounding and solvers may add to the amounts of an honest site."""


def amount_tolerance(allowed: float, site_count: int, interval_count: int) -> int:
    """Return by how much a site's amount may differ from the proved one, scale 2**65.

    The allowed gap depends on reported costs. The floor keeps a site that misreports its cost from
    shrinking the tolerance until honest sites fail.
    """
    tolerance = max(SHARE * allowed / site_count, ROUNDING * interval_count)
    return rounded_steps(tolerance, COST_BITS + 1)


def combinations(mpc: Engine, vectors: Sequence[Shares]) -> Steps[Shares]:
    """Return :data:`COMBINATIONS` random combinations of each of some equally long vectors."""
    seed = yield from mpc.coin()
    count = COMBINATIONS * len(vectors[0])
    words = Stream(seed.to_bytes(16, "little"), b"claims").words((count + 3) // 4)
    weights = words.view(np.uint16)[:count].astype(np.int64).reshape(COMBINATIONS, -1)
    sums = concatenate(public_matrix(weights, one.claim(1)) for one in vectors)
    return sums.claim(COMPARED_BOUND)  # Callers compare these as numbers of any size.


def unlike(
    mpc: Engine,
    found: SealedCertificate,
    answers: Mapping[int, Shares],
    site_gaps: Mapping[int, Shares],
    times: int,
    allowed: float,
) -> Steps[list[int]]:
    """Open the buses whose reports differ from their proofs, or that prove the impossible.

    Parameters
    ----------
    mpc
        The computation.
    found
        The certificate; its sites are all buses in order.
    answers
        By bus, the last answer, which begins with the demands and the device cost.
    site_gaps
        By bus, what the site reported that its cheapest plan would save; empty if not asked.
    times
        Number of intervals.
    allowed : price units
        The gap at which the coordination ends.
    """
    if not answers:
        return []
    differences = []
    for bus, answer in answers.items():
        own = slice(bus * times, (bus + 1) * times)
        proved = concatenate([found.demand_p[own], found.demand_q[own]])
        differences.append(proved - answer[: 2 * times])
    sums = yield from combinations(mpc, differences)
    up = 2 ** (COST_BITS + 1 - AMOUNT_BITS)
    small = mpc.constant([DEMAND_STEPS << WEIGHT_BITS])
    near = mpc.constant([amount_tolerance(allowed, len(answers), times)])
    slacks, owners = [], []
    for place, (bus, answer) in enumerate(answers.items()):
        demand = sums[place * COMBINATIONS : (place + 1) * COMBINATIONS]
        pairs = [(small, demand), (near, answer[2 * times] * up - found.own_costs[bus])]
        if bus in site_gaps:
            pairs.append((near, site_gaps[bus][0] * up - found.gaps[bus]))
        parts = [slack for most, error in pairs for slack in (most - error, most + error)]
        # No plan costs less than the least, unless the bid contradicts itself.
        slacks.append(concatenate([*parts, near * round(1 / SHARE) + found.gaps[bus]]))
        owners += [bus] * len(slacks[-1])
    is_fine = yield from not_negative(mpc, concatenate(slacks), COMPARED_BOUND)
    return sorted({bus for bus, ok in zip(owners, is_fine, strict=True) if not ok})
