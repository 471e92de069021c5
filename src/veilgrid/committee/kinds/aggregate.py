"""The functions of ``veilgrid aggregate`` as queries of the committee service [analytics 3]."""

from collections.abc import Iterator
from typing import Final

from veilgrid.analytics.aggregate.program import AggregateQuery
from veilgrid.analytics.aggregate.query import AggregateSpec, Source
from veilgrid.analytics.dp.aggregate import NoisyAggregateQuery
from veilgrid.analytics.local_committee import CommitteeConfig
from veilgrid.analytics.query import Query
from veilgrid.committee.daily_releases import releases_per_day
from veilgrid.committee.definition import SingleQueryFile
from veilgrid.committee.kinds.kind import QueryKind
from veilgrid.errors import Finding, InputError
from veilgrid.mpc.session.messages import CommitteeTerms

_UNWEIGHTED: Final = ("sum", "mean", "variance")


def _check_aggregate(file: SingleQueryFile, where: str) -> Iterator[Finding]:
    if file.rating is not None and not file.rating > 0:
        yield Finding(f"{where}, key rating", f"is {file.rating:g}, must be above 0")
    if file.on_request and file.epsilon is not None:
        problem = "is not offered with epsilon: noise is planned for the intervals of a day"
        yield Finding(f"{where}, key on_request", problem, "leave one out")
    if file.learns and file.epsilon is not None:
        yield Finding(f"{where}, key learns", "is not offered with epsilon", "leave one out")
    if file.learns and file.function in _UNWEIGHTED:
        problem = f"all sources weigh the same in a {file.function}"
        yield Finding(f"{where}, key learns", problem, "ask for weighted-mean or trimmed-mean")
    try:
        _build_spec(file)
    except InputError as error:
        for finding in error.findings:
            location = f"{where}, key {finding.where.removeprefix('--')}"
            yield Finding(location, finding.problem, finding.advice)


def _build_spec(file: SingleQueryFile) -> AggregateSpec:
    return AggregateSpec(
        function=file.function,
        level=file.level,
        trim=file.trim,
        side=file.side,
        confidence=file.confidence,
        count_min=file.minimum,
        tracks_reputation=file.learns,
        rating=file.rating,
    )


def _build_aggregate_query(file: SingleQueryFile, terms: CommitteeTerms) -> Query:
    sources = tuple(
        Source(entry.name, entry.tier, entry.lower, entry.upper, entry.baseline, entry.reliability)
        for entry in file.source
    )
    if file.epsilon is None:
        return AggregateQuery(_build_spec(file), sources)
    committee = CommitteeConfig(parties=len(terms.parties), degree=terms.degree)
    releases = releases_per_day(file.every_s)
    return NoisyAggregateQuery(
        _build_spec(file), sources, committee, file.epsilon, file.delta, releases
    )


KIND: Final = QueryKind(
    ("hold_s", "level", "trim", "rating", "epsilon", "delta", "learns"),
    _check_aggregate,
    _build_aggregate_query,
)
