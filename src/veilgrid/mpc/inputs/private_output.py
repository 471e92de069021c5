"""Open numbers to one client each, without public keys [mpc 7.9].

A client's seeds expand to more than its input needs: to uniform numbers, pads, which the client
knows and the parties share. They open value plus pad to everybody; only the client can take the
pad off. Any ``degree`` parties lack one of its seeds, so to them a pad is uniform. What opens is
verified like any output.
"""

from collections.abc import Sequence

import numpy as np

from veilgrid.errors import Finding, InputError, invariant
from veilgrid.mpc.comparison import Mpc
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.fields import PRIME, PRIME_FIELD, Words, decode, octets_of, words_of
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.client import Mailbox
from veilgrid.mpc.interface import CheckFailed
from veilgrid.mpc.rounds import Steps
from veilgrid.mpc.shares import Shares
from veilgrid.secret import Secret

_WIDTH = 16
WITH_PAD = frozenset({"invalid"})
"""Flags of clients whose seeds the parties have nevertheless."""


def open_padded(
    mpc: Mpc, batch: BulkBatch, own: Shares, public: Shares
) -> Steps[tuple[list[int], bytes]]:
    """Open ``public`` to all, and to each client its element of ``own``, in one message.

    Everything they depend on is verified before. Who sent no readable input has no pad: for such
    a client zero is told, whatever ``own`` holds.

    Returns
    -------
    public, padded
        The numbers, and 16 octets a client: see :func:`read_padded`.
    """
    invariant(len(own) == len(batch.names), "one number a client")
    data = own.data
    without = {name for name, why in batch.flags.items() if why not in WITH_PAD}
    lacking = [row for row, name in enumerate(batch.names) if name in without] if without else []
    if lacking:
        data = data.copy()
        data[lacking] = 0
    if not isinstance(mpc, Engine):
        told = yield from mpc.open(public)
        return told, _octets(data)
    padded = PRIME_FIELD.add(data, batch.pads)
    opened = yield from mpc.open_words(np.concatenate([public.data, padded]))
    values = decode(opened[: len(public)])
    if any(abs(value) > public.bound for value in values):
        raise CheckFailed("an opened result exceeds its bound")
    return values, _octets(opened[len(public) :])


def padded(
    mpc: Engine,  # noqa: ARG001
    mailbox: Mailbox,
    clients: Sequence[str],
    own: Sequence[Words],
    purpose: bytes,
) -> Words:
    """Return shares of all clients' numbers behind pads of their own, (number, word).

    ``own`` are shares (number, word) of what opens to each client, whose message is in
    ``mailbox``, of this computation or an earlier one. Pads for one ``purpose`` must hide one
    thing only.
    """
    if not clients:
        return PRIME_FIELD.zeros(0)
    total = np.concatenate([np.ascontiguousarray(data) for data in own])
    counts = {client: len(data) for client, data in zip(clients, own, strict=True)}
    return mailbox.with_seeds(total, counts, purpose)


def carried(mpc: Engine, data: Words, purpose: bytes) -> Words:
    """Return shares (number, word) behind pads from the parties' own keys, which nobody knows.

    What opens like this a later session under the same keys takes up with :func:`taken_up`. Pads
    for one ``purpose`` must hide one thing only.
    """
    pads = [mpc.source.lasting_words(members, data.size, purpose) for members in mpc.source.sets]
    return mpc.source.with_known(data, pads)


def taken_up(mpc: Engine, opened: bytes, purpose: bytes) -> Words:
    """Return shares of what opened as :func:`carried`; nothing is said."""
    public = PRIME_FIELD.from_words(words_of(opened))
    return PRIME_FIELD.subtract(public, carried(mpc, PRIME_FIELD.zeros(len(public)), purpose))


def _octets(elements: Words) -> bytes:
    return bytes(octets_of(PRIME_FIELD.from_words(PRIME_FIELD.flat(elements))))


def read_padded(told: Sequence[bytes], row: int, pad: Secret[int], degree: int) -> int:
    """Return what opened to the client of a row, from what each party says was opened.

    More than ``degree`` parties have to say the same, so one of them is honest.

    Raises
    ------
    InputError
        No value was said by enough parties.
    """
    said = [octets[_WIDTH * row : _WIDTH * (row + 1)] for octets in told]
    for one in said:
        if len(one) == _WIDTH and said.count(one) > degree:
            opened = PRIME_FIELD.numbers(PRIME_FIELD.from_words(words_of(one)))[0]
            own = (opened - pad.reveal_to("taking a pad off")) % PRIME
            return own if own <= PRIME // 2 else own - PRIME
    raise InputError([Finding("result", "the parties tell different things", "ask the others")])


def read_each(told: Sequence[bytes], pads: Secret[Words], degree: int) -> list[int]:
    """Return what opened to each client, in order, as :func:`read_padded` does for one.

    Raises
    ------
    InputError
        Some value was not said by enough parties.
    """
    whole = next((one for one in told if list(told).count(one) > degree), None)
    if whole is None:
        rows = range(len(pads.reveal_to("counting them")))
        numbers = PRIME_FIELD.numbers(pads.reveal_to("taking pads off"))
        return [read_padded(told, row, Secret(numbers[row]), degree) for row in rows]
    opened = PRIME_FIELD.from_words(words_of(whole))
    return decode(PRIME_FIELD.subtract(opened, pads.reveal_to("taking pads off")))
