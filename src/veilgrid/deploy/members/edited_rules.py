"""Change the rules by editing files and installing bundles, as before there was a log [deploy 6].

A party then approves a change by installing it. That holds only with one join approval, where the
members trust the operator anyway, and never for a change that weakens privacy.
"""

from itertools import pairwise

import msgspec

from veilgrid.deploy.enrolment import privacy_losses, reject_losses
from veilgrid.deploy.log.changes import enact
from veilgrid.deploy.log.records import ChangeCharter, Charter, Rejection, digest
from veilgrid.deploy.log.view import LogState
from veilgrid.deploy.members.charter import checked_change, with_edits
from veilgrid.deploy.members.edits import edited_items
from veilgrid.deploy.members.host import Host, Outcome
from veilgrid.deploy.members.rules import check_charter
from veilgrid.errors import SetupError


def edited_change(host: Host) -> ChangeCharter | None:
    """Return the change that a host's edited files stand for, if they count as its approval.

    Raises
    ------
    VeilgridError
        The edits are invalid.
    """
    if (state := _accepting_state(host)) is None or not edited_items(host.main, state):
        return None
    return checked_change(state, with_edits(host, state), "")


def propose_installed(host: Host) -> None:
    """Approve the edits with which a process starts, unless they weaken privacy."""
    if (change := edited_change(host)) and not _losses(host.state(), change.charter):
        host.propose(change)


def approve_bundled(
    host: Host, data: bytes, where: str, *, accepts_weaker_privacy: bool
) -> Outcome | None:
    """Approve the change in a bundle; return None if this host has nothing to approve.

    Raises
    ------
    VeilgridError
        The change is invalid or outdated, or weakens privacy.
    """
    if not data or (state := _accepting_state(host)) is None:
        return None
    try:
        change = msgspec.msgpack.decode(data, type=ChangeCharter)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        raise SetupError(f"{where} holds a malformed change; ask for a new bundle") from None
    bases = [digest(item.charter) for item in state.charters]
    if (change.base, digest(change.charter)) in pairwise(bases):  # It has been approved already.
        return None
    if isinstance(rejection := enact(state, change, ()), Rejection):
        raise SetupError(f"the change in {where} is not possible: {rejection}")
    check_charter(change.charter)
    if not accepts_weaker_privacy:
        reject_losses(_losses(state, change.charter), where)
    return host.propose(change)


def _accepting_state(host: Host) -> LogState | None:
    informed = host.best_informed()
    if informed is None or all(process.me.role == "site" for process in host.processes):
        return None
    state = informed[1]
    charters = state.charter_on(state.today), state.charters[-1].charter
    return state if all(item.deployment.join_approvals == 1 for item in charters) else None


def _losses(state: LogState, new: Charter) -> list[str]:
    old = state.charters[-1].charter
    losses = privacy_losses(old.deployment, new.deployment)
    return losses if old.parties == new.parties else [*losses, "the parties change"]
