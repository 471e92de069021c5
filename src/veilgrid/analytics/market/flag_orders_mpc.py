"""Flag suspicious market orders on shares, revealing only who is flagged [analytics 6.6].

Before clearing, participants are flagged for outsized orders, for exceeding their capability and
for wash trading, and oversized quantities are capped. After clearing, sellers are flagged for
withholding and for being pivotal.

``flag_orders_cleartext.py`` has the same rules in cleartext, so a rule must be changed in both. The
size thresholds that they share are in ``size_threshold_tables.py``.

A *group* is the set of one participant's orders on one side. The flag for an outsized order is
called ``spoof``. Sizes are compared in logarithmic *classes* relative to the mean of their side
(buyers or sellers). A seller is *pivotal* if demand cannot be met without it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import numpy as np

from veilgrid.analytics.market.auction import FIRST_DIGIT, RADIX, Mask, count_price_digits
from veilgrid.analytics.market.order_shares import (
    is_negative_in_chunks,
    replace_part,
    select_orders,
)
from veilgrid.analytics.market.size_threshold_tables import (
    DEVIATION_MAX,
    EDGE_COUNT,
    SCALE_BITS,
    SIDE_PARTICIPANTS_MIN,
    cap_table,
    class_edges,
    market_share_fraction,
    reciprocal,
    sample_participants,
    threshold_table,
)
from veilgrid.mpc.comparison import Mpc, clip
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.prime import prefix_sums, sums_by_index
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.rounds import MpcCoroutine, run_concurrently
from veilgrid.mpc.shares import Shares, apply_public_matrix, concatenate, replace_at

CAP_BIDDERS_MIN: Final = 30
"""Number of bidders on a side from which outliers are capped; below it only capabilities apply."""

_RECIPROCAL_BITS: Final = 8


@dataclass(frozen=True, eq=False)
class OrderGroups:
    """The public grouping of orders by participant and side, with verified capabilities.

    Attributes
    ----------
    owners : (order,)
        The index of each order's participant.
    is_buy : (order,)
    capabilities : (order,), fixed-point units
        Negative if unknown.
    """

    owners: Integers
    is_buy: Mask
    capabilities: Integers

    @cached_property
    def _keys(self) -> tuple[Integers, Integers]:
        keys, index = np.unique(2 * self.owners + self.is_buy, return_inverse=True)
        return keys, index.astype(np.int64)

    @property
    def group_of_order(self) -> Integers:
        """The group of each order; there is one per participant and side."""
        return self._keys[1]

    @cached_property
    def group_owners(self) -> Integers:
        """Participant of each group."""
        return self._keys[0] // 2

    def on_side(self, buys: bool) -> Integers:
        """Return the groups of a side."""
        return np.flatnonzero(self._keys[0] % 2 == buys)

    @cached_property
    def group_capabilities(self) -> Integers:
        """The verified capability of each group; negative if unknown."""
        capabilities = np.full(len(self._keys[0]), -1, np.int64)
        np.maximum.at(capabilities, self.group_of_order, self.capabilities)
        return capabilities

    @cached_property
    def _sorted(self) -> tuple[Integers, Integers]:
        order = np.argsort(self.group_of_order, kind="stable")
        return order, np.searchsorted(
            self.group_of_order[order], np.arange(len(self.group_owners) + 1)
        )

    def rows(self, group: int) -> Integers:
        """Return the orders of a group."""
        order, starts = self._sorted
        indices: Integers = order[starts[group] : starts[group + 1]]
        return indices

    @cached_property
    def size_max(self) -> int:
        """The number of orders in the largest group."""
        return int(np.bincount(self.group_of_order).max(initial=0))

    def sum_by_group(self, mpc: Mpc, x: Shares) -> Shares:
        """Add up orders by group."""
        data = sums_by_index(x.data, self.group_of_order, len(self.group_owners))
        return mpc.wrap(data, x.bound * self.size_max)


@dataclass(frozen=True, slots=True, eq=False)
class _Side:
    """One side of the market: its groups, their shared total, and the sampled groups."""

    groups: Integers
    total: Shares
    sample: Integers

    @property
    def count(self) -> int:
        return len(self.groups)


@dataclass(frozen=True, slots=True, eq=False)
class Screening:
    """The outcome of the screening before clearing.

    Attributes
    ----------
    batch
        The orders with capped quantities.
    totals : (group,)
        The secret-shared quantities before capping.
    flags
        The flags of each participant.
    sample_seed
        The public seed of the sample of participants from which the median size is estimated.
    """

    batch: BulkBatch
    totals: Shares
    flags: dict[int, tuple[str, ...]]
    sample_seed: int


def screen_orders(mpc: Mpc, batch: BulkBatch, groups: OrderGroups) -> MpcCoroutine[Screening]:
    """Flag outliers, excess over capability and wash trades, and apply the caps."""
    quantities = batch.number("quantity")
    totals = groups.sum_by_group(mpc, quantities)
    sample_seed = (yield from mpc.coin()) if isinstance(mpc, Engine) else 0
    sides = []
    for buys in (True, False):
        side_groups = groups.on_side(buys)
        if len(side_groups) >= SIDE_PARTICIPANTS_MIN:
            order_count = int(np.isin(groups.group_of_order, side_groups).sum())
            total = totals[side_groups].sum().with_bound(quantities.bound * order_count)
            sides.append(
                _Side(
                    side_groups,
                    total,
                    side_groups[sample_participants(len(side_groups), sample_seed, int(buys))],
                )
            )
    verified_groups = np.flatnonzero(groups.group_capabilities >= 0)
    (is_outlier, exceeds_capability, caps), (owners, is_wash) = yield from run_concurrently(
        _flag_outliers(mpc, totals, groups.group_capabilities, sides, verified_groups),
        _flag_wash_trades(mpc, batch, quantities, groups),
    )
    screened_groups = np.concatenate([np.zeros(0, np.int64), *(side.groups for side in sides)])
    flag_bits = concatenate([is_outlier, exceeds_capability, is_wash])
    bits = (yield from mpc.open(flag_bits)) if len(flag_bits) else []
    flags: dict[int, tuple[str, ...]] = {}
    names = ("spoof", "out-of-capability", "wash")
    owners_by_kind = (
        groups.group_owners[screened_groups],
        groups.group_owners[verified_groups],
        owners,
    )
    for name, owner, bit in zip(
        np.repeat(names, [len(entry) for entry in owners_by_kind]),
        np.concatenate(owners_by_kind),
        bits,
        strict=True,
    ):
        if bit:
            flags[int(owner)] = (*flags.get(int(owner), ()), str(name))
    exceeding_groups = {
        int(entry)
        for entry in verified_groups[
            np.array(bits[len(screened_groups) :][: len(verified_groups)]) == 1
        ]
    }
    unverified_outliers = {
        int(entry) for entry in screened_groups[np.array(bits[: len(screened_groups)]) == 1]
    } - set(verified_groups.tolist())
    capped = yield from _apply_caps(
        mpc,
        batch,
        quantities,
        groups,
        exceeding_groups,
        _find_cappable(sides, caps, unverified_outliers),
    )
    return Screening(capped, totals, flags, sample_seed)


def _find_cappable(
    sides: Sequence[_Side], caps: Sequence[Shares], unverified_outliers: set[int]
) -> list[tuple[_Side, Shares, list[int]]]:
    """Return the sides that are large enough for caps, with their unverified outliers."""
    cappable = []
    for side, cap in zip(sides, caps, strict=True):
        outliers = [int(group) for group in side.groups if int(group) in unverified_outliers]
        if outliers and side.count >= CAP_BIDDERS_MIN:
            cappable.append((side, cap, outliers))
    return cappable


# -- outliers --------------------------------------------------------------------------------------


def _flag_outliers(
    mpc: Mpc,
    totals: Shares,
    capabilities: Integers,
    sides: Sequence[_Side],
    verified_groups: Integers,
) -> MpcCoroutine[tuple[Shares, Shares, list[Shares]]]:
    """Return shared flags for outliers and for excess over capability, and each side's cap."""
    differences = [_edge_differences(totals, side) for side in sides]
    if len(verified_groups):
        differences.append(
            mpc.constant(capabilities[verified_groups].tolist()) - totals[verified_groups]
        )
    empty = mpc.constant([])
    if not differences:
        return empty, empty, []
    comparisons = _split(
        (yield from is_negative_in_chunks(mpc, concatenate(differences))),
        [len(part) for part in differences],
    )
    exceeds_capability = comparisons[-1] if len(verified_groups) else empty
    if not sides:
        return empty, exceeds_capability, []
    counts = [
        _count_below_edges(bits, len(side.sample))
        for side, bits in zip(sides, comparisons, strict=False)
    ]
    median_classes = yield from _median_classes(mpc, sides, counts)
    deviations = yield from _deviations(mpc, sides, counts, median_classes)
    thresholds = yield from _outlier_thresholds(mpc, sides, median_classes, deviations)
    caps = [
        median_class.weighted_sum(cap_table(side.count))
        for side, median_class in zip(sides, median_classes, strict=True)
    ]
    excess = [
        threshold - totals[side.groups] * (side.count << SCALE_BITS)
        for side, threshold in zip(sides, thresholds, strict=True)
    ]
    is_outlier = yield from is_negative_in_chunks(mpc, concatenate(excess))
    screened_groups = np.concatenate([side.groups for side in sides])
    verified_positions = np.flatnonzero(capabilities[screened_groups] >= 0)
    if len(verified_positions):
        # A verified capability permits a large order, up to that capability.
        is_unjustified = yield from mpc.multiply(
            is_outlier[verified_positions],
            exceeds_capability[
                np.searchsorted(verified_groups, screened_groups[verified_positions])
            ],
        )
        is_outlier = replace_at(is_outlier, verified_positions, is_unjustified.with_bound(1))
    return is_outlier, exceeds_capability, caps


