"""The folder of a new deployment: directory, files of its processes, keys, policy [deploy 2]."""

import hashlib
import json
import os
import shutil
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from importlib.metadata import version
from itertools import pairwise
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from veilgrid.attest.policy import POLICY_HEAD, development_policy
from veilgrid.attest.software import SoftwareProvider
from veilgrid.deploy.attestation import HERE
from veilgrid.deploy.enrolment import REQUESTS, SigningRequest, read_request, write_bundles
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
from veilgrid.errors import Finding, InputError, SetupError
from veilgrid.pki import VALID_DAYS, Authority, write_private, write_public

PORT_MAX: Final = 65_535
_ROOT: Final = "keys/software.root"
STATUS_PORT: Final = 1000
"""So far above the port of a process is that of its health and metrics."""

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class DeploymentPlan:
    """What to scaffold.

    Attributes
    ----------
    buses
        All sites of the scenario, in its order.
    counts
        Processes by role.
    base_port
        Of the first process that listens; the others follow.
    is_software_accepted
        Whether the policy lets software evidence pass, for development.
    software_root
        Root of software attestation, made if it is not there; None puts it beside the keys. Not
        used if software is not accepted and nothing is sealed.
    is_sealed
        Whether secret keys are sealed under that root.
    scheme
        ``masked`` or ``sealed``; empty: as the processes allow.
    register
        Of a sealed day: what everybody may know; empty: every process reads the whole scenario.
    data_of
        With a register: the scenario files that the owner of these buses needs, by name.
    requests
        Of organisations that made keys of their own; their processes come on top of ``counts``.
    inputs
        Text of ``inputs.toml``; empty if every day is planned with the same register.
    services
        The keys of ``deployment.toml`` that turn live sums and billing on, with their values.
    closes, zone, ledger
        See :class:`~veilgrid.deploy.settings.DeploymentFile`.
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
        """The scheme: that of the processes there are, if none is named."""
        return self.scheme or ("masked" if self.counts.get("validator") else "sealed")


def create(folder: Path, plan: DeploymentPlan) -> list[ProcessEntry]:
    """Write a new deployment folder, completely or not at all; return its processes.

    Raises
    ------
    InputError
        Every number that cannot be.
    SetupError
        The folder exists and is not empty, or cannot be written.
    """
    asked = [read_request(path) for path in plan.requests]
    _check(plan, asked)
    return whole(folder, lambda part, home: _fill(part, plan, asked, home))


def whole(folder: Path, fill: Callable[[Path, Path], T]) -> T:
    """Write a new folder, completely or not at all; return what ``fill`` does.

    ``fill`` is told where to write, and where the folder will lie.

    Raises
    ------
    SetupError
        The folder exists and is not empty, or cannot be written.
    """
    target = folder.absolute()
    if target.exists() and (not target.is_dir() or any(target.iterdir())):
        raise SetupError(f"{target} exists already; remove it or choose another folder")
    part: Path | None = None
    try:
        target.parent.mkdir(parents=True, exist_ok=True)
        part = Path(tempfile.mkdtemp(prefix=f".{target.name}.", dir=target.parent))
        found = fill(part, target)
        if target.exists():
            target.rmdir()
        part.rename(target)
    except OSError as error:
        raise SetupError(f"{target} cannot be written: {error.strerror or error}") from error
    finally:
        if part is not None and part.exists():
            shutil.rmtree(part)
    return found


def add(folder: Path, entry: ProcessEntry, valid_days: float) -> ProcessEntry:
    """Add one process to a deployment: keys, its file, its entry in the directory.

    ``verify_key`` of ``entry`` is replaced by that of the new key.
    """
    keys = KeyFolder.open(folder)
    present = keys.deployment().process
    findings = []
    if any(one.node == entry.node for one in present):
        findings.append(Finding(entry.node, "is in the deployment already", "use `key rotate`"))
    taken = {(one.host, one.port) for one in present if one.port is not None}
    if (entry.host, entry.port) in taken:
        findings.append(Finding("--port", f"{entry.host}:{entry.port} is taken already"))
    owned = {bus for one in present for bus in one.buses}
    findings += [
        Finding("--bus", f"{bus} belongs to another process already")
        for bus in entry.buses
        if bus in owned
    ]
    if (entry.role == "site") != bool(entry.buses):
        findings.append(Finding("--bus", "is for processes of role site, which need it"))
    if entry.role in ("validator", "operator", "coordinator"):
        advice = "validators come as 3f + 1, the others are one each: make a folder with `init`"
        findings.append(Finding("--role", f"{entry.role} cannot be added alone", advice))
    if findings:
        raise InputError(findings)
    verify_key = keys.make(entry.node, entry.role, valid_days)
    made = ProcessEntry(
        node=entry.node,
        role=entry.role,
        verify_key=verify_key,
        host=entry.host,
        port=entry.port,
        buses=entry.buses,
    )
    like = read_settings(folder / "nodes" / f"{present[0].node}.toml").file
    state = f"../state/{made.node}"
    is_owner = bool(made.buses and keys.deployment().register)
    data = f"../{DATA}/{made.node}" if is_owner else ""
    file = msgspec.structs.replace(
        like, node=made.node, state=state, data=data, listen_host="", status=""
    )
    write_new(folder / "nodes" / f"{made.node}.toml", node_text(file))
    with (folder / DEPLOYMENT).open("a", encoding="utf-8") as directory:
        directory.write("\n" + entry_text(made))
    return made


def _check(plan: DeploymentPlan, requests: Sequence[SigningRequest]) -> None:
    others = [one.entry for request in requests for one in request.processes]
    totals = Counter({str(role): count for role, count in plan.counts.items()})
    totals.update(one.role for one in others)
    findings = list(count_findings(totals, "processes"))
    findings += _strange(plan, others)
    findings += [
        Finding(f"--{role}s", f"is {count}", "0 or more")
        for role, count in plan.counts.items()
        if count < 0
    ]
    taken = {bus for one in others for bus in one.buses}
    sites, buses = plan.counts.get("site", 0), len([b for b in plan.buses if b not in taken])
    if sites > buses:
        problem = f"{sites} processes for the {buses} sites of {plan.scenario}"
        findings.append(Finding("--sites", problem, f"take {buses} or fewer"))
    is_masked = plan.planned_by == "masked"
    if is_masked and plan.counts.get("validator") and not plan.counts.get("worker"):
        findings.append(Finding("--workers", "nobody solves what is masked", "take 1 or more"))
    if plan.counts.get("worker") and not plan.counts.get("validator"):
        findings.append(Finding("--validators", "nobody checks what workers solve", "take 4"))
    needed: Role = "validator" if plan.scheme == "masked" else "party"
    if plan.scheme and not totals[needed]:
        findings.append(Finding("--scheme", f"{plan.scheme} without processes of role {needed}"))
    if not totals["party"] and not totals["validator"]:
        findings.append(Finding("processes", "neither parties nor validators", "take 3 parties"))
    listening = sum(count for role, count in plan.counts.items() if role != "site")
    listening = max(listening, BULLETIN_PORT if plan.inputs else 0)
    listening += SERVICE_OFFSET if plan.services else 0
    if not 1024 <= plan.base_port <= PORT_MAX - listening:
        allowed = f"1024 … {PORT_MAX - listening}"
        findings.append(Finding("--base-port", f"is {plan.base_port}, must be in {allowed}"))
    if not 0 < plan.valid_days <= 3650:
        findings.append(Finding("--valid-days", f"is {plan.valid_days:g}, must be in 1 … 3650"))
    if plan.ledger == "cometbft" and not findings:
        findings += engine_findings([*_entries(plan, requests), *others], "--ledger")
    if findings:
        raise InputError(findings)


def _strange(plan: DeploymentPlan, others: Sequence[ProcessEntry]) -> Iterator[Finding]:
    """Yield what of the requests does not fit together or to the scenario."""
    if others and plan.planned_by != "sealed":
        problem = "every process of a masked day reads the whole scenario"
        yield Finding("--request", problem, "use --scheme sealed")
    for node, count in Counter(one.node for one in others).items():
        if count > 1:
            yield Finding("--request", f"{node} is asked for {count} times")
    for (host, port), count in Counter((one.host, one.port) for one in others).items():
        if port is not None and count > 1:
            advice = "one of them asks again with another --base-port"
            yield Finding("--request", f"{count} processes listen at {host}:{port}", advice)
    owners = Counter(bus for one in others for bus in one.buses)
    for bus, count in owners.items():
        if bus not in plan.buses:
            advice = f"its buses: {', '.join(plan.buses)}"
            yield Finding("--request", f"bus {bus} is not in scenario {plan.scenario}", advice)
        if count > 1:
            yield Finding("--request", f"bus {bus} is asked for {count} times")


def _fill(
    folder: Path, plan: DeploymentPlan, requests: Sequence[SigningRequest], home: Path
) -> list[ProcessEntry]:
    """Fill ``folder``, which will be called ``home``."""
    Authority.create(f"{plan.name} development authority"[:64]).save(folder / "authority")
    has_root = plan.is_software_accepted or plan.is_sealed
    provider = _provider(folder, plan) if has_root else None
    keys = KeyFolder(folder, provider if plan.is_sealed else None)
    processes = [
        ProcessEntry(
            node=one.node,
            role=one.role,
            verify_key=keys.make(one.node, one.role, plan.valid_days),
            host=one.host,
            port=one.port,
            buses=one.buses,
        )
        for one in _entries(plan, requests)
    ]
    own = [one.node for one in processes]
    for path in plan.requests:
        (folder / REQUESTS).mkdir(exist_ok=True)
        write_public(folder / REQUESTS / path.name, path.read_bytes())
    processes += [one.entry for request in requests for one in request.processes]
    keys.certify(requests, plan.valid_days)
    write_new(folder / DEPLOYMENT, _deployment_text(plan, processes))
    write_new(folder / POLICY, _policy_text(plan, provider))
    for number, one in enumerate(processes):
        port = one.port or plan.base_port + number
        status = f"127.0.0.1:{port + STATUS_PORT if port + STATUS_PORT <= PORT_MAX else 0}"
        write_new(folder / "nodes" / f"{one.node}.toml", node_text(_node_file(one, plan, status)))
        if one.buses and plan.register and plan.data_of is not None:
            write_template(folder, one.node, plan.data_of(one.buses))
    if plan.register:
        write_public(folder / REGISTER, plan.register)
    if plan.inputs and plan.data_of is not None:
        write_public_scenario(folder, plan.data_of(()), plan.inputs)
    write_private(
        folder / ".gitignore", b"inputs*\nkeys/\nauthority*/\nsites/\nstate/\nbundles/\nplans/\n"
    )
    write_new(folder / "README.md", _readme(plan, processes))
    write_services(folder, own, home)
    if requests:
        write_bundles(folder)
    return processes


def _entries(plan: DeploymentPlan, requests: Sequence[SigningRequest]) -> list[ProcessEntry]:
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
    taken = {bus for request in requests for one in request.processes for bus in one.entry.buses}
    left = [bus for bus in plan.buses if bus not in taken]
    for number, buses in enumerate(_parts(left, sites), 1):
        entries.append(ProcessEntry(node=f"site-{number}", role="site", verify_key="", buses=buses))
    return entries


def _parts(buses: Sequence[str], count: int) -> list[tuple[str, ...]]:
    if not count:
        return []
    edges = [len(buses) * number // count for number in range(count + 1)]
    return [tuple(buses[a:b]) for a, b in pairwise(edges)]


def _deployment_text(plan: DeploymentPlan, processes: Sequence[ProcessEntry]) -> str:
    parties = len([one for one in processes if one.role == "party"])
    lines = [
        "# Who takes part: the same for everybody, nothing is secret. docs/deploy.md 2",
        f"format = {FORMAT}",
        f"name = {_text(plan.name)}",
        f"scenario = {_text(plan.scenario)}",
        f"scheme = {_text(plan.planned_by)}",
    ]
    if plan.register:
        digest = hashlib.sha256(plan.register).hexdigest()
        lines.append(f"register = {_text(REGISTER)}  # all that is read; the scenario is not")
        lines.append(f"register_sha256 = {_text(digest)}")
    if plan.is_software_accepted:
        lines.append("attested = true  # by software: no hardware. docs/protocols/attestation.md 8")
    if plan.ledger != "embedded":
        lines.append(f"ledger = {_text(plan.ledger)}")
    if plan.closes:
        lines.append(f"closes = {_text(plan.closes)}  # each day's gate, for the next day")
        lines.append(f"zone = {_text(plan.zone)}")
    if plan.inputs:
        lines.append(f"bulletin_port = {plan.base_port + BULLETIN_PORT}  # daily inputs, renewals")
    lines += [f"{key} = {json.dumps(v, ensure_ascii=False)}" for key, v in plan.services.items()]
    if parties:
        lines.append(f"degree = {(parties - 1) // 2}  # so many parties together learn nothing")
    return "\n".join(lines) + "\n\n" + "\n".join(entry_text(one) for one in processes)


def entry_text(one: ProcessEntry) -> str:
    """Return a process's entry in the directory."""
    lines = ["[[process]]", f"node = {_text(one.node)}", f"role = {_text(one.role)}"]
    if one.port is not None:
        lines += [f"host = {_text(one.host)}", f"port = {one.port}"]
    lines.append(f"verify_key = {_text(one.verify_key)}")
    if one.buses:
        lines.append(f"buses = {json.dumps(one.buses, ensure_ascii=False)}")
    if one.source_port is not None:
        lines.append(f"source_port = {one.source_port}")
    return "\n".join(lines) + "\n"


