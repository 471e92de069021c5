"""The network step of exchange ADMM on shares, solved by an active-set method [sealed 3].

For each interval the step is a small box-constrained dual problem, as in
:mod:`veilgrid.coordination.network_step`. The substation's price lies between the tariffs, and the
shadow price of each network constraint (row) between zero and a ceiling. For a fixed active set,
the solution is a public matrix times the shared states. Secure comparisons find the variables that
leave their bounds and the violated constraints, and only these bits are opened. They reveal which
limits bind and whether the substation imports or exports, but never a value.
"""

from collections.abc import Collection
from dataclasses import replace
from itertools import compress
from typing import Final

import numpy as np

from veilgrid.coordination.public.public_parameters import (
    EXCESS_TOLERANCE,
    FACTOR_BITS,
    POWER_BITS,
    Register,
)
from veilgrid.mpc import Engine, Mpc, Shares, Steps, concatenate
from veilgrid.mpc.boolean import SignBits
from veilgrid.mpc.field.fields import PRIME_FIELD, Words
from veilgrid.mpc.rounds import together
from veilgrid.sealed.iteration.active_set import AT_HIGH, ActiveSet, Key, changed, changes
from veilgrid.sealed.iteration.active_set_check import EVERYTHING, Checks, Flagged, Looks, Slacks
from veilgrid.sealed.iteration.dual import COMPARED_BOUND, Duals, StepResult, public_of
from veilgrid.sealed.iteration.range_check import far_beyond

PASSES_MAX: Final = 60
PASSES_AT_ONCE: Final = 12
"""After this many passes, only one variable per interval changes status at a time."""

STOCKED_PASSES: Final = 24
"""Number of passes whose comparisons are preprocessed in one batch [sealed 3.5]."""

DROPPED_BITS: Final = 24
"""Low bits ignored in the sign of a number at scale 2**62; far below the rows' tolerance."""

LOOKED_BOUND: Final = 2**72 - 2**50
"""Bound (1,024 per-unit) of slacks outside the working set in a step; plans use all bits."""

LOOKED_DROPPED: Final = 38
"""Low bits of those slacks that a step ignores; the check of the answers finds what it misses."""

UNMET_BITS: Final = 10
"""Fractional bits of the per-unit violations that are revealed on an infeasible day."""


def network_step(
    mpc: Mpc,
    register: Register,
    state_p: Shares,
    state_q: Shares,
    active: ActiveSet,
    *,
    looks: Looks = EVERYTHING,
    fresh: Collection[int] | None = None,
    former: StepResult | None = None,
) -> Steps[StepResult]:
    """Project the shared states onto the network's feasible set.

    Parameters
    ----------
    mpc
        The engine.
    register
        The public parameters.
    state_p, state_q : (bus * interval,), scale 2**32 per-unit
        The states by bus. The state of an inflexible bus is its net demand.
    active
        The initial active set, which is not modified.
    looks
        The kinds of constraints outside the working set that are checked too.
    fresh
        Intervals whose active set changed recently, or ``None``. There, and where this step changes
        it, prices are quantised more coarsely.
    former
        The previous step, from whose prices the coarse quantisation is counted.

    Returns
    -------
    StepResult
        If the active set has not settled after :data:`PASSES_MAX` passes, the prices are within
        their bounds but are not the exact solution for the states.
    """
    work = Duals(mpc, register, state_p, state_q)
    slacks = Slacks(work)

    def coarse(found: ActiveSet) -> Collection[int]:
        return () if fresh is None else {*fresh, *changes(active, found)}

    current = active.copy()
    tried: set[Key] = set()
    sound: dict[int, tuple[int, dict[int, int]]] = {}
    todo = list(range(register.interval_count))
    for count in range(1, PASSES_MAX + 1):
        if count > 1:
            # Those of the first set were compared when the task began.
            yield from mpc.same(public_of(register, current))
        rough = work.rough(current)
        if former is not None:  # A day that needs a second step needs many.
            yield from mpc.stock_up(_compared(current, len(rough)), STOCKED_PASSES)
        _, (flagged, is_possible), exact = yield from together(
            mpc.agree(),
            _wrong(mpc, work, slacks, work.near(current, count, rough), rough, todo, looks),
            work.exact(current, count, rough, coarse(current), former),
        )
        result: StepResult = exact
        if not flagged:
            return replace(result, is_possible=is_possible)
        todo = sorted({interval for _, interval, *_ in flagged})
        exceeded = _worth_adding(flagged)
        worst = yield from _worst(mpc, exceeded)
        moves = [(kind, interval, number) for kind, interval, number, _ in flagged if kind != "row"]
        moves += [("row", interval, number) for interval, number in worst]
        rows = [(kind, interval, number) for kind, interval, number, _ in flagged if kind == "row"]
        is_single = count > PASSES_AT_ONCE
        current = changed(register, current, moves, rows, tried, is_single=is_single)
        _remember(sound, result.active, todo, flagged)
    # These prices are dual feasible, so their bounds are valid; the targets violate some rows.
    for interval in todo:
        current.price[interval], current.rows[interval] = sound.get(interval, (AT_HIGH, {}))
    yield from mpc.same(public_of(register, current))
    return (yield from work.exact(current, PASSES_MAX + 1, work.rough(current), coarse(current)))


