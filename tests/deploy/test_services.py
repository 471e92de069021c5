"""Forecasts from the meter history, live readings, and the checks of billing terms and jobs."""

import json
from dataclasses import replace as replaced
from datetime import date, timedelta
from pathlib import Path

import numpy as np
import pytest
from msgspec.structs import replace

from tests.support.community import veilgrid
from veilgrid.deploy.daily.calendar import horizon_on
from veilgrid.deploy.daily.messages import DailyInputs, OperatorInputs
from veilgrid.deploy.daily.store import save_record
from veilgrid.deploy.day_files import read_forecast_errors, snapshot_at_gate_closure, store_plan
from veilgrid.deploy.devices.agent import StoredPlans
from veilgrid.deploy.devices.readings import parse_site_message
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.deploy.node.intraday_replan import fix_elapsed_intervals
from veilgrid.deploy.node.role import site_plan_json
from veilgrid.deploy.service.bills import load_local_readings
from veilgrid.deploy.service.controller import Controller
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.envelopes import envelope_query
from veilgrid.deploy.service.meters import MeterHistory
from veilgrid.deploy.service.periods import (
    ended_periods,
    make_bill_job,
    period_of,
    site_rejection_reason,
)
from veilgrid.deploy.service.status import ServiceStatus
from veilgrid.deploy.settings import Settings, read_settings
from veilgrid.errors import InputError
from veilgrid.forecast.export import forecast_day
from veilgrid.forecast.rolling import extend_scenario
from veilgrid.scenario.folders import open_scenario, save_scenario
from veilgrid.tables.reader import Diagnostics

DAY = date(2026, 10, 25)
"""It has 25 hours in Berlin."""
LATER_S = 2e9


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    home = tmp_path_factory.mktemp("services")
    veilgrid("new", "street", home / "street", "--time-zone", "Europe/Berlin")
    options = ("--closes", "13:30", "--zone", "Europe/Berlin", "--community-price", "15 ct/kWh")
    veilgrid("init", home / "dso", "--scenario", home / "street", "--sites", 1, *options)
    return home / "dso"


@pytest.fixture
def site(folder: Path, tmp_path: Path) -> Settings:
    """Return the settings of the site process, with a state and data of its own."""
    settings = read_settings(folder / "nodes" / "site-1.toml")
    data = save_scenario(open_scenario(settings.owner_folder), tmp_path / "data")
    file = replace(settings.file, state=str(tmp_path / "state"), data=str(data))
    return replaced(settings, file=file)


def inputs_of(site: Settings, day: date) -> OperatorInputs:
    typical = open_scenario(site.owner_folder)
    horizon = horizon_on(typical.horizon, str(day), "Europe/Berlin")
    count = horizon.interval_count
    return OperatorInputs(
        run_id=str(day),
        name=typical.name,
        membership_text=site.deployment_path.read_text(),
        horizon=horizon,
        buy=(300.0 + day.day,) * count,
        sell=(80.0,) * count,
        limit_mw=(np.inf,) * count,
        estimated={},
        warnings=(),
    )


def bid(site: Settings, day: date = DAY) -> Settings:
    return snapshot_at_gate_closure(site, PlanningRun(0.0, str(day)), inputs_of(site, day))


def record(site: Settings, day: date, reading: dict) -> None:
    horizon, history = inputs_of(site, day).horizon, MeterHistory(site)
    start_s = horizon.local_time(0).timestamp()
    for second in range(0, 60 * horizon.minutes + 1, 120):
        history.add("home-1", parse_site_message(json.dumps(reading).encode(), start_s + second))
    history.save()


def test_without_history_the_typical_day_is_bid_with_a_warning(
    site: Settings, caplog: pytest.LogCaptureFixture
) -> None:
    closed = bid(site, DAY + timedelta(1))
    typical = open_scenario(site.owner_folder)
    assert open_scenario(closed.data_folder).load_p_mw == pytest.approx(typical.load_p_mw)
    assert "uses the typical day instead of a forecast" in caplog.text


def test_the_bid_is_the_forecast_that_the_history_folder_gives(site: Settings) -> None:
    typical = open_scenario(site.owner_folder)
    days = extend_scenario(typical, 72)
    loads = np.tile(typical.load_p_mw, 3) * np.repeat([0.5, 2.0, 1.2], 24)
    start = horizon_on(typical.horizon, "2026-10-22", "Europe/Berlin").start
    days = replaced(
        days, horizon=replaced(days.horizon, start=start), load_p_mw=loads, load_q_mvar=0.3 * loads
    )
    history = save_scenario(days, site.owner_folder / "history")
    closed, expected = bid(site), forecast_day(history, DAY, hours=25).scenario_forecast
    loads = open_scenario(closed.data_folder).load_p_mw
    assert loads == pytest.approx(expected.scenario.load_p_mw)
    row = [bus.name for bus in typical.network.buses].index("home-2")
    errors = read_forecast_errors(closed.data_folder)["home-2"]
    assert errors.any()
    assert errors == pytest.approx(expected.net_errors[row])


