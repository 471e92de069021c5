"""The two baselines of every scheme: stand-alone operation and the central optimum."""

from dataclasses import dataclass, replace
from functools import cached_property
from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike
from scipy import sparse

from veilgrid.coordination.integer_choices import (
    bounded,
    choices_of,
    is_broken,
    must_choose_before_bidding,
    worth_of,
)
from veilgrid.coordination.outcome import Coordination, Progress, RunStatus
from veilgrid.errors import Finding, InputError
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Flows, Limits, flows
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.qp.infeasibility import elastic
from veilgrid.qp.mixed_integer import MixedSolution, solve_mixed
from veilgrid.qp.problem import QuadraticProgram, Solution, SolveStatus
from veilgrid.qp.solve import solve

LIMIT_TOLERANCE = 1e-7
"""A network row exceeded by less (per-unit) counts as kept while rows are generated."""

ROWS_PER_PASS = 6
"""So many of the worst exceeded rows of an interval join the central problem in one pass."""

SITES_AT_ONCE = 128
"""Sites that plan alone are solved so many at a time: 10,000 at once take 8 GB."""

SITES_PER_ROW = 20
"""More join in a large network, one for so many sites: else passes grow with its feeders."""


def stack(sites: list[Site]) -> QuadraticProgram:
    """Put sites side by side into one problem: own rows first, then one row per variable.

    Raises nothing; the sites stay uncoupled.
    """
    empty = np.zeros(0)

    def joined(attribute: str) -> Floats:
        return np.concatenate([getattr(site, attribute) for site in sites] or [empty])

    quadratic = joined("quadratic")
    blocks = sparse.block_diag([site.matrix for site in sites], format="csc") if sites else None
    width = len(quadratic)
    rows = blocks if blocks is not None else sparse.csc_matrix((0, 0))
    return QuadraticProgram(
        quadratic=sparse.diags(quadratic, format="csc"),
        linear=joined("linear"),
        matrix=sparse.csc_matrix(sparse.vstack([rows, sparse.identity(width)])),
        lower=np.concatenate([joined("row_lower"), joined("lower")]),
        upper=np.concatenate([joined("row_upper"), joined("upper")]),
    )


def unstack(sites: list[Site], x: Floats) -> list[Floats]:
    """Cut a stacked vector into one set-point vector a site."""
    ends = np.cumsum([len(site.linear) for site in sites])
    return np.split(x[: ends[-1]] if len(ends) else x[:0], ends[:-1])


def alone(day: Day) -> Coordination:
    """Let every site meet its own demand at the substation's tariff; no flow between sites.

    Network limits do not enter: nobody looks at the network. A site whose devices could not carry
    out its part chooses anew by itself.
    """
    starts = range(0, len(day.sites), SITES_AT_ONCE)
    parts = [_alone(day, list(day.sites[start : start + SITES_AT_ONCE])) for start in starts]
    solutions, plans, prices = zip(*parts, strict=True)
    failed = (one for one in solutions if one.status is not SolveStatus.OPTIMAL)
    setpoints = [x for plan in plans for x in plan]
    return _coordination(day, next(failed, solutions[0]), setpoints, np.concatenate(prices))


def _alone(day: Day, sites: list[Site]) -> tuple[Solution, list[Floats], Floats]:
    """Solve some sites side by side; return their set-points and prices as well."""
    count = day.interval_count
    own = stack(sites)
    inject = sparse.block_diag([site.inject_p for site in sites], format="csc")
    demand = np.concatenate([site.load_p for site in sites])
    identity = sparse.identity(len(demand))
    wide = own.matrix.shape[1]
    contracts = 2 * len(demand)
    problem = QuadraticProgram(
        quadratic=_widen(own.quadratic, contracts),
        linear=np.concatenate(
            [own.linear, np.tile(day.buy, len(sites)), -np.tile(day.sell, len(sites))]
        ),
        matrix=sparse.csc_matrix(
            sparse.bmat(
                [
                    [own.matrix, None, None],
                    [inject, identity, -identity],
                    [None, identity, None],
                    [None, None, identity],
                ]
            )
        ),
        lower=np.concatenate([own.lower, demand, np.zeros(contracts)]),
        upper=np.concatenate([own.upper, demand, np.full(contracts, np.inf)]),
    )
    solution = solve(problem)
    setpoints = unstack(sites, solution.x[:wide])
    is_solved = solution.status is SolveStatus.OPTIMAL
    for index, (site, x) in enumerate(zip(sites, setpoints, strict=True)):
        if is_solved and is_broken(site, x):
            setpoints[index] = chosen_alone(day, site)
    price = -solution.multipliers[len(own.lower) : len(own.lower) + len(demand)]
    return solution, setpoints, price.reshape(len(sites), count)


