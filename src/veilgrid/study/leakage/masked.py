"""Attacks on the views of workers, validators and coordinator of a masked site [masked 8].

The day is run while each role's view is recorded. The views are attacked with
:mod:`veilgrid.study.leakage.unmasking`, and the results are scored against the true data.
"""

from collections import deque
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from veilgrid.coordination.coordinator import ExchangeSettings, Metric
from veilgrid.errors import invariant
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site, Span
from veilgrid.masked.masking.site_problem import SiteForm, site_form
from veilgrid.masked.masking.transform import EVERY_OPTION, Mask, MaskedProblem, draw_mask
from veilgrid.masked.scheme import Watched, plan_masked
from veilgrid.secret import Randomness
from veilgrid.study.leakage import unmasking
from veilgrid.study.leakage.outsider import audit_public
from veilgrid.study.leakage.score import (
    EXACT,
    Recovered,
    energy_of,
    powers_of,
    score_guess,
    score_zero_guess,
)

PROBE_COUNT = 12
"""The number of linear programs per kind of attack. Sampling keeps an audit short."""


class _Evidence(NamedTuple):
    """One site's masked problem, its solution, and the truth behind them."""

    form: SiteForm
    problem: MaskedProblem
    y: Floats
    x: Floats
    demand_p: Floats


def audit_masked(
    day: Day, limits: Limits, site: int, randomness: Randomness, other: Day | None = None
) -> list[Recovered]:
    if site not in day.flexible:
        audited_site = day.sites[site]
        load = audited_site.load_p * day.network.base_mva
        method = "a site without flexible devices declares it"
        return [
            score_guess("net demand", "coordinator", load.copy(), load, "MW", method),
            score_zero_guess("load", "worker", load, "MW", "no problem of this site is solved"),
        ]
    snapshots = deque[Watched](maxlen=1)
    outcome = plan_masked(day, limits, randomness, watch=snapshots.append)
    member_index = day.flexible.index(site)
    last = snapshots[-1]
    form = _form_of(day, limits, site)
    evidence = _evidence(day, form, last, member_index, site)
    recovered = _slack_identities(day, limits, last)
    for role in ("worker", "validator"):
        recovered += _attack_plain(day, evidence, role)
    recovered += _attack_coordinator(day, evidence)
    recovered.append(
        _attack_linkability(day, limits, day if other is None else other, site, randomness)
    )
    recovered += _attack_options(day, evidence, randomness)
    recovered += audit_public(day, outcome.coordination, site, evidence.problem)
    return recovered


def _form_of(day: Day, limits: Limits, site: int) -> SiteForm:
    settings = ExchangeSettings()
    metric = Metric.of(day, limits, settings.penalty, settings.evenness)
    member_index = day.flexible.index(site)
    return site_form(
        day.sites[site], float(metric.active[member_index]), float(metric.reactive[member_index])
    )


def _evidence(day: Day, form: SiteForm, last: Watched, member_index: int, site: int) -> _Evidence:
    y = last.answers[member_index].values
    problem = last.problems[member_index]
    x = last.solutions[member_index][: form.own_count]
    return _Evidence(form, problem, y, x, day.sites[site].demand_p(x))


def _slack_identities(day: Day, limits: Limits, last: Watched) -> list[Recovered]:
    """Show ``h' - G'y = h - Gx`` on every site whose net demand the coordinator recovered."""
    worst, count, match_count = 0.0, 0, 0
    for member_index, site in enumerate(day.flexible):
        form = _form_of(day, limits, site)
        y = last.answers[member_index].values
        slacks = unmasking.slacks(last.problems[member_index], y)
        x = last.solutions[member_index]
        error = float(np.max(np.abs(slacks - (form.problem.bound - form.problem.matrix @ x))))
        worst, count, match_count = max(worst, error), count + 1, match_count + int(error <= 1e-9)
    return [
        Recovered(
            "slack identity, all sites",
            "worker",
            worst,
            match_count / count,
            "per-unit",
            "h' - G'y",
        )
    ]


class _Bounds(NamedTuple):
    """The distance above the minimum and the range, as disclosed by the slacks of bounds."""

    above: Floats
    width: Floats
    basis: Floats


def _bounds(evidence: _Evidence) -> _Bounds:
    """Read the published rows in the order of the source paper: lower bounds, upper bounds."""
    variable_count, problem = evidence.form.own_count, evidence.problem
    site = evidence.form.site
    slacks = unmasking.slacks(problem, evidence.y)
    lower, upper = np.isfinite(site.lower), np.isfinite(site.upper)
    above, to_top = np.full(variable_count, np.nan), np.full(variable_count, np.nan)
    above[lower] = slacks[: lower.sum()]
    to_top[upper] = slacks[lower.sum() : lower.sum() + upper.sum()]
    basis = np.full((variable_count, problem.matrix.shape[1]), np.nan)
    basis[lower] = -problem.matrix[: lower.sum()]
    basis[upper] = problem.matrix[lower.sum() : lower.sum() + upper.sum()]
    return _Bounds(above, above + to_top, basis)


