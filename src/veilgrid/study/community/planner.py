"""Planning in the clear, in place of a process's price feeds, data folder and sealed run.

It stores the same records as a sealed run does. Like that run, it gives a site its plan only once
three parties have begun with the same daily inputs.
"""

import json
from collections.abc import Callable
from dataclasses import replace
from datetime import date
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

import numpy as np

from veilgrid.community.daily.messages import DailyInputs, Declaration, OperatorInputs, Reading
from veilgrid.community.daily.ports import PlanRequest, PlanResult
from veilgrid.community.daily.public_parameters import make_declaration
from veilgrid.community.daily.rules import announced_rules
from veilgrid.community.daily.sources import Quantity, Source
from veilgrid.community.daily.store import run_deployment
from veilgrid.community.gate_closure import PlanningRun
from veilgrid.community.log.records import is_run_by_operator
from veilgrid.community.settings import Settings
from veilgrid.community.state import DATA_SNAPSHOTS, PLANS, StateError
from veilgrid.control.bid import convex_bid, with_sharing_rules
from veilgrid.coordination.baselines import plan_central
from veilgrid.coordination.public.public_day import standalone_cost, standalone_plans
from veilgrid.files import write_file
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.home.day_files import NO_PLAN_FILE, store_plan
from veilgrid.node.role import site_plan_json
from veilgrid.scenario.scenario import Scenario
from veilgrid.study.community.recording import Recording

_PARTIES_NEEDED: Final = 3
_RETRY: Final = PlanResult(StateError.exit_code, is_final=False)
SitePlan = dict[str, Any]


class ClearPlanner:
    """What the processes' ports share: the price feed, and the plan of each run.

    Attributes
    ----------
    has_control
        Says for which runs a controller needs the snapshot of a site's bid.
    late_prices_s
        For the days whose prices are published late: the time at which they appear.
    parties
        The parties that have begun each run, by the digest of their daily inputs.
    planned
        The site processes that have stored a joint plan, by run.
    results
        If set, the folder for the result files that the pages show.
    """

    def __init__(
        self,
        recording: Recording,
        true_clock: Callable[[], float],
        has_control: Callable[[str], bool],
    ) -> None:
        self._recording, self._true_clock, self.has_control = recording, true_clock, has_control
        self._declarations: dict[tuple[tuple[str, ...], int], Declaration] = {}
        self.late_prices_s: dict[date, float] = {}
        self.parties: dict[str, dict[str, set[str]]] = {}
        self.planned: dict[str, set[str]] = {}
        self.results: Path | None = None
        self._forecast = lru_cache(maxsize=4)(recording.forecast)
        self._plans: dict[str, dict[str, SitePlan]] = {}

    def prices(self, horizon: Horizon) -> Reading:
        """Return the purchase prices of a day, if they are published."""
        day = horizon.local_time(0).date()
        if self._true_clock() < self.late_prices_s.get(day, 0.0):
            return Reading(problem="the prices are not published yet")
        return Reading(values=tuple(self._recording.day(day).buy.tolist()))

    def bid(self, inputs: OperatorInputs, buses: tuple[str, ...]) -> Scenario:
        """Return the day as the members at some buses expect it."""
        expected = self._forecast(date.fromisoformat(inputs.run_id[:10])).own_part(buses)
        priced = replace(expected, buy=np.array(inputs.buy), sell=np.array(inputs.sell))
        return with_sharing_rules(priced, announced_rules(inputs), buses)

    def declaration(
        self, inputs: OperatorInputs, buses: tuple[str, ...], occupied: tuple[str, ...]
    ) -> Declaration:
        """Return the structure of some sites, as it was on the first day of the same length."""
        if (key := (buses, inputs.horizon.interval_count)) not in self._declarations:
            self._declarations[key] = make_declaration(self.bid(inputs, occupied), buses)
        return self._declarations[key]

    def joint_plan(self, daily: DailyInputs, members: tuple[str, ...]) -> dict[str, SitePlan]:
        """Return the stored plan of each bus; there are none if no plan meets all limits."""
        if (digest := daily.digest()) not in self._plans:
            self._plans = dict([*self._plans.items()][-3:])
            self._plans[digest] = self._solve(self.bid(daily.inputs, members))
        return self._plans[digest]

    def _solve(self, bids: Scenario) -> dict[str, SitePlan]:
        day, base_mva = bids.day(), bids.network.base_mva
        day = replace(day, sites=tuple(convex_bid(day, site) for site in day.sites))
        outcome, plans = plan_central(day, Limits.of(day.network)), {}
        alone = standalone_plans(day) if self.results else {}
        for bus, setpoints in enumerate(outcome.setpoints):
            site, price = day.sites[bus], outcome.price_p[bus]
            plans[str(site.name)] = site_plan_json(
                *(site, setpoints, base_mva),
                payment=float(price @ site.demand_p(setpoints)),
                cost_alone=standalone_cost(day, bus, alone[bus]) if alone else None,
            ) | {"price": (price / (bids.horizon.hours * base_mva)).round(6).tolist()}
        return plans


