"""Run the real-time controllers of all sites through the intervals of a day.

In each control step the sites submit demand curves, an aggregator sums them, and each site
dispatches its devices at the clearing point (:mod:`veilgrid.control.realtime`). A site is the load
and devices of one bus, and its policy holds its plan and the value of its stored energy. A group is
one quantity of a device, such as its charging power.
"""

from collections import deque
from collections.abc import Collection, Mapping
from typing import NamedTuple

import numpy as np

from veilgrid.control.clearing import clearing_position
from veilgrid.control.model import SiteModel
from veilgrid.control.policy import Policy
from veilgrid.control.realtime import (
    DemandCurve,
    SiteState,
    compute_demand_curve,
    dispatch_cleared,
    self_consume,
    simulate_step,
)
from veilgrid.control.sums import Aggregator
from veilgrid.grid.network import Floats


class Operation(NamedTuple):
    """Each site's mean set-points, (group, interval), and the demand left unserved, per-unit."""

    setpoints: dict[int, Floats]
    unserved: float


def operate(
    policies: Mapping[int, Policy],
    measured: Mapping[int, SiteModel],
    interval_count: int,
    aggregator: Aggregator | None,
    *,
    steps_per_interval: int = 1,
    delay: int = 0,
    offline: Collection[int] = (),
) -> Operation:
    """Control all sites for ``interval_count`` intervals.

    Parameters
    ----------
    policies, measured
        Each site's control policy and its model with the measured data, by bus index.
    interval_count
        Number of intervals.
    aggregator
        The aggregator of the real-time sums. With None, each site optimises for its own meter.
    steps_per_interval
        Control steps in each interval.
    delay
        Number of control steps by which the sums are late.
    offline
        The sites that neither send demand curves nor receive sums.
    """
    states = {bus: SiteState(model.initial_energy) for bus, model in measured.items()}
    means = {bus: np.zeros((len(model.spans), interval_count)) for bus, model in measured.items()}
    in_transit: deque[tuple[Floats | None, dict[int, DemandCurve]]] = deque([(None, {})] * delay)
    unserved = 0.0
    for t, step in np.ndindex(interval_count, steps_per_interval):
        remaining = 1.0 - step / steps_per_interval
        curves = {
            bus: compute_demand_curve(policies[bus], model, t, states[bus], remaining)
            for bus, model in measured.items()
            if bus not in offline
        }
        demands = {bus: curve.demands for bus, curve in curves.items()}
        in_transit.append((aggregator.total(demands) if aggregator else None, curves))
        community_sums, summed_curves = in_transit.popleft()
        for bus, model in measured.items():
            policy, state = policies[bus], states[bus]
            sums = (
                community_sums
                if aggregator or bus not in summed_curves
                else summed_curves[bus].demands
            )
            if sums is None or bus not in summed_curves:
                setpoints = self_consume(model, t, state, policy.terms, policy, remaining)
            else:
                setpoints = dispatch_cleared(
                    *(policy, model, t, state, curves[bus], clearing_position(sums)),
                    summed_curve=summed_curves[bus],
                    remaining=remaining,
                )
            states[bus], missing = simulate_step(
                model, t, state, setpoints, 1.0 / steps_per_interval
            )
            unserved += missing
            means[bus][:, t] += setpoints / steps_per_interval
            _record_energy(model, states[bus], means[bus][:, t])
    return Operation(means, unserved)


def _record_energy(model: SiteModel, state: SiteState, setpoints: Floats) -> None:
    for store, energy in zip(model.stores, state.energy, strict=True):
        if store.energy is not None:
            setpoints[store.energy] = energy
