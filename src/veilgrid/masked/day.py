"""Scheme ``masked``: a day whose site problems are solved masked, by third parties.

The flow of a day [masked 3]: bids are masked and registered by digest; each iteration an offer
becomes one c' a site, its worker solves and signs, validators verify from the masked data, the
accepted solution is recorded, and whoever coordinates recovers net demands - with the recovery rows
that it holds - and moves prices. At the end each edge device recovers its own set-points.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

from threadpoolctl import threadpool_limits

from veilgrid.coordination.exchange import Balance, ExchangeSettings, Metric
from veilgrid.coordination.loop import coordinate
from veilgrid.coordination.neighbour import NeighbourSettings, counted
from veilgrid.coordination.outcome import Progress, ProgressSink
from veilgrid.coordination.reference import central
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.masked.mask import MaskOptions
from veilgrid.masked.record import HONEST, MaskedOutcome, Misconduct, Watched
from veilgrid.masked.sites import MaskedSites
from veilgrid.masked.solver_pool import SolverPool
from veilgrid.secret import Randomness


@dataclass(frozen=True, kw_only=True)
class MaskedSettings:
    """How a masked day runs.

    Attributes
    ----------
    exchange
        Of the coordination; :class:`NeighbourSettings` = neighbours do it among themselves: states
        add up the tree, prices come down, and each parent holds the recovery rows of its children
        [masked 3.1].
    options
        Of the masks.
    worker_count : >= 1
    fault_max : >= 0
        f of ``3f + 1`` validators.
    is_recorded
        Whether tasks, claims and verdicts go on a ledger; else votes are only counted.
    """

    exchange: ExchangeSettings = field(default_factory=ExchangeSettings)
    options: MaskOptions = field(default_factory=MaskOptions)
    worker_count: int = 2
    fault_max: int = 1
    is_recorded: bool = False


def plan_masked(
    day: Day,
    limits: Limits,
    randomness: Randomness,
    settings: MaskedSettings = MaskedSettings(),
    start: object = None,
    progress: ProgressSink | None = None,
    misconduct: Misconduct = HONEST,
    watch: Callable[[Watched], None] | None = None,
) -> MaskedOutcome:
    """Plan a day in the scheme ``masked``.

    Parameters
    ----------
    day, limits
        What to plan and within which limits.
    randomness
        For keys and masks; the plan depends on it within the tolerance only.
    settings
        How.
    start
        ``warm`` of the last day's outcome; anything else starts from the tariff.
    progress
        Called once an iteration; an exception from it ends the run.
    misconduct
        Who departs from the protocol. A silent site is excluded and the others go on.
    watch
        Called with each iteration's data.
    """
    if len(day.sites) == 1:
        return MaskedOutcome(central(day, limits), (), ())
    exchange = settings.exchange
    among_neighbours = isinstance(exchange, NeighbourSettings)
    if isinstance(exchange, NeighbourSettings):
        exchange = exchange.at(day)
    metric = Metric.of(day, limits, exchange.penalty, exchange.evenness)

    def noted(entry: Progress) -> None:
        """Note what the record of the step under way says."""
        pool.residuals = (entry.primal, entry.dual)
        if progress is not None:
            progress(entry)

    # Workers share the cores already; threads inside their small products would only fight.
    with (
        ThreadPoolExecutor(settings.worker_count) as threads,
        threadpool_limits(1, user_api="blas"),
    ):
        pool = SolverPool(
            settings.worker_count,
            settings.fault_max,
            randomness,
            threads,
            misconduct,
            day,
            is_recorded=settings.is_recorded,
        )
        penalties = metric.active, metric.reactive
        sites = MaskedSites(day, *penalties, settings.options, pool, randomness, misconduct, watch)
        by_day = replace(exchange, balance=Balance.BY_DAY)
        found = coordinate(day, limits, metric, sites, by_day, start, noted)
        pool.finish()
    outcome = counted(day, limits, found) if among_neighbours else found.outcome
    outcome = replace(
        outcome,
        message_count=outcome.message_count + pool.traffic.messages,
        byte_count=outcome.byte_count + pool.traffic.octets,
        record=pool.chain,
    )
    named = tuple(dict.fromkeys(sites.named))
    return MaskedOutcome(outcome, tuple(pool.refused), found.excluded, named)
