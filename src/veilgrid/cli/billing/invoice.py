"""``veilgrid invoice``, and the invoices that ``veilgrid bill`` issues when it closes a period."""

import json
import shlex
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any, TypeVar

import click

from veilgrid.billing.archive import ClosedBill
from veilgrid.billing.statements import Bill
from veilgrid.cli.console import escape_controls
from veilgrid.cli.warnings import print_warnings
from veilgrid.errors import Finding, InputError
from veilgrid.invoicing import extra
from veilgrid.invoicing.issuing import (
    DUE_DAYS,
    Amount,
    IssuedInvoices,
    check_details,
    issue_invoices,
)
from veilgrid.invoicing.register import REGISTER_FOLDER

_Command = TypeVar("_Command", bound=Callable[..., Any])


def date_options(command: _Command) -> _Command:
    """Add the options ``--issue-date`` and ``--due-days`` to a command."""
    issue_date = click.option(
        "--issue-date",
        type=click.DateTime(["%Y-%m-%d"]),
        metavar="DATE",
        help="Date of issue of the invoices, such as 2026-07-01. Default: today.",
    )
    due_days = click.option(
        "--due-days",
        type=click.IntRange(1, 365),
        default=DUE_DAYS,
        show_default=True,
        help="Days from the date of issue to the due date.",
    )
    return issue_date(due_days(command))


@click.command()
@click.argument("period", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option(
    "--addresses",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Table of addresses, bank accounts and mandates. Default: that of the period's earlier "
    "invoices.",
)
@date_options
@click.option(
    "--amount",
    type=click.Choice(["full", "difference"]),
    help="For a period that was corrected before its first invoices: claim the full total, or "
    "only the difference of the last correction, because the earlier statements were paid.",
)
@click.option("--preview", is_flag=True, help="Check everything, but write nothing.")
@click.option("--seed", type=int, help="Accepted for uniformity; it has no effect.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def invoice(
    period: Path,
    addresses: Path | None,
    issue_date: datetime | None,
    due_days: int,
    amount: Amount | None,
    preview: bool,
    seed: int | None,  # noqa: ARG001 - every command accepts --seed
    as_json: bool,
) -> int:
    """Issue the invoices, credit notes and SEPA files of a closed billing period.

    PERIOD is a period's folder in an archive, such as bills/2026-06. Only what the period still
    lacks is written, to the folder invoices beside it.

    Needs the extra: pip install "veilgrid[invoices]".
    """
    issued = issue_invoices(
        period,
        addresses,
        issue_date=issue_date.date() if issue_date else None,
        due_days=due_days,
        amount=amount,
        preview=preview,
    )
    print_warnings(issued.remarks)
    if as_json:
        click.echo(json.dumps(issued.to_dict()))
    _print_summary(issued, is_preview=preview, to_stderr=as_json)
    return 0


def invoice_bill(
    bill: Bill,
    closed: ClosedBill | None,
    addresses: Path | None,
    issue_date: datetime | None,
    due_days: int,
) -> dict[str, Any] | None:
    """Issue the invoices of ``veilgrid bill``, or check their details if it is a preview.

    A period gets its first invoices here only when it is closed. Later its statements may have been
    paid already, so ``veilgrid invoice`` must ask for them. Returns the JSON key ``invoices``.
    """
    day, label = issue_date.date() if issue_date else None, bill.terms.period()
    has_issuer = addresses is not None and bill.statements[0].issuer is not None
    if closed is None:
        if addresses and has_issuer and extra.is_installed():
            _warn(check_details(bill, addresses, day, due_days), bill)
        return None
    folder = closed.folder.parent if closed.bill.revision else closed.folder
    batch_folders = (folder.parent / REGISTER_FOLDER).glob("[0-9]*_*/")
    has_invoices = any(path.name.partition("_")[2] == label for path in batch_folders)
    command = shlex.join(
        ["veilgrid", "invoice", str(folder), "--addresses", str(addresses or "FILE")]
    )
    obstacle = None
    if not (has_issuer or has_invoices):
        if not (addresses or day):
            return None
        obstacle = "they need --addresses with a row for the issuer", f"add it, then run {command}"
    elif not extra.is_installed():
        obstacle = "their libraries are missing", f"run {extra.INSTALL_COMMAND}, then {command}"
    elif not has_invoices and (closed.bill.revision or not closed.is_new):
        obstacle = "the period was closed without them", f"to issue them, run {command}"
    if obstacle:
        print_warnings(
            [Finding("invoices", f"were not issued, because {obstacle[0]}", obstacle[1])]
        )
        return None
    try:
        issued = issue_invoices(
            folder, addresses if has_issuer else None, issue_date=day, due_days=due_days
        )
    except InputError as error:
        note = Finding(str(closed.folder), "is closed, but not invoiced", f"then run {command}")
        raise InputError([*error.findings, note]) from None
    _warn(list(issued.remarks), bill)
    _print_summary(issued, is_preview=False, to_stderr=True)
    return issued.to_dict()


def _warn(warnings: list[Finding], bill: Bill) -> None:
    """Print the warnings that the bill has not printed already."""
    print_warnings(warning for warning in warnings if warning not in bill.remarks)


def _print_summary(issued: IssuedInvoices, *, is_preview: bool, to_stderr: bool) -> None:
    batch = issued.batches[-1]
    lines = [f"The invoices are up to date: {issued.folder}"]
    if issued.is_new:
        lines = [f"{'A run without --preview writes' if is_preview else 'Wrote'} {issued.folder}"]
        if batch.invoices:
            numbers = dict.fromkeys([batch.invoices[0].number, batch.invoices[-1].number])
            lines.append(f"  documents: {' to '.join(numbers)}, due on {batch.invoices[0].due}")
        groups: dict[str, list[int]] = {}
        for payment in batch.payments:
            group = payment.file or ("left out" if payment.faults else "transfers by members")
            groups.setdefault(group, []).append(abs(payment.cents))
        lines += [
            f"  {group}: {len(cents)} payment{'s' * (len(cents) > 1)}, "
            f"{sum(cents) / 100:,.2f} {batch.payments[0].currency}"
            for group, cents in groups.items()
        ]
    for line in lines:
        click.echo(escape_controls(line), err=to_stderr)
