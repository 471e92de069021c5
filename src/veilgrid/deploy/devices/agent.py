"""A site's agent: the plan that holds at present, and what devices report, by whichever way."""

import json
import threading
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from pathlib import Path

import pandas as pd

from veilgrid.deploy.day_files import plan_files
from veilgrid.deploy.devices.mqtt_topics import Schedule, schedules, taken
from veilgrid.deploy.settings import Settings
from veilgrid.deploy.telemetry import read_reports, write_reports
from veilgrid.scenario.folders import open_scenario

Plans = Callable[[datetime], Sequence[Schedule]]
"""Return the schedules that hold at a moment, or next."""


class DeviceAgent:
    """What the links to devices share; any thread may call it.

    Parameters
    ----------
    reports
        Folder in which reports are kept.
    tell
        Gets a line for people about each report.
    """

    def __init__(self, plans: Plans, reports: Path, tell: Callable[[str], None]) -> None:
        self._plans, self._folder, self.tell = plans, reports, tell
        self._reports, self._lock = read_reports(reports), threading.RLock()

    def schedules(self) -> Sequence[Schedule]:
        """Return what devices do at present."""
        with self._lock:
            return self._plans(datetime.now(UTC))

    def take(self, path: str, payload: bytes) -> tuple[str, str]:
        """Keep a report to ``/DEVICE/…/set``; return the device, and why it does not count."""
        with self._lock:
            known = self.schedules(), "", datetime.now(UTC), self._reports
            self._reports, label, problem = taken(path, payload, *known)
            if not problem:
                write_reports(self._folder, self._reports)
        self.tell(f"{label}: report {problem or 'taken'}")
        return label, problem


class AgreedPlans:
    """The plans that a process of sites agrees on day after day, as :data:`Plans`."""

    def __init__(self, settings: Settings, sites: Sequence[str]) -> None:
        self._settings, self._sites = settings, sites
        self._read: dict[tuple[Path, int], list[Schedule]] = {}

    def __call__(self, now: datetime) -> Sequence[Schedule]:
        """Return the newest plan that has begun, or else the first that will."""
        read = {}
        for plan, data in list(plan_files(self._settings).values())[-3:]:
            key = plan, plan.stat().st_mtime_ns
            read[key] = self._read[key] if key in self._read else self._schedules(plan, data)
        self._read, days = read, [day for day in read.values() if day]
        begun = [day for day in days if day[0].starts[0] <= now]
        return begun[-1] if begun else next(iter(days), [])

    def _schedules(self, plan: Path, data: Path) -> list[Schedule]:
        tables = [
            pd.DataFrame({"energy_mwh": float("nan"), **device})
            for site in json.loads(plan.read_bytes())
            for device in site["devices"]
        ]
        return schedules(open_scenario(data), pd.concat(tables), self._sites) if tables else []
