"""The page on which the operator or a party invites members, approves changes and uploads files."""

import os
import secrets
import shutil
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path, PurePosixPath
from typing import Any, Final

import numpy as np
from starlette.concurrency import run_in_threadpool
from starlette.datastructures import FormData, UploadFile
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from veilgrid.deploy.deployment_file import METER_FILES_FOLDER, DeploymentFile
from veilgrid.deploy.log.records import Join
from veilgrid.deploy.members.descriptions import pending_changes, upcoming_changes
from veilgrid.deploy.members.host import Host
from veilgrid.deploy.members.invitations import VALID_DAYS, encode_invitation
from veilgrid.deploy.members.membership import invite_members, unused_name, vacant_buses
from veilgrid.deploy.service.flexibility.status import flexibility_status
from veilgrid.errors import Finding, InputError, SetupError, VeilgridError
from veilgrid.files import PRIVATE_FILE, PRIVATE_FOLDER, make_folder, write_file
from veilgrid.scenario.meters.files import is_meter_file
from veilgrid.scenario.meters.model import MeterOptions
from veilgrid.scenario.meters.reader import read_meters
from veilgrid.scenario.meters.settings import SETTINGS_FILE
from veilgrid.tables.reader import Diagnostics, format_names
from veilgrid.web.forms.login import (
    check_form_key,
    findings_of,
    media_type,
    number_of,
    require_login,
    text_of,
)
from veilgrid.web.host import HostFiles
from veilgrid.web.rendering import host_state, render_page, state_of

_FILE_COUNT_MAX: Final = 500
_NAME_LENGTH_MAX: Final = 200
_OUTCOMES: Final = {
    "queued": "The parties have not answered yet. Your processes send it when they reach them.",
    "pending": "Your approval is recorded. Other organisations have yet to give theirs.",
    "approved": "The change is approved.",
    "withdrawn": "Your approval is withdrawn.",
}


def administration_page(request: Request, status: int = 200, **context: Any) -> Response:
    """Show the pending changes, and to the operator also its forms and the firm flexibility."""
    files = host_state(request, "operator", "party")[0]
    host = Host.open(files.folder)
    log, operator = files.log_state(host.main) or host.state(), files.with_role("operator")
    folder = files.folder / METER_FILES_FOLDER
    changes = (proposal.change for proposal in log.proposals.values())
    joining = {bus for change in changes if isinstance(change, Join) for bus in change.buses}
    defaults = {
        "community": files.processes[0].deployment.name,
        "pending": pending_changes(log),
        "upcoming": upcoming_changes(log, files.now.date().isoformat()),
        "own_nodes": [process.me.node for process in files.processes],
        "vacant_buses": [bus for bus in vacant_buses(log) if bus not in joining]
        if operator
        else [],
        "hosted_buses": files.processes[0].deployment.hosted_members,
        "meter_files": sorted(path.name for path in folder.glob("[!.]*")) if operator else [],
        "flexibility": operator and flexibility_status(operator[0].state, log, files.now_s),
        "time_text": lambda s: f"{datetime.fromtimestamp(s, files.now.tzinfo):%Y-%m-%d %H:%M}",
        "valid_days": VALID_DAYS,
        "invitation": "",
        "messages": [],
    }
    return render_page(request, "administration.html.j2", None, status, **(defaults | context))


def administer(request: Request, form: FormData) -> Response:
    """Issue an invitation, or give or withdraw this host's approval of a change."""
    files, action = host_state(request, "operator", "party")[0], text_of(form, "action")
    try:
        if action == "invite":
            return administration_page(request, invitation=_invite(files, form))
        if action not in ("approve", "withdraw"):
            raise HTTPException(400, "the form has no known action")
        host = Host.open(files.folder)
        outcome = (host.approve if action == "approve" else host.withdraw)(text_of(form, "id"))
    except VeilgridError as error:
        return administration_page(request, 422, problems=findings_of(error))
    return administration_page(request, messages=[_OUTCOMES[outcome.status]])


def _invite(files: HostFiles, form: FormData) -> str:
    bus, has_power = text_of(form, "bus"), bool(text_of(form, "power_kw"))
    (invitation,) = invite_members(
        files.folder,
        {text_of(form, "name") or unused_name(files.folder, bus): (bus,)},
        files.now_s + 86_400.0 * VALID_DAYS,
        text_of(form, "metering_point"),
        number_of(form, "power_kw", "The power", 1e6) if has_power else 0.0,
    )
    return encode_invitation(invitation)


