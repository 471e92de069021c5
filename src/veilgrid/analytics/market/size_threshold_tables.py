"""Threshold tables that define when a participant's total quantity is too large [analytics 6.7].

This module only holds the thresholds and their statistics. The rules that raise flags are in
``flag_orders_mpc.py`` and ``flag_orders_cleartext.py``, which both use these tables.

A participant's size is quantised to classes a quarter of an octave wide, relative to the mean of
its side (buyers or sellers). The median class and the median absolute deviation are estimated from
a sample, so the number of comparisons does not grow with the market. All arithmetic is in integers,
so shares and cleartext agree.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from fractions import Fraction
from functools import cache
from math import ceil, log
from typing import Final

import numpy as np

from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.prss import Stream

SCALE_BITS: Final = 16
EDGE_COUNT: Final = 68
"""The number of class edges, which range from 2**-12 to 2**4.75 times the mean."""

DEVIATION_MAX: Final = 12
"""The largest median absolute deviation that is distinguished, in classes."""
SIDE_PARTICIPANTS_MIN: Final = 4
"""The number of participants on a side from which outliers are detected."""

SAMPLE_SIZE: Final = 64
MARKET_SHARE_MAX: Final = 0.02
"""The largest share of a side that is never an outlier; it is larger in small markets."""

MEAN_SHARE_MULTIPLE: Final = 3
"""In a small market, that share is this multiple of the mean share."""
CAP_MULTIPLE: Final = 2.0
"""An outlier is capped at this multiple of the median size."""
OUTLIER_SCORE: Final = 3.5
_MAD_TO_SD: Final = 1.4826
_LOG_SD_MIN: Final = 0.25
_LOG_CLASS_WIDTH: Final = log(2) / 4
_THRESHOLD_CLASS_MAX: Final = 76
_RECIPROCAL_BITS: Final = 8


def market_share_limit(bidder_count: int) -> float:
    """Return the largest share of a side that one of so many bidders may have."""
    return max(MARKET_SHARE_MAX, MEAN_SHARE_MULTIPLE / max(bidder_count, 1))


def market_share_fraction(count: int) -> tuple[int, int]:
    """Return :func:`market_share_limit` as numerator and denominator."""
    share = max(Fraction(str(MARKET_SHARE_MAX)), Fraction(MEAN_SHARE_MULTIPLE, max(count, 1)))
    return share.numerator, share.denominator


def class_edge(class_index: float) -> int:
    """Return the lower edge of a class, where the mean of the side is ``2**SCALE_BITS``."""
    return round(2 ** ((class_index + 16) / 4))


@cache
def class_edges() -> tuple[int, ...]:
    """Return the lower edges of classes 1 and up."""
    return tuple(class_edge(class_index) for class_index in range(EDGE_COUNT))


def _outlier_distance(deviation: int) -> int:
    """Return how many classes above the median an outlier begins, given the deviation."""
    log_sd = max(_MAD_TO_SD * deviation * _LOG_CLASS_WIDTH, _LOG_SD_MIN)
    return ceil(OUTLIER_SCORE * log_sd / _LOG_CLASS_WIDTH)


def _scaled_share_limit(count: int) -> int:
    """Return the share one participant may have, as a scaled multiple of the mean."""
    numerator, denominator = market_share_fraction(count)
    return (numerator * count << SCALE_BITS) // denominator


@cache
def threshold_table(count: int) -> tuple[tuple[int, ...], ...]:
    """Return outlier thresholds as scaled multiples of the mean, by median class and deviation."""
    threshold_min = _scaled_share_limit(count)
    return tuple(
        tuple(
            max(
                class_edge(min(median_class + _outlier_distance(deviation), _THRESHOLD_CLASS_MAX)),
                threshold_min,
            )
            for deviation in range(DEVIATION_MAX + 1)
        )
        for median_class in range(EDGE_COUNT + 1)
    )


@cache
def cap_table(count: int) -> tuple[int, ...]:
    """Return an outlier's cap as a scaled multiple of the mean, by median class."""
    cap_max = _scaled_share_limit(count)
    typical = (
        round(CAP_MULTIPLE * class_edge(median_class - 0.5))
        for median_class in range(EDGE_COUNT + 1)
    )
    return tuple(min(value, cap_max) for value in typical)


def reciprocal(count: int) -> tuple[int, int]:
    """Return the shift and factor with which ``(x >> shift) * factor >> 8`` is about x / count."""
    shift = count.bit_length()
    return shift, (1 << (shift + _RECIPROCAL_BITS)) // count


def compute_cap(total: int, median_class: int, count: int) -> int:
    """Return an outlier's cap in fixed-point units, rounded as on shares."""
    shift, factor = reciprocal(count)
    return (
        (total * cap_table(count)[median_class] >> (SCALE_BITS + shift)) * factor
    ) >> _RECIPROCAL_BITS


def sample_participants(count: int, sample_seed: int, side: int) -> Integers:
    """Sample the participants of a side from whom its size profile is estimated."""
    if count <= SAMPLE_SIZE:
        return np.arange(count)
    stream = Stream(sample_seed.to_bytes(16, "little", signed=True), b"usual %d" % side)
    return np.sort(np.argsort(stream.words(count), kind="stable")[:SAMPLE_SIZE]).astype(np.int64)


@dataclass(frozen=True, slots=True)
class SizeProfile:
    """The size profile of one side of the market.

    Attributes
    ----------
    median_class
        The median size class.
    deviation
        The median absolute deviation, in classes.
    count, total
        The number of participants and their total quantity in fixed-point units.
    """

    median_class: int
    deviation: int
    count: int
    total: int

    def is_outlier(self, size: int) -> bool:
        """Return whether a participant of this size is an outlier."""
        limit = threshold_table(self.count)[self.median_class][self.deviation]
        return size * self.count << SCALE_BITS > self.total * limit

    @property
    def cap(self) -> int:
        """The cap of an outlier, in fixed-point units."""
        return compute_cap(self.total, self.median_class, self.count)


def compute_profile(sizes: Sequence[int], sample_seed: int, side: int) -> SizeProfile:
    """Compute the size profile of a side in cleartext."""
    count, total = len(sizes), sum(sizes)
    sampled = [
        sizes[int(k)] * count << SCALE_BITS for k in sample_participants(count, sample_seed, side)
    ]
    classes = sorted(sum(size >= total * value for value in class_edges()) for size in sampled)
    half = (len(classes) + 1) // 2
    median_class = classes[half - 1]
    deviation = sorted(abs(value - median_class) for value in classes)[half - 1]
    return SizeProfile(median_class, min(deviation, DEVIATION_MAX), count, total)
