"""Admission of the parties and sites of a sealed day by remote attestation [attestation 8.4].

There is no quorum that could agree on whom to admit. Before it takes part, each process verifies
the others' evidence against its own policy, and it ignores the messages of those that it rejects.

In the `sealed` scheme, sites secret-share their data among computing parties, which plan a day by
ADMM under MPC. A state machine performs no I/O: ``handle`` takes an event and returns effects,
which send a message, write to the journal, set a timer or output the outcome.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from veilgrid.errors import invariant
from veilgrid.ledger.day.attestation import EVIDENCE_LENGTH_MAX, NONCE_LENGTH_MAX, Assessor, Quote
from veilgrid.ledger.day.messages import Challenge, Shown
from veilgrid.machine import (
    START,
    Effect,
    Event,
    Machine,
    NodeId,
    Received,
    Send,
    SetTimer,
    TimerFired,
)

_RETRY_TIMER: Final = "admission again"
_TIMEOUT_TIMER: Final = "admission over"
RETRY_NS: Final = 2_000_000_000
BUFFERED_MAX: Final = 10_000
"""Messages buffered per sender until it is admitted and the day starts; more are dropped."""


class AdmissionGate:
    """Wraps a party or site process so that it exchanges attestation evidence before starting.

    Parameters
    ----------
    machine
        The wrapped state machine. It starts when all peers are admitted or the timeout expires.
    keys
        The public signature keys of the attested processes by name, including this one.
    quote
        Produces this process's evidence.
    assessor
        Verifies the evidence of the others.
    patience_ns
        How long to wait for evidence.
    """

    def __init__(
        self,
        machine: Machine,
        me: NodeId,
        keys: Mapping[NodeId, bytes],
        *,
        quote: Quote,
        assessor: Assessor,
        patience_ns: int,
    ) -> None:
        invariant(me in keys, "a process's own key is among the keys of the attested processes")
        self.machine, self._me, self._key = machine, me, keys[me]
        self._keys = {name: key for name, key in keys.items() if name != me}
        self._quote, self._assessor, self._timeout_ns = quote, assessor, patience_ns
        self._buffered: dict[NodeId, list[Event]] = {name: [] for name in self._keys}
        self.admitted: set[NodeId] = set()
        self.refused: dict[NodeId, str] = {}
        self._early: list[Event] = []
        self._early_counts: Counter[NodeId | None] = Counter()
        self._has_begun = False

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        match event:
            case TimerFired(name) if name == START:
                return [*self._send_challenges(), SetTimer(_TIMEOUT_TIMER, self._timeout_ns)]
            case TimerFired(name) if name == _RETRY_TIMER:
                return self._send_challenges()
            case TimerFired(name) if name == _TIMEOUT_TIMER:
                return self._begin()
            case Received(sender, Challenge() as challenge) if sender in self._keys:
                return self._answer_challenge(sender, challenge)
            case Received(sender, Shown() as response) if sender in self._keys:
                return self._on_evidence(sender, response)
            case Received(sender, _) if sender in self._keys and sender not in self.admitted:
                if sender not in self.refused and len(self._buffered[sender]) < BUFFERED_MAX:
                    self._buffered[sender].append(event)
                return []
        if not self._has_begun:
            source = event.sender if isinstance(event, Received) else None
            self._early_counts[source] += 1
            if source is None or self._early_counts[source] <= BUFFERED_MAX:
                self._early.append(event)
            return []
        return self.machine.handle(event)

    def _send_challenges(self) -> list[Effect]:
        effects: list[Effect] = []
        for name, key in self._keys.items():
            if name not in self.admitted and name not in self.refused:
                nonce = self._assessor.ask(name, key)
                if nonce is not None:
                    effects.append(Send(name, Challenge(name, nonce)))
        return [*effects, SetTimer(_RETRY_TIMER, RETRY_NS)] if effects else []

    def _answer_challenge(self, sender: NodeId, challenge: Challenge) -> list[Effect]:
        is_valid = 16 <= len(challenge.nonce) <= NONCE_LENGTH_MAX
        if challenge.who != self._me or not is_valid:
            return []
        evidence = self._quote(self._key, challenge.nonce)
        return [Send(sender, Shown(challenge.who, challenge.nonce, evidence))]

    def _on_evidence(self, sender: NodeId, shown: Shown) -> list[Effect]:
        is_pending = sender not in self.admitted and sender not in self.refused
        is_valid = shown.who == sender and len(shown.evidence) <= EVIDENCE_LENGTH_MAX
        if not is_pending or not is_valid:
            return []
        verdict = self._assessor.judge(sender, shown.nonce, shown.evidence)
        if verdict is None:
            return []
        if not verdict.is_accepted:
            self.refused[sender] = verdict.reason
            self._buffered[sender].clear()
            return self._begin_if_all_verified()
        self.admitted.add(sender)
        waiting, self._buffered[sender] = self._buffered[sender], []
        if self._has_begun:
            return [effect for event in waiting for effect in self.machine.handle(event)]
        self._early += waiting
        return self._begin_if_all_verified()

    def _begin_if_all_verified(self) -> list[Effect]:
        verified_count = len(self.admitted) + len(self.refused)
        return self._begin() if verified_count == len(self._keys) else []

    def _begin(self) -> list[Effect]:
        if self._has_begun:
            return []
        self._has_begun = True
        effects = self.machine.handle(TimerFired(START))
        early, self._early = self._early, []
        return [*effects, *(effect for event in early for effect in self.machine.handle(event))]


def attestation_peers(
    me: NodeId, parties: Mapping[NodeId, bytes], sites: Mapping[NodeId, bytes]
) -> dict[NodeId, bytes]:
    """Return the keys of the processes that attest to each other; sites skip other sites."""
    return {**parties, **(sites if me in parties else {me: sites[me]})}
