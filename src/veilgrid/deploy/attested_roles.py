"""Factories for the roles of a masked day with attestation enabled [attestation 8]."""

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from veilgrid.attest.evidence import Provider
from veilgrid.attest.policy import development_policy
from veilgrid.attest.software import SoftwareProvider
from veilgrid.deploy.attestation import PolicyAssessor, quote_by
from veilgrid.ledger.day.attestation import Attested, AttestingValidator
from veilgrid.ledger.day.client import LedgerAgreement
from veilgrid.machine import Machine, NodeId
from veilgrid.masked import assembly as ledger_day
from veilgrid.secret import Randomness, SystemRandomness
from veilgrid.signature import Signs

POLICY: Final = "attestation.toml"
ROOT: Final = "software.root"


class Evidenced(msgspec.Struct, frozen=True):
    """The arguments of an attested process: its role's arguments, software root and policy.

    Attributes
    ----------
    inner
        The arguments of the role's own factory, encoded with msgpack.
    root, policy
        The paths of the software root, which is for development only, and of the policy.
    measurement
        The measurement to claim. It is fixed in advance, so that editing the checkout while
        processes start does not give them different measurements.
    """

    inner: bytes
    root: str
    policy: str
    measurement: bytes


class Files(NamedTuple):
    """The paths of a development root and its policy, and the measurement that it accepts."""

    root: Path
    policy: Path
    measurement: bytes

    def told(self, arguments: object) -> Evidenced:
        """Wrap a role's arguments in those of an attested process."""
        inner = msgspec.msgpack.encode(arguments)
        return Evidenced(inner, str(self.root), str(self.policy), self.measurement)


def attested(
    machine: Machine, me: NodeId, agreement: LedgerAgreement, provider: Provider, policy: Path
) -> Machine:
    """Wrap a machine so that it presents evidence and, if it is a validator, verifies it.

    Parameters
    ----------
    machine
        The machine of the process's role.
    me
        The name of the process.
    agreement
        The ledger's configuration, which holds the process's public key.
    provider
        The source of this process's evidence.
    policy
        The policy file of a validator, which is reloaded when it changes.
    """
    quote = quote_by(provider, time.time)
    if str(me) not in agreement.validators:
        return Attested(machine, me, agreement, quote)
    assessor = PolicyAssessor(policy, SystemRandomness(), time.time)
    return AttestingValidator(machine, me, agreement, quote, assessor)


def software_files(folder: Path) -> Files:
    """Create a development root, and a policy that accepts it and this program.

    This involves no hardware; [attestation 8.3] says what it proves.
    """
    provider = SoftwareProvider.create(folder / ROOT)
    text = development_policy(provider.root_key, provider.measurement, "veilgrid, as it runs here")
    (folder / POLICY).write_text(text, encoding="utf-8")
    return Files(folder / ROOT, folder / POLICY, provider.measurement)


def build_validator(
    me: NodeId,
    arguments: Evidenced,
    records: Sequence[Any],
    signer: Signs,
    verify_keys: Mapping[NodeId, bytes],
) -> Machine:
    """Build a validator that challenges all participants for evidence."""
    inner = msgspec.msgpack.decode(arguments.inner, type=ledger_day.ValidatorArguments)
    machine = ledger_day.build_validator(me, inner, records, signer, verify_keys)
    return _add_software_attestation(machine, me, inner.agreement, arguments, verify_keys)


def build_worker(
    me: NodeId,
    arguments: Evidenced,
    records: Sequence[Any],
    signer: Signs,
    verify_keys: Mapping[NodeId, bytes],
) -> Machine:
    """Build a worker that presents evidence."""
    agreement = msgspec.msgpack.decode(arguments.inner, type=LedgerAgreement)
    machine = ledger_day.build_worker(me, agreement, records, signer, verify_keys)
    return _add_software_attestation(machine, me, agreement, arguments, verify_keys)


def build_group(
    me: NodeId,
    arguments: Evidenced,
    records: Sequence[Any],
    signer: Signs,
    randomness: Randomness,
    verify_keys: Mapping[NodeId, bytes],
) -> Machine:
    """Build the edge devices of one process, which present evidence."""
    inner = msgspec.msgpack.decode(arguments.inner, type=ledger_day.GroupArguments)
    machine = ledger_day.build_group(me, inner, records, signer, randomness, verify_keys)
    return _add_software_attestation(machine, me, inner.agreement, arguments, verify_keys)


def _add_software_attestation(
    machine: Machine,
    me: NodeId,
    agreement: LedgerAgreement,
    arguments: Evidenced,
    verify_keys: Mapping[NodeId, bytes],
) -> Machine:
    keyed_agreement = ledger_day.with_keys(agreement, verify_keys)
    provider = SoftwareProvider.load(Path(arguments.root), arguments.measurement)
    return attested(machine, me, keyed_agreement, provider, Path(arguments.policy))
