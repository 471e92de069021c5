"""Read and write ``scenario.toml``: its keys, their types and their ranges."""

import json
from dataclasses import dataclass
from typing import Any

import numpy as np

from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.scenario._toml import parse_toml
from veilgrid.tables.cells import Sheet
from veilgrid.tables.encoding import decode_text, normalise_text
from veilgrid.tables.reader import (
    Diagnostics,
    parse_number,
    suggest_name,
)
from veilgrid.tables.units import unit_of

FILE = "scenario.toml"
TOML_BYTES_MAX = 2**20
SECTIONS = "sections"
"""The key under which :func:`read_settings` returns the TOML sections, such as ``[[load]]``.

These sections say how the files of a time series are read. Each name maps to a list, because a
section may occur several times.
"""
INTERVAL_COUNT_MAX = 100_000


@dataclass(frozen=True, slots=True)
class _NumberRule:
    """The inclusive range of a numeric setting, and the remedy for a value outside it."""

    low: float
    high: float
    advice: str
    is_integer: bool = False
    is_required: bool = False


_PER_UNIT_ADVICE = "per-unit: 1.0 is nominal, so 10.3 kV on a base of 10 kV is 1.03"
NUMBER_SETTINGS = {
    "interval_minutes": _NumberRule(
        1, 1440, "whole minutes, e.g. 15", is_integer=True, is_required=True
    ),
    "interval_count": _NumberRule(
        1, INTERVAL_COUNT_MAX, "a day has 96 quarter hours", is_integer=True
    ),
    "base_kv": _NumberRule(0.05, 1500.0, "in kV, not V"),
    "base_mva": _NumberRule(1e-4, 1e4, "in MVA, not kVA; 1.0 is typical"),
    "slack_voltage_pu": _NumberRule(0.5, 1.5, _PER_UNIT_ADVICE),
    "voltage_min_pu": _NumberRule(0.5, 1.5, _PER_UNIT_ADVICE),
    "voltage_max_pu": _NumberRule(0.5, 1.5, _PER_UNIT_ADVICE),
    "voltage_margin_pu": _NumberRule(0.0, 0.5, "0.002 is typical"),
    "load_power_factor": _NumberRule(0.1, 1.0, "0.95 is typical; 1 is no reactive power"),
}
TEXT_SETTINGS = {
    "name": "names the scenario in reports",
    "start": 'e.g. "2016-07-18T00:00:00+02:00", or "2016-07-18 00:00" beside a time_zone',
    "currency": 'the currency of all prices, e.g. "EUR"',
    "description": "a one-line description",
    "time_zone": 'the local time zone, e.g. "Europe/Berlin"',
    "slack_bus": "the substation's bus",
    "power_unit": 'the default unit of powers, e.g. "kW"',
    "price_unit": 'the unit of all prices, e.g. "EUR/kWh"',
}
"""The settings that are strings, each with the advice shown if it is missing or invalid."""
REQUIRED_TEXT_SETTINGS = ("name", "start", "currency")
DEFAULTS = {"base_mva": 1.0, "slack_voltage_pu": 1.0}
KEYS = (*TEXT_SETTINGS, *NUMBER_SETTINGS)


def read_toml(file: str, data: bytes, diagnostics: Diagnostics) -> dict[str, Any] | None:
    """Return the keys of a file of settings, or report why it cannot be parsed."""
    if len(data) > TOML_BYTES_MAX:
        diagnostics.add_error(file, f"has more than {TOML_BYTES_MAX >> 20} MB", "is it a table?")
        return None
    text = decode_text(file, data, diagnostics)
    return None if text is None else parse_toml(file, text, diagnostics)


def _keys_of(sheet: Sheet) -> dict[str, Any]:
    """Return the settings in a sheet with the columns key and value."""
    raw: dict[str, Any] = {}
    for _, (key, value, *_) in ((line, [*cells, ""]) for line, cells in sheet.rows):
        if key and value and key.casefold() != "key":
            number, problem = parse_number(value)
            raw[key] = number if key in NUMBER_SETTINGS and not problem else value
    return raw


def read_settings(data: bytes | Sheet, diagnostics: Diagnostics) -> dict[str, Any]:
    """Return the valid settings with their defaults, and report the invalid ones."""
    raw = _keys_of(data) if isinstance(data, Sheet) else read_toml(FILE, data, diagnostics)
    if raw is None:
        return {}
    sections = {}
    for key, value in raw.items():
        entries = value if isinstance(value, list) and value else [value]
        if key not in KEYS and all(isinstance(entry, dict) for entry in entries):
            sections[key] = entries
        elif key not in KEYS:
            known = f"known keys: {', '.join(KEYS)}"
            diagnostics.add_error(
                f"{FILE} key {key}", "is unknown", suggest_name(key, KEYS) or known
            )
    settings: dict[str, Any] = {**DEFAULTS, SECTIONS: sections}
    for key in KEYS:
        location, rule = f"{FILE} key {key}", NUMBER_SETTINGS.get(key)
        if key in raw and rule is not None:
            settings |= _read_number(location, key, raw[key], rule, diagnostics)
        elif key in raw:
            settings |= _read_text(location, key, raw[key], diagnostics)
        elif key in REQUIRED_TEXT_SETTINGS or (rule is not None and rule.is_required):
            diagnostics.add_error(
                location, "is missing", rule.advice if rule else TEXT_SETTINGS[key]
            )
    _check_units(settings, diagnostics)
    _check_voltages(settings, diagnostics)
    return settings


