"""The columns that pandapower's optimal power flow (OPF) reads from a net's elements.

The converter of an element lists the columns that its device represents. Every other column that
constrains the element in the OPF is named in a warning.
"""

import math
from collections.abc import Collection
from typing import Any, Final

import numpy as np

from veilgrid.scenario.importers._circuit import all_elements, number_in

NO_LIMIT_MW: Final = 1e4
"""Powers of at least this value mean "no limit"."""

ACTIVE_LIMITS: Final = ("min_p_mw", "max_p_mw")
_POWER_LIMITS: Final = (*ACTIVE_LIMITS, "min_q_mvar", "max_q_mvar")
_VOLTAGE_LIMITS: Final = {"min_vm_pu": 0.0, "max_vm_pu": 2.0}
"""A generator's voltage limits, with the values that pandapower writes for "no limit"."""
_DISPATCHED_BY_DEFAULT: Final = ("ext_grid", "gen")
_TABLES: Final = (*_DISPATCHED_BY_DEFAULT, "sgen", "load", "storage")


def stated_flag(row: dict[str, Any], column: str) -> bool | None:
    """Return a cell of a boolean column, or ``None`` if it is empty."""
    cell = row.get(column)
    if isinstance(cell, bool | np.bool_):
        return bool(cell)
    number = number_in(row, column, math.nan)
    return None if math.isnan(number) else bool(number)


def stated_limit(row: dict[str, Any], column: str) -> float | None:
    """Return a limit of power, or ``None`` if the cell is empty or means "no limit"."""
    limit = number_in(row, column, NO_LIMIT_MW)
    return limit if abs(limit) < NO_LIMIT_MW else None


def is_dispatched(table: str, row: dict[str, Any]) -> bool:
    """Return whether the OPF chooses an element's power."""
    if table == "ext_grid":  # Its column `controllable` concerns only the voltage.
        return True
    flag = stated_flag(row, "controllable")
    return table in _DISPATCHED_BY_DEFAULT if flag is None else flag and table in _TABLES


def is_prepared_for_opf(net: Any) -> bool:
    """Return whether a net has a cost, or an element that is marked as controllable."""
    has_costs = any(True for table in ("poly_cost", "pwl_cost") for _ in all_elements(net, table))
    return has_costs or any(
        stated_flag(row, "controllable") for table in _TABLES for _, row in all_elements(net, table)
    )


def omitted_columns(table: str, row: dict[str, Any], imported: Collection[str]) -> list[str]:
    """Return the columns that constrain an element in the OPF and are not in ``imported``."""
    columns: list[str] = []
    if table in _TABLES and stated_flag(row, "controllable"):
        columns.append("controllable")
    if is_dispatched(table, row):
        columns += [column for column in _POWER_LIMITS if stated_limit(row, column) is not None]
        if stated_flag(row, "reactive_capability_curve"):
            columns.append("reactive_capability_curve")
    if table == "gen":
        columns += [
            column
            for column, unlimited in _VOLTAGE_LIMITS.items()
            if number_in(row, column, unlimited) != unlimited
        ]
    return [column for column in columns if column not in imported]
