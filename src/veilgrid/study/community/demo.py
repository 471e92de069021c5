"""A community without faults whose clock runs faster than real time: ``veilgrid demo``."""

import contextlib
import threading
import time
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from typing import Final

from veilgrid.backtesting.hardware import HARDWARE
from veilgrid.community.billing.bills import BillRenderer
from veilgrid.errors import invariant
from veilgrid.grid.devices import ElectricVehicleCharger
from veilgrid.grid.network import BusId
from veilgrid.home.setpoint_file import SetpointFile, SiteReport
from veilgrid.machine import NodeId
from veilgrid.study.community.community import Community, Setup
from veilgrid.study.community.process import Process, SparseController
from veilgrid.study.community.recording import Recording

_TICK_S: Final = 20.0
"""The simulated time between two steps of the households and their controllers."""
_RULES: Final = {"billing_period": "day", "billing_wait_hours": 1, "signal_period_s": 300}
_CAR: Final = ElectricVehicleCharger(
    name="car",
    bus=BusId("home-1"),
    window_start=48,
    window_end=96 + 28,
    window_daily=True,
    charge_max_mw=0.011,
    energy_required_mwh=0.01,
    energy_max_mwh=0.05,
)
"""The first home's car, which is plugged in from noon until 07:00."""
_HOME_COUNT: Final = 8
_STARTING: Final = "The demo is starting. The first time, it compiles code for about half a minute."


class _Stopped(BaseException):
    """Ends a tick early. It is no `Exception`, which would count as the failure of a process."""


class Demo:
    """Runs the shipped machines on a real deployment folder, which the pages read.

    It begins today at 12:30, an hour before the gate closes for tomorrow.

    Attributes
    ----------
    shown_s
        The simulated time up to which the folder has been written.
    """

    def __init__(self, folder: Path, render: BillRenderer, today: date, seed: int = 0) -> None:
        recording = Recording("street", today + timedelta(1), (_CAR,))
        setup = Setup(
            founders=recording.homes[:_HOME_COUNT],
            rules=_RULES,
            hardware=HARDWARE["typical"],
            render=render,
            idle_s=_TICK_S,
        )
        self.community = Community(folder, recording, seed, setup)
        self.shown_s = self.community.now_s()
        self._files: dict[str, SetpointFile] = {}
        for process in self.community.members():
            file = self._files[process.node] = SetpointFile(process.settings)
            file.update({}, process.clock(), {process.bus: SiteReport(notices=(_STARTING,))})

    def run(self, speed: float, stopped: threading.Event) -> None:
        """Advance ``speed`` times as fast as real time, or as fast as this computer can."""

        def end_tick(_: Process) -> None:  # A tick that compiles kernels takes half a minute.
            if stopped.is_set():
                raise _Stopped

        self.community.observers.append(end_tick)
        with contextlib.suppress(_Stopped):
            while not stopped.is_set():
                due_s = time.monotonic() + _TICK_S / speed
                self.tick()
                stopped.wait(max(due_s - time.monotonic(), 0.01))

    def health_of(self, node: str) -> dict[str, object]:
        """Return what a process's health endpoint would answer. Any thread may ask."""
        status, planned = (
            self.community.processes[NodeId(node)].status,
            self.community.planner.planned,
        )
        warnings = dict(status.warnings)
        warnings.pop("forecast", None)  # The simulated planner makes the forecasts.
        return {
            "node": node,
            "state": "ended" if planned else "starting",
            "day": max(list(planned), default=""),
            "missing": {},
            "days_ended": len(planned),
            "days_failed": 0,
            "service_failures": dict(status.failures),
            "service_warnings": warnings,
        }

    def tick(self) -> None:
        """Advance by one step of the households."""
        community = self.community
        community.run_until(community.now_s() + _TICK_S)
        for process in community.members():
            if (controller := process.controller) is None:
                continue
            controller.is_live = True
            community.control(process)
            if community.homes.by_bus[process.bus].counters:
                community.deliver_counters(process)
            process.call(partial(self._publish, process, controller))
        self.shown_s = community.now_s()
        invariant(not community.violations, f"no process fails: {community.violations}")

    def _publish(self, process: Process, controller: SparseController) -> None:
        file = self._files[process.node]
        file.update(controller.setpoints(), process.clock(), controller.site_reports())
