"""Proofs on shares that no element of a client's vector is out of range [mpc 7.8].

Comparisons are right only for numbers within their bound, and a client can send any element of the
field. So public random subsets of each vector are added up, drawn after all vectors are fixed. A
sum of honest elements is small; of two sums that differ by one element beyond the bound, at most
one is. Such an element survives a draw with probability at most one half.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate, compress, groupby, pairwise
from typing import Final, NamedTuple

import numpy as np

from veilgrid.errors import invariant
from veilgrid.mpc.boolean import is_any_negative, lost_max, numbers_of, signs_of_parts, twin_bits
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.fields import PRIME_FIELD, Words
from veilgrid.mpc.field.prime import row_sums, subset_sums
from veilgrid.mpc.prss import Stream
from veilgrid.mpc.rounds import Steps
from veilgrid.mpc.shares import Shares

DRAWS: Final = 40
"""An element out of range passes with probability at most 2**-40."""

GROUP_MAX: Final = 1 << 10
"""Elements that are added up together; what passes exceeds its bound by at most twice as much."""

_DROPPED_STEP: Final = 8
"""Dropped bits are a multiple of this, so that groups of like bounds share a circuit."""


@dataclass(frozen=True, slots=True)
class BoundedVector:
    """A client's elements in order, and what each run of them should stay below.

    Attributes
    ----------
    data
        Shares of the vector, of unknown size.
    runs
        (number of elements, bound) each, together as long as the vector.
    """

    data: Words
    runs: Sequence[tuple[int, int]]

    def groups(self) -> list[tuple[Words, int]]:
        """Return the elements of each bound together, with what their sums stay below.

        They are not scaled to one bound: a fraction of the field, scaled, looks small.
        """
        ends = [0, *accumulate(count for count, _ in self.runs)]
        invariant(bool(self.runs) and ends[-1] == self.data.shape[0], "runs cover a vector")
        pieces = [self.data[first:last] for first, last in pairwise(ends)]
        out = []
        for bound in sorted({bound for _, bound in self.runs}):
            own = [piece for piece, (_, its) in zip(pieces, self.runs, strict=True) if its == bound]
            elements = np.concatenate(own)
            for first in range(0, elements.shape[0], GROUP_MAX):
                group = np.ascontiguousarray(elements[first : first + GROUP_MAX])
                out.append((group, group.shape[0] * bound))
        return out


def out_of_range(mpc: Engine, parts: Mapping[str, BoundedVector]) -> Steps[list[str]]:
    """Open which clients sent an element beyond its bound; nothing else opens.

    Parameters
    ----------
    mpc
        Where to compute. All vectors must have been agreed on before.
    parts
        By client, vectors and bounds. In a vector that passes no element is larger than its bound
        times twice :data:`GROUP_MAX`; honest ones always pass.

    Notes
    -----
    Let an element exceed twice ``edge``, what honest sums of its group stay below. Fix all other
    choices: the sums with and without it differ by just this element, so they are not both within
    ``[-edge, edge]``. The choice is fair, hence one draw passes with probability at most 1/2,
    :data:`DRAWS` independent ones with ``2**-40``. (Signs in place of subsets would not do: halves
    of the field, an even number of them, add up to small numbers whatever their signs.)
    """
    groups = [(name, *group) for name in sorted(parts) for group in parts[name].groups()]
    if not groups:
        return []
    seed = yield from mpc.coin()
    stream = Stream(seed.to_bytes(16, "little"), b"bounded")
    asked = sorted((_drawn(mpc, stream, *group) for group in groups), key=lambda one: one.dropped)
    batches = [
        (_slacks(mpc, list(some), dropped), dropped)
        for dropped, some in groupby(asked, lambda one: one.dropped)
    ]
    found = yield from signs_of_parts(mpc, batches)
    if not (yield from is_any_negative(mpc, found)):
        return []
    hidden = np.concatenate([one.hidden for one in found])
    twins = yield from twin_bits(mpc, 1, 64 * len(hidden))
    negative = yield from numbers_of(mpc, hidden[np.newaxis], 64 * len(hidden), twins)
    is_used = np.concatenate([np.arange(64 * len(one.hidden)) < len(one.known) for one in found])
    opened = yield from mpc.open_elements(row_sums(negative.data[is_used].reshape(-1, DRAWS, 2)))
    is_known = np.concatenate([one.known for one in found]).reshape(-1, DRAWS).any(axis=1)
    is_wrong = (is_known | (np.array(opened) != 0)).reshape(len(asked), 2).any(axis=1)
    return sorted({one.client for one in compress(asked, is_wrong)})


class _SubsetSums(NamedTuple):
    """Shares of the sums of one group, what they have to stay within, and bits left out of that."""

    client: str
    sums: Words
    edge: int
    dropped: int


def _drawn(mpc: Engine, stream: Stream, client: str, elements: Words, edge: int) -> _SubsetSums:
    """Add up :data:`DRAWS` random subsets.

    The elements that even the largest one lacks keep honest sums off the edge: comparisons may
    err by that much, inwards, and so need not look at the low bits.
    """
    count = len(elements)
    words = stream.words((DRAWS * count + 63) // 64)
    chosen = np.unpackbits(words.view(np.uint8), bitorder="little")[: DRAWS * count]
    chosen = chosen.reshape(DRAWS, count)
    room = edge // count * (count - int(chosen.sum(axis=1, dtype=np.uint16).max()))
    places = max((2 * room // lost_max(mpc, 1)).bit_length() - 1, 0)
    return _SubsetSums(client, subset_sums(elements, chosen), edge, places - places % _DROPPED_STEP)


def _slacks(mpc: Engine, groups: Sequence[_SubsetSums], dropped: int) -> Shares:
    """Return how far sums are from both edges, less what comparing may add: (group, side, draw)."""
    edges = mpc.constant([one.edge - lost_max(mpc, dropped) // 2 for one in groups])
    ceiling, sums = edges.repeat(DRAWS).data, np.concatenate([one.sums for one in groups])
    sides = PRIME_FIELD.subtract(ceiling, sums), PRIME_FIELD.add(ceiling, sums)
    slacks = np.stack([one.reshape(-1, DRAWS, 2) for one in sides], axis=1).reshape(-1, 2)
    return mpc.wrap(slacks, 2 * max(one.edge for one in groups))


def not_negative(mpc: Engine, values: Shares, honest_max: int) -> Steps[list[bool]]:
    """Open which elements are zero or more, right also for those of any size.

    Honest elements stay below ``honest_max`` in magnitude. What is larger than about
    ``2**125`` counts as negative.
    """
    found = yield from mpc.signs_anyhow(values.claim(honest_max))
    return [not bit for bit in (yield from mpc.open_signs(found))[0]]
