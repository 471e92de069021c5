"""Bill the metered flows, and compensate members whom community control would leave worse off.

A *member* is a participant of the energy community, with one meter at one bus.
"""

from typing import Final

import numpy as np

from veilgrid.billing.sharing import allocate, price_allocation
from veilgrid.grid.contract import capped_sell_price, charges_of
from veilgrid.grid.network import Floats
from veilgrid.scenario.scenario import Scenario

GUARANTEED_FRACTION: Final = 0.1
"""The fraction of the community's saving that is guaranteed to members, by metered energy."""


def member_costs(
    period: Scenario, net_mw: Floats, community_price: Floats | float | None, *, is_shared: bool
) -> Floats:
    """Return what each meter costs in each interval, (bus, interval), without device costs.

    With ``is_shared``, feed-in is allocated pro rata and paid at ``community_price`` (currency/MWh;
    by default the mean of ``buy`` and ``sell``). The costs then add up to the bill for the net flow
    at the substation, plus the sites' own contract charges. A peak charge is paid once for the
    period and is booked in the intervals in which the peak grows.
    """
    buy, sell, hours = period.buy, capped_sell_price(period.buy, period.sell), period.horizon.hours
    price = (buy + sell) / 2.0 if community_price is None else community_price
    net_kwh = 1e3 * hours * net_mw
    charges = price_allocation(net_kwh, allocate(net_kwh), buy / 1e3, sell / 1e3, price / 1e3)
    costs = np.array(charges.total if is_shared else charges.stand_alone)
    names = [str(bus.name) for bus in period.network.buses]
    for bus, fees in enumerate(charges_of(period.contracts, names, period.buy, period.sell)):
        if fees is not None:
            import_mw, export_mw = np.maximum(net_mw[bus], 0.0), np.maximum(-net_mw[bus], 0.0)
            peak = np.maximum.accumulate(np.maximum(import_mw - fees.peak_reached_mw, 0.0))
            costs[bus] += hours * (fees.import_price * import_mw + fees.export_price * export_mw)
            costs[bus] += fees.peak_price * np.diff(peak, prepend=0.0)
    return costs


def compensation(saving: Floats, energy: Floats) -> Floats:
    """Return the payment to each member, (member,); the payments add up to zero.

    ``saving`` is each member's stand-alone cost minus its cost in the community, and ``energy`` the
    energy that passed its meter in either direction. Each member is guaranteed a part, in
    proportion to that energy, of :data:`GUARANTEED_FRACTION` of the total saving, and is paid any
    shortfall. The others pay for that in proportion to what they save beyond their own guarantee.
    If the community as a whole loses, all members share the loss by their energy.
    """
    total = float(saving.sum())
    if not energy.any():
        return np.zeros_like(saving)
    guarantee = energy / energy.sum() * (GUARANTEED_FRACTION * total if total > 0.0 else total)
    shortfall, surplus = np.maximum(guarantee - saving, 0.0), np.maximum(saving - guarantee, 0.0)
    if not surplus.any():
        return np.zeros_like(saving)
    return np.asarray(shortfall - surplus * (shortfall.sum() / surplus.sum()))
