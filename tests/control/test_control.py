"""Stability of the control loop, safety of envelopes, and the secure sums against cleartext."""

from dataclasses import replace
from functools import partial

import numpy as np
import pytest

from tests.support.recorded_days import community_tables, write_community
from veilgrid import open_scenario
from veilgrid.backtesting.operation import operate
from veilgrid.backtesting.planning import prepare_day, site_models
from veilgrid.control.envelope import (
    absence_margins,
    apply_margins,
    combine_errors,
    error_contribution,
    path_positions,
    site_envelope,
)
from veilgrid.control.policy import day_ahead_contribution, make_policy
from veilgrid.control.secure_envelopes import EnvelopeQuery, envelope_input, envelope_program
from veilgrid.control.secure_sums import (
    INPUT_SCALE,
    SecureAggregator,
    SumQuery,
    VectorMailbox,
    build_program,
    encode_input,
)
from veilgrid.control.sums import PATH_RESOLUTION, CleartextAggregator
from veilgrid.control.terms import site_terms
from veilgrid.forecast.history import open_history
from veilgrid.forecast.rolling import slice_scenario
from veilgrid.forecast.scenario_forecast import forecast_scenario
from veilgrid.grid.ac_power_flow import ac_flow, check_ac_limits
from veilgrid.grid.lindistflow import Limits
from veilgrid.mpc.field.fields import PRIME
from veilgrid.mpc.session.run_local import Committee, NamedProgram, secure_round

MEMBERS = (2, 3, 4, 5, 6)
MINUTES = 60


@pytest.fixture(scope="module")
def evening(tmp_path_factory):
    """Five homes on one-minute data, whose loads are constant but for a step at minute 20."""
    tables = community_tables(days=3, homes=5, minutes=1)
    tables["tariff"].iloc[:, 0] = 0.3
    tables["devices"].loc[tables["devices"]["kind"] == "battery", "energy_initial_kwh"] = 3.5
    start = 2 * 1440 + 21 * 60
    tables["load_p_kw"].iloc[start:] = 0.5
    tables["load_p_kw"].iloc[start + 20 :, 0] = 5.5
    folder = write_community(tmp_path_factory.mktemp("minutes") / "in", tables, minutes=1)
    recorded = open_history(folder).scenario
    outlook = forecast_scenario(recorded, start, start + 180)
    policies = prepare_day(outlook, MEMBERS, "exchange", CleartextAggregator(), None, 2).policies
    actual = slice_scenario(recorded, start, start + 180)
    return policies, site_models(actual, actual.day(), MEMBERS)


def net_kw(evening, aggregator, **options):
    policies, measured = evening
    setpoints = operate(policies, measured, MINUTES, aggregator, **options).setpoints
    return np.array([100 * measured[bus].net_demand(setpoints[bus])[0] for bus in MEMBERS])


@pytest.mark.parametrize(("steps", "delay"), [(1, 0), (6, 1), (1, 1), (1, 5)])
def test_late_sums_and_silent_sites_cause_no_oscillation(evening, steps, delay) -> None:
    net = net_kw(evening, CleartextAggregator(), steps_per_interval=steps, delay=delay, offline={6})
    exchange, late = net.sum(axis=0), delay / steps
    settled = np.delete(exchange, np.arange(20, 20 + int(np.ceil(late))))
    assert np.abs(settled).max() < 0.05
    # The step of 5 kW is visible for as long as the sums are late, and never overshoots.
    assert exchange.sum() == pytest.approx(5 * late, abs=0.1)
    assert np.abs(np.diff(exchange)).sum() <= 2 * 5 + 0.2
    # No battery oscillates against the others either.
    assert np.abs(np.diff(net)).sum(axis=1).max() <= 3 * 5


def test_without_sums_each_site_covers_its_own_load(evening) -> None:
    net = net_kw(evening, CleartextAggregator(min_group_size=6))
    np.testing.assert_allclose(net[1:], 0, atol=1e-9)
    np.testing.assert_allclose(net[0, 20:], 5.5 - 3)


@pytest.mark.parametrize("rating", [0.16, np.inf])
def test_the_ac_power_flow_is_safe_everywhere_within_the_envelopes(rating) -> None:
    network, random = open_scenario("street").network, np.random.default_rng(3)
    branches = tuple(replace(branch, rating_mva=rating) for branch in network.branches)
    network, count = replace(network, branches=branches), len(network.buses)
    paths = {}
    for bus in range(1, count):
        knots = np.cumsum(random.uniform(0, 0.1, (4, 20)), axis=0) * [[0], [0.02], [1], [1]]
        paths[bus] = np.stack([[knots, 0 * knots], [-knots, 0 * knots]])
    positions = path_positions(Limits.of(network), paths, CleartextAggregator())
    assert 1 < np.min(positions) <= np.max(positions) < 3  # The limits bind.
    envelopes = np.array([site_envelope(path, positions) for path in paths.values()])
    lower, upper = (np.vstack([np.zeros(20), envelopes[:, side]]) for side in (0, 1))
    for share in (0.0, 1.0, random.integers(0, 2, lower.shape)):
        assert check_ac_limits(network, lower + share * (upper - lower), 0 * lower).passed
    assert not check_ac_limits(network, 1.4 * lower, 0 * lower).passed


