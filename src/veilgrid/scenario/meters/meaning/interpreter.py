"""Give the series of one table their roles, or raise the questions about them."""

import glob
from collections.abc import Sequence
from dataclasses import replace
from typing import NoReturn

import numpy as np

from veilgrid.errors import InputError
from veilgrid.grid.network import Integers
from veilgrid.scenario.meters.context import Context, Survey
from veilgrid.scenario.meters.meaning.home import Home
from veilgrid.scenario.meters.meaning.members import Members
from veilgrid.scenario.meters.meaning.values import Profile
from veilgrid.scenario.meters.model import DIRECTIONS, UnclearFlow
from veilgrid.scenario.meters.settings import FileSettings, advise
from veilgrid.scenario.series.labels import Label, has_known_word, with_any_date
from veilgrid.scenario.series.settings import Unclear
from veilgrid.scenario.series.shapes import Grid
from veilgrid.tables.diagnostics import format_names


def sample_rows(hours: Integers) -> list[int]:
    """Return a row of the night, of noon and of the evening, which a question shows."""
    return [int(np.argmax(hours == hour)) for hour in (3, 12, 19)]


class Interpreter:
    """The settings of a table, applied to its columns or, in long form, to its groups of rows."""

    def __init__(self, grid: Grid, settings: FileSettings, context: Context) -> None:
        self._grid = grid
        self._settings = settings
        self._context = context

    def is_ignored(self, name: str) -> bool:
        """Return whether the settings leave out a header or a cell."""
        return name in self._settings.ignore or self._settings.columns.get(name) == "ignore"

    def declared(self, key: str, label: Label) -> Label:
        """Apply the setting ``columns`` to the label of a header or a cell."""
        if (role := self._settings.columns.get(key)) is None:
            return label
        name = label.text if label.role == "ignore" else label.name
        sign = -1 if role == "net export" else 1
        role = role.removesuffix(" export")
        return replace(label, name=name, role=role, sign=sign, part=key, is_declared=True)

    def home(
        self, series: Sequence[Profile], offered: Sequence[Profile], *, is_own_file: bool
    ) -> dict[Profile, Label]:
        """Return the roles of one meter's series, or raise the question about all ``offered``."""
        home = Home(series, is_own_file=is_own_file, only_load=self._context.options.only_load)
        if self._settings.direction and len(home.labels) == 1:
            home.doubtful.clear()
        if home.doubtful:
            self._ask_for_roles(offered, home.guess(), home.doubtful[-1])
        roles = {column: label.declaration for column, label in home.labels.items()}
        self._survey({c: roles.get(c, "ignore") for c in offered}, is_table=False)
        for column, label in home.labels.items():
            if label.role in DIRECTIONS and column.label.name and not column.label.role:
                problem = f"is read as the {label.role}, because of its values"
                advice = advise(self._grid.file, f'columns = {{ "{column.header}" = "..." }}')
                where = f"{self._grid.file} column {column.header}"
                self._context.diagnostics.add_warning(where, problem, f"otherwise {advice}")
        return home.labels

    def ask_for_kind(self, series: Sequence[Profile]) -> NoReturn:
        """Raise the question whether the series belong to one member or to several."""
        self._survey(dict.fromkeys(series, ""), is_table=True)
        file, names = self._grid.file, format_names(column.header for column in series)
        problem = f"may be one member's export, or have a member in each of the columns {names}"
        advice = (
            f"if they are members, list them in the table of members, or "
            f"{advise(file, 'table = true')}; otherwise write table = false there"
        )
        is_table = not any(has_known_word(column.label.text) for column in series)
        raise InputError([Unclear(file, problem, advice, file, {"table": is_table})])

    def ask_for_columns(self, series: Sequence[Profile], problem: str, remedy: str) -> NoReturn:
        """Raise the question about a file whose headers cannot be relied on."""
        roles = dict.fromkeys(series, "ignore")
        for column in sorted(series, key=lambda own: own.label.role not in DIRECTIONS):
            role = "export" if column.label.role == "export" or column.follows_sun else "import"
            if role not in roles.values() and not column.is_idle:
                roles[column] = role
        self._survey(roles, is_table=False)
        file, columns = self._grid.file, {column.header: role for column, role in roles.items()}
        error = self._settings.unclear(
            file, f"{file} row {self._grid.header_line}", problem, remedy, columns=columns
        )
        scope = {"file": with_any_date(glob.escape(file))}
        raise InputError([replace(error, proposal={**error.proposal, **scope})])

    def _ask_for_roles(
        self, series: Sequence[Profile], roles: dict[Profile, str], column: Profile
    ) -> NoReturn:
        """Raise the question about one meter's series, of which ``column`` is in doubt."""
        self._survey({c: roles.get(c, "ignore") for c in series}, is_table=False)
        grid = self._grid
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

    def members(self, series: Sequence[Profile]) -> dict[Profile, Label]:
        """Return the meter and role of each series of a table, or raise the questions."""
        members, grid = Members(series, self._context.known_names), self._grid
        roles = {column: label.declaration for column, label in members.labels.items()}
        self._survey(roles | members.doubtful, is_table=True)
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

    def _survey(self, roles: dict[Profile, str], *, is_table: bool) -> None:
        """Keep what a question about this file shows."""
        samples = {
            column.header: list(column.samples)
            or [f"{value:g}" for value in column.read()[sample_rows(column.hours)]]
            for column in roles
        }
        self._context.headers[self._grid.file] = Survey(
            self._grid.header, is_table, samples, {c.header: role for c, role in roles.items()}
        )
