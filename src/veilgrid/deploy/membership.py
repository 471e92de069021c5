"""Add and remove members of a running deployment; a change counts from the next gate closure.

A bus without a member belongs to the operator's own site process, which the member takes it from.
"""

import contextlib
import fcntl
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from veilgrid.deploy.enrolment import BUNDLE, BUNDLES, REQUEST, REQUESTS, pack, read_request
from veilgrid.deploy.keys import KeyFolder
from veilgrid.deploy.member_data import DATA, write_template
from veilgrid.deploy.next_day import PUBLIC
from veilgrid.deploy.scaffold import STATUS_PORT, entry_text, node_text
from veilgrid.deploy.settings import (
    DEPLOYMENT,
    FORMAT,
    DeploymentFile,
    NodeFile,
    ProcessEntry,
    read_deployment,
)
from veilgrid.errors import Finding, InputError
from veilgrid.pki import check_name, validity_of, write_mounted, write_public
from veilgrid.scenario.folders import open_scenario


def add_member(folder: Path, request_path: Path) -> tuple[ProcessEntry, Path]:
    """Approve a request to join with sites; return the new entry and its bundle.

    Raises
    ------
    InputError
        The request asks for another role, a name in use, or a bus that is not vacant.
    """
    request = read_request(request_path)
    check_name("organisation", request.organisation)
    with _locked(folder) as deployment:
        host = _host_entry(folder, deployment)
        entries = [one.entry for one in request.processes]
        if [entry.role for entry in entries] != ["site"]:
            advice = "the parties are fixed; ask again with --bus and without --role"
            raise InputError([Finding(str(request_path), "is not for one site process", advice)])
        entry = msgspec.structs.replace(entries[0], port=None, source_port=None)
        check_name("node", entry.node)
        if findings := list(_conflicts(folder, deployment, host, entry, request.organisation)):
            raise InputError(findings)
        lifetime_days = validity_of((folder / "keys" / f"{host.node}.pem").read_bytes())[1]
        KeyFolder(folder).certify([request], lifetime_days)
        port = deployment.bulletin_port + STATUS_PORT + len(deployment.process)
        file = NodeFile(
            format=FORMAT,
            node=entry.node,
            state=f"../state/{entry.node}",
            data=f"../{DATA}/{entry.node}",
            status=f"127.0.0.1:{port if port <= 65_535 else 0}",
        )
        write_public(folder / "nodes" / f"{entry.node}.toml", node_text(file).encode())
        write_template(folder, entry.node, open_scenario(folder / PUBLIC).files())
        (folder / REQUESTS).mkdir(exist_ok=True)
        stored = folder / REQUESTS / f"{request.organisation}{REQUEST}"
        write_public(stored, request_path.read_bytes())
        left = [bus for bus in host.buses if bus not in entry.buses]
        _write_entries(folder, [*_with_buses(deployment.process, host, left), entry])
        pack(folder)
    return entry, folder / BUNDLES / f"{request.organisation}{BUNDLE}"


def remove_member(folder: Path, node: str) -> ProcessEntry:
    """Remove a site process from the membership file and return its entry; no data are deleted.

    Raises
    ------
    InputError
        It is not a member's site process.
    """
    with _locked(folder) as deployment:
        host = _host_entry(folder, deployment)
        members = {p.node: p for p in deployment.process if p.role == "site" and p != host}
        if node not in members:
            advice = f"members: {', '.join(members) or 'none'}"
            raise InputError([Finding(node, "is not a member's site process", advice)])
        entries = _with_buses(deployment.process, host, [*host.buses, *members[node].buses])
        _write_entries(folder, [entry for entry in entries if entry.node != node])
    return members[node]


def _conflicts(
    folder: Path, deployment: DeploymentFile, host: ProcessEntry, entry: ProcessEntry, name: str
) -> Iterator[Finding]:
    nodes = {one.node for one in deployment.process}
    earlier = folder / REQUESTS / f"{name}{REQUEST}"
    others = (
        {one.entry.node for one in read_request(earlier).processes} if earlier.exists() else set()
    )
    if (others | {entry.node}) & nodes:
        yield Finding(name, "is a member already", "ask again with another --name")
    if deployment.attested:
        yield Finding(name, "cannot show evidence", "the deployment has attested = true")
    for bus in (bus for bus in entry.buses if bus not in host.buses):
        yield Finding(f"bus {bus}", "is not vacant", f"vacant buses: {', '.join(host.buses)}")
    if not entry.buses or len(set(entry.buses)) < len(entry.buses):
        yield Finding(name, "names no bus, or one twice")
    if set(host.buses) <= set(entry.buses):
        yield Finding(name, f"would leave {host.node} without a bus")


def _host_entry(folder: Path, deployment: DeploymentFile) -> ProcessEntry:
    """Return the operator's own site process, which holds the vacant buses."""
    if not deployment.bulletin_port or not (folder / PUBLIC).is_dir():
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
    path = folder / DEPLOYMENT
    head = path.read_text(encoding="utf-8").partition("[[process]]")[0]
    write_mounted(path, (head + "\n".join(map(entry_text, entries))).encode())


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[DeploymentFile]:
    """Keep a command and the running operator from changing the membership at the same time."""
    deployment = read_deployment(folder / DEPLOYMENT)
    _host_entry(folder, deployment)
    with (folder / PUBLIC / "scenario.toml").open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield read_deployment(folder / DEPLOYMENT)
