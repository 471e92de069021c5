"""Plain-language descriptions of a run: its outcome, savings, checks and data exposure."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import pandas as pd

from veilgrid.grid.horizon import Horizon
from veilgrid.plan import schemes
from veilgrid.plan.schemes import is_joint
from veilgrid.plan.tables import pays_more
from veilgrid.report.time_format import clock

SCHEMES = {name: scheme.description for name, scheme in schemes.SCHEMES.items()}
SEEN_BY = {name: scheme.seen_by for name, scheme in schemes.SCHEMES.items()}
USUAL_SCHEMES = schemes.RECOMMENDED_SCHEMES

STATUSES = {
    "converged": "converged",
    "iteration_limit": "stopped at the iteration limit",
    "infeasible": "found none that keeps all limits of the network",
    "aborted": "was aborted",
}


SETTLEMENT_LINES = {
    "substation": "Exchange with the grid above",
    "rent": "Congestion rent: what binding limits collect",
    "congestion_rent": "Congestion rent: what binding limits collect",
    "rent_expected": "Congestion rent, recomputed from the binding limits",
    "rounding": "Left over by rounding",
}
"""Lines of a settlement besides the sites."""


HELP = {
    "voltage_min": "move load to other hours, feed in nearby, or relax voltage_min_pu",
    "voltage_max": "move load or charging to these hours, or relax voltage_max_pu",
    "rating": "move load or feed-in to other hours, or relax the rating in branches.csv",
}
"""Advice for each kind of limit that cannot be met."""

BEST_EFFORT = "veilgrid run --best-effort plans as much as is possible and says what is missing"

EXACT_FORECASTS = "the saving assumes exact forecasts"

PLACES_MAX = 6
"""The maximum number of buses and branches that are named; the rest are only counted."""

HALF_A_CENT = 0.005
LOST_MIN_MWH = 5e-5
"""Losses below this are reported as zero."""
NETTED_SHARE_MIN = 0.05
"""No percentage is given if the net cost is below this fraction of the sites' gross amounts."""

CHOICE_GAP_MIN = 1e-6
GAP_NOISE = 1e-5
"""A cost below the bound by less than this share is rounding."""


@dataclass(frozen=True)
class Fact:
    """A key result in the report's header. ``verdict`` is ``good``, ``bad`` or empty."""

    label: str
    value: str
    detail: str = ""
    verdict: str = ""


