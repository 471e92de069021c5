"""A member's side of the daily inputs: fetch them, declare devices, get the public parameters.

The *daily inputs* are the prices, network limit, membership and MPC parameters that the operator of
the community publishes for each planning run. A member *declares* its sites by sending the public
structure of their optimisation problems, from which the operator builds those parameters.
"""

import logging
import time
from dataclasses import replace
from typing import Final

import msgspec

from veilgrid.deploy.daily.calendar import horizon_on
from veilgrid.deploy.daily.messages import DailyInputs, Declaration, OperatorInputs, Request
from veilgrid.deploy.daily.operator import WaitCallback
from veilgrid.deploy.daily.public_parameters import make_declaration
from veilgrid.deploy.daily.store import (
    REUSE_WARNING,
    announced_deployment,
    earlier_run_ids,
    load_record,
    save_record,
)
from veilgrid.deploy.daily.transport import call_operator
from veilgrid.deploy.day_files import snapshot_at_gate_closure
from veilgrid.deploy.gate_closure import PlanningRun, preceding_day_ahead_run
from veilgrid.deploy.settings import Settings
from veilgrid.errors import InputError, SetupError, Unreachable
from veilgrid.scenario.folders import open_scenario

_POLL_S: Final = 1.0
_OPERATOR_TIMEOUTS: Final = 10
"""After this many timeouts without the operator, the previous daily inputs are reused."""
_log = logging.getLogger("veilgrid.node")


class MembershipEnded(SetupError):
    """The operator reports that this process has left the community or was removed from it."""


def fetch_daily_inputs(
    settings: Settings, planning_run: PlanningRun, pause: WaitCallback
) -> DailyInputs:
    """Return the daily inputs of a run, after declaring this process's sites if it has any.

    If the operator replaces a requested re-plan by the run for the next day, the inputs are those
    of that day.

    Raises
    ------
    MembershipEnded
        This process is no longer a member.
    """
    daily_inputs = load_record(settings, planning_run.run_id, DailyInputs)
    operator = next(entry.node for entry in settings.deployment.process if entry.role == "operator")
    timeout_s = _OPERATOR_TIMEOUTS * settings.deployment.timeout_s
    declaration, last_error, last_contact_s = None, "", time.monotonic()
    while daily_inputs is None:
        try:
            request = Request(kind="day", run_id=planning_run.run_id, declaration=declaration)
            response = call_operator(settings, request)
        except Unreachable as error:
            if time.monotonic() - last_contact_s > timeout_s and (
                daily_inputs := _reuse_daily_inputs(settings, planning_run)
            ):
                break
            pause(_POLL_S, {operator: str(error)})
            continue
        if response.has_left:
            raise MembershipEnded(
                f"{settings.node} is no longer a member; keep it running until its last statement "
                "has arrived"
            )
        if response.plans_next_day and (
            day_ahead_run := preceding_day_ahead_run(settings.deployment, planning_run)
        ):
            return fetch_daily_inputs(settings, day_ahead_run, pause)
        last_contact_s, inputs = time.monotonic(), response.inputs
        if (
            response.daily_inputs is not None
            and response.daily_inputs.inputs.run_id == planning_run.run_id
        ):
            daily_inputs = msgspec.structs.replace(response.daily_inputs, is_reused=False)
            break
        if inputs and settings.me.role == "site" and not (declaration and declaration.sites):
            try:
                declaration = _declare_sites(settings, planning_run, inputs)
            except (InputError, SetupError) as error:
                declaration = Declaration(())
                if str(error) != last_error:
                    last_error = str(error)
                    _log.error("%s: %s", planning_run.name, error)
        pause(_POLL_S, {operator: response.error} if response.error else {})
    save_record(settings, planning_run.run_id, daily_inputs)
    return daily_inputs


def _declare_sites(
    settings: Settings, planning_run: PlanningRun, inputs: OperatorInputs
) -> Declaration:
    entries = {entry.node: entry for entry in announced_deployment(settings, inputs).process}
    me = entries.get(settings.me.node, settings.me)
    snapshot = snapshot_at_gate_closure(replace(settings, me=me), planning_run, inputs)
    return make_declaration(open_scenario(snapshot.data_folder), me.buses)


def _reuse_daily_inputs(settings: Settings, planning_run: PlanningRun) -> DailyInputs | None:
    """Return the latest daily inputs that fit the length of this day, moved to its date."""
    for run_id in reversed(earlier_run_ids(settings, planning_run)):
        last = load_record(settings, run_id, DailyInputs)
        if last is None:
            continue
        horizon = horizon_on(last.inputs.horizon, planning_run.day, settings.deployment.zone)
        if horizon.interval_count == last.inputs.horizon.interval_count:
            warnings = last.inputs.warnings + (() if last.is_reused else (REUSE_WARNING,))
            inputs = msgspec.structs.replace(
                last.inputs, run_id=planning_run.run_id, horizon=horizon, warnings=warnings
            )
            return msgspec.structs.replace(last, inputs=inputs, is_reused=True)
    return None
