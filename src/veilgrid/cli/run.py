"""``veilgrid run``, ``compare`` and ``report``: one day, or several, on one network."""

import itertools
import json
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack, redirect_stderr
from dataclasses import dataclass
from io import StringIO
from pathlib import Path
from typing import Any

import click

from veilgrid.cli._progress import shown
from veilgrid.cli._resume import begun_with, finished
from veilgrid.cli._tables import show_comparison, show_day, show_totals, tell_done
from veilgrid.cli.warnings import tell, tell_of_days
from veilgrid.cli.workers import with_workers
from veilgrid.coordination.optimality_gap import TURNOVER_MIN
from veilgrid.errors import Finding, InputError, RunAborted
from veilgrid.plan.carry_over import KEEP_OPTION, DayEnd
from veilgrid.plan.day_plan import DayPlan
from veilgrid.plan.run_options import RunOptions
from veilgrid.plan.schemes import SCHEMES, is_joint
from veilgrid.report.page import render_compare
from veilgrid.report.results import (
    LEDGER,
    SUMMARY,
    RunRecord,
    check_target,
    write_page,
    write_report,
    write_run,
)
from veilgrid.report.summary import (
    Summary,
    is_wanted,
    record_of,
    summary_of,
)
from veilgrid.report.text import saving_percent
from veilgrid.runtime.pool import Workers, check_workers, each
from veilgrid.scenario.folders import open_scenario
from veilgrid.scenario.scenario import BUNDLED_DAY, Scenario
from veilgrid.sealed.size_limits import shortcomings
from veilgrid.secret import Randomness, randomness_of

_DEFAULT_SCHEME = "exchange"
_COORDINATIONS = ("neighbour", "exchange", "published")
_EXAMPLES = """\b
Examples:
  veilgrid run
  veilgrid run --scheme sealed --out runs/today
  veilgrid run six-bus --scheme central --json
  veilgrid run my-feeder/2026-06-0? --out runs/june
  veilgrid run --each feeders/* --jobs 4 --out runs/all
"""
_KEEP_HELP = (
    "Start each day with the stored energy of its own files, not with what the previous day left."
)
_REPORTED_HELP = (
    "Folder or file with device reports (states.csv, forecasts.csv) for the first day. With "
    "--each, a subfolder named after a feeder holds that feeder's reports."
)
_SEED_HELP = "Seed of keys, masks and shares, if the scheme has any. Plans do not depend on it."
_EFFORT_HELP = "If not every need can be met, minimise the shortfall and report it."
_ALONE_HELP = (
    "Baseline of the savings: each site alone at the tariff, or alone within the limits of the "
    "network. Default: tariff."
)
_RESUME_HELP = "Resume an interrupted run in the folder --out; finished days are kept."
_EACH_HELP = (
    "Plan each SCENARIO as a separate feeder. A folder of scenarios is one feeder with consecutive "
    "days."
)
_REPORT_SEED_HELP = "Accepted by every command; it has no effect here."


_SETPOINTS_MAX = 10_000
"""Set-points up to which a day is small enough for `compare` to run all schemes."""


