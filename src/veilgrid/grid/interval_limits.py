"""The powers that a site's devices can have in one interval, given their measured state.

A real-time controller calls :func:`feasible_powers` with the powers that it would like, applies the
result, and follows the devices with :func:`next_state`. The rules are those of the day-ahead plan
(docs/device-models.md). Powers are injections in MW: charging and consumption are negative.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from veilgrid.grid.contract import Contract
from veilgrid.grid.devices import (
    Battery,
    Device,
    ElectricVehicleCharger,
    FlexibleLoad,
    Generator,
    HeatPump,
    Photovoltaic,
    Wind,
)
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.site import phase_shares
from veilgrid.grid.site_rules import (
    behind_inverters,
    device_phases,
    phase_limits_mw,
    shared_chargers,
)
from veilgrid.grid.windows import Window

TOLERANCE_MW = 1e-12
PASS_COUNT = 3
"""How often all shared limits are applied, because meeting one can break another."""


class DeviceState(NamedTuple):
    """The state of a device at the start of an interval.

    Attributes
    ----------
    energy_mwh
        Stored in a battery or heat store; for a charger or a flexible load, the energy that it has
        taken in its present window.
    run_length
        For how many intervals the device has been running without a pause.
    """

    energy_mwh: float = 0.0
    run_length: int = 0


class PowerRange(NamedTuple):
    """Injections between ``low`` and ``high`` that are zero or at least ``least`` in size, MW."""

    low: float
    high: float
    least: float = 0.0

    def nearest(self, power: float, *, is_rounded_down: bool = False) -> float:
        """Return the nearest feasible power; ``is_rounded_down`` prefers off to the least power."""
        power = min(max(power, self.low), self.high)
        if not 0.0 < abs(power) < self.least - TOLERANCE_MW:
            return power
        is_off = is_rounded_down or abs(power) < 0.5 * self.least
        if is_off and self.low <= 0.0 <= self.high:
            return 0.0
        running = math.copysign(self.least, power)
        return running if self.low - TOLERANCE_MW <= running <= self.high + TOLERANCE_MW else 0.0


class SharedLimit(NamedTuple):
    """``low <= sum of weight * injection <= high`` over some devices, by name, MW."""

    weights: Mapping[str, float]
    low: float
    high: float


def initial_state(device: Device, horizon: Horizon) -> DeviceState:
    """Return the state of a device at the start of the horizon."""
    if isinstance(device, Battery):
        return DeviceState(device.energies(device.windows(horizon)[0])[0])
    return DeviceState(device.energy_initial_mwh if isinstance(device, HeatPump) else 0.0)


def next_state(
    device: Device, horizon: Horizon, interval: int, state: DeviceState, power_mw: float
) -> DeviceState:
    """Return the state after an interval with an injection; a new window resets it."""
    hours, energy = horizon.hours, state.energy_mwh
    if isinstance(device, Battery | ElectricVehicleCharger | FlexibleLoad):
        following = _window_at(device.windows(horizon), interval + 1)
        if following is not None and following.start == interval + 1:
            arrival = device.energies(following)[0] if isinstance(device, Battery) else 0.0
            return DeviceState(arrival)
        if _window_at(device.windows(horizon), interval) is None:
            return state
    if isinstance(device, Battery):
        rate = device.charge_efficiency if power_mw < 0.0 else 1.0 / device.discharge_efficiency
        energy = (1.0 - device.loss_per_hour * hours) * energy - rate * power_mw * hours
    elif isinstance(device, HeatPump):
        heat = -power_mw * device.cops(horizon)[interval] - device.heat_mw[interval]
        energy = max((1.0 - device.loss_per_hour * hours) * energy + heat * hours, 0.0)
    elif isinstance(device, ElectricVehicleCharger | FlexibleLoad):
        energy -= power_mw * hours * getattr(device, "charge_efficiency", 1.0)
    return DeviceState(float(energy), state.run_length + 1 if abs(power_mw) > TOLERANCE_MW else 0)


def power_range(device: Device, horizon: Horizon, interval: int, state: DeviceState) -> PowerRange:
    """Return the injections that a device can have by itself in an interval.

    The range keeps the energy that a car or a load needs by the end of its window within reach.
    The final energy of a stationary battery or a heat store is left to the plan.
    """
    if isinstance(device, Photovoltaic | Wind):
        rating = math.inf if device.s_max_mva is None else device.s_max_mva
        available = min(float(device.available_mw[interval]), rating)
        return PowerRange(0.0 if device.curtailable else available, available)
    if isinstance(device, Generator):
        low = 0.0 if device.can_be_off else device.p_min_mw
        return PowerRange(low, device.p_max_mw, device.p_min_mw)
    if isinstance(device, HeatPump):
        return _heat_pump_range(device, horizon, interval, state)
    if isinstance(device, Battery | ElectricVehicleCharger | FlexibleLoad):
        window = _window_at(device.windows(horizon), interval)
        if window is not None and isinstance(device, Battery):
            return _battery_range(device, horizon, window, window.end - interval - 1, state)
        if window is not None and not isinstance(device, Battery):
            return _load_range(device, horizon, window, window.end - interval - 1, state)
    return PowerRange(0.0, 0.0)


def _window_at(windows: Sequence[Window], interval: int) -> Window | None:
    return next((window for window in windows if window.start <= interval < window.end), None)


def _battery_range(
    battery: Battery, horizon: Horizon, window: Window, remaining: int, state: DeviceState
) -> PowerRange:
    hours, rating = horizon.hours, math.inf if battery.s_max_mva is None else battery.s_max_mva
    retention, step = 1.0 - battery.loss_per_hour * hours, battery.charge_efficiency * hours
    stored, charge_max = retention * state.energy_mwh, min(battery.charge_max_mw, rating)
    floor = battery.energy_min_mwh
    if battery.window_end is not None:
        needed = battery.energies(window)[1]
        for _ in range(remaining):
            needed = (needed - charge_max * step) / retention
        floor = max(floor, needed)
    low = -min(charge_max, max(battery.energy_max_mwh - stored, 0.0) / step)
    if stored < floor:
        return PowerRange(low, max((stored - floor) / step, low))
    spare = (stored - floor) * battery.discharge_efficiency / hours
    return PowerRange(low, min(battery.discharge_max_mw, rating, spare))


def _heat_pump_range(
    pump: HeatPump, horizon: Horizon, interval: int, state: DeviceState
) -> PowerRange:
    hours = horizon.hours
    step = float(pump.cops(horizon)[interval]) * hours
    retained = (1.0 - pump.loss_per_hour * hours) * state.energy_mwh
    left = retained - float(pump.heat_mw[interval]) * hours
    most = min(pump.p_max_mw, max(pump.energy_max_mwh - left, 0.0) / step)
    needed = min(max(-left, 0.0) / step, most)
    # Serving the heat demand comes before the least power, which the pump then meets by cycling.
    least = pump.p_min_mw if needed <= TOLERANCE_MW else min(pump.p_min_mw, most)
    return PowerRange(-most, -needed if needed > TOLERANCE_MW else 0.0, least)


def _load_range(
    load: ElectricVehicleCharger | FlexibleLoad,
    horizon: Horizon,
    window: Window,
    remaining: int,
    state: DeviceState,
) -> PowerRange:
    """Return the range of a device that needs an energy by the end of its window."""
    if isinstance(load, ElectricVehicleCharger):
        step, top = load.charge_efficiency * horizon.hours, load.charge_max_mw
        missing = (load.required_mwh(window) - state.energy_mwh) / step
        room = (load.allowed_mwh(horizon, window) - state.energy_mwh) / step
        needed = min(max(missing - remaining * top, 0.0), top)
        needed = max(needed, load.p_min_mw) if needed > TOLERANCE_MW else 0.0
        return PowerRange(-max(min(top, room), needed), -needed, load.p_min_mw)
    top, least = load.p_max_mw, load.least_mw(horizon)
    missing = (load.required_mwh(window) - state.energy_mwh) / horizon.hours
    if missing <= TOLERANCE_MW:
        return PowerRange(0.0, 0.0)
    needed = min(max(missing - remaining * top, 0.0), top)
    if not load.is_switched:
        needed = max(needed, least)
        return PowerRange(-max(min(top, missing - remaining * least), needed), -needed)
    shortest = load.min_run(horizon)
    # A run goes on until its minimum length, and while the rest is too little for another run.
    is_unfinished = state.run_length < shortest or missing < shortest * least - TOLERANCE_MW
    must_go_on = state.run_length > 0 and (is_unfinished or remaining < shortest)
    if must_go_on or needed > TOLERANCE_MW or remaining < shortest:
        needed = max(needed, least)
    further = max(shortest - state.run_length, math.ceil(missing / top - 1e-9), 1) - 1 if top else 0
    most = min(top, missing - further * least)
    needed = min(max(needed, 0.0), missing)
    return PowerRange(-max(most, needed), -needed, min(least, missing))


def shared_limits(
    devices: Sequence[Device],
    contract: Contract | None,
    interval: int,
    load_mw: float,
    nominal_kv: float = 0.4,
) -> Iterator[SharedLimit]:
    """Yield the limits of one site's inverters, chargers, fuses and connection in an interval."""
    for inverter, members in behind_inverters(devices).items():
        rating = inverter.s_max_mva
        yield SharedLimit({device.name: 1.0 for device in members}, -rating, rating)
    for rating, cars in shared_chargers(devices).values():
        yield SharedLimit({car.name: 1.0 for car in cars}, -rating, rating)
    if contract is None:
        return
    import_mw, export_mw = phase_limits_mw(devices, contract, nominal_kv)
    if import_mw < math.inf:
        phases = device_phases(devices, contract.phase)
        for phase, load in enumerate((load_mw * phase_shares(contract.phase)).tolist()):
            weights = {d.name: float(phase_shares(phases.get(d.name, ""))[phase]) for d in devices}
            yield SharedLimit(weights, load - import_mw, load + export_mw)
    import_mw, export_mw = (
        float(cap[interval]) if isinstance(cap, np.ndarray) else cap
        for cap in (contract.import_cap_mw, contract.export_cap_mw)
    )
    yield SharedLimit({d.name: 1.0 for d in devices}, load_mw - import_mw, load_mw + export_mw)


