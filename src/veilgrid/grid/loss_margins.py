"""Tighten limits by the error of LinDistFlow at a rejected plan [model 7].

At a refused plan, LinDistFlow and the AC power flow are both known at every bus and in every
interval. Their difference comes from losses, which grow with the square of what flows; so it is
carried over to the limit by the square of the voltage drop. Planning again within limits narrowed
by just that much lands on the true limits where these bind, and gives nothing away elsewhere.
"""

from dataclasses import replace

import numpy as np

from veilgrid.grid.ac_power_flow import AcState, ac_flow
from veilgrid.grid.lindistflow import INNER_RADIUS, POLYGON_SIDES, Correction, Flows, Limits, flows
from veilgrid.grid.network import Floats, Network

STEP_PU = 2e-6
"""Kept beyond each difference, so that the next plan does not end just outside again."""

SHARE_MIN = 0.5
"""A difference is carried over to at least this share of a bus's present drop, and at most to all
of it: buses that keep their limit keep the difference that they have."""


def with_whole_ratings(limits: Limits) -> Limits:
    """Let each branch carry its whole rating: the sides of the polygon touch the circle.

    Between the points where they do, a plan may exceed the rating by up to 0.5 %. Where it does,
    :func:`corrected` takes that off.
    """
    if not len(limits.rated):
        return limits
    before, rating = limits.correction, np.zeros((len(limits.tree), 1))
    rating[limits.rated, 0] = limits.tree.rating_pu[limits.rated]
    if before is None:
        before = Correction(*(np.zeros_like(rating) for _ in Correction._fields))
    wider = before.rating - rating * (1.0 / INNER_RADIUS - 1.0)
    return replace(limits, correction=before._replace(rating=wider))


def corrected(network: Network, limits: Limits, demand_p: Floats, demand_q: Floats) -> Limits:
    """Narrow limits by what the AC power flow of a plan differs from LinDistFlow.

    Parameters
    ----------
    network
        Whose limits the AC power flow has to meet.
    limits
        What the plan was made within; nothing in the result is wider.
    demand_p, demand_q : (bus, interval), per-unit
        The plan's net demands.

    Returns
    -------
    Limits
        Where no power flow exists, limits stay as they are.
    """
    tree = network.tree
    exact, linear = ac_flow(tree, demand_p, demand_q), flows(tree, demand_p, demand_q)
    before = limits.correction
    if before is None:
        blank = np.zeros_like(demand_p)
        before = Correction(blank, blank, blank)
    parts, planned = list(before), (limits.squared_min, limits.squared_max)
    for side, (sign, own) in enumerate(zip((1.0, -1.0), network.voltage_limits_pu, strict=True)):
        wide = planned[side]
        if own is None or wide is None:
            continue
        limit = (own / tree.base_pu)[:, np.newaxis]
        missed = sign * _difference(exact, linear, limit**2, tree.slack_voltage_pu**2)
        needed = missed + 2.0 * limit * STEP_PU - sign * (wide - limit**2)
        parts[side] = np.maximum(before[side], needed)
    parts[2] = np.maximum(before.rating, _overload(exact, linear, tree.rating_pu))
    known = exact.is_converged[np.newaxis, :]
    merged = [np.where(known, part, old) for part, old in zip(parts, before, strict=True)]
    return Limits(
        tree=limits.tree,
        squared_min=limits.squared_min,
        squared_max=limits.squared_max,
        correction=Correction(*merged),
    )


def _difference(exact: AcState, linear: Flows, limit: Floats, slack: float) -> Floats:
    """Return by how much AC lies below LinDistFlow where a bus is at its limit, (bus, interval).

    Squared per-unit. With the drop ``D`` in LinDistFlow and the difference ``k D^2``, the bus is
    at its limit where ``D + k D^2 = slack - limit``.
    """
    found = linear.voltage_squared - np.abs(exact.voltage) ** 2
    return carried_over(found, slack - linear.voltage_squared, slack - limit)


def carried_over(found: Floats, drop: Floats, whole: Floats | float) -> Floats:
    """Return what a difference at one drop is where the drop reaches the limit.

    Parameters
    ----------
    found : any axes, per-unit squared
        By how much AC lies below LinDistFlow.
    drop : the same axes, per-unit squared
        How far LinDistFlow lies below the substation.
    whole : per-unit squared, one for all or by bus
        How far the limit does.
    """
    with np.errstate(all="ignore"):  # A bus without a drop keeps the difference it has.
        curvature = found / drop**2
        root = np.sqrt(1.0 + 4.0 * curvature * whole)
        share = 2.0 * whole / (1.0 + root) / drop
    is_known = np.isfinite(share) & (share > 0.0)
    return np.asarray(found * np.where(is_known, np.clip(share, SHARE_MIN, 1.0), 1.0) ** 2)


def _overload(exact: AcState, linear: Flows, rating: Floats) -> Floats:
    """Return what to take off ratings so that a branch is at its limit in AC, (branch, interval).

    Per-unit, for flows in the direction of the plan's: the sides of the polygon are as far from its
    centre as what LinDistFlow may carry there.
    """
    is_rated = np.isfinite(rating)[:, np.newaxis]
    whole = np.where(np.isfinite(rating), rating, 0.0)[:, np.newaxis]
    beyond = exact.loading * whole - np.hypot(linear.active, linear.reactive)
    allowed = whole - np.maximum(beyond + STEP_PU * whole, 0.0)
    width = 2.0 * np.pi / POLYGON_SIDES
    angle = np.arctan2(linear.reactive, linear.active)
    towards = np.cos(np.remainder(angle + 0.5 * width, width) - 0.5 * width)
    return np.where(is_rated, whole - allowed * towards / INNER_RADIUS, 0.0)


def margin_pu(network: Network, limits: Limits) -> float:
    """Return the widest voltage margin that limits keep anywhere, per-unit."""
    change, tree, widest = limits.correction, network.tree, 0.0
    fed, planned = tree.parent >= 0, (limits.squared_min, limits.squared_max)
    for side, (sign, own) in enumerate(zip((1.0, -1.0), network.voltage_limits_pu, strict=True)):
        squared = planned[side]
        if own is None or squared is None:
            continue
        narrower = np.zeros((len(tree), 1)) if change is None else change[side]
        kept = np.sqrt(squared + sign * narrower) * tree.base_pu[:, np.newaxis]
        widest = max(widest, float((sign * (kept - own[:, np.newaxis]))[fed].max(initial=0.0)))
    return round(widest, 12)


def rating_share(network: Network, limits: Limits) -> float:
    """Return the smallest share of any rating that limits allow."""
    rating = network.tree.rating_pu[:, np.newaxis]
    allowed = limits.tree.rating_pu[:, np.newaxis]
    if limits.correction is not None:
        allowed = allowed - limits.correction.rating
    with np.errstate(invalid="ignore"):
        share = np.where(np.isfinite(rating), allowed / rating, 1.0)
    return float(share.min(initial=1.0))
