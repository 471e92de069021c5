"""Read a history of readings and its labelled events, for the sensitivity analysis.

A *source* is a meter or device that submits a reading, and a *round* is one execution of a query on
one reading per source. A source's *tier* is its kind of operator (TSO, DSO, aggregator or
household), which sets its base weight. An *event* names a faulty source of a round or gives the
round's true value (``truth``).
"""

from typing import Any, Final

import numpy as np

from veilgrid.analytics.aggregate.sensitivity import ReadingHistory
from veilgrid.analytics.aggregate.tuning import RoundLabels
from veilgrid.analytics.inputs.readings import READINGS
from veilgrid.analytics.inputs.table import TableInput, is_missing, raise_errors, read
from veilgrid.analytics.reputation.weights import TIERS
from veilgrid.errors import Finding, InputError
from veilgrid.tables.reader import Notes, Row, Table, TableSchema, check_unknown_columns, number

_COLUMNS: Final = ("round", "source", "value", "tier", "lower", "upper")
_EVENT_COLUMNS: Final = ("round", "source", "truth")
_ROUND_MAX: Final = 2**53


def read_rounds(source: TableInput) -> tuple[ReadingHistory, list[Finding]]:
    """Return a history of readings, and warnings.

    Raises
    ------
    InputError
        The table is invalid; every error is listed with its row and column.
    """
    notes = Notes()
    schema = TableSchema(required=_COLUMNS, optional=("baseline",), alike=READINGS)
    table = read(source, schema, notes)
    check_unknown_columns(table, (*_COLUMNS, "baseline"), notes)
    raise_errors(notes)
    if not table.rows:
        raise InputError(
            [Finding(source.name, "holds no readings", "give one row per round and source")]
        )
    has_baseline = "baseline" in table.header
    source_attributes: dict[str, tuple[Any, ...]] = {}
    readings: dict[tuple[int, str], float | None] = {}
    for row in table.rows:
        _add_reading(table, row, has_baseline, source_attributes, readings, notes)
    raise_errors(notes)
    names = tuple(source_attributes)
    round_numbers = tuple(sorted({round_number for round_number, _ in readings}))
    values = np.zeros((len(round_numbers), len(names)))
    is_present = np.zeros(values.shape, np.bool_)
    source_index = {name: k for k, name in enumerate(names)}
    round_index = {round_number: k for k, round_number in enumerate(round_numbers)}
    for (round_number, name), value in readings.items():
        if value is not None:
            values[round_index[round_number], source_index[name]] = value
            is_present[round_index[round_number], source_index[name]] = True
    if len(names) < 3:
        problem = f"{len(names)} sources, at least 3 are needed to compare them"
        raise InputError([Finding(f"{source.name}, column source", problem)])
    tiers, lower, upper, baselines = zip(*source_attributes.values(), strict=True)
    baseline = np.array(baselines, np.float64) if has_baseline else None
    history = ReadingHistory(
        names=names,
        tiers=tiers,
        lower=np.array(lower, np.float64),
        upper=np.array(upper, np.float64),
        baseline=baseline,
        values=values,
        is_present=is_present,
        labels=round_numbers,
    )
    return history, notes.remarks


def _add_reading(
    table: Table,
    row: Row,
    has_baseline: bool,
    about: dict[str, tuple[Any, ...]],
    readings: dict[tuple[int, str], float | None],
    notes: Notes,
) -> None:
    """Record one row's reading and the attributes of its source, or the row's errors."""
    error_count = len(notes.findings)
    round_number = _round(table, row, notes)
    name = row.cells["source"]
    if not name:
        notes.fault(table.at(row.line, "source"), "is empty", "every row needs a name")
    tier = row.cells["tier"]
    if tier not in TIERS:
        location = table.at(row.line, "tier")
        notes.fault(location, f"found {row.cells['tier']!r}", f"expected {', '.join(TIERS)}")
    columns = ["lower", "upper", *(["baseline"] if has_baseline else [])]
    numbers = {column: _number(table, row, column, notes) for column in columns}
    text = row.cells["value"]
    # A reading that is not finite indicates a sensor fault and counts as missing.
    is_empty = is_missing(text) or text.lower() in ("inf", "-inf")
    value = None if is_empty else _number(table, row, "value", notes)
    if len(notes.findings) > error_count or round_number is None:
        return
    lower, upper, baseline = numbers["lower"], numbers["upper"], numbers.get("baseline")
    if lower is not None and upper is not None and not lower < upper:
        problem = f"{lower:g} is not below the upper bound {upper:g}"
        notes.fault(table.at(row.line, "lower"), problem)
    if baseline is not None and not baseline > 0:
        notes.fault(table.at(row.line, "baseline"), f"found {baseline:g}, must be above 0")
    attributes = (tier, lower, upper, baseline)
    if about.setdefault(name, attributes) != attributes:
        advice = "tier, bounds and baseline of a source stay the same in all rounds"
        notes.fault(table.at(row.line, "source"), f"{name} differs from an earlier row", advice)
    if (round_number, name) in readings:
        is_same = readings[round_number, name] == value
        report = notes.remark if is_same else notes.fault
        problem = (
            f"{name} already has {'this' if is_same else 'another'} reading in round {round_number}"
        )
        report(table.at(row.line, "source"), problem)
    readings[round_number, name] = value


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


def read_events(source: TableInput, rounds: ReadingHistory) -> tuple[RoundLabels, list[Finding]]:
    """Return the labels of past rounds, and warnings.

    Raises
    ------
    InputError
        The table is invalid; every error is listed with its row and column.
    """
    notes = Notes()
    table = read(source, _EVENT_COLUMNS, notes)
    check_unknown_columns(table, _EVENT_COLUMNS, notes)
    true_values: dict[int, float] = {}
    faulty_sources: dict[int, set[str]] = {}
    for row in table.rows:
        _add_label(
            table, row, _round(table, row, notes), rounds, true_values, faulty_sources, notes
        )
    raise_errors(notes)
    labels = RoundLabels(
        true_values,
        {round_number: frozenset(names) for round_number, names in faulty_sources.items()},
    )
    return labels, notes.remarks


def _add_label(
    table: Table,
    row: Row,
    label: int | None,
    rounds: ReadingHistory,
    truths: dict[int, float],
    bad: dict[int, set[str]],
    notes: Notes,
) -> None:
    source, truth = row.cells["source"], row.cells["truth"]
    if label is not None and label not in rounds.labels:
        notes.fault(table.at(row.line, "round"), f"{label} is not a round of the history")
    if not source and not truth:
        advice = "name a faulty source, or give the true value of the round"
        notes.fault(table.at(row.line, "source"), "is empty, and so is truth", advice)
    if source and source not in rounds.names:
        notes.fault(table.at(row.line, "source"), f"{source} is not a source of the history")
    value = _number(table, row, "truth", notes) if truth else None
    if label is None:
        return
    if source:
        bad.setdefault(label, set()).add(source)
    if value is not None and truths.setdefault(label, value) != value:
        notes.fault(table.at(row.line, "truth"), f"round {label} already has another one")
