"""The participants of a day's ledger, and the client with which they write to and follow it.

Validators run the replicas. The operator, the sites and the workers that solve the sites' problems
are clients. They are also *followers*: they accept a record once f + 1 validators report it.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from veilgrid.ledger.day.messages import Bulletin, ClientRecord, FetchRecords
from veilgrid.ledger.day.operations import Operation
from veilgrid.ledger.day.view import DayView, Follower
from veilgrid.ledger.pbft.client import TIMER, Client
from veilgrid.ledger.pbft.messages import Configuration, Executed, Member, Reply, encode
from veilgrid.ledger.pbft.service import CHECKPOINT_OPERATION
from veilgrid.machine import (
    START,
    Decide,
    Effect,
    NodeId,
    Persist,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from veilgrid.signature import Signs

SECOND_NS: Final = 1_000_000_000
AGAIN: Final = "again"
"""The name of the timer on which each participant requests missing data again."""
_GATHERED: Final = "operations"
_OPERATIONS_MAX: Final = 200


class Patience(msgspec.Struct, frozen=True):
    """Timeouts of a day, in nanoseconds.

    Attributes
    ----------
    again_ns
        The interval at which missing data is requested again.
    site_ns, worker_ns
        How long validators wait for a site to announce its problem and for a worker to solve it.
    bids_ns
        How long the operator waits for bids, and for the sites' costs at the end.
    client_ns, view_ns, status_ns
        The client's retransmission timeout, the view-change timeout, and the interval between the
        replicas' status messages.
    batch_ns
        How long clients wait for more operations, and the primary for more requests [ledger 3.5].
    """

    again_ns: int = 2 * SECOND_NS
    site_ns: int = 30 * SECOND_NS
    worker_ns: int = 8 * SECOND_NS
    bids_ns: int = 60 * SECOND_NS
    client_ns: int = 3 * SECOND_NS
    view_ns: int = 3 * SECOND_NS
    status_ns: int = SECOND_NS
    batch_ns: int = 0


class LedgerAgreement(msgspec.Struct, frozen=True):
    """The membership of a day, identical for all participants.

    Attributes
    ----------
    buses
        All sites, in bus order.
    flexible
        The indices of the sites that have flexible devices.
    groups
        The process that runs the controller of the site at each bus.
    keys
        The public signing key of each process.
    is_attested
        Whether sites and workers need accepted attestation evidence to take part.
    has_engine
        Whether CometBFT orders the requests instead of the built-in replicas [ledger 11.4].
    """

    day: str
    operator: str
    validators: tuple[str, ...]
    workers: tuple[str, ...]
    buses: tuple[str, ...]
    flexible: tuple[int, ...]
    groups: dict[str, str]
    keys: dict[str, bytes]
    patience: Patience = Patience()
    is_attested: bool = False
    has_engine: bool = False

    @property
    def genesis(self) -> Configuration:
        """The ledger's first configuration: validators, with all other participants as clients."""
        others = [self.operator, *self.workers]
        sites = [Member(client_of(bus), self.keys[self.groups[bus]]) for bus in self.buses]
        return Configuration(
            0,
            tuple(Member(name, self.keys[name]) for name in self.validators),
            (*(Member(name, self.keys[name]) for name in others), *sites),
        )

    @property
    def followers(self) -> tuple[str, ...]:
        """Processes that follow the ledger without a replica."""
        return (self.operator, *self.workers, *dict.fromkeys(self.groups.values()))

    def home(self, client: str) -> NodeId:
        """Return the process that holds a ledger client."""
        return NodeId(self.groups[bus_of(client)] if client.startswith(_SITE) else client)

    @property
    def clients(self) -> tuple[str, ...]:
        """The ledger names of all sites, in bus order."""
        return tuple(client_of(bus) for bus in self.buses)

    @property
    def members(self) -> tuple[str, ...]:
        """The ledger names of the flexible sites, in bus order."""
        return tuple(client_of(self.buses[index]) for index in self.flexible)


_SITE: Final = "site:"


def client_of(bus: str) -> str:
    """Return a site's name on the ledger."""
    return _SITE + bus


def bus_of(client: str) -> str:
    """Return the bus of a site's name on the ledger."""
    return client.removeprefix(_SITE)


