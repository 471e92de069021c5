"""The shared configuration of a committee: its queries, sources and schedule.

In options, files and JSON, a query is called ``question``. A committee is a set of MPC parties,
each run by an organisation, and has one unnamed query or several named ones.
"""

import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from fractions import Fraction
from functools import cached_property
from typing import Any, Final, Literal

import msgspec
import numpy as np

from veilgrid.analytics.aggregate.confidence import DEFAULT_CONFIDENCE, Side
from veilgrid.analytics.aggregate.program import AggregateQuery
from veilgrid.analytics.aggregate.query import AggregateSpec, Source
from veilgrid.analytics.dp.aggregate import NoisyAggregateQuery
from veilgrid.analytics.local_committee import CommitteeConfig
from veilgrid.analytics.market.query import MarketQuery, PriceGrid
from veilgrid.analytics.query import Query
from veilgrid.committee.daily_releases import releases_per_day
from veilgrid.config import load
from veilgrid.errors import invariant
from veilgrid.machine import NodeId
from veilgrid.mpc.inputs.layout import Number
from veilgrid.mpc.session.messages import CommitteeTerms
from veilgrid.source.messages import OrderEncoding, ReadingEncoding, signing_name

FORMAT: Final = 1
CAPACITY: Final = "capacity"
MARKET: Final = "market"


class SourceEntry(msgspec.Struct, frozen=True, kw_only=True):
    """The public description of a source.

    Attributes
    ----------
    lower, upper
        The bounds of its reading.
    baseline, reliability
        Its expected reading, and a factor between 0 and 1 for its weight; None if unknown.
    invitation : 64 hexadecimal digits
        The public key of its credential file, which certifies the key that the source generates.
    failure : (scenario,), 0..1
        For ``capacity``: its failure probability in each scenario.
    """

    name: str
    tier: str
    lower: float
    upper: float
    baseline: float | None = None
    reliability: float | None = None
    failure: tuple[float, ...] = ()
    invitation: str


class QueryDefinition(msgspec.Struct, frozen=True, kw_only=True):
    """The definition of a query in ``committee.toml``.

    Attributes
    ----------
    function
        A function of ``veilgrid aggregate``, or ``capacity`` or ``market``.
    level, trim, side, confidence, minimum
        The level of a quantile or CVaR, the fraction trimmed at each end, the side and level of the
        confidence bound, and the number of valid readings without which nothing is revealed.
    rating
        Rating of the transformer or line, with which the result is compared.
    epsilon, delta
        The differential-privacy guarantee of all results of a day together.
    learns
        Whether sources are weighted by their reputation from past rounds.
    every_s
        Length of an interval, each of which has one result.
    window_s
        Time after the end of an interval during which readings are accepted.
    hold_s
        Time for which a reading stays valid unless it is replaced; None for a single round.
    on_request
        Whether an organisation may request a result between two intervals.
    scenarios, chances
        For ``capacity``: the names and probabilities of the common-shock scenarios.
    step
        For ``capacity``: a value in kW of which all capacities are multiples.
    price_lower, price_upper, price_step
        For ``market``: the price range and the tick size.
    rule
        For ``market``: the pricing rule; if empty, it is selected from the number of sources.
    """

    function: str
    every_s: int
    window_s: float
    hold_s: int | None = None
    level: float | None = None
    trim: float | None = None
    side: Side = "upper"
    confidence: float = DEFAULT_CONFIDENCE
    minimum: int = 2
    rating: float | None = None
    epsilon: float | None = None
    delta: float | None = None
    learns: bool = False
    on_request: bool = False
    scenarios: tuple[str, ...] = ()
    chances: tuple[float, ...] = ()
    step: float | None = None
    price_lower: float | None = None
    price_upper: float | None = None
    price_step: float | None = None
    rule: Literal["", "uniform-price", "trade-reduction"] = ""

    def aggregate_spec(self) -> AggregateSpec:
        """Return the aggregate to compute, if the function is one of ``veilgrid aggregate``.

        Raises
        ------
        InputError
            The function or its options are not supported.
        """
        return AggregateSpec(
            function=self.function,
            level=self.level,
            trim=self.trim,
            side=self.side,
            confidence=self.confidence,
            count_min=self.minimum,
            tracks_reputation=self.learns,
        )


class SingleQueryFile(QueryDefinition, frozen=True, kw_only=True):
    """One query and its sources, as in a ``committee.toml`` without ``[[question]]``."""

    format: int
    source: tuple[SourceEntry, ...]


class NamedQuery(QueryDefinition, frozen=True, kw_only=True):
    """One of several named queries.

    Attributes
    ----------
    tiers, sources
        The participants: the sources of these tiers and the named sources. If neither is given, all
        sources take part.
    """

    name: str
    tiers: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()

    def includes(self, source: SourceEntry) -> bool:
        """Return whether a source takes part."""
        is_unrestricted = not self.tiers and not self.sources
        return is_unrestricted or source.tier in self.tiers or source.name in self.sources


class MultiQueryFile(msgspec.Struct, frozen=True, kw_only=True):
    """The contents of a ``committee.toml`` with several queries, one per ``[[question]]`` table."""

    format: int
    question: tuple[NamedQuery, ...]
    source: tuple[SourceEntry, ...]


QueryFiles = Mapping[str, SingleQueryFile]
"""Each query with its sources, by name. A committee's only query has an empty name."""


def parse_committee_file(text: str, where: str) -> SingleQueryFile | MultiQueryFile:
    """Read ``committee.toml``.

    Raises
    ------
    ConfigError
        Lists every invalid key.
    """
    try:
        has_several = "question" in tomllib.loads(text)
    except tomllib.TOMLDecodeError:
        has_several = False  # The error is reported below.
    if has_several:
        return load(text, MultiQueryFile, where)
    return load(text, SingleQueryFile, where)


