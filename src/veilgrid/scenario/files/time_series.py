"""The readers and writers of the time series: loads, forecasts, heat demand and the tariff.

``draft`` holds what has been read of the scenario so far, and collects the errors. Its ``sources``
are the user's settings for reading each file, from ``scenario.toml``.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import isfinite
from typing import Final

import numpy as np

from veilgrid.errors import Finding
from veilgrid.grid.network import Floats
from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.scenario.downloads.headers import is_auxiliary
from veilgrid.scenario.downloads.price_formula import FORMULA_EXAMPLE, PriceFormula
from veilgrid.scenario.downloads.sources import TARIFF_FILE, SourceOptions, section_header
from veilgrid.scenario.downloads.time_columns import parse_zone
from veilgrid.scenario.files.devices import SERIES_OF_KIND
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.resample import TIME_COLUMNS, RowAlignment
from veilgrid.scenario.tariff.schedule import Schedule, find_schedule
from veilgrid.scenario.tariff.table import (
    has_inverted_sell,
    is_market_price,
    read_tariff_table,
    reject_net_metering,
)
from veilgrid.tables.reader import (
    TOTALS_LABEL,
    Diagnostics,
    Table,
    check_unknown_columns,
    csv_text,
    format_number,
    parse_quantity,
    suggest_name,
)
from veilgrid.tables.units import format_power

LOAD_UNITS: Final = {"load_p_mw.csv": "MW", "load_q_mvar.csv": "Mvar"}


class BareMarketPrice(Finding):
    """A warning that a wholesale price is taken for the retail prices of import and feed-in."""


def read_loads(draft: PartialScenario, file: str) -> Floats | None:
    """Read the loads of all buses, (bus, interval).

    Only buses of kind ``customer`` need a column. If the folder belongs to one member of an energy
    community, only that member's buses (``draft.own_buses``) do.
    """
    if file == "load_q_mvar.csv" and file not in draft.files:
        return None
    buses = draft.buses
    names = [str(bus.name) for bus in buses or ()]
    needed = [str(bus.name) for bus in buses or () if bus.kind == "customer"]
    if draft.own_buses is not None:
        needed = [name for name in needed if name in draft.own_buses]
    table = draft.read_time_series(file, names, LOAD_UNITS[file], needed=needed)
    if table is None or buses is None:
        return None
    is_complete = _check_columns(table, file, names, needed, "bus", draft.diagnostics)
    header = set(table.header)
    indices = [index for index, name in enumerate(names) if name in header]
    present = [names[index] for index in indices]
    check_value = _not_negative_load if file == "load_p_mw.csv" else lambda value: ""  # noqa: ARG005
    values = draft.series_values(table, present, check_value)
    if values is None or not is_complete:
        return None
    loads = np.zeros((len(names), values.shape[1]))
    loads[indices] = values
    return loads


def _not_negative_load(value: float) -> str:
    return (
        "" if value >= 0.0 else f"is {format_power(value)}, a load is >= 0 and feed-in is a device"
    )


def _not_negative(value: float) -> str:
    return "" if value >= 0.0 else f"is {value:g}, must be >= 0"


def _check_columns(
    table: Table,
    file: str,
    names: list[str],
    needed: list[str],
    entity: str,
    diagnostics: Diagnostics,
) -> bool:
    """Report columns of unknown buses or devices, and return whether all ``needed`` have one."""
    header, known = set(table.header), {*names, *TIME_COLUMNS}
    absent = [name for name in needed if name not in header]
    listed, section = "buses.csv" if entity == "bus" else "devices.csv", section_header(file)
    for column in table.header:
        if column in known:
            continue
        location = f"{table.file} row {table.header_line}, column {column}"
        cells = [row.cells.get(column, "") for row in table.rows[:100]]
        if TOTALS_LABEL.fullmatch(column):
            diagnostics.add_warning(location, "is not read: it holds totals")
        elif is_auxiliary(column) and not absent:
            diagnostics.add_warning(location, f"is not read: it is not a {entity}")
        elif any(isfinite(parse_quantity(cell)[0]) for cell in cells):
            advice = (
                f'add it there, or write ignore = ["{column}"] under {section} in scenario.toml'
            )
            diagnostics.add_error(
                location,
                f"{entity} {column} is not in {listed}",
                suggest_name(column, absent) or advice,
            )
        else:
            diagnostics.add_warning(location, "is not read: it holds no numbers")
    for name in absent:
        location = f"{table.file} row {table.header_line}, column {name}"
        advice = (
            f'add it, or write columns = {{ "{name}" = "COLUMN" }} under {section} in scenario.toml'
        )
        diagnostics.add_error(location, f"is missing for {entity} {name}", advice)
    return not absent


def read_device_series(draft: PartialScenario, file: str) -> None:
    """Read forecasts or heat demands; the file may be absent if no device needs it."""
    series_name = file.removesuffix(".csv")
    kinds = {row.cells["device"]: row.cells["kind"] for row, _ in draft.devices}
    names = [name for name, kind in kinds.items() if SERIES_OF_KIND.get(kind) == series_name]
    diagnostics = draft.diagnostics
    if file not in draft.files:
        if names:
            advice = (
                f"{names[0]} and others of its kind need it: write {file.replace('_mw', '_kw')} "
                f"with the columns time and {names[0]}, and rows such as 12:00,4.5"
            )
            diagnostics.add_error(file, "is missing", advice + draft.download_advice(file))
        return
    table = draft.read_time_series(file, names, "MW", needed=names)
    if table is None or draft.devices_table is None:
        return
    header, others = set(table.header), kinds.keys() - names
    for column in [column for column in table.header if column in others]:
        location = f"{table.file} row {table.header_line}, column {column}"
        diagnostics.add_error(
            location, f"device {column} is a {kinds[column]}, which has no {series_name}"
        )
    listed = [row.cells["device"] for row in draft.devices_table.rows]
    _check_columns(table, file, listed, names, "device", diagnostics)
    present = [name for name in names if name in header]
    values = draft.series_values(table, present, _not_negative)
    if values is not None:
        draft.series[series_name] = dict(zip(present, values, strict=True))


def fixed_tariff(draft: PartialScenario) -> tuple[PriceFormula, PriceFormula] | None:
    """Return the formulas for buying and selling if neither depends on a table."""
    source = draft.sources.get(TARIFF_FILE, [SourceOptions()])[0]
    if source.buy and source.sell and source.buy.factor == source.sell.factor == 0.0:
        return source.buy, source.sell
    return None


def read_tariff(draft: PartialScenario) -> tuple[Floats, Floats] | None:
    """Read the prices for import and export, each (interval,), and apply their formulas."""
    diagnostics, source = draft.diagnostics, draft.sources.get(TARIFF_FILE, [SourceOptions()])[0]
    if (fixed := fixed_tariff(draft)) and draft.horizon:
        if TARIFF_FILE in draft.files:
            diagnostics.add_warning(
                draft.files[TARIFF_FILE].name,
                "is not read: the buying and selling prices are fixed",
            )
        market = np.zeros(draft.horizon.interval_count)
        return fixed[0].apply(market), fixed[1].apply(market)
    required = ("buy",) if source.sell else ("buy", "sell")
    if schedule := _find_schedule(draft):
        table = _read_scheduled(draft, schedule, required)
    else:
        table = draft.read_time_series(TARIFF_FILE, (), required=required, optional=("sell",))
    if table is None:
        return None
    known = (*TIME_COLUMNS, "buy", "sell")
    for column in [column for column in table.header if column not in known]:
        reject_net_metering(table, column, diagnostics)
    check_unknown_columns(table, known, diagnostics)
    values = draft.series_values(table, [name for name in ("buy", "sell") if name in table.header])
    if values is None:
        return None
    buy, sell = values[0], values[-1]
    unstated = [name for name in ("buy", "sell") if getattr(source, name) is None]
    if len(values) == 1 and "sell" in unstated:
        problem = f"has one price, which is used for {' and '.join(unstated)} without fees or taxes"
        advice = f'write e.g. {FORMULA_EXAMPLE} and sell = "market" under [tariff] in scenario.toml'
        columns = draft.summed_columns.get((table.file, "buy"), [])
        headers = " ".join(own.table.original_headers.get(own.name, "") for own in columns)
        kind = BareMarketPrice if is_market_price(headers) else Finding
        diagnostics.warnings.append(kind(table.file, problem, advice))
    elif "sell" in unstated and has_inverted_sell(buy, sell):
        problem = "has a mostly negative price for feed-in, so members pay for what they feed in"
        advice = 'if it is a credit, write sell = "-market" under [tariff] in scenario.toml'
        diagnostics.add_warning(table.file, problem, advice)
    return (
        source.buy.apply(buy) if source.buy else buy,
        source.sell.apply(sell) if source.sell else sell,
    )


def _find_schedule(draft: PartialScenario) -> Schedule | None:
    """Return the tariff's schedule, if its rows follow the calendar; all must be valid then."""
    for source, file in draft.sources_of(TARIFF_FILE):
        findings = Diagnostics()
        table = read_tariff_table(file, findings)
        if table is None or draft.horizon is None:
            break
        table = replace(table, header=tuple(h for h in table.header if h not in source.ignore))
        if schedule := find_schedule(table, draft.horizon, parse_zone(source.time_zone), findings):
            draft.diagnostics.errors += findings.errors
            return schedule
    return None


