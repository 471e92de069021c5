"""One figure of many sources by a committee, with what it remembers of them [figures 3]."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import numpy as np

from veilgrid.analytics.aggregate.program import AggregateRound, mailbox_of, program_of
from veilgrid.analytics.aggregate.query import AggregateAnswer, Question, RoundPlan, answer_of
from veilgrid.analytics.aggregate.rating_check import electrical_faults
from veilgrid.analytics.aggregate.readings import Readings
from veilgrid.analytics.aggregate.run_hierarchy import Machines, Regional, Way, by_region
from veilgrid.analytics.reputation.store import RoundHistory
from veilgrid.analytics.reputation.update import conduct_of, reliabilities_of, standings_after
from veilgrid.analytics.reputation.weights import Conduct, Standing, TrustSettings
from veilgrid.errors import VeilgridError
from veilgrid.grid.network import Floats
from veilgrid.mpc.inputs.batch import Told, untold
from veilgrid.mpc.inputs.gateways import gateways_of
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.session.run_local import Committee, NamedProgram, SecureResult, secure_round

REASONS: Final = {
    "invalid": "the value is not within its bounds (found by the check on shares)",
    "outside": "the value is not within its bounds (found by its gateway)",
    "region": "its region's sums are missing or not possible, and are left out",
    "missing": "no reading",
    "unreadable": "no party could read its share",
    "contradictory": "sent different messages to different parties",
}
"""Why a source does not count, by what the parties found."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RoundSetting:
    """How a round runs and what is done with its figure."""

    parties: int = 3
    degree: int = 1
    seed: int | None = None
    processes: bool = False
    rating: float | None = None
    measured: float | None = None
    meter_tolerance: float = 0.1
    trust: TrustSettings = field(default_factory=TrustSettings)


@dataclass(frozen=True, slots=True)
class ComputedFigure:
    """A round with all that its report shows."""

    report: dict[str, Any]
    plan: RoundPlan
    readings: Readings
    standings: Mapping[str, Standing]


def aggregate_readings(
    readings: Readings,
    question: Question,
    setting: RoundSetting,
    history: RoundHistory | None = None,
    told: Told = untold,
) -> ComputedFigure:
    """Run one round and return the JSON object of ``veilgrid aggregate``.

    Raises
    ------
    RunAborted
        The parties ended without a result.
    """
    names = [one.name for one in readings.sources]
    standings = history.standings() if history else {}
    known: tuple[float, ...] = ()
    if history:
        given = [one.reliability for one in readings.sources]
        known = tuple(reliabilities_of(names, standings, setting.trust, given))
    watched = replace(question, is_watched=history is not None)
    round_ = AggregateRound(
        question=watched,
        sources=readings.sources,
        settings=setting.trust,
        reliabilities=known,
        silent=tuple(place for place, value in enumerate(readings.values) if value is None),
    )
    plan = round_.plan()
    number = history.reserve(question.function) if history else None
    try:
        report, result = _secure(round_, plan, readings, setting, told)
    except VeilgridError:
        if history and number:
            history.fail(number)
        raise
    if history and number:
        conducts = conduct_of(names, result)
        standings = standings_after(standings, conducts, setting.trust)
        mass = float(plan.weights.sum())
        shares = {name: float(at) / mass for name, at in zip(names, plan.weights, strict=True)}
        report["round"] = number
        report["conduct"] = _conduct_words(conducts, standings)
        history.complete(number, report, conducts, shares, standings)
    return ComputedFigure(report, plan, readings, standings)


def _secure(
    round_: AggregateRound, plan: RoundPlan, readings: Readings, setting: RoundSetting, told: Told
) -> tuple[dict[str, Any], dict[str, Any]]:
    committee = Committee.fresh(setting.parties, setting.degree, b"aggregate", setting.seed)
    values = np.array([0.0 if value is None else value for value in readings.values], np.float64)
    gateways = gateways_of(len(plan.names), plan.layout.size, round_.silent)
    inputs = {name: partial(_encoded, plan, values, rows) for name, rows in gateways.items()}
    done = secure_round(
        committee,
        list(gateways),
        inputs,
        NamedProgram(program_of, round_, mailbox_of),
        processes=setting.processes,
        told=told,
    )
    return _report(plan, readings, setting, done.result, done), done.result


