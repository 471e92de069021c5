"""Several questions of one committee: a machine for each, in one process of each organisation.

Every question has rounds, sources' keys, a memory and a privacy budget of its own, as if it were a
committee of its own. What its machine says and keeps carries its name; that of an only question
has none, and nothing is added.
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
    """A message about one question."""

    question: str
    message: Message


class QuestionRecord(msgspec.Struct, frozen=True, tag=True):
    """Journal: a record of one question."""

    question: str
    record: PartyRecord | CoordinatorRecord


@dataclass(frozen=True, slots=True)
class QuestionEvent:
    """An event or an outcome of one question; it stays in the process."""

    question: str
    what: Any


class Several:
    """The machines of all questions as one.

    Parameters
    ----------
    machines
        By question.
    """

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self._machines = dict(machines)

    def handle(self, event: Event) -> list[Effect]:
        """Hand an event to the machine that it is for."""
        match event:
            case TimerFired(name) if name == START:
                return [one for name in self._machines for one in self._step(name, event)]
            case TimerFired(name):
                question, _, inner = name.partition("/")
                return self._step(question, TimerFired(inner))
            case Received(who, QuestionMessage(question, said) | QuestionEvent(question, said)):
                return self._step(question, Received(who, said))
            case Received():
                return self._step("", event)
            case _:
                return []

    def _step(self, question: str, event: Event) -> list[Effect]:
        machine = self._machines.get(question)
        if machine is None:
            return []
        return [_named(question, effect) for effect in machine.handle(event)]


def _named(question: str, effect: Effect) -> Effect:
    """Return an effect with the name of its question."""
    match effect:
        case SetTimer(name, delay_ns):
            return SetTimer(f"{question}/{name}", delay_ns)
        case Decide(outcome):
            return Decide(QuestionEvent(question, outcome))
        case Send(to, message) if question:
            return Send(to, QuestionMessage(question, message))
        case Persist(record, instead_of) if question:
            invariant(not instead_of, "records of a committee replace none")
            return Persist(QuestionRecord(question, record))
        case Compute():
            invariant(False, "a committee computes in its own process")
    return effect


def records_of(question: str, records: Iterable[Any]) -> list[Any]:
    """Return the records of one question from a journal."""
    if not question:
        return [one for one in records if not isinstance(one, QuestionRecord)]
    return [
        one.record
        for one in records
        if isinstance(one, QuestionRecord) and one.question == question
    ]


def needed(
    questions: Iterable[str], of_one: Callable[[Sequence[Any]], Sequence[Any]]
) -> Callable[[Sequence[Any]], list[Any]]:
    """Return what tells which records of a journal are still needed, from the same for one."""

    def kept(records: Sequence[Any]) -> list[Any]:
        return [
            QuestionRecord(question, one) if question else one
            for question in questions
            for one in of_one(records_of(question, records))
        ]

    return kept
