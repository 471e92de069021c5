"""Counterfactual prices from cumulative curves equal those of clearing the round again."""

from fractions import Fraction
from typing import Any

import numpy as np
from hypothesis import given, settings
from hypothesis import strategies as st

from veilgrid.analytics.market.auction import REDUCTION, UNIFORM, clear, encode, layout_of
from veilgrid.analytics.market.counterfactual_price import Curves
from veilgrid.mpc.cleartext import Plain
from veilgrid.mpc.inputs.batch import plain_batch

ORDER = st.tuples(st.integers(0, 30), st.integers(0, 9), st.booleans())


@settings(max_examples=200, deadline=None)
@given(
    orders=st.lists(ORDER, min_size=1, max_size=12),
    own=st.lists(ORDER, min_size=1, max_size=3),
    asked=st.integers(0, 31),
    rule=st.sampled_from([UNIFORM, REDUCTION]),
)
def test_the_counterfactual_price_equals_that_of_clearing_the_round_again(
    orders: list[Any], own: list[Any], asked: int, rule: str
) -> None:
    everybody = [*orders, *((tick, size, False) for tick, size, _ in own)]
    ticks, sizes, buys = (np.array([order[k] for order in everybody]) for k in range(3))
    rows = np.arange(len(orders), len(everybody))
    counterfactual = Curves(ticks, sizes, buys, rule).price_if(rows, Fraction(asked))

    ticks = ticks.copy()
    ticks[rows] = asked
    layout, mpc = layout_of(15, 2), Plain()
    batch = plain_batch(mpc, layout, encode(layout, ticks, sizes))
    anew: Any = mpc.run(clear(mpc, batch, buys, np.ones(len(ticks), np.int64), rule))
    assert counterfactual == (anew.price if anew.volume else None)
