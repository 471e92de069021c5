"""Assemble a masked day: the arguments of each role, and the factories of its processes.

[masked 9.1, 9.2] describes the roles and the order of operations, and [masked 9.5] restarts.

The *operator* coordinates the day by ADMM. Each site's *edge device* masks its optimisation
problem, *workers* solve the masked problems, and *validators* verify the solutions and run the
ledger.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from veilgrid.coordination.public.float_bytes import decode_checked_doubles, octets_of
from veilgrid.coordination.public.public_day import PublicDay, costs_alone
from veilgrid.coordination.public.public_parameters import Register
from veilgrid.coordination.public.serialise import (
    pack_public,
    pack_site,
    unpack_public,
    unpack_site,
)
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.ledger.day.client import LedgerAgreement, Patience
from veilgrid.machine import Machine, NodeId
from veilgrid.masked.operator import Fallback, Operator
from veilgrid.masked.site import EdgeDevices
from veilgrid.masked.validator import Validator
from veilgrid.masked.worker import Worker
from veilgrid.secret import Randomness
from veilgrid.signature import Signs

PATIENCE: Final = Patience(batch_ns=2_000_000)
"""The timeouts of a masked day in processes, where sites send together and share batches."""


@dataclass(frozen=True, kw_only=True)
class MaskedCast:
    """The factory of each role's state machine, which tests and attacks can replace."""

    operator: Callable[..., Operator] = Operator
    validator: Callable[..., Validator] = Validator
    worker: Callable[..., Worker] = Worker
    sites: Callable[..., EdgeDevices] = EdgeDevices


HONEST: Final = MaskedCast()
"""The roles that follow the protocol."""


class ValidatorArguments(msgspec.Struct, frozen=True, tag=True):
    """The arguments of a validator process, all of which are public."""

    agreement: LedgerAgreement
    public: bytes


class OperatorArguments(msgspec.Struct, frozen=True, tag=True):
    """The arguments of the operator process: public data and the registered forecasts."""

    agreement: LedgerAgreement
    public: bytes
    demand_p: bytes
    demand_q: bytes
    voltage_min_pu: float | None
    voltage_max_pu: float | None


class GroupArguments(msgspec.Struct, frozen=True, tag=True):
    """The arguments of a site process: the bids of its own sites, by bus name."""

    agreement: LedgerAgreement
    sites: dict[str, bytes]
    costs_alone: dict[str, float]
    penalties: dict[str, tuple[float, float]]


class WorkerArguments(msgspec.Struct, frozen=True, tag=True):
    """The arguments of a worker process, which needs only the membership."""

    agreement: LedgerAgreement


RoleArguments = OperatorArguments | ValidatorArguments | WorkerArguments | GroupArguments


def groups_of(buses: Sequence[str], count: int) -> dict[str, str]:
    """Distribute the sites among the given number of processes, in bus order."""
    return {bus: f"site-{index * count // len(buses) + 1}" for index, bus in enumerate(buses)}


def agreement_of(
    day: Day,
    *,
    validator_count: int = 4,
    worker_count: int = 2,
    group_count: int = 2,
    keys: Mapping[str, bytes] | None = None,
    patience: Patience | None = None,
) -> LedgerAgreement:
    """Name the processes of a day. Without ``keys``, :func:`with_keys` adds them later."""
    buses = tuple(str(site.name) for site in day.sites)
    return LedgerAgreement(
        day=day.name,
        operator="operator",
        validators=tuple(f"validator-{k}" for k in range(1, validator_count + 1)),
        workers=tuple(f"worker-{k}" for k in range(1, worker_count + 1)),
        buses=buses,
        flexible=tuple(day.flexible),
        groups=groups_of(buses, min(group_count, len(buses))),
        keys=dict(keys or {}),
        patience=patience or PATIENCE,
    )


def roles_of(agreement: LedgerAgreement) -> dict[NodeId, str]:
    """Return the role of each process of a day."""
    roles = {agreement.operator: "operator"}
    roles |= dict.fromkeys(agreement.validators, "validator")
    roles |= dict.fromkeys(agreement.workers, "worker")
    roles |= dict.fromkeys(agreement.groups.values(), "site")
    return {NodeId(name): role for name, role in roles.items()}


def needs_evidence(node: NodeId, agreement: LedgerAgreement) -> bool:
    """Return whether a process has to present attestation evidence; the operator never has to."""
    return agreement.is_attested and node != agreement.operator


def role_arguments(
    node: NodeId, day: Day, limits: Limits, agreement: LedgerAgreement
) -> RoleArguments:
    """Return the part of a day that the process ``node`` may know."""
    if node == agreement.operator:
        return operator_arguments(day, limits, agreement)
    if node in agreement.validators:
        return validator_arguments(day, limits, agreement)
    if node in agreement.workers:
        return WorkerArguments(agreement)
    return group_arguments(day, limits, agreement, node)


