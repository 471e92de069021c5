"""What the processes of a masked day do, by their roles [deploy 3]."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from veilgrid.coordination.baselines import with_own_rule_choices
from veilgrid.deploy.attested_roles import attested
from veilgrid.deploy.node.role import Work, agreement_in, check, ordered, planned, provider_of
from veilgrid.deploy.node.serve import Part
from veilgrid.deploy.settings import Settings
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.ledger.day.client import bus_of, client_of
from veilgrid.machine import Machine, NodeId
from veilgrid.masked import messages
from veilgrid.masked.assembly import (
    PATIENCE,
    build_group,
    build_operator,
    build_validator,
    build_worker,
    group_arguments,
    operator_arguments,
    validator_arguments,
)
from veilgrid.masked.messages import Closed, DayResult
from veilgrid.secret import SystemRandomness

ROLES: Final = frozenset({"operator", "site", "validator", "worker"})


def masked(settings: Settings, day: Day, base_mva: float) -> Work:
    """Return what a process does on a masked day, by its role."""
    day = with_own_rule_choices(day)
    buses, limits = [str(site.name) for site in day.sites], Limits.of(day.network)
    check(settings, buses, ROLES, is_flexible=bool(day.flexible))
    agreement = agreement_in(settings, day.name, buses, day.flexible)
    agreement = msgspec.structs.replace(agreement, patience=PATIENCE)
    me, role, signer = settings.node, settings.me.role, settings.signer()
    held: list[Machine] = []

    def build(records: Sequence[Any]) -> Machine:
        own: dict[NodeId, bytes] = {}  # The agreement holds all keys.
        machine: Machine
        if role == "operator":
            told = operator_arguments(day, limits, agreement)
            machine = build_operator(me, told, records, signer, own)
        elif role == "validator":
            public = validator_arguments(day, limits, agreement)
            machine = build_validator(me, public, records, signer, own)
        elif role == "worker":
            machine = build_worker(me, agreement, records, signer, own)
        else:
            group = group_arguments(day, limits, agreement, str(me))
            machine = build_group(me, group, records, signer, SystemRandomness(), own)
        if agreement.is_attested and role != "operator":
            machine = attested(machine, me, agreement, provider_of(settings), settings.policy_path)
        held.append(machine)
        return machine

    part = Part(
        day=agreement.day,
        messages=messages.MESSAGES,
        records=messages.RECORDS,
        build=build,
        peers=ROLES,
        quorum=("validator", agreement.genesis.quorum),
        needed=frozenset(),
        is_end=lambda outcome: isinstance(outcome, DayResult | Closed),
    )
    if role != "site":
        return Work(ordered(part, settings, agreement))
    return Work(part, plan=lambda: _plan(held[-1], base_mva), machines=held)


def _plan(machine: Any, base_mva: float) -> list[dict[str, Any]]:
    """Read what the sites of a process do, from its own edge devices."""
    view = machine.ledger.view
    payments = dict(view.settlement.payments) if view.settlement is not None else {}
    found = []
    for bus in [bus_of(name) for name in machine.devices]:
        device = machine.devices[client_of(bus)]
        is_still = client_of(bus) in view.excluded or device.edge is None
        x = device.site.uncontrolled if is_still else device.setpoints
        amount = payments.get(client_of(bus))
        payment = None if amount is None else amount / 1e6
        found.append(
            planned(device.site, x, base_mva, payment=payment, cost_alone=device.cost_alone)
        )
    return found
