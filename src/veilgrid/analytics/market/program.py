"""The MPC program of a market round: flags, caps, price and allocation [figures 6.2, 6.6].

The price, the volume and the flags are revealed to everybody. Each order's traded quantity is
revealed only to its owner.
"""

from dataclasses import dataclass

from veilgrid.analytics.market.allocation import start_allocation
from veilgrid.analytics.market.auction import Price
from veilgrid.analytics.market.surveillance import (
    Groups,
    decode_flags,
    screen_orders,
    screen_outcome,
)
from veilgrid.mpc.comparison import Mpc
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.inputs.private_output import open_padded
from veilgrid.mpc.rounds import Steps, together
from veilgrid.mpc.shares import concatenate


@dataclass(frozen=True, slots=True)
class RoundOutput:
    """The output of a round, which is the same at every party.

    Attributes
    ----------
    price
        The clearing price and volume.
    kinds
        The flags of each participant, by index.
    draw
        The seed of the sample that determined the typical order size.
    padded
        Each order's traded quantity under its owner's one-time pad; see
        :func:`~veilgrid.mpc.inputs.private_output.read_padded`.
    """

    price: Price
    kinds: dict[int, tuple[str, ...]]
    draw: int
    padded: bytes


def trade(
    mpc: Mpc,
    batch: BulkBatch,
    groups: Groups,
    weights: Integers,
    rule: str,
    unit: int = 1,
    *,
    screens: bool = True,
) -> Steps[RoundOutput]:
    """Run a round.

    Parameters
    ----------
    mpc
        Engine or plain numbers.
    batch
        Validated orders with the quantities asked for.
    groups
        Who owns which order.
    weights : (order,), >= 0
        Public, fixed before the round: what each quantity is multiplied by.
    rule
        :data:`~veilgrid.analytics.market.auction.UNIFORM` or
        :data:`~veilgrid.analytics.market.auction.REDUCTION`.
    unit
        The weight that stands for one.
    screens
        Whether flags and caps are worked out; without, quantities count as they are.
    """
    if not screens:
        allocation = yield from start_allocation(mpc, batch, groups.is_buy, weights, rule)
        awards = yield from allocation.rest
        opened, padded = yield from open_padded(mpc, batch, awards, allocation.volume)
        return RoundOutput(allocation.price(opened[0]), {}, 0, padded)
    screening = yield from screen_orders(mpc, batch, groups)
    allocation = yield from start_allocation(mpc, screening.batch, groups.is_buy, weights, rule)
    awards, marks = yield from together(
        allocation.rest,
        screen_outcome(mpc, groups, screening.totals, allocation.volume, allocation.willing, unit),
    )
    opened, padded = yield from open_padded(
        mpc, batch, awards, concatenate([allocation.volume, marks])
    )
    kinds = dict(screening.kinds)
    if opened[0]:  # Where nothing is traded, nobody would have gained.
        for owner, more in decode_flags(groups, opened[1:]).items():
            kinds[owner] = (*kinds.get(owner, ()), *more)
    return RoundOutput(allocation.price(opened[0]), kinds, screening.draw, padded)
