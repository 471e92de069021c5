"""Integer decisions of devices: charge or discharge, on or off, minimum runs and grid rules.

Coordination works on the convex part of each site (:class:`veilgrid.grid.site.Site`); this module
reads its integer decisions, says whether set-points keep them, and turns those of a plan into
bounds, so that the rest can be coordinated within them.
"""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from scipy import sparse

from veilgrid.grid.day import Day
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.qp.mixed_integer import NOTHING, Choices, Conditions, MinRun


def choices_of(sites: Sequence[Site], further: int = 0) -> Choices:
    """Return what stacked sites choose; ``further`` variables without choice come behind them."""
    either, start = [np.zeros((0, 2), dtype=np.int64)], 0
    min_runs: list[MinRun] = []
    for site in sites:
        count = site.interval_count
        min_runs += [MinRun(start + a, start + a + count, length) for a, length in site.min_runs]
        intervals = start + np.arange(site.interval_count)
        either += [np.column_stack([a + intervals, b + intervals]) for a, b in site.either]
        start += len(site.linear)
    blank = np.zeros(further)
    least = [site.least if len(site.least) else np.zeros(len(site.linear)) for site in sites]
    return Choices(
        np.concatenate(either),
        np.concatenate([*least, blank]),
        np.concatenate([*(site.upper for site in sites), blank + np.inf]),
        tuple(min_runs),
        _conditions_of(sites, further),
    )


def _conditions_of(sites: Sequence[Site], further: int) -> Conditions | None:
    """Return the conditions of stacked sites, one for each interval; ``None`` if there are none."""
    width = sum(len(site.linear) for site in sites) + further
    variables, matrices, tight, loose, start = [], [], [], [], 0
    for site in sites:
        count = site.interval_count
        for variable, row, bound in site.conditions:
            own = site.matrix[row : row + count].tocsr()
            parts = (own.data, own.indices + start, own.indptr)
            matrices.append(sparse.csr_matrix(parts, shape=(count, width)))
            variables.append(start + variable + np.arange(count))
            tight.append(bound)
            loose.append(site.row_upper[row : row + count])
        start += len(site.linear)
    if not variables:
        return None
    rows = sparse.vstack(matrices, format="csr")
    return Conditions(np.concatenate(variables), rows, np.concatenate(tight), np.concatenate(loose))


def is_broken(site: Site, x: Floats) -> bool:
    """Whether the site's devices cannot carry out set-points because of a choice."""
    own = choices_of([site])
    return bool(
        own.broken_pairs(x) or own.broken_steps(x) or own.broken_runs(x) or own.broken_conditions(x)
    )


def violation(site: Site, x: Floats) -> float:
    """Return by how much set-points break the site's choices, per-unit."""
    if not chooses(site):
        return 0.0
    own = choices_of([site])
    both = np.minimum(x[own.either[:, 0]], x[own.either[:, 1]])
    between = np.where(own.least > 0.0, np.minimum(x, own.least - x), 0.0)
    short = [own.least[run.start] for run in own.broken_runs(x)]
    return float(np.concatenate([both, between, short, own.condition_excess(x)]).max(initial=0.0))


def chooses(site: Site) -> bool:
    """Whether any of the site's devices has a choice."""
    return bool(site.either) or bool(site.least.any())


def must_choose_before_bidding(site: Site, sell: Floats) -> bool:
    """Whether a convex plan at prices down to ``sell`` may break one of the site's decisions."""
    return bool(site.least.any() or site.conditions or gains(site, worth_of(site, sell)).any())


