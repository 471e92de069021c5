"""What processes are told of a round is enough to play it: here by machines of one process."""

from typing import Any

import msgspec
import numpy as np

from veilgrid.analytics.aggregate.program import AggregateRound, mailbox_of, program_of
from veilgrid.analytics.aggregate.query import AggregateSpec, Source
from veilgrid.mpc.inputs.gateways import gateways_of
from veilgrid.mpc.session.messages import Message
from veilgrid.mpc.session.run_local import (
    COORDINATOR,
    Committee,
    NamedProgram,
    Timing,
    _result,
    build_coordinator,
    build_member,
    round_specs,
    secure_round,
)
from veilgrid.runtime.codec import Codec
from veilgrid.runtime.supervisor.supervisor import run_machines
from veilgrid.secret import Secret, SeededRandomness
from veilgrid.signature import Signer


def test_machines_made_of_what_processes_are_told_give_the_same_figure() -> None:
    sources = tuple(Source(f"m{row}", "household", 0.0, 20.0) for row in range(9))
    round_ = AggregateRound(question=AggregateSpec(function="sum"), sources=sources, silent=(4,))
    plan = round_.plan()
    encoded = plan.encode([float(row) for row in range(9)])
    rows = gateways_of(9, plan.layout.size, round_.silent)
    inputs: Any = {name: encoded[own].reshape(-1) for name, own in rows.items()}
    names = list(rows)
    task = NamedProgram(program_of, round_, mailbox_of)
    committee = Committee.fresh(3, 1, b"told", 7)
    specs = round_specs(committee, names, inputs, task, Timing())
    signers = {spec.node: Signer(Secret(bytes([k]) * 32)) for k, spec in enumerate(specs, 1)}
    keys = {name: signer.verify_key for name, signer in signers.items()}
    machines = {}
    for k, spec in enumerate(specs):
        octets = msgspec.msgpack.encode(spec.arguments)
        told: Any = msgspec.msgpack.decode(octets, type=type(spec.arguments))
        build: Any = build_coordinator if spec.node == COORDINATOR else build_member
        draw = SeededRandomness(k)
        machines[spec.node] = build(spec.node, told, (), draw, signers[spec.node], keys)
    results = run_machines(machines, codecs={name: Codec(Message) for name in machines})
    apart = _result(results, 0.0, "as told").result
    assert apart == secure_round(committee, names, inputs, task).result
    assert apart["flags"] == {"m4": "missing"}
    assert int(apart["numbers"][0]) == round(sum(np.delete(np.arange(9), 4)) * plan.scale)
