"""Serialisation of a scenario to files, from which the same scenario can be read back."""

from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.scenario.files.branches import format_branches
from veilgrid.scenario.files.buses import format_buses
from veilgrid.scenario.files.contracts import format_contracts
from veilgrid.scenario.files.devices import format_cops, format_devices
from veilgrid.scenario.files.time_series import format_time_series
from veilgrid.scenario.settings import format_settings


def format_scenario(scenario: ScenarioData) -> dict[str, str]:
    """Return the text of each file of the scenario's folder, by file name."""
    return {
        "scenario.toml": format_settings(scenario),
        "buses.csv": format_buses(scenario),
        "branches.csv": format_branches(scenario),
        "devices.csv": format_devices(scenario),
        **format_time_series(scenario),
        **format_cops(scenario),
        **format_contracts(scenario),
    }
