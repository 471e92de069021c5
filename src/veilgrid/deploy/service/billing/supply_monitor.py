"""The operator's view of the grid operator's files: each period's `Supply`, and their problems."""

import logging
from collections.abc import Mapping, Sequence

from veilgrid.deploy.service.billing.bill_messages import BillJob, SuppliedMeter
from veilgrid.deploy.service.billing.meter_files import MeterFiles
from veilgrid.deploy.service.billing.periods import Period
from veilgrid.deploy.service.billing.supplied import Supply, plan_supply
from veilgrid.deploy.service.directory import Directory, is_run_by_operator
from veilgrid.deploy.service.messages import SiteStatus
from veilgrid.deploy.service.status import ServiceStatus
from veilgrid.deploy.state import SUPPLIED_READINGS
from veilgrid.errors import InputError
from veilgrid.machine import NodeId
from veilgrid.tables.reader import format_names

_log = logging.getLogger("veilgrid.node")


class SupplyMonitor:
    """Plans the supply of each period again whenever the files change."""

    def __init__(self, directory: Directory, status: ServiceStatus) -> None:
        self._directory, self._settings, self._status = directory, directory.settings, status
        self._files: MeterFiles | None = None
        self._planned: dict[str, tuple[object, Supply | InputError]] = {}
        self._logged_version = 0

    def refresh(self, periods: Sequence[Period]) -> bool:
        """Look at the folder and update the health check; false while a copy may be in progress.

        ``periods`` are those that can be billed or corrected.
        """
        if not self._directory.days:
            return True
        first_day = self._directory.days[min(self._directory.days)].inputs.horizon
        files = self._files = self._files or MeterFiles(self._settings, first_day.time_zone)
        files.refresh()
        if files.is_changing:
            return False
        labels = {period.label for period in periods}
        self._planned = {label: entry for label, entry in self._planned.items() if label in labels}
        supplies = (supply for _, supply in self._planned.values() if isinstance(supply, Supply))
        unused = dict.fromkeys(str(warning) for supply in supplies for warning in supply.unused)
        if skipped := files.skipped():
            unused[f"these are not read as meter files: {format_names(skipped)}"] = None
        self._status.set_failure("meter_files", "; ".join(map(str, files.errors())))
        self._status.set_warning("meter_files", "; ".join(unused))
        if self._logged_version != files.version:
            self._logged_version, start = files.version, first_day.local_time(0)
            if names := files.files_before(start.timestamp()):
                _log.warning(
                    "the readings before %s in %s are too old to be billed or corrected here; "
                    "`veilgrid bill` can do that",
                    start.date(),
                    format_names(names),
                )
        return True

    def of(self, label: str, job: BillJob, sites: Mapping[NodeId, SiteStatus]) -> Supply:
        """Return the readings of a period that come from the files.

        Raises
        ------
        InputError
            A file is invalid. It may hold readings of this period, so no run must start.
        """
        if (files := self._files) is None:
            return Supply()
        if errors := files.errors():
            raise InputError(errors)
        hosts = frozenset(
            node
            for node, site in sites.items()
            if is_run_by_operator(node) and site.readings.get(label)
        )
        key = files.version, hosts, job
        if label not in self._planned or self._planned[label][0] != key:
            billed = self._settings.state.load(SUPPLIED_READINGS, dict[str, SuppliedMeter], label)
            try:
                supply = plan_supply(self._settings.deployment, job, files, billed or {}, hosts)
                self._planned[label] = key, supply
            except InputError as error:
                self._planned[label] = key, error
        if isinstance(result := self._planned[label][1], InputError):
            raise InputError(result.findings)
        return result

    def mark_billed(self, label: str, supply: Supply) -> None:
        """Store the supplied readings of a period's latest run, even if it changed no statement."""
        if supply.meters:
            self._settings.state.save(SUPPLIED_READINGS, supply.meters, label)
