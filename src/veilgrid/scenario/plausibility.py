"""Check that the numbers of a scenario are plausible, to catch wrong units such as kW for MW.

A value is rejected only if no network could carry it. Merely unusual values get a warning.
"""

from typing import Any, Final

import numpy as np

from veilgrid.grid.devices import Battery, Device
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.lindistflow import flows
from veilgrid.grid.network import Branch, Floats, Integers, Network
from veilgrid.scenario.partial import PartialScenario
from veilgrid.tables.reader import Notes, Row, format_more_rows, format_names
from veilgrid.tables.units import format_power

POWER_PER_KV = 8.0
"""The largest plausible site power in MW per kV of nominal voltage, about 4.6 kA."""
OHM_PER_KV = 5.0
"""The largest plausible impedance in Ohm per kV. Such a branch carries less than kV/10 MW."""
RATING_PER_KV = 40.0
CHARGING_PER_KV_SQUARED = 0.05
PRICE_MAX = 50_000.0
"""A price in currency/MWh above every market's cap in the :data:`HARD_CURRENCIES`."""
WEAK_PRICE_MAX = 50_000_000.0
HARD_CURRENCIES = ("EUR", "USD", "GBP", "CHF", "CNY", "AUD", "CAD", "DKK", "SEK", "NOK", "PLN")
VOLTAGE_SQUARED_RANGE = (0.25, 2.25)
SPIKE = 300.0
LOW_VOLTAGE_MAX_KV = 1.0
LOW_VOLTAGE_MEAN_MW = 0.05
LOW_VOLTAGE_PEAK_MW = 0.25
LOW_VOLTAGE_STORAGE_MWH = 1.0
"""Mean load, peak power and storage that few sites on a low-voltage network exceed."""
OVERSIZE = 2.0
"""The largest plausible ratio of a forecast to the rating of its plant."""
REGISTER_MIN = 20
"""The number of intervals within which a real load decreases at least once."""
HOURS_MAX = 500.0
"""The largest plausible duration of a battery at full power, in hours."""
IN_KW: Final = 'if the values are in kW, write power_unit = "kW" in scenario.toml'


def check_plausible(parts: dict[str, Any], reading: PartialScenario) -> None:
    """Report values that are wrong by orders of magnitude.

    ``parts`` holds the fields of a scenario that has passed all other checks.
    """
    network, notes = parts["network"], reading.notes
    error_count = len(notes.findings)
    kilovolt = {bus.name: kv for bus, kv in zip(network.buses, network.nominal_kv, strict=True)}
    for line, branch in (reading.branches or ()) if reading.branch_rows else ():
        ends = kilovolt[branch.parent], kilovolt[branch.child]
        _check_branch(reading.branch_rows[line], branch, ends, network.base_mva, notes)
    rows = {row.cells["device"]: row for row, _ in reading.devices}
    for device in parts["devices"]:
        limit = POWER_PER_KV * kilovolt[device.bus]
        _check_device(device, rows[device.name].line, limit, parts["currency"], reading)
        _check_window(rows[device.name], parts["horizon"], notes)
    for file, name in (("load_p_mw.csv", "load_p_mw"), ("load_q_mvar.csv", "load_q_mvar")):
        if file in reading.files:
            _check_loads(file, parts[name], network, reading)
    _check_prices(parts, reading)
    if len(notes.findings) == error_count:
        _check_voltages(parts, reading)
        _check_low_voltage_sizes(parts, reading)
        _check_peak_charges(parts, reading)


def power_ceiling(device: Device, network: Network) -> float:
    """Return the power in MW above which a reported forecast of a device cannot be right."""
    rating = float(getattr(device, "p_max_mw", np.inf))
    if 0.0 < rating < np.inf:
        return OVERSIZE * rating
    kilovolt = float(network.nominal_kv[[bus.name for bus in network.buses].index(device.bus)])
    forecast_ceiling = OVERSIZE * float(np.max(getattr(device, "available_mw", 0.0)))
    is_low = kilovolt <= LOW_VOLTAGE_MAX_KV
    return max(forecast_ceiling, LOW_VOLTAGE_PEAK_MW) if is_low else POWER_PER_KV * kilovolt


