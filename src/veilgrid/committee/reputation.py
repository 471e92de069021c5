"""The committee service's reputations, which are stored in its last signed result.

All parties therefore use the same weights, including one that was offline. The reputations cannot
be rolled back, because a party rejects any result that is older than one it already knows.

A reputation measures how reliable a meter or device has been. In a line of the results log,
``figure`` is the signed result, and its key ``standings`` holds the reputations.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from veilgrid.analytics.query import Reputations
from veilgrid.analytics.reputation.weights import Reputation
from veilgrid.source.messages import SignedResult


class ReputationsUpdated(msgspec.Struct, frozen=True, tag="Learnt"):
    """Journal record that the committee has signed the result with this sequence number."""

    number: int


def decode_reputations(result: Mapping[str, Any]) -> dict[str, Reputation]:
    """Decode the reputations in a signed result."""
    return {
        name: Reputation(
            positive_evidence=positive,
            negative_evidence=negative,
            variance=variance,
            rounds=int(rounds),
        )
        for name, (positive, negative, variance, rounds) in result.get("standings", {}).items()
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
        round_numbers = [
            record.number for record in records if isinstance(record, ReputationsUpdated)
        ]
        self.round_number = max(round_numbers, default=0)
        self.reputations: Reputations = {}

    def adopt(self, line: bytes) -> str:
        """Adopt the reputations of a signed result; return the reason if it is rejected."""
        if not line:
            return "the coordinator has lost the last result" if self.round_number else ""
        if not self._is_signed(line):
            return "the last result is not signed by enough parties"
        result = json.loads(bytes(msgspec.json.decode(line, type=SignedResult).result))
        if result["round"] < self.round_number:
            return (
                "the coordinator's last result is of round "
                f"{result['round']}, not {self.round_number}"
            )
        self.round_number, self.reputations = result["round"], decode_reputations(result)
        return ""
