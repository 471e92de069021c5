"""Six homes with recorded loads and PV, whose simulated devices follow set-points.

The profiles are the first four homes with PV and the first two without from the bundled street,
averaged to hours and moved to other dates, so that a clock change falls within them.
"""

from collections.abc import Collection
from dataclasses import replace
from datetime import date, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import numpy as np

from tests.support.community import veilgrid
from veilgrid import backtest
from veilgrid.forecast.history import History, open_history
from veilgrid.grid.devices import Battery
from veilgrid.scenario.scenario import Scenario

ZONE = ZoneInfo("Europe/Berlin")
FIRST_READING = date(2025, 3, 3)
"""A Monday, like the first day of the bundled street. 30 March 2025 has 23 hours."""
NEW_BATTERY = "battery-5"
_PROFILES = ("home-1", "home-2", "home-3", "home-5", "home-6", "home-9")
_SETTINGS = f"""name = "street"
start = "{FIRST_READING} 00:00"
time_zone = "{ZONE.key}"
interval_minutes = 60
currency = "EUR"
base_kv = 0.4
voltage_min_pu = 0.9
voltage_max_pu = 1.1
load_power_factor = 0.95
"""


def record_street(folder: Path) -> History:
    """Write and open six weeks of readings and prices on the cable of the example street."""
    example = folder.with_name("example")
    veilgrid("new", "street", example)
    folder.mkdir()
    for name in ("buses.csv", "branches.csv"):
        (folder / name).write_bytes((example / name).read_bytes())
    (folder / "scenario.toml").write_text(_SETTINGS)
    source = open_history("street").scenario
    buses = [bus.name for bus in source.network.buses]
    roofs = {device.bus: device.available_mw for device in source.devices if device.kind == "pv"}
    start_s = datetime(*FIRST_READING.timetuple()[:3], tzinfo=ZONE).timestamp()
    count = source.horizon.interval_count // 4
    times = [datetime.fromtimestamp(start_s + 3600 * hour, ZONE) for hour in range(count)]

    def write(name: str, columns: dict[str, np.ndarray]) -> None:
        rows = zip(times, *(values.round(4) for values in columns.values()), strict=True)
        lines = [",".join([time.isoformat(), *map(str, values)]) for time, *values in rows]
        (folder / name).write_text("\n".join([",".join(["time", *columns]), *lines, ""]))

    def hourly_kw(values_mw: np.ndarray) -> np.ndarray:
        return 1e3 * values_mw.reshape(-1, 4).mean(axis=1)

    homes = dict(enumerate(_PROFILES, 1))
    loads = {f"home-{n}": source.load_p_mw[buses.index(bus)] for n, bus in homes.items()}
    write("load_p_kw.csv", {name: hourly_kw(load) for name, load in loads.items()})
    write("available_kw.csv", {f"pv-{n}": hourly_kw(roofs[homes[n]]) for n in range(1, 5)})
    # The street's time-of-use tariff, times a random factor for each day and one for each hour.
    generator = np.random.default_rng(0)
    daily = generator.uniform(0.75, 1.25, 43)[[(t.date() - FIRST_READING).days for t in times]]
    buy = source.buy[[4 * time.hour for time in times]] / 1e3 * daily
    buy *= generator.uniform(0.9, 1.1, count)
    write("tariff.csv", {"buy [EUR/kWh]": buy, "sell [EUR/kWh]": np.full(count, 0.08)})
    (folder / "devices.csv").write_text(
        "device,bus,kind,p_max_kw,charge_max_kw,discharge_max_kw,energy_max_kwh,"
        "charge_efficiency,discharge_efficiency\n"
        + "".join(f"pv-{n},home-{n},pv,15,,,,,\n" for n in range(1, 5))
        + "".join(f"battery-{n},home-{n},battery,,5,5,10,0.95,0.95\n" for n in range(1, 6))
    )
    return open_history(folder)


