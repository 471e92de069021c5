"""The reader and writer of ``devices.csv``.

``draft`` holds what has been read of the scenario so far, and collects the errors. A device's
*window* is the time span in which it may run, such as the stay of a car at its charger.
"""

import dataclasses
from functools import cache
from typing import Any

import numpy as np

from veilgrid.errors import Finding, InputError, MissingValue
from veilgrid.grid.devices import DEVICE_KINDS, Battery, Device, ElectricVehicleCharger, HeatPump
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import BusId
from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.scenario.files._device_rules import (
    COP_FILE,
    PHASE_ADVICE,
    check_site_rules,
    convert_bidirectional_charger,
    format_series,
    read_cops,
    read_phase,
    resolve_daily_window,
)
from veilgrid.scenario.files._soc_columns import SocColumn, find_soc_columns
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.timestamps import interval_at
from veilgrid.tables.aliases import DEVICE_SYNONYMS, normalise_spellings
from veilgrid.tables.reader import (
    Diagnostics,
    Row,
    Table,
    check_unknown_columns,
    csv_text,
    format_number,
    parse_number,
    quote_text,
    suggest_name,
)
from veilgrid.tables.units import rewrite_in_kilo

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
EXTRA_DEVICE_COLUMNS = (
    "s_max_mva",
    "window_start",
    "window_end",
    "energy_required_mwh",
    "cop",
    "loss_per_hour",
    "energy_min_mwh",
    "can_be_off",
)
RULE_COLUMNS = (
    "window_daily",
    "min_run_minutes",
    "curtailable",
    "charge_from_grid",
    "discharge_to_grid",
    "inverter",
    "charger",
    "charger_max_mw",
    "phase",
    "live_control",
    "deadband_mw",
    "writes_per_day",
    "command_gap_minutes",
    "min_on_minutes",
    "min_off_minutes",
    "step_mw",
    "temperature_min_c",
    "temperature_max_c",
)
"""The columns of the constraints in docs/device-models.md and the settings in docs/control.md."""
KNOWN_COLUMNS = (*DEVICE_COLUMNS, *EXTRA_DEVICE_COLUMNS, *RULE_COLUMNS)
SPARSE_COLUMNS = ("energy_min_mwh", "can_be_off")
"""The optional columns that are written only if a device uses them."""
OPTIONAL_DEVICE_FILES = (COP_FILE,)
YES_OR_NO = {"1": True, "yes": True, "true": True, "0": False, "no": False, "false": False}
SERIES_OF_KIND = {"pv": "available_mw", "wind": "available_mw", "heat_pump": "heat_mw"}
"""The time series that a kind of device needs, as the name of its field and of its file."""


@cache
def _fields(kind: str) -> dict[str, "dataclasses.Field[Any]"]:
    """Return the dataclass fields of a kind of device that correspond to columns."""
    excluded = ("name", "bus", "cop_by_interval", *SERIES_OF_KIND.values())
    return {f.name: f for f in dataclasses.fields(DEVICE_KINDS[kind]) if f.name not in excluded}


def _model_kind(row: Row) -> str:
    """Return the kind that models a row: a charger that can discharge is a battery."""
    kind, discharge = row.cells["kind"], parse_number(row.cells.get("discharge_max_mw", ""))[0]
    return Battery.kind if kind == ElectricVehicleCharger.kind and discharge > 0.0 else kind


def _row_fields(row: Row) -> dict[str, "dataclasses.Field[Any]"]:
    """Return the fields that apply to a row, by column."""
    stated_fields, model = _fields(row.cells["kind"]), _fields(_model_kind(row))
    return {column: stated_fields.get(column, field) for column, field in model.items()} | {
        column: field for column, field in stated_fields.items() if column == "energy_required_mwh"
    }


