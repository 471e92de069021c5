"""What computations a sealed day is made of [sealed 4.3]."""

from dataclasses import dataclass
from typing import Final

BIDS: Final = "bids"
STATE: Final = "state"
ANSWER: Final = "answer"
SITE_GAP: Final = "site_gap"
RAY: Final = "ray"
INFEASIBILITY: Final = "infeasibility"
CHALLENGE: Final = "challenge"
CERTIFICATE: Final = "certificate"
DONE: Final = "done"


@dataclass(frozen=True, slots=True)
class Task:
    """One computation of the committee.

    Attributes
    ----------
    number
        Of the computation; differs also between repetitions.
    kind
        :data:`BIDS`, :data:`STATE`, :data:`ANSWER`, :data:`SITE_GAP`, :data:`RAY`,
        :data:`INFEASIBILITY`, :data:`CHALLENGE` or :data:`CERTIFICATE`.
    iteration
        Of the coordination, from 1.
    """

    number: int
    kind: str
    iteration: int
