"""The service of an MPC party, which computes sums, operating envelopes and bills on shares.

A *live sum* adds up the sites' real-time flexibility offers. The *day-ahead sums* add up their
planned demand and forecast errors. A job's *committee* is the set of parties that compute it.
"""

from functools import partial
from typing import Any, Final

from veilgrid.control.secure_envelopes import envelope_program
from veilgrid.control.secure_sums import INPUT_SCALE, SumQuery, build_program
from veilgrid.deploy.node.sealed_roles import derive_decryption_key
from veilgrid.deploy.service.billing.bill_party import PartyBilling
from veilgrid.deploy.service.envelopes import envelope_query
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import Job, SumJob, SumResult, job_id
from veilgrid.deploy.service.status import DAY_SUMS, ENVELOPES, LIVE_SUMS
from veilgrid.machine import Effect, Machine, NodeId, Send
from veilgrid.mpc import EnrolledClient
from veilgrid.mpc.session.member import CommitteeMember
from veilgrid.mpc.session.messages import Outcome
from veilgrid.secret import SystemRandomness
from veilgrid.tables.diagnostics import format_names

_LIVE_INPUT_TIMEOUT_S: Final = 1.0
_ROUND_TIMEOUT_S: Final = 10.0


class PartyService(JobHost):
    """Runs the operator's jobs. Sums go to the sites, and not to the operator."""

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Start a job that the operator announces."""
        if not isinstance(message, SumJob) or not self.accepts(sender, message):
            return PartyBilling(self).on_message(sender, message)
        if self.settings.node not in message.parties:
            return []
        machine = self._sum_machine(message)
        return [] if machine is None else self.start(message, machine)

    def on_outcome(self, job: Job, outcome: Any) -> list[Effect]:
        """Send a finished sum to the sites that contributed, unless they were too few."""
        if not (isinstance(job, SumJob) and isinstance(outcome, Outcome)):
            return []
        self.status.count_sum(is_finished=outcome.kind == "finished")
        if outcome.kind != "finished":
            return []
        included, rejected, values = (outcome.result[k] for k in ("counted", "rejected", "values"))
        problem = (
            f"{format_names(rejected)} sent values beyond member_power_max_kw, which do not count"
        )
        service = ENVELOPES if job.is_envelope else DAY_SUMS if job.plan else LIVE_SUMS
        self.status.set_warning(service, problem if rejected else "")
        if values is None:
            return []
        scale = 1 if job.is_envelope else INPUT_SCALE
        result = SumResult(job_id(job), tuple(value / scale for value in values), len(included))
        return [Send(NodeId(site), result) for site in included]

    def _sum_machine(self, job: SumJob) -> Machine | None:
        """Return a sum's state machine; None for an envelope job that does not fit its plan."""
        deployment, lengths = self.settings.deployment, dict.fromkeys(job.sites, job.length)
        bounds = {site: self.input_bound(job, site) for site in job.sites}
        if not job.is_envelope:
            min_group_size = self.directory.group_size_min(job.sites)
            sum_query = SumQuery(
                kind="total",
                shape=(job.length,),
                min_group_size=min_group_size,
                input_bounds=bounds,
            )
            program = partial(build_program, sum_query)
        elif query := envelope_query(self.directory, job.plan, bounds):
            program = partial(envelope_program, query)
            lengths = {site: len(buses) * query.bus_length for site, buses in query.buses.items()}
        else:
            return None
        input_timeout_s = deployment.timeout_s if job.plan else _LIVE_INPUT_TIMEOUT_S
        return CommitteeMember(
            self.settings.node,
            self.sum_committee(job),
            self.directory.operator,
            program,
            clients={
                site: EnrolledClient(self.directory.verify_key(site), lengths[site])
                for site in job.sites
            },
            decryption_key=derive_decryption_key(self.signer),
            signer=self.signer,
            verify_keys=self.verify_keys(),
            randomness=SystemRandomness(),
            gateways=(),  # No node is trusted to declare a site's input missing.
            input_timeout_ns=round(input_timeout_s * 1e9),
            # A party that has all inputs must wait longer than one that still expects some.
            timeout_ns=round(max(input_timeout_s / 2, _ROUND_TIMEOUT_S) * 1e9),
        )
