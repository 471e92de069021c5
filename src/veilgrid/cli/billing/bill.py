"""``veilgrid bill``: bill a community's members from their meter readings.

The sharing *key* allocates the members' feed-in to other members as *shared energy*. The *terms*
are the prices, fees, key and members of a period. A period is *closed* once its bill is archived,
after which a different result becomes a correction. A bill's ``remarks`` are its warnings.
"""

import json
from datetime import datetime
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table
from rich.text import Text

from veilgrid.billing import run
from veilgrid.billing.archive import check_same_terms
from veilgrid.billing.inputs.meters import MISSING_OPTION
from veilgrid.billing.inputs.options import LAST_DAY_OPTION
from veilgrid.billing.sharing import SHARING_KEYS
from veilgrid.billing.statements import Bill, saving_baseline
from veilgrid.billing.terms import POWER_MAX_KW
from veilgrid.cli.billing.invoice import date_options, invoice_bill
from veilgrid.cli.warnings import print_warnings
from veilgrid.errors import InputError
from veilgrid.report.statements import period_text, save_bill
from veilgrid.scenario.meters.model import DIRECTIONS, describe_meter

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.command()
@click.argument("readings", nargs=-1, required=True, type=click.Path(exists=True, path_type=Path))
@click.option(
    "--tariff",
    type=_FILE,
    help="Table of the grid's buy and sell prices. Without it, only shared energy is billed.",
)
@click.option(
    "--community-price",
    default="",
    metavar="PRICE",
    help='Price of shared energy with its unit, such as "0.12 EUR/kWh"; dynamic, which follows '
    "the ratio of demand to feed-in; or mean, the middle of the tariff's buy and sell prices. "
    "Required unless the tariff has a column community.",
)
@click.option(
    "--shared-only",
    is_flag=True,
    help="Bill only shared energy and fees, because the members' suppliers bill the rest.",
)
@click.option(
    "--key",
    type=click.Choice(SHARING_KEYS),
    default="pro-rata",
    show_default=True,
    help="Rule by which the feed-in is allocated: in proportion to demand (pro-rata), by fixed "
    "shares (static), by fixed shares and then the remainder pro rata (hybrid), or by fixed shares "
    "again and again until nothing remains (repeated).",
)
@click.option(
    "--members",
    "--shares",
    type=_FILE,
    help="Table of members with their meters, days, shares, participation factors, prices and VAT. "
    "Default: each meter is a member with an equal share.",
)
@click.option(
    "--network-fee",
    default="",
    metavar="PRICE",
    help='Network fee on the shared energy that a member receives, such as "3 ct/kWh".',
)
@click.option(
    "--membership-fee",
    default="",
    metavar="AMOUNT",
    help='Fee per member and calendar month, such as "2 EUR".',
)
@click.option("--vat", "vat_percent", default=0.0, metavar="PERCENT", help="VAT on all charges.")
@click.option("--from", "first_day", metavar="DATE", help="First day. Default: first reading.")
@click.option("--to", "last_day", metavar="DATE", help="Last day, included. Default: last reading.")
@click.option("--zone", default="", help="Time zone of the readings, such as Europe/Vienna.")
@click.option("--unit", default="", help="Unit of the readings, if the file does not state it.")
@click.option(
    "--direction",
    type=click.Choice(DIRECTIONS),
    help="What positive readings mean, if the file does not state it.",
)
@click.option("--currency", default="", help="Currency, if the community price does not name it.")
@click.option(
    "--substation",
    default="",
    metavar="COLUMN",
    help="Column of the substation's meter. Default: the column named substation, if any.",
)
@click.option(
    "--max-power",
    "power_max_kw",
    default=POWER_MAX_KW,
    show_default=True,
    metavar="KW",
    help="Readings above this average power are rejected.",
)
@click.option("--name", "community", default="Energy community", help="Name on the statements.")
@click.option(
    "--addresses",
    type=_FILE,
    help="Table of the addresses and tax numbers of the community and its members.",
)
@click.option(
    "--parties",
    type=click.IntRange(3, 7),
    help="Compute on secret shares with this many local MPC parties, which sign the result.",
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    help="Archive folder. Closes the period and writes statements, or a correction.",
)
@click.option(
    "--change-terms",
    is_flag=True,
    help="Allow the correction of a closed period to change its prices, fees, key or members.",
)
@click.option(
    "--confirm-missing",
    is_flag=True,
    help="Close the period although a producer has no readings and so feeds in nothing, or "
    "although a correction has fewer readings than the bill in force.",
)
@date_options
@click.option("--no-invoices", is_flag=True, help="Write statements only, and issue no invoices.")
@click.option("--seed", type=int, help="With --parties: run reproducibly in one process.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def bill(
    out: Path | None,
    as_json: bool,
    parties: int | None,
    change_terms: bool,
    issue_date: datetime | None,
    due_days: int,
    no_invoices: bool,
    **options: Any,
) -> int:
    """Bill the members of an energy community from their meter readings.

    READINGS are meter files or folders of them: exports of grid operators and meters, or a table
    with a time column and each member's net demand, in which feed-in is negative. The command
    prints what it has understood of each meter.
    """
    options["direction"] = options["direction"] or ""
    result = run.bill(parties=parties or 0, archive=out, change_terms=change_terms, **options)
    is_closed = out is not None and (out / result.terms.period()).exists()
    confirmations = (MISSING_OPTION,) if is_closed else (MISSING_OPTION, LAST_DAY_OPTION)
    unconfirmed = [warning for warning in result.remarks if warning.where in confirmations]
    if unconfirmed and out is not None:
        raise InputError(unconfirmed)
    print_warnings(result.remarks)
    folder, message = None, "This is a preview. Add --out DIR to close the period."
    closed = invoices = None
    if out is not None:
        if not change_terms:
            check_same_terms(result.terms, out)
        closed = save_bill(result, out)
        result, folder = closed.bill, closed.folder
        if not closed.is_new:
            message = f"The period is closed and nothing has changed: {folder}"
        elif result.revision:
            message = f"The period was closed before. Wrote correction {result.revision}: {folder}"
        else:
            message = (
                f"Closed the period. Statements: {folder / 'statements'}\n"
                f"Accounts: {folder / 'accounts.html'}"
            )
    if not no_invoices:
        invoices = invoice_bill(result, closed, options["addresses"], issue_date, due_days)
    if as_json:
        written = {"folder": folder and str(folder), "invoices": invoices}
        click.echo(json.dumps(result.to_dict() | written))
    else:
        _print(result)
    if out is not None or not as_json:
        click.echo(message, err=as_json)
    return 0


def _print(result: Bill) -> None:
    terms, baseline = result.terms, saving_baseline(result.terms)
    for meter in result.meters:
        click.echo(describe_meter(meter))
    columns = {"received_kwh": "received kWh", "supplied_kwh": "supplied kWh"}
    amounts = ["total", *["saving"] * bool(baseline), *["due"] * bool(result.revision)]
    columns |= {name: f"{name} {terms.currency}" for name in amounts}
    rows = result.rows()
    table = Table(title=f"{period_text(terms.horizon)}, {terms.key} key", show_footer=True)
    table.add_column("member", "all", overflow="fold")
    for name, title in columns.items():
        table.add_column(title, f"{sum(row[name] for row in rows):z,.2f}", justify="right")
    for row in rows:
        member = row["member"] + (" (estimated)" if row["estimated_intervals"] else "")
        table.add_row(Text(member), *(f"{row[name]:z,.2f}" for name in columns))
    Console(highlight=False).print(table)
    if baseline:
        click.echo(f"The saving compares with {baseline}.")
