"""Moved to `veilgrid.deploy.service.billing.bills`."""

from veilgrid.deploy.service.billing.bills import *  # noqa: F403
