"""Leave a running deployment, and notice if the operator's restored backup has undone that."""

import contextlib
import time
from collections.abc import Iterable
from pathlib import Path

from veilgrid.deploy.daily.messages import Request
from veilgrid.deploy.daily.transport import call_operator
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.deploy.settings import Settings, read_settings
from veilgrid.deploy.state import LEFT_AT, StateError
from veilgrid.errors import Finding, InputError


def leave_community(settings: Settings) -> None:
    """Ask the operator to remove this site process, and record the time.

    Raises
    ------
    InputError
        The operator rejects the request.
    Unreachable
        The operator does not respond.
    """
    if error := call_operator(settings, Request(kind="leave")).error:
        raise InputError([Finding(settings.me.node, f"cannot leave: {error}")])
    with contextlib.suppress(StateError):  # The member has left; only a later warning needs this.
        settings.state.save(LEFT_AT, time.time())


def forget_leave(folder: Path, nodes: Iterable[str]) -> None:
    """Delete the records of an earlier leave, because these site processes have joined again."""
    for node in nodes:
        read_settings(folder / "nodes" / f"{node}.toml").state.delete(LEFT_AT)


def undone_leave_warnings(settings: Settings, planning_run: PlanningRun) -> list[str]:
    """Return a warning if this process, which the run lists as a member, had left before it."""
    with contextlib.suppress(StateError):
        left_s = settings.state.load(LEFT_AT, float)
        if left_s is not None and left_s < planning_run.gate_closure_s:
            return [
                "you have left the community, but the operator lists you as a member again, "
                "perhaps after restoring a backup; repeat `veilgrid member leave`"
            ]
    return []
