"""Mixed-integer quadratic programs: exclusive pairs, minimum powers and runs, conditional rows.

HiGHS solves them as mixed-integer linear programs. Quadratic costs are touched from below by
tangents, and a choice becomes a binary variable where a solution without it breaks the rule; both
join until nothing lacks. What is left out lowers the cost, so every pass bounds the optimum from
below.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import numpy as np
from scipy import sparse

from veilgrid.qp.highs import solve_milp
from veilgrid.qp.problem import Floats, QuadraticProgram

Terms = list[tuple[int, float]]
"""Columns of one row with their coefficients."""

NOTHING: Final = 1e-7
"""Part of the largest power with a choice; what is less is zero."""

PASS_COUNT_MAX: Final = 20

TOUCHED: Final = (0.0, 0.25, 0.5, 0.75, 1.0)
"""Where a quadratic cost is touched first, as parts of its variable's upper bound."""

CURVATURE_MISSED: Final = 1e-7
"""Part of the cost that tangents may miss."""


class MinRun(NamedTuple):
    """Consecutive variables ``x[start:stop]`` whose runs above zero are ``length`` or longer.

    Each of them has a least value.
    """

    start: int
    stop: int
    length: int


class Conditions(NamedTuple):
    """Rows that have a tighter upper bound while a variable is above zero.

    Attributes
    ----------
    variables : (condition,)
    rows : (condition, variable)
    tight, loose : (condition,)
        The bound while the variable is above zero, and a finite one that always holds.
    """

    variables: "np.typing.NDArray[np.int64]"
    rows: sparse.csr_matrix
    tight: Floats
    loose: Floats


class Choices(NamedTuple):
    """What the variables of a program choose.

    Attributes
    ----------
    either : (pair, 2)
        Variables of which at most one is above zero.
    least : (variable,)
        A variable is zero or at least this; zero where there is no such rule.
    upper : (variable,)
        Bounds of the variables, finite where there is a choice; infinite elsewhere will do.
    min_runs, conditions
        See :class:`MinRun` and :class:`Conditions`.
    """

    either: "np.typing.NDArray[np.int64]"
    least: Floats
    upper: Floats
    min_runs: tuple[MinRun, ...] = ()
    conditions: Conditions | None = None

    @property
    def scale(self) -> float:
        """The largest power that is chosen about."""
        chosen = np.append(self.upper[self.either.ravel()], self.upper[self.least > 0.0])
        return float(chosen.max(initial=0.0)) or 1.0

    def broken_pairs(self, x: Floats) -> list[int]:
        """Return the pairs that are both above zero in ``x``."""
        both = np.minimum(x[self.either[:, 0]], x[self.either[:, 1]])
        return np.flatnonzero(both > NOTHING * self.scale).tolist()

    def broken_steps(self, x: Floats) -> list[int]:
        """Return the variables that lie between zero and their least value in ``x``."""
        slack = NOTHING * self.scale
        return np.flatnonzero((x > slack) & (x < self.least - slack)).tolist()

    def broken_runs(self, x: Floats) -> list[MinRun]:
        """Return the minimum runs that ``x`` cuts short."""
        broken = []
        for run in self.min_runs:
            is_on = x[run.start : run.stop] > 0.5 * self.least[run.start : run.stop]
            switches = np.flatnonzero(np.diff(is_on, prepend=False, append=False))
            if (switches[1::2] - switches[::2] < run.length).any():
                broken.append(run)
        return broken

    def condition_excess(self, x: Floats) -> Floats:
        """Return by how much ``x`` breaks each condition; negative or zero where it does not."""
        if self.conditions is None:
            return np.zeros(0)
        variables, rows, tight, _ = self.conditions
        return np.asarray(np.minimum(x[variables], rows @ x - tight))

    def broken_conditions(self, x: Floats) -> list[int]:
        """Return the conditions that ``x`` breaks."""
        return np.flatnonzero(self.condition_excess(x) > NOTHING * self.scale).tolist()