def test_secure_results_equal_the_cleartext_ones() -> None:
    random = np.random.default_rng(5)
    inputs = {bus: np.cumsum(random.uniform(0, 0.1, (2, 4, 5)), axis=1) for bus in (0, 2, 3)}
    weights, bounds = random.uniform(0, 1, (3, 4, 2)), np.tile([0.01, 0.3, 0.4, 0.5, 9.0], (3, 1))
    clear, secure = CleartextAggregator(), SecureAggregator((0, 1, 2, 3))  # Site 1 sends no input.
    np.testing.assert_allclose(secure.total(inputs), clear.total(inputs), atol=1e-6)
    deviations = secure.weighted_rms(inputs, weights), clear.weighted_rms(inputs, weights)
    np.testing.assert_allclose(*deviations, rtol=1e-3)
    positions = (
        secure.furthest_position(inputs, weights, bounds),
        clear.furthest_position(inputs, weights, bounds),
    )
    np.testing.assert_allclose(*positions, atol=1 / PATH_RESOLUTION)
    assert (positions[0][0], positions[0][-1]) == (-1, 3)


def test_the_parties_reveal_nothing_of_too_small_a_group() -> None:
    assert SecureAggregator((0, 1, 2)).total({0: np.ones(2), 2: np.ones(2)}) is None


def run_program(function, query, inputs: dict, length: int) -> dict:
    task = NamedProgram(function, query, lambda _: partial(VectorMailbox, length=length))
    return secure_round(Committee.fresh(3, 1, b"test", None), list(inputs), inputs, task).result


@pytest.mark.parametrize("lie", [1001, -1001, 2**100, PRIME // 2])
def test_a_site_beyond_its_bound_is_left_out_of_a_sum(lie: int) -> None:
    inputs = {"a": [1000, -1000], "b": [5, 7], "c": [-20, 1], "liar": [0, lie]}
    query = SumQuery(kind="total", shape=(2,), input_bounds=dict.fromkeys(inputs, 1000))
    result = run_program(build_program, query, inputs, 2)
    assert result == {"counted": ["a", "b", "c"], "rejected": ["liar"], "values": [985, -992]}
    del inputs["c"]  # The malicious site must not count towards the minimum group size.
    assert run_program(build_program, query, inputs, 2)["values"] is None


def test_the_envelopes_of_a_deployment_equal_those_of_a_backtest() -> None:
    network, random = open_scenario("street").network, np.random.default_rng(7)
    limits, base_mva, count = Limits.of(network), 0.5, 3
    errors, paths = {}, {}
    for bus in (1, 2, 5, 6):
        errors[bus] = error_contribution(*random.normal(0, 0.004, (2, 5, count)), 2)
        knots = np.cumsum(random.uniform(0, 0.1, (4, count)), axis=0) * [[0], [0.02], [1], [1]]
        paths[bus] = np.stack([[knots, 0.1 * knots], [-knots, 0 * knots]])
    reserve = combine_errors(limits, errors, CleartextAggregator(), 1.0, 2, count)
    expected = np.ravel(
        path_positions(apply_margins(limits, reserve), paths, CleartextAggregator())
    )
    assert (expected < np.ravel(path_positions(limits, paths, CleartextAggregator()))).all()
    buses = {"a": [5, 1], "b": [2, 6]}
    inputs = {
        name: encode_input(base_mva * np.array([envelope_input(errors[n], paths[n]) for n in rows]))
        for name, rows in buses.items()
    }
    query = EnvelopeQuery(
        limits=limits,
        buses=buses,
        input_bounds=dict.fromkeys(buses, INPUT_SCALE),
        base_mva=base_mva,
        interval_count=count,
        block_length=2,
        sample_count=5,
    )
    result = run_program(envelope_program, query, inputs, 2 * query.bus_length)
    np.testing.assert_allclose(result["values"], expected, atol=1 / PATH_RESOLUTION)
    silent = run_program(envelope_program, query, inputs | {"b": None}, 2 * query.bus_length)
    assert silent["values"] is None


def test_a_policy_that_is_continued_by_the_next_equals_one_over_both_horizons(tmp_path) -> None:
    recorded = open_history(write_community(tmp_path / "in", community_tables(days=2))).scenario

    def policy_of(start: int, stop: int, final_costs=None):
        part = slice_scenario(recorded, start, stop)
        day, errors = part.day(), np.zeros((1, stop - start))
        model = site_models(part, day, (2,))[2]
        sums = day_ahead_contribution(model, model.uncontrolled, errors, 1.0)
        terms = site_terms(part, day)[2]
        return make_policy(model, model.uncontrolled, errors, sums, terms, 1.0, final_costs)

    whole = policy_of(0, 48).values[0].marginal[:24]
    continued = policy_of(0, 24, policy_of(24, 48).initial_energy_costs).values[0].marginal
    np.testing.assert_allclose(continued, whole, atol=1e-9)
    assert whole[-1].max() > policy_of(0, 24).values[0].marginal[-1].max() == 0


def test_the_reserve_for_absent_sites_is_their_effect_on_the_network() -> None:
    limits = Limits.of(open_scenario("street").network)
    tree, power = limits.tree, np.zeros(len(limits.tree))
    power[[3, 7]] = 0.005
    margins = absence_margins(limits, power)
    state = ac_flow(tree, power[:, np.newaxis], 0 * power[:, np.newaxis])
    idle = ac_flow(tree, 0 * power[:, np.newaxis], 0 * power[:, np.newaxis])
    drop = idle.magnitude**2 - state.magnitude**2
    np.testing.assert_allclose(margins.voltage, drop, rtol=0.05, atol=1e-9)
    assert set(margins.rating.ravel()) == {0.0, 0.005, 0.01}
    assert (absence_margins(limits, 1e3 * power).rating.ravel() <= tree.rating_pu / 2).all()
