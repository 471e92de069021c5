"""The reader and writer of ``branches.csv``.

``draft`` holds what has been read of the scenario so far, and collects the errors.
"""

import math
from dataclasses import replace

from veilgrid.grid.network import Branch, BusId
from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.scenario import topology
from veilgrid.scenario.files._zero_sequence import (
    ZERO_SEQUENCE_COLUMNS,
    read_zero_sequence,
    zero_sequence_cells,
)
from veilgrid.scenario.files.line_types import LINE_TYPES, TRANSFORMER_TYPES, TYPE_SPELLINGS
from veilgrid.scenario.partial import PartialScenario
from veilgrid.tables.aliases import normalise_spellings
from veilgrid.tables.reader import (
    Diagnostics,
    Row,
    Table,
    check_unknown_columns,
    csv_text,
    format_number,
    parse_number,
    suggest_name,
)

BRANCH_COLUMNS = ("from_bus", "to_bus", "r_pu", "x_pu", "rating_mva", "b_pu", "ratio")
PHYSICAL_COLUMNS = (
    "r_ohm",
    "x_ohm",
    "r_ohm_per_km",
    "x_ohm_per_km",
    "c_nf_per_km",
    "length_km",
    "type",
)
CURRENT_RATING_COLUMNS = ("rating_a", "rating_ka")
DEFAULTS = {"rating_mva": math.inf, "b_pu": 0.0, "ratio": 1.0}
FREQUENCY_HZ = 50.0
"""The frequency at which the reactance and charging of lines are specified."""


def read_branches(draft: PartialScenario) -> None:
    """Read the branches, check that they form a tree, and report every error."""
    diagnostics = draft.diagnostics
    known_columns = (
        *BRANCH_COLUMNS,
        *PHYSICAL_COLUMNS,
        *CURRENT_RATING_COLUMNS,
        *ZERO_SEQUENCE_COLUMNS,
    )
    table = draft.read_entity_table("branches.csv", BRANCH_COLUMNS[:2], known_columns[2:])
    if table is None:
        return
    is_ideal = set(table.header) <= {*BRANCH_COLUMNS[:2], "rating_mva", *CURRENT_RATING_COLUMNS}
    if is_ideal and table.rows:
        problem = "gives no impedances, so the branches are lossless and voltages are not checked"
        diagnostics.add_warning(table.file, problem, "add r_ohm and x_ohm, or type and length_km")
    if not is_ideal and not _has_impedances(table, diagnostics):
        return
    check_unknown_columns(table, known_columns, diagnostics)
    bus_names = None if draft.buses is None else {str(bus.name) for bus in draft.buses}
    for column in ("from_bus", "to_bus"):
        normalise_spellings(table, column, bus_names or (), diagnostics)
    if "type" in table.header:
        normalise_spellings(table, "type", TYPE_SPELLINGS, diagnostics, TYPE_SPELLINGS)
    nominal_kv = _infer_nominal_voltages(draft, table)
    branches: list[tuple[int, Branch]] = []
    for row in table.rows:
        ends = [row.cells["from_bus"], row.cells["to_bus"]]
        is_valid = True
        for column, end in zip(("from_bus", "to_bus"), ends, strict=True):
            if bus_names is not None and end not in bus_names:
                advice = suggest_name(end, bus_names) if end else ""
                problem = f"bus {end} is not in buses.csv" if end else "is empty"
                diagnostics.add_error(table.cell_location(row.line, column), problem, advice)
                is_valid = False
        kilovolt = nominal_kv.get(ends[1], draft.settings.get("base_kv", 1.0))
        values = _branch_parameters(table, row, kilovolt, draft, is_ideal=is_ideal)
        base_ohm = kilovolt**2 / draft.settings.get("base_mva", 1.0)
        if is_valid:
            branch = Branch(
                parent=BusId(ends[0]),
                child=BusId(ends[1]),
                resistance_pu=values["r_pu"],
                reactance_pu=values["x_pu"],
                rating_mva=values["rating_mva"],
                charging_pu=values["b_pu"],
                ratio=values["ratio"],
                zero_sequence_pu=read_zero_sequence(table, row, base_ohm, diagnostics),
            )
            branches.append((row.line, branch))
            draft.branch_rows[row.line] = row
    slack, slack_buses = draft.settings.get("slack_bus"), _slack_buses(draft)
    if slack in draft.bus_lines and (slack in slack_buses or not slack_buses):
        is_complete = len(branches) == len(table.rows)
        topology.check_radial(draft.bus_lines, slack, branches, is_complete, diagnostics)
    draft.branches = branches