def _encoded(plan: RoundPlan, values: Floats, rows: Integers) -> Integers:
    """Return what a gateway sends for some sources, one after the other."""
    return plan.encode(values[rows], rows).reshape(-1)


def aggregate_by_region(
    readings: Readings, question: Question, setting: RoundSetting, way: Way
) -> tuple[ComputedFigure, Regional]:
    """Run a round region by region, and return the JSON object and what each round cost.

    Raises
    ------
    InputError
        No regions, or a function for which this way shows too much.
    RunAborted
        A committee ended without a result.
    """
    machines = Machines(
        parties=setting.parties,
        degree=setting.degree,
        seed=setting.seed,
        processes=setting.processes,
    )
    found = by_region(readings, question, way, machines, setting.trust)
    report = _report(found.plan, readings, setting, found.result, found.top)
    told = {"regions": found.told(), "seconds": found.seconds, "bytes": found.octets}
    return ComputedFigure(report | told, found.plan, readings, {}), found


def _report(
    plan: RoundPlan,
    readings: Readings,
    setting: RoundSetting,
    result: Mapping[str, Any],
    done: SecureResult,
) -> dict[str, Any]:
    """Return the JSON object of a round."""
    answer, flags = answer_of(plan, result), result["flags"]
    rejected = [{"source": name, "reason": reason} for name, reason in readings.skipped]
    rejected += [
        {"source": name, "reason": REASONS[flags[name]]} for name in plan.names if name in flags
    ]
    report = {
        "function": plan.question.function,
        "value": answer.value,
        "risk_adjusted": answer.risk_adjusted,
        "confidence": plan.question.confidence,
        "side": plan.question.side,
        "confidence_interval": list(answer.interval) if answer.interval else None,
        "accepted": len(result["counted"]),
        "rejected": rejected,
        "method": _method_words(plan),
        "influence": answer.influence,
        "privacy": None,
        "parties": setting.parties,
        "degree": setting.degree,
        "seconds": done.seconds,
        "bytes": done.octets,
        "mode": done.mode,
        "excluded": done.excluded,
    }
    if setting.rating is not None:
        report |= against_rating(answer, setting)
    return report


def _method_words(plan: RoundPlan) -> str:
    if plan.method == "linear":
        return "linear"
    words = f"{plan.method}, ratios to baselines" if plan.sizes is not None else plan.method
    is_trimmed = plan.sizes is not None or plan.question.function == "trimmed-mean"
    return f"{words}, {plan.trim:.0%} trimmed at each end" if is_trimmed else words


def against_rating(answer: AggregateAnswer, setting: RoundSetting) -> dict[str, Any]:
    """Compare the figure to act on with a rating, if it can be true at all."""
    rating = setting.rating or 0.0
    faults = electrical_faults(answer, rating, setting.measured, setting.meter_tolerance)
    checked = {"rating": rating, "electrical_check": {"passed": not faults, "faults": faults}}
    if faults:
        withheld = ("value", "risk_adjusted", "confidence_interval", "overloaded", "loading")
        return checked | dict.fromkeys(withheld)
    return checked | {
        "overloaded": answer.risk_adjusted > rating,
        "loading": answer.risk_adjusted / rating,
    }


def _conduct_words(
    conducts: Mapping[str, Conduct], standings: Mapping[str, Standing]
) -> list[dict[str, Any]]:
    """Return the sources that did anything but well, with what is remembered of them."""
    return [
        {
            "source": name,
            "conduct": conduct.name.lower(),
            "reliability": standings[name].reliability(0.0),
            "brier": standings[name].brier,
            "crps": standings[name].crps,
        }
        for name, conduct in conducts.items()
        if conduct != Conduct.NEAR
    ]
