"""Billing runs on the operator's host: start them, store their bills, deliver statements.

A period is *closed* once its first bill is stored; a later run yields a correction. Each site
process reports a *version* of its readings of a period, which is the time of their last change.

A run computes the community members' totals under MPC and reveals (*opens*) them to the operator.
Each attempt at that computation is a *round*, and the number of rounds per period is limited. The
`Directory` lists the participants, and the prices and members of recent days.
"""

import itertools
import logging
import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final

from msgspec.structs import replace

from veilgrid.billing.addresses import keep_recipients, with_addresses
from veilgrid.billing.machines import OperatorMachine
from veilgrid.billing.protocol import GROUP_SIZE_MIN, OpenedResult
from veilgrid.billing.statements import Address, Bill, make_bill, substation_warnings
from veilgrid.billing.totals import MICRO, PeriodTotals, Totals
from veilgrid.deploy.deployment_file import METER_FILES_FOLDER
from veilgrid.deploy.service.billing.bill_limit import ROUNDS_PER_RUN_MAX, count_round, next_run_s
from veilgrid.deploy.service.billing.bill_messages import BillJob
from veilgrid.deploy.service.billing.bill_status import RunState, RunStatus
from veilgrid.deploy.service.billing.bill_tables import SubstationMeter, read_operator_addresses
from veilgrid.deploy.service.billing.bills import Archive, PeriodRecord, PeriodRecords
from veilgrid.deploy.service.billing.periods import Period, ended_periods, make_bill_job
from veilgrid.deploy.service.billing.supplied import (
    Supply,
    supplied_series,
    with_supplied_keys,
)
from veilgrid.deploy.service.billing.supply_monitor import SupplyMonitor
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import SiteStatus
from veilgrid.deploy.settings import parties_needed
from veilgrid.deploy.state import BILLING_STATUS, StateError
from veilgrid.errors import Finding, VeilgridError
from veilgrid.machine import Effect, NodeId, Send
from veilgrid.mpc.session.coordinator import CommitteeReport
from veilgrid.secret import SystemRandomness
from veilgrid.tables.reader import Diagnostics, format_names

_POLL_S: Final = 2.0
_RETRY_S: Final = 600.0
_RETRY_FACTOR: Final = 6
"""Each retry with unchanged readings waits this much longer, which saves rounds for corrections."""
_LIMIT_MARGIN_S: Final = 300.0
"""The operator waits this much longer than the sites require, since they count a round later."""
_TOLERANCE: Final = 2
"""Two computations of one total may differ by this many millionths of its unit."""
_log = logging.getLogger("veilgrid.node")


@dataclass(frozen=True)
class _Run:
    """The inputs of a run.

    Attributes
    ----------
    retry_s
        The time after which it is repeated if it fails and no readings change.
    versions
        The version of each site's readings, and of the supplied ones under the operator's name.
    supply
        The readings from the grid operator's files.
    """

    period: Period
    started_s: float
    retry_s: float
    versions: dict[str, float]
    addresses: dict[str, Address]
    warnings: list[Finding]
    supply: Supply

    def retry_notice(self) -> str:
        """Return a sentence that says when this run is repeated."""
        minutes = self.retry_s / 60
        delay = f"{minutes:g} minutes" if minutes <= 60 else f"{minutes / 60:g} hours"
        return f"The run is repeated when readings change, or in {delay}."


