"""Give plan and control the prices at which each member is billed.

The bill's :class:`~veilgrid.billing.rates.RateTable` is the one model of a member's tariff. This
module copies what differs from the community's prices into the contract of the member's site.
"""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from veilgrid.billing.rates import RateTable
from veilgrid.billing.terms import BillingTerms
from veilgrid.grid.contract import Contract
from veilgrid.grid.network import BusId, Floats
from veilgrid.scenario.scenario import Scenario


def with_member_tariffs(
    scenario: Scenario, terms: BillingTerms, sites: Sequence[str], first: int = 0
) -> Scenario:
    """Return the scenario with the members' own prices in the contracts of their sites.

    Parameters
    ----------
    scenario, terms, first
        The terms begin at the scenario's interval ``first``, and end within its horizon.
    sites
        The bus of each of the terms' connections.
    """
    table = RateTable(terms)
    period = slice(first, first + terms.horizon.interval_count)
    contracts = {str(contract.bus): contract for contract in scenario.contracts}
    weights = terms.connection_parts()
    for site in dict.fromkeys(sites):
        rows = [row for row, name in enumerate(sites) if name == site]
        own = [_own_prices(table, row) for row in rows]
        fields = {}
        for name in own[0]:
            # Of several members that share a meter, the largest part decides.
            largest = weights[rows].argmax(axis=0)[np.newaxis]
            prices = np.take_along_axis(np.array([entry[name] for entry in own]), largest, 0)[0]
            if not np.isnan(prices).all():
                series = np.full(scenario.horizon.interval_count, np.nan)
                series[period] = 1e3 * prices
                fields[name] = np.nan_to_num(series) if name.endswith("_surcharge") else series
        if fields:
            contract = contracts.get(site, Contract(bus=BusId(site)))
            contracts[site] = replace(contract, **fields)  # type: ignore[arg-type]
    return replace(scenario, contracts=tuple(contracts.values()))


def _own_prices(table: RateTable, row: int) -> dict[str, Floats]:
    """Return the fields of `Contract` for one connection, per kWh; NaN where it has none."""
    rates = table.of_connection(row)

    def where_stated(name: str, prices: Floats) -> Floats:
        result = np.full(len(prices), np.nan)
        for own in table.connections[row].assignments:
            if getattr(own, name) is not None:
                result[own.first : own.end] = prices[own.first : own.end]
        return result

    return {
        "unshared_import_surcharge": where_stated("buy", rates.buy - table.buy),
        "unshared_export_surcharge": where_stated("sell", table.sell - rates.sell),
        "received_price": where_stated("price", rates.price),
        "supplied_price": where_stated("credit_price", rates.credit_price),
        "sharing_fee": where_stated("network_fee", rates.network_fee),
    }
