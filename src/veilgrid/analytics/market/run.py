"""Clear one market round on a local committee and build its JSON object."""

import gc
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import numpy as np

from veilgrid.analytics.market.allocation import ALLOCATION_SCALE, unscale_allocation
from veilgrid.analytics.market.auction import (
    TRADE_REDUCTION,
    Clearing,
    Mask,
    allocate,
    clear,
    compute_clearing,
    compute_payments,
    default_rule,
    digit_count,
    encode_orders,
    max_welfare,
    order_layout,
)
from veilgrid.analytics.market.counterfactual_price import SupplyDemandCurves
from veilgrid.analytics.market.flag_orders_cleartext import (
    MPC_KINDS,
    Flag,
    OrderBook,
    cap_fixed_point,
    find_flags,
    find_high_sellers,
)
from veilgrid.analytics.market.order_shares import CHUNK
from veilgrid.analytics.market.orders import WEIGHT_SCALE, Orders, QuantisedOrders, quantise_orders
from veilgrid.analytics.market.program import OrderBookRound, RoundOutput
from veilgrid.errors import invariant
from veilgrid.mpc.cleartext import CleartextEngine
from veilgrid.mpc.inputs.batch import ProgressCallback, cleartext_batch, no_progress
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
    flags
        The committee's flags by participant index; None if it did not screen the orders.
    sample_seed
        The seed of the sample of participants from which the median size was estimated.
    opened : (order,), weighted fixed-point units
        The quantity that each order's owner opened; None for a cleartext run.
    """

    clearing: Clearing
    traded: Integers
    effective: Integers
    rejected: dict[str, str]
    seconds: float = 0.0
    byte_count: int = 0
    flags: dict[int, tuple[str, ...]] | None = None
    sample_seed: int = 0
    opened: Integers | None = None


def clear_orders(
    quantised: QuantisedOrders,
    is_buy: Mask,
    weights: Integers,
    rule: str,
    seed: int | None,
    *,
    in_cleartext: bool = False,
    screens_orders: bool = True,
    progress: ProgressCallback = no_progress,
) -> MarketRound:
    """Clear the orders on a committee, or in cleartext if ``in_cleartext`` is set.

    If ``screens_orders`` is false, no flags or caps are computed and the quantities count in full.
    """
    multipliers = _multipliers(weights)
    if in_cleartext:
        return _clear_in_cleartext(quantised, is_buy, multipliers, rule)
    digits = digit_count(int(quantised.ticks.max(initial=0)) + 1)
    bits = max(int(quantised.quantities.max(initial=0)).bit_length(), 1)
    layout = order_layout(2**bits - 1, digits)
    names = [str(row) for row in range(len(is_buy))]
    round_ = OrderBookRound(
        layout=layout,
        groups=quantised.book.groups,
        weights=multipliers,
        rule=rule,
        weight_scale=1 if multipliers is not weights else WEIGHT_SCALE,
        screens_orders=screens_orders,
    )

    def inputs(rows: Integers) -> Integers:
        return encode_orders(layout, quantised.ticks[rows], quantised.quantities[rows])

    run = bulk_round(
        b"market", layout, names, inputs, round_.evaluate, seed=seed, progress=progress
    )
    if len(names) > CHUNK:
        gc.collect()  # The parties form reference cycles, which hold all submitted messages.
    output: RoundOutput = run.party_results[0]
    capped = (
        cap_fixed_point(quantised.book, output.sample_seed)
        if screens_orders
        else quantised.quantities.copy()
    )
    for name in run.flags:
        capped[int(name)] = 0
    effective = capped * multipliers
    padded = [entry.padded_allocations for entry in run.party_results]
    scaled_allocations = read_each(padded, run.pads, run.degree)
    opened = np.array([unscale_allocation(entry) for entry in scaled_allocations], np.int64)
    clearing = compute_clearing(output.price, quantised.ticks, effective, is_buy)
    traded = allocate(clearing, quantised.ticks, effective, is_buy)
    invariant(
        bool((np.abs(traded - opened) <= 1 + effective // ALLOCATION_SCALE).all()),
        "each opened allocation matches the cleartext one up to rounding",
    )
    return MarketRound(
        clearing,
        traded,
        effective,
        run.flags,
        run.seconds,
        run.bytes_sent,
        output.flags if screens_orders else None,
        output.sample_seed,
        opened,
    )


def _clear_in_cleartext(
    quantised: QuantisedOrders, is_buy: Mask, multipliers: Integers, rule: str
) -> MarketRound:
    capped = cap_fixed_point(quantised.book)
    digits = digit_count(int(quantised.ticks.max(initial=0)) + 1)
    layout = order_layout(2 ** max(int(capped.max(initial=0)).bit_length(), 1) - 1, digits)
    mpc = CleartextEngine()
    batch = cleartext_batch(mpc, layout, encode_orders(layout, quantised.ticks, capped))
    clearing: Any = mpc.run(clear(mpc, batch, is_buy, multipliers, rule))
    effective = capped * multipliers
    return MarketRound(
        clearing, allocate(clearing, quantised.ticks, effective, is_buy), effective, {}
    )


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
    return default_rule(len(active[0]), len(active[1]))


def _empty_clearing(rule: str) -> Clearing:
    return Clearing(rule, 0, 0, 0, 0, 0, 0, 0)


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
    return build_market_report(orders, quantised, outcome, effective_rule)


def build_market_report(
    orders: Orders, quantised: QuantisedOrders, outcome: MarketRound, rule: str
) -> dict[str, Any]:
    """Build the JSON object of a round from the cleartext orders and the outcome."""
    book = orders.book
    weight_scale = 1 if (orders.weights == WEIGHT_SCALE).all() else WEIGHT_SCALE
    unit = quantised.quantity_unit / weight_scale
    volume = float(outcome.clearing.volume * unit)
    exact_price = quantised.price(outcome.clearing.price) if outcome.clearing.volume else None
    price = None if exact_price is None else float(exact_price)
    amounts = compute_payments(
        outcome.traded, book.is_buy, (exact_price or Fraction(0)) * unit * 10**6
    )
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
        "welfare_optimum": float(_optimal_welfare(orders, quantised, outcome) * unit),
        "rule": rule,
        "trades": _list_trades(book, outcome.traded, amounts, unit),
        "flags": flags_to_json(_collect_flags(orders, quantised, outcome, rule, price, volume)),
        "rejected": [
            {"participant": book.participants[int(row)], "reason": reason}
            for row, reason in outcome.rejected.items()
        ]
        + [
            {"participant": name, "reason": reason, "row": "left out"}
            for name, reason in orders.skipped
        ],
        "price_low": float(quantised.price(Fraction(outcome.clearing.low))) if volume else None,
        "price_high": float(quantised.price(Fraction(outcome.clearing.high))) if volume else None,
        "surplus": sum(amounts) / 1e6,
        "tick": float(quantised.tick),
        "bidders": len(set(book.participants)),
        "seconds": outcome.seconds,
        "bytes": outcome.byte_count,
    }


def _optimal_welfare(orders: Orders, quantised: QuantisedOrders, outcome: MarketRound) -> Fraction:
    """Return the maximum welfare of the capped and weighted quantities under any rule."""
    best = max_welfare(quantised.ticks, outcome.effective, orders.book.is_buy)
    return best * quantised.tick


def _collect_flags(
    orders: Orders,
    quantised: QuantisedOrders,
    outcome: MarketRound,
    rule: str,
    price: float | None,
    volume: float,
) -> list[Flag]:
    """Return the committee's flags together with those that need the cleartext orders."""
    book = quantised.book
    cleartext_flags = find_flags(
        book,
        price,
        volume,
        _counterfactual_prices(orders, quantised, rule, outcome.sample_seed),
        sample_seed=outcome.sample_seed,
        is_strict=rule == TRADE_REDUCTION,
    )
    if outcome.flags is None:
        return cleartext_flags
    reasons = {(flag.participant, flag.kind): flag.reason for flag in cleartext_flags}
    raised = [(book.names[owner], kind) for owner, kinds in outcome.flags.items() for kind in kinds]
    flags = [Flag(*flag, reasons.get(flag, "found by the committee")) for flag in set(raised)]
    flags += [flag for flag in cleartext_flags if flag.kind not in MPC_KINDS]
    return sorted(flags, key=lambda flag: (flag.participant, flag.kind))


