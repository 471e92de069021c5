"""The local problems of consensus ADMM, with closed-form solutions vectorised over sites.

Each site is a junction of its edges: the inflow from the parent equals its net demand plus the
outflow to the children. The site holds *copies* of its edges' variables, and the ADMM penalty pulls
each towards a *target*. These edge terms are quadratic and are eliminated analytically. This leaves
a quadratic in the net demand, ``(d + outflow - target)' H (d + outflow - target) / 2``, with a
constant 2 x 2 matrix ``H`` per site [coordination 11.2].

In array shapes, ``flow=2`` is active and reactive power, and ``variable`` is the coupling variables
of an edge: the two flows and the parent's squared voltage. The *rating polygon* approximates the
circle that a branch's rating defines in the P-Q plane.
"""

from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

import numpy as np

from veilgrid.coordination.neighbour._tree import Edges
from veilgrid.errors import invariant
from veilgrid.grid.lindistflow import POLYGON_SIDES, Limits
from veilgrid.grid.network import Floats, Integers


class Targets(NamedTuple):
    """The consensus targets of the copies held by each of several sites.

    Attributes
    ----------
    parent_edge : (site, variable, interval)
        The targets of the edge to the parent. They are unused for the substation.
    outflow : (site, flow=2, interval)
        Sum of the targets of the children's flows P and Q.
    voltage : (site, interval)
        The penalty-weighted mean target of the site's squared voltage, or 0 for a leaf.
    """

    parent_edge: Floats
    outflow: Floats
    voltage: Floats


class LocalSolution(NamedTuple):
    """The solutions of several sites' local problems.

    Attributes
    ----------
    parent_edge : (site, variable, interval)
        The sites' copies of the variables of the edge to the parent.
    voltage : (site, interval)
        The sites' own squared voltages, their copies for all edges to children.
    price : (site, flow=2, interval), currency per per-unit
        The site's marginal cost of net demand.
    demand : (site, flow=2, interval), per-unit
        The net demand, with line charging subtracted from the reactive part.
    """

    parent_edge: Floats
    voltage: Floats
    price: Floats
    demand: Floats


