"""What a committee's fleet can be relied on for, interval after interval [figures 5].

A device says how much power it could give now, in the form of any reading: a number with its bin
and its place there. What may be there, and how likely each device fails, everybody knows.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, Final

import numpy as np

from veilgrid.analytics.aggregate.query import AggregateAnswer
from veilgrid.analytics.aggregate.robust import histogram_layout
from veilgrid.analytics.capacity.program import (
    BIN_COUNT,
    EXACT_MAX,
    FILL_STEPS,
    Bins,
    History,
    counted,
    dispatchable,
    tally,
)
from veilgrid.analytics.capacity.result import LEVELS, figures_of, method_for
from veilgrid.committee.reputation import Standings
from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats
from veilgrid.mpc import Engine, Mailbox, Program, Steps
from veilgrid.mpc.inputs.batch import bulk_intake
from veilgrid.mpc.inputs.layout import Integers

CROWD: Final = 5
"""Devices of a small fleet that have the same failure probabilities, at least."""
_WIDTH: Final = 2**14
"""Steps of a bin where all have one width."""
_DIGITS: Final = 9
"""Libraries agree on so many of a figure; parties sign the same."""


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


class FleetCapacity:
    """The computation for one fleet.

    Parameters
    ----------
    confidence
        With which the power is there.
    count_min
        Devices needed before anything opens.
    """

    def __init__(self, fleet: Fleet, confidence: float, count_min: int) -> None:
        self._method = method_for(len(fleet.names))
        self.remarks: list[str] = []
        if self._method == "counts":
            given, fleet = fleet.history, replace(fleet, history=in_crowds(fleet.history))
            told = f"the capacity of at most {EXACT_MAX} devices tells how many have which size"
            self.remarks = [f"{told}; who knows the devices can guess whose it is"]
            if (fleet.history.failure != given.failure).any():
                rule = f"devices that share their failure probabilities with fewer than {CROWD - 1}"
                self.remarks.append(f"{rule} others count as failing as often as their neighbours")
        self._fleet, self._confidence, self._count_min = fleet, confidence, count_min
        self.scale, edges = _edges_of(fleet, is_exact=self._method == "counts")
        steps = [np.rint(one * self.scale) for one in (fleet.lower_kw, fleet.upper_kw)]
        low, high = (one.astype(np.int64) for one in steps)
        self.layout = histogram_layout(low, high, edges)
        self.edges: tuple[int, ...] = tuple(edges.tolist())
        self._bins = Bins((edges[:-1] / self.scale).astype(np.float64), fleet.step_kw)

    def usual(self, row: int) -> float:  # noqa: ARG002 - the same for all
        """Return what a source divides its reading by."""
        return 1.0

    def program(self, mailbox: Mailbox, standings: Standings) -> Program:  # noqa: ARG002
        """Return the computation of one party."""
        fleet, count = self._fleet, len(self._fleet.names)
        classes = fleet.history.classes()
        method = counted if self._method == "counts" else dispatchable

        def steps(mpc: Engine) -> Steps[dict[str, Any]]:
            batch = yield from bulk_intake(mpc, mailbox, self._count_min)  # type: ignore[arg-type]
            inside = "part", FILL_STEPS // _WIDTH
            sums = tally(batch, classes, np.arange(count), count, inside)
            answer = yield from method(
                mpc, sums, self._bins, fleet.history, classes, self._confidence, LEVELS
            )
            found = figures_of(answer, fleet.history, fleet.scenarios, self._confidence)
            return {
                "flags": batch.flags,
                "figures": _rounded(found),
                "devices": int(batch.is_counted.sum()),
            }

        return steps

    def answer(
        self,
        result: Mapping[str, Any],
        standings: Standings,  # noqa: ARG002 - devices weigh what they can give
    ) -> tuple[AggregateAnswer | None, dict[str, Any]]:
        """Return the figures of ``veilgrid capacity``; ``value`` is that with the confidence."""
        figures, count = result["figures"], result["devices"]
        told = {"value": figures["capacity_kw"], "accepted": count, "devices": count}
        return None, {**told, **figures, "method": self._method}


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


def _rounded(found: Any) -> Any:
    """Return figures with as many digits as are the same on every processor."""
    if isinstance(found, float):
        return float(f"{found:.{_DIGITS}g}")
    if isinstance(found, dict):
        return {name: _rounded(value) for name, value in found.items()}
    return [_rounded(one) for one in found] if isinstance(found, list) else found
