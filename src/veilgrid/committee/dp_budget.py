"""The privacy budget of a standing committee: every party counts rounds by itself [figures 7.5].

Noise is planned for so many rounds a day. A round counts as soon as a party enters it, whatever
comes of it, and is on its disk before the party says anything. So neither the coordinator nor a
restart gives anybody one round more.
"""

from collections.abc import Iterable

import msgspec

from veilgrid.analytics.dp.aggregate import NoisyAggregateQuery
from veilgrid.analytics.query import Query
from veilgrid.committee.queries import DAY_S


class Charged(msgspec.Struct, frozen=True, tag=True):
    """Journal: a round that costs privacy of this day, counted from 1970."""

    number: int
    day: int


class DayBudget:
    """How many rounds of each day are left.

    Parameters
    ----------
    computation
        Without noise there is nothing to count.
    records
        Of the journal.
    """

    def __init__(self, computation: Query, records: Iterable[object]) -> None:
        self._releases = (
            computation.releases if isinstance(computation, NoisyAggregateQuery) else None
        )
        self._numbers: dict[int, set[int]] = {}
        for record in records:
            if isinstance(record, Charged):
                self._numbers.setdefault(record.day, set()).add(record.number)

    def is_spent(self, time_s: int, number: int = 0) -> bool:
        """Return whether the day of an interval allows no further round than those it had."""
        used = self._numbers.get(time_s // DAY_S, set())
        return self._releases is not None and number not in used and len(used) >= self._releases

    def charge(self, number: int, time_s: int) -> list[Charged]:
        """Count a round; return what has to be durable before anything is said in it."""
        day = time_s // DAY_S
        if self._releases is None or number in self._numbers.get(day, set()):
            return []
        self._numbers.setdefault(day, set()).add(number)
        return [Charged(number, day)]


def present_days(records: Iterable[object]) -> list[Charged]:
    """Return the records that still count: of the last day and the one before."""
    charged = [one for one in records if isinstance(one, Charged)]
    last = max((one.day for one in charged), default=0)
    return [one for one in charged if one.day >= last - 1]
