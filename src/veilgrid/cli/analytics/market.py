"""``veilgrid market``: one round of the peer-to-peer market."""

import json
import sys
from pathlib import Path
from typing import Any, Final

import click
import numpy as np

from veilgrid.analytics.market.orders import WEIGHT_STEPS, Orders, grid_of
from veilgrid.analytics.market.run import play, told_flags
from veilgrid.analytics.market.surveillance_cleartext import (
    capped,
    payment_cycles,
)
from veilgrid.cli.analytics._read_orders import read_orders
from veilgrid.cli.analytics._read_table import at_least_zero, cell, read, refuse
from veilgrid.cli.analytics._row_limits import ORDERS_MAX, check_rows
from veilgrid.cli.warnings import tell
from veilgrid.cli.workers import stages
from veilgrid.errors import Finding, InputError, VeilgridError
from veilgrid.report.round_text import (
    market_title,
    network_words,
    trade_words,
    welfare_words,
)
from veilgrid.scenario.folders import open_scenario
from veilgrid.tables.reader import Notes, check_strangers

TRADES_SHOWN: Final = 12
RULES: Final = ("auto", "uniform-price", "trade-reduction")


def read_transfers(path: Path) -> tuple[list[tuple[str, str, float]], list[Finding]]:
    """Read who paid whom how much beside the pool; the second result are remarks.

    Raises
    ------
    InputError
        Every broken rule, with row and column.
    """
    notes = Notes()
    columns = ("payer", "payee", "amount")
    table = read(path, columns, notes)
    check_strangers(table, columns, notes)
    found = []
    for row in table.rows:
        amount = cell(table, row, "amount", at_least_zero, notes)
        for column in columns[:2]:
            if not row.cells[column]:
                notes.fault(table.at(row.line, column), "is empty", "name who paid and who got it")
        found.append((row.cells["payer"], row.cells["payee"], amount or 0.0))
    refuse(notes)
    return found, notes.remarks