@click.command(epilog=_EXAMPLES)
@click.argument("scenarios", nargs=-1, metavar="[SCENARIO]...")
@click.option(
    "--scheme", type=click.Choice(list(SCHEMES)), help="Planning scheme. Default: exchange."
)
@click.option(
    "--coordination",
    type=click.Choice(_COORDINATIONS),
    help="ADMM variant; published is consensus ADMM along the edges. Default: the scheme's.",
)
@click.option("--out", type=click.Path(path_type=Path), help="Folder for results and report.")
@click.option("--resume", "is_resumed", is_flag=True, help=_RESUME_HELP)
@click.option(KEEP_OPTION, "is_energy_kept", is_flag=True, help=_KEEP_HELP)
@click.option("--reported", type=click.Path(exists=True, path_type=Path), help=_REPORTED_HELP)
@click.option("--best-effort", "is_best_effort", is_flag=True, help=_EFFORT_HELP)
@click.option("--each", "is_each", is_flag=True, help=_EACH_HELP)
@with_workers
@click.option("--alone", type=click.Choice(["tariff", "network"]), help=_ALONE_HELP)
@click.option("--seed", type=click.IntRange(min=0), help=_SEED_HELP)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def run(
    scenarios: tuple[str, ...],
    scheme: str | None,
    coordination: str | None,
    out: Path | None,
    is_resumed: bool,
    is_energy_kept: bool,
    reported: Path | None,
    is_best_effort: bool,
    is_each: bool,
    jobs: int,
    cluster: str | None,
    alone: str | None,
    seed: int | None,
    as_json: bool,
) -> int:
    """Plan SCENARIO, a folder or the name of a bundled day. Without one, plan the default day.

    Several SCENARIOs are planned in order: each starts with the stored energy and the monthly peak
    that the previous one left. With --each they are independent feeders, planned in parallel.
    """
    names = scenarios or (BUNDLED_DAY,)

    def options_for(scheme: str | None) -> RunOptions:
        chosen, variant = _scheme(scheme, coordination)
        return RunOptions(
            scheme=chosen,
            coordination=variant,
            is_energy_kept=is_energy_kept,
            is_best_effort=is_best_effort,
            is_alone_in_network=alone == "network",
            seed=seed,
        )

    if is_each:
        from veilgrid.cli._run_each import run_each

        workers, options = Workers(jobs=jobs, cluster=cluster), options_for(scheme)
        flags = {"is_resumed": is_resumed, "as_json": as_json}
        return run_each(names, out, workers, options, reported=reported, **flags)
    _check_row_of_days(jobs, cluster)
    days = _open_all(names, is_best_effort=is_best_effort)
    if reported is not None:
        from veilgrid.deploy.telemetry import report_files, with_reports

        days[0] = with_reports(days[0], report_files(reported))
    targets = _targets(out, days)
    options = options_for(begun_with(targets) if is_resumed and scheme is None else scheme)
    return _run_days(days, targets, options, is_resumed=is_resumed, as_json=as_json)


def _run_days(
    opened: list[Scenario],
    targets: list[Path],
    options: RunOptions,
    *,
    is_resumed: bool,
    as_json: bool,
) -> int:
    """Plan consecutive days, write and print their results, and return the exit code."""
    chosen = options.scheme
    for scenario in opened:
        options.check_size(scenario)
    _check_targets(targets)
    _check_kept(targets, chosen, is_resumed=is_resumed)
    tell_of_days(opened)
    summaries: list[Summary] = []
    warm: object = None
    last: DayEnd | None = None
    for place, own in enumerate(opened):
        target = targets[place] if targets else None
        scenario = last.continued_by(own, is_energy_kept=options.is_energy_kept) if last else own
        tell(scenario.remarks[len(own.remarks) :])
        record = None
        if is_resumed and target is not None:
            dropped = {"aborted", "infeasible"} if options.is_best_effort else {"aborted"}
            record = _finished(target, scenario, chosen, options.coordination, dropped)
        if record is None:
            _tell_cold(scenario, chosen, warm, is_first=not summaries)
            order = _Order(scenario, options, target, is_resumed)
            plan, record = _planned(order, warm, as_json=as_json)
            warm = plan.outcome.warm
        summaries.append(record.summary)
        last = DayEnd.of(scenario, record.tables.devices, record.tables.buses)
        if record.summary["status"] == "aborted":
            break
    if as_json:
        click.echo(json.dumps(summaries[0] if len(opened) == 1 else _totals(chosen, summaries)))
    elif len(opened) > 1:
        show_totals(_totals(chosen, summaries), opened[0].currency)
    return 0 if all(_is_wanted(summary) for summary in summaries) else 1


