"""MPC programs for hierarchical aggregation by region [analytics 4].

A region is a feeder or an edge gateway with its own sources. Its sums are computed in cleartext by
its gateway or on shares by a small regional committee. The main committee receives one input per
region, checks it against the bounds of the region's sources, and reveals only the overall result.

A *flat* round has no regions, and a round's *plan* is its public encoding and weights. The layout's
parts ``first`` and ``second`` are the weighted sums of the readings and of their squares. For bin
``k`` of a histogram, ``count k`` is the weight in the bin, ``part k`` the weighted sum of offsets
from its lower edge, and ``room k`` the slack variable that proves those offsets to be within the
bin.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np

from veilgrid.analytics.aggregate.program import AggregateRound
from veilgrid.analytics.aggregate.query import RoundPlan, histogram_statistic, pack_result
from veilgrid.analytics.aggregate.robust import Histogram, SharedStatistic, number_layout
from veilgrid.mpc import Mpc, MpcCoroutine, Shares, concatenate
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Integers, Layout, LinearEquation, Number

LINEAR_FUNCTIONS: Final = ("sum", "mean", "weighted-mean", "variance")
"""Functions that need only each region's sums; the others need its histogram."""

_SUM_BITS: Final = 61


@dataclass(frozen=True, slots=True, kw_only=True)
class CrossRegionalRound:
    """The public parameters of the cross-regional round.

    Attributes
    ----------
    round_
        The equivalent round without regions, which determines the weights and the scale.
    regions
        The names of the regions, in order.
    members : by region
        Indices of the region's accepted sources; these are public, as in a flat round.
    """

    round_: AggregateRound
    regions: tuple[str, ...]
    members: tuple[tuple[int, ...], ...]

    def plan(self) -> RoundPlan:
        """Return the encoding and weights of the equivalent round without regions."""
        return self.round_.plan()

    @property
    def accepted_rows(self) -> list[int]:
        """Return the indices of all accepted sources."""
        return sorted(row for rows in self.members for row in rows)

    @property
    def layout(self) -> Layout:
        """The layout of a region's input."""
        return region_layout(self)

    @property
    def count_min(self) -> int:
        """The minimum number of regions: with one, its own result would be revealed."""
        return 2

    def evaluate(self, mpc: Mpc, batch: BulkBatch) -> MpcCoroutine[dict[str, Any]]:
        """Open the statistic of all regions, in the form of a flat round's output."""
        return compute_cross_regional(mpc, batch, self, self.plan())


def uses_sums(plan: RoundPlan) -> bool:
    """Return whether regions submit sums rather than histograms."""
    return plan.method == "linear"


def needs_squares(plan: RoundPlan) -> bool:
    """Return whether regions also submit a sum of squares, for the variance."""
    return plan.spec.function != "sum"


# -- the input of a region -----------------------------------------------------------------------


def squares_shift(plan: RoundPlan, rows: Sequence[int]) -> int:
    """Return how many low bits to drop from a sum of squares so that it fits one number."""
    largest = np.maximum(np.abs(plan.lower), np.abs(plan.upper))
    total = sum(int(plan.weights[row]) * int(largest[row]) ** 2 for row in rows)
    return max(total.bit_length() - _SUM_BITS, 0)


def weighted_sums(
    plan: RoundPlan, rows: Sequence[int], fixed_point_values: Integers
) -> tuple[int, int]:
    """Return the weighted sum and the weighted sum of squares of some sources' readings."""
    pairs = [(int(plan.weights[row]), int(fixed_point_values[row])) for row in rows]
    return sum(w * v for w, v in pairs), sum(w * v * v for w, v in pairs)


def region_layout(parameters: CrossRegionalRound) -> Layout:
    """Return the layout of a region's input, limited to what its sources' bounds allow."""
    plan = parameters.plan()
    if uses_sums(plan):
        return _sums_layout(plan, parameters)
    widths, region_weights = np.diff(plan.histogram_edges), _region_weights(plan, parameters)
    parts: list[Number] = []
    constraints = [
        LinearEquation(tuple((f"count {k}", 1) for k in range(len(widths))), region_weights)
    ]
    for k, width in enumerate(widths.tolist()):
        offset_sum_max = region_weights * (width - 1)
        parts += [Number(f"count {k}", 0, region_weights), Number(f"part {k}", 0, offset_sum_max)]
        parts.append(Number(f"room {k}", 0, offset_sum_max))
        constraints.append(
            LinearEquation(((f"part {k}", 1), (f"room {k}", 1), (f"count {k}", 1 - width)))
        )
    return Layout(tuple(parts), tuple(constraints))


def _region_weights(plan: RoundPlan, parameters: CrossRegionalRound) -> Integers:
    return np.array([int(plan.weights[list(rows)].sum()) for rows in parameters.members], np.int64)


def _sums_layout(plan: RoundPlan, parameters: CrossRegionalRound) -> Layout:
    """Return the layout of a sum and, if the variance is needed, a sum of squares."""
    sum_bounds = [
        [int((plan.weights[list(rows)] * bound[list(rows)]).sum()) for rows in parameters.members]
        for bound in (plan.lower, plan.upper)
    ]
    parts = [Number("first", np.array(sum_bounds[0], np.int64), np.array(sum_bounds[1], np.int64))]
    if needs_squares(plan):
        largest = np.maximum(np.abs(plan.lower), np.abs(plan.upper))
        shift = squares_shift(plan, parameters.accepted_rows)
        squares_max = [
            weighted_sums(plan, rows, largest)[1] >> shift for rows in parameters.members
        ]
        parts.append(Number("second", 0, np.array(squares_max, np.int64)))
    return Layout(tuple(parts))


