"""The query for the firm capacity of a fleet: its program and its JSON fields [figures 5].

A *scenario* is a common shock, with its own failure probabilities. A *layout* defines the named
parts of a client's input vector and the constraints that the parties check on shares. The method
``counts`` reveals the number of devices of each size and is exact.
"""

from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from veilgrid.analytics.capacity.program import (
    EXACT_MAX,
    Bins,
    Capacity,
    FailureModel,
    exact_capacity,
    saddlepoint_capacity,
    tally,
)
from veilgrid.analytics.capacity.tail_bounds import normal_quantile
from veilgrid.mpc import Engine, Steps
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Layout

BASE_SCENARIO: Final = "usual"
"""Name of the scenario without a common shock."""

LEVELS: Final = tuple(
    np.round(np.concatenate([[0.001, 0.002, 0.005], np.linspace(0.01, 0.99, 99)]), 3)
)
"""Probabilities of the reported quantiles."""

APPROXIMATED_MIN: Final = 100
"""Number of devices from which the saddlepoint approximation is accurate."""


def method_for(device_count: int) -> str:
    """Return the method used for a fleet of this size."""
    return "counts" if device_count <= EXACT_MAX else "saddlepoint"


class CapacityQuery:
    """The :class:`~veilgrid.analytics.query.QueryRound` for the firm capacity of a fleet.

    Parameters
    ----------
    history, scenarios
        Public failure probabilities by scenario and device, and the names of the scenarios.
    confidence
        Probability with which the firm capacity is available.
    bins, layout
        Public capacity bins and the layout in which a device sends its bin.
    fill
        The part of the layout that holds the position within the bin, and its scale factor.
    count_min
        Number of valid inputs without which nothing is revealed.
    """

    def __init__(
        self,
        history: FailureModel,
        scenarios: Sequence[str],
        confidence: float,
        bins: Bins,
        layout: Layout,
        *,
        fill: tuple[str, int] = ("fill", 1),
        count_min: int = 1,
    ) -> None:
        self._history, self._scenarios, self._confidence = history, scenarios, confidence
        self._bins, self._fill, self.count_min = bins, fill, count_min
        self._count = history.failure.shape[1]
        self._classes = history.classes()
        self.method = method_for(self._count)
        self.layout = layout

    def evaluate(self, mpc: Engine, batch: BulkBatch) -> Steps[dict[str, Any]]:
        """Compute the capacity from validated inputs and return its JSON fields, in kW."""
        sums = tally(batch, self._classes, np.arange(self._count), self._count, self._fill)
        method = exact_capacity if self.method == "counts" else saddlepoint_capacity
        capacity = yield from method(
            mpc, sums, self._bins, self._history, self._classes, self._confidence, LEVELS
        )
        return _to_fields(capacity, self._history, self._scenarios, self._confidence)


def _to_fields(
    answer: Capacity, history: FailureModel, scenarios: Sequence[str], confidence: float
) -> dict[str, Any]:
    normal = normal_quantile(answer.moments, history.weights, 1 - confidence)
    return {
        "mean_kw": answer.mean_kw,
        "capacity_kw": answer.capacity_kw,
        "certified_kw": answer.certified_kw,
        "cvar_kw": answer.cvar_kw,
        "confidence": confidence,
        "installed_kw": answer.installed_kw,
        "normal_kw": normal * answer.unit_kw,
        "scenarios": [
            {
                "scenario": name,
                "probability": float(weight),
                "mean_kw": float(mean) * answer.unit_kw,
            }
            for name, weight, mean in zip(
                scenarios, history.weights, answer.moments.mean, strict=True
            )
        ],
        "quantiles": [
            {"probability": float(level), "kw": float(value) * answer.unit_kw}
            for level, value in zip(answer.tail.levels, answer.tail.quantiles, strict=True)
        ],
    }
