"""Parse whole columns of cells into arrays of numbers."""

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.tables._normalise import NumericColumn, normalise_numbers
from veilgrid.tables.diagnostics import Diagnostics
from veilgrid.tables.reader import parse_number
from veilgrid.tables.units import Unit

NO_READING: Final = re.compile(
    r"|[-–]+|nan|#?n/?[aev]|null|none|unknown|unavailable", re.IGNORECASE
)
"""The cells that stand for a missing value."""
_PLAIN: Final = {
    mark: re.compile(rf"(?:(?:-?\d{{1,15}}(?:[{mark}]\d+)?)?\n)*+", re.ASCII) for mark in ".,"
}
_SHOWS_DECIMAL_MARK: Final = re.compile(r"(?:^-?0|\d{4})[.,]|[.,](?:\d\d?|\d{4,})$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Numbers:
    """The numbers of a column.

    Attributes
    ----------
    values
        NaN where a cell is missing or invalid.
    problems
        Why a cell is invalid, by its text.
    unit
        The unit of the values, if the cells state one.
    is_energy
        True if the cells are energies, which have been converted to power.
    """

    values: NDArray[np.float64]
    problems: dict[str, str] = field(default_factory=dict)
    unit: Unit | None = None
    is_energy: bool = False


def parse_columns(
    file: str, columns: Sequence[Sequence[str]], separator: str, diagnostics: Diagnostics
) -> list[Numbers]:
    """Parse columns by the rules of :func:`~veilgrid.tables.reader.parse_table`."""
    distinct = [list(dict.fromkeys(cells)) for cells in columns]
    if _are_plain("".join("\n".join(texts) + "\n" for texts in distinct)):
        tables = [
            {text: float(text.replace(",", ".") or "nan") for text in own} for own in distinct
        ]
        return [Numbers(_look_up(*pair)) for pair in zip(tables, columns, strict=True)]
    parsed = [NumericColumn(str(i), texts, group=str(i)) for i, texts in enumerate(distinct)]
    replacements = normalise_numbers(file, parsed, separator, Diagnostics())
    results = []
    for cells, column, canonical in zip(columns, parsed, replacements, strict=True):
        table, problems = _parse_texts(column, canonical)
        grouped = [
            text
            for text, numeral in column.noncanonical.items()
            if "" != numeral.with_point != numeral.with_comma != "" and abs(table[text]) >= 1000
        ]
        for text in grouped[:1]:
            diagnostics.add_warning(file, f"{text!r} is read as {table[text]:g}")
        results.append(Numbers(_look_up(table, cells), problems, column.target_unit))
    return results


def convert_columns(
    file: str,
    columns: Sequence[tuple[str, Sequence[str], Unit | None]],
    separator: str,
    target: tuple[Unit | None, float],
    diagnostics: Diagnostics,
) -> list[Numbers]:
    """Parse columns, each with its header and unit, and convert them in decimal arithmetic.

    ``target`` is the unit of the result, and the hours over which an energy becomes a power.
    """
    parsed = [
        NumericColumn(header, dict.fromkeys(cells), unit, target[0], header, target[1])
        for header, cells, unit in columns
    ]
    replacements = normalise_numbers(file, parsed, separator, diagnostics)
    results = []
    for (_, cells, _), column, canonical in zip(columns, parsed, replacements, strict=True):
        table, problems = _parse_texts(column, canonical)
        unit = next(iter(column.units_in_cells()), None)
        results.append(Numbers(_look_up(table, cells), problems, unit, column.is_energy_per_row()))
    return results


def _parse_texts(
    column: NumericColumn, canonical: dict[str, str]
) -> tuple[dict[str, float], dict[str, str]]:
    """Return the number of each distinct cell, and the problems of the invalid ones."""
    table, problems = dict.fromkeys(column.texts, math.nan), {}
    for text in column.texts:
        if not NO_READING.fullmatch(text):
            table[text], problem = parse_number(canonical.get(text, text))
            if problem:
                table[text], problems[text] = math.nan, problem
    return table, problems


def _are_plain(lines: str) -> bool:
    """Return whether all lines are bare numbers with one decimal mark, which is unambiguous."""
    marks = [mark for mark in _PLAIN if mark in lines]
    if not _PLAIN[marks[0] if marks else "."].fullmatch(lines):
        return False
    return not marks or _SHOWS_DECIMAL_MARK.search(lines) is not None


def _look_up(table: dict[str, float], cells: Sequence[str]) -> NDArray[np.float64]:
    return np.fromiter(map(table.__getitem__, cells), np.float64, len(cells))