def _read_text(location: str, key: str, raw: object, diagnostics: Diagnostics) -> dict[str, Any]:
    if key == "start":  # TOML dates and times need no quotes.
        raw = getattr(raw, "isoformat", lambda: raw)()
    if key == "slack_bus" and isinstance(raw, int) and not isinstance(raw, bool):
        raw = str(raw)
    if not isinstance(raw, str) or not (raw.strip() or key == "description"):
        diagnostics.add_error(
            location, f"is {str(raw)[:40]!r}, a string is needed", TEXT_SETTINGS[key]
        )
        return {}
    if key == "currency":
        raw = _currency_code(raw)
    return {key: raw if key == "description" else normalise_text(raw)}


def _currency_code(text: str) -> str:
    """Return the code of a currency that is written as a sign or word, like ``€``."""
    unit = unit_of(text)
    codes = unit.currencies if unit and unit.kind == "money" and unit.size == 1 else ()
    return min(codes) if len(codes) == 1 else text


def _read_number(
    location: str, key: str, raw: object, rule: _NumberRule, diagnostics: Diagnostics
) -> dict[str, Any]:
    value = raw
    if isinstance(raw, str) and not parse_number(raw)[1]:
        value = parse_number(raw)[0]
        diagnostics.add_warning(
            location, f"is the text {raw!r}, read as a number", "leave the quotes out"
        )
    if isinstance(value, float) and rule.is_integer and value.is_integer():
        value = int(value)
    kinds = (int,) if rule.is_integer else (int, float)
    if isinstance(value, bool) or not isinstance(value, kinds):
        kind = "a whole number" if rule.is_integer else "a number"
        diagnostics.add_error(location, f"is {str(raw)[:40]!r}, {kind} is needed", rule.advice)
        return {}
    if not rule.low <= value <= rule.high:
        excerpt = str(raw)[:24]
        diagnostics.add_error(
            location, f"is {excerpt}, must be in {rule.low:g} … {rule.high:g}", rule.advice
        )
        return {}
    return {key: value if rule.is_integer else float(value)}


def _check_units(settings: dict[str, Any], diagnostics: Diagnostics) -> None:
    """Report unknown units, and a price unit in another currency than the scenario's."""
    power, price = settings.get("power_unit"), settings.get("price_unit")
    if power is not None and getattr(unit_of(power), "kind", "") not in ("power", "energy"):
        advice = 'one of "kW", "W", "MW", or "kWh" for energy in each interval'
        diagnostics.add_error(
            f"{FILE} key power_unit", f"is {power!r}, not a unit of power", advice
        )
        del settings["power_unit"]
    unit = None if price is None else unit_of(price)
    if price is None:
        return
    codes = frozenset({settings.get("currency", "").upper()})
    problem = ""
    if unit is None or unit.kind != "price":
        problem = f"is {price!r}, not a unit of prices"
    elif unit.currencies and not unit.currencies & codes:
        problem = f"is {price!r}, currency is {settings.get('currency')}"
    if problem:
        diagnostics.add_error(
            f"{FILE} key price_unit", problem, 'e.g. "EUR/kWh", "ct/kWh" or "EUR/MWh"'
        )
        del settings["price_unit"]


def _check_voltages(settings: dict[str, Any], diagnostics: Diagnostics) -> None:
    low, high = settings.get("voltage_min_pu"), settings.get("voltage_max_pu")
    margin = settings.get("voltage_margin_pu", 0.0)
    if low is not None and high is not None:
        if low >= high:
            diagnostics.add_error(
                f"{FILE} key voltage_min_pu", f"is {low}, not below voltage_max_pu {high}"
            )
        elif low + margin >= high - margin:
            diagnostics.add_error(
                f"{FILE} key voltage_margin_pu",
                f"is {margin}, so wide that nothing is left between {low} and {high}",
            )
    slack = settings.get("slack_voltage_pu")
    location = f"{FILE} key slack_voltage_pu"
    if slack is not None and low is not None and slack < low:
        diagnostics.add_warning(location, f"is {slack}, below voltage_min_pu {low}")
    if slack is not None and high is not None and slack > high:
        diagnostics.add_warning(location, f"is {slack}, above voltage_max_pu {high}")


def format_settings(scenario: ScenarioData) -> str:
    """Return the text of ``scenario.toml``."""
    network, horizon = scenario.network, scenario.horizon
    values: dict[str, str | int | float | None] = {
        "name": scenario.name,
        "description": scenario.description,
        "start": horizon.start,
        "time_zone": horizon.time_zone or None,
        "interval_minutes": horizon.interval_minutes,
        "interval_count": horizon.interval_count,
        "currency": scenario.currency,
        "base_kv": float(network.base_kv),
        "base_mva": float(network.base_mva),
        "slack_bus": network.slack_bus,
        "slack_voltage_pu": float(network.slack_voltage_pu),
        "voltage_min_pu": network.voltage_min_pu,
        "voltage_max_pu": network.voltage_max_pu,
        "voltage_margin_pu": network.voltage_margin_pu or None,
    }
    lines = (toml_line(key, value) for key, value in values.items() if value is not None)
    return "\n".join(lines) + "\n"


def toml_line(key: str, value: object) -> str:
    """Format a setting. Values of other types are written as text and rejected on reading."""
    native = value.item() if isinstance(value, np.generic) else value
    if isinstance(native, int | float) and not isinstance(native, bool):
        return f"{_quote(key)} = {native!r}"
    return f"{_quote(key)} = {_quote(str(native), always=True)}"


def _quote(text: str, *, always: bool = False) -> str:
    """Format a TOML string. A bare key needs no quotes."""
    if not always and text.isascii() and text.replace("_", "").isalnum():
        return text
    return json.dumps(text, ensure_ascii=False).replace("\x7f", "\\u007f")
