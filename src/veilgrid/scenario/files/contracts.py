"""``contracts.csv`` and the prices of single sites by interval, read and written."""

from typing import Any

import numpy as np

from veilgrid.grid.contract import Contract
from veilgrid.grid.network import BusId, Floats
from veilgrid.scenario.content import Content
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.plausibility import HARD_CURRENCIES, POWER_PER_KV
from veilgrid.scenario.resample import ROW_COLUMNS
from veilgrid.tables.aliases import take_spellings
from veilgrid.tables.reader import Table, check_strangers, csv_text, figure, meant, number, several

FILE = "contracts.csv"
PRICES = ("buy", "sell", "import_fee", "export_fee")
"""Columns that may stand in a file of their own, ``buy.csv`` ..., where they differ by interval."""
CONTRACT_COLUMNS = (
    *("bus", *PRICES, "peak_price"),
    *("peak_reached_mw", "import_max_mw", "export_max_mw"),
)
PRICE_MIN, PEAK_PRICE_MIN = 1.0, 20.0
"""Hard currency per MWh and per MW; lower prices may be meant per kWh and per kW."""
CONTRACT_FILES = (FILE, *(f"{price}.csv" for price in PRICES))


def read_contracts(reading: PartialScenario) -> tuple[Contract, ...]:
    """Read all contracts; every fault is noted."""
    fields: dict[str, dict[str, Any]] = {}
    table = reading.table(FILE, CONTRACT_COLUMNS[:1], CONTRACT_COLUMNS[1:])
    if table is not None:
        check_strangers(table, CONTRACT_COLUMNS, reading.notes)
        known = [str(bus.name) for bus in reading.buses or ()]
        take_spellings(table, "bus", known, reading.notes)
        _read_rows(reading, table, fields)
    for price in PRICES:
        _read_prices(reading, price, fields)
    _check_units(reading, fields)
    return tuple(Contract(bus=BusId(bus), **own) for bus, own in fields.items())


def _read_rows(reading: PartialScenario, table: Table, fields: dict[str, dict[str, Any]]) -> None:
    notes, lines = reading.notes, dict[str, int]()
    count = reading.horizon.interval_count if reading.horizon else 1
    for row in table.rows:
        bus = row.cells["bus"]
        if bus in lines:
            notes.fault(table.at(row.line, "bus"), f"bus {bus} is already in row {lines[bus]}")
            continue
        if not _is_known(reading, table.at(row.line, "bus"), bus):
            continue
        lines[bus] = row.line
        own = fields.setdefault(bus, {})
        for column in CONTRACT_COLUMNS[1:]:
            text, here = row.cells.get(column, ""), table.at(row.line, column)
            if not text:
                continue
            value, problem = number(text)
            if problem:
                notes.fault(here, problem)
            elif column not in PRICES and value < 0.0:
                notes.fault(here, f"is {row.cells.written(column)}, must be >= 0")
            else:
                own[column] = np.full(count, value) if column in PRICES else value


def _check_units(reading: PartialScenario, fields: dict[str, dict[str, Any]]) -> None:
    """Note prices that look like prices per kWh or kW, and powers that are in kW."""
    notes, currency = reading.notes, str(reading.settings.get("currency", ""))
    for column in (*PRICES, "peak_price") if currency.upper() in HARD_CURRENCIES else ():
        least, unit = (PEAK_PRICE_MIN, "W") if column == "peak_price" else (PRICE_MIN, "Wh")
        highest = {bus: float(np.max(np.abs(own.get(column, 0.0)))) for bus, own in fields.items()}
        small = [bus for bus, price in highest.items() if 0.0 < price < least]
        if small:
            problem = (
                f"is never above {highest[small[0]]:g} {currency}/M{unit} for {several(small)}"
            )
            notes.remark(
                f"{FILE} column {column}", problem, f"prices are per M{unit}, not per k{unit}"
            )
    limit = POWER_PER_KV * float(reading.settings.get("base_kv", np.inf))
    for bus, own in fields.items():
        for column in ("peak_reached_mw", "import_max_mw", "export_max_mw"):
            if own.get(column, 0.0) > limit:
                problem = f"is {own[column]:g} for bus {bus}, no site here has more than {limit:g}"
                notes.fault(f"{FILE} column {column}", problem, "in MW, not kW")


def _is_known(reading: PartialScenario, here: str, bus: str) -> bool:
    known = None if reading.buses is None else {str(one.name) for one in reading.buses}
    if known is None or bus in known:
        return True
    problem = f"bus {bus} is not in buses.csv" if bus else "is empty"
    reading.notes.fault(here, problem, meant(bus, known) if bus else "")
    return False


def _read_prices(reading: PartialScenario, price: str, fields: dict[str, dict[str, Any]]) -> None:
    """Read the sites' prices by interval, one column a site that has some."""
    file, notes = f"{price}.csv", reading.notes
    names = [str(bus.name) for bus in reading.buses or ()]
    table = reading.by_interval(file, names, f"{reading.settings.get('currency', '')}/MWh")
    if table is None:
        return
    columns = [column for column in table.header if column not in ROW_COLUMNS]
    heads = {column: table.at(table.head, column) for column in columns}
    present = [column for column in columns if _is_known(reading, heads[column], column)]
    values = reading.values(table, present)
    for column, series in zip(present, [] if values is None else values, strict=False):
        own = fields.setdefault(column, {})
        if price in own:
            advice = "leave one of the two empty"
            notes.fault(heads[column], f"{price} of bus {column} is in {FILE} too", advice)
        own[price] = series


def written_contracts(scenario: Content) -> dict[str, str]:
    """Return the text of each file that is needed; none without contracts."""
    if not scenario.contracts:
        return {}
    varying: dict[str, dict[str, Floats]] = {price: {} for price in PRICES}
    rows = []
    for contract in scenario.contracts:
        cells: list[object] = [contract.bus]
        for price in PRICES:
            series: Floats | None = getattr(contract, price)
            if series is not None and np.any(series != series[0]):
                varying[price][str(contract.bus)] = series
                series = None
            cells.append("" if series is None else figure(float(series[0])))
        numbers = [getattr(contract, column) for column in CONTRACT_COLUMNS[len(cells) :]]
        rows.append((*cells, *map(figure, numbers)))
    files = {FILE: csv_text(CONTRACT_COLUMNS, rows)}
    for price, columns in varying.items():
        if columns:
            header = ("interval", *columns)
            lines = zip(*(map(figure, series.tolist()) for series in columns.values()), strict=True)
            files[f"{price}.csv"] = csv_text(header, ((t, *line) for t, line in enumerate(lines)))
    return files
