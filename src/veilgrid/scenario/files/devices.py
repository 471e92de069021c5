"""``devices.csv``: the devices of a scenario folder, read and written."""

import dataclasses
from typing import Any

import numpy as np

from veilgrid.errors import Finding
from veilgrid.grid.devices import DEVICE_KINDS, Battery, Device, ElectricVehicleCharger, HeatPump
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import BusId
from veilgrid.scenario.content import Content
from veilgrid.scenario.files._soc_columns import ChargeColumn, charge_columns
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.timestamps import interval_at
from veilgrid.tables.aliases import DEVICE_WORDS, take_spellings
from veilgrid.tables.reader import (
    Notes,
    Row,
    Table,
    check_strangers,
    csv_text,
    figure,
    meant,
    number,
    shown,
)
from veilgrid.tables.units import in_kilo

DEVICE_COLUMNS = (
    "device",
    "bus",
    "kind",
    "p_min_mw",
    "p_max_mw",
    "q_per_p",
    "cost_linear",
    "cost_quadratic",
    "charge_max_mw",
    "discharge_max_mw",
    "energy_max_mwh",
    "energy_initial_mwh",
    "energy_final_min_mwh",
    "charge_efficiency",
    "discharge_efficiency",
)
FURTHER_DEVICE_COLUMNS = (
    "s_max_mva",
    "window_start",
    "window_end",
    "energy_required_mwh",
    "cop",
    "loss_per_hour",
    "energy_min_mwh",
    "can_be_off",
)
SPARED_COLUMNS = ("energy_min_mwh", "can_be_off")
"""Further columns that are written only where a device makes use of them."""
YES_OR_NO = {"1": True, "yes": True, "true": True, "0": False, "no": False, "false": False}
SERIES_OF_KIND = {"pv": "available_mw", "wind": "available_mw", "heat_pump": "heat_mw"}


def _fields(kind: str) -> dict[str, "dataclasses.Field[Any]"]:
    """Columns that a kind of device reads."""
    apart = ("name", "bus", *SERIES_OF_KIND.values())
    return {f.name: f for f in dataclasses.fields(DEVICE_KINDS[kind]) if f.name not in apart}


def read_device_rows(reading: PartialScenario) -> None:
    notes, known_columns = reading.notes, (*DEVICE_COLUMNS, *FURTHER_DEVICE_COLUMNS)
    table = reading.table("devices.csv", known_columns[:3], known_columns[3:])
    if table is None:
        return
    reading.devices_table = table
    charges = charge_columns(table, known_columns, notes)
    check_strangers(table, (*known_columns, *charges), notes)
    take_spellings(table, "kind", DEVICE_KINDS, notes, DEVICE_WORDS)
    known = None if reading.buses is None else {str(bus.name) for bus in reading.buses}
    take_spellings(table, "bus", known or (), notes)
    first: dict[str, int] = {}
    needed: dict[str, str] = {}
    for row in table.rows:
        name, bus, kind = (row.cells[column] for column in ("device", "bus", "kind"))
        if not name:
            notes.fault(table.at(row.line, "device"), "is empty")
        elif name == "interval":
            notes.fault(table.at(row.line, "device"), "'interval' is reserved")
        elif name in first:
            problem = f"device {name} is already in row {first[name]}"
            notes.fault(table.at(row.line, "device"), problem)
        if known is not None and bus not in known:
            problem = f"bus {bus} is not in buses.csv" if bus else "is empty"
            notes.fault(table.at(row.line, "bus"), problem, meant(bus, known) if bus else "")
        if kind not in DEVICE_KINDS:
            advice = meant(kind, DEVICE_KINDS) or f"one of {', '.join(DEVICE_KINDS)}"
            problem = f"is {shown(row.cells.written('kind'))}, not a kind of device"
            notes.fault(table.at(row.line, "kind"), problem, advice)
            continue
        values = _device_values(table, row, kind, needed, reading)
        for column, meaning in charges.items():
            if meaning is not None:
                _add_charge(table, row, column, meaning, values, notes)
        if name and name not in first:
            reading.devices.append((row, values))
        first.setdefault(name, row.line)
    for column, kind in needed.items():
        notes.fault(f"{table.file} row 1, column {column}", f"is missing, a {kind} needs it")


def _read(text: str, wanted: object, horizon: Horizon | None, after: int) -> tuple[float, str, str]:
    """Read a cell as what the device needs; the other results are problem and advice, if any.

    A time is the interval that begins then, from ``after`` on.
    """
    if wanted is bool:
        answer = YES_OR_NO.get(text.lower())
        return bool(answer), "" if answer is not None else f"is {shown(text)}", "1 = yes, 0 = no"
    if wanted is int and ":" in text:
        found = 0 if horizon is None else interval_at(text, horizon, after)
        return (0, found, "e.g. 18 or 18:00") if isinstance(found, str) else (found, "", "")
    value, problem = number(text)
    if not problem and wanted is int:
        if value != int(value):
            return value, f"is {value:g}, the number of an interval is needed", ""
        return int(value), "", ""
    return value, problem, ""


