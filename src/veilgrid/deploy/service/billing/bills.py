"""Billing files of a deployment: each period's terms, a member's readings, and stored bills.

The *terms* are the public inputs of a bill: time axis, community members, prices and fees. A period
is *closed* once its first bill is stored, and a later revision is a *correction*. The *version* of
a process's readings is the time of their last change.
"""

import re
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import Final

import msgspec
import numpy as np

from veilgrid.billing.archive import close_period, load, load_period
from veilgrid.billing.readings import (
    check_plausible,
    fill_gaps,
    raise_errors,
    read_readings,
    readings_file,
)
from veilgrid.billing.statements import STATEMENT_FORMAT, Bill, Statement, small_group_warnings
from veilgrid.billing.terms import BillingTerms
from veilgrid.billing.totals import MeterSeries
from veilgrid.billing.verification import verify_statement
from veilgrid.deploy.service.billing.bill_messages import BillJob, StatementDelivery
from veilgrid.deploy.service.billing.periods import (
    Period,
    day_horizon,
    interval_at,
    period_of_terms,
)
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.meters import GRID_TABLE, MeterHistory
from veilgrid.deploy.settings import Settings
from veilgrid.deploy.state import METER_HISTORY, PERIOD_RECORDS
from veilgrid.errors import Finding, InputError, SetupError
from veilgrid.files import make_folder, sync_folder
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.machine import NodeId
from veilgrid.scenario.for_date import is_readings_file
from veilgrid.tables.reader import Diagnostics

BILLS_FOLDER: Final = "bills"
BillRenderer = Callable[[Bill], Mapping[str, bytes]]
"""Returns the printable files of a bill by relative path."""
_COVERAGE_MIN: Final = 0.9
"""Live readings must cover this fraction of an interval for it to be billed from them."""
_STATEMENT_NUMBER: Final = re.compile(r"[0-9A-Z_-]{1,64}")
"""A statement's number becomes part of a file name."""


class PeriodRecord(msgspec.Struct, frozen=True):
    """The stored state of a period. Its terms are fixed by the first billing run.

    Attributes
    ----------
    billed_versions
        On the operator's host, the version of each site process's readings in the last run; None
        before the first. It is 0 for a process whose readings were billed earlier, but were missing
        from the latest correction.
    stored_revisions
        On a member's host, the number of bills and corrections that it has received.
    warnings
        On the operator's host, the assumptions in the terms, such as estimated prices.
    round_count, last_round_s
        The number of attempts at the secure computation in which this process has taken part, and
        the time of the last.
    """

    job: BillJob
    billed_versions: dict[str, float] | None = msgspec.field(default=None, name="billed")
    stored_revisions: int = msgspec.field(default=0, name="stored")
    warnings: tuple[Finding, ...] = ()
    round_count: int = 0
    last_round_s: float = 0.0

    def site_nodes(self) -> set[NodeId]:
        """Return the site processes of the period's members."""
        return {NodeId(account.node) for account in self.job.accounts.values()}


class PeriodRecords:
    """The records of all periods, in ``state/NODE/billing/``."""

    def __init__(self, settings: Settings) -> None:
        self._state = settings.state
        self.by_label = {
            label: record
            for label in self._state.keys(PERIOD_RECORDS)
            if (record := self._state.load(PERIOD_RECORDS, PeriodRecord, label))
        }

    def save(self, label: str, record: PeriodRecord) -> None:
        """Store the record of a period."""
        self._state.save(PERIOD_RECORDS, record, label)
        self.by_label[label] = record


@dataclass(frozen=True)
class Archive:
    """The folder with a host's stored bills, in the format of `veilgrid.billing.archive`."""

    folder: Path
    render: BillRenderer

    def close_period(self, bill: Bill) -> tuple[Path, bool]:
        """Store the operator's bill; return its folder, and whether it differs from the last."""
        closed = close_period(bill, self.folder, self.render)
        return closed.folder, closed.is_new

    def latest_bill(self, terms: BillingTerms) -> Bill:
        """Return the latest revision of a closed period's bill."""
        return load_period(self._folder_of(terms, 0)).bill

    def load_delivery(self, job: BillJob, node: str, revision: int) -> StatementDelivery | None:
        """Return a site process's statements from one revision of a bill, if that exists."""
        folder = self._folder_of(job.terms, revision)
        if not folder.is_dir():
            return None
        paths = sorted(folder.glob("statements/*.json"))
        statements = [load(path, Statement, STATEMENT_FORMAT) for path in paths]
        members = {name for name, account in job.accounts.items() if account.node == node}
        return StatementDelivery(job, tuple(s for s in statements if s.member in members), revision)

    def store(self, delivery: StatementDelivery, warnings: Sequence[Finding] = ()) -> Path:
        """Store a member's statements as the operator has numbered them; replace nothing."""
        target = self._folder_of(delivery.job.terms, delivery.revision)
        if target.exists():
            return target
        bill = Bill(
            terms=delivery.job.terms,
            statements=delivery.statements,
            revision=delivery.revision,
            remarks=(*warnings, *small_group_warnings(delivery.job.terms)),
        )
        files = {name: data for name, data in self.render(bill).items() if "/" in name}
        make_folder(target.parent)
        with tempfile.TemporaryDirectory(prefix=".part-", dir=self.folder) as scratch:
            close_period(bill, Path(scratch), lambda _: files).folder.rename(target)
            sync_folder(target.parent)
        return target

    def _folder_of(self, terms: BillingTerms, revision: int) -> Path:
        period_folder = self.folder / terms.period()
        return period_folder / f"correction-{revision}" if revision else period_folder


