"""The settlement agent: the counterparty of all payments, which learns only those [sealed 4.10].

At gate closure it submits seeds but no bid. At the end, all payments are output to it under its
one-time pads, in the same round in which each site receives its own.

In the `sealed` scheme, sites secret-share their data among computing parties, which plan a day by
ADMM under MPC. A *bid* is the problem to which a site commits at gate closure. An *attempt* is one
run of the day's protocol; a timeout or a restart can begin another. The *agreement* lists the day's
participants, their keys and ``degree``, the number of parties that may be corrupt. A *price unit*
is the highest tariff, rounded up to a power of two. A state machine performs no I/O: ``handle``
takes an event and returns effects, which send a message, write to the journal, set a timer or
output the outcome.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

import msgspec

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
from veilgrid.mpc.inputs.client import Seeds, submit_with_seeds
from veilgrid.mpc.messages import Submission
from veilgrid.sealed.ephemeral_keys import KEYS_TIMEOUT_NS, KEYS_TIMER, DayKeys
from veilgrid.sealed.iteration.inputs import AGENT, BID, client_of
from veilgrid.sealed.messages import (
    Again,
    Agreement,
    Collected,
    Collecting,
    DayKey,
    DayOver,
    Rejoined,
    Stopped,
)
from veilgrid.sealed.proofs.kkt import COST_BITS
from veilgrid.sealed.quorum import ABORT_TIMEOUT_NS, ABORT_TIMER, AbortNotices, quorum_value
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signs

AgentRecord = Collecting | Collected

MICRO: Final = 1_000_000
_SET_KEYS_TIMER: Final = SetTimer(KEYS_TIMER, KEYS_TIMEOUT_NS)


def balanced(payments: Mapping[int, float], substation: int) -> dict[int, float]:
    """Return payments that sum to zero: the substation receives what all others pay.

    Parameters
    ----------
    payments : by bus, currency
        The payment that each site received as output; it is rounded to millionths.
    substation
        The substation's bus.
    """
    micro_units = {bus: round(paid * MICRO) for bus, paid in payments.items()}
    if micro_units:
        micro_units[substation] -= sum(micro_units.values())
    return {bus: paid / MICRO for bus, paid in micro_units.items()}


class SettlementAgent:
    """The settlement agent of a day.

    Parameters
    ----------
    me
        Name of the process.
    agreement
        The day's participants, including this settlement agent and its key.
    unit : currency per per-unit and interval
        The price unit of the fixed-point representation.
    records
        The journal records from before a restart.
    """

    def __init__(
        self,
        me: NodeId,
        agreement: Agreement,
        unit: float,
        *,
        signer: Signs,
        randomness: Randomness,
        records: Sequence[AgentRecord] = (),
    ) -> None:
        self.me, self.agreement, self._unit = me, agreement, unit
        self._signer, self._randomness = signer, randomness
        self._commitment: Collecting | None = None
        self.collected: Collected | None = None
        self._attempt_notices: dict[NodeId, Again] = {}
        self._end_notices: dict[NodeId, DayOver] = {}
        self._stops = AbortNotices()
        self._is_over = self._is_waiting = False
        self._day_keys = DayKeys(agreement)
        for record in records:
            match record:
                case Collecting(attempt):
                    self._commitment = record
                    self.agreement = replace(agreement, attempt=attempt)
                case Collected():
                    self.collected = record

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        if self._is_over:
            return []
        parties = self.agreement.parties
        match event:
            case TimerFired(name) if name == START:
                return self._begin()
            case Received(sender, DayKey() as announcement) if sender in parties:
                self._day_keys.take(sender, announcement)
                is_due = self._is_waiting and self._day_keys.are_known
                return self._commit_now() if is_due else []
            case TimerFired(name) if name == KEYS_TIMER and self._is_waiting:
                is_due = self._day_keys.are_enough
                return (
                    self._commit_now()
                    if is_due
                    else [*self._request_state(is_new=True), _SET_KEYS_TIMER]
                )
            case Received(sender, Again() as attempt_notice) if sender in parties:
                return self._on_again(sender, attempt_notice)
            case Received(sender, DayOver() as end_notice) if sender in parties:
                return self._on_over(sender, end_notice)
            case Received(sender, Stopped() as abort_notice) if sender in parties:
                return self._on_stopped(sender, abort_notice)
            case TimerFired(name) if name == ABORT_TIMER and self._stops.last is not None:
                return self._stop()
            case _:
                return []

    def _begin(self) -> list[Effect]:
        if self.collected is not None:
            self._is_over = True
            return [Decide(self.collected)]
        if self._commitment is None:
            return self._commit()
        # The first copy may never have been sent; parties that have it drop the duplicate.
        return [*self._broadcast(self._commitment.submission), *self._request_state()]

    def _request_state(self, *, is_new: bool = False) -> list[Effect]:
        """Ask for the state of the day, or for ephemeral keys that were sent before a restart."""
        request = Rejoined(self.agreement.day, self.agreement.attempt, is_new)
        return [Send(party, request) for party in self.agreement.parties]

    def _commit(self) -> list[Effect]:
        """Commit once the parties' ephemeral keys are known or the timeout has expired."""
        if self._day_keys.are_known:
            return self._commit_now()
        self._is_waiting = True
        return [_SET_KEYS_TIMER]

    def _commit_now(self) -> list[Effect]:
        """Share seeds with the parties; they encode a zero that is never used."""
        agreement, self._is_waiting = self.agreement, False
        submission, seeds = submit_with_seeds(
            agreement.session(0),
            client_of(AGENT, BID),
            [0],
            degree=agreement.degree,
            box_keys=self._day_keys.keys,
            signer=self._signer,
            randomness=self._randomness,
        )
        data = seeds.octets.reveal_to("own encrypted journal")
        self._commitment = Collecting(agreement.attempt, data, submission)
        return [Persist(self._commitment), *self._broadcast(submission)]

    def _broadcast(self, submission: Submission) -> list[Effect]:
        return [Send(party, submission) for party in self.agreement.parties]

    def _on_again(self, sender: NodeId, again: Again) -> list[Effect]:
        """Commit again if gate closure is repeated; otherwise the commitment stands."""
        agreement = self.agreement
        if again.day != agreement.day or again.attempt <= agreement.attempt:
            return []
        self._attempt_notices[sender] = again
        if quorum_value(self._attempt_notices, agreement) != again or not again.is_from_bids:
            return []
        self._attempt_notices.clear()
        self.agreement = replace(agreement, attempt=again.attempt)
        return self._commit()

    def _on_over(self, sender: NodeId, over: DayOver) -> list[Effect]:
        """Unmask the payments once more than ``degree`` parties report the same output."""
        if over.day != self.agreement.day:
            return []
        self._end_notices[sender] = over
        if quorum_value(self._end_notices, self.agreement) != over:
            return []
        payments: dict[int, float] = {}
        if AGENT in over.own and self._commitment is not None:
            session = replace(self.agreement, attempt=over.attempt).session(over.task - 1)
            n, degree = len(self.agreement.parties), self.agreement.degree
            seeds = Seeds(n, degree, Secret(self._commitment.seeds))
            amounts = seeds.unpadded(over.own[AGENT], session)
            scale = self._unit / 2.0 ** (COST_BITS + 1)
            payments = {bus: amount * scale for bus, amount in enumerate(amounts)}
        self._is_over = True
        self.collected = Collected(payments, msgspec.msgpack.decode(over.public))
        return [Persist(self.collected), Decide(self.collected)]

    def _on_stopped(self, sender: NodeId, stopped: Stopped) -> list[Effect]:
        """End once more than ``degree`` parties report that the day was aborted."""
        is_conclusive = self._stops.take(sender, stopped, self.agreement)
        if not is_conclusive and self._stops.last is not None:
            return [SetTimer(ABORT_TIMER, ABORT_TIMEOUT_NS)]
        return self._stop() if is_conclusive else []

    @property
    def stopped(self) -> Stopped | None:
        """The conclusion from the parties' abort notices, if enough have arrived."""
        return self._stops.last

    def _stop(self) -> list[Effect]:
        self._is_over = True
        return [Decide(self._stops.last)]
