"""Compute each order's traded quantity on shares, to be revealed only to its owner [figures 6.4].

The committee opens only the price and the volume. The quantity at the marginal price, the side that
is rationed and all individual trades stay secret-shared.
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
    price, awards
        Awards are (order,), in parts of a weighted step: see :data:`UNIT`.
    """
    allocation = yield from start_allocation(mpc, batch, is_buy, weights, rule)
    awards = yield from allocation.rest
    opened = yield from mpc.open(allocation.volume)
    return allocation.price(opened[0]), awards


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
    edges = (point.high, point.high) if rule == REDUCTION else (point.low, point.high)
    is_split = rule != REDUCTION and low == high
    if is_split:
        better, at = yield from together(
            _select_inframarginal(mpc, batch, weights, point, edges, is_buy),
            _select_marginal(mpc, batch, weights, point),
        )
        volume, rest = yield from _ration(mpc, better, at, is_buy)
        return PendingAllocation(rule, low, high, volume, better + at, rest)
    better = yield from _select_inframarginal(mpc, batch, weights, point, edges, is_buy)
    volume = yield from _minimum(mpc, *_totals(better, is_buy))
    rest = (
        _serve_in_order(mpc, better, volume, is_buy)
        if rule == REDUCTION
        else _serve_in_full(better)
    )
    return PendingAllocation(rule, low, high, volume, better, rest)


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
    """Return each order's quantity if buying above the first, or selling below the second edge.

    A price is higher if it agrees up to some digit and is larger there: one product per order.
    """
    digits = np.arange(RADIX)
    beyond = {
        f"digit {level}": ((digits > buy).astype(np.int64), (digits < sell).astype(np.int64))
        for level, (buy, sell) in enumerate(zip(*edges, strict=True))
    }
    columns = project_by_side(batch, is_buy, beyond)
    largest = int(columns[0].bound) * max(int(weights.max(initial=0)), 1)
    total: Shares = apply_weights(columns[0], weights).claim(largest)
    if len(columns) == 1:
        return total
    actives = []
    for level in range(1, len(columns)):
        buying, selling = (point.active[edge[:level]] for edge in edges)
        actives.append(_by_side(buying, selling, is_buy))
    rest = yield from sum_of_products(mpc, actives, columns[1:])
    return (total + rest).claim(largest)


def _by_side(buying: Shares, selling: Shares, is_buy: Mask) -> Shares:
    """Select the shares of each order's side; a vector of one element is broadcast."""
    data = np.where(is_buy[:, np.newaxis], buying.data, selling.data)
    return Shares(data, max(buying.bound, selling.bound))


def _select_marginal(
    mpc: Mpc, batch: BulkBatch, weights: Integers, point: ClearingPoint
) -> Steps[Shares]:
    """Return each order's quantity if its price is the clearing one."""
    last = len(point.low) - 1
    chosen = np.zeros(RADIX, np.int64)
    chosen[point.low[last]] = 1
    matches: Shares = batch.project(f"digit {last}", chosen)
    if last == 0:
        return apply_weights(matches, weights)
    active = point.active[point.low[:last]]
    product = yield from sum_of_products(mpc, [active], [matches])
    marginal: Shares = product.claim(active.bound)
    return marginal


def _totals(quantities: Shares, is_buy: Mask) -> tuple[Shares, Shares]:
    listed = is_buy.astype(np.int64)
    return quantities.weighted_sum(listed), quantities.weighted_sum(1 - listed)


def _minimum(mpc: Mpc, bought: Shares, sold: Shares) -> Steps[Shares]:
    gap = bought - sold
    lack = yield from mpc.where_negative(gap, gap)
    return (sold + lack).claim(max(bought.bound, sold.bound))


def _serve_in_order(mpc: Mpc, better: Shares, volume: Shares, is_buy: Mask) -> Steps[Shares]:
    """Serve each side in row order, up to the volume of the shorter side."""
    rows = [np.flatnonzero(is_buy), np.flatnonzero(~is_buy)]
    served = concatenate([better[side_rows] for side_rows in rows if side_rows.size])
    before = concatenate(
        [
            mpc.wrap(running_sums(better[side_rows].data), better.bound * len(side_rows))
            - better[side_rows]
            for side_rows in rows
            if side_rows.size
        ]
    )
    room = volume.repeat(len(served)) - before
    nothing = mpc.constant([0] * len(served))
    clipped = yield from clip(mpc, room, nothing, served)
    back = np.argsort(np.concatenate(rows), kind="stable")
    served_back: Shares = clipped.claim(better.bound)[back] * UNIT
    return served_back


def _ration(
    mpc: Mpc, better: Shares, at: Shares, is_buy: Mask
) -> Steps[tuple[Shares, Steps[Shares]]]:
    """Return the volume and a program that rations the orders at the marginal price."""
    full, edge = _totals(better, is_buy), _totals(at, is_buy)
    bought, sold = full[0] + edge[0], full[1] + edge[1]
    most = max(bought.bound, sold.bound)
    is_short = yield from mpc.is_negative(bought - sold)
    swing = concatenate([bought - sold, full[1] - full[0], edge[1] - edge[0]])
    chosen = yield from mpc.multiply(is_short, swing)
    volume = (sold + chosen[0]).claim(most)
    # The longer side: sellers if less is bought than sold.
    fixed = (full[0] + chosen[1]).claim(most)
    size = (edge[0] + chosen[2]).claim(most)
    left = (volume - fixed).claim(most)
    return volume, _serve_pro_rata(mpc, better, at, is_buy, is_short, left, size)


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
    part = yield from _ratio(mpc, left, size)
    missing = yield from mpc.multiply(is_short, UNIT - part)
    selling = (UNIT - missing).claim(UNIT)
    buying = (part + missing).claim(UNIT)
    parts = _by_side(buying, selling, is_buy)
    rationed = yield from sum_of_products(mpc, [at], [parts])
    total: Shares = better * UNIT + rationed
    return total


def _ratio(mpc: Mpc, part: Shares, whole: Shares) -> Steps[Shares]:
    """Return ``part`` over ``whole`` in :data:`UNIT`, rounded down; just below it if both agree."""
    total, rest = mpc.constant([0]), part
    for _ in range(DIGITS):
        rest = rest * BASE
        ladder = rest.repeat(BASE - 1) - whole * list(range(1, BASE))
        short = yield from mpc.is_negative(ladder)
        digit = ((BASE - 1) - short.sum(BASE - 1)).claim(BASE)
        product = yield from mpc.multiply(digit, whole)
        rest = (rest - product).claim(whole.bound)
        total = total * BASE + digit
    return total.claim(UNIT)
