"""A buffer for messages from parties and sites that are one step ahead [sealed 4.1]."""

from dataclasses import dataclass, field, replace
from typing import Any, Final

from veilgrid.machine import Event, NodeId, Received
from veilgrid.mpc.messages import Relay, Submission
from veilgrid.sealed.iteration.inputs import AGENT, bus_of
from veilgrid.sealed.messages import Agreement, Stopped

_EARLY_MAX: Final = 256
"""The number of messages from one party that are buffered for a task or an attempt."""


@dataclass
class Early:
    """Messages that wait for the next task or attempt.

    Each sender has its own quota. One submission is kept for each bus, from that bus's process.
    """

    _tasks: dict[int, list[Received]] = field(default_factory=dict)
    _ahead: list[Received] = field(default_factory=list)
    _taken: dict[tuple[bytes, object], int] = field(default_factory=dict)

    def keep(self, event: Event, session: bytes, agreement: Agreement, task: int) -> None:
        """Keep a message of the next task, or of the first two tasks of the next attempt."""
        if not isinstance(event, Received):
            return
        following = replace(agreement, attempt=agreement.attempt + 1)
        if session in (following.session(0), following.session(1)):
            if self._has_room(event, session, agreement):
                self._ahead.append(event)
        elif session == agreement.session(task + 1) and self._has_room(event, session, agreement):
            self._tasks.setdefault(task + 1, []).append(event)

    def _has_room(self, event: Received, session: bytes, agreement: Agreement) -> bool:
        """Count a message against its sender's quota, and return whether it fits."""
        whose, most = _room_of(event, agreement)
        taken = self._taken.get((session, whose), 0)
        if taken >= most:
            return False
        self._taken[session, whose] = taken + 1
        return True

    def keep_stop(self, author: NodeId, stopped: Stopped) -> None:
        """Keep a stop notice of the next attempt, so that nobody waits for its author."""
        known = [one.message for one in self._ahead if one.sender == author]
        if not any(isinstance(one, Stopped) for one in known):
            self._ahead.append(Received(author, stopped))

    def of_task(self, task: int) -> list[Received]:
        """Return the buffered messages of a task that begins."""
        if not self._ahead:
            self._taken.clear()
        return self._tasks.pop(task, [])

    def of_attempt(self) -> list[Received]:
        """Return the buffered messages of an attempt that begins, and drop all others."""
        ahead, self._ahead = self._ahead, []
        self._tasks.clear()
        self._taken.clear()
        return ahead


def _room_of(event: Received, agreement: Agreement) -> tuple[object, int]:
    """Return the quota that a message counts against, and its size; zero if not allowed."""
    if not isinstance(event.message, Submission):
        return event.sender, _EARLY_MAX
    try:
        bus = bus_of(event.message.client)
    except ValueError:
        return event.sender, 0
    home = agreement.agent if bus == AGENT else agreement.groups.get(bus)
    return bus, int(home == event.sender)


def session_of(message: Any) -> bytes:
    """Return the session of a party's message, or empty bytes if it has none."""
    said = message.said if isinstance(message, Relay) else message
    return getattr(said, "session", b"")
