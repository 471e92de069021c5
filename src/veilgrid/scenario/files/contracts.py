"""The reader and writer of ``contracts.csv`` and of the sites' price and limit time series.

A contract holds the terms of one site's (one bus's) grid connection: its own import and export
prices (``buy`` and ``sell``), fees, demand charge (``peak_price``) and connection limits. ``draft``
holds what has been read of the scenario so far, and collects the errors.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import numpy as np

from veilgrid.grid.contract import Contract
from veilgrid.grid.network import BusId, Floats
from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.grid.site import PHASES
from veilgrid.scenario.files._device_rules import PHASE_ADVICE, format_series, read_phase
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.plausibility import MAJOR_CURRENCIES, POWER_PER_KV
from veilgrid.scenario.sources.alignment import Series
from veilgrid.tables.aliases import normalise_spellings
from veilgrid.tables.reader import (
    Table,
    check_unknown_columns,
    csv_text,
    format_names,
    format_number,
    parse_number,
    suggest_name,
)

FILE = "contracts.csv"
_STANDARD_PRICES = ("buy", "sell", "import_fee", "export_fee")
SUPPLIER_PRICES = ("supplier_buy", "supplier_sell")
"""The prices of energy that is not shared, which are written only where a contract has them."""
PRICES = (*_STANDARD_PRICES, *SUPPLIER_PRICES)
"""The columns that can also be time series in a separate file, such as ``buy.csv``."""
CONTRACT_COLUMNS = (
    *("bus", *_STANDARD_PRICES, "peak_price"),
    *("peak_reached_mw", "import_max_mw", "export_max_mw"),
)
"""The standard columns. ``peak_reached_mw`` is the peak of the billing period so far."""
PRICE_MIN, PEAK_PRICE_MIN = 1.0, 20.0
"""In a major currency, lower prices per MWh and per MW were probably meant per kWh and per kW.
"""
PHASE_COLUMNS = ("phase", "fuse_a")
"""Further columns, which are written only where a contract uses them."""
LIMIT_FILES = {"import_max_mw.csv": "import_limits_mw", "export_max_mw.csv": "export_limits_mw"}
"""The files of connection limits by interval, and the field of a contract that each fills."""
ENVELOPE_FILE = "operating_envelope_mw.csv"
"""The file of an operating envelope, which is read as export limits."""
CONTRACT_FILES = (FILE, *(f"{price}.csv" for price in PRICES), *LIMIT_FILES, ENVELOPE_FILE)


def read_contracts(draft: PartialScenario) -> tuple[Contract, ...]:
    """Read all contracts and report every error."""
    fields_by_bus: dict[str, dict[str, Any]] = {}
    optional = (*CONTRACT_COLUMNS[1:], *PHASE_COLUMNS, *SUPPLIER_PRICES)
    table = draft.read_entity_table(FILE, CONTRACT_COLUMNS[:1], optional)
    if table is not None:
        check_unknown_columns(table, ("bus", *optional), draft.diagnostics)
        bus_names = [str(bus.name) for bus in draft.buses or ()]
        normalise_spellings(table, "bus", bus_names, draft.diagnostics)
        _read_rows(draft, table, fields_by_bus)
    for price in PRICES:
        _read_prices(draft, price, fields_by_bus)
    for file, field in LIMIT_FILES.items():
        _read_limits(draft, file, field, fields_by_bus)
    _read_envelope(draft, fields_by_bus)
    _check_units(draft, fields_by_bus)
    _report_phase_limits(draft, fields_by_bus)
    return tuple(
        Contract(bus=BusId(bus), **contract_fields)
        for bus, contract_fields in fields_by_bus.items()
    )


def _read_rows(
    draft: PartialScenario, table: Table, fields_by_bus: dict[str, dict[str, Any]]
) -> None:
    diagnostics, lines = draft.diagnostics, dict[str, int]()
    count = draft.horizon.interval_count if draft.horizon else 1
    for row in table.rows:
        bus = row.cells["bus"]
        if bus in lines:
            diagnostics.add_error(
                table.cell_location(row.line, "bus"), f"bus {bus} is already in row {lines[bus]}"
            )
            continue
        if not _check_bus_known(draft, table.cell_location(row.line, "bus"), bus):
            continue
        lines[bus] = row.line
        contract_fields = fields_by_bus.setdefault(bus, {})
        if row.cells.get("phase"):
            phase = read_phase(row.cells["phase"])
            if phase is None:
                diagnostics.add_error(
                    table.cell_location(row.line, "phase"), f"is {row.cells['phase']}", PHASE_ADVICE
                )
            elif phase in PHASES:
                contract_fields["phase"] = phase
        for column in (*CONTRACT_COLUMNS[1:], "fuse_a", *SUPPLIER_PRICES):
            text, location = row.cells.get(column, ""), table.cell_location(row.line, column)
            if not text:
                continue
            value, problem = parse_number(text)
            if problem:
                diagnostics.add_error(location, problem)
            elif column not in PRICES and value < 0.0:
                diagnostics.add_error(location, f"is {row.cells.original(column)}, must be >= 0")
            else:
                contract_fields[column] = np.full(count, value) if column in PRICES else value


def _check_units(draft: PartialScenario, fields_by_bus: dict[str, dict[str, Any]]) -> None:
    """Report prices that appear to be per kWh or kW, and powers that appear to be in kW."""
    diagnostics, currency = draft.diagnostics, str(draft.settings.get("currency", ""))
    for column in (*PRICES, "peak_price") if currency.upper() in MAJOR_CURRENCIES else ():
        threshold, unit = (PEAK_PRICE_MIN, "W") if column == "peak_price" else (PRICE_MIN, "Wh")
        highest = {
            bus: float(np.max(np.abs(contract.get(column, 0.0))))
            for bus, contract in fields_by_bus.items()
        }
        small = [bus for bus, price in highest.items() if 0.0 < price < threshold]
        if small:
            problem = (
                f"is never above {highest[small[0]]:g} {currency}/M{unit} for {format_names(small)}"
            )
            diagnostics.add_warning(
                f"{FILE} column {column}", problem, f"prices are per M{unit}, not per k{unit}"
            )
    limit = POWER_PER_KV * float(draft.settings.get("base_kv", np.inf))
    for bus, contract in fields_by_bus.items():
        for column in ("peak_reached_mw", "import_max_mw", "export_max_mw"):
            if contract.get(column, 0.0) > limit:
                problem = (
                    f"is {contract[column]:g} for bus {bus}, no site here has more than {limit:g}"
                )
                diagnostics.add_error(f"{FILE} column {column}", problem, "in MW, not kW")


def _check_bus_known(draft: PartialScenario, location: str, bus: str) -> bool:
    bus_names = None if draft.buses is None else {str(bus.name) for bus in draft.buses}
    if bus_names is None or bus in bus_names:
        return True
    problem = f"bus {bus} is not in buses.csv" if bus else "is empty"
    draft.diagnostics.add_error(location, problem, suggest_name(bus, bus_names) if bus else "")
    return False


def _read_prices(
    draft: PartialScenario, price: str, fields_by_bus: dict[str, dict[str, Any]]
) -> None:
    """Read a price time series that has one column per site."""
    unit = f"{draft.settings.get('currency', 'EUR')}/MWh"
    for bus, series in _read_by_bus(draft, f"{price}.csv", unit).items():
        contract_fields = fields_by_bus.setdefault(bus, {})
        if price in contract_fields:
            problem = f"{price} of bus {bus} is in {FILE} too"
            draft.diagnostics.add_error(series.location(), problem, "leave one of the two empty")
        contract_fields[price] = series.values


def _read_limits(
    draft: PartialScenario, file: str, field: str, fields_by_bus: dict[str, dict[str, Any]]
) -> None:
    """Read connection limits by interval, one column for each site that has some."""
    limits = _read_by_bus(draft, file, "MW", lambda limit: "must be >= 0" * bool(limit < 0.0))
    for bus, series in limits.items():
        contract_fields = fields_by_bus.setdefault(bus, {})
        if field in contract_fields:
            problem = f"the export limits of bus {bus} are in two files"
            draft.diagnostics.add_error(series.location(), problem, "keep one of them")
        contract_fields[field] = series.values


def _read_by_bus(
    draft: PartialScenario, file: str, unit: str, check: Callable[[float], str] | None = None
) -> dict[str, Series]:
    """Read a time series that has columns for some buses; empty if it is absent or invalid."""
    names = [str(bus.name) for bus in draft.buses or ()]
    table = draft.read_time_series(file, names, unit, check=check) if names else None
    for column, location in table.unknown.items() if table else ():
        _check_bus_known(draft, location, column)
    return table.series if table and table.is_valid else {}


def _read_envelope(draft: PartialScenario, fields_by_bus: dict[str, dict[str, Any]]) -> None:
    """Read an operating envelope as export limits, by default in the unit of the loads."""
    if ENVELOPE_FILE not in draft.files:
        return
    file, loads = draft.files[ENVELOPE_FILE], draft.files.get("load_p_mw.csv")
    problem = "is read as the limits on export"
    if not file.unit and loads and loads.unit and "power_unit" not in draft.settings:
        problem += f", in the unit of {loads.name}"
        files = {**draft.files, ENVELOPE_FILE: replace(file, unit=loads.unit)}
        draft = replace(draft, files=files)
    advice = "the names export_max_kw.csv and import_max_kw.csv state direction and unit"
    draft.diagnostics.add_warning(file.name, problem, advice)
    _read_limits(draft, ENVELOPE_FILE, "export_limits_mw", fields_by_bus)


def _report_phase_limits(draft: PartialScenario, fields_by_bus: dict[str, dict[str, Any]]) -> None:
    """Report the connections whose limit on each phase is derived from their import limit."""
    buses = {row.cells["bus"] for row, values in draft.devices if values.get("phase") in PHASES}
    derived = [
        bus
        for bus, contract_fields in fields_by_bus.items()
        if bus in buses
        and "import_max_mw" in contract_fields
        and not {*PHASE_COLUMNS} & contract_fields.keys()
    ]
    if derived:
        problem = f"a third of it is taken as the limit of each phase for {format_names(derived)}"
        advice = "column fuse_a states the fuse of each phase"
        draft.diagnostics.add_warning(f"{FILE} column import_max_mw", problem, advice)


def format_contracts(scenario: ScenarioData) -> dict[str, str]:
    """Return the text of each contract file by name. There are none without contracts."""
    if not scenario.contracts:
        return {}
    varying: dict[str, dict[str, Floats]] = {price: {} for price in PRICES}
    has_phase_columns = any(
        contract.phase or contract.fuse_a < np.inf for contract in scenario.contracts
    )
    header = [*CONTRACT_COLUMNS, *(PHASE_COLUMNS if has_phase_columns else ())]
    header += [
        price
        for price in SUPPLIER_PRICES
        if any(getattr(contract, price) is not None for contract in scenario.contracts)
    ]

    def cell(contract: Contract, column: str) -> object:
        value = getattr(contract, column)
        if column not in PRICES:
            return value if isinstance(value, str) else format_number(value)
        if value is not None and np.any(value != value[0]):
            varying[column][str(contract.bus)] = value
            return ""
        return "" if value is None else format_number(float(value[0]))

    rows = [[cell(contract, column) for column in header] for contract in scenario.contracts]
    files = {FILE: csv_text(header, rows)}
    files |= {f"{price}.csv": format_series(series) for price, series in varying.items() if series}
    for file, field in LIMIT_FILES.items():
        limits = {str(contract.bus): getattr(contract, field) for contract in scenario.contracts}
        stated = {bus: series for bus, series in limits.items() if series is not None}
        files |= {file: format_series(stated)} if stated else {}
    return files
