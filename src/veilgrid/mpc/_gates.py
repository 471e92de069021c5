"""Kernels for the first fold of the check of Boolean gates [mpc 6.3].

Gate number ``64 i + 8 s + l`` is bit ``8 s + l`` of word ``i``. It belongs to block ``l``; its
weight is a product of one factor each for word, octet and block. The eight bits of an octet then
meet eight public factors, which is one look-up in a table of 256 sums for each of the three
planes.
"""

from typing import Any

import numpy as np
import numpy.typing as npt

from veilgrid.mpc._binary import product, transpose
from veilgrid.mpc._jit import ROW_WORDS, add_row, compiled

Words = npt.NDArray[np.uint64]

_OCTET = np.uint64(255)
_ONE = np.uint64(1)
_SEVEN = np.uint64(7)
_LOWEST = np.uint64(0x0101010101010101)


@compiled
def tables(factors: Words, scales: Words, basis: Words) -> Words:
    """Return for each scale, plane and octet the sum of factors of set bits: (scale, 3, 256)."""
    out = np.zeros((len(scales), 3, 256), np.uint64)
    for s in range(len(scales)):
        for plane in range(3):
            for bit in range(8):
                value = product(product(factors[bit], basis[plane]), scales[s])
                for below in range(1 << bit):
                    out[s, plane, (1 << bit) + below] = out[s, plane, below] ^ value
    return out


@compiled
def _pairs(x: Words, y: Words, z: Words, i: int, row: Words) -> None:
    """Write the planes of x times y, turned by 0 to 7 places within its octets, then those of z."""
    a0, a1, a2 = x[i, 0], x[i, 1], x[i, 2]
    b0, b1, b2 = y[i, 0], y[i, 1], y[i, 2]
    for turn in range(8):
        c3, c4 = (a1 & b2) ^ (a2 & b1), a2 & b2
        row[3 * turn] = (a0 & b0) ^ c3
        row[3 * turn + 1] = (a0 & b1) ^ (a1 & b0) ^ c3 ^ c4
        row[3 * turn + 2] = (a0 & b2) ^ (a1 & b1) ^ (a2 & b0) ^ c4
        b0 = ((b0 & ~_LOWEST) >> _ONE) | ((b0 & _LOWEST) << _SEVEN)
        b1 = ((b1 & ~_LOWEST) >> _ONE) | ((b1 & _LOWEST) << _SEVEN)
        b2 = ((b2 & ~_LOWEST) >> _ONE) | ((b2 & _LOWEST) << _SEVEN)
    row[24], row[25], row[26] = z[i, 0], z[i, 1], z[i, 2]


@compiled
def gram(x: Words, y: Words, z: Words, alpha: Words, beta: Words, basis: Words) -> Words:
    """Return weighted sums over words and octets, (9, block).

    Row ``r`` has block ``l`` of x times block ``l + r`` of y, modulo 8; the last row has z.
    Products are made in GF(8), 64 at a time, and added up by each digit of their word's weight, so
    that the large field is met once at the end and not for every gate.
    """
    buckets, row = np.zeros((9 * 128, ROW_WORDS), np.uint64), np.zeros(ROW_WORDS, np.uint64)
    for i in range(x.shape[0]):
        _pairs(x, y, z, i, row)
        for digit in range(9):
            value = (alpha[i] >> np.uint64(7 * digit)) & np.uint64(127)
            add_row(buckets, 128 * digit + np.int64(value), row)
    sums = np.zeros((ROW_WORDS, 64), np.uint64)
    for place in range(62, -1, -1):
        first, half = 128 * (place // 7), 1 << (place % 7)
        for low in range(first, first + half):
            for k in range(ROW_WORDS):
                sums[k, place] ^= buckets[low + half, k]
                buckets[low, k] ^= buckets[low + half, k]
    out = np.zeros((9, 8), np.uint64)
    for k in range(27):
        transpose(sums[k])
        for s in range(8):
            factor = product(basis[k % 3], beta[s])
            for block in range(8):
                out[k // 3, block] ^= product(sums[k, 8 * s + block], factor)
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
    """Return the combination of blocks times the weights of word and octet: (8 word,).

    Those of octets are the scales of the table.
    """
    out = np.empty(8 * x.shape[0], np.uint64)
    for i in range(x.shape[0]):
        for s in range(8):
            out[8 * i + s] = product(_look(x, i, s, table, s), alpha[i])
    return out


@compiled
def spread(y: Words, table: Words) -> Words:
    """Return the combination of blocks, from a table of one scale: (8 word,)."""
    out = np.empty(8 * y.shape[0], np.uint64)
    for i in range(y.shape[0]):
        for s in range(8):
            out[8 * i + s] = _look(y, i, s, table, 0)
    return out
