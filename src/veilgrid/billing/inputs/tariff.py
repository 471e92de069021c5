"""Read the tariff: the grid's prices and, by time, the community's price, fee and VAT rate.

Times, schedules and price formulas are interpreted by the reader that scenarios use too.
"""

import csv
import io
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

import numpy as np

from veilgrid.billing.inputs.rate_columns import RATE_NAMES, find_columns, read_rates
from veilgrid.billing.readings import explain_for_billing, has_offsets, raise_errors
from veilgrid.billing.terms import PRICE_DECIMALS
from veilgrid.billing.terms_input import PRICE_MAX, price_max
from veilgrid.errors import Finding, InputError, RowsOutsideHorizon
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.downloads.sources import TARIFF_FILE, SourceOptions
from veilgrid.scenario.files.time_series import read_tariff
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.tariff.options import name_options
from veilgrid.scenario.tariff.schedule import calendar_columns, time_columns
from veilgrid.scenario.tariff.table import read_tariff_table
from veilgrid.tables.reader import Diagnostics, Table
from veilgrid.tables.units import stem_and_unit

_GRID_ROLES: Final = ("buy", "sell")
_COMMUNITY_ROLES: Final = ("price", "network_fee", "vat_percent")


def tariff_currency(file: InputFile) -> str:
    """Return the one currency that the tariff's headers name, or an empty string."""
    table = read_tariff_table(file, Diagnostics())
    units = [stem_and_unit(header)[1] for header in table.header] if table else []
    codes = {code for unit in units if unit for code in unit.currencies}
    return codes.pop() if len(codes) == 1 else ""


def read_tariff_rates(
    file: InputFile | None,
    source: SourceOptions,
    horizon: Horizon,
    currency: str,
    defaults: Mapping[str, float | None],
    diagnostics: Diagnostics,
    *,
    is_zone_known: bool,
) -> dict[str, Floats]:
    """Return the tariff's columns by interval, under the names that `Assignment` has for them.

    ``source`` has the formulas of the grid's prices, which need no file if both are fixed.
    ``defaults`` holds the values for empty cells of ``price``, ``network_fee`` and ``vat_percent``.

    Raises
    ------
    InputError
        If the tariff does not cover the period, or has another currency or an implausible unit.
    """

    def prices_of(data: InputFile | None, options: SourceOptions, found: Diagnostics) -> Floats:
        return _read_prices(data, options, horizon, currency, found, is_zone_known=is_zone_known)

    table, headers = _community_columns(file, diagnostics)
    times = list(dict.fromkeys([*time_columns(table), *calendar_columns(table).values()]))
    has_grid_columns = not headers or len(table.header) > len(times) + len(headers)
    grid_file = file if has_grid_columns else None
    rates = {}
    if grid_file or source.buy or source.sell:
        prices = prices_of(grid_file, replace(source, ignore=list(headers.values())), diagnostics)
        _check_plausible(grid_file.name if grid_file else "--buy", prices, currency, diagnostics)
        rates = dict(zip(_GRID_ROLES, prices, strict=True))
    filled = {r: h for r, h in headers.items() if any(row.cells[h] for row in table.rows)}
    for header in [header for header in headers.values() if header not in filled.values()]:
        diagnostics.add_warning(f"{table.file} column {header}", "is empty and is not used")
    for role, values in _values(table, filled, currency, defaults, diagnostics).items():
        # The column takes the place of both prices, so that its times are read in the same way.
        cells = [f"{value:.{PRICE_DECIMALS}f}" for value in values]
        added = {f"{name} [{currency}/kWh]": cells for name in _GRID_ROLES}
        rates[role] = prices_of(_rewritten(table, times, added), SourceOptions(), Diagnostics())[0]
    return rates


def _community_columns(
    file: InputFile | None, diagnostics: Diagnostics
) -> tuple[Table, dict[str, str]]:
    """Return the table and its columns of the community's rates, which need valid rows."""
    findings = Diagnostics()
    table = read_tariff_table(file, findings) if file else None
    if table is None:
        return Table("", (), ()), {}
    headers = find_columns(table, {r: RATE_NAMES[r] for r in _COMMUNITY_ROLES}, diagnostics)
    vat_unit = stem_and_unit(headers.get("vat_percent", ""))[1]
    if vat_unit is not None and vat_unit.kind != "share":  # An amount of tax, not its rate.
        del headers["vat_percent"]
    if headers:
        diagnostics.errors += findings.errors
        diagnostics.warnings += findings.warnings
    raise_errors(diagnostics)
    return table, headers


def _rewritten(table: Table, kept: Sequence[str], added: Mapping[str, Sequence[str]]) -> InputFile:
    """Return a file with some of the table's columns, followed by further ones."""
    columns = {header: [row.cells[header] for row in table.rows] for header in kept}
    text = io.StringIO()
    rows = zip(*columns.values(), *added.values(), strict=True)
    csv.writer(text, delimiter="\t").writerows([[*kept, *added], *rows])
    return InputFile(table.file, text.getvalue().encode())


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
    file: InputFile | None,
    source: SourceOptions,
    horizon: Horizon,
    currency: str,
    diagnostics: Diagnostics,
    *,
    is_zone_known: bool,
) -> Floats:
    """Return the buying and selling prices in currency per kWh, with shape (2, intervals)."""

    def reader(unit: str) -> PartialScenario:
        return PartialScenario(
            {TARIFF_FILE: file} if file else {},
            settings={"currency": currency, "price_unit": f"{currency}/{unit}"},
            horizon=horizon,
            sources={TARIFF_FILE: [source]},
        )

    name = file.name if file else "--tariff"
    table = None if is_zone_known else reader("kWh").read_time_series(TARIFF_FILE, ())
    if table is not None and has_offsets(table):
        problem = "has times with an offset from UTC, but the readings have none"
        raise InputError([Finding(name, problem, "name the readings' zone with --zone")])
    scenario = reader("kWh")
    per_mwh = read_tariff(scenario)
    diagnostics.errors += explain_for_billing(name_options(scenario.diagnostics.errors), horizon)
    diagnostics.warnings += [
        warning
        for warning in name_options(scenario.diagnostics.warnings)
        if not isinstance(warning, RowsOutsideHorizon)
    ]
    if per_mwh is None and not diagnostics.errors:
        advice = "give it, or state both --buy and --sell as fixed prices"
        diagnostics.add_error(name, "is needed for the grid's prices", advice)
    raise_errors(diagnostics)
    if not np.array_equal(np.array(per_mwh), np.array(read_tariff(reader("MWh")))):
        problem = f"states no unit and is read in {currency}/kWh"
        diagnostics.add_warning(name, problem, _unit_advice(currency))
    prices: Floats = (np.array(per_mwh) / 1000).round(PRICE_DECIMALS)
    return prices


def _unit_advice(currency: str) -> str:
    return f"state the unit in the header, as in buy [{currency}/MWh], or with --price-unit"


def _check_plausible(file: str, prices: Floats, currency: str, diagnostics: Diagnostics) -> None:
    highest = np.abs(prices).max()
    if np.median(np.abs(prices[0])) > price_max(currency) or highest > PRICE_MAX:
        problem = f"has prices of up to {highest:g} {currency}/kWh"
        diagnostics.add_error(file, problem, _unit_advice(currency))
        raise_errors(diagnostics)
