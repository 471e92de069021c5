"""The machine of a site process, which submits secret-shared inputs and receives the results."""

from veilgrid.deploy.service.billing.bill_site import SiteBilling
from veilgrid.deploy.service.billing.bills import BillStore
from veilgrid.deploy.service.community import common_services
from veilgrid.deploy.service.controller import Controller
from veilgrid.deploy.service.flexibility.site import SiteFlexibilityService
from veilgrid.deploy.service.process import Context, ProcessMachine
from veilgrid.deploy.service.sums.services import SiteSumService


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
