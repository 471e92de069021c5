"""The masked scheme with the consensus ADMM of [Sun 2024] between neighbours [masked 3.2].

The two ends of each line average their copies of its variables. Each site's whole local problem is
masked, including the copies, and the edge devices update the averages and multipliers.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np
from threadpoolctl import threadpool_limits

from veilgrid.coordination.baselines import central, least_violation
from veilgrid.coordination.loop import without
from veilgrid.coordination.neighbour.consensus import EdgeAgreement, EdgeSettings, plan_edge
from veilgrid.coordination.neighbour.local_problem import LocalSolution, Targets
from veilgrid.coordination.neighbour.local_solver import LocalProblems
from veilgrid.coordination.outcome import Coordination, Progress, ProgressSink, RunStatus
from veilgrid.errors import invariant
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.masked.in_memory import SETTINGS, MaskedSettings
from veilgrid.masked.masking.transform import Mask, MaskedProblem, MaskOptions, draw_mask
from veilgrid.masked.scheme import MaskedOutcome
from veilgrid.masked.task import with_linear
from veilgrid.masked.variants._consensus_problem import JunctionForm, junction_form
from veilgrid.masked.variants._worker_pool import Misconduct, SettledTask, SolverPool
from veilgrid.secret import Randomness

PUBLISHED = EdgeSettings(growth=1.15, memory=30)
"""The paper's settings, with the changes of [coordination 11.2] that make it converge."""

HONEST = Misconduct()


class EdgeWatched(NamedTuple):
    """The data of one iteration, for tests and audits. Lists follow the order of ``buses``."""

    buses: list[int]
    targets: Targets
    forms: list[JunctionForm]
    problems: list[MaskedProblem]
    records: list[SettledTask]
    solutions: list[Floats]
    answer: LocalSolution


WatchEdge = Callable[[EdgeWatched], None]


class SiteSilent(Exception):
    """A site does not answer; the run continues without it."""

    def __init__(self, index: int) -> None:
        super().__init__(index)
        self.index = index


@dataclass
class _Progress:
    """The iterations so far across all restarts, and the sites excluded in them."""

    misconduct: Misconduct
    history: list[Progress] = field(default_factory=list)
    excluded: list[int] = field(default_factory=list)
    iteration: int = 0

    def begin(self, members: list[int]) -> None:
        """Count the next iteration; a site that has fallen silent forces a restart."""
        self.iteration += 1
        for index, since in self.misconduct.refusing.items():
            if self.iteration >= since and index in members and index not in self.excluded:
                raise SiteSilent(index)


