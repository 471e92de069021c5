"""Match the header of a table to known columns, in any spelling and with units.

The stem of a header is its name without the unit: ``p_max`` for ``p_max_kw``.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Final

from veilgrid.tables.cells import HEAD_ROWS, Line
from veilgrid.tables.diagnostics import Notes, quote_text, suggest_name
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.units import Unit, factor, stem_and_unit, unit_of

_TEXTS: Final = re.compile(
    "bus|kind|device|source|tier|region|participant|side|payer|payee|scenario|name|phases?|type"
)
"""The suffixes of the names of text columns."""
_NO_UNITS: Final = ("", "-", "–")
"""The placeholders for "no unit" in a row of units."""
_TIMES: Final = ("interval", "time", "date", "start", "end")
"""The time columns, whose cells are returned unchanged."""
_KEYWORDS: Final = ("kind", "tier", "side")
_SHARES: Final = re.compile("probability|reliability|weight|efficiency|share")
"""The suffixes of the names of columns that hold fractions, which may also be in per cent."""
_PRICES: Final = {
    "buy": "price",
    "sell": "price",
    "cost_linear": "price",
    "import_fee": "price",
    "export_fee": "price",
    "cost_quadratic": "price by power",
    "peak_price": "price of power",
}
"""The unit kinds of the price columns."""
IF_MISSING: Final = {
    "sell": "add the export price, or write sell = 0 under [tariff] in scenario.toml"
}
"""The remedies for columns that users often omit."""


@dataclass(frozen=True, kw_only=True)
class TableSchema:
    """The schema of a table: the columns that the caller knows, and their units.

    Attributes
    ----------
    required, optional
        The column names. The suffix of a name is its unit, so ``capacity_kw`` is returned in kW.
    names
        Further columns that are named after a bus, a device or a scenario.
    unit
        The unit in which the ``entity_columns`` are returned, such as ``MW``.
    written
        The default unit of the file's cells by column, such as ``{"buy": "EUR/kWh"}``, with ``*``
        for all ``entity_columns``. It applies unless the header or the cell states a non-standard
        unit.
    also
        Aliases by column, such as ``{"interval": ("time", "timestamp")}``.
    hours
        The length of an interval, used to convert energy to average power.
    currency
        The currency that prices must have if they state one.
    units
        The units of columns whose names contain none, such as ``{"quantity": "MW"}``.
    alike
        Columns that are converted to one common unit, which the file determines.
    texts
        Further columns whose cells are returned unchanged.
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
        """The ``entity_columns`` as a set, because there may be thousands of them."""
        return frozenset(self.names)

    def is_text(self, column: str) -> bool:
        """Return whether a column holds text."""
        suffix = column.rpartition("_")[2]
        if column in self.named:
            return False
        return column in _TIMES or column in self.texts or _TEXTS.fullmatch(suffix) is not None

    def is_keyword(self, column: str) -> bool:
        """Return whether a column holds keywords, which are accepted in any letter case."""
        return column in _KEYWORDS and column not in self.named

    def unit_of(self, column: str) -> Unit | None:
        """Return the unit in which a column is returned, or ``None`` if any unit is accepted."""
        if column in self.named or column in self.units:
            return unit_of(self.units.get(column, self.unit))
        if column in _PRICES:
            codes = frozenset({self.currency.upper()} if self.currency else ())
            return Unit(_PRICES[column], Decimal(1), codes)
        suffix = column.rpartition("_")[2]
        if _SHARES.fullmatch(suffix) or column.endswith("_per_hour"):
            return unit_of("share")
        return unit_of(suffix) if "_" in column and len(suffix) > 1 and suffix != "min" else None

    def written_unit_of(self, column: str) -> Unit | None:
        """Return the default unit of a column's cells in the file."""
        common = self.written.get("*", "") if column in self.named else ""
        return unit_of(self.written.get(column, common))

    def known(self) -> tuple[str, ...]:
        """Return the names of all columns, those of the format first."""
        return tuple(dict.fromkeys((*self.required, *self.optional, *self.names)))


@dataclass(frozen=True, slots=True)
class HeaderMatch:
    """A known column that a header cell may refer to.

    Attributes
    ----------
    column
        The column's name in the schema, or empty if it is unknown.
    unit
        The unit in the header, if there is one.
    kind
        The quality of the match, best first: exact, equal except for case and punctuation, equal
        except for the unit, or lacking a required unit.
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
        The zero-based position in the file.
    name
        The column's name in the schema, or its header if it is unknown.
    unit
        The unit of its cells, or ``None`` for the standard unit.
    is_known
        True if the column is in the schema.
    """

    position: int
    name: str
    unit: Unit | None = None
    is_known: bool = False


EXACT, FOLDED, OTHER_UNIT, NO_UNIT = range(4)


