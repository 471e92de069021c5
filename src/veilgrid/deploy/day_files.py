"""The snapshot of a process's data that is taken at each gate closure, and its stored plans.

A process's scenario folder holds the typical day. Files in ``DAY/`` inside it, such as
``2026-06-01/load_p_mw.csv``, replace those with the same name on that day. ``energy.csv`` there
(device, energy_mwh) gives the stored energy of batteries and heat stores at the start of the plan.
Devices that it does not list start with their final energy in the last plan.
"""

import hashlib
import json
import logging
import shutil
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final

import msgspec
import numpy as np

from veilgrid.deploy.daily.bulletin import DayInputs
from veilgrid.deploy.daily.calendar import (
    horizon_on,
    scenario_on,
    source_intervals,
    states_price_unit,
)
from veilgrid.deploy.gate_closure import Turn, day_before
from veilgrid.deploy.member_data import open_member_data
from veilgrid.deploy.report_tables import (
    DeviceState,
    read_reports,
    read_states,
    table_in,
)
from veilgrid.deploy.settings import Settings
from veilgrid.deploy.telemetry import apply_reports
from veilgrid.errors import Finding, InputError, SetupError
from veilgrid.files import PRIVATE_FILE, PRIVATE_FOLDER, atomic_folder, write_file
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.plan.carry_over import begun_with
from veilgrid.scenario.for_date import tables_among
from veilgrid.scenario.scenario import Scenario
from veilgrid.tables.reader import Notes

ENERGY: Final = "energy.csv"
_PLANS, _DATA, _MEASURED = "plans", "data", "measured.json"
_STAMP: Final = ".inputs"
_ERRORS: Final = ".forecast-errors"
_DAY_MINUTES: Final = 1440
_RECENT_S: Final = 3600.0
"""A state that was reported longer than this before gate closure is not used."""
_log = logging.getLogger("veilgrid.node")


def at_gate_closure(settings: Settings, turn: Turn, inputs: DayInputs | None = None) -> Settings:
    """Return the settings of a planning run, with a snapshot of the data that survives a restart.

    ``inputs`` are the operator's daily inputs; they replace the horizon and the tariff.

    Raises
    ------
    InputError
        Lists all errors in the process's data folder.
    SetupError
        The snapshot cannot be written.
    """
    run_settings = replace(settings, turn=turn)
    has_private_data = bool(settings.deployment.register)
    if has_private_data and settings.me.role != "site":
        return run_settings
    target = settings.state_folder / _DATA / turn.slug
    inputs_digest = (
        b"" if inputs is None else hashlib.sha256(msgspec.msgpack.encode(inputs)).digest()
    )
    if (
        inputs_digest
        and (target / _STAMP).is_file()
        and (target / _STAMP).read_bytes() != inputs_digest
    ):
        shutil.rmtree(target)  # The operator failed before it had published these inputs.
    if not target.is_dir():
        data_folder = settings.data_folder if has_private_data else Path(settings.scenario)
        scenario, measured, errors = _prepare_bid(settings, data_folder, turn, inputs)
        for warning in scenario.remarks:
            _log.info("%s: %s", turn.name, warning)
        try:
            target.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with atomic_folder(target, mode=PRIVATE_FOLDER) as staging_folder:
                scenario.write(staging_folder)
                (staging_folder / _MEASURED).write_text(json.dumps(measured), encoding="utf-8")
                if errors:
                    samples = {bus: values.tolist() for bus, values in errors.items()}
                    (staging_folder / _ERRORS).write_text(json.dumps(samples), encoding="utf-8")
                if inputs_digest:
                    (staging_folder / _STAMP).write_bytes(inputs_digest)
        except OSError as error:
            raise SetupError(f"{target} cannot be written ({error.strerror})") from None
    return replace(run_settings, day_folder=target)