def read_device_rows(draft: PartialScenario) -> None:
    """Read the rows of ``devices.csv`` and report every error."""
    diagnostics, known_columns = draft.diagnostics, KNOWN_COLUMNS
    table = draft.read_entity_table("devices.csv", known_columns[:3], known_columns[3:])
    if table is None:
        return
    draft.devices_table = table
    soc_columns = find_soc_columns(table, known_columns, diagnostics)
    # A column that only resembles a rule column, such as charger_type, is not an error.
    rules = [column for column in RULE_COLUMNS if column in table.header]
    check_unknown_columns(
        table, (*DEVICE_COLUMNS, *EXTRA_DEVICE_COLUMNS, *rules, *soc_columns), diagnostics
    )
    normalise_spellings(table, "kind", DEVICE_KINDS, diagnostics, DEVICE_SYNONYMS)
    bus_names = None if draft.buses is None else {str(bus.name) for bus in draft.buses}
    normalise_spellings(table, "bus", bus_names or (), diagnostics)
    first_line: dict[str, int] = {}
    missing_columns: dict[str, str] = {}
    for row in table.rows:
        name, bus, kind = (row.cells[column] for column in ("device", "bus", "kind"))
        if not name:
            diagnostics.add_error(table.cell_location(row.line, "device"), "is empty")
        elif name == "interval":
            diagnostics.add_error(table.cell_location(row.line, "device"), "'interval' is reserved")
        elif name in first_line:
            problem = f"device {name} is already in row {first_line[name]}"
            diagnostics.add_error(table.cell_location(row.line, "device"), problem)
        if bus_names is not None and bus not in bus_names:
            problem = f"bus {bus} is not in buses.csv" if bus else "is empty"
            diagnostics.add_error(
                table.cell_location(row.line, "bus"),
                problem,
                suggest_name(bus, bus_names) if bus else "",
            )
        if kind not in DEVICE_KINDS:
            advice = suggest_name(kind, DEVICE_KINDS) or f"one of {', '.join(DEVICE_KINDS)}"
            problem = f"is {quote_text(row.cells.original('kind'))}, not a kind of device"
            diagnostics.add_error(table.cell_location(row.line, "kind"), problem, advice)
            continue
        values = _device_values(table, row, kind, missing_columns, draft)
        for column, interpretation in soc_columns.items():
            if interpretation is not None:
                _read_soc_cell(table, row, column, interpretation, values, diagnostics)
        resolve_daily_window(table, row, values, draft)
        if _model_kind(row) != kind:
            convert_bidirectional_charger(table, row, values, diagnostics)
        if name and name not in first_line:
            draft.devices.append((row, values))
        first_line.setdefault(name, row.line)
    for column, kind in missing_columns.items():
        location = f"{table.file} row {table.header_line}, column {column}"
        problem = f"is missing, a {kind} needs it"
        diagnostics.errors.append(MissingValue(location, problem, column=column, kind=kind))


def _parse_cell(
    text: str, value_type: object, horizon: Horizon | None, earliest: int
) -> tuple[float, str, str]:
    """Parse a cell as the given type, and return the value, the problem and the remedy.

    A time is converted to the first interval from ``earliest`` on that begins at that time.
    """
    value_type = int if value_type == int | None else value_type
    if value_type is bool:
        flag = YES_OR_NO.get(text.lower())
        return bool(flag), "" if flag is not None else f"is {quote_text(text)}", "1 = yes, 0 = no"
    if value_type is int and ":" in text:
        interval = 0 if horizon is None else interval_at(text, horizon, earliest)
        advice = "write a time such as 18:00; a number without a colon counts intervals, not hours"
        return (0, interval, advice) if isinstance(interval, str) else (interval, "", "")
    value, problem = parse_number(text)
    if not problem and value_type is int:
        if value != int(value):
            return value, f"is {value:g}, the number of an interval is needed", ""
        return int(value), "", ""
    return value, problem, ""


def _device_values(
    table: Table, row: Row, kind: str, missing_columns: dict[str, str], draft: PartialScenario
) -> dict[str, Any]:
    """Read the values of one device. Absent required columns go to ``missing_columns``."""
    diagnostics, fields, values = draft.diagnostics, _row_fields(row), dict[str, Any]()
    for column, field in fields.items():
        has_default = field.default is not dataclasses.MISSING
        if column not in row.cells:
            if not has_default:
                missing_columns.setdefault(column, kind)
            continue
        text, location = row.cells[column], table.cell_location(row.line, column)
        if not text:
            if not has_default:
                problem = f"is empty, a {kind} needs it"
                diagnostics.errors.append(
                    MissingValue(location, problem, column=column, kind=kind, line=row.line)
                )
            continue
        if field.type is str:
            original = row.cells.original(column)
            values[column] = read_phase(original) if column == "phase" else original
            if values[column] is None:
                diagnostics.add_error(location, f"is {quote_text(original)}", PHASE_ADVICE)
                del values[column]
            continue
        earliest = values.get("window_start", -1) + 1
        value, problem, advice = _parse_cell(text, field.type, draft.horizon, earliest)
        if problem:
            diagnostics.add_error(location, problem, advice)
        else:
            values[column] = value
    _report_unused(table, row, diagnostics)
    return values


def _report_unused(table: Table, row: Row, diagnostics: Diagnostics) -> None:
    """Report the cells of a row that its kind of device does not read."""
    fields, kind = _row_fields(row), row.cells["kind"]
    for column in (*DEVICE_COLUMNS[3:], *EXTRA_DEVICE_COLUMNS):
        text = row.cells.get(column, "")
        value, problem = parse_number(text) if text else (0.0, "")
        if column not in fields and (problem or value != 0.0):
            location = table.cell_location(row.line, column)
            if problem and ":" not in text:
                diagnostics.add_error(location, problem)
            else:
                diagnostics.add_warning(
                    location, f"is {row.cells.original(column)}, a {kind} does not use it"
                )
    for column in RULE_COLUMNS:
        if column not in fields and row.cells.get(column, "") not in ("", "0"):
            problem = f"is {row.cells.original(column)}, a {kind} does not use it"
            diagnostics.add_warning(table.cell_location(row.line, column), problem)


