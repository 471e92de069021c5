"""Extraction of radial networks from a pandapower net, one for each separately fed part.

The net is read as tables (``net[name]`` is a DataFrame). The electrical parameters of its branches
come from pandapower itself (:mod:`._circuit`).
"""

import math
from collections import Counter
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from veilgrid.grid.network import VOLTAGE_RANGE_PU, Branch, Bus, BusId, Network
from veilgrid.scenario.importers._circuit import (
    BASE_MVA,
    Circuit,
    PiBranch,
    active_elements,
    label,
    solve_circuit,
    value,
)
from veilgrid.tables.encoding import plain
from veilgrid.tables.reader import Notes, format_names

UNSUPPORTED = ("dcline", "line_dc", "load_dc", "source_dc", "vsc", "svc", "ssc", "tcsc")

BUS_COLUMNS = {
    **dict.fromkeys(
        ("load", "sgen", "gen", "storage", "shunt", "ext_grid", "ward", "xward", "motor"), ("bus",)
    ),
    **dict.fromkeys(("asymmetric_load", "asymmetric_sgen"), ("bus",)),
    **dict.fromkeys(("line", "impedance"), ("from_bus", "to_bus")),
    "trafo": ("hv_bus", "lv_bus"),
    "trafo3w": ("hv_bus", "mv_bus", "lv_bus"),
}
"""Columns of each table that refer to buses."""

BUS_ELEMENT_SIGNS = {
    **dict.fromkeys(("load", "asymmetric_load", "motor", "ward", "xward", "shunt", "storage"), 1.0),
    **dict.fromkeys(("sgen", "asymmetric_sgen", "gen"), -1.0),
}
"""The tables of bus elements, with 1 where positive power is consumption and -1 otherwise."""

TRANSMISSION_KV = 60.0
"""Networks at or above this voltage are normally operated meshed."""

ROUNDING_MVA = 1e-5
"""The power mismatch that pandapower's power flow may leave at a node."""

SHUNT_TOLERANCE = 1e-12
"""A shunt below this fraction of the series admittance is a rounding error."""


@dataclass(frozen=True, kw_only=True)
class ImportedNetwork:
    """A radial network, with the mapping from the net's buses to its own.

    Attributes
    ----------
    bus_of
        The name of the merged bus for each bus of the net that this external grid supplies.
    ext_grids
        Indices of the external grids that feed it.
    is_solved
        True if the power flow converged, in which case the net's result tables hold it.
    held
        The power in MVA that buses consume in the power flow in addition to their elements. It is
        mainly the flow on branches that close loops of the transmission network.
    """

    network: Network
    bus_of: dict[int, BusId]
    ext_grids: tuple[int, ...]
    is_solved: bool
    held: dict[BusId, complex]


class _Source(NamedTuple):
    """A voltage source at a substation."""

    name: str
    bus: int
    voltage_pu: float


@dataclass
class _Part:
    """The branches that one substation supplies, and the residual power ``held`` by node."""

    root: int
    voltage_pu: float
    links: list[PiBranch] = field(default_factory=list)
    held: dict[int, complex] = field(default_factory=dict)


def import_networks(net: Any, notes: Notes) -> list[ImportedNetwork]:
    """Build the radial network of each external grid, or return none if there is an error."""
    for table in UNSUPPORTED:
        listed = [label(table, index, row) for index, row in active_elements(net, table)]
        if listed:
            advice = "replace it by loads and generators, or take it out of service"
            notes.fault(f"table {table}", f"{format_names(listed)}: not supported", advice)
    _check_tables(net, notes)
    sources = _sources(net, notes)
    circuit = None if notes.findings else solve_circuit(net, notes)
    if circuit is None:
        return []
    links, shunts = _without_dead_ends(_merge_parallel(circuit.links, notes), circuit)
    roots: dict[int, _Source] = {}
    for source in sources:
        roots.setdefault(circuit.node_of[source.bus], source)
    links = [_clip_negative_impedance(link, circuit, notes) for link in links]
    parts = [_orient_branches(root, roots, links, circuit, notes) for root in roots]
    residual_power = _residual_power(net, circuit)
    for part in parts:
        for link in part.links:
            if link.end in residual_power:
                part.held[link.end] = part.held.get(link.end, 0j) + residual_power[link.end]
    if notes.findings:
        return []
    reached = set(roots) | {link.end for part in parts for link in part.links}
    lost = [
        bus for bus in net.bus.index.tolist() if circuit.node_of.get(int(bus), -1) not in reached
    ]
    if lost:
        notes.remark("table bus", f"bus {format_names(lost)}: not energised, left out")
    return [_network(net, circuit, part, shunts) for part in parts]


