"""Orders of a market, on public ticks of price and steps of quantity."""

from dataclasses import dataclass, replace
from decimal import Decimal
from fractions import Fraction
from typing import Final

import numpy as np

from veilgrid.analytics.market.surveillance_cleartext import STEP, OrderBook, capped
from veilgrid.mpc.inputs.layout import Integers

TICKS_MAX: Final = 2**50
STEPS_MAX: Final = 2**40
"""Sums of so many, times what tells sizes of participants apart, can be compared."""

ROOM: Final = 16
"""An order may be so many times what counts at most."""

ORDERS_USUAL: Final = 256
"""With more orders the largest quantity is fewer steps, so that sums can be compared."""
WEIGHT_STEPS: Final = 1000
DECIMALS_MAX: Final = 9
STEP_DECIMALS: Final = 6


@dataclass(frozen=True, slots=True, eq=False)
class Orders:
    """The file, and where each order's participant stands in the network if it says so.

    Attributes
    ----------
    skipped
        Participant (or row) and reason of rows that were left out.
    """

    book: OrderBook
    weights: Integers
    exact_prices: list[Fraction]
    buses: list[str]
    skipped: tuple[tuple[str, str], ...] = ()


def decimals_of(values: list[Fraction], room: int) -> int:
    """Return how many decimals tell all values apart, as far as they fit the room."""
    wanted = 0
    parts = {value.denominator for value in values}
    while wanted < DECIMALS_MAX and any(10**wanted % part for part in parts):
        wanted += 1
    while values and (max(values) - min(values)) * Fraction(10) ** wanted >= room - 1:
        wanted -= 1
    return wanted


@dataclass(frozen=True, slots=True, eq=False)
class Grid:
    """Public ticks of price and steps of quantity.

    Attributes
    ----------
    lowest
        Price of tick 0.
    tick, step
        Of price and of quantity, in the file's units.
    quantities : (order,), steps
        As sent, before caps.
    book
        The orders in those steps.
    """

    lowest: Fraction
    tick: Fraction
    step: Fraction
    ticks: Integers
    quantities: Integers
    book: OrderBook

    def price(self, tick: Fraction) -> Fraction:
        """Return the price of a tick."""
        return self.lowest + tick * self.tick


def grid_of(orders: Orders) -> Grid:
    """Return ticks and steps; buyers' limits are rounded down, sellers' up."""
    prices, book = orders.exact_prices, orders.book
    tick = 1 / Fraction(10) ** decimals_of(prices, TICKS_MAX)
    above, below = tick.numerator, tick.denominator
    floors = [price.numerator * below // (price.denominator * above) for price in prices]
    first = min(floors, default=0)
    lowest = first * tick
    # Limits of buyers are rounded down, and those of sellers up.
    ticks = [
        (floor if buys else -(-price.numerator * below // (price.denominator * above))) - first
        for floor, price, buys in zip(floors, prices, book.is_buy.tolist(), strict=True)
    ]
    step, bound = _step_and_bound(book)
    steps = [
        min(int(Decimal(repr(size)) * step.denominator) // step.numerator, bound)
        for size in book.quantities.tolist()
    ]
    quantities = np.array(steps, np.int64)
    placed = replace(book, steps=quantities, step=float(step))
    return Grid(lowest, tick, step, np.array(ticks, np.int64), quantities, placed)


def _step_and_bound(book: OrderBook) -> tuple[Fraction, int]:
    """Return the size of a step, and how many an order may have at most: public, as fuses are.

    The bound is far above what counts at most, so that a spoof makes nothing coarser and does not
    stretch what is usual.
    """
    largest, most = float(book.quantities.max(initial=0.0)), np.inf
    while largest < most:
        most = largest
        sizes = np.minimum(book.quantities, most)
        tried = replace(book, quantities=sizes, step=max(STEP, most / 2**50))
        largest = ROOM * float(capped(tried).max(initial=0.0))
    crowd = Fraction(max(len(book.quantities), ORDERS_USUAL), ORDERS_USUAL)
    decimals = STEP_DECIMALS
    while Fraction(str(most)) * crowd * Fraction(10) ** decimals >= STEPS_MAX:
        decimals -= 1
    bits = max(int(Fraction(str(most)) * Fraction(10) ** decimals).bit_length(), 1)
    return 1 / Fraction(10) ** decimals, 2**bits - 1
