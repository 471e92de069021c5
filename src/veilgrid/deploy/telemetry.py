"""Device reports: stored energy and forecasts, kept in two tables and applied to the next plan.

    states.csv      device, energy_kwh, time
    forecasts.csv   device, time, minutes, available_kw: one row for each step of a forecast

Users without a link to their devices write these tables by hand or from a program. A report that
cannot be used never stops a plan; it is left out with a warning.
"""

import os
import secrets
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import date, datetime, timedelta
from pathlib import Path
from typing import Final, TypeVar

import numpy as np

from veilgrid.errors import Finding, InputError, SetupError
from veilgrid.grid.devices import Device
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.plan.carry_over import begun_with
from veilgrid.scenario.discovery import File, concerns, found_files, may_be_input, unused_files
from veilgrid.scenario.downloads.time_columns import ALIASES, on_clock, zone_named
from veilgrid.scenario.downloads.uneven import overlaps
from veilgrid.scenario.plausibility import power_ceiling
from veilgrid.scenario.scenario import Scenario
from veilgrid.scenario.timestamps import parse_times, times_of
from veilgrid.tables.encoding import folded
from veilgrid.tables.reader import (
    Finder,
    Notes,
    Row,
    Table,
    Wanted,
    check_strangers,
    csv_text,
    meant,
    number,
    read_sheet,
    several,
    table_of,
    told_once,
)
from veilgrid.tables.units import shown_power

STATES: Final = "states.csv"
FORECASTS: Final = "forecasts.csv"
ENERGY: Final = "energy.csv"
"""The name that the table of states has in a deployment's folder for one day."""
STATE_AGE_MAX: Final = timedelta(hours=24)
"""A state that was measured longer before or after the start of the plan is not used."""
_STATE_AGE_USUAL: Final = timedelta(hours=1)
_ROUNDING: Final = 1.01
"""Reports may exceed a limit by this factor, as devices round."""
_Report = TypeVar("_Report")


@dataclass(frozen=True, slots=True)
class DeviceState:
    """The energy that a device has stored, and when it was measured (ISO 8601, or empty)."""

    energy_mwh: float
    time: str = ""


@dataclass(frozen=True, slots=True)
class Step:
    """The power that a device can feed in for some minutes from ``time`` on."""

    time: str
    minutes: float
    available_mw: float


@dataclass(frozen=True, slots=True)
class Reports:
    """The latest reports by device, and the warnings from reading them."""

    states: Mapping[str, DeviceState] = field(default_factory=dict)
    forecasts: Mapping[str, Sequence[Step]] = field(default_factory=dict)
    remarks: Sequence[Finding] = field(default=(), compare=False)


def read_reports(folder: Path, horizon: Horizon | None = None) -> Reports:
    """Read both tables of a folder; either may be absent.

    Times without an offset are read on the clock of ``horizon``, and rejected without one.

    Raises
    ------
    InputError
        With every error of both tables.
    """
    notes = Notes()
    tables = [table_in(folder, name, notes) for name in (STATES, FORECASTS)]
    return _read(tables[0], tables[1], horizon, notes)


def report_files(path: Path) -> dict[str, bytes]:
    """Return the contents of a file of reports, or of all tables in a folder.

    Raises
    ------
    InputError
        A file cannot be read.
    """
    try:
        paths = sorted(path.iterdir()) if path.is_dir() else [path]
        return {p.name: p.read_bytes() for p in paths if p.is_file() and may_be_input(p.name)}
    except OSError as error:
        problem = f"cannot be read: {error.strerror or error}"
        raise InputError([Finding(str(error.filename or path), problem)]) from error


