"""Market surveillance in cleartext, and the weights that follow from its flags [figures 6.6].

A flag changes neither the round in which it is raised nor any price. It lowers the weight of the
participant's quantities in the next round.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import numpy as np
import numpy.typing as npt

from veilgrid.analytics.market.auction import Mask
from veilgrid.analytics.market.outliers import (
    SIDE_MIN,
    SizeProfile,
    compute_profile,
    influence_of,
)
from veilgrid.analytics.market.surveillance import CAPS_FROM, Groups
from veilgrid.grid.network import Floats
from veilgrid.mpc.inputs.layout import Integers

PRICE_SCORE: Final = 6.0
IMPACT_SHARE: Final = 0.05
WEIGHT_FLOOR: Final = 0.02
STEP: Final = 1e-6
_SIGMA: Final = 1.4826

SERIOUS: Final = frozenset({"spoof", "wash", "withholding", "out-of-capability", "payment-cycle"})
ON_SHARES: Final = frozenset({"spoof", "wash", "withholding", "out-of-capability", "pivotal"})
"""Kinds that a committee finds without revealing an order (see ``surveillance.py``)."""


@dataclass(frozen=True, slots=True)
class Flag:
    """A suspicion of manipulation: the participant, the kind of flag and an explanation."""

    participant: str
    kind: str
    reason: str


@dataclass(frozen=True, eq=False)
class OrderBook:
    """All orders of a round in cleartext, which only a local run has.

    Attributes
    ----------
    participants : (order,)
    is_buy : (order,)
    prices, quantities : (order,)
    capabilities : (order,)
        The participant's verified capability; NaN if unknown.
    steps : (order,) or None
        Quantities in fixed-point units; None derives them from ``step``.
    step
        The size of a fixed-point unit.
    """

    participants: Sequence[str]
    is_buy: Mask
    prices: Floats
    quantities: Floats
    capabilities: Floats
    steps: Integers | None = None
    step: float = STEP

    @cached_property
    def names(self) -> list[str]:
        """Participants, in the order of their first rows."""
        return list(dict.fromkeys(self.participants))

    @cached_property
    def sizes(self) -> Integers:
        """The quantities in fixed-point units: (order,)."""
        if self.steps is not None:
            return self.steps
        return np.rint(self.quantities / self.step).astype(np.int64)

    @cached_property
    def groups(self) -> Groups:
        """The public grouping of the orders by participant and side."""
        numbers = {name: number for number, name in enumerate(self.names)}
        owners = np.array([numbers[name] for name in self.participants], np.int64)
        known = ~np.isnan(self.capabilities)
        able = np.full(len(owners), -1, np.int64)
        able[known] = np.floor(self.capabilities[known] / self.step * (1 + 1e-12) + 1e-9)
        return Groups(owners, self.is_buy, able)

    @cached_property
    def totals(self) -> list[int]:
        """The total quantity of each group, in fixed-point units."""
        out = [0] * len(self.groups.owner)
        for group, size in zip(self.groups.of_order.tolist(), self.sizes.tolist(), strict=True):
            out[group] += size
        return out


@dataclass(frozen=True, slots=True, eq=False)
class _Side:
    """Participants of one side that offer something, with their total quantities."""

    names: list[str]
    rows: list[npt.NDArray[np.intp]]
    totals: Floats
    capabilities: Floats


def _side(book: OrderBook, is_buy: bool) -> _Side:
    grouped: dict[str, list[int]] = {}
    for row in np.flatnonzero((book.is_buy == is_buy) & (book.quantities > 0)):
        grouped.setdefault(book.participants[int(row)], []).append(int(row))
    rows = [np.array(indices, np.intp) for indices in grouped.values()]
    totals = np.array([book.quantities[indices].sum() for indices in rows])
    capabilities = np.array([book.capabilities[indices].max() for indices in rows])
    return _Side(list(grouped), rows, totals, capabilities)


def _median_prices(book: OrderBook, side: _Side) -> Floats:
    """Return the median price of each participant's orders."""
    first = book.prices[[rows[0] for rows in side.rows]]
    for place, rows in enumerate(side.rows):
        if len(rows) > 1:
            first[place] = np.median(book.prices[rows])
    return first


