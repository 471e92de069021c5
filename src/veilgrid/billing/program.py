"""The energy allocation rules (*sharing keys*) as an MPC program; tests also run it in plaintext.

Readings are integers in millionths of a kWh. Every key has the same form. A member is *covered* in
an interval if its share of the feed-in is at least its import; it then receives its import. Any
other member receives ``ratio * import + per_weight * weight``, where ``ratio`` and ``per_weight``
are secret fixed-point numbers that hold for all members in the interval. With ``G`` the total
feed-in and ``C`` the total import, they are:

========  =============================  ========================================
key       ratio                          per_weight
========  =============================  ========================================
pro-rata  ``min(G, C) / C``              0 (nobody counts as covered)
static    0                              ``G / W``, with ``W`` the sum of weights
hybrid    unused feed-in / unmet import  ``(1 - ratio) G / W``
repeated  0                              remaining feed-in / remaining weight
========  =============================  ========================================

Divisions are therefore needed only once per interval, and all other work is linear in the number
of readings. The program reveals which members sent a reading out of range and, for the repeated
key, the number of passes that the whole period needs.

*Shares* are secret shares, except in the phrase "share of the feed-in", and a member's *weight* is
its agreed part of the feed-in as an integer. *Shared energy* is the feed-in that is allocated to
members. The ``repeated`` key is water-filling. Every `Shares` value carries a public ``bound`` on
its magnitude, and a *row* is a member's index in the billing terms.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from veilgrid.billing.terms import PRICE_DECIMALS, WEIGHT_SUM_MAX, BillingTerms
from veilgrid.billing.totals import MICRO
from veilgrid.grid.network import Integers
from veilgrid.mpc import Mpc, MpcCoroutine, Shares, concatenate
from veilgrid.mpc.boolean import COMPARABLE_BITS
from veilgrid.mpc.field.fields import PRIME_FIELD, encode_words

TOTAL_COUNT: Final = 8
"""The number of totals per member, in the order of the fields of `Totals`."""

_FRACTION_BITS: Final = 36
_BLOCK_READINGS: Final = 1 << 16
"""Members are processed in blocks of about this many readings, which bounds temporary memory."""
_RANGE_CHECK_GROUP: Final = 8
"""The exact range check compares sums of this many readings with the limit times this number."""


@dataclass(frozen=True)
class SharedTotals:
    """Secret shares of the result.

    Attributes
    ----------
    totals : (member, TOTAL_COUNT), flattened
        Multiples of ``1 / total_scale(terms)`` millionths.
    net : (interval,)
        The net demand of all members together.
    rejected
        The members whose readings were out of range and were replaced by the estimate.
    """

    totals: Shares
    net: Shares
    rejected: list[str]


def reading_limit(terms: BillingTerms) -> int:
    """Return the largest magnitude of a valid reading, in millionths of a kWh."""
    return round(terms.power_max_kw * terms.horizon.hours * MICRO)


def total_scale(terms: BillingTerms) -> int:
    """Return the fixed-point factor by which the secret-shared totals exceed millionths."""
    scale: int = 10**PRICE_DECIMALS << _fraction_bits(terms)
    return scale


def _fraction_bits(terms: BillingTerms) -> int:
    """Return the fixed-point precision at which the community's sums still fit a comparison."""
    sum_max = len(terms.members) * _RANGE_CHECK_GROUP * reading_limit(terms)
    return min(_FRACTION_BITS, COMPARABLE_BITS - 2 - sum_max.bit_length())


def _scale(x: Shares, factors: Integers) -> Shares:
    """Multiply by an array of public, non-negative integers, element by element."""
    data = PRIME_FIELD.multiply(x.data, encode_words(factors))
    return Shares(data, x.bound * int(factors.max()))


def _sum_by_interval(block: Shares, intervals: int) -> Shares:
    """Add up a flattened (member, interval) array over its members."""
    order = np.arange(len(block)).reshape(-1, intervals).T
    return block[order.ravel()].sum(order.shape[1])


def _minimum(mpc: Mpc, a: Shares, b: Shares) -> MpcCoroutine[Shares]:
    lower = yield from mpc.select_if_negative(a - b, a - b)
    return (b + lower).with_bound(min(a.bound, b.bound))