def node_text(file: NodeFile) -> str:
    """Return the file of one process."""
    lines = [
        "# What this process needs; paths are relative to this file. docs/deploy.md 2",
        f"format = {FORMAT}",
    ]
    texts = ("node", "deployment", "keys", "state", "data", "attestation", "listen_host", "status")
    lines += [f"{key} = {_text(getattr(file, key))}" for key in texts if getattr(file, key)]
    if file.software_root:
        lines.append(f"software_root = {_text(file.software_root)}  # not hardware")
        lines.append(f"sealed = {'true' if file.sealed else 'false'}")
    return "\n".join(lines) + "\n"


def _node_file(one: ProcessEntry, plan: DeploymentPlan, status: str) -> NodeFile:
    node, root = one.node, ""
    if plan.is_software_accepted or plan.is_sealed:
        root = f"../{_ROOT}" if plan.software_root is None else str(plan.software_root.absolute())
    state = f"../state/{node}"
    return NodeFile(
        format=FORMAT,
        node=node,
        state=state,
        data=f"../{DATA}/{node}" if one.buses and plan.register else "",
        software_root=root,
        sealed=plan.is_sealed,
        status=status,
    )


def _provider(folder: Path, plan: DeploymentPlan) -> SoftwareProvider:
    path = plan.software_root or folder / _ROOT
    return SoftwareProvider.load(path) if path.exists() else SoftwareProvider.create(path)