def _read_scheduled(
    draft: PartialScenario, schedule: Schedule, required: Sequence[str]
) -> Table | None:
    """Read the prices of a tariff like any other's, and align its rows by their schedule."""
    source, _ = next(draft.sources_of(TARIFF_FILE))
    ignored = (*source.ignore, *schedule.headers.values())
    untimed = replace(source, ignore=ignored, time="", date="", end="")
    reader = replace(draft, horizon=None, sources={TARIFF_FILE: [untimed]})
    table = reader.read_time_series(TARIFF_FILE, (), required=required, optional=("sell",))
    if table is None or draft.horizon is None:
        return None
    market = draft.summed_columns.get((table.file, "buy"), [])
    priced = market[0].table if market else table
    rows = {row.line: row for row in schedule.table.rows}
    if any(row.line not in rows for row in priced.rows):  # The row has been reported as invalid.
        return None
    timed = [rows[row.line] for row in priced.rows]
    held = schedule.rows_by_minute(timed, draft.horizon, draft.diagnostics)
    if held is None:
        return None
    # The mean of a row's equal minutes could differ from its price in the last digit.
    is_whole = (held == held[:, :1]).all()
    alignment = RowAlignment.of(priced, held[:, :1] if is_whole else held, 1.0)
    draft.alignments[table.file] = alignment
    market[:] = [replace(column, alignment=alignment) for column in market]
    return table


def format_time_series(scenario: ScenarioData) -> dict[str, str]:
    """Return the text of each time series file. Forecasts are included only if a device has one."""
    names = [str(bus.name) for bus in scenario.network.buses]
    files = {
        "load_p_mw.csv": _format_series(names, scenario.load_p_mw),
        "load_q_mvar.csv": _format_series(names, scenario.load_q_mvar),
        "tariff.csv": _format_series(("buy", "sell"), (scenario.buy, scenario.sell)),
    }
    for series_name in sorted(set(SERIES_OF_KIND.values())):
        devices = [
            device for device in scenario.devices if SERIES_OF_KIND.get(device.kind) == series_name
        ]
        if devices:
            values = [getattr(device, series_name) for device in devices]
            files[f"{series_name}.csv"] = _format_series(
                [device.name for device in devices], values
            )
    return files


def _format_series(names: Sequence[str], values: Floats | Sequence[Floats]) -> str:
    """Format (column, interval) values as CSV text with a leading interval column."""
    columns = [list(map(format_number, column.tolist())) for column in values]
    count = len(columns[0]) if columns else 0
    rows = ([str(t), *(column[t] for column in columns)] for t in range(count))
    return csv_text(("interval", *names), rows)
