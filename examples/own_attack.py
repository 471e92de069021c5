"""Try your own attack on a day that neighbours plan without a coordinator.

The village draws as much as ever, but reports a tenth less in the dearest hours. Plain neighbours
believe it. With masks, workers and validators, it is identified and excluded.
"""

import numpy as np

import veilgrid


class PeakShaver(veilgrid.SiteStrategy):
    """Understate the active power wherever the tariff is at its highest."""

    def __init__(self, load: np.ndarray, tariff: np.ndarray) -> None:
        self.hidden = 0.1 * load * (tariff == tariff.max())

    def demand(self, iteration: int, demand: np.ndarray) -> np.ndarray:  # noqa: ARG002
        """Return the net demand to report; its rows are active and reactive power."""
        demand[0] -= self.hidden
        return demand


def main() -> None:
    """Run the same attack against both schemes."""
    day = veilgrid.open_scenario("six-bus").day()
    village = next(site for site in day.sites if site.name == "village")
    strategy = PeakShaver(village.load_p, day.buy)
    results = {}
    for scheme in ("neighbour", "masked"):
        honest = veilgrid.plan_day(day, scheme, coordination="neighbour")
        results[scheme] = result = veilgrid.attack_with(honest, "village", strategy, seed=1)
        print(f"{scheme}: {result.outcome}, gain {result.attacker_gain:.2f} {day.currency}")
        print(f"  {result.explanation}")
    assert results["neighbour"].outcome == "succeeded"
    assert results["masked"].culprit == "village"
    assert results["masked"].attacker_gain <= 0.01


if __name__ == "__main__":
    main()
