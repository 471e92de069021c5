"""``meters.toml``: the settings that decide what a meter file leaves unclear."""

import glob
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from fnmatch import fnmatchcase
from typing import Any, Final

from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.downloads.time_columns import parse_zone
from veilgrid.scenario.meters.model import DIRECTIONS
from veilgrid.tables.diagnostics import Diagnostics, suggest_name
from veilgrid.tables.encoding import decode_text
from veilgrid.tables.units import unit_of

SETTINGS_FILE: Final = "meters.toml"
_CHOICES: Final = {
    "direction": DIRECTIONS,
    "times": ("start", "end"),
    "missing": ("estimate", "zero"),
    "outliers": ("drop", "keep"),
}


@dataclass(frozen=True, kw_only=True)
class FileSettings:
    """The settings of one file, as docs/meter-files.md lists them. Empty ones are detected."""

    file: str = ""
    name: str = ""
    unit: str = ""
    time_zone: str = ""
    direction: str = ""
    times: str = ""
    cumulative: bool | None = None
    missing: str = ""
    outliers: str = ""
    ignore: Sequence[str] = ()
    columns: Mapping[str, str] = field(default_factory=dict)


def advise(file: str, setting: str) -> str:
    """Return the remedy that consists in a setting for a file."""
    return f'write {setting} under [[meter]] with file = "{file}" in {SETTINGS_FILE}'


def is_meter_unit(text: str) -> bool:
    """Return whether a text is a unit of active energy or power."""
    return getattr(unit_of(text), "kind", "") in ("energy", "power")


def read_sections(file: InputFile, diagnostics: Diagnostics) -> list[dict[str, Any]]:
    """Return the valid keys of each section ``[[meter]]``, and report the others.

    The settings of a subfolder may name its files with or without that folder.
    """
    try:
        document = tomllib.loads(decode_text(file.name, file.data, diagnostics) or "")
    except tomllib.TOMLDecodeError as error:
        diagnostics.add_error(file.name, f"is not valid TOML: {error}")
        return []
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


def _expected(key: str, value: object) -> str:
    """Return what a key needs; empty if the value is valid."""
    if key == "cumulative":
        return "" if isinstance(value, bool) else "true or false"
    if key == "ignore":
        is_valid = isinstance(value, list) and all(isinstance(entry, str) for entry in value)
        return "" if is_valid else "a list of headers"
    if key == "columns":
        is_valid = isinstance(value, dict) and all(entry in DIRECTIONS for entry in value.values())
        return "" if is_valid else 'a table such as { "HEADER" = "export" }'
    if not isinstance(value, str):
        return "a string in quotes"
    if key == "unit" and not is_meter_unit(value):
        return 'a unit of energy or power, such as "kWh"'
    if key == "time_zone" and parse_zone(value) is None:
        return 'a time zone such as "UTC+1" or "Europe/Vienna"'
    return "" if value in _CHOICES.get(key, (value,)) else f"one of {', '.join(_CHOICES[key])}"


def applies_to(section: Mapping[str, Any], file: str) -> bool:
    """Return whether the key ``file`` of a section, a name or a pattern, matches a file."""
    pattern = section.get("file", "*")
    return pattern == file or fnmatchcase(file, pattern)


def settings_of(sections: Sequence[Mapping[str, Any]], file: str) -> FileSettings:
    """Combine the sections that apply to a file; later ones take precedence."""
    own = [section for section in sections if applies_to(section, file)]
    return FileSettings(**{key: value for section in own for key, value in section.items()})
