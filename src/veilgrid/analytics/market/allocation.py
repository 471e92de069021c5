"""Compute each order's traded quantity on shares, to be revealed only to its owner [figures 6.4].

The committee opens only the price and the volume. The quantity at the marginal price, the side that
is rationed and all individual trades stay secret-shared.

A *round* is one clearing of the market, and a *tick* is a price as a multiple of the price
resolution. Orders are *inframarginal* if their limit is better than the clearing price, and
*marginal* if it equals that price.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np

from veilgrid.analytics.market.auction import (
    RADIX,
    REDUCTION,
    ClearingPoint,
    Mask,
    Price,
    apply_weights,
    search,
    tick_of,
)
from veilgrid.analytics.market.order_shares import project_by_side, sum_of_products
from veilgrid.mpc import clip
from veilgrid.mpc.comparison import Mpc
from veilgrid.mpc.field.prime import running_sums
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.rounds import Steps, together
from veilgrid.mpc.shares import Shares, concatenate

BASE: Final = 1024
DIGITS: Final = 3
UNIT: Final = BASE**DIGITS
"""Allocations are scaled by this factor, so that rationing needs no rounding on shares."""


def award(
    mpc: Mpc, batch: BulkBatch, is_buy: Mask, weights: Integers, rule: str
) -> Steps[tuple[Price, Shares]]:
    """Clear a round, open its price and volume, and return each order's shared allocation.

    Parameters
    ----------
    mpc, batch, is_buy, weights, rule
        As for :func:`~veilgrid.analytics.market.auction.clear`.

    Returns
    -------
    price, allocations
        The allocations are (order,), in weighted fixed-point units times :data:`UNIT`.
    """
    allocation = yield from start_allocation(mpc, batch, is_buy, weights, rule)
    allocations = yield from allocation.rest
    opened = yield from mpc.open(allocation.volume)
    return allocation.price(opened[0]), allocations


@dataclass(frozen=True, slots=True, eq=False)
class PendingAllocation:
    """A round whose price has been opened and whose volume is still secret-shared.

    Attributes
    ----------
    volume : (1,)
        The quantity bought, which equals the quantity sold.
    willing : (order,)
        The weighted quantity of each order that would trade without rationing.
    rest
        The remaining program, which returns each order's allocation scaled by :data:`UNIT`.
    """

    rule: str
    low: int
    high: int
    volume: Shares
    willing: Shares
    rest: Steps[Shares]

    def price(self, volume: int) -> Price:
        """Return the public outcome, given the opened volume."""
        return Price(self.rule, self.low, self.high, volume)


def start_allocation(
    mpc: Mpc, batch: BulkBatch, is_buy: Mask, weights: Integers, rule: str
) -> Steps[PendingAllocation]:
    """Find the price and the volume; :attr:`PendingAllocation.rest` completes the allocation."""
    point = yield from search(mpc, batch, is_buy, weights)
    low, high = tick_of(point.low), tick_of(point.high)
    price_digits = (point.high, point.high) if rule == REDUCTION else (point.low, point.high)
    is_rationed = rule != REDUCTION and low == high
    if is_rationed:
        inframarginal, marginal = yield from together(
            _select_inframarginal(mpc, batch, weights, point, price_digits, is_buy),
            _select_marginal(mpc, batch, weights, point),
        )
        volume, remaining_program = yield from _ration(mpc, inframarginal, marginal, is_buy)
        return PendingAllocation(
            rule, low, high, volume, inframarginal + marginal, remaining_program
        )
    inframarginal = yield from _select_inframarginal(
        mpc, batch, weights, point, price_digits, is_buy
    )
    volume = yield from _minimum(mpc, *_totals(inframarginal, is_buy))
    remaining_program = (
        _serve_in_order(mpc, inframarginal, volume, is_buy)
        if rule == REDUCTION
        else _serve_in_full(inframarginal)
    )
    return PendingAllocation(rule, low, high, volume, inframarginal, remaining_program)


def _serve_in_full(better: Shares) -> Steps[Shares]:
    yield from ()
    return better * UNIT


def steps_of(award_parts: int) -> int:
    """Convert an allocation that its owner has opened to weighted fixed-point units."""
    return award_parts // UNIT


def _select_inframarginal(
    mpc: Mpc,
    batch: BulkBatch,
    weights: Integers,
    point: ClearingPoint,
    edges: tuple[tuple[int, ...], tuple[int, ...]],
    is_buy: Mask,
) -> Steps[Shares]:
    """Return the quantities of buy orders above the first price and sell orders below the second.

    A price is higher if it agrees up to some digit and is larger there: one product per order.
    """
    digits = np.arange(RADIX)
    is_better = {
        f"digit {position}": ((digits > buy).astype(np.int64), (digits < sell).astype(np.int64))
        for position, (buy, sell) in enumerate(zip(*edges, strict=True))
    }
    columns = project_by_side(batch, is_buy, is_better)
    largest = int(columns[0].bound) * max(int(weights.max(initial=0)), 1)
    total: Shares = apply_weights(columns[0], weights).claim(largest)
    if len(columns) == 1:
        return total
    prefix_quantities = []
    for position in range(1, len(columns)):
        buying, selling = (point.active[side_digits[:position]] for side_digits in edges)
        prefix_quantities.append(_by_side(buying, selling, is_buy))
    lower_digit_terms = yield from sum_of_products(mpc, prefix_quantities, columns[1:])
    return (total + lower_digit_terms).claim(largest)


def _by_side(buying: Shares, selling: Shares, is_buy: Mask) -> Shares:
    """Select the shares of each order's side; a vector of one element is broadcast."""
    data = np.where(is_buy[:, np.newaxis], buying.data, selling.data)
    return Shares(data, max(buying.bound, selling.bound))


