"""The site controller: readings and signals go in; offers, commands and notices come out.

It is a pure state machine that is told the time. Bills count the energy of each interval, so it
follows that energy slowly, and leaves fast regulation to the inverters. The estimates are in
:mod:`.meter` and :mod:`.device`, the economics in :mod:`.merit_order`, the owner's needs in
:mod:`.needs`, and the rules for commands in :mod:`.commands`.
"""

import math
from collections.abc import Mapping
from functools import partial
from typing import Final, Literal

import numpy as np

from veilgrid.control.clearing import BUY_POSITION, OFFER_LENGTH, SELL_POSITION
from veilgrid.control.signal import PERIOD_S
from veilgrid.control.site.commands import (
    CLOSING_S,
    Wish,
    choose_for_store,
    deadband_of,
    lock_s,
    may_write,
)
from veilgrid.control.site.device import DeviceMemory, DeviceState
from veilgrid.control.site.merit_order import DemandCurve, MeritOrder, Situation
from veilgrid.control.site.messages import GRID, Command, ControlDay, Notice, Reading
from veilgrid.control.site.meter import SMOOTHING_S, IntervalMeter
from veilgrid.control.site.needs import Leeway, Needs, find_leeway, find_needs
from veilgrid.control.site.role import Roles
from veilgrid.control.site.settings import DeviceSettings
from veilgrid.grid.network import Floats

LATENCY_S: Final = 75.0
"""The longest time until readings show the effect of a command: 15 s for the device to respond,
and 60 s for a sensor's delay."""

SIGNAL_PERIODS: Final = 3.0
"""A signal is valid for this many of its periods."""

_CLOCK_TOLERANCE_S: Final = 120.0
_NO_READINGS: Final = Notice(
    GRID,
    "no_readings",
    "No readings of the grid meter arrive, so stores are left to their own control.",
)


