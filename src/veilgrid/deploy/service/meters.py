"""Live meter readings of a site, and the history that a site process records from them."""

import json
import math
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec
import numpy as np

from veilgrid.deploy.settings import Settings
from veilgrid.errors import SetupError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.pki import write_private

METERS_FOLDER: Final = "meters"
GRID_TABLE: Final = "grid_mw"
"""The table of a site's net demand. The other tables are named as in a scenario."""
EXAMPLE_READING: Final = '{"grid_kw": 1.2, "devices": {"battery-1": {"kw": -0.5, "kwh": 3.2}}}'
_BIN_S: Final = 300
HOLD_S: Final = 120.0
"""A reading is taken to hold until the next one, if that follows within this time."""
_POWER_MAX_KW: Final = 100_000.0
_Bins = dict[str, dict[int, tuple[float, float]]]
"""The integral of the power in MW s and the seconds covered, by series and start of a bin."""


class DeviceReading(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A device's power (feed-in is positive), its stored energy and its available generation."""

    kw: float
    kwh: float | None = None
    available_kw: float | None = None


class MeterReading(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Simultaneous readings of a site's grid meter (import is positive) and of its devices."""

    grid_kw: float
    devices: dict[str, DeviceReading] = {}

    @property
    def load_kw(self) -> float:
        """The demand that remains without the listed devices."""
        return self.grid_kw + sum(device.kw for device in self.devices.values())


def parse_reading(payload: bytes) -> MeterReading:
    """Decode a live reading.

    Raises
    ------
    ValueError
        The payload is invalid; the message is meant for its sender.
    """
    try:
        reading = msgspec.json.decode(payload, type=MeterReading)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(
            f"is not a meter reading ({error}); for example {EXAMPLE_READING}"
        ) from None
    devices = reading.devices.values()
    amounts = [value or 0.0 for device in devices for value in (device.kwh, device.available_kw)]
    if min(amounts, default=0.0) < 0.0:
        raise ValueError("has a negative kwh or available_kw")
    if (
        max(map(abs, [reading.grid_kw, *amounts, *(device.kw for device in devices)]))
        > _POWER_MAX_KW
    ):
        raise ValueError(f"has a value above {_POWER_MAX_KW:g}; the units are kW and kWh")
    return reading


class MeterHistory:
    """Mean powers in bins of five minutes, in one file for each UTC day in the state folder."""

    def __init__(self, settings: Settings) -> None:
        self._folder = settings.state_folder / METERS_FOLDER
        self._previous: dict[str, tuple[float, MeterReading]] = {}
        self._unsaved: _Bins = {}
        self._saved_bin = 0
        self._lock = threading.RLock()

    def add(self, bus: str, reading: MeterReading, now_s: float) -> None:
        """Record a site's previous reading for the time up to this one."""
        with self._lock:
            since_s, previous = self._previous.get(bus, (-math.inf, reading))
            self._previous[bus] = now_s, reading
            while 0.0 < now_s - since_s <= HOLD_S:
                start = int(since_s // _BIN_S) * _BIN_S
                seconds = min(now_s, start + _BIN_S) - since_s
                for series, power_kw in _series_of(bus, previous):
                    _add_to_bin(self._unsaved, series, start, power_kw / 1e3 * seconds, seconds)
                since_s += seconds

    def save_if_due(self, now_s: float) -> None:
        """Save once in each bin, which limits wear on the flash memory of small hosts."""
        if int(now_s // _BIN_S) != self._saved_bin:
            self._saved_bin = int(now_s // _BIN_S)
            self.save()

    def save(self) -> None:
        """Add what has been recorded since the last call to the files."""
        with self._lock:
            unsaved, self._unsaved = self._unsaved, {}
            days: dict[Path, _Bins] = {}
            for series, bins in unsaved.items():
                for start, amounts in bins.items():
                    path = self._path(start)
                    if path not in days:
                        days[path] = _load_bins(path)
                    _add_to_bin(days[path], series, start, *amounts)
            for path, content in days.items():
                path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
                write_private(path, json.dumps(content).encode())

    def means(self, horizon: Horizon, coverage: float) -> dict[tuple[str, str], Floats]:
        """Return the mean of each series in MW, by table and column.

        An interval is NaN if less than the fraction ``coverage`` of it has been recorded.
        """
        first_s, length_s = horizon.local_time(0).timestamp(), 60 * horizon.interval_minutes
        count, totals = horizon.interval_count, dict[str, Floats]()
        if length_s % _BIN_S:
            return {}
        for day_s in range(
            int(first_s // 86_400) * 86_400, int(first_s) + count * length_s, 86_400
        ):
            for series, bins in _load_bins(self._path(day_s)).items():
                total = totals.setdefault(series, np.zeros((count, 2)))
                for start, amounts in bins.items():
                    if 0 <= (interval := int((start - first_s) // length_s)) < count:
                        total[interval] += amounts
        means = {}
        for series, total in totals.items():
            table, _, column = series.partition(" ")
            seconds = np.where(total[:, 1] >= coverage * length_s, total[:, 1], np.nan)
            means[table, column] = total[:, 0] / seconds
        return means

    def _path(self, time_s: float) -> Path:
        return self._folder / f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d}.json"


def _series_of(bus: str, reading: MeterReading) -> Iterator[tuple[str, float]]:
    yield f"{GRID_TABLE} {bus}", reading.grid_kw
    yield f"load_p_mw {bus}", reading.load_kw
    for name, device in reading.devices.items():
        available = max(device.kw, 0.0) if device.available_kw is None else device.available_kw
        yield f"available_mw {name}", available


def _add_to_bin(bins: _Bins, series: str, start: int, integral: float, seconds: float) -> None:
    before = bins.setdefault(series, {}).get(start, (0.0, 0.0))
    bins[series][start] = before[0] + integral, before[1] + seconds


def _load_bins(path: Path) -> _Bins:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Bins)
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.DecodeError) as error:
        raise SetupError(f"{path} cannot be read ({error}); remove it") from None