def _attack_plain(day: Day, evidence: _Evidence, role: str) -> list[Recovered]:
    """Recover schedules, forecasts, batteries and costs from a problem masked as in the paper."""
    base, count = day.network.base_mva, day.interval_count
    site, bounds = evidence.form.site, _bounds(evidence)
    powers = powers_of(site.spans, count)
    recovered = [
        score_guess(
            "schedule",
            role,
            bounds.above[powers] * base,
            evidence.x[powers] * base,
            "MW",
            "slack of the lower bound; a minimum above zero stays hidden",
        )
    ]
    for quantity, kinds, group, guess in (
        ("forecast", ("pv", "wind"), "p", bounds.width),
        ("generator range", ("generator",), "p", bounds.width),
        ("battery size", ("battery",), "energy", bounds.width),
        ("battery path", ("battery",), "energy", _energy_paths(site.spans, bounds, count)),
    ):
        spans = [s for s in site.spans if s.kind in kinds and s.group == group]
        where = [np.arange(s.start, s.start + count) for s in spans]
        if not where:
            continue
        chosen = np.concatenate(where)
        span = (site.upper - site.lower)[chosen]
        truth = evidence.x[chosen] if quantity == "battery path" else span
        unit = "MWh" if quantity.startswith("battery") else "MW"
        if quantity == "battery size":  # The last interval's floor makes its box smaller.
            chosen, truth = chosen[: count - 1], span[: count - 1]
        method = "sum of both bounds' slacks" if quantity != "battery path" else "slack"
        recovered.append(
            score_guess(quantity, role, guess[chosen] * base, truth * base, unit, method)
        )
    load = site.load_p * base
    recovered.append(
        score_zero_guess("load", role, load, "MW", "only its sum with the target is visible")
    )
    recovered += _efficiencies(site, bounds, count, role)
    return recovered + _attack_costs(day, evidence, bounds, role)


def _efficiencies(site: Site, bounds: _Bounds, count: int, role: str) -> list[Recovered]:
    """Solve each battery's equation for its efficiencies: published rows satisfy it.

    ``e_t - e_(t-1) = eta_c dt charge_t - dt / eta_d discharge_t`` holds for rows of ``N R`` too.
    """
    starts: dict[str, list[int]] = {}
    for span in site.spans:
        if span.kind == "battery":
            starts.setdefault(span.group, []).append(span.start)
    guess, truth = [], []
    for energy, charge, discharge in zip(
        *(starts.get(group, []) for group in ("energy", "charge", "discharge")), strict=True
    ):
        later = np.arange(1, count)
        rows = [bounds.basis[start + later] for start in (energy, charge, discharge)]
        change = rows[0] - bounds.basis[energy + later - 1]
        both = np.stack([rows[1].ravel(), rows[2].ravel()], axis=1)
        guess += np.linalg.lstsq(both, change.ravel(), rcond=None)[0].tolist()
        column = site.matrix.tocsc()[:, energy + 1]
        storage = site.matrix.tocsr()[int(column.indices[column.data > 0.0][0])].toarray().ravel()
        truth += (-storage[[charge + 1, discharge + 1]] / storage[energy + 1]).tolist()
    if not guess or not np.isfinite(guess).all():
        return []
    method = "stored energy per unit of power, from the equation that the rows of N R satisfy"
    return [
        score_guess("battery efficiencies", role, np.array(guess), np.array(truth), "hours", method)
    ]


def _energy_paths(spans: tuple[Span, ...], bounds: _Bounds, count: int) -> Floats:
    """Return the stored energy: the capacity minus the slack of the upper bound."""
    path = bounds.above.copy()
    for span in spans:
        chosen = slice(span.start, span.start + count)
        path[chosen] += bounds.width[span.start] - bounds.width[chosen]
    return path


