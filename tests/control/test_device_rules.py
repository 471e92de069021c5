"""Direct examples of the rules that protect a device and its owner's needs."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from veilgrid.control.policy import HEAT_RESERVE_FACTOR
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
from veilgrid.control.site.needs import Leeway, Needs, find_leeway, find_needs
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


def power(kw: float) -> Option:
    return Option(pytest.approx(kw), "power")


OWN = Option(1.0, "normal")
IMPORT_LIMIT, EXPORT_LIMIT = {"relief": -1}, {"relief": 1}
BALANCING, LATE = {"is_balancing": True}, {"remaining_s": 100.0}


def needing(kw: float) -> dict[str, Leeway]:
    return {"leeway": Leeway(kw, 4.0, 0.0)}


@pytest.mark.parametrize(
    ("name", "present_kw", "wish_kw", "situation", "expected"),
    [
        pytest.param("battery", 2, 2.1, {}, None, id="within the deadband"),
        pytest.param("battery", 2, 2.3, {}, power(2.3), id="beyond the deadband"),
        pytest.param("battery", 2, 2.1, needing(2.1), None, id="a battery can catch up"),
        pytest.param("battery", 3, 1.15, {}, OWN, id="close to own control"),
        pytest.param("battery", 3, 1.5, {}, power(1.5), id="not close to own control"),
        pytest.param("battery", 3, 1.5, BALANCING, OWN, id="the inverter balances better"),
        pytest.param("battery", 3, 1.7, BALANCING, power(1.7), id="up to three deadbands"),
        pytest.param("battery", 2, 3.1, BALANCING | EXPORT_LIMIT, OWN, id="power to spare"),
        pytest.param("battery", 2, 3.3, BALANCING | EXPORT_LIMIT, power(3.3), id="none to spare"),
        pytest.param("car", 3, 3.3, {}, None, id="less than most of a step"),
        pytest.param("car", 4, 2.9, {}, power(3), id="the nearest step"),
        pytest.param("car", 4, 2.9, IMPORT_LIMIT, power(2.5), id="a limit rounds down"),
        pytest.param("car", 4, 2.5, IMPORT_LIMIT, power(2.5), id="but not a whole step"),
        pytest.param("car", 3, 2.7, IMPORT_LIMIT, power(2.5), id="a limit narrows the deadband"),
        pytest.param("car", 1.5, 2.6, needing(2.6), power(3), id="a need rounds up"),
        pytest.param("car", 3, 3.1, needing(3.1), power(3.5), id="a need has no deadband"),
    ],
)
def test_a_set_point_changes_only_when_it_matters(name, present_kw, wish_kw, situation, expected):
    assert choose(device_of(name, "power", present_kw), wish_kw, **situation) == expected


def test_a_charger_gets_its_rating_even_if_that_is_no_whole_step() -> None:
    assert choose(device_of("car", "power", 2.2, step_kw=0.7), 4.0, relief=-1) == power(4)


@pytest.mark.parametrize(
    ("name", "mode", "wish_kw", "situation", "expected"),
    [
        pytest.param("modes", "charge", 1.5, {}, None, id="a later change reaches the energy"),
        pytest.param("modes", "charge", 1.3, {}, "normal", id="no later change does"),
        pytest.param("modes", "charge", 1.5, LATE, "normal", id="there is no later change"),
        pytest.param("modes", "charge", 2.4, LATE, None, id="hysteresis"),
        pytest.param("modes", "normal", 5.0, EXPORT_LIMIT, "charge", id="the highest mode"),
        pytest.param("modes", "normal", -1.0, IMPORT_LIMIT, "hold", id="the lowest mode"),
        pytest.param("pump", "normal", 1.5, EXPORT_LIMIT, "encourage", id="a limit rounds up"),
        pytest.param("pump", "normal", 3.5, {}, "encourage", id="the nearest mode"),
        pytest.param("pump", "normal", 3.5, {"leeway": Leeway(0, 3.6, 0)}, None, id="overfilling"),
        pytest.param("pump", "encourage", 1.0, IMPORT_LIMIT, "normal", id="an exact match"),
    ],
)
def test_a_mode_is_chosen_by_the_energy_that_it_misses(name, mode, wish_kw, situation, expected):
    chosen = choose(device_of(name, mode, 2.0), wish_kw, **situation)
    assert (chosen and chosen.mode) == expected


def test_a_battery_that_charges_a_surplus_anyway_is_not_held_then() -> None:
    battery = device_of("modes", "hold", can_hold_surplus=False)
    assert choose(battery, 0.0, own=0.0) is None
    assert choose(battery, 0.0) == OWN


def test_only_a_need_or_a_limit_shortens_the_gap_between_commands() -> None:
    def choose_soon(mode: str, present_kw: float, kw: float, since_s: float = 60, **situation):
        car = device_of("car", mode, present_kw)
        car.written_s = NOW_S - since_s
        car.writes_left = 2.5
        return choose(car, kw, **situation)

    assert choose_soon("power", 3.0, 2.5) is None
    assert choose_soon("power", 3.0, 2.5, **IMPORT_LIMIT) == power(2.5)
    assert choose_soon("power", 0.0, 1.5, **needing(0.5)) == power(1.5)
    assert choose_soon("power", 0.0, 1.5, since_s=10, **needing(0.5)) is None
    assert choose_soon("normal", 0.0, 3.0, own=2.0, **needing(1.6)) is None


@pytest.mark.parametrize(
    ("wishes", "situation", "expected"),
    [
        pytest.param({0: 2.0, 150: 3.5}, {}, None, id="noise"),
        pytest.param({0: 3.0, 60: 3.5}, {}, power(3), id="as far as both go"),
        pytest.param({0: 2.0, 151: 3.5}, {}, power(3.5), id="the earlier one is too old"),
        pytest.param({0: 2.0, 30: 3.0, 60: 3.5}, {}, None, id="a minute apart"),
        pytest.param({0: 2.0, 55: 3.0, 110: 3.5}, {}, power(3), id="the last two"),
        pytest.param({0: 2.0, 60: 3.5}, EXPORT_LIMIT, power(3.5), id="a limit does not wait"),
        pytest.param({0: 2.0, 60: 3.5}, BALANCING, power(3.5), id="nor does balancing"),
    ],
)
def test_a_battery_follows_a_wish_once_it_is_confirmed(wishes, situation, expected) -> None:
    battery = device_of("battery", "power", 2.0)
    chosen = [choose(battery, kw, NOW_S + at_s, **situation) for at_s, kw in wishes.items()]
    assert chosen[-1] == expected


@pytest.mark.parametrize(
    ("is_ideal", "wish_kw", "completing_kw", "expected_kw"),
    [(False, 3, 3.5, 3), (True, 3, 4.5, 3), (True, 3, 3.5, 2), (True, 2, 2.5, 2.5)],
)
def test_an_ideal_charger_leaves_no_rest_below_its_minimum(
    is_ideal, wish_kw, completing_kw, expected_kw
) -> None:
    car = device_of("car", "power", 0.0, is_ideal=is_ideal)
    leeway = Leeway(0.0, 4.0, 0.0, completing=completing_kw)
    assert choose(car, wish_kw, leeway=leeway) == power(expected_kw)


def needs_of(device: DeviceState, planned_kwh: float = 0.0, upper=(2, 0, 2), **traits) -> Needs:
    """Return the needs, in the first of three quarter hours, of a store that holds 1 to 10 kWh.

    The later ones drain 1 and 0.5 kWh, and by default the device cannot run in the second.
    """
    store = SimpleNamespace(
        **{"has_window": False, "keeps_up_with_plan": False} | traits,
        kind=device.settings.kind,
        charge=0,
        source=np.array([-0.25, -0.5, -0.25]),
        charge_gain=np.full(3, 0.25),
    )
    day = SimpleNamespace(
        model=SimpleNamespace(stores=[store], upper=np.array([upper])),
        policy=SimpleNamespace(values=[SimpleNamespace(levels=[[0.5, 2.0, 5.0]])]),
        base_kw=2.0,
        interval_s=900.0,
        start_s=NOW_S,
    )
    roles = SimpleNamespace(departure=lambda *_: (2, 8.0))
    return find_needs(day, roles, 0, device, role_of(device), planned_kwh)


def test_a_thermal_store_holds_heat_for_a_lockout_and_for_the_rest_of_its_pump() -> None:
    """The reserve for a rest is a quarter of the rating at least, and 30 % of the store at most."""
    pump = device_of("pump", min_off_s=600)
    assert needs_of(pump) == Needs(pytest.approx(HEAT_RESERVE_FACTOR * (1 + 0.25)), 10)
    pump.extra_drain_kw = 0.4
    assert needs_of(pump).floor == pytest.approx(HEAT_RESERVE_FACTOR * (1.1 + 0.25))
    sluggish = device_of("pump", min_off_s=36_000)
    assert needs_of(sluggish).floor == pytest.approx(HEAT_RESERVE_FACTOR + 3)
    assert needs_of(sluggish, upper=(8, 8, 8)).floor == pytest.approx(3)


def test_other_stores_need_the_least_level_or_the_plan_and_their_energy_at_departure() -> None:
    car = device_of("car")
    assert needs_of(car, 4.0) == Needs(1, 10)
    assert needs_of(car, 4.0, keeps_up_with_plan=True) == Needs(4, 10)
    assert needs_of(car, 11.0, keeps_up_with_plan=True) == Needs(10, 10)
    assert needs_of(car, has_window=True) == Needs(1, 10, NOW_S + 1800, 8)


def test_the_owner_hears_of_a_store_that_is_empty_at_full_power_until_it_refills() -> None:
    pump, noticed = device_of("pump"), []
    for energy_kwh, pump.power in ((0.1, 3.5), (0.2, 4), (0.1, 4), (1.0, 4), (1.1, 4)):
        find_leeway(pump, role_of(pump), Needs(0.0, 10.0), energy_kwh, NOW_S, 0.25)
        noticed.append("heat_short" in pump.notices)
    assert noticed == [False, False, True, True, False]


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
