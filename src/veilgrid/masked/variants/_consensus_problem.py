"""A site's subproblem of consensus ADMM [Sun 2024] in standard form, ready to be masked.

The variables are the site's setpoints, its copies of the flow from its parent and of the parent's
squared voltage, its own squared voltage, and the total flow to its children. The site's controller
splits that total among the children according to their *targets*, the values towards which the ADMM
penalty pulls the copies [masked 3.2; coordination 11.2].

Masking hides the problem by a secret random affine change of variables. A *junction* is a site's
bus together with the branch from its parent.
"""

from dataclasses import dataclass, field

import numpy as np
from scipy import sparse

from veilgrid.coordination.neighbour.local_problem import (
    Junctions,
    LocalSolution,
    Targets,
    polygon_normals,
)
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.masked.masking.site_problem import inequality_rows, pad_columns
from veilgrid.masked.masking.transform import StandardForm


@dataclass(frozen=True, kw_only=True)
class JunctionForm:
    """The local problem of one site that is not the substation.

    Attributes
    ----------
    problem
        The standard form, whose linear cost is that of the devices only.
    junction
        The public penalties, impedances and limits of this site.
    charging
        Reactive injection of line charging, per-unit.
    setpoint_count
        The number of the site's setpoints. The copies follow them.
    """

    site: Site = field(repr=False)
    problem: StandardForm = field(repr=False)
    junction: Junctions = field(repr=False)
    charging: float
    setpoint_count: int

    @property
    def coupling(self) -> slice:
        """The positions of the copies: flow P and Q, the parent's and own voltage, and outflow."""
        return slice(self.setpoint_count, self.problem.equality_matrix.shape[1])

    def linear(self, targets: Targets) -> Floats:
        """Return the linear cost, (variable,), for the targets of this one site."""
        junction = self.junction
        weighted_targets = [
            junction.penalty[0, :, np.newaxis] * targets.parent_edge[0],
            junction.voltage_penalty[0] * targets.voltage,
        ]
        if junction.child_inverse_penalty.any():
            weighted_targets.append(
                targets.outflow[0] / junction.child_inverse_penalty[0][:, np.newaxis]
            )
        copy_costs = np.concatenate([target.ravel() for target in weighted_targets])
        return np.concatenate([self.problem.linear[: self.setpoint_count], -copy_costs])

    def split_solution(self, x: Floats, targets: Targets) -> tuple[Floats, LocalSolution]:
        """Split a solution into set-points, inside their bounds, and copies."""
        site, junction, interval_count = self.site, self.junction, self.site.interval_count
        unclipped, copies = (
            x[: self.setpoint_count],
            x[self.setpoint_count :].reshape(-1, interval_count),
        )
        setpoints = np.clip(unclipped, site.lower, site.upper)
        if junction.child_inverse_penalty.any():
            price = (targets.outflow[0] - copies[4:]) / junction.child_inverse_penalty[0][
                :, np.newaxis
            ]
        else:
            gradient = junction.penalty[0, :, np.newaxis] * (copies[:3] - targets.parent_edge[0])
            price = gradient[:2] + np.outer(junction.impedance[0], gradient[2])
        demand = np.stack([site.demand_p(unclipped), site.demand_q(unclipped) - self.charging])
        parts = (copies[:3], copies[3], price, demand)
        return setpoints, LocalSolution(*(part[np.newaxis] for part in parts))


