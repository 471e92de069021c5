"""Local sums of shares (bus, interval, word) along a radial feeder [sealed 3.1, 6.1]."""

import numpy as np

from veilgrid.coordination.public.public_parameters import factors
from veilgrid.grid.network import Floats, Tree
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, encode_words
from veilgrid.mpc.field.prime import add_rows


def upwards(tree: Tree, values: Words) -> Words:
    """Return for each bus the sum over itself and all buses behind it."""
    out, buses = values.copy(), tree.order[:0:-1].astype(np.int64)
    add_rows(out, tree.parent[buses].astype(np.int64), buses)
    return out


def downwards(tree: Tree, values: Words) -> Words:
    """Return for each bus the sum over its path from the substation, excluding the substation."""
    out, buses = values.copy(), tree.order[1:].astype(np.int64)
    out[tree.root] = 0
    add_rows(out, buses, tree.parent[buses].astype(np.int64))
    return out


def by_bus(own: Floats, values: Words) -> Words:
    """Multiply each bus's row by a public factor, which adds 30 fractional bits."""
    words = np.repeat(encode_words(factors(own)), values.shape[1], axis=0)
    flat = np.ascontiguousarray(values).reshape(-1, 2)
    return PRIME_FIELD.multiply(flat, words).reshape(values.shape)


def lossless_drops(tree: Tree, active: Words, reactive: Words) -> Words:
    """Return the drop of squared voltage, ``path 2 (r P + x Q)``, with 30 more fractional bits."""
    parts = by_bus(2.0 * tree.resistance_pu, active), by_bus(2.0 * tree.reactance_pu, reactive)
    own = PRIME_FIELD.add(*(part.reshape(-1, 2) for part in parts))
    return downwards(tree, own.reshape(active.shape))
