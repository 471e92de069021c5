"""Billing files of a deployment: each period's record, and the stored bills.

A period is *closed* once its first bill is stored, and a later revision is a *correction*.
"""

import re
import tempfile
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec
import numpy as np

from veilgrid.billing.archive import close_period, load, load_period
from veilgrid.billing.statements import STATEMENT_FORMAT, Bill, Statement, small_group_warnings
from veilgrid.billing.terms import BillingTerms
from veilgrid.billing.totals import MeterSeries
from veilgrid.billing.verification import verify_statement
from veilgrid.deploy.service.billing.bill_messages import BillJob, StatementDelivery, SuppliedMeter
from veilgrid.deploy.service.billing.site_readings import load_local_readings, read_own_meters
from veilgrid.deploy.service.billing.supplied import energies_kwh, readings_tables, supplied_series
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.settings import Settings
from veilgrid.deploy.state import PERIOD_RECORDS
from veilgrid.errors import Finding, SetupError
from veilgrid.files import make_folder, sync_folder
from veilgrid.machine import NodeId
from veilgrid.tables.reader import Diagnostics

BILLS_FOLDER: Final = "bills"
BillRenderer = Callable[[Bill], Mapping[str, bytes]]
"""Returns the printable files of a bill by relative path."""
READINGS_SUFFIX: Final = ".readings.csv"
"""The ending of the table beside a statement with the supplied readings that it rests on."""
_SUPPLIED_FILE: Final = "supplied.msgpack"
_DEVIATION_MAX: Final = 0.05
"""A member is warned if the supplied readings differ from its own by this part of their energy."""
_STATEMENT_NUMBER: Final = re.compile(r"[0-9A-Z_-]{1,64}")
"""A statement's number becomes part of a file name."""


class PeriodRecord(msgspec.Struct, frozen=True):
    """The stored state of a period. Its terms are fixed by the first billing run.

    Attributes
    ----------
    billed_versions
        On the operator's host, the version of each site process's readings in the last run; None
        before the first. It is 0 for a process whose readings were billed earlier, but were missing
        from the latest correction. The supplied readings have a version under the operator's name.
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

    def close_period(self, bill: Bill, supplied: Mapping[str, SuppliedMeter]) -> tuple[Path, bool]:
        """Store the operator's bill; return its folder, and whether it differs from the last."""

        def render(numbered: Bill) -> dict[str, bytes]:
            stored = {_SUPPLIED_FILE: msgspec.msgpack.encode(supplied)} if supplied else {}
            return self._render(numbered, supplied) | stored

        closed = close_period(bill, self.folder, render)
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
        own = {
            c.name for c in job.terms.connections() if job.terms.members[c.member].name in members
        }
        readings = _load_supplied(folder, own)
        statements = [statement for statement in statements if statement.member in members]
        return StatementDelivery(job, tuple(statements), revision, readings)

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
        rendered = self._render(bill, delivery.readings)
        files = {name: data for name, data in rendered.items() if "/" in name}
        make_folder(target.parent)
        with tempfile.TemporaryDirectory(prefix=".part-", dir=self.folder) as scratch:
            close_period(bill, Path(scratch), lambda _: files).folder.rename(target)
            sync_folder(target.parent)
        return target

    def _render(self, bill: Bill, supplied: Mapping[str, SuppliedMeter]) -> dict[str, bytes]:
        tables = readings_tables(bill.terms, supplied)
        return dict(self.render(bill)) | {
            f"statements/{statement.file_stem}{READINGS_SUFFIX}": tables[statement.member]
            for statement in bill.statements
            if statement.member in tables
        }

    def _folder_of(self, terms: BillingTerms, revision: int) -> Path:
        period_folder = self.folder / terms.period()
        return period_folder / f"correction-{revision}" if revision else period_folder


def _load_supplied(folder: Path, names: Collection[str]) -> dict[str, SuppliedMeter]:
    path = folder / _SUPPLIED_FILE
    try:
        encoded = msgspec.msgpack.decode(path.read_bytes(), type=dict[str, msgspec.Raw])
        return {
            name: msgspec.msgpack.decode(meter, type=SuppliedMeter)
            for name, meter in encoded.items()
            if name in names
        }
    except FileNotFoundError:
        return {}
    except (OSError, msgspec.DecodeError) as error:
        raise SetupError(f"{path} cannot be read ({error}); restore it") from None


def check_delivery(
    directory: Directory, archive: Archive, delivery: StatementDelivery
) -> list[Finding]:
    """Check a site process's statements, and return warnings to be stored with them.

    A statement that differs from the present readings is no error: the process may have been
    offline during the run, or its readings may have changed since. A correction is then due.
    A statement that comes with supplied readings must follow from them.

    Raises
    ------
    SetupError
        No honest operator could have issued these statements.
    """
    job, node, warnings = delivery.job.of_period(), directory.settings.node, list[Finding]()
    expected = sorted(name for name, account in job.accounts.items() if account.node == node)
    earlier = archive.load_delivery(job, node, delivery.revision - 1) if delivery.revision else None
    previous = {statement.member: statement for statement in earlier.statements} if earlier else {}
    readings, problems = load_local_readings(directory, job, Diagnostics()), []
    count = job.terms.horizon.interval_count
    if any({len(m.drawn), len(m.fed_in)} != {count} for m in delivery.readings.values()):
        raise SetupError(f"the statement of {job.terms.period()} comes with malformed readings")
    supplied = supplied_series(job.terms, delivery.readings)
    warnings += _deviation_warnings(directory.settings, delivery)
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
        if supplied_own := _of_member(job.terms, statement.member, supplied):
            problems += [
                f"it does not follow from the grid operator's readings that came with it: {problem}"
                for problem in verify_statement(statement, job.terms, supplied_own).problems
            ]
            continue
        series = _of_member(job.terms, statement.member, readings)
        if series and (differences := verify_statement(statement, job.terms, series).problems):
            problem = (
                "is an estimate, but you have readings" if statement.missing else differences[0]
            )
            warnings.append(Finding(where, problem, "ask the operator if no correction follows"))
    if problems:
        raise SetupError(f"the statement of {job.terms.period()} is rejected: {problems[0]}")
    return warnings


def _of_member(
    terms: BillingTerms, member: str, series: Mapping[str, MeterSeries]
) -> dict[str, MeterSeries]:
    names = (c.name for c in terms.connections() if terms.members[c.member].name == member)
    return {name: series[name] for name in names if name in series}


def _deviation_warnings(settings: Settings, delivery: StatementDelivery) -> Iterator[Finding]:
    """Compare the supplied readings with the member's own, interval by interval."""
    own = read_own_meters(settings, delivery.job, Diagnostics()) if delivery.readings else {}
    for name in sorted(own.keys() & delivery.readings.keys()):
        net_kwh, supplied_kwh = (
            kwh[0] - kwh[1] for kwh in (own[name].kwh, energies_kwh(delivery.readings[name]))
        )
        deviation_kwh = np.abs(net_kwh - supplied_kwh)
        total_kwh = np.abs(net_kwh)[~np.isnan(deviation_kwh)].sum()
        if np.nansum(deviation_kwh) > _DEVIATION_MAX * max(total_kwh, 1.0):
            worst = delivery.job.terms.horizon.local_time(int(np.nanargmax(deviation_kwh)))
            yield Finding(
                f"readings of {name}",
                "are billed from the grid operator's file, which differs from your own readings by "
                f"{np.nansum(deviation_kwh):.3f} kWh in all, and most at {worst:%Y-%m-%d %H:%M}",
                f"compare the table *{READINGS_SUFFIX} with your grid operator's data",
            )
