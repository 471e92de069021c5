"""``veilgrid sensitivity``: who could sway a result, and which choices of the weighting matter."""

import csv
import json
import sys
from dataclasses import asdict
from pathlib import Path
from typing import Any, Final

import click
import numpy as np

from veilgrid.analytics.aggregate.sensitivity import (
    SAMPLES,
    Floats,
    Influence,
    Replay,
    Replays,
    Rounds,
    Weighting,
    indices,
    influences,
    replay,
    replay_some,
    warnings_of,
    weightings,
)
from veilgrid.analytics.aggregate.tuning import (
    HELD_OUT,
    PastRounds,
    Tuned,
    errors_of,
    targets,
    tune,
)
from veilgrid.analytics.reputation.weights import TIERS, influence_cap
from veilgrid.cli.analytics._read_readings import READINGS
from veilgrid.cli.analytics._read_table import is_missing, read, refuse, rows_of
from veilgrid.cli.warnings import tell
from veilgrid.cli.workers import counted, with_workers
from veilgrid.errors import Finding, InputError, RunAborted, SetupError, VeilgridError
from veilgrid.runtime.pool import Workers, check_workers, each
from veilgrid.tables.reader import Notes, Row, Table, Wanted, check_strangers, number

_COLUMNS: Final = ("round", "source", "value", "tier", "lower", "upper")
_EVENT_COLUMNS: Final = ("round", "source", "truth")
_ROUND_MAX: Final = 2**53
_TOGETHER: Final = 8
"""Choices that a worker replays at a time."""


# -- reading -------------------------------------------------------------------------------------


def read_rounds(path: Path) -> tuple[Rounds, list[Finding]]:
    """Read a history of readings; the second result are remarks.

    Raises
    ------
    InputError
        Every broken rule, with row and column.
    """
    notes = Notes()
    wanted = Wanted(required=_COLUMNS, optional=("baseline",), alike=READINGS)
    table = read(path, wanted, notes)
    check_strangers(table, (*_COLUMNS, "baseline"), notes)
    refuse(notes)
    if not table.rows:
        raise InputError([Finding(path.name, "holds no readings", "one row a round and source")])
    has_baseline = "baseline" in table.header
    about: dict[str, tuple[Any, ...]] = {}
    readings: dict[tuple[int, str], float | None] = {}
    for row in rows_of(table):
        _take(table, row, has_baseline, about, readings, notes)
    refuse(notes)
    names = tuple(about)
    labels = tuple(sorted({label for label, _ in readings}))
    values = np.zeros((len(labels), len(names)))
    is_present = np.zeros(values.shape, np.bool_)
    at = {name: k for k, name in enumerate(names)}
    when = {label: k for k, label in enumerate(labels)}
    for (label, name), value in readings.items():
        if value is not None:
            values[when[label], at[name]] = value
            is_present[when[label], at[name]] = True
    if len(names) < 3:
        problem = f"{len(names)} sources, at least 3 are needed to compare them"
        raise InputError([Finding(f"{path.name}, column source", problem)])
    tiers, lower, upper, baselines = zip(*about.values(), strict=True)
    baseline = np.array(baselines, np.float64) if has_baseline else None
    found = Rounds(
        names=names,
        tiers=tiers,
        lower=np.array(lower, np.float64),
        upper=np.array(upper, np.float64),
        baseline=baseline,
        values=values,
        is_present=is_present,
        labels=labels,
    )
    return found, notes.remarks


