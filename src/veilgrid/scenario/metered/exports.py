"""Pass the meter exports among a scenario's measured tables through the meter reader.

A prepared table, with interval values under the names of members or devices, needs no conversion.
Any other file is replaced by such a table, in which a member's column is its net demand.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from operator import itemgetter
from typing import Any, Final

import numpy as np

from veilgrid.errors import InputError, ScenarioError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.downloads.layout import FORECAST_FILE, LOAD_FILE
from veilgrid.scenario.downloads.sources import SourceOptions
from veilgrid.scenario.meters.doubts import find_in_and_out
from veilgrid.scenario.meters.labels import parse_label, split_unit
from veilgrid.scenario.meters.model import Meter, MeterData, MeterOptions, UnclearFlow
from veilgrid.scenario.meters.reader import is_export, read_meters
from veilgrid.scenario.meters.settings import SETTINGS_FILE
from veilgrid.scenario.meters.shapes import Grid, read_grids, reject_unsupported
from veilgrid.scenario.partial import PartialScenario
from veilgrid.tables.aliases import DEVICE_SYNONYMS
from veilgrid.tables.cells import decompress
from veilgrid.tables.diagnostics import Diagnostics
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.reader import Table, csv_text
from veilgrid.tables.workbook import is_legacy_workbook, is_workbook

_PLANT_KINDS: Final = ("pv", "wind", *DEVICE_SYNONYMS["pv"], *DEVICE_SYNONYMS["wind"])
_HEAD_BYTES: Final = 1 << 16


@dataclass
class MeteredTables:
    """The replacements of a scenario's meter exports.

    Attributes
    ----------
    replacements
        The new source and file, by table and by the index of the source.
    net_members
        The members whose column is what their meter saw, after their own generation.
    """

    replacements: dict[tuple[str, int], tuple[SourceOptions, InputFile]] = field(
        default_factory=dict
    )
    net_members: set[str] = field(default_factory=set)
    diagnostics: Diagnostics = field(default_factory=Diagnostics)

    def apply(self, draft: PartialScenario) -> PartialScenario:
        """Let a draft read the replacements, and return it."""
        for (table, index), (source, file) in self.replacements.items():
            key = f"{table} source {index}"
            draft.sources.setdefault(table, [SourceOptions()])[index] = replace(source, file=key)
            draft.downloads[key] = file
        draft.diagnostics.warnings += self.diagnostics.warnings
        return draft


def convert_exports(
    draft: PartialScenario, files: Mapping[str, bytes], *, only_load: bool = False
) -> MeteredTables:
    """Read the files of loads and generation that are not prepared tables.

    With ``only_load``, as for planning a day, an export gives its load, and plants are devices.

    Raises
    ------
    ScenarioError
        If a file in a layout or format that only the meter reader knows cannot be read.
    """
    tables = MeteredTables()
    settings = [InputFile(name, files[name]) for name in files if name == SETTINGS_FILE]
    measured = (LOAD_FILE,) if only_load else (LOAD_FILE, FORECAST_FILE)
    for table in measured if draft.horizon else ():
        for index, source in enumerate(draft.sources.get(table, [SourceOptions()])):
            file = draft.downloads.get(source.file) if source.file else draft.files.get(table)
            if (
                file is None
                or source.where
                or source.value
                or source.time
                or source.date
                or source.end
            ):
                continue
            file = replace(file, unit=draft.series_unit(file, "MW"))
            converter = _Converter(draft, table, source, file, settings)
            try:
                if converted := (converter.load if only_load else converter.convert)(tables):
                    tables.replacements[table, index] = converted
            except InputError as error:
                raise ScenarioError(error.findings) from None
    return tables


def series_csv(horizon: Horizon, series: Mapping[str, Floats], unit: str = "") -> str:
    """Return series as a table with local times, and with empty cells for NaN."""
    times = [time.isoformat(timespec="minutes") for time in horizon.local_times()]
    columns = [
        ["" if np.isnan(value) else value for value in (values.round(9) + 0.0).tolist()]
        for values in series.values()
    ]
    header = [f"{name} [{unit}]" if unit else name for name in series]
    return csv_text(["time", *header], zip(times, *columns, strict=True))


def warn_of_netting(
    where: str, drawn_kwh: Floats, fed_in_kwh: Floats, diagnostics: Diagnostics
) -> None:
    """Warn that a scenario has one net demand in each interval, if that loses energy."""
    netted_kwh = float(np.nansum(np.minimum(drawn_kwh, fed_in_kwh)))
    if netted_kwh >= 0.05:
        problem = (
            f"has import and export in the same intervals; {netted_kwh:.1f} kWh of each are "
            f"netted, {100 * netted_kwh / np.nansum(fed_in_kwh):.0f} % of the export"
        )
        advice = "costs are therefore lower than on the supplier's bill; shorter intervals net less"
        diagnostics.add_warning(where, problem, advice)


@dataclass(frozen=True, slots=True)
class _Converter:
    """The conversion of one source of a table. ``settings`` holds ``meters.toml``, if any."""

    draft: PartialScenario
    table: str
    source: SourceOptions
    file: InputFile
    settings: list[InputFile]
    _tables: dict[str, Table | None] = field(default_factory=dict)

    def convert(self, tables: MeteredTables) -> tuple[SourceOptions, InputFile] | None:
        """Return the replacement; ``None`` if the reader of prepared tables is to read the file."""
        reject_unsupported(self.file.name, self.file.data)
        grid, diagnostics = self._first_rows(), Diagnostics()
        headers = self._mapped_headers(grid) if grid else None
        if grid is None or headers is None or self._is_prepared_power(grid):
            return None
        try:
            options = self._options(headers)
            data = read_meters([self.file, *self.settings], options, diagnostics)
        except InputError as error:
            has_directions = any(isinstance(finding, UnclearFlow) for finding in error.findings)
            buses = {*map(fold_name, self._cells_of("buses.csv", "bus"))}
            has_directions &= not buses >= {fold_name(split_unit(h).text) for h in grid.header[1:]}
            if (
                (grid.layout.signature or has_directions)
                and not headers
                and self.table == LOAD_FILE
            ):
                raise
            return None
        meters = list(data.meters.values())
        has_registers = any("register" in meter.reading for meter in meters)
        is_plain = all(map(self._is_plain, meters))
        if not has_registers and (is_plain or headers or self.table != LOAD_FILE):
            return None
        tables.diagnostics.warnings += diagnostics.warnings
        if headers or self.table != LOAD_FILE:
            series = {
                meter.name if headers or meter.is_named else "value": meter.net_kwh
                for meter in meters
            }
        else:
            series = {}
            for meter, line in zip(meters, data.describe(), strict=True):
                name = self._member_of(meter, data)
                tables.diagnostics.add_warning(
                    self.file.name, f"is read as {name}{line.removeprefix(meter.name)}"
                )
                series[name] = self._load_of(meter, name, tables)
        columns = {
            name: [
                f"{'-' * entry.startswith('-')}{split_unit(headers[entry]).text} [kWh]"
                for entry in entries
            ]
            for name, entries in self.source.columns.items()
        }
        source = SourceOptions(
            time="time", columns=columns, cumulative=False, missing=self.source.missing
        )
        return source, InputFile(self.file.name, series_csv(data.horizon, series, "kWh").encode())

    def load(self, tables: MeteredTables) -> tuple[SourceOptions, InputFile] | None:
        """Return the load of an export as a prepared table; ``None`` for any other file."""
        grid = None if self.source.columns else self._first_rows()
        if grid is None or len(grid.rows) < 2:
            return None
        names = [*self._cells_of("buses.csv", "bus"), *self._cells_of("devices.csv", "bus")]
        if {*map(fold_name, names)} & {fold_name(split_unit(h).text) for h in grid.header[1:]}:
            return None
        options = replace(self._options({}), names=names, only_load=True, estimates_gaps=False)
        if not is_export(grid, options, self.settings):
            return None
        diagnostics = Diagnostics()
        try:
            data = read_meters([self.file, *self.settings], options, diagnostics)
        except InputError as error:
            # Its columns may be members, and an error counts only on the planned day.
            tables.diagnostics.warnings += [f for f in error.findings if isinstance(f, UnclearFlow)]
            return None
        if not self._covers_horizon(data) and any(
            "register" in m.reading for m in data.meters.values()
        ):
            return None  # The error then says that a register needs a reading at the end.
        series = {}
        for meter in data.meters.values():
            name = self._member_of(meter, data)
            tables.diagnostics.add_warning(meter.location(), f"is read as {name}")
            series[name] = meter.net_kwh if meter.directions == ("net",) else meter.import_kwh
            if meter.directions == ("export",):
                tables.diagnostics.add_warning(meter.location(), "is feed-in, which is no load")
        tables.diagnostics.warnings += diagnostics.warnings
        source = SourceOptions(time="time", cumulative=False, missing=self.source.missing)
        text = series_csv(data.horizon, series, "kWh")
        # A time without any reading is a gap, to which the setting for missing rows applies.
        text = "".join(row for row in text.splitlines(True) if row.partition(",")[2].strip(",\n"))
        return source, InputFile(self.file.name, text.encode())

    def _covers_horizon(self, data: MeterData) -> bool:
        own, day = data.horizon, self.draft.horizon or data.horizon
        return own.local_time(own.interval_count) >= day.local_time(day.interval_count)

    def _is_plain(self, meter: Meter) -> bool:
        """Return whether a meter is one column of a prepared table, named after its member."""
        if split_unit(meter.locations[1]).text in self._cells_of("buses.csv", "bus"):
            return True
        is_split = "export" in meter.directions or meter.generation_kwh is not None
        return meter.is_named and not is_split

    def _cells_of(self, table: str, *columns: str) -> list[Any]:
        """Return the cell, or the tuple of cells, of each row of the table of buses or devices."""
        if table not in self._tables:
            draft = replace(self.draft, diagnostics=Diagnostics())
            self._tables[table] = draft.read_entity_table(table, ("bus", "kind"))
        rows = self._tables[table]
        return [itemgetter(*columns)(row.cells) for row in rows.rows] if rows else []

    def _first_rows(self) -> Grid | None:
        data = decompress(self.file.name, self.file.data, Diagnostics()) or b""
        if not (is_workbook(data) or is_legacy_workbook(data) or data[:1] in b"\xff\xfe[{"):
            data = data[: data.find(b"\n", _HEAD_BYTES) + 1 or None]
        with suppress(InputError):
            return read_grids(replace(self.file, data=data), Diagnostics())[0]
        return None

    def _is_prepared_power(self, grid: Grid) -> bool:
        """Return whether the headers are plain names, and the unit rules registers out."""
        labels = [parse_label(header, grid.layout) for header in grid.header]
        units = {self.source.unit or label.unit or self.file.unit for label in labels[1:]}
        is_plain = all(label.name and not label.role for label in labels[1:])
        is_plain &= not find_in_and_out(label.name for label in labels[1:])
        return is_plain and not grid.units and all(unit.casefold().endswith("w") for unit in units)

    def _mapped_headers(self, grid: Grid) -> dict[str, str] | None:
        """Return the header that each entry of ``columns`` names; None if one names none."""
        headers = {}
        for entry in (entry for entries in self.source.columns.values() for entry in entries):
            key = fold_name(entry)
            matches = [header for header in grid.header if fold_name(header) == key]
            matches = matches or [h for h in grid.header if fold_name(h).startswith(key)]
            if len(matches) != 1 or not split_unit(matches[0]).text:
                return None
            headers[entry] = matches[0]
        return headers

    def _options(self, headers: Mapping[str, str]) -> MeterOptions:
        source, horizon = self.source, self.draft.horizon
        settings = {
            "unit": source.unit,
            "time_zone": source.time_zone,
            "ignore": source.ignore,
            "cumulative": source.cumulative,
            "columns": dict.fromkeys(headers.values(), "net"),
        }
        return MeterOptions(
            zone=(horizon.time_zone or f"UTC{horizon.start[-6:]}") if horizon else "",
            direction="net",
            names=[split_unit(header).text for header in headers.values()],
            only_names=True,
            minutes_max=720,
            allows_gaps=True,
            allows_mixed_registers=True,
            settings=settings,
            tries_settings=False,
        )

    def _member_of(self, meter: Meter, data: MeterData) -> str:
        """Name the member of an export: after its file if the table has several sources."""
        if meter.is_named or len(data.meters) > 1:
            return meter.name
        sources = self.draft.sources.get(LOAD_FILE, [self.source])
        if sum(not source.columns for source in sources) > 1:
            return meter.name
        kinds = dict(self._cells_of("buses.csv", "bus", "kind"))
        if not kinds:
            return self.draft.device_owner()
        mapped = {name for source in sources for name in source.columns}
        names = [name for name in self.draft.own_buses or kinds if name not in mapped]
        names = [name for name in names if kinds.get(name) == "customer"]
        return names[0] if len(names) == 1 else meter.name

    def _load_of(self, meter: Meter, name: str, tables: MeteredTables) -> Floats:
        """Return the total consumption of a member with a plant of its own, or the net demand."""
        has_plant = any(
            fold_name(bus) == fold_name(name) and kind.replace("_", " ") in _PLANT_KINDS
            for bus, kind in self._cells_of("devices.csv", "bus", "kind")
        )
        if has_plant and meter.load_kwh is not None:
            return meter.load_kwh
        warn_of_netting(self.file.name, meter.import_kwh, meter.export_kwh, tables.diagnostics)
        if "export" in meter.directions or np.nansum(meter.export_kwh):
            tables.net_members.add(name)
        return meter.net_kwh
