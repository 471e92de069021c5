"""``veilgrid capacity``: what a fleet whose devices may fail can be relied on for."""

import json
import math
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click
import numpy as np

from veilgrid.analytics.aggregate.confidence import FLEET_LEVEL
from veilgrid.analytics.capacity.program import (
    EXACT_MAX,
    SCENARIO_COUNT_MAX,
    Bins,
    Capacity,
    History,
    bins_of,
    counted,
    tally,
)
from veilgrid.analytics.capacity.program import dispatchable as dispatchable_capacity
from veilgrid.analytics.capacity.result import LEVELS, USUAL, figures_of, method_for
from veilgrid.cli.analytics._read_table import (
    at_least_zero,
    cell,
    name_of,
    probability,
    read,
    refuse,
    rows_of,
)
from veilgrid.cli.analytics._row_limits import INPUTS_MAX, check_rows
from veilgrid.cli.warnings import tell
from veilgrid.cli.workers import stages
from veilgrid.errors import Finding, InputError, VeilgridError
from veilgrid.grid.network import Floats
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.inputs.batch import BulkBatch, Told, untold
from veilgrid.mpc.rounds import Steps
from veilgrid.mpc.session.run_local_batch import bulk_round
from veilgrid.report.round_text import APPROXIMATED_MIN, promise
from veilgrid.tables.reader import Notes, Table, Wanted

FLEET: Final = ("device", "capacity_kw", "failure_probability")
SHOCKS: Final = ("scenario", "probability")
_REASONS: Final = {
    "invalid": "the input is not valid (found by the check on shares)",
    "missing": "no input",
    "unreadable": "no party could read its share",
    "contradictory": "sent different messages to different parties",
}


_PROVED: Final = {
    "counts": "a coarser bound that holds for fleets of any size; not needed here",
    "saddlepoint": "a bound that is never too high; the other figures are approximated",
}
"""Why there is a second figure, by method."""


@dataclass(frozen=True, slots=True)
class FleetTable:
    """Devices in the order of the file, and the scenarios they may meet."""

    devices: list[str]
    capacities_kw: Floats
    scenarios: list[str]
    history: History


def read_fleet(
    path: Path, shocks: Path | None, columns: tuple[str, str, str] = FLEET
) -> tuple[FleetTable, list[Finding]]:
    """Read FLEET.csv and SHOCKS.csv; the second result are remarks.

    ``columns`` are those of names, capacities and failure probabilities; where they are others than
    in a table of devices, further columns are somebody else's.

    Raises
    ------
    InputError
        Every broken rule, with row and column.
    """
    notes = Notes()
    shock_table = (
        read(shocks, Wanted(required=SHOCKS, optional=FLEET[2:]), notes) if shocks else None
    )
    names = [row.cells["scenario"] for row in shock_table.rows] if shock_table else []
    own_names = [name for name in dict.fromkeys(names) if name and name not in FLEET]
    wanted = Wanted(required=columns, names=own_names, unit="share")
    table = read(path, wanted, notes)
    scenarios = _read_shocks(shock_table, table, notes) if shock_table else {}
    if not table.rows and not notes.findings:
        notes.fault(path.name, "holds no devices", "give at least one row below the header")
    devices: list[str] = []
    seen: dict[str, int] = {}
    sizes: list[float | None] = []
    usual: list[float | None] = []
    own = [name for name in scenarios if name in table.header]
    shock_rows: dict[str, list[float | None]] = {name: [] for name in own}
    for row in rows_of(table):
        devices.append(name_of(table, row, columns[0], notes, seen))
        sizes.append(cell(table, row, columns[1], at_least_zero, notes))
        usual.append(cell(table, row, "failure_probability", probability, notes))
        for name in own:
            shock_rows[name].append(cell(table, row, name, probability, notes))
    refuse(notes)
    for column in table.header:
        if columns == FLEET and column not in (*FLEET, *own):
            advice = "" if shocks else "give --scenarios with the probability of each"
            notes.remark(f"{path.name} row {table.head}, column {column}", "is not used", advice)
    rest = 1.0 - sum(weight for weight, _ in scenarios.values())
    weights, rows, names = [rest], [usual], [USUAL]
    for name, (weight, everywhere) in scenarios.items():
        weights.append(weight)
        rows.append(shock_rows.get(name) or [everywhere] * len(devices))
        names.append(name)
    kept = [index for index, weight in enumerate(weights) if weight > 0]
    share = np.array([weights[index] for index in kept])
    history = History(share / share.sum(), np.array([rows[index] for index in kept], np.float64))
    fleet = FleetTable(
        devices, np.array(sizes, np.float64), [names[index] for index in kept], history
    )
    return fleet, notes.remarks