def with_reports(scenario: Scenario, files: Mapping[str, bytes]) -> Scenario:
    """Apply the reports that the user supplied, and warn of every file that is not used.

    Raises
    ------
    InputError
        With every error of the tables.
    """
    notes, known = Notes(), (STATES, FORECASTS, ENERGY)
    unused = unused_files(files, known)
    tables = found_files({name: files[name] for name in files if name not in unused}, known, notes)
    if STATES in tables and ENERGY in tables:
        unused.append(tables[ENERGY].name)
    for name in unused:
        notes.remark(name, "is not read", f"reports are called {STATES} and {FORECASTS}")
    states = tables.get(STATES) or tables.get(ENERGY)
    reports = _read(states, tables.get(FORECASTS), scenario.horizon, notes)
    if not reports.states and not reports.forecasts:
        problem = f"has no row in a {STATES} or {FORECASTS}, so nothing is taken from it"
        reports = replace(reports, remarks=(*reports.remarks, Finding("--reported", problem)))
    return laid_over(scenario, reports)


def _read(
    states_file: File | None, forecasts_file: File | None, horizon: Horizon | None, notes: Notes
) -> Reports:
    states = read_states(states_file, notes, horizon)
    forecasts: dict[str, list[Step]] = {}
    written = (
        {"available_mw": forecasts_file.unit} if forecasts_file and forecasts_file.unit else {}
    )
    wanted = Wanted(required=("device", "time", "minutes", "available_mw"), written=written)
    for table, row, time in _rows(forecasts_file, wanted, horizon, notes):
        minutes, power = (_number(table, row, name, notes) for name in wanted.required[2:])
        if minutes == 0.0:
            notes.fault(table.at(row.line, "minutes"), "is 0, must be > 0")
        forecasts.setdefault(row.cells["device"], []).append(Step(time, minutes, power))
    if notes.findings:
        raise InputError(told_once(notes.findings))
    return Reports(states, forecasts, told_once(notes.remarks))


def read_states(
    file: File | None, notes: Notes, horizon: Horizon | None = None
) -> dict[str, DeviceState]:
    """Read a table of stored energy. Of several rows for one device, the latest is used."""
    written = {"energy_mwh": file.unit} if file and file.unit else {}
    wanted = Wanted(required=("device", "energy_mwh"), optional=("time",), written=written)
    states: dict[str, DeviceState] = {}
    lines: dict[str, int] = {}
    for table, row, time in _rows(file, wanted, horizon, notes):
        name, state = (
            row.cells["device"],
            DeviceState(_number(table, row, "energy_mwh", notes), time),
        )
        other = states.get(name)
        is_older = other and other.time and time and _moment(time) < _moment(other.time)
        if other:
            used = lines[name] if is_older else row.line
            problem = f"{name} is also in row {lines[name]}; the later report, row {used}, is used"
            notes.remark(table.at(row.line, "device"), problem)
        if not is_older:
            states[name], lines[name] = state, row.line
    return states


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
    file: File | None, wanted: Wanted, horizon: Horizon | None, notes: Notes
) -> Iterator[tuple[Table, Row, str]]:
    """Yield each row with its time in ISO 8601, or with nothing if an optional time is absent."""
    sheet = read_sheet(file.name, file.data, Finder(wanted), notes) if file else None
    if file is None or sheet is None:
        return
    header = sheet.rows[Finder(wanted).header_row(sheet.rows)[0]][1]
    zones = {label: zone for label in header if (zone := zone_named(label))}
    finder = Finder(replace(wanted, also={"time": (*ALIASES["time"], *zones)}))
    table = table_of(file.name, sheet, finder, notes)
    if table is None:
        return
    check_strangers(table, (*wanted.required, *wanted.optional), notes)
    clock = horizon and on_clock(horizon, next(iter(zones.values()), None))
    groups: dict[str, list[Row]] = {}
    for row in table.rows:
        groups.setdefault(row.cells["device"], []).append(row)
    times: dict[int, str] = {}
    time_notes = Notes()
    for rows in groups.values():
        dated = [row for row in rows if row.cells.get("time") or "time" in wanted.required]
        times |= _times(table, dated, clock, time_notes)
    for row in table.rows:
        yield table, row, times.get(row.line, "")
    notes.findings += time_notes.findings


