"""Build each role of the ``sealed`` scheme, which plans under MPC, from a deployment [deploy 3].

Parties, sites and the settlement agent come from the factories that a local run uses. This module
supplies their arguments from the folder's files, and adds the ledger and attestation if configured.
"""

import time
from collections.abc import Sequence
from typing import Any

from nacl.signing import SigningKey, VerifyKey

from veilgrid.coordination.public.float_bytes import decode_doubles, octets_of
from veilgrid.coordination.public.serialise import pack_public, pack_site
from veilgrid.deploy.attestation import PolicyAssessor, quote_by
from veilgrid.deploy.attested_roles import attested
from veilgrid.deploy.node.last_triple import read_spare, write_spare
from veilgrid.deploy.node.role import (
    SEALED_ROLES,
    Work,
    check_membership,
    day_of,
    groups_of,
    ledger_agreement,
    names_of,
    planned,
    provider_of,
    session_of,
    with_ordering_engine,
)
from veilgrid.deploy.node.sealed_inputs import SealedInputs, read_sealed_inputs
from veilgrid.deploy.node.serve import Part
from veilgrid.deploy.settings import Settings, parties_needed
from veilgrid.ledger.day.client import LedgerAgreement
from veilgrid.ledger.day.messages import ClientRecord
from veilgrid.ledger.day.replica import DayReplica
from veilgrid.machine import Machine, NodeId
from veilgrid.sealed import assembly, messages
from veilgrid.sealed.attestation import AdmissionGate, attestation_peers
from veilgrid.sealed.ledger.messages import (
    KEPT,
    LEDGER_JOURNAL,
    RECORDED_SITE_RECORDS,
    WIRE,
    Recorded,
    Words,
)
from veilgrid.sealed.ledger.payment_check import PayingOperator
from veilgrid.sealed.ledger.roles import (
    RecordingSites,
    ReportingParty,
    SealedOperator,
    SealedValidator,
)
from veilgrid.sealed.messages import Agreement, Collected, DayEnded
from veilgrid.sealed.party.four_parties import EliminationParty
from veilgrid.sealed.party.task_runner import TaskRunner
from veilgrid.sealed.site.journal_records import SiteOutcome, SiteRecord
from veilgrid.sealed.site.settlement_agent import AgentRecord, SettlementAgent, balanced
from veilgrid.sealed.site.site import SiteGroup
from veilgrid.secret import Secret, SystemRandomness
from veilgrid.signature import Signer


def box_key_of(signer: Signer) -> Secret[bytes]:
    """Return the decryption key that is derived from a signing key by libsodium's conversion."""
    key = SigningKey(signer.seed.reveal_to("own decryption key"))
    return Secret(bytes(key.to_curve25519_private_key()))


def box_of(verify_key: bytes) -> bytes:
    """Return the public encryption key that is derived from a public signing key."""
    return bytes(VerifyKey(verify_key).to_curve25519_public_key())


def _sealed_agreement(settings: Settings, inputs: SealedInputs) -> Agreement:
    """Return the membership of a sealed day, which is the same in every process's files."""
    keys = {entry.node: bytes.fromhex(entry.verify_key) for entry in settings.deployment.process}
    groups, parties = groups_of(settings), names_of(settings, "party")
    node_of_bus = {bus: groups[name] for bus, name in enumerate(inputs.buses)}
    degree = settings.deployment.degree
    agent = next(iter(names_of(settings, "operator")), None)
    return Agreement(
        session_of(settings, inputs.day),
        tuple(NodeId(name) for name in parties),
        (len(parties) - 1) // 2 if degree is None else degree,
        tuple(box_of(keys[name]) for name in parties),
        {bus: keys[node] for bus, node in node_of_bus.items()},
        {bus: NodeId(node) for bus, node in node_of_bus.items()},
        agent=None if agent is None else NodeId(agent),
        agent_key=b"" if agent is None else keys[agent],
    )


