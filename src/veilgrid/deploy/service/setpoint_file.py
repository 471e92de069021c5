"""A site process's latest live set-points, in a private file that the dashboard reads."""

import contextlib
import math
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from veilgrid.deploy.settings import Settings
from veilgrid.files import PRIVATE_FILE, write_file

if TYPE_CHECKING:
    from veilgrid.deploy.devices.mqtt_topics import LiveSetpoint

_WRITE_INTERVAL_S: Final = 15.0
"""Set-points change every second. Writing them less often limits wear on flash memory."""


class Setpoints(msgspec.Struct, frozen=True):
    """The control mode and the feed-in in kW by device, at a time in seconds since 1970."""

    time_s: float
    devices: dict[str, tuple[str, float]]

    def is_current(self, now_s: float) -> bool:
        """Return whether the process that wrote them still appears to control the devices."""
        return abs(now_s - self.time_s) <= 2 * _WRITE_INTERVAL_S


def setpoints_path(settings: Settings) -> Path:
    """Return the file with a site process's `Setpoints`."""
    return settings.state_folder / "setpoints.json"


class SetpointFile:
    """Writes the set-points at intervals, and at once when a device changes its mode."""

    def __init__(self, settings: Settings) -> None:
        self._path, self._written_s = setpoints_path(settings), -math.inf
        self._modes: dict[str, str] = {}

    def update(self, setpoints: Mapping[str, "LiveSetpoint"], now_s: float) -> None:
        """Store the set-points if that is due. On a full disk, the dashboard shows the plan."""
        modes = {device: setpoint.mode for device, setpoint in setpoints.items()}
        is_due = bool(modes) and abs(now_s - self._written_s) >= _WRITE_INTERVAL_S
        if not is_due and modes == self._modes:
            return
        self._written_s, self._modes = now_s, modes
        devices = {device: (setpoint.mode, setpoint.kw) for device, setpoint in setpoints.items()}
        with contextlib.suppress(OSError):
            content = msgspec.json.encode(Setpoints(now_s, devices))
            write_file(self._path, content, mode=PRIVATE_FILE)
