"""Translate a command into the values of the entities that a member has picked for a device."""

import math
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from veilgrid.home.connectors.connection import Action, LinkedDevice
from veilgrid.home.connectors.home_assistant.client import Client, EntityState
from veilgrid.home.connectors.home_assistant.sensors import POWER_UNITS
from veilgrid.home.connectors.session import Order

NUMBERS: Final = ("number", "input_number")
SELECTS: Final = ("select", "input_select")
SWITCHES: Final = ("switch", "input_boolean")
TRIGGERS: Final = {
    "script": "turn_on",
    "scene": "turn_on",
    "button": "press",
    "input_button": "press",
}
"""The entities that have no state to set, and the service that runs them."""
CONSUMERS: Final = ("ev_charger", "heat_pump", "flexible_load")
"""The kinds whose sensors and set-points count consumption as positive."""


class ServiceCall(NamedTuple):
    """A service of Home Assistant, and the state that it gives the entity, if any."""

    service: str
    entity: str
    data: dict[str, object]
    state: str | float | None

    def is_in_effect(self, states: Mapping[str, EntityState]) -> bool:
        """Return whether the entity has the state already, so that a write can be spared."""
        present = states[self.entity].state if self.entity in states else ""
        if not isinstance(self.state, float):
            return present == self.state
        try:
            return math.isclose(float(present), self.state, abs_tol=1e-6)
        except ValueError:
            return False


def takes_power(action: Action) -> bool:
    """Return whether an action sets a number to the commanded power."""
    return action.domain in NUMBERS and not action.value


def fixed_call(action: Action) -> ServiceCall:
    """Return the call of an action that does not depend on the power."""
    domain, entity, value = action.domain, action.entity, action.value
    if domain in NUMBERS:
        return ServiceCall(f"{domain}.set_value", entity, {"value": float(value)}, float(value))
    if domain in SELECTS:
        return ServiceCall(f"{domain}.select_option", entity, {"option": value}, value)
    if domain in SWITCHES:
        return ServiceCall(f"{domain}.turn_{value}", entity, {}, value)
    return ServiceCall(f"{domain}.{TRIGGERS[domain]}", entity, {}, None)


def calls_for(
    device: LinkedDevice, order: Order, states: Mapping[str, EntityState]
) -> Iterator[ServiceCall]:
    """Yield the calls for an order: the set-point first, so that no mode starts with an old one."""
    actions, kw = device.actions, 0.0 if order.mode in ("hold", "block") else order.kw
    if order.mode in actions:
        role = order.mode
    elif device.kind == "battery":
        role = "discharge" if kw > 0.0 else "charge" if kw < 0.0 else "hold"
    else:
        role = "on" if kw or device.kind in ("pv", "wind") else "off"
    is_stopped = role in ("normal", "off", "block") and role in actions
    setpoint_kw = -kw if device.kind in CONSUMERS else kw
    for group, power_kw in (("setpoint", setpoint_kw), (role, abs(kw))):
        for action in () if is_stopped and group == "setpoint" else actions.get(group, ()):
            if takes_power(action):
                value = _number_for(action.sign * power_kw, device, states[action.entity])
                yield fixed_call(Action(action.entity, repr(value)))
            else:
                yield fixed_call(action)


def carry_out(
    client: Client, device: LinkedDevice, order: Order, states: Mapping[str, EntityState]
) -> None:
    """Make those calls of an order that change something."""
    for call in list(calls_for(device, order, states)):
        if not call.is_in_effect(states):
            client.call_service(call.service, call.entity, **call.data)


def kw_per_unit(device: LinkedDevice, state: EntityState) -> float:
    """Return the power of one unit of a number; zero if its unit is not one of this device."""
    return device.kw_per_ampere if state.unit == "A" else POWER_UNITS.get(state.unit, 0.0)


def number_range(state: EntityState) -> tuple[float, float]:
    """Return the lowest and the highest value of a number."""
    return float(state.attributes.get("min", -math.inf)), float(
        state.attributes.get("max", math.inf)
    )


def _number_for(kw: float, device: LinkedDevice, state: EntityState) -> float:
    step, (low, high) = float(state.attributes.get("step") or 0.0), number_range(state)
    value = kw / kw_per_unit(device, state)
    return round(min(max(step * round(value / step) if step else value, low), high), 6) + 0.0


def action_problem(device: LinkedDevice, action: Action, state: EntityState) -> str:
    """Return why an action cannot be carried out on an entity in this state; empty if it can."""
    if state.state == "unavailable":
        return "is unavailable"
    if action.domain in SELECTS and action.value not in (
        options := state.attributes.get("options", ())
    ):
        return f"has no option {action.value!r}, only {', '.join(map(repr, options))}"
    if takes_power(action) and not kw_per_unit(device, state):
        units = "W, kW or A" if device.kw_per_ampere else "W or kW"
        return f"has {f'the unit {state.unit}' if state.unit else 'no unit'}, not {units}"
    low, high = number_range(state)
    if action.domain in NUMBERS and action.value and not low <= float(action.value) <= high:
        return f"takes values from {low:g} to {high:g}, not {action.value}"
    return ""
