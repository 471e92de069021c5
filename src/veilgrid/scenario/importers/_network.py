"""Radial networks from a pandapower net: one for each external grid that feeds a part of its own.

A pandapower net is read as tables (``net[name]`` is a DataFrame); what its branches are
electrically, pandapower says itself [_pandapower_circuit].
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
    active,
    label,
    solved_circuit,
    value,
)
from veilgrid.tables.encoding import plain
from veilgrid.tables.reader import Notes, several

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

HANGING = {
    **dict.fromkeys(("load", "asymmetric_load", "motor", "ward", "xward", "shunt", "storage"), 1.0),
    **dict.fromkeys(("sgen", "asymmetric_sgen", "gen"), -1.0),
}
"""Tables of what hangs on a bus; 1 where a power > 0 consumes, else -1."""

TRANSMISSION_KV = 60.0
"""From here on networks are run in loops as a matter of course."""

ROUNDING_MVA = 1e-5
"""What pandapower's power flow may leave open at a node."""

LEAST = 1e-12
"""Share of an admittance below which a shunt is rounding."""


@dataclass(frozen=True, kw_only=True)
class ImportedNetwork:
    """A radial network and where the elements of the net stand in it.

    Attributes
    ----------
    bus_of
        Name of the fused bus of each bus of the net that hangs from this external grid.
    ext_grids
        Indices of the external grids that feed it.
    is_solved
        Whether pandapower found a power flow; then the net's tables of results hold it.
    held
        Power that buses draw besides their elements as the net stands, MVA; above all that of
        branches which close loops of the transmission network.
    """

    network: Network
    bus_of: dict[int, BusId]
    ext_grids: tuple[int, ...]
    is_solved: bool
    held: dict[BusId, complex]


class _Source(NamedTuple):
    """What holds the voltage of a substation."""

    name: str
    bus: int
    voltage_pu: float


@dataclass
class _Part:
    """The branches that hang from one substation, and ``held`` as in the network, by node."""

    root: int
    voltage_pu: float
    links: list[PiBranch] = field(default_factory=list)
    held: dict[int, complex] = field(default_factory=dict)


def import_networks(net: Any, notes: Notes) -> list[ImportedNetwork]:
    """Build the radial network that hangs from each external grid; none on a fault."""
    for table in UNSUPPORTED:
        listed = [label(table, index, row) for index, row in active(net, table)]
        if listed:
            advice = "replace it by loads and generators, or take it out of service"
            notes.fault(f"table {table}", f"{several(listed)}: not supported", advice)
    _check_tables(net, notes)
    sources = _sources(net, notes)
    circuit = None if notes.findings else solved_circuit(net, notes)
    if circuit is None:
        return []
    links, shunts = _without_dead_ends(_merged(circuit.links, notes), circuit)
    roots: dict[int, _Source] = {}
    for source in sources:
        roots.setdefault(circuit.node_of[source.bus], source)
    links = [_without_negative(link, circuit, notes) for link in links]
    parts = [_oriented(root, roots, links, circuit, notes) for root in roots]
    beyond = _beyond_elements(net, circuit)
    for part in parts:
        for link in part.links:
            if link.end in beyond:
                part.held[link.end] = part.held.get(link.end, 0j) + beyond[link.end]
    if notes.findings:
        return []
    reached = set(roots) | {link.end for part in parts for link in part.links}
    lost = [
        bus for bus in net.bus.index.tolist() if circuit.node_of.get(int(bus), -1) not in reached
    ]
    if lost:
        notes.remark("table bus", f"bus {several(lost)}: not energised, left out")
    return [_network(net, circuit, part, shunts) for part in parts]


