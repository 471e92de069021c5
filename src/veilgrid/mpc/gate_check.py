"""Compiled kernels for the first two folds of the check of AND gates [mpc 6.3].

Gate number ``64 i + 8 s + l`` is bit ``8 s + l`` of word ``i`` and belongs to block ``l``. Its
weight is the product of three factors, for its word, its byte and its block. The eight bits of a
byte are thus combined with eight public factors, which takes one look-up in a table of 256 sums for
each of the three planes. The blocks of the second fold are the bytes, so its factors are built into
the tables as well.
"""

from typing import Any

import numpy as np
import numpy.typing as npt
from llvmlite import ir  # type: ignore[import-untyped]
from numba import types
from numba.core.cgutils import unpack_tuple
from numba.extending import intrinsic

from veilgrid.mpc.field.binary import product, transpose
from veilgrid.mpc.field.jit import compiled

Words = npt.NDArray[np.uint64]

_OCTET = np.uint64(255)
_LOWEST = 0x0101010101010101
_BUCKET = 32


@compiled
def tables(factors: Words, scales: Words, basis: Words) -> Words:
    """Return for each scale, plane and byte the sum of the set bits' factors: (scale, 3, 256)."""
    out = np.zeros((len(scales), 3, 256), np.uint64)
    for s in range(len(scales)):
        for plane in range(3):
            for bit in range(8):
                value = product(product(factors[bit], basis[plane]), scales[s])
                for below in range(1 << bit):
                    out[s, plane, (1 << bit) + below] = out[s, plane, below] ^ value
    return out


@intrinsic  # type: ignore[untyped-decorator]
def _add_pairs(typing_context: Any, buckets: Any, x: Any, y: Any, z: Any, weight: Any) -> Any:  # noqa: ARG001
    """Add a word of gates to the bucket of each digit of its weight, in eight rotations at once.

    For each plane, a bucket holds x times y rotated by 0 to 7 bits within each byte, followed by z.
    """

    def generate(context: Any, builder: Any, signature: Any, given: Any) -> None:
        word, place = ir.IntType(64), ir.IntType(32)
        turns = ir.VectorType(word, 8)

        def vector(words: list[Any]) -> Any:
            found = turns([0] * 8)
            for lane, one in enumerate(words):
                found = builder.insert_element(found, one, place(lane))
            return found

        def turned(b: Any) -> Any:
            kept = [(255 >> turn) * _LOWEST for turn in range(8)]
            down = builder.and_(builder.lshr(b, turns(list(range(8)))), turns(kept))
            up = builder.shl(b, turns(list(range(8, 0, -1))))
            return builder.or_(down, builder.and_(up, builder.not_(turns(kept))))

        a = [vector([one] * 8) for one in unpack_tuple(builder, given[1])]
        b = [turned(vector([one] * 8)) for one in unpack_tuple(builder, given[2])]
        c = [turns([0] * 8)] * 5
        for j, k in np.ndindex(3, 3):
            c[j + k] = builder.xor(c[j + k], builder.and_(a[j], b[k]))
        rows = [builder.xor(c[0], c[3]), builder.xor(builder.xor(c[1], c[3]), c[4])]
        rows += [builder.xor(c[2], c[4]), vector(unpack_tuple(builder, given[3]))]
        data = context.make_array(signature.args[0])(context, builder, given[0]).data
        start = builder.bitcast(data, turns.as_pointer())
        for digit in range(9):
            value = builder.and_(builder.lshr(given[4], word(7 * digit)), word(127))
            first = builder.mul(builder.add(value, word(128 * digit)), word(len(rows)))
            for k, row in enumerate(rows):
                at = builder.gep(start, [builder.add(first, word(k))])
                builder.store(builder.xor(builder.load(at, align=8), row), at, align=8)

    return types.void(buckets, x, y, z, types.uint64), generate


@compiled
def gram(x: Words, y: Words, z: Words, alpha: Words, beta: Words, basis: Words) -> Words:
    """Return weighted sums over words and bytes, of shape (9, block).

    Row ``r`` holds block ``l`` of x times block ``l + r`` of y, modulo 8, and the last row holds z.
    The products are computed in GF(8), 64 at a time, and summed by each digit of their word's
    weight. Arithmetic in the large field is therefore needed once at the end instead of for every
    gate.
    """
    room = np.zeros(9 * 128 * _BUCKET + 8, np.uint64)
    buckets = room[-(np.int64(room.ctypes.data) // 8) % 8 :]  # No vector in two lines of the cache.
    for i in range(x.shape[0]):
        left, right = (x[i, 0], x[i, 1], x[i, 2]), (y[i, 0], y[i, 1], y[i, 2])
        _add_pairs(buckets, left, right, (z[i, 0], z[i, 1], z[i, 2]), alpha[i])
    sums = np.zeros((_BUCKET, 64), np.uint64)
    row = np.empty(_BUCKET, np.uint64)
    for place in range(62, -1, -1):
        first, half = 128 * (place // 7), 1 << (place % 7)
        row.fill(0)
        for low in range(first, first + half):
            lower, upper = buckets[_BUCKET * low :], buckets[_BUCKET * (low + half) :]
            for k in range(_BUCKET):
                row[k] ^= upper[k]
                lower[k] ^= upper[k]
        for k in range(_BUCKET):
            sums[k, place] = row[k]
    out = np.zeros((9, 8), np.uint64)
    for k in range(27):
        turn, plane = (k % 8, k // 8) if k < 24 else (8, k - 24)
        transpose(sums[k])
        for s in range(8):
            factor = product(basis[plane], beta[s])
            for block in range(8):
                out[turn, block] ^= product(sums[k, 8 * s + block], factor)
    return out


@compiled
def at_points(sums: Words, delta: Words, rows: Words) -> Words:
    """Return the inner product of the blocks that each row combines, from :func:`gram`."""
    out = np.zeros(rows.shape[0], np.uint64)
    for k in range(rows.shape[0]):
        for block in range(8):
            left = product(rows[k, block], delta[block])
            for turn in range(8):
                out[k] ^= product(product(left, rows[k, (block + turn) % 8]), sums[turn, block])
    return out


@compiled
def _look(planes: Words, i: int, s: int, table: Words, scale: int) -> Any:
    shift = np.uint64(8 * s)
    return (
        table[scale, 0, (planes[i, 0] >> shift) & _OCTET]
        ^ table[scale, 1, (planes[i, 1] >> shift) & _OCTET]
        ^ table[scale, 2, (planes[i, 2] >> shift) & _OCTET]
    )


@compiled
def weighted(x: Words, alpha: Words, table: Words) -> Words:
    """Return the combination of blocks times the weights of word and byte: (byte, word).

    The weights of the bytes are the scales of the table.
    """
    out = np.empty((8, x.shape[0]), np.uint64)
    for s in range(8):
        for i in range(x.shape[0]):
            out[s, i] = product(_look(x, i, s, table, s), alpha[i])
    return out


@compiled
def spread(y: Words, table: Words) -> Words:
    """Return the combination of blocks, from a table with one scale: (byte, word)."""
    out = np.empty((8, y.shape[0]), np.uint64)
    for s in range(8):
        for i in range(y.shape[0]):
            out[s, i] = _look(y, i, s, table, 0)
    return out


@compiled
def joined(planes: Words, table: Words) -> Words:
    """Return the combination of blocks, summed over the bytes with their scales: (word,)."""
    out = np.empty(planes.shape[0], np.uint64)
    for i in range(planes.shape[0]):
        total = np.uint64(0)
        for s in range(8):
            total ^= _look(planes, i, s, table, s)
        out[i] = total
    return out
