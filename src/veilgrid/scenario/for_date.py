"""Move a typical day to a date, and apply the tables that were written for that date."""

from collections.abc import Mapping
from dataclasses import replace
from datetime import date, datetime
from typing import Final

from veilgrid.errors import Finding, InputError
from veilgrid.scenario.discovery import concerns, found_files
from veilgrid.scenario.load import FILES
from veilgrid.scenario.scenario import Scenario
from veilgrid.tables.reader import Notes

READINGS: Final = "readings_mw.csv"


def on_date(usual: Scenario, day: str, zone: str, files: Mapping[str, bytes]) -> Scenario:
    """Return the scenario as of another date, from the same time of day on.

    Parameters
    ----------
    usual
        What is the same each day.
    day
        As 2026-06-01.
    zone
        Whose clocks count if the scenario names none; empty: its offset holds.
    files
        Of that date, by name; each table takes the place of the usual one.

    Raises
    ------
    ScenarioError
        All that is wrong with them.
    """
    horizon = replace(usual.horizon, time_zone=usual.horizon.time_zone or zone)
    time = usual.horizon.local_time(0).time()
    start = datetime.combine(date.fromisoformat(day), time, horizon.zone)
    moved = replace(usual, horizon=replace(horizon, start=start.isoformat()))
    if replaced := tables_among(files):
        kept = {name: octets for name, octets in moved.files().items() if name not in replaced}
        moved = Scenario.from_files({**kept, **_concerning(files)})
    end = moved.horizon.local_time(horizon.interval_count)
    if end.utcoffset() == start.utcoffset():
        return moved
    problem = f"clocks change, and the plan keeps its {horizon.interval_count} intervals"
    remark = Finding(day, f"{problem}: it ends at {end:%H:%M}")
    return replace(moved, remarks=(*moved.remarks, remark))


def tables_among(files: Mapping[str, bytes]) -> set[str]:
    """Return which tables of the format some files are, however they are named and saved.

    Raises
    ------
    InputError
        A name is misspelt, or two files are the same table.
    """
    notes = Notes()
    found = found_files(_concerning(files), FILES, notes)
    if notes.findings:
        raise InputError(notes.findings)
    return set(found)


def _concerning(files: Mapping[str, bytes]) -> dict[str, bytes]:
    return {name: octets for name, octets in files.items() if concerns(name, FILES)}


def are_readings(name: str) -> bool:
    """Whether a file of this name is meant to hold meter readings."""
    return concerns(name, (READINGS,))
