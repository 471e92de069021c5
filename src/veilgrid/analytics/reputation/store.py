"""Rounds of aggregation and the standing of their sources [figures 2.3]."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from veilgrid.analytics.reputation.sqlite import HistoryFile
from veilgrid.analytics.reputation.weights import Conduct, Standing

_TABLES: Final = """
CREATE TABLE IF NOT EXISTS round (
    number INTEGER PRIMARY KEY AUTOINCREMENT,
    function TEXT NOT NULL,
    state TEXT NOT NULL CHECK (state IN ('reserved', 'done', 'failed')),
    result TEXT
);
CREATE TABLE IF NOT EXISTS standing (
    source TEXT PRIMARY KEY,
    good REAL NOT NULL, bad REAL NOT NULL, variance REAL NOT NULL,
    brier REAL NOT NULL, crps REAL NOT NULL, rounds INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS conduct (
    round INTEGER NOT NULL REFERENCES round (number),
    source TEXT NOT NULL, conduct INTEGER NOT NULL, share REAL NOT NULL,
    PRIMARY KEY (round, source)
);
"""


@dataclass(frozen=True, slots=True)
class PastRound:
    """One round as it was remembered.

    Attributes
    ----------
    shares
        By source, its part of the whole weight in that round.
    """

    number: int
    function: str
    state: str
    result: dict[str, Any] | None
    shares: dict[str, float]
    conducts: dict[str, Conduct]


class RoundHistory(HistoryFile):
    """The memory of one aggregation."""

    version, tables, kind = 1, _TABLES, "rounds"
    reserving = "INSERT INTO round (function, state) VALUES (?, 'reserved')"

    def standings(self) -> dict[str, Standing]:
        """Return everybody's standing after the last whole round."""
        rows = self._rows("SELECT source, good, bad, variance, brier, crps, rounds FROM standing")
        return {
            source: Standing(
                good=good, bad=bad, variance=variance, brier=brier, crps=crps, rounds=rounds
            )
            for source, good, bad, variance, brier, crps, rounds in rows
        }

    def complete(
        self,
        number: int,
        result: Mapping[str, Any],
        conducts: Mapping[str, Conduct],
        shares: Mapping[str, float],
        standings: Mapping[str, Standing],
    ) -> None:
        """Write a round's result, its conducts and all new standings at once.

        A round that is not reserved any more is left as it is: nothing counts twice.
        """
        with self._completed(number, result) as is_counted:
            if not is_counted:
                return
            self._database.executemany(
                "INSERT INTO conduct VALUES (?, ?, ?, ?)",
                [
                    (number, source, int(conduct), shares.get(source, 0.0))
                    for source, conduct in conducts.items()
                ],
            )
            self._database.executemany(
                "INSERT OR REPLACE INTO standing VALUES (?, ?, ?, ?, ?, ?, ?)",
                [
                    (source, one.good, one.bad, one.variance, one.brier, one.crps, one.rounds)
                    for source, one in standings.items()
                ],
            )

    def rounds(self) -> list[PastRound]:
        """Return all rounds, oldest first."""
        conducts: dict[int, dict[str, Conduct]] = {}
        shares: dict[int, dict[str, float]] = {}
        listed = "SELECT round, source, conduct, share FROM conduct"
        for number, source, conduct, share in self._rows(listed):
            conducts.setdefault(number, {})[source] = Conduct(conduct)
            shares.setdefault(number, {})[source] = share
        kept = "SELECT number, function, state, result FROM round ORDER BY number"
        return [
            PastRound(
                number,
                function,
                state,
                None if result is None else json.loads(result),
                shares.get(number, {}),
                conducts.get(number, {}),
            )
            for number, function, state, result in self._rows(kept)
        ]
