"""The consensus subproblem of a flexible site, in closed form or as a quadratic program.

While no limit of its bus or branch is binding, a site minimises its cost plus a quadratic in its
net demand. With at most two variables per interval and no constraint rows, there is a closed-form
solution. Any other site solves a quadratic program with constant matrices, which is factored once
and warm-started. If the solution violates a limit, the full program with flows and voltage as
variables is solved instead.

In array shapes, the axis ``flow=2`` is active and reactive power. A site holds *copies* of the
flows and voltages that it shares with its neighbours, and the ADMM penalty pulls each towards a
*target*. A *junction* holds the penalties, impedance and limits of the site's bus and branch.
"""

from typing import NamedTuple

import numpy as np
from scipy import sparse

from veilgrid.coordination.neighbour.local_problem import (
    Junctions,
    LocalSolution,
    Targets,
    polygon_normals,
)
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.qp.problem import QuadraticProgram, SolveStatus
from veilgrid.qp.solve import RepeatedSolver, SolveSettings

BACKEND = "osqp"


class NaturalUnits(NamedTuple):
    """The natural units of a day: power (per-unit), price (per per-unit) and squared voltage drop.

    All dimensionless parameters are relative to these units.
    """

    power: float
    price: float
    voltage_drop: float


class SiteProblem(NamedTuple):
    """A site's decision problem in per-unit. At the substation it includes import and export."""

    quadratic: Floats
    linear: Floats
    lower: Floats
    upper: Floats
    matrix: sparse.csc_matrix
    row_lower: Floats
    row_upper: Floats
    inject_p: sparse.csr_matrix
    inject_q: sparse.csr_matrix
    load: Floats


def build_site_problem(site: Site, charging: float) -> SiteProblem:
    """Build a site's problem. ``charging`` is the line charging injected at its bus."""
    return SiteProblem(
        site.quadratic,
        site.linear,
        site.lower,
        site.upper,
        site.matrix,
        site.row_lower,
        site.row_upper,
        site.inject_p,
        site.inject_q,
        np.stack([site.load_p, site.load_q - charging]),
    )


def with_import_and_export(problem: SiteProblem, buy: Floats, sell: Floats) -> SiteProblem:
    """Add non-negative import and export variables at the tariff for each interval."""
    interval_count = len(buy)
    identity = sparse.identity(interval_count, format="csr")
    zeros = np.zeros(2 * interval_count)
    rows = problem.matrix.shape[0]
    return SiteProblem(
        np.concatenate([problem.quadratic, zeros]),
        np.concatenate([problem.linear, buy, -sell]),
        np.concatenate([problem.lower, zeros]),
        np.concatenate([problem.upper, np.full(2 * interval_count, np.inf)]),
        sparse.csc_matrix(
            sparse.hstack([problem.matrix, sparse.csc_matrix((rows, 2 * interval_count))])
        ),
        problem.row_lower,
        problem.row_upper,
        sparse.csr_matrix(sparse.hstack([problem.inject_p, identity, -identity])),
        sparse.csr_matrix(
            sparse.hstack(
                [problem.inject_q, sparse.csr_matrix((interval_count, 2 * interval_count))]
            )
        ),
        problem.load,
    )


