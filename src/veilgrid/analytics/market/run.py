"""Clear one market round on a local committee and build its JSON object.

A *round* is one clearing of the market, and a *tick* is a price as a multiple of the price
resolution. A *flag* marks a participant as suspected of manipulation, and a *cap* limits an
oversized order.
"""

import gc
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import numpy as np

from veilgrid.analytics.market.allocation import UNIT, steps_of
from veilgrid.analytics.market.auction import (
    REDUCTION,
    Cleared,
    Mask,
    allocate,
    best_welfare,
    clear,
    digit_count,
    encode,
    layout_of,
    payments,
    rations_of,
    rule_for,
)
from veilgrid.analytics.market.counterfactual_price import Curves
from veilgrid.analytics.market.order_shares import CHUNK
from veilgrid.analytics.market.orders import WEIGHT_STEPS, Orders, QuantisedOrders, quantise_orders
from veilgrid.analytics.market.program import OrderBookRound, RoundOutput
from veilgrid.analytics.market.surveillance_cleartext import (
    ON_SHARES,
    Flag,
    OrderBook,
    cap_fixed_point,
    find_flags,
    find_high_sellers,
)
from veilgrid.errors import invariant
from veilgrid.mpc.cleartext import Plain
from veilgrid.mpc.inputs.batch import ProgressCallback, no_progress, plain_batch
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.inputs.private_output import read_each
from veilgrid.mpc.session.run_local_batch import bulk_round


@dataclass(frozen=True, slots=True, eq=False)
class MarketRound:
    """A cleared set of orders.

    Attributes
    ----------
    traded : (order,), weighted fixed-point units
        The exact allocation; both sides have the same sum.
    effective : (order,), weighted fixed-point units
        The quantities after caps and weights.
    rejected
        The reason for each rejected row.
    kinds
        The committee's flags by participant index; None if it did not screen the orders.
    draw
        The seed of the sample that determined the typical order size.
    opened : (order,), weighted fixed-point units
        The quantity that each order's owner opened; None for a cleartext run.
    """

    cleared: Cleared
    traded: Integers
    effective: Integers
    rejected: dict[str, str]
    seconds: float = 0.0
    octets: int = 0
    kinds: dict[int, tuple[str, ...]] | None = None
    draw: int = 0
    opened: Integers | None = None


