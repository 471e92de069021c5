"""Anderson acceleration of a fixed-point map, from inner products alone.

Only the Gram matrix of past residuals is needed to find the mixing weights, so sites can keep their
parts of the state to themselves and add up inner products [Walker and Ni 2011].
"""

from collections import deque

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import invariant
from veilgrid.grid.network import Floats

Flags = NDArray[np.bool_]
Powers = NDArray[np.int8]

BALANCE_FACTOR = 4.0
"""By which a balance changes penalties at a time."""

STRETCH_MAX = 1024.0
"""Longest stride through a drift, in plain steps."""

GROWTH_MAX = 2.0
"""Growth of the residual that takes a mixing back."""

DRIFT_MIN = 0.8
"""Mixed over plain residual from which the map drifts."""

REACH_MAX = 20.0
"""Longest way of a mixture from the plain step, in plain steps; in a drift the mixture is nearly
undetermined and would jump anywhere."""


def guarded(length: float, drift: float, residual: float, stretch: float) -> tuple[float, float]:
    """Return which share of the way to a mixture is gone, and the next stretch (1: no drift).

    ``length`` is that of the way; ``drift`` and ``residual`` those of the mixed and the plain step.
    """
    reach = REACH_MAX * residual / length if length > REACH_MAX * residual else 1.0
    return reach, 1.0 if drift <= DRIFT_MIN * residual else min(2.0 * stretch, STRETCH_MAX)


def mixing_weights(gram: Floats, regularisation: float = 1e-10) -> Floats:
    """Return weights that sum to one and make the mixed residual small.

    Parameters
    ----------
    gram : (past, past)
        Inner products of the residuals ``image - point``, newest last.
    regularisation : > 0
        Relative to the mean squared residual; larger is more cautious.

    Returns
    -------
    (past,)
    """
    count = len(gram)
    invariant(gram.shape == (count, count) and count > 0, "a Gram matrix is square")
    scale = float(np.trace(gram)) / count
    if not np.isfinite(scale) or scale <= 0.0:
        return np.asarray(np.eye(count)[-1])
    ridge = gram / scale + regularisation * np.eye(count)
    raw = np.linalg.lstsq(ridge, np.ones(count), rcond=None)[0]
    total = float(raw.sum())
    if not np.isfinite(total) or abs(total) < 1e-12:
        return np.asarray(np.eye(count)[-1])
    return np.asarray(raw / total)


class Anderson:
    """Accelerate ``point -> image``; the caller guards the step and calls :meth:`forget`.

    Parameters
    ----------
    memory : >= 1
        How many past pairs to mix; 1 = no acceleration.
    """

    def __init__(self, memory: int, regularisation: float = 1e-10) -> None:
        invariant(memory >= 1, "acceleration remembers at least the present pair")
        self._images: deque[Floats] = deque(maxlen=memory)
        self._residuals: deque[Floats] = deque(maxlen=memory)
        self._regularisation = regularisation

    def forget(self) -> None:
        """Drop the past, after a jump or a failed step."""
        self._images.clear()
        self._residuals.clear()

    def remember(self, point: Floats, image: Floats) -> None:
        """Take a pair; arrays are flat."""
        self._images.append(image)
        self._residuals.append(image - point)

    def mix(self) -> tuple[Floats, Floats]:
        """Return the mixture of the remembered images, and that of the residuals.

        The mixed residual is nearly the shortest one that the past allows.
        """
        residuals = np.array(self._residuals)
        weights = mixing_weights(residuals @ residuals.T, self._regularisation)
        return np.asarray(weights @ np.array(self._images)), np.asarray(weights @ residuals)


