"""Compute one live sum of synthetic offers with three party processes, and print its cost.

Usage: python -m tests.support.live_sum SITES [--round-trip-ms 20]

The program and the range check are those of a deployment. One process creates and sends the
submissions of all sites, so the cost of one TLS connection for each site is not measured.
"""

import argparse
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial

import numpy as np

from veilgrid.control.secure_sums import (
    INPUT_SCALE,
    SumQuery,
    VectorMailbox,
    build_program,
    encode_input,
)
from veilgrid.mpc import Mailbox, Program
from veilgrid.mpc.session.coordinator import CommitteeReport
from veilgrid.mpc.session.messages import Outcome
from veilgrid.mpc.session.run_local import (
    COORDINATOR,
    Committee,
    NamedProgram,
    RoundTimeouts,
    round_specs,
)
from veilgrid.runtime.supervisor.deployment import Deployment
from veilgrid.runtime.supervisor.wiring import Relays

OFFER_LENGTH = 8


def program(bounds: dict[str, int], mailbox: Mailbox) -> Program:
    return build_program(
        SumQuery(kind="total", shape=(OFFER_LENGTH,), input_bounds=bounds), mailbox
    )


def mailboxes(_bounds: dict[str, int]) -> Callable[..., Mailbox]:
    return partial(VectorMailbox, length=OFFER_LENGTH)


def measure(sites: int, round_trip_ms: float) -> None:
    offers_mw = np.random.default_rng(0).uniform(-0.01, 0.01, (sites, OFFER_LENGTH))
    inputs = {f"site-{index}": encode_input(offer) for index, offer in enumerate(offers_mw)}
    task = NamedProgram(program, dict.fromkeys(inputs, INPUT_SCALE), mailboxes)
    committee = Committee.fresh(3, 1, b"live sum", None)
    specs = round_specs(
        committee, list(inputs), inputs, task, RoundTimeouts(input_timeout_ns=60 * 10**9)
    )
    with (
        Relays(round_trip_ms / 2000) if round_trip_ms else nullcontext() as wiring,
        Deployment(specs, wiring=wiring) as deployment,
    ):
        deployment.start()
        deployment.wait_until(lambda: bool(deployment.outcomes(COORDINATOR)), 300)
        processes = deployment.stop(Outcome | CommitteeReport | str)
    parties = [process for process in processes if process.node != COORDINATOR]
    for party in parties:
        (outcome,) = (outcome for outcome in party.outcomes if isinstance(outcome, Outcome))
        assert outcome.result["values"] == sum(inputs.values()).tolist()
    print(
        f"{sites} sites, {round_trip_ms:g} ms round trip: "
        f"{max(party.seconds for party in parties):.2f} s; for each party, "
        f"{max(party.bytes_sent for party in parties) / 1e6:.2f} MB sent and "
        f"{max(party.peak_memory_bytes for party in parties) / 1e6:.0f} MB peak memory"
    )


if __name__ == "__main__":
    # The parties load `program` by the name of its module, which therefore cannot be __main__.
    from tests.support import live_sum

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sites", type=int)
    parser.add_argument("--round-trip-ms", type=float, default=0.0, help="Delay on every link.")
    live_sum.measure(**vars(parser.parse_args()))
