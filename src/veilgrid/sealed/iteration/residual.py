"""How far states still move, worked out on shares where reports are in doubt [sealed 6.4].

It decides how finely prices open. Sites report it, but one that reports too much would keep
prices coarse and the day from its end, and no proof is about that number. States are proved.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np

from veilgrid.coordination.public.public_parameters import (
    FACTOR_BITS,
    POWER_BITS,
    STATE_MAX,
    Integers,
    Register,
    factors,
)
from veilgrid.mpc import Engine, Mailbox, Shares, Steps, concatenate
from veilgrid.mpc.field.fields import PRIME_FIELD, encode_words
from veilgrid.sealed.iteration.inputs import bus_of, vector

_SQUARE_BITS: Final = 2 * POWER_BITS + FACTOR_BITS


def penalty_steps(register: Register, buses: Sequence[int]) -> Integers:
    """Return penalties, price units per per-unit, scale 2**30.

    (active then reactive, bus, interval)
    """
    inverse_penalty = np.stack(
        [register.inverse_penalty_p[list(buses)], register.inverse_penalty_q[list(buses)]]
    )
    own = (
        np.divide(
            1.0, inverse_penalty, out=np.zeros_like(inverse_penalty), where=inverse_penalty > 0.0
        )
        / register.unit
    )
    return factors(own[:, :, np.newaxis] / register.softness)


def step_square(
    mpc: Engine, register: Register, before: Mailbox, states: Mapping[int, Shares]
) -> Steps[float]:
    """Open the square of all sites' step from the states ``before``, in the metric, price units.

    A state of any size changes it by a number of its site's own choice, as a report would: no
    product is between two sites.
    """
    buses, names = sorted(states), {bus_of(name): name for name in before.received}
    if not buses:
        return 0.0
    old = [vector(mpc, before, names[bus], STATE_MAX, len(states[bus])) for bus in buses]
    step = (concatenate(states[bus] for bus in buses) - concatenate(old)).data
    weights = encode_words(penalty_steps(register, buses).swapaxes(0, 1))
    weighted = PRIME_FIELD.multiply(step, weights)
    square = yield from mpc.product(PRIME_FIELD, step, weighted, len(step))
    return (yield from mpc.open_elements(square))[0] / 2.0**_SQUARE_BITS