def _edge_differences(totals: Shares, side: _Side) -> Shares:
    """Return each sampled participant's distance above each class edge: (participant * edge)."""
    sizes = totals[side.sample] * (side.count << SCALE_BITS)
    scaled_edges = side.total * list(class_edges())
    return sizes.repeat(EDGE_COUNT) - scaled_edges.tile(len(side.sample))


def _split(x: Shares, sizes: Sequence[int]) -> list[Shares]:
    ends = np.cumsum(sizes)
    return [x[end - size : end] for end, size in zip(ends, sizes, strict=True)]


def _count_below_edges(bits: Shares, rows: int) -> Shares:
    """Return how many of the sample are below each edge."""
    order = np.arange(rows * EDGE_COUNT).reshape(rows, EDGE_COUNT).T.reshape(-1)
    return bits[order].sum(rows)


def _median_classes(
    mpc: Mpc, sides: Sequence[_Side], counts: Sequence[Shares]
) -> MpcCoroutine[list[Shares]]:
    """Return each side's median size class as a one-hot vector."""
    differences = [entry * 2 - len(side.sample) for side, entry in zip(sides, counts, strict=True)]
    is_below_half = yield from mpc.is_negative(concatenate(differences))
    return [_one_hot(mpc, entry) for entry in _split(is_below_half, [EDGE_COUNT] * len(sides))]


