"""Read the tariff: the grid's prices and, by time, the community's price, fee and VAT rate.

Times are interpreted by the reader of planning scenarios (`PartialScenario`), except in a weekly
schedule.
"""

import csv
import io
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import date, datetime, time, timedelta
from typing import Final

import numpy as np

from veilgrid.billing.inputs.rate_columns import RATE_NAMES, find_columns, read_rates
from veilgrid.billing.inputs.weekly import parse_weekdays, schedule_values
from veilgrid.billing.readings import explain_for_billing, has_offsets, raise_errors
from veilgrid.billing.terms import PRICE_DECIMALS
from veilgrid.billing.terms_input import PRICE_MAX, price_max
from veilgrid.errors import Finding, InputError, RowsOutsideHorizon
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.downloads.time_columns import TIME_ALIASES
from veilgrid.scenario.files.time_series import read_tariff
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import Cells, Diagnostics, Row, Table, TableSchema, read_table
from veilgrid.tables.units import stem_and_unit

_GRID_ROLES: Final = ("buy", "sell")
_COMMUNITY_ROLES: Final = ("price", "network_fee", "vat_percent")
_DAYS_HEADERS: Final = (
    "days",
    "weekday",
    "weekdays",
    "dayofweek",
    "tage",
    "wochentag",
    "wochentage",
)
_AMBIGUOUS_HEADERS: Final = ("day", "tag")
"""A column with one of these names holds either dates or days of the week."""


def tariff_currency(file: InputFile) -> str:
    """Return the one currency that the tariff's headers name, or an empty string."""
    table = _raw_table(file)
    units = [stem_and_unit(header)[1] for header in table.header] if table else []
    codes = {code for unit in units if unit for code in unit.currencies}
    return codes.pop() if len(codes) == 1 else ""


def read_tariff_rates(
    file: InputFile,
    horizon: Horizon,
    currency: str,
    defaults: Mapping[str, float | None],
    diagnostics: Diagnostics,
    *,
    is_zone_known: bool,
) -> dict[str, Floats]:
    """Return the tariff's columns by interval, under the names that `Assignment` has for them.

    ``defaults`` holds the values for empty cells of ``price``, ``network_fee`` and ``vat_percent``.

    Raises
    ------
    InputError
        If the tariff does not cover the period, or has another currency or an implausible unit.
    """

    def prices_of(source: InputFile, findings: Diagnostics) -> Floats:
        return _read_prices(source, horizon, currency, findings, is_zone_known=is_zone_known)

    table = _raw_table(file) or Table(file.name, (), ())
    headers = find_columns(table, {r: RATE_NAMES[r] for r in _COMMUNITY_ROLES}, diagnostics)
    vat_unit = stem_and_unit(headers.get("vat_percent", ""))[1]
    if vat_unit is not None and vat_unit.kind != "share":  # An amount of tax, not its rate.
        del headers["vat_percent"]
    if days := _days_header(table):
        return _read_weekly(table, days, headers, horizon, currency, defaults, diagnostics)
    times = list(find_columns(table, _time_names(), Diagnostics()).values())
    rates = {}
    extended = _extend_last_row(table, times, horizon, diagnostics)
    table, is_rewritten = extended or table, bool(extended or headers)
    if not headers or len(table.header) > len(times) + len(headers):
        kept = [header for header in table.header if header not in headers.values()]
        grid_file = _rewritten(table, kept, {}) if is_rewritten else file
        # The notes on an extended table would count a row that the file does not have.
        findings = Diagnostics() if extended else diagnostics
        prices = prices_of(grid_file, findings)
        if extended:
            diagnostics.warnings += [w for w in findings.warnings if "each holds" not in w.problem]
        _check_plausible(file.name, prices, currency, diagnostics)
        rates = dict(zip(_GRID_ROLES, prices, strict=True))
    for role, values in _values(table, headers, currency, defaults, diagnostics).items():
        # The column takes the place of both prices, so that its times are read in the same way.
        cells = [f"{value:.{PRICE_DECIMALS}f}" for value in values]
        added = {f"{name} [{currency}/kWh]": cells for name in _GRID_ROLES}
        rates[role] = prices_of(_rewritten(table, times, added), Diagnostics())[0]
    return rates


def _time_names() -> dict[str, tuple[str, ...]]:
    return {role: (role, *aliases) for role, aliases in TIME_ALIASES.items()}


def _raw_table(file: InputFile) -> Table | None:
    """Return the table with its own headers and cells, or ``None`` if it is no simple table."""
    names = ("time", "days")
    schema, diagnostics = (
        TableSchema(required=(), optional=names, text_columns=names),
        Diagnostics(),
    )
    table = read_table(file.name, file.data, schema, diagnostics)
    return None if diagnostics.errors else table


def _extend_last_row(
    table: Table, times: Sequence[str], horizon: Horizon, diagnostics: Diagnostics
) -> Table | None:
    """Repeat the last row of a list of price changes after the period, so that it holds until then.

    Such a list has unambiguous dates that are more than a day apart. Other tables give ``None``.
    """
    if len(times) != 1 or not table.rows:
        return None
    readings = [set(parse_time(row.cells[times[0]], date.min)) - {None} for row in table.rows]
    moments = [moment for own in readings if len(own) == 1 for moment in own if moment]
    if len(moments) < len(readings) or any(m.time() != time() or m.year == 1 for m in moments):
        return None
    days, end = [m.toordinal() for m in moments], horizon.local_time(horizon.interval_count)
    if (np.diff(days) <= 1).any() or days[-1] >= end.toordinal():
        return None
    last = table.rows[-1]
    where = f"{table.file} row {last.line}"
    diagnostics.add_warning(where, "is the last change and holds until the end of the period")
    later = datetime.combine(end.date() + timedelta(days=1), time(), moments[-1].tzinfo)
    texts = [later.isoformat() if h == times[0] else last.cells[h] for h in table.header]
    cells = Cells(texts, {header: (index, {}) for index, header in enumerate(table.header)})
    return replace(table, rows=(*table.rows, Row(last.line, cells)))


