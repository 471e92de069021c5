"""A street that plans, controls and bills for days, as real processes on an accelerated clock.

    python -m tests.support.service_days [DAYS [HOURS_PER_INTERVAL [FOLDER]]]

Four organisations run one party each. The clock jumps from gate closure to noon, where simulated
meters feed the live control through mosquitto, and on to the next gate closure.
"""

import contextlib
import json
import os
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, date, datetime, timedelta
from functools import partial
from pathlib import Path

import numpy as np
import paho.mqtt.client as mqtt

from tests.e2e.test_device_link import mosquitto
from tests.support.community import veilgrid
from tests.support.free_ports import free_ports
from veilgrid.billing.archive import load_period
from veilgrid.billing.totals import MeterSeries, compute_totals
from veilgrid.deploy.mqtt import Broker
from veilgrid.deploy.next_day import with_keys
from veilgrid.grid.devices import Battery
from veilgrid.scenario.folders import open_scenario, save_scenario
from veilgrid.scenario.scenario import Scenario

ORGANISATIONS = {"coop": "home-1", "third": "home-2", "fourth": "home-6"}
"""Each runs a party and a home. The operator's host runs the fourth party."""
HOMES = {"dora": "home-3", "emil": "home-4", "fay": "home-5"}
TIMEOUT_S = 600.0
_OFFSET = 10
_ROOT = Path(__file__).parents[2]


