"""Make the integer decisions of devices between convex coordination runs.

Every scheme coordinates the convex part of a day. Where its plan breaks a device's choice, the
sites concerned choose one after another: each by a mixed-integer program of its own against what
the substation really pays and what the network still carries, given what the others do. If the plan
that results is not near the bound that the first prices prove, the day is coordinated again within
these choices, from where it stopped.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from enum import StrEnum
from typing import Final, NamedTuple

import numpy as np

from veilgrid.coordination.baselines import (
    Central,
    central,
    stack,
    unstack,
    with_own_choices,
)
from veilgrid.coordination.integer_choices import bounded_day, chooses, is_broken, tidied
from veilgrid.coordination.optimality_gap import NEGLIGIBLE, PRIMAL_MAX, SMALL, certify, turnover
from veilgrid.coordination.outcome import Coordination, RunStatus
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site

EARLIER: Final = 5e-7
"""Part of the highest price by which an interval later counts as dearer: ties go to the earlier."""

DEFERRABLE: Final = ("ev_charger", "flexible_load")
"""Kinds of devices that choose when to take their energy; on small days batteries do as well."""

SWEEP_COUNT_MAX: Final = 4
"""How often each site chooses, given what the others chose."""

RUN_COUNT_MAX: Final = 3
"""How often a day is coordinated because of choices."""

GAIN_MIN: Final = 1e-5
"""Part of the turnover that another sweep or run has to save."""

Run = Callable[[Day, object], Coordination]
"""Coordinates a day from a start."""


class _Plan(NamedTuple):
    setpoints: list[Floats]
    cost: float
    is_exceeding: bool
    """Whether a limit of the network is exceeded."""

    @classmethod
    def of(cls, day: Day, limits: Limits, setpoints: list[Floats]) -> "_Plan":
        """Measure a plan."""
        excess = 0.0 if limits.are_absent else float(limits.excess(day.flows(setpoints)).max())
        return cls(setpoints, day.cost(setpoints), excess > PRIMAL_MAX)

    @property
    def rank(self) -> tuple[bool, float]:
        """Less is better: limits come before costs."""
        return self.is_exceeding, self.cost


class Choosing(StrEnum):
    """When sites choose, and knowing what."""

    AFTERWARDS = "afterwards"
    """After a run, one by one, given what the others do together."""
    TOGETHER = "together"
    """The same, by an operator who sees all sites: few sites choose at once."""
    BEFORE = "before"
    """As together, before the run: its plan is final, because others verify it."""
    BIDDING = "bidding"
    """Each site by itself, before it bids: nobody else sees what its devices are."""
    ALONE = "alone"
    """Each site by itself, as nobody plans together."""


def coordinated(
    run: Run,
    day: Day,
    limits: Limits,
    start: object,
    choosing: Choosing,
    alone: Sequence[Floats],
) -> Coordination:
    """Coordinate a day so that its devices can carry out the plan.

    Parameters
    ----------
    run
        Coordinates the convex part.
    day, limits
        What to plan and within which limits.
    start
        Of the first run.
    choosing
        How the scheme lets sites choose.
    alone
        Set-points of all sites if nobody coordinates: kept where they cost less all the same.
    """
    if choosing is Choosing.ALONE:
        outcome = run(day, start)
    elif choosing is Choosing.BIDDING:
        outcome = run(as_bid(day), start)
    elif choosing is Choosing.BEFORE:
        outcome = run(_decided(day, limits, alone), start)
    else:
        is_open = choosing is Choosing.TOGETHER
        found = _chosen_runs(run, day, limits, start, is_open=is_open)
        outcome = _no_dearer(day, limits, found, alone)
    pairs = zip(day.sites, outcome.setpoints, strict=False)
    return replace(outcome, setpoints=[tidied(site, x) for site, x in pairs])


def as_bid(day: Day) -> Day:
    """Return the day after each site has made its choices by itself."""
    return replace(day, sites=tuple(with_own_choices(day, site) for site in day.sites))


def _decided(day: Day, limits: Limits, alone: Sequence[Floats]) -> Day:
    """Make bounds of what the sites choose in a plan of one operator."""
    if not any(chooses(site) for site in day.sites):
        return day
    found = _chosen_runs(lambda own, _: central(own, limits), day, limits, None, is_open=True)
    found = _no_dearer(day, limits, found, alone)
    return bounded_day(day, found.setpoints, found.price_p) if found.setpoints else day


def _no_dearer(
    day: Day, limits: Limits, outcome: Coordination, alone: Sequence[Floats]
) -> Coordination:
    """Keep what sites would do alone where that costs less together and exceeds no limit."""
    if not _is_usable(outcome):
        return outcome
    before, other = (_Plan.of(day, limits, list(x)) for x in (outcome.setpoints, alone))
    least = before.cost - NEGLIGIBLE * turnover(day, before.cost)
    is_better = other.rank < (before.is_exceeding, least)
    return replace(outcome, setpoints=other.setpoints) if is_better else outcome


def _chosen_runs(
    run: Run, day: Day, limits: Limits, start: object, *, is_open: bool
) -> Coordination:
    """Run, let sites choose, and run again within their choices as long as that saves something."""
    outcome = run(day, start)
    if not _is_usable(outcome):
        return outcome
    best = _chosen(day, limits, outcome.setpoints, is_open=is_open)
    if best is None:
        return outcome
    kept = replace(outcome, setpoints=best.setpoints)
    for _ in range(RUN_COUNT_MAX - 1):
        found = certify(day, limits, kept.setpoints, kept.price_p, kept.price_q).certificate
        if found.is_accepted:
            kept = replace(kept, status=RunStatus.CONVERGED)
        if found.is_accepted and found.gap <= GAIN_MIN:
            break
        outcome = run(bounded_day(day, kept.setpoints, kept.price_p), outcome.warm)
        if not _is_usable(outcome):
            break
        other = _chosen(day, limits, outcome.setpoints, is_open=is_open)
        other = other or _Plan.of(day, limits, outcome.setpoints)
        if other.rank >= best.rank:
            break
        gain, history = best.cost - other.cost, kept.history + outcome.history
        kept = replace(
            outcome,
            setpoints=other.setpoints,
            history=history,
            message_count=kept.message_count + outcome.message_count,
            byte_count=kept.byte_count + outcome.byte_count,
        )
        is_enough = not best.is_exceeding and gain <= GAIN_MIN * turnover(day, best.cost)
        best = other
        if is_enough:
            break
    return kept


def _is_usable(outcome: Coordination) -> bool:
    """Whether there is a plan; one at the iteration limit may still prove good."""
    is_ended = outcome.status in (RunStatus.CONVERGED, RunStatus.ITERATION_LIMIT)
    return is_ended and bool(outcome.setpoints)


def _chosen(day: Day, limits: Limits, setpoints: list[Floats], *, is_open: bool) -> _Plan | None:
    """Let the sites that have to choose do so; ``None`` if there is none."""
    is_small = sum(len(day.sites[i].linear) for i in day.flexible) <= SMALL
    kinds = (*DEFERRABLE, "battery") if is_small else DEFERRABLE
    members = [i for i, x in enumerate(setpoints) if _has_to_choose(day.sites[i], x, kinds)]
    if not members:
        return None
    groups = [list(day.flexible)] if is_open and is_small else [[i] for i in members]
    plan = _Plan(list(setpoints), np.inf, is_exceeding=True)
    for _ in range(SWEEP_COUNT_MAX):
        before, moved = plan, list(plan.setpoints)
        demands = np.array(day.demands(moved))
        for group in groups:
            _choose(day, limits, moved, demands, group)
        plan = _Plan.of(day, limits, moved)
        is_enough = before.cost - plan.cost <= GAIN_MIN * turnover(day, plan.cost)
        if len(groups) == 1 or (is_enough and not plan.is_exceeding):
            break
    return plan


def _has_to_choose(site: Site, x: Floats, kinds: Sequence[str]) -> bool:
    is_deferrable = any(span.kind in kinds for span in site.spans)
    return is_deferrable or bool(site.least.any()) or is_broken(site, x)


def _choose(
    day: Day, limits: Limits, plan: list[Floats], demands: Floats, group: list[int]
) -> None:
    """Replace what some sites do by what costs least, given what the others do.

    ``demands`` are those of the plan, (active or reactive, bus, interval), and follow it.
    """
    highest = float(np.max(np.maximum(np.abs(day.buy), np.abs(day.sell))))
    sites = [_early(day.sites[i], highest) for i in group]
    program = Central(replace(day, sites=tuple(sites)), limits, stack(sites), [], (group, demands))
    found = program.mixed()
    if not len(found.x):
        # The others leave no room for any choice: they make it when the day is coordinated again.
        found = replace(program, rows=[]).mixed(is_limited=False)
    if not len(found.x):
        return
    for i, site, x in zip(group, sites, unstack(sites, found.x), strict=True):
        plan[i] = np.clip(x, site.lower, site.upper)
        demands[:, i] = site.demand_p(plan[i]), site.demand_q(plan[i])


def _early(site: Site, highest: float) -> Site:
    """Make consumption a trifle dearer from interval to interval."""
    rising = EARLIER * highest * np.arange(site.interval_count)
    return replace(site, linear=site.linear - site.inject_p.minimum(0.0).T @ rising)
