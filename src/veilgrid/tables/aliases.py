"""Match cells to known names in other spellings, such as ``Home 1`` or ``solar``."""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from veilgrid.tables.diagnostics import Notes, several, shown
from veilgrid.tables.encoding import folded
from veilgrid.tables.reader import Table

DEVICE_WORDS: Final = {
    "pv": ("solar", "solar pv", "pv system", "photovoltaic", "photovoltaics", "photovoltaik"),
    "wind": ("wind turbine", "windkraft"),
    "battery": ("storage", "battery storage", "home battery", "bess", "batterie", "speicher"),
    "ev_charger": (
        *("ev", "car", "electric car", "electric vehicle", "charger", "charging station"),
        *("wallbox", "evse", "elektroauto", "ladestation"),
    ),
    "heat_pump": ("wärmepumpe",),
    "generator": ("genset", "diesel", "diesel generator", "chp", "bhkw"),
    "inverter": ("wechselrichter",),
}
"""What people call kinds of devices."""
BUS_WORDS: Final = {
    "slack": ("substation", "grid", "external grid", "ext grid", "source", "umspannwerk"),
    "customer": (
        *("consumer", "prosumer", "load", "home", "house", "household", "site", "building"),
        *("kunde", "haushalt", "verbraucher"),
    ),
    "junction": ("node", "knoten"),
}
"""What people call kinds of buses."""
_NUMBER: Final = re.compile(r"0*(\d+)(\.0)?")


def take_spellings(
    table: Table,
    column: str,
    known: Iterable[str],
    notes: Notes,
    words: Mapping[str, Iterable[str]] | None = None,
) -> None:
    """Replace the cells of a column by the known names that they mean, with a warning.

    A cell means a name if it differs in letter case, spaces and hyphens only, or in what programs
    do to numbers (``7.0`` for ``007``), or is one of its ``words``, and no other name is like it.
    """
    names = list(known)
    odd = {row.cells[column] for row in table.rows}.difference(names, [""])
    if not odd:
        return
    like: dict[str, set[str]] = {}
    for name in names:
        for word in (name, *(words or {}).get(name, ())):
            like.setdefault(_core(word), set()).add(name)
    new = {text: min(like[_core(text)]) for text in odd if len(like.get(_core(text), ())) == 1}
    if new:
        table.rows[0].cells.respell(column, new)
        told = several(f"{shown(text)} as {name}" for text, name in sorted(new.items()))
        notes.remark(f"{table.file} column {column}", f"is read with {told}")


def _core(name: str) -> str:
    number = _NUMBER.fullmatch(name)
    return number[1] if number else folded(name)
