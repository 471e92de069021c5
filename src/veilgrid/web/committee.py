"""Display the committee results that a process on this host has stored.

A committee is a long-running group of MPC parties. In every interval, it runs a *round* that
computes and signs an aggregate of the readings of its *sources* (meters or devices). Results are
stored in the folder ``figures``; their key ``question`` names the query.
"""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from veilgrid.committee.server.results_log import (
    decode_result_line,
    read_last_lines,
    withholding_reason,
)
from veilgrid.committee.server.verify_results import check_lines
from veilgrid.community.settings import DEPLOYMENT_FILE, read_deployment
from veilgrid.node.health import RESULTS_MAX
from veilgrid.report.plots.style import axis, layout
from veilgrid.web.model import Card, ChartView, CommitteeView

_LISTED_SOURCES_MAX: Final = 5
_UNITS: Final = {"capacity": "kW", "market": "a unit traded", "variance": "readings' unit squared"}


def committee_view(folder: Path) -> CommitteeView:
    """Return each query's latest result and history, verifying the signatures again.

    The view's ``facts`` are the latest results and its ``pictures`` are charts of the history.
    ``refused`` counts the stored results that lack valid signatures.
    """
    deployment = read_deployment(folder / DEPLOYMENT_FILE)
    files = sorted((folder / "figures").glob("*.jsonl"), key=lambda path: path.stat().st_mtime)
    lines = read_last_lines(files[-1])[0][-RESULTS_MAX:] if files else []
    checked = check_lines(lines, deployment)
    by_query: dict[str, list[dict[str, Any]]] = {}
    for line, check in zip(lines, checked, strict=True):
        if not check.problem:
            result = decode_result_line(line)
            by_query.setdefault(result.get("question", result["function"]), []).append(result)
    queries = sorted(by_query.items())
    return CommitteeView(
        committee=deployment.name,
        facts=[_card(name, results[-1]) for name, results in queries],
        pictures=[_chart(name, results) for name, results in queries],
        refused=sum(bool(check.problem) for check in checked),
    )


def _unit(result: dict[str, Any]) -> str:
    return _UNITS.get(result["function"], "in the readings' unit")


def _time(result: dict[str, Any]) -> str:
    return f"{datetime.fromtimestamp(result['time'], UTC):%Y-%m-%d %H:%M:%S}"


def _card(name: str, result: dict[str, Any]) -> Card:
    label = f"{name}, {_time(result)} UTC"
    if result.get("volume") == 0:
        return Card(label, "no trade", "; ".join(_details(result)), "")
    if result["value"] is None:
        return Card(label, "withheld", withholding_reason(result), "bad")
    return Card(label, f"{result['value']:,.6g}", "; ".join(_details(result)), "")


def _details(result: dict[str, Any]) -> Iterator[str]:
    yield f"{_unit(result)}: {result['function']} of {result['accepted']:,} sources"
    if "down" in result:
        yield f"up for {result['duration_s']} s, and {result['down']['capacity_kw']:,.6g} kW down"
    if "volume" in result:
        yield f"{result['volume']:,.6g} units traded"
    by_reason: dict[str, list[str]] = {}
    for entry in result["rejected"]:
        by_reason.setdefault(entry["reason"], []).append(entry["source"])
    for reason, names in by_reason.items():
        suffix = (
            f" and {len(names) - _LISTED_SOURCES_MAX:,} more"
            if len(names) > _LISTED_SOURCES_MAX
            else ""
        )
        yield f"{reason}: {', '.join(names[:_LISTED_SOURCES_MAX])}{suffix}"


def _chart(name: str, results: Sequence[dict[str, Any]]) -> ChartView:
    line = {
        "type": "scatter",
        "name": name,
        "x": [_time(entry) for entry in results],
        "y": [entry["value"] for entry in results],
        "line": {"color": "@line0", "width": 2, "shape": "vh"},
    }
    axes = layout(xaxis=axis("end of the interval (UTC)"), yaxis=axis(_unit(results[-1])))
    caption = "A gap in the line is a round without a result."
    return ChartView(f"question-{name}", name, caption, 300, {"data": [line], "layout": axes})
