"""Market splitting on a radial network into zones that clear separately [figures 6.8]."""

from collections.abc import Sequence

import numpy as np

from veilgrid.errors import Finding
from veilgrid.grid.network import Network, Tree
from veilgrid.mpc.inputs.layout import Integers


def zones_of(tree: Tree, cuts: Sequence[int]) -> Integers:
    """Return the zone of each bus: (bus,).

    Parameters
    ----------
    tree
        The network's tree.
    cuts
        Buses below which trade with the rest ends; the k-th begins zone ``k + 1``. The rest is
        zone 0.
    """
    zones = np.zeros(len(tree.parent), np.int64)
    for bus in tree.order:
        begins = [k + 1 for k, cut in enumerate(cuts) if cut == bus]
        zones[bus] = begins[-1] if begins else (0 if bus == tree.root else zones[tree.parent[bus]])
    return zones


def next_cut(network: Network, findings: Sequence[Finding], cuts: Sequence[int]) -> int | None:
    """Return the bus at which to split next, given limit violations; None if none is left.

    The outermost overloaded branch is split first. For a voltage violation, it is the first unsplit
    branch on the path from the substation. If the power flow has no solution, it is the first of
    all.
    """
    names = {str(bus.name): place for place, bus in enumerate(network.buses)}
    tree = network.tree
    depth = {int(bus): place for place, bus in enumerate(tree.order)}
    loaded, paths = [], []
    for finding in findings:
        kind, _, rest = finding.where.rpartition(", interval")[0].partition(" ")
        bus = names.get(rest.rpartition("->")[2])
        if bus is not None and kind == "branch" and bus not in cuts:
            loaded.append(bus)
        elif bus is not None:
            paths.append(bus)
    if loaded:
        return max(loaded, key=depth.__getitem__)
    for bus in paths:
        path = []
        while bus != tree.root:
            path.append(bus)
            bus = int(tree.parent[bus])
        for place in reversed(path):
            if place not in cuts:
                return place
    left = [int(bus) for bus in tree.order[1:] if int(bus) not in cuts]
    return left[0] if left else None
