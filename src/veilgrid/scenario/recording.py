"""Read all days of a scenario's tables, and note the gaps in the measured series.

A *recording* is a scenario whose horizon covers all these days. The standard reader
(:class:`~veilgrid.scenario.partial.PartialScenario`) runs twice: once to find the time span of the
tables, and once over that span. A *source* is one file of a table with its reading options, and a
*part* is a set of its rows with one time axis.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Finding, NightWithoutRows, ScenarioError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile, match_files
from veilgrid.scenario.downloads.layout import FORECAST_FILE, LOAD_FILE
from veilgrid.scenario.downloads.series import AlignedColumn, ParsedPart
from veilgrid.scenario.downloads.sources import TARIFF_FILE, SourceOptions
from veilgrid.scenario.load import _read_tables, _start_draft
from veilgrid.scenario.metered.exports import convert_exports, warn_of_netting
from veilgrid.scenario.metered.series import Masks, find_faults, with_feed_in
from veilgrid.scenario.meters.labels import role_of
from veilgrid.scenario.meters.settings import SETTINGS_FILE as METER_SETTINGS_FILE
from veilgrid.scenario.meters.settings import read_sections, settings_of
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.plausibility import FORECAST_TO_RATING_MAX
from veilgrid.scenario.resample import TIME_COLUMNS
from veilgrid.scenario.scenario import Scenario
from veilgrid.scenario.timestamps import parse_times, repeat_daily
from veilgrid.tables.numbers import NO_READING
from veilgrid.tables.reader import Diagnostics, Table, TableSchema, merge_repeated_findings
from veilgrid.tables.units import format_power

MEASURED_FILES: Final = {
    "load_p_mw.csv": "MW",
    "load_q_mvar.csv": "Mvar",
    "available_mw.csv": "MW",
    "heat_mw.csv": "MW",
}
"""The tables that hold measurements, with the unit in which they are returned."""

_MINUTES_PER_DAY: Final = 1440
_INTERVAL_COUNT_MAX: Final = 1_000_000
_FORECAST_EXCESS_FACTOR: Final = 10.0
"""An external forecast that exceeds the highest reading by this factor gets a warning."""
_IRRELEVANT_WARNINGS: Final = re.compile(
    "holds only once|cuts the daily window|lie outside the|each holds until"
)
"""Warnings of the reader that do not apply to a recording."""


@dataclass(frozen=True, kw_only=True)
class Recording:
    """A scenario over all days of its tables, in which missing readings are zero.

    Attributes
    ----------
    gaps
        The intervals without a reading or with a glitch, for the series that have any.
    estimable
        Those gaps that a user cannot be asked to fill: glitches, and the gaps of meter exports.
    dead
        The intervals in which a sensor seems to have been dead. They keep their readings.
    files
        The name of the file that holds each measured series, by table and column.
    """

    scenario: Scenario
    gaps: Masks = field(default_factory=dict, repr=False)
    estimable: Masks = field(default_factory=dict, repr=False)
    dead: Masks = field(default_factory=dict, repr=False)
    files: Mapping[tuple[str, str], str] = field(default_factory=dict, repr=False)


class _Extent(NamedTuple):
    """The time that a table covers, in minutes from the start of the scenario.

    ``is_dated`` is false if its rows are only numbered.
    """

    begin: float
    end: float
    is_dated: bool


@dataclass
class _ExtentProbe(PartialScenario):
    """A reader that records the time span of each table and reads no values."""

    extents: dict[str, _Extent] = field(default_factory=dict)

    def read_time_series(self, file: str, *arguments: Any, **options: Any) -> None:
        if self.horizon is None or file not in (*MEASURED_FILES, TARIFF_FILE):
            return
        unaligned = replace(
            PartialScenario(**_fields(self)),
            horizon=None,
            diagnostics=Diagnostics(),
            summed_columns={},
            alignments={},
        )
        table = unaligned.read_time_series(file, *arguments, **options)
        parts = [part.table for columns in unaligned.summed_columns.values() for part in columns]
        tables = {
            id(candidate.rows): candidate for candidate in [*parts, *([table] if table else [])]
        }
        extents = [
            extent for candidate in tables.values() if (extent := _extent(candidate, self.horizon))
        ]
        if extents:
            begins, ends, are_dated = zip(*extents, strict=True)
            self.extents[file] = _Extent(min(begins), max(ends), all(are_dated))


@dataclass
class _GapReader(PartialScenario):
    """A reader that takes missing rows and empty cells of measured series as gaps."""

    gaps: Masks = field(default_factory=dict)
    series_files: dict[tuple[str, str], str] = field(default_factory=dict)

    def _read_source(
        self,
        file: str,
        source: SourceOptions,
        data_file: InputFile,
        schema: TableSchema,
        needed: Sequence[str],
    ) -> list[ParsedPart]:
        error_count = len(self.diagnostics.errors)
        parts = super()._read_source(file, source, data_file, schema, needed)
        if file not in MEASURED_FILES or source.missing or all(part.alignment for part in parts):
            return parts
        # Align the rows again with gaps allowed. That rule would also fill empty cells with zeros,
        # so the cells are kept from the first attempt.
        del self.diagnostics.errors[error_count:]
        warning_count = len(self.diagnostics.warnings)
        lenient = super()._read_source(
            file, replace(source, missing="zero"), data_file, schema, needed
        )
        del self.diagnostics.warnings[warning_count:]
        return [
            replace(
                part,
                alignment=other.alignment,
                columns=[
                    (name, replace(column, alignment=other.alignment))
                    for name, column in part.columns
                ],
            )
            for part, other in zip(parts, lenient, strict=False)
        ]

    def series_values(
        self,
        table: Table,
        columns: Sequence[str],
        check_value: Callable[[float], str] = lambda value: "",  # noqa: ARG005 - no rule by default
    ) -> Floats | None:
        for file in MEASURED_FILES:
            has_own_rule = any(source.missing for source in self.sources.get(file, ()))
            if file in self.files and self.files[file].name == table.file and not has_own_rule:
                for name in columns:
                    direct_column = AlignedColumn(table, self.alignments.get(table.file), name)
                    parts = self.summed_columns.get((table.file, name), [direct_column])
                    key, masks = (file.removesuffix(".csv"), name), map(_mark_gaps, parts)
                    self.series_files[key] = parts[0].table.file
                    is_night = any(
                        warning.where == table.file and isinstance(warning, NightWithoutRows)
                        for warning in self.diagnostics.warnings
                    )
                    if (gap_masks := [mask for mask in masks if mask.any()]) and not is_night:
                        self.gaps.setdefault(key, np.logical_or.reduce(gap_masks))
        return super().series_values(table, columns, check_value)


@dataclass
class _RecordingReader(_GapReader):
    """A reader that also finds faulty readings, and sets the negative part of loads aside.

    ``sections`` are those of ``meters.toml``.
    """

    sections: Sequence[Mapping[str, Any]] = ()
    glitches: Masks = field(default_factory=dict)
    dead: Masks = field(default_factory=dict)
    feed_in_mw: dict[str, Floats] = field(default_factory=dict)
    headers: dict[tuple[str, str], str] = field(default_factory=dict)
    _table: str = ""

    def read_time_series(self, file: str, *arguments: Any, **options: Any) -> Table | None:
        self._table = file
        return super().read_time_series(file, *arguments, **options)

    def series_values(
        self,
        table: Table,
        columns: Sequence[str],
        check_value: Callable[[float], str] = lambda value: "",  # noqa: ARG005 - no rule by default
    ) -> Floats | None:
        file, self._table = self._table, ""  # The inherited method calls this one for some columns.
        if file not in (LOAD_FILE, FORECAST_FILE) or self.horizon is None:
            return super().series_values(table, columns, check_value)
        rules = () if file == LOAD_FILE else (check_value,)
        values = super().series_values(table, columns, *rules)
        for name, row in zip(columns, () if values is None else values, strict=False):
            key, parts = (
                (file.removesuffix(".csv"), name),
                self.summed_columns.get((table.file, name), []),
            )
            source = parts[0].table.file if parts else table.file
            if len(parts) == 1:
                self.headers[key] = parts[0].table.original_headers.get(parts[0].name, "")
            if settings_of(self.sections, source).outliers != "keep":
                self._mark_faults(key, row, source, self.horizon)
            if file == LOAD_FILE and (row < 0.0).any():
                self.feed_in_mw[name] = (-row).clip(min=0.0)
                row.clip(min=0.0, out=row)
        return values

    def _mark_faults(
        self, key: tuple[str, str], row: Floats, source: str, horizon: Horizon
    ) -> None:
        is_gap = self.gaps.get(key, np.zeros(len(row), bool))
        is_glitch, is_dead = find_faults(
            np.where(is_gap, np.nan, row),
            horizon,
            source,
            lambda interval: self.cell_location(f"{key[0]}.csv", interval, key[1]),
            self.diagnostics,
            is_plant=key[0] == "available_mw" or not (row > 0.0).any(),
        )
        if is_glitch.any():
            row[is_glitch], self.gaps[key] = 0.0, is_gap | is_glitch
            self.glitches[key] = is_glitch
        if is_dead.any():
            self.dead[key] = is_dead

    def warn_of_netting(self, fields: Mapping[str, Any]) -> None:
        """Warn where the settings make a meter's import a load and its export a plant."""
        names, hours = [bus.name for bus in fields["network"].buses], fields["horizon"].hours
        for device in fields["devices"]:
            keys = ("load_p_mw", str(device.bus)), ("available_mw", device.name)
            if [role_of(self.headers.get(key, "")) for key in keys] in (
                ["import", "export"],
                ["consumption", "export"],
            ):
                drawn, fed_in = fields["load_p_mw"][names.index(device.bus)], device.available_mw
                where = f"the meter of {device.bus}"
                warn_of_netting(where, 1e3 * hours * drawn, 1e3 * hours * fed_in, self.diagnostics)


