"""The scheme ``neighbour`` reaches the central optimum, regardless of order and units."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from scipy import optimize

from tests.support.strategies import scenarios
from tests.support.sweep_size import sweep_size
from veilgrid.coordination.baselines import plan_central
from veilgrid.coordination.neighbour.local_problem import minimise_over_polygon, polygon_normals
from veilgrid.coordination.neighbour.scheme import NeighbourSettings, plan_neighbour
from veilgrid.coordination.outcome import Progress, RunStatus
from veilgrid.coordination.public.float_bytes import decode_checked_doubles
from veilgrid.errors import InputError
from veilgrid.grid.devices import Battery
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import BusId
from veilgrid.scenario.scenario import Scenario

YINGKOU = Path(__file__).parents[3] / "shared" / "scenarios"
OPTIMA = {"06": 39593.86, "07": 44202.52, "08": 44781.68, "09": 39014.01}


def yingkou(day: str) -> Scenario:
    folder = YINGKOU / f"yingkou-2023-11-{day}"
    if not folder.is_dir():
        pytest.skip(f"{folder} is not there: its publisher gave no licence to ship it")
    return Scenario.read(folder)


def bundled(name: str) -> Scenario:
    return Scenario.read(Path(__file__).parents[2] / "scenarios" / name)


def sunny(scenario: Scenario, factor: float) -> Scenario:
    """Scale up the forecasts, so that the feeder exports and prices lie between the tariffs."""
    devices = tuple(
        replace(device, available_mw=device.available_mw * factor)
        if hasattr(device, "available_mw")
        else device
        for device in scenario.devices
    )
    return replace(scenario, devices=devices)


def tightened(scenario: Scenario, impedance: float, low: float, high: float) -> Scenario:
    branches = tuple(
        replace(
            branch,
            resistance_pu=branch.resistance_pu * impedance,
            reactance_pu=branch.reactance_pu * impedance,
        )
        for branch in scenario.network.branches
    )
    network = replace(scenario.network, branches=branches, voltage_min_pu=low, voltage_max_pu=high)
    return replace(scenario, network=network)


def gap(scenario: Scenario, **options: float) -> tuple[float, int]:
    """Return the relative optimality gap and the iteration count, after checking the limits."""
    day, limits = scenario.day(), Limits.of(scenario.network)
    best = plan_central(day, limits)
    outcome = plan_neighbour(day, limits, NeighbourSettings(**options))
    assert outcome.status is RunStatus.CONVERGED
    assert limits.excess(day.flows(outcome.setpoints)).max() <= 1e-6
    optimum = day.cost(best.setpoints)
    unit = max(abs(optimum), float(np.abs(day.buy).max()))
    return (day.cost(outcome.setpoints) - optimum) / unit, outcome.iteration_count


@pytest.mark.parametrize("day", sorted(OPTIMA))
def test_published_days_are_planned_at_the_optimum(day: str) -> None:
    scenario = yingkou(day)
    model, limits = scenario.day(), Limits.of(scenario.network)
    outcome = plan_neighbour(model, limits)
    assert outcome.status is RunStatus.CONVERGED
    assert outcome.iteration_count <= 250
    assert outcome.history[-1].primal <= 1e-3
    assert model.cost(outcome.setpoints) == pytest.approx(OPTIMA[day], rel=2e-6)
    np.testing.assert_allclose(outcome.price_p, np.tile(model.buy, (60, 1)), atol=0.05)


def test_binding_voltage_limits_are_met_at_the_optimum() -> None:
    scenario = tightened(yingkou("09"), 3.0, 0.94, 1.05)
    above, iterations = gap(scenario)
    assert abs(above) <= 1e-4
    assert iterations <= 60
    above, iterations = gap(scenario, gap_max=1e-5)
    assert abs(above) <= 2e-5
    assert iterations <= 100


def test_binding_ratings_are_met_at_the_optimum() -> None:
    scenario = yingkou("09")
    branches = tuple(
        replace(branch, rating_mva=3.3 if branch.parent in ("0", "4") else np.inf)
        for branch in scenario.network.branches
    )
    scenario = replace(scenario, network=replace(scenario.network, branches=branches))
    above, iterations = gap(scenario, gap_max=1e-5)
    assert abs(above) <= 2e-5
    assert iterations <= 80


def test_export_and_curtailment_are_found() -> None:
    above, iterations = gap(sunny(yingkou("09"), 5.0))
    assert abs(above) <= 2e-5
    assert iterations <= 60


@pytest.mark.parametrize(("factor", "base"), [(7.3, 1.0), (1.0, 10.0)])
def test_convergence_does_not_depend_on_units(factor: float, base: float) -> None:
    """Penalties and tolerances follow the day's own price and power."""
    plain = tightened(yingkou("09"), 3.0, 0.94, 1.05)
    ratio = base / plain.network.base_mva
    branches = tuple(
        replace(
            branch,
            resistance_pu=branch.resistance_pu * ratio,
            reactance_pu=branch.reactance_pu * ratio,
            charging_pu=branch.charging_pu / ratio,
        )
        for branch in plain.network.branches
    )
    devices = tuple(
        replace(
            device,
            cost_linear=device.cost_linear * factor,
            cost_quadratic=device.cost_quadratic * factor,
        )
        if hasattr(device, "cost_linear")
        else device
        for device in plain.devices
    )
    other = replace(
        plain,
        network=replace(plain.network, branches=branches, base_mva=base),
        devices=devices,
        buy=plain.buy * factor,
        sell=plain.sell * factor,
    )
    first, second = (plan_neighbour(s.day(), Limits.of(s.network)) for s in (plain, other))
    assert first.status is second.status is RunStatus.CONVERGED
    assert abs(first.iteration_count - second.iteration_count) <= 5
    assert second.history[-1].cost == pytest.approx(factor * first.history[-1].cost, rel=1e-4)


