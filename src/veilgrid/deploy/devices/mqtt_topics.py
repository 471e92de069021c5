"""Set-points and reports of devices as MQTT messages, with Home Assistant's discovery.

    PREFIX/DEVICE/power            what to do at present, kW; feeding in is positive
    PREFIX/DEVICE/setpoint         {"mode": "plan", "kw": …, "valid_until": …} or {"mode": "local"}
    PREFIX/DEVICE/energy           what will be stored at the end of the interval, kWh
    PREFIX/DEVICE/schedule         all of it: [{"start": ISO 8601, "kw": …, "kwh": …}, …]
    PREFIX/DEVICE/energy/set       a report: what is stored, kWh
    PREFIX/DEVICE/forecast/set     a report: {"start": ISO 8601, "minutes": 15, "kw": [0, 0.4, …]}
    PREFIX/DEVICE/taken            what came of the last report

Everything but reports is retained, so that whoever connects later knows it at once.
"""

import hashlib
import json
import math
import re
import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

import pandas as pd

from veilgrid.deploy.telemetry import DeviceState, Reports, Step
from veilgrid.scenario.scenario import Scenario

STEP_COUNT_MAX: Final = 10_000
_LOCAL: Final = '{"mode": "local"}'


class Message(NamedTuple):
    """What is published; retained."""

    topic: str
    payload: str


class LiveSetpoint(NamedTuple):
    """The real-time controller's instruction, which replaces the planned power until it expires.

    ``mode`` is ``live``, ``self-consumption``, or ``local`` for a device that controls itself.
    """

    mode: str
    kw: float
    until: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """What one device does, by interval.

    Attributes
    ----------
    label
        Stands for the device in topics.
    alias
        The label of earlier releases, if it differs and is unambiguous; it is served too.
    power_kw, stored_kwh : (interval,)
        Feeding in is positive; ``stored_kwh`` is empty where nothing is stored.
    capacity_kwh
        0 where nothing is stored.
    """

    device: str
    site: str
    kind: str
    label: str
    starts: Sequence[datetime] = field(repr=False)
    minutes: int
    power_kw: Sequence[float] = field(repr=False)
    stored_kwh: Sequence[float] = field(repr=False)
    capacity_kwh: float
    has_forecast: bool
    alias: str = ""
    live: LiveSetpoint | None = field(default=None, compare=False)

    def interval(self, now: datetime) -> int | None:
        """Return the interval at a moment; ``None`` before the first and after the last."""
        passed = (now - self.starts[0]) // timedelta(minutes=self.minutes)
        return passed if 0 <= passed < len(self.starts) else None

    def valid_until(self, now: datetime) -> datetime | None:
        """Return when the present set-point expires; ``None`` if there is none."""
        index = self.interval(now)
        if index is not None and self.live is not None:
            return None if self.live.mode == "local" else self.live.until
        return None if index is None else self.starts[index] + timedelta(minutes=self.minutes)


def with_aliases(devices: Sequence[Schedule]) -> list[Schedule]:
    """Return the schedules, and a copy of each under its alias."""
    return [*devices, *(replace(one, label=one.alias, alias="") for one in devices if one.alias)]


def schedules(scenario: Scenario, planned: pd.DataFrame, sites: Sequence[str]) -> list[Schedule]:
    """Return the schedule of each device, or of those at some sites.

    ``planned`` is the table ``devices`` of a run.
    """
    horizon, found = scenario.horizon, []
    starts = [start.astimezone(UTC) for start in horizon.local_times()]
    rows_of = {str(name): rows for name, rows in planned.groupby("device", sort=False)}
    names = [device.name for device in scenario.devices]
    labels, plain = unique_labels(names), [label_of(name) for name in names]
    for device, label in zip(scenario.devices, labels, strict=True):
        rows = rows_of.get(device.name)
        if rows is None or (sites and str(device.bus) not in sites):
            continue
        stored = rows["energy_mwh"]
        has_store = bool(stored.notna().all())
        former = label_of(device.name)
        most = getattr(device, "energy_max_mwh", 0.0)
        found.append(
            Schedule(
                device=device.name,
                site=str(device.bus),
                kind=device.kind,
                label=label,
                starts=starts,
                minutes=horizon.interval_minutes,
                power_kw=[1000.0 * float(power) for power in rows["p_mw"]],
                stored_kwh=[1000.0 * float(energy) for energy in stored] if has_store else [],
                capacity_kwh=1000.0 * most if has_store and math.isfinite(most) else 0.0,
                has_forecast=hasattr(device, "available_mw"),
                alias=former if former != label and plain.count(former) == 1 else "",
            )
        )
    return found


