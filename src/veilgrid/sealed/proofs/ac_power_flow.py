"""AC power flow of a plan on shares, by backward/forward sweeps [sealed 6.1].

The branch-flow equations [Baran and Wu 1989] with losses are solved by fixed-point iteration:
squared currents from flows and voltages, flows from losses, and voltages from both. The reciprocal
of a squared voltage is approximated by a polynomial around one. The first sweep is LinDistFlow, and
each further one reduces the error about a hundredfold. Only verdicts and extreme values are
revealed.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final

import numpy as np

from veilgrid.coordination.deterministic_float import added
from veilgrid.coordination.public.public_parameters import (
    FACTOR_BITS,
    POWER_BITS,
    Register,
    factors,
)
from veilgrid.mpc import Engine, Mpc, Shares, Steps, concatenate, minimum_maximum
from veilgrid.mpc.boolean import signs_of_parts
from veilgrid.mpc.comparison import maxima, tournament
from veilgrid.mpc.comparison_masks import Masks
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, encode, encode_words
from veilgrid.mpc.rounds import together
from veilgrid.sealed.iteration.dual import COMPARED_BOUND, NEAR_PARTIES_MAX, rounded_steps
from veilgrid.sealed.iteration.network_step import below_zero
from veilgrid.sealed.iteration.tree_sums import by_bus, downwards, lossless_drops, upwards
from veilgrid.sealed.proofs.loss_margins import SHOWN_BITS, has_places

SWEEPS: Final = 4
"""Number of sweeps after the lossless flow; the change in the last one is checked."""

SETTLED_PU: Final = 2e-6
"""A squared voltage that changed by more than this in the last sweep has not converged."""

TOLERANCE_PU: Final = 1.8e-6
"""Rounding tolerance of a limit, in per-unit squared or relative to a squared rating.

It is tighter than that of the floating-point check, so a plan that passes here passes there.
"""

REACH_PU: Final = 0.5
"""No power flow is run if a squared LinDistFlow voltage is further than this from one."""

LOSS_MAX_PU: Final = 0.25
"""The largest drop of a squared voltage that losses may cause in the first sweep.