def _device_values(
    table: Table, row: Row, kind: str, needed: dict[str, str], reading: PartialScenario
) -> dict[str, Any]:
    """Read a device's own columns; columns that are absent altogether go to ``needed``."""
    notes, fields, values = reading.notes, _fields(kind), dict[str, Any]()
    for column, rule in fields.items():
        has_default = rule.default is not dataclasses.MISSING
        if column not in row.cells:
            if not has_default:
                needed.setdefault(column, kind)
            continue
        text, here = row.cells[column], table.at(row.line, column)
        if not text:
            if not has_default:
                notes.fault(here, f"is empty, a {kind} needs it")
            continue
        after = values.get("window_start", -1) + 1
        value, problem, advice = _read(text, rule.type, reading.horizon, after)
        if problem:
            notes.fault(here, problem, advice)
        else:
            values[column] = value
    for column in (*DEVICE_COLUMNS[3:], *FURTHER_DEVICE_COLUMNS):
        text = row.cells.get(column, "")
        value, problem = number(text) if text else (0.0, "")
        if column not in fields and (problem or value != 0.0):
            here = table.at(row.line, column)
            if problem and ":" not in text:
                notes.fault(here, problem)
            else:
                notes.remark(here, f"is {row.cells.written(column)}, a {kind} does not use it")
    return values


def _add_charge(
    table: Table, row: Row, column: str, meaning: ChargeColumn, values: dict[str, Any], notes: Notes
) -> None:
    """Take a battery's figure from a column of another name."""
    text, here = row.cells[column], table.at(row.line, column)
    if not text:
        return
    value, problem = number(text)
    if row.cells["kind"] != Battery.kind:
        written, kind = row.cells.written(column), row.cells["kind"]
        notes.remark(here, f"is {written}, a {kind} does not use it")
    elif problem:
        notes.fault(here, problem)
    elif not meaning.is_share:
        values[meaning.means] = value * meaning.factor
    elif "energy_max_mwh" in values:
        values[meaning.means] = value * meaning.factor * values["energy_max_mwh"]


def built_devices(reading: PartialScenario) -> list[Device]:
    """Build all devices whose cells could be read, and note the rules that they break."""
    table, horizon, devices = reading.devices_table, reading.horizon, []
    if table is None or horizon is None:
        return []
    for row, values in reading.devices:
        name, kind = row.cells["device"], row.cells["kind"]
        fields = _fields(kind)
        if any(f.default is dataclasses.MISSING and c not in values for c, f in fields.items()):
            continue
        own = dict(values)
        series = SERIES_OF_KIND.get(kind)
        if series is not None:
            blank = np.zeros(horizon.interval_count)
            own[series] = reading.series.get(series, {}).get(name, blank)
        device = DEVICE_KINDS[kind](name=name, bus=BusId(row.cells["bus"]), **own)
        findings = list(device.findings(horizon))
        if not findings and not getattr(reading, "is_best_effort", False):
            findings = list(device.unmet(horizon))
        for finding in findings:
            here = table.at(row.line, finding.where)
            if finding.where == series:
                here = f"{series}.csv column {name}"
            reading.notes.fault(here, _as_written(table, row, finding), finding.advice)
        devices.append(device)
    return devices


def _as_written(table: Table, row: Row, finding: Finding) -> str:
    """Say what is wrong in the units and times of the file."""
    if finding.where in table.in_kilo:
        return in_kilo(finding.problem, has_figures=True)
    is_window = finding.where in ("window_start", "window_end") and finding.where in row.cells
    written = row.cells.written(finding.where) if is_window else ""
    if ":" in written:
        return f"{written} is interval {finding.problem.removeprefix('is ')}"
    return finding.problem


def _is_written(device: Device, column: str) -> bool:
    value = getattr(device, column, None)
    return bool(value) if column in SPARED_COLUMNS else value is not None


def _written(device: Device, column: str) -> str:
    value = getattr(device, column, None)
    is_off_by_default = column == "p_min_mw" and device.kind in (
        ElectricVehicleCharger.kind,
        HeatPump.kind,
    )
    return "" if is_off_by_default and not value else figure(value)


def written_devices(scenario: Content) -> str:
    """Return the text of the file."""
    devices = scenario.devices
    further = [
        column
        for column in FURTHER_DEVICE_COLUMNS
        if any(_is_written(device, column) for device in devices)
    ]
    columns = (*DEVICE_COLUMNS, *further)
    rows = (
        (
            device.name,
            device.bus,
            device.kind,
            *(_written(device, column) for column in columns[3:]),
        )
        for device in devices
    )
    return csv_text(columns, rows)
