"""A deployment on disk: who takes part, and what one process needs [deploy 2].

``deployment.toml`` is the same for everybody and holds nothing secret. Each process has a file of
its own beside it, ``nodes/NODE.toml``, which says where its keys, its state and its policy are.
``veilgrid init`` writes both, ``veilgrid node`` starts one process from its own file.
"""

import hashlib
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal, TypeVar

import msgspec

from veilgrid.attest.hardware import HardwareProvider, HardwareSettings
from veilgrid.config import load
from veilgrid.deploy import gate_closure
from veilgrid.deploy.gate_closure import Turn
from veilgrid.deploy.mqtt import DISCOVERY, PREFIX, Broker, broker_at
from veilgrid.errors import ConfigError, Finding, SetupError
from veilgrid.machine import NodeId
from veilgrid.pki import Credentials
from veilgrid.runtime.audit_log import load_signer
from veilgrid.runtime.transport import Peer
from veilgrid.secret import Secret
from veilgrid.signature import KEY_LENGTH, Signer

if TYPE_CHECKING:
    from veilgrid.attest.software import SoftwareProvider

Role = Literal["coordinator", "operator", "party", "site", "validator", "worker"]
ROLES: Final[tuple[Role, ...]] = (
    *("coordinator", "operator", "party"),
    *("site", "validator", "worker"),
)
SCHEMES: Final = ("masked", "sealed")
"""Of days."""
COMMITTEE: Final = "committee"
"""Scheme of a deployment that plans no day: it computes a figure in each interval."""
Ledger = Literal["embedded", "cometbft"]
LEDGERS: Final[tuple[Ledger, ...]] = ("embedded", "cometbft")
ENGINE_PORT: Final = 500
"""So far above the port of a validator is that of its CometBFT."""
BULLETIN_PORT: Final = 250
"""Default offset of the bulletin port from the operator's own port."""
SERVICE_OFFSET: Final = 750
"""Default offset of a process's port for live sums and billing from its port for planning."""
GROUP_SIZE_MIN: Final = 3
FORMAT: Final = 1
DEPLOYMENT: Final = "deployment.toml"
INPUTS: Final = "inputs.toml"
POLICY: Final = "attestation.toml"
VALIDATORS_MIN: Final = 4
PARTIES_MIN: Final = 3
PARTIES_MAX: Final = 7
PATIENCE_S: Final = 60.0
_NODE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
_HEX_KEY: Final = re.compile(r"[0-9a-f]{64}")

T = TypeVar("T", bound=msgspec.Struct)


class ProcessEntry(msgspec.Struct, frozen=True, kw_only=True):
    """One process of a deployment, as everybody knows it.

    Attributes
    ----------
    port
        Where it listens; None for a process that only dials.
    verify_key : 64 hexadecimal digits
        Under which it signs.
    buses
        Of a process of sites: the sites for which it runs the edge devices.
    source_port
        Of a coordinator: where sources reach it.
    """

    node: str
    role: Role
    verify_key: str
    host: str = "127.0.0.1"
    port: int | None = None
    buses: tuple[str, ...] = ()
    source_port: int | None = None


