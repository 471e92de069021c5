"""Attacks on `sealed`, carried out by running its parties and sites [sealed 8.1]."""

from typing import Any, Final

from veilgrid.coordination.outcome import Coordination, RunStatus
from veilgrid.grid.lindistflow import Limits
from veilgrid.machine import NodeId
from veilgrid.study.attacks.sealed_adversaries import (
    LIES,
    Attacked,
    default_bus,
    play,
    play_lie,
    silent_from,
)
from veilgrid.study.attacks.setting import AttackOutcome, AttackResult, AttackSetting, without
from veilgrid.study.attacks.stalling import STRATEGIES, stalling

STALLING: Final = "stalling-site"

CORRUPT_PARTY: Final = "corrupt-party"

DISHONEST: Final = "dishonest-site"

LIAR: Final = NodeId("party-2")

NETWORK_STEP: Final = 1
"""The task that a corrupt party attacks: the first network step."""

LYING_ROUND: Final = 2
"""The round of that task in which it sends the wrong share."""

REFUSES_AT: Final = 3
"""Iteration from which a refusing site stays silent."""


def dishonest_site(setting: AttackSetting, lies: tuple[str, ...] = ("load",)) -> AttackResult:
    """Let a site try each of the given lies, and report the most profitable one."""
    case, index = DISHONEST, setting.site
    if index not in setting.day.flexible:
        why = "a site without flexible devices sends nothing after its bid, so it cannot lie"
        return setting.result(case, AttackOutcome.PREVENTED, why, cost=setting.honest_cost)
    results = [_lied(setting, lie) for lie in lies]
    return max(
        results,
        key=lambda result: (result.outcome is AttackOutcome.SUCCEEDED, result.attacker_gain),
    )


def _lied(setting: AttackSetting, lie: str) -> AttackResult:
    case = DISHONEST
    limits = Limits.of(setting.day.network)
    ended = play_lie(
        setting.day, limits, setting.randomness, setting.site, lie, setting.party_count
    )
    what = f"it {LIES[lie]}"
    plan = ended.coordination
    if plan is None or plan.status is not RunStatus.CONVERGED:
        return _stopped(setting, case, ended, what)
    gain, cost = _gain(setting, ended, plan), setting.day.cost(plan.setpoints)
    is_named = setting.site in ended.excluded
    if setting.is_gain(gain) and not is_named:
        return setting.result(case, AttackOutcome.SUCCEEDED, what, gain=gain, cost=cost)
    if is_named:
        why = f"{what}: {ended.excluded[setting.site]}; planned again with its committed fallback"
        return setting.result(
            case, AttackOutcome.CONTAINED, why, gain=gain, cost=cost, culprit=setting.name
        )
    why = f"{what}: no effect on prices that the certificate accepts"
    return setting.result(case, AttackOutcome.PREVENTED, why, gain=gain, cost=cost)


def _played(setting: AttackSetting, **deviation: Any) -> Attacked:
    """Run the day under its initial limits, not the tightened ones of the honest plan."""
    day, count = setting.day, setting.party_count
    return play(day, Limits.of(day.network), setting.randomness, party_count=count, **deviation)


def _gain(setting: AttackSetting, ended: Attacked, plan: Coordination) -> float:
    """Return the attacker's saving; an excluded attacker is evaluated at its fallback."""
    return setting.gain(plan, without(setting.day, ended.excluded))


def _stopped(setting: AttackSetting, case: str, ended: Attacked, what: str) -> AttackResult:
    """Report that the day ended without a plan.

    A dishonest site aims at a gain. If it is excluded and the day is infeasible without its
    flexibility, it has failed. A refusing site aims to prevent a plan, so it has succeeded.
    """
    plan = ended.coordination
    names = [str(setting.day.sites[bus].name) for bus in ended.excluded]
    culprit = ", ".join(ended.culprits or names) or None
    outcome, why = AttackOutcome.STALLED, ended.reason
    if plan is not None:
        why = f"the day ended as {plan.status}"
        if plan.status is RunStatus.INFEASIBLE and setting.site in ended.excluded:
            reason = ended.excluded[setting.site]
            why = f"{reason}; with its committed fallback no plan keeps all limits"
            if case == DISHONEST:
                outcome = AttackOutcome.CONTAINED
    return setting.left_alone(case, outcome, f"{what}: {why}", plan, culprit)


