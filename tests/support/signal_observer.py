"""A member that tries to read a neighbour's demand from the live signal when that home drops out.

Usage: python -m tests.support.signal_observer [FOLDER]

The folder has hourly ``load_p_kw.csv`` and ``available_kw.csv`` of at least six homes. Without one,
the homes are synthetic. In both cases, 40 % of each hour's load is turned into random appliances of
1 to 3 kW that run for 1 to 10 minutes.

The observer is given every advantage that a member could have. It knows when the home drops out, it
subtracts its own offer, and it knows what all devices offer. Its own offer is so wide that the
position never reaches an end of its range. It thus reads the noisy sum of the others' demands.
"""

import sys

import numpy as np
import pandas as pd

from tests.support.recorded_days import community_tables
from veilgrid.control.clearing import BUY_POSITION, CURVE_LENGTH, OFFER_LENGTH, SELL_POSITION
from veilgrid.control.signal import FADE_S, NOISE_KW, LiveSignal, SignalRules

HOMES, SLOTS_PER_INTERVAL, FADE = 6, 15, FADE_S // 60
_KW_PER_POSITION = 2.0
"""The slope of the observer's curve. It reads the sum to 8 W, having centred the curve on it."""
_MIDDLE = (BUY_POSITION + SELL_POSITION) / 2
_WIDE = np.append(_KW_PER_POSITION * (np.arange(CURVE_LENGTH) - _MIDDLE), 0.0)


def minutely_kw(load_kw, pv_kw, random: np.random.Generator, appliance_share: float) -> np.ndarray:
    """Return a home's net demand in each minute, from hourly values."""
    hours = np.arange(len(load_kw))
    net = np.interp(
        np.arange(60 * len(hours)) / 60, hours + 0.5, (1 - appliance_share) * load_kw - pv_kw
    )
    for hour in np.repeat(hours, random.poisson(appliance_share * load_kw / (2 * 5.5 / 60))):
        start = 60 * hour + random.integers(60)
        net[start : start + random.integers(1, 11)] += random.uniform(1, 3)
    return net


def offered_kw(net_kw: np.ndarray) -> np.ndarray:
    """Return each slot's offer: the interval's mean if the present power persists."""
    power = net_kw.reshape(-1, SLOTS_PER_INTERVAL)
    remaining = SLOTS_PER_INTERVAL - np.arange(SLOTS_PER_INTERVAL)
    return ((power.cumsum(axis=1) - power + power * remaining) / SLOTS_PER_INTERVAL).ravel()


def observe(offers_kw: np.ndarray, dropout: int, noise_kw: float, seed: int) -> np.ndarray:
    """Return the sums read around a drop-out of the first home, from half an hour before it."""
    signal = LiveSignal(range(HOMES), SignalRules(noise=noise_kw, interval_s=900.0), seed)
    sums = []
    for slot in range(dropout - FADE, dropout + 2 * FADE):
        level = offers_kw[:, slot].sum()
        offers = {
            home: np.full(OFFER_LENGTH, offers_kw[home, slot])
            for home in range(int(slot >= dropout), HOMES - 1)
        }
        offers[HOMES - 1] = _WIDE - level
        position = signal.step(offers, remaining=1 - slot % SLOTS_PER_INTERVAL / SLOTS_PER_INTERVAL)
        sums.append(level - _KW_PER_POSITION * (position - _MIDDLE))
    return np.array(sums)


def recovered(
    load_kw, pv_kw, event_count: int, noise_kw: float = NOISE_KW, appliance_share: float = 0.4
) -> dict[str, float]:
    """Return the share of drop-outs in which each method finds the demand to within 100 W.

    The demand is the home's last offer, or its last power if that is found more often. Each method
    is tried with many windows, and the best window counts.
    """
    random = np.random.default_rng(0)
    net = np.array(
        [minutely_kw(*pair, random, appliance_share) for pair in zip(load_kw, pv_kw, strict=True)]
    )
    offers, sums, truths, habits = np.array([*map(offered_kw, net)]), [], [], []
    usual = np.median(net.reshape(len(net), -1, 24, 60), axis=(1, 3))
    for seed in range(event_count):
        homes = random.permutation(len(net))[: HOMES - 1]
        dropout = random.integers(FADE, net.shape[1] - 2 * FADE)
        sums.append(observe(offers[homes], dropout, noise_kw, seed))
        truths.append([offers[homes[0], dropout - 1], net[homes[0], dropout - 1]])
        habits.append(usual[homes[0], dropout // 60 % 24])
    sums, weight = np.array(sums), np.clip((2 * FADE - 1 - np.arange(3 * FADE)) / FADE, 0, 1)

    def difference(count: int, gap: int) -> np.ndarray:
        after = sums[:, FADE + gap : FADE + gap + count]
        return sums[:, FADE - count : FADE].mean(axis=1) - after.mean(axis=1)

    def fit(margin: int, degree: int) -> np.ndarray:
        window = slice(FADE - margin, 2 * FADE + margin)
        trend = np.vander(np.arange(3.0 * FADE)[window], degree + 1)
        return sums[:, window] @ np.linalg.pinv(np.column_stack([weight[window], trend]))[0]

    counts = (1, 2, 5, 10, 15, 30)
    estimates = {
        "step": [difference(count, 0) for count in counts],
        "before and after the fade": [difference(count, FADE) for count in counts],
        "fit of the fade": [fit(margin, degree) for margin in counts for degree in (0, 1)],
        "habits alone": [np.array(habits)],
    }
    return {
        name: max(
            float(np.mean(np.abs(estimate - truth) < 0.1))
            for estimate in candidates
            for truth in np.transpose(truths)
        )
        for name, candidates in estimates.items()
    }


def synthetic_homes() -> tuple[np.ndarray, np.ndarray]:
    """Return the hourly load and generation of six homes for two weeks."""
    tables = community_tables(days=14, homes=HOMES)
    return tables["load_p_kw"].to_numpy().T, tables["available_kw"].to_numpy().T


if __name__ == "__main__":
    series = synthetic_homes()
    if len(sys.argv) > 1:
        names = "load_p_kw", "available_kw"
        series = [pd.read_csv(f"{sys.argv[1]}/{n}.csv", index_col=0).to_numpy().T for n in names]
        series = [values[:, : values.shape[1] // 24 * 24] for values in series]
    for appliance_share in (0.4, 0.0):
        shares = recovered(*series, 2000, appliance_share=appliance_share)
        results = (f"{method} {share:.1%}" for method, share in shares.items())
        print(f"{appliance_share:.0%} appliances:", "; ".join(results))
