"""Read and check meter readings, and estimate the gaps in a member's own series.

A *member* is a customer of the energy community and has one column of readings. Billing needs the
energy of each interval, so the values of a meter's cumulative counter (its *register*) are
rejected. The tables are parsed by the reader of planning scenarios (`PartialScenario`), and a
`Finding` is one of its errors or warnings.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.billing.totals import MeterSeries
from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.discovery import InputFile
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.resample import TIME_COLUMNS
from veilgrid.tables.reader import (
    TOTALS_LABEL,
    Diagnostics,
    Table,
    format_more_rows,
    merge_repeated_findings,
    parse_number,
)
from veilgrid.tables.units import stem_and_unit, unit_of, unit_symbol

_MISSING_VALUE: Final = re.compile(r"|-|–|n/?a|#n/a|nan|null", re.IGNORECASE)
_CUMULATIVE_ROWS_MIN: Final = 20
_RISING_SHARE_MIN: Final = 0.9
"""A series counts as a register with resets if at least this fraction of its changes are rises."""
_NET_REGISTER_KWH_MIN: Final = 10.0
"""The smallest median reading of a net register, which counts import minus export."""
_NET_REGISTER_SWINGS_MIN: Final = 3.0
"""A net register's median reading is at least this many times its range within a day."""
_PERSISTENCE_MIN: Final = 0.7
"""The smallest fraction of a net register's changes that have the sign of the previous change.

For a load that is pure noise, the fraction is one third.
"""
_HOUSEHOLD_KW: Final = (0.005, 50.0)
"""A member whose average power lies outside this range gets a warning."""
_UNIT_ADVICE: Final = "end the file's name with its unit, as in readings_kwh.csv"
_GAP_ADVICE: Final = "; a row with a time and empty cells is estimated"


@dataclass(frozen=True)
class Readings:
    """A table of meter readings, converted to the intervals of the billing period.

    Attributes
    ----------
    file
        The file's name.
    net_kwh
        The net demand in kWh by column and interval, with NaN in gaps.
    lines
        The file's row number for each interval.
    unit
        The unit that the file's name or an option states, or empty.
    power_columns
        The columns that the file gives as power rather than energy.
    """

    file: str
    net_kwh: dict[str, Floats]
    lines: Sequence[int]
    unit: str = ""
    power_columns: frozenset[str] = frozenset()

    def cell_location(self, interval: int, column: str) -> str:
        """Name a cell for an error message."""
        return f"{self.file} row {self.lines[interval]}, column {column}"


def raise_errors(diagnostics: Diagnostics) -> None:
    """Raise an `InputError` with all errors collected so far, if there are any."""
    if diagnostics.errors:
        raise InputError(merge_repeated_findings(diagnostics.errors))


def readings_file(
    name: str, data: bytes, unit: str = "", diagnostics: Diagnostics | None = None
) -> InputFile:
    """Return a file with the unit that its name contains, or else with the given unit."""
    parts = re.split(r"[\W_]+", name)[1:]
    units = {unit_symbol(stem_and_unit(f"readings_{part}")[1]) for part in parts} - {""}
    stated_unit = units.pop() if len(units) == 1 else ""
    if stated_unit and unit and unit_of(stated_unit) != unit_of(unit) and diagnostics is not None:
        problem = f"is {unit}, but is not used because the name of {name} states {stated_unit}"
        diagnostics.add_warning("--unit", problem, "rename the file if its name is wrong")
    return InputFile(name, data, stated_unit or unit)


def read_header(file: InputFile) -> Table:
    """Read the table without knowing its members or its period.

    Raises
    ------
    InputError
        If the file is not a table.
    """
    scenario = PartialScenario({file.name: file})
    table = scenario.read_time_series(file.name, ())
    if table is None:
        raise InputError(merge_repeated_findings(scenario.diagnostics.errors))
    has_units_row = any(
        unit_symbol(unit_of(cell)) for row in table.rows[:1] for cell in row.cells.values()
    )
    return replace(table, rows=table.rows[1:]) if has_units_row else table


def meter_columns(table: Table, diagnostics: Diagnostics) -> list[str]:
    """Return the names of the columns of readings without their units, and report the others."""
    names = []
    for column in [column for column in table.header if column not in TIME_COLUMNS]:
        cells = {row.cells[column] for row in table.rows}
        filled = [cell for cell in cells if not _MISSING_VALUE.fullmatch(cell)]
        where = f"{table.file} row {table.header_line}, column {column}"
        stem, unit = stem_and_unit(column)
        name = re.sub(r"[\s_,]*[\[(]?\w+[\])]?$", "", column) if unit_symbol(unit) else column
        if TOTALS_LABEL.fullmatch(name):
            diagnostics.add_warning(where, "is not read because it holds totals")
        elif filled and not any(re.match(r"\W*\d", cell) for cell in filled):
            diagnostics.add_warning(where, "is not read because it holds no numbers")
        else:
            names.append(name or stem)
    return names


