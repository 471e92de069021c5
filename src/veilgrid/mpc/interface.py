"""What circuits and checks need of a party's side of a computation [mpc 4].

:class:`~veilgrid.mpc.engine.Engine` offers it, with the circuits and checks that are built on it.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

import numpy as np
import numpy.typing as npt

from veilgrid.mpc.field.fields import PRIME_FIELD, Field, Words
from veilgrid.mpc.rounds import Steps
from veilgrid.mpc.shares import Shares


class CheckFailed(Exception):
    """Somebody deviated; who, is found out in a dispute [mpc 8].

    Attributes
    ----------
    cheaters
        Parties proved to have deviated already.
    """

    def __init__(self, what: str, cheaters: tuple[int, ...] = ()) -> None:
        self.what, self.cheaters = what, cheaters
        super().__init__(what)


class ShareSource(Protocol):
    """Shared randomness and how public and commonly known numbers are shared."""

    me: int
    n: int
    degree: int
    sets: list[tuple[int, ...]]

    def known(self, field: Field, members: tuple[int, ...], vector: Words) -> Words: ...
    def with_known(self, shares: Words, known: Sequence[Words]) -> Words: ...
    def known_octal(self, members: tuple[int, ...], planes: Words) -> Words: ...
    def known_elements(self, members: tuple[int, ...], elements: Words) -> Words: ...
    def constant(self, vector: Words) -> Words: ...
    def raw(self, members: tuple[int, ...], count: int) -> Words: ...
    def random(self, field: Field, count: int) -> Words: ...
    def zero(self, field: Field, count: int) -> Words: ...
    def octal_random(self, count: int) -> Words: ...
    def octal_zero(self, count: int) -> Words: ...
    def lasting_words(
        self, members: tuple[int, ...], count: int, purpose: bytes, first: int = 0
    ) -> Words: ...
    def client_words(
        self, client: str, members: tuple[int, ...], count: int, purpose: bytes = b""
    ) -> Words: ...
    def learn(self, client: str, seeds: Mapping[tuple[int, ...], bytes]) -> None: ...
    def learn_all(self, seeds: Mapping[str, Mapping[tuple[int, ...], bytes]]) -> None: ...


class Arithmetic(Protocol):
    """Products and openings of shares, by one party.

    Attributes
    ----------
    source
        The party's keys.
    n, degree
        Of the committee.
    """

    source: ShareSource
    n: int
    degree: int

    def digest(self) -> bytes: ...
    def constant(self, values: Iterable[int]) -> Shares: ...
    def wrap(self, data: Words, bound: int) -> Shares: ...
    def product(self, field: Field, a: Words, b: Words, width: int) -> Steps[Words]: ...
    def permuted(
        self, members: tuple[int, ...], data: Words, sources: npt.NDArray[np.intp]
    ) -> Steps[Words]: ...
    def summed(self, field: Field, local: Words) -> Steps[Words]: ...
    def both(self, a: Words, b: Words) -> Steps[Words]: ...
    def reveal(self, data: Words) -> Steps[Words]: ...
    def reveal_octal(self, data: Words) -> Steps[Words]: ...
    def coin(self) -> Steps[int]: ...
    def agree(self) -> Steps[None]: ...
    def settle(self) -> Steps[None]: ...


def multiplied(engine: Arithmetic, factors: list[Words], count: int) -> Steps[list[Words]]:
    """Multiply vectors of the prime field in pairs, level by level, until ``count`` are left."""
    while len(factors) > count:
        pairs = len(factors) // 2
        left, right = np.concatenate(factors[:pairs]), np.concatenate(factors[pairs : 2 * pairs])
        joined = yield from engine.product(PRIME_FIELD, left, right, 1)
        factors = [*np.split(joined, pairs), *factors[2 * pairs :]]
    return factors
