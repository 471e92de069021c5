"""Anderson acceleration of a fixed-point iteration, and residual balancing of ADMM penalties.

The mixing weights depend only on the Gram matrix of past residuals. Sites can therefore keep their
parts of the state private and sum only inner products [Walker and Ni 2011].

For an iteration ``x -> g(x)``, the *output* is ``g(x)`` and the residual is ``g(x) - x``. A *plain*
step moves to the output. A *mixed* step moves to a weighted combination of past outputs.
"""

from collections import deque

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import invariant
from veilgrid.grid.network import Floats

Flags = NDArray[np.bool_]
Powers = NDArray[np.int8]

BALANCE_FACTOR = 4.0
"""The factor by which one step of residual balancing changes a penalty."""

STRETCH_MAX = 1024.0
"""The largest extrapolation along a drift, as a multiple of the plain step."""

GROWTH_MAX = 2.0
"""An accelerated step is undone if the residual grows by more than this factor."""

DRIFT_MIN = 0.8
"""The iteration is drifting if the ratio of the mixed to the plain residual exceeds this value."""

REACH_MAX = 20.0
"""The largest distance of the mixed iterate from the plain one, as a multiple of the plain step.

During a drift the weights are nearly undetermined, and the iterate could jump anywhere.
"""


def safeguard_step(
    length: float, drift: float, residual: float, stretch: float
) -> tuple[float, float]:
    """Return the safeguarded step fraction and the next extrapolation factor (1 without drift).

    ``length`` is the distance from the plain to the mixed iterate. ``drift`` and ``residual`` are
    the norms of the mixed and the plain residual.
    """
    step_fraction = REACH_MAX * residual / length if length > REACH_MAX * residual else 1.0
    return step_fraction, 1.0 if drift <= DRIFT_MIN * residual else min(2.0 * stretch, STRETCH_MAX)


def mixing_weights(gram: Floats, regularisation: float = 1e-10) -> Floats:
    """Return the weights that sum to one and minimise the norm of the mixed residual.

    Parameters
    ----------
    gram : (past, past)
        Inner products of the residuals ``g(x) - x``, newest last.
    regularisation : > 0
        The ridge term, relative to the mean squared residual. Larger values are more cautious.

    Returns
    -------
    (past,)
    """
    count = len(gram)
    invariant(gram.shape == (count, count) and count > 0, "a Gram matrix is square")
    scale = float(np.trace(gram)) / count
    if not np.isfinite(scale) or scale <= 0.0:
        return np.asarray(np.eye(count)[-1])
    regularised = gram / scale + regularisation * np.eye(count)
    unnormalised = np.linalg.lstsq(regularised, np.ones(count), rcond=None)[0]
    total = float(unnormalised.sum())
    if not np.isfinite(total) or abs(total) < 1e-12:
        return np.asarray(np.eye(count)[-1])
    return np.asarray(unnormalised / total)


class Anderson:
    """Anderson acceleration of a fixed-point iteration ``x -> g(x)``.

    The caller safeguards the step and calls :meth:`reset`.

    Parameters
    ----------
    memory : >= 1
        The number of past iterates to mix. A value of 1 disables acceleration.
    """

    def __init__(self, memory: int, regularisation: float = 1e-10) -> None:
        invariant(memory >= 1, "the history holds at least the current iterate")
        self._images: deque[Floats] = deque(maxlen=memory)
        self._residuals: deque[Floats] = deque(maxlen=memory)
        self._regularisation = regularisation

    def forget(self) -> None:
        """Clear the history, after a jump or a failed step."""
        self._images.clear()
        self._residuals.clear()

    def remember(self, point: Floats, image: Floats) -> None:
        """Add an iterate and the output of the map for it to the history. Both arrays are flat."""
        self._images.append(image)
        self._residuals.append(image - point)

    def mix(self) -> tuple[Floats, Floats]:
        """Return the weighted combinations of the stored outputs and of the stored residuals.

        The mixed residual is close to the smallest one that the history can produce.
        """
        residuals = np.array(self._residuals)
        weights = mixing_weights(residuals @ residuals.T, self._regularisation)
        return np.asarray(weights @ np.array(self._images)), np.asarray(weights @ residuals)


