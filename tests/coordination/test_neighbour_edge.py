"""Neighbours in the published form reach the optimum, and believe whatever they are told."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from veilgrid.coordination.baselines import central
from veilgrid.coordination.neighbour.consensus import EdgeNeighbours
from veilgrid.coordination.neighbour.scheme import EdgeCopies, EdgeSettings, plan_neighbour
from veilgrid.coordination.outcome import Interrupted, Progress, RunStatus
from veilgrid.errors import InvariantError
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.scenario.scenario import Scenario

YINGKOU = Path(__file__).parents[3] / "shared" / "scenarios" / "yingkou-2023-11-09"
FAST = EdgeSettings(growth=1.15, memory=30, iteration_count_max=400)
SMALL = EdgeSettings(penalty_p=1e3, penalty_q=1e3, penalty_u=1e3, memory=20)
"""For loads of some 10 kW; the published penalties are made for some 100 kW."""


def six_bus(voltage_min: float | None = None) -> tuple[Day, Limits]:
    """Six buses, every kind of device, with or without a voltage limit."""
    scenario = Scenario.read(Path(__file__).parents[2] / "scenarios" / "six-bus")
    network = replace(scenario.network, voltage_min_pu=voltage_min, voltage_max_pu=None)
    day = replace(scenario, network=network).day()
    return day, Limits.of(network)


def test_edge_by_edge_averaging_reaches_the_optimum() -> None:
    """The published form, with penalties by depth and mixing, ends at the central optimum."""
    day, limits = six_bus()
    outcome = plan_neighbour(day, limits, SMALL)
    optimum = day.cost(central(day, limits).setpoints)
    assert outcome.status is RunStatus.CONVERGED
    assert day.cost(outcome.setpoints) == pytest.approx(optimum, rel=1e-3)
    assert outcome.history[-1].primal <= SMALL.tolerance
    assert outcome.byte_count > outcome.message_count == 4 * 5 * outcome.iteration_count


def hourly(scenario: Scenario) -> Scenario:
    """Every fourth interval only: a quarter of the work."""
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


def test_a_published_feeder_is_planned_with_the_levers() -> None:
    """Yingkou, 60 buses, 23 hops deep, hour by hour: published 654 iterations a day, here < 350."""
    if not YINGKOU.is_dir():
        pytest.skip(f"{YINGKOU} is not there: its publisher gave no licence to ship it")
    scenario = hourly(Scenario.read(YINGKOU))
    day, limits = scenario.day(), Limits.of(scenario.network)
    outcome = plan_neighbour(day, limits, FAST)
    assert outcome.status is RunStatus.CONVERGED
    assert outcome.iteration_count <= 350
    optimum = day.cost(central(day, limits).setpoints)
    assert day.cost(outcome.setpoints) == pytest.approx(optimum, rel=1e-5)


def test_averages_are_means_and_multipliers_of_both_ends_cancel() -> None:
    day, limits = six_bus()
    neighbours = EdgeNeighbours(day, limits, EdgeSettings())
    at = neighbours.open()
    for _ in range(3):
        done = neighbours.step(at)
        assert done is not None
        np.testing.assert_allclose(done.after.average, done.copies.mean(axis=1), atol=1e-12)
        np.testing.assert_allclose(done.after.multiplier.sum(axis=1), 0.0, atol=1e-9)
        moved = done.after.multiplier[:, 0] - at.multiplier[:, 0]
        penalty = neighbours.agreement.penalty[:, :, np.newaxis]
        np.testing.assert_allclose(moved, penalty * (done.copies[:, 0] - done.after.average))
        at = neighbours.advance(at, done)


def test_news_travel_one_hop_an_iteration() -> None:
    """What a leaf says reaches its parent in the next iteration, and nobody further away."""
    day, limits = six_bus()
    told = EdgeNeighbours(day, limits, EdgeSettings())
    edge = int(np.argmax(told.edges.depth))
    leaf, parent = int(told.edges.child[edge]), int(told.edges.parent[edge])
    liar = EdgeNeighbours(
        day, limits, EdgeSettings(), tamper={leaf: lambda said: said._replace(own=said.own + 0.1)}
    )
    one, two = liar.step(liar.open()), told.step(told.open())
    assert one is not None
    assert two is not None
    differs = np.abs(one.after.average - two.after.average).max(axis=(1, 2)) > 0.0
    assert np.flatnonzero(differs).tolist() == [edge]
    one, two = liar.step(one.after), told.step(two.after)
    assert one is not None
    assert two is not None
    near = {int(e) for e in np.flatnonzero(told.edges.child == parent)} | {
        int(e) for e in np.flatnonzero(told.edges.parent == parent)
    }
    differs = np.abs(one.after.average - two.after.average).max(axis=(1, 2)) > 1e-12
    assert set(np.flatnonzero(differs).tolist()) <= near


def test_a_liar_is_believed_and_takes_what_the_others_did_not_agree_to() -> None:
    """Attack (a): the site says 10 kW less than it draws; everybody agrees, the flows do not."""
    day, limits = six_bus()
    edges = EdgeNeighbours(day, limits, SMALL).edges
    edge = int(np.argmax(edges.depth))
    leaf = int(edges.child[edge])

    def shy(said: EdgeCopies) -> EdgeCopies:
        own = said.own.copy()
        own[0] -= 0.01
        return said._replace(own=own)

    outcome = plan_neighbour(day, limits, SMALL, tamper={leaf: shy})
    assert outcome.status is RunStatus.CONVERGED
    drawn = day.demands(outcome.setpoints)[0][leaf]
    agreed = outcome.warm.average[edge, 0]
    np.testing.assert_allclose(drawn - agreed, 0.01, atol=2.0 * SMALL.tolerance)


def test_a_silent_site_stops_everybody() -> None:
    """Attack (c): without one site's copies nobody can go on, and nothing is planned further."""
    day, limits = six_bus()
    outcome = plan_neighbour(
        day, limits, FAST, tamper={3: lambda said: said if said.iteration < 5 else None}
    )
    assert outcome.status is RunStatus.ABORTED
    assert outcome.iteration_count == 4
    never = plan_neighbour(day, limits, FAST, tamper={3: lambda _: None})
    assert never.status is RunStatus.ABORTED
    assert never.iteration_count == 0


def test_tampering_is_refused_in_the_default_form() -> None:
    day, limits = six_bus()
    with pytest.raises(InvariantError, match="published form"):
        plan_neighbour(day, limits, tamper={3: lambda said: said})


def test_an_interrupted_run_keeps_what_it_reached() -> None:
    day, limits = six_bus()

    def stop(entry: Progress) -> None:
        if entry.iteration == 7:
            raise Interrupted

    outcome = plan_neighbour(day, limits, FAST, progress=stop)
    assert outcome.status is RunStatus.ABORTED
    assert outcome.iteration_count == 7
    assert len(outcome.setpoints) == len(day.sites)


def test_the_iteration_limit_is_said() -> None:
    day, limits = six_bus(0.95)
    outcome = plan_neighbour(day, limits, EdgeSettings(iteration_count_max=5))
    assert outcome.status is RunStatus.ITERATION_LIMIT
    assert outcome.iteration_count == 5
