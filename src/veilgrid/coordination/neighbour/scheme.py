"""Scheme ``neighbour``: coordination along the edges of the tree, computed in one process.

The default form runs the loop of exchange ADMM and estimates the traffic of doing so with sums over
subtrees; no message protocol runs. In the published form, consensus ADMM, the two ends of each edge
average their copies of flow and voltage [model 4; coordination 11.1].
"""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

from veilgrid.coordination.baselines import central
from veilgrid.coordination.coordinator import ExchangeSettings, Metric
from veilgrid.coordination.loop import Coordinated, LocalSites, Sites, coordinate
from veilgrid.coordination.neighbour._traffic_model import sweep_traffic
from veilgrid.coordination.neighbour._tree import NeighbourState
from veilgrid.coordination.neighbour.consensus import EdgeCopies, EdgeSettings, Tamper, plan_edge
from veilgrid.coordination.outcome import Coordination, ProgressSink
from veilgrid.errors import invariant
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits

__all__ = [
    "EdgeCopies",
    "EdgeSettings",
    "NeighbourSettings",
    "NeighbourState",
    "Tamper",
    "plan_neighbour",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class NeighbourSettings(ExchangeSettings):
    """How neighbours coordinate in the default form.

    ``apart_max`` is how far the two ends of an edge may be apart at the end: flows in per-unit and
    in MW or Mvar, whichever is stricter, squared voltages in per-unit squared.
    """

    iteration_count_max: int = 400
    apart_max: float = 1e-3

    def at(self, day: Day) -> "NeighbourSettings":
        """Return them with the tolerance in the day's per-unit."""
        return replace(self, apart_max=self.apart_max * min(1.0, 1.0 / day.network.base_mva))


def counted(day: Day, limits: Limits, found: Coordinated) -> Coordination:
    """Return the outcome with an estimate of the traffic that neighbours would send."""
    messages, octets = sweep_traffic(
        edge_count=len(day.sites) - 1,
        interval_count=day.interval_count,
        memory=NeighbourSettings().memory,
        found=found,
        has_limits=not limits.are_absent,
    )
    return replace(found.outcome, message_count=messages, byte_count=octets)


def plan_neighbour(
    day: Day,
    limits: Limits,
    settings: NeighbourSettings | EdgeSettings | None = None,
    start: object = None,
    progress: ProgressSink | None = None,
    tamper: Mapping[int, Tamper] | None = None,
    sites: Sites | None = None,
) -> Coordination:
    """Let neighbouring sites agree on a day.

    Parameters
    ----------
    day
        What to plan.
    limits
        Of the network; in the default form the plan keeps them to ``excess_max``.
    settings
        How to coordinate; ``None`` = defaults. :class:`EdgeSettings` asks for the published form.
    start
        ``warm`` of an earlier day's outcome; in the default form only.
    progress
        Called after each iteration.
    tamper
        What chosen sites, named by bus index, tell their neighbours instead of the truth; in the
        published form only.
    sites
        Who answers in the default form; ``None`` = the sites themselves.

    Returns
    -------
    Coordination
        In the published form ``warm`` is a :class:`NeighbourState`. ABORTED if a site fell silent.

    Raises
    ------
    InputError
        A site's own constraints contradict each other.
    """
    if len(day.sites) == 1:
        return central(day, limits)
    if isinstance(settings, EdgeSettings):
        return plan_edge(day, limits, settings, progress, tamper)
    invariant(not tamper, "sites tamper in the published form only")
    chosen = (settings or NeighbourSettings()).at(day)
    metric = Metric.of(day, limits, chosen.penalty, chosen.evenness)
    with ThreadPoolExecutor() as pool:
        own = sites or LocalSites(day, metric, pool)
        found = coordinate(day, limits, metric, own, chosen, start, progress)
    return counted(day, limits, found)