def side_profile(book: OrderBook, is_buy: bool, draw: int = 0) -> SizeProfile | None:
    """Return the size profile of a side, or None if it has too few participants."""
    groups = book.groups.side(is_buy)
    if len(groups) < SIDE_MIN:
        return None
    return compute_profile([book.totals[int(group)] for group in groups], draw, int(is_buy))


def cap_fixed_point(book: OrderBook, draw: int = 0) -> Integers:
    """Return the fixed-point quantities after caps.

    A participant with a verified capability is capped at it. An outlier without one is capped at
    twice the median participant of its side, or at the maximum share of one bidder if that is less.
    Orders are filled in row order. The committee computes the same on shares.
    """
    groups, out = book.groups, np.array(book.sizes, np.int64)
    for is_buy in (True, False):
        profile = side_profile(book, is_buy, draw)
        for group in groups.side(is_buy).tolist():
            total, cap = book.totals[group], int(groups.able[group])
            if cap < 0:
                if profile is None or profile.count < CAPS_FROM or not profile.stands_out(total):
                    continue
                cap = profile.cap
            if total > cap:
                rows = groups.rows(group)
                before = np.cumsum(out[rows]) - out[rows]
                out[rows] = np.clip(cap - before, 0, out[rows])
    return out


def cap_quantities(book: OrderBook, draw: int = 0) -> Floats:
    """Return the quantities after caps."""
    counted = cap_fixed_point(book, draw)
    out = np.array(book.quantities, np.float64)
    less = counted < book.sizes
    out[less] = counted[less] * book.step
    return out


def find_flags(
    book: OrderBook,
    price: float | None,
    volume: float,
    price_without: Mapping[str, float | None],
    *,
    draw: int = 0,
    is_strict: bool = False,
) -> list[Flag]:
    """Return all flags of a cleared round, by participant and kind.

    Parameters
    ----------
    book
        Quantities as sent, before caps.
    price, volume
        The clearing result; the price is None if nothing was traded.
    price_without
        For participants of :func:`find_high_sellers`: the price if they had asked the reference.
    draw
        The seed of the round's sample of participants.
    is_strict
        Whether orders at the price do not trade: under trade reduction.
    """
    flags: list[Flag] = []
    for is_buy in (True, False):
        flags += _flag_oversized(book, is_buy, draw)
        flags += _price_outliers(book, _side(book, is_buy))
    flags += _flag_wash_trades(book)
    flags += _flag_withholding(book, price, is_strict)
    for name, other in price_without.items():
        if price is not None and other is not None and price - other > IMPACT_SHARE * abs(price):
            flags.append(Flag(name, "conduct-impact", f"price {price:g} instead of {other:g}"))
    flags += _flag_pivotal(book, volume)
    unique = {(flag.participant, flag.kind): flag for flag in flags}
    return [unique[key] for key in sorted(unique)]


def _flag_oversized(book: OrderBook, is_buy: bool, draw: int) -> list[Flag]:
    flags, groups, common = [], book.groups, side_profile(book, is_buy, draw)
    chosen = groups.side(is_buy).tolist()
    sent = np.bincount(groups.of_order, book.quantities, len(groups.owner))
    whole = float(sent[chosen].sum())
    for group in chosen:
        name, total = book.names[groups.owner[group]], book.totals[group]
        able = int(groups.able[group])
        is_over = 0 <= able < total
        if common is not None and (able < 0 or is_over) and common.stands_out(total):
            reason = f"{100 * sent[group] / whole:.0f} % of its side, far above the others"
            flags.append(Flag(name, "spoof", reason))
        if is_over:
            reason = f"orders {sent[group]:g} with a capability of {able * book.step:g}"
            flags.append(Flag(name, "out-of-capability", reason))
    return flags


def _price_outliers(book: OrderBook, side: _Side) -> list[Flag]:
    if len(side.names) < 4:
        return []
    means = _median_prices(book, side)
    middle = float(np.median(means))
    spread = max(_SIGMA * float(np.median(np.abs(means - middle))), 0.02 * abs(middle), 1e-12)
    return [
        Flag(side.names[k], "outlier", f"price {means[k]:g}, the median is {middle:g}")
        for k in np.flatnonzero(np.abs(means - middle) / spread > PRICE_SCORE)
    ]


