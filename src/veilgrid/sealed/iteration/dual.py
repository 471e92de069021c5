"""The dual solution of a network step on shares, and the nodal prices that follow from it.

For a fixed active set, the free dual variables of an interval are a public matrix times the shared
states plus a constant. Only their truncation needs communication [sealed 3.1].
"""

import hashlib
import math
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Final, NamedTuple

import numpy as np

from veilgrid.coordination.deterministic_float import added, inverse, matmul, power_of_two_above
from veilgrid.coordination.public.public_parameters import (
    FACTOR_BITS,
    POWER_BITS,
    Integers,
    Register,
    factors,
)
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats
from veilgrid.mpc import Mpc, Shares, Steps
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, encode, encode_words
from veilgrid.mpc.field.prime import apply_matrix, sums_by_index
from veilgrid.mpc.rounds import together
from veilgrid.sealed.iteration.active_set import AT_HIGH, FREE, ActiveSet
from veilgrid.sealed.iteration.tree_sums import lossless_drops, upwards

COMPARED_BOUND: Final = 2**77
"""Claimed bound of compared values; an input beyond it can only falsify comparison results."""

NEAR_PARTIES_MAX: Final = 4
"""With more parties, the rounding errors of all key sets add up to more than the tolerance."""


FRESH_GRAIN: Final = POWER_BITS - 12
"""Low bits of a price that stay secret in intervals whose active set changed recently.

A site that lies to make a limit bind learns the others' demand only to this resolution.
"""

_DUALS_KEPT: Final = 6
"""Average number of cached duals per interval; in a large network each takes megabytes."""

ENTRY_MAX: Final = 2.0**30
"""Largest public coefficient of a dual, in price units; far above any price."""


class Dual(NamedTuple):
    """One interval's dual problem: its working set, and the affine map to its free variables."""

    numbers: tuple[int, ...]
    active: Floats
    reactive: Floats
    bounds: Floats
    low: Floats
    high: Floats
    free: tuple[int, ...]
    fixed: Floats
    map_p: Floats
    map_q: Floats
    offset: Floats


class EncodedDual(NamedTuple):
    """One interval's dual problem with its coefficients encoded as field elements.

    Attributes
    ----------
    factors : (free entry, bus and kind, word), or (1, word) if the working set has no rows
    offset : (free entry, word), scale 2**62 price units, with half a step of truncation
    fixed : (entry, word), scale 2**32 price units
    low : (free entry, word), scale 2**32 price units
        The free entries' lower bounds.
    response : (entry, word), scale 2**30
        The amount by which each dual variable lowers the import at the substation.
    bounds : (free entry, low then high), price units
    """

    dual: Dual
    factors: Words
    offset: Words
    fixed: Words
    low: Words
    response: Words
    bounds: Floats


class Entries(NamedTuple):
    """The dual variables of all intervals, concatenated interval by interval.

    Attributes
    ----------
    starts : (interval + 1,)
        The index of each interval's price, which is followed by its shadow prices.
    free : (free entry,)
        The indices of the free variables.
    intervals, numbers : (entry,)
        The interval and the row of each variable; a price has the row number zero.
    fixed, response, bounds
        As in :class:`EncodedDual`.
    """

    starts: Integers
    free: Integers
    intervals: Integers
    numbers: Integers
    fixed: Words
    response: Words
    bounds: Floats

    @classmethod
    def of(cls, ready: list[EncodedDual]) -> "Entries":
        """Put the duals of all intervals together."""
        starts = [0, *accumulate(len(one.fixed) for one in ready)]
        free = [
            at + place for at, one in zip(starts, ready, strict=False) for place in one.dual.free
        ]
        return cls(
            np.array(starts, np.int64),
            np.array(free, np.int64),
            np.repeat(np.arange(len(ready), dtype=np.int64), np.diff(starts)),
            np.array([number for one in ready for number in (0, *one.dual.numbers)], np.int64),
            np.concatenate([one.fixed for one in ready]),
            np.concatenate([one.response for one in ready]),
            np.concatenate([one.bounds for one in ready]),
        )


