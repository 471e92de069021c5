"""Market splitting on a radial network into zones that clear separately [analytics 6.8]."""

from collections.abc import Sequence

import numpy as np

from veilgrid.errors import Finding
from veilgrid.grid.network import Network, Tree
from veilgrid.mpc.inputs.layout import Integers


def assign_zones(tree: Tree, cuts: Sequence[int]) -> Integers:
    """Return the zone of each bus: (bus,).

    Parameters
    ----------
    tree
        The network's tree.
    cuts
        The buses at which a subtree is split off; the k-th is the root of zone ``k + 1``. All other
        buses are in zone 0.
    """
    zones = np.zeros(len(tree.parent), np.int64)
    for bus in tree.order:
        rooted_zones = [k + 1 for k, cut in enumerate(cuts) if cut == bus]
        zones[bus] = (
            rooted_zones[-1]
            if rooted_zones
            else (0 if bus == tree.root else zones[tree.parent[bus]])
        )
    return zones


def choose_next_cut(
    network: Network, findings: Sequence[Finding], cuts: Sequence[int]
) -> int | None:
    """Return the bus at which to split next for the violations in ``findings``, or None.

    The outermost overloaded branch is split first. For a voltage violation, the first unsplit
    branch on the path from the substation is split. If the power flow has no solution, the first
    unsplit branch of the whole tree is.
    """
    indices = {str(bus.name): index for index, bus in enumerate(network.buses)}
    tree = network.tree
    depth = {int(bus): index for index, bus in enumerate(tree.order)}
    overloaded, violating_buses = [], []
    for finding in findings:
        kind, _, element = finding.where.rpartition(", interval")[0].partition(" ")
        bus = indices.get(element.rpartition("->")[2])
        if bus is not None and kind == "branch" and bus not in cuts:
            overloaded.append(bus)
        elif bus is not None:
            violating_buses.append(bus)
    if overloaded:
        return max(overloaded, key=depth.__getitem__)
    for bus in violating_buses:
        path = []
        while bus != tree.root:
            path.append(bus)
            bus = int(tree.parent[bus])
        for index in reversed(path):
            if index not in cuts:
                return index
    unsplit = [int(bus) for bus in tree.order[1:] if int(bus) not in cuts]
    return unsplit[0] if unsplit else None
