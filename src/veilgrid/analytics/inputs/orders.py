"""Orders of a market: read from a file, and put on public ticks of price and steps of quantity."""

from dataclasses import dataclass
from decimal import Decimal, InvalidOperation
from fractions import Fraction
from typing import Any, Final

import numpy as np

from veilgrid.analytics.inputs.table import TableInput, at_least_zero, cell, read, refuse
from veilgrid.analytics.market.orders import WEIGHT_STEPS, Orders
from veilgrid.analytics.market.surveillance_cleartext import OrderBook
from veilgrid.errors import Finding
from veilgrid.tables.reader import Notes, Row, Table, Wanted, check_strangers, shown
from veilgrid.tables.units import written

COLUMNS: Final = ("participant", "side", "price", "quantity")
OPTIONAL: Final = ("weight", "capability", "bus")
QUANTITIES: Final = ("quantity", "capability")


def read_orders(
    source: TableInput, *, with_bus: bool = False, skips_bad_rows: bool = False
) -> tuple[Orders, dict[str, str], list[Finding]]:
    """Read BIDS.csv; return orders, the units of price, quantity and money, and remarks.

    A unit that the file does not say is empty.

    Raises
    ------
    InputError
        Every broken rule, with row and column; of rows only unless they are to be left out.
    """
    notes = Notes()
    wanted = Wanted(
        required=(*COLUMNS, "bus") if with_bus else COLUMNS,
        optional=OPTIONAL,
        units=dict.fromkeys(QUANTITIES, "MW") if with_bus else {},
        alike=QUANTITIES,
    )
    table = read(source, wanted, notes)
    check_strangers(table, (*COLUMNS, *OPTIONAL), notes)
    times = _per_quantity(table, notes)
    skipped = [(one.where.rpartition(" row ")[2], str(one)) for one in notes.findings]
    rows = []
    for row in source.track(table.rows, "checked"):
        own = Notes()
        order = _order(table, row, times, own)
        if own.findings:
            why = "; ".join(str(one) for one in own.findings)
            skipped.append((row.cells["participant"] or f"{row.line}", why))
            notes.findings.extend(own.findings)
        else:
            rows.append((row, order))
    if not skips_bad_rows:
        refuse(notes)
    book = OrderBook(
        [row.cells["participant"] for row, _ in rows],
        np.array([row.cells["side"] == "buy" for row, _ in rows], bool),
        np.array([float(order.price or 0) for _, order in rows], np.float64),
        np.array([order.quantity for _, order in rows], np.float64),
        np.array([np.nan if one.able is None else one.able for _, one in rows], np.float64),
    )
    parts = [1.0 if order.weight is None else order.weight for _, order in rows]
    return (
        Orders(
            book,
            np.array([int(one * WEIGHT_STEPS + 1e-9) for one in parts], np.int64),
            [order.price or Fraction(0) for _, order in rows],
            [row.cells.get("bus", "") for row, _ in rows],
            tuple(skipped),
        ),
        _units(table, with_bus=with_bus),
        notes.remarks,
    )


@dataclass(frozen=True, slots=True)
class _Order:
    price: Fraction | None
    quantity: float | None
    weight: float | None
    able: float | None


def _order(table: Table, row: Row, times: Fraction, notes: Notes) -> _Order:
    if not row.cells["participant"]:
        notes.fault(table.at(row.line, "participant"), "is empty", "every order needs one")
    if row.cells["side"] not in ("buy", "sell"):
        found = shown(row.cells.written("side"))
        notes.fault(table.at(row.line, "side"), f"is {found}, expected buy or sell")
    return _Order(
        _exact(table, row, times, notes),
        cell(table, row, "quantity", at_least_zero, notes),
        _optional(table, row, "weight", _weight, notes),
        _optional(table, row, "capability", at_least_zero, notes),
    )


def _per_quantity(table: Table, notes: Notes) -> Fraction:
    """Return what makes prices per MWh prices per kWh if quantities are in kWh, and the like."""
    price, quantity = table.units.get("price"), table.units.get("quantity")
    if price is None or quantity is None or price.kind != "price":
        return Fraction(1)
    times = Fraction(price.size * quantity.size)
    if times in (1, Fraction(1, 100)):  # in the currency, or in hundredths of it as ct/kWh
        return Fraction(1)
    problem = f"is read per unit of quantity, times {float(times):g}"
    notes.remark(f"{table.file} row {table.head}, column price", problem)
    return times


def _units(table: Table, *, with_bus: bool) -> dict[str, str]:
    """Return in what prices, quantities and payments are after they were read."""
    price, quantity = table.units.get("price"), table.units.get("quantity")
    amount = "MW" if with_bus else written(quantity)
    money = ""
    if price is not None and quantity is not None and price.kind == "price":
        is_hundredth = price.size * quantity.size == Decimal("0.01")
        money = "ct" if is_hundredth else "".join(price.currencies)
    elif price is not None and price.kind == "money" and price.size == 1:
        money = "".join(price.currencies)
    if len(money) > 3:  # Of several currencies nobody knows which.
        money = ""
    is_power = amount.endswith("W")
    return {
        "price": f"{money}/{amount}{'h' if is_power else ''}" if money and amount else "",
        "quantity": amount,
        "money": f"{money} an hour" if money and is_power else money,
    }


def _exact(table: Table, row: Row, times: Fraction, notes: Notes) -> Fraction | None:
    if cell(table, row, "price", lambda value: "", notes) is None:  # noqa: ARG005 - no rule
        return None
    try:
        return times * Fraction(Decimal(row.cells["price"]))
    except InvalidOperation:
        return times * Fraction(float(row.cells["price"]))


def _optional(table: Table, row: Row, column: str, rule: Any, notes: Notes) -> float | None:
    return cell(table, row, column, rule, notes) if row.cells.get(column) else None


def _weight(value: float) -> str:
    return "" if 0 <= value <= 1 else f"is {value:g}, must lie in 0..1"


def read_transfers(source: TableInput) -> tuple[list[tuple[str, str, float]], list[Finding]]:
    """Read who paid whom how much beside the pool; the second result are remarks.

    Raises
    ------
    InputError
        Every broken rule, with row and column.
    """
    notes = Notes()
    columns = ("payer", "payee", "amount")
    table = read(source, columns, notes)
    check_strangers(table, columns, notes)
    found = []
    for row in table.rows:
        amount = cell(table, row, "amount", at_least_zero, notes)
        for column in columns[:2]:
            if not row.cells[column]:
                notes.fault(table.at(row.line, column), "is empty", "name who paid and who got it")
        found.append((row.cells["payer"], row.cells["payee"], amount or 0.0))
    refuse(notes)
    return found, notes.remarks
