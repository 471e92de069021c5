"""The main loop of ``veilgrid node``: plan one day, or one day after another [deploy 3].

A *day* here is also the protocol run that plans it, and a *sealed* day is planned under MPC. The
*daily inputs* are the prices, limit, members and public parameters that the operator publishes at
each gate closure. The devices of a site that is excluded from a plan keep an earlier plan of that
day, or else run uncontrolled.
"""

import contextlib
import gc
import itertools
import json
import logging
import math
import signal
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from veilgrid.deploy.daily.member import MembershipEnded, fetch_daily_inputs
from veilgrid.deploy.daily.messages import DailyInputs
from veilgrid.deploy.daily.operator import DailyInputsService, WaitCallback
from veilgrid.deploy.daily.store import (
    announced_deployment,
    has_daily_inputs,
    membership_changes,
    settings_for_run,
)
from veilgrid.deploy.daily.transport import serve_requests
from veilgrid.deploy.day_files import (
    data_warnings,
    mark_infeasible,
    snapshot_at_gate_closure,
    store_plan,
    tariff_warnings,
)
from veilgrid.deploy.deployment_file import MPC_SCHEMES
from veilgrid.deploy.gate_closure import PlanningRun, current_run, next_run, preceding_day_ahead_run
from veilgrid.deploy.members.leave import undone_leave_warnings
from veilgrid.deploy.node.health import StatusRegistry
from veilgrid.deploy.node.imbalance_settlement import settling_in_background
from veilgrid.deploy.node.role import ProcessRole
from veilgrid.deploy.node.role_wiring import build_process_role
from veilgrid.deploy.node.serve import WAIT_WARNING_S, ServeOptions, serve
from veilgrid.deploy.settings import Settings
from veilgrid.errors import (
    RunAborted,
    SetupError,
    TransportError,
    Unreachable,
    VeilgridError,
)
from veilgrid.masked.messages import DayResult, StepEnded
from veilgrid.pki import write_private
from veilgrid.runtime.driver import EXIT_BUG, run_guarded
from veilgrid.runtime.node import until_fatal
from veilgrid.sealed.ledger.record import has_passed_power_flow

_RETRY_S: Final = 5.0
_RESTORE_WARNING: Final = (
    "this folder appears to be restored from a backup; members who have joined, left or been "
    "removed since then must do so again (docs/operator.md)"
)
_log = logging.getLogger("veilgrid.node")


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOptions:
    """The timeouts of a process, and its output folder.

    Attributes
    ----------
    wait_s
        The time to wait for the peers.
    linger_s
        The time for which it keeps serving its peers after the run has ended.
    keeps_serving
        If True, it keeps serving until it is stopped.
    out
        The folder for plans; with None, no files are written.
    """

    wait_s: float
    linger_s: float
    keeps_serving: bool
    out: Path | None