def corrupt_party(setting: AttackSetting, case: str = CORRUPT_PARTY) -> AttackResult:
    """Let a computing party send a wrong share in the first network step of every attempt."""
    ended = _played(setting, deviant=(LIAR, NETWORK_STEP, LYING_ROUND))
    plan, what = ended.coordination, f"{LIAR} of {setting.party_count} parties sent a wrong share"
    if plan is None or plan.status is not RunStatus.CONVERGED:
        return _stopped(setting, case, ended, what)
    gain, cost = setting.gain(plan), setting.day.cost(plan.setpoints)
    if ended.attempt_count == 1:
        outcome = AttackOutcome.SUCCEEDED if setting.is_gain(gain) else AttackOutcome.PREVENTED
        return setting.result(
            case, outcome, f"{what}, and it was not noticed", gain=gain, cost=cost
        )
    why = (
        f"{what}; each attempt with it aborted without revealing anything, and attempt "
        f"{ended.attempt_count} finished on the other three"
    )
    return setting.result(case, AttackOutcome.CONTAINED, why, gain=gain, cost=cost)


def colluding_party(setting: AttackSetting) -> AttackResult:
    """Attack by a computing party, which is the nearest that `sealed` has to a dispatcher."""
    return corrupt_party(setting, "colluding-dispatcher")


def refusing_site(setting: AttackSetting) -> AttackResult:
    """Let a site fall silent."""
    case, index = "refusing-site", setting.site
    at = min(REFUSES_AT, max(1, setting.honest.outcome.iteration_count))
    lies = {index: silent_from(at)}
    ended = _played(setting, lies=lies)
    plan = ended.coordination
    if plan is None or plan.status is not RunStatus.CONVERGED:
        return _stopped(setting, case, ended, "it stopped responding")
    cost = setting.day.cost(plan.setpoints)
    if index not in ended.excluded:
        why = "a site without flexible devices sends nothing after its bid, so nobody waits for it"
        return setting.result(case, AttackOutcome.PREVENTED, why, cost=cost)
    why = f"{ended.excluded[index]} in iteration {at}; planned again with its committed fallback"
    gain = _gain(setting, ended, plan)
    return setting.result(
        case, AttackOutcome.CONTAINED, why, gain=gain, cost=cost, culprit=setting.name
    )


def stalling_site(setting: AttackSetting, strategy: str = "oscillation") -> AttackResult:
    """Let a site try to keep the day from converging, by one of :data:`STRATEGIES`."""
    index, what = setting.site, f"it {STRATEGIES[strategy]}"
    if index not in setting.day.flexible:
        why = "a site without flexible devices sends nothing after its bid, so it cannot stall"
        return setting.result(STALLING, AttackOutcome.PREVENTED, why, cost=setting.honest_cost)
    ended = _played(setting, lies={index: stalling(strategy, setting.day.interval_count)})
    plan = ended.coordination
    if plan is None or plan.status is not RunStatus.CONVERGED:
        return _stopped(setting, STALLING, ended, what)
    gain, cost = _gain(setting, ended, plan), setting.day.cost(plan.setpoints)
    honest = f"the honest day takes {setting.honest.outcome.iteration_count}"
    if index not in ended.excluded:
        why = f"{what}: the day still converged after {plan.iteration_count} iterations; {honest}"
        return setting.result(STALLING, AttackOutcome.PREVENTED, why, gain=gain, cost=cost)
    found_after = plan.iteration_count - plan.history[-1].iteration
    why = (
        f"{what}: {ended.excluded[index]}; it was excluded after {found_after} iterations "
        f"({honest}), and the day was planned again with its committed fallback"
    )
    return setting.result(
        STALLING, AttackOutcome.CONTAINED, why, gain=gain, cost=cost, culprit=setting.name
    )


__all__ = [
    "colluding_party",
    "corrupt_party",
    "default_bus",
    "dishonest_site",
    "refusing_site",
    "stalling_site",
]