def read_recording(
    files: Mapping[str, bytes], days_ahead: int = 0, own_buses: tuple[str, ...] | None = None
) -> Recording:
    """Read a scenario from the first to the last row of its measured tables.

    Meter exports among them go through the meter reader. Prices are read for up to
    ``days_ahead`` further days, as far as the tariff has them. With ``own_buses``, only these buses
    need a load.

    Raises
    ------
    ScenarioError
        If the scenario is invalid. Missing rows and empty cells of measured series are not errors.
    """
    draft = _start_draft(files, own_buses, best_effort=True)
    metered = convert_exports(draft, files)
    probe = _ExtentProbe(**_fields(metered.apply(draft)))
    _read_tables(probe)
    draft = metered.apply(_start_draft(files, own_buses, best_effort=True))
    reader = _RecordingReader(**_fields(draft))
    if METER_SETTINGS_FILE in files:
        settings = InputFile(METER_SETTINGS_FILE, files[METER_SETTINGS_FILE])
        reader.sections = read_sections(settings, reader.diagnostics)
    if reader.horizon is not None:
        has_interval_count = "interval_count" in reader.settings
        reader.horizon = _whole_horizon(
            reader.horizon, probe.extents, days_ahead, has_interval_count
        )
    scenario_fields = _read_tables(reader)
    exports = {file.name for _, file in metered.replacements.values()}
    estimable = reader.glitches | {
        key: mask for key, mask in reader.gaps.items() if reader.series_files.get(key) in exports
    }
    if scenario_fields is not None:
        reader.warn_of_netting(scenario_fields)
        scenario_fields = with_feed_in(
            scenario_fields,
            reader.feed_in_mw,
            metered.net_members,
            (reader.gaps, reader.dead, estimable),
            lambda interval, name: reader.cell_location(LOAD_FILE, interval, name),
            reader.diagnostics,
        )
    if scenario_fields is None or reader.diagnostics.errors:
        raise ScenarioError(merge_repeated_findings(reader.diagnostics.errors))
    warnings = [
        warning
        for warning in reader.diagnostics.warnings
        if not _IRRELEVANT_WARNINGS.search(warning.problem)
    ]
    scenario = Scenario(**scenario_fields, remarks=tuple(merge_repeated_findings(warnings)))
    return Recording(
        scenario=scenario,
        gaps=reader.gaps,
        estimable=estimable,
        dead=reader.dead,
        files=reader.series_files,
    )


