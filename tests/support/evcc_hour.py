"""A battery and a car behind a real evcc follow a community for an hour; see `real_evcc`.

The tariff is flat and the home has no sun, so only the community can move its devices: the
neighbours' PV has a surplus in some quarter hours. Operator, parties and members are real
processes. Their clock begins at yesterday's gate closure, and is the real one after the plan.
"""

import contextlib
import os
import re
import secrets
import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path
from statistics import fmean
from typing import NamedTuple
from zoneinfo import ZoneInfo

from tests.support.community import veilgrid
from tests.support.connected_home import ZONE, settings_of
from tests.support.evcc_site import BATTERY_KW, SimulatedHome, ask, running_evcc, wait_for
from tests.support.free_ports import free_ports
from tests.support.shifted_clock import ShiftedClock
from veilgrid.community.settings import local_node_files
from veilgrid.home.add_device import add_device
from veilgrid.home.connectors.abilities import load_results
from veilgrid.home.connectors.connection import load_connection, load_report
from veilgrid.home.devices.wishes import Departure, Wishes, save_wishes
from veilgrid.runtime.supervisor.fork_server import child_environment

MEMBERS = {"anna": "home-2", "ben": "home-6", "cleo": "home-4"}
NEIGHBOURS = ("home-1", "home-3", "home-5")
CAR = {"device": "car", "bus": "home-2", "kind": "ev_charger", "charge_max_kw": "11"}
CAR |= {"energy_required_kwh": "1", "window_start": "02:00", "window_end": "03:00"}
QUARTER_S, HOUR_S, SAMPLE_S = 900, 3600, 10


class Sample(NamedTuple):
    time_s: float
    is_sunny: bool
    is_live: bool
    mode: str
    battery_kw: float
    car_kw: float


