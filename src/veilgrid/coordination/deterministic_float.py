"""Floating-point operations whose results are bit-identical on every processor [sealed 2].

Parties hold shares of one polynomial only if their public matrices are equal. IEEE 754 fixes the
result of ``+ - * /`` and of rounding; what differs between processors is the order in which
libraries add up, fused products, and functions like the cosine. So everything that parties have to
agree on is computed here: element by element, sums from the first summand to the last.
"""

import math
from typing import Final

import numpy as np

from veilgrid.grid.lindistflow import POLYGON_SIDES
from veilgrid.grid.network import Floats, Integers

_LN2_HIGH: Final = 0.6931471803691238
_LN2_LOW: Final = 1.9082149292705877e-10
"""Together the logarithm of two; the first half has so few digits that its multiples are exact."""
_ROOT_HALF: Final = 0.7071067811865476
_TERMS: Final = 14

ROUNDED: Final = 2.0**30
"""Cosines are rounded to one in so many: none lies near the middle between two steps."""


def added(values: Floats) -> Floats:
    """Add up along the last axis, from the first element to the last."""
    if not values.shape[-1]:
        return np.zeros(values.shape[:-1])
    return np.asarray(np.add.accumulate(values, axis=-1)[..., -1], dtype=np.float64)


def matmul(left: Floats, right: Floats) -> Floats:
    """Multiply a matrix (row, inner) with another one (inner, column)."""
    out = np.zeros((len(left), right.shape[1]))
    for own, row in zip(out, left, strict=True):
        used = np.flatnonzero(row)  # A row of a network is about one feeder of many.
        own[:] = added(row[used] * right[used].T)
    return out


def inverse(matrix: Floats) -> Floats:
    """Invert a small positive definite matrix by Gauss and Jordan."""
    size = len(matrix)
    both = np.hstack([matrix, np.eye(size)])
    for place in range(size):
        both[place] = both[place] / both[place, place]
        others = np.arange(size) != place
        both[others] = both[others] - both[others, place, np.newaxis] * both[place]
    return np.asarray(both[:, size:], dtype=np.float64)


def shared_impedance(parent: Integers, order: Integers, members: Floats, own: Floats) -> Floats:
    """Return twice the impedance that two buses' paths to the substation share, (bus, bus).

    Parameters
    ----------
    parent, order : (bus,)
        Of the tree.
    members : (branch, bus)
        One where the bus lies behind the branch.
    own : (branch,), per-unit
        Resistances or reactances.
    """
    out = np.zeros_like(members)
    for bus in order[1:].tolist():
        out[bus] = out[int(parent[bus])] + 2.0 * own[bus] * members[bus]
    return out


def power_of_two_above(value: float) -> float:
    """Return the least power of two that is not below a positive number."""
    mantissa, exponent = math.frexp(value)
    return math.ldexp(1.0, exponent - (mantissa == 0.5))


def exponential(exponents: Floats) -> Floats:
    """Return e to the power of numbers between -700 and 700, to 15 digits."""
    halvings = np.rint(exponents / _LN2_HIGH)
    rest = (exponents - halvings * _LN2_HIGH) - halvings * _LN2_LOW
    total = np.ones_like(rest)
    for order in range(_TERMS, 0, -1):
        total = 1.0 + total * rest / order
    return np.asarray(np.ldexp(total, halvings.astype(np.int64)), np.float64)


def logarithm(values: Floats) -> Floats:
    """Return the natural logarithm of positive numbers, to 15 digits; of zero, minus infinity."""
    mantissa, exponent = np.frexp(values)
    is_low = mantissa < _ROOT_HALF
    mantissa, exponent = np.where(is_low, 2.0 * mantissa, mantissa), exponent - is_low
    ratio = (mantissa - 1.0) / (mantissa + 1.0)
    square, total = ratio * ratio, np.zeros_like(ratio)
    for order in range(2 * _TERMS + 1, 0, -2):
        total = total * square + 1.0 / order
    found = exponent * _LN2_HIGH + (2.0 * ratio * total + exponent * _LN2_LOW)
    return np.asarray(np.where(values > 0.0, found, -np.inf), np.float64)


def coarse(values: Floats) -> Floats:
    """Round to 32 binary digits: what libraries find differently in the last ones comes out alike.

    Numbers in the middle between two results, to the last digit, are as good as never met.
    """
    mantissa, exponent = np.frexp(values)
    return np.asarray(np.ldexp(np.rint(mantissa * 2.0**32), exponent - 32), np.float64)


def _rounded(value: float) -> float:
    return round(value * ROUNDED) / ROUNDED


INNER_RADIUS: Final = _rounded(math.cos(math.pi / POLYGON_SIDES))
"""Distance of a rating polygon's sides from its centre, of the rating."""

SIDES: Final = tuple(
    (_rounded(math.cos(angle)), _rounded(math.sin(angle)))
    for angle in (2.0 * math.pi * side / POLYGON_SIDES for side in range(POLYGON_SIDES))
)
"""Direction of each side: its factors of active and of reactive power."""
