"""The machine of the operator, which starts no computation and only collects results."""

from veilgrid.community.billing.bill_operator import OperatorBilling
from veilgrid.community.billing.bills import BillStore
from veilgrid.community.community import common_services
from veilgrid.community.flexibility.openadr import OpenAdrServer, OpenAdrService
from veilgrid.community.flexibility.operator import OperatorFlexibility
from veilgrid.community.meter_folder import MeterFolder
from veilgrid.community.process import Context, ProcessMachine
from veilgrid.community.sums.operator_audit import ReadMeters
from veilgrid.community.sums.services import SumWatchService


def operator_machine(
    context: Context,
    archive: BillStore,
    idle_s: float = 1.0,
    read_meters: ReadMeters | None = None,
    poll_openadr: OpenAdrServer | None = None,
) -> ProcessMachine:
    """Return the machine of the operator."""
    services = {
        **common_services(context),
        "sums": SumWatchService(context, read_meters or MeterFolder(context.directory)),
        "bills": OperatorBilling(context, archive),
        "flexibility": OperatorFlexibility(context),
    }
    if poll_openadr is not None:
        services["openadr"] = OpenAdrService(context, poll_openadr)
    return ProcessMachine(context, services, idle_s)
