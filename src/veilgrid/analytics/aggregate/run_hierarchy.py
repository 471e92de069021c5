"""Run ``aggregate --regions``: first each region, then the main committee [figures 4].

A *source* is a meter or device that submits a reading, and a *round* is one execution of a query on
one reading per source. A *flat* round has no regions. In the JSON output, ``way`` is the mode of
``--regions``, and ``seen`` says who sees which values.
"""

import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal

import msgspec
import numpy as np

from veilgrid.analytics.aggregate.hierarchy import (
    SUMMED,
    CrossRegionalRound,
    RegionRound,
    inputs_of,
    is_summed,
    summarise_histogram,
    summarise_sums,
    sums_of,
)
from veilgrid.analytics.aggregate.program import AggregateRound
from veilgrid.analytics.aggregate.query import AggregateSpec, RoundPlan
from veilgrid.analytics.aggregate.readings import Readings
from veilgrid.analytics.local_committee import CommitteeConfig, run_round
from veilgrid.analytics.reputation.weights import TrustSettings
from veilgrid.errors import Finding, InputError
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.session.run_local import Committee, SecureResult

RegionMode = Literal["clear", "committee"]
_SIGNATURE: Final = 64
_SEEN: Final = {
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
    flags
        The reason for each rejected source.
    first, second
        Weighted sums of the readings and of their squares, in fixed-point units.
    octets
        Bytes exchanged with the region's sources and within its committee.
    """

    region: str
    rows: tuple[int, ...]
    flags: dict[str, str]
    first: int
    second: int
    seconds: float
    octets: int


@dataclass(frozen=True, slots=True)
class HierarchyRun:
    """The outcome of a hierarchical aggregation.

    Attributes
    ----------
    plan
        The plan of the equivalent round without regions.
    result
        The revealed values, in the form of a flat round's.
    parts
        The contribution of each region.
    top
        The cross-regional round.
    """

    plan: RoundPlan
    result: dict[str, Any]
    parts: tuple[RegionSums, ...]
    top: SecureResult
    way: RegionMode

    @property
    def seconds(self) -> float:
        """Time until the result is available, assuming that regions run in parallel."""
        return max(region.seconds for region in self.parts) + self.top.seconds

    @property
    def octets(self) -> int:
        """Total number of bytes sent."""
        return sum(region.octets for region in self.parts) + self.top.octets

    def to_fields(self) -> dict[str, Any]:
        """Return the JSON field ``regions``, which contains no regional sums."""
        return {
            "way": self.way,
            "seen": _SEEN[self.way],
            "seconds": max(region.seconds for region in self.parts),
            "bytes": sum(region.octets for region in self.parts),
            "cross_seconds": self.top.seconds,
            "cross_bytes": self.top.octets,
            "each": [
                {
                    "region": region.region,
                    "accepted": len(region.rows),
                    "seconds": region.seconds,
                    "bytes": region.octets,
                }
                for region in self.parts
            ],
        }


def run_hierarchy(
    readings: Readings,
    question: AggregateSpec,
    way: RegionMode,
    config: CommitteeConfig,
    trust: TrustSettings,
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
    effective_spec = question
    if question.function not in SUMMED or any(entry.baseline for entry in readings.sources):
        effective_spec = replace(question, method="histogram")
    round_ = AggregateRound(question=effective_spec, sources=readings.sources, settings=trust)
    plan = round_.plan()
    _check_regions(readings, names, plan, way)
    fixed_point_values = _to_fixed_point(plan, readings)
    region_sums = []
    for index, name in enumerate(names):
        rows = [row for row, region in enumerate(readings.regions) if region == name]
        if way == "clear":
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
        name: reason for entry in region_sums for name, reason in entry.flags.items()
    } | dropped_sources
    return HierarchyRun(plan, result, tuple(region_sums), main_round, way)


def _check_regions(
    readings: Readings, names: Sequence[str], plan: RoundPlan, way: RegionMode
) -> None:
    findings = []
    if len(readings.regions) != len(readings.sources):
        problem = "needs the column region, which names each source's feeder or gateway"
        findings.append(Finding("--regions", problem, "add it to the file"))
    elif len(names) < 2:
        findings.append(Finding("--regions", f"found {len(names)} region, at least two are needed"))
    if way == "committee" and not is_summed(plan):
        problem = (
            f"{plan.question.function} of these readings needs each region's histogram, which the "
            "region's committee would have to reveal"
        )
        advice = "use --regions clear, or leave --regions out"
        findings.append(Finding("--regions committee", problem, advice))
    if way == "committee":
        sources_min = max(plan.question.count_min, 2)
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
    if plan.usual is not None:
        values = values / plan.usual
    fixed_point_values = np.clip(
        np.nan_to_num(values * plan.scale, nan=2.0**52), -(2.0**52), 2.0**52
    )
    return np.rint(fixed_point_values).astype(np.int64)


def _sum_in_gateway(
    name: str, rows: Sequence[int], plan: RoundPlan, readings: Readings, steps: Integers
) -> RegionSums:
    """Check and sum a region's readings in cleartext, as its gateway does."""
    started = time.perf_counter()
    rejections, accepted, byte_count = {}, [], 0
    for row in rows:
        value = readings.values[row]
        if value is None:
            rejections[plan.names[row]] = "missing"
            continue
        byte_count += len(msgspec.msgpack.encode((plan.names[row], value))) + _SIGNATURE
        if plan.lower[row] <= steps[row] <= plan.upper[row]:
            accepted.append(row)
        else:
            rejections[plan.names[row]] = "outside"
    weighted_sum, sum_of_squares = sums_of(plan, accepted, steps)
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
        name, accepted, rejections, numbers[0], sum(numbers[1:]), run.seconds, run.octets
    )


def _run_main_committee(
    parameters: CrossRegionalRound,
    parts: Sequence[RegionSums],
    steps: Integers,
    config: CommitteeConfig,
) -> SecureResult:
    """Run the main committee, whose clients are the regions."""
    if len(parts) < 2:
        problem = f"{len(parts)} region has a reading within bounds, at least two are needed"
        raise InputError([Finding("--regions", problem)])
    if is_summed(parameters.plan()):
        summaries = [summarise_sums(parameters, region.first, region.second) for region in parts]
    else:
        summaries = [summarise_histogram(parameters, region.rows, steps) for region in parts]
    encoded = inputs_of(parameters, summaries)
    inputs = {name: row.tolist() for name, row in zip(parameters.regions, encoded, strict=True)}
    return run_round(parameters, config.create(b"regions", 0), inputs, processes=config.processes)
