"""The interface of a private query, shared by the one-shot commands and the standing committee."""

from collections.abc import Mapping
from typing import Any, Final, Protocol

from veilgrid.analytics.aggregate.query import AggregateAnswer
from veilgrid.analytics.reputation.weights import Reputation
from veilgrid.mpc import Mailbox, Program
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
"""Why an input was rejected, by the parties' flag.

These texts are part of signed results, so all parties must use the same spelling.
"""


class Query(Protocol):
    """A statistic of secret-shared inputs: its input encoding, MPC program and result decoding.

    Attributes
    ----------
    scale
        Fixed-point units per unit of a reading.
    edges
        Histogram bin edges in fixed-point units; empty if the query uses no histogram.
    remarks
        Warnings to show before anything is computed.
    """

    scale: float
    edges: tuple[int, ...]
    remarks: list[str]

    @property
    def layout(self) -> Layout:
        """Return the layout of the vector that every source sends."""
        ...

    def usual(self, row: int) -> float:
        """Return the typical value by which a source divides its reading."""
        ...

    def program(self, mailbox: Mailbox, reputations: Reputations) -> Program:
        """Return the MPC program of one party."""
        ...

    def answer(
        self, result: Mapping[str, Any], reputations: Reputations
    ) -> tuple[AggregateAnswer | None, dict[str, Any]]:
        """Decode the program's output.

        Returns
        -------
        estimate
            The value to compare with a rating; None if the query has no such value.
        fields
            The JSON fields that a standing committee signs.
        """
        ...