def _compared(active: ActiveSet, free_count: int) -> int:
    """Estimate the number of comparisons in a pass that checks only the working set."""
    entries = sum(1 + len(rows) for rows in active.rows)
    return entries + 7 * free_count + 4 * 64


def _wrong(
    mpc: Mpc,
    work: Duals,
    slacks: Slacks,
    rounding: Steps[StepResult],
    rough: Words,
    todo: list[int],
    looks: Looks,
) -> Steps[tuple[list[Flagged], bool]]:
    """Open the violations under an active set, and whether its prices are within range."""
    near = yield from rounding
    own, others = slacks.in_play(near, todo, rough), slacks.not_in_play(near, todo, looks)
    signs = yield from together(
        far_beyond(mpc, work, rough),
        _signs(mpc, own, COMPARED_BOUND, DROPPED_BITS),
        _signs(mpc, others, LOOKED_BOUND, LOOKED_DROPPED),
    )
    beyond, wrong, exceeding = yield from mpc.open_signs(*signs)
    flagged = own.chosen(wrong) + others.chosen(exceeding)
    return (yield from _looked_into(mpc, slacks, near, flagged)), not any(beyond)


def _signs(mpc: Mpc, checks: Checks, bound: int, dropped: int) -> Steps[SignBits]:
    if not checks.values:
        return SignBits.public([])
    return (yield from mpc.signs(mpc.wrap(np.concatenate(checks.values), bound), dropped))


def _looked_into(
    mpc: Mpc, slacks: Slacks, result: StepResult, flagged: list[Flagged]
) -> Steps[list[Flagged]]:
    """Replace each branch that failed the screening by the violated sides of its polygon."""
    screened = {(interval, bus) for kind, interval, bus, _ in flagged if kind == "screen"}
    if not screened:
        return flagged
    sides = slacks.side_checks(result, sorted(screened))
    bits = yield from below_zero(mpc, sides.values, DROPPED_BITS)
    return [one for one in flagged if one[0] != "screen"] + sides.chosen(bits)


def _remember(
    sound: dict[int, tuple[int, dict[int, int]]],
    active: ActiveSet,
    todo: list[int],
    flagged: list[Flagged],
) -> None:
    """Remember the active sets of intervals in which every variable is within its bounds."""
    unsettled = {interval for kind, interval, *_ in flagged if kind not in ("row", "free")}
    for interval in todo:
        if interval not in unsettled:
            sound[interval] = (active.price[interval], dict(active.rows[interval]))


def _worth_adding(flagged: list[Flagged]) -> dict[int, list[tuple[int, Words]]]:
    """Return the violated rows of intervals whose dual variables are all within their bounds."""
    unsettled = {interval for kind, interval, *_ in flagged if kind != "row"}
    out: dict[int, list[tuple[int, Words]]] = {}
    for kind, interval, number, value in flagged:
        if kind == "row" and interval not in unsettled:
            out.setdefault(interval, []).append((number, value))
    return out


