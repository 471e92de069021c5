"""Anderson acceleration of a sealed day, decided from public inner products [sealed 4.4].

The steps are those of :class:`veilgrid.coordination.anderson.GuardedAnderson`. The parties compute
the inner products on shares, and every site applies the resulting public coefficients to its own
past. The parties use the same coefficients to check the sites, so all arithmetic here gives the
same bits on every processor.

Terms: iteration ``k`` starts at an iterate ``x[k]``, called its *point*, which is usually the state
of the iteration before. One plain ADMM update ``g`` maps it to the *image* ``u[k] = g(x[k])``.
Their difference, the fixed-point residual, is the *step*.
"""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from veilgrid.coordination.anderson import GROWTH_MAX, safeguard_step
from veilgrid.coordination.deterministic_float import added, inverse, matmul
from veilgrid.coordination.public.public_parameters import FACTOR_BITS, factors
from veilgrid.grid.network import Floats

REGULARISATION: Final = 1e-10
"""Ridge on the Gram matrix, relative to the mean squared step."""

WEIGHT_MAX: Final = 2.0**20
"""Larger mixing weights come only from a matrix that is not a Gram matrix, and are discarded."""


@dataclass(frozen=True, slots=True)
class Mixture:
    """The next state as a linear combination of past images and steps.

    The state is ``u[base] + sum(a * (u[k] - u[base]) + b * step[k])``.

    Attributes
    ----------
    base
        The present iteration, or an earlier one if a mixing is undone.
    terms
        ``(k, a, b)`` with coefficients in units of ``2**-30``; empty if nothing is mixed.
    """

    base: int
    terms: tuple[tuple[int, int, int], ...] = ()

    def apply(self, points: Mapping[int, Floats], images: Mapping[int, Floats]) -> Floats:
        """Return the state, given points and images by iteration."""
        base = images[self.base]
        move = sum(a * (images[k] - base) + b * (images[k] - points[k]) for k, a, b in self.terms)
        return np.asarray(base + move / 2.0**FACTOR_BITS)


class MixingRule:
    """Decide when and how to mix.

    Parameters
    ----------
    memory : >= 1
        Number of past steps that are mixed; 1 turns acceleration off.
    interval : >= 1
        Iterations from one mixing to the next.

    Attributes
    ----------
    window
        The consecutive iterations whose steps are remembered.
    """

    def __init__(self, memory: int, interval: int) -> None:
        self._memory, self._interval = memory, interval
        self.window: list[int] = []
        self._steps: dict[tuple[int, int], float] = {}
        self._hops: dict[tuple[int, int], float] = {}
        self._count = 0
        self._mixed_at: int | None = None
        self._undo_to: int | None = None
        self._residual, self._stretch = math.inf, 1.0

    @property
    def is_next_due(self) -> bool:
        """True if the next iteration is mixed."""
        return (self._count + 1) % self._interval == 0 and self._undo_to is None

    @property
    def is_striding(self) -> bool:
        """True if the iteration drifts, so that steps along the drift are extrapolated."""
        return self._stretch > 1.0

    @property
    def is_safeguard_due(self) -> bool:
        """True if the next step decides whether the safeguard undoes the last mixing."""
        return self._mixed_at is not None

    @property
    def unmeasured(self) -> list[int]:
        """The iterations of the window whose inner products are not known yet."""
        return [k for k in self.window if (k, k) not in self._steps]

    def begin(self, iteration: int, *, is_measurable: bool = True) -> Mixture:
        """Begin an iteration, and return its next state unless :meth:`mix` replaces it."""
        if self._undo_to is not None:
            base, self._undo_to, self._stretch = self._undo_to, None, 1.0
            self.window = []
            return Mixture(base)
        self._count += 1
        if is_measurable:
            self.window = [*self.window, iteration][-self._memory :]
        return Mixture(iteration)

    def apply_safeguard(self, square: float) -> None:
        """Apply the safeguard: undo the last mixing if the squared step after it is much longer."""
        if math.sqrt(max(square, 0.0)) > GROWTH_MAX * self._residual:
            self._undo_to = self._mixed_at
        self._mixed_at = None

    def learn(self, steps: Sequence[Sequence[float]], hops: Sequence[Sequence[float]]) -> None:
        """Record one row of inner products for each iteration of :attr:`unmeasured`.

        A row of ``steps`` pairs that iteration with the window up to itself. A *hop* is the
        difference of an image from the one before, so rows of ``hops`` lack the window's first.
        """
        for k, step_row, hop_row in zip(self.unmeasured, steps, hops, strict=True):
            earlier = [j for j in self.window if j <= k]
            self._steps |= {(j, k): value for j, value in zip(earlier, step_row, strict=True)}
            self._hops |= {(j, k): value for j, value in zip(earlier[1:], hop_row, strict=True)}

    def mix(self, iteration: int) -> Mixture:
        """Return the next state of a due iteration whose inner products have been learned."""
        if self._memory == 1 or not self.window or self._undo_to is not None:
            return Mixture(iteration)
        gram = _gram_matrix(self._steps, self.window)
        weights = _mixing_weights(gram)
        self._mixed_at, self._residual = iteration, math.sqrt(max(float(gram[-1, -1]), 0.0))
        # The move from the newest image to the mixed one weighs each hop by the sum of the weights
        # before it.
        distance = _norm(_gram_matrix(self._hops, self.window[1:]), np.add.accumulate(weights)[:-1])
        damping, self._stretch = safeguard_step(
            distance, _norm(gram, weights), self._residual, self._stretch
        )
        stride = self._stretch if self.is_striding else 0.0
        image_weights, step_weights = (
            factors(scale * weights).tolist() for scale in (damping, stride)
        )
        return Mixture(iteration, tuple(zip(self.window, image_weights, step_weights, strict=True)))


def _gram_matrix(products: Mapping[tuple[int, int], float], iterations: Sequence[int]) -> Floats:
    rows = [[products[min(j, k), max(j, k)] for j in iterations] for k in iterations]
    return np.array(rows, dtype=np.float64).reshape(len(iterations), len(iterations))


def _norm(gram: Floats, weights: Floats) -> float:
    """Return the length of a combination of the vectors that have this Gram matrix."""
    square = added(matmul(weights[np.newaxis], gram)[0] * weights)
    return math.sqrt(max(float(square), 0.0))


def _mixing_weights(gram: Floats) -> Floats:
    """Return weights that sum to one and minimise the mixed step; the newest step if none do."""
    count = len(gram)
    with np.errstate(all="ignore"):
        ridge = gram / (added(np.diag(gram)) / count) + REGULARISATION * np.eye(count)
        raw = added(inverse(ridge))
        weights = raw / added(raw)
    is_usable = bool(np.all(np.abs(weights) <= WEIGHT_MAX))
    return np.asarray(weights if is_usable else np.eye(count)[-1])
