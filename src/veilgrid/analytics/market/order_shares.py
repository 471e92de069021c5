"""Read and replace parts of the shared orders without holding all shares at once.

A large batch is :class:`~veilgrid.mpc.inputs.batch.Blockwise`: each pass over it recomputes the
shares from the submitted messages. That costs time, but a party stores only the part it works on.
"""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from veilgrid.mpc.field.fields import Words
from veilgrid.mpc.inputs.batch import Blockwise, BulkBatch
from veilgrid.mpc.inputs.layout import Integers, Layout


def select_part(batch: BulkBatch, name: str) -> BulkBatch:
    """Return the batch of one part, which must not refer to other parts, with its shares stored."""
    shares = batch.rows(name).data.reshape(len(batch.names), -1, 2)
    return replace(batch, layout=Layout((batch.layout.part(name),)), data=shares)


def select_orders(batch: BulkBatch, rows: Integers) -> BulkBatch:
    """Return the batch of some distinct orders, with their shares stored."""
    if not isinstance(batch.data, Blockwise):
        return batch.of(rows)
    positions = _positions(batch, rows)
    shares = np.zeros((len(rows), *batch.data.shape[1:]), np.uint64)
    for block_rows, block in batch.data.blocks():
        at = positions[block_rows]
        shares[at[at >= 0]] = block[at >= 0]
    return batch.of(rows, shares)


def replace_part(batch: BulkBatch, name: str, rows: Integers, shares: Words) -> BulkBatch:
    """Return the batch with new shares, (row, element, 2), of one part of some distinct orders."""
    start, source = batch.layout.start(name), batch.data
    columns = slice(start, start + shares.shape[1])
    if not isinstance(source, Blockwise):
        data = source.copy()
        data[rows, columns] = shares
        return replace(batch, data=data)
    positions = _positions(batch, rows)

    def blocks() -> Iterator[tuple[Integers, Words]]:
        for block_rows, block in source.blocks():
            at = positions[block_rows]
            block[at >= 0, columns] = shares[at[at >= 0]]
            yield block_rows, block

    # An excluded order in `rows` has a sharing of zero, which must be read like any other.
    is_read = source.is_counted | (positions >= 0)
    return replace(batch, data=Blockwise(blocks, source.shape, is_read))


def _positions(batch: BulkBatch, rows: Integers) -> Integers:
    """Return each order's position in ``rows``, or -1."""
    positions = np.full(len(batch.names), -1, np.int64)
    positions[rows] = np.arange(len(rows))
    return positions
