"""Sort the columns of a table into readings, texts, and those that are not read."""

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import pairwise
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats
from veilgrid.scenario.meters.context import Context
from veilgrid.scenario.meters.meaning.interpreter import Interpreter, sample_rows
from veilgrid.scenario.meters.meaning.kind import Surroundings, is_table_of_members
from veilgrid.scenario.meters.meaning.rows import RowGroup, RowGroups, holds_codes
from veilgrid.scenario.meters.meaning.values import Profile
from veilgrid.scenario.meters.settings import FileSettings, advise
from veilgrid.scenario.series import labels
from veilgrid.scenario.series.agreement import reconcile_times
from veilgrid.scenario.series.axis import RowTimes, find_time_columns
from veilgrid.scenario.series.labels import METERING_POINT, Label
from veilgrid.scenario.series.shapes import Grid
from veilgrid.scenario.series.time_columns import TimeColumns, is_time, split_words
from veilgrid.scenario.series.times import DAY, usual_step
from veilgrid.tables.diagnostics import Diagnostics, suggest_name
from veilgrid.tables.encoding import fold_name
from veilgrid.tables.numbers import NO_READING, parse_columns
from veilgrid.tables.reader import TOTALS_LABEL, parse_quantity

_ESTIMATED: Final = re.compile(
    r"\bL[23]\b|^E(ST)?$|ersatz|gesch(at|ätzt)|estim|fraglich|interpol|rechnerisch|substitut", re.I
)
_INVALID: Final = re.compile(
    r"fehlt|fehlend|ungültig|nicht gültig|kein wert|invalid|not valid|missing|no data|ontbre|"
    r"ongeldig|manquant|error|fehler|gestört",
    re.IGNORECASE,
)
_NUMBER: Final = re.compile(r"[-+]?[.,]?\d")
_FRACTION: Final = re.compile(r"-?\d*[.,]\d+")
_DIRECTION_TITLE: Final = re.compile(r"richtung|direction|grandeur metier|kennzahl|^daten 1\b")