def split_queries(file: SingleQueryFile | MultiQueryFile) -> QueryFiles:
    """Return the queries by name, each with the sources that take part in it."""
    if isinstance(file, SingleQueryFile):
        return {"": file}
    return {query.name: _single_query_file(query, file) for query in file.question}


def _single_query_file(query: NamedQuery, file: MultiQueryFile) -> SingleQueryFile:
    """Return the configuration of a committee that has only this query."""
    common: dict[str, Any] = {
        name: getattr(query, name) for name in QueryDefinition.__struct_fields__
    }
    source = tuple(source for source in file.source if query.includes(source))
    return SingleQueryFile(format=file.format, source=source, **common)


def _build_capacity_query(file: SingleQueryFile) -> Query:
    # Imported here, because only a capacity query needs these slow statistics modules.
    from veilgrid.analytics.capacity.fleet_query import Fleet, FleetCapacity
    from veilgrid.analytics.capacity.program import FailureModel

    bounds = np.array([(source.lower, source.upper) for source in file.source], np.float64)
    failure = np.array([source.failure for source in file.source], np.float64).T
    fleet = Fleet(
        tuple(source.name for source in file.source),
        np.maximum(bounds[:, 0], 0.0),  # A negative bound is for the source's other queries.
        bounds[:, 1],
        file.scenarios,
        FailureModel(np.array(file.chances, np.float64), failure),
        file.step or 0.0,
    )
    return FleetCapacity(fleet, file.confidence, file.minimum)


def _build_market_query(file: SingleQueryFile) -> MarketQuery:
    bounds = np.array([(source.lower, source.upper) for source in file.source], np.float64)
    prices = PriceGrid(
        lower=Fraction(str(file.price_lower or 0.0)),
        upper=Fraction(str(file.price_upper)),
        step=Fraction(str(file.price_step)),
    )
    names = [source.name for source in file.source]
    return MarketQuery(names, bounds[:, 0], bounds[:, 1], prices, file.rule, file.minimum)


def build_query_configs(
    committee: str,
    queries: QueryFiles,
    party_names: Sequence[NodeId],
    degree: int,
    degree_min: int | None = None,
) -> dict[str, "QueryConfig"]:
    """Return the shared configuration of each query."""
    by_name = {}
    for query_name, file in queries.items():
        name = signing_name(committee, query_name)
        mpc_parameters = CommitteeTerms(name.encode(), tuple(party_names), degree, degree_min)
        by_name[query_name] = QueryConfig(name, file, mpc_parameters, query_name)
    return by_name


@dataclass(frozen=True)
class QueryConfig:
    """The configuration of one query that all of a committee's state machines share.

    Attributes
    ----------
    name
        The name of committee and query. Rounds and keys under another name are rejected.
    file
        The definition of the query and its sources, from ``committee.toml``.
    mpc_parameters
        The parties in the agreed order, and the permitted degrees of the Shamir sharing.
    query_name
        The name of the query; empty if the committee has only one.
    """

    name: str
    file: SingleQueryFile
    mpc_parameters: CommitteeTerms
    query_name: str = ""

    @property
    def committee(self) -> str:
        """Return the name of the committee alone."""
        return self.name.removesuffix(f"/{self.query_name}")

    @cached_property
    def query(self) -> Query:
        """The query that is computed in every round.

        Raises
        ------
        InputError
            The bounds are invalid, or the requested noise cannot be sampled.
        """
        file, mpc_parameters = self.file, self.mpc_parameters
        if file.function == CAPACITY:
            return _build_capacity_query(file)
        if file.function == MARKET:
            return _build_market_query(file)
        sources = tuple(
            Source(
                source.name,
                source.tier,
                source.lower,
                source.upper,
                source.baseline,
                source.reliability,
            )
            for source in file.source
        )
        if file.epsilon is None:
            return AggregateQuery(file.aggregate_spec(), sources)
        committee = CommitteeConfig(
            parties=len(mpc_parameters.parties), degree=mpc_parameters.degree
        )
        releases = releases_per_day(file.every_s)
        return NoisyAggregateQuery(
            file.aggregate_spec(), sources, committee, file.epsilon, file.delta, releases
        )

    @cached_property
    def rows(self) -> Mapping[str, int]:
        """The row index of each source."""
        return {source.name: row for row, source in enumerate(self.file.source)}

    def invitation_key(self, source: str) -> bytes:
        """Return the public key of a source's invitation."""
        return bytes.fromhex(self.file.source[self.rows[source]].invitation)

    def encoding(self, source: str) -> ReadingEncoding | OrderEncoding:
        """Return the encoding of a source's reading or order."""
        if source not in self._encodings:
            self._encodings[source] = self._build_encoding(self.rows[source])
        return self._encodings[source]

    @cached_property
    def _encodings(self) -> dict[str, ReadingEncoding | OrderEncoding]:
        return {}

    def _build_encoding(self, row: int) -> ReadingEncoding | OrderEncoding:
        query = self.query
        if isinstance(query, MarketQuery):
            return query.order_encoding(row)
        parts = {part.name: part for part in query.layout.for_rows(np.array([row])).parts}
        value, offset = parts["value"], parts.get("offset")
        invariant(isinstance(value, Number), "a reading is a number")
        return ReadingEncoding(
            query.scale,
            query.typical_reading(row),
            int(np.atleast_1d(value.lower)[0]),  # type: ignore[union-attr]
            tuple(value.weights()[0].tolist()),  # type: ignore[union-attr]
            query.edges,
            tuple(offset.weights()[0].tolist()) if isinstance(offset, Number) else (),
        )
