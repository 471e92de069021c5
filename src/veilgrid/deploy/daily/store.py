"""Persist the daily inputs of each planning run, so that a restarted process resumes the same run.

The *daily inputs* are the prices, network limit, membership and public parameters that the operator
publishes for each run. File names and configuration keys call them the *bulletin*, and the public
parameters of the secure computation the *register*.
"""

import contextlib
import hashlib
import json
import re
from collections import ChainMap
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Final, TypeVar

import msgspec

from veilgrid.config import load
from veilgrid.deploy.daily.messages import DailyInputs, OperatorInputs
from veilgrid.deploy.gate_closure import RUN_ID, PlanningRun, local_gate_closure
from veilgrid.deploy.next_day import PUBLIC_PARAMETERS_FILE, set_toml_keys
from veilgrid.deploy.settings import DEPLOYMENT_FILE, DeploymentFile, Settings, read_deployment
from veilgrid.deploy.state import (
    DAILY_INPUTS,
    OPERATOR_INPUTS,
    REPLACED_RUN,
    RUN_DEPLOYMENT,
    RUN_PARAMETERS,
)
from veilgrid.errors import ConfigError, SetupError

REUSE_WARNING: Final = (
    "the operator is unreachable; the prices, limit and members of an earlier day apply"
)
_HISTORY_RUNS: Final = 200
T = TypeVar("T", OperatorInputs, DailyInputs)


class _StoredDailyInputs(msgspec.Struct, frozen=True):
    """`DailyInputs` as any release has stored them; earlier ones lack ``is_reused``."""

    inputs: OperatorInputs
    register: bytes
    left_out: dict[str, str]
    is_reused: bool | None = None
    no_joint_plan: str = ""

    def migrate(self) -> DailyInputs:
        is_reused = self.is_reused
        if is_reused is None:  # Earlier releases marked reused inputs only by this warning.
            start = "the operator is unreachable"
            is_reused = any(text.startswith(start) for text in self.inputs.warnings)
        return DailyInputs(
            inputs=self.inputs,
            encoded_parameters=self.register,
            excluded=self.left_out,
            is_reused=is_reused,
            no_joint_plan=self.no_joint_plan,
        )


def load_record(settings: Settings, run_id: str, kind: type[T]) -> T | None:
    """Return the stored operator inputs or complete daily inputs of a run; None if absent."""
    if issubclass(kind, OperatorInputs):
        return settings.state.load(OPERATOR_INPUTS, kind, run_id)
    stored = settings.state.load(DAILY_INPUTS, _StoredDailyInputs, run_id)
    return None if stored is None else stored.migrate()


def save_record(settings: Settings, run_id: str, record: OperatorInputs | DailyInputs) -> None:
    """Store the operator inputs or the complete daily inputs of a run."""
    kind = OPERATOR_INPUTS if isinstance(record, OperatorInputs) else DAILY_INPUTS
    settings.state.save(kind, record, run_id)


def earlier_run_ids(settings: Settings, planning_run: PlanningRun) -> list[str]:
    """Return the IDs of the most recent runs before the given one, oldest first."""
    run_ids = sorted({*settings.state.keys(OPERATOR_INPUTS), *settings.state.keys(DAILY_INPUTS)})
    return [run_id for run_id in run_ids if run_id < planning_run.run_id][-_HISTORY_RUNS:]


def has_daily_inputs(settings: Settings) -> bool:
    """Return whether the complete daily inputs of any run are stored."""
    return bool(settings.state.keys(DAILY_INPUTS))


def mark_replaced(settings: Settings, run_id: str) -> None:
    """Record that the operator plans the next day instead of this re-plan."""
    settings.state.save(REPLACED_RUN, run_id.encode())


def is_replaced(settings: Settings, run_id: str) -> bool:
    """Return whether the operator plans the next day instead of this re-plan."""
    return settings.state.load(REPLACED_RUN, bytes) == run_id.encode()


def announced_deployment(settings: Settings, inputs: OperatorInputs) -> DeploymentFile:
    """Return the membership of a run; the operator may have changed only the site processes.

    Raises
    ------
    SetupError
        The MPC parties, the threshold or something else on which privacy depends has changed.
    """
    announced = load(inputs.membership_text, DeploymentFile, f"the operator's {DEPLOYMENT_FILE}")

    def trusted(deployment: DeploymentFile) -> tuple[object, ...]:
        keys = [(p.node, p.role, p.verify_key) for p in deployment.process if p.role != "site"]
        return keys, deployment.scheme, deployment.degree, deployment.attested, deployment.ledger

    if trusted(announced) != trusted(settings.deployment):
        raise SetupError(
            f"the operator announces other parties or rules than {settings.deployment_path}; "
            "if you agree with them, install a new bundle with `veilgrid join`"
        )
    for entry in announced.process:
        if not re.fullmatch("[0-9a-f]{64}", entry.verify_key):
            raise SetupError(f"the operator announces a malformed signing key for {entry.node}")
    return announced


