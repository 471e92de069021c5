"""``veilgrid up --scheme sealed``: run the parties, sites and operator as local processes.

The output holds only what the operator may know: the public outputs and the payments.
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
from veilgrid.cli.warnings import tell
from veilgrid.coordination.public.public_day import PublicDay
from veilgrid.deploy.local.progress import Iterated, ProgressEvent
from veilgrid.deploy.local.sealed import Participants, SealedDay, deployed
from veilgrid.errors import Finding, InputError
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.machine import NodeId
from veilgrid.scenario.scenario import Scenario
from veilgrid.sealed.ledger.record import is_sound
from veilgrid.sealed.messages import Collected, Stopped
from veilgrid.sealed.site.settlement_agent import balanced
from veilgrid.secret import SystemRandomness


def up_sealed(
    scenario: Scenario,
    party_count: int,
    site_processes: int,
    out: Path | None,
    *,
    once: bool,
    as_json: bool,
) -> int:
    """Run a sealed day in local processes with a dashboard; return the exit code."""
    day, code = scenario.day(), 1
    _check(party_count, site_processes)
    remarks = tell(scenario.remarks)
    public = PublicDay.of(day, Limits.of(day.network))
    options = {"degree": (party_count - 1) // 2, "site_processes": site_processes}
    crew = Participants.drawn(party_count, len(day.sites), SystemRandomness(), **options)
    with stoppable(), tempfile.TemporaryDirectory(prefix="veilgrid-up-") as temporary:
        folder = out if out is not None else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        events = EventFile(folder / EVENTS)
        for remark in remarks:
            events.write("note", source=scenario.name, text=remark)
        try:
            with dashboard(folder) as url, deployed(day, public, crew, tell=_log) as running:
                _show_processes(running, url, folder, remarks, as_json=as_json)
                began = time.monotonic()
                ended = _watch(running, events, public.register.unit)
                result = _result(day, ended, time.monotonic() - began)
                _show_result(result, folder / RESULT, events)
                is_successful = result["status"] == "converged" and result["ac_check"]["passed"]
                code = 0 if is_successful else 1
                if not (once or as_json):
                    click.echo("the run has finished; Ctrl-C stops all processes")
                    while True:
                        running.deployment.wait(0)
                        time.sleep(0.5)
        except KeyboardInterrupt:
            _log("stopped; all processes have ended")
    return code


def _log(line: str) -> None:
    click.echo(line, err=True)


def _check(party_count: int, site_processes: int) -> None:
    findings = []
    if not 3 <= party_count <= 7:
        findings.append(Finding("--parties", f"is {party_count}, must be 3 to 7", "use 3"))
    if site_processes < 1:
        findings.append(Finding("--sites", f"is {site_processes}, must be at least 1", "use 3"))
    if findings:
        raise InputError(findings)


def _show_processes(
    running: SealedDay, url: str, folder: Path, remarks: list[str], *, as_json: bool
) -> None:
    processes = running.processes
    if as_json:
        payload = {"processes": processes, "dashboard": url, "out": str(folder), "remarks": remarks}
        click.echo(json.dumps(payload))
        sys.stdout.flush()
        return
    for process in processes:
        click.echo(f"{process['node']:<14}{process['role']:<11}pid {process['pid']}")
    click.echo(f"dashboard: {url}")
    victim = processes[0]["pid"]
    click.echo(f"try: kill -9 {victim} (it is restarted and resumes); Ctrl-C stops all processes")


def _watch(running: SealedDay, events: EventFile, unit: float) -> Collected | Stopped:
    """Forward progress to the dashboard until the day is planned; return the operator's result."""
    for process in running.processes:
        events.write("process", source=process["node"], status="running", text=process["role"])

    def watch(node: NodeId, payload: ProgressEvent) -> None:
        if isinstance(payload, Iterated) and node == "party-1":
            numbers = {
                "primal": payload.residual,
                "dual": payload.gap * unit,
                "cost": payload.cost * unit,
            }
            events.write("iteration", source="operator", iteration=payload.iteration, **numbers)

    def restarted(node: NodeId) -> None:
        events.write("process", source=node, status="running", text="restarted")
        _log(f"{node} was killed and has been restarted")

    while not running.wait(60.0, watch, restarted):
        pass
    return running.operator


def _result(day: Day, ended: Collected | Stopped, seconds: float) -> dict[str, Any]:
    """Return the contents of ``result.json``."""
    if isinstance(ended, Stopped):
        payload = {"status": "aborted", "reason": ended.reason, "culprits": ended.culprits}
        nothing = dict.fromkeys(("vm_min_pu", "vm_max_pu"))
        return {
            **payload,
            "cost": None,
            "ac_check": {"passed": False, **nothing},
            "seconds": seconds,
        }
    public = ended.public
    certificate, names = public["certificate"], [str(site.name) for site in day.sites]
    electrical = certificate.get("electrical", {})
    payments = balanced(ended.payments, day.network.tree.root)
    return {
        "status": public["status"],
        "cost": certificate.get("cost"),
        "iterations": public["iterations"],
        "excluded": {names[int(bus)]: reason for bus, reason in public["excluded"].items()},
        "ac_check": {
            "passed": is_sound(electrical),
            "vm_min_pu": electrical.get("vm_min_pu"),
            "vm_max_pu": electrical.get("vm_max_pu"),
        },
        "worse_off": certificate.get("worse_off"),
        "payments": {names[bus]: amount for bus, amount in payments.items()},
        "seconds": seconds,
    }


def _show_result(result: dict[str, Any], path: Path, events: EventFile) -> None:
    path.write_text(as_line(result, indent=1), encoding="utf-8")
    status, cost = result["status"], result["cost"]
    events.write("job", source="day", status=status, text="the day has ended", cost=cost)
    cost_text = "unknown" if cost is None else f"{cost:,.2f}"
    reason = f" ({result['reason']})" if "reason" in result else ""
    _log(f"{status}{reason}: cost {cost_text}, {result['seconds']:.1f} s")
    _log(f"result: {path}")