def _check_tables(net: Any, notes: Notes) -> None:
    """Report elements that refer to unknown buses, and invalid branch parameters."""
    known = set(net["bus"].index.tolist())
    if not known:
        notes.fault("table bus", "is empty")
    for index, row in active_elements(net, "bus"):
        if not value(row, "vn_kv", math.nan) > 0.0:
            notes.fault(label("bus", index, row), f"vn_kv is {row.get('vn_kv')}, must be > 0")
    if not value({"f_hz": net.get("f_hz")}, "f_hz", 0.0) > 0.0:
        notes.fault("net", f"f_hz is {net.get('f_hz')}, must be > 0")
    for table, columns in BUS_COLUMNS.items():
        for index, row in active_elements(net, table):
            for column in columns:
                if row.get(column) not in known:
                    problem = f"{column} is {row.get(column)}, there is no such bus"
                    notes.fault(label(table, index, row), problem)
    for index, row in active_elements(net, "switch"):
        table = {"l": "line", "t": "trafo", "t3": "trafo3w"}.get(str(row.get("et")), "bus")
        if row.get("bus") not in known or row.get("element") not in net[table].index:
            notes.fault(label("switch", index, row), "joins buses that are not there")
    _check_branches(net, notes)


def _check_branches(net: Any, notes: Notes) -> None:
    for index, row in active_elements(net, "line"):
        impedances = [value(row, key, math.nan) for key in ("r_ohm_per_km", "x_ohm_per_km")]
        is_valid = (
            min(impedances) >= 0.0 and max(impedances) > 0.0 and value(row, "parallel", 1.0) >= 1.0
        )
        if not (is_valid and value(row, "length_km", math.nan) > 0.0):
            problem = "length_km, r_ohm_per_km, x_ohm_per_km or parallel is not usable"
            notes.fault(label("line", index, row), problem)
    for index, row in active_elements(net, "trafo"):
        _check_transformer(net, label("trafo", index, row), row, notes)


def _check_transformer(net: Any, name: str, row: dict[str, Any], notes: Notes) -> None:
    size, parallel = value(row, "sn_mva", math.nan), value(row, "parallel", 1.0)
    total, real = value(row, "vk_percent", math.nan), value(row, "vkr_percent", math.nan)
    high, low = value(row, "vn_hv_kv", math.nan), value(row, "vn_lv_kv", math.nan)
    if not (size > 0.0 and parallel >= 1.0 and total >= real >= 0.0 and min(high, low) > 0.0):
        notes.fault(name, "sn_mva, vk_percent, vkr_percent, vn_hv_kv or vn_lv_kv is not usable")
    elif row["hv_bus"] in net.bus.index:
        nominal = float(net.bus.vn_kv.at[row["hv_bus"]])
        if max(high / nominal, nominal / high) > 1.5:
            notes.fault(name, f"vn_hv_kv {high:g} does not fit a bus of {nominal:g} kV")


def _sources(net: Any, notes: Notes) -> list[_Source]:
    """List the voltage sources: external grids and generators that are marked as slack."""
    feeding = [(label("ext_grid", i, row), row) for i, row in active_elements(net, "ext_grid")]
    feeding += [
        (label("gen", i, row), row) for i, row in active_elements(net, "gen") if is_slack(row)
    ]
    active_buses = {index for index, _ in active_elements(net, "bus")}
    sources = [
        _Source(name, int(row["bus"]), value(row, "vm_pu", 1.0))
        for name, row in feeding
        if row["bus"] in active_buses
    ]
    if not sources:
        advice = "one substation is needed: an ext_grid, or a gen with slack = True"
        notes.fault("table ext_grid", "no external grid is in service", advice)
    return sources


def is_slack(row: dict[str, Any]) -> bool:
    """Return whether a generator represents an external grid."""
    return row.get("slack") in (True, 1)


def _merge_parallel(links: list[PiBranch], notes: Notes) -> list[PiBranch]:
    """Merge parallel branches, and drop those whose ends are the same node."""
    groups: dict[tuple[int, int], list[PiBranch]] = {}
    for link in links:
        if link.start == link.end:
            notes.remark(link.names[0], "both ends are on one busbar, left out")
        elif (link.end, link.start) in groups:
            groups[link.end, link.start].append(link.turned())
        else:
            groups.setdefault((link.start, link.end), []).append(link)
    return [
        group[0] if len(group) == 1 else _combine_branches(group, notes)
        for group in groups.values()
    ]


