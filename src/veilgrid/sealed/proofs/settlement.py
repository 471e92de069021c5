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
    PRIVATE_OUTPUTS,
    Pads,
    accept_inputs,
    bus_of,
    check_ranges,
    committed_bids_of,
    leading_elements,
    vector,
)
from veilgrid.sealed.iteration.program import AMOUNT_MAX, CLAIM_MAX, PricedStep
from veilgrid.sealed.proofs.ac_power_flow import electrical_check, find_out_of_reach, untried_result
from veilgrid.sealed.proofs.kkt import check_assumed_ranges
from veilgrid.sealed.proofs.make_whole import settle
from veilgrid.sealed.proofs.optimality import certify
from veilgrid.sealed.proofs.proof_layout import Stack
from veilgrid.sealed.proofs.report_check import find_false_reports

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
    may_replan: bool = False


def _shared_inputs(mpc: Engine, mailbox: Mailbox | None) -> dict[int, Shares]:
    if mailbox is None:
        return {}
    return {
        bus_of(name): vector(mpc, mailbox, name, AMOUNT_MAX) for name in sorted(mailbox.received)
    }


def certificate_program(
    mpc: Engine,
    params: Register,
    shapes: Sequence[Shape],
    bids: Mailbox,
    proofs: Mailbox,
    priced: PricedStep,
    reported: LastReported,
    pads: Pads,
) -> Steps[dict[str, Any]]:
    """Check the day against the bids; output each payment to its site and the settlement agent."""
    proved = yield from accept_inputs(mpc, proofs, PRICE_MAX)
    answers, site_gaps = (
        _shared_inputs(mpc, mailbox) for mailbox in (reported.answers, reported.site_gaps)
    )
    interval_count = params.interval_count
    runs = {bus: shapes[bus].proof_runs for bus in proved.vectors}
    claimed = [(2 * interval_count, POWER_MAX), (1, CLAIM_MAX)]
    reports = {"answer": (leading_elements(answers, 2 * interval_count + 1), claimed)}
    reports["site_gap"] = (site_gaps, [(1, CLAIM_MAX)])
    proved = yield from check_ranges(mpc, proved, runs, reports)
    if proved.flags:
        return proved.failure_result
    step = priced.step(mpc)
    buses = range(params.bus_count)
    site_bids = committed_bids_of(mpc, shapes, bids, reported.absent)
    stack = Stack.of(shapes, site_bids, [proved.vectors.get(bus) for bus in buses])
    # The stack holds copies, and the next step needs the most memory of the day.
    del site_bids, proved
    certificate = yield from certify(
        mpc, params, stack, np.arange(len(buses), dtype=np.int64), step
    )
    allowed = reported.allowed
    plan = certificate.demand_p, certificate.demand_q
    outside, false_reports, locations = yield from together(
        check_assumed_ranges(mpc, certificate.assumed_ranges),
        find_false_reports(mpc, certificate, answers, site_gaps, interval_count, allowed),
        find_out_of_reach(mpc, params, *plan),
    )
    failed = [count + (bus in outside) for bus, count in enumerate(certificate.failed)]
    result: dict[str, Any] = {
        "failed": failed,
        "unlike": false_reports,
        "is_close": certificate.gap <= GAP_FACTOR * allowed and not certificate.exceeded,
        "exceeded": [list(location) for location in certificate.exceeded],
        "cost": certificate.cost * params.unit,
        "gap": certificate.gap * params.unit,
        "rent": certificate.rent * params.unit,
        "exchange_cost": certificate.exchange_cost * params.unit,
        "worse_off": 0,
        "electrical": untried_result(locations) if locations else {},
        PRIVATE_OUTPUTS: {},
    }
    # No payments are made for this plan.
    if any(failed) or false_reports or not result["is_close"]:
        return result | {"electrical": {}}
    amounts = (
        certificate.payments,
        certificate.own_costs,
        certificate.costs_alone,
        certificate.exchanged,
    )
    proved_values = [*plan, *amounts]
    del stack, certificate  # They are the largest arrays of the day.
    return (yield from _settle(mpc, params, proved_values, pads, result, reported.may_replan))


def _settle(
    mpc: Engine,
    params: Register,
    proved: Sequence[Shares],
    pads: Pads,
    result: dict[str, Any],
    may_replan: bool,
) -> Steps[dict[str, Any]]:
    """Run the AC power flow on the proved demands, unless it must fail, and output payments."""
    demand_p, demand_q, *amounts = proved
    electrical = result["electrical"]
    if electrical:
        paid = yield from settle(mpc, *amounts)
    else:
        checked = electrical_check(mpc, params, demand_p, demand_q, is_shown=may_replan)
        electrical, paid = yield from together(checked, settle(mpc, *amounts))
    outputs: dict[int, Words] = {}
    if "shown" not in electrical:  # No payments for a plan that will be replaced.
        outputs = {
            bus: concatenate([paid.payments[bus], amounts[1][bus]]).data
            for bus in pads.buses_of(range(params.bus_count))
        }
        outputs[AGENT] = paid.payments.data
    _, masked = yield from pads.open(mpc, PRIME_FIELD.zeros(0), outputs)
    return result | {"worse_off": paid.worse_off, "electrical": electrical, PRIVATE_OUTPUTS: masked}