def _attack_costs(day: Day, evidence: _Evidence, bounds: _Bounds, role: str) -> list[Recovered]:
    """Fit cost coefficients of each device group in H' and c'."""
    site, problem, form = evidence.form.site, evidence.problem, evidence.form
    if not np.isfinite(bounds.basis).all():
        return []
    count, energy = day.interval_count, energy_of(day)
    groups = []
    for span in site.spans:
        shape = np.zeros(form.own_count)
        shape[span.start : span.start + count] = 1.0
        groups.append(shape)
    injects = [site.inject_p, site.inject_q][: 2 if form.has_reactive else 1]
    flows = [np.asarray(-(inject @ bounds.basis)) for inject in injects]
    whole = np.concatenate([bounds.basis, *flows])
    shapes = [np.concatenate([g, np.zeros(len(flows) * count)]) for g in groups]
    pull = np.zeros(len(whole))
    pull[form.own_count :] = 1.0
    values = unmasking.quadratic_costs(problem, whole, [*shapes, pull])
    truth = np.array([site.quadratic[span.start] for span in site.spans])
    quadratic = score_guess(
        "cost coefficients, quadratic",
        role,
        values[:-1] / (energy * day.network.base_mva),
        truth / (energy * day.network.base_mva),
        f"{day.currency}/MWh/MW",
        "least squares on H' with the rows of N R that G' publishes",
    )
    # c' = B'(c + H x0) + D'(price - penalty target); at the end target = demand, so the penalty
    # part is known without the load, and the price is taken to be the public tariff.
    bound_lower = np.isfinite(site.lower)
    origin = np.where(bound_lower, problem.bound[: bound_lower.sum()], 0.0)
    start = -(injects[0] @ (origin - bounds.above)) * values[-1]
    rest = problem.linear - bounds.basis.T @ ((np.stack(groups).T @ values[:-1]) * origin)
    rest = rest - flows[0].T @ (start + day.buy)
    if form.has_reactive:
        rest = rest + flows[1].T @ (injects[1] @ (origin - bounds.above)) * values[-1]
    guess = unmasking.linear_costs(rest, bounds.basis, groups)
    truth = np.array([site.linear[span.start] for span in site.spans])
    linear = score_guess(
        "cost coefficients, linear",
        role,
        guess / energy,
        truth / energy,
        f"{day.currency}/MWh",
        "least squares on the final c', with the tariff as the price",
    )
    return [quadratic, linear]


def _attack_coordinator(day: Day, evidence: _Evidence) -> list[Recovered]:
    """Recover net demand from the recovery rows, and the load with the off-ledger data."""
    base, site = day.network.base_mva, evidence.form.site
    demand = evidence.demand_p * base
    above = _bounds(evidence).above
    guess = (evidence.demand_p + site.inject_p @ np.nan_to_num(above)) * base
    return [
        score_guess("net demand", "coordinator", demand.copy(), demand, "MW", "recovery rows"),
        score_guess(
            "load",
            "coordinator with what workers hold",
            guess,
            site.load_p * base,
            "MW",
            "net demand plus the schedule of its devices",
        ),
    ]


def _attack_linkability(
    day: Day, limits: Limits, other: Day, site: int, randomness: Randomness
) -> Recovered:
    """Re-identify a site masked on one day among all sites masked on another.

    Workers also hold the problem without the penalty term. The range of G' and the generalised
    eigenvalues of its H' are invariant under any mask, and across days while the devices and their
    costs are unchanged.
    """

    def mask_form(form: SiteForm) -> MaskedProblem:
        key = draw_mask(form.problem, randomness)
        return replace(key.masked(), quadratic=key.quadratic(form.cheapest))

    own_form = _form_of(day, limits, site)
    first = mask_form(own_form)
    fingerprint = unmasking.fingerprint(first)
    angles: dict[str, float] = {}
    fits = []
    for index in other.flexible:
        form = _form_of(other, limits, index)
        if form.problem.matrix.shape != own_form.problem.matrix.shape:
            continue
        second = mask_form(form)
        name = str(other.sites[index].name)
        angles[name] = unmasking.subspace_angle(first.matrix, second.matrix)
        difference = np.abs(unmasking.fingerprint(second) - fingerprint) / np.maximum(
            np.abs(fingerprint), 1.0
        )
        if angles[name] <= 1e-6 and float(np.max(difference)) <= 1e-6:
            fits.append(name)
    site_name = str(day.sites[site].name)
    basis = "the same day with new masks" if other is day else "another day"
    return Recovered(
        "linkability between days",
        "worker",
        angles.get(site_name, np.inf),
        1.0 / len(fits) if site_name in fits else 0.0,
        "rad",
        f"range(G') and eigenvalues, {basis}: {len(fits)} of {len(other.flexible)} sites fit",
    )


# Options on: scaling, permutation, decoys.


