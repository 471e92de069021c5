"""Flag suspicious market orders in cleartext, and derive weights from the flags [analytics 6.6].

A flag changes neither the round in which it is raised nor any price. It lowers the weight of the
participant's quantities in the next round.

``flag_orders_mpc.py`` computes five of these flags on shares, so their rules must be changed in
both modules. The size thresholds that they share are in ``size_threshold_tables.py``.

A *group* is the set of one participant's orders on one side. The flag for an outsized order is
called ``spoof``, and ``conduct-impact`` is the conduct-and-impact test for market power. A seller
is ``pivotal`` if demand cannot be met without it. A *cap* limits the quantity of an oversized
order, and a side's *size profile* is the median and spread of its participants' quantities.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import numpy as np
import numpy.typing as npt

from veilgrid.analytics.market.auction import Mask
from veilgrid.analytics.market.flag_orders_mpc import CAP_BIDDERS_MIN, OrderGroups
from veilgrid.analytics.market.size_threshold_tables import (
    SIDE_PARTICIPANTS_MIN,
    SizeProfile,
    compute_profile,
    market_share_fraction,
)
from veilgrid.grid.network import Floats
from veilgrid.mpc.inputs.layout import Integers

PRICE_SCORE: Final = 6.0
"""The robust z-score above which a participant's price is an outlier."""
PRICE_IMPACT_MIN: Final = 0.05
"""The relative price increase from which a high-priced seller is flagged."""
WEIGHT_FLOOR: Final = 0.02
DEFAULT_QUANTITY_UNIT: Final = 1e-6
_MAD_TO_SD: Final = 1.4826

SERIOUS_KINDS: Final = frozenset(
    {"spoof", "wash", "withholding", "out-of-capability", "payment-cycle"}
)
MPC_KINDS: Final = frozenset({"spoof", "wash", "withholding", "out-of-capability", "pivotal"})
"""Kinds that a committee finds without revealing an order (see ``flag_orders_mpc.py``)."""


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
    quantised : (order,) or None
        Quantities in fixed-point units; None derives them from ``quantity_unit``.
    quantity_unit
        The size of a fixed-point unit.
    """

    participants: Sequence[str]
    is_buy: Mask
    prices: Floats
    quantities: Floats
    capabilities: Floats
    quantised: Integers | None = None
    quantity_unit: float = DEFAULT_QUANTITY_UNIT

    @cached_property
    def names(self) -> list[str]:
        """Participants, in the order of their first rows."""
        return list(dict.fromkeys(self.participants))

    @cached_property
    def fixed_point_quantities(self) -> Integers:
        """The quantities in fixed-point units: (order,)."""
        if self.quantised is not None:
            return self.quantised
        return np.rint(self.quantities / self.quantity_unit).astype(np.int64)

    @cached_property
    def groups(self) -> OrderGroups:
        """The public grouping of the orders by participant and side."""
        numbers = {name: number for number, name in enumerate(self.names)}
        owners = np.array([numbers[name] for name in self.participants], np.int64)
        is_known = ~np.isnan(self.capabilities)
        capabilities = np.full(len(owners), -1, np.int64)
        capabilities[is_known] = np.floor(
            self.capabilities[is_known] / self.quantity_unit * (1 + 1e-12) + 1e-9
        )
        return OrderGroups(owners, self.is_buy, capabilities)

    @cached_property
    def totals(self) -> list[int]:
        """The total quantity of each group, in fixed-point units."""
        totals = [0] * len(self.groups.group_owners)
        for group, size in zip(
            self.groups.group_of_order.tolist(), self.fixed_point_quantities.tolist(), strict=True
        ):
            totals[group] += size
        return totals


@dataclass(frozen=True, slots=True, eq=False)
class _Side:
    """Participants of one side that offer something, with their total quantities."""

    names: list[str]
    rows: list[npt.NDArray[np.intp]]
    totals: Floats
    capabilities: Floats


def _summarise_side(book: OrderBook, is_buy: bool) -> _Side:
    grouped: dict[str, list[int]] = {}
    for row in np.flatnonzero((book.is_buy == is_buy) & (book.quantities > 0)):
        grouped.setdefault(book.participants[int(row)], []).append(int(row))
    rows = [np.array(indices, np.intp) for indices in grouped.values()]
    totals = np.array([book.quantities[indices].sum() for indices in rows])
    capabilities = np.array([book.capabilities[indices].max() for indices in rows])
    return _Side(list(grouped), rows, totals, capabilities)


def _median_prices(book: OrderBook, side: _Side) -> Floats:
    """Return the median price of each participant's orders."""
    medians = book.prices[[rows[0] for rows in side.rows]]
    for index, rows in enumerate(side.rows):
        if len(rows) > 1:
            medians[index] = np.median(book.prices[rows])
    return medians