def _one_hot(mpc: Mpc, unary: Shares) -> Shares:
    """Turn ones followed by zeros into the one-hot vector of how many ones there are."""
    padded = concatenate([mpc.constant([1]), unary, mpc.constant([0])])
    return (padded[:-1] - padded[1:]).with_bound(1)


def _deviations(
    mpc: Mpc, sides: Sequence[_Side], counts: Sequence[Shares], median_classes: Sequence[Shares]
) -> MpcCoroutine[list[Shares]]:
    """Return each side's median absolute deviation, in classes, as a one-hot vector."""
    programs = []
    for side, count, median_class in zip(sides, counts, median_classes, strict=True):
        cumulative = concatenate([mpc.constant([0]), count, mpc.constant([len(side.sample)])])
        classes = np.arange(EDGE_COUNT + 1)
        window_counts = []
        for deviation in range(DEVIATION_MAX):
            upper = np.clip(classes + deviation, 0, EDGE_COUNT) + 1
            lower = np.clip(classes - deviation - 1, -1, EDGE_COUNT) + 1
            window_counts.append(
                (cumulative[upper] - cumulative[lower]).with_bound(len(side.sample))
            )
        programs.append(mpc.inner_products_with(median_class, concatenate(window_counts)))
    counts_within = yield from run_concurrently(*programs)
    sizes = np.repeat([len(side.sample) for side in sides], DEVIATION_MAX)
    all_counts = concatenate(counts_within).with_bound(int(sizes.max()))
    is_below_half = yield from mpc.is_negative(all_counts * 2 - sizes.tolist())
    return [_one_hot(mpc, entry) for entry in _split(is_below_half, [DEVIATION_MAX] * len(sides))]


