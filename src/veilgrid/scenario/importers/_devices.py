"""Loads and devices of a pandapower net, each at the bus of the scenario where it stands."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

from veilgrid.grid.devices import Battery, Device, Generator, Photovoltaic, Wind
from veilgrid.grid.network import BusId, Floats
from veilgrid.scenario.importers._circuit import active, label, value
from veilgrid.scenario.importers._costs import CostTable, MarginalCost
from veilgrid.scenario.importers._network import ImportedNetwork, is_slack
from veilgrid.tables.reader import Notes, several

Profiles = Mapping[tuple[str, str], Mapping[int, Floats]]

WORDS = {
    "pv": ("pv", "photovolt", "solar"),
    "wind": ("wind", "wp", "wka", "wea", "wec"),
    "generator": (
        *("biomass", "biogas", "bm", "gas", "chp", "bhkw", "kwk", "diesel", "genset"),
        *("hydro", "wasser", "river", "fuel", "engine"),
    ),
}
"""How types and names of static generators begin; short ones are whole words."""

NO_LIMIT_MW = 1e4
"""Powers from here on stand for "no limit"."""


def kind_of(row: dict[str, Any]) -> str:
    """Tell ``pv``, ``wind`` or ``generator`` by an element's type, else by its name."""
    for column in ("type", "name"):
        text = row.get(column)
        words = re.split(r"[^a-zäöü]+", text.lower()) if isinstance(text, str) else []
        for kind, starts in WORDS.items():
            if any(
                word == start or (len(start) > 3 and word.startswith(start))
                for word in words
                for start in starts
            ):
                return kind
    return "pv"


SIMPLIFIED = {
    "asymmetric_load": "keeps its phase if all load of its bus is on that one, else is balanced",
    "asymmetric_sgen": "keeps its phase if it has only one, else is balanced",
    "motor": "becomes a constant load",
    "ward": "becomes a constant load and a shunt",
    "xward": "its voltage source becomes a constant load as it runs in the net",
}


