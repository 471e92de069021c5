"""The operator's service, which starts the MPC jobs and bills the periods that have ended.

A *live sum* adds up the sites' real-time flexibility offers every second. The *day-ahead sums* add
up their planned demand and forecast errors, once for each planning run.
"""

import math
from collections import deque
from collections.abc import Callable, Collection
from typing import Any, Final

from msgspec.structs import replace

from veilgrid.control.clearing import CURVE_LENGTH
from veilgrid.deploy.service.bill_messages import BillJob
from veilgrid.deploy.service.bill_runs import OperatorBilling
from veilgrid.deploy.service.bills import Archive
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import SUM_TIMEOUT_S, JobHost, job_kind
from veilgrid.deploy.service.messages import Job, LiveSumShortage, SiteStatus, SumJob, job_id
from veilgrid.deploy.service.status import (
    DAY_SUMS,
    ENVELOPES,
    LIVE_SUMS,
    WARNING_DELAY_S,
    ServiceStatus,
)
from veilgrid.machine import Effect, NodeId, Send
from veilgrid.mpc.session.coordinator import CommitteeReport, RoundCoordinator

_LIVE_PERIOD_S: Final = 1.0
_FAILURES_MAX: Final = 5
"""Live sums count as failing after this many failures in a row."""


class OperatorService(JobHost):
    """Starts live sums, day-ahead sums and billing runs for the sites that are ready."""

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
        self._last_live_sum_s = -math.inf
        self._too_few_since_s = math.inf
        self._rotation = self._live_failures = 0
        self._sums_of_rotation: deque[bytes] = deque(maxlen=16)
        self._waiting_since_s: dict[tuple[str, int], float] = {}

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Record the status of a site process."""
        if isinstance(message, SiteStatus) and self.directory.is_site(sender):
            self._statuses[sender] = message
            # A party can report success to the operator and still withhold the result from sites.
            self._change_parties(message.missed_sum)
        return []

    def _change_parties(self, failed_sum: bytes) -> None:
        """Ask other MPC parties from now on, unless they have been changed since that sum."""
        if failed_sum in self._sums_of_rotation:
            self._sums_of_rotation.clear()
            self._rotation += 1

    def on_tick(self) -> list[Effect]:
        """Abandon sums that take too long, and start the jobs that are due."""
        now_s, reachable = self.clock(), self.connected()
        self._statuses = {node: site for node, site in self._statuses.items() if node in reachable}
        for key, (job, _) in list(self.jobs.items()):
            if isinstance(job, SumJob):
                limit_s = 2 * self.settings.deployment.timeout_s if job.plan else SUM_TIMEOUT_S
                if now_s - job.issued_s > limit_s:
                    del self.jobs[key]
                    self._record_outcome(job, "it has timed out")
        running, effects = {job_kind(job) for job, _ in self.jobs.values()}, list[Effect]()
        if "live" not in running and abs(now_s - self._last_live_sum_s) >= _LIVE_PERIOD_S:
            self._last_live_sum_s = now_s
            current = self.directory.current_sites()
            sites = [
                node
                for node, status in self._statuses.items()
                if status.is_live and node in current
            ]
            effects += self._start_sum("", CURVE_LENGTH, sites) + self._report_shortage(sites)
            self.report_offline([*current, *self.directory.parties])
        if "day" not in running:
            effects += self._start_day_sum(now_s)
        if "envelope" not in running:
            effects += self._start_envelopes()
        return effects + self._billing.on_tick(self._statuses, is_running="bill" in running)

    def on_outcome(self, job: Job, outcome: Any) -> list[Effect]:
        """Store a bill, and forget a job that has ended."""
        if isinstance(job, BillJob):
            self._billing.on_outcome(job, outcome)
        if isinstance(outcome, CommitteeReport):
            if isinstance(job, SumJob):
                self._record_outcome(job, outcome.stopped)
            self.jobs.pop(job_id(job), None)
        return []

    def _record_outcome(self, job: SumJob, failure: str) -> None:
        """Count a sum that has ended; ``failure`` is empty if it has finished."""
        if failure:
            self._change_parties(job_id(job))
        self.status.count_sum(is_finished=not failure)
        if job.plan:
            service = ENVELOPES if job.is_envelope else DAY_SUMS
            self.status.set_warning(service, failure and f"{job.plan} has none: {failure}")
            return
        self._live_failures = self._live_failures + 1 if failure else 0
        is_failing = self._live_failures >= _FAILURES_MAX
        problem = f"at least {_FAILURES_MAX} in a row have failed; the last because {failure}"
        self.status.set_failure(LIVE_SUMS, problem if is_failing else "")

    def _start_sum(
        self, run_id: str, length: int, sites: list[NodeId], *, is_envelope: bool = False
    ) -> list[Effect]:
        """Start a sum among the fewest MPC parties possible; after a failure, ask other ones."""
        reachable = self.connected()
        parties = [party for party in self.directory.parties if party in reachable]
        count = 2 * self.directory.degree + 1
        has_enough_sites = len(sites) >= self.directory.group_size_min(sites)
        if not run_id and not has_enough_sites:
            self.status.set_failure(LIVE_SUMS, "")
        elif not run_id and len(parties) < count:
            self._live_failures += 1
            if self._live_failures >= _FAILURES_MAX:
                problem = f"only {len(parties)} parties are connected, but {count} are needed"
                self.status.set_failure(LIVE_SUMS, problem)
        if len(parties) < count or not has_enough_sites:
            return []
        chosen = [parties[(self._rotation + n) % len(parties)] for n in range(count)]
        job = SumJob(
            issued_s=self.clock(),
            plan=run_id,
            length=length,
            parties=tuple(chosen),
            sites=tuple(sorted(sites)),
            is_envelope=is_envelope,
        )
        self._sums_of_rotation.append(job_id(job))
        machine = RoundCoordinator(
            self.settings.node,
            self.sum_committee(job),
            signer=self.signer,
            verify_keys=self.verify_keys(),
            gateways=sites,  # These nodes are asked to submit the inputs.
            timeout_ns=round(2e9 * max(self.settings.deployment.timeout_s, 45.0)),
        )
        return [*(Send(node, job) for node in (*chosen, *sites)), *self.start(job, machine)]

    def _report_shortage(self, sites: list[NodeId]) -> list[Effect]:
        """Tell the sites that are ready why there is no live sum, and warn if sites are lacking."""
        now_s, needed = self.clock(), self.directory.group_size_min(sites)
        is_too_few = 0 < len(sites) < needed
        self._too_few_since_s = min(self._too_few_since_s, now_s) if is_too_few else math.inf
        shortage = LiveSumShortage(of="sites", available=len(sites), needed=needed)
        is_lasting = now_s - self._too_few_since_s > WARNING_DELAY_S
        problem = f"batteries follow their own meters; {shortage}"
        self.status.set_warning(LIVE_SUMS, problem if is_lasting else "")
        if not is_too_few:
            available = len(set(self.directory.parties) & set(self.connected()))
            needed = 2 * self.directory.degree + 1
            shortage = LiveSumShortage(of="parties", available=available, needed=needed)
        is_short = shortage.available < shortage.needed
        return [Send(site, shortage) for site in sites] if is_short else []

    def _start_day_sum(self, now_s: float) -> list[Effect]:
        """Start a plan's sums once all of its members are ready, or after a timeout.

        Each site contributes to them only once, so they cannot be repeated for a late one.
        """
        pending_plans = {
            pair for status in self._statuses.values() for pair in status.plans.items()
        }
        self._waiting_since_s = {
            pair: self._waiting_since_s.get(pair, now_s) for pair in pending_plans
        }
        for (run_id, length), since_s in sorted(self._waiting_since_s.items()):
            sites = [
                node for node, site in self._statuses.items() if site.plans.get(run_id) == length
            ]
            is_due = now_s - since_s > self.settings.deployment.timeout_s
            is_due |= set() < self.directory.planned_members(run_id) <= set(sites)
            if run_id and is_due and (effects := self._start_sum(run_id, length, sites)):
                for node in sites:
                    self._statuses[node] = replace(self._statuses[node], plans={})
                return effects
        return []

    def _start_envelopes(self) -> list[Effect]:
        """Start the computation of a plan's envelopes once all of its sites are ready."""
        ready: dict[str, list[NodeId]] = {}
        for node, status in self._statuses.items():
            for run_id in status.envelopes:
                ready.setdefault(run_id, []).append(node)
        for run_id, sites in sorted(ready.items()):
            is_complete = self.directory.planned_sites(run_id).keys() == set(sites)
            if is_complete and (effects := self._start_sum(run_id, 1, sites, is_envelope=True)):
                for node in sites:
                    self._statuses[node] = replace(self._statuses[node], envelopes=())
                return effects
        return []