def _divide(
    mpc: Mpc, numerator: Shares, denominator: Shares, quotient_max: int, fraction_bits: int
) -> MpcCoroutine[Shares]:
    """Return ``numerator / denominator`` in fixed point by long division, rounded down.

    Both are non-negative and ``numerator <= quotient_max * denominator``. The result of 0 / 0 is
    some number within the bound.
    """
    integer_bits = quotient_max.bit_length()
    divisor, remainder = denominator * 2**integer_bits, numerator
    quotient = mpc.constant([0] * len(numerator))
    for _ in range(integer_bits + fraction_bits):
        doubled = remainder.with_bound(divisor.bound) * 2
        bit = (
            1 - (yield from mpc.is_negative((doubled - divisor).with_bound(divisor.bound)))
        ).with_bound(1)
        remainder = doubled - (yield from mpc.multiply(bit, divisor))
        quotient = quotient * 2 + bit
    return quotient.with_bound(2 ** (integer_bits + fraction_bits))


@dataclass(frozen=True)
class _Coverage:
    """The members whose import is fully met by their part of the feed-in.

    Attributes
    ----------
    bits
        For each block of members, a bit by member and interval that is 1 if the member is covered.
    covered_import, uncovered_weight : (interval,)
        The total import of the covered members, and the total weight of all others.
    """

    bits: list[Shares]
    covered_import: Shares
    uncovered_weight: Shares


