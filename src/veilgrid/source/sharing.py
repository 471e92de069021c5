"""Encode and secret-share a source's reading, in pure Python.

A *source* is a meter or another device that sends readings to an MPC committee. It has one master
seed for each set of ``n - degree`` parties, and sends its input minus the expanded seeds.

This module produces the same bytes as the array-based :mod:`veilgrid.mpc.inputs.registered_keys`. A
test compares the two, and tests/vectors/source.json pins both.
"""

import hashlib
import hmac
import math
from bisect import bisect_right
from collections.abc import Callable, Mapping, Sequence
from fractions import Fraction
from itertools import combinations, pairwise
from typing import Final

import msgspec
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from nacl.public import PublicKey, SealedBox

from veilgrid.signature import Signs
from veilgrid.source.messages import OrderForm, ReadingForm, SourceRegistration, SourceSubmission

PRIME: Final = 2**127 - 1
Members = tuple[int, ...]

RADIX: Final = 16
AWARD_PARTS: Final = 2**30
"""Factor by which a traded quantity is scaled when it is revealed."""
_REGISTRATION: Final = "mpc/1/registration"
_KEY: Final = 16
_STEPS_MAX: Final = 2.0**52


def elements_of(form: ReadingForm, reading: float) -> list[int]:
    """Encode a reading as field elements; one outside its bounds fails validation."""
    scaled = reading / form.usual * form.scale
    value = (
        round(min(max(scaled, -_STEPS_MAX), _STEPS_MAX)) if scaled == scaled else int(_STEPS_MAX)
    )
    elements = _bits(form.weights, value - form.lower)
    if not form.edges:
        return elements
    widths = [high - low for low, high in pairwise(form.edges)]
    bin_index = min(max(bisect_right(form.edges, value) - 1, 0), len(widths) - 1)
    offset = value - form.edges[bin_index]
    one_hot = [int(k == bin_index) for k in range(len(widths))]
    elements += _bits(form.offsets, offset) + one_hot + [offset * element for element in one_hot]
    if min(widths) < max(widths):
        elements += _bits(form.offsets, widths[bin_index] - 1 - offset)
    return elements


def elements_of_order(form: OrderForm, quantity: float, price: float) -> list[int]:
    """Encode an order as field elements; a negative quantity sells.

    A limit outside the price range is clamped to it, or makes the order empty if it could never
    trade.
    """
    is_buy, tick_max = quantity > 0, sum(form.price)
    quantity_units = round(min(abs(quantity) * form.scale, _STEPS_MAX))
    exact = (Fraction(str(price)) - Fraction(str(form.lower))) / Fraction(str(form.step))
    tick = math.floor(exact) if is_buy else math.ceil(exact)
    if (tick < 0) if is_buy else (tick > tick_max):
        quantity_units = 0
    tick = min(max(tick, 0), tick_max)
    active, other = (
        _order(form, quantity_units, tick, is_buy=is_buy),
        _order(form, 0, 0, is_buy=not is_buy),
    )
    return active + other if is_buy else other + active