def store_plan(settings: Settings, sites: list[dict[str, Any]]) -> None:
    """Store the plan of a run, because the next day starts from its final stored energy."""
    if settings.turn is None or settings.me.role != "site":
        return

    folder = settings.state_folder / _PLANS
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_file(folder / f"{settings.turn.slug}.json", json.dumps(sites), mode=PRIVATE_FILE)


def plan_files(settings: Settings) -> dict[str, tuple[Path, Path]]:
    """Return for each day the latest plan, and the folder with the data that it was made from."""
    state_folder = settings.state_folder
    plans = sorted((state_folder / _PLANS).glob("*.json"), key=lambda path: path.stem)
    return {path.stem[:10]: (path, state_folder / _DATA / path.stem) for path in plans}


def last_plan(settings: Settings, day: str, before: Turn) -> list[dict[str, Any]]:
    """Return a day's latest plan that was made before a run; empty if there is none."""
    paths = sorted(
        (
            path
            for path in (settings.state_folder / _PLANS).glob(f"{day}*.json")
            if path.stem < before.slug or day < before.day
        ),
        key=lambda path: path.stem,
    )
    sites: list[dict[str, Any]] = json.loads(paths[-1].read_bytes()) if paths else []
    return sites


def _carried_energy(settings: Settings, turn: Turn) -> dict[str, float]:
    """Return the stored energy in MWh at the start of a day, from the plan of the day before.

    A re-plan also starts at the beginning of its day, because its elapsed intervals are fixed.
    """
    sites = last_plan(settings, day_before(turn.day), turn)
    return {
        device["device"]: device["energy_mwh"][-1]
        for site in sites
        for device in site["devices"]
        if "energy_mwh" in device
    }


def _prepare_bid(
    settings: Settings, base: Path, turn: Turn, inputs: DayInputs | None
) -> tuple[Scenario, dict[str, float], dict[str, Floats]]:
    """Return the scenario to submit, the measured energies in MWh, and the forecast errors."""
    day_folder = base / turn.day
    files = {path.name: path.read_bytes() for path in day_folder.glob("[!.~]*") if path.is_file()}
    typical = open_member_data(base)
    scenario = (
        _on_day(settings, typical, turn, files)
        if inputs is None
        else _with_inputs(inputs, typical, files)
    )
    errors: dict[str, Floats] = {}
    if inputs is not None and (settings.deployment.service_offset or (base / "history").is_dir()):
        from veilgrid.deploy.service.forecasts import forecast_bid

        scenario, errors, warnings = forecast_bid(settings, scenario, tables_among(files))
        for warning in warnings:
            _log.warning("%s: %s", turn.name, warning)
    reports, notes = read_reports(reports_folder(settings), scenario.horizon), Notes()
    supplied = read_states(table_in(day_folder, ENERGY, notes), notes, scenario.horizon)
    if notes.findings:
        raise InputError(notes.findings)
    for name in [name for name, state in reports.states.items() if not _is_recent(state, turn)]:
        notes.remark(f"reported state of {name}", "is not used: it is more than an hour old")
    scenario = replace(scenario, remarks=(*scenario.remarks, *notes.remarks))
    recent = {name: state for name, state in reports.states.items() if _is_recent(state, turn)}
    carried = {} if "devices.csv" in tables_among(files) else _carried_energy(settings, turn)
    # The plan predicts a battery's energy at midnight better than a measurement at noon does.
    initial_states = {
        name: state for name, state in recent.items() if name not in carried
    } | supplied
    scenario = begun_with(scenario, carried, "the last plan leaves")
    scenario = apply_reports(
        scenario, replace(reports, states={} if turn.since else initial_states)
    )
    return scenario, {name: state.energy_mwh for name, state in (supplied | recent).items()}, errors