@dataclass(frozen=True, kw_only=True)
class Junctions:
    """The constants of several sites' local problems, with one entry per site.

    Attributes
    ----------
    bus : (site,)
    penalty : (site, variable)
        The penalties of the edge to the parent.
    child_inverse_penalty : (site, flow=2)
        The sum of the inverse penalties of the children's flows, or 0 for a leaf.
    voltage_penalty : (site,)
        Sum of the children's penalties on the site's own squared voltage.
    resistance, reactance : (site,), per-unit
        Twice the resistance and reactance of the branch that feeds the site.
    squared_min, squared_max : per-unit squared
        The limits of the squared voltage, which may be infinite.
    apothem : (site,), per-unit
        Distance of the sides of the rating polygon from its centre; may be infinite.
    """

    bus: Integers
    penalty: Floats
    child_inverse_penalty: Floats
    voltage_penalty: Floats
    resistance: Floats
    reactance: Floats
    squared_min: float
    squared_max: float
    apothem: Floats

    @classmethod
    def of(cls, edges: Edges, limits: Limits, penalty: Floats, bus: Integers) -> "Junctions":
        """Compute the constants of the given buses. ``penalty`` is (edge, variable)."""
        tree = edges.tree
        parent_penalty = np.ones((len(bus), 3))
        has_parent = edges.parent_edge[bus] >= 0
        parent_penalty[has_parent] = penalty[edges.parent_edge[bus[has_parent]]]
        low, high = limits.squared_min, limits.squared_max
        return cls(
            bus=bus,
            penalty=parent_penalty,
            child_inverse_penalty=edges.sum_over_children(1.0 / penalty[:, :2])[bus],
            voltage_penalty=edges.sum_over_children(penalty[:, 2])[bus],
            resistance=2.0 * tree.resistance_pu[bus],
            reactance=2.0 * tree.reactance_pu[bus],
            squared_min=-np.inf if low is None else low,
            squared_max=np.inf if high is None else high,
            apothem=tree.rating_pu[bus] * np.cos(np.pi / POLYGON_SIDES),
        )

    def select(self, site: int) -> "Junctions":
        """Return the constants of one site."""
        part = slice(site, site + 1)
        return Junctions(
            bus=self.bus[part],
            penalty=self.penalty[part],
            child_inverse_penalty=self.child_inverse_penalty[part],
            voltage_penalty=self.voltage_penalty[part],
            resistance=self.resistance[part],
            reactance=self.reactance[part],
            squared_min=self.squared_min,
            squared_max=self.squared_max,
            apothem=self.apothem[part],
        )

    @cached_property
    def impedance(self) -> Floats:
        """Twice resistance and reactance, (site, flow=2)."""
        return np.stack([self.resistance, self.reactance], axis=1)

    @cached_property
    def drop_penalty(self) -> Floats:
        """Joint penalty on the voltage drop of the branch to the parent, (site,)."""
        parent_penalty = self.penalty[:, 2]
        return np.asarray(
            parent_penalty * self.voltage_penalty / (parent_penalty + self.voltage_penalty)
        )

    @cached_property
    def inflow_hessian(self) -> Floats:
        """Hessian in the flow from the parent, (site, 2, 2)."""
        outer = self.impedance[:, :, np.newaxis] * self.impedance[:, np.newaxis, :]
        hessian = self.drop_penalty[:, np.newaxis, np.newaxis] * outer
        hessian[:, 0, 0] += self.penalty[:, 0]
        hessian[:, 1, 1] += self.penalty[:, 1]
        return np.asarray(hessian)

    @cached_property
    def inverse_inflow_hessian(self) -> Floats:
        """Inverse of :attr:`inflow_hessian`, (site, 2, 2)."""
        return np.asarray(np.linalg.inv(self.inflow_hessian))

    @cached_property
    def demand_hessian(self) -> Floats:
        """Hessian in the net demand while no limit binds, (site, 2, 2)."""
        inverse_hessian = self.inverse_inflow_hessian.copy()
        inverse_hessian[:, 0, 0] += self.child_inverse_penalty[:, 0]
        inverse_hessian[:, 1, 1] += self.child_inverse_penalty[:, 1]
        return np.asarray(np.linalg.inv(inverse_hessian))

    def target_inflow(self, targets: Targets) -> Floats:
        """Return the inflow that minimises the edge penalties, (site, flow=2, interval)."""
        drop = (targets.parent_edge[:, 2] - targets.voltage) * self.drop_penalty[:, np.newaxis]
        weighted_target = self.penalty[:, :2, np.newaxis] * targets.parent_edge[:, :2]
        weighted_target = weighted_target + self.impedance[:, :, np.newaxis] * drop[:, np.newaxis]
        return _matvec(self.inverse_inflow_hessian, weighted_target)

    def solve_unconstrained(self, targets: Targets, demand: Floats) -> LocalSolution:
        """Return the optimal copies for net demands (site, flow=2, interval), ignoring limits."""
        target_inflow = self.target_inflow(targets)
        price = _matvec(self.demand_hessian, demand + targets.outflow - target_inflow)
        flow = target_inflow + _matvec(self.inverse_inflow_hessian, price)
        return self._complete_solution(targets, flow, price, demand)

    def _complete_solution(
        self, targets: Targets, flow: Floats, price: Floats, demand: Floats
    ) -> LocalSolution:
        drop = self.voltage_drop(flow)
        parent_penalty, child_penalty = (
            self.penalty[:, 2, np.newaxis],
            self.voltage_penalty[:, np.newaxis],
        )
        voltage = (
            parent_penalty * (targets.parent_edge[:, 2] - drop) + child_penalty * targets.voltage
        ) / (parent_penalty + child_penalty)
        copies = np.stack([flow[:, 0], flow[:, 1], voltage + drop], axis=1)
        return LocalSolution(copies, voltage, price, demand)

    def voltage_drop(self, flow: Floats) -> Floats:
        """Return the drop of squared voltage that an inflow causes, (site, interval)."""
        return np.asarray(
            self.resistance[:, np.newaxis] * flow[:, 0] + self.reactance[:, np.newaxis] * flow[:, 1]
        )

    def violation(self, solution: LocalSolution) -> Floats:
        """Return the violation of the sites' limits, (site, interval), <= 0 where they hold."""
        worst = np.maximum(self.squared_min - solution.voltage, solution.voltage - self.squared_max)
        rated = np.flatnonzero(np.isfinite(self.apothem))
        if len(rated):
            projections = polygon_normals() @ solution.parent_edge[rated, :2]
            worst[rated] = np.maximum(
                worst[rated], projections.max(axis=1) - self.apothem[rated, np.newaxis]
            )
        return np.asarray(worst)

    def solve_with_limits(self, targets: Targets, demand: Floats) -> LocalSolution:
        """Return the optimal copies for given net demands, subject to the limits."""
        unconstrained = self.solve_unconstrained(targets, demand)
        is_violated = self.violation(unconstrained) > 0.0
        if not bool(is_violated.any()):
            return unconstrained
        edge_copies, voltage, price = (
            unconstrained.parent_edge.copy(),
            unconstrained.voltage.copy(),
            unconstrained.price.copy(),
        )
        for site in np.flatnonzero(is_violated.any(axis=1)):
            intervals = np.flatnonzero(is_violated[site])
            site_targets = Targets(
                targets.parent_edge[site][:, intervals],
                targets.outflow[site][:, intervals],
                targets.voltage[site][intervals],
            )
            copies, squared_voltage, site_price = self._solve_constrained(
                int(site), site_targets, demand[site][:, intervals]
            )
            edge_copies[site][:, intervals], voltage[site][intervals] = copies, squared_voltage
            price[site][:, intervals] = site_price
        return LocalSolution(edge_copies, voltage, price, demand)

    def _solve_constrained(
        self, site: int, targets: Targets, demand: Floats
    ) -> tuple[Floats, Floats, Floats]:
        """Solve one site's constrained problem in the intervals where a limit is binding.

        ``targets`` and ``demand`` are those of one site, without the site axis.
        """
        penalty, impedance = self.penalty[site], self.impedance[site]
        child_penalty, child_inverse_penalty = (
            float(self.voltage_penalty[site]),
            self.child_inverse_penalty[site],
        )
        is_leaf = not bool(child_inverse_penalty.any())
        # The squared voltage is eliminated while it is free, or else fixed at the violated limit.
        fixed_voltage = np.full(demand.shape[1], np.nan)
        for _ in range(2):
            is_free = np.isnan(fixed_voltage)
            weight = np.where(is_free, self.drop_penalty[site], penalty[2])
            target_drop = targets.parent_edge[2] - np.where(is_free, targets.voltage, fixed_voltage)
            hessian = weight[:, np.newaxis, np.newaxis] * np.multiply.outer(impedance, impedance)
            linear = penalty[:2, np.newaxis] * targets.parent_edge[:2] + np.outer(
                impedance, weight * target_drop
            )
            hessian = hessian + np.diag(penalty[:2])
            if is_leaf:
                flow = demand
            else:
                outflow_penalty = 1.0 / child_inverse_penalty
                hessian = hessian + np.diag(outflow_penalty)
                linear = linear + outflow_penalty[:, np.newaxis] * (demand + targets.outflow)
                flow = minimise_over_polygon(hessian, linear, float(self.apothem[site]))
            drop = impedance @ flow
            free_voltage = (
                penalty[2] * (targets.parent_edge[2] - drop) + child_penalty * targets.voltage
            ) / (penalty[2] + child_penalty)
            squared_voltage = np.where(is_free, free_voltage, fixed_voltage)
            is_too_low, is_too_high = (
                squared_voltage < self.squared_min,
                squared_voltage > self.squared_max,
            )
            if not bool((is_too_low | is_too_high).any()):
                break
            fixed_voltage = np.where(
                is_too_low, self.squared_min, np.where(is_too_high, self.squared_max, fixed_voltage)
            )
        squared_voltage = np.clip(squared_voltage, self.squared_min, self.squared_max)
        copies = np.stack([flow[0], flow[1], squared_voltage + drop])
        if is_leaf:
            voltage_gradient = penalty[2] * (copies[2] - targets.parent_edge[2])
            price = penalty[:2, np.newaxis] * (flow - targets.parent_edge[:2]) + np.outer(
                impedance, voltage_gradient
            )
        else:
            price = (targets.outflow + demand - flow) / child_inverse_penalty[:, np.newaxis]
        return copies, squared_voltage, price


