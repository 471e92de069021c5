"""Separate the names of members from the keywords in their headers.

``anna export`` is anna's feed-in, and ``Huber Export GmbH`` is a firm. A keyword beside other words
counts only if the values or another header support it; otherwise the user is asked.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace

import numpy as np

from veilgrid.scenario.meters.meaning.values import Profile
from veilgrid.scenario.series import labels
from veilgrid.scenario.series.labels import Label
from veilgrid.tables.encoding import fold_name


class Members:
    """The meters of a table whose headers, or whose cells in long form, are names.

    Attributes
    ----------
    labels
        The series that are read, each with its meter and role.
    doubtful
        The series that the user has to explain, each with the most likely role.
    """

    def __init__(self, columns: Sequence[Profile], known: Collection[str]) -> None:
        self._columns, self._known = columns, known
        self._by_name: dict[str, list[Profile]] = {}
        for column in columns:
            self._by_name.setdefault(column.label.name, []).append(column)
        self._has_list = any(fold_name(name) in known for name in self._by_name if name)
        self.labels: dict[Profile, Label] = {}
        self.doubtful: dict[Profile, str] = {}
        for column in columns:
            if label := self._interpret(column):
                self.labels[column] = label

    def _interpret(self, column: Profile) -> Label | None:
        label = column.label
        whole = replace(label, name=label.text or column.header, role="", part="")
        has_siblings = bool(label.name) and len(self._by_name[label.name]) > 1
        if label.is_declared:
            is_keyword = labels.role_of(label.text) == label.role or has_siblings
            is_keyword |= bool(label.identifier) or labels.is_marked(label.text)
            return label if label.name and is_keyword else replace(label, name=whole.name)
        if fold_name(whole.name) in self._known:
            is_plant = labels.role_of(label.text) in ("export", "generation")
            is_plant = is_plant and not column.is_negative and column.follows_sun
            return replace(label, role="export") if is_plant else label
        if label.role == "ignore":
            self._check_other_quantity(column)
            return None
        if not label.name or (label.name.isdigit() and label.role and not has_siblings):
            if label.role == "export" and not column.may_feed_in:
                self.doubtful[column] = "net"
            return replace(label, name=whole.name)
        if not label.role:
            if label.is_constant and not label.unit and self._is_code(column):
                self.doubtful[column] = "ignore"
            return label
        if label.role in ("charge", "discharge"):
            return label
        if label.identifier or fold_name(label.name) in self._known or labels.is_marked(label.text):
            return label
        return self._weigh_keyword(column, whole, has_siblings=has_siblings)

    def _weigh_keyword(self, column: Profile, whole: Label, *, has_siblings: bool) -> Label:
        """Decide whether a capitalised word for a direction is one, or a part of the name."""
        label = column.label
        is_inside = labels.has_role_inside(label.text)
        if label.role in ("import", "consumption"):
            return whole if is_inside and not has_siblings else label
        if is_inside and not has_siblings and (column.is_negative or column.is_signed):
            return whole
        siblings = [other for other in self._by_name[label.name] if other is not column]
        is_paired = has_siblings and not is_inside
        if not (column.may_feed_in or is_paired or any(s.gives_way_to(column) for s in siblings)):
            self.doubtful[column] = "net"
        return label

    def _check_other_quantity(self, column: Profile) -> None:
        """Ask before a column is left out that may be a member, such as ``Sarah Price``."""
        if self._has_list or column.label.has_other_unit or column.label.is_constant:
            return
        if column.label.is_pure:
            sizes = [np.abs(c.kwh).mean() for c in self._columns if c.label.role != "ignore"]
            is_similar = bool(sizes) and min(sizes) / 3 < np.abs(column.kwh).mean() < 3 * max(sizes)
            if not (is_similar and len(np.unique(column.kwh)) > 12 and (column.kwh % 1).any()):
                return
        self.doubtful[column] = "ignore" if column.label.is_pure else "net"

    def _is_code(self, column: Profile) -> bool:
        """Return whether a constant is a whole number among measurements that have fractions."""
        value = float(np.nan_to_num(column.read()).max())
        others = (other for other in self._columns if not other.label.is_constant)
        return value > 0 and value.is_integer() and any((c.kwh % 1).any() for c in others)
