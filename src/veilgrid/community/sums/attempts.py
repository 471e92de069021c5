"""The attempts of one party at one slot.

With 2t + 2 parties, one is on standby in each attempt. The attempt's number, which follows from the
clock, says which one. No message can therefore change who computes.
"""

import copy
import hashlib
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, replace
from typing import Any, Final

import msgspec

from veilgrid.community.state import StateError, StateStore
from veilgrid.community.status import ServiceStatus
from veilgrid.community.sums.locks import acquire_lock
from veilgrid.community.sums.messages import AttemptMessage, Slot, SlotResult
from veilgrid.community.sums.schedule import Schedule, SlotTerms
from veilgrid.control.secure_signal import SignalQuery
from veilgrid.disclosures import OPENED_BY
from veilgrid.errors import RunAborted
from veilgrid.machine import START, Decide, Effect, Event, NodeId, Send, SetTimer, TimerFired
from veilgrid.mpc import Engine, EnrolledClient, Finished, Mailbox, MpcCoroutine, Party
from veilgrid.mpc.guard import Guard
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import SupportsSigning

TIMER_PREFIX: Final = "attempt "


@dataclass(frozen=True, kw_only=True)
class PartyContext:
    """A party's identity, and what its driver supplies."""

    me: NodeId
    operator: NodeId
    schedule: Schedule
    signer: SupportsSigning
    decryption_key: Secret[bytes]
    state: StateStore
    clock: Callable[[], float]
    randomness: Randomness
    status: ServiceStatus

    def mailbox(
        self, slot: Slot, clients: Mapping[str, EnrolledClient], kind: type[Mailbox] = Mailbox
    ) -> Mailbox:
        """Return an empty mailbox for inputs that are shared among all parties."""
        schedule = self.schedule
        number, count = schedule.parties.index(self.me) + 1, len(schedule.parties)
        session = schedule.session(slot)
        return kind(number, count, schedule.degree, session, clients, self.decryption_key)

    def lock(self, slot: Slot, inputs: bytes | None, end_s: float) -> None:
        """Lock a slot (:func:`acquire_lock`), or abort the attempt that calls this."""
        try:
            is_free = acquire_lock(self.state, slot, inputs, self.clock(), end_s)
        except StateError as error:
            self.status.set_failure("sums", str(error))
            raise RunAborted(str(error)) from None
        self.status.set_failure("sums", "")
        if not is_free:
            raise RunAborted("the slot has been used for another computation")

    def report(self, result: SlotResult) -> list[Effect]:
        """Tell the operator and the other parties how a slot has ended, without its values."""
        notice = msgspec.structs.replace(result, values=())
        others = [Send(node, notice) for node in self.schedule.parties if node != self.me]
        return [Send(self.operator, msgspec.structs.replace(notice, sample=None)), *others]


def snapshot(mailbox: Mailbox, members: tuple[int, ...]) -> Mailbox:
    """Return a copy of a mailbox for the parties of one attempt, which may change it."""
    other = copy.copy(mailbox)
    other.computing_parties = members
    other.received = {
        name: replace(checked, seeds=dict(checked.seeds))
        for name, checked in mailbox.received.items()
    }
    return other


