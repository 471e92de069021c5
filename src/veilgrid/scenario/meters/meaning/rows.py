"""Split the rows of a table in *long form*, whose text columns name each row's meter or role."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import numpy as np

from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats, Integers
from veilgrid.scenario.meters.meaning.interpreter import Interpreter
from veilgrid.scenario.meters.meaning.kind import Surroundings
from veilgrid.scenario.meters.meaning.values import Profile
from veilgrid.scenario.series import labels
from veilgrid.scenario.series.axis import RowTimes
from veilgrid.scenario.series.labels import METERING_POINT, Label
from veilgrid.scenario.series.shapes import Grid
from veilgrid.scenario.series.time_columns import split_words
from veilgrid.scenario.series.times import DAY
from veilgrid.tables.diagnostics import Diagnostics, format_names
from veilgrid.tables.encoding import fold_name

_CODE_DIGITS_MIN: Final = 7
_QUANTITIES_MAX: Final = 4
"""In one member's file, this many different cells in a column name quantities, not meters."""
_COMMODITIES: Final = re.compile(r"gas|water|wasser|m[3³]|k?varh?|kvah?", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class RowGroup:
    """The rows of one series in long form, with what their cells say about it."""

    rows: Integers = field(repr=False)
    name: str = ""
    identifier: str = ""
    role: str = ""
    part: str = ""
    sign: int = 1
    cell: str = ""


def holds_codes(cells: Sequence[str], row_count: int) -> bool:
    """Return whether the distinct cells of a column are long numbers that fill row after row."""
    is_code = all(len(cell) >= _CODE_DIGITS_MIN and cell.isdecimal() for cell in cells)
    return is_code and 0 < len(cells) <= max(1, row_count // 20)


@dataclass(frozen=True, kw_only=True)
class RowGroups:
    """The rows of a table, before they are split.

    Attributes
    ----------
    cells, texts
        By position, all cells of each column, and the distinct cells of each text column.
    read
        Returns the numbers of the first column of readings.
    """

    grid: Grid
    cells: Sequence[Sequence[str]]
    texts: dict[int, list[str]]
    times: RowTimes
    around: Surroundings
    interpreter: Interpreter
    diagnostics: Diagnostics
    read: Callable[[], Floats]
    has_named_columns: bool
    has_several_columns: bool

    def split(self) -> list[RowGroup]:
        """Split the rows by meter and direction."""
        rows = self._electricity_rows()
        header, texts = self.grid.header, self.texts
        others = [
            p for p in texts if texts[p] and not labels.QUALITY.search(split_words(header[p]))
        ]
        keys = [p for p in others if labels.IDENTIFIER.search(split_words(header[p]))]
        registers = [
            position
            for position in others
            if len(texts[position]) <= 50 and not self._names_meters(position)
            if self.around.is_long or not self.has_named_columns
            if any(
                labels.role_of(cell) or cell in self.around.settings.columns
                for cell in texts[position]
            )
        ]
        register = max(registers, key=lambda p: len({*map(labels.role_of, texts[p])}), default=None)
        constant = [p for p in keys if p != register and len(texts[p]) == 1]
        varying = [
            position
            for position in keys
            if position not in constant and position != register
            if not (constant and labels.SERIAL_NUMBER.fullmatch(split_words(header[position])))
        ]
        if self.has_named_columns and not self.around.is_long and self.has_several_columns:
            varying = []  # The headers name the meters, and the cells are notes.
        if not varying and self.times.repeats(rows):
            varying = [p for p in others if p != register and 1 < len(texts[p]) < len(rows)]
            if register is not None:
                varying = [p for p in varying if holds_codes(texts[p], len(rows))]
            elif varying and self._names_quantities(texts[varying[0]]):
                register, varying = varying[0], []
            del varying[1:]
        points = [texts[p][0] for p in constant if METERING_POINT.fullmatch(texts[p][0])]
        people = [texts[p][0] for p in constant if labels.PERSON.search(split_words(header[p]))]
        key = max(varying, key=lambda position: len(texts[position]), default=None)
        by_cell = self._split(rows, key)
        if key is None:
            groups = [RowGroup(rows, "".join(people[:1]), "".join(points[:1]))]
        elif "" in by_cell:
            where = self.grid.location(key, self.grid.rows[by_cell[""][0]][0])
            raise InputError([Finding(where, "is empty", "name the meter of every row")])
        elif register is None:
            return self._named_groups(by_cell)
        else:
            groups = [RowGroup(own, name) for name, own in by_cell.items()]
        if register is None:
            return groups
        return [own for group in groups for own in self._split_by_role(group, register)]

    def _names_meters(self, position: int) -> bool:
        """Return whether the cells of a column are names, even if some have a word in them."""
        words, cells = split_words(self.grid.header[position]), self.texts[position]
        if labels.PERSON.search(words) or any(
            fold_name(cell) in self.around.known for cell in cells
        ):
            return True
        is_key = len(cells) > 1 and bool(
            self.around.settings.table or labels.IDENTIFIER.search(words)
        )
        return is_key and any(labels.parse_label(cell, self.grid.layout).name for cell in cells)

    def _names_quantities(self, cells: Sequence[str]) -> bool:
        """Return whether the cells that tell the rows of one time apart belong to one meter."""
        around = self.around
        if self.around.settings.table is not None:
            return not self.around.settings.table
        if any(cell.isdecimal() or fold_name(cell) in self.around.known for cell in cells):
            return False
        return around.is_own_file and len(cells) <= _QUANTITIES_MAX

    def _named_groups(self, by_cell: dict[str, Integers]) -> list[RowGroup]:
        """Interpret cells that name meters, such as ``ben`` and ``anna export``."""
        series = []
        for cell, rows in by_cell.items():
            label = Label(cell, cell)
            if fold_name(cell) not in self.around.known and labels.role_of(cell):
                parsed = labels.parse_label(cell, self.grid.layout)
                label = label if parsed.role == "ignore" else parsed
            if not self.interpreter.is_ignored(cell):
                label = self.interpreter.declared(cell, label)
                series.append(self._profile(rows, cell, label))
        is_plain = not any(column.label.role for column in series)
        if is_plain and self.has_several_columns:  # Any question is one about the columns.
            return [RowGroup(by_cell[column.header], column.header) for column in series]
        return [
            RowGroup(by_cell[c.header], own.name, "", own.role, own.part, own.sign, c.header)
            for c, own in self.interpreter.members(series).items()
        ]

    def _split(self, rows: Integers, position: int | None) -> dict[str, Integers]:
        if position is None:
            return {"": rows}
        cells = self.cells[position]
        groups: dict[str, list[int]] = {}
        for row in rows.tolist():
            groups.setdefault(cells[row], []).append(row)
        return {cell: np.array(own) for cell, own in groups.items()}

    def _split_by_role(self, group: RowGroup, position: int) -> list[RowGroup]:
        """Split the rows of a meter by direction, and by tariff register if their times repeat."""
        by_cell = self._split(group.rows, position)
        roles = self._roles_of_cells(by_cell, group.rows)
        groups = []
        for role, sign in dict.fromkeys(roles.values()):
            parts = {cell: rows for cell, rows in by_cell.items() if roles[cell] == (role, sign)}
            rows = np.sort(np.concatenate(list(parts.values())))
            group = replace(group, sign=sign, cell=next(iter(parts)))
            is_drawn = any(other in ("import", "consumption") for other, _ in roles.values())
            if role == "ignore" or (not role and is_drawn):
                problem = f"has rows of {format_names(parts)}, which are not read"
                self.diagnostics.add_warning(self.grid.location(position), problem)
            elif len(parts) > 1 and self.times.repeats(rows):
                groups += [
                    replace(group, rows=own, role=role, part=labels.part_of(cell))
                    for cell, own in parts.items()
                ]
            else:
                groups.append(replace(group, rows=rows, role=role))
        return groups

    def _roles_of_cells(
        self, by_cell: dict[str, Integers], rows: Integers
    ) -> dict[str, tuple[str, int]]:
        """Return the role and sign of the rows of each cell, which count as a column each."""
        roles = {cell: labels.role_of(cell) for cell in by_cell}
        is_distinct = len({*roles.values()}) == len(roles) or "export" in roles.values()
        is_clear = all(roles.values()) and (is_distinct or not self.times.repeats(rows))
        is_declared = any(
            cell in self.around.settings.columns or self.interpreter.is_ignored(cell)
            for cell in roles
        )
        if (is_clear or self.grid.layout.shape == "NEM12") and not is_declared:
            return {cell: (role, 1) for cell, role in roles.items()}
        clock, values = np.unique(self.times.clock[rows]), self.read()
        hours, series = (clock % DAY // 60).astype(np.int64), []
        for cell, own in by_cell.items():
            aligned = np.full(len(clock), np.nan)
            aligned[np.searchsorted(clock, self.times.clock[own])] = values[own]
            label = self.interpreter.declared(cell, labels.parse_label(cell, self.grid.layout))
            if not self.interpreter.is_ignored(cell):
                series.append(Profile(cell, label, hours, aligned.copy))
        home = self.interpreter.home(series, series, is_own_file=self.around.is_own_file)
        chosen = {column.header: (own.role, own.sign) for column, own in home.items()}
        return {cell: chosen.get(cell, ("ignore", 1)) for cell in by_cell}

    def _electricity_rows(self) -> Integers:
        """Leave out the rows of gas and water, and all rows of a meter that counts volume."""
        rows = dated = np.flatnonzero(self.times.is_dated)
        for position, texts in self.texts.items():
            others = set(filter(_COMMODITIES.fullmatch, texts[:50]))
            if not others or labels.PERSON.search(split_words(self.grid.header[position])):
                continue
            is_other = np.array(
                [self.cells[position][row] in others for row in rows.tolist()], np.bool_
            )
            for key in self.texts if others & {"m3", "m³"} else ():
                if re.search(r"\bean\b", split_words(self.grid.header[key])):
                    meters = np.array(self.cells[key])[rows]
                    is_other |= np.isin(meters, np.unique(meters[is_other]))
            where, problem = (
                self.grid.location(position),
                f"has rows of {format_names(sorted(others))}",
            )
            if is_other.all():
                raise InputError([Finding(where, f"{problem}, and none of electricity")])
            self.diagnostics.add_warning(where, f"{problem}, which are not read")
            rows = rows[~is_other]
        for position in self.texts:
            if len(rows) < len(dated):
                distinct = dict.fromkeys(self.cells[position][row] for row in rows.tolist())
                self.texts[position] = list(filter(None, distinct))
        return rows

    def _profile(self, rows: Integers, cell: str, label: Label) -> Profile:
        hours = (self.times.clock[rows] % DAY // 60).astype(np.int64)
        return Profile(cell, label, hours, lambda: self.read()[rows])
