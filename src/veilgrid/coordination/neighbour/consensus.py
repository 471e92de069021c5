"""Consensus ADMM of [Sun 2024]: both ends of each edge average their copies of its variables.

In each iteration a site solves its local problem and sends each neighbour its copies of their
shared edge. Both ends then compute ``average = (copy_p + copy_c) / 2`` and
``multiplier += penalty (copy - average)``. A copy's *target* is the value towards which the penalty
and the multiplier pull it. Information travels one edge per iteration. Messages are not verified,
and a caller may tamper with those of selected sites [model 4; coordination 11.1].
"""

from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple, Protocol

import numpy as np

from veilgrid.coordination.neighbour._anderson import IterateHistory, MixingWeights, SiteIterate
from veilgrid.coordination.neighbour._consensus_traffic_model import estimate_consensus_traffic
from veilgrid.coordination.neighbour._site import NaturalUnits
from veilgrid.coordination.neighbour._tree import VARIABLES, ConsensusState, Edges
from veilgrid.coordination.neighbour.local_problem import Junctions, LocalSolution, Targets
from veilgrid.coordination.neighbour.local_solver import (
    Infeasible,
    LocalProblems,
    LocalTerms,
    Tariff,
)
from veilgrid.coordination.outcome import (
    CoordinationResult,
    Interrupted,
    Progress,
    ProgressCallback,
    RunStatus,
)
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits, linear_flows
from veilgrid.grid.network import Floats


class EdgeCopies(NamedTuple):
    """The copies that a site sends to its neighbours in one iteration.

    Attributes
    ----------
    iteration : >= 1
    to_parent : (variable, interval), per-unit
        Copies of the edge to its parent; zero for the substation, which has none.
    to_children : (child, variable, interval), per-unit
        Copies of the edges to its children, in bus order of the tree.
    """

    iteration: int
    to_parent: Floats
    to_children: Floats


class LocalSolver(Protocol):
    """A solver for the local problems of all sites, in bus order."""

    def solve(self, targets: Targets, demand_targets: Floats) -> tuple[list[Floats], LocalSolution]:
        """Return set-points and copies for the targets of all copies."""
        ...


