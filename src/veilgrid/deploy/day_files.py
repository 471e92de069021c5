"""The data of one turn, as they were when its gate closed: own folder, batteries where they are.

A process's scenario folder holds what is the same each day. Files in ``DAY/`` inside it (as
``2026-06-01/load_p_mw.csv``) take the place of those with the same name on that day. ``energy.csv``
there (device, energy_mwh) says what batteries and heat stores hold when the plan begins; for the
others it is what the last plan leaves them.
"""

import hashlib
import json
import logging
import shutil
import tempfile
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
from veilgrid.deploy.settings import Settings
from veilgrid.deploy.telemetry import (
    DeviceState,
    laid_over,
    read_reports,
    read_states,
    table_in,
)
from veilgrid.errors import Finding, InputError, SetupError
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
"""What a device reported longer before a gate closes is not what it holds then."""
_log = logging.getLogger("veilgrid.node")


def at_gate_closure(settings: Settings, turn: Turn, inputs: DayInputs | None = None) -> Settings:
    """Return the settings of a turn, with the data as they are now; once, also after a restart.

    ``inputs`` are those of the operator's bulletin; they replace the horizon and the tariff.

    Raises
    ------
    InputError
        All that is wrong with the own folder.
    SetupError
        The copy cannot be written.
    """
    taken = replace(settings, turn=turn)
    is_sealed = settings.deployment.scheme == "sealed" and bool(settings.deployment.register)
    if is_sealed and settings.me.role != "site":
        return taken
    target = settings.state_folder / _DATA / turn.slug
    stamp = b"" if inputs is None else hashlib.sha256(msgspec.msgpack.encode(inputs)).digest()
    if stamp and (target / _STAMP).is_file() and (target / _STAMP).read_bytes() != stamp:
        shutil.rmtree(target)  # The operator failed before the register was closed.
    if not target.is_dir():
        base = settings.data_folder if is_sealed else Path(settings.scenario)
        scenario, measured, errors = _bid(settings, base, turn, inputs)
        for remark in scenario.remarks:
            _log.info("%s: %s", turn.name, remark)
        try:
            target.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            part = Path(tempfile.mkdtemp(prefix=".part-", dir=target.parent))
            try:
                scenario.write(part)
                (part / _MEASURED).write_text(json.dumps(measured), encoding="utf-8")
                if errors:
                    samples = {bus: values.tolist() for bus, values in errors.items()}
                    (part / _ERRORS).write_text(json.dumps(samples), encoding="utf-8")
                if stamp:
                    (part / _STAMP).write_bytes(stamp)
                part.replace(target)
            finally:
                shutil.rmtree(part, ignore_errors=True)
        except OSError as error:
            raise SetupError(f"{target} cannot be written ({error.strerror})") from None
    return replace(taken, day_folder=target)


def keep_plan(settings: Settings, sites: list[dict[str, Any]]) -> None:
    """Remember a turn's plan: the next one begins where it ends."""
    if settings.turn is None or settings.me.role != "site":
        return
    from veilgrid.pki import write_private

    folder = settings.state_folder / _PLANS
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_private(folder / f"{settings.turn.slug}.json", json.dumps(sites).encode())


def plan_files(settings: Settings) -> dict[str, tuple[Path, Path]]:
    """Return by day the newest plan, and the folder with the data that it was made from."""
    home = settings.state_folder
    plans = sorted((home / _PLANS).glob("*.json"), key=lambda path: path.stem)
    return {path.stem[:10]: (path, home / _DATA / path.stem) for path in plans}


def last_plan(settings: Settings, day: str, before: Turn) -> list[dict[str, Any]]:
    """Return the newest plan of a day that was made before a turn; empty if there is none."""
    found = sorted(
        (
            path
            for path in (settings.state_folder / _PLANS).glob(f"{day}*.json")
            if path.stem < before.slug or day < before.day
        ),
        key=lambda path: path.stem,
    )
    sites: list[dict[str, Any]] = json.loads(found[-1].read_bytes()) if found else []
    return sites


def _held(settings: Settings, turn: Turn) -> dict[str, float]:
    """Return what batteries hold when the day of a turn begins, MWh, by the plan of the day before.

    A plan that is made again during its day begins where the day did: what has been is fixed.
    """
    sites = last_plan(settings, day_before(turn.day), turn)
    return {
        device["device"]: device["energy_mwh"][-1]
        for site in sites
        for device in site["devices"]
        if "energy_mwh" in device
    }


