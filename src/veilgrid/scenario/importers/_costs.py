"""The costs of a pandapower net's elements, from its tables ``poly_cost`` and ``pwl_cost``."""

from dataclasses import dataclass, field
from typing import Any

import numpy as np

from veilgrid.scenario.importers._circuit import all_elements, number_in
from veilgrid.tables.reader import Diagnostics, format_names

LEGACY_PWL_TABLE = "piecewise_linear_cost"
"""The table of piecewise linear costs in pandapower 1.x, which pandapower cannot convert.

When a net is read, the table is renamed with a leading underscore, so that conversion skips it.
"""

SUPPORTED_ELEMENTS = ("gen", "sgen", "ext_grid")
"""The element tables whose costs a scenario can represent."""

OMITTED_COEFFICIENTS = ("cp0_eur", "cq0_eur", "cq1_eur_per_mvar", "cq2_eur_per_mvar2")
"""The columns of ``poly_cost`` for constant costs and for the cost of reactive power."""


@dataclass(frozen=True, slots=True)
class MarginalCost:
    """The marginal cost ``linear + quadratic * p``, in currency/MWh with ``p`` in MW."""

    linear: float
    quadratic: float = 0.0


@dataclass
class CostTable:
    """The marginal costs of elements, by table and index.

    Attributes
    ----------
    default_cost
        The marginal cost in currency/MWh of generators that have none in the net. If ``None``, such
        generators are fixed at the output that they have in the net.
    """

    by_element: dict[tuple[str, int], MarginalCost] = field(default_factory=dict)
    default_cost: float | None = None

    def of(self, table: str, index: int) -> MarginalCost | None:
        """Return the cost of an element, or ``None`` if it is unknown."""
        if (table, index) in self.by_element:
            return self.by_element[table, index]
        return None if self.default_cost is None else MarginalCost(self.default_cost)

    def import_price(self, ext_grids: tuple[int, ...]) -> float | None:
        """Return the price of energy from external grids, currency/MWh."""
        costs = (self.by_element.get(("ext_grid", index)) for index in ext_grids)
        return next((cost.linear for cost in costs if cost is not None and cost.linear), None)


def read_costs(net: Any, default_cost: float | None, diagnostics: Diagnostics) -> CostTable:
    """Read both cost tables, with a warning for each cost that a scenario cannot represent."""
    costs, unused, piecewise = CostTable(default_cost=default_cost), [], []
    for table in ("poly_cost", "pwl_cost"):
        for index, row in all_elements(net, table):
            element = str(row.get("et")), int(row["element"])
            name = f"{table} {index} of {element[0]} {element[1]}"
            if element[0] not in SUPPORTED_ELEMENTS or row.get("power_type", "p") != "p":
                unused.append(name)
            elif table == "poly_cost":
                linear = number_in(row, "cp1_eur_per_mw", 0.0)
                costs.by_element[element] = MarginalCost(
                    linear, 2.0 * number_in(row, "cp2_eur_per_mw2", 0.0)
                )
                unused += [
                    f"{column} in {name}"
                    for column in OMITTED_COEFFICIENTS
                    if number_in(row, column, 0.0)
                ]
            else:
                segments = np.array(row["points"], dtype=np.float64).reshape(-1, 3)
                costs.by_element[element] = MarginalCost(_mean_slope(segments))
                if len(set(segments[:, 2])) > 1:
                    piecewise.append(name)
    unused += [
        f"{LEGACY_PWL_TABLE} {index}" for index, _ in all_elements(net, f"_{LEGACY_PWL_TABLE}")
    ]
    if unused:
        diagnostics.add_warning("costs", f"{format_names(unused)}: not imported")
    if piecewise:
        problem = f"{format_names(piecewise)}: the segments are replaced by their mean price"
        diagnostics.add_warning("table pwl_cost", problem, "set cost_linear and cost_quadratic")
    return costs


def _mean_slope(segments: np.ndarray) -> float:
    """Return the mean price over positive power; each segment is (from MW, to MW, price)."""
    widths = np.maximum(segments[:, 1], 0.0) - np.maximum(segments[:, 0], 0.0)
    widths = np.where(np.isfinite(widths), widths, 0.0)
    return float(np.average(segments[:, 2], weights=widths if widths.sum() > 0.0 else None))
