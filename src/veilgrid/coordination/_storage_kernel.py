"""The exact subproblem solution of a site with at most one store, by dynamic programming.

What a unit of energy is worth in a store stays the same from interval to interval until the store
is full or empty. So the energy stored by the end of an interval is a non-decreasing, piecewise
linear function of that worth: the sum of what each interval adds at it, cut at the bounds. One pass
builds these functions; the way back reads the worths off them, and with them the answer. There is
neither an iteration nor a tolerance in it.
"""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.network import Floats
from veilgrid.kernels import Kernel

ROUNDING = 1e-12
"""Per-unit; a bound that is missed by less was missed by rounding."""

WORTH, POWER, ENERGY, VALUE = 0, 1, 2, 3
"""Columns of a point: of energy in the store, net charging, energy that it adds, of power."""


class Stores(NamedTuple):
    """Sites with at most one store each, arrays (site, interval) or (site, producer, interval).

    Powers and energies are per-unit, costs in currency. Energies are counted as if there were
    neither losses nor inflows.

    Attributes
    ----------
    load, low, high
        Net demand without devices, and its bounds.
    taken, given
        What a unit of net demand above and below zero costs beside its price.
    least, most
        Of the store's net charging power, which is below zero where it discharges.
    up, down
        Energy that a unit of charging adds, and that one of discharging takes.
    charge_linear, charge_quadratic, discharge_linear, discharge_quadratic
    floor, ceiling
        Of the stored energy at the end of each interval.
    produce_low, produce_high, produce_linear, produce_quadratic
        Of each variable that produces; quadratic costs are above zero.
    """

    load: Floats
    low: Floats
    high: Floats
    taken: Floats
    given: Floats
    least: Floats
    most: Floats
    up: Floats
    down: Floats
    charge_linear: Floats
    charge_quadratic: Floats
    discharge_linear: Floats
    discharge_quadratic: Floats
    floor: Floats
    ceiling: Floats
    produce_low: Floats
    produce_high: Floats
    produce_linear: Floats
    produce_quadratic: Floats


def _answer_stores(
    own: Stores, price: Floats, penalty: Floats, target: Floats
) -> tuple[Floats, Floats, NDArray[np.bool_]]:
    """Answer prices near targets, (site, interval); penalties are above zero.

    Returns
    -------
    (site, interval)
        Net charging power of the store, per-unit.
    (site, interval)
        What a unit of power is worth at the meter, currency.
    (site,)
        Whether there is an answer that keeps all bounds.
    """
    count, times = price.shape
    power, value = np.zeros((count, times)), np.zeros((count, times))
    is_found = np.ones(count) > 0
    ramps = np.empty((2 + own.produce_low.shape[1], 3))
    supply = np.empty((2 * len(ramps), 2))
    points, sizes = np.empty((times, 2 * len(supply) + 8, 4)), np.zeros(times, np.int64)
    line = np.empty((times * (points.shape[1] + 2) + 2, 2))
    merged, cuts = np.empty_like(line), np.empty((times, 2))
    for i in range(count):
        length, line[0, 0], line[0, 1] = 1, 0.0, 0.0
        for t in range(times):
            corners = _supply(own, i, t, price[i, t], penalty[i, t], target[i, t], ramps, supply)
            sizes[t] = _points(own, i, t, supply[:corners], points[t])
            if not sizes[t]:
                is_found[i] = False
                break
            length = _sum(line[:length], points[t, : sizes[t]], merged)
            length = _cut(merged[:length], own.floor[i, t], own.ceiling[i, t], line, cuts[t])
            if not length:
                is_found[i] = False
                break
        if not is_found[i]:
            continue
        worth = 0.0
        for t in range(times - 1, -1, -1):
            worth = min(max(worth, cuts[t, 0]), cuts[t, 1])
            power[i, t], value[i, t] = _read(points[t, : sizes[t]], worth)
    return power, value, is_found


