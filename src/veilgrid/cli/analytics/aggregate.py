"""``veilgrid aggregate``: one risk-sensitive figure of many sources' readings [figures 3]."""

import json
import sys
from collections.abc import Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Final

import click

from veilgrid.analytics.aggregate.query import FUNCTIONS, Question
from veilgrid.analytics.aggregate.readings import Readings
from veilgrid.analytics.aggregate.run import (
    ComputedFigure,
    RoundSetting,
    against_rating,
    aggregate_by_region,
    aggregate_readings,
)
from veilgrid.analytics.dp.run import Privacy, Where, private_aggregate
from veilgrid.analytics.dp.run_continual import publish_feed
from veilgrid.analytics.reputation.store import RoundHistory
from veilgrid.analytics.reputation.weights import TrustSettings
from veilgrid.cli.analytics._dp_options import privacy_of, privacy_rows
from veilgrid.cli.analytics._feed_options import feed_of
from veilgrid.cli.analytics._read_readings import read_readings
from veilgrid.cli.analytics._row_limits import INPUTS_MAX, check_rows
from veilgrid.cli.warnings import tell
from veilgrid.cli.workers import stages
from veilgrid.errors import Finding, InputError, VeilgridError
from veilgrid.mpc.session import threshold
from veilgrid.report.round_text import figure_words, with_unit

_LINEAR: Final = ("sum", "mean", "weighted-mean")


