"""Whether prices are possible ones, and whose splitting state is out of range if not [sealed 6.6].

A comparison looks at the low bits of a number. A state that is far too large can make a network
step settle on prices that no dual has, below or above all tariffs, and what opens under such prices
spells out others' demands. So no step ends on prices that are too large to be compared: every state
is compared with its bound then, and who exceeds it is named before anything else opens. Both are
right for numbers of any size.
"""

from collections.abc import Mapping
from typing import Final

import numpy as np

from veilgrid.coordination.public.public_parameters import (
    FACTOR_BITS,
    POWER_BITS,
    STATE_MAX,
    Register,
)
from veilgrid.mpc import Engine, Mpc, Shares, Steps
from veilgrid.mpc.boolean import SignBits
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, encode_words
from veilgrid.mpc.inputs.range_proofs import not_negative
from veilgrid.sealed.iteration.dual import COMPARED_BOUND, Duals, public_words

BEYOND: Final = 64.0
"""Price units; a dual that leaves its bounds by no more is compared with them rightly."""

_DROPPED: Final = 61
"""Places of numbers of scale 2**62 that this takes no look at: far less than :data:`BEYOND`."""


def far_beyond(mpc: Mpc, work: Duals, found: Words) -> Steps[SignBits]:
    """Find which free entries of a network step's dual, at scale 2**62, are far from their bounds.

    Whether the others keep them, the step's own comparisons tell.
    """
    if not len(found):
        return SignBits.public([])
    low, high = work.entries.bounds.T
    bits, subtract = POWER_BITS + FACTOR_BITS, PRIME_FIELD.subtract
    slack = [
        subtract(found, public_words(low - BEYOND, bits)),
        subtract(public_words(high + BEYOND, bits), found),
    ]
    return (yield from mpc.signs_anyhow(mpc.wrap(np.concatenate(slack), COMPARED_BOUND), _DROPPED))


def too_far(mpc: Engine, register: Register, states: Mapping[int, Shares]) -> Steps[list[int]]:
    """Open which sites ask for more than their bounds (:attr:`Register.state_max`), by bus.

    Parameters
    ----------
    mpc
        Where to compute.
    register
        The public model under which they asked.
    states : (active then reactive interval,)
        By bus, of unknown size. Which elements are beyond opens: none for who keeps them.
    """
    buses = sorted(states)
    if not buses:
        return []
    most = encode_words(np.concatenate([register.state_max[:, bus].ravel() for bus in buses]))
    sent = np.concatenate([states[bus].data for bus in buses])
    slacks = np.concatenate([PRIME_FIELD.subtract(most, sent), PRIME_FIELD.add(most, sent)])
    kept = yield from not_negative(mpc, mpc.wrap(slacks, 1), 2 * STATE_MAX)
    fits = np.asarray(np.array(kept).reshape(2, len(buses), -1).all(axis=(0, 2)))
    return [bus for bus, is_kept in zip(buses, fits, strict=True) if not is_kept]
