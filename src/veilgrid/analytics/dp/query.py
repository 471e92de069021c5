"""One private figure: the question, shares of noise, the answer [figures 7.2].

Sums are released with noise on the sum; medians, quantiles, trimmed means and tail means are read
off a histogram whose counts carry noise. Nothing but the noisy numbers is opened.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt

from veilgrid.analytics.dp.mechanisms import (
    Guarantee,
    ReleasePlan,
    Who,
    is_counted,
    plan_noise,
    predicted_error,
)
from veilgrid.analytics.dp.sampler import discrete_gaussian as gaussian_draws
from veilgrid.analytics.dp.sampler import skellam
from veilgrid.errors import RunAborted, invariant
from veilgrid.secret import Randomness

Floats = npt.NDArray[np.float64]

BINS: Final = 64
NOISE: Final = "noise of party "


@dataclass(frozen=True, slots=True)
class PrivateSource:
    """A device and what is proved about its input.

    Attributes
    ----------
    name
    lower, upper : steps
        Bounds of its reading, checked on shares.
    weight
        A public whole number, fixed before the round.
    """

    name: str
    lower: int
    upper: int
    weight: int = 1


@dataclass(frozen=True, slots=True)
class PrivateQuestion:
    """A figure, its devices and the noise that was planned for it.

    Attributes
    ----------
    function
        ``sum``, ``mean``, ``weighted-mean``, ``median``, ``quantile``, ``trimmed-mean``, ``cvar``.
    level : 0..1
        Of the quantile, of the tail mean, or the part trimmed off each end.
    side
        Which tail the tail mean is of, ``upper`` or ``lower``.
    sources
    who
        Who takes part.
    plan
        How the noise is made.
    edges : (bin + 1,), steps
        Of the histogram; empty for sums.
    """

    function: str
    level: float
    side: str
    sources: tuple[PrivateSource, ...]
    who: Who
    plan: ReleasePlan
    edges: tuple[int, ...] = ()

    @property
    def weights(self) -> dict[str, int]:
        """Return the weight of each device in the figure."""
        is_weighted = self.function == "weighted-mean" or bool(self.edges)
        return {one.name: one.weight if is_weighted else 1 for one in self.sources}


def ask(
    function: str,
    sources: Sequence[PrivateSource],
    guarantee: Guarantee,
    who: Who,
    *,
    mode: str = "committee",
    level: float = 0.5,
    side: str = "upper",
) -> PrivateQuestion:
    """Plan a private figure.

    Parameters
    ----------
    function, level, side
        See :class:`PrivateQuestion`.
    sources
        Who is asked. Their bounds and weights are the only thing that the noise depends on.
    guarantee, who, mode
        See :func:`~veilgrid.analytics.dp.mechanisms.plan_noise`.

    Raises
    ------
    InputError
        The function allows no useful noise, or the promise cannot be kept.
    """
    listed = tuple(sources)
    invariant(len(listed) > 0, "somebody is asked")
    if is_counted(function):
        # One device moves its weight from one bin to another: two numbers, each by its weight.
        largest = max(one.weight for one in listed)
        total = sum(one.weight for one in listed)
        plan = plan_noise(mode, guarantee, who, largest, numbers=2, bound=total)
        return PrivateQuestion(function, level, side, listed, who, plan, _edges(listed))
    weighted = function == "weighted-mean"
    weights = [one.weight if weighted else 1 for one in listed]
    reach = [w * (one.upper - one.lower) for w, one in zip(weights, listed, strict=True)]
    bound = sum(
        w * max(abs(one.lower), abs(one.upper)) for w, one in zip(weights, listed, strict=True)
    )
    if mode == "local":
        reach = [one.upper - one.lower for one in listed]
    squares = sum(w * w for w in weights)
    plan = plan_noise(mode, guarantee, who, max(*reach, 1), bound=bound, squares=squares)
    return PrivateQuestion(function, level, side, listed, who, plan)


def _edges(sources: Sequence[PrivateSource]) -> tuple[int, ...]:
    low, high = min(one.lower for one in sources), max(one.upper for one in sources)
    width = max(high - low + 1, BINS)  # the last edge lies beyond the highest reading
    return tuple(low + width * k // BINS for k in range(BINS + 1))


def error_of(question: PrivateQuestion) -> float:
    """Return the error to expect from noise alone, before anything is computed.

    Of a sum or mean: standard deviation relative to a fleet in the middle of its bounds. Of what
    is read off a histogram: by what part of the devices the rank may be off.
    """
    if question.edges:
        total = sum(one.weight for one in question.sources)
        return float(question.plan.noise_sd * (BINS / 2) ** 0.5 / total)
    weights = question.weights
    ranges = [float(weights[one.name] * (one.upper - one.lower)) for one in question.sources]
    return predicted_error(question.plan.noise_sd, ranges) if sum(ranges) else 0.0


# -- inputs --------------------------------------------------------------------------------------


def local_bounds(plan: ReleasePlan, source: PrivateSource) -> tuple[int, int]:
    """Return the bounds of a coarse reading with a device's own noise."""
    low, high = rounded(plan, source.lower), rounded(plan, source.upper)
    return low - plan.share_bound, high + plan.share_bound


