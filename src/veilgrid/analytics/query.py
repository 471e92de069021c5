"""The common form of a private query, for the one-shot commands and the committee service.

Every query runs the same program: the parties agree on the inputs, validate them against a layout,
and evaluate a function on the valid ones. A :class:`QueryRound` supplies the layout and the
function. A :class:`Query` adds what is needed to repeat it in every interval.
"""

from collections.abc import Mapping
from typing import Any, Final, Protocol

from veilgrid.analytics.aggregate.query import AggregateEstimate
from veilgrid.analytics.reputation.weights import Reputation
from veilgrid.errors import invariant
from veilgrid.mpc import Engine, Mailbox, MpcCoroutine, Program
from veilgrid.mpc.inputs.batch import BulkBatch, BulkMailbox, receive_batch
from veilgrid.mpc.inputs.gateways import GatewayMailbox
from veilgrid.mpc.inputs.layout import Layout

Reputations = Mapping[str, Reputation]
"""The reputation of each source, by name."""

REJECTION_REASONS: Final = {
    "invalid": "the value is not within its bounds (found by the check on shares)",
    "outside": "the value is not within its bounds (found by its gateway)",
    "region": "its region's sums are missing or not possible, and are left out",
    "missing": "no reading",
    "unreadable": "no party could read its share",
    "contradictory": "sent different messages to different parties",
}
"""The reason for rejecting an input, by the code that the parties report.

These texts are part of signed results, so all parties must use the same spelling.
"""


class QueryRound(Protocol):
    """The public parameters of one execution of a query, which are the same at every party."""

    @property
    def layout(self) -> Layout:
        """The layout of the vector that every client sends."""
        ...

    @property
    def count_min(self) -> int:
        """The number of valid inputs without which nothing is revealed."""
        ...

    def evaluate(self, mpc: Engine, batch: BulkBatch) -> MpcCoroutine[Any]:
        """Compute on the validated inputs and return the public output."""
        ...


def build_program(round_: QueryRound, mailbox: Mailbox) -> Program:
    """Return the MPC program of one party, which validates the inputs and evaluates the round."""

    def program(mpc: Engine) -> MpcCoroutine[Any]:
        is_bulk = isinstance(mailbox, BulkMailbox | GatewayMailbox)
        invariant(is_bulk, "the mailbox holds inputs of one layout")
        batch = yield from receive_batch(mpc, mailbox, round_.count_min)  # type: ignore[arg-type]
        return (yield from round_.evaluate(mpc, batch))

    return program


class Query(Protocol):
    """A repeatable query: the encoding of its inputs, its rounds and the decoding of their output.

    Attributes
    ----------
    scale
        Fixed-point units per unit of a reading.
    edges
        Histogram bin edges in fixed-point units; empty if the query uses no histogram.
    warnings
        Warnings to show before anything is computed.
    """

    scale: float
    edges: tuple[int, ...]
    warnings: list[str]

    @property
    def layout(self) -> Layout:
        """Return the layout of the vector that every source sends."""
        ...

    def typical_reading(self, row: int) -> float:
        """Return the value by which a source normalises its reading; 1 if it does not."""
        ...

    def next_round(self, reputations: Reputations, session: bytes, /) -> QueryRound:
        """Return the round to run, given the sources' reputations and the round's identifier."""
        ...

    def decode_result(
        self, result: Mapping[str, Any], reputations: Reputations
    ) -> tuple[AggregateEstimate | None, dict[str, Any]]:
        """Decode the program's output.

        Returns
        -------
        estimate
            The value to compare with the rating of a transformer or line; None if the query has no
            such value.
        fields
            The JSON fields that the committee service signs.
        """
        ...
