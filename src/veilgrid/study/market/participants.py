"""The simulated households of a local market, and the orders that they send.

Quantities are in kWh per quarter hour and prices in ct/kWh. Half of the households buy and half
sell. Each has a typical size and limit price, around which its true order varies by round.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import numpy as np

from veilgrid.committee.definition import FORMAT, MARKET, SingleQueryFile, SourceEntry
from veilgrid.source.sender import Order

Book = Mapping[str, Order]
"""The orders of one round, by participant; one that sends nothing is absent."""

TYPICAL_KWH: Final = 0.3
CONNECTION_KWH: Final = 6.0
"""The bound of every order: a quarter hour at 24 kW, which a 3 x 35 A connection carries."""
BID_CT: Final = 26.0
ASK_CT: Final = 18.0
PRICE_SD_CT: Final = 4.0
EXTREME_CT: Final = 90.0
PLAUSIBLE_BID_CT: Final = BID_CT + 3 * PRICE_SD_CT
"""A bid that is high enough to trade and too low to be an outlier."""
SHOCK_SUPPLY: Final = 0.5
SHOCK_PRICE_CT: Final = 6.0
"""In the common shock, every seller has this part of its supply, and all limits rise by this."""

LYING: Final = "lying"
SHARES: Final = {LYING: 0.05, "failing": 0.04, "frozen": 0.03, "noisy": 0.03}
"""The part of the participants with each behaviour; the others are ``ordinary``."""
TACTICS: Final = ("spoof", "inflate", "overprice")
"""What the manipulators do in turn; all of it raises the price."""

_PRICE_UPPER_CT: Final = 100.0
_PRICE_STEP_CT: Final = 0.1
_LOG_SD_BETWEEN: Final = 0.35
_LOG_SD_WITHIN: Final = 0.2
_PRICE_SD_WITHIN_CT: Final = 1.0
_NOISE_LOG_SD: Final = 0.5
_NOISE_SD_CT: Final = 3.0
_FAILURE_PROBABILITY: Final = 0.5
_SHOCK_START: Final = 0.6
_SHOCK_END: Final = 0.75


@dataclass(frozen=True, slots=True)
class Household:
    """A participant. ``tactic`` is one of :data:`TACTICS` if it lies, and otherwise empty."""

    name: str
    buys: bool
    behaviour: str
    tactic: str
    size_kwh: float
    limit_ct: float


class Neighbourhood:
    """The participants of a study; their orders depend only on the seed and the round's index."""

    def __init__(self, count: int, rounds: int, seed: int) -> None:
        self._seed = seed
        self.rounds = rounds
        self.shock = range(round(_SHOCK_START * rounds), round(_SHOCK_END * rounds))
        rng = np.random.default_rng([seed, 0])
        behaviours = [name for name, share in SHARES.items() for _ in range(round(share * count))]
        behaviours += ["ordinary"] * (count - len(behaviours))
        self.households = []
        for index, behaviour in enumerate(behaviours):
            tactic = TACTICS[index % len(TACTICS)] if behaviour == LYING else ""
            buys = tactic != "overprice" if tactic else index % 2 == 0
            size_kwh = TYPICAL_KWH * rng.lognormal(0, _LOG_SD_BETWEEN)
            limit_ct = rng.normal(BID_CT if buys else ASK_CT, PRICE_SD_CT)
            name = f"home-{index + 1}"
            self.households.append(Household(name, buys, behaviour, tactic, size_kwh, limit_ct))

    def names(self, *behaviours: str) -> list[str]:
        """Return the participants with one of these behaviours."""
        return [home.name for home in self.households if home.behaviour in behaviours]

    def market_file(self, *, is_screened: bool, every_s: int = 900) -> SingleQueryFile:
        """Return the market's definition; the screening has the service's default rules."""
        sources = tuple(
            SourceEntry(
                name=home.name,
                tier="household",
                lower=-CONNECTION_KWH,
                upper=CONNECTION_KWH,
                invitation="",
            )
            for home in self.households
        )
        return SingleQueryFile(
            format=FORMAT,
            source=sources,
            function=MARKET,
            every_s=every_s,
            window_s=every_s / 2,
            price_upper=_PRICE_UPPER_CT,
            price_step=_PRICE_STEP_CT,
            screen=is_screened or None,
        )

    def price_rise_ct(self, index: int) -> float:
        """Return by how much all limits are higher than usual in a round."""
        return SHOCK_PRICE_CT if index in self.shock else 0.0

    def truthful_book(self, index: int) -> dict[str, Order]:
        """Return a round's orders if nobody manipulates; faulty devices still distort theirs."""
        rng = np.random.default_rng([self._seed, 2, index])
        true_orders = self._true_orders(index)
        first_orders = self._true_orders(0)
        book = {}
        for home in self.households:
            order = (first_orders if home.behaviour == "frozen" else true_orders)[home.name]
            if home.behaviour == "noisy":
                quantity = order.quantity * rng.lognormal(0, _NOISE_LOG_SD)
                order = make_order(quantity, order.price + rng.normal(0, _NOISE_SD_CT))
            if home.behaviour != "failing" or rng.random() >= _FAILURE_PROBABILITY:
                book[home.name] = order
        return book

    def manipulated_book(self, index: int) -> dict[str, Order]:
        """Return the orders that are sent in a round, with the manipulators' tactics."""
        book = self.truthful_book(index)
        for home in self.households:
            if home.tactic == "spoof":
                book[home.name] = Order(CONNECTION_KWH, EXTREME_CT)
            elif home.tactic == "inflate":
                price_ct = PLAUSIBLE_BID_CT + self.price_rise_ct(index)
                book[home.name] = Order(CONNECTION_KWH, price_ct)
            elif home.tactic == "overprice":
                book[home.name] = Order(book[home.name].quantity, EXTREME_CT)
        return book

    def _true_orders(self, index: int) -> dict[str, Order]:
        rng = np.random.default_rng([self._seed, 1, index])
        supply = SHOCK_SUPPLY if index in self.shock else 1.0
        orders = {}
        for home in self.households:
            size_kwh = home.size_kwh * rng.lognormal(0, _LOG_SD_WITHIN)
            limit_ct = rng.normal(home.limit_ct + self.price_rise_ct(index), _PRICE_SD_WITHIN_CT)
            orders[home.name] = make_order(size_kwh if home.buys else -size_kwh * supply, limit_ct)
        return orders


def make_order(quantity_kwh: float, price_ct: float) -> Order:
    """Return an order within the bounds, in whole Wh and ticks; a negative quantity sells."""
    bounded_kwh = min(max(float(quantity_kwh), -CONNECTION_KWH), CONNECTION_KWH)
    return Order(round(bounded_kwh, 3), round(float(price_ct), 1))
