"""Run one differentially private aggregate and charge it to a privacy budget [analytics 7.1].

In the stored JSON, ``reach`` is the range that the sources' bounds allow, and ``course`` is the
cumulative epsilon by number of releases.
"""

import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from veilgrid.analytics.aggregate.confidence import DEFAULT_CONFIDENCE
from veilgrid.analytics.aggregate.query import AggregateEstimate, AggregateSpec
from veilgrid.analytics.aggregate.readings import Readings
from veilgrid.analytics.aggregate.report import build_report, describe_cost, list_rejected
from veilgrid.analytics.dp import program
from veilgrid.analytics.dp.aggregate import NoisyAggregateQuery
from veilgrid.analytics.dp.budget import BudgetFile, open_budget
from veilgrid.analytics.dp.mechanisms import default_delta
from veilgrid.analytics.dp.query import CalibratedQuery
from veilgrid.analytics.local_committee import CommitteeConfig, run_round
from veilgrid.analytics.reputation.weights import ReputationSettings


@dataclass(frozen=True, slots=True, kw_only=True)
class PrivacySettings:
    """The requested differential privacy guarantee and the budget that pays for it.

    Attributes
    ----------
    epsilon, delta
        The guarantee for all ``releases`` together. None selects delta from the number of sources.
    mode
        Who adds the noise; one of :data:`~veilgrid.analytics.dp.mechanisms.MODES`.
    budget
        The budget file; None disables budget accounting.
    day
        The date whose budget is charged; None means today in UTC.
    daily_epsilon
        The daily allowance of a new budget file; None selects the default.
    """

    epsilon: float
    delta: float | None = None
    mode: str = "committee"
    releases: int = 1
    budget: Path | None = None
    day: str | None = None
    daily_epsilon: float | None = None


def private_aggregate(
    readings: Readings,
    spec: AggregateSpec,
    privacy: PrivacySettings,
    config: CommitteeConfig,
    reputation_settings: ReputationSettings,
    notify: Callable[[str], None],
) -> tuple[dict[str, Any], AggregateEstimate]:
    """Return the JSON object of a noisy aggregate and the estimate in it.

    ``notify`` receives the predicted error and any warnings before anything is computed. A query
    that the budget file has answered before gets the stored result at no further cost.

    Raises
    ------
    InputError
        The function has no noisy form, or the budget is exhausted.
    RunAborted
        The parties ended without a result.
    """
    query = NoisyAggregateQuery(
        spec,
        readings.sources,
        config,
        privacy.epsilon,
        privacy.delta,
        privacy.releases,
        privacy.mode,
        reputation_settings,
    )
    for line in query.warnings:
        notify(line)

    def compute() -> bytes:
        return json.dumps(_run_parties(readings, spec, query, config)).encode()

    spent: dict[str, Any] | None = None
    if privacy.budget is None:
        encoded = compute()
    else:
        day = privacy.day or datetime.now(UTC).date().isoformat()
        budget_delta = default_delta(len(readings.sources))
        calibrated = query.parameters.query
        with open_budget(privacy.budget, privacy.daily_epsilon, budget_delta) as budget_file:
            key = _fingerprint(readings, spec, privacy, calibrated)
            encoded, is_repeated = budget_file.release(day, key, [calibrated.plan.charge], compute)
            spent = describe_budget(budget_file, privacy, day, is_repeated=is_repeated)
    report = json.loads(encoded)
    report["privacy"]["budget"] = spent
    interval = report["confidence_interval"]
    low, high = report.pop("reach")
    return report, AggregateEstimate(
        report["value"],
        None if interval is None else (interval[0], interval[1]),
        report["risk_adjusted"],
        (low, high),
        report["influence"],
    )


def describe_budget(
    budget_file: BudgetFile, privacy: PrivacySettings, day: str, *, is_repeated: bool = False
) -> dict[str, Any]:
    """Return the JSON fields that say how much of a day's budget has been spent."""
    allowance = budget_file.budget.allowance
    return {
        "file": str(privacy.budget),
        "day": day,
        "allowed_epsilon": allowance.epsilon,
        "allowed_delta": allowance.delta,
        "spent_epsilon": budget_file.budget.loss(day).epsilon(allowance.delta),
        "course": budget_file.budget.spending_curve(day),
        "releases": budget_file.budget.count_releases(day),
        "repeated": is_repeated,
    }


def _run_parties(
    readings: Readings, spec: AggregateSpec, query: NoisyAggregateQuery, config: CommitteeConfig
) -> dict[str, Any]:
    """Run the MPC computation and return its result in the form that the budget file stores."""
    committee, calibrated = config.create(b"private"), query.parameters.query
    values = {
        source.name: round(value * query.scale)
        for source, value in zip(readings.sources, readings.values, strict=True)
        if value is not None
    }
    encoded = program.encode_inputs(calibrated, values, committee.randomness)
    inputs = {name: encoded.get(name) for name in program.list_clients(calibrated)}
    run = run_round(query.parameters, committee, inputs, processes=config.processes)
    estimate, fields = query.decode_estimate(run.result)
    report = build_report(
        spec,
        estimate,
        config,
        method="noisy histogram" if query.edges else "noisy sum",
        accepted=fields["accepted"],
        rejected=list_rejected(readings, run.result["flags"]),
        cost=describe_cost(run),
        privacy=fields["privacy"],
    )
    return report | {"reach": estimate.feasible_range}


def _fingerprint(
    readings: Readings,
    spec: AggregateSpec,
    privacy: PrivacySettings,
    calibrated: CalibratedQuery,
) -> bytes:
    """Serialise all that determines the result except its noise; only a keyed hash is stored."""
    weights = calibrated.weights
    rows = [
        (
            source.name,
            source.tier,
            source.lower,
            source.upper,
            source.reliability,
            value,
            weights[source.name],
        )
        for source, value in zip(readings.sources, readings.values, strict=True)
    ]
    rows.sort(key=lambda row: row[0])
    statistic = [spec.function, calibrated.level, spec.side, spec.count_min]
    if spec.confidence != DEFAULT_CONFIDENCE:  # Stored hashes of the default stay valid.
        statistic.append(spec.confidence)
    guarantee = [privacy.mode, privacy.epsilon, calibrated.plan.guarantee.delta, privacy.releases]
    return json.dumps([*statistic, *guarantee, rows]).encode()
