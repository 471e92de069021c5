"""The exact subproblem solution of a site with at most one storage device.

The method is dynamic programming. The marginal value of stored energy is constant from interval to
interval until the storage is full or empty. The energy stored at the end of an interval is
therefore a non-decreasing, piecewise linear function of that marginal value: the sum of the
contributions of all intervals so far, clipped to the energy bounds. A forward pass builds these
functions, and a backward pass recovers the marginal values and the solution. No iteration or
convergence tolerance is involved.
"""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.network import Floats
from veilgrid.kernels import Kernel

ROUNDING = 1e-12
"""Bound violations below this value, in per-unit, are treated as rounding errors."""

ENERGY_VALUE, POWER, ENERGY, POWER_VALUE = 0, 1, 2, 3
"""Columns of a breakpoint: marginal value of stored energy, net charging power, energy added, and
marginal value of power.
"""


class Stores(NamedTuple):
    """The parameters of sites that have at most one storage device each.

    Arrays are (site, interval) or (site, generator, interval). Powers and energies are in per-unit
    and costs in currency. Energies are rescaled so that self-discharge and inflows drop out.

    Attributes
    ----------
    load, low, high
        The net demand without devices, and the bounds of the net demand.
    import_cost, export_cost
        The contract's cost per unit of import and of export, in addition to the price.
    power_min, power_max
        The bounds of the net charging power, which is negative when discharging.
    charge_gain, discharge_loss
        The energy added per unit of charging power, and removed per unit of discharging power.
    charge_linear, charge_quadratic, discharge_linear, discharge_quadratic
        The cost coefficients of charging and of discharging.
    floor, ceiling
        The bounds of the stored energy at the end of each interval.
    produce_low, produce_high, produce_linear, produce_quadratic
        The bounds and costs of each generation variable. Quadratic costs are positive.
    """

    load: Floats
    low: Floats
    high: Floats
    import_cost: Floats
    export_cost: Floats
    power_min: Floats
    power_max: Floats
    charge_gain: Floats
    discharge_loss: Floats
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


def _solve_storage(
    stores: Stores, price: Floats, penalty: Floats, target: Floats
) -> tuple[Floats, Floats, NDArray[np.bool_]]:
    """Solve the proximal subproblems. Arguments are (site, interval), and penalties are positive.

    Returns
    -------
    (site, interval)
        The net charging power in per-unit.
    (site, interval)
        The marginal value of power at the meter, in currency.
    (site,)
        True where the site's subproblem is feasible.
    """
    site_count, interval_count = price.shape
    power, power_value = (
        np.zeros((site_count, interval_count)),
        np.zeros((site_count, interval_count)),
    )
    is_feasible = np.ones(site_count) > 0
    ramps = np.empty((2 + stores.produce_low.shape[1], 3))
    supply = np.empty((2 * len(ramps), 2))
    breakpoints, breakpoint_counts = (
        np.empty((interval_count, 2 * len(supply) + 8, 4)),
        np.zeros(interval_count, np.int64),
    )
    stored_energy = np.empty((interval_count * (breakpoints.shape[1] + 2) + 2, 2))
    merged, clip_values = np.empty_like(stored_energy), np.empty((interval_count, 2))
    for i in range(site_count):
        length, stored_energy[0, 0], stored_energy[0, 1] = 1, 0.0, 0.0
        for t in range(interval_count):
            corner_count = _supply_curve(
                stores, i, t, price[i, t], penalty[i, t], target[i, t], ramps, supply
            )
            breakpoint_counts[t] = _breakpoints(stores, i, t, supply[:corner_count], breakpoints[t])
            if not breakpoint_counts[t]:
                is_feasible[i] = False
                break
            length = _add_functions(
                stored_energy[:length], breakpoints[t, : breakpoint_counts[t]], merged
            )
            length = _clip_function(
                merged[:length],
                stores.floor[i, t],
                stores.ceiling[i, t],
                stored_energy,
                clip_values[t],
            )
            if not length:
                is_feasible[i] = False
                break
        if not is_feasible[i]:
            continue
        energy_value = 0.0
        for t in range(interval_count - 1, -1, -1):
            energy_value = min(max(energy_value, clip_values[t, 0]), clip_values[t, 1])
            power[i, t], power_value[i, t] = _evaluate(
                breakpoints[t, : breakpoint_counts[t]], energy_value
            )
    return power, power_value, is_feasible


