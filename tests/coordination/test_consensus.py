"""Consensus ADMM reaches the optimum, and does not verify the messages of neighbours."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from veilgrid.coordination.baselines import plan_central
from veilgrid.coordination.neighbour.consensus import ConsensusAdmm
from veilgrid.coordination.neighbour.scheme import ConsensusSettings, EdgeCopies, plan_neighbour
from veilgrid.coordination.outcome import Interrupted, Progress, RunStatus
from veilgrid.errors import InvariantError
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.scenario.scenario import Scenario

YINGKOU = Path(__file__).parents[3] / "shared" / "scenarios" / "yingkou-2023-11-09"
FAST = ConsensusSettings(penalty_growth=1.15, memory=30, iteration_count_max=400)
SMALL = ConsensusSettings(penalty_p=1e3, penalty_q=1e3, penalty_u=1e3, memory=20)
"""Settings for loads of about 10 kW. The published penalties suit loads of about 100 kW."""


def six_bus(voltage_min: float | None = None) -> tuple[Day, Limits]:
    """Six buses, every kind of device, with or without a voltage limit."""
    scenario = Scenario.read(Path(__file__).parents[2] / "scenarios" / "six-bus")
    network = replace(scenario.network, voltage_min_pu=voltage_min, voltage_max_pu=None)
    day = replace(scenario, network=network).day()
    return day, Limits.of(network)


def test_edge_by_edge_averaging_reaches_the_optimum() -> None:
    """Consensus ADMM with acceleration converges to the central optimum."""
    day, limits = six_bus()
    outcome = plan_neighbour(day, limits, SMALL)
    optimum = day.cost(plan_central(day, limits).setpoints)
    assert outcome.status is RunStatus.CONVERGED
    assert day.cost(outcome.setpoints) == pytest.approx(optimum, rel=1e-3)
    assert outcome.history[-1].primal <= SMALL.tolerance
    assert outcome.byte_count > outcome.message_count == 4 * 5 * outcome.iteration_count


def hourly(scenario: Scenario) -> Scenario:
    """Keep every fourth interval, to reduce the work to a quarter."""
    devices = tuple(
        replace(device, available_mw=device.available_mw[::4])
        if hasattr(device, "available_mw")
        else device
        for device in scenario.devices
    )
    return replace(
        scenario,
        horizon=replace(scenario.horizon, interval_minutes=60, interval_count=24),
        devices=devices,
        load_p_mw=scenario.load_p_mw[:, ::4],
        load_q_mvar=scenario.load_q_mvar[:, ::4],
        buy=scenario.buy[::4],
        sell=scenario.sell[::4],
    )


def test_the_published_feeder_converges_with_penalty_growth_and_acceleration() -> None:
    """Yingkou has 60 buses and depth 23. The paper needs 654 iterations, and this at most 350."""
    if not YINGKOU.is_dir():
        pytest.skip(f"{YINGKOU} is not there: its publisher gave no licence to ship it")
    scenario = hourly(Scenario.read(YINGKOU))
    day, limits = scenario.day(), Limits.of(scenario.network)
    outcome = plan_neighbour(day, limits, FAST)
    assert outcome.status is RunStatus.CONVERGED
    assert outcome.iteration_count <= 350
    optimum = day.cost(plan_central(day, limits).setpoints)
    assert day.cost(outcome.setpoints) == pytest.approx(optimum, rel=1e-5)


def test_averages_are_means_and_multipliers_of_both_ends_cancel() -> None:
    day, limits = six_bus()
    neighbours = ConsensusAdmm(day, limits, ConsensusSettings())
    iterate = neighbours.flat_start()
    for _ in range(3):
        step = neighbours.step(iterate)
        assert step is not None
        np.testing.assert_allclose(step.next_iterate.average, step.copies.mean(axis=1), atol=1e-12)
        np.testing.assert_allclose(step.next_iterate.multiplier.sum(axis=1), 0.0, atol=1e-9)
        moved = step.next_iterate.multiplier[:, 0] - iterate.multiplier[:, 0]
        penalty = neighbours.constants.penalty[:, :, np.newaxis]
        np.testing.assert_allclose(moved, penalty * (step.copies[:, 0] - step.next_iterate.average))
        iterate = neighbours.advance(iterate, step)


def test_information_travels_one_hop_per_iteration() -> None:
    """A leaf's message affects only its parent in the next iteration."""
    day, limits = six_bus()
    honest = ConsensusAdmm(day, limits, ConsensusSettings())
    edge = int(np.argmax(honest.edges.depth))
    leaf, parent = int(honest.edges.child[edge]), int(honest.edges.parent[edge])
    tampered = ConsensusAdmm(
        day,
        limits,
        ConsensusSettings(),
        tamper={leaf: lambda copies: copies._replace(to_parent=copies.to_parent + 0.1)},
    )
    tampered_step, honest_step = (
        tampered.step(tampered.flat_start()),
        honest.step(honest.flat_start()),
    )
    assert tampered_step is not None
    assert honest_step is not None
    differs = (
        np.abs(tampered_step.next_iterate.average - honest_step.next_iterate.average).max(
            axis=(1, 2)
        )
        > 0.0
    )
    assert np.flatnonzero(differs).tolist() == [edge]
    tampered_step, honest_step = (
        tampered.step(tampered_step.next_iterate),
        honest.step(honest_step.next_iterate),
    )
    assert tampered_step is not None
    assert honest_step is not None
    near = {int(e) for e in np.flatnonzero(honest.edges.child == parent)} | {
        int(e) for e in np.flatnonzero(honest.edges.parent == parent)
    }
    differs = (
        np.abs(tampered_step.next_iterate.average - honest_step.next_iterate.average).max(
            axis=(1, 2)
        )
        > 1e-12
    )
    assert set(np.flatnonzero(differs).tolist()) <= near


