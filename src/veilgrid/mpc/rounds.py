"""The messages of one communication round, and concurrent composition of programs [mpc 4.2]."""

from collections.abc import Generator, Mapping, Sequence
from typing import Any, Protocol, TypeVar

import msgspec
import numpy as np

from veilgrid.mpc.field.fields import Words

T = TypeVar("T")


class Round(msgspec.Struct, frozen=True):
    """One party's outgoing data in a round: a broadcast and optional private messages.

    Attributes
    ----------
    shared
        The flat array of words that is broadcast.
    lengths
        The number of words expected from each party; None means as many as this party sends.
    private
        A flat array of words for each party, including this one; None if there are none.
    private_length
        The number of words expected in each party's private message.
    label
        What the round is for; it appears in profiles and in the leakage audit.
    """

    shared: Words
    lengths: tuple[int, ...] | None = None
    private: tuple[Words, ...] | None = None
    private_length: int = 0
    label: str = "open"


class Spoken(Protocol):
    """One party's message in a round, as bytes."""

    @property
    def shared(self) -> bytes: ...
    @property
    def private(self) -> bytes: ...


def misshapen(spoken: Round | None, said: Mapping[int, Spoken], me: int) -> tuple[int, ...]:
    """Return the parties whose message has the wrong length for this round."""
    wrong = []
    for number, one in said.items() if spoken is not None else ():
        size = spoken.shared.size if spoken.lengths is None else spoken.lengths[number - 1]  # type: ignore[union-attr]
        is_private_right = number == me or len(one.private) == 8 * spoken.private_length  # type: ignore[union-attr]
        if len(one.shared) != 8 * size or not is_private_right:
            wrong.append(number)
    return tuple(wrong)


class Incoming(msgspec.Struct, frozen=True):
    """One party's message in a round, as words."""

    shared: Words
    private: Words


Steps = Generator[Round, list[Incoming], T]
"""An MPC program: a generator that yields once per round and returns its result."""

EMPTY = np.empty(0, np.uint64)


def others_than_most(said: Sequence[Words], degree: int) -> tuple[int, ...] | None:
    """Return the parties that differ from the value sent by more than ``degree`` parties.

    The result is ``None`` if all agree, and empty if there is no unique such value.
    """
    octets = [words.tobytes() for words in said]
    if len(set(octets)) == 1:
        return None
    believed = [one for one in octets if octets.count(one) > degree]
    if len(set(believed)) != 1:
        return ()
    return tuple(number for number, one in enumerate(octets, 1) if one != believed[0])


def together(*steps: Steps[Any]) -> Steps[tuple[Any, ...]]:
    """Run programs concurrently, merging the messages of each step into one round."""
    results: list[Any] = [None] * len(steps)
    waiting: dict[int, Round] = {}
    for index in range(len(steps)):
        _advance(steps, index, None, waiting, results)
    while waiting:
        if len(waiting) == 1:
            index, spoken = waiting.popitem()
            _advance(steps, index, (yield spoken), waiting, results)
            continue
        order = sorted(waiting)
        rounds = [waiting[index] for index in order]
        incoming = yield _merged(rounds)
        waiting.clear()
        for index, part in zip(order, _split(rounds, incoming), strict=True):
            _advance(steps, index, part, waiting, results)
    return tuple(results)


def _advance(
    steps: Sequence[Steps[Any]],
    index: int,
    incoming: list[Incoming] | None,
    waiting: dict[int, Round],
    results: list[Any],
) -> None:
    try:
        waiting[index] = next(steps[index]) if incoming is None else steps[index].send(incoming)
    except StopIteration as stop:
        results[index] = stop.value


def _merged(rounds: list[Round]) -> Round:
    n = next((len(one.lengths) for one in rounds if one.lengths is not None), 0)
    sizes = [one.lengths or (one.shared.size,) * n for one in rounds]
    lengths = tuple(map(sum, zip(*sizes, strict=True))) if n else None
    private: tuple[Words, ...] | None = None
    telling = [one for one in rounds if one.private is not None]
    if telling:
        n = len(telling[0].private or ())
        private = tuple(
            np.concatenate([(one.private or ())[i] for one in telling]) for i in range(n)
        )
    return Round(
        np.concatenate([one.shared for one in rounds]),
        lengths,
        private,
        sum(one.private_length for one in rounds),
        "+".join(one.label for one in rounds),
    )


def _split(rounds: list[Round], incoming: list[Incoming]) -> list[list[Incoming]]:
    parts: list[list[Incoming]] = [[] for _ in rounds]
    for party, one in enumerate(incoming):
        at, private_at = 0, 0
        for part, spoken in zip(parts, rounds, strict=True):
            size = spoken.shared.size if spoken.lengths is None else spoken.lengths[party]
            part.append(
                Incoming(
                    one.shared[at : at + size],
                    one.private[private_at : private_at + spoken.private_length],
                )
            )
            at += size
            private_at += spoken.private_length
    return parts
