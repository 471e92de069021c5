"""The long-running process of a committee's party or coordinator."""

import logging
import math
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

from veilgrid.committee import coordinator, party
from veilgrid.committee.config import (
    CAPACITY,
    MARKET,
    Agreed,
    agreed_on,
    questions_of,
    read_questions,
)
from veilgrid.committee.config_checks import check_committee
from veilgrid.committee.coordinator import CommitteeCoordinator
from veilgrid.committee.messages import (
    CoordinatorRecord,
    Due,
    Failed,
    Lapsed,
    Message,
    PartyRecord,
    Published,
    RoundClosed,
    RoundOpened,
    RoundOver,
    SourceAnswer,
)
from veilgrid.committee.multiplexer import (
    QueryMultiplexer,
    QuestionEvent,
    QuestionMessage,
    QuestionRecord,
    records_of,
    retention_for,
)
from veilgrid.committee.party import CommitteeParty
from veilgrid.committee.server.http_api import SourceApi, clocks
from veilgrid.committee.server.mqtt import FigureTopics
from veilgrid.committee.server.results_log import ResultsLog, figure_in, summarise_result
from veilgrid.deploy.node.health import Board
from veilgrid.deploy.node.role import names_of
from veilgrid.deploy.node.sealed_roles import box_key_of
from veilgrid.deploy.node.serve import Manners, Part, serve
from veilgrid.deploy.settings import Settings
from veilgrid.machine import Machine, NodeId, Received
from veilgrid.mpc.session.messages import MEMBERS_MIN, Outcome
from veilgrid.mpc.session.run_local import Timing
from veilgrid.mpc.session.workload import warm_up
from veilgrid.runtime.driver import run_guarded
from veilgrid.runtime.node import NodeProcess, until_fatal
from veilgrid.secret import SystemRandomness

FIGURES: Final = "figures"
_PATIENCE_COUNT: Final = 2
_PARTS: Final = ("call", "readings", "computation")
_log = logging.getLogger("veilgrid.node")


def agreed_of(settings: Settings) -> dict[str, Agreed]:
    """Return the shared configuration of each query from the process's files.

    Raises
    ------
    ConfigError
        Lists all errors in the queries and their sources.
    SetupError
        The file is missing or differs from the one that the committee agreed on.
    """
    path, deployment = settings.register_path, settings.deployment
    file = read_questions(settings.register_octets().decode(errors="replace"), str(path))
    check_committee(file, str(path))
    party_names = [NodeId(name) for name in names_of(settings, "party")]
    degree = deployment.degree or (len(party_names) - 1) // 2
    return agreed_on(
        deployment.name, questions_of(file), party_names, degree, deployment.degree_min
    )


def timing_of(settings: Settings, agreed: Agreed) -> Timing:
    """Return the parties' timeouts for sources and for each other."""
    patience_s = settings.deployment.patience_s
    return Timing(
        intake_ns=int((agreed.file.window_s + patience_s) * 1e9),
        patience_ns=int(patience_s * 1e9 / _PATIENCE_COUNT),
        patience_count=_PATIENCE_COUNT,
    )


