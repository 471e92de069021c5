"""Add and remove members of a running deployment; changes apply from the next planning run.

A bus without a member is *vacant*. It belongs to the operator's own site process until a member
takes it over. A new member receives a *bundle*: an archive with its certificate and configuration.
"""

import contextlib
import fcntl
import itertools
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from veilgrid.deploy.enrolment import (
    BUNDLE_SUFFIX,
    BUNDLES_FOLDER,
    REQUEST_SUFFIX,
    REQUESTS_FOLDER,
    SigningRequest,
    approved_requests,
    decode_request,
    encode_request,
    pack_bundle,
    read_request,
    write_bundles,
)
from veilgrid.deploy.folder_files import PORT_MAX, STATUS_PORT_OFFSET, entry_text, node_text
from veilgrid.deploy.keys import KeyFolder
from veilgrid.deploy.member_data import SITES_FOLDER, write_template
from veilgrid.deploy.members.invitations import (
    IssuedInvitation,
    MemberInvitation,
    load_issued,
    save_issued,
)
from veilgrid.deploy.next_day import PUBLIC_SCENARIO_FOLDER
from veilgrid.deploy.settings import (
    DEPLOYMENT_FILE,
    FORMAT,
    DeploymentFile,
    NodeFile,
    ProcessEntry,
    read_deployment,
)
from veilgrid.errors import Finding, InputError
from veilgrid.pki import check_name, is_valid_name, validity_of, write_mounted, write_public
from veilgrid.runtime.audit_log import fresh_signer
from veilgrid.scenario.folders import open_scenario


def invite_members(
    folder: Path, buses_by_name: Mapping[str, tuple[str, ...]], expires_s: float
) -> list[MemberInvitation]:
    """Approve new members in advance; an earlier invitation with the same name becomes invalid.

    Raises
    ------
    InputError
        A name is invalid or in use, or a bus is not vacant. No invitation is issued then.
    """
    with _lock_membership(folder) as deployment:
        findings: list[Finding] = []
        for name, buses in buses_by_name.items():
            if is_valid_name(f"{name}-site"):
                findings += _conflicts(folder, deployment, name, f"{name}-site", buses)
            else:
                advice = "give --name with at most 59 letters, digits, '.', '_' and '-'"
                findings.append(Finding(name, "cannot be the name of a member", advice))
        if findings:
            raise InputError(findings)
        return [
            _issue_invitation(folder, deployment, name, buses, expires_s)
            for name, buses in buses_by_name.items()
        ]


def unused_name(folder: Path, bus: str) -> str:
    """Return the default name of a bus's new member, which no earlier member has had.

    Bills identify a member by name and bus, so a reused name would merge two tenancies.
    """
    names = itertools.chain([bus], (f"{bus}.{number}" for number in itertools.count(2)))
    return next(name for name in names if not has_joined_before(folder, name))


def has_joined_before(folder: Path, name: str) -> bool:
    """Return whether a present or former member has this name."""
    return is_valid_name(name) and (folder / REQUESTS_FOLDER / f"{name}{REQUEST_SUFFIX}").exists()


def former_member_keys(folder: Path) -> dict[str, str]:
    """Return the public signing keys of the processes that have left or were removed."""
    present = {entry.node for entry in read_deployment(folder / DEPLOYMENT_FILE).process}
    entries = (item.entry for request in approved_requests(folder) for item in request.processes)
    return {entry.node: entry.verify_key for entry in entries if entry.node not in present}


def _issue_invitation(
    folder: Path, deployment: DeploymentFile, name: str, buses: tuple[str, ...], expires_s: float
) -> MemberInvitation:
    operator = next(entry for entry in deployment.process if entry.role == "operator")
    signer, status_port = fresh_signer(), _write_member_files(folder, deployment, f"{name}-site")
    issued = IssuedInvitation(
        buses=buses,
        verify_key=signer.verify_key.hex(),
        expires_s=expires_s,
        status_port=status_port,
    )
    save_issued(folder, name, issued)
    return MemberInvitation(
        host=operator.host,
        port=deployment.daily_inputs_port,
        operator=operator.node,
        operator_key=bytes.fromhex(operator.verify_key),
        name=name,
        buses=buses,
        seed=signer.seed.reveal_to("the invited member"),
    )