def feasible_powers(
    devices: Sequence[Device],
    contract: Contract | None,
    horizon: Horizon,
    interval: int,
    load_mw: float,
    states: Mapping[str, DeviceState],
    wanted_mw: Mapping[str, float],
    nominal_kv: float = 0.4,
) -> dict[str, float]:
    """Return injections near the wanted ones that keep the rules of one site, MW by device.

    Parameters
    ----------
    devices, contract
        Of the site. Series such as ``available_mw`` hold the measured value of the interval.
    horizon, interval
        The time axis of the devices' series and windows, and the present interval.
    load_mw
        The site's measured load.
    states
        By device; a device without an entry has no state.
    wanted_mw
        By device. Without an entry, PV and wind feed in everything and other devices idle.
    nominal_kv
        Of the bus, to convert a fuse rating to power.

    Notes
    -----
    To meet a shared limit, batteries give way first, then consumers, then generation. Where a
    device's own needs leave no way to meet it, the limit stays exceeded.
    """
    order = sorted(devices, key=_priority)
    own = {
        d.name: power_range(d, horizon, interval, states.get(d.name, DeviceState())) for d in order
    }
    for inverter, members in behind_inverters(devices).items():
        total = sum(max(own[device.name].low, 0.0) for device in members)
        for name in [d.name for d in members if own[d.name].low > 0.0]:
            clipped = own[name].low * min(inverter.s_max_mva / total, 1.0)
            own[name] = own[name]._replace(low=clipped)
    default = {d.name: math.inf if isinstance(d, Photovoltaic | Wind) else 0.0 for d in order}
    powers = {name: own[name].nearest(wanted_mw.get(name, default[name])) for name in own}
    limits = list(shared_limits(devices, contract, interval, load_mw, nominal_kv))
    for _ in range(PASS_COUNT):
        before, ranges = dict(powers), dict(own)
        for battery in (device for device in order if isinstance(device, Battery)):
            name = battery.name
            demand = load_mw - sum(powers.values()) + powers[name]
            ranges[name] = _with_grid_rules(battery, own[name], demand)
            powers[name] = ranges[name].nearest(powers[name])
        for limit in limits:
            _meet(limit, ranges, powers)
        if powers == before:
            break
    return powers


def _priority(device: Device) -> int:
    if isinstance(device, Battery):
        return 0
    return 2 if isinstance(device, Photovoltaic | Wind) else 1


def _with_grid_rules(battery: Battery, own: PowerRange, demand_mw: float) -> PowerRange:
    """Narrow a battery's range, given the net demand of the rest of its site."""
    low = own.low if battery.charge_from_grid else max(own.low, min(demand_mw, 0.0))
    high = own.high if battery.discharge_to_grid else min(own.high, max(demand_mw, 0.0))
    return PowerRange(low, max(high, low))


def _meet(limit: SharedLimit, ranges: Mapping[str, PowerRange], powers: dict[str, float]) -> None:
    """Move powers, in the order of ``ranges``, until a shared limit holds."""
    for name, allowed in ranges.items():
        total = sum(weight * powers[member] for member, weight in limit.weights.items())
        excess = total - min(max(total, limit.low), limit.high)
        if abs(excess) <= TOLERANCE_MW:
            return
        if limit.weights.get(name):
            moved = powers[name] - excess / limit.weights[name]
            is_smaller = abs(moved) < abs(powers[name])
            powers[name] = allowed.nearest(moved, is_rounded_down=is_smaller)
