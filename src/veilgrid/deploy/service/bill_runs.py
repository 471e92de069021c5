"""Billing runs on the operator's host: start them, store their bills, deliver statements."""

import logging
import math
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from veilgrid.billing.machines import OperatorMachine
from veilgrid.billing.protocol import OpenedResult
from veilgrid.billing.statements import make_bill
from veilgrid.deploy.service.bill_messages import BillJob
from veilgrid.deploy.service.bills import Archive, PeriodRecord, PeriodRecords
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import SiteStatus
from veilgrid.deploy.service.periods import Period, ended_periods, make_job, period_of_terms
from veilgrid.deploy.settings import parties_needed
from veilgrid.errors import VeilgridError
from veilgrid.machine import Effect, NodeId, Send
from veilgrid.mpc.session.coordinator import CommitteeReport
from veilgrid.secret import SystemRandomness

_BILLING_POLL_S: Final = 2.0
_BILLING_RETRY_S: Final = 600.0
_log = logging.getLogger("veilgrid.node")


class OperatorBilling:
    """Closes the billing periods, with the links and the job table of the operator's service."""

    def __init__(self, host: JobHost, archive: Archive) -> None:
        self._host, self.directory, self.settings = host, host.directory, host.settings
        self._archive, self._records = archive, PeriodRecords(self.settings)
        self._statuses: Mapping[NodeId, SiteStatus] = {}
        self._poll_s = -math.inf
        self._retry_s: dict[str, float] = {}
        self._versions: dict[str, float] = {}
        self._first_tick_s = host.clock()

    def on_tick(self, statuses: Mapping[NodeId, SiteStatus], *, is_running: bool) -> list[Effect]:
        """Deliver statements, and start the run that is due unless one is running."""
        now_s, self._statuses = self._host.clock(), statuses
        if abs(now_s - self._poll_s) < _BILLING_POLL_S:
            return []
        self._poll_s = now_s
        return [*self._deliveries(), *([] if is_running else self._start_bill(now_s))]

    def _start_bill(self, now_s: float) -> list[Effect]:
        deployment = self.settings.deployment
        parties = set(self.directory.parties) & set(self._host.connected())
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
        roster = self._host.roster(job)
        machine = OperatorMachine(
            job.terms, roster, None, signer=self._host.signer, randomness=SystemRandomness()
        )
        announcements = [Send(node, job) for node in (*roster.parties, *roster.member_nodes)]
        return [*announcements, *self._host.start(job, machine)]

    def on_outcome(self, job: BillJob, outcome: Any) -> None:
        """Store the bill of a finished run."""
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