def rounded(plan: ReleasePlan, value: int) -> int:
    """Return a reading in coarse steps."""
    return (value * plan.factor) >> plan.shift


def shares_of_noise(plan: ReleasePlan, count: int, randomness: Randomness) -> list[int]:
    """Draw shares of noise; one beyond its bound is drawn again."""
    if plan.mode == "committee":
        return [0] * count
    out: list[int] = []
    while len(out) < count:
        missing = count - len(out)
        if plan.mode == "local":
            drawn = gaussian_draws(randomness, plan.share_variance, missing)
        else:
            drawn = skellam(randomness, plan.share_variance, missing).tolist()
        out += [noise for noise in drawn if abs(noise) <= plan.share_bound]
    return out


# -- the round -----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class PrivateRound:
    """A question, and how many devices must have valid readings before anything opens."""

    question: PrivateQuestion
    count_min: int


def check_presence(question: PrivateQuestion, devices: int, silent: int, count_min: int) -> None:
    """End the computation where too few add readings or noise."""
    who, plan = question.who, question.plan
    if devices < count_min:
        raise RunAborted(f"only {devices} valid readings, at least {count_min} are needed")
    if plan.mode == "parties" and silent > who.degree:
        raise RunAborted(f"{silent} parties added no valid noise, at most {who.degree} may fail")
    floor = int(who.honest_share * who.devices)
    if plan.mode == "devices" and devices < floor:
        raise RunAborted(f"only {devices} devices added noise, at least {floor} are needed")


# -- the answer ----------------------------------------------------------------------------------


def answer_of(question: PrivateQuestion, numbers: Sequence[int], clients: Sequence[str]) -> float:
    """Return the figure in steps from what was opened; nothing secret is used."""
    plan, weights = question.plan, question.weights
    total = sum(weights[name] for name in clients)
    # Local readings were rounded down one by one: half a coarse step is missing for each.
    figures = [plan.steps(value, total if plan.mode == "local" else 1) for value in numbers]
    if question.edges:
        return read_off(question.function, question.level, figures, question.edges, question.side)
    if question.function == "sum":
        return figures[0]
    return figures[0] / total


def read_off(
    function: str,
    level: float,
    counts: Sequence[float],
    edges: Sequence[int],
    side: str = "upper",
) -> float:
    """Return a quantile, trimmed mean or mean of the upper tail of a noisy histogram.

    Parameters
    ----------
    function
        ``median``, ``quantile``, ``trimmed-mean`` or ``cvar``.
    level : 0..1
        Of the quantile; part trimmed off each end; the tail mean is that of what lies above it.
    counts : (bin,)
        With noise; negative ones count as 0.
    edges : (bin + 1,)
        Where bins begin and end.
    side
        Which tail the tail mean is of.
    """
    masses = np.maximum(np.asarray(counts, np.float64), 0.0)
    total = float(masses.sum())
    if total <= 0:
        return float(edges[0] + edges[-1]) / 2
    shares = np.concatenate([[0.0], np.cumsum(masses) / total])
    places = np.asarray(edges, np.float64)
    match function:
        case "median":
            return _inverse(shares, places, 0.5)
        case "quantile":
            return _inverse(shares, places, level)
        case "trimmed-mean":
            return _mean_between(shares, places, level, 1 - level)
        case _ if side == "lower":
            return _mean_between(shares, places, 0.0, 1 - level)
        case _:
            return _mean_between(shares, places, level, 1.0)


def _inverse(shares: Floats, places: Floats, level: float) -> float:
    k = int(np.clip(np.searchsorted(shares, level, side="left"), 1, shares.size - 1))
    part = (level - shares[k - 1]) / max(shares[k] - shares[k - 1], 1e-300)
    return float(places[k - 1] + min(max(part, 0.0), 1.0) * (places[k] - places[k - 1]))


def _mean_between(shares: Floats, places: Floats, low: float, high: float) -> float:
    """Return the mean of what lies between two levels, evenly spread within each bin."""
    kept = np.clip(np.minimum(shares[1:], high) - np.maximum(shares[:-1], low), 0.0, None)
    if kept.sum() <= 0:
        return _inverse(shares, places, (low + high) / 2)
    gaps = np.maximum(shares[1:] - shares[:-1], 1e-300)
    start = np.clip((np.maximum(shares[:-1], low) - shares[:-1]) / gaps, 0.0, 1.0)
    stop = np.clip((np.minimum(shares[1:], high) - shares[:-1]) / gaps, 0.0, 1.0)
    middles = places[:-1] + (start + stop) / 2 * np.diff(places)
    return float(np.dot(kept, middles) / kept.sum())
