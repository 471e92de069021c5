"""A computation that processes can be told: the sum of what clients send."""

from functools import partial
from typing import Any

from veilgrid.mpc import Engine, Mailbox, MpcCoroutine, Program
from veilgrid.mpc.inputs.batch import BulkMailbox, receive_batch
from veilgrid.mpc.inputs.layout import Layout, Number

LAYOUT = Layout((Number("value", 0, 2**30),))


def mailbox_of(_: int) -> Any:
    return partial(BulkMailbox, layout=LAYOUT)


def program_of(count_min: int, mailbox: Mailbox) -> Program:
    """Take inputs, check them, open their sum."""

    def program(mpc: Engine) -> MpcCoroutine[dict[str, Any]]:
        batch = yield from receive_batch(mpc, mailbox, count_min)
        opened = yield from mpc.open(batch.number("value").sum())
        return {"sum": str(opened[0]), "clients": batch.clients}

    return program
