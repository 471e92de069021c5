"""Forecast one day from recorded tables, as a scenario folder that ``veilgrid run`` can plan."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import date, timedelta
from pathlib import Path
from typing import Any, Final

import numpy as np

from veilgrid.errors import Finding, InputError
from veilgrid.forecast.history import open_history, parse_date
from veilgrid.forecast.outlook import (
    Outlook,
    SeriesKey,
    forecast_scenario,
    measured_series,
    with_series,
)
from veilgrid.forecast.profiles import HISTORY_DAYS
from veilgrid.forecast.rolling import (
    LOOK_AHEAD_HOURS,
    SESSION_MARK,
    cut,
    device_name,
    expand_sessions,
    extend,
    horizon_end,
    relax_unreachable,
)
from veilgrid.grid.network import Floats
from veilgrid.scenario.scenario import Scenario
from veilgrid.tables.reader import csv_text

QUANTILES: Final = (0.1, 0.5, 0.9)
QUANTILE_FILE: Final = "quantiles/forecast.csv"
HOURS_MAX: Final = 168


@dataclass(frozen=True, kw_only=True)
class DayForecast:
    """The forecast from the start of a day, and what a user should know about it."""

    day: date
    outlook: Outlook = field(repr=False)
    warnings: tuple[Finding, ...] = ()

    def files(self) -> dict[str, bytes]:
        """Return the scenario folder of the expected values, and the table of quantiles."""
        scenario = self.outlook.scenario
        times = [time.isoformat() for time in scenario.horizon.local_times()]
        rows = []
        for (table, name), forecast in self.outlook.series.items():
            if forecast.mean.any() or forecast.errors.any():
                values = np.vstack([forecast.mean, forecast.quantiles(QUANTILES)])
                values = values if table == "load_q_mvar" else np.maximum(values, 0.0)
                series = table.replace("_m", "_k")
                for time, row in zip(times, np.round(1e3 * values.T, 4).tolist(), strict=True):
                    rows.append((series, name, time, *row))
        header = ("series", "name", "time", "mean", *(f"p{100 * level:g}" for level in QUANTILES))
        return {**scenario.files(), QUANTILE_FILE: csv_text(header, rows).encode()}


def forecast_day(
    scenario: str | Path | Scenario,
    day: str | date | None = None,
    *,
    hours: float | None = None,
    forecasts: str | Path | None = None,
) -> DayForecast:
    """Forecast from the start of a day, using only the readings before it.

    Parameters
    ----------
    scenario
        Its tables hold the meter history.
    day
        By default the day after the last whole day of readings.
    hours
        Length of the horizon. By default it extends 12 hours beyond the day, and to the end of
        every window that opens during the day.
    forecasts
        A folder of external forecasts, named like the measured tables.

    Raises
    ------
    InputError
        The tables break rules, or the history before the day is too short.
    """
    if hours is not None and not 0.0 < hours <= HOURS_MAX:
        raise InputError([Finding("--hours", f"is {hours:g}, but must be in (0, {HOURS_MAX}]")])
    history = open_history(scenario, forecasts, days_ahead=HISTORY_DAYS + HOURS_MAX // 24)
    latest = history.last_day + timedelta(1)
    first = latest if day is None else parse_date(day, "--day")
    if (first - latest).days >= HISTORY_DAYS:
        problem = f"is {first}, but the readings end on {history.last_day}"
        raise InputError([Finding("--day", problem, f"choose {latest}, or add recent readings")])
    known, start = history.scenario.horizon.interval_count, history.start_of(first)
    end, step = history.start_of(first + timedelta(1)), history.scenario.horizon.hours
    sessions = expand_sessions(history.scenario, start, end + round(HOURS_MAX / step))
    stop = horizon_end(sessions, end, LOOK_AHEAD_HOURS)
    stop = stop if hours is None else start + max(round(hours / step), 1)
    warnings = history.check_history(first, 1, "--day")

    def padded(series: Mapping[SeriesKey, Floats]) -> dict[SeriesKey, Floats]:
        missing = np.full(max(stop - known, 0), np.nan)
        return {key: np.append(values, missing) for key, values in series.items()}

    readings = padded(measured_series(history.scenario))
    recorded = with_series(extend(history.scenario, stop), readings)
    outlook = forecast_scenario(
        recorded,
        start,
        stop,
        horizon=cut(extend(sessions, stop), start, stop),
        external=padded(history.external),
        prices_until=known,
    )
    if stop > known:
        since = f"{recorded.horizon.local_time(max(known, start)):%Y-%m-%d %H:%M}"
        problem = f"has no prices from {since} on; they are estimated from earlier days"
        warnings.append(Finding("the tariff", problem, "forecast again once they are published"))
    expected, relaxed = relax_unreachable(outlook.scenario)
    warnings += [
        Finding(f"device {name}", "cannot reach its target, which was lowered") for name in relaxed
    ]
    expected = replace(expected, name=f"{expected.name}-{first}", devices=_named_sessions(expected))
    return DayForecast(
        day=first,
        outlook=replace(outlook, scenario=expected),
        warnings=(*history.scenario.remarks, *warnings),
    )


def _named_sessions(scenario: Scenario) -> tuple[Any, ...]:
    """Give the first session of a device its name, and number any further ones."""
    counts: dict[str, int] = {}
    devices: list[Any] = list(scenario.devices)
    for index, device in enumerate(devices):
        if SESSION_MARK in device.name:
            name = device_name(device.name)
            counts[name] = counts.get(name, 0) + 1
            devices[index] = replace(device, name=name + f" ({counts[name]})" * (counts[name] > 1))
    return tuple(devices)
