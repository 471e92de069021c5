"""Drive a process's services, and its billing runs (*jobs*), over one set of connections."""

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, Final

from veilgrid.billing.machines import Roster
from veilgrid.deploy.node.sealed_roles import derive_encryption_key
from veilgrid.deploy.service.billing.bill_messages import BillJob
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.messages import Job, JobMessage, job_id
from veilgrid.deploy.service.status import OFFLINE, WARNING_DELAY_S, ServiceStatus
from veilgrid.machine import (
    START,
    Compute,
    Computed,
    Decide,
    Effect,
    Event,
    Machine,
    NodeId,
    Received,
    Send,
    SetTimer,
    TimerFired,
)

_TICK: Final = "tick"
_TICK_NS: Final = 200_000_000
_OFFLINE_TICKS_MAX: Final = 50
"""Messages are queued for a peer during this many ticks offline, as for a certificate renewal."""
_EARLY_MESSAGES_MAX: Final = 256
_CLOCK_SKEW_S: Final = 30.0


class JobHost:
    """The base class of the operator, party and site services; it runs one job at a time.

    Jobs have no journal. Instead a process accepts only jobs that are dated after its start and
    after the last one. An operator that postdates a job can replay it after a process
    has restarted quickly, but the computation then uses fresh keys and masks.

    Parameters
    ----------
    directory
        The participants, with their keys.
    connected
        Returns the peers that can be reached now.
    clock
        Returns the seconds since 1970.
    status
        Receives problems and counters.
    """

    def __init__(
        self,
        directory: Directory,
        connected: Callable[[], Collection[NodeId]],
        clock: Callable[[], float],
        status: ServiceStatus | None = None,
    ) -> None:
        self.status = status or ServiceStatus()
        self.directory, self.settings = directory, directory.settings
        self.connected, self.clock, self.signer = connected, clock, self.settings.signer()
        self.jobs: dict[bytes, tuple[Job, Machine]] = {}
        self._issued_s = clock()
        self._tick_count, self._last_seen = 0, dict[NodeId, int]()
        self._early_messages: dict[NodeId, deque[JobMessage]] = {}
        self._offline_since_s: dict[str, float] = {}

    def report_offline(self, expected: Collection[str]) -> None:
        """Warn of those of the expected peers that have not been connected for some time."""
        now_s, connected = self.clock(), self.connected()
        self._offline_since_s = {
            node: self._offline_since_s.get(node, now_s)
            for node in sorted(expected)
            if node not in connected
        }
        offline = [
            node
            for node, since_s in self._offline_since_s.items()
            if now_s - since_s > WARNING_DELAY_S
        ]
        problem = f"{', '.join(offline)} {'is' if len(offline) == 1 else 'are'} offline"
        self.status.set_warning(OFFLINE, problem if offline else "")

    def on_tick(self) -> list[Effect]:
        """Run the periodic work; this is called five times a second."""
        return []

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:  # noqa: ARG002
        """Handle a message that belongs to no running computation."""
        return []

    def on_outcome(self, job: Job, outcome: Any) -> list[Effect]:  # noqa: ARG002
        """Handle the outcome of a job's machine."""
        return []

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event. Messages to peers that stay offline are dropped as stale."""
        effects = self._dispatch(event)
        if effects:
            self._last_seen |= dict.fromkeys(self.connected(), self._tick_count)
        oldest_tick = self._tick_count - _OFFLINE_TICKS_MAX
        return [
            effect
            for effect in effects
            if not isinstance(effect, Send)
            or self._last_seen.get(effect.to, oldest_tick) > oldest_tick
        ]

    def _dispatch(self, event: Event) -> list[Effect]:
        match event:
            case TimerFired(name) if name in (START, _TICK):
                self._tick_count += 1
                return [*self.on_tick(), SetTimer(_TICK, _TICK_NS)]
            case TimerFired(name):
                key, _, timer_name = name.partition(" ")
                return self._step(bytes.fromhex(key), TimerFired(timer_name))
            case Computed(tuple() as job, value):
                return self._step(job[0], Computed(job[1], value))
            case Received(sender, JobMessage(key, message)) if key in self.jobs:
                return self._step(key, Received(sender, message))
            case Received(sender, JobMessage() as early):  # Its job may be announced later.
                self._early_messages.setdefault(sender, deque(maxlen=_EARLY_MESSAGES_MAX)).append(
                    early
                )
            case Received(sender, message):
                return self.on_message(sender, message)
        return []

    def accepts(self, sender: NodeId, job: Job) -> bool:
        """Return whether a job is the operator's, is new, and names the deployment's parties."""
        directory, latest_s = self.directory, self.clock() + _CLOCK_SKEW_S
        if sender != directory.operator or not self._issued_s < job.issued_s < latest_s:
            return False
        names = [member.name for member in job.terms.members]
        keys = tuple(map(directory.verify_key, directory.parties))
        return job.terms.party_keys == keys and sorted(names) == sorted(job.accounts)

    def start(self, job: Job, machine: Machine) -> list[Effect]:
        """Start the machine of a job, in place of the previous one."""
        key, self._issued_s = job_id(job), job.issued_s
        self.jobs = {key: (job, machine)}
        effects = self._step(key, TimerFired(START))
        for sender, queue in self._early_messages.items():
            for early in [message for message in queue if message.job == key]:
                queue.remove(early)
                effects += self._step(key, Received(sender, early.message))
        return effects

    def _step(self, key: bytes, event: Event) -> list[Effect]:
        if key not in self.jobs:
            return []
        (job, machine), effects = self.jobs[key], list[Effect]()
        for effect in machine.handle(event):
            match effect:
                case Send(to, message):
                    effects.append(Send(to, JobMessage(key, message)))
                case SetTimer(name, delay_ns):
                    effects.append(SetTimer(f"{key.hex()} {name}", delay_ns))
                case Compute():
                    effects.append(replace(effect, job=(key, effect.job)))
                case Decide(outcome):
                    effects += self.on_outcome(job, outcome)
        return effects

    def roster(self, job: BillJob) -> Roster:
        """Return the participants of a billing run."""
        directory, timeout_s = self.directory, round(self.settings.deployment.timeout_s)
        return Roster(
            run=job_id(job),
            operator=directory.operator,
            operator_key=directory.verify_key(directory.operator),
            parties=directory.parties,
            encryption_keys=tuple(
                derive_encryption_key(directory.verify_key(party)) for party in directory.parties
            ),
            member_nodes=tuple(
                dict.fromkeys(NodeId(account.node) for account in job.accounts.values())
            ),
            member_keys={
                name: directory.verify_key(account.node) for name, account in job.accounts.items()
            },
            input_timeout_s=timeout_s,
            timeout_s=timeout_s,
        )
