"""Time series for the loads and static generators of a pandapower net, read from tables."""

from collections import Counter
from collections.abc import Mapping
from datetime import date
from typing import Any, Final

import numpy as np

from veilgrid.errors import ScenarioError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile, match_files
from veilgrid.scenario.importers._circuit import active_elements, number_in
from veilgrid.scenario.importers._devices import Profiles
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.resample import NUMBERED_ROW_MINUTES, TIME_COLUMNS
from veilgrid.scenario.time_axis import read_horizon
from veilgrid.scenario.timestamps import parse_time
from veilgrid.tables.diagnostics import Diagnostics, suggest_name
from veilgrid.tables.reader import Table, parse_number

FILES: Final = {
    "load_p_mw.csv": ("load", "p_mw", "MW"),
    "load_q_mvar.csv": ("load", "q_mvar", "Mvar"),
    "sgen_p_mw.csv": ("sgen", "p_mw", "MW"),
    "sgen_q_mvar.csv": ("sgen", "q_mvar", "Mvar"),
}
"""The net's table, column and unit for each file of a profile folder."""

SINGLE_TABLE_KEY: Final = "profiles"
"""The key under which a single file with a non-standard name is read.

Such a file holds the active power of both loads and static generators.
"""

MINUTES_PER_DAY: Final = 24 * 60


def read_profiles(
    net: Any, files: Mapping[str, bytes], time_zone: str
) -> tuple[Profiles, Horizon, Diagnostics]:
    """Read the power profiles of a net's elements, and the horizon that they cover.

    Parameters
    ----------
    net
        A pandapower net. Columns are named like its elements, or ``load 3`` and ``sgen 0``.
    files
        The file contents by name: some of :data:`FILES`, or one table with any other name.
    time_zone
        The time zone of timestamps that have no offset.

    Returns
    -------
    The profiles, the horizon and the warnings. A load without a reactive power profile keeps its
    power factor.

    Raises
    ------
    ScenarioError
        If the tables are invalid. All validation errors are listed.
    """
    diagnostics = Diagnostics()
    tables = match_files(files, tuple(FILES), diagnostics)
    if not tables and len(files) == 1:
        ((name, data),) = files.items()
        tables = {SINGLE_TABLE_KEY: InputFile(name, data, "MW")}
    if not tables:
        diagnostics.add_error("profiles", "no table was found", f"one of {', '.join(FILES)}")
        raise ScenarioError(diagnostics.errors)
    horizon = _horizon(net, tables, time_zone, diagnostics)
    profiles: dict[tuple[str, str], dict[int, Floats]] = {}
    if horizon is not None:
        # The scenario reader's state, used here only to parse and resample the tables.
        draft = PartialScenario(tables, diagnostics, horizon=horizon)
        for file in tables:
            _read_table(draft, file, _columns(net, file), profiles)
    if diagnostics.errors or horizon is None:
        raise ScenarioError(diagnostics.errors)
    _keep_power_factor(net, profiles)
    return profiles, horizon, diagnostics


def _columns(net: Any, file: str) -> dict[str, tuple[str, str, int]]:
    """Map each accepted column name of a file to the net's table, column and element index."""
    kinds = [FILES[file][:2]] if file in FILES else [("load", "p_mw"), ("sgen", "p_mw")]
    listed = [(kind, index, row) for kind in kinds for index, row in active_elements(net, kind[0])]
    names = Counter(str(row.get("name")) for _, _, row in listed)
    columns = {}
    for (table, column), index, row in listed:
        columns[f"{table} {index}"] = (table, column, index)
        if file in FILES:
            columns[str(index)] = (table, column, index)
        if isinstance(row.get("name"), str) and names[row["name"]] == 1:
            columns[row["name"].strip()] = (table, column, index)
    return columns


def _horizon(
    net: Any, tables: Mapping[str, InputFile], time_zone: str, diagnostics: Diagnostics
) -> Horizon | None:
    """Return the horizon of the first day in the first table."""
    file = next(iter(tables))
    table = PartialScenario(tables, Diagnostics()).read_time_series(
        file, list(_columns(net, file)), "MW"
    )
    column = next((name for name in TIME_COLUMNS if table and name in table.header), "")
    if table is None or not column or len(table.rows) < 2:
        diagnostics.add_error(
            tables[file].name, "is not a time series", "add a column interval or time"
        )
        return None
    if not parse_number(table.rows[1].cells[column])[1]:
        minutes = MINUTES_PER_DAY / len(table.rows)
        if minutes not in NUMBERED_ROW_MINUTES:
            problem = f"counts {len(table.rows)} intervals, which do not fill a day"
            diagnostics.add_error(
                tables[file].name, problem, "24 hours, 96 quarter hours, or times"
            )
            return None
        return Horizon(
            start="2016-01-01T00:00:00+01:00",
            interval_minutes=int(minutes),
            interval_count=len(table.rows),
        )
    return _horizon_from_timestamps(table, column, time_zone, diagnostics)


def _horizon_from_timestamps(
    table: Table, column: str, time_zone: str, diagnostics: Diagnostics
) -> Horizon | None:
    texts = [row.cells[column] for row in table.rows[:2]]
    if column == "date" and "time" in table.header:
        texts = [f"{row.cells['date']} {row.cells['time']}" for row in table.rows[:2]]
    first, second = (parse_time(text, date.max)[0] for text in texts)
    if first is None or second is None:
        diagnostics.add_error(
            table.cell_location(table.rows[0].line, column),
            "is not a time",
            "e.g. 2026-06-15 00:00",
        )
        return None
    minutes = round((second - first).total_seconds() / 60.0)
    settings = {"start": texts[0], "interval_minutes": max(minutes, 1), "time_zone": time_zone}
    return read_horizon(settings, diagnostics)


def _read_table(
    draft: PartialScenario,
    file: str,
    columns: dict[str, tuple[str, str, int]],
    profiles: dict[tuple[str, str], dict[int, Floats]],
) -> None:
    """Add the series of one table."""
    unit = FILES[file][2] if file in FILES else "MW"
    table = draft.read_time_series(file, list(columns), unit)
    if table is None:
        return
    for column in table.header:
        if column not in columns and column not in TIME_COLUMNS:
            location = f"{table.file} row {table.header_line}, column {column}"
            draft.diagnostics.add_error(
                location, "is not an element of the net", suggest_name(column, columns)
            )
    present = [name for name in columns if name in table.header]
    values = draft.series_values(table, present)
    if values is not None:
        for name, series in zip(present, values, strict=True):
            kind, column, index = columns[name]
            profiles.setdefault((kind, column), {})[index] = series


def _keep_power_factor(net: Any, profiles: dict[tuple[str, str], dict[int, Floats]]) -> None:
    """Derive missing reactive power profiles of loads at a constant power factor."""
    reactive = profiles.setdefault(("load", "q_mvar"), {})
    active_profiles = profiles.get(("load", "p_mw"), {})
    for index, row in active_elements(net, "load"):
        rated = number_in(row, "p_mw", 0.0)
        if index in active_profiles and index not in reactive and rated:
            reactive[index] = np.asarray(
                active_profiles[index] * number_in(row, "q_mvar", 0.0) / rated
            )
