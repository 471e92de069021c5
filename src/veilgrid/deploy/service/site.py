"""The service of a site process, which submits secret-shared inputs and receives the results.

The results are sums over all sites for real-time control (*live* sums every second, and *day-ahead*
sums for each plan), operating envelopes, and the statements of each billing period. A *round* is
one attempt at an MPC job, and a bill's *terms* are its public inputs.
"""

import itertools
import logging
import math
from collections import Counter
from collections.abc import Callable, Collection
from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from veilgrid.billing.machines import member_machine
from veilgrid.control.secure_sums import encode_input
from veilgrid.deploy.node.sealed_roles import derive_encryption_key
from veilgrid.deploy.service.bill_limit import ROUNDS_PER_RUN_MAX, count_round, next_run_s
from veilgrid.deploy.service.bill_messages import BillJob, StatementDelivery
from veilgrid.deploy.service.bills import (
    Archive,
    PeriodRecord,
    PeriodRecords,
    check_delivery,
    has_complete_readings,
    load_local_readings,
    readings_version,
)
from veilgrid.deploy.service.controller import Controller, Summand
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import LiveSumShortage, SiteStatus, SumJob, SumResult, job_id
from veilgrid.deploy.service.periods import ended_periods, period_of_terms, site_rejection_reason
from veilgrid.deploy.service.status import ServiceStatus
from veilgrid.errors import SetupError, VeilgridError
from veilgrid.machine import Effect, NodeId, Send
from veilgrid.mpc import Submission
from veilgrid.mpc.inputs.client import submit
from veilgrid.mpc.session.coordinator import Gateway
from veilgrid.mpc.session.messages import RoundCall
from veilgrid.secret import SystemRandomness
from veilgrid.tables.reader import Diagnostics

_STATUS_INTERVAL_S: Final = 1.0
_SCAN_INTERVAL_S: Final = 5.0
_log = logging.getLogger("veilgrid.node")