def test_a_site_that_understates_its_demand_is_not_detected() -> None:
    """Attack (a): the site reports 10 kW less than it draws, and the run still converges."""
    day, limits = six_bus()
    edges = ConsensusAdmm(day, limits, SMALL).edges
    edge = int(np.argmax(edges.depth))
    leaf = int(edges.child[edge])

    def understate(copies: EdgeCopies) -> EdgeCopies:
        understated = copies.to_parent.copy()
        understated[0] -= 0.01
        return copies._replace(to_parent=understated)

    outcome = plan_neighbour(day, limits, SMALL, tamper={leaf: understate})
    assert outcome.status is RunStatus.CONVERGED
    actual = day.demands(outcome.setpoints)[0][leaf]
    agreed = outcome.warm.average[edge, 0]
    np.testing.assert_allclose(actual - agreed, 0.01, atol=2.0 * SMALL.tolerance)


def test_a_silent_site_stops_everybody() -> None:
    """Attack (c): without one site's copies, the iteration cannot continue."""
    day, limits = six_bus()
    outcome = plan_neighbour(
        day, limits, FAST, tamper={3: lambda copies: copies if copies.iteration < 5 else None}
    )
    assert outcome.status is RunStatus.ABORTED
    assert outcome.iteration_count == 4
    never = plan_neighbour(day, limits, FAST, tamper={3: lambda _: None})
    assert never.status is RunStatus.ABORTED
    assert never.iteration_count == 0


def test_tampering_is_rejected_in_the_default_form() -> None:
    day, limits = six_bus()
    with pytest.raises(InvariantError, match="only consensus ADMM supports"):
        plan_neighbour(day, limits, tamper={3: lambda copies: copies})


def test_an_interrupted_run_returns_its_last_iterate() -> None:
    day, limits = six_bus()

    def stop(entry: Progress) -> None:
        if entry.iteration == 7:
            raise Interrupted

    outcome = plan_neighbour(day, limits, FAST, progress=stop)
    assert outcome.status is RunStatus.ABORTED
    assert outcome.iteration_count == 7
    assert len(outcome.setpoints) == len(day.sites)


def test_the_iteration_limit_is_reported() -> None:
    day, limits = six_bus(0.95)
    outcome = plan_neighbour(day, limits, ConsensusSettings(iteration_count_max=5))
    assert outcome.status is RunStatus.ITERATION_LIMIT
    assert outcome.iteration_count == 5
