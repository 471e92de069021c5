"""The messages between sources and a committee, and the statements that they sign.

A *source* is a meter or another device that sends secret-shared readings. The *committee* is the
MPC service that computes one result from them in each *round* of a query, and its coordinator
relays all messages. A source first registers keys for a *scope* (:func:`scope_of`).

Messages are JSON over HTTPS, with byte strings in base64. Statements are msgpack arrays, signed
with Ed25519 in the encoding of :func:`veilgrid.signature.canonical`.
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
LEAVING: Final = "committee/1/leaving"
LISTING: Final = "committee/1/listing"


class ReadingForm(msgspec.Struct, frozen=True):
    """How a reading is encoded as field elements that can be validated on shares [figures 1.1].

    Attributes
    ----------
    scale
        Fixed-point units per unit of the reading.
    usual
        The source's typical value, by which the reading is first divided; 1 if there is none.
    lower
        The lower bound, in fixed-point units.
    weights
        The bit weights of the distance from the lower bound.
    edges
        Histogram bin edges in fixed-point units; empty without a histogram.
    offsets
        The bit weights of the distance from a bin's lower edge.
    """

    scale: float
    usual: float
    lower: int
    weights: tuple[int, ...]
    edges: tuple[int, ...] = ()
    offsets: tuple[int, ...] = ()


class OrderForm(msgspec.Struct, frozen=True):
    """How a source's buy and sell orders are encoded as field elements [figures 6.1].

    Attributes
    ----------
    scale
        Fixed-point units per unit of quantity.
    buy, sell
        The bit weights of the two quantities.
    lower, step
        The lowest price and the tick size.
    price
        The bit weights of a price, in ticks above the lowest.
    digits
        The number of hexadecimal digits in a price.
    """

    scale: float
    buy: tuple[int, ...]
    sell: tuple[int, ...]
    lower: float
    step: float
    price: tuple[int, ...]
    digits: int


class Opening(msgspec.Struct, frozen=True):
    """The announcement that a round accepts readings.

    Attributes
    ----------
    number, session
        Identify the round. A message is valid only in its own session.
    members
        The indices of the participating parties, in increasing order.
    degree
        The number of parties that may collude without learning an input.
    time_s : Unix time
        The end of the interval that the round covers.
    signatures
        The index and signature of each party that has joined the round.
    """

    number: int
    session: bytes
    members: tuple[int, ...]
    degree: int
    time_s: int
    signatures: tuple[tuple[int, bytes], ...] = ()


class RoundOffer(msgspec.Struct, frozen=True, omit_defaults=True):
    """A round as it is offered to a source: its deadline and the input encoding.

    Attributes
    ----------
    closes_in_s, every_s
        The time until the round stops accepting readings, and the interval between rounds.
    form, order
        The encoding of a reading or of a market order; exactly one is set.
    hold_s
        How long a reading stays valid unless it is replaced; 0 means one round.
    ask_s
        The interval at which a source may poll whether its reading is still held.
    """

    opening: Opening
    closes_in_s: float
    every_s: int
    form: ReadingForm | None = None
    order: OrderForm | None = None
    hold_s: int = 0
    ask_s: int = 0


class Enrolment(msgspec.Struct, frozen=True):
    """A source's own public key, signed with the key of its invitation."""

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
    """The request with which a source registers, once for each set of parties."""

    members: tuple[int, ...]
    degree: int
    enrolment: Enrolment
    registration: SourceRegistration


class Reading(msgspec.Struct, frozen=True):
    """A source's input for one round, with a signature that the coordinator can verify."""

    submission: SourceSubmission
    signature: bytes


class Asking(msgspec.Struct, frozen=True):
    """A member's request for a result or for the list of sources, or a source's request to leave.

    Attributes
    ----------
    node
        The name of the member's process, or of the source.
    time_s : Unix time
        The time of the request. A request for a result is valid once and for one minute.
    """

    node: str
    time_s: int
    signature: bytes


class Answer(msgspec.Struct, frozen=True):
    """The coordinator's response to a source.

    Attributes
    ----------
    reason
        ``registered``, ``unregistered``, ``late``, ``again`` (the round is repeated after a party
        failed), ``"figure"`` (there is a result), ``none`` (the interval has no result), or the
        cause of a rejection.
    detail
        A human-readable explanation.
    figure
        An encoded :class:`SignedFigure`, or empty.
    receipts
        With ``registered``: each member's signed acknowledgement of the keys, in order.
    summary, pages
        These replace a long ``signed_result``; see :mod:`veilgrid.source.result_page`.
    """

    reason: str
    detail: str = ""
    figure: str = ""
    receipts: tuple[bytes, ...] = ()
    summary: str = ""
    pages: tuple[str, ...] = ()


