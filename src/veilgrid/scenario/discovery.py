"""Match the files of a folder to the tables of the format, in any file type and unit.

``load_p_mw.csv`` may as well be ``load_p_kw.csv``, ``load_p.xlsx`` or the sheet ``load_p_kw`` of
one workbook ``scenario.xlsx``: the name says what it holds and, if it ends with one, in which unit.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from veilgrid.scenario.settings import toml_line
from veilgrid.tables.cells import Sheet
from veilgrid.tables.diagnostics import Notes, meant
from veilgrid.tables.encoding import folded
from veilgrid.tables.reader import csv_text, number
from veilgrid.tables.units import stem_and_unit
from veilgrid.tables.workbook import is_workbook, sheets_of

_ENDINGS: Final = re.compile(r"(\.(csv|tsv|txt|xlsx|xlsm|ods|gz|toml|json))+", re.IGNORECASE)
_TABLE_SUFFIXES: Final = (
    ".csv",
    ".tsv",
    ".xlsx",
    ".xlsm",
    ".xls",
    ".ods",
    ".gz",
    ".json",
    ".parquet",
)


@dataclass(frozen=True, slots=True)
class File:
    """A file of a folder, or a sheet of a workbook.

    Attributes
    ----------
    name
        As people see it.
    unit
        In which its name says that its figures are; empty if it does not.
    """

    name: str
    data: bytes = field(repr=False)
    unit: str = ""


def concerns(name: str, known: Sequence[str]) -> bool:
    """Return whether a file name is one of the ``known`` tables or a misspelling of one."""
    return _meaning_of_file(name, known) is not None or bool(_misspelt(name, known))


def may_be_input(name: str) -> bool:
    """Return whether a file can hold a table or settings. Hidden files and lock files cannot."""
    suffixes = (*_TABLE_SUFFIXES, ".txt", ".toml")
    return name.casefold().endswith(suffixes) and not name.startswith((".", "~"))


def unused_files(files: Iterable[str], known: Sequence[str]) -> list[str]:
    """Return the files that look like tables but are none of the ``known`` ones."""
    tables = [
        name for name in files if may_be_input(name) and name.casefold().endswith(_TABLE_SUFFIXES)
    ]
    return [name for name in tables if not concerns(name, known)]


def _misspelt(name: str, known: Sequence[str]) -> str:
    is_table = _ENDINGS.search(name) and not name.casefold().endswith(".json")
    # So short a name resembles too many others, such as log.csv and costs.csv.
    return meant(name, [file for file in known if file != "cop.csv"]) if is_table else ""


def _meaning_of_file(name: str, known: Sequence[str]) -> tuple[str, str] | None:
    """Return which of the ``known`` files a name stands for, and the unit that it says."""
    ending = _ENDINGS.search(name)
    if ending is None or ending.end() < len(name) or not ending.start():
        return None
    meaning = _meaning(name[: ending.start()], known)
    is_json = name.casefold().endswith(".json")
    return None if meaning and is_json and meaning[0].endswith(".toml") else meaning


def _meaning(title: str, known: Sequence[str]) -> tuple[str, str] | None:
    stem, unit = stem_and_unit(title)
    for file in known:
        own = file.partition(".")[0]
        if folded(own) == folded(title) or folded(stem_and_unit(own)[0]) == folded(stem):
            return file, "" if unit is None else re.split(r"[\s_]", title)[-1]
    return None


def found_files(files: Mapping[str, bytes], known: Sequence[str], notes: Notes) -> dict[str, File]:
    """Return the files by the name that the format has for them."""
    found: dict[str, File] = {}
    for name in sorted(files, key=lambda name: name not in known):
        for file, one in _contents(name, files[name], known, notes):
            if file not in found:
                found[file] = one
            elif found[file].name == file:
                notes.remark(one.name, f"is not read: {file} is")
            else:
                problem = f"holds the same as {found[file].name}"
                notes.fault(one.name, problem, "keep one of the two")
    return found


def _contents(
    name: str, data: bytes, known: Sequence[str], notes: Notes
) -> Iterator[tuple[str, File]]:
    """Yield the tables in a file: the file itself, or the sheets of a scenario workbook."""
    own = _meaning_of_file(name, known)
    is_book = is_workbook(data) and (own is None or own[0].endswith(".toml"))
    if not is_book:
        if own is not None:
            yield own[0], File(name, data, own[1])
        elif _misspelt(name, known):
            notes.fault(name, "is no file of the format", _misspelt(name, known))
        return
    for sheet in sheets_of(name, data, notes):
        own = _meaning(sheet.name, known)
        if own is None:
            notes.remark(f"{name} sheet {sheet.name}", "is not read: it is no table of the format")
        else:
            is_settings = own[0].endswith(".toml")
            text = _settings_of(sheet) if is_settings else _table_of(sheet)
            yield own[0], File(f"{name} sheet {sheet.name}", text.encode(), own[1])


def _table_of(sheet: Sheet) -> str:
    """Write a sheet as text in which every row has the number that it has in the workbook."""
    rows = dict(sheet.rows)
    first, *others = (rows.get(line, []) for line in range(1, max(rows) + 1))
    return csv_text(first, others)


def _settings_of(sheet: Sheet) -> str:
    """Write two columns, key and value, as the lines of a settings file."""
    lines = []
    for _, (key, value, *_) in ((line, [*cells, ""]) for line, cells in sheet.rows):
        if key and value and key.casefold() != "key":
            lines.append(toml_line(key, value) if number(value)[1] else f"{key} = {value}")
    return "\n".join(lines)