class ReducedProgram:
    """The problem of minimising a site's cost plus ``(d - target)' H (d - target) / 2``.

    ``d`` is the net demand (flow=2, interval), and ``H`` is the constant (2, 2) matrix
    ``demand_hessian``. A *group* is the variables of one device quantity over all intervals.
    """

    def __init__(
        self, problem: SiteProblem, demand_hessian: Floats, units: NaturalUnits, tolerance: float
    ) -> None:
        self.problem, self._demand_hessian, self._units = problem, demand_hessian, units
        self._tolerance = tolerance
        self._solver: RepeatedSolver | None = None
        interval_count = problem.load.shape[1]
        self._group_count = len(problem.linear) // interval_count
        self._box_hessians = self._compute_box_hessians(interval_count)

    def _compute_box_hessians(self, interval_count: int) -> Floats | None:
        """Return the Hessians, (interval, group, group), or ``None`` if there is no closed form."""
        problem, group_count = self.problem, self._group_count
        if problem.matrix.shape[0] or not 1 <= group_count <= 2:
            return None
        inject = self._group_injections(interval_count)
        if inject is None:
            return None
        self._inject = inject
        hessian = np.einsum("fig,fe,eih->igh", inject, self._demand_hessian, inject)
        diagonal = np.arange(group_count)
        hessian[:, diagonal, diagonal] += problem.quadratic.reshape(group_count, interval_count).T
        smallest_eigenvalue = np.linalg.eigvalsh(hessian)[:, 0]
        trace = np.trace(hessian, axis1=1, axis2=2)
        return hessian if bool((smallest_eigenvalue > 1e-9 * trace).all()) else None

    def _group_injections(self, interval_count: int) -> Floats | None:
        """Return the injection of each group in its own interval, (flow=2, interval, group)."""
        pair = []
        for matrix in (self.problem.inject_p, self.problem.inject_q):
            blocks = [
                matrix[:, g * interval_count : (g + 1) * interval_count]
                for g in range(self._group_count)
            ]
            diagonals = np.array([block.diagonal() for block in blocks])
            if any(abs(b - sparse.diags(d)).sum() for b, d in zip(blocks, diagonals, strict=True)):
                return None
            pair.append(diagonals.T)
        return np.stack(pair)

    @property
    def is_closed_form(self) -> bool:
        """True if the problem is solved without a QP solver."""
        return self._box_hessians is not None

    def solve(self, target: Floats) -> Floats:
        """Return the optimal set-points (variable,) for a target net demand (flow=2, interval)."""
        problem = self.problem
        gradient = self._demand_hessian @ (problem.load - target)
        linear = (
            problem.linear - problem.inject_p.T @ gradient[0] - problem.inject_q.T @ gradient[1]
        )
        if self._box_hessians is not None:
            return self._solve_closed_form(linear)
        return self._solve_program(linear)

    def _solve_closed_form(self, linear: Floats) -> Floats:
        group_count, interval_count = self._group_count, self.problem.load.shape[1]
        low = self.problem.lower.reshape(group_count, interval_count)
        high = self.problem.upper.reshape(group_count, interval_count)
        slope = linear.reshape(group_count, interval_count)
        invariant(self._box_hessians is not None, "a closed form has its Hessian")
        hessian = (
            self._box_hessians
            if self._box_hessians is not None
            else np.zeros((interval_count, group_count, group_count))
        )
        if group_count == 1:
            return np.asarray(np.clip(-slope[0] / hessian[:, 0, 0], low[0], high[0]))
        return _minimise_over_box(hessian, slope, low, high).ravel()

    def _solve_program(self, linear: Floats) -> Floats:
        power, price, _ = self._units
        if self._solver is None:
            self._solver = self._build_solver()
        solution = self._solver.solve(linear=linear / price)
        if solution.status is not SolveStatus.OPTIMAL:
            raise Infeasible
        return np.clip(solution.x * power, self.problem.lower, self.problem.upper)

    def _build_solver(self) -> RepeatedSolver:
        problem, (power, price, _) = self.problem, self._units
        active, reactive = problem.inject_p, problem.inject_q
        demand_hessian = self._demand_hessian
        hessian = sparse.diags(problem.quadratic)
        hessian = hessian + active.T @ (
            demand_hessian[0, 0] * active + demand_hessian[0, 1] * reactive
        )
        hessian = hessian + reactive.T @ (
            demand_hessian[1, 0] * active + demand_hessian[1, 1] * reactive
        )
        variable_count = len(problem.linear)
        program = QuadraticProgram(
            quadratic=sparse.csc_matrix(hessian * (power / price)),
            linear=problem.linear / price,
            matrix=sparse.csc_matrix(
                sparse.vstack([problem.matrix, sparse.identity(variable_count)])
            ),
            lower=np.concatenate([problem.row_lower, problem.lower]) / power,
            upper=np.concatenate([problem.row_upper, problem.upper]) / power,
        )
        return RepeatedSolver(program, BACKEND, SolveSettings(tolerance=self._tolerance))

    def demand(self, x: Floats) -> Floats:
        """Return the net demand that set-points cause, (flow=2, interval)."""
        problem = self.problem
        return np.asarray(problem.load - np.stack([problem.inject_p @ x, problem.inject_q @ x]))


class Infeasible(Exception):
    """A site's constraints and limits are infeasible. The loop catches this and ends the run."""


