"""Anderson acceleration along a tree [Walker and Ni 2011; coordination 11.5].

Each site stores its own part of the past iterates, and only inner products are summed up the tree.
The substation turns them into weights. All arithmetic is bit-identical on every processor.
"""

import math
from collections import deque
from typing import NamedTuple

import numpy as np

from veilgrid.coordination.anderson import EXTRAPOLATION_MAX, RESIDUAL_GROWTH_MAX
from veilgrid.coordination.deterministic_float import inverse, ordered_sum
from veilgrid.grid.network import Floats

REGULARISATION = 1e-8
"""The ridge term of the weights, relative to the mean squared residual."""


class Acceleration(NamedTuple):
    """The settings of a coordination method.

    Attributes
    ----------
    memory
        The number of past iterations that are mixed.
    mixing_interval
        The number of iterations from one mixed step to the next.
    drift_ratio_min
        Steps grow while mixing leaves more than this fraction of the residual [coordination 5].
    """

    memory: int
    mixing_interval: int
    drift_ratio_min: float


class Mixing(NamedTuple):
    """The substation's choice of the next iterate; the fields are those of a ``Step``."""

    weights: Floats
    extrapolation: float = 0.0
    is_restart: bool = False


class History:
    """One site's part of the past iterations."""

    def __init__(self, memory: int) -> None:
        self._memory = memory
        self._residuals: deque[Floats] = deque(maxlen=memory)
        self._iterates: deque[Floats] = deque(maxlen=memory)
        self._outputs: deque[Floats] = deque(maxlen=memory)

    def __len__(self) -> int:
        return len(self._residuals)

    @property
    def next_length(self) -> int:
        """The number of inner products that :meth:`add_residual` will return."""
        return min(len(self) + 1, self._memory)

    def add_residual(self, residual: Floats) -> Floats:
        """Store a flat, weighted residual; return its products with all stored ones."""
        self._residuals.append(residual)
        return ordered_sum(np.array(self._residuals) * residual)

    def mix(self, iterate: Floats, output: Floats, mixing: Mixing) -> Floats:
        """Store the iterate and the plain step's output, and return the next iterate."""
        self._iterates.append(iterate)
        self._outputs.append(output)
        mixed = output
        if len(mixing.weights):
            mixed = _combine(mixing.weights, self._outputs)
            if mixing.extrapolation:
                drift = mixed - _combine(mixing.weights, self._iterates)
                mixed = mixed + mixing.extrapolation * drift
        if mixing.is_restart:
            for past in (self._residuals, self._iterates, self._outputs):
                past.clear()
        return mixed


def _combine(weights: Floats, arrays: deque[Floats]) -> Floats:
    total = np.zeros_like(arrays[0])
    for weight, array in zip(weights.tolist(), arrays, strict=True):
        total += weight * array
    return total


class Mixer:
    """The substation's part, which keeps the Gram matrix and undoes steps that did harm."""

    def __init__(self, settings: Acceleration) -> None:
        self._settings = settings
        self._gram = np.zeros((0, 0))
        self._step_count = 0
        self._extrapolation = 1.0
        self._residual_before_mixing = math.inf

    def choose(self, products: Floats, *, is_restart: bool) -> Mixing:
        """Return the next step for the summed products. ``is_restart`` forces a restart."""
        count = len(products)
        gram = np.zeros((count, count))
        dropped = len(self._gram) - (count - 1)
        gram[:-1, :-1] = self._gram[dropped:, dropped:]
        gram[-1] = products
        gram[:, -1] = products
        self._gram = gram
        self._step_count += 1
        residual = math.sqrt(max(float(products[-1]), 0.0))
        has_grown = residual > RESIDUAL_GROWTH_MAX * self._residual_before_mixing
        self._residual_before_mixing = math.inf
        if has_grown:
            mixing = Mixing(np.eye(count)[-2], is_restart=True)
        elif self._step_count % self._settings.mixing_interval:
            mixing = Mixing(np.zeros(0), is_restart=is_restart)
        else:
            mixing = self._mix(residual)._replace(is_restart=is_restart)
        if mixing.is_restart:
            self._step_count = 0
            self._extrapolation = 1.0
            self._residual_before_mixing = math.inf
        return mixing

    def _mix(self, residual: float) -> Mixing:
        count = len(self._gram)
        gram = self._gram * count / ordered_sum(self._gram.diagonal())
        weights = ordered_sum(inverse(gram + REGULARISATION * np.eye(count)))
        weights = weights / ordered_sum(weights)
        if not np.isfinite(weights).all():
            return Mixing(np.zeros(0))
        self._residual_before_mixing = residual
        mixed_square = float(ordered_sum(weights * ordered_sum(self._gram * weights)))
        if math.sqrt(max(mixed_square, 0.0)) <= self._settings.drift_ratio_min * residual:
            self._extrapolation = 1.0
            return Mixing(weights)
        self._extrapolation = min(2.0 * self._extrapolation, EXTRAPOLATION_MAX)
        return Mixing(weights, self._extrapolation)
