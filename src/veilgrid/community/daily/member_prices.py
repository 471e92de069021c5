"""The prices of the members' own suppliers in the charter, for each site's plan and control."""

from dataclasses import replace

import numpy as np

from veilgrid.billing.inputs.members import read_contracts
from veilgrid.billing.terms import BillingTerms
from veilgrid.community.daily.billing_rules import billing_rules
from veilgrid.community.daily.calendar import move_to_horizon
from veilgrid.community.daily.messages import OperatorInputs
from veilgrid.community.log.records import Charter
from veilgrid.control.member_tariffs import with_member_tariffs
from veilgrid.diagnostics import Diagnostics
from veilgrid.errors import InputError
from veilgrid.grid.scenario_data import ScenarioData
from veilgrid.scenario.discovery import InputFile


def with_member_prices(
    typical: ScenarioData, charter: Charter, inputs: OperatorInputs
) -> ScenarioData:
    """Return the charter's public scenario with a contract for each member that has own prices.

    The result is read by a site for itself, and nothing that the parties agree on follows from it.
    """
    if "members.csv" not in charter.files or not charter.deployment.community_price:
        return typical
    rules, horizon = billing_rules(charter.deployment), inputs.horizon
    file = InputFile("members.csv", charter.files["members.csv"])
    try:
        members = read_contracts(
            file, horizon, rules["key"], Diagnostics(), rules["currency"]
        ).members
    except InputError:  # The bill reports this, and the day is planned at the common tariff.
        return typical
    buy, sell = np.array(inputs.buy), np.array(inputs.sell)
    terms = BillingTerms(
        horizon=horizon, members=members, buy=tuple(buy / 1e3), sell=tuple(sell / 1e3), **rules
    )
    day = replace(move_to_horizon(typical, horizon), buy=buy, sell=sell, contracts=())
    return with_member_tariffs(
        day, terms, [members[own.member].name for own in terms.connections()]
    )