def side_profile(book: OrderBook, is_buy: bool, sample_seed: int = 0) -> SizeProfile | None:
    """Return the size profile of a side, or None if it has too few participants."""
    groups = book.groups.on_side(is_buy)
    if len(groups) < SIDE_PARTICIPANTS_MIN:
        return None
    return compute_profile([book.totals[int(group)] for group in groups], sample_seed, int(is_buy))


def cap_fixed_point(book: OrderBook, sample_seed: int = 0) -> Integers:
    """Return the fixed-point quantities after caps.

    A participant with a verified capability is capped at it. An outlier without one is capped at
    twice the median participant of its side, or at the maximum share of one bidder if that is less.
    Orders are filled in row order. The committee computes the same on shares.
    """
    groups, capped = book.groups, np.array(book.fixed_point_quantities, np.int64)
    for is_buy in (True, False):
        profile = side_profile(book, is_buy, sample_seed)
        for group in groups.on_side(is_buy).tolist():
            total, cap = book.totals[group], int(groups.group_capabilities[group])
            if cap < 0:
                if (
                    profile is None
                    or profile.count < CAP_BIDDERS_MIN
                    or not profile.is_outlier(total)
                ):
                    continue
                cap = profile.cap
            if total > cap:
                rows = groups.rows(group)
                cumulative_before = np.cumsum(capped[rows]) - capped[rows]
                capped[rows] = np.clip(cap - cumulative_before, 0, capped[rows])
    return capped


def cap_quantities(book: OrderBook, sample_seed: int = 0) -> Floats:
    """Return the quantities after caps."""
    capped = cap_fixed_point(book, sample_seed)
    quantities = np.array(book.quantities, np.float64)
    is_capped = capped < book.fixed_point_quantities
    quantities[is_capped] = capped[is_capped] * book.quantity_unit
    return quantities


def find_flags(
    book: OrderBook,
    price: float | None,
    volume: float,
    counterfactual_prices: Mapping[str, float | None],
    *,
    sample_seed: int = 0,
    is_strict: bool = False,
) -> list[Flag]:
    """Return all flags of a cleared round, by participant and kind.

    Parameters
    ----------
    book
        Quantities as sent, before caps.
    price, volume
        The clearing result; the price is None if nothing was traded.
    counterfactual_prices
        For participants of :func:`find_high_sellers`: the price if they had asked the median price.
    sample_seed
        The seed of the sample of participants from which the size profiles are estimated.
    is_strict
        Whether orders at exactly the clearing price are excluded, as under trade reduction.
    """
    flags: list[Flag] = []
    for is_buy in (True, False):
        flags += _flag_oversized(book, is_buy, sample_seed)
        flags += _flag_price_outliers(book, _summarise_side(book, is_buy))
    flags += _flag_wash_trades(book)
    flags += _flag_withholding(book, price, is_strict)
    for name, counterfactual in counterfactual_prices.items():
        if (
            price is not None
            and counterfactual is not None
            and price - counterfactual > PRICE_IMPACT_MIN * abs(price)
        ):
            flags.append(
                Flag(name, "conduct-impact", f"price {price:g} instead of {counterfactual:g}")
            )
    flags += _flag_pivotal(book, volume)
    unique = {(flag.participant, flag.kind): flag for flag in flags}
    return [unique[key] for key in sorted(unique)]


def _flag_oversized(book: OrderBook, is_buy: bool, sample_seed: int) -> list[Flag]:
    flags, groups, profile = [], book.groups, side_profile(book, is_buy, sample_seed)
    side_groups = groups.on_side(is_buy).tolist()
    ordered = np.bincount(groups.group_of_order, book.quantities, len(groups.group_owners))
    side_total = float(ordered[side_groups].sum())
    for group in side_groups:
        name, total = book.names[groups.group_owners[group]], book.totals[group]
        capability = int(groups.group_capabilities[group])
        is_over = 0 <= capability < total
        if profile is not None and (capability < 0 or is_over) and profile.is_outlier(total):
            reason = f"{100 * ordered[group] / side_total:.0f} % of its side, far above the others"
            flags.append(Flag(name, "spoof", reason))
        if is_over:
            reason = (
                f"orders {ordered[group]:g} with a capability of "
                f"{capability * book.quantity_unit:g}"
            )
            flags.append(Flag(name, "out-of-capability", reason))
    return flags