def _has_impedances(table: Table, diagnostics: Diagnostics) -> bool:
    if any(column in table.header for column in ("r_ohm", "r_ohm_per_km", "type")):
        return True
    absent = [column for column in ("r_pu", "x_pu") if column not in table.header]
    for column in absent:
        suggestion = suggest_name(
            column, [name for name in table.header if name not in BRANCH_COLUMNS]
        )
        advice = suggestion.replace("did you mean", "is it written as column")
        location = f"{table.file} row {table.header_line}, column {column}"
        diagnostics.add_error(
            location, "is missing", advice or "or give r_ohm and x_ohm, or type and length_km"
        )
    return not absent


def _infer_nominal_voltages(draft: PartialScenario, table: Table) -> dict[str, float]:
    """Return nominal voltages in kV by bus, propagated from transformer types along the lines.

    A bus without a nominal voltage is assigned the result if that differs from ``base_kv``.
    """
    stated = {str(bus.name): bus.nominal_kv for bus in draft.buses or () if bus.nominal_kv}
    nominal_kv = dict[str, float]()
    lines = []
    for row in table.rows:
        ends = row.cells["from_bus"], row.cells["to_bus"]
        transformer = TRANSFORMER_TYPES.get(row.cells.get("type", ""))
        if transformer is None:
            lines.append(ends)
        else:
            nominal_kv.setdefault(ends[0], transformer.high_kv)
            nominal_kv.setdefault(ends[1], transformer.low_kv)
    previous_count = -1
    while len(nominal_kv) > previous_count:
        previous_count = len(nominal_kv)
        for start, end in lines:
            if start in nominal_kv or end in nominal_kv:
                nominal_kv.setdefault(start, nominal_kv.get(end, 0.0))
                nominal_kv.setdefault(end, nominal_kv[start])
    base = draft.settings.get("base_kv")
    draft.buses = draft.buses and [
        bus
        if bus.nominal_kv or nominal_kv.get(str(bus.name), base) == base
        else replace(bus, nominal_kv=nominal_kv[str(bus.name)])
        for bus in draft.buses
    ]
    return nominal_kv | stated


