"""The query for a differentially private aggregate: calibration and decoding [analytics 7.1].

The *clients* of a result are the sources that were accepted, and its ``silent`` parties are those
that added no valid noise.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any, Final

from veilgrid.analytics.aggregate.query import (
    DEFAULT_TRIM,
    AggregateEstimate,
    AggregateSpec,
    Source,
)
from veilgrid.analytics.aggregate.rating_check import check_rating
from veilgrid.analytics.dp.mechanisms import (
    Guarantee,
    Participants,
    default_delta,
    release_warnings,
)
from veilgrid.analytics.dp.program import NoisyRound
from veilgrid.analytics.dp.query import (
    CalibratedQuery,
    PrivateSource,
    calibrate,
    decode_statistic,
    predict_error,
)
from veilgrid.analytics.local_committee import CommitteeConfig
from veilgrid.analytics.query import RoundContext, reading_encoding
from veilgrid.analytics.reputation.weights import ReputationSettings, compute_weights
from veilgrid.mpc.inputs.layout import Layout
from veilgrid.source.messages import ReadingEncoding

_VALUE_BITS: Final = 39
_SCALE_MAX: Final = 1_000_000


class NoisyAggregateQuery:
    """The :class:`~veilgrid.analytics.query.Query` for a statistic with differential privacy.

    Parameters
    ----------
    spec, sources, reputation_settings
        The statistic, the sources and the parameters of their weights. Unlike in a query without
        noise, readings are never divided by their expected values.
    config
        The committee, whose size determines how much noise each party adds.
    epsilon, delta
        The guarantee for all releases together. None selects delta from the number of sources.
    releases
        Number of results that share the guarantee.
    mode
        Who adds the noise; one of :data:`~veilgrid.analytics.dp.mechanisms.MODES`.

    Raises
    ------
    InputError
        The function has no useful noisy form, or the guarantee cannot be met.
    """

    state_keys: tuple[str, ...] = ()

    def __init__(
        self,
        spec: AggregateSpec,
        sources: Sequence[Source],
        config: CommitteeConfig,
        epsilon: float,
        delta: float | None,
        releases: int,
        mode: str = "committee",
        reputation_settings: ReputationSettings | None = None,
    ) -> None:
        self._spec, self.releases = spec, releases
        self.scale = _choose_scale(sources)
        weights = _weigh_sources(
            sources, spec.function, reputation_settings or ReputationSettings()
        )
        scaled = [
            PrivateSource(
                source.name,
                round(source.lower * self.scale),
                round(source.upper * self.scale),
                weight,
            )
            for source, weight in zip(sources, weights, strict=True)
        ]
        level = {
            "trimmed-mean": DEFAULT_TRIM if spec.trim is None else spec.trim,
            "cvar": spec.cvar_level,
        }.get(spec.function, 0.5 if spec.level is None else spec.level)
        calibrated = calibrate(
            spec.function,
            scaled,
            Guarantee(epsilon, default_delta(len(sources)) if delta is None else delta, releases),
            Participants(len(sources), config.parties, config.degree),
            mode=mode,
            level=level,
            side=spec.side,
        )
        self.parameters = NoisyRound(calibrated, spec.count_min)
        self.edges = calibrated.edges
        self.warnings = _describe_noise(calibrated, self.scale, is_seeded=config.seed is not None)

    @cached_property
    def layout(self) -> Layout:
        """Return the layout of the vector that every source sends."""
        return self.parameters.layout

    def encoding(self, row: int) -> ReadingEncoding:
        """Return the encoding of a source's reading."""
        return reading_encoding(self.layout, row, self.scale, self.edges)

    def next_round(self, _context: RoundContext) -> NoisyRound:
        """Return the round, which is always the same."""
        return self.parameters

    def decode_result(self, result: Mapping[str, Any], _context: RoundContext) -> dict[str, Any]:
        """Return the JSON fields of the noisy estimate."""
        estimate, fields = self.decode_estimate(result)
        rating = self._spec.rating
        return fields if rating is None else fields | check_rating(estimate, rating)

    def decode_estimate(
        self, result: Mapping[str, Any]
    ) -> tuple[AggregateEstimate, dict[str, Any]]:
        """Return the noisy estimate and its JSON fields, including the privacy parameters."""
        from scipy import special

        calibrated, scale, weights = (
            self.parameters.query,
            self.scale,
            self.parameters.query.weights,
        )
        numbers, clients = [int(text) for text in result["numbers"]], result["clients"]
        value = decode_statistic(calibrated, numbers, clients) / scale
        z_score = float(special.ndtri((1 + self._spec.confidence) / 2))
        interval = _confidence_interval(calibrated, numbers, clients, value, scale, z_score)
        estimate = AggregateEstimate(
            value,
            interval,
            value if interval is None else interval[1 if self._spec.side == "upper" else 0],
            _feasible_range(calibrated, clients, scale),
            max(weights[name] for name in clients) / sum(weights[name] for name in clients),
        )
        privacy = _privacy_fields(calibrated, scale, clients) | {"silent_parties": result["silent"]}
        return estimate, estimate.to_fields(len(clients)) | {"privacy": privacy}


