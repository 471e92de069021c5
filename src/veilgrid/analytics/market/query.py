"""The market query of the committee service: one price per interval, and private allocations.

A source's side is as secret as its price, because it always sends a buy order and a sell order, of
which one may be empty. Its trade is revealed under a one-time pad that only it knows [mpc 7.9].

A *source* is a participant that submits orders, and a *round* is one clearing. The JSON key
``awards`` holds the padded allocations.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, Final

import numpy as np

from veilgrid.analytics.market.auction import (
    FIRST_DIGIT,
    RADIX,
    ClearingPrice,
    default_rule,
    digit_count,
)
from veilgrid.analytics.market.orders import (
    ORDERS_AT_FULL_RESOLUTION,
    QUANTITY_DECIMALS,
    QUANTITY_MAX,
)
from veilgrid.analytics.market.program import SIDES, TwoSidedRound
from veilgrid.analytics.query import RoundContext
from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats
from veilgrid.mpc.inputs.layout import (
    Integers,
    Layout,
    LinearEquation,
    Number,
    OneHot,
    ScaledOneHot,
)
from veilgrid.source.messages import OrderEncoding

_DIGITS_MAX: Final = 8
_ELEMENT_BYTES: Final = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class PriceGrid:
    """The prices that orders may have: from ``lower`` to ``upper`` in ticks of ``step``."""

    lower: Fraction
    upper: Fraction
    step: Fraction

    @property
    def count(self) -> int:
        """The number of price ticks."""
        return int((self.upper - self.lower) / self.step) + 1

    def price_at(self, tick: Fraction) -> float:
        """Return the price of a tick."""
        return float(self.lower + tick * self.step)


class MarketQuery:
    """The :class:`~veilgrid.analytics.query.Query` for a market.

    Parameters
    ----------
    names, lower, upper : (source,)
        The sources and the bounds of their trades; negative quantities are sold.
    rule
        The pricing rule; if empty, it is selected from the number of sources.
    count_min
        The number of valid inputs without which nothing is revealed.

    Raises
    ------
    InputError
        There are too many price ticks, or no source may buy or none may sell.
    """

    state_keys: tuple[str, ...] = ()
    releases = None

    def __init__(
        self,
        names: Sequence[str],
        lower: Floats,
        upper: Floats,
        prices: PriceGrid,
        rule: str,
        count_min: int,
    ) -> None:
        self._names, self._prices, self._count_min = tuple(names), prices, count_min
        self._digits = digit_count(prices.count)
        if self._digits > _DIGITS_MAX:
            advice = "use a larger step"
            raise InputError([Finding("--price-step", f"gives {prices.count} prices", advice)])
        largest = [np.maximum(upper, 0.0), np.maximum(-lower, 0.0)]
        if not (largest[0].any() and largest[1].any()):
            problem = "nobody may buy" if not largest[0].any() else "nobody may sell"
            advice = "an upper bound above zero lets a source buy, a lower one below zero sell"
            raise InputError([Finding("lower and upper bounds of a market", problem, advice)])
        self.scale = _choose_scale(float(np.max(largest)), len(names))
        self._quantities_max = np.floor(np.stack(largest, axis=1) * self.scale + 0.5).astype(
            np.int64
        )
        self.rule = rule or default_rule(len(names) // 2, len(names) // 2)
        self.layout = _two_order_layout(self._quantities_max, self._digits, prices.count)
        self.warnings: list[str] = []

    def encoding(self, row: int) -> OrderEncoding:
        """Return the encoding of a source's orders."""
        layout_parts = self.layout.for_rows(np.array([row])).parts
        numbers = {part.name: part for part in layout_parts if isinstance(part, Number)}
        buy, sell, price = (
            tuple(numbers[name].weights()[0].tolist())
            for name in ("buy quantity", "sell quantity", "buy price")
        )
        lower, step = float(self._prices.lower), float(self._prices.step)
        return OrderEncoding(self.scale, buy, sell, lower, step, price, self._digits)

    def next_round(self, context: RoundContext) -> TwoSidedRound:
        """Return the round; the session identifier selects who is served first if rationed."""
        return TwoSidedRound(
            layout=self.layout,
            count_min=self._count_min,
            rule=self.rule,
            quantities_max=self._quantities_max,
            digits=self._digits,
            first_served=int.from_bytes(context.session[:8]) % len(self._names),
        )

    def decode_result(self, result: Mapping[str, Any], _context: RoundContext) -> dict[str, Any]:
        """Return the price, the volume and each source's padded allocation."""
        volume, padded, (first, last) = result["volume"], result["padded"], result["ticks"]
        clearing = ClearingPrice(self.rule, first, last, volume)
        low, high, price = (
            self._prices.price_at(Fraction(tick)) if volume else None
            for tick in (first, last, clearing.price)
        )
        allocations = {
            self._names[row]: padded[_ELEMENT_BYTES * row : _ELEMENT_BYTES * (row + 1)].hex()
            for row in result["counted"]
        }
        return {
            "value": price,
            "price": price,
            "volume": volume / self.scale,
            "price_low": low,
            "price_high": high,
            "rule": self.rule,
            "accepted": len(allocations),
            "awards": allocations,
        }


def _choose_scale(largest: float, count: int) -> float:
    """Return the largest fixed-point scale at which sums of orders can be compared."""
    size_factor = max(2 * count, ORDERS_AT_FULL_RESOLUTION) / ORDERS_AT_FULL_RESOLUTION
    decimals = QUANTITY_DECIMALS
    while largest * size_factor * 10.0**decimals >= QUANTITY_MAX:
        decimals -= 1
    return 10.0**decimals


def _two_order_layout(largest: Integers, digits: int, price_count: int) -> Layout:
    """Return a source's input layout: two orders as in [analytics 6.1], and their prices.

    Sending the prices as bounded numbers too keeps the orders within the price range.
    """
    bits = int(largest.max()).bit_length()
    parts: list[Number | OneHot | ScaledOneHot] = []
    equations = []
    for column, side in enumerate(SIDES):
        quantity, first_digit, price = f"{side} quantity", f"{side} {FIRST_DIGIT}", f"{side} price"
        later_digits = [f"{side} digit {k}" for k in range(1, digits)]
        parts += [
            Number(quantity, 0, largest[:, column], bits),
            OneHot(first_digit, RADIX),
            ScaledOneHot(f"{side} digit 0", first_digit, quantity),
            *(OneHot(name, RADIX) for name in later_digits),
            Number(price, 0, price_count - 1),
        ]
        place_values = [RADIX ** (digits - 1 - k) for k in range(digits)]
        digit_values = zip([first_digit, *later_digits], place_values, strict=True)
        digit_terms = [(name, -unit * np.arange(RADIX)) for name, unit in digit_values]
        equations.append(LinearEquation(((price, 1), *digit_terms)))
    return Layout(tuple(parts), tuple(equations))
