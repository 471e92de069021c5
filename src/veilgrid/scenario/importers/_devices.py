"""Conversion of a pandapower net's elements to the loads and devices of a scenario."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from veilgrid.grid.devices import Battery, Device, Generator, Photovoltaic, Wind
from veilgrid.grid.network import BusId, Floats
from veilgrid.scenario.importers._circuit import active_elements, element_label, number_in
from veilgrid.scenario.importers._costs import CostTable, MarginalCost
from veilgrid.scenario.importers._network import ImportedNetwork, is_slack
from veilgrid.scenario.importers._opf import (
    ACTIVE_LIMITS,
    is_dispatched,
    is_prepared_for_opf,
    omitted_columns,
    stated_limit,
)
from veilgrid.tables.reader import Diagnostics, format_names

Profiles = Mapping[tuple[str, str], Mapping[int, Floats]]
"""Time series (interval,) by pandapower table and column, and then by element index."""

KIND_PREFIXES = {
    "pv": ("pv", "photovolt", "solar"),
    "wind": ("wind", "wp", "wka", "wea", "wec"),
    "generator": (
        *("biomass", "biogas", "bm", "gas", "chp", "bhkw", "kwk", "diesel", "genset"),
        *("hydro", "wasser", "river", "fuel", "engine"),
    ),
}
"""Prefixes of the types and names of static generators. Short ones must match a whole word."""


def kind_of(row: dict[str, Any], default: str = "pv") -> str:
    """Classify an element as ``pv``, ``wind`` or ``generator`` by its type or else its name."""
    for column in ("type", "name"):
        text = row.get(column)
        words = re.split(r"[^a-zäöü]+", text.lower()) if isinstance(text, str) else []
        for kind, prefixes in KIND_PREFIXES.items():
            if any(
                token == prefix or (len(prefix) > 3 and token.startswith(prefix))
                for token in words
                for prefix in prefixes
            ):
                return kind
    return default


SIMPLIFICATIONS = {
    "asymmetric_load": "keeps its phase if all load of its bus is on that one, else is balanced",
    "asymmetric_sgen": "keeps its phase if it has only one, else is balanced",
    "motor": "becomes a constant load",
    "ward": "becomes a constant load and a shunt",
    "xward": "its voltage source becomes a constant load at the net's operating point",
}
"""The warning for each table whose elements a scenario can represent only approximately."""


class ElementConverter:
    """The converter for the elements that are connected to one network of a net.

    Powers come from a profile if there is one, and otherwise from pandapower's power flow.

    Attributes
    ----------
    load_p_mw, load_q_mvar : (bus, interval)
        The loads, which are complete after :meth:`build_devices` has been called. They include the
        reactive power of generation, so that it is unaffected by curtailment, as in pandapower.
    """

    def __init__(
        self,
        net: Any,
        imported: ImportedNetwork,
        profiles: Profiles,
        interval_count: int,
        state_of_charge: float | None,
        diagnostics: Diagnostics,
    ) -> None:
        self.net, self.imported, self.profiles = net, imported, profiles
        self.state_of_charge = state_of_charge
        self.interval_count, self.diagnostics = interval_count, diagnostics
        self.row_of = {bus.name: row for row, bus in enumerate(imported.network.buses)}
        shape = (len(self.row_of), interval_count)
        self.load_p_mw, self.load_q_mvar = np.zeros(shape), np.zeros(shape)
        self.warnings: dict[tuple[str, str], list[str]] = {}
        self.is_prepared_for_opf = is_prepared_for_opf(net)

    def build_devices(self, costs: CostTable) -> list[Device]:
        """Build the generators and batteries, and add all consumption to the loads."""
        devices: list[Device] = []
        for table, build in (
            *((table, self._convert_load) for table in ("load", "asymmetric_load", "motor")),
            *((table, self._convert_ward) for table in ("ward", "xward")),
            *((table, self._convert_static_generator) for table in ("sgen", "asymmetric_sgen")),
            ("gen", self._convert_generator),
            ("storage", self._convert_storage),
            ("ext_grid", self._convert_external_grid),
        ):
            for index, row in active_elements(self.net, table):
                bus = self.imported.bus_of.get(int(row["bus"]))
                if bus is None:
                    continue
                if table in SIMPLIFICATIONS:
                    self._warn(table, SIMPLIFICATIONS[table], index, row)
                element = _Element(table, index, row, bus)
                devices += build(element, costs)
                if omitted := omitted_columns(table, row, element.imported):
                    problem = f"not imported from the optimal power flow: {', '.join(omitted)}"
                    self._warn(table, problem, index, row)
        devices += self._add_residual_power()
        for (table, problem), names in self.warnings.items():
            self.diagnostics.add_warning(f"table {table}", f"{format_names(names)}: {problem}")
        return devices

    def _add_residual_power(self) -> list[Device]:
        """Add the buses' fixed residual power to the loads, and any surplus as a generator.

        Residual power is what a bus consumes in pandapower's power flow beyond its own elements,
        mainly the flow on branches that were removed to open a loop.
        """
        devices: list[Device] = []
        for number, (bus, power) in enumerate(self.imported.residual_power.items()):
            row = self.row_of[bus]
            self.load_q_mvar[row] += power.imag
            fixed = -min(float(self.load_p_mw[row].min()) + power.real, 0.0)
            self.load_p_mw[row] = np.maximum(self.load_p_mw[row] + power.real + fixed, 0.0)
            if fixed > 0.0:
                name = f"loop{number}"
                devices.append(Generator(name=name, bus=bus, p_min_mw=fixed, p_max_mw=fixed))
        return devices

    def _warn(self, table: str, problem: str, index: int, row: dict[str, Any]) -> None:
        """Record a warning, grouped with those of other elements that have the same problem."""
        self.warnings.setdefault((table, problem), []).append(element_label(table, index, row))

    def _power(self, element: "_Element", column: str) -> Floats:
        """Return an element's power, (interval,), in the sign convention of its table."""
        profile = self.profiles.get((element.table, column), {})
        if element.index in profile:
            scaling = number_in(element.row, "scaling", 1.0)
            return np.asarray(profile[element.index] * scaling, dtype=np.float64)
        results = self.net[f"res_{element.table}"] if self.imported.is_solved else None
        if results is not None and element.index in results.index:
            return np.full(self.interval_count, number_in(results.loc[element.index], column, 0.0))
        return np.full(self.interval_count, element.stated_power(column))

    def _add_consumption(
        self, element: "_Element", active_mw: Floats, reactive_mvar: Floats
    ) -> list[Device]:
        """Add power to the load of a bus. Negative power becomes a generating device."""
        self.load_p_mw[self.row_of[element.bus]] += np.maximum(active_mw, 0.0)
        self.load_q_mvar[self.row_of[element.bus]] += reactive_mvar
        feed_in = np.maximum(-active_mw, 0.0)
        if not feed_in.any():
            return []
        self._warn(
            element.table,
            "negative, its feed-in becomes a device of kind pv",
            element.index,
            element.row,
        )
        stem = "feed" if element.table == "load" else f"feed_{element.table}"
        return [Photovoltaic(name=f"{stem}{element.index}", bus=element.bus, available_mw=feed_in)]

    def _convert_load(self, element: "_Element", _costs: CostTable) -> list[Device]:
        shares = (
            number_in(element.row, key, 0.0) for key in element.row if str(key).startswith("const_")
        )
        if any(shares):
            problem = "depends on voltage, and is fixed at the net's operating point"
            self._warn(element.table, problem, element.index, element.row)
        return self._add_consumption(
            element, self._power(element, "p_mw"), self._power(element, "q_mvar")
        )

    def _convert_ward(self, element: "_Element", _costs: CostTable) -> list[Device]:
        """Add the constant power of a Ward equivalent; its impedance is a shunt of the network."""
        voltage_squared = (
            number_in({"v": self.net.res_bus["vm_pu"].at[element.row["bus"]]}, "v", 1.0) ** 2
        )
        active_mw = (
            self._power(element, "p_mw") - number_in(element.row, "pz_mw", 0.0) * voltage_squared
        )
        reactive = (
            self._power(element, "q_mvar")
            - number_in(element.row, "qz_mvar", 0.0) * voltage_squared
        )
        return self._add_consumption(element, active_mw, reactive)

    def _convert_static_generator(self, element: "_Element", costs: CostTable) -> list[Device]:
        """Build a static generator: by its limits if it is controllable, else by its forecast."""
        has_profile = element.index in self.profiles.get((element.table, "p_mw"), {})
        is_controllable = is_dispatched(element.table, element.row)
        if is_controllable and not has_profile and element.active_range_mw() is not None:
            return self._convert_controllable_static_generator(element, costs)
        power, kind = self._power(element, "p_mw"), kind_of(element.row)
        reactive = self._power(element, "q_mvar")
        if max(power.max(), element.stated_power("p_mw")) <= 0.0:
            return self._add_consumption(element, -power, -reactive)
        if power.min() < 0.0:
            problem = f"negative generation, at least {power.min():g} MW, is clipped to 0"
            self._warn(element.table, problem, element.index, element.row)
        self.load_q_mvar[self.row_of[element.bus]] -= reactive
        power = np.maximum(power, 0.0)
        cost = costs.of(element.table, element.index)
        stem = kind if element.table == "sgen" else f"{kind}_asymmetric"
        name, high = f"{stem}{element.index}", float(power.max())
        if kind == "generator" and (cost is not None or power.min() == high):
            return [self._build_dispatchable(element, name, 0.0, high, high, cost)]
        if kind == "generator":
            problem = "has no cost, so it follows its profile as a device of kind pv"
            self._warn(element.table, problem, element.index, element.row)
        if self.is_prepared_for_opf and not is_controllable:
            problem = "is not controllable in the net, but a plan may curtail it"
            self._warn(element.table, problem, element.index, element.row)
        element.imported.add("controllable")
        build = Wind if kind == "wind" else Photovoltaic
        rating = max(number_in(element.row, "sn_mva", 0.0), element.stated_power("p_mw"), high)
        linear, quadratic = (0.0, 0.0) if cost is None else (cost.linear, cost.quadratic)
        return [
            build(
                name=name,
                bus=element.bus,
                available_mw=power,
                p_max_mw=rating,
                cost_linear=linear if (element.table, element.index) in costs.by_element else 0.0,
                cost_quadratic=quadratic,
            )
        ]

    def _convert_controllable_static_generator(
        self, element: "_Element", costs: CostTable
    ) -> list[Device]:
        """Build a device that produces within the limits of the optimal power flow."""
        self.load_q_mvar[self.row_of[element.bus]] -= self._power(element, "q_mvar")
        kind = kind_of(element.row, default="generator")
        generator = self._build_controllable(element, f"generator{element.index}", costs)
        if kind == "generator" or generator.p_min_mw > 0.0:
            return [generator]
        build = Wind if kind == "wind" else Photovoltaic
        return [
            build(
                name=f"{kind}{element.index}",
                bus=element.bus,
                available_mw=np.full(self.interval_count, generator.p_max_mw),
                p_max_mw=generator.p_max_mw,
                cost_linear=generator.cost_linear,
                cost_quadratic=generator.cost_quadratic,
            )
        ]

    def _convert_generator(self, element: "_Element", costs: CostTable) -> list[Device]:
        """Build a generator with the reactive power that it has in the net."""
        if is_slack(element.row):
            if (element.table, element.index) in costs.by_element:
                problem = "is the slack, whose cost is not imported; the tariff applies"
                self._warn(element.table, problem, element.index, element.row)
            return []
        self._warn(
            element.table,
            "becomes a generator that does not hold the voltage",
            element.index,
            element.row,
        )
        self.load_q_mvar[self.row_of[element.bus]] -= self._power(element, "q_mvar")
        name = f"gen{element.index}"
        cost = costs.of("gen", element.index)
        # pandapower marks every generator as controllable by default, so only a cost shows intent.
        is_controllable = cost is not None and is_dispatched(element.table, element.row)
        if is_controllable and element.active_range_mw() is not None:
            return [self._build_controllable(element, name, costs)]
        power = float(self._power(element, "p_mw")[0])
        if power < 0.0:
            return self._add_consumption(
                element, np.full(self.interval_count, -power), np.zeros(self.interval_count)
            )
        low = power
        if is_controllable:
            low = max(number_in(element.row, "min_p_mw", 0.0), 0.0)
        return [self._build_dispatchable(element, name, low, power, power, cost)]

    def _convert_external_grid(self, element: "_Element", costs: CostTable) -> list[Device]:
        """Build nothing, because the external grid is the substation with its tariff."""
        cost = costs.by_element.get((element.table, element.index))
        if cost is not None and cost.quadratic:
            problem = "cp2_eur_per_mw2 is not imported, because a tariff is linear"
            self._warn(element.table, problem, element.index, element.row)
        return []

    def _build_controllable(self, element: "_Element", name: str, costs: CostTable) -> Generator:
        """Build a generator with the range of active power that the optimal power flow has."""
        low, high = element.active_range_mw() or (0.0, 0.0)
        element.imported.update(("controllable", "max_p_mw"))
        if low >= 0.0:
            element.imported.add("min_p_mw")
        cost = costs.of(element.table, element.index)
        if cost is None:
            cost = MarginalCost(0.0)
            problem = "is controllable and has no cost in the net, so its energy is free"
            self._warn(element.table, problem, element.index, element.row)
        return Generator(
            name=name,
            bus=element.bus,
            p_min_mw=min(max(low, 0.0), high),
            p_max_mw=high,
            cost_linear=cost.linear,
            cost_quadratic=cost.quadratic,
        )

    def _build_dispatchable(
        self,
        element: "_Element",
        name: str,
        low: float,
        high: float,
        power: float,
        cost: MarginalCost | None,
    ) -> Device:
        """Build a dispatchable generator, or one with fixed output if it has no cost."""
        if cost is None:
            problem = f"has no cost in the net, so it runs at {power:g} MW throughout"
            self._warn(element.table, problem, element.index, element.row)
            return Generator(name=name, bus=element.bus, p_min_mw=power, p_max_mw=power)
        return Generator(
            name=name,
            bus=element.bus,
            p_min_mw=min(low, high),
            p_max_mw=high,
            cost_linear=cost.linear,
            cost_quadratic=cost.quadratic,
        )

    def _convert_storage(self, element: "_Element", _costs: CostTable) -> list[Device]:
        """Build a battery that ends the horizon with the energy that it began with."""
        row = element.row
        rating = number_in(row, "sn_mva", 0.0) or abs(number_in(row, "p_mw", 0.0))
        energy = max(number_in(row, "max_e_mwh", 0.0) - number_in(row, "min_e_mwh", 0.0), 0.0)
        initial_fraction = self.state_of_charge
        if initial_fraction is None:
            initial_fraction = min(max(number_in(row, "soc_percent", 0.0) / 100.0, 0.0), 1.0)
        efficiency = number_in(row, "efficiency_percent", 100.0)
        efficiency = efficiency if efficiency <= 1.0 else efficiency / 100.0
        self.load_q_mvar[self.row_of[element.bus]] += self._power(element, "q_mvar")
        charge_max_mw = max(number_in(row, "max_p_mw", 0.0), 0.0) or rating
        discharge_max_mw = max(-number_in(row, "min_p_mw", 0.0), 0.0) or rating
        if is_dispatched(element.table, row):
            element.imported.add("controllable")
            low, high = (stated_limit(row, column) for column in ACTIVE_LIMITS)
            if high is not None and high >= 0.0:
                charge_max_mw = high
                element.imported.add("max_p_mw")
            if low is not None and low <= 0.0:
                discharge_max_mw = abs(low)
                element.imported.add("min_p_mw")
        elif self.is_prepared_for_opf:
            problem = "is not controllable in the net, but a plan dispatches it"
            self._warn(element.table, problem, element.index, row)
        return [
            Battery(
                name=f"battery{element.index}",
                bus=element.bus,
                charge_max_mw=charge_max_mw,
                discharge_max_mw=discharge_max_mw,
                energy_max_mwh=energy,
                energy_initial_mwh=initial_fraction * energy,
                energy_final_min_mwh=initial_fraction * energy,
                charge_efficiency=efficiency if 0.0 < efficiency <= 1.0 else 1.0,
                discharge_efficiency=efficiency if 0.0 < efficiency <= 1.0 else 1.0,
            )
        ]


@dataclass(frozen=True, slots=True)
class _Element:
    """An element of a net and its bus in the scenario.

    ``imported`` collects the columns of the optimal power flow that its device represents.
    """

    table: str
    index: int
    row: dict[str, Any]
    bus: BusId
    imported: set[str] = field(default_factory=set)

    def active_range_mw(self) -> tuple[float, float] | None:
        """Return the limits of generation, or ``None`` without a positive upper limit."""
        low, high = (stated_limit(self.row, column) for column in ACTIVE_LIMITS)
        if high is None or high <= 0.0:
            return None
        return low or 0.0, high

    def stated_power(self, column: str) -> float:
        """Return a power as stated in the element's table, multiplied by its scaling."""
        return number_in(self.row, column, 0.0) * number_in(self.row, "scaling", 1.0)