Tamper = Callable[[EdgeCopies], EdgeCopies | None]
"""A function that replaces a site's message, or drops it by returning ``None``.

The neighbours cannot detect the change.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsensusSettings:
    """The settings of consensus ADMM. The defaults are those of the code of [Sun 2024].

    Attributes
    ----------
    penalty_p, penalty_q, penalty_u : > 0, currency per squared unit of the variable
        The penalties on active flow, reactive flow and squared voltage of the edges at the
        substation.
    penalty_growth : > 0
        With each level of the tree, ``penalty_p`` and ``penalty_q`` are multiplied by it and
        ``penalty_u`` is divided by it.
    regulariser : >= 0, currency per squared unit of the variable
        The artificial cost ``regulariser * copy^2`` of every copy, 0.05 in the released code. It
        damps the iteration but moves the plan away from the optimum.
    tolerance : > 0, per-unit
        The run stops when both the largest difference between two copies and the largest change of
        an average are within this value.
    relaxation : in (0, 2)
        The over-relaxation factor. A value of 1 disables it.
    memory : >= 1
        The number of past iterates in Anderson acceleration. A value of 1 disables it.
    iteration_count_max : > 0
    local_tolerance : > 0
        The solver tolerance of the local problems.
    """

    penalty_p: float = 10.0
    penalty_q: float = 1.0
    penalty_u: float = 1.0
    penalty_growth: float = 1.0
    regulariser: float = 0.0
    tolerance: float = 1e-3
    relaxation: float = 1.0
    memory: int = 1
    iteration_count_max: int = 2000
    local_tolerance: float = 1e-8


def natural_units_of(day: Day, edges: Edges) -> NaturalUnits:
    """Find the natural units of a day: the largest load or range of a site, and the tariff."""
    loads = [np.abs(load).max() for site in day.sites for load in (site.load_p, site.load_q)]
    widths = [
        (site, site.upper - site.lower)
        for site in day.sites
        if site.is_flexible and bool(np.isfinite(site.upper - site.lower).all())
    ]
    power_ranges = [float((abs(site.inject_p) @ width).max()) for site, width in widths]
    power = max(float(max(loads)), max(power_ranges, default=0.0)) or 1.0
    price = float(np.median(np.abs(day.buy))) or float(np.abs(day.buy).max()) or 1.0
    network_flows = linear_flows(edges.tree, *day.demands(day.load_only))
    drop = float(np.abs(network_flows.voltage_squared - edges.tree.slack_voltage_pu**2).max())
    impedance_max = float(np.max(edges.tree.resistance_pu + edges.tree.reactance_pu))
    return NaturalUnits(power, price, drop or 2.0 * impedance_max * power or 1.0)


def _uniform_limits(limits: Limits) -> Limits:
    """Apply the tightest limits everywhere, because local problems take only constant ones."""
    correction, low, high = limits.correction, limits.squared_min, limits.squared_max
    if correction is None:
        return limits
    rating = limits.tree.rating_pu - correction.rating.max(axis=1)
    return Limits(
        tree=replace(limits.tree, rating_pu=rating),
        squared_min=None if low is None else low + float(correction.low.max()),
        squared_max=None if high is None else high - float(correction.high.max()),
    )


@dataclass(frozen=True, kw_only=True)
class ConsensusConstants:
    """The public constants of a run of consensus ADMM.

    Attributes
    ----------
    penalty : (edge, variable), currency per squared unit of the variable
    """

    settings: ConsensusSettings
    edges: Edges
    units: NaturalUnits
    tariff: Tariff
    limits: Limits
    penalty: Floats

    @classmethod
    def of(cls, day: Day, limits: Limits, settings: ConsensusSettings) -> "ConsensusConstants":
        """Compute the constants for a day."""
        edges = Edges(tree=day.network.tree)
        depth_factor = settings.penalty_growth ** (edges.depth - 1.0)
        penalty = np.stack(
            [
                settings.penalty_p * depth_factor,
                settings.penalty_q * depth_factor,
                settings.penalty_u / depth_factor,
            ],
            axis=1,
        )
        return cls(
            settings=settings,
            edges=edges,
            units=natural_units_of(day, edges),
            tariff=Tariff(day.buy, day.sell),
            limits=_uniform_limits(limits),
            penalty=penalty,
        )

    @property
    def regularised_penalty(self) -> Floats:
        """The sum of the penalty and the regularisation term, (edge, variable)."""
        return np.asarray(self.penalty + 2.0 * self.settings.regulariser)

    @cached_property
    def terms(self) -> LocalTerms:
        """The terms of all local problems, in bus order. Net demands have no copies here."""
        edges = self.edges
        buses = np.arange(len(edges.tree), dtype=np.int64)
        return LocalTerms(
            edges.tree,
            Junctions.of(edges, self.limits, self.regularised_penalty, buses),
            np.zeros(len(buses)),
            edges.charging,
            self.tariff,
            self.units,
            self.settings.local_tolerance,
        )

    def terms_of(self, bus: int) -> LocalTerms:
        """Return the terms of one site's local problem."""
        return self.terms._replace(
            junctions=self.terms.junctions.select(bus),
            demand_penalty=np.zeros(1),
            charging=self.edges.charging[bus : bus + 1],
        )

    def create_history(self, bus: int) -> IterateHistory:
        """Return an empty acceleration history for one site."""
        edge = int(self.edges.parent_edge[bus])
        return IterateHistory(
            self.penalty[edge] if edge >= 0 else np.ones(VARIABLES),
            self.penalty[self.edges.parent == bus],
            1.0,
            self.units.price * self.units.power,
            self.settings.memory,
        )