def _take(
    table: Table,
    row: Row,
    has_baseline: bool,
    about: dict[str, tuple[Any, ...]],
    readings: dict[tuple[int, str], float | None],
    notes: Notes,
) -> None:
    """Take in one row; faults are noted."""
    before = len(notes.findings)
    label = _round(table, row, notes)
    name = row.cells["source"]
    if not name:
        notes.fault(table.at(row.line, "source"), "is empty", "every row needs a name")
    tier = row.cells["tier"]
    if tier not in TIERS:
        here = table.at(row.line, "tier")
        notes.fault(here, f"found {row.cells['tier']!r}", f"expected {', '.join(TIERS)}")
    columns = ["lower", "upper", *(["baseline"] if has_baseline else [])]
    found = {column: _number(table, row, column, notes) for column in columns}
    text = row.cells["value"]
    # A reading that is no finite number is a fault of the sensor and counts as missing.
    is_empty = is_missing(text) or text.lower() in ("inf", "-inf")
    value = None if is_empty else _number(table, row, "value", notes)
    if len(notes.findings) > before or label is None:
        return
    lower, upper, baseline = found["lower"], found["upper"], found.get("baseline")
    if lower is not None and upper is not None and not lower < upper:
        problem = f"{lower:g} is not below the upper bound {upper:g}"
        notes.fault(table.at(row.line, "lower"), problem)
    if baseline is not None and not baseline > 0:
        notes.fault(table.at(row.line, "baseline"), f"found {baseline:g}, must be above 0")
    known = (tier, lower, upper, baseline)
    if about.setdefault(name, known) != known:
        advice = "tier, bounds and baseline of a source stay the same in all rounds"
        notes.fault(table.at(row.line, "source"), f"{name} differs from an earlier row", advice)
    if (label, name) in readings:
        is_same = readings[label, name] == value
        note = notes.remark if is_same else notes.fault
        problem = f"{name} already has {'this' if is_same else 'another'} reading in round {label}"
        note(table.at(row.line, "source"), problem)
    readings[label, name] = value


def _round(table: Table, row: Row, notes: Notes) -> int | None:
    value, problem = number(row.cells["round"])
    if not problem and (value != int(value) or not 0 <= value < _ROUND_MAX):
        problem = f"is {value:g}, must be 0, 1, 2 ..."
    if problem:
        notes.fault(table.at(row.line, "round"), problem)
        return None
    return int(value)


def _number(table: Table, row: Row, column: str, notes: Notes) -> float | None:
    value, problem = number(row.cells[column])
    if problem:
        notes.fault(table.at(row.line, column), problem)
        return None
    return value


def read_events(path: Path, rounds: Rounds) -> tuple[PastRounds, list[Finding]]:
    """Read labels of past rounds; the second result are remarks.

    Raises
    ------
    InputError
        Every broken rule, with row and column.
    """
    notes = Notes()
    table = read(path, _EVENT_COLUMNS, notes)
    check_strangers(table, _EVENT_COLUMNS, notes)
    truths: dict[int, float] = {}
    bad: dict[int, set[str]] = {}
    for row in table.rows:
        _label(table, row, _round(table, row, notes), rounds, truths, bad, notes)
    refuse(notes)
    found = PastRounds(truths, {label: frozenset(names) for label, names in bad.items()})
    return found, notes.remarks


def _label(
    table: Table,
    row: Row,
    label: int | None,
    rounds: Rounds,
    truths: dict[int, float],
    bad: dict[int, set[str]],
    notes: Notes,
) -> None:
    source, truth = row.cells["source"], row.cells["truth"]
    if label is not None and label not in rounds.labels:
        notes.fault(table.at(row.line, "round"), f"{label} is no round of the history")
    if not source and not truth:
        advice = "name a source that was bad, or give the true figure of the round"
        notes.fault(table.at(row.line, "source"), "is empty, and so is truth", advice)
    if source and source not in rounds.names:
        notes.fault(table.at(row.line, "source"), f"{source} is no source of the history")
    value = _number(table, row, "truth", notes) if truth else None
    if label is None:
        return
    if source:
        bad.setdefault(label, set()).add(source)
    if value is not None and truths.setdefault(label, value) != value:
        notes.fault(table.at(row.line, "truth"), f"round {label} already has another one")


# -- the study -----------------------------------------------------------------------------------


def study(
    rounds: Rounds,
    events: PastRounds | None,
    *,
    weighting: Weighting,
    samples: int,
    held_out: float,
    count_min: int,
    rating: float | None,
    seed: int,
    workers: Workers | None = None,
) -> tuple[dict[str, Any], list[Influence]]:
    """Return the JSON object of ``veilgrid sensitivity`` and the influence of every source."""
    played = replay(rounds, weighting, count_min)
    if not played.is_answered.any():
        problem = f"no round has {count_min} valid readings"
        raise InputError([Finding("HISTORY", problem, "lower --minimum or check the bounds")])
    found = influences(rounds, played, weighting)
    choices = weightings(samples, seed)
    tried = _tried(rounds, choices, count_min, workers or Workers())
    outputs, what = _outputs(rounds, events, tried)
    tuned = tune(rounds, events, tried, (weighting, played), held_out) if events else None
    told = warnings_of(rounds, played, found, weighting, count_min=count_min, rating=rating)
    report = {
        "indices": [asdict(one) for one in indices(outputs, seed)],
        "output": what,
        "influence_max": found[0].worst,
        "left_out_max": max(one.left_out for one in found),
        "cap": influence_cap(len(rounds.names), weighting.settings()),
        "influences": [asdict(one) for one in found[:20]],
        "tuned": None if tuned is None else _tuned(tuned),
        "weighting": asdict(weighting),
        "warnings": told,
        "rounds": len(rounds.labels),
        "sources": len(rounds.names),
        "evaluations": len(tried),
        "seed": seed,
    }
    return report, found


