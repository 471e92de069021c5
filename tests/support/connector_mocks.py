"""Loopback mocks of Home Assistant and evcc, on a clock that the test moves.

The first follows Home Assistant 2026.11 and runs the automations that it is given. The second
follows evcc 0.313.2: its answers to battery modes and its `/api/state` as they were observed, and
the effects of modes and plans in `core/site_api.go`, `core/site_battery.go`, `core/site.go`,
`core/loadpoint.go` and `meter/usage_battery.go`.
"""

import contextlib
import json
import logging
import re
import socket
import threading
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from typing import Any

from jinja2 import Template
from websockets.frames import Opcode
from websockets.protocol import State
from websockets.server import ServerProtocol
from websockets.utils import accept_key

TOKEN = "eyJhbGciOi.a-made-up-token.for-the-tests"  # noqa: S105


class Clock:
    def __init__(self, now_s: float) -> None:
        self.now_s = now_s

    def __call__(self) -> float:
        return self.now_s


class _Handler(BaseHTTPRequestHandler):
    disable_nagle_algorithm = True

    def handle_any(self) -> None:
        mock = self.server.mock
        if mock.is_down:
            status, answer = 502, "Bad Gateway"
        elif self.path == "/api/websocket" and isinstance(mock, HomeAssistantMock):
            self.wfile.write(
                b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
                + f"Sec-WebSocket-Accept: {accept_key(self.headers['Sec-WebSocket-Key'])}".encode()
                + b"\r\n\r\n"
            )
            with contextlib.suppress(OSError):
                mock.converse(self.connection)
            return
        else:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, answer = mock.request(self.command, self.path, self.headers, body)
        content = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_DELETE = handle_any  # noqa: N815

    def log_message(self, *_: object) -> None:
        pass


class _Mock:
    def __init__(self, clock: Clock) -> None:
        self.clock, self.is_down = clock, False
        self._server = ThreadingHTTPServer(("127.0.0.1", 0), _Handler)
        self._server.mock = self
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.02,), daemon=True).start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()


class _Rejected(Exception):
    pass


