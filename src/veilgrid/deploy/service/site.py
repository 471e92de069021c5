"""The service of a site process, which submits secret-shared inputs and receives the results."""

import math
from collections.abc import Callable, Collection
from typing import Any, Final

from veilgrid.deploy.service.billing.bill_site import SiteBilling
from veilgrid.deploy.service.billing.bills import Archive
from veilgrid.deploy.service.controller import Controller
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import SiteStatus
from veilgrid.deploy.service.status import ServiceStatus
from veilgrid.deploy.service.sums.messages import SlotResult
from veilgrid.deploy.service.sums.schedule import Schedule
from veilgrid.deploy.service.sums.site_sums import SiteSums
from veilgrid.machine import Effect, NodeId, Send
from veilgrid.secret import Randomness, SystemRandomness

_STATUS_INTERVAL_S: Final = 1.0


class SiteService(JobHost):
    """Connects the controller and the meter readings of a site process with the parties."""

    def __init__(
        self,
        directory: Directory,
        connected: Callable[[], Collection[NodeId]],
        clock: Callable[[], float],
        archive: Archive,
        controller: Controller,
        status: ServiceStatus | None = None,
        *,
        randomness: Randomness | None = None,
    ) -> None:
        super().__init__(directory, connected, clock, status)
        self._billing = SiteBilling(self, archive, lambda: controller.history.save())
        self.sums = SiteSums(
            self.settings.node,
            Schedule(directory),
            controller,
            signer=self.signer,
            randomness=randomness or SystemRandomness(),
            status=self.status,
            now_s=clock(),
        )
        self._last_status, self._last_status_s = SiteStatus(), -math.inf

    def on_tick(self) -> list[Effect]:
        """Submit the inputs that are due, and tell the operator which bills can be computed."""
        now_s, status = self.clock(), self._billing.readiness()
        self.report_offline([self.directory.operator, *self.directory.parties])
        effects = self.sums.on_tick(now_s, self.connected())
        if status == self._last_status and abs(now_s - self._last_status_s) < _STATUS_INTERVAL_S:
            return effects
        self._last_status, self._last_status_s = status, now_s
        return [*effects, Send(self.directory.operator, status)]

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Pass a message to the sums or to billing."""
        if not isinstance(message, SlotResult):
            return self._billing.on_message(sender, message)
        self.sums.on_result(sender, message)
        return []
