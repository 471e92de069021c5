"""Create the folder of a new deployment, with its members, keys and policy [deploy 2]."""

import hashlib
import json
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from importlib.metadata import version
from itertools import pairwise
from pathlib import Path
from typing import Final

import msgspec

from veilgrid.attest.policy import POLICY_HEAD, development_policy
from veilgrid.attest.software import SoftwareProvider
from veilgrid.deploy.attestation import HERE
from veilgrid.deploy.enrolment import REQUESTS, SigningRequest, read_request, write_bundles
from veilgrid.deploy.folder_files import (
    PORT_MAX,
    STATUS_PORT,
    create_folder,
    entry_text,
    node_text,
    readme_text,
    toml_string,
    write_new,
)
from veilgrid.deploy.keys import KeyFolder
from veilgrid.deploy.member_data import DATA, write_template
from veilgrid.deploy.next_day import REGISTER, write_public_scenario
from veilgrid.deploy.service_files import write_services
from veilgrid.deploy.settings import (
    BULLETIN_PORT,
    DEPLOYMENT,
    FORMAT,
    POLICY,
    SERVICE_OFFSET,
    Ledger,
    NodeFile,
    ProcessEntry,
    Role,
    count_findings,
    engine_findings,
    read_settings,
)
from veilgrid.errors import Finding, InputError
from veilgrid.pki import VALID_DAYS, Authority, write_private, write_public
from veilgrid.plan.schemes import MPC_SCHEME, scheme_named

_ROOT: Final = "keys/software.root"


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentPlan:
    """The settings of a new deployment.

    Attributes
    ----------
    buses
        All sites of the scenario, in its order.
    counts
        The number of processes of each role whose keys are generated here.
    base_port
        The port of the first process that listens; the others use the following ports.
    is_software_accepted
        Whether the policy accepts software evidence, which is for development only.
    software_root
        The root key of software attestation, which is created if missing. None puts it next to
        the keys. It is unused if software evidence is not accepted and no key is sealed.
    is_sealed
        Whether secret keys are encrypted at rest under that root.
    scheme
        ``masked`` (workers solve transformed subproblems) or ``sealed`` (MPC). If it is empty, the
        roles of the processes decide.
    register
        The public parameters of a sealed day. If empty, every process reads the whole scenario.
    data_of
        With public parameters: returns the scenario files for the owner of some buses, by name.
    requests
        The request files of organisations with their own keys; their processes add to ``counts``.
    inputs
        The text of ``inputs.toml``; empty if every day is planned with the same parameters.
    services
        The keys of ``deployment.toml`` that turn real-time control and billing on, with their
        values.
    closes
        The local time of the daily gate closure; if empty, one day is planned.
    zone, ledger
        The time zone, and the consensus engine of the ledger.
    """

    name: str
    scenario: str
    buses: tuple[str, ...]
    counts: dict[Role, int]
    host: str = "127.0.0.1"
    base_port: int = 47_000
    valid_days: float = VALID_DAYS
    is_software_accepted: bool = True
    software_root: Path | None = None
    is_sealed: bool = False
    scheme: str = ""
    register: bytes = b""
    data_of: Callable[[tuple[str, ...]], Mapping[str, bytes]] | None = None
    requests: tuple[Path, ...] = ()
    inputs: str = ""
    services: Mapping[str, object] = field(default_factory=dict)
    closes: str = ""
    zone: str = "UTC"
    ledger: Ledger = "embedded"

    @property
    def planned_by(self) -> str:
        """The name of the scheme, inferred from the processes if none is given."""
        return self.scheme or ("masked" if self.counts.get("validator") else MPC_SCHEME)


def create(folder: Path, plan: DeploymentPlan) -> list[ProcessEntry]:
    """Write a new deployment folder, completely or not at all; return its processes.

    Raises
    ------
    InputError
        Lists all invalid settings.
    SetupError
        The folder exists and is not empty, or cannot be written.
    """
    requests = [read_request(path) for path in plan.requests]
    _check(plan, requests)
    return create_folder(
        folder,
        lambda staging_folder, final_folder: _fill(staging_folder, plan, requests, final_folder),
    )


