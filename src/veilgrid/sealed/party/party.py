"""A computing party with security with abort: every attempt needs all parties [sealed 4.6].

After a timeout or a restart, a new attempt begins once all parties are back. The day ends without a
plan when a check fails.

In the `sealed` scheme, sites secret-share their data among computing parties, which plan a day by
ADMM under MPC. A *task* is one of the consecutive MPC computations that make up a day. An *attempt*
is one run of the day's protocol; a timeout or a restart can begin another. A site's *bid* is its
secret-shared optimisation problem, to which it commits at gate closure. A *group* is a process that
runs one or more sites. The *settlement agent* collects and pays out the sites' payments. The
*agreement* lists the day's participants, their keys and ``degree``, the number of parties that may
be corrupt. A state machine performs no I/O: ``handle`` takes an event and returns effects, which
send a message, write to the journal, set a timer or output the outcome.
"""

import copy
from collections.abc import Sequence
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
from veilgrid.sealed.party.abort import at_fault, author_of, describe_dispute, root_cause
from veilgrid.sealed.party.attempts import (
    Attempts,
    are_bids_incomplete,
    has_valid_bid,
    listeners_of,
)
from veilgrid.sealed.party.task_runner import GIVEN_UP, TaskRunner
from veilgrid.sealed.restart import is_signed_restart
from veilgrid.sealed.task_kinds import BIDS
from veilgrid.secret import Secret

_RETURN_TIMER: Final = "return"
_CLOSE_TIMER: Final = "close"
"""Timers after an abort: for giving up the day, and for ignoring parties that rejoin late."""


