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
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from veilgrid.config import load
from veilgrid.deploy.daily.messages import DailyInputs, OperatorInputs
from veilgrid.deploy.gate_closure import RUN_ID, PlanningRun, local_gate_closure
from veilgrid.deploy.next_day import PUBLIC_PARAMETERS_FILE, set_toml_keys
from veilgrid.deploy.settings import DEPLOYMENT_FILE, DeploymentFile, Settings, read_deployment
from veilgrid.errors import ConfigError, SetupError
from veilgrid.pki import write_private

DAILY_INPUTS_FOLDER: Final = "bulletins"
_HISTORY_RUNS: Final = 200
_REPLACED_RUN_FILE: Final = "replaced-run"
T = TypeVar("T", OperatorInputs, DailyInputs)


def load_record(settings: Settings, run_id: str, kind: type[T]) -> T | None:
    """Return the stored operator inputs or complete daily inputs of a run; None if absent."""
    path = _path(settings, run_id, kind)
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=kind)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise SetupError(f"{path} cannot be read ({error}); remove it") from None


def save_record(settings: Settings, run_id: str, record: OperatorInputs | DailyInputs) -> None:
    """Store the operator inputs or the complete daily inputs of a run."""
    _write(_path(settings, run_id, type(record)), msgspec.msgpack.encode(record))


def earlier_run_ids(settings: Settings, planning_run: PlanningRun) -> list[str]:
    """Return the IDs of the most recent runs before the given one, oldest first."""
    names = sorted(path.name for path in (settings.state_folder / DAILY_INPUTS_FOLDER).glob("*"))
    return [name for name in names if name < planning_run.run_id][-_HISTORY_RUNS:]


def has_daily_inputs(settings: Settings) -> bool:
    """Return whether the complete daily inputs of any run are stored."""
    folders = (settings.state_folder / DAILY_INPUTS_FOLDER).glob("*")
    return any(_path(settings, folder.name, DailyInputs).exists() for folder in folders)


def mark_replaced(settings: Settings, run_id: str) -> None:
    """Record that the operator plans the next day instead of this re-plan."""
    _write(settings.state_folder / _REPLACED_RUN_FILE, run_id.encode())


def is_replaced(settings: Settings, run_id: str) -> bool:
    """Return whether the operator plans the next day instead of this re-plan."""
    path = settings.state_folder / _REPLACED_RUN_FILE
    return path.exists() and path.read_bytes() == run_id.encode()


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
    names = (path.name for path in (settings.state_folder / DAILY_INPUTS_FOLDER).glob("*"))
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
    path = settings.state_folder / DAILY_INPUTS_FOLDER / planning_run.run_id / DEPLOYMENT_FILE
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
    digest = hashlib.sha256(msgspec.msgpack.encode(daily_inputs)).hexdigest()
    text = f"# bulletin {digest}\n{set_toml_keys(daily_inputs.inputs.membership_text, keys)}"
    _write(path.with_name(PUBLIC_PARAMETERS_FILE), daily_inputs.encoded_parameters)
    _write(path, text.encode())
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


def _path(settings: Settings, run_id: str, kind: type) -> Path:
    name = "inputs.msgpack" if kind is OperatorInputs else "bulletin.msgpack"
    return settings.state_folder / DAILY_INPUTS_FOLDER / run_id / name


def _write(path: Path, content: bytes) -> None:
    try:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_private(path, content)
    except OSError as error:
        raise SetupError(f"{path} cannot be written ({error.strerror})") from None
