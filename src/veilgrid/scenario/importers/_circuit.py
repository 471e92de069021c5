"""What pandapower makes of a net: nodes, the branches between them, and its power flow.

pandapower itself joins busbars, reads tap changers, half-open cables, three-winding transformers
and couplers with an impedance, and puts all of it into one table of branches [MATPOWER 3.2]. That
table is read here, so that a scenario has pandapower's own network.
"""

import cmath
import math
import warnings
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from veilgrid.tables.reader import Notes

BASE_MVA = 1.0
CURRENT_MAX_KA = 20.0
"""A line of distribution carries less: a greater ``max_i_ka`` stands for "no limit"."""

NET_FAULTS = (
    *(ValueError, LookupError, TypeError, AttributeError, ImportError, RecursionError),
    *(NotImplementedError, UserWarning, ArithmeticError),
)
"""What pandapower raises on texts and figures that it cannot use."""

OUT_OF_SERVICE = 4
"""Type of a bus without supply in pandapower's table of buses."""


@dataclass(frozen=True, kw_only=True)
class PiBranch:
    """A branch between two nodes: an ideal transformer at its start, then a pi circuit.

    Attributes
    ----------
    ratio
        Voltage at the start over that at the end at no load, both per-unit of nominal.
    series
        Admittance between both ends, per-unit of the end's nominal voltage.
    shunts
        Admittances at start and end, each per-unit of its own node's nominal voltage.
    shift_degree
        Plays no part in a radial network, but forbids parallel transformers that differ.
    """

    names: tuple[str, ...]
    start: int
    end: int
    ratio: float
    series: complex
    shunts: tuple[complex, complex]
    shift_degree: float = 0.0
    rating_mva: float = math.inf

    def turned(self) -> "PiBranch":
        """Return the same branch, its ends exchanged."""
        return replace(
            self,
            start=self.end,
            end=self.start,
            ratio=1.0 / self.ratio,
            series=self.series / self.ratio**2,
            shunts=self.shunts[::-1],
            shift_degree=-self.shift_degree,
        )

    def through(self, start: complex, end: complex) -> complex:
        """Return the current through the impedance towards the end at two voltages, per-unit."""
        return self.series * (start / cmath.rect(self.ratio, math.radians(self.shift_degree)) - end)

    def power(self, start: complex, end: complex) -> tuple[complex, complex]:
        """Return what enters the branch at both ends at two voltages, MVA."""
        through = self.through(start, end)
        turned = cmath.rect(self.ratio, -math.radians(self.shift_degree))
        near = through / turned + self.shunts[0] * start
        far = self.shunts[1] * end - through
        return start * near.conjugate() * BASE_MVA, end * far.conjugate() * BASE_MVA


@dataclass(frozen=True, kw_only=True)
class Circuit:
    """Nodes and branches of a net as pandapower computes with them.

    Attributes
    ----------
    node_of
        Node of each bus that has supply; busbars joined by closed switches are one node.
    nominal_kv
        Of each node.
    shunts
        Admittance at each node that has one, per-unit of its nominal voltage.
    inner
        Nodes that are no bus of the net: star points, open ends of cables. With their names.
    voltage
        Of each node, per-unit of nominal, if ``is_solved``.
    is_solved
        Whether pandapower found a power flow; then the net's tables of results hold it.
    """

    node_of: dict[int, int]
    nominal_kv: dict[int, float]
    links: list[PiBranch]
    shunts: dict[int, complex]
    inner: dict[int, str]
    voltage: dict[int, complex]
    is_solved: bool