@dataclass(slots=True)
class DayRunner:
    """One process's part in one planning run; it logs and writes the outcome.

    Attributes
    ----------
    until_s : seconds since 1970
        The start of the next run, at which this one is ended in any case.
    stop, is_stopped
        The event that requests a stop, and whether a signal has stopped the run.
    excluded
        Site processes that the operator has excluded from this run, each with the reason.
    result
        The result, as ``--json`` prints it.
    """

    settings: Settings
    options: RunOptions
    status_registry: StatusRegistry
    until_s: float = math.inf
    excluded: dict[str, str] = field(default_factory=dict)
    result: dict[str, Any] = field(default_factory=dict)
    stop: threading.Event = field(default_factory=threading.Event)
    is_stopped: bool = False
    _last_outcome: Any = None
    _written: bytes = b""

    def run(self) -> int:
        """Plan the day with the others; return the exit code.

        Raises
        ------
        RunAborted
            The run has ended without a result.
        """
        role = build_process_role(self.settings)
        ended = [False]

        async def main() -> int:
            serve_options = ServeOptions(
                wait_s=self.options.wait_s,
                linger_s=self.options.linger_s,
                keeps_serving=self.options.keeps_serving,
                until_s=self.until_s,
                grace_s=math.inf
                if self.settings.planning_run is None
                else self.settings.deployment.timeout_s,
                excluded=frozenset(self.excluded),
                log=lambda text, is_warning: (_log.warning if is_warning else _log.info)(
                    "%s", text
                ),
                on_outcome=lambda outcome: self._on_outcome(role, outcome),
                status_registry=self.status_registry,
                is_stopped=self.stop.is_set,
            )
            ended[0], self.is_stopped = await serve(self.settings, role.protocol, serve_options)
            return 0

        code = run_guarded(until_fatal(main()))
        if code:
            return code
        if role.protocol.is_abort(self._last_outcome):
            raise RunAborted(
                self._last_outcome.reason, ", ".join(self._last_outcome.culprits) or None
            )
        if not ended[0]:
            _log.warning("stopped before planning had finished")
        self._write(role, is_ended=ended[0])
        return 0 if ended[0] and is_usable_plan(self._last_outcome) else 1

    def _on_outcome(self, role: ProcessRole, outcome: Any) -> None:
        protocol = role.protocol
        if isinstance(outcome, StepEnded):
            residual = f"primal residual {outcome.primal:.1e}"
            _log.info("step %d (%s): %s", outcome.step, outcome.kind, residual)
        elif protocol.is_abort(outcome):
            self._last_outcome = outcome
            _log.error("planning has ended without a result: %s", outcome.reason)
        elif protocol.is_result(outcome):
            self._last_outcome = outcome
            _log_end(outcome)
            self._report_exclusions(role, outcome)
            self._write(role, is_ended=True)

    def _report_exclusions(self, role: ProcessRole, outcome: Any) -> None:
        """Add the sites that the protocol excluded to those that were left out beforehand."""
        if isinstance(outcome, DayResult):
            excluded = dict.fromkeys(outcome.excluded, "the ledger excluded it as silent or faulty")
        else:
            reasons = getattr(outcome, "public", {}).get("excluded", {})
            excluded = {role.buses[int(bus)]: reason for bus, reason in reasons.items()}
        before = _by_site(self.settings, self.excluded)
        for site in sorted(excluded.keys() - before.keys()):
            _log.warning("site %s is left out of the plan: %s", site, excluded[site])
        self.status_registry.update(left_out=excluded | before)

    def _write(self, role: ProcessRole, *, is_ended: bool) -> None:
        """Write the plan as soon as it is agreed on, and again if it has changed by the end."""
        sites = role.read_plans() if is_ended else []
        # The key "kept" holds the solution vector, which only re-planning and control need.
        plans = [{key: value for key, value in site.items() if key != "kept"} for site in sites]
        self.result = _result_json(self.settings, role.protocol.day, self._last_outcome, plans)
        self.result |= _notices(self.status_registry)
        document = json.dumps(self.result, indent=1).encode() + b"\n"
        if not is_ended or document == self._written:
            return
        # Devices follow the stored plan, and the next day starts from its end.
        if is_usable_plan(self._last_outcome) or _status(self._last_outcome) == "iteration_limit":
            store_plan(self.settings, [site for site in sites if "kept" in site])
        else:
            mark_infeasible(self.settings)
        self._written, folder = document, self.options.out
        if folder is None:
            return
        node = self.settings.node
        for name, content in {"json": document, **role.result_files()}.items():
            folder.mkdir(parents=True, exist_ok=True)
            path = folder / f"{node}.{name}"
            write_private(path, content)
            _log.info("wrote %s", path)


