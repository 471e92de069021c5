"""What billing adds to the readers of meter files and tables: estimates and its own advice."""

from collections.abc import Sequence
from datetime import date

import numpy as np
from numpy.typing import NDArray

from veilgrid.billing.totals import MeterSeries
from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.meters.gaps import estimate_gaps
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.reader import Diagnostics, Table, merge_repeated_findings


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


def fill_gaps(net_kwh: Floats, present: NDArray[np.bool_], horizon: Horizon) -> MeterSeries | None:
    """Estimate a member's missing readings from its other readings; None if it has none.

    ``present`` marks the intervals of the membership, and all other intervals are set to zero.
    """
    is_gap = present & np.isnan(net_kwh)
    if (is_gap == present).all():
        return None
    return MeterSeries(estimate_gaps(net_kwh, present, horizon), int(is_gap.sum()))
