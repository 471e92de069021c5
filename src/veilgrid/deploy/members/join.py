"""Join a running deployment with an invitation: send a request and install the bundle.

The *bundle* is the operator's response: an archive with the member's certificate and configuration.
"""

from pathlib import Path

from veilgrid.deploy.daily.messages import Request
from veilgrid.deploy.daily.transport import call_with_invitation
from veilgrid.deploy.enrolment import REQUEST_SUFFIX, install_bundle, make_request
from veilgrid.deploy.members.invitations import MemberInvitation
from veilgrid.deploy.settings import DEPLOYMENT_FILE, ProcessEntry, read_deployment
from veilgrid.errors import Finding, InputError, Unreachable


def join_with_invitation(
    folder: Path, invitation: MemberInvitation, *, accepts_weaker_privacy: bool = False
) -> list[ProcessEntry]:
    """Generate keys in a folder, have the operator admit them, and return the new process.

    The call may be repeated, after a failure or a success; it then uses the same keys. Only a
    deployment that plans under MPC (scheme ``sealed``) is accepted.

    Raises
    ------
    InputError
        The folder belongs to another deployment, or the operator rejects the invitation.
    Unreachable
        There is no response that is signed with the operator's key from the invitation.
    """
    path = folder / f"{invitation.name}{REQUEST_SUFFIX}"
    if not path.is_file() or _has_another_operator(folder, invitation):
        make_request(folder, invitation.name, (), invitation.buses, "127.0.0.1", 0)
    request = Request(kind="join", application=path.read_bytes())
    try:
        response = call_with_invitation(invitation, request)
    except Unreachable as error:
        advice = "run the same command again when the operator's processes are running"
        raise Unreachable(f"{error}; {advice}") from None
    if response.error:
        raise InputError([Finding("--invitation", f"was rejected: {response.error}")])
    return install_bundle(
        folder, response.bundle, requires_sealed=True, accepts_weaker_privacy=accepts_weaker_privacy
    )


def _has_another_operator(folder: Path, invitation: MemberInvitation) -> bool:
    if not (folder / DEPLOYMENT_FILE).exists():
        return False
    processes = read_deployment(folder / DEPLOYMENT_FILE).process
    keys = {entry.verify_key for entry in processes if entry.role == "operator"}
    return invitation.operator_key.hex() not in keys
