"""A party's part in the day-ahead sums or the operating envelopes of one plan."""

import hashlib
import math
from collections.abc import Collection
from typing import Any, Final, cast

import msgspec

from veilgrid.community.sums.attempts import Attempts, PartyContext, snapshot
from veilgrid.community.sums.messages import Slot, SlotResult
from veilgrid.community.sums.schedule import PlanTerms, SlotTerms
from veilgrid.errors import RunAborted
from veilgrid.machine import Effect, Event, NodeId, Send
from veilgrid.mpc import Engine, Mailbox, MpcCoroutine, Submission
from veilgrid.mpc.inputs.agreement import agree_on_submissions

_WINDOW_MIN_S: Final = 1.0
_TIMEOUT_MIN_S: Final = 10.0


class PlanSlot:
    """Collects inputs until all have arrived, or until ``patience_s`` after a quorum has.

    From then on, the clock starts an attempt in every window. The lock fixes the inputs, so a
    repetition has the same result, and attempts go on until enough parties have it.
    """

    def __init__(self, context: PartyContext, slot: Slot, terms: SlotTerms) -> None:
        self._context, self._slot, self._terms, self.end_s = context, slot, terms, terms.end_s
        schedule = context.schedule
        self._window_s = max(schedule.timeout_s / 4, _WINDOW_MIN_S)
        self._inputs = context.mailbox(slot, terms.clients)
        self._public = terms.clients, terms.input_bounds, terms.needed
        self._attempts: Attempts | None = Attempts(
            context,
            slot,
            self._public,
            max(schedule.timeout_s / 2, _TIMEOUT_MIN_S),
            self._program,
            self._on_finished,
            terms,
        )
        self._ready_s, self._is_locked = math.inf, False
        self._finished_parties: set[NodeId] = set()
        self._counted: list[str] = []
        self._parameters: list[int] = []
        self.result: SlotResult | None = None

    def on_input(self, sender: NodeId, submission: Submission) -> list[Effect]:
        """Store an input, or answer a site that repeats it because it lacks the result."""
        if self.result is not None:
            return [self._answer(sender, self.result)]
        if submission.client == sender and not self._is_locked:
            self._inputs.accept(submission)
            now_s, received = self._context.clock(), self._inputs.received
            if len(received) == len(self._terms.clients):
                self._ready_s = -math.inf
            elif self._ready_s == math.inf and self._count(received) >= self._terms.needed:
                self._ready_s = now_s + self._context.schedule.timeout_s
        return []

    def on_event(self, attempt: int, event: Event) -> list[Effect]:
        """Pass a message or a timer to an attempt, and join it if an honest party has begun it."""
        attempts, schedule = self._attempts, self._context.schedule
        distance = abs(attempt - self._context.clock() // self._window_s)
        if attempts is None or (
            distance > len(schedule.parties) and not attempts.is_known(attempt)
        ):
            return []
        effects = attempts.handle(attempt, event)
        if attempts.caller_count(attempt) > schedule.degree:
            effects += attempts.start(attempt)
        return effects

    def on_report(self, sender: NodeId, confirmed: SlotResult | None) -> None:  # noqa: ARG002
        """Stop once so many parties have finished that the honest ones convince every site."""
        self._finished_parties.add(sender)
        if len(self._finished_parties) >= self._context.schedule.computing_count:
            self._attempts, self._is_locked = None, True
            self._inputs.received.clear()

    def due_s(self, now_s: float) -> float:
        """Return the start of the next attempt, or the end of the slot."""
        if self._attempts is None:
            return self.end_s
        next_window_s = (now_s // self._window_s + 1) * self._window_s
        return min(self._ready_s if self._ready_s > now_s else next_window_s, self.end_s)

    def on_tick(self, now_s: float) -> list[Effect]:
        """Start the attempt of the present window, unless its parties are still computing."""
        attempts, attempt = self._attempts, int(now_s // self._window_s)
        if attempts is None:
            return []
        attempts.forget_before(attempt - len(self._context.schedule.parties))
        is_busy = attempts.members(attempt) in map(attempts.members, attempts.running())
        return [] if now_s < self._ready_s or is_busy else attempts.start(attempt)

    @property
    def has_failed(self) -> bool:
        """True if no attempt has finished, although the inputs are there."""
        return self.result is None and self._attempts is not None and self._ready_s < math.inf

    def _count(self, sites: Collection[str]) -> int:
        return sum(site in sites for site in self._terms.independent)

    def _program(self, mpc: Engine, members: tuple[int, ...]) -> MpcCoroutine[dict[str, Any]]:
        inputs = snapshot(self._inputs, members)
        agreed = yield from agree_on_submissions(mpc, inputs, list(inputs.clients), {})
        if self._count(agreed) < self._terms.needed:
            raise RunAborted("too few inputs have reached enough parties")
        parameters = yield from self._agree_on_parameters(mpc)
        yield from mpc.verify_and_agree()
        # After a restart the bounds may differ, and with them the inputs that count.
        encoded = msgspec.msgpack.encode((agreed, self._public, parameters), order="sorted")
        digest = hashlib.sha256(encoded).digest()
        self._context.lock(self._slot, digest, self.end_s)
        inputs.received = {name: inputs.received[name] for name in agreed}
        self._inputs, self._is_locked = snapshot(inputs, members), True
        self._ready_s, self._parameters = -math.inf, parameters
        yield from mpc.check_same_public(digest)  # After this round, all parties have locked.
        return (yield from self._compute(mpc, inputs))

    def _agree_on_parameters(self, mpc: Engine) -> MpcCoroutine[list[int]]:  # noqa: ARG002
        """Return the public numbers on which the result depends besides the terms."""
        yield from ()
        return []

    def _compute(self, mpc: Engine, inputs: Mailbox) -> MpcCoroutine[dict[str, Any]]:
        result: dict[str, Any] = yield from cast("PlanTerms", self._terms).program_of(inputs)(mpc)
        return result

    def _on_finished(self, outcome: dict[str, Any]) -> list[Effect]:
        context, terms = self._context, cast("PlanTerms", self._terms)
        self._counted = outcome["counted"]
        values = tuple(value / terms.scale for value in outcome["values"] or ())
        count, rejected = self._count(self._counted), tuple(outcome["rejected"])
        self.result = result = SlotResult(self._slot, count, terms.needed, values, rejected)
        self.on_report(context.me, None)
        answers = [self._answer(NodeId(site), result) for site in terms.clients]
        return [*answers, *context.report(result)]

    def _answer(self, site: NodeId, result: SlotResult) -> Send:
        is_counted = site in self._counted
        return Send(site, result if is_counted else msgspec.structs.replace(result, values=()))
