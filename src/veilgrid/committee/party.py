"""A party of the committee service: it admits sources, runs rounds and signs results [mpc 11].

The life cycle of rounds and the choice of the computing parties are delegated to
:class:`~veilgrid.mpc.session.member.CommitteeMember`.

A *source* is a meter or device that submits a reading, and a *round* is one execution of a query on
one reading per source. The *members* of a round are the parties that compute it, and a call starts
it. ``degree`` is the degree of the Shamir sharing, and thus the number of parties that may be
corrupt. With ``hold_s``, a reading is *held*: the parties reuse it in later rounds until it is
replaced or expires. A party's *mailbox* collects the input shares of a round. An *invitation* is
the credential file with which a source registers its own keys.

The party is a state machine without I/O: it returns effects, of which ``Decide`` hands an outcome
to the surrounding process. In a signed result, ``question`` is the query's name, ``standings``
holds the reputations (if ``learns`` is set), and ``renewed`` the hashes of new messages.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from veilgrid.analytics.aggregate.rating_check import check_rating
from veilgrid.analytics.query import REJECTION_REASONS, Reputations, program_of
from veilgrid.analytics.reputation.update import encode_reputations
from veilgrid.committee.config import Agreed
from veilgrid.committee.dp_budget import DayBudget, present_days
from veilgrid.committee.held_readings import HeldMailbox
from veilgrid.committee.messages import (
    Admitted,
    Due,
    Entry,
    Failed,
    Joined,
    PartyFigure,
    PartyRecord,
    Published,
    RollCall,
    RoundTime,
)
from veilgrid.committee.reputation import ReputationState, ReputationsUpdated
from veilgrid.errors import invariant
from veilgrid.machine import Decide, Effect, Event, NodeId, Persist, Received, Send
from veilgrid.mpc import Mailbox, Program
from veilgrid.mpc.inputs.client import Enrolled
from veilgrid.mpc.inputs.registered_keys import KeyedMailbox, PartyKeys, admit
from veilgrid.mpc.messages import Said, Submission
from veilgrid.mpc.session.member import CommitteeMember
from veilgrid.mpc.session.messages import Call, Ended, Entered, Outcome, Present, Sent
from veilgrid.mpc.session.run_local import Timing
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signs, verify
from veilgrid.source import messages as wire
from veilgrid.source import result_page

_LAG_S: Final = 30
"""Allowed difference between a round's time and the local clock, if intervals are shorter."""
_MOMENTS_MAX: Final = 64
_COMMITTEE: Final = (RoundTime, RollCall, Joined, Published, Admitted, Entry, PartyFigure)
"""Message types outside any round, which are accepted only from the coordinator."""

Together = tuple[tuple[int, ...], int]
"""The indices of the parties that compute together, and the degree."""