class DeploymentFile(msgspec.Struct, frozen=True, kw_only=True):
    """``deployment.toml``.

    Attributes
    ----------
    scenario
        Name of a bundled day, or a folder relative to this file; not read if there is a register.
        A committee has none.
    closes
        Every day at this local time bids for the next day are taken, as 12:00; empty: one day only.
    zone
        Whose local time, as Europe/Berlin.
    replans
        Local times at which the rest of the day is planned again, from what has been measured.
    deviation_price
        Currency for each MWh by which a site's meter differs from its plan.
    register
        What everybody knows of a sealed day, or of what a committee computes: a file relative to
        this one; empty: every process reads the whole scenario.
    register_sha256
        Of that file, hexadecimal.
    bulletin_port
        Port on the operator's host that distributes each day's inputs and renews certificates; 0
        if every day is planned with the same register.
    ledger
        Who orders what validators record: their own replicas, or a CometBFT beside each.
    degree
        Of the parties' shares: so many of them together learn nothing.
    degree_min
        Allows a committee that has lost parties to go on at a lower degree, down to this one.
        Without it the degree is never lowered.
    run
        Of the same day; raised by everybody to plan it anew.
    attested
        Whether processes show evidence [attestation 8]: sites, workers and validators of a masked
        day; parties, sites and validators of a sealed one.
    patience_s
        Parties of a sealed day wait so long for sites and for each other, and three times as long
        for a party that is lost: longer than a process takes to start again.
    service_offset
        The operator and the parties serve live sums and billing this far above their own ports; 0
        turns both off.
    min_group_size
        No sum over fewer site processes is revealed.
    member_power_max_kw
        The largest import or export for each bus that a member may put into a sum.
    absent_reserve_kw
        The import or export for which the network limits keep room at each bus that is left out.
    risk
        The accepted share of intervals that break a network limit; 0 turns operating envelopes off.
    community_price, network_fee, membership_fee, vat_percent, sharing_key, currency
        The billing rules, written as the options of ``veilgrid bill``.
    billing_period, billing_wait_hours
        What one bill covers, and how long after its end it waits for missing readings.
    changing_sources
        Whether a committee's parties accept the sources that the coordinator adds and removes.
    hosted_members
        The buses of the operator's own site processes that are billed.
    """

    format: int
    name: str
    scenario: str = ""
    scheme: str = "masked"
    ledger: Ledger = "embedded"
    degree: int | None = None
    degree_min: int | None = None
    run: int = 1
    attested: bool = False
    patience_s: float = PATIENCE_S
    closes: str = ""
    zone: str = "UTC"
    replans: tuple[str, ...] = ()
    deviation_price: float = 0.0
    register: str = ""
    register_sha256: str = ""
    bulletin_port: int = 0
    service_offset: int = 0
    min_group_size: int = GROUP_SIZE_MIN
    member_power_max_kw: float = 1000.0
    absent_reserve_kw: float = 5.0
    risk: float = 0.0
    community_price: str = ""
    network_fee: str = ""
    membership_fee: str = ""
    vat_percent: float = 0.0
    sharing_key: Literal["pro-rata", "static", "hybrid", "repeated"] = "pro-rata"
    currency: str = ""
    billing_period: Literal["month", "week", "day"] = "month"
    billing_wait_hours: float = 48.0
    hosted_members: tuple[str, ...] = ()
    changing_sources: bool = False
    process: tuple[ProcessEntry, ...]


class MqttFile(msgspec.Struct, frozen=True, kw_only=True):
    """The broker for a committee's results, or for the devices of a site process.

    Attributes
    ----------
    broker
        ``HOST[:PORT]``.
    user, password_file, authority, prefix, discovery
        As the options of ``veilgrid devices``; paths are relative to the process's file.
    """

    broker: str
    user: str | None = None
    password_file: str = ""
    authority: str = ""
    prefix: str = PREFIX
    discovery: str = DISCOVERY


