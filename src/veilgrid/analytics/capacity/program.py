"""MPC programs for the firm capacity of a fleet whose devices may fail [figures 5].

A device sends a one-hot vector over public capacity bins and its offset within the bin. Every
summed quantity, in particular the cumulant generating function (log-moments), is a public linear
function of that input, so a device cannot send inconsistent moments. Failure probabilities are
public. The same code runs on shares and on cleartext.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import reduce
from operator import add
from typing import Final

import numpy as np

from veilgrid.analytics.capacity.tail_bounds import (
    LogMoments,
    Moments,
    Tail,
    bound_points_of,
    chernoff_bound,
    exact_tail,
    points_of,
    tail_of,
)
from veilgrid.coordination.deterministic_float import coarse, exponential, logarithm
from veilgrid.errors import Finding, InputError, invariant
from veilgrid.grid.network import Floats
from veilgrid.mpc.comparison import Mpc
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Integers, Layout, Number, OneHot, Scaled
from veilgrid.mpc.rounds import Steps
from veilgrid.mpc.shares import Shares, concatenate, public_matrix

BIN_COUNT: Final = 64
CLASS_COUNT_MAX: Final = 64
SCENARIO_COUNT_MAX: Final = 16
EXACT_MAX: Final = 64
"""Largest fleet whose distribution is computed exactly, by convolution."""

FILL_STEPS: Final = 2**20
"""Resolution of the offset within a bin; capacities are rounded down to it."""

_CLASS_STEPS: Final = 2**16
_SCALE: Final = 2**36


# -- what is public ------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, eq=False)
class Bins:
    """The public capacity bins.

    Attributes
    ----------
    edges_kw : (bin,), kW, increasing from 0
        The lower edge of each bin; the last bin is a single point.
    step_kw : kW
        If it is not zero, all capacities and all edges are multiples of it.
    """

    edges_kw: Floats
    step_kw: float = 0.0

    @property
    def top_kw(self) -> float:
        """Largest capacity that fits."""
        return float(self.edges_kw[-1])

    def layout(self) -> Layout:
        """Return the layout of a device's input."""
        return Layout(
            (
                Number("part", 0, FILL_STEPS - 1),
                OneHot("bin", len(self.edges_kw)),
                Scaled("fill", "bin", "part"),
            )
        )

    def encode(self, capacities_kw: Floats) -> Integers:
        """Return devices' inputs, rounded down: (device, element).

        Raises
        ------
        InputError
            Some capacities are outside the bins; the error lists them.
        """
        capacities = np.asarray(capacities_kw, np.float64)
        bad = np.flatnonzero(
            ~(np.isfinite(capacities) & (capacities >= 0) & (capacities <= self.top_kw))
        )
        if bad.size:
            expected = f"expected 0..{self.top_kw:g} kW"
            listed = [Finding(f"device {i}", f"found {capacities[i]:g} kW", expected) for i in bad]
            raise InputError(listed)
        bins = np.searchsorted(self.edges_kw, capacities, side="right") - 1
        above = np.append(self.edges_kw, self.edges_kw[-1] + 1.0)
        share = (capacities - self.edges_kw[bins]) / (above[bins + 1] - self.edges_kw[bins])
        parts = np.clip(np.floor(share * FILL_STEPS), 0, FILL_STEPS - 1).astype(np.int64)
        return self.layout().encode({"bin": bins, "part": parts})


def bins_of(low_kw: float, top_kw: float, step_kw: float = 0.0) -> Bins:
    """Return bins for capacities between public bounds.

    With a step that gives at most 64 multiples, bins are those; otherwise edges grow by a
    constant factor from ``low_kw``.
    """
    invariant(0 <= low_kw <= top_kw and top_kw > 0, "bounds of capacity rise")
    count = round(top_kw / step_kw) if step_kw else 0
    if 0 < count <= BIN_COUNT and abs(count * step_kw - top_kw) < 1e-9 * top_kw:
        return Bins((np.arange(count + 1) * step_kw).astype(np.float64), step_kw)
    low = max(low_kw, 1e-6 * top_kw)
    if low > 0.999 * top_kw:
        low = 0.5 * top_kw
    edges = coarse(np.geomspace(low, top_kw, BIN_COUNT - 1))
    edges[0], edges[-1] = low, top_kw
    return Bins(np.concatenate([[0.0], edges]).astype(np.float64))


