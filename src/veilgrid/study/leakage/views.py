"""Record the view of each party, site and observer while a sealed day runs [sealed 8.2].

A view is everything that a participant receives or can compute from it: a party's shares of the
sites' inputs, all its incoming messages, and the public outputs.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec
import numpy as np

from veilgrid.coordination.public.public_day import PublicDay, plans_alone
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.machine import Effect, Event, NodeId, Received, Send
from veilgrid.mpc import Mailbox
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, words_of
from veilgrid.mpc.messages import Said
from veilgrid.mpc.prss import client_words
from veilgrid.sealed.iteration.inputs import vector
from veilgrid.sealed.keys import AGENT_NODE, SITES
from veilgrid.sealed.messages import DayOver, Notice
from veilgrid.sealed.party.party import SealedParty
from veilgrid.sealed.scheme import cast_of, coordination_of, step_in_memory
from veilgrid.secret import Randomness

WORDS_MAX: Final = 1 << 22
"""The maximum number of received words that are recorded for a party."""

PartyView = dict[tuple[str, int, int], Words]
"""The recorded words by task, round and sender."""


OPEN: Final = ("output", "roster")
"""Labels of the rounds that open intended outputs or that list the clients' submissions."""


class RecordingParty(SealedParty):
    """An honest party that records everything that it receives."""

    words: dict[tuple[int, int, int], Words]
    _word_count: int
    _results: set[tuple[bytes, int]]
    _sessions: dict[bytes, int]
    _kinds: dict[int, str]

    def watch(self) -> None:
        """Start recording."""
        self.words, self._word_count, self._results = {}, 0, set()
        self._sessions, self._kinds = {}, {}

    def handle(self, event: Event) -> list[Effect]:
        """Record the message, then handle it like any party."""
        match event:
            case Received(sender, Said() as message) if sender in self.agreement.parties:
                self._record_words(message, sender)
        self._record_kind()
        effects = super().handle(event)
        for effect in effects:
            if isinstance(effect, Send) and isinstance(effect.message, Said):
                self._mark_output_rounds()
                self._record_words(effect.message, self.me)
        return effects

    def _mark_output_rounds(self) -> None:
        """Mark the rounds that open intended outputs, which differ between days by design."""
        for party in (self._inner, self._former):
            for place, record in party.state.rounds.items() if party is not None else ():
                if any(label in record.label for label in OPEN):
                    self._results.add((party.session, place))  # type: ignore[union-attr]

    def hidden(self) -> PartyView:
        """Return the messages of the rounds that open no output.

        Tasks are keyed by their kind and occurrence, so that those of two days can be matched.
        """
        results = {(self._task_of(session), place) for session, place in self._results}
        return {
            (self._kinds.get(task, "-"), place, author): words
            for (task, place, author), words in self.words.items()
            if (task, place) not in results
        }

    def _record_kind(self) -> None:
        task = self.schedule.task
        if task.number not in self._kinds:
            earlier = sum(kind.startswith(f"{task.kind} ") for kind in self._kinds.values())
            self._kinds[task.number] = f"{task.kind} {earlier}"

    def _record_words(self, message: Said, author: NodeId) -> None:
        key = (self._task_of(message.session), message.round, self.agreement.parties.index(author))
        if key not in self.words and self._word_count < WORDS_MAX and message.shared:
            words = words_of(message.shared)
            self._word_count += words.size
            self.words[key] = words

    def _task_of(self, session: bytes) -> int:
        for number in range(len(self._sessions), self.schedule.task.number + 2):
            self._sessions[self.agreement.session(number)] = number
        return self._sessions.get(session, -1)

    def _forget(self) -> None:
        """Keep all state, so that the audit can read it afterwards."""

    def mailbox(self, number: int) -> Mailbox:
        """Return what sites sent for a task."""
        return self._mailboxes[number]

    def shares(self, number: int, name: str) -> Words:
        """Return this party's shares of a site's input to a task."""
        engine = self._inner.state.engine if self._inner is not None else None
        return vector(engine, self._mailboxes[number], name, 2**60).data  # type: ignore[arg-type]


