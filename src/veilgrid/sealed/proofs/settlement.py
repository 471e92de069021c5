"""The last task of a sealed day: the optimality certificate and the payments [sealed 6]."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Any, Final

import numpy as np

from veilgrid.coordination.public.public_parameters import POWER_MAX, Register
from veilgrid.coordination.public.sparsity import PRICE_MAX, Shape
from veilgrid.mpc import Engine, Mailbox, Shares, Steps, concatenate
from veilgrid.mpc.field.fields import PRIME_FIELD, Words
from veilgrid.mpc.rounds import together
from veilgrid.sealed.iteration.inputs import (
    AGENT,
    OWN,
    Pads,
    bus_of,
    committed,
    heads,
    ranged,
    take_in,
    vector,
)
from veilgrid.sealed.iteration.program import AMOUNT_MAX, CLAIM_MAX, Priced
from veilgrid.sealed.proofs.ac_power_flow import electrical_check, out_of_reach, untried
from veilgrid.sealed.proofs.kkt import beyond
from veilgrid.sealed.proofs.make_whole import settled
from veilgrid.sealed.proofs.optimality import certify
from veilgrid.sealed.proofs.proof_layout import Stack
from veilgrid.sealed.proofs.report_check import unlike

GAP_FACTOR: Final = 1.5
"""The certificate accepts this multiple of the gap at which ADMM stops."""


@dataclass(frozen=True)
class LastReported:
    """The sites' last reports, and the buses without a valid bid.

    Attributes
    ----------
    allowed : price units
        The gap at which ADMM stops. It is derived from the reported costs, which the proofs
        confirm, and not from the certified cost, which includes the unverified cost of fallbacks.
    """

    answers: Mailbox | None
    site_gaps: Mailbox | None
    absent: Collection[int]
    allowed: float
    may_narrow: bool = False


def _shared_inputs(mpc: Engine, mailbox: Mailbox | None) -> dict[int, Shares]:
    if mailbox is None:
        return {}
    return {
        bus_of(name): vector(mpc, mailbox, name, AMOUNT_MAX) for name in sorted(mailbox.received)
    }


def certificate_program(
    mpc: Engine,
    register: Register,
    shapes: Sequence[Shape],
    bids: Mailbox,
    proofs: Mailbox,
    priced: Priced,
    said: LastReported,
    pads: Pads,
) -> Steps[dict[str, Any]]:
    """Check the day against the bids; open each payment to its site and the settlement agent."""
    proved = yield from take_in(mpc, proofs, PRICE_MAX)
    answers, site_gaps = (
        _shared_inputs(mpc, mailbox) for mailbox in (said.answers, said.site_gaps)
    )
    times = register.interval_count
    runs = {bus: shapes[bus].proof_runs for bus in proved.vectors}
    claimed = [(2 * times, POWER_MAX), (1, CLAIM_MAX)]
    told = {"answer": (heads(answers, 2 * times + 1), claimed)}
    told["site_gap"] = (site_gaps, [(1, CLAIM_MAX)])
    proved = yield from ranged(mpc, proved, runs, told)
    if proved.flags:
        return proved.refusal
    step = priced.step(mpc)
    buses = range(register.bus_count)
    own = committed(mpc, shapes, bids, said.absent)
    stack = Stack.of(shapes, own, [proved.vectors.get(bus) for bus in buses])
    del own, proved  # The stack has copies, and what follows takes most memory of the day.
    found = yield from certify(mpc, register, stack, np.arange(len(buses), dtype=np.int64), step)
    allowed = said.allowed
    plan = found.demand_p, found.demand_q
    outside, differ, places = yield from together(
        beyond(mpc, found.windows),
        unlike(mpc, found, answers, site_gaps, times, allowed),
        out_of_reach(mpc, register, *plan),
    )
    failed = [count + (bus in outside) for bus, count in enumerate(found.failed)]
    result: dict[str, Any] = {
        "failed": failed,
        "unlike": differ,
        "is_close": found.gap <= GAP_FACTOR * allowed and not found.exceeded,
        "exceeded": [list(one) for one in found.exceeded],
        "cost": found.cost * register.unit,
        "gap": found.gap * register.unit,
        "rent": found.rent * register.unit,
        "exchange_cost": found.exchange_cost * register.unit,
        "worse_off": 0,
        "electrical": untried(places) if places else {},
        OWN: {},
    }
    if any(failed) or differ or not result["is_close"]:  # Nobody pays for this plan.
        return result | {"electrical": {}}
    amounts = found.payments, found.own_costs, found.costs_alone, found.exchanged
    proved_values = [*plan, *amounts]
    del stack, found  # They are the largest arrays of the day.
    return (yield from _settle(mpc, register, proved_values, pads, result, said.may_narrow))


def _settle(
    mpc: Engine,
    register: Register,
    proved: Sequence[Shares],
    pads: Pads,
    result: dict[str, Any],
    may_narrow: bool,
) -> Steps[dict[str, Any]]:
    """Run the AC power flow on the proved demands, unless it must fail, and open the payments."""
    demand_p, demand_q, *amounts = proved
    electrical = result["electrical"]
    if electrical:
        paid = yield from settled(mpc, *amounts)
    else:
        checked = electrical_check(mpc, register, demand_p, demand_q, is_shown=may_narrow)
        electrical, paid = yield from together(checked, settled(mpc, *amounts))
    own: dict[int, Words] = {}
    if "shown" not in electrical:  # No payments for a plan that will be replaced.
        own = {
            bus: concatenate([paid.payments[bus], amounts[1][bus]]).data
            for bus in pads.buses_of(range(register.bus_count))
        }
        own[AGENT] = paid.payments.data
    _, hidden = yield from pads.open(mpc, PRIME_FIELD.zeros(0), own)
    return result | {"worse_off": paid.worse_off, "electrical": electrical, OWN: hidden}
