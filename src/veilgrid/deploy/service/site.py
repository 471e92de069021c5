"""The service of a site process, which submits secret-shared inputs and receives the results.

The results are sums over all sites for real-time control (*live* sums every second, and *day-ahead*
sums for each plan), operating envelopes, and the statements of each billing period. A *round* is
one attempt at an MPC job, and a bill's *terms* are its public inputs.
"""

import math
from collections import Counter
from collections.abc import Callable, Collection
from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from veilgrid.control.secure_sums import encode_input
from veilgrid.deploy.node.sealed_roles import derive_encryption_key
from veilgrid.deploy.service.billing.bill_site import SiteBilling
from veilgrid.deploy.service.bills import (
    Archive,
)
from veilgrid.deploy.service.controller import Controller, Summand
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import LiveSumShortage, SiteStatus, SumJob, SumResult, job_id
from veilgrid.deploy.service.status import ServiceStatus
from veilgrid.errors import VeilgridError
from veilgrid.machine import Effect, NodeId, Send
from veilgrid.mpc import Submission
from veilgrid.mpc.inputs.client import submit
from veilgrid.mpc.session.coordinator import Gateway
from veilgrid.mpc.session.messages import RoundCall
from veilgrid.secret import SystemRandomness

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
    ) -> None:
        super().__init__(directory, connected, clock, status)
        self._controller = controller
        self._billing = SiteBilling(self, archive, lambda: self._controller.history.save())
        self._pending: dict[bytes, tuple[Summand, dict[NodeId, SumResult]]] = {}
        self._last_status_s = -math.inf
        self._last_status = SiteStatus()
        self._live_sum = self._missed_sum = b""

    def on_tick(self) -> list[Effect]:
        """Report to the operator which jobs this process is ready for."""
        now_s = self.clock()
        self.report_offline([self.directory.operator, *self.directory.parties])
        if self.directory.operator not in self.connected():
            self._controller.fallback_cause = "the operator is offline"
        status = replace(
            self._billing.readiness(),
            is_live=self._controller.live_summand() is not None,
            missed_sum=self._missed_sum,
            plans=self._controller.plans_without_sums(),
            envelopes=self._controller.plans_without_envelopes(),
        )
        if status == self._last_status and abs(now_s - self._last_status_s) < _STATUS_INTERVAL_S:
            return []
        self._last_status, self._last_status_s = status, now_s
        return [Send(self.directory.operator, status)]

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        """Handle a job, a sum or a statement. A problem with one of them stops nothing else."""
        try:
            if isinstance(message, SumResult):
                self._on_result(sender, message)
            elif isinstance(message, LiveSumShortage) and sender == self.directory.operator:
                self._controller.fallback_cause = str(message)
            elif isinstance(message, SumJob) and self.accepts(sender, message):
                return self._on_sum(message)
        except (VeilgridError, OSError) as error:
            self.status.set_failure("sums", str(error))
        return self._billing.on_message(sender, message)

    def _on_sum(self, job: SumJob) -> list[Effect]:
        controller, committee = self._controller, self.sum_committee(job)
        if self.settings.node not in job.sites:
            return []
        if job.is_envelope:
            summand = controller.take_envelope_summand(job.plan)
        elif job.plan:
            summand = controller.take_day_summand(job.plan)
        else:
            summand = controller.live_summand()
            controller.fallback_cause = "the parties do not deliver the sums"
        if summand is None or not (job.is_envelope or summand.values.size == job.length):
            return []
        encoded, bound = encode_input(summand.values), self.input_bound(job, self.settings.node)
        problem = "this process's input to a sum exceeds what member_power_max_kw allows"
        self.status.set_warning("power_limit", problem if np.abs(encoded).max() > bound else "")
        # A clipped input would make envelopes unsafe, so it is left to the parties to reject it.
        inputs = [encoded if job.is_envelope else encoded.clip(-bound, bound)]

        def submissions(call: RoundCall, session: bytes) -> list[Submission]:
            """Submit in the first round only: sums over two groups could reveal the input."""
            if not inputs:
                return []
            # The committee's members are the MPC parties that compute in this round.
            keys = [
                derive_encryption_key(self.directory.verify_key(party))
                for party in committee.names(call.members)
            ]
            secrets: dict[str, Any] = {"signer": self.signer, "randomness": SystemRandomness()}
            node, values = self.settings.node, inputs.pop()
            return [
                submit(session, node, values, degree=call.degree, encryption_keys=keys, **secrets)
            ]

        # A gateway is the state machine that submits the input when the operator starts a round.
        gateway = Gateway(committee, self.directory.operator, submissions, self.verify_keys())
        effects = self.start(job, gateway)
        if not job.plan:
            if self._live_sum in self._pending:
                self._missed_sum = self._live_sum
            self._live_sum = job_id(job)
        self._pending = {key: pending for key, pending in self._pending.items() if key in self.jobs}
        self._pending[job_id(job)] = summand, {}
        return effects

    def _on_result(self, sender: NodeId, result: SumResult) -> None:
        """Accept a sum once more parties report it than may be corrupt."""
        if result.job not in self._pending or sender not in self.directory.parties:
            return
        summand, reports = self._pending[result.job]
        reports[sender] = result
        majority_result, count = Counter(reports.values()).most_common(1)[0]
        if count > self.directory.degree and len(majority_result.values) == math.prod(
            summand.result_shape
        ):
            del self._pending[result.job]
            summand.on_sum(
                np.reshape(majority_result.values, summand.result_shape),
                majority_result.contributors,
            )
            self.status.count_sum(is_finished=True)
            self.status.set_failure("sums", "")
