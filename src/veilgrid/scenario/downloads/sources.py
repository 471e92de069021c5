"""The sections of ``scenario.toml`` that map files and columns to tables, and price formulas.

A section is named after its table, such as ``[tariff]`` or ``[[load]]``, and describes one
*source*: a file that holds some or all of the table's time series. All keys are optional.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any, Final

from veilgrid.scenario.downloads.price_formula import PriceFormula, read_formula
from veilgrid.scenario.downloads.time_columns import parse_zone
from veilgrid.scenario.settings import FILE, SECTIONS
from veilgrid.tables.diagnostics import Diagnostics, suggest_name
from veilgrid.tables.encoding import normalise_text
from veilgrid.tables.units import stem_and_unit, unit_of

TARIFF_FILE: Final = "tariff.csv"
MISSING_RULES: Final = ("reject", "zero", "previous-day")
_TARIFF_KEYS: Final = ("price", "buy", "sell")


@dataclass(frozen=True, kw_only=True)
class SourceOptions:
    """Options for reading one file of a table. Empty fields are detected from the file.

    Attributes
    ----------
    file
        Name of the file in the scenario folder; empty for the table's standard name.
    time, date, end
        Columns with the start of a row, with its date, and with its end.
    time_zone
        Zone of times that have no offset.
    columns
        For each customer or device, the columns that are summed; a leading ``-`` subtracts one. If
        a column names the series of each row (long form), the entries are the cells that identify
        its rows.
    value, price
        ``value`` is the column with the numbers of a table in long form, and ``price`` the column
        with the market price.
    unit
        Unit of the numbers.
    where
        A row filter: for each column, the accepted cells.
    ignore
        Columns that are not read.
    cumulative
        True if the numbers are cumulative meter readings; ``None`` to detect it.
    missing
        The rule for times without a value, one of :data:`MISSING_RULES`.
    buy, sell
        The formulas that give the import and export prices from the market price.
    """

    file: str = ""
    time: str = ""
    date: str = ""
    end: str = ""
    time_zone: str = ""
    columns: Mapping[str, Sequence[str]] = field(default_factory=dict)
    value: str = ""
    price: str = ""
    unit: str = ""
    where: Mapping[str, Sequence[str]] = field(default_factory=dict)
    ignore: Sequence[str] = ()
    cumulative: bool | None = None
    missing: str = ""
    buy: PriceFormula | None = None
    sell: PriceFormula | None = None


SOURCE_KEYS: Final = tuple(entry.name for entry in fields(SourceOptions))


def section_name(file: str) -> str:
    """Return the name of a table's section: ``load`` for ``load_p_mw.csv``."""
    return stem_and_unit(file.partition(".")[0])[0].removesuffix("_p")


def section_header(file: str) -> str:
    """Return the header of a table's section as it is written in ``scenario.toml``."""
    return "[tariff]" if file == TARIFF_FILE else f"[[{section_name(file)}]]"


def read_sources(
    settings: Mapping[str, Any], tables: Sequence[str], diagnostics: Diagnostics
) -> dict[str, list[SourceOptions]]:
    """Return the sources that the settings describe for each time series table."""
    file_by_section = {section_name(file): file for file in tables}
    sources: dict[str, list[SourceOptions]] = {}
    for name, entries in settings.get(SECTIONS, {}).items():
        where = f"{FILE} section {name}"
        if name not in file_by_section:
            diagnostics.add_error(
                where,
                "is unknown",
                suggest_name(name, file_by_section) or f"known: {', '.join(file_by_section)}",
            )
        elif file_by_section[name] == TARIFF_FILE and len(entries) > 1:
            diagnostics.add_error(where, "is listed more than once", "keep one of them")
        else:
            file = file_by_section[name]
            sources[file] = [
                _read_source(where, file, raw, settings, diagnostics) for raw in entries
            ]
    return sources


def _read_source(
    section: str,
    file: str,
    raw: Mapping[str, Any],
    settings: Mapping[str, Any],
    diagnostics: Diagnostics,
) -> SourceOptions:
    excluded = ("columns", "value", "cumulative") if file == TARIFF_FILE else _TARIFF_KEYS
    keys = [key for key in SOURCE_KEYS if key not in excluded]
    values: dict[str, Any] = {}
    for key, value in raw.items():
        where = f"{section}, key {key}"
        if key not in keys:
            advice = f"known keys: {', '.join(keys)}; general settings go above the first section"
            diagnostics.add_error(where, "is unknown", suggest_name(key, keys) or advice)
        elif key in ("buy", "sell"):
            values[key] = read_formula(where, value, settings, diagnostics)
        else:
            try:
                values[key] = _convert(key, value)
            except ValueError as expected:
                diagnostics.add_error(where, f"is {str(value)[:40]!r}, expected {expected}")
    return SourceOptions(**values)


def _convert(key: str, value: Any) -> Any:
    """Return the value of a field of :class:`SourceOptions`.

    Raises
    ------
    ValueError
        The value is invalid. The message says what is expected.
    """
    if key in ("columns", "where"):
        if not isinstance(value, dict):
            raise ValueError('a table such as { name = "text" }')
        return {normalise_text(name): _texts(entry) for name, entry in value.items()}
    if key == "ignore":
        return _texts(value)
    if key == "cumulative":
        if not isinstance(value, bool):
            raise ValueError("true or false")
        return value
    if not isinstance(value, str):
        raise ValueError("a string in quotes")
    if key == "missing" and value not in MISSING_RULES:
        raise ValueError(f"one of {', '.join(MISSING_RULES)}")
    if key == "unit" and unit_of(value) is None:
        raise ValueError('a unit such as "kWh", "W" or "EUR/MWh"')
    if key == "time_zone" and parse_zone(value) is None:
        raise ValueError('a time zone such as "UTC", "UTC+1" or "Europe/Berlin"')
    return value if key == "file" else normalise_text(value)


def _texts(value: Any) -> tuple[str, ...]:
    entries = value if isinstance(value, list) else [value]
    if not entries or not all(isinstance(entry, str | int) for entry in entries):
        raise ValueError("a string or a list of strings")
    return tuple(normalise_text(str(entry)) for entry in entries)