def _check_low_voltage_sizes(parts: dict[str, Any], reading: PartialScenario) -> None:
    """Warn of loads and devices that a low-voltage network can carry but hardly ever has."""
    network, notes = parts["network"], reading.notes
    low_voltage_loads = {
        str(bus.name): load
        for bus, kv, load in zip(network.buses, network.nominal_kv, parts["load_p_mw"], strict=True)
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
        notes.remark(reading.at("load_p_mw.csv", int(load.argmax()), large[0]), problem, advice)
    lines = {row.cells["device"]: row.line for row, _ in reading.devices}
    powers = ("p_max_mw", "charge_max_mw", "discharge_max_mw", "available_mw", "heat_mw")
    limits = dict.fromkeys(powers, LOW_VOLTAGE_PEAK_MW) | {
        "energy_max_mwh": LOW_VOLTAGE_STORAGE_MWH
    }
    for device in (device for device in parts["devices"] if device.bus in low_voltage_loads):
        sizes = {name: float(np.max(getattr(device, name, 0.0))) for name in limits}
        for name in [name for name in limits if limits[name] < sizes[name] < np.inf][:1]:
            size = format_power(sizes[name]) + "h" * name.endswith("mwh")
            problem = f"has a {name} of {size}: implausibly large for a low-voltage network"
            notes.remark(f"devices.csv row {lines[device.name]}", problem, advice)


def _check_peak_charges(parts: dict[str, Any], reading: PartialScenario) -> None:
    """Warn that a peak charge is planned on means over intervals that are longer than a meter's."""
    minutes, file = parts["horizon"].interval_minutes, reading.files["load_p_mw.csv"].name
    charged = [str(contract.bus) for contract in parts["contracts"] if contract.peak_price > 0.0]
    alignments = [reading.places.get(file)]
    alignments += [part.alignment for bus in charged for part in reading.parts.get((file, bus), ())]
    if charged and any(
        alignment and alignment.rows.size > len(alignment.lines) for alignment in alignments
    ):
        problem = f"applies to means over {minutes} minutes, which hide the shorter peaks in {file}"
        advice = "set interval_minutes to the period of the peak charge, usually 15"
        reading.notes.remark("contracts.csv column peak_price", problem, advice)


def _check_branch(
    row: Row, branch: Branch, ends: tuple[float, float], base_mva: float, notes: Notes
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
            notes.fault(
                f"{where} {column}",
                f"is {size}, that is {value * base_ohm:.4g} Ohm in a network of "
                f"{kilovolt:g} kV; at most {limit:g} Ohm is plausible",
                advice,
            )
            if column == "length_km":
                break
    if np.isfinite(branch.rating_mva) and branch.rating_mva > RATING_PER_KV * max(ends):
        notes.remark(
            f"{where} rating_mva",
            f"is {branch.rating_mva:g}, practically unlimited at {max(ends):g} kV",
            "in MVA, not kVA; an empty cell is unlimited",
        )
    charging = branch.charging_pu * base_mva
    if charging > CHARGING_PER_KV_SQUARED * kilovolt**2:
        notes.fault(
            f"{where} b_pu",
            f"is {branch.charging_pu:g}, that is {charging:.4g} Mvar of line charging",
            f"per-unit = Siemens times {base_ohm:g}",
        )


def _check_device(
    device: Device, line: int, limit: float, currency: str, reading: PartialScenario
) -> None:
    notes, where = reading.notes, f"devices.csv row {line}, column"
    error_count = len(notes.findings)
    for column in ("p_min_mw", "p_max_mw", "charge_max_mw", "discharge_max_mw", "s_max_mva"):
        value = getattr(device, column, None)
        if value is not None and np.isfinite(value) and value > limit:
            problem = f"is {value:g} MW, more than any site has at this voltage, {limit:g} MW"
            notes.fault(f"{where} {column}", problem, IN_KW)
    for column, high in (("q_per_p", 10.0), ("cop", 30.0)):
        if abs(getattr(device, column, 0.0)) > high:
            notes.remark(f"{where} {column}", f"is {getattr(device, column):g}, above {high:g}")
    _check_costs(device, where, currency, notes)
    if isinstance(device, Battery):
        _check_duration(device, where, notes)
    if hasattr(device, "available_mw") and len(notes.findings) == error_count:
        _check_forecast(device, limit, reading)


def _check_window(row: Row, horizon: Horizon, notes: Notes) -> None:
    """Warn of a window given in intervals that may have been meant in hours."""
    texts = [row.cells.get(column, "") for column in ("window_start", "window_end")]
    if horizon.interval_minutes >= 60 or horizon.minutes < 1440 or not all(map(str.isdigit, texts)):
        return
    if int(texts[1]) <= 24:
        start, end = (f"{horizon.local_time(int(text)):%H:%M}" for text in texts)
        problem = f"counts intervals: the window is from {start} to {end}"
        where = f"devices.csv row {row.line}, column window_end"
        notes.remark(where, problem, f"write {texts[0]}:00 and {texts[1]}:00 if hours are meant")


def _check_costs(device: Device, where: str, currency: str, notes: Notes) -> None:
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
            notes.remark(f"{where} {column}", problem, "per MWh and MW, not per kWh or kW")


def _check_duration(battery: Battery, where: str, notes: Notes) -> None:
    power = max(battery.charge_max_mw, battery.discharge_max_mw)
    energy = battery.energy_max_mwh
    if power > 0.0 and energy / power > HOURS_MAX:
        problem = f"is {energy:g} MWh, {energy / power:.4g} hours at {format_power(power)}"
        notes.remark(f"{where} energy_max_mwh", problem, "in MWh, not kWh?")
    elif energy > 0.0 and power / energy > HOURS_MAX:
        seconds = 3600.0 * energy / power
        problem = f"is {format_power(power)}, which empties the battery in {seconds:.2g} s"
        notes.remark(f"{where} charge_max_mw", problem, "in MW, not kW?")


def _unit_advice(file: str, reading: PartialScenario) -> str:
    """Suggest the next smaller unit for a table whose numbers are too large."""
    unit = reading.files[file].unit.lower() if file in reading.files else ""
    if unit not in ("kw", "kwh", "kvar"):
        return IN_KW
    smaller, stem = unit[1:], file.rpartition("_")[0]
    return f"if the values are in {smaller.replace('w', 'W')}, call the file {stem}_{smaller}.csv"


def _check_forecast(device: Any, limit: float, reading: PartialScenario) -> None:
    available, high = device.available_mw, device.p_max_mw
    peak, interval = float(available.max(initial=0.0)), int(available.argmax())
    location = reading.at("available_mw.csv", interval, device.name)
    if peak > limit:
        problem = f"is {peak:g} MW, more than any site has at this voltage, {limit:g} MW"
        reading.notes.fault(location, problem, _unit_advice("available_mw.csv", reading))
    elif peak > 1.01 * high:
        problem = f"peaks at {format_power(peak)}, above p_max_mw, {format_power(high)}"
        reading.notes.remark(location, problem, "the forecast applies; p_max_mw does not limit it")


def _check_loads(file: str, values: Floats, network: Network, reading: PartialScenario) -> None:
    """Reject loads that are impossible at their voltage level, and warn of spikes."""
    limits = POWER_PER_KV * network.nominal_kv
    total = float(np.median(np.abs(values).sum(axis=0)))
    for bus, load, limit in zip(network.buses, values, limits, strict=True):
        size = np.abs(load)
        if _counts_up(load) and not _is_declared_per_row(file, str(bus.name), reading):
            problem = "never decreases and starts high, like a cumulative meter reading"
            advice = "to use differences, write cumulative = true under [[load]] in scenario.toml"
            reading.notes.fault(reading.at(file, 0, str(bus.name)), problem, advice)
            continue
        above: Integers = np.flatnonzero(size > limit)
        median_load = float(np.median(size[size > 0.0])) if np.any(size > 0.0) else 0.0
        spikes: Integers = np.flatnonzero((size > SPIKE * median_load) & (size > 0.5 * total))
        if len(above):
            value = f"{load[above[0]]:g} {'Mvar' if file == 'load_q_mvar.csv' else 'MW'}"
            problem = f"is {value}, more than any site has at this voltage, {limit:g}"
            location = reading.at(file, int(above[0]), str(bus.name))
            reading.notes.fault(
                location, problem + format_more_rows(len(above) - 1), _unit_advice(file, reading)
            )
        elif median_load and 0 < len(spikes) <= 0.1 * len(load):
            spike = format_power(load[spikes[0]])
            problem = f"is {spike}, the bus has {format_power(median_load)} usually"
            location = reading.at(file, int(spikes[0]), str(bus.name))
            reading.notes.remark(location, problem, "check the decimal point")


def _is_declared_per_row(file: str, bus: str, reading: PartialScenario) -> bool:
    """Return whether ``cumulative = false`` applies to the series of a bus."""
    return any(
        source.cumulative is False and (not source.columns or bus in source.columns)
        for source in reading.sources.get(file, ())
    )


def _counts_up(values: Floats) -> bool:
    """Return whether values look like cumulative meter readings."""
    increments = np.diff(values)
    is_long = len(values) >= REGISTER_MIN and bool((increments >= 0.0).all())
    is_rising = bool(np.count_nonzero(increments) > 0.2 * len(increments))
    return is_long and is_rising and float(values[0]) > 5.0 * float(increments.sum())


def _price_limit(currency: str) -> float:
    return PRICE_MAX if currency.upper() in HARD_CURRENCIES else WEAK_PRICE_MAX


def _check_prices(parts: dict[str, Any], reading: PartialScenario) -> None:
    currency, notes = parts["currency"], reading.notes
    limit = _price_limit(currency)
    for column in ("buy", "sell"):
        prices: Floats = parts[column]
        median = float(np.median(np.abs(prices)))
        is_high = (np.abs(prices) > SPIKE * median) & (np.abs(prices) > 1000.0) & (median > 0.0)
        above = np.flatnonzero((np.abs(prices) > limit) | is_high)
        if len(above):
            problem = f"is {prices[above[0]]:g} {currency}/MWh, the median is {median:g}"
            location = reading.at("tariff.csv", int(above[0]), column)
            advice = "check the decimal point, unless this is a price cap"
            if median > limit and "price_unit" in reading.settings:
                advice = (
                    f'if prices are per MWh, write price_unit = "{currency}/MWh" in scenario.toml'
                )
            notes.remark(location, problem + format_more_rows(len(above) - 1), advice)
    highest = float(np.abs(parts["buy"]).max())
    if currency.upper() in HARD_CURRENCIES and 0.0 < highest < 2.0:
        problem = f"no price exceeds {highest:g} {currency}/MWh"
        advice = f'if prices are per kWh, write price_unit = "{currency}/kWh" in scenario.toml'
        notes.remark("tariff.csv column buy", problem, advice)
    count = np.count_nonzero(parts["sell"] > parts["buy"])
    if count:
        problem = f"is above buy in {count} intervals, in which each site trades at its own meter"
        notes.remark("tariff.csv column sell", problem)


def _check_voltages(parts: dict[str, Any], reading: PartialScenario) -> None:
    """Reject loads that a network with these impedances cannot carry."""
    network: Network = parts["network"]
    tree, base = network.tree, network.base_mva
    active, reactive = parts["load_p_mw"] / base, parts["load_q_mvar"] / base
    squared = flows(tree, active, reactive).voltage_squared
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
    load = format_power(float(parts["load_p_mw"][dominant_bus, interval]))
    unit = _unit_advice("load_p_mw.csv", reading)
    reading.notes.fault(
        reading.at("load_p_mw.csv", int(interval), names[dominant_bus]),
        f"is {load}; the loads of this interval put bus {names[int(bus)]} at {voltage:.2f} pu: no "
        "network can be run like this",
        f"{unit}; or is Ohm entered as per-unit in branches.csv?",
    )