def _combine_branches(group: list[PiBranch], notes: Notes) -> PiBranch:
    """Merge parallel branches exactly. The current divides in proportion to their admittances.

    Transformers on different taps cause a circulating current. It is added to the shunts and
    subtracted from the ratings.
    """
    names = tuple(name for link in group for name in link.names)
    if len({round(link.shift_degree, 6) % 360.0 for link in group}) > 1:
        advice = "transformers side by side need the same vector group"
        notes.fault(
            names[0], f"{format_names(names)} are parallel, their phase shifts differ", advice
        )
    total_admittance = sum(link.series for link in group)
    transfer_admittance = sum(link.series / link.ratio for link in group)
    is_even = len({link.ratio for link in group}) == 1
    ratio = group[0].ratio if is_even else abs(total_admittance) / abs(transfer_admittance)
    series = total_admittance if is_even else ratio * transfer_admittance
    near = sum(link.series / link.ratio**2 for link in group) - series / ratio**2
    rating = math.inf
    for link in group:
        circulating_mva = abs(link.series * (1.0 - ratio / link.ratio)) * BASE_MVA
        rating = min(
            rating, (link.rating_mva - circulating_mva) * abs(total_admittance / link.series)
        )
    if rating <= 0.0:
        problem = (
            f"{format_names(names)} are parallel, the current between them exceeds their rating"
        )
        notes.fault(names[0], problem, "set them to tap positions that fit")
    return replace(
        group[0],
        names=names,
        ratio=ratio,
        series=series,
        rating_mva=rating,
        shunts=(
            sum(link.shunts[0] for link in group) + (0.0 if is_even else near),
            sum(link.shunts[1] for link in group) + (0.0 if is_even else total_admittance - series),
        ),
    )


def _without_dead_ends(
    links: list[PiBranch], circuit: Circuit
) -> tuple[list[PiBranch], dict[int, complex]]:
    """Replace each branch to a dead-end auxiliary node by a shunt at its supplied end."""
    ends = Counter(end for link in links for end in (link.start, link.end))
    shunts, left = dict(circuit.shunts), []
    for link in links:
        inward = link if link.end in circuit.inner else link.turned()
        if inward.end not in circuit.inner or ends[inward.end] > 1:
            left.append(link)
            continue
        behind = 1.0 / (1.0 / inward.series + 1.0 / inward.shunts[1]) if inward.shunts[1] else 0.0
        seen = inward.shunts[0] + behind / inward.ratio**2
        shunts[inward.start] = shunts.get(inward.start, 0.0) + seen
    return left, shunts


def _clip_negative_impedance(link: PiBranch, circuit: Circuit, notes: Notes) -> PiBranch:
    """Clip a negative impedance, as in a three-winding transformer, and adjust the ratio.

    The new ratio leaves the net's current power flow unchanged.
    """
    impedance = 1.0 / link.series
    if min(impedance.real, impedance.imag) >= 0.0:
        return link
    clipped = complex(max(impedance.real, 0.0), max(impedance.imag, SHUNT_TOLERANCE))
    start, end = circuit.voltage[link.start], circuit.voltage[link.end]
    problem = "a winding has a negative equivalent impedance, taken as none at the present load"
    notes.remark(link.names[0], problem)
    current = link.through(start, end)
    ratio = abs(start) / abs(end + clipped * current) if circuit.is_solved else link.ratio
    return replace(link, series=1.0 / clipped, ratio=ratio)


def _orient_branches(
    root: int, sources: dict[int, _Source], links: list[PiBranch], circuit: Circuit, notes: Notes
) -> _Part:
    """Orient the branches away from a substation, and report each one that closes a loop."""
    adjacent: dict[int, list[tuple[int, PiBranch]]] = {}
    for number, link in enumerate(links):
        adjacent.setdefault(link.start, []).append((number, link))
        adjacent.setdefault(link.end, []).append((number, link.turned()))
    part = _Part(root, sources[root].voltage_pu)
    parent: dict[int, int] = {root: root}
    used: set[int] = set()
    for node in (queue := [root]):
        for number, link in adjacent.get(node, []):
            if number in used:
                continue
            used.add(number)
            if link.end in parent:
                _handle_loop(link, _loop(parent, node, link.end), part, circuit, notes)
                continue
            parent[link.end] = node
            queue.append(link.end)
            part.links.append(link)
            if link.end in sources and root < link.end:
                route = _format_path(_path_to_root(parent, link.end)[::-1], circuit)
                notes.fault(
                    "table ext_grid",
                    f"{sources[root].name} and {sources[link.end].name} feed the same part of the "
                    f"net: {route}",
                    "open a switch between them, or take one of them out of service",
                )
    return part


