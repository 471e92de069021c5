"""The format of attestation evidence, its binding to a challenge, and claims [attestation 1]."""

import hashlib
from dataclasses import dataclass, field
from typing import Final, Literal, Protocol

import msgspec

from veilgrid.errors import ConfigError, Finding, HandshakeFailed, invariant

Kind = Literal["nitro", "sev-snp", "sgx", "software", "tdx"]
KINDS: Final[tuple[Kind, ...]] = ("nitro", "sev-snp", "sgx", "software", "tdx")
HARDWARE_KINDS: Final = frozenset(KINDS) - {"software"}
BINDING_LENGTH: Final = 64
NONCE_LENGTH_MIN: Final = 16
EVIDENCE_LENGTH_MAX: Final = 1 << 20
_DOMAIN: Final = b"veilgrid attest 1\x00"

OK: Final = "ok"
"""The status of evidence whose platform lacks nothing that its maker knows of."""


class Evidence(msgspec.Struct, frozen=True, tag=True, kw_only=True):
    """Attestation evidence, with everything that is needed to verify it offline.

    Attributes
    ----------
    statement
        The quote, report, document or software statement itself.
    certificates : DER
        For SEV-SNP: the VCEK, ASK and ARK certificates. Other kinds embed theirs in the statement.
    collateral : JSON
        For SGX and TDX: Intel's revocation lists, TCB info and quoting enclave identity.
    """

    kind: Kind
    statement: bytes
    certificates: tuple[bytes, ...] = ()
    collateral: str = ""


class Provider(Protocol):
    """A source of evidence: the host's hardware, or a software root for development."""

    hardware: bool

    def quote(self, report_data: bytes, now_s: float) -> Evidence:
        """Return evidence that contains ``report_data``, or raise ``SetupError``."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Claims:
    """The verified properties of a process.

    Attributes
    ----------
    hardware
        Whether a chip vouches for it. False for software evidence, always.
    measurement
        Digest of the program that runs [attestation 3].
    status
        ``ok``, or the vendor's TCB status of the platform.
    advisories
        Security advisories that apply to the platform.
    """

    kind: str
    hardware: bool
    measurement: bytes
    status: str
    advisories: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        invariant(
            self.hardware == (self.kind in HARDWARE_KINDS), "software evidence is no hardware"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class QuoteContents:
    """The content of authentic evidence, before any policy is applied.

    Attributes
    ----------
    bound
        The report data that the process chose: its binding, padded to the vendor's format.
    certificates, chips, roots
        Identifiers that a policy can revoke, in hex: fingerprints, chip ids and development roots.
    issued_s : seconds since 1970
        The creation time, if the evidence states one.
    registers
        Measurement registers and other details for display.
    problems
        Reasons for which every policy rejects the evidence although it is authentic.
    """

    kind: Kind
    measurement: bytes
    status: str
    bound: bytes
    is_debug: bool = False
    advisories: tuple[str, ...] = ()
    certificates: frozenset[str] = frozenset()
    chips: frozenset[str] = frozenset()
    roots: frozenset[str] = frozenset()
    issued_s: float | None = None
    registers: dict[str, str] = field(default_factory=dict)
    problems: tuple[str, ...] = ()


class Forged(Exception):
    """The evidence is not authentic, or not valid at this time. Each argument is a reason."""

    @property
    def problems(self) -> tuple[str, ...]:
        """The reasons."""
        return tuple(map(str, self.args))


class EvidenceRefused(HandshakeFailed):
    """A process's attestation evidence was rejected."""

    def __init__(self, problems: tuple[str, ...]) -> None:
        self.problems = problems
        super().__init__("evidence refused: " + "; ".join(problems))


def binding(public_key: bytes, nonce: bytes) -> bytes:
    """Return H(public key || nonce), the 64 bytes that evidence has to contain.

    Parameters
    ----------
    public_key
        Of the process that is asked; only its holder can use what the evidence allows.
    nonce : 16 bytes or more
        Drawn by who asks, so that old evidence does not fit.
    """
    invariant(len(nonce) >= NONCE_LENGTH_MIN, "a nonce has at least 16 octets")
    length = len(public_key).to_bytes(4, "big")
    return hashlib.sha512(_DOMAIN + length + public_key + nonce).digest()


def encode(evidence: Evidence) -> bytes:
    """Return evidence as JSON for a file."""
    return msgspec.json.format(msgspec.json.encode(evidence), indent=1) + b"\n"


def decode(octets: bytes, name: str) -> Evidence:
    """Read what :func:`encode` wrote.

    Raises
    ------
    ConfigError
        It is no evidence.
    """
    if len(octets) > EVIDENCE_LENGTH_MAX:
        raise ConfigError(
            [Finding(name, f"has {len(octets)} bytes, which is too many for attestation evidence")]
        )
    try:
        return msgspec.json.decode(octets, type=Evidence)
    except (msgspec.DecodeError, RecursionError) as error:
        advice = "`veilgrid key attest` writes such a file"
        raise ConfigError(
            [Finding(name, f"is not attestation evidence: {error}", advice)]
        ) from None
