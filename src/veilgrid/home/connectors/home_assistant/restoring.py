"""Complete a device's way back to its own control with the numbers that its commands change.

A number that takes a battery's charging power, or a charger's current, is often a limit that also
binds the device's own control. Nothing tells these from numbers that count only in a forced mode,
so a release puts all of them back.
"""

from collections.abc import Collection, Mapping

from msgspec.structs import replace

from veilgrid.errors import Finding, InputError
from veilgrid.home.connectors.connection import Action, LinkedDevice
from veilgrid.home.connectors.home_assistant.actions import NUMBERS, action_problem, takes_power
from veilgrid.home.connectors.home_assistant.client import EntityState
from veilgrid.home.connectors.home_assistant.watchdog import lease_value


def unrestored_numbers(device: LinkedDevice) -> list[str]:
    """Return the numbers that commands write and that ``normal`` leaves as they are.

    A battery's signed set-point is not among them, because it cannot be a limit.
    """
    exempt = {action.entity for action in device.actions.get("normal", ())}
    if device.kind == "battery":
        exempt |= {own.entity for own in device.actions.get("setpoint", ()) if takes_power(own)}
    written = [action for actions in device.actions.values() for action in actions]
    numbers = dict.fromkeys(action.entity for action in written if action.domain in NUMBERS)
    return [entity for entity in numbers if entity not in exempt]


def restore_numbers(
    devices: Mapping[str, LinkedDevice],
    earlier: Collection[LinkedDevice],
    states: Mapping[str, EntityState],
) -> tuple[dict[str, LinkedDevice], list[Finding]]:
    """Return the devices with a ``normal`` that ends by restoring their numbers, and say to what.

    ``earlier`` are the devices of the last setup, whose commands may still be in force.

    Raises
    ------
    InputError
        The value that a number has under the device's own control is not known.
    """
    completed, warnings, errors = dict(devices), list[Finding](), list[Finding]()
    for name, device in devices.items():
        for entity in unrestored_numbers(device):
            action = Action(entity, _own_value(entity, earlier, states))
            advice = f"pick {name}.normal={entity}:VALUE together with its other picks"
            if not action.value or action_problem(device, action, states[entity]):
                problem = f"has no known value for the time when {name} controls itself"
                errors.append(Finding(entity, problem, advice))
                continue
            actions = completed[name].actions
            normal = (*actions["normal"], action)
            completed[name] = replace(device, actions=actions | {"normal": normal})
            value = f"{float(action.value):g} {states[entity].unit}".strip()
            problem = f"is set back to {value} whenever {name} returns to its own control"
            warnings.append(Finding(entity, problem, f"for another value, {advice}"))
    if errors:
        raise InputError(errors)
    return completed, warnings


def _own_value(
    entity: str, earlier: Collection[LinkedDevice], states: Mapping[str, EntityState]
) -> str:
    """Return a number's value under its device's own control, or an empty string."""
    for device in earlier:
        written = [action.entity for actions in device.actions.values() for action in actions]
        if entity in written and lease_value(device, states):  # Its present value is a command.
            return next((own.value for own in device.actions["normal"] if own.entity == entity), "")
    try:
        return repr(float(states[entity].state))
    except ValueError:
        return ""
