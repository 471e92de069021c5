"""The operator's server for the daily inputs: prices, limits, members and public parameters.

At each gate closure it publishes the prices and collects from each site process a *declaration*,
which is the public structure of its optimisation problem. It then publishes the public parameters.
"""

import logging
import math
import threading
import time
from collections.abc import Callable
from typing import Final

import msgspec

from veilgrid.deploy.daily.collect import InputCollector
from veilgrid.deploy.daily.messages import (
    DailyInputs,
    Declaration,
    OperatorInputs,
    Request,
    Response,
    claimed_sender,
    sign_message,
    verify_message,
)
from veilgrid.deploy.daily.public_parameters import build_public_parameters, declared_shape
from veilgrid.deploy.daily.rules import with_planning_prices
from veilgrid.deploy.daily.sources import InputsFile, net_of_vat, read_inputs_file, vat_warnings
from veilgrid.deploy.daily.store import (
    announced_deployment,
    earlier_run_ids,
    has_daily_inputs,
    is_replaced,
    load_record,
    mark_replaced,
    save_record,
)
from veilgrid.deploy.gate_closure import RUN_ID, PlanningRun, preceding_day_ahead_run
from veilgrid.deploy.members.invitations import SENDER_PREFIX, load_issued
from veilgrid.deploy.members.membership import admit_invited, former_member_keys, remove_member
from veilgrid.deploy.next_day import PUBLIC_SCENARIO_FOLDER
from veilgrid.deploy.settings import INPUTS_FILE, ProcessEntry, Settings, parties_needed
from veilgrid.errors import ConfigError, InputError, VeilgridError
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed.public_parameters_file import PublicParametersFile

WaitCallback = Callable[[float, dict[str, str]], None]
"""Waits some seconds for the named processes, and raises when the run has to be abandoned."""
_RETRY_S: Final = 60.0
_POLL_S: Final = 0.2
_log = logging.getLogger("veilgrid.node")


