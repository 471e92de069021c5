"""Calibration, noise shares and decoding of a differentially private statistic [analytics 7.2].

Sums and means have noise added to the sum. Medians, quantiles, trimmed means and tail means are
post-processed from a histogram with noisy counts. Only noisy values are opened.

A *noise share* is the part of the noise that one party or device adds. The *mode* says who adds
noise: the MPC ``committee`` jointly, each of its ``parties``, all ``devices`` in small shares, or
each device in full (``local``).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt

from veilgrid.analytics.dp.mechanisms import (
    Guarantee,
    Participants,
    ReleasePlan,
    plan_noise,
    predicted_error,
    uses_histogram,
)
from veilgrid.analytics.dp.sampler import discrete_gaussian as gaussian_draws
from veilgrid.analytics.dp.sampler import skellam
from veilgrid.errors import RunAborted, invariant
from veilgrid.secret import Randomness

Floats = npt.NDArray[np.float64]

BIN_COUNT: Final = 64
NOISE_CLIENT_PREFIX: Final = "noise of party "


@dataclass(frozen=True, slots=True)
class PrivateSource:
    """A device with its public bounds and weight.

    Attributes
    ----------
    name
        The name of the device.
    lower, upper : fixed-point units
        Bounds of its reading, which are checked on shares.
    weight
        A public integer, fixed before the round.
    """

    name: str
    lower: int
    upper: int
    weight: int = 1


@dataclass(frozen=True, slots=True)
class CalibratedQuery:
    """A statistic with its devices and its calibrated noise.

    Attributes
    ----------
    function
        ``sum``, ``mean``, ``weighted-mean``, ``median``, ``quantile``, ``trimmed-mean``, ``cvar``.
    level : 0..1
        Level of the quantile or tail mean, or the fraction trimmed at each end.
    side
        The tail of the tail mean, ``upper`` or ``lower``.
    sources
        The devices that submit readings.
    participants
        The numbers of devices and parties.
    plan
        The noise mechanism and its parameters.
    edges : (bin + 1,), fixed-point units
        Histogram bin edges; empty for sums.
    """

    function: str
    level: float
    side: str
    sources: tuple[PrivateSource, ...]
    participants: Participants
    plan: ReleasePlan
    edges: tuple[int, ...] = ()

    @property
    def weights(self) -> dict[str, int]:
        """Return the weight of each device in the statistic."""
        is_weighted = self.function == "weighted-mean" or bool(self.edges)
        return {source.name: source.weight if is_weighted else 1 for source in self.sources}


def calibrate(
    function: str,
    sources: Sequence[PrivateSource],
    guarantee: Guarantee,
    participants: Participants,
    *,
    mode: str = "committee",
    level: float = 0.5,
    side: str = "upper",
) -> CalibratedQuery:
    """Calibrate the noise for a statistic.

    Parameters
    ----------
    function, level, side
        See :class:`CalibratedQuery`.
    sources
        The devices. The noise depends only on their bounds and weights.
    guarantee, participants, mode
        See :func:`~veilgrid.analytics.dp.mechanisms.plan_noise`.

    Raises
    ------
    InputError
        The function allows no useful noise, or the guarantee cannot be met.
    """
    devices = tuple(sources)
    invariant(len(devices) > 0, "there is at least one device")
    if uses_histogram(function):
        # One device moves its weight from one bin to another: two numbers, each by its weight.
        largest = max(source.weight for source in devices)
        total = sum(source.weight for source in devices)
        plan = plan_noise(mode, guarantee, participants, largest, value_count=2, bound=total)
        return CalibratedQuery(
            function, level, side, devices, participants, plan, _uniform_edges(devices)
        )
    weighted = function == "weighted-mean"
    weights = [source.weight if weighted else 1 for source in devices]
    sensitivities = [
        w * (source.upper - source.lower) for w, source in zip(weights, devices, strict=True)
    ]
    bound = sum(
        w * max(abs(source.lower), abs(source.upper))
        for w, source in zip(weights, devices, strict=True)
    )
    if mode == "local":
        sensitivities = [source.upper - source.lower for source in devices]
    weight_squares = sum(w * w for w in weights)
    plan = plan_noise(
        mode,
        guarantee,
        participants,
        max(*sensitivities, 1),
        bound=bound,
        weight_squares=weight_squares,
    )
    return CalibratedQuery(function, level, side, devices, participants, plan)


def _uniform_edges(sources: Sequence[PrivateSource]) -> tuple[int, ...]:
    low, high = min(source.lower for source in sources), max(source.upper for source in sources)
    width = max(high - low + 1, BIN_COUNT)  # the last edge lies beyond the highest reading
    return tuple(low + width * k // BIN_COUNT for k in range(BIN_COUNT + 1))


def predict_error(query: CalibratedQuery) -> float:
    """Return the predicted error due to noise.

    For a sum or mean, this is the noise's standard deviation relative to the result when all
    readings are in the middle of their bounds. For a histogram, it is the rank error as a fraction
    of the devices.
    """
    if query.edges:
        total = sum(source.weight for source in query.sources)
        return float(query.plan.noise_sd * (BIN_COUNT / 2) ** 0.5 / total)
    weights = query.weights
    ranges = [
        float(weights[source.name] * (source.upper - source.lower)) for source in query.sources
    ]
    return predicted_error(query.plan.noise_sd, ranges) if sum(ranges) else 0.0


# -- inputs --------------------------------------------------------------------------------------


def local_bounds(plan: ReleasePlan, source: PrivateSource) -> tuple[int, int]:
    """Return the bounds of a coarse reading with a device's own noise."""
    low, high = to_coarse_units(plan, source.lower), to_coarse_units(plan, source.upper)
    return low - plan.share_bound, high + plan.share_bound


