"""Read the parts of the billing terms: prices with units, the tariff, and the table of members.

The *community price* is what members of an energy community pay each other for energy. A member's
*share* is its weight in the rule (the sharing *key*) that allocates the community's feed-in. The
tariff is parsed by the reader of planning scenarios (`PartialScenario`).
"""

import math
import re
from collections.abc import Container, Sequence
from datetime import UTC, date, datetime, timedelta
from typing import Final

import numpy as np

from veilgrid.billing.readings import explain_for_billing, raise_errors
from veilgrid.billing.terms import PRICE_DECIMALS, PRICE_RULES, Member, PriceRule
from veilgrid.billing.time_axis import has_offsets
from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.files.time_series import read_tariff
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.plausibility import MAJOR_CURRENCIES
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.reader import (
    Diagnostics,
    Row,
    Table,
    TableSchema,
    check_unknown_columns,
    parse_number,
    read_table,
)
from veilgrid.tables.units import Unit, unit_of

_AMOUNT: Final = re.compile(r"\s*([-+]?(?:\d+(?:[.,]\d*)?|[.,]\d+))\s*(.*?)\s*")
_HARD_CURRENCY_PRICE_MAX: Final = 10.0
"""The highest plausible median price per kWh in a currency such as EUR, USD or GBP."""
PRICE_MAX: Final = 50_000.0
_MEMBER_COLUMNS: Final = {
    "member": ("name", "site", "bus", "participant", "mitglied"),
    "share": ("shares", "weight", "key", "anteil"),
    "start": ("joins", "joined", "from", "first day", "eintritt"),
    "end": ("leaves", "left", "to", "until", "last day", "austritt"),
}


def _split_amount(text: str, option: str, kind: str, example: str) -> tuple[float, Unit]:
    match = _AMOUNT.fullmatch(text)
    unit = unit_of(match[2]) if match else None
    if match is None or unit is None or unit.kind != kind:
        problem = f"is {text!r}, but a number with a unit is needed"
        raise InputError([Finding(option, problem, f'for example "{example}"')])
    return float(match[1].replace(",", ".")), unit


def price_rule_of(text: str) -> PriceRule | None:
    """Return the rule that a community price names, or ``None`` if it names none."""
    return next((rule for rule in PRICE_RULES if rule == text.strip().casefold()), None)


def parse_community_price(
    text: str, currency: str, option: str = "--community-price"
) -> tuple[float, PriceRule | None]:
    """Return ``community_price`` and ``price_rule`` of the terms for a price or a rule's name.

    Raises
    ------
    InputError
        If the text is neither.
    """
    if rule := price_rule_of(text):
        return 0.0, rule
    if text and not _AMOUNT.fullmatch(text):
        problem = f"is {text!r}, but a number with a unit, dynamic or mean is needed"
        raise InputError([Finding(option, problem, f'for example "0.12 {currency}/kWh"')])
    return parse_amount(text, option, currency, per_kwh=True), None


def currency_of(price: str, stated: str, default: str = "EUR") -> str:
    """Return the currency ``stated``, or else the one in the unit of the community price.

    A price rule has no unit, so ``default`` applies to it.
    """
    if not _AMOUNT.fullmatch(price):
        parse_community_price(price, stated.upper() or default)
        return stated.upper() or default
    codes = _split_amount(price, "--community-price", "price", "0.12 EUR/kWh")[1].currencies
    if not stated and len(codes) != 1:
        problem = f"is {price!r}, which does not name one currency"
        advice = 'write "0.12 EUR/kWh", or add --currency EUR'
        raise InputError([Finding("--community-price", problem, advice)])
    return stated.upper() or next(iter(codes))


def parse_amount(text: str, option: str, currency: str, *, per_kwh: bool) -> float:
    """Return a price in currency per kWh, or a sum of money in currency; empty text is zero.

    Raises
    ------
    InputError
        If the unit is missing or of another currency, or the amount is out of range.
    """
    if not text:
        return 0.0
    kind, example = ("price", f"0.12 {currency}/kWh") if per_kwh else ("money", f"2 {currency}")
    value, unit = _split_amount(text, option, kind, example)
    if unit.currencies and currency not in unit.currencies:
        raise InputError([Finding(option, f"is {text!r}, but the bill is in {currency}")])
    amount = round(value * float(unit.size) / (1000 if per_kwh else 1), PRICE_DECIMALS)
    if amount < 0 or (per_kwh and amount > price_max(currency)):
        problem = f"is {text!r}, which is {'negative' if amount < 0 else 'implausibly high'}"
        raise InputError([Finding(option, problem, f'for example "{example}"')])
    return amount


def price_max(currency: str) -> float:
    """Return the highest plausible price per kWh."""
    return _HARD_CURRENCY_PRICE_MAX if currency in MAJOR_CURRENCIES else PRICE_MAX


