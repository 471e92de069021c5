"""The part of a computing party that runs the tasks of one attempt [sealed 4.1].

Each task is one secure computation. How the parties recover from a failed attempt is left to the
subclasses: :mod:`veilgrid.sealed.party.party` needs all parties to go on, and
:mod:`veilgrid.sealed.party.four_parties` goes on with any three of four.
"""

import copy
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from veilgrid.coordination.public.sparsity import Shape
from veilgrid.machine import (
    START,
    Decide,
    Effect,
    Event,
    NodeId,
    Persist,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from veilgrid.mpc import Aborted, Finished, Mailbox, Party
from veilgrid.mpc.inputs.client import LaterMailbox
from veilgrid.mpc.messages import Message as Inner
from veilgrid.mpc.messages import Submission
from veilgrid.mpc.preprocessing import NO_STOCK
from veilgrid.sealed.ephemeral_keys import public_key
from veilgrid.sealed.iteration.inputs import BID, OWN, bus_of, client_of, digests_that_count
from veilgrid.sealed.iteration.program import Tolerances
from veilgrid.sealed.messages import (
    Again,
    Agreement,
    Began,
    BidsCommitted,
    DayKey,
    DayKeyKept,
    DayOver,
    Notice,
    Record,
    Rejoined,
    Stopped,
)
from veilgrid.sealed.party._early_messages import Early, session_of
from veilgrid.sealed.party._finish import Ending, is_asking, part_of, told
from veilgrid.sealed.party.abort import signed
from veilgrid.sealed.party.attempts import listeners_of
from veilgrid.sealed.party.tasks import clients_of, compared, program_of, public_numbers
from veilgrid.sealed.schedule import TaskSchedule
from veilgrid.sealed.task_kinds import BIDS, DONE
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signs

_DEADLINE: Final = "deadline"
GIVEN_UP: Final = "the day ended without a result"
_INNER: Final = "inner "
_ASKS: Final = 4
"""Retransmission requests before a timeout; with fewer, a blocked party cannot tell who is late."""


class TaskRunner(ABC):
    """One computing party, over all tasks of a day.

    Parameters
    ----------
    me
        This party's name.
    agreement
        The participants and their public keys.
    schedule
        The schedule at the start of the day; a copy for this party alone.
    shapes
        The shape of every site's problem, by bus.
    limits
        The tolerances at which the iteration may stop.
    box_key
        The long-term decryption key, for sites that do not receive this party's key of the day.
    patience_ns
        The timeout. Other parties get half of it before a message is requested again, and sites
        get five quarters of it for their inputs to a task.
    records
        What this party persisted before a restart.
    """

    def __init__(
        self,
        me: NodeId,
        agreement: Agreement,
        schedule: TaskSchedule,
        shapes: tuple[Shape, ...],
        limits: Tolerances,
        *,
        box_key: Secret[bytes],
        signer: Signs,
        verify_keys: Mapping[NodeId, bytes],
        randomness: Randomness,
        patience_ns: int = 20_000_000_000,
        records: Sequence[Record] = (),
    ) -> None:
        self.me, self.agreement, self.schedule = me, agreement, schedule
        self._shapes, self._limits = shapes, limits
        self._box_key, self._signer, self._keys = box_key, signer, dict(verify_keys)
        self._randomness, self._patience_ns = randomness, patience_ns
        self._number = agreement.parties.index(me) + 1
        self._members = agreement.parties
        self._mailboxes: dict[int, Mailbox] = {}
        self._inner: Party | None = None
        self._former: Party | None = None
        self._is_running = self._is_over = self._is_back = False
        self._has_given_up = any(isinstance(one, Began) and one.is_given_up for one in records)
        self._early = Early()
        self._opening = copy.deepcopy(schedule)
        self._ending = Ending()
        self._again: Again | None = None
        self._day_key = Secret(randomness.octets(32))
        self.round_count, self._trip_count = 0, 1  # Sites wait for the keys of the day.
        # Without its key, a party that has given up can no longer read the bids in its journal.
        self._restore([record for record in records if not self._is_unreadable(record)])

    def _is_unreadable(self, record: Record) -> bool:
        return self._has_given_up and isinstance(record, BidsCommitted)

    @abstractmethod
    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""

    @abstractmethod
    def _restore(self, records: Sequence[Record]) -> None:
        """Set up the recovery state from the journal."""

    @abstractmethod
    def _on_aborted(self, aborted: Aborted) -> list[Effect]:
        """React to a task that ended without a result."""

    @abstractmethod
    def _on_last_task(self, over: DayOver, result: bytes) -> list[Effect]:
        """React to the result of the last task, of which the sites have not been told."""

    def bid_digests(self) -> dict[int, bytes]:
        """Return the digest of each committed bid that counts, by bus."""
        return digests_that_count(self._mailboxes[self.schedule.bid_task], self.schedule.absent)

    def _handle_task_event(self, event: Event) -> list[Effect]:
        match event:
            case Received(sender, DayKey(_, party) as key) if sender == party:
                return self._to_listeners(key)
            case TimerFired(name) if name == f"{_DEADLINE} {self._tag}":
                return self._run()
            case TimerFired(name) if name.startswith(_INNER):
                return self._on_timer(name.removeprefix(_INNER))
            case Received(_, Submission() as submission):
                return self._on_submission(event, submission)
            case Received(sender, message) if sender in self.agreement.parties:
                return self._on_inner(event, message)
            case _:
                return []

    # -- the key of the day ---------------------------------------------------------------------

    def _announce_key(self) -> list[Effect]:
        """Persist the key of the day, which is erased when the day ends, and announce it."""
        kept = DayKeyKept(self._day_key.reveal_to("own encrypted journal"))
        sends = [*self._to_listeners(self._own_key), *self._to_parties(self._own_key)]
        return [Persist(Began(0)), Persist(kept), *sends]

    @property
    def _own_key(self) -> DayKey:
        return DayKey(self.agreement.day, str(self.me), public_key(self._day_key))

    def _to_listeners(self, message: object) -> list[Effect]:
        return [Send(name, message) for name in sorted(listeners_of(self.agreement))]

    def _to_parties(self, message: object) -> list[Effect]:
        return [Send(name, message) for name in self.agreement.parties if name != self.me]

    # -- one task -------------------------------------------------------------------------------

    @property
    def _tag(self) -> str:
        """The name of the present task in timers."""
        return f"{self.agreement.attempt}/{self.schedule.task.number}"

    @property
    def _deadline_ns(self) -> int:
        """How long sites have for their inputs to a task.

        It is long enough for a party that lacked a message of the last task to ask for it twice,
        because the sites wait for that party. It is too short for a party that starts at once to
        take one that waits for silent.
        """
        return 5 * self._patience_ns // 4

    def _begin(self, mailbox: Mailbox | None = None) -> list[Effect]:
        """Prepare the present task, with an empty mailbox unless one is given."""
        task = self.schedule.task
        self._is_running = False
        self._mailboxes[task.number] = mailbox = mailbox or self._mailbox()
        self._former = self._inner
        program = program_of(
            self.schedule,
            self._mailboxes,
            self._shapes,
            self._limits,
            self.agreement.session,
        )
        public = public_numbers(self.schedule)
        if self._former is not None:
            program = compared(program, public, is_beside=bool(mailbox.clients))
        self._inner = Party(
            self.me,
            self._members,
            self.agreement.degree,
            program,
            signer=self._signer,
            verify_keys=self._keys,
            randomness=self._randomness,
            session=self.agreement.session(task.number),
            public=public,
            patience_ns=self._patience_ns // 2,
            patience_count=_ASKS,
            former=None if self._former is None else self._former.state.keyring,
            stock=NO_STOCK if self._former is None else self._former.stock,
        )
        effects: list[Effect] = [SetTimer(f"{_DEADLINE} {self._tag}", self._deadline_ns)]
        early = self._early.of_task(task.number)
        if not mailbox.clients:
            effects += self._run()
        for event in early:
            effects += self.handle(event)
        return effects

    def _mailbox(self, session: bytes = b"") -> Mailbox:
        """Return an empty mailbox for the present task, or for the bids of an earlier session."""
        agreement, schedule = self.agreement, self.schedule
        session = session or agreement.session(schedule.task.number)
        clients = clients_of(schedule, agreement, self._shapes)
        if schedule.task.kind != BIDS:
            names = {name: client_of(bus_of(name), BID) for name in clients}
            return LaterMailbox(self._mailboxes[schedule.bid_task], session, clients, names)
        committee = self._number, len(agreement.parties), agreement.degree
        return Mailbox(*committee, session, clients, self._day_key, self._box_key)

    def _restored_bids(self, record: BidsCommitted) -> Mailbox:
        """Return the mailbox of gate closure from the journal. The schedule is at its start."""
        mailbox = self._mailbox(record.session)
        for submission in record.submissions:
            mailbox.accept(submission)
        for name, members, seed in record.shown:
            mailbox.received[name].seeds[members] = seed
        return mailbox

    def _on_submission(self, event: Event, submission: Submission) -> list[Effect]:
        mailbox = self._mailboxes.get(self.schedule.task.number)
        if mailbox is None or submission.session != mailbox.session:
            return self._keep(event, submission.session)
        if self._is_running:
            return []
        mailbox.accept(submission)
        return self._run() if len(mailbox.received) == len(mailbox.clients) else []

    def _on_inner(self, event: Event, message: Inner) -> list[Effect]:
        session = session_of(message)
        if self._former is not None and session == self._former.session:
            # A party that is still in the last task asks for a message, or has aborted.
            sends: list[Effect] = [
                one for one in self._former.handle(event) if isinstance(one, Send)
            ]
            if self._former.state.is_aborted and self._inner is not None:
                sends += self._passed(self._inner.abort_after(self._former))
            return sends
        if self._inner is None or session != self._inner.session:
            return self._keep(event, session)
        return self._passed(self._inner.handle(event))

    def _keep(self, event: Event, session: bytes) -> list[Effect]:
        self._early.keep(event, session, self.agreement, self.schedule.task.number)
        return []

    def _run(self) -> list[Effect]:
        """Start the computation, because all inputs have arrived or their time is over."""
        if self._is_running or self._inner is None:
            return []
        self._is_running = True
        return self._passed(self._inner.handle(TimerFired(START)))

    def _on_timer(self, name: str) -> list[Effect]:
        tag, _, inner = name.partition(" ")
        if self._inner is None or tag != self._tag:
            return []
        return self._passed(self._inner.handle(TimerFired(inner)))

    def _passed(self, effects: list[Effect]) -> list[Effect]:
        """Pass the computation's effects on, with its timers under this task's name."""
        out: list[Effect] = []
        for effect in effects:
            match effect:
                case SetTimer(name, delay_ns):
                    out.append(SetTimer(f"{_INNER}{self._tag} {name}", delay_ns))
                case Decide(Finished() as finished):
                    out += self._on_finished(finished)
                case Decide(Aborted() as aborted):
                    out += self._on_aborted(aborted)
                case _:
                    out.append(effect)
        return out

    def _on_finished(self, finished: Finished) -> list[Effect]:
        agreement, task = self.agreement, self.schedule.task
        mailbox = self._mailboxes[task.number]
        self.round_count += finished.round_count
        self._trip_count += finished.round_count + (2 if mailbox.clients else 0)
        opened = dict(finished.result)
        own = opened.pop(OWN, {})
        result = msgspec.msgpack.encode(opened)
        self.schedule.advance(msgspec.msgpack.decode(result))
        self._forget()
        if self.schedule.task.kind == DONE:
            public = msgspec.msgpack.encode(self.schedule.outcome())
            over = DayOver(agreement.day, agreement.attempt, task.number + 1, public, own)
            return self._on_last_task(over, result)
        if task.kind == BIDS:
            return [committed_bids(mailbox, result), *self._on_bids(result), *self._begin()]
        return [*self._notices(agreement.attempt, task.number, result, own), *self._begin()]

    def _on_bids(self, result: bytes) -> list[Effect]:
        """Tell the sites the result of gate closure."""
        return self._notices(self.agreement.attempt, 0, result, {})

    def _notices(
        self, attempt: int, task: int, result: bytes, own: dict[int, bytes]
    ) -> list[Effect]:
        agreement = self.agreement
        return [
            Send(
                group, Notice(agreement.day, task, result, part_of(agreement, group, own), attempt)
            )
            for group in sorted(set(agreement.groups.values()))
        ]

    def _forget(self) -> None:
        """Drop the mailboxes that no later task reads."""
        kept = self.schedule.tasks_needed
        self._mailboxes = {key: box for key, box in self._mailboxes.items() if key in kept}

    # -- the end of the day ---------------------------------------------------------------------

    def _publish(self, over: DayOver, result: bytes, spare: str = "") -> list[Effect]:
        """End the day, and send the result of its last task to sites and settlement agent."""
        agent = self.agreement.agent
        paid = [] if agent is None else [told(self.agreement, agent, over)]
        notices = self._notices(over.attempt, over.task - 1, result, over.own)
        # Sites act on it, so it is persisted first: no party may then begin the day once more.
        kept, ended = self._end(over, spare)
        return [kept, *notices, *paid, ended]

    def _end(self, over: DayOver, spare: str = "") -> list[Effect]:
        """Persist how the day ended, for participants that come back later."""
        self._is_over = True
        ended = self._ending.keep(over, self.round_count, self._trip_count, spare)
        return [Persist(ended, instead_of=(DayKeyKept,)), Decide(ended)]

    def _end_without_result(self, stopped: Stopped, began: Began) -> list[Effect]:
        """Tell everybody, and erase the key of the day. A restart does not resume the day."""
        self._is_over = True
        erased = Persist(msgspec.structs.replace(began, is_given_up=True), (DayKeyKept,))
        return [*self._to_listeners(stopped), *self._to_parties(stopped), erased, Decide(stopped)]

    def _farewell(self, name: NodeId, reason: str) -> Effect:
        """Tell one process that the day goes on, or went on, without it."""
        return Send(name, self._word(reason, []))

    def _word(self, reason: str, culprits: list[str], **more: Any) -> Stopped:
        agreement, task = self.agreement, self.schedule.task.number
        plain = Stopped(agreement.day, task, reason, culprits, agreement.attempt, **more)
        return signed(plain, self._signer)

    def _resent_again(self, group: NodeId, rejoined: Rejoined) -> list[Effect]:
        """Tell a restarted process of this attempt, if it cannot have sent anything in it."""
        again = self._again
        if again is None or rejoined.attempt >= again.attempt:
            return []
        is_first_task = self.schedule.task.number == (0 if again.is_from_bids else 1)
        return [Send(group, again)] if is_first_task else []

    def _too_late(self, event: Event) -> list[Effect]:
        """Tell a participant that comes back after the end how the day ended."""
        if not isinstance(event, Received):
            return []
        if is_asking(self.agreement, event):
            if self._ending.kept is None:
                return [self._farewell(event.sender, GIVEN_UP)]
            return [told(self.agreement, event.sender, self._ending.kept.over)]
        # A party that is still in the last task cannot end without this one's messages.
        inner = self._inner
        if inner is None or session_of(event.message) != inner.session:
            return []
        return [effect for effect in inner.handle(event) if isinstance(effect, Send)]


def committed_bids(mailbox: Mailbox, result: bytes) -> Persist:
    """Return the journal entry with the bids, which a party needs after a restart."""
    submissions = [mailbox.received[name].submission for name in sorted(mailbox.received)]
    return Persist(BidsCommitted(mailbox.session, submissions, result, mailbox.shown_seeds()))
