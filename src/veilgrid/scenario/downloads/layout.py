"""Find the series of members, devices or prices in a file, in wide or in long form.

In wide form each series has a column; in long form a column names the series of each row. A member
is a customer of the energy community, and a register is one counter of its meter.
``raw_table.source`` holds the user's settings for the file, from ``scenario.toml``.

The result is a list of parts. Each is a set of rows with one time axis, which keep their row
numbers in the file.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise

from veilgrid.scenario.downloads import headers
from veilgrid.scenario.downloads.raw_table import RawTable
from veilgrid.scenario.downloads.sources import TARIFF_FILE
from veilgrid.scenario.downloads.time_columns import split_words
from veilgrid.scenario.meters.labels import names_quantity, parse_label
from veilgrid.scenario.meters.layouts import GENERIC
from veilgrid.tables.cells import NumberedRow
from veilgrid.tables.diagnostics import format_names, quote_text, suggest_name
from veilgrid.tables.reader import TOTALS_LABEL, parse_quantity
from veilgrid.tables.units import stem_and_unit

LOAD_FILE = "load_p_mw.csv"
FORECAST_FILE = "available_mw.csv"
_DESCRIPTIVE_COLUMNS_MAX = 20


@dataclass(frozen=True, slots=True)
class Term:
    """A column of a file that is added to the series of ``name``, or subtracted from it.

    Attributes
    ----------
    name
        The member, device or price to which the series belongs.
    position
        The index of the column in the file.
    sign
        1 to add the column, -1 to subtract it.
    unit
        The unit of its values; empty if neither the file nor the settings state one.
    """

    name: str
    position: int
    sign: float = 1.0
    unit: str = ""


@dataclass(frozen=True, slots=True)
class TablePart:
    """Rows that share one time axis.

    Attributes
    ----------
    terms
        The columns to read. If empty, the header itself names the members, devices or prices.
    is_cumulative
        True if the values are meter readings that count up.
    has_end_times
        True if the time of a row marks the end of its period.
    """

    rows: Sequence[NumberedRow] = field(repr=False)
    terms: Sequence[Term] = ()
    is_cumulative: bool = False
    has_end_times: bool = False


def find_parts(raw_table: RawTable, needed: Sequence[str]) -> list[TablePart]:
    """Return the parts of a file; ``needed`` are the members or devices that must have a series."""
    rows = _selected_rows(raw_table)
    if raw_table.table == TARIFF_FILE:
        return (
            _price_parts(raw_table, rows)
            if "buy" in raw_table.matcher.schema.required
            else [TablePart(rows)]
        )
    if raw_table.source.columns:
        return _mapped_parts(raw_table, rows)
    if not raw_table.series_columns and rows:
        groups = _rows_by_name(raw_table, rows, needed)
        if groups:
            return [
                part for name in groups for part in _series_parts(raw_table, name, groups[name])
            ]
        if (
            len(needed) == 1
            and raw_table.numeric_columns(rows)
            and raw_table.time_columns.positions
        ):
            return _series_parts(raw_table, needed[0], rows)
    return [
        TablePart(
            _with_zeros(raw_table, rows, set(raw_table.series_columns)),
            is_cumulative=bool(raw_table.source.cumulative),
        )
    ]


def member_names(raw_table: RawTable) -> list[str] | None:
    """Return the members that a load table names, or ``None`` if it is the export of one meter."""
    rows = _selected_rows(raw_table)
    labels = raw_table.numeric_columns(rows)
    for position in _distinguishing_columns(raw_table, rows):
        if headers.IDENTIFIER.search(split_words(raw_table.header[position])):
            return list(dict.fromkeys(filter(None, raw_table.cells(rows, position))))
    data_labels = [label for label in labels.values() if not headers.is_auxiliary(label)]
    stems = [stem_and_unit(label)[0] for label in data_labels if not TOTALS_LABEL.fullmatch(label)]
    parsed = [parse_label(label, GENERIC) for label in data_labels]
    has_quantity = any(label.is_pure or names_quantity(label.text) for label in parsed)
    selected = [parse_label(labels[position], GENERIC) for position in headers.load_columns(labels)]
    is_one_load = len(selected) == 1 or all(label.part for label in selected)
    is_export = any(label.role == "export" for label in parsed)
    has_names = any(
        label.name and not (label.role or names_quantity(label.text)) for label in parsed
    )
    if selected and has_quantity and (is_export or (is_one_load and not has_names)):
        return None
    return list(dict.fromkeys(stems))


def _selected_rows(raw_table: RawTable) -> list[NumberedRow]:
    """Apply the setting ``where``, and keep the first auction of a file that has several."""
    rows = raw_table.body
    for label, values in raw_table.source.where.items():
        position = raw_table.require_column(label, "where")
        if position is None:
            continue
        raw_table.ignored.add(position)
        cells = raw_table.cells(rows, position)
        rows = [row for row, cell in zip(rows, cells, strict=True) if cell in values]
        if not rows:
            present = format_names(dict.fromkeys(cells))
            problem = f"has no row with {quote_text(values[0])}, only {present}"
            raw_table.diagnostics.add_error(
                raw_table.column_location(position), problem, raw_table.advice("correct where")
            )
    for position, label in enumerate(raw_table.header):
        if raw_table.table == TARIFF_FILE and headers.AUCTION.search(split_words(label)):
            rows = _first_auction(raw_table, rows, position)
            raw_table.ignored.add(position)
    return (
        _without_other_commodities(raw_table, rows)
        if raw_table.table == LOAD_FILE and not raw_table.series_columns
        else rows
    )


def _without_other_commodities(raw_table: RawTable, rows: list[NumberedRow]) -> list[NumberedRow]:
    for position in raw_table.other_columns()[:_DESCRIPTIVE_COLUMNS_MAX]:
        cells = raw_table.cells(rows, position)
        others = {cell for cell in set(cells) if cell.casefold() in headers.OTHER_COMMODITIES}
        if others:
            raw_table.diagnostics.add_warning(
                raw_table.column_location(position),
                f"has rows of {format_names(sorted(others))}, not read",
            )
            rows = [row for row, cell in zip(rows, cells, strict=True) if cell not in others]
    return rows


def _first_auction(
    raw_table: RawTable, rows: list[NumberedRow], position: int
) -> list[NumberedRow]:
    """Keep, for each time, the rows of the auction whose label sorts first."""
    pairs = list(zip(raw_table.time_labels(rows), raw_table.cells(rows, position), strict=True))
    first: dict[tuple[str, ...], str] = {}
    for time, auction in pairs:
        first[time] = min(auction, first.get(time, auction))
    others = [(time, auction) for time, auction in pairs if auction != first[time]]
    if others:
        problem = f"lists several auctions; the first, {quote_text(first[others[0][0]])}, is used"
        setting = f'where = {{ "{raw_table.header[position]}" = "{others[0][1]}" }}'
        raw_table.diagnostics.add_warning(
            raw_table.column_location(position),
            problem,
            raw_table.advice(f"for another, write {setting}"),
        )
    return [row for row, (time, auction) in zip(rows, pairs, strict=True) if auction == first[time]]


def _price_parts(raw_table: RawTable, rows: list[NumberedRow]) -> list[TablePart]:
    """Return the part of a tariff file; a single market price is read as the column ``buy``."""
    if not _has_one_series(raw_table, rows):
        return []
    labels = raw_table.numeric_columns(rows)
    if raw_table.source.price:
        position = raw_table.require_column(raw_table.source.price, "price")
        return (
            []
            if position is None
            else [TablePart(rows, [_build_term(raw_table, rows, "buy", position)])]
        )
    is_retail = any(
        re.search("buy|import|purchase|bezug", split_words(raw_table.header[position]))
        for position in raw_table.series_columns
    )
    if "sell" in raw_table.series_columns.values() or is_retail or not labels:
        return [TablePart(rows)]
    selected_positions = headers.price_columns(labels, raw_table.matcher.schema.currency)
    if not selected_positions:
        problem = f"has several columns that may be the price: {format_names(labels.values())}"
        setting = f'write price = "{next(iter(labels.values()))}"'
        raw_table.diagnostics.add_error(
            f"{raw_table.file} row {raw_table.header_line}", problem, raw_table.advice(setting)
        )
        return []
    _report_unused(raw_table, labels, selected_positions)
    return [TablePart(rows, [_build_term(raw_table, rows, "buy", selected_positions[0])])]


def _mapped_parts(raw_table: RawTable, rows: list[NumberedRow]) -> list[TablePart]:
    """Return the parts that the setting ``columns`` describes."""
    parts, terms = [], []
    known_names = raw_table.matcher.schema.entity_columns
    for name, entries in raw_table.source.columns.items():
        if name not in known_names:
            problem = f"has columns for {name}, but no bus or device of that name uses this table"
            raw_table.diagnostics.add_error(
                raw_table.file,
                problem,
                suggest_name(name, known_names) or raw_table.advice("correct columns"),
            )
            continue
        for entry in entries:
            is_negative = (
                entry.startswith("-") and raw_table.find_column(entry, is_exact=True) is None
            )
            label, sign = (entry[1:].strip(), -1.0) if is_negative else (entry, 1.0)
            selected_rows = (
                [row for row in rows if label in row[1]]
                if raw_table.find_column(label) is None
                else []
            )
            if selected_rows:
                parts += _series_parts(raw_table, name, selected_rows, sign, is_identified=True)
            elif (position := raw_table.require_column(label, "columns")) is not None:
                terms.append(_build_term(raw_table, rows, name, position, sign))
    if terms:
        _report_unused(
            raw_table, raw_table.numeric_columns(rows), [term.position for term in terms]
        )
        for selected_rows in _split_by_meter_register(raw_table, rows):
            parts.append(_build_part(raw_table, selected_rows, terms))
    elif parts and (unread := len(rows) - sum(len(part.rows) for part in parts)) > 0:
        raw_table.diagnostics.add_warning(
            raw_table.file, f"has {unread} rows that no entry of columns selects"
        )
    return parts


def _rows_by_name(
    raw_table: RawTable, rows: list[NumberedRow], needed: Sequence[str]
) -> dict[str, list[NumberedRow]]:
    """Group the rows of a table in long form; empty if no column names members or devices."""
    for position in raw_table.other_columns():
        cells = raw_table.cells(rows, position)
        matches_by_cell = {cell: raw_table.matcher.match_cell(cell) for cell in set(cells) if cell}
        names = {
            cell: matches[0].column
            for cell, matches in matches_by_cell.items()
            if len(matches) == 1 and matches[0].column in raw_table.matcher.schema.entity_column_set
        }
        is_key = not raw_table.is_numeric(rows, position) or headers.IDENTIFIER.search(
            split_words(raw_table.header[position])
        )
        if not is_key or not {*names.values()} & {*(needed or names.values())}:
            continue
        if unknown := sorted(matches_by_cell.keys() - names.keys()):
            problem = f"names {format_names(unknown)}, which the scenario does not have"
            raw_table.diagnostics.add_warning(
                raw_table.column_location(position), f"{problem}; these rows are not read"
            )
        groups: dict[str, list[NumberedRow]] = {}
        for row, cell in zip(rows, cells, strict=True):
            if cell in names:
                groups.setdefault(names[cell], []).append(row)
        raw_table.key_columns.add(position)
        return groups
    return {}


def _series_parts(
    raw_table: RawTable,
    name: str,
    rows: list[NumberedRow],
    sign: float = 1.0,
    *,
    is_identified: bool = False,
) -> list[TablePart]:
    """Return the parts whose sum is the series of one member or device.

    ``is_identified`` is true if the setting ``columns`` has already selected these rows.
    """
    labels = raw_table.numeric_columns(rows)
    if raw_table.source.value:
        position = raw_table.require_column(raw_table.source.value, "value")
        selected_positions = [] if position is None else [position]
    else:
        choose = {LOAD_FILE: headers.load_columns, FORECAST_FILE: headers.forecast_columns}.get(
            raw_table.table
        )
        selected_positions = choose(labels) if choose else list(labels) if len(labels) == 1 else []
        if not selected_positions:
            first = next(iter(labels.values()), "...")
            is_long = is_identified or raw_table.key_columns
            setting = f'value = "{first}"' if is_long else f'columns = {{ "{name}" = "{first}" }}'
            problem = f"does not say which column holds the values: {format_names(labels.values())}"
            raw_table.diagnostics.add_error(
                f"{raw_table.file} row {raw_table.header_line}",
                problem,
                raw_table.advice(f"write {setting}"),
            )
        elif not raw_table.key_columns and not is_identified:
            columns = " + ".join(labels[position] for position in selected_positions)
            raw_table.diagnostics.add_warning(
                f"{raw_table.file} row {raw_table.header_line}, column {columns}",
                f"is read as {name}",
            )
    if not selected_positions:
        return []
    _report_unused(raw_table, labels, selected_positions)
    return [
        _build_part(
            raw_table,
            register_rows,
            [
                _build_term(raw_table, register_rows, name, position, sign)
                for position in selected_positions
            ],
        )
        for register_rows in _split_by_meter_register(raw_table, rows, is_identified=is_identified)
    ]


def _split_by_meter_register(
    raw_table: RawTable, rows: list[NumberedRow], *, is_identified: bool = False
) -> list[list[NumberedRow]]:
    """Keep the rows of a meter's import registers, in one list per register if times repeat.

    The result is empty, and an error is reported, if a list still holds several series.
    """
    groups = [rows]
    for position in (
        _distinguishing_columns(raw_table, rows) if raw_table.table == LOAD_FILE else ()
    ):
        cells = raw_table.cells(rows, position)
        labels = dict(enumerate(dict.fromkeys(cells)))
        import_labels = [labels[index] for index in headers.load_columns(labels)]
        if not import_labels or (is_identified and len(import_labels) == len(labels)):
            continue
        if others := [label for label in labels.values() if label not in import_labels]:
            imported = format_names(import_labels)
            problem = f"also has {format_names(others)}; only {imported} is read as load"
            raw_table.diagnostics.add_warning(raw_table.column_location(position), problem)
        pairs = list(zip(rows, cells, strict=True))
        groups = [[row for row, cell in pairs if cell in import_labels]]
        if _repeats_times(raw_table, groups[0]):
            groups = [[row for row, cell in pairs if cell == label] for label in import_labels]
        break
    return groups if all(_has_one_series(raw_table, group) for group in groups) else []


def _repeats_times(raw_table: RawTable, rows: Sequence[NumberedRow]) -> bool:
    """Return whether times repeat throughout, rather than in a single hour or by mistake."""
    if not raw_table.time_columns.positions or len(rows) < 4:
        return False
    counts = Counter(raw_table.time_labels(rows))
    return sum(count for count in counts.values() if count > 1) > 0.5 * len(rows)


def _distinguishing_columns(raw_table: RawTable, rows: Sequence[NumberedRow]) -> list[int]:
    """Return the text columns that tell rows with the same time apart."""
    if not _repeats_times(raw_table, rows):
        return []
    times = raw_table.time_labels(rows)
    return [
        position
        for position in raw_table.other_columns()
        if not raw_table.is_numeric(rows, position)
        or headers.IDENTIFIER.search(split_words(raw_table.header[position]))
        if len(set(zip(times, raw_table.cells(rows, position), strict=True)))
        > 1.2 * len(set(times))
    ]


def _has_one_series(raw_table: RawTable, rows: Sequence[NumberedRow]) -> bool:
    """Return whether the rows form one series, and report an error if they form several."""
    for position in _distinguishing_columns(raw_table, rows)[:1]:
        values = list(dict.fromkeys(raw_table.cells(rows, position)))
        setting = f'write where = {{ "{raw_table.header[position]}" = "{values[0]}" }}'
        problem = f"separates several series: {format_names(values)}"
        raw_table.diagnostics.add_error(
            raw_table.column_location(position), problem, raw_table.advice(setting)
        )
        return False
    return True


def _build_term(
    raw_table: RawTable, rows: Sequence[NumberedRow], name: str, position: int, sign: float = 1.0
) -> Term:
    """Take the unit of a column from the settings, its header or a column of units."""
    unit = raw_table.source.unit or headers.unit_in(raw_table.full_label(position))
    for other, label in enumerate(raw_table.header):
        if not unit and headers.UNIT_COLUMN.fullmatch(split_words(label)):
            units = [cell for cell in dict.fromkeys(raw_table.cells(rows, other)) if cell]
            unit = headers.unit_in(f"({units[0]})") if units else ""
            if len(units) > 1 or (units and not unit):
                problem = f"is {format_names(units)}; one unit of power, energy or price is needed"
                raw_table.diagnostics.add_error(
                    raw_table.column_location(other), problem, raw_table.advice("set where or unit")
                )
    codes, currency = (
        headers.currencies_in(raw_table.header[position]),
        raw_table.matcher.schema.currency.upper(),
    )
    if raw_table.table == TARIFF_FILE and currency and codes and currency not in codes:
        problem = f"is in {codes[0]}, but the currency of the scenario is {currency}"
        raw_table.diagnostics.add_error(
            raw_table.column_location(position),
            problem,
            "correct currency, or download the other prices",
        )
    return Term(name, position, sign, unit)


def _build_part(raw_table: RawTable, rows: list[NumberedRow], terms: Sequence[Term]) -> TablePart:
    part = TablePart(
        _with_zeros(raw_table, rows, {term.position for term in terms}),
        terms,
        bool(raw_table.source.cumulative),
    )
    if raw_table.source.cumulative is None and _are_cumulative(raw_table, rows, terms):
        problem = "never decreases, so it is read as a meter register and differences are used"
        advice = raw_table.advice("otherwise write cumulative = false")
        raw_table.diagnostics.add_warning(
            raw_table.column_location(terms[0].position), problem, advice
        )
        return replace(part, is_cumulative=True)
    return replace(part, has_end_times=raw_table.header[terms[0].position] == headers.PERIOD_ENERGY)


def _with_zeros(
    raw_table: RawTable, rows: list[NumberedRow], positions: set[int]
) -> list[NumberedRow]:
    """Fill in 0 for an empty value if the settings or the status of its row say so."""
    filled, count = [], 0
    for line, cells in rows:
        empty = (
            {position for position in positions if position < len(cells) and not cells[position]}
            if "" in cells
            else ()
        )
        is_marked = bool(empty) and any(map(headers.NO_CONSUMPTION.fullmatch, cells))
        is_zero = is_marked or (bool(empty) and raw_table.source.missing == "zero")
        count += is_zero
        zeroed = (
            ["0" if position in empty else cell for position, cell in enumerate(cells)]
            if is_zero
            else cells
        )
        filled.append((line, zeroed))
    if count:
        raw_table.diagnostics.add_warning(
            raw_table.file, f"has {count} rows with an empty value for no consumption, read as 0"
        )
    return filled


def _are_cumulative(
    raw_table: RawTable, rows: Sequence[NumberedRow], terms: Sequence[Term]
) -> bool:
    """Return whether energy columns only count up, in the order of the file or against it."""
    is_cumulative = False
    for term in terms:
        cells = raw_table.cells(rows[:2000], term.position)
        values = [
            value for cell in cells if (value := parse_quantity(cell.replace(",", "."))[0]) >= 0.0
        ]
        increments = [after - before for before, after in pairwise(values) if after != before]
        if (term.unit and "h" not in term.unit.lower()) or (
            increments and min(increments) < 0 < max(increments)
        ):
            return False
        is_cumulative |= len(increments) >= 5 and max(values) > 50.0 * max(map(abs, increments))
    return is_cumulative


def _report_unused(
    raw_table: RawTable, labels: Mapping[int, str], selected_positions: Iterable[int]
) -> None:
    used = {*selected_positions, *raw_table.read_elsewhere}
    unused = [label for position, label in labels.items() if position not in used]
    unused = [label for label in unused if not headers.IDENTIFIER.search(split_words(label))]
    if unused:
        problem = f"has columns that are not read: {format_names(unused)}"
        raw_table.diagnostics.add_warning(f"{raw_table.file} row {raw_table.header_line}", problem)
