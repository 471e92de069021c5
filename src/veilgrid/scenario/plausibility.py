"""Check that the numbers of a scenario are plausible, to catch wrong units such as kW for MW.

A value is rejected only if no network could carry it. Merely unusual values get a warning. Both are
reported to ``draft``, the state of the scenario's reader.
"""

from typing import Any, Final

import numpy as np

from veilgrid.grid.devices import Battery, Device
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.lindistflow import linear_flows
from veilgrid.grid.network import Branch, Floats, Integers, Network
from veilgrid.scenario.partial import PartialScenario
from veilgrid.tables.reader import Diagnostics, Row, format_more_rows, format_names
from veilgrid.tables.units import format_power

POWER_PER_KV = 8.0
"""The largest plausible site power in MW per kV of nominal voltage, about 4.6 kA."""
OHM_PER_KV = 5.0
"""The largest plausible impedance in Ohm per kV. Such a branch carries less than kV/10 MW."""
RATING_PER_KV = 40.0
"""The largest plausible branch rating in MVA per kV of nominal voltage."""
CHARGING_PER_KV_SQUARED = 0.05
"""The largest plausible line charging in Mvar per squared kV of nominal voltage."""
PRICE_MAX = 50_000.0
"""A price in currency/MWh above every market's cap in the :data:`MAJOR_CURRENCIES`."""
OTHER_CURRENCY_PRICE_MAX = 50_000_000.0
MAJOR_CURRENCIES = ("EUR", "USD", "GBP", "CHF", "CNY", "AUD", "CAD", "DKK", "SEK", "NOK", "PLN")
VOLTAGE_SQUARED_RANGE = (0.25, 2.25)
"""The plausible squared voltages in per-unit under the loads alone, by LinDistFlow."""
SPIKE_FACTOR = 300.0
"""A load or price that exceeds the median of its series by this factor may be a typing error."""
LOW_VOLTAGE_MAX_KV = 1.0
LOW_VOLTAGE_MEAN_MW = 0.05
LOW_VOLTAGE_PEAK_MW = 0.25
LOW_VOLTAGE_STORAGE_MWH = 1.0
"""Mean load, peak power and storage that few sites on a low-voltage network exceed."""
FORECAST_TO_RATING_MAX = 2.0
"""The largest plausible ratio of a forecast to the rating of its plant."""
CUMULATIVE_LENGTH_MIN = 20
"""The number of intervals within which a real load decreases at least once."""
BATTERY_HOURS_MAX = 500.0
"""The largest plausible duration of a battery at full power, in hours."""
KW_ADVICE: Final = 'if the values are in kW, write power_unit = "kW" in scenario.toml'


def check_plausible(scenario_fields: dict[str, Any], draft: PartialScenario) -> None:
    """Report values that are wrong by orders of magnitude.

    ``scenario_fields`` holds the fields of a scenario that has passed all other checks.
    """
    network, diagnostics = scenario_fields["network"], draft.diagnostics
    error_count = len(diagnostics.errors)
    kilovolt = {bus.name: kv for bus, kv in zip(network.buses, network.nominal_kv, strict=True)}
    for line, branch in (draft.branches or ()) if draft.branch_rows else ():
        ends = kilovolt[branch.parent], kilovolt[branch.child]
        _check_branch(draft.branch_rows[line], branch, ends, network.base_mva, diagnostics)
    rows = {row.cells["device"]: row for row, _ in draft.devices}
    for device in scenario_fields["devices"]:
        limit = POWER_PER_KV * kilovolt[device.bus]
        _check_device(device, rows[device.name].line, limit, scenario_fields["currency"], draft)
        _check_window(rows[device.name], scenario_fields["horizon"], diagnostics)
    for file, name in (("load_p_mw.csv", "load_p_mw"), ("load_q_mvar.csv", "load_q_mvar")):
        if file in draft.files:
            _check_loads(file, scenario_fields[name], network, draft)
    _check_prices(scenario_fields, draft)
    if len(diagnostics.errors) == error_count:
        _check_voltages(scenario_fields, draft)
        _check_low_voltage_sizes(scenario_fields, draft)
        _check_peak_charges(scenario_fields, draft)


