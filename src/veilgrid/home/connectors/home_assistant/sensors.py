"""The sensors of Home Assistant: those of its Energy dashboard, their values and their history."""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final

from veilgrid.errors import Finding
from veilgrid.forecast.profiles import HISTORY_DAYS
from veilgrid.home.connectors.connection import LinkedDevice, Term
from veilgrid.home.connectors.history import (
    AVAILABLE_TABLE,
    HOUR_S,
    LOAD_TABLE,
    HourlyKw,
    ImportedHistory,
)
from veilgrid.home.connectors.home_assistant.client import CallFailed, Client, EntityState
from veilgrid.home.devices.readings import GRID

POWER_UNITS: Final = {"W": 1e-3, "kW": 1.0, "MW": 1e3, "mW": 1e-6}
_ENERGY_UNITS: Final = {"Wh": 1e-3, "kWh": 1.0, "MWh": 1e3, "mWh": 1e-6}
_ENERGY_UNITS.update({"J": 1 / 3.6e6, "kJ": 1 / 3.6e3, "MJ": 1 / 3.6, "GJ": 1e3 / 3.6})
_TEMPERATURE_UNITS: Final = {"°C": 1.0, "°F": 1 / 1.8, "K": 1.0}
_ZERO_CELSIUS: Final = {"°F": 32.0, "K": 273.15}
_KINDS: Final = {"grid": "grid", "solar": "pv", "battery": "battery"}
_RATE_SIGNS: Final = {
    "stat_rate": 1,
    "stat_rate_inverted": -1,
    "stat_rate_from": 1,
    "stat_rate_to": -1,
}
_DEMAND_SIGNS: Final = {"import_kwh": 1, "export_kwh": -1, "produced_kwh": 1, "consumed_kwh": -1}
"""The sign of each counter in the site's load."""


@dataclass
class Source:
    """All sources of one kind in the Energy dashboard, added up."""

    sensors: dict[str, tuple[Term, ...]] = field(default_factory=dict)
    capacity_kwh: float | None = None


def dashboard_sources(client: Client) -> dict[str, Source]:
    """Return the sources of the Energy dashboard by kind: ``grid``, ``pv`` and ``battery``."""
    try:
        entries = client.call("energy/get_prefs")["energy_sources"]
    except CallFailed as error:
        if error.code not in ("not_found", "unknown_command"):
            raise
        return {}
    return {
        kind: _source(kind, own)
        for name, kind in _KINDS.items()
        if (own := [entry for entry in entries if entry.get("type") == name])
    }


def _source(kind: str, entries: list[dict[str, Any]]) -> Source:
    """Read the present form of the entries, and the earlier one with lists of flows."""
    power, gained, lost = (
        ("grid_kw", "import_kwh", "export_kwh")
        if kind == "grid"
        else ("kw", "produced_kwh", "consumed_kwh")
    )
    flows = [
        flow
        for entry in entries
        for flow in (entry, *entry.get("flow_from", ()), *entry.get("flow_to", ()))
    ]
    rates = [_rate_terms(entry) for entry in entries]
    sensors = {
        gained: [Term(flow["stat_energy_from"]) for flow in flows if flow.get("stat_energy_from")],
        lost: [Term(flow["stat_energy_to"]) for flow in flows if flow.get("stat_energy_to")],
        # Grid entries are often the tariffs of one meter, of which only one has its power.
        power: [term for terms in rates for term in terms] if kind == "grid" or all(rates) else [],
    }
    source = Source()
    if kind == "battery" and len(entries) == 1:
        sensors["soc_percent"] = (
            [Term(entries[0]["stat_soc"])] if entries[0].get("stat_soc") else []
        )
        source.capacity_kwh = entries[0].get("capacity")
    source.sensors = {key: tuple(dict.fromkeys(terms)) for key, terms in sensors.items() if terms}
    return source


def _rate_terms(entry: dict[str, Any]) -> list[Term]:
    """Return the original sensors of a power, which Home Assistant may invert or subtract."""
    configs = [rate.get("power_config") or rate for rate in (entry, *entry.get("power", ()))]
    return [
        Term(config[key], sign)
        for config in configs
        for key, sign in _RATE_SIGNS.items()
        if config.get(key)
    ]


def live_sensors(device: LinkedDevice) -> dict[str, tuple[Term, ...]]:
    """Return the sensors that have a live state, which an external statistic does not.

    A counter is left out with that of the other direction, which would pass for standing still.
    """
    sensors = device.sensors
    external = {key for key, terms in sensors.items() if any(":" in term.entity for term in terms)}
    if external & _DEMAND_SIGNS.keys():
        external |= _DEMAND_SIGNS.keys()
    return {key: terms for key, terms in sensors.items() if key not in external}


def unit_problem(key: str, state: EntityState) -> str:
    """Return why an entity cannot serve for a key; empty if it can."""
    if key == "plugged_in":
        is_binary = state.state in ("on", "off", "unknown", "unavailable")
        return "" if is_binary else "is neither on nor off"
    if state.unit in (units := _units(key)) or (not state.unit and state.state == "unavailable"):
        return ""
    found = f"the unit {state.unit}" if state.unit else "no unit"
    return f"has {found}, not {' or '.join([*units][:2])}"


