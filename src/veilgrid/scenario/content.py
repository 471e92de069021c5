"""The data of a scenario, independent of how it is read or written."""

from dataclasses import dataclass, field

from veilgrid.errors import Finding
from veilgrid.grid.contract import Contract
from veilgrid.grid.devices import Device
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats, Network


@dataclass(frozen=True, kw_only=True)
class ScenarioData:
    """The fields of a :class:`~veilgrid.scenario.scenario.Scenario`, where they are documented.

    ``buy`` and ``sell`` are the import and export prices. ``remarks`` holds the reader's warnings.
    ``own_buses`` is set if the files belong to one member of an energy community: it names that
    member's buses, which are the only ones that need a load.
    """

    name: str
    description: str = ""
    horizon: Horizon
    currency: str
    network: Network
    devices: tuple[Device, ...]
    load_p_mw: Floats = field(repr=False)
    load_q_mvar: Floats = field(repr=False)
    buy: Floats = field(repr=False)
    sell: Floats = field(repr=False)
    contracts: tuple[Contract, ...] = field(default=(), repr=False)
    remarks: tuple[Finding, ...] = field(default=(), repr=False)
    own_buses: tuple[str, ...] | None = field(default=None, repr=False)
