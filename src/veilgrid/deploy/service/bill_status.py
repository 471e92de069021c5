"""Moved to `veilgrid.deploy.service.billing.bill_status`."""

from veilgrid.deploy.service.billing.bill_status import *  # noqa: F403
