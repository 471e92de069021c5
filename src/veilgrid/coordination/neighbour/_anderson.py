"""Distributed Anderson acceleration: sites keep their history and add up only inner products.

Each site stores its part of the past iterates. After an iteration, it adds the inner products of
its newest residual with the stored ones to those of its children and sends the sums to its parent.
The substation computes the mixing weights and broadcasts them, and every site applies them to its
history [coordination 11.1]. In consensus ADMM, the two ends of a network edge average their copies
of its flows and voltage. Both ends mix the same averages with the same weights, so their values
stay equal.
"""

from collections import deque
from dataclasses import dataclass

import numpy as np

from veilgrid.coordination.anderson import RESIDUAL_GROWTH_MAX, mixing_weights
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats


@dataclass(frozen=True, slots=True, kw_only=True)
class SiteIterate:
    """One site's part of an iterate.

    Attributes
    ----------
    average, multiplier : (variable, interval)
        The values at the child's end of the edge to the parent. They are zero for the substation.
    child_average, child_multiplier : (child, variable, interval)
        The values at the parent's end of the edges to the children.
    demand, demand_multiplier : (flow=2, interval)
        The net demand and its multiplier. The axis ``flow`` is active and reactive power.
    """

    average: Floats
    multiplier: Floats
    child_average: Floats
    child_multiplier: Floats
    demand: Floats
    demand_multiplier: Floats


class IterateHistory:
    """One site's history of iterates ``x`` and outputs ``g(x)`` of the fixed-point map ``g``.

    The entries are weighted so that they all have the same unit.
    """

    def __init__(
        self,
        penalty: Floats,
        child_penalty: Floats,
        demand_penalty: float,
        cost_unit: float,
        memory: int,
    ) -> None:
        parent_weight = np.sqrt(penalty)[:, np.newaxis]
        child_weight = np.sqrt(child_penalty)[:, :, np.newaxis]
        demand_weight, normalisation = np.sqrt(demand_penalty), 1.0 / np.sqrt(cost_unit)
        self._weights = (
            parent_weight,
            1.0 / parent_weight,
            child_weight,
            1.0 / child_weight,
            demand_weight,
            1.0 / demand_weight,
        )
        self._normalisation = normalisation
        self._child_count, self._memory = len(child_penalty), memory
        self._outputs: deque[Floats] = deque()
        self._residuals: deque[Floats] = deque()

    def push(self, iterate: SiteIterate, output: SiteIterate) -> Floats:
        """Store a step, and return its residual's inner products with all stored residuals."""
        packed_output = self._pack(output)
        residual = packed_output - self._pack(iterate)
        self._outputs.append(packed_output)
        self._residuals.append(residual)
        if len(self._outputs) > self._memory:
            self._outputs.popleft()
            self._residuals.popleft()
        return np.array([float(residual @ other) for other in self._residuals])

    def mix(self, weights: Floats, interval_count: int) -> SiteIterate:
        """Combine the outputs with ``weights``, newest last.

        ``interval_count`` is the number of intervals.
        """
        invariant(len(weights) == len(self._outputs), "one weight for each stored output")
        total = np.zeros_like(self._outputs[-1])
        for weight, output in zip(weights, self._outputs, strict=True):
            total = total + weight * output
        return self._unpack(total, interval_count)

    def undo_step(self, interval_count: int) -> SiteIterate:
        """Clear the history and return the second newest output."""
        invariant(len(self._outputs) > 1, "a mixed iterate has a predecessor")
        previous = self._outputs[-2]
        self._outputs.clear()
        self._residuals.clear()
        return self._unpack(previous, interval_count)

    def __len__(self) -> int:
        return len(self._outputs)

    def _pack(self, iterate: SiteIterate) -> Floats:
        parts = (
            iterate.average,
            iterate.multiplier,
            iterate.child_average,
            iterate.child_multiplier,
            iterate.demand,
            iterate.demand_multiplier,
        )
        rows = zip(parts, self._weights, strict=True)
        return np.concatenate(
            [(part * (weight * self._normalisation)).ravel() for part, weight in rows]
        )

    def _unpack(self, vector: Floats, interval_count: int) -> SiteIterate:
        edge = (self._child_count, 3, interval_count)
        shapes = (
            (3, interval_count),
            (3, interval_count),
            edge,
            edge,
            (2, interval_count),
            (2, interval_count),
        )
        parts, start = [], 0
        for shape, weight in zip(shapes, self._weights, strict=True):
            size = int(np.prod(shape))
            parts.append(
                vector[start : start + size].reshape(shape) / (weight * self._normalisation)
            )
            start += size
        return SiteIterate(
            average=parts[0],
            multiplier=parts[1],
            child_average=parts[2],
            child_multiplier=parts[3],
            demand=parts[4],
            demand_multiplier=parts[5],
        )


class MixingWeights:
    """The substation's part of the acceleration, which turns inner products into weights."""

    def __init__(self, memory: int) -> None:
        self._memory = memory
        self._gram = np.zeros((0, 0))
        self._last_squared_norm = np.inf
        self._is_mixed = False

    def update(self, inner_products: Floats) -> Floats:
        """Return the mixing weights, newest last. An empty array means undo the step and restart.

        Parameters
        ----------
        inner_products : (past,)
            The inner products of the newest residual with the stored ones, ending with itself.
        """
        squared_norm = float(inner_products[-1])
        if self._is_mixed and not squared_norm <= RESIDUAL_GROWTH_MAX**2 * self._last_squared_norm:
            self._gram = np.zeros((0, 0))
            self._last_squared_norm, self._is_mixed = np.inf, False
            return np.zeros(0)
        self._last_squared_norm = squared_norm
        past_count = len(inner_products) - 1
        gram = np.zeros((past_count + 1, past_count + 1))
        if past_count:
            gram[:past_count, :past_count] = self._gram[-past_count:, -past_count:]
        gram[-1], gram[:, -1] = inner_products, inner_products
        self._gram, self._is_mixed = gram, past_count > 0
        return mixing_weights(gram)