def _tried(
    rounds: Rounds, choices: list[Weighting], count_min: int, workers: Workers
) -> list[tuple[Weighting, Replay]]:
    """Return each choice with what comes of it, in the order of the choices."""
    firsts = range(0, len(choices), _TOGETHER)
    pieces = [
        (str(first), Replays(rounds, tuple(choices[first : first + _TOGETHER]), count_min))
        for first in firsts
    ]
    found: dict[str, list[Replay]] = {}
    with counted(len(pieces), "parts of the replay") as one_more:
        for done in each(replay_some, pieces, workers):
            if done.result is None:
                raise RunAborted(f"choices from number {done.name} on: {done.fault}")
            found[done.name] = done.result
            one_more()
    replays = [one for first in firsts for one in found[str(first)]]
    return list(zip(choices, replays, strict=True))


def _outputs(
    rounds: Rounds, events: PastRounds | None, tried: list[tuple[Weighting, Replay]]
) -> tuple[Floats, str]:
    """Return one number a choice: the error where truth is known, else how far figures move."""
    if events is not None:
        places, wanted = targets(rounds, events)
        if places.size:
            errors = [errors_of(played, places, wanted).mean() for _, played in tried]
            return np.array(errors), "mean relative error on labelled rounds"
    answered = tried[0][1].is_answered
    plain = np.array(
        [
            rounds.values[k][rounds.is_valid[k]].mean() if answered[k] else 0.0
            for k in range(len(rounds.labels))
        ]
    )
    moved = [
        float(np.sqrt(np.mean((played.figures - plain)[answered] ** 2))) / rounds.span
        for _, played in tried
    ]
    return np.array(moved), "distance of the figures from plain means, as part of the range"


def _tuned(tuned: Tuned) -> dict[str, Any]:
    found = asdict(tuned)
    found.update(found.pop("weighting"))
    return found


def _write(folder: Path, report: dict[str, Any], found: list[Influence]) -> None:
    try:
        folder.mkdir(parents=True, exist_ok=True)
        text = json.dumps(report, indent=1)
        (folder / "sensitivity.json").write_text(text + "\n", encoding="utf-8")
        with (folder / "influence.csv").open("w", newline="", encoding="utf-8") as file:
            writer = csv.writer(file)
            writer.writerow(["source", "left_out", "worst", "share"])
            writer.writerows((one.source, one.left_out, one.worst, one.share) for one in found)
    except OSError as error:
        raise SetupError(f"{folder} cannot be written ({error.strerror})") from None