class Street:
    """The folders, processes, clock and simulated meters of a community."""

    def __init__(self, home: Path, homes: dict[str, str], hours: int, period: str) -> None:
        self.home, self.dso, self.hours = home, home / "dso", hours
        self.members = ORGANISATIONS | homes
        self.first = datetime.now(UTC).date() + timedelta(2)
        self.broker = Broker(host="127.0.0.1", port=free_ports(1))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.readings: dict[str, dict] = {}
        self.setpoints: dict[str, dict] = {}
        self.metered: dict[tuple[str, date], np.ndarray] = {}
        self.scenario = self._scenario()
        self.set_clock(self.first - timedelta(1), 14)
        ports, options = free_ports(2 * _OFFSET), []
        for number, (name, bus) in enumerate(self.members.items()):
            role = ("--role", "party") * (name in ORGANISATIONS)
            veilgrid(
                "join", home / name, "--bus", bus, *role, "--base-port", ports + 3 + 2 * number
            )
            options += ["--request", home / name / f"{name}.request"]
        veilgrid(
            *("init", self.dso, "--scenario", save_scenario(self.scenario, home / "small")),
            *("--closes", "13:30", "--prices", home / "prices-{date}.json", "--valid-days", 365),
            *("--community-price", "0.15 EUR/kWh", "--base-port", ports, *options),
        )
        keys = {"bulletin_port": free_ports(1), "service_offset": _OFFSET, "patience_s": 40}
        keys |= {"billing_period": period, "billing_wait_hours": 1}
        path = self.dso / "deployment.toml"
        path.write_text(with_keys(path.read_text(), {k: json.dumps(v) for k, v in keys.items()}))
        veilgrid("key", "rotate", self.dso, "--valid-days", 365)
        for name in self.members:
            self.take_bundle(name)

    def _scenario(self) -> Scenario:
        """Return the example street with its roofs and batteries."""
        folder = self.home / "street"
        veilgrid("new", "street", folder)
        keys = {"interval_minutes": str(60 * self.hours), "time_zone": '"UTC"'}
        settings, devices = folder / "scenario.toml", folder / "devices.csv"
        settings.write_text(with_keys(settings.read_text(), keys))
        rows = devices.read_text().splitlines(keepends=True)
        devices.write_text("".join(row for row in rows if not row.startswith("car")))
        street = open_scenario(folder)
        kept = tuple(one for one in street.devices if one.kind in ("pv", "battery"))
        return replace(street, devices=kept)

    def take_bundle(self, name: str) -> None:
        bundle = self.dso / "bundles" / f"{name}.bundle"
        veilgrid("join", self.home / name, bundle, "--mqtt", self.broker.address)

    def set_clock(self, day: date, hour: float) -> None:
        moment = datetime(day.year, day.month, day.day, tzinfo=UTC) + timedelta(hours=hour)
        (self.home / "shift.new").write_text(str(moment.timestamp() - time.time()))
        (self.home / "shift.new").replace(self.home / "shift")

    def host(self, node: str) -> Path:
        name = node.rpartition("-")[0]
        return self.home / name if (self.home / name / "nodes").is_dir() and name else self.dso

    def own(self, name: str) -> Path:
        return self.home / name / "sites" / f"{name}-site"

    def start(self, *nodes: str) -> None:
        for node in nodes:
            config = self.host(node) / "nodes" / f"{node}.toml"
            with (self.home / f"{node}.log").open("ab") as log:
                self.processes[node] = subprocess.Popen(
                    [sys.executable, "-m", "tests.support.shifted_clock", "node", config],
                    cwd=_ROOT,
                    env=os.environ | {"CLOCK_SHIFT_FILE": str(self.home / "shift")},
                    stdout=log,
                    stderr=subprocess.STDOUT,
                )

    def stop(self, *nodes: str) -> None:
        processes = [self.processes.pop(node) for node in nodes]
        for process in processes:
            process.terminate()
        deadline = time.monotonic() + 60
        for process in processes:
            try:
                process.wait(max(deadline - time.monotonic(), 0.1))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run the broker, the meters and all processes."""
        client, done = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2), threading.Event()

        def on_message(_client: object, _data: object, message: mqtt.MQTTMessage) -> None:
            self.setpoints[message.topic.split("/")[1]] = json.loads(message.payload)

        def send_readings() -> None:
            while not done.wait(0.5):
                for bus, reading in list(self.readings.items()):
                    client.publish(f"veilgrid/sites/{bus}/meter/set", json.dumps(reading))

        with mosquitto(self.broker, self.home):
            client.on_message = on_message
            client.connect(self.broker.host, self.broker.port)
            client.subscribe("veilgrid/+/setpoint")
            client.loop_start()
            meters = threading.Thread(target=send_readings)
            meters.start()
            try:
                self.start("operator", "party-1", "site-1")
                self.start(*(f"{name}-party" for name in ORGANISATIONS))
                self.start(*(f"{name}-site" for name in self.members))
                yield
            finally:
                self.stop(*self.processes)
                done.set()
                meters.join()
                client.disconnect()
                client.loop_stop()

    def log(self, node: str) -> str:
        return (self.home / f"{node}.log").read_text()

    def wait(self, is_done: Callable[[], object], what: str) -> float:
        """Wait for a condition, and return the seconds that it took."""
        began = time.monotonic()
        while not is_done():
            is_alive = all(process.poll() is None for process in self.processes.values())
            if not is_alive or time.monotonic() - began > TIMEOUT_S:
                logs = "".join(self.log(node)[-1500:] for node in self.processes)
                raise AssertionError(f"{what} has not happened; {self.setpoints}\n{logs}")
            time.sleep(0.05)
        return time.monotonic() - began

    def online(self) -> list[str]:
        return [name for name in self.members if f"{name}-site" in self.processes]

    def publish_prices(self, day: date) -> None:
        """Write a flat price that differs from day to day."""
        span = {"start": f"{day}T00:00:00Z", "end": f"{day + timedelta(1)}T00:00:00Z"}
        price = 0.30 + 0.01 * ((day - self.first).days % 7)
        (self.home / f"prices-{day}.json").write_text(json.dumps([{**span, "value": price}]))

    def plans(self, day: date) -> dict[str, dict]:
        """Wait for the plans of all members that are online."""
        paths = {
            name: self.home / name / "plans" / str(day) / f"{name}-site.json"
            for name in self.online()
        }
        self.wait(lambda: all(path.exists() for path in paths.values()), f"the plan of {day}")
        plans = {name: json.loads(path.read_text()) for name, path in paths.items()}
        assert {plan["status"] for plan in plans.values()} == {"converged"}, plans
        return plans

    def measure(self, bus: str, load_kw: float) -> None:
        """Let a home report a load while its roof is dark and its battery is idle and half full."""
        devices = {
            one.name: {"kw": 0.0} | ({"kwh": 500 * one.energy_max_mwh} if is_battery else {})
            for one in self.scenario.devices
            if one.bus == bus
            for is_battery in [one.kind == "battery"]
        }
        self.readings[bus] = {"grid_kw": load_kw, "devices": devices}

    def wait_for_batteries(self, mode: str, total_kw: float) -> float:
        """Wait until the batteries of the homes with readings feed in so much, in this mode."""
        names = [d.name for d in self.scenario.devices if d.kind == "battery"]
        names = [n for n in names if any(n in one["devices"] for one in self.readings.values())]

        def is_reached() -> bool:
            setpoints = [self.setpoints.get(name, {}) for name in names]
            return all(one.get("mode") == mode for one in setpoints) and (
                abs(sum(one["kw"] for one in setpoints) - total_kw) < 0.002
            )

        return self.wait(is_reached, f"{total_kw} kW in the mode {mode}")

    def control(self, day: date) -> float:
        """Check that the batteries cover a neighbour's load; return the reaction time in s."""
        self.set_clock(day, 12.1)
        for name in self.online():
            self.measure(self.members[name], 0.1)
        total_kw = 0.1 * len(self.online())
        self.wait_for_batteries("live", total_kw)
        self.measure("home-2", 0.5)
        return self.wait_for_batteries("live", total_kw + 0.4)

    def write_readings(self, name: str, day: date, seed: int = 0) -> None:
        """Write a day's energy readings, as a meter gateway would."""
        bus = self.members[name]
        generator = np.random.default_rng([seed, (day - self.first).days, int(bus[-1])])
        kwh = self.metered[bus, day] = generator.uniform(-1.0, 1.5, 24 // self.hours).round(3)
        rows = [f"{day}T{self.hours * t:02}:00Z,{value}\n" for t, value in enumerate(kwh)]
        folder = self.own(name) / str(day)
        folder.mkdir(exist_ok=True)
        (folder / ".new").write_text(f"time,{bus}\n{''.join(rows)}")
        (folder / ".new").replace(folder / "readings_kwh.csv")

    def check_bill(self, folder_name: str) -> None:
        """Wait until a bill equals the open calculation, and each member has its own statement."""

        def is_right() -> bool:
            folder = self.dso / "plans" / "bills" / folder_name
            if not folder.exists():
                return False
            bill = load_period(folder).bill
            days = sorted({moment.date() for moment in bill.terms.horizon.local_times()})
            zeros = np.zeros(24 // self.hours)
            series = {
                member.name: MeterSeries(
                    np.concatenate([self.metered.get((member.name, day), zeros) for day in days]), 0
                )
                for member in bill.terms.members
            }
            expected = compute_totals(bill.terms, series, None).members
            if any(
                abs(getattr(totals, name) - getattr(statement.totals, name)) > 2
                for totals, statement in zip(expected, bill.statements, strict=True)
                for name in totals.__struct_fields__
            ):
                return False
            for name in self.online():
                own = tuple(one for one in bill.statements if one.member == self.members[name])
                kept = self.home / name / "plans" / "bills" / folder_name
                if own and not (kept.exists() and load_period(kept).bill.statements == own):
                    return False
            return True

        self.wait(is_right, f"the bill {folder_name}")


def run_days(home: Path, count: int, hours: int) -> None:
    """Run six homes for some days, with a join, a new battery, two outages and a member leaving."""
    street = Street(home, {name: HOMES[name] for name in ("dora", "emil")}, hours, "day")
    days = [street.first + timedelta(number) for number in range(count)]
    for day in [*days, days[-1] + timedelta(1)]:
        street.publish_prices(day)
    with street.running():
        for number, day in enumerate(days):
            street.plans(day)
            reaction_s = street.control(day)
            print(f"{day}: planned for {len(street.online())} homes, reaction {reaction_s:.1f} s")
            street.readings.clear()
            for name in street.members:
                if (street.home / name / "plans").exists():
                    street.write_readings(name, day)
            _close_gate(street, day, number + 1, count)
        street.plans(days[-1] + timedelta(1))
        street.set_clock(days[-1], 26)
        for day in days:
            street.check_bill(str(day))
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    print(f"{count} bills equal the open calculation; {usage.ru_utime + usage.ru_stime:.0f} CPU s")


def _close_gate(street: Street, day: date, following: int, count: int) -> None:
    """Let the events of the following day happen, and move the clock past its gate closure."""
    joins, fails, crashes, leaves = (round(count * share) for share in (0.2, 0.4, 0.6, 0.8))
    if following == joins:
        veilgrid("join", street.home / "fay", "--bus", HOMES["fay"])
        veilgrid("member", "add", street.dso, street.home / "fay" / "fay.request")
        street.members["fay"] = HOMES["fay"]
        street.take_bundle("fay")
        _buy_battery(street, "emil")
    if following == leaves:
        veilgrid("member", "leave", street.home / "emil")
        del street.members["emil"]
    outages = {"dora-site": (fails, fails + 2), "third-party": (crashes, crashes + 1)}
    street.stop(*(node for node, (first, _) in outages.items() if following == first))
    returning = [node for node, (_, end) in outages.items() if following == end]
    for node in returning + ["fay-site"] * (following == joins):
        (street.home / f"{node}.log").write_text("")
        street.start(node)
        street.wait(partial(street.log, node), f"the start of {node}")
    street.set_clock(day, 14)


def _buy_battery(street: Street, name: str) -> None:
    old = next(one for one in street.scenario.devices if isinstance(one, Battery))
    new = replace(old, name="battery-new", bus=street.members[name])
    street.scenario = replace(street.scenario, devices=(*street.scenario.devices, new))
    street.scenario.own_part([new.bus]).write(street.own(name))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        count, hours, home = (*sys.argv[1:], *("30", "1", scratch)[len(sys.argv) - 1 :])
        run_days(Path(home), int(count), int(hours))
