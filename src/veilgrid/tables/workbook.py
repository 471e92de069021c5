"""The cells of the sheets of a workbook."""

import html
import io
import re
import zipfile
import zlib
from collections.abc import Iterator
from decimal import Decimal
from typing import Any, Final

from veilgrid.tables.cells import Line, PlainCells, Sheet
from veilgrid.tables.diagnostics import Notes
from veilgrid.tables.encoding import SAVE_AS_TEXT

_CELL: Final = re.compile(rb'<c r="([A-Z]+)(\d+)"([^>]*)>(.*?)</c>', re.DOTALL)
_NOT_COMPUTED: Final = re.compile(rb"<f.*(<v\s*/>|<v></v>|</f>|<f[^>]*/>)$", re.DOTALL)


def is_workbook(data: bytes) -> bool:
    """Whether these may be the bytes of a workbook: it is a zip archive."""
    return data.startswith(b"PK\x03\x04")


def sheets_of(file: str, data: bytes, notes: Notes) -> list[Sheet]:
    """Read the sheets of a workbook that are not hidden and have anything in them."""
    from python_calamine import CalamineError, CalamineWorkbook, SheetVisibleEnum

    try:
        book = CalamineWorkbook.from_filelike(io.BytesIO(data))
        odd = _odd_cells(data)
        sheets = []
        for one in book.sheets_metadata:
            if one.visible == SheetVisibleEnum.Visible and "WorkSheet" in str(one.typ):
                sheet = book.get_sheet_by_name(one.name)
                left = sheet.start[1] if sheet.start else 0
                rows = _rows(sheet.iter_rows(), left, odd.get(one.name, {}))
                sheets.append(Sheet(one.name, "", rows))
    except (CalamineError, zipfile.BadZipFile, KeyError, zlib.error, RuntimeError, ValueError):
        notes.fault(file, "is a zip archive, but no workbook that can be read", SAVE_AS_TEXT)
        return []
    if not any(sheet.rows for sheet in sheets):
        notes.fault(file, "is empty")
    return [sheet for sheet in sheets if sheet.rows]


def _rows(
    rows: Iterator[list[Any]], left: int, odd: dict[int, list[tuple[int, str]]]
) -> list[Line]:
    known = PlainCells()
    found = []
    for line, cells in enumerate(rows, 1):
        texts = [known[_written(cell)] for cell in cells]
        for column, text in odd.get(line, ()):
            texts[column - left] = text
        if any(texts):
            found.append((line, texts))
    return found


def _written(cell: Any) -> str:
    """Write a cell's value so that reading it leaves no choice."""
    if isinstance(cell, str):
        return cell
    if isinstance(cell, float):
        return _certain(repr(cell).removesuffix(".0"))
    if hasattr(cell, "isoformat"):
        text = cell.isoformat()
        return f"{text}T00:00" if re.fullmatch(r"\d+-\d\d-\d\d", text) else text
    return str(cell).lower()


def _certain(number: str) -> str:
    """Write a number with three decimals with four, as three could be thousands in a text."""
    return f"{number}0" if re.fullmatch(r"-?\d+\.\d{3}", number) else number


def _odd_cells(data: bytes) -> dict[str, dict[int, list[tuple[int, str]]]]:
    """Find cells of which the library does not say all, by sheet and row: column and text.

    It leaves cells empty that show an error or a formula never computed, and gives 0.02 for what
    people see as 2 %.
    """
    found: dict[str, dict[int, list[tuple[int, str]]]] = {}
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        names = archive.namelist()
        if "xl/workbook.xml" not in names:
            return found
        links = archive.read("xl/_rels/workbook.xml.rels").decode()
        targets = {}
        for link in re.findall(r"<Relationship [^>]*>", links):
            path = _attribute(link, "Target").removeprefix("/xl/")
            targets[_attribute(link, "Id")] = f"xl/{path}"
        styles = archive.read("xl/styles.xml").decode() if "xl/styles.xml" in names else ""
        percent = _percent_styles(styles)
        for sheet in re.findall(r"<sheet [^>]*>", archive.read("xl/workbook.xml").decode()):
            path = targets.get(_attribute(sheet, "r:id"), "")
            text = archive.read(path) if path in names else b""
            if percent or b' t="e"' in text or b"<f" in text:
                rows = found.setdefault(html.unescape(_attribute(sheet, "name")), {})
                for letters, line, attributes, inner in _CELL.findall(text):
                    shown = _shown(attributes.decode(), inner, percent)
                    if shown:
                        rows.setdefault(int(line), []).append((_position(letters), shown))
    return found


def _percent_styles(styles: str) -> set[str]:
    """Return the numbers of cell styles that show per cent."""
    own = re.findall(r"<numFmt [^>]*>", styles)
    formats = {_attribute(one, "numFmtId") for one in own if "%" in _attribute(one, "formatCode")}
    formats |= {"9", "10"}
    cells = re.search(r"<cellXfs.*?</cellXfs>", styles, re.DOTALL)
    kinds = re.findall(r"<xf [^>]*>", cells[0]) if cells else []
    return {str(at) for at, one in enumerate(kinds) if _attribute(one, "numFmtId") in formats}


def _shown(attributes: str, inner: bytes, percent: set[str]) -> str:
    """Return what a cell shows where the library does not; empty if it does."""
    kind = _attribute(attributes, "t")
    value = re.search(rb"<v>([^<]+)</v>", inner)
    if kind == "e":
        return value[1].decode() if value else "an error"
    if kind in ("", "n") and value and _attribute(attributes, "s") in percent:
        return f"{_certain(f'{Decimal(value[1].decode()) * 100:f}')} %"
    return "a formula without its result" if not kind and _NOT_COMPUTED.search(inner) else ""


def _attribute(tag: str, name: str) -> str:
    found = re.search(rf' {name}="([^"]*)"', tag)
    return found[1] if found else ""


def _position(letters: bytes) -> int:
    """Return the number of a column, A being 0."""
    number = 0
    for letter in letters:
        number = 26 * number + letter - 64
    return number - 1
