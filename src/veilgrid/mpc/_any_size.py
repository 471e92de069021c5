"""Comparisons that are right for any element of the field, as a client may send it [mpc 7.8].

The usual ones look at as many low bits as a bound asks for. These look at all, behind short masks,
which hide only what honest clients send.
"""

from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from veilgrid.errors import invariant
from veilgrid.mpc._round import Steps, together
from veilgrid.mpc._shares import Shares
from veilgrid.mpc.arithmetic import Arithmetic
from veilgrid.mpc.circuit import (
    COMPARABLE_BITS,
    MASK_BITS,
    SignBits,
    all_ones,
    all_sets,
    block_carries,
    lost_max,
    ones_like,
    planes_of,
    save_carry,
    split_short,
    top_bits,
    top_carry,
)
from veilgrid.mpc.field import PRIME_FIELD, Words


def signs_anyhow(engine: Arithmetic, x: Shares, honest_max: int, dropped: int) -> Steps[SignBits]:
    """Find which elements are below zero as ``circuit.signs`` does, right for elements of any size.

    What is larger than about ``2**125`` counts as below zero: it is known to, since its masked
    opening is none that an honest element could give. Those within ``honest_max``, at most
    ``2**78``, are told by that opening with probability at most ``honest_max / 2**118``.
    """
    if not len(x):
        return SignBits.public([])
    added = lost_max(engine, dropped) // 2
    terms, outside = yield from _summands(engine, x.claim(honest_max), added, dropped)
    return SignBits((yield from top_bits(engine, terms)), outside)


def _summands(
    engine: Arithmetic, x: Shares, added: int, dropped: int
) -> Steps[tuple[list[Words], npt.NDArray[np.bool_]]]:
    """Return planes of the summands of ``x + added``, whose top bit is one from zero up.

    Also which elements are known to be too large for that; only honest ones keep their bound.
    """
    invariant(x.bound.bit_length() <= COMPARABLE_BITS, "honest elements can be hidden")
    sets = len(all_sets(engine))
    bits = MASK_BITS + sets.bit_length()
    offset = 2**bits + added
    split = yield from split_short(engine, x, offset, 0)
    low, high = offset - x.bound, offset + sets * 2**MASK_BITS + x.bound
    outside = _is_below(split.opened, low) | ~_is_below(split.opened, high)
    return planes_of(engine, split, bits + 1 - dropped, first=dropped), outside


@dataclass(frozen=True, slots=True)
class Misfits:
    """Which elements are outside a range, before that opens.

    Attributes
    ----------
    planes : (plane, word, 3)
        Bit-sliced shares; an element is outside if any of its bits is one.
    known : (element,)
        Which are outside whatever these are; public.
    """

    planes: Words
    known: npt.NDArray[np.bool_]

    def unordered(self) -> SignBits:
        """Return all bits of all elements, to ask whether any is one."""
        planes = self.planes.copy()
        planes[:, -1] &= np.uint64(2**64 - 1) >> np.uint64(-len(self.known) % 64)
        hidden = planes.reshape(-1, 3)
        return SignBits(hidden, np.full(64 * len(hidden), self.known.any()))

    def each(self, engine: Arithmetic) -> Steps[Words]:
        """Return one bit an element, (word, 3)."""
        ones = ones_like(engine, self.planes)
        outside: Words = (yield from all_ones(engine, self.planes ^ ones)) ^ ones[0]
        return outside


def misfits(engine: Arithmetic, x: Shares, bits: int) -> Steps[Misfits]:
    """Find which elements of any size are below ``-2**bits``, or ``2**bits`` and more [mpc 7.8].

    With ``2**bits`` added, those within have zeros above their low places. While the bits of a sum
    of two numbers are zeros, the carry out of a place is the disjunction of its two bits: so each
    high place is checked by itself, with one gate.
    """
    terms, outside = yield from _summands(engine, x.claim(2**bits), 2**bits, 0)
    u, v = yield from save_carry(engine, terms)
    low, high = slice(bits + 1), slice(bits + 1, -1)
    blocks, common = yield from together(
        block_carries(engine, u[low], v[low]), engine.both(u[high], v[high])
    )
    planes = u[bits + 1 :] ^ v[bits + 1 :]
    del u, v
    planes[1:] ^= planes[:-1] ^ common
    planes[0] ^= yield from top_carry(engine, *blocks)
    planes[-1] ^= ones_like(engine, planes[-1])
    return Misfits(planes, outside)


def _is_below(elements: Words, limit: int) -> npt.NDArray[np.bool_]:
    """Return which public elements are smaller than a number."""
    low, high = PRIME_FIELD.from_words(elements).T
    above, below = np.uint64(limit >> 64), np.uint64(limit & (2**64 - 1))
    return np.asarray((high < above) | ((high == above) & (low < below)))
