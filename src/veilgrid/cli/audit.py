"""``veilgrid audit``: measure how much of a site's data each role can recover."""

import json
from dataclasses import dataclass
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from veilgrid.cli._progress import shown
from veilgrid.cli.attack import DEFAULT_SCHEME, randomness_of, site_of
from veilgrid.cli.warnings import tell
from veilgrid.cli.workers import counted, with_workers
from veilgrid.coordination.outcome import RunStatus
from veilgrid.errors import RunAborted
from veilgrid.grid.day import Day
from veilgrid.plan.day_plan import DayPlan
from veilgrid.plan.pipeline import plan_day
from veilgrid.report.summary import finite
from veilgrid.runtime.pool import Workers, check_workers, each
from veilgrid.scenario.folders import open_scenario
from veilgrid.scenario.scenario import BUNDLED_DAY
from veilgrid.study.leakage.audit import AUDITED, Audit
from veilgrid.study.leakage.audit import audit as audited
from veilgrid.study.leakage.score import Recovered

VERDICTS = {
    "alone": "No data is sent, so none is revealed. The sites are not coordinated either.",
    "central": "The operator holds everything. The scheme hides nothing from it.",
    "ledger": "Everything is on the ledger in plain text. The scheme hides nothing from anybody.",
    "neighbour": (
        "Devices and costs stay at the site. Its neighbours together know its net demand in every "
        "interval. At the end of a feeder, the upstream neighbour alone knows it."
    ),
    "neighbour-ledger": (
        "Bids and iterates are recorded in plain text. The scheme hides nothing from anybody."
    ),
    "exchange": (
        "Devices stay at the site. The coordinator knows its net demand in every interval and what "
        "its devices cost."
    ),
    "masked": (
        "Masking is not encryption. It hides off-ledger data from outsiders, who still infer a "
        "site's devices from message sizes and its approximate energy from payments. It does not "
        "hide schedules, forecasts, batteries or quadratic costs from workers and validators: "
        "each row of a masked problem publishes its slack. With row scaling, permutation and "
        "decoys they still see every device's use as a share of its range, only not the kW. A "
        "site can be recognised from day to day. The coordinator sees net demand; together with a "
        "worker it has the load as well."
    ),
    "sealed": (
        "No private value of the site was recovered by a single party, another site, the ledger or "
        "the operator. The public outputs, which include the prices when no limit binds, are "
        "listed in docs/protocols/sealed.md 4.3. The control experiments show that the same "
        "attacks recover everything when more parties than the threshold combine their shares, "
        "and that all other sites together learn the site's total cost, because sums are public."
    ),
}
"""What each scheme hides and what it does not, in plain words."""


def largest(day: Day) -> int:
    """Return the site with most variables: it has the most data to reveal."""
    return max(range(len(day.sites)), key=lambda i: len(day.sites[i].linear))


def audit_summary(found: Audit) -> dict[str, Any]:
    """Return the keys of ``audit --json`` [contract]."""
    return {
        "scheme": found.scheme,
        "site": found.site,
        "recovered": [_row(row) for row in found.recovered],
        **_tests(found),
        "verdict": _verdict(found),
    }


def _verdict(found: Audit) -> str:
    """Describe what the scheme hides, or list the leaks that the audit found."""
    plain = VERDICTS.get(found.scheme, "")
    if found.scheme != "sealed":
        return plain
    got = [row for row in found.recovered if row.share_recovered > 0.0 and not row.is_in_table]
    apart = [one for one in found.tests if not one.is_passed]
    leaks = [f"{row.role} recovered {row.share_recovered:.0%} of {row.quantity}" for row in got]
    leaks += [f"test failed for {one.role}: {one.what}" for one in apart]
    return f"LEAK: {'; '.join(leaks)}." if leaks else plain


def _row(row: Recovered) -> dict[str, Any]:
    shown = {
        "quantity": row.quantity,
        "role": row.role,
        "max_error": finite(row.max_error),
        "share_recovered": row.share_recovered,
        "unit": row.unit,
        "how": row.how,
        "options": row.options,
    }
    if row.baseline_error is None:
        return shown
    more = {"baseline_error": finite(row.baseline_error), "in_table": row.is_in_table}
    return {**shown, **more}


def _tests(found: Audit) -> dict[str, Any]:
    """Return tests and controls of an audit that has any."""
    if not found.tests:
        return {}
    tests = [
        {
            "what": one.what,
            "role": one.role,
            "tests": one.tests,
            "samples": one.samples,
            "p_least": one.p_least,
            "passed": one.is_passed,
        }
        for one in found.tests
    ]
    return {"tests": tests, "controls": [_row(row) for row in found.controls]}