class SiteController:
    """The controller of one site, in kW, kWh and seconds. It lives across days.

    Attributes
    ----------
    mode
        ``live`` with a signal, ``own`` against the site's own tariff, and ``stale`` without fresh
        readings of the grid meter or without a plan.
    """

    def __init__(
        self,
        settings: Mapping[str, DeviceSettings],
        *,
        signal_period_s: float = PERIOD_S,
        latency_s: float = LATENCY_S,
    ) -> None:
        self.mode: Literal["live", "own", "stale"] = "stale"
        self._period_s, self._latency_s = signal_period_s, latency_s
        self._meter = self._new_meter()
        self._devices: dict[str, DeviceState] = {}
        self._day: ControlDay | None = None
        self._position, self._offered_s, self._clock_s = 0.0, -math.inf, -math.inf
        self._t, self._peak, self._has_counters = -1, 0.0, False
        self._order: MeritOrder | None = None
        self._needs: dict[str, Needs] = {}
        self._leeways: dict[str, Leeway] = {}
        self._offered: tuple[float, DemandCurve] | None = None
        self.configure(settings)

    def configure(self, settings: Mapping[str, DeviceSettings]) -> None:
        """State the site's devices; those that stay keep their state."""
        self._devices = {
            name: self._devices.get(name) or DeviceState(name, own, self._latency_s)
            for name, own in sorted(settings.items(), key=lambda item: item[1].kind == "battery")
        }
        for name, device in self._devices.items():
            device.settings = settings[name]
        if self._day is not None:
            self.set_day(self._day)

    def set_day(self, day: ControlDay) -> None:
        """Take a new model and policy, at any time. Devices that lack settings keep no role."""
        if self._day is None or day.start_s != self._day.start_s:
            self._peak = 0.0
        model, base = day.model, day.base_kw
        settings = {name: device.settings for name, device in self._devices.items()}
        self._day, self._t, self._offered = day, -1, None
        self._roles = Roles(model, settings, base, day.interval_s / 3600.0)
        self._forecast = base * model.net_demand(day.policy.plan)[0]
        self._planned = [
            base * day.policy.plan[store.energy]
            if store.energy is not None
            else base
            * (store.initial + np.cumsum(store.charge_gain * day.policy.plan[store.charge]))
            for store in model.stores
        ]
        self._must_run = {
            group: float(model.lower[group].sum() / (model.upper[group].sum() or 1.0))
            for group in model.renewable
        }
        self._meter.set_interval(day.start_s, day.interval_s)

    def covers(self, now_s: float) -> bool:
        """Return whether the present model covers a time."""
        day = self._day
        return day is not None and 0.0 <= now_s - day.start_s < len(self._forecast) * day.interval_s

    def read(self, reading: Reading) -> str:
        """Take a reading; return why it is implausible, if it is. Unknown devices are ignored."""
        time_s, name, quantity, value = reading
        if not math.isfinite(value + time_s):
            return f"has no finite number for {quantity}"
        self._advance(time_s)
        self._offered = None
        self._has_counters |= quantity in ("import_kwh", "export_kwh")
        if name != GRID:
            return self._devices[name].read(reading) if name in self._devices else ""
        if quantity == "kw":
            if time_s >= self._meter.sensor.read_s:
                self._meter.read_power(time_s, value, *self._devices_kw(time_s))
        elif quantity in ("import_kwh", "export_kwh"):
            self._meter.read(reading)
        else:
            return f"has {quantity} for the grid meter, which has only a power and counters"
        return ""

    def on_signal(self, position: float, offered_s: float) -> None:
        """Take the position at which the offers of a time have cleared."""
        if offered_s >= self._offered_s:
            self._position, self._offered_s = position, offered_s

    def offer(self, now_s: float) -> Floats:
        """Return the offer, (OFFER_LENGTH,): the forecast if there are no fresh readings.

        Raises
        ------
        ValueError
            The model does not cover the time.
        """
        if (day := self._enter(now_s)) is None:
            raise ValueError("the site has no plan for this time")
        start_s = day.start_s + self._t * day.interval_s
        expected = self._meter.expected_kw(now_s, start_s, day.interval_s)
        if expected is None:
            return np.full(OFFER_LENGTH, self._forecast[self._t])
        if not day.model.spans:
            return np.array([expected] * OFFER_LENGTH)
        self._offered = now_s, self._curve(day, now_s, self._limits)
        return np.array([*self._offered[1].demands, expected])

    def step(self, now_s: float) -> list[Command]:
        """Return the commands that are to be written now."""
        day = self._enter(now_s)
        if day is None or now_s > self._meter.sensor.fresh_until_s:
            self.mode = "stale"
            return self._command(day, now_s, None, 0, is_balancing=False)
        is_live = now_s - self._offered_s <= SIGNAL_PERIODS * self._period_s
        self.mode = "live" if is_live else "own"
        if not day.model.spans:
            return self._command(day, now_s, None, 0, is_balancing=False)
        limits = self._limits if is_live else self._own_limits
        if self._offered is not None and self._offered[0] == now_s and limits == self._limits:
            curve = self._offered[1]
        else:
            curve = self._curve(day, now_s, limits)
        elapsed_s = now_s - (day.start_s + self._t * day.interval_s)
        is_outdated = is_live and self._offered_s < now_s - elapsed_s
        if is_outdated and elapsed_s < min(1.5 * self._period_s, day.interval_s / 5.0):
            return []  # The first signal of this interval is about to arrive.
        demand = curve.at(self._position) if is_live else curve.at_own_tariff()
        relief = (
            (self._position > SELL_POSITION) - (self._position < BUY_POSITION) if is_live else 0
        )
        relief = (demand <= limits[0] + 1e-9) - (demand >= limits[1] - 1e-9) or relief
        setpoints = curve.dispatch(demand)
        return self._command(day, now_s, setpoints, relief, is_balancing=demand == 0.0)

    @property
    def commands(self) -> dict[str, Command]:
        """The command in force for each device."""
        return {name: device.command for name, device in self._devices.items()}

    @property
    def notices(self) -> list[Notice]:
        """The problems that the owner should know of now."""
        found = [notice for device in self._devices.values() for notice in device.notices.values()]
        has_fallen_silent = -math.inf < self._meter.sensor.fresh_until_s < self._clock_s
        return [_NO_READINGS] * has_fallen_silent + found

    @property
    def grid_kw(self) -> float:
        """The estimate of the present net demand."""
        return self._meter.power_kw

    @property
    def fresh_until_s(self) -> float:
        """When the grid meter counts as silent."""
        return self._meter.sensor.fresh_until_s

    def expected_kw(self, name: str) -> float:
        """Return the estimate of a device's present feed-in."""
        device = self._devices[name]
        available = device.output_kw if device.available_kw is None else device.available_kw
        return available - device.power

    def stored_kwh(self) -> dict[str, float]:
        """Return the energy of each device for which it is known."""
        devices = self._devices.items()
        return {name: device.energy for name, device in devices if device.energy is not None}

    def state(self) -> dict[str, DeviceMemory]:
        """Return what protects the devices across a restart; it can be stored as JSON."""
        return {
            name: DeviceMemory(
                device.writes_left,
                device.time_s,
                device.is_on,
                device.switched_s if device.switched_s > -math.inf else None,
            )
            for name, device in self._devices.items()
            if device.time_s > -math.inf
        }

    def restore(self, state: Mapping[str, DeviceMemory]) -> None:
        """Continue with the write budgets and the run and rest times of :meth:`state`."""
        for name, (writes_left, time_s, is_on, switched_s) in state.items():
            if (device := self._devices.get(name)) is not None:
                device.writes_left, device.time_s = min(writes_left, device.burst), time_s
                device.is_on = is_on
                device.switched_s = -math.inf if switched_s is None else switched_s
                self._clock_s = max(self._clock_s, time_s)

    def _new_meter(self) -> IntervalMeter:
        return IntervalMeter(SMOOTHING_S if self._latency_s else 0.0)

    def _advance(self, now_s: float) -> None:
        if now_s > self._clock_s:
            self._clock_s, has_stopped = now_s, False
            for device in self._devices.values():
                has_stopped |= device.advance(now_s)
            if has_stopped:
                self._update_meter(now_s)

    def _devices_kw(self, time_s: float) -> tuple[float, float, float]:
        """Return the devices' demand, and the range in which a grid reading may contain it."""
        total = lowest = highest = 0.0
        for device in self._devices.values():
            low, high = device.power_range(time_s)
            total, lowest, highest = total + device.power, lowest + low, highest + high
        return total, lowest, highest

    def _update_meter(self, now_s: float, *, moves_meter: bool = True) -> None:
        total, low, high = self._devices_kw(now_s)
        self._meter.advance(now_s)
        self._meter.set_devices(total, high - low, moves_meter=moves_meter)

    def _enter(self, now_s: float) -> ControlDay | None:
        """Bring all estimates up to a time; return the day if it covers that time."""
        if now_s < self._clock_s - _CLOCK_TOLERANCE_S:
            self._set_clock_back(now_s)
        self._advance(now_s)
        if self._has_counters:
            for device in self._devices.values():
                device.read_counters()
            self._update_meter(now_s, moves_meter=False)
            self._meter.read_counters()
        self._meter.advance(now_s)
        for device in self._devices.values():
            device.forget_stale(now_s)
        if (day := self._day) is None or not self.covers(now_s):
            return None
        if (t := int((now_s - day.start_s) // day.interval_s)) != self._t:
            self._begin_interval(day, t, now_s)
        return day

    def _set_clock_back(self, now_s: float) -> None:
        for device in self._devices.values():
            device.shift_clock(now_s - self._clock_s)
        self._meter, self._clock_s, self._offered_s = self._new_meter(), now_s, -math.inf
        if self._day is not None:
            self.set_day(self._day)

    def _begin_interval(self, day: ControlDay, t: int, now_s: float) -> None:
        if self._t >= 0:
            self._peak = max(self._peak, self._meter.previous_mean_kw)
        self._t, self._order, self._offered, self._needs = t, None, None, {}
        terms, base = day.policy.terms, day.base_kw
        self._limits = self._own_limits = base * float(terms.lower[t]), base * float(terms.upper[t])
        if not self._devices and not day.model.spans:
            return
        if day.limits_without_signal is not None:
            least, most = self._limits
            low, high = (base * float(limit[t]) for limit in day.limits_without_signal)
            self._own_limits = min(max(low, least), most), min(max(high, least), most)
        roles = self._roles.at(t)
        for name, device in self._devices.items():
            previous, device.role = device.role, roles[name]
            if device.role.store is not None and device.role.session != previous.session:
                device.begin_stay(now_s)
        # A group that no device takes over keeps its plan, as far as the model allows.
        self._bounds = [
            (base * bound[:, t]).tolist() for bound in (day.model.lower, day.model.upper)
        ]

    def _is_commanded(self, device: DeviceState, now_s: float) -> bool:
        """Return whether a device takes commands now."""
        settings, role = device.settings, device.role
        if settings.interface == "none" or now_s < device.released_until_s:
            return False
        if role.store is None:
            return True
        if settings.kind == "heat_pump":  # Its store must bridge a rest.
            bridged_kwh = role.store.gain(0.5 * settings.draw_kw) * settings.min_off_s / 3600.0
            return device.energy is not None and settings.capacity_kwh > bridged_kwh
        return device.energy is not None

    def _own_demand(self, device: DeviceState, others_kw: float, hours: float) -> float:
        """Return a store's demand under its own control, beside the rest of the site's."""
        role, energy = device.role.store, device.energy
        if role is None or energy is None:
            return device.power
        if device.settings.kind == "heat_pump":
            return min(device.drain_kw / role.charge_gain, role.high_kw)
        idle = role.idle(energy, hours, 0.0)
        high = min(max(role.power_for(role.full - idle, hours), 0.0), role.high_kw)
        if not role.is_home_battery:
            return high
        low = max(min(role.power_for(role.empty - idle, hours), 0.0), role.low_kw)
        return min(max(-others_kw, low), high)

    def _curve(self, day: ControlDay, now_s: float, limits: tuple[float, float]) -> DemandCurve:
        """Compute the demand curve, and note each store's leeway."""
        t, meter = self._t, self._meter
        remaining_s = max(day.start_s + (t + 1) * day.interval_s - now_s, 1e-3 * day.interval_s)
        lower, upper = (bounds.copy() for bounds in self._bounds)
        idle, load, self._leeways = [0.0] * len(lower), meter.baseline_kw, {}
        if self._order is None:
            energies = [0.0] * len(day.model.stores)
            for device in self._devices.values():
                if device.role.store is not None:
                    energies[device.role.store.index] = device.energy or 0.0
            planned = [float(series[t]) for series in self._planned]
            self._order = MeritOrder(day, t, energies, planned)
        others_kw = load
        for device in self._devices.values():
            role, is_commanded = device.role, self._is_commanded(device, now_s)
            if (group := role.renewable) is not None:
                if device.available_kw is not None:
                    upper[group] = device.available_kw
                elif now_s < device.sensor.fresh_until_s:
                    upper[group] = device.output_kw
                is_curtailable = is_commanded and device.available_kw is not None
                lower[group] = upper[group] * (self._must_run[group] if is_curtailable else 1.0)
                load += upper[group]
            elif (store := role.store) is not None:
                if is_commanded:
                    low, high = self._store_range(day, device, now_s, remaining_s, others_kw)
                    idle[store.charge] = self._leeways[device.name].idle
                elif device.is_self_consuming and now_s < device.sensor.fresh_until_s:
                    low = high = self._own_demand(device, others_kw, remaining_s / 3600.0)
                else:
                    low = high = device.power
                lower[store.charge], upper[store.charge] = max(low, 0.0), max(high, 0.0)
                if (group := store.discharge) is not None:
                    lower[group], upper[group] = max(-high, 0.0), max(-low, 0.0)
                    idle[group] = idle[store.charge]
            elif not (is_commanded and role.powers):
                load += device.power
                for group in role.powers:
                    lower[group] = upper[group] = 0.0
            others_kw += device.power
        situation = Situation(
            meter.energy_kws / day.interval_s,
            remaining_s / day.interval_s,
            *(load, idle, lower, upper, self._peak),
        )
        return self._order.curve(situation, limits)

    def _store_range(
        self, day: ControlDay, device: DeviceState, now_s: float, remaining_s: float, others: float
    ) -> tuple[float, float]:
        """Return the mean demands that a store's needs and its kind of commands allow."""
        role, energy, settings = device.role.store, device.energy, device.settings
        assert role is not None
        assert energy is not None
        if (needs := self._needs.get(device.name)) is None:
            planned = float(self._planned[role.index][self._t])
            needs = find_needs(day, self._roles, self._t, device, role, planned)
            self._needs[device.name] = needs
        leeway = find_leeway(device, role, needs, energy, now_s, remaining_s / 3600.0)
        self._leeways[device.name], (low, high) = leeway, leeway[:2]
        if settings.interface == "modes":  # No mode discharges beyond the site's own demand.
            low = max(low, min(-others, 0.0))
        elif (locked := min(lock_s(device, now_s) / remaining_s, 1.0)) > 0.0:
            if device.is_on:
                low = max(low, min(locked * settings.min_kw, high))
            elif not leeway.is_pressing:
                high = max(min(high, (1.0 - locked) * role.high_kw), low)
        return low, high

    def _command(
        self,
        day: ControlDay | None,
        now_s: float,
        setpoints: list[float] | None,
        relief: int,
        *,
        is_balancing: bool,
    ) -> list[Command]:
        """Command each device; batteries come last, as they may balance the others."""
        written: list[Command] = []
        others_kw = self._meter.baseline_kw
        for device in self._devices.values():
            command = None
            if day is None or not self._is_commanded(device, now_s):
                command = self._release(device, now_s, others_kw)
            elif device.role.store is None:
                command = self._command_power(day, device, now_s, setpoints, relief)
            elif setpoints is None:
                command = self._release(device, now_s, others_kw)
            else:
                wish = self._wish(day, device, now_s, setpoints, others_kw, relief, is_balancing)
                command = self._command_store(day, device, now_s, setpoints, wish)
            if command is not None:
                written.append(command)
            elif written and device.is_self_consuming:
                device.absorb(now_s, self._own_demand(device, others_kw, 0.05))
            others_kw += device.power
        if written:
            self._offered = None
            self._update_meter(now_s)
        return written

    def _release(self, device: DeviceState, now_s: float, others_kw: float) -> Command | None:
        if device.command.mode == "normal":
            return None
        demand = self._own_demand(device, others_kw, 0.05) if device.role.store else 0.0
        return device.write(now_s, "normal", demand, -demand, 0.0)

    def _wish(
        self,
        day: ControlDay,
        device: DeviceState,
        now_s: float,
        setpoints: list[float],
        others_kw: float,
        relief: int,
        is_balancing: bool,
    ) -> Wish:
        role, order = device.role.store, self._order
        assert role is not None
        assert order is not None
        demand = setpoints[role.charge]
        demand -= 0.0 if role.discharge is None else setpoints[role.discharge]
        remaining_s = day.start_s + (self._t + 1) * day.interval_s - now_s
        own = self._own_demand(device, others_kw, remaining_s / 3600.0)
        costs = partial(
            order.mismatch_costs, role.index, device.energy or 0.0, is_charge=demand > 0
        )
        leeway = self._leeways[device.name]
        return Wish(demand, leeway, own, remaining_s, relief, is_balancing, costs)

    def _command_store(
        self, day: ControlDay, device: DeviceState, now_s: float, setpoints: list[float], wish: Wish
    ) -> Command | None:
        role, present = device.role, device.command
        assert role.store is not None
        is_closing = wish.remaining_s < min(CLOSING_S, day.interval_s / 6.0)
        option = choose_for_store(device, role.store, wish, now_s, is_closing=is_closing)
        kvar = 0.0 if role.reactive is None else setpoints[role.reactive]
        if option is not None:
            return device.write(now_s, option.mode, option.demand, -option.demand, kvar)
        if abs(kvar - present.kvar) > deadband_of(device) and may_write(
            device, now_s, is_urgent=False, is_closing=is_closing
        ):
            demand = wish.own if present.mode == "normal" else device.target
            return device.write(now_s, present.mode, demand, -demand, kvar)
        return None

    def _command_power(
        self,
        day: ControlDay,
        device: DeviceState,
        now_s: float,
        setpoints: list[float] | None,
        relief: int,
    ) -> Command | None:
        """Command a device without a store. Without set-points, an appliance keeps its plan."""
        role, present, model, t = device.role, device.command, day.model, self._t
        is_stale = setpoints is None
        if setpoints is None:
            setpoints = (day.base_kw * day.policy.plan[:, t]).tolist()
        kvar = 0.0 if role.reactive is None else setpoints[role.reactive]
        command = Command(device.name, "normal", 0.0, kvar)
        demand, deadband = 0.0, deadband_of(device)
        if role.renewable is not None:
            curtailed = (device.available_kw or 0.0) - setpoints[role.renewable]
            if not is_stale and curtailed > (1e-9 if present.mode == "power" else deadband):
                command = Command(device.name, "power", setpoints[role.renewable], kvar)
                demand = curtailed
        elif role.powers or role.reactive is not None or device.settings.kind == "flexible_load":
            demand = sum(float(model.demand_p[g, t]) * setpoints[g] for g in role.powers)
            if 0.0 < abs(demand) < device.settings.min_kw and not set(role.powers).isdisjoint(
                model.stateless
            ):
                demand = math.copysign(device.settings.min_kw, demand)
                demand *= 2.0 * setpoints[role.powers[0]] >= device.settings.min_kw
            command = Command(device.name, "power", -demand, kvar)
        change = max(
            abs(command.kw - present.kw) * (command.mode == "power"), abs(kvar - present.kvar)
        )
        is_switching = command.mode != present.mode or (command.kw == 0.0) != (present.kw == 0.0)
        if not (change > deadband or (is_switching and "power" in (command.mode, present.mode))):
            return None
        is_urgent = role.renewable is None or relief > 0
        is_release = command.mode == "normal" and present.mode != "normal" and is_stale
        if is_release or may_write(device, now_s, is_urgent=is_urgent, is_closing=False):
            return device.write(now_s, command.mode, demand, command.kw, kvar)
        return None