def active(net: Any, table: str) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield index and cells of the elements in service of one table."""
    for index, row in listed(net, table):
        if bool(row.get("in_service", True)):
            yield index, row


def listed(net: Any, table: str) -> Iterator[tuple[int, dict[str, Any]]]:
    """Yield index and cells of all elements of one table."""
    frame = net.get(table)
    if frame is None or not len(frame):
        return
    for index, row in zip(frame.index.tolist(), frame.to_dict("records"), strict=True):
        yield int(index), row


def value(row: dict[str, Any], key: str, default: float) -> float:
    """Return a number of a row; absent and NaN are the default."""
    try:
        found = float(row.get(key, default))
    except (TypeError, ValueError):
        return default
    return found if math.isfinite(found) else default


def label(table: str, index: int, row: dict[str, Any]) -> str:
    """Name an element as a person finds it in the net."""
    name = row.get("name")
    return f"{table} {index}" + (f" ({name})" if isinstance(name, str) and name else "")


def solved_circuit(net: Any, notes: Notes) -> Circuit | None:
    """Let pandapower convert and solve a net; ``None`` on a fault. Fills the net's results."""
    from pandapower import runpp
    from pandapower.powerflow import LoadflowNotConverged

    is_solved = True
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            runpp(net)
    except LoadflowNotConverged:
        is_solved = False
        problem = "pandapower finds no power flow as the net stands"
        notes.remark("net", problem, "its loads may be more than the network can carry")
    except NET_FAULTS as error:
        notes.fault("net", f"pandapower cannot compute it: {str(error) or type(error).__name__}")
        return None
    ppc, lookups = net._ppc, net._pd2ppc_lookups
    has_supply = ppc["bus"][:, 1] != OUT_OF_SERVICE
    places = {bus: int(lookups["bus"][bus]) for bus, _ in active(net, "bus")}
    node_of = {bus: node for bus, node in places.items() if node >= 0 and has_supply[node]}
    links = _links(net, ppc, has_supply)
    known = set(node_of.values())
    inner = {
        end: f"star of {link.names[0]}"
        for link in links
        for end in (link.start, link.end)
        if end not in known
    }
    admittance = (ppc["bus"][:, 4] + 1j * ppc["bus"][:, 5]) / BASE_MVA
    return Circuit(
        node_of=node_of,
        nominal_kv={node: float(ppc["bus"][node, 9]) for node in (*known, *inner)},
        links=links,
        shunts={node: complex(admittance[node]) for node in known if admittance[node]},
        inner=inner,
        voltage={
            node: cmath.rect(ppc["bus"][node, 7], math.radians(ppc["bus"][node, 8]))
            for node in (*known, *inner)
        },
        is_solved=is_solved,
    )


def _links(net: Any, ppc: dict[str, Any], has_supply: Any) -> list[PiBranch]:
    """Read pandapower's table of branches, those in service with supply."""
    from pandapower.pypower import idx_brch as at

    branch = np.real(ppc["branch"])
    scale = float(ppc["baseMVA"]) / BASE_MVA
    found = []
    for row, (name, rating) in _rows(net).items():
        own = branch[row]
        start, end = int(own[at.F_BUS]), int(own[at.T_BUS])
        if not (own[at.BR_STATUS] and has_supply[start] and has_supply[end]):
            continue
        # An impedance that differs by direction has no plain equivalent: its mean is taken.
        impedance = complex(
            own[at.BR_R] + own[at.BR_R_ASYM] / 2.0, own[at.BR_X] + own[at.BR_X_ASYM] / 2.0
        )
        near = complex(own[at.BR_G], own[at.BR_B]) / 2.0
        far = near + complex(own[at.BR_G_ASYM], own[at.BR_B_ASYM]) / 2.0
        ratio = float(own[at.TAP]) or 1.0
        found.append(
            PiBranch(
                names=(name,),
                start=start,
                end=end,
                ratio=ratio,
                series=scale / impedance,
                shunts=(scale * near / ratio**2, scale * far),
                shift_degree=float(own[at.SHIFT]),
                rating_mva=rating,
            )
        )
    return found


def _rows(net: Any) -> dict[int, tuple[str, float]]:
    """Name each row of pandapower's table of branches, with its rating in MVA."""
    places = net._pd2ppc_lookups["branch"]
    found: dict[int, tuple[str, float]] = {}
    for table in ("line", "trafo", "trafo3w", "impedance", "switch"):
        if table not in places:
            continue
        elements = list(listed(net, table))
        if table == "switch":
            has_impedance = np.asarray(net._impedance_bb_switches, dtype=bool)
            elements = [
                each for each, is_one in zip(elements, has_impedance, strict=True) if is_one
            ]
        first, last = (int(place) for place in places[table])
        for row in range(first, last):
            winding, position = divmod(row - first, len(elements))
            index, cells = elements[position]
            found[row] = (label(table, index, cells), _rating(net, table, cells, winding))
    return found


def _rating(net: Any, table: str, row: dict[str, Any], winding: int) -> float:
    """Return what a branch may carry, MVA at nominal voltage; infinite if nothing is said."""
    share = value(row, "df", 1.0) * value(row, "max_loading_percent", 100.0) / 100.0
    share *= value(row, "parallel", 1.0)
    size = 0.0
    if table == "line":
        current = value(row, "max_i_ka", 0.0)
        kilovolt = float(net.bus.vn_kv.at[row["from_bus"]])
        size = math.sqrt(3.0) * kilovolt * current if current < CURRENT_MAX_KA else 0.0
    elif table == "trafo":
        size = value(row, "sn_mva", 0.0)
    elif table == "trafo3w":
        size = value(row, f"sn_{('hv', 'mv', 'lv')[winding]}_mva", 0.0)
    return size * share if size * share > 0.0 else math.inf
