"""The members and prices of recent days, from the bulletins that a process has stored."""

from datetime import date
from typing import Final, NamedTuple

from veilgrid.deploy.daily.bulletin import Bulletin, DayInputs
from veilgrid.deploy.daily.store import BULLETINS, announced_deployment, load_record
from veilgrid.deploy.settings import ProcessEntry, Settings
from veilgrid.errors import SetupError
from veilgrid.machine import NodeId
from veilgrid.mpc.session.threshold import product_degree
from veilgrid.runtime.transport import Peer

_ROLES: Final = ("operator", "party", "site")


class RecordedDay(NamedTuple):
    """The public inputs and the site processes of a day's last planning run."""

    inputs: DayInputs
    sites: tuple[ProcessEntry, ...]


class Directory:
    """Who takes part in the services. Former members remain until their bulletins are pruned.

    Attributes
    ----------
    degree
        Of all sharings: so many parties together learn nothing.
    """

    def __init__(self, settings: Settings) -> None:
        self.settings, processes = settings, settings.deployment.process
        self.operator = next(NodeId(one.node) for one in processes if one.role == "operator")
        self.parties = tuple(NodeId(one.node) for one in processes if one.role == "party")
        self.degree = product_degree(len(self.parties))
        self.days: dict[date, RecordedDay] = {}
        self.entries: dict[str, ProcessEntry] = {}
        self._runs: dict[str, RecordedDay | None] = {}
        self.refresh()

    def refresh(self) -> None:
        """Read the bulletins that have been stored since the last call."""
        slugs = sorted(path.name for path in (self.settings.state_folder / BULLETINS).glob("*"))
        self._runs = {slug: self._runs.get(slug) or self._read(slug) for slug in slugs}
        self.days = {date.fromisoformat(slug[:10]): run for slug, run in self._runs.items() if run}
        processes = self.settings.deployment.process
        sites = [site for day in self.days.values() for site in day.sites]
        fixed = [one for one in processes if one.role != "site"]
        self.entries = {one.node: one for one in (*processes, *sites, *fixed)}

    def _read(self, slug: str) -> RecordedDay | None:
        try:
            if (bulletin := load_record(self.settings, slug, Bulletin)) is None:
                return None
            processes = announced_deployment(self.settings, bulletin.inputs).process
        except SetupError:
            return None  # Planning reports such a bulletin.
        return RecordedDay(bulletin.inputs, tuple(one for one in processes if one.role == "site"))

    def key(self, node: str) -> bytes:
        """Return a process's verification key; it is empty if the process is unknown."""
        return bytes.fromhex(self.entries[node].verify_key) if node in self.entries else b""

    def is_site(self, node: str) -> bool:
        """Return whether a process is or recently was a site process."""
        return node in self.entries and self.entries[node].role == "site"

    def peers(self) -> list[Peer]:
        """Return the processes that this one has service links to; sites have none to sites."""
        me, offset = self.settings.me, self.settings.deployment.service_offset
        return [
            Peer(
                node=NodeId(one.node),
                role=one.role,
                host=one.host,
                port=None if one.role == "site" or one.port is None else one.port + offset,
                verify_key=bytes.fromhex(one.verify_key),
            )
            for one in self.entries.values()
            if one.node != me.node and one.role in _ROLES and {one.role, me.role} != {"site"}
        ]
