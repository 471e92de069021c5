"""Optimality conditions of an active set, as shared slacks to be compared [sealed 3.2, 3.3].

The dual variables must be within their bounds, the substation's price must match the direction of
its power flow, and no network constraint may be violated. All slacks are linear in the shares, so
this module needs no communication.
"""

from bisect import bisect_right
from dataclasses import dataclass, field
from itertools import accumulate, compress
from typing import Final, Literal, NamedTuple

import numpy as np

from veilgrid.coordination.deterministic_float import SIDES, added
from veilgrid.coordination.public.public_parameters import (
    EXCESS_TOLERANCE,
    FACTOR_BITS,
    POWER_BITS,
    Integers,
    factors,
)
from veilgrid.grid.lindistflow import POLYGON_SIDES
from veilgrid.grid.network import Floats
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, encode, encode_words
from veilgrid.mpc.field.prime import apply_matrix, sums_by_index
from veilgrid.sealed.iteration.active_set import AT_HIGH, AT_LOW, FREE
from veilgrid.sealed.iteration.dual import Dual, Duals, StepResult, public_words

BOX_SHARE: Final = 0.7
"""A branch is within its rating if its active and reactive flow are below this fraction of it."""

BOX_MAX: Final = 128.0
"""Per-unit cap on the size of a screening box, so that its slack is compared on few bits."""


class Looks(NamedTuple):
    """The kinds of constraints that are checked although they are not in the working set."""

    voltages: bool = True
    ratings: bool = True


EVERYTHING: Final = Looks()

Moved = Literal["drop", "active", "reactive"]

Numbers = list[int] | Integers

Flagged = tuple[str, int, int, Words]
"""A violation: its kind, its interval, its row or branch, and its shared magnitude."""


@dataclass
class Checks:
    """A batch of shared values to compare with zero; a negative value means a violation.

    Attributes
    ----------
    asked, values
        For each part, its kind with the intervals and rows or branches, and its shares.
    """

    asked: list[tuple[str, Numbers, Numbers]] = field(default_factory=list)
    values: list[Words] = field(default_factory=list)

    def add_all(self, kind: str, intervals: Numbers, numbers: Numbers, values: Words) -> None:
        if len(values):
            self.asked.append((kind, intervals, numbers))
            self.values.append(values)

    def chosen(self, bits: list[int]) -> "list[Flagged]":
        """Return the checks that were negative, with their shared values."""
        starts = [0, *accumulate(map(len, self.values))]
        found: list[Flagged] = []
        for place in compress(range(len(bits)), bits):
            part = bisect_right(starts, place) - 1
            (kind, intervals, numbers), at = self.asked[part], place - starts[part]
            found.append((kind, int(intervals[at]), int(numbers[at]), self.values[part][[at]]))
        return found