def _flag_price_outliers(book: OrderBook, side: _Side) -> list[Flag]:
    if len(side.names) < 4:
        return []
    prices = _median_prices(book, side)
    median = float(np.median(prices))
    deviation = max(
        _MAD_TO_SD * float(np.median(np.abs(prices - median))), 0.02 * abs(median), 1e-12
    )
    return [
        Flag(side.names[k], "outlier", f"price {prices[k]:g}, the median is {median:g}")
        for k in np.flatnonzero(np.abs(prices - median) / deviation > PRICE_SCORE)
    ]


def _flag_wash_trades(book: OrderBook) -> list[Flag]:
    best: dict[str, list[float]] = {}
    for row, name in enumerate(book.participants):
        if book.fixed_point_quantities[row] > 0:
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
    for group in groups.on_side(False).tolist():
        capability, total = int(groups.group_capabilities[group]), book.totals[group]
        if capability <= 0 or not 0 < 2 * total < capability:
            continue
        rows = groups.rows(group)
        lowest_price = float(book.prices[rows[book.fixed_point_quantities[rows] > 0]].min())
        if lowest_price < price or (lowest_price == price and not is_strict):
            reason = (
                f"offers {total * book.quantity_unit:g} of {capability * book.quantity_unit:g} "
                "although it would gain"
            )
            flags.append(Flag(book.names[groups.group_owners[group]], "withholding", reason))
    return flags


def _flag_pivotal(book: OrderBook, volume: float) -> list[Flag]:
    """Flag the sellers without whom the traded volume could not be supplied."""
    groups = book.groups
    sellers = groups.on_side(False).tolist()
    side_total = sum(book.totals[group] for group in sellers)
    share_numerator, share_denominator = market_share_fraction(len(sellers))
    return [
        Flag(
            book.names[groups.group_owners[group]], "pivotal", "without it demand could not be met"
        )
        for group in sellers
        if book.totals[group] * share_denominator > side_total * share_numerator
        and (side_total - book.totals[group]) * book.quantity_unit < volume * (1 - 1e-12)
    ]


def find_high_sellers(book: OrderBook) -> dict[str, float]:
    """Map each seller that asks far more than the others to the sellers' median price."""
    sellers = _summarise_side(book, False)
    if len(sellers.names) < 4:
        return {}
    prices = _median_prices(book, sellers)
    median = float(np.median(prices))
    deviation = _MAD_TO_SD * float(np.median(np.abs(prices - median)))
    limit = median + max(3 * deviation, 0.5 * abs(median))
    return {sellers.names[k]: median for k in np.flatnonzero(prices > limit)}


def flag_payment_cycles(
    transfers: Sequence[tuple[str, str, float]], *, gross_min: float = 0.0
) -> list[Flag]:
    """Flag pairs whose payments to each other cancel out over several rounds.

    Parameters
    ----------
    transfers
        Who paid whom how much, for bilateral contracts outside the auction.
    gross_min
        Pairs that paid each other less in total are not flagged.
    """
    sums: dict[tuple[str, str], list[float]] = {}
    for payer, payee, amount in transfers:
        first, second = sorted((payer, payee))
        entry = sums.setdefault((first, second), [0.0, 0.0])
        entry[0 if payer == first else 1] += amount
    flags = []
    for (first, second), (forward, backward) in sums.items():
        gross = forward + backward
        if (
            min(forward, backward) > 0
            and gross >= gross_min
            and abs(forward - backward) < 0.1 * gross
        ):
            reason = (
                f"{first} and {second} paid each other {gross:g}, {abs(forward - backward):g} net"
            )
            flags += [Flag(name, "payment-cycle", reason) for name in (first, second)]
    return flags


def next_weight(weight: float, kinds: frozenset[str]) -> float:
    """Return a participant's weight for the next round from this round's flags.

    A serious flag multiplies it by 0.1 and another flag by 0.5. Without a flag, or if it is only
    pivotal, it recovers by a fifth.
    """
    if kinds & SERIOUS_KINDS:
        return max(0.1 * weight, WEIGHT_FLOOR)
    if kinds - {"pivotal"}:
        return max(0.5 * weight, WEIGHT_FLOOR)
    return min(1.0, weight * 1.2 + 0.02)