@dataclass(frozen=True, slots=True, eq=False)
class FailureModel:
    """The public failure model of a fleet.

    Attributes
    ----------
    weights : (scenario,), sum 1
        The probability of each scenario.
    failure : (scenario, device), 0..1
        Each device's failure probability, fixed before the round.
    """

    weights: Floats
    failure: Floats

    def __post_init__(self) -> None:
        """Reject values that are not probabilities."""
        invariant(self.failure.shape[0] == len(self.weights), "a row of probabilities a scenario")
        invariant(len(self.weights) <= SCENARIO_COUNT_MAX, "at most 16 scenarios")
        invariant(bool(abs(self.weights.sum() - 1) < 1e-9), "scenarios' probabilities sum to one")
        invariant(
            bool(((self.failure >= 0) & (self.failure <= 1)).all()), "probabilities lie in 0..1"
        )

    def classes(self) -> "list[Classes]":
        """Return the classes of failure probability under each scenario."""
        return [_classes(row) for row in self.failure]


@dataclass(frozen=True, slots=True, eq=False)
class Classes:
    """Failure probabilities, represented as mixtures of two adjacent public levels.

    Attributes
    ----------
    levels : (class,), increasing
    below : (device,)
        The class at or below the device's probability.
    above_weight : (device,), 0..65536
        The weight of the next class in the mixture.
    """

    levels: Floats
    below: Integers
    above_weight: Integers


def _classes(failure: Floats) -> Classes:
    levels = np.unique(failure)
    if len(levels) > CLASS_COUNT_MAX:
        inner = levels[(levels > 0) & (levels < 1)]
        odds = np.log(inner / (1 - inner))
        spaced = np.linspace(odds.min(), odds.max(), CLASS_COUNT_MAX - 2)
        near = coarse(1 / (1 + np.exp(-spaced)))
        near[0], near[-1] = inner.min(), inner.max()
        ends = levels[(levels == 0) | (levels == 1)]
        levels = np.unique(np.concatenate([near, ends]))
    below = np.clip(np.searchsorted(levels, failure, side="right") - 1, 0, len(levels) - 1)
    above = np.minimum(below + 1, len(levels) - 1)
    width = np.where(above > below, levels[above] - levels[below], 1.0)
    # Rounded up: a device counts as failing a little too often, never too rarely.
    weight = np.ceil((failure - levels[below]) / width * _CLASS_STEPS).astype(np.int64)
    return Classes(levels, below.astype(np.int64), np.clip(weight, 0, _CLASS_STEPS))


# -- sums over devices -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, eq=False)
class Tally:
    """Secret-shared device counts and sums of offsets, per failure class and capacity bin.

    Attributes
    ----------
    counts, fills : one per scenario, (class * bin)
        In units of 1/65536 of a device.
    """

    counts: tuple[Shares, ...]
    fills: tuple[Shares, ...]

    def plus(self, other: "Tally", factor: int = 1) -> "Tally":
        """Return the sum with ``factor`` times another tally."""

        def added(mine: tuple[Shares, ...], theirs: tuple[Shares, ...]) -> tuple[Shares, ...]:
            pairs = zip(mine, theirs, strict=True)
            return tuple((a + b * factor).claim(a.bound) for a, b in pairs)

        return Tally(added(self.counts, other.counts), added(self.fills, other.fills))


def tally(
    batch: BulkBatch,
    classes: Sequence[Classes],
    rows: Integers,
    capacity: int,
    fill: tuple[str, int] = ("fill", 1),
) -> Tally:
    """Sum the inputs by failure class; this needs no communication.

    Parameters
    ----------
    batch
        Validated inputs.
    classes
        The failure classes of all devices in the fleet.
    rows : (client of the batch,)
        The device index of each client.
    capacity
        The maximum number of devices, which bounds the sums.
    fill
        The part of the layout with a device's offset in its bin, and the factor that scales
        it to :data:`FILL_STEPS` per bin.
    """
    block_sums = [
        _tally_block(part, classes, rows[block_rows], capacity, fill)
        for block_rows, part in batch.parts()
    ]
    counts, fills = (
        tuple(reduce(add, sums).claim(bound) for sums in zip(*blocks, strict=True))
        for blocks, bound in zip(
            zip(*block_sums, strict=True),
            (capacity * _CLASS_STEPS, capacity * _CLASS_STEPS * FILL_STEPS),
            strict=True,
        )
    )
    return Tally(counts, fills)


