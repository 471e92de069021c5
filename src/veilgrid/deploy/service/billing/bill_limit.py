"""The rate limit on computing the bill of one period again.

Each *round*, that is each attempt at the computation, reveals the members' totals to the operator.
An operator that changes the readings of one account between two rounds can derive the members'
readings in a few intervals from the difference. Each site process therefore counts the rounds in
which it has submitted its readings of a period, and enforces a wait that doubles with every further
round, up to three weeks. It stops altogether when the period's stored prices and membership have
been deleted. The operator's service counts in the same way, so that no site has to reject its
requests.
"""

import math
from typing import Final

from msgspec.structs import replace

from veilgrid.deploy.service.billing.bills import PeriodRecord, PeriodRecords

PROMPT_ROUNDS: Final = 8
"""A run may start at once while a period has had fewer rounds than this."""
ROUNDS_PER_RUN_MAX: Final = 4
"""A run needs a further round for each party that fails, and at most three may fail."""
_FIRST_WAIT_S: Final = 3600.0
_WAIT_MAX_S: Final = 21 * 86_400.0


def next_run_s(record: PeriodRecord) -> float:
    """Return the earliest start of a period's next run, in seconds since 1970."""
    if record.round_count < PROMPT_ROUNDS:
        return -math.inf
    wait_s = math.ldexp(_FIRST_WAIT_S, record.round_count - PROMPT_ROUNDS)
    return record.last_round_s + min(wait_s, _WAIT_MAX_S)


def count_round(records: PeriodRecords, label: str, now_s: float) -> None:
    """Store durably that a round of a period begins, so that a restart does not reset the limit."""
    record = records.by_label[label]
    records.save(label, replace(record, round_count=record.round_count + 1, last_round_s=now_s))
