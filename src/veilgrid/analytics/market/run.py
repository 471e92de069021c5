"""One round of a market: cleared by a committee, then told as its figures and flags."""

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
from veilgrid.analytics.market.orders import WEIGHT_STEPS, Grid, Orders, grid_of
from veilgrid.analytics.market.program import Traded, trade
from veilgrid.analytics.market.surveillance_cleartext import (
    ON_SHARES,
    Flag,
    OrderBook,
    capped_steps,
    flags_of,
    suspects_of,
)
from veilgrid.errors import invariant
from veilgrid.mpc.cleartext import Plain
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.inputs.batch import BulkBatch, Told, plain_batch, untold
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.inputs.private_output import read_each
from veilgrid.mpc.rounds import Steps
from veilgrid.mpc.session.run_local_batch import bulk_round


@dataclass(frozen=True, slots=True, eq=False)
class MarketRound:
    """A cleared set of orders.

    Attributes
    ----------
    traded : (order,), weighted steps
        Exact: both sides add up to the same.
    effective : (order,), weighted steps
        What counted.
    rejected
        By row, why it did not count.
    kinds
        By number of the participant, what the committee flagged it as; None if it was not asked.
    draw
        Of the sample from which follows what is usual.
    opened : (order,), weighted steps
        What each order's owner, and nobody else, opened; None if there was no committee.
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
    grid: Grid,
    is_buy: Mask,
    weights: Integers,
    rule: str,
    seed: int | None,
    *,
    plain: bool = False,
    screens: bool = True,
    told: Told = untold,
) -> MarketRound:
    """Clear orders in the committee, or in the clear to see what would have been.

    ``screens`` is whether flags and caps are worked out; without, quantities count as they are.
    """
    scaled = _scaled(weights)
    if plain:
        return _plainly(grid, is_buy, scaled, rule)
    digits = digit_count(int(grid.ticks.max(initial=0)) + 1)
    bits = max(int(grid.quantities.max(initial=0)).bit_length(), 1)
    layout = layout_of(2**bits - 1, digits)
    names = [str(row) for row in range(len(is_buy))]
    groups, unit = grid.book.groups, 1 if scaled is not weights else WEIGHT_STEPS

    def program(mpc: Engine, batch: BulkBatch) -> Steps[Traded]:
        return (yield from trade(mpc, batch, groups, scaled, rule, unit, screens=screens))

    def inputs(rows: Integers) -> Integers:
        return encode(layout, grid.ticks[rows], grid.quantities[rows])

    done = bulk_round(b"market", layout, names, inputs, program, seed=seed, told=told)
    first: Traded = done.told[0]
    counted = capped_steps(grid.book, first.draw) if screens else grid.quantities.copy()
    for name in done.flags:
        counted[int(name)] = 0
    effective = counted * scaled
    padded = [one.padded for one in done.told]
    owned = read_each(padded, done.pads, done.degree)
    opened = np.array([steps_of(one) for one in owned], np.int64)
    cleared = rations_of(first.price, grid.ticks, effective, is_buy)
    traded = allocate(cleared, grid.ticks, effective, is_buy)
    invariant(
        bool((np.abs(traded - opened) <= 1 + effective // UNIT).all()),
        "each owner opened what the file says it trades, to a step",
    )
    return MarketRound(
        cleared,
        traded,
        effective,
        done.flags,
        done.seconds,
        done.octets,
        first.kinds if screens else None,
        first.draw,
        opened,
    )


def _plainly(grid: Grid, is_buy: Mask, scaled: Integers, rule: str) -> MarketRound:
    counted = capped_steps(grid.book)
    digits = digit_count(int(grid.ticks.max(initial=0)) + 1)
    layout = layout_of(2 ** max(int(counted.max(initial=0)).bit_length(), 1) - 1, digits)
    mpc = Plain()
    batch = plain_batch(mpc, layout, encode(layout, grid.ticks, counted))
    found: Any = mpc.run(clear(mpc, batch, is_buy, scaled, rule))
    effective = counted * scaled
    return MarketRound(found, allocate(found, grid.ticks, effective, is_buy), effective, {})


def chosen_rule(book: OrderBook, rule: str) -> str:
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


def _nothing(rule: str) -> Cleared:
    return Cleared(rule, 0, 0, 0, 0, 0, 0, 0)


def play(
    orders: Orders, rule: str = "auto", seed: int | None = None, told: Told = untold
) -> dict[str, Any]:
    """Return the JSON object of ``veilgrid market``."""
    book, grid = orders.book, grid_of(orders)
    named = chosen_rule(book, rule)
    if grid.quantities.sum() == 0:
        empty = np.zeros(len(grid.ticks), np.int64)
        done = MarketRound(_nothing(named), empty, empty, {})
    else:
        done = clear_orders(grid, book.is_buy, orders.weights, named, seed, told=told)
    return report_of(orders, grid, done, named)


def report_of(orders: Orders, grid: Grid, done: MarketRound, rule: str) -> dict[str, Any]:
    """Return what is printed about a round; the caller holds all orders."""
    book = orders.book
    part = 1 if (orders.weights == WEIGHT_STEPS).all() else WEIGHT_STEPS
    step = grid.step / part
    volume = float(done.cleared.volume * step)
    exact = grid.price(done.cleared.price) if done.cleared.volume else None
    price = None if exact is None else float(exact)
    money = payments(done.traded, book.is_buy, (exact or Fraction(0)) * step * 10**6)
    signs = np.where(book.is_buy, 1, -1)
    worth: dict[int, int] = {}  # By denominator, so that most orders cost no fraction.
    for sign, limit, traded in zip(
        signs.tolist(), orders.exact_prices, done.traded.tolist(), strict=True
    ):
        if traded:
            below = limit.denominator
            worth[below] = worth.get(below, 0) + sign * limit.numerator * traded
    welfare = step * sum(Fraction(above, below) for below, above in worth.items())
    return {
        "price": price,
        "volume": volume,
        "welfare": float(welfare),
        "welfare_optimum": float(_optimum(orders, grid, done) * step),
        "rule": rule,
        "trades": _trades(book, done.traded, money, step),
        "flags": told_flags(_flags(orders, grid, done, rule, price, volume)),
        "rejected": [
            {"participant": book.participants[int(row)], "reason": why}
            for row, why in done.rejected.items()
        ]
        + [{"participant": name, "reason": why, "row": "left out"} for name, why in orders.skipped],
        "price_low": float(grid.price(Fraction(done.cleared.low))) if volume else None,
        "price_high": float(grid.price(Fraction(done.cleared.high))) if volume else None,
        "surplus": sum(money) / 1e6,
        "tick": float(grid.tick),
        "bidders": len(set(book.participants)),
        "seconds": done.seconds,
        "bytes": done.octets,
    }


def _optimum(orders: Orders, grid: Grid, done: MarketRound) -> Fraction:
    """Return the welfare that the quantities that count would allow, whatever the rule."""
    best = best_welfare(grid.ticks, done.effective, orders.book.is_buy)
    return best * grid.tick


def _flags(
    orders: Orders, grid: Grid, done: MarketRound, rule: str, price: float | None, volume: float
) -> list[Flag]:
    """Return who is flagged: as the committee said, and what only who holds the file can see."""
    book = grid.book
    clear = flags_of(
        book,
        price,
        volume,
        _references(orders, grid, rule),
        draw=done.draw,
        is_strict=rule == REDUCTION,
    )
    if done.kinds is None:
        return clear
    why = {(one.participant, one.kind): one.reason for one in clear}
    told = [(book.names[owner], kind) for owner, kinds in done.kinds.items() for kind in kinds]
    found = [Flag(*one, why.get(one, "found by the committee")) for one in set(told)]
    found += [one for one in clear if one.kind not in ON_SHARES]
    return sorted(found, key=lambda one: (one.participant, one.kind))


def told_flags(flags: list[Flag]) -> list[dict[str, str]]:
    """Return flags as the report has them."""
    return [
        {"participant": one.participant, "kind": one.kind, "reason": one.reason} for one in flags
    ]


def _trades(
    book: OrderBook, traded: Integers, money: list[int], step: Fraction
) -> list[dict[str, Any]]:
    """Return one entry a participant and side that trades."""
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


def _references(orders: Orders, grid: Grid, rule: str) -> dict[str, float | None]:
    """Return the price if each suspect had asked what others ask."""
    suspects = suspects_of(orders.book)
    if not suspects:
        return {}
    book, scaled = grid.book, _scaled(orders.weights)
    curves = Curves(grid.ticks, capped_steps(book) * scaled, book.is_buy, rule)
    rows: dict[str, list[int]] = {name: [] for name in suspects}
    for row in np.flatnonzero(~book.is_buy).tolist():
        if book.participants[row] in rows:
            rows[book.participants[row]].append(row)
    out: dict[str, float | None] = {}
    for name, reference in suspects.items():
        asked = (Fraction(str(reference)) - grid.lowest) / grid.tick
        found = curves.price_if(np.array(rows[name], np.int64), asked)
        out[name] = None if found is None else float(grid.price(found))
    return out


def _scaled(weights: Integers) -> Integers:
    """Return what quantities are multiplied by: ones where nobody's weight is lowered."""
    return weights if (weights != WEIGHT_STEPS).any() else np.ones_like(weights)
