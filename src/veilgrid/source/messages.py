"""What sources and a committee say to each other, and what is signed of it.

JSON over HTTPS; octets are in base64. Signatures are ed25519 over what
:func:`veilgrid.signature.canonical` returns; statements are msgpack arrays.
"""

import hashlib
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from veilgrid.signature import Signs, verify

ENROLMENT: Final = "committee/1/enrolment"
RECEIPT: Final = "committee/1/receipt"
ROUND: Final = "committee/1/round"
READING: Final = "committee/1/reading"
FIGURE: Final = "committee/1/figure"
ASKING: Final = "committee/1/asking"


class ReadingForm(msgspec.Struct, frozen=True):
    """How a source writes its reading as elements that can be checked on shares [figures 1.1].

    Attributes
    ----------
    scale
        Steps a unit.
    usual
        What the reading is divided by first; 1 where no baselines are used.
    lower
        Lower bound, in steps.
    weights
        Of the bits of what is above it.
    edges
        Of the bins of a histogram, in steps; empty where none is used.
    offsets
        Of the bits of the distance from the lower edge of a bin.
    """

    scale: float
    usual: float
    lower: int
    weights: tuple[int, ...]
    edges: tuple[int, ...] = ()
    offsets: tuple[int, ...] = ()


class OrderForm(msgspec.Struct, frozen=True):
    """How a source writes what it buys and sells, each as elements [figures 6.1].

    Attributes
    ----------
    scale
        Steps a unit of quantity.
    buy, sell
        Of the bits of the two quantities.
    lower, step
        First price, and from one price to the next.
    price
        Of the bits of a price, in steps above the first.
    digits
        Of a price, to the base 16.
    """

    scale: float
    buy: tuple[int, ...]
    sell: tuple[int, ...]
    lower: float
    step: float
    price: tuple[int, ...]
    digits: int


class Opening(msgspec.Struct, frozen=True):
    """A round takes readings.

    Attributes
    ----------
    number, session
        Of the round; what is said in a session counts in no other.
    members
        Indices of the parties that take part, rising.
    degree
        So many of them together learn nothing.
    time_s : seconds since 1970
        End of the interval that the round is for.
    signatures
        Index and signature of parties that take part in it.
    """

    number: int
    session: bytes
    members: tuple[int, ...]
    degree: int
    time_s: int
    signatures: tuple[tuple[int, bytes], ...] = ()