def _supply_curve(
    stores: Stores,
    i: int,
    t: int,
    price: float,
    penalty: float,
    target: float,
    ramps: Floats,
    supply: Floats,
) -> int:
    """Write the supply curve that the grid connection and the generators present to the storage.

    Each corner is (marginal value of power, power). A ramp adds power from its starting value on,
    at ``1 / slope`` per unit of value, up to its width. Returns the number of corners.
    """
    low, high, ramp_count = stores.low[i, t], stores.high[i, t], 0
    supply_min = low - stores.load[i, t]
    effective_price = price - penalty * target
    if low < 0.0 or high <= 0.0:
        start = effective_price - stores.export_cost[i, t] + penalty * low
        ramps[ramp_count, 0], ramps[ramp_count, 1], ramps[ramp_count, 2] = (
            start,
            penalty,
            min(high, 0.0) - low,
        )
        ramp_count += 1
    if high > 0.0:
        import_min = max(low, 0.0)
        start = effective_price + stores.import_cost[i, t] + penalty * import_min
        ramps[ramp_count, 0], ramps[ramp_count, 1], ramps[ramp_count, 2] = (
            start,
            penalty,
            high - import_min,
        )
        ramp_count += 1
    for j in range(stores.produce_low.shape[1]):
        power_min, slope = stores.produce_low[i, j, t], stores.produce_quadratic[i, j, t]
        supply_min += power_min
        if stores.produce_high[i, j, t] > power_min:
            ramps[ramp_count, 0] = stores.produce_linear[i, j, t] + slope * power_min
            ramps[ramp_count, 1], ramps[ramp_count, 2] = (
                slope,
                stores.produce_high[i, j, t] - power_min,
            )
            ramp_count += 1
    for k in range(ramp_count):
        for end in range(2):  # Insert both ends of the ramp in order.
            power_value, index = ramps[k, 0] + end * ramps[k, 1] * ramps[k, 2], 2 * k + end
            while index and supply[index - 1, 0] > power_value:
                supply[index, 0] = supply[index - 1, 0]
                index -= 1
            supply[index, 0] = power_value
    for k in range(2 * ramp_count):
        total = supply_min
        for j in range(ramp_count):
            total += min(max((supply[k, 0] - ramps[j, 0]) / ramps[j, 1], 0.0), ramps[j, 2])
        supply[k, 1] = total
    return 2 * ramp_count


def _breakpoints(stores: Stores, i: int, t: int, supply: Floats, points: Floats) -> int:
    """Write the breakpoints of an interval's stored energy as a function of its marginal value.

    Powers and values are linear between breakpoints. Returns their number, or 0 if the interval is
    infeasible.
    """
    power_min, power_max, size = stores.power_min[i, t], stores.power_max[i, t], 0
    if supply[0, 1] > power_max + ROUNDING or supply[-1, 1] < power_min - ROUNDING:
        return 0
    if power_min == power_max:
        index = 0
        while index < len(supply) - 1 and supply[index, 1] < power_max:
            index += 1
        value = _interpolate_value(supply, index, power_max)
        factor = stores.charge_gain[i, t] if power_max > 0.0 else stores.discharge_loss[i, t]
        points[0, ENERGY_VALUE], points[0, POWER] = 0.0, power_max
        points[0, ENERGY], points[0, POWER_VALUE] = factor * power_max, value
        return 1
    for k in range(len(supply)):
        if k:
            for power in (power_min, 0.0, power_max):
                if supply[k - 1, 1] < power < supply[k, 1] and power_min <= power <= power_max:
                    size = _append_breakpoint(
                        stores, i, t, power, _interpolate_value(supply, k, power), points, size
                    )
        if power_min - ROUNDING <= supply[k, 1] <= power_max + ROUNDING:
            power = min(max(supply[k, 1], power_min), power_max)
            size = _append_breakpoint(stores, i, t, power, supply[k, 0], points, size)
    return size


def _interpolate_value(supply: Floats, k: int, power: float) -> float:
    """Interpolate the marginal value of ``power`` between the corners ``k - 1`` and ``k``."""
    if k == 0 or supply[k, 1] == supply[k - 1, 1]:
        return float(supply[k, 0])
    fraction = (power - supply[k - 1, 1]) / (supply[k, 1] - supply[k - 1, 1])
    return float(supply[k - 1, 0] + min(fraction, 1.0) * (supply[k, 0] - supply[k - 1, 0]))


def _append_breakpoint(
    stores: Stores, i: int, t: int, power: float, value: float, points: Floats, size: int
) -> int:
    """Append the breakpoint at ``power``, or two where the storage changes direction."""
    for is_charging in (False, True):
        if (power < 0.0 and is_charging) or (power > 0.0 and not is_charging):
            continue
        if is_charging:
            if stores.power_max[i, t] <= 0.0:
                continue
            cost = stores.charge_linear[i, t] + stores.charge_quadratic[i, t] * power
            factor = stores.charge_gain[i, t]
        else:
            if stores.power_min[i, t] >= 0.0:
                continue
            cost = stores.discharge_quadratic[i, t] * power - stores.discharge_linear[i, t]
            factor = stores.discharge_loss[i, t]
        energy_value = (value + cost) / factor
        # If the value of power is so low that simultaneous charging and discharging would pay, the
        # charging branch begins below the end of the discharging branch. The discharging branch is
        # then lowered, because the caller rejects every solution on it, whereas the charging branch
        # has to stay exact.
        for earlier in range(size):
            points[earlier, ENERGY_VALUE] = min(points[earlier, ENERGY_VALUE], energy_value)
        points[size, ENERGY_VALUE], points[size, POWER] = energy_value, power
        points[size, ENERGY], points[size, POWER_VALUE] = factor * power, value
        size += 1
    return size


