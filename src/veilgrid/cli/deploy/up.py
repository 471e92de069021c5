"""``veilgrid up``: run a multi-process deployment on this machine, with a dashboard [masked 11].

[privacy 1] describes which role runs where, and which setups are untested.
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
    help="Scheme that protects the sites' data. Default: masked.",
)
@click.option(
    "--validators",
    default=4,
    help="Number of validators (masked only); 3f + 1 tolerate f Byzantine faults. Default: 4.",
)
@click.option(
    "--workers", default=2, help="Number of third-party solvers (masked only). Default: 2."
)
@click.option(
    "--parties", default=3, help="Number of MPC parties (sealed only), 3 to 7. Default: 3."
)
@click.option(
    "--sites",
    "site_processes",
    default=3,
    help="Number of processes that run the sites. Default: 3.",
)
@click.option("--out", type=click.Path(path_type=Path), help="Folder for events and the result.")
@click.option(
    "--rehearse",
    default=0,
    help="For a deployment that plans daily: plan this many days now, without waiting for gate "
    "closure.",
)
@click.option("--once", is_flag=True, help="Exit when the day is planned; implied by --json.")
@click.option("--seed", type=int, help="Ignored: runs of real processes are not reproducible.")
@click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON object once all processes have started."
)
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
    """Plan SCENARIO with one process per role on this machine, connected by mutual TLS.

    The masked scheme runs an operator, validators, workers and the sites' edge devices. Any worker
    and f of 3f + 1 validators may be killed without changing the result. The sealed scheme runs
    the MPC parties, the sites and an operator; a killed process is restarted and resumes from its
    journal. Ctrl-C stops all processes.

    If SCENARIO is a deployment's folder, its processes on this host run instead, day after day.

    Examples:
      veilgrid up six-bus

      veilgrid up six-bus --scheme sealed

      veilgrid up my-feeder/2026-06-01 --out runs/day --once

      veilgrid up my-grid
    """
    if is_deployment(Path(scenario)):
        arguments = [
            "--out",
            str(out or results_folder(Path(scenario))),
            *(["--once"] if once else []),
        ]
        arguments += ["--rehearse", str(rehearse)] if rehearse else []
        return run_host(Path(scenario), arguments, lambda text: click.echo(text, err=True))
    if rehearse:
        advice = "leave it out, or name a folder of `veilgrid init --closes`"
        raise InputError([Finding("--rehearse", "is for deployments that plan every day", advice)])
    loaded = open_scenario(scenario)
    if scheme == "sealed":
        return up_sealed(loaded, parties, site_processes, out, once=once, as_json=as_json)
    day = loaded.day()
    size = _size(validators, workers, site_processes, len(day.flexible))
    remarks = tell(loaded.remarks)
    with stoppable(), tempfile.TemporaryDirectory(prefix="veilgrid-up-") as temporary:
        folder = out if out is not None else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        events = EventFile(folder / EVENTS)
        for remark in remarks:
            events.write("note", source=loaded.name, text=remark)
        try:
            with dashboard(folder) as url, deployed(day, size) as running:
                _show_processes(running, url, folder, remarks, as_json=as_json)
                ended = _watch(running, events)
                result = _show(ended, folder / RESULT, running.seconds)
                if not (once or as_json):
                    click.echo("the run has finished; Ctrl-C stops all processes")
                    while True:
                        running.deployment.wait(0)
                        time.sleep(0.5)
        except KeyboardInterrupt:
            click.echo("stopped; all processes have ended", err=True)
            result = _read(folder / RESULT)
        return 0 if result is not None and _is_successful(result) else 1


def _is_successful(result: dict[str, Any]) -> bool:
    return bool(result["status"] == "converged" and result["ac_check"]["passed"])


def _read(path: Path) -> dict[str, Any] | None:
    result: dict[str, Any] | None = json.loads(path.read_text()) if path.exists() else None
    return result


def _size(validators: int, workers: int, site_processes: int, flexible: int) -> Size:
    findings = []
    if validators < 4 or validators % 3 != 1:
        findings.append(Finding("--validators", f"is {validators}, must be 3f + 1", "use 4"))
    if workers < 1:
        findings.append(Finding("--workers", f"is {workers}, must be at least 1", "use 2"))
    if site_processes < 1:
        findings.append(Finding("--sites", f"is {site_processes}, must be at least 1", "use 3"))
    if not flexible:
        findings.append(Finding("SCENARIO", "has no flexible devices", "there is nothing to plan"))
    if findings:
        raise InputError(findings)
    return Size(validators=validators, workers=workers, site_processes=site_processes)


def _show_processes(
    running: DayDeployment, url: str, folder: Path, remarks: list[str], *, as_json: bool
) -> None:
    """Print the running processes, the dashboard's address and a hint."""
    processes = running.processes
    if as_json:
        payload = {"processes": processes, "dashboard": url, "out": str(folder), "remarks": remarks}
        click.echo(json.dumps(payload))
        sys.stdout.flush()
        return
    for process in processes:
        click.echo(f"{process['node']:<14}{process['role']:<11}pid {process['pid']}")
    victim = next(process["pid"] for process in processes if process["role"] == "validator")
    click.echo(f"dashboard: {url}")
    click.echo(f"try: kill -9 {victim} (planning continues); Ctrl-C stops all processes")


def _watch(running: DayDeployment, events: EventFile) -> DayResult | None:
    """Wait until the day is planned, forwarding progress to the dashboard."""
    alive = {str(process["node"]): str(process["role"]) for process in running.processes}
    for name, role in alive.items():
        events.write("process", source=name, status="running", text=role)

    def step(ended: StepEnded) -> None:
        events.write(
            "iteration",
            source="operator",
            iteration=ended.step,
            primal=ended.primal,
            dual=ended.dual,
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
    """Write the result to ``path`` and summarise it on standard error."""
    if result is None:
        click.echo("no result: the operator's process exited or the run timed out", err=True)
        return None
    payload = {**result_told(result), "seconds": seconds}
    path.write_text(as_line(payload, indent=1), encoding="utf-8")
    cost = "unknown" if result.cost is None else f"{result.cost:,.2f}"
    summary = f"cost {cost}, {result.iterations} iterations, {seconds:.1f} s"
    click.echo(f"{result.status}: {summary}", err=True)
    click.echo(f"result: {path}", err=True)
    return payload