def clear_orders(
    grid: QuantisedOrders,
    is_buy: Mask,
    weights: Integers,
    rule: str,
    seed: int | None,
    *,
    plain: bool = False,
    screens: bool = True,
    progress: ProgressCallback = no_progress,
) -> MarketRound:
    """Clear the orders on a committee, or in cleartext if ``plain`` is set.

    If ``screens`` is false, no flags or caps are computed and the quantities count in full.
    """
    multipliers = _multipliers(weights)
    if plain:
        return _clear_in_cleartext(grid, is_buy, multipliers, rule)
    digits = digit_count(int(grid.ticks.max(initial=0)) + 1)
    bits = max(int(grid.quantities.max(initial=0)).bit_length(), 1)
    layout = layout_of(2**bits - 1, digits)
    names = [str(row) for row in range(len(is_buy))]
    round_ = OrderBookRound(
        layout=layout,
        groups=grid.book.groups,
        weights=multipliers,
        rule=rule,
        unit=1 if multipliers is not weights else WEIGHT_STEPS,
        screens=screens,
    )

    def inputs(rows: Integers) -> Integers:
        return encode(layout, grid.ticks[rows], grid.quantities[rows])

    run = bulk_round(b"market", layout, names, inputs, round_.evaluate, seed=seed, told=progress)
    if len(names) > CHUNK:
        gc.collect()  # The parties form reference cycles, which hold all submitted messages.
    output: RoundOutput = run.told[0]
    capped = cap_fixed_point(grid.book, output.draw) if screens else grid.quantities.copy()
    for name in run.flags:
        capped[int(name)] = 0
    effective = capped * multipliers
    padded = [entry.padded for entry in run.told]
    scaled_allocations = read_each(padded, run.pads, run.degree)
    opened = np.array([steps_of(entry) for entry in scaled_allocations], np.int64)
    clearing = rations_of(output.price, grid.ticks, effective, is_buy)
    traded = allocate(clearing, grid.ticks, effective, is_buy)
    invariant(
        bool((np.abs(traded - opened) <= 1 + effective // UNIT).all()),
        "each opened allocation matches the cleartext one up to rounding",
    )
    return MarketRound(
        clearing,
        traded,
        effective,
        run.flags,
        run.seconds,
        run.octets,
        output.kinds if screens else None,
        output.draw,
        opened,
    )


def _clear_in_cleartext(
    grid: QuantisedOrders, is_buy: Mask, scaled: Integers, rule: str
) -> MarketRound:
    capped = cap_fixed_point(grid.book)
    digits = digit_count(int(grid.ticks.max(initial=0)) + 1)
    layout = layout_of(2 ** max(int(capped.max(initial=0)).bit_length(), 1) - 1, digits)
    mpc = Plain()
    batch = plain_batch(mpc, layout, encode(layout, grid.ticks, capped))
    clearing: Any = mpc.run(clear(mpc, batch, is_buy, scaled, rule))
    effective = capped * scaled
    return MarketRound(clearing, allocate(clearing, grid.ticks, effective, is_buy), effective, {})


def resolve_rule(book: OrderBook, rule: str) -> str:
    """Return the rule, from the number of bidders with a quantity where it is ``auto``."""
    if rule != "auto":
        return rule
    active = [
        {
            book.participants[int(k)]
            for k in np.flatnonzero((book.is_buy == side) & (book.quantities > 0))
        }
        for side in (True, False)
    ]
    return rule_for(len(active[0]), len(active[1]))


def _empty_clearing(rule: str) -> Cleared:
    return Cleared(rule, 0, 0, 0, 0, 0, 0, 0)


def clear_round(
    orders: Orders,
    rule: str = "auto",
    seed: int | None = None,
    progress: ProgressCallback = no_progress,
) -> dict[str, Any]:
    """Clear one round and return the JSON object of ``veilgrid market``."""
    book, quantised = orders.book, quantise_orders(orders)
    effective_rule = resolve_rule(book, rule)
    if quantised.quantities.sum() == 0:
        empty = np.zeros(len(quantised.ticks), np.int64)
        outcome = MarketRound(_empty_clearing(effective_rule), empty, empty, {})
    else:
        outcome = clear_orders(
            quantised, book.is_buy, orders.weights, effective_rule, seed, progress=progress
        )
    return report_of(orders, quantised, outcome, effective_rule)


def report_of(
    orders: Orders, grid: QuantisedOrders, outcome: MarketRound, rule: str
) -> dict[str, Any]:
    """Build the JSON object of a round from the cleartext orders and the outcome."""
    book = orders.book
    weight_scale = 1 if (orders.weights == WEIGHT_STEPS).all() else WEIGHT_STEPS
    unit = grid.step / weight_scale
    volume = float(outcome.cleared.volume * unit)
    exact_price = grid.price(outcome.cleared.price) if outcome.cleared.volume else None
    price = None if exact_price is None else float(exact_price)
    amounts = payments(outcome.traded, book.is_buy, (exact_price or Fraction(0)) * unit * 10**6)
    signs = np.where(book.is_buy, 1, -1)
    numerators: dict[int, int] = {}  # By denominator, to avoid slow Fraction arithmetic.
    for sign, limit, traded in zip(
        signs.tolist(), orders.exact_prices, outcome.traded.tolist(), strict=True
    ):
        if traded:
            denominator = limit.denominator
            numerators[denominator] = (
                numerators.get(denominator, 0) + sign * limit.numerator * traded
            )
    welfare = unit * sum(
        Fraction(numerator, denominator) for denominator, numerator in numerators.items()
    )
    return {
        "price": price,
        "volume": volume,
        "welfare": float(welfare),
        "welfare_optimum": float(_optimum(orders, grid, outcome) * unit),
        "rule": rule,
        "trades": _trades(book, outcome.traded, amounts, unit),
        "flags": flags_to_json(_flags(orders, grid, outcome, rule, price, volume)),
        "rejected": [
            {"participant": book.participants[int(row)], "reason": reason}
            for row, reason in outcome.rejected.items()
        ]
        + [
            {"participant": name, "reason": reason, "row": "left out"}
            for name, reason in orders.skipped
        ],
        "price_low": float(grid.price(Fraction(outcome.cleared.low))) if volume else None,
        "price_high": float(grid.price(Fraction(outcome.cleared.high))) if volume else None,
        "surplus": sum(amounts) / 1e6,
        "tick": float(grid.tick),
        "bidders": len(set(book.participants)),
        "seconds": outcome.seconds,
        "bytes": outcome.octets,
    }


def _optimum(orders: Orders, grid: QuantisedOrders, outcome: MarketRound) -> Fraction:
    """Return the maximum welfare of the capped and weighted quantities under any rule."""
    best = best_welfare(grid.ticks, outcome.effective, orders.book.is_buy)
    return best * grid.tick


def _flags(
    orders: Orders,
    grid: QuantisedOrders,
    outcome: MarketRound,
    rule: str,
    price: float | None,
    volume: float,
) -> list[Flag]:
    """Return the committee's flags together with those that need the cleartext orders."""
    book = grid.book
    cleartext_flags = find_flags(
        book,
        price,
        volume,
        _references(orders, grid, rule),
        draw=outcome.draw,
        is_strict=rule == REDUCTION,
    )
    if outcome.kinds is None:
        return cleartext_flags
    reasons = {(flag.participant, flag.kind): flag.reason for flag in cleartext_flags}
    raised = [(book.names[owner], kind) for owner, kinds in outcome.kinds.items() for kind in kinds]
    flags = [Flag(*flag, reasons.get(flag, "found by the committee")) for flag in set(raised)]
    flags += [flag for flag in cleartext_flags if flag.kind not in ON_SHARES]
    return sorted(flags, key=lambda flag: (flag.participant, flag.kind))


def flags_to_json(flags: list[Flag]) -> list[dict[str, str]]:
    """Return flags in their JSON form."""
    return [
        {"participant": flag.participant, "kind": flag.kind, "reason": flag.reason}
        for flag in flags
    ]


def _trades(
    book: OrderBook, traded: Integers, money: list[int], step: Fraction
) -> list[dict[str, Any]]:
    """Return one entry for each participant and side that trades."""
    sums: dict[tuple[str, bool], list[int]] = {}
    for row in np.flatnonzero(traded):
        entry = sums.setdefault((book.participants[int(row)], bool(book.is_buy[row])), [0, 0])
        entry[0] += int(traded[row])
        entry[1] += money[row]
    return [
        {
            "participant": name,
            "side": "buy" if buys else "sell",
            "quantity": float(quantity * step),
            "payment": payment / 1e6,
        }
        for (name, buys), (quantity, payment) in sums.items()
    ]


def _references(orders: Orders, grid: QuantisedOrders, rule: str) -> dict[str, float | None]:
    """Return the price that would result if each high-priced seller bid the median."""
    suspects = find_high_sellers(orders.book)
    if not suspects:
        return {}
    book, multipliers = grid.book, _multipliers(orders.weights)
    curves = Curves(grid.ticks, cap_fixed_point(book) * multipliers, book.is_buy, rule)
    rows: dict[str, list[int]] = {name: [] for name in suspects}
    for row in np.flatnonzero(~book.is_buy).tolist():
        if book.participants[row] in rows:
            rows[book.participants[row]].append(row)
    prices: dict[str, float | None] = {}
    for name, reference in suspects.items():
        reference_tick = (Fraction(str(reference)) - grid.lowest) / grid.tick
        price = curves.price_if(np.array(rows[name], np.int64), reference_tick)
        prices[name] = None if price is None else float(grid.price(price))
    return prices


def _multipliers(weights: Integers) -> Integers:
    """Return the multipliers for the quantities; all ones if no weight is reduced."""
    return weights if (weights != WEIGHT_STEPS).any() else np.ones_like(weights)