def _outlier_thresholds(
    mpc: Mpc, sides: Sequence[_Side], median_classes: Sequence[Shares], deviations: Sequence[Shares]
) -> MpcCoroutine[list[Shares]]:
    """Return each side's outlier threshold, in that side's scale."""
    rows = [
        apply_public_matrix(np.array(threshold_table(side.count), np.int64), deviation)
        for side, deviation in zip(sides, deviations, strict=True)
    ]
    maxima = [max(max(row) for row in threshold_table(side.count)) for side in sides]
    selected = yield from mpc.inner_product(
        concatenate(median_classes),
        concatenate([row.with_bound(bound) for row, bound in zip(rows, maxima, strict=True)]),
        EDGE_COUNT + 1,
    )
    factors = selected.with_bound(max(maxima))
    totals = concatenate([side.total for side in sides])
    product = yield from mpc.multiply(totals, factors)
    return [product[k] for k in range(len(sides))]


# -- caps ------------------------------------------------------------------------------------------


def _apply_caps(
    mpc: Mpc,
    batch: BulkBatch,
    quantities: Shares,
    groups: OrderGroups,
    exceeding_groups: set[int],
    cappable: Sequence[tuple[_Side, Shares, list[int]]],
) -> MpcCoroutine[BulkBatch]:
    """Cap the flagged participants' quantities, filling their orders in row order."""
    if not exceeding_groups and not cappable:
        return batch
    caps: dict[int, Shares] = {
        group: mpc.constant([int(groups.group_capabilities[group])]) for group in exceeding_groups
    }
    for side, factor, outliers in cappable:
        shift, multiplier = reciprocal(side.count)
        cap = yield from mpc.multiply(side.total, factor)
        cap = yield from mpc.truncate(cap, SCALE_BITS + shift)
        cap = yield from mpc.truncate(cap * multiplier, _RECIPROCAL_BITS)
        caps |= dict.fromkeys(outliers, cap)
    rows, limits, cumulative_before = [], [], []
    for group in sorted(caps):
        group_rows = groups.rows(group)
        sizes = quantities[group_rows]
        sums = mpc.wrap(prefix_sums(sizes.data), quantities.bound * len(group_rows))
        rows.append(group_rows)
        limits.append(caps[group].repeat(len(group_rows)))
        cumulative_before.append(sums - sizes)
    capped_rows = np.concatenate(rows)
    capped = yield from clip(
        mpc,
        concatenate(limits) - concatenate(cumulative_before),
        mpc.constant([0] * len(capped_rows)),
        quantities[capped_rows],
    )
    capped = capped.with_bound(quantities.bound)
    first_digits = select_orders(batch, capped_rows).rows(FIRST_DIGIT)
    digit_quantities = yield from mpc.multiply(capped.repeat(RADIX), first_digits)
    return replace_part(batch, "digit 0", capped_rows, digit_quantities.data.reshape(-1, RADIX, 2))


# -- wash trades -----------------------------------------------------------------------------------