def worth_of(site: Site, price: Floats) -> Floats:
    """Return the least worth of energy inside a site at a price at its bus, (interval,).

    Where an inverter, a fuse or an export limit clips generation, surplus energy is worthless, and
    a convex plan may waste it by charging and discharging at once.
    """
    count = site.interval_count

    def is_clipped(groups: tuple[str, ...]) -> "np.typing.NDArray[np.bool_]":
        x, first, clipped = site.lower.copy(), 0, np.zeros(count, dtype=bool)
        for span in (span for span in site.spans if span.group in groups):
            x[span.start : span.start + count] = site.upper[span.start : span.start + count]
        x = x * site.variables_of({span.device for span in site.spans if span.kind != "inverter"})
        activity = site.matrix @ x
        excess = np.maximum(activity - site.row_upper, site.row_lower - activity)
        for _, what, length in site.row_names:
            if what.startswith(("power of the inverter", "limit of phase")):
                clipped |= (excess[first : first + length].reshape(-1, count) > 1e-12).any(axis=0)
            elif what == "net demand":
                export_max = site.upper[(len(site.spans) + 1) * count :][:count]
                clipped |= -site.demand_p(x) > export_max + 1e-12
            first += length
        return clipped

    if not site.either or not is_clipped(("p",)).any():
        return price
    return np.where(is_clipped(("p", "discharge")), -np.inf, price)


def gains(site: Site, price: Floats) -> "np.typing.NDArray[np.bool_]":
    """Say where a site would save by letting both of a pair flow, (pair * interval,).

    That is where what is lost between them earns money, or where the two together do: a battery
    gains at prices below zero, a meter where selling is dearer than buying.

    Parameters
    ----------
    site
        Whose devices choose.
    price : (interval,), currency per per-unit and interval
        Of energy at its bus, before what its own contract adds.
    """
    own = np.asarray(price, dtype=np.float64)
    if any(names[:2] == ("contract", "net demand") for names in site.row_names):
        first, count = len(site.spans) * site.interval_count, site.interval_count
        taken, given = site.linear[first : first + count], site.linear[first + count :][:count]
        own = own + np.minimum(taken, -given)
    one, other = choices_of([site]).either.T
    together = site.linear[one] + site.linear[other]
    return np.asarray(np.tile(own <= 0.0, len(site.either)) | (together < 0.0))


def bounded_day(day: Day, setpoints: Sequence[Floats], price_p: Floats) -> Day:
    """Make what set-points choose bounds of all devices, at prices (bus, interval)."""
    parts = zip(day.sites, setpoints, price_p, strict=True)
    return replace(day, sites=tuple(bounded(site, x, price) for site, x, price in parts))


def bounded(site: Site, x: Floats, price: Floats) -> Site:
    """Make what set-points choose bounds of one site's devices.

    Directions are bound only where they are chosen: where ``x`` breaks them, or where something is
    gained at ``price`` (interval,) by both at once.
    """
    if not chooses(site):
        return site
    lower, upper, own = site.lower.copy(), site.upper.copy(), choices_of([site])
    one, other = own.either.T
    held = gains(site, price)
    held[own.broken_pairs(x)] = True
    one, other = one[held], other[held]
    upper[np.where(x[one] < x[other], one, other)] = 0.0
    runs = x > 0.5 * own.least
    upper[(own.least > 0.0) & ~runs] = 0.0
    lower = np.where((own.least > 0.0) & runs, np.maximum(lower, own.least), lower)
    row_upper, count = site.row_upper.copy(), site.interval_count
    for variable, row, bound in site.conditions:
        power, rows = slice(variable, variable + count), slice(row, row + count)
        # Where both would do, the device stays available and the row takes the tighter bound.
        excess = site.matrix[rows] @ x - bound
        is_allowed = (excess <= np.maximum(x[power], NOTHING * own.scale)) & (upper[power] > 0.0)
        upper[power] = np.where(is_allowed, upper[power], 0.0)
        row_upper[rows] = np.where(is_allowed, bound, row_upper[rows])
    return replace(site, lower=np.minimum(lower, upper), upper=upper, row_upper=row_upper)


def tidied(site: Site, x: Floats) -> Floats:
    """Take out of set-points what a solver's rounding lets flow both ways; net demand stays."""
    one, other = choices_of([site]).either.T
    both = np.minimum(x[one], x[other])
    if not both.any() or is_broken(site, x):
        return x
    x = x.copy()
    x[one] -= both
    x[other] -= both
    return x
