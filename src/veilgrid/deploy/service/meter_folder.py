"""The grid operator's readings, as the daily comparison with the live offers needs them."""

from collections.abc import Collection, Mapping

import numpy as np

from veilgrid.deploy.service.billing.meter_files import MeterFiles
from veilgrid.deploy.service.directory import Directory
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.tables.reader import Diagnostics


class MeterFolder:
    """Reads net demands in kW from ``inputs/meters/``. Billing reports the errors of its files."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self._files: MeterFiles | None = None
        self._request: object = None
        self._net_kw: dict[str, Floats] = {}

    def __call__(self, horizon: Horizon, buses: Collection[str]) -> Mapping[str, Floats]:
        """Read the files again if they have changed, but not while they are being copied."""
        files = self._files = self._files or MeterFiles(self._directory.settings, horizon.time_zone)
        files.refresh()
        if files.is_changing:
            return {}
        if (request := (files.version, horizon, buses)) != self._request:
            self._request, self._net_kw = request, {}
            for bus, meter in files.read(horizon, buses, Diagnostics()).items():
                kwh = np.where(meter.is_substitute, np.nan, meter.kwh)
                self._net_kw[bus] = (kwh[0] - kwh[1]) / horizon.hours
        return self._net_kw
