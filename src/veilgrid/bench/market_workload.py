"""The workloads of the ``market`` and ``capacity`` benchmarks [figures 6.9].

Inputs are generated from a public seed and placed at the parties as shares. Input agreement,
validation and the computation are those of a real round. Receiving the clients' messages happens
earlier and is not measured.

A *round* is one execution of the market or capacity query. A *layout* defines the named parts of a
client's input vector and the constraints that the parties check on shares. A party's *mailbox*
collects its input shares.
"""

import hashlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec
import numpy as np
import numpy.typing as npt

from veilgrid.analytics.capacity.program import (
    Bins,
    Classes,
    FailureModel,
    Tally,
    bins_of,
    saddlepoint_capacity,
    tally,
)
from veilgrid.analytics.market.auction import RADIX, UNIFORM, clear, encode, layout_of
from veilgrid.analytics.market.program import trade
from veilgrid.analytics.market.surveillance import Groups
from veilgrid.analytics.market.workload import warm_up_rounds
from veilgrid.machine import NodeId
from veilgrid.mpc import Party, Program
from veilgrid.mpc.cleartext import Plain
from veilgrid.mpc.comparison import Mpc
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, octets_of, words_of
from veilgrid.mpc.inputs.batch import BulkBatch, BulkMailbox, bulk_intake, plain_batch
from veilgrid.mpc.inputs.client import Enrolled
from veilgrid.mpc.inputs.layout import Integers, Layout
from veilgrid.mpc.prss import derive_keys, keyring_of
from veilgrid.mpc.rounds import Steps
from veilgrid.mpc.session.workload import shares_of, shares_of_words
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signs

KINDS: Final = ("market", "prices", "capacity", "refresh")
QUANTITY_BITS: Final = 30
TICK_DIGITS: Final = 5
CONFIDENCE: Final = 0.99
SCENARIOS: Final = 16


class MarketWorkload(msgspec.Struct, frozen=True):
    """The parameters of a benchmark round.

    Attributes
    ----------
    kind
        One of :data:`KINDS`. ``market`` is a complete round with flags, caps and allocation,
        ``prices`` opens only price and volume, and ``refresh`` replaces 1 % of a fleet's inputs.
    count
        The number of orders or devices.
    degree
        The degree of the secret sharing.
    """

    kind: str
    count: int
    degree: int = 1


# -- inputs ----------------------------------------------------------------------------------------


def orders_of(count: int) -> tuple[Integers, Integers, npt.NDArray[np.bool_]]:
    """Return ticks, quantities and sides of orders: (order,) each."""
    generator = np.random.Generator(np.random.PCG64(20261122))
    is_buy = generator.random(count) < 0.5
    centre = np.where(is_buy, 0.55, 0.45)
    ticks = np.clip(generator.normal(centre, 0.15), 0, 1) * (RADIX**TICK_DIGITS - 1)
    quantities = generator.integers(1, 2**QUANTITY_BITS, count, dtype=np.int64)
    return ticks.astype(np.int64), quantities, is_buy


def fleet_of(count: int) -> tuple[Bins, Integers, FailureModel]:
    """Return the bins, the devices' inputs and a failure model with sixteen scenarios."""
    generator = np.random.Generator(np.random.PCG64(7))
    bins = bins_of(2.0, 12.0)
    base_probability = generator.choice([0.005, 0.01, 0.02, 0.03, 0.05, 0.08], count)
    rows = [base_probability]
    rows += [
        np.where(generator.random(count) < 0.1, 0.5, base_probability) for _ in range(SCENARIOS - 1)
    ]
    weights = np.array([0.925] + [0.005] * (SCENARIOS - 1))
    return bins, bins.encode(generator.uniform(2, 12, count)), FailureModel(weights, np.stack(rows))


