"""``veilgrid up --scheme sealed``: parties, sites and operator of a sealed day, each a process.

What is shown and written is what the operator may know: what opened to all, and who pays what.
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
from veilgrid.deploy.local.progress import Iterated, Told
from veilgrid.deploy.local.sealed import Crew, SealedDay, deployed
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
    """Run a sealed day by processes with a dashboard; return the exit code."""
    day, code = scenario.day(), 1
    _check(party_count, site_processes)
    remarks = tell(scenario.remarks)
    public = PublicDay.of(day, Limits.of(day.network))
    more = {"degree": (party_count - 1) // 2, "site_processes": site_processes}
    crew = Crew.drawn(party_count, len(day.sites), SystemRandomness(), **more)
    with stoppable(), tempfile.TemporaryDirectory(prefix="veilgrid-up-") as temporary:
        folder = out if out is not None else Path(temporary)
        folder.mkdir(parents=True, exist_ok=True)
        events = EventFile(folder / EVENTS)
        for remark in remarks:
            events.write("note", source=scenario.name, text=remark)
        try:
            with dashboard(folder) as url, deployed(day, public, crew, tell=_say) as running:
                _show_processes(running, url, folder, remarks, as_json=as_json)
                began = time.monotonic()
                ended = _watch(running, events, public.register.unit)
                result = _result(day, ended, time.monotonic() - began)
                _show_result(result, folder / RESULT, events)
                is_wanted = result["status"] == "converged" and result["ac_check"]["passed"]
                code = 0 if is_wanted else 1
                if not (once or as_json):
                    click.echo("the day has ended; Ctrl-C ends all processes")
                    while True:
                        running.deployment.wait(0)
                        time.sleep(0.5)
        except KeyboardInterrupt:
            _say("stopped; all processes have ended")
    return code


def _say(line: str) -> None:
    click.echo(line, err=True)


def _check(party_count: int, site_processes: int) -> None:
    findings = []
    if not 3 <= party_count <= 7:
        findings.append(Finding("--parties", f"is {party_count}, must be 3 to 7", "take 3"))
    if site_processes < 1:
        findings.append(Finding("--sites", f"is {site_processes}", "take 3"))
    if findings:
        raise InputError(findings)


def _show_processes(
    running: SealedDay, url: str, folder: Path, remarks: list[str], *, as_json: bool
) -> None:
    processes = running.processes
    if as_json:
        told = {"processes": processes, "dashboard": url, "out": str(folder), "remarks": remarks}
        click.echo(json.dumps(told))
        sys.stdout.flush()
        return
    for one in processes:
        click.echo(f"{one['node']:<14}{one['role']:<11}pid {one['pid']}")
    click.echo(f"dashboard: {url}")
    victim = processes[0]["pid"]
    click.echo(f"try: kill -9 {victim}, it is started again and the day goes on; Ctrl-C ends all")


def _watch(running: SealedDay, events: EventFile, unit: float) -> Collected | Stopped:
    """Wait for the end of the day, and tell the dashboard; return how it ended for the operator."""
    for one in running.processes:
        events.write("process", source=one["node"], status="running", text=one["role"])

    def watch(node: NodeId, told: Told) -> None:
        if isinstance(told, Iterated) and node == "party-1":
            numbers = {"primal": told.residual, "dual": told.gap * unit, "cost": told.cost * unit}
            events.write("iteration", source="operator", iteration=told.iteration, **numbers)

    def restarted(node: NodeId) -> None:
        events.write("process", source=node, status="running", text="was killed, started again")
        _say(f"{node} was killed and is started again")

    while not running.wait(60.0, watch, restarted):
        pass
    return running.operator


def _result(day: Day, ended: Collected | Stopped, seconds: float) -> dict[str, Any]:
    """Write how a day ended, as JSON has it."""
    if isinstance(ended, Stopped):
        told = {"status": "aborted", "reason": ended.reason, "culprits": ended.culprits}
        nothing = dict.fromkeys(("vm_min_pu", "vm_max_pu"))
        return {**told, "cost": None, "ac_check": {"passed": False, **nothing}, "seconds": seconds}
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
    known = "unknown" if cost is None else f"{cost:,.2f}"
    reason = f" ({result['reason']})" if "reason" in result else ""
    _say(f"{status}{reason}: cost {known}, {result['seconds']:.1f} s by processes")
    _say(f"result: {path}")
