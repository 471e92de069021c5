"""Billing in a site process: submit the readings of a period, and store its statements.

A *round* is one attempt at an MPC job, and a bill's *terms* are its public inputs.
"""

import itertools
import logging
import math
from collections.abc import Callable
from typing import Any, Final

from msgspec.structs import replace

from veilgrid.billing.machines import member_machine
from veilgrid.deploy.service.billing.bill_limit import ROUNDS_PER_RUN_MAX, count_round, next_run_s
from veilgrid.deploy.service.billing.bill_messages import BillJob, StatementDelivery
from veilgrid.deploy.service.billing.bills import (
    Archive,
    PeriodRecord,
    PeriodRecords,
    check_delivery,
)
from veilgrid.deploy.service.billing.periods import ended_periods, period_of_terms
from veilgrid.deploy.service.billing.site_readings import (
    has_complete_readings,
    load_local_readings,
    readings_version,
)
from veilgrid.deploy.service.billing.supplied import supply_rejection_reason, with_supplied_keys
from veilgrid.deploy.service.billing.terms_check import site_rejection_reason
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import SiteStatus
from veilgrid.deploy.state import StateError
from veilgrid.errors import SetupError, VeilgridError
from veilgrid.machine import Effect, NodeId
from veilgrid.secret import SystemRandomness
from veilgrid.tables.reader import Diagnostics

_SCAN_INTERVAL_S: Final = 5.0
_log = logging.getLogger("veilgrid.node")


class SiteBilling:
    """Takes part in the operator's billing runs on a site's `JobHost`.

    ``save_history`` writes the recorded meter readings to disk, where a run reads them.
    """

    def __init__(self, host: JobHost, archive: Archive, save_history: Callable[[], None]) -> None:
        self._host, self._archive, self._save_history = host, archive, save_history
        self._records = PeriodRecords(host.settings)
        self._reading_versions: dict[str, float] = {}
        self._complete_periods: tuple[str, ...] = ()
        self._last_scan_s = -math.inf

    def readiness(self) -> SiteStatus:
        """Return which readings and statements this process has."""
        now_s, directory = self._host.clock(), self._host.directory
        if abs(now_s - self._last_scan_s) >= _SCAN_INTERVAL_S:
            self._last_scan_s = now_s
            periods = ended_periods(directory, now_s)
            self._reading_versions = {
                period.label: readings_version(directory, period, now_s) for period in periods
            }
            self._complete_periods = tuple(
                period.label
                for period in periods
                if has_complete_readings(directory, period, now_s)
            )
        records = self._records.by_label
        return SiteStatus(
            readings=self._reading_versions,
            complete=self._complete_periods,
            statements={
                label: records[label].stored_revisions if label in records else 0
                for label in self._reading_versions
            },
        )

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Handle a billing run or a statement, and ignore other messages."""
        try:
            if isinstance(message, StatementDelivery) and sender == self._host.directory.operator:
                self._on_delivery(message)
            elif isinstance(message, BillJob) and self._host.accepts(sender, message):
                return self._on_bill(message)
        except (VeilgridError, OSError) as error:
            self._host.status.set_failure("billing", str(error))
        return []

    def _accept_terms(self, job: BillJob) -> tuple[str, PeriodRecord]:
        """Return the label and the record of a period, whose first valid terms are final.

        Raises
        ------
        SetupError
            The terms are not acceptable.
        """
        label = period_of_terms(self._host.settings.deployment, job.terms).label
        record, undated_job = self._records.by_label.get(label), job.of_period()
        problem = (
            site_rejection_reason(self._host.directory, job, self._host.clock())
            if record is None
            else ""
        )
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
        if all(
            period.label != label
            for period in ended_periods(self._host.directory, self._host.clock())
        ):
            raise SetupError(f"the period from {label} is too old to be billed again")
        settings = self._host.settings
        if problem := supply_rejection_reason(settings.deployment, job, settings.node):
            raise SetupError(
                f"the operator's run for the period from {label} is rejected: {problem}"
            )
        if self._host.clock() < next_run_s(record):
            raise SetupError(
                f"the operator asks again for the readings of the period from {label}, which were "
                f"submitted {record.round_count} times; this is rejected for now, because repeated "
                "bills can reveal single readings"
            )
        self._save_history()
        diagnostics = Diagnostics()
        readings = load_local_readings(self._host.directory, job, diagnostics)
        for finding in diagnostics.errors:
            _log.error("readings are left out of the bill: %s", finding)
        round_numbers = itertools.count(1)

        def admit_round() -> bool:
            if next(round_numbers) > ROUNDS_PER_RUN_MAX:
                return False
            try:
                count_round(self._records, label, self._host.clock())
            except StateError as error:
                self._host.status.set_failure("billing", f"the round cannot be recorded: {error}")
                return False
            _log.info("submitting the readings of the period from %s", label)
            return True

        machine = member_machine(
            job.terms,
            with_supplied_keys(self._host.roster(job), job),
            readings,
            signer=self._host.signer,
            randomness=SystemRandomness(),
            admit_round=admit_round,
        )
        return self._host.start(job, machine)

    def _on_delivery(self, delivery: StatementDelivery) -> None:
        """Store the next revision of the statements if the parties have signed their totals."""
        terms, (label, record) = delivery.job.terms, self._accept_terms(delivery.job)
        if delivery.revision != record.stored_revisions:
            return
        warnings = check_delivery(self._host.directory, self._archive, delivery)
        folder = self._archive.store(delivery, warnings)
        self._host.status.set_warning(f"statement_{label}", "; ".join(map(str, warnings)))
        self._records.save(label, replace(record, stored_revisions=record.stored_revisions + 1))
        self._host.status.set_failure("billing", "")
        _log.info("the statement of %s is in %s", terms.period(), folder)


def _overlap(first: BillJob, second: BillJob) -> bool:
    """Return whether two bills share an interval, whose readings would then count for both."""
    horizons = first.terms.horizon, second.terms.horizon
    latest_start_s = max(horizon.local_time(0).timestamp() for horizon in horizons)
    return all(
        latest_start_s < horizon.local_time(horizon.interval_count).timestamp()
        for horizon in horizons
    )
