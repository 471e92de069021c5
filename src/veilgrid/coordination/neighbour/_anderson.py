"""Distributed Anderson acceleration: sites keep their history and add up only inner products.

Each site stores its part of the past iterates. After an iteration, it adds the inner products of
its newest residual with the stored ones to those of its children and sends the sums to its parent.
The substation computes the mixing weights and broadcasts them, and every site applies them to its
history [coordination 11.1]. Both ends of an edge mix the same averages with the same weights, so
their values stay equal.
"""

from collections import deque
from dataclasses import dataclass

import numpy as np

from veilgrid.coordination.anderson import GROWTH_MAX, mixing_weights
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats


@dataclass(frozen=True, slots=True, kw_only=True)
class Point:
    """One site's part of an iterate.

    Attributes
    ----------
    average, multiplier : (variable, interval)
        The values at the child's end of the edge to the parent. They are zero for the substation.
    below, below_multiplier : (child, variable, interval)
        The values at the parent's end of the edges to the children.
    demand, demand_multiplier : (flow=2, interval)
        The net demand and its multiplier. The axis ``flow`` is active and reactive power.
    """

    average: Floats
    multiplier: Floats
    below: Floats
    below_multiplier: Floats
    demand: Floats
    demand_multiplier: Floats


class IterateHistory:
    """One site's history of iterates ``x`` and outputs ``g(x)`` of the fixed-point map ``g``.

    The entries are weighted so that they all have the same unit.
    """

    def __init__(
        self, penalty: Floats, below: Floats, demand_penalty: float, unit: float, memory: int
    ) -> None:
        parent_weight = np.sqrt(penalty)[:, np.newaxis]
        child_weight = np.sqrt(below)[:, :, np.newaxis]
        demand_weight, normalisation = np.sqrt(demand_penalty), 1.0 / np.sqrt(unit)
        self._weights = (
            parent_weight,
            1.0 / parent_weight,
            child_weight,
            1.0 / child_weight,
            demand_weight,
            1.0 / demand_weight,
        )
        self._unit = normalisation
        self._children, self._memory = len(below), memory
        self._images: deque[Floats] = deque()
        self._residuals: deque[Floats] = deque()

    def push(self, point: Point, image: Point) -> Floats:
        """Store a step, and return its residual's inner products with all stored residuals."""
        packed_output = self._pack(image)
        residual = packed_output - self._pack(point)
        self._images.append(packed_output)
        self._residuals.append(residual)
        if len(self._images) > self._memory:
            self._images.popleft()
            self._residuals.popleft()
        return np.array([float(residual @ other) for other in self._residuals])

    def mix(self, weights: Floats, count: int) -> Point:
        """Combine the outputs with ``weights``, newest last.

        ``count`` is the number of intervals.
        """
        invariant(len(weights) == len(self._images), "one weight for each stored output")
        total = np.zeros_like(self._images[-1])
        for weight, output in zip(weights, self._images, strict=True):
            total = total + weight * output
        return self._unpack(total, count)

    def retreat(self, count: int) -> Point:
        """Clear the history and return the second newest output."""
        invariant(len(self._images) > 1, "a mixed iterate has a predecessor")
        previous = self._images[-2]
        self._images.clear()
        self._residuals.clear()
        return self._unpack(previous, count)

    def __len__(self) -> int:
        return len(self._images)

    def _pack(self, point: Point) -> Floats:
        parts = (
            point.average,
            point.multiplier,
            point.below,
            point.below_multiplier,
            point.demand,
            point.demand_multiplier,
        )
        rows = zip(parts, self._weights, strict=True)
        return np.concatenate([(part * (weight * self._unit)).ravel() for part, weight in rows])

    def _unpack(self, vector: Floats, count: int) -> Point:
        edge = (self._children, 3, count)
        shapes = ((3, count), (3, count), edge, edge, (2, count), (2, count))
        parts, start = [], 0
        for shape, weight in zip(shapes, self._weights, strict=True):
            size = int(np.prod(shape))
            parts.append(vector[start : start + size].reshape(shape) / (weight * self._unit))
            start += size
        return Point(
            average=parts[0],
            multiplier=parts[1],
            below=parts[2],
            below_multiplier=parts[3],
            demand=parts[4],
            demand_multiplier=parts[5],
        )


class Mixer:
    """The substation's part of the acceleration, which turns inner products into weights."""

    def __init__(self, memory: int) -> None:
        self._memory = memory
        self._gram = np.zeros((0, 0))
        self._last = np.inf
        self._is_mixed = False

    def weights(self, row: Floats) -> Floats:
        """Return the mixing weights, newest last. An empty array means undo the step and restart.

        Parameters
        ----------
        row : (past,)
            The inner products of the newest residual with the stored ones, ending with itself.
        """
        squared_norm = float(row[-1])
        if self._is_mixed and not squared_norm <= GROWTH_MAX**2 * self._last:
            self._gram = np.zeros((0, 0))
            self._last, self._is_mixed = np.inf, False
            return np.zeros(0)
        self._last = squared_norm
        past_count = len(row) - 1
        gram = np.zeros((past_count + 1, past_count + 1))
        if past_count:
            gram[:past_count, :past_count] = self._gram[-past_count:, -past_count:]
        gram[-1], gram[:, -1] = row, row
        self._gram, self._is_mixed = gram, past_count > 0
        return mixing_weights(gram)
