"""Challenge participants for attestation evidence and vote on the result [masked 9.6].

Verifying evidence needs a clock and a policy file, so the verifier is passed in. Validators then
agree on the result by voting on the ledger [ledger 9.5].
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Protocol

from veilgrid.ledger.day.admission import REASON_LENGTH_MAX, Admission
from veilgrid.ledger.day.client import AGAIN, LedgerAgreement
from veilgrid.ledger.day.messages import Challenge, Shown
from veilgrid.ledger.day.operations import Admit
from veilgrid.machine import START, Effect, Event, NodeId, Received, Send, TimerFired

EVIDENCE_LENGTH_MAX: Final = 2 << 20
NONCE_LENGTH_MAX: Final = 64

Quote = Callable[[bytes, bytes], bytes]
"""From a public key and a nonce to evidence, bytes: what a process asks of its machine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Judgement:
    """A verifier's decision on one piece of evidence.

    Attributes
    ----------
    evidence
        The digest of the evidence, or empty if none was presented.
    reason
        The reason for the decision.
    """

    is_accepted: bool
    evidence: bytes
    reason: str = ""


class Assessor(Protocol):
    """A verifier of evidence with its own clock, policy and nonces [attestation 8]."""

    def ask(self, who: str, public_key: bytes) -> bytes | None:
        """Return the nonce to challenge ``who`` with, or None while its admission is valid."""
        ...

    def judge(self, who: str, nonce: bytes, evidence: bytes) -> Judgement | None:
        """Verify an answer, or return None if it does not belong to the latest challenge."""
        ...

    def lapsed(self, who: str) -> Judgement | None:
        """Return a rejection if an admission has ended and no new evidence has arrived."""
        ...


class Attested:
    """Wrap a participant so that it answers the validators' attestation challenges.

    Parameters
    ----------
    machine
        The wrapped state machine, which handles all other events.
    quote
        The function that produces evidence.
    """

    def __init__(self, machine: Any, me: NodeId, agreement: LedgerAgreement, quote: Quote) -> None:
        self._machine, self._me, self._agreement, self._quote = machine, me, agreement, quote

    def __getattr__(self, name: str) -> Any:
        """Look into the machine, as checkers and reports do."""
        if name == "_machine":
            raise AttributeError(name)
        return getattr(self._machine, name)

    def handle(self, event: Event) -> list[Effect]:
        """Answer a challenge; everything else is the machine's."""
        match event:
            case Received(sender, Challenge() as challenge):
                return self._show(sender, challenge)
        effects: list[Effect] = self._machine.handle(event)
        return effects

    def _show(self, sender: NodeId, challenge: Challenge) -> list[Effect]:
        who, agreement = challenge.who, self._agreement
        if sender not in agreement.validators or home_of(agreement, who) != self._me:
            return []
        if not 16 <= len(challenge.nonce) <= NONCE_LENGTH_MAX:
            return []
        evidence = self._quote(agreement.keys[self._me], challenge.nonce)
        return [Send(sender, Shown(who, challenge.nonce, evidence))]


class AttestingValidator(Attested):
    """Wrap a validator so that it challenges all participants and votes [attestation 8.1].

    Parameters
    ----------
    assessor
        This validator's own verifier.
    """

    def __init__(
        self, machine: Any, me: NodeId, agreement: LedgerAgreement, quote: Quote, assessor: Assessor
    ) -> None:
        super().__init__(machine, me, agreement, quote)
        self._assessor = assessor
        self._said: dict[str, bool] = {}
        self._has_asked = False

    def handle(self, event: Event) -> list[Effect]:
        """Send challenges when the day opens and on retransmission, and verify the answers."""
        match event:
            case Received(sender, Shown() as shown):
                return self._on_shown(sender, shown)
        effects = super().handle(event)
        is_due = isinstance(event, TimerFired) and event.name in (START, AGAIN)
        if self.view.is_open and (is_due or not self._has_asked):
            self._has_asked = True
            effects += self._ask()
        return effects

    def _admissions(self) -> dict[str, Admission]:
        day = self.replica.service.state.days.get(self._agreement.day)
        return dict(day.admissions) if day is not None else {}

    def _ask(self) -> list[Effect]:
        effects: list[Effect] = []
        agreement, admissions = self._agreement, self._admissions()
        subjects = (*agreement.clients, *agreement.workers, *agreement.validators)
        for who in [
            subject
            for subject in subjects
            if subject != self._me and subject not in self.view.excluded
        ]:
            admission = admissions.get(who, Admission())
            if admission.verdict is False:
                continue
            if self._said.get(who, admission.ballots.get(self._me)) is False:
                continue
            home = agreement.home(who)
            nonce = self._assessor.ask(who, agreement.keys[home])
            lapsed = self._assessor.lapsed(who)
            if lapsed is not None:
                effects += self._cast_vote(who, lapsed)
            elif nonce is not None:
                effects.append(Send(home, Challenge(who, nonce)))
        return effects

    def _on_shown(self, sender: NodeId, response: Shown) -> list[Effect]:
        who, agreement = response.who, self._agreement
        if home_of(agreement, who) != sender or len(response.evidence) > EVIDENCE_LENGTH_MAX:
            return []
        judgement = self._assessor.judge(who, response.nonce, response.evidence)
        return [] if judgement is None else self._cast_vote(who, judgement)

    def _cast_vote(self, who: str, judgement: Judgement) -> list[Effect]:
        """Submit a vote, unless the same vote is already recorded or in flight."""
        recorded_vote = self._admissions().get(who, Admission()).ballots.get(self._me)
        previous_vote = self._said.get(who, recorded_vote)
        if previous_vote is False or previous_vote is judgement.is_accepted:
            return []
        self._said[who] = judgement.is_accepted
        ballot = Admit(
            self._agreement.day,
            who,
            judgement.evidence,
            judgement.is_accepted,
            judgement.reason[:REASON_LENGTH_MAX],
        )
        effects: list[Effect] = self.clients.submit(self._me, ballot)
        return effects


def home_of(agreement: LedgerAgreement, who: str) -> NodeId | None:
    """Return the process that attests for ``who``, or None if ``who`` is not attested."""
    if who in agreement.clients:
        return agreement.home(who)
    return NodeId(who) if who in (*agreement.workers, *agreement.validators) else None
