"""Billing in an MPC party: check a run that the operator announces, and compute it on shares."""

from typing import Any

from veilgrid.billing.machines import PartyMachine
from veilgrid.deploy.node.sealed_roles import derive_decryption_key
from veilgrid.deploy.service.billing.bill_messages import BillJob
from veilgrid.deploy.service.billing.supplied import with_supplied_keys
from veilgrid.deploy.service.billing.terms_check import party_rejection_reason
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.status import ServiceStatus
from veilgrid.deploy.state import LAST_BILLING_RUN, StateError
from veilgrid.machine import Effect, Event, Machine, NodeId
from veilgrid.secret import SystemRandomness


class _IsolatedRun:
    """Ends a run that raises an exception, which would otherwise also stop the live signal.

    A party does not check fees and contracts, so the operator can send any.
    """

    def __init__(self, machine: Machine, status: ServiceStatus) -> None:
        self._machine: Machine | None = machine
        self._status = status

    def handle(self, event: Event) -> list[Effect]:
        try:
            return self._machine.handle(event) if self._machine else []
        except Exception as error:  # noqa: BLE001 - the terms are the operator's unchecked input
            self._machine = None
            self._status.set_failure("billing", f"the run cannot be computed: {error}", is_bug=True)
            return []


class PartyBilling:
    """Runs the operator's billing runs on a party's `JobHost`."""

    def __init__(self, host: JobHost) -> None:
        self._host = host

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Start a billing run that the operator announces, and ignore other messages."""
        if not isinstance(message, BillJob) or not self._host.accepts(sender, message):
            return []
        problem = party_rejection_reason(self._host.directory, message)
        problem = f"the terms are rejected: {problem}" if problem else self._record_run(message)
        self._host.status.set_failure("billing", problem)
        return [] if problem else self._host.start(message, self._bill_machine(message))

    def _record_run(self, job: BillJob) -> str:
        """Store the time of a billing run; return the problem if it is not new or cannot be stored.

        After a restart, a replayed run would let the operator reuse the sites' submissions.
        """
        state = self._host.settings.state
        try:
            if job.issued_s <= (state.load(LAST_BILLING_RUN, float) or 0.0):
                return "the operator has announced a run that is not newer than the last one"
            state.save(LAST_BILLING_RUN, job.issued_s)
        except StateError as error:
            return str(error)
        return ""

    def _bill_machine(self, job: BillJob) -> Machine:
        machine = PartyMachine(
            self._host.settings.node,
            job.terms,
            with_supplied_keys(self._host.roster(job), job),
            decryption_key=derive_decryption_key(self._host.signer),
            signer=self._host.signer,
            randomness=SystemRandomness(),
        )
        return _IsolatedRun(machine, self._host.status)
