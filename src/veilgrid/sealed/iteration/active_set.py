"""The active set of a network step, and its update when constraints are violated [sealed 3.2].

Everything here is public: for each interval, the status of the substation's price and of each
network constraint. A constraint is called a *row*, after its row in the constraint matrix.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import product
from typing import Final

import numpy as np

from veilgrid.coordination.deterministic_float import added, inverse, matmul
from veilgrid.coordination.public.public_parameters import Register
from veilgrid.grid.network import Floats

AT_LOW: Final = -1
FREE: Final = 0
AT_HIGH: Final = 1

LEAVERS_MAX: Final = 3
"""Number of rows that are tried for removal when a new one enters, the most similar first."""

ENERGY: Final = -1
"""Pseudo row number of the substation's price."""

TINY_REACH: Final = 1e-12
"""Squared row norm, relative to the largest inverse penalty, that is treated as zero."""

INDEPENDENT_MIN: Final = 1e-6
"""Minimum fraction of a row's squared norm (penalty metric) outside the span of the others."""

Move = tuple[str, int, int]
"""A violation: its kind, its interval, and its row or branch."""

Key = tuple[int, int, tuple[tuple[int, int], ...]]
"""An interval and its active set."""


@dataclass
class ActiveSet:
    """The public status of the price and of the working set's rows in each interval.

    Attributes
    ----------
    price
        :data:`AT_LOW` at the selling tariff, :data:`AT_HIGH` at the buying tariff, and :data:`FREE`
        between them.
    rows
        By row number: AT_LOW (no shadow price), FREE (binding) or AT_HIGH (cannot be met).
    """

    price: list[int]
    rows: list[dict[int, int]]

    @classmethod
    def start(cls, register: Register) -> "ActiveSet":
        """Begin with free prices and no rows."""
        fixed = [AT_HIGH if high <= low else FREE for low, high in _tariffs(register)]
        if not float(register.inverse_penalty_p.sum()) > 0.0:
            fixed = [AT_HIGH] * register.interval_count
        return cls(fixed, [{} for _ in fixed])

    def copy(self) -> "ActiveSet":
        """Return a copy to change."""
        return ActiveSet(list(self.price), [dict(rows) for rows in self.rows])

    def binding(self) -> list[tuple[int, int]]:
        """Return (row, interval) of each row that binds or is at its price ceiling."""
        return [
            (number, interval)
            for interval, rows in enumerate(self.rows)
            for number, status in rows.items()
            if status != AT_LOW
        ]

    def unmet(self) -> list[tuple[int, int]]:
        """Return (row, interval) of each row whose shadow price is at its ceiling."""
        return [
            (number, interval)
            for interval, rows in enumerate(self.rows)
            for number, status in rows.items()
            if status == AT_HIGH
        ]


def _tariffs(register: Register) -> Iterable[tuple[float, float]]:
    return zip(np.asarray(register.sell), np.asarray(register.buy), strict=True)


def changed(
    register: Register,
    active: ActiveSet,
    moves: list[Move],
    rows: list[Move],
    tried: set[Key],
    *,
    is_single: bool,
) -> ActiveSet:
    """Return the next active set, using the first untried option in each interval.

    ``rows`` are further violated rows. They let an interval make progress where the usual moves
    would cycle.
    """
    by_interval: dict[int, list[tuple[str, int]]] = {}
    for kind, interval, number in moves:
        by_interval.setdefault(interval, []).append((kind, number))
    out = active.copy()
    for interval, wrong in by_interval.items():
        tried.add(_key(active, interval))
        usual = sorted(wrong)
        more = [("row", number) for _, at, number in rows if at == interval]
        options = [] if is_single else [usual]
        options += [[one] for one in [*usual, *more]]
        for leaver, option in product(range(LEAVERS_MAX), options):
            step = active.copy()
            for kind, number in option:
                _apply(register, step, kind, interval, number, leaver)
            out.price[interval], out.rows[interval] = step.price[interval], step.rows[interval]
            if _key(out, interval) not in tried:
                break
    return out


def changes(before: ActiveSet, after: ActiveSet) -> set[int]:
    """Return the intervals in which two active sets differ."""
    times = range(len(after.price))
    other = (
        t for t in times if before.price[t] != after.price[t] or before.rows[t] != after.rows[t]
    )
    return {t for t in other if _key(before, t) != _key(after, t)}


def _key(active: ActiveSet, interval: int) -> Key:
    rows = active.rows[interval].items()
    status = tuple(sorted((number, status) for number, status in rows if status != AT_LOW))
    return interval, active.price[interval], status


def _apply(
    register: Register, out: ActiveSet, kind: str, interval: int, number: int, leaver: int
) -> None:
    rows = out.rows[interval]
    match kind:
        case "high":
            out.price[interval] = AT_HIGH
        case "low":
            out.price[interval] = AT_LOW
        case "free":
            is_movable = float(register.inverse_penalty_p.sum()) > 0.0
            out.price[interval] = FREE if is_movable else -out.price[interval]
            if is_movable:
                _make_room(register, out, interval, ENERGY, leaver)
        case "weak":
            rows[number] = AT_LOW
        case "strong":
            rows[number] = AT_HIGH
        case _:
            _bring_in(register, out, interval, number, leaver)


def _bring_in(register: Register, out: ActiveSet, interval: int, number: int, leaver: int) -> None:
    """Make a row binding."""
    own_row, rows = register.row(number), out.rows[interval]
    squares = [
        own_row[0] * own_row[0] * register.inverse_penalty_p,
        own_row[1] * own_row[1] * register.inverse_penalty_q,
    ]
    reach = float(added(np.concatenate(squares)))
    if reach <= TINY_REACH * float(
        max(register.inverse_penalty_p.max(), register.inverse_penalty_q.max())
    ):
        # No flexible bus moves it: it is kept as it is, or cannot be met.
        rows[number] = AT_LOW if rows.get(number) == AT_HIGH else AT_HIGH
        return
    rows[number] = FREE
    _make_room(register, out, interval, number, leaver)


def _make_room(register: Register, out: ActiveSet, interval: int, number: int, leaver: int) -> None:
    """Remove a similar row if the binding ones almost span the new row or the price.

    The most similar one is removed by default; ``leaver`` selects the next candidates in turn.
    """
    rows = out.rows[interval]

    def coefficients(one: int) -> Floats:
        if one == ENERGY:
            return np.repeat([1.0, 0.0], register.bus_count)
        return np.concatenate(register.row(one)[:2])

    inverse_penalty, mine = (
        np.concatenate([register.inverse_penalty_p, register.inverse_penalty_q]),
        coefficients(number),
    )
    while True:
        others = [other for other, status in rows.items() if status == FREE and other != number]
        if out.price[interval] == FREE and number != ENERGY:
            others.append(ENERGY)
        if not others:
            return
        present = np.array([coefficients(other) for other in others])
        like, own = (
            added(present * (inverse_penalty * mine)),
            float(added(mine * (inverse_penalty * mine))),
        )
        gram = matmul(present * inverse_penalty, present.T)
        spread = gram + TINY_REACH * float(np.diag(gram).max()) * np.eye(len(others))
        weights = added(inverse(spread) * like)
        if own - float(added(weights * like)) > INDEPENDENT_MIN * own:
            return
        order = np.argsort(-np.abs(weights), kind="stable")
        leaves = others[int(order[leaver % len(others)])]
        if leaves == ENERGY:
            # A row that limits import binds while there is import, hence at the buying tariff.
            out.price[interval] = AT_HIGH if float(added(mine * inverse_penalty)) > 0.0 else AT_LOW
        else:
            rows[leaves] = AT_LOW