class Columns:
    """The columns of a table by their purpose.

    Attributes
    ----------
    times
        The times of the rows.
    labels
        The meaning of each column of readings, by position.
    is_table
        True if headers name the meters, as in a table that a person has prepared.
    title
        What the rows above the header say about all columns.
    header_name
        In an export, the words that all its headers have besides known ones. They may be a name.
    """

    def __init__(self, grid: Grid, settings: FileSettings, context: Context) -> None:
        self._grid, self._cells, self._context = grid, grid.columns, context
        self._settings = settings
        found = _find_time_columns(grid, settings, context)
        self.times = times = _read_times(grid, found, settings, context)
        self._known = context.known_names
        self._rows = np.flatnonzero(times.is_dated)
        self._repeats = times.repeats(self._rows)
        self._hours = (np.nan_to_num(times.clock) % DAY // 60).astype(np.int64)
        self._numbers = cache(self._parse)
        self._texts: dict[int, list[str]] = {}
        self._accounted = {p for p in times.positions if is_time(self._cells[p][self._rows[0]])}
        self._accounted |= {*found.positions.values()}
        self._has_code = False
        self.labels: dict[int, Label] = {}
        self.title = _read_titles(grid)
        self.header_name = ""
        self.is_table = False
        self._interpreter = Interpreter(grid, settings, context)
        self._check_settings()
        for position, header in enumerate(grid.header):
            if self._interpreter.is_ignored(header):
                self._accounted.add(position)
            elif position not in times.positions:
                self._classify(position)
        numeric = self._profiles()
        if numeric and not settings.columns and (grid.sheet or not grid.has_header):
            problem = "has readings in several sheets" if grid.sheet else "is not a header"
            remedy = "" if grid.sheet else "add a first row such as time,import [kWh]"
            self._interpreter.ask_for_columns(list(numeric), problem, remedy)
        self._attach_plants()
        self._around = self._surroundings()
        if not grid.labels:
            self._interpret()
        self._check_title()
        self._apply_options()
        if not self.labels:
            problem = "has no column of electric energy or power"
            if numeric:
                self._interpreter.ask_for_columns(list(numeric), problem, "")
            advice = advise(grid.file, 'columns = { "HEADER" = "import" }')
            raise InputError([Finding(f"{grid.file} row {grid.header_line}", problem, advice)])

    def unread(self) -> list[str]:
        """Return the headers of all columns that are neither read nor accounted for otherwise."""

        def is_reported(position: int, header: str) -> bool:
            texts = self._texts.get(position)
            if texts is None or not header:
                return any(map(_NUMBER.match, self._cells[position])) or bool(
                    self.is_table and header
                )
            if labels.QUALITY.search(split_words(header)) or any(map(labels.meter_unit, texts[:9])):
                return False
            is_note = self.is_table and not self._repeats
            return bool(texts) and (is_note or any(map(_FRACTION.fullmatch, texts)))

        return [
            header or f"column {position + 1}"
            for position, header in enumerate(self._grid.header)
            if position not in self.labels and position not in self._accounted
            if is_reported(position, header)
        ]

    def _check_settings(self) -> None:
        """Reject a setting for this very file that names neither a header nor a cell."""
        grid, settings = self._grid, self._settings
        for name in [*settings.ignore, *settings.columns] if settings.file == grid.file else ():
            if name not in grid.header and not any(name in cells for cells in self._cells):
                advice = suggest_name(name, grid.header)
                raise InputError([Finding(grid.file, f"has no column {name}", advice)])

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
            self._accounted.add(position)
        elif not header:
            if filled and is_numeric and any(grid.header[position:]):
                where = f"{grid.file} row {grid.header_line}"
                name = f"column {position + 1}"
                error = self._settings.unclear(
                    grid.file, where, f"{name} has no name", "name it", columns={name: "ignore"}
                )
                raise InputError([error])
        elif label.role == "ignore":
            if labels.QUALITY.search(words) or not is_numeric:
                self._texts[position] = filled
            if is_numeric and (sample or label.unit):
                self.labels[position] = label
        elif TOTALS_LABEL.fullmatch(label.text) and not is_stated and len(grid.header) > 2:
            problem = "is not read because it holds totals"
            self._context.diagnostics.add_warning(grid.location(position), problem)
            self._accounted.add(position)
        elif (is_stated or label.unit) and (is_numeric or not self._repeats):
            self.labels[position] = label
        elif not (label.role or label.is_register) and holds_codes(filled, len(self._rows)):
            self._texts[position] = filled
            self._has_code |= len(filled) == 1
        elif self._is_key(words, cells, filled) or not (
            is_numeric or (numbers > 1 and not self._repeats)
        ):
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
        return self._interpreter.declared(header, replace(label, unit=unit or label.unit))

    def _restates_time(self, position: int, filled: Sequence[str]) -> bool:
        """Return whether a column numbers the rows, or holds a part of their dates."""
        if position == 0 and _counts_rows(self._cells[0]):
            return True
        if not 0 < len(filled) <= 60 or not all(map(str.isdecimal, filled)):
            return False
        minutes = self.times.clock[self._rows].astype("datetime64[m]")
        years, months, days = (minutes.astype(f"datetime64[{unit}]") for unit in "YMD")
        parts = [years.astype(int) + 1970]
        if len(filled) > 1 and len(self._rows) > 48:
            parts += [months.astype(int) % 12 + 1, (days - months).astype(int) + 1]
        values = self._numbers(position)[self._rows]
        return any(np.mean(values == part) > 0.95 for part in parts)

    def _is_key(self, words: str, cells: Sequence[str], filled: Sequence[str]) -> bool:
        """Return whether a column of digits holds the numbers of meters, customers or channels."""
        if labels.UNIT_COLUMN.fullmatch(words):
            return True
        if self._repeats and all(map(str.isdecimal, filled)):
            clock = self.times.clock[self._rows].tolist()
            count = len({*zip(clock, cells, strict=True)})
            if 0.9 * max(len(cells), len(filled) * len({*clock})) < count > 20:
                return True  # It tells the rows of each time apart.
        return (
            bool(filled and labels.IDENTIFIER.search(words))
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
            factor *= usual_step(self.times.clock[self._rows]) / 60
        return numbers.values * factor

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
            has_export_columns=bool(constants) or len(self.times.positions) > 2,
            is_long=self._repeats,
        )

    def _profiles(self) -> dict[Profile, int]:
        """Return the columns of numbers, each with its position."""
        hours = self._hours[self._rows]
        shown = self._rows[sample_rows(hours)].tolist()
        return {
            Profile(
                self._grid.header[position],
                label,
                hours,
                partial(self._dated, position),
                tuple(self._cells[position][row] for row in shown),
            ): position
            for position, label in self.labels.items()
        }

    def _interpret(self) -> None:
        """Decide whether the headers name meters or quantities, and give each column its role."""
        positions = self._profiles()
        columns = list(positions)
        is_table = is_table_of_members(columns, self._around)
        if is_table is None:
            self._interpreter.ask_for_kind(columns)
        self.is_table = is_table
        if self.is_table:
            chosen = self._interpreter.members(columns)
        else:
            names = {c.label.name for c in columns if not c.label.identifier} - {""}
            first = min(names, default="")
            if all(name.startswith(first) for name in names) and not labels.names_quantity(first):
                self.header_name = first
            chosen = self._interpreter.home(
                self._without_strays(columns), columns, is_own_file=self._around.is_own_file
            )
            point = max((label.identifier for label in chosen.values()), default="")
            chosen = {c: replace(own, name=point, identifier=point) for c, own in chosen.items()}
        self.labels = {positions[column]: label for column, label in chosen.items()}

    def _check_title(self) -> None:
        """In a title, ``export`` also means a download, so the values have to support it."""
        if self.title.role != "export" or self.title.text:
            return
        hours = self._hours[self._rows]
        columns = (
            Profile("", own, hours, partial(self._dated, p)) for p, own in self.labels.items()
        )
        if not all(column.may_feed_in for column in columns):
            self.title = _read_titles(self._grid, skipped=r"(?i)export(ed|s)?")

    def _dated(self, position: int) -> Floats:
        return self._numbers(position)[self._rows]

    def _without_strays(self, columns: Sequence[Profile]) -> list[Profile]:
        """Leave out an export's columns that are empty, constant, or without a unit like others."""
        is_same_day = np.diff(self.times.clock[self._rows] // DAY) == 0
        daily = [  # These repeat a figure of the day, such as its total, in every row.
            column
            for column in columns
            if not (column.label.role or column.label.is_constant)
            if not np.nan_to_num(np.diff(column.read()))[is_same_day].any()
        ]
        if any(column.label.role != "ignore" and column not in daily for column in columns):
            columns = [column for column in columns if column not in daily]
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

    def _apply_options(self) -> None:
        """Apply the setting for the direction, and the caller's choice of names."""
        own, direction = self.labels, self._settings.direction
        for position, label in own.items():
            if direction and label.role not in ("import", "export") and not label.is_declared:
                own[position] = replace(label, role=direction)
        wanted = {p: label for p, label in own.items() if fold_name(label.name) in self._known}
        if self._context.options.only_names and wanted:
            self._accounted |= {*own, *self._texts}
            self.labels = wanted

    def _has_unit_column(self) -> bool:
        return self.units(0) is not None

    def units(self, position: int) -> Sequence[str] | None:
        """Return the cells of the column that holds the unit of a column's rows, if any.

        It is headed as a unit, or has a cell that can be nothing else.
        """
        candidates = [
            other
            for other, texts in self._texts.items()
            if any(labels.unit_of_cell(text) and labels.states_unit(text) for text in texts[:9])
            or (texts and labels.UNIT_COLUMN.fullmatch(split_words(self._grid.header[other])))
        ]
        following = [other for other in candidates if other > position]
        return self._cells[(following or candidates)[0]] if candidates else None

    def possible_unit(self) -> tuple[str, str] | None:
        """Return a symbol among the cells or titles that may be a unit or a code, and its place."""
        for position, texts in self._texts.items():
            if symbol := next(filter(None, map(labels.unit_of_cell, texts[:9])), ""):
                return symbol, f"the column {self._grid.header[position]}"
        for line, cells in self._grid.titles:
            symbol = labels.unit_within(text := " ".join(cells))
            if symbol and not labels.is_certain_unit(text):
                return symbol, f"row {line}"
        return None

    def marked(self, position: int) -> tuple[NDArray[np.bool_], ...]:
        """Return the rows whose status is estimated, no consumption, and invalid."""
        header, count = self._grid.header, len(self._grid.rows)
        flags = [
            other for other in self._texts if labels.QUALITY.search(split_words(header[other]))
        ]
        if len(self.labels) > 1 and (len(flags) > 1 or self._grid.labels):
            flags = [other for other in flags if other == position + 1]
        is_estimated, is_zero, is_invalid = np.zeros((3, count), bool)
        for other in flags:
            texts, is_substitute = self._texts[other], "ersatzwert" in header[other].casefold()
            estimated = {text for text in texts if is_substitute or _ESTIMATED.search(text)}
            zero = set(filter(labels.NO_CONSUMPTION.fullmatch, texts))
            invalid = set(filter(_INVALID.search, texts)) - estimated
            for mask, chosen in ((is_estimated, estimated), (is_zero, zero), (is_invalid, invalid)):
                if chosen:
                    mask |= np.fromiter(map(chosen.__contains__, self._cells[other]), bool, count)
        return is_estimated, is_zero, is_invalid

    def groups(self) -> list[RowGroup]:
        """Split the rows by meter and direction."""
        return RowGroups(
            grid=self._grid,
            cells=self._cells,
            texts=self._texts,
            times=self.times,
            around=self._around,
            interpreter=self._interpreter,
            diagnostics=self._context.diagnostics,
            read=partial(self._numbers, min(self.labels)),
            has_named_columns=self.is_table,
            has_several_columns=len(self.labels) > 1,
        ).split()


def _find_time_columns(grid: Grid, settings: FileSettings, context: Context) -> TimeColumns:
    if not grid.rows:
        raise InputError([Finding(grid.file, "has no rows of readings")])
    reserved = {
        position
        for position, header in enumerate(grid.header)
        if position in grid.labels
        or header in settings.ignore
        or header in settings.columns
        or (header in context.options.names and not is_time(grid.columns[position][0]))
    }
    return find_time_columns(grid, settings, reserved)


def _read_times(
    grid: Grid, found: TimeColumns, settings: FileSettings, context: Context
) -> RowTimes:
    """Read the times, and reject daily or monthly sums before their columns are interpreted."""
    times = RowTimes(grid, found, settings, context)
    if errors := context.check_step(grid.file, "row", usual_step(times.clock[times.is_dated])):
        raise InputError(errors)
    reconcile_times(grid, found, times, settings, context)
    return times


def _counts_rows(cells: Sequence[str]) -> bool:
    """Return whether a column numbers the rows."""
    if len(cells) < 4 or cells[0] not in ("0", "1"):
        return False
    return all(cell == str(number) for number, cell in enumerate(cells, int(cells[0])))


def _read_titles(grid: Grid, skipped: str = "") -> Label:
    """Return the metering point, direction and unit above the header, without some words."""
    rows = [cells for _, cells in grid.titles]
    phrases = [" ".join(cells) for cells in rows if sum(map(bool, cells)) <= 2]
    for keys, values in pairwise(rows):
        if sum(map(bool, keys)) > 2:  # A row of keys has its values below it.
            phrases += [f"{key} {value}" for key, value in zip(keys, values, strict=False)]
    directions = [text for text in phrases if _DIRECTION_TITLE.search(split_words(text))]
    roles = {labels.role_of(re.sub(skipped, "", text)) for text in directions or phrases} - {""}
    stated = [t for t in phrases if labels.states_unit(t) and not re.search(r"\d\s*kW", t)]
    units = {labels.unit_within(text) for text in stated} - {""}
    point = METERING_POINT.search(" ".join(phrases))
    return Label(
        " ".join(directions),
        role=roles.pop() if len(roles) == 1 else "",
        unit=units.pop() if len(units) == 1 else "",
        identifier=point[0] if point else "",
    )
