"""The stand-alone baseline, either ignoring the network's limits or keeping them.

The first is :func:`veilgrid.coordination.baselines.alone`. The second is harder on those who now
profit from a network that nobody looks at: limits hold, and nobody trades with a neighbour.
"""

from dataclasses import replace

import numpy as np

from veilgrid.coordination.baselines import central
from veilgrid.coordination.outcome import Coordination
from veilgrid.grid.contract import Charges, charged
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits


def alone_in_network(day: Day, limits: Limits) -> Coordination:
    """Let every site meet its own demand at the tariff, all within the limits of the network.

    What has to give way for a limit gives way where it costs least. Together is never dearer than
    this, because trading with neighbours is all that is added.
    """
    unit = day.horizon.hours * day.network.base_mva
    spread = Charges(
        import_price=np.zeros(day.interval_count), export_price=(day.buy - day.sell) / unit
    )
    sites = [charged(site, spread, day.horizon, day.network.base_mva) for site in day.sites]
    found = central(replace(day, sites=tuple(sites), sell=day.buy), limits)
    own = [x[: len(site.linear)] for site, x in zip(day.sites, found.setpoints, strict=False)]
    return replace(found, setpoints=own)