class SealedParty(TaskRunner):
    """One party of three, or of five to seven. The parameters are those of the base class."""

    def _restore(self, records: Sequence[Record]) -> None:
        """Read the journal. After a restart, this party sends nothing more in that attempt."""
        self._attempts, self._bids_result = Attempts(), b""
        for record in records:
            match record:
                case DayEnded():
                    self._ending.result = record
                case DayKeyKept(key):
                    self._day_key = Secret(key)
                case Began():
                    self._has_restarted = True
                    if record.is_from_bids:
                        self.schedule, self._mailboxes = copy.deepcopy(self._initial_schedule), {}
                    self._attempts = Attempts(list(record.returned), list(record.nonces))
                    self.agreement = replace(self.agreement, attempt=record.attempt)
                case BidsCommitted():
                    self.schedule = copy.deepcopy(self._initial_schedule)
                    self._mailboxes[0], self._bids_result = (
                        self._restored_bids(record),
                        record.result,
                    )
                    self.schedule.advance(msgspec.msgpack.decode(record.result))

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        if self._is_over:
            return self._handle_after_end(event)
        match event:
            case TimerFired(name) if name == START:
                return (
                    self._announce_restart()
                    if self._has_restarted
                    else [*self._announce_key(), *self._begin()]
                )
            case Received(sender, Rejoined() as request) if sender in listeners_of(self.agreement):
                return self._on_rejoined(sender, request)
            case TimerFired(name) if name.startswith((_CLOSE_TIMER, _RETURN_TIMER)):
                return self._on_wait_timer(name)
            case Received(sender, Stopped() as notice) if sender in self.agreement.parties:
                return self._on_stopped(sender, notice)
            case Received(sender, DayOver() as notice_of_end) if sender in self.agreement.parties:
                return self._on_over(sender, notice_of_end)
            case _:
                return self._handle_task_event(event)

    def _on_bids(self, result: bytes) -> list[Effect]:
        self._bids_result = result
        return super()._on_bids(result)

    def _on_last_task(self, over: DayOver, result: bytes) -> list[Effect]:
        return self._publish(over, result)

    # -- recovery from timeouts and restarts [sealed 4.6] ------------------------------------------

    def _on_aborted(self, aborted: Aborted) -> list[Effect]:
        """End the day, or wait for a silent party to come back."""
        if aborted.kind != "silent":
            return self._stop(aborted.reason, aborted.culprits, is_lost=False)
        names, cause = self._attempts.unexcused(aborted.culprits, self.me)
        return self._stop_on_timeout(names, aborted.reason, cause)

    def _stop_on_timeout(
        self, culprits: list[str], reason: str, cause: tuple[NodeId, Stopped] | None
    ) -> list[Effect]:
        """Abort because a party is silent, or because another aborted, whose notice is attached."""
        may_retry = self._attempts.may_follow(self.agreement.attempt)
        encoded = b"" if cause is None else msgspec.msgpack.encode(cause[1])
        if cause is not None and not culprits:
            reason = describe_dispute(*cause)
        return self._stop(reason, culprits, is_lost=may_retry, is_silence=True, cause=encoded)

    def _stop(
        self,
        reason: str,
        culprits: list[str],
        *,
        is_lost: bool,
        is_silence: bool = False,
        cause: bytes = b"",
        restart: Rejoined | None = None,
    ) -> list[Effect]:
        """Abort this attempt; the arguments are the fields of the abort notice."""
        agreement = self.agreement
        notice = self._abort_notice(
            reason, culprits, is_lost=is_lost, is_silence=is_silence, cause=cause, restart=restart
        )
        if not is_lost:
            return self._end_without_result(notice, self._attempts.record(agreement.attempt))
        effects = [*self._to_listeners(notice), *self._to_parties(notice)]
        self._attempts.is_waiting, self._inner, self._former = True, None, None
        self._attempts.stops[self.me] = notice
        # A party that returns at the last moment for one peer would be too late for another.
        effects.append(SetTimer(f"{_CLOSE_TIMER} {agreement.attempt}", 5 * self._timeout_ns // 2))
        effects.append(SetTimer(f"{_RETURN_TIMER} {agreement.attempt}", 3 * self._timeout_ns))
        return [*effects, *self._retry_if_all_stopped()]

    def _announce_restart(self) -> list[Effect]:
        """Notify the other parties of a restart, after which the attempt cannot continue."""
        if self._ending.result is not None:
            self._is_over = True
            return [Decide(self._ending.result)]
        if self._has_given_up:
            return self._stop(GIVEN_UP, [], is_lost=False)
        if not self._attempts.may_follow(self.agreement.attempt):
            return self._stop("a party was lost too often", [str(self.me)], is_lost=False)
        return self._stop("a party restarted", [str(self.me)], is_lost=True)

    def _on_rejoined(self, group: NodeId, rejoined: Rejoined) -> list[Effect]:
        """Begin another attempt for a site process that has restarted and lost its state."""
        if rejoined.is_new:
            return self._on_new_process(group, rejoined)
        if group == self.agreement.agent:
            return [Send(group, self._again)] if self._again else []
        if rejoined.day != self.agreement.day or self._attempts.is_waiting:
            return []  # Another attempt follows anyway.
        if rejoined.group != group or not self._is_new_restart(rejoined):
            return []
        if resent := self._resend_attempt_notice(group, rejoined):
            return resent
        if rejection := self._restart_refusal(rejoined.group):
            return [self._exclusion_notice(group, rejection)]
        return self._stop_for_restart(rejoined)

    def _is_new_restart(self, restart: Rejoined) -> bool:
        is_counted = restart.nonce in self._attempts.nonces
        return not is_counted and is_signed_restart(restart, self.agreement)

    def _on_new_process(self, group: NodeId, rejoined: Rejoined) -> list[Effect]:
        """Send this party's ephemeral key to a new site process, unless the gate is closed."""
        if rejoined.day != self.agreement.day or self._attempts.is_waiting:
            return []  # The keys are announced to everyone when the next attempt begins.
        if self.schedule.task.kind == BIDS and not self._is_running:
            attempt_notice = [] if self._again is None else [Send(group, self._again)]
            return [*attempt_notice, Send(group, self._key_announcement)]
        if group == self.agreement.agent:
            return []  # The agent is notified when the day ends.
        return [self._exclusion_notice(group, "gate closure was over when this process started")]

    def _restart_refusal(self, group: str) -> str:
        """Return why a restarted site process gets no new attempt, or an empty string."""
        if not has_valid_bid(self.agreement, group, self.schedule.absent):
            return "no bid of this process counts"
        return "" if self._attempts.may_restart(group) else "this process was lost too often"

    def _stop_for_restart(self, restart: Rejoined) -> list[Effect]:
        self._attempts.returned.append(restart.group)
        self._attempts.nonces.append(restart.nonce)
        reason = "a process of sites restarted"
        return self._stop(reason, [restart.group], is_lost=True, restart=restart)

    def _on_over(self, sender: NodeId, over: DayOver) -> list[Effect]:
        """Accept the outcome of the day once more than ``degree`` parties report it."""
        if not self._attempts.is_waiting or over.day != self.agreement.day:
            return []
        has_quorum = self._ending.reaches_quorum(self.agreement, sender, over)
        return self._end(over) if has_quorum else []

    def _on_stopped(self, sender: NodeId, stopped: Stopped) -> list[Effect]:
        agreement, attempts = self.agreement, self._attempts
        author = author_of(stopped, agreement.parties, self._keys)
        if author is None or author == self.me or stopped.day != agreement.day:
            return []
        if stopped.attempt == agreement.attempt + 1:
            self._early.keep_stop(author, stopped)
            return []
        is_late = attempts.is_closing and author == sender and author not in attempts.stops
        if stopped.attempt != agreement.attempt or (is_late and stopped.is_lost):
            return []
        attempts.note(author, stopped)
        if not attempts.is_waiting:
            return self._on_first_stop(author, stopped)
        have_others_ended = len(attempts.ended) > agreement.degree
        return self._give_up() if have_others_ended else self._retry_if_all_stopped()

    def _on_first_stop(self, author: NodeId, stopped: Stopped) -> list[Effect]:
        """Abort after another party has timed out or restarted.

        Failed checks are not handled here, because the MPC protocol reports them itself.
        """
        if not (stopped.is_lost or stopped.is_silence):
            return []
        author, cause = root_cause(author, stopped, self.agreement, self._keys)
        self._attempts.note(author, cause)
        if cause.restart is not None and is_signed_restart(cause.restart, self.agreement):
            if self._is_new_restart(cause.restart) and not self._restart_refusal(
                cause.restart.group
            ):
                return self._stop_for_restart(cause.restart)
            # Its author may have heard of that restart late, so neither it nor the site is blamed.
            return self._stop_on_timeout(
                [], "a party reported a restart that was already counted", None
            )
        computation = self._former if cause.task < self.schedule.task.number else self._inner
        if computation is not None and computation.state.is_aborted:
            return []  # This party has aborted as well, and reports that by itself.
        return self._stop_on_timeout(
            at_fault(author, cause, computation), cause.reason, (author, cause)
        )

    def _retry_if_all_stopped(self) -> list[Effect]:
        """Begin the next attempt once all parties have stopped, from the bids if all have them."""
        abort_notices = list(self._attempts.stops.values())
        if not self._attempts.is_waiting or len(abort_notices) < len(self.agreement.parties):
            return []
        has_bids = 0 in self._mailboxes and self.schedule.task.number > 0
        repeats_bidding = are_bids_incomplete(abort_notices) or not has_bids
        # Forward the notices, so that if one party can begin the next attempt, all of them can.
        others = [party for party in self.agreement.parties if party != self.me]
        notices = self._attempts.stops.items()
        effects: list[Effect] = [
            Send(to, notice) for name, notice in notices for to in others if to != name
        ]
        self.agreement = replace(self.agreement, attempt=self.agreement.attempt + 1)
        self._attempts.begin()
        buffered = self._early.of_attempt()
        if repeats_bidding:
            self.schedule, self._mailboxes = copy.deepcopy(self._initial_schedule), {}
        else:
            self.schedule.begin_again()
            self._mailboxes = {0: self._mailboxes[0]}
        attempt = self.agreement.attempt
        bids_result = b"" if repeats_bidding else self._bids_result
        attempt_notice = Again(self.agreement.day, attempt, repeats_bidding, bids_result)
        effects.append(Persist(self._attempts.record(attempt, is_from_bids=repeats_bidding)))
        self._again = attempt_notice
        effects += [
            *self._to_listeners(self._key_announcement),
            *self._to_listeners(attempt_notice),
        ]
        effects += self._begin()
        for event in buffered:
            effects += self.handle(event)
        return effects

    def _on_wait_timer(self, name: str) -> list[Effect]:
        kind, _, attempt = name.partition(" ")
        if attempt != str(self.agreement.attempt):
            return []
        self._attempts.is_closing = True
        return self._give_up() if kind == _RETURN_TIMER else []

    def _give_up(self) -> list[Effect]:
        """End the day, because a party did not come back or the others have ended it."""
        if not self._attempts.is_waiting:
            return []
        reason, culprits = self._attempts.verdict(self.agreement, self.me)
        return self._stop(reason, culprits, is_lost=False)