@dataclass(frozen=True)
class Flow:
    """Shared flows and voltage drops (bus, interval, word) of given demands, before correction.

    Attributes
    ----------
    active, reactive : scale 2**32
        The flow through the branch that feeds each bus.
    drop : scale 2**62
        ``path 2 (r P + x Q)``: how far the squared voltage lies below the substation's.
    """

    active: Words
    reactive: Words
    drop: Words


def flow(register: Register, demand_p: Words, demand_q: Words) -> Flow:
    """Accumulate flows and voltage drops along the tree, without communication."""
    tree = register.limits.tree
    active, reactive = upwards(tree, demand_p), upwards(tree, demand_q)
    return Flow(active, reactive, lossless_drops(tree, active, reactive))


@dataclass(frozen=True)
class StepResult:
    """The secret-shared prices of one network step.

    Attributes
    ----------
    register
        The public parameters under which the step was computed.
    active
        The final active set.
    duals : one (entry, word) array an interval, scale 2**32 price units
        The substation's price, then shadow prices of scaled rows in the order of ``numbers``.
    numbers
        The rows of the working set, by interval.
    passes
        The number of active sets that were tried.
    is_possible
        Whether the prices are within their bounds, which fails only for states out of range.
    """

    register: Register
    active: ActiveSet
    duals: list[Words]
    numbers: list[tuple[int, ...]]
    passes: int
    is_possible: bool = True

    def prices(
        self,
        buses: Integers,
        *,
        is_reactive: bool = False,
        is_ray: bool = False,
    ) -> Shares:
        """Return prices of some buses, (bus * interval,), scale 2**62 price units.

        ``is_ray`` leaves out the substation's price: what remains comes from network rows.
        """
        times = len(self.duals)
        wide = np.zeros((len(buses), times, 2), np.uint64)
        if not (is_reactive or is_ray):
            price = np.concatenate([dual[:1] for dual in self.duals])
            wide[:] = PRIME_FIELD.scale(encode([2**FACTOR_BITS]), price)
        total = wide.reshape(-1, 2)
        places = [interval for interval, numbers in enumerate(self.numbers) for _ in numbers]
        if places:  # Each row adds its shadow price times the bus's factor.
            rows = (self.register.row(number) for numbers in self.numbers for number in numbers)
            weights = factors(np.array([row[is_reactive] for row in rows])[:, buses].T)
            entries = np.concatenate([dual[1:] for dual in self.duals])
            parts = PRIME_FIELD.multiply(encode_words(weights), np.tile(entries, (len(buses), 1)))
            index = np.add.outer(times * np.arange(len(buses), dtype=np.int64), places).ravel()
            total = PRIME_FIELD.add(total, sums_by_index(parts, index, len(total)))
        return Shares(total, COMPARED_BOUND)

    def entries(self, interval: int, numbers: tuple[int, ...]) -> Words:
        """Return an interval's price and some shadow prices, zero outside the working set."""
        places = {number: place for place, number in enumerate(self.numbers[interval], 1)}
        padded = np.concatenate([self.duals[interval], PRIME_FIELD.zeros(1)])
        return padded[[0, *(places.get(number, -1) for number in numbers)]]

    def rent(self) -> Shares:
        """Return the total congestion rent as one element, at scale 2**62 price units."""
        bounds = [
            0.0 if number is None else self.register.bound(number, interval)
            for interval, numbers in enumerate(self.numbers)
            for number in (None, *numbers)
        ]
        encoded = public_words(np.array(bounds), FACTOR_BITS)
        total = PRIME_FIELD.inner(np.concatenate(self.duals), encoded)
        return Shares(total, COMPARED_BOUND)