def flags_to_json(flags: list[Flag]) -> list[dict[str, str]]:
    """Return flags in their JSON form."""
    return [
        {"participant": flag.participant, "kind": flag.kind, "reason": flag.reason}
        for flag in flags
    ]


def _list_trades(
    book: OrderBook, traded: Integers, amounts: list[int], unit: Fraction
) -> list[dict[str, Any]]:
    """Return one entry for each participant and side that trades."""
    sums: dict[tuple[str, bool], list[int]] = {}
    for row in np.flatnonzero(traded):
        entry = sums.setdefault((book.participants[int(row)], bool(book.is_buy[row])), [0, 0])
        entry[0] += int(traded[row])
        entry[1] += amounts[row]
    return [
        {
            "participant": name,
            "side": "buy" if buys else "sell",
            "quantity": float(quantity * unit),
            "payment": payment / 1e6,
        }
        for (name, buys), (quantity, payment) in sums.items()
    ]


def _counterfactual_prices(
    orders: Orders, quantised: QuantisedOrders, rule: str, sample_seed: int
) -> dict[str, float | None]:
    """Return the price that would result if each high-priced seller bid the median."""
    suspects = find_high_sellers(orders.book)
    if not suspects:
        return {}
    book, multipliers = quantised.book, _multipliers(orders.weights)
    curves = SupplyDemandCurves(
        quantised.ticks, cap_fixed_point(book, sample_seed) * multipliers, book.is_buy, rule
    )
    rows: dict[str, list[int]] = {name: [] for name in suspects}
    for row in np.flatnonzero(~book.is_buy).tolist():
        if book.participants[row] in rows:
            rows[book.participants[row]].append(row)
    prices: dict[str, float | None] = {}
    for name, reference in suspects.items():
        reference_tick = (Fraction(str(reference)) - quantised.lowest_price) / quantised.tick
        price = curves.counterfactual_price(np.array(rows[name], np.int64), reference_tick)
        prices[name] = None if price is None else float(quantised.price(price))
    return prices


def _multipliers(weights: Integers) -> Integers:
    """Return the multipliers for the quantities; all ones if no weight is reduced."""
    return weights if (weights != WEIGHT_SCALE).any() else np.ones_like(weights)
