"""A party's part in one slot of the live signal."""

from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from veilgrid.community.sums.attempts import Attempts, PartyContext, snapshot
from veilgrid.community.sums.audit_slot import ReliabilityRecord
from veilgrid.community.sums.messages import SampledSlot, Slot, SlotResult
from veilgrid.community.sums.schedule import LiveTerms
from veilgrid.control.secure_signal import (
    FORECAST,
    SUBSTATION,
    GroupHistory,
    SignalResult,
    compute_signal,
)
from veilgrid.control.signal import SIGNAL_RESOLUTION, next_weights
from veilgrid.machine import Effect, Event, NodeId, Send
from veilgrid.mpc import Engine, Mailbox, MpcCoroutine, Submission
from veilgrid.mpc.inputs.client import CheckedSubmission

_INTAKE_MAX_S: Final = 5.0
_WINDOW_MAX_S: Final = 3.0
_TIMEOUT_S: Final = 5.0
_START_SHARE_MAX: Final = 0.5
"""After this share of its window, the others might give up before an attempt reaches them."""


@dataclass
class GroupState:
    """What a party carries from slot to slot. After a restart, the other parties supply it.

    Attributes
    ----------
    weights, index
        The members' weights after the slot with this index.
    held
        Each member's last offer in a slot that is over.
    suspects
        The sets of parties whose last attempt began, but gave this party no result in time. Only
        this party knows them, and it forgets them in a restart.
    """

    weights: dict[str, int] = field(default_factory=dict)
    index: int = 0
    held: dict[str, CheckedSubmission] = field(default_factory=dict)
    suspects: set[tuple[int, ...]] = field(default_factory=set)


class _HeldOffers(Mailbox):
    """Offers of earlier slots, each of which is signed for its own session."""

    def accept_from_quorum(self, submission: Submission) -> str:
        """Store a forwarded offer of any slot; an honest party is among those that hold it."""
        self.session = submission.session
        return self.accept(submission)


