"""Read a table of devices and an optional table of common-shock scenarios.

A common shock, such as a storm, makes many devices fail together.
"""

from typing import Final

import numpy as np

from veilgrid.analytics.capacity.program import SCENARIO_COUNT_MAX, FailureModel
from veilgrid.analytics.capacity.query import BASE_SCENARIO
from veilgrid.analytics.capacity.run import FleetTable
from veilgrid.analytics.inputs.table import (
    TableInput,
    at_least_zero,
    cell,
    probability,
    raise_errors,
    read,
    read_name,
)
from veilgrid.errors import Finding
from veilgrid.tables.reader import Notes, Table, TableSchema

FLEET: Final = ("device", "capacity_kw", "failure_probability")
SHOCKS: Final = ("scenario", "probability")


def read_fleet(
    source: TableInput, shocks: TableInput | None, columns: tuple[str, str, str] = FLEET
) -> tuple[FleetTable, list[Finding]]:
    """Return the fleet with its failure scenarios, and warnings.

    ``columns`` names the columns of device names, capacities and failure probabilities. If they
    differ from the default, the caller reads further columns, so those cause no warning.

    Raises
    ------
    InputError
        A table is invalid; every error is listed with its row and column.
    """
    notes = Notes()
    shock_table = (
        read(shocks, TableSchema(required=SHOCKS, optional=FLEET[2:]), notes) if shocks else None
    )
    names = [row.cells["scenario"] for row in shock_table.rows] if shock_table else []
    scenario_names = [name for name in dict.fromkeys(names) if name and name not in FLEET]
    schema = TableSchema(required=columns, names=scenario_names, unit="share")
    table = read(source, schema, notes)
    scenarios = _read_shocks(shock_table, table, notes) if shock_table else {}
    if not table.rows and not notes.findings:
        notes.fault(table.file, "contains no devices", "give at least one row below the header")
    devices: list[str] = []
    first_rows: dict[str, int] = {}
    capacities: list[float | None] = []
    base_failure: list[float | None] = []
    shock_columns = [name for name in scenarios if name in table.header]
    shock_rows: dict[str, list[float | None]] = {name: [] for name in shock_columns}
    for row in source.track(table.rows, "checked"):
        devices.append(read_name(table, row, columns[0], notes, first_rows))
        capacities.append(cell(table, row, columns[1], at_least_zero, notes))
        base_failure.append(cell(table, row, "failure_probability", probability, notes))
        for name in shock_columns:
            shock_rows[name].append(cell(table, row, name, probability, notes))
    raise_errors(notes)
    for column in table.header:
        if columns == FLEET and column not in (*FLEET, *shock_columns):
            advice = "" if shocks else "give --scenarios with the probability of each"
            notes.remark(f"{table.file} row {table.head}, column {column}", "is not used", advice)
    base_probability = 1.0 - sum(weight for weight, _ in scenarios.values())
    weights, rows, names = [base_probability], [base_failure], [BASE_SCENARIO]
    for name, (weight, common_failure) in scenarios.items():
        weights.append(weight)
        rows.append(shock_rows.get(name) or [common_failure] * len(devices))
        names.append(name)
    possible = [index for index, weight in enumerate(weights) if weight > 0]
    probabilities = np.array([weights[index] for index in possible])
    failure_model = FailureModel(
        probabilities / probabilities.sum(),
        np.array([rows[index] for index in possible], np.float64),
    )
    fleet = FleetTable(
        devices,
        np.array(capacities, np.float64),
        [names[index] for index in possible],
        failure_model,
    )
    return fleet, notes.remarks


def _read_shocks(table: Table, fleet: Table, notes: Notes) -> dict[str, tuple[float, float | None]]:
    """Return each scenario's probability and its common failure probability, if it has one."""
    scenarios: dict[str, tuple[float, float | None]] = {}
    first_rows: dict[str, int] = {}
    has_common_failure = "failure_probability" in table.header
    for row in table.rows:
        name = read_name(table, row, "scenario", notes, first_rows)
        weight = cell(table, row, "probability", probability, notes)
        common_failure = None
        location = table.at(row.line, "scenario")
        if name in (*FLEET, BASE_SCENARIO):
            notes.fault(location, f"{name} is not a name for a scenario", "choose another one")
        elif name not in fleet.header:
            if not has_common_failure:
                advice = "add that column, or a column failure_probability to this file"
                notes.fault(location, f"{fleet.file} has no column {name}", advice)
            else:
                common_failure = cell(table, row, "failure_probability", probability, notes)
        scenarios[name] = (weight or 0.0, common_failure)
    total = sum(weight for weight, _ in scenarios.values())
    if total > 1.0 + 1e-9:
        problem = f"probabilities add up to {total:g}, at most 1"
        notes.fault(f"{table.file} column probability", problem, "the remainder is the base case")
    if len(scenarios) >= SCENARIO_COUNT_MAX:
        count_max = SCENARIO_COUNT_MAX - 1
        notes.fault(table.file, f"has {len(scenarios)} scenarios, at most {count_max}")
    return scenarios
