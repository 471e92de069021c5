"""The last task of a sealed day: the optimality certificate and the payments [sealed 6].

In the `sealed` scheme, sites secret-share their data among computing parties, which plan a day by
ADMM under MPC. A site's *bid* is its secret-shared optimisation problem, to which it commits at
gate closure. A site's *proof* is its plan with the Lagrange multipliers that show it to be optimal.
A site's *shape* is the public structure of its problem: its dimensions and sparsity pattern. A
site's *fallback* is its uncoordinated schedule, which it follows if it is excluded. A *site gap* is
a site's part of the optimality gap: what its best response to the prices would save it. The
*settlement agent* collects and pays out the sites' payments. A *price unit* is the highest tariff,
rounded up to a power of two.

The keys of the result are part of the protocol. ``failed`` counts each site's failed checks,
``unlike`` lists the sites whose reports differ from their proofs, and ``is_close`` says whether the
plan meets the limits and the allowed gap. ``electrical`` is the result of the AC power flow; it
holds the model errors under ``shown`` if the day will be planned again. ``worse_off`` counts the
sites that pay more than they would alone.
"""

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
    proof_inputs = yield from accept_inputs(mpc, proofs, PRICE_MAX)
    solutions, site_gaps = (
        _shared_inputs(mpc, mailbox) for mailbox in (reported.answers, reported.site_gaps)
    )
    interval_count = params.interval_count
    segments = {bus: shapes[bus].proof_runs for bus in proof_inputs.vectors}
    report_segments = [(2 * interval_count, POWER_MAX), (1, CLAIM_MAX)]
    reports = {"answer": (leading_elements(solutions, 2 * interval_count + 1), report_segments)}
    reports["site_gap"] = (site_gaps, [(1, CLAIM_MAX)])
    proof_inputs = yield from check_ranges(mpc, proof_inputs, segments, reports)
    if proof_inputs.flags:
        return proof_inputs.failure_result
    step = priced.step(mpc)
    buses = range(params.bus_count)
    site_bids = committed_bids_of(mpc, shapes, bids, reported.absent)
    stack = Stack.of(shapes, site_bids, [proof_inputs.vectors.get(bus) for bus in buses])
    # The stack holds copies, and the next step needs the most memory of the day.
    del site_bids, proof_inputs
    certificate = yield from certify(
        mpc, params, stack, np.arange(len(buses), dtype=np.int64), step
    )
    allowed_gap = reported.allowed
    plan = certificate.demand_p, certificate.demand_q
    out_of_range, false_reports, locations = yield from together(
        check_assumed_ranges(mpc, certificate.assumed_ranges),
        find_false_reports(mpc, certificate, solutions, site_gaps, interval_count, allowed_gap),
        find_out_of_reach(mpc, params, *plan),
    )
    failed = [count + (bus in out_of_range) for bus, count in enumerate(certificate.failed)]
    result: dict[str, Any] = {
        "failed": failed,
        "unlike": false_reports,
        "is_close": certificate.gap <= GAP_FACTOR * allowed_gap and not certificate.exceeded,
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
    power_flow_result = result["electrical"]
    if power_flow_result:
        final_payments = yield from settle(mpc, *amounts)
    else:
        power_flow_check = electrical_check(mpc, params, demand_p, demand_q, is_shown=may_replan)
        power_flow_result, final_payments = yield from together(
            power_flow_check, settle(mpc, *amounts)
        )
    outputs: dict[int, Words] = {}
    if "shown" not in power_flow_result:  # No payments for a plan that will be replaced.
        outputs = {
            bus: concatenate([final_payments.payments[bus], amounts[1][bus]]).data
            for bus in pads.buses_of(range(params.bus_count))
        }
        outputs[AGENT] = final_payments.payments.data
    _, masked = yield from pads.open(mpc, PRIME_FIELD.zeros(0), outputs)
    return result | {
        "worse_off": final_payments.worse_off,
        "electrical": power_flow_result,
        PRIVATE_OUTPUTS: masked,
    }
