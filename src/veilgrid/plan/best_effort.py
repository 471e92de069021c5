"""Best-effort planning: minimise the shortfall when not every demand can be met.

First one central plan in which every wish may be missed at a price far above all others: the
energy of a car, of a flexible load, of a battery's end, the heat of a building and, dearer still,
load that the network cannot carry. What it misses is taken off the wishes; the rest is an ordinary
day.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Any, Final

import numpy as np
from scipy import sparse

from veilgrid.coordination.outcome import RunStatus
from veilgrid.grid.constraints import assembled
from veilgrid.grid.day import Day
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.plan.day_plan import DayPlan
from veilgrid.plan.pipeline import plan_day
from veilgrid.scenario.scenario import Scenario

WISH_PRICE: Final = 30.0
LOAD_PRICE: Final = 300.0
"""What a missed wish and load that is not served cost, in multiples of the day's highest price."""

NOTHING_MWH: Final = 1e-6
"""Less is not lacking: the solver's tolerance."""

SPARED: Final = (1e-4, 1e-3, 1e-2, 1e-1)
"""Shares of what is lacking that are spared beyond it, until the rest can be planned: losses differ
between the first plan and the last."""

_HELPS: Final = {
    "charged energy": 1.0,
    "energy in the window": 1.0,
    "stored energy": -1.0,
    "stored heat": -1.0,
}
"""Rows that hold a device's wish, and the sign with which missing energy enters them."""


@dataclass(frozen=True, kw_only=True)
class Shortfall:
    """What one device, or a site's load, lacks.

    Attributes
    ----------
    site
        Name of the bus.
    device
        Whose wish is missed; ``None`` = the load of the site.
    what
        ``energy``, ``final energy``, ``heat`` or ``load``.
    mwh : > 0
    first, last
        Intervals: those in which heat or load is missing, or those in which energy could be had.
    """

    site: str
    device: str | None
    what: str
    mwh: float
    first: int
    last: int
    horizon: Horizon = field(repr=False)

    def __str__(self) -> str:
        whose = f"device {self.device}" if self.device else "load"
        amount = f"{1000.0 * self.mwh:.4g} kWh" if self.mwh < 1.0 else f"{self.mwh:.4g} MWh"
        if self.what == "final energy":
            return f"bus {self.site}, {whose}: {amount} are missing at the end"
        begin, end = self.horizon.local_time(self.first), self.horizon.local_time(self.last + 1)
        which = f"intervals {self.first} to {self.last}"
        if self.first == self.last:
            which = f"interval {self.first}"
        return (
            f"bus {self.site}, {whose}: {amount}{' of heat' * (self.what == 'heat')} are missing "
            f"between {begin:%H:%M} and {end:%H:%M}, {which}"
        )


@dataclass(frozen=True, kw_only=True)
class BestEffort:
    """A plan and what it lacks of what was wanted, most first; nothing if everything can be had."""

    plan: DayPlan
    lacking: tuple[Shortfall, ...]


def plan_best_effort(day: Day | Scenario, scheme: str = "exchange", **options: Any) -> BestEffort:
    """Plan a day that cannot be had as it is wanted.

    Parameters
    ----------
    day, scheme, options
        As of :func:`veilgrid.plan.pipeline.plan_day`. What is lacking is found in the open, by one
        central plan; only the rest is planned under the scheme.
    """
    day = day.day() if isinstance(day, Scenario) else day
    soft = [_softened(day, site) for site in day.sites]
    first = plan_day(replace(day, sites=tuple(one.site for one in soft)), "central")
    if not first.outcome.setpoints:
        return BestEffort(plan=plan_day(day, scheme, **options), lacking=())
    missed = [one.missed(x) for one, x in zip(soft, first.outcome.setpoints, strict=True)]
    for share in SPARED:
        spared = [one.more(amounts, share) for one, amounts in zip(soft, missed, strict=True)]
        sites = tuple(one.without(amounts) for one, amounts in zip(soft, spared, strict=True))
        plan = plan_day(replace(day, sites=sites), scheme, **options)
        if plan.outcome.status is not RunStatus.INFEASIBLE:
            break
    found = [
        lack
        for one, amounts in zip(soft, spared, strict=True)
        for lack in one.shortfalls(amounts, day)
    ]
    return BestEffort(plan=plan, lacking=tuple(sorted(found, key=lambda lack: -lack.mwh)))


