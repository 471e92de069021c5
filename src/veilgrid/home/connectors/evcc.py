"""The connector for evcc's REST API: its site state, battery modes and charging plans.

evcc ends an external battery mode a minute after its last renewal. A charger's mode and current
would outlast this process, so they are never set: a car gets a charging plan, which evcc carries
out by itself, and its flexibility is not offered.

evcc's answer to a mode only repeats the request, and a battery that lacks the mode stays in its
previous one. Most batteries lack ``holdcharge``, so it is requested only after ``normal``.
"""

import contextlib
import json
import math
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final
from zoneinfo import ZoneInfo

from veilgrid.community.gate_closure import PlanningRun
from veilgrid.community.settings import Settings
from veilgrid.community.state import StateError
from veilgrid.errors import InputError, TransportError
from veilgrid.feeds.http_client import ErrorResponse, fetch
from veilgrid.grid.devices import ElectricVehicleCharger
from veilgrid.home.connectors.connection import Connection
from veilgrid.home.connectors.session import NORMAL, Order
from veilgrid.home.day_files import read_day
from veilgrid.home.devices.readings import GRID
from veilgrid.home.devices.wishes import Departure, Wishes, load_wishes

POLL_S, RENEWAL_S = 10.0, 20.0
_TIMEOUT_S, _PLAN_CHECK_S, _REFUSAL_S = 10.0, 60.0, 300.0
_HOLD_SWITCH_S, _HOLD_SWITCH_KW = 120.0, 0.2
_PLAN_MIN_KWH: Final = 0.1
_MODE_NUMBERS: Final = {"normal": 1, "hold": 2, "charge": 3, "holdcharge": 4}
"""evcc answers a request for a battery mode with its number, although its state has the name."""


class EvccClient:
    """Requests to evcc. Earlier versions wrap each answer in ``result``, which is removed."""

    def __init__(self, connection: Connection) -> None:
        self._connection, self._context = connection, connection.tls_context()

    def request(self, method: str, path: str) -> Any:
        """Return the answer to a request.

        Raises
        ------
        TransportError
            evcc does not answer. It is an ``ErrorResponse`` if evcc rejects the request.
        """
        url, name = f"{self._connection.url}/api/{path}", self._connection.name
        advice = "Check that evcc runs, and that this is the address of its page."
        try:
            answer = json.loads(fetch(url, self._context, method=method, timeout_s=_TIMEOUT_S))
        except ErrorResponse as error:
            raise ErrorResponse(f"{name} {error}. {advice}", error.retry_after_s) from None
        except TransportError as error:
            raise TransportError(f"{name} {error}. {advice}") from None
        except (ValueError, RecursionError):
            raise TransportError(f"{name} does not answer in JSON. {advice}") from None
        return answer.get("result", answer) if isinstance(answer, dict) else answer

    def state(self) -> "EvccState":
        """Return the present state of the site."""
        return EvccState(self.request("GET", "state"))


class EvccState:
    """The site's state in kW and kWh. A value that evcc does not have is None."""

    def __init__(self, state: Any) -> None:
        self.grid_kw = _number(_at(state, "grid", "power"), _at(state, "gridPower"), scale=1e-3)
        if _at(state, "gridConfigured") is False:
            self.grid_kw = None  # evcc then publishes an estimate.
        self.pv_kw = _number(_at(state, "pvPower"), scale=1e-3) if _at(state, "pv") else None
        battery = _at(state, "battery")
        devices = battery if isinstance(battery, list) else _at(battery, "devices")
        self.batteries = devices if isinstance(devices, list) else []
        self.battery_kw, self.soc_percent = (
            _number(_at(battery, key), _at(state, f"battery{key.title()}"), scale=scale)
            for key, scale in (("power", 1e-3), ("soc", 1.0))
        )
        # If a battery has no capacity, evcc's total is the number of batteries.
        capacities = [_number(_at(own, "capacity"), scale=1.0) or 0.0 for own in self.batteries]
        self.capacity_kwh = sum(capacities) if min(capacities, default=0.0) > 0.0 else None
        self.battery_mode = _at(state, "batteryMode")
        self.is_controllable = bool(self.batteries) and all(
            _at(device, "controllable") for device in self.batteries
        )
        loadpoints = _at(state, "loadpoints")
        self.loadpoints = dict(enumerate(loadpoints if isinstance(loadpoints, list) else [], 1))

    def is_heating(self, loadpoint: int) -> bool:
        """Return whether a loadpoint is a heater or a heat pump, and not a car's charger."""
        return bool(_at(self.loadpoints.get(loadpoint), "chargerFeatureHeating"))

    def plan_obstacle(self, loadpoint: int) -> str:
        """Return why a car would not be charged by a plan that evcc accepts, if it would not."""
        if self.is_heating(loadpoint):
            return f"loadpoint {loadpoint} is a heating device. Repeat `veilgrid connect evcc`."
        if _at(self.loadpoints.get(loadpoint), "mode") == "off":
            return "its mode in evcc is Off, which overrides every plan. Choose another mode there."
        return ""

    def values(self, kind: str, loadpoint: int) -> dict[str, float | None]:
        """Return the readings of the grid meter or of a device, by key."""
        if kind in ("grid", "pv"):
            return {"grid_kw": self.grid_kw} if kind == "grid" else {"kw": self.pv_kw}
        if kind == "battery":
            return {"kw": self.battery_kw, "soc_percent": self.soc_percent}
        point = self.loadpoints.get(loadpoint)
        values = {"kw": _number(_at(point, "chargePower"), scale=-1e-3)}
        if kind == "ev_charger":
            is_connected = _at(point, "connected")
            values["plugged_in"] = None if is_connected is None else float(bool(is_connected))
            # evcc shows the energy of the last session until the next one begins.
            charged_kwh = _number(_at(point, "chargedEnergy"), scale=1e-3)
            values["kwh"] = charged_kwh if is_connected else 0.0
        return values


