"""Descriptions of the checks of a run: certificate, power flow, settlement and infeasibility."""

import math
from collections.abc import Mapping, Sequence
from typing import Any

import pandas as pd

from veilgrid.grid.horizon import Horizon
from veilgrid.plan.schemes import is_joint
from veilgrid.plan.tables import pays_more
from veilgrid.report.text import HALF_A_CENT, Fact, money, number, part
from veilgrid.report.time_format import clock

SETTLEMENT_LINES = {
    "substation": "Exchange with the grid above",
    "rent": "Congestion rent: what binding limits collect",
    "congestion_rent": "Congestion rent: what binding limits collect",
    "rent_expected": "Congestion rent, recomputed from the binding limits",
    "rounding": "Left over by rounding",
}
"""Lines of a settlement besides the sites."""


REMEDIES = {
    "voltage_min": "move load to other hours, feed in nearby, or relax voltage_min_pu",
    "voltage_max": "move load or charging to these hours, or relax voltage_max_pu",
    "rating": "move load or feed-in to other hours, or relax the rating in branches.csv",
}
"""Advice for each kind of limit that cannot be met."""


BEST_EFFORT = "veilgrid run --best-effort plans as much as is possible and says what is missing"


PLACES_MAX = 6
"""The maximum number of buses and branches that are named; the rest are only counted."""


CHOICE_GAP_MIN = 1e-6


GAP_NOISE = 1e-5
"""A cost below the bound by less than this share is rounding."""


def certificate(summary: Mapping[str, Any]) -> Fact | None:
    """Describe the optimality certificate."""
    entry = part(summary, "certificate")
    if not entry:
        return None
    primal, gap = number(entry.get("primal")), number(entry.get("gap"))
    phrases = []
    if gap is not None:
        share = f"{max(100.0 * abs(gap), 1e-4):.2g}\u00a0%"
        side = f"within {share} of" if gap > -GAP_NOISE else f"{share} below"
        phrases.append(f"the cost is {side} a bound that no feasible plan can undercut")
    choices = number(entry.get("gap_of_choices")) or 0.0
    if choices > CHOICE_GAP_MIN:
        phrases.append(
            f"{100.0 * choices:.2g}\u00a0% of it by devices that are on or off, charge or discharge"
        )
    if primal is not None:
        phrases.append(f"limits and devices are kept within {max(primal, 1e-9):.0e} pu")
    is_accepted = entry.get("accepted") is True
    return Fact(
        label="Certificate",
        value="accepted" if is_accepted else "not accepted",
        detail=", ".join(phrases),
        verdict="good" if is_accepted else "bad",
    )


def ac_check(summary: Mapping[str, Any], low: float | None, high: float | None) -> Fact | None:
    """Describe whether the plan passed the AC power flow."""
    entry = part(summary, "ac_check")
    if not entry:
        return None
    least, most = number(entry.get("vm_min_pu")), number(entry.get("vm_max_pu"))
    heaviest = number(entry.get("loading_max"))
    phrases = []
    if least is not None and most is not None:
        limits = [f"{side:g}" if side is not None else "none" for side in (low, high)]
        bounds = f" (limits {limits[0]} to {limits[1]})" if (low, high) != (None, None) else ""
        phrases.append(f"voltages {least:.4f} to {most:.4f} pu{bounds}")
    if heaviest is not None and heaviest > 0.0:
        phrases.append(f"highest branch loading {100.0 * heaviest:.1f}\u00a0%")
    if entry.get("power_flow"):
        phrases.append(f"{entry['power_flow']} power flow")
    passed = entry.get("passed") is True
    if not passed:
        phrases.append("the plan must not be released as it stands")
    return Fact(
        label="AC power flow",
        value="passed" if passed else "not passed",
        detail=". ".join(filter(None, (", ".join(phrases), entry.get("note")))),
        verdict="good" if passed else "bad",
    )


