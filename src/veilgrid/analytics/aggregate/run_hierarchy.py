"""Run ``aggregate --regions``: first each region, then the main committee [analytics 4].

A *region* is the set of sources on one feeder or behind one edge *gateway*, and a *flat* round has
no regions. In the JSON output, ``way`` is the mode of ``--regions``, and ``seen`` says who sees
which values.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

import msgspec
import numpy as np

from veilgrid.analytics.aggregate.hierarchy import (
    LINEAR_FUNCTIONS,
    CrossRegionalRound,
    RegionRound,
    encode_region_inputs,
    summarise_histogram,
    summarise_sums,
    uses_sums,
    weighted_sums,
)
from veilgrid.analytics.aggregate.program import AggregateRound
from veilgrid.analytics.aggregate.query import AggregateSpec, RoundPlan
from veilgrid.analytics.aggregate.readings import Readings
from veilgrid.analytics.local_committee import CommitteeConfig, run_round
from veilgrid.analytics.reputation.weights import ReputationSettings
from veilgrid.errors import Finding, InputError
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.session.run_local import Committee, SecureResult

RegionMode = Literal["clear", "committee"]
_SIGNATURE_BYTES: Final = 64
_DISCLOSURE: Final = {
    "clear": "each gateway sees its sources' readings; the main committee sees the result",
    "committee": "each regional committee sees its sums; the main committee sees the result",
}


@dataclass(frozen=True, slots=True)
class RegionSums:
    """A region's contribution and its cost, known only to its gateway or its committee.

    Attributes
    ----------
    rows
        Indices of the accepted sources.
    rejections
        The reason for each rejected source.
    weighted_sum, sum_of_squares
        Weighted sums of the readings and of their squares, in fixed-point units.
    byte_count
        Bytes exchanged with the region's sources and within its committee.
    """

    region: str
    rows: tuple[int, ...]
    rejections: dict[str, str]
    weighted_sum: int
    sum_of_squares: int
    seconds: float
    byte_count: int


@dataclass(frozen=True, slots=True)
class HierarchyRun:
    """The outcome of a hierarchical aggregation.

    Attributes
    ----------
    plan
        The encoding and weights of the equivalent round without regions.
    result
        The revealed values, in the form of a flat round's. Its key ``flags`` holds the reason for
        each rejected source.
    regions
        The contribution of each region.
    main_round
        The cross-regional round.
    """

    plan: RoundPlan
    result: dict[str, Any]
    regions: tuple[RegionSums, ...]
    main_round: SecureResult
    mode: RegionMode

    @property
    def seconds(self) -> float:
        """Time until the result is available, assuming that regions run in parallel."""
        return max(region.seconds for region in self.regions) + self.main_round.seconds

    @property
    def byte_count(self) -> int:
        """Total number of bytes sent."""
        return sum(region.byte_count for region in self.regions) + self.main_round.bytes_sent

    def to_fields(self) -> dict[str, Any]:
        """Return the JSON field ``regions``, which contains no regional sums."""
        return {
            "way": self.mode,
            "seen": _DISCLOSURE[self.mode],
            "seconds": max(region.seconds for region in self.regions),
            "bytes": sum(region.byte_count for region in self.regions),
            "cross_seconds": self.main_round.seconds,
            "cross_bytes": self.main_round.bytes_sent,
            "each": [
                {
                    "region": region.region,
                    "accepted": len(region.rows),
                    "seconds": region.seconds,
                    "bytes": region.byte_count,
                }
                for region in self.regions
            ],
        }


def run_hierarchy(
    readings: Readings,
    spec: AggregateSpec,
    mode: RegionMode,
    config: CommitteeConfig,
    reputation_settings: ReputationSettings,
) -> HierarchyRun:
    """Aggregate each region and then combine the regions.

    With ``clear``, each region's gateway sees its sources' readings, drops those outside their
    bounds, and sums or bins the rest. With ``committee``, a regional committee sums on shares and
    sees only the region's sums. In both modes the main committee receives one range-checked input
    per region.

    Raises
    ------
    InputError
        The readings have no regions, or the function would reveal too much in this mode.
    RunAborted
        A committee ended without a result.
    """
    names = sorted(set(readings.regions))
    effective_spec = spec
    if spec.function not in LINEAR_FUNCTIONS or any(entry.baseline for entry in readings.sources):
        effective_spec = replace(spec, method="histogram")
    round_ = AggregateRound(
        spec=effective_spec, sources=readings.sources, reputation_settings=reputation_settings
    )
    plan = round_.plan()
    _check_regions(readings, names, plan, mode)
    fixed_point_values = _to_fixed_point(plan, readings)
    region_sums = []
    for index, name in enumerate(names):
        rows = [row for row, region in enumerate(readings.regions) if region == name]
        if mode == "clear":
            region_sums.append(_sum_in_gateway(name, rows, plan, readings, fixed_point_values))
        else:
            committee = config.create(b"region", index + 1)
            region_sums.append(_sum_in_committee(name, rows, round_, readings, committee, config))
    active = [entry for entry in region_sums if entry.rows]
    parameters = CrossRegionalRound(
        round_=round_,
        regions=tuple(entry.region for entry in active),
        members=tuple(entry.rows for entry in active),
    )
    main_round = _run_main_committee(parameters, active, fixed_point_values, config)
    result = dict(main_round.result)
    dropped_sources = {
        plan.names[row]: "region"
        for entry in active
        for row in entry.rows
        if entry.region in main_round.result["flags"]
    }
    result["flags"] = {
        name: reason for entry in region_sums for name, reason in entry.rejections.items()
    } | dropped_sources
    return HierarchyRun(plan, result, tuple(region_sums), main_round, mode)


def _check_regions(
    readings: Readings, names: Sequence[str], plan: RoundPlan, mode: RegionMode
) -> None:
    findings = []
    if len(readings.regions) != len(readings.sources):
        problem = "needs the column region, which names each source's feeder or gateway"
        findings.append(Finding("--regions", problem, "add it to the file"))
    elif len(names) < 2:
        findings.append(Finding("--regions", f"found {len(names)} region, at least two are needed"))
    if mode == "committee" and not uses_sums(plan):
        problem = (
            f"{plan.spec.function} of these readings needs each region's histogram, which the "
            "region's committee would have to reveal"
        )
        advice = "use --regions clear, or leave --regions out"
        findings.append(Finding("--regions committee", problem, advice))
    if mode == "committee":
        sources_min = max(plan.spec.count_min, 2)
        findings += [
            Finding(
                f"region {name}",
                f"has {readings.regions.count(name)} source, so its committee would see readings",
                f"put at least {sources_min} sources in a region",
            )
            for name in names
            if readings.regions.count(name) < sources_min
        ]
    if findings:
        raise InputError(findings)


def _to_fixed_point(plan: RoundPlan, readings: Readings) -> Integers:
    """Return the readings in fixed point; a missing one becomes a value outside all bounds."""
    values = np.array([np.nan if value is None else value for value in readings.values], np.float64)
    if plan.typical_readings is not None:
        values = values / plan.typical_readings
    fixed_point_values = np.clip(
        np.nan_to_num(values * plan.scale, nan=2.0**52), -(2.0**52), 2.0**52
    )
    return np.rint(fixed_point_values).astype(np.int64)


def _sum_in_gateway(
    name: str,
    rows: Sequence[int],
    plan: RoundPlan,
    readings: Readings,
    fixed_point_values: Integers,
) -> RegionSums:
    """Check and sum a region's readings in cleartext, as its gateway does."""
    started = time.perf_counter()
    rejections, accepted, byte_count = {}, [], 0
    for row in rows:
        value = readings.values[row]
        if value is None:
            rejections[plan.names[row]] = "missing"
            continue
        byte_count += len(msgspec.msgpack.encode((plan.names[row], value))) + _SIGNATURE_BYTES
        if plan.lower[row] <= fixed_point_values[row] <= plan.upper[row]:
            accepted.append(row)
        else:
            rejections[plan.names[row]] = "outside"
    weighted_sum, sum_of_squares = weighted_sums(plan, accepted, fixed_point_values)
    seconds = time.perf_counter() - started
    return RegionSums(
        name, tuple(accepted), rejections, weighted_sum, sum_of_squares, seconds, byte_count
    )