def number(value: object) -> float | None:
    """Read a number of a summary; ``None`` if it is absent or not finite."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return float(value) if math.isfinite(value) else None


def money(value: float | None, currency: str) -> str:
    """Write an amount with two decimals."""
    return "unknown" if value is None else f"{value + 0.0:,.2f} {currency}"


def part(summary: Mapping[str, Any], key: str) -> Mapping[str, Any]:
    """Return an object inside a summary; empty if it is absent or null."""
    value = summary.get(key)
    return value if isinstance(value, Mapping) else {}


def saving_percent(cost: float | None, costs_alone: Sequence[float]) -> float | None:
    """Return the saving in per cent of the stand-alone cost; ``None`` if that is meaningless.

    It is meaningless if the total is a net income, or if the sites' stand-alone costs and incomes
    nearly cancel, so that a few cents would be hundreds of per cent.
    """
    alone = math.fsum(costs_alone)
    least = max(0.01, NETTED_SHARE_MIN * math.fsum(abs(amount) for amount in costs_alone))
    if cost is None or cost < 0.0 or alone < least:
        return None
    return 100.0 * (alone - cost) / alone


def _costs_alone(summary: Mapping[str, Any]) -> list[float]:
    return [float(site["cost_alone"]) for site in part(summary, "settlement").get("sites") or []]


def against_alone(summary: Mapping[str, Any], currency: str) -> str:
    """Say how the cost compares with everybody planning alone; empty if it is not compared."""
    cost, costs_alone = number(summary.get("cost")), _costs_alone(summary)
    if cost is None or not costs_alone or not is_joint(summary.get("scheme")):
        return ""
    saved = math.fsum(costs_alone) - cost
    if abs(saved) < HALF_A_CENT:
        return "as much as if everybody plans alone"
    percent = saving_percent(cost, costs_alone)
    share = "" if percent is None else f" ({abs(percent):,.2f}\u00a0%)"
    word = "better" if cost < 0.0 else "less"
    if saved < 0.0:
        word = "worse" if cost < 0.0 else "more"
    return f"{money(abs(saved), currency)}{share} {word} than if everybody plans alone"


def period(horizon: Horizon) -> str:
    """Describe the planned period."""
    is_day = horizon.hours * horizon.interval_count in (23.0, 24.0, 25.0)
    return "day" if is_day else "horizon"


def headline(summary: Mapping[str, Any], currency: str, period: str = "day") -> str:
    """Summarise the outcome in one sentence; ``period`` describes the planned period."""
    status, cost = str(summary.get("status")), number(summary.get("cost"))
    if status in ("infeasible", "aborted") or cost is None:
        return f"There is no plan: the run {STATUSES.get(status, status)}."
    text = f"The {period} {'costs' if cost >= 0.0 else 'earns'} {money(abs(cost), currency)}"
    if part(summary, "opened").get("fallback"):
        return f"No common plan was found, so every site takes its fallback schedule. {text}."
    compared = against_alone(summary, currency)
    return f"{text}, {compared}." if compared else f"{text}."


def facts(summary: Mapping[str, Any], currency: str, period: str = "day") -> list[Fact]:
    """List the key results for the report's header."""
    cost = number(summary.get("cost"))
    header = [
        Fact(
            label=f"{'Cost' if cost is None or cost >= 0.0 else 'Income'} of the {period}",
            value=money(abs(cost), currency) if cost is not None else "no plan",
            detail="devices and exchange with the grid above" if cost is not None else "",
            verdict="" if cost is not None else "bad",
        )
    ]
    if part(summary, "opened").get("fallback"):
        detail = "no common plan was found within the iteration limit"
        header.append(Fact(label="Schedules", value="fallback", detail=detail, verdict="bad"))
    compared = (_saved(summary, currency), _gains(summary, currency), _losses(summary, currency))
    header += [fact for fact in compared if fact is not None]
    seconds = number(summary.get("seconds"))
    if seconds is not None:
        header.append(
            Fact(
                label="Time to plan",
                value=_seconds(seconds),
                detail=", ".join(
                    part for part in (_iterations(summary), _traffic(summary)) if part
                ),
                verdict="" if summary.get("status") == "converged" else "bad",
            )
        )
    return header


def _saved(summary: Mapping[str, Any], currency: str) -> Fact | None:
    """Describe the community's saving from coordination."""
    cost, costs_alone = number(summary.get("cost")), _costs_alone(summary)
    if cost is None or not costs_alone or not is_joint(summary.get("scheme")):
        return None
    alone = math.fsum(costs_alone)
    percent = saving_percent(cost, costs_alone)
    share = "" if percent is None else f" ({percent:,.2f}\u00a0%)"
    word = "costs" if alone >= 0.0 else "earns"
    return Fact(
        label="Saved by planning together",
        value=money(alone - cost, currency) + share
        if abs(alone - cost) >= HALF_A_CENT
        else "nothing",
        detail=f"if everybody plans alone, {_alone(summary)}, it {word} "
        f"{money(abs(alone), currency)}; {EXACT_FORECASTS}",
        verdict="good" if alone - cost > -HALF_A_CENT else "bad",
    )


def _alone(summary: Mapping[str, Any]) -> str:
    """Describe the stand-alone baseline."""
    if part(summary, "settlement").get("alone") == "network":
        return "within the limits of the network"
    return "at the tariff and whatever the network carries"


def _gains(summary: Mapping[str, Any], currency: str) -> Fact | None:
    """Describe which sites gain most from coordination, and which lose."""
    settlement = part(summary, "settlement")
    gains = {
        str(site["site"]): float(site["cost_alone"]) - float(site["cost"])
        for site in settlement.get("sites") or []
        if site["site"] != settlement.get("substation")
        and (abs(site["cost"]) > HALF_A_CENT or abs(site["cost_alone"]) > HALF_A_CENT)
    }
    if not gains or not is_joint(summary.get("scheme")):
        return None
    most = max(gains, key=lambda site: gains[site])
    least = min(gains, key=lambda site: gains[site])
    if gains[most] < HALF_A_CENT and gains[least] > -HALF_A_CENT:
        return None
    gaining = sum(gain >= HALF_A_CENT for gain in gains.values())
    is_fair = settlement.get("individually_rational") is not False
    text = f"most at {most}: {money(gains[most], currency)}; "
    text += (
        "nobody is worse off than alone"
        if is_fair
        else f"{least} is worse off by {money(-gains[least], currency)}"
    )
    value = f"{gaining} of {len(gains)} sites"
    return Fact(label="Who gains", value=value, detail=text, verdict="good" if is_fair else "bad")