def _read_soc_cell(
    table: Table,
    row: Row,
    column: str,
    interpretation: SocColumn,
    values: dict[str, Any],
    diagnostics: Diagnostics,
) -> None:
    """Read a battery's energy from an alternative state-of-charge column."""
    text, location = row.cells[column], table.cell_location(row.line, column)
    if not text:
        return
    value, problem = parse_number(text)
    if _model_kind(row) != Battery.kind:
        original, kind = row.cells.original(column), row.cells["kind"]
        diagnostics.add_warning(location, f"is {original}, a {kind} does not use it")
    elif problem:
        diagnostics.add_error(location, problem)
    elif not interpretation.is_fraction:
        values[interpretation.column] = value * interpretation.factor
    elif "energy_max_mwh" in values:
        values[interpretation.column] = value * interpretation.factor * values["energy_max_mwh"]


def build_devices(draft: PartialScenario) -> list[Device]:
    """Build the devices whose cells could be parsed, and report their validation errors."""
    table, horizon, devices = draft.devices_table, draft.horizon, []
    if table is None or horizon is None:
        return []
    cops = read_cops(draft)
    for row, values in draft.devices:
        name, kind = row.cells["device"], _model_kind(row)
        fields = _fields(kind)
        if any(f.default is dataclasses.MISSING and c not in values for c, f in fields.items()):
            continue
        arguments = values | ({"cop_by_interval": cops[name]} if name in cops else {})
        series = SERIES_OF_KIND.get(kind)
        if series is not None:
            zeros = np.zeros(horizon.interval_count)
            arguments[series] = draft.series.get(series, {}).get(name, zeros)
        device: Device = DEVICE_KINDS[kind](name=name, bus=BusId(row.cells["bus"]), **arguments)
        errors = list(device.validate(horizon))
        if not errors and not getattr(draft, "is_best_effort", False):
            errors = list(device.unmet_requirements(horizon))
        for error in errors:
            location = table.cell_location(row.line, error.where)
            if error.where == series:
                location = f"{series}.csv column {name}"
            draft.diagnostics.add_error(
                location, _describe_in_file_units(table, row, error), error.advice
            )
        devices.append(device)
    check_site_rules(table, devices, draft)
    return devices


def _describe_in_file_units(table: Table, row: Row, finding: Finding) -> str:
    """Describe a validation error in the units and times that the file uses."""
    if finding.where in table.kilo_columns:
        return rewrite_in_kilo(finding.problem, converts_numbers=True)
    is_window = finding.where in ("window_start", "window_end") and finding.where in row.cells
    original = row.cells.original(finding.where) if is_window else ""
    if ":" in original:
        return f"{original} is interval {finding.problem.removeprefix('is ')}"
    return finding.problem


def _is_set(device: Device, column: str) -> bool:
    """Return whether a device's value in a column differs from the default."""
    field = _fields(device.kind).get(column)
    return field is not None and bool(getattr(device, column) != field.default)


def _is_blank_by_default(device: Device, column: str) -> bool:
    """Return whether a default is written as an empty cell, as earlier versions wrote it."""
    kinds = {
        "p_min_mw": (ElectricVehicleCharger.kind, HeatPump.kind),
        "loss_per_hour": (Battery.kind,),
    }
    return column in RULE_COLUMNS or device.kind in kinds.get(column, ())


def _is_written(device: Device, column: str) -> bool:
    if column in SPARSE_COLUMNS or _is_blank_by_default(device, column):
        return _is_set(device, column)
    return getattr(device, column, None) is not None


def _format_cell(device: Device, column: str) -> str:
    if _is_blank_by_default(device, column) and not _is_set(device, column):
        return ""
    value = getattr(device, column, None)
    return value if isinstance(value, str) else format_number(value)


def format_cops(scenario: ScenarioData) -> dict[str, str]:
    """Return the text of ``cop.csv`` by its name, if a heat pump has a COP by interval."""
    pumps = [device for device in scenario.devices if isinstance(device, HeatPump)]
    cops = {pump.name: pump.cop_by_interval for pump in pumps if pump.cop_by_interval is not None}
    return {COP_FILE: format_series(cops)} if cops else {}


def format_devices(scenario: ScenarioData) -> str:
    """Return the text of ``devices.csv``."""
    devices = scenario.devices
    custom = [device.name for device in devices if device.kind not in DEVICE_KINDS]
    if custom:
        problem = "is a custom device, which a table cannot describe"
        advice = "save the scenario without it, and add it in Python after reading"
        raise InputError([Finding(f"device {name}", problem, advice) for name in custom])
    extra_columns = [
        column
        for column in (*EXTRA_DEVICE_COLUMNS, *RULE_COLUMNS)
        if any(_is_written(device, column) for device in devices)
    ]
    columns = (*DEVICE_COLUMNS, *extra_columns)
    rows = (
        (
            device.name,
            device.bus,
            device.kind,
            *(_format_cell(device, column) for column in columns[3:]),
        )
        for device in devices
    )
    return csv_text(columns, rows)
