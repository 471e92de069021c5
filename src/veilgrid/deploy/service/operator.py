"""The operator's service, which bills the periods that have ended and watches the sums.

It supplies the grid operator's readings to the daily audit, and has no other part in the sums. The
parties only tell it how each slot has ended, for its health check.
"""

from collections.abc import Callable, Collection
from typing import Any

from veilgrid.deploy.service.billing.bill_runs import OperatorBilling
from veilgrid.deploy.service.billing.bills import Archive
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import Job, SiteStatus, job_id
from veilgrid.deploy.service.meter_folder import MeterFolder
from veilgrid.deploy.service.status import ServiceStatus
from veilgrid.deploy.service.sums.health import SumHealth
from veilgrid.deploy.service.sums.messages import Reports, Slot, SlotResult
from veilgrid.deploy.service.sums.operator_audit import OperatorAudit
from veilgrid.deploy.service.sums.schedule import Schedule
from veilgrid.machine import Effect, NodeId
from veilgrid.mpc.session.coordinator import CommitteeReport
from veilgrid.secret import SystemRandomness


class OperatorService(JobHost):
    """Starts billing runs for the sites that are ready, and reports who is offline."""

    def __init__(
        self,
        directory: Directory,
        connected: Callable[[], Collection[NodeId]],
        clock: Callable[[], float],
        archive: Archive,
        status: ServiceStatus | None = None,
    ) -> None:
        super().__init__(directory, connected, clock, status)
        self._billing = OperatorBilling(self, archive)
        self._statuses: dict[NodeId, SiteStatus] = {}
        self._schedule, self._health = Schedule(directory), SumHealth(self.status)
        self._reports = Reports(directory.parties, directory.degree)
        self.audit = OperatorAudit(directory, MeterFolder(directory), SystemRandomness())
        self._live_index = self._schedule.live_index(clock())

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Record the status of a site process, or the end of a slot."""
        if isinstance(message, SiteStatus) and self.directory.is_site(sender):
            self._statuses[sender] = message
        elif isinstance(message, SlotResult) and self._reports.confirms(sender, message):
            self._health.record(message)
            self.audit.on_result(message)
        return []

    def on_tick(self) -> list[Effect]:
        """Watch the connections, and advance billing."""
        directory, reachable = self.directory, self.connected()
        self._statuses = {node: site for node, site in self._statuses.items() if node in reachable}
        self.report_offline([*directory.current_sites(), *directory.parties])
        if (index := self._schedule.live_index(self.clock())) != self._live_index:
            self._live_index = index
            count = sum(party in reachable for party in directory.parties)
            if count <= directory.degree and self._health.is_live:  # Too few are left to report.
                needed = self._schedule.computing_count
                cause = f"only {count} parties are connected, but {needed} are needed"
                self._health.record(SlotResult(Slot("live", index), has_failed=True), cause)
        effects = self._billing.on_tick(self._statuses, is_running=bool(self.jobs))
        return [*effects, *self.audit.on_tick(self.clock())]

    def on_outcome(self, job: Job, outcome: Any) -> list[Effect]:
        """Store a bill, and forget a run that has ended."""
        self._billing.on_outcome(job, outcome)
        if isinstance(outcome, CommitteeReport):
            self.jobs.pop(job_id(job), None)
        return []