def site_facts(summary: Mapping[str, Any], site: str, currency: str) -> list[Fact]:
    """Say what the plan costs one site and what it gains by it."""
    accounts = part(summary, "settlement").get("sites") or []
    account = next((entry for entry in accounts if str(entry["site"]) == site), None)
    if account is None:
        return []
    saved = float(account["cost_alone"]) - float(account["cost"])
    payment = float(account["payment"])
    facts = [
        Fact(
            label="Pays to the others" if payment >= 0.0 else "Gets from the others",
            value=money(abs(payment), currency),
            detail=f"bears {money(float(account['cost']), currency)} in all, its devices included",
        )
    ]
    if is_joint(summary.get("scheme")):
        alone = money(float(account["cost_alone"]), currency)
        verdict = "good" if saved > -HALF_A_CENT else "bad"
        detail = f"alone it would bear {alone}"
        facts.append(Fact("Saves", money(saved, currency), detail, verdict))
    return facts


def _losses(summary: Mapping[str, Any], currency: str) -> Fact | None:
    """Describe the losses in lines and transformers."""
    entry = part(summary, "losses")
    lost, cost = number(entry.get("mwh")), number(entry.get("cost"))
    if lost is None or cost is None or lost < LOST_MIN_MWH:
        return None
    return Fact(
        label="Lost in lines and transformers",
        value=f"{1000.0 * lost:,.2f} kWh" if lost < 1.0 else f"{lost:,.2f} MWh",
        detail=f"{money(cost, currency)}, not in the cost: who has the contract at the substation "
        "pays it",
    )


def _iterations(summary: Mapping[str, Any]) -> str:
    count, status = number(summary.get("iterations")), str(summary.get("status"))
    if count is None:
        return ""
    plural = "" if count == 1 else "s"
    return f"{STATUSES.get(status, status)} after {count:,.0f} iteration{plural}"


def _seconds(seconds: float) -> str:
    return f"{seconds:.2f} s" if seconds < 100.0 else f"{seconds / 60.0:.1f} min"


def _traffic(summary: Mapping[str, Any]) -> str:
    messages, sent = number(summary.get("messages")), number(summary.get("bytes"))
    if messages is None or sent is None:
        return ""
    if messages == 0.0:
        return "no messages"
    return f"{messages:,.0f} messages, {size(sent)}"


def size(amount: float) -> str:
    """Write a number of bytes."""
    for unit in ("bytes", "kB", "MB"):
        if amount < 1000.0:
            return f"{amount:,.0f} {unit}" if unit == "bytes" else f"{amount:,.1f} {unit}"
        amount /= 1000.0
    return f"{amount:,.1f} GB"


def certificate(summary: Mapping[str, Any]) -> Fact | None:
    """Say what the certificate proves."""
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
    """Say what is paid beyond marginal prices, and what a false bid is worth under this rule."""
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


def remarks(summary: Mapping[str, Any]) -> list[str]:
    """List the warnings about the input; runs of earlier versions have none."""
    return [str(remark) for remark in summary.get("remarks") or []]


def obstacles(summary: Mapping[str, Any], horizon: Horizon) -> list[str]:
    """Say why there is no plan and what to do about it, or what the plan lacks or exceeds."""
    lines = [str(lack["text"]) for lack in summary.get("lacking") or []]
    lines += [str(finding) for finding in part(summary, "ac_check").get("findings") or []]
    return [*why_infeasible(summary.get("infeasible") or [], horizon), *lines]


def why_infeasible(entries: Sequence[Mapping[str, Any]], horizon: Horizon) -> list[str]:
    """Explain limits that no plan can keep together, each place once, then what to do.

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
    lines += [f"What helps: {HELP[kind]}" for kind in kinds if kind in HELP]
    return [*lines, BEST_EFFORT] if lines else []
