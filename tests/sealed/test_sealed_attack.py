"""The contract's cases against a sealed day: nobody gains, and the right one is named."""

from dataclasses import replace

import pytest

from tests.support.sealed_days import small
from veilgrid.errors import InputError
from veilgrid.grid.lindistflow import Limits
from veilgrid.machine import NodeId
from veilgrid.plan.day_plan import DayPlan
from veilgrid.plan.pipeline import plan_day
from veilgrid.secret import SeededRandomness
from veilgrid.study.attacks.cases import attack, attack_plan
from veilgrid.study.attacks.sealed_adversaries import play
from veilgrid.study.attacks.setting import AttackOutcome

SCENARIO = small(2)
DAY = SCENARIO.day()
GAS = 3


@pytest.fixture(scope="module")
def honest() -> DayPlan:
    return plan_day(DAY, "sealed", None, None, SeededRandomness(1))


def test_a_dishonest_site_is_named_and_worse_off(honest: DayPlan) -> None:
    found = attack_plan(honest, "dishonest-site", SeededRandomness(2), GAS)
    assert found.outcome is AttackOutcome.CONTAINED
    assert found.culprit == found.site == "c"
    assert found.attacker_gain < 0.0


def test_a_stalling_site_is_named_and_the_day_is_planned_without_it(honest: DayPlan) -> None:
    result = attack_plan(honest, "stalling-site", SeededRandomness(2), GAS)
    assert (result.outcome, result.culprit) == (AttackOutcome.CONTAINED, "c")
    assert result.attacker_gain < 0.0


def test_stalling_is_prevented_without_iterations_and_rejected_where_not_implemented() -> None:
    result = attack(DAY, "stalling-site", "central", SeededRandomness(2))
    assert (result.outcome, result.culprit) == (AttackOutcome.PREVENTED, None)
    with pytest.raises(InputError, match="not implemented against masked"):
        attack(DAY, "stalling-site", "masked", SeededRandomness(2))


def test_a_party_that_changes_what_it_says_is_replaced_without_being_named(honest: DayPlan) -> None:
    found = attack_plan(honest, "colluding-dispatcher", SeededRandomness(2))
    assert found.outcome is AttackOutcome.CONTAINED
    assert found.culprit is None
    assert abs(found.cost_change_percent) < 1e-3


@pytest.mark.parametrize(("parties", "outcome"), [(3, "stalled"), (4, "contained"), (5, "stalled")])
def test_only_four_parties_outlast_a_corrupt_one(
    honest: DayPlan, parties: int, outcome: str
) -> None:
    result = attack_plan(honest, "corrupt-party", SeededRandomness(2), party_count=parties)
    assert (result.outcome, result.culprit) == (outcome, None)
    assert ("suspects" in result.why) == (parties != 4)


def test_a_refusing_site_is_named_and_the_others_plan_on(honest: DayPlan) -> None:
    found = attack_plan(honest, "refusing-site", SeededRandomness(2), GAS)
    assert found.outcome is AttackOutcome.CONTAINED
    assert found.culprit == "c"
    assert found.cost_change_percent > 0.0


@pytest.mark.parametrize(("task", "place"), [(0, 4), (2, 3), (4, 5)])
def test_a_wrong_share_in_any_task_aborts_with_its_party_as_a_suspect(
    task: int, place: int
) -> None:
    """Bids, an answer, a later state: nothing opens that a corrupt party could have bent."""
    limits = Limits.of(DAY.network)
    deviant = (NodeId("party-3"), task, place)
    ended = play(DAY, limits, SeededRandomness(5), deviant=deviant)
    assert ended.coordination is None
    assert (ended.culprits, "party-3" in ended.reason) == ((), True)


NARROW = small(2, rating=0.25).day()
OIL = 4
"""Without its choice nothing keeps the rating of the first branch of NARROW."""


@pytest.fixture(scope="module")
def narrow() -> DayPlan:
    return replace(plan_day(NARROW, "exchange"), scheme="sealed")  # The same, in less time.


@pytest.mark.parametrize(
    ("case", "outcome"),
    [("dishonest-site", AttackOutcome.CONTAINED), ("refusing-site", AttackOutcome.STALLED)],
)
def test_a_day_that_needs_the_attacker_is_told_with_bus_and_interval(
    narrow: DayPlan, case: str, outcome: AttackOutcome
) -> None:
    """Who lies for money gets none; who refuses leaves all alone, as it can under any scheme."""
    found = attack_plan(narrow, case, SeededRandomness(2), OIL)
    assert found.outcome is outcome
    assert found.culprit == found.site == "d"
    assert {(one.limit, one.bus) for one in found.obstacles} == {("rating", "a")}
    assert f"interval {found.obstacles[0].interval}" in found.why
    settlement = narrow.settlement
    assert settlement is not None
    account = settlement.accounts[OIL]
    assert found.attacker_gain == pytest.approx((account.cost - account.cost_alone) / 1e6)
    base = narrow.cost or 1.0
    change = 100.0 * (narrow.cost_alone - base) / abs(base)
    assert found.cost_change_percent == pytest.approx(change)
