"""A secure round over the rows of a table: gateways send them, and keep their pads."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

import numpy as np

from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.fields import PRIME_FIELD, Words
from veilgrid.mpc.inputs.batch import BulkBatch, ProgressCallback, bulk_intake, no_progress
from veilgrid.mpc.inputs.gateways import GatewayMailbox, gateways_of
from veilgrid.mpc.inputs.layout import Integers, Layout
from veilgrid.mpc.rounds import Steps
from veilgrid.mpc.session.run_local import COORDINATOR, Committee, NamedProgram, secure_round
from veilgrid.secret import Secret

PARTY_COUNT: Final = 3
DEGREE: Final = 1


@dataclass(frozen=True, slots=True)
class BulkResult:
    """What a round gave and what it cost.

    Attributes
    ----------
    result
        Of the program, the same at all parties.
    flags
        By client that did not count, why.
    seconds, octets
        Of the committee: from its start to the last opened number, sent by all parties together.
    intake_seconds
        Making the clients' messages, for all of them in this one process.
    told
        The result by party, as each of them says it.
    pads : (client, 2)
        What hides what opens to each alone: :func:`~veilgrid.mpc.inputs.private_output.read_each`.
    """

    result: Any
    flags: dict[str, str]
    seconds: float
    octets: int
    intake_seconds: float
    told: list[Any]
    pads: Secret[Words]
    degree: int = DEGREE

    def pad(self, row: int) -> Secret[int]:
        """Return the pad of one client, which only it knows."""
        own = self.pads.reveal_to("its client")[row : row + 1]
        return Secret(PRIME_FIELD.numbers(own)[0])


def bulk_round(
    purpose: bytes,
    layout: Layout,
    names: list[str],
    inputs: Integers | Callable[[Integers], Integers],
    program: Callable[[Engine, BulkBatch], Steps[Any]],
    *,
    seed: int | None = None,
    count_min: int = 1,
    told: ProgressCallback = no_progress,
) -> BulkResult:
    """Let every client send its input in shares; check all and run one program on them.

    ``inputs`` are those of all clients, (client, element), or return those of some: very many
    need not be there at once.

    Raises
    ------
    RunAborted
        The parties ended without a result.
    """
    gateways = gateways_of(len(names), layout.size)

    def encoded(rows: Integers) -> Integers:
        told(f"{rows[0]:,} of {len(names):,} inputs shared")
        return (inputs(rows) if callable(inputs) else inputs[rows]).reshape(-1)

    def steps(mailbox: Any, mpc: Engine) -> Steps[dict[str, Any]]:
        batch = yield from bulk_intake(mpc, mailbox, count_min)
        return {"answer": (yield from program(mpc, batch)), "flags": batch.flags}

    mailbox_of = partial(GatewayMailbox, names=tuple(names), layout=layout, rows=gateways)
    done = secure_round(
        Committee.fresh(PARTY_COUNT, DEGREE, purpose, seed),
        list(gateways),
        {name: partial(encoded, rows) for name, rows in gateways.items()},
        NamedProgram(lambda _, mailbox: partial(steps, mailbox), None, lambda _: mailbox_of),
        told=told,
    )
    pads = np.zeros((len(names), 2), np.uint64)
    for name, rows in gateways.items():
        pads[rows] = done.seeds[name].words(len(rows) * (layout.size + 1))[-len(rows) :]
    return BulkResult(
        done.result["answer"],
        done.result["flags"],
        done.seconds - done.client_seconds,
        done.octets - done.sent[COORDINATOR],
        done.client_seconds,
        [one["answer"] for one in done.told],
        Secret(pads),
    )