class Clients:
    """The ledger clients of one process. Each has one request in flight and queues the rest."""

    def __init__(
        self,
        agreement: LedgerAgreement,
        names: Iterable[str],
        signer: Signs,
        records: Sequence[Any],
    ) -> None:
        genesis, timeouts = agreement.genesis, agreement.patience
        self._clients: dict[str, Client] = {}
        self._waiting: dict[str, list[bytes]] = {}
        self._delay_ns, self._is_gathering = timeouts.batch_ns, False
        for name in names:
            client_records = [
                r.record for r in records if isinstance(r, ClientRecord) and r.client == name
            ]
            self._clients[name] = Client(
                NodeId(name),
                genesis,
                signer,
                client_records,
                patience_ns=timeouts.client_ns,
                asks_all=agreement.has_engine,
            )
            self._waiting[name] = []

    def start(self) -> list[Effect]:
        """Resend the requests that were unanswered before a restart."""
        return [
            effect
            for name, client in self._clients.items()
            for effect in self._adapt_effects(name, client.handle(TimerFired(START)))
        ]

    def submit(self, name: str, *operations: Operation) -> list[Effect]:
        """Queue an operation of one client, to be sent with its other pending operations."""
        self._waiting[name] += [encode(operation) for operation in operations]
        if not self._delay_ns:
            return self._flush(name)
        was_batching, self._is_gathering = self._is_gathering, True
        return [] if was_batching else [SetTimer(_GATHERED, self._delay_ns)]

    def checkpoint(self, name: str) -> list[Effect]:
        """Request a certified checkpoint of the records so far."""
        self._waiting[name].append(CHECKPOINT_OPERATION)
        return self._flush(name)

    def handle(self, event: Received | TimerFired) -> list[Effect] | None:
        """Handle an event that concerns the clients; return None for any other."""
        match event:
            case TimerFired(name) if name == _GATHERED:
                self._is_gathering = False
                return [effect for client in self._clients for effect in self._flush(client)]
            case TimerFired(name) if name.startswith(TIMER + " "):
                client_name = name.removeprefix(TIMER + " ")
                if client_name not in self._clients:
                    return []
                return self._adapt_effects(
                    client_name, self._clients[client_name].handle(TimerFired(TIMER))
                )
            case Received(_, Reply(client=client_name)) if client_name in self._clients:
                effects = self._adapt_effects(client_name, self._clients[client_name].handle(event))
                return effects if self._is_gathering else [*effects, *self._flush(client_name)]
            case Received(_, Reply()):
                return []
        return None

    def _flush(self, name: str) -> list[Effect]:
        client, queued = self._clients[name], self._waiting[name]
        if not queued or client.open_count:
            return []
        batch, self._waiting[name] = queued[:_OPERATIONS_MAX], queued[_OPERATIONS_MAX:]
        return self._adapt_effects(name, client.submit(tuple(batch)))

    def _adapt_effects(self, name: str, effects: list[Effect]) -> list[Effect]:
        adapted: list[Effect] = []
        for effect in effects:
            match effect:
                case SetTimer(timer, delay_ns):
                    adapted.append(SetTimer(f"{timer} {name}", delay_ns))
                case Persist(record):
                    adapted.append(Persist(ClientRecord(name, record)))
                case Decide(Executed()):
                    pass
                case _:
                    adapted.append(effect)
        return adapted


class LedgerClient:
    """Base of participants without a replica: it submits operations and follows the records."""

    def __init__(
        self,
        me: NodeId,
        agreement: LedgerAgreement,
        names: Iterable[str],
        signer: Signs,
        records: Sequence[Any],
    ) -> None:
        self.me, self.agreement = me, agreement
        self.clients = Clients(agreement, names, signer, records)
        self.view = DayView(agreement.day)
        self._follower = Follower(agreement.validators)

    def start(self) -> list[Effect]:
        """Start, or resume after a restart."""
        return [*self.clients.start(), *self.again()]

    def again(self) -> list[Effect]:
        """Request records that may be missing, and set the timer for the next request."""
        request = FetchRecords(self._follower.position)
        return [
            *(Send(NodeId(name), request) for name in self.agreement.validators),
            SetTimer(AGAIN, self.agreement.patience.again_ns),
        ]

    def handle(self, event: Received | TimerFired) -> list[Effect] | None:
        """Handle an event that concerns clients or records; return None for any other."""
        match event:
            case Received(sender, Bulletin() as announcement):
                for record in self._follower.take(sender, announcement):
                    self.view.fold(record)
                return []
        return self.clients.handle(event)


def send_all(names: Iterable[str], message: Any) -> list[Effect]:
    """Return the effects that send one message to several receivers."""
    return [Send(NodeId(name), message) for name in names]


Keys = Mapping[str, bytes]
