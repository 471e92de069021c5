"""Read a member's picks, ``DEVICE.ROLE=ENTITY``, and check them against Home Assistant."""

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from msgspec.structs import replace

from veilgrid.control.site.settings import DeviceSettings
from veilgrid.errors import Finding, InputError
from veilgrid.home.connectors.connection import Action, LinkedDevice, Term
from veilgrid.home.connectors.home_assistant.actions import (
    CONSUMERS,
    NUMBERS,
    SELECTS,
    SWITCHES,
    TRIGGERS,
    action_problem,
    kw_per_unit,
    number_range,
    takes_power,
)
from veilgrid.home.connectors.home_assistant.client import EntityState
from veilgrid.home.connectors.home_assistant.sensors import (
    POWER_UNITS,
    live_sensors,
    unit_problem,
)
from veilgrid.home.connectors.member_devices import GRID_NAME, split_pick
from veilgrid.home.devices.readings import GRID

_GRID_ROLES: Final = {"power": "grid_kw", "import": "import_kwh", "export": "export_kwh"}
_DEVICE_ROLES: Final = {"power": "kw", "produced": "produced_kwh", "consumed": "consumed_kwh"}
_KIND_ROLES: Final = {
    "battery": {"soc": "soc_percent", "energy": "kwh"},
    "ev_charger": {"plugged": "plugged_in", "energy": "kwh"},
    "heat_pump": {"temperature": "temperature_c", "energy": "kwh"},
    "pv": {"available": "available_kw"},
    "wind": {"available": "available_kw"},
}
_ACTION_ROLES: Final = {
    "grid": (),
    "battery": ("normal", "setpoint", "charge", "discharge", "hold"),
    "heat_pump": ("normal", "setpoint", "on", "off", "block", "encourage"),
}
_OTHER_ACTION_ROLES: Final = ("normal", "setpoint", "on", "off")
_POWER_ROLES: Final = ("setpoint", "charge", "discharge")
_TARGET: Final = re.compile(r"(-?)([a-z0-9_]+\.[a-z0-9_]+)(?::([^{}]+))?")
"""A sign, an entity and a value. Braces are excluded, since an automation would evaluate them."""


def sensor_roles(kind: str) -> dict[str, str]:
    """Return the key of the reading for each role in which a kind of device takes a sensor."""
    return _GRID_ROLES if kind == "grid" else _DEVICE_ROLES | _KIND_ROLES.get(kind, {})


def action_roles(kind: str) -> tuple[str, ...]:
    """Return the roles in which a kind of device takes commands."""
    return _ACTION_ROLES.get(kind, _OTHER_ACTION_ROLES)


def choices(key: str, states: Mapping[str, EntityState]) -> list[str]:
    """Return what can be picked as the sensor of a key, or with the key ``action`` as a command."""
    found = []
    for entity, state in sorted(states.items()):
        domain = entity.partition(".")[0]
        if key != "action":
            is_known = state.unit or (key == "plugged_in" and domain == "binary_sensor")
            found += [entity] if is_known and not unit_problem(key, state) else []
        elif domain in NUMBERS and (state.unit == "A" or state.unit in POWER_UNITS):
            found += [entity, f"{entity}:{0 if state.unit != 'A' else number_range(state)[1]:g}"]
        elif domain in SELECTS or domain in SWITCHES:
            options = state.attributes.get("options", ("on", "off"))
            found += [f"{entity}:{option}" for option in options]
        elif domain in TRIGGERS:
            found.append(entity)
    return found


def apply_picks(
    found: Mapping[str, LinkedDevice],
    listed: Mapping[str, DeviceSettings],
    picks: Iterable[str],
    states: Mapping[str, EntityState],
) -> dict[str, LinkedDevice]:
    """Return the devices with the picked sensors in place of the found ones, and their actions.

    Raises
    ------
    InputError
        Lists each pick that cannot work, and each device whose picks are incomplete.
    """
    sensors: dict[str, dict[str, tuple[Term, ...]]] = {name: {} for name in found}
    actions: dict[str, dict[str, tuple[Action, ...]]] = {name: {} for name in found}
    errors = []
    for pick in picks:
        label, role, target = split_pick(pick)
        name = GRID if label == GRID_NAME else label
        if error := _pick_error(pick, found, states):
            errors.append(error)
            continue
        entity, _, value = target.removeprefix("-").partition(":")
        sign = -1.0 if target.startswith("-") else 1.0
        if key := sensor_roles(found[name].kind).get(role):
            sign *= -1.0 if key == "kw" and found[name].kind in CONSUMERS else 1.0
            sensors[name][key] = (*sensors[name].get(key, ()), Term(entity, sign))
        else:
            actions[name][role] = (*actions[name].get(role, ()), Action(entity, value, sign))
    devices = {
        name: replace(device, sensors=device.sensors | sensors[name], actions=actions[name])
        for name, device in found.items()
    }
    for name, device in devices.items():
        if device.actions and not errors:
            devices[name] = device = replace(device, interface=_interface(device))
            errors += _control_errors(name, device, listed[name], states)
    if errors:
        raise InputError(errors)
    return devices


