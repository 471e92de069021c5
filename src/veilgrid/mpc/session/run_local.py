"""One secure round with its parties and clients, played in memory or by processes."""

import hashlib
import time
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

import msgspec
import numpy as np

from veilgrid.errors import Finding, InputError, RunAborted
from veilgrid.machine import Machine, NodeId
from veilgrid.mpc import Program
from veilgrid.mpc.inputs.batch import ProgressCallback, no_progress
from veilgrid.mpc.inputs.client import Enrolled, Mailbox, Seeds, submit_with_seeds
from veilgrid.mpc.inputs.gateways import GatewayMailbox
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.messages import Submission
from veilgrid.mpc.session.coordinator import (
    Called,
    CommitteeReport,
    Concluded,
    Gateway,
    RoundCoordinator,
    RoundReport,
)
from veilgrid.mpc.session.member import CommitteeMember, digest_of_result
from veilgrid.mpc.session.messages import MEMBERS_MIN, Call, Message, Outcome, Record, Terms
from veilgrid.runtime.codec import Codec
from veilgrid.runtime.supervisor.supervisor import (
    Deployment,
    ProcessResult,
    ProcessSpec,
    run_machines,
)
from veilgrid.secret import Randomness, Secret, SeededRandomness, SystemRandomness
from veilgrid.signature import Signer, Signs

COORDINATOR: Final = NodeId("coordinator")
IN_PROCESS: Final = "one process"
PROCESSES: Final = "processes with mutual TLS on this machine"

RoundCoordinatorRecord = Called | Concluded

Input = Sequence[int] | Integers | Callable[[], Integers]
"""What a client sends, as elements, or what encodes it when it is needed."""


@dataclass(frozen=True, slots=True)
class Committee:
    """The parties of one round.

    Attributes
    ----------
    count : 3..7
    degree
        Parties that may collude without learning anything.
    session
        Fresh for every round; a message of another session is refused.
    randomness
        The system's, or seeded to replay a run.
    """

    count: int
    degree: int
    session: bytes
    randomness: Randomness

    @classmethod
    def fresh(cls, count: int, degree: int, purpose: bytes, seed: int | None) -> "Committee":
        """Return a committee with a session of its own; ``seed`` replays a run exactly."""
        randomness: Randomness = SystemRandomness() if seed is None else SeededRandomness(seed)
        return cls(count, degree, purpose + randomness.octets(16), randomness)

    @property
    def names(self) -> tuple[NodeId, ...]:
        """Return the parties' names in order."""
        return tuple(NodeId(f"party-{index}") for index in range(1, self.count + 1))


@dataclass(frozen=True, slots=True)
class NamedProgram:
    """A program that processes can be told: a top-level function and its question.

    Attributes
    ----------
    function
        Called with the question and a party's mailbox; its first parameter is annotated.
    question
        Anything msgspec can encode.
    mailbox_of
        Called with the question, returns what makes mailboxes.
    """

    function: Callable[[Any, Mailbox], Program]
    question: Any
    mailbox_of: Callable[[Any], Callable[..., Mailbox]]

    def __call__(self, mailbox: Mailbox) -> Program:
        """Return the program of one party."""
        return self.function(self.question, mailbox)

    def mailboxes(self) -> Callable[..., Mailbox]:
        """Return what makes a party's mailbox."""
        return self.mailbox_of(self.question)


@dataclass(frozen=True, slots=True)
class SecureResult:
    """What a round gave, and what it cost: wall seconds, octets sent by each process.

    Attributes
    ----------
    mode
        Where the parties ran, in words.
    rounds
        Every round that was called; more than one if a party failed and was left out.
    told
        The result as each party says it.
    seeds, client_seconds
        Of :class:`PlayedClients`, where they were played in this process.
    """

    result: dict[str, Any]
    seconds: float
    sent: Mapping[NodeId, int]
    mode: str = IN_PROCESS
    rounds: Sequence[RoundReport] = field(default=())
    told: Sequence[dict[str, Any]] = ()
    seeds: Mapping[str, Seeds] = field(default_factory=dict)
    client_seconds: float = 0.0

    @property
    def octets(self) -> int:
        """Return what all have sent together."""
        return sum(self.sent.values())

    @property
    def degree(self) -> int | None:
        """Return the degree of the round that gave the result."""
        return self.rounds[-1].degree if self.rounds else None

    @property
    def excluded(self) -> list[str]:
        """Return who was proved faulty in a round before the one that gave the result."""
        return sorted({name for one in self.rounds for name in one.culprits})


