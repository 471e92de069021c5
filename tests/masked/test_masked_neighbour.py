"""Masked days with coordination between neighbours, whose problems third parties solve."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache

import numpy as np
import pytest
from scipy import sparse

from tests.masked.test_masked import LIAR, SIX, gap_to_central, liars, plain_answers, yingkou
from veilgrid.coordination import site_step
from veilgrid.coordination.coordinator import BalancingMode, Penalties, PricesAndTargets
from veilgrid.coordination.loop import (
    LocalSubproblemSolver,
    SubproblemKind,
    coordinate,
    exclude_site,
)
from veilgrid.coordination.neighbour import _site
from veilgrid.coordination.neighbour.local_problem import Targets
from veilgrid.coordination.neighbour.scheme import (
    ConsensusSettings,
    NeighbourSettings,
    plan_neighbour,
)
from veilgrid.coordination.outcome import RunStatus
from veilgrid.coordination.site_step import SiteSolutions
from veilgrid.errors import InputError, RunAborted
from veilgrid.grid.lindistflow import Limits
from veilgrid.ledger.pbft.export import check_export
from veilgrid.masked.in_memory import MaskedSettings
from veilgrid.masked.masking.dense_solver import DenseSolution
from veilgrid.masked.masking.transform import FULL_MASKING, MaskOptions
from veilgrid.masked.scheme import IterationTrace, plan_masked
from veilgrid.masked.task import WorkerSolution
from veilgrid.masked.variants._worker_pool import InjectedFaults
from veilgrid.masked.variants.masked_consensus import ConsensusTrace, plan_masked_consensus
from veilgrid.plan.pipeline import plan_day
from veilgrid.qp.problem import QuadraticProgram
from veilgrid.qp.solve import RepeatedSolver, SolveSettings, solve
from veilgrid.secret import SeededRandomness
from veilgrid.study.leakage.unmasking import slacks
from veilgrid.study.simulation.adversaries import role_factories
from veilgrid.study.simulation.faults import ByzantineNode

PLAIN = MaskOptions()
SHORT = ConsensusSettings(iteration_count_max=12, local_tolerance=1e-12)
"""The released settings need thousands of iterations; each one is a test by itself."""


def planned(scenario, coordination, options=PLAIN, **more):
    day, limits = scenario.day(), Limits.of(scenario.network)
    seen: list[IterationTrace] = []
    edges: list[ConsensusTrace] = []
    draw = SeededRandomness(7)
    if isinstance(coordination, ConsensusSettings):
        settings = MaskedSettings(options=options)
        outcome = plan_masked_consensus(
            day, limits, draw, coordination, settings, on_trace=edges.append, **more
        )
    else:
        settings = MaskedSettings(exchange=coordination, options=options)
        outcome = plan_masked(day, limits, draw, settings, on_trace=seen.append, **more)
    return day, limits, outcome, seen, edges


@cache
def published(options: MaskOptions):
    return planned(SIX, SHORT, options)


@pytest.fixture(scope="module")
def swept():
    return planned(SIX, NeighbourSettings())


def test_a_day_swept_masked_ends_at_the_optimum(swept) -> None:
    day, limits, outcome, seen, _ = swept
    plan = outcome.coordination
    assert plan.status is RunStatus.CONVERGED
    assert plan.iteration_count <= 150
    assert abs(gap_to_central(day, limits, outcome)) <= 2e-4
    assert not outcome.rejected_workers
    assert not outcome.excluded
    assert [entry.iteration for entry in plan.history] == list(range(1, plan.iteration_count + 1))
    assert {entry.kind for entry in seen} == {"tariff", "near"}


def test_swept_iterates_are_those_of_plain_subproblems(swept) -> None:
    """The test oracle is the same as for exchange ADMM."""
    day, limits, _, seen, _ = swept
    near = [entry for entry in seen if entry.kind == "near"]
    assert len(near) > 10
    for kind, masked, plain, _ in plain_answers(day, limits, near[:20], NeighbourSettings()):
        assert kind == "near"
        assert masked == pytest.approx(plain, abs=1e-6)


def exact(program: QuadraticProgram, _backend: str, _settings: SolveSettings) -> RepeatedSolver:
    return RepeatedSolver(program, "clarabel", SolveSettings(tolerance=1e-12))


def test_the_whole_run_is_that_of_neighbours_who_solve_for_themselves(monkeypatch) -> None:
    """Best responses are not unique. Given the same ones, all iterates are equal."""
    monkeypatch.setattr(site_step, "RepeatedSolver", exact)
    settings = NeighbourSettings(iteration_count_max=15)
    day, limits, outcome, seen, _ = planned(SIX, settings)
    first, members = seen[0], [day.sites[i] for i in day.flexible]

    class Replayed(LocalSubproblemSolver):
        def solve(
            self, kind: SubproblemKind, iterate: PricesAndTargets, iteration: int
        ) -> SiteSolutions:
            result = super().solve(kind, iterate, iteration)
            if kind is not SubproblemKind.TARIFF_RESPONSE:
                return result
            local = [
                x[: len(site.linear)] for x, site in zip(first.solutions, members, strict=True)
            ]
            return SiteSolutions(local, first.demand_p, first.demand_q)

    by_day = replace(settings.in_per_unit(day), balance=BalancingMode.BY_DAY)
    metric = Penalties.of(day, limits, settings.penalty, settings.penalty_uniformity)
    with ThreadPoolExecutor(2) as pool:
        plain = coordinate(day, limits, metric, Replayed(day, metric, pool), by_day).outcome
    ours = np.array([entry.primal for entry in outcome.coordination.history])
    theirs = np.array([entry.primal for entry in plain.history])
    assert len(ours) == 15
    np.testing.assert_allclose(ours, theirs, atol=1e-6, rtol=0)
    np.testing.assert_allclose(
        outcome.coordination.warm.target_p, plain.warm.target_p, atol=1e-6, rtol=0
    )


@pytest.mark.parametrize("options", [MaskOptions(), FULL_MASKING], ids=["plain", "all"])
def test_the_published_form_has_the_iterates_of_unmasked_neighbours(
    options: MaskOptions, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error in copies, averages or residuals would propagate to all later iterations."""
    monkeypatch.setattr(_site, "BACKEND", "clarabel")  # a more accurate reference
    day, limits, outcome, _, _ = published(options)
    plain = plan_neighbour(day, limits, SHORT)
    ours = [(entry.primal, entry.cost) for entry in outcome.coordination.history]
    theirs = [(entry.primal, entry.cost) for entry in plain.history]
    np.testing.assert_allclose(
        [primal for primal, _ in ours], [primal for primal, _ in theirs], atol=1e-6, rtol=0
    )
    assert outcome.coordination.status is plain.status is RunStatus.ITERATION_LIMIT
    state, expected = outcome.coordination.warm, plain.warm
    np.testing.assert_allclose(state.average, expected.average, atol=1e-6, rtol=0)
    np.testing.assert_allclose(state.multiplier, expected.multiplier, atol=1e-6, rtol=0)