class Attempts:
    """Runs the attempts of a slot side by side.

    Parameters
    ----------
    public
        The slot's public parameters, which the parties compare before they compute.
    program
        The computation, given the engine and the numbers of the attempt's parties.
    on_finished
        Receives the program's result.
    terms
        The slot's group. Its aggregates are opened only if the quorum of inputs counts.

    Attributes
    ----------
    finished
        The attempts that have given this party a result.
    """

    def __init__(
        self,
        context: PartyContext,
        slot: Slot,
        public: object,
        timeout_s: float,
        program: Callable[[Engine, tuple[int, ...]], MpcCoroutine[Any]],
        on_finished: Callable[[Any], list[Effect]],
        terms: SlotTerms | SignalQuery,
    ) -> None:
        self._terms = terms
        self._context, self._slot, self._timeout_s = context, slot, timeout_s
        self._public = msgspec.msgpack.encode(public, order="sorted")
        self._program, self._on_finished = program, on_finished
        self._session = context.schedule.session(slot)
        self._parties: dict[int, Party] = {}
        self.finished: set[int] = set()

    def members(self, attempt: int) -> tuple[int, ...]:
        """Return the numbers of the parties that take part in an attempt."""
        schedule = self._context.schedule
        count = len(schedule.parties)
        standby = attempt % count + 1 if count > schedule.computing_count else 0
        return tuple(number for number in range(1, count + 1) if number != standby)

    def running(self) -> list[int]:
        """Return the unfinished attempts in which all parties have been heard from."""
        states = ((attempt, party.state) for attempt, party in self._parties.items())
        return [attempt for attempt, state in states if state.round > 0 and not state.is_over]

    def has_keys(self, attempt: int) -> bool:
        """Return whether all parties of an attempt have been heard from, however it has ended."""
        return attempt in self._parties and self._parties[attempt].state.round > 0

    def caller_count(self, attempt: int) -> int:
        """Return how many other parties wait for this one to begin an attempt."""
        party = self._parties.get(attempt)
        first_round = None if party is None else party.state.early.get(0)
        return 0 if first_round is None else len(first_round.messages)

    def start(self, attempt: int) -> list[Effect]:
        """Begin an attempt, unless this party is on standby or has begun it already."""
        return self.handle(attempt, TimerFired(START))

    def handle(self, attempt: int, event: Event) -> list[Effect]:
        """Pass an event to an attempt. Messages that arrive before it begins are kept."""
        party = self._parties.get(attempt) or self._create(attempt)
        effects: list[Effect] = []
        for effect in [] if party is None else party.handle(event):
            match effect:
                case Send(to, message):
                    effects.append(Send(to, AttemptMessage(self._slot, attempt, message)))
                case SetTimer(name, delay_ns):
                    label = msgspec.json.encode((self._slot, attempt, name)).decode()
                    effects.append(SetTimer(TIMER_PREFIX + label, delay_ns))
                case Decide(Finished() as outcome):
                    self.finished.add(attempt)
                    effects += self._on_finished(outcome.result)
        return effects

    def is_known(self, attempt: int) -> bool:
        """Return whether an attempt has begun or has received a message."""
        return attempt in self._parties

    def forget_before(self, attempt: int) -> None:
        """Forget the earlier attempts that are not running."""
        running = self.running()
        self._parties = {
            number: party
            for number, party in self._parties.items()
            if number >= attempt or number in running
        }

    def _create(self, attempt: int) -> Party | None:
        context, schedule, members = self._context, self._context.schedule, self.members(attempt)
        names = tuple(schedule.parties[number - 1] for number in members)
        if context.me not in names:
            return None
        self._parties[attempt] = party = Party(
            context.me,
            names,
            schedule.degree,
            lambda mpc: self._program(mpc, members),
            signer=context.signer,
            verify_keys=schedule.party_keys,
            randomness=context.randomness,
            session=hashlib.sha256(self._session + b"%d" % attempt).digest()[:16],
            public=self._public,
            timeout_ns=round(self._timeout_s * 1e9),
            guard=Guard(OPENED_BY[self._slot.kind], self._has_quorum),
        )
        return party

    def _has_quorum(self, group: Set[str]) -> bool:
        return sum(client in group for client in self._terms.independent) >= self._terms.needed


def parse_timer(name: str) -> tuple[Slot, int, TimerFired]:
    """Return the slot, the attempt and the event of a timer that an attempt has set."""
    label = name.removeprefix(TIMER_PREFIX)
    slot, attempt, timer = msgspec.json.decode(label, type=tuple[Slot, int, str])
    return slot, attempt, TimerFired(timer)