class ClearPorts:
    """The `PlanningPorts` of one process. ``on_plan`` is called when it has stored a plan."""

    def __init__(
        self, planner: ClearPlanner, settings: Settings, on_plan: Callable[[], object]
    ) -> None:
        self._planner, self._settings, self._on_plan = planner, settings, on_plan
        self._snapshot_of: OperatorInputs | None = None

    def fetch(
        self, _source: Source, _quantity: Quantity, _typical: ScenarioData, horizon: Horizon
    ) -> Reading:
        """Read the purchase prices, which are the only quantity with a source."""
        return self._planner.prices(horizon)

    def declare(
        self, _run: PlanningRun, inputs: OperatorInputs, _typical: ScenarioData
    ) -> Declaration | None:
        """Store the site's bid as its snapshot, and return its structure."""
        try:
            self._snapshot(inputs)
        except StateError:
            return None
        return self._planner.declaration(inputs, self._buses(inputs), self._own_buses(inputs))

    def plan(self, request: PlanRequest) -> PlanResult:
        """Take part in a run."""
        daily, run_id, settings = request.daily_inputs, request.run.run_id, self._settings
        if daily is None or request.has_left or settings.node in daily.excluded:
            return PlanResult()
        begun = set[str]()
        if not daily.is_reused:  # Otherwise this site has lost the log, and plans alone.
            begun = self._planner.parties.setdefault(run_id, {}).setdefault(daily.digest(), begun)
        if settings.me.role == "party":
            begun.add(settings.node)
            return PlanResult()
        if settings.me.role == "site" and not self._buses(daily.inputs):
            return PlanResult()
        if len(begun) < _PARTIES_NEEDED and not daily.no_joint_plan:
            return _RETRY
        try:
            self._store(request.run, daily)
            self._on_plan()
        except StateError:
            return _RETRY
        return PlanResult()

    def run_number(self) -> int:
        """Return the key ``run``, which nobody raises here."""
        return self._settings.deployment.run

    def report_wait(self, run: PlanningRun, missing: dict[str, str]) -> None:
        """Do nothing, because nobody polls the process's health."""

    def report_miss(self, run: PlanningRun) -> None:
        """Do nothing; the invariants count the plans."""

    def _buses(self, inputs: OperatorInputs) -> tuple[str, ...]:
        processes = run_deployment(inputs).process
        return next((entry.buses for entry in processes if entry.node == self._settings.node), ())

    def _own_buses(self, inputs: OperatorInputs) -> tuple[str, ...]:
        return () if is_run_by_operator(self._settings.node) else self._buses(inputs)

    def _snapshot(self, inputs: OperatorInputs) -> None:
        if self._planner.has_control(inputs.run_id):
            for name, content in self._planner.bid(inputs, self._own_buses(inputs)).files().items():
                self._settings.state.save(DATA_SNAPSHOTS, content, f"{inputs.run_id}/{name}")
        self._snapshot_of = inputs

    def _store(self, run: PlanningRun, daily: DailyInputs) -> None:
        settings, planner = self._settings, self._planner
        sites = [p for p in run_deployment(daily.inputs).process if p.buses]
        present = [site for site in sites if site.node not in daily.excluded]
        members = tuple(b for s in present if not is_run_by_operator(s.node) for b in s.buses)
        plans = {} if daily.no_joint_plan else planner.joint_plan(daily, members)
        entries = [plans[bus] for bus in self._buses(daily.inputs) if plans]
        if settings.me.role == "operator":
            entries = [{key: plan[key] for key in ("site", "payment")} for plan in plans.values()]
        elif not settings.state.exists(PLANS, run.run_id):
            if self._snapshot_of != daily.inputs:
                self._snapshot(daily.inputs)
            if plans:
                store_plan(replace(settings, planning_run=run), entries)
            else:
                settings.state.save(DATA_SNAPSHOTS, b"", f"{run.run_id}/{NO_PLAN_FILE}")
        if plans:
            planner.planned.setdefault(run.run_id, set()).add(settings.node)
        if planner.results is not None:
            left_out = {
                bus: daily.excluded[s.node] for s in sites if s not in present for bus in s.buses
            }
            result = {
                "status": "converged" if plans else "infeasible",
                "sites": [{k: v for k, v in entry.items() if k != "kept"} for entry in entries],
                "left_out": left_out,
            }
            (planner.results / run.run_id).mkdir(parents=True, exist_ok=True)
            write_file(planner.results / run.run_id / f"{settings.node}.json", json.dumps(result))