def label_of(name: str) -> str:
    """Return a name with the letters that a topic can hold."""
    return re.sub(r"[^A-Za-z0-9_-]+", "_", name) or "device"


def unique_labels(names: Sequence[str]) -> list[str]:
    """Return a topic label for each name that does not depend on the order of the names.

    A name in a non-Latin script, or one whose label would collide, gets a digest as a suffix.
    """
    plain = [label_of(name) for name in names]
    labels = []
    for name, label in zip(names, plain, strict=True):
        letters = (unicodedata.name(letter, "") for letter in name if letter.isalpha())
        is_latin = all(letter.startswith("LATIN") for letter in letters)
        if name == label or (is_latin and label.strip("_-") and plain.count(label) == 1):
            labels.append(label)
        else:
            digest = hashlib.sha256(unicodedata.normalize("NFC", name).encode()).hexdigest()
            labels.append(f"{label.strip('_-') or 'device'}-{digest[:8]}")
    return labels


def announced(
    schedule: Schedule, prefix: str, discovery: str, status_topic: str = ""
) -> Iterator[Message]:
    """Yield the discovery messages of a device; it is available while ``status_topic`` is."""
    own = f"{prefix}/{schedule.label}"
    common: dict[str, object] = {
        "availability_topic": status_topic or f"{prefix}/status",
        "device": {
            "identifiers": [f"{prefix}_{schedule.label}"],
            "name": schedule.device,
            "model": schedule.kind.replace("_", " "),
            "suggested_area": schedule.site,
        },
        "origin": {"name": "veilgrid"},
    }
    power: dict[str, object] = {
        "name": "Planned power",
        "state_topic": f"{own}/power",
        "json_attributes_topic": f"{own}/schedule",
        "unit_of_measurement": "kW",
        "device_class": "power",
        "state_class": "measurement",
    }
    yield entity(discovery, "sensor", f"{prefix}_{schedule.label}_power", common | power)
    if not schedule.stored_kwh:
        return
    energy: dict[str, object] = {"unit_of_measurement": "kWh", "device_class": "energy_storage"}
    planned: dict[str, object] = {
        "name": "Planned energy",
        "state_topic": f"{own}/energy",
        **energy,
    }
    yield entity(discovery, "sensor", f"{prefix}_{schedule.label}_energy", common | planned)
    reported: dict[str, object] = {
        "name": "Stored energy",
        "command_topic": f"{own}/energy/set",
        "min": 0,
        "max": round(schedule.capacity_kwh, 3) or 1000,
        "step": 0.001,
        "mode": "box",
        **energy,
    }
    yield entity(discovery, "number", f"{prefix}_{schedule.label}_stored", common | reported)


def entity(discovery: str, component: str, identity: str, settings: dict[str, object]) -> Message:
    """Return the message from which Home Assistant knows one entity."""
    payload = json.dumps({"unique_id": identity, **settings}, ensure_ascii=False)
    return Message(f"{discovery}/{component}/{identity}/config", payload)


def planned_day(schedule: Schedule, prefix: str) -> Message:
    """Return the whole schedule of a device."""
    entries = [
        {"start": start.isoformat(), "kw": round(power, 4)}
        | ({"kwh": round(schedule.stored_kwh[at], 4)} if schedule.stored_kwh else {})
        for at, (start, power) in enumerate(zip(schedule.starts, schedule.power_kw, strict=True))
    ]
    return Message(f"{prefix}/{schedule.label}/schedule", json.dumps({"schedule": entries}))