class RoundOffer(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a source hears of a round: when it closes, how long an interval is, what to send.

    Attributes
    ----------
    form, order
        One of the two: of a reading, or of an order in a market.
    hold_s
        So long a reading counts unless it is replaced; 0: in one round.
    ask_s
        So often a source may ask whether its reading is still held.
    """

    opening: Opening
    closes_in_s: float
    every_s: int
    form: ReadingForm | None = None
    order: OrderForm | None = None
    hold_s: int = 0
    ask_s: int = 0


class Enrolment(msgspec.Struct, frozen=True):
    """A source names the key that it has made, signed with the key of its invitation."""

    source: str
    verify_key: bytes
    signature: bytes


class SourceRegistration(msgspec.Struct, frozen=True, tag="Registration"):
    """A source's keys, encrypted for the parties (see ``mpc.inputs.registered_keys``)."""

    scope: bytes
    client: str
    boxes: list[bytes]
    signature: bytes


class SourceSubmission(msgspec.Struct, frozen=True, tag="Submission"):
    """A source's message of one round: :class:`veilgrid.mpc.messages.Submission`."""

    session: bytes
    client: str
    form: str
    correction: bytes
    commitments: list[bytes]
    boxes: list[bytes]
    signature: bytes


class Joining(msgspec.Struct, frozen=True):
    """What a source sends once for each set of parties that compute together."""

    members: tuple[int, ...]
    degree: int
    enrolment: Enrolment
    registration: SourceRegistration


class Reading(msgspec.Struct, frozen=True):
    """What a source sends in a round, with its signature for the coordinator."""

    submission: SourceSubmission
    signature: bytes


class Asking(msgspec.Struct, frozen=True):
    """An organisation asks for a figure now, signed with the key of one of its processes.

    Attributes
    ----------
    time_s : seconds since 1970
        When: it counts for a minute, and once.
    """

    node: str
    time_s: int
    signature: bytes


class Answer(msgspec.Struct, frozen=True):
    """What a source is told; ``figure`` is the line of a :class:`SignedFigure`, or empty.

    Attributes
    ----------
    reason
        ``registered``, ``unregistered``, ``late``, ``again`` (a party has failed, and the round is
        repeated), ``figure``, ``none`` (the interval has no figure), or why a message is refused.
    detail
        The same for people.
    receipts
        With ``registered``: of each member in order, its signature that it has the keys.
    summary, pages
        In place of a long ``figure``: see :mod:`veilgrid.source.result_page`.
    """

    reason: str
    detail: str = ""
    figure: str = ""
    receipts: tuple[bytes, ...] = ()
    summary: str = ""
    pages: tuple[str, ...] = ()


class SignedFigure(msgspec.Struct, frozen=True):
    """A line of a file of results.

    Attributes
    ----------
    figure
        What the parties signed, octet by octet.
    signatures
        Name and signature of each, in hexadecimal.
    """

    figure: msgspec.Raw
    signatures: dict[str, str]


def scoped(committee: str, question: str) -> str:
    """Return the name under which statements about one question of a committee are signed."""
    return f"{committee}/{question}" if question else committee


def scope_of(
    committee: str, members: tuple[int, ...], degree: int, form: ReadingForm | OrderForm | None
) -> bytes:
    """Return what a registration holds for.

    The form is in it, so a source that was told another one than the parties have is refused, and
    nobody can make its reading mean something else.
    """
    return msgspec.msgpack.encode(("committee 1", committee, members, degree, form))


def statement(committee: str, *about: Any) -> bytes:
    """Return what is signed about something in one committee."""
    return msgspec.msgpack.encode((committee, *about))


def about_opening(opening: Opening) -> tuple[Any, ...]:
    """Return what a party vouches for when it takes part in a round."""
    return opening.number, opening.session, opening.members, opening.degree


def about_reading(submission: SourceSubmission | Any) -> tuple[Any, ...]:
    """Return what a source signs for the coordinator, who has no code key."""
    return (submission.session, submission.client, submission.correction, *submission.boxes)


def about_keys(enrolment: Enrolment, registration: SourceRegistration | Any) -> tuple[Any, ...]:
    """Return what a party signs when it has a source's keys."""
    return enrolment.source, enrolment.verify_key, registration.signature


def is_received(
    committee: str, joining: Joining, receipts: tuple[bytes, ...], keys: tuple[bytes, ...]
) -> bool:
    """Return whether every member says that it has these keys.

    One that was given others could not read its seeds, and would have them shown to all [mpc 7.5].
    """
    said = statement(committee, *about_keys(joining.enrolment, joining.registration))
    return len(receipts) == len(joining.members) and all(
        verify(keys[party_index - 1], RECEIPT, said, receipt)
        for party_index, receipt in zip(joining.members, receipts, strict=True)
    )


def mark_of(correction: bytes) -> str:
    """Return what stands for a message in a figure; only who has the message knows whose it is."""
    return hashlib.sha256(correction).hexdigest()[:16]


def is_vouched(committee: str, opening: Opening, keys: tuple[bytes, ...], degree: int) -> bool:
    """Return whether more parties than may be corrupt take part in this round.

    One of them is honest then, and has checked why anybody is left out [mpc 11.2].
    """
    said = statement(committee, *about_opening(opening))
    indices = {
        party_index
        for party_index, signature in opening.signatures
        if party_index in opening.members
        and 1 <= party_index <= len(keys)
        and verify(keys[party_index - 1], ROUND, said, signature)
    }
    return len(indices) > degree


def signed(committee: str, domain: str, signer: Signs, *about: Any) -> bytes:
    """Return the signature of a statement."""
    return signer.sign(domain, statement(committee, *about))


def signers_of(line: SignedFigure, keys: Mapping[str, bytes], domain: str = FIGURE) -> list[str]:
    """Return which of these parties have signed a figure."""
    octets = bytes(line.figure)
    found = []
    for party, text in line.signatures.items():
        try:
            signature = bytes.fromhex(text)
        except ValueError:
            continue
        if party in keys and verify(keys[party], domain, octets, signature):
            found.append(party)
    return sorted(found)


class PartyKey(msgspec.Struct, frozen=True):
    """A party and the key under which it signs, in hexadecimal; its box key follows from it."""

    node: str
    verify_key: str


class Invitation(msgspec.Struct, frozen=True, kw_only=True):
    """The file with which a source takes part; for its owner only.

    Attributes
    ----------
    host, port, coordinator
        Whom it dials, and the name that must be in the certificate there.
    authority : PEM
        Who signs that certificate.
    parties, degree
        In the agreed order; so many of them together learn nothing.
    key : 64 hexadecimal digits
        Secret half of the invitation; of no use once the source has taken part.
    """

    format: int
    committee: str
    source: str
    host: str
    port: int
    coordinator: str
    authority: str
    parties: tuple[PartyKey, ...]
    degree: int
    key: str