def _handle_loop(
    link: PiBranch, loop: list[int], part: _Part, circuit: Circuit, notes: Notes
) -> None:
    """Report a branch that closes a loop. At transmission level, fix its flow instead."""
    shape = f"closes the loop {_format_path(loop, circuit)}"
    if circuit.is_solved and min(circuit.nominal_kv[node] for node in loop) >= TRANSMISSION_KV:
        power = link.power(circuit.voltage[link.start], circuit.voltage[link.end])
        for node, end_power in zip((link.start, link.end), power, strict=True):
            part.held[node] = part.held.get(node, 0j) + end_power
        problem = (
            f"{shape}: planned with the {abs(power[0].real):.3g} MW that it carries in the net"
        )
        notes.remark(link.names[0], problem, "open a switch of the loop if it is run open")
    else:
        notes.fault(
            link.names[0],
            f"{shape}: the net is meshed, a radial one is needed",
            "open a switch of the loop or take one of its lines out of service",
        )


def _residual_power(net: Any, circuit: Circuit) -> dict[int, complex]:
    """Return the power in MVA that nodes consume beyond their elements' reported results.

    pandapower applies the mean voltage dependence to all loads of a bus, but reports for each load
    what it would consume with its own.
    """
    if not circuit.is_solved:
        return {}
    residual = dict.fromkeys(circuit.nominal_kv, 0j)
    for link in circuit.links:
        power = link.power(circuit.voltage[link.start], circuit.voltage[link.end])
        residual[link.start] -= power[0]
        residual[link.end] -= power[1]
    for table, sign in BUS_ELEMENT_SIGNS.items():
        results = net[f"res_{table}"]
        for index, row in active_elements(net, table):
            node = circuit.node_of.get(int(row["bus"]))
            if node is not None and index in results.index:
                result = results.loc[index]
                reported = complex(value(result, "p_mw", 0.0), value(result, "q_mvar", 0.0))
                residual[node] -= sign * reported
    return {node: power for node, power in residual.items() if abs(power) > ROUNDING_MVA}


def _format_path(nodes: list[int], circuit: Circuit) -> str:
    return " - ".join(_node_name(node, circuit) for node in nodes)


def _node_name(node: int, circuit: Circuit) -> str:
    buses = [bus for bus, at in circuit.node_of.items() if at == node]
    return f"bus {min(buses)}" if buses else circuit.inner[node]


def _path_to_root(parent: dict[int, int], node: int) -> list[int]:
    """Return the path from a node to the root of its tree."""
    path = [node]
    while parent[path[-1]] != path[-1]:
        path.append(parent[path[-1]])
    return path


def _loop(parent: dict[int, int], first: int, second: int) -> list[int]:
    """Return the nodes of the loop that a branch between two nodes of a tree closes."""
    first_path, second_path = _path_to_root(parent, first), _path_to_root(parent, second)
    while len(first_path) > 1 and len(second_path) > 1 and first_path[-2] == second_path[-2]:
        first_path.pop()
        second_path.pop()
    return [*first_path, *second_path[-2::-1], first]