def test_recorded_readings_become_the_forecast_and_the_billed_energy(site: Settings) -> None:
    devices = {"roof-1": {"kw": 1.0, "available_kw": 1.5}, "battery-1": {"kw": -0.5, "kwh": 3.0}}
    record(site, DAY, {"grid_kw": 2.0, "devices": devices})
    scenario = open_scenario(bid(site, DAY + timedelta(2)).data_folder)
    row = [bus.name for bus in scenario.network.buses].index("home-1")
    assert scenario.load_p_mw[row] == pytest.approx(0.0025)
    assert scenario.devices[0].available_mw == pytest.approx(0.0015)

    directory, diagnostics = with_bulletins(site, [DAY, DAY + timedelta(1)]), Diagnostics()
    job = make_bill_job(directory, period_of(site.deployment, DAY))
    rows = "".join(f"{hour:02}:00,0.25\n" for hour in range(24))
    dated = site.owner_folder / str(DAY + timedelta(1))
    dated.mkdir()
    (dated / "readings_kwh.csv").write_text(f"time,home-1\n{rows}")
    series = load_local_readings(directory, job, diagnostics)
    assert (list(series), diagnostics.errors) == (["home-1"], [])
    assert series["home-1"].net_kwh == pytest.approx([2.0] * 25 + [0.25] * 24)
    (dated / "readings_kwh.csv").rename(dated / "readings.csv")
    assert load_local_readings(directory, job, diagnostics)["home-1"].estimated_intervals == 24
    assert "does not state its unit" in str(diagnostics.errors[0])


def with_bulletins(site: Settings, days: list[date]) -> Directory:
    for day in days:
        bulletin = DailyInputs(inputs=inputs_of(site, day), encoded_parameters=b"", excluded={})
        save_record(site, str(day), bulletin)
    return Directory(site)


def test_a_member_rejects_terms_that_would_single_out_its_readings(site: Settings) -> None:
    directory = with_bulletins(site, [DAY - timedelta(1), DAY, DAY + timedelta(1)])
    period = ended_periods(directory, LATER_S)[0]
    job = make_bill_job(directory, period)
    terms = job.terms
    assert (terms.period(), terms.horizon.interval_count) == ("2026-10-24_2026-10-26", 73)
    assert (terms.community_price, terms.buy[24], len(terms.members)) == (0.15, 0.325, 6)
    assert not site_rejection_reason(directory, job, LATER_S)
    assert "has not ended" in site_rejection_reason(
        directory, job, terms.horizon.local_time(73).timestamp()
    )
    one_hour = replaced(terms.horizon, interval_count=1)
    changes = [
        ({"buy": (1000.0, *terms.buy[1:])}, "prices of 2026-10-24"),
        ({"horizon": one_hour, "buy": terms.buy[:1], "sell": terms.sell[:1]}, "whole days"),
        ({"members": tuple(replace(one, end=24) for one in terms.members)}, "leave out"),
        ({"community_price": 0.2}, "community_price differs"),
        ({"party_keys": terms.party_keys[::-1]}, "other parties"),
    ]
    for change, reason in changes:
        assert reason in site_rejection_reason(
            directory, replace(job, terms=replace(terms, **change)), LATER_S
        )


def test_the_controller_falls_back_from_sums_to_its_meter_and_then_to_the_plan(
    site: Settings,
) -> None:
    closed = bid(site)
    scenario = open_scenario(closed.data_folder)
    home = next(one for one in scenario.day().sites if one.name == "home-1")
    base_mva = scenario.network.base_mva
    store_plan(closed, [site_plan_json(home, home.uncontrolled, base_mva, payment=0, cost_alone=0)])
    now_s = [scenario.horizon.local_time(3).timestamp()]
    status = ServiceStatus()
    controller = Controller(site, lambda: now_s[0], status)
    controller.step()

    def send(devices: dict) -> str:
        payload = json.dumps({"grid_kw": 0.4, "devices": devices}).encode()
        problem = controller.on_reading("home-1", payload)
        controller.step()
        return problem

    roof = {"roof-1": {"kw": 0}}
    assert "is not a meter reading" in controller.on_reading("home-1", b"3200 W")
    assert not controller.setpoints()
    assert not send(roof | {"battery-1": {"kw": 0.1, "kwh": 9}})
    assert controller.setpoints()["battery-1"][:2] == ("self-consumption", 0.5)
    assert controller.setpoints()["roof-1"].mode == "local"
    summand = controller.live_summand()
    summand.on_sum(summand.values + 0.25 / 1e3, 3)
    controller.step()
    assert controller.setpoints()["battery-1"][:2] == ("live", 0.75)
    assert controller.setpoints()["battery-1"].contributors == 3
    now_s[0] += 10
    controller.step()
    assert controller.setpoints()["battery-1"][:2] == ("self-consumption", 0.5)
    now_s[0] += 10
    assert not controller.setpoints()

    # A battery that is not planned yet is part of the load, which the meter already shows.
    now_s[0] += 30
    assert not send(roof | {"battery-1": {"kw": 0.1, "kwh": 9}, "new": {"kw": -1, "kwh": 1}})
    assert controller.setpoints()["battery-1"][:2] == ("self-consumption", 0.5)
    assert status.warnings.keys() == {"live_sums", "day_ahead_sums", "forecast"}
    controller.fallback_cause = "the operator is offline"
    controller.step()
    assert status.warnings["live_sums"].endswith("own meter; the operator is offline")

    assert controller.take_day_summand(str(DAY)).values.shape == (3, 25)
    restarted = Controller(site, lambda: now_s[0])
    restarted.step()
    assert restarted.take_day_summand(str(DAY)) is None