class Timing(msgspec.Struct, frozen=True):
    """How long members wait, and how long the coordinator does."""

    intake_ns: int = 5_000_000_000
    patience_ns: int = 10_000_000_000
    patience_count: int = 3

    @property
    def verdicts_ns(self) -> int:
        """Longer than any member takes to end a round in which somebody is silent."""
        return self.intake_ns + (self.patience_count + 4) * self.patience_ns


def secure_round(
    committee: Committee,
    names: Sequence[str],
    inputs: Mapping[str, Input | None],
    task: NamedProgram,
    *,
    processes: bool = False,
    timing: Timing | None = None,
    timeout_s: float = 600.0,
    told: ProgressCallback = no_progress,
) -> SecureResult:
    """Let every client send its input in shares and the parties run one program.

    If a round fails, another one runs without a party that was proved faulty, provided that the
    degree stays the same [mpc 11.4]. Four parties try each triple in turn [mpc 12].

    Parameters
    ----------
    committee
        Who computes.
    names
        Of the clients, in order.
    inputs
        By client its elements; None or absent: it sends nothing and is flagged ``missing``.
    task
        What parties compute; its result must be the same at all of them.
    processes
        Run every party as a process of its own, connected with mutual TLS.
    timing
        How long parties wait for each other.
    timeout_s
        For all rounds together, with processes.
    told
        Hears how far a long round is; not of processes.

    Raises
    ------
    RunAborted
        The parties ended without a result; names the culprit where one is known.
    InputError
        A seeded run was asked for with processes: they draw from the system only.
    """
    waits = timing or Timing()
    if processes:
        return _by_processes(committee, names, inputs, task, waits, timeout_s)
    machines, clients = _machines(committee, names, inputs, task, waits, told)
    last: list[Any] = [None, b""]
    codecs = {name: _Handed(last) for name in machines}
    started = time.perf_counter()
    results = run_machines(machines, codecs=codecs)
    seconds = time.perf_counter() - started
    done = _result(results, seconds, IN_PROCESS)
    return replace(done, seeds=clients.seeds, client_seconds=clients.seconds)


class _Handed(Codec):
    """Hands messages on as they are, for they never change: in one process nobody needs a copy.

    Parameters
    ----------
    last
        The message that is on its way and its octets, which all machines of the process share.
    """

    __slots__ = ("_last",)

    def __init__(self, last: list[Any]) -> None:
        super().__init__(Message)
        self._last = last

    def encode(self, message: Any) -> bytes:
        """Return the octets of a message, whose number is counted."""
        if self._last[0] is not message:
            self._last[:] = message, super().encode(message)
        octets: bytes = self._last[1]
        return octets

    def decode(self, body: bytes | bytearray | memoryview) -> Any:
        """Return the message in ``body``."""
        return self._last[0] if body is self._last[1] else super().decode(body)


def _result(results: Sequence[ProcessResult], seconds: float, mode: str) -> SecureResult:
    """Return what more members than could be corrupt returned alike."""
    reports = [one for each in results for one in each.outcomes if isinstance(one, CommitteeReport)]
    outcomes = [one for each in results for one in each.outcomes if isinstance(one, Outcome)]
    if not reports:
        texts = [one.stderr for one in results if one.stderr]
        raise RunAborted("; ".join(["the parties ended without a result", *texts]))
    report = reports[0]
    if report.stopped:
        reasons = [f"{one.reason}" for one in outcomes if one.reason]
        culprits = sorted({name for one in report.rounds for name in one.culprits})
        # A refusal is the whole story; otherwise say also why no further round is possible.
        is_refused = report.rounds[-1].kind == "refused" if report.rounds else False
        why = reasons[-1:] if is_refused else [*reasons[-1:], report.stopped]
        raise RunAborted("; ".join(why), ", ".join(culprits) or None)
    last = report.rounds[-1]
    told = [one.result for one in outcomes if (one.number, one.kind) == (last.number, "finished")]
    for result in told:
        if digest_of_result(result) == last.digest:
            sent = {each.node: each.octets_sent for each in results}
            return SecureResult(result, seconds, sent, mode, report.rounds, told)
    raise RunAborted("no party returned the result that the others agreed on")


# -- keys and machines ----------------------------------------------------------------------------


def _terms(committee: Committee) -> Terms:
    is_linear = 2 * committee.degree >= committee.count
    return Terms(committee.session, committee.names, committee.degree, is_linear=is_linear)


def _sender(master: bytes, client: str) -> Signer:
    return Signer(
        Secret(hashlib.sha256(b"veilgrid client key" + master + client.encode()).digest())
    )


