"""The inputs that a process reads before a day is planned under MPC (``sealed``) [deploy 4].

If the deployment has a file of public parameters, every process reads it, and a site
process also reads the scenario of its own buses. Without that file, every process reads the whole
scenario and keeps only the part that its role needs.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from veilgrid.coordination.baselines import fix_standalone_decisions
from veilgrid.coordination.public.public_day import PublicDay, cost_alone, plans_alone
from veilgrid.deploy.daily.calendar import source_intervals
from veilgrid.deploy.day_files import register_horizons
from veilgrid.deploy.member_data import open_member_data
from veilgrid.deploy.node.intraday_replan import fix_elapsed_intervals
from veilgrid.deploy.settings import Settings
from veilgrid.errors import ConfigError, Finding, InputError
from veilgrid.grid.day import Day
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed.register_file import Registered, unfit


@dataclass(frozen=True, slots=True)
class SealedInputs:
    """The inputs of one process for a sealed day.

    Attributes
    ----------
    sites
        The process's sites by bus; empty for other roles.
    alone, costs_alone
        The plan and the cost of each of these sites without coordination.
    hours
        The length of an interval; only a site process knows it.
    """

    registered: Registered
    sites: Mapping[int, Site]
    alone: Mapping[int, Floats]
    costs_alone: Mapping[int, float]
    hours: float = 0.0

    @property
    def day(self) -> str:
        """The name of the day."""
        return self.registered.day

    @property
    def public(self) -> PublicDay:
        """The public parameters."""
        return self.registered.public

    @property
    def buses(self) -> tuple[str, ...]:
        """The names of all buses."""
        return self.registered.buses


def read_sealed_inputs(settings: Settings) -> SealedInputs:
    """Read the inputs that this process may see.

    Raises
    ------
    InputError
        The scenario is invalid or does not match the public parameters.
    SetupError
        The file of public parameters cannot be read, or is not the one that ``deployment.toml``
        names.
    """
    if not settings.deployment.register:
        scenario = open_scenario(settings.scenario)
        day = fix_elapsed_intervals(settings, scenario.day(), scenario.network.base_mva)
        return _select_inputs(settings, Registered.of(scenario), day)
    path = str(settings.register_path)
    parameter_file = _at_clock_times(
        settings, Registered.read(settings.read_public_parameters(), path)
    )
    if settings.me.role != "site":
        return SealedInputs(parameter_file, {}, {}, {})
    if not settings.file.data:
        problem = (
            "is missing; it names the folder with the devices and loads of the process's sites"
        )
        raise ConfigError([Finding(f"{settings.path}, key data", problem, "see docs/deploy.md 4")])
    folder = settings.data_folder
    scenario = open_member_data(folder)
    day = scenario.day()
    findings = [
        Finding(str(folder), problem, "only your numbers may differ from the public parameters")
        for problem in unfit(scenario, day, settings.me.buses, parameter_file)
    ]
    if findings:
        raise InputError(findings)
    return _select_inputs(
        settings, parameter_file, fix_elapsed_intervals(settings, day, parameter_file.base_mva)
    )


def _at_clock_times(settings: Settings, registered: Registered) -> Registered:
    """Keep a fixed tariff at its wall-clock times on the day of a clock change.

    The public parameters hold no start time, so they are assumed to cover one day from midnight.
    """
    register, planning_run = registered.public.register, settings.turn
    if planning_run is None or not (
        horizons := register_horizons(settings, planning_run, register.interval_count)
    ):
        return registered
    index = source_intervals(*horizons)
    register = replace(register, buy=register.buy[index], sell=register.sell[index])
    return replace(registered, public=replace(registered.public, register=register))


def _select_inputs(settings: Settings, registered: Registered, day: Day) -> SealedInputs:
    if settings.me.role != "site":
        return SealedInputs(registered, {}, {}, {})
    buses = [bus for bus, name in enumerate(registered.buses) if name in settings.me.buses]
    sites = list(day.sites)
    for bus in buses:
        sites[bus] = fix_standalone_decisions(day, sites[bus])
    decided_day = replace(day, sites=tuple(sites))
    plans = plans_alone(decided_day)
    return SealedInputs(
        registered,
        {bus: sites[bus] for bus in buses},
        {bus: plans[bus] for bus in buses},
        {bus: cost_alone(decided_day, bus, plans[bus]) for bus in buses},
        day.horizon.hours,
    )
