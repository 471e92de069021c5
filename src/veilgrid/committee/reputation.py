"""What a committee remembers of its sources: it stands in its last figure, signed by the parties.

So weights of a round are the same at every party, also at one that was away, and nobody can start
them anew: a party takes no figure that is older than one it knows.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from veilgrid.analytics.query import Reputations
from veilgrid.analytics.reputation.update import encode_reputations
from veilgrid.analytics.reputation.weights import Standing
from veilgrid.source.messages import SignedFigure

# Former names, which committee/party.py imports.
Standings = Reputations
written = encode_reputations


class Learnt(msgspec.Struct, frozen=True, tag=True):
    """Journal: the committee has signed the figure of this round."""

    number: int


def read(figure: Mapping[str, Any]) -> dict[str, Standing]:
    """Return the standings that a figure has."""
    return {
        name: Standing(good=good, bad=bad, variance=variance, rounds=int(rounds))
        for name, (good, bad, variance, rounds) in figure.get("standings", {}).items()
    }


class Memory:
    """The newest standings that a party knows.

    Parameters
    ----------
    is_signed
        Whether enough parties have signed a line.
    records
        Of the journal.
    """

    def __init__(self, is_signed: Callable[[bytes], bool], records: Iterable[object]) -> None:
        self._is_signed = is_signed
        learnt = [one.number for one in records if isinstance(one, Learnt)]
        self.number = max(learnt, default=0)
        self.standings: Reputations = {}

    def take(self, line: bytes) -> str:
        """Go by a signed figure; return why not, or an empty text."""
        if not line:
            return "the coordinator has lost the last figure" if self.number else ""
        if not self._is_signed(line):
            return "the last figure is not signed by enough parties"
        figure = json.loads(bytes(msgspec.json.decode(line, type=SignedFigure).figure))
        if figure["round"] < self.number:
            return f"the coordinator goes by round {figure['round']}, not by round {self.number}"
        self.number, self.standings = figure["round"], read(figure)
        return ""