def _times(
    table: Table, rows: Sequence[Row], horizon: Horizon | None, notes: Notes
) -> dict[int, str]:
    """Return the readable times of one device's rows by row number, and report the others."""
    texts = [row.cells["time"] for row in rows]
    if horizon is None:
        times = {}
        for row, text in zip(rows, texts, strict=True):
            first, second = times_of(text, date.min)
            if first is not None and first == second and first.tzinfo and first.year > 1:
                times[row.line] = first.isoformat()
            else:
                problem = f"is {text!r}, no time with its offset" if text else "is empty"
                notes.fault(table.at(row.line, "time"), problem, "e.g. 2026-05-04T21:45:00+02:00")
        return times
    minutes, errors = parse_times(texts, horizon)
    for error in errors:
        notes.fault(table.at(rows[error.positions[0]].line, "time"), error.problem, error.advice)
    return {
        row.line: (_moment(horizon.start) + timedelta(minutes=after)).isoformat()
        for row, after in zip(rows, minutes.tolist(), strict=True)
        if np.isfinite(after)
    }


def _moment(text: str) -> datetime:
    return datetime.fromisoformat(text)


def _number(table: Table, row: Row, column: str, notes: Notes) -> float:
    value, problem = number(row.cells[column])
    if problem or value < 0.0:
        problem = problem or f"is {row.cells.written(column)}, must be >= 0"
        notes.fault(table.at(row.line, column), problem)
    return value