def read_forecast_tables(
    files: Mapping[str, bytes],
    scenario: Scenario,
    readings: Mapping[tuple[str, str], Floats],
    diagnostics: Diagnostics,
) -> dict[tuple[str, str], Floats]:
    """Read external forecasts, which are named like the measured tables.

    The result is by table and column, along the scenario's time axis, with NaN where a table has no
    value. Warnings go to ``diagnostics``, among them values that are far above the ``readings``.

    Raises
    ------
    ScenarioError
        If there is no such table, or a table is invalid.
    """
    reader = _GapReader(match_files(files, tuple(MEASURED_FILES), diagnostics), diagnostics)
    reader.horizon = scenario.horizon
    if not reader.files:
        advice = "name the tables like the measured ones, such as available_kw.csv"
        diagnostics.add_error("--forecasts", "the folder holds no table of forecasts", advice)
    series = {}
    for file in reader.files:
        key = file.removesuffix(".csv")
        names = [device.name for device in scenario.devices if hasattr(device, key)]
        names += [str(bus.name) for bus in scenario.network.buses if hasattr(scenario, key)]
        table = reader.read_time_series(file, names, MEASURED_FILES[file], needed=names)
        if table is None:
            continue
        for column in table.header:
            if column not in (*names, *TIME_COLUMNS):
                diagnostics.add_error(
                    table.cell_location(table.header_line, column),
                    f"is not a column of {key} in the scenario",
                )
        present, is_signed = [name for name in names if name in table.header], "_q_" in file
        values = reader.series_values(
            table,
            present,
            lambda value: "" if value >= 0.0 or is_signed else "is negative",  # noqa: B023
        )
        for name, row in zip(present, () if values is None else values, strict=False):
            series[key, name] = np.where(reader.gaps.get((key, name), False), np.nan, row)
            peak = int(np.abs(row).argmax())
            if problem := _describe_excess(
                scenario, (key, name), abs(row[peak]), readings[key, name]
            ):
                advice = "check the unit in the name of the file or column; the value is used"
                diagnostics.add_warning(reader.cell_location(file, peak, name), problem, advice)
    if diagnostics.errors:
        raise ScenarioError(merge_repeated_findings(diagnostics.errors))
    diagnostics.warnings[:] = [
        warning
        for warning in diagnostics.warnings
        if not _IRRELEVANT_WARNINGS.search(warning.problem)
    ]
    return series


