"""The quorum rule: accept a value once ``degree + 1`` parties report it."""

from collections.abc import Mapping
from typing import Final, TypeVar

import msgspec

from veilgrid.machine import NodeId
from veilgrid.sealed.messages import Agreement, Stopped

_Word = TypeVar("_Word")

WORDS: Final = "words"
WORDS_NS: Final = 60_000_000_000
"""Name and duration of the timer for a further abort notice if the first ones disagree."""


def agreed(words: Mapping[NodeId, _Word], agreement: Agreement) -> _Word | None:
    """Return the value that more than ``degree`` parties report identically, or None."""
    said = list(words.values())
    return next((one for one in said if said.count(one) > agreement.degree), None)


class Stops:
    """Collects the parties' notices that a day was aborted.

    Attributes
    ----------
    last
        The conclusion from the notices so far; None while there are at most ``degree``.
    """

    def __init__(self) -> None:
        self.last: Stopped | None = None
        self._said: dict[NodeId, Stopped] = {}

    def take(self, sender: NodeId, stopped: Stopped, agreement: Agreement) -> bool:
        """Record a notice; return whether further notices can no longer change the culprits.

        A culprit must be accused by more than ``degree`` parties. One of the first notices may come
        from a corrupt party and accuse anybody, so if they disagree, a later notice decides.
        """
        if stopped.day != agreement.day or stopped.is_lost:
            return False
        self._said[sender] = stopped
        said, degree = list(self._said.values()), agreement.degree
        if len(said) <= degree:
            return False
        blamed = [name for one in said for name in set(one.culprits)]
        culprits = sorted({name for name in blamed if blamed.count(name) > degree})
        reason = next((one.reason for one in said if culprits == one.culprits), stopped.reason)
        self.last = msgspec.structs.replace(stopped, reason=reason, culprits=culprits)
        silent = [one for one in said if not one.culprits]
        return bool(culprits) or len(silent) > degree or len(said) == len(agreement.parties)