@dataclass(frozen=True, kw_only=True)
class ConsensusIterate:
    """The iterate from which an iteration starts.

    Attributes
    ----------
    average : (edge, variable, interval)
    multiplier : (edge, end=2, variable, interval)
        The multipliers at the child's end and at the parent's end, which sum to zero.
    """

    average: Floats
    multiplier: Floats


class ConsensusStep(NamedTuple):
    """The result of one iteration.

    ``copies`` is (edge, end=2, variable, interval), child's end first, as sent to the neighbour.
    ``setpoints`` and ``solution`` are the sites' true solutions.
    """

    next_iterate: ConsensusIterate
    setpoints: list[Floats]
    copies: Floats
    solution: LocalSolution


LocalSolverFactory = Callable[[ConsensusConstants], LocalSolver]
"""A factory that builds the local solver from the constants of a run."""


class ConsensusAdmm:
    """Consensus ADMM vectorised over all sites of a day. Each :meth:`step` is one iteration.

    The keys of ``tamper`` are bus indices.
    """

    def __init__(
        self,
        day: Day,
        limits: Limits,
        settings: ConsensusSettings,
        pool: ThreadPoolExecutor | None = None,
        tamper: Mapping[int, Tamper] | None = None,
        solver_factory: LocalSolverFactory | None = None,
    ) -> None:
        self.constants = ConsensusConstants.of(day, limits, settings)
        self.edges = self.constants.edges
        self._local_solver: LocalSolver
        if solver_factory is None:
            self._local_solver = LocalProblems(list(day.sites), self.constants.terms, pool)
        else:
            self._local_solver = solver_factory(self.constants)
        self._buy = day.buy
        self._child_edges = [
            np.flatnonzero(self.edges.parent == bus) for bus in range(len(day.sites))
        ]
        self._mixing = MixingWeights(settings.memory)
        self._histories = [self.constants.create_history(bus) for bus in range(len(day.sites))]
        self._tamper = dict(tamper or {})
        self._iteration = 0
        self.acceleration_sizes: list[tuple[int, int]] = []
        """For each iteration, the number of inner products sent up and of weights sent down."""

    def flat_start(self) -> ConsensusIterate:
        """Return a flat start, with zero flows and active power priced at the tariff."""
        edges, interval_count = self.edges, len(self._buy)
        average = np.zeros((len(edges), VARIABLES, interval_count))
        average[:, 2] = edges.tree.slack_voltage_pu**2
        multiplier = np.zeros((len(edges), 2, VARIABLES, interval_count))
        multiplier[:, 0, 0] = self._buy
        multiplier[:, 1, 0] = -self._buy
        return ConsensusIterate(average=average, multiplier=multiplier)

    def _targets(self, iterate: ConsensusIterate) -> tuple[Targets, Floats]:
        """Return the targets of all sites, and those at the parent's end of each edge."""
        penalty = self.constants.regularised_penalty[:, :, np.newaxis]
        weighted_average = self.constants.penalty[:, :, np.newaxis] * iterate.average
        child = (weighted_average - iterate.multiplier[:, 0]) / penalty
        parent = (weighted_average - iterate.multiplier[:, 1]) / penalty
        site_targets = np.zeros((len(self.edges.tree), *child.shape[1:]))
        site_targets[self.edges.child] = child
        total = self.constants.terms.junctions.voltage_penalty[:, np.newaxis]
        voltage = self.edges.sum_over_children(penalty[:, 2] * parent[:, 2])
        voltage = voltage / np.where(total > 0.0, total, 1.0)
        return Targets(site_targets, self.edges.sum_over_children(parent[:, :2]), voltage), parent

    def step(self, iterate: ConsensusIterate) -> ConsensusStep | None:
        """Solve all local problems, average the copies and update the multipliers.

        Returns ``None`` if a site sends nothing, because its neighbours then cannot continue.
        """
        edges, relaxation = self.edges, self.constants.settings.relaxation
        penalty = self.constants.penalty[:, :, np.newaxis]
        flow_penalty = self.constants.regularised_penalty[:, :2, np.newaxis]
        targets, parent_targets = self._targets(iterate)
        setpoints, solution = self._local_solver.solve(targets, np.zeros((len(edges.tree), 2, 1)))
        flow = parent_targets[:, :2] - solution.price[edges.parent] / flow_penalty
        parent_copies = np.concatenate(
            [flow, solution.voltage[edges.parent][:, np.newaxis]], axis=1
        )
        copies = np.stack([solution.parent_edge[edges.child], parent_copies], axis=1)
        self._iteration += 1
        history_length = len(self._histories[0]) + 1 if self.constants.settings.memory > 1 else 0
        self.acceleration_sizes.append((min(history_length, self.constants.settings.memory), 1))
        for bus, tamper in self._tamper.items():
            if not self._apply_tampering(bus, tamper, copies):
                return None
        relaxed = relaxation * copies + (1.0 - relaxation) * iterate.average[:, np.newaxis]
        average = (relaxed[:, 0] + relaxed[:, 1]) / 2.0
        update = penalty[:, np.newaxis] * (relaxed - average[:, np.newaxis])
        next_iterate = ConsensusIterate(average=average, multiplier=iterate.multiplier + update)
        return ConsensusStep(next_iterate, setpoints, copies, solution)

    def _apply_tampering(self, bus: int, tamper: Tamper, copies: Floats) -> bool:
        """Replace a site's copies by its tampered message, and return whether it sent one."""
        edge, child_edges = self.edges.parent_edge[bus], self._child_edges[bus]
        parent_copies = copies[edge, 0] if edge >= 0 else np.zeros_like(copies[0, 0])
        message = tamper(EdgeCopies(self._iteration, parent_copies.copy(), copies[child_edges, 1]))
        if message is None:
            return False
        if edge >= 0:
            copies[edge, 0] = message.to_parent
        copies[child_edges, 1] = message.to_children
        return True

    def advance(self, iterate: ConsensusIterate, last_step: ConsensusStep) -> ConsensusIterate:
        """Return the next iterate, by mixing with past iterates or by undoing a bad step.

        Inner products are summed up the tree in the order that a distributed run would use.
        """
        if self.constants.settings.memory == 1:
            return last_step.next_iterate
        buses = range(len(self._histories))
        inner_products = np.array(
            [
                self._histories[b].push(
                    self._site_iterate(iterate, b), self._site_iterate(last_step.next_iterate, b)
                )
                for b in buses
            ]
        )
        weights = self._mixing.update(
            self.edges.sum_over_subtrees(inner_products)[self.edges.tree.root]
        )
        self.acceleration_sizes[-1] = (inner_products.shape[1], len(weights))
        interval_count = len(self._buy)
        site_iterates = [
            history.mix(weights, interval_count)
            if len(weights)
            else history.undo_step(interval_count)
            for history in self._histories
        ]
        multiplier = np.empty_like(iterate.multiplier)
        for bus, site_iterate in enumerate(site_iterates):
            multiplier[self._child_edges[bus], 1] = site_iterate.child_multiplier
        multiplier[:, 0] = [site_iterates[bus].multiplier for bus in self.edges.child]
        average = np.array([site_iterates[bus].average for bus in self.edges.child])
        return ConsensusIterate(average=average, multiplier=multiplier)

    def _site_iterate(self, iterate: ConsensusIterate, bus: int) -> SiteIterate:
        edge, child_edges = self.edges.parent_edge[bus], self._child_edges[bus]
        zeros = np.zeros_like(iterate.average[0])
        return SiteIterate(
            average=iterate.average[edge] if edge >= 0 else zeros,
            multiplier=iterate.multiplier[edge, 0] if edge >= 0 else zeros,
            child_average=iterate.average[child_edges],
            child_multiplier=iterate.multiplier[child_edges, 1],
            demand=zeros[:2],
            demand_multiplier=zeros[:2],
        )

    def residuals(
        self, iterate: ConsensusIterate, last_step: ConsensusStep
    ) -> tuple[float, float, float]:
        """Return the primal residual, the largest change of an average, and the dual residual."""
        primal = float(np.abs(last_step.copies[:, 0] - last_step.copies[:, 1]).max())
        average_change = np.abs(last_step.next_iterate.average - iterate.average)
        penalty = self.constants.penalty[:, :2, np.newaxis]
        return primal, float(average_change.max()), float((penalty * average_change[:, :2]).max())


