"""The network step on integers equals the one in floating point, whatever binds."""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from tests.support.strategies import networks
from veilgrid.coordination.network_step import NetworkStep, NetworkTarget
from veilgrid.coordination.public.public_parameters import (
    FACTOR_BITS,
    POWER_BITS,
    Register,
    power_steps,
)
from veilgrid.grid.lindistflow import Correction, Limits, flows
from veilgrid.grid.network import Network
from veilgrid.mpc.cleartext import Plain
from veilgrid.mpc.field.fields import decode
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed.iteration import network_step as step
from veilgrid.sealed.iteration.active_set import ActiveSet
from veilgrid.sealed.iteration.dual import FRESH_GRAIN, StepResult
from veilgrid.sealed.iteration.network_step import (
    PASSES_MAX,
    exceeded_among,
    limit_checks,
    network_step,
)

SCALE = 2.0 ** (POWER_BITS + FACTOR_BITS)
SHADOW_PRICE_MAX = 2e4


def register_of(
    limits: Limits,
    buy: np.ndarray,
    sell: np.ndarray,
    inverse_penalty: np.ndarray,
    inner: float = 0.0,
) -> Register:
    count = len(inverse_penalty) // 2
    return Register(
        limits=limits,
        buy=buy,
        sell=sell,
        inverse_penalty_p=inverse_penalty[:count],
        inverse_penalty_q=inverse_penalty[count:],
        shadow_price_max=SHADOW_PRICE_MAX,
        inner=inner,
    )


def projected(register: Register, state: np.ndarray, active: ActiveSet | None = None) -> StepResult:
    """Run the step on plain integers; ``state`` is (active then reactive bus, interval)."""
    mpc, count = Plain(), register.bus_count
    shared = [mpc.constant(power_steps(part).ravel()) for part in (state[:count], state[count:])]
    start = ActiveSet.start(register) if active is None else active
    return mpc.run(network_step(mpc, register, shared[0], shared[1], start))  # type: ignore[return-value]


def prices_of(result: StepResult) -> np.ndarray:
    """Prices of all buses, (active then reactive bus, interval), currency per per-unit."""
    register = result.register
    buses = np.arange(register.bus_count)
    own = [result.prices(buses, is_reactive=kind) for kind in (False, True)]
    numbers = np.array([float(v) for part in own for v in decode(part.data)])
    return numbers.reshape(2 * register.bus_count, -1) / SCALE * register.unit


def oracle(register: Register, state: np.ndarray) -> tuple[NetworkStep, NetworkTarget]:
    count = register.bus_count
    network = NetworkStep(
        register.limits,
        register.buy,
        register.sell,
        register.inverse_penalty_p,
        register.inverse_penalty_q,
        SHADOW_PRICE_MAX,
    )
    network.inner = register.inner
    return network, network.project(state[:count], state[count:])


def check(register: Register, state: np.ndarray, start: ActiveSet | None = None) -> StepResult:
    """Compare with floating point: targets, prices where they are unique, and what is kept."""
    network, target = oracle(register, state)
    assume(not network.unmet())
    result = projected(register, state, start)
    assume(result.passes <= PASSES_MAX)  # What comes of the others, a test below shows.
    inverse_penalty = np.concatenate([register.inverse_penalty_p, register.inverse_penalty_q])
    prices = prices_of(result)
    best = np.concatenate([target.target_p, target.target_q])
    mine = state - inverse_penalty[:, np.newaxis] * prices
    np.testing.assert_allclose(mine, best, rtol=0.0, atol=1e-8 * max(1.0, np.abs(state).max()))
    count = register.bus_count
    exchange = mine[:count].sum(axis=0)
    paid = np.array([float(decode(dual[:1])[0]) for dual in result.duals]) / 2.0**POWER_BITS
    paid = paid * register.unit
    assert (paid <= register.buy + 1e-6).all()
    assert (paid >= register.sell - 1e-6).all()
    assert (exchange[paid > register.sell + 1e-6] >= -3e-8).all()
    assert (exchange[paid < register.buy - 1e-6] <= 3e-8).all()
    if not register.limits.are_absent:
        excess = register.limits.excess(flows(register.limits.tree, mine[:count], mine[count:]))
        assert excess.max() <= 3e-8
    return result


def drawn(
    network: Network, seed: int, scale: float, *, is_corrected: bool = False
) -> tuple[Register, np.ndarray]:
    rng = np.random.default_rng(seed)
    limits, count, intervals = Limits.of(network), len(network.buses), 3
    if is_corrected:
        shape = (count, intervals)
        change = Correction(*(rng.uniform(0.0, most, shape) for most in (0.03, 0.03, 0.2)))
        limits = replace(limits, correction=change)
    inverse_penalty = rng.uniform(0.5, 2.0, 2 * count) * (rng.random(2 * count) < 0.7) * 0.01
    sell = rng.uniform(0.0, 50.0, intervals)
    buy = sell + rng.uniform(0.0, 50.0, intervals) * (rng.random(intervals) < 0.8)
    state = scale * rng.normal(size=(2 * count, intervals))
    return register_of(limits, buy, sell, inverse_penalty), state


