"""A small market and capacity workload that loads the compiled kernels before a real round."""

from typing import Final

import numpy as np

from veilgrid.analytics.capacity.program import EXACT_MAX, FailureModel
from veilgrid.analytics.capacity.run import FleetTable, compute_capacity
from veilgrid.analytics.market.auction import RADIX, UNIFORM, encode, layout_of
from veilgrid.analytics.market.program import trade
from veilgrid.analytics.market.surveillance import Groups
from veilgrid.mpc.session.run_local_batch import bulk_round
from veilgrid.mpc.session.workload import warm_up

_COUNT: Final = EXACT_MAX + 2
"""Enough inputs for the saddlepoint method and for the market's caps."""
_DIGITS: Final = 5


def warm_up_rounds() -> None:
    """Run one small market and one small capacity round on three parties in this process."""
    warm_up()
    rows = np.arange(_COUNT)
    names = [str(row) for row in rows]
    layout = layout_of(np.full(_COUNT, 2**30 - 1), _DIGITS)
    orders = encode(layout, rows * (RADIX**_DIGITS // _COUNT), (rows + 1) * 2**20)
    owners = np.maximum(rows, 1)  # The first participant both buys and sells.
    groups = Groups(owners - 1, rows % 2 == 0, np.where(owners % 4 == 0, 2**30 - 1, -1))
    weights = np.ones(_COUNT, np.int64)
    bulk_round(
        b"warm-up",
        layout,
        names,
        orders,
        lambda mpc, batch: trade(mpc, batch, groups, weights, UNIFORM),
        seed=0,
    )
    failure_model = FailureModel(np.ones(1), np.full((1, _COUNT), 0.05))
    compute_capacity(FleetTable(names, np.sqrt(rows + 4.0), ["usual"], failure_model), 0.99, seed=0)
