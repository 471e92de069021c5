"""Secure computation between 3 to 7 parties, any minority of them malicious [mpc 0]."""

from veilgrid.mpc._round import Steps, together
from veilgrid.mpc._shares import Shares, concatenate, public_matrix
from veilgrid.mpc._state import NextStage, Program
from veilgrid.mpc.client import Enrolled, Mailbox, submit
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.message import Aborted, Finished, Message, Submission
from veilgrid.mpc.order import (
    Mpc,
    by_rank,
    clip,
    equal,
    less,
    minimum_maximum,
    select,
    sort,
)
from veilgrid.mpc.party import Party
from veilgrid.mpc.plain import Plain

__all__ = [
    "Aborted",
    "Engine",
    "Enrolled",
    "Finished",
    "Mailbox",
    "Message",
    "Mpc",
    "NextStage",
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