class Duals:
    """The shared states, and the dual problem of each interval for the current active set.

    Attributes
    ----------
    flow, total
        The flows that the states cause, and their total at the substation.
    ready, entries
        The encoded dual problems, by interval and concatenated.
    """

    def __init__(self, mpc: Mpc, register: Register, state_p: Shares, state_q: Shares) -> None:
        self._mpc, self.register = mpc, register
        shape = (register.bus_count, register.interval_count, 2)
        invariant(
            len(state_p) == len(state_q) == shape[0] * shape[1], "one state a bus and interval"
        )
        self._state_p, self._state_q = state_p.data.reshape(shape), state_q.data.reshape(shape)
        self.flow = flow(register, self._state_p, self._state_q)
        self.total = self.flow.active[register.limits.tree.root]
        self.ready: list[EncodedDual] = []
        self.entries: Entries

    def rough(self, active: ActiveSet) -> Words:
        """Return the untruncated free variables of all intervals (scale 2**62), locally."""
        self.take_up(active)
        alone = [
            interval
            for interval, ready in enumerate(self.ready)
            if ready.dual.free and not ready.dual.numbers  # the price alone: one sum
        ]
        parts: dict[int, Words] = {}
        if alone:
            slopes = np.concatenate([self.ready[interval].factors for interval in alone])
            sums = PRIME_FIELD.multiply(slopes, np.ascontiguousarray(self.total[alone]))
            parts = dict(zip(alone, sums[:, np.newaxis], strict=True))
        for interval, ready in enumerate(self.ready):
            if ready.dual.free and ready.dual.numbers:
                vector = np.concatenate([self._state_p[:, interval], self._state_q[:, interval]])
                parts[interval] = apply_matrix(ready.factors, np.ascontiguousarray(vector))
        if not parts:
            return PRIME_FIELD.zeros(0)
        order = sorted(parts)
        offsets = np.concatenate([self.ready[interval].offset for interval in order])
        return PRIME_FIELD.add(np.concatenate([parts[interval] for interval in order]), offsets)

    def take_up(self, active: ActiveSet) -> None:
        """Prepare the duals of an active set."""
        self.ready = _ready_of(self.register, active)
        self.entries = Entries.of(self.ready)

    def exact(
        self,
        active: ActiveSet,
        count: int,
        rough: Words,
        fresh: Collection[int] = (),
        former: StepResult | None = None,
    ) -> Steps[StepResult]:
        """Return the dual solution, quantised to the resolution at which prices may be revealed.

        In ``fresh`` intervals, whose active set changed recently, the resolution is
        :func:`fresh_grain` or coarser. Steps are counted from the lower bounds, so that rounding
        preserves those. Coarse steps are instead counted from the ``former`` dual and rounded
        towards it. Otherwise a converged price could jump by up to one step and keep changing the
        active set.
        """
        grain = self.register.grain
        least = {t: fresh_grain(self.register, t) for t in fresh}
        grains = [max(grain, least.get(t, 0)) for t in range(len(self.ready))]
        counts = [len(ready.dual.free) for ready in self.ready]
        origins = {
            t: former.entries(t, self.ready[t].dual.numbers)[list(self.ready[t].dual.free)]
            for t in fresh
            if former is not None and grain < least[t] and counts[t]
        }
        return (yield from self._cut(active, count, rough, np.array(grains), origins))

    def near(self, active: ActiveSet, count: int, rough: Words) -> Steps[StepResult]:
        """Return the dual to within a few units of ``2**-32``, enough to update the active set."""
        if self._mpc.n > NEAR_PARTIES_MAX:
            whole = np.zeros(len(self.ready), dtype=np.int64)
            return (yield from self._cut(active, count, rough, whole, {}))
        found = rough
        if len(rough):
            shared = self._mpc.wrap(rough, COMPARED_BOUND)
            found = (yield from self._mpc.truncate_nearly(shared, FACTOR_BITS)).data
        return self._result(active, count, found)

    def _cut(
        self,
        active: ActiveSet,
        count: int,
        rough: Words,
        grains: Integers,
        origins: Mapping[int, Words],
    ) -> Steps[StepResult]:
        """Round the free variables towards their origins, by ``grains`` bits (interval,).

        The origins are given by interval in ``origins``, and default to the lower bounds.
        """
        if not len(rough):
            return self._result(active, count, rough)
        found = np.concatenate([origins.get(t, one.low) for t, one in enumerate(self.ready)])
        above = PRIME_FIELD.subtract(rough, PRIME_FIELD.scale(encode([2**FACTOR_BITS]), found))
        sizes = grains[self.entries.intervals[self.entries.free]]
        chosen = {size: np.flatnonzero(sizes == size) for size in sorted(set(sizes.tolist()))}
        signed = set(grains[list(origins)].tolist())
        cut = yield from together(
            *(
                self._steps(above[places], size, is_signed=size in signed)
                for size, places in chosen.items()
            )
        )
        for places, moved in zip(chosen.values(), cut, strict=True):
            found[places] = PRIME_FIELD.add(found[places], moved)
        return self._result(active, count, found)

    def _steps(self, distances: Words, size: int, *, is_signed: bool) -> Steps[Words]:
        """Round distances of scale 2**62 towards zero, to multiples of ``2**size`` at 2**32."""
        mpc, wide = self._mpc, self._mpc.wrap(distances, COMPARED_BOUND)
        signs = [mpc.is_negative(wide)] if is_signed else []
        down, *up = yield from together(mpc.truncate_bounded(wide, FACTOR_BITS + size), *signs)
        return PRIME_FIELD.scale(encode([2**size]), sum(up, down).data)

    def _result(self, active: ActiveSet, count: int, found: Words) -> StepResult:
        whole = self.entries.fixed.copy()
        whole[self.entries.free] = found
        duals = [whole[first:last] for first, last in pairwise(self.entries.starts.tolist())]
        numbers = [ready.dual.numbers for ready in self.ready]
        return StepResult(self.register, active, duals, numbers, count)

    def unpriced(self, active: ActiveSet) -> StepResult:
        """Return a step in which every price is zero, so that each target equals its state."""
        self.take_up(active)
        duals = [PRIME_FIELD.zeros(1) for _ in self.ready]
        return StepResult(self.register, active, duals, [() for _ in duals], 0)


