"""Aggregation by region gives the flat result with less work for the main committee."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.sweep_size import sweep_size
from veilgrid.analytics.aggregate import hierarchy
from veilgrid.analytics.aggregate.program import AggregateRound
from veilgrid.analytics.aggregate.query import (
    AggregateSpec,
    Source,
    compute_aggregate,
    decode_estimate,
)
from veilgrid.analytics.aggregate.readings import Readings
from veilgrid.analytics.aggregate.run import aggregate_by_region, aggregate_readings
from veilgrid.analytics.local_committee import CommitteeConfig
from veilgrid.cli import main
from veilgrid.errors import InputError
from veilgrid.mpc import CleartextEngine
from veilgrid.mpc.inputs.batch import cleartext_batch

COUNT = 24
VALUES = np.random.default_rng(2).uniform(-3, 9, COUNT).round(4)
REGIONS = tuple(f"feeder {row % 4}" for row in range(COUNT))
KEPT = [row for row in range(COUNT) if row not in (3, 8)]
SETTING = CommitteeConfig(seed=3)
FUNCTIONS = ("sum", "mean", "weighted-mean", "variance", "trimmed-mean", "median", "cvar")


def sources_of(count: int, baselines: bool = False) -> tuple[Source, ...]:
    tiers = ("household", "dso", "household", "aggregator")
    return tuple(
        Source(f"s{row}", tiers[row % 4], -5.0, 10.0, 2.0 + row % 3 if baselines else None)
        for row in range(count)
    )


def readings() -> Readings:
    values: list[float | None] = VALUES.tolist()
    values[3], values[8] = 1e6, None
    return Readings(sources_of(COUNT), tuple(values), regions=REGIONS)


def opened(parameters: hierarchy.CrossRegionalRound, handed: Any) -> Any:
    """Run the cross-regional round in cleartext."""
    mpc, plan = CleartextEngine(), parameters.plan()
    batch = cleartext_batch(
        mpc, hierarchy.region_layout(parameters), hierarchy.encode_region_inputs(parameters, handed)
    )
    return mpc.run(hierarchy.compute_cross_regional(mpc, batch, parameters, plan))


def handed_by(parameters: hierarchy.CrossRegionalRound, steps: Any) -> list[dict[str, int]]:
    plan = parameters.plan()
    if not hierarchy.uses_sums(plan):
        return [
            hierarchy.summarise_histogram(parameters, rows, steps) for rows in parameters.members
        ]
    return [
        hierarchy.summarise_sums(parameters, *hierarchy.weighted_sums(plan, rows, steps))
        for rows in parameters.members
    ]


@settings(max_examples=sweep_size(10, 20), deadline=None)
@given(
    function=st.sampled_from(FUNCTIONS),
    baselines=st.booleans(),
    count=st.integers(6, 60),
    split=st.integers(2, 5),
    seed=st.integers(0, 999),
)
def test_results_by_region_are_the_flat_ones(
    function: str, baselines: bool, count: int, split: int, seed: int
) -> None:
    """Only a few low bits of the variance may be lost if the sums of squares are large."""
    values = np.random.default_rng(seed).uniform(-5, 10, count).round(3)
    round_ = AggregateRound(
        spec=AggregateSpec(function=function, method="histogram"),
        sources=sources_of(count, baselines),
    )
    plan, mpc = round_.plan(), CleartextEngine()
    flat: Any = mpc.run(
        compute_aggregate(
            mpc, cleartext_batch(mpc, plan.layout, plan.encode(values.tolist())), plan
        )
    )
    members = tuple(tuple(range(first, count, split)) for first in range(split))
    parameters = hierarchy.CrossRegionalRound(
        round_=round_, regions=tuple(f"r{k}" for k in range(split)), members=members
    )
    usual = 1.0 if plan.typical_readings is None else plan.typical_readings
    steps = np.rint(values / usual * plan.scale).astype(np.int64)
    regional = opened(parameters, handed_by(parameters, steps))
    assert regional["numbers"][0] == flat["numbers"][0]
    by_region, other = decode_estimate(plan, regional), decode_estimate(plan, flat)
    assert by_region.value == pytest.approx(other.value, rel=1e-9, abs=1e-9)
    assert by_region.risk_adjusted == pytest.approx(other.risk_adjusted, rel=1e-6, abs=1e-6)
    assert by_region.influence == other.influence


def test_a_gateway_cannot_submit_sums_beyond_its_sources_bounds() -> None:
    """The region is excluded with its sources, and the aggregate of the others is unaffected."""
    for function in ("mean", "trimmed-mean"):
        round_ = AggregateRound(
            spec=AggregateSpec(function=function, method="histogram"), sources=sources_of(9)
        )
        members = ((0, 3, 6), (1, 4, 7), (2, 5, 8))
        parameters = hierarchy.CrossRegionalRound(
            round_=round_, regions=("a", "b", "c"), members=members
        )
        plan = parameters.plan()
        steps = np.rint(np.arange(9) * plan.scale).astype(np.int64)
        handed = handed_by(parameters, steps)
        without = replace(parameters, regions=("a", "c"), members=(members[0], members[2]))
        right = opened(without, handed_by(without, steps))
        name = "first" if function == "mean" else "part 40"
        for much in (10**9, -(10**9)):
            lying = [dict(summary) for summary in handed]
            lying[1][name] += much
            output = opened(parameters, lying)
            assert output["numbers"] == right["numbers"]
            assert output["flags"] == {"1": "invalid"}
            assert output["counted"] == [0, 2, 3, 5, 6, 8]
        if function == "trimmed-mean":
            empty = next(k for k in range(64) if handed[1][f"count {k}"] == 0)
            width = int(np.diff(plan.histogram_edges)[empty])
            for changes in ({"part": 1}, {"count": 1, "room": width - 1}):
                lying = [dict(summary) for summary in handed]
                for name, more in changes.items():
                    lying[1][f"{name} {empty}"] += more
                assert opened(parameters, lying)["flags"] == {"1": "invalid"}, changes


@pytest.mark.parametrize(
    ("way", "function"),
    [
        ("clear", "sum"),
        ("clear", "trimmed-mean"),
        ("committee", "sum"),
        ("committee", "weighted-mean"),
        ("committee", "variance"),
    ],
)
def test_shares_by_region_give_the_flat_result_and_cost_the_main_committee_less(
    way: str, function: str
) -> None:
    """Bad and missing readings are left out where they arise."""
    method = "histogram" if function == "trimmed-mean" else None
    question = AggregateSpec(function=function, method=method)
    flat = aggregate_readings(readings(), question, SETTING).report
    done, hierarchy_run = aggregate_by_region(readings(), question, SETTING, way)  # type: ignore[arg-type]
    report, regions = done.report, done.report["regions"]
    if function == "sum":
        assert report["value"] == pytest.approx(VALUES[KEPT].sum(), abs=1e-5)
    # The bins depend on all sources' bounds, but the accepted readings are the same.
    assert report["value"] == pytest.approx(flat["value"], abs=1e-5)
    assert report["accepted"] == flat["accepted"] == COUNT - 2
    assert [rejection["source"] for rejection in report["rejected"]] == ["s3", "s8"]
    if function != "trimmed-mean":
        assert regions["cross_bytes"] < flat["bytes"]
    assert report["bytes"] == regions["bytes"] + regions["cross_bytes"] == hierarchy_run.byte_count
    assert [region["region"] for region in regions["each"]] == sorted(set(REGIONS))
    assert sum(region["accepted"] for region in regions["each"]) == COUNT - 2
    if function == "sum":
        for part in hierarchy_run.regions:
            total = VALUES[list(part.rows)].sum()
            assert part.weighted_sum / hierarchy_run.plan.scale == pytest.approx(total, abs=1e-5)
            assert str(part.weighted_sum) not in json.dumps(report), "no region's sum is told"


def test_missing_regions_and_revealing_functions_are_rejected() -> None:
    whole, question = readings(), AggregateSpec(function="sum")
    for wrong, words in (
        (replace(whole, regions=("a",) * COUNT), "at least two"),
        (replace(whole, regions=()), "needs the column region"),
    ):
        with pytest.raises(InputError, match=words):
            aggregate_by_region(wrong, question, SETTING, "clear")
    with pytest.raises(InputError, match="histogram"):
        aggregate_by_region(whole, AggregateSpec(function="median"), SETTING, "committee")
    lonely = replace(whole, regions=("alone", *REGIONS[1:]))
    with pytest.raises(InputError, match="region alone"):
        aggregate_by_region(lonely, question, SETTING, "committee")


def test_the_command_takes_regions_and_names_options_that_do_not_go_with_them(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "readings.csv"
    rows = [f"s{k},{k % 7},household,0,10,feeder {k % 3}" for k in range(12)]
    path.write_text("\n".join(["source,value,tier,lower,upper,region", *rows]) + "\n")
    command = ["aggregate", str(path), "--function", "mean", "--regions", "clear"]
    with pytest.raises(SystemExit) as ended:
        main([*command, "--json", "--out", str(tmp_path / "out")])
    assert ended.value.code == 0
    report = json.loads(capsys.readouterr().out)
    assert report["value"] == pytest.approx(sum(k % 7 for k in range(12)) / 12)
    assert report["regions"]["way"] == "clear"
    assert (tmp_path / "out" / "report.html").is_file()
    with pytest.raises(SystemExit) as ended:
        main([*command, "--history", str(tmp_path / "h")])
    assert ended.value.code == 2
    assert "--regions" in capsys.readouterr().err
    path.write_text("\n".join(["source,value,tier,lower,upper,region", "a,1,household,0,2,", ""]))
    with pytest.raises(SystemExit) as ended:
        main(command)
    assert ended.value.code == 2
    assert "row 2, column region" in capsys.readouterr().err
