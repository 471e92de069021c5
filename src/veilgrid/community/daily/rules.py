"""The rules of the bill that the bids of a planning run have to know."""

import msgspec
import numpy as np

from veilgrid.community.daily.billing_rules import sharing_rules
from veilgrid.community.daily.messages import OperatorInputs
from veilgrid.community.daily.store import run_deployment
from veilgrid.control.terms import SharingRules, planning_buy_price


def announced_rules(inputs: OperatorInputs) -> SharingRules:
    """Return the rules in the membership file of a run, so that all bids and the parties agree.

    Raises
    ------
    InputError
        The file or one of its amounts is invalid.
    """
    deployment = run_deployment(inputs)
    return sharing_rules(deployment) if deployment.service_offset else SharingRules()


def with_planning_prices(inputs: OperatorInputs) -> OperatorInputs:
    """Return the inputs with the substation's price of the sites' bids, which knows the fee."""
    buy = planning_buy_price(np.array(inputs.buy), np.array(inputs.sell), announced_rules(inputs))
    return msgspec.structs.replace(inputs, buy=tuple(buy.tolist()))
