"""The replicated service: the application, the client table, the records and their digests.

Everything here is a function of the sequence of batches, so it is equal on all honest replicas
after the same sequence [ledger 5].
"""

from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from veilgrid.errors import invariant
from veilgrid.ledger.pbft.merkle import MerkleTree
from veilgrid.ledger.pbft.messages import (
    CLIENT_WINDOW,
    Batch,
    Configuration,
    Request,
    Summary,
    batch_digest,
    digest_of,
    encode,
)

SYSTEM: Final = b"\x00veilgrid "
"""The prefix of operations on the ledger itself, which the application never sees."""
CHECKPOINT_OPERATION: Final = SYSTEM + b"checkpoint"
_CONFIGURE: Final = SYSTEM + b"configure "
DONE: Final = encode("done")


class Context(NamedTuple):
    """The sender of an operation and its position in the ledger.

    Attributes
    ----------
    client
        The client that signed the operation.
    sequence, position
        The sequence number of its batch, and the position of its record.
    head : 32 bytes
        The chained digest of all earlier batches, which does not depend on this batch.
    """

    client: str
    sequence: int
    position: int
    head: bytes


class Application(Protocol):
    """A deterministic state machine over immutable states; integers only [ledger 9]."""

    def genesis(self) -> Any:
        """Return the first state."""
        ...

    def apply(self, state: Any, context: Context, operation: bytes) -> tuple[Any, bytes]:
        """Return the next state and the result; a rejection is a result. Never raises."""
        ...

    def encode(self, state: Any) -> bytes:
        """Return the canonical bytes of a state."""
        ...

    def decode(self, data: bytes) -> Any:
        """Return the state; raises ``msgspec.DecodeError`` on anything else."""
        ...


class ClientEntry(msgspec.Struct, frozen=True, array_like=True):
    """A client's last executed request number and its most recent results."""

    last: int
    results: tuple[tuple[int, tuple[bytes, ...]], ...]


class Record(msgspec.Struct, frozen=True, array_like=True):
    """One executed operation: an entry of the Merkle tree [ledger 6]."""

    position: int
    sequence: int
    client: str
    number: int
    operation: bytes
    result: bytes


class Change(msgspec.Struct, frozen=True, array_like=True):
    """An approved configuration, and the sequence number at which it takes effect."""

    configuration: Configuration
    boundary: int


class Core(msgspec.Struct, frozen=True, array_like=True):
    """The part of a snapshot other than the application state and the records."""

    sequence: int
    head: bytes
    configuration: Configuration
    approvals: tuple[tuple[str, Configuration], ...]
    change: Change | None
    clients: tuple[tuple[str, ClientEntry], ...]


class Snapshot(msgspec.Struct, frozen=True, array_like=True):
    """The complete replicated state after one sequence number."""

    core: Core
    state: bytes
    records: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Moment:
    """An immutable reference to the replicated state after one sequence number."""

    state: Any
    core: Core
    record_count: int


