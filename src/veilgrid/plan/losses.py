"""Network losses: their energy, their cost at the tariff, and their allocation to sites.

Plans are made without losses, and neither the cost of a plan nor any payment holds them. The
substation draws them in addition, so whoever has its contract pays them.
"""

from dataclasses import dataclass, field

import numpy as np

from veilgrid.grid.ac_power_flow import ac_flow
from veilgrid.grid.day import Day
from veilgrid.grid.network import Floats


@dataclass(frozen=True, kw_only=True)
class Losses:
    """Losses of a plan by AC power flow, beside its cost.

    Attributes
    ----------
    mwh
        Over the horizon.
    cost : currency
        What they add to the substation's exchange at its tariff.
    power_mw : (interval,)
        What the substation draws beyond the plan's exchange; 0 where no power flow exists.
    site_mwh : (bus,)
        Which site's current causes how much; negative where it relieves the network more than it
        loads it. The sum is ``mwh``.
    missing : number of intervals without a power flow
    """

    mwh: float
    cost: float
    power_mw: Floats = field(repr=False)
    site_mwh: Floats = field(repr=False)
    missing: int = 0


def losses(day: Day, setpoints: list[Floats]) -> Losses:
    """Compute the losses of a plan, one (variable,) array of set-points a site.

    A branch loses ``r |J|^2``, and J is the sum of what the buses behind it draw: bus i causes
    ``r Re(I_i conj(J))`` of it [branch current decomposition].
    """
    tree, base, hours = day.network.tree, day.network.base_mva, day.horizon.hours
    demand_p, demand_q = day.demands(setpoints)
    state = ac_flow(tree, demand_p, demand_q)
    good = state.is_converged
    lost = np.where(good, state.losses, 0.0)
    exchange = demand_p.sum(axis=0)
    current = np.where(good, state.current, 0.0)
    drawn = current.copy()
    fed = tree.order[1:]
    np.subtract.at(drawn, tree.parent[fed], current[fed])
    faced = tree.path @ (tree.resistance_pu[:, np.newaxis] * np.conj(current))
    caused = np.real(drawn * faced).sum(axis=1)
    return Losses(
        mwh=float(lost.sum()) * base * hours,
        cost=day.exchange_cost(exchange + lost) - day.exchange_cost(exchange),
        power_mw=lost * base,
        site_mwh=caused * base * hours,
        missing=int(np.count_nonzero(~good)),
    )