@click.command("audit")
@click.argument("scenario", default=BUNDLED_DAY)
@click.option(
    "--scheme",
    type=click.Choice(AUDITED),
    default=DEFAULT_SCHEME,
    show_default=True,
    help="Coordination scheme to audit.",
)
@click.option(
    "--site", help="Bus of the site to attack, or `all`. Default: the site with the most devices."
)
@click.option(
    "--other", help="Scenario of another day on the same network, for a re-identification attack."
)
@with_workers
@click.option("--seed", type=click.IntRange(min=0), help="Random seed for masks and keys.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def audit(
    scenario: str,
    scheme: str,
    site: str | None,
    other: str | None,
    jobs: int,
    cluster: str | None,
    seed: int | None,
    as_json: bool,
) -> int:
    """Measure how much of a site's private data each role can recover in SCENARIO.

    The audit runs inference attacks on the data that each role receives, and compares the results
    with the site's true data.
    """
    workers = Workers(jobs=jobs, cluster=cluster)
    check_workers(workers)
    opened = open_scenario(scenario)
    day = opened.day()
    is_every = site == "all" and "all" not in [str(one.name) for one in day.sites]
    chosen = None if is_every else site_of(day, site)
    another = None if other is None else open_scenario(other)
    later = None if another is None else another.day()
    remarks = tell((*opened.remarks, *(another.remarks if another else ())))
    with shown(f"{opened.name}, audit of {scheme}") as progress:
        own = "exchange" if scheme in ("masked", "sealed") else scheme
        plan = plan_day(day, own, None, progress)
        is_seen = scheme == "sealed" and plan.outcome.status is RunStatus.INFEASIBLE
        if not plan.outcome.setpoints and not is_seen:
            raise RunAborted(f"the day is {plan.outcome.status}: there is nothing to audit")
        index = largest(day) if chosen is None else chosen
        trials = [_Trial(plan, one, seed, scheme, later) for one in day.flexible if is_every]
        found = None if is_every else _audited(_Trial(plan, index, seed, scheme, later))
    if found is None:
        return _audit_all(trials, workers, remarks, opened.name, as_json=as_json)
    summary = {**audit_summary(found), "remarks": remarks}
    if as_json:
        click.echo(json.dumps(summary))
    else:
        _show(summary, opened.name)
    return 0


@dataclass(frozen=True)
class _Trial:
    """One site to attack."""

    plan: DayPlan
    site: int
    seed: int | None
    scheme: str
    later: Day | None


def _audited(trial: _Trial) -> Audit:
    draw = randomness_of(trial.seed)
    return audited(trial.plan, trial.site, draw, trial.scheme, trial.later)


def _audit_all(
    trials: list[_Trial], workers: Workers, remarks: list[str], name: str, *, as_json: bool
) -> int:
    """Audit every site with flexible devices in parallel, printing each result as it arrives."""
    found: dict[str, dict[str, Any]] = {}
    failed: dict[str, str] = {}
    with counted(len(trials), "sites") as one_more:
        for done in each(_audited, [(str(one.site), one) for one in trials], workers):
            site = str(trials[0].plan.day.sites[int(done.name)].name)
            if done.result is None:
                failed[site] = done.fault
                click.echo(f"{site} failed: {done.fault}", err=True)
            else:
                found[site] = audit_summary(done.result)
                if not as_json:
                    _show(found[site], name)
            one_more()
    if as_json:
        names = [str(one.plan.day.sites[one.site].name) for one in trials]
        told = {
            "sites": [found[one] for one in names if one in found],
            "failed": failed,
            "remarks": remarks,
        }
        click.echo(json.dumps(told))
    return 1 if failed else 0


def _show(summary: dict[str, Any], name: str) -> None:
    table = Table(title=f"{name}: site {summary['site']} under {summary['scheme']}")
    is_compared = any("baseline_error" in row for row in summary["recovered"])
    guessed = ("error of a blind guess",) if is_compared else ()
    for title in ("quantity", "role", "recovered", "largest error", *guessed, "how"):
        is_text = title in ("quantity", "role", "how")
        table.add_column(title, justify="left" if is_text else "right")
    for row in summary["recovered"]:
        blind = [_amount(row.get("baseline_error"), row["unit"])] if is_compared else []
        table.add_row(
            row["quantity"] + (" (all options on)" if row["options"] else ""),
            row["role"],
            f"{100.0 * row['share_recovered']:.0f} %",
            _amount(row["max_error"], row["unit"]),
            *blind,
            row["how"] + (" (public by design)" if row.get("in_table") else ""),
        )
    console = Console(highlight=False)
    console.print(table)
    if "tests" in summary:
        _show_tests(summary, console)
    console.print(summary["verdict"])


def _amount(value: float | None, unit: str) -> str:
    """Format an error for display, with power in kW and energy in kWh."""
    if value is None:
        return "-"
    if unit in ("MW", "MWh"):
        value, unit = 1000.0 * value, f"k{unit[1:]}"
    return f"{float(f'{value:.2g}'):,g} {unit}"


def _show_tests(summary: dict[str, Any], console: Console) -> None:
    table = Table(title="indistinguishability of two days with different private data")
    for title in ("test", "view of", "samples", "smallest p-value", ""):
        table.add_column(title)
    for row in summary["tests"]:
        verdict = "indistinguishable" if row["passed"] else "DISTINGUISHABLE"
        table.add_row(
            row["what"], row["role"], f"{row['samples']:,}", f"{row['p_least']:.3f}", verdict
        )
    console.print(table)
    for row in summary["controls"]:
        share = 100.0 * row["share_recovered"]
        console.print(f"control: {row['role']}: {row['quantity']} {share:.0f} % ({row['how']})")
