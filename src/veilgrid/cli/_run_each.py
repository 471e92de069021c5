"""``veilgrid run --each``: many feeders side by side, on this machine or on a Dask cluster."""

import json
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import click

from veilgrid.cli.workers import counted
from veilgrid.errors import Finding, InputError
from veilgrid.report.feeders_page import render_feeders, summary_of_feeders
from veilgrid.report.parquet import PAGE, SUMMARY, DataSet
from veilgrid.report.results import write_page
from veilgrid.report.text import money
from veilgrid.runtime.pool import Workers, check_workers, each
from veilgrid.study.many_feeders import TABLES, Feeder, days_in, files_in, plan_feeder


def run_each(
    names: Sequence[str],
    out: Path | None,
    workers: Workers,
    *,
    is_resumed: bool,
    as_json: bool,
    **asked: Any,
) -> int:
    """Plan each feeder by itself; write all results into one folder; return the exit code.

    ``asked`` is what else a :class:`~veilgrid.study.many_feeders.Feeder` says.
    """
    check_workers(workers)
    if out is None:
        problem = "writes the results of all feeders into one folder"
        raise InputError([Finding("--each", problem, "name it with --out")])
    days = _found(names)
    results = DataSet(out, list(days), TABLES, is_resumed=is_resumed)
    digests: dict[str, str] = {}
    failed: dict[str, str] = {}
    with counted(len(days), "feeders") as one_more:

        def pieces() -> Iterable[tuple[str, Feeder]]:
            for name, own in days.items():
                try:
                    files = {day: files_in(path) for day, path in own.items()}
                except OSError as error:
                    failed[name] = f"cannot be read: {error.strerror or error}"
                    one_more()
                    continue
                feeder = Feeder(name=name, days=files, **asked)
                digests[name] = feeder.digest
                if is_resumed and results.has(name, feeder.digest):
                    one_more()
                    continue
                yield name, feeder

        for done in each(plan_feeder, pieces(), workers):
            if done.result is None:
                failed[done.name] = done.fault
                click.echo(f"{done.name} failed: {done.fault}", err=True)
            else:
                planned = done.result
                results.put(done.name, digests.pop(done.name), planned.days, planned.tables)
            one_more()
    every = results.days()
    found = summary_of_feeders(every, failed)
    write_page(out / SUMMARY, json.dumps(found, indent=1, ensure_ascii=False) + "\n")
    write_page(out / PAGE, render_feeders(out.name, found))
    if as_json:
        click.echo(json.dumps(found))
    else:
        _show(found, out)
    is_sound = every["is_sound"].eq(True) | (asked["scheme"] == "alone")
    is_wanted = every["status"].eq("converged") & every["is_certified"].eq(True) & is_sound
    return 0 if bool(is_wanted.all()) and not failed else 1


def _found(names: Sequence[str]) -> dict[str, dict[str, Path]]:
    """Return the days of each feeder by its name; findings of all that have none come together."""
    found: dict[str, dict[str, Path]] = {}
    findings: list[Finding] = []
    for path in names:
        name = Path(path).resolve().name if Path(path).exists() else path
        try:
            days = days_in(path)
        except InputError as error:
            findings += error.findings
            continue
        if name in found:
            problem = f"is the second feeder that is called {name}"
            findings.append(Finding(path, problem, "give each folder a name of its own"))
        found[name] = days
    if findings:
        raise InputError(findings)
    return found


def _show(found: Mapping[str, Any], out: Path) -> None:
    """Print what all feeders come to."""
    currency = found["currency"] or ""
    click.echo(
        f"{found['feeders']} feeders, {found['days_planned']} of {found['days']} days planned: "
        f"cost {money(found['cost'], currency)}, planning together saves "
        f"{money(found['saving'], currency)}"
    )
    for title, rows in (
        (
            "saves most",
            [
                f"{one['feeder']} {money(one['saving'], one['currency'])}"
                for one in found["saves_most"]
            ],
        ),
        ("limits that bind", [f"{one['feeder']}: {one['limit']}" for one in found["limits"]]),
        ("without a plan", [f"{one['feeder']} {one['day']}" for one in found["without_plan"]]),
        ("failed", [one["feeder"] for one in found["failed"]]),
    ):
        if rows:
            more = f" and {len(rows) - 5} more" if len(rows) > 5 else ""
            click.echo(f"{title}: {', '.join(rows[:5])}{more}")
    click.echo(f"report: {out / PAGE} (tables beside it, as Parquet data sets)")
