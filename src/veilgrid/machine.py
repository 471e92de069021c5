"""The interface of every protocol participant: ``Machine.handle(event) -> effects``.

A machine is a deterministic, synchronous state machine without I/O, clock or randomness of its own.
``veilgrid.runtime`` runs it as a process (sockets, disk, real time), in memory, or in the seeded
simulator. Effects are executed in order, and a :class:`Persist` is durable before any later effect
of the same step, that is the same call of ``handle``. A broadcast is a list of :class:`Send`
effects.
"""

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, NewType, Protocol

NodeId = NewType("NodeId", str)
"""Name of a process or of a protocol participant, unique in a deployment."""


START = "start"
"""Name of the timer that the runtime fires when a machine begins, and again after a restart."""


@dataclass(frozen=True, slots=True)
class Received:
    """A message arrived. Its sender is authenticated by the runtime; its content is untrusted."""

    sender: NodeId
    message: Any


@dataclass(frozen=True, slots=True)
class TimerFired:
    """A timer has expired."""

    name: str


@dataclass(frozen=True, slots=True)
class Computed:
    """A job that was started with :class:`Compute` has finished."""

    job: Hashable
    value: Any


Event = Received | TimerFired | Computed


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message to one peer. It may be lost, delayed, duplicated or reordered."""

    to: NodeId
    message: Any


@dataclass(frozen=True, slots=True)
class Persist:
    """Make a record durable before any later effect of the same step.

    Attributes
    ----------
    replaces
        Types of earlier records to erase at the same time, such as secrets that are no longer
        needed.
    """

    record: Any
    replaces: tuple[type, ...] = ()


@dataclass(frozen=True, slots=True)
class SetTimer:
    """Schedule a :class:`TimerFired` event, replacing any earlier timer of the same name."""

    name: str
    delay_ns: int


@dataclass(frozen=True, slots=True)
class Compute:
    """Run a pure top-level function in the background; :class:`Computed` delivers its result."""

    job: Hashable
    kernel: Callable[..., Any]
    arguments: tuple[Any, ...] = field(default=())


@dataclass(frozen=True, slots=True)
class Decide:
    """Report an outcome of the protocol to the caller."""

    outcome: Any


Effect = Send | Persist | SetTimer | Compute | Decide


class Machine(Protocol):
    """A participant of a protocol."""

    def handle(self, event: Event) -> list[Effect]:
        """Handle one event. No message from a peer may cause an exception."""
        ...