def _matvec(matrix: Floats, vector: Floats) -> Floats:
    """Multiply (site, 2, 2) by (site, 2, interval), elementwise so that all sites round equally."""
    return np.stack(
        [
            matrix[:, row, 0, np.newaxis] * vector[:, 0]
            + matrix[:, row, 1, np.newaxis] * vector[:, 1]
            for row in range(2)
        ],
        axis=1,
    )


def polygon_normals() -> Floats:
    """Return the outward normals of the sides of the rating polygon, (side, 2)."""
    angle = np.arange(POLYGON_SIDES) * (2.0 * np.pi / POLYGON_SIDES)
    return np.stack([np.cos(angle), np.sin(angle)], axis=1)


def minimise_over_polygon(hessian: Floats, linear: Floats, apothem: float) -> Floats:
    """Minimise ``y'Hy/2 - linear.y`` over the regular rating polygon.

    Parameters
    ----------
    hessian : (interval, 2, 2)
        Positive definite.
    linear : (2, interval)
        Its negative is the gradient at the origin.
    apothem : > 0
        The distance of the sides from the centre. If it is infinite, there is no constraint.

    Returns
    -------
    (2, interval)
        The minimiser. If the unconstrained one is outside, this is the best point on the sides.
    """
    solved = np.linalg.solve(hessian, linear.T[:, :, np.newaxis])
    unconstrained: Floats = np.asarray(solved[:, :, 0].T, dtype=np.float64)
    if not np.isfinite(apothem):
        return unconstrained
    invariant(apothem >= 0.0, "a rating is not negative")
    normal = polygon_normals()
    outside = np.flatnonzero((normal @ unconstrained).max(axis=0) > apothem)
    if not len(outside):
        return unconstrained
    tangent = np.stack([-normal[:, 1], normal[:, 0]], axis=1)
    half_side = apothem * np.tan(np.pi / POLYGON_SIDES)
    outside_hessian, outside_linear = hessian[outside], linear[:, outside]
    midpoint = apothem * normal
    curvature = np.einsum("si,tij,sj->st", tangent, outside_hessian, tangent)
    slope = tangent @ outside_linear - np.einsum(
        "si,tij,sj->st", tangent, outside_hessian, midpoint
    )
    step = np.clip(slope / curvature, -half_side, half_side)
    points = midpoint[:, :, np.newaxis] + tangent[:, :, np.newaxis] * step[:, np.newaxis]
    value = 0.5 * np.einsum("sit,tij,sjt->st", points, outside_hessian, points)
    value -= np.einsum("it,sit->st", outside_linear, points)
    best = value.argmin(axis=0)
    result = unconstrained.copy()
    result[:, outside] = points[best, :, np.arange(len(outside))].T
    return result