class _Community:
    """One party's shares of all imports and feed-ins, with the steps of the computation."""

    def __init__(self, mpc: Mpc, terms: BillingTerms) -> None:
        self.mpc, self.terms = mpc, terms
        self.intervals = terms.horizon.interval_count
        self.presence = terms.membership_mask()
        self.weights, self.weight_sums = terms.weights()
        self.bound = _RANGE_CHECK_GROUP * reading_limit(terms)
        self.sum_bound = self.bound * len(terms.members)
        self.fraction_bits = _fraction_bits(terms)
        self.zeros = mpc.constant([0] * self.intervals)
        self.imported = [self.zeros] * len(terms.members)
        self.fed_in = [self.zeros] * len(terms.members)

    def _blocks(self, rows: Sequence[int] | None = None) -> Iterator[list[int]]:
        rows = range(len(self.imported)) if rows is None else rows
        size = max(_BLOCK_READINGS // self.intervals, 1)
        return (list(rows[first : first + size]) for first in range(0, len(rows), size))

    def _weights_of(self, rows: list[int]) -> Integers:
        return np.ravel(self.weights[rows])

    def _row(self, block: Shares, index: int) -> Shares:
        return block[index * self.intervals : (index + 1) * self.intervals]

    def total(self, series: Sequence[Shares]) -> Shares:
        """Add up the members' series by interval."""
        return sum(series, self.zeros).with_bound(self.sum_bound)

    def split(self, readings: Mapping[int, Shares]) -> MpcCoroutine[list[int]]:
        """Split net demand into import and feed-in, and return the rows that are within range."""
        mpc, valid = self.mpc, []
        padded = np.arange(self.intervals + -self.intervals % _RANGE_CHECK_GROUP)
        padded = padded.clip(max=self.intervals - 1)
        for rows in self._blocks(sorted(readings)):
            net = concatenate(readings[row] for row in rows)
            net = _scale(net, self.presence[rows].astype(np.int64).ravel())
            fed_in = yield from mpc.select_if_negative(net, -net)
            imported = net + fed_in
            order = np.arange(len(rows))[:, None] * self.intervals + padded
            magnitudes = (
                (imported + fed_in).with_bound(net.bound)[order.ravel()].sum(_RANGE_CHECK_GROUP)
            )
            excesses = yield from mpc.is_negative(self.bound - magnitudes)
            is_valid = yield from mpc.is_zero(excesses.sum(len(excesses) // len(rows)))
            for index in np.flatnonzero((yield from mpc.open(is_valid))).tolist():
                self.imported[rows[index]] = self._row(imported, index).with_bound(self.bound)
                self.fed_in[rows[index]] = self._row(fed_in, index).with_bound(self.bound)
                valid.append(rows[index])
        return valid

    def estimate_missing(self, valid: list[int]) -> MpcCoroutine[None]:
        """Give each member without valid readings the average import of the others."""
        absent = sorted(set(range(len(self.imported))) - set(valid))
        if not absent:
            return
        counts = self.mpc.constant(self.presence[valid].sum(axis=0).clip(min=1))
        average = yield from _divide(self.mpc, self.total(self.imported), counts, self.bound, 0)
        for row in absent:
            self.imported[row] = _scale(
                average.with_bound(self.bound), self.presence[row].astype(np.int64)
            )

    def find_covered(self, energy: Shares, weight: Shares | None = None) -> MpcCoroutine[_Coverage]:
        """Find the members whose part of ``energy / weight`` covers their import.

        By default, ``weight`` is the sum of all weights.
        """
        bits, import_sum, uncovered_weight = [], self.zeros, self.zeros
        for rows in self._blocks():
            imported, weights = (
                concatenate(self.imported[row] for row in rows),
                self._weights_of(rows),
            )
            if weight is None:
                needed = _scale(imported, np.tile(self.weight_sums, len(rows)))
            else:
                needed = yield from self.mpc.multiply(imported, weight.tile(len(rows)))
            bit = yield from self.mpc.is_negative(needed - _scale(energy.tile(len(rows)), weights))
            order = np.arange(len(bit)).reshape(len(rows), -1).T.ravel()
            import_sum += yield from self.mpc.inner_product(bit[order], imported[order], len(rows))
            uncovered_weight += _sum_by_interval(_scale(1 - bit, weights), self.intervals)
            bits.append(bit)
        weight_max = int(self.weight_sums.max())
        return _Coverage(
            bits, import_sum.with_bound(self.sum_bound), uncovered_weight.with_bound(weight_max)
        )

    def repeat_until_stable(self, generation: Shares) -> MpcCoroutine[_Coverage]:
        """Offer the unused feed-in to the other members until no further member is covered."""
        coverage = yield from self.find_covered(generation)
        while True:
            remaining = (generation - coverage.covered_import).with_bound(self.sum_bound)
            previous, coverage = (
                coverage,
                (yield from self.find_covered(remaining, coverage.uncovered_weight)),
            )
            is_stable = yield from self.mpc.is_zero(
                (previous.uncovered_weight - coverage.uncovered_weight).sum()
            )
            if (yield from self.mpc.open(is_stable)) == [1]:
                return coverage

    def ratios(
        self, numerators: Sequence[Shares], denominators: Sequence[Shares]
    ) -> MpcCoroutine[list[Shares]]:
        """Return the quotients by interval of several pairs of series; each is at most one."""
        numerator, denominator = concatenate(numerators), concatenate(denominators)
        joined = yield from _divide(self.mpc, numerator, denominator, 1, self.fraction_bits)
        return [self._row(joined, index) for index in range(len(numerators))]

    def member_totals(self, rule: "_AllocationRule") -> MpcCoroutine[Shares]:
        """Apply the rule to every reading and return the totals of all members."""
        mpc, scale, totals = self.mpc, 2**self.fraction_bits, []
        unit = np.full(self.intervals, 10**PRICE_DECIMALS, np.int64)
        prices = np.array([self.terms.buy, self.terms.sell])
        buy, sell = np.rint(prices * 10**PRICE_DECIMALS).astype(np.int64)
        for block_index, rows in enumerate(self._blocks()):
            imported = concatenate(self.imported[row] for row in rows)
            fed_in = concatenate(self.fed_in[row] for row in rows)
            received = self.zeros.tile(len(rows))
            if rule.ratio is not None:
                received = yield from mpc.multiply(imported, rule.ratio.tile(len(rows)))
            if rule.per_weight is not None:
                received += _scale(rule.per_weight.tile(len(rows)), self._weights_of(rows))
                received += yield from mpc.multiply(
                    rule.is_covered[block_index], imported * scale - received
                )
            supplied = yield from mpc.multiply(fed_in, rule.supplied_fraction.tile(len(rows)))
            # Shared energy never exceeds the reading that it is a part of.
            blocks = (imported * scale, fed_in * scale, received, supplied)
            for index in range(len(rows)):
                series = [
                    self._row(block, index).with_bound(self.bound * scale) for block in blocks
                ]
                totals += [values.weighted_sum(unit) for values in series]
                totals += map(Shares.weighted_sum, series, (buy, sell, buy, sell))
        return concatenate(totals)


@dataclass(frozen=True)
class _AllocationRule:
    """A sharing key's factors by interval; a factor that the key does not use is ``None``.

    ``supplied_fraction`` is the fraction of the feed-in that is allocated to members. ``ratio`` and
    ``per_weight`` are defined in the module's docstring, and ``is_covered`` is `_Coverage.bits`.
    """

    supplied_fraction: Shares
    ratio: Shares | None = None
    per_weight: Shares | None = None
    is_covered: Sequence[Shares] = ()


def _pro_rata(
    community: _Community, demand: Shares, generation: Shares
) -> MpcCoroutine[_AllocationRule]:
    shared = yield from _minimum(community.mpc, demand, generation)
    ratio, supplied = yield from community.ratios([shared, shared], [demand, generation])
    return _AllocationRule(supplied, ratio)


def _static_or_hybrid(
    community: _Community, demand: Shares, generation: Shares
) -> MpcCoroutine[_AllocationRule]:
    mpc, weight_sums, bits = community.mpc, community.weight_sums, community.fraction_bits
    coverage = yield from community.find_covered(generation)
    # These three amounts are multiplied by the sum of the weights, which keeps them integers.
    available, required = _scale(generation, weight_sums), _scale(demand, weight_sums)
    allocated = yield from mpc.multiply(coverage.uncovered_weight, generation)
    allocated = (allocated + _scale(coverage.covered_import, weight_sums)).with_bound(
        available.bound
    )
    if community.terms.key == "static":
        (supplied,) = yield from community.ratios([allocated], [available])
        ratio, offered, offer_bits = None, generation, 0
    else:
        shared = yield from _minimum(mpc, available, required)
        unmet = (required - allocated).with_bound(required.bound)
        ratio, supplied = yield from community.ratios(
            [shared - allocated, shared], [unmet, available]
        )
        # A ratio is at most one, except that 0 / 0 is almost two; it is then of no consequence.
        ratio = yield from _minimum(mpc, ratio, community.zeros + 2**bits)
        offered = yield from mpc.multiply(generation, (2**bits - ratio).with_bound(2**bits))
        offer_bits = min(12, bits - 1)
        offered = yield from mpc.truncate(offered, bits - offer_bits)
    per_weight_max = offered.bound // int(weight_sums.min()) + 1
    per_weight = yield from _divide(
        mpc, offered, mpc.constant(weight_sums), per_weight_max, bits - offer_bits
    )
    return _AllocationRule(supplied, ratio, per_weight, coverage.bits)


def _repeated(community: _Community, generation: Shares) -> MpcCoroutine[_AllocationRule]:
    mpc, weights = community.mpc, community.weights
    coverage = yield from community.repeat_until_stable(generation)
    has_uncovered = yield from mpc.is_negative(-coverage.uncovered_weight)
    remaining = yield from mpc.multiply(
        has_uncovered, (generation - coverage.covered_import).with_bound(generation.bound)
    )
    (supplied,) = yield from community.ratios([coverage.covered_import + remaining], [generation])
    # A member that is not covered is offered no more than it imports, which bounds the quotient.
    per_weight_max = community.bound // int(weights[weights > 0].min(initial=WEIGHT_SUM_MAX)) + 1
    per_weight = yield from _divide(
        mpc, remaining, coverage.uncovered_weight, per_weight_max, community.fraction_bits
    )
    return _AllocationRule(supplied, None, per_weight, coverage.bits)


def compute_shared_totals(
    mpc: Mpc, terms: BillingTerms, readings: Mapping[str, Shares]
) -> MpcCoroutine[SharedTotals]:
    """Compute all members' totals without revealing them.

    ``readings`` holds the net demand by interval of each member that submitted it. The readings
    must be within the bound that their shares state, which may exceed `reading_limit`.
    """
    community = _Community(mpc, terms)
    rows = {member.name: row for row, member in enumerate(terms.members)}
    valid = yield from community.split({rows[name]: series for name, series in readings.items()})
    yield from community.estimate_missing(valid)
    demand, generation = community.total(community.imported), community.total(community.fed_in)
    if terms.key == "pro-rata":
        rule = yield from _pro_rata(community, demand, generation)
    elif terms.key == "repeated":
        rule = yield from _repeated(community, generation)
    else:
        rule = yield from _static_or_hybrid(community, demand, generation)
    totals = yield from community.member_totals(rule)
    rejected = sorted(readings.keys() - {terms.members[row].name for row in valid})
    return SharedTotals(totals, demand - generation, rejected)


def add_masking_noise(mpc: Mpc, totals: Shares, scale: int) -> MpcCoroutine[Shares]:
    """Add secret noise of less than a quarter of ``scale`` in either direction.

    The totals are too wide to be truncated on shares. The noise masks the digits below the
    resolution of a total, which would otherwise carry information about single intervals.
    """
    width = scale.bit_length() - 2
    bits = yield from mpc.random_bits(width * len(totals))
    noise = (bits * ([2**position for position in range(width)] * len(totals))).sum(width)
    return totals + noise.with_bound(2**width) - (1 << (width - 1))
