"""The slots of an MPC party: open them when inputs arrive, and close them by the clock."""

import math
from typing import Any

import msgspec

from veilgrid.community.sums.attempts import PartyContext, parse_timer
from veilgrid.community.sums.audit_slot import AuditSlot, ReliabilityRecord
from veilgrid.community.sums.health import SumHealth
from veilgrid.community.sums.live_slot import GroupState, LiveSlot
from veilgrid.community.sums.messages import (
    AttemptMessage,
    Reports,
    Slot,
    SlotInput,
    SlotResult,
)
from veilgrid.community.sums.plan_slot import PlanSlot
from veilgrid.errors import VeilgridError
from veilgrid.machine import Effect, NodeId, Received


class PartySums:
    """Computes the live signal, its daily audit, the day-ahead sums and the envelopes."""

    def __init__(self, context: PartyContext) -> None:
        self._context, self._schedule = context, context.schedule
        self._slots: dict[Slot, LiveSlot | PlanSlot] = {}
        self._group, self._health = GroupState(), SumHealth(context.status)
        self._reliability = ReliabilityRecord(context)
        self._reports = Reports(self._schedule.parties, self._schedule.degree)
        self._recorded: set[Slot] = set()
        self._tried_plans: set[Slot] = set()
        self._tried_index = 0

    def due_s(self) -> float:
        """Return the next time at which `on_tick` has something to do."""
        now_s = self._context.clock()
        return min((state.due_s(now_s) for state in self._slots.values()), default=math.inf)

    def on_tick(self) -> list[Effect]:
        """Start the attempts that are due, and close the slots that are over."""
        now_s, effects = self._context.clock(), list[Effect]()
        present = self._schedule.live_index(now_s)
        for slot, state in sorted(self._slots.items(), key=lambda pair: pair[0].index):
            if isinstance(state, LiveSlot) and slot.index < present:
                state.hold_offers()
            result = state.result
            is_over = now_s >= state.end_s or slot.index > present + 1  # The clock may be set back.
            if not is_over:
                effects += state.on_tick(now_s)
            elif state.has_failed:
                result = SlotResult(slot, has_failed=True)
                effects += self._context.report(result)
            if result is not None and slot not in self._recorded:
                self._recorded.add(slot)
                self._health.record(result)
            if is_over:
                if isinstance(state, LiveSlot):
                    state.keep_sample()
                del self._slots[slot]
                self._recorded.discard(slot)
        return effects

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Handle a site's input or another party's message."""
        is_party = sender in self._schedule.parties
        match message:
            case SlotInput(Slot(kind="audit")) if sender != self._context.operator:
                pass  # Opening the slot reads a day's samples, and fixes them.
            case SlotInput(slot, submission) if state := self._open(slot):
                return state.on_input(sender, submission)
            case AttemptMessage(slot, attempt, inner) if is_party and (state := self._open(slot)):
                return state.on_event(attempt, Received(sender, inner))
            case SlotResult(slot, has_failed=False) if is_party:
                # A party to which the operator has sent no readings has to apply the classes too.
                if state := self._open(slot) if slot.kind == "audit" else self._slots.get(slot):
                    notice = msgspec.structs.replace(message, values=())
                    is_confirmed = self._reports.confirms(sender, notice)
                    state.on_report(sender, notice if is_confirmed else None)
        return []

    def on_timer(self, name: str) -> list[Effect]:
        """Handle a timer that an attempt has set."""
        slot, attempt, event = parse_timer(name)
        return self._slots[slot].on_event(attempt, event) if slot in self._slots else []

    def _open(self, slot: Slot) -> LiveSlot | PlanSlot | None:
        """Return the state of a slot, or None if the clock and the daily inputs allow no such."""
        if slot in self._slots:
            return self._slots[slot]
        context, schedule, now_s = self._context, self._schedule, self._context.clock()
        is_current = not slot.run_id and 0 <= slot.index - schedule.live_index(now_s) <= 1
        try:
            if slot.kind == "audit":
                is_new = slot.run_id > self._reliability.day
                if is_new and (audit_terms := schedule.audit_terms(slot, now_s)):
                    self._slots[slot] = AuditSlot(context, slot, audit_terms, self._reliability)
            elif slot.kind != "live":
                if self._may_try(slot, now_s) and (plan_terms := schedule.plan_terms(slot, now_s)):
                    self._slots[slot] = PlanSlot(context, slot, plan_terms)
            elif is_current and (live_terms := schedule.live_terms(slot)):
                self._slots[slot] = LiveSlot(
                    context, slot, live_terms, self._group, self._reliability
                )
        except VeilgridError as error:
            context.status.set_failure("daily_inputs", str(error))
        if slot in self._slots:
            context.status.set_failure("daily_inputs", "")
        return self._slots.get(slot)

    def _may_try(self, slot: Slot, now_s: float) -> bool:
        """Allow one try to open a plan's slot in each live period, since it reads from the disk."""
        if (index := self._schedule.live_index(now_s)) != self._tried_index:
            self._tried_index, self._tried_plans = index, set()
        if slot in self._tried_plans or not self._schedule.has_plan(slot):
            return False
        self._tried_plans.add(slot)
        return True
