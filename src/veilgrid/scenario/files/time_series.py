"""Files by interval of a scenario folder: loads, forecasts, heat and the tariff."""

from collections.abc import Sequence
from typing import Final

import numpy as np

from veilgrid.grid.network import Floats
from veilgrid.scenario.content import Content
from veilgrid.scenario.files.devices import SERIES_OF_KIND
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.resample import ROW_COLUMNS
from veilgrid.tables.reader import (
    TOTALS,
    Notes,
    Table,
    check_strangers,
    csv_text,
    figure,
    meant,
    number,
)
from veilgrid.tables.units import shown_power

LOAD_UNITS: Final = {"load_p_mw.csv": "MW", "load_q_mvar.csv": "Mvar"}


def read_loads(reading: PartialScenario, file: str) -> Floats | None:
    """Read the loads of all buses, (bus, interval); one that is no customer may have no column."""
    if file == "load_q_mvar.csv" and file not in reading.files:
        return None
    buses = reading.buses
    names = [str(bus.name) for bus in buses or ()]
    table = reading.by_interval(file, names, LOAD_UNITS[file])
    if table is None or buses is None:
        return None
    needed = [str(bus.name) for bus in buses if bus.kind == "customer"]
    is_whole = _check_columns(table, names, needed, "bus", "buses.csv", reading.notes)
    header = set(table.header)
    places = [place for place, name in enumerate(names) if name in header]
    present = [names[place] for place in places]
    rule = _not_negative_load if file == "load_p_mw.csv" else lambda value: ""  # noqa: ARG005
    values = reading.values(table, present, rule)
    if values is None or not is_whole:
        return None
    loads = np.zeros((len(names), values.shape[1]))
    loads[places] = values
    return loads


def _not_negative_load(value: float) -> str:
    return (
        "" if value >= 0.0 else f"is {shown_power(value)}, a load is >= 0 and feed-in is a device"
    )


def _not_negative(value: float) -> str:
    return "" if value >= 0.0 else f"is {value:g}, must be >= 0"


def _check_columns(
    table: Table, names: list[str], needed: list[str], what: str, listed: str, notes: Notes
) -> bool:
    """Note columns for unknown buses or devices, and those that need a column and have none.

    A column of words, a weekday for example, is nobody's. Return whether nothing is missing.
    """
    header, known = set(table.header), {*names, *ROW_COLUMNS}
    absent = [name for name in needed if name not in header]
    for column in table.header if absent == needed and table.rows else ():
        if {row.cells[column] for row in table.rows[:100]} <= {*names}:
            here = f"{table.file} row {table.head}, column {column}"
            advice = f"give every {what} a column and every interval a row, as a pivot table does"
            notes.fault(here, f"names a {what} in every row", advice)
            return False
    for column in table.header:
        if column in known:
            continue
        here = f"{table.file} row {table.head}, column {column}"
        if TOTALS.fullmatch(column):
            notes.remark(here, "is not read: it holds totals")
        elif any(not number(row.cells[column])[1] for row in table.rows[:100]):
            advice = meant(column, absent) or "add it there, or leave the column out"
            notes.fault(here, f"{what} {column} is not in {listed}", advice)
        else:
            notes.remark(here, "is not read: it holds no numbers")
    for name in absent:
        here = f"{table.file} row {table.head}, column {name}"
        notes.fault(here, f"is missing for {what} {name}")
    return not absent


def read_device_series(reading: PartialScenario, file: str) -> None:
    """Read forecasts or heat demands; the file may be absent if no device needs it."""
    what = file.removesuffix(".csv")
    kinds = {row.cells["device"]: row.cells["kind"] for row, _ in reading.devices}
    names = [name for name, kind in kinds.items() if SERIES_OF_KIND.get(kind) == what]
    notes = reading.notes
    if file not in reading.files:
        if names:
            notes.fault(file, "is missing", f"{names[0]} and others of its kind need it")
        return
    table = reading.by_interval(file, names, "MW")
    if table is None or reading.devices_table is None:
        return
    header, others = set(table.header), kinds.keys() - names
    for column in [column for column in table.header if column in others]:
        here = f"{table.file} row {table.head}, column {column}"
        notes.fault(here, f"device {column} is a {kinds[column]}, which has no {what}")
    listed = [row.cells["device"] for row in reading.devices_table.rows]
    _check_columns(table, listed, names, "device", "devices.csv", notes)
    present = [name for name in names if name in header]
    values = reading.values(table, present, _not_negative)
    if values is not None:
        reading.series[what] = dict(zip(present, values, strict=True))


def read_tariff(reading: PartialScenario) -> tuple[Floats, Floats] | None:
    """Read the prices for import and export, each (interval,)."""
    notes = reading.notes
    table = reading.by_interval("tariff.csv", (), required=("buy", "sell"))
    if table is None:
        return None
    check_strangers(table, (*ROW_COLUMNS, "buy", "sell"), notes)
    values = reading.values(table, ("buy", "sell"))
    if values is None:
        return None
    return values[0], values[1]


def written_series(scenario: Content) -> dict[str, str]:
    """Return the text of each file; forecasts only where a device has some."""
    names = [str(bus.name) for bus in scenario.network.buses]
    files = {
        "load_p_mw.csv": _series(names, scenario.load_p_mw),
        "load_q_mvar.csv": _series(names, scenario.load_q_mvar),
        "tariff.csv": _series(("buy", "sell"), (scenario.buy, scenario.sell)),
    }
    for what in sorted(set(SERIES_OF_KIND.values())):
        own = [device for device in scenario.devices if SERIES_OF_KIND.get(device.kind) == what]
        if own:
            values = [getattr(device, what) for device in own]
            files[f"{what}.csv"] = _series([device.name for device in own], values)
    return files


def _series(names: Sequence[str], values: Floats | Sequence[Floats]) -> str:
    """Write (column, interval) values with an interval column in front."""
    columns = [list(map(figure, column.tolist())) for column in values]
    count = len(columns[0]) if columns else 0
    rows = ([str(t), *(column[t] for column in columns)] for t in range(count))
    return csv_text(("interval", *names), rows)
