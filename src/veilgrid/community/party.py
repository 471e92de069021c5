"""The machine of an MPC party, which replicates the log and computes sums and bills on shares."""

from veilgrid.community.billing.bill_party import PartyBilling
from veilgrid.community.community import common_services
from veilgrid.community.flexibility.party import PartyFlexibility
from veilgrid.community.process import Context, ProcessMachine
from veilgrid.community.sums.services import PartySumService


def party_machine(context: Context, idle_s: float = 1.0) -> ProcessMachine:
    """Return the machine of a party."""
    services = {
        **common_services(context),
        "sums": PartySumService(context),
        "bills": PartyBilling(context),
        "flexibility": PartyFlexibility(context),
    }
    return ProcessMachine(context, services, idle_s)