class LiveSlot:
    """Collects offers, and then tries each set of parties in turn until one of them locks the slot.

    A slot that fails after that is not repeated, because two samples of noise say more than one.
    Instead, a corrupt party is left out of later slots [security 2.4]. If there is a standby, each
    set of parties has two turns:

    1. In the first pass, this party skips its `GroupState.suspects`. An attempt has to begin within
       its own window, so that a late message cannot disturb the attempt of an honest set.
    2. In the second pass, any set may compute, and a result clears it of suspicion.
    """

    def __init__(
        self,
        context: PartyContext,
        slot: Slot,
        terms: LiveTerms,
        group: GroupState,
        reliability: ReliabilityRecord,
    ) -> None:
        self._reliability = reliability
        self._unreliable = reliability.forecasts(terms.query.replaced_count_max)
        self._context, self._slot, self._terms, self._group = context, slot, terms, group
        schedule, period_s = context.schedule, context.schedule.period_s
        self._start_s = slot.index * period_s
        self._first_attempt_s = self._start_s + min(period_s / 4, _INTAKE_MAX_S)
        self._window_s = min(period_s / 8, _WINDOW_MAX_S)
        self.end_s = (slot.index + 2) * period_s
        has_standby = len(schedule.parties) > schedule.computing_count
        set_count = len(schedule.parties) if has_standby else 0
        self._first_pass = range(slot.index, slot.index + set_count)
        self._numbers = range(slot.index, slot.index + max(2 * set_count, 1))
        self._is_reviewed = False
        self._offers = context.mailbox(slot, terms.clients)
        self._attempts, self._is_early = self._new_attempts(), context.clock() < self._start_s
        self._last_held: tuple[object, int] = None, 0
        self._earlier_weights: dict[str, int] | None = None
        self._is_locked = self._is_over = False
        self.result: SlotResult | None = None

    def on_input(self, sender: NodeId, submission: Submission) -> list[Effect]:
        """Store an offer. One that comes too late for this slot can still be held in the next."""
        if submission.client in (sender, SUBSTATION):
            self._offers.accept(submission)
        return []

    def on_event(self, attempt: int, event: Event) -> list[Effect]:
        """Pass a message or a timer to an attempt."""
        self._update_terms()
        if attempt not in self._numbers or self._is_over:
            return []
        is_late = self._windows_passed(self._context.clock()) >= self._numbers.index(attempt) + 1
        if attempt in self._first_pass and is_late and not self._attempts.has_keys(attempt):
            return []
        effects = self._attempts.handle(attempt, event)
        if attempt in self._attempts.finished and attempt not in self._first_pass:
            self._group.suspects.discard(self._attempts.members(attempt))
        return effects

    def on_report(self, sender: NodeId, confirmed: SlotResult | None) -> None:  # noqa: ARG002
        """End the attempts of a party on standby once the others have a result."""
        if confirmed is not None and not self._is_locked:
            self._is_over = True
        self.result = self.result or confirmed

    def due_s(self, now_s: float) -> float:
        """Return the start of the next attempt's window, or the end of the slot."""
        if self._is_locked or self._is_over or not self._offers.received:
            return self.end_s
        starts_s = (self._first_attempt_s + k * self._window_s for k in range(len(self._numbers)))
        return next((start_s for start_s in starts_s if start_s > now_s), self.end_s)

    def on_tick(self, now_s: float) -> list[Effect]:
        """Start the attempt that is due."""
        self._update_terms()
        if now_s < self._first_attempt_s or not self._offers.received:
            return []
        if self._earlier_weights is None:
            self._advance_weights()
        if now_s >= self._start_s + self._context.schedule.period_s:
            self._review_first_pass()
        if self._is_locked or self._is_over or self._attempts.running():
            return []
        window, elapsed = divmod(self._windows_passed(now_s), 1.0)
        attempt = self._numbers[min(int(window), len(self._numbers) - 1)]
        if attempt in self._first_pass:
            is_suspect = self._attempts.members(attempt) in self._group.suspects
            if is_suspect or elapsed > _START_SHARE_MAX:
                return []
        return self._attempts.start(attempt)

    def _windows_passed(self, now_s: float) -> float:
        return (now_s - self._first_attempt_s) / self._window_s

    def _review_first_pass(self) -> None:
        """Suspect the sets that have begun, but not finished by the end of the slot's period."""
        if self._is_reviewed:
            return
        self._is_reviewed = True
        attempts = self._attempts
        for attempt in self._first_pass:
            if attempts.has_keys(attempt) and attempt not in attempts.finished:
                self._group.suspects.add(attempts.members(attempt))

    def hold_offers(self) -> None:
        """Keep this slot's offers for the members that are silent in later ones."""
        received, (last, count) = self._offers.received, self._last_held
        if last is self._group.held and count == len(received):
            return  # This is called for each of the next slot's messages.
        held = self._group.held | {n: received[n] for n in received if n not in self._unreliable}
        self._group.held = {name: held[name] for name in self._terms.holdable if name in held}
        self._last_held = self._group.held, len(received)

    def keep_sample(self) -> None:
        """Store the offers for the daily audit, if the parties' coin has chosen this slot."""
        if self.result is not None and (sample := self.result.sample) is not None:
            offers = [checked.submission for checked in self._offers.received.values()]
            self._reliability.keep(self._terms.day, self._slot.index, sample, offers)

    @property
    def has_failed(self) -> bool:
        """True if offers have arrived, but no attempt has finished."""
        return self.result is None and bool(self._offers.received)

    def _new_attempts(self) -> Attempts:
        context, query = self._context, self._terms.query
        return Attempts(
            context, self._slot, query, _TIMEOUT_S, self._program, self._on_finished, query
        )

    def _update_terms(self) -> None:
        """Take the terms at the slot's start, so that an early offer keeps out no new request."""
        if self._is_early and self._context.clock() >= self._start_s:
            self._is_early = False
            if (terms := self._context.schedule.live_terms(self._slot)) and terms != self._terms:
                self._terms, self._offers.clients = terms, dict(terms.clients)
                self._attempts = self._new_attempts()

    def _advance_weights(self) -> None:
        """Follow the weights from the offers received, since this party may be on standby."""
        group, query = self._group, self._terms.query
        self._earlier_weights, group.index = group.weights, self._slot.index
        fresh = self._offers.received.keys() - {SUBSTATION, *self._unreliable}
        if len(fresh & set(query.independent)) >= query.needed:
            group.weights = next_weights(group.weights, sorted(fresh), query.period_s)

    def _program(self, mpc: Engine, members: tuple[int, ...]) -> MpcCoroutine[SignalResult]:
        context, terms, group = self._context, self._terms, self._group
        held = context.mailbox(self._slot, terms.holdable, _HeldOffers)
        held.received = group.held
        fresh, held = snapshot(self._offers, members), snapshot(held, members)

        def lock() -> None:
            context.lock(self._slot, None, self.end_s)
            self._is_locked = True

        weights = self._earlier_weights or {}
        forecasts = context.mailbox(self._slot, terms.forecasts, _HeldOffers)
        for forecast in filter(None, self._unreliable.values()):
            forecasts.accept_from_quorum(forecast)
        unreliable = [name for name in self._unreliable if FORECAST + name in terms.forecasts]
        history = GroupHistory(held, weights, unreliable, snapshot(forecasts, members))
        result = yield from compute_signal(mpc, terms.query, fresh, history, lock)
        self._offers.received |= fresh.received  # Others may have forwarded some.
        if group.index == self._slot.index and result.weights is not None:
            group.weights, group.held = result.weights, held.received
        return result

    def _on_finished(self, outcome: SignalResult) -> list[Effect]:
        self._is_over = True
        needed, rejected = self._terms.query.needed, tuple(outcome.rejected)
        self.result = result = SlotResult(self._slot, outcome.member_count, needed, (), rejected)
        values = () if outcome.position is None else (outcome.position,)
        full = SlotResult(self._slot, outcome.member_count, needed, values, rejected)
        if (held := self._terms.held) is not None and outcome.position is not None:
            shortfall_kw = held.shortfall_kw(outcome.position, outcome.shortfall_steps)
            self.result = replace(result, shortfall_kw=shortfall_kw)
            full = replace(full, has_request=True)
        answers = dict.fromkeys(outcome.fresh, full)
        for site in outcome.replaced:
            answers[site] = replace(answers.get(site, result), is_replaced=True)
        if outcome.is_sampled and outcome.position is not None:
            position = round(outcome.position * SIGNAL_RESOLUTION)
            self.result = replace(self.result, sample=SampledSlot(position, tuple(outcome.fresh)))
        return [
            *(
                Send(NodeId(site), answers.get(site, result))
                for site in self._terms.clients
                if site != SUBSTATION
            ),
            *self._context.report(self.result),
        ]
