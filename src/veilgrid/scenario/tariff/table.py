"""The cells of a tariff file under their own headers, and checks that every use of it shares."""

import re
from dataclasses import replace
from math import isfinite
from statistics import median_low
from typing import Final

import numpy as np

from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.downloads.time_columns import TIME_ALIASES, is_time, split_words
from veilgrid.scenario.tariff.calendar import parse_months, parse_weekdays
from veilgrid.tables.cells import Sheet
from veilgrid.tables.reader import (
    TOTALS_LABEL,
    Diagnostics,
    HeaderMatcher,
    Table,
    TableSchema,
    parse_quantity,
    parse_table,
    quote_text,
    read_sheet,
)

PRICE_ALIASES: Final = {
    "buy": (
        *("price", "buy price", "import", "import price", "purchase price", "energy price"),
        *("day-ahead price", "spot price", "bezug", "bezugspreis", "arbeitspreis", "strompreis"),
    ),
    "sell": (
        *("sell price", "export", "export price", "feed-in", "feed-in price", "feed-in tariff"),
        *("einspeisung", "einspeisepreis", "einspeisevergütung"),
    ),
}
"""Common names of the columns of the grid's prices."""
CALENDAR_ALIASES: Final = {
    "days": ("weekday", "weekdays", "day of week", "tage", "wochentag", "wochentage"),
    "months": ("month", "season", "seasons", "monat", "monate", "saison", "jahreszeit"),
}
"""Common names of the columns that restrict a row to some weekdays or months."""
_MARKET: Final = re.compile(r"market|markt|spot|day ?ahead|epex|börse|wholesale")
_NET_METERING: Final = re.compile(r"net ?meter|salder|surplus|excess|überschuss")


def read_tariff_table(file: InputFile, diagnostics: Diagnostics) -> Table | None:
    """Return the table with its own headers and unconverted cells, unless it has no header."""
    texts = (*TIME_ALIASES, *CALENDAR_ALIASES)
    aliases = TIME_ALIASES | CALENDAR_ALIASES | PRICE_ALIASES
    matcher = HeaderMatcher(
        TableSchema(required=(), optional=tuple(aliases), aliases=aliases, text_columns=texts)
    )
    sheet = read_sheet(file.name, file.data, matcher, diagnostics)
    if sheet is None:
        return None
    sheet = without_notes(file.name, sheet, diagnostics)
    header_index = matcher.find_header_row(sheet.rows)[0]
    plain = HeaderMatcher(TableSchema(required=()))
    return parse_table(file.name, sheet, plain, diagnostics, header_index=header_index)


def without_notes(file: str, sheet: Sheet, diagnostics: Diagnostics) -> Sheet:
    """Leave out the lines of text and the rows of totals among and below the rows of prices."""
    if not sheet.rows:
        return sheet
    filled = [[cell for cell in cells if cell] for _, cells in sheet.rows]
    width = median_low(map(len, filled))
    kept, is_in_data = [], False
    headers = []
    for (line, cells), texts in zip(sheet.rows, filled, strict=True):
        if not is_in_data:
            is_in_data = len(texts) >= width and any(map(_is_number, texts))
            headers.append(texts)
        elif texts and _is_note(texts) and texts not in headers and not texts[0].startswith("#"):
            problem = f"has no price for a time and is skipped: {quote_text(texts[0])}"
            diagnostics.add_warning(f"{file} row {line}", problem)
            continue
        kept.append((line, cells))
    return replace(sheet, rows=kept)


def _is_number(text: str) -> bool:
    return isfinite(parse_quantity(text)[0])


def _is_note(texts: list[str]) -> bool:
    if TOTALS_LABEL.fullmatch(texts[0]):
        return True
    return not any(
        _is_number(text) or is_time(text) or parse_weekdays(text) or parse_months(text)
        for text in reversed(texts)
    )


def reject_net_metering(table: Table, column: str, diagnostics: Diagnostics) -> None:
    """Reject a column that is not read if it prices the surplus that remains after netting."""
    if _NET_METERING.search(split_words(column)):
        diagnostics.add_error(
            table.cell_location(table.header_line, column),
            "describes net metering, in which feed-in offsets the draw of other intervals, and "
            "that is not supported",
            "remove the column and bill only shared energy with --shared-only, because the "
            "supplier nets the rest; if it is the price of all feed-in, name it sell",
        )


def is_market_price(header: str) -> bool:
    """Return whether a header names a wholesale price, which no supplier bills as it is."""
    return bool(_MARKET.search(split_words(header)))


def has_inverted_sell(buy: Floats, sell: Floats) -> bool:
    """Return whether feed-in seems to be priced as a cost, so that a negative price is a credit."""
    if np.mean((sell < 0.0) & (buy > 0.0)) <= 0.5:
        return False
    # On a market, both prices rise and fall together.
    return not (np.ptp(buy) and np.ptp(sell)) or bool(np.corrcoef(buy, sell)[0, 1] < 0.0)