def _read_shocks(table: Table, fleet: Table, notes: Notes) -> dict[str, tuple[float, float | None]]:
    """Return by scenario its probability and, if it is the same for all, that of failure."""
    found: dict[str, tuple[float, float | None]] = {}
    seen: dict[str, int] = {}
    has_own = "failure_probability" in table.header
    for row in table.rows:
        name = name_of(table, row, "scenario", notes, seen)
        weight = cell(table, row, "probability", probability, notes)
        everywhere = None
        here = table.at(row.line, "scenario")
        if name in (*FLEET, USUAL):
            notes.fault(here, f"{name} is not a name for a scenario", "choose another one")
        elif name not in fleet.header:
            if not has_own:
                advice = "add that column, or a column failure_probability to this file"
                notes.fault(here, f"{fleet.file} has no column {name}", advice)
            else:
                everywhere = cell(table, row, "failure_probability", probability, notes)
        found[name] = (weight or 0.0, everywhere)
    total = sum(weight for weight, _ in found.values())
    if total > 1.0 + 1e-9:
        problem = f"probabilities add up to {total:g}, at most 1"
        notes.fault(f"{table.file} column probability", problem, "the rest is the usual course")
    if len(found) >= SCENARIO_COUNT_MAX:
        most = SCENARIO_COUNT_MAX - 1
        notes.fault(table.file, f"has {len(found)} scenarios, at most {most}")
    return found


def public_bins(capacities_kw: Floats, step_kw: float | None) -> Bins:
    """Return the bins that go with a fleet's register: its bounds and its step.

    The step is the greatest one that all capacities are multiples of, unless given.
    """
    positive = capacities_kw[capacities_kw > 0]
    if not positive.size:
        return bins_of(1.0, 1.0, 1.0)
    if len(capacities_kw) <= EXACT_MAX:
        return Bins(np.unique(np.concatenate([[0.0], positive])))
    low, top = float(positive.min()), float(positive.max())
    if step_kw is None:
        units = np.rint(positive * 1e6)
        whole = bool((np.abs(units - positive * 1e6) < 1e-6 * np.maximum(units, 1.0)).all())
        fits = whole and float(units.max()) < 2**53
        step_kw = math.gcd(*(int(unit) for unit in units)) / 1e6 if fits else 0.0
    return bins_of(low, top, step_kw or 0.0)


def measure(
    fleet: FleetTable,
    confidence: float,
    *,
    step_kw: float | None = None,
    seed: int | None = None,
    told: Told = untold,
) -> tuple[dict[str, Any], Capacity]:
    """Return the JSON object of ``veilgrid capacity``, and what the pictures need."""
    bins = public_bins(fleet.capacities_kw, step_kw)
    classes = fleet.history.classes()
    count = len(fleet.devices)
    every = np.arange(count)

    def program(mpc: Engine, batch: BulkBatch) -> Steps[list[float]]:
        sums = tally(batch, classes, every, count)
        method = counted if count <= EXACT_MAX else dispatchable_capacity
        answer = yield from method(mpc, sums, bins, fleet.history, classes, confidence, LEVELS)
        kept.append(answer)
        return [answer.mean_kw, answer.capacity_kw, answer.certified_kw, answer.cvar_kw]

    kept: list[Capacity] = []
    done = bulk_round(
        b"capacity",
        bins.layout(),
        fleet.devices,
        lambda rows: bins.encode(fleet.capacities_kw[rows]),
        program,
        seed=seed,
        told=told,
    )
    answer = kept[0]
    report = figures_of(answer, fleet.history, fleet.scenarios, confidence) | {
        "devices": count - len(done.flags),
        "rejected": [
            {"device": name, "reason": _REASONS.get(why, why)} for name, why in done.flags.items()
        ],
        "method": method_for(count),
        "parties": 3,
        "degree": 1,
        "seconds": done.seconds,
        "intake_seconds": done.intake_seconds,
        "bytes": done.octets,
    }
    return report, answer