def mixed_alone(day: Day, site: Site) -> MixedSolution:
    """Solve one site's own problem at the tariff, with its devices' choices."""
    own = Central(replace(day, sites=(site,)), Limits.of(day.network), stack([site]), [])
    return solve_mixed(own.problem(), choices_of([site], 2 * day.interval_count))


def chosen_alone(day: Day, site: Site) -> Floats:
    """Return the set-points that cost a site least at the tariff, its devices' choices kept."""
    found = mixed_alone(day, site)
    if not len(found.x):
        raise InputError([Finding(f"site {site.name}", "its devices cannot keep all their rules")])
    return np.clip(found.x[: len(site.linear)], site.lower, site.upper)


def with_own_choices(day: Day, site: Site) -> Site:
    """Let a site choose before anybody plans: what its devices would do alone becomes their bounds.

    It needs its own problem and the public tariff only. Directions are bound where something may be
    gained by both at once. What the site would do alone stands in ``uncontrolled`` then.
    """
    if not must_choose_before_bidding(site, day.sell):
        return site
    x = chosen_alone(day, site)
    return replace(bounded(site, x, worth_of(site, day.sell)), uncontrolled=x)


def with_own_rule_choices(day: Day) -> Day:
    """Let sites with minimum runs or grid rules choose by themselves, for a single convex run."""
    sites = [
        with_own_choices(day, site) if site.min_runs or site.conditions else site
        for site in day.sites
    ]
    return replace(day, sites=tuple(sites))


def _widen(matrix: sparse.csc_matrix, extra: int) -> sparse.csc_matrix:
    return sparse.csc_matrix(sparse.block_diag([matrix, sparse.csc_matrix((extra, extra))]))


def _coordination(
    day: Day,
    solution: Solution,
    setpoints: list[Floats],
    price: Floats,
    violations: tuple[tuple[int, int, float], ...] = (),
    price_q: Floats | None = None,
) -> Coordination:
    status = {
        SolveStatus.OPTIMAL: RunStatus.CONVERGED,
        SolveStatus.INFEASIBLE: RunStatus.INFEASIBLE,
    }.get(solution.status, RunStatus.ITERATION_LIMIT)
    return Coordination(
        status=status,
        setpoints=setpoints,
        price_p=price,
        price_q=np.zeros_like(price) if price_q is None else price_q,
        history=(Progress(1, 0.0, 0.0, day.cost(setpoints)),) if setpoints else (),
        violations=violations,
    )


class ActiveRow(NamedTuple):
    """A network row that takes part in the central problem."""

    number: int
    interval: int


