"""The reader and writer of ``buses.csv``.

``draft`` holds what has been read of the scenario so far, and collects the errors.
"""

from veilgrid.grid.network import BUS_KINDS, VOLTAGE_RANGE_PU, Branch, Bus, BusId, Network
from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.scenario.partial import PartialScenario
from veilgrid.scenario.settings import FILE as SETTINGS_FILE
from veilgrid.tables.aliases import BUS_SYNONYMS, normalise_spellings
from veilgrid.tables.reader import (
    Row,
    Table,
    check_unknown_columns,
    csv_text,
    format_number,
    parse_number,
    quote_text,
    suggest_name,
)

LIMIT_COLUMNS = ("voltage_min_pu", "voltage_max_pu")
_LIMIT_ADVICE = "in per-unit of the bus's nominal voltage; if empty, scenario.toml applies"
OPTIONAL_COLUMNS = {
    "voltage_min_pu": ("voltage_min_pu", VOLTAGE_RANGE_PU, _LIMIT_ADVICE),
    "voltage_max_pu": ("voltage_max_pu", VOLTAGE_RANGE_PU, _LIMIT_ADVICE),
    "nominal_kv": ("nominal_kv", (0.05, 1500.0), "in kV, not V; an empty cell is base_kv"),
    "g_pu": ("conductance_pu", (-100.0, 100.0), "MW at nominal voltage divided by base_mva"),
    "b_pu": ("susceptance_pu", (-1e4, 1e4), "Mvar at nominal voltage divided by base_mva"),
}
"""The field of :class:`Bus`, the valid range and the remedy for each optional column."""


def read_buses(draft: PartialScenario, *, has_network: bool = True) -> None:
    """Read the buses. Without a network, the column ``kind`` and a slack bus are optional."""
    required = ("bus", "kind") if has_network else ("bus",)
    table, diagnostics = (
        draft.read_entity_table("buses.csv", required, ("kind", *OPTIONAL_COLUMNS)),
        draft.diagnostics,
    )
    if table is None:
        return
    check_unknown_columns(table, ("bus", "kind", *OPTIONAL_COLUMNS), diagnostics)
    if "kind" in table.header:
        normalise_spellings(table, "kind", BUS_KINDS, diagnostics, BUS_SYNONYMS)
    buses: list[Bus] = []
    first_line: dict[str, int] = {}
    for row in table.rows:
        name, kind = row.cells["bus"], row.cells.get("kind", "customer")
        if not name:
            diagnostics.add_error(table.cell_location(row.line, "bus"), "is empty")
        elif name in ("interval", "key"):
            diagnostics.add_error(
                table.cell_location(row.line, "bus"), f"'{name}' is reserved for the index column"
            )
        elif name in first_line:
            diagnostics.add_error(
                table.cell_location(row.line, "bus"),
                f"bus {name} is already in row {first_line[name]}",
            )
        else:
            first_line[name] = row.line
            buses.append(
                Bus(name=BusId(name), kind=kind, **_read_optional_values(draft, table, row))
            )
        if kind not in BUS_KINDS:
            advice = suggest_name(kind, BUS_KINDS) or f"one of {', '.join(BUS_KINDS)}"
            problem = f"is {quote_text(row.cells.original('kind'))}, not a kind of bus"
            diagnostics.add_error(table.cell_location(row.line, "kind"), problem, advice)
    if not table.rows:
        diagnostics.add_error(table.file, "lists no bus")
    if has_network or any(bus.kind == "slack" for bus in buses):
        _check_slack(draft, table, first_line)
    draft.buses, draft.bus_lines = buses, first_line


def _read_optional_values(draft: PartialScenario, table: Table, row: Row) -> dict[str, float]:
    """Read the optional values of one bus. An empty cell is treated like an absent column."""
    values = {}
    for column, (field, (low, high), advice) in OPTIONAL_COLUMNS.items():
        text = row.cells.get(column, "")
        if not text:
            continue
        value, problem = parse_number(text)
        if not problem and not low <= value <= high:
            problem = f"is {value:g}, must be in {low:g} … {high:g}"
        if problem:
            draft.diagnostics.add_error(table.cell_location(row.line, column), problem, advice)
        else:
            values[field] = value
    _check_limits(draft, table, row, values)
    return values


def _check_limits(draft: PartialScenario, table: Table, row: Row, values: dict[str, float]) -> None:
    """Report a bus whose voltage limits, individual or common, leave no feasible range."""
    low, high = (values.get(key, draft.settings.get(key)) for key in LIMIT_COLUMNS)
    column = next((key for key in LIMIT_COLUMNS if key in values), None)
    if column is None or low is None or high is None:
        return
    margin = draft.settings.get("voltage_margin_pu", 0.0)
    if low + margin >= high - margin:
        margin_text = f" with a margin of {margin:g}" if margin else ""
        problem = f"leaves no feasible range between {low:g} and {high:g}{margin_text}"
        draft.diagnostics.add_error(table.cell_location(row.line, column), problem)


def _check_slack(draft: PartialScenario, table: Table, first_line: dict[str, int]) -> None:
    diagnostics, slack = draft.diagnostics, draft.settings.get("slack_bus")
    slack_rows = [row for row in table.rows if row.cells["kind"] == "slack"]
    if slack is not None and table.rows and slack not in first_line:
        location = f"{SETTINGS_FILE} key slack_bus"
        diagnostics.add_error(
            location, f"bus {slack} is not in buses.csv", suggest_name(slack, first_line)
        )
    if len(slack_rows) > 1:
        lines = " and ".join(str(row.line) for row in slack_rows)
        diagnostics.add_error(
            table.file, f"rows {lines} are of kind slack, one substation is needed"
        )
    elif not slack_rows and table.rows:
        diagnostics.add_error(table.file, "no bus is of kind slack", "mark the substation")
    elif (
        slack_rows
        and slack is not None
        and slack in first_line
        and slack_rows[0].cells["bus"] != slack
    ):
        location = table.cell_location(slack_rows[0].line, "kind")
        advice = "correct one of the two"
        diagnostics.add_error(
            location, f"is slack, but slack_bus in {SETTINGS_FILE} is {slack}", advice
        )


def build_network(
    draft: PartialScenario, buses: list[Bus], branches: list[tuple[int, Branch]]
) -> Network:
    """Build the network from the settings, the buses, and the branches with their row numbers."""
    names = ("base_mva", "base_kv", "slack_bus", "slack_voltage_pu")
    optional = ("voltage_min_pu", "voltage_max_pu", "voltage_margin_pu")
    options = {key: draft.settings[key] for key in names}
    options |= {key: draft.settings[key] for key in optional if key in draft.settings}
    return Network(buses=tuple(buses), branches=tuple(b for _, b in branches), **options)


def format_buses(scenario: ScenarioData) -> str:
    """Return the text of ``buses.csv``, with only those optional columns that a bus uses."""
    buses = scenario.network.buses
    columns = ["bus", "kind"]
    cells = [[bus.name, bus.kind] for bus in buses]
    for column, (field, _, _) in OPTIONAL_COLUMNS.items():
        values = [getattr(bus, field) for bus in buses]
        if any(values):
            columns.append(column)
            for row, value in zip(cells, values, strict=True):
                row.append(format_number(value))
    return csv_text(columns, cells)