class DailyInputsService:
    """Publishes the daily inputs of each planning run, and handles the other processes' requests.

    Parameters
    ----------
    read_settings
        Returns the current settings, so that a change of membership applies without a restart.
    clock
        Measures the timeout for declarations, in seconds.
    """

    def __init__(
        self, read_settings: Callable[[], Settings], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._read_settings, self._clock, self._lock = read_settings, clock, threading.Lock()
        self._run_id = ""
        self._declarations_by_node: dict[str, Declaration | None] = {}

    def respond(self, data: bytes) -> bytes:
        """Return the signed response to a signed request; any thread may call this."""
        settings = self._read_settings()
        entries = {entry.node: entry for entry in settings.deployment.process}
        try:
            if (sender := claimed_sender(data)).startswith(SENDER_PREFIX):
                response = _admit(settings, sender, data)
            elif sender not in entries:
                verify_message(data, Request, former_member_keys(settings.deployment_path.parent))
                response = Response(error="it has already left the community", has_left=True)
            else:
                keys = {node: entry.verify_key for node, entry in entries.items()}
                sender, request = verify_message(data, Request, keys)
                with self._lock:
                    response = self._handle(settings, entries[sender], request)
        except InputError as error:
            response = Response(error="; ".join(map(str, error.findings)))
        except (ValueError, OSError, VeilgridError) as error:
            response = Response(error=str(error))
        return sign_message(response, settings.me.node, settings.signer())

    def _handle(self, settings: Settings, sender: ProcessEntry, request: Request) -> Response:
        if request.kind == "leave":
            remove_member(settings.deployment_path.parent, sender.node)
            _log.info("%s leaves the community with the next planning run", sender.node)
            return Response()
        if not RUN_ID.fullmatch(request.run_id):
            return Response(error="the request names no planning run")
        if is_replaced(settings, request.run_id):
            return Response(plans_next_day=True)
        if request.run_id == self._run_id:
            self._declarations_by_node[sender.node] = request.declaration
        return Response(
            inputs=load_record(settings, request.run_id, OperatorInputs),
            daily_inputs=load_record(settings, request.run_id, DailyInputs),
        )

    def publish(
        self, planning_run: PlanningRun, pause: WaitCallback, *, retries: bool = True
    ) -> DailyInputs:
        """Return the daily inputs of a run, after building and storing them if necessary.

        A new community that starts after a re-plan has missed the gate closure of the next day. It
        plans that day instead, and the inputs that are returned name that run.
        """
        settings = self._read_settings()
        if day_ahead_run := preceding_day_ahead_run(settings.deployment, planning_run):
            if not has_daily_inputs(settings):
                mark_replaced(settings, planning_run.run_id)
            if is_replaced(settings, planning_run.run_id):
                planning_run = day_ahead_run
        if (daily_inputs := load_record(settings, planning_run.run_id, DailyInputs)) is not None:
            return daily_inputs
        with self._lock:
            self._run_id, self._declarations_by_node = planning_run.run_id, {}
        inputs = load_record(settings, planning_run.run_id, OperatorInputs)
        if inputs is None:
            inputs = _collect_inputs(settings, planning_run, pause, retries=retries)
            save_record(settings, planning_run.run_id, inputs)
        declarations, excluded = self._collect_declarations(settings, inputs, pause)
        base_parameters = PublicParametersFile.decode(
            settings.read_public_parameters(), str(settings.public_parameters_path)
        )
        sites = [site for declaration in declarations for site in declaration.sites]
        # The "typical" day is the undated template scenario with the network and default tariff.
        typical = open_scenario(settings.deployment_path.parent / PUBLIC_SCENARIO_FOLDER)
        processes = announced_deployment(settings, inputs).process
        absent = [bus for entry in processes if entry.node in excluded for bus in entry.buses]
        reserve_kw = dict.fromkeys(absent, settings.deployment.absent_reserve_kw)
        deployment = settings.deployment
        power_max_kw = deployment.member_power_max_kw if deployment.service_offset else math.inf
        encoded_parameters = build_public_parameters(
            typical, base_parameters, with_planning_prices(inputs), sites, reserve_kw, power_max_kw
        ).encode()
        daily_inputs = DailyInputs(
            inputs=inputs, encoded_parameters=encoded_parameters, excluded=excluded
        )
        save_record(settings, planning_run.run_id, daily_inputs)
        return daily_inputs

    def _collect_declarations(
        self, settings: Settings, inputs: OperatorInputs, pause: WaitCallback
    ) -> tuple[list[Declaration], dict[str, str]]:
        """Wait for the declarations; return the valid ones and the reason for each exclusion.

        The timeout starts once a flexible site and enough MPC parties have reported.
        """
        deployment = announced_deployment(settings, inputs)
        sites = [entry for entry in deployment.process if entry.role == "site"]
        parties = {entry.node for entry in deployment.process if entry.role == "party"}
        deadline = math.inf
        while True:
            with self._lock:
                declarations = dict(self._declarations_by_node)
            problems = {
                site.node: problem
                for site in sites
                if (problem := _exclusion_reason(site, declarations.get(site.node), inputs))
            }
            valid = [
                d for site in sites if site.node not in problems and (d := declarations[site.node])
            ]
            is_flexible = any(site.range_mw for declaration in valid for site in declaration.sites)
            has_parties = len(parties & declarations.keys()) >= parties_needed(deployment)
            if is_flexible and has_parties:
                deadline = min(deadline, self._clock() + deployment.timeout_s)
            if is_flexible and (not problems or self._clock() >= deadline):
                return valid, problems
            absent = dict.fromkeys(sorted(parties - declarations.keys()), "it has not connected")
            pause(_POLL_S, problems | absent or {"sites": "none has a flexible device"})


def _admit(settings: Settings, sender: str, data: bytes) -> Response:
    """Answer a request that is signed with an invitation, which permits nothing but joining."""
    folder, name = settings.deployment_path.parent, sender.removeprefix(SENDER_PREFIX)
    issued = load_issued(folder, name)
    try:
        _, request = verify_message(data, Request, {sender: issued.verify_key} if issued else {})
    except ValueError:
        return Response(error="it is unknown or has been replaced; ask the operator for a new one")
    bundle = admit_invited(folder, name, request.application, time.time())
    _log.info("%s has joined with its invitation", name)
    return Response(bundle=bundle)


def _exclusion_reason(
    site: ProcessEntry, declaration: Declaration | None, inputs: OperatorInputs
) -> str:
    """Return why a site process cannot take part; empty if it can."""
    if declaration is None:
        return "it has not reported since gate closure"
    if not declaration.sites:
        return "its data files are invalid; its own log has the details"
    if sorted(declared.name for declared in declaration.sites) != sorted(site.buses):
        return "it declared other buses than its own"
    try:
        for declared in declaration.sites:
            declared_shape(declared, inputs.horizon.interval_count)
    except ValueError as error:
        return str(error)
    return ""


def _collect_inputs(
    settings: Settings, planning_run: PlanningRun, pause: WaitCallback, *, retries: bool
) -> OperatorInputs:
    """Read the price and limit feeds until they are complete or the time for retries is over."""
    folder = settings.deployment_path.parent
    membership_text = settings.deployment_path.read_text(encoding="utf-8")
    typical = open_scenario(folder / PUBLIC_SCENARIO_FOLDER)
    stored = (
        load_record(settings, run_id, OperatorInputs)
        for run_id in earlier_run_ids(settings, planning_run)
    )
    history = [inputs for inputs in stored if inputs is not None]
    started_s = time.time()
    busy: dict[str, tuple[float, str]] = {}
    while True:
        try:
            config, problems = read_inputs_file(folder / INPUTS_FILE), []
        except ConfigError as error:
            _log.error("%s", error)
            config, problems = (
                InputsFile(),
                [f"the operator's {INPUTS_FILE} is invalid and ignored"],
            )
        config, removed_vat = net_of_vat(config, settings.deployment.vat_percent)
        problems += removed_vat + vat_warnings(config, settings.deployment.vat_percent)
        collector = InputCollector(config, folder, typical, history, busy)
        inputs = collector.collect(planning_run, settings.deployment.zone, membership_text)
        remaining_s = started_s + 60.0 * config.retry_minutes - time.time()
        if not (
            collector.is_incomplete and retries and not planning_run.replan_from and remaining_s > 0
        ):
            return msgspec.structs.replace(inputs, warnings=(*problems, *inputs.warnings))
        pause(
            min(_RETRY_S, remaining_s),
            {INPUTS_FILE: f"retrying, or else {'; '.join(inputs.warnings)}"},
        )