def test_a_masked_local_problem_is_the_local_problem() -> None:
    """An independent solver gets the same copies from the unmasked standard form."""
    _, _, _, _, edges = published(PLAIN)
    seen = edges[-1]
    for k, bus in enumerate(seen.buses):
        form = seen.forms[k]
        local = Targets(*(part[bus : bus + 1] for part in seen.targets))
        plain = form.problem
        program = QuadraticProgram(
            quadratic=sparse.csc_matrix(plain.quadratic),
            linear=form.linear(local),
            matrix=sparse.csc_matrix(sparse.vstack([plain.equality_matrix, plain.matrix])),
            lower=np.concatenate([plain.equality_rhs, np.full(len(plain.bound), -np.inf)]),
            upper=np.concatenate([plain.equality_rhs, plain.bound]),
        )
        x = solve(program, "clarabel", SolveSettings(tolerance=1e-12)).x
        np.testing.assert_allclose(
            seen.solutions[k][form.coupling], x[form.coupling], atol=2e-6, rtol=0
        )
        assert slacks(seen.problems[k], seen.records[k].submission.solution.values) == (
            pytest.approx(plain.bound - plain.matrix @ seen.solutions[k], abs=1e-9)
        )


def lie(submission: WorkerSolution) -> WorkerSolution:
    moved = DenseSolution(
        y=submission.solution.y + 10**6, multipliers=submission.solution.multipliers
    )
    return WorkerSolution(submission.commitment, moved)


def test_a_worker_that_cheats_is_barred_in_the_published_form_too() -> None:
    few = replace(SHORT, iteration_count_max=2)
    _, _, outcome, _, _ = planned(SIX, few, faults=InjectedFaults(workers={"worker-1": lie}))
    assert outcome.rejected_workers == {"worker-1"}
    both = InjectedFaults(workers={"worker-1": lie, "worker-2": lie})
    with pytest.raises(RunAborted, match="no worker"):
        planned(SIX, few, faults=both)


def test_a_silent_site_is_excluded_and_the_others_begin_anew() -> None:
    """Without a ledger, one silent site stalls the neighbours permanently."""
    factories = liars("silent", LIAR, since=3)
    day, limits, outcome, _, _ = planned(SIX, NeighbourSettings(), factories=factories)
    plan = outcome.coordination
    assert plan.status is RunStatus.CONVERGED
    assert outcome.excluded == (3,)
    assert plan.setpoints[3] == pytest.approx(day.sites[3].uncontrolled)
    assert limits.excess(day.flows(plan.setpoints)).max() <= 1e-6
    numbers = [entry.iteration for entry in plan.history]
    assert numbers == sorted(set(numbers))
    plan.ledger.record_settlement({str(site.name): 0 for site in day.sites})
    assert check_export(plan.ledger.export(), "ledger.json").problems == ()


def test_among_neighbours_who_cheats_is_treated_as_under_a_coordinator() -> None:
    factories = role_factories(
        [
            ByzantineNode(node=LIAR, kind="falsifying"),
            ByzantineNode(node="worker-1", kind="infeasible"),
        ]
    )
    day, limits, outcome, _, _ = planned(SIX, NeighbourSettings(), factories=factories)
    assert (outcome.excluded, outcome.rejected_workers) == ((3,), {"worker-1"})
    assert abs(gap_to_central(exclude_site(day, 3), limits, outcome)) <= 2e-4
    with pytest.raises(RunAborted, match="no worker"):
        planned(SIX, NeighbourSettings(), factories=liars("infeasible", "worker-1", "worker-2"))


def test_the_operator_runs_each_coordination(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("veilgrid.masked.variants.masked_consensus.CONSENSUS_SETTINGS", SHORT)
    result = plan_day(SIX.day(), "masked", randomness=SeededRandomness(1), coordination="neighbour")
    assert result.is_as_wanted
    with pytest.raises(InputError, match="has no such variant"):
        plan_day(SIX.day(), "central", coordination="neighbour")


@pytest.mark.slow
def test_a_yingkou_day_is_swept_masked() -> None:
    day, limits, outcome, _, _ = planned(yingkou("06"), NeighbourSettings())
    assert outcome.coordination.status is RunStatus.CONVERGED
    assert outcome.coordination.iteration_count <= 150
    assert abs(gap_to_central(day, limits, outcome)) <= 2e-4