def fresh_grain(register: Register, interval: int) -> int:
    """Return :data:`FRESH_GRAIN`, increased where the penalties were raised.

    A price responds to the others' demands in proportion to the penalties, so its quantisation step
    must grow with them.
    """
    stiffness = 1.0 if register.stiffness is None else float(register.stiffness[interval])
    return FRESH_GRAIN + (max(math.ceil(stiffness), 1) - 1).bit_length()


def rounded_steps(value: float, bits: int) -> int:
    """Return a real number in fixed point with ``bits`` fractional bits."""
    return _integers(np.array([value]), bits)[0]


def _integers(values: Floats, bits: int) -> list[int]:
    """Round real numbers to ``bits`` fractional bits, exactly for any magnitude."""
    out = []
    for value in np.asarray(values, dtype=np.float64).ravel().tolist():
        numerator, denominator = value.as_integer_ratio()
        out.append((2 * (numerator << bits) + denominator) // (2 * denominator))
    return out


def public_words(values: Floats, bits: int) -> Words:
    """Encode real numbers with ``bits`` fractional bits as (number, word), rounding once.

    A public number is its own share.
    """
    steps = np.rint(np.ravel(np.asarray(values, dtype=np.float64)) * 2.0**bits)
    largest = float(np.abs(steps).max(initial=0.0))
    if largest < 2.0**63:
        return encode_words(steps.astype(np.int64))
    invariant(largest < 2.0**94, "public numbers are in range")
    high = np.floor(steps / 2.0**32)
    low = (steps - high * 2.0**32).astype(np.int64)
    words = PRIME_FIELD.scale(encode([2**32]), encode_words(high.astype(np.int64)))
    return np.asarray(PRIME_FIELD.add(words, encode_words(low)))


def public_of(register: Register, active: ActiveSet) -> bytes:
    """Return bytes that identify all public coefficients of a step for a fixed active set."""
    ready = _ready_of(register, active)
    parts = [part.tobytes() for one in ready for part in (one.factors, one.offset, one.fixed)]
    return hashlib.sha256(b"".join([register.digest, *parts])).digest()


def _ready_of(register: Register, active: ActiveSet) -> list[EncodedDual]:
    """Return each interval's dual on a fixed active set."""
    prepared, found = register.prepared, []
    terms = zip(
        *(one.tolist() for one in (register.buy, register.sell, register.softness)), strict=True
    )
    for interval, (buy, sell, softness) in enumerate(terms):
        rows = active.rows[interval]
        # Without rows, intervals of one tariff share their dual.
        about = (interval, register.inner, frozenset(rows.items())) if rows else (buy, sell)
        key = (about, active.price[interval], softness)
        if key not in prepared:
            prepared[key] = _ready(register, active, interval)
            if len(prepared) > _DUALS_KEPT * register.interval_count:
                del prepared[next(iter(prepared))]
        found.append(prepared[key])
    return found


def _ready(register: Register, active: ActiveSet, interval: int) -> EncodedDual:
    dual, unit = _dual_of(register, active, interval), register.unit
    matrix, offset = np.hstack([dual.map_p, dual.map_q]) / unit, dual.offset / unit
    # Of rows that are nearly dependent an entry may be too large to write down. Only its sign can
    # matter then, which a smaller one has as well.
    largest = np.maximum(np.abs(offset), np.abs(matrix).max(axis=1, initial=0.0))
    excess = np.array([power_of_two_above(max(one / ENTRY_MAX, 1.0)) for one in largest.tolist()])
    matrix, offset = matrix / excess[:, np.newaxis], offset / excess
    words = public_words(matrix, FACTOR_BITS).reshape(*matrix.shape, 2)
    if not dual.numbers:
        words = words[:, 0]
    # Half a step of the truncation that follows: it then rounds to the nearest.
    half = 2.0 ** -(POWER_BITS + 1)
    constant = public_words(offset + half, POWER_BITS + FACTOR_BITS)
    low = public_words(dual.low[list(dual.free)] / unit, POWER_BITS)
    fixed = public_words(dual.fixed / unit, POWER_BITS)
    response = added(dual.active * register.inverse_penalty_p) * register.softness[interval]
    bounds = np.stack([dual.low, dual.high], axis=1)[list(dual.free)] / unit
    encoded = encode_words(factors(response * unit))
    return EncodedDual(dual, words, constant, fixed, low, encoded, bounds)


def _dual_of(register: Register, active: ActiveSet, interval: int) -> Dual:
    """Prepare one interval's dual on a fixed active set."""
    numbers = tuple(sorted(active.rows[interval]))
    rows = [register.row(number) for number in numbers]
    own_p = np.vstack([np.ones(register.bus_count), *(row[0] for row in rows)])
    own_q = np.vstack([np.zeros(register.bus_count), *(row[1] for row in rows)])
    bounds = np.array(
        [0.0]
        + [
            register.bound(number, interval) - register.inner / row[3]
            for number, row in zip(numbers, rows, strict=True)
        ]
    )
    low = np.array([register.sell[interval]] + [0.0] * len(rows))
    high = np.array([register.buy[interval]] + [register.shadow_price_max] * len(rows))
    statuses = [active.price[interval], *(active.rows[interval][number] for number in numbers)]
    free = tuple(place for place, status in enumerate(statuses) if status == FREE)
    fixed = np.where(np.array(statuses) == AT_HIGH, high, low)
    gram = matmul(own_p * register.inverse_penalty_p, own_p.T) + matmul(
        own_q * register.inverse_penalty_q, own_q.T
    )
    gram = gram * register.softness[interval]
    empty = np.zeros((0, register.bus_count))
    if not free:
        return Dual(
            numbers, own_p, own_q, bounds, low, high, free, fixed, empty, empty, np.zeros(0)
        )
    inside = list(free)
    outside = [place for place in range(len(statuses)) if place not in free]
    reduced = gram[np.ix_(inside, inside)]
    reduced = reduced + 1e-13 * float(np.diag(gram).max()) * np.eye(len(inside))
    solving = inverse(reduced)
    pushed = matmul(gram[np.ix_(inside, outside)], fixed[outside, np.newaxis])[:, 0]
    constant = bounds[inside] + pushed
    return Dual(
        numbers,
        own_p,
        own_q,
        bounds,
        low,
        high,
        free,
        fixed,
        matmul(solving, own_p[inside]),
        matmul(solving, own_q[inside]),
        -matmul(solving, constant[:, np.newaxis])[:, 0],
    )
