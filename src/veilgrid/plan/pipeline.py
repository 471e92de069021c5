"""The day-ahead round: coordinate, certify, check by AC power flow, re-plan if needed, settle."""

from dataclasses import replace
from typing import Any

from veilgrid.coordination.baselines import alone, site_findings
from veilgrid.coordination.optimality_gap import certify, certify_alone
from veilgrid.coordination.outcome import (
    ProgressSink,
    RefusedPlan,
    RunStatus,
)
from veilgrid.errors import Finding, InputError, invariant
from veilgrid.grid.ac_power_flow import ElectricalCheck, electrical_check
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.loss_margins import corrected, margin_pu, rating_share, with_whole_ratings
from veilgrid.grid.network import Network
from veilgrid.ledger.day.in_memory import InMemoryLedger
from veilgrid.masked.in_memory import MaskedDay
from veilgrid.plan.day_plan import DayPlan, Replan
from veilgrid.plan.integer_choices import Choosing, as_bid, coordinated
from veilgrid.plan.schemes import COORDINATIONS, DRAWING, SCHEMES, Scheme
from veilgrid.plan.settlement import Rule, settle, settle_alone, settle_told
from veilgrid.plan.standalone import alone_in_network
from veilgrid.scenario.scenario import Scenario
from veilgrid.sealed.scheme import Incarnation
from veilgrid.sealed.size_limits import check_size
from veilgrid.secret import Randomness
from veilgrid.tables.reader import meant

REPLAN_COUNT_MAX = 6
"""Wider margins tried before a plan that fails the AC check is given up."""

CHOOSING = {
    "alone": Choosing.ALONE,
    "central": Choosing.TOGETHER,
    "ledger": Choosing.BEFORE,
    "neighbour-ledger": Choosing.BEFORE,
    "sealed": Choosing.BIDDING,
}
"""Schemes whose sites choose directions, on and off otherwise than afterwards."""

REPLANNED = frozenset({"alone", "sealed"})
"""Schemes that are not planned again here: there is nothing to narrow, or they do it themselves."""


def plan_day(
    day: Day | Scenario,
    scheme: str = "exchange",
    start: object = None,
    progress: ProgressSink | None = None,
    randomness: Randomness | None = None,
    coordination: str | None = None,
    life: Incarnation | None = None,
    settlement: Rule = "make-whole",
    drive: Scheme | None = None,
    *,
    is_alone_in_network: bool = False,
) -> DayPlan:
    """Plan, check and settle one day.

    Parameters
    ----------
    day
        What to plan: a scenario, or what its ``day()`` returned.
    scheme
        A key of :data:`SCHEMES`.
    start
        ``outcome.warm`` of the last day under the same scheme, or None.
    progress
        Called once an iteration.
    randomness
        Of keys, masks and shares; ``None`` = the system's.
    coordination
        With the scheme a key of :data:`COORDINATIONS`; ``None`` = as the scheme does by itself.
    life
        Of a sealed day: what an earlier run left of it, and where this one keeps its records.
    settlement
        One of :data:`veilgrid.plan.settlement.RULES`.
    drive
        Runs the scheme's machines elsewhere than in this process, with the arguments of
        :data:`SCHEMES`; for sealed days :class:`veilgrid.deploy.local.sealed.ByProcesses`.
    is_alone_in_network
        Whether "alone", which plans are compared with, means only what the network carries, where
        it carries anything. That is worked out here, from all data; each site of a sealed day is
        given its own part and commits to it.

    Raises
    ------
    InputError
        No scheme is called so, it is not coordinated in this way, or a site cannot keep its own
        rules, whatever the others do.

    Returns
    -------
    DayPlan
        A plan that fails the AC power flow is planned again within narrower limits, started from
        the refused plan, as often as :data:`REPLAN_COUNT_MAX`; ``ac_check`` says whether the last
        one passes.
    """
    day = day.day() if isinstance(day, Scenario) else day
    _check_scheme(scheme, coordination)
    if scheme == "sealed":
        check_size(day)
    solve = drive or (COORDINATIONS[scheme, coordination] if coordination else SCHEMES[scheme])
    limits = Limits.of(day.network)
    if scheme not in REPLANNED:
        limits = with_whole_ratings(limits)
    others = alone(day)
    if others.status is RunStatus.INFEASIBLE:
        raise InputError(site_findings(list(day.sites), day.network.base_mva))
    uncoordinated = others.setpoints
    if is_alone_in_network and scheme != "alone":
        within = alone_in_network(as_bid(day) if scheme == "sealed" else day, limits)
        is_alone_in_network = within.status is RunStatus.CONVERGED
        others = within if is_alone_in_network else others
    replans: list[Replan] = []
    drawn: dict[str, Any] = {"randomness": randomness} if scheme in DRAWING else {}
    if is_alone_in_network and scheme == "sealed":
        drawn["alone"] = dict(enumerate(others.setpoints))
    if life is not None:
        invariant(scheme == "sealed", "only a sealed day is kept and gone on with")
        drawn["incarnation"] = life
    while True:
        outcome = coordinated(
            lambda within, begin: solve(within, limits, begin, progress, **drawn),  # noqa: B023
            day,
            limits,
            start,
            CHOOSING.get(scheme, Choosing.AFTERWARDS),
            uncoordinated,
        )
        replans += [_replan(day.network, one) for one in outcome.refused]
        limits = outcome.limits or limits
        blank = DayPlan(
            scheme=scheme,
            day=day,
            outcome=outcome,
            alone=others,
            limits=limits,
            replans=tuple(replans),
            is_alone_in_network=is_alone_in_network,
        )
        if not outcome.setpoints:
            return blank
        demands = day.demands(outcome.setpoints)
        check = electrical_check(day.network, *demands)
        can_replan = scheme not in REPLANNED and outcome.status is RunStatus.CONVERGED
        if check.passed or not can_replan or len(replans) == REPLAN_COUNT_MAX:
            break
        narrower = corrected(day.network, limits, *demands)
        if narrower is None:
            break
        replans.append(
            Replan(
                margin_pu=blank.margin_pu,
                rating_share=rating_share(day.network, limits),
                cost=day.cost(outcome.setpoints),
                iteration_count=outcome.iteration_count,
                findings=check.findings,
            )
        )
        limits, start = narrower, outcome.warm
    return _checked(blank, limits, check, settlement)


