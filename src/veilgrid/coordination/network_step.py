"""The network step of exchange ADMM: project net demands onto the network's limits.

For each interval on its own: ``min cost(sum z) + sum penalty (w - z)^2 / 2`` subject to the
network's rows. Its dual is a small box-constrained problem: the substation's price lies between
the selling and the buying tariff, the shadow price of each row between zero and a ceiling. Rows
join only when they are exceeded, and on a fixed active set the step is linear [model 4].
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray
from scipy import sparse

from veilgrid.grid.lindistflow import Flows, Limits, flows
from veilgrid.grid.network import Floats
from veilgrid.kernels import Kernel

Mask = NDArray[np.bool_]
Matrix: TypeAlias = Floats | sparse.csr_array

SPARSE_FROM = 300
"""Buses from which rows are kept sparse: each is about one feeder of many."""

BUSES_PER_ROW = 100
"""A pass adds one exceeded row to an interval for so many buses, one at least."""

EXCESS_TOLERANCE = 1e-10
"""Per-unit; rows exceeded by less are kept."""

INNER_MAX = 2.0**-7
"""Per-unit; no larger distance is kept from limits, however little rows weigh."""


class NetworkTarget(NamedTuple):
    """Result of a network step.

    Attributes
    ----------
    target_p, target_q : (bus, interval), per-unit
        Net demands that the network can carry.
    price : (interval,), currency per per-unit and interval
        Of active power at the substation.
    price_p, price_q : (bus, interval)
        Nodal prices; at a flexible bus ``penalty (w - target)``.
    rent : (interval,), currency
        What binding rows collect: shadow price times bound.
    """

    target_p: Floats
    target_q: Floats
    price: Floats
    price_p: Floats
    price_q: Floats
    rent: Floats


@dataclass
class _Rows:
    """Rows found necessary in one interval, with their shadow prices from the last step.

    ``active``, ``reactive`` and their ``gram`` matrix begin with the balance of the substation.
    """

    numbers: list[int] = field(default_factory=list)
    active: Matrix = field(default_factory=lambda: np.zeros((0, 0)))
    reactive: Matrix = field(default_factory=lambda: np.zeros((0, 0)))
    gram: Floats = field(default_factory=lambda: np.zeros((0, 0)))
    scales: Floats = field(default_factory=lambda: np.zeros(0))
    bounds: Floats = field(default_factory=lambda: np.zeros(0))
    shadow_prices: Floats = field(default_factory=lambda: np.zeros(0))


class NetworkStep:
    """Project states of the sites onto what the network can carry, with penalties as the metric.

    Parameters
    ----------
    limits
        The network's rows.
    buy, sell : (interval,)
        Tariff, currency per per-unit and interval.
    inverse_penalty_p, inverse_penalty_q : (bus,), >= 0
        Inverse penalties: how far a unit of price moves a bus. 0 = the bus is rigid.
    shadow_price_max : > 0, currency per unit of a row scaled to largest coefficient one
        Ceiling of a row's shadow price; a row that reaches it cannot be met.

    Attributes
    ----------
    announced
        By step, how many rows were in play after each pass: what neighbours who do this step
        together tell each other.
    """

    def __init__(
        self,
        limits: Limits,
        buy: Floats,
        sell: Floats,
        inverse_penalty_p: Floats,
        inverse_penalty_q: Floats,
        shadow_price_max: float,
    ) -> None:
        self.limits, self.buy, self.sell = limits, buy, sell
        self.inverse_penalty_p, self.inverse_penalty_q, self.shadow_price_max = (
            inverse_penalty_p,
            inverse_penalty_q,
            shadow_price_max,
        )
        self.inner = 0.0
        self.stiffness = np.ones(len(buy))
        self.announced: list[list[int]] = []
        self._rows = [_Rows() for _ in buy]

    def stiffen(self, stiffness: Floats) -> None:
        """Multiply all penalties of an interval by its number, (interval,), > 0.

        Rows and shadow prices found so far stay as a start.
        """
        self.stiffness = stiffness

    def tighten(self, budget: float) -> None:
        """Keep all limits with an inner distance that costs about ``budget``, currency.

        Answers reach their targets only in the end; what they still lack then stays within the
        true limits. By the shadow prices of the last step, the first-order cost of a distance is
        their sum times it. Bounds from prices stay valid, because rents count the true limits.
        """
        total = self._shadow_price()
        if total > 0.0:
            self.inner = min(budget / total, INNER_MAX)

    @property
    def inner_cost(self) -> float:
        """What the inner distance costs to first order, by the shadow prices of the last step."""
        return self.inner * self._shadow_price()

    def _shadow_price(self) -> float:
        return sum(shadow_price for _, _, shadow_price in self.shadow_prices())

    def project(self, state_p: Floats, state_q: Floats) -> NetworkTarget:
        """Do one network step.

        Parameters
        ----------
        state_p, state_q : (bus, interval), per-unit
            Net demand plus price over penalty; at a rigid bus the net demand itself.
        """
        self.announced.append([sum(len(rows.numbers) for rows in self._rows)])
        total, inverse_penalty = state_p.sum(axis=0), float(self.inverse_penalty_p.sum())
        if inverse_penalty > 0.0:
            price = np.clip(self.stiffness * total / inverse_penalty, self.sell, self.buy)
        else:
            price = np.where(total > 0.0, self.buy, self.sell)
        price_p = np.tile(price, (len(state_p), 1))
        price_q = np.zeros_like(state_q)
        rent = np.zeros(len(price))
        if not self.limits.are_absent:
            self._settle(state_p, state_q, price, price_p, price_q, rent)
        target_p = state_p - self.inverse_penalty_p[:, np.newaxis] / self.stiffness * price_p
        target_q = state_q - self.inverse_penalty_q[:, np.newaxis] / self.stiffness * price_q
        return NetworkTarget(target_p, target_q, price, price_p, price_q, rent)

    def _settle(
        self,
        state_p: Floats,
        state_q: Floats,
        price: Floats,
        price_p: Floats,
        price_q: Floats,
        rent: Floats,
    ) -> None:
        """Find the shadow prices of the rows, interval by interval, adding exceeded rows."""
        for start, rows in enumerate(self._rows):
            if rows.numbers:
                self._resolve(start, state_p, state_q, price, price_p, price_q, rent)
        todo = np.arange(len(price), dtype=np.int64)
        while len(todo):
            soft_p = self.inverse_penalty_p[:, np.newaxis] / self.stiffness[todo]
            soft_q = self.inverse_penalty_q[:, np.newaxis] / self.stiffness[todo]
            target_p = state_p[:, todo] - soft_p * price_p[:, todo]
            target_q = state_q[:, todo] - soft_q * price_q[:, todo]
            state = flows(self.limits.tree, target_p, target_q)
            near = self.limits.near(state, self.inner, todo)
            todo = todo[near]
            excess = self.limits.excess(Flows(*(part[:, near] for part in state)), todo)
            excess += self.inner
            open_intervals = []
            for place in np.flatnonzero(excess.max(axis=0) > EXCESS_TOLERANCE):
                interval = int(todo[place])
                if self._add_worst(interval, excess[:, place]):
                    self._resolve(interval, state_p, state_q, price, price_p, price_q, rent)
                    open_intervals.append(interval)
            todo = np.array(open_intervals, dtype=np.int64)
            if len(todo):
                self.announced[-1].append(sum(len(rows.numbers) for rows in self._rows))

    def _add_worst(self, interval: int, excess: Floats) -> bool:
        """Add the most exceeded rows that are not in play yet; return whether there was one."""
        rows, bus_count = self._rows[interval], len(self.inverse_penalty_p)
        excess = excess.copy()
        excess[rows.numbers] = -np.inf
        exceeded = np.flatnonzero(excess > EXCESS_TOLERANCE)
        worst = exceeded[np.argsort(-excess[exceeded], kind="stable")]
        numbers = worst[: max(bus_count // BUSES_PER_ROW, 1)].tolist()
        if not numbers:
            return False
        if not rows.numbers:
            rows.active, rows.reactive = np.ones((1, bus_count)), np.zeros((1, bus_count))
        active, reactive, bounds, scales = zip(*map(self.scaled_row, numbers), strict=True)
        narrowings = [self.limits.narrowing(number, interval) for number in numbers]
        rows.numbers += numbers
        rows.active, rows.reactive = _below(rows.active, active), _below(rows.reactive, reactive)
        rows.scales = np.append(rows.scales, scales)
        rows.bounds = np.append(rows.bounds, bounds - np.divide(narrowings, scales))
        rows.shadow_prices = np.append(rows.shadow_prices, np.zeros(len(numbers)))
        rows.gram = _gram(rows.active, self.inverse_penalty_p)
        rows.gram += _gram(rows.reactive, self.inverse_penalty_q)
        return True

    def scaled_row(self, number: int) -> tuple[Floats, Floats, float, float]:
        """Return a row with its largest coefficient one, and the factor it was divided by.

        Its bound is that of an interval without correction.
        """
        active, reactive, bound = self.limits.row(number)
        scale = float(max(np.abs(active).max(), np.abs(reactive).max(), 1e-12))
        return active / scale, reactive / scale, bound / scale, scale

    def _resolve(
        self,
        interval: int,
        state_p: Floats,
        state_q: Floats,
        price: Floats,
        price_p: Floats,
        price_q: Floats,
        rent: Floats,
    ) -> None:
        """Solve the dual of one interval on the rows in play."""
        rows = self._rows[interval]
        count = len(rows.numbers)
        active, reactive, gram = rows.active, rows.reactive, rows.gram / self.stiffness[interval]
        push = active @ state_p[:, interval] + reactive @ state_q[:, interval]
        push[1:] -= rows.bounds - self.inner / rows.scales
        low = np.concatenate([[self.sell[interval]], np.zeros(count)])
        high = np.concatenate([[self.buy[interval]], np.full(count, self.shadow_price_max)])
        start = np.clip(np.concatenate([[price[interval]], rows.shadow_prices]), low, high)
        dual = box_dual(gram, push, low, high, start)
        price[interval], rows.shadow_prices = dual[0], dual[1:]
        price_p[:, interval] = dual @ active
        price_q[:, interval] = dual @ reactive
        rent[interval] = float(dual[1:] @ rows.bounds)

    def shadow_prices(self) -> list[tuple[int, int, float]]:
        """Return (row, interval, shadow price) of each row in force, in the row's own unit."""
        return [
            (number, interval, float(shadow_price / scale))
            for interval, rows in enumerate(self._rows)
            for number, shadow_price, scale in zip(
                rows.numbers, rows.shadow_prices, rows.scales, strict=True
            )
            if shadow_price > 0.0
        ]

    def unmet(self) -> list[tuple[int, int]]:
        """Return (row, interval) of each row whose shadow price stands at the ceiling."""
        return [
            (number, interval)
            for interval, rows in enumerate(self._rows)
            for number, shadow_price in zip(rows.numbers, rows.shadow_prices, strict=True)
            if shadow_price >= self.shadow_price_max * (1.0 - 1e-9)
        ]


