"""The write-ahead log records of replicas and clients [ledger 3.2]."""

import msgspec

from veilgrid.ledger.pbft.messages import (
    Batch,
    Checkpoint,
    Confirmation,
    Lineage,
    NewView,
    Prepared,
    PrePrepare,
    QuorumCertificate,
    Request,
    ViewChange,
)


class Accepted(msgspec.Struct, frozen=True, tag=True):
    """Written before the replica proposes or prepares this batch."""

    proposal: PrePrepare


class Locked(msgspec.Struct, frozen=True, tag=True):
    """Written before the replica sends a commit."""

    prepared: Prepared


class Committed(msgspec.Struct, frozen=True, tag=True):
    """Written before the replica reports a confirmed sequence number to its process.

    The batch is left out where an earlier record holds it.
    """

    proof: Confirmation
    batch: Batch | None


class Vouched(msgspec.Struct, frozen=True, tag=True):
    """Written before the replica sends its signed checkpoint."""

    checkpoint: Checkpoint


class Left(msgspec.Struct, frozen=True, tag=True):
    """Written before the replica sends a view change."""

    view_change: ViewChange


class EnteredView(msgspec.Struct, frozen=True, tag="Entered"):
    """Written before the replica votes in a new view."""

    new_view: NewView


class Stable(msgspec.Struct, frozen=True, tag=True):
    """A checkpoint became stable."""

    certificate: QuorumCertificate


class Installed(msgspec.Struct, frozen=True, tag=True):
    """A snapshot was downloaded and installed; ``lineage`` is its chain of certificates."""

    lineage: Lineage
    snapshot: bytes


class Ordered(msgspec.Struct, frozen=True, tag=True):
    """An external consensus engine has ordered this batch [ledger 11.4]."""

    sequence: int
    batch: Batch


class Asked(msgspec.Struct, frozen=True, tag=True):
    """Written before a client sends a request."""

    request: Request


class Answered(msgspec.Struct, frozen=True, tag=True):
    """A client has received f + 1 matching replies."""

    number: int
    results: tuple[bytes, ...]


RECORDS = (
    Accepted
    | Locked
    | Committed
    | Vouched
    | Left
    | EnteredView
    | Stable
    | Installed
    | Ordered
    | Asked
    | Answered
)
"""The record types of the write-ahead log."""