@click.command()
@click.argument("fleet", type=click.Path(path_type=Path))
@click.option(
    "--confidence", type=float, default=FLEET_LEVEL, show_default=True, help="0.5..0.9999."
)
@click.option("--scenarios", type=click.Path(path_type=Path), help="CSV file of common shocks.")
@click.option("--step", "step_kw", type=float, help="All capacities are multiples of it, kW.")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for result and report.")
@click.option(
    "--seed", type=click.IntRange(min=0), help="Replay this run exactly. Default: fresh randomness."
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def capacity(
    fleet: Path,
    confidence: float,
    scenarios: Path | None,
    step_kw: float | None,
    out: Path | None,
    seed: int | None,
    as_json: bool,
) -> None:
    """Say what a FLEET whose devices may fail can be relied on for.

    FLEET is a table (CSV or a workbook) with the columns device, capacity_kw, failure_probability
    and, if you like, one column of failure probabilities a scenario of common shocks. Capacities
    stay in shares.
    """
    try:
        _check_options(confidence, step_kw)
        check_rows(fleet, INPUTS_MAX, "devices")
        found, remarks = read_fleet(fleet, scenarios)
        if EXACT_MAX < len(found.devices) < APPROXIMATED_MIN:
            problem = f"has fewer than {APPROXIMATED_MIN} devices, so capacity_kw is rough"
            advice = "exact where all are of a few sizes; certified_kw holds always"
            remarks.append(Finding(fleet.name, problem, advice))
        told = tell(remarks)
        with stages(fleet.name) as stage:
            report, _ = measure(found, confidence, step_kw=step_kw, seed=seed, told=stage)
        report["remarks"] = told
        written = _write(report, fleet.stem, out) if out else None
    except VeilgridError as error:
        click.echo(f"error: {error}", err=True)
        sys.exit(error.exit_code)
    if as_json:
        click.echo(json.dumps(report))
        return
    _show(report, len(found.devices), written)


def _show(report: dict[str, Any], count: int, written: Path | None) -> None:
    """Print what to promise first, then why there are other figures."""
    promised, why = promise(report)
    miss = f"{100 * (1 - report['confidence']):.4g} %"
    rows = [
        ("promise", f"{promised:,.2f} kW: {why}"),
        (
            "on average",
            f"{report['mean_kw']:,.2f} kW of {report['installed_kw']:,.2f} kW installed",
        ),
        ("worst cases", f"{report['cvar_kw']:,.2f} kW, the mean of the {miss} with least power"),
        ("proved", f"{report['certified_kw']:,.2f} kW, {_PROVED[report['method']]}"),
        ("devices", f"{report['devices']} of {count} are counted"),
        *(("rejected", f"{one['device']}: {one['reason']}") for one in report["rejected"]),
        (
            "parties",
            f"3, any 1 of them learns nothing else; {report['seconds']:.2f} s, "
            f"{report['bytes'] / 1e6:.2f} MB",
        ),
        ("report", str(written)) if written else ("next", "--out fleet writes how likely less is"),
    ]
    for name, text in rows:
        click.echo(f"{name:12} {text}")


def _check_options(confidence: float, step_kw: float | None) -> None:
    findings = []
    if not 0.5 <= confidence <= 0.9999:
        findings.append(Finding("--confidence", f"found {confidence}, expected 0.5..0.9999"))
    if step_kw is not None and not step_kw > 0:
        findings.append(Finding("--step", f"found {step_kw}, expected a number above 0"))
    if findings:
        raise InputError(findings)


def _write(report: dict[str, Any], name: str, out: Path) -> Path:
    from veilgrid.report.round_page import render_capacity, write_page

    return write_page(out, "capacity", report, render_capacity(name, report))
