"""The machine of a site process, which submits secret-shared inputs and receives the results."""

from veilgrid.community.billing.bill_site import SiteBilling
from veilgrid.community.billing.bills import BillStore
from veilgrid.community.community import common_services
from veilgrid.community.flexibility.site import SiteFlexibilityService
from veilgrid.community.process import Context, ProcessMachine
from veilgrid.community.sums.services import SiteSumService
from veilgrid.home.controller import Controller


def site_machine(
    context: Context,
    archive: BillStore,
    controller: Controller,
    idle_s: float = 1.0,
) -> ProcessMachine:
    """Return the machine of a site process."""
    services = {
        **common_services(context),
        "sums": SiteSumService(context, controller),
        "bills": SiteBilling(context, archive, lambda: controller.history.save()),
        "flexibility": SiteFlexibilityService(context, controller),
    }
    return ProcessMachine(context, services, idle_s)
