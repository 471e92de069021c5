"""Each site's stand-alone cost, computed on shares from its committed plan [sealed 6.7].

A site that understated its stand-alone cost would receive a larger make-whole payment. The cost is
therefore computed at the substation's tariff from a plan that must be feasible for the committed
bid, so a site does best by committing to its cheapest plan.
"""

from dataclasses import replace
from typing import NamedTuple

import numpy as np

from veilgrid.coordination.public.public_parameters import POWER_BITS, Register
from veilgrid.mpc import Mpc, Shares, Steps, concatenate
from veilgrid.mpc.field.fields import PRIME_FIELD, encode_words
from veilgrid.mpc.rounds import together
from veilgrid.sealed.iteration.dual import COMPARED_BOUND
from veilgrid.sealed.proofs.kkt import (
    NARROW,
    PRODUCT_GROUP,
    PRODUCT_MAX,
    AssumedRange,
    Slack,
    active_demands,
    count_violations,
    device_costs,
    product_of,
    row_slacks,
    sum_by_index,
)
from veilgrid.sealed.proofs.proof_layout import Stack


class StandaloneResult(NamedTuple):
    """The result of checking the sites' stand-alone plans.

    Attributes
    ----------
    costs : (site,), on shares, scale 2**65
        The cost of each site's devices and of its net demand at the tariff.
    failed : (site,)
        The number of its own constraints that each site's plan violates.
    windows
        The range assumptions that must be verified before the result is valid.
    """

    costs: Shares
    failed: list[int]
    assumed_ranges: list[AssumedRange]


def check_standalone(mpc: Mpc, params: Register, committed: Stack) -> Steps[StandaloneResult]:
    """Check each site's stand-alone plan against its committed bid, and compute its cost."""
    bids, x = committed.bids, committed.bids["alone"]
    stack = replace(committed, proofs={**committed.proofs, "x": x})
    rows, curved = stack.rows("rows"), stack.columns("curved")
    left = concatenate([bids["matrix"], bids["quadratic"]])
    right = concatenate([x[stack.columns("columns")], x[curved]])
    products = (yield from product_of(mpc, left, right)).data
    activity = sum_by_index(products[: len(rows)], rows, len(stack.owner_of_row))
    bent = mpc.wrap(products[len(rows) :], COMPARED_BOUND)
    narrow = concatenate([x - bids["lower"], bids["upper"] - x]).claim(NARROW)
    bounds = Slack(narrow, [stack.owner_of_variable] * 2)
    checked = count_violations(mpc, stack, bounds, row_slacks(mpc, stack, activity))
    demand = active_demands(stack)
    failed, site_costs, sold = yield from together(
        checked, device_costs(mpc, stack, bent), mpc.where_negative(demand, demand)
    )
    assumptions = [
        AssumedRange(activity, stack.owner_of_row, PRODUCT_MAX, PRODUCT_GROUP),
        AssumedRange(bent.data, stack.owner_of_variable[curved], PRODUCT_MAX, PRODUCT_GROUP),
    ]
    costs = site_costs.data
    for part, prices in ((demand, params.buy), (sold, params.sell - params.buy)):
        weights = np.rint(2.0 * prices / params.unit * 2.0**POWER_BITS).astype(np.int64)
        tiled = encode_words(np.tile(weights, len(stack.shapes)))
        priced = mpc.wrap(PRIME_FIELD.multiply(part.data, tiled), COMPARED_BOUND)
        costs = PRIME_FIELD.add(costs, priced.sum(params.interval_count).data)
    used = [assumption for assumption in assumptions if len(assumption.owners)]
    return StandaloneResult(mpc.wrap(costs, COMPARED_BOUND), failed, used)
