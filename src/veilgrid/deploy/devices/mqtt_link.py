"""The link between a plan and devices: set-points go out by MQTT, reports come in."""

import contextlib
import queue
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Any, Final

from veilgrid.deploy.devices.agent import DeviceAgent
from veilgrid.deploy.devices.mqtt_topics import (
    Message,
    Schedule,
    announced,
    planned_day,
    setpoints,
    withdrawn,
)
from veilgrid.deploy.mqtt import Broker, client_of
from veilgrid.errors import TransportError

WAIT_S: Final = 15.0
"""So long is a broker waited for before it is said to be missing."""


class DeviceLink:
    """Publishes schedules, keeps set-points up to date and takes reports in."""

    def __init__(self, broker: Broker, agent: DeviceAgent) -> None:
        self._broker, self._agent = broker, agent
        self._heard: queue.SimpleQueue[tuple[str, bytes]] = queue.SimpleQueue()
        self._joined: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._client = self._made()

    def _made(self) -> Any:
        broker = self._broker
        client = client_of(broker)
        client.will_set(f"{broker.prefix}/status", "offline", qos=1, retain=True)
        client.on_connect = self._on_connect
        client.on_message = lambda _client, _data, one: self._heard.put(
            (one.topic, bytes(one.payload))
        )
        return client

    def _on_connect(self, client: Any, _data: Any, _flags: Any, reason: Any, _more: Any) -> None:
        if reason.is_failure:
            self._joined.put(str(reason))
            return
        prefix = self._broker.prefix
        client.subscribe([(f"{prefix}/+/energy/set", 1), (f"{prefix}/+/forecast/set", 1)])
        self._joined.put("")

    def _publish(self, *messages: Message) -> None:
        for topic, payload in messages:
            self._client.publish(topic, payload, qos=1, retain=True)

    def _publish_all(self, devices: Sequence[Schedule], now: datetime) -> None:
        prefix, discovery = self._broker.prefix, self._broker.discovery
        for one in devices:
            self._publish(*announced(one, prefix, discovery), planned_day(one, prefix))
            self._publish(*(list(setpoints(one, now, prefix)) or withdrawn(one, prefix)))
        self._publish(Message(f"{prefix}/status", "online"))

    def run(self, until: Callable[[], bool]) -> None:
        """Serve until ``until`` says so; a broker that goes away is connected to again.

        Raises
        ------
        TransportError
            The broker cannot be reached, or refuses.
        """
        where = self._broker.address
        try:
            self._client.connect(self._broker.host, self._broker.port, keepalive=30)
        except OSError as error:
            raise TransportError(f"no broker answers at {where}: {error}") from error
        self._client.loop_start()
        try:
            refused = self._joined.get(timeout=WAIT_S)
            if refused:
                raise TransportError(f"the broker at {where} refuses: {refused}")
            count = len(self._agent.schedules())
            self._agent.tell(f"{count} devices have their schedule at {where}")
            self._serve(until)
        except queue.Empty:
            raise TransportError(f"{where} answers, but not as an MQTT broker") from None
        finally:
            offline = f"{self._broker.prefix}/status"
            self._client.publish(offline, "offline", qos=1, retain=True)
            self._client.disconnect()
            self._client.loop_stop()

    def _serve(self, until: Callable[[], bool]) -> None:
        published = None
        while not until():
            while not self._joined.empty():
                if refused := self._joined.get():
                    self._agent.tell(f"the broker at {self._broker.address} refuses: {refused}")
                published = None  # The broker may have been started anew.
            now, devices = datetime.now(UTC), self._agent.schedules()
            present = devices, [schedule.interval(now) for schedule in devices]
            if present != published:
                self._publish_all(devices, now)
                published = present
            with contextlib.suppress(queue.Empty):
                self._take(*self._heard.get(timeout=0.2))

    def _take(self, topic: str, payload: bytes) -> None:
        prefix = self._broker.prefix
        label, problem = self._agent.take(topic.removeprefix(prefix), payload)
        self._publish(Message(f"{prefix}/{label}/taken", problem or "yes"))
