"""Alternative columns for a battery's state of charge, such as ``min_soc_percent``.

A column with exactly one interpretation is accepted with a warning. A state-of-charge column with
no interpretation, or with several, is rejected by name.
"""

import re
from typing import Final, NamedTuple

from veilgrid.tables.reader import Diagnostics, Table, parse_number

COLUMN_KEYWORDS: Final = {
    "energy_min_mwh": ("min", "minimum", "reserve", "floor", "backup", "least"),
    "energy_initial_mwh": ("initial", "init", "start"),
    "energy_final_min_mwh": ("final", "end", "target"),
}
"""The words in a header that identify each standard column."""

MWH_PER_UNIT: Final = {"mwh": 1.0, "kwh": 1e-3, "wh": 1e-6}
PERCENT_WORDS: Final = ("percent", "pct", "%")
SOC_WORDS: Final = ("soc", "charge", "state", "level")
FILLER_WORDS: Final = ("energy", "battery", "storage", "e", "of", "in")


class SocColumn(NamedTuple):
    """The interpretation of an alternative state-of-charge column.

    Attributes
    ----------
    column
        The standard column that it stands for.
    factor
        The conversion factor of its values.
    is_fraction
        True if the converted values are fractions of ``energy_max_mwh``, and false for MWh.
    """

    column: str
    factor: float
    is_fraction: bool


def find_soc_columns(
    table: Table, known_columns: tuple[str, ...], diagnostics: Diagnostics
) -> dict[str, SocColumn | None]:
    """Find the alternative state-of-charge columns. Rejected columns map to ``None``."""
    interpretations = dict[str, SocColumn | None]()
    present = set(table.header)
    for name in table.header:
        words = [token for token in re.split(r"[^a-z%]+", name.lower()) if token]
        mentions_soc = {"soc", "reserve"} & set(words) or {"state", "charge"} <= set(words)
        candidates = [
            column for column, keywords in COLUMN_KEYWORDS.items() if set(keywords) & set(words)
        ]
        if name in known_columns or not (
            mentions_soc or (candidates and set(words) & set(MWH_PER_UNIT))
        ):
            continue
        location, interpretation = (
            f"{table.file} row {table.header_line}, column {name}",
            _interpret(table, name, words, candidates),
        )
        interpretations[name] = None
        if isinstance(interpretation, str):
            advice = "write energy_min_mwh, energy_initial_mwh or energy_final_min_mwh, in MWh"
            diagnostics.add_error(location, interpretation, advice)
        elif interpretation.column in present:
            diagnostics.add_error(
                location,
                f"duplicates column {interpretation.column}",
                "leave one of them out",
            )
        else:
            diagnostics.add_warning(
                location,
                f"is taken as {interpretation.column}{_describe_conversion(interpretation)}",
            )
            present.add(interpretation.column)
            interpretations[name] = interpretation
    return interpretations


def _describe_conversion(interpretation: SocColumn) -> str:
    if interpretation.is_fraction:
        return (
            ", in per cent of energy_max_mwh"
            if interpretation.factor < 1.0
            else " / energy_max_mwh"
        )
    return "" if interpretation.factor == 1.0 else f", times {interpretation.factor:g}"


def _interpret(table: Table, name: str, words: list[str], candidates: list[str]) -> SocColumn | str:
    """Return the interpretation of a column, or the reason why it is ambiguous."""
    vocabulary = (
        *MWH_PER_UNIT,
        *PERCENT_WORDS,
        *SOC_WORDS,
        *FILLER_WORDS,
        *sum(COLUMN_KEYWORDS.values(), ()),
    )
    units = [MWH_PER_UNIT[token] for token in words if token in MWH_PER_UNIT]
    if len(candidates) != 1 or len(units) > 1 or not set(words) <= set(vocabulary):
        return "looks like a state of charge, but its meaning is ambiguous"
    if units:
        return SocColumn(candidates[0], units[0], is_fraction=False)
    if set(words) & set(PERCENT_WORDS):
        return SocColumn(candidates[0], 0.01, is_fraction=True)
    values = [parse_number(row.cells[name])[0] for row in table.rows if row.cells[name]]
    highest = max(values, default=0.0)
    if highest == 1.0 and set(values) <= {0.0, 1.0}:
        return "is 1: the whole battery, or one per cent of it?"
    return SocColumn(candidates[0], 0.01 if highest > 1.0 else 1.0, is_fraction=True)
