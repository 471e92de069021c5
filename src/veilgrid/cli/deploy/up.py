"""``veilgrid up``: a day by real processes on this machine, with a dashboard [masked 11].

What runs where, and what was not tried, is in [privacy 1].
"""

import json
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

import click

from veilgrid.cli.deploy._up_progress import (
    EVENTS,
    RESULT,
    EventFile,
    as_line,
    dashboard,
    stoppable,
)
from veilgrid.cli.deploy._up_sealed import up_sealed
from veilgrid.cli.warnings import tell
from veilgrid.deploy.local.masked import DayDeployment, Size, deployed, result_told
from veilgrid.deploy.node.supervise import is_deployment, results_folder, run_host
from veilgrid.errors import Finding, InputError
from veilgrid.masked.messages import DayResult, StepEnded
from veilgrid.scenario.folders import open_scenario
from veilgrid.scenario.scenario import BUNDLED_DAY

_DAY_TIMEOUT_S = 1800.0


@click.command()
@click.argument("scenario", default=BUNDLED_DAY)
@click.option(
    "--scheme",
    type=click.Choice(["masked", "sealed"]),
    default="masked",
    help="How sites' data stays shut. Default: masked.",
)
@click.option("--validators", default=4, help="Of a masked day; 3f + 1 bear f liars. Default: 4.")
@click.option("--workers", default=2, help="Of a masked day: third parties that solve. Default: 2.")
@click.option("--parties", default=3, help="Of a sealed day, 3 to 7. Default: 3.")
@click.option("--sites", "site_processes", default=3, help="Processes of edge devices. Default: 3.")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for events and the result.")
@click.option("--rehearse", default=0, help="Where gates close daily: plan so many days at once.")
@click.option("--once", is_flag=True, help="End when the day has ended, as --json does.")
@click.option("--seed", type=int, help="Accepted by every verb; real processes are not repeatable.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object when all run.")
def up(
    scenario: str,
    scheme: str,
    validators: int,
    workers: int,
    parties: int,
    site_processes: int,
    out: Path | None,
    once: bool,
    rehearse: int,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Run a day of SCENARIO by processes on this machine, with mutual TLS.

    Operator, validators, workers and the sites' edge devices of a masked day are processes of their
    own. Any worker and f of 3f + 1 validators may be killed, and the day ends the same. Of a sealed
    day so are the parties, the sites and the operator; who is killed is started again and goes on.
    Ctrl-C ends all.

    If SCENARIO is a deployment's folder, its processes on this host run instead, day after day.

    Examples:
      veilgrid up six-bus

      veilgrid up six-bus --scheme sealed

      veilgrid up my-feeder/2026-06-01 --out runs/day --once

      veilgrid up my-grid
    """
    if is_deployment(Path(scenario)):
        given = ["--out", str(out or results_folder(Path(scenario))), *(["--once"] if once else [])]
        given += ["--rehearse", str(rehearse)] if rehearse else []
        return run_host(Path(scenario), given, lambda text: click.echo(text, err=True))
    if rehearse:
        advice = "leave it out, or name a folder of `veilgrid init --closes`"
        raise InputError([Finding("--rehearse", "is for deployments that plan every day", advice)])
    opened = open_scenario(scenario)
    if scheme == "sealed":
        return up_sealed(opened, parties, site_processes, out, once=once, as_json=as_json)
    day = opened.day()
    size = _size(validators, workers, site_processes, len(day.flexible))
    remarks = tell(opened.remarks)
    with stoppable(), tempfile.TemporaryDirectory(prefix="veilgrid-up-") as temporary:
        folder = out if out is not None else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        events = EventFile(folder / EVENTS)
        for remark in remarks:
            events.write("note", source=opened.name, text=remark)
        try:
            with dashboard(folder) as url, deployed(day, size) as running:
                _tell(running, url, folder, remarks, as_json=as_json)
                ended = _watch(running, events)
                result = _show(ended, folder / RESULT, running.seconds)
                if not (once or as_json):
                    click.echo("the day has ended; Ctrl-C ends all processes")
                    while True:
                        running.deployment.wait(0)
                        time.sleep(0.5)
        except KeyboardInterrupt:
            click.echo("stopped; all processes have ended", err=True)
            result = _read(folder / RESULT)
        return 0 if result is not None and _is_wanted(result) else 1


def _is_wanted(result: dict[str, Any]) -> bool:
    return bool(result["status"] == "converged" and result["ac_check"]["passed"])


def _read(path: Path) -> dict[str, Any] | None:
    found: dict[str, Any] | None = json.loads(path.read_text()) if path.exists() else None
    return found


def _size(validators: int, workers: int, site_processes: int, flexible: int) -> Size:
    findings = []
    if validators < 4 or validators % 3 != 1:
        findings.append(Finding("--validators", f"is {validators}, must be 3f + 1", "take 4"))
    if workers < 1:
        findings.append(Finding("--workers", f"is {workers}", "take 2"))
    if site_processes < 1:
        findings.append(Finding("--sites", f"is {site_processes}", "take 3"))
    if not flexible:
        findings.append(Finding("SCENARIO", "no site has a choice", "there is nothing to plan"))
    if findings:
        raise InputError(findings)
    return Size(validators=validators, workers=workers, site_processes=site_processes)


def _tell(
    running: DayDeployment, url: str, folder: Path, remarks: list[str], *, as_json: bool
) -> None:
    """Say what runs, where, and what can be done."""
    processes = running.processes
    if as_json:
        told = {"processes": processes, "dashboard": url, "out": str(folder), "remarks": remarks}
        click.echo(json.dumps(told))
        sys.stdout.flush()
        return
    for one in processes:
        click.echo(f"{one['node']:<14}{one['role']:<11}pid {one['pid']}")
    victim = next(one["pid"] for one in processes if one["role"] == "validator")
    click.echo(f"dashboard: {url}")
    click.echo(f"try: kill -9 {victim}, and the day goes on; Ctrl-C ends all")


def _watch(running: DayDeployment, events: EventFile) -> DayResult | None:
    """Wait for the end of the day, and tell the dashboard."""
    alive = {str(one["node"]): str(one["role"]) for one in running.processes}
    for name, role in alive.items():
        events.write("process", source=name, status="running", text=role)

    def step(one: StepEnded) -> None:
        events.write(
            "iteration", source="operator", iteration=one.step, primal=one.primal, dual=one.dual
        )

    deadline = time.monotonic() + _DAY_TIMEOUT_S
    while time.monotonic() < deadline:
        is_over = running.wait(1.0, step)
        for name in [n for n in alive if not running.is_running(n)]:
            del alive[name]
            events.write("process", source=name, status="failed", text="has ended")
            click.echo(f"{name} has ended", err=True)
        if is_over or running.agreement.operator not in alive:
            break
    result = running.result
    status = result.status if result is not None else "failed"
    cost = result.cost if result is not None else None
    events.write("job", source="day", status=status, text="the day has ended", cost=cost)
    return result


def _show(result: DayResult | None, path: Path, seconds: float) -> dict[str, Any] | None:
    """Write and print how the day ended; standard output is not touched."""
    if result is None:
        click.echo("the day did not end: the operator's process has gone or time ran out", err=True)
        return None
    told = {**result_told(result), "seconds": seconds}
    path.write_text(as_line(told, indent=1), encoding="utf-8")
    cost = "unknown" if result.cost is None else f"{result.cost:,.2f}"
    what = f"cost {cost}, {result.iterations} iterations, {seconds:.1f} s by processes"
    click.echo(f"{result.status}: {what}", err=True)
    click.echo(f"result: {path}", err=True)
    return told
