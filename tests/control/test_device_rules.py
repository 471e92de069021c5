"""Direct examples of the rules that protect a device and its owner's needs."""

from dataclasses import replace

import pytest

from veilgrid.control.site.commands import (
    Option,
    Wish,
    choose_for_store,
    deadband_of,
    lock_s,
    may_block,
    may_write,
)
from veilgrid.control.site.device import DeviceState
from veilgrid.control.site.messages import Command
from veilgrid.control.site.needs import Leeway, Needs, find_leeway
from veilgrid.control.site.role import StoreRole
from veilgrid.control.site.settings import DeviceSettings

NOW_S = 100_000.0
SETTINGS = {
    "battery": DeviceSettings(kind="battery", draw_kw=4, feed_kw=4, deadband_kw=0.2),
    "modes": DeviceSettings(kind="battery", interface="modes", draw_kw=4, deadband_kw=0.2),
    "pump": DeviceSettings(kind="heat_pump", interface="sg_ready", draw_kw=4, deadband_kw=0.2),
    "car": DeviceSettings(kind="ev_charger", draw_kw=4, min_kw=1.5, step_kw=0.5, deadband_kw=0.2),
}
FREE = Leeway(-4.0, 4.0, 0.0)


def device_of(name: str, mode: str = "normal", kw: float = 0.0, **changes) -> DeviceState:
    """Return a device whose present command asks it to draw ``kw``."""
    device = DeviceState(name, replace(SETTINGS[name], **changes), latency_s=75.0)
    device.command = Command(name, mode, -kw)
    device.target = kw
    device.is_on = kw > 0
    return device


def role_of(device: DeviceState) -> StoreRole:
    """Return a store of 10 kWh without losses."""
    is_battery = device.settings.kind == "battery"
    return StoreRole(
        index=0,
        charge=0,
        discharge=1 if is_battery else None,
        charge_gain=1.0,
        discharge_gain=1.0,
        loss_per_hour=0.0,
        drain_kw=0.0,
        empty=0.0,
        full=10.0,
        is_home_battery=is_battery,
        low_kw=-4.0 if is_battery else 0.0,
        high_kw=4.0,
    )


def choose(device: DeviceState, kw: float, now_s: float = NOW_S, **changes) -> Option | None:
    """Return the command for a wish. By default, too much and too little cost the same."""
    wish = Wish(kw, FREE, 1.0, 900.0, 0, False, lambda: (1.0, 1.0))._replace(**changes)
    return choose_for_store(device, role_of(device), wish, now_s, is_closing=False)


@pytest.mark.parametrize(
    ("is_urgent", "least_writes", "gap_s"), [(True, 2.0, 55.0), (False, 4.0, 115.0)]
)
def test_a_command_needs_spare_writes_and_a_gap(is_urgent, least_writes, gap_s) -> None:
    def is_allowed(writes: float, since_s: float, *, is_closing: bool = False) -> bool:
        device = device_of("battery")
        device.writes_left = writes
        device.written_s = NOW_S - since_s
        return may_write(device, NOW_S, is_urgent=is_urgent, is_closing=is_closing)

    assert is_allowed(least_writes, gap_s)
    assert not is_allowed(least_writes - 0.1, gap_s)
    assert not is_allowed(least_writes, gap_s - 1)
    assert is_allowed(least_writes, gap_s, is_closing=True) == is_urgent


def test_one_write_stays_reserved_for_returning_a_device_to_its_own_control() -> None:
    car, needy = device_of("car", "power", 0.0), Leeway(3.0, 4.0, 0.0)
    car.writes_left = 2.0
    assert choose(car, 3.0, leeway=needy) == Option(3.0, "power")
    car.writes_left = 1.9
    assert choose(car, 3.0, leeway=needy) == Option(1.0, "normal")
    assert choose(car, 3.0) is None
    pump = device_of("pump", "block")
    pump.switched_s = NOW_S
    pump.writes_left = 1.9
    assert choose(pump, 4.0) == Option(1.0, "normal")


@pytest.mark.parametrize(("writes_left", "deadband_kw"), [(48, 0.2), (12, 1.6), (3, 12.8)])
def test_the_deadband_widens_as_the_writes_run_out(writes_left, deadband_kw) -> None:
    battery = device_of("battery", writes_per_day=288)
    battery.writes_left = writes_left
    assert deadband_of(battery) == pytest.approx(deadband_kw)


def test_a_heat_pump_that_was_blocked_for_two_hours_recovers_for_an_hour() -> None:
    pump = device_of("pump", "block")
    pump.switched_s = NOW_S
    end_s = NOW_S + 7200 - 115  # The next command may take until the two hours are over.
    assert choose(pump, 0.0, end_s - 1) is None
    assert choose(pump, 0.0, end_s) == Option(1.0, "normal")
    pump.command = Command("pump", "normal", -1.0)
    assert not may_block(pump, end_s + 3599)
    assert choose(pump, 0.0, end_s + 3599) is None
    assert choose(pump, 0.0, end_s + 3600) == Option(0.0, "block")


def test_a_charger_runs_and_rests_for_its_minimum_unless_the_car_cannot_wait() -> None:
    running = device_of("car", "power", 3.0, min_on_s=300, min_off_s=600)
    resting = device_of("car", "power", 0.0, min_on_s=300, min_off_s=600)
    running.switched_s = resting.switched_s = NOW_S
    assert (lock_s(running, NOW_S + 100), lock_s(resting, NOW_S + 100)) == (200, 500)
    assert choose(running, 0.0, NOW_S + 299.5) == Option(1.5, "power")
    assert choose(running, 0.0, NOW_S + 300) == Option(0.0, "power")
    assert choose(resting, 4.0, NOW_S + 599) is None
    assert choose(resting, 4.0, NOW_S + 600) == Option(4.0, "power")
    pressing = Leeway(4.0, 4.0, 0.0, is_pressing=True)
    assert choose(resting, 4.0, leeway=pressing) == Option(4.0, "power")


def leeway_of(car: DeviceState, energy_kwh: float, departure_in_s: float) -> Leeway:
    """Return the leeway, over a quarter of an hour, of a car that has to leave with 8 kWh."""
    needs = Needs(0.0, 8.0, NOW_S + departure_in_s, 8.0)
    return find_leeway(car, role_of(car), needs, energy_kwh, NOW_S, 0.25)


def test_a_car_keeps_a_margin_of_five_minutes_before_its_departure() -> None:
    """It lacks 4 kWh, which take an hour."""
    car = device_of("car")
    assert leeway_of(car, 4.0, 3600 + 301) == Leeway(0.0, 4.0, 4.0, completing=16.0)
    assert leeway_of(car, 4.0, 3600 + 299) == Leeway(4.0, 4.0, 4.0, is_pressing=True)
    assert leeway_of(car, 7.5, 450 + 299).is_pressing
    assert leeway_of(car, 8.0, 1) == Leeway(0.0, 0.0, 8.0)
    assert not car.notices


def test_the_owner_hears_of_a_shortfall_until_it_is_made_up() -> None:
    car = device_of("car")
    leeway_of(car, 3.95, 3600)
    assert not car.notices
    leeway_of(car, 3.5, 3600)
    assert "too little time, and will be at least 0.5 kWh" in str(car.notices["car_short"])
    leeway_of(car, 3.95, 3600)
    assert car.notices
    leeway_of(car, 4.5, 3600)
    assert not car.notices
    car.is_plugged = False
    assert leeway_of(car, 3.0, 3600) == Leeway(0.0, 0.0, 3.0)
    assert "not plugged in, and will be at least 1.0 kWh" in str(car.notices["car_short"])
