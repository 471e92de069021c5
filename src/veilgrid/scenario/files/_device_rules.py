"""The columns of ``devices.csv`` for windows, phases and shared equipment, and ``cop.csv``."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from veilgrid.grid.devices import Battery, Device, FlexibleLoad, HeatPump
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.grid.site import ALL_PHASES, PHASES
from veilgrid.grid.site_rules import OWN_INVERTER, behind_inverters, rule_findings
from veilgrid.grid.windows import MINUTES_A_DAY, Window, windows_in
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.resample import ROW_COLUMNS
from veilgrid.scenario.timestamps import times_of
from veilgrid.tables.reader import (
    Notes,
    Row,
    Table,
    csv_text,
    figure,
    format_names,
    quote_text,
    suggest_name,
)

COP_FILE: Final = "cop.csv"

PHASE_WORDS: Final = {
    **{phase.lower(): phase for phase in PHASES},
    **dict(zip("abc", PHASES, strict=True)),
    **dict.fromkeys((ALL_PHASES, "abc", "l1l2l3", "l123", "threephase"), ALL_PHASES),
}
"""Accepted spellings. A digit is not among them: 3 may mean the third phase or three phases."""
PHASE_ADVICE: Final = "write L1, L2, L3, or all for a three-phase connection"


def read_phase(text: str) -> str | None:
    """Return the phase that a cell names; ``None`` if it names none."""
    return PHASE_WORDS.get("".join(filter(str.isalnum, text.lower())))


def resolve_daily_window(
    table: Table, row: Row, values: dict[str, Any], reading: PartialScenario
) -> None:
    """Make a window whose times have no date recur daily, unless the row sets ``window_daily``."""
    horizon, start, end = reading.horizon, values.get("window_start"), values.get("window_end")
    if row.cells["kind"] == Battery.kind and not start and not end:
        values.pop("window_start", None)  # Some tables fill unused cells with zeros.
        values.pop("window_end", None)
        return
    if horizon is None or start is None or end is None or "window_daily" in values:
        return
    texts = row.cells["window_start"], row.cells["window_end"]
    if all(_is_time_of_day(text, horizon) for text in texts):
        if end <= start:
            end = values["window_end"] = horizon.days_later(end, 1)
        if windows_in(horizon, start, end, is_daily=True) != (Window(start, end),):
            values["window_daily"] = True
    elif horizon.minutes >= 2 * MINUTES_A_DAY - 60 and end <= horizon.days_later(start, 1):
        reading.notes.remark(
            table.at(row.line, "window_start"),
            "the window holds only once, although the horizon has several days",
            "times without a date, such as 17:00, or window_daily = 1 repeat it every day",
        )


def _is_time_of_day(text: str, horizon: Horizon) -> bool:
    """Return whether a cell is a time of day without a date."""
    today, tomorrow = (horizon.local_time(horizon.days_later(0, day)).date() for day in (0, 1))
    return ":" in text and times_of(text, today)[0] != times_of(text, tomorrow)[0]


def convert_bidirectional_charger(
    table: Table, row: Row, values: dict[str, Any], notes: Notes
) -> None:
    """Turn the values of an ``ev_charger`` that can discharge into those of a battery.

    Without ``energy_initial_mwh`` the content of the car's battery is unknown. Energy is then
    counted from its arrival, so that the car feeds back only what it has charged since.
    """
    required, location = (
        values.pop("energy_required_mwh", 0.0),
        table.at(row.line, "discharge_max_mw"),
    )
    if "energy_initial_mwh" in values:
        problem = "the car feeds back, so it is planned as a battery with a window"
        advice = ""
    else:
        values.setdefault("energy_max_mwh", required)
        problem = "the car feeds back only what it has charged since its arrival"
        advice = "state energy_initial_kwh, energy_min_kwh and energy_max_kwh so it can export more"
    if "discharge_efficiency" not in values and "charge_efficiency" in values:
        values["discharge_efficiency"] = values["charge_efficiency"]
        problem += "; its discharge_efficiency is taken to be its charge_efficiency"
    departure = values.get("energy_initial_mwh", 0.0) + required
    values["energy_final_min_mwh"] = max(values.get("energy_final_min_mwh", 0.0), departure)
    notes.remark(location, problem, advice)


def read_cops(reading: PartialScenario) -> dict[str, Floats]:
    """Read the coefficients of performance by interval, (interval,) by heat pump."""
    rows = {row.cells["device"]: row for row, _ in reading.devices}
    pumps = [name for name, row in rows.items() if row.cells["kind"] == HeatPump.kind]
    table = reading.by_interval(COP_FILE, pumps)
    if table is None:
        return {}
    for column in table.header:
        location = table.at(table.head, column)
        if column in pumps and rows[column].cells.get("cop"):
            reading.notes.remark(location, "replaces the constant cop of devices.csv")
        elif column not in (*pumps, *ROW_COLUMNS):
            advice = suggest_name(column, pumps) or "name each column after a heat_pump"
            reading.notes.fault(location, f"devices.csv has no heat_pump {column}", advice)
    present = [name for name in pumps if name in table.header]
    values = reading.values(table, present, _cop_problem)
    return {} if values is None else dict(zip(present, values, strict=True))


def _cop_problem(cop: float) -> str:
    return "" if 0.0 < cop <= 30.0 else f"is {cop:g}, must be above 0 and at most 30"


def series_text(columns: Mapping[str, Floats]) -> str:
    """Return the CSV text of a table with one row per interval."""
    lines = zip(*(map(figure, series.tolist()) for series in columns.values()), strict=True)
    return csv_text(("interval", *columns), ((t, *line) for t, line in enumerate(lines)))


def check_site_rules(table: Table, devices: Sequence[Device], reading: PartialScenario) -> None:
    """Check the references between devices, and report how inverters and windows are applied."""
    line_by_device = {row.cells["device"]: row.line for row, _ in reading.devices}
    sites: dict[str, list[Device]] = {}
    for device in devices:
        sites.setdefault(device.bus, []).append(device)
    for site_devices in sites.values():
        for device, finding in rule_findings(site_devices):
            location = table.at(line_by_device[device.name], finding.where)
            reading.notes.fault(location, finding.problem, finding.advice)
        for inverter, members in behind_inverters(site_devices).items():
            location = table.at(line_by_device[inverter.name], "kind")
            _report_inverter(location, inverter.name, members, site_devices, reading.notes)
    for device in devices if reading.horizon and not reading.notes.findings else ():
        if getattr(device, "window_daily", False) and reading.horizon:
            location = table.at(line_by_device[device.name], "window_end")
            _report_cut_window(location, device, reading.horizon, reading.notes)


def _report_inverter(
    location: str, name: str, members: Sequence[Device], site: Sequence[Device], notes: Notes
) -> None:
    unstated = [device.name for device in site if getattr(device, "inverter", None) == ""]
    if members and members[0].name in unstated:
        problem = f"inverter {name} is taken as the hybrid inverter of "
        advice = f"column inverter says which devices are behind it, or {OWN_INVERTER}"
        notes.remark(location, problem + format_names(device.name for device in members), advice)
    elif not members and unstated:
        problem = f"inverter {name} supplies only reactive power and does not limit "
        advice = f"write {quote_text(name)} or {OWN_INVERTER} in their column inverter"
        notes.remark(location, problem + format_names(unstated), advice)


def _report_cut_window(location: str, device: Any, horizon: Horizon, notes: Notes) -> None:
    windows: Sequence[Window] = device.windows(horizon)
    if any(window.before or window.after for window in windows):
        is_on_off = isinstance(device, FlexibleLoad) and device.is_switched
        rule = "it runs in the larger part" if is_on_off else "each part takes its share"
        problem = f"the horizon cuts the daily window of {device.name}: {rule}"
        problem += "" if is_on_off else " of the energy"
        notes.remark(
            location, problem, "a horizon that starts outside the window plans it as a whole"
        )
