"""A site's agent: the plan that holds at present, and what devices report, by whichever way."""

import json
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Protocol

import numpy as np
import pandas as pd

from veilgrid.deploy.day_files import plan_files
from veilgrid.deploy.devices.mqtt_topics import LiveSetpoint, Schedule, schedules, taken
from veilgrid.deploy.devices.site_signals import SiteSignals, Slot, site_signals
from veilgrid.deploy.settings import Settings
from veilgrid.deploy.telemetry import read_reports, write_reports
from veilgrid.scenario.folders import open_scenario

Plans = Callable[[datetime], Sequence[Schedule]]
"""Return the schedules that hold at a moment, or next."""


class LiveControl(Protocol):
    """A real-time controller, as the agent sees it."""

    def setpoints(self) -> dict[str, LiveSetpoint]:
        """Return the valid live set-points by device."""
        ...

    def take_reading(self, label: str, payload: bytes) -> str:
        """Take a site's meter reading; return why it is rejected, or nothing."""
        ...


class DeviceAgent:
    """What the links to devices share; any thread may call it.

    Parameters
    ----------
    reports
        Folder in which reports are kept.
    tell
        Gets a line for people about each report.
    signals
        Returns the prices and envelope of each site.
    control
        Receives meter readings; its set-points replace the planned ones.
    """

    def __init__(
        self,
        plans: Plans,
        reports: Path,
        tell: Callable[[str], None],
        signals: Callable[[], Sequence[SiteSignals]] = tuple,
        control: LiveControl | None = None,
    ) -> None:
        self._signals, self.control = signals, control
        self._plans, self._folder, self.tell = plans, reports, tell
        self._reports, self._lock = read_reports(reports), threading.RLock()

    def schedules(self) -> Sequence[Schedule]:
        """Return what devices do at present."""
        with self._lock:
            planned = self._plans(datetime.now(UTC))
        live = self.control.setpoints() if self.control else {}
        return [replace(one, live=live.get(one.device)) for one in planned] if live else planned

    def signals(self) -> Sequence[SiteSignals]:
        """Return the prices and envelope of each site."""
        with self._lock:
            return self._signals()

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
        self._cache: dict[tuple[Path, int], tuple[list[Schedule], list[SiteSignals]]] = {}

    def __call__(self, now: datetime) -> Sequence[Schedule]:
        """Return the newest plan that has begun, or else the first that will."""
        days = [devices for devices, _ in self._recent() if devices]
        begun = [day for day in days if day[0].starts[0] <= now]
        return begun[-1] if begun else next(iter(days), [])

    def signals(self) -> list[SiteSignals]:
        """Return the signals of each site over the recent plans, so that they include tomorrow."""
        slots: dict[str, list[Slot]] = {}
        for _, sites in self._recent():
            for site in sites:
                earlier = slots.get(site.label, [])
                is_joined = bool(earlier) and earlier[-1].end == site.slots[0].start
                is_current = bool(earlier) and earlier[-1].end > datetime.now(UTC)
                if is_joined or not is_current:
                    slots[site.label] = [*(earlier if is_joined else ()), *site.slots]
        return [SiteSignals(label, joined) for label, joined in slots.items()]

    def _recent(self) -> list[tuple[list[Schedule], list[SiteSignals]]]:
        cache = {}
        for plan, data in list(plan_files(self._settings).values())[-3:]:
            key = plan, plan.stat().st_mtime_ns
            cache[key] = self._cache.get(key) or self._read(plan, data)
        self._cache = cache
        return list(cache.values())

    def _read(self, plan: Path, data: Path) -> tuple[list[Schedule], list[SiteSignals]]:
        scenario, sites = open_scenario(data), json.loads(plan.read_bytes())
        tables = [
            pd.DataFrame({"energy_mwh": float("nan"), **device})
            for site in sites
            for device in site["devices"]
        ]
        signals = []
        for site in sites:
            if not self._sites or site["site"] in self._sites:
                load_mw = np.asarray(site["kept"]["load_p"]) * scenario.network.base_mva
                demand_mw = load_mw - sum(np.asarray(device["p_mw"]) for device in site["devices"])
                price = np.asarray(site["price"]) if "price" in site else None
                signals.append(site_signals(scenario, site["site"], demand_mw, price))
        return schedules(scenario, pd.concat(tables), self._sites) if tables else [], signals