def sealed_work(settings: Settings) -> Work:
    """Return the protocol and the result readers of this process for one day."""
    inputs = read_sealed_inputs(settings)
    check_membership(settings, inputs.buses, SEALED_ROLES, is_flexible=bool(inputs.public.flexible))
    agreement, ledger = _sealed_agreement(settings, inputs), _optional_ledger(settings, inputs)
    if settings.me.role == "operator":
        return _operator_work(settings, inputs, agreement, ledger)
    if settings.me.role == "validator":
        return _validator_work(settings, inputs, agreement)
    is_site = settings.me.role == "site"
    site_outcomes: list[SiteOutcome] = []

    def build(records: Sequence[Any]) -> Machine:
        machine = build_unattested(records)
        if not settings.deployment.attested:
            return machine
        if is_site and ledger is not None:
            machine = _with_ledger_evidence(settings, machine, ledger)
        return _with_peer_admission(settings, machine)

    def build_unattested(records: Sequence[Any]) -> Machine:
        if not is_site:
            party = _build_party(settings, agreement, inputs, records)
            return party if ledger is None else ReportingParty(party, ledger)
        site_records = [record for record in records if not isinstance(record, ClientRecord)]
        group = _build_sites(settings, agreement, inputs, site_records)
        if ledger is None:
            return group
        return RecordingSites(settings.node, group, ledger, settings.signer(), records)

    def is_end(outcome: Any) -> bool:
        if isinstance(outcome, SiteOutcome):
            site_outcomes.append(outcome)
        if isinstance(outcome, DayEnded) and outcome.spare:
            write_spare(settings, outcome.spare)
        if is_site and ledger is not None:
            return isinstance(outcome, Recorded)
        return isinstance(outcome, SiteOutcome | DayEnded)

    protocol = Part(
        day=day_of(settings, inputs.day),
        messages=WIRE,
        records=_record_types(is_site=is_site, is_recorded=ledger is not None),
        build=build,
        peers=SEALED_ROLES,
        quorum=("party", parties_needed(settings.deployment)),
        needed=frozenset(),
        is_end=is_end,
        is_stop=_is_stop,
        is_over=lambda records: ledger is None and any(is_end(record) for record in records),
    )

    return Work(
        protocol,
        plan=(lambda: _site_plans(inputs, site_outcomes[-1])) if is_site else list,
        buses=inputs.buses,
    )


def _site_plans(inputs: SealedInputs, outcome: SiteOutcome) -> list[dict[str, Any]]:
    """Return the plan of each local site, with its price in currency/MWh if it took part."""
    base_mva, plans = inputs.registered.base_mva, []
    for bus, site in inputs.sites.items():
        is_planned = bus in outcome.setpoints
        x = decode_doubles(outcome.setpoints[bus]) if is_planned else site.uncontrolled
        payment, standalone_cost = outcome.payments.get(bus), inputs.costs_alone[bus]
        plans.append(planned(site, x, base_mva, payment=payment, cost_alone=standalone_cost))
        is_excluded = str(bus) in outcome.public["excluded"]
        plans[-1]["fallback"] = is_excluded or outcome.public["status"] == "iteration_limit"
        if is_planned:
            price = decode_doubles(outcome.price_p[bus]) / (inputs.hours * base_mva)
            plans[-1]["price"] = [round(float(value), 6) for value in price]
    return plans


def _is_stop(outcome: Any) -> bool:
    return isinstance(outcome, messages.Stopped)


def _record_types(*, is_site: bool, is_recorded: bool) -> Any:
    """Return the union of the record types in the journal."""
    if not is_site:
        return messages.Record
    return RECORDED_SITE_RECORDS if is_recorded else SiteRecord


def _optional_ledger(settings: Settings, inputs: SealedInputs) -> LedgerAgreement | None:
    """Return the membership of a sealed day's ledger; None if the deployment has none."""
    if not names_of(settings, "validator"):
        return None
    return ledger_agreement(settings, inputs.day, inputs.buses, inputs.public.flexible)


def _with_ledger_evidence(settings: Settings, machine: Machine, ledger: LedgerAgreement) -> Machine:
    """Wrap a state machine so that it presents evidence; a validator also verifies evidence."""
    return attested(machine, settings.node, ledger, provider_of(settings), settings.policy_path)


def _with_peer_admission(settings: Settings, machine: Machine) -> Machine:
    """Wrap a party or site so that it accepts messages only from attested peers."""
    peers = attestation_peers(
        settings.node, _verify_keys(settings, "party"), _verify_keys(settings, "site")
    )
    return AdmissionGate(
        machine,
        settings.node,
        peers,
        quote=quote_by(provider_of(settings), time.time),
        assessor=PolicyAssessor(settings.policy_path, SystemRandomness(), time.time),
        patience_ns=_timeout_ns(settings),
    )


def _verify_keys(settings: Settings, role: str) -> dict[NodeId, bytes]:
    entries = [entry for entry in settings.deployment.process if entry.role == role]
    return {NodeId(entry.node): bytes.fromhex(entry.verify_key) for entry in entries}


def _timeout_ns(settings: Settings) -> int:
    return round(settings.deployment.patience_s * 1e9)


def _build_party(
    settings: Settings, agreement: Agreement, inputs: SealedInputs, records: Sequence[Any]
) -> TaskRunner:
    signer = settings.signer()
    arguments = assembly.PartyArguments(
        assembly.PackedAgreement.of(agreement),
        pack_public(inputs.public),
        box_key_of(signer).reveal_to(settings.node),
        _timeout_ns(settings),
    )
    party_keys = _verify_keys(settings, "party")
    party = assembly.build_party(
        settings.node, arguments, records, SystemRandomness(), signer, party_keys
    )
    if isinstance(party, EliminationParty):
        party.last_spare = read_spare(settings)
    return party


