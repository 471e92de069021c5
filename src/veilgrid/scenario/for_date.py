"""Move a template scenario to a date, and apply the tables that were written for that date."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import date, datetime
from typing import Final

from veilgrid.errors import ClockChange, InputError
from veilgrid.scenario.discovery import match_files, refers_to_table
from veilgrid.scenario.load import FILES
from veilgrid.scenario.scenario import Scenario
from veilgrid.tables.reader import Diagnostics

READINGS_FILE: Final = "readings_mw.csv"


def move_to_date(typical: Scenario, day: str, zone: str, files: Mapping[str, bytes]) -> Scenario:
    """Return the scenario moved to another date, starting at the same time of day.

    Parameters
    ----------
    typical
        The template: the scenario of a representative day, whose tables apply by default.
    day
        The date, such as ``2026-06-01``.
    zone
        The time zone to use if the scenario has none. If empty, the scenario's offset is kept.
    files
        The files of that date by name. Each table replaces the template's.

    Raises
    ------
    ScenarioError
        If the files are invalid. All validation errors are listed.
    """
    horizon = replace(typical.horizon, time_zone=typical.horizon.time_zone or zone)
    time = typical.horizon.local_time(0).time()
    start = datetime.combine(date.fromisoformat(day), time, horizon.zone)
    moved = replace(typical, horizon=replace(horizon, start=start.isoformat()))
    if replaced := table_names_in(files):
        unchanged = {name: data for name, data in moved.files().items() if name not in replaced}
        moved = Scenario.from_files(
            {**unchanged, **_scenario_files(files)}, own_buses=typical.own_buses
        )
    end = moved.horizon.local_time(horizon.interval_count)
    if end.utcoffset() == start.utcoffset():
        return moved
    problem = f"clocks change, and the plan keeps its {horizon.interval_count} intervals"
    warning = ClockChange(day, f"{problem}: it ends at {end:%H:%M}")
    return replace(moved, remarks=(*moved.remarks, warning))


def table_names_in(files: Mapping[str, bytes]) -> set[str]:
    """Return the standard names of the tables that the files hold, in any spelling and file type.

    Raises
    ------
    InputError
        A name is misspelt, or two files are the same table.
    """
    diagnostics = Diagnostics()
    tables = match_files(_scenario_files(files), FILES, diagnostics)
    if diagnostics.errors:
        raise InputError(diagnostics.errors)
    return set(tables)


def _scenario_files(files: Mapping[str, bytes]) -> dict[str, bytes]:
    return {name: data for name, data in files.items() if refers_to_table(name, FILES)}


def is_readings_file(name: str) -> bool:
    """Return whether a file name denotes a table of meter readings."""
    return refers_to_table(name, (READINGS_FILE,))