class OperatorBilling:
    """Bills each period that has ended, by running MPC jobs on the operator's `JobHost`."""

    def __init__(self, host: JobHost, archive: Archive) -> None:
        self._host, self._directory, self._settings = host, host.directory, host.settings
        self._archive, self._records = archive, PeriodRecords(self._settings)
        self._substation = SubstationMeter(self._settings)
        self._supplies = SupplyMonitor(self._directory, host.status)
        self._site_statuses: Mapping[NodeId, SiteStatus] = {}
        self._statuses: dict[str, RunStatus] = {}
        self._saved_statuses: dict[str, RunStatus] = {}
        self._reconciled_versions: dict[str, int] = {}
        self._last_attempts: dict[str, _Run] = {}
        self._correction_due_s: dict[str, float] = {}
        self._run: _Run | None = None
        self._unannounced: dict[NodeId, BillJob] = {}
        self._last_poll_s, self._started_s = -math.inf, host.clock()

    def on_tick(self, statuses: Mapping[NodeId, SiteStatus], *, is_running: bool) -> list[Effect]:
        """Deliver statements, and start the run that is due unless one is running."""
        now_s, self._site_statuses = self._host.clock(), statuses
        if abs(now_s - self._last_poll_s) < _POLL_S:
            return []
        self._last_poll_s = now_s
        effects = [*self._deliveries(), *(self._pending_announcements() if is_running else [])]
        effects += [] if is_running else self._start_due_run(now_s)
        self._reconcile_closed_periods()
        self._save_statuses()
        return effects

    def on_outcome(self, job: BillJob, outcome: Any) -> None:
        """Store the bill of a finished run, or report why the run has failed."""
        run = self._run
        if run is None:
            return
        if isinstance(outcome, OpenedResult):
            self._close_period(job, run, outcome)
        elif isinstance(outcome, CommitteeReport) and outcome.stopped:
            reason = outcome.stopped
            if outcome.rounds and outcome.rounds[-1].kind == "refused":
                needed = min(GROUP_SIZE_MIN, len(job.accounts))
                reason = f"fewer than {needed} members have submitted valid readings"
            detail = f"There is no result: {reason}. {run.retry_notice()}"
            self._set_status(run.period, "failed", detail)
        self._save_statuses()

    def _start_due_run(self, now_s: float) -> list[Effect]:
        periods = ended_periods(self._directory, now_s)
        labels = {period.label for period in periods}
        self._statuses = {key: status for key, status in self._statuses.items() if key in labels}
        self._last_attempts = {
            key: run for key, run in self._last_attempts.items() if key in labels
        }
        if not self._supplies.refresh(periods):
            return []
        for period in sorted(periods, key=self._priority):
            try:
                if effects := self._start_if_due(period, now_s):
                    return effects
            except (VeilgridError, OSError) as error:
                self._set_status(period, "failed", str(error))
        return []

    def _priority(self, period: Period) -> tuple[bool, float]:
        """Put first bills before corrections, and retry periods in round-robin order."""
        record, last = (
            self._records.by_label.get(period.label),
            self._last_attempts.get(period.label),
        )
        return (
            record is not None and record.billed_versions is not None,
            last.started_s if last else 0.0,
        )

    def _reading_versions(self, label: str, job: BillJob, supply: Supply) -> dict[str, float]:
        """Return the version of the supplied readings, and of each connected site that has some."""
        reporting = job.reporting_nodes()
        versions = {
            str(node): site.readings.get(label, 0.0)
            for node, site in self._site_statuses.items()
            if node in reporting
        }
        versions |= {self._settings.node: supply.version} if supply.members else {}
        return {node: version for node, version in versions.items() if 0 < abs(version) < math.inf}

    def _submitters(self, job: BillJob) -> dict[str, str]:
        """Return the process that submits each member's readings."""
        nodes = {member: account.node for member, account in job.accounts.items()}
        return nodes | dict.fromkeys(job.supplied, self._settings.node)

    def _awaited_sites(self, label: str, record: PeriodRecord, job: BillJob) -> set[str]:
        """Return the sites whose readings a correction must wait for, until the wait times out."""
        deployment, now_s = self._settings.deployment, self._host.clock()
        wait_s = max(3600 * deployment.billing_wait_hours, deployment.timeout_s)
        if (
            not record.billed_versions
            or now_s >= self._correction_due_s.setdefault(label, now_s) + wait_s
        ):
            return set()
        billed = {node for node, version in record.billed_versions.items() if version}
        return billed & set(self._submitters(job).values())

    def _start_if_due(self, period: Period, now_s: float) -> list[Effect]:
        """Start a run if all readings are there, the wait is over, or some have changed."""
        record, diagnostics = self._records.by_label.get(period.label), Diagnostics()
        if record is None:
            if max(self._directory.days) < period.days()[-1]:
                self._set_status(
                    period, "waiting", "Its last day has no prices until the next plan."
                )
                return []
            record = PeriodRecord(make_bill_job(self._directory, period, diagnostics))
            record = replace(record, warnings=tuple(diagnostics.warnings))
        supply = self._supplies.of(period.label, record.job, self._site_statuses)
        job = replace(record.job, issued_s=now_s, supplied=supply.members)
        versions = self._reading_versions(period.label, job, supply)
        last = self._last_attempts.get(period.label)
        retry_s = _RETRY_S
        if last and versions.items() <= last.versions.items():
            # Nothing has changed since a run that failed or was incomplete.
            if now_s < last.started_s + last.retry_s:
                return []
            retry_s = last.retry_s * _RETRY_FACTOR
        if (
            record.billed_versions is not None
            and versions.items() <= record.billed_versions.items()
        ):
            self._correction_due_s.pop(period.label, None)
            self._set_status(period, "closed")
            return []
        if reason := self._reason_to_wait(period, record, job, versions, supply):
            self._set_status(period, "waiting", reason)
            return []
        needed = min(GROUP_SIZE_MIN, len(job.accounts))
        if sum(node in versions for node in self._submitters(job).values()) < needed:
            # The parties would reject the run, and it would still count towards the limit.
            detail = (
                f"There is no result: fewer than {needed} members have submitted valid readings. "
                "The run starts when more of them report readings."
            )
            self._set_status(period, "failed", detail)
            return []
        diagnostics = Diagnostics()
        addresses = read_operator_addresses(self._settings, list(record.job.accounts), diagnostics)
        self._records.save(period.label, record)
        warnings = [*record.warnings, *diagnostics.warnings, *supply.warnings]
        self._run = _Run(period, now_s, retry_s, versions, addresses, warnings, supply)
        self._last_attempts[period.label] = self._run
        self._set_status(period, "running")
        return self._announce(period, job, supply)

    def _reason_to_wait(
        self,
        period: Period,
        record: PeriodRecord,
        job: BillJob,
        versions: Mapping[str, float],
        supply: Supply,
    ) -> str:
        """Return a sentence that says what a run waits for, or an empty string if it can start."""
        deployment, zone = self._settings.deployment, record.job.terms.horizon.zone
        now_s, earliest_s = job.issued_s, next_run_s(record) + _LIMIT_MARGIN_S
        if job.reporting_nodes() and now_s < earliest_s:
            earliest = datetime.fromtimestamp(earliest_s, zone)
            return (
                f"The bill has been computed {record.round_count} times. To protect single "
                f"readings, the next run starts on {earliest.day} {earliest:%B at %H:%M}."
            )
        if record.billed_versions is not None:
            if offline := self._awaited_sites(period.label, record, job) - versions.keys():
                return (
                    f"A correction needs the readings of {_format_nodes(offline)}, who is offline."
                )
        else:
            complete = {
                node for node, site in self._site_statuses.items() if period.label in site.complete
            }
            end = datetime.combine(period.end, datetime.min.time(), zone)
            deadline_s = end.timestamp() + 3600 * deployment.billing_wait_hours
            is_past_startup = now_s - self._started_s > deployment.timeout_s
            late = job.reporting_nodes() - complete
            late |= {f"{member} in {METER_FILES_FOLDER}" for member in supply.incomplete}
            if late and not (now_s >= deadline_s and is_past_startup and versions):
                if now_s >= deadline_s:
                    return (
                        f"The readings of {_format_nodes(late)} are overdue. They will be "
                        "estimated once other members have reported theirs."
                    )
                deadline = datetime.fromtimestamp(deadline_s, zone)
                return (
                    f"The readings of {_format_nodes(late)} are missing. From {deadline.day} "
                    f"{deadline:%B, %H:%M}, they are estimated if other members have theirs."
                )
        absent = set(self._directory.parties) - set(self._host.connected())
        if len(self._directory.parties) - len(absent) < parties_needed(deployment):
            return f"Too few parties are connected; missing: {_format_nodes(absent)}."
        return ""

    def _announce(self, period: Period, job: BillJob, supply: Supply) -> list[Effect]:
        _log.info("billing %s under MPC", job.terms.period())
        roster = with_supplied_keys(self._host.roster(job), job)

        round_numbers = itertools.count(1)

        def on_round() -> None:
            if next(round_numbers) > ROUNDS_PER_RUN_MAX or not roster.member_nodes:
                return  # No site submits.
            try:
                count_round(self._records, period.label, self._host.clock())
            except StateError as error:
                _log.error("a round of %s cannot be recorded: %s", job.terms.period(), error)

        machine = OperatorMachine(
            job.terms,
            roster,
            None,
            signer=self._host.signer,
            randomness=SystemRandomness(),
            on_round=on_round,
            readings=supplied_series(job.terms, supply.meters),
        )
        self._unannounced = dict.fromkeys((*roster.parties, *roster.member_nodes), job)
        return [*self._pending_announcements(), *self._host.start(job, machine)]

    def _pending_announcements(self) -> list[Effect]:
        """Send the running job to the connected participants that have not been sent it yet.

        Otherwise the others would wait for minutes for a party that has just come back.
        """
        reachable = self._host.connected()
        connected = [node for node in self._unannounced if node in reachable]
        return [Send(node, self._unannounced.pop(node)) for node in connected]

    def _close_period(self, job: BillJob, run: _Run, result: OpenedResult) -> None:
        name, label = job.terms.period(), run.period.label
        record = self._records.by_label[label]
        submitters = self._submitters(job)
        missed = {submitters[member] for member in result.totals.missing}
        missed &= run.versions.keys()
        if absent := missed & self._awaited_sites(label, record, job):
            detail = (
                "The correction lacks the readings of "
                f"{_format_nodes(absent)}. {run.retry_notice()}"
            )
            self._set_status(run.period, "failed", detail)
            return
        billed = dict.fromkeys(record.billed_versions or (), 0.0)
        billed |= {node: version for node, version in run.versions.items() if node not in missed}
        try:
            bill = self._make_bill(
                job, run, result, is_correction=record.billed_versions is not None
            )
            folder, is_new = self._archive.close_period(bill, run.supply.meters)
            self._supplies.mark_billed(label, run.supply)
            self._records.save(label, replace(record, billed_versions=billed))
        except (VeilgridError, OSError) as error:
            detail = f"The bill cannot be stored: {error}. {run.retry_notice()}"
            self._set_status(run.period, "failed", detail)
            return
        self._correction_due_s.pop(label, None)
        detail = ""
        if missed:
            detail = (
                f"{_format_nodes(missed)} has readings, but submitted "
                "none that are valid; its log has "
                f"the reason. {run.retry_notice()}"
            )
        else:
            self._last_attempts.pop(label, None)
        self._set_status(run.period, "closed", detail)
        self._reconciled_versions.pop(label, None)
        for warning in bill.remarks:
            _log.warning("bill of %s: %s", name, warning)
        _log.info("the bill of %s is %s %s", name, "in" if is_new else "unchanged in", folder)

    def _make_bill(
        self, job: BillJob, run: _Run, result: OpenedResult, *, is_correction: bool
    ) -> Bill:
        diagnostics, addresses = Diagnostics(), run.addresses
        if is_correction:
            closed_bill = self._archive.latest_bill(job.terms)
            result = _keep_billed_readings(closed_bill, result, diagnostics)
            addresses = keep_recipients(addresses, closed_bill, diagnostics)
        self._substation.refresh()
        reconciliation = self._substation.reconcile(
            make_bill(job.terms, result.totals), diagnostics
        )
        totals = replace(result.totals, reconciliation=reconciliation)
        bill = make_bill(job.terms, totals, result.proofs, [*run.warnings, *diagnostics.warnings])
        return with_addresses(bill, addresses)

    def _reconcile_closed_periods(self) -> None:
        """Compare bills with substation readings that may have arrived after they were closed."""
        self._substation.refresh()
        version = self._substation.version
        for label, status in self._statuses.items():
            record = self._records.by_label.get(label)
            if (
                record is None
                or record.billed_versions is None
                or self._reconciled_versions.get(label, 0) == version
            ):
                continue
            self._reconciled_versions[label], diagnostics = version, Diagnostics()
            try:
                bill = self._archive.latest_bill(record.job.terms)
            except VeilgridError as error:
                _log.error("%s", error)
                continue
            reconciliation = self._substation.reconcile(bill, diagnostics)
            difference_kwh = None if reconciliation is None else reconciliation.difference / MICRO
            if (
                reconciliation != bill.reconciliation
                and difference_kwh != status.substation_difference_kwh
            ):
                for warning in substation_warnings(reconciliation):
                    _log.warning("bill of %s: %s", bill.terms.period(), warning)
            self._statuses[label] = replace(
                status,
                substation_difference_kwh=difference_kwh,
                substation_problem=str(diagnostics.warnings[0])
                if diagnostics.warnings and not reconciliation
                else "",
            )

    def _set_status(self, period: Period, state: RunState, detail: str = "") -> None:
        """Record the state of a period, and log a failure once."""
        previous = self._statuses.get(period.label)
        if previous is not None and (previous.state, previous.detail) == (state, detail):
            return
        if state != "running":
            problem = detail if state == "failed" else ""
            self._host.status.set_failure(f"billing_{period.label}", problem)
        last_day = str(period.end - timedelta(1))
        previous = previous or RunStatus(first_day=period.label, last_day=last_day, state=state)
        self._statuses[period.label] = replace(
            previous, state=state, detail=detail, since_s=self._host.clock()
        )

    def _save_statuses(self) -> None:
        if self._statuses == self._saved_statuses:
            return
        self._saved_statuses = dict(self._statuses)
        try:
            self._settings.state.save(BILLING_STATUS, self._statuses)
        except StateError as error:
            _log.error("%s", error)

    def _deliveries(self) -> Iterator[Effect]:
        """Send each site process the next revision of its statements that it lacks."""
        for label, record in self._records.by_label.items():
            for node in record.site_nodes() & self._site_statuses.keys():
                revision = self._site_statuses[node].statements.get(label)
                if revision is None:
                    continue
                try:
                    if delivery := self._archive.load_delivery(record.job, node, revision):
                        yield Send(node, delivery)
                except VeilgridError as error:
                    _log.error("%s", error)


