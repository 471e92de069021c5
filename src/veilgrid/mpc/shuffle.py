"""Put shared numbers into a uniform order that nobody knows [mpc 5.6].

Each set of parties draws a permutation from its key, and all are applied in turn. A permutation is
a Clos network of small ones; these are matrices that the set knows, so applying them takes inner
products, which are checked like any others.
"""

from collections.abc import Sequence
from typing import Final

import numpy as np

from veilgrid.mpc._points import key_sets
from veilgrid.mpc._round import Steps
from veilgrid.mpc._shares import Shares
from veilgrid.mpc.arithmetic import Arithmetic
from veilgrid.mpc.field import PRIME_FIELD, Words, encode
from veilgrid.mpc.layout import Integers
from veilgrid.mpc.prss import Members

RADIX: Final = 32
"""Inputs of a switch, a power of two: as many local products a number, and one round."""

_UNCHECKED_MAX: Final = 1 << 13
"""Numbers that are permuted before a check; until then each keeps some kilobytes of operands."""


def shuffle(engine: Arithmetic, vectors: Sequence[Shares]) -> Steps[list[Shares]]:
    """Return vectors of one length, all in the same new order."""
    count, unit = len(vectors[0]), 1
    while count > unit * RADIX:
        unit *= RADIX
    size = -(-count // unit) * unit
    data = np.zeros((len(vectors), size, 2), np.uint64)
    data[:, :count] = [one.data for one in vectors]
    between_checks = max(_UNCHECKED_MAX // (len(vectors) * size), 1)
    for done, members in enumerate(key_sets(engine.n, engine.degree)):
        if done and done % between_checks == 0:
            yield from engine.settle()
        sources = np.arange(size)
        if members in engine.source.sets:
            sources[:count] = np.lexsort(engine.source.raw(members, 2 * count).reshape(2, count))
        data = yield from _permuted(engine, members, data, sources[np.newaxis])
    return [engine.wrap(row[:count], one.bound) for row, one in zip(data, vectors, strict=True)]


def _permuted(engine: Arithmetic, members: Members, data: Words, sources: Integers) -> Steps[Words]:
    """Apply permutations to the blocks of each vector.

    ``sources`` (block, place) says from which place of its block each number comes.
    """
    count, size = sources.shape
    if size <= RADIX:
        return (yield from _switched(engine, members, data, sources))
    block, place = np.indices(sources.shape)
    rows, path = size // RADIX, np.asarray(place % RADIX)
    if members in engine.source.sets:
        path = _paths((sources + size * block).ravel()).reshape(count, size)
    first, middle = np.empty((count, rows, RADIX), int), np.empty((count, RADIX, rows), int)
    first[block, sources // RADIX, path] = sources % RADIX
    middle[block, path, place // RADIX] = sources // RADIX
    data = yield from _switched(engine, members, data, first.reshape(-1, RADIX))
    data = _transposed(data, rows, RADIX)
    data = yield from _permuted(engine, members, data, middle.reshape(-1, rows))
    data = _transposed(data, RADIX, rows)
    return (yield from _switched(engine, members, data, path.reshape(-1, RADIX)))


def _transposed(data: Words, rows: int, columns: int) -> Words:
    return data.reshape(-1, rows, columns, 2).swapaxes(1, 2).reshape(data.shape)


def _switched(engine: Arithmetic, members: Members, data: Words, sources: Integers) -> Steps[Words]:
    """Multiply short blocks with the matrices of their permutations."""
    width = sources.shape[1]
    matrices = np.zeros((len(data), sources.size, width, 2), np.uint64)
    one = engine.source.known(PRIME_FIELD, members, encode([1]))
    matrices[:, np.arange(sources.size), sources.ravel()] = one
    blocks = np.repeat(data.reshape(-1, width, 2), width, axis=0)
    operands = matrices.reshape(-1, 2), blocks.reshape(-1, 2)
    return (yield from engine.product(PRIME_FIELD, *operands, width)).reshape(data.shape)


def _paths(sources: Integers) -> Integers:
    """Return through which middle switch each number goes: no two of one outer switch the same.

    Bit by bit: numbers are paired at the switch that they leave and at the one that they reach.
    Pairs form cycles of even length, along which the bit alternates.
    """
    places = np.arange(len(sources))
    paths = np.zeros_like(places)
    for _ in range(RADIX.bit_length() - 1):
        leaving, reaching = np.empty_like(places), np.empty_like(places)
        for partner, at in ((leaving, sources), (reaching, places)):
            order = np.lexsort((at, paths))
            partner[order] = order[places ^ 1]
        # Every other number of a cycle gets to know the least among them.
        least, jump = places, leaving[reaching]
        for _ in range(len(places).bit_length()):
            least, jump = np.minimum(least, least[jump]), jump[jump]
        paths = 2 * paths + (least > least[reaching])
    return paths
