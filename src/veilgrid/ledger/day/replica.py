"""A validator's replica for one day: it orders and publishes records and generates the beacon.

Each scheme adds its own checks on top of this. The *beacon* is the day's random value, which the
validators generate by commit and reveal. *Followers* are the processes without a replica. A *step*
is one iteration on the ledger. Handlers do no I/O and return effects (:mod:`veilgrid.machine`).
"""

import hashlib
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from veilgrid.ledger.day.application import DayApplication
from veilgrid.ledger.day.client import AGAIN, Clients, LedgerAgreement, bus_of
from veilgrid.ledger.day.messages import ClientRecord, FetchRecords
from veilgrid.ledger.day.operations import Absent, RevealBeacon, SealBeacon, seal_of
from veilgrid.ledger.day.state import Roles
from veilgrid.ledger.day.view import DayView, bulletins
from veilgrid.ledger.pbft.executor import Executor
from veilgrid.ledger.pbft.messages import (
    CaughtUp,
    Commit,
    Confirmed,
    Notary,
    Prepare,
    PrePrepare,
    Request,
    keys_of,
)
from veilgrid.ledger.pbft.replica import Replica
from veilgrid.ledger.pbft.service import Record
from veilgrid.ledger.pbft.settings import ReplicaSettings
from veilgrid.machine import (
    START,
    Decide,
    Effect,
    Event,
    NodeId,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from veilgrid.signature import Signs

_record = msgspec.msgpack.Decoder(Record).decode
_VOTES: Final = (PrePrepare, Prepare, Commit)


def build_view(day: str, records: Sequence[bytes]) -> DayView:
    """Build the view of a day from its records."""
    view = DayView(day)
    for data in records:
        view.fold(_record(data))
    return view


def application_of(agreement: LedgerAgreement) -> DayApplication:
    """Return the application that the validators of a day replicate."""
    genesis = agreement.genesis
    roles = Roles(
        agreement.operator, agreement.validators, agreement.workers, agreement.is_attested
    )
    return DayApplication(roles, Notary(genesis.digest()), keys_of(genesis.replicas))


class DayReplica:
    """A replica with its ledger client, which publishes executed records to followers.

    Parameters
    ----------
    tells_all
        Whether the replica's outcomes are passed on as effects, for checkers and exports.
    """

    def __init__(
        self,
        me: NodeId,
        agreement: LedgerAgreement,
        signer: Signs,
        records: Sequence[Any] = (),
        *,
        tells_all: bool = True,
    ) -> None:
        self.me, self.agreement, self.tells_all = me, agreement, tells_all
        genesis, timeouts = agreement.genesis, agreement.patience
        replica_records = [record for record in records if not isinstance(record, ClientRecord)]
        arguments = me, genesis, signer, application_of(agreement), replica_records
        settings = ReplicaSettings(
            batch_delay_ns=timeouts.batch_ns,
            view_timeout_ns=timeouts.view_ns,
            status_ns=timeouts.status_ns,
        )
        self.replica: Replica | Executor = (
            Executor(*arguments, timeouts.status_ns)
            if agreement.has_engine
            else Replica(*arguments, settings)
        )
        self.clients = Clients(agreement, [me], signer, records)
        self.view = DayView(agreement.day)
        self._position = 0
        self._done: set[tuple[Any, ...]] = set()
        value = signer.sign("ledger/1/beacon-value", agreement.day.encode())
        self._value = hashlib.sha256(value).digest()

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        if isinstance(event, Received) and isinstance(event.message, _VOTES):
            effects = self._step_replica(event)
            if self._position == len(self.replica.service.records):
                return (
                    effects  # Most events are of this kind, and change nothing that needs action.
                )
        else:
            effects = self._take(event)
        effects += self._follow()
        return [*effects, *self._act()]

    def _take(self, event: Event) -> list[Effect]:
        retry_timer = SetTimer(AGAIN, self.agreement.patience.again_ns)
        match event:
            case TimerFired(name) if name == START:
                return [*self._step_replica(event), *self.clients.start(), retry_timer]
            case TimerFired(name) if name == AGAIN:
                return [*self._fetch(), retry_timer]
            case TimerFired("beacon"):
                return self._miss_reveals()
            case Received(sender, FetchRecords(first)) if sender in self.agreement.followers:
                records = self.replica.service.records
                return [
                    Send(sender, announcement) for announcement in bulletins(records, max(0, first))
                ]
            case Received(sender, Request(client=client) as request) if sender == self._home(
                client
            ):
                return self._step_replica(Received(NodeId(client), request))
            case Received() | TimerFired():
                client_effects = self.clients.handle(event)
                return self._step_replica(event) if client_effects is None else client_effects
        return []

    def _fetch(self) -> list[Effect]:
        """Request missing data. The base class needs none."""
        return []

    def _home(self, client: str) -> str:
        is_site = client.startswith("site:") and bus_of(client) in self.agreement.groups
        return str(self.agreement.home(client)) if is_site else client

    def _step_replica(self, event: Event) -> list[Effect]:
        """Step the replica; replies to sites go to the processes that hold them."""
        adapted: list[Effect] = []
        for effect in self.replica.handle(event):
            match effect:
                case Send(to, message) if to.startswith("site:"):
                    adapted.append(Send(self.agreement.home(to), message))
                case Decide(Confirmed() | CaughtUp()) if not self.tells_all:
                    pass
                case _:
                    adapted.append(effect)
        return adapted

    def _follow(self) -> list[Effect]:
        """Apply newly executed records to the view and send them to followers."""
        records = self.replica.service.records
        first = self._position
        if first >= len(records):
            return []
        for data in records[first:]:
            step = self.view.iteration
            self.view.fold(_record(data))
            self._on_folded(step)
        self._position = len(records)
        return [
            Send(NodeId(name), announcement)
            for announcement in bulletins(records, first, 1)
            for name in self.agreement.followers
        ]

    def _on_folded(self, before: int) -> None:
        """React to one applied record, given the step in which it was recorded."""

    def _once(self, *key: Any) -> bool:
        """Return True on the first call with a key, and False afterwards."""
        if key in self._done:
            return False
        self._done.add(key)
        return True

    def _act(self) -> list[Effect]:
        """Perform the actions that the current view of the day calls for."""
        return self._beacon() if self.view.is_open else []

    def _beacon(self) -> list[Effect]:
        view, day, effects = self.view, self.agreement.day, list[Effect]()
        if not view.beacon and self.me not in view.seals and self._once("once", "seal"):
            commitment = seal_of(self._value, self.me, day)
            effects += self.clients.submit(self.me, SealBeacon(day, commitment))
        quorum = self.replica.configuration.quorum
        is_due = not view.is_bidding and len(view.seals) >= quorum and not view.beacon
        if is_due and self._once("once", "missing"):
            effects.append(SetTimer("beacon", self.agreement.patience.site_ns))
        if is_due and self.me in view.seals - view.reveals and self._once("once", "reveal"):
            effects += self.clients.submit(self.me, RevealBeacon(day, self._value))
        return effects

    def _miss_reveals(self) -> list[Effect]:
        """Report the validators that did not reveal their beacon value in time."""
        view, day = self.view, self.agreement.day
        silent = sorted(view.seals - view.reveals - view.given_up) if not view.beacon else []
        return (
            self.clients.submit(self.me, *(Absent(day, validator) for validator in silent))
            if silent
            else []
        )
