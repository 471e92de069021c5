"""What billing adds to the readers of meter files and tables: its own checks and advice."""

import re
from collections.abc import Iterable, Sequence
from datetime import date
from typing import Final

from veilgrid.errors import Finding, IgnoredColumn, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.reader import Diagnostics, Table, merge_repeated_findings
from veilgrid.tables.units import stem_and_unit

_TAX: Final = re.compile(r"\b(vat|tax|ust|mwst|btw|tva|iva|gst)\b|steuer", re.IGNORECASE)


def raise_errors(diagnostics: Diagnostics) -> None:
    """Raise an `InputError` with all errors collected so far, if there are any."""
    if diagnostics.errors:
        raise InputError(merge_repeated_findings(diagnostics.errors))


def has_offsets(table: Table) -> bool:
    """Return whether the table's first time states its offset from UTC."""
    columns = [name for name in ["date", "time"] if name in table.header] or ["end"]
    if not table.rows or columns[0] not in table.header:
        return False
    text = " ".join(table.rows[0].cells[name] for name in columns)
    return any(moment and moment.tzinfo for moment in parse_time(text, date.max))


def explain_for_billing(findings: Sequence[Finding], horizon: Horizon) -> list[Finding]:
    """Replace the table reader's advice about scenario settings with advice about billing."""
    advice = "give every interval of the billing period exactly one row"
    if not horizon.time_zone:
        advice += "; if the clocks change in it, name the time zone with --zone"
    return [
        Finding(
            finding.where,
            finding.problem.replace("the scenario", "the billing period"),
            advice,
        )
        if "scenario.toml" in finding.advice or "has one row" in finding.advice
        else finding
        for finding in findings
    ]


def ignored_rates(warnings: Iterable[Finding]) -> tuple[str, ...]:
    """Return `InputRecord.ignored`: the ignored columns with a unit of money or a tax's name."""
    names = []
    for warning in warnings:
        if isinstance(warning, IgnoredColumn):
            unit = stem_and_unit(warning.column)[1]
            if (unit and unit.kind in ("price", "money")) or _TAX.search(warning.column):
                names.append(warning.column)
    return tuple(dict.fromkeys(names))