@given(
    network=networks(has_limits=True),
    seed=st.integers(0, 2**32 - 1),
    scale=st.sampled_from([0.1, 0.3, 1.0]),
    is_corrected=st.booleans(),
)
@settings(max_examples=60)
def test_targets_equal_those_in_floating_point_when_limits_bind(
    network: Network, seed: int, scale: float, is_corrected: bool
) -> None:
    """A row that is missed, or kept too long, would move every site's price."""
    register, state = drawn(network, seed, scale, is_corrected=is_corrected)
    result = check(register, state)
    # From the set that it ended with, the step is done at once; from there to other states, too.
    again = check(register, state, result.active)
    assert again.passes == 1
    check(register, 0.9 * state, result.active)


@given(network=networks(has_limits=False), seed=st.integers(0, 2**32 - 1))
@settings(max_examples=25)
def test_without_limits_one_price_clears_each_interval(network: Network, seed: int) -> None:
    register, state = drawn(network, seed, 1.0)
    register = replace(register, inverse_penalty_q=np.zeros(register.bus_count))
    result = check(register, state)
    assert not result.active.binding()


@given(network=networks(has_limits=False), load=st.sampled_from([1.0, -1.0]))
@settings(max_examples=10)
def test_without_any_flexible_bus_the_tariff_follows_the_exchange(
    network: Network, load: float
) -> None:
    """Nothing can move: prices are the buying tariff for import, the selling one for export."""
    count = len(network.buses)
    register = register_of(
        Limits.of(network), np.array([50.0]), np.array([20.0]), np.zeros(2 * count)
    )
    state = np.zeros((2 * count, 1))
    state[-count - 1] = load
    prices = prices_of(projected(register, state))
    np.testing.assert_allclose(prices[:count], 50.0 if load > 0 else 20.0, rtol=1e-9)


@given(network=networks(has_limits=True), seed=st.integers(0, 2**32 - 1))
@settings(max_examples=40)
def test_exceeded_rows_are_those_that_floating_point_finds(network: Network, seed: int) -> None:
    """The last check before a plan is accepted must see every row, ratings included."""
    register, demand = drawn(network, seed, 0.6, is_corrected=seed % 2 == 0)
    count, tolerance = register.bus_count, 1e-6
    state = flows(register.limits.tree, demand[:count], demand[count:])
    excess = register.limits.excess(state, np.arange(3))
    assume(not (np.abs(excess - tolerance) < 1e-7).any())
    mpc = Plain()
    shared = [mpc.constant(power_steps(part).ravel()) for part in (demand[:count], demand[count:])]
    found = mpc.run(limit_checks(mpc, register, shared[0], shared[1], tolerance))
    truth = {(int(row), int(t)) for row, t in np.argwhere(excess > tolerance)}
    assert set(found) == truth  # type: ignore[call-overload]
    some = [(int(row), int(t)) for row, t in np.argwhere(np.isfinite(excess))[seed % 3 :: 3]]
    among = mpc.run(exceeded_among(mpc, register, shared[0], shared[1], tolerance, some))
    assert among == [one for one in some if one in truth]


@given(
    network=networks(has_limits=True),
    seed=st.integers(0, 2**32 - 1),
    passes=st.sampled_from([1, 2, PASSES_MAX]),
)
@settings(max_examples=25)
def test_states_far_beyond_the_network_still_give_possible_prices(
    network: Network, seed: int, passes: int
) -> None:
    """Where the set does not settle, bounds from the prices must hold all the same."""
    register, state = drawn(network, seed, 3.0)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(step, "PASSES_MAX", passes)
        result = projected(register, state)
    for interval, dual in enumerate(result.duals):
        price, *shadow_prices = (value / 2.0**POWER_BITS * register.unit for value in decode(dual))
        assert register.sell[interval] - 1e-6 <= price <= register.buy[interval] + 1e-6
        assert all(-1e-6 <= one <= SHADOW_PRICE_MAX + 1e-6 for one in shadow_prices)


@pytest.mark.parametrize("steps", [0.0, 0.9, -0.9, 2.5, -2.5])
def test_coarse_prices_move_by_whole_steps_towards_the_exact_ones(steps: float) -> None:
    """On a fixed grid a settled price jumped, and days with tight limits never ended."""
    tree = open_scenario("six-bus").network.tree
    limits = Limits(tree=tree, squared_min=None, squared_max=None)
    register = register_of(limits, np.array([1.0]), np.array([0.0]), np.full(12, 0.01))
    size, state = 2.0 ** (FRESH_GRAIN - POWER_BITS), np.full((12, 1), 0.004321)
    former, mpc = projected(register, state), Plain()
    moved = mpc.constant(power_steps(state[:6] + 0.01 * steps * size).ravel())
    found = mpc.run(
        network_step(mpc, register, moved, moved, former.active, fresh=[0], former=former)
    )
    assert prices_of(found)[0, 0] - prices_of(former)[0, 0] == int(steps) * size
