"""Joint sampling of secret discrete Gaussian noise that no party can bias [mpc 5.8].

This is inverse transform sampling on shares: a secret uniform number is compared with the public
cumulative distribution function, and the number of thresholds that it exceeds determines the noise.
No party contributes noise of its own, so there is no noise share to falsify.
"""

from decimal import Context, Decimal
from functools import cache

from veilgrid.errors import Finding, InputError
from veilgrid.mpc.comparison import Mpc
from veilgrid.mpc.rounds import MpcCoroutine
from veilgrid.mpc.shares import Shares

SAMPLE_BITS = 62
"""Each probability is rounded to a multiple of 2**-62."""

SIGMA_MAX = 4000.0


@cache
def gaussian_thresholds(sigma: float) -> tuple[int, tuple[int, ...]]:
    """Return the smallest value and the cumulative probability of every value but the last.

    Parameters
    ----------
    sigma : 0.1..4000, fixed-point units
        Parameter of the discrete Gaussian, nearly its standard deviation.

    Returns
    -------
    lowest, thresholds
        Probabilities times ``2**62``, rounded down; the tails beyond ``2**-62`` are cut.

    Raises
    ------
    InputError
        The parameter is out of range.
    """
    if not 0.1 <= sigma <= SIGMA_MAX:
        problem = f"found {sigma}, expected 0.1..{SIGMA_MAX:g} fixed-point units"
        raise InputError([Finding("noise", problem, "choose another scale")])
    context = Context(prec=50)
    square = context.multiply(Decimal(2), context.power(Decimal(sigma), Decimal(2)))
    cutoff = int(9.4 * sigma) + 2
    masses = [context.exp(context.divide(Decimal(-k * k), square)) for k in range(cutoff + 1)]
    total = masses[0]
    for mass in masses[1:]:
        total = context.add(total, context.multiply(Decimal(2), mass))
    thresholds, cumulative = [], Decimal(0)
    for value in range(-cutoff, cutoff):
        cumulative = context.add(cumulative, masses[abs(value)])
        thresholds.append(
            int(context.multiply(context.divide(cumulative, total), Decimal(2**SAMPLE_BITS)))
        )
    return -cutoff, tuple(thresholds)


def gaussian_distance_bound(sigma: float) -> float:
    """Return a bound on the statistical distance between sampled and exact distribution."""
    return (19 * sigma + 5) * 2.0**-SAMPLE_BITS


def discrete_gaussian(mpc: Mpc, count: int, sigma: float) -> MpcCoroutine[Shares]:
    """Return shares of independent samples from the discrete Gaussian around zero."""
    lowest, thresholds = gaussian_thresholds(sigma)
    below = yield from mpc.compare_random_with_thresholds(thresholds, SAMPLE_BITS, count)
    exceeded_count = -below.sum(len(thresholds)) + len(thresholds)
    return (exceeded_count + lowest).with_bound(-lowest)


def coarsen(mpc: Mpc, x: Shares, factor: int, shift: int) -> MpcCoroutine[Shares]:
    """Rescale to a coarser resolution: ``x * factor`` divided by ``2**shift``, rounded down.

    Two values that differ by at most ``d`` then differ by at most ``factor * d / 2**shift``,
    rounded up. Noise is added to the coarsened value, so no finer digit can leak.
    """
    scaled = x * factor
    if shift == 0:
        return scaled
    return (yield from mpc.truncate(scaled, shift))