class IntervalBalance:
    """Change the penalties of single intervals while prices and targets move out of proportion.

    Residual balancing [Boyd 2011, section 3.4.1], interval by interval, because they differ: where
    storage can serve any of several intervals, targets move far and prices little, and where it
    serves none, only the price moves. One penalty for both makes either crawl. What is judged are
    sums of squares over all sites, in the metric, since it was judged last. Both questions are
    whether a weighted difference of two such sums is positive: where the sums are shared among
    parties, opening two signs an interval answers them.

    Attributes
    ----------
    powers : (interval,), -:data:`POWER_MAX` to :data:`POWER_MAX`
        Of :data:`BALANCE_FACTOR`, by which the penalties of all sites are multiplied.
    """

    JUDGED = (7, 13, 19, 25, 31, 37, 43, 61, 85, 109)
    """Network steps after which it is judged."""

    STRIDES_FROM = 37
    """Network step from which on movements during strides count: without an end, they are all."""

    LOW, HIGH = 0.25, 4.0
    """Price movement over target movement outside of which an interval's penalties change."""

    POWER_MAX = 2

    LEAST = 2.0**-40
    """Times the highest tariff: less movement than this, in currency, does not count."""

    def __init__(self, interval_count: int) -> None:
        self.powers: Powers = np.zeros(interval_count, np.int8)

    @property
    def stiffness(self) -> Floats:
        """By which the penalties of all sites are multiplied, (interval,)."""
        return stiffness_of(self.powers)

    @classmethod
    def excess(cls, price_moved: Floats, target_moved: Floats) -> tuple[Floats, Floats]:
        """Return by how much prices, and targets, moved too far: positive where they did.

        Parameters
        ----------
        price_moved, target_moved : (..., interval), >= 0
            Sums of squares in the metric.
        """
        return (
            price_moved - cls.HIGH**2 * target_moved,
            cls.LOW**2 * target_moved - price_moved,
        )

    def change(self, is_stiffer: Flags, is_softer: Flags) -> bool:
        """Change the penalties of some intervals; return whether any changed.

        Parameters
        ----------
        is_stiffer, is_softer : (interval,)
            Where prices, and where targets, moved too far.
        """
        moved = self.powers + is_stiffer - (is_softer & ~is_stiffer)
        before, self.powers = self.powers, bounded_powers(moved)
        return bool((self.powers != before).any())


def stiffness_of(powers: Powers) -> Floats:
    """By which penalties are multiplied, (interval,), > 0."""
    return np.asarray(BALANCE_FACTOR ** powers.astype(np.float64))


def bounded_powers(powers: NDArray[np.integer]) -> Powers:
    """Return powers, (interval,), within what a balance may reach."""
    most = IntervalBalance.POWER_MAX
    return np.asarray(np.clip(powers, -most, most), np.int8)


def _length(values: Floats) -> float:
    """Return the Euclidean norm; for so few numbers, threads of a library only cost time."""
    return float(np.sqrt(np.square(values).sum()))


class GuardedAnderson:
    """Anderson acceleration with a guard, and long strides where the map only drifts.

    On problems with flat pieces (batteries without cost) splitting methods drift: part of the
    residual stays the same vector while prices climb towards the next kink. Mixing cancels what
    oscillates, and what it leaves is that drift: while the mixed residual is not much shorter
    than the plain one, the step along it is doubled from mixing to mixing. A step that made the
    residual grow is taken back to the plain step before it.

    Parameters
    ----------
    memory : >= 1
        Past pairs to mix; 1 = plain iteration.
    interval : >= 1
        Steps from one mixing to the next.
    """

    def __init__(self, memory: int, interval: int = 1) -> None:
        self._mixer, self._memory, self._interval = Anderson(memory), memory, interval
        self._plain: Floats | None = None
        self._residual = np.inf
        self._stretch = 1.0
        self._step = 0

    @property
    def is_striding(self) -> bool:
        """Whether the map drifts and steps along it are stretched."""
        return self._stretch > 1.0

    def forget(self) -> None:
        """Drop the past: the map has changed."""
        self._mixer.forget()
        self._plain, self._residual = None, np.inf
        self._stretch, self._step = 1.0, 0

    def mix(self, point: Floats, step: Floats, *, is_plain: bool = False) -> Floats:
        """Return the next point after the plain step ``point -> point + step``; flat arrays.

        ``is_plain`` = do not mix: near the optimum only residuals are left, which plain steps
        reduce and mixing may not.
        """
        if self._memory == 1:
            return point + step
        residual = _length(step)
        plain, self._plain = self._plain, None
        if plain is not None and residual > GROWTH_MAX * self._residual:
            self._mixer.forget()
            self._stretch = 1.0
            return plain
        image = point + step
        self._mixer.remember(point, image)
        self._step += 1
        if self._step % self._interval or is_plain:
            return image
        mixed, drift = self._mixer.mix()
        self._plain, self._residual = image, residual
        reach, self._stretch = guarded(
            _length(mixed - image), _length(drift), residual, self._stretch
        )
        if reach < 1.0:
            mixed = image + reach * (mixed - image)
        return mixed + self._stretch * drift if self.is_striding else mixed
