"""Alternative columns for a battery's state of charge, such as ``min_soc_percent``.

A column with exactly one interpretation is accepted with a warning. A state-of-charge column with
no interpretation, or with several, is rejected by name.
"""

import re
from typing import Final, NamedTuple

from veilgrid.tables.reader import Notes, Table, number

COLUMN_KEYWORDS: Final = {
    "energy_min_mwh": ("min", "minimum", "reserve", "floor", "backup", "least"),
    "energy_initial_mwh": ("initial", "init", "start"),
    "energy_final_min_mwh": ("final", "end", "target"),
}
"""The words in a header that identify each standard column."""

MEGAWATT_HOURS: Final = {"mwh": 1.0, "kwh": 1e-3, "wh": 1e-6}
PERCENT: Final = ("percent", "pct", "%")
SHARES: Final = ("soc", "charge", "state", "level")
FILLERS: Final = ("energy", "battery", "storage", "e", "of", "in")


class ChargeColumn(NamedTuple):
    """The interpretation of an alternative state-of-charge column.

    Attributes
    ----------
    column
        The standard column that it stands for.
    factor
        The conversion factor of its values.
    is_share
        True if the converted values are fractions of ``energy_max_mwh``, and false for MWh.
    """

    column: str
    factor: float
    is_share: bool


def charge_columns(
    table: Table, known: tuple[str, ...], notes: Notes
) -> dict[str, ChargeColumn | None]:
    """Find the alternative state-of-charge columns. Rejected columns map to ``None``."""
    interpretations = dict[str, ChargeColumn | None]()
    present = set(table.header)
    for name in table.header:
        words = [token for token in re.split(r"[^a-z%]+", name.lower()) if token]
        mentions_soc = {"soc", "reserve"} & set(words) or {"state", "charge"} <= set(words)
        candidates = [
            column for column, keywords in COLUMN_KEYWORDS.items() if set(keywords) & set(words)
        ]
        if name in known or not (mentions_soc or (candidates and set(words) & set(MEGAWATT_HOURS))):
            continue
        location, interpretation = (
            f"{table.file} row {table.head}, column {name}",
            _interpret(table, name, words, candidates),
        )
        interpretations[name] = None
        if isinstance(interpretation, str):
            advice = "write energy_min_mwh, energy_initial_mwh or energy_final_min_mwh, in MWh"
            notes.fault(location, interpretation, advice)
        elif interpretation.column in present:
            notes.fault(
                location,
                f"duplicates column {interpretation.column}",
                "leave one of them out",
            )
        else:
            notes.remark(
                location,
                f"is taken as {interpretation.column}{_describe_conversion(interpretation)}",
            )
            present.add(interpretation.column)
            interpretations[name] = interpretation
    return interpretations


def _describe_conversion(interpretation: ChargeColumn) -> str:
    if interpretation.is_share:
        return (
            ", in per cent of energy_max_mwh"
            if interpretation.factor < 1.0
            else " / energy_max_mwh"
        )
    return "" if interpretation.factor == 1.0 else f", times {interpretation.factor:g}"


def _interpret(
    table: Table, name: str, words: list[str], candidates: list[str]
) -> ChargeColumn | str:
    """Return the interpretation of a column, or the reason why it is ambiguous."""
    vocabulary = (*MEGAWATT_HOURS, *PERCENT, *SHARES, *FILLERS, *sum(COLUMN_KEYWORDS.values(), ()))
    units = [MEGAWATT_HOURS[token] for token in words if token in MEGAWATT_HOURS]
    if len(candidates) != 1 or len(units) > 1 or not set(words) <= set(vocabulary):
        return "looks like a state of charge, but its meaning is ambiguous"
    if units:
        return ChargeColumn(candidates[0], units[0], is_share=False)
    if set(words) & set(PERCENT):
        return ChargeColumn(candidates[0], 0.01, is_share=True)
    values = [number(row.cells[name])[0] for row in table.rows if row.cells[name]]
    highest = max(values, default=0.0)
    if highest == 1.0 and set(values) <= {0.0, 1.0}:
        return "is 1: the whole battery, or one per cent of it?"
    return ChargeColumn(candidates[0], 0.01 if highest > 1.0 else 1.0, is_share=True)
