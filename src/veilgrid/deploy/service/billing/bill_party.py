"""Billing in an MPC party: check a run that the operator announces, and compute it on shares."""

from typing import Any, Final

from veilgrid.billing.machines import PartyMachine
from veilgrid.deploy.node.sealed_roles import derive_decryption_key
from veilgrid.deploy.service.bill_messages import BillJob
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.periods import party_rejection_reason
from veilgrid.files import PRIVATE_FOLDER, write_file
from veilgrid.machine import Effect, Machine, NodeId
from veilgrid.secret import SystemRandomness

_LAST_BILL_FILE: Final = "last-billing-run"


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
        path = self._host.settings.state_folder / _LAST_BILL_FILE
        try:
            if path.exists() and job.issued_s <= float(path.read_text(encoding="ascii")):
                return "the operator has announced a run that is not newer than the last one"
            path.parent.mkdir(parents=True, exist_ok=True, mode=PRIVATE_FOLDER)
            write_file(path, repr(job.issued_s).encode(), durable=True)
        except (OSError, ValueError) as error:
            return f"{path} cannot be used ({error})"
        return ""

    def _bill_machine(self, job: BillJob) -> Machine:
        return PartyMachine(
            self._host.settings.node,
            job.terms,
            self._host.roster(job),
            decryption_key=derive_decryption_key(self._host.signer),
            signer=self._host.signer,
            randomness=SystemRandomness(),
        )
