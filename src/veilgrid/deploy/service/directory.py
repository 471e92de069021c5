"""The members and prices of recent days, from the daily inputs that a process has stored.

The *daily inputs* are the prices and the membership that the community's operator publishes for
each planning run. Former members remain listed until those inputs are deleted.

The operator runs some site processes itself. They hold the vacant buses, which have no member, and
those of the members that the key ``hosted_members`` lists, who run no process of their own.
"""

from collections.abc import Iterable
from datetime import date
from typing import Final, NamedTuple

from veilgrid.deploy.daily.messages import DailyInputs, OperatorInputs
from veilgrid.deploy.daily.store import announced_deployment, load_record
from veilgrid.deploy.settings import DeploymentFile, ProcessEntry, Settings
from veilgrid.deploy.state import DAILY_INPUTS
from veilgrid.errors import ConfigError, SetupError
from veilgrid.machine import NodeId
from veilgrid.mpc.session.threshold import product_degree
from veilgrid.runtime.transport import Peer

_SERVICE_ROLES: Final = ("operator", "party", "site")


class RecordedDay(NamedTuple):
    """The public inputs and the site processes of a day's last planning run."""

    inputs: OperatorInputs
    sites: tuple[ProcessEntry, ...]
    is_reused: bool = False


def member_buses(deployment: DeploymentFile, node: str, buses: Iterable[str]) -> list[str]:
    """Return those buses of a site process that belong to members, leaving out vacant ones."""
    return [
        bus for bus in buses if not is_run_by_operator(node) or bus in deployment.hosted_members
    ]


def is_run_by_operator(node: str) -> bool:
    """Return whether the operator runs a site process and holds its keys."""
    return node.removeprefix("site-").isdecimal()


class Directory:
    """The participants of real-time control and billing, including recent former members.

    Attributes
    ----------
    degree
        The degree of the Shamir sharings. This many colluding parties learn nothing.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings, processes = settings, settings.deployment.process
        self.operator = next(NodeId(entry.node) for entry in processes if entry.role == "operator")
        self.parties = tuple(NodeId(entry.node) for entry in processes if entry.role == "party")
        self.degree = product_degree(len(self.parties))
        self.days: dict[date, RecordedDay] = {}
        self.entries: dict[str, ProcessEntry] = {}
        self._runs: dict[str, RecordedDay | None] = {}
        self._excluded: dict[str, frozenset[str]] = {}
        self.refresh()

    def refresh(self) -> None:
        """Read the daily inputs that have been stored since the last call."""
        run_ids = self.settings.state.keys(DAILY_INPUTS)
        self._runs = {run_id: self._runs.get(run_id) or self._read(run_id) for run_id in run_ids}
        self.days = {
            date.fromisoformat(run_id[:10]): run for run_id, run in self._runs.items() if run
        }
        processes = self.settings.deployment.process
        sites = [site for day in self.days.values() for site in day.sites]
        non_sites = [entry for entry in processes if entry.role != "site"]
        self.entries = {entry.node: entry for entry in (*processes, *sites, *non_sites)}

    def _read(self, run_id: str) -> RecordedDay | None:
        try:
            if (daily_inputs := load_record(self.settings, run_id, DailyInputs)) is None:
                return None
            processes = announced_deployment(self.settings, daily_inputs.inputs).process
        except (ConfigError, SetupError):
            return None  # The planning run reports invalid daily inputs.
        sites = tuple(entry for entry in processes if entry.role == "site")
        self._excluded[run_id] = frozenset(daily_inputs.excluded)
        return RecordedDay(daily_inputs.inputs, sites, daily_inputs.is_reused)

    def planned_sites(self, run_id: str) -> dict[str, tuple[str, ...]]:
        """Return the buses of each site process in a planning run; empty if it is unknown."""
        if (run := self._runs.get(run_id)) is None:
            return {}
        excluded = self._excluded[run_id]
        return {site.node: site.buses for site in run.sites if site.node not in excluded}

    def planned_members(self, run_id: str) -> set[str]:
        """Return those site processes of a planning run that hold a member's bus."""
        deployment, sites = self.settings.deployment, self.planned_sites(run_id)
        return {node for node, buses in sites.items() if member_buses(deployment, node, buses)}

    def power_max_mw(self, node: str) -> float:
        """Return the bound on the net demand that a site process may put into a sum."""
        deployment, entry = self.settings.deployment, self.entries.get(node)
        buses = member_buses(deployment, node, entry.buses if entry else ())
        return max(len(buses), 1) * deployment.member_power_max_kw / 1e3

    def verify_key(self, node: str) -> bytes:
        """Return a process's verification key; it is empty if the process is unknown."""
        return bytes.fromhex(self.entries[node].verify_key) if node in self.entries else b""

    def is_site(self, node: str) -> bool:
        """Return whether a process is or recently was a site process."""
        return node in self.entries and self.entries[node].role == "site"

    def current_sites(self) -> set[str]:
        """Return the site processes of the last two recorded days: today and tomorrow."""
        days = [self.days[day].sites for day in sorted(self.days)[-2:]]
        entries = [entry for day in days for entry in day] or self.entries.values()
        return {entry.node for entry in entries if entry.role == "site"}

    def peers(self) -> list[Peer]:
        """Return this process's peers for the services; sites do not connect to each other."""
        me, offset = self.settings.me, self.settings.deployment.service_offset
        return [
            Peer(
                node=NodeId(entry.node),
                role=entry.role,
                host=entry.host,
                port=None if entry.role == "site" or entry.port is None else entry.port + offset,
                verify_key=bytes.fromhex(entry.verify_key),
            )
            for entry in self.entries.values()
            if entry.node != me.node
            and entry.role in _SERVICE_ROLES
            and {entry.role, me.role} != {"site"}
        ]
