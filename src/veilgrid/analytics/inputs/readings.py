"""Readings of many sources from a table."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from veilgrid.analytics.aggregate.query import Source
from veilgrid.analytics.aggregate.readings import Readings
from veilgrid.analytics.inputs.table import TableInput, cell, is_missing, probability, read, refuse
from veilgrid.analytics.reputation.weights import TIERS
from veilgrid.errors import Finding, InputError
from veilgrid.tables.reader import Notes, Row, Table, Wanted, check_strangers, meant, shown
from veilgrid.tables.units import written

COLUMNS: Final = ("source", "value", "tier", "lower", "upper")
OPTIONAL: Final = ("baseline", "usual", "reliability", "region", "interval")
READINGS: Final = ("value", "lower", "upper", "baseline", "usual")
"""Columns that have one unit."""
FIGURES: Final = (*READINGS, "reliability")


@dataclass(frozen=True, slots=True)
class _Reading:
    source: Source
    value: float | None
    region: str
    interval: int


def read_readings(
    source: TableInput,
    *,
    skips_bad_rows: bool = False,
    is_series: bool = False,
    has_values: bool = True,
    others: Sequence[str] = (),
) -> tuple[Readings, str, list[Finding]]:
    """Read a table of readings; return them, their unit if the file says it, and remarks.

    Parameters
    ----------
    source
        The table.
    skips_bad_rows
        Leave out rows that break a rule, and say so, in place of refusing the file.
    is_series
        Rows have intervals; otherwise that column is not looked at.
    has_values
        False: the table says which sources there are, and needs no column ``value``.
    others
        Columns that somebody else reads.

    Raises
    ------
    InputError
        Every broken rule, with row and column.
    """
    notes = Notes()
    required = COLUMNS if has_values else tuple(name for name in COLUMNS if name != "value")
    optional = OPTIONAL if has_values else ("value", *OPTIONAL)
    table = read(source, Wanted(required=required, optional=optional, alike=READINGS), notes)
    check_strangers(table, (*COLUMNS, *OPTIONAL, *others), notes)
    skipped = [(f"row {one.where.rpartition(' ')[2]}", str(one)) for one in notes.findings]
    kept: dict[tuple[int, str], _Reading] = {}
    ordinary = [None] * len(table.rows) if is_series else _ordinary(table)
    for row, found in zip(source.track(table.rows, "checked"), ordinary, strict=True):
        own = Notes()
        reading = found or _reading(table, row, own, is_series=is_series)
        before = kept.get((reading.interval, reading.source.name)) if reading else None
        if before is not None and before == reading:
            notes.remark(table.at(row.line, "source"), f"{before.source.name} is there once more")
        elif before is not None:
            problem = f"{before.source.name} appears twice, with different cells"
            own.fault(table.at(row.line, "source"), problem, "keep one reading of a source")
        elif reading is not None:
            kept[reading.interval, reading.source.name] = reading
        if own.findings:
            name = row.cells["source"] or f"row {row.line}"
            skipped.append((name, "; ".join(str(fault) for fault in own.findings)))
            notes.findings += own.findings
    if not skips_bad_rows:
        refuse(notes)
    if not kept and not skipped:
        raise InputError([Finding(source.name, "holds no rows")])
    readings = Readings(
        sources=tuple(one.source for one in kept.values()),
        values=tuple(one.value for one in kept.values()),
        skipped=tuple(skipped),
        regions=tuple(one.region for one in kept.values()) if "region" in table.header else (),
        intervals=tuple(one.interval for one in kept.values()) if is_series else (),
    )
    return readings, written(table.units.get("value")), notes.remarks


def _ordinary(table: Table) -> list[_Reading | None]:
    """Read all rows at once that have every figure and keep every rule; ``None`` for the others."""
    known = {column: table.numbers(column) for column in FIGURES if column in table.header}
    is_sound = known["lower"] <= known["upper"]
    for column, values in known.items():
        is_sound &= values > 0.0 if column in ("baseline", "usual") else np.isfinite(values)
    if "reliability" in known:
        is_sound &= (known["reliability"] >= 0.0) & (known["reliability"] <= 1.0)
    if "usual" in known and "baseline" not in known:
        is_sound[:] = False
    absent = [None] * len(table.rows)
    figures = [known[column].tolist() if column in known else absent for column in FIGURES]
    found: list[_Reading | None] = []
    for row, sound, value, *rest in zip(table.rows, is_sound.tolist(), *figures, strict=True):
        name, tier, region = row.cells["source"], row.cells["tier"], row.cells.get("region", "")
        if sound and name and tier in TIERS and (region or "region" not in row.cells):
            lower, upper, baseline, usual, reliability = rest
            source = Source(name, tier, lower, upper, baseline, reliability, usual)
            found.append(_Reading(source, value, region, 0))
        else:
            found.append(None)
    return found


def _reading(table: Table, row: Row, notes: Notes, *, is_series: bool) -> _Reading | None:
    """Read a row; ``None`` if anything is wrong, which is noted."""
    cells = row.cells
    value = None if is_missing(cells.get("value", "")) else cell(table, row, "value", _any, notes)
    lower, upper = (cell(table, row, column, _any, notes) for column in ("lower", "upper"))
    baseline, usual = (
        cell(table, row, column, _above_zero, notes) if column in cells else None
        for column in ("baseline", "usual")
    )
    reliability = None
    if not is_missing(cells.get("reliability", "")):
        reliability = cell(table, row, "reliability", probability, notes)
    if not cells["source"]:
        notes.fault(table.at(row.line, "source"), "is empty", "every row needs a name")
    tier = cells["tier"]
    if tier not in TIERS:
        advice = meant(tier, TIERS) or f"one of {', '.join(TIERS)}"
        notes.fault(table.at(row.line, "tier"), f"is {shown(cells.written('tier'))}", advice)
    if lower is not None and upper is not None and lower > upper:
        problem = f"is {lower:g}, above the upper bound {upper:g}"
        notes.fault(table.at(row.line, "lower"), problem)
    if "usual" in cells and "baseline" not in cells:
        problem = "is used with the column baseline only"
        notes.fault(table.at(row.line, "usual"), problem, "add baseline, or leave this out")
    if "region" in cells and not cells["region"]:
        notes.fault(table.at(row.line, "region"), "is empty")
    interval = _interval(table, row, notes) if is_series else 0
    if notes.findings or lower is None or upper is None:
        return None
    source = Source(cells["source"], tier, lower, upper, baseline, reliability, usual)
    return _Reading(source, value, cells.get("region", ""), interval)


def _any(value: float) -> str:  # noqa: ARG001 - a rule that every number keeps
    return ""


def _above_zero(value: float) -> str:
    return "" if value > 0 else f"is {value:g}, must be above 0; leave out the column if not known"


def _interval(table: Table, row: Row, notes: Notes) -> int:
    text = row.cells.get("interval", "")
    if text.isdecimal() and int(text) > 0:
        return int(text)
    problem = f"is {shown(text)}, a whole number from 1 is needed"
    notes.fault(table.at(row.line, "interval"), problem)
    return 0
