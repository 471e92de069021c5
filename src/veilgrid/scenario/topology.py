"""Check that the branches form a single tree rooted at the substation."""

from collections.abc import Mapping
from typing import TypeVar

from veilgrid.grid.network import Branch
from veilgrid.tables.diagnostics import Diagnostics, format_names

FILE = "branches.csv"
Node = TypeVar("Node")


def check_radial(
    buses: dict[str, int],
    slack: str,
    branches: list[tuple[int, Branch]],
    is_complete: bool,
    diagnostics: Diagnostics,
) -> None:
    """Report duplicate branches, loops, reversed branches and unreachable buses.

    ``buses`` and ``branches`` come with their row numbers, and both ends of each branch are in
    ``buses``. Unreachable buses are reported only if ``is_complete``, since an unreadable row would
    explain them.
    """
    neighbours: dict[str, dict[str, int]] = {bus: {} for bus in buses}
    component = {bus: [bus] for bus in buses}
    loops = []
    for line, branch in branches:
        start, end = str(branch.parent), str(branch.child)
        if start == end:
            diagnostics.add_error(f"{FILE} row {line}, column to_bus", f"both ends are bus {start}")
        elif end in neighbours[start]:
            problem = f"buses {start} and {end} are already joined in row {neighbours[start][end]}"
            diagnostics.add_error(f"{FILE} row {line}", problem, "merge parallel branches into one")
        elif component[start] is component[end]:
            loops.append((line, start, end))
        else:
            neighbours[start][end] = neighbours[end][start] = line
            smaller, larger = sorted((component[start], component[end]), key=len)
            larger += smaller
            component |= dict.fromkeys(smaller, larger)
    parent: dict[str, str] = {}
    trees = [_grow_tree(neighbours, bus, parent) for bus in (slack, *buses) if bus not in parent]
    for line, start, end in loops:
        loop = " - ".join(loop_nodes(parent, start, end))
        problem = f"closes the loop {loop}: the network is not radial"
        advice = "leave out the branch whose switch is open"
        diagnostics.add_error(f"{FILE} row {line}", problem, advice)
    branch_by_line = dict(branches)
    for bus in trees[0][1:]:
        line = neighbours[bus][parent[bus]]
        if branch_by_line[line].parent == bus:
            problem = f"bus {parent[bus]} is nearer the substation than bus {bus}"
            diagnostics.add_error(f"{FILE} row {line}", problem, "swap from_bus and to_bus")
    for island in trees[1:] if is_complete else ():
        diagnostics.add_error(
            f"buses.csv row {buses[island[0]]}, column bus",
            f"no path leads from substation {slack} to bus {format_names(island)}",
            f"add the missing branch to {FILE}",
        )


def _grow_tree(
    neighbours: dict[str, dict[str, int]], root: str, parent: dict[str, str]
) -> list[str]:
    """Return the buses that are connected to a root, nearest first, and record their ``parent``."""
    parent[root] = root
    for bus in (tree := [root]):
        children = [other for other in neighbours[bus] if other not in parent]
        parent |= dict.fromkeys(children, bus)
        tree += children
    return tree


def path_from_root(parent: Mapping[Node, Node], node: Node) -> list[Node]:
    """Return the path from the root of a tree, which is its own parent, to a node."""
    path = [node]
    while parent[path[-1]] != path[-1]:
        path.append(parent[path[-1]])
    return path[::-1]


def loop_nodes(parent: Mapping[Node, Node], first: Node, second: Node) -> list[Node]:
    """Return the nodes of the loop that a branch between two nodes of a tree closes."""
    up, down = path_from_root(parent, first), path_from_root(parent, second)
    shared_count = sum(a == b for a, b in zip(up, down, strict=False))
    return [*reversed(up[shared_count:]), *down[shared_count - 1 :], first]
