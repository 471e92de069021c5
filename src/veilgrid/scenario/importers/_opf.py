"""The columns that pandapower's optimal power flow (OPF) reads from a net's elements.

The converter of an element lists the columns that its device represents. Every other column that
constrains the element in the OPF is named in a warning.
"""

from collections.abc import Collection
from typing import Any, Final

from veilgrid.scenario.importers._elements import (
    Element,
    all_elements,
)

_POWER_LIMITS: Final = ("min_p_mw", "max_p_mw", "min_q_mvar", "max_q_mvar")
_VOLTAGE_LIMITS: Final = {"min_vm_pu": 0.0, "max_vm_pu": 2.0}
"""A generator's voltage limits, with the values that pandapower writes for "no limit"."""
_TABLES: Final = ("ext_grid", "gen", "sgen", "load", "storage")


def is_dispatched(element: Element) -> bool:
    """Return whether the OPF chooses an element's power, as it does by default for a ``gen``."""
    if element.table == "ext_grid":  # Its column `controllable` concerns only the voltage.
        return True
    return element.table in _TABLES and bool(element.number("controllable", element.table == "gen"))


def is_prepared_for_opf(net: Any) -> bool:
    """Return whether a net has a cost, or an element that is marked as controllable."""
    has_costs = any(all_elements(net, "poly_cost", "pwl_cost"))
    return has_costs or any(own.number("controllable") for own in all_elements(net, *_TABLES))


def omitted_columns(element: Element, imported: Collection[str]) -> list[str]:
    """Return the columns that constrain an element in the OPF and are not in ``imported``."""
    columns: list[str] = []
    if element.table in _TABLES and element.number("controllable"):
        columns.append("controllable")
    if is_dispatched(element):
        columns += [column for column in _POWER_LIMITS if element.limit(column) is not None]
        if element.number("reactive_capability_curve"):
            columns.append("reactive_capability_curve")
    if element.table == "gen":
        columns += [
            key for key, none in _VOLTAGE_LIMITS.items() if element.number(key, none) != none
        ]
    return [column for column in columns if column not in imported]