def _check_row_of_days(jobs: int, cluster: str | None) -> None:
    """Reject parallel workers for consecutive days, which depend on each other."""
    if jobs != 1 or cluster is not None:
        where = "--jobs" if cluster is None else "--cluster"
        problem = "is for feeders side by side; days in a row wait for each other"
        advice = "add --each if every SCENARIO is a feeder of its own"
        raise InputError([Finding(where, problem, advice)])


@dataclass(frozen=True)
class _Order:
    """One day to plan, and where its results go."""

    scenario: Scenario
    options: RunOptions
    target: Path | None
    is_resumed: bool


def _planned(order: _Order, warm: object, *, as_json: bool) -> tuple[DayPlan, RunRecord]:
    """Plan a day, then write and print it. A sealed day stays resumable until it is written."""
    scenario, target, options = order.scenario, order.target, order.options
    draw, where, is_kept = randomness_of(options.seed), None, False
    with ExitStack() as stack:
        more: dict[str, Any] = {"start": warm}
        is_sealed = SCHEMES[options.scheme].uses_mpc
        for line in shortcomings(scenario.day()) if is_sealed else ():
            _tell(line)
        if is_sealed and options.is_alone_in_network:
            _tell("what the network carries of sites alone is worked out here, from all data")
        if is_sealed:
            from veilgrid.deploy.local.resume import drop, kept, left_behind
            from veilgrid.deploy.local.sealed import ByProcesses
        if is_sealed and target is not None:
            flags = {"is_resumed": order.is_resumed, "is_by_processes": options.seed is None}
            flags["is_alone_in_network"] = options.is_alone_in_network
            unfinished = stack.enter_context(kept(target, scenario, draw, _tell, **flags))
            if unfinished.is_by_processes:
                more["drive"] = unfinished.drive()
            else:
                more["life"] = unfinished.incarnation()
        elif is_sealed and options.seed is None:
            more["drive"] = ByProcesses(tell=_tell)
        plan, summary = _plan(scenario, options, draw, **more)
        record = record_of(plan, scenario, summary)
        if target is not None:
            where = write_run(target, record)
            _write_ledger(plan.ledger, target)
            is_kept = is_sealed and summary["status"] == "aborted"
    if target is not None and is_sealed and not is_kept:
        drop(target)
    if not as_json:
        show_day(scenario, summary, where)
    if is_kept and target is not None:
        click.echo(left_behind(target), err=True)
    return plan, record


def _tell(line: str) -> None:
    click.echo(line, err=True)


def _finished(
    target: Path, scenario: Scenario, scheme: str, coordination: str | None, dropped: set[str]
) -> RunRecord | None:
    """Return the result of an earlier run of the same day, unless its status is ``dropped``."""
    found = finished(target, scenario, scheme, coordination)
    if found is not None and found.summary.get("status") in dropped:
        return None
    if found is not None:
        from veilgrid.deploy.local.resume import drop

        drop(target)
        click.echo(f"{scenario.name} was finished before and is kept: {target}", err=True)
    return found


def _is_wanted(summary: Summary) -> bool:
    """Return whether a day converged and passed its checks, which gives exit code 0."""
    is_sound = summary["ac_check"]["passed"] or not is_joint(summary["scheme"])
    is_close = summary["certificate"]["accepted"]
    return bool(summary["status"] == "converged" and is_close and is_sound)


def _check_kept(targets: list[Path], scheme: str, *, is_resumed: bool) -> None:
    """Before planning, reject a run whose state could not be saved or resumed."""
    if is_resumed and not targets:
        problem = "goes on from what a run with --out left"
        raise InputError([Finding("--resume", problem, "name its folder with --out")])
    for target in targets if SCHEMES[scheme].uses_mpc else []:
        from veilgrid.deploy.local.resume import check_kept

        check_kept(target)


