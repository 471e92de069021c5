"""What changes while a party runs, and what the parts of its machine see of it."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

from nacl.public import PrivateKey

from veilgrid.machine import Effect, NodeId
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.fields import Words
from veilgrid.mpc.messages import (
    Aborted,
    DisputeEvidence,
    DisputeFinding,
    Finished,
    Relay,
    Said,
    SealingAccusation,
)
from veilgrid.mpc.preprocessing import NO_STOCK, Stock
from veilgrid.mpc.prss import Keyring
from veilgrid.mpc.rounds import EMPTY, Incoming, Round, Steps
from veilgrid.secret import Randomness, Secret

Program = Callable[[Engine], Steps[Any]]
"""What is computed: a function of the engine."""


@dataclass(frozen=True, slots=True)
class NextStage:
    """What a program returns that goes on with another, which has nothing of it but public numbers.

    No dispute reaches back beyond it, so what was said before need not be kept [mpc 8.5]. The last
    thing that the program does is to open: :func:`veilgrid.mpc.inputs.private_output.handed_over`.
    """

    program: Program


@dataclass(slots=True)
class PendingMessage:
    """Words of one party that another asked to be fetched.

    Attributes
    ----------
    round
        Of the words.
    since
        Own count of patience when it was first asked.
    is_done
        Whether an answer came before the next but one count.
    until
        Own count when the first answer came; -1 if none did.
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
        What each party said, own included, by 1-based number.
    digests
        Of their shared words.
    incoming
        The same as words, once complete.
    late
        How many counts of patience this party waited for whom.
    wanted
        By whose words: who asked for them before they were here.
    """

    said: dict[int, Said] = field(default_factory=dict)
    digests: dict[int, bytes] = field(default_factory=dict)
    incoming: list[Incoming] | None = None
    late: Counter[int] = field(default_factory=Counter)
    wanted: dict[int, set[int]] = field(default_factory=dict)


@dataclass(slots=True, weakref_slot=True)
class PartyState:
    """What changes while a party runs.

    Attributes
    ----------
    stage, first, stock
        The program that runs, its first round, and the stock that it began with.
    current, to_self
        The present round without its private words, and those of them that are for this party.
    kept_from
        Of earlier rounds only digests and signatures are left.
    """

    steps: Steps[Any] | None = None
    engine: Engine | None = None
    keyring: Keyring | None = None
    stage: Program | None = None
    first: int = -1
    stock: Stock = NO_STOCK
    kept_from: int = 0
    heads: list[bytes] = field(default_factory=list)
    current: Round | None = None
    to_self: Words = field(default_factory=EMPTY.copy)
    round: int = -1
    rounds: list[RoundRecord] = field(default_factory=list)
    early: dict[int, RoundRecord] = field(default_factory=dict)
    last_digest: bytes = b""
    outbox: dict[int, dict[int, Said]] = field(default_factory=dict)
    spoken: list[Round] = field(default_factory=list)
    head: bytes = b""
    octets_sent: int = 0
    patience_left: int = 0
    tick: int = 0
    box: tuple[int, Secret[PrivateKey]] | None = None
    pending: dict[tuple[int, int], PendingMessage] = field(default_factory=dict)
    accusations: list[SealingAccusation] = field(default_factory=list)
    failure: tuple[str, tuple[int, ...]] | None = None
    failed_at: int = -1
    alarms: dict[int, tuple[int, bytes]] = field(default_factory=dict)
    shown: list[Relay] = field(default_factory=list)
    evidence: dict[int, DisputeEvidence] = field(default_factory=dict)
    findings: dict[int, dict[int, DisputeFinding]] = field(default_factory=dict)
    doubles: set[int] = field(default_factory=set)
    lacking: set[int] = field(default_factory=set)
    contradicted: tuple[int, set[int]] | None = None
    sighted: set[int] | None = None
    failing: int | None = None
    is_disputing: bool = False
    is_started: bool = False
    is_over: bool = False


class Side(Protocol):
    """One party's side of a computation, as asking, relaying and disputes need it."""

    me: NodeId
    parties: tuple[NodeId, ...]
    number: int
    n: int
    degree: int
    session: bytes
    randomness: Randomness
    patience_ns: int
    state: PartyState

    @property
    def keyring(self) -> Keyring:
        """The keys agreed on."""

    def sign(self, payload: bytes) -> bytes:
        """Sign what this party says."""

    def is_by(self, number: int, payload: bytes, signature: bytes) -> bool:
        """Return whether a party signed this."""

    def on_said(self, author: int, said: Said) -> list[Effect]:
        """Take what somebody said."""

    def silent(self) -> tuple[int, ...]:
        """Return for whose silence this party cannot go on."""

    def accuse(self, accusation: SealingAccusation) -> list[Effect]:
        """End the computation because somebody sealed what it did not sign."""

    def decide(self, outcome: Finished | Aborted) -> list[Effect]:
        """End, once."""
