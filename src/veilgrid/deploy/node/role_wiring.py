"""What a process of a deployment on disk does on its day: by the scheme that was agreed on."""

from veilgrid.deploy.node.intraday_replan import with_past
from veilgrid.deploy.node.masked_roles import masked
from veilgrid.deploy.node.role import Work
from veilgrid.deploy.node.sealed_roles import sealed
from veilgrid.deploy.settings import Settings
from veilgrid.scenario.folders import open_scenario


def work_of(settings: Settings) -> Work:
    """Read what the process may know of the day, and return what it does.

    Raises
    ------
    InputError
        All that is wrong with the scenario, or between it and the directory.
    SetupError
        The scheme of the deployment has nothing to do for this role, or a file cannot be read.
    """
    if settings.deployment.scheme == "sealed":
        return sealed(settings)
    scenario = open_scenario(settings.scenario)
    base_mva = scenario.network.base_mva
    return masked(settings, with_past(settings, scenario.day(), base_mva), base_mva)
