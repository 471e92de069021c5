"""The state that the readers of a scenario's files share, and their access to its tables.

A member is a customer of the community. A source is one file of a time series table, with the
options from its section of ``scenario.toml``; a part is a set of its rows with one time axis.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Any, Final

import numpy as np

from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Branch, Bus, Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.downloads import layout
from veilgrid.scenario.downloads.raw_table import RawTable
from veilgrid.scenario.downloads.series import AlignedColumn, ParsedPart, read_part
from veilgrid.scenario.downloads.sources import TARIFF_FILE, SourceOptions, section_header
from veilgrid.scenario.downloads.time_columns import TIME_ALIASES, TIME_COLUMNS
from veilgrid.scenario.resample import RowAlignment, read_values
from veilgrid.scenario.tariff.table import PRICE_ALIASES, without_notes
from veilgrid.tables.reader import (
    Diagnostics,
    HeaderMatcher,
    Row,
    Table,
    TableSchema,
    read_sheet,
    read_table,
)
from veilgrid.tables.units import unit_of

_UNIT_TEMPLATES: Final = {
    "mw": "{}W",
    "mvar": "{}var",
    "mva": "{}VA",
    "mwh": "{}Wh",
    "mvarh": "{}varh",
}
"""The standard units, as templates for the prefix of a scenario's ``power_unit``."""
_SINGLE_MEMBER: Final = "home"
"""The name of the member if the load table is one meter's export and no owner is known."""


