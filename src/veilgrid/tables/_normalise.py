"""Convert the numbers of a table to a decimal point and to the units that the caller expects.

A number is *canonical* if it has no unit, no thousands separator and an unambiguous decimal point.
A *mark* is a decimal point or a decimal comma.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from decimal import Decimal

from veilgrid.tables._numerals import Numeral, is_canonical, parse_numeral
from veilgrid.tables.diagnostics import Diagnostics
from veilgrid.tables.units import Unit, conversion_factor


class InvalidCell(str):
    """A cell that cannot be read as a number; ``problem`` gives the reason."""

    __slots__ = ("problem",)
    problem: str

    @classmethod
    def of(cls, text: str, problem: str) -> "InvalidCell":
        """Return the text of a cell together with its problem."""
        cell = cls(text)
        cell.problem = problem
        return cell


@dataclass(slots=True)
class NumericColumn:
    """A column of numbers.

    Attributes
    ----------
    name
        The name of the column.
    texts
        Its distinct cells, as written in the file.
    unit
        The unit of cells that state none, or ``None`` if it is unknown.
    target_unit
        The unit to convert to. If any unit is accepted, it starts as ``None`` and is later set to
        the file's unit.
    group
        Columns without a fixed unit share one unit with the other columns of their group.
    hours
        The length of an interval, used to convert energy to average power.
    accepts_any_unit
        True if no ``target_unit`` was given.
    noncanonical
        The parsed form of each cell that is a number, but not a canonical one.
    """

    name: str
    texts: Collection[str]
    unit: Unit | None = None
    target_unit: Unit | None = None
    group: str = ""
    hours: float = 0.0
    accepts_any_unit: bool = field(init=False)
    noncanonical: dict[str, Numeral] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        """Parse the cells that are not in canonical form."""
        self.accepts_any_unit = self.target_unit is None
        for text in self.texts:
            if text and not is_canonical(text):
                numeral = parse_numeral(text)
                if numeral is not None:
                    self.noncanonical[text] = numeral

    def decimal_marks(self) -> set[str]:
        """Return the decimal marks that the unambiguous cells use."""
        marks = {"."} if any("." in text for text in self.texts if is_canonical(text)) else set()
        for numeral in self.noncanonical.values():
            if not numeral.with_comma:
                marks.add(".")
            if not numeral.with_point:
                marks.add(",")
        return marks

    def is_energy_per_row(self) -> bool:
        """Return whether the cells are energies."""
        return any(unit and "energy" in unit.kind for unit in (self.unit, *self.units_in_cells()))

    def units_in_cells(self) -> list[Unit]:
        """Return the units that are written in the cells."""
        return [numeral.unit for numeral in self.noncanonical.values() if numeral.unit]


def normalise_numbers(
    file: str, columns: Sequence[NumericColumn], separator: str, diagnostics: Diagnostics
) -> list[dict[str, str]]:
    """Return the canonical text of each column's cells; unchanged cells are left out.

    An ambiguous number such as 1.250 is resolved by the other cells of its column, and then by
    those of the file. If these do not decide it, a comma-separated file is assumed to use decimal
    points, as the format specifies. Otherwise the cell is :class:`InvalidCell`.
    """
    marks = [column.decimal_marks() for column in columns]
    file_marks = set[str]().union(*marks)
    _assign_target_units(columns)
    examples: dict[str, tuple[str, str]] = {}
    replacements = []
    for column, column_marks in zip(columns, marks, strict=True):
        assumed_marks = column_marks or file_marks or ({"."} if separator == "," else set())
        replacements.append(
            _normalise_column(column, assumed_marks, bool(column_marks or file_marks), examples)
        )
    for text, value in examples.values():
        diagnostics.add_warning(file, f"{text!r} is read as {value}")
    return replacements


def _assign_target_units(columns: Sequence[NumericColumn]) -> None:
    """Give columns without a fixed unit that of a header, or else that of a cell."""
    unitless = [column for column in columns if column.accepts_any_unit]
    group_units: dict[str, Unit] = {}
    for column in unitless:
        if column.unit:
            group_units.setdefault(column.group, column.unit)
    for column in unitless:
        for unit in column.units_in_cells():
            group_units.setdefault(column.group, unit)
        column.target_unit = group_units.get(column.group)


def _normalise_column(
    column: NumericColumn,
    marks: set[str],
    are_marks_observed: bool,
    examples: dict[str, tuple[str, str]],
) -> dict[str, str]:
    """Return the canonical text of a column's cells, and add examples for warnings.

    ``marks`` are the decimal marks to assume. ``are_marks_observed`` is true if cells of the file
    show them, and false if they are only the default.
    """
    scale = _factor(column.unit, column) or Decimal(1)
    canonical = [text for text in column.texts if is_canonical(text)]
    replacements = {text: _multiply(text, scale) for text in canonical} if scale != 1 else {}
    if (
        column.accepts_any_unit
        and column.unit is None
        and any(u.size != 1 for u in column.units_in_cells())
    ):
        reason = "has no unit, but other cells of the column have one"
        replacements = {
            text: InvalidCell.of(text, f"{text} {reason}") for text in canonical if float(text)
        }
    for text, numeral in column.noncanonical.items():
        interpretation = _choose_interpretation(text, numeral, marks, are_marks_observed)
        cell_scale = scale if numeral.unit is None else _factor(numeral.unit, column)
        if isinstance(interpretation, InvalidCell):
            replacements[text] = interpretation
        elif cell_scale is None:
            problem = f"is {text!r}, which has the wrong unit for column {column.name}"
            replacements[text] = InvalidCell.of(text, problem)
        else:
            replacements[text] = _multiply(interpretation, cell_scale)
            if numeral.unit or numeral.with_point != numeral.with_comma:
                kind, value = (
                    ("unit", replacements[text]) if numeral.unit else ("mark", interpretation)
                )
                if text != value:
                    examples.setdefault(kind, (text, value))
    return replacements


def _choose_interpretation(
    text: str, numeral: Numeral, marks: set[str], are_marks_observed: bool
) -> str:
    """Choose between the interpretations of a number with decimal point and decimal comma."""
    point, comma = numeral.with_point, numeral.with_comma
    if not (point and comma) or point == comma:
        return point or comma
    if len(marks) == 1 and (are_marks_observed or "." in point):
        return point if "." in marks else comma
    reason = "other cells use both decimal marks" if len(marks) > 1 else "no other cell shows which"
    problem = (
        f"is {text!r}, which is {point} or {comma}, and {reason}: write one of the two in full"
    )
    return InvalidCell.of(text, problem)


def _factor(unit: Unit | None, column: NumericColumn) -> Decimal | None:
    """Return the factor from a unit to that of the column, or ``None`` if there is none."""
    if unit is None or column.target_unit is None:
        return Decimal(1)
    if unit.kind == "money" and column.target_unit.kind.startswith("price"):
        # In a price column, 120.50 € states the currency, and the column states the denominator.
        money = Unit("money", unit.size, column.target_unit.currencies)
        is_main_currency_unit = unit.size == 1 and conversion_factor(unit, money) is not None
        return _factor(column.unit, column) if is_main_currency_unit else None
    return conversion_factor(unit, column.target_unit, column.hours)


def _multiply(text: str, scale: Decimal) -> str:
    """Multiply a number exactly, in decimal arithmetic."""
    value = Decimal(text)
    if scale == 1 or not value or abs(value.adjusted()) > 300:
        return text
    return format((value * scale).normalize(), "f")
