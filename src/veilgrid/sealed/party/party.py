"""A computing party with security with abort: every attempt needs all parties [sealed 4.6].

The day begins again after silence or a restart, once all parties are back. It ends without a plan
when a check fails.
"""

import copy
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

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
from veilgrid.mpc import Aborted
from veilgrid.sealed.messages import (
    Again,
    Began,
    BidsCommitted,
    DayEnded,
    DayKeyKept,
    DayOver,
    Record,
    Rejoined,
    Stopped,
)
from veilgrid.sealed.party.abort import at_fault, author_of, disputed, first_of
from veilgrid.sealed.party.attempts import Attempts, are_bids_open, is_present, listeners_of
from veilgrid.sealed.party.task_runner import GIVEN_UP, TaskRunner
from veilgrid.sealed.restart import is_signed_restart
from veilgrid.sealed.task_kinds import BIDS
from veilgrid.secret import Secret

_RETURN: Final = "return"
_CLOSE: Final = "close"


class SealedParty(TaskRunner):
    """One of three, or of five to seven parties. The parameters are those of the base class."""

    def _restore(self, records: Sequence[Record]) -> None:
        """Read the journal. After a restart, this party sends nothing more in that attempt."""
        self._attempts, self._gate = Attempts(), b""
        for record in records:
            match record:
                case DayEnded():
                    self._ending.kept = record
                case DayKeyKept(key):
                    self._day_key = Secret(key)
                case Began():
                    self._is_back = True
                    if record.is_from_bids:
                        self.schedule, self._mailboxes = copy.deepcopy(self._opening), {}
                    self._attempts = Attempts(list(record.returned), list(record.nonces))
                    self.agreement = replace(self.agreement, attempt=record.attempt)
                case BidsCommitted():
                    self.schedule = copy.deepcopy(self._opening)
                    self._mailboxes[0], self._gate = self._restored_bids(record), record.result
                    self.schedule.advance(msgspec.msgpack.decode(record.result))

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        if self._is_over:
            return self._too_late(event)
        match event:
            case TimerFired(name) if name == START:
                return self._back() if self._is_back else [*self._announce_key(), *self._begin()]
            case Received(sender, Rejoined() as rejoined) if sender in listeners_of(self.agreement):
                return self._on_rejoined(sender, rejoined)
            case TimerFired(name) if name.startswith((_CLOSE, _RETURN)):
                return self._on_waiting(name)
            case Received(sender, Stopped() as stopped) if sender in self.agreement.parties:
                return self._on_stopped(sender, stopped)
            case Received(sender, DayOver() as over) if sender in self.agreement.parties:
                return self._on_over(sender, over)
            case _:
                return self._handle_task_event(event)

    def _on_bids(self, result: bytes) -> list[Effect]:
        self._gate = result
        return super()._on_bids(result)

    def _on_last_task(self, over: DayOver, result: bytes) -> list[Effect]:
        return self._publish(over, result)

    # -- losses [sealed 4.6] ---------------------------------------------------------------------

    def _on_aborted(self, aborted: Aborted) -> list[Effect]:
        """End the day, or wait for a silent party to come back."""
        if aborted.kind != "silent":
            return self._stop(aborted.reason, aborted.culprits, is_lost=False)
        names, first = self._attempts.unexcused(aborted.culprits, self.me)
        return self._stop_by(names, aborted.reason, first)

    def _stop_by(
        self, culprits: list[str], reason: str, first: tuple[NodeId, Stopped] | None
    ) -> list[Effect]:
        """Stop because a party is silent, or because another stopped; attach its notice."""
        may_follow = self._attempts.may_follow(self.agreement.attempt)
        shown = b"" if first is None else msgspec.msgpack.encode(first[1])
        if first is not None and not culprits:
            reason = disputed(*first)
        return self._stop(reason, culprits, is_lost=may_follow, is_silence=True, cause=shown)

    def _stop(
        self, reason: str, culprits: list[str], *, is_lost: bool, **more: Any
    ) -> list[Effect]:
        agreement = self.agreement
        stopped = self._word(reason, culprits, is_lost=is_lost, **more)
        if not is_lost:
            return self._end_without_result(stopped, self._attempts.record(agreement.attempt))
        effects = [*self._to_listeners(stopped), *self._to_parties(stopped)]
        self._attempts.is_waiting, self._inner, self._former = True, None, None
        self._attempts.stops[self.me] = stopped
        # Who comes back to one party in the last moment does so too late for another.
        effects.append(SetTimer(f"{_CLOSE} {agreement.attempt}", 5 * self._patience_ns // 2))
        effects.append(SetTimer(f"{_RETURN} {agreement.attempt}", 3 * self._patience_ns))
        return [*effects, *self._once_all_know()]

    def _back(self) -> list[Effect]:
        """Tell the other parties of a restart, after which the attempt cannot continue."""
        if self._ending.kept is not None:
            self._is_over = True
            return [Decide(self._ending.kept)]
        if self._has_given_up:
            return self._stop(GIVEN_UP, [], is_lost=False)
        if not self._attempts.may_follow(self.agreement.attempt):
            return self._stop("a party was lost too often", [str(self.me)], is_lost=False)
        return self._stop("a party restarted", [str(self.me)], is_lost=True)

    def _on_rejoined(self, group: NodeId, rejoined: Rejoined) -> list[Effect]:
        """Begin another attempt for a site process that has restarted and lost its state."""
        if rejoined.is_new:
            return self._on_new(group, rejoined)
        if group == self.agreement.agent:
            return [Send(group, self._again)] if self._again else []
        if rejoined.day != self.agreement.day or self._attempts.is_waiting:
            return []  # Another attempt follows anyway.
        if rejoined.group != group or not self._is_new_restart(rejoined):
            return []
        if resent := self._resent_again(group, rejoined):
            return resent
        if refusal := self._refusal(rejoined.group):
            return [self._farewell(group, refusal)]
        return self._stop_for_restart(rejoined)

    def _is_new_restart(self, restart: Rejoined) -> bool:
        is_counted = restart.nonce in self._attempts.nonces
        return not is_counted and is_signed_restart(restart, self.agreement)

    def _on_new(self, group: NodeId, rejoined: Rejoined) -> list[Effect]:
        """Send this party's key of the day to a new site process, unless the gate is closed."""
        if rejoined.day != self.agreement.day or self._attempts.is_waiting:
            return []  # All hear the keys when the next attempt begins.
        if self.schedule.task.kind == BIDS and not self._is_running:
            word = [] if self._again is None else [Send(group, self._again)]
            return [*word, Send(group, self._own_key)]
        if group == self.agreement.agent:
            return []  # It is told at the end.
        return [self._farewell(group, "gate closure was over when this process started")]

    def _refusal(self, group: str) -> str:
        """Return why a restarted process of sites gets no new attempt, or an empty string."""
        if not is_present(self.agreement, group, self.schedule.absent):
            return "no bid of this process counts"
        return "" if self._attempts.may_return(group) else "this process was lost too often"

    def _stop_for_restart(self, restart: Rejoined) -> list[Effect]:
        self._attempts.returned.append(restart.group)
        self._attempts.nonces.append(restart.nonce)
        reason = "a process of sites restarted"
        return self._stop(reason, [restart.group], is_lost=True, restart=restart)

    def _on_over(self, sender: NodeId, over: DayOver) -> list[Effect]:
        """Accept the outcome of the day once more than ``degree`` parties report it."""
        if not self._attempts.is_waiting or over.day != self.agreement.day:
            return []
        is_believed = self._ending.is_believed(self.agreement, sender, over)
        return self._end(over) if is_believed else []

    def _on_stopped(self, messenger: NodeId, stopped: Stopped) -> list[Effect]:
        agreement, attempts = self.agreement, self._attempts
        author = author_of(stopped, agreement.parties, self._keys)
        if author is None or author == self.me or stopped.day != agreement.day:
            return []
        if stopped.attempt == agreement.attempt + 1:
            self._early.keep_stop(author, stopped)
            return []
        is_late = attempts.is_closing and author == messenger and author not in attempts.stops
        if stopped.attempt != agreement.attempt or (is_late and stopped.is_lost):
            return []
        attempts.note(author, stopped)
        if not attempts.is_waiting:
            return self._on_first_stop(author, stopped)
        are_gone = len(attempts.ended) > agreement.degree
        return self._given_up() if are_gone else self._once_all_know()

    def _on_first_stop(self, author: NodeId, stopped: Stopped) -> list[Effect]:
        """Stop after another party has timed out or restarted; failed checks arrive as alarms."""
        if not (stopped.is_lost or stopped.is_silence):
            return []
        author, first = first_of(author, stopped, self.agreement, self._keys)
        self._attempts.note(author, first)
        if first.restart is not None and is_signed_restart(first.restart, self.agreement):
            if self._is_new_restart(first.restart) and not self._refusal(first.restart.group):
                return self._stop_for_restart(first.restart)
            # Its author may have heard of that restart late, so neither it nor the site is blamed.
            return self._stop_by([], "a party reported a restart that was already counted", None)
        inner = self._former if first.task < self.schedule.task.number else self._inner
        if inner is not None and inner.state.is_aborted:
            return []  # This party has aborted as well, and reports that by itself.
        return self._stop_by(at_fault(author, first, inner), first.reason, (author, first))

    def _once_all_know(self) -> list[Effect]:
        """Begin the next attempt once all parties have stopped, from the bids if all have them."""
        stops = list(self._attempts.stops.values())
        if not self._attempts.is_waiting or len(stops) < len(self.agreement.parties):
            return []
        has_bids = 0 in self._mailboxes and self.schedule.task.number > 0
        is_from_bids = are_bids_open(stops) or not has_bids
        # Where one party begins again, all can: whom one has heard, everybody has.
        others = [party for party in self.agreement.parties if party != self.me]
        known = self._attempts.stops.items()
        effects: list[Effect] = [
            Send(to, one) for name, one in known for to in others if to != name
        ]
        self.agreement = replace(self.agreement, attempt=self.agreement.attempt + 1)
        self._attempts.begin()
        ahead = self._early.of_attempt()
        if is_from_bids:
            self.schedule, self._mailboxes = copy.deepcopy(self._opening), {}
        else:
            self.schedule.begin_again()
            self._mailboxes = {0: self._mailboxes[0]}
        attempt = self.agreement.attempt
        gate = b"" if is_from_bids else self._gate
        word = Again(self.agreement.day, attempt, is_from_bids, gate)
        effects.append(Persist(self._attempts.record(attempt, is_from_bids=is_from_bids)))
        self._again = word
        effects += [*self._to_listeners(self._own_key), *self._to_listeners(word)]
        effects += self._begin()
        for event in ahead:
            effects += self.handle(event)
        return effects

    def _on_waiting(self, name: str) -> list[Effect]:
        kind, _, attempt = name.partition(" ")
        if attempt != str(self.agreement.attempt):
            return []
        self._attempts.is_closing = True
        return self._given_up() if kind == _RETURN else []

    def _given_up(self) -> list[Effect]:
        """End the day, because a party did not come back or the others have ended it."""
        if not self._attempts.is_waiting:
            return []
        reason, culprits = self._attempts.verdict(self.agreement, self.me)
        return self._stop(reason, culprits, is_lost=False)
