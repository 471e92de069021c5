"""The quorum rule: accept a value once ``degree + 1`` parties report it.

Up to ``degree`` computing parties may be corrupt, so one of any ``degree + 1`` is honest. The
*agreement* lists the day's parties and ``degree``.
"""

from collections.abc import Mapping
from typing import Final, TypeVar

import msgspec

from veilgrid.machine import NodeId
from veilgrid.sealed.messages import Agreement, Stopped

_Report = TypeVar("_Report")

ABORT_TIMER: Final = "words"
ABORT_TIMEOUT_NS: Final = 60_000_000_000
"""Name and duration of the timer for a further abort notice if the first ones disagree."""


def quorum_value(reports: Mapping[NodeId, _Report], agreement: Agreement) -> _Report | None:
    """Return the value that more than ``degree`` parties report identically, or None."""
    values = list(reports.values())
    return next((value for value in values if values.count(value) > agreement.degree), None)


class AbortNotices:
    """Collects the parties' notices that a day was aborted.

    Attributes
    ----------
    last
        The conclusion from the notices so far; None while there are at most ``degree``.
    """

    def __init__(self) -> None:
        self.last: Stopped | None = None
        self._notices: dict[NodeId, Stopped] = {}

    def take(self, sender: NodeId, stopped: Stopped, agreement: Agreement) -> bool:
        """Record a notice; return whether further notices can no longer change the culprits.

        A culprit must be accused by more than ``degree`` parties. One of the first notices may come
        from a corrupt party and accuse anybody, so if they disagree, a later notice decides.
        """
        if stopped.day != agreement.day or stopped.is_lost:
            return False
        self._notices[sender] = stopped
        notices, degree = list(self._notices.values()), agreement.degree
        if len(notices) <= degree:
            return False
        accused = [name for notice in notices for name in set(notice.culprits)]
        culprits = sorted({name for name in accused if accused.count(name) > degree})
        reason = next(
            (notice.reason for notice in notices if culprits == notice.culprits), stopped.reason
        )
        self.last = msgspec.structs.replace(stopped, reason=reason, culprits=culprits)
        without_culprit = [notice for notice in notices if not notice.culprits]
        return (
            bool(culprits)
            or len(without_culprit) > degree
            or len(notices) == len(agreement.parties)
        )