def _on_day(settings: Settings, typical: Scenario, turn: Turn, files: dict[str, bytes]) -> Scenario:
    """Return the day without daily inputs; fixed public parameters also fix its length."""
    has_parameter_file = bool(settings.deployment.register)
    zone = settings.deployment.zone
    horizon = horizon_on(typical.horizon, turn.day, zone, keep_length=has_parameter_file)
    scenario = scenario_on(typical, horizon, files)
    if not has_parameter_file or "tariff.csv" in tables_among(files):
        return scenario
    horizons = register_horizons(settings, turn, horizon.interval_count)
    index = source_intervals(*horizons) if horizons else slice(None)
    return replace(scenario, buy=typical.buy[index], sell=typical.sell[index])


def _with_inputs(inputs: DayInputs, typical: Scenario, files: dict[str, bytes]) -> Scenario:
    """Return the day with the operator's horizon and tariff."""
    local_grid, public_grid = (
        f"intervals of {horizon.interval_minutes} minutes from {horizon.local_time(0):%H:%M}"
        for horizon in (typical.horizon, inputs.horizon)
    )
    if local_grid != public_grid:
        raise InputError(
            [Finding("scenario.toml", f"has {local_grid}", f"the community plans {public_grid}")]
        )
    scenario = scenario_on(typical, inputs.horizon, files)
    warnings = scenario.remarks
    if "tariff.csv" in tables_among(files):
        warnings += (
            Finding("tariff.csv", "is ignored, because the operator publishes the prices"),
        )
    buy, sell = np.array(inputs.buy), np.array(inputs.sell)
    return replace(scenario, name=inputs.name, buy=buy, sell=sell, remarks=warnings)


def register_horizons(settings: Settings, turn: Turn, count: int) -> tuple[Horizon, Horizon] | None:
    """Return the horizon of fixed public parameters on an ordinary day and on the day of a run.

    Parties know only the number of intervals, so everybody assumes one day from midnight.
    """
    if _DAY_MINUTES % count or settings.deployment.bulletin_port:
        return None
    minutes = _DAY_MINUTES // count
    typical = Horizon(start="2000-01-01T00:00Z", interval_minutes=minutes, interval_count=count)
    return typical, horizon_on(typical, turn.day, settings.deployment.zone, keep_length=True)


def tariff_warnings(settings: Settings, turn: Turn) -> list[str]:
    """Return a warning if a day has no tariff of its own, or one that states no unit."""
    if not settings.deployment.register:
        day_folder = Path(settings.scenario) / turn.day
        files = {
            path.name: path.read_bytes() for path in day_folder.glob("[!.~]*") if path.is_file()
        }
        if "tariff.csv" in tables_among(files):
            return _unit_warnings(settings, turn, files)
    return [f"no prices were given for {turn.day}; the typical day's tariff is used instead"]


def _unit_warnings(settings: Settings, turn: Turn, files: dict[str, bytes]) -> list[str]:
    typical = open_member_data(Path(settings.scenario))
    horizon = horizon_on(typical.horizon, turn.day, settings.deployment.zone)
    if states_price_unit(typical, horizon, files):
        return []
    advice = f'write the header as "buy [{typical.currency}/MWh]", or with the right unit'
    return [f"the tariff of {turn.day} states no unit and is read per MWh; {advice}"]


def _is_recent(state: DeviceState, turn: Turn) -> bool:
    measured_s = datetime.fromisoformat(state.time).timestamp() if state.time else turn.begins_s
    return measured_s >= turn.begins_s - _RECENT_S


def reports_folder(settings: Settings) -> Path:
    """Return the folder in which a site process keeps its devices' reports."""
    return settings.state_folder / "reports"


def read_forecast_errors(folder: Path) -> dict[str, Floats]:
    """Return the error samples of the buses whose bid was a forecast, from a run's snapshot."""
    path = folder / _ERRORS
    samples = json.loads(path.read_bytes()) if path.exists() else {}
    return {bus: np.array(values) for bus, values in samples.items()}


def read_measured_energy(folder: Path) -> dict[str, float]:
    """Return the devices' stored energy at gate closure in MWh, from a run's snapshot."""
    energies: dict[str, float] = json.loads((folder / _MEASURED).read_bytes())
    return energies
