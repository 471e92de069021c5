"""A masked day of the whole system ends right in any weather, beside liars, after crashes."""

from typing import Any

import msgspec
import pytest

from tests.support.small_day import small_day, small_scenario
from veilgrid.coordination.baselines import central
from veilgrid.errors import ConfigError
from veilgrid.grid.lindistflow import Limits
from veilgrid.ledger.day.client import client_of
from veilgrid.machine import NodeId
from veilgrid.masked.messages import CHEAPEST, MESSAGES, DayResult, MaskSeed, StepEnded
from veilgrid.masked.scheme import plan_masked
from veilgrid.runtime.in_memory import InMemory
from veilgrid.runtime.simulator import Violation
from veilgrid.runtime.simulator.world import MILLISECOND_NS, World
from veilgrid.secret import SeededRandomness
from veilgrid.study.simulation.day import (
    STEP_MAX,
    MaskSeeds,
    MoneyAndPower,
    agreement_for,
    day_builds,
    result_of,
    simulate_day,
)
from veilgrid.study.simulation.faults import Crash, Faults, Liar, WeatherFaults, check_faults

DAY = small_day()
STORM = WeatherFaults(
    loss=0.03, repeat=0.03, reorder=0.03, partition=0.1, crash=0.002, clock_skew=0.1
)
NODES = ("operator", "validator-1", "worker-1", "site-1")


def optimum() -> float:
    return DAY.cost(central(DAY, Limits.of(DAY.network)).setpoints)


def test_a_calm_day_costs_what_the_optimum_costs() -> None:
    """A ledger that changes the plan would make somebody pay for being verified."""
    found = simulate_day(DAY, 1, Faults())
    assert found.outcome == "converged"
    assert found.violations == ()
    assert found.result is not None
    assert found.result.is_ac_passed
    assert found.result.cost == pytest.approx(optimum(), rel=2e-4)
    assert sum(amount for _, amount in found.result.payments) == 0


def test_a_deployment_takes_the_iterations_of_run() -> None:
    """What its processes are told is packed, and its sites are spread over several."""
    plan = plan_masked(DAY, Limits.of(DAY.network), SeededRandomness(1)).coordination
    builds = day_builds(DAY, agreement_for(DAY, Faults()), 1, Faults())
    memory = InMemory({name: build([]) for name, build in builds.items()})
    said = memory.outcomes[NodeId("operator")]
    memory.run_until(lambda: bool(said) and isinstance(said[-1], DayResult), STEP_MAX)
    *steps, result = said
    moved = [one.dual for one in steps if isinstance(one, StepEnded) and one.kind != CHEAPEST]
    assert plan.warm.powers.any()
    assert result.status == "converged"
    assert moved == pytest.approx([entry.dual for entry in plan.history], rel=1e-3)


def test_a_day_that_the_tariff_solves_is_settled_after_its_first_answers() -> None:
    day = small_scenario().day()
    found = simulate_day(day, 1, Faults())
    assert (found.outcome, found.violations) == ("converged", ())
    assert found.result is not None
    assert (found.result.iterations, found.result.steps) == (1, 2)
    best = day.cost(central(day, Limits.of(day.network)).setpoints)
    assert found.result.cost == pytest.approx(best, rel=2e-4)


@pytest.mark.parametrize("seed", [0, *(pytest.param(s, marks=pytest.mark.slow) for s in (1, 37))])
def test_a_day_ends_the_same_in_a_storm(seed: int) -> None:
    """Crashes of any process, at any write, must not change who pays what."""
    crashes = tuple(Crash(node=node, at_step=3 + k) for k, node in enumerate(NODES))
    found = simulate_day(DAY, seed, Faults(weather=STORM, crash=crashes))
    assert (found.outcome, found.violations) == ("converged", ())
    assert found.crash_count >= len(NODES)
    assert found.result is not None
    assert found.result.cost == pytest.approx(optimum(), rel=2e-4)


