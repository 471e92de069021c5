"""The services of a deployment in one process, on a simulated clock, for tests of its billing.

The folders are made by the real commands, and the operator, the parties and the sites are the
machines that the processes run. Planning is replaced by storing each day's bulletin on all hosts.
"""

import copy
import heapq
import itertools
import json
import shutil
from collections import defaultdict
from collections.abc import Callable
from datetime import date, datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec
import numpy as np

from tests.support.community import veilgrid
from veilgrid.deploy.daily.messages import DailyInputs, OperatorInputs
from veilgrid.deploy.daily.store import save_record
from veilgrid.deploy.next_day import set_toml_keys
from veilgrid.deploy.service.billing.bill_status import RunStatus, status_path
from veilgrid.deploy.service.billing.bills import Archive
from veilgrid.deploy.service.controller import Controller
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.messages import Message
from veilgrid.deploy.service.operator import OperatorService
from veilgrid.deploy.service.party import PartyService
from veilgrid.deploy.service.site import SiteService
from veilgrid.deploy.settings import Settings, read_settings
from veilgrid.grid.horizon import Horizon
from veilgrid.machine import START, Compute, Computed, Received, Send, SetTimer, TimerFired
from veilgrid.report.statements import render_files
from veilgrid.runtime.codec import Codec

ZONE = ZoneInfo("Europe/Berlin")
BUSES = {"anna": "home-1", "ben": "home-2", "cara": "home-3", "dora": "home-4", "emil": "home-5"}
PARTIES = ("party-1", "party-2", "party-3")


def horizon_of(day: date) -> Horizon:
    """Return the hours of a day, of which there are 23 or 25 when the clocks change."""
    start, end = (datetime.combine(d, datetime.min.time(), ZONE) for d in (day, day + timedelta(1)))
    count = round(end.timestamp() - start.timestamp()) // 3600
    return Horizon(
        start=start.isoformat(), interval_minutes=60, interval_count=count, time_zone=ZONE.key
    )


def buying_prices(day: date) -> np.ndarray:
    """Return prices per kWh that depend on the date and on the hour of the wall clock."""
    hours = np.array([time.hour for time in horizon_of(day).local_times()])
    return 0.25 + 0.001 * day.day + 0.05 * (hours >= 17)