class SiteService(JobHost):
    """Connects the controller and the meter readings of a site process with the parties."""

    def __init__(
        self,
        directory: Directory,
        connected: Callable[[], Collection[NodeId]],
        clock: Callable[[], float],
        archive: Archive,
        controller: Controller,
        status: ServiceStatus | None = None,
    ) -> None:
        super().__init__(directory, connected, clock, status)
        self._archive, self._controller = archive, controller
        self._records = PeriodRecords(self.settings)
        self._pending: dict[bytes, tuple[Summand, dict[NodeId, SumResult]]] = {}
        self._reading_versions: dict[str, float] = {}
        self._last_status_s = self._last_scan_s = -math.inf
        self._complete_periods: tuple[str, ...] = ()
        self._last_status = SiteStatus()
        self._live_sum = self._missed_sum = b""

    def on_tick(self) -> list[Effect]:
        """Report to the operator which jobs this process is ready for."""
        now_s = self.clock()
        if abs(now_s - self._last_scan_s) >= _SCAN_INTERVAL_S:
            self._last_scan_s = now_s
            periods = ended_periods(self.directory, now_s)
            self._reading_versions = {
                period.label: readings_version(self.settings, period) for period in periods
            }
            self._complete_periods = tuple(
                period.label for period in periods if has_complete_readings(self.settings, period)
            )
        self.report_offline([self.directory.operator, *self.directory.parties])
        if self.directory.operator not in self.connected():
            self._controller.fallback_cause = "the operator is offline"
        records = self._records.by_label
        status = SiteStatus(
            is_live=self._controller.live_summand() is not None,
            missed_sum=self._missed_sum,
            plans=self._controller.plans_without_sums(),
            envelopes=self._controller.plans_without_envelopes(),
            readings=self._reading_versions,
            complete=self._complete_periods,
            statements={
                label: records[label].stored_revisions if label in records else 0
                for label in self._reading_versions
            },
        )
        if status == self._last_status and abs(now_s - self._last_status_s) < _STATUS_INTERVAL_S:
            return []
        self._last_status, self._last_status_s = status, now_s
        return [Send(self.directory.operator, status)]

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Handle a job, a sum or a statement. A problem with one of them stops nothing else."""
        try:
            if isinstance(message, SumResult):
                self._on_result(sender, message)
            elif isinstance(message, LiveSumShortage) and sender == self.directory.operator:
                self._controller.fallback_cause = str(message)
            elif isinstance(message, StatementDelivery) and sender == self.directory.operator:
                self._on_delivery(message)
            elif isinstance(message, SumJob) and self.accepts(sender, message):
                return self._on_sum(message)
            elif isinstance(message, BillJob) and self.accepts(sender, message):
                return self._on_bill(message)
        except (VeilgridError, OSError) as error:
            is_sum = isinstance(message, SumJob | SumResult)
            self.status.set_failure("sums" if is_sum else "billing", str(error))
        return []

    def _on_sum(self, job: SumJob) -> list[Effect]:
        controller, committee = self._controller, self.sum_committee(job)
        if self.settings.node not in job.sites:
            return []
        if job.is_envelope:
            summand = controller.take_envelope_summand(job.plan)
        elif job.plan:
            summand = controller.take_day_summand(job.plan)
        else:
            summand = controller.live_summand()
            controller.fallback_cause = "the parties do not deliver the sums"
        if summand is None or not (job.is_envelope or summand.values.size == job.length):
            return []
        encoded, bound = encode_input(summand.values), self.input_bound(job, self.settings.node)
        problem = "this process's input to a sum exceeds what member_power_max_kw allows"
        self.status.set_warning("power_limit", problem if np.abs(encoded).max() > bound else "")
        # A clipped input would make envelopes unsafe, so it is left to the parties to reject it.
        inputs = [encoded if job.is_envelope else encoded.clip(-bound, bound)]

        def submissions(call: RoundCall, session: bytes) -> list[Submission]:
            """Submit in the first round only: sums over two groups could reveal the input."""
            if not inputs:
                return []
            # The committee's members are the MPC parties that compute in this round.
            keys = [
                derive_encryption_key(self.directory.verify_key(party))
                for party in committee.names(call.members)
            ]
            secrets: dict[str, Any] = {"signer": self.signer, "randomness": SystemRandomness()}
            node, values = self.settings.node, inputs.pop()
            return [
                submit(session, node, values, degree=call.degree, encryption_keys=keys, **secrets)
            ]

        # A gateway is the state machine that submits the input when the operator starts a round.
        gateway = Gateway(committee, self.directory.operator, submissions, self.verify_keys())
        effects = self.start(job, gateway)
        if not job.plan:
            if self._live_sum in self._pending:
                self._missed_sum = self._live_sum
            self._live_sum = job_id(job)
        self._pending = {key: pending for key, pending in self._pending.items() if key in self.jobs}
        self._pending[job_id(job)] = summand, {}
        return effects

    def _on_result(self, sender: NodeId, result: SumResult) -> None:
        """Accept a sum once more parties report it than may be corrupt."""
        if result.job not in self._pending or sender not in self.directory.parties:
            return
        summand, reports = self._pending[result.job]
        reports[sender] = result
        majority_result, count = Counter(reports.values()).most_common(1)[0]
        if count > self.directory.degree and len(majority_result.values) == math.prod(
            summand.result_shape
        ):
            del self._pending[result.job]
            summand.on_sum(
                np.reshape(majority_result.values, summand.result_shape),
                majority_result.contributors,
            )
            self.status.count_sum(is_finished=True)
            self.status.set_failure("sums", "")

    def _accept_terms(self, job: BillJob) -> tuple[str, PeriodRecord]:
        """Return the label and the record of a period, whose first valid terms are final.

        Raises
        ------
        SetupError
            The terms are not acceptable.
        """
        label = period_of_terms(self.settings.deployment, job.terms).label
        record, undated_job = self._records.by_label.get(label), replace(job, issued_s=0.0)
        problem = site_rejection_reason(self.directory, job, self.clock()) if record is None else ""
        if record is not None and record.job != undated_job:
            problem = "they differ from those of the first run"
        others = (other.job for key, other in self._records.by_label.items() if key != label)
        if record is None and any(_overlap(job, other) for other in others):
            problem = problem or "they overlap a period that has been billed"
        if problem:
            raise SetupError(
                f"the billing terms of the period from {label} are rejected: {problem}"
            )
        if record is None:
            self._records.save(label, PeriodRecord(undated_job))
        return label, self._records.by_label[label]

    def _on_bill(self, job: BillJob) -> list[Effect]:
        label, record = self._accept_terms(job)
        if all(period.label != label for period in ended_periods(self.directory, self.clock())):
            raise SetupError(f"the period from {label} is too old to be billed again")
        if self.clock() < next_run_s(record):
            raise SetupError(
                f"the operator asks again for the readings of the period from {label}, which were "
                f"submitted {record.round_count} times; this is rejected for now, because repeated "
                "bills can reveal single readings"
            )
        self._controller.history.save()
        diagnostics = Diagnostics()
        readings = load_local_readings(self.directory, job, diagnostics)
        for finding in diagnostics.errors:
            _log.error("readings are left out of the bill: %s", finding)
        round_numbers = itertools.count(1)

        def admit_round() -> bool:
            if next(round_numbers) > ROUNDS_PER_RUN_MAX:
                return False
            try:
                count_round(self._records, label, self.clock())
            except OSError as error:
                self.status.set_failure("billing", f"the round cannot be recorded: {error}")
                return False
            _log.info("submitting the readings of the period from %s", label)
            return True

        machine = member_machine(
            job.terms,
            self.roster(job),
            readings,
            signer=self.signer,
            randomness=SystemRandomness(),
            admit_round=admit_round,
        )
        return self.start(job, machine)

    def _on_delivery(self, delivery: StatementDelivery) -> None:
        """Store the next revision of the statements if the parties have signed their totals."""
        terms, (label, record) = delivery.job.terms, self._accept_terms(delivery.job)
        if delivery.revision != record.stored_revisions:
            return
        warnings = check_delivery(self.directory, self._archive, delivery)
        folder = self._archive.store(delivery, warnings)
        self.status.set_warning(f"statement_{label}", "; ".join(map(str, warnings)))
        self._records.save(label, replace(record, stored_revisions=record.stored_revisions + 1))
        self.status.set_failure("billing", "")
        _log.info("the statement of %s is in %s", terms.period(), folder)


def _overlap(first: BillJob, second: BillJob) -> bool:
    """Return whether two bills share an interval, whose readings would then count for both."""
    horizons = first.terms.horizon, second.terms.horizon
    latest_start_s = max(horizon.local_time(0).timestamp() for horizon in horizons)
    return all(
        latest_start_s < horizon.local_time(horizon.interval_count).timestamp()
        for horizon in horizons
    )