def plan_consensus(
    day: Day,
    limits: Limits,
    settings: ConsensusSettings,
    progress: ProgressCallback | None = None,
    tamper: Mapping[int, Tamper] | None = None,
    solver_factory: LocalSolverFactory | None = None,
) -> CoordinationResult:
    """Plan a day by consensus ADMM between neighbours, as in [Sun 2024].

    Parameters
    ----------
    day, limits
        The day to plan and its network limits. As in the paper, the stopping rule ignores limits.
    settings
        The ADMM settings.
    progress
        Called after each iteration.
    tamper
        Functions that replace the messages of selected sites, by bus index.
    solver_factory
        A factory for the local solver, if the sites do not solve their problems themselves.

    Returns
    -------
    CoordinationResult
        ``setpoints`` holds the sites' true solutions, and ``warm`` is a
        :class:`ConsensusState` with the final averages and multipliers. The status is ABORTED if a
        site stopped responding, in which case the history ends with the previous iteration.
    """
    with ThreadPoolExecutor() as pool:
        admm = ConsensusAdmm(day, limits, settings, pool, tamper, solver_factory)
        iterate, last_step = admm.flat_start(), None
        history: list[Progress] = []
        status = RunStatus.ITERATION_LIMIT
        try:
            while len(history) < settings.iteration_count_max:
                next_step = admm.step(iterate)
                if next_step is None:
                    status = RunStatus.ABORTED
                    break
                last_step = next_step
                primal, average_change, dual = admm.residuals(iterate, last_step)
                cost = day.cost(last_step.setpoints)
                history.append(Progress(len(history) + 1, primal, dual, cost))
                if progress is not None:
                    progress(history[-1])
                if max(primal, average_change) <= settings.tolerance:
                    status = RunStatus.CONVERGED
                    break
                iterate = admm.advance(iterate, last_step)
        except Interrupted:
            status = RunStatus.ABORTED
        except Infeasible:
            status = RunStatus.INFEASIBLE
    return _consensus_outcome(day, admm, status, last_step, tuple(history))