def _tell_cold(scenario: Scenario, scheme: str, warm: object, *, is_first: bool) -> None:
    """Explain on stderr why a later sealed day cannot be warm-started."""
    if is_first or not SCHEMES[scheme].uses_mpc:
        return
    from veilgrid.sealed.warm_start import Start

    reason = "the last day came to no plan"
    if isinstance(warm, Start):
        reason = warm.misfit(scenario.day()) or ""
    if reason:
        click.echo(f"{scenario.name} begins anew: {reason}", err=True)


def _targets(out: Path | None, days: list[Scenario]) -> list[Path]:
    """Return a folder of results for each day: one of its own inside ``out`` if there are several.

    A name comes from a file that anybody may have written, so it never leads out of ``out``.
    """
    if out is None or len(days) == 1:
        return [] if out is None else [out]
    names: list[str] = []
    for day in days:
        plain = re.sub(r"[^\w .+-]", "-", day.name).strip(". ") or "day"
        counts = (f"-{count}" if count > 1 else "" for count in itertools.count(1))
        names.append(next(plain + count for count in counts if plain + count not in names))
    return [out / name for name in names]


def _check_targets(targets: list[Path]) -> None:
    """Before planning, reject all result folders that could not be written."""
    findings: dict[Finding, None] = {}
    for target in targets:
        try:
            check_target(target)
        except InputError as error:
            findings |= dict.fromkeys(error.findings)
    if findings:
        raise InputError(findings)


def _write_ledger(ledger: bytes, folder: Path) -> None:
    """Write what the day's ledger recorded, for `veilgrid verify`."""
    if ledger:
        (folder / LEDGER).write_bytes(ledger)


def _scheme(scheme: str | None, coordination: str | None) -> tuple[str, str | None]:
    """Return the scheme, and how it is coordinated where that is not the scheme's own way."""
    if coordination is None:
        return scheme or _DEFAULT_SCHEME, None
    chosen = scheme or ("exchange" if coordination == "exchange" else "neighbour")
    if coordination == (SCHEMES[chosen].coordination if SCHEMES[chosen].variants else chosen):
        return chosen, None
    if coordination not in SCHEMES[chosen].variants:
        known = list(SCHEMES[chosen].variants)
        raise InputError(
            [
                Finding(
                    "--coordination",
                    f"is {coordination}, but scheme {chosen} has its own",
                    f"leave it out, or use {' or '.join(known)}" if known else "leave it out",
                )
            ]
        )
    return chosen, coordination


def _open_all(names: tuple[str, ...], *, is_best_effort: bool) -> list[Scenario]:
    """Open all scenarios, or raise the errors of all of them at once."""
    opened, findings = [], []
    for name in names:
        try:
            opened.append(open_scenario(name, best_effort=is_best_effort))
        except InputError as error:
            several = len(names) > 1
            findings += [
                Finding(
                    f"{name}: {f.where}" if several and f.where != name else f.where,
                    f.problem,
                    f.advice,
                )
                for f in error.findings
            ]
    if findings:
        raise InputError(findings)
    return opened


def _plan(
    scenario: Scenario, options: RunOptions, draw: Randomness, **more: Any
) -> tuple[DayPlan, Summary]:
    """Plan a day while showing progress; ``more`` is passed to ``plan_day``."""
    scheme = options.scheme
    if SCHEMES[scheme].uses_mpc:
        count = len(scenario.network.buses)
        _tell(f"{scenario.name}: {count} sites share their bids with three parties")
        if "drive" not in more:
            _tell("with --seed one process plays them all, so that the run can be repeated")
    with shown(f"{scenario.name}, {scheme}") as progress:
        begin = time.perf_counter()
        plan, lacking = options.plan(scenario, progress=progress, randomness=draw, **more)
        seconds = time.perf_counter() - begin
    summary = summary_of(plan, scenario, seconds, options.coordination, lacking)
    if SCHEMES[scheme].uses_mpc:
        summary["apart"] = "drive" in more
    return plan, summary


