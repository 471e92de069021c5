"""The operator's part in the services: it starts the jobs and closes the billing periods."""

import logging
import math
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

from msgspec.structs import replace

from veilgrid.billing.machines import OperatorMachine
from veilgrid.billing.protocol import OpenedResult
from veilgrid.billing.statements import make_bill
from veilgrid.control.realtime import SUM_COUNT
from veilgrid.deploy.service.bills import Archive, PeriodRecord, PeriodRecords
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import SUM_TIMEOUT_S, JobHost, kind_of
from veilgrid.deploy.service.messages import BillJob, Job, SiteStatus, SumJob, job_id
from veilgrid.deploy.service.periods import Period, ended_periods, make_job, period_of_terms
from veilgrid.deploy.settings import parties_needed
from veilgrid.errors import VeilgridError
from veilgrid.machine import Effect, NodeId, Send
from veilgrid.mpc.session.coordinator import CommitteeReport, RoundCoordinator
from veilgrid.secret import SystemRandomness

_LIVE_PERIOD_S: Final = 1.0
_BILLING_POLL_S: Final = 2.0
_BILLING_RETRY_S: Final = 600.0
_log = logging.getLogger("veilgrid.node")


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
        self._archive, self._records = archive, PeriodRecords(self.settings)
        self._statuses: dict[NodeId, SiteStatus] = {}
        self._live_s = self._billing_s = -math.inf
        self._failures = 0
        self._waiting_s: dict[tuple[str, int], float] = {}
        self._retry_s: dict[str, float] = {}
        self._versions: dict[str, float] = {}
        self._first_tick_s = clock()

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
        if abs(now_s - self._billing_s) >= _BILLING_POLL_S:
            self._billing_s = now_s
            effects += self._deliveries()
            effects += [] if "bill" in running else self._start_bill(now_s)
        return effects

    def on_outcome(self, job: Job, outcome: Any) -> list[Effect]:
        """Store a bill, and forget a job that has ended."""
        if isinstance(job, BillJob):
            self._on_bill_outcome(job, outcome)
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

    def _start_bill(self, now_s: float) -> list[Effect]:
        deployment = self.settings.deployment
        parties = set(self.directory.parties) & set(self.connected())
        if len(parties) < parties_needed(deployment):
            return []
        overdue = ended_periods(self.directory, now_s - 3600 * deployment.billing_wait_hours)
        has_listened = now_s - self._first_tick_s > deployment.patience_s
        for period in ended_periods(self.directory, now_s):
            if now_s < self._retry_s.get(period.label, -math.inf):
                continue
            try:
                job = self._due_job(period, is_overdue=has_listened and period in overdue)
            except (VeilgridError, OSError) as error:
                self._retry_s[period.label] = now_s + 6 * _BILLING_RETRY_S
                _log.error("%s", error)
                continue
            if job is not None:
                self._retry_s[period.label] = now_s + _BILLING_RETRY_S
                return self._run_bill(replace(job, issued_s=now_s))
        return []

    def _due_job(self, period: Period, *, is_overdue: bool) -> BillJob | None:
        """Return a period's job if all readings are there, the wait is over, or some have changed.

        A correction waits for every member that has been billed with its readings.
        """
        if period.label not in self._records.by_label:
            self._records.save(period.label, PeriodRecord(make_job(self.directory, period)))
        record = self._records.by_label[period.label]
        nodes = {NodeId(account.node) for account in record.job.accounts.values()}
        versions = {
            str(node): version
            for node in nodes & self._statuses.keys()
            if (version := self._statuses[node].readings.get(period.label))
        }
        if record.billed is None:
            complete = {
                node for node, one in self._statuses.items() if period.label in one.complete
            }
            is_due = nodes <= complete or (is_overdue and bool(versions))
        else:
            is_due = versions != record.billed and versions.keys() >= record.billed.keys()
        if is_due:
            self._versions = versions
        return record.job if is_due else None

    def _run_bill(self, job: BillJob) -> list[Effect]:
        _log.info("billing %s on shares", job.terms.period())
        roster = self.roster(job)
        machine = OperatorMachine(
            job.terms, roster, None, signer=self.signer, randomness=SystemRandomness()
        )
        announcements = [Send(node, job) for node in (*roster.parties, *roster.member_nodes)]
        return [*announcements, *self.start(job, machine)]

    def _on_bill_outcome(self, job: BillJob, outcome: Any) -> None:
        name, label = job.terms.period(), self._label(job)
        if isinstance(outcome, CommitteeReport) and outcome.stopped:
            _log.error("billing %s has failed and will be repeated: %s", name, outcome.stopped)
        if not isinstance(outcome, OpenedResult):
            return
        bill, billed = make_bill(job.terms, outcome.totals, outcome.proofs), self._versions
        missed = {job.accounts[member].node for member in outcome.totals.missing} & billed.keys()
        record = self._records.by_label[label]
        if lost := missed & (record.billed or {}).keys():
            _log.error("billing %s lacks the readings of %s, and will be repeated", name, min(lost))
            return
        try:
            folder, is_new = self._archive.close(bill)
            billed = {node: version for node, version in billed.items() if node not in missed}
            self._records.save(label, replace(record, billed=billed))
        except (VeilgridError, OSError) as error:
            _log.error("the bill of %s cannot be stored: %s", name, error)
            return
        if not missed:
            self._retry_s.pop(label, None)
        for remark in bill.remarks:
            _log.warning("bill of %s: %s", name, remark)
        _log.info("the bill of %s is %s %s", name, "in" if is_new else "unchanged in", folder)

    def _label(self, job: BillJob) -> str:
        return period_of_terms(self.settings.deployment, job.terms).label

    def _deliveries(self) -> Iterator[Effect]:
        """Send each site process the next revision of its statements that it lacks."""
        for label, record in self._records.by_label.items():
            nodes = {NodeId(account.node) for account in record.job.accounts.values()}
            for node in nodes & self._statuses.keys():
                revision = self._statuses[node].statements.get(label)
                if revision is None:
                    continue
                try:
                    if delivery := self._archive.delivery(record.job, node, revision):
                        yield Send(node, delivery)
                except VeilgridError as error:
                    _log.error("%s", error)