def quarter_of(time_s: float) -> int:
    return int(time_s // QUARTER_S)


def clock_text(time_s: float) -> str:
    return f"{datetime.fromtimestamp(time_s, ZoneInfo(ZONE)):%H:%M}"


def found(folder: Path, sunny: set[int]) -> None:
    street = folder / "street"
    veilgrid("new", "street", street, "--time-zone", ZONE)
    rows = [f"pv-{bus},{bus},pv,15" for bus in NEIGHBOURS]
    (street / "devices.csv").write_text("\n".join(["device,bus,kind,p_max_kw", *rows]))
    (street / "heat_kw.csv").unlink()
    text = (street / "scenario.toml").read_text()
    (street / "scenario.toml").write_text(re.sub(r"(?m)^(interval_minutes) = 60", r"\1 = 15", text))
    loads = "time," + ",".join(f"home-{number}" for number in range(1, 7)) + "\n00:00" + ",0.8" * 6
    (street / "load_p_kw.csv").write_text(loads)
    times = {clock_text(quarter * QUARTER_S) for quarter in sunny}
    rows = [",".join(["time", *(f"pv-{bus}" for bus in NEIGHBOURS)])]
    for minutes in range(0, 1440, 15):
        start = f"{minutes // 60:02}:{minutes % 60:02}"
        rows.append(start + (",12" if start in times else ",0") * len(NEIGHBOURS))
    (street / "available_kw.csv").write_text("\n".join(rows))
    (street / "tariff.csv").write_text("time,buy [EUR/kWh],sell [EUR/kWh]\n00:00,0.30,0.08\n")
    options: list[object] = ["--closes", "23:00", "--zone", ZONE, "--community-price", "dynamic"]
    options += [part for bus in NEIGHBOURS for part in ("--hosted", bus)]
    for name, bus in MEMBERS.items():
        veilgrid("join", folder / name, "--bus", bus)
        options += ["--request", folder / name / f"{name}.request"]
    veilgrid("init", folder / "dso", "--scenario", street, *options)
    for name in MEMBERS:
        veilgrid("join", folder / name, folder / "dso" / "bundles" / f"{name}.bundle")


def serve_tariff(member: Path) -> dict:
    """Let a member's process serve its prices; return evcc's source for them, as in the manual."""
    token, port = secrets.token_hex(), free_ports(1)
    (member / "device-token").touch(0o600)
    (member / "device-token").write_text(token)
    with (member / "nodes" / "anna-site.toml").open("a") as file:
        file.write(f'\n[http]\naddress = "127.0.0.1:{port}"\ntoken_file = "../device-token"\n')
    url = f"http://127.0.0.1:{port}/sites/home-2/tariff/grid"
    command = f"curl -sf -H 'Authorization: Bearer {token}' {url} || echo []"
    return {"source": "script", "cmd": f'sh -c "{command}"'}


@contextlib.contextmanager
def running_nodes(folder: Path, clock: ShiftedClock) -> Iterator[dict[str, subprocess.Popen]]:
    environment = child_environment() | {"CLOCK_SHIFT_FILE": str(clock.path)}
    processes = {}
    with contextlib.ExitStack() as stack:
        for config in (
            path for host in ("dso", *MEMBERS) for path in local_node_files(folder / host)
        ):
            log = stack.enter_context((folder / f"{config.stem}.log").open("wb"))
            command = [sys.executable, "-m", "tests.support.evcc_hour", "node", config]
            process = subprocess.Popen(command, env=environment, stdout=log, stderr=log)
            processes[config.stem] = stack.enter_context(process)
            stack.callback(process.kill)
        yield processes


def follow_community(program: Path, folder: Path) -> None:
    now = datetime.now(ZoneInfo(ZONE))
    assert 3 <= now.hour < 21, f"start between 03:00 and 21:00 in {ZONE}"
    last = quarter_of(time.time() + HOUR_S + 420)
    sunny = {last - 4, last - 2, last, last + 1}
    clock, member = ShiftedClock(folder / "clock"), folder / "anna"
    clock.set((now - timedelta(1)).replace(hour=23, minute=0, second=0))
    with clock.installed():
        found(folder, sunny)
    tariff, settings = serve_tariff(member), settings_of(member)
    add_device(settings.owner_folder, CAR)
    with (
        contextlib.closing(SimulatedHome()) as home,
        running_evcc(program, folder / "evcc", home, tariff) as url,
    ):
        veilgrid("connect", "evcc", member, url, "--battery-kw", BATTERY_KW)
        (settings.owner_folder / "available_kw.csv").write_text("time,solar\n00:00,0.001\n")
        with running_nodes(folder, clock) as processes:
            log = folder / "anna-site.log"
            wait_for("the day is planned", lambda: "the day-ahead sums" in log.read_text(), 900)
            clock.set(datetime.now(ZoneInfo(ZONE)))
            veilgrid("connect", "evcc", member, "--control")
            connection = load_connection(settings)
            wait_for(
                "the battery has passed its test",
                lambda: load_results(settings, connection)["battery"].state == "passed",
                600,
            )
            samples = _run_hour(member, home, sunny)
            wait_for("a command is in force", lambda: home.mode != "normal", QUARTER_S)
            print(f"killed with the battery in {home.mode} and the car at {home.car_kw:.1f} kW")
            processes["anna-site"].kill()
            wait_for("the battery has its own control", lambda: home.mode == "normal", 90)
        point = lambda: ask(url, "state")["loadpoints"][0]  # noqa: E731
        wait_for("the car's plan has ended", lambda: not point()["effectivePlanTime"], 600)
        wait_for("the car waits for sun, as it would by itself", lambda: not home.car_kw, 400)
        assert (point()["mode"], point()["maxCurrent"], home.mode) == ("pv", 16, "normal")
    _judge(samples)


def _run_hour(member: Path, home: SimulatedHome, sunny: set[int]) -> list[Sample]:
    settings, began_s, samples = settings_of(member), time.time(), []
    departure_s = began_s + HOUR_S + 120
    sunny_s = sum(quarter_of(time_s) in sunny for time_s in range(int(began_s), int(departure_s)))
    wish = Departure(round(0.85 * 11 * sunny_s / HOUR_S, 1), departure_s, began_s, is_plugged=True)
    print(f"the car needs {wish.kwh} kWh by {clock_text(departure_s)}")
    save_wishes(settings, {"home-2": Wishes(departures={"car": wish})})
    home.is_plugged, last = True, None
    while (now_s := time.time()) < began_s + HOUR_S:
        is_live = _is_live(member)
        powers_kw = home.battery_kw, home.car_kw
        samples.append(Sample(now_s, quarter_of(now_s) in sunny, is_live, home.mode, *powers_kw))
        if (state := (samples[-1][1:], [*map(str, load_report(settings).problems)])) != last:
            print(clock_text(now_s), *(last := state))
        time.sleep(SAMPLE_S)
    return samples


def _is_live(member: Path) -> bool:
    modes = (member.parent / "anna-site.log").read_text().split("control mode of home-2 is now ")
    return modes[-1].startswith("live")


def _judge(samples: list[Sample]) -> None:
    means = {}
    for is_sunny in (True, False):
        part = [sample for sample in samples if sample.is_sunny == is_sunny]
        means[is_sunny] = fmean(s.battery_kw for s in part), fmean(s.car_kw for s in part)
        text = "{} the neighbours' surplus: battery {:+.2f} kW, car {:.2f} kW"
        print(text.format("with" if is_sunny else "without", *means[is_sunny]))
    print(f"the signal was live for {(share := fmean(s.is_live for s in samples)):.0%} of the hour")
    assert share > 0.9
    assert means[True][0] < -0.5 * BATTERY_KW
    assert means[False][0] > -0.2 * BATTERY_KW
    assert means[True][1] > 3 * means[False][1]


if __name__ == "__main__":
    with ShiftedClock(Path(os.environ["CLOCK_SHIFT_FILE"])).installed():
        from veilgrid.cli import main

        sys.exit(main())