def read_sensor(
    key: str, terms: Iterable[Term], states: Mapping[str, EntityState]
) -> tuple[float | None, str]:
    """Return the sum of some sensors in the unit of a key, or a sentence on why there is none."""
    total = 0.0
    for term in terms:
        if (state := states.get(term.entity)) is None:
            advice = "If it was renamed, repeat `veilgrid connect home-assistant`."
            return None, f"{term.entity} does not exist in Home Assistant. {advice}"
        if problem := unit_problem(key, state):
            return None, f"{term.entity} {problem}. Correct it, or pick another sensor."
        try:
            text = {"on": "1", "off": "0"}[state.state] if key == "plugged_in" else state.state
            value = float(text) - _ZERO_CELSIUS.get(state.unit, 0.0)
        except (KeyError, ValueError):
            value = math.nan
        if not math.isfinite(value):
            advice = "Check the device and its integration in Home Assistant."
            return None, f"{term.entity} is unavailable. {advice}"
        total += term.sign * value * _units(key).get(state.unit, 1.0)
    return total, ""


def _units(key: str) -> dict[str, float]:
    if key == "temperature_c":
        return _TEMPERATURE_UNITS
    return POWER_UNITS if key.endswith("kw") else _ENERGY_UNITS if "kwh" in key else {"%": 1.0}


def fetch_history(
    client: Client, bus: str, devices: Mapping[str, LinkedDevice], power_max_kw: float, now_s: float
) -> tuple[ImportedHistory, list[Finding]]:
    """Return the hourly load and generation of the last two weeks, and what is missing.

    The load is the grid's energy without that of the ``devices``, so each needs a counter.
    """
    end_s = int(now_s // HOUR_S) * HOUR_S
    hours = range(end_s - HISTORY_DAYS * 24 * HOUR_S, end_s, HOUR_S)
    counters = {
        name: [
            (_DEMAND_SIGNS[k] * t.sign, t.entity)
            for k in _DEMAND_SIGNS
            for t in d.sensors.get(k, ())
        ]
        for name, d in devices.items()
    }
    identifiers = sorted({entity for terms in counters.values() for _, entity in terms})
    try:
        rows = identifiers and client.call(
            "recorder/statistics_during_period",
            start_time=datetime.fromtimestamp(hours[0], UTC).isoformat(),
            statistic_ids=identifiers,
            period="hour",
            types=["change"],
            units={"energy": "kWh"},
        )
    except CallFailed as error:
        return {}, [Finding("history", f"is not loaded: {error}", "turn on the recorder")]
    net: dict[str, HourlyKw] = {}
    for name, terms in counters.items():
        is_solar = devices[name].kind == "pv"
        series = [
            (sign, _hourly_kw((rows or {}).get(entity, ()), power_max_kw, sleeps=is_solar))
            for sign, entity in terms
        ]
        net[name] = {
            hour: sum(sign * kw[hour] for sign, kw in series)
            for hour in hours
            if series and all(hour in kw for _, kw in series)
        }
    load = {
        hour: round(sum(kw[hour] for kw in net.values()), 4)
        for hour in hours
        if all(hour in kw for kw in net.values())
    }
    solar = {name: kw for name, kw in net.items() if devices[name].kind == "pv" and kw}
    warnings = []
    if without := [name or "grid" for name, kw in net.items() if not kw]:
        problem = f"is not loaded, because there are no energy statistics of {', '.join(without)}"
        advice = "pick their counters, or wait for a day of live readings"
        warnings.append(Finding("the history of the load", problem, advice))
    elif len(load) < len(hours) - 1:  # The recorder may not have compiled the last hour yet.
        problem = f"lacks {len(hours) - len(load)} of {len(hours)} hours, which stay gaps"
        warnings.append(Finding("the history of the load", problem))
    return {
        LOAD_TABLE: {bus: load} if load and GRID in net else {},
        AVAILABLE_TABLE: solar,
    }, warnings


def _hourly_kw(rows: Iterable[dict[str, Any]], power_max_kw: float, *, sleeps: bool) -> HourlyKw:
    """Return a counter's plausible hourly advances.

    The hour after a gap holds the energy of the whole gap, so it is left out. The gaps of a PV
    inverter that are no longer than a night count as zero.
    """
    changes = {round(row["start"] / 1e3): row.get("change") for row in rows}
    series, previous = HourlyKw(), None
    for hour, kwh in sorted(changes.items()):
        gap = range(hour if previous is None else previous + HOUR_S, hour, HOUR_S)
        is_night = sleeps and len(gap) <= 18
        if is_night:
            series |= dict.fromkeys(gap, 0.0)
        if kwh is not None and 0.0 <= kwh <= power_max_kw and (is_night or not gap):
            series[hour] = kwh
        previous = hour
    return series
