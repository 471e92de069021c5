"""The service of an MPC party, which computes the sums of control and the bills on shares."""

from collections.abc import Callable, Collection
from typing import Any

from veilgrid.deploy.node.sealed_roles import derive_decryption_key
from veilgrid.deploy.service.billing.bill_party import PartyBilling
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.status import ServiceStatus
from veilgrid.deploy.service.sums.attempts import TIMER_PREFIX, PartyContext
from veilgrid.deploy.service.sums.messages import SumMessage
from veilgrid.deploy.service.sums.party_sums import PartySums
from veilgrid.deploy.service.sums.schedule import Schedule
from veilgrid.machine import Effect, Event, NodeId, TimerFired
from veilgrid.secret import Randomness, SystemRandomness


class PartyService(JobHost):
    """Runs the slots that the clock starts, and the billing runs that the operator announces."""

    def __init__(
        self,
        directory: Directory,
        connected: Callable[[], Collection[NodeId]],
        clock: Callable[[], float],
        status: ServiceStatus | None = None,
        randomness: Randomness | None = None,
    ) -> None:
        super().__init__(directory, connected, clock, status)
        self._billing = PartyBilling(self)
        self.sums = PartySums(
            PartyContext(
                me=self.settings.node,
                operator=directory.operator,
                schedule=Schedule(directory),
                signer=self.signer,
                decryption_key=derive_decryption_key(self.signer),
                state=self.settings.state,
                clock=clock,
                randomness=randomness or SystemRandomness(),
                status=self.status,
            )
        )

    def on_tick(self) -> list[Effect]:
        """Advance the slots by the clock."""
        return self.sums.on_tick()

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Pass a message to the sums or to billing."""
        service = self.sums if isinstance(message, SumMessage) else self._billing
        return service.on_message(sender, message)

    def _dispatch(self, event: Event) -> list[Effect]:
        if isinstance(event, TimerFired) and event.name.startswith(TIMER_PREFIX):
            return self.sums.on_timer(event.name)
        return super()._dispatch(event)