def power_ceiling(device: Device, network: Network) -> float:
    """Return the power in MW above which a reported forecast of a device cannot be right."""
    rating = float(getattr(device, "p_max_mw", np.inf))
    if 0.0 < rating < np.inf:
        return FORECAST_TO_RATING_MAX * rating
    kilovolt = float(network.nominal_kv[[bus.name for bus in network.buses].index(device.bus)])
    forecast_ceiling = FORECAST_TO_RATING_MAX * float(np.max(getattr(device, "available_mw", 0.0)))
    is_low = kilovolt <= LOW_VOLTAGE_MAX_KV
    return max(forecast_ceiling, LOW_VOLTAGE_PEAK_MW) if is_low else POWER_PER_KV * kilovolt


def _check_low_voltage_sizes(scenario_fields: dict[str, Any], draft: PartialScenario) -> None:
    """Warn of loads and devices that a low-voltage network can carry but hardly ever has."""
    network, diagnostics = scenario_fields["network"], draft.diagnostics
    low_voltage_loads = {
        str(bus.name): load
        for bus, kv, load in zip(
            network.buses, network.nominal_kv, scenario_fields["load_p_mw"], strict=True
        )
        if kv <= LOW_VOLTAGE_MAX_KV
    }
    large = [
        name
        for name, load in low_voltage_loads.items()
        if load.mean() > LOW_VOLTAGE_MEAN_MW or load.max() > LOW_VOLTAGE_PEAK_MW
    ]
    advice = "if the numbers are kW or kWh, say so in the name of the file or column"
    if large:
        load = low_voltage_loads[large[0]]
        problem = (
            f"is {format_power(load.max())}, with a mean of {format_power(load.mean())}: "
            "implausibly large for a home on a low-voltage network; "
            f"this concerns {format_names(large)}"
        )
        diagnostics.add_warning(
            draft.cell_location("load_p_mw.csv", int(load.argmax()), large[0]), problem, advice
        )
    lines = {row.cells["device"]: row.line for row, _ in draft.devices}
    powers = ("p_max_mw", "charge_max_mw", "discharge_max_mw", "available_mw", "heat_mw")
    limits = dict.fromkeys(powers, LOW_VOLTAGE_PEAK_MW) | {
        "energy_max_mwh": LOW_VOLTAGE_STORAGE_MWH
    }
    for device in (
        device for device in scenario_fields["devices"] if device.bus in low_voltage_loads
    ):
        sizes = {name: float(np.max(getattr(device, name, 0.0))) for name in limits}
        for name in [name for name in limits if limits[name] < sizes[name] < np.inf][:1]:
            size = format_power(sizes[name]) + "h" * name.endswith("mwh")
            problem = f"has a {name} of {size}: implausibly large for a low-voltage network"
            diagnostics.add_warning(f"devices.csv row {lines[device.name]}", problem, advice)


def _check_peak_charges(scenario_fields: dict[str, Any], draft: PartialScenario) -> None:
    """Warn if a demand charge is planned on intervals longer than those of the load readings."""
    minutes, file = scenario_fields["horizon"].interval_minutes, draft.files["load_p_mw.csv"].name
    charged = [
        str(contract.bus) for contract in scenario_fields["contracts"] if contract.peak_price > 0.0
    ]
    loads = draft.tables["load_p_mw.csv"].series
    if any(loads[bus].is_averaged for bus in charged if bus in loads):
        problem = f"applies to means over {minutes} minutes, which hide the shorter peaks in {file}"
        advice = "set interval_minutes to the period of the peak charge, usually 15"
        draft.diagnostics.add_warning("contracts.csv column peak_price", problem, advice)