def _select_marginal(
    mpc: Mpc, batch: BulkBatch, weights: Integers, point: ClearingPoint
) -> Steps[Shares]:
    """Return each order's quantity if its price is the clearing one."""
    last = len(point.low) - 1
    selector = np.zeros(RADIX, np.int64)
    selector[point.low[last]] = 1
    matches: Shares = batch.project(f"digit {last}", selector)
    if last == 0:
        return apply_weights(matches, weights)
    prefix_quantities = point.active[point.low[:last]]
    product = yield from sum_of_products(mpc, [prefix_quantities], [matches])
    marginal: Shares = product.claim(prefix_quantities.bound)
    return marginal


def _totals(quantities: Shares, is_buy: Mask) -> tuple[Shares, Shares]:
    buy_weights = is_buy.astype(np.int64)
    return quantities.weighted_sum(buy_weights), quantities.weighted_sum(1 - buy_weights)


def _minimum(mpc: Mpc, bought: Shares, sold: Shares) -> Steps[Shares]:
    difference = bought - sold
    negative_part = yield from mpc.where_negative(difference, difference)
    return (sold + negative_part).claim(max(bought.bound, sold.bound))


def _serve_in_order(mpc: Mpc, better: Shares, volume: Shares, is_buy: Mask) -> Steps[Shares]:
    """Serve each side in row order, up to the volume of the shorter side."""
    rows = [np.flatnonzero(is_buy), np.flatnonzero(~is_buy)]
    quantities = concatenate([better[side_rows] for side_rows in rows if side_rows.size])
    cumulative_before = concatenate(
        [
            mpc.wrap(running_sums(better[side_rows].data), better.bound * len(side_rows))
            - better[side_rows]
            for side_rows in rows
            if side_rows.size
        ]
    )
    remaining = volume.repeat(len(quantities)) - cumulative_before
    zeros = mpc.constant([0] * len(quantities))
    clipped = yield from clip(mpc, remaining, zeros, quantities)
    original_order = np.argsort(np.concatenate(rows), kind="stable")
    allocations: Shares = clipped.claim(better.bound)[original_order] * UNIT
    return allocations


def _ration(
    mpc: Mpc, better: Shares, at: Shares, is_buy: Mask
) -> Steps[tuple[Shares, Steps[Shares]]]:
    """Return the volume and a program that rations the orders at the marginal price."""
    inframarginal_totals, marginal_totals = _totals(better, is_buy), _totals(at, is_buy)
    bought, sold = (
        inframarginal_totals[0] + marginal_totals[0],
        inframarginal_totals[1] + marginal_totals[1],
    )
    bound = max(bought.bound, sold.bound)
    is_demand_short = yield from mpc.is_negative(bought - sold)
    differences = concatenate(
        [
            bought - sold,
            inframarginal_totals[1] - inframarginal_totals[0],
            marginal_totals[1] - marginal_totals[0],
        ]
    )
    selected = yield from mpc.multiply(is_demand_short, differences)
    volume = (sold + selected[0]).claim(bound)
    # The longer side: sellers if less is bought than sold.
    served_in_full = (inframarginal_totals[0] + selected[1]).claim(bound)
    marginal_total = (marginal_totals[0] + selected[2]).claim(bound)
    remaining = (volume - served_in_full).claim(bound)
    return volume, _serve_pro_rata(
        mpc, better, at, is_buy, is_demand_short, remaining, marginal_total
    )


def _serve_pro_rata(
    mpc: Mpc,
    better: Shares,
    at: Shares,
    is_buy: Mask,
    is_short: Shares,
    left: Shares,
    size: Shares,
) -> Steps[Shares]:
    """Serve the longer side's marginal orders pro rata and all better orders in full."""
    ratio = yield from _ratio(mpc, left, size)
    seller_shortfall = yield from mpc.multiply(is_short, UNIT - ratio)
    selling = (UNIT - seller_shortfall).claim(UNIT)
    buying = (ratio + seller_shortfall).claim(UNIT)
    ratios = _by_side(buying, selling, is_buy)
    rationed = yield from sum_of_products(mpc, [at], [ratios])
    total: Shares = better * UNIT + rationed
    return total


def _ratio(mpc: Mpc, part: Shares, whole: Shares) -> Steps[Shares]:
    """Return the quotient times :data:`UNIT`, rounded down; one less if it is exactly 1."""
    quotient, remainder = mpc.constant([0]), part
    for _ in range(DIGITS):
        remainder = remainder * BASE
        differences = remainder.repeat(BASE - 1) - whole * list(range(1, BASE))
        is_too_large = yield from mpc.is_negative(differences)
        digit = ((BASE - 1) - is_too_large.sum(BASE - 1)).claim(BASE)
        product = yield from mpc.multiply(digit, whole)
        remainder = (remainder - product).claim(whole.bound)
        quotient = quotient * BASE + digit
    return quotient.claim(UNIT)