class EvccSession:
    """A `Session` with evcc."""

    def __init__(self, connection: Connection, settings: Settings) -> None:
        self._connection, self._settings = connection, settings
        self._client = EvccClient(connection)
        self._state, self._polled_s = self._client.state(), -math.inf
        self.problems, self.reachable = list[str](), set[str]()
        self._mode, self._renewed_s, self._switched_s = "", -math.inf, -math.inf
        self._refused_s = self._checked_s = -math.inf
        self._planned: dict[str, datetime] = {}
        self._wishes, self._wished = Wishes(), dict[str, tuple[Departure | None, float]]()
        self._plan_problems: dict[str, str] = {}

    def read(self, now_s: float) -> dict[tuple[str, str], float]:
        """Return the values that are available, by device and key, and update the attributes."""
        if abs(now_s - self._polled_s) >= POLL_S:
            self._state, self._polled_s = self._client.state(), now_s
        values: dict[tuple[str, str], float] = {}
        problems, reachable = [*self._plan_problems.values()], set()
        for name, device in self._connection.devices.items():
            own = self._state.values(device.kind, device.loadpoint)
            values |= {(name, key): value for key, value in own.items() if value is not None}
            if None in own.values():
                problems.append(
                    f"evcc has no reading of {'the grid meter' if name == GRID else name}. Check "
                    "it in evcc, and repeat `veilgrid connect evcc` if you have changed devices."
                )
            elif device.interface == "none" or not self._connection.is_controlling:
                continue
            elif self._state.is_controllable and abs(now_s - self._refused_s) > _REFUSAL_S:
                reachable.add(name)
            else:
                problems.append(
                    f"evcc does not accept a mode for {name}. Check that evcc's template for the "
                    "battery supports control, and that evcc is up to date."
                )
        self.problems, self.reachable = problems, reachable
        return values

    def command(self, orders: Mapping[str, Order], now_s: float) -> list[tuple[str, str, bool]]:
        """Keep the battery's order in force, and give each car that has arrived its plan."""
        changes = []
        for name, device in self._connection.devices.items():
            if device.kind == "battery" and self._set_mode(orders.get(name, NORMAL), now_s):
                changes.append((name, str(Order(self._mode or "normal")), True))
        try:
            wishes = load_wishes(self._settings).get(self._connection.bus, Wishes())
        except StateError:  # The controller reports it.
            wishes = Wishes(is_paused=True)
        is_due = abs(now_s - self._checked_s) >= _PLAN_CHECK_S or wishes != self._wishes
        if is_due and not wishes.is_paused:
            self._checked_s, self._wishes = now_s, wishes
            for name, device in self._connection.devices.items():
                if device.kind == "ev_charger" and (text := self._plan(name, now_s)):
                    changes.append((name, text, self._connection.is_controlling))
        return changes

    def close(self) -> None:
        """Do nothing, since each request has a connection of its own."""

    def _set_mode(self, order: Order, now_s: float) -> bool:
        """Set or renew the external battery mode; return whether it has changed."""
        previous = self._mode
        mode = self._holding_mode(now_s) if order.mode == "hold" else order.mode
        if order.mode == "normal":
            if previous:  # The external mode `normal` would override evcc's own rules.
                self._client.request("DELETE", "batterymode")
            self._mode = ""
        elif mode != previous or abs(now_s - self._renewed_s) >= RENEWAL_S:
            try:
                answer = self._client.request("POST", f"batterymode/{mode}")
            except ErrorResponse:
                answer = None
            if answer in (_MODE_NUMBERS[mode], mode):
                self._mode, self._renewed_s = mode, now_s
            else:  # Whatever evcc has made of the request, it must not stay in force unrecorded.
                self._mode, self._refused_s = "", now_s
                with contextlib.suppress(ErrorResponse):
                    self._client.request("DELETE", "batterymode")
        if self._mode != previous:
            self._switched_s = now_s
        return self._mode != previous

    def _holding_mode(self, now_s: float) -> str:
        """Return the mode that stops the battery: each of evcc's two blocks only one direction."""
        demand_kw = (self._state.grid_kw or 0.0) + (self._state.battery_kw or 0.0)
        is_settled = abs(demand_kw) < _HOLD_SWITCH_KW or now_s - self._switched_s < _HOLD_SWITCH_S
        if self._mode.startswith("hold") and is_settled:
            return self._mode
        if demand_kw >= 0.0:
            return "hold"
        is_seen_normal = self._state.battery_mode == "normal" and self._polled_s > self._switched_s
        if self._mode == "holdcharge" or (self._mode == "normal" and is_seen_normal):
            return "holdcharge"
        return "normal"

    def _plan(self, name: str, now_s: float) -> str:
        """Set one plan for a car's stay, unless the owner has set one; return its description.

        A new wish on the member's page replaces any plan.
        """
        number = self._connection.devices[name].loadpoint
        point = self._state.loadpoints.get(number)
        self._plan_problems.pop(name, None)
        if not _at(point, "connected"):
            self._planned.pop(name, None)
            self._wished.pop(name, None)
            return ""
        obstacle = self._state.plan_obstacle(number)
        blocked = f"{name} is not charged by a plan, because {obstacle}"
        if _at(point, "planTime") and obstacle:
            self._plan_problems[name] = blocked
        elif _at(point, "planTime") and not _at(point, "effectivePlanTime"):
            self._plan_problems[name] = (
                f"evcc ignores the energy plan of {name}, because it plans this vehicle by its "
                "state of charge. Set a repeating plan for the vehicle in evcc."
            )
        planned = self._planned.get(name)
        is_done = planned is not None and now_s < planned.timestamp()
        until_s = self._wishes.charge_until_s.get(name, 0.0)
        wish = self._wishes.open_departures(now_s).get(name), until_s * (until_s > now_s)
        is_new, path = wish != self._wished.get(name, (None, 0.0)), f"loadpoints/{number}/plan"
        if not is_new and (is_done or _at(point, "planTime") or _at(point, "effectivePlanTime")):
            return ""
        try:
            charged_kwh = _number(_at(point, "chargedEnergy"), scale=1e-3) or 0.0
            stay = _present_stay(self._settings, name, now_s, charged_kwh, *wish)
            departure, kwh = stay or (None, 0.0)
            if obstacle and (kwh >= _PLAN_MIN_KWH or self._state.is_heating(number)):
                self._plan_problems[name] = blocked
                return ""
            if kwh < _PLAN_MIN_KWH and is_new and self._connection.is_controlling:
                self._client.request("DELETE", f"{path}/energy")
            if departure is None:
                self._wished[name] = wish
                return ""
            if kwh >= _PLAN_MIN_KWH and self._connection.is_controlling:
                time = f"{departure.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}"
                self._client.request("POST", f"{path}/energy/{kwh:.1f}/{time}")
        except (InputError, ErrorResponse) as error:
            self._plan_problems[name] = f"{name} has no charging plan: {error}"
            return ""
        self._planned[name], self._wished[name] = departure, wish
        return f"a plan of {kwh:.1f} kWh by {departure:%H:%M}" if kwh >= _PLAN_MIN_KWH else ""


