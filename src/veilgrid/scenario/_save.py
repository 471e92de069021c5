"""A scenario as the contents of its files; reading them back gives the same scenario."""

from veilgrid.scenario.content import Content
from veilgrid.scenario.files.branches import written_branches
from veilgrid.scenario.files.buses import written_buses
from veilgrid.scenario.files.contracts import written_contracts
from veilgrid.scenario.files.devices import written_cops, written_devices
from veilgrid.scenario.files.time_series import written_series
from veilgrid.scenario.settings import written_settings


def written(scenario: Content) -> dict[str, str]:
    """Return name and text of each file of the scenario's folder."""
    return {
        "scenario.toml": written_settings(scenario),
        "buses.csv": written_buses(scenario),
        "branches.csv": written_branches(scenario),
        "devices.csv": written_devices(scenario),
        **written_series(scenario),
        **written_cops(scenario),
        **written_contracts(scenario),
    }