def _totals(scheme: str, summaries: list[Summary]) -> Summary:
    costs = [day["cost"] for day in summaries]
    alone = sum(day["cost_alone"] for day in summaries)
    cost = None if None in costs else sum(costs)
    return {
        "scheme": scheme,
        "status": next((d["status"] for d in summaries if d["status"] != "converged"), "converged"),
        "cost": cost,
        "cost_alone": alone,
        "saving_percent": saving_percent(cost, [day["cost_alone"] for day in summaries]),
        "iterations": sum(day["iterations"] for day in summaries),
        "seconds": sum(day["seconds"] for day in summaries),
        "messages": sum(day["messages"] for day in summaries),
        "bytes": sum(day["bytes"] for day in summaries),
        "days": summaries,
    }


@click.command()
@click.argument("scenario", default=BUNDLED_DAY)
@click.option(
    "--schemes", help="Comma-separated, or all. Default: all; on a large day without the slowest."
)
@click.option(
    "--attacks/--no-attacks", "is_attacked", default=True, help="Attack each scheme. Default: yes."
)
@click.option("--best-effort", "is_best_effort", is_flag=True, help=_EFFORT_HELP)
@click.option("--out", type=click.Path(path_type=Path), help="Folder for results and reports.")
@with_workers
@click.option("--seed", type=click.IntRange(min=0), help=_SEED_HELP)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def compare(
    scenario: str,
    schemes: str | None,
    is_attacked: bool,
    is_best_effort: bool,
    out: Path | None,
    jobs: int,
    cluster: str | None,
    seed: int | None,
    as_json: bool,
) -> int:
    """Plan one SCENARIO under several schemes and compare the results."""
    workers = Workers(jobs=jobs, cluster=cluster)
    check_workers(workers)
    asked = None if schemes is None else _schemes(schemes)
    opened = open_scenario(scenario, best_effort=is_best_effort)
    names = asked or _affordable(opened)
    for name in names:
        RunOptions(scheme=name).check_size(opened)
    _check_targets([] if out is None else [out / name for name in names])
    left_out = [name for name in SCHEMES if name not in names] if asked is None else []
    _tell_left_out(left_out)
    remarks = tell(opened.remarks)
    trials = [
        _Trial(opened, name, seed, is_attacked and name in names, is_best_effort)
        for name in dict.fromkeys([*names, "central"])
    ]
    found: dict[str, _Compared] = {}
    for name, one in _compared(trials, workers):
        found[name] = one
        if name in names:
            count = len(set(found) & set(names))
            tell_done(one.record.summary, f"{count} of {len(names)}", opened.currency)
            if out is not None:
                write_run(out / name, one.record)
                _write_ledger(one.ledger, out / name)
    rows = [found[name].record.summary for name in names]
    wanted = all(found[name].is_wanted for name in names)
    optimum = found["central"].record.summary["cost"]
    for row in rows:
        row["gap_percent"] = _gap_percent(row["cost"], optimum)
    comparison = {
        "scenario": opened.name,
        "currency": opened.currency,
        "schemes": rows,
        "left_out": left_out,
        "remarks": remarks,
    }
    if out is not None:
        write_page(out / "compare.html", render_compare(comparison))
    if as_json:
        click.echo(json.dumps(comparison))
    else:
        show_comparison(comparison)
        if out is not None:
            click.echo(f"report: {out / 'compare.html'}")
    return 0 if wanted else 1


@dataclass(frozen=True)
class _Trial:
    """One scheme to be compared."""

    scenario: Scenario
    scheme: str
    seed: int | None
    is_attacked: bool
    is_best_effort: bool


@dataclass(frozen=True)
class _Compared:
    """The result of one scheme."""

    record: RunRecord
    ledger: bytes
    is_wanted: bool


