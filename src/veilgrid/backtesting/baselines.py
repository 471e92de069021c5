"""The two baselines of a backtest: stand-alone operation, and the perfect-foresight optimum.

In stand-alone operation each site (the load and devices of one bus) only maximises its
self-consumption. A session is one stay of a car, or one daily time window of an appliance. A
scenario is a community's input data: its network, devices, tariff and time series. A ``Day`` is the
optimisation problem of one horizon, which may span several days.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, Final

from veilgrid.backtesting.flows import FlowRecord
from veilgrid.backtesting.operation import operate_standalone
from veilgrid.backtesting.planning import site_models, without_network_limits
from veilgrid.control.terms import site_terms
from veilgrid.coordination.baselines import plan_central
from veilgrid.coordination.outcome import CoordinationResult
from veilgrid.errors import InputError
from veilgrid.forecast.rolling import has_window, horizon_end, relax_unreachable, slice_scenario
from veilgrid.grid.contract import charges_of
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.loss_margins import with_full_ratings
from veilgrid.grid.network import Floats
from veilgrid.plan.integer_choices import DecisionStage, coordinate_with_decisions
from veilgrid.scenario.scenario import Scenario

CHUNK_DAYS: Final = 7
"""The baselines advance by this many days at a time, which bounds their memory."""

OVERLAP_HOURS: Final = 48
"""The optimisation with perfect foresight looks this many hours beyond each chunk."""


@dataclass(frozen=True)
class Period:
    """The days of a backtest.

    Attributes
    ----------
    sessions
        The recorded scenario, with one device for each session.
    day_boundaries
        The first interval of each day, and the end of the last day.
    members
        Indices of the buses that have a load or a device.
    """

    sessions: Scenario
    day_boundaries: tuple[int, ...]
    members: tuple[int, ...]

    def new_record(self, scenario: Scenario) -> FlowRecord:
        """Return an empty record for the period."""
        return FlowRecord(scenario, self.day_boundaries[0], self.day_boundaries[-1])

    def chunks(self, days: int) -> Iterator[tuple[int, int]]:
        """Yield the start and the end of consecutive groups of days."""
        for index in range(0, len(self.day_boundaries) - 1, days):
            yield (
                self.day_boundaries[index],
                self.day_boundaries[min(index + days, len(self.day_boundaries) - 1)],
            )

    def horizon(
        self, start: int, end: int, look_ahead_hours: float, record: FlowRecord
    ) -> Scenario:
        """Return the scenario of a horizon that starts from the final state of a record.

        The minimum final energies of stationary devices apply only if it reaches the end of the
        period.
        """
        stop = min(horizon_end(self.sessions, end, look_ahead_hours), self.day_boundaries[-1])
        chunk = slice_scenario(self.sessions, start, stop, record.state_mwh, record.peak_mw)
        if stop == self.day_boundaries[-1]:
            return chunk
        devices: list[Any] = list(chunk.devices)
        for index, device in enumerate(devices):
            if getattr(device, "energy_final_min_mwh", 0.0) and not has_window(device):
                devices[index] = replace(device, energy_final_min_mwh=0.0)
        return replace(chunk, devices=tuple(devices))


def run_standalone(
    period: Period, record: FlowRecord, report_progress: Callable[[int], None]
) -> None:
    """Record the period with batteries that maximise self-consumption, and no other control."""
    for start, end in period.chunks(CHUNK_DAYS):
        chunk = period.horizon(start, end, 0, record)
        day = chunk.day()
        models, terms = site_models(chunk, day, period.members), site_terms(chunk, day)
        setpoints = {
            bus: operate_standalone(models[bus], terms[bus], end - start) for bus in models
        }
        record.add(chunk, start, models, setpoints)
        report_progress(end - start)


def run_perfect_foresight(
    period: Period, record: FlowRecord, report_progress: Callable[[int], None]
) -> list[int]:
    """Record the optimum for the real data; return the starts of chunks that violate a limit.

    On/off decisions are relaxed, so with them the result is a lower bound on the cost. A week in
    which selling pays more than buying costs has no useful relaxation. It is planned day by day
    with the integer decisions of the central planner's heuristic, which are close to optimal.
    """
    infeasible_starts = []
    for start, end, overlap_hours in _perfect_foresight_chunks(period):
        chunk = relax_unreachable(period.horizon(start, end, overlap_hours, record))[0]
        day, is_relaxed = chunk.day(), not _is_sell_above_buy(chunk)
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
        report_progress(end - start)
    return infeasible_starts


def _is_sell_above_buy(chunk: Scenario) -> bool:
    """Return whether some meter earns more for export than it pays for import at some time."""
    names = [str(bus.name) for bus in chunk.network.buses]
    charges = charges_of(chunk.contracts, names, chunk.buy, chunk.sell)
    return any(fees and (fees.import_price + fees.export_price < 0.0).any() for fees in charges)


def _perfect_foresight_chunks(period: Period) -> Iterator[tuple[int, int, int]]:
    """Yield the start, the end and the hours of overlap of each optimisation."""
    for start, end in period.chunks(CHUNK_DAYS):
        stop = min(horizon_end(period.sessions, end, OVERLAP_HOURS), period.day_boundaries[-1])
        if _is_sell_above_buy(slice_scenario(period.sessions, start, stop)):
            days = [bound for bound in period.day_boundaries if start <= bound <= end]
            yield from ((first, last, OVERLAP_HOURS // 2) for first, last in pairwise(days))
        else:
            yield start, end, OVERLAP_HOURS


def _optimum(day: Day, is_relaxed: bool) -> list[Floats]:
    """Return the optimal set-points, or an empty list if the limits cannot be met."""
    limits = with_full_ratings(Limits.of(day.network, margin_pu=0.0))

    def run(chunk: Day, _start: object) -> CoordinationResult:
        return plan_central(chunk, limits)

    try:
        if is_relaxed:
            return run(day, None).setpoints
        return coordinate_with_decisions(
            run, day, limits, None, DecisionStage.CENTRAL_AFTER_RUN, day.uncontrolled
        ).setpoints
    except InputError:
        return []