def _minimise_over_box(hessian: Floats, slope: Floats, low: Floats, high: Floats) -> Floats:
    """Minimise a quadratic in two variables per interval over a box.

    Either the unconstrained minimum lies in the box, or the minimum lies on one of its four sides.
    """
    unconstrained = np.linalg.solve(hessian, -slope.T[:, :, np.newaxis])[:, :, 0].T
    best: Floats = np.asarray(np.clip(unconstrained, low, high), dtype=np.float64)
    outside = np.flatnonzero((best != unconstrained).any(axis=0))
    if not len(outside):
        return best
    outside_hessian, outside_slope = hessian[outside], slope[:, outside]
    lower, upper = low[:, outside], high[:, outside]
    best_cost = np.full(len(outside), np.inf)
    for fixed in (0, 1):
        other = 1 - fixed
        for side in (lower, upper):
            point = np.empty_like(outside_slope)
            point[fixed] = side[fixed]
            step = (
                -(outside_slope[other] + outside_hessian[:, 0, 1] * side[fixed])
                / outside_hessian[:, other, other]
            )
            point[other] = np.clip(step, lower[other], upper[other])
            cost = 0.5 * np.einsum("it,tij,jt->t", point, outside_hessian, point) + (
                outside_slope * point
            ).sum(axis=0)
            better = cost < best_cost
            best_cost[better] = cost[better]
            best[:, outside[better]] = point[:, better]
    return best


