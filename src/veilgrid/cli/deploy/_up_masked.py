"""``veilgrid up --scheme masked``: plan a masked day with one process per role."""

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
from veilgrid.cli.warnings import tell
from veilgrid.deploy.local.masked import DayDeployment, Size, deployed, result_told
from veilgrid.errors import Finding, InputError
from veilgrid.masked.messages import DayResult, StepEnded
from veilgrid.scenario.scenario import Scenario

_DAY_TIMEOUT_S = 1800.0


def up_masked(
    loaded: Scenario,
    validators: int,
    workers: int,
    site_processes: int,
    out: Path | None,
    *,
    once: bool,
    as_json: bool,
) -> int:
    """Plan a day, show its progress and return the exit code."""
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