class NodeFile(msgspec.Struct, frozen=True, kw_only=True):
    """``nodes/NODE.toml``; paths are relative to it.

    Attributes
    ----------
    keys
        Folder with ``NODE.pem``, ``NODE.key``, ``NODE.ca.pem``, ``NODE.seed`` and
        ``NODE.journal-key``.
    state
        Folder of journal and audit log; made at the start.
    attestation
        The policy by which the evidence of others is judged.
    listen_host
        Address to listen on, where it differs from the host that others dial.
    data
        Of a process of sites of a sealed day with a register: scenario folder with the devices and
        loads of its own buses.
    software_root
        Root of software attestation, for development; empty for none [attestation 5].
    sealed
        Whether ``NODE.seed`` and ``NODE.journal-key`` are sealed, and ``NODE.key`` is encrypted,
        under that root [attestation 6].
    status
        ``HOST:PORT`` on which it answers ``/health`` and ``/metrics``; empty: it does not.
    hardware
        The interface through which this node obtains hardware evidence [attestation 9].
    mqtt
        The broker for a committee's results, or for the devices of a site process.
    """

    format: int
    node: str
    deployment: str = f"../{DEPLOYMENT}"
    keys: str = "../keys"
    state: str
    attestation: str = f"../{POLICY}"
    listen_host: str = ""
    data: str = ""
    software_root: str = ""
    sealed: bool = False
    status: str = ""
    mqtt: MqttFile | None = None
    hardware: HardwareSettings | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """All that one process of a deployment starts from.

    Attributes
    ----------
    me
        Its own entry.
    path
        The file that it was read from.
    turn
        Of a deployment that plans every day: which planning this is.
    day_folder
        Scenario folder of that turn, as its gate closed; None for the one that the files name.
    revision
        For a committee: the encoded changes of its sources, which all its processes must share.
    """

    path: Path
    me: ProcessEntry
    deployment: DeploymentFile
    deployment_path: Path
    file: NodeFile
    turn: Turn | None = None
    day_folder: Path | None = None
    revision: bytes = b""

    @property
    def state_folder(self) -> Path:
        """Where it keeps what it has to know after a restart."""
        return _beside(self.path, self.file.state)

    @property
    def node(self) -> NodeId:
        """Its name."""
        return NodeId(self.me.node)

    @property
    def credentials(self) -> Credentials:
        """Its certificate, its key and whom it trusts."""
        keys = self.keys_folder
        node = self.me.node
        provider = self._provider()
        password = provider.password(node) if provider is not None else None
        return Credentials(
            keys / f"{node}.pem", keys / f"{node}.key", keys / f"{node}.ca.pem", password
        )

    @property
    def keys_folder(self) -> Path:
        """Folder of its keys."""
        return _beside(self.path, self.file.keys)

    @property
    def policy_path(self) -> Path:
        """The attestation policy."""
        return _beside(self.path, self.file.attestation)

    @property
    def journal_path(self) -> Path:
        """Its journal."""
        return self.state_folder / "journal"

    @property
    def audit_path(self) -> Path:
        """Its audit log."""
        return self.state_folder / "audit.jsonl"

    @property
    def listen_host(self) -> str:
        """Address to listen on."""
        return self.file.listen_host or self.me.host

    @property
    def scenario(self) -> str:
        """What to open: a bundled name, or the path of a folder."""
        if self.day_folder is not None:
            return str(self.day_folder)
        folder = self.deployment_path.parent / self.deployment.scenario
        return str(folder) if folder.is_dir() else self.deployment.scenario

    @property
    def data_folder(self) -> Path:
        """Scenario folder of its own sites."""
        return self.day_folder or _beside(self.path, self.file.data)

    @property
    def own_folder(self) -> Path:
        """Where the owner of this process's sites writes, day after day."""
        if self.file.data:
            return _beside(self.path, self.file.data)
        return self.deployment_path.parent / self.deployment.scenario

    @property
    def register_path(self) -> Path:
        """The register of a sealed day."""
        return _beside(self.deployment_path, self.deployment.register)

    @property
    def broker(self) -> Broker | None:
        """Where figures are published beside the file, if anywhere."""
        named = self.file.mqtt
        if named is None:
            return None
        password, authority = (
            _beside(self.path, name) if name else None
            for name in (named.password_file, named.authority)
        )
        where = f"{self.path}, key mqtt"
        names = {"prefix": named.prefix, "discovery": named.discovery}
        return broker_at(named.broker, named.user, password, authority, where=where, **names)

    def register_octets(self) -> bytes:
        """Return the register's contents, compared with its digest in the directory.

        Raises
        ------
        SetupError
            It cannot be read, or is another one than everybody's.
        """
        path = self.register_path
        try:
            octets = path.read_bytes()
        except OSError as error:
            advice = "copy it from who made the deployment"
            raise SetupError(f"{path} cannot be read ({error.strerror}); {advice}") from None
        if hashlib.sha256(octets).hexdigest() != self.deployment.register_sha256:
            raise SetupError(
                f"{path} is not the register that {self.deployment_path} names; copy the present "
                "one here"
            )
        return octets

    def shared_digest(self) -> bytes:
        """Return what two processes must have alike to take part in the same day.

        Hosts may write other addresses, and comments, into the directory of a masked day; that of a
        sealed one is part of the day's name as it stands.
        """
        deployment = self.deployment
        if deployment.scheme in ("sealed", COMMITTEE):
            return hashlib.sha256(self.deployment_path.read_bytes() + self.revision).digest()[:16]
        who = [(one.node, one.role, one.verify_key, one.buses) for one in deployment.process]
        engine = () if deployment.ledger == "embedded" else (deployment.ledger,)
        octets = msgspec.msgpack.encode((deployment.attested, sorted(who), *engine))
        return hashlib.sha256(octets).digest()[:16]

    def signer(self) -> Signer:
        """Return the key under which it signs, checked against the directory."""
        path = self.keys_folder / f"{self.me.node}.seed"
        signer = Signer(self._secret(path)) if self.file.sealed else load_signer(path)
        if signer.verify_key.hex() != self.me.verify_key:
            raise SetupError(
                f"signature key {path} is not the one that {self.deployment_path} names for "
                f"{self.me.node}; copy the present {DEPLOYMENT} here"
            )
        return signer

    def journal_key(self) -> Secret[bytes]:
        """Return the key that encrypts its journal at rest."""
        path = self.keys_folder / f"{self.me.node}.journal-key"
        key = self._secret(path)
        if len(key.reveal_to("length check")) != KEY_LENGTH:
            raise SetupError(f"{path} must hold {KEY_LENGTH} octets")
        return key

    def peers(self, among: frozenset[str] = frozenset(ROLES)) -> tuple[Peer, ...]:
        """Return the others of these roles that can reach this process, or be reached by it."""
        return tuple(
            Peer(
                node=NodeId(one.node),
                role=one.role,
                host=one.host,
                port=one.port,
                verify_key=bytes.fromhex(one.verify_key),
            )
            for one in self.deployment.process
            if one.node != self.me.node
            and one.role in among
            and not (one.port is None and self.me.port is None)
        )

    def _secret(self, path: Path) -> Secret[bytes]:
        provider = self._provider()
        if provider is not None:
            return provider.unseal_file(path)
        try:
            return Secret(path.read_bytes())
        except OSError as error:
            raise SetupError(f"key {path} cannot be read ({error.strerror})") from None

    def _provider(self) -> "SoftwareProvider | None":
        return self.provider() if self.file.sealed else None

    def hardware_provider(self) -> HardwareProvider | None:
        """Return the source of hardware evidence, or None if the node's file configures none."""
        hardware = self.file.hardware
        return None if hardware is None else HardwareProvider(hardware, self.path.parent)

    def provider(self) -> "SoftwareProvider | None":
        """Return what quotes and seals for this process; None if its file names no root."""
        if not self.file.software_root:
            return None
        from veilgrid.attest.software import SoftwareProvider

        return SoftwareProvider.load(_beside(self.path, self.file.software_root))


