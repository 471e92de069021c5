"""The operator's part in the services: it starts the jobs and closes the billing periods."""

import math
from collections import Counter
from collections.abc import Callable, Collection
from typing import Any, Final

from msgspec.structs import replace

from veilgrid.control.realtime import SUM_COUNT
from veilgrid.deploy.service.bill_messages import BillJob
from veilgrid.deploy.service.bill_runs import OperatorBilling
from veilgrid.deploy.service.bills import Archive
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import SUM_TIMEOUT_S, JobHost, kind_of
from veilgrid.deploy.service.messages import Job, SiteStatus, SumJob, job_id
from veilgrid.machine import Effect, NodeId, Send
from veilgrid.mpc.session.coordinator import CommitteeReport, RoundCoordinator

_LIVE_PERIOD_S: Final = 1.0


class OperatorService(JobHost):
    """Starts live sums, day-ahead sums and billing runs for the sites that are ready."""

    def __init__(
        self,
        directory: Directory,
        connected: Callable[[], Collection[NodeId]],
        clock: Callable[[], float],
        archive: Archive,
    ) -> None:
        super().__init__(directory, connected, clock)
        self._billing = OperatorBilling(self, archive)
        self._statuses: dict[NodeId, SiteStatus] = {}
        self._live_s = -math.inf
        self._failures = 0
        self._waiting_s: dict[tuple[str, int], float] = {}

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Note the status of a site process."""
        if isinstance(message, SiteStatus) and self.directory.is_site(sender):
            self._statuses[sender] = message
        return []

    def on_tick(self) -> list[Effect]:
        """Give up sums that take too long, and start the jobs that are due."""
        now_s, present = self.clock(), self.connected()
        self._statuses = {node: one for node, one in self._statuses.items() if node in present}
        for key, (job, _) in list(self.jobs.items()):
            if isinstance(job, SumJob):
                limit_s = 2 * self.settings.deployment.patience_s if job.plan else SUM_TIMEOUT_S
                if now_s - job.issued_s > limit_s:
                    del self.jobs[key]
                    self._failures += 1
        running, effects = {kind_of(job) for job, _ in self.jobs.values()}, list[Effect]()
        if "live" not in running and abs(now_s - self._live_s) >= _LIVE_PERIOD_S:
            self._live_s = now_s
            sites = [node for node, status in self._statuses.items() if status.is_live]
            effects += self._start_sum("", SUM_COUNT, sites)
        if "day" not in running:
            effects += self._start_day_sum(now_s)
        return effects + self._billing.on_tick(self._statuses, is_running="bill" in running)

    def on_outcome(self, job: Job, outcome: Any) -> list[Effect]:
        """Store a bill, and forget a job that has ended."""
        if isinstance(job, BillJob):
            self._billing.on_outcome(job, outcome)
        if isinstance(outcome, CommitteeReport):
            self._failures += isinstance(job, SumJob) and bool(outcome.stopped)
            self.jobs.pop(job_id(job), None)
        return []

    def _start_sum(self, plan: str, length: int, sites: list[NodeId]) -> list[Effect]:
        """Ask as few parties as the threshold needs; after each failure, ask other ones."""
        present = self.connected()
        parties = [party for party in self.directory.parties if party in present]
        count = 2 * self.directory.degree + 1
        if len(parties) < count or len(sites) < self.settings.deployment.min_group_size:
            return []
        chosen = [parties[(self._failures + n) % len(parties)] for n in range(count)]
        job = SumJob(
            issued_s=self.clock(),
            plan=plan,
            length=length,
            parties=tuple(chosen),
            sites=tuple(sorted(sites)),
        )
        machine = RoundCoordinator(
            self.settings.node,
            self.sum_terms(job),
            signer=self.signer,
            verify_keys=self.verify_keys(),
            gateways=sites,
        )
        return [*(Send(node, job) for node in (*chosen, *sites)), *self.start(job, machine)]

    def _start_day_sum(self, now_s: float) -> list[Effect]:
        """Each site contributes only once to a plan's sums, so wait for the others for a while."""
        offers = Counter(pair for one in self._statuses.values() for pair in one.plans.items())
        self._waiting_s = {pair: self._waiting_s.get(pair, now_s) for pair in offers}
        for (plan, length), since_s in sorted(self._waiting_s.items()):
            sites = [node for node, one in self._statuses.items() if one.plans.get(plan) == length]
            is_due = now_s - since_s > self.settings.deployment.patience_s
            is_due |= len(sites) == len(self._statuses)
            if plan and is_due and (effects := self._start_sum(plan, length, sites)):
                for node in sites:
                    self._statuses[node] = replace(self._statuses[node], plans={})
                return effects
        return []