def _tally_block(
    batch: BulkBatch,
    classes: Sequence[Classes],
    rows: Integers,
    capacity: int,
    inside: tuple[str, int],
) -> tuple[list[Shares], list[Shares]]:
    """Return counts and fills by class of the clients of a batch whose shares are stored."""
    counts, fills = [], []
    for failure_classes in classes:
        below, weight = failure_classes.below[rows], failure_classes.above_weight[rows]
        hot, fill = [], []
        for level in range(len(failure_classes.levels)):
            share = np.where(below == level, _CLASS_STEPS - weight, 0)
            share = share + np.where(below + 1 == level, weight, 0)
            hot.append(batch.column_sums("bin", share))
            fill.append(batch.column_sums(inside[0], share) * inside[1])
        bound = capacity * _CLASS_STEPS
        counts.append(concatenate(hot).claim(bound))
        fills.append(concatenate(fill).claim(bound * FILL_STEPS))
    return counts, fills


# -- log-moments -----------------------------------------------------------------------------------


def log_moments(levels: Floats, capacities: Floats, points: Floats) -> tuple[Floats, ...]:
    """Return a device's log-moment and its derivatives: three times (point, class, bin).

    ``K(s) = log(p + (1 - p) exp(s c))`` for capacity ``c`` that is lost with probability ``p``.
    The tables are applied to shares, so they must be identical at all parties.
    """
    p = levels[None, :, None]
    there = (1 - p) * exponential(points[:, None, None] * capacities[None, None, :])
    share = there / (p + there)
    return logarithm(p + there), share * capacities, share * (1 - share) * capacities**2


def _apply_tables(tables: Floats, counts: Shares, fills: Shares, *, up: bool = False) -> Shares:
    """Apply functions of capacity (function, class, bin), linear within bins, to a tally."""
    scaled = tables * _SCALE
    whole = (np.ceil(scaled) if up else np.rint(scaled)).astype(np.int64)
    rise = np.zeros_like(whole)
    rise[:, :, :-1] = whole[:, :, 1:] - whole[:, :, :-1]
    shape = (len(whole), -1)
    steady = public_matrix(whole.reshape(shape), counts)
    return steady * FILL_STEPS + public_matrix(rise.reshape(shape), fills)


def _open_sums(mpc: Mpc, parts: Sequence[Shares], height: int) -> Steps[Floats]:
    """Open functions of every scenario: (scenario, function)."""
    numbers = yield from mpc.open(concatenate(parts))
    units = float(_SCALE) * FILL_STEPS * _CLASS_STEPS
    return np.array([number / units for number in numbers]).reshape(len(parts), height)


@dataclass(frozen=True, slots=True, eq=False)
class Capacity:
    """The firm capacity and the related values, derived from the opened sums.

    Attributes
    ----------
    mean_kw, capacity_kw, certified_kw, cvar_kw, installed_kw
        Expected power, firm capacity, its proven lower bound, the mean of the worst cases, and
        the sum of all capacities.
    moments
        Mean and variance per scenario, in units of the largest capacity, ``unit_kw``.
    tail
        Further quantiles, in the same unit.
    """

    mean_kw: float
    capacity_kw: float
    certified_kw: float
    cvar_kw: float
    installed_kw: float
    moments: Moments
    tail: Tail
    unit_kw: float


