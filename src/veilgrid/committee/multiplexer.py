"""Run one state machine per query inside a single process.

Each query has its own rounds, source keys, reputations and privacy budget, as if it were a separate
committee. Its messages and journal records are wrapped with its name. A committee's only query has
no name, and its messages and records are not wrapped.

The state machines do no I/O. They return effects, of which ``Decide`` hands an outcome to the
surrounding process.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from veilgrid.committee.messages import CoordinatorRecord, Message, PartyRecord
from veilgrid.errors import invariant
from veilgrid.machine import (
    START,
    Compute,
    Decide,
    Effect,
    Event,
    Machine,
    Persist,
    Received,
    Send,
    SetTimer,
    TimerFired,
)


class QuestionMessage(msgspec.Struct, frozen=True, tag=True):
    """A message that belongs to one named query."""

    question: str
    message: Message


class QuestionRecord(msgspec.Struct, frozen=True, tag=True):
    """A journal record that belongs to one named query."""

    question: str
    record: PartyRecord | CoordinatorRecord


@dataclass(frozen=True, slots=True)
class QuestionEvent:
    """An event or outcome of one query; it never leaves the process."""

    question: str
    what: Any


class QueryMultiplexer:
    """A state machine that dispatches events to ``machines``, which are keyed by query name."""

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self._machines = dict(machines)

    def handle(self, event: Event) -> list[Effect]:
        """Dispatch an event to the state machine of its query."""
        match event:
            case TimerFired(name) if name == START:
                return [effect for name in self._machines for effect in self._step(name, event)]
            case TimerFired(name):
                query_name, _, timer = name.partition("/")
                return self._step(query_name, TimerFired(timer))
            case Received(sender, QuestionMessage(name, payload) | QuestionEvent(name, payload)):
                return self._step(name, Received(sender, payload))
            case Received():
                return self._step("", event)
            case _:
                return []

    def _step(self, question: str, event: Event) -> list[Effect]:
        machine = self._machines.get(question)
        if machine is None:
            return []
        return [_wrap_effect(question, effect) for effect in machine.handle(event)]


def _wrap_effect(question: str, effect: Effect) -> Effect:
    """Wrap an effect with the name of its query."""
    match effect:
        case SetTimer(name, delay_ns):
            return SetTimer(f"{question}/{name}", delay_ns)
        case Decide(outcome):
            return Decide(QuestionEvent(question, outcome))
        case Send(to, message) if question:
            return Send(to, QuestionMessage(question, message))
        case Persist(record, replaced) if question:
            invariant(not replaced, "records of a committee replace none")
            return Persist(QuestionRecord(question, record))
        case Compute():
            invariant(False, "a committee computes in its own process")
    return effect


def records_of(question: str, records: Iterable[Any]) -> list[Any]:
    """Return the records of one query from a journal."""
    if not question:
        return [record for record in records if not isinstance(record, QuestionRecord)]
    return [
        record.record
        for record in records
        if isinstance(record, QuestionRecord) and record.question == question
    ]


def retention_for(
    questions: Iterable[str], retain_one: Callable[[Sequence[Any]], Sequence[Any]]
) -> Callable[[Sequence[Any]], list[Any]]:
    """Extend a single query's journal compaction function to all queries."""

    def retain(records: Sequence[Any]) -> list[Any]:
        return [
            QuestionRecord(query_name, record) if query_name else record
            for query_name in questions
            for record in retain_one(records_of(query_name, records))
        ]

    return retain