def add(folder: Path, entry: ProcessEntry, valid_days: float) -> ProcessEntry:
    """Add a process to a deployment: its keys, its file and its entry in the membership file.

    ``verify_key`` of ``entry`` is replaced by that of the new key.
    """
    keys = KeyFolder.open(folder)
    existing = keys.deployment().process
    findings = []
    if any(process.node == entry.node for process in existing):
        findings.append(Finding(entry.node, "is in the deployment already", "use `key rotate`"))
    taken = {(process.host, process.port) for process in existing if process.port is not None}
    if (entry.host, entry.port) in taken:
        findings.append(Finding("--port", f"{entry.host}:{entry.port} is taken already"))
    owned = {bus for process in existing for bus in process.buses}
    findings += [
        Finding("--bus", f"{bus} belongs to another process already")
        for bus in entry.buses
        if bus in owned
    ]
    if (entry.role == "site") != bool(entry.buses):
        findings.append(Finding("--bus", "is required for the role site, and only for it"))
    if entry.role in ("validator", "operator", "coordinator"):
        advice = "there are 3f + 1 validators and one of the other roles; start again with `init`"
        findings.append(Finding("--role", f"{entry.role} cannot be added alone", advice))
    if findings:
        raise InputError(findings)
    verify_key = keys.make(entry.node, entry.role, valid_days)
    added = ProcessEntry(
        node=entry.node,
        role=entry.role,
        verify_key=verify_key,
        host=entry.host,
        port=entry.port,
        buses=entry.buses,
    )
    template = read_settings(folder / "nodes" / f"{existing[0].node}.toml").file
    state = f"../state/{added.node}"
    is_owner = bool(added.buses and keys.deployment().register)
    data = f"../{DATA}/{added.node}" if is_owner else ""
    file = msgspec.structs.replace(
        template, node=added.node, state=state, data=data, listen_host="", status=""
    )
    write_new(folder / "nodes" / f"{added.node}.toml", node_text(file))
    with (folder / DEPLOYMENT).open("a", encoding="utf-8") as membership:
        membership.write("\n" + entry_text(added))
    return added


def _check(plan: DeploymentPlan, requests: Sequence[SigningRequest]) -> None:
    requested_entries = [requested.entry for request in requests for requested in request.processes]
    totals = Counter({str(role): count for role, count in plan.counts.items()})
    totals.update(process.role for process in requested_entries)
    findings = list(count_findings(totals, "processes"))
    findings += _request_conflicts(plan, requested_entries)
    findings += [
        Finding(f"--{role}s", f"is {count}", "0 or more")
        for role, count in plan.counts.items()
        if count < 0
    ]
    taken = {bus for process in requested_entries for bus in process.buses}
    sites, buses = plan.counts.get("site", 0), len([b for b in plan.buses if b not in taken])
    if sites > buses:
        problem = f"{sites} processes for the {buses} sites of {plan.scenario}"
        findings.append(Finding("--sites", problem, f"use {buses} or fewer"))
    is_masked = scheme_named(plan.planned_by).uses_masking
    if is_masked and plan.counts.get("validator") and not plan.counts.get("worker"):
        findings.append(
            Finding("--workers", "no worker solves the masked problems", "use 1 or more")
        )
    if plan.counts.get("worker") and not plan.counts.get("validator"):
        findings.append(
            Finding("--validators", "no validator checks the workers' solutions", "use 4")
        )
    needed: Role = "validator" if is_masked else "party"
    if plan.scheme and not totals[needed]:
        findings.append(Finding("--scheme", f"{plan.scheme} without processes of role {needed}"))
    if not totals["party"] and not totals["validator"]:
        findings.append(Finding("processes", "neither parties nor validators", "use 3 parties"))
    listening = sum(count for role, count in plan.counts.items() if role != "site")
    listening = max(listening, BULLETIN_PORT if plan.inputs else 0)
    listening += SERVICE_OFFSET if plan.services else 0
    if not 1024 <= plan.base_port <= PORT_MAX - listening:
        allowed = f"1024 … {PORT_MAX - listening}"
        findings.append(Finding("--base-port", f"is {plan.base_port}, must be in {allowed}"))
    if not 0 < plan.valid_days <= 3650:
        findings.append(Finding("--valid-days", f"is {plan.valid_days:g}, must be in 1 … 3650"))
    if plan.ledger == "cometbft" and not findings:
        findings += engine_findings(
            [*_local_entries(plan, requests), *requested_entries], "--ledger"
        )
    if findings:
        raise InputError(findings)