def admit_invited(folder: Path, name: str, request_data: bytes, now_s: float) -> bytes:
    """Admit a member whose request was signed with its invitation, and return its bundle.

    A member that repeats its request gets a bundle again. This runs in the operator's process, so
    it writes only the membership file and ``requests/``, which are mounted in a container.

    Raises
    ------
    InputError
        The invitation is used or has expired, or the request asks for something else.
    """
    request = decode_request(request_data, name)
    entry = _site_entry(request, name)
    with _lock_membership(folder) as deployment:
        issued = load_issued(folder, name)
        invited = None if issued is None else (name, f"{name}-site", issued.buses)
        if issued is None or (request.organisation, entry.node, entry.buses) != invited:
            advice = "join with an empty folder"
            raise InputError([Finding(name, "asks for other buses than its invitation", advice)])
        is_member = (entry.node, entry.verify_key) in {
            (member.node, member.verify_key) for member in deployment.process
        }
        if not is_member and (issued.used_by or now_s > issued.expires_s):
            problem = "has been used" if issued.used_by else "has expired"
            advice = "ask the operator for a new one"
            raise InputError([Finding(f"the invitation of {name}", problem, advice)])
        files = KeyFolder(folder).certificate_files(request, _lifetime_days(folder, deployment))
        files[f"nodes/{entry.node}.toml"] = _node_file(entry.node, issued.status_port)
        template = open_scenario(folder / PUBLIC_SCENARIO_FOLDER).files()
        files |= {
            f"{SITES_FOLDER}/{entry.node}/{file}": content for file, content in template.items()
        }
        if not is_member:
            _check_vacancy(folder, deployment, name, entry)
            _record_member(folder, deployment, request, entry)
        save_issued(folder, name, msgspec.structs.replace(issued, used_by=entry.verify_key))
        return pack_bundle(folder, files)


def add_member(folder: Path, request_path: Path) -> tuple[ProcessEntry, Path]:
    """Approve a request file; return the new entry and the path of its bundle.

    Raises
    ------
    InputError
        The request asks for another role, a name in use, or a bus that is not vacant.
    """
    request = read_request(request_path)
    check_name("organisation", request.organisation)
    with _lock_membership(folder) as deployment:
        entry = _site_entry(request, str(request_path))
        check_name("node", entry.node)
        _check_vacancy(folder, deployment, request.organisation, entry)
        KeyFolder(folder).certify([request], _lifetime_days(folder, deployment))
        _write_member_files(folder, deployment, entry.node)
        _record_member(folder, deployment, request, entry)
        write_bundles(folder)
    return entry, folder / BUNDLES_FOLDER / f"{request.organisation}{BUNDLE_SUFFIX}"


def remove_member(folder: Path, node: str) -> ProcessEntry:
    """Remove a site process from the membership file and return its entry; no data are deleted.

    ``node`` is the name of the process, or that of its member.

    Raises
    ------
    InputError
        It is not a member's site process.
    """
    with _lock_membership(folder) as deployment:
        operator_site = _operator_site_entry(folder, deployment)
        sites = [entry for entry in deployment.process if entry.role == "site"]
        members = {entry.node: entry for entry in sites if entry != operator_site}
        if node not in members and f"{node}-site" in members:
            node = f"{node}-site"
        if node not in members:
            names = (f"{name} at {', '.join(entry.buses)}" for name, entry in members.items())
            problem, advice = "is not a member's site process", "; ".join(names) or "none"
            raise InputError([Finding(node, problem, f"members: {advice}")])
        entries = _with_buses(
            deployment.process, operator_site, [*operator_site.buses, *members[node].buses]
        )
        _write_entries(folder, [entry for entry in entries if entry.node != node])
    return members[node]


def _site_entry(request: SigningRequest, where: str) -> ProcessEntry:
    """Return the only process of a request, which must be a site process."""
    if [process.entry.role for process in request.processes] != ["site"]:
        advice = "the parties are fixed; ask again with --bus and without --role"
        raise InputError([Finding(where, "is not for one site process", advice)])
    return msgspec.structs.replace(request.processes[0].entry, port=None, source_port=None)


def _lifetime_days(folder: Path, deployment: DeploymentFile) -> float:
    """Return the lifetime of the operator's certificate, which those of the members share."""
    operator = next(entry for entry in deployment.process if entry.role == "operator")
    return validity_of((folder / "keys" / f"{operator.node}.pem").read_bytes())[1]


def _write_member_files(folder: Path, deployment: DeploymentFile, node: str) -> int:
    """Write the process file and data template for later bundles; return the status port.

    Files of former members are counted, so that members on one host never share a port.
    """
    port = (
        deployment.daily_inputs_port + STATUS_PORT_OFFSET + len(list(folder.glob("nodes/*.toml")))
    )
    port = port if port <= PORT_MAX else 0
    write_public(folder / "nodes" / f"{node}.toml", _node_file(node, port))
    write_template(folder, node, open_scenario(folder / PUBLIC_SCENARIO_FOLDER).files())
    return port


