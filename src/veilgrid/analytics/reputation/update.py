"""Update reputations after a round and derive the next round's reliabilities [figures 2.3].

A *source* is a meter or device that submits a reading, and a *round* is one execution of a query on
one reading per source. A source's *behaviour class* says how far its reading was from the median,
or that it was invalid or missing. Its *reliability*, between 0 and 1, scales its weight. In
results, the key ``conduct`` holds the behaviour classes and the key ``standings`` the reputations.
"""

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
    :func:`~veilgrid.analytics.aggregate.query.answer_steps` if reputations are tracked.
    """
    flags: Mapping[str, str] = result["flags"]
    return {
        name: _CONDUCTS[flags[name]] if name in flags else Conduct(class_number)
        for name, class_number in zip(names, result["conduct"], strict=True)
    }


def update_reputations(
    standings: Mapping[str, Reputation], conducts: Mapping[str, Conduct], settings: TrustSettings
) -> dict[str, Reputation]:
    """Return the updated reputations; sources outside the round keep theirs."""
    updated = dict(standings)
    for name, behaviour in conducts.items():
        updated[name] = standings.get(name, Reputation()).after(behaviour, settings)
    return updated


def reliabilities_of(
    names: Sequence[str],
    standings: Mapping[str, Reputation],
    settings: TrustSettings,
    initial: Sequence[float | None],
) -> list[float]:
    """Return each source's reliability: that of its reputation times the given one."""
    return [
        standings.get(name, Reputation()).reliability(settings.floor)
        * (1.0 if prior is None else prior)
        for name, prior in zip(names, initial, strict=True)
    ]


def encode_reputations(standings: Mapping[str, Reputation]) -> dict[str, list[float]]:
    """Return reputations in the form of the ``standings`` field of a signed result."""
    return {
        name: [reputation.good, reputation.bad, reputation.variance, reputation.rounds]
        for name, reputation in standings.items()
    }
