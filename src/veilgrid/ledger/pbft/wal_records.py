"""The write-ahead log records of replicas and clients [ledger 3.2]."""

import msgspec

from veilgrid.ledger.pbft.messages import (
    Batch,
    Checkpoint,
    CommitCertificate,
    Lineage,
    NewView,
    PreparedCertificate,
    PrePrepare,
    QuorumCertificate,
    Request,
    ViewChange,
)


class ProposalAccepted(msgspec.Struct, frozen=True, tag="Accepted"):
    """Written before the replica proposes or prepares this batch."""

    proposal: PrePrepare


class BatchPrepared(msgspec.Struct, frozen=True, tag="Locked"):
    """Written before the replica sends a commit."""

    prepared: PreparedCertificate


class BatchCommitted(msgspec.Struct, frozen=True, tag="Committed"):
    """Written before the replica reports a committed batch to its host process.

    The batch is left out where an earlier record holds it.
    """

    proof: CommitCertificate
    batch: Batch | None


class CheckpointSigned(msgspec.Struct, frozen=True, tag="Vouched"):
    """Written before the replica sends its signed checkpoint."""

    checkpoint: Checkpoint


class ViewChangeSent(msgspec.Struct, frozen=True, tag="Left"):
    """Written before the replica sends a view change."""

    view_change: ViewChange


class EnteredView(msgspec.Struct, frozen=True, tag="Entered"):
    """Written before the replica votes in a new view."""

    new_view: NewView


class CheckpointStable(msgspec.Struct, frozen=True, tag="Stable"):
    """A checkpoint became stable."""

    certificate: QuorumCertificate


class SnapshotStored(msgspec.Struct, frozen=True, tag="Installed"):
    """A snapshot was downloaded and installed; ``lineage`` is its chain of certificates."""

    lineage: Lineage
    snapshot: bytes


class BatchOrdered(msgspec.Struct, frozen=True, tag="Ordered"):
    """An external consensus engine has ordered this batch [ledger 11.4]."""

    sequence: int
    batch: Batch


class RequestSent(msgspec.Struct, frozen=True, tag="Asked"):
    """Written before a client sends a request."""

    request: Request


class ResultReceived(msgspec.Struct, frozen=True, tag="Answered"):
    """A client has received f + 1 matching replies."""

    number: int
    results: tuple[bytes, ...]


RECORDS = (
    ProposalAccepted
    | BatchPrepared
    | BatchCommitted
    | CheckpointSigned
    | ViewChangeSent
    | EnteredView
    | CheckpointStable
    | SnapshotStored
    | BatchOrdered
    | RequestSent
    | ResultReceived
)
"""The record types of the write-ahead log."""