class DailyRunner:
    """A loop that plans one day after another until the process is stopped.

    After a transient fault, such as a full disk or missing peers, the day is tried again until the
    next gate closure. A day is never planned twice, because its journal records that it has ended.

    Parameters
    ----------
    read_settings
        Returns the settings. It is called before each planning run, so edited files take effect.
    options
        The options of each run; ``keeps_serving`` is ignored.
    trial_run_count
        If positive, plan this many days without waiting for gate closures, and then exit.
    """

    def __init__(
        self,
        read_settings: Callable[[], Settings],
        options: RunOptions,
        status_registry: StatusRegistry,
        trial_run_count: int = 0,
    ) -> None:
        self._read_settings, self._options, self._status_registry = (
            read_settings,
            options,
            status_registry,
        )
        self._trial_run_count = trial_run_count
        self._stopped = threading.Event()
        self._service = DailyInputsService(read_settings)
        self.result: dict[str, Any] = {}

    def run(self) -> int:
        """Return the exit code: 0 after a stop signal, or if all rehearsal days were planned."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: self._stopped.set())
        settings = self._read_settings()
        if settings.me.role == "site" and settings.deployment.scheme in MPC_SCHEMES:
            from veilgrid.coordination.storage_kernel import compile_storage_kernel

            compile_storage_kernel()
        is_publisher = settings.deployment.daily_inputs_port and settings.me.role == "operator"
        if is_publisher and _lacks_journals(settings):
            _log.warning("%s", _RESTORE_WARNING)
        with (
            serve_requests(settings, self._service.respond)
            if is_publisher
            else contextlib.nullcontext(),
            settling_in_background(self._read_settings, self._output_folder),
        ):
            return self._run_schedule()

    def _run_schedule(self) -> int:
        planning_run, worst_code = current_run(self._read_settings().deployment, time.time()), 0
        for planned in itertools.count(1):
            run = self._read_settings().deployment.run
            code = self._plan(planning_run)
            gc.unfreeze()  # Each run freezes its objects, whose cycles would otherwise pile up.
            gc.collect()
            worst_code = max(worst_code, code)
            if code == EXIT_BUG or planned == self._trial_run_count:
                return worst_code
            upcoming = next_run(self._read_settings().deployment, planning_run)
            if self._trial_run_count or not self._await_gate_closure(
                upcoming, run if code else None
            ):
                planning_run = upcoming
            if self._stopped.is_set():
                break
        return worst_code if self._trial_run_count else 0

    def _output_folder(self, settings: Settings) -> Path:
        return self._options.out or settings.deployment_path.parent / "plans"

    def _await_gate_closure(self, upcoming: PlanningRun, failed_run: int | None) -> bool:
        """Wait for the next gate closure; return True if the user increments ``run`` to retry."""
        if not self._stopped.is_set() and upcoming.gate_closure_s > time.time():
            _log.info(
                "the next planning run, %s, starts in %s", upcoming.name, _time_until(upcoming)
            )
        while (
            remaining_s := upcoming.gate_closure_s - time.time()
        ) > 0 and not self._stopped.is_set():
            if failed_run is not None and self._read_settings().deployment.run > failed_run:
                return True
            self._stopped.wait(
                min(remaining_s, _RETRY_S)
            )  # A corrected clock takes effect at once.
        return False

    def _plan(self, planning_run: PlanningRun) -> int:
        """Repeat one planning run until it has ended or the next one is due."""
        end_s = next_run(self._read_settings().deployment, planning_run).gate_closure_s
        deadline_s = end_s
        _log.info("the planning run %s is due", planning_run.name)
        if self._trial_run_count:
            end_s, deadline_s = math.inf, time.time() + 2 * self._options.wait_s
        while True:
            try:
                code, is_final = self._attempt(planning_run, end_s)
            except MembershipEnded as notice:
                _log.info("%s", notice)
                self._status_registry.record_absence("ended", str(notice))
                return 1
            except RunAborted as error:
                _log.error("%s: %s", planning_run.name, error)
                self._status_registry.update(
                    warnings=(*self._status_registry.status.warnings, str(error))
                )
                return error.exit_code
            except VeilgridError as error:
                _log.error("%s: %s", planning_run.name, error)
                self._status_registry.update(warnings=(str(error),))
                code, is_final = error.exit_code, False
            if is_final or self._stopped.is_set():
                return code
            if time.time() + _RETRY_S >= deadline_s:
                _log.error("%s was not planned", planning_run.name)
                self._status_registry.record_day_end(is_planned=False)
                return code
            self._stopped.wait(_RETRY_S)

    def _attempt(self, planning_run: PlanningRun, end_s: float) -> tuple[int, bool]:
        """Attempt a planning run; return the exit code, and whether that result is final."""
        settings, excluded_nodes = self._read_settings(), dict[str, str]()
        output_folder, inputs, key_warnings = self._output_folder(settings), None, list[str]()
        self._status_registry.update(
            day=planning_run.name, state="waiting", left_out={}, warnings=()
        )
        if settings.deployment.daily_inputs_port:
            planning_run, daily_inputs = self._exchange_inputs(settings, planning_run, end_s)
            inputs, excluded_nodes = daily_inputs.inputs, dict(daily_inputs.excluded)
            notices, key_warnings = membership_changes(settings, planning_run, inputs)
            for notice in notices:
                _log.info("%s: %s", planning_run.name, notice)
            # Changed keys are logged now, because the next run compares with these inputs even
            # if they are rejected below.
            for warning in key_warnings:
                _log.warning("%s: %s", planning_run.name, warning)
            announced = announced_deployment(settings, inputs).process
            if all(entry.node != settings.node for entry in announced):
                self._skip_as_new_member(planning_run)
                return 1, True
            warnings = (*inputs.warnings, *undone_leave_warnings(settings, planning_run))
            settings = settings_for_run(settings, planning_run, daily_inputs)
        else:
            warnings = tuple(tariff_warnings(settings, planning_run))
        for warning in warnings:
            _log.warning("%s: %s", planning_run.name, warning)
        warnings = (*warnings, *key_warnings)
        self._status_registry.update(
            warnings=warnings, left_out=_by_site(settings, excluded_nodes), missing={}
        )
        for node, reason in excluded_nodes.items():
            _log.warning("%s: %s is left out of the plan: %s", planning_run.name, node, reason)
        if settings.me.node in excluded_nodes:
            self._status_registry.record_day_end(is_planned=False)
            self._write_exclusion(planning_run, excluded_nodes[settings.me.node])
            return 1, True
        settings = snapshot_at_gate_closure(settings, planning_run, inputs)
        self._status_registry.update(warnings=(*warnings, *data_warnings(settings)))
        options = RunOptions(
            wait_s=self._options.wait_s if self._trial_run_count else max(end_s - time.time(), 1.0),
            linger_s=self._options.linger_s,
            keeps_serving=not self._trial_run_count,
            out=output_folder / planning_run.run_id,
        )
        day = DayRunner(
            settings,
            options,
            self._status_registry,
            until_s=end_s,
            excluded=excluded_nodes,
            stop=self._stopped,
        )
        code = day.run()
        self.result = day.result
        if day.is_stopped:
            self._stopped.set()
        return code, code not in (SetupError.exit_code, TransportError.exit_code)

    def _exchange_inputs(
        self, settings: Settings, planning_run: PlanningRun, end_s: float
    ) -> tuple[PlanningRun, DailyInputs]:
        """Publish or fetch the daily inputs; return them with the run to which they belong."""
        pause = self._pause_until(end_s)
        if settings.me.role == "operator":
            daily_inputs = self._service.publish(
                planning_run, pause, retries=not self._trial_run_count
            )
        else:
            daily_inputs = fetch_daily_inputs(settings, planning_run, pause)
        day_ahead_run = preceding_day_ahead_run(settings.deployment, planning_run)
        if day_ahead_run and daily_inputs.inputs.run_id == day_ahead_run.run_id:
            _log.info("the community begins with %s, whose gate closed last", day_ahead_run.name)
            planning_run = day_ahead_run
            self._status_registry.update(day=planning_run.name)
        return planning_run, daily_inputs

    def _skip_as_new_member(self, planning_run: PlanningRun) -> None:
        """Report that a run's members were fixed before this process joined, which is no fault."""
        reason = "it joined after gate closure and takes part from the next planning run on"
        notice = f"this process is not in the plan of {planning_run.name}: {reason}"
        _log.info("%s", notice)
        self._status_registry.record_absence("waiting", notice)
        self._write_exclusion(planning_run, reason)

    def _pause_until(self, end_s: float) -> WaitCallback:
        """Return a function that waits for the daily inputs until a deadline, and logs why."""
        if self._trial_run_count:
            end_s = time.time() + self._options.wait_s
        logged: set[tuple[int, str]] = set()
        warn_at_s = time.monotonic() + WAIT_WARNING_S

        def pause(seconds: float, waiting_for: dict[str, str]) -> None:
            missing = {name: f"{name}: {reason}" for name, reason in waiting_for.items()}
            self._status_registry.update(missing=missing)
            level = logging.INFO if time.monotonic() < warn_at_s else logging.WARNING
            if new_reasons := [text for text in missing.values() if (level, text) not in logged]:
                logged.update((level, text) for text in new_reasons)
                _log.log(level, "waiting for the daily inputs: %s", "; ".join(new_reasons))
            if self._stopped.wait(seconds) or time.time() >= end_s:
                raise Unreachable(f"there are no daily inputs yet. {'; '.join(missing.values())}")

        return pause

    def _write_exclusion(self, planning_run: PlanningRun, reason: str) -> None:
        """Write a result file that gives the reason why this process has no plan."""
        settings = self._read_settings()
        identity = {"node": settings.me.node, "role": settings.me.role, "day": planning_run.name}
        self.result = {**identity, "status": "left_out", "reason": reason, "sites": []} | _notices(
            self._status_registry
        )
        path = self._output_folder(settings) / planning_run.run_id / f"{settings.node}.json"
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_private(path, json.dumps(self.result, indent=1).encode() + b"\n")
        except OSError as error:
            _log.error("%s cannot be written (%s)", path, error.strerror)