def _check_tables(net: Any, notes: Notes) -> None:
    """Note elements that refer to no bus, and figures that no branch can have."""
    known = set(net["bus"].index.tolist())
    if not known:
        notes.fault("table bus", "is empty")
    for index, row in active(net, "bus"):
        if not value(row, "vn_kv", math.nan) > 0.0:
            notes.fault(label("bus", index, row), f"vn_kv is {row.get('vn_kv')}, must be > 0")
    if not value({"f_hz": net.get("f_hz")}, "f_hz", 0.0) > 0.0:
        notes.fault("net", f"f_hz is {net.get('f_hz')}, must be > 0")
    for table, columns in BUS_COLUMNS.items():
        for index, row in active(net, table):
            for column in columns:
                if row.get(column) not in known:
                    problem = f"{column} is {row.get(column)}, there is no such bus"
                    notes.fault(label(table, index, row), problem)
    for index, row in active(net, "switch"):
        table = {"l": "line", "t": "trafo", "t3": "trafo3w"}.get(str(row.get("et")), "bus")
        if row.get("bus") not in known or row.get("element") not in net[table].index:
            notes.fault(label("switch", index, row), "joins buses that are not there")
    _check_branches(net, notes)


def _check_branches(net: Any, notes: Notes) -> None:
    for index, row in active(net, "line"):
        figures = [value(row, key, math.nan) for key in ("r_ohm_per_km", "x_ohm_per_km")]
        is_sound = min(figures) >= 0.0 and max(figures) > 0.0 and value(row, "parallel", 1.0) >= 1.0
        if not (is_sound and value(row, "length_km", math.nan) > 0.0):
            problem = "length_km, r_ohm_per_km, x_ohm_per_km or parallel is not usable"
            notes.fault(label("line", index, row), problem)
    for index, row in active(net, "trafo"):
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
    """List what holds the voltage of a substation: external grids, also those given as ``gen``."""
    feeding = [(label("ext_grid", i, row), row) for i, row in active(net, "ext_grid")]
    feeding += [(label("gen", i, row), row) for i, row in active(net, "gen") if is_slack(row)]
    working = {index for index, _ in active(net, "bus")}
    found = [
        _Source(name, int(row["bus"]), value(row, "vm_pu", 1.0))
        for name, row in feeding
        if row["bus"] in working
    ]
    if not found:
        advice = "one substation is needed: an ext_grid, or a gen with slack = True"
        notes.fault("table ext_grid", "no external grid is in service", advice)
    return found


def is_slack(row: dict[str, Any]) -> bool:
    """Whether a generator stands for an external grid."""
    return row.get("slack") in (True, 1)


def _merged(links: list[PiBranch], notes: Notes) -> list[PiBranch]:
    """Join branches between the same two nodes; leave out those that begin and end at one."""
    groups: dict[tuple[int, int], list[PiBranch]] = {}
    for link in links:
        if link.start == link.end:
            notes.remark(link.names[0], "both ends are on one busbar, left out")
        elif (link.end, link.start) in groups:
            groups[link.end, link.start].append(link.turned())
        else:
            groups.setdefault((link.start, link.end), []).append(link)
    return [group[0] if len(group) == 1 else _parallel(group, notes) for group in groups.values()]


def _parallel(group: list[PiBranch], notes: Notes) -> PiBranch:
    """Join parallel branches exactly; the current divides by their admittances.

    Transformers on different taps drive a current around between them. It becomes part of the
    shunts, and takes its share of the ratings.
    """
    names = tuple(name for link in group for name in link.names)
    if len({round(link.shift_degree, 6) % 360.0 for link in group}) > 1:
        advice = "transformers side by side need the same vector group"
        notes.fault(names[0], f"{several(names)} are parallel, their phase shifts differ", advice)
    whole = sum(link.series for link in group)
    through = sum(link.series / link.ratio for link in group)
    is_even = len({link.ratio for link in group}) == 1
    ratio = group[0].ratio if is_even else abs(whole) / abs(through)
    series = whole if is_even else ratio * through
    near = sum(link.series / link.ratio**2 for link in group) - series / ratio**2
    rating = math.inf
    for link in group:
        around = abs(link.series * (1.0 - ratio / link.ratio)) * BASE_MVA
        rating = min(rating, (link.rating_mva - around) * abs(whole / link.series))
    if rating <= 0.0:
        problem = f"{several(names)} are parallel, the current between them exceeds their rating"
        notes.fault(names[0], problem, "set them to tap positions that fit")
    return replace(
        group[0],
        names=names,
        ratio=ratio,
        series=series,
        rating_mva=rating,
        shunts=(
            sum(link.shunts[0] for link in group) + (0.0 if is_even else near),
            sum(link.shunts[1] for link in group) + (0.0 if is_even else whole - series),
        ),
    )