def read_readings(
    file: InputFile,
    names: Sequence[str],
    horizon: Horizon,
    diagnostics: Diagnostics,
    *,
    required: Sequence[str] = (),
    default_unit: str = "",
    estimates_gaps: bool = True,
) -> Readings:
    """Read those of the named columns that the file has; it must have the ``required`` ones.

    Numbers without a unit are rejected, or read in ``default_unit`` with a warning.
    With ``estimates_gaps``, the advice about a missing row says that empty cells are estimated.

    Raises
    ------
    InputError
        If the unit is unknown, a row is missing or repeated, or a cell holds no number.
    """
    readings = _read(
        replace(file, unit=file.unit or default_unit or "kWh"),
        names,
        horizon,
        diagnostics,
        required,
        _GAP_ADVICE if estimates_gaps else "",
    )
    if not file.unit:
        # The assumed unit makes no difference if the header or the cells state their own.
        other = _read(replace(file, unit="Wh"), names, horizon, Diagnostics())
        values = [np.array(list(variant.net_kwh.values())) for variant in (readings, other)]
        is_assumed = not np.array_equal(values[0], values[1], equal_nan=True)
        if is_assumed and default_unit:
            diagnostics.add_warning(
                file.name, f"states no unit and is read in {default_unit}", _UNIT_ADVICE
            )
        elif is_assumed:
            diagnostics.add_error(
                file.name, "does not state its unit", f"{_UNIT_ADVICE}, or pass --unit"
            )
    raise_errors(diagnostics)
    return replace(readings, unit=file.unit)


def explain_for_billing(
    findings: Sequence[Finding], horizon: Horizon, gap_advice: str = ""
) -> list[Finding]:
    """Replace the table reader's advice about scenario settings with advice about billing."""
    advice = "give every interval of the billing period exactly one row"
    if not horizon.time_zone:
        advice += "; if the clocks change in it, name the time zone with --zone"
    return [
        Finding(
            finding.where,
            finding.problem.replace("the scenario", "the billing period"),
            advice + gap_advice * ("missing" in finding.problem),
        )
        if "scenario.toml" in finding.advice or "has one row" in finding.advice
        else finding
        for finding in findings
    ]


def _read(
    file: InputFile,
    names: Sequence[str],
    horizon: Horizon,
    diagnostics: Diagnostics,
    required: Sequence[str] = (),
    gap_advice: str = "",
) -> Readings:
    scenario = PartialScenario({file.name: file}, horizon=horizon)
    table = scenario.read_time_series(file.name, names, "kW")
    diagnostics.errors += explain_for_billing(scenario.diagnostics.errors, horizon, gap_advice)
    diagnostics.warnings += scenario.diagnostics.warnings
    for name in [name for name in required if table is not None and name not in table.header]:
        diagnostics.add_error(file.name, f"has no column {name}", "add its net demand")
    row_mapping = scenario.alignments.get(file.name)
    if row_mapping is not None and row_mapping.overlap is not None:
        advice = f"give every interval exactly one row{gap_advice}"
        diagnostics.add_error(file.name, "has rows of uneven length", advice)
    if table is None or row_mapping is None or row_mapping.overlap is not None:
        raise InputError(merge_repeated_findings(diagnostics.errors))
    columns = {}
    for name in [name for name in names if name in table.header]:
        power_kw = table.numbers(name)
        unparsed = [
            table.rows[row]
            for row in np.intersect1d(row_mapping.rows, np.isnan(power_kw).nonzero())
        ]
        if invalid := [row for row in unparsed if not _MISSING_VALUE.fullmatch(row.cells[name])]:
            problem = parse_number(invalid[0].cells[name])[1] + format_more_rows(len(invalid) - 1)
            where = f"{file.name} row {invalid[0].line}, column {name}"
            diagnostics.add_error(where, problem, "leave the cell empty if the reading is missing")
        columns[name] = power_kw[row_mapping.rows].mean(axis=1) * horizon.hours
    power_columns = frozenset(columns.keys() - set(table.energy_columns))
    return Readings(file.name, columns, row_mapping.lines, power_columns=power_columns)


def check_plausible(
    readings: Readings,
    names: Sequence[str],
    hours: float,
    power_max_kw: float,
    diagnostics: Diagnostics,
) -> None:
    """Report cumulative meter readings, and readings too large to be in the stated unit."""
    for name in names:
        net_kwh = readings.net_kwh[name]
        known = np.flatnonzero(~np.isnan(net_kwh))
        too_large = np.flatnonzero(np.abs(net_kwh) > power_max_kw * hours)
        advice = "enter the energy of each interval: the difference from row to row"
        if _is_cumulative(np.abs(net_kwh[known]), hours):
            problem = "never falls, so it looks like cumulative meter readings"
            diagnostics.add_error(readings.cell_location(known[0], name), problem, advice)
        elif name not in readings.power_columns and (
            register := _find_register(net_kwh[known], hours)
        ):
            advice += f"; if they are interval values, give them as power in a column {name} [kW]"
            diagnostics.add_error(
                readings.cell_location(known[register[0]], name), register[1], advice
            )
        elif len(too_large):
            energy = net_kwh[too_large[0]]
            problem = (
                f"is read as {energy:g} kWh, an average of {abs(energy) / hours:g} kW, but at most "
                f"{power_max_kw:g} kW is plausible{format_more_rows(len(too_large) - 1)}"
            )
            advice = f"if the unit is wrong, {_UNIT_ADVICE}"
            if readings.unit:
                advice = (
                    f"if the numbers are not in {readings.unit}, replace that unit in the file's "
                    f"name, or state this column's unit in the header, as in {name} [Wh]"
                )
            diagnostics.add_error(readings.cell_location(too_large[0], name), problem, advice)