def _node_file(node: str, status_port: int) -> bytes:
    file = NodeFile(
        format=FORMAT,
        node=node,
        state=f"../state/{node}",
        data=f"../{SITES_FOLDER}/{node}",
        status=f"127.0.0.1:{status_port}",
    )
    return node_text(file).encode()


def _record_member(
    folder: Path, deployment: DeploymentFile, request: SigningRequest, entry: ProcessEntry
) -> None:
    """Store a request, and move its buses from the operator's site process to the member."""
    (folder / REQUESTS_FOLDER).mkdir(exist_ok=True)
    write_public(
        folder / REQUESTS_FOLDER / f"{request.organisation}{REQUEST_SUFFIX}",
        encode_request(request),
    )
    operator_site = _operator_site_entry(folder, deployment)
    vacant = [bus for bus in operator_site.buses if bus not in entry.buses]
    _write_entries(folder, [*_with_buses(deployment.process, operator_site, vacant), entry])


def _check_vacancy(
    folder: Path, deployment: DeploymentFile, name: str, entry: ProcessEntry
) -> None:
    if findings := list(_conflicts(folder, deployment, name, entry.node, entry.buses)):
        raise InputError(findings)


def _conflicts(
    folder: Path, deployment: DeploymentFile, name: str, node: str, buses: Sequence[str]
) -> Iterator[Finding]:
    operator_site, nodes = _operator_site_entry(folder, deployment), {node}
    earlier_request = folder / REQUESTS_FOLDER / f"{name}{REQUEST_SUFFIX}"
    if earlier_request.exists():
        nodes |= {process.entry.node for process in read_request(earlier_request).processes}
    if nodes & {entry.node for entry in deployment.process}:
        yield Finding(name, "is a member already", "choose another --name")
    if deployment.attested:
        advice = "set attested = false in deployment.toml on all hosts"
        yield Finding(name, "cannot provide the attestation evidence that is required", advice)
    yield from _bus_conflicts(folder, deployment, buses)
    if not buses or len(set(buses)) < len(buses):
        yield Finding(name, "names no bus, or the same bus twice")
    if set(operator_site.buses) <= set(buses):
        yield Finding(name, f"would leave {operator_site.node} without a bus")


def _bus_conflicts(
    folder: Path, deployment: DeploymentFile, buses: Sequence[str]
) -> Iterator[Finding]:
    """Yield an error for each bus that is not a vacant customer connection."""
    network = open_scenario(folder / PUBLIC_SCENARIO_FOLDER).network
    kinds = {str(bus.name): bus.kind for bus in network.buses}
    owners = {bus: entry.node for entry in deployment.process for bus in entry.buses}
    operator_buses = _operator_site_entry(folder, deployment).buses
    vacant = [bus for bus in operator_buses if kinds.get(bus) == "customer"]
    for bus in buses:
        if bus in vacant:
            continue
        if bus not in kinds:
            problem = "does not exist in the network"
        elif kinds[bus] != "customer":
            problem = f"is a {kinds[bus]} bus, not a customer's connection"
        else:
            problem = f"is not vacant: it belongs to {owners.get(bus, 'no process')}"
        yield Finding(f"bus {bus}", problem, f"vacant buses: {', '.join(vacant) or 'none'}")


def _operator_site_entry(folder: Path, deployment: DeploymentFile) -> ProcessEntry:
    """Return the operator's own site process, which holds the vacant buses."""
    if not deployment.daily_inputs_port or not (folder / PUBLIC_SCENARIO_FOLDER).is_dir():
        problem = "is not the operator's folder of a deployment with daily inputs"
        raise InputError([Finding(str(folder), problem, "see docs/operator.md")])
    for entry in deployment.process:
        if entry.role == "site" and entry.node.removeprefix("site-").isdecimal():
            return entry
    raise InputError([Finding(str(folder), "has no site process of the operator's own")])


def _with_buses(
    entries: Sequence[ProcessEntry], changed: ProcessEntry, buses: Sequence[str]
) -> list[ProcessEntry]:
    updated = msgspec.structs.replace(changed, buses=tuple(buses))
    return [updated if entry == changed else entry for entry in entries]


def _write_entries(folder: Path, entries: Sequence[ProcessEntry]) -> None:
    path = folder / DEPLOYMENT_FILE
    head = path.read_text(encoding="utf-8").partition("[[process]]")[0]
    write_mounted(path, (head + "\n".join(map(entry_text, entries))).encode())


@contextlib.contextmanager
def _lock_membership(folder: Path) -> Iterator[DeploymentFile]:
    """Keep a command and the running operator from changing the membership at the same time."""
    _operator_site_entry(folder, read_deployment(folder / DEPLOYMENT_FILE))
    with (folder / PUBLIC_SCENARIO_FOLDER / "scenario.toml").open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield read_deployment(folder / DEPLOYMENT_FILE)