def _sum_in_committee(
    name: str,
    rows: Sequence[int],
    round_: AggregateRound,
    readings: Readings,
    committee: Committee,
    config: CommitteeConfig,
) -> RegionSums:
    parameters = RegionRound(round_=round_, rows=tuple(rows))
    plan, layout = round_.plan(), parameters.layout
    encoded = layout.encode({"value": _to_fixed_point(plan, readings)[list(rows)]})
    inputs = {
        plan.names[row]: None if readings.values[row] is None else vector.tolist()
        for row, vector in zip(rows, encoded, strict=True)
    }
    run = run_round(parameters, committee, inputs, processes=config.processes)
    numbers = [int(text) for text in run.result["numbers"]]
    accepted = tuple(rows[position] for position in run.result["counted"])
    rejections = dict(run.result["flags"])
    return RegionSums(
        name, accepted, rejections, numbers[0], sum(numbers[1:]), run.seconds, run.bytes_sent
    )


def _run_main_committee(
    parameters: CrossRegionalRound,
    region_sums: Sequence[RegionSums],
    fixed_point_values: Integers,
    config: CommitteeConfig,
) -> SecureResult:
    """Run the main committee, whose clients are the regions."""
    if len(region_sums) < 2:
        problem = f"{len(region_sums)} region has a reading within bounds, at least two are needed"
        raise InputError([Finding("--regions", problem)])
    if uses_sums(parameters.plan()):
        summaries = [
            summarise_sums(parameters, region.weighted_sum, region.sum_of_squares)
            for region in region_sums
        ]
    else:
        summaries = [
            summarise_histogram(parameters, region.rows, fixed_point_values)
            for region in region_sums
        ]
    encoded = encode_region_inputs(parameters, summaries)
    inputs = {name: row.tolist() for name, row in zip(parameters.regions, encoded, strict=True)}
    return run_round(parameters, config.create(b"regions", 0), inputs, processes=config.processes)