def _bid(
    settings: Settings, base: Path, turn: Turn, inputs: DayInputs | None
) -> tuple[Scenario, dict[str, float], dict[str, Floats]]:
    """Return the day to bid, the measured energies in MWh, and each bus's forecast errors."""
    own = base / turn.day
    files = {path.name: path.read_bytes() for path in own.glob("[!.~]*") if path.is_file()}
    typical = open_member_data(base)
    scenario = (
        _on_day(settings, typical, turn, files)
        if inputs is None
        else _under(inputs, typical, files)
    )
    errors: dict[str, Floats] = {}
    if inputs is not None and (settings.deployment.service_offset or (base / "history").is_dir()):
        from veilgrid.deploy.service.forecasts import forecast_bid

        scenario, errors, warnings = forecast_bid(settings, scenario, tables_among(files))
        for warning in warnings:
            _log.warning("%s: %s", turn.name, warning)
    reports, notes = read_reports(reports_folder(settings), scenario.horizon), Notes()
    written = read_states(table_in(own, ENERGY, notes), notes, scenario.horizon)
    if notes.findings:
        raise InputError(notes.findings)
    for name in [name for name, state in reports.states.items() if not _is_recent(state, turn)]:
        notes.remark(f"reported state of {name}", "is not used: it is more than an hour old")
    scenario = replace(scenario, remarks=(*scenario.remarks, *notes.remarks))
    recent = {name: one for name, one in reports.states.items() if _is_recent(one, turn)}
    held = {} if "devices.csv" in tables_among(files) else _held(settings, turn)
    # What a battery holds at noon says less about midnight than the plan that it follows.
    ahead = {name: one for name, one in recent.items() if name not in held} | written
    scenario = begun_with(scenario, held, "the last plan leaves")
    scenario = laid_over(scenario, replace(reports, states={} if turn.since else ahead))
    return scenario, {name: one.energy_mwh for name, one in (written | recent).items()}, errors


def _on_day(settings: Settings, typical: Scenario, turn: Turn, files: dict[str, bytes]) -> Scenario:
    """Return the day without a bulletin; a fixed register also fixes its length."""
    has_register = bool(settings.deployment.register)
    zone = settings.deployment.zone
    horizon = horizon_on(typical.horizon, turn.day, zone, keep_length=has_register)
    scenario = scenario_on(typical, horizon, files)
    if not has_register or "tariff.csv" in tables_among(files):
        return scenario
    horizons = register_horizons(settings, turn, horizon.interval_count)
    index = source_intervals(*horizons) if horizons else slice(None)
    return replace(scenario, buy=typical.buy[index], sell=typical.sell[index])


def _under(inputs: DayInputs, typical: Scenario, files: dict[str, bytes]) -> Scenario:
    """Return the day with the operator's horizon and tariff."""
    here, there = (
        f"intervals of {horizon.interval_minutes} minutes from {horizon.local_time(0):%H:%M}"
        for horizon in (typical.horizon, inputs.horizon)
    )
    if here != there:
        raise InputError([Finding("scenario.toml", f"has {here}", f"the community plans {there}")])
    scenario = scenario_on(typical, inputs.horizon, files)
    remarks = scenario.remarks
    if "tariff.csv" in tables_among(files):
        remarks += (Finding("tariff.csv", "is ignored, because the operator publishes the prices"),)
    buy, sell = np.array(inputs.buy), np.array(inputs.sell)
    return replace(scenario, name=inputs.name, buy=buy, sell=sell, remarks=remarks)


def register_horizons(settings: Settings, turn: Turn, count: int) -> tuple[Horizon, Horizon] | None:
    """Return the horizon of a fixed register on an ordinary day and on the day of a turn.

    Parties know only the number of intervals, so everybody takes them for one day from midnight.
    """
    if _DAY_MINUTES % count or settings.deployment.bulletin_port:
        return None
    minutes = _DAY_MINUTES // count
    typical = Horizon(start="2000-01-01T00:00Z", interval_minutes=minutes, interval_count=count)
    return typical, horizon_on(typical, turn.day, settings.deployment.zone, keep_length=True)


def tariff_warnings(settings: Settings, turn: Turn) -> list[str]:
    """Return a warning if a day has no tariff of its own, or one that states no unit."""
    if not settings.deployment.register:
        own = Path(settings.scenario) / turn.day
        files = {path.name: path.read_bytes() for path in own.glob("[!.~]*") if path.is_file()}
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
    then_s = datetime.fromisoformat(state.time).timestamp() if state.time else turn.begins_s
    return then_s >= turn.begins_s - _RECENT_S


def reports_folder(settings: Settings) -> Path:
    """Return where the agent of a process's sites keeps what devices report."""
    return settings.state_folder / "reports"


def forecast_errors_in(folder: Path) -> dict[str, Floats]:
    """Return the error samples of the buses whose bid was a forecast, from a turn's folder."""
    path = folder / _ERRORS
    samples = json.loads(path.read_bytes()) if path.exists() else {}
    return {bus: np.array(values) for bus, values in samples.items()}


def measured_in(folder: Path) -> dict[str, float]:
    """Return what devices held when the gate of a turn closed, MWh, from the turn's folder."""
    found: dict[str, float] = json.loads((folder / _MEASURED).read_bytes())
    return found
