"""Bill a community from tables: read and check the input, compute totals, write statements.

The *terms* are the public inputs of a bill: its period, members, prices, fees and allocation rule.
*Shared energy* is the feed-in of some members that this rule, the sharing *key*, allocates to
others. A member's *share* is its agreed part of the feed-in.
"""

import math
from collections.abc import Sequence
from dataclasses import replace
from datetime import date, timedelta
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Final, TypeAlias

import numpy as np

from veilgrid.billing import terms_input
from veilgrid.billing.addresses import read_addresses, with_addresses
from veilgrid.billing.readings import (
    Readings,
    check_plausible,
    fill_gaps,
    meter_columns,
    raise_errors,
    read_header,
    read_readings,
    readings_file,
    warn_of_unusual_size,
)
from veilgrid.billing.sharing import SHARING_KEYS, SharingKey
from veilgrid.billing.statements import Bill, make_bill
from veilgrid.billing.terms import POWER_MAX_KW, BillingTerms, Member
from veilgrid.billing.time_axis import has_offsets, infer_horizon
from veilgrid.billing.totals import MeterSeries, compute_totals
from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.downloads.price_formula import warn_of_high_price
from veilgrid.tables.reader import Diagnostics, merge_repeated_findings, suggest_name
from veilgrid.tables.units import unit_of

if TYPE_CHECKING:
    import pandas as pd

TableSource: TypeAlias = "str | PathLike[str] | pd.DataFrame"
SUBSTATION: Final = "substation"
LAST_DAY_OPTION: Final = "--to"
"""The option that a warning names (as ``where``) if the readings end before their month does."""
_POWER_LIMIT_KW: Final = 100_000.0


def bill(
    readings: TableSource,
    tariff: TableSource,
    *,
    community_price: str,
    key: SharingKey = "pro-rata",
    members: "TableSource | None" = None,
    network_fee: str = "",
    membership_fee: str = "",
    vat_percent: float = 0.0,
    first_day: date | str | None = None,
    last_day: date | str | None = None,
    zone: str = "",
    unit: str = "",
    currency: str = "",
    substation: str = "",
    power_max_kw: float = POWER_MAX_KW,
    community: str = "Energy community",
    addresses: "TableSource | None" = None,
    parties: int = 0,
    seed: int | None = None,
) -> Bill:
    """Bill the members of a community for one period.

    Nothing is written; :func:`veilgrid.report.statements.save_bill` archives the result.

    Parameters
    ----------
    readings, tariff, members
        Files or DataFrames, as docs/billing.md describes them. Without ``members``, every column
        of the readings is a member with an equal share for the whole period.
    community_price, network_fee, membership_fee
        Amounts with units: ``"0.12 EUR/kWh"`` for shared energy, ``"2 EUR"`` per month.
    key
        The rule that allocates the feed-in: ``pro-rata`` (in proportion to demand), ``static`` (by
        fixed shares), ``hybrid`` (static, then the rest pro rata) or ``repeated`` (water-filling).
    vat_percent
        The tax on all charges; credits for feed-in carry none.
    first_day, last_day
        The period, with both days included. The default is the span of the readings.
    zone, unit, currency
        The time zone and unit of the readings and the currency, where the input does not say.
    substation
        The column of the substation's meter. The default is the column ``substation``, if any.
    power_max_kw
        Readings above this average power are rejected.
    community
        The name on the statements.
    addresses
        A table with the names, addresses and tax numbers of the community and its members.
    parties, seed
        With 3 to 7 parties, local processes compute the totals by secure multi-party computation
        (MPC) and sign them. With a random seed, they run reproducibly in this process instead.

    Raises
    ------
    InputError
        With every error in the input.
    RunAborted
        If the parties end without a result.
    """
    diagnostics = Diagnostics()
    _check_options(key, vat_percent, power_max_kw, parties, unit)
    currency = terms_input.currency_of(community_price, currency)
    file = readings_file(*_read_source(readings, "readings"), unit, diagnostics)
    header = read_header(file)
    days = _parse_day(first_day, "--from"), _parse_day(last_day, "--to")
    horizon = infer_horizon(header, zone, *days, diagnostics)
    if last_day is None:
        _warn_of_incomplete_month(horizon, file.name, diagnostics)
    columns = meter_columns(header, diagnostics)
    table = read_readings(file, columns, horizon, diagnostics)
    substation_kwh = _substation_readings(table, substation, diagnostics)
    period_members = _read_period_members(members, table, horizon, key, diagnostics)
    is_zone_known = bool(zone) or has_offsets(header)
    buy, sell = terms_input.read_prices(
        InputFile(*_read_source(tariff, "tariff")),
        horizon,
        currency,
        diagnostics,
        is_zone_known=is_zone_known,
    )
    parse = terms_input.parse_amount
    price, price_rule = terms_input.parse_community_price(community_price, currency)
    terms = BillingTerms(
        community=community,
        currency=currency,
        horizon=horizon,
        key=key,
        members=tuple(period_members),
        buy=tuple(buy.tolist()),
        sell=tuple(sell.tolist()),
        community_price=price,
        price_rule=price_rule,
        network_fee=parse(network_fee, "--network-fee", currency, per_kwh=True),
        membership_fee=parse(membership_fee, "--membership-fee", currency, per_kwh=False),
        vat_percent=float(vat_percent),
        power_max_kw=float(power_max_kw),
    )
    warn_of_high_price("--community-price", terms.community_price, currency, diagnostics)
    warn_of_high_price("--network-fee", terms.network_fee, currency, diagnostics)
    warn_of_unusual_size(table, horizon.hours, diagnostics)
    if substation_kwh is not None and np.abs(
        substation_kwh
    ).max() > power_max_kw * horizon.hours * len(period_members):
        diagnostics.add_error(
            table.file, "has substation readings above the limit of all members together"
        )
    series = _member_series(table, terms, diagnostics)
    if not series:
        raise InputError([Finding(table.file, "has no readings of any member in the period")])
    address_by_member = {}
    if addresses is not None:
        names = [member.name for member in period_members]
        address_by_member = read_addresses(
            InputFile(*_read_source(addresses, "addresses")), names, diagnostics
        )
    warnings = list(dict.fromkeys(merge_repeated_findings(diagnostics.warnings)))
    if not parties:
        totals = compute_totals(terms, series, substation_kwh)
        return with_addresses(make_bill(terms, totals, warnings=warnings), address_by_member)
    from veilgrid.billing.run_local import run_under_mpc

    run = run_under_mpc(terms, series, substation_kwh, parties, seed)
    result = make_bill(run.terms, run.result.totals, run.result.proofs, warnings)
    return with_addresses(result, address_by_member)


