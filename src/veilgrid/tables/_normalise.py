"""Convert the numbers of a table to a decimal point and to the units of the format."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from decimal import Decimal

from veilgrid.tables._numerals import Numeral, is_canonical, numeral_of
from veilgrid.tables.diagnostics import Notes
from veilgrid.tables.units import Unit, factor


class Unclear(str):
    """A cell that cannot be read as a number; ``problem`` gives the reason."""

    __slots__ = ("problem",)
    problem: str

    @classmethod
    def of(cls, text: str, problem: str) -> "Unclear":
        """Return the text of a cell with what is wrong about it."""
        found = cls(text)
        found.problem = problem
        return found


@dataclass(slots=True)
class Numbers:
    """A column of numbers.

    Attributes
    ----------
    name
        Of the column.
    texts
        Its different cells as they stand in the file.
    unit
        In which cells without a unit stand; ``None`` if nobody says.
    wanted
        In which they are handed out; ``None`` at first if any will do, then what the file has.
    group
        Columns of one group have the same unit if any will do.
    hours
        Length of an interval, which makes average power of energy.
    """

    name: str
    texts: Collection[str]
    unit: Unit | None = None
    wanted: Unit | None = None
    group: str = ""
    hours: float = 0.0
    is_free: bool = field(init=False)
    odd: dict[str, Numeral] = field(init=False, default_factory=dict)

    def __post_init__(self) -> None:
        """Parse the cells that are not in canonical form."""
        self.is_free = self.wanted is None
        for text in self.texts:
            if text and not is_canonical(text):
                numeral = numeral_of(text)
                if numeral is not None:
                    self.odd[text] = numeral

    def marks(self) -> set[str]:
        """Return the decimal marks that the unambiguous cells use."""
        found = {"."} if any("." in text for text in self.texts if is_canonical(text)) else set()
        for numeral in self.odd.values():
            if not numeral.with_comma:
                found.add(".")
            if not numeral.with_point:
                found.add(",")
        return found

    def is_energy_per_row(self) -> bool:
        """Return whether the cells are energies."""
        return any(unit and "energy" in unit.kind for unit in (self.unit, *self.units_in_cells()))

    def units_in_cells(self) -> list[Unit]:
        """Return the units that stand beside numbers."""
        return [numeral.unit for numeral in self.odd.values() if numeral.unit]


def canonical(
    file: str, columns: Sequence[Numbers], separator: str, notes: Notes
) -> list[dict[str, str]]:
    """Return the canonical text of each column's cells; unchanged cells are left out.

    A number with two readings (1.250) is decided by the other cells of its column, then by those
    of the file. Where they say nothing, a file with commas between cells has decimal points, as
    the format wants it; else the cell is unclear.
    """
    marks = [column.marks() for column in columns]
    everywhere = set[str]().union(*marks)
    _settle_units(columns)
    examples: dict[str, tuple[str, str]] = {}
    found = []
    for column, own in zip(columns, marks, strict=True):
        seen = own or everywhere or ({"."} if separator == "," else set())
        found.append(_column(column, seen, bool(own or everywhere), examples))
    for text, meant in examples.values():
        notes.remark(file, f"{text!r} is read as {meant}")
    return found


def _settle_units(columns: Sequence[Numbers]) -> None:
    """Give columns without a fixed unit that of a header, or else that of a cell."""
    free = [column for column in columns if column.is_free]
    found: dict[str, Unit] = {}
    for column in free:
        if column.unit:
            found.setdefault(column.group, column.unit)
    for column in free:
        for unit in column.units_in_cells():
            found.setdefault(column.group, unit)
        column.wanted = found.get(column.group)


def _column(
    column: Numbers, marks: set[str], is_shown: bool, examples: dict[str, tuple[str, str]]
) -> dict[str, str]:
    """Return the canonical text of a column's cells, and add examples for warnings."""
    times = _factor(column.unit, column) or Decimal(1)
    plain = [text for text in column.texts if is_canonical(text)]
    found = {text: _scaled(text, times) for text in plain} if times != 1 else {}
    if column.is_free and column.unit is None and any(u.size != 1 for u in column.units_in_cells()):
        why = "stands without a unit, and other cells of the column have one"
        found = {text: Unclear.of(text, f"{text} {why}") for text in plain if float(text)}
    for text, numeral in column.odd.items():
        reading = _reading(text, numeral, marks, is_shown)
        own = times if numeral.unit is None else _factor(numeral.unit, column)
        if isinstance(reading, Unclear):
            found[text] = reading
        elif own is None:
            problem = f"is {text!r}, which is no unit of column {column.name}"
            found[text] = Unclear.of(text, problem)
        else:
            found[text] = _scaled(reading, own)
            if numeral.unit or numeral.with_point != numeral.with_comma:
                kind, meant = ("unit", found[text]) if numeral.unit else ("mark", reading)
                if text != meant:
                    examples.setdefault(kind, (text, meant))
    return found


def _reading(text: str, numeral: Numeral, marks: set[str], is_shown: bool) -> str:
    """Choose between the two readings of a number."""
    point, comma = numeral.with_point, numeral.with_comma
    if not (point and comma) or point == comma:
        return point or comma
    if len(marks) == 1 and (is_shown or "." in point):
        return point if "." in marks else comma
    why = "other cells have both marks" if len(marks) > 1 else "no other cell tells which"
    problem = f"is {text!r}, which is {point} or {comma}, and {why}: write one of the two in full"
    return Unclear.of(text, problem)


def _factor(unit: Unit | None, column: Numbers) -> Decimal | None:
    """Return the factor from a unit to that of the column, or ``None`` if there is none."""
    if unit is None or column.wanted is None:
        return Decimal(1)
    if unit.kind == "money" and column.wanted.kind.startswith("price"):
        # 120.50 € in a column of prices says which money; the column says of what.
        money = Unit("money", unit.size, column.wanted.currencies)
        is_whole = unit.size == 1 and factor(unit, money) is not None
        return _factor(column.unit, column) if is_whole else None
    return factor(unit, column.wanted, column.hours)


def _scaled(text: str, times: Decimal) -> str:
    """Multiply a number exactly, in decimal arithmetic."""
    value = Decimal(text)
    if times == 1 or not value or abs(value.adjusted()) > 300:
        return text
    return format((value * times).normalize(), "f")
