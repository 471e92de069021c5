"""The kinds of tasks, each a separate MPC computation, that make up a sealed day [sealed 4.3]."""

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
    """One MPC computation of the parties.

    Attributes
    ----------
    number
        The sequence number of the computation, which differs between repetitions too.
    kind
        :data:`BIDS`, :data:`STATE`, :data:`ANSWER`, :data:`SITE_GAP`, :data:`RAY`,
        :data:`INFEASIBILITY`, :data:`CHALLENGE` or :data:`CERTIFICATE`.
    iteration
        The ADMM iteration, from 1.
    """

    number: int
    kind: str
    iteration: int
