"""Run the site controllers of a community against simulated households.

In each step the households deliver their readings, the controllers submit offers, the signal clears
them, and the controllers' commands go back to the households. Real hardware takes a step in each
period of the signal, and ideal hardware one in each interval.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from veilgrid.backtesting.hardware import HARDWARE, Hardware
from veilgrid.backtesting.household import Household
from veilgrid.control.clearing import OFFER_LENGTH
from veilgrid.control.day_ahead import SiteSchedule
from veilgrid.control.model import SiteModel
from veilgrid.control.signal import NOISE_KW, PERIOD_S, LiveSignal, SignalRules
from veilgrid.control.site.controller import LATENCY_S, SiteController
from veilgrid.control.site.messages import ControlDay, Notice
from veilgrid.control.standalone import operate_standalone
from veilgrid.control.sums import MIN_GROUP_SIZE
from veilgrid.control.terms import site_terms
from veilgrid.grid.devices import Device
from veilgrid.grid.network import Floats
from veilgrid.scenario.scenario import Scenario


class DeviceReport(NamedTuple):
    """How control has treated the devices, and the heat and charge that it failed to deliver."""

    writes_per_day_max: int
    starts_per_hour_max: int
    unmet_kwh: float


class Operation:
    """The controllers and households of a community, whose state carries over midnight.

    Parameters
    ----------
    devices
        The devices of all sites, as their owners have stated them.
    hardware
        A key of :data:`~veilgrid.backtesting.hardware.HARDWARE`, or any other equipment.
    passive
        The buses without a live meter and without control. They offer their forecast.
    has_signal
        Without a signal, each site optimises against its own tariff.
    late_s
        By how much cars arrive after the start of their windows, by name.
    """

    def __init__(
        self,
        devices: Sequence[Device],
        hardware: str | Hardware = "ideal",
        passive: Collection[int] = (),
        seed: int = 0,
        *,
        min_group_size: int = MIN_GROUP_SIZE,
        has_signal: bool = True,
        noise_kw: float = NOISE_KW,
        late_s: Mapping[str, float] | None = None,
    ) -> None:
        self._hardware = HARDWARE[hardware] if isinstance(hardware, str) else hardware
        self._devices, self._passive, self._seed, self._late_s = devices, passive, seed, late_s
        self._has_signal, self._min_group_size, self._noise_kw = (
            has_signal,
            min_group_size,
            noise_kw,
        )
        self._signal: LiveSignal[int] | None = None
        self.households: dict[int, Household] = {}
        self.controllers: dict[int, SiteController] = {}
        self._notices: dict[tuple[str, str, str], Notice] = {}

    @property
    def notices(self) -> list[tuple[str, Notice]]:
        """Each notice that an owner has got, once for each date."""
        return [(key[0], notice) for key, notice in self._notices.items()]

    def report(self) -> DeviceReport:
        """Return the figures of all days so far."""
        homes = self.households.values()
        starts = (each.starts_per_hour_max for home in homes for each in home.appliances.values())
        return DeviceReport(
            max((home.writes_per_day_max for home in homes), default=0),
            max(starts, default=0),
            sum((home.unmet_kwh for home in homes), 0.0),
        )

    def run_day(
        self,
        actual: Scenario,
        schedules: Mapping[int, SiteSchedule],
        measured: Mapping[int, SiteModel],
        count: int,
        limits: tuple[Floats, Floats] | None = None,
        passive_demand: Mapping[int, Floats] | None = None,
        outside: Collection[int] = (),
    ) -> dict[int, Floats]:
        """Run the first intervals of a horizon; return each site's true set-points, per-unit.

        Parameters
        ----------
        actual, measured
            What really happens, and the model of each member in it. Only households see these.
        schedules
            What the controller of each member that is not passive knows in advance.
        count
            The number of intervals.
        limits : two of (interval,), per-unit
            The community's highest import and export.
        passive_demand : (interval,) by bus, per-unit
            The forecast of each passive member.
        outside
            The sites that are not members on this day. They make no offers and get no signal.
        """
        start_s, interval_s = actual.horizon.local_time(0).timestamp(), 3600 * actual.horizon.hours
        base_kw, is_ideal = 1e3 * actual.network.base_mva, self._hardware.is_ideal
        steps = 1 if is_ideal else max(round(interval_s / PERIOD_S), 1)
        active = [bus for bus in measured if bus not in self._passive]
        for bus in active:
            if bus not in self.households:
                self._add_site(bus, actual.network.buses[bus].name, interval_s / steps)
            self.households[bus].set_day(measured[bus], start_s, interval_s, base_kw)
            self.controllers[bus].set_day(ControlDay.of(schedules[bus]))
        if self._has_signal and self._signal is None:
            rules = SignalRules(
                noise=self._noise_kw, interval_s=interval_s, min_group_size=self._min_group_size
            )
            self._signal = LiveSignal((), rules, self._seed)
        if self._signal is not None:
            self._signal.roster = tuple(bus for bus in measured if bus not in outside)
        limits_kw = base_kw * np.array(np.full((2, count), np.inf) if limits is None else limits)
        for t in range(count):
            offers = {
                bus: np.full(OFFER_LENGTH, base_kw * demand[t])
                for bus, demand in (passive_demand or {}).items()
            }
            for step in range(steps):
                now_s = start_s + (t + step / steps) * interval_s
                remaining = 0.0 if is_ideal else 1.0 - step / steps
                self._step(now_s, offers, limits_kw[:, t], remaining, interval_s / steps)
            for controller in self.controllers.values():
                for notice in controller.notices:
                    self._notices[actual.horizon.start[:10], notice.device, notice.kind] = notice
        for bus in active:
            self._deliver(bus, start_s + count * interval_s)
        setpoints = {bus: self.households[bus].setpoints[:, :count] for bus in active}
        if passive := [bus for bus in measured if bus in self._passive]:
            terms = site_terms(actual, actual.day())
            setpoints |= {
                bus: operate_standalone(measured[bus], terms[bus], count) for bus in passive
            }
        return setpoints

    def _add_site(self, bus: int, name: str, period_s: float) -> None:
        devices = [device for device in self._devices if device.bus == name]
        household = Household(devices, self._hardware, 100_003 * self._seed + bus, self._late_s)
        self.households[bus] = household
        self.controllers[bus] = SiteController(
            household.settings,
            signal_period_s=0.0 if self._hardware.is_ideal else period_s,
            latency_s=0.0 if self._hardware.is_ideal else LATENCY_S,
        )

    def _deliver(self, bus: int, now_s: float) -> None:
        read = self.controllers[bus].read
        for reading in self.households[bus].advance(now_s):
            read(reading)

    def _step(
        self,
        now_s: float,
        offers: dict[int, Floats],
        limits_kw: Floats,
        remaining: float,
        elapsed_s: float,
    ) -> None:
        roster = () if self._signal is None else self._signal.roster
        for bus, controller in self.controllers.items():
            self._deliver(bus, now_s)
            for reading in self.households[bus].read_now() if self._hardware.is_ideal else ():
                controller.read(reading)
            if bus in roster:
                offers[bus] = controller.offer(now_s)
        position = None
        if self._signal is not None:
            import_max, export_max = limits_kw.tolist()
            position = self._signal.step(
                offers, import_max, export_max, remaining=remaining, elapsed_s=elapsed_s
            )
        for bus, controller in self.controllers.items():
            if position is not None and bus in roster:
                controller.on_signal(position, now_s)
            for command in controller.step(now_s):
                self.households[bus].send(command)
