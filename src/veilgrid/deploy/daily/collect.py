"""Collect the inputs of a planning run, and estimate the prices that are missing."""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import numpy as np

from veilgrid.deploy.daily.calendar import horizon_on, move_to_horizon, source_intervals
from veilgrid.deploy.daily.messages import OperatorInputs
from veilgrid.deploy.daily.sources import InputsFile, Quantity, Source, SourceBusy, read_source
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.scenario.scenario import Scenario

_PRICES: Final[tuple[Quantity, ...]] = ("buy", "sell")
_PRICE_RATIO_MAX: Final = 50.0


class InputCollector:
    """Reads the data sources (files, URLs or OpenADR) of one planning run's prices and limit.

    Parameters
    ----------
    folder
        Paths in ``config`` are relative to it.
    typical
        The operator's undated template scenario, the *typical day*: network, horizon and default
        tariff.
    history
        Inputs of earlier runs, oldest first.
    busy
        The sources that have asked for a pause, with its end on the monotonic clock and their
        message. The collector adds to it, so pass the same dictionary at each attempt.

    Attributes
    ----------
    is_incomplete
        Whether a source was incomplete at the last attempt, so that another one is worthwhile.
    """

    def __init__(
        self,
        config: InputsFile,
        folder: Path,
        typical: Scenario,
        history: Sequence[OperatorInputs],
        busy: dict[str, tuple[float, str]] | None = None,
    ) -> None:
        self._config, self._folder, self._typical, self._history = config, folder, typical, history
        self._busy = {} if busy is None else busy
        self._warnings: list[str] = []
        self.is_incomplete = False

    def collect(self, planning_run: PlanningRun, zone: str, membership_text: str) -> OperatorInputs:
        """Read every source once; whatever is missing is estimated and named in a warning."""
        horizon = horizon_on(self._typical.horizon, planning_run.day, zone)
        self._warnings, self.is_incomplete = [], False
        prices = {name: self._price(name, horizon) for name in _PRICES}
        limit_mw = self._limit(horizon)
        return OperatorInputs(
            run_id=planning_run.run_id,
            name=self._typical.name,
            membership_text=membership_text,
            horizon=horizon,
            buy=tuple(prices["buy"][0].tolist()),
            sell=tuple(prices["sell"][0].tolist()),
            limit_mw=tuple(limit_mw.tolist()),
            estimated={name: gaps for name, (_, gaps) in prices.items()},
            warnings=tuple(self._warnings),
        )

    def _read(self, source: Source, name: Quantity, horizon: Horizon) -> Floats:
        """Read a source, unless the pause that it has asked for is still running."""
        end_s, message = self._busy.get(source.source, (0.0, ""))
        if message and time.monotonic() < end_s:
            raise ValueError(message)
        try:
            return read_source(
                source, name, self._folder, self._typical, horizon, self._warnings.append
            )
        except SourceBusy as error:
            self._busy[source.source] = time.monotonic() + error.wait_s, str(error)
            raise

    def _price(self, name: Quantity, horizon: Horizon) -> tuple[Floats, tuple[int, ...]]:
        source: Source = getattr(self._config, name)
        typical: Floats = getattr(move_to_horizon(self._typical, horizon), name)
        if source.fixed and not source.source:
            return typical, ()
        values, reason = np.full(horizon.interval_count, np.nan), "inputs.toml names no source"
        if source.source:
            try:
                values = self._read(source, name, horizon)
                reason = "the source does not cover them"
            except ValueError as error:
                reason = str(error)
        for earlier in reversed(self._history):  # Feeds drop the hours that have passed.
            if earlier.horizon == horizon:
                known = np.array(getattr(earlier, name))
                known[list(earlier.estimated[name])] = np.nan
                values = np.where(np.isnan(values), known, values)
        gaps = np.isnan(values)
        if gaps.any():
            self.is_incomplete |= bool(source.source)
            estimate, origin = self._estimate(name, horizon, typical)
            values = np.where(gaps, estimate, values)
            self._warnings.append(
                f"{gaps.sum()} of {len(gaps)} {name} prices of {horizon.start[:10]} are estimated "
                f"from {origin}: {reason}"
            )
        mean_price, typical_mean = float(np.abs(values).mean()), float(np.abs(typical).mean())
        if (
            mean_price
            and typical_mean
            and not 1 / _PRICE_RATIO_MAX < mean_price / typical_mean < _PRICE_RATIO_MAX
        ):
            problem = (
                f"the {name} prices are {mean_price / typical_mean:.3g} times the typical ones"
            )
            self._warnings.append(f"{problem}; check their unit")
        return np.round(values, 9), tuple(np.flatnonzero(gaps).tolist())

    def _estimate(self, name: Quantity, horizon: Horizon, typical: Floats) -> tuple[Floats, str]:
        """Return the prices of the latest complete day at the same clock times, and its date."""
        for earlier in reversed(self._history):
            if not earlier.estimated[name]:
                index = source_intervals(earlier.horizon, horizon)
                return np.array(getattr(earlier, name))[index], earlier.horizon.start[:10]
        return typical, "the typical day"

    def _limit(self, horizon: Horizon) -> Floats:
        source, unlimited = self._config.limit, np.full(horizon.interval_count, np.inf)
        if not source.source:
            return unlimited
        network = self._typical.network
        if sum(branch.parent == network.slack_bus for branch in network.branches) != 1:
            problem = "the network limit is ignored: it needs a single branch at the substation"
            self._warnings.append(problem)
            return unlimited
        try:
            return self._read(source, "limit", horizon)
        except ValueError as error:
            self.is_incomplete = True
            last = self._history[-1] if self._history else None
            fallback = f"that of {last.horizon.start[:10]}" if last else "only the network's rating"
            self._warnings.append(f"the network limit is unknown, so {fallback} applies: {error}")
            if last is None:
                return unlimited
            return np.array(last.limit_mw)[source_intervals(last.horizon, horizon)]