class HeaderMatcher:
    """A matcher that locates the columns of a schema among the cells of a header."""

    def __init__(self, schema: TableSchema) -> None:
        self.wanted = schema
        self.names = {name: name for name in schema.known()}
        for column, aliases in schema.also.items():
            self.names |= {alias: column for alias in aliases if alias not in self.names}
        self.folded: dict[str, set[str]] = {}
        self.stems: dict[str, set[str]] = {}
        for name, column in self.names.items():
            self.folded.setdefault(fold_name(name), set()).add(column)
            if column not in schema.named and schema.unit_of(column) is not None:
                stem, unit = stem_and_unit(name)
                if unit is not None:
                    self.stems.setdefault(fold_name(stem), set()).add(column)

    def places(self, cell: str) -> list[HeaderMatch]:
        """Return the known columns that match a header cell best."""
        if cell in self.names:
            return [HeaderMatch(self.names[cell])]
        stem, unit = stem_and_unit(cell)
        key = fold_name(stem)
        if unit is not None:
            candidates = self.folded.get(key, set()) | self.stems.get(key, set())
            matches = [
                HeaderMatch(
                    column, unit, FOLDED if fold_name(cell) == fold_name(column) else OTHER_UNIT
                )
                for column in candidates
                if self._has_unit(column, unit, key)
            ]
            if matches:
                return matches
        key = fold_name(cell)
        for spelling in (key, *_names_with_unit(cell)):
            if spelling in self.folded:
                return [HeaderMatch(column, None, FOLDED) for column in self.folded[spelling]]
        return [HeaderMatch(column, None, NO_UNIT) for column in self.stems.get(key, ())]

    def _has_unit(self, column: str, unit: Unit, stem: str) -> bool:
        """Return whether a column accepts a unit that does not contradict its own name."""
        target_unit, name_unit = self.wanted.unit_of(column), stem_and_unit(column)[1]
        if self.wanted.is_text(column) or (
            stem == fold_name(column) and name_unit not in (None, unit)
        ):
            return False
        return target_unit is None or factor(unit, target_unit, self.wanted.hours) is not None

    def header_row(self, rows: Sequence[Line]) -> tuple[int, tuple[int, int]]:
        """Return the index of the header row, and its numbers of required and known columns."""
        best, counts = 0, (0, 0)
        for index, (_, cells) in enumerate(rows[:HEAD_ROWS]):
            columns = {match.column for cell in cells if cell for match in self.places(cell)}
            required = sum(column in columns for column in self.wanted.required)
            score = required, len(columns)
            # A comment may also name columns, in which case the header is the row below it.
            if score > counts or (score == counts > (0, 0) and rows[best][1][0].startswith("#")):
                best, counts = index, score
            filled = len(cells) - cells.count("")
            is_complete = required == len(self.wanted.required) and 2 * len(columns) > filled
            if is_complete and not cells[0].startswith("#"):
                break
        return best, counts

    def units_below(self, header: Sequence[str], below: Sequence[str]) -> Sequence[str]:
        """Return the row below the header if it is a row of units, and an empty list otherwise."""
        numeric_cells: list[str] = []
        text_cells: list[str] = []
        for name, cell in zip(header, below, strict=False):
            matches = self.places(name) if name else []
            is_text = all(self.wanted.is_text(match.column) for match in matches)
            (text_cells if is_text else numeric_cells).append(cell.strip("[]()"))
        units = [unit_of(cell) for cell in numeric_cells if cell not in _NO_UNITS]
        if units:
            return below if None not in units else []
        return below if any(numeric_cells) and all(cell in _NO_UNITS for cell in text_cells) else []

    def columns(
        self,
        here: str,
        header: Sequence[str],
        units: Sequence[str],
        body: Sequence[Line],
        notes: Notes,
    ) -> list[Column] | None:
        """Identify the columns of a table, or report the errors and return ``None``.

        ``here`` is the file and row of the ``header``, and ``units`` is the row of units, if any.
        """
        error_count = len(notes.findings)
        columns: dict[int, Column] = {}
        unitless: dict[str, str] = {}
        for column, (position, match) in self._match_header(here, header, notes).items():
            unit_text = units[position].strip("[]()") if position < len(units) else ""
            unit = self._unit(f"{here}, column {header[position]}", column, match, unit_text, notes)
            if match.kind == NO_UNIT and unit is None:
                unitless[column] = header[position]
                continue
            columns[position] = Column(position, column, unit, is_known=True)
            if fold_name(stem_and_unit(header[position])[0]) not in fold_name(column):
                notes.remark(f"{here}, column {header[position]}", f"is read as {column}")
        columns |= {
            position: Column(position, cell)
            for position, cell in enumerate(header)
            if cell and position not in columns
        }
        is_complete = self._check_missing(here, columns, unitless, notes)
        _check_nameless(here, header, body, is_complete, notes)
        return (
            [columns[position] for position in sorted(columns)]
            if len(notes.findings) == error_count
            else None
        )

    def _unit(
        self, here: str, column: str, place: HeaderMatch, below: str, notes: Notes
    ) -> Unit | None:
        """Return the unit of a column's cells from the header, the row of units or the schema."""
        name_unit = None if column in self.wanted.named else stem_and_unit(column)[1]
        header_unit = place.unit or (None if place.kind == NO_UNIT else name_unit)
        row_unit = unit_of(below)
        if row_unit and header_unit and row_unit != header_unit:
            problem = f"has one unit in its name and {below} below"
            notes.fault(here, problem, "correct one of the two")
            return None
        file_unit = self.wanted.written_unit_of(column) if place.unit in (None, name_unit) else None
        unit, target_unit = row_unit or file_unit or place.unit, self.wanted.unit_of(column)
        if unit and target_unit and factor(unit, target_unit, self.wanted.hours) is None:
            notes.fault(here, f"is in a unit that {column} cannot have", "correct the unit")
        return unit

    def _match_header(
        self, here: str, header: Sequence[str], notes: Notes
    ) -> dict[str, tuple[int, HeaderMatch]]:
        """Return the best matching header cell for each column of the schema."""
        candidates_by_column: dict[str, list[tuple[int, HeaderMatch]]] = {}
        exact = {self.names[cell] for cell in header if cell in self.names}
        for position, cell in enumerate(header):
            matches = self.places(cell) if cell else []
            if len(matches) > 1:
                matches = [match for match in matches if match.column not in exact]
            if len(matches) > 1:
                names = " or ".join(sorted(match.column for match in matches))
                notes.fault(f"{here}, column {cell}", f"may be {names}", "write one of these names")
                continue
            for match in matches:
                # Two spellings of a standard column are duplicates, but an exact member name
                # excludes others.
                if match.kind == EXACT or not {match.column} & exact & set(self.wanted.names):
                    candidates_by_column.setdefault(match.column, []).append((position, match))
        for column, candidates in candidates_by_column.items():
            quality = max(FOLDED, min(match.kind for _, match in candidates))
            candidates[:] = [candidate for candidate in candidates if candidate[1].kind <= quality]
            if len(candidates) > 1:
                spellings = {header[position] for position, _ in candidates}
                listed = f": {' and '.join(sorted(spellings))}" if len(spellings) > 1 else ""
                problem = f"is listed more than once{listed}"
                notes.fault(f"{here}, column {column}", problem, "keep one of them")
        return {column: candidates[0] for column, candidates in candidates_by_column.items()}

    def _check_missing(
        self, here: str, columns: Mapping[int, Column], unitless: Mapping[str, str], notes: Notes
    ) -> bool:
        """Report missing required columns, and return whether all are present."""
        present = {column.name for column in columns.values() if column.is_known}
        unknown = [column.name for column in columns.values() if not column.is_known]
        missing = [name for name in self.wanted.required if name not in present]
        if len(missing) > 2 and not present and not unitless:
            problem = (
                f"has none of the columns {', '.join(missing)}: {quote_text(' '.join(unknown))}"
            )
            notes.fault(here, problem, "is this the right file?")
            return False
        for name in missing:
            advice = suggest_name(name, unknown).replace("did you mean", "is it written as column")
            advice = advice or IF_MISSING.get(name, "")
            if name in unitless:
                advice = f"column {unitless[name]} has no unit: write {name}"
            for other in unknown:
                stem, unit = stem_and_unit(other)
                if unit and fold_name(stem) in (fold_name(name), fold_name(stem_and_unit(name)[0])):
                    advice = f"column {other} is in a unit that {name} cannot have"
            notes.fault(f"{here}, column {name}", "is missing", advice)
        return not missing


def _names_with_unit(cell: str) -> list[str]:
    """Return the case-folded names that a header can mean if its unit is part of the column's name.

    ``r (Ohm/km)`` and ``r_ohm_per_km (Ohm/km)`` both mean ``r_ohm_per_km``.
    """
    bracketed = re.fullmatch(r"(.*\S)\s*[\[(](.*/.*)[\])]", cell)
    if bracketed is None:
        return []
    stem, unit = (
        fold_name(bracketed[1]),
        fold_name(bracketed[2].replace("/", "per").replace("Ω", "ohm")),
    )
    return [stem if stem.endswith(unit) else stem + unit]


def _check_nameless(
    here: str, header: Sequence[str], body: Sequence[Line], is_complete: bool, notes: Notes
) -> None:
    """Report columns that have cells but no name, except those after the last name."""
    last = max((position for position, cell in enumerate(header) if cell), default=0)
    for position, cell in enumerate(header):
        if cell or not any(len(cells) > position and cells[position] for _, cells in body):
            continue
        if not is_complete or 0 < position < last:
            notes.fault(here, f"column {position + 1} has no name", "name it, or leave it out")
        elif position == 0:
            notes.remark(here, "column 1 has no name and is not read")