def read_deployment(path: Path) -> DeploymentFile:
    """Read ``deployment.toml``.

    Raises
    ------
    ConfigError
        Every broken rule at once.
    """
    deployment = _read(path, DeploymentFile)
    findings = list(_broken(deployment, str(path)))
    if findings:
        raise ConfigError(findings)
    return deployment


def read_settings(path: Path) -> Settings:
    """Read the file of one process, and the directory that it names.

    Raises
    ------
    ConfigError
        Every broken rule of the first of the two files that has any.
    """
    file = _read(path, NodeFile)
    findings = []
    if file.format != FORMAT:
        findings.append(_wrong_format(str(path), file.format))
    if file.sealed and not file.software_root:
        problem = "is true, but software_root is empty"
        findings.append(Finding(f"{path}, key sealed", problem, "name the root"))
    if findings:
        raise ConfigError(findings)
    where = _beside(path, file.deployment)
    deployment = read_deployment(where)
    mine = [entry for entry in deployment.process if entry.node == file.node]
    if not mine:
        problem = f"is {file.node!r}, which {where} does not list"
        raise ConfigError([Finding(f"{path}, key node", problem, "add it with `veilgrid key new`")])
    has_devices = mine[0].role == "site" and bool(deployment.closes)
    if file.mqtt is not None and deployment.scheme != COMMITTEE and not has_devices:
        advice = "`veilgrid devices` publishes plans"
        problem = "is for a committee, or for a site process that plans every day"
        raise ConfigError([Finding(f"{path}, key mqtt", problem, advice)])
    return Settings(path=path, me=mine[0], deployment=deployment, deployment_path=where, file=file)