class _EdgeSites:
    """The masked local problems of the paper's variant.

    The substation solves its own problem. An excluded site's parent solves that site's problem from
    its known forecast.
    """

    def __init__(
        self,
        day: Day,
        agreement: EdgeAgreement,
        options: MaskOptions,
        pool: SolverPool,
        randomness: Randomness,
        course: _Progress,
        watch: WatchEdge | None,
    ) -> None:
        root = agreement.edges.tree.root
        self.pool, self._course, self._watch = pool, course, watch
        self._plain = {
            bus: LocalProblems([day.sites[bus]], agreement.terms_of(bus))
            for bus in (root, *course.excluded)
        }
        self._buses = [bus for bus in range(len(day.sites)) if bus not in self._plain]
        self._count = day.interval_count
        junctions, charging = agreement.terms.junctions, agreement.edges.charging
        self._forms = {
            bus: junction_form(day.sites[bus], junctions.one(bus), float(charging[bus]))
            for bus in self._buses
        }
        self._keys: dict[int, Mask] = {}
        self._masked: dict[int, MaskedProblem] = {}
        for bus, form in self._forms.items():
            self._keys[bus] = draw_mask(form.problem, randomness, options)
            self._masked[bus] = problem = self._keys[bus].masked()
            pool.traffic.order(len(problem.digest))
            pool.traffic.send(len(problem.octets))
            pool.traffic.send(len(problem.octets), pool.readers)
        pool.open({bus: problem.digest for bus, problem in self._masked.items()})

    def solve(self, targets: Targets, demand_targets: Floats) -> tuple[list[Floats], LocalSolution]:
        """Obtain verified solutions for the targets of all copies. Arrays are (bus, ...)."""
        invariant(not demand_targets.any(), "consensus ADMM has no targets for net demands")
        self._course.begin(self._buses)
        bus_targets = {
            bus: Targets(*(part[bus : bus + 1] for part in targets)) for bus in self._forms
        }
        problems = {
            bus: with_linear(
                self._masked[bus], self._keys[bus].linear(form.linear(bus_targets[bus]))
            )
            for bus, form in self._forms.items()
        }
        records = self.pool.settle(self._course.iteration, problems)
        site_count, interval_count = len(self._buses) + len(self._plain), self._count
        combined = LocalSolution(
            np.zeros((site_count, 3, interval_count)),
            np.zeros((site_count, interval_count)),
            np.zeros((site_count, 2, interval_count)),
            np.zeros((site_count, 2, interval_count)),
        )
        setpoints: list[Floats] = [np.zeros(0)] * site_count
        solutions = []
        for bus, form in self._forms.items():
            x = self._keys[bus].recover(records[bus].submission.solution.values)
            solutions.append(x)
            setpoints[bus], solution = form.answer(x, bus_targets[bus])
            _fill(combined, bus, solution)
        for bus, local in self._plain.items():
            at_bus = Targets(*(part[bus : bus + 1] for part in targets))
            (setpoints[bus],), solution = local.solve(at_bus, np.zeros((1, 2, 1)))
            _fill(combined, bus, solution)
        if self._watch is not None:
            self._watch(
                EdgeWatched(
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


def _fill(answer: LocalSolution, bus: int, solution: LocalSolution) -> None:
    for values, part in zip(answer, solution, strict=True):
        values[bus] = part[0]


def plan_masked_published(
    day: Day,
    limits: Limits,
    randomness: Randomness,
    coordination: EdgeSettings = PUBLISHED,
    settings: MaskedSettings = SETTINGS,
    progress: ProgressSink | None = None,
    misconduct: Misconduct = HONEST,
    watch: WatchEdge | None = None,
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
    misconduct
        Injected misbehaviour. A silent site is excluded, and the others start again.
    watch
        Called with each iteration's data.
    """
    if len(day.sites) == 1:
        return MaskedOutcome(central(day, limits))
    run = _Progress(misconduct)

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
            settings.worker_count, settings.fault_max, randomness, threads, misconduct, day
        )

        def build_solver(constants: EdgeAgreement) -> _EdgeSites:
            """Mask all local problems."""
            return _EdgeSites(day, constants, settings.options, pool, randomness, run, watch)

        while True:
            try:
                result = plan_edge(day, limits, coordination, on_iteration, local_of=build_solver)
                break
            except SiteSilent as silent:
                run.excluded.append(silent.index)
                pool.exclude(str(day.sites[silent.index].name))
                day = without(day, silent.index)
    pool.finish()
    outcome = replace(
        _explain_infeasibility(day, limits, result),
        record=pool.chain,
        history=tuple(run.history),
        message_count=result.message_count + pool.traffic.messages,
        byte_count=result.byte_count + pool.traffic.octets,
    )
    return MaskedOutcome(outcome, frozenset(pool.refused), tuple(run.excluded))


def _explain_infeasibility(day: Day, limits: Limits, outcome: Coordination) -> Coordination:
    """Diagnose the day if it has no plan."""
    if outcome.status not in (RunStatus.ITERATION_LIMIT, RunStatus.INFEASIBLE):
        return outcome
    violations = outcome.violations or least_violation(day, limits)
    if not violations:
        return outcome
    infeasible = replace(outcome, status=RunStatus.INFEASIBLE, setpoints=[])
    return replace(infeasible, violations=violations)