def _supply(
    own: Stores,
    i: int,
    t: int,
    price: float,
    penalty: float,
    target: float,
    ramps: Floats,
    supply: Floats,
) -> int:
    """Write what meter and producers leave for the store, (worth of power, power) by corner.

    Each ramp adds power from a first worth on, by ``1 / slope`` a unit, up to its width.
    """
    low, high, used = own.low[i, t], own.high[i, t], 0
    base = low - own.load[i, t]
    level = price - penalty * target
    if low < 0.0 or high <= 0.0:
        start = level - own.given[i, t] + penalty * low
        ramps[used, 0], ramps[used, 1], ramps[used, 2] = start, penalty, min(high, 0.0) - low
        used += 1
    if high > 0.0:
        begin = max(low, 0.0)
        start = level + own.taken[i, t] + penalty * begin
        ramps[used, 0], ramps[used, 1], ramps[used, 2] = start, penalty, high - begin
        used += 1
    for j in range(own.produce_low.shape[1]):
        least, slope = own.produce_low[i, j, t], own.produce_quadratic[i, j, t]
        base += least
        if own.produce_high[i, j, t] > least:
            ramps[used, 0] = own.produce_linear[i, j, t] + slope * least
            ramps[used, 1], ramps[used, 2] = slope, own.produce_high[i, j, t] - least
            used += 1
    for k in range(used):
        for end in range(2):  # Insert both ends of the ramp in order.
            worth, place = ramps[k, 0] + end * ramps[k, 1] * ramps[k, 2], 2 * k + end
            while place and supply[place - 1, 0] > worth:
                supply[place, 0] = supply[place - 1, 0]
                place -= 1
            supply[place, 0] = worth
    for k in range(2 * used):
        total = base
        for j in range(used):
            total += min(max((supply[k, 0] - ramps[j, 0]) / ramps[j, 1], 0.0), ramps[j, 2])
        supply[k, 1] = total
    return 2 * used


def _points(own: Stores, i: int, t: int, supply: Floats, points: Floats) -> int:
    """Write what an interval stores, by the worth of energy; return how many points, 0 = nothing.

    Between the points, powers and worths are linear.
    """
    least, most, size = own.least[i, t], own.most[i, t], 0
    if supply[0, 1] > most + ROUNDING or supply[-1, 1] < least - ROUNDING:
        return 0
    if least == most:
        place = 0
        while place < len(supply) - 1 and supply[place, 1] < most:
            place += 1
        value = _between(supply, place, most)
        factor = own.up[i, t] if most > 0.0 else own.down[i, t]
        points[0, WORTH], points[0, POWER] = 0.0, most
        points[0, ENERGY], points[0, VALUE] = factor * most, value
        return 1
    for k in range(len(supply)):
        if k:
            for power in (least, 0.0, most):
                if supply[k - 1, 1] < power < supply[k, 1] and least <= power <= most:
                    size = _add(own, i, t, power, _between(supply, k, power), points, size)
        if least - ROUNDING <= supply[k, 1] <= most + ROUNDING:
            power = min(max(supply[k, 1], least), most)
            size = _add(own, i, t, power, supply[k, 0], points, size)
    return size


def _between(supply: Floats, k: int, power: float) -> float:
    """Return the worth of power at which the corners before and at k leave it."""
    if k == 0 or supply[k, 1] == supply[k - 1, 1]:
        return float(supply[k, 0])
    part = (power - supply[k - 1, 1]) / (supply[k, 1] - supply[k - 1, 1])
    return float(supply[k - 1, 0] + min(part, 1.0) * (supply[k, 0] - supply[k - 1, 0]))


def _add(own: Stores, i: int, t: int, power: float, value: float, points: Floats, size: int) -> int:
    """Add the point where power is worth ``value``; two where the store changes its direction."""
    for is_charging in (False, True):
        if (power < 0.0 and is_charging) or (power > 0.0 and not is_charging):
            continue
        if is_charging:
            if own.most[i, t] <= 0.0:
                continue
            cost = own.charge_linear[i, t] + own.charge_quadratic[i, t] * power
            factor = own.up[i, t]
        else:
            if own.least[i, t] >= 0.0:
                continue
            cost = own.discharge_quadratic[i, t] * power - own.discharge_linear[i, t]
            factor = own.down[i, t]
        worth = (value + cost) / factor
        # Where power is worth so little that charging and discharging at once would pay, the
        # charging branch begins below the end of the discharging branch. The latter gives way:
        # the caller rejects every answer on it, whereas the charging branch has to stay exact.
        for earlier in range(size):
            points[earlier, WORTH] = min(points[earlier, WORTH], worth)
        points[size, WORTH], points[size, POWER] = worth, power
        points[size, ENERGY], points[size, VALUE] = factor * power, value
        size += 1
    return size