@dataclass
class PartialScenario:
    """The parts of a scenario that have been read so far. An invalid part is ``None``.

    Attributes
    ----------
    files
        For each table of the format, the (first) file that holds it.
    is_best_effort
        True if devices may require more energy than they can get.
    settings
        The valid keys of ``scenario.toml``.
    bus_lines
        The row number of each bus in ``buses.csv``.
    branches, branch_rows
        Each branch with its row number in ``branches.csv``, and the rows by that number.
    devices, devices_table
        Each device's row with its parsed values, and the whole table of ``devices.csv``.
    series
        The devices' time series, by name (such as ``available_mw``) and device.
    alignments
        By file, the alignment of its rows with the intervals.
    sources, downloads
        The sections of the settings for each table, and the files that they name.
    unused_files
        The files that look like tables but have no standard name and that no section names.
    summed_columns
        By file and name, the columns whose sum is a series that has no column of that name.
    priced_intervals
        If the tariff ends before the horizon does, the number of intervals that it covers.
    own_buses
        In a member's folder, the only buses that need a load; otherwise ``None``.
    """

    files: Mapping[str, InputFile]
    diagnostics: Diagnostics = field(default_factory=Diagnostics)
    is_best_effort: bool = False
    settings: dict[str, Any] = field(default_factory=dict)
    horizon: Horizon | None = None
    buses: list[Bus] | None = None
    bus_lines: dict[str, int] = field(default_factory=dict)
    branches: list[tuple[int, Branch]] | None = None
    branch_rows: dict[int, Row] = field(default_factory=dict)
    devices: list[tuple[Row, dict[str, Any]]] = field(default_factory=list)
    devices_table: Table | None = None
    series: dict[str, dict[str, Floats]] = field(default_factory=dict)
    alignments: dict[str, RowAlignment] = field(default_factory=dict)
    sources: dict[str, list[SourceOptions]] = field(default_factory=dict)
    downloads: dict[str, InputFile] = field(default_factory=dict)
    unused_files: Sequence[str] = ()
    summed_columns: dict[tuple[str, str], list[AlignedColumn]] = field(default_factory=dict)
    priced_intervals: int = 0
    own_buses: tuple[str, ...] | None = None

    def read_entity_table(
        self, file: str, required: Sequence[str], optional: Sequence[str] = ()
    ) -> Table | None:
        """Read a table with one row per bus, branch, device or contract, in the standard units."""
        if file not in self.files:
            return None
        # Line data ignore power_unit.
        columns = () if file == "branches.csv" else (*required, *optional)
        file_units = {column: self._configured_unit(column) for column in columns}
        schema = TableSchema(
            required=required,
            optional=optional,
            file_units={column: unit for column, unit in file_units.items() if unit},
            aliases={"bus": ("member",)} if "bus" in required else {},
            currency=self.settings.get("currency", ""),
        )
        return read_table(self.files[file].name, self.files[file].data, schema, self.diagnostics)

    def download_advice(self, file: str) -> str:
        """Return advice on using an unread file as the missing table; empty if none is unread."""
        if not self.unused_files:
            return ""
        setting = f'file = "{self.unused_files[0]}" under {section_header(file)}'
        return f"; if it has another name, write e.g. {setting} in scenario.toml"

    def member_names(self, file: str) -> list[str]:
        """Return the members whose loads a table holds.

        The export of a single meter belongs to the owner of the devices, or else to ``home``.
        """
        names: list[str] = []
        diagnostics = Diagnostics()
        for source, data_file in self.sources_of(file):
            if source.columns:
                names += source.columns
                continue
            matcher = HeaderMatcher(
                TableSchema(required=(), optional=TIME_COLUMNS, aliases=TIME_ALIASES)
            )
            sheet = read_sheet(
                data_file.name, data_file.data, matcher, diagnostics, allows_json=True
            )
            if sheet is not None:
                listed = layout.member_names(
                    RawTable(data_file.name, file, sheet, source, matcher, diagnostics)
                )
                names += [self.device_owner()] if listed is None else listed
        if not names:
            self.diagnostics.errors += diagnostics.errors
            problem = "names no member"
            self.diagnostics.add_error(
                self.files[file].name, problem, "give every member a column of numbers"
            )
        return list(dict.fromkeys(names))

    def device_owner(self) -> str:
        """Return the member that owns all devices, or else ``home``."""
        table = replace(self, diagnostics=Diagnostics()).read_entity_table(
            "devices.csv", ("device", "bus", "kind")
        )
        owners = {row.cells["bus"] for row in table.rows} if table else set()
        return owners.pop() if len(owners) == 1 else _SINGLE_MEMBER

    def _configured_unit(self, column: str) -> str:
        """Return the unit that the settings define for a standard column, or an empty string."""
        power, price = self.settings.get("power_unit", ""), self.settings.get("price_unit", "")
        prefix = power.lower().partition("w")[0] if power else ""
        suffix = column.rpartition("_")[2]
        if power and suffix in _UNIT_TEMPLATES:
            return _UNIT_TEMPLATES[suffix].format(prefix)
        if price and column.removeprefix("supplier_") in (
            "buy",
            "sell",
            "cost_linear",
            "import_fee",
            "export_fee",
        ):
            return str(price)
        if price and column == "cost_quadratic":
            return f"{price}/{prefix or 'M'}W"
        return ""

    def read_time_series(
        self,
        file: str,
        names: Sequence[str],
        unit: str = "",
        required: Sequence[str] = (),
        optional: Sequence[str] = (),
        *,
        needed: Sequence[str] = (),
    ) -> Table | None:
        """Read a time series table, which may be spread over several downloaded files.

        The result's header contains those ``names`` that have a series, and :meth:`series_values`
        returns them in ``unit``. If only one name is ``needed``, an unlabelled series is assigned
        to it.
        """
        if file not in self.files:
            return None
        schema = TableSchema(
            required=required,
            optional=[*optional, *(column for column in TIME_COLUMNS if column not in names)],
            entity_columns=names,
            entity_unit=unit,
            aliases={
                column: [alias for alias in aliases if alias not in names]
                for column, aliases in (
                    TIME_ALIASES | (PRICE_ALIASES if "buy" in required else {})
                ).items()
                if column not in names
            },
            hours=self.horizon.hours if self.horizon else 1.0,
            currency=self.settings.get("currency", ""),
        )
        mapped = {name for source in self.sources.get(file, ()) for name in source.columns}
        unmapped = [name for name in needed if name not in mapped]
        results = [
            self._read_source(file, source, data_file, schema, unmapped)
            for source, data_file in self.sources_of(file)
        ]
        return self._combine_tables(file, results) if results and all(results) else None

    def sources_of(self, file: str) -> Iterator[tuple[SourceOptions, InputFile]]:
        """Yield each file of a table with the settings for reading it."""
        for source in self.sources.get(file, [SourceOptions()]):
            data_file = self.downloads.get(source.file) if source.file else self.files.get(file)
            if data_file is not None:
                yield source, data_file

    def _read_source(
        self,
        file: str,
        source: SourceOptions,
        data_file: InputFile,
        schema: TableSchema,
        needed: Sequence[str],
    ) -> list[ParsedPart]:
        """Read one file of a table; the result is empty if it is not usable."""
        prices = (*schema.required, *schema.optional)
        file_units = {
            column: source.unit or self._configured_unit(column)
            for column in prices
            if not schema.is_text(column)
        }
        file_units["*"] = source.unit or self.series_unit(data_file, schema.entity_unit)
        schema = replace(
            schema, file_units={column: unit for column, unit in file_units.items() if unit}
        )
        matcher = HeaderMatcher(schema)
        sheet = read_sheet(
            data_file.name, data_file.data, matcher, self.diagnostics, allows_json=True
        )
        if sheet is None:
            return []
        if file == TARIFF_FILE:
            sheet = without_notes(data_file.name, sheet, self.diagnostics)
        error_count = len(self.diagnostics.errors)
        raw_table = RawTable(data_file.name, file, sheet, source, matcher, self.diagnostics)
        raw_table.read_elsewhere = {
            raw_table.find_column(entry)
            for other in chain.from_iterable(self.sources.values())
            if source.file and other.file == source.file
            for entry in chain.from_iterable(other.columns.values())
        }
        zone, parts = raw_table.zone(), layout.find_parts(raw_table, needed)
        if len(self.diagnostics.errors) > error_count:
            return []
        is_price = not schema.entity_unit or "/" in schema.entity_unit
        tables = [
            read_part(raw_table, part, self.horizon, zone, is_price=is_price) for part in parts
        ]
        return [table for table in tables if table] if all(tables) else []

    def _combine_tables(self, file: str, results: Sequence[Sequence[ParsedPart]]) -> Table:
        """Return one table whose header names the series of all files."""
        name = self.files[file].name
        standard_parts = [part for parts in results for part in parts if not part.columns]
        table = (
            replace(standard_parts[0].table, file=name) if standard_parts else Table(name, (), ())
        )
        if standard_parts and standard_parts[0].alignment:
            self.alignments[name] = standard_parts[0].alignment
        if file == TARIFF_FILE:
            self.priced_intervals = results[0][0].covered_intervals
        for parts in results:
            series: dict[str, list[AlignedColumn]] = {}
            for part in parts:
                others = [] if part.columns or part is standard_parts[0] else part.table.header
                named_columns = [
                    (column, AlignedColumn(part.table, part.alignment, column)) for column in others
                ]
                for member, column in (*part.columns, *named_columns):
                    if member not in TIME_COLUMNS or part.columns:
                        series.setdefault(member, []).append(column)
            for member in series.keys() & set(table.header):
                problem = f"has a series for {member}, and so has another file or section"
                self.diagnostics.add_error(parts[0].table.file, problem, "keep one of them")
            self.summed_columns |= {(name, member): columns for member, columns in series.items()}
            table = replace(table, header=tuple(dict.fromkeys((*table.header, *series))))
        return table

    def series_unit(self, data_file: InputFile, unit: str) -> str:
        """Return the unit of a file's numbers according to its name or the settings, if any."""
        if "/" in unit or not unit:
            return str(self.settings.get("price_unit", "")) if unit else ""
        stated = str(self.settings.get("power_unit", ""))
        if unit == "Mvar":
            stated = stated.lower().replace("w", "var")
        is_standard_unit = unit_of(data_file.unit) == unit_of(unit)
        return stated if stated and is_standard_unit else data_file.unit or stated

    def series_values(
        self,
        table: Table,
        columns: Sequence[str],
        check_value: Callable[[float], str] = lambda value: "",  # noqa: ARG005 - no rule by default
    ) -> Floats | None:
        """Return series of a table as (column, interval); see :func:`read_values`."""
        direct_columns = [
            column for column in columns if (table.file, column) not in self.summed_columns
        ]
        if len(direct_columns) == len(columns):
            return read_values(
                table, self.alignments.get(table.file), columns, self.diagnostics, check_value
            )
        direct_values = (
            self.series_values(table, direct_columns, check_value) if direct_columns else None
        )
        series = (
            {} if direct_values is None else dict(zip(direct_columns, direct_values, strict=True))
        )
        for column in columns:
            if (
                column not in direct_columns
                and (total := self._sum_columns(table.file, column, check_value)) is not None
            ):
                series[column] = total
        return np.array([series[name] for name in columns]) if len(series) == len(columns) else None

    def _sum_columns(
        self, file: str, name: str, check_value: Callable[[float], str]
    ) -> Floats | None:
        terms = []
        for summand in self.summed_columns[file, name]:
            if summand.alignment is None:
                return None
            values = read_values(
                summand.table, summand.alignment, [summand.name], self.diagnostics, check_value
            )
            if values is None:
                return None
            terms.append(summand.sign * values[0])
        total: Floats = np.sum(terms, axis=0)
        total[np.abs(total) < 1e-15] = 0.0
        if problem := check_value(float(total.min())):
            self.diagnostics.add_error(
                self._cell_location(file, int(total.argmin()), name), f"gives a sum that {problem}"
            )
            return None
        return total

    def cell_location(self, file: str, interval: int, column: str) -> str:
        """Return the location of an interval's cell for a message."""
        return (
            self._cell_location(self.files[file].name, interval, column)
            if file in self.files
            else file
        )

    def _cell_location(self, file: str, interval: int, column: str) -> str:
        for summand in self.summed_columns.get((file, column), ())[:1]:
            if summand.alignment:
                return summand.table.cell_location(summand.alignment.lines[interval], summand.name)
        row = f" row {self.alignments[file].lines[interval]}," if file in self.alignments else ""
        return f"{file}{row} column {column}"
