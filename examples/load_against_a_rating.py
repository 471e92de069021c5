"""Check whether a transformer is overloaded, using secret-shared readings.

The loads are those of one evening on the bundled SimBench feeder. One meter reports a value far
outside its bounds and another reports nothing.
"""

import pandas as pd

import veilgrid

DAY = "simbench-rural-2016-01-18"
EVENING = 72  # The quarter hour that starts at 18:00.


def main() -> None:
    """Compute the mean load, then compare the total load with two transformer ratings."""
    loads_kw = 1000 * veilgrid.open_scenario(DAY).load_p_mw[:, EVENING]
    rows = [(f"site {k}", load) for k, load in enumerate(loads_kw) if load > 0.01]
    readings = pd.DataFrame(rows, columns=["source", "value"]).assign(
        tier="household", lower=0, upper=250
    )
    readings.loc[[0, 1], "value"] = [1e6, float("nan")]
    valid_kw = readings["value"].iloc[2:].sum()

    mean = veilgrid.aggregate(readings, "mean")
    print(
        f"{mean.accepted} sites, mean {mean.value:.3f} kW, "
        f"at most {mean.risk_adjusted:.3f} kW with 95 % confidence"
    )
    for entry in mean.rejected:
        print(f"rejected: {entry.source}: {entry.reason}")
    assert mean.value < mean.risk_adjusted
    assert len(mean.rejected) == 2

    for factor in (0.9, 1.5):
        total = veilgrid.aggregate(readings, "sum", rating=factor * valid_kw)
        state = "overloaded" if total.overloaded else "within its rating"
        print(f"transformer of {total.rating:.0f} kW: {total.loading:.0%}, {state}")
        assert abs(total.value - valid_kw) < 0.01
        assert total.overloaded is (factor < 1)


if __name__ == "__main__":
    main()
