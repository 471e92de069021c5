"""Set-points and reports of devices over HTTP: the paths are MQTT's topics without their prefix."""

import hmac
from datetime import UTC, datetime
from typing import Final

from veilgrid.deploy.devices.agent import DeviceAgent
from veilgrid.deploy.devices.mqtt_topics import planned_day, setpoints
from veilgrid.deploy.node.health import PlainHandler
from veilgrid.errors import SetupError

_BODY_MAX: Final = 1_000_000
_REPORTS: Final = ("energy/set", "forecast/set")


def device_handler(agent: DeviceAgent, token: str) -> type[PlainHandler]:
    """Return what answers those who show the token."""

    class Handler(PlainHandler):
        def do_GET(self) -> None:  # noqa: N802 - as http.server calls it
            self._say(*(self._refusal() or _published(agent, self.path)))

        def do_POST(self) -> None:  # noqa: N802 - as http.server calls it
            length = self.headers.get("Content-Length", "")
            if not length.isdecimal() or len(length) > 9 or int(length) > _BODY_MAX:
                self._say(413, f"a report says its length, at most {_BODY_MAX} octets")
                return
            body = self.rfile.read(int(length))
            self._say(*(self._refusal() or _reported(agent, self.path, body)))

        def _refusal(self) -> tuple[int, str] | None:
            shown = self.headers.get("Authorization", "")
            if hmac.compare_digest(shown.encode(), f"Bearer {token}".encode()):
                return None
            return 401, "the token is wrong" if shown else "send Authorization: Bearer TOKEN"

        def _say(self, code: int, text: str) -> None:
            kind = "application/json" if text.startswith("{") else "text/plain; charset=utf-8"
            self.answer(code, kind, f"{text}\n".encode())

    return Handler


def _published(agent: DeviceAgent, path: str) -> tuple[int, str]:
    devices, now = agent.schedules(), datetime.now(UTC)
    for one in [one for one in devices if path.startswith(f"/{one.label}/")]:
        found = dict([planned_day(one, ""), *setpoints(one, now, "")])
        if path in found:
            return 200, found[path]
        if one.interval(now) is None:
            return 503, "no plan holds at present"
    labels = ", ".join(one.label for one in devices) or "none is planned yet"
    return 404, f"/DEVICE/power, /DEVICE/energy or /DEVICE/schedule; devices: {labels}"


def _reported(agent: DeviceAgent, path: str, body: bytes) -> tuple[int, str]:
    if path.split("/", 2)[-1] not in _REPORTS:
        return 404, "reports go to /DEVICE/energy/set and /DEVICE/forecast/set"
    try:
        _, problem = agent.take(path, body)
    except SetupError as error:
        agent.tell(str(error))
        return 503, "the report cannot be kept"
    return (422, problem) if problem else (200, "yes")