def setpoints(schedule: Schedule, now: datetime, prefix: str) -> Iterator[Message]:
    """Yield what a device is to do at present; nothing outside the planned day."""
    interval = schedule.interval(now)
    if interval is None:
        return
    own = f"{prefix}/{schedule.label}"
    power = schedule.power_kw[interval] if schedule.live is None else schedule.live.kw
    yield Message(f"{own}/power", f"{power:.4f}")
    if schedule.stored_kwh:
        yield Message(f"{own}/energy", f"{schedule.stored_kwh[interval]:.4f}")


def instruction(schedule: Schedule, now: datetime, prefix: str) -> Message:
    """Return the present set-point with its expiry, or the instruction to use local control."""
    index, end = schedule.interval(now), schedule.valid_until(now)
    payload = _LOCAL
    if index is not None and end is not None:
        mode, power, _ = schedule.live or ("plan", round(schedule.power_kw[index], 4), end)
        payload = json.dumps({"mode": mode, "kw": power, "valid_until": end.isoformat()})
    return Message(f"{prefix}/{schedule.label}/setpoint", payload)


def withdrawn(schedule: Schedule, prefix: str) -> list[Message]:
    """Return the messages that replace retained set-points while no plan holds."""
    payloads = {"power": "None", "setpoint": _LOCAL}
    payloads |= {"energy": "None"} if schedule.stored_kwh else {}
    return [Message(f"{prefix}/{schedule.label}/{kind}", text) for kind, text in payloads.items()]


def taken(
    topic: str,
    payload: bytes,
    devices: Sequence[Schedule],
    prefix: str,
    now: datetime,
    reports: Reports,
) -> tuple[Reports, str, str]:
    """Take a report in.

    Returns
    -------
    The reports with it; the label of the device; what is wrong with it, empty if it counts.
    """
    label, _, what = topic.removeprefix(f"{prefix}/").partition("/")
    schedule = next((one for one in with_aliases(devices) if one.label == label), None)
    if schedule is None:
        return reports, label, "no such device is planned"
    text = payload[:1_000_000].decode("utf-8", "replace").strip()
    if what == "energy/set":
        return _energy(text, schedule, now, reports)
    return _forecast(text, schedule, reports)


def _energy(
    text: str, schedule: Schedule, now: datetime, reports: Reports
) -> tuple[Reports, str, str]:
    try:
        value = float(text)
    except ValueError:
        return reports, schedule.label, f"{text[:40]!r} is no energy in kWh, e.g. 3.2"
    most = schedule.capacity_kwh
    if not schedule.stored_kwh:
        return reports, schedule.label, "this device stores nothing"
    if not 0.0 <= value <= most * 1.001:
        return reports, schedule.label, f"{value:g} kWh, it holds 0 to {most:g}"
    state = DeviceState(value / 1000.0, now.isoformat(timespec="seconds"))
    states = {**reports.states, schedule.device: state}
    return replace(reports, states=states), schedule.label, ""


def _forecast(text: str, schedule: Schedule, reports: Reports) -> tuple[Reports, str, str]:
    example = '{"start": "2026-05-05T00:00:00+02:00", "minutes": 15, "kw": [0, 0.4]}'
    if not schedule.has_forecast:
        return reports, schedule.label, "this device has no forecast"
    try:
        told = json.loads(text)
        start, minutes = datetime.fromisoformat(told["start"]), float(told["minutes"])
        powers = [float(power) for power in told["kw"]]
    except (ValueError, TypeError, KeyError, RecursionError):
        return reports, schedule.label, f"is no forecast, e.g. {example}"
    is_sound = all(math.isfinite(power) and power >= 0.0 for power in powers)
    if not (start.tzinfo and 0.0 < minutes <= 1440.0 and is_sound and powers):
        return reports, schedule.label, f"needs an offset of its time, and powers >= 0: {example}"
    if len(powers) > STEP_COUNT_MAX:
        return reports, schedule.label, f"has {len(powers)} steps, at most {STEP_COUNT_MAX}"
    steps = [
        Step((start + timedelta(minutes=minutes * at)).isoformat(), minutes, power / 1000.0)
        for at, power in enumerate(powers)
    ]
    forecasts = {**reports.forecasts, schedule.device: steps}
    return replace(reports, forecasts=forecasts), schedule.label, ""