def _describe_excess(
    scenario: Scenario, key: tuple[str, str], peak_mw: float, readings: Floats
) -> str:
    """Describe a forecast far above the plant's rating or the readings; empty if it is not."""
    plants = [device for device in scenario.devices if key == ("available_mw", device.name)]
    rating = getattr(plants[0], "p_max_mw", math.inf) if plants else math.inf
    highest = float(np.abs(np.nan_to_num(readings)).max())
    if 0.0 < rating < math.inf:
        is_excessive, reference = (
            peak_mw > FORECAST_TO_RATING_MAX * rating,
            f"rating of {format_power(rating)}",
        )
    else:
        is_excessive = peak_mw > _FORECAST_EXCESS_FACTOR * highest > 0.0
        reference = f"highest reading of {format_power(highest)}"
    return f"is {format_power(peak_mw)}, far above the {reference}" if is_excessive else ""


def _fields(draft: PartialScenario) -> dict[str, Any]:
    """Return the fields that a reader inherits from :class:`PartialScenario`."""
    return {name: getattr(draft, name) for name in PartialScenario.__dataclass_fields__}


def _extent(table: Table, horizon: Horizon) -> _Extent | None:
    """Return the time that a table covers; None if its rows hold on every day."""
    columns = [name for name in TIME_COLUMNS if name in table.header]
    if not columns or len(table.rows) < 2:
        return None
    if columns == ["interval"] and (table.numbers("interval") < 1e9).any():
        return _Extent(0.0, len(table.rows) * horizon.interval_minutes, is_dated=False)
    columns = [name for name in columns if name != "interval"] or columns
    columns = columns[:2] if columns[0] == "date" else columns[:1]
    texts = [" ".join(row.cells[name] for name in columns) for row in table.rows]
    times = parse_times(texts, horizon)[0]
    times = np.unique(times[np.isfinite(times)])
    if len(times) < 2 or repeat_daily(texts, horizon) is not None:
        return None
    spacings, counts = np.unique(np.diff(times), return_counts=True)
    length = float(spacings[counts.argmax()])
    are_ends = columns[-1] == "end" or (
        times[0] % _MINUTES_PER_DAY == length and times[-1] % _MINUTES_PER_DAY == 0.0
    )
    return _Extent(times[0] - are_ends * length, times[-1] + (not are_ends) * length, is_dated=True)