def operator_arguments(day: Day, limits: Limits, agreement: LedgerAgreement) -> OperatorArguments:
    """Build the arguments of the operator process."""
    demand_p, demand_q = day.demands(list(day.uncontrolled))
    return OperatorArguments(
        agreement,
        pack_public(PublicDay.of(day, limits)),
        octets_of(demand_p),
        octets_of(demand_q),
        day.network.voltage_min_pu,
        day.network.voltage_max_pu,
    )


def validator_arguments(day: Day, limits: Limits, agreement: LedgerAgreement) -> ValidatorArguments:
    """Build the arguments of a validator process."""
    return ValidatorArguments(agreement, pack_public(PublicDay.of(day, limits)))


def group_arguments(
    day: Day, limits: Limits, agreement: LedgerAgreement, group: str
) -> GroupArguments:
    """Build the arguments of one site process."""
    register, costs = PublicDay.of(day, limits).register, costs_alone(day)
    site_indices = [
        index for index, bus in enumerate(agreement.buses) if agreement.groups[bus] == group
    ]
    return GroupArguments(
        agreement,
        {agreement.buses[index]: pack_site(day.sites[index]) for index in site_indices},
        {agreement.buses[index]: float(costs[index]) for index in site_indices},
        penalties_of(register, agreement, site_indices),
    )


def penalties_of(
    register: Register, agreement: LedgerAgreement, indices: Iterable[int]
) -> dict[str, tuple[float, float]]:
    """Return the penalties of active and reactive demand of those sites that are flexible."""
    penalties = {}
    for index in indices:
        if index in agreement.flexible:
            active = float(register.inverse_penalty_p[index])
            reactive = float(register.inverse_penalty_q[index])
            penalty_q = 1.0 / reactive if reactive > 0.0 else 0.0
            penalties[agreement.buses[index]] = 1.0 / active, penalty_q
    return penalties


# -- factories of processes -----------------------------------------------------------------------


def with_keys(agreement: LedgerAgreement, verify_keys: Mapping[NodeId, bytes]) -> LedgerAgreement:
    """Add the keys that a deployment has generated, unless the membership has its own."""
    if agreement.keys:
        return agreement
    keys = {str(node): key for node, key in verify_keys.items()}
    return msgspec.structs.replace(agreement, keys=keys)


def build_role(
    me: NodeId,
    arguments: RoleArguments,
    records: Sequence[Any],
    signer: Signs,
    randomness: Randomness,
    verify_keys: Mapping[NodeId, bytes],
) -> Machine:
    """Build the state machine of the role that ``arguments`` belong to."""
    match arguments:
        case OperatorArguments():
            return build_operator(me, arguments, records, signer, verify_keys)
        case ValidatorArguments():
            return build_validator(me, arguments, records, signer, verify_keys)
        case WorkerArguments():
            return build_worker(me, arguments.agreement, records, signer, verify_keys)
        case GroupArguments():
            return build_group(me, arguments, records, signer, randomness, verify_keys)


def build_validator(
    me: NodeId,
    arguments: ValidatorArguments,
    records: Sequence[Any],
    signer: Signs,
    verify_keys: Mapping[NodeId, bytes],
) -> Validator:
    """Build a validator's state machine."""
    membership = with_keys(arguments.agreement, verify_keys)
    public = unpack_public(arguments.public)
    return Validator(me, membership, public, signer, records, tells_all=False)


def build_worker(
    me: NodeId,
    arguments: LedgerAgreement,
    records: Sequence[Any],
    signer: Signs,
    verify_keys: Mapping[NodeId, bytes],
) -> Worker:
    """Build a worker's state machine."""
    return Worker(me, with_keys(arguments, verify_keys), signer, records)


def build_operator(
    me: NodeId,
    arguments: OperatorArguments,
    records: Sequence[Any],
    signer: Signs,
    verify_keys: Mapping[NodeId, bytes],
) -> Operator:
    """Build the operator's state machine."""
    public = unpack_public(arguments.public)
    shape = (public.register.bus_count, public.register.interval_count)
    demand_p, demand_q = (
        decode_checked_doubles(arguments.demand_p, *shape),
        decode_checked_doubles(arguments.demand_q, *shape),
    )
    if demand_p is None or demand_q is None:
        raise ValueError("the public parameters must have one forecast for each bus and interval")
    limits = arguments.voltage_min_pu, arguments.voltage_max_pu
    forecasts = Fallback(
        demand_p=demand_p, demand_q=demand_q, voltage_min_pu=limits[0], voltage_max_pu=limits[1]
    )
    membership = with_keys(arguments.agreement, verify_keys)
    return Operator(me, membership, public, forecasts, signer, records)


def build_group(
    me: NodeId,
    arguments: GroupArguments,
    records: Sequence[Any],
    signer: Signs,
    randomness: Randomness,
    verify_keys: Mapping[NodeId, bytes],
) -> EdgeDevices:
    """Build the edge devices of one process."""
    return EdgeDevices(
        me,
        with_keys(arguments.agreement, verify_keys),
        signer,
        {bus: unpack_site(data) for bus, data in arguments.sites.items()},
        arguments.costs_alone,
        arguments.penalties,
        randomness,
        records,
    )
