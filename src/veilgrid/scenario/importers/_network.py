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
    element_label,
    number_in,
    solve_circuit,
)
from veilgrid.tables.encoding import normalise_text
from veilgrid.tables.reader import Diagnostics, format_names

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

MISMATCH_TOLERANCE_MVA = 1e-5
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
    residual_power
        The power in MVA that buses consume in the power flow in addition to their elements. It is
        mainly the flow on branches that close loops of the transmission network.
    """

    network: Network
    bus_of: dict[int, BusId]
    ext_grids: tuple[int, ...]
    is_solved: bool
    residual_power: dict[BusId, complex]


class _VoltageSource(NamedTuple):
    """A voltage source at a substation."""

    name: str
    bus: int
    voltage_pu: float


@dataclass
class _Island:
    """The branches that one substation supplies, and the residual power by node, in MVA."""

    root: int
    voltage_pu: float
    branches: list[PiBranch] = field(default_factory=list)
    residual_power: dict[int, complex] = field(default_factory=dict)


def import_networks(net: Any, diagnostics: Diagnostics) -> list[ImportedNetwork]:
    """Build the radial network of each external grid, or return none if there is an error."""
    for table in UNSUPPORTED:
        listed = [element_label(table, index, row) for index, row in active_elements(net, table)]
        if listed:
            advice = "replace it by loads and generators, or take it out of service"
            diagnostics.add_error(
                f"table {table}", f"{format_names(listed)}: not supported", advice
            )
    _check_tables(net, diagnostics)
    sources = _find_voltage_sources(net, diagnostics)
    circuit = None if diagnostics.errors else solve_circuit(net, diagnostics)
    if circuit is None:
        return []
    pi_branches, shunts = _without_dead_ends(
        _merge_parallel(circuit.branches, diagnostics), circuit
    )
    roots: dict[int, _VoltageSource] = {}
    for source in sources:
        roots.setdefault(circuit.node_of[source.bus], source)
    pi_branches = [
        _clip_negative_impedance(pi_branch, circuit, diagnostics) for pi_branch in pi_branches
    ]
    islands = [_orient_branches(root, roots, pi_branches, circuit, diagnostics) for root in roots]
    residual_power = _residual_power(net, circuit)
    for island in islands:
        for pi_branch in island.branches:
            if pi_branch.end in residual_power:
                island.residual_power[pi_branch.end] = (
                    island.residual_power.get(pi_branch.end, 0j) + residual_power[pi_branch.end]
                )
    if diagnostics.errors:
        return []
    reached = set(roots) | {pi_branch.end for island in islands for pi_branch in island.branches}
    unsupplied = [
        bus for bus in net.bus.index.tolist() if circuit.node_of.get(int(bus), -1) not in reached
    ]
    if unsupplied:
        diagnostics.add_warning(
            "table bus", f"bus {format_names(unsupplied)}: not energised, left out"
        )
    return [_build_network(net, circuit, island, shunts) for island in islands]


def _check_tables(net: Any, diagnostics: Diagnostics) -> None:
    """Report elements that refer to unknown buses, and invalid branch parameters."""
    known = set(net["bus"].index.tolist())
    if not known:
        diagnostics.add_error("table bus", "is empty")
    for index, row in active_elements(net, "bus"):
        if not number_in(row, "vn_kv", math.nan) > 0.0:
            diagnostics.add_error(
                element_label("bus", index, row), f"vn_kv is {row.get('vn_kv')}, must be > 0"
            )
    if not number_in({"f_hz": net.get("f_hz")}, "f_hz", 0.0) > 0.0:
        diagnostics.add_error("net", f"f_hz is {net.get('f_hz')}, must be > 0")
    for table, columns in BUS_COLUMNS.items():
        for index, row in active_elements(net, table):
            for column in columns:
                if row.get(column) not in known:
                    problem = f"{column} is {row.get(column)}, there is no such bus"
                    diagnostics.add_error(element_label(table, index, row), problem)
    for index, row in active_elements(net, "switch"):
        table = {"l": "line", "t": "trafo", "t3": "trafo3w"}.get(str(row.get("et")), "bus")
        if row.get("bus") not in known or row.get("element") not in net[table].index:
            diagnostics.add_error(
                element_label("switch", index, row),
                "refers to a bus or element that does not exist",
            )
    _check_branches(net, diagnostics)


def _check_branches(net: Any, diagnostics: Diagnostics) -> None:
    for index, row in active_elements(net, "line"):
        impedances = [number_in(row, key, math.nan) for key in ("r_ohm_per_km", "x_ohm_per_km")]
        is_valid = (
            min(impedances) >= 0.0
            and max(impedances) > 0.0
            and number_in(row, "parallel", 1.0) >= 1.0
        )
        if not (is_valid and number_in(row, "length_km", math.nan) > 0.0):
            problem = "length_km, r_ohm_per_km, x_ohm_per_km or parallel is not usable"
            diagnostics.add_error(element_label("line", index, row), problem)
    for index, row in active_elements(net, "trafo"):
        _check_transformer(net, element_label("trafo", index, row), row, diagnostics)


def _check_transformer(net: Any, name: str, row: dict[str, Any], diagnostics: Diagnostics) -> None:
    rating, parallel = number_in(row, "sn_mva", math.nan), number_in(row, "parallel", 1.0)
    vk, vkr = number_in(row, "vk_percent", math.nan), number_in(row, "vkr_percent", math.nan)
    high, low = number_in(row, "vn_hv_kv", math.nan), number_in(row, "vn_lv_kv", math.nan)
    if not (rating > 0.0 and parallel >= 1.0 and vk >= vkr >= 0.0 and min(high, low) > 0.0):
        diagnostics.add_error(
            name, "sn_mva, vk_percent, vkr_percent, vn_hv_kv or vn_lv_kv is not usable"
        )
    elif row["hv_bus"] in net.bus.index:
        nominal = float(net.bus.vn_kv.at[row["hv_bus"]])
        if max(high / nominal, nominal / high) > 1.5:
            diagnostics.add_error(name, f"vn_hv_kv {high:g} does not fit a bus of {nominal:g} kV")


def _find_voltage_sources(net: Any, diagnostics: Diagnostics) -> list[_VoltageSource]:
    """List the voltage sources: external grids and generators that are marked as slack."""
    candidates = [
        (element_label("ext_grid", i, row), row) for i, row in active_elements(net, "ext_grid")
    ]
    candidates += [
        (element_label("gen", i, row), row)
        for i, row in active_elements(net, "gen")
        if is_slack(row)
    ]
    active_buses = {index for index, _ in active_elements(net, "bus")}
    sources = [
        _VoltageSource(name, int(row["bus"]), number_in(row, "vm_pu", 1.0))
        for name, row in candidates
        if row["bus"] in active_buses
    ]
    if not sources:
        advice = "one substation is needed: an ext_grid, or a gen with slack = True"
        diagnostics.add_error("table ext_grid", "no external grid is in service", advice)
    return sources


def is_slack(row: dict[str, Any]) -> bool:
    """Return whether a generator represents an external grid."""
    return row.get("slack") in (True, 1)


def _merge_parallel(pi_branches: list[PiBranch], diagnostics: Diagnostics) -> list[PiBranch]:
    """Merge parallel branches, and drop those whose ends are the same node."""
    groups: dict[tuple[int, int], list[PiBranch]] = {}
    for pi_branch in pi_branches:
        if pi_branch.start == pi_branch.end:
            diagnostics.add_warning(pi_branch.names[0], "both ends are on one busbar, left out")
        elif (pi_branch.end, pi_branch.start) in groups:
            groups[pi_branch.end, pi_branch.start].append(pi_branch.reversed())
        else:
            groups.setdefault((pi_branch.start, pi_branch.end), []).append(pi_branch)
    return [
        group[0] if len(group) == 1 else _combine_branches(group, diagnostics)
        for group in groups.values()
    ]


def _combine_branches(group: list[PiBranch], diagnostics: Diagnostics) -> PiBranch:
    """Merge parallel branches exactly. The current divides in proportion to their admittances.

    Transformers on different taps cause a circulating current. It is added to the shunts and
    subtracted from the ratings.
    """
    names = tuple(name for pi_branch in group for name in pi_branch.names)
    if len({round(pi_branch.shift_degree, 6) % 360.0 for pi_branch in group}) > 1:
        advice = "parallel transformers need the same vector group"
        diagnostics.add_error(
            names[0], f"{format_names(names)} are parallel, their phase shifts differ", advice
        )
    total_admittance = sum(pi_branch.series_admittance for pi_branch in group)
    transfer_admittance = sum(pi_branch.series_admittance / pi_branch.ratio for pi_branch in group)
    has_equal_ratios = len({pi_branch.ratio for pi_branch in group}) == 1
    ratio = group[0].ratio if has_equal_ratios else abs(total_admittance) / abs(transfer_admittance)
    series = total_admittance if has_equal_ratios else ratio * transfer_admittance
    start_shunt = (
        sum(pi_branch.series_admittance / pi_branch.ratio**2 for pi_branch in group)
        - series / ratio**2
    )
    rating = math.inf
    for pi_branch in group:
        circulating_mva = (
            abs(pi_branch.series_admittance * (1.0 - ratio / pi_branch.ratio)) * BASE_MVA
        )
        rating = min(
            rating,
            (pi_branch.rating_mva - circulating_mva)
            * abs(total_admittance / pi_branch.series_admittance),
        )
    if rating <= 0.0:
        problem = (
            f"{format_names(names)} are parallel, the current between them exceeds their rating"
        )
        diagnostics.add_error(names[0], problem, "set them to tap positions that fit")
    return replace(
        group[0],
        names=names,
        ratio=ratio,
        series_admittance=series,
        rating_mva=rating,
        shunts=(
            sum(pi_branch.shunts[0] for pi_branch in group)
            + (0.0 if has_equal_ratios else start_shunt),
            sum(pi_branch.shunts[1] for pi_branch in group)
            + (0.0 if has_equal_ratios else total_admittance - series),
        ),
    )


def _without_dead_ends(
    pi_branches: list[PiBranch], circuit: Circuit
) -> tuple[list[PiBranch], dict[int, complex]]:
    """Replace each branch to a dead-end auxiliary node by a shunt at its supplied end."""
    ends = Counter(end for pi_branch in pi_branches for end in (pi_branch.start, pi_branch.end))
    shunts, remaining = dict(circuit.shunts), []
    for pi_branch in pi_branches:
        inward = pi_branch if pi_branch.end in circuit.auxiliary_nodes else pi_branch.reversed()
        if inward.end not in circuit.auxiliary_nodes or ends[inward.end] > 1:
            remaining.append(pi_branch)
            continue
        end_admittance = (
            1.0 / (1.0 / inward.series_admittance + 1.0 / inward.shunts[1])
            if inward.shunts[1]
            else 0.0
        )
        input_admittance = inward.shunts[0] + end_admittance / inward.ratio**2
        shunts[inward.start] = shunts.get(inward.start, 0.0) + input_admittance
    return remaining, shunts


def _clip_negative_impedance(
    pi_branch: PiBranch, circuit: Circuit, diagnostics: Diagnostics
) -> PiBranch:
    """Clip a negative impedance, as in a three-winding transformer, and adjust the ratio.

    The new ratio leaves the power flow at the net's operating point unchanged.
    """
    impedance = 1.0 / pi_branch.series_admittance
    if min(impedance.real, impedance.imag) >= 0.0:
        return pi_branch
    clipped = complex(max(impedance.real, 0.0), max(impedance.imag, SHUNT_TOLERANCE))
    start, end = circuit.voltage[pi_branch.start], circuit.voltage[pi_branch.end]
    problem = "a winding has a negative equivalent impedance, set to zero at the present load"
    diagnostics.add_warning(pi_branch.names[0], problem)
    current = pi_branch.series_current(start, end)
    ratio = abs(start) / abs(end + clipped * current) if circuit.is_solved else pi_branch.ratio
    return replace(pi_branch, series_admittance=1.0 / clipped, ratio=ratio)


def _orient_branches(
    root: int,
    sources: dict[int, _VoltageSource],
    pi_branches: list[PiBranch],
    circuit: Circuit,
    diagnostics: Diagnostics,
) -> _Island:
    """Orient the branches away from a substation, and report each one that closes a loop."""
    adjacent: dict[int, list[tuple[int, PiBranch]]] = {}
    for number, pi_branch in enumerate(pi_branches):
        adjacent.setdefault(pi_branch.start, []).append((number, pi_branch))
        adjacent.setdefault(pi_branch.end, []).append((number, pi_branch.reversed()))
    island = _Island(root, sources[root].voltage_pu)
    parent: dict[int, int] = {root: root}
    used: set[int] = set()
    for node in (queue := [root]):
        for number, pi_branch in adjacent.get(node, []):
            if number in used:
                continue
            used.add(number)
            if pi_branch.end in parent:
                _handle_loop(
                    pi_branch,
                    _loop_nodes(parent, node, pi_branch.end),
                    island,
                    circuit,
                    diagnostics,
                )
                continue
            parent[pi_branch.end] = node
            queue.append(pi_branch.end)
            island.branches.append(pi_branch)
            if pi_branch.end in sources and root < pi_branch.end:
                route = _format_path(_path_to_root(parent, pi_branch.end)[::-1], circuit)
                diagnostics.add_error(
                    "table ext_grid",
                    f"{sources[root].name} and {sources[pi_branch.end].name} feed the same "
                    f"part of the net: {route}",
                    "open a switch between them, or take one of them out of service",
                )
    return island


def _handle_loop(
    pi_branch: PiBranch,
    loop: list[int],
    island: _Island,
    circuit: Circuit,
    diagnostics: Diagnostics,
) -> None:
    """Report a branch that closes a loop. At transmission level, fix its flow instead."""
    description = f"closes the loop {_format_path(loop, circuit)}"
    if circuit.is_solved and min(circuit.nominal_kv[node] for node in loop) >= TRANSMISSION_KV:
        power = pi_branch.end_powers(
            circuit.voltage[pi_branch.start], circuit.voltage[pi_branch.end]
        )
        for node, end_power in zip((pi_branch.start, pi_branch.end), power, strict=True):
            island.residual_power[node] = island.residual_power.get(node, 0j) + end_power
        flow_mw = abs(power[0].real)
        problem = f"{description}: planned with the {flow_mw:.3g} MW that it carries in the net"
        diagnostics.add_warning(
            pi_branch.names[0], problem, "open a switch of the loop if it is run open"
        )
    else:
        diagnostics.add_error(
            pi_branch.names[0],
            f"{description}: the net is meshed, a radial one is needed",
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
    for pi_branch in circuit.branches:
        power = pi_branch.end_powers(
            circuit.voltage[pi_branch.start], circuit.voltage[pi_branch.end]
        )
        residual[pi_branch.start] -= power[0]
        residual[pi_branch.end] -= power[1]
    for table, sign in BUS_ELEMENT_SIGNS.items():
        results = net[f"res_{table}"]
        for index, row in active_elements(net, table):
            node = circuit.node_of.get(int(row["bus"]))
            if node is not None and index in results.index:
                result = results.loc[index]
                reported = complex(number_in(result, "p_mw", 0.0), number_in(result, "q_mvar", 0.0))
                residual[node] -= sign * reported
    return {node: power for node, power in residual.items() if abs(power) > MISMATCH_TOLERANCE_MVA}


def _format_path(nodes: list[int], circuit: Circuit) -> str:
    return " - ".join(_node_name(node, circuit) for node in nodes)


def _node_name(node: int, circuit: Circuit) -> str:
    buses = [bus for bus, bus_node in circuit.node_of.items() if bus_node == node]
    return f"bus {min(buses)}" if buses else circuit.auxiliary_nodes[node]


def _path_to_root(parent: dict[int, int], node: int) -> list[int]:
    """Return the path from a node to the root of its tree."""
    path = [node]
    while parent[path[-1]] != path[-1]:
        path.append(parent[path[-1]])
    return path


def _loop_nodes(parent: dict[int, int], first: int, second: int) -> list[int]:
    """Return the nodes of the loop that a branch between two nodes of a tree closes."""
    first_path, second_path = _path_to_root(parent, first), _path_to_root(parent, second)
    while len(first_path) > 1 and len(second_path) > 1 and first_path[-2] == second_path[-2]:
        first_path.pop()
        second_path.pop()
    return [*first_path, *second_path[-2::-1], first]


def _build_network(
    net: Any, circuit: Circuit, island: _Island, shunts: dict[int, complex]
) -> ImportedNetwork:
    """Build the network of one substation."""
    reached = [island.root, *(pi_branch.end for pi_branch in island.branches)]
    # The buses of the net that are merged into each node.
    members: dict[int, list[int]] = {node: [] for node in reached}
    for bus, node in sorted(circuit.node_of.items()):
        if node in members:
            members[node].append(bus)
    names = _name_nodes(net, circuit, members)
    total_shunts, branches = dict(shunts), []
    for pi_branch in island.branches:
        branch, remaining_shunts = _build_branch(pi_branch, names)
        branches.append(branch)
        for node, admittance in zip(
            (pi_branch.start, pi_branch.end), remaining_shunts, strict=True
        ):
            total_shunts[node] = total_shunts.get(node, 0.0) + admittance
    limits = {node: _voltage_limits(net, members[node]) for node in reached}
    common = [_most_common_limit([limits[node][side] for node in reached[1:]]) for side in (0, 1)]
    levels = Counter(circuit.nominal_kv[node] for node in reached)
    base_kv = max(levels, key=lambda level: (levels[level], level))
    loads = [row for table in ("load", "asymmetric_load") for _, row in active_elements(net, table)]
    loaded = {circuit.node_of.get(int(row["bus"])) for row in loads}

    def bus_at(node: int) -> Bus:
        low, high = (
            None if node == island.root or limit == common_limit else limit
            for limit, common_limit in zip(limits[node], common, strict=True)
        )
        kilovolt, shunt = circuit.nominal_kv[node], total_shunts.get(node, 0j)
        return Bus(
            name=names[node],
            kind="slack" if node == island.root else "customer" if node in loaded else "junction",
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
        slack_bus=names[island.root],
        slack_voltage_pu=island.voltage_pu,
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
        residual_power={names[node]: power for node, power in island.residual_power.items()},
    )


def _voltage_limits(net: Any, members: list[int]) -> tuple[float | None, float | None]:
    """Return the tightest voltage limits of buses in per-unit, or ``None`` if none is valid."""
    limits: list[float | None] = []
    for column, choose in (("min_vm_pu", max), ("max_vm_pu", min)):
        stated = [float(net.bus[column].at[bus]) for bus in members if column in net.bus.columns]
        low, high = VOLTAGE_RANGE_PU
        limits.append(choose([limit for limit in stated if low < limit < high], default=None))
    return limits[0], limits[1]


def _most_common_limit(limits: list[float | None]) -> float | None:
    """Return the most common limit as the network's default, or ``None`` if a bus has no limit.

    An empty cell in ``buses.csv`` means the default, so it cannot exempt a bus from one.
    """
    if not limits or None in limits:
        return None
    return Counter(limits).most_common(1)[0][0]


def _name_nodes(net: Any, circuit: Circuit, members: dict[int, list[int]]) -> dict[int, BusId]:
    """Name the nodes by the net's bus names if these are complete and unique, else by index."""
    first_bus = {node: buses[0] for node, buses in members.items() if buses}
    texts = {}
    for node, bus in first_bus.items():
        name = net.bus["name"].at[bus] if "name" in net.bus.columns else None
        texts[node] = normalise_text(name) if isinstance(name, str) else ""
    is_usable = all(texts.values()) and len(set(texts.values())) == len(texts)
    if not is_usable or {"interval", "key"} & set(texts.values()):
        texts = {node: str(bus) for node, bus in first_bus.items()}
    auxiliary = {node: circuit.auxiliary_nodes[node] for node in members if node not in first_bus}
    return {node: BusId(text) for node, text in (texts | auxiliary).items()}


