"""The zero-sequence impedances in ``branches.csv``, which only the three-phase power flow uses."""

from typing import Final

from veilgrid.grid.network import Branch
from veilgrid.tables.reader import Diagnostics, Row, Table, format_number, parse_number

ZERO_SEQUENCE_COLUMNS: Final = (
    *("r0_pu", "x0_pu"),
    *("r0_ohm", "x0_ohm"),
    *("r0_ohm_per_km", "x0_ohm_per_km"),
)


def read_zero_sequence(
    table: Table, row: Row, base_ohm: float, diagnostics: Diagnostics
) -> complex | None:
    """Return the per-unit zero-sequence impedance of a row; ``None`` if it states none."""
    filled = [column for column in ZERO_SEQUENCE_COLUMNS if row.cells.get(column)]
    if not filled:
        return None
    unit, location = filled[0][3:], table.cell_location(row.line, filled[0])
    if filled != [f"r0_{unit}", f"x0_{unit}"]:
        diagnostics.add_error(
            location, "needs one resistance and one reactance", f"fill r0_{unit} and x0_{unit}"
        )
        return None
    values = {"length_km": 1.0}
    for column in (*filled, "length_km") if unit == "ohm_per_km" else filled:
        values[column], problem = parse_number(row.cells.get(column, ""))
        if problem or values[column] < 0.0:
            diagnostics.add_error(table.cell_location(row.line, column), problem or "must be >= 0")
            return None
    impedance = complex(values[filled[0]], values[filled[1]]) * values["length_km"]
    return impedance if unit == "pu" else impedance / base_ohm


def zero_sequence_cells(branches: tuple[Branch, ...]) -> tuple[list[str], list[list[str]]]:
    """Return further columns and their cells by branch; none unless a branch states a value."""
    impedances = [branch.zero_sequence_pu for branch in branches]
    if all(impedance is None for impedance in impedances):
        return [], [[] for _ in branches]
    cells = [
        ["", ""] if z is None else [format_number(z.real), format_number(z.imag)]
        for z in impedances
    ]
    return list(ZERO_SEQUENCE_COLUMNS[:2]), cells
