"""The committee service's reputations, which are stored in its last signed result.

All parties therefore use the same weights, including one that was offline. The reputations cannot
be rolled back, because a party rejects any result that is older than one it already knows.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from veilgrid.analytics.query import Reputations
from veilgrid.analytics.reputation.weights import Reputation
from veilgrid.source.messages import SignedFigure


class ReputationsUpdated(msgspec.Struct, frozen=True, tag="Learnt"):
    """Journal record that the committee has signed the result of this round."""

    number: int


def decode_reputations(figure: Mapping[str, Any]) -> dict[str, Reputation]:
    """Decode the reputations in a signed result."""
    return {
        name: Reputation(good=good, bad=bad, variance=variance, rounds=int(rounds))
        for name, (good, bad, variance, rounds) in figure.get("standings", {}).items()
    }


class ReputationState:
    """The latest reputations that a party knows.

    Parameters
    ----------
    is_signed
        Returns whether enough parties have signed a result line.
    records
        The records of the party's journal.
    """

    def __init__(self, is_signed: Callable[[bytes], bool], records: Iterable[object]) -> None:
        self._is_signed = is_signed
        learnt = [record.number for record in records if isinstance(record, ReputationsUpdated)]
        self.number = max(learnt, default=0)
        self.standings: Reputations = {}

    def take(self, line: bytes) -> str:
        """Adopt the reputations of a signed result; return the reason if it is rejected."""
        if not line:
            return "the coordinator has lost the last figure" if self.number else ""
        if not self._is_signed(line):
            return "the last figure is not signed by enough parties"
        figure = json.loads(bytes(msgspec.json.decode(line, type=SignedFigure).figure))
        if figure["round"] < self.number:
            return f"the coordinator goes by round {figure['round']}, not by round {self.number}"
        self.number, self.standings = figure["round"], decode_reputations(figure)
        return ""
