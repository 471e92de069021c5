"""Follow a day's ledger: accept records that f + 1 validators report, and build a view of them.

A *step* is one iteration on the ledger. A *task* is a site's problem in one step, which a worker
solves. The *beacon* is the day's random value, which validators generate by commit and reveal.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from veilgrid.ledger.day.messages import Bulletin
from veilgrid.ledger.day.operations import (
    Absent,
    Admit,
    Announce,
    Approve,
    Assigned,
    Bid,
    CloseBids,
    CloseDay,
    Done,
    Fixed,
    Late,
    OpenDay,
    ProposeIteration,
    ProposeSettlement,
    Refused,
    Result,
    RevealBeacon,
    SealBeacon,
    Settled,
    Solve,
    Verdict,
    decode_operation,
    decode_result,
    subject_of,
)
from veilgrid.ledger.pbft.service import Record

AHEAD_MAX: Final = 20_000
"""The limit of records that are buffered beyond the first one without agreement."""
PART_MAX: Final = 512
"""The limit of records in one announcement."""

_record = msgspec.msgpack.Decoder(Record).decode


class Follower:
    """Accept a record once f + 1 validators report it at the same position."""

    def __init__(self, validators: Iterable[str]) -> None:
        self._validators = frozenset(validators)
        self._needed = (len(self._validators) - 1) // 3 + 1
        self.position = 0
        self._said: dict[int, dict[str, bytes]] = {}

    def take(self, sender: str, bulletin: Bulletin) -> list[Record]:
        """Count one validator's announcement and return the newly accepted records, in order."""
        if sender not in self._validators or len(bulletin.records) > PART_MAX:
            return []
        for position, data in enumerate(bulletin.records, bulletin.first):
            if self.position <= position < self.position + AHEAD_MAX:
                self._said.setdefault(position, {})[sender] = data
        accepted: list[Record] = []
        while (agreed := self._agreed_record(self.position)) is not None:
            del self._said[self.position]
            self.position += 1
            try:
                accepted.append(_record(agreed))
            except (msgspec.DecodeError, UnicodeDecodeError):
                continue
        return accepted

    def _agreed_record(self, position: int) -> bytes | None:
        reports = list(self._said.get(position, {}).values())
        for data in reports:
            if reports.count(data) >= self._needed:
                return data
        return None


def bulletins(records: Sequence[bytes], first: int, parts_max: int = 8) -> list[Bulletin]:
    """Split the records from a position on into announcements."""
    stop = min(len(records), first + parts_max * PART_MAX)
    return [
        Bulletin(start, tuple(records[start : min(start + PART_MAX, stop)]))
        for start in range(first, stop, PART_MAX)
    ]


@dataclass(slots=True)
class TaskView:
    """A task of the current step, as recorded on the ledger."""

    problem: bytes
    workers: tuple[str, ...]
    solutions: dict[str, bytes] = field(default_factory=dict)
    accepted: str = ""
    attempt: int = 1

    @property
    def solution(self) -> bytes:
        """The digest of the accepted solution; empty until there is one."""
        return self.solutions.get(self.accepted, b"")


