"""The phases of a pandapower net's asymmetric elements, and its zero-sequence impedances."""

import math
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from veilgrid.grid.contract import Contract
from veilgrid.grid.network import Branch, BusId, Network
from veilgrid.grid.site import ALL_PHASES, PHASES
from veilgrid.scenario.importers._circuit import active_elements, number_in
from veilgrid.scenario.scenario import Scenario
from veilgrid.tables.reader import Diagnostics, format_names


def with_phases(
    scenario: Scenario, net: Any, bus_of: Mapping[int, BusId], diagnostics: Diagnostics
) -> Scenario:
    """Put loads and generators on their phase where the net has them on a single one.

    ``bus_of`` maps the net's buses to the scenario's. The phase of a load is stored in the grid
    connection contract of its bus.
    """
    load_phases: dict[BusId, set[str]] = {}
    for table in ("asymmetric_load", "load", "motor", "ward", "xward"):
        for _, row in active_elements(net, table):
            if int(row["bus"]) in bus_of:
                phases = _phases_of(row) if table == "asymmetric_load" else {*PHASES}
                load_phases.setdefault(bus_of[int(row["bus"])], set()).update(phases)
    phase_by_bus = {bus: min(phases) for bus, phases in load_phases.items() if len(phases) == 1}
    generators = {
        f"_asymmetric{index}": min(_phases_of(row))
        for index, row in active_elements(net, "asymmetric_sgen")
        if len(_phases_of(row)) == 1
    }
    if not (phase_by_bus or generators):
        return scenario
    devices: list[Any] = list(scenario.devices)
    for position, device in enumerate(devices):
        is_three_phase = device.bus in phase_by_bus and not device.name.startswith(
            "feed_asymmetric"
        )
        stated = generators.get(device.name[device.name.find("_") :])
        devices[position] = replace(device, phase=stated or (ALL_PHASES if is_three_phase else ""))
    return replace(
        scenario,
        network=_with_zero_sequence(scenario.network, net, bus_of, diagnostics),
        devices=tuple(devices),
        contracts=tuple(Contract(bus=bus, phase=phase) for bus, phase in phase_by_bus.items()),
    )


def _phases_of(row: dict[str, Any]) -> set[str]:
    """Return the phases on which an asymmetric element has power; all if it is in delta."""
    if row.get("type") == "delta":
        return {*PHASES}
    return {
        phase
        for phase, letter in zip(PHASES, "abc", strict=True)
        if number_in(row, f"p_{letter}_mw", 0.0) or number_in(row, f"q_{letter}_mvar", 0.0)
    }


def _with_zero_sequence(
    network: Network, net: Any, bus_of: Mapping[int, BusId], diagnostics: Diagnostics
) -> Network:
    """Give each branch the ratio of zero- to positive-sequence impedance of its element."""
    ratios: list[tuple[frozenset[BusId | None], complex]] = []
    for _, row in active_elements(net, "line"):
        zero, positive = (
            complex(*(number_in(row, f"{part}{sequence}_ohm_per_km", math.nan) for part in "rx"))
            for sequence in ("0", "")
        )
        ends = frozenset(bus_of.get(int(row[end])) for end in ("from_bus", "to_bus"))
        ratios.append((ends, zero / positive))
    for _, row in active_elements(net, "trafo"):
        ends = frozenset(bus_of.get(int(row[end])) for end in ("hv_bus", "lv_bus"))
        ratios.append((ends, _short_circuit(row, "0") / _short_circuit(row, "")))
    groups = {str(row.get("vector_group")) for _, row in active_elements(net, "trafo")}
    others = sorted(group for group in groups if not group.startswith(("Dyn", "None", "nan")))
    if others:
        diagnostics.add_warning(
            "table trafo", f"vector group {format_names(others)} is modelled as Dyn"
        )
    counts = Counter(ends for ends, _ in ratios)
    ratio_by_ends = {
        ends: ratio for ends, ratio in ratios if counts[ends] == 1 and abs(ratio) > 0.0
    }

    def add_zero_sequence(branch: Branch) -> Branch:
        ratio = ratio_by_ends.get(frozenset((branch.parent, branch.child)))
        if ratio is None:
            return branch
        zero = ratio * complex(branch.resistance_pu, branch.reactance_pu)
        return replace(branch, zero_sequence_pu=complex(max(zero.real, 0.0), max(zero.imag, 0.0)))

    return replace(network, branches=tuple(map(add_zero_sequence, network.branches)))


def _short_circuit(row: dict[str, Any], sequence: str) -> complex:
    """Return a transformer's short-circuit impedance in per cent; NaN if it is not stated.

    ``sequence`` is ``"0"`` for the zero sequence and empty for the positive sequence.
    """
    total, real = (number_in(row, f"{key}{sequence}_percent", math.nan) for key in ("vk", "vkr"))
    return complex(real, math.sqrt(max(total**2 - real**2, 0.0)))