class BillingService:
    """The operator `dso` with three parties, and members with a folder and a site process each.

    Attributes
    ----------
    frames
        The encoded messages that each node has sent.
    """

    def __init__(self, home: Path, members: list[str], **rules: object) -> None:
        self.home, self.dso, self.members = home, home / "dso", list(members)
        self.frames: dict[str, list[bytes]] = defaultdict(list)
        self.machines, self.now_s = {}, 0.0
        self._events, self._timers, self._order = [], {}, itertools.count()
        self._codec = Codec(Message)
        veilgrid("new", "street", home / "street", "--time-zone", ZONE.key)
        options = ["--closes", "13:30", "--zone", ZONE.key, "--community-price", "15 ct/kWh"]
        for name in members:
            veilgrid("join", home / name, "--bus", BUSES[name])
            options += ["--request", home / name / f"{name}.request"]
        veilgrid("init", self.dso, "--scenario", home / "street", *options)
        path, rules = self.dso / "deployment.toml", {"patience_s": 5, **rules}
        path.write_text(
            set_toml_keys(path.read_text(), {k: json.dumps(v) for k, v in rules.items()})
        )
        veilgrid("key", "rotate", self.dso)
        for name in members:
            veilgrid("join", home / name, self.dso / "bundles" / f"{name}.bundle")

    def copy_to(self, home: Path) -> "BillingService":
        """Return a street with copies of all folders; no service may have been started yet."""
        other = copy.copy(self)
        other.home, other.dso = shutil.copytree(self.home, home), home / "dso"
        other.members, other.frames = list(self.members), defaultdict(list)
        other.machines, other._events, other._timers = {}, [], {}
        return other

    def settings(self, node: str) -> Settings:
        folder = self.home / node.removesuffix("-site") if node.endswith("-site") else self.dso
        return read_settings(folder / "nodes" / f"{node}.toml")

    def nodes(self) -> list[str]:
        return ["operator", *PARTIES, *(f"{name}-site" for name in self.members)]

    def admit(self, name: str) -> None:
        veilgrid("join", self.home / name, "--bus", BUSES[name])
        veilgrid("member", "add", self.dso, self.home / name / f"{name}.request")
        veilgrid("join", self.home / name, self.dso / "bundles" / f"{name}.bundle")
        self.members.append(name)

    def dismiss(self, name: str) -> None:
        veilgrid("member", "remove", self.dso, f"{name}-site")
        self.members.remove(name)

    def publish(self, day: date) -> None:
        """Store a day's bulletin on the hosts of the operator, the parties and the members."""
        horizon = horizon_of(day)
        inputs = OperatorInputs(
            run_id=str(day),
            name="street",
            membership_text=(self.dso / "deployment.toml").read_text(),
            horizon=horizon,
            buy=tuple((1e3 * buying_prices(day)).tolist()),
            sell=(80.0,) * horizon.interval_count,
            limit_mw=(np.inf,) * horizon.interval_count,
            estimated={},
            warnings=(),
        )
        bulletin = DailyInputs(inputs=inputs, encoded_parameters=b"", excluded={})
        for node in self.nodes():
            save_record(self.settings(node), str(day), bulletin)

    def write_readings(self, name: str, day: date, net_kwh: np.ndarray) -> None:
        folder = self.settings(f"{name}-site").owner_folder / str(day)
        folder.mkdir(exist_ok=True)
        (folder / "readings_kwh.csv").write_text(readings_table(BUSES[name], day, net_kwh))

    def start(self, *nodes: str) -> None:
        """Start or restart the services of some processes."""
        for node in nodes:
            settings = self.settings(node)
            common = Directory(settings), self.machines.keys, lambda: self.now_s
            archive = Archive(settings.deployment_path.parent / "plans" / "bills", render_files)
            if node == "operator":
                self.machines[node] = OperatorService(*common, archive)
            elif node in PARTIES:
                self.machines[node] = PartyService(*common)
            else:
                controller = Controller(settings, lambda: self.now_s)
                self.machines[node] = SiteService(*common, archive, controller)
            self._schedule(node, TimerFired(START))

    def set_clock(self, day: date, hour: int) -> None:
        self.now_s = horizon_of(day).local_time(hour).timestamp()

    def statuses(self) -> dict[str, RunStatus]:
        path = status_path(self.settings("operator"))
        content = path.read_bytes() if path.exists() else b"{}"
        return msgspec.json.decode(content, type=dict[str, RunStatus])

    def run(self, seconds: float, until: Callable[[], object] = lambda: False) -> None:
        """Deliver messages and fire timers for some simulated time, or until a condition holds."""
        end_s = self.now_s + seconds
        while self._events and self._events[0][0] <= end_s:
            if self._events[0][0] > self.now_s and until():
                return
            due_s, number, node, event = heapq.heappop(self._events)
            self.now_s = max(self.now_s, due_s)
            is_stale = isinstance(event, TimerFired) and self._timers[node, event.name] != number
            if node in self.machines and not is_stale:
                for effect in self.machines[node].handle(event):
                    self._carry_out(node, effect)

    def _carry_out(self, node: str, effect: object) -> None:
        match effect:
            case Send(to, message):
                self.frames[node].append(frame := bytes(self._codec.encode(message)))
                self._schedule(to, Received(node, self._codec.decode(frame)))
            case SetTimer(name, delay_ns):
                self._schedule(node, TimerFired(name), delay_ns / 1e9)
            case Compute(job, kernel, arguments):
                self._schedule(node, Computed(job, kernel(*arguments)))
            case _:
                raise AssertionError(f"the services have no journal and no outcomes: {effect}")

    def _schedule(self, node: str, event: object, delay_s: float = 0.0) -> None:
        number = next(self._order)
        if isinstance(event, TimerFired):
            self._timers[node, event.name] = number
        heapq.heappush(self._events, (self.now_s + delay_s, number, node, event))


def readings_table(column: str, first_day: date, net_kwh: np.ndarray) -> str:
    """Return hourly readings from the start of a day as CSV."""
    horizon = horizon_of(first_day)
    rows = [f"{horizon.local_time(t).isoformat()},{kwh:.6f}\n" for t, kwh in enumerate(net_kwh)]
    return f"time,{column}\n{''.join(rows)}"