class HomeAssistantMock(_Mock):
    """A home with a load of 800 W and a battery that follows a set-point in the mode Manual."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock)
        self.entities: dict[str, dict] = {}
        self.sources: list[dict] | None = None
        self.statistics: dict[str, list[dict]] = {}
        self.automations: dict[str, dict] = {}
        self.writes: list[tuple[str, str]] = []
        self.logins, self.token, self.failing = 0, TOKEN, set[str]()
        self.is_admin = self.loads_automations = True
        self._helpers: dict[str, str] = {}
        self._changed_s: dict[str, float] = {}
        self._triggered_s: dict[str, float] = {}
        self._sockets: list[socket.socket] = []
        self.set("select.mode", "Auto", options=["Auto", "Manual", "Hold", "Charge"])
        self.set("number.setpoint", 0.0, unit_of_measurement="W", min=-5000, max=5000, step=10)
        self.set("sensor.level", 80, unit_of_measurement="%")
        self.set("sensor.solar", 0, unit_of_measurement="kW")
        for name in ("in", "in_night", "out", "solar_out", "charged", "discharged"):
            self.set(f"sensor.{name}", 1000, unit_of_measurement="Wh")
        self._simulate()

    def set(self, entity: str, state: object, **attributes: object) -> None:
        known = self.entities.get(entity, {"s": None, "a": {}})
        if known["s"] != str(state):
            self._changed_s[entity] = self.clock()
        self.entities[entity] = {"s": str(state), "a": known["a"] | attributes}

    def state(self, entity: str) -> str:
        return self.entities.get(entity, {"s": "unknown"})["s"]

    def _simulate(self) -> None:
        is_manual = self.state("select.mode") == "Manual"
        feed_w = float(self.state("number.setpoint")) if is_manual else 800.0
        self.set("sensor.charging", -feed_w, unit_of_measurement="W")
        self.set("sensor.grid", 800.0 - feed_w, unit_of_measurement="W")

    def stop(self) -> None:
        self.is_down = True
        for stream in self._sockets:
            with contextlib.suppress(OSError):
                stream.shutdown(socket.SHUT_RDWR)

    def start(self) -> None:
        self.is_down = False
        self.run_automations("start")

    def converse(self, stream: socket.socket) -> None:
        protocol = ServerProtocol(state=State.OPEN, logger=logging.Logger("mock", logging.CRITICAL))
        self._sockets.append(stream)
        known: dict[str, dict | None] = {}
        subscription = None

        def send(**message: object) -> None:
            protocol.send_text(json.dumps(message).encode())

        send(type="auth_required")
        while True:
            stream.sendall(b"".join(protocol.data_to_send()))
            if protocol.state is not State.OPEN or not (data := stream.recv(65536)):
                return
            protocol.receive_data(data)
            for frame in protocol.events_received():
                if frame.opcode is not Opcode.TEXT:
                    continue
                message = json.loads(bytes(frame.data))
                if message["type"] == "auth":
                    self.logins += 1
                    send(
                        type="auth_ok" if message["access_token"] == self.token else "auth_invalid"
                    )
                    continue
                try:
                    reply = {"type": "result", "success": True, "result": self._answer(message)}
                except _Rejected as error:
                    details = {"code": error.args[0], "message": error.args[-1]}
                    reply = {"type": "result", "success": False, "error": details}
                if event := self._changes(known):
                    send(id=subscription, type="event", event=event)
                send(id=message["id"], **({"type": "pong"} if message["type"] == "ping" else reply))
                if message["type"] == "subscribe_entities":
                    subscription, known = message["id"], dict.fromkeys(message["entity_ids"])

    def _changes(self, known: dict[str, dict | None]) -> dict:
        event: dict[str, Any] = {}
        for entity, before in known.items():
            if (now := self.entities.get(entity)) == before:
                continue
            known[entity] = now
            if now is None:
                event.setdefault("r", []).append(entity)
            elif before is None:
                event.setdefault("a", {})[entity] = now
            else:
                difference = {key: value for key, value in now.items() if value != before[key]}
                event.setdefault("c", {})[entity] = {"+": difference}
        return event

    def _answer(self, message: dict) -> object:
        match message["type"]:
            case "get_states":
                items = self.entities.items()
                return [{"entity_id": e, "state": v["s"], "attributes": v["a"]} for e, v in items]
            case "energy/get_prefs":
                if self.sources is None:
                    raise _Rejected("not_found", "No prefs")
                return {"energy_sources": self.sources}
            case "recorder/statistics_during_period":
                return {k: v for k, v in self.statistics.items() if k in message["statistic_ids"]}
            case "input_number/list":
                return [{"id": key, "name": name} for key, name in self._helpers.items()]
            case "input_number/create":
                if not self.is_admin:
                    raise _Rejected("unauthorized", "Unauthorized")
                self._helpers[key := re.sub(r"\W", "_", message["name"])] = message["name"]
                self.set(
                    f"input_number.{key}", float(message["min"]), friendly_name=message["name"]
                )
            case "input_number/delete":
                del self._helpers[key := message["input_number_id"]]
                del self.entities[f"input_number.{key}"]
            case "call_service":
                self._call(message["service"], message["target"], message["service_data"])
            case kind if kind not in ("ping", "subscribe_entities"):
                raise _Rejected("unknown_command")
        return None

    def _call(self, service: str, target: dict, data: dict) -> None:
        entity = target["entity_id"]
        if entity in self.failing:
            raise _Rejected("home_assistant_error", "The inverter does not answer")
        if self.state(entity) in ("unavailable", "unknown"):
            return  # Home Assistant reports success all the same.
        value = float(data["value"]) if "value" in data else data.get("option")
        self.set(entity, service.rpartition("_")[2] if value is None else value)
        if "veilgrid" not in entity:
            self.writes.append((entity, self.state(entity)))
        self._simulate()

    def request(self, method: str, path: str, headers: dict, body: bytes) -> tuple[int, object]:
        identifier = path.removeprefix("/api/config/automation/config/")
        if identifier == path or headers["Authorization"] != f"Bearer {self.token}":
            return 404 if identifier == path else 401, {}
        entity = f"automation.{identifier}"
        if method == "DELETE":
            self.entities.pop(entity, None)
            return 200 if self.automations.pop(entity, None) else 400, {}
        if self.loads_automations:
            self.automations[entity] = json.loads(body)
            self.set(entity, "on", id=identifier)
        return 200, {"result": "ok"}

    def run_automations(self, trigger: str = "tick") -> None:
        for entity, automation in self.automations.items():
            assert trigger in [one["id"] for one in automation["triggers"]]
            attributes = SimpleNamespace(last_triggered=self._triggered_s.get(entity))
            variables = {"this": SimpleNamespace(attributes=attributes), "trigger": {"id": trigger}}
            if self.state(entity) == "on" and self._hold(automation["conditions"], variables):
                self._triggered_s[entity] = self.clock()
                self._run(automation["actions"])

    def _run(self, steps: list[dict]) -> None:
        for step in steps:
            if "if" in step and self._hold(step["if"], {}):
                self._run(step["then"])
            elif "action" in step:
                with contextlib.suppress(*[_Rejected] * step.get("continue_on_error", False)):
                    self._call(step["action"], step["target"], step["data"])

    def _hold(self, conditions: list[dict], variables: dict) -> bool:
        mock = self

        class States:
            __call__ = staticmethod(mock.state)

            def __getitem__(self, entity: str) -> object:
                return SimpleNamespace(last_changed=mock._changed_s[entity])

        def holds(condition: dict) -> bool:
            if "not" in condition:
                return not any(map(holds, condition["not"]))
            if condition["condition"] == "template":
                return (
                    Template(condition["value_template"]).render(
                        states=States(),
                        now=self.clock,
                        as_timestamp=lambda time_s, default=None: time_s or default,
                        **variables,
                    )
                    == "True"
                )
            state = self.state(condition["entity_id"])
            if condition["condition"] == "state":
                return state == condition["state"]
            return state != "unavailable" and condition["above"] < float(state) < condition["below"]

        return all(map(holds, conditions))


class EvccMock(_Mock):
    """A site with PV, a battery and one loadpoint. ``is_old`` selects the earlier form of state.

    A battery of the ``driver`` "switch" lacks the mode holdcharge, and evcc's state shows that. One
    that is driven by its "reserve" lacks it too, but the state shows the mode as set.
    """

    MODES = ("unknown", "normal", "hold", "charge", "holdcharge")
    CYCLE_S = 30.0
    """evcc passes a mode on to the battery in its next control cycle."""

    def __init__(self, clock: Clock, *, is_old: bool = False) -> None:
        super().__init__(clock)
        self.is_old, self.is_controllable, self.plans_by_soc = is_old, True, False
        self.load_w, self.pv_w, self.changes = 800.0, 0.0, list[str]()
        self.driver, self.capacities_kwh = "complete", [10]
        self.loadpoint = {"connected": False, "chargePower": 0, "chargedEnergy": 9000}
        self.loadpoint |= {"planTime": None, "planEnergy": 0, "effectivePlanTime": None}
        self.loadpoint |= {"mode": "pv", "chargerFeatureHeating": False}
        self.loadpoints = [self.loadpoint]
        self._mode, self._mode_s, self._cycle_s = "unknown", 0.0, clock()
        self._site_mode, self._device_mode, self._is_external = "unknown", "normal", False

    @property
    def mode(self) -> str:
        """The external battery mode, which expires a minute after it was last set."""
        return self._mode_at(self.clock())

    @property
    def device_mode(self) -> str:
        """The mode that the battery is really in."""
        self._run_cycles()
        return self._device_mode

    def _mode_at(self, time_s: float) -> str:
        return self._mode if time_s - self._mode_s <= 60.0 else "unknown"

    def _run_cycles(self) -> None:
        while self._cycle_s + self.CYCLE_S <= self.clock():
            self._cycle_s += self.CYCLE_S
            mode = self._mode_at(self._cycle_s)
            if mode == "unknown" and not self._is_external:
                continue
            self._is_external = mode != "unknown"
            mode = mode if self._is_external else "normal"
            if mode != "holdcharge" or self.driver == "complete":
                self._site_mode = self._device_mode = mode
            elif self.driver == "reserve":
                self._site_mode = mode

    def _state(self) -> dict:
        demand_w = self.load_w - self.pv_w
        by_mode = {"charge": -5000.0, "hold": min(demand_w, 0), "holdcharge": max(demand_w, 0)}
        battery_w = by_mode.get(self._device_mode, demand_w)
        capacities = self.capacities_kwh
        totals = {"power": battery_w, "soc": 50}
        totals["capacity"] = sum(capacities) if all(capacities) else len(capacities)
        device = {"power": battery_w / len(capacities), "soc": 50}
        device["controllable"] = self.is_controllable
        devices = [device | ({"capacity": kwh} if kwh else {}) for kwh in capacities]
        state = {"pvPower": self.pv_w, "pv": [{"power": self.pv_w}], "gridConfigured": True}
        state |= {"loadpoints": self.loadpoints, "batteryMode": self._site_mode}
        if self.is_old:
            state |= {f"battery{key.title()}": value for key, value in totals.items()}
            return state | {"gridPower": demand_w - battery_w, "battery": devices}
        grid = {"power": demand_w - battery_w}
        return state | {"grid": grid, "battery": totals | {"devices": devices}}

    def request(self, method: str, path: str, _headers: dict, _body: bytes) -> tuple[int, object]:
        self.changes += [f"{method} {path}"] * (method != "GET")
        self._run_cycles()
        match method, path.split("/")[2:]:
            case "GET", ["state"]:
                answer: object = self._state()
            case "POST", ["batterymode", "normal" | "hold" | "charge" | "holdcharge" as mode]:
                if self.is_controllable:  # Otherwise evcc answers 200 with the unchanged mode.
                    self._mode, self._mode_s = mode, self.clock()
                answer = self.MODES.index(self.mode)
            case "DELETE", ["batterymode"]:
                self._mode, answer = "unknown", 0
            case "POST", ["loadpoints", "1", "plan", "energy", kwh, time]:
                assert re.fullmatch(r"[0-9.]+/[0-9TZ:.+-]+", f"{kwh}/{time}")
                if datetime.fromisoformat(time).timestamp() < self.clock():
                    return 400, {"error": "timestamp is in the past"}
                effective = None if self.plans_by_soc else time
                self.loadpoint |= {"planTime": time, "effectivePlanTime": effective}
                self.loadpoint["planEnergy"] = float(kwh)
                answer = {"energy": float(kwh), "time": time}
            case "DELETE", ["loadpoints", "1", "plan", "energy"]:
                self.loadpoint |= {"planTime": None, "effectivePlanTime": None, "planEnergy": 0}
                answer = {}
            case _:
                return 404, {}
        return 200, {"result": answer} if self.is_old else answer
