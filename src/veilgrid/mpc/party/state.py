"""The mutable state of an MPC party, and the interface that its helper modules use."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from nacl.public import PrivateKey

from veilgrid.machine import Effect, NodeId
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.fields import UInt64Array
from veilgrid.mpc.messages import Aborted, Alarm, Finished, Receipt, RoundMessage
from veilgrid.mpc.prss import Keyring
from veilgrid.mpc.rounds import EMPTY, MpcCoroutine, Round
from veilgrid.secret import Randomness, Secret

Program = Callable[[Engine], MpcCoroutine[Any]]
"""A secure computation, written as a generator function of the engine."""

RETAINED_ROUNDS: Final = 3
"""Rounds whose messages are kept for retransmission. No honest party lags by more than one."""


@dataclass(slots=True)
class ForwardedRequest:
    """A request for a private payload that this party forwarded on behalf of another.

    Attributes
    ----------
    round
        The round of the requested payload.
    requested_at
        This party's count of timeouts when the request first arrived.
    is_answered_in_time
        Whether the response came within two timeouts.
    answered_at
        The count of timeouts when the first response came; -1 if none did.
    """

    round: int
    requested_at: int
    is_answered_in_time: bool = False
    answered_at: int = -1


@dataclass(slots=True)
class RoundRecord:
    """The messages of one round, as this party received them.

    Attributes
    ----------
    messages
        Each party's message, this party's included, by party number.
    fingerprints
        The transcript hash and payload digest of each of these broadcasts.
    sent
        This party's own message to each other party.
    label, is_private
        The purpose of the round, and whether its messages have a private part.
    timeouts_waited
        The number of timeouts for which this party waited for each party.
    requesters
        For each sender, the parties that asked for its message before it arrived here.
    """

    messages: dict[int, RoundMessage] = field(default_factory=dict)
    fingerprints: dict[int, bytes] = field(default_factory=dict)
    sent: dict[int, RoundMessage] = field(default_factory=dict)
    label: str = ""
    is_private: bool = False
    timeouts_waited: Counter[int] = field(default_factory=Counter)
    requesters: dict[int, set[int]] = field(default_factory=dict)


@dataclass(slots=True, weakref_slot=True)
class PartyState:
    """Everything that changes while a party runs.

    Attributes
    ----------
    coroutine
        The running program; ``None`` before it starts and after it ends.
    current, to_self
        The current round without its private payloads, and the private payload for this party
        itself.
    rounds, early
        Messages of the latest rounds, and of the next one, by round number.
    transcript_hash
        Hash of all broadcasts of completed rounds.
    timeout_count
        The number of timeouts so far.
    relay_key
        The round and the decryption key for private payloads that other parties relay.
    forwarded_requests
        The requests that this party forwarded, by requester and sender.
    is_aborted
        Whether this party has sent its alarm (its abort notice), after which it sends nothing.
    failure, culprits
        The description of the check that failed at this party, and the parties that it proved
        faulty.
    alarms, contradictions
        The other parties' alarms, and signatures on broadcasts (receipts) that contradict a message
        in ``rounds``.
    """

    coroutine: MpcCoroutine[Any] | None = None
    engine: Engine | None = None
    keyring: Keyring | None = None
    current: Round | None = None
    to_self: UInt64Array = field(default_factory=EMPTY.copy)
    round: int = -1
    rounds: dict[int, RoundRecord] = field(default_factory=dict)
    early: dict[int, RoundRecord] = field(default_factory=dict)
    transcript_hash: bytes = b""
    bytes_sent: int = 0
    retries_left: int = 0
    timeout_count: int = 0
    relay_key: tuple[int, Secret[PrivateKey]] | None = None
    forwarded_requests: dict[tuple[int, int], ForwardedRequest] = field(default_factory=dict)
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
    timeout_ns: int
    state: PartyState

    def sign(self, payload: bytes) -> bytes:
        """Sign a payload with this party's key."""

    def is_signed_by(self, number: int, payload: bytes, signature: bytes) -> bool:
        """Return whether the party with this number signed the payload."""

    def on_round_message(self, author: int, message: RoundMessage) -> list[Effect]:
        """Handle another party's message of a round."""

    def decide(self, outcome: Finished | Aborted) -> list[Effect]:
        """End the computation with an outcome, unless it has ended already."""