def _order(form: OrderForm, steps: int, tick: int, *, is_buy: bool) -> list[int]:
    digits = [tick // RADIX**k % RADIX for k in reversed(range(form.digits))]
    one_hot = [[int(k == digit) for k in range(RADIX)] for digit in digits]
    elements = _bits(form.buy if is_buy else form.sell, steps)
    elements += one_hot[0] + [steps * element for element in one_hot[0]]
    return [
        *elements,
        *(element for row in one_hot[1:] for element in row),
        *_bits(form.price, tick),
    ]


def award_of(
    form: OrderForm, padded: bytes, session: bytes, size: int, masters: Mapping[Members, bytes]
) -> float:
    """Remove the one-time pad from a source's traded quantity; negative means sold.

    Parameters
    ----------
    form
        The encoding of the order.
    padded
        The 16 bytes that the parties revealed.
    session, size, masters
        The message's session, its number of elements, and the source's master seeds.
    """
    pad = 0
    for members, master in masters.items():
        pad += _stream(_seed(session, members, master), members, size + 1)[-1]
    scaled = (int.from_bytes(padded, "little") - pad) % PRIME
    scaled = scaled if scaled <= PRIME // 2 else scaled - PRIME
    quantity_units = abs(scaled) // AWARD_PARTS
    return (quantity_units if scaled > 0 else -quantity_units) / form.scale


def _bits(weights: Sequence[int], rest: int) -> list[int]:
    """Decompose a number into weighted bits; any remainder makes the first bit invalid."""
    bits = [0] * len(weights)
    for k in sorted(range(len(weights)), key=lambda k: -weights[k]):
        if 0 < weights[k] <= rest:
            bits[k], rest = 1, rest - weights[k]
    bits[0] += 2 * rest
    return bits


def sets_of(count: int, degree: int) -> list[Members]:
    """Return the sets of parties that hold a key in common [mpc 3.1]."""
    return list(combinations(range(1, count + 1), count - degree))


def register(
    scope: bytes,
    source: str,
    degree: int,
    box_keys: Sequence[bytes],
    signer: Signs,
    draw: Callable[[int], bytes],
) -> tuple[SourceRegistration, dict[Members, bytes], list[bytes]]:
    """Create a registration; also return the master seeds and MAC keys to persist."""
    master_seeds = {members: draw(_KEY) for members in sets_of(len(box_keys), degree)}
    mac_keys = [draw(_KEY) for _ in box_keys]
    ciphertexts = [
        SealedBox(PublicKey(key)).encrypt(
            b"".join([seed for members, seed in master_seeds.items() if party in members])
            + mac_keys[party - 1]
        )
        for party, key in enumerate(box_keys, 1)
    ]
    unsigned = SourceRegistration(scope, source, ciphertexts, b"")
    signature = signer.sign(_REGISTRATION, msgspec.msgpack.encode(unsigned))
    return msgspec.structs.replace(unsigned, signature=signature), master_seeds, mac_keys


def submission_of(
    session: bytes,
    source: str,
    elements: Sequence[int],
    masters: Mapping[Members, bytes],
    codes: Sequence[bytes],
) -> SourceSubmission:
    """Create a session's message. Never call this twice with the same session and seeds."""
    differences, commitments = list(elements), []
    for members, master in masters.items():
        seed = _seed(session, members, master)
        for k, mask in enumerate(_stream(seed, members, len(differences))):
            differences[k] -= mask
        commitments.append(_commitment(session, source.encode(), members, seed))
    correction = b"".join([(element % PRIME).to_bytes(16, "little") for element in differences])
    label = f"keyed {len(differences)}"
    head = msgspec.msgpack.encode((session, source, label))
    authenticated = head + correction + b"".join(commitments)
    macs = [
        hashlib.blake2b(authenticated, key=key, digest_size=_KEY, person=b"veilgrid mpc 1").digest()
        for key in codes
    ]
    return SourceSubmission(session, source, label, correction, commitments, macs, b"")


def _seed(session: bytes, members: Members, master: bytes) -> bytes:
    """Return the seed of a set in one session."""
    head = b"veilgrid mpc session seed %d:" % len(session)
    return hmac.digest(master, head + session + bytes(members), "sha256")[:_KEY]


def _stream(seed: bytes, members: Members, count: int) -> list[int]:
    """Expand a seed into ``count`` pseudorandom numbers."""
    label = b"veilgrid mpc stream 1client" + bytes(members) + b"|"
    key = hashlib.sha256(label + seed).digest()[:16]
    keystream = (
        Cipher(algorithms.AES(key), modes.CTR(bytes(16))).encryptor().update(bytes(16 * count))
    )
    return [int.from_bytes(keystream[at : at + 16], "little") for at in range(0, 16 * count, 16)]


def _commitment(session: bytes, source: bytes, members: Members, seed: bytes) -> bytes:
    head = b"veilgrid mpc seed %d:%s%d:%s" % (len(session), session, len(source), source)
    return hashlib.sha256(head + bytes([len(members), *members]) + seed).digest()