def _present_stay(
    settings: Settings,
    name: str,
    now_s: float,
    charged_kwh: float,
    wish: Departure | None,
    charge_until_s: float,
) -> tuple[datetime, float] | None:
    """Return the end of a car's wished or usual stay, if it has one now, and the missing kWh."""
    zone = ZoneInfo(settings.deployment.zone)
    run = PlanningRun(0.0, str(datetime.fromtimestamp(now_s, zone).date()))
    scenario = read_day(settings, settings.owner_folder, run, None)
    zone = ZoneInfo(scenario.horizon.time_zone or settings.deployment.zone)
    for car in scenario.devices:
        if car.name == name and isinstance(car, ElectricVehicleCharger):
            if charge_until_s:  # The plan leaves evcc no time to wait.
                kwh = 1e3 * car.charge_max_mw * (charge_until_s - now_s) / 3600.0
                return datetime.fromtimestamp(charge_until_s, zone), kwh
            if wish is not None:
                kwh = wish.kwh / car.charge_efficiency - charged_kwh
                return datetime.fromtimestamp(wish.time_s, zone), kwh
            for window in car.windows(scenario.horizon):
                arrival = scenario.horizon.local_time(window.start - window.length_before)
                departure = scenario.horizon.local_time(window.end + window.length_after)
                if arrival.timestamp() <= now_s < departure.timestamp():
                    kwh = 1e3 * car.energy_required_mwh / car.charge_efficiency - charged_kwh
                    return departure.astimezone(zone), kwh
    return None


def _at(document: Any, *keys: str) -> Any:
    for key in keys:
        document = document.get(key) if isinstance(document, dict) else None
    return document


def _number(*candidates: Any, scale: float) -> float | None:
    """Return the first of the values that is a finite number, scaled."""
    numbers = (value for value in candidates if type(value) in (int, float))
    return next((scale * value for value in numbers if math.isfinite(value)), None)