def write_reports(folder: Path, reports: Reports) -> None:
    """Write both tables, each one atomically.

    Raises
    ------
    SetupError
        They cannot be written.
    """
    states = [(name, _kilo(state.energy_mwh), state.time) for name, state in reports.states.items()]
    steps = [
        (name, step.time, f"{step.minutes:g}", _kilo(step.available_mw))
        for name, series in reports.forecasts.items()
        for step in series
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
    """Return the scenario with the reported stored energy and forecasts.

    Its warnings say which reports were used, and why the others were not.
    """
    notes = Notes()
    states = _by_device(reports.states, scenario, notes)
    forecasts = _by_device(reports.forecasts, scenario, notes)
    devices, stored, updated = [], {}, []
    for device in scenario.devices:
        state, forecast = states.get(device.name), None
        if state and _is_usable(device, state, scenario.horizon, notes):
            stored[device.name] = state.energy_mwh
        if forecasts.get(device.name):
            forecast = _forecast(device, forecasts[device.name], scenario, notes)
        if forecast is not None:
            updated.append(device.name)
        devices.append(device if forecast is None else replace(device, available_mw=forecast))  # type: ignore[type-var]
    if updated:
        notes.remark("forecasts", f"are those that {', '.join(updated)} reported")
    remarks = (*scenario.remarks, *reports.remarks, *dict.fromkeys(notes.remarks))
    result = replace(scenario, devices=tuple(devices), remarks=remarks)
    return begun_with(result, stored, "devices reported") if stored else result


def _by_device(
    reports: Mapping[str, _Report], scenario: Scenario, notes: Notes
) -> dict[str, _Report]:
    """Match reported names to devices, ignoring letter case, spaces and hyphens."""
    names = [device.name for device in scenario.devices]
    spellings: dict[str, list[str]] = {}
    for name in names:
        spellings.setdefault(folded(name), []).append(name)
    matched: dict[str, _Report] = {}
    unknown = []
    for written, report in reports.items():
        similar = spellings.get(folded(written), [])
        if written not in similar and len(similar) != 1:
            unknown.append(written)
            continue
        name = written if written in similar else similar[0]
        if name in matched:
            notes.remark(f"report of {name}", f"is there in two spellings; {written!r} is used")
        matched[name] = report
    if unknown:
        problem = f"reported for {several(sorted(unknown))}, which {scenario.name} does not have"
        notes.remark("reports of devices", problem, meant(unknown[0], names))
    return matched


def _is_usable(device: Device, state: DeviceState, horizon: Horizon, notes: Notes) -> bool:
    where, energy = f"reported state of {device.name}", f"{shown_power(state.energy_mwh)}h"
    if not hasattr(device, "energy_initial_mwh"):
        advice = "lower energy_required_kwh instead" * hasattr(device, "energy_required_mwh")
        notes.remark(
            where, f"is not used: a device of kind {device.kind} has no initial energy", advice
        )
        return False
    capacity = float(getattr(device, "energy_max_mwh", 0.0))
    if state.energy_mwh > _ROUNDING * capacity:
        problem = (
            f"is not used: it is {energy}, but the device holds {shown_power(capacity)}h at most"
        )
        notes.remark(where, problem, "is it in per cent or in another unit?")
        return False
    age = _moment(horizon.start) - _moment(state.time) if state.time else timedelta(0)
    if abs(age) > _STATE_AGE_USUAL:
        side = "before" if age > timedelta(0) else "after"
        when = f"was measured {abs(age) / timedelta(hours=1):.3g} hours {side} the plan starts"
        is_usable = abs(age) <= STATE_AGE_MAX
        notes.remark(
            where, f"is used, though it {when}" if is_usable else f"is not used: it {when}"
        )
        return is_usable
    return True


def _forecast(
    device: Device, steps: Sequence[Step], scenario: Scenario, notes: Notes
) -> Floats | None:
    """Return a device's forecast with the reported means in the intervals that they cover."""
    where, horizon = f"reported forecast of {device.name}", scenario.horizon
    own = getattr(device, "available_mw", None)
    if own is None:
        notes.remark(where, f"is not used: a device of kind {device.kind} has no forecast")
        return None
    edges, powers = _timeline(where, steps, horizon, notes)
    if np.isnan(powers).all():
        first, last = (f(steps, key=lambda step: _moment(step.time)).time for f in (min, max))
        notes.remark(where, f"is not used: it is for {first} to {last}, outside the horizon")
        return None
    length = horizon.interval_minutes
    shared = overlaps(edges[:-1], edges[1:], length, horizon.interval_count)
    covered = shared @ np.isfinite(powers).astype(np.float64)
    is_covered, means = np.isclose(covered, length), shared @ np.nan_to_num(powers) / length
    if partly := np.count_nonzero(~is_covered & (covered > 0.0)):
        notes.remark(where, f"is not used in {partly} interval(s) that it covers only in part")
    if not is_covered.any():
        return None
    peak, rating = float(means[is_covered].max()), float(getattr(device, "p_max_mw", np.inf))
    ceiling = power_ceiling(device, scenario.network)
    limit = f"at most {shown_power(ceiling)} is plausible"
    if 0.0 < rating < ceiling:
        limit = f"p_max is {shown_power(rating)}"
    problem = f"peaks at {shown_power(peak)}, but {limit}"
    if peak > ceiling:
        notes.remark(where, f"is not used: it {problem}", "is the unit right?")
        return None
    if peak > _ROUNDING * rating > 0.0:
        notes.remark(where, problem, "the forecast counts, p_max does not cut it")
    return np.asarray(np.where(is_covered, means, own))


def _timeline(
    where: str, steps: Sequence[Step], horizon: Horizon, notes: Notes
) -> tuple[Floats, Floats]:
    """Return edges in minutes and the power between them, NaN if unknown. Later steps win."""
    start = _moment(horizon.start)
    begins = np.array([(_moment(step.time) - start) / timedelta(minutes=1) for step in steps])
    spans = np.clip([begins, begins + [step.minutes for step in steps]], 0.0, horizon.minutes)
    edges = np.unique(np.round(spans, 6))
    powers, replaced = np.full(len(edges) - 1, np.nan), []
    for step, (low, high) in zip(steps, np.searchsorted(edges, np.round(spans, 6)).T, strict=True):
        if np.isfinite(powers[low:high]).any():
            replaced.append(f"{_moment(step.time).astimezone(horizon.zone):%H:%M}")
        powers[low:high] = step.available_mw
    if replaced:
        notes.remark(
            where, f"has rows that overlap at {several(replaced)}; the later rows are used"
        )
    return edges, powers