def read_prices(
    file: InputFile,
    horizon: Horizon,
    currency: str,
    diagnostics: Diagnostics,
    *,
    is_zone_known: bool,
) -> Floats:
    """Return the tariff's buying and selling prices in currency per kWh, shape (2, intervals).

    Raises
    ------
    InputError
        If the tariff does not cover the period, or has another currency or an implausible unit.
    """

    def reader(unit: str) -> PartialScenario:
        settings = {"currency": currency, "price_unit": f"{currency}/{unit}"}
        return PartialScenario({"tariff.csv": file}, settings=settings, horizon=horizon)

    table = None if is_zone_known else reader("kWh").read_time_series("tariff.csv", ())
    if table is not None and has_offsets(table):
        problem = "has times with an offset from UTC, but the readings have none"
        raise InputError([Finding(file.name, problem, "name the readings' zone with --zone")])
    scenario = reader("kWh")
    per_mwh = read_tariff(scenario)
    diagnostics.errors += explain_for_billing(scenario.diagnostics.errors, horizon)
    diagnostics.warnings += [
        warning for warning in scenario.diagnostics.warnings if "outside the" not in warning.problem
    ]
    raise_errors(diagnostics)
    prices: Floats = (np.array(per_mwh) / 1000).round(PRICE_DECIMALS)
    advice = f"state the unit in the header, as in buy [{currency}/MWh]"
    if not np.array_equal(np.array(per_mwh), np.array(read_tariff(reader("MWh")))):
        diagnostics.add_warning(file.name, f"states no unit and is read in {currency}/kWh", advice)
    typical = float(np.median(np.abs(prices[0])))
    if typical > price_max(currency) or np.abs(prices).max() > PRICE_MAX:
        highest = np.abs(prices).max()
        diagnostics.add_error(file.name, f"has prices of up to {highest:g} {currency}/kWh", advice)
    return prices


def read_members(file: InputFile, horizon: Horizon, diagnostics: Diagnostics) -> list[Member]:
    """Read the table of members. Those outside the period have no intervals.

    Raises
    ------
    InputError
        With all errors in the table.
    """
    table = _member_table(file, ("member",), ("share", "start", "end"), diagnostics)
    members: dict[str, Member] = {}
    for row in table.rows:
        name, share = _name_and_share(table, row, members, diagnostics)
        first = _membership_boundary(table, row, "start", horizon, diagnostics, default=0)
        end = _membership_boundary(
            table, row, "end", horizon, diagnostics, default=max(horizon.interval_count, first)
        )
        if end < first and row.cells.get("start"):
            diagnostics.add_error(
                table.cell_location(row.line, "end"), "is before the start of the membership"
            )
        first, end = np.clip([first, end], 0, horizon.interval_count).tolist()
        members[name] = Member(name, share, first, max(first, end))
    raise_errors(diagnostics)
    return list(members.values())


def read_shares(file: InputFile, diagnostics: Diagnostics) -> dict[str, float]:
    """Read a table that has only the columns ``member`` and ``share``.

    Raises
    ------
    InputError
        With all errors in the table.
    """
    table, shares = _member_table(file, ("member", "share"), (), diagnostics), dict[str, float]()
    for row in table.rows:
        name, share = _name_and_share(table, row, shares, diagnostics)
        shares[name] = share
    raise_errors(diagnostics)
    return shares


def _member_table(
    file: InputFile, required: tuple[str, ...], optional: tuple[str, ...], diagnostics: Diagnostics
) -> Table:
    synonyms = {column: _MEMBER_COLUMNS[column] for column in (*required, *optional)}
    schema = TableSchema(
        required=required, optional=optional, text_columns=("member",), aliases=synonyms
    )
    table = read_table(file.name, file.data, schema, diagnostics)
    if table is None:
        raise InputError(diagnostics.errors)
    check_unknown_columns(table, tuple(synonyms), diagnostics)
    return table


def _name_and_share(
    table: Table, row: Row, earlier_names: Container[str], diagnostics: Diagnostics
) -> tuple[str, float]:
    name = row.cells["member"]
    if not name or name in earlier_names:
        problem = f"repeats {name}" if name else "is empty"
        diagnostics.add_error(
            table.cell_location(row.line, "member"), problem, "give each member one row"
        )
    share, problem = parse_number(row.cells.get("share", "1"))
    if problem or not 0 <= share <= 1e9:
        problem = problem or f"is {share:g}, but must be between 0 and 1e9"
        diagnostics.add_error(
            table.cell_location(row.line, "share"), problem, "write 0 for no share"
        )
    return name, share


def _membership_boundary(
    table: Table, row: Row, column: str, horizon: Horizon, diagnostics: Diagnostics, *, default: int
) -> int:
    """Return the interval at which a membership starts or ends. A last day is included."""
    text = row.cells.get(column, "")
    if not text:
        return default
    candidates = set(parse_time(text, date.min)) - {None}
    moment = candidates.pop() if len(candidates) == 1 else None
    if moment is None or moment.year == date.min.year:
        problem = f"is {text!r}, which is not one definite date"
        diagnostics.add_error(
            table.cell_location(row.line, column), problem, "write it as 2026-06-15"
        )
        return default
    if column == "end" and f"{moment:%H%M}" == "0000" and "24:00" not in text and "T" not in text:
        moment += timedelta(days=1)
    moment = (moment if moment.tzinfo else moment.replace(tzinfo=horizon.zone)).astimezone(UTC)
    elapsed = moment - datetime.fromisoformat(horizon.start)
    return math.ceil(elapsed / timedelta(minutes=horizon.interval_minutes))


def check_shares(members: Sequence[Member], where: str, diagnostics: Diagnostics) -> None:
    """Reject shares that are all zero, and report shares that are scaled to sum to one."""
    total = sum(member.share for member in members)
    if total == 0:
        diagnostics.add_error(where, "gives no member a share", "this key needs a share above zero")
    elif len({member.share for member in members}) > 1 and round(total, 6) not in (1, 100):
        diagnostics.add_warning(
            where, f"has shares that sum to {total:g}; they are scaled to sum to 100 %"
        )