def _sum(line: Floats, points: Floats, merged: Floats) -> int:
    """Add two functions of the worth of energy, constant beyond their ends."""
    i = j = size = 0
    while i < len(line) or j < len(points):
        if j == len(points) or (i < len(line) and line[i, 0] <= points[j, WORTH]):
            worth, total = line[i, 0], line[i, 1]
            if j == 0 or j == len(points):
                total += points[max(j - 1, 0), ENERGY]
            else:
                part = (worth - points[j - 1, WORTH]) / (points[j, WORTH] - points[j - 1, WORTH])
                step = points[j, ENERGY] - points[j - 1, ENERGY]
                total += points[j - 1, ENERGY] + part * step
            i += 1
        else:
            worth, total = points[j, WORTH], points[j, ENERGY]
            if i == 0 or i == len(line):
                total += line[max(i - 1, 0), 1]
            else:
                part = (worth - line[i - 1, 0]) / (line[i, 0] - line[i - 1, 0])
                total += line[i - 1, 1] + part * (line[i, 1] - line[i - 1, 1])
            j += 1
        merged[size, 0], merged[size, 1] = worth, total
        size += 1
    return size


def _cut(merged: Floats, floor: float, ceiling: float, line: Floats, cuts: Floats) -> int:
    """Cut a function at the bounds of energy, and note the worths where that begins.

    Returns the number of points left, 0 where the bounds are out of reach.
    """
    last = len(merged) - 1
    if merged[last, 1] < floor - ROUNDING or merged[0, 1] > ceiling + ROUNDING:
        return 0
    floor, ceiling = min(floor, merged[last, 1]), max(ceiling, merged[0, 1])
    cuts[0], cuts[1], size = -np.inf, np.inf, 0
    for k in range(last + 1):
        energy = merged[k, 1]
        if k:
            worth, before = merged[k - 1, 0], merged[k - 1, 1]
            rise = merged[k, 0] - worth
            if before < floor <= energy:
                cuts[0] = worth + (floor - before) / (energy - before) * rise
                line[size, 0], line[size, 1] = cuts[0], floor
                size += 1
            if before <= ceiling < energy:
                cuts[1] = worth + (ceiling - before) / (energy - before) * rise
                line[size, 0], line[size, 1] = cuts[1], ceiling
                size += 1
        if floor <= energy <= ceiling:
            line[size, 0], line[size, 1] = merged[k, 0], energy
            size += 1
    return size


def _read(points: Floats, worth: float) -> tuple[float, float]:
    """Return net charging power and the worth of power, where energy has this worth."""
    k = 0
    while k < len(points) and points[k, WORTH] < worth:
        k += 1
    if k == 0 or k == len(points):
        k = max(k - 1, 0)
        return float(points[k, POWER]), float(points[k, VALUE])
    part = (worth - points[k - 1, WORTH]) / (points[k, WORTH] - points[k - 1, WORTH])
    power = points[k - 1, POWER] + part * (points[k, POWER] - points[k - 1, POWER])
    value = points[k - 1, VALUE] + part * (points[k, VALUE] - points[k - 1, VALUE])
    return float(power), float(value)


answer_stores = Kernel(
    _answer_stores,
    # The work grows with the square of the intervals; this admits four sites over 24 of them.
    is_small=lambda _, price, *__: price.size * price.shape[1] <= 2400,
    interpreted_calls=80,
    helpers=(_supply, _points, _between, _add, _sum, _cut, _read),
    helper_options={"_nrt": False},  # They create no arrays, and counting references is slow.
    nogil=True,
)