def read_own_readings(
    source: TableSource,
    terms: BillingTerms,
    members: Sequence[str],
    diagnostics: Diagnostics,
    unit: str = "",
) -> dict[str, MeterSeries]:
    """Read, check and complete the readings of some members for the period of the terms.

    A member without any reading is left out. If one member is asked for and the table has one
    column of readings, that column is the member's, whatever its name.

    Raises
    ------
    InputError
        With every error in the table.
    """
    file = readings_file(*_read_source(source, "readings"), unit, diagnostics)
    columns = meter_columns(read_header(file), diagnostics)
    names = {name: name for name in members}
    others = {member.name for member in terms.members} | {SUBSTATION}
    if len(members) == len(columns) == 1 and columns[0] not in others:
        names = {columns[0]: members[0]}
    table = read_readings(file, list(names), terms.horizon, diagnostics)
    by_member = {names[column]: values for column, values in table.net_kwh.items()}
    power_columns = frozenset(names[column] for column in table.power_columns)
    return _member_series(
        replace(table, net_kwh=by_member, power_columns=power_columns), terms, diagnostics
    )


def _check_options(key: str, vat: float, power_max_kw: float, parties: int, unit: str) -> None:
    diagnostics = Diagnostics()
    if key not in SHARING_KEYS:
        diagnostics.add_error("--key", f"is {key!r}", f"choose one of {', '.join(SHARING_KEYS)}")
    if math.isnan(vat) or not (vat == 0 or 1 <= vat <= 100):
        diagnostics.add_error(
            "--vat", f"is {vat:g}", "give a percentage from 1 to 100, such as 20, or 0"
        )
    if not 1 <= power_max_kw <= _POWER_LIMIT_KW:
        diagnostics.add_error(
            "--max-power", f"is {power_max_kw:g}", f"give 1 to {_POWER_LIMIT_KW:g} kW"
        )
    if parties and not 3 <= parties <= 7:
        diagnostics.add_error("--parties", f"is {parties}", "give 3 to 7")
    if unit and getattr(unit_of(unit), "kind", "") not in ("energy", "power"):
        diagnostics.add_error(
            "--unit", f"is {unit!r}", "give a unit of energy or power, such as kWh"
        )
    raise_errors(diagnostics)


