"""The solver for the consensus subproblems of a group of sites.

A flexible site first solves a *reduced* problem that ignores the limits of its bus and branch. If
the solution violates one, the site switches to the *constrained* problem, which includes them.

A site holds *copies* of the flows and voltages that it shares with its neighbours, and the ADMM
penalty pulls each towards a *target*. ``Junctions`` holds the penalties, impedances and limits of
the sites' buses and branches. In array shapes, ``flow=2`` is active and reactive power.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple, TypeVar

import numpy as np

from veilgrid.coordination.neighbour._site import (
    ConstrainedProgram,
    Infeasible,
    NaturalUnits,
    ReducedProgram,
    build_site_problem,
    with_import_and_export,
)
from veilgrid.coordination.neighbour.local_problem import Junctions, LocalSolution, Targets
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats, Tree
from veilgrid.grid.site import Site

__all__ = ["Infeasible", "LocalProblems", "LocalTerms", "Tariff"]

Result = TypeVar("Result")

RELEASE_TOLERANCE = 1e-6
"""A site returns to the reduced problem at this distance from its limits, in the day's units."""


class Tariff(NamedTuple):
    """The substation's tariff, (interval,), in currency per per-unit and interval."""

    buy: Floats
    sell: Floats


class LocalTerms(NamedTuple):
    """The public parameters of the sites' local problems.

    ``demand_penalty`` and ``charging``, the reactive injection of line charging, are (site,).
    """

    tree: Tree
    junctions: Junctions
    demand_penalty: Floats
    charging: Floats
    tariff: Tariff
    units: NaturalUnits
    tolerance: float