@click.command()
@click.argument("history", type=click.Path(path_type=Path))
@click.option("--events", type=click.Path(path_type=Path), help="CSV file of labelled rounds.")
@click.option("--trim", type=float, default=Weighting().trim, show_default=True, help="In use.")
@click.option("--tiers", type=float, default=4.0, show_default=True, help="Ratio in use, 1 to 4.")
@click.option("--decay", type=float, default=0.97, show_default=True, help="In use.")
@click.option("--cap", type=float, default=0.02, show_default=True, help="In use.")
@click.option("--samples", type=int, default=SAMPLES, show_default=True, help="Power of two.")
@click.option(
    "--held-out", type=float, default=HELD_OUT, show_default=True, help="Share judged only."
)
@click.option("--minimum", type=int, default=2, show_default=True, help="Valid readings needed.")
@click.option("--rating", type=float, help="Warn where one source could decide about it.")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the results.")
@with_workers
@click.option("--seed", type=int, default=0, show_default=True, help="Of the sampled choices.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def sensitivity(
    history: Path,
    events: Path | None,
    trim: float,
    tiers: float,
    decay: float,
    cap: float,
    samples: int,
    held_out: float,
    minimum: int,
    rating: float | None,
    out: Path | None,
    jobs: int,
    cluster: str | None,
    seed: int,
    as_json: bool,
) -> None:
    """Show which source could sway a result, and which choices of the weighting matter.

    HISTORY is a table with the columns round, source, value, tier, lower, upper and optionally
    baseline, one row a round and source. EVENTS has the columns round, source, truth: a source
    that was bad in that round, or the true figure of the round, or both.
    """
    try:
        weighting = Weighting(trim=trim, tiers=tiers, decay=decay, cap=cap)
        _check(weighting, minimum, samples, seed)
        workers = Workers(jobs=jobs, cluster=cluster)
        check_workers(workers)
        rounds, remarks = read_rounds(history)
        known, further = read_events(events, rounds) if events else (None, [])
        told = tell([*remarks, *further])
        report, found = study(
            rounds,
            known,
            weighting=weighting,
            samples=samples,
            held_out=held_out,
            count_min=minimum,
            rating=rating,
            seed=seed,
            workers=workers,
        )
        report["remarks"] = told
        if out is not None:
            _write(out, report, found)
    except VeilgridError as error:
        click.echo(f"error: {error}", err=True)
        sys.exit(error.exit_code)
    if as_json:
        click.echo(json.dumps(report))
        return
    _show(report)
    if out is not None:
        click.echo(f"written to {out}")


def _check(weighting: Weighting, minimum: int, samples: int, seed: int) -> None:
    """Refuse options that no weighting has, all at once."""
    limits = {"trim": (0.0, 0.499), "tiers": (1.0, 4.0), "decay": (0.01, 1.0), "cap": (0.001, 1.0)}
    findings = [
        Finding(f"--{name}", f"found {getattr(weighting, name):g}, expected {low:g}..{high:g}")
        for name, (low, high) in limits.items()
        if not low <= getattr(weighting, name) <= high
    ]
    if minimum < 2:
        findings.append(Finding("--minimum", f"found {minimum}, expected 2 or more"))
    if samples not in {2**k for k in range(3, 13)}:
        problem = f"found {samples}, expected a power of two from 8 to 4096"
        findings.append(Finding("--samples", problem))
    if not 0 <= seed < 2**32:
        findings.append(Finding("--seed", f"found {seed}, expected 0..4294967295"))
    if findings:
        raise InputError(findings)


def _show(report: dict[str, Any]) -> None:
    from rich.console import Console
    from rich.table import Table as Grid

    console = Console()
    first, most = report["influences"][0], report["influence_max"]
    console.print(
        f"one source moves a result by at most {most:.2%} of the range of readings: "
        f"{first['source']}",
        soft_wrap=True,
    )
    console.print(
        "how much each choice of the weighting decides, from 0 to 1, measured by the "
        f"{report['output']}:",
        soft_wrap=True,
    )
    grid = Grid("choice", "alone", "with others")
    for one in report["indices"]:
        first = f"{one['first']:.2f} ± {one['first_confidence']:.2f}"
        total = f"{one['total']:.2f} ± {one['total_confidence']:.2f}"
        grid.add_row(one["parameter"], first, total)
    console.print(grid)
    grid = Grid(
        *("source", "if left out", "if it lies", "largest weight"),
        title="influence on results, in % of the range of readings",
    )
    for one in report["influences"][:8]:
        grid.add_row(
            one["source"], f"{one['left_out']:.2%}", f"{one['worst']:.2%}", f"{one['share']:.1%}"
        )
    console.print(grid)
    tuned = report["tuned"]
    if tuned is not None:
        choice = ", ".join(
            f"{name} {tuned[name]:.3g}" for name in ("trim", "tiers", "decay", "cap")
        )
        verdict = "recommended" if tuned["is_recommended"] else "not better where it counts; keep"
        console.print(
            f"best on {tuned['training_rounds']} earlier events: {choice}\n"
            f"error on {tuned['held_out_rounds']} later events: {tuned['held_out_error']:.2%}, "
            f"today {tuned['default_held_out_error']:.2%}: {verdict}"
        )
    for told in report["warnings"]:
        console.print(f"warning: {told}")