def _whole_horizon(
    horizon: Horizon, extents: Mapping[str, _Extent], days_ahead: int, has_interval_count: bool
) -> Horizon:
    """Return the time axis of all measured rows that have prices."""
    step = horizon.interval_minutes
    if _MINUTES_PER_DAY % step:
        problem = f"is {step}, but forecasts need intervals that divide a day"
        raise ScenarioError([Finding("scenario.toml key interval_minutes", problem)])
    measured = [extent for file, extent in extents.items() if file != TARIFF_FILE]
    is_dated, tariff = all(extent.is_dated for extent in extents.values()), extents.get(TARIFF_FILE)
    if not measured or (has_interval_count and not is_dated):
        return horizon
    end, first = max(extent.end for extent in measured), 0
    if is_dated:  # An hour of slack allows for a change of the clocks.
        days = math.floor((min(extent.begin for extent in measured) + 60) / _MINUTES_PER_DAY)
        prices_end = end + days_ahead * _MINUTES_PER_DAY
        if tariff is not None:
            days = max(days, math.ceil((tariff.begin - 60) / _MINUTES_PER_DAY))
            prices_end = min(prices_end, tariff.end)
        # The reader estimates the prices of a last day that has none.
        end = max(end, prices_end) if prices_end > end - _MINUTES_PER_DAY else prices_end
        first = horizon.days_later(0, days)
    count = int(end // step) - first
    if not 0 < count <= _INTERVAL_COUNT_MAX:
        problem = f"the readings and the prices have {max(count, 0):,} intervals in common"
        advice = f"check the dates of the tables; 1 to {_INTERVAL_COUNT_MAX:,} can be read"
        raise ScenarioError([Finding("the tables", problem, advice)])
    return replace(horizon, start=horizon.local_time(first).isoformat(), interval_count=count)


def _mark_gaps(column: AlignedColumn) -> NDArray[np.bool_]:
    """Return the intervals without a reading, and let the cells without one read as zero."""
    table, alignment = column.table, column.alignment
    if alignment is None:
        return np.zeros(0, bool)
    is_empty = np.isnan(table.numbers(column.name))
    texts = {table.rows[position].cells[column.name] for position in np.flatnonzero(is_empty)}
    if blanks := {text: "0" for text in texts if NO_READING.fullmatch(text)}:
        table.rows[0].cells.replace_texts(column.name, blanks)
    if alignment.overlap is None:
        return np.asarray(is_empty[alignment.rows].any(axis=1))
    return np.asarray(alignment.overlap @ ~is_empty[alignment.rows] < alignment.minutes - 1e-6)
