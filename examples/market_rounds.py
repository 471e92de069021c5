"""Clear three market rounds in which bidders come and go and a spoofer is penalised.

There are 32 households on each side. In the first round one more bidder orders a hundred times the
typical quantity to drive up the price. The committee flags it without revealing any order, caps
its quantity at twice the median, and gives it a tenth of the weight in the second round.
"""

import random

import pandas as pd

import veilgrid

HOUSES = 32


def make_bids(round_number: int) -> pd.DataFrame:
    """Return the orders of one round, with prices in ct/kWh and quantities in kWh."""
    rng = random.Random(round_number)  # noqa: S311 - synthetic households
    rows = []
    for house in range(HOUSES):
        rows.append([f"home {house}", "buy", round(rng.gauss(24, 4), 1), rng.randint(5, 40) / 10])
        rows.append([f"roof {house}", "sell", round(rng.gauss(20, 4), 1), rng.randint(5, 40) / 10])
    rows.append(["mallory", "buy", 40, 400 if round_number == 1 else 2])
    if round_number == 2:
        rows = rows[2:]  # One buyer and one seller skip the second round.
    return pd.DataFrame(rows, columns=["participant", "side", "price", "quantity"])


def main() -> None:
    """Clear the rounds and show the flags and weights of each."""
    result = veilgrid.clear_market([make_bids(number) for number in (1, 2, 3)], seed=1)
    for cleared in result.rounds:
        flags = [f"{flag.participant}: {flag.kind}" for flag in cleared.flags]
        weights = [
            f"{entry.participant} has weight {entry.weight:.2f}" for entry in cleared.weights
        ]
        print(
            f"round {cleared.number}: {cleared.volume:6.1f} kWh at {cleared.price}",
            *flags,
            *weights,
        )
    first, second, _ = result.rounds
    assert ("mallory", "spoof") in {(flag.participant, flag.kind) for flag in first.flags}
    assert {entry.participant for entry in second.weights} == {"mallory"}
    assert second.left == ("home 0", "roof 0")


if __name__ == "__main__":
    main()
