"""Approximate range proofs for secret-shared client vectors [mpc 7.8].

Comparisons are correct only for numbers within their bound, but a client can send any field
element. After all vectors are fixed, the parties therefore sum public random subsets of each. A sum
of honest elements is small. Of two sums that differ by one element far out of range, at most one is
small, so such an element survives each subset with probability at most one half.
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
"""Number of random subsets; an element out of range passes with probability at most 2**-40."""

GROUP_MAX: Final = 1 << 10
"""Maximum size of a group; an accepted element exceeds its bound at most by twice this factor."""

_DROPPED_STEP: Final = 8
"""Dropped bits are a multiple of this, so that groups with similar bounds share a circuit."""


@dataclass(frozen=True, slots=True)
class BoundedVector:
    """A client's vector, with the bound for each run of consecutive elements.

    Attributes
    ----------
    data
        Shares of the vector, whose magnitudes are not yet known to be bounded.
    runs
        Pairs of a number of elements and their bound, which together cover the vector.
    """

    data: Words
    runs: Sequence[tuple[int, int]]

    def groups(self) -> list[tuple[Words, int]]:
        """Group the elements by bound, and return each group with the bound of its sums.

        The groups are not scaled to a common bound, because scaling can make a large field element
        look small.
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
    """Open which clients sent an element out of range, and nothing else.

    Parameters
    ----------
    mpc
        The engine. The parties must already have agreed on all vectors.
    parts
        Each client's vectors and bounds. In a vector that passes, no element exceeds its bound
        times twice :data:`GROUP_MAX`. Honest vectors always pass.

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
    """Shares of one group's subset sums, their bound, and the bits that comparisons drop."""

    client: str
    sums: Words
    edge: int
    dropped: int


def _drawn(mpc: Engine, stream: Stream, client: str, elements: Words, edge: int) -> _SubsetSums:
    """Sum :data:`DRAWS` random subsets.

    Even the largest subset omits some elements, which keeps honest sums away from the bound.
    Comparisons may err inwards by that margin, and can therefore ignore the low bits.
    """
    count = len(elements)
    words = stream.words((DRAWS * count + 63) // 64)
    chosen = np.unpackbits(words.view(np.uint8), bitorder="little")[: DRAWS * count]
    chosen = chosen.reshape(DRAWS, count)
    room = edge // count * (count - int(chosen.sum(axis=1, dtype=np.uint16).max()))
    places = max((2 * room // lost_max(mpc, 1)).bit_length() - 1, 0)
    return _SubsetSums(client, subset_sums(elements, chosen), edge, places - places % _DROPPED_STEP)


def _slacks(mpc: Engine, groups: Sequence[_SubsetSums], dropped: int) -> Shares:
    """Return each sum's slack to both bounds, less the comparison error: (group, side, draw)."""
    edges = mpc.constant([one.edge - lost_max(mpc, dropped) // 2 for one in groups])
    ceiling, sums = edges.repeat(DRAWS).data, np.concatenate([one.sums for one in groups])
    sides = PRIME_FIELD.subtract(ceiling, sums), PRIME_FIELD.add(ceiling, sums)
    slacks = np.stack([one.reshape(-1, DRAWS, 2) for one in sides], axis=1).reshape(-1, 2)
    return mpc.wrap(slacks, 2 * max(one.edge for one in groups))


def not_negative(mpc: Engine, values: Shares, honest_max: int) -> Steps[list[bool]]:
    """Open which elements are non-negative, correctly for arbitrary field elements.

    Honest elements stay below ``honest_max`` in magnitude. An element above about ``2**125`` counts
    as negative.
    """
    found = yield from mpc.signs_anyhow(values.claim(honest_max))
    return [not bit for bit in (yield from mpc.open_signs(found))[0]]