@pytest.mark.parametrize("roles", [("validator",), ("site",), ("validator", "operator")])
def test_who_forgets_the_last_steps_before_it_is_judged_fetches_them(
    roles: tuple[str, ...],
) -> None:
    """Two of four validators that vote no for lack of data would end no day at all."""
    names = [NodeId(f"{roles[0]}-{k}") for k in (1, 2)] + [NodeId(role) for role in roles[1:]]
    seed, faults = 1, Faults()
    agreement = agreement_for(DAY, faults)
    world = World(day_builds(DAY, agreement, seed, faults), seed, messages=MESSAGES)

    def is_over(world: World) -> bool:
        operator: Any = world.machine(NodeId("operator"))
        if not world.crash_count and operator.session and operator.session.status == "converged":
            for name in names:
                world.crash(name, 500 * MILLISECOND_NS)
        return result_of(world, agreement) is not None

    # How many iterations a day takes differs with how a machine rounds: 6 here, 13 there.
    assert world.run(STEP_MAX, is_over)
    result = result_of(world, agreement)
    assert world.crash_count == len(names)
    assert result is not None
    assert result.status == "converged"
    assert result.cost == pytest.approx(optimum(), rel=2e-4)
    MoneyAndPower(DAY, agreement, [client_of(bus) for bus in agreement.buses]).finished(world)


SLOW = pytest.mark.slow
LATER = [pytest.param(kind, marks=SLOW) for kind in ("infeasible", "suboptimal", "unsigned")]


@pytest.mark.parametrize("kind", ["stale", "silent", *LATER])
def test_a_dishonest_worker_is_replaced(kind: str) -> None:
    """What it claims is recomputed, so it can cost time and nothing else."""
    found = simulate_day(DAY, 3, Faults(liar=(Liar(node="worker-1", kind=kind),)))
    assert (found.outcome, found.violations) == ("converged", ())
    assert found.result is not None
    assert found.result.cost == pytest.approx(optimum(), rel=2e-4)
    why = "late" if kind == "silent" else "wrong"
    assert f"worker-1 {why}" in found.result.dropped_workers


@pytest.mark.parametrize("kind", ["wrong-verdicts", "twins", pytest.param("silent", marks=SLOW)])
def test_one_dishonest_validator_changes_nothing(kind: str) -> None:
    """f of 3f + 1 may lie."""
    found = simulate_day(DAY, 4, Faults(liar=(Liar(node="validator-1", kind=kind),)))
    assert (found.outcome, found.violations) == ("converged", ())
    assert found.result is not None
    assert found.result.cost == pytest.approx(optimum(), rel=2e-4)


@pytest.mark.parametrize(
    "kind", ["falsifying", *(pytest.param(k, marks=SLOW) for k in ("silent", "no-bid"))]
)
def test_a_site_that_does_not_cooperate_is_excluded_and_the_rest_balances(kind: str) -> None:
    """It counts at its forecast; the others neither wait for it nor pay for it."""
    found = simulate_day(DAY, 5, Faults(liar=(Liar(node="site:b", kind=kind, since=3),)))
    assert (found.outcome, found.violations) == ("converged", ())
    assert found.result is not None
    assert found.result.excluded == ("b",)
    assert sum(amount for _, amount in found.result.payments) == 0


def test_the_same_seed_takes_the_same_steps() -> None:
    """Otherwise a red seed could not be looked at twice."""
    faults = Faults(weather=STORM)
    digests = [simulate_day(DAY, seed, faults, step_max=4000).digest for seed in (8, 8, 9)]
    assert digests[0] == digests[1] != digests[2]


def test_two_crashed_validators_stop_the_day() -> None:
    """With a quorum missing nothing may be settled: a checker that cannot see it is decoration."""
    liars = tuple(Liar(node=f"validator-{k}", kind="silent", since=2) for k in (1, 2))
    found = simulate_day(DAY, 6, Faults(liar=liars), step_max=15_000)
    assert found.outcome == "stalled"


def test_a_mask_seed_on_the_wire_is_seen() -> None:
    """The checker of secrets must be able to fail."""
    seeds = MaskSeeds()
    seeds.persisted(NodeId("site-1"), MaskSeed("site:a", b"s" * 32))
    frame = msgspec.msgpack.encode(MaskSeed("site:a", b"s" * 32))
    with pytest.raises(Violation, match="site:a"):
        seeds.sent(NodeId("site-1"), NodeId("worker-1"), None, frame)


def test_every_wrong_fault_is_named_at_once() -> None:
    """Whoever writes the file corrects it in one go."""
    faults = Faults(
        validators=5,
        weather=WeatherFaults(loss=2.0),
        crash=(Crash(node="nobody", at_step=0),),
        liar=(Liar(node="worker-1", kind="twins"), Liar(node="site:zz", kind="silent")),
    )
    with pytest.raises(ConfigError) as caught:
        check_faults(faults, NODES, ("a", "b"), "faults.toml")
    text = str(caught.value)
    for part in ("validators", "loss", "nobody", "at_step", "twins", "site:zz"):
        assert part in text
