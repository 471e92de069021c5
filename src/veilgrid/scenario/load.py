"""The files of a scenario folder, read into domain objects; every fault is noted at once."""

import math
from collections.abc import Mapping
from typing import Any

from veilgrid.scenario import members
from veilgrid.scenario.discovery import found_files
from veilgrid.scenario.files.branches import read_branches
from veilgrid.scenario.files.buses import network_of, read_buses
from veilgrid.scenario.files.contracts import CONTRACT_FILES, read_contracts
from veilgrid.scenario.files.devices import OPTIONAL_DEVICE_FILES, built_devices, read_device_rows
from veilgrid.scenario.files.time_series import read_device_series, read_loads, read_tariff
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.plausibility import check_plausible
from veilgrid.scenario.settings import FILE as SETTINGS_FILE
from veilgrid.scenario.settings import read_settings
from veilgrid.scenario.time_axis import horizon_of
from veilgrid.tables.reader import Notes, several

REQUIRED_FILES = {
    "scenario.toml": "names the horizon, the currency and the substation",
    "buses.csv": "lists the buses",
    "branches.csv": "lists the branches; to plan without a network, leave out the voltage limits",
    "devices.csv": "lists the devices; a header alone is enough if there are none",
    "load_p_mw.csv": "holds the active load of each bus",
    "load_q_mvar.csv": "holds the reactive load of each bus; load_power_factor may stand for it",
    "tariff.csv": "holds the prices at the substation",
}
DEVICE_SERIES_FILES = ("available_mw.csv", "heat_mw.csv")
FILES = (*REQUIRED_FILES, *DEVICE_SERIES_FILES, *OPTIONAL_DEVICE_FILES, *CONTRACT_FILES)


def read_files(
    files: Mapping[str, bytes], *, best_effort: bool = False
) -> tuple[dict[str, Any] | None, Notes]:
    """Read a scenario from the contents of its files.

    Returns
    -------
    The fields of a Scenario, ``None`` if anything was found; and all notes.
    """
    notes = Notes()
    reading = PartialScenario(found_files(files, FILES, notes), notes, best_effort)
    if SETTINGS_FILE in reading.files:
        reading.settings = read_settings(reading.files[SETTINGS_FILE].data, notes)
        reading.horizon = horizon_of(reading.settings, notes)
    members.settle_base_voltage(reading)
    _check_required_files(reading)
    _tell_units(reading)
    _read_network(reading)
    read_device_rows(reading)
    load_p, load_q = read_loads(reading, "load_p_mw.csv"), read_loads(reading, "load_q_mvar.csv")
    if load_p is not None and "load_q_mvar.csv" not in reading.files:
        load_q = load_p * math.tan(math.acos(reading.settings.get("load_power_factor", 1.0)))
    for kind_file in DEVICE_SERIES_FILES:
        read_device_series(reading, kind_file)
    devices = built_devices(reading)
    tariff = read_tariff(reading)
    contracts = read_contracts(reading)
    members.name_member_list(reading)
    if notes.findings or reading.horizon is None or tariff is None:
        return None, notes
    if load_p is None or load_q is None or reading.buses is None or reading.branches is None:
        return None, notes
    parts = {
        "name": reading.settings["name"],
        "description": reading.settings.get("description", ""),
        "horizon": reading.horizon,
        "currency": reading.settings["currency"],
        "network": network_of(reading, reading.buses, reading.branches),
        "devices": tuple(devices),
        "load_p_mw": load_p,
        "load_q_mvar": load_q,
        "buy": tariff[0],
        "sell": tariff[1],
        "contracts": contracts,
    }
    check_plausible(parts, reading)
    return (None if notes.findings else parts), notes


def _check_required_files(reading: PartialScenario) -> None:
    optional = set(members.NETWORK_FILES if members.lacks_network(reading) else ())
    if "load_power_factor" in reading.settings or not reading.settings:
        optional.add("load_q_mvar.csv")
    for file, role in REQUIRED_FILES.items():
        if file not in reading.files and file not in optional:
            reading.notes.fault(file, "is missing", f"it {role}")


def _read_network(reading: PartialScenario) -> None:
    if members.lacks_network(reading):
        read_buses(reading, has_network=False)
        members.infer_members(reading)
        members.connect_members(reading)
    else:
        read_buses(reading)
        _take_slack(reading)
        read_branches(reading)


def _take_slack(reading: PartialScenario) -> None:
    """Let the bus of kind slack be the substation where the settings do not name it."""
    marked = [str(bus.name) for bus in reading.buses or () if bus.kind == "slack"]
    if len(marked) == 1:
        reading.settings.setdefault("slack_bus", marked[0])


def _tell_units(reading: PartialScenario) -> None:
    """Remark files whose names end with another unit than the one that the settings state."""
    unit = reading.settings.get("power_unit", "MW")
    names = [one.name for one in reading.files.values() if one.unit.lower() in ("mw", "mvar")]
    if unit != "MW" and names:
        problem = f"is {unit}: so are {several(names)} read, whatever their names end with"
        reading.notes.remark(f"{SETTINGS_FILE} key power_unit", problem)
