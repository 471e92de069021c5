"""Decide what each column of a table holds, and which rows belong to one series.

In *long form*, text columns name the meter, the direction or the unit of each row.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats, Integers
from veilgrid.scenario.downloads import headers
from veilgrid.scenario.downloads.time_columns import split_words
from veilgrid.scenario.meters import labels
from veilgrid.scenario.meters.axis import Context, RowTimes, Survey
from veilgrid.scenario.meters.labels import METERING_POINT, Label
from veilgrid.scenario.meters.meaning.home import Home
from veilgrid.scenario.meters.meaning.kind import Surroundings, is_table_of_members
from veilgrid.scenario.meters.meaning.members import Members
from veilgrid.scenario.meters.meaning.values import Profile
from veilgrid.scenario.meters.model import DIRECTIONS, Unclear, UnclearFlow
from veilgrid.scenario.meters.settings import FileSettings, advise
from veilgrid.scenario.meters.shapes import Grid
from veilgrid.scenario.meters.times import DAY, usual_step
from veilgrid.tables.diagnostics import Diagnostics, format_names, suggest_name
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.numbers import NO_READING, parse_columns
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
_CODE_DIGITS_MIN: Final = 7
"""A whole number of this length that fills row after row is an identifier."""
_QUANTITIES_MAX: Final = 4
"""In one member's file, this many different cells in a column name quantities, not meters."""
_COMMODITIES: Final = re.compile(r"gas|water|wasser|m[3³]", re.IGNORECASE)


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
    header_name
        In an export, the words that all its headers have besides known ones. They may be a name.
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
        self._settings = settings
        self._known = context.known_names
        self._rows = np.flatnonzero(times.is_dated)
        self._repeats = times.repeats(self._rows)
        self._hours = (np.nan_to_num(times.clock) % DAY // 60).astype(np.int64)
        self._numbers = cache(self._parse)
        self._texts: dict[int, list[str]] = {}
        self._unread: list[int] = []
        self._has_code = False
        self.labels: dict[int, Label] = {}
        self.title = _read_titles(grid)
        self.header_name = ""
        self.is_table = False
        self._check_settings()
        for position, header in enumerate(grid.header):
            if position not in times.positions and not self._is_ignored(header):
                self._classify(position)
        self._attach_plants()
        self._around = self._surroundings()
        if not grid.labels:
            self._interpret()
        self._apply_options()
        if self._unread:
            names = format_names(grid.header[position] for position in sorted(self._unread))
            where = f"{grid.file} row {grid.header_line}"
            context.diagnostics.add_warning(where, f"has columns that are not read: {names}")
        if not self.labels:
            advice = advise(grid.file, 'columns = { "HEADER" = "import" }')
            problem = "has no column of electric energy or power"
            raise InputError([Finding(f"{grid.file} row {grid.header_line}", problem, advice)])

    def _check_settings(self) -> None:
        """Reject a setting for this very file that names neither a header nor a cell."""
        grid, settings = self._grid, self._settings
        for name in [*settings.ignore, *settings.columns] if settings.file == grid.file else ():
            if name not in grid.header and not any(name in cells for cells in self._cells):
                advice = suggest_name(name, grid.header)
                raise InputError([Finding(grid.file, f"has no column {name}", advice)])

    def _is_ignored(self, name: str) -> bool:
        return name in self._settings.ignore or self._settings.columns.get(name) == "ignore"

    def _classify(self, position: int) -> None:
        """Note a column as one of numbers, as one of texts, or as unread."""
        grid, header = self._grid, self._grid.header[position]
        words, label = split_words(header), self._label(position)
        cells = self._cells[position]
        if len(self._rows) < len(cells):
            cells = [cells[row] for row in self._rows.tolist()]
        filled = [cell for cell in dict.fromkeys(cells) if cell]
        sample = [c for c in filled[:: len(filled) // 40 + 1] if not NO_READING.fullmatch(c)]
        numbers = sum(c[:1] != "m" and not np.isnan(parse_quantity(c)[0]) for c in sample)
        is_numeric = 2 * numbers >= len(sample)
        is_stated = label.is_declared or fold_name(label.name) in self._known
        label = replace(label, is_constant=len(filled) < 2 < len(cells))
        if not is_stated and self._restates_time(position, filled):
            return
        if not header:
            if filled and is_numeric and any(grid.header[position:]):
                where = f"{grid.file} row {grid.header_line}"
                raise InputError([Finding(where, f"column {position + 1} has no name", "name it")])
        elif label.role == "ignore":
            if _QUALITY.search(words) or not is_numeric:
                self._texts[position] = filled
            if is_numeric and (sample or label.unit):
                self.labels[position] = label
        elif TOTALS_LABEL.fullmatch(label.text) and not is_stated and len(grid.header) > 2:
            problem = "is not read because it holds totals"
            self._context.diagnostics.add_warning(grid.location(position), problem)
        elif (is_stated or label.unit) and (is_numeric or not self._repeats):
            self.labels[position] = label
        elif not (label.role or label.is_register) and self._holds_codes(filled):
            self._texts[position] = filled
            self._has_code |= len(filled) == 1
        elif self._is_key(words, filled) or not (is_numeric or (numbers > 1 and not self._repeats)):
            self._texts[position] = filled
        else:
            self.labels[position] = label

    def _label(self, position: int) -> Label:
        """Interpret a header. A listed name is not searched for words."""
        grid, header = self._grid, self._grid.header[position]
        if position in grid.labels:
            return grid.labels[position]
        plain = labels.split_unit(header)
        if name := self._known.get(fold_name(header)):
            label = Label(name, name)
        elif name := self._known.get(fold_name(plain.text)):
            label = Label(name, name, unit=plain.unit or plain.size_unit)
        else:
            label = labels.parse_label(header, grid.layout)
        unit = labels.meter_unit("".join(grid.units[position : position + 1]))
        return self._declared(header, replace(label, unit=unit or label.unit))

    def _declared(self, key: str, label: Label) -> Label:
        """Apply the setting ``columns`` to the label of a header or a cell."""
        if (role := self._settings.columns.get(key)) is None:
            return label
        name = label.text if label.role == "ignore" else label.name
        sign = -1 if role == "net export" else 1
        role = role.removesuffix(" export")
        return replace(label, name=name, role=role, sign=sign, part=key, is_declared=True)

    def _restates_time(self, position: int, filled: Sequence[str]) -> bool:
        """Return whether a column numbers the rows, or holds a part of their dates."""
        if position == 0 and _counts_rows(self._cells[0]):
            return True
        if not 0 < len(filled) <= 60 or not all(map(str.isdecimal, filled)):
            return False
        minutes = self._times.clock[self._rows].astype("datetime64[m]")
        years, months, days = (minutes.astype(f"datetime64[{unit}]") for unit in "YMD")
        parts = [years.astype(int) + 1970]
        if len(filled) > 1 and len(self._rows) > 48:
            parts += [months.astype(int) % 12 + 1, (days - months).astype(int) + 1]
        values = self._numbers(position)[self._rows]
        return any(np.mean(values == part) > 0.95 for part in parts)

    def _holds_codes(self, filled: Sequence[str]) -> bool:
        is_code = all(len(cell) >= _CODE_DIGITS_MIN and cell.isdecimal() for cell in filled)
        return is_code and 0 < len(filled) <= max(1, len(self._rows) // 20)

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

    def _parse(self, position: int) -> Floats:
        """Return the numbers of a column in kWh, as far as its header and the step tell."""
        grid = self._grid
        (numbers,) = parse_columns(
            grid.file, [self._cells[position]], grid.separator, Diagnostics()
        )
        unit = self.labels[position].unit if position in self.labels else ""
        factor = {"W": 1e-3, "M": 1e3}.get(unit[:1], 1.0)
        if unit.endswith("W"):
            factor *= usual_step(self._times.clock[self._rows]) / 60
        return numbers.values * factor

    def _profile(self, position: int, rows: Integers, header: str, label: Label) -> Profile:
        return Profile(header, label, self._hours[rows], lambda: self._numbers(position)[rows])

    def _attach_plants(self) -> None:
        """Give columns such as ``anna pv`` and ``anna battery charge`` to the meter ``anna``."""
        directed = {
            label.name for label in self.labels.values() if label.role not in ("", "ignore")
        }
        for position, label in self.labels.items():
            if directed and not label.role and fold_name(label.name) not in self._known:
                owner = re.sub(r"[\W_]*(pv|solar)$", "", label.name, flags=re.IGNORECASE)
                owner = "" if labels.is_plant(label.text) else owner
                if owner != label.name and owner in directed:
                    self.labels[position] = replace(label, name=owner, role="generation")
                owner, side = labels.split_battery(label.name)
                if side and owner and owner in directed:
                    self.labels[position] = replace(label, name=owner, role=side)

    def _surroundings(self) -> Surroundings:
        grid = self._grid
        constants = [texts[0] for texts in self._texts.values() if len(texts) == 1]
        has_point = bool(self.title.identifier) or any(map(METERING_POINT.fullmatch, constants))
        has_point |= any(label.identifier for label in self.labels.values())
        return Surroundings(
            settings=self._settings,
            known=self._known,
            stem=labels.name_of_file(grid.file),
            is_in_folder=self._context.is_folder,
            has_identifier=has_point or self._has_code or bool(grid.layout.signature),
            has_export_columns=bool(constants) or len(self._times.positions) > 2,
            is_long=self._repeats,
        )

    def _interpret(self) -> None:
        """Decide whether the headers name meters or quantities, and give each column its role."""
        header = self._grid.header
        hours = self._hours[self._rows]
        positions = {
            Profile(header[position], label, hours, partial(self._dated, position)): position
            for position, label in self.labels.items()
        }
        columns = list(positions)
        self.is_table = is_table_of_members(columns, self._around)
        if self.is_table:
            chosen = self._ask_about_members(columns, positions)
        else:
            names = {c.label.name for c in columns if not c.label.identifier} - {""}
            first = min(names, default="")
            if all(name.startswith(first) for name in names) and not labels.names_quantity(first):
                self.header_name = first
            chosen = self._ask_about_home(self._without_strays(columns), positions)
            point = max((label.identifier for label in chosen.values()), default="")
            chosen = {c: replace(own, name=point, identifier=point) for c, own in chosen.items()}
        self._unread += [
            position
            for column, position in positions.items()
            if column not in chosen
            if self.is_table or (position not in self._texts and any(self._cells[position]))
        ]
        self.labels = {positions[column]: label for column, label in chosen.items()}

    def _dated(self, position: int) -> Floats:
        return self._numbers(position)[self._rows]

    def _without_strays(self, columns: Sequence[Profile]) -> list[Profile]:
        """Leave out an export's columns that are empty, constant, or without a unit like others."""
        stated = [c for c in columns if c.label.role != "ignore" and not c.label.name]
        has_units = any(c.label.unit for c in columns if c.label.role != "ignore")
        has_units |= bool(stated) and self._has_unit_column()

        def is_stray(column: Profile) -> bool:
            label = column.label
            if label.is_declared or label.identifier or (label.role and not label.name):
                return False
            if label.is_register and label.name and any(c.label.role for c in stated):
                return True
            if not label.role and np.isnan(column.read()).all():
                return True
            if label.unit or label.role:
                return False
            return label.is_constant or bool(has_units and label.name and not column.follows_sun)

        kept = [column for column in columns if not is_stray(column)]
        if any(column.label.role != "ignore" for column in kept):
            return kept
        return [*kept, *[column for column in columns if column.label.role != "ignore"][-1:]]

    def _ask_about_home(
        self, series: Sequence[Profile], positions: dict[Profile, int]
    ) -> dict[Profile, Label]:
        """Return the roles of one meter's series, or raise the question about them."""
        home = Home(
            series, is_own_file=self._around.is_own_file, only_load=self._context.options.only_load
        )
        if self._settings.direction and len(home.labels) == 1:
            home.doubtful.clear()
        roles = (
            home.guess() if home.doubtful else {c: r.declaration for c, r in home.labels.items()}
        )
        self._survey({c: roles.get(c, "ignore") for c in series}, positions, is_table=False)
        if not home.doubtful:
            for column, label in home.labels.items():
                if label.role in DIRECTIONS and column.label.name and not column.label.role:
                    problem = f"is read as the {label.role}, because of its values"
                    advice = advise(self._grid.file, f'columns = {{ "{column.header}" = "..." }}')
                    where = f"{self._grid.file} column {column.header}"
                    self._context.diagnostics.add_warning(where, problem, f"otherwise {advice}")
            return home.labels
        grid, column = self._grid, home.doubtful[-1]
        proposal = {own.header: role for own, role in roles.items()}
        problem = f"has no known direction, and {format_names(proposal)} may belong to one meter"
        if len(proposal) == 1:
            problem = "has a word for feed-in, but its values are like those of a consumer"
        entries = ", ".join(f'"{header}" = "{role}"' for header, role in proposal.items())
        advice = (
            f"{advise(grid.file, f'columns = {{ {entries} }}')}, with the right directions; if "
            "they are members of their own, write table = true there"
        )
        where = (
            f"{grid.file} {'column' if column.header in grid.header else 'rows'} {column.header}"
        )
        raise InputError([UnclearFlow(where, problem, advice, grid.file, {"columns": proposal})])

    def _ask_about_members(
        self, series: Sequence[Profile], positions: dict[Profile, int]
    ) -> dict[Profile, Label]:
        """Return the meter and role of each series of a table, or raise the questions."""
        members, grid = Members(series, self._known), self._grid
        roles = {column: label.declaration for column, label in members.labels.items()}
        self._survey(roles | members.doubtful, positions, is_table=True)
        findings = []
        for column, role in members.doubtful.items():
            other = "export" if column in members.labels and column.label.role else "ignore"
            problem = {
                "export": "has a word for feed-in, but its values are like those of a consumer",
                "ignore": "may be a member, or hold something other than energy",
            }[other]
            setting = advise(grid.file, f'columns = {{ "{column.header}" = "net" }}')
            advice = (
                f"if it is a member's name, list it in the table of members, or {setting}; "
                f'otherwise write "{other}" there'
            )
            where = f"{grid.file} {'column' if column.header in grid.header else 'rows'}"
            proposal = {"columns": {column.header: role}}
            findings.append(
                Unclear(f"{where} {column.header}", problem, advice, grid.file, proposal)
            )
        if findings:
            raise InputError(findings)
        return members.labels

    def _survey(
        self, roles: dict[Profile, str], positions: dict[Profile, int], *, is_table: bool
    ) -> None:
        """Keep what a question about this file shows: cells from the night, noon and evening."""
        rows = [int(self._rows[np.argmax(self._hours[self._rows] == h)]) for h in (3, 12, 19)]
        samples = {
            column.header: [self._cells[positions[column]][row] for row in rows]
            if column in positions
            else [f"{column.read()[np.argmax(column.hours == h)]:g}" for h in (3, 12, 19)]
            for column in roles
        }
        self._context.headers[self._grid.file] = Survey(
            self._grid.header, is_table, samples, {c.header: role for c, role in roles.items()}
        )

    def _apply_options(self) -> None:
        """Apply the setting for the direction, and the caller's choice of names."""
        header, own, direction = self._grid.header, self.labels, self._settings.direction
        for position, label in own.items():
            if direction and label.role not in ("import", "export") and not label.is_declared:
                own[position] = replace(label, role=direction)
        wanted = {p: label for p, label in own.items() if fold_name(label.name) in self._known}
        if self._context.options.only_names and wanted:
            self.labels = wanted
        elif self.is_table and not self._repeats:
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
            if any(map(labels.unit_of_cell, texts[:9]))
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
        others = [p for p in texts if texts[p] and not _QUALITY.search(split_words(header[p]))]
        keys = [p for p in texts if texts[p] and _IDENTIFIER.search(split_words(header[p]))]
        registers = [
            position
            for position in others
            if len(texts[position]) <= 50 and not self._names_meters(position)
            if self._repeats or not self.is_table
            if any(
                labels.role_of(cell) or cell in self._settings.columns for cell in texts[position]
            )
        ]
        register = max(registers, key=lambda p: len({*map(labels.role_of, texts[p])}), default=None)
        constant = [p for p in keys if p != register and len(texts[p]) == 1]
        varying = [
            position
            for position in keys
            if position not in constant and position != register
            if not (constant and _SERIAL_NUMBER.fullmatch(split_words(header[position])))
        ]
        if self.is_table and not self._repeats and len(self.labels) > 1:
            varying = []  # The headers name the meters, and the cells are notes.
        if not varying and self._times.repeats(rows):
            varying = [p for p in others if p != register and 1 < len(texts[p]) < len(rows)]
            if register is not None:
                varying = [p for p in varying if self._holds_codes(texts[p])]
            elif varying and self._names_quantities(texts[varying[0]]):
                register, varying = varying[0], []
            del varying[1:]
        points = [texts[p][0] for p in constant if METERING_POINT.fullmatch(texts[p][0])]
        people = [texts[p][0] for p in constant if _PERSON.search(split_words(header[p]))]
        key = max(varying, key=lambda position: len(texts[position]), default=None)
        by_cell = self._split(rows, key)
        if key is None:
            groups = [RowGroup(rows, "".join(people[:1]), "".join(points[:1]))]
        elif "" in by_cell:
            where = self._grid.location(key, self._grid.rows[by_cell[""][0]][0])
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
        words, cells = split_words(self._grid.header[position]), self._texts[position]
        if _PERSON.search(words) or any(fold_name(cell) in self._known for cell in cells):
            return True
        is_key = len(cells) > 1 and bool(self._settings.table or _IDENTIFIER.search(words))
        return is_key and any(labels.parse_label(cell, self._grid.layout).name for cell in cells)

    def _names_quantities(self, cells: Sequence[str]) -> bool:
        """Return whether the cells that tell the rows of one time apart belong to one meter."""
        around = self._around
        if self._settings.table is not None:
            return not self._settings.table
        if any(cell.isdecimal() or fold_name(cell) in self._known for cell in cells):
            return False
        return around.is_own_file and len(cells) <= _QUANTITIES_MAX

    def _named_groups(self, by_cell: dict[str, Integers]) -> list[RowGroup]:
        """Interpret cells that name meters, such as ``ben`` and ``anna export``."""
        series = []
        for cell, rows in by_cell.items():
            label = Label(cell, cell)
            if fold_name(cell) not in self._known and labels.role_of(cell):
                parsed = labels.parse_label(cell, self._grid.layout)
                label = label if parsed.role == "ignore" else parsed
            if not self._is_ignored(cell):
                label = self._declared(cell, label)
                series.append(self._profile(min(self.labels), rows, cell, label))
        is_plain = not any(column.label.role for column in series)
        if is_plain and len(self.labels) > 1:  # Any question is one about the columns.
            return [RowGroup(by_cell[column.header], column.header) for column in series]
        return [
            RowGroup(by_cell[c.header], own.name, "", own.role, own.part, own.sign, c.header)
            for c, own in self._ask_about_members(series, {}).items()
        ]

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
        roles = self._roles_of_cells(by_cell, group.rows)
        groups = []
        for role, sign in dict.fromkeys(roles.values()):
            parts = {cell: rows for cell, rows in by_cell.items() if roles[cell] == (role, sign)}
            rows = np.sort(np.concatenate(list(parts.values())))
            group = replace(group, sign=sign, cell=next(iter(parts)))
            is_drawn = any(other in ("import", "consumption") for other, _ in roles.values())
            if role == "ignore" or (not role and is_drawn):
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

    def _roles_of_cells(
        self, by_cell: dict[str, Integers], rows: Integers
    ) -> dict[str, tuple[str, int]]:
        """Return the role and sign of the rows of each cell, which count as a column each."""
        roles = {cell: labels.role_of(cell) for cell in by_cell}
        is_distinct = len({*roles.values()}) == len(roles) or "export" in roles.values()
        is_clear = all(roles.values()) and (is_distinct or not self._times.repeats(rows))
        is_declared = any(
            cell in self._settings.columns or self._is_ignored(cell) for cell in roles
        )
        if (is_clear or self._grid.layout.shape == "NEM12") and not is_declared:
            return {cell: (role, 1) for cell, role in roles.items()}
        clock, values = np.unique(self._times.clock[rows]), self._numbers(min(self.labels))
        hours, series = (clock % DAY // 60).astype(np.int64), []
        for cell, own in by_cell.items():
            aligned = np.full(len(clock), np.nan)
            aligned[np.searchsorted(clock, self._times.clock[own])] = values[own]
            label = self._declared(cell, labels.parse_label(cell, self._grid.layout))
            if not self._is_ignored(cell):
                series.append(Profile(cell, label, hours, aligned.copy))
        chosen = {
            c.header: (own.role, own.sign) for c, own in self._ask_about_home(series, {}).items()
        }
        return {cell: chosen.get(cell, ("ignore", 1)) for cell in by_cell}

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