async def upload_meter_files(request: Request) -> Response:
    """Store each readable file of the grid operator under a name that is not in use."""
    require_login(request)
    if media_type(request) != "multipart/form-data":
        raise HTTPException(415, "the body must be multipart/form-data")
    async with request.form(max_files=_FILE_COUNT_MAX, max_fields=10) as form:
        check_form_key(request, form)
        uploads = [
            (upload.filename, await upload.read())
            for upload in form.getlist("files")
            if isinstance(upload, UploadFile) and upload.filename
        ]
    return await run_in_threadpool(_store_all, request, uploads)


def _store_all(request: Request, uploads: Sequence[tuple[str, bytes]]) -> Response:
    files, messages = host_state(request, "operator")[0], []
    problems = [] if uploads else [Finding("", "Choose at least one file.")]
    for path, content in uploads:
        name = PurePosixPath(path.replace("\\", "/")).name
        try:
            with state_of(request).change_lock:
                messages += _store(files, name, content)
        except VeilgridError as error:
            problems += [Finding(name, "is not stored"), *findings_of(error)[:5]]
    status = 422 if problems else 200
    return administration_page(request, status, problems=problems, messages=messages)


def _store(files: HostFiles, name: str, content: bytes) -> list[str]:
    """Read a file as billing would, and then link it into place, which never replaces a file."""
    if name[:1] in ".~" or not name.isprintable() or len(name.encode()) > _NAME_LENGTH_MAX:
        raise InputError([Finding("its name", "is hidden, too long or damaged", "rename it")])
    if not is_meter_file(name):
        raise InputError([Finding("its name", "is not that of a meter file")])
    folder = files.folder / METER_FILES_FOLDER
    staged = folder / f".upload-{secrets.token_hex(8)}" / name
    try:
        make_folder(staged.parent, mode=PRIVATE_FOLDER)
        write_file(staged, content, mode=PRIVATE_FILE)
        if (folder / SETTINGS_FILE).is_file():  # It says how the files beside it are read.
            shutil.copy(folder / SETTINGS_FILE, staged.parent)
        meter_count, details = _check_meters(staged, files.processes[0].deployment)
        os.link(staged, folder / name)
    except FileExistsError:
        if (folder / name).is_file() and (folder / name).read_bytes() == content:
            return [f"{name} is stored already."]
        advice = "give a correction another name"
        raise InputError([Finding("A file of that name", "has other content", advice)]) from None
    except OSError as error:
        raise SetupError(f"{METER_FILES_FOLDER} cannot be written ({error.strerror})") from None
    finally:
        shutil.rmtree(staged.parent, ignore_errors=True)
    return [f"{name} is stored, with {meter_count} meter{'s' * (meter_count != 1)}.", *details]


def _check_meters(path: Path, deployment: DeploymentFile) -> tuple[int, list[str]]:
    """Return the number of a file's meters, and lines with what was read and what is doubtful.

    Raises
    ------
    InputError
        The file is invalid, or has a member's reading with which no bill could be computed.
    """
    buses = tuple(bus for entry in deployment.process for bus in entry.buses)
    options = MeterOptions(zone=deployment.zone, names=buses, allows_gaps=True)
    diagnostics, prefix = Diagnostics(), f"{path.parent}/"
    try:
        data = read_meters(path, options, diagnostics)
    except InputError as error:
        raise InputError(
            [Finding(f.where.replace(prefix, ""), f.problem, f.advice) for f in error.findings]
        ) from None
    known = {meter.name: meter for bus in buses if (meter := data.find(bus))}
    for name, meter in known.items():
        power_kw = np.nan_to_num([meter.import_kwh, meter.export_kwh]).max() / data.horizon.hours
        if power_kw > (limit_kw := deployment.member_power_max_kw):
            problem = f"has {power_kw:g} kW, but member_power_max_kw is {limit_kw:g}"
            raise InputError([Finding(f"the meter {name}", problem, "check the unit of the file")])
    lines = [*data.describe(), *(str(w).replace(prefix, "") for w in diagnostics.warnings)]
    if others := [name for name in data.meters if name not in known]:
        lines.append(
            f"No bus is named {format_names(others)}. Such a meter is billed only if members.csv "
            "assigns it to a member."
        )
    return len(data.meters), lines