def _below(matrix: Matrix, rows: Sequence[Floats]) -> Matrix:
    if matrix.shape[1] < SPARSE_FROM:
        return np.vstack([matrix, *rows])
    return sparse.vstack([sparse.csr_array(matrix), sparse.csr_array(np.array(rows))], "csr")


def _gram(matrix: Matrix, weights: Floats) -> Floats:
    product = (matrix * weights) @ matrix.T
    return np.asarray(product if isinstance(product, np.ndarray) else product.toarray())


def _box_dual(gram: Floats, push: Floats, low: Floats, high: Floats, start: Floats) -> Floats:
    """Minimise ``m'Gm/2 - push.m`` over ``low <= m <= high`` by an active-set method.

    Bounded-variable least squares on the normal equations [Stark and Parker 1995]: free the
    variable with the worst gradient, solve on the free ones, fix the first that meets its bound.

    Parameters
    ----------
    gram : (row, row)
        Positive semidefinite; a small ridge makes it definite.
    push, low, high, start : (row,)
        ``start`` lies within the bounds.

    Returns
    -------
    (row,)
    """
    count = len(push)
    scale = 1e-80
    for i in range(count):
        scale = max(scale, gram[i, i])
    value = start.copy()
    is_free = (value > low) & (value < high)
    for _ in range(50 * count + 50):
        while is_free.any() and _advance(gram, push, low, high, value, is_free, 1e-13 * scale):
            pass
        chosen = _worst_fixed(gram, push, low, high, value, is_free)
        if chosen < 0:
            break
        is_free[chosen] = True
    return value