def _build_branch(
    pi_branch: PiBranch, names: dict[int, BusId]
) -> tuple[Branch, tuple[complex, complex]]:
    """Return a branch and the remaining shunt admittances at its two buses.

    The susceptance that both ends share stays with the branch as line charging, unless the branch
    has an off-nominal ratio.
    """
    impedance = 1.0 / pi_branch.series_admittance
    common_susceptance = min(shunt.imag for shunt in pi_branch.shunts)
    charging = common_susceptance if common_susceptance > 0.0 and pi_branch.ratio == 1.0 else 0.0
    remaining_shunts = [shunt - 1j * charging for shunt in pi_branch.shunts]
    tolerance = SHUNT_TOLERANCE * abs(pi_branch.series_admittance)
    cleaned = [
        complex(
            shunt.real if abs(shunt.real) > tolerance else 0.0,
            shunt.imag if abs(shunt.imag) > tolerance else 0.0,
        )
        for shunt in remaining_shunts
    ]
    branch = Branch(
        parent=names[pi_branch.start],
        child=names[pi_branch.end],
        resistance_pu=impedance.real,
        reactance_pu=impedance.imag,
        rating_mva=pi_branch.rating_mva,
        charging_pu=2.0 * charging,
        ratio=pi_branch.ratio,
    )
    return branch, (cleaned[0], cleaned[1])
