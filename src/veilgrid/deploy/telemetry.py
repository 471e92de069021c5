"""What devices report, stored energy and forecasts: kept in two tables, laid over the next plan.

    states.csv      device, energy_kwh, time
    forecasts.csv   device, time, minutes, available_kw: one row a step of a forecast

Whoever has no link to a device writes these tables by hand or from a program.
"""

import os
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import numpy as np

from veilgrid.errors import Finding, InputError, SetupError
from veilgrid.grid.devices import Device
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.plan.carry_over import begun_with
from veilgrid.scenario.discovery import File, concerns, found_files
from veilgrid.scenario.scenario import Scenario
from veilgrid.tables.reader import (
    Notes,
    Row,
    Table,
    Wanted,
    check_strangers,
    csv_text,
    number,
    read_table,
)

STATES: Final = "states.csv"
FORECASTS: Final = "forecasts.csv"


@dataclass(frozen=True, slots=True)
class DeviceState:
    """What a device has stored, and when it said so."""

    energy_mwh: float
    time: str = ""


@dataclass(frozen=True, slots=True)
class Step:
    """What a device can feed in from ``time`` on."""

    time: str
    minutes: float
    available_mw: float


@dataclass(frozen=True, slots=True)
class Reports:
    """The newest that each device has said, by device."""

    states: Mapping[str, DeviceState] = field(default_factory=dict)
    forecasts: Mapping[str, Sequence[Step]] = field(default_factory=dict)
    remarks: Sequence[Finding] = field(default=(), compare=False)


def read_reports(folder: Path) -> Reports:
    """Read both tables of a folder; a table that is not there says nothing.

    Raises
    ------
    InputError
        With every fault of both tables.
    """
    notes = Notes()
    states = read_states(table_in(folder, STATES, notes), notes)
    forecasts: dict[str, list[Step]] = {}
    wanted = Wanted(required=("device", "time", "minutes", "available_mw"))
    for row, figures in _rows(
        table_in(folder, FORECASTS, notes), wanted, wanted.required[2:], notes
    ):
        forecasts.setdefault(row.cells["device"], []).append(Step(row.cells["time"], *figures))
    if notes.findings:
        raise InputError(notes.findings)
    return Reports(states, forecasts, notes.remarks)


def read_states(file: File | None, notes: Notes) -> dict[str, DeviceState]:
    """Read a table of what devices have stored; faults are noted."""
    written = {"energy_mwh": file.unit} if file and file.unit else {}
    wanted = Wanted(required=("device", "energy_mwh"), optional=("time",), written=written)
    return {
        row.cells["device"]: DeviceState(energy, row.cells.get("time", ""))
        for row, (energy,) in _rows(file, wanted, ("energy_mwh",), notes)
    }


def table_in(folder: Path, name: str, notes: Notes) -> File | None:
    """Return the file of a folder that holds a table, however it is named and saved."""
    files = {}
    for path in folder.glob("[!.~]*"):
        try:
            if concerns(path.name, (name,)):
                files[path.name] = path.read_bytes()
        except OSError as error:
            notes.fault(path.name, f"cannot be read: {error.strerror}")
    return found_files(files, (name,), notes).get(name)


def _rows(
    file: File | None, wanted: Wanted, numbers: Sequence[str], notes: Notes
) -> Iterable[tuple[Row, list[float]]]:
    """Yield each row of a table with the columns that hold numbers."""
    table = read_table(file.name, file.data, wanted, notes) if file else None
    if table is None:
        return
    check_strangers(table, (*wanted.required, *wanted.optional), notes)
    for row in table.rows:
        figures = [_figure(table, row, column, notes) for column in numbers]
        if _is_time(table, row, notes):
            yield row, figures


def _figure(table: Table, row: Row, column: str, notes: Notes) -> float:
    value, problem = number(row.cells[column])
    if problem or value < 0.0:
        notes.fault(
            table.at(row.line, column), problem or f"is {row.cells.written(column)}, must be >= 0"
        )
    return value


def _is_time(table: Table, row: Row, notes: Notes) -> bool:
    text = row.cells.get("time", "")
    try:
        is_right = not text or datetime.fromisoformat(text).tzinfo is not None
    except ValueError:
        is_right = False
    if not is_right:
        advice = "e.g. 2026-05-04T21:45:00+02:00"
        notes.fault(table.at(row.line, "time"), f"is {text!r}, no time with its offset", advice)
    return is_right


def write_reports(folder: Path, reports: Reports) -> None:
    """Write both tables, each whole or not at all.

    Raises
    ------
    SetupError
        They cannot be written.
    """
    states = [(name, _kilo(one.energy_mwh), one.time) for name, one in reports.states.items()]
    steps = [
        (name, one.time, f"{one.minutes:g}", _kilo(one.available_mw))
        for name, series in reports.forecasts.items()
        for one in series
    ]
    try:
        folder.mkdir(parents=True, exist_ok=True)
        _replace(folder / STATES, csv_text(("device", "energy_kwh", "time"), states))
        header = ("device", "time", "minutes", "available_kw")
        _replace(folder / FORECASTS, csv_text(header, steps))
    except OSError as error:
        raise SetupError(f"{folder} cannot be written: {error.strerror or error}") from error


def _kilo(value: float) -> str:
    return f"{1000.0 * value:.10g}"


def _replace(path: Path, text: str) -> None:
    aside = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        with aside.open("w", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        aside.replace(path)
    finally:
        aside.unlink(missing_ok=True)


def laid_over(scenario: Scenario, reports: Reports) -> Scenario:
    """Return the scenario that begins with reported energy and follows reported forecasts.

    Remarks say what was taken, and which devices the scenario does not have.
    """
    known = {device.name for device in scenario.devices}
    strangers = sorted({*reports.states, *reports.forecasts} - known)
    devices, taken = [], []
    for device in scenario.devices:
        forecast = _forecast(device, reports.forecasts.get(device.name, ()), scenario.horizon)
        if forecast is not None:
            taken.append(device.name)
            device = replace(device, available_mw=forecast)  # type: ignore[type-var]
        devices.append(device)
    remarks = list(reports.remarks)
    if taken:
        remarks.append(Finding("forecasts", f"are those that {', '.join(taken)} reported"))
    if strangers:
        problem = f"reported for {', '.join(strangers)}, which {scenario.name} does not have"
        remarks.append(Finding("reports of devices", problem))
    found = replace(scenario, devices=tuple(devices), remarks=(*scenario.remarks, *remarks))
    stored = {name: one.energy_mwh for name, one in reports.states.items() if name in known}
    return begun_with(found, stored, "devices reported") if stored else found


def _forecast(device: Device, steps: Sequence[Step], horizon: Horizon) -> Floats | None:
    """Return a device's forecast with the means of steps where they cover a whole interval."""
    own = getattr(device, "available_mw", None)
    if own is None or not steps:
        return None
    first, length = datetime.fromisoformat(horizon.start).astimezone(UTC), horizon.interval_minutes
    begins = length * np.arange(horizon.interval_count, dtype=np.float64)
    covered, energy = np.zeros_like(begins), np.zeros_like(begins)
    for step in steps:
        at = (datetime.fromisoformat(step.time).astimezone(UTC) - first) / timedelta(minutes=1)
        common = np.minimum(begins + length, at + step.minutes) - np.maximum(begins, at)
        covered += np.maximum(common, 0.0)
        energy += step.available_mw * np.maximum(common, 0.0)
    is_covered = np.isclose(covered, length)
    if not is_covered.any():
        return None
    return np.where(is_covered, energy / length, own)