class IntervalBalance:
    """Residual balancing of the ADMM penalty, with one factor per interval.

    See [Boyd 2011, section 3.4.1]. Intervals need different penalties: where storage can serve any
    of several intervals, targets move far and prices little, and where it serves none, only the
    price moves. A common penalty slows one of the two cases down. The test compares sums of squares
    over all sites, weighted by the penalties and accumulated since the previous test. Each of its
    two conditions is the sign of a weighted difference of these sums, so MPC parties need to reveal
    only two signs per interval.

    Attributes
    ----------
    powers : (interval,), -:data:`EXPONENT_MAX` to :data:`EXPONENT_MAX`
        The penalties of all sites are multiplied by :data:`BALANCE_FACTOR` raised to these
        exponents.
    """

    JUDGED = (7, 13, 19, 25, 31, 37, 43, 61, 85, 109)
    """The network steps after which the penalties are rebalanced."""

    STRIDES_FROM = 37
    """From this network step on, extrapolated steps are counted too, since a drift that never ends
    would otherwise leave nothing to measure.
    """

    LOW, HIGH = 0.25, 4.0
    """A penalty changes when the ratio of price movement to target movement leaves this range."""

    POWER_MAX = 2

    LEAST = 2.0**-40
    """Movements below this multiple of the highest tariff are ignored."""

    def __init__(self, interval_count: int) -> None:
        self.powers: Powers = np.zeros(interval_count, np.int8)

    @property
    def stiffness(self) -> Floats:
        """The penalty scaling factor of each interval, (interval,)."""
        return penalty_scaling_of(self.powers)

    @classmethod
    def excess(cls, price_moved: Floats, target_moved: Floats) -> tuple[Floats, Floats]:
        """Return the excess movement of prices and of targets, positive where it is too large.

        Parameters
        ----------
        price_moved, target_moved : (..., interval), >= 0
            Sums of squares, weighted by the penalties.
        """
        return (
            price_moved - cls.HIGH**2 * target_moved,
            cls.LOW**2 * target_moved - price_moved,
        )

    def change(self, is_stiffer: Flags, is_softer: Flags) -> bool:
        """Raise or lower the penalties of some intervals, and return whether any changed.

        Parameters
        ----------
        is_stiffer, is_softer : (interval,)
            The intervals in which prices, and in which targets, moved too far.
        """
        updated = self.powers + is_stiffer - (is_softer & ~is_stiffer)
        previous, self.powers = self.powers, clip_exponents(updated)
        return bool((self.powers != previous).any())


def penalty_scaling_of(powers: Powers) -> Floats:
    """Convert exponents to positive penalty scaling factors, (interval,)."""
    return np.asarray(BALANCE_FACTOR ** powers.astype(np.float64))


def clip_exponents(powers: NDArray[np.integer]) -> Powers:
    """Clip exponents, (interval,), to the range that residual balancing may use."""
    limit = IntervalBalance.POWER_MAX
    return np.asarray(np.clip(powers, -limit, limit), np.int8)


def _norm(values: Floats) -> float:
    """Return the Euclidean norm without BLAS, whose threads only slow down arrays this small."""
    return float(np.sqrt(np.square(values).sum()))


class GuardedAnderson:
    """Safeguarded Anderson acceleration, with extrapolation when the iteration drifts.

    Splitting methods drift on problems with flat pieces, such as batteries without a cost: part of
    the residual stays constant while prices climb towards the next kink. Mixing cancels the
    oscillating part and leaves this drift. As long as the mixed residual is not much smaller than
    the plain one, the step along it is doubled at every mixing. A step that increases the residual
    is replaced by the preceding plain step.

    Parameters
    ----------
    memory : >= 1
        The number of past iterates to mix. A value of 1 gives the plain iteration.
    interval : >= 1
        The number of steps between two mixings.
    """

    def __init__(self, memory: int, interval: int = 1) -> None:
        self._mixer, self._memory, self._interval = Anderson(memory), memory, interval
        self._plain: Floats | None = None
        self._residual = np.inf
        self._stretch = 1.0
        self._step = 0

    @property
    def is_striding(self) -> bool:
        """True while the iteration drifts and steps are extrapolated."""
        return self._stretch > 1.0

    def forget(self) -> None:
        """Clear the history, because the fixed-point map has changed."""
        self._mixer.forget()
        self._plain, self._residual = None, np.inf
        self._stretch, self._step = 1.0, 0

    def mix(self, point: Floats, step: Floats, *, is_plain: bool = False) -> Floats:
        """Return the next iterate after the plain step ``iterate + step``. Arrays are flat.

        ``is_plain`` disables mixing. Near the optimum, plain steps reliably reduce the remaining
        residual, whereas mixing may not.
        """
        if self._memory == 1:
            return point + step
        residual = _norm(step)
        fallback, self._plain = self._plain, None
        if fallback is not None and residual > GROWTH_MAX * self._residual:
            self._mixer.forget()
            self._stretch = 1.0
            return fallback
        output = point + step
        self._mixer.remember(point, output)
        self._step += 1
        if self._step % self._interval or is_plain:
            return output
        mixed, mixed_residual = self._mixer.mix()
        self._plain, self._residual = output, residual
        step_fraction, self._stretch = safeguard_step(
            _norm(mixed - output), _norm(mixed_residual), residual, self._stretch
        )
        if step_fraction < 1.0:
            mixed = output + step_fraction * (mixed - output)
        return mixed + self._stretch * mixed_residual if self.is_striding else mixed