def _read_source(source: TableSource, label: str) -> tuple[str, bytes]:
    """Return the name and the bytes of a file, or of a DataFrame written as CSV."""
    if not isinstance(source, str | PathLike):
        import pandas as pd

        is_dated = isinstance(source.index, pd.DatetimeIndex)
        has_index = is_dated or source.index.name is not None
        text = source.to_csv(index=has_index, index_label="time" if is_dated else None)
        return label, text.encode()
    try:
        return Path(source).name, Path(source).read_bytes()
    except OSError as error:
        raise InputError([Finding(str(source), f"cannot be read: {error.strerror}")]) from None


def _parse_day(value: date | str | None, option: str) -> date | None:
    try:
        return None if value is None else date.fromisoformat(str(value)[:10])
    except ValueError:
        raise InputError([Finding(option, f"is {value!r}", "write it as 2026-06-01")]) from None


def _warn_of_incomplete_month(horizon: Horizon, file: str, diagnostics: Diagnostics) -> None:
    """Warn if more than a week of readings ends within a month, as an early export does."""
    start, end = horizon.local_time(0), horizon.local_time(horizon.interval_count)
    if end - start > timedelta(days=7) and f"{end:%d %H:%M}" != "01 00:00":
        last = horizon.local_time(horizon.interval_count - 1)
        problem = f"is not given, and {file} ends at {end:%Y-%m-%d %H:%M}, within a month"
        advice = (
            f"add the remaining readings, or confirm the period with --to {last:%Y-%m-%d}; "
            "a closed period cannot be extended"
        )
        diagnostics.add_warning(LAST_DAY_OPTION, problem, advice)


def _substation_readings(table: Readings, column: str, diagnostics: Diagnostics) -> Floats | None:
    """Remove the substation's column from the table; return it unless it is absent or has gaps."""
    default = next((name for name in table.net_kwh if name.casefold() == SUBSTATION), "")
    substation_kwh = table.net_kwh.pop(column or default, None)
    if substation_kwh is None and column:
        diagnostics.add_error(
            table.file, f"has no column {column}", suggest_name(column, table.net_kwh)
        )
    if substation_kwh is not None and np.isnan(substation_kwh).any():
        where = table.cell_location(int(np.isnan(substation_kwh).argmax()), column or default)
        diagnostics.add_warning(
            where, "is empty, so the bill is not reconciled with the substation"
        )
        return None
    return substation_kwh


def _read_period_members(
    source: "TableSource | None",
    table: Readings,
    horizon: Horizon,
    key: SharingKey,
    diagnostics: Diagnostics,
) -> list[Member]:
    """Return the members of the period, and check that every column belongs to a member."""
    if source is None:
        members = [Member(name, 1.0, 0, horizon.interval_count) for name in table.net_kwh]
    else:
        file = InputFile(*_read_source(source, "members"))
        members = terms_input.read_members(file, horizon, diagnostics)
        names = [member.name for member in members]
        for column in [column for column in table.net_kwh if column not in names]:
            advice = (
                suggest_name(column, set(names) - table.net_kwh.keys()) or f"add it to {file.name}"
            )
            diagnostics.add_error(f"{table.file} column {column}", "is not a member", advice)
        for member in [member for member in members if member.first == member.end]:
            diagnostics.add_warning(file.name, f"{member.name} is not a member in this period")
        members = [member for member in members if member.first < member.end]
        if members and key != "pro-rata":
            terms_input.check_shares(members, file.name, diagnostics)
        elif len({member.share for member in members}) > 1:
            problem = "has shares, which the pro-rata key does not use"
            diagnostics.add_warning(file.name, problem, "choose --key static, hybrid or repeated")
    if not members:
        diagnostics.add_error(table.file, "has no column for any member of this period")
    raise_errors(diagnostics)
    return members


def _member_series(
    table: Readings, terms: BillingTerms, diagnostics: Diagnostics
) -> dict[str, MeterSeries]:
    """Check the members' columns and fill their gaps."""
    presence = dict(zip([m.name for m in terms.members], terms.membership_mask(), strict=True))
    names = [name for name in presence if name in table.net_kwh]
    check_plausible(table, names, terms.horizon.hours, terms.power_max_kw, diagnostics)
    raise_errors(diagnostics)
    series = {}
    for name in names:
        if np.nan_to_num(table.net_kwh[name][~presence[name]]).any():
            problem = "has readings outside the membership, which are not billed"
            diagnostics.add_warning(f"{table.file} column {name}", problem)
        if filled := fill_gaps(table.net_kwh[name], presence[name], terms.horizon):
            series[name] = filled
    return series