def _network(
    net: Any, circuit: Circuit, part: _Part, shunts: dict[int, complex]
) -> ImportedNetwork:
    """Build the network of one substation."""
    reached = [part.root, *(link.end for link in part.links)]
    members: dict[int, list[int]] = {node: [] for node in reached}
    for bus, node in sorted(circuit.node_of.items()):
        if node in members:
            members[node].append(bus)
    names = _names(net, circuit, members)
    total, branches = dict(shunts), []
    for link in part.links:
        branch, rest = _branch(link, names)
        branches.append(branch)
        for node, admittance in zip((link.start, link.end), rest, strict=True):
            total[node] = total.get(node, 0.0) + admittance
    limits = {node: _limits(net, members[node]) for node in reached}
    common = [_most_common_limit([limits[node][side] for node in reached[1:]]) for side in (0, 1)]
    levels = Counter(circuit.nominal_kv[node] for node in reached)
    base_kv = max(levels, key=lambda level: (levels[level], level))
    loads = [row for table in ("load", "asymmetric_load") for _, row in active_elements(net, table)]
    loaded = {circuit.node_of.get(int(row["bus"])) for row in loads}

    def bus_at(node: int) -> Bus:
        low, high = (
            None if node == part.root or limit == common_limit else limit
            for limit, common_limit in zip(limits[node], common, strict=True)
        )
        kilovolt, shunt = circuit.nominal_kv[node], total.get(node, 0j)
        return Bus(
            name=names[node],
            kind="slack" if node == part.root else "customer" if node in loaded else "junction",
            voltage_min_pu=low,
            voltage_max_pu=high,
            conductance_pu=shunt.real,
            susceptance_pu=shunt.imag,
            nominal_kv=None if kilovolt == base_kv else kilovolt,
        )

    order = sorted(reached, key=lambda node: (not members[node], members[node], node))
    network = Network(
        buses=tuple(bus_at(node) for node in order),
        branches=tuple(branches),
        base_mva=BASE_MVA,
        base_kv=base_kv,
        slack_bus=names[part.root],
        slack_voltage_pu=part.voltage_pu,
        voltage_min_pu=common[0],
        voltage_max_pu=common[1],
    )
    bus_of = {bus: names[node] for node, fused in members.items() for bus in fused}
    return ImportedNetwork(
        network=network,
        bus_of=bus_of,
        ext_grids=tuple(
            i for i, row in active_elements(net, "ext_grid") if int(row["bus"]) in bus_of
        ),
        is_solved=circuit.is_solved,
        held={names[node]: power for node, power in part.held.items()},
    )


def _limits(net: Any, members: list[int]) -> tuple[float | None, float | None]:
    """Return the tightest voltage limits of buses in per-unit, or ``None`` if none is valid."""
    limits: list[float | None] = []
    for column, choose in (("min_vm_pu", max), ("max_vm_pu", min)):
        stated = [float(net.bus[column].at[bus]) for bus in members if column in net.bus.columns]
        low, high = VOLTAGE_RANGE_PU
        limits.append(choose([limit for limit in stated if low < limit < high], default=None))
    return limits[0], limits[1]


def _most_common_limit(limits: list[float | None]) -> float | None:
    """Return the most common limit, or ``None`` if a bus has none, as cells cannot unset it."""
    if not limits or None in limits:
        return None
    return Counter(limits).most_common(1)[0][0]


def _names(net: Any, circuit: Circuit, members: dict[int, list[int]]) -> dict[int, BusId]:
    """Name the nodes by the net's bus names if these are complete and unique, else by index."""
    first_bus = {node: buses[0] for node, buses in members.items() if buses}
    texts = {}
    for node, bus in first_bus.items():
        name = net.bus["name"].at[bus] if "name" in net.bus.columns else None
        texts[node] = plain(name) if isinstance(name, str) else ""
    is_usable = all(texts.values()) and len(set(texts.values())) == len(texts)
    if not is_usable or {"interval", "key"} & set(texts.values()):
        texts = {node: str(bus) for node, bus in first_bus.items()}
    inner = {node: circuit.inner[node] for node in members if node not in first_bus}
    return {node: BusId(text) for node, text in (texts | inner).items()}


def _branch(link: PiBranch, names: dict[int, BusId]) -> tuple[Branch, tuple[complex, complex]]:
    """Return a branch and the remaining shunt admittances at its two buses.

    The susceptance that both ends share stays with the branch as line charging, unless the branch
    has an off-nominal ratio.
    """
    impedance = 1.0 / link.series
    least = min(shunt.imag for shunt in link.shunts)
    charging = least if least > 0.0 and link.ratio == 1.0 else 0.0
    rest = [shunt - 1j * charging for shunt in link.shunts]
    size = SHUNT_TOLERANCE * abs(link.series)
    cleaned = [
        complex(
            shunt.real if abs(shunt.real) > size else 0.0,
            shunt.imag if abs(shunt.imag) > size else 0.0,
        )
        for shunt in rest
    ]
    branch = Branch(
        parent=names[link.start],
        child=names[link.end],
        resistance_pu=impedance.real,
        reactance_pu=impedance.imag,
        rating_mva=link.rating_mva,
        charging_pu=2.0 * charging,
        ratio=link.ratio,
    )
    return branch, (cleaned[0], cleaned[1])
