"""Moved to `veilgrid.deploy.service.billing.bill_messages`."""

from veilgrid.deploy.service.billing.bill_messages import *  # noqa: F403
