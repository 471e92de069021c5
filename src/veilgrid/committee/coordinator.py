"""The committee service's coordinator, which starts rounds and forwards the sources' messages.

It sees who sends and when, and the results, but no reading: the messages that it forwards are
secret-shared and carry a MAC for each party. A
:class:`~veilgrid.mpc.session.coordinator.RoundCoordinator` runs the rounds of one interval.
Evidence against parties is carried over from one interval to the next.

A *source* is a meter or device that submits a reading, and a *round* is one execution of a query on
one reading per source. The *members* of a round are the parties that compute it, and a call starts
it. ``degree`` is the degree of the Shamir sharing, and thus the number of parties that may be
corrupt. With ``hold_s``, a reading is *held*: the parties reuse it in later rounds until it is
replaced or expires.

The coordinator is a state machine without I/O: it returns effects, of which ``Decide`` hands an
outcome to the surrounding process. A *ticket* identifies the HTTP request that waits for a
response. The response ``again`` asks a source to send in the next round, and ``figure`` carries the
signed result.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from veilgrid.committee.config import Agreed
from veilgrid.committee.dp_budget import DayBudget, present_days
from veilgrid.committee.held_readings import HeldReadings
from veilgrid.committee.messages import (
    Admitted,
    CoordinatorRecord,
    Due,
    Entry,
    Failed,
    Handed,
    Joined,
    Lapsed,
    PartyFigure,
    Published,
    Requested,
    RollCall,
    RoundClosed,
    RoundOpened,
    RoundOver,
    RoundTime,
    SourceAnswer,
)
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
from veilgrid.mpc.messages import Submission
from veilgrid.mpc.session.coordinator import (
    Called,
    CommitteeReport,
    Concluded,
    RoundCoordinator,
    RoundReport,
)
from veilgrid.mpc.session.messages import (
    Call,
    Close,
    Present,
    RoundVerdict,
    Sent,
    faults,
    has_expired,
)
from veilgrid.mpc.session.run_local import Timing
from veilgrid.signature import Signs, verify
from veilgrid.source import messages as wire
from veilgrid.source import result_page

_WINDOW: Final = "window"
ROUND_WINDOWS: Final = 2
"""Duration of a round without failures, as a multiple of its window for readings."""
_ROUNDS_KEPT: Final = 4
_TRIED: Final = -1
"""Task name for rounds of earlier intervals, whose failures do not count against this one."""


@dataclass(slots=True)
class _Round:
    """The coordinator's state of one round."""

    call: Call
    session: bytes
    time_s: int
    former: bytes
    tickets: list[int] = field(default_factory=list)
    entries: dict[int, bytes] = field(default_factory=dict)
    sent: dict[str, bytes] = field(default_factory=dict)
    found: dict[str, PartyFigure] = field(default_factory=dict)
    answer: wire.Answer | None = None
    is_open: bool = False
    is_closed: bool = False


