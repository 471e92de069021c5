"""The mutable state of a party, and the interface that its helper modules use."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from nacl.public import PrivateKey

from veilgrid.machine import Effect, NodeId
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.fields import Words
from veilgrid.mpc.messages import Aborted, Alarm, Finished, Receipt, Said
from veilgrid.mpc.prss import Keyring
from veilgrid.mpc.rounds import EMPTY, Round, Steps
from veilgrid.secret import Randomness, Secret

Program = Callable[[Engine], Steps[Any]]
"""A secure computation, written as a generator function of the engine."""

ROUNDS_KEPT: Final = 3
"""Rounds whose messages are kept for retransmission. No honest party lags by more than one."""


@dataclass(slots=True)
class PendingMessage:
    """A request for a private payload that this party forwarded on behalf of another.

    Attributes
    ----------
    round
        The round of the requested payload.
    since
        This party's count of timeouts when the request first arrived.
    is_done
        Whether the response came within two timeouts.
    until
        The count of timeouts when the first response came; -1 if none did.
    """

    round: int
    since: int
    is_done: bool = False
    until: int = -1


@dataclass(slots=True)
class RoundRecord:
    """The messages of one round, as this party received them.

    Attributes
    ----------
    said
        Each party's message, this party's included, by party number.
    fingerprints
        The fingerprint of each of these broadcasts.
    sent
        This party's own message to each other party.
    label, is_private
        The purpose of the round, and whether its messages have a private part.
    late
        The number of timeouts for which this party waited for each party.
    wanted
        By sender: the parties that asked for its message before it arrived here.
    """

    said: dict[int, Said] = field(default_factory=dict)
    fingerprints: dict[int, bytes] = field(default_factory=dict)
    sent: dict[int, Said] = field(default_factory=dict)
    label: str = ""
    is_private: bool = False
    late: Counter[int] = field(default_factory=Counter)
    wanted: dict[int, set[int]] = field(default_factory=dict)


@dataclass(slots=True, weakref_slot=True)
class PartyState:
    """Everything that changes while a party runs.

    Attributes
    ----------
    steps
        The running program; ``None`` before it starts and after it ends.
    current, to_self
        The current round without its private payloads, and the private payload for this party
        itself.
    rounds, early
        Messages of the latest rounds, and of the next one, by round number.
    head
        Hash of all broadcasts of completed rounds.
    tick
        The number of timeouts so far.
    box
        The round and the decryption key for private payloads that other parties relay.
    pending
        The requests that this party forwarded, by requester and sender.
    is_aborted
        Whether this party has sent its alarm (its abort notice), after which it sends nothing.
    failure, culprits
        The check of this party that failed, and the parties that it proved faulty.
    alarms, contradictions
        The other parties' alarms, and receipts that contradict a message in ``rounds``.
    """

    steps: Steps[Any] | None = None
    engine: Engine | None = None
    keyring: Keyring | None = None
    current: Round | None = None
    to_self: Words = field(default_factory=EMPTY.copy)
    round: int = -1
    rounds: dict[int, RoundRecord] = field(default_factory=dict)
    early: dict[int, RoundRecord] = field(default_factory=dict)
    head: bytes = b""
    octets_sent: int = 0
    retries_left: int = 0
    tick: int = 0
    box: tuple[int, Secret[PrivateKey]] | None = None
    pending: dict[tuple[int, int], PendingMessage] = field(default_factory=dict)
    is_aborted: bool = False
    failure: str = ""
    culprits: set[int] = field(default_factory=set)
    alarms: dict[int, Alarm] = field(default_factory=dict)
    contradictions: list[Receipt] = field(default_factory=list)
    is_started: bool = False
    is_over: bool = False


class PartyInterface(Protocol):
    """The interface of a party that retransmission and abort handling use."""

    me: NodeId
    parties: tuple[NodeId, ...]
    number: int
    n: int
    degree: int
    session: bytes
    randomness: Randomness
    patience_ns: int
    state: PartyState

    def sign(self, payload: bytes) -> bytes:
        """Sign a payload with this party's key."""

    def is_by(self, number: int, payload: bytes, signature: bytes) -> bool:
        """Return whether the party with this number signed the payload."""

    def on_said(self, author: int, message: Said) -> list[Effect]:
        """Handle another party's message of a round."""

    def decide(self, outcome: Finished | Aborted) -> list[Effect]:
        """End the computation with an outcome, unless it has ended already."""
