"""Tell one meter's export, whose headers name quantities, from a table of members."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import permutations

import numpy as np

from veilgrid.scenario.meters.meaning.values import (
    BALANCE_COLUMNS_MAX,
    Profile,
    find_balances,
    find_grid_pairs,
)
from veilgrid.scenario.meters.settings import FileSettings
from veilgrid.scenario.series import labels
from veilgrid.scenario.series.time_columns import split_words
from veilgrid.tables.encoding import fold_name


@dataclass(frozen=True, kw_only=True)
class Surroundings:
    """What is known of a table apart from its columns of numbers.

    Attributes
    ----------
    known
        The names that the user has listed, folded.
    stem
        The name that the file would give its meter, which may be empty.
    is_in_folder
        True if the file is one of a folder or of several.
    has_identifier
        True if it has a known layout, or states a metering point or another number throughout.
    has_export_columns
        True if it has columns that people do not add to a table, such as an end time or a status.
    is_long
        True if its times repeat, so that cells name the series.
    """

    settings: FileSettings
    known: Collection[str]
    stem: str
    is_in_folder: bool
    has_identifier: bool
    has_export_columns: bool
    is_long: bool

    @property
    def is_own_file(self) -> bool:
        """Whether the file is one member's unless its columns say otherwise."""
        return self.has_identifier or (self.is_in_folder and bool(self.stem))


def is_table_of_members(columns: Sequence[Profile], around: Surroundings) -> bool | None:
    """Return whether the headers name meters. The first rule that applies decides.

    If none does, a file on its own is a table of members. For a file that has a name of its own in
    a folder the result is ``None``, because it may as well be that member's export.
    """
    for rule in (_by_declaration, _by_layout, _by_values, _by_words):
        if (is_table := rule(columns, around)) is not None:
            return is_table
    energies = _energies(columns)
    is_open = around.is_own_file and len(_owners(energies)) > 1 and not _has_notation(energies)
    return None if is_open else True


def _by_declaration(columns: Sequence[Profile], around: Surroundings) -> bool | None:
    settings = around.settings
    if settings.table is not None:
        return settings.table
    if settings.name:
        return False
    if any(fold_name(column.label.name) in around.known for column in columns if column.label.name):
        return True
    if around.stem and fold_name(around.stem) in around.known:
        return False
    if settings.direction == "net" and len(_energies(columns)) > 1 and _owners(columns):
        return True
    return None


def _by_layout(columns: Sequence[Profile], around: Surroundings) -> bool | None:
    energies = _energies(columns)
    if len({column.label.identifier for column in energies} - {""}) > 1:
        return True
    if around.is_long or not _owners(energies):
        return False
    if any(not c.label.name and c.label.role in ("import", "consumption") for c in energies):
        return False
    if len(energies) == 1 and (around.has_identifier or around.has_export_columns):
        return False
    stem = {*split_words(around.stem).split()}
    names = {split_words(name) for name in _owners(energies)}
    if any({*name.split()} <= stem for name in names):  # The file is named after a column.
        return True
    if _has_marked_names(energies):
        return None
    has_bare_role = any(
        column.label.role and labels.is_nameless(column.label) and not column.label.is_declared
        for column in energies
    )
    is_small = len(energies) <= 2 or len(names) == 1
    is_export = is_small or has_bare_role or around.has_identifier
    return False if around.is_own_file and is_export else None


def _by_values(columns: Sequence[Profile], around: Surroundings) -> bool | None:
    """Recognise a home: all its columns belong to the grid connection or to its balance."""
    energies = _energies(columns)
    if not 2 <= len(energies) <= BALANCE_COLUMNS_MAX or _has_one_owner(energies):
        return None
    active = [column for column in energies if not column.is_idle]
    twins = [
        column
        for column, other in permutations(active, 2)
        if column.label.is_power and other.label.unit.endswith("h") and column.repeats(other)
    ]
    if twins and 2 * len(twins) == len(active):
        return False
    positive = [column for column in active if not column.is_negative]
    # A member's feed-in would be negative or marked, so this is a plant behind a meter.
    if around.is_own_file and any(
        c.follows_sun and not (c.label.role or c.is_signed) for c in positive
    ):
        return False
    balances = find_balances(active)
    for pair in find_grid_pairs(positive, positive, balances):
        is_explained = around.is_own_file or {*active} <= {*pair}.union(*balances)
        if is_explained and not all(c.label.role for c in pair):
            return False
    return None


def _by_words(columns: Sequence[Profile], around: Surroundings) -> bool | None:
    """Break the tie: an export has a word for a quantity in most of its headers."""
    energies = [column for column in _energies(columns) if not column.label.identifier]
    if _has_marked_names(energies) and not around.is_own_file:
        return True
    energies += [c for c in columns if c.label.role == "ignore" and labels.battery_role(c.header)]
    count = sum(
        not label.name or labels.names_quantity(label.text) or labels.is_plant(label.text)
        for label in (column.label for column in energies)
    )
    if count == len(energies) and (around.stem or count > 1):
        return False
    return False if around.is_own_file and 2 * count >= len(energies) else None


def _energies(columns: Sequence[Profile]) -> list[Profile]:
    """Return the columns that vary and are not said to be another quantity, or else all."""
    energies = [column for column in columns if column.label.role != "ignore"]
    varying = [column for column in energies if column.label.role or not column.label.is_constant]
    return varying or [c for c in energies if not np.isnan(c.read()).all()] or energies


def _owners(columns: Sequence[Profile]) -> set[str]:
    return {column.label.name for column in columns if not column.label.identifier} - {""}


def _has_marked_names(columns: Sequence[Profile]) -> bool:
    """Return whether each header has a direction and a name: ``anna import, mill export``."""
    is_marked = (not labels.is_nameless(c.label) and labels.role_of(c.label.text) for c in columns)
    return len(_owners(columns)) > 1 and all(is_marked)


def _has_notation(columns: Sequence[Profile]) -> bool:
    """Return whether headers are written as ``anna export``, and the rest have no known word."""
    plain = [c for c in columns if not (c.label.name and labels.is_marked(c.label.text))]
    has_words = any(labels.has_known_word(column.label.text) for column in plain)
    return _has_marked_names(columns) or (len(plain) < len(columns) and not has_words)


def _has_one_owner(columns: Sequence[Profile]) -> bool:
    """Return whether all headers begin with the name of one that also states a direction."""
    owners = {column.label.name for column in columns if column.label.role} - {""}
    return any(all(c.label.name.startswith(owner) for c in columns) for owner in owners)
