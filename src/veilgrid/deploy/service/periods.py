"""Moved to `veilgrid.deploy.service.billing.periods`."""

from veilgrid.deploy.service.billing.periods import *  # noqa: F403
