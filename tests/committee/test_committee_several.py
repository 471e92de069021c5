"""Several questions of one committee: each has its own rounds, and one reading serves them all."""

from typing import Any

import msgspec
import numpy as np
import pytest

from tests.committee.test_standing_committee import readings
from tests.support.standing_committee import COORDINATOR, Played, parties_of, signer_of
from veilgrid.committee import party
from veilgrid.committee.config import (
    NamedQuestion,
    QuestionsFile,
    SourceEntry,
    agreed_on,
    questions_of,
)
from veilgrid.committee.config_checks import check_committee
from veilgrid.committee.messages import Published, RollCall
from veilgrid.committee.multiplexer import (
    QueryMultiplexer,
    QuestionMessage,
    QuestionRecord,
    records_of,
    retention_for,
)
from veilgrid.committee.reputation import ReputationsUpdated
from veilgrid.errors import ConfigError
from veilgrid.machine import (
    START,
    Effect,
    Event,
    Machine,
    NodeId,
    Persist,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from veilgrid.runtime.in_memory import InMemory

COUNT = 8
ALL_PARTIES = [NodeId(f"p{k}") for k in range(1, 4)]


def file_with(*questions: NamedQuestion) -> QuestionsFile:
    source = tuple(
        SourceEntry(
            name=f"meter-{k}",
            tier="household" if k < 6 else "dso",
            lower=-5,
            upper=12,
            invitation=signer_of(f"invitation {k}").verify_key.hex(),
        )
        for k in range(COUNT)
    )
    return QuestionsFile(format=1, question=questions, source=source)


def asked(name: str, function: str, **more: Any) -> NamedQuestion:
    return NamedQuestion(name=name, function=function, **{"every_s": 60, "window_s": 2.0, **more})


def test_each_question_is_answered_for_its_own_sources() -> None:
    """Rounds of all run at the same time, between the same parties."""
    load_, usual = asked("load", "sum"), asked("usual", "median", tiers=("household",))
    agreed = agreed_on("street", questions_of(file_with(load_, usual)), ALL_PARTIES, 1)
    said = [readings(1, COUNT), readings(2, COUNT)]
    played = {
        name: Played(one, [{who: sent[who] for who in one.rows} for sent in said])
        for name, one in agreed.items()
    }
    makes = {name: parties_of(one) for name, one in agreed.items()}
    everyone: dict[NodeId, Machine] = {
        party_index: QueryMultiplexer({name: make[party_index](()) for name, make in makes.items()})
        for party_index in ALL_PARTIES
    }
    memory = InMemory({**everyone, COORDINATOR: QueryMultiplexer(played)})
    memory.run(lambda: all(one.at < len(one.intervals) for one in played.values()))
    for name in (COORDINATOR, *ALL_PARTIES):
        found = {
            (one.question, one.what.number): msgspec.json.decode(one.what.line)["figure"]
            for one in memory.outcomes[name]
            if isinstance(one.what, Published)
        }
        assert set(found) == {("load", 1), ("load", 2), ("usual", 1), ("usual", 2)}
        for (question, number), figure in found.items():
            sent = list(said[number - 1].values())
            oracle = np.sum(sent) if question == "load" else np.median(sent[:6])
            assert figure["value"] == pytest.approx(oracle, abs=1e-5)
            assert (figure["committee"], figure["question"]) == ("street", question)


class Speaking:
    """Says and keeps something whatever happens."""

    def handle(self, event: Event) -> list[Effect]:  # noqa: ARG002
        return [
            Send(ALL_PARTIES[0], RollCall(1)),
            Persist(ReputationsUpdated(2)),
            SetTimer("later", 3),
        ]


def test_an_only_question_says_and_keeps_what_it_did_before_there_were_several() -> None:
    """A folder of an earlier version goes on: its frames and its journal have no names in them."""
    only = QueryMultiplexer({"": Speaking()}).handle(TimerFired(START))
    assert only == [
        Send(ALL_PARTIES[0], RollCall(1)),
        Persist(ReputationsUpdated(2)),
        SetTimer("/later", 3),
    ]
    assert QueryMultiplexer({"": Speaking()}).handle(TimerFired("/later")) == only
    named = QueryMultiplexer({"load": Speaking()}).handle(TimerFired(START))
    assert named[:2] == [
        Send(ALL_PARTIES[0], QuestionMessage("load", RollCall(1))),
        Persist(QuestionRecord("load", ReputationsUpdated(2))),
    ]
    assert (
        QueryMultiplexer({"load": Speaking()}).handle(
            Received(ALL_PARTIES[0], QuestionMessage("else", RollCall(1)))
        )
        == []
    )


def test_a_journal_keeps_what_each_question_needs() -> None:
    """Records of one question are never read by another."""
    records = [
        QuestionRecord("a", ReputationsUpdated(1)),
        QuestionRecord("b", ReputationsUpdated(5)),
        QuestionRecord("a", ReputationsUpdated(2)),
        ReputationsUpdated(9),
    ]
    kept = retention_for(("a", "b"), party.records_to_retain)(records)
    assert kept == [
        QuestionRecord("a", ReputationsUpdated(2)),
        QuestionRecord("b", ReputationsUpdated(5)),
    ]
    assert records_of("a", kept) == [ReputationsUpdated(2)]
    assert records_of("", records) == [ReputationsUpdated(9)]


def test_what_is_wrong_with_questions_is_said_at_once() -> None:
    several = file_with(
        asked("load", "mean", tiers=("street",)),
        asked("load", "median", sources=("meter-9",), every_s=7),
        asked("../x", "sum"),
        asked("few", "sum", sources=("meter-1",)),
    )
    with pytest.raises(ConfigError) as caught:
        check_committee(several, "committee.toml")
    found = [(one.where, one.problem) for one in caught.value.findings]
    assert ("committee.toml, question load, key tiers", "has 'street'") in found
    assert (
        "committee.toml, question load, key sources",
        "has 'meter-9', which is not a source",
    ) in (found)
    assert ("committee.toml, question ../x, key name", "is '../x'") in found
    assert ("committee.toml, question load, key every_s", "is 7") in found
    assert ("committee.toml, question few, key source", "1 sources, at least 2 are needed") in found