def _consensus_outcome(
    day: Day,
    admm: ConsensusAdmm,
    status: RunStatus,
    last_step: ConsensusStep | None,
    history: tuple[Progress, ...],
) -> CoordinationResult:
    edges, sizes = admm.edges, admm.acceleration_sizes[: len(history)]
    is_finished = status in (RunStatus.CONVERGED, RunStatus.ITERATION_LIMIT)
    message_count, byte_count = estimate_consensus_traffic(
        len(edges), day.interval_count, sizes, status if is_finished else ""
    )
    if last_step is None or status is RunStatus.INFEASIBLE:
        price = np.tile(day.buy, (len(day.sites), 1))
        return CoordinationResult(
            status=status,
            setpoints=[] if status is RunStatus.INFEASIBLE else day.load_only,
            price_p=price,
            price_q=np.zeros_like(price),
            history=history,
            message_count=message_count,
            byte_count=byte_count,
        )
    state = ConsensusState(
        child=edges.child,
        parent=edges.parent,
        average=last_step.next_iterate.average,
        multiplier=last_step.next_iterate.multiplier[:, 0],
        price=last_step.solution.price,
        buy=day.buy,
    )
    return CoordinationResult(
        status=status,
        setpoints=last_step.setpoints,
        price_p=last_step.solution.price[:, 0],
        price_q=last_step.solution.price[:, 1],
        history=history,
        message_count=message_count,
        byte_count=byte_count,
        warm=state,
    )
