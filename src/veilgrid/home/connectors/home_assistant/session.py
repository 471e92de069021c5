"""The running connection to Home Assistant: readings come in, and leased commands go out."""

import math
from collections.abc import Iterator, Mapping
from typing import Final

from veilgrid.errors import TransportError
from veilgrid.home.connectors.connection import Connection, LinkedDevice
from veilgrid.home.connectors.feed import COUNTER_KEYS
from veilgrid.home.connectors.home_assistant.actions import (
    TRIGGERS,
    action_problem,
    calls_for,
    carry_out,
)
from veilgrid.home.connectors.home_assistant.client import CallFailed, Client
from veilgrid.home.connectors.home_assistant.restoring import unrestored_numbers
from veilgrid.home.connectors.home_assistant.sensors import live_sensors, read_sensor
from veilgrid.home.connectors.home_assistant.watchdog import (
    LEASE_MAX,
    RENEWAL_S,
    lease_value,
    set_lease,
)
from veilgrid.home.connectors.session import NORMAL, Order, Weather

GRACE_S: Final = 30.0
"""A sensor may be unavailable for this long without a warning or an end of control."""
REFUSAL_S: Final = 600.0
"""A device gets no commands for this long after Home Assistant has failed to carry one out."""


class HomeAssistantSession:
    """A `Session` with Home Assistant. A device is commanded only while its watchdog is on."""

    def __init__(self, connection: Connection) -> None:
        self._devices = connection.devices
        self._commanded = {name: device for name, device in self._devices.items() if device.lease}
        self._sensors = {
            (name, key): terms
            for name, device in self._devices.items()
            for key, terms in live_sensors(device).items()
        }
        self.problems, self.reachable = list[str](), set[str]()
        self._read_s: dict[tuple[str, str], float] = {}
        self._written: dict[str, Order] = {}
        self._renewed_s: dict[str, float] = {}
        self._refusals: dict[str, tuple[float, str]] = {}
        entities = {term.entity for terms in self._sensors.values() for term in terms}
        for device in self._commanded.values():
            entities |= {action.entity for own in device.actions.values() for action in own}
            entities |= {device.lease, device.watchdog}
        self._client = Client(connection)
        try:
            self._client.subscribe(entities)
        except TransportError:
            self.close()
            raise

    def read(self, now_s: float) -> dict[tuple[str, str], float]:
        """Return the values that are available, by device and key, and update the attributes."""
        self._client.refresh()
        values, problems, blind = {}, [], set()
        for (name, key), terms in self._sensors.items():
            value, problem = read_sensor(key, terms, self._client.states)
            if value is not None:
                values[name, key], self._read_s[name, key] = value, now_s
            elif now_s - self._read_s.get((name, key), -math.inf) > GRACE_S:
                is_solar = self._devices[name].kind == "pv"
                problems.append(problem + " Some inverters sleep at night." * is_solar)
                blind |= set() if key in COUNTER_KEYS else {name}
        reachable = set()
        for name, device in self._commanded.items():
            if obstacle := next(self._obstacles(name, device, now_s), ""):
                problems.append(f"{name} is not commanded, because {obstacle}")
            elif name not in blind:
                reachable.add(name)
            problems += [  # Only a connection that an earlier release has stored has any.
                f"{entity} keeps its last command when {name} returns to its own control, and may "
                "limit it. Pause control, set it as you want it then, and repeat the setup."
                for entity in unrestored_numbers(device)
            ]
        self.problems, self.reachable = list(dict.fromkeys(problems)), reachable
        return values

    def command(self, orders: Mapping[str, Order], now_s: float) -> list[tuple[str, str, bool]]:
        """Keep these orders in force and all other devices under their own control."""
        changes = []
        for name, device in self._commanded.items():
            order = orders.get(name, NORMAL)
            try:
                if (
                    self._release(name, device)
                    if order == NORMAL
                    else self._hold(name, order, now_s)
                ):
                    changes.append((name, str(order), True))
            except CallFailed as error:
                self._refusals[name] = now_s, str(error)
                if order == NORMAL:  # The lease runs out, and the watchdog tries in turn.
                    self._written[name] = NORMAL
        return changes

    def renew(self, name: str, now_s: float) -> None:
        """Write a device's present order again, even if its entities show it."""
        order = self._written.get(name, NORMAL)
        try:
            for call in calls_for(self._commanded[name], order, self._client.states):
                self._client.call_service(call.service, call.entity, **call.data)
        except CallFailed as error:
            self._refusals[name] = now_s, str(error)

    def settings(self, name: str) -> dict[str, str]:
        """Return the states, by entity, that a release must leave as they were before."""
        device, states = self._commanded[name], self._client.states
        entities = [action.entity for action in device.actions["normal"]]
        return {
            entity: f"{states[entity].state} {states[entity].unit}".strip()
            for entity in (*entities, *unrestored_numbers(device))
            if entity in states and states[entity].state != "unavailable"
            if entity.partition(".")[0] not in TRIGGERS
        }

    def weather(self) -> Weather:
        """Return what Home Assistant knows of the weather."""
        return Weather()

    def close(self) -> None:
        """End the connection."""
        self._client.close()

    def _hold(self, name: str, order: Order, now_s: float) -> bool:
        """Renew the lease and then write the order, so that no command is ever unguarded."""
        device, states = self._commanded[name], self._client.states
        lease, written = lease_value(device, states) or 0.0, self._written.get(name, NORMAL)
        if not lease or abs(now_s - self._renewed_s.get(name, -math.inf)) >= RENEWAL_S:
            set_lease(self._client, device, lease % LEASE_MAX + 1)
            self._renewed_s[name] = now_s
        if lease and order.is_like(written):
            return False
        if any(self._entity_problems(device, *device.actions)):
            return False  # An entity has changed since it was read; `read` reports that.
        self._written[name] = Order("incomplete")
        carry_out(self._client, device, order, states)
        self._written[name] = order
        return True

    def _release(self, name: str, device: LinkedDevice) -> bool:
        """End a command of this session, or one that an earlier session has left in force."""
        lease, written = lease_value(device, self._client.states), self._written.get(name)
        is_in_force = bool(lease and lease > 0.0) if written is None else written != NORMAL
        if not is_in_force or any(self._entity_problems(device, "normal")):
            return False
        self._client.refresh()  # A setup may have released it already.
        carry_out(self._client, device, NORMAL, self._client.states)
        self._written[name] = NORMAL
        if lease is not None and lease > 0.0:
            set_lease(self._client, device, 0)
        return True

    def _obstacles(self, name: str, device: LinkedDevice, now_s: float) -> Iterator[str]:
        states = self._client.states
        watchdog = states[device.watchdog].state if device.watchdog in states else ""
        if watchdog == "off":
            yield f"its watchdog is off. Turn {device.watchdog} on in Home Assistant."
        if watchdog != "on" or lease_value(device, states) is None:
            yield (
                f"{device.watchdog} or {device.lease} is missing. Unless Home Assistant is "
                "starting, finish “Set up devices” on your page again, or run `veilgrid connect "
                "home-assistant DIR --control`."
            )
        for problem in self._entity_problems(device, *device.actions):
            yield f"{problem}. Check it in Home Assistant, or pick another entity."
        refused_s, reason = self._refusals.get(name, (-math.inf, ""))
        if abs(now_s - refused_s) < REFUSAL_S:
            yield f"{reason} Check the device in Home Assistant; it is tried again in ten minutes."
        if (lease_value(device, states) or 0.0) < 0.0:
            yield "its watchdog is still returning it to its own control. Check it if this lasts."

    def _entity_problems(self, device: LinkedDevice, *roles: str) -> Iterator[str]:
        for action in (action for role in roles for action in device.actions[role]):
            state = self._client.states.get(action.entity)
            if (
                problem := "does not exist"
                if state is None
                else action_problem(device, action, state)
            ):
                yield f"{action.entity} {problem}"