def _without_dead_ends(
    links: list[PiBranch], circuit: Circuit
) -> tuple[list[PiBranch], dict[int, complex]]:
    """Replace each branch to an inner node that leads nowhere by its admittance at the live end."""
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


def _without_negative(link: PiBranch, circuit: Circuit, notes: Notes) -> PiBranch:
    """Replace a negative impedance, as stars of three windings have, by none and another ratio.

    The ratio is such that nothing changes at the power flow of the net as it stands.
    """
    impedance = 1.0 / link.series
    if min(impedance.real, impedance.imag) >= 0.0:
        return link
    plain = complex(max(impedance.real, 0.0), max(impedance.imag, LEAST))
    start, end = circuit.voltage[link.start], circuit.voltage[link.end]
    problem = "a winding has a negative equivalent impedance, taken as none at the present load"
    notes.remark(link.names[0], problem)
    through = link.through(start, end)
    ratio = abs(start) / abs(end + plain * through) if circuit.is_solved else link.ratio
    return replace(link, series=1.0 / plain, ratio=ratio)


def _oriented(
    root: int, sources: dict[int, _Source], links: list[PiBranch], circuit: Circuit, notes: Notes
) -> _Part:
    """Turn the branches that hang from a substation away from it; note each that closes a loop."""
    at: dict[int, list[tuple[int, PiBranch]]] = {}
    for number, link in enumerate(links):
        at.setdefault(link.start, []).append((number, link))
        at.setdefault(link.end, []).append((number, link.turned()))
    part = _Part(root, sources[root].voltage_pu)
    parent: dict[int, int] = {root: root}
    used: set[int] = set()
    for node in (queue := [root]):
        for number, link in at.get(node, []):
            if number in used:
                continue
            used.add(number)
            if link.end in parent:
                _close(link, _loop(parent, node, link.end), part, circuit, notes)
                continue
            parent[link.end] = node
            queue.append(link.end)
            part.links.append(link)
            if link.end in sources and root < link.end:
                way = _listed(_upward(parent, link.end)[::-1], circuit)
                notes.fault(
                    "table ext_grid",
                    f"{sources[root].name} and {sources[link.end].name} feed the same part of the "
                    f"net: {way}",
                    "open a switch between them, or take one of them out of service",
                )
    return part


def _close(link: PiBranch, loop: list[int], part: _Part, circuit: Circuit, notes: Notes) -> None:
    """Note a branch that closes a loop; above distribution it keeps the power that it carries."""
    shape = f"closes the loop {_listed(loop, circuit)}"
    if circuit.is_solved and min(circuit.nominal_kv[node] for node in loop) >= TRANSMISSION_KV:
        power = link.power(circuit.voltage[link.start], circuit.voltage[link.end])
        for node, own in zip((link.start, link.end), power, strict=True):
            part.held[node] = part.held.get(node, 0j) + own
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


def _beyond_elements(net: Any, circuit: Circuit) -> dict[int, complex]:
    """Return what nodes draw in the power flow beyond what the net's results say of them, MVA.

    pandapower lets all loads of a bus depend on the voltage as they do on average, but says of each
    what it would draw by itself.
    """
    if not circuit.is_solved:
        return {}
    drawn = dict.fromkeys(circuit.nominal_kv, 0j)
    for link in circuit.links:
        power = link.power(circuit.voltage[link.start], circuit.voltage[link.end])
        drawn[link.start] -= power[0]
        drawn[link.end] -= power[1]
    for table, sign in HANGING.items():
        results = net[f"res_{table}"]
        for index, row in active(net, table):
            node = circuit.node_of.get(int(row["bus"]))
            if node is not None and index in results.index:
                own = results.loc[index]
                said = complex(value(own, "p_mw", 0.0), value(own, "q_mvar", 0.0))
                drawn[node] -= sign * said
    return {node: power for node, power in drawn.items() if abs(power) > ROUNDING_MVA}


