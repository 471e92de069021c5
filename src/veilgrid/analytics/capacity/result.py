"""What is told of the capacity of a fleet, whoever has computed it [figures 5]."""

from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from veilgrid.analytics.capacity.program import EXACT_MAX, Capacity, History
from veilgrid.analytics.capacity.tail_bounds import normal_quantile

USUAL: Final = "usual"
"""Name of the scenario that is none."""

LEVELS: Final = tuple(
    np.round(np.concatenate([[0.001, 0.002, 0.005], np.linspace(0.01, 0.99, 99)]), 3)
)
"""Probabilities of the quantiles that are told."""


def method_for(device_count: int) -> str:
    """Return how the capacity of so many devices is found."""
    return "counts" if device_count <= EXACT_MAX else "saddlepoint"


def figures_of(
    answer: Capacity, history: History, scenarios: Sequence[str], confidence: float
) -> dict[str, Any]:
    """Return the figures of ``veilgrid capacity``, in kW."""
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