class CommitteeParty:
    """One party of the committee service.

    Parameters
    ----------
    agreed
        The query's shared configuration.
    coordinator
        The node that starts rounds and forwards the sources' messages.
    records
        The journal's records, oldest first.
    timing
        The timeouts for sources and for other parties.
    """

    def __init__(
        self,
        me: NodeId,
        agreed: Agreed,
        coordinator: NodeId,
        *,
        signer: Signs,
        verify_keys: Mapping[NodeId, bytes],
        box_key: Secret[bytes],
        randomness: Randomness,
        records: Sequence[PartyRecord] = (),
        timing: Timing,
    ) -> None:
        self.me, self._agreed, self._coordinator = me, agreed, coordinator
        self._signer, self._keys_of, self._box_key = signer, dict(verify_keys), box_key
        self.party_index = agreed.terms.parties.index(me) + 1
        self._moments: dict[int, RoundTime] = {}
        self._memory = ReputationState(self._is_signed, records)
        self._standings: Reputations = {}
        self._now_s: int | None = None
        self._budget = DayBudget(agreed.computation, records)
        self._together: Together = ((), 0)
        self._held: dict[Together, HeldMailbox] = {}
        self._former, self._round_s = b"", 0
        self._enrolled: dict[str, bytes] = {}
        self._joined: dict[tuple[Together, str], Joined] = {}
        self._source_keys: dict[Together, dict[str, PartyKeys]] = {}
        for record in records:
            if isinstance(record, Joined):
                self._restore(record)
        self._member = CommitteeMember(
            me,
            agreed.terms,
            coordinator,
            self._program,
            clients={name: Enrolled(b"") for name in agreed.rows},
            box_key=box_key,
            signer=signer,
            verify_keys=verify_keys,
            randomness=randomness,
            records=[record for record in records if isinstance(record, Entered | Ended)],
            intake_ns=timing.intake_ns,
            patience_ns=timing.patience_ns,
            patience_count=timing.patience_count,
            mailbox_of=self._mailbox,
        )

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        match event:
            case Received(_, Said()):  # The most frequent event.
                pass
            case Received(sender, Due(time_s)) if sender == self.me:
                self._now_s = time_s
                return []
            case Received(sender, RoundTime(number) as round_time) if sender == self._coordinator:
                self._moments = dict([*self._moments.items(), (number, round_time)][-_MOMENTS_MAX:])
                return []
            case Received(sender, RollCall(number)) if sender == self._coordinator:
                return [Send(sender, Present(self.party_index, number))]
            case Received(sender, Joined() as keys) if sender == self._coordinator:
                return self._on_joined(keys)
            case Received(sender, Published() as published) if sender == self._coordinator:
                return self._on_published(published)
            case Received(_, message) if isinstance(message, _COMMITTEE):
                return []
            case Received(sender, Call() as call) if sender == self._coordinator:
                if rejection := self._rejection_reason(call.number, len(call.members)):
                    return [Decide(Failed(self._time_s(call.number), rejection, is_final=False))]
                self._together = tuple(call.members), call.degree
                self._round_s = self._time_s(call.number)
            case Received(sender, Submission() | Sent() as message) if self._agreed.file.hold_s:
                return self._on_held(message) if sender == self._coordinator else []
        return self._in_round(event)

    def _in_round(self, event: Event) -> list[Effect]:
        effects: list[Effect] = []
        for effect in self._member.handle(event):
            effects.append(effect)
            match effect:
                case Persist(Entered() as entered):
                    self._standings = self._memory.standings
                    effects.append(self._entry(entered))
                case Decide(Outcome() as outcome):
                    effects += self._sign_result(outcome)
        return effects

    # -- sources ----------------------------------------------------------------------------------

    def _on_held(self, message: Submission | Sent) -> list[Effect]:
        """Store a new reading, or start with the held readings if no new one has arrived."""
        mailbox = self._held.get(self._together)
        if mailbox is not None and isinstance(message, Submission):
            mailbox.accept(message)
        if mailbox is None or isinstance(message, Submission) or message.session != mailbox.session:
            return []
        missing = mailbox.close(frozenset(message.missing))
        return self._in_round(Received(self._coordinator, Sent(message.session, missing)))

    def _on_joined(self, joined: Joined) -> list[Effect]:
        source, group = joined.enrolment.source, (joined.members, joined.degree)
        is_known = self._joined.get((group, source)) == joined
        reason = "" if is_known else self._admit(joined)
        fields = wire.about_keys(joined.enrolment, joined.registration)
        receipt = (
            b""
            if reason
            else wire.sign_statement(self._agreed.name, wire.RECEIPT, self._signer, *fields)
        )
        reply = Send(self._coordinator, Admitted(*group, source, reason, receipt))
        return [reply] if is_known or reason else [Persist(joined), reply]

    def _restore(self, joined: Joined) -> None:
        """Replay a stored registration, whose invitation stays used even if its keys are outdated.

        A change of the sources can change everybody's encoding, after which they register again.
        """
        enrolment = joined.enrolment
        if enrolment.source in self._agreed.rows and self._is_invited(enrolment):
            self._enrolled.setdefault(enrolment.source, enrolment.verify_key)
        self._admit(joined)

    def _is_invited(self, enrolment: wire.Enrolment) -> bool:
        config, source = self._agreed, enrolment.source
        statement = wire.statement(config.name, source, enrolment.verify_key)
        return verify(config.invitation(source), wire.ENROLMENT, statement, enrolment.signature)

    def _admit(self, joined: Joined) -> str:
        """Store a source's keys; return the reason for rejecting them, or an empty string."""
        config, enrolment = self._agreed, joined.enrolment
        source, group = enrolment.source, (joined.members, joined.degree)
        if source not in config.rows or joined.registration.client != source:
            return f"{source} is not a source of {config.name}"
        if not self._is_together(joined):
            return "its keys are for parties that do not compute together"
        if not self._is_invited(enrolment):
            return "its invitation is not the current one; ask for a new one"
        if self._enrolled.get(source, enrolment.verify_key) != enrolment.verify_key:
            return "somebody has used its invitation before, with other keys; ask for a new one"
        party_keys = admit(
            joined.registration,
            wire.scope_of(config.name, *group, config.form(source)),
            Enrolled(enrolment.verify_key),
            joined.members.index(self.party_index) + 1,
            len(joined.members),
            joined.degree,
            self._box_key,
        )
        if party_keys is None:
            return f"{self.me} cannot read its keys, or they are for other bounds"
        if not self._source_keys.get(group, {}).get(source, party_keys).has_masters_of(party_keys):
            return "it has registered other seeds for these parties before"
        self._enrolled[source] = enrolment.verify_key
        self._joined[group, source] = joined
        self._source_keys.setdefault(group, {})[source] = party_keys
        return ""

    def _is_together(self, joined: Joined) -> bool:
        mpc_parameters, members = self._agreed.terms, joined.members
        is_listed = sorted(set(members)) == list(members) and set(members) <= set(
            range(1, len(mpc_parameters.parties) + 1)
        )
        return (
            is_listed
            and self.party_index in members
            and mpc_parameters.is_possible(len(members))
            and mpc_parameters.degree_of(len(members)) == joined.degree
        )

    # -- rounds -----------------------------------------------------------------------------------

    def _rejection_reason(self, number: int, member_count: int) -> str:
        """Return why a round is rejected: its interval is not current, or it is over budget."""
        round_time = self._moments.get(number)
        if round_time is None:
            return f"the coordinator has not said for which interval round {number} is"
        time_s = round_time.time_s
        ahead_s = 0 if self._now_s is None else time_s - self._now_s
        skew_max_s = max(self._agreed.file.every_s, _LAG_S)
        if ahead_s > skew_max_s:
            return f"the coordinator's clock is {ahead_s} s ahead of this one"
        if -ahead_s > skew_max_s:
            return f"round {number} is for an interval that ended {-ahead_s} s ago"
        if ahead_s % self._agreed.file.every_s and not self._agreed.file.on_request:
            return f"round {number} is for no interval, and nobody may ask for one between them"
        if not self._budget.allows(time_s, number):
            return "the privacy budget of the day is spent"
        mpc_parameters = self._agreed.terms
        if not self._budget.allows_members(
            member_count, len(mpc_parameters.parties), mpc_parameters.degree
        ):
            return f"{member_count} parties are too few to account for the privacy budget"
        return self._memory.take(round_time.last) if self._agreed.file.learns else ""

    def _time_s(self, number: int) -> int:
        """Return the end of the interval of a round; 0 if it is not known."""
        round_time = self._moments.get(number)
        return 0 if round_time is None else round_time.time_s

    def _mailbox(
        self,
        party: int,
        n: int,
        degree: int,
        session: bytes,
        clients: Mapping[str, Enrolled],
        box_key: Secret[bytes],
    ) -> Mailbox:
        invariant(len(self._together[0]) == n, "a mailbox belongs to the latest call")
        keys = self._source_keys.setdefault(self._together, {})
        layout = self._agreed.computation.layout
        arguments = party, n, degree, session, clients, box_key, layout, keys
        hold_s, previous = self._agreed.file.hold_s, self._held.get(self._together)
        if hold_s is None:
            return KeyedMailbox(*arguments)
        mailbox = HeldMailbox(*arguments, former=previous, time_s=self._round_s, hold_s=hold_s)
        self._held, self._former = {self._together: mailbox}, previous.session if previous else b""
        return mailbox

    def _program(self, mailbox: Mailbox) -> Program:
        round_ = self._agreed.computation.next_round(self._memory.standings, mailbox.session)
        return program_of(round_, mailbox)

    def _entry(self, entered: Entered) -> Send:
        members, degree = self._together
        fields = (entered.number, entered.session, members, degree)
        signature = wire.sign_statement(self._agreed.name, wire.ROUND, self._signer, *fields)
        return Send(self._coordinator, Entry(*fields, signature, self._former))

    def _sign_result(self, outcome: Outcome) -> list[Effect]:
        if outcome.kind not in ("finished", "refused"):
            return []
        message_hashes = [digest for mailbox in self._held.values() for digest in mailbox.marks()]
        time_s = self._time_s(outcome.number)
        result = figure_of(self._agreed, outcome, time_s, self._standings, message_hashes)
        signature = self._signer.sign(wire.FIGURE, result)
        summary, _ = result_page.paginate(result)
        summary_signature = self._signer.sign(result_page.SUMMARY, summary) if summary else b""
        return [
            Send(
                self._coordinator, PartyFigure(outcome.number, result, signature, summary_signature)
            )
        ]

    def _on_published(self, published: Published) -> list[Effect]:
        if not self._is_signed(published.line):
            return []
        effects: list[Effect] = []
        if self._agreed.file.learns and not self._memory.take(published.line):
            effects = [Persist(ReputationsUpdated(self._memory.number))]
        return [*effects, Decide(published)]

    def _is_signed(self, encoded: bytes) -> bool:
        """Return whether more than ``degree`` parties have signed a result."""
        try:
            line = msgspec.json.decode(encoded, type=wire.SignedFigure)
        except (msgspec.DecodeError, UnicodeDecodeError):
            return False
        keys = {str(name): self._keys_of[name] for name in self._agreed.terms.parties}
        return len(wire.signers_of(line, keys)) > self._agreed.terms.degree


