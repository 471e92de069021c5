"""Columns that say how full a battery is in other words: ``soc_min``, ``min_soc_percent``, ....

What has one meaning is taken with a remark; a column that speaks of a battery's charge and has
none, or two, is refused by name.
"""

import re
from typing import Final, NamedTuple

from veilgrid.tables.reader import Notes, Table, number

WHICH: Final = {
    "energy_min_mwh": ("min", "minimum", "reserve", "floor", "backup", "least"),
    "energy_initial_mwh": ("initial", "init", "start"),
    "energy_final_min_mwh": ("final", "end", "target"),
}
"""Words that say which column of the format is meant."""

MEGAWATT_HOURS: Final = {"mwh": 1.0, "kwh": 1e-3, "wh": 1e-6}
PERCENT: Final = ("percent", "pct", "%")
SHARES: Final = ("soc", "charge", "state", "level")
FILLERS: Final = ("energy", "battery", "storage", "e", "of", "in")


class ChargeColumn(NamedTuple):
    """What a column of another name says.

    Attributes
    ----------
    means : column of the format
    factor
        By which its figures are multiplied.
    is_share
        Whether they then are parts of ``energy_max_mwh``, otherwise MWh.
    """

    means: str
    factor: float
    is_share: bool


def charge_columns(
    table: Table, known: tuple[str, ...], notes: Notes
) -> dict[str, ChargeColumn | None]:
    """Find the columns that speak of a battery's charge in other words; ``None`` is refused."""
    found = dict[str, ChargeColumn | None]()
    told = set(table.header)
    for name in table.header:
        words = [word for word in re.split(r"[^a-z%]+", name.lower()) if word]
        speaks = {"soc", "reserve"} & set(words) or {"state", "charge"} <= set(words)
        which = [column for column, those in WHICH.items() if set(those) & set(words)]
        if name in known or not (speaks or (which and set(words) & set(MEGAWATT_HOURS))):
            continue
        here, meaning = f"{table.file} row 1, column {name}", _meaning(table, name, words, which)
        found[name] = None
        if isinstance(meaning, str):
            advice = "write energy_min_mwh, energy_initial_mwh or energy_final_min_mwh, in MWh"
            notes.fault(here, meaning, advice)
        elif meaning.means in told:
            notes.fault(here, f"says the same as column {meaning.means}", "leave one of them out")
        else:
            notes.remark(here, f"is taken as {meaning.means}{_unit(meaning)}")
            told.add(meaning.means)
            found[name] = meaning
    return found


def _unit(meaning: ChargeColumn) -> str:
    if meaning.is_share:
        return ", in per cent of energy_max_mwh" if meaning.factor < 1.0 else " / energy_max_mwh"
    return "" if meaning.factor == 1.0 else f", times {meaning.factor:g}"


def _meaning(table: Table, name: str, words: list[str], which: list[str]) -> ChargeColumn | str:
    """Return what a column means, or why nobody can know."""
    understood = (*MEGAWATT_HOURS, *PERCENT, *SHARES, *FILLERS, *sum(WHICH.values(), ()))
    units = [MEGAWATT_HOURS[word] for word in words if word in MEGAWATT_HOURS]
    if len(which) != 1 or len(units) > 1 or not set(words) <= set(understood):
        return "speaks of a battery's charge, but not clearly"
    if units:
        return ChargeColumn(which[0], units[0], is_share=False)
    if set(words) & set(PERCENT):
        return ChargeColumn(which[0], 0.01, is_share=True)
    figures = [number(row.cells[name])[0] for row in table.rows if row.cells[name]]
    highest = max(figures, default=0.0)
    if highest == 1.0 and set(figures) <= {0.0, 1.0}:
        return "is 1: the whole battery, or one per cent of it?"
    return ChargeColumn(which[0], 0.01 if highest > 1.0 else 1.0, is_share=True)
