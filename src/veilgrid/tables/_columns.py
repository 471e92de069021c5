"""Match the header of a table to known columns, in any spelling and with units."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Final

from veilgrid.tables.cells import HEAD_ROWS, Line
from veilgrid.tables.diagnostics import Notes, meant, shown
from veilgrid.tables.encoding import folded
from veilgrid.tables.units import Unit, factor, stem_and_unit, unit_of

_TEXTS: Final = re.compile(
    "bus|kind|device|source|tier|region|participant|side|payer|payee|scenario|name|phases?|type"
)
"""Last words of columns that hold no numbers."""
_NO_UNITS: Final = ("", "-", "–")
"""What stands in a row of units where there is none."""
_TIMES: Final = ("interval", "time", "date", "start", "end")
"""Columns of times, which are handed out as they stand."""
_KEYWORDS: Final = ("kind", "tier", "side")
_SHARES: Final = re.compile("probability|reliability|weight|efficiency|share")
"""Last words of columns that hold parts of one, which people write in per cent, too."""
_PRICES: Final = {
    "buy": "price",
    "sell": "price",
    "cost_linear": "price",
    "import_fee": "price",
    "export_fee": "price",
    "cost_quadratic": "price by power",
    "peak_price": "price of power",
}
"""Kinds of unit of columns in currency/MWh and the like."""
IF_MISSING: Final = {
    "sell": "what feeding in earns; add it, or write sell = 0 under [tariff] in scenario.toml"
}
"""What a column is for that people leave out."""


@dataclass(frozen=True, kw_only=True)
class Wanted:
    """The schema of a table: the columns that the caller knows, and their units.

    Attributes
    ----------
    required, optional
        By name. The last word of a name is its unit: ``capacity_kw`` is handed out in kW.
    names
        Further columns whose names are data: one a bus, device or scenario.
    unit
        In which the cells of ``names`` are handed out, e.g. ``MW``.
    written
        Unit by column (``*`` for all of ``names``) in which cells stand unless the file's header or
        the cell says another than the format has, e.g. ``{"buy": "EUR/kWh"}``.
    also
        Other names by column, e.g. ``{"interval": ("time", "timestamp")}``.
    hours
        Length of an interval, which makes average power of energy.
    currency
        That prices must have where they say one.
    units
        In which columns are handed out whose names say no unit, e.g. ``{"quantity": "MW"}``.
    alike
        Columns that have one unit, whichever the file uses.
    texts
        Further columns whose cells are handed out as they are written.
    """

    required: Sequence[str]
    optional: Sequence[str] = ()
    names: Sequence[str] = ()
    unit: str = ""
    written: Mapping[str, str] = field(default_factory=dict)
    also: Mapping[str, Sequence[str]] = field(default_factory=dict)
    hours: float = 0.0
    currency: str = ""
    units: Mapping[str, str] = field(default_factory=dict)
    alike: Sequence[str] = ()
    texts: Sequence[str] = ()

    @cached_property
    def named(self) -> frozenset[str]:
        """The ``names`` as a set, because there may be thousands of them."""
        return frozenset(self.names)

    def is_text(self, column: str) -> bool:
        """Whether a column holds names or words."""
        last = column.rpartition("_")[2]
        if column in self.named:
            return False
        return column in _TIMES or column in self.texts or _TEXTS.fullmatch(last) is not None

    def is_keyword(self, column: str) -> bool:
        """Whether a column holds one of a few words, which may stand in any letters."""
        return column in _KEYWORDS and column not in self.named

    def unit_of(self, column: str) -> Unit | None:
        """Return the unit in which a column is handed out; ``None`` if any will do."""
        if column in self.named or column in self.units:
            return unit_of(self.units.get(column, self.unit))
        if column in _PRICES:
            codes = frozenset({self.currency.upper()} if self.currency else ())
            return Unit(_PRICES[column], Decimal(1), codes)
        last = column.rpartition("_")[2]
        if _SHARES.fullmatch(last) or column.endswith("_per_hour"):
            return unit_of("share")
        return unit_of(last) if "_" in column and len(last) > 1 and last != "min" else None

    def written_unit_of(self, column: str) -> Unit | None:
        """Return the unit that the caller says a column is written in."""
        common = self.written.get("*", "") if column in self.named else ""
        return unit_of(self.written.get(column, common))

    def known(self) -> tuple[str, ...]:
        """Return the names of all columns, those of the format first."""
        return tuple(dict.fromkeys((*self.required, *self.optional, *self.names)))


@dataclass(frozen=True, slots=True)
class Place:
    """A known column that a header cell may refer to.

    Attributes
    ----------
    column
        The caller's name for it; empty if nobody knows the column.
    unit
        That the header says, if it does.
    kind
        How the names agree, best first: exactly, but for case and signs, but for the unit; and
        where a unit should be and is not.
    """

    column: str
    unit: Unit | None = None
    kind: int = 0


@dataclass(frozen=True, slots=True)
class Column:
    """A column of a file.

    Attributes
    ----------
    position
        In the file, from 0.
    name
        The caller's name for it, or what the file says if nobody knows the column.
    unit
        In which its cells stand; ``None`` for that of the format.
    is_known
        Whether the caller wants it.
    """

    position: int
    name: str
    unit: Unit | None = None
    is_known: bool = False


EXACT, FOLDED, OTHER_UNIT, NO_UNIT = range(4)


class Finder:
    """Finds the columns that a caller wants among the cells of a header."""

    def __init__(self, wanted: Wanted) -> None:
        self.wanted = wanted
        self.names = {name: name for name in wanted.known()}
        for column, others in wanted.also.items():
            self.names |= {other: column for other in others if other not in self.names}
        self.folded: dict[str, set[str]] = {}
        self.stems: dict[str, set[str]] = {}
        for name, column in self.names.items():
            self.folded.setdefault(folded(name), set()).add(column)
            if column not in wanted.named and wanted.unit_of(column) is not None:
                stem, unit = stem_and_unit(name)
                if unit is not None:
                    self.stems.setdefault(folded(stem), set()).add(column)

    def places(self, cell: str) -> list[Place]:
        """Return the known columns that match a header cell best."""
        if cell in self.names:
            return [Place(self.names[cell])]
        stem, unit = stem_and_unit(cell)
        short = folded(stem)
        if unit is not None:
            named = self.folded.get(short, set()) | self.stems.get(short, set())
            found = [
                Place(one, unit, FOLDED if folded(cell) == folded(one) else OTHER_UNIT)
                for one in named
                if self._has_unit(one, unit, short)
            ]
            if found:
                return found
        short = folded(cell)
        for spelling in (short, *_restated(cell)):
            if spelling in self.folded:
                return [Place(column, None, FOLDED) for column in self.folded[spelling]]
        return [Place(column, None, NO_UNIT) for column in self.stems.get(short, ())]

    def _has_unit(self, column: str, unit: Unit, stem: str) -> bool:
        """Return whether a column accepts a unit that does not contradict its own name."""
        own, said = self.wanted.unit_of(column), stem_and_unit(column)[1]
        if self.wanted.is_text(column) or (stem == folded(column) and said not in (None, unit)):
            return False
        return own is None or factor(unit, own, self.wanted.hours) is not None

    def header_row(self, rows: Sequence[Line]) -> tuple[int, tuple[int, int]]:
        """Return which row is the header, and how many required and known columns it has."""
        best, counts = 0, (0, 0)
        for at, (_, cells) in enumerate(rows[:HEAD_ROWS]):
            found = {place.column for cell in cells if cell for place in self.places(cell)}
            required = sum(column in found for column in self.wanted.required)
            own = required, len(found)
            # A comment may name columns, too: the header is then the row below it.
            if own > counts or (own == counts > (0, 0) and rows[best][1][0].startswith("#")):
                best, counts = at, own
            filled = len(cells) - cells.count("")
            is_whole = required == len(self.wanted.required) and 2 * len(found) > filled
            if is_whole and not cells[0].startswith("#"):
                break
        return best, counts

    def units_below(self, header: Sequence[str], below: Sequence[str]) -> Sequence[str]:
        """Return the row below a header if it holds units where numbers should be, else nothing."""
        numbers: list[str] = []
        names: list[str] = []
        for name, cell in zip(header, below, strict=False):
            places = self.places(name) if name else []
            is_text = all(self.wanted.is_text(place.column) for place in places)
            (names if is_text else numbers).append(cell.strip("[]()"))
        units = [unit_of(cell) for cell in numbers if cell not in _NO_UNITS]
        if units:
            return below if None not in units else []
        return below if any(numbers) and all(cell in _NO_UNITS for cell in names) else []

    def columns(
        self,
        here: str,
        header: Sequence[str],
        units: Sequence[str],
        body: Sequence[Line],
        notes: Notes,
    ) -> list[Column] | None:
        """Name the columns of a table; ``None`` if that is not possible, which is noted.

        ``here`` is file and row of the ``header``; ``units`` is the row of units below it, if any.
        """
        before = len(notes.findings)
        found: dict[int, Column] = {}
        unitless: dict[str, str] = {}
        for column, (at, place) in self._claims(here, header, notes).items():
            below = units[at].strip("[]()") if at < len(units) else ""
            unit = self._unit(f"{here}, column {header[at]}", column, place, below, notes)
            if place.kind == NO_UNIT and unit is None:
                unitless[column] = header[at]
                continue
            found[at] = Column(at, column, unit, is_known=True)
            if folded(stem_and_unit(header[at])[0]) not in folded(column):
                notes.remark(f"{here}, column {header[at]}", f"is read as {column}")
        found |= {
            at: Column(at, cell) for at, cell in enumerate(header) if cell and at not in found
        }
        is_complete = self._check_missing(here, found, unitless, notes)
        _check_nameless(here, header, body, is_complete, notes)
        return [found[at] for at in sorted(found)] if len(notes.findings) == before else None

    def _unit(self, here: str, column: str, place: Place, below: str, notes: Notes) -> Unit | None:
        """Return the unit of a column's cells, as the header, the row below or the caller says."""
        own = None if column in self.wanted.named else stem_and_unit(column)[1]
        said = place.unit or (None if place.kind == NO_UNIT else own)
        under = unit_of(below)
        if under and said and under != said:
            problem = f"has one unit in its name and {below} below"
            notes.fault(here, problem, "correct one of the two")
            return None
        written = self.wanted.written_unit_of(column) if place.unit in (None, own) else None
        unit, wanted = under or written or place.unit, self.wanted.unit_of(column)
        if unit and wanted and factor(unit, wanted, self.wanted.hours) is None:
            notes.fault(here, f"is in a unit that {column} cannot have", "correct the unit")
        return unit

    def _claims(
        self, here: str, header: Sequence[str], notes: Notes
    ) -> dict[str, tuple[int, Place]]:
        """Return for each wanted column the cell that names it best."""
        claims: dict[str, list[tuple[int, Place]]] = {}
        exact = {self.names[cell] for cell in header if cell in self.names}
        for at, cell in enumerate(header):
            places = self.places(cell) if cell else []
            if len(places) > 1:
                places = [place for place in places if place.column not in exact]
            if len(places) > 1:
                names = " or ".join(sorted(place.column for place in places))
                notes.fault(f"{here}, column {cell}", f"may be {names}", "write one of these names")
                continue
            for place in places:
                # A column of the format in two spellings is there twice; a name is itself only.
                if place.kind == EXACT or not {place.column} & exact & set(self.wanted.names):
                    claims.setdefault(place.column, []).append((at, place))
        for column, found in claims.items():
            kind = max(FOLDED, min(place.kind for _, place in found))
            found[:] = [one for one in found if one[1].kind <= kind]
            if len(found) > 1:
                spelt = {header[at] for at, _ in found}
                listed = f": {' and '.join(sorted(spelt))}" if len(spelt) > 1 else ""
                problem = f"is listed more than once{listed}"
                notes.fault(f"{here}, column {column}", problem, "keep one of them")
        return {column: found[0] for column, found in claims.items()}

    def _check_missing(
        self, here: str, found: Mapping[int, Column], unitless: Mapping[str, str], notes: Notes
    ) -> bool:
        """Note required columns that are not there; return whether all are."""
        present = {column.name for column in found.values() if column.is_known}
        strangers = [column.name for column in found.values() if not column.is_known]
        missing = [name for name in self.wanted.required if name not in present]
        if len(missing) > 2 and not present and not unitless:
            problem = f"has none of the columns {', '.join(missing)}: {shown(' '.join(strangers))}"
            notes.fault(here, problem, "is this the right file?")
            return False
        for name in missing:
            advice = meant(name, strangers).replace("did you mean", "is it written as column")
            advice = advice or IF_MISSING.get(name, "")
            if name in unitless:
                advice = f"column {unitless[name]} says no unit: write {name}"
            for other in strangers:
                stem, unit = stem_and_unit(other)
                if unit and folded(stem) in (folded(name), folded(stem_and_unit(name)[0])):
                    advice = f"column {other} is in a unit that {name} cannot have"
            notes.fault(f"{here}, column {name}", "is missing", advice)
        return not missing


def _restated(cell: str) -> list[str]:
    """Return the folded names that a header can mean if its unit is part of the column's name.

    ``r (Ohm/km)`` and ``r_ohm_per_km (Ohm/km)`` both mean ``r_ohm_per_km``.
    """
    bracketed = re.fullmatch(r"(.*\S)\s*[\[(](.*/.*)[\])]", cell)
    if bracketed is None:
        return []
    stem, unit = folded(bracketed[1]), folded(bracketed[2].replace("/", "per").replace("Ω", "ohm"))
    return [stem if stem.endswith(unit) else stem + unit]


def _check_nameless(
    here: str, header: Sequence[str], body: Sequence[Line], is_complete: bool, notes: Notes
) -> None:
    """Report columns that have cells but no name, except those after the last name."""
    last = max((at for at, cell in enumerate(header) if cell), default=0)
    for at, cell in enumerate(header):
        if cell or not any(len(cells) > at and cells[at] for _, cells in body):
            continue
        if not is_complete or 0 < at < last:
            notes.fault(here, f"column {at + 1} has no name", "name it, or leave it out")
        elif at == 0:
            notes.remark(here, "column 1 has no name and is not read")
