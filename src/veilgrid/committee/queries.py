"""What a standing committee computes in each round: a figure as it is, or one with noise."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from typing import Any, Final, Protocol

from veilgrid.analytics.aggregate.program import AggregateRound, planned_program
from veilgrid.analytics.aggregate.query import (
    AggregateAnswer,
    Question,
    RoundPlan,
    Source,
    answer_of,
)
from veilgrid.analytics.dp import program as privacy_bulk
from veilgrid.analytics.dp.query import PrivateRound
from veilgrid.analytics.dp.run import (
    Privacy,
    Where,
    before_release,
    private_answer,
    private_question,
)
from veilgrid.analytics.reputation.update import conduct_of, reliabilities_of, standings_after
from veilgrid.analytics.reputation.weights import TrustSettings
from veilgrid.committee.reputation import Standings, written
from veilgrid.mpc import Mailbox, Program
from veilgrid.mpc.inputs.layout import Layout

DAY_S: Final = 86_400
_REPEATED: Final = 20
"""One round in so many may be repeated without cost to the next ones."""


class Computation(Protocol):
    """What parties and sources need to know of a figure.

    Attributes
    ----------
    layout
        What every source sends.
    scale
        Steps a unit.
    edges
        Of the histogram, in steps; empty without one.
    remarks
        What a person should know before anything is computed.
    """

    scale: float
    edges: tuple[int, ...]
    remarks: list[str]

    @property
    def layout(self) -> Layout:
        """Return what every source sends."""
        ...

    def usual(self, row: int) -> float:
        """Return what a source divides its reading by."""
        ...

    def program(self, mailbox: Mailbox, standings: Standings) -> Program:
        """Return the computation of one party, given what is remembered of sources."""
        ...

    def answer(
        self, result: Mapping[str, Any], standings: Standings
    ) -> tuple[AggregateAnswer | None, dict[str, Any]]:
        """Return the figure, if it can be compared with a rating, and what is told of it."""
        ...


class Exact:
    """A figure of the readings as they are; watched, it weighs sources by their past."""

    def __init__(self, question: Question, sources: Sequence[Source]) -> None:
        self._round = AggregateRound(question=question, sources=tuple(sources))
        self._names = [one.name for one in sources]
        self._plan = self._round.plan()
        self.scale, self.layout = self._plan.scale, self._plan.layout
        self.remarks: list[str] = []
        edges = self._plan.edges
        self.edges: tuple[int, ...] = () if edges is None else tuple(edges.tolist())

    def usual(self, row: int) -> float:
        """Return what a source divides its reading by; 1 without baselines."""
        return 1.0 if self._plan.usual is None else float(self._plan.usual[row])

    def _weighed(self, standings: Standings) -> RoundPlan:
        """Return the plan with the weights that follow from the past."""
        if not self._round.question.is_watched:
            return self._plan
        given = [one.reliability for one in self._round.sources]
        known = reliabilities_of(self._names, standings, self._round.settings, given)
        return replace(self._round, reliabilities=tuple(known)).plan()

    def program(self, mailbox: Mailbox, standings: Standings) -> Program:
        """Return the computation of one party, given what is remembered of sources."""
        return planned_program(self._weighed(standings), mailbox)

    def answer(
        self, result: Mapping[str, Any], standings: Standings
    ) -> tuple[AggregateAnswer, dict[str, Any]]:
        """Return the figure, and what is told of it and, if watched, of its sources."""
        found = answer_of(self._weighed(standings), result)
        learnt = {}
        if self._round.question.is_watched:
            conducts = conduct_of(self._names, result)
            after = standings_after(standings, conducts, self._round.settings)
            learnt = {"standings": written(after)}
        return found, {
            **learnt,
            "value": found.value,
            "risk_adjusted": found.risk_adjusted,
            "confidence_interval": list(found.interval) if found.interval else None,
            "accepted": len(result["counted"]),
        }


class Private:
    """A figure with noise, which the parties draw together and nobody knows.

    Parameters
    ----------
    epsilon, delta
        What all figures of a day together may tell of one source.
    releases
        Rounds a day that share it.
    """

    def __init__(
        self,
        question: Question,
        sources: Sequence[Source],
        where: Where,
        epsilon: float,
        delta: float | None,
        releases: int,
    ) -> None:
        self._question, self.releases = question, releases
        privacy = Privacy(epsilon=epsilon, delta=delta, releases=releases)
        self.scale, self._asked = private_question(
            sources, question, privacy, where, TrustSettings()
        )
        self.edges = self._asked.edges
        self.remarks = before_release(self._asked, self.scale, where)

    @cached_property
    def layout(self) -> Layout:
        """Return what every source sends."""
        return privacy_bulk.layout_of(self._asked)

    def usual(self, row: int) -> float:  # noqa: ARG002 - the same for all
        """Return what a source divides its reading by."""
        return 1.0

    def program(self, mailbox: Mailbox, standings: Standings) -> Program:  # noqa: ARG002
        """Return the computation of one party."""
        told = PrivateRound(self._asked, self._question.count_min)
        return privacy_bulk.program_of(told, mailbox)

    def answer(
        self,
        result: Mapping[str, Any],
        standings: Standings,  # noqa: ARG002 - noise is planned for fixed weights
    ) -> tuple[AggregateAnswer, dict[str, Any]]:
        """Return the figure, and what is told of it and of its noise."""
        told = private_answer(self._question, self._asked, self.scale, result)
        interval, (low, high) = told["confidence_interval"], told["reach"]
        found = AggregateAnswer(
            told["value"],
            None if interval is None else (interval[0], interval[1]),
            told["risk_adjusted"],
            (low, high),
            told["influence"],
        )
        named = ("value", "risk_adjusted", "confidence_interval", "accepted", "privacy")
        return found, {name: told[name] for name in named}


def releases_a_day(every_s: int) -> int:
    """Return how many rounds share the privacy of a day: its intervals, and some repeated."""
    count = DAY_S // every_s
    return count + max(count // _REPEATED, 2)
