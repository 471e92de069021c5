"""Live control as real processes on the real clock, with mosquitto and lagging simulated devices.

    python -m tests.support.live_run MINUTES FOLDER [--local-hour H] [--hardware typical|modes]

The example street runs with a site process for each home. Its time zone is chosen so that the run
begins in the given hour. The households are those of `backtest --hardware`, and talk MQTT only.
FOLDER receives the logs, `summary.json` and `live-run.png`.
"""

import argparse
import contextlib
import json
import queue
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import numpy as np
import paho.mqtt.client as mqtt

from tests.e2e.test_device_link import mosquitto
from tests.support.community import veilgrid
from tests.support.free_ports import free_ports
from tests.support.simulated_homes import command_of, topic_and_payload
from veilgrid.admin.next_day import set_toml_keys
from veilgrid.backtesting.hardware import HARDWARE
from veilgrid.backtesting.household import Household
from veilgrid.community.settings import node_files, read_settings
from veilgrid.feeds.mqtt import Broker
from veilgrid.forecast.rolling import slice_scenario
from veilgrid.node.health import query_health
from veilgrid.scenario.folders import open_scenario, save_scenario

HOMES = [f"home-{number}" for number in range(1, 7)]
INTERVAL_S = 900
_START_TIMEOUT_S = 900.0
_OFFSET = 30
_VEILGRID = [sys.executable, "-c", "import sys; from veilgrid.cli import main; sys.exit(main())"]