def _request_conflicts(plan: DeploymentPlan, others: Sequence[ProcessEntry]) -> Iterator[Finding]:
    """Yield the conflicts between the requests, and between them and the scenario."""
    if others and not scheme_named(plan.planned_by).uses_mpc:
        problem = "every process of a masked day reads the whole scenario"
        yield Finding("--request", problem, "use --scheme sealed")
    for node, count in Counter(process.node for process in others).items():
        if count > 1:
            yield Finding("--request", f"{node} is asked for {count} times")
    for (host, port), count in Counter((process.host, process.port) for process in others).items():
        if port is not None and count > 1:
            advice = "one of them must ask again with another --base-port"
            yield Finding("--request", f"{count} processes listen at {host}:{port}", advice)
    owners = Counter(bus for process in others for bus in process.buses)
    for bus, count in owners.items():
        if bus not in plan.buses:
            advice = f"its buses: {', '.join(plan.buses)}"
            yield Finding("--request", f"bus {bus} is not in scenario {plan.scenario}", advice)
        if count > 1:
            yield Finding("--request", f"bus {bus} is asked for {count} times")


def _fill(
    folder: Path, plan: DeploymentPlan, requests: Sequence[SigningRequest], home: Path
) -> list[ProcessEntry]:
    """Write all files into ``folder``, which is later renamed to ``final_folder``."""
    Authority.create(f"{plan.name} development authority"[:64]).save(folder / "authority")
    has_root = plan.is_software_accepted or plan.is_sealed
    provider = _software_root(folder, plan) if has_root else None
    keys = KeyFolder(folder, provider if plan.is_sealed else None)
    processes = [
        ProcessEntry(
            node=process.node,
            role=process.role,
            verify_key=keys.make(process.node, process.role, plan.valid_days),
            host=process.host,
            port=process.port,
            buses=process.buses,
        )
        for process in _local_entries(plan, requests)
    ]
    local_nodes = [process.node for process in processes]
    for path in plan.requests:
        (folder / REQUESTS).mkdir(exist_ok=True)
        write_public(folder / REQUESTS / path.name, path.read_bytes())
    processes += [requested.entry for request in requests for requested in request.processes]
    keys.certify(requests, plan.valid_days)
    write_new(folder / DEPLOYMENT, _deployment_text(plan, processes))
    write_new(folder / POLICY, _policy_text(plan, provider))
    for number, process in enumerate(processes):
        port = process.port or plan.base_port + number
        status = f"127.0.0.1:{port + STATUS_PORT if port + STATUS_PORT <= PORT_MAX else 0}"
        write_new(
            folder / "nodes" / f"{process.node}.toml", node_text(_node_file(process, plan, status))
        )
        if process.buses and plan.register and plan.data_of is not None:
            write_template(folder, process.node, plan.data_of(process.buses))
    if plan.register:
        write_public(folder / REGISTER, plan.register)
    if plan.inputs and plan.data_of is not None:
        write_public_scenario(folder, plan.data_of(()), plan.inputs)
    write_private(
        folder / ".gitignore", b"inputs*\nkeys/\nauthority*/\nsites/\nstate/\nbundles/\nplans/\n"
    )
    write_new(
        folder / "README.md",
        readme_text(plan.name, plan.scenario, processes, has_private_data=bool(plan.register)),
    )
    write_services(folder, local_nodes, home)
    if requests:
        write_bundles(folder)
    return processes