@click.command()
@click.argument("readings", type=click.Path(path_type=Path))
@click.option("--function", "function", required=True, help=f"One of {', '.join(FUNCTIONS)}.")
@click.option("--level", type=float, help="Of quantile (default 0.5) and cvar (default 0.95).")
@click.option("--trim", type=float, help="Weight cut off at each end. Default 0.3; 0.4 of ratios.")
@click.option(
    "--side",
    type=click.Choice(["upper", "lower"]),
    default="upper",
    show_default=True,
    help="Which side hurts.",
)
@click.option("--confidence", type=float, default=0.95, show_default=True, help="Of intervals.")
@click.option("--tolerance", type=float, default=0.0, help="Deviation never held against a source.")
@click.option("--method", type=click.Choice(["exact", "histogram"]), help="Default: by size.")
@click.option("--parties", type=int, default=3, show_default=True, help="3 to 7.")
@click.option("--degree", type=int, help="Parties that may collude. Default: the most possible.")
@click.option("--minimum", type=int, default=2, show_default=True, help="Valid inputs needed.")
@click.option("--rating", type=float, help="Of the element that carries it all; gives overloaded.")
@click.option("--measured", type=float, help="What the meter of that element says.")
@click.option("--tiers", help="Weights, e.g. tso=4,dso=3,aggregator=2,household=1.")
@click.option("--skip-bad-rows", is_flag=True, help="Leave out broken rows instead of refusing.")
@click.option("--history", type=click.Path(path_type=Path), help="File that remembers sources.")
@click.option(
    "--regions",
    type=click.Choice(["clear", "committee"]),
    help="By the column region: gateways that see readings, or small committees, first.",
)
@click.option("--processes", is_flag=True, help="Each party as a process, with mutual TLS.")
@click.option("--epsilon", type=float, help="Add noise: differential privacy of each source.")
@click.option("--delta", type=float, help="Default: 1e-6, less for more than 100,000 sources.")
@click.option("--noise", help="committee (default), parties, devices or local: who adds it.")
@click.option("--releases", type=int, help="Figures a day that share epsilon. Default 1.")
@click.option("--budget", type=click.Path(path_type=Path), help="File that counts what is spent.")
@click.option("--day", help="Of the readings, whose budget pays. Default: today, UTC.")
@click.option("--daily-epsilon", type=float, help="What a new budget allows a day. Default 1.")
@click.option("--feed", type=int, help="Publish a running sum, planned for so many intervals.")
@click.option("--per-day", type=int, help="Intervals a day of a feed. Default 96.")
@click.option("--out", type=click.Path(path_type=Path), help="Folder for the report.")
@click.option(
    "--seed", type=click.IntRange(min=0), help="Replay this run exactly. Default: fresh randomness."
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def aggregate(
    readings: Path, out: Path | None, history: Path | None, as_json: bool, **options: Any
) -> None:
    """Compute one figure of many sources' READINGS without showing any of them.

    READINGS is a table (CSV, as text from a spreadsheet, or a workbook) with the columns source,
    value, tier, lower, upper and, if wanted, baseline and reliability. Each source sends its number
    in shares to the parties, which check its bounds and open the figure only.
    """
    try:
        given = options | {"history": history}
        privacy = privacy_of(given)
        question, setting = _asked(given)
        feed = feed_of(given, privacy)
        check_rows(readings, INPUTS_MAX, "sources")
        skips = options["skip_bad_rows"]
        read, unit, remarks = read_readings(
            readings, skips_bad_rows=skips, is_series=feed is not None
        )
        told = tell(remarks)
        if feed is not None:
            report = publish_feed(read, question, feed, _where(setting), _warn) | {"unit": unit}
            written = _private_page(report, out)
        elif privacy is not None:
            report, written = _private(read, question, setting, privacy, unit, out)
        elif options["regions"]:
            done, _ = aggregate_by_region(read, question, setting, options["regions"])
            done.report["unit"] = unit
            report, written = done.report, _written(done, None, out)
        else:
            with (
                RoundHistory(history) if history else nullcontext() as kept,
                stages(readings.name) as stage,
            ):
                done = aggregate_readings(read, question, setting, kept, stage)
                done.report["unit"] = unit
                report, written = done.report, _written(done, kept, out)
    except VeilgridError as error:
        click.echo(f"error: {error}", err=True)
        sys.exit(error.exit_code)
    if as_json:
        more = {"out": str(written) if written else None, "remarks": told}
        click.echo(json.dumps(report | more))
    else:
        _tell(report, written)
    sys.exit(1 if report["value"] is None else 0)


def _private(
    readings: Readings,
    question: Question,
    setting: RoundSetting,
    privacy: Privacy,
    unit: str,
    out: Path | None,
) -> tuple[dict[str, Any], Path | None]:
    """Return the report of a noisy figure; its page shows what may be published only."""
    report, answer = private_aggregate(
        readings, question, privacy, _where(setting), setting.trust, _warn
    )
    if setting.rating is not None:
        report |= against_rating(answer, setting)
    report["unit"] = unit
    return report, _private_page(report, out)


def _warn(text: str) -> None:
    click.echo(text, err=True)


def _where(setting: RoundSetting) -> Where:
    return Where(
        parties=setting.parties,
        degree=setting.degree,
        seed=setting.seed,
        processes=setting.processes,
    )


def _private_page(report: dict[str, Any], out: Path | None) -> Path | None:
    if out is None:
        return None
    from veilgrid.report.dp_page import write_page

    return write_page(out, report)


def _written(done: ComputedFigure, history: RoundHistory | None, out: Path | None) -> Path | None:
    if out is None:
        return None
    from veilgrid.report.aggregate_page import write_page

    past = history.rounds() if history else []
    shares = [(one.number, one.shares) for one in past if one.shares]
    return write_page(out, done.report, done.plan, done.readings.values, shares)


def _asked(options: Mapping[str, Any]) -> tuple[Question, RoundSetting]:
    """Return question and setting; all findings at once."""
    findings: list[Finding] = []
    question, setting = None, None
    parties = options["parties"]
    try:
        question = Question(
            function=options["function"],
            level=options["level"],
            trim=options["trim"],
            side=options["side"],
            confidence=options["confidence"],
            count_min=options["minimum"],
            tolerance=options["tolerance"],
            method=options["method"],
        )
    except InputError as error:
        findings += error.findings
    kind = "sum" if options["function"] in _LINEAR else "median"
    degree = options["degree"]
    try:
        chosen = threshold.default_degree(parties, kind) if degree is None else degree
        asked = kind if options["history"] is None else "median"
        threshold.check(parties, chosen, asked, where=lambda name: f"--{name}")
        setting = RoundSetting(
            parties=parties,
            degree=chosen,
            seed=options["seed"],
            processes=options["processes"],
            rating=options["rating"],
            measured=options["measured"],
            trust=TrustSettings(tiers=_tiers(options["tiers"])),
        )
    except InputError as error:
        findings += error.findings
    findings += _limits(options)
    if findings or question is None or setting is None:
        raise InputError(findings)
    return question, setting


def _limits(options: Mapping[str, Any]) -> list[Finding]:
    findings = []
    rating, measured = options["rating"], options["measured"]
    if rating is not None and not rating > 0:
        findings.append(Finding("--rating", f"found {rating:g}, expected more than 0"))
    if measured is not None and rating is None:
        problem = "is compared with the figure only where a rating is given"
        findings.append(Finding("--measured", problem, "add --rating"))
    if not options["tolerance"] >= 0:
        findings.append(
            Finding("--tolerance", f"found {options['tolerance']:g}, expected 0 or more")
        )
    for name in ("history", "epsilon"):
        if options["regions"] is not None and options[name] is not None:
            problem = f"is not offered with --{name}, which needs every source in one committee"
            findings.append(Finding("--regions", problem, "leave one of them out"))
    if rating is not None and options["function"] == "variance":
        findings.append(Finding("--rating", "a variance is not compared with a rating"))
    return findings


def _tiers(text: str | None) -> dict[str, float]:
    """Return weights of tiers; those that are not named keep theirs."""
    tiers = dict(TrustSettings().tiers)
    findings = []
    for part in (text or "").split(","):
        name, _, weight = part.strip().partition("=")
        if not part.strip():
            continue
        try:
            value = float(weight)
        except ValueError:
            value = 0.0
        if name.lower() not in tiers or not value > 0:
            offered = ", ".join(tiers)
            problem = f"found {part.strip()!r}, expected one of {offered} = a number above 0"
            findings.append(Finding("--tiers", problem))
            continue
        tiers[name.lower()] = value
    if findings:
        raise InputError(findings)
    return tiers


def _region_rows(told: Mapping[str, Any] | None) -> list[tuple[str, str]]:
    if told is None:
        return []
    cost = f"{told['seconds']:.2f} s, {told['bytes'] / 1e6:.2f} MB"
    cross = f"{told['cross_seconds']:.2f} s, {told['cross_bytes'] / 1e6:.2f} MB"
    first = f"{len(told['each'])}, {told['way']}: {cost}; across them {cross}"
    return [("regions", first), ("seen by", told["seen"])]


def _tell(report: Mapping[str, Any], written: Path | None) -> None:
    """Print a short table for a person."""
    rows: list[tuple[str, str]] = []
    if report["value"] is None:
        rows.append(("withheld", "the figure cannot be true:"))
        rows += [("", fault) for fault in report["electrical_check"]["faults"]]
    else:
        sure = f"{report['confidence']:.0%}"
        rows.append((report["function"], figure_words(report, report["value"])))
        if report["confidence_interval"]:
            low, high = report["confidence_interval"]
            between = f"{low:,.6g} and {figure_words(report, high)}"
            rows.append(("likely", f"between {between} with {sure}"))
            side = "more" if report["side"] == "upper" else "less"
            safe = figure_words(report, report["risk_adjusted"])
            rows.append(("reckon with", f"{safe}: with {sure} it is not {side}"))
        if "overloaded" in report:
            state = "overloaded" if report["overloaded"] else "not overloaded"
            rating = with_unit(f"{report['rating']:,.6g}", report["unit"])
            rows.append(("rating", f"{rating}: {state}, loaded to {report['loading']:.1%}"))
    rows.append(("accepted", f"{report['accepted']} readings"))
    rows += [("rejected", f"{one['source']}: {one['reason']}") for one in report["rejected"]]
    rows += [
        ("watched", f"{one['source']}: {one['conduct']}, reliability {one['reliability']:.2f}")
        for one in report.get("conduct", [])
    ]
    rows += privacy_rows(report["privacy"]) + _region_rows(report.get("regions"))
    rows.append(
        (
            "parties",
            f"{report['parties']}, any {report['degree']} of them together learn nothing else; "
            f"{report['seconds']:.2f} s, {report['bytes'] / 1e6:.2f} MB",
        )
    )
    if written:
        rows.append(("report", str(written)))
    if not report["unit"]:
        rows.append(("next", 'name the column "value (kW)", and its unit stands here, too'))
    width = max(12, *(len(name) for name, _ in rows))
    for name, text in rows:
        click.echo(f"{name:{width}} {text}")