class ConstrainedProgram:
    """A site's full local problem, with its flows and its voltage as variables.

    The variables are the set-points, the outflow P and Q to the children (except at a leaf), the
    inflow P and Q from the parent, and the squared voltage. Powers are scaled by the day's unit of
    power. The voltage is an offset from ``voltage_origin``, scaled by the day's unit of voltage
    drop.
    """

    def __init__(
        self,
        problem: SiteProblem,
        junction: Junctions,
        demand_penalty: float,
        voltage_origin: float,
        units: NaturalUnits,
        tolerance: float,
    ) -> None:
        self._problem, self._junction, self._units = problem, junction, units
        self._demand_penalty = demand_penalty
        self._voltage_origin = voltage_origin
        self._is_leaf = not bool(junction.child_inverse_penalty.any())
        self._interval_count = problem.load.shape[1]
        self._solver = self._build_solver(tolerance)

    def _build_solver(self, tolerance: float) -> RepeatedSolver:
        problem, junction, (power, price, drop) = self._problem, self._junction, self._units
        interval_count, variable_count = self._interval_count, len(problem.linear)
        identity = sparse.identity(interval_count, format="csc")
        variable_units = np.array([power, power, drop])
        parent_voltage_gradient = np.array([junction.resistance[0], junction.reactance[0], 1.0])
        hessian = junction.penalty[0, 2] * np.outer(
            parent_voltage_gradient, parent_voltage_gradient
        )
        hessian += np.diag(
            [junction.penalty[0, 0], junction.penalty[0, 1], junction.voltage_penalty[0]]
        )
        hessian *= np.outer(variable_units, variable_units) / (price * power)
        inject = sparse.csr_matrix(sparse.vstack([problem.inject_p, problem.inject_q]))
        site_term = sparse.diags(problem.quadratic) + self._demand_penalty * (inject.T @ inject)
        blocks = [sparse.csc_matrix(site_term * (power / price))]
        if not self._is_leaf:
            outflow_penalty = power / (price * junction.child_inverse_penalty[0])
            blocks.append(sparse.diags(np.repeat(outflow_penalty, interval_count)))
        blocks.append(sparse.kron(sparse.csc_matrix(hessian), identity))
        outflow_count = 0 if self._is_leaf else 2 * interval_count
        # The power balance is inflow - outflow + injection = load.
        flow_identity = sparse.identity(2 * interval_count)
        balance = [inject] + ([] if self._is_leaf else [-flow_identity])
        balance += [flow_identity, sparse.csc_matrix((2 * interval_count, interval_count))]
        rows = [
            sparse.hstack(
                [
                    problem.matrix,
                    sparse.csc_matrix(
                        (problem.matrix.shape[0], outflow_count + 3 * interval_count)
                    ),
                ]
            ),
            sparse.hstack(balance),
            sparse.hstack(
                [
                    sparse.identity(variable_count),
                    sparse.csc_matrix((variable_count, outflow_count + 3 * interval_count)),
                ]
            ),
            sparse.hstack(
                [
                    sparse.csc_matrix(
                        (interval_count, variable_count + outflow_count + 2 * interval_count)
                    ),
                    identity,
                ]
            ),
        ]
        voltage_scale = np.full(interval_count, 1.0) / drop
        load = problem.load.ravel() / power
        lower = [
            problem.row_lower / power,
            load,
            problem.lower / power,
            voltage_scale * (junction.squared_min - self._voltage_origin),
        ]
        upper = [
            problem.row_upper / power,
            load,
            problem.upper / power,
            voltage_scale * (junction.squared_max - self._voltage_origin),
        ]
        apothem = float(junction.apothem[0])
        if np.isfinite(apothem):
            sides = sparse.kron(sparse.csc_matrix(polygon_normals()), identity)
            side_row_count = sides.shape[0]
            padding = sparse.csc_matrix((side_row_count, variable_count + outflow_count))
            rows.append(
                sparse.hstack([padding, sides, sparse.csc_matrix((side_row_count, interval_count))])
            )
            lower.append(np.full(side_row_count, -np.inf))
            upper.append(np.full(side_row_count, apothem / power))
        self._first_balance_row = problem.matrix.shape[0]
        program = QuadraticProgram(
            quadratic=sparse.csc_matrix(sparse.block_diag(blocks)),
            linear=np.zeros(variable_count + outflow_count + 3 * interval_count),
            matrix=sparse.csc_matrix(sparse.vstack(rows)),
            lower=np.concatenate(lower),
            upper=np.concatenate(upper),
        )
        return RepeatedSolver(program, BACKEND, SolveSettings(tolerance=tolerance))

    def solve(self, targets: Targets, demand: Floats) -> tuple[Floats, LocalSolution]:
        """Return the set-points and the copies of the coupling variables.

        ``targets`` has a site axis of length one. ``demand`` (flow=2, interval) is the target of
        the site's net demand.
        """
        problem, junction, (power, price, drop) = self._problem, self._junction, self._units
        interval_count, variable_count = self._interval_count, len(problem.linear)
        penalty = junction.penalty[0]
        parent_voltage_target = targets.parent_edge[0, 2] - self._voltage_origin
        weighted_parent_voltage = penalty[2] * parent_voltage_target
        demand_gradient = self._demand_penalty * (problem.load - demand)
        site_term = (
            problem.linear
            - problem.inject_p.T @ demand_gradient[0]
            - problem.inject_q.T @ demand_gradient[1]
        )
        linear = [site_term / price]
        if not self._is_leaf:
            linear.append(
                (-targets.outflow[0] / junction.child_inverse_penalty[0][:, np.newaxis]).ravel()
                / price
            )
        flow_term = penalty[:2, np.newaxis] * targets.parent_edge[0, :2] + np.outer(
            junction.impedance[0], weighted_parent_voltage
        )
        voltage_term = weighted_parent_voltage + junction.voltage_penalty[0] * (
            targets.voltage[0] - self._voltage_origin
        )
        linear += [-flow_term.ravel() / price, -voltage_term * (drop / (price * power))]
        solution = self._solver.solve(linear=np.concatenate(linear))
        if solution.status is not SolveStatus.OPTIMAL:
            raise Infeasible
        x = np.clip(solution.x[:variable_count] * power, problem.lower, problem.upper)
        inflow = (
            solution.x[-3 * interval_count : -interval_count].reshape(1, 2, interval_count) * power
        )
        voltage = solution.x[-interval_count:][np.newaxis] * drop + self._voltage_origin
        parent_voltage = voltage + junction.voltage_drop(inflow)
        copies = np.stack([inflow[:, 0], inflow[:, 1], parent_voltage], axis=1)
        first_row = self._first_balance_row
        marginal_price = -solution.multipliers[first_row : first_row + 2 * interval_count] * price
        demand = problem.load - np.stack([problem.inject_p @ x, problem.inject_q @ x])
        local_solution = LocalSolution(
            copies, voltage, marginal_price.reshape(1, 2, interval_count), demand[np.newaxis]
        )
        return x, local_solution
