"""The daily number of releases of the committee service's differentially private queries.

A *round* is one execution of a query, and each round releases one noisy result.
"""

from typing import Final

DAY_S: Final = 86_400
_ROUNDS_PER_RETRY: Final = 20
"""One round in this many may be repeated without using up the budget of later rounds."""


def releases_per_day(every_s: int) -> int:
    """Return how many rounds share a day's privacy budget, including a reserve for repeats."""
    count = DAY_S // every_s
    return count + max(count // _ROUNDS_PER_RETRY, 2)