@dataclass(frozen=True)
class _Wish:
    """One row of a site that may be missed: whose, what, by how much, when it could be met."""

    device: str
    what: str
    row: int
    sign: float
    most: float
    first: int
    last: int


@dataclass(frozen=True)
class _Soft:
    """A site whose wishes may be missed, beside the site as it is wanted.

    The last variables of ``site`` are one for each of ``wishes``, energy, and one an interval for
    load that is not served.
    """

    wanted: Site
    site: Site
    wishes: tuple[_Wish, ...]

    def missed(self, x: Floats) -> Floats:
        """Return what set-points miss: an energy for each wish, then (interval,) powers."""
        return np.maximum(x[len(self.wanted.linear) :], 0.0)

    def more(self, missed: Floats, share: float) -> Floats:
        """Return what is missed if so much more is spared, never more than was wanted."""
        most = self.site.upper[len(self.wanted.linear) :]
        return np.asarray(np.minimum(missed * (1.0 + share), most))

    def without(self, missed: Floats) -> Site:
        """Return the site without what it cannot have."""
        site = self.wanted
        if not missed.any():
            return site
        lower = self.site.lower[: len(site.lower)].copy()
        row_lower, row_upper = site.row_lower.copy(), site.row_upper.copy()
        for wish, amount in zip(self.wishes, missed, strict=False):
            if wish.what == "final energy":
                lower[_first_energy(site, wish.device) + wish.last] -= amount
                continue
            row_lower[wish.row] -= wish.sign * amount
            if site.row_upper[wish.row] == site.row_lower[wish.row]:
                row_upper[wish.row] = row_lower[wish.row]
        unserved = missed[len(self.wishes) :]
        metered = _rows(site).get(("contract", "net demand"))
        if metered is not None:
            row_lower[metered] -= unserved
            row_upper[metered] -= unserved
        return replace(
            site,
            lower=lower,
            row_lower=row_lower,
            row_upper=row_upper,
            uncontrolled=np.clip(site.uncontrolled, lower, site.upper),
            load_p=site.load_p - unserved,
            load_q=site.load_q - unserved * _reactive_share(site),
        )

    def shortfalls(self, missed: Floats, day: Day) -> Iterator[Shortfall]:
        """Describe what is missed; intervals that follow each other are one shortfall."""
        base, hours, name = day.network.base_mva, day.horizon.hours, str(self.wanted.name)
        parts: list[tuple[str | None, str, float, int, int]] = []
        for wish, amount in zip(self.wishes, missed, strict=False):
            parts.append((wish.device, wish.what, amount * base, wish.first, wish.last))
        for interval, power in enumerate(missed[len(self.wishes) :]):
            parts.append((None, "load", power * base * hours, interval, interval))
        found: list[Shortfall] = []
        for device, what, mwh, first, last in parts:
            if mwh <= NOTHING_MWH:
                continue
            before = found[-1] if found else None
            if before and (before.device, before.what, before.last + 1) == (device, what, first):
                found[-1] = replace(before, mwh=before.mwh + mwh, last=last)
                continue
            found.append(
                Shortfall(
                    site=name,
                    device=device,
                    what=what,
                    mwh=mwh,
                    first=first,
                    last=last,
                    horizon=day.horizon,
                )
            )
        yield from found


