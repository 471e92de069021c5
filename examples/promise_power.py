"""Compute the firm frequency reserve of a fleet of batteries, including a common failure mode.

Each household's battery is sized by its peak load on the bundled SimBench feeder. In a cold spell,
which has a probability of 2 %, every tenth battery is likely to fail.
"""

import numpy as np
import pandas as pd

import veilgrid

DAY = "simbench-rural-2016-01-18"
COPIES = 4  # Number of such feeders in the region.


def main() -> None:
    """Size the batteries and compute the firm capacity at two confidence levels."""
    peaks_kw = 1000 * veilgrid.open_scenario(DAY).load_p_mw.max(axis=1)
    sizes_kw = [round(0.5 * float(peak), 1) for peak in peaks_kw if peak > 1.0] * COPIES
    numbers = np.arange(len(sizes_kw))
    failure = 0.01 + 0.02 * (numbers % 3)
    fleet = pd.DataFrame(
        {
            "device": [f"battery {number}" for number in numbers],
            "capacity_kw": sizes_kw,
            "failure_probability": failure,
            "cold": np.where(numbers % 10 == 0, 0.9, failure),
        }
    )
    shocks = pd.DataFrame({"scenario": ["cold"], "probability": [0.02]})
    for confidence in (0.95, 0.99):
        result = veilgrid.capacity(fleet, confidence=confidence, scenarios=shocks, seed=1)
        print(
            f"{result.devices} batteries, {confidence}: {result.capacity_kw:.1f} kW, "
            f"certified {result.certified_kw:.1f} kW, CVaR {result.cvar_kw:.1f} kW"
        )
        assert result.certified_kw <= result.cvar_kw <= result.capacity_kw


if __name__ == "__main__":
    main()
