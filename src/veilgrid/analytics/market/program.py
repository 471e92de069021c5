"""The MPC programs of a market round: flags, caps, price and allocation [analytics 6.2, 6.6].

The price, the volume and the flags are revealed to everybody. Each order's traded quantity is
revealed only to its owner. :class:`OrderBookRound` clears a table of orders with public sides, and
:class:`TwoSidedRound` the orders of the committee service's participants (*sources*), whose sides
are secret.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any, Final

import numpy as np

from veilgrid.analytics.market.allocation import start_allocation
from veilgrid.analytics.market.auction import ClearingPrice, Mask, order_layout
from veilgrid.analytics.market.flag_orders_mpc import (
    OrderGroups,
    decode_flags,
    screen_orders,
    screen_outcome,
)
from veilgrid.mpc.comparison import Mpc
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Integers, Layout
from veilgrid.mpc.inputs.private_output import open_padded
from veilgrid.mpc.rounds import MpcCoroutine, run_concurrently
from veilgrid.mpc.shares import Shares, concatenate

SIDES: Final = ("buy", "sell")


@dataclass(frozen=True, slots=True)
class RoundOutput:
    """The output of a round, which is the same at every party.

    Attributes
    ----------
    price
        The clearing price and volume.
    flags
        The flags of each participant, by index.
    sample_seed
        The seed of the sample of participants from which the median size was estimated.
    padded_allocations
        Each order's traded quantity under its owner's one-time pad; see
        :func:`~veilgrid.mpc.inputs.private_output.read_padded`.
    """

    price: ClearingPrice
    flags: dict[int, tuple[str, ...]]
    sample_seed: int
    padded_allocations: bytes


def screen_and_clear(
    mpc: Mpc,
    batch: BulkBatch,
    groups: OrderGroups,
    weights: Integers,
    rule: str,
    weight_scale: int = 1,
) -> MpcCoroutine[RoundOutput]:
    """Screen the orders, clear the market and screen the outcome.

    Parameters
    ----------
    mpc
        The MPC engine, or its cleartext counterpart.
    batch
        The validated orders, before caps.
    groups
        The owner and side of each order.
    weights : (order,), >= 0
        Public multipliers of the quantities, fixed before the round.
    rule
        :data:`~veilgrid.analytics.market.auction.UNIFORM_PRICE` or
        :data:`~veilgrid.analytics.market.auction.TRADE_REDUCTION`.
    weight_scale
        The weight that represents one.
    """
    screening = yield from screen_orders(mpc, batch, groups)
    allocation = yield from start_allocation(mpc, screening.batch, groups.is_buy, weights, rule)
    allocations, flag_bits = yield from run_concurrently(
        allocation.remaining_program,
        screen_outcome(
            mpc, groups, screening.totals, allocation.volume, allocation.eligible, weight_scale
        ),
    )
    opened, padded = yield from open_padded(
        mpc, batch, allocations, concatenate([allocation.volume, flag_bits])
    )
    flags = dict(screening.flags)
    if opened[0]:  # Without any trade, nobody could have gained.
        for owner, outcome_flags in decode_flags(groups, opened[1:]).items():
            flags[owner] = (*flags.get(owner, ()), *outcome_flags)
    return RoundOutput(allocation.price(opened[0]), flags, screening.sample_seed, padded)


def _clear_unscreened(
    mpc: Mpc,
    orders: BulkBatch,
    is_buy: Mask,
    weights: Integers,
    rule: str,
    recipients: BulkBatch,
    per_recipient: Callable[[Shares], Shares] = lambda allocations: allocations,
) -> MpcCoroutine[RoundOutput]:
    """Clear the market without flags or caps.

    ``per_recipient`` turns the orders' allocations into one value per client of ``recipients``.
    """
    allocation = yield from start_allocation(mpc, orders, is_buy, weights, rule)
    awards = yield from allocation.remaining_program
    opened, padded = yield from open_padded(
        mpc, recipients, per_recipient(awards), allocation.volume
    )
    return RoundOutput(allocation.price(opened[0]), {}, 0, padded)


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class OrderBookRound:
    """The :class:`~veilgrid.analytics.query.QueryRound` in which each client sends one order.

    Attributes
    ----------
    groups, weights, rule, weight_scale
        As for :func:`screen_and_clear`.
    screens_orders
        Whether flags and caps are computed. Otherwise all quantities count in full.
    """

    layout: Layout
    groups: OrderGroups
    weights: Integers
    rule: str
    weight_scale: int = 1
    screens_orders: bool = True
    count_min: int = 1

    def evaluate(self, mpc: Mpc, batch: BulkBatch) -> MpcCoroutine[RoundOutput]:
        """Clear the market and open each order's traded quantity under its owner's pad."""
        if self.screens_orders:
            return screen_and_clear(
                mpc, batch, self.groups, self.weights, self.rule, self.weight_scale
            )
        return _clear_unscreened(mpc, batch, self.groups.is_buy, self.weights, self.rule, batch)


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class TwoSidedRound:
    """The :class:`~veilgrid.analytics.query.QueryRound` with a buy and a sell order per client.

    Attributes
    ----------
    quantities_max : (source, side), fixed-point units
        The public bound of each order.
    digits
        The number of hexadecimal digits of a price.
    first_served
        The index of the source at which the public serving order of a rationed side starts.
    """

    layout: Layout
    count_min: int
    rule: str
    quantities_max: Integers
    digits: int
    first_served: int

    def evaluate(self, mpc: Mpc, batch: BulkBatch) -> MpcCoroutine[dict[str, Any]]:
        """Clear the market and open each source's net trade under its one-time pad.

        In the output, ``counted`` lists the accepted sources and ``flags`` the reasons for
        rejected inputs.
        """
        batch = batch.in_memory()
        count = len(batch.names)
        order = np.roll(np.arange(count), -self.first_served)
        output = yield from _clear_unscreened(
            mpc,
            self._split_orders(batch, order),
            np.arange(2 * count) % 2 == 0,
            np.ones(2 * count, np.int64),
            self.rule,
            batch,
            lambda allocations: (allocations[0::2] - allocations[1::2])[np.argsort(order)],
        )
        return {
            "flags": batch.flags,
            "counted": np.flatnonzero(batch.is_counted).tolist(),
            "ticks": [output.price.low, output.price.high],
            "volume": output.price.volume,
            "padded": output.padded_allocations,
        }

    def _split_orders(self, batch: BulkBatch, order: Integers) -> BulkBatch:
        """Return a batch with the buy and the sell order of each source, in serving order."""
        layout = order_layout(self.quantities_max[order].reshape(-1), self.digits)
        data = batch.elements[order].reshape(2 * len(order), -1, 2)[:, : layout.size]
        names = tuple(f"{batch.names[row]} {side}" for row in order for side in SIDES)
        return replace(
            batch,
            names=names,
            layout=layout,
            data=np.ascontiguousarray(data),
            is_counted=np.repeat(batch.is_counted[order], 2),
            uses_fallback=np.repeat(batch.uses_fallback[order], 2),
        )