def _compared(trials: list[_Trial], workers: Workers) -> Iterator[tuple[str, _Compared]]:
    """Yield the result of each scheme as soon as it is ready."""
    if workers == Workers():
        yield from ((one.scheme, _tried(one)) for one in trials)
        return
    for done in each(_tried_silently, [(one.scheme, one) for one in trials], workers):
        if done.result is None:
            raise RunAborted(f"{done.name}: {done.fault}; nothing was compared")
        yield done.name, done.result


def _tried(trial: _Trial) -> _Compared:
    """Plan a day under one scheme, and attack it if that is asked for."""
    from veilgrid.cli.attack import attacks_on
    from veilgrid.deploy.local.sealed import ByProcesses

    scheme, scenario = trial.scheme, trial.scenario
    draw = randomness_of(trial.seed)
    is_apart = SCHEMES[scheme].uses_mpc and trial.seed is None
    more = {"drive": ByProcesses(tell=_tell)} if is_apart else {}
    options = RunOptions(scheme=scheme, is_best_effort=trial.is_best_effort)
    plan, summary = _plan(scenario, options, draw, **more)
    if summary["status"] == "aborted":
        raise RunAborted(f"stopped by Ctrl-C during {scheme}; nothing was compared")
    if trial.is_attacked:
        summary["attacks"] = attacks_on(plan, trial.seed)
    return _Compared(record_of(plan, scenario, summary), plan.ledger, is_wanted(plan))


def _tried_silently(trial: _Trial) -> _Compared:
    """Plan without progress output, which parallel workers would interleave."""
    with redirect_stderr(StringIO()):
        return _tried(trial)


def _gap_percent(cost: float | None, optimum: float | None) -> float | None:
    """Return how far a cost is above the optimum; none where there is nothing to measure against.

    Below :data:`TURNOVER_MIN` the optimum is no more than rounding.
    """
    if cost is None or optimum is None or abs(optimum) < TURNOVER_MIN:
        return None
    return 100.0 * (cost - optimum) / abs(optimum)


def _schemes(text: str) -> list[str]:
    """Parse a comma-separated list of schemes, and reject all unknown ones at once."""
    names = [name.strip() for name in text.split(",") if name.strip()]
    if names == ["all"]:
        return list(SCHEMES)
    names = list(dict.fromkeys(names))
    unknown = [name for name in names if name not in SCHEMES]
    if unknown or not names:
        advice = f"use all, or some of {list(SCHEMES)}"
        raise InputError(
            [
                Finding("--schemes", f"{name or 'nothing'} is no scheme", advice)
                for name in (unknown or [""])
            ]
        )
    return names


def _affordable(scenario: Scenario) -> list[str]:
    """Return all schemes, on a large day without the slow ones."""
    day = scenario.day()
    count = sum(len(day.sites[index].linear) for index in day.flexible)
    return [name for name in SCHEMES if count <= _SETPOINTS_MAX or not SCHEMES[name].slow_because]


def _tell_left_out(names: list[str]) -> None:
    """Say on stderr which schemes are not run, and why."""
    if names:
        click.echo("left out on a day of this size; --schemes all runs them too:", err=True)
    for name in names:
        click.echo(f"  {name}: {SCHEMES[name].slow_because}", err=True)


@click.command()
@click.argument("run_folder", metavar="RUN", type=click.Path(path_type=Path))
@click.option("--seed", type=int, help=_REPORT_SEED_HELP)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def report(run_folder: Path, seed: int | None, as_json: bool) -> int:  # noqa: ARG001 - contract
    """Render the report of RUN again; RUN is the --out folder of an earlier run."""
    path = write_report(run_folder)
    remarks = json.loads((run_folder / SUMMARY).read_text(encoding="utf-8")).get("remarks", [])
    for remark in remarks:
        click.echo(f"remark: {remark}", err=True)
    told = {"path": str(path), "remarks": remarks}
    click.echo(json.dumps(told) if as_json else f"report: {path}")
    return 0