class Slacks:
    """The slack of each bound and constraint under the duals' current active set."""

    def __init__(self, duals: Duals) -> None:
        self.register, self.flow, self.total = duals.register, duals.flow, duals.total
        self._from = duals
        self._sides_of: StepResult | None = None
        self._sides: dict[tuple[int, int], Words] = {}

    @property
    def _duals(self) -> list[Dual]:
        return [ready.dual for ready in self._from.ready]

    def in_play(self, result: StepResult, todo: list[int], rough: Words) -> Checks:
        """Collect values that are negative where a dual variable or its row is out of bounds.

        Only the intervals in ``todo`` are checked, because the others have not changed since they
        passed. ``rough`` holds the untruncated free dual variables.
        """
        checks, entries = Checks(), self._from.entries
        is_asked = np.isin(entries.intervals[entries.free], todo)
        free, values = entries.free[is_asked], rough[is_asked]
        low, high = (_wide(side) for side in entries.bounds[is_asked].T)
        slacks = PRIME_FIELD.subtract(values, low), PRIME_FIELD.subtract(high, values)
        is_price = entries.starts[entries.intervals[free]] == free
        for chosen, kinds in ((is_price, ("low", "high")), (~is_price, ("weak", "strong"))):
            places = free[chosen]
            for kind, slack in zip(kinds, slacks, strict=True):
                checks.add_all(
                    kind, entries.intervals[places], entries.numbers[places], slack[chosen]
                )
        self._direction_checks(checks, result, todo)
        rows = result.active.rows
        fixed = [(row, t) for t in todo for row in result.numbers[t] if rows[t][row] != FREE]
        if fixed:
            is_unmet = [rows[t][row] == AT_HIGH for row, t in fixed]
            slack = _negated(self.slacks(result, fixed), is_unmet)
            checks.add_all("row", [t for _, t in fixed], [row for row, _ in fixed], slack)
        return checks

    def not_in_play(self, result: StepResult, todo: list[int], looks: Looks) -> Checks:
        """Collect values that are negative where another row is violated or a rating may be."""
        checks = Checks()
        if looks.voltages and not self.register.limits.are_absent:
            self._voltage_checks(checks, result, todo)
        if looks.ratings:
            self._screens(checks, result, todo)
        return checks

    def _direction_checks(self, checks: Checks, result: StepResult, todo: list[int]) -> None:
        """Check that the substation's flow has the direction of the tariff at its price."""
        register, entries, price = self.register, self._from.entries, result.active.price
        asked = [t for t in todo if price[t] != FREE and register.buy[t] > register.sell[t]]
        moved = PRIME_FIELD.multiply(np.concatenate(result.duals), entries.response)
        pull = sums_by_index(moved, entries.intervals, register.interval_count)
        slope = PRIME_FIELD.subtract(PRIME_FIELD.scale(encode([2**FACTOR_BITS]), self.total), pull)
        slope = _negated(slope[asked], [price[t] == AT_LOW for t in asked])
        slack = PRIME_FIELD.add(slope, _wide(np.full(len(asked), EXCESS_TOLERANCE)))
        checks.add_all("free", asked, [0] * len(asked), slack)

    def slacks(self, result: StepResult, places: list[tuple[int, int]]) -> Words:
        """Return the slack of some rows (row, interval), plus the tolerance, at scale 2**62."""
        count, out = self.register.bus_count, PRIME_FIELD.zeros(len(places))
        voltages = [k for k, (number, _) in enumerate(places) if number < 2 * count]
        if voltages:
            numbers, intervals = ([places[k][part] for k in voltages] for part in (0, 1))
            drops = self._drops(result, [number % count for number in numbers], intervals)
            activity = _negated(drops, [number >= count for number in numbers])
            out[voltages] = PRIME_FIELD.subtract(self._bounds(numbers, intervals), activity)
        for k, (number, interval) in enumerate(places):
            kind, bus = divmod(number, count)
            if kind >= 2:
                out[k] = self._side_slacks(result, bus, interval)[kind - 2]
        return out

    def _drops(self, result: StepResult, buses: list[int], intervals: list[int]) -> Words:
        """Return the voltage drops that the targets cause at some buses, at scale 2**62."""
        responses = [
            self._response("drop", number)[bus]
            for bus, interval in zip(buses, intervals, strict=True)
            for number in (None, *result.numbers[interval])
        ]
        duals = [result.duals[interval] for interval in intervals]
        owners = np.repeat(np.arange(len(buses), dtype=np.int64), [len(one) for one in duals])
        units = self.register.unit * self.register.softness[intervals]
        weights = encode_words(factors(np.array(responses) * units[owners]))
        moved = PRIME_FIELD.multiply(weights, np.concatenate(duals))
        return PRIME_FIELD.subtract(
            self.flow.drop[buses, intervals], sums_by_index(moved, owners, len(buses))
        )

    def _response(self, moved: Moved, number: int | None) -> Floats:
        """Return the sensitivity of voltage drops or rated flows to one dual variable.

        Its cost is quadratic in the number of buses, so it is cached for all intervals and steps.
        """
        register = self.register
        if (moved, number) not in register.responses:
            price = np.ones(register.bus_count), np.zeros(register.bus_count)
            row = price if number is None else register.row(number)[:2]
            if moved == "drop":
                matrices = dict(enumerate(register.impedances))
            else:
                matrices = {int(moved == "reactive"): register.members[register.limits.rated]}
            inverse = register.inverse_penalty_p, register.inverse_penalty_q
            parts = [added(matrix * inverse[k] * row[k]) for k, matrix in matrices.items()]
            register.responses[moved, number] = np.sum(parts, axis=0)
        return register.responses[moved, number]

    def _corrected(self, result: StepResult, base: Words, what: Moved) -> Words:
        """Subtract the prices' effect: ``base - response (rows' dual)``, each (bus, interval)."""
        units = self.register.unit * self.register.softness
        to_price = factors(np.outer(self._response(what, None), units))
        price = np.concatenate([dual[:1] for dual in result.duals])
        moved = PRIME_FIELD.multiply(encode_words(to_price), np.tile(price, (len(base), 1)))
        out = PRIME_FIELD.subtract(base.reshape(-1, 2), moved).reshape(base.shape)
        for interval, dual in enumerate(self._duals):
            if not dual.numbers:
                continue
            matrix = np.array([self._response(what, number) for number in dual.numbers]).T
            moved = _times(matrix * units[interval], result.duals[interval][1:])
            out[:, interval] = PRIME_FIELD.subtract(np.ascontiguousarray(out[:, interval]), moved)
        return out

    def _bounds(self, numbers: list[int], intervals: list[int]) -> Words:
        """Return shares of the rows' bounds minus the safety margin, plus the tolerance."""
        register = self.register
        values = [
            register.bound(number, interval) * register.row(number)[3]
            - register.inner
            + EXCESS_TOLERANCE
            for number, interval in zip(numbers, intervals, strict=True)
        ]
        return _wide(np.array(values))

    def _voltage_checks(self, checks: Checks, result: StepResult, todo: list[int]) -> None:
        """Check every voltage constraint that is not in the working set."""
        register, drop = self.register, self._corrected(result, self.flow.drop, "drop")
        limits, count = register.limits, register.bus_count
        for kind, limit in enumerate((limits.squared_min, limits.squared_max)):
            if limit is None:
                continue
            is_asked = np.zeros((count, register.interval_count), bool)
            is_asked[:, todo] = True
            is_asked[limits.tree.root] = False
            for interval in todo:
                for number in result.active.rows[interval]:
                    if number // count == kind:
                        is_asked[number % count, interval] = False
            buses, times = np.nonzero(is_asked)
            activity = np.ascontiguousarray(drop[buses, times])
            if kind == 1:
                activity = PRIME_FIELD.subtract(PRIME_FIELD.zeros(len(buses)), activity)
            bounds = register.voltage_bounds(kind)[buses, times] - register.inner
            ceiling = _wide(bounds + EXCESS_TOLERANCE)
            slack = PRIME_FIELD.subtract(ceiling, activity)
            checks.add_all("row", times, kind * count + buses, slack)

    # -- ratings --------------------------------------------------------------------------------

    def _screens(self, checks: Checks, result: StepResult, todo: list[int]) -> None:
        """Check whether flows leave a box inside the rating; only those need the full polygon."""
        limits, register = self.register.limits, self.register
        rated = limits.rated.tolist()
        if not rated:
            return
        scaled = encode([2**FACTOR_BITS])
        for base, is_reactive in ((self.flow.active, False), (self.flow.reactive, True)):
            wide = PRIME_FIELD.scale(scaled, np.ascontiguousarray(base[rated]).reshape(-1, 2))
            wide = wide.reshape(len(rated), -1, 2)
            flows = self._corrected(result, wide, "reactive" if is_reactive else "active")
            charge = register.charging_flow[limits.rated] if is_reactive else np.zeros(len(rated))
            inside = np.minimum(BOX_SHARE * self._ratings(todo), BOX_MAX) - register.inner
            for sign in (1.0, -1.0):
                self._screen(
                    checks, rated, flows, inside + sign * charge[:, np.newaxis], sign, todo
                )

    def _ratings(self, todo: list[int]) -> Floats:
        """Return the ratings after the loss correction, (rated branch, interval)."""
        limits = self.register.limits
        own = np.repeat(limits.tree.rating_pu[limits.rated][:, np.newaxis], len(todo), axis=1)
        if limits.correction is not None:
            own = own - limits.correction[2][limits.rated][:, todo]
        return np.asarray(own, dtype=np.float64)

    def _screen(
        self,
        checks: Checks,
        rated: list[int],
        flows: Words,
        reach: Floats,
        sign: float,
        todo: list[int],
    ) -> None:
        constant = _wide(reach)
        flat = np.ascontiguousarray(flows[:, todo]).reshape(-1, 2)
        subtract, add = PRIME_FIELD.subtract, PRIME_FIELD.add
        slack = subtract(constant, flat) if sign > 0 else add(constant, flat)
        checks.add_all("screen", np.tile(todo, len(rated)), np.repeat(rated, len(todo)), slack)

    def side_checks(self, result: StepResult, places: list[tuple[int, int]]) -> Checks:
        """Compare all sides of some branches' polygons in some intervals."""
        checks, count = Checks(), self.register.bus_count
        for interval, bus in places:
            numbers = (2 + np.arange(POLYGON_SIDES)) * count + bus
            is_asked = [number not in result.active.rows[interval] for number in numbers.tolist()]
            slacks = self._side_slacks(result, bus, interval)[is_asked]
            checks.add_all("row", [interval] * len(slacks), numbers[is_asked], slacks)
        return checks

    def _side_slacks(self, result: StepResult, bus: int, interval: int) -> Words:
        """Return the slack to each side of a rating's polygon, plus the tolerance."""
        if self._sides_of is not result:
            self._sides_of, self._sides = result, {}
        if (bus, interval) not in self._sides:
            self._sides[bus, interval] = self._polygon(result.duals[interval], bus, interval)
        return self._sides[bus, interval]

    def _polygon(self, duals: Words, bus: int, interval: int) -> Words:
        register, dual = self.register, self._from.ready[interval].dual
        numbers = [(2 + side) * register.bus_count + bus for side in range(POLYGON_SIDES)]
        flow = np.array([self.flow.active[bus, interval], self.flow.reactive[bus, interval]])
        activity = _times(np.array(SIDES), flow)
        rows = [register.row(number) for number in numbers]
        active, reactive = (np.array([[row[k] * row[3]] for row in rows]) for k in (0, 1))
        moved = added(dual.active * (active * register.inverse_penalty_p))
        moved = moved + added(dual.reactive * (reactive * register.inverse_penalty_q))
        correction = _times(moved * register.unit * register.softness[interval], duals)
        bounds = self._bounds(numbers, [interval] * POLYGON_SIDES)
        return PRIME_FIELD.add(PRIME_FIELD.subtract(bounds, activity), correction)


def _wide(values: Floats) -> Words:
    """Return public numbers, scale 2**62."""
    return public_words(values, POWER_BITS + FACTOR_BITS)


def _negated(values: Words, where: list[bool]) -> Words:
    """Change the signs of some shares."""
    return PRIME_FIELD.multiply(values, encode_words(1 - 2 * np.array(where, np.int64)))


def _times(matrix: Floats, shares: Words) -> Words:
    """Multiply shares by a public matrix, whose entries add 30 fractional bits."""
    words = encode_words(factors(matrix).ravel()).reshape(*matrix.shape, 2)
    return apply_matrix(words, np.ascontiguousarray(shares))