def _rewritten(table: Table, kept: Sequence[str], added: Mapping[str, Sequence[str]]) -> InputFile:
    """Return a file with some of the table's columns, followed by further ones."""
    columns = {header: [row.cells[header] for row in table.rows] for header in kept}
    text = io.StringIO()
    rows = zip(*columns.values(), *added.values(), strict=True)
    csv.writer(text, delimiter="\t").writerows([[*kept, *added], *rows])
    return InputFile(table.file, text.getvalue().encode())


def _days_header(table: Table) -> str | None:
    """Return the column of a weekly schedule that names the days, if the table is one."""
    for header in table.header:
        cells = {row.cells[header] for row in table.rows} - {""}
        if fold_name(header) in (*_DAYS_HEADERS, *_AMBIGUOUS_HEADERS) and cells:
            is_weekly = any(map(parse_weekdays, cells)) or fold_name(header) == "days"
            # A list of dated prices may name each row's weekday for information.
            has_ranges = any(len(parse_weekdays(cell) or ()) != 1 for cell in cells)
            if is_weekly and (has_ranges or not _has_dates(table)):
                return header
    return None


def _has_dates(table: Table) -> bool:
    cells = table.rows[0].cells
    return any(re.search(r"\d+[-./]\d+[-./]\d+", cells[header]) for header in table.header)


def _read_weekly(
    table: Table,
    days: str,
    headers: Mapping[str, str],
    horizon: Horizon,
    currency: str,
    defaults: Mapping[str, float | None],
    diagnostics: Diagnostics,
) -> dict[str, Floats]:
    table_of_rest = replace(table, header=tuple(h for h in table.header if h != days))
    names = {"buy": (*RATE_NAMES["buy"], "price"), "sell": RATE_NAMES["sell"]}
    grid = find_columns(table_of_rest, names, diagnostics)
    time_names = {role: aliases for role, aliases in _time_names().items() if role != "interval"}
    time_names["date"] += ("valid from",)
    time_names["time"] = tuple(name for name in time_names["time"] if name != "valid from")
    times = find_columns(table_of_rest, time_names, diagnostics)
    known = {*grid.values(), *headers.values(), *times.values()}
    for header in [header for header in table_of_rest.header if header not in known]:
        where = table.cell_location(table.header_line, header)
        advice = "beside days, use time, end, date, buy, sell, community, network fee and vat"
        diagnostics.add_error(where, "is unknown", advice)
    if len(grid) == 1 or not (grid or headers):
        diagnostics.add_error(table.file, "needs the columns buy and sell")
    columns = _values(table, {**grid, **headers}, currency, defaults, diagnostics)
    values = np.array(list(columns.values()))
    means = schedule_values(table, times | {"days": days}, values, horizon, diagnostics)
    return dict(zip(columns, means.round(PRICE_DECIMALS), strict=True))


def _values(
    table: Table,
    headers: Mapping[str, str],
    currency: str,
    defaults: Mapping[str, float | None],
    diagnostics: Diagnostics,
) -> dict[str, list[float]]:
    """Return the numbers of some columns by row, with the default in empty cells."""
    columns: dict[str, list[float]] = {}
    for role, header in headers.items():
        rates = read_rates(table, role, header, currency, diagnostics)
        rates = [defaults.get(role) if rate is None else rate for rate in rates]
        if None in rates:
            where = table.cell_location(table.rows[rates.index(None)].line, header)
            diagnostics.add_error(where, "is empty", "give every row a price")
        columns[role] = [rate or 0.0 for rate in rates]
    raise_errors(diagnostics)
    return columns


def _read_prices(
    file: InputFile,
    horizon: Horizon,
    currency: str,
    diagnostics: Diagnostics,
    *,
    is_zone_known: bool,
) -> Floats:
    """Return the buying and selling prices in currency per kWh, with shape (2, intervals)."""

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
        warning
        for warning in scenario.diagnostics.warnings
        if not isinstance(warning, RowsOutsideHorizon)
    ]
    raise_errors(diagnostics)
    if not np.array_equal(np.array(per_mwh), np.array(read_tariff(reader("MWh")))):
        problem = f"states no unit and is read in {currency}/kWh"
        diagnostics.add_warning(file.name, problem, _unit_advice(currency))
    prices: Floats = (np.array(per_mwh) / 1000).round(PRICE_DECIMALS)
    return prices


def _unit_advice(currency: str) -> str:
    return f"state the unit in the header, as in buy [{currency}/MWh]"


def _check_plausible(file: str, prices: Floats, currency: str, diagnostics: Diagnostics) -> None:
    highest = np.abs(prices).max()
    if np.median(np.abs(prices[0])) > price_max(currency) or highest > PRICE_MAX:
        problem = f"has prices of up to {highest:g} {currency}/kWh"
        diagnostics.add_error(file, problem, _unit_advice(currency))
        raise_errors(diagnostics)