def node_files(folder: Path) -> list[Path]:
    """Return the process files in a deployment folder, without those of former members."""
    deployment = read_deployment(folder / DEPLOYMENT)
    members = {one.node for one in deployment.process}
    files = sorted((folder / "nodes").glob("*.toml"))
    return [path for path in files if path.stem in members or not deployment.bulletin_port]


def parties_needed(deployment: DeploymentFile) -> int:
    """Return how many parties must be connected before a sealed day starts."""
    count = sum(one.role == "party" for one in deployment.process)
    is_four = count == 4 and deployment.degree in (None, 1)  # Any three of them can compute.
    return count - is_four


def count_findings(counts: dict[str, int], where: str) -> Iterator[Finding]:
    """Yield what is wrong with how many processes of each role there are."""
    validators, parties = counts.get("validator", 0), counts.get("party", 0)
    if validators and (validators < VALIDATORS_MIN or validators % 3 != 1):
        problem = f"{validators} validators; 3f + 1 are needed to bear f liars"
        nearest = max(VALIDATORS_MIN, validators // 3 * 3 + 1)
        yield Finding(where, problem, f"take {nearest}, or 0")
    if parties and not PARTIES_MIN <= parties <= PARTIES_MAX:
        problem = f"{parties} parties; secure computation takes {PARTIES_MIN} to {PARTIES_MAX}"
        yield Finding(where, problem, f"take {PARTIES_MIN}, or 0")
    if not counts.get("site"):
        yield Finding(where, "no process runs sites", "take at least 1")
    operators = counts.get("operator", 0)
    if operators > 1 or (validators and not operators):
        yield Finding(where, f"{operators} operators", "one process opens and closes the day")


def engine_findings(processes: Sequence[ProcessEntry], where: str) -> Iterator[Finding]:
    """Yield what keeps validators from running a CometBFT each."""
    validators = [one for one in processes if one.role == "validator"]
    if not validators:
        yield Finding(where, "is cometbft, but there are no validators", f"take {VALIDATORS_MIN}")
    taken = {(one.host, one.port) for one in processes}
    for one in validators:
        port = (one.port or 0) + ENGINE_PORT
        if one.port is None or port > 65535 or (one.host, port) in taken:
            problem = f"the CometBFT of {one.node} has no port"
            yield Finding(where, problem, f"keep the one free that is {ENGINE_PORT} above its own")


def committee_findings(counts: dict[str, int], where: str) -> Iterator[Finding]:
    """Yield what is wrong with how many processes of each role a committee has."""
    parties, coordinators = counts.get("party", 0), counts.get("coordinator", 0)
    if not PARTIES_MIN <= parties <= PARTIES_MAX:
        problem = f"{parties} parties; a committee has {PARTIES_MIN} to {PARTIES_MAX}"
        yield Finding(where, problem, f"take {PARTIES_MIN}")
    if coordinators != 1:
        yield Finding(where, f"{coordinators} coordinators", "one process calls the rounds")
    for role in counts.keys() - {"party", "coordinator"}:
        yield Finding(where, f"a committee has nothing to do for role {role}", "remove it")


def _broken(deployment: DeploymentFile, where: str) -> Iterator[Finding]:
    if deployment.format != FORMAT:
        yield _wrong_format(where, deployment.format)
    yield from _broken_processes(deployment, where)
    counts = dict(Counter(str(one.role) for one in deployment.process))
    if deployment.scheme == COMMITTEE:
        yield from committee_findings(counts, where)
    else:
        yield from count_findings(counts, where)
        if not deployment.scenario:
            yield Finding(f"{where}, key scenario", "is missing")
    yield from _broken_register(deployment, where)
    if deployment.ledger == "cometbft":
        yield from engine_findings(deployment.process, f"{where}, key ledger")
    yield from gate_closure.findings(deployment, where)
    can_publish = deployment.closes and deployment.register and counts.get("operator")
    if deployment.bulletin_port and not (can_publish and 0 < deployment.bulletin_port < 65_536):
        problem = "must be a port, and needs closes, a register and an operator"
        yield Finding(f"{where}, key bulletin_port", problem)
    if not 1 <= deployment.patience_s <= 3600:
        problem = f"is {deployment.patience_s:g}"
        yield Finding(f"{where}, key patience_s", problem, "1 … 3600 seconds")
    yield from _broken_degree(deployment, counts.get("party", 0), where)
    if not 0 <= deployment.absent_reserve_kw <= 100_000:
        problem = f"is {deployment.absent_reserve_kw:g}"
        yield Finding(f"{where}, key absent_reserve_kw", problem, "give 0 to 100000")
    if deployment.risk and not deployment.service_offset:
        yield Finding(f"{where}, key risk", "needs live control", "set service_offset")
    if deployment.service_offset:
        yield from _broken_services(deployment, counts.get("party", 0), where)


def _broken_services(deployment: DeploymentFile, parties: int, where: str) -> Iterator[Finding]:
    here, offset = f"{where}, key service_offset", deployment.service_offset
    if not (deployment.bulletin_port and deployment.community_price):
        yield Finding(here, "needs bulletin_port and community_price")
    if (deployment.degree or 0) > (parties - 1) // 2:
        yield Finding(here, "needs a degree below half of the number of parties")
    taken = {(one.host, one.port) for one in deployment.process}
    for one in deployment.process:
        port = (one.port or 0) + offset
        is_free = 0 < port < 65_536 and (one.host, port) not in taken
        if one.role in ("operator", "party") and not (one.port and is_free):
            yield Finding(here, f"gives {one.node} no free port", "choose another offset")
    if deployment.min_group_size < GROUP_SIZE_MIN:
        advice = f"give {GROUP_SIZE_MIN} or more: of two, each would learn the other's input"
        yield Finding(f"{where}, key min_group_size", f"is {deployment.min_group_size}", advice)
    if not 1 <= deployment.member_power_max_kw <= 100_000:
        problem = f"is {deployment.member_power_max_kw:g}"
        yield Finding(f"{where}, key member_power_max_kw", problem, "give 1 to 100000")
    if not 0 <= deployment.risk < 0.5:
        advice = "0.01 stands for 1 % of the intervals, and 0 turns operating envelopes off"
        yield Finding(f"{where}, key risk", f"is {deployment.risk:g}", advice)
    if not (deployment.vat_percent == 0 or 1 <= deployment.vat_percent <= 100):
        advice = "give a percentage from 1 to 100, or 0"
        yield Finding(f"{where}, key vat_percent", f"is {deployment.vat_percent:g}", advice)
    if not 0 <= deployment.billing_wait_hours <= 720:
        problem = f"is {deployment.billing_wait_hours:g}"
        yield Finding(f"{where}, key billing_wait_hours", problem, "give 0 to 720")


def _broken_degree(deployment: DeploymentFile, parties: int, where: str) -> Iterator[Finding]:
    most, advice = max(parties - 2, 0), "parties - 2, so that lies are noticed"
    if deployment.scheme == COMMITTEE:
        most, advice = (parties - 1) // 2, "less than half of the parties"
    if deployment.degree is not None and not 1 <= deployment.degree <= most:
        problem = f"is {deployment.degree} with {parties} parties"
        yield Finding(f"{where}, key degree", problem, f"1 … {advice}")
    degree, lowest = deployment.degree or most, deployment.degree_min
    if lowest is not None and (deployment.scheme != COMMITTEE or not 1 <= lowest <= degree):
        remedy = f"only a committee can lower its degree, to a value from 1 to {degree}"
        yield Finding(f"{where}, key degree_min", f"is {lowest}", remedy)


def _broken_processes(deployment: DeploymentFile, where: str) -> Iterator[Finding]:
    seen: set[str] = set()
    addresses: set[tuple[str, int]] = set()
    buses: set[str] = set()
    for number, one in enumerate(deployment.process, 1):
        here = f"{where}, process {number}"
        if not _NODE.fullmatch(one.node):
            problem = f"is {one.node[:70]!r}"
            advice = "1 to 64 letters, digits, '.', '_', '-'; first a letter or digit"
            yield Finding(f"{here}, key node", problem, advice)
        if one.node in seen:
            yield Finding(f"{here}, key node", f"{one.node} stands there twice")
        if not _HEX_KEY.fullmatch(one.verify_key):
            advice = "`veilgrid key show` prints it"
            yield Finding(f"{here}, key verify_key", "is not 64 hexadecimal digits", advice)
        if one.port is not None and not 0 < one.port < 65536:
            yield Finding(f"{here}, key port", f"is {one.port}, must be in 1 … 65535")
        elif one.port is not None and (one.host, one.port) in addresses:
            yield Finding(f"{here}, key port", f"{one.host}:{one.port} is taken already")
        if one.buses and one.role != "site":
            yield Finding(f"{here}, key buses", f"stands at a {one.role}; only sites have buses")
        for bus in buses & set(one.buses):
            yield Finding(f"{here}, key buses", f"bus {bus} belongs to another process already")
        seen.add(one.node)
        buses |= set(one.buses)
        if one.port is not None:
            addresses.add((one.host, one.port))


def _broken_register(deployment: DeploymentFile, where: str) -> Iterator[Finding]:
    if not deployment.register:
        if deployment.scheme == COMMITTEE:
            yield Finding(f"{where}, key register", "is missing", "it names what is computed")
        return
    if deployment.scheme not in ("sealed", COMMITTEE):
        problem = f"is for sealed days and committees, scheme is {deployment.scheme!r}"
        yield Finding(f"{where}, key register", problem, "remove it")
    if not _HEX_KEY.fullmatch(deployment.register_sha256):
        advice = "`sha256sum` of the register prints it"
        yield Finding(f"{where}, key register_sha256", "is not 64 hexadecimal digits", advice)


def _wrong_format(where: str, found: int) -> Finding:
    problem = f"is {found}; this version of veilgrid reads {FORMAT}"
    return Finding(f"{where}, key format", problem, "make the folder anew with `veilgrid init`")


def _read(path: Path, kind: type[T]) -> T:
    try:
        text = path.read_text(encoding="utf-8")
    except OSError as error:
        raise SetupError(f"{path} cannot be read ({error.strerror})") from None
    except UnicodeDecodeError:
        raise ConfigError([Finding(str(path), "is no UTF-8 text")]) from None
    return load(text, kind, str(path))


def _beside(path: Path, name: str) -> Path:
    return (path.parent / name).resolve()