@click.command()
@click.argument("bids", type=click.Path(path_type=Path), nargs=-1, required=True)
@click.option("--rule", type=click.Choice(RULES), default="auto", show_default=True)
@click.option("--history", type=click.Path(path_type=Path), help="File that remembers weights.")
@click.option("--skip-bad-rows", is_flag=True, help="Leave out broken rows instead of refusing.")
@click.option("--scenario", type=click.Path(path_type=Path), help="Network to check trades on.")
@click.option("--interval", type=int, default=0, show_default=True, help="Of the scenario.")
@click.option("--transfers", type=click.Path(path_type=Path), help="Payments beside the pool.")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for result and report.")
@click.option(
    "--seed", type=click.IntRange(min=0), help="Replay this run exactly. Default: fresh randomness."
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def market(bids: tuple[Path, ...], out: Path | None, as_json: bool, **options: Any) -> None:
    """Clear rounds of a market among neighbours without showing any bid.

    BIDS is a table (CSV or a workbook) with the columns participant, side (buy or sell), price,
    quantity and, if you like, weight and capability. Several files are rounds, one after the other:
    who is flagged in one weighs less in the next. Payments above zero are paid, below zero
    received.
    """
    try:
        files, units, remarks = _read_all(bids, options)
        report = _reported(files, options, remarks) | {"units": units}
        written = _write(files[-1][1], report, bids[-1].stem, out) if out else None
    except VeilgridError as error:
        click.echo(f"error: {error}", err=True)
        sys.exit(error.exit_code)
    if as_json:
        click.echo(json.dumps(report))
        return
    for one in report.get("rounds", [report]):
        _show(one, units)
    if not units["quantity"] or not units["money"]:
        advice = 'name columns "quantity (kWh)" and "price (EUR/kWh)", and units stand here, too'
        click.echo(f"{'next':12} {advice}")
    if written:
        click.echo(f"{'report':12} {written}")
    else:
        click.echo(f"{'next':12} --out market writes every trade and the curves of the bids")


def _read_all(
    bids: tuple[Path, ...], options: dict[str, Any]
) -> tuple[list[tuple[str, Orders]], dict[str, str], list[Finding]]:
    """Read all files before anything runs; findings of all of them are told at once.

    Returns
    -------
    Names and orders, units that all files have in common, and remarks.
    """
    units: dict[str, str] = {}
    files: list[tuple[str, Orders]] = []
    findings: list[Finding] = []
    remarks: list[Finding] = []
    for path in bids:
        try:
            check_rows(path, ORDERS_MAX, "orders")
            orders, said, own = read_orders(
                path,
                with_bus=options["scenario"] is not None,
                skips_bad_rows=options["skip_bad_rows"],
            )
            files.append((path.name, orders))
            remarks += own
            units = {
                key: unit if units.get(key, unit) == unit else "" for key, unit in said.items()
            }
        except InputError as error:
            findings += error.findings
    if findings:
        raise InputError(findings)
    return files, units, remarks


def _reported(
    files: list[tuple[str, Orders]], options: dict[str, Any], remarks: list[Finding]
) -> dict[str, Any]:
    """Clear all rounds; ``remarks`` and those of further files are said before."""
    transfers, further = read_transfers(options["transfers"]) if options["transfers"] else ([], [])
    beside = told_flags(payment_cycles(transfers))
    day = open_scenario(str(options["scenario"])) if options["scenario"] else None
    told = tell([*remarks, *further, *(day.remarks if day else ())])

    def played(orders: Orders, place: int) -> dict[str, Any]:
        seed = None if options["seed"] is None else options["seed"] + place
        if day is None:
            with stages(files[place][0]) as stage:
                report = play(orders, options["rule"], seed, stage)
        else:
            from veilgrid.analytics.market.network_check import play_on_network

            at = options["interval"] + place
            report = play_on_network(orders, day, at, options["rule"], seed)
        if place == len(files) - 1:
            report["flags"] += beside
        return report

    if len(files) == 1 and options["history"] is None:
        return played(files[0][1], 0) | {"remarks": told}
    from veilgrid.analytics.market.run_series import play_rounds
    from veilgrid.analytics.market.store import MarketHistory

    with MarketHistory(options["history"] or ":memory:") as history:
        return play_rounds(files, history, played) | {"remarks": told}


def _show(report: dict[str, Any], units: dict[str, str]) -> None:
    """Print a round for those who trade: at which price, who trades what, what all gain."""
    rows: list[tuple[str, str]] = []
    if "number" in report:
        came = f"{len(report['joined'])} joined, {len(report['left'])} left"
        rows.append(("round", f"{report['number']}: {report['bids']}, {came}"))
        rows += [
            ("weight", f"{one['participant']} counts {one['weight']:.3g} of its quantity")
            for one in report["weights"]
        ]
    rows.append(("result", market_title(report, units)))
    largest = sorted(report["trades"], key=lambda one: -one["quantity"])
    rows += [(one["participant"], trade_words(one, units)) for one in largest[:TRADES_SHOWN]]
    if len(largest) > TRADES_SHOWN:
        rows.append(("", f"and {len(largest) - TRADES_SHOWN} more that trade less each"))
    idle = report["bidders"] - len(report["trades"])
    if idle:
        rows.append(("no trade", f"{idle} of {report['bidders']} participants"))
    rows.append(("all gain", welfare_words(report, units)))
    if "network" in report:
        rows.append(("network", network_words(report["network"])))
    rows += [
        ("flag", f"{one['participant']}: {one['kind']} ({one['reason']})")
        for one in report["flags"]
    ]
    rows += [("rejected", f"{one['participant']}: {one['reason']}") for one in report["rejected"]]
    rows.append(("committee", f"{report['seconds']:.2f} s, {report['bytes'] / 1e6:.2f} MB"))
    width = max(12, *(len(name) for name, _ in rows))
    for name, text in rows:
        click.echo(f"{name:{width}} {text}")


def _write(orders: Orders, report: dict[str, Any], name: str, out: Path) -> Path:
    from veilgrid.report.round_page import render_market, write_page

    book = grid_of(orders).book
    last = report["rounds"][-1] if "rounds" in report else report
    kept = {one["participant"]: one["weight"] for one in last.get("weights", ())}
    parts = np.array([kept.get(one, 1.0) for one in book.participants]) * orders.weights
    counted = capped(book) * parts / WEIGHT_STEPS
    return write_page(
        out, "market", report, render_market(name, report, book.is_buy, book.prices, counted)
    )