def _pick_error(
    pick: str, devices: Mapping[str, LinkedDevice], states: Mapping[str, EntityState]
) -> Finding | None:
    label, role, target = split_pick(pick)
    if (device := devices.get(GRID if label == GRID_NAME else label)) is None:
        names = ", ".join(name or GRID_NAME for name in devices)
        advice = f"name one of {names}, or add it with `veilgrid member add-device`; "
        return Finding(
            pick, "names none of your devices", f"{advice}{label}.{role}= removes a pick"
        )
    keys = sensor_roles(device.kind)
    if role not in (roles := (*keys, *action_roles(device.kind))):
        return Finding(pick, f"has the unknown role {role}", f"write one of {', '.join(roles)}")
    if (match := _TARGET.fullmatch(target)) is None:
        return Finding(pick, "has no entity ID", "write it like sensor.power or select.mode:Auto")
    sign, entity, value = match.groups("")
    if (state := states.get(entity)) is None:
        similar = get_close_matches(entity, states, 3)
        advice = f"similar are {', '.join(similar)}" if similar else "see Settings, Entities"
        return Finding(pick, "names an entity that Home Assistant does not have", advice)
    if role in keys:
        is_malformed = value or (sign and role != "power")
        problem = "takes no value, and a sign only as a power" if is_malformed else ""
        problem = problem or unit_problem(keys[role], state)
    else:
        action = Action(entity, value)
        problem = _form_problem(role, action, sign) or action_problem(device, action, state)
    advice = "correct it in Home Assistant, or pick another entity"
    return Finding(pick, f"{entity} {problem}", advice) if problem else None


def _form_problem(role: str, action: Action, sign: str) -> str:
    domain, value = action.domain, action.value
    if takes_power(action):
        return "" if role in _POWER_ROLES else f"needs a value here, as in {action.entity}:0"
    if sign:
        return "takes no sign, because it does not receive the power"
    if domain in NUMBERS:
        return "" if re.fullmatch(r"-?\d+(\.\d+)?", value) else "needs a number after the colon"
    if domain in SWITCHES:
        return "" if value in ("on", "off") else "needs :on or :off"
    if domain in TRIGGERS:
        return "takes no value" if value else ""
    return "" if domain in SELECTS else "is not a number, select, switch, button, scene or script"


def _interface(device: LinkedDevice) -> str:
    """Return the richest kind of commands that a device's actions can carry out."""
    roles = device.actions.keys()
    powered = {role for role in roles if any(map(takes_power, device.actions[role]))}
    if "setpoint" in powered or ({"charge", "discharge"} <= powered and "hold" in roles):
        return "power"
    if {"charge", "hold"} <= roles:
        return "modes"
    return "sg_ready" if {"block", "encourage"} <= roles else "none"


def _control_errors(
    name: str, device: LinkedDevice, own: DeviceSettings, states: Mapping[str, EntityState]
) -> Iterator[Finding]:
    """Yield what keeps a device from following every command that the site may offer."""
    if own.interface == "none":
        yield Finding(
            name, "has live_control = none", "change that in devices.csv, or pick nothing"
        )
    if "normal" not in device.actions:
        advice = f"pick {name}.normal=ENTITY:VALUE, which the watchdog also uses"
        yield Finding(name, "has no way back to its own control", advice)
    if device.interface == "none":
        others = {"battery": ", or charge and hold", "heat_pump": ", or block and encourage"}
        advice = f"pick a number as {name}.setpoint{others.get(device.kind, '')}"
        yield Finding(name, "has too few entities to be commanded", advice)
    roles = [] if device.kind == "ev_charger" else list(_KIND_ROLES.get(device.kind, ()))
    keys = sensor_roles(device.kind)
    if roles and not any(keys[role] in live_sensors(device) for role in roles):
        advice = f"pick {name}.{roles[0]}=SENSOR"
        yield Finding(name, "cannot be commanded without a sensor of its state", advice)
    for role in _POWER_ROLES:
        for action in filter(takes_power, device.actions.get(role, ())):
            state = states[action.entity]
            factor = action.sign * kw_per_unit(device, state)
            low, high = sorted(factor * limit for limit in number_range(state))
            least, most = _commanded_range(role, device, own)
            if low > least + 0.05 * abs(least) or high < 0.95 * most:
                problem = (
                    f"covers {low:g} to {high:g} kW, but {name} needs {least:g} to {most:g} kW"
                )
                advice = "check the sign, correct the rating in devices.csv, or pick other entities"
                if "off" not in device.actions and device.kind in CONSUMERS and low > 0.0:
                    advice = f"pick {name}.off and {name}.on, which stop and start it"
                yield Finding(action.entity, problem, advice)
    if "off" in device.actions and "on" not in device.actions:
        yield Finding(name, "can be stopped but not started", f"pick {name}.on=ENTITY:VALUE")


def _commanded_range(role: str, device: LinkedDevice, own: DeviceSettings) -> tuple[float, float]:
    """Return the powers that a number in a role may receive, before its sign is applied."""
    if device.kind in CONSUMERS:
        return own.min_kw if "off" in device.actions else 0.0, own.draw_kw
    feed_kw = own.feed_kw if math.isfinite(own.feed_kw) else 0.0
    if role == "setpoint":
        return -own.draw_kw + 0.0, feed_kw
    return own.deadband_kw, own.draw_kw if role == "charge" else feed_kw
