"""Read the files of one time series table and align their rows with the horizon.

A *part* is a set of rows with one time axis. Its *terms* are the columns that are added to, or
subtracted from, the series of a device or a member (a customer of the energy community). The *role*
of a time column is ``interval``, ``date``, ``time`` or ``end``. ``raw_table.source`` holds the
user's settings for the file, from ``scenario.toml``.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, tzinfo

from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.downloads.headers import unit_in
from veilgrid.scenario.downloads.layout import FORECAST_FILE, TablePart
from veilgrid.scenario.downloads.raw_table import RawTable
from veilgrid.scenario.downloads.sources import TARIFF_FILE
from veilgrid.scenario.downloads.time_columns import in_time_zone, split_words
from veilgrid.scenario.resample import RowAlignment, TimeOptions, align_rows
from veilgrid.tables.cells import Sheet
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import Diagnostics, HeaderMatcher, Table, TableSchema, parse_table

_UNUSED_PREFIX = "unused column "
"""Prefix of the names that hide columns which have already been accounted for."""


@dataclass(frozen=True, slots=True)
class AlignedColumn:
    """A numeric column of a table, with the mapping of the table's rows to the intervals.

    ``alignment`` is ``None`` after an error. ``sign`` is -1 if the column is subtracted from its
    series.
    """

    table: Table
    alignment: RowAlignment | None
    name: str
    sign: float = 1.0


@dataclass(frozen=True, slots=True)
class ParsedPart:
    """A part of a file whose numbers have been parsed.

    Attributes
    ----------
    columns
        For a part with terms, each column with the member or device to whose series it belongs.
    covered_intervals
        If the rows end before the horizon does and the rest cannot be estimated, the number of
        intervals that they cover; otherwise 0.
    """

    table: Table
    alignment: RowAlignment | None
    columns: Sequence[tuple[str, AlignedColumn]]
    covered_intervals: int


def read_part(
    raw_table: RawTable,
    part: TablePart,
    horizon: Horizon | None,
    zone: tzinfo | None,
    *,
    is_price: bool,
) -> ParsedPart | None:
    """Interpret the numbers of a part and find the rows of each interval."""
    roles = dict(raw_table.time_columns.positions)
    if part.has_end_times and "time" in roles:
        roles["end"] = roles.pop("time")
    series_names = raw_table.matcher.schema.entity_column_set
    titles = {role: f"{role} of row" if role in series_names else role for role in roles}
    sheet, schema, labels = _with_canonical_headers(
        raw_table, part, {roles[role]: titles[role] for role in roles}
    )
    has_timestamps = bool(roles.keys() - {"interval"})

    def interpret(hours: float, diagnostics: Diagnostics) -> Table | None:
        matcher = HeaderMatcher(replace(schema, hours=hours))
        header_index = len(raw_table.title_rows)
        table = parse_table(
            raw_table.file,
            sheet,
            matcher,
            diagnostics,
            header_index=header_index,
            has_timestamps=has_timestamps,
        )
        if table is None:
            return None
        hidden = [title for role, title in titles.items() if title != role]
        visible = [
            name
            for name in table.header
            if not name.startswith(_UNUSED_PREFIX) and name not in hidden
        ]
        return replace(table, header=tuple(visible), original_headers=labels)

    table, alignment = interpret(schema.hours, raw_table.diagnostics), None
    if table is None or not _check_units(raw_table, part, schema):
        return None
    timing = TimeOptions(
        columns=titles,
        value_columns=[
            name
            for name in table.header
            if name in schema.all_columns() and not schema.is_text(name)
        ],
        has_start_times=raw_table.time_columns.has_start_times,
        is_price=is_price,
        is_solar=raw_table.table == FORECAST_FILE,
        is_cumulative=part.is_cumulative,
        is_cumulative_inferred=part.is_cumulative and raw_table.source.cumulative is None,
        missing=raw_table.source.missing,
        zone=horizon.zone if horizon else UTC,
        advice=raw_table.advice,
    )
    if horizon is not None:
        alignment = align_rows(table, in_time_zone(horizon, zone), timing, raw_table.diagnostics)
        if (
            alignment is not None
            and alignment.minutes != horizon.interval_minutes
            and table.energy_columns
        ):
            # The energy of a row is converted to power over the row's own length.
            table = interpret(alignment.minutes / 60.0, Diagnostics()) or table
    columns = [
        (term.name, AlignedColumn(table, alignment, title, term.sign))
        for term, title in zip(part.terms, _term_titles(part), strict=True)
    ]
    return ParsedPart(table, alignment, columns, timing.covered_intervals)


def _term_titles(part: TablePart) -> list[str]:
    return [f"series {index}" for index in range(len(part.terms))]


def _with_canonical_headers(
    raw_table: RawTable, part: TablePart, times: dict[int, str]
) -> tuple[Sheet, TableSchema, dict[str, str]]:
    """Return a part with canonical headers, its schema, and the original headers of its series."""
    schema = raw_table.matcher.schema
    header = [times.get(position, label) for position, label in enumerate(raw_table.header)]
    unused = {*raw_table.time_columns.redundant, *raw_table.ignored}
    aliases = {name: others for name, others in schema.aliases.items() if not schema.is_text(name)}
    optional = [name for name in schema.optional if not schema.is_text(name)]
    schema = replace(
        schema,
        aliases=aliases,
        optional=[*optional, *times.values()],
        text_columns=[*times.values()],
    )
    rows, labels = list(part.rows), {}
    if part.terms:
        titles = _term_titles(part)
        unit = (
            f"{schema.currency or 'EUR'}/MWh"
            if raw_table.table == TARIFF_FILE
            else schema.entity_unit
        )
        default_unit = schema.file_units.get("*" if schema.entity_unit else "buy", "")
        file_units = {
            title: term.unit or default_unit for term, title in zip(part.terms, titles, strict=True)
        }
        schema = replace(
            schema,
            required=(),
            aliases={},
            entity_columns=titles,
            entity_unit=unit,
            file_units=file_units,
        )
        unused = set(range(len(header))) - times.keys()
        rows, header = _with_term_columns(part, header, titles)
        labels = {
            title: raw_table.header[term.position]
            for term, title in zip(part.terms, titles, strict=True)
        }
    else:
        rows = [raw_table.units, *rows] if raw_table.units else rows
        for position, title in times.items():
            if fold_name(title) not in fold_name(raw_table.header[position]) and split_words(
                raw_table.header[position]
            ):
                raw_table.diagnostics.add_warning(
                    raw_table.column_location(position), f"is read as {title}"
                )
    for position in range(len(header)):
        if position in unused and header[position] not in labels:
            header[position] = f"{_UNUSED_PREFIX}{position}"
    return (
        Sheet(
            "", raw_table.separator, [*raw_table.title_rows, (raw_table.header_line, header), *rows]
        ),
        schema,
        labels,
    )


def _check_units(raw_table: RawTable, part: TablePart, schema: TableSchema) -> bool:
    """Return whether all powers have a unit, and report an error if not.

    The unit may come from the file's content, its name or the settings.
    """
    if (
        not schema.entity_unit
        or "/" in schema.entity_unit
        or "*" in raw_table.matcher.schema.file_units
    ):
        return True
    labels = [term.unit for term in part.terms] or [
        unit_in(raw_table.full_label(position)) for position in raw_table.series_columns
    ]
    if not all(labels):
        advice = raw_table.advice('add it to the name, as in load_p_kw.csv, or write unit = "kWh"')
        raw_table.diagnostics.add_error(raw_table.file, "states no unit", advice)
    return all(labels)


def _with_term_columns(
    part: TablePart, header: list[str], titles: Sequence[str]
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