class LiveRun:
    """The deployment, the households, and the record of what they did."""

    def __init__(self, folder: Path, local_hour: int, hardware: str, *init_options: str) -> None:
        self.folder, self.dso, self.hardware = folder, folder / "dso", HARDWARE[hardware]
        ahead = (local_hour - datetime.now(UTC).hour + 12) % 24 - 12
        self.zone = ZoneInfo(f"Etc/GMT{-ahead:+d}")
        self.broker = Broker(host="127.0.0.1", port=free_ports(1))
        self.client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2)
        self.inbox: queue.SimpleQueue[tuple[str, str]] = queue.SimpleQueue()
        self.processes: list[subprocess.Popen[bytes]] = []
        self.series: dict[str, list[float]] = defaultdict(list)
        self.changes: dict[str, list[tuple[float, str, float]]] = defaultdict(list)
        self.messages, self.rejections = Counter[str](), set[str]()
        self._set_up(init_options)

    def _set_up(self, init_options: tuple[str, ...]) -> None:
        street, today = self.folder / "street", datetime.now(self.zone).date()
        veilgrid("new", "street", street, "--time-zone", self.zone.key, "--day", today)
        settings = street / "scenario.toml"
        settings.write_text(set_toml_keys(settings.read_text(), {"interval_minutes": "15"}))
        scenario = open_scenario(street)
        if self.hardware.has_modes:
            devices = [
                replace(device, live_control="modes") if device.kind == "battery" else device
                for device in scenario.devices
            ]
            scenario = replace(scenario, devices=tuple(devices))
            street = save_scenario(scenario, self.folder / "street-modes")
        self.scenario, ports, requests = scenario, free_ports(2 * _OFFSET), []
        for number, home in enumerate(HOMES):
            veilgrid(
                "join", self.folder / home, "--bus", home, "--base-port", ports + 16 + 2 * number
            )
            requests += ["--request", self.folder / home / f"{home}.request"]
        veilgrid(
            *("init", self.dso, "--scenario", street, "--base-port", ports, *requests),
            *("--closes", "23:59", "--zone", self.zone.key, "--community-price", "dynamic"),
            *init_options,
        )
        keys = {"bulletin_port": free_ports(1), "service_offset": _OFFSET, "patience_s": 300}
        path = self.dso / "deployment.toml"
        path.write_text(set_toml_keys(path.read_text(), {k: str(v) for k, v in keys.items()}))
        veilgrid("key", "rotate", self.dso)
        for home in HOMES:
            bundle = self.dso / "bundles" / f"{home}.bundle"
            veilgrid("join", self.folder / home, bundle, "--mqtt", self.broker.address)
            scenario.own_part([home]).write(self.folder / home / "sites" / f"{home}-site")

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run the broker and all processes, and wait for today's plan."""
        with mosquitto(self.broker, self.folder):
            self.client.on_message = lambda _client, _data, message: self.inbox.put(
                (message.topic, message.payload.decode())
            )
            self.client.connect(self.broker.host, self.broker.port)
            topics = ("+/setpoint", "+/power", "+/taken", "sites/+/meter/taken")
            self.client.subscribe([(f"veilgrid/{topic}", 0) for topic in topics])
            self.client.loop_start()
            try:
                configs = {path.stem: path for path in node_files(self.dso)}
                configs |= {f"{home}-site": self._config(home) for home in HOMES}
                for config in configs.values():
                    with (self.folder / f"{config.stem}.log").open("ab") as log:
                        command = [*_VEILGRID, "node", config]
                        self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))
                self._await_plan()
                yield
            finally:
                for process in self.processes:
                    process.terminate()
                for process in self.processes:
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        process.wait(20)
                    process.kill()
                self.client.disconnect()
                self.client.loop_stop()

    def _config(self, home: str) -> Path:
        return self.folder / home / "nodes" / f"{home}-site.toml"

    def _await_plan(self) -> None:
        logs = [self.folder / f"{home}-site.log" for home in HOMES]
        deadline = time.monotonic() + _START_TIMEOUT_S
        while not all("the day-ahead sums of" in log.read_text() for log in logs):
            assert all(process.poll() is None for process in self.processes), "a process has ended"
            assert time.monotonic() < deadline, f"there is no plan; see the logs in {self.folder}"
            time.sleep(1.0)

    def _households(self, now_s: float) -> dict[str, Household]:
        """Return the households at the start of the present interval, with half-full stores."""
        horizon = self.scenario.horizon
        first = int((now_s - horizon.local_time(0).timestamp()) // INTERVAL_S)
        stored_mwh = {
            device.name: 0.5 * device.energy_max_mwh
            for device in self.scenario.devices
            if device.kind in ("battery", "heat_pump")
        }
        rest = slice_scenario(self.scenario, first, horizon.interval_count, stored_mwh)
        return {home: Household.of(rest, home, self.hardware, n) for n, home in enumerate(HOMES)}

    def run(self, minutes: float) -> None:
        """Let the households live for some minutes, and record them every second."""
        began_s, setpoints = time.time(), dict[str, dict]()
        households = self._households(began_s)
        for household in households.values():
            household.advance(began_s)
        while (now_s := time.time()) < began_s + 60 * minutes:
            while not self.inbox.empty():
                topic, payload = self.inbox.get()
                self.messages[topic] += 1
                if topic.endswith("/setpoint"):
                    setpoints[topic.split("/")[1]] = json.loads(payload)
                elif topic.endswith("/taken") and payload != "yes":
                    self.rejections.add(f"{topic}: {payload}")
            self.series["time"].append(now_s)
            for home, household in households.items():
                for reading in household.advance(now_s):
                    self.client.publish(*topic_and_payload(home, reading))
                self.series[home].append(household._grid_kw)
                for name, appliance in household.appliances.items():
                    self.series[name].append(-appliance.demand)
                    command = command_of(name, setpoints.get(name, {}), now_s)
                    if not self.changes[name] or self.changes[name][-1][1:] != command[1:3]:
                        self.changes[name].append((now_s, command.mode, command.kw))
                        household.send(command)
            time.sleep(1.0 - time.time() % 1.0)

    def summary(self) -> dict:
        """Return the counts of commands and signals, and every warning of the homes."""
        health = {h: query_health(read_settings(self._config(h)).file.status)[1] for h in HOMES}
        total_kw = np.sum([self.series[home] for home in HOMES], axis=0)
        intervals = np.array(self.series["time"]) // INTERVAL_S
        return {
            "minutes": round(np.ptp(self.series["time"]) / 60, 1),
            "command_changes": {name: len(rows) - 1 for name, rows in self.changes.items()},
            "power_messages": {n: self.messages[f"veilgrid/{n}/power"] for n in self.changes},
            "community_mean_kw": {
                f"{self._time(INTERVAL_S * k):%H:%M}": round(total_kw[intervals == k].mean(), 3)
                for k in np.unique(intervals)
            },
            "sums": {home: state["sums"] for home, state in health.items()},
            "problems": {
                home: state["service_failures"] | state["service_warnings"]
                for home, state in health.items()
            },
            "rejected_readings": sorted(self.rejections),
            "tracebacks": [
                p.name for p in self.folder.glob("*.log") if "Traceback" in p.read_text()
            ],
        }

    def _time(self, time_s: float) -> datetime:
        return datetime.fromtimestamp(time_s, self.zone).replace(tzinfo=None)

    def plot(self, path: Path) -> None:
        """Plot the community's exchange, and each device's true power against its commands."""
        from matplotlib.dates import DateFormatter
        from matplotlib.figure import Figure

        seconds = np.array(self.series["time"])
        times, intervals = [*map(self._time, seconds)], seconds // INTERVAL_S
        figure = Figure(figsize=(12, 3.0 + 1.4 * len(self.changes)), layout="constrained")
        ratios = [2.2] + [1] * len(self.changes)
        top, *rows = figure.subplots(len(ratios), sharex=True, height_ratios=ratios)
        total_kw, mean_kw = np.sum([self.series[home] for home in HOMES], axis=0), []
        for interval in np.unique(intervals):
            part = total_kw[intervals == interval]
            mean_kw += [*(np.cumsum(part) / np.arange(1, len(part) + 1))]
        top.plot(times, total_kw, color="0.55", linewidth=1, label="net import")
        top.plot(times, mean_kw, color="black", label="its mean since the interval began")
        top.set(ylabel="community, kW", title="Live control on the real clock")
        for axes, (name, changes) in zip(rows, self.changes.items(), strict=True):
            index = np.searchsorted([change[0] for change in changes], seconds, side="right") - 1
            commanded = [changes[i][2] if changes[i][1] == "power" else np.nan for i in index]
            axes.plot(times, self.series[name], color="tab:blue", label="true feed-in")
            axes.plot(times, commanded, "--", color="tab:orange", label="set-point")
            for time_s, mode, _ in changes:
                axes.axvline(self._time(time_s), color="tab:orange", linewidth=0.5)
                if mode != "power":
                    position = self._time(time_s), 0.85
                    axes.annotate(f" {mode}", position, xycoords=("data", "axes fraction"), size=8)
            axes.set_ylabel(f"{name}, kW")
        for axes in (top, *rows):
            axes.axhline(0.0, color="0.8", linewidth=0.8, zorder=0)
            for interval in np.unique(intervals)[1:]:
                axes.axvline(self._time(INTERVAL_S * interval), color="0.3", linestyle=":")
        for axes in (top, rows[0]):
            axes.legend(loc="lower right", fontsize=8)
        rows[-1].xaxis.set_major_formatter(DateFormatter("%H:%M:%S"))
        figure.savefig(path, dpi=100)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("minutes", type=float)
    parser.add_argument("folder", type=Path, help="a new folder for the deployment and the results")
    parser.add_argument("--local-hour", type=int, default=18, choices=range(1, 22))
    parser.add_argument("--hardware", default="typical", choices=("typical", "modes"))
    options = parser.parse_args()
    options.folder.mkdir(parents=True)
    run = LiveRun(options.folder.absolute(), options.local_hour, options.hardware)
    with run.running():
        print(f"planned; the households run for {options.minutes:g} minutes", flush=True)
        try:
            run.run(options.minutes)
        finally:
            run.plot(options.folder / "live-run.png")
        summary = json.dumps(run.summary(), indent=2)
    (options.folder / "summary.json").write_text(summary)
    print(summary)


if __name__ == "__main__":
    main()