def _check_branch(
    row: Row, branch: Branch, ends: tuple[float, float], base_mva: float, diagnostics: Diagnostics
) -> None:
    where = f"branches.csv row {row.line}, column"
    kilovolt = ends[1]
    base_ohm = kilovolt**2 / base_mva
    limit = OHM_PER_KV * kilovolt
    for column, value in (("r_pu", branch.resistance_pu), ("x_pu", branch.reactance_pu)):
        if value * base_ohm > limit:
            size, advice = (
                f"{value:g}",
                f"per-unit = Ohm divided by {base_ohm:g}; columns r_ohm and x_ohm take Ohm",
            )
            if not row.cells.get(column):
                column = f"{column[0]}_ohm" if row.cells.get(f"{column[0]}_ohm") else "length_km"
                size, advice = row.cells.get(column, size), "check the unit"
            diagnostics.add_error(
                f"{where} {column}",
                f"is {size}, that is {value * base_ohm:.4g} Ohm in a network of "
                f"{kilovolt:g} kV; at most {limit:g} Ohm is plausible",
                advice,
            )
            if column == "length_km":
                break
    if np.isfinite(branch.rating_mva) and branch.rating_mva > RATING_PER_KV * max(ends):
        diagnostics.add_warning(
            f"{where} rating_mva",
            f"is {branch.rating_mva:g}, practically unlimited at {max(ends):g} kV",
            "in MVA, not kVA; an empty cell is unlimited",
        )
    charging = branch.charging_pu * base_mva
    if charging > CHARGING_PER_KV_SQUARED * kilovolt**2:
        diagnostics.add_error(
            f"{where} b_pu",
            f"is {branch.charging_pu:g}, that is {charging:.4g} Mvar of line charging",
            f"per-unit = Siemens times {base_ohm:g}",
        )


def _check_device(
    device: Device, line: int, limit: float, currency: str, draft: PartialScenario
) -> None:
    diagnostics, where = draft.diagnostics, f"devices.csv row {line}, column"
    error_count = len(diagnostics.errors)
    for column in ("p_min_mw", "p_max_mw", "charge_max_mw", "discharge_max_mw", "s_max_mva"):
        value = getattr(device, column, None)
        if value is not None and np.isfinite(value) and value > limit:
            problem = f"is {value:g} MW, more than any site has at this voltage, {limit:g} MW"
            diagnostics.add_error(f"{where} {column}", problem, KW_ADVICE)
    for column, high in (("q_per_p", 10.0), ("cop", 30.0)):
        if abs(getattr(device, column, 0.0)) > high:
            diagnostics.add_warning(
                f"{where} {column}", f"is {getattr(device, column):g}, above {high:g}"
            )
    _check_costs(device, where, currency, diagnostics)
    if isinstance(device, Battery):
        _check_duration(device, where, diagnostics)
    if hasattr(device, "available_mw") and len(diagnostics.errors) == error_count:
        _check_forecast(device, limit, draft)


def _check_window(row: Row, horizon: Horizon, diagnostics: Diagnostics) -> None:
    """Warn of a device's operating window that counts intervals but may be meant in hours."""
    texts = [row.cells.get(column, "") for column in ("window_start", "window_end")]
    if horizon.interval_minutes >= 60 or horizon.minutes < 1440 or not all(map(str.isdigit, texts)):
        return
    if int(texts[1]) <= 24:
        start, end = (f"{horizon.local_time(int(text)):%H:%M}" for text in texts)
        problem = f"counts intervals: the window is from {start} to {end}"
        where = f"devices.csv row {row.line}, column window_end"
        diagnostics.add_warning(
            where, problem, f"write {texts[0]}:00 and {texts[1]}:00 if hours are meant"
        )


def _check_costs(device: Device, where: str, currency: str, diagnostics: Diagnostics) -> None:
    """Warn of marginal costs at full power that exceed any market price."""
    limit = _price_limit(currency)
    powers = ("p_max_mw", "discharge_max_mw", "charge_max_mw")
    sizes = [getattr(device, name, 0.0) for name in powers]
    size = max([size for size in sizes if np.isfinite(size)], default=0.0)
    linear = float(getattr(device, "cost_linear", 0.0))
    quadratic = float(getattr(device, "cost_quadratic", 0.0))
    for column, value, cost in (
        ("cost_linear", linear, abs(linear)),
        ("cost_quadratic", quadratic, quadratic * size),
    ):
        if cost > limit:
            problem = f"is {value:g}, so power costs {cost:g} {currency}/MWh, above any market's"
            diagnostics.add_warning(
                f"{where} {column}", problem, "per MWh and MW, not per kWh or kW"
            )