def _add_functions(line: Floats, points: Floats, merged: Floats) -> int:
    """Add two piecewise linear functions that are constant beyond their end points."""
    i = j = size = 0
    while i < len(line) or j < len(points):
        if j == len(points) or (i < len(line) and line[i, 0] <= points[j, ENERGY_VALUE]):
            energy_value, total = line[i, 0], line[i, 1]
            if j == 0 or j == len(points):
                total += points[max(j - 1, 0), ENERGY]
            else:
                fraction = (energy_value - points[j - 1, ENERGY_VALUE]) / (
                    points[j, ENERGY_VALUE] - points[j - 1, ENERGY_VALUE]
                )
                step = points[j, ENERGY] - points[j - 1, ENERGY]
                total += points[j - 1, ENERGY] + fraction * step
            i += 1
        else:
            energy_value, total = points[j, ENERGY_VALUE], points[j, ENERGY]
            if i == 0 or i == len(line):
                total += line[max(i - 1, 0), 1]
            else:
                fraction = (energy_value - line[i - 1, 0]) / (line[i, 0] - line[i - 1, 0])
                total += line[i - 1, 1] + fraction * (line[i, 1] - line[i - 1, 1])
            j += 1
        merged[size, 0], merged[size, 1] = energy_value, total
        size += 1
    return size


def _clip_function(merged: Floats, floor: float, ceiling: float, line: Floats, cuts: Floats) -> int:
    """Clip a function to the energy bounds, and record the marginal values where clipping begins.

    Returns the number of remaining breakpoints, or 0 if the bounds cannot be reached.
    """
    last = len(merged) - 1
    if merged[last, 1] < floor - ROUNDING or merged[0, 1] > ceiling + ROUNDING:
        return 0
    floor, ceiling = min(floor, merged[last, 1]), max(ceiling, merged[0, 1])
    cuts[0], cuts[1], size = -np.inf, np.inf, 0
    for k in range(last + 1):
        energy = merged[k, 1]
        if k:
            energy_value, previous_energy = merged[k - 1, 0], merged[k - 1, 1]
            value_step = merged[k, 0] - energy_value
            if previous_energy < floor <= energy:
                cuts[0] = (
                    energy_value
                    + (floor - previous_energy) / (energy - previous_energy) * value_step
                )
                line[size, 0], line[size, 1] = cuts[0], floor
                size += 1
            if previous_energy <= ceiling < energy:
                cuts[1] = (
                    energy_value
                    + (ceiling - previous_energy) / (energy - previous_energy) * value_step
                )
                line[size, 0], line[size, 1] = cuts[1], ceiling
                size += 1
        if floor <= energy <= ceiling:
            line[size, 0], line[size, 1] = merged[k, 0], energy
            size += 1
    return size


def _evaluate(points: Floats, energy_value: float) -> tuple[float, float]:
    """Return the net charging power and the value of power at a marginal value of energy."""
    k = 0
    while k < len(points) and points[k, ENERGY_VALUE] < energy_value:
        k += 1
    if k == 0 or k == len(points):
        k = max(k - 1, 0)
        return float(points[k, POWER]), float(points[k, POWER_VALUE])
    fraction = (energy_value - points[k - 1, ENERGY_VALUE]) / (
        points[k, ENERGY_VALUE] - points[k - 1, ENERGY_VALUE]
    )
    power = points[k - 1, POWER] + fraction * (points[k, POWER] - points[k - 1, POWER])
    value = points[k - 1, POWER_VALUE] + fraction * (
        points[k, POWER_VALUE] - points[k - 1, POWER_VALUE]
    )
    return float(power), float(value)


solve_storage = Kernel(
    _solve_storage,
    # The work grows with the square of the intervals; this admits four sites over 24 of them.
    is_small=lambda _, price, *__: price.size * price.shape[1] <= 2400,
    interpreted_calls=80,
    helpers=(
        _supply_curve,
        _breakpoints,
        _interpolate_value,
        _append_breakpoint,
        _add_functions,
        _clip_function,
        _evaluate,
    ),
    helper_options={"_nrt": False},  # They create no arrays, and counting references is slow.
    nogil=True,
)


def compile_storage_kernel() -> None:
    """Compile the kernel now, so that compiling does not count against a protocol's timeout."""
    by_interval, by_generator = np.zeros((0, 1)), np.zeros((0, 1, 1))
    stores = Stores(
        *(by_generator if name.startswith("produce") else by_interval for name in Stores._fields)
    )
    solve_storage.compiled(stores, by_interval, by_interval, by_interval)