def _lacks_journals(settings: Settings) -> bool:
    """Return whether earlier runs are stored without their journals, which backups leave out."""
    return has_daily_inputs(settings) and not any(settings.journal_path.parent.glob("*.journal"))


def _by_site(settings: Settings, excluded_nodes: dict[str, str]) -> dict[str, str]:
    """Return the reason for each bus of the processes that are left out."""
    entries = [entry for entry in settings.deployment.process if entry.node in excluded_nodes]
    return {
        bus: f"{entry.node}: {excluded_nodes[entry.node]}"
        for entry in entries
        for bus in entry.buses
    }


def _notices(status_registry: StatusRegistry) -> dict[str, Any]:
    return {
        "warnings": list(status_registry.status.warnings),
        "left_out": dict(status_registry.status.left_out),
    }


def _time_until(planning_run: PlanningRun) -> str:
    minutes = math.ceil((planning_run.gate_closure_s - time.time()) / 60)
    return f"{minutes // 60} h {minutes % 60:02d} min"


def is_usable_plan(outcome: Any) -> bool:
    """Return whether a day ended with a plan that can be carried out."""
    if isinstance(outcome, DayResult):
        return outcome.status == "converged" and outcome.is_ac_passed
    return _passes_ac_check(outcome) and _status(outcome) in ("closed", "converged")


