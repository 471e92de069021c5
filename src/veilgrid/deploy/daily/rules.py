"""The rules of the bill that the bids of a planning run have to know."""

from veilgrid.config import load
from veilgrid.control.terms import SharingRules
from veilgrid.deploy.daily.messages import OperatorInputs
from veilgrid.deploy.settings import DEPLOYMENT_FILE, DeploymentFile


def announced_rules(inputs: OperatorInputs) -> SharingRules:
    """Return the rules in the membership file of a run, so that all bids and the parties agree.

    Raises
    ------
    InputError
        The file or one of its amounts is invalid.
    """
    from veilgrid.deploy.service.billing.periods import sharing_rules

    deployment = load(inputs.membership_text, DeploymentFile, f"the operator's {DEPLOYMENT_FILE}")
    return sharing_rules(deployment) if deployment.service_offset else SharingRules()
