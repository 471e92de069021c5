"""The durations of irregularly spaced rows, and their overlap with the intervals.

All times are minutes after the start of the horizon. A *step* is the time from one row to the next,
and a *run* is a sequence of equal steps.
"""

from typing import Final

import numpy as np
from scipy import sparse

from veilgrid.grid.network import Floats

_GAP_FACTOR: Final = 1.5
"""A step that exceeds the local resolution by this factor is a gap, unless it is part of a run."""
_RUN_LENGTH_MIN: Final = 3
"""The number of consecutive equal steps that indicates a new resolution rather than missing rows.
"""
_IRREGULAR_HOLD_MINUTES: Final = 120.0
"""Longest time for which a value of a log without a regular step is held."""


def durations(times: Floats) -> Floats:
    """Return how long each row lasts, given increasing start times.

    A row lasts until the next one. Before a gap and at the end, it lasts for the local resolution
    of the file.
    """
    steps = np.diff(times)
    values, counts = np.unique(steps, return_counts=True)
    modal_step = float(values[counts.argmax()])
    starts = np.flatnonzero(np.diff(steps, prepend=np.nan) != 0.0)
    lengths = np.diff(starts, append=len(steps))
    is_in_run = np.repeat(lengths >= _RUN_LENGTH_MIN, lengths)
    if 2 * is_in_run.sum() < len(steps) and 2 * counts.max() < len(steps):
        longest = max(_IRREGULAR_HOLD_MINUTES, _GAP_FACTOR * float(np.median(steps)))
        return np.append(np.minimum(steps, longest), np.median(steps))
    # The resolution at a row is the step of the latest run, or of the first one before that.
    latest = np.maximum.accumulate(np.where(is_in_run, np.arange(len(steps)), is_in_run.argmax()))
    local = steps[latest] if is_in_run.any() else np.full(len(steps), modal_step)
    return np.append(np.where(steps > _GAP_FACTOR * local, local, steps), local[-1])


def overlaps(begins: Floats, ends: Floats, step: float, count: int) -> sparse.csr_matrix:
    """Return the minutes that each row shares with each interval, (interval, row).

    The horizon has ``count`` intervals of ``step`` minutes.
    """
    first = np.clip(np.floor(begins / step), 0, count).astype(np.int64)
    stop = np.clip(np.ceil(ends / step), first, count).astype(np.int64)
    sizes = stop - first
    rows = np.repeat(np.arange(len(begins)), sizes)
    intervals = first[rows] + np.arange(sizes.sum()) - np.repeat(sizes.cumsum() - sizes, sizes)
    shared = np.minimum(ends[rows], (intervals + 1) * step) - np.maximum(
        begins[rows], intervals * step
    )
    return sparse.csr_matrix((shared, (intervals, rows)), shape=(count, len(begins)))