def _keep_billed_readings(
    closed_bill: Bill, result: OpenedResult, diagnostics: Diagnostics
) -> OpenedResult:
    """Return the result for a correction; no estimate may replace readings that were billed.

    If the run lacks such readings, only members whose own readings have changed get new totals.
    """
    missing = result.totals.missing
    absent = [
        old.member for old in closed_bill.statements if old.member in missing and not old.missing
    ]
    if not absent:
        return result
    totals, proofs = list(result.totals.members), list(result.proofs)
    reasons: dict[str, str] = {}
    for row, old in enumerate(closed_bill.statements):
        is_changed = old.member not in missing and not _has_same_readings(old.totals, totals[row])
        if not is_changed and old.proof is not None:
            totals[row], proofs[row] = old.totals, old.proof
            reasons |= {old.member: old.missing} if old.missing else {}
    excess_kwh = sum(member.received - member.supplied for member in totals) / MICRO
    diagnostics.add_warning(
        "correction",
        f"lacks the readings of {format_names(absent)}, so only members with changed readings "
        f"have new totals; the shared energy received differs from that supplied "
        f"by {excess_kwh:+.3f} kWh",
        "a full correction follows when all members are online",
    )
    return OpenedResult(PeriodTotals(tuple(totals), reasons), proofs)


def _has_same_readings(old: Totals, new: Totals) -> bool:
    return old.estimated_intervals == new.estimated_intervals and all(
        abs(getattr(old, name) - getattr(new, name)) <= _TOLERANCE
        for name in ("drawn", "fed_in", "drawn_value", "fed_in_value")
    )


def _format_nodes(nodes: Iterable[str]) -> str:
    return format_names(sorted(nodes))
