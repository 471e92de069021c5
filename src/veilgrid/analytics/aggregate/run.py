"""Run one aggregation round on a local committee and update the reputations [analytics 3].

The JSON key ``conduct`` lists the sources that were not near the median. A *gateway* submits the
inputs of many sources in one message.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import numpy as np

from veilgrid.analytics.aggregate.program import (
    AggregateQuery,
    AggregateRound,
)
from veilgrid.analytics.aggregate.query import (
    AggregateEstimate,
    AggregateSpec,
    RoundPlan,
    decode_estimate,
)
from veilgrid.analytics.aggregate.readings import Readings
from veilgrid.analytics.aggregate.report import build_report, describe_cost, list_rejected
from veilgrid.analytics.aggregate.run_hierarchy import HierarchyRun, RegionMode, run_hierarchy
from veilgrid.analytics.local_committee import CommitteeConfig, Gateways, run_round
from veilgrid.analytics.query import RoundContext
from veilgrid.analytics.reputation.store import RoundHistory
from veilgrid.analytics.reputation.update import (
    Reputations,
    decode_behaviours,
    encode_reputations,
    update_reputations,
)
from veilgrid.analytics.reputation.weights import Behaviour, ReputationSettings
from veilgrid.errors import VeilgridError
from veilgrid.grid.network import Floats
from veilgrid.mpc.inputs.batch import ProgressCallback, no_progress
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.session.run_local import SecureResult

_JSON_NAMES: Final = {
    Behaviour.MODERATE_DEVIATION: "off",
    Behaviour.LARGE_DEVIATION: "far",
    Behaviour.INVALID: "invalid",
    Behaviour.MISSING: "missing",
}


@dataclass(frozen=True, slots=True)
class AggregateRun:
    """The outcome of a round: its JSON object, the estimate, and the encoding and weights."""

    report: dict[str, Any]
    estimate: AggregateEstimate
    plan: RoundPlan


def aggregate_readings(
    readings: Readings,
    spec: AggregateSpec,
    config: CommitteeConfig,
    reputation_settings: ReputationSettings | None = None,
    history: RoundHistory | None = None,
    progress: ProgressCallback = no_progress,
) -> AggregateRun:
    """Compute an aggregate in one committee, and record the round in ``history`` if it is given.

    Raises
    ------
    RunAborted
        The parties ended without a result.
    """
    reputation_settings = reputation_settings or ReputationSettings()
    reputations = history.reputations() if history else {}
    spec = replace(spec, tracks_reputation=history is not None)
    query = AggregateQuery(spec, readings.sources, reputation_settings)
    round_ = query.next_round(RoundContext(state={"standings": encode_reputations(reputations)}))
    plan = round_.plan()
    round_number = history.reserve(spec.function) if history else None
    try:
        run = _run_parties(round_, readings, config, progress)
    except VeilgridError:
        if history and round_number:
            history.fail(round_number)
        raise
    estimate = decode_estimate(plan, run.result)
    report = _build_run_report(plan, estimate, readings, config, run.result, run)
    if history and round_number:
        behaviours = decode_behaviours(plan.names, run.result)
        reputations = update_reputations(reputations, behaviours, reputation_settings)
        weight_shares = dict(
            zip(plan.names, (plan.weights / plan.weights.sum()).tolist(), strict=True)
        )
        report |= {"round": round_number, "conduct": _list_deviations(behaviours, reputations)}
        history.complete(round_number, report, behaviours, weight_shares, reputations)
    return AggregateRun(report, estimate, plan)


def _run_parties(
    round_: AggregateRound,
    readings: Readings,
    config: CommitteeConfig,
    progress: ProgressCallback,
) -> SecureResult:
    """Share the readings through gateways and run the parties."""
    missing_rows = tuple(row for row, value in enumerate(readings.values) if value is None)
    values = np.array([0.0 if value is None else value for value in readings.values], np.float64)
    plan = round_.plan()
    gateways = Gateways(plan.names, missing_rows)
    inputs = {
        name: partial(_encode_rows, plan, values, rows)
        for name, rows in gateways.rows(plan.layout).items()
    }
    return run_round(
        round_,
        config.create(b"aggregate"),
        inputs,
        gateways=gateways,
        processes=config.processes,
        progress=progress,
    )


def _encode_rows(plan: RoundPlan, values: Floats, rows: Integers) -> Integers:
    """Return the concatenated inputs that a gateway sends for some sources."""
    return plan.encode(values[rows], rows).reshape(-1)


def aggregate_by_region(
    readings: Readings,
    spec: AggregateSpec,
    config: CommitteeConfig,
    mode: RegionMode,
    reputation_settings: ReputationSettings | None = None,
) -> tuple[AggregateRun, HierarchyRun]:
    """Aggregate each region first and then across regions; also return the cost of each stage.

    Raises
    ------
    InputError
        The readings have no regions, or the function would reveal too much in this mode.
    RunAborted
        A committee ended without a result.
    """
    regional = run_hierarchy(
        readings, spec, mode, config, reputation_settings or ReputationSettings()
    )
    estimate = decode_estimate(regional.plan, regional.result)
    report = _build_run_report(
        regional.plan, estimate, readings, config, regional.result, regional.main_round
    )
    report |= {
        "regions": regional.to_fields(),
        "seconds": regional.seconds,
        "bytes": regional.byte_count,
    }
    return AggregateRun(report, estimate, regional.plan), regional


def _build_run_report(
    plan: RoundPlan,
    estimate: AggregateEstimate,
    readings: Readings,
    config: CommitteeConfig,
    result: Mapping[str, Any],
    run: SecureResult,
) -> dict[str, Any]:
    return build_report(
        plan.spec,
        estimate,
        config,
        method=_describe_method(plan),
        accepted=len(result["counted"]),
        rejected=list_rejected(readings, result["flags"]),
        cost=describe_cost(run),
    )


def _describe_method(plan: RoundPlan) -> str:
    if plan.method == "linear":
        return "linear"
    text = f"{plan.method}, ratios to baselines" if plan.baselines is not None else plan.method
    is_trimmed = plan.baselines is not None or plan.spec.function == "trimmed-mean"
    return f"{text}, {plan.trim:.0%} trimmed at each end" if is_trimmed else text


def _list_deviations(
    behaviours: Mapping[str, Behaviour], reputations: Reputations
) -> list[dict[str, Any]]:
    """List the sources that were not near the median, with their updated reputation."""
    return [
        {
            "source": name,
            "conduct": _JSON_NAMES[behaviour],
            "reliability": reputations[name].reliability(0.0),
            "brier": reputations[name].brier,
            "crps": reputations[name].crps,
        }
        for name, behaviour in behaviours.items()
        if behaviour != Behaviour.NEAR_MEDIAN
    ]
