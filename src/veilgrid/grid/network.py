"""A radial network: buses, branches, and the index arrays that kernels work on."""

import math
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import NewType

import numpy as np
from numpy.typing import NDArray
from scipy import sparse

from veilgrid.errors import Finding, invariant

Floats = NDArray[np.float64]
Integers = NDArray[np.int64]
BusId = NewType("BusId", str)

BUS_KINDS = ("slack", "customer", "junction")

VOLTAGE_RANGE_PU = (0.5, 1.5)
"""Where a limit may lie; a bus without one of its own beside buses that have one keeps this."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Bus:
    """An electrical bus.

    Attributes
    ----------
    kind
        One of :data:`BUS_KINDS`.
    voltage_min_pu, voltage_max_pu
        Limits of this bus; ``None`` = the network's.
    conductance_pu, susceptance_pu
        Of a shunt at the bus, per-unit of its nominal voltage: iron losses of transformers and the
        like; a capacitor has a susceptance > 0.
    nominal_kv
        Its nominal voltage; ``None`` = the network's ``base_kv``.
    """

    name: BusId
    kind: str = "customer"
    voltage_min_pu: float | None = None
    voltage_max_pu: float | None = None
    conductance_pu: float = 0.0
    susceptance_pu: float = 0.0
    nominal_kv: float | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Branch:
    """A line or transformer. Flow is positive from ``parent`` (nearer the substation) to ``child``.

    Impedances and charging are per-unit of the child's nominal voltage; ``rating_mva`` may be
    infinite. ``ratio`` is the parent's voltage over the child's at no load, both per-unit of their
    nominal voltages: 1 but for a transformer off its nominal ratio. ``zero_sequence_pu`` is the
    impedance that unbalanced currents meet; only the three-phase power flow uses it.
    """

    parent: BusId
    child: BusId
    resistance_pu: float
    reactance_pu: float
    rating_mva: float = math.inf
    charging_pu: float = 0.0
    ratio: float = 1.0
    zero_sequence_pu: complex | None = None


@dataclass(frozen=True, kw_only=True)
class Network:
    """A radial network with one substation.

    Attributes
    ----------
    buses, branches
        In the order in which tables list them; kernels use this bus order.
    base_mva, base_kv
        The per-unit base.
    slack_bus, slack_voltage_pu
        The substation and the voltage it holds.
    voltage_min_pu, voltage_max_pu
        Limits for every bus but the substation, where it has none of its own; ``None`` =
        unbounded.
    voltage_margin_pu
        Kept from both limits when planning, because LinDistFlow is not exact. >= 0.
    """

    buses: tuple[Bus, ...]
    branches: tuple[Branch, ...]
    base_mva: float
    base_kv: float
    slack_bus: BusId
    slack_voltage_pu: float = 1.0
    voltage_min_pu: float | None = None
    voltage_max_pu: float | None = None
    voltage_margin_pu: float = 0.0

    def findings(self) -> Iterator[Finding]:
        """Yield each rule of a radial network that is broken."""
        names = [bus.name for bus in self.buses]
        known = set(names)
        for name in sorted(name for name, count in Counter(names).items() if count > 1):
            yield Finding(f"bus {name}", "is listed more than once")
        if self.slack_bus not in known:
            yield Finding("slack_bus", f"{self.slack_bus} is not among the buses")
            return
        parent: dict[BusId, BusId] = {}
        for branch in self.branches:
            yield from self._branch_findings(branch, known, parent)
        yield from self._unreached(parent)

    def _branch_findings(
        self, branch: Branch, known: set[BusId], parent: dict[BusId, BusId]
    ) -> Iterator[Finding]:
        """Check one branch and, if it is sound, enter it into ``parent``."""
        here = f"branch {branch.parent}->{branch.child}"
        if branch.parent == branch.child:
            yield Finding(here, "both ends are the same bus")
            return
        unknown = [end for end in (branch.parent, branch.child) if end not in known]
        for end in unknown:
            yield Finding(here, f"bus {end} is not in buses.csv")
        if unknown:
            return
        if branch.child == self.slack_bus:
            yield Finding(here, "ends at the substation", "swap from_bus and to_bus")
        elif branch.child in parent:
            yield Finding(
                here,
                f"bus {branch.child} is already fed by bus {parent[branch.child]}: the network "
                "is not radial",
                "open one of the two branches, or swap from_bus and to_bus",
            )
        else:
            parent[branch.child] = branch.parent

    def _unreached(self, parent: dict[BusId, BusId]) -> Iterator[Finding]:
        reached = {self.slack_bus}
        for bus in self.buses:
            path = [bus.name]
            while path[-1] in parent and path[-1] not in reached and len(path) <= len(self.buses):
                path.append(parent[path[-1]])
            if path[-1] in reached:
                reached.update(path)
            else:
                yield Finding(
                    f"bus {bus.name}",
                    f"cannot be reached from the substation {self.slack_bus}",
                    "add the missing branch; from_bus is the end nearer the substation",
                )

    @cached_property
    def nominal_kv(self) -> Floats:
        """Nominal voltages of all buses, (bus,)."""
        own = (bus.nominal_kv for bus in self.buses)
        return np.array([self.base_kv if kilovolt is None else kilovolt for kilovolt in own])

    @cached_property
    def voltage_limits_pu(self) -> tuple[Floats | None, Floats | None]:
        """Lower and upper limits of all buses, (bus,), per-unit of nominal; ``None`` = none at all.

        The substation's own voltage is given, not limited: it has :data:`VOLTAGE_RANGE_PU`.
        """
        own = [(bus.voltage_min_pu, bus.voltage_max_pu) for bus in self.buses]
        found: list[Floats | None] = []
        for side, common in enumerate((self.voltage_min_pu, self.voltage_max_pu)):
            known = [common if pair[side] is None else pair[side] for pair in own]
            if all(limit is None for limit in known):
                found.append(None)
                continue
            known[self.tree.root] = None
            widest = VOLTAGE_RANGE_PU[side]
            found.append(np.array([widest if limit is None else limit for limit in known]))
        return found[0], found[1]

    @cached_property
    def tree(self) -> "Tree":
        """The network as index arrays. Raises nothing: validate with :meth:`findings` first."""
        problems = list(self.findings())
        invariant(not problems, f"a tree is built from a valid network, not: {problems[:1]}")
        index = {bus.name: position for position, bus in enumerate(self.buses)}
        count = len(self.buses)
        parent = np.full(count, -1, dtype=np.int64)
        resistance, reactance, charging = np.zeros(count), np.zeros(count), np.zeros(count)
        rating = np.full(count, np.inf)
        ratio = np.ones(count)
        for branch in self.branches:
            child = index[branch.child]
            parent[child], ratio[child] = index[branch.parent], branch.ratio
            resistance[child], reactance[child] = branch.resistance_pu, branch.reactance_pu
            charging[child], rating[child] = branch.charging_pu, branch.rating_mva / self.base_mva
        children: list[list[int]] = [[] for _ in range(count)]
        for child in range(count):
            if parent[child] >= 0:
                children[parent[child]].append(child)
        order = [index[self.slack_bus]]
        for bus in order:
            order.extend(children[bus])
        base = np.ones(count)
        for bus in order[1:]:
            base[bus] = base[parent[bus]] / ratio[bus]
        return Tree(
            parent=parent,
            order=np.array(order, dtype=np.int64),
            resistance_pu=resistance / base**2,
            reactance_pu=reactance / base**2,
            charging_pu=charging * base**2,
            rating_pu=rating,
            slack_voltage_pu=self.slack_voltage_pu,
            base_pu=base,
            conductance_pu=np.array([bus.conductance_pu for bus in self.buses]) * base**2,
            susceptance_pu=np.array([bus.susceptance_pu for bus in self.buses]) * base**2,
        )


@dataclass(frozen=True, kw_only=True)
class Tree:
    """Index arrays of a radial network, one entry per bus; a branch has its child's index.

    Voltages in here are per-unit of bases that follow the transformers' ratios, so that every
    branch is a plain impedance. What people see is per-unit of nominal: times ``base_pu``.

    Attributes
    ----------
    parent : (bus,)
        Index of the parent, -1 for the substation.
    order : (bus,)
        Bus indices, every parent before its children.
    resistance_pu, reactance_pu, charging_pu, rating_pu : (bus,), per-unit
        Of the branch that feeds the bus; 0, 0, 0, inf for the substation. ``charging_pu`` is the
        susceptance of the whole branch.
    base_pu : (bus,), per-unit of nominal
        Each bus's voltage base; 1 unless a transformer above it is off its nominal ratio.
    conductance_pu, susceptance_pu : (bus,), per-unit
        Of shunts at the buses themselves.
    """

    parent: Integers
    order: Integers
    resistance_pu: Floats
    reactance_pu: Floats
    charging_pu: Floats
    rating_pu: Floats
    slack_voltage_pu: float
    base_pu: Floats = field(default_factory=lambda: np.ones(0))
    conductance_pu: Floats = field(default_factory=lambda: np.zeros(0))
    susceptance_pu: Floats = field(default_factory=lambda: np.zeros(0))
    root: int = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "root", int(self.order[0]))
        for name, usual in (("base_pu", 1.0), ("conductance_pu", 0.0), ("susceptance_pu", 0.0)):
            if not len(getattr(self, name)):
                object.__setattr__(self, name, np.full(len(self.parent), usual))
        for array in (self.parent, self.order, self.resistance_pu, self.reactance_pu):
            array.setflags(write=False)

    def __len__(self) -> int:
        return len(self.parent)

    @cached_property
    def shunt_pu(self) -> Floats:
        """Susceptance at each bus, (bus,): shunts, and half of each branch's line charging."""
        shunt = self.susceptance_pu + self.charging_pu / 2.0
        fed = self.parent >= 0
        np.add.at(shunt, self.parent[fed], self.charging_pu[fed] / 2.0)
        return np.asarray(shunt)

    @cached_property
    def depth(self) -> Integers:
        """Hops from the substation, (bus,)."""
        depth = np.zeros(len(self), dtype=np.int64)
        for bus in self.order[1:]:
            depth[bus] = depth[self.parent[bus]] + 1
        return depth

    @cached_property
    def subtree(self) -> sparse.csr_matrix:
        """(branch, bus): one where the bus lies in the subtree that the branch feeds."""
        rows, columns = [], []
        for bus in range(len(self)):
            ancestor = bus
            while ancestor >= 0:
                rows.append(ancestor)
                columns.append(bus)
                ancestor = int(self.parent[ancestor])
        shape = (len(self), len(self))
        return sparse.csr_matrix((np.ones(len(rows)), (rows, columns)), shape=shape)

    @cached_property
    def path(self) -> sparse.csr_matrix:
        """(bus, branch): one where the branch lies between the substation and the bus."""
        return sparse.csr_matrix(self.subtree.T)
