"""Decide what each column of a table holds, and which rows belong to one series.

In *long form*, text columns name the meter, the direction or the unit of each row.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Integers
from veilgrid.scenario.downloads import headers
from veilgrid.scenario.downloads.time_columns import split_words
from veilgrid.scenario.meters import labels
from veilgrid.scenario.meters.axis import Context, RowTimes
from veilgrid.scenario.meters.labels import METERING_POINT, Label
from veilgrid.scenario.meters.settings import FileSettings, advise
from veilgrid.scenario.meters.shapes import Grid
from veilgrid.tables.diagnostics import format_names, suggest_name
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.numbers import NO_READING
from veilgrid.tables.reader import TOTALS_LABEL, parse_quantity

_IDENTIFIER: Final = re.compile(
    rf"{headers.IDENTIFIER.pattern}|\b(z(ä|ae)hl\w*|metering ?point\w*|meternummer|cups|cpe|prm|"
    r"pod|nmi|contador|anlage\w*|kunde\w*|mitglied|teilnehmer|account|contract|serial|tenant|"
    r"flat)\b"
)
_SERIAL_NUMBER: Final = re.compile(r"meter|zähler(nummer)?|contador|serial.*")
_PERSON: Final = re.compile(r"\b(member|bus|site|name|customer|household|mitglied|teilnehmer)\b")
_QUALITY: Final = re.compile(r"status|qualit|ersatzwert|validat|estado|^messwert |geschat|estimat")
_ESTIMATED: Final = re.compile(
    r"\bL[23]\b|^E(ST)?$|ersatz|gesch(at|ätzt)|estim|fraglich|interpol|rechnerisch|substitut", re.I
)
_INVALID: Final = re.compile(
    r"fehlt|fehlend|ungültig|nicht gültig|kein wert|invalid|not valid|missing|no data|ontbre|"
    r"ongeldig|manquant|error|fehler|gestört",
    re.IGNORECASE,
)
_DIRECTION_TITLE: Final = re.compile(r"richtung|direction|grandeur metier|kennzahl|^daten 1\b")
_COMMODITIES: Final = re.compile(r"gas|water|wasser|m[3³]", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class RowGroup:
    """The rows of one series in long form, with what their cells say about it."""

    rows: Integers = field(repr=False)
    name: str = ""
    identifier: str = ""
    role: str = ""
    part: str = ""


class Columns:
    """The columns of a table by their purpose.

    Attributes
    ----------
    labels
        The meaning of each column of readings, by position.
    is_table
        True if headers name the meters, as in a table that a person has prepared.
    title
        What the rows above the header say about all columns.
    """

    def __init__(
        self,
        grid: Grid,
        cells: Sequence[Sequence[str]],
        times: RowTimes,
        settings: FileSettings,
        context: Context,
    ) -> None:
        self._grid, self._cells, self._times, self._context = grid, cells, times, context
        self._known = {fold_name(name): name for name in context.options.names}
        self._rows = np.flatnonzero(times.is_dated)
        self._repeats = times.repeats(self._rows)
        self._texts: dict[int, list[str]] = {}
        self.labels: dict[int, Label] = {}
        self.title = _read_titles(grid)
        for header in [*settings.ignore, *settings.columns]:
            if header not in grid.header and settings.file == grid.file:
                advice = suggest_name(header, grid.header)
                raise InputError([Finding(grid.file, f"has no column {header}", advice)])
        self._unread: list[int] = []
        for position, header in enumerate(grid.header):
            if position not in times.positions and header not in settings.ignore:
                self._classify(position, settings)
        self._attach_plants()
        if not grid.labels:
            self._drop_strays()
        self._settle_names(settings)
        if self._unread:
            names = format_names(grid.header[position] for position in sorted(self._unread))
            where = f"{grid.file} row {grid.header_line}"
            context.diagnostics.add_warning(where, f"has columns that are not read: {names}")
        if not self.labels:
            advice = advise(grid.file, 'columns = { "HEADER" = "import" }')
            problem = "has no column of electric energy or power"
            raise InputError([Finding(f"{grid.file} row {grid.header_line}", problem, advice)])
        self.is_table = not grid.labels and any(
            label.name and not label.identifier for label in self.labels.values()
        )

    def _classify(self, position: int, settings: FileSettings) -> None:
        """Note a column as one of readings, as one of texts, or as unread."""
        grid, header = self._grid, self._grid.header[position]
        words, label = split_words(header), self._label(position, settings)
        cells = self._cells[position]
        if len(self._rows) < len(cells):
            cells = [cells[row] for row in self._rows.tolist()]
        filled = [cell for cell in dict.fromkeys(cells) if cell]
        sample = [c for c in filled[:: len(filled) // 40 + 1] if not NO_READING.fullmatch(c)]
        numbers = sum(c[:1] != "m" and not np.isnan(parse_quantity(c)[0]) for c in sample)
        is_numeric, is_known = 2 * numbers >= len(sample), fold_name(label.name) in self._known
        if position == 0 and not is_known and _counts_rows(self._cells[0]):
            return
        if not header:
            if filled and is_numeric and any(grid.header[position:]):
                where = f"{grid.file} row {grid.header_line}"
                raise InputError([Finding(where, f"column {position + 1} has no name", "name it")])
        elif label.role == "ignore":
            if _QUALITY.search(words) or not is_numeric:
                self._texts[position] = filled
            elif filled or label.unit or any(other.name for other in self.labels.values()):
                self._unread.append(position)
        elif TOTALS_LABEL.fullmatch(label.text) and not is_known and len(grid.header) > 2:
            problem = "is not read because it holds totals"
            self._context.diagnostics.add_warning(grid.location(position), problem)
        elif (is_known or label.unit) and (is_numeric or not self._repeats):
            self.labels[position] = label
        elif self._is_key(words, filled) or not (is_numeric or (numbers > 1 and not self._repeats)):
            self._texts[position] = filled
        else:
            self.labels[position] = label

    def _label(self, position: int, settings: FileSettings) -> Label:
        """Interpret a header, by the known names and the settings first."""
        grid, header = self._grid, self._grid.header[position]
        if position in grid.labels:
            return grid.labels[position]
        label, plain = labels.parse_label(header, grid.layout), labels.split_unit(header)
        role = label.role if label.name else ""
        if name := self._known.get(fold_name(header)):
            label = Label(name, name, role)
        elif name := self._known.get(fold_name(plain.text)):
            label = Label(name, name, role, plain.unit or plain.size_unit)
        if header in settings.columns:
            name = plain.text if label.role == "ignore" and len(grid.header) > 2 else label.name
            label = replace(label, name=name, role=settings.columns[header], part=header)
        unit = labels.meter_unit("".join(grid.units[position : position + 1]))
        return replace(label, unit=unit or label.unit)

    def _is_key(self, words: str, filled: Sequence[str]) -> bool:
        """Return whether a column of digits holds the numbers of meters or customers."""
        if headers.UNIT_COLUMN.fullmatch(words):
            return True
        return (
            bool(filled and _IDENTIFIER.search(words))
            and all(map(str.isdecimal, filled))
            and (self._repeats or all(len(cell) > 4 for cell in filled))
            and len(filled) <= max(2, len(self._rows) // 2)
        )

    def _attach_plants(self) -> None:
        """Read a column ``anna pv`` beside ``anna import`` as that meter's generation."""
        directed = {label.name for label in self.labels.values() if label.role}
        for position, label in self.labels.items():
            owner = re.sub(r"[\W_]*(pv|solar)$", "", label.name, flags=re.IGNORECASE)
            owner = "" if labels.is_plant(label.text) else owner
            if not label.role and owner != label.name and owner in directed:
                self.labels[position] = replace(label, name=owner, role="generation")

    def _drop_strays(self) -> None:
        """Leave out the further columns of one meter's export, whose headers are not names."""
        grid, own = self._grid, self.labels
        named = [p for p, label in own.items() if label.name and not label.identifier]
        others = [position for position in own if position not in named]
        directed = [p for p in others if own[p].role in ("import", "consumption")]
        has_units = self._has_unit_column()
        is_marked = bool(self.title.identifier or grid.layout.signature)
        if is_marked and len(own) == len(named) == 1:
            own[named[0]] = replace(own[named[0]], name="")
        is_export = any(not own[p].name and (own[p].unit or has_units) for p in others)
        if not directed and (
            not is_export or any(any(self._cells[p]) and not own[p].is_register for p in named)
        ):
            return
        has_own_units = any(own[position].unit for position in others)
        for position, label in list(own.items()):
            is_empty = not (
                label.role or any(self._cells[position][int(row)] for row in self._rows)
            )
            is_stray = (
                position in named
                and label.part != grid.header[position]
                and (label.is_register or (not label.unit and (has_own_units or has_units)))
            )
            if fold_name(label.name) not in self._known and len(own) > 1 and (is_empty or is_stray):
                del own[position]
                self._unread += [position] * (not is_empty)
        for position in named if any(not own[other].name for other in directed) else ():
            if position in own and own[position].part == grid.header[position]:
                own[position] = replace(own[position], name="")
        named = [position for position in named if position in own and own[position].name]
        if named and (unnamed := [position for position in directed if not own[position].name]):
            names = format_names(grid.header[position] for position in named)
            problem = f"names no meter, while these columns may name meters: {names}"
            setting = f'columns = {{ "{grid.header[named[0]]}" = "export" }}'
            advice = (
                f"if one of them is this meter's feed-in, {advise(grid.file, setting)}; if they "
                "are members, add a meter's name to this header; ignore = [...] leaves columns out"
            )
            raise InputError([Finding(grid.location(unnamed[0]), problem, advice)])

    def _settle_names(self, settings: FileSettings) -> None:
        """In a table of several meters, take every header as a name. Apply the settings."""
        header, own = self._grid.header, self.labels
        names = [label.name for label in own.values()]
        for position, label in list(own.items()):
            is_numbered = label.name.isdigit() and label.role and names.count(label.name) == 1
            if any(names) and (is_numbered or not label.name) and not label.identifier:
                label = replace(label, name=label.text or header[position])
            is_open = label.role not in ("import", "export")
            if settings.direction and is_open and header[position] not in settings.columns:
                label = replace(label, role=settings.direction)
            own[position] = label
        wanted = {p: label for p, label in own.items() if fold_name(label.name) in self._known}
        if self._context.options.only_names and wanted:
            self.labels = wanted
        elif any(names) and not self._repeats and not self._grid.labels:
            self._unread += [
                position
                for position, texts in self._texts.items()
                if texts and not _QUALITY.search(split_words(header[position]))
                if not any(map(labels.meter_unit, texts[:9]))
            ]

    def _has_unit_column(self) -> bool:
        return self.units(0) is not None

    def units(self, position: int) -> Sequence[str] | None:
        """Return the cells of the column that holds the unit of a column's rows, if any."""
        candidates = [
            other
            for other, texts in self._texts.items()
            if any(map(labels.meter_unit, texts[:9]))
            or (texts and headers.UNIT_COLUMN.fullmatch(split_words(self._grid.header[other])))
        ]
        following = [other for other in candidates if other > position]
        return self._cells[(following or candidates)[0]] if candidates else None

    def marked(self, position: int) -> tuple[NDArray[np.bool_], ...]:
        """Return the rows whose status is estimated, no consumption, and invalid."""
        header, count = self._grid.header, len(self._grid.rows)
        flags = [other for other in self._texts if _QUALITY.search(split_words(header[other]))]
        if len(self.labels) > 1 and (len(flags) > 1 or self._grid.labels):
            flags = [other for other in flags if other == position + 1]
        is_estimated, is_zero, is_invalid = np.zeros((3, count), bool)
        for other in flags:
            texts, is_substitute = self._texts[other], "ersatzwert" in header[other].casefold()
            estimated = {text for text in texts if is_substitute or _ESTIMATED.search(text)}
            zero = set(filter(headers.NO_CONSUMPTION.fullmatch, texts))
            invalid = set(filter(_INVALID.search, texts)) - estimated
            for mask, chosen in ((is_estimated, estimated), (is_zero, zero), (is_invalid, invalid)):
                if chosen:
                    mask |= np.fromiter(map(chosen.__contains__, self._cells[other]), bool, count)
        return is_estimated, is_zero, is_invalid

    def groups(self) -> list[RowGroup]:
        """Split the rows by meter and direction."""
        rows = self._electricity_rows()
        header, texts = self._grid.header, self._texts
        flags = [p for p in texts if _QUALITY.search(split_words(header[p]))]
        registers = [
            position
            for position in texts
            if position not in flags and len(texts[position]) <= 50 and not self.is_table
            if not _PERSON.search(split_words(header[position]))
            if any(map(labels.role_of, texts[position]))
        ]
        register = max(registers, key=lambda p: len({*map(labels.role_of, texts[p])}), default=None)
        keys = [
            p
            for p in texts
            if p != register and texts[p] and _IDENTIFIER.search(split_words(header[p]))
        ]
        constant = [position for position in keys if len(texts[position]) == 1]
        varying = [
            position
            for position in keys
            if position not in constant
            if not (constant and _SERIAL_NUMBER.fullmatch(split_words(header[position])))
        ]
        if not varying and register is None and self._times.repeats(rows):
            varying = [p for p in texts if p not in flags and 1 < len(texts[p]) < len(rows)][:1]
        points = [texts[p][0] for p in constant if METERING_POINT.fullmatch(texts[p][0])]
        people = [texts[p][0] for p in constant if _PERSON.search(split_words(header[p]))]
        key = max(varying, key=lambda position: len(texts[position]), default=None)
        groups = []
        for name, own in self._split(rows, key).items():
            if key is not None and not name:
                where = self._grid.location(key, self._grid.rows[own[0]][0])
                raise InputError([Finding(where, "is empty", "name the meter of every row")])
            identifier = "" if name else "".join(points[:1])
            group = RowGroup(own, name or "".join(people[:1]), identifier)
            if register is None and (role := labels.role_of(name)) in ("import", "export"):
                name = labels.parse_label(name, self._grid.layout).name or name
                group = replace(group, name=name, role=role)
            groups += [group] if register is None else self._split_by_role(group, register)
        return groups

    def _split(self, rows: Integers, position: int | None) -> dict[str, Integers]:
        if position is None:
            return {"": rows}
        cells = self._cells[position]
        groups: dict[str, list[int]] = {}
        for row in rows.tolist():
            groups.setdefault(cells[row], []).append(row)
        return {cell: np.array(own) for cell, own in groups.items()}

    def _split_by_role(self, group: RowGroup, position: int) -> list[RowGroup]:
        """Split the rows of a meter by direction, and by tariff register if their times repeat."""
        by_cell = self._split(group.rows, position)
        roles = {cell: labels.role_of(cell) for cell in by_cell}
        if _IDENTIFIER.search(split_words(self._grid.header[position])):
            named = {cell: labels.parse_label(cell, self._grid.layout) for cell in by_cell}
            if any(label.name for label in named.values()):  # Cells such as "anna import".
                return [
                    RowGroup(by_cell[cell], label.name or cell, "", roles[cell], label.part)
                    for cell, label in named.items()
                ]
        groups = []
        for role in dict.fromkeys(roles.values()):
            parts = {cell: rows for cell, rows in by_cell.items() if roles[cell] == role}
            rows = np.sort(np.concatenate(list(parts.values())))
            if not role and {"import", "consumption"} & {*roles.values()}:
                problem = f"has rows of {format_names(parts)}, which are not read"
                self._context.diagnostics.add_warning(self._grid.location(position), problem)
            elif len(parts) > 1 and self._times.repeats(rows):
                groups += [
                    replace(group, rows=own, role=role, part=labels.part_of(cell))
                    for cell, own in parts.items()
                ]
            else:
                groups.append(replace(group, rows=rows, role=role))
        return groups

    def _electricity_rows(self) -> Integers:
        """Leave out the rows of gas and water, and all rows of a meter that counts volume."""
        rows = self._rows
        for position, texts in self._texts.items():
            others = set(filter(_COMMODITIES.fullmatch, texts[:50]))
            if not others or _PERSON.search(split_words(self._grid.header[position])):
                continue
            is_other = np.array(
                [self._cells[position][row] in others for row in rows.tolist()], np.bool_
            )
            for key in self._texts if others & {"m3", "m³"} else ():
                if re.search(r"\bean\b", split_words(self._grid.header[key])):
                    meters = np.array(self._cells[key])[rows]
                    is_other |= np.isin(meters, np.unique(meters[is_other]))
            where, problem = (
                self._grid.location(position),
                f"has rows of {format_names(sorted(others))}",
            )
            if is_other.all():
                raise InputError([Finding(where, f"{problem}, and none of electricity")])
            self._context.diagnostics.add_warning(where, f"{problem}, which are not read")
            rows = rows[~is_other]
        for position in self._texts:
            if len(rows) < len(self._rows):
                distinct = dict.fromkeys(self._cells[position][row] for row in rows.tolist())
                self._texts[position] = list(filter(None, distinct))
        return rows


def _counts_rows(cells: Sequence[str]) -> bool:
    """Return whether a column numbers the rows."""
    if len(cells) < 4 or cells[0] not in ("0", "1"):
        return False
    return all(cell == str(number) for number, cell in enumerate(cells, int(cells[0])))


def _read_titles(grid: Grid) -> Label:
    """Return the metering point, the direction and the unit that stand above the header."""
    rows = [cells for _, cells in grid.titles]
    phrases = [" ".join(cells) for cells in rows if sum(map(bool, cells)) <= 2]
    for keys, values in pairwise(rows):
        if sum(map(bool, keys)) > 2:  # A row of keys has its values below it.
            phrases += [f"{key} {value}" for key, value in zip(keys, values, strict=False)]
    directions = [text for text in phrases if _DIRECTION_TITLE.search(split_words(text))]
    roles = {labels.role_of(text) for text in directions or phrases} - {""}
    units = {labels.unit_within(text) for text in phrases if not re.search(r"\d\s*kW", text)} - {""}
    point = METERING_POINT.search(" ".join(phrases))
    return Label(
        " ".join(directions),
        role=roles.pop() if len(roles) == 1 else "",
        unit=units.pop() if len(units) == 1 else "",
        identifier=point[0] if point else "",
    )