@dataclass(slots=True)
class CommitteeProcess:
    """A committee process that runs until it is stopped.

    Attributes
    ----------
    wait_s
        Timeout for the other organisations at startup.
    out
        Folder for the results log; None means ``figures`` next to the deployment file.
    """

    settings: Settings
    board: Board
    wait_s: float
    out: Path | None = None
    _moments_s: dict[str, list[float]] = field(default_factory=dict)

    def run(self) -> int:
        """Return the exit code: 0 after a stop."""
        settings, questions = self.settings, agreed_of(self.settings)
        folder = self.out or settings.deployment_path.parent / FIGURES
        file = ResultsLog(folder / f"{settings.node}.jsonl")
        self.board.lines.extend(file.recent)
        intake = None
        if settings.me.role == "coordinator":
            answer_s = max(
                query.file.window_s + timing_of(settings, query).verdicts_ns / 1e9
                for query in questions.values()
            )
            port = settings.me.source_port or 0
            address = settings.listen_host, port, answer_s
            keys = {str(node): key for node, key in _keys(settings).items()}
            intake = SourceApi(settings.node, questions, settings.credentials, *address, keys)
        part = _part(settings, questions, intake)
        broker = settings.broker
        topics = None if broker is None else FigureTopics(broker, _log.warning)
        if topics is not None:
            for line in file.recent:
                topics.publish(line, figure_in(line))

        async def main() -> int:
            manners = Manners(
                wait_s=self.wait_s,
                linger_s=0.0,
                stays=True,
                tell=lambda text, is_bad: _log.log(30 if is_bad else 20, "%s", text),
                on_outcome=partial(self._on_outcome, file, intake, topics),
                board=self.board,
            )
            await serve(settings, part, manners)
            return 0

        try:
            return run_guarded(until_fatal(main()))
        finally:
            if topics is not None:
                topics.close()

    def _time(self, question: str, outcome: object) -> None:
        """Measure the parts of a round at the coordinator, from the end of its interval."""
        moments = self._moments_s.setdefault(question, [])
        match outcome:
            case RoundOpened(opening):
                moments[:] = opening.time_s, time.time()
            case RoundClosed():
                moments.append(time.time())
            case Published() if len(moments) == len(_PARTS):
                spans = [end - start for start, end in pairwise([*moments, time.time()])]
                parts = dict(zip(_PARTS, spans, strict=True))
                self.board.update(round_s={**self.board.status.round_s, question: parts})

    def _on_outcome(
        self,
        file: ResultsLog,
        intake: SourceApi | None,
        topics: FigureTopics | None,
        concerning: QuestionEvent,
    ) -> None:
        question, outcome = concerning.question, concerning.what
        head = f"{question}: " if question else ""
        self._time(question, outcome)
        match outcome:
            case Published(number, line):
                if file.write(line, question, number):
                    result = figure_in(line)
                    _log.info("%s%s", head, summarise_result(result))
                    self.board.figure(line, result["time"])
                    if topics is not None:
                        topics.publish(line, result)
            case Failed(_, reason, is_final):
                _log.warning("%s%s", head, f"no figure: {reason}" if is_final else reason)
                if is_final:
                    failed = self.board.status.intervals_failed + 1
                    self.board.update(intervals_failed=failed)
                    if intake is not None:
                        intake.hear(question, outcome)
            case RoundOpened() | SourceAnswer() | RoundOver() | RoundClosed() | Lapsed() if (
                intake is not None
            ):
                if isinstance(outcome, SourceAnswer) and outcome.answer.reason in (
                    "late",
                    "refused",
                ):
                    _log.warning("%s%s: %s", head, outcome.source, outcome.answer.detail)
                intake.hear(question, outcome)
            case Outcome(number, _, kind, _, reason, culprits) if kind in ("silent", "cheated"):
                who = ", ".join(culprits) or "somebody"
                why = reason or "failed"
                _log.warning("%sround %d: %s (%s: %s)", head, number, why, kind, who)


async def _keep_time(me: NodeId, questions: Mapping[str, Agreed], member: NodeProcess) -> None:
    """Post the local time to a party's machine, so that it need not trust the coordinator's."""

    def post(due: QuestionEvent) -> None:
        member.post(Received(me, due))

    for name, agreed in questions.items():
        every_s = agreed.file.every_s
        post(QuestionEvent(name, Due(math.floor(time.time() / every_s) * every_s)))
    await clocks(questions, post)


def _part(settings: Settings, questions: Mapping[str, Agreed], intake: SourceApi | None) -> Part:
    """Return a process's role: its state machines, record types and background tasks."""
    is_party = intake is None
    make = _party if is_party else _coordinator
    of_one = party.records_to_retain if is_party else coordinator.records_to_retain

    def build(records: Sequence[Any]) -> Machine:
        if is_party:
            _warm_up(questions)
        return QueryMultiplexer(
            {
                name: make(settings, agreed, records_of(name, records))
                for name, agreed in questions.items()
            }
        )

    return Part(
        day=settings.deployment.name,
        messages=(Message, QuestionMessage),
        records=(PartyRecord if is_party else CoordinatorRecord, QuestionRecord),
        build=build,
        peers=frozenset({"coordinator", "party"}),
        quorum=("party", MEMBERS_MIN),
        needed=frozenset({"coordinator"}),
        is_end=lambda _: False,
        kept=retention_for(questions, of_one),
        beside=partial(_keep_time, settings.node, questions) if intake is None else intake.run,
        what="the committee",
        state="computing",
    )


def _warm_up(questions: Mapping[str, Agreed]) -> None:
    """Load compiled kernels before anybody waits for this party."""
    if any(query.file.function in (CAPACITY, MARKET) for query in questions.values()):
        from veilgrid.analytics.market.workload import warm_up_rounds

        warm_up_rounds()
    else:
        warm_up()


def _keys(settings: Settings) -> dict[NodeId, bytes]:
    return {
        NodeId(process.node): bytes.fromhex(process.verify_key)
        for process in settings.deployment.process
    }


def _coordinator(settings: Settings, agreed: Agreed, records: Sequence[Any]) -> Machine:
    return CommitteeCoordinator(
        settings.node,
        agreed,
        signer=settings.signer(),
        verify_keys=_keys(settings),
        records=records,
        timing=timing_of(settings, agreed),
    )


def _party(settings: Settings, agreed: Agreed, records: Sequence[Any]) -> Machine:
    signer = settings.signer()
    return CommitteeParty(
        settings.node,
        agreed,
        NodeId(names_of(settings, "coordinator")[0]),
        signer=signer,
        verify_keys=_keys(settings),
        box_key=box_key_of(signer),
        randomness=SystemRandomness(),
        records=records,
        timing=timing_of(settings, agreed),
    )