def _check_scheme(scheme: str, coordination: str | None) -> None:
    if scheme not in SCHEMES:
        advice = meant(scheme, SCHEMES) or f"one of {', '.join(SCHEMES)}"
        raise InputError([Finding("scheme", f"is {scheme!r}, no scheme is called so", advice)])
    if coordination is not None and (scheme, coordination) not in COORDINATIONS:
        ways = [way for name, way in COORDINATIONS if name == scheme]
        advice = f"one of {', '.join(ways)}, or leave it out" if ways else "leave it out"
        problem = f"is {coordination!r}, {scheme} is not coordinated in this way"
        raise InputError([Finding("coordination", problem, advice)])


def _replan(network: Network, refused: RefusedPlan) -> Replan:
    """Describe a plan that a scheme refused itself, each bus or branch by its worst interval."""
    names, worst = [str(bus.name) for bus in network.buses], dict[tuple[str, int], Finding]()
    low, high = network.voltage_limits_pu
    for kind, limits in (("low", low), ("high", high), ("over", None)):
        for bus, interval, missed in sorted(refused.places[kind], key=lambda one: -abs(one[2])):
            if limits is None:
                here = f"branch {names[network.tree.parent[bus]]}->{names[bus]}"
                problem = "loaded beyond its rating by AC power flow"
            else:
                what = "min" if kind == "low" else "max"
                here = f"bus {names[bus]}"
                problem = f"beyond voltage_{what}_pu {limits[bus]:g} by AC power flow"
            problem += f"; losses move its square by {abs(missed):.4f}"
            worst.setdefault((kind, bus), Finding(f"{here}, interval {interval}", problem))
    return Replan(
        margin_pu=margin_pu(network, refused.limits),
        rating_share=rating_share(network, refused.limits),
        cost=refused.cost,
        iteration_count=refused.iteration_count,
        findings=tuple(worst.values()),
    )


def _checked(plan: DayPlan, limits: Limits, check: ElectricalCheck, rule: Rule) -> DayPlan:
    """Add certificate and settlement."""
    day, outcome = plan.day, plan.outcome
    if plan.scheme == "alone":
        certificate = certify_alone(day, outcome.setpoints, outcome.price_p)
        settlement = settle_alone(day, outcome.setpoints)
    else:
        found = certify(day, limits, outcome.setpoints, outcome.price_p, outcome.price_q)
        certificate = found.certificate
        plans, target = (outcome.setpoints, plan.alone.setpoints), found.target
        prices = target.price_p, target.price_q
        if outcome.payments is None or rule == "marginal":
            settlement = settle(day, *plans, *prices, float(target.rent.sum()), rule)
        else:
            settlement = settle_told(day, *plans, *prices, outcome.payments, outcome.rent)
        outcome = replace(outcome, price_p=found.target.price_p, price_q=found.target.price_q)
    ledger, chain = b"", outcome.record
    if isinstance(chain, InMemoryLedger | MaskedDay):
        chain.settle({str(account.site): account.payment for account in settlement.accounts})
        ledger, outcome = chain.export(), replace(outcome, record=None)
    return replace(
        plan,
        outcome=outcome,
        certificate=certificate,
        ac_check=check,
        settlement=settlement,
        ledger=ledger,
    )
