"""A party's part in the services: it computes sums and bills on shares."""

from functools import partial
from typing import Any, Final

from veilgrid.billing.machines import PartyMachine
from veilgrid.control.secure_sums import SumQuery, program_of
from veilgrid.deploy.node.sealed_roles import box_key_of
from veilgrid.deploy.service.bill_messages import BillJob
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import Job, SumJob, SumResult, job_id
from veilgrid.machine import Effect, Machine, NodeId, Send
from veilgrid.mpc import Enrolled
from veilgrid.mpc.session.member import CommitteeMember
from veilgrid.mpc.session.messages import Outcome
from veilgrid.secret import SystemRandomness

_LIVE_INTAKE_S: Final = 1.0


class PartyService(JobHost):
    """Runs the operator's jobs. Sums go to the sites, and not to the operator."""

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Start a job that the operator announces."""
        if not isinstance(message, Job) or not self.accepts(sender, message):
            return []
        if isinstance(message, BillJob):
            return self.start(message, self._bill_machine(message))
        is_asked = self.settings.node in message.parties
        return self.start(message, self._sum_machine(message)) if is_asked else []

    def on_outcome(self, job: Job, outcome: Any) -> list[Effect]:
        """Send a finished sum to the sites, unless the group was too small."""
        if not (isinstance(job, SumJob) and isinstance(outcome, Outcome)):
            return []
        if outcome.kind != "finished" or outcome.result["values"] is None:
            return []
        result = SumResult(job_id(job), tuple(outcome.result["values"]))
        return [Send(NodeId(site), result) for site in job.sites]

    def _sum_machine(self, job: SumJob) -> Machine:
        deployment = self.settings.deployment
        query = SumQuery(
            kind="total", shape=(job.length,), min_group_size=deployment.min_group_size
        )
        intake_s = deployment.patience_s if job.plan else _LIVE_INTAKE_S
        return CommitteeMember(
            self.settings.node,
            self.sum_terms(job),
            self.directory.operator,
            partial(program_of, query),
            clients={site: Enrolled(self.directory.key(site), job.length) for site in job.sites},
            box_key=box_key_of(self.signer),
            signer=self.signer,
            verify_keys=self.verify_keys(),
            randomness=SystemRandomness(),
            gateways=(),
            intake_ns=round(intake_s * 1e9),
        )

    def _bill_machine(self, job: BillJob) -> Machine:
        return PartyMachine(
            self.settings.node,
            job.terms,
            self.roster(job),
            box_key=box_key_of(self.signer),
            signer=self.signer,
            randomness=SystemRandomness(),
        )