def to_coarse_units(plan: ReleasePlan, value: int) -> int:
    """Round a reading down to the coarse units in which noise is added."""
    return (value * plan.factor) >> plan.shift


def sample_noise_shares(plan: ReleasePlan, count: int, randomness: Randomness) -> list[int]:
    """Sample noise shares, resampling any that exceed the bound."""
    if plan.mode == "committee":
        return [0] * count
    noise_shares: list[int] = []
    while len(noise_shares) < count:
        missing = count - len(noise_shares)
        if plan.mode == "local":
            samples = gaussian_draws(randomness, plan.share_variance, missing)
        else:
            samples = skellam(randomness, plan.share_variance, missing).tolist()
        noise_shares += [noise for noise in samples if abs(noise) <= plan.share_bound]
    return noise_shares


# -- the round -----------------------------------------------------------------------------------


def check_participation(
    query: CalibratedQuery, devices: int, failed_parties: int, count_min: int
) -> None:
    """Abort the round if too few devices or parties contributed readings or noise."""
    participants, plan = query.participants, query.plan
    if devices < count_min:
        raise RunAborted(f"only {devices} valid readings, at least {count_min} are needed")
    if plan.mode == "parties" and failed_parties > participants.degree:
        raise RunAborted(
            f"{failed_parties} parties added no valid noise, at most {participants.degree} may fail"
        )
    devices_min = int(participants.honest_share * participants.devices)
    if plan.mode == "devices" and devices < devices_min:
        raise RunAborted(f"only {devices} devices added noise, at least {devices_min} are needed")


# -- decoding ------------------------------------------------------------------------------------


def decode_statistic(
    query: CalibratedQuery, opened: Sequence[int], clients: Sequence[str]
) -> float:
    """Decode the opened noisy values into the statistic, in fixed-point units."""
    plan, weights = query.plan, query.weights
    total = sum(weights[name] for name in clients)
    # Local readings were rounded down one by one: half a coarse unit is missing for each.
    values = [plan.to_fixed_point(value, total if plan.mode == "local" else 1) for value in opened]
    if query.edges:
        return histogram_statistic(query.function, query.level, values, query.edges, query.side)
    if query.function == "sum":
        return values[0]
    return values[0] / total


def histogram_statistic(
    function: str,
    level: float,
    counts: Sequence[float],
    edges: Sequence[int],
    side: str = "upper",
) -> float:
    """Return a quantile, trimmed mean or tail mean (CVaR) of a noisy histogram.

    Parameters
    ----------
    function
        ``median``, ``quantile``, ``trimmed-mean`` or ``cvar``.
    level : 0..1
        The level of the quantile or tail mean, or the fraction trimmed at each end.
    counts : (bin,)
        The noisy counts; negative ones count as 0.
    edges : (bin + 1,)
        The bin edges.
    side
        The tail of the tail mean.
    """
    masses = np.maximum(np.asarray(counts, np.float64), 0.0)
    total = float(masses.sum())
    if total <= 0:
        return float(edges[0] + edges[-1]) / 2
    cdf = np.concatenate([[0.0], np.cumsum(masses) / total])
    edge_values = np.asarray(edges, np.float64)
    match function:
        case "median":
            return _inverse_cdf(cdf, edge_values, 0.5)
        case "quantile":
            return _inverse_cdf(cdf, edge_values, level)
        case "trimmed-mean":
            return _mean_between(cdf, edge_values, level, 1 - level)
        case _ if side == "lower":
            return _mean_between(cdf, edge_values, 0.0, 1 - level)
        case _:
            return _mean_between(cdf, edge_values, level, 1.0)


def _inverse_cdf(cdf: Floats, edge_values: Floats, level: float) -> float:
    k = int(np.clip(np.searchsorted(cdf, level, side="left"), 1, cdf.size - 1))
    fraction = (level - cdf[k - 1]) / max(cdf[k] - cdf[k - 1], 1e-300)
    return float(
        edge_values[k - 1] + min(max(fraction, 0.0), 1.0) * (edge_values[k] - edge_values[k - 1])
    )


def _mean_between(cdf: Floats, edge_values: Floats, low: float, high: float) -> float:
    """Return the mean between two quantile levels, assuming a uniform density in each bin."""
    masses = np.clip(np.minimum(cdf[1:], high) - np.maximum(cdf[:-1], low), 0.0, None)
    if masses.sum() <= 0:
        return _inverse_cdf(cdf, edge_values, (low + high) / 2)
    gaps = np.maximum(cdf[1:] - cdf[:-1], 1e-300)
    start = np.clip((np.maximum(cdf[:-1], low) - cdf[:-1]) / gaps, 0.0, 1.0)
    stop = np.clip((np.minimum(cdf[1:], high) - cdf[:-1]) / gaps, 0.0, 1.0)
    middles = edge_values[:-1] + (start + stop) / 2 * np.diff(edge_values)
    return float(np.dot(masses, middles) / masses.sum())