@dataclass(slots=True)
class DayView:
    """The state of a day as derived from its records, identical for all followers.

    Attributes
    ----------
    iteration
        The current step, counted from 1.
    dropped
        The replaced workers in order, each with the reason.
    admitted, refused
        The participants whose attestation evidence was accepted, and those rejected with the
        reason.
    past
        Tasks of the last steps, by step.
    """

    day: str
    is_open: bool = False
    is_bidding: bool = True
    is_closed: bool = False
    sites: tuple[str, ...] = ()
    bids: dict[str, bytes] = field(default_factory=dict)
    excluded: dict[str, str] = field(default_factory=dict)
    seals: set[str] = field(default_factory=set)
    reveals: set[str] = field(default_factory=set)
    given_up: set[str] = field(default_factory=set)
    beacon: bytes = b""
    iteration: int = 1
    tasks: dict[str, TaskView] = field(default_factory=dict)
    proposal: ProposeIteration | ProposeSettlement | None = None
    last: ProposeIteration | None = None
    settlement: ProposeSettlement | None = None
    refusals: int = 0
    dropped: list[tuple[str, str]] = field(default_factory=list)
    past: dict[int, dict[str, TaskView]] = field(default_factory=dict)
    admitted: set[str] = field(default_factory=set)
    refused: dict[str, str] = field(default_factory=dict)

    @property
    def present(self) -> tuple[str, ...]:
        """Sites that are not excluded."""
        return tuple(site for site in self.sites if site not in self.excluded)

    def solution(self, step: int, site: str) -> bytes:
        """Return the digest of a recent step's accepted solution; empty if there is none."""
        tasks = self.tasks if step == self.iteration else self.past.get(step, {})
        return tasks[site].solution if site in tasks else b""

    def fold(self, record: Record) -> None:
        """Apply one record; rejected operations change nothing."""
        operation = decode_operation(record.operation)
        if operation is None or getattr(operation, "day", None) != self.day:
            return
        result = decode_result(record.result)
        if isinstance(result, Refused):
            return
        match operation:
            case OpenDay(sites=sites):
                self.is_open, self.sites = True, sites
            case Bid(digest=digest):
                self.bids[record.client] = digest
            case CloseBids():
                self.is_bidding = False
                without_bid = [site for site in self.present if site not in self.bids]
                self.excluded |= dict.fromkeys(without_bid, "no bid")
            case SealBeacon():
                self.seals.add(record.client)
            case RevealBeacon():
                self.reveals.add(record.client)
                self._on_beacon(result)
            case CloseDay():
                self.is_closed = True
            case _:
                self._fold_step(record.client, operation, result)

    def _on_beacon(self, result: Result) -> None:
        if isinstance(result, Fixed):
            self.beacon = result.beacon

    def _fold_step(self, client: str, operation: object, result: Result) -> None:
        match operation, result:
            case Announce(digest=digest), Assigned(workers=workers):
                self.tasks[client] = TaskView(digest, workers)
            case Solve(site=site, solution=solution), Done():
                self.tasks[site].solutions[client] = solution
            case ((Verdict(site=site) | Late(site=site)), Settled("solution", worker)):
                self.tasks[site].accepted = worker
            case ((Verdict(site=site) | Late(site=site)), Settled(reason, worker, _, workers)):
                task = self.tasks[site]
                task.workers = workers
                task.attempt += 1
                task.solutions.pop(worker, None)
                self.dropped.append((worker, reason))
            case Absent(who=participant), Settled("site"):
                self._exclude(participant, "absent")
            case Admit(who=participant), Settled("admission", _, True):
                self.admitted.add(participant)
            case Admit(who=participant, reason=reason), Settled("admission"):
                self.admitted.discard(participant)
                self.refused[participant] = reason
                if participant in self.sites:
                    self.bids.pop(participant, None)
                    self._exclude(participant, "evidence refused")
            case Absent(who=participant), (Settled() | Fixed()):
                self.given_up.add(participant)
                self._on_beacon(result)
            case (ProposeIteration() | ProposeSettlement()) as proposal, Done():
                self.proposal = proposal
            case Approve(), Settled():
                self._on_approval(result)

    def _exclude(self, site: str, why: str) -> None:
        self.excluded[site] = why
        self.tasks.pop(site, None)
        self.proposal = None

    def _on_approval(self, result: Settled) -> None:
        proposal, self.proposal = self.proposal, None
        if proposal is None or subject_of(proposal).hex() != result.subject:
            return
        if not result.is_accepted:
            self.refusals += 1
        elif isinstance(proposal, ProposeIteration):
            self.past = {s: t for s, t in self.past.items() if s >= self.iteration - 1}
            self.past[self.iteration] = self.tasks
            self.iteration += 1
            self.tasks = {}
            self.last = proposal if proposal.is_last else None
        else:
            self.settlement = proposal