def _enrolled(master: bytes, names: Sequence[str]) -> dict[str, Enrolled]:
    return {name: Enrolled(_sender(master, name).verify_key) for name in names}


@dataclass(slots=True)
class PlayedClients:
    """All clients of a round, played by one process.

    Attributes
    ----------
    seeds
        Of each one's last message: they take the pads off what opens to it.
    seconds
        Taken to make messages.
    """

    master: bytes = field(repr=False)
    inputs: Mapping[str, Input | None] = field(repr=False)
    box_keys: Sequence[bytes]
    randomness: Randomness
    seeds: dict[str, Seeds] = field(default_factory=dict)
    seconds: float = 0.0

    def __call__(self, call: Call, session: bytes) -> list[Submission]:
        """Return their messages, afresh for each round."""
        began, made = time.perf_counter(), []
        for client, numbers in self.inputs.items():
            if numbers is not None:
                said, self.seeds[client] = submit_with_seeds(
                    session,
                    client,
                    numbers() if callable(numbers) else numbers,
                    degree=call.degree,
                    box_keys=[self.box_keys[party_index - 1] for party_index in call.members],
                    signer=_sender(self.master, client),
                    randomness=self.randomness,
                )
                made.append(said)
        self.seconds += time.perf_counter() - began
        return made


def _silent(clients: Iterable[str], inputs: Mapping[str, Input | None]) -> list[str]:
    return [name for name in clients if inputs.get(name) is None]


def _machines(
    committee: Committee,
    names: Sequence[str],
    inputs: Mapping[str, Input | None],
    task: NamedProgram,
    waits: Timing,
    told: ProgressCallback,
) -> tuple[dict[NodeId, Machine], PlayedClients]:
    from nacl.public import PrivateKey

    draw = committee.randomness.octets
    terms, master = _terms(committee), draw(32)
    boxes = [PrivateKey(draw(32)) for _ in committee.names]
    signers = {name: Signer(Secret(draw(32))) for name in (*committee.names, COORDINATOR)}
    keys = {name: signer.verify_key for name, signer in signers.items()}
    clients = _enrolled(master, names)
    public = [bytes(box.public_key) for box in boxes]
    made = PlayedClients(
        master, {name: inputs.get(name) for name in names}, public, committee.randomness
    )
    kind = task.mailboxes()

    def mailbox_of(party: int, *about: Any) -> Mailbox:
        made = kind(party, *about)
        if party == 1 and isinstance(made, GatewayMailbox):
            made.told = told
        return made

    machines: dict[NodeId, Machine] = {
        name: CommitteeMember(
            name,
            terms,
            COORDINATOR,
            task,
            clients=clients,
            box_key=Secret(bytes(box)),
            signer=signers[name],
            verify_keys=keys,
            randomness=committee.randomness,
            intake_ns=waits.intake_ns,
            patience_ns=waits.patience_ns,
            patience_count=waits.patience_count,
            mailbox_of=mailbox_of,
        )
        for name, box in zip(committee.names, boxes, strict=True)
    }
    machines[COORDINATOR] = RoundCoordinator(
        COORDINATOR,
        terms,
        signer=signers[COORDINATOR],
        verify_keys=keys,
        gateway=Gateway(terms, COORDINATOR, made, keys, _silent(names, inputs)),
        patience_ns=waits.verdicts_ns,
    )
    return machines, made


# -- processes ------------------------------------------------------------------------------------


class MemberArguments(msgspec.Struct, frozen=True):
    """What a party's process is told."""

    terms: Terms
    task: str
    question: msgspec.Raw
    clients: dict[str, bytes]
    box_key: bytes
    timing: Timing
    mailbox: str


class RoundCoordinatorArguments(msgspec.Struct, frozen=True):
    """What the process of the coordinator and its clients is told."""

    terms: Terms
    master: bytes
    inputs: dict[str, bytes | None]
    box_keys: list[bytes]
    timing: Timing