def select(street: Scenario, buses: Collection[str], *, has_new_battery: bool) -> Scenario:
    """Return the street with the loads and devices of some homes only."""
    part = street.own_part(buses)
    devices = [device for device in part.devices if has_new_battery or device.name != NEW_BATTERY]
    return replace(part, devices=tuple(devices))


class Home:
    """The meter and the devices of one home. Intervals are hours, so kW equal kWh."""

    def __init__(self, street: Scenario, bus: str) -> None:
        row = [node.name for node in street.network.buses].index(bus)
        self.load_kw = 1e3 * street.load_p_mw[row]
        self.devices = {d.name: d for d in select(street, [bus], has_new_battery=False).devices}
        self.power_kw: dict[str, float] = {}
        self.stored_kwh: dict[str, float] = {}
        self.metered_kwh = np.zeros(len(self.load_kw))

    def read(self, hour: int) -> dict:
        """Return the meter reading at the start of an hour, before the batteries have reacted."""
        devices = {}
        for name, device in self.devices.items():
            if isinstance(device, Battery):
                stored_kwh = self.stored_kwh.get(name, 0.0)
                devices[name] = {"kw": self.power_kw.get(name, 0.0), "kwh": stored_kwh}
            else:
                devices[name] = dict.fromkeys(
                    ("kw", "available_kw"), 1e3 * device.available_mw[hour]
                )
        grid_kw = self.load_kw[hour] - sum(device["kw"] for device in devices.values())
        return {"grid_kw": grid_kw, "devices": devices}

    def run(self, hour: int, setpoints_kw: dict[str, float]) -> float:
        """Run for an hour, and return the largest difference from a set-point.

        Without a set-point, PV generates what it can and a battery follows the home's meter.
        """
        net_kw = self.load_kw[hour]
        for name, device in self.devices.items():
            if isinstance(device, Battery):
                power_kw = self._run_battery(device, setpoints_kw.get(name, net_kw))
            else:
                available_kw = 1e3 * device.available_mw[hour]
                power_kw = np.clip(setpoints_kw.get(name, available_kw), 0.0, available_kw)
            self.power_kw[name] = float(power_kw)
            net_kw -= power_kw
        self.metered_kwh[hour] = round(net_kw, 4)
        return max((abs(self.power_kw[name] - kw) for name, kw in setpoints_kw.items()), default=0)

    def _run_battery(self, battery: Battery, wanted_kw: float) -> float:
        stored_kwh = self.stored_kwh.get(battery.name, 0.0)
        room_kwh = 1e3 * battery.energy_max_mwh - stored_kwh
        power_kw = np.clip(
            wanted_kw,
            -min(1e3 * battery.charge_max_mw, room_kwh / battery.charge_efficiency),
            min(1e3 * battery.discharge_max_mw, stored_kwh * battery.discharge_efficiency),
        )
        gain = battery.charge_efficiency if power_kw < 0 else 1 / battery.discharge_efficiency
        self.stored_kwh[battery.name] = max(float(stored_kwh - gain * power_kw), 0.0)
        return power_kw


def backtest_stretch(
    street: Scenario, first: date, last: date, risk: float, stored_kwh: dict[str, float]
) -> tuple[np.ndarray, np.ndarray]:
    """Return the hourly costs of `backtest` and of all homes alone; update ``stored_kwh``.

    The backtest runs a day longer than is counted, so that it does not empty its batteries.
    """
    devices = [
        replace(device, energy_initial_mwh=stored_kwh[device.name] / 1e3)
        if device.name in stored_kwh
        else device
        for device in street.devices
    ]
    following = date.fromordinal(last.toordinal() + 1)
    result = backtest(replace(street, devices=tuple(devices)), first, following, risk=risk or None)
    count = sum(time.date() <= last for time in result.period.horizon.local_times())
    for name, row in result.flows.devices.items():
        if np.isfinite(energy_mwh := result.flows.energy_mwh[row, count - 1]):
            stored_kwh[name] = 1e3 * float(np.clip(energy_mwh, 0.0, 0.01))
    return result.costs[:count], result.costs_alone[:count]