def _attack_options(day: Day, evidence: _Evidence, randomness: Randomness) -> list[Recovered]:
    """Mask the same bid with every option and attack again."""
    form = evidence.form
    key = draw_mask(form.problem, randomness, EVERY_OPTION)
    problem = key.masked()
    y = _masked_point(key, form, evidence)
    pairs = unmasking.opposite_pairs(problem)
    truth = _true_pairs(key, form)
    variable = np.array([truth.get(int(row), -1) for row in pairs.second])
    is_true = (variable >= 0) & (pairs.width > 1e-9)
    position = pairs.position(problem, y)
    site = form.site
    span = (site.upper - site.lower)[np.maximum(variable, 0)]
    inside = (evidence.x - site.lower)[np.maximum(variable, 0)] / np.where(span > 0.0, span, 1.0)
    forward = np.minimum(np.abs(position - inside), np.abs(1.0 - position - inside))
    chosen = forward[is_true]
    boxes = int(np.sum(site.upper - site.lower > 1e-9))
    recovered = [
        Recovered(
            "schedule as share of its range",
            "worker",
            float(np.max(chosen, initial=0.0)),
            float(np.sum(chosen <= EXACT)) / max(1, boxes),
            "share",
            "opposite rows are matched; the unit (kW) stays hidden",
            options=True,
        )
    ]
    return [*recovered, _decoys(problem, truth, pairs), *_equations(day, form, pairs, variable)]


def _masked_point(key: Mask, form: SiteForm, evidence: _Evidence) -> Floats:
    """Return the solution that a worker would have computed under another key."""
    whole = np.concatenate([evidence.x, form.site.demand_p(evidence.x)])
    if form.has_reactive:
        whole = np.concatenate([whole, form.site.demand_q(evidence.x)])
    rows = key.rows_for(slice(None))
    return np.asarray(np.linalg.lstsq(rows.matrix, whole - rows.offset, rcond=None)[0])


def _true_pairs(key: Mask, form: SiteForm) -> dict[int, int]:
    """Map published rows to the variable whose bound they are; decoys and other rows are absent."""
    variable_count = form.own_count
    finite_low = np.flatnonzero(np.isfinite(form.site.lower))
    finite_high = np.flatnonzero(np.isfinite(form.site.upper))
    of_row = np.concatenate([finite_low, finite_high])
    invariant(len(of_row) <= 2 * variable_count, "at most two bounds per variable")
    variables = {}
    for row, source in key.true_rows().items():
        if source < len(of_row):
            variables[row] = int(of_row[source])
    return variables


def _decoys(problem: MaskedProblem, truth: dict[int, int], pairs: unmasking.Pairs) -> Recovered:
    """Test a sample of rows for redundancy with linear programs."""
    rows = np.concatenate([pairs.first, pairs.second])
    rows = rows[:: max(1, len(rows) // PROBE_COUNT)][:PROBE_COUNT]
    right = [unmasking.is_redundant(problem, int(row)) == (int(row) not in truth) for row in rows]
    return Recovered(
        "which rows are decoys",
        "worker",
        0.0 if all(right) else 1.0,
        float(np.mean(right)) if right else 0.0,
        "share",
        f"linear programs on {len(rows)} rows",
        options=True,
    )


def _equations(
    day: Day, form: SiteForm, pairs: unmasking.Pairs, variable: "np.ndarray"
) -> list[Recovered]:
    """Look for a battery's equations as sparse relations between scaled rows, on a sample."""
    site, count = form.site, day.interval_count
    energies = [s for s in site.spans if s.kind == "battery" and s.group == "energy"]
    usable = pairs.width > 1e-9
    directions = pairs.direction[usable] / pairs.width[usable, np.newaxis]
    place_of = {int(v): k for k, v in enumerate(variable[usable]) if v >= 0}
    hits = tried = 0
    for span in energies:
        steps = np.linspace(1, count - 2, min(PROBE_COUNT, max(1, count - 2))).astype(int)
        for step in np.unique(steps):
            target = place_of.get(span.start + int(step))
            if target is None:
                continue
            tried += 1
            relation = unmasking.sparse_relation(directions, target)
            support = {int(variable[usable][k]) for k in np.flatnonzero(np.abs(relation) > 1e-7)}
            row = site.matrix.tocsr()[_row_of(form, span.start + int(step))]
            later = site.matrix.tocsr()[_row_of(form, span.start + int(step) + 1)]
            hits += support in ({int(c) for c in row.indices}, {int(c) for c in later.indices})
    if not tried:
        return []
    method = f"least-absolute-sum relations: {hits} of {tried} tried"
    return [
        Recovered(
            "battery equations",
            "worker",
            0.0 if hits == tried else 1.0,
            hits / tried,
            "share",
            method,
            options=True,
        )
    ]


def _row_of(form: SiteForm, variable: int) -> int:
    """Return the storage row in which a stored energy has weight one."""
    column = form.site.matrix.tocsc()[:, variable]
    rows = column.indices[column.data > 0.0]
    return int(rows[0])