def warn_of_unusual_size(readings: Readings, hours: float, diagnostics: Diagnostics) -> None:
    """Warn of members that are far larger or smaller than a household; once if most of them are."""
    means_kw = {
        name: float(np.nanmean(np.abs(net_kwh))) / hours
        for name, net_kwh in readings.net_kwh.items()
        if np.nan_to_num(net_kwh).any()
    }
    low, high = _HOUSEHOLD_KW
    typical_kw = float(np.median(list(means_kw.values()) or [low]))
    if not low <= typical_kw <= high:
        problem = f"gives the median member an average power of {typical_kw:.3g} kW"
        diagnostics.add_warning(readings.file, problem, "check that the unit is right")
        return
    for name, mean_kw in means_kw.items():
        if not low <= mean_kw <= high:
            problem = (
                f"has an average power of {mean_kw:.3g} kW, while the median member has "
                f"{typical_kw:.3g} kW"
            )
            advice = f"if this column has another unit, state it in the header, as in {name} [Wh]"
            diagnostics.add_warning(f"{readings.file} column {name}", problem, advice)


def _is_cumulative(values: Floats, hours: float) -> bool:
    return not (np.diff(values) < 0).any() and _counts_up(values, hours)


def _counts_up(values: Floats, hours: float) -> bool:
    """Return whether values rise often, and from a high level or for more than a day and a half."""
    rises = np.diff(values).clip(min=0.0)
    if len(values) < _CUMULATIVE_ROWS_MIN or np.count_nonzero(rises) <= 0.2 * len(rises):
        return False
    return bool(values[0] > 5 * rises.sum() or len(values) * hours > 36)


def _find_register(values: Floats, hours: float) -> tuple[int, str] | None:
    """Recognise a register that also falls; return the index of a value to cite, and the reason.

    Interval energies return to the same level every day and often change direction. A net register,
    which counts import minus export, moves steadily, and only by a small fraction of its value.
    """
    changes = np.diff(np.abs(values))
    falls = np.count_nonzero(changes < 0)
    is_mostly_rising = falls <= (1 - _RISING_SHARE_MIN) * np.count_nonzero(changes)
    if is_mostly_rising and _counts_up(np.abs(values), hours):
        return int(changes.argmin()) + 1, (
            "falls here but rises almost everywhere else, so it looks like cumulative meter "
            "readings that restart"
        )
    signs = np.sign(np.diff(values))
    signs = signs[signs != 0]
    if len(signs) < _CUMULATIVE_ROWS_MIN or np.mean(signs[1:] == signs[:-1]) < _PERSISTENCE_MIN:
        return None
    days = np.array_split(values, max(1, round(len(values) * hours / 24)))
    swing_kwh, level_kwh = np.median([np.ptp(day) for day in days]), np.median(np.abs(values))
    if level_kwh < max(_NET_REGISTER_KWH_MIN, _NET_REGISTER_SWINGS_MIN * swing_kwh):
        return None
    return 0, (
        f"is about {level_kwh:.0f} kWh but moves by only {swing_kwh:.3g} kWh in a day, so it looks "
        "like cumulative meter readings of a net register (import minus export)"
    )


@lru_cache(maxsize=4)
def _minutes_of_day(horizon: Horizon) -> NDArray[np.int64]:
    return np.array([60 * time.hour + time.minute for time in horizon.local_times()])


def fill_gaps(net_kwh: Floats, present: NDArray[np.bool_], horizon: Horizon) -> MeterSeries | None:
    """Estimate a member's missing readings from its other readings; None if it has none.

    A gap gets the mean of the same time on other days, or else a linear interpolation. ``present``
    marks the intervals of the membership, and all other intervals are set to zero.
    """
    known = present & ~np.isnan(net_kwh)
    gaps, filled = np.flatnonzero(present & ~known), np.where(known, net_kwh, 0.0)
    if not known.any():
        return None
    if len(gaps):
        minute = _minutes_of_day(horizon)
        counts, sums = (np.bincount(minute, values)[minute[gaps]] for values in (known, filled))
        interpolated = np.interp(gaps, np.flatnonzero(known), net_kwh[known])
        filled[gaps] = np.where(counts > 0, sums / counts.clip(min=1), interpolated)
    return MeterSeries(filled, len(gaps))
