"""Read the files of one time series table and align their rows with the horizon.

A part is a set of rows with one time axis. Its terms are the columns that are added to, or
subtracted from, the series of a member or device.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo

from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.downloads.headers import unit_in
from veilgrid.scenario.downloads.layout import FORECASTS, Part
from veilgrid.scenario.downloads.raw_table import RawTable
from veilgrid.scenario.downloads.sources import TARIFF
from veilgrid.scenario.downloads.time_columns import on_clock, words_of
from veilgrid.scenario.resample import RowAlignment, Timing, align_rows
from veilgrid.tables.cells import Sheet
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import HeaderMatcher, Notes, Table, TableSchema, table_of

_UNUSED = "unused column "
"""Prefix of the names that hide columns which have already been accounted for."""


@dataclass(frozen=True, slots=True)
class Column:
    """A numeric column and its row alignment. ``alignment`` is ``None`` after an error."""

    table: Table
    alignment: RowAlignment | None
    name: str
    sign: float = 1.0


@dataclass(frozen=True, slots=True)
class PartTable:
    """A part of a file whose numbers have been parsed.

    Attributes
    ----------
    columns
        For a part with terms, each column with the member or device to whose series it belongs.
    covered
        Number of intervals from the start of the horizon for which the part has rows.
    """

    table: Table
    alignment: RowAlignment | None
    columns: Sequence[tuple[str, Column]]
    covered: int


def read_part(
    raw: RawTable, part: Part, horizon: Horizon | None, zone: tzinfo | None, *, is_price: bool
) -> PartTable | None:
    """Interpret the numbers of a part and find the rows of each interval."""
    roles = dict(raw.times.positions)
    if part.has_ends and "time" in roles:
        roles["end"] = roles.pop("time")
    series_names = raw.finder.wanted.named
    titles = {role: f"{role} of row" if role in series_names else role for role in roles}
    sheet, schema, labels = _canonical(raw, part, {roles[role]: titles[role] for role in roles})
    has_timestamps = bool(roles.keys() - {"interval"})

    def interpret(hours: float, notes: Notes) -> Table | None:
        matcher = HeaderMatcher(replace(schema, hours=hours))
        header_index = len(raw.titles)
        table = table_of(
            raw.file, sheet, matcher, notes, header_at=header_index, is_dated=has_timestamps
        )
        if table is None:
            return None
        hidden = [title for role, title in titles.items() if title != role]
        visible = [
            name for name in table.header if not name.startswith(_UNUSED) and name not in hidden
        ]
        return replace(table, header=tuple(visible), labels=labels)

    table, alignment = interpret(schema.hours, raw.notes), None
    if table is None or not _has_units(raw, part, schema):
        return None
    timing = Timing(
        columns=titles,
        values=[
            name for name in table.header if name in schema.known() and not schema.is_text(name)
        ],
        has_starts=raw.times.has_starts,
        is_price=is_price,
        is_solar=raw.table == FORECASTS,
        is_cumulative=part.is_cumulative,
        is_register_guessed=part.is_cumulative and raw.source.cumulative is None,
        missing=raw.source.missing,
        zone=horizon.zone if horizon else UTC,
        advice=raw.advice,
    )
    if horizon is not None:
        alignment = align_rows(table, on_clock(horizon, zone), timing, raw.notes)
        if (
            alignment is not None
            and alignment.minutes != horizon.interval_minutes
            and table.energies
        ):
            # The energy of a row is converted to power over the row's own length.
            table = interpret(alignment.minutes / 60.0, Notes()) or table
    columns = [
        (term.name, Column(table, alignment, title, term.sign))
        for term, title in zip(part.terms, _term_titles(part), strict=True)
    ]
    return PartTable(table, alignment, columns, timing.covered)


def _term_titles(part: Part) -> list[str]:
    return [f"series {index}" for index in range(len(part.terms))]


def _canonical(
    raw: RawTable, part: Part, times: dict[int, str]
) -> tuple[Sheet, TableSchema, dict[str, str]]:
    """Return a part with canonical headers, its schema, and the original headers of its series."""
    schema = raw.finder.wanted
    header = [times.get(position, label) for position, label in enumerate(raw.header)]
    unused = {*raw.times.redundant, *raw.ignored}
    aliases = {name: others for name, others in schema.also.items() if not schema.is_text(name)}
    optional = [name for name in schema.optional if not schema.is_text(name)]
    schema = replace(
        schema, also=aliases, optional=[*optional, *times.values()], texts=[*times.values()]
    )
    rows, labels = list(part.rows), {}
    if part.terms:
        titles = _term_titles(part)
        unit = f"{schema.currency or 'EUR'}/MWh" if raw.table == TARIFF else schema.unit
        default_unit = schema.written.get("*" if schema.unit else "buy", "")
        file_units = {
            title: term.unit or default_unit for term, title in zip(part.terms, titles, strict=True)
        }
        schema = replace(schema, required=(), also={}, names=titles, unit=unit, written=file_units)
        unused = set(range(len(header))) - times.keys()
        rows, header = _with_term_columns(part, header, titles)
        labels = {
            title: raw.header[term.position] for term, title in zip(part.terms, titles, strict=True)
        }
    else:
        rows = [raw.units, *rows] if raw.units else rows
        for position, title in times.items():
            if fold_name(title) not in fold_name(raw.header[position]) and words_of(
                raw.header[position]
            ):
                raw.notes.remark(raw.column(position), f"is read as {title}")
    for position in range(len(header)):
        if position in unused and header[position] not in labels:
            header[position] = f"{_UNUSED}{position}"
    return Sheet("", raw.separator, [*raw.titles, (raw.head, header), *rows]), schema, labels


def _has_units(raw: RawTable, part: Part, schema: TableSchema) -> bool:
    """Report powers whose unit is given neither by the file nor by its name nor by the settings."""
    if not schema.unit or "/" in schema.unit or "*" in raw.finder.wanted.written:
        return True
    labels = [term.unit for term in part.terms] or [
        unit_in(raw.full_label(position)) for position in raw.named
    ]
    if not all(labels):
        advice = raw.advice('add it to the name, as in load_p_kw.csv, or write unit = "kWh"')
        raw.notes.fault(raw.file, "states no unit", advice)
    return all(labels)


def _with_term_columns(
    part: Part, header: list[str], titles: Sequence[str]
) -> tuple[list[tuple[int, list[str]]], list[str]]:
    """Name the column of each term; a column that several terms use is duplicated."""
    copies = []
    for term, title in zip(part.terms, titles, strict=True):
        if header[term.position] in titles:
            copies.append((term.position, title))
        else:
            header[term.position] = title
    if not copies:
        return list(part.rows), header
    width = len(header)
    rows = [
        (line, [*padded[:width], *(padded[position] for position, _ in copies), *cells[width:]])
        for line, cells in part.rows
        for padded in [[*cells, *[""] * width]]
    ]
    return rows, [*header, *(title for _, title in copies)]
