"""Check that the branches form a single tree rooted at the substation."""

from collections import deque

from veilgrid.grid.network import Branch
from veilgrid.tables.reader import Diagnostics, format_names

FILE = "branches.csv"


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
    backwards: dict[tuple[str, str], int] = {}
    component = {bus: bus for bus in buses}
    for line, branch in branches:
        start, end = str(branch.parent), str(branch.child)
        location = f"{FILE} row {line}"
        if start == end:
            diagnostics.add_error(f"{location}, column to_bus", f"both ends are bus {start}")
        elif end in neighbours[start]:
            problem = f"buses {start} and {end} are already joined in row {neighbours[start][end]}"
            diagnostics.add_error(location, problem, "merge parallel branches into one")
        elif _find_root(component, start) == _find_root(component, end):
            loop = [*find_path(neighbours, start, end), start]
            diagnostics.add_error(
                location,
                f"closes the loop {' - '.join(loop)}: the network is not radial",
                "leave out the branch whose switch is open",
            )
        else:
            neighbours[start][end] = neighbours[end][start] = line
            backwards[end, start] = line
            component[_find_root(component, start)] = _find_root(component, end)
    reached = {slack}
    queue = deque([slack])
    while queue:
        bus = queue.popleft()
        for other in neighbours[bus]:
            if other not in reached:
                reached.add(other)
                queue.append(other)
                if (bus, other) in backwards:
                    diagnostics.add_error(
                        f"{FILE} row {backwards[bus, other]}",
                        f"bus {bus} is nearer the substation than bus {other}",
                        "swap from_bus and to_bus",
                    )
    if is_complete:
        _check_islands(buses, neighbours, reached, slack, diagnostics)


def _find_root(component: dict[str, str], bus: str) -> str:
    """Return the representative of a bus's connected component (union-find)."""
    while component[bus] != bus:
        component[bus] = component[component[bus]]
        bus = component[bus]
    return bus


def _check_islands(
    buses: dict[str, int],
    neighbours: dict[str, dict[str, int]],
    reached: set[str],
    slack: str,
    diagnostics: Diagnostics,
) -> None:
    """Report each group of buses that is not connected to the substation."""
    unreached = dict.fromkeys(bus for bus in buses if bus not in reached)
    while unreached:
        island = [next(iter(unreached))]
        del unreached[island[0]]
        for bus in island:
            for other in neighbours[bus]:
                if other in unreached:
                    del unreached[other]
                    island.append(other)
        diagnostics.add_error(
            f"buses.csv row {buses[island[0]]}, column bus",
            f"no path leads from substation {slack} to bus {format_names(island)}",
            f"add the missing branch to {FILE}",
        )


def find_path(neighbours: dict[str, dict[str, int]], start: str, end: str) -> list[str]:
    """Return the buses from start to end, both included; empty if no path exists."""
    predecessor = {start: start}
    queue = deque([start])
    while queue and end not in predecessor:
        bus = queue.popleft()
        for other in neighbours[bus]:
            if other not in predecessor:
                predecessor[other] = bus
                queue.append(other)
    if end not in predecessor:
        return []
    route = [end]
    while route[-1] != start:
        route.append(predecessor[route[-1]])
    return route[::-1]
