"""Scheme ``neighbour``: coordination along the edges of the tree, computed in one process.

The default form runs the loop of exchange ADMM and estimates the traffic of doing so with sums over
subtrees; no message protocol runs. In the alternative form, the consensus ADMM of [Sun 2024], the
two ends of each edge average their copies of flow and voltage [model 4; coordination 11.1].
"""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from veilgrid.coordination.baselines import plan_central
from veilgrid.coordination.coordinator import ExchangeSettings, Penalties
from veilgrid.coordination.loop import (
    CoordinationRun,
    LocalSubproblemSolver,
    SubproblemSolver,
    coordinate,
)
from veilgrid.coordination.neighbour._traffic_model import estimate_sweep_traffic
from veilgrid.coordination.neighbour._tree import ConsensusState
from veilgrid.coordination.neighbour.consensus import (
    ConsensusSettings,
    EdgeCopies,
    Tamper,
    plan_consensus,
)
from veilgrid.coordination.outcome import CoordinationResult, ProgressCallback
from veilgrid.errors import invariant
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits

__all__ = [
    "ConsensusSettings",
    "ConsensusState",
    "EdgeCopies",
    "NeighbourSettings",
    "Tamper",
    "plan_neighbour",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class NeighbourSettings(ExchangeSettings):
    """The settings of the default form of the scheme ``neighbour``.

    ``deviation_max`` is the largest final mismatch between the two ends of an edge. For flows it
    applies in per-unit and in MW or Mvar, whichever is stricter, and for squared voltages in
    per-unit squared.
    """

    iteration_count_max: int = 400
    deviation_max: float = 1e-3

    def in_per_unit(self, day: Day) -> "NeighbourSettings":
        """Return the settings with ``deviation_max`` converted to the day's per-unit system."""
        return replace(
            self, deviation_max=self.deviation_max * min(1.0, 1.0 / day.network.base_mva)
        )


def with_traffic_estimate(day: Day, limits: Limits, run: CoordinationRun) -> CoordinationResult:
    """Return the outcome with an estimate of the traffic that neighbours would send."""
    message_count, byte_count = estimate_sweep_traffic(
        edge_count=len(day.sites) - 1,
        interval_count=day.interval_count,
        memory=NeighbourSettings().memory,
        run=run,
        has_limits=not limits.are_absent,
    )
    return replace(run.outcome, message_count=message_count, byte_count=byte_count)


def plan_neighbour(
    day: Day,
    limits: Limits,
    settings: NeighbourSettings | ConsensusSettings | None = None,
    start: object = None,
    progress: ProgressCallback | None = None,
    tamper: Mapping[int, Tamper] | None = None,
    sites: SubproblemSolver | None = None,
) -> CoordinationResult:
    """Plan a day by coordination between neighbouring sites.

    Parameters
    ----------
    day
        The day to plan.
    limits
        The network limits. In the default form, the plan satisfies them to within
        ``violation_max``.
    settings
        The settings, or ``None`` for the defaults. :class:`ConsensusSettings` selects consensus
        ADMM.
    start
        The ``warm`` attribute of an earlier day's outcome. Only the default form uses it.
    progress
        Called after each iteration.
    tamper
        Functions that replace the messages of selected sites, by bus index. Only consensus ADMM
        supports them.
    sites
        The subproblem solver of the default form, or ``None`` to solve in this process.

    Returns
    -------
    CoordinationResult
        With consensus ADMM, ``warm`` is a :class:`ConsensusState`. The status is ABORTED if a
        site stopped responding.

    Raises
    ------
    InputError
        The constraints of a site are infeasible.
    """
    if len(day.sites) == 1:
        return plan_central(day, limits)
    if isinstance(settings, ConsensusSettings):
        return plan_consensus(day, limits, settings, progress, tamper)
    invariant(not tamper, "only consensus ADMM supports tampering")
    scaled_settings = (settings or NeighbourSettings()).in_per_unit(day)
    penalties = Penalties.of(
        day, limits, scaled_settings.penalty, scaled_settings.penalty_uniformity
    )
    with ThreadPoolExecutor() as pool:
        solver = sites or LocalSubproblemSolver(day, penalties, pool)
        run = coordinate(day, limits, penalties, solver, scaled_settings, start, progress)
    return with_traffic_estimate(day, limits, run)
