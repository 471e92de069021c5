"""Files that verbs take as tables, with the same findings as scenario folders."""

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from veilgrid.errors import Finding, InputError
from veilgrid.tables.reader import Notes, Row, Table, Wanted, number, read_table, told_once

SHOWN_FROM = 20_000
"""Rows from which reading takes long enough for a person to want to see how far it is."""


def read(path: Path, wanted: Sequence[str] | Wanted, notes: Notes) -> Table:
    """Read a file that holds a table; faults of rows are noted.

    Raises
    ------
    InputError
        The file cannot be opened, or is no such table.
    """
    try:
        data = path.read_bytes()
    except OSError as error:
        problem = f"cannot be read ({error.strerror or error})"
        raise InputError([Finding(str(path), problem, "give the path of a table")]) from None
    table = read_table(path.name, data, wanted, notes, track=_bar(f"reading {path.name}"))
    if table is None:
        refuse(notes)
        raise InputError([Finding(path.name, "holds no table")])
    return table


def rows_of(table: Table) -> Iterable[Row]:
    """Return the rows of a table, and show on a terminal how many are checked."""
    return _bar(f"checking {table.file}")(table.rows)


def _bar(what: str) -> Callable[[Sequence[Any]], Iterable[Any]]:
    """Return what hands rows on and shows on a terminal how far it is, if there are many."""

    def shown(rows: Sequence[Any]) -> Iterable[Any]:
        from rich.console import Console
        from rich.progress import track

        console = Console(stderr=True)
        if len(rows) < SHOWN_FROM or not console.is_terminal:
            return rows
        return track(rows, what, console=console, transient=True)

    return shown


def cell(
    table: Table, row: Row, column: str, rule: Callable[[float], str], notes: Notes
) -> float | None:
    """Return the number in a cell; ``None`` if anything is wrong with it, which is noted."""
    value, problem = number(row.cells[column])
    problem = problem or rule(value)
    if problem:
        notes.fault(table.at(row.line, column), problem)
        return None
    return value


def is_missing(text: str) -> bool:
    """Whether a cell says that there is no value."""
    return text.lower() in ("", "nan", "na", "n/a", "#n/a", "null", "none")


def at_least_zero(value: float) -> str:
    """Say what is wrong with a number that must not be negative."""
    return "" if value >= 0 else f"is {value:g}, must be 0 or more"


def probability(value: float) -> str:
    """Say what is wrong with a probability."""
    return "" if 0 <= value <= 1 else f"is {value:g}, must lie in 0..1"


def name_of(table: Table, row: Row, column: str, notes: Notes, seen: dict[str, int]) -> str:
    """Return the unique name in a cell; faults are noted."""
    found = row.cells[column]
    here = table.at(row.line, column)
    if not found:
        notes.fault(here, "is empty", "every row needs a name")
    elif found in seen:
        notes.fault(here, f"{found} is already in row {seen[found]}", "names are unique")
    seen.setdefault(found, row.line)
    return found


def refuse(notes: Notes) -> None:
    """Raise all faults at once, if there are any; one that repeats is told once."""
    if notes.findings:
        raise InputError(told_once(notes.findings))