class MixedSolution(NamedTuple):
    """A solution and what no solution undercuts.

    Attributes
    ----------
    x : (variable,); empty where there is none
    bound
        Infinite where there is no solution.
    pairs, steps
        Choices that had to be made: pairs, and variables with a least value.
    """

    x: Floats
    bound: float
    pairs: tuple[int, ...] = ()
    steps: tuple[int, ...] = ()


@dataclass
class _Relaxation:
    """The linear program with the tangents and the choices that were needed so far."""

    program: QuadraticProgram
    choices: Choices
    tangents: list[tuple[int, float]] = field(default_factory=list)
    pairs: list[int] = field(default_factory=list)
    steps: list[int] = field(default_factory=list)
    min_runs: list[MinRun] = field(default_factory=list)
    conditions: list[int] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.curvature = self.program.quadratic.diagonal()
        self.curved = np.flatnonzero(self.curvature > 0.0)
        for variable in self.curved.tolist():
            highest = float(self.choices.upper[variable])
            ends = highest if np.isfinite(highest) else 0.0
            self.tangents += [(variable, value) for value in sorted({t * ends for t in TOUCHED})]

    def solve(self) -> tuple[Floats, float, float]:
        """Return a solution of the present program, its cost, and what nothing undercuts."""
        scale, wide = self.choices.scale, len(self.program.linear)
        binaries = len(self.pairs) + len(self.steps) + len(self.conditions)
        linear = self.program.linear * scale
        unit = float(np.abs(linear).max(initial=0.0)) or 1.0
        cost = np.concatenate([linear / unit, np.ones(len(self.curved)), np.zeros(binaries)])
        solution = solve_milp(cost, *self._rows(scale, unit), binaries)
        if solution is None:
            return np.zeros(0), np.inf, np.inf
        return solution.x[:wide] * scale, solution.cost * unit, solution.bound * unit

    def _rows(self, scale: float, unit: float) -> tuple[sparse.csc_matrix, Floats, Floats]:
        """Return all rows; variables are in units of ``scale``, costs in units of ``unit``."""
        wide, place = len(self.program.linear), {v: k for k, v in enumerate(self.curved.tolist())}
        least, upper = self.choices.least / scale, self.choices.upper / scale
        entries: list[tuple[int, int, float]] = []
        bounds: list[float] = []
        for variable, value in self.tangents:
            slope = self.curvature[variable] * value
            entries.append((len(bounds), variable, slope * scale / unit))
            entries.append((len(bounds), wide + place[variable], -1.0))
            bounds.append(0.5 * slope * value / unit)
        binary = wide + len(self.curved)
        for pair in self.pairs:
            one, other = self.choices.either[pair].tolist()
            entries += [(len(bounds), one, 1.0), (len(bounds), binary, -upper[one])]
            entries += [(len(bounds) + 1, other, 1.0), (len(bounds) + 1, binary, upper[other])]
            bounds += [0.0, upper[other]]
            binary += 1
        switch = {variable: binary + k for k, variable in enumerate(self.steps)}
        for terms in (terms for run in self.min_runs for terms in _run_rows(run, switch)):
            entries += [(len(bounds), column, factor) for column, factor in terms]
            bounds.append(0.0)
        for variable in self.steps:
            entries += [(len(bounds), variable, 1.0), (len(bounds), binary, -upper[variable])]
            entries += [(len(bounds) + 1, variable, -1.0)]
            entries += [(len(bounds) + 1, binary, least[variable])]
            bounds += [0.0, 0.0]
            binary += 1
        for terms, bound in self._condition_rows(binary, scale):
            entries += [(len(bounds), column, factor) for column, factor in terms]
            bounds.append(bound)
        binary += len(self.conditions)
        rows, columns, data = zip(*entries, strict=True) if entries else ((), (), ())
        further = sparse.csc_matrix((data, (rows, columns)), shape=(len(bounds), binary))
        own = self.program.matrix
        blank = sparse.csc_matrix((own.shape[0], binary - wide))
        return (
            sparse.vstack([sparse.hstack([own, blank]), further], format="csc"),
            np.concatenate([self.program.lower / scale, np.full(len(bounds), -np.inf)]),
            np.concatenate([self.program.upper / scale, bounds]),
        )

    def _condition_rows(self, first: int, scale: float) -> Iterator[tuple[Terms, float]]:
        """Yield two rows with their upper bounds for each condition; binaries begin at first."""
        if self.choices.conditions is None:
            return
        variables, rows, tight, loose = self.choices.conditions
        for binary, index in enumerate(self.conditions, first):
            variable, row = int(variables[index]), rows[index]
            yield [(variable, 1.0), (binary, -self.choices.upper[variable] / scale)], 0.0
            terms = list(zip(row.indices.tolist(), row.data.tolist(), strict=True))
            yield [*terms, (binary, (loose[index] - tight[index]) / scale)], loose[index] / scale

    def add_every_choice(self) -> None:
        """Make all decisions binary, so that the next solution breaks none of them."""
        choices = self.choices
        self.pairs = list(range(len(choices.either)))
        self.steps = np.flatnonzero((choices.least > 0.0) & (choices.upper > 0.0)).tolist()
        self.min_runs = list(choices.min_runs)
        if choices.conditions is not None:
            self.conditions = list(range(len(choices.conditions.variables)))

    def grow(self, x: Floats, cost: float) -> bool:
        """Add the tangents and choices that ``x`` lacks; return whether that is any."""
        touched = np.zeros(len(x))
        for variable, value in self.tangents:
            slope = self.curvature[variable] * value
            touched[variable] = max(touched[variable], slope * (x[variable] - 0.5 * value))
        missed = 0.5 * self.curvature * x**2 - touched
        is_rough = float(missed.sum()) > CURVATURE_MISSED * abs(cost)
        rough = np.flatnonzero(missed > 0.0).tolist() if is_rough else []
        self.tangents += [(variable, float(x[variable])) for variable in rough]
        pairs = sorted(set(self.choices.broken_pairs(x)) - set(self.pairs))
        runs = [run for run in self.choices.broken_runs(x) if run not in self.min_runs]
        switched = {v for run in runs for v in range(run.start, run.stop) if self.choices.upper[v]}
        steps = sorted({*self.choices.broken_steps(x), *switched} - set(self.steps))
        conditions = sorted(set(self.choices.broken_conditions(x)) - set(self.conditions))
        self.pairs += pairs
        self.steps += steps
        self.min_runs += runs
        self.conditions += conditions
        return bool(rough or pairs or steps or runs or conditions)


def _run_rows(run: MinRun, switch: Mapping[int, int]) -> Iterator[Terms]:
    """Yield ``on[t] - on[t - 1] - on[t + k] <= 0``: what starts at t is still on k later.

    ``switch`` has the binary of each variable that can be above zero; the others are off.
    """
    on = {v: switch[v] for v in range(run.start, run.stop) if v in switch}
    for first in on:
        for later in range(first + 1, first + run.length):
            terms = ((first, 1.0), (first - 1, -1.0), (later, -1.0))
            yield [(on[variable], factor) for variable, factor in terms if variable in on]


def solve_mixed(program: QuadraticProgram, choices: Choices) -> MixedSolution:
    """Solve a program with choices; its quadratic costs are those of single variables."""
    relaxation = _Relaxation(program, choices)
    best = -np.inf
    for number in range(PASS_COUNT_MAX):
        if number == PASS_COUNT_MAX - 1:
            relaxation.add_every_choice()
        x, cost, bound = relaxation.solve()
        best = max(best, bound)
        if not len(x) or not relaxation.grow(x, cost):
            break
    return MixedSolution(x, best, tuple(relaxation.pairs), tuple(relaxation.steps))
