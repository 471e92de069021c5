"""The secret reliabilities of a fleet's batteries in one direction [analytics 5.7].

A battery's *reliability* is the fraction of its offer that it is expected to deliver without a
common shock. It starts at the declared value, is learnt from calls, and is never opened. The same
code runs on shares and on cleartext.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np

from veilgrid.analytics.capacity.fleet_query import raise_to_groups
from veilgrid.analytics.capacity.program import FailureModel
from veilgrid.grid.network import Floats
from veilgrid.mpc.comparison import Mpc
from veilgrid.mpc.field.fields import PRIME_FIELD, encode_words
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.rounds import MpcCoroutine
from veilgrid.mpc.shares import Shares, concatenate
from veilgrid.source.calls import FULFILMENT_SCALE

RELIABILITY_SCALE: Final = 2**22
RELIABILITY_BOUND: Final = 2 * RELIABILITY_SCALE
"""A reliability is at most 1; the rest allows for the rounding errors of its updates."""

_EFFECT_SCALE: Final = 2**12
_GAIN_BITS: Final = 30


@dataclass(frozen=True, slots=True)
class Reliabilities:
    """Shares of each battery's reliability and of its square: (battery,)."""

    values: Shares
    squares: Shares


@dataclass(frozen=True, slots=True)
class DeliveryMoments:
    """The opened sums of one direction, in the fixed-point units of the offers.

    Attributes
    ----------
    offered
        The sum of the offers.
    mean, variance : (scenario,)
        The expected delivery of a call for all of it, and an upper bound on its variance.
    """

    offered: int
    mean: Floats
    variance: Floats


class ReliabilityModel:
    """The public parameters of one direction, and the programs that use them.

    Parameters
    ----------
    ratings : (battery,), fixed-point units
        The upper bound of each offer.
    failure_model
        The declared failure probabilities. A battery's lowest one is the start of its learning,
        and the others are common shocks, which reduce its reliability in proportion.

    Attributes
    ----------
    has_raised_failures
        Whether some declared probabilities were raised to those of similar batteries.
    """

    def __init__(self, ratings: Integers, failure_model: FailureModel) -> None:
        self._ratings = ratings
        self.weights = failure_model.weights
        # A battery with public weights of its own could be singled out in the opened sums.
        grouped = raise_to_groups(np.vstack([failure_model.failure, ratings]))
        self.has_raised_failures = bool((grouped[:-1] != failure_model.failure).any())
        success = 1.0 - grouped[:-1]
        self._declared = success.max(axis=0)
        relative = success / np.where(self._declared > 0, self._declared, 1.0)
        self._effects = np.floor(relative * _EFFECT_SCALE).astype(np.int64)
        self._group_ratings = grouped[-1].astype(np.int64)

    def start(self, mpc: Mpc, ceiling: float) -> Reliabilities:
        """Return the declared reliabilities, but none above a public ceiling."""
        values = np.floor(np.minimum(self._declared, ceiling) * RELIABILITY_SCALE).astype(np.int64)
        return Reliabilities(
            mpc.wrap(encode_words(values), RELIABILITY_BOUND),
            mpc.wrap(encode_words(values**2), RELIABILITY_BOUND**2),
        )

    def learn(
        self, mpc: Mpc, old: Reliabilities, offers: Shares, fulfilments: Shares, gain: float
    ) -> MpcCoroutine[Reliabilities]:
        """Move each reliability towards the battery's fulfilment of a call.

        The step is ``gain`` times the part of its rating that it had offered. That is at most 1,
        so no input can move a reliability out of its range.
        """
        gains = np.floor(gain * 2**_GAIN_BITS / np.maximum(self._ratings, 1)).astype(np.int64)
        steps = multiply_by_public(offers, gains).with_bound(2**_GAIN_BITS)
        errors = fulfilments * (RELIABILITY_SCALE // FULFILMENT_SCALE) - old.values
        products = yield from mpc.multiply(steps, errors)
        changes = yield from mpc.truncate_approximately(products, _GAIN_BITS)
        values = (old.values + changes).with_bound(RELIABILITY_BOUND)
        return Reliabilities(values, (yield from mpc.multiply(values, values)))

    def sum_moments(
        self, mpc: Mpc, reliabilities: Reliabilities, offers: Shares
    ) -> MpcCoroutine[Shares]:
        """Return shares of the sums that :meth:`decode_moments` takes.

        A battery with offer ``c``, rating ``U`` and mean fulfilment ``q`` delivers ``q c`` on
        average. Its variance is at most ``q (1 - q) U c``, however the fulfilment is distributed.
        """
        means = []
        variances = []
        for effect in self._effects:
            mean = multiply_by_public(reliabilities.values, effect)
            square = multiply_by_public(reliabilities.squares, effect**2)
            spread = mean * (_EFFECT_SCALE * RELIABILITY_SCALE) - square
            means.append(mean)
            variances.append(multiply_by_public(spread, self._group_ratings))
        sums = yield from mpc.inner_products_with(offers, concatenate([*means, *variances]))
        return concatenate([offers.sum(), sums])

    def decode_moments(self, opened: list[int]) -> DeliveryMoments:
        """Interpret the opened sums."""
        count = len(self.weights)
        unit = _EFFECT_SCALE * RELIABILITY_SCALE
        mean = np.array([value / unit for value in opened[1 : 1 + count]])
        variance = np.array([value / unit**2 for value in opened[1 + count :]])
        return DeliveryMoments(opened[0], np.clip(mean, 0, opened[0]), np.maximum(variance, 0))


def multiply_by_public(shares: Shares, factors: Integers) -> Shares:
    """Multiply element by element with an array of public integers."""
    bound = shares.bound * int(np.abs(factors).max())
    return Shares(PRIME_FIELD.multiply(shares.data, encode_words(factors)), bound)