def saddlepoint_capacity(
    mpc: Mpc,
    sums: Tally,
    bins: Bins,
    history: FailureModel,
    classes: Sequence[Classes],
    confidence: float,
    levels: Sequence[float] = (),
) -> Steps[Capacity]:
    """Estimate the firm capacity by the saddlepoint approximation.

    The program first opens each scenario's sums of capacity, mean and variance. It then opens the
    log-moments with two derivatives, and the values for the certified bound, at points derived from
    them.
    """
    sizes, miss = bins.edges_kw / bins.top_kw, 1.0 - confidence
    zero = np.zeros(1)
    first = []
    for counts, fills, failure_classes in zip(sums.counts, sums.fills, classes, strict=True):
        _, mean, variance = log_moments(failure_classes.levels, sizes, zero)
        all_of_it = np.broadcast_to(sizes, mean.shape)
        first.append(_apply_tables(np.concatenate([all_of_it, mean, variance]), counts, fills))
    opened = yield from _open_sums(mpc, first, 3)
    moments = Moments(opened[:, 1], np.maximum(opened[:, 2], 0.0))
    points = points_of(moments)
    tried = bound_points_of(moments, history.weights, miss)
    parts, gaps = [], []
    for j, failure_classes in enumerate(classes):
        tables = log_moments(failure_classes.levels, sizes, points[j])
        central = _apply_tables(np.concatenate(tables), sums.counts[j], sums.fills[j])
        values, _, _ = log_moments(failure_classes.levels, sizes, -tried)
        upper = _apply_tables(values, sums.counts[j], sums.fills[j], up=True)
        parts.append(concatenate([central, upper]))
        gaps.append(_mixing_gaps(failure_classes, values))
    width = points.shape[1]
    opened_more = yield from _open_sums(mpc, parts, 3 * width + len(tried))
    logs = LogMoments(points, *(opened_more[:, k * width : (k + 1) * width] for k in range(3)))
    floor = chernoff_bound(
        tried, opened_more[:, 3 * width :] + np.stack(gaps), history.weights, miss
    )
    tail = tail_of(
        logs,
        history.weights,
        miss,
        installed=float(opened[0, 0]),
        floor=floor,
        step=bins.step_kw / bins.top_kw,
        levels=levels,
    )
    unit = bins.top_kw
    mean_kw = float(history.weights @ moments.mean) * unit
    return Capacity(
        mean_kw,
        tail.quantile * unit,
        tail.certified * unit,
        tail.shortfall_mean * unit,
        float(opened[0, 0]) * unit,
        moments,
        tail,
        unit,
    )


def exact_capacity(
    mpc: Mpc,
    sums: Tally,
    bins: Bins,
    history: FailureModel,
    classes: Sequence[Classes],
    confidence: float,
    levels: Sequence[float] = (),
) -> Steps[Capacity]:
    """Open a small fleet's device counts per size and compute its capacity exactly.

    This is for at most :data:`EXACT_MAX` devices whose capacities are bin edges. The saddlepoint
    approximation is inaccurate there, and the log-moments would reveal as much as the counts.
    """
    numbers = yield from mpc.open(concatenate(sums.counts))
    width, start, tables = len(bins.edges_kw), 0, []
    for failure_classes in classes:
        size = len(failure_classes.levels) * width
        counts = np.array(numbers[start : start + size], np.float64) / _CLASS_STEPS
        tables.append(np.rint(counts).reshape(-1, width))
        start += size
    sizes = bins.edges_kw / bins.top_kw
    occupied = [failure_classes.levels for failure_classes in classes]
    pairs = list(zip(occupied, tables, strict=True))
    mean = np.array([float((1 - p) @ table @ sizes) for p, table in pairs])
    variance = np.array([float((p * (1 - p)) @ table @ sizes**2) for p, table in pairs])
    miss = 1.0 - confidence
    tail = exact_tail(sizes, occupied, tables, history.weights, miss, levels)
    unit = bins.top_kw
    return Capacity(
        float(history.weights @ mean) * unit,
        tail.quantile * unit,
        tail.certified * unit,
        tail.shortfall_mean * unit,
        float(tables[0].sum(axis=0) @ sizes) * unit,
        Moments(mean, variance),
        tail,
        unit,
    )


def _mixing_gaps(failure_classes: Classes, values: Floats) -> Floats:
    """Return by how much mixing two classes may understate log-moments: (point,).

    A log-moment is concave in the failure probability, so a mixture lies below it; by how much at
    most is the same for all capacities of a bin and added for every device.
    """
    mixed = np.flatnonzero(
        (failure_classes.above_weight > 0) & (failure_classes.above_weight < _CLASS_STEPS)
    )
    if not mixed.size:
        return np.zeros(values.shape[0])
    low, high = values[:, :-1], values[:, 1:]
    spread = np.diff(failure_classes.levels)[None, :, None]
    slope_low = np.expm1(high - low) / spread  # Derivative at the lower class, of log(A + B p).
    chord = (high - low) / spread
    with np.errstate(divide="ignore", invalid="ignore"):
        at = 1.0 / chord - 1.0 / slope_low
        most = np.log1p(slope_low * at) - chord * at
    worst = np.nan_to_num(np.maximum(most, 0.0)).max(axis=2)
    counts = np.bincount(failure_classes.below[mixed], minlength=len(failure_classes.levels) - 1)[
        : worst.shape[1]
    ]
    return np.asarray(worst @ counts * (1 + 1e-6))