def _check_duration(battery: Battery, where: str, diagnostics: Diagnostics) -> None:
    power = max(battery.charge_max_mw, battery.discharge_max_mw)
    energy = battery.energy_max_mwh
    if power > 0.0 and energy / power > BATTERY_HOURS_MAX:
        problem = f"is {energy:g} MWh, {energy / power:.4g} hours at {format_power(power)}"
        diagnostics.add_warning(f"{where} energy_max_mwh", problem, "in MWh, not kWh?")
    elif energy > 0.0 and power / energy > BATTERY_HOURS_MAX:
        seconds = 3600.0 * energy / power
        problem = f"is {format_power(power)}, which empties the battery in {seconds:.2g} s"
        diagnostics.add_warning(f"{where} charge_max_mw", problem, "in MW, not kW?")


def _unit_advice(file: str, draft: PartialScenario) -> str:
    """Suggest the next smaller unit for a table whose numbers are too large."""
    unit = draft.files[file].unit.lower() if file in draft.files else ""
    if unit not in ("kw", "kwh", "kvar"):
        return KW_ADVICE
    smaller, stem = unit[1:], file.rpartition("_")[0]
    return f"if the values are in {smaller.replace('w', 'W')}, call the file {stem}_{smaller}.csv"


def _check_forecast(device: Any, limit: float, draft: PartialScenario) -> None:
    available, high = device.available_mw, device.p_max_mw
    peak, interval = float(available.max(initial=0.0)), int(available.argmax())
    location = draft.cell_location("available_mw.csv", interval, device.name)
    if peak > limit:
        problem = f"is {peak:g} MW, more than any site has at this voltage, {limit:g} MW"
        draft.diagnostics.add_error(location, problem, _unit_advice("available_mw.csv", draft))
    elif peak > 1.01 * high:
        problem = f"peaks at {format_power(peak)}, above p_max_mw, {format_power(high)}"
        draft.diagnostics.add_warning(
            location, problem, "the forecast applies; p_max_mw does not limit it"
        )


def _check_loads(file: str, values: Floats, network: Network, draft: PartialScenario) -> None:
    """Reject loads that are impossible at their voltage level, and warn of spikes."""
    limits = POWER_PER_KV * network.nominal_kv
    total = float(np.median(np.abs(values).sum(axis=0)))
    for bus, load, limit in zip(network.buses, values, limits, strict=True):
        size = np.abs(load)
        if _looks_cumulative(load) and not _is_declared_per_row(file, str(bus.name), draft):
            problem = "never decreases and starts high, like a cumulative meter reading"
            advice = "to use differences, write cumulative = true under [[load]] in scenario.toml"
            draft.diagnostics.add_error(
                draft.cell_location(file, 0, str(bus.name)), problem, advice
            )
            continue
        above: Integers = np.flatnonzero(size > limit)
        median_load = float(np.median(size[size > 0.0])) if np.any(size > 0.0) else 0.0
        spikes: Integers = np.flatnonzero(
            (size > SPIKE_FACTOR * median_load) & (size > 0.5 * total)
        )
        if len(above):
            value = f"{load[above[0]]:g} {'Mvar' if file == 'load_q_mvar.csv' else 'MW'}"
            problem = f"is {value}, more than any site has at this voltage, {limit:g}"
            location = draft.cell_location(file, int(above[0]), str(bus.name))
            draft.diagnostics.add_error(
                location, problem + format_more_rows(len(above) - 1), _unit_advice(file, draft)
            )
        elif median_load and 0 < len(spikes) <= 0.1 * len(load):
            spike = format_power(load[spikes[0]])
            problem = f"is {spike}, the bus has {format_power(median_load)} usually"
            location = draft.cell_location(file, int(spikes[0]), str(bus.name))
            draft.diagnostics.add_warning(location, problem, "check the decimal point")