def _listed(nodes: list[int], circuit: Circuit) -> str:
    return " - ".join(_named(node, circuit) for node in nodes)


def _named(node: int, circuit: Circuit) -> str:
    own = [bus for bus, at in circuit.node_of.items() if at == node]
    return f"bus {min(own)}" if own else circuit.inner[node]


def _upward(parent: dict[int, int], node: int) -> list[int]:
    """Return the nodes from one to the root of its tree."""
    path = [node]
    while parent[path[-1]] != path[-1]:
        path.append(parent[path[-1]])
    return path


def _loop(parent: dict[int, int], first: int, second: int) -> list[int]:
    """Return the nodes of the loop that a branch between two nodes of a tree closes."""
    one, two = _upward(parent, first), _upward(parent, second)
    while len(one) > 1 and len(two) > 1 and one[-2] == two[-2]:
        one.pop()
        two.pop()
    return [*one, *two[-2::-1], first]


def _network(
    net: Any, circuit: Circuit, part: _Part, shunts: dict[int, complex]
) -> ImportedNetwork:
    """Put the network of one substation together."""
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
    common = [_common([limits[node][side] for node in reached[1:]]) for side in (0, 1)]
    levels = Counter(circuit.nominal_kv[node] for node in reached)
    base_kv = max(levels, key=lambda level: (levels[level], level))
    loads = [row for table in ("load", "asymmetric_load") for _, row in active(net, table)]
    loaded = {circuit.node_of.get(int(row["bus"])) for row in loads}

    def bus_at(node: int) -> Bus:
        low, high = (
            None if node == part.root or limit == usual else limit
            for limit, usual in zip(limits[node], common, strict=True)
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
        ext_grids=tuple(i for i, row in active(net, "ext_grid") if int(row["bus"]) in bus_of),
        is_solved=circuit.is_solved,
        held={names[node]: power for node, power in part.held.items()},
    )


def _limits(net: Any, members: list[int]) -> tuple[float | None, float | None]:
    """Return the narrowest limits of some buses, per-unit; ``None`` where no usable one is."""
    found: list[float | None] = []
    for column, choose in (("min_vm_pu", max), ("max_vm_pu", min)):
        given = [float(net.bus[column].at[bus]) for bus in members if column in net.bus.columns]
        low, high = VOLTAGE_RANGE_PU
        found.append(choose([limit for limit in given if low < limit < high], default=None))
    return found[0], found[1]


def _common(limits: list[float | None]) -> float | None:
    """Return the limit that most buses have; ``None`` if one has none: an empty cell says that."""
    if not limits or None in limits:
        return None
    return Counter(limits).most_common(1)[0][0]


def _names(net: Any, circuit: Circuit, members: dict[int, list[int]]) -> dict[int, BusId]:
    """Keep the net's own names if they are complete and unique, else its indices."""
    own = {node: buses[0] for node, buses in members.items() if buses}
    texts = {}
    for node, bus in own.items():
        name = net.bus["name"].at[bus] if "name" in net.bus.columns else None
        texts[node] = plain(name) if isinstance(name, str) else ""
    is_usable = all(texts.values()) and len(set(texts.values())) == len(texts)
    if not is_usable or {"interval", "key"} & set(texts.values()):
        texts = {node: str(bus) for node, bus in own.items()}
    inner = {node: circuit.inner[node] for node in members if node not in own}
    return {node: BusId(text) for node, text in (texts | inner).items()}


def _branch(link: PiBranch, names: dict[int, BusId]) -> tuple[Branch, tuple[complex, complex]]:
    """Return a branch, and what of its shunts stands at both of its buses instead.

    Line charging stays with the line: what both ends have in common, where there is no ratio.
    """
    impedance = 1.0 / link.series
    least = min(own.imag for own in link.shunts)
    charging = least if least > 0.0 and link.ratio == 1.0 else 0.0
    rest = [own - 1j * charging for own in link.shunts]
    size = LEAST * abs(link.series)
    cleaned = [
        complex(
            own.real if abs(own.real) > size else 0.0, own.imag if abs(own.imag) > size else 0.0
        )
        for own in rest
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