def test_order_of_buses_does_not_matter() -> None:
    scenario = bundled("six-bus")
    count = len(scenario.network.buses)
    order = np.random.default_rng(3).permutation(count)
    shuffled = replace(
        scenario,
        network=replace(
            scenario.network,
            buses=tuple(scenario.network.buses[k] for k in order),
            branches=scenario.network.branches[::-1],
        ),
        load_p_mw=scenario.load_p_mw[order],
        load_q_mvar=scenario.load_q_mvar[order],
    )
    first, second = (plan_neighbour(s.day(), Limits.of(s.network)) for s in (scenario, shuffled))
    assert first.status is second.status is RunStatus.CONVERGED
    assert second.history[-1].cost == pytest.approx(first.history[-1].cost, rel=1e-4)


def test_prices_are_those_of_the_optimum() -> None:
    """Payments between neighbours are computed from these prices."""
    scenario = tightened(yingkou("09"), 3.0, 0.94, 1.05)
    day, limits = scenario.day(), Limits.of(scenario.network)
    outcome = plan_neighbour(day, limits, NeighbourSettings(gap_max=1e-7))
    best = plan_central(day, limits)
    np.testing.assert_allclose(outcome.price_p, best.price_p, atol=0.01 * float(day.buy.max()))
    np.testing.assert_allclose(outcome.price_q, best.price_q, atol=0.01 * float(day.buy.max()))


def test_a_warm_start_does_no_harm() -> None:
    scenario = tightened(yingkou("09"), 3.0, 0.94, 1.05)
    day, limits = scenario.day(), Limits.of(scenario.network)
    first = plan_neighbour(day, limits)
    second = plan_neighbour(day, limits, start=first.warm)
    assert second.status is RunStatus.CONVERGED
    assert second.iteration_count <= first.iteration_count + 5


@given(scenario=scenarios(has_limits=True))
@settings(max_examples=sweep_size(10, 25), deadline=None, suppress_health_check=list(HealthCheck))
def test_a_converged_plan_is_optimal(scenario: Scenario) -> None:
    """The cost equals the central optimum for all device kinds, limits and base powers.

    Some days reach the iteration limit, which the status must then report.
    """
    day, limits = scenario.day(), Limits.of(scenario.network)
    best = plan_central(day, limits)
    if best.status is not RunStatus.CONVERGED:
        return
    settings = NeighbourSettings(deviation_max=1e-4, iteration_count_max=300)
    outcome = plan_neighbour(day, limits, settings)
    if outcome.status is RunStatus.ITERATION_LIMIT:
        assert outcome.iteration_count == 300
        return
    assert outcome.status is RunStatus.CONVERGED
    optimum = day.cost(best.setpoints)
    size = float(np.abs(day.buy).sum() * max(s.load_p.max() for s in day.sites))
    assert abs(day.cost(outcome.setpoints) - optimum) <= 1e-3 * max(abs(optimum), size, 1e-6)
    if not limits.are_absent:
        assert limits.excess(day.flows(outcome.setpoints)).max() <= 1e-6


