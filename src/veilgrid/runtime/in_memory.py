"""Machines in this process: one queue, no sockets, nobody fails [runtime 7]."""

import heapq
import time
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from veilgrid.errors import RunAborted
from veilgrid.machine import (
    START,
    Compute,
    Computed,
    Decide,
    Effect,
    Event,
    Machine,
    NodeId,
    Persist,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from veilgrid.runtime.wire import HEADER_LENGTH, Codec


class InMemory:
    """All machines and one queue; time moves only when nothing else is left to do.

    Parameters
    ----------
    machines
        All participants; a message to anybody else is lost.
    codecs
        By machine. Messages are then encoded and decoded as between processes, and counted with
        their headers; without, the receiver gets the sender's object.
    watch
        Called after each event.
    keep
        Called with each record, before any later effect. Without it nothing outlives this process.

    Attributes
    ----------
    outcomes, seconds
        By machine: all outcomes, and when the last one came.
    sent, received, frames
        By machine: octets, and messages sent.
    """

    def __init__(
        self,
        machines: Mapping[NodeId, Machine],
        codecs: Mapping[NodeId, Codec] | None = None,
        *,
        watch: Callable[[], None] | None = None,
        keep: Callable[[NodeId, Any], None] | None = None,
    ) -> None:
        self._machines, self._codecs = machines, codecs or {}
        self._watch, self._keep = watch, keep
        self.outcomes: dict[NodeId, list[Any]] = {node: [] for node in machines}
        self.seconds = dict.fromkeys(machines, 0.0)
        self.sent = dict.fromkeys(machines, 0)
        self.received = dict.fromkeys(machines, 0)
        self.frames = dict.fromkeys(machines, 0)
        self._queue: deque[tuple[NodeId, Event]] = deque(
            (node, TimerFired(START)) for node in machines
        )
        self._timers: list[tuple[int, int, NodeId, str]] = []
        self._current: dict[tuple[NodeId, str], int] = {}
        self._number = 0
        self._now_ns = 0
        self._began = time.perf_counter()

    def tell(self, node: NodeId, message: Any) -> None:
        """Hand a machine a message from its owner, under its own name, for the next ``run``."""
        self._queue.append((node, Received(node, message)))

    def run(self, is_open: Callable[[], bool] = lambda: False, step_max: int = 10**9) -> None:
        """Step until nothing is left to do; timers fire only while ``is_open`` says so.

        Raises
        ------
        RunAborted
            After ``step_max`` events.
        """
        for _ in range(step_max):
            if not self._queue and (not is_open() or not self._fire()):
                return
            node, event = self._queue.popleft()
            for effect in self._machines[node].handle(event):
                self._carry_out(node, effect)
            if self._watch is not None:
                self._watch()
        raise RunAborted(f"no end after {step_max} steps")

    def _fire(self) -> bool:
        while self._timers:
            due, number, node, name = heapq.heappop(self._timers)
            if self._current.get((node, name)) == number:
                del self._current[node, name]
                self._now_ns = due
                self._queue.append((node, TimerFired(name)))
                return True
        return False

    def _carry_out(self, node: NodeId, effect: Effect) -> None:
        match effect:
            case Send(to, message):
                if to in self._machines:
                    self._queue.append((to, Received(node, self._passed(node, to, message))))
            case SetTimer(name, delay_ns):
                self._number += 1
                self._current[node, name] = self._number
                heapq.heappush(self._timers, (self._now_ns + delay_ns, self._number, node, name))
            case Compute(job, kernel, arguments):
                self._queue.append((node, Computed(job, kernel(*arguments))))
            case Decide(outcome):
                self.outcomes[node].append(outcome)
                self.seconds[node] = time.perf_counter() - self._began
            case Persist(record):
                if self._keep is not None:
                    self._keep(node, record)

    def _passed(self, node: NodeId, to: NodeId, message: Any) -> Any:
        codec = self._codecs.get(node)
        if codec is None:
            octets = len(msgspec.msgpack.encode(message))
        else:
            body = codec.encode(message)
            octets, message = len(body) + HEADER_LENGTH, self._codecs[to].decode(body)
        self.sent[node] += octets
        self.received[to] += octets
        self.frames[node] += 1
        return message