def _flag_wash_trades(
    mpc: Mpc, batch: BulkBatch, quantities: Shares, groups: OrderGroups
) -> MpcCoroutine[tuple[Integers, Shares]]:
    """Return the participants on both sides and shared bits for whether their prices cross."""
    owners = np.intersect1d(
        groups.group_owners[groups.on_side(True)], groups.group_owners[groups.on_side(False)]
    )
    if not len(owners):
        return owners, mpc.constant([])
    rows = np.flatnonzero(np.isin(groups.owners, owners))
    orders = select_orders(batch, rows)
    tick_count = RADIX ** count_price_digits(batch.layout)
    tick = mpc.constant([0] * len(rows))
    for position in range(count_price_digits(batch.layout)):
        name = FIRST_DIGIT if position == 0 else f"digit {position}"
        tick = tick * RADIX + orders.project(name, np.arange(RADIX))
    buys = groups.is_buy[rows]
    signs = np.where(buys, 1, -1).tolist()
    aggressiveness = (tick * signs + np.where(buys, 1, tick_count).tolist()).with_bound(tick_count)
    is_positive = yield from mpc.is_negative(-quantities[rows])
    aggressiveness = (yield from mpc.multiply(is_positive, aggressiveness)).with_bound(tick_count)
    best = yield from _max_by_index(mpc, aggressiveness, groups.group_of_order[rows])
    pairs = best.sum(2)
    is_uncrossed = yield from mpc.is_negative(pairs - (tick_count + 1))
    return owners, (1 - is_uncrossed).with_bound(1)


def _max_by_index(mpc: Mpc, x: Shares, index: Integers) -> MpcCoroutine[Shares]:
    """Return the largest element of each index, in the order of indices."""
    order = np.argsort(index, kind="stable")
    members = np.split(order, np.flatnonzero(np.diff(index[order])) + 1)
    width = 1 << (max(len(entry) for entry in members) - 1).bit_length()
    table = np.array([np.resize(entry, width) for entry in members])
    values = x[table.T.reshape(-1)]
    while width > 1:
        half = len(values) // 2
        first, second = values[:half], values[half:]
        increase = yield from mpc.select_if_negative(first - second, second - first)
        values, width = (first + increase).with_bound(x.bound), width // 2
    return values


# -- after clearing --------------------------------------------------------------------------------


def screen_outcome(
    mpc: Mpc,
    groups: OrderGroups,
    totals: Shares,
    volume: Shares,
    eligible: Shares,
    weight_scale: int,
) -> MpcCoroutine[Shares]:
    """Return shared flags for pivotal and withholding sellers; see :func:`decode_flags`.

    ``eligible`` (order,) is each order's quantity at the price or better. ``weight_scale`` is the
    weight that represents one.
    """
    sellers = groups.on_side(False)
    verified_sellers = _sellers_with_capability(groups)
    if not len(sellers):
        return mpc.constant([])
    total = totals[sellers].sum()
    share_numerator, share_denominator = market_share_fraction(len(sellers))
    # A pivotal seller is indispensable and above its share: it exceeds both limits.
    limits = [
        total * (share_numerator * weight_scale),
        (total * weight_scale - volume) * share_denominator,
    ]
    increase = yield from mpc.select_if_negative(limits[0] - limits[1], limits[1] - limits[0])
    limit = (limits[0] + increase).with_bound(max(part.bound for part in limits))
    differences = [limit - totals[sellers] * (share_denominator * weight_scale)]
    if len(verified_sellers):
        differences += [
            totals[verified_sellers] * 2 - groups.group_capabilities[verified_sellers].tolist(),
            -groups.sum_by_group(mpc, eligible)[verified_sellers],
        ]
    comparisons = _split(
        (yield from is_negative_in_chunks(mpc, concatenate(differences))),
        [len(part) for part in differences],
    )
    if not len(verified_sellers):
        return comparisons[0]
    is_withholding = yield from mpc.multiply(comparisons[1], comparisons[2])
    return concatenate([comparisons[0], is_withholding]).with_bound(1)


def _sellers_with_capability(groups: OrderGroups) -> Integers:
    sellers = groups.on_side(False)
    return sellers[groups.group_capabilities[sellers] > 0]


def decode_flags(groups: OrderGroups, flag_bits: Sequence[int]) -> Mapping[int, tuple[str, ...]]:
    """Decode the opened output of :func:`screen_outcome` into each participant's flags."""
    sellers, verified_sellers = groups.on_side(False), _sellers_with_capability(groups)
    flags: dict[int, tuple[str, ...]] = {}
    names = ["pivotal"] * len(sellers) + ["withholding"] * len(verified_sellers)
    screened_groups = np.concatenate([sellers, verified_sellers])
    for name, group, bit in zip(names, screened_groups, flag_bits, strict=True):
        if bit:
            owner = int(groups.group_owners[group])
            flags[owner] = (*flags.get(owner, ()), name)
    return flags
