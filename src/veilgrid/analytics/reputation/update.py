"""Update reputations after a round and derive the next round's reliabilities [figures 2.3]."""

from collections.abc import Mapping, Sequence
from typing import Any

from veilgrid.analytics.reputation.weights import Conduct, Reputation, TrustSettings

_CONDUCTS = {
    "invalid": Conduct.INVALID,
    "contradictory": Conduct.INVALID,
    "unreadable": Conduct.INVALID,
    "missing": Conduct.MISSING,
}


def conduct_of(names: Sequence[str], result: Mapping[str, Any]) -> dict[str, Conduct]:
    """Return each source's behaviour class from the opened result of a round.

    ``names`` lists all sources in order. ``result`` comes from
    :func:`~veilgrid.analytics.aggregate.query.answer_steps` with ``is_watched`` set.
    """
    flags: Mapping[str, str] = result["flags"]
    return {
        name: _CONDUCTS[flags[name]] if name in flags else Conduct(level)
        for name, level in zip(names, result["conduct"], strict=True)
    }


def update_reputations(
    standings: Mapping[str, Reputation], conducts: Mapping[str, Conduct], settings: TrustSettings
) -> dict[str, Reputation]:
    """Return the updated reputations; sources outside the round keep theirs."""
    after = dict(standings)
    for name, conduct in conducts.items():
        after[name] = standings.get(name, Reputation()).after(conduct, settings)
    return after


def reliabilities_of(
    names: Sequence[str],
    standings: Mapping[str, Reputation],
    settings: TrustSettings,
    initial: Sequence[float | None],
) -> list[float]:
    """Return each source's reliability: that of its reputation times the given one."""
    return [
        standings.get(name, Reputation()).reliability(settings.floor) * (1.0 if at is None else at)
        for name, at in zip(names, initial, strict=True)
    ]


def encode_reputations(standings: Mapping[str, Reputation]) -> dict[str, list[float]]:
    """Return reputations in the form of the ``standings`` field of a signed result."""
    return {
        name: [standing.good, standing.bad, standing.variance, standing.rounds]
        for name, standing in standings.items()
    }