class LocalProblems:
    """The local problems of the given sites, whose buses are ``terms.junctions.bus``."""

    def __init__(
        self, sites: list[Site], terms: LocalTerms, pool: ThreadPoolExecutor | None = None
    ) -> None:
        invariant(len(sites) == len(terms.junctions.bus), "one junction for each site")
        self._terms, self._pool = terms, pool
        self._problems = [
            build_site_problem(site, float(charging))
            for site, charging in zip(sites, terms.charging, strict=True)
        ]
        self._fixed_setpoints = [np.clip(0.0, site.lower, site.upper) for site in sites]
        self._demand = np.stack(
            [
                problem.load - np.stack([problem.inject_p @ x, problem.inject_q @ x])
                for problem, x in zip(self._problems, self._fixed_setpoints, strict=True)
            ]
        )
        self._demand_hessians = _plus_identity(terms.junctions.demand_hessian, terms.demand_penalty)
        self._root_indices = [
            k for k, bus in enumerate(terms.junctions.bus) if bus == terms.tree.root
        ]
        self._constrained_programs: dict[int, ConstrainedProgram] = {}
        self._constrained: set[int] = set()
        self._reduced_programs = {
            k: self._build_reduced_program(k) for k, site in enumerate(sites) if site.is_flexible
        }

    def _build_reduced_program(self, k: int) -> ReducedProgram:
        terms, problem = self._terms, self._problems[k]
        if k not in self._root_indices:
            return ReducedProgram(problem, self._demand_hessians[k], terms.units, terms.tolerance)
        demand_hessian = np.zeros((2, 2))
        demand_hessian[0, 0] = 1.0 / terms.junctions.child_inverse_penalty[k, 0]
        trading_problem = with_import_and_export(problem, *terms.tariff)
        return ReducedProgram(trading_problem, demand_hessian, terms.units, terms.tolerance)

    def solve(self, targets: Targets, demand_targets: Floats) -> tuple[list[Floats], LocalSolution]:
        """Solve all local problems.

        Parameters
        ----------
        targets
            The consensus targets of the copies.
        demand_targets : (site, flow=2, interval)
            The targets of the sites' net demands.
        """
        terms, junctions = self._terms, self._terms.junctions
        setpoints, demand = list(self._fixed_setpoints), self._demand.copy()
        target_demand = junctions.target_inflow(targets) - targets.outflow
        unconstrained = [
            k
            for k in self._reduced_programs
            if k not in self._constrained and k not in self._root_indices
        ]

        def solve_reduced(k: int) -> Floats:
            weighted_target = (
                junctions.demand_hessian[k] @ target_demand[k]
                + terms.demand_penalty[k] * demand_targets[k]
            )
            return self._reduced_programs[k].solve(
                np.linalg.solve(self._demand_hessians[k], weighted_target)
            )

        for k, x in zip(unconstrained, self._map_sites(solve_reduced, unconstrained), strict=True):
            setpoints[k], demand[k] = x, self._reduced_programs[k].demand(x)
        solution = junctions.solve_unconstrained(targets, demand)
        is_violated = (junctions.violation(solution) > 0.0).any(axis=1)
        for k in np.flatnonzero(is_violated).tolist():
            if k in self._reduced_programs:
                self._constrained.add(int(k))
            elif k not in self._root_indices:
                _store_solution(
                    solution,
                    int(k),
                    junctions.select(int(k)).solve_with_limits(
                        *_select_site(targets, demand, int(k))
                    ),
                )
        constrained = sorted(self._constrained - set(self._root_indices))

        def solve_constrained(k: int) -> tuple[Floats, LocalSolution]:
            return self._constrained_program(k).solve(
                _select_site(targets, demand, k)[0], demand_targets[k]
            )

        for k, (x, site_solution) in zip(
            constrained, self._map_sites(solve_constrained, constrained), strict=True
        ):
            setpoints[k] = x
            _store_solution(solution, k, site_solution)
            if self._is_inside_limits(junctions.select(k), site_solution):
                self._constrained.discard(k)
        for k in self._root_indices:
            setpoints[k] = self._solve_substation(k, targets, solution)
        return setpoints, solution

    def _map_sites(self, solve: Callable[[int], Result], indices: list[int]) -> list[Result]:
        """Call ``solve`` for each site, in parallel if there is a pool. Solvers release the GIL."""
        if self._pool is None or len(indices) < 2:
            return [solve(k) for k in indices]
        closed_form = {
            k
            for k in indices
            if self._reduced_programs[k].is_closed_form and k not in self._constrained
        }
        iterative = [k for k in indices if k not in closed_form]
        results = dict(zip(iterative, self._pool.map(solve, iterative), strict=True))
        return [solve(k) if k in closed_form else results[k] for k in indices]

    def _constrained_program(self, k: int) -> ConstrainedProgram:
        if k not in self._constrained_programs:
            terms = self._terms
            self._constrained_programs[k] = ConstrainedProgram(
                self._problems[k],
                terms.junctions.select(k),
                float(terms.demand_penalty[k]),
                terms.tree.slack_voltage_pu**2,
                terms.units,
                terms.tolerance,
            )
        return self._constrained_programs[k]

    def _is_inside_limits(self, junction: Junctions, solution: LocalSolution) -> bool:
        unit = min(self._terms.units.power, self._terms.units.voltage_drop)
        return bool((junction.violation(solution) < -RELEASE_TOLERANCE * unit).all())

    def _solve_substation(self, k: int, targets: Targets, solution: LocalSolution) -> Floats:
        """Solve the substation's problem, write it into ``solution`` and return the set-points."""
        outflow_penalty = 1.0 / self._terms.junctions.child_inverse_penalty[k, 0]
        tariff, outflow = self._terms.tariff, targets.outflow[k]
        setpoints = self._fixed_setpoints[k]
        demand = self._demand[k]
        if k in self._reduced_programs:
            variables = self._reduced_programs[k].solve(-outflow)
            trade_variable_count = 2 * len(tariff.buy)
            setpoints, trade = variables[:-trade_variable_count], variables[-trade_variable_count:]
            problem = self._problems[k]
            demand = problem.load - np.stack(
                [problem.inject_p @ setpoints, problem.inject_q @ setpoints]
            )
            total = demand[0] + outflow[0]
            exchange = trade[: len(tariff.buy)] - trade[len(tariff.buy) :]
        else:
            total = demand[0] + outflow[0]
            exchange_if_importing, exchange_if_exporting = (
                total - tariff.buy / outflow_penalty,
                total - tariff.sell / outflow_penalty,
            )
            exchange = np.where(
                exchange_if_importing > 0.0,
                exchange_if_importing,
                np.where(exchange_if_exporting < 0.0, exchange_if_exporting, 0.0),
            )
        solution.parent_edge[k] = 0.0
        solution.demand[k] = demand
        solution.voltage[k] = self._terms.tree.slack_voltage_pu**2
        solution.price[k] = np.stack([outflow_penalty * (total - exchange), np.zeros(len(total))])
        return np.asarray(setpoints, dtype=np.float64)


def _plus_identity(matrix: Floats, weight: Floats) -> Floats:
    return np.asarray(matrix + weight[:, np.newaxis, np.newaxis] * np.eye(2))


def _select_site(targets: Targets, demand: Floats, k: int) -> tuple[Targets, Floats]:
    part = slice(k, k + 1)
    return Targets(*(field[part] for field in targets)), demand[part]


def _store_solution(solution: LocalSolution, k: int, site_solution: LocalSolution) -> None:
    for values, new in zip(solution, site_solution, strict=True):
        values[k] = new[0]