class SignedFigure(msgspec.Struct, frozen=True):
    """One line of a results log.

    Attributes
    ----------
    figure
        The exact bytes that the parties signed.
    signatures
        Each party's signature in hexadecimal, by name.
    """

    figure: msgspec.Raw
    signatures: dict[str, str]


def scoped(committee: str, question: str) -> str:
    """Return the name under which statements about one query of a committee are signed."""
    return f"{committee}/{question}" if question else committee


def scope_of(
    committee: str, members: tuple[int, ...], degree: int, form: ReadingForm | OrderForm | None
) -> bytes:
    """Return the scope to which a registration is bound.

    The scope includes the input encoding. A source that was given a different encoding than the
    parties use is therefore rejected, and nobody can make its reading decode to another value.
    """
    return msgspec.msgpack.encode(("committee 1", committee, members, degree, form))


def statement(committee: str, *about: Any) -> bytes:
    """Encode a statement for signing, bound to one committee."""
    return msgspec.msgpack.encode((committee, *about))


def sign_request(committee: str, domain: str, signer: Signs, sender: str, time_s: int) -> Asking:
    """Return a signed request; the signature's domain determines what is requested."""
    return Asking(sender, time_s, sign_statement(committee, domain, signer, sender, time_s))


def is_signed_request(committee: str, domain: str, key: bytes, request: Asking) -> bool:
    """Return whether a request is signed with a key."""
    signed = statement(committee, request.node, request.time_s)
    return verify(key, domain, signed, request.signature)


def about_opening(opening: Opening) -> tuple[Any, ...]:
    """Return the fields that a party signs when it joins a round."""
    return opening.number, opening.session, opening.members, opening.degree


def about_reading(submission: SourceSubmission | Any) -> tuple[Any, ...]:
    """Return the fields that a source signs for the coordinator, which has no MAC key."""
    return (submission.session, submission.client, submission.correction, *submission.boxes)


def about_keys(enrolment: Enrolment, registration: SourceRegistration | Any) -> tuple[Any, ...]:
    """Return the fields that a party signs to acknowledge a source's keys."""
    return enrolment.source, enrolment.verify_key, registration.signature


def is_received(
    committee: str, joining: Joining, receipts: tuple[bytes, ...], keys: tuple[bytes, ...]
) -> bool:
    """Return whether every member has acknowledged exactly these keys.

    A member with different keys could not read its seeds and would have them disclosed [mpc 7.5].
    """
    encoded = statement(committee, *about_keys(joining.enrolment, joining.registration))
    return len(receipts) == len(joining.members) and all(
        verify(keys[party_index - 1], RECEIPT, encoded, receipt)
        for party_index, receipt in zip(joining.members, receipts, strict=True)
    )


def mark_of(correction: bytes) -> str:
    """Return the short hash that identifies a message in a result without naming its source."""
    return hashlib.sha256(correction).hexdigest()[:16]


def is_vouched(committee: str, opening: Opening, keys: tuple[bytes, ...], degree: int) -> bool:
    """Return whether more parties than may be corrupt have signed a round's announcement.

    At least one of them is then honest, and has verified why any party is excluded [mpc 11.2].
    """
    encoded = statement(committee, *about_opening(opening))
    indices = {
        party_index
        for party_index, signature in opening.signatures
        if party_index in opening.members
        and 1 <= party_index <= len(keys)
        and verify(keys[party_index - 1], ROUND, encoded, signature)
    }
    return len(indices) > degree


def sign_statement(committee: str, domain: str, signer: Signs, *about: Any) -> bytes:
    """Return the signature of a statement."""
    return signer.sign(domain, statement(committee, *about))


def signers_of(line: SignedFigure, keys: Mapping[str, bytes], domain: str = FIGURE) -> list[str]:
    """Return which of these parties have signed a result."""
    content = bytes(line.figure)
    signers = []
    for party, text in line.signatures.items():
        try:
            signature = bytes.fromhex(text)
        except ValueError:
            continue
        if party in keys and verify(keys[party], domain, content, signature):
            signers.append(party)
    return sorted(signers)


class PartyKey(msgspec.Struct, frozen=True):
    """A party's name and hexadecimal public key, from which its encryption key is derived."""

    node: str
    verify_key: str


class Invitation(msgspec.Struct, frozen=True, kw_only=True):
    """The secret credential file with which a source joins a committee.

    Attributes
    ----------
    host, port, coordinator
        The address to connect to, and the name that its certificate must contain.
    authority : PEM
        The CA certificate that signs the coordinator's certificate.
    parties, degree
        The parties in their agreed order, and the collusion threshold.
    key : 64 hexadecimal digits
        The invitation's private key, which is useless once the source has registered.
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
