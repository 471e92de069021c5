"""Moved to `veilgrid.deploy.service.billing.bill_runs`."""

from veilgrid.deploy.service.billing.bill_runs import *  # noqa: F403