def _policy_text(plan: DeploymentPlan, provider: SoftwareProvider | None) -> str:
    if not plan.is_software_accepted or provider is None:
        return POLICY_HEAD + "accept_software = false\n"
    name = f"veilgrid {version('veilgrid')}, {HERE}"
    return development_policy(provider.root_key, provider.measurement, name)


def _readme(plan: DeploymentPlan, processes: Sequence[ProcessEntry]) -> str:
    rows = "\n".join(
        f"| {one.node} | {one.role} | {f'{one.host}:{one.port}' if one.port else 'dials only'} "
        f"| {len(one.buses) or ''} |"
        for one in processes
    )
    local = (
        "All processes run on this machine."
        if plan.host == "127.0.0.1"
        else f"Processes that listen do so on {plan.host}."
    )
    return f"""# Deployment {plan.name}

Scenario: {plan.scenario}. {local}

| process | role | address | sites |
|---|---|---|---|
{rows}

## What lies here

- `deployment.toml`: who takes part; copy it to every host.
- `nodes/NODE.toml`: what one process needs; goes to its host.
- `keys/`: keys and certificates. Each host gets only the files of its own processes, `NODE.*`, and
  `software.root` where the directory says `attested = true`.
- `authority/`: signs and renews certificates. It belongs on the operator's host only.
- `attestation.toml`: by what evidence of other processes is judged.
- `state/`: journals (encrypted) and audit logs; made when processes start.
{_about_data(plan)}
## Next

1. `veilgrid up .` starts all processes whose keys are here. `bundles/` holds one file for each
   organisation that made its own keys: `veilgrid join DIR FILE` takes it in there.
2. `veilgrid key show .` looks at every key and certificate.
3. `veilgrid node nodes/NODE.toml` starts one process, each in a terminal or on a host of its own:
   they wait for each other, plan the day and go on serving. `kill -9` one and start it again.
   Services for systemd and Compose: `veilgrid.service`, `compose.yaml`.
4. `veilgrid init . --next-day --scenario SCENARIO` writes the next day; copy, start again.
5. Certificates end after {plan.valid_days:g} days and renew themselves while
   `authority/ca.key` is here. `veilgrid key rotate .` makes new keys.

The authority here is for development and small deployments: whoever has its key can join as
anybody. Attestation by software, if the policy accepts it, is **not hardware** and proves nothing
about a machine.
"""


def _about_data(plan: DeploymentPlan) -> str:
    if not plan.register:
        return (
            "- Every process reads the whole scenario: give it to nobody who must not see bids.\n"
        )
    return f"""- `{REGISTER}`: network, tariff, kinds of devices at each bus, how far their power
  reaches. Copy it to every host. Nobody reads more of the day, but for a process's own sites.
- `{DATA}/NODE/`: devices, forecasts, costs and loads of one process's own sites as a scenario
  folder. **It goes to that host and nowhere else: remove the copy here.** Its owner may change
  every number in it before the day begins, not while it runs; which devices there are is
  registered.
"""


def _text(value: str) -> str:
    return json.dumps(value, ensure_ascii=False)


def write_new(path: Path, text: str) -> None:
    """Write a file that is not there yet, and its folder."""
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)
    with os.fdopen(descriptor, "w", encoding="utf-8") as file:
        file.write(text)