def _advance(
    gram: Floats,
    push: Floats,
    low: Floats,
    high: Floats,
    value: Floats,
    is_free: Mask,
    ridge: float,
) -> bool:
    """Go towards the minimum on the free variables; return whether one met its bound."""
    members = np.flatnonzero(is_free)
    reduced = np.empty((len(members), len(members)))
    right = np.empty(len(members))
    for a, i in enumerate(members):
        right[a] = push[i]
        for j in range(len(push)):
            if not is_free[j]:
                right[a] -= gram[i, j] * value[j]
        for b in range(len(members)):
            reduced[a, b] = gram[i, members[b]]
        reduced[a, a] += ridge
    goal = _solved(reduced, right, ridge)
    step, blocking, bound = 1.0, -1, 0.0
    for a, i in enumerate(members):
        end = min(max(goal[a], low[i]), high[i])
        if end != goal[a]:
            room = (end - value[i]) / (goal[a] - value[i])
            if room < step:
                step, blocking, bound = room, int(i), end
    for a, i in enumerate(members):
        moved = value[i] + step * (goal[a] - value[i])
        value[i] = min(max(moved, low[i]), high[i])
    if blocking < 0:
        return False
    value[blocking] = bound
    is_free[blocking] = False
    return True


def _solved(matrix: Floats, right: Floats, least: float) -> Floats:
    """Solve a positive definite system by Cholesky, both arguments overwritten.

    Plain loops round alike on every processor and compile in a fraction of LAPACK's time.
    ``least`` bounds the pivots from below, where rounding would make them vanish.
    """
    count = len(right)
    for j in range(count):
        for i in range(j, count):
            value = matrix[i, j]
            for k in range(j):
                value -= matrix[i, k] * matrix[j, k]
            matrix[i, j] = np.sqrt(max(value, least)) if i == j else value / matrix[j, j]
        for k in range(j):
            right[j] -= matrix[j, k] * right[k]
        right[j] /= matrix[j, j]
    for j in range(count - 1, -1, -1):
        for k in range(j + 1, count):
            right[j] -= matrix[k, j] * right[k]
        right[j] /= matrix[j, j]
    return right


def _worst_fixed(
    gram: Floats, push: Floats, low: Floats, high: Floats, value: Floats, is_free: Mask
) -> int:
    """Return the variable at a bound that gains most by leaving it, -1 if none gains."""
    worst, chosen = 0.0, -1
    for i in range(len(push)):
        if is_free[i] or low[i] == high[i]:
            continue
        slope, size = push[i], abs(push[i])
        for j in range(len(push)):
            slope -= gram[i, j] * value[j]
            size += abs(gram[i, j] * value[j])
        gain = slope if value[i] <= low[i] else -slope
        if gain > 1e-12 * size and gain > worst:
            worst, chosen = gain, i
    return chosen


box_dual = Kernel(
    _box_dual,
    is_small=lambda gram, *_: len(gram) <= 4,
    interpreted_calls=2000,
    helpers=(_advance, _solved, _worst_fixed),
)
