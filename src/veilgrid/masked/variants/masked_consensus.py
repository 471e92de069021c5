"""The scheme ``masked`` with the consensus ADMM of [Sun 2024] between neighbours [masked 3.2].

The two ends of each line average their copies of its variables. Each site's whole local problem,
including the copies, is *masked* by a secret random affine change of variables and solved by an
untrusted worker. The sites update the averages and multipliers, which give the *targets* towards
which the ADMM penalty pulls the copies.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np
from threadpoolctl import threadpool_limits

from veilgrid.coordination.baselines import least_violation, plan_central
from veilgrid.coordination.loop import exclude_site
from veilgrid.coordination.neighbour.consensus import (
    ConsensusConstants,
    ConsensusSettings,
    plan_consensus,
)
from veilgrid.coordination.neighbour.local_problem import LocalSolution, Targets
from veilgrid.coordination.neighbour.local_solver import LocalProblems
from veilgrid.coordination.outcome import CoordinationResult, Progress, ProgressCallback, RunStatus
from veilgrid.errors import invariant
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.masked.in_memory import SETTINGS, MaskedSettings
from veilgrid.masked.masking.transform import Mask, MaskedProblem, MaskOptions, generate_mask
from veilgrid.masked.scheme import MaskedOutcome
from veilgrid.masked.task import with_linear
from veilgrid.masked.variants._consensus_problem import JunctionForm, junction_form
from veilgrid.masked.variants._worker_pool import DecidedTask, InjectedFaults, SolverPool
from veilgrid.secret import Randomness

CONSENSUS_SETTINGS = ConsensusSettings(penalty_growth=1.15, memory=30)
"""The settings of [Sun 2024], with the changes of [coordination 11.2] that make it converge."""

NO_FAULTS = InjectedFaults()


class ConsensusTrace(NamedTuple):
    """The data of one iteration, for tests and audits. Lists follow the order of ``buses``."""

    buses: list[int]
    targets: Targets
    forms: list[JunctionForm]
    problems: list[MaskedProblem]
    records: list[DecidedTask]
    solutions: list[Floats]
    local_solution: LocalSolution


TraceCallback = Callable[[ConsensusTrace], None]


class SiteSilent(Exception):
    """A site does not answer; the run continues without it."""

    def __init__(self, index: int) -> None:
        super().__init__(index)
        self.index = index


@dataclass
class _RunState:
    """The iterations so far across all restarts, and the sites excluded in them."""

    faults: InjectedFaults
    history: list[Progress] = field(default_factory=list)
    excluded: list[int] = field(default_factory=list)
    iteration: int = 0

    def begin_iteration(self, buses: list[int]) -> None:
        """Count the next iteration; a site that has fallen silent forces a restart."""
        self.iteration += 1
        for index, since in self.faults.silent_from.items():
            if self.iteration >= since and index in buses and index not in self.excluded:
                raise SiteSilent(index)


class _MaskedLocalSolver:
    """The masked local problems of consensus ADMM.

    The substation solves its own problem. An excluded site's parent solves that site's problem from
    its known forecast.
    """

    def __init__(
        self,
        day: Day,
        constants: ConsensusConstants,
        options: MaskOptions,
        pool: SolverPool,
        randomness: Randomness,
        run: _RunState,
        on_trace: TraceCallback | None,
    ) -> None:
        root = constants.edges.tree.root
        self.pool, self._run, self._on_trace = pool, run, on_trace
        self._unmasked = {
            bus: LocalProblems([day.sites[bus]], constants.terms_of(bus))
            for bus in (root, *run.excluded)
        }
        self._buses = [bus for bus in range(len(day.sites)) if bus not in self._unmasked]
        self._interval_count = day.interval_count
        junctions, charging = constants.terms.junctions, constants.edges.charging
        self._forms = {
            bus: junction_form(day.sites[bus], junctions.select(bus), float(charging[bus]))
            for bus in self._buses
        }
        self._masks: dict[int, Mask] = {}
        self._masked: dict[int, MaskedProblem] = {}
        for bus, form in self._forms.items():
            self._masks[bus] = generate_mask(form.problem, randomness, options)
            self._masked[bus] = problem = self._masks[bus].masked_problem()
            pool.traffic.count_request(len(problem.digest))
            pool.traffic.count_message(len(problem.encoded))
            pool.traffic.count_message(len(problem.encoded), pool.recipient_count)
        pool.open_day({bus: problem.digest for bus, problem in self._masked.items()})

    def solve(self, targets: Targets, demand_targets: Floats) -> tuple[list[Floats], LocalSolution]:
        """Obtain verified solutions for the targets of all copies. Arrays are (bus, ...)."""
        invariant(not demand_targets.any(), "consensus ADMM has no targets for net demands")
        self._run.begin_iteration(self._buses)
        bus_targets = {
            bus: Targets(*(part[bus : bus + 1] for part in targets)) for bus in self._forms
        }
        problems = {
            bus: with_linear(
                self._masked[bus], self._masks[bus].linear(form.linear(bus_targets[bus]))
            )
            for bus, form in self._forms.items()
        }
        records = self.pool.solve_all(self._run.iteration, problems)
        site_count, interval_count = len(self._buses) + len(self._unmasked), self._interval_count
        combined = LocalSolution(
            np.zeros((site_count, 3, interval_count)),
            np.zeros((site_count, interval_count)),
            np.zeros((site_count, 2, interval_count)),
            np.zeros((site_count, 2, interval_count)),
        )
        setpoints: list[Floats] = [np.zeros(0)] * site_count
        solutions = []
        for bus, form in self._forms.items():
            x = self._masks[bus].recover(records[bus].submission.solution.values)
            solutions.append(x)
            setpoints[bus], solution = form.split_solution(x, bus_targets[bus])
            _store_solution(combined, bus, solution)
        for bus, local in self._unmasked.items():
            at_bus = Targets(*(part[bus : bus + 1] for part in targets))
            (setpoints[bus],), solution = local.solve(at_bus, np.zeros((1, 2, 1)))
            _store_solution(combined, bus, solution)
        if self._on_trace is not None:
            self._on_trace(
                ConsensusTrace(
                    self._buses,
                    targets,
                    list(self._forms.values()),
                    list(problems.values()),
                    [records[bus] for bus in self._buses],
                    solutions,
                    combined,
                )
            )
        return setpoints, combined


def _store_solution(combined: LocalSolution, bus: int, solution: LocalSolution) -> None:
    for values, part in zip(combined, solution, strict=True):
        values[bus] = part[0]


def plan_masked_consensus(
    day: Day,
    limits: Limits,
    randomness: Randomness,
    coordination: ConsensusSettings = CONSENSUS_SETTINGS,
    settings: MaskedSettings = SETTINGS,
    progress: ProgressCallback | None = None,
    faults: InjectedFaults = NO_FAULTS,
    on_trace: TraceCallback | None = None,
) -> MaskedOutcome:
    """Plan a day by consensus ADMM between neighbours, with masked local problems.

    Parameters
    ----------
    day, limits
        The day to plan, and the network limits.
    randomness
        The source of keys and masks, which last for one day.
    coordination
        The settings of consensus ADMM.
    settings
        The settings of masks, workers and validators.
    progress
        Called once per iteration; an exception from it ends the run.
    faults
        Injected misbehaviour. A silent site is excluded, and the others start again.
    on_trace
        Called with each iteration's data.
    """
    if len(day.sites) == 1:
        return MaskedOutcome(plan_central(day, limits))
    run = _RunState(faults)

    def on_iteration(entry: Progress) -> None:
        """Record an iteration, numbered across all restarts."""
        entry = entry._replace(iteration=run.iteration)
        run.history.append(entry)
        pool.residuals = (entry.primal, entry.dual)
        if progress is not None:
            progress(entry)

    with (
        ThreadPoolExecutor(settings.worker_count) as threads,
        threadpool_limits(1, user_api="blas"),
    ):
        pool = SolverPool(
            settings.worker_count, settings.fault_max, randomness, threads, faults, day
        )

        def build_solver(constants: ConsensusConstants) -> _MaskedLocalSolver:
            """Mask all local problems."""
            return _MaskedLocalSolver(
                day, constants, settings.options, pool, randomness, run, on_trace
            )

        while True:
            try:
                result = plan_consensus(
                    day, limits, coordination, on_iteration, solver_factory=build_solver
                )
                break
            except SiteSilent as silent:
                run.excluded.append(silent.index)
                pool.exclude(str(day.sites[silent.index].name))
                day = exclude_site(day, silent.index)
    pool.finish_step()
    outcome = replace(
        _explain_infeasibility(day, limits, result),
        ledger=pool.ledger,
        history=tuple(run.history),
        message_count=result.message_count + pool.traffic.message_count,
        byte_count=result.byte_count + pool.traffic.byte_count,
    )
    return MaskedOutcome(outcome, frozenset(pool.rejected_workers), tuple(run.excluded))


def _explain_infeasibility(
    day: Day, limits: Limits, outcome: CoordinationResult
) -> CoordinationResult:
    """Diagnose the day if it has no plan."""
    if outcome.status not in (RunStatus.ITERATION_LIMIT, RunStatus.INFEASIBLE):
        return outcome
    violations = outcome.violations or least_violation(day, limits)
    if not violations:
        return outcome
    infeasible = replace(outcome, status=RunStatus.INFEASIBLE, setpoints=[])
    return replace(infeasible, violations=violations)