def _softened(day: Day, site: Site) -> _Soft:
    """Let a site miss its wishes and leave load unserved, at prices above all others."""
    count, height, width = site.interval_count, site.matrix.shape[0], len(site.linear)
    wishes = tuple(_wishes(site))
    added = len(wishes) + count
    highest = max(
        *(float(np.abs(prices).max()) for prices in (day.buy, day.sell)),
        *(float(np.abs(one.linear).max(initial=0.0)) for one in day.sites),
    )
    parts = [(0, 0, site.matrix)]
    if wishes:
        entries = ([wish.sign for wish in wishes], ([w.row for w in wishes], range(len(wishes))))
        shape = (height, len(wishes))
        parts.append((0, width, sparse.coo_matrix(entries, shape=shape)))
    unserved = sparse.identity(count, format="csr")
    metered, lower = _rows(site).get(("contract", "net demand")), site.lower.copy()
    if metered is not None:
        parts.append((metered.start, width + len(wishes), unserved))
        # What a meter counts is fixed where only load is behind it; now that may be less.
        lower[len(site.spans) * count :] = 0.0
    nothing = sparse.csr_matrix((count, len(wishes)))
    reactive = sparse.diags(_reactive_share(site))
    soft = replace(
        site,
        quadratic=np.append(site.quadratic, np.zeros(added)),
        linear=np.concatenate(
            [
                site.linear,
                np.full(len(wishes), WISH_PRICE * highest / day.horizon.hours),
                np.full(count, LOAD_PRICE * highest),
            ]
        ),
        lower=np.append(lower, np.zeros(added)),
        upper=np.concatenate([site.upper, [wish.most for wish in wishes], site.load_p]),
        matrix=assembled(parts, (height, width + added)).tocsc(),
        inject_p=sparse.csr_matrix(sparse.hstack([site.inject_p, nothing, unserved])),
        inject_q=sparse.csr_matrix(sparse.hstack([site.inject_q, nothing, reactive])),
        uncontrolled=np.append(site.uncontrolled, np.zeros(added)),
        least=np.append(site.least, np.zeros(added)) if len(site.least) else site.least,
    )
    return _Soft(site, soft, wishes)


def _rows(site: Site) -> dict[tuple[str, str], slice]:
    """Return where each group of rows stands, by device and what it says."""
    found, start = {}, 0
    for device, what, length in site.row_names:
        found[device, what] = slice(start, start + length)
        start += length
    return found


def _reactive_share(site: Site) -> Floats:
    """Return the reactive load that goes with a unit of active load, (interval,)."""
    active = np.where(site.load_p > 0.0, site.load_p, 1.0)
    return np.where(site.load_p > 0.0, site.load_q / active, 0.0)


def _wishes(site: Site) -> Iterator[_Wish]:
    """Find the rows that hold wishes; of a battery's, only the last asks for something."""
    matrix, count = site.matrix.tocsr(), site.interval_count
    for (device, what), place in _rows(site).items():
        if what not in _HELPS:
            continue
        sign = _HELPS[what]
        if what == "stored heat":
            for interval in range(count):
                row = place.start + interval
                yield _Wish(device, "heat", row, sign, np.inf, interval, interval)
        elif what == "stored energy":
            energy = _first_energy(site, device)
            # The energy of a car does not depend on the interval before its arrival.
            arrivals = [t for t in range(1, count) if not matrix[place.start + t, energy + t - 1]]
            for first, end in pairwise([0, *arrivals, count]):
                wanted = np.flatnonzero(site.lower[energy + first : energy + end])
                last = first + int(wanted[-1]) if len(wanted) else end - 1
                most, row = float(site.lower[energy + last]), place.start + last
                yield _Wish(device, "final energy", row, sign, most, first, last)
        else:
            for row in range(place.start, place.stop):
                window = matrix.indices[matrix.indptr[row] : matrix.indptr[row + 1]] % count
                first, last = (window.min(), window.max()) if len(window) else (0, count - 1)
                most = float(site.row_lower[row])
                yield _Wish(device, "energy", row, sign, most, int(first), int(last))


def _first_energy(site: Site, device: str) -> int:
    """Return the variable that holds a device's energy after the first interval."""
    return next(s.start for s in site.spans if (s.device, s.group) == (device, "energy"))