def test_a_replan_starts_from_the_stored_energy_of_live_readings(site: Settings) -> None:
    closed = bid(site)
    scenario = open_scenario(closed.data_folder)
    home = next(model for model in scenario.day().sites if model.name == "home-1")
    base_mva, now_s = scenario.network.base_mva, scenario.horizon.local_time(1).timestamp()
    store_plan(closed, [site_plan_json(home, home.uncontrolled, base_mva, payment=0, cost_alone=0)])

    def publish(kwh: float) -> None:
        controller = Controller(site, lambda: now_s)
        controller.step()
        devices = {"roof-1": {"kw": 0}, "battery-1": {"kw": 0, "kwh": kwh}}
        payload = json.dumps({"grid_kw": 0.4, "devices": devices}).encode()
        assert not controller.on_reading("home-1", payload)

    def shift_kwh(replan: PlanningRun) -> float:
        """Return by how much the re-plan moves the balance of stored energy."""
        settings = snapshot_at_gate_closure(site, replan, inputs_of(site, DAY))
        day = fix_elapsed_intervals(settings, open_scenario(settings.data_folder).day(), base_mva)
        fixed = next(model for model in day.sites if model.name == "home-1")
        is_equality = home.row_lower == home.row_upper
        return 1e3 * base_mva * np.sum(fixed.row_upper[is_equality] - home.row_upper[is_equality])

    battery = next(device for device in scenario.devices if device.name == "battery-1")
    planned_kwh = 1e3 * battery.energy_initial_mwh
    publish(planned_kwh + 4)
    replan = PlanningRun(now_s + 30, str(DAY), "01:00")
    assert shift_kwh(replan) == pytest.approx(4, abs=0.01)
    publish(planned_kwh + 2)
    assert shift_kwh(replan) == pytest.approx(4, abs=0.01), "a restart bids the same"
    assert shift_kwh(PlanningRun(now_s + 600, str(DAY), "01:10")) == pytest.approx(0, abs=1e-6)


def test_the_community_price_needs_a_unit_and_a_daily_deployment(tmp_path: Path) -> None:
    options = ("init", tmp_path / "grid", "--scenario", "six-bus", "--community-price")
    with pytest.raises(InputError, match="a number with a unit"):
        veilgrid(*options, "0.12", "--closes", "12:00")
    with pytest.raises(InputError, match="needs --closes"):
        veilgrid(*options, "0.12 EUR/kWh")


def test_a_stored_envelope_limits_the_controller_and_is_served(site: Settings) -> None:
    site = replaced(site, deployment=replace(site.deployment, risk=0.01))
    closed = bid(site)
    scenario = open_scenario(closed.data_folder)
    home = next(model for model in scenario.day().sites if model.name == "home-1")
    base_mva, now_s = scenario.network.base_mva, scenario.horizon.local_time(13).timestamp()
    store_plan(closed, [site_plan_json(home, home.uncontrolled, base_mva, payment=0, cost_alone=0)])
    controller = Controller(site, lambda: now_s)
    controller.step()
    # Import may grow to the end of its path, and export to half of the plan.
    controller.take_envelope_summand(str(DAY)).on_sum(np.repeat([[3.0], [0.5]], 25, axis=1), 3)
    planned_kw = 1e3 * (scenario.devices[0].available_mw[13] - home.load_p[13] * base_mva)
    (signals,) = StoredPlans(site, ()).signals()
    assert signals.intervals[13].export_max_kw == pytest.approx(planned_kw / 2, abs=1e-5)

    restarted = Controller(site, lambda: now_s)
    restarted.step()
    assert restarted.take_envelope_summand(str(DAY)) is None
    devices = {"roof-1": {"kw": 7, "available_kw": 7}, "battery-1": {"kw": 0, "kwh": 10}}
    restarted.on_reading("home-1", json.dumps({"grid_kw": -7, "devices": devices}).encode())
    restarted.step()
    export_kw = sum(setpoint.kw for setpoint in restarted.setpoints().values())
    assert export_kw == pytest.approx(planned_kw / 2, abs=1e-3)


def test_a_party_computes_envelopes_only_for_all_sites_of_the_run(site: Settings) -> None:
    site = replaced(site, deployment=replace(site.deployment, risk=0.01))
    directory = with_bulletins(site, [DAY])
    assert envelope_query(directory, str(DAY), dict.fromkeys("abc", 1)) is None
    assert envelope_query(directory, str(DAY), {"site-1": 1}) is None  # The group is too small.