def junction_form(site: Site, junction: Junctions, charging: float) -> JunctionForm:
    """Write a site's local problem in standard form.

    Parameters
    ----------
    site
        The site's data.
    junction
        The public penalties, impedances and limits of this site, which is not the substation.
    charging
        Reactive injection of line charging, per-unit.
    """
    setpoint_count, interval_count = len(site.linear), site.interval_count
    is_leaf = not bool(junction.child_inverse_penalty.any())
    copy_count = 4 if is_leaf else 6
    variable_count = setpoint_count + copy_count * interval_count
    identity, rows = sparse.identity(interval_count, format="csr"), site.matrix.tocsr()
    is_equality = site.row_lower == site.row_upper
    weights = [*junction.penalty[0], junction.voltage_penalty[0]]
    if not is_leaf:
        weights += list(1.0 / junction.child_inverse_penalty[0])
    matrix, bound = inequality_rows(site, ~is_equality, variable_count)
    limits, limit_bounds = _limit_rows(junction, setpoint_count, copy_count, identity)
    load = [site.load_p, site.load_q - charging, np.zeros(interval_count)]
    return JunctionForm(
        site=site,
        problem=StandardForm(
            quadratic=sparse.diags(
                np.concatenate([site.quadratic, np.repeat(weights, interval_count)]), format="csr"
            ),
            linear=np.concatenate([site.linear, np.zeros(copy_count * interval_count)]),
            equality_matrix=sparse.csr_matrix(
                sparse.vstack(
                    [
                        pad_columns(rows[is_equality], variable_count),
                        *_balance_rows(site, junction, copy_count, identity),
                    ]
                )
            ),
            equality_rhs=np.concatenate([site.row_lower[is_equality], *load]),
            matrix=sparse.csr_matrix(sparse.vstack([matrix, limits])),
            bound=np.concatenate([bound, limit_bounds]),
        ),
        junction=junction,
        charging=charging,
        setpoint_count=setpoint_count,
    )


def _balance_rows(
    site: Site, junction: Junctions, copy_count: int, identity: sparse.csr_matrix
) -> list[sparse.csr_matrix]:
    """Return rows: balance of P and Q, and the voltage drop of the branch from the parent."""
    zero_block = sparse.csr_matrix(identity.shape)
    zero_injection = sparse.csr_matrix((identity.shape[0], len(site.linear)))
    resistance, reactance = float(junction.resistance[0]), float(junction.reactance[0])
    p, q = (
        [identity, zero_block, zero_block, zero_block],
        [zero_block, identity, zero_block, zero_block],
    )
    drop = [-resistance * identity, -reactance * identity, identity, -identity]
    if copy_count == 6:
        p, q, drop = (
            [*p, -identity, zero_block],
            [*q, zero_block, -identity],
            [*drop, zero_block, zero_block],
        )
    return [
        sparse.csr_matrix(sparse.hstack([site.inject_p, *p])),
        sparse.csr_matrix(sparse.hstack([site.inject_q, *q])),
        sparse.csr_matrix(sparse.hstack([zero_injection, *drop])),
    ]


def _limit_rows(
    junction: Junctions, setpoint_count: int, copy_count: int, identity: sparse.csr_matrix
) -> tuple[sparse.csr_matrix, Floats]:
    """Return the site's voltage limits and the rating of its branch as rows."""
    interval_count = identity.shape[0]
    parts, bounds = (
        [sparse.csr_matrix((0, setpoint_count + copy_count * interval_count))],
        [np.zeros(0)],
    )

    def add(coefficients: Floats, bound: float) -> None:
        """Add one row per interval over the first four copies."""
        weights = np.concatenate([coefficients, np.zeros(copy_count - 4)])[np.newaxis]
        row = sparse.kron(sparse.csr_matrix(weights), identity)
        parts.append(sparse.hstack([sparse.csr_matrix((interval_count, setpoint_count)), row]))
        bounds.append(np.full(interval_count, bound))

    if np.isfinite(junction.squared_min):
        add(np.array([0.0, 0.0, 0.0, -1.0]), -junction.squared_min)
    if np.isfinite(junction.squared_max):
        add(np.array([0.0, 0.0, 0.0, 1.0]), junction.squared_max)
    apothem = float(junction.apothem[0])
    if np.isfinite(apothem):
        for side in polygon_normals():
            add(np.array([*side, 0.0, 0.0]), apothem)
    return sparse.csr_matrix(sparse.vstack(parts)), np.concatenate(bounds)