def encode_region_inputs(
    parameters: CrossRegionalRound, summaries: Sequence[Mapping[str, int]]
) -> Integers:
    """Encode each region's sums or histogram, given by part name, as (region, element)."""
    columns = {name: np.array([summary[name] for summary in summaries]) for name in summaries[0]}
    return region_layout(parameters).encode(columns)


def summarise_sums(
    parameters: CrossRegionalRound, weighted_sum: int, sum_of_squares: int
) -> dict[str, int]:
    """Return a region's sums by the names of the layout's parts."""
    plan = parameters.plan()
    summary = {"first": weighted_sum}
    if needs_squares(plan):
        summary["second"] = sum_of_squares >> squares_shift(plan, parameters.accepted_rows)
    return summary


def summarise_histogram(
    parameters: CrossRegionalRound, rows: Sequence[int], fixed_point_values: Integers
) -> dict[str, int]:
    """Return the weighted histogram of a region's readings, as its gateway computes it."""
    plan = parameters.plan()
    edges, widths = plan.histogram_edges, np.diff(plan.histogram_edges)
    indices = list(rows)
    bin_index = np.searchsorted(edges, fixed_point_values[indices], side="right") - 1
    weights = plan.weights[indices]
    counts = np.bincount(bin_index, weights, len(widths)).astype(np.int64)
    weighted_offsets = weights * (fixed_point_values[indices] - edges[bin_index])
    offset_sums = np.zeros(len(widths), np.int64)
    np.add.at(offset_sums, bin_index, weighted_offsets)
    summary: dict[str, int] = {}
    for k, width in enumerate(widths.tolist()):
        summary |= {f"count {k}": int(counts[k]), f"part {k}": int(offset_sums[k])}
        summary[f"room {k}"] = int(counts[k]) * (width - 1) - int(offset_sums[k])
    return summary


# -- the main committee --------------------------------------------------------------------------


def compute_cross_regional(
    mpc: Mpc, batch: BulkBatch, parameters: CrossRegionalRound, plan: RoundPlan
) -> MpcCoroutine[dict[str, Any]]:
    """Compute and open the statistic of all regions with a valid input."""
    accepted_regions = np.flatnonzero(batch.is_counted)
    accepted_rows = sorted(row for index in accepted_regions for row in parameters.members[index])
    weights = np.zeros(len(plan.names), np.int64)
    weights[accepted_rows] = plan.weights[accepted_rows]
    if uses_sums(plan):
        statistic = yield from _combine_sums(mpc, batch, parameters, plan, weights)
    else:
        statistic = yield from histogram_statistic(
            mpc, _merge_histograms(batch, plan, weights), plan, weights
        )
    opened = yield from mpc.open(statistic.numerators)
    return pack_result(statistic, opened, accepted_rows, batch.flags)


def _combine_sums(
    mpc: Mpc, batch: BulkBatch, parameters: CrossRegionalRound, plan: RoundPlan, weights: Integers
) -> MpcCoroutine[SharedStatistic]:
    weighted_sum = batch.number("first").sum()  # Rejected regions contribute zero.
    if not needs_squares(plan):
        return SharedStatistic(weighted_sum, 1, 1, 0)
    total_weight, shift = int(weights.sum()), squares_shift(plan, parameters.accepted_rows)
    squares = batch.number("second").sum() * (1 << shift)
    square = yield from mpc.inner_product(weighted_sum, weighted_sum)
    return SharedStatistic(
        concatenate([weighted_sum, squares * total_weight - square]),
        total_weight,
        total_weight**2,
        0,
    )


def _merge_histograms(batch: BulkBatch, plan: RoundPlan, weights: Integers) -> Histogram:
    """Return the secret-shared histogram of all regions together."""
    edges, total_weight = plan.histogram_edges, int(weights.sum())
    widths = np.diff(edges).tolist()
    centre = int(edges[len(edges) // 2])

    def column(name: str) -> list[Shares]:
        return [batch.number(f"{name} {k}").sum() for k in range(len(widths))]

    counts = concatenate(column("count")).with_bound(total_weight)
    offset_sums = concatenate(column("part")).with_bound(total_weight * max(widths))
    centred_edges = edges - centre
    sums = counts * [int(edge) for edge in centred_edges[:-1]] + offset_sums
    return Histogram(
        counts,
        sums.with_bound(total_weight * int(np.abs(centred_edges).max())),
        offset_sums,
        centred_edges,
        centre,
        total_weight,
    )


# -- a region's own committee --------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class RegionRound:
    """The public parameters of one regional committee's round.

    Attributes
    ----------
    round_
        The round of all sources in all regions.
    rows
        Indices of this region's sources.
    """

    round_: AggregateRound
    rows: tuple[int, ...]

    @property
    def layout(self) -> Layout:
        """The layout of a source's input: one reading within its bounds."""
        plan, rows = self.round_.plan(), list(self.rows)
        return number_layout(plan.lower[rows], plan.upper[rows])

    @property
    def count_min(self) -> int:
        """The number of valid readings without which the region's sums are not revealed."""
        return self.round_.count_min

    def evaluate(self, mpc: Mpc, batch: BulkBatch) -> MpcCoroutine[dict[str, Any]]:
        """Open only the region's sums, and list the accepted and the rejected sources."""
        plan = self.round_.plan()
        weights = [int(weight) for weight in plan.weights[list(self.rows)]]
        value = batch.number("value")
        sums = [value.weighted_sum(weights)]
        if needs_squares(plan):
            sums.append((yield from mpc.inner_product(value * weights, value)))
        numbers = yield from mpc.open(concatenate(sums))
        return {
            "numbers": [str(number) for number in numbers],
            "counted": np.flatnonzero(batch.is_counted).tolist(),
            "flags": batch.flags,
        }
