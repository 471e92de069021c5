"""The two baselines of a backtest: stand-alone operation, and the perfect-foresight optimum.

In stand-alone operation each site (the load and devices of one bus) only maximises its
self-consumption. A session is one stay of a car, or one daily time window of an appliance.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, Final

from veilgrid.backtesting.flows import FlowRecord
from veilgrid.backtesting.operation import operate_alone
from veilgrid.backtesting.planning import site_models, without_network_limits
from veilgrid.control.policy import site_terms
from veilgrid.coordination.baselines import central
from veilgrid.coordination.outcome import Coordination
from veilgrid.errors import InputError
from veilgrid.forecast.rolling import cut, has_window, horizon_end, relax_unreachable
from veilgrid.grid.contract import charges_of
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.loss_margins import with_whole_ratings
from veilgrid.grid.network import Floats
from veilgrid.plan.integer_choices import Choosing, coordinated
from veilgrid.scenario.scenario import Scenario

WINDOW_DAYS: Final = 7
"""The baselines advance by this many days at a time, which bounds their memory."""

OVERLAP_HOURS: Final = 48
"""The optimisation with perfect foresight looks this many hours beyond each chunk."""


@dataclass(frozen=True)
class Period:
    """The days of a backtest.

    Attributes
    ----------
    sessions
        The recorded scenario, with its windows expanded to sessions.
    bounds
        The first interval of each day, and the end of the last day.
    members
        Indices of the buses that have a load or a device.
    """

    sessions: Scenario
    bounds: tuple[int, ...]
    members: tuple[int, ...]

    def record(self, scenario: Scenario) -> FlowRecord:
        """Return an empty record for the period."""
        return FlowRecord(scenario, self.bounds[0], self.bounds[-1])

    def windows(self, days: int) -> Iterator[tuple[int, int]]:
        """Yield the start and the end of consecutive groups of days."""
        for index in range(0, len(self.bounds) - 1, days):
            yield self.bounds[index], self.bounds[min(index + days, len(self.bounds) - 1)]

    def horizon(
        self, start: int, end: int, look_ahead_hours: float, record: FlowRecord
    ) -> Scenario:
        """Cut a horizon that continues a record. Final energies apply at the end of the period."""
        stop = min(horizon_end(self.sessions, end, look_ahead_hours), self.bounds[-1])
        chunk = cut(self.sessions, start, stop, record.state_mwh, record.peak_mw)
        if stop == self.bounds[-1]:
            return chunk
        devices: list[Any] = list(chunk.devices)
        for index, device in enumerate(devices):
            if getattr(device, "energy_final_min_mwh", 0.0) and not has_window(device):
                devices[index] = replace(device, energy_final_min_mwh=0.0)
        return replace(chunk, devices=tuple(devices))


def run_alone(period: Period, record: FlowRecord, advance: Callable[[int], None]) -> None:
    """Record the period with batteries that follow their own meter and no other control."""
    for start, end in period.windows(WINDOW_DAYS):
        chunk = period.horizon(start, end, 0, record)
        day = chunk.day()
        models, terms = site_models(chunk, day, period.members), site_terms(chunk, day)
        setpoints = {bus: operate_alone(models[bus], terms[bus], end - start) for bus in models}
        record.add(chunk, start, models, setpoints)
        advance(end - start)


def run_perfect(period: Period, record: FlowRecord, advance: Callable[[int], None]) -> list[int]:
    """Record the optimum for the real data; return the starts of chunks that violate a limit.

    On/off decisions are relaxed, so with them the result is a lower bound on the cost. A week in
    which selling pays more than buying costs has no useful relaxation. It is planned day by day
    with the integer decisions of the central scheme, which are close to optimal.
    """
    infeasible_starts = []
    for start, end, overlap_hours in _perfect_windows(period):
        chunk = relax_unreachable(period.horizon(start, end, overlap_hours, record))[0]
        day, is_relaxed = chunk.day(), not _pays_to_sell(chunk)
        solution = _optimum(day, is_relaxed)
        if not solution:
            infeasible_starts.append(start)
            solution = _optimum(without_network_limits(day), is_relaxed)
        if not solution:
            day = replace(chunk, contracts=()).day()
            solution = _optimum(without_network_limits(day), is_relaxed) or day.uncontrolled
        models = site_models(chunk, day, period.members)
        setpoints = {bus: models[bus].by_group(solution[bus])[:, : end - start] for bus in models}
        record.add(chunk, start, models, setpoints)
        advance(end - start)
    return infeasible_starts


def _pays_to_sell(part: Scenario) -> bool:
    """Return whether some meter earns more for export than it pays for import at some time."""
    names = [str(bus.name) for bus in part.network.buses]
    charges = charges_of(part.contracts, names, part.buy, part.sell)
    return any(fees and (fees.import_price + fees.export_price < 0.0).any() for fees in charges)


def _perfect_windows(period: Period) -> Iterator[tuple[int, int, int]]:
    """Yield the start, the end and the hours of overlap of each optimisation."""
    for start, end in period.windows(WINDOW_DAYS):
        stop = min(horizon_end(period.sessions, end, OVERLAP_HOURS), period.bounds[-1])
        if _pays_to_sell(cut(period.sessions, start, stop)):
            days = [bound for bound in period.bounds if start <= bound <= end]
            yield from ((first, last, OVERLAP_HOURS // 2) for first, last in pairwise(days))
        else:
            yield start, end, OVERLAP_HOURS


def _optimum(day: Day, is_relaxed: bool) -> list[Floats]:
    """Return the optimal set-points, or an empty list if the limits cannot be met."""
    limits = with_whole_ratings(Limits.of(day.network, margin_pu=0.0))

    def run(chunk: Day, _start: object) -> Coordination:
        return central(chunk, limits)

    try:
        if is_relaxed:
            return run(day, None).setpoints
        return coordinated(run, day, limits, None, Choosing.TOGETHER, day.uncontrolled).setpoints
    except InputError:
        return []