def inputs_of(work: MarketWorkload) -> tuple[Layout, Integers]:
    """Return the layout and the inputs that arrive in the measured round."""
    if work.kind in ("market", "prices"):
        ticks, quantities, _ = orders_of(work.count)
        layout = layout_of(np.full(work.count, 2**QUANTITY_BITS - 1), TICK_DIGITS)
        return layout, encode(layout, ticks, quantities)
    bins, inputs, _ = fleet_of(work.count)
    return bins.layout(), inputs[: work.count // 100] if work.kind == "refresh" else inputs


# -- programs --------------------------------------------------------------------------------------


def answer(
    mpc: Mpc, work: MarketWorkload, batch: BulkBatch, previous: Tally | None
) -> Steps[list[Any]]:
    """Return the public result of a round, which is the same on shares and in cleartext."""
    if work.kind == "market":
        weights = np.ones(work.count, np.int64)
        output = yield from trade(mpc, batch, groups_of(work.count), weights, UNIFORM)
        unpadded = hashlib.sha256(_without_pads(mpc, work, output.padded)).hexdigest()
        flags = [f"{owner} {' '.join(kinds)}" for owner, kinds in sorted(output.kinds.items())]
        return [output.price.low, output.price.high, output.price.volume, flags, unpadded]
    if work.kind == "prices":
        _, _, is_buy = orders_of(work.count)
        cleared = yield from clear(mpc, batch, is_buy, np.ones(work.count, np.int64), UNIFORM)
        return [cleared.low, cleared.high, cleared.volume]
    bins, _, failure_model = _fleet(work.count)
    classes = _classes(work.count)
    sums = tally(batch, classes, np.arange(len(batch.names)), work.count)
    if previous is not None:
        # The same devices send again, so their old inputs are subtracted and the new ones added.
        sums = previous.plus(sums, -1).plus(sums)
    result = yield from saddlepoint_capacity(mpc, sums, bins, failure_model, classes, CONFIDENCE)
    return [result.mean_kw, result.capacity_kw, result.certified_kw, result.cvar_kw]


def groups_of(count: int) -> Groups:
    """Return the owners of the orders: nine in ten have one order, the others buy and sell."""
    _, _, is_buy = orders_of(count)
    owners = np.arange(count)
    pairs = min(int(is_buy.sum()), int((~is_buy).sum()), count // 20)
    owners[np.flatnonzero(~is_buy)[:pairs]] = np.flatnonzero(is_buy)[:pairs]
    capabilities = np.where(owners % 4 == 0, 2**QUANTITY_BITS - 1, -1)
    return Groups(owners, is_buy, capabilities)


def pads_of(count: int) -> Words:
    """Return the one-time pads of the orders' private outputs: (order, 2)."""
    words = np.random.Generator(np.random.PCG64(3)).integers(0, 2**63, 2 * count, dtype=np.uint64)
    return PRIME_FIELD.from_words(words)


def _without_pads(mpc: Mpc, work: MarketWorkload, padded: bytes) -> bytes:
    if isinstance(mpc, Plain):
        return padded
    opened = PRIME_FIELD.from_words(words_of(padded))
    unpadded = PRIME_FIELD.subtract(opened, pads_of(work.count))
    return bytes(octets_of(PRIME_FIELD.from_words(PRIME_FIELD.flat(unpadded))))


_FLEET_CACHE: dict[int, tuple[Bins, Integers, FailureModel, list[Classes]]] = {}


def _fleet(count: int) -> tuple[Bins, Integers, FailureModel]:
    if count not in _FLEET_CACHE:
        bins, inputs, failure_model = fleet_of(count)
        _FLEET_CACHE[count] = (bins, inputs, failure_model, failure_model.classes())
    return _FLEET_CACHE[count][:3]


def _classes(count: int) -> list[Classes]:
    _fleet(count)
    return _FLEET_CACHE[count][3]


def expected(work: MarketWorkload) -> list[Any]:
    """Return the result of the cleartext computation."""
    layout, inputs = inputs_of(work)
    mpc = Plain()
    result = mpc.run(
        answer(mpc, work, plain_batch(mpc, layout, inputs), _fleet_tally(mpc, work, None))
    )
    return list(result)  # type: ignore[call-overload, no-any-return]


def _fleet_tally(mpc: Mpc, work: MarketWorkload, party: int | None) -> Tally | None:
    """Return the sums over the whole fleet that a refresh starts from."""
    if work.kind != "refresh":
        return None
    bins, inputs, _ = _fleet(work.count)
    if isinstance(mpc, Plain):
        batch = plain_batch(mpc, bins.layout(), inputs)
    else:
        batch = _shared_batch(mpc, bins.layout(), inputs, party or mpc.me, work.degree)
    return tally(batch, _classes(work.count), np.arange(work.count), work.count)


def _shared_batch(
    mpc: Engine, layout: Layout, inputs: Integers, party: int, degree: int
) -> BulkBatch:
    data = shares_of(inputs.reshape(-1), party, degree).reshape(*inputs.shape, 2)
    names = tuple(str(row) for row in range(len(inputs)))
    is_present = np.ones(len(inputs), bool)
    return BulkBatch(mpc, names, layout, data, is_present, ~is_present)


def program_of(work: MarketWorkload, mailbox: BulkMailbox) -> Program:
    """Return one party's computation on inputs that lie in its mailbox."""
    previous: list[Tally | None] = []
    if work.kind == "refresh":
        keys = derive_keys(mailbox.n, mailbox.degree, b"kept")
        engine = Engine(
            keyring_of(mailbox.party, mailbox.n, mailbox.degree, keys, b""), lambda: bytes(32)
        )
        previous.append(_fleet_tally(engine, work, mailbox.party))

    def program(mpc: Engine) -> Steps[list[Any]]:
        batch = yield from bulk_intake(mpc, mailbox)
        return (yield from answer(mpc, work, batch, previous[0] if previous else None))

    return program


def mailbox_of(work: MarketWorkload, party: int, n: int) -> BulkMailbox:
    """Return a mailbox that holds the shares of all inputs, as if they had arrived."""
    layout, inputs = inputs_of(work)
    clients = {str(row): Enrolled(bytes(32)) for row in range(len(inputs))}
    mailbox = BulkMailbox(party, n, work.degree, b"workload", clients, Secret(bytes(32)), layout)
    shares = shares_of(inputs.reshape(-1), party, work.degree)
    pads = None
    if work.kind == "market":
        pads = shares_of_words(pads_of(work.count), party, work.degree)
    mailbox.fill(shares.reshape(*inputs.shape, 2), pads)
    return mailbox


def build_party(
    me: NodeId,
    arguments: MarketWorkload,
    randomness: Randomness,
    peers: list[NodeId],
    signer: Signs,
    verify_keys: Mapping[NodeId, bytes],
) -> Party:
    """Make a party for a workload; a factory for :mod:`veilgrid.runtime.supervisor.deployment`."""
    warm_up_rounds()
    names = tuple(sorted(peers))
    mailbox = mailbox_of(arguments, names.index(me) + 1, len(names))
    _classes(arguments.count if arguments.kind in ("capacity", "refresh") else 64)
    return Party(
        me,
        names,
        arguments.degree,
        program_of(arguments, mailbox),
        signer=signer,
        verify_keys=verify_keys,
        randomness=randomness,
        session=b"workload",
        patience_ns=120_000_000_000,
    )