def _is_declared_per_row(file: str, bus: str, draft: PartialScenario) -> bool:
    """Return whether ``cumulative = false`` applies to the series of a bus."""
    return any(
        source.cumulative is False and (not source.columns or bus in source.columns)
        for source in draft.sources.get(file, ())
    )


def _looks_cumulative(values: Floats) -> bool:
    """Return whether values look like cumulative meter readings."""
    increments = np.diff(values)
    is_long = len(values) >= CUMULATIVE_LENGTH_MIN and bool((increments >= 0.0).all())
    is_rising = bool(np.count_nonzero(increments) > 0.2 * len(increments))
    return is_long and is_rising and float(values[0]) > 5.0 * float(increments.sum())


def _price_limit(currency: str) -> float:
    return PRICE_MAX if currency.upper() in MAJOR_CURRENCIES else OTHER_CURRENCY_PRICE_MAX


def _check_prices(scenario_fields: dict[str, Any], draft: PartialScenario) -> None:
    currency, diagnostics = scenario_fields["currency"], draft.diagnostics
    limit = _price_limit(currency)
    for column in ("buy", "sell"):
        prices: Floats = scenario_fields[column]
        median = float(np.median(np.abs(prices)))
        is_high = (
            (np.abs(prices) > SPIKE_FACTOR * median) & (np.abs(prices) > 1000.0) & (median > 0.0)
        )
        above = np.flatnonzero((np.abs(prices) > limit) | is_high)
        if len(above):
            problem = f"is {prices[above[0]]:g} {currency}/MWh, the median is {median:g}"
            location = draft.cell_location("tariff.csv", int(above[0]), column)
            advice = "check the decimal point, unless this is a price cap"
            if median > limit and "price_unit" in draft.settings:
                advice = (
                    f'if prices are per MWh, write price_unit = "{currency}/MWh" in scenario.toml'
                )
            diagnostics.add_warning(location, problem + format_more_rows(len(above) - 1), advice)
    highest = float(np.abs(scenario_fields["buy"]).max())
    if currency.upper() in MAJOR_CURRENCIES and 0.0 < highest < 2.0:
        problem = f"no price exceeds {highest:g} {currency}/MWh"
        advice = f'if prices are per kWh, write price_unit = "{currency}/kWh" in scenario.toml'
        diagnostics.add_warning("tariff.csv column buy", problem, advice)
    count = np.count_nonzero(scenario_fields["sell"] > scenario_fields["buy"])
    if count:
        problem = f"is above buy in {count} intervals, in which each site trades at its own meter"
        diagnostics.add_warning("tariff.csv column sell", problem)


def _check_voltages(scenario_fields: dict[str, Any], draft: PartialScenario) -> None:
    """Reject loads that a network with these impedances cannot carry."""
    network: Network = scenario_fields["network"]
    tree, base = network.tree, network.base_mva
    active, reactive = scenario_fields["load_p_mw"] / base, scenario_fields["load_q_mvar"] / base
    squared = linear_flows(tree, active, reactive).voltage_squared
    low, high = VOLTAGE_SQUARED_RANGE
    bus, interval = np.unravel_index(np.abs(squared - 1.0).argmax(), squared.shape)
    if low <= squared[bus, interval] <= high:
        return
    shared_resistance = np.asarray(
        tree.path[[int(bus)]].multiply(tree.path) @ tree.resistance_pu
    ).ravel()
    dominant_bus = int(np.abs(shared_resistance * active[:, interval]).argmax())
    names = [str(bus.name) for bus in network.buses]
    voltage = float(np.sqrt(max(squared[bus, interval], 0.0)))
    load = format_power(float(scenario_fields["load_p_mw"][dominant_bus, interval]))
    unit = _unit_advice("load_p_mw.csv", draft)
    draft.diagnostics.add_error(
        draft.cell_location("load_p_mw.csv", int(interval), names[dominant_bus]),
        f"is {load}; the loads of this interval put bus {names[int(bus)]} at {voltage:.2f} pu: no "
        "network can be run like this",
        f"{unit}; or is Ohm entered as per-unit in branches.csv?",
    )