def _build_sites(
    settings: Settings, agreement: Agreement, inputs: SealedInputs, records: Sequence[Any]
) -> SiteGroup:
    signer = settings.signer()
    arguments = assembly.SiteArguments(
        assembly.PackedAgreement.of(agreement),
        pack_public(inputs.public),
        {bus: pack_site(site) for bus, site in inputs.sites.items()},
        {bus: octets_of(plan) for bus, plan in inputs.alone.items()},
        dict.fromkeys(inputs.sites, signer.seed.reveal_to(settings.node)),
        dict.fromkeys(inputs.sites, box_key_of(signer).reveal_to(settings.node)),
    )
    return assembly.build_sites(settings.node, arguments, records, SystemRandomness(), signer, {})


def _operator_work(
    settings: Settings, inputs: SealedInputs, agreement: Agreement, ledger: LedgerAgreement | None
) -> Work:
    """Return the role of the operator, which receives all payments and proposes the record."""
    signer, me = settings.signer(), settings.node
    machines: list[PayingOperator | SettlementAgent] = []
    arguments = assembly.AgentArguments(
        assembly.PackedAgreement.of(agreement),
        inputs.public.register.unit,
        signer.seed.reveal_to(me),
    )

    def build(records: Sequence[Any]) -> Machine:
        agent_records = [record for record in records if isinstance(record, AgentRecord)]
        agent = assembly.build_agent(me, arguments, agent_records, SystemRandomness(), signer, {})
        machine: PayingOperator | SettlementAgent = agent
        if ledger is not None:
            ledger_records = [record for record in records if not isinstance(record, AgentRecord)]
            reports = Words(ledger.day, agreement.parties, agreement.degree, ledger_records)
            recorder = SealedOperator(me, ledger, reports, signer, ledger_records)
            machine = PayingOperator(agent, recorder, ledger, ledger_records)
        machines[:] = [machine]
        return machine

    def plan() -> list[dict[str, Any]]:
        machine, substation = machines[-1], inputs.public.register.limits.tree.root
        if isinstance(machine, PayingOperator):
            return machine.accounts(substation)
        payments = balanced(machine.collected.payments if machine.collected else {}, substation)
        return [
            {"site": inputs.buses[bus], "payment": payment} for bus, payment in payments.items()
        ]

    final_type = Collected if ledger is None else Recorded
    quorum = ("party", parties_needed(settings.deployment))
    protocol = Part(
        day=day_of(settings, inputs.day),
        messages=WIRE,
        records=AgentRecord if ledger is None else LEDGER_JOURNAL,
        build=build,
        peers=SEALED_ROLES,
        quorum=quorum if ledger is None else ("validator", ledger.genesis.quorum),
        needed=frozenset(),
        is_end=lambda outcome: isinstance(outcome, final_type),
        is_stop=_is_stop,
        is_over=lambda records: any(isinstance(record, final_type) for record in records),
    )
    return Work(protocol, plan=plan, buses=inputs.buses)


def _validator_work(settings: Settings, inputs: SealedInputs, agreement: Agreement) -> Work:
    """Return the role of a validator of a sealed day's ledger."""
    ledger = ledger_agreement(settings, inputs.day, inputs.buses, inputs.public.flexible)
    signer, me, exports = settings.signer(), settings.node, list[bytes]()

    def build(records: Sequence[Any]) -> Machine:
        reports = Words(ledger.day, agreement.parties, agreement.degree, records)
        replica_records = [record for record in records if not isinstance(record, KEPT)]
        replica = DayReplica(me, ledger, signer, replica_records, tells_all=False)
        machine = SealedValidator(replica, ledger, reports, records)
        return _with_ledger_evidence(settings, machine, ledger) if ledger.is_attested else machine

    def is_end(outcome: Any) -> bool:
        if isinstance(outcome, Recorded) and outcome.export:
            exports[:] = [outcome.export]
        return isinstance(outcome, Recorded)

    protocol = Part(
        day=ledger.day,
        messages=WIRE,
        records=LEDGER_JOURNAL,
        build=build,
        peers=SEALED_ROLES,
        quorum=("validator", ledger.genesis.quorum),
        needed=frozenset(),
        is_end=is_end,
        is_stop=_is_stop,
    )
    protocol = with_ordering_engine(protocol, settings, ledger)
    return Work(
        protocol, files=lambda: {"ledger.json": exports[-1]} if exports else {}, buses=inputs.buses
    )