class Elements:
    """What hangs on one network of a net.

    Powers are those of pandapower's power flow as the net stands, or of a profile.

    Attributes
    ----------
    load_p_mw, load_q_mvar : (bus, interval)
        Complete once :meth:`devices` was asked for: reactive power of feed-in stands here, so that
        it stays when the feed-in is curtailed, as in pandapower.
    """

    def __init__(
        self,
        net: Any,
        imported: ImportedNetwork,
        profiles: Profiles,
        interval_count: int,
        state_of_charge: float | None,
        notes: Notes,
    ) -> None:
        self.net, self.imported, self.profiles = net, imported, profiles
        self.state_of_charge = state_of_charge
        self.count, self.notes = interval_count, notes
        self.row_of = {bus.name: row for row, bus in enumerate(imported.network.buses)}
        shape = (len(self.row_of), interval_count)
        self.load_p_mw, self.load_q_mvar = np.zeros(shape), np.zeros(shape)
        self.said: dict[tuple[str, str], list[str]] = {}

    def devices(self, costs: CostTable) -> list[Device]:
        """Build feed-in, generators and batteries, and sum up all that consumes."""
        found: list[Device] = []
        for table, build in (
            *((table, self._load) for table in ("load", "asymmetric_load", "motor")),
            *((table, self._ward) for table in ("ward", "xward")),
            *((table, self._static) for table in ("sgen", "asymmetric_sgen")),
            ("gen", self._generator),
            ("storage", self._battery),
        ):
            for index, row in active(self.net, table):
                bus = self.imported.bus_of.get(int(row["bus"]))
                if bus is None:
                    continue
                if table in SIMPLIFIED:
                    self._say(table, SIMPLIFIED[table], index, row)
                found += build(_Element(table, index, row, bus), costs)
        found += self._held()
        for (table, problem), names in self.said.items():
            self.notes.remark(f"table {table}", f"{several(names)}: {problem}")
        return found

    def _held(self) -> list[Device]:
        """Add what buses draw besides their elements; what loads cannot take off feeds in."""
        found: list[Device] = []
        for number, (bus, power) in enumerate(self.imported.held.items()):
            row = self.row_of[bus]
            self.load_q_mvar[row] += power.imag
            fixed = -min(float(self.load_p_mw[row].min()) + power.real, 0.0)
            self.load_p_mw[row] = np.maximum(self.load_p_mw[row] + power.real + fixed, 0.0)
            if fixed > 0.0:
                name = f"loop{number}"
                found.append(Generator(name=name, bus=bus, p_min_mw=fixed, p_max_mw=fixed))
        return found

    def _say(self, table: str, problem: str, index: int, row: dict[str, Any]) -> None:
        """Collect the elements of which there is the same to say."""
        self.said.setdefault((table, problem), []).append(label(table, index, row))

    def _power(self, one: "_Element", column: str) -> Floats:
        """Return an element's power (interval,), in the sense in which its table counts."""
        profile = self.profiles.get((one.table, column), {})
        if one.index in profile:
            scaling = value(one.row, "scaling", 1.0)
            return np.asarray(profile[one.index] * scaling, dtype=np.float64)
        results = self.net[f"res_{one.table}"] if self.imported.is_solved else None
        if results is not None and one.index in results.index:
            return np.full(self.count, value(results.loc[one.index], column, 0.0))
        return np.full(self.count, one.as_written(column))

    def _consume(self, one: "_Element", active_mw: Floats, reactive_mvar: Floats) -> list[Device]:
        """Add to the loads of a bus; what is negative feeds in."""
        self.load_p_mw[self.row_of[one.bus]] += np.maximum(active_mw, 0.0)
        self.load_q_mvar[self.row_of[one.bus]] += reactive_mvar
        fed = np.maximum(-active_mw, 0.0)
        if not fed.any():
            return []
        self._say(
            one.table, "negative, its feed-in becomes a device of kind pv", one.index, one.row
        )
        stem = "feed" if one.table == "load" else f"feed_{one.table}"
        return [Photovoltaic(name=f"{stem}{one.index}", bus=one.bus, available_mw=fed)]

    def _load(self, one: "_Element", _costs: CostTable) -> list[Device]:
        shares = (value(one.row, key, 0.0) for key in one.row if str(key).startswith("const_"))
        if any(shares):
            problem = "depends on voltage, taken at the voltage that the net has as it stands"
            self._say(one.table, problem, one.index, one.row)
        return self._consume(one, self._power(one, "p_mw"), self._power(one, "q_mvar"))

    def _ward(self, one: "_Element", _costs: CostTable) -> list[Device]:
        """Add the constant part of a ward; its impedance is a shunt of the network."""
        seen = value({"v": self.net.res_bus["vm_pu"].at[one.row["bus"]]}, "v", 1.0) ** 2
        active_mw = self._power(one, "p_mw") - value(one.row, "pz_mw", 0.0) * seen
        reactive = self._power(one, "q_mvar") - value(one.row, "qz_mvar", 0.0) * seen
        return self._consume(one, active_mw, reactive)

    def _static(self, one: "_Element", costs: CostTable) -> list[Device]:
        """Build a static generator: by its forecast, or dispatchable if it has a price."""
        power, kind = self._power(one, "p_mw"), kind_of(one.row)
        reactive = self._power(one, "q_mvar")
        if max(power.max(), one.as_written("p_mw")) <= 0.0:
            return self._consume(one, -power, -reactive)
        if power.min() < 0.0:
            problem = f"negative generation, at least {power.min():g} MW, is clipped to 0"
            self._say(one.table, problem, one.index, one.row)
        self.load_q_mvar[self.row_of[one.bus]] -= reactive
        power = np.maximum(power, 0.0)
        cost = costs.of(one.table, one.index)
        stem = kind if one.table == "sgen" else f"{kind}_asymmetric"
        name, high = f"{stem}{one.index}", float(power.max())
        if kind == "generator" and (cost is not None or power.min() == high):
            return [self._dispatched(one, name, 0.0, high, high, cost)]
        if kind == "generator":
            problem = "has no cost, so it follows its profile as a device of kind pv"
            self._say(one.table, problem, one.index, one.row)
        build = Wind if kind == "wind" else Photovoltaic
        size = max(value(one.row, "sn_mva", 0.0), one.as_written("p_mw"), high)
        linear, quadratic = (0.0, 0.0) if cost is None else (cost.linear, cost.quadratic)
        return [
            build(
                name=name,
                bus=one.bus,
                available_mw=power,
                p_max_mw=size,
                cost_linear=linear if (one.table, one.index) in costs.known else 0.0,
                cost_quadratic=quadratic,
            )
        ]

    def _generator(self, one: "_Element", costs: CostTable) -> list[Device]:
        """Build a generator with the reactive power that it has in the net."""
        if is_slack(one.row):
            return []
        self._say(
            one.table, "becomes a generator that does not hold the voltage", one.index, one.row
        )
        self.load_q_mvar[self.row_of[one.bus]] -= self._power(one, "q_mvar")
        power = float(self._power(one, "p_mw")[0])
        if power < 0.0:
            return self._consume(one, np.full(self.count, -power), np.zeros(self.count))
        high = value(one.row, "max_p_mw", power)
        low = max(value(one.row, "min_p_mw", 0.0), 0.0)
        name = f"gen{one.index}"
        high = high if 0.0 < high < NO_LIMIT_MW else power
        return [self._dispatched(one, name, low, high, power, costs.of("gen", one.index))]

    def _dispatched(
        self,
        one: "_Element",
        name: str,
        low: float,
        high: float,
        power: float,
        cost: MarginalCost | None,
    ) -> Device:
        """Build a generator within its range; without a price it runs as in the net."""
        if cost is None:
            problem = f"has no cost in the net, so it runs at {power:g} MW throughout"
            self._say(one.table, problem, one.index, one.row)
            return Generator(name=name, bus=one.bus, p_min_mw=power, p_max_mw=power)
        return Generator(
            name=name,
            bus=one.bus,
            p_min_mw=min(low, high),
            p_max_mw=high,
            cost_linear=cost.linear,
            cost_quadratic=cost.quadratic,
        )

    def _battery(self, one: "_Element", _costs: CostTable) -> list[Device]:
        """Build a battery that ends the horizon with the energy that it began with."""
        row = one.row
        size = value(row, "sn_mva", 0.0) or abs(value(row, "p_mw", 0.0))
        energy = max(value(row, "max_e_mwh", 0.0) - value(row, "min_e_mwh", 0.0), 0.0)
        share = self.state_of_charge
        if share is None:
            share = min(max(value(row, "soc_percent", 0.0) / 100.0, 0.0), 1.0)
        efficiency = value(row, "efficiency_percent", 100.0)
        efficiency = efficiency if efficiency <= 1.0 else efficiency / 100.0
        self.load_q_mvar[self.row_of[one.bus]] += self._power(one, "q_mvar")
        return [
            Battery(
                name=f"battery{one.index}",
                bus=one.bus,
                charge_max_mw=max(value(row, "max_p_mw", 0.0), 0.0) or size,
                discharge_max_mw=max(-value(row, "min_p_mw", 0.0), 0.0) or size,
                energy_max_mwh=energy,
                energy_initial_mwh=share * energy,
                energy_final_min_mwh=share * energy,
                charge_efficiency=efficiency if 0.0 < efficiency <= 1.0 else 1.0,
                discharge_efficiency=efficiency if 0.0 < efficiency <= 1.0 else 1.0,
            )
        ]


@dataclass(frozen=True, slots=True)
class _Element:
    """One element of a net and where it stands in the scenario."""

    table: str
    index: int
    row: dict[str, Any]
    bus: BusId

    def as_written(self, column: str) -> float:
        """Return a power as the net's table has it."""
        return value(self.row, column, 0.0) * value(self.row, "scaling", 1.0)