def membership_changes(
    settings: Settings, planning_run: PlanningRun, inputs: OperatorInputs
) -> tuple[list[str], list[str]]:
    """Return notices of members that joined or left since the last run, and warnings of new keys.

    The operator decides who is a member. A site with a new key may be impersonated by the operator,
    in which case its input would not help to hide the others in a sum.
    """
    earlier = [
        _site_keys(deployment) for deployment in _earlier_memberships(settings, planning_run)
    ]
    old, new = earlier[0], _site_keys(announced_deployment(settings, inputs))
    # Leaving a member out of one run must not hide that its key is different afterwards.
    last_known = ChainMap(*earlier)
    notices = [f"{node} has joined" for node in new if node not in old]
    notices += [f"{node} has left" for node in old if node not in new]
    if settings.me.role == "site" and settings.node not in new:
        notices = []  # It joined after gate closure, so its own list of members is the newer one.
    warnings = [
        f"the operator announces a new signing key for {node}; ask its owner whether that is right"
        for node, key in new.items()
        if last_known.get(node, key) != key
    ]
    return notices, warnings


def _site_keys(deployment: DeploymentFile) -> dict[str, str]:
    return {entry.node: entry.verify_key for entry in deployment.process if entry.role == "site"}


def _earlier_memberships(settings: Settings, planning_run: PlanningRun) -> Iterator[DeploymentFile]:
    """Yield the accepted memberships of earlier runs, latest first, and then the installed one."""
    # A re-plan of today may follow the run for tomorrow, so the order of the IDs is not enough.
    closure_of = partial(local_gate_closure, settings.deployment)
    names = settings.state.keys(DAILY_INPUTS)
    closure = closure_of(planning_run.run_id)
    run_ids = [name for name in names if RUN_ID.fullmatch(name) and closure_of(name) < closure]
    for run_id in sorted(run_ids, key=closure_of, reverse=True):
        if (earlier := load_record(settings, run_id, DailyInputs)) is not None:
            with contextlib.suppress(ConfigError, SetupError):
                yield announced_deployment(settings, earlier.inputs)
    yield settings.deployment


def settings_for_run(
    settings: Settings, planning_run: PlanningRun, daily_inputs: DailyInputs
) -> Settings:
    """Return the settings of a run, with the membership and public parameters published for it.

    The session name is a digest of the membership file, which names the parameters' digest. So
    processes to which the operator has sent different daily inputs do not talk to each other.
    """
    announced = announced_deployment(settings, daily_inputs.inputs)
    path = settings.state.path(RUN_DEPLOYMENT, planning_run.run_id)
    expected = msgspec.structs.replace(
        announced,
        public_parameters_file=PUBLIC_PARAMETERS_FILE,
        public_parameters_sha256=hashlib.sha256(daily_inputs.encoded_parameters).hexdigest(),
        run=settings.deployment.run,
    )
    keys = {
        "register": json.dumps(expected.public_parameters_file),
        "register_sha256": json.dumps(expected.public_parameters_sha256),
        "run": str(expected.run),
    }
    membership_text = set_toml_keys(daily_inputs.inputs.membership_text, keys)
    text = f"# bulletin {daily_inputs.digest()}\n{membership_text}"
    settings.state.save(RUN_PARAMETERS, daily_inputs.encoded_parameters, planning_run.run_id)
    settings.state.save(RUN_DEPLOYMENT, text.encode(), planning_run.run_id)
    deployment = read_deployment(path)
    # Replacing a line of crafted TOML can change the meaning of the others, so check what is used.
    if deployment != expected:
        raise SetupError(
            f"the operator's {DEPLOYMENT_FILE} hides other parties, members or settings"
        )
    me = next(entry for entry in deployment.process if entry.node == settings.me.node)
    # The operator must not choose the address on which this process listens.
    me = msgspec.structs.replace(me, host=settings.me.host, port=settings.me.port)
    return replace(
        settings, me=me, deployment=deployment, deployment_path=path, planning_run=planning_run
    )