def build_member(
    me: NodeId,
    arguments: MemberArguments,
    records: Sequence[Record],
    randomness: Randomness,
    signer: Signs,
    verify_keys: Mapping[NodeId, bytes],
) -> CommitteeMember:
    """Make one party; a factory for :mod:`veilgrid.runtime.supervisor.supervisor`."""
    from veilgrid.mpc.session.workload import warm_up
    from veilgrid.runtime.supervisor.control import load_name

    warm_up()
    function = load_name(arguments.task)
    hints = [hint for name, hint in typing.get_type_hints(function).items() if name != "return"]
    question = msgspec.msgpack.decode(arguments.question, type=hints[0])
    clients = {name: Enrolled(key) for name, key in arguments.clients.items()}
    task = NamedProgram(function, question, load_name(arguments.mailbox))
    return CommitteeMember(
        me,
        arguments.terms,
        COORDINATOR,
        task,
        clients=clients,
        box_key=Secret(arguments.box_key),
        signer=signer,
        verify_keys=verify_keys,
        randomness=randomness,
        records=records,
        intake_ns=arguments.timing.intake_ns,
        patience_ns=arguments.timing.patience_ns,
        patience_count=arguments.timing.patience_count,
        mailbox_of=task.mailboxes(),
    )


def build_coordinator(
    me: NodeId,
    arguments: RoundCoordinatorArguments,
    records: Sequence[RoundCoordinatorRecord],
    randomness: Randomness,
    signer: Signs,
    verify_keys: Mapping[NodeId, bytes],
) -> RoundCoordinator:
    """Build the coordinator with all clients. The process supervisor calls this factory."""
    terms = arguments.terms
    inputs = {
        name: None if one is None else np.frombuffer(one, np.int64)
        for name, one in arguments.inputs.items()
    }
    made = PlayedClients(arguments.master, inputs, arguments.box_keys, randomness)
    return RoundCoordinator(
        me,
        terms,
        signer=signer,
        verify_keys=verify_keys,
        gateway=Gateway(terms, me, made, verify_keys, _silent(inputs, inputs)),
        records=records,
        patience_ns=arguments.timing.verdicts_ns,
    )


def _path(function: Callable[..., Any]) -> str:
    return f"{function.__module__}:{function.__qualname__}"


def round_specs(
    committee: Committee,
    names: Sequence[str],
    inputs: Mapping[str, Input | None],
    task: NamedProgram,
    waits: Timing,
) -> list[ProcessSpec]:
    """Return the processes of one secure round: the parties, and who plays all clients."""
    from nacl.public import PrivateKey

    draw, terms = committee.randomness.octets, _terms(committee)
    master = draw(32)
    boxes = [PrivateKey(draw(32)) for _ in committee.names]
    clients = {name: one.verify_key for name, one in _enrolled(master, names).items()}
    question = msgspec.Raw(msgspec.msgpack.encode(task.question))
    name = _path(task.function)
    mailbox = _path(task.mailbox_of)
    specs = [
        ProcessSpec(
            node=party,
            factory="veilgrid.mpc.session.run_local:build_member",
            messages="veilgrid.mpc.session.messages:Message",
            records="veilgrid.mpc.session.messages:Record",
            arguments=MemberArguments(terms, name, question, clients, bytes(box), waits, mailbox),
        )
        for party, box in zip(committee.names, boxes, strict=True)
    ]
    given = {client: inputs.get(client) for client in names}
    told = {
        client: None
        if one is None
        else np.asarray(one() if callable(one) else one, np.int64).tobytes()
        for client, one in given.items()
    }
    public = [bytes(box.public_key) for box in boxes]
    coordinator = ProcessSpec(
        node=COORDINATOR,
        role="coordinator",
        factory="veilgrid.mpc.session.run_local:build_coordinator",
        messages="veilgrid.mpc.session.messages:Message",
        records="veilgrid.mpc.session.run_local:RoundCoordinatorRecord",
        arguments=RoundCoordinatorArguments(terms, master, told, public, waits),
    )
    return [*specs, coordinator]


def _by_processes(
    committee: Committee,
    names: Sequence[str],
    inputs: Mapping[str, Input | None],
    task: NamedProgram,
    waits: Timing,
    timeout_s: float,
) -> SecureResult:
    if committee.randomness.is_deterministic:
        problem = "a run with a seed replays in one process only: processes draw from the system"
        raise InputError([Finding("--seed", problem, "leave out --seed or --processes")])
    specs = round_specs(committee, names, inputs, task, waits)
    parties = [spec.node for spec in specs if spec.node != COORDINATOR]
    with Deployment(specs) as deployment:
        deployment.start()

        def is_over() -> bool:
            alive = sum(deployment.is_running(node) for node in parties)
            return (
                bool(deployment.outcomes(COORDINATOR))
                or not deployment.is_running(COORDINATOR)
                or alive < MEMBERS_MIN
            )

        deployment.wait_until(is_over, timeout_s)
        results = deployment.stop(Outcome | CommitteeReport | str)
    seconds = max(one.seconds for one in results)
    return _result(results, seconds, PROCESSES)