def _worst(mpc: Mpc, exceeded: dict[int, list[tuple[int, Words]]]) -> Steps[list[tuple[int, int]]]:
    """Open the number of the most exceeded row of each interval, by a tournament on shares."""
    settled = [(t, rows[0][0]) for t, rows in exceeded.items() if len(rows) == 1]
    groups = {t: rows for t, rows in exceeded.items() if len(rows) > 1}
    if not groups:
        return settled
    size = 1 << (max(len(rows) for rows in groups.values()) - 1).bit_length()
    nothing = mpc.constant([0]).data
    values, numbers = [], []
    for rows in groups.values():
        values += [value for _, value in rows] + [nothing] * (size - len(rows))
        numbers += [number for number, _ in rows] + [rows[0][0]] * (size - len(rows))
    value = mpc.wrap(np.concatenate(values), COMPARED_BOUND)
    number = mpc.constant(numbers)
    while size > 1:
        first, second = value[0::2], value[1::2]
        gap = (second - first).claim(COMPARED_BOUND)
        is_second = yield from mpc.is_negative(gap)
        step = concatenate([gap, number[1::2] - number[0::2]])
        moved = yield from mpc.multiply(is_second.tile(2), step)
        half = len(first)
        value = (first + moved[:half]).claim(COMPARED_BOUND)
        number = (number[0::2] + moved[half:]).claim(number.bound)
        size //= 2
    opened = yield from mpc.open(number)
    return settled + list(zip(groups, opened, strict=True))


def excess_of(
    mpc: Engine,
    register: Register,
    demand_p: Shares,
    demand_q: Shares,
    places: list[tuple[int, int]],
) -> Steps[list[list[float]]]:
    """Open which of some rows (row, interval) the net demands violate, and by how much.

    The amounts are per-unit and rounded up to multiples of ``2**-UNMET_BITS``, because an exact
    amount would reveal a linear equation in the demands.
    """
    slacks, result = _unpriced(mpc, register, demand_p, demand_q, 0.0)
    left = slacks.slacks(result, places)
    chosen = np.flatnonzero((yield from below_zero(mpc, [left])))
    if not len(chosen):
        return []
    dropped = POWER_BITS + FACTOR_BITS - UNMET_BITS
    amounts = PRIME_FIELD.subtract(PRIME_FIELD.zeros(len(chosen)), left[chosen])
    wide = mpc.wrap(amounts, COMPARED_BOUND // 2) + (2**dropped - 1)
    steps = yield from mpc.truncate(wide.claim(COMPARED_BOUND), dropped)
    opened = yield from mpc.open(steps)
    return [
        [*places[place], amount / 2.0**UNMET_BITS]
        for place, amount in zip(chosen, opened, strict=True)
    ]


def below_zero(mpc: Mpc, values: list[Words], dropped: int = 0) -> Steps[list[int]]:
    """Open which shared numbers are negative, ignoring the ``dropped`` low bits."""
    if not values:
        return []
    whole = mpc.wrap(np.concatenate(values), COMPARED_BOUND)
    return (yield from mpc.open_negative(whole, dropped))


def limit_checks(
    mpc: Mpc,
    register: Register,
    demand_p: Shares,
    demand_q: Shares,
    tolerance: float,
    looks: Looks = EVERYTHING,
) -> Steps[list[tuple[int, int]]]:
    """Open which network rows (row, interval) net demands exceed by more than ``tolerance``."""
    if register.limits.are_absent:
        return []
    slacks, result = _unpriced(mpc, register, demand_p, demand_q, tolerance)
    checks = slacks.not_in_play(result, list(range(register.interval_count)), looks)
    wrong = yield from below_zero(mpc, checks.values, DROPPED_BITS)
    flagged = yield from _looked_into(mpc, slacks, result, checks.chosen(wrong))
    return [(number, interval) for _, interval, number, _ in flagged]


def exceeded_among(
    mpc: Mpc,
    register: Register,
    demand_p: Shares,
    demand_q: Shares,
    tolerance: float,
    places: list[tuple[int, int]],
) -> Steps[list[tuple[int, int]]]:
    """Like :func:`limit_checks`, but only for the given rows (row, interval)."""
    slacks, result = _unpriced(mpc, register, demand_p, demand_q, tolerance)
    wrong = yield from below_zero(mpc, [slacks.slacks(result, places)], DROPPED_BITS)
    return list(compress(places, wrong))


def _unpriced(
    mpc: Mpc, register: Register, demand_p: Shares, demand_q: Shares, tolerance: float
) -> tuple[Slacks, StepResult]:
    """Return the slacks of net demands against constraints that are relaxed by a tolerance."""
    nothing = ActiveSet([AT_HIGH] * register.interval_count, [{} for _ in register.buy])
    work = Duals(mpc, register.tightened(EXCESS_TOLERANCE - tolerance), demand_p, demand_q)
    return Slacks(work), work.unpriced(nothing)
