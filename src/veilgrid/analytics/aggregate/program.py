"""The query for an aggregate without noise, and the program that its parties run [analytics 3].

Sources can be weighted by a *reliability* between 0 and 1, which follows from their reputation.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from veilgrid.analytics.aggregate.query import (
    AggregateSpec,
    RoundPlan,
    Source,
    compute_aggregate,
    decode_estimate,
    plan_round,
)
from veilgrid.analytics.aggregate.rating_check import check_rating
from veilgrid.analytics.query import RoundContext, reading_encoding
from veilgrid.analytics.reputation.update import (
    compute_reliabilities,
    decode_behaviours,
    decode_reputations,
    encode_reputations,
    update_reputations,
)
from veilgrid.analytics.reputation.weights import ReputationSettings
from veilgrid.mpc import Engine, MpcCoroutine
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Layout
from veilgrid.source.messages import ReadingEncoding


@dataclass(frozen=True, kw_only=True)
class AggregateRound:
    """The public parameters of a round, from which every party derives the encoding and weights.

    Attributes
    ----------
    spec
        The statistic to compute.
    reputation_settings
        The parameters of the reputation system.
    reliabilities : (source,)
        Reliabilities from earlier rounds; if empty, each source's own is used.
    """

    spec: AggregateSpec
    sources: tuple[Source, ...]
    reputation_settings: ReputationSettings = field(default_factory=ReputationSettings)
    reliabilities: tuple[float, ...] = ()

    def plan(self) -> RoundPlan:
        """Return the encoding and weights, which are identical at every party."""
        return self._plan

    @cached_property
    def _plan(self) -> RoundPlan:
        return plan_round(
            self.spec, self.sources, self.reputation_settings, self.reliabilities or None
        )

    @property
    def layout(self) -> Layout:
        """The layout of the vector that every source sends."""
        return self._plan.layout

    @property
    def count_min(self) -> int:
        """The number of valid readings without which nothing is revealed."""
        return self._plan.spec.count_min

    def evaluate(self, mpc: Engine, batch: BulkBatch) -> MpcCoroutine[dict[str, Any]]:
        """Compute and open the statistic."""
        return compute_aggregate(mpc, batch, self._plan)


class AggregateQuery:
    """The :class:`~veilgrid.analytics.query.Query` for a statistic without noise.

    If the specification tracks reputations, sources are weighted by them, and the updated
    reputations are in the JSON field ``standings``.
    """

    def __init__(
        self,
        spec: AggregateSpec,
        sources: Sequence[Source],
        reputation_settings: ReputationSettings | None = None,
    ) -> None:
        self._round = AggregateRound(
            spec=spec,
            sources=tuple(sources),
            reputation_settings=reputation_settings or ReputationSettings(),
        )
        self._plan = self._round.plan()
        self.state_keys = ("standings",) if spec.tracks_reputation else ()
        self.releases = None
        self.warnings: list[str] = []
        edges = self._plan.edges
        self.edges: tuple[int, ...] = () if edges is None else tuple(edges.tolist())

    @property
    def layout(self) -> Layout:
        """Return the layout of the vector that every source sends."""
        return self._plan.layout

    def encoding(self, row: int) -> ReadingEncoding:
        """Return the encoding of a source's reading."""
        typical = self._plan.typical_readings
        divisor = 1.0 if typical is None else float(typical[row])
        return reading_encoding(self.layout, row, self._plan.scale, self.edges, divisor)

    def next_round(self, context: RoundContext) -> AggregateRound:
        """Return the public parameters of a round, with reliabilities from the reputations."""
        if not self._round.spec.tracks_reputation:
            return self._round
        initial = [source.reliability for source in self._round.sources]
        current = compute_reliabilities(
            self._plan.names,
            decode_reputations(context.state),
            self._round.reputation_settings,
            initial,
        )
        return replace(self._round, reliabilities=tuple(current))

    def decode_result(self, result: Mapping[str, Any], context: RoundContext) -> dict[str, Any]:
        """Return the JSON fields of the estimate, with updated reputations if they are tracked."""
        spec = self._round.spec
        estimate = decode_estimate(self.next_round(context).plan(), result)
        fields = estimate.to_fields(len(result["counted"]))
        if spec.rating is not None:
            fields |= check_rating(estimate, spec.rating)
        if not spec.tracks_reputation:
            return fields
        behaviours = decode_behaviours(self._plan.names, result)
        settings = self._round.reputation_settings
        updated = update_reputations(decode_reputations(context.state), behaviours, settings)
        return {"standings": encode_reputations(updated), **fields}