def _local_entries(plan: DeploymentPlan, requests: Sequence[SigningRequest]) -> list[ProcessEntry]:
    entries, port = [], plan.base_port
    listening: tuple[Role, ...] = ("operator", "validator", "worker", "party")
    for role in listening:
        for number in range(1, plan.counts.get(role, 0) + 1):
            node = role if role == "operator" else f"{role}-{number}"
            entries.append(
                ProcessEntry(node=node, role=role, verify_key="", host=plan.host, port=port)
            )
            port += 1
    sites = plan.counts.get("site", 0)
    taken = {
        bus
        for request in requests
        for requested in request.processes
        for bus in requested.entry.buses
    }
    vacant = [bus for bus in plan.buses if bus not in taken]
    for number, buses in enumerate(_split_evenly(vacant, sites), 1):
        entries.append(ProcessEntry(node=f"site-{number}", role="site", verify_key="", buses=buses))
    return entries


def _split_evenly(buses: Sequence[str], count: int) -> list[tuple[str, ...]]:
    if not count:
        return []
    edges = [len(buses) * number // count for number in range(count + 1)]
    return [tuple(buses[a:b]) for a, b in pairwise(edges)]


def _deployment_text(plan: DeploymentPlan, processes: Sequence[ProcessEntry]) -> str:
    parties = len([process for process in processes if process.role == "party"])
    lines = [
        "# The members. This file is the same on all hosts and not secret; see docs/deploy.md.",
        f"format = {FORMAT}",
        f"name = {toml_string(plan.name)}",
        f"scenario = {toml_string(plan.scenario)}",
        f"scheme = {toml_string(plan.planned_by)}",
    ]
    if plan.register:
        digest = hashlib.sha256(plan.register).hexdigest()
        lines.append(f"register = {toml_string(REGISTER)}  # read instead of the scenario")
        lines.append(f"register_sha256 = {toml_string(digest)}")
    if plan.is_software_accepted:
        lines.append("attested = true  # in software only; see docs/protocols/attestation.md")
    if plan.ledger != "embedded":
        lines.append(f"ledger = {toml_string(plan.ledger)}")
    if plan.closes:
        lines.append(f"closes = {toml_string(plan.closes)}  # gate closure for the next day")
        lines.append(f"zone = {toml_string(plan.zone)}")
    if plan.inputs:
        lines.append(f"bulletin_port = {plan.base_port + BULLETIN_PORT}  # daily inputs, renewals")
    lines += [f"{key} = {json.dumps(v, ensure_ascii=False)}" for key, v in plan.services.items()]
    if parties:
        lines.append(f"degree = {(parties - 1) // 2}  # this many parties together learn nothing")
    return "\n".join(lines) + "\n\n" + "\n".join(entry_text(process) for process in processes)


def _node_file(process: ProcessEntry, plan: DeploymentPlan, status: str) -> NodeFile:
    node, root = process.node, ""
    if plan.is_software_accepted or plan.is_sealed:
        root = f"../{_ROOT}" if plan.software_root is None else str(plan.software_root.absolute())
    state = f"../state/{node}"
    return NodeFile(
        format=FORMAT,
        node=node,
        state=state,
        data=f"../{DATA}/{node}" if process.buses and plan.register else "",
        software_root=root,
        sealed=plan.is_sealed,
        status=status,
    )


def _software_root(folder: Path, plan: DeploymentPlan) -> SoftwareProvider:
    path = plan.software_root or folder / _ROOT
    return SoftwareProvider.load(path) if path.exists() else SoftwareProvider.create(path)


def _policy_text(plan: DeploymentPlan, provider: SoftwareProvider | None) -> str:
    if not plan.is_software_accepted or provider is None:
        return POLICY_HEAD + "accept_software = false\n"
    name = f"veilgrid {version('veilgrid')}, {HERE}"
    return development_policy(provider.root_key, provider.measurement, name)