@dataclass
class Central:
    """The central problem with the network rows found necessary so far.

    :meth:`problem` leaves the choices of devices out, :meth:`mixed` makes them.

    Attributes
    ----------
    part
        Where the day has only some of the network's sites: their buses, and the fixed net demands
        of all others, (active or reactive, bus, interval).
    """

    day: Day
    limits: Limits
    own: QuadraticProgram
    rows: list[ActiveRow]
    part: tuple[list[int], Floats] | None = None

    def _of_all_buses(self, active: ArrayLike, reactive: ArrayLike) -> Floats:
        """Put demands of the day's sites among the others': (active or reactive, bus, interval)."""
        if self.part is None:
            return np.array([active, reactive])
        buses, demands = self.part[0], self.part[1].copy()
        demands[:, buses] = np.array([active, reactive])
        return demands

    @cached_property
    def _loads(self) -> Floats:
        sites = self.day.sites
        return self._of_all_buses([one.load_p for one in sites], [one.load_q for one in sites])

    def problem(self) -> QuadraticProgram:
        day, count = self.day, self.day.interval_count
        sites = day.sites
        wide = self.own.matrix.shape[1]
        together = sparse.hstack([site.inject_p for site in sites])
        load = self._loads[0].sum(axis=0)
        network, bound = self._network_rows()
        identity, blank = sparse.identity(count), sparse.csc_matrix((count, count))
        free = sparse.csc_matrix((self.own.matrix.shape[0], count))
        slack = sparse.csc_matrix((len(bound), count))
        matrix = sparse.bmat(
            [
                [self.own.matrix, free, free],
                [together, identity, -identity],
                [sparse.csc_matrix((count, wide)), identity, blank],
                [sparse.csc_matrix((count, wide)), blank, identity],
                [network, slack, slack],
            ]
        )
        never = np.full(len(bound), -np.inf)
        zero, open_end = np.zeros(2 * count), np.full(2 * count, np.inf)
        return QuadraticProgram(
            quadratic=_widen(self.own.quadratic, 2 * count),
            linear=np.concatenate([self.own.linear, day.buy, -day.sell]),
            matrix=sparse.csc_matrix(matrix),
            lower=np.concatenate([self.own.lower, load, zero, never]),
            upper=np.concatenate([self.own.upper, load, open_end, bound]),
        )

    def mixed(self, *, is_limited: bool = True) -> MixedSolution:
        """Solve the problem and all devices' choices; variables are those of the sites, stacked.

        ``is_limited`` says whether network rows join where they are exceeded.
        """
        sites, further = self.day.sites, 2 * self.day.interval_count
        choices = choices_of(sites, further)
        while True:
            found = solve_mixed(self.problem(), choices)
            x = found.x[: max(len(found.x) - further, 0)]
            has_limits = is_limited and not self.limits.are_absent
            if not len(x) or not has_limits or not self.grow(unstack(list(sites), x)):
                return found._replace(x=x)

    def _network_rows(self) -> tuple[sparse.csr_matrix, Floats]:
        """Rows ``a_p . d + a_q . q <= bound`` on the sites' variables."""
        wide = self.own.matrix.shape[1]
        if not self.rows:
            return sparse.csr_matrix((0, wide)), np.zeros(0)
        sites, count = self.day.sites, self.day.interval_count
        load_p, load_q = self._loads
        buses = np.arange(len(sites)) if self.part is None else np.array(self.part[0])
        # (bus, interval) flattened bus-major <- variables
        inject_p = sparse.block_diag([site.inject_p for site in sites], format="csr")
        inject_q = sparse.block_diag([site.inject_q for site in sites], format="csr")
        bound = np.zeros(len(self.rows))
        picks_p, picks_q, places, owners = [], [], [], []
        offsets = np.arange(len(sites)) * count
        for position, (number, interval) in enumerate(self.rows):
            active, reactive, limit = self.limits.row(number)
            limit -= self.limits.narrowing(number, interval)
            bound[position] = limit - active @ load_p[:, interval] - reactive @ load_q[:, interval]
            moved = np.flatnonzero((active[buses] != 0.0) | (reactive[buses] != 0.0))
            picks_p.append(-active[buses[moved]])
            picks_q.append(-reactive[buses[moved]])
            places.append(offsets[moved] + interval)
            owners.append(np.full(len(moved), position))
        shape = (len(self.rows), len(sites) * count)
        where = (np.concatenate(owners), np.concatenate(places))
        matrix = sparse.csr_matrix((np.concatenate(picks_p), where), shape=shape) @ inject_p
        matrix += sparse.csr_matrix((np.concatenate(picks_q), where), shape=shape) @ inject_q
        matrix.eliminate_zeros()
        return matrix, bound

    def grow(self, setpoints: list[Floats]) -> bool:
        """Add the worst exceeded rows of each interval; return whether any was added."""
        state = flows(self.limits.tree, *self._of_all_buses(*self.day.demands(setpoints)))
        near = self.limits.near(state, -LIMIT_TOLERANCE)
        excess = self.limits.excess(Flows(*(part[:, near] for part in state)), near)
        known, at_once = set(self.rows), max(ROWS_PER_PASS, len(setpoints) // SITES_PER_ROW)
        added = False
        for interval, own in zip(near, excess.T, strict=True):
            exceeded = np.flatnonzero(own > LIMIT_TOLERANCE)
            for number in exceeded[np.argsort(own[exceeded], kind="stable")[::-1][:at_once]]:
                row = ActiveRow(int(number), int(interval))
                if row not in known:
                    self.rows.append(row)
                    added = True
        return added


def central(day: Day, limits: Limits) -> Coordination:
    """Solve the whole day as one quadratic program; network rows join when they are exceeded.

    An infeasible day comes back without set-points, with the rows that no plan can meet.
    """
    sites = list(day.sites)
    problem = Central(day, limits, stack(sites), [])
    count = day.interval_count
    while True:
        program = problem.problem()
        solution = solve(program)
        setpoints = unstack(sites, solution.x)
        if solution.status is not SolveStatus.OPTIMAL:
            nowhere = np.zeros((len(sites), count))
            return _coordination(day, solution, [], nowhere, _least_violation(problem))
        if limits.are_absent or not problem.grow(setpoints):
            break
    first = problem.own.matrix.shape[0]
    base = -solution.multipliers[first : first + count]
    price_p = np.tile(base, (len(sites), 1))
    price_q = np.zeros_like(price_p)
    shadow_prices = solution.multipliers[len(solution.multipliers) - len(problem.rows) :]
    if len(shadow_prices) == len(problem.rows):
        for (number, interval), shadow_price in zip(problem.rows, shadow_prices, strict=True):
            active, reactive, _ = limits.row(number)
            price_p[:, interval] += shadow_price * active
            price_q[:, interval] += shadow_price * reactive
    return _coordination(day, solution, setpoints, price_p, price_q=price_q)


def least_violation(day: Day, limits: Limits) -> tuple[tuple[int, int, float], ...]:
    """Find the network rows that no plan can meet, with the least total violation.

    Returns
    -------
    tuple of (row, interval, amount)
        Empty if the day is feasible.

    Raises
    ------
    InputError
        The sites' own constraints contradict each other; each such site is a finding.
    """
    return _least_violation(Central(day, limits, stack(list(day.sites)), []))


def _least_violation(problem: Central) -> tuple[tuple[int, int, float], ...]:
    sites = list(problem.day.sites)
    while True:
        program = problem.problem()
        first = len(program.lower) - len(problem.rows)
        soft = np.zeros(len(program.lower))
        for place, row in enumerate(problem.rows):
            active, reactive, _ = problem.limits.row(row.number)
            largest = float(max(np.abs(active).max(), np.abs(reactive).max()))
            soft[first + place] = 1.0 / largest if largest > 0.0 else 1.0
        least = elastic(program, soft)
        if least.is_hard_infeasible:
            raise InputError(site_findings(sites, problem.day.network.base_mva))
        if not problem.grow(unstack(sites, least.x)):
            break
    return tuple(
        (number, interval, float(amount))
        for (number, interval), amount in zip(problem.rows, least.violation[first:], strict=True)
        if amount > LIMIT_TOLERANCE
    )


def site_findings(sites: list[Site], base_mva: float | None = None) -> list[Finding]:
    """Name each site whose own constraints contradict each other, and the rows that do.

    Amounts are in MW and MWh where the base is given, per-unit otherwise.
    """
    findings = []
    for site in sites:
        if not site.row_names:
            continue  # Bounds alone never contradict each other.
        program = stack([site])
        soft = np.zeros(len(program.lower))
        soft[: site.matrix.shape[0]] = 1.0
        least = elastic(program, soft)
        start = 0
        for device, what, length in site.row_names:
            missed = np.abs(least.violation[start : start + length])
            worst = float(np.max(missed, initial=0.0))
            if worst > 0.0:
                unit = "MWh" if "energy" in what or "heat" in what else "MW"
                short = (
                    f"{worst:.6g} per-unit"
                    if base_mva is None
                    else f"{worst * base_mva:.6g} {unit}"
                )
                when = f" in interval {missed.argmax()}" if length == site.interval_count else ""
                is_fuse = what.startswith("limit of phase")
                part = "fuse or import limit in contracts.csv" if is_fuse else f"device {device}"
                findings.append(
                    Finding(
                        f"site {site.name}, {part}",
                        f"{what} cannot be met: short by {short}{when}",
                        "plan with --best-effort to get as much as is possible",
                    )
                )
            start += length
    return findings or [Finding("scenario", "the sites' constraints contradict each other")]