def _choose_scale(sources: Sequence[Source]) -> float:
    """Return the largest power of ten, up to a million, at which the bounds fit in fixed point."""
    largest = max(max(abs(source.lower), abs(source.upper)) for source in sources)
    scale = float(_SCALE_MAX)
    while largest * scale >= 2**_VALUE_BITS:
        scale /= 10
    return scale


def _weigh_sources(
    sources: Sequence[Source], function: str, reputation_settings: ReputationSettings
) -> list[int]:
    """Return the integer weight of each source; all ones if the weights would be equal."""
    has_reliabilities = any(source.reliability is not None for source in sources)
    is_weighted = function in ("weighted-mean", "trimmed-mean")
    is_weighted |= has_reliabilities and function not in ("sum", "mean", "variance")
    if is_weighted:
        reliabilities = [
            1.0 if source.reliability is None else source.reliability for source in sources
        ]
        weights = compute_weights(
            [source.tier for source in sources], reliabilities, reputation_settings
        )
        if (weights != weights[0]).any():
            return [int(weight) for weight in weights]
    return [1] * len(sources)


def _divisor(calibrated: CalibratedQuery, clients: list[str]) -> float:
    if calibrated.edges or calibrated.function == "sum":
        return 1.0
    weights = calibrated.weights
    return float(sum(weights[name] for name in clients))


def _noise_sd(calibrated: CalibratedQuery, scale: float, clients: list[str]) -> float:
    """Return the noise's standard deviation in the result's unit, or in devices per bin."""
    if calibrated.edges:
        return calibrated.plan.noise_sd / max(source.weight for source in calibrated.sources)
    return calibrated.plan.noise_sd / scale / _divisor(calibrated, clients)


def _describe_noise(calibrated: CalibratedQuery, scale: float, *, is_seeded: bool) -> list[str]:
    """Return the predicted error and the warnings to show before the result is released."""
    names = [source.name for source in calibrated.sources]
    unit = " devices per bin" if calibrated.edges else ""
    error = predict_error(calibrated)
    reference = "in rank" if calibrated.edges else "for readings in the middle of their bounds"
    lines = [
        f"noise: standard deviation {_noise_sd(calibrated, scale, names):.4g}{unit}, "
        f"predicted error {error:.2%} {reference}"
    ]
    lines += [
        f"warning: {text}"
        for text in release_warnings(calibrated.plan, calibrated.participants, error)
    ]
    if is_seeded:
        lines.append("warning: a seed makes the noise reproducible, so this result is not private")
    return lines


def _feasible_range(
    calibrated: CalibratedQuery, clients: list[str], scale: float
) -> tuple[float, float]:
    """Return the range of results that the bounds of the accepted sources allow."""
    names = set(clients)
    accepted = [source for source in calibrated.sources if source.name in names]
    lower = [source.lower / scale for source in accepted]
    upper = [source.upper / scale for source in accepted]
    return (sum(lower), sum(upper)) if calibrated.function == "sum" else (min(lower), max(upper))


def _confidence_interval(
    calibrated: CalibratedQuery,
    numbers: list[int],
    clients: list[str],
    value: float,
    scale: float,
    z_score: float,
) -> tuple[float, float] | None:
    """Return a confidence interval for the noise-free value; None for trimmed mean and CVaR."""
    if not calibrated.edges:
        half_width = z_score * _noise_sd(calibrated, scale, clients)
        return value - half_width, value + half_width
    if calibrated.function not in ("median", "quantile"):
        return None
    level = 0.5 if calibrated.function == "median" else calibrated.level
    half_width = z_score * predict_error(calibrated)
    low, high = (
        decode_statistic(
            replace(calibrated, function="quantile", level=min(max(end, 0.0), 1.0)),
            numbers,
            clients,
        )
        / scale
        for end in (level - half_width, level + half_width)
    )
    return low, high


def _privacy_fields(
    calibrated: CalibratedQuery, scale: float, clients: list[str]
) -> dict[str, Any]:
    plan, error = calibrated.plan, predict_error(calibrated)
    unit = (
        plan.coarse_unit
        if calibrated.edges
        else plan.coarse_unit / scale / _divisor(calibrated, clients)
    )
    return {
        "epsilon": plan.guarantee.epsilon,
        "delta": plan.guarantee.delta,
        "noise_sd": _noise_sd(calibrated, scale, clients),
        "noise_unit": "devices a bin" if calibrated.edges else "as the value",
        "predicted_error": error,
        "noise": plan.mode,
        "releases": plan.guarantee.releases,
        "mechanism": "skellam" if plan.charge.kind == "skellam" else "discrete gaussian",
        "sensitivity": plan.charge.sensitivity * unit,
        "warnings": release_warnings(plan, calibrated.participants, error),
    }
