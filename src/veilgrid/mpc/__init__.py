"""Secure multi-party computation (MPC) among 3 to 7 parties [mpc 0].

The protocols use Shamir sharing and have malicious security with abort, given an honest majority.
"""

from veilgrid.mpc.cleartext import Plain
from veilgrid.mpc.comparison import (
    Mpc,
    by_rank,
    clip,
    equal,
    less,
    minimum_maximum,
    select,
    sort,
)
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.inputs.client import Enrolled, Mailbox, submit
from veilgrid.mpc.messages import Aborted, Finished, Message, Submission
from veilgrid.mpc.party.party import Party
from veilgrid.mpc.party.state import Program
from veilgrid.mpc.rounds import Steps, together
from veilgrid.mpc.shares import Shares, concatenate, public_matrix

__all__ = [
    "Aborted",
    "Engine",
    "Enrolled",
    "Finished",
    "Mailbox",
    "Message",
    "Mpc",
    "Party",
    "Plain",
    "Program",
    "Shares",
    "Steps",
    "Submission",
    "by_rank",
    "clip",
    "concatenate",
    "equal",
    "less",
    "minimum_maximum",
    "public_matrix",
    "select",
    "sort",
    "submit",
    "together",
]