def _branch_parameters(
    table: Table, row: Row, kilovolt: float, draft: PartialScenario, *, is_ideal: bool
) -> dict[str, float]:
    """Return the per-unit data of a branch, given directly, in Ohm, per km or by its type.

    ``is_ideal`` is true if the table has no impedance columns, so that all impedances are zero.
    """
    diagnostics, stated = draft.diagnostics, {}
    for column in (*BRANCH_COLUMNS[2:], *PHYSICAL_COLUMNS[:-1], *CURRENT_RATING_COLUMNS):
        if row.cells.get(column, ""):
            stated[column] = _branch_number(table, row, column, diagnostics)
    base_mva = draft.settings.get("base_mva", 1.0)
    base_ohm, length = kilovolt**2 / base_mva, stated.get("length_km")
    line_type, name = None, row.cells.get("type", "")
    if name in TRANSFORMER_TYPES:
        transformer = TRANSFORMER_TYPES[name]
        pu_per_percent = base_mva / transformer.rating_mva / 100.0
        reactive = math.sqrt(transformer.vk_percent**2 - transformer.vkr_percent**2)
        impedance = {
            "r_pu": transformer.vkr_percent * pu_per_percent,
            "x_pu": reactive * pu_per_percent,
        }
        return DEFAULTS | impedance | {"rating_mva": transformer.rating_mva} | stated
    if name:
        line_type = LINE_TYPES.get(name)
        if line_type is None:
            advice = suggest_name(name, (*LINE_TYPES, *TRANSFORMER_TYPES)) or "give r_ohm and x_ohm"
            diagnostics.add_error(
                table.cell_location(row.line, "type"), f"is {name!r}, no such type is known", advice
            )
    values = DEFAULTS | ({"r_pu": 0.0, "x_pu": 0.0} if is_ideal else {})
    for symbol, per_km in (("r", "r_ohm_per_km"), ("x", "x_ohm_per_km"), ("b", "c_nf_per_km")):
        value_per_km = stated.get(per_km, getattr(line_type, per_km, None))
        if f"{symbol}_ohm" in stated:
            values[f"{symbol}_pu"] = stated[f"{symbol}_ohm"] / base_ohm
        elif value_per_km is not None and length is not None:
            siemens = 2e-9 * math.pi * FREQUENCY_HZ * value_per_km * length
            values[f"{symbol}_pu"] = (
                siemens * base_ohm if symbol == "b" else value_per_km * length / base_ohm
            )
    ampere = stated.get(
        "rating_a", 1e3 * stated.get("rating_ka", getattr(line_type, "max_a", 0.0) / 1e3)
    )
    if ampere:
        values["rating_mva"] = math.sqrt(3.0) * kilovolt * ampere / 1e3
    values |= stated
    for column in ("r_pu", "x_pu"):
        if column not in values:
            needs_length = line_type is not None or f"{column[0]}_ohm_per_km" in stated
            where = table.cell_location(row.line, "length_km" if needs_length else column)
            if not name or line_type is not None:
                diagnostics.add_error(
                    where, "is empty", "a line given by its type needs a length" * needs_length
                )
            values[column] = 0.0
    return values


def _slack_buses(draft: PartialScenario) -> list[str]:
    """Return the names of the buses of kind ``slack``."""
    return [str(bus.name) for bus in draft.buses or [] if bus.kind == "slack"]


def _branch_number(table: Table, row: Row, column: str, diagnostics: Diagnostics) -> float:
    """Parse and validate one non-negative parameter of a branch."""
    value, problem = parse_number(row.cells[column])
    if problem:
        advice = "leave the cell empty for an unlimited branch" if column == "rating_mva" else ""
        diagnostics.add_error(table.cell_location(row.line, column), problem, advice)
        return 0.0
    if column.startswith("rating") and value <= 0.0:
        advice = "leave the cell empty for an unlimited branch"
        diagnostics.add_error(
            table.cell_location(row.line, column),
            f"is {row.cells.original(column)}, must be > 0",
            advice,
        )
    elif column == "ratio" and not 0.5 <= value <= 2.0:
        advice = "it is the no-load ratio of the per-unit voltages of from_bus and to_bus"
        diagnostics.add_error(
            table.cell_location(row.line, column), f"is {value:g}, must be in 0.5 … 2", advice
        )
    elif value < 0.0:
        diagnostics.add_error(table.cell_location(row.line, column), f"is {value:g}, must be >= 0")
    return value


def format_branches(scenario: ScenarioData) -> str:
    """Return the text of ``branches.csv``."""
    field_by_column = {
        "r_pu": "resistance_pu",
        "x_pu": "reactance_pu",
        "rating_mva": "rating_mva",
        "b_pu": "charging_pu",
        "ratio": "ratio",
    }
    branches = scenario.network.branches
    columns = {
        column: field
        for column, field in field_by_column.items()
        if column in BRANCH_COLUMNS[:5]
        or any(getattr(branch, field) != DEFAULTS[column] for branch in branches)
    }
    rows = (
        (
            branch.parent,
            branch.child,
            *(format_number(getattr(branch, f)) for f in columns.values()),
        )
        for branch in branches
    )
    extra_columns, cells = zero_sequence_cells(branches)
    lines = ((*row, *extra_cells) for row, extra_cells in zip(rows, cells, strict=True))
    return csv_text((*BRANCH_COLUMNS[:2], *columns, *extra_columns), lines)