def test_a_load_behind_too_small_a_branch_is_infeasible() -> None:
    scenario = bundled("six-bus")
    names = [bus.name for bus in scenario.network.buses]
    bus = names.index(BusId("depot"))
    branches = tuple(
        replace(branch, rating_mva=1e-3) if branch.child == "depot" else branch
        for branch in scenario.network.branches
    )
    load = scenario.load_p_mw.copy()
    load[bus] = 0.1
    scenario = replace(
        scenario,
        devices=tuple(device for device in scenario.devices if device.bus != "depot"),
        network=replace(scenario.network, branches=branches),
        load_p_mw=load,
    )
    limits = Limits.of(scenario.network)
    outcome = plan_neighbour(scenario.day(), limits)
    assert outcome.status is RunStatus.INFEASIBLE
    assert {limits.describe(row) for row, _, _ in outcome.violations} == {("rating", bus)}


def test_an_infeasible_day_lists_its_violations_within_the_iteration_limit() -> None:
    scenario = tightened(yingkou("09"), 3.0, 0.96, 1.05)
    outcome = plan_neighbour(
        scenario.day(), Limits.of(scenario.network), NeighbourSettings(iteration_count_max=30)
    )
    assert outcome.status is RunStatus.INFEASIBLE
    assert outcome.violations
    assert outcome.iteration_count <= 30


def test_an_infeasible_site_is_named() -> None:
    scenario = bundled("six-bus")
    bus = scenario.network.buses[1].name
    broken = Battery(
        name="broken",
        bus=bus,
        charge_max_mw=0.01,
        discharge_max_mw=0.01,
        energy_max_mwh=10.0,
        energy_final_min_mwh=9.0,
    )
    scenario = replace(scenario, devices=(*scenario.devices, broken))
    with pytest.raises(InputError, match="broken"):
        plan_neighbour(scenario.day(), Limits.of(scenario.network))


def test_progress_is_reported_each_iteration() -> None:
    scenario = bundled("six-bus")
    seen: list[Progress] = []
    outcome = plan_neighbour(scenario.day(), Limits.of(scenario.network), progress=seen.append)
    assert tuple(seen) == outcome.history
    assert [entry.iteration for entry in seen] == list(range(1, len(seen) + 1))
    assert outcome.byte_count > 0


@given(
    seed=st.integers(0, 2**32 - 1),
    reach=st.floats(0.1, 2.0),
)
@settings(max_examples=sweep_size(10, 30), deadline=None)
def test_polygon_minimum_is_the_minimum(seed: int, reach: float) -> None:
    rng = np.random.default_rng(seed)
    root = rng.normal(size=(2, 2))
    hessian = root @ root.T + 0.1 * np.eye(2)
    linear = 3.0 * rng.normal(size=2)
    minimiser = minimise_over_polygon(hessian[np.newaxis], linear[:, np.newaxis], reach)[:, 0]
    sides = polygon_normals()
    assert (sides @ minimiser).max() <= reach + 1e-9

    def value(y: np.ndarray) -> float:
        return float(0.5 * y @ hessian @ y - linear @ y)

    oracle = optimize.minimize(
        value,
        np.zeros(2),
        jac=lambda y: hessian @ y - linear,
        constraints={"type": "ineq", "fun": lambda y: reach - sides @ y, "jac": lambda _: -sides},
        method="SLSQP",
    )
    assert value(minimiser) <= oracle.fun + 1e-6 * max(1.0, abs(oracle.fun))


@pytest.mark.parametrize("content", [b"", b"1234567", bytes(8 * 5), np.full(6, np.nan).tobytes()])
def test_arrays_of_the_wrong_size_or_value_are_rejected(content: bytes) -> None:
    assert decode_checked_doubles(content, 2, 3) is None