@dataclass(slots=True)
class Service:
    """Execute batches in order.

    Attributes
    ----------
    boundary_distance
        A configuration change takes effect at the first multiple of ``interval`` that is at least
        this many sequence numbers ahead, so that no later batch can be in flight.
    """

    application: Application
    configuration: Configuration
    interval: int
    boundary_distance: int
    sequence: int = 0
    head: bytes = b""
    state: Any = None
    change: Change | None = None
    approvals: dict[str, Configuration] = field(default_factory=dict)
    clients: dict[str, ClientEntry] = field(default_factory=dict)
    records: list[bytes] = field(default_factory=list)
    tree: MerkleTree = field(default_factory=MerkleTree)

    def __post_init__(self) -> None:
        """Begin with the first state."""
        self.state = self.application.genesis()
        self.head = digest_of("head", self.configuration.digest())

    def last(self, client: str) -> int:
        """Return the number of the last request of ``client`` that was executed."""
        entry = self.clients.get(client)
        return entry.last if entry else 0

    def cached(self, client: str, number: int) -> tuple[bytes, ...] | None:
        """Return the results of an executed request, while they are cached."""
        entry = self.clients.get(client)
        return dict(entry.results).get(number) if entry else None

    def execute(self, sequence: int, batch: Batch) -> tuple[list[Request], bool]:
        """Execute one batch; return the executed requests and whether a checkpoint is due.

        A request whose number is not the next of its client changes nothing [ledger 3.3].
        """
        invariant(sequence == self.sequence + 1, "batches are executed in order")
        self.sequence = sequence
        is_checkpoint_due = sequence % self.interval == 0
        executed: list[Request] = []
        for request in batch.requests:
            if not self._is_next(request):
                continue
            results = []
            for operation in request.operations:
                is_checkpoint_due = is_checkpoint_due or operation == CHECKPOINT_OPERATION
                results.append(self._apply(request, operation))
            entry = self.clients.get(request.client)
            recent = (*(entry.results if entry else ()), (request.number, tuple(results)))
            self.clients[request.client] = ClientEntry(request.number, recent[-CLIENT_WINDOW:])
            executed.append(request)
        self.head = digest_of("head", self.head + batch_digest(batch))
        if self.change is not None and self.change.boundary == sequence:
            self.configuration = self.change.configuration
            self.change, self.approvals = None, {}
            is_checkpoint_due = True
        return executed, is_checkpoint_due

    def _is_next(self, request: Request) -> bool:
        return request.number == self.last(request.client) + 1

    def _apply(self, request: Request, operation: bytes) -> bytes:
        position = len(self.records)
        if operation.startswith(SYSTEM):
            result = self._configure(request.client, operation)
        else:
            context = Context(request.client, self.sequence, position, self.head)
            self.state, result = self.application.apply(self.state, context, operation)
        record = encode(
            Record(position, self.sequence, request.client, request.number, operation, result)
        )
        self.records.append(record)
        self.tree.append(record)
        return result

    def _configure(self, client: str, operation: bytes) -> bytes:
        """Count a replica's approval of a new configuration [ledger 8]."""
        if operation == CHECKPOINT_OPERATION:
            return DONE
        if not operation.startswith(_CONFIGURE):
            return encode("refused: unknown system operation")
        try:
            proposed = msgspec.msgpack.decode(operation[len(_CONFIGURE) :], type=Configuration)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return encode("refused: not a configuration")
        names = {member.node for member in self.configuration.replicas}
        if client not in names:
            return encode("refused: only replicas approve a configuration")
        if proposed.number != self.configuration.number + 1 or not proposed.is_sound():
            return encode("refused: not a sound next configuration")
        if self.change is not None:
            return encode("refused: a change is under way")
        self.approvals = {**self.approvals, client: proposed}
        count = sum(other == proposed for other in self.approvals.values())
        if count >= self.configuration.quorum:
            earliest = self.sequence + self.boundary_distance
            self.change = Change(proposed, -(-earliest // self.interval) * self.interval)
        return DONE

    # -- digests and snapshots -------------------------------------------------------------------

    def moment(self) -> Moment:
        """Return a reference to the current state, from which a snapshot can be made later."""
        metadata = Core(
            self.sequence,
            self.head,
            self.configuration,
            tuple(sorted(self.approvals.items(), key=lambda item: item[0])),
            self.change,
            tuple(sorted(self.clients.items(), key=lambda item: item[0])),
        )
        return Moment(self.state, metadata, len(self.records))

    def summary(self, moment: Moment) -> Summary:
        """Return the checkpoint summary of a version of the state."""
        return Summary(
            moment.core.sequence,
            moment.record_count,
            self.tree.root(moment.record_count),
            digest_of("state", self.application.encode(moment.state)),
            digest_of("core", encode(moment.core)),
            moment.core.head,
            moment.core.configuration.digest(),
        )

    def snapshot(self, moment: Moment) -> bytes:
        """Serialise a version of the complete state."""
        records = tuple(self.records[: moment.record_count])
        return encode(Snapshot(moment.core, self.application.encode(moment.state), records))

    def restored(self, data: bytes, summary: Summary) -> "Service | None":
        """Return the service that a snapshot describes; None unless it matches ``summary``."""
        try:
            snapshot = msgspec.msgpack.decode(data, type=Snapshot)
            if digest_of("state", snapshot.state) != summary.state_digest:
                return None
            state = self.application.decode(snapshot.state)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return None
        metadata = snapshot.core
        service = replace(
            self,
            configuration=metadata.configuration,
            tree=MerkleTree(snapshot.records),
            records=list(snapshot.records),
            clients=dict(metadata.clients),
            approvals=dict(metadata.approvals),
            change=metadata.change,
        )
        service.sequence, service.head, service.state = metadata.sequence, metadata.head, state
        return service if service.summary(service.moment()) == summary else None


def configure_operation(configuration: Configuration) -> bytes:
    """Return the operation by which a replica approves ``configuration``."""
    return _CONFIGURE + encode(configuration)