def readings_version(settings: Settings, period: Period) -> float:
    """Return when a site process's readings of a period last changed; 0 if it has none."""
    days = period.days()
    modified_times = [
        path.stat().st_mtime for day in days for path in _reading_files(settings, day)
    ]
    is_recorded = any(settings.state.exists(METER_HISTORY, str(day)) for day in days)
    return max(modified_times, default=float(is_recorded))


def has_complete_readings(settings: Settings, period: Period) -> bool:
    """Return whether the readings of a period's last day are available.

    If the member has supplied a file for an earlier day, recorded live readings do not suffice.
    """
    *earlier, last = period.days()
    if _reading_files(settings, last):
        return True
    writes_files = any(_reading_files(settings, day) for day in earlier)
    return not writes_files and settings.state.exists(METER_HISTORY, str(last))


def load_local_readings(
    directory: Directory, job: BillJob, diagnostics: Diagnostics
) -> dict[str, MeterSeries]:
    """Return the checked readings of this process's members, without those that have none.

    A day's file takes precedence over the recorded live readings. An invalid file is left out, and
    its errors are added to ``diagnostics``.
    """
    settings, terms = directory.settings, job.terms
    buses = {
        name: account.bus for name, account in job.accounts.items() if account.node == settings.node
    }
    recorded = MeterHistory(settings).means(terms.horizon, _COVERAGE_MIN)
    all_missing = np.full(terms.horizon.interval_count, np.nan)
    net_kwh = {
        bus: recorded.get((GRID_TABLE, bus), all_missing) * 1e3 * terms.horizon.hours
        for bus in buses.values()
    }
    period = period_of_terms(settings.deployment, terms)
    for day in period.days():
        horizon = day_horizon(terms.horizon, day)
        start = interval_at(terms.horizon, horizon)
        if not 0 <= start <= len(all_missing) - horizon.interval_count:
            continue
        try:
            columns = _read_day(
                _reading_files(settings, day), list(net_kwh), horizon, terms.power_max_kw
            )
        except InputError as error:
            for finding in error.findings:
                diagnostics.add_error(f"{day}/{finding.where}", finding.problem, finding.advice)
            continue
        for bus, values in columns.items():
            day_kwh = net_kwh[bus][start : start + len(values)]
            day_kwh[:] = np.where(np.isnan(values), day_kwh, values)
    presence = dict(
        zip([member.name for member in terms.members], terms.membership_mask(), strict=True)
    )
    filled = {
        name: fill_gaps(net_kwh[bus], presence[name], terms.horizon) for name, bus in buses.items()
    }
    return {name: series for name, series in filled.items() if series is not None}


def check_delivery(
    directory: Directory, archive: Archive, delivery: StatementDelivery
) -> list[Finding]:
    """Check a site process's statements, and return warnings to be stored with them.

    A statement that differs from the present readings is no error: the process may have been
    offline during the run, or its readings may have changed since. A correction is then due.

    Raises
    ------
    SetupError
        No honest operator could have issued these statements.
    """
    job, node, warnings = delivery.job, directory.settings.node, []
    expected = sorted(name for name, account in job.accounts.items() if account.node == node)
    earlier = archive.load_delivery(job, node, delivery.revision - 1) if delivery.revision else None
    previous = {statement.member: statement for statement in earlier.statements} if earlier else {}
    readings, problems = load_local_readings(directory, job, Diagnostics()), []
    if sorted(statement.member for statement in delivery.statements) != expected:
        problems.append("it is for other members")
    for statement in delivery.statements:
        where, old = f"statement {statement.number}", previous.get(statement.member)
        problems += verify_statement(statement, job.terms).problems
        if not _STATEMENT_NUMBER.fullmatch(statement.number):
            problems.append("its number is malformed")
        billed_before = (old.number, old.total_cents) if old else ("", 0)
        if delivery.revision and old is None:
            problem = "the amount billed before is unchecked, as that statement has been removed"
            warnings.append(Finding(where, problem, "compare it with your copy"))
        elif (statement.corrects, statement.previous_cents) != billed_before:
            problems.append("the amount billed before is not that of the previous statement")
        if statement.missing and old and not old.missing:
            problems.append("it replaces billed readings with an estimate")
        series = readings.get(statement.member)
        if series and (differences := verify_statement(statement, job.terms, series).problems):
            problem = (
                "is an estimate, but you have readings" if statement.missing else differences[0]
            )
            warnings.append(Finding(where, problem, "ask the operator if no correction follows"))
    if problems:
        raise SetupError(f"the statement of {job.terms.period()} is rejected: {problems[0]}")
    return warnings


def _reading_files(settings: Settings, day: date) -> list[Path]:
    paths = (settings.owner_folder / day.isoformat()).glob("[!.~]*")
    return sorted(path for path in paths if is_readings_file(path.name))


def _read_day(
    paths: list[Path], buses: list[str], horizon: Horizon, power_max_kw: float
) -> dict[str, Floats]:
    if not paths:
        return {}
    if len(paths) > 1:
        raise InputError([Finding(paths[1].name, "is a second file of readings", "keep one")])
    diagnostics, file = Diagnostics(), readings_file(paths[0].name, paths[0].read_bytes())
    readings = read_readings(file, buses, horizon, diagnostics)
    check_plausible(readings, list(readings.net_kwh), horizon.hours, power_max_kw, diagnostics)
    raise_errors(diagnostics)
    return readings.net_kwh
