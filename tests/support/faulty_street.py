"""Print what each fault costs, or count the sensor check's false alarms on recorded loads.

Usage: python -m tests.support.faulty_street SCENARIO FIRST LAST [SITE=FAULT ...] [--hardware KIND]
       python -m tests.support.faulty_street FOLDER

The first form runs only the controlled community for each fault, and takes the baselines from one
whole backtest. The second needs hourly ``load_p_kw.csv`` and ``available_kw.csv``; each home has
its PV and no battery, and a meter that reports each hour's mean four times.
"""

import argparse

import numpy as np
import pandas as pd

from veilgrid.backtesting import replay
from veilgrid.backtesting.days import run_community
from veilgrid.backtesting.inputs import Arguments, read_inputs
from veilgrid.control.site.sensor_check import GridMeterCheck, Surroundings


def count_false_alarms(load_kw: np.ndarray, pv_kw: np.ndarray, readings_per_hour: int) -> int:
    """Return how often the check begins to doubt the sound meter of one home, (day, hour)."""
    check, count = GridMeterCheck(), 0
    for day in range(14, len(load_kw)):
        usual, sun = (series[day - 14 : day].mean(axis=0).tolist() for series in (load_kw, pv_kw))
        for hour, (load, pv) in enumerate(
            zip(load_kw[day].tolist(), pv_kw[day].tolist(), strict=True)
        ):
            low = -1.25 * pv - 0.25 * sun[hour]
            site = Surroundings(low, -0.75 * pv, usual[hour], min(usual), max(usual), False)
            for k in range(readings_per_hour):
                was_sound = check.fault is None
                check.accepts(3600 * (24 * day + hour + k / readings_per_hour), load - pv, site)
                count += was_sound and check.fault is not None
    return count


def print_costs(scenario: str, first: str, last: str, faults: list[str], hardware: str) -> None:
    sound = replay.backtest(scenario, first, last, hardware=hardware)
    print(
        f"sound: {sound.cost:.2f}, {sound.saving_share:.1%}",
        *sound.warnings,
        sep="\n  ",
        flush=True,
    )
    for site, fault in (text.split("=") for text in faults):
        arguments = Arguments(
            first_day=first, last_day=last, hardware=hardware, faults={site: fault}
        )
        inputs = read_inputs(scenario, arguments)
        history, period, billing = inputs.history, inputs.period, inputs.billing
        run = run_community(history, period, inputs.options, billing.is_member, lambda _: None)
        cost = billing.costs(run.flows, is_shared=True).total.sum()
        share = (sound.cost_alone - cost) / (sound.cost_alone - sound.cost_perfect)
        print(f"{site}={fault}: {cost:.2f} ({cost / sound.cost - 1:+.1%}), {share:.1%}", flush=True)
        for text, days in run.event_dates.items():
            print(f"  {len(days)} days from {days[0]}: {text[:70]}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenario")
    parser.add_argument("rest", nargs="*")
    parser.add_argument("--hardware", default="ideal")
    given = parser.parse_args()
    if given.rest:
        print_costs(given.scenario, *given.rest[:2], given.rest[2:], given.hardware)
    else:
        names = "load_p_kw", "available_kw"
        tables = [pd.read_csv(f"{given.scenario}/{name}.csv", index_col=0) for name in names]
        homes = [table.to_numpy()[: len(table) // 24 * 24].T for table in tables]
        days = [(load.reshape(-1, 24), pv.reshape(-1, 24)) for load, pv in zip(*homes, strict=True)]
        print("false alarms by home:", [count_false_alarms(*home, 4) for home in days])
