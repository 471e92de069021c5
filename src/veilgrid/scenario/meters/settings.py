"""``meters.toml``: the settings that decide what a meter file leaves unclear."""

import glob
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from fnmatch import fnmatchcase
from typing import Any, Final

from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.meters.model import DIRECTIONS
from veilgrid.scenario.series.settings import TIME_CHOICES, TableSettings, expected_value
from veilgrid.scenario.settings import read_toml
from veilgrid.tables.diagnostics import Diagnostics, suggest_name
from veilgrid.tables.units import unit_of

SETTINGS_FILE: Final = "meters.toml"
COLUMN_ROLES: Final = {
    "import": "drawn from the grid",
    "export": "fed into the grid",
    "net": "drawn if positive, fed in if negative",
    "net export": "fed in if positive, drawn if negative",
    "consumption": "all that the home consumes, also from its own plant",
    "generation": "all that its plant generates",
    "charge": "into its battery",
    "discharge": "out of its battery",
    "ignore": "not read",
}
"""The values of the setting ``columns``, with their meanings."""
CHOICES: Final = {
    **TIME_CHOICES,
    "direction": DIRECTIONS,
    "missing": ("estimate", "zero"),
    "outliers": ("drop", "keep"),
}
KEY_QUESTIONS: Final = {
    "table": "Do the columns belong to different members?",
    "name": "Which member do the files belong to?",
    "unit": "What is the unit of the numbers?",
    "dates": "In which order are the dates?",
    "date": "Which column has the dates?",
    "time": "Which column has the right times?",
    "times": "Do the times mark the start or the end of their intervals?",
    "skip_invalid": "Are the invalid rows and cells to be left out, and estimated?",
    "direction": "Which direction do the numbers have?",
    "time_zone": "In which time zone are the times?",
    "cumulative": "Are the numbers the readings of a register, which counts up?",
    "missing": "Are absent readings to be estimated, or are they zero?",
}
"""How a person is asked for each key but ``columns``."""


@dataclass(frozen=True, kw_only=True)
class FileSettings(TableSettings):
    """The settings of one file, as docs/meter-files.md lists them. Empty ones are detected."""

    header: Sequence[str] = ()
    name: str = ""
    table: bool | None = None
    direction: str = ""
    outliers: str = ""
    skip_invalid: bool = False
    columns: Mapping[str, str] = field(default_factory=dict)

    def advise(self, file: str, setting: str) -> str:
        """Return the remedy that consists in writing a setting for a file."""
        return advise(file, setting)


def advise(file: str, setting: str) -> str:
    """Return the remedy that consists in a setting for a file."""
    return f'write {setting} under [[meter]] with file = "{file}" in {SETTINGS_FILE}'


def read_sections(file: InputFile, diagnostics: Diagnostics) -> list[dict[str, Any]]:
    """Return the valid keys of each section ``[[meter]]``, and report the others.

    The settings of a subfolder may name its files with or without that folder.
    """
    document = read_toml(file.name, file.data, diagnostics) or {}
    sections = document.pop("meter", [])
    if document or not isinstance(sections, list) or not all(type(s) is dict for s in sections):
        diagnostics.add_error(file.name, "has keys outside a section", "begin each with [[meter]]")
        return []
    keys = [entry.name for entry in fields(FileSettings)]
    for number, section in enumerate(sections, 1):
        for key, value in list(section.items()):
            where = f"{file.name} section {number}, key {key}"
            if key not in keys:
                advice = suggest_name(key, keys) or f"known keys: {', '.join(keys)}"
                diagnostics.add_error(where, "is unknown", advice)
            elif expected := _expected(key, value):
                diagnostics.add_error(where, f"is {str(value)[:40]!r}, expected {expected}")
            else:
                continue
            del section[key]
    if folder := file.name.rpartition("/")[0]:
        for section in sections:
            pattern = section.get("file", "*").removeprefix(f"{folder}/")
            section["file"] = f"{glob.escape(folder)}/{pattern}"
    return sections


def choices_of(key: str) -> Sequence[str]:
    """Return the usual values of a key; empty if it takes any text."""
    return ("kWh", "Wh", "MWh", "kW", "W", "MW") if key == "unit" else CHOICES.get(key, ())


def is_valid(key: str, value: object) -> bool:
    """Return whether a key may have a value."""
    return not _expected(key, value)


def _expected(key: str, value: object) -> str:
    """Return what a key needs; empty if the value is valid."""
    if key in ("ignore", "header"):
        is_right = isinstance(value, list) and all(isinstance(entry, str) for entry in value)
        return "" if is_right else "a list of headers"
    if key == "columns":
        is_right = isinstance(value, dict) and all(str(v) in COLUMN_ROLES for v in value.values())
        roles = ", ".join(COLUMN_ROLES)
        return "" if is_right else f'a table such as {{ "HEADER" = "export" }}, with {roles}'
    if key == "unit" and getattr(unit_of(str(value)), "kind", "") not in ("energy", "power"):
        return 'a unit of energy or power, such as "kWh"'
    return expected_value(key, value, CHOICES)


def applies_to(section: Mapping[str, Any], file: str) -> bool:
    """Return whether the key ``file`` of a section, a name or a pattern, matches a file."""
    pattern = section.get("file", "*")
    return pattern == file or fnmatchcase(file, pattern)


def settings_of(
    sections: Sequence[Mapping[str, Any]], file: str, header: Sequence[str] = ()
) -> FileSettings:
    """Combine the sections that apply to a table; later ones take precedence.

    A section with the key ``header`` applies to every table that has those columns, and its
    ``columns`` are added to the earlier ones.
    """
    keys: dict[str, Any] = {}
    for section in sections:
        if applies_to(section, file) and {*section.get("header", ())} <= {*header}:
            earlier = keys.get("columns", {}) if "header" in section else {}
            keys |= section
            if "columns" in section:
                keys["columns"] = earlier | section["columns"]
    return FileSettings(**keys)
