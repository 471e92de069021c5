"""Quadratic programs with choices: one of two variables is zero, one is zero or at least so much.

HiGHS solves them as mixed-integer linear programs. Quadratic costs are touched from below by
tangents, and a choice becomes a binary variable where a solution without it breaks the rule; both
join until nothing lacks. What is left out lowers the cost, so every pass bounds the optimum from
below.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

import numpy as np
from scipy import sparse

from veilgrid.qp.problem import Floats, QuadraticProgram

NOTHING: Final = 1e-7
"""Part of the largest power with a choice; what is less is zero."""

NODE_COUNT_MAX: Final = 1_000
"""Branches searched in one pass; a search that ends there still gives a plan and a bound."""

PASS_COUNT_MAX: Final = 20

TOUCHED: Final = (0.0, 0.25, 0.5, 0.75, 1.0)
"""Where a quadratic cost is touched first, as parts of its variable's upper bound."""

CURVATURE_MISSED: Final = 1e-7
"""Part of the cost that tangents may miss."""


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
    """

    either: "np.typing.NDArray[np.int64]"
    least: Floats
    upper: Floats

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

    def __post_init__(self) -> None:
        self.curvature = self.program.quadratic.diagonal()
        self.curved = np.flatnonzero(self.curvature > 0.0)
        for variable in self.curved.tolist():
            highest = float(self.choices.upper[variable])
            ends = highest if np.isfinite(highest) else 0.0
            self.tangents += [(variable, value) for value in sorted({t * ends for t in TOUCHED})]

    def solve(self) -> tuple[Floats, float, float]:
        """Return a solution of the present program, its cost, and what nothing undercuts."""
        from scipy.optimize import Bounds, LinearConstraint, milp  # a quarter of a party's start

        scale, wide = self.choices.scale, len(self.program.linear)
        binaries = len(self.pairs) + len(self.steps)
        linear = self.program.linear * scale
        unit = float(np.abs(linear).max(initial=0.0)) or 1.0
        free = wide + len(self.curved)
        matrix, low, high = self._rows(scale, unit)
        found = milp(
            np.concatenate([linear / unit, np.ones(len(self.curved)), np.zeros(binaries)]),
            integrality=np.repeat([0, 1], [free, binaries]),
            bounds=Bounds(
                np.repeat([-np.inf, 0.0], [free, binaries]),
                np.repeat([np.inf, 1.0], [free, binaries]),
            ),
            constraints=LinearConstraint(matrix, low, high),
            options={"mip_rel_gap": 1e-7, "node_limit": NODE_COUNT_MAX},
        )
        if found.x is None:
            return np.zeros(0), np.inf, np.inf
        bound = found.mip_dual_bound if binaries else found.fun
        return found.x[:wide] * scale, float(found.fun) * unit, float(bound) * unit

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
        for variable in self.steps:
            entries += [(len(bounds), variable, 1.0), (len(bounds), binary, -upper[variable])]
            entries += [(len(bounds) + 1, variable, -1.0)]
            entries += [(len(bounds) + 1, binary, least[variable])]
            bounds += [0.0, 0.0]
            binary += 1
        rows, columns, data = zip(*entries, strict=True) if entries else ((), (), ())
        further = sparse.csc_matrix((data, (rows, columns)), shape=(len(bounds), binary))
        own = self.program.matrix
        blank = sparse.csc_matrix((own.shape[0], binary - wide))
        return (
            sparse.vstack([sparse.hstack([own, blank]), further], format="csc"),
            np.concatenate([self.program.lower / scale, np.full(len(bounds), -np.inf)]),
            np.concatenate([self.program.upper / scale, bounds]),
        )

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
        steps = sorted(set(self.choices.broken_steps(x)) - set(self.steps))
        self.pairs += pairs
        self.steps += steps
        return bool(rough or pairs or steps)


def solve_mixed(program: QuadraticProgram, choices: Choices) -> MixedSolution:
    """Solve a program with choices; its quadratic costs are those of single variables."""
    relaxation = _Relaxation(program, choices)
    best = -np.inf
    for _ in range(PASS_COUNT_MAX):
        x, cost, bound = relaxation.solve()
        best = max(best, bound)
        if not len(x) or not relaxation.grow(x, cost):
            break
    return MixedSolution(x, best, tuple(relaxation.pairs), tuple(relaxation.steps))