def _flag_wash_trades(book: OrderBook) -> list[Flag]:
    best: dict[str, list[float]] = {}
    for row, name in enumerate(book.participants):
        if book.sizes[row] > 0:
            bounds = best.setdefault(name, [-np.inf, np.inf])
            if book.is_buy[row]:
                bounds[0] = max(bounds[0], float(book.prices[row]))
            else:
                bounds[1] = min(bounds[1], float(book.prices[row]))
    return [
        Flag(name, "wash", f"buys up to {buys:g} and sells from {sells:g}")
        for name, (buys, sells) in best.items()
        if buys >= sells
    ]


def _flag_withholding(book: OrderBook, price: float | None, is_strict: bool) -> list[Flag]:
    if price is None:
        return []
    flags, groups = [], book.groups
    for group in groups.side(False).tolist():
        able, total = int(groups.able[group]), book.totals[group]
        if able <= 0 or not 0 < 2 * total < able:
            continue
        rows = groups.rows(group)
        least = float(book.prices[rows[book.sizes[rows] > 0]].min())
        if least < price or (least == price and not is_strict):
            reason = f"offers {total * book.step:g} of {able * book.step:g} although it would gain"
            flags.append(Flag(book.names[groups.owner[group]], "withholding", reason))
    return flags


def _flag_pivotal(book: OrderBook, volume: float) -> list[Flag]:
    """Flag the sellers without whom the traded volume could not be supplied."""
    groups = book.groups
    sellers = groups.side(False).tolist()
    whole = sum(book.totals[group] for group in sellers)
    above, below = influence_of(len(sellers))
    return [
        Flag(book.names[groups.owner[group]], "pivotal", "without it demand could not be met")
        for group in sellers
        if book.totals[group] * below > whole * above
        and (whole - book.totals[group]) * book.step < volume * (1 - 1e-12)
    ]


def find_high_sellers(book: OrderBook) -> dict[str, float]:
    """Return sellers that ask far more than others do, and the reference to compare with."""
    sellers = _side(book, False)
    if len(sellers.names) < 4:
        return {}
    means = _median_prices(book, sellers)
    middle = float(np.median(means))
    spread = _SIGMA * float(np.median(np.abs(means - middle)))
    limit = middle + max(3 * spread, 0.5 * abs(middle))
    return {sellers.names[k]: middle for k in np.flatnonzero(means > limit)}


def payment_cycles(
    transfers: Sequence[tuple[str, str, float]], *, gross_min: float = 0.0
) -> list[Flag]:
    """Flag pairs whose payments to each other cancel out over several rounds.

    Parameters
    ----------
    transfers
        Who paid whom how much, for bilateral contracts beside the pool.
    gross_min
        Pairs that paid each other less in total are left alone.
    """
    sums: dict[tuple[str, str], list[float]] = {}
    for payer, payee, amount in transfers:
        first, second = sorted((payer, payee))
        entry = sums.setdefault((first, second), [0.0, 0.0])
        entry[0 if payer == first else 1] += amount
    flags = []
    for (first, second), (there, back) in sums.items():
        gross = there + back
        if min(there, back) > 0 and gross >= gross_min and abs(there - back) < 0.1 * gross:
            reason = f"{first} and {second} paid each other {gross:g}, {abs(there - back):g} net"
            flags += [Flag(name, "payment-cycle", reason) for name in (first, second)]
    return flags


def next_weight(weight: float, kinds: frozenset[str]) -> float:
    """Return a participant's weight for the next round from this round's flags.

    A serious flag multiplies it by 0.1 and another flag by 0.5. Without a flag, or if it is only
    pivotal, it recovers by a fifth.
    """
    if kinds & SERIOUS:
        return max(0.1 * weight, WEIGHT_FLOOR)
    if kinds - {"pivotal"}:
        return max(0.5 * weight, WEIGHT_FLOOR)
    return min(1.0, weight * 1.2 + 0.02)