@dataclass
class RecordedViews:
    """The views of one recorded day.

    Attributes
    ----------
    opened
        The public output of each task.
    padded
        The padded private outputs as bytes, by task and bus.
    payments : by bus, currency
        The payments that the settlement agent received.
    """

    public: PublicDay
    parties: list[RecordingParty]
    coordination: Any
    degree: int
    tasks: list[tuple[int, str, int]] = field(default_factory=list)
    opened: list[dict[str, Any]] = field(default_factory=list)
    padded: dict[int, dict[int, bytes]] = field(default_factory=dict)
    payments: dict[int, float] = field(default_factory=dict)

    def known_part(self, coalition: Sequence[int], number: int, name: str) -> Words:
        """Return a site's vector minus the expansion of all seeds that a coalition holds."""
        total = PRIME_FIELD.from_words(
            words_of(
                self.parties[coalition[0]].mailbox(number).received[name].submission.correction
            )
        )
        seen = set()
        for place in coalition:
            received = self.parties[place].mailbox(number).received[name]
            for members, seed in received.seeds.items():
                if members not in seen:
                    seen.add(members)
                    words = client_words(seed, members, 2 * len(total))
                    total = PRIME_FIELD.add(total, PRIME_FIELD.from_words(words))
        return np.asarray(total)

    def names(self, number: int) -> list[str]:
        """Return the clients that submitted an input to a task."""
        return sorted(self.parties[0].mailbox(number).received)

    def numbers(self) -> list[int]:
        """Return the tasks for which sites sent something."""
        return sorted(
            n for n in self.parties[0]._mailboxes if self.parties[0]._mailboxes[n].received
        )


def record(
    day: Day,
    limits: Limits,
    randomness: Randomness,
    *,
    party_count: int = 3,
    degree: int = 1,
) -> RecordedViews:
    """Run a day and keep everybody's view."""
    public = PublicDay.of(day, limits)
    cast = cast_of(
        public,
        dict(enumerate(day.sites)),
        plans_alone(day),
        randomness,
        party_count=party_count,
        degree=degree,
    )
    parties: list[RecordingParty] = []
    for machine in cast.machines.values():
        if isinstance(machine, SealedParty):
            machine.__class__ = RecordingParty
            machine.watch()  # type: ignore[attr-defined]
            parties.append(machine)  # type: ignore[arg-type]
    group = cast.group
    seen: list[tuple[int, str, int]] = []

    def follow() -> None:
        task = group.schedule.task
        if not seen or seen[-1][0] != task.number:
            seen.append((task.number, task.kind, task.iteration))

    notices, agent = _Notices(group.handle), cast.machines[AGENT_NODE]
    group.handle = notices  # type: ignore[method-assign]
    agent.handle = notices.passing(agent.handle)  # type: ignore[method-assign,assignment]
    with cast.pool:
        driven = step_in_memory(cast.machines, follow)
    plan = coordination_of(day, driven, SITES, public.register.unit)
    payments = driven.outcomes[AGENT_NODE][0].payments
    opened = notices.results()
    return RecordedViews(public, parties, plan, degree, seen, opened, notices.padded, payments)


class _Notices:
    """Records the public outputs on their way to the sites and the settlement agent."""

    def __init__(self, passed: Any) -> None:
        self._passed = passed
        self._by_task: dict[int, bytes] = {}
        self.padded: dict[int, dict[int, bytes]] = {}

    def __call__(self, event: Event) -> list[Effect]:
        if isinstance(event, Received) and isinstance(event.message, Notice):
            self._by_task.setdefault(event.message.task, event.message.result)
            if event.message.own:
                self.padded.setdefault(event.message.task, event.message.own)
        return self._passed(event)  # type: ignore[no-any-return]

    def passing(self, passed: Callable[[Event], list[Effect]]) -> Callable[[Event], list[Effect]]:
        """Record the settlement agent's messages too."""

        def handle(event: Event) -> list[Effect]:
            match event:
                case Received(_, DayOver(task=after, own=own)) if own:
                    self.padded[after - 1] = {**self.padded.get(after - 1, {}), **own}
            return passed(event)

        return handle

    def results(self) -> list[dict[str, Any]]:
        return [
            msgspec.msgpack.decode(result) | {"task": number}
            for number, result in sorted(self._by_task.items())
        ]