class CommitteeCoordinator:
    """Starts a round for each interval and relays between the sources and the parties.

    Parameters
    ----------
    agreed
        The query's shared configuration.
    records
        The journal's records, oldest first.
    timing
        The parties' timeouts.
    """

    def __init__(
        self,
        me: NodeId,
        agreed: Agreed,
        *,
        signer: Signs,
        verify_keys: Mapping[NodeId, bytes],
        records: Sequence[CoordinatorRecord] = (),
        timing: Timing,
    ) -> None:
        self.me, self._agreed, self._signer = me, agreed, signer
        self._keys, self._timing = dict(verify_keys), timing
        self._caller: RoundCoordinator | None = None
        self._time_s = 0
        self._former: list[Called] = []
        self._failures: list[RoundReport] = []
        self._present: dict[int, int] = {}
        self._rounds: dict[int, _Round] = {}
        self._joined: dict[tuple[tuple[int, ...], str], Joined] = {}
        self._admitted: dict[tuple[tuple[int, ...], str], dict[int, bytes]] = {}
        self._enrolments: dict[str, wire.Enrolment] = {}
        self._held = HeldReadings(agreed.file.hold_s) if agreed.file.hold_s else None
        self._tickets: dict[tuple[tuple[int, ...], str], int] = {}
        self._budget = DayBudget(agreed.computation, records)
        self._last = b""
        for record in records:
            match record:
                case Called():
                    self._former = [record]
                case Concluded(report):
                    self._learn(report)
                case Published(_, line):
                    self._last = line
                case Joined():
                    key = record.members, record.enrolment.source
                    self._joined[key], self._enrolments[key[1]] = record, record.enrolment
                    self._admitted[key] = dict.fromkeys(record.members, b"")

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event. All branching on event kind happens here."""
        match event:
            case TimerFired(name) if name == START:
                # A party that has the keys confirms them again.
                return [
                    effect
                    for source_keys in self._joined.values()
                    for effect in self._forward_keys(source_keys)
                ]
            case TimerFired(name) if name.startswith(_WINDOW):
                return self._close(int(name.removeprefix(_WINDOW)))
            case Received(sender, Due(time_s)) if sender == self.me:
                return self._begin(time_s)
            case Received(sender, Requested(time_s)) if sender == self.me:
                return self._begin(time_s) if self._has_room(time_s) else []
            case Received(sender, Handed(ticket, wire.Joining() as joining)) if sender == self.me:
                return self._join(ticket, joining)
            case Received(sender, Handed(ticket, wire.Reading() as reading)) if sender == self.me:
                return self._take(ticket, reading)
            case Received(sender, message) if sender in self._agreed.terms.parties:
                return self._on_message(
                    self._agreed.terms.parties.index(sender) + 1, event, message
                )
            case TimerFired() if self._caller is not None:
                return self._translate_effects(self._caller.handle(event))
            case _:
                return []

    def _on_message(self, party_index: int, event: Received, message: Any) -> list[Effect]:
        match message:
            case Entry() as participation:
                return self._on_entry(party_index, participation)
            case Admitted() as reply:
                return self._on_admitted(party_index, reply)
            case PartyFigure() as signed:
                return self._on_party_result(party_index, signed)
            case Present(claimed_index, last) if claimed_index == party_index:
                self._present[party_index] = max(last, self._present.get(party_index, 0))
            case RoundVerdict():
                pass
            case _:
                return []
        return [] if self._caller is None else self._translate_effects(self._caller.handle(event))

    # -- intervals --------------------------------------------------------------------------------

    def _begin(self, time_s: int) -> list[Effect]:
        """Start the round of an interval, unless that of an earlier one is still running."""
        failure_effects: list[Effect] = []
        if self._caller is not None:
            if self._caller.call is not None:
                # If that round fails, it is repeated for this interval: its readings are fresh, and
                # the parties reject a round for a past interval.
                can_wait = self._held is not None and not self._is_behind(self._caller.call.number)
                self._time_s = time_s
                if can_wait:
                    return []
                reason = "an interval has ended while the round of an earlier one still runs"
                return [Decide(Failed(time_s, reason, is_final=False))]
            failure_effects = [Decide(Failed(self._time_s, "too few parties are available"))]
        self._time_s = time_s
        last_number = max((called.call.number for called in self._former), default=0)
        number = max(last_number + 1, self._budget.first_number(time_s))
        if not self._budget.allows(time_s, number):
            self._caller = None
            return [
                *failure_effects,
                Decide(Failed(time_s, "the privacy budget of the day is spent")),
            ]
        self._failures = [
            failure for failure in self._failures if not self._is_settled(failure, number)
        ]
        timeouts = self._timing
        self._caller = RoundCoordinator(
            self.me,
            self._agreed.terms,
            signer=self._signer,
            verify_keys=self._keys,
            records=[
                *self._former,
                *(Concluded(failure) for failure in self._failures),
                *(Present(party_index, last) for party_index, last in self._present.items()),
            ],
            resend_ns=timeouts.patience_ns,
            patience_ns=timeouts.verdicts_ns,
            first_number=lambda: self._budget.first_number(self._time_s),
        )
        return [*failure_effects, *self._translate_effects(self._caller.handle(TimerFired(START)))]

    def _has_room(self, time_s: int) -> bool:
        """Return whether a further round ends before that of the current interval is due."""
        file = self._agreed.file
        remaining_s = file.every_s - time_s % file.every_s
        return self._caller is None and remaining_s > ROUND_WINDOWS * file.window_s

    def _is_settled(self, report: RoundReport, number: int) -> bool:
        """Return whether a failed round no longer affects who computes round ``number``."""
        if self._agreed.terms.uses_triples and report.number == self._former[-1].call.number:
            return False  # The next round tries another triple.
        if report.exclusion is None:
            return True
        faulty, cheated = faults(report.exclusion)
        have_reconnected = all(self._present.get(party, -1) >= report.number for party in faulty)
        return not cheated and (have_reconnected or has_expired(report.number, number))

    def _learn(self, report: RoundReport) -> None:
        """Remember a failed round, so that the next one can avoid the parties at fault."""
        # A party can also spoil a round by not admitting sources, so that too few readings count.
        is_sabotaged = report.kind == "refused" and self._lacks_receipts(report)
        if is_sabotaged or report.kind not in ("finished", "refused"):
            self._failures.append(msgspec.structs.replace(report, task=_TRIED))

    def _lacks_receipts(self, report: RoundReport) -> bool:
        """Return whether a source is not admitted by all parties of a round."""
        parties = self._agreed.terms.parties
        members = tuple(parties.index(NodeId(name)) + 1 for name in report.members)
        return any(
            group == members and len(receipts) < len(members)
            for (group, _), receipts in self._admitted.items()
        )

    def _translate_effects(self, effects: Sequence[Effect]) -> list[Effect]:
        """Return the round coordinator's effects, plus the resulting replies and log records."""
        translated: list[Effect] = []
        for effect in effects:
            match effect:
                case Send(_, Close()):
                    continue  # The service continues with the next round.
                case Send(to, Call(number=number)) if not self._is_present(number):
                    translated.append(Send(to, RollCall(number)))
                    continue
                case Decide(CommitteeReport() as report):
                    translated += self._ended(report)
                    continue
            translated.append(effect)
            match effect:
                case Persist(Called(call) as called):
                    self._former = [called]
                    translated += self._on_called(call)
                case Persist(Concluded(round_report)):
                    self._learn(round_report)
                    translated += self._on_concluded(round_report)
        return translated

    def _is_present(self, number: int) -> bool:
        """Return whether a round is the running one, as opposed to one that a party missed."""
        call = None if self._caller is None else self._caller.call
        return call is not None and call.number == number

    def _on_called(self, call: Call) -> list[Effect]:
        mpc_parameters = self._agreed.terms
        session = mpc_parameters.session(call.number, call.members, call.degree)
        last = next(reversed(self._rounds.values()), None)
        round_ = _Round(call, session, self._time_s, last.session if last else b"")
        if self._held is not None:
            self._held.begin(session, tuple(call.members), self._time_s)
        retained = [*self._rounds.items(), (call.number, round_)]
        self._rounds = dict(retained[-_ROUNDS_KEPT:])
        round_time = RoundTime(call.number, self._time_s, self._last)
        return [Send(name, round_time) for name in mpc_parameters.parties]

    def _on_concluded(self, report: RoundReport) -> list[Effect]:
        if report.kind in ("finished", "refused"):
            return []  # The result or the reason for its absence follows.
        if self._held is not None:
            self._held.times_s.clear()  # It is unknown how far each party got.
        culprits = ", ".join(report.culprits) or "a party"
        detail = f"{culprits} has failed; the round is repeated"
        failed = Failed(self._time_s, f"round {report.number}: {detail}", is_final=False)
        return [
            Decide(failed),
            self._answer(self._rounds[report.number], wire.Answer("again", detail)),
        ]

    def _ended(self, report: CommitteeReport) -> list[Effect]:
        self._caller = None
        last = report.rounds[-1] if report.rounds else None
        if last is None or (report.stopped and last.kind != "refused"):
            return [Decide(Failed(self._time_s, report.stopped))]
        return self._begin(self._time_s) if self._is_behind(last.number) else []

    def _is_behind(self, number: int) -> bool:
        """Return whether an interval ended during a round, and held readings can still serve it."""
        return self._held is not None and self._rounds[number].time_s < self._time_s

    # -- sources ----------------------------------------------------------------------------------

    def _join(self, ticket: int, joining: wire.Joining) -> list[Effect]:
        """Forward a source's keys to the parties."""
        source, members = joining.enrolment.source, joining.members
        rejection = self._rejection_reason(joining)
        if rejection:
            return [_reply(ticket, source, "refused", rejection)]
        source_keys = msgspec.convert(joining, Joined, from_attributes=True)
        self._joined[members, source], self._enrolments[source] = source_keys, source_keys.enrolment
        self._tickets[members, source], self._admitted[members, source] = ticket, {}
        return self._forward_keys(source_keys)

    def _rejection_reason(self, joining: wire.Joining) -> str:
        config, enrolment = self._agreed, joining.enrolment
        source = enrolment.source
        if source not in config.rows:
            return f"{source} is not a source of {config.name}"
        if not self._is_invited(enrolment):
            return "its invitation is not the current one; ask for a new one"
        earlier = self._enrolments.get(source, enrolment)
        if earlier.verify_key != enrolment.verify_key and self._is_invited(earlier):
            return "somebody has used its invitation before, with other keys; ask for a new one"
        indices = range(1, len(config.terms.parties) + 1)
        if not joining.members or not set(joining.members) <= set(indices):
            return "its keys are for unknown parties"
        return ""

    def _is_invited(self, enrolment: wire.Enrolment) -> bool:
        statement = wire.statement(self._agreed.name, enrolment.source, enrolment.verify_key)
        invitation = self._agreed.invitation(enrolment.source)
        return verify(invitation, wire.ENROLMENT, statement, enrolment.signature)

    def _forward_keys(self, joined: Joined) -> list[Effect]:
        return [Send(name, joined) for name in self._agreed.terms.names(joined.members)]

    def _on_admitted(self, party_index: int, admitted: Admitted) -> list[Effect]:
        """Reply to a source once every party has accepted its keys or one has rejected them."""
        key = admitted.members, admitted.source
        receipts = self._admitted.get(key)
        if receipts is None or party_index not in admitted.members:
            return []
        if admitted.reason:
            receipts.pop(party_index, None)
        else:
            receipts[party_index] = admitted.receipt
            if receipts.keys() != set(admitted.members):
                return []
        ticket = self._tickets.pop(key, None)
        if ticket is None:
            return []  # The source was answered already; the party confirms again after a restart.
        if admitted.reason:
            return [_reply(ticket, admitted.source, "refused", admitted.reason)]
        response = wire.Answer(
            "registered", receipts=tuple(receipts[member] for member in admitted.members)
        )
        return [Persist(self._joined[key]), Decide(SourceAnswer(ticket, admitted.source, response))]

    def _take(self, ticket: int, reading: wire.Reading) -> list[Effect]:
        """Forward a source's message, or reply with the reason for rejecting it."""
        message, held_readings = reading.submission, self._held
        source, submission = message.client, Submission(**msgspec.structs.asdict(message))
        if held_readings is not None and message.session in held_readings.times_s:
            if rejection := self._not_genuine(ticket, reading, held_readings.members):
                return rejection
            held_readings.waiting[source] = submission
            held_readings.tickets.append(ticket)
            return []
        round_ = next(
            (
                candidate
                for candidate in self._rounds.values()
                if candidate.session == message.session
            ),
            None,
        )
        if round_ is None or held_readings is not None:
            detail = "the round is over or unknown here; ask for the next"
            return [_reply(ticket, source, "again", detail)]
        rejection = self._not_genuine(ticket, reading, tuple(round_.call.members))
        return rejection or self._take_for(round_, ticket, submission)

    def _not_genuine(
        self, ticket: int, reading: wire.Reading, members: tuple[int, ...]
    ) -> list[Effect]:
        """Return the rejection of a message that is not from a registered source, if any."""
        source = reading.submission.client
        source_keys = self._joined.get((members, source))
        if source_keys is None or self._admitted[members, source].keys() != set(members):
            return [_reply(ticket, source, "unregistered", "not every party has its keys yet")]
        statement = wire.statement(self._agreed.name, *wire.about_reading(reading.submission))
        if not verify(source_keys.enrolment.verify_key, wire.READING, statement, reading.signature):
            return [_reply(ticket, source, "refused", "the message is not signed with its key")]
        return []

    def _take_for(self, round_: _Round, ticket: int, submission: Submission) -> list[Effect]:
        """Forward a message that is valid only in its own round."""
        source = submission.client
        if source in round_.sent:
            if round_.sent[source] != submission.correction:
                detail = "the round has another reading of this source"
                return [_reply(ticket, source, "repeated", detail)]
            if round_.answer is not None:
                return [Decide(SourceAnswer(ticket, source, round_.answer))]
            round_.tickets.append(ticket)
            return []
        if round_.is_closed:
            is_repeated = round_.answer is not None and round_.answer.reason == "again"
            detail = f"round {round_.call.number} takes no more readings"
            return [_reply(ticket, source, "again" if is_repeated else "late", detail)]
        round_.sent[source] = submission.correction
        round_.tickets.append(ticket)
        sends: list[Effect] = [Send(name, submission) for name in self._names(round_)]
        is_complete = len(round_.sent) == len(self._agreed.rows)
        return [*sends, *(self._close(round_.call.number) if is_complete else [])]

    def _answer(self, round_: _Round, answer: wire.Answer) -> Decide:
        """Send the outcome of a round to every source that submitted to it."""
        round_.is_closed, round_.answer = True, answer
        return Decide(RoundOver(round_.session, answer, tuple(round_.tickets)))

    def _names(self, round_: _Round) -> tuple[NodeId, ...]:
        return self._agreed.terms.names(round_.call.members)

    # -- one round --------------------------------------------------------------------------------

    def _on_entry(self, party_index: int, entry: Entry) -> list[Effect]:
        """Record that a party takes part; if it has lost readings, their sources resend them."""
        round_ = self._rounds.get(entry.number)
        if round_ is None or entry.session != round_.session:
            return []
        expired: tuple[str, ...] = ()
        if self._held is not None and self._is_present(entry.number):
            if entry.former != round_.former:
                self._held.keep_only(round_.session)
            expired = self._held.lapsed()
        effects: list[Effect] = [Decide(Lapsed(expired))] if expired else []
        return effects if round_.is_open else [*effects, *self._open(round_, party_index, entry)]

    def _open(self, round_: _Round, party_index: int, entry: Entry) -> list[Effect]:
        """Open a round to sources once more than ``degree`` parties take part."""
        round_.entries[party_index] = entry.signature
        opening = wire.Opening(
            entry.number,
            round_.session,
            tuple(round_.call.members),
            round_.call.degree,
            round_.time_s,
            tuple(round_.entries.items()),
        )
        keys = tuple(self._keys[name] for name in self._agreed.terms.parties)
        if not wire.is_vouched(self._agreed.name, opening, keys, self._agreed.terms.degree):
            return []
        round_.is_open = True
        window_ns = int(self._agreed.file.window_s * 1e9)
        return [Decide(RoundOpened(opening)), SetTimer(f"{_WINDOW}{entry.number}", window_ns)]

    def _close(self, number: int) -> list[Effect]:
        """Tell the parties which sources sent nothing, so that they stop waiting."""
        round_ = self._rounds.get(number)
        if round_ is None or round_.is_closed:
            return []
        round_.is_closed = True
        new_submissions: Mapping[str, Submission] = {}
        if self._held is not None:
            new_submissions, round_.tickets = self._held.handed_on()
        senders = round_.sent if self._held is None else self._held.sessions
        missing = [name for name in self._agreed.rows if name not in senders]
        messages = (*new_submissions.values(), Sent(round_.session, missing))
        sends = [Send(name, message) for message in messages for name in self._names(round_)]
        return [*sends, Decide(RoundClosed(tuple(new_submissions)))]

    def _on_party_result(self, party_index: int, signed: PartyFigure) -> list[Effect]:
        """Publish a result as soon as more than ``degree`` parties have signed it."""
        round_ = self._rounds.get(signed.number)
        party = self._agreed.terms.parties[party_index - 1]
        if round_ is None or party_index not in round_.call.members or round_.answer is not None:
            return []
        if not verify(self._keys[party], wire.FIGURE, signed.figure, signed.signature):
            return []
        round_.found[str(party)] = signed
        matching = {
            name: vote for name, vote in round_.found.items() if vote.figure == signed.figure
        }
        if len(matching) <= self._agreed.terms.degree:
            return []
        signatures = {name: vote.signature.hex() for name, vote in sorted(matching.items())}
        line = msgspec.json.encode(wire.SignedFigure(msgspec.Raw(signed.figure), signatures))
        published = Published(signed.number, line)
        retained: list[Effect] = []
        if self._agreed.file.learns:  # Parties reject older results, so this one must be persisted.
            self._last, retained = line, [Persist(published)]
        return [
            *retained,
            *(Send(name, published) for name in self._agreed.terms.parties),
            Decide(published),
            self._answer(round_, self._with_summary(line, signed.figure, matching)),
        ]

    def _with_summary(
        self, line: bytes, figure: bytes, alike: Mapping[str, PartyFigure]
    ) -> wire.Answer:
        """Return the reply to sources: the result, and its summary if all signers signed that."""
        summary, pages = result_page.paginate(figure)
        signatures = {name: vote.summary_signature.hex() for name, vote in alike.items()}
        signed = wire.SignedFigure(msgspec.Raw(summary), signatures)
        keys = {name: self._keys[NodeId(name)] for name in alike}
        if not pages or len(wire.signers_of(signed, keys, result_page.SUMMARY)) < len(alike):
            return wire.Answer("figure", figure=line.decode())
        encoded_summary = msgspec.json.encode(signed).decode()
        return wire.Answer("figure", figure=line.decode(), summary=encoded_summary, pages=pages)


def records_to_retain(records: Sequence[CoordinatorRecord]) -> list[CoordinatorRecord]:
    """Return the journal records that a coordinator needs after a restart."""
    calls = [record for record in records if isinstance(record, Called)]
    proofs = [
        record for record in records if isinstance(record, Concluded) and record.report.exclusion
    ]
    registrations = [record for record in records if isinstance(record, Joined)]
    latest = {(record.members, record.enrolment.source): record for record in registrations}
    last_result = [record for record in records if isinstance(record, Published)][-1:]
    return [*latest.values(), *present_days(records), *last_result, *proofs, *calls[-1:]]


def _reply(ticket: int, source: str, reason: str, detail: str) -> Decide:
    return Decide(SourceAnswer(ticket, source, wire.Answer(reason, detail)))