def settlement_checks(
    summary: Mapping[str, Any], settlement: pd.DataFrame, currency: str
) -> list[Fact]:
    """List the checks without which no settlement is shown."""
    entry = part(summary, "settlement")
    total = number(entry.get("sum"))
    checks = []
    if total is not None:
        is_zero = abs(total) < 0.005
        checks.append(
            Fact(
                label="Payments sum to zero",
                value="yes" if is_zero else f"no, {money(total, currency)} remain",
                detail="what sites pay is what others and the substation receive",
                verdict="good" if is_zero else "bad",
            )
        )
    if "individually_rational" in entry:
        holds = entry["individually_rational"] is True
        worse = int(pays_more(settlement).sum())
        checks.append(
            Fact(
                label="No site is worse off than alone",
                value="yes" if holds else f"no, {worse} pay more",
                detail="" if holds else "alone, nobody keeps the limits of the network",
                verdict="good" if holds else "bad",
            )
        )
    if is_joint(summary.get("scheme")):
        checks.append(_made_whole(entry, currency))
    for key, value in entry.items():
        amount = number(value)
        if amount is not None and key != "sum":
            label = SETTLEMENT_LINES.get(key, key.replace("_", " ").capitalize())
            checks.append(Fact(label=label, value=money(amount, currency)))
    return checks


def _made_whole(settlement: Mapping[str, Any], currency: str) -> Fact:
    """Describe the make-whole payments and the incentive for false bids under this rule."""
    moved = [-float(site.get("made_whole") or 0.0) for site in settlement.get("sites") or []]
    received = [amount for amount in moved if amount >= HALF_A_CENT]
    label = "Paid to sites that would lose"
    if not received:
        detail = "prices are marginal: a false bid can pay only for a site that moves its price"
        return Fact(label, "nothing", detail)
    count = "1 site" if len(received) == 1 else f"{len(received)} sites"
    detail = (
        "from the congestion rent, then from the others' gains. They get this without a false "
        "bid, which therefore adds less; but it can still pay for a site that moves its price, "
        "or that seems better off alone than it is"
    )
    return Fact(label, f"{money(math.fsum(received), currency)} to {count}", detail)


def obstacles(summary: Mapping[str, Any], horizon: Horizon) -> list[str]:
    """Explain why there is no plan and what helps, or list the plan's shortfalls and violations."""
    lines = [str(lack["text"]) for lack in summary.get("lacking") or []]
    lines += [str(finding) for finding in part(summary, "ac_check").get("findings") or []]
    return [*explain_infeasibility(summary.get("infeasible") or [], horizon), *lines]


def explain_infeasibility(entries: Sequence[Mapping[str, Any]], horizon: Horizon) -> list[str]:
    """Explain the limits that cannot be met together, once per bus, followed by remedies.

    ``entries`` are those of ``infeasible`` in ``run --json``, worst first.
    """
    places: dict[tuple[str, str], list[Mapping[str, Any]]] = {}
    for entry in entries:
        places.setdefault((str(entry["limit"]), str(entry["bus"])), []).append(entry)
    lines = []
    for (limit, bus), violations in list(places.items())[:PLACES_MAX]:
        worst, when = violations[0], clock(horizon, int(violations[0]["interval"]))
        if worst.get("limit_pu") is None:
            text = f"the branch to bus {bus} is loaded {worst['short_by']:.4f} MVA above its rating"
        else:
            side = "lower" if limit == "voltage_min" else "upper"
            text = f"bus {bus} reaches {worst['reached_pu']:.4f} pu at best, its {side} limit is "
            text += f"{worst['limit_pu']:.4f} pu"
        more = f"; too much in {len(violations)} intervals" if len(violations) > 1 else ""
        lines.append(f"{when} (interval {worst['interval']}): {text}{more}")
    if len(places) > PLACES_MAX:
        lines.append(f"and {len(places) - PLACES_MAX} more places")
    kinds = dict.fromkeys(limit for limit, _ in places)
    lines += [f"What helps: {REMEDIES[kind]}" for kind in kinds if kind in REMEDIES]
    return [*lines, BEST_EFFORT] if lines else []
