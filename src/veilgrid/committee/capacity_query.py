"""What a committee's fleet can be relied on for, interval after interval [figures 5].

A device says how much power it could give now, in the form of any reading: a number with its bin
and its place there. What may be there, and how likely each device fails, everybody knows.
"""

from dataclasses import dataclass
from itertools import pairwise
from typing import Final

import numpy as np

from veilgrid.analytics.aggregate.robust import histogram_layout
from veilgrid.analytics.capacity.program import (
    BIN_COUNT,
    EXACT_MAX,
    FILL_STEPS,
    Bins,
    History,
)
from veilgrid.analytics.capacity.query import CapacityQuery, method_for
from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats
from veilgrid.mpc.inputs.layout import Integers

CROWD: Final = 5
"""Devices of a small fleet that have the same failure probabilities, at least."""
_WIDTH: Final = 2**14
"""Steps of a bin where all have one width."""


@dataclass(frozen=True, slots=True, eq=False)
class Fleet:
    """What is public about the devices.

    Attributes
    ----------
    lower_kw, upper_kw : (device,)
        Bounds of what each may say that it could give.
    scenarios, history
        As of ``veilgrid capacity``.
    step_kw
        All capacities are multiples of it; 0: of none.
    """

    names: tuple[str, ...]
    lower_kw: Floats
    upper_kw: Floats
    scenarios: tuple[str, ...]
    history: History
    step_kw: float = 0.0

    def __post_init__(self) -> None:
        """Refuse bounds that no capacity has."""
        if self.lower_kw.min() < 0 or self.upper_kw.max() <= 0:
            problem = "a capacity is 0 or more, and of some device more"
            raise InputError([Finding("capacity, lower and upper bounds", problem)])


class FleetCapacity(CapacityQuery):
    """The capacity query of a standing committee, whose bins follow from the public bounds.

    Parameters
    ----------
    confidence
        Probability with which the firm capacity is available.
    count_min
        Number of valid inputs without which nothing is revealed.
    """

    def __init__(self, fleet: Fleet, confidence: float, count_min: int) -> None:
        is_exact = method_for(len(fleet.names)) == "counts"
        history = in_crowds(fleet.history) if is_exact else fleet.history
        scale, edges = _edges_of(fleet, is_exact=is_exact)
        lower, upper = (
            np.rint(bound * scale).astype(np.int64) for bound in (fleet.lower_kw, fleet.upper_kw)
        )
        super().__init__(
            history,
            fleet.scenarios,
            confidence,
            Bins((edges[:-1] / scale).astype(np.float64), fleet.step_kw),
            histogram_layout(lower, upper, edges),
            fill=("part", FILL_STEPS // _WIDTH),
            count_min=count_min,
        )
        self.scale, self.edges = scale, tuple(edges.tolist())
        if is_exact:
            self.remarks.append(
                f"with at most {EXACT_MAX} devices, the result reveals how many have which size; "
                "somebody who knows the devices may be able to guess their owners"
            )
        if (history.failure != fleet.history.failure).any():
            self.remarks.append(
                f"failure probabilities shared by fewer than {CROWD} devices are raised to those "
                "of similar devices, so that no device can be identified by them"
            )


def in_crowds(history: History) -> History:
    """Return probabilities that at least :data:`CROWD` devices share, none lower than before.

    Of a small fleet opens how many devices of each failure probability have which size. Who has a
    probability of its own could be told by it.
    """
    failure = history.failure
    order = np.lexsort(failure[::-1])
    changes = np.any(np.diff(failure[:, order], axis=1) != 0, axis=0)
    starts = [0]
    for place in np.flatnonzero(changes) + 1:
        if place - starts[-1] >= CROWD and len(order) - place >= CROWD:
            starts.append(int(place))
    shared = np.empty_like(failure)
    for start, end in pairwise([*starts, len(order)]):
        rows = order[start:end]
        shared[:, rows] = failure[:, rows].max(axis=1, keepdims=True)
    return History(history.weights, shared)


def _edges_of(fleet: Fleet, *, is_exact: bool) -> tuple[float, Integers]:
    """Return steps a kW, and the edges of the bins in steps; a bin stands for its lower edge.

    The last bin begins at the largest capacity there may be.
    """
    low, top = float(fleet.lower_kw.min()), float(fleet.upper_kw.max())
    if fleet.step_kw:
        first, last = np.floor(low / fleet.step_kw), np.ceil(top / fleet.step_kw)
        if last - first >= BIN_COUNT:
            problem = f"is {fleet.step_kw:g} with capacities from {low:g} to {top:g} kW"
            advice = f"at most {BIN_COUNT - 1} steps, or leave it out"
            raise InputError([Finding("--step", problem, advice)])
        return _WIDTH / fleet.step_kw, _WIDTH * np.arange(first, last + 2, dtype=np.int64)
    count = BIN_COUNT if top > low else 2
    scale = _WIDTH * (count - 2) / (top - low) if top > low else _WIDTH / top
    first = int(np.rint(low * scale))
    even = first + _WIDTH * np.arange(count, dtype=np.int64)
    if not is_exact:
        return scale, even
    # Sizes that a few devices have are bins of their own.
    sizes = np.rint(np.concatenate([fleet.lower_kw, fleet.upper_kw]) * scale).astype(np.int64)
    inner = np.unique(np.concatenate([sizes, even[even <= sizes.max()]]))
    return scale, np.append(inner, inner[-1] + 1)