Within it, losses grow by less than half in each further sweep, and all numbers can be compared.
"""

FLOW_MAX_PU: Final = 256.0
"""No power flow is run if a branch carries more than this, per-unit."""

LOADING_MAX: Final = 16.0
"""No power flow is run if a branch carries more than this multiple of its rating."""

WIDE: Final = POWER_BITS + FACTOR_BITS

VOLTAGE_MAX: Final = 2**40
LOADED_MAX: Final = COMPARED_BOUND // 4
"""Bounds of squared voltages, scale 2**32, and of squared loadings, scale 2**64."""

_add, _subtract, _scale = PRIME_FIELD.add, PRIME_FIELD.subtract, PRIME_FIELD.scale


class _Feeder:
    """Demands, flows and voltages of one plan on shares, (bus, interval, word) each."""

    def __init__(self, mpc: Mpc, register: Register, demand_p: Shares, demand_q: Shares) -> None:
        self.mpc, self.register, self.tree = mpc, register, register.limits.tree
        shape = (register.bus_count, register.interval_count, 2)
        self.demand_p, self.demand_q = demand_p.data.reshape(shape), demand_q.data.reshape(shape)
        self.top = self.tree.slack_voltage_pu * self.tree.slack_voltage_pu
        self.voltage = self._public(np.full((*shape[:2],), self.top))
        self.current = np.zeros(shape, np.uint64)
        self.flow_p = self.flow_q = self.current
        self.first_p = self.first_q = self.first_voltage = self.current
        self.wide_voltage = self.voltage
        self.off = self.bent = self.power = self.current
        self.is_in_range = _are_shunts_small(register)

    def _public(self, values: "np.typing.NDArray[np.float64]") -> Words:
        steps = np.rint(values * 2.0**POWER_BITS).astype(np.int64).ravel()
        return self.mpc.constant(steps.tolist()).data.reshape(*values.shape, 2)

    def cut(self, parts: list[Words], bits: int, *, is_exact: bool = False) -> Steps[list[Words]]:
        """Truncate shared numbers to fewer fractional bits.

        While they are known to be in range, a short mask hides them, and accepting an error of two
        units of ``2**-32`` avoids all gates.
        """
        flat = np.concatenate([part.reshape(-1, 2) for part in parts])
        wide = self.mpc.wrap(flat, COMPARED_BOUND // 2) + 2 ** (bits - 1)
        is_near = self.is_in_range and not is_exact and self.mpc.n <= NEAR_PARTIES_MAX
        truncate = self.mpc.truncate_nearly if is_near else self.mpc.truncate
        fine = yield from truncate(wide.claim(COMPARED_BOUND), bits)
        sizes = np.cumsum([part.size // 2 for part in parts])[:-1]
        found = np.split(fine.data, sizes)
        return [one.reshape(part.shape) for one, part in zip(found, parts, strict=True)]

    def products(self, pairs: list[tuple[Words, Words]]) -> Steps[list[Words]]:
        left = np.concatenate([one.reshape(-1, 2) for one, _ in pairs])
        right = np.concatenate([other.reshape(-1, 2) for _, other in pairs])
        bound = 2**38
        found = yield from self.mpc.multiply(
            self.mpc.wrap(left, bound), self.mpc.wrap(right, bound)
        )
        sizes = np.cumsum([one.size // 2 for one, _ in pairs])[:-1]
        parts = np.split(found.data, sizes)
        return [part.reshape(one.shape) for part, (one, _) in zip(parts, pairs, strict=True)]

    # -- one sweep ------------------------------------------------------------------------------

    def flows(self) -> Steps[None]:
        """Sum the flow at the receiving end of each branch, including downstream losses."""
        wide_p = _scale_all(self.demand_p)
        charge = by_bus(self.tree.shunt_pu, self.voltage)
        if self.tree.conductance_pu.any():
            lost = by_bus(self.tree.conductance_pu, self.voltage)
            wide_p = _each(_add, wide_p, lost)
        wide_q = _each(_subtract, _scale_all(self.demand_q), charge)
        loss_p = by_bus(self.tree.resistance_pu, self.current)
        loss_q = by_bus(self.tree.reactance_pu, self.current)
        wide = []
        for own, loss in ((wide_p, loss_p), (wide_q, loss_q)):
            wide.append(_each(_subtract, upwards(self.tree, _each(_add, own, loss)), loss))
        self.flow_p, self.flow_q = yield from self.cut(wide, FACTOR_BITS)

    def voltages(self) -> Steps[None]:
        """Follow the drops from the substation outwards."""
        tree = self.tree
        squared = tree.resistance_pu**2 + tree.reactance_pu**2
        lost = downwards(tree, by_bus(squared, self.current))
        drop = _each(_add, lossless_drops(tree, self.flow_p, self.flow_q), lost)
        top = self.mpc.constant([rounded_steps(self.top, WIDE)]).repeat(drop.size // 2)
        wide = _each(_subtract, top.data.reshape(drop.shape), drop)
        self.wide_voltage = wide
        (self.voltage,) = yield from self.cut([wide], FACTOR_BITS)

    def collapsed(self, lossless: Words) -> Steps[list[list[int]]]:
        """Open where losses lower a voltage too much for the sweeps to converge."""
        taken = _each(_subtract, lossless, self.wide_voltage).reshape(-1, 2)
        steps = self.mpc.constant([rounded_steps(LOSS_MAX_PU, WIDE)]).data
        most = np.repeat(steps, len(taken), axis=0)
        slack = self.mpc.wrap(_subtract(most, taken), 2**WIDE)
        return (yield from _beyond(self.mpc, self.register, [slack]))

    def keep_lossless(self) -> None:
        """Keep what the first sweep found, which is LinDistFlow."""
        self.first_p, self.first_q = self.flow_p, self.flow_q
        self.first_voltage = self.voltage

    def squares(self) -> Steps[None]:
        """Square the branch flows and the voltages' deviations from one."""
        off = _each(_subtract, self.voltage, self._one(self.voltage))
        pairs = [(off, off), (self.flow_p, self.flow_p), (self.flow_q, self.flow_q)]
        bent, active, reactive = yield from self.products(pairs)
        power = _each(_add, active, reactive)
        self.off = off
        self.bent, self.power = yield from self.cut([bent, power], POWER_BITS)

    def currents(self) -> Steps[None]:
        """Square the currents: squared flows over the voltage at the far end, squared."""
        off, bent, power = self.off, self.bent, self.power
        # 1 / (1 + e) = 1 - e + e^2 (1 - e + e^2) - ..., |e| < 0.2
        ramp = _each(_subtract, self._one(off), off)
        (rest,) = yield from self.products([(bent, _each(_add, ramp, bent))])
        (rest,) = yield from self.cut([rest], POWER_BITS)
        (current,) = yield from self.products([(power, _each(_add, ramp, rest))])
        (self.current,) = yield from self.cut([current], POWER_BITS)
        self.current[self.tree.root] = 0

    def _one(self, like: Words) -> Words:
        constant = self.mpc.constant([2**POWER_BITS]).data
        return np.repeat(constant, like.size // 2, axis=0).reshape(like.shape)

    def nominal(self) -> Steps[Words]:
        """Return squared voltages per-unit of each bus's nominal one."""
        base = self.tree.base_pu
        if bool((base == 1.0).all()):
            return self.voltage
        return (yield from self.cut([by_bus(base * base, self.voltage)], FACTOR_BITS))[0]

    # -- what has to hold -----------------------------------------------------------------------

    def ends(self) -> Steps[tuple[Words, Words]]:
        """Return squared apparent power at both ends of each branch, over its squared rating."""
        tree, rated = self.tree, self.register.limits.rated
        half = tree.charging_pu / 2.0
        above = np.where(tree.parent < 0, 0, tree.parent)
        charge_up = by_bus(half, np.ascontiguousarray(self.voltage[above]))
        charge_down = by_bus(half, self.voltage)
        far_q = _each(_add, _scale_all(self.flow_q), charge_down)
        near_p = _each(_add, _scale_all(self.flow_p), by_bus(tree.resistance_pu, self.current))
        near_q = _each(_add, _scale_all(self.flow_q), by_bus(tree.reactance_pu, self.current))
        near_q = _each(_subtract, near_q, charge_up)
        share = 1.0 / tree.rating_pu[rated]
        wide = [far_q[rated], near_p[rated], near_q[rated]]
        cut = yield from self.cut([np.ascontiguousarray(part) for part in wide], FACTOR_BITS)
        parts = [np.ascontiguousarray(self.flow_p[rated]), *cut]
        words = encode_words(factors(share))
        shares = [
            np.array([_scale(words[[row]], part[row]) for row in range(len(rated))])
            for part in parts
        ]
        own = yield from self.cut(shares, FACTOR_BITS)
        squares = yield from self.products([(part, part) for part in own])
        return _each(_add, squares[0], squares[1]), _each(_add, squares[2], squares[3])


def _are_shunts_small(register: Register) -> bool:
    """Whether the shunts that :func:`out_of_reach` ignores keep the lossless flow in range."""
    tree = register.limits.tree
    drawn = added(register.members * (np.abs(tree.shunt_pu) + np.abs(tree.conductance_pu)))
    drops = 2.0 * (np.abs(tree.resistance_pu) + np.abs(tree.reactance_pu)) * drawn
    return bool(drawn.max() <= 1.0 and added(drops) <= LOSS_MAX_PU)


def _each(work: Any, one: Words, other: Words) -> Words:
    flat = work(
        np.ascontiguousarray(one).reshape(-1, 2), np.ascontiguousarray(other).reshape(-1, 2)
    )
    return np.asarray(flat).reshape(one.shape)


def _scale_all(rows: Words) -> Words:
    flat = _scale(encode([2**FACTOR_BITS]), np.ascontiguousarray(rows).reshape(-1, 2))
    return np.asarray(flat).reshape(rows.shape)


def electrical_check(
    mpc: Mpc,
    register: Register,
    demand_p: Shares,
    demand_q: Shares,
    *,
    is_shown: bool = False,
) -> Steps[dict[str, Any]]:
    """Open whether net demands pass the AC power flow, and its extremes.

    Parameters
    ----------
    mpc, register
        The engine and the public parameters, whose planning margin is not used.
    demand_p, demand_q : (bus * interval,), scale 2**32 per-unit
        Net demands, bus by bus, of which nothing is :func:`out_of_reach`.
    is_shown
        Whether to open the difference of the two models where limits are violated [sealed 6.1].

    Returns
    -------
    dict
        ``vm_min_pu`` and ``vm_max_pu`` (to 1e-4) and ``loading_max`` (to 1e-3 above 0.1; None
        without ratings) are for display and do not affect the verdict. ``low`` and ``high`` list
        the (bus, interval) beyond voltage limits, ``over`` those of overloaded branches, and
        ``moving`` the voltages that did not converge. ``shown`` is described in
        :func:`veilgrid.sealed.proofs.loss_margins.narrowed`. If the losses diverge, the result is
        that of :func:`untried`.
    """
    feeder, times = _Feeder(mpc, register, demand_p, demand_q), register.interval_count
    voltages = tournament(register.bus_count * times, 2)
    loadings = tournament(2 * len(register.limits.rated) * times)
    # Masks of both tournaments are made while the power flow is worked out.
    (former, places), of_ends, of_ratings = yield from together(
        _solved(feeder),
        mpc.prepare(voltages, mpc.constant([2 * VOLTAGE_MAX]), is_beside=True),
        mpc.prepare(loadings, mpc.constant([2 * LOADED_MAX]), is_beside=True),
    )
    if places:
        return untried(places)
    limits, ends, (ratings, loaded, heaviest) = yield from together(
        _limits(mpc, register, feeder, former),
        _ends(mpc, feeder, of_ends),
        _ratings(mpc, register, feeder, of_ratings),
    )
    extremes, loading = yield from together(
        _coarse(mpc, feeder, ends, POWER_BITS), _coarse(mpc, feeder, heaviest, 2 * POWER_BITS)
    )
    found: dict[str, Any] = {**limits, **ratings} | {
        "vm_min_pu": round(extremes[0] ** 0.5, 4),
        "vm_max_pu": round(extremes[1] ** 0.5, 4),
        "loading_max": round(loading[0] ** 0.5, 3) if loading else None,
    }
    if is_shown and has_places(found) and not found["moving"]:
        found["shown"] = yield from _shown(mpc, register, feeder, found, loaded)
    return found


def _solved(feeder: _Feeder) -> Steps[tuple[Words, list[list[int]]]]:
    """Run the sweeps; return the voltages before the last one, and where the losses diverge."""
    yield from feeder.flows()
    yield from feeder.voltages()
    feeder.keep_lossless()
    former, lossless = feeder.voltage, feeder.wide_voltage
    for sweep in range(SWEEPS):
        former = feeder.voltage
        if sweep == 1:
            places = yield from feeder.collapsed(lossless)
            if places:
                return former, places
            feeder.is_in_range = True
        yield from feeder.squares()
        yield from feeder.currents()
        feeder.is_in_range = sweep > 0  # What the first losses do is not known yet.
        yield from feeder.flows()
        yield from feeder.voltages()
    return former, []


def _ends(mpc: Mpc, feeder: _Feeder, masks: Sequence[Masks] | Sequence[None]) -> Steps[Words]:
    """Return the lowest and the highest squared voltage."""
    shown = yield from feeder.nominal()
    least, most = yield from minimum_maximum(
        mpc, mpc.wrap(shown.reshape(-1, 2), VOLTAGE_MAX), masks
    )
    return np.concatenate([least.data, most.data])


def out_of_reach(
    mpc: Mpc, register: Register, demand_p: Shares, demand_q: Shares
) -> Steps[list[list[int]]]:
    """Open where net demands make flows or voltages too large for a power flow.

    This is correct for numbers of any size, provided that the sites' demands are within their
    ranges. A bid may demand more than any line carries, and the resulting values must not enter
    ordinary comparisons.

    Returns
    -------
    list
        (bus, interval) where the lossless flow, without charging of lines, is beyond
        :data:`FLOW_MAX_PU` or :data:`LOADING_MAX`, or its voltage further from one than
        :data:`REACH_PU`.
    """
    tree, shape = register.limits.tree, (register.bus_count, register.interval_count, 2)
    flows = [upwards(tree, one.data.reshape(shape)) for one in (demand_p, demand_q)]
    drop = lossless_drops(tree, *flows)
    asked: list[Shares] = []
    carried, rated = np.full(register.bus_count, FLOW_MAX_PU), register.limits.rated
    carried[rated] = np.minimum(FLOW_MAX_PU, LOADING_MAX * tree.rating_pu[rated])
    own, every = tree.slack_voltage_pu * tree.slack_voltage_pu - 1.0, np.ones(register.bus_count)
    for values, low, high, bits in (
        (flows[0], -carried, carried, POWER_BITS),
        (flows[1], -carried, carried, POWER_BITS),
        (drop, (own - REACH_PU) * every, (own + REACH_PU) * every, WIDE),
    ):
        flat = values.reshape(-1, 2)
        edges = [[rounded_steps(float(edge), bits) for edge in side] for side in (low, high)]
        times = register.interval_count
        least, most = (np.repeat(mpc.constant(side).data, times, axis=0) for side in edges)
        width = max(edges[1]) - min(edges[0])
        asked += [mpc.wrap(one, width) for one in (_subtract(flat, least), _subtract(most, flat))]
    return (yield from _beyond(mpc, register, asked))


def _beyond(mpc: Mpc, register: Register, slacks: list[Shares]) -> Steps[list[list[int]]]:
    """Open the (bus, interval) at which any slack is negative, for slacks of any size.

    The declared bounds are those of non-negative slacks.
    """
    if isinstance(mpc, Engine):
        alike = [(concatenate(some), 0) for _, some in groupby(slacks, lambda one: one.bound)]
        found = yield from signs_of_parts(mpc, alike)
        bits = np.concatenate((yield from mpc.open_signs(*found)))
    else:
        bits = np.array((yield from below_zero(mpc, [one.data for one in slacks])))
    places = np.flatnonzero(bits.reshape(len(slacks), -1).any(axis=0))
    times = register.interval_count
    return [[int(place // times), int(place % times)] for place in places]


def untried(places: list[list[int]]) -> dict[str, Any]:
    """Return the result for a plan whose power flow could not be run at these locations."""
    nothing = dict.fromkeys(("vm_min_pu", "vm_max_pu", "loading_max"))
    return {"low": [], "high": [], "over": [], "moving": len(places), **nothing, "untried": places}


def _shown(
    mpc: Mpc, register: Register, feeder: _Feeder, found: dict[str, Any], ends: tuple[Words, Words]
) -> Steps[dict[str, Any]]:
    """Open the coarsely rounded difference of the two models where limits are violated.

    The voltages stay secret, because those of neighbouring buses would reveal a site's demand.
    """
    result: dict[str, Any] = {"low": [], "high": [], "over": []}
    places = [(name, *place) for name in ("low", "high") for place in found[name]]
    buses = np.array([bus for _, bus, _ in places], dtype=np.int64)
    times = np.array([time for *_, time in places], dtype=np.int64)
    if places:
        missed = _each(_subtract, feeder.first_voltage[buses, times], feeder.voltage[buses, times])
        numbers = yield from _coarse(mpc, feeder, missed, POWER_BITS)
        for (name, bus, time), number in zip(places, numbers, strict=True):
            result[name].append([bus, time, number])
    if found["over"]:
        result["over"] = yield from _shown_branches(mpc, register, feeder, found["over"], ends)
    return result


def _coarse(mpc: Mpc, feeder: _Feeder, numbers: Words, bits: int) -> Steps[list[float]]:
    """Open numbers with ``bits`` fractional bits, rounded to :data:`SHOWN_BITS`."""
    if not len(numbers):
        return []
    (cut,) = yield from feeder.cut([numbers], bits - SHOWN_BITS, is_exact=True)
    opened = yield from mpc.open(mpc.wrap(np.ascontiguousarray(cut), 2**40))
    return [value / 2.0**SHOWN_BITS for value in opened]


def _shown_branches(
    mpc: Mpc,
    register: Register,
    feeder: _Feeder,
    over: list[list[int]],
    ends: tuple[Words, Words],
) -> Steps[list[list[float]]]:
    rated = register.limits.rated
    rows = np.searchsorted(rated, np.array([branch for branch, _ in over]))
    times = np.array([time for _, time in over], dtype=np.int64)
    share = encode_words(factors(1.0 / register.limits.tree.rating_pu[rated[rows]]))
    parts = [flow[rated[rows], times] for flow in (feeder.first_p, feeder.first_q)]
    scaled = [PRIME_FIELD.multiply(np.ascontiguousarray(part), share) for part in parts]
    own = yield from feeder.cut(scaled, FACTOR_BITS)
    squares = yield from feeder.products([(part, part) for part in own])
    linear = _add(*squares)
    missed = np.concatenate([_each(_subtract, end[rows, times], linear) for end in ends])
    numbers = yield from _coarse(mpc, feeder, missed, 2 * POWER_BITS)
    far, near = numbers[: len(over)], numbers[len(over) :]
    return [[*place, max(pair)] for place, *pair in zip(over, far, near, strict=True)]


def _limits(mpc: Mpc, register: Register, feeder: _Feeder, former: Words) -> Steps[dict[str, Any]]:
    """Compare voltages with their limits and with what they were a sweep ago."""
    network, times = register.voltage_limits, register.interval_count
    flat = feeder.wide_voltage.reshape(-1, 2)
    asked: list[Words] = []
    for limit, sign in zip(network, (1.0, -1.0), strict=True):
        if limit is None:
            continue
        edges = (limit * limit - sign * TOLERANCE_PU).tolist()
        steps = [rounded_steps(edge, WIDE) for edge in edges]
        ceiling = np.repeat(mpc.constant(steps).data, times, axis=0)
        asked.append(_subtract(flat, ceiling) if sign > 0 else _subtract(ceiling, flat))
    step = _subtract(feeder.voltage.reshape(-1, 2), former.reshape(-1, 2))
    settled = mpc.constant([rounded_steps(SETTLED_PU, POWER_BITS)]).data
    allowed = np.repeat(settled, len(step), axis=0)
    asked += [_add(allowed, step), _subtract(allowed, step)]
    bits = np.array((yield from below_zero(mpc, asked))).reshape(len(asked), len(flat))
    rows = list(bits)
    result: dict[str, Any] = {"low": [], "high": []}
    for name, limit in zip(("low", "high"), network, strict=True):
        if limit is not None:
            places = np.flatnonzero(rows.pop(0))
            result[name] = [[int(place // times), int(place % times)] for place in places]
    result["moving"] = int(sum(int(row.sum()) for row in rows))
    return result


def _ratings(
    mpc: Mpc, register: Register, feeder: _Feeder, masks: Sequence[Masks] | Sequence[None]
) -> Steps[tuple[dict[str, Any], tuple[Words, Words], Words]]:
    """Compare both ends' apparent power with the ratings; return it, and the largest, as well."""
    rated = register.limits.rated
    if not len(rated):
        return {"over": []}, (feeder.current, feeder.current), PRIME_FIELD.zeros(0)
    far, near = yield from feeder.ends()
    whole = np.concatenate([far.reshape(-1, 2), near.reshape(-1, 2)])
    steps = rounded_steps(1.0 + TOLERANCE_PU, 2 * POWER_BITS)
    ceiling = np.repeat(mpc.constant([steps]).data, len(whole), axis=0)
    bits, most = yield from together(
        below_zero(mpc, [_subtract(ceiling, whole)]),
        maxima(mpc, mpc.wrap(whole, LOADED_MAX), masks=masks),
    )
    half, times = len(whole) // 2, register.interval_count
    places = sorted({place % half for place, bit in enumerate(bits) if bit})
    over = [[int(rated[place // times]), place % times] for place in places]
    return {"over": over}, (far, near), most.data
