"""The operations that can be submitted to a day's ledger, and their results [ledger 9].

Each operation is a tagged Struct encoded with msgpack. The signature of the enclosing request
identifies its sender. Digests are SHA-256; large data is sent and stored off the ledger.
"""

from typing import Final

import msgspec

from veilgrid.ledger.pbft.messages import DIGEST_LENGTH, Accusation, digest_of, encode

MONEY_MAX: Final = 1 << 53
"""The upper bound of an amount in micro-units, and of a residual in units of 1e-9 per unit."""
NAME_LENGTH_MAX: Final = 100
REVEAL_LENGTH: Final = 32
SITE_COUNT_MAX: Final = 10_000


class OpenDay(msgspec.Struct, frozen=True, tag=True):
    """The operator opens a day for these sites.

    Attributes
    ----------
    redundancy
        How many workers solve each task; 0 for a day without tasks.
    rigid
        Sites without flexibility, which bid and are paid but have no tasks.
    """

    day: str
    sites: tuple[str, ...]
    redundancy: int = 1
    rigid: tuple[str, ...] = ()


class Bid(msgspec.Struct, frozen=True, tag=True):
    """A site commits to a bid by its digest."""

    day: str
    digest: bytes


class CloseBids(msgspec.Struct, frozen=True, tag=True):
    """The operator ends bidding; sites without a bid are excluded."""

    day: str


class SealBeacon(msgspec.Struct, frozen=True, tag=True):
    """A validator commits to a random value."""

    day: str
    seal: bytes


class RevealBeacon(msgspec.Struct, frozen=True, tag=True):
    """A validator reveals the random value that it committed to."""

    day: str
    value: bytes


class Announce(msgspec.Struct, frozen=True, tag=True):
    """A site announces the digest of its masked problem, which assigns workers to it."""

    day: str
    iteration: int
    digest: bytes


class Solve(msgspec.Struct, frozen=True, tag=True):
    """A worker commits to the quantised solution of an announced problem."""

    day: str
    iteration: int
    site: str
    problem: bytes
    solution: bytes


class Verdict(msgspec.Struct, frozen=True, tag=True):
    """A validator votes on a solution's optimality certificate and reports the solve time."""

    day: str
    iteration: int
    site: str
    worker: str
    solution: bytes
    is_accepted: bool
    elapsed_ms: int = 0


class Late(msgspec.Struct, frozen=True, tag=True):
    """A validator reports a missing solution; ``attempt`` counts the task's assignments."""

    day: str
    iteration: int
    site: str
    worker: str
    attempt: int = 1


class Absent(msgspec.Struct, frozen=True, tag=True):
    """A validator reports a silent site, or another validator's missing beacon value."""

    day: str
    who: str


class ProposeIteration(msgspec.Struct, frozen=True, tag=True):
    """The operator proposes an iteration's result, with residuals in units of 1e-9 per unit."""

    day: str
    iteration: int
    digest: bytes
    primal_residual: int
    dual_residual: int
    is_last: bool


class ProposeSettlement(msgspec.Struct, frozen=True, tag=True):
    """The operator proposes all payments, in micro-units that sum to zero."""

    day: str
    payments: tuple[tuple[str, int], ...]


class Approve(msgspec.Struct, frozen=True, tag=True):
    """A validator votes for or against the proposal with this digest."""

    day: str
    subject: bytes
    is_accepted: bool


class Equivocation(msgspec.Struct, frozen=True, tag="Evidence"):
    """Two signed statements of one replica that contradict each other."""

    accusation: Accusation


class Admit(msgspec.Struct, frozen=True, tag=True):
    """A validator votes on a participant's attestation evidence [ledger 9.5].

    Attributes
    ----------
    who
        A site, a worker or another validator.
    evidence
        The digest of the evidence, or empty if none was presented.
    reason
        The reason for a rejection.
    """

    day: str
    who: str
    evidence: bytes
    is_accepted: bool
    reason: str = ""


class CloseDay(msgspec.Struct, frozen=True, tag=True):
    """The operator closes a settled day."""

    day: str


Operation = (
    OpenDay
    | Bid
    | CloseBids
    | SealBeacon
    | RevealBeacon
    | Announce
    | Solve
    | Verdict
    | Late
    | Absent
    | ProposeIteration
    | ProposeSettlement
    | Approve
    | Equivocation
    | Admit
    | CloseDay
)


# -- results --------------------------------------------------------------------------------------


class Done(msgspec.Struct, frozen=True, tag=True):
    """The operation was recorded."""


class Refused(msgspec.Struct, frozen=True, tag=True):
    """The operation was rejected for the given reason and changed nothing."""

    reason: str


class Counted(msgspec.Struct, frozen=True, tag=True):
    """A vote was counted; the result gives the progress towards the quorum."""

    count: int
    needed: int


class Assigned(msgspec.Struct, frozen=True, tag=True):
    """The workers assigned to a task, or none if no eligible worker is left."""

    site: str
    workers: tuple[str, ...]


class Settled(msgspec.Struct, frozen=True, tag=True):
    """A vote completed a quorum, which decides the question."""

    what: str
    subject: str
    is_accepted: bool
    workers: tuple[str, ...] = ()


class Fixed(msgspec.Struct, frozen=True, tag=True):
    """The beacon of the day is fixed."""

    beacon: bytes


Result = Done | Refused | Counted | Assigned | Settled | Fixed

_operations = msgspec.msgpack.Decoder(Operation)
_results = msgspec.msgpack.Decoder(Result)


def decode_operation(data: bytes) -> Operation | None:
    """Decode an operation; return None if the bytes are malformed."""
    try:
        operation: Operation = _operations.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
    return operation


def decode_result(data: bytes) -> Result:
    """Decode the result of an operation."""
    result: Result = _results.decode(data)
    return result


def seal_of(value: bytes, validator: str, day: str) -> bytes:
    """Return the commitment to a random value."""
    return digest_of("seal", encode((day, validator, value)))


def subject_of(proposal: ProposeIteration | ProposeSettlement) -> bytes:
    """Return the digest by which validators approve a proposal."""
    return digest_of("proposal", encode(proposal))


def is_digest(data: bytes) -> bool:
    """Return whether this has the length of a digest."""
    return len(data) == DIGEST_LENGTH


def residual_of(value: float) -> int:
    """Return a residual in units of 1e-9 per unit, as records store it."""
    return int(min(max(value, 0.0) * 1e9, float(MONEY_MAX)))