def _passes_ac_check(outcome: Any) -> bool:
    """Return whether the plan of a sealed day, if there is one, passes the AC power flow."""
    # The "certificate" holds the results of the final checks of feasibility and optimality.
    certificate = getattr(outcome, "public", {}).get("certificate")
    return not certificate or has_passed_power_flow(certificate.get("electrical", {}))


def _status(outcome: Any) -> str:
    """Return the public status of a sealed day, or ``closed`` (ended) if it has none."""
    if outcome is None:
        return "stopped"
    return str(getattr(outcome, "public", {}).get("status", "closed"))


def _result_json(
    settings: Settings, day: str, outcome: Any, plan: list[dict[str, Any]]
) -> dict[str, Any]:
    identity = {"node": settings.me.node, "role": settings.me.role, "day": day}
    if isinstance(outcome, DayResult):
        return {**identity, **outcome.as_json()}
    public = getattr(outcome, "public", {})
    details = {"unrecorded": public["unrecorded"]} if "unrecorded" in public else {}
    if electrical := (public.get("certificate") or {}).get("electrical"):
        extremes = {key: electrical.get(key) for key in ("vm_min_pu", "vm_max_pu", "loading_max")}
        details["ac_check"] = {"passed": has_passed_power_flow(electrical), **extremes}
    return {**identity, "status": _status(outcome), "sites": plan, **details}


def _log_end(outcome: Any) -> None:
    if isinstance(outcome, DayResult):
        cost = "unknown" if outcome.cost is None else f"{outcome.cost:,.2f}"
        _log.info("%s: cost %s, %d iterations", outcome.status, cost, outcome.iterations)
        return
    public_cost = (getattr(outcome, "public", {}).get("certificate") or {}).get("cost")
    cost = "" if public_cost is None else f", total cost {public_cost:,.2f}"
    _log.info("planning has finished: %s%s", _status(outcome), cost)
    absent = getattr(outcome, "public", {}).get("unrecorded")
    if absent:
        _log.warning("the ledger has no record of %s", ", ".join(absent))
    if not _passes_ac_check(outcome):
        _log.error("the plan fails the AC power flow and must not be carried out")