def records_to_retain(records: Sequence[PartyRecord]) -> list[PartyRecord]:
    """Return the journal records that a party needs after a restart."""
    rounds = [record for record in records if isinstance(record, Entered | Ended)]
    reputation_updates = [record for record in records if isinstance(record, ReputationsUpdated)]
    last = max((k for k, record in enumerate(rounds) if isinstance(record, Entered)), default=0)
    registrations = {
        (record.members, record.degree, record.enrolment.source): record
        for record in records
        if isinstance(record, Joined)
    }
    return [
        *registrations.values(),
        *present_days(records),
        *reputation_updates[-1:],
        *rounds[last:],
    ]


def figure_of(
    agreed: Agreed, outcome: Outcome, time_s: int, standings: Reputations, marks: Sequence[str]
) -> bytes:
    """Return the JSON object that every party of a round signs; it is the same at all of them."""
    file = agreed.file
    payload: dict[str, Any] = {
        "committee": agreed.committee,
        **({"question": agreed.question} if agreed.question else {}),
        "round": outcome.number,
        "time": time_s,
        "every": file.every_s,
        "function": file.function,
        "value": None,
        "parties": outcome.members,
        "degree": outcome.degree,
        **({"renewed": marks} if file.hold_s else {}),
    }
    if outcome.kind == "refused":
        reason, _, _ = outcome.reason.partition(";")  # The rest is advice for one-shot commands.
        reputation_fields = {"standings": encode_reputations(standings)} if file.learns else {}
        return json.dumps({**payload, **reputation_fields, "withheld": reason}).encode()
    estimate, details = agreed.computation.answer(outcome.result, standings)
    flags = outcome.result["flags"]
    rejected = [
        {"source": name, "reason": _reason(flags[name])} for name in agreed.rows if name in flags
    ]
    payload |= {"confidence": file.confidence, **details, "rejected": rejected}
    if file.rating is not None and estimate is not None:
        payload |= check_rating(estimate, file.rating)
    return json.dumps(payload).encode()


def _reason(flag: str) -> str:
    return "no reading in time" if flag == "missing" else REJECTION_REASONS[flag]
