"""Retransmission of missing messages through the other parties [mpc 7.2].

Any party that received a broadcast can forward it. A private payload cannot be forwarded, so the
party that lacks it signs a fresh encryption key, and the others carry its request to the sender and
the encrypted response back. If the sender does not respond, every party that forwarded the request
knows that. Time is measured by counting this party's timeouts.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox

from veilgrid.machine import Effect, NodeId, Send
from veilgrid.mpc.messages import (
    AskAgain,
    Relay,
    Said,
    Sealed,
    private_statement,
)
from veilgrid.mpc.party import _abort
from veilgrid.mpc.party.state import ROUNDS_KEPT, PartyInterface, PartyState, PendingMessage
from veilgrid.secret import Secret

_SIGNATURE: Final = 64
_KEY: Final = 32

LATE_TIMEOUTS: Final = 2
"""An honest party that has all its inputs is late by fewer timeouts than this.

A party that lacks a message which others received requests it after one timeout and gets it at
once.
"""

LATE_TIMEOUTS_FIRST: Final = 4
"""The same limit for the first round, in which parties may start at different times."""


def _signed_bytes(kind: bytes, session: bytes, message: AskAgain | Sealed, data: bytes) -> bytes:
    """Return the bytes that are signed for a retransmission request or its response."""
    head = b"%s %d:%s|%d|%d|%d|" % (
        kind,
        len(session),
        session,
        message.round,
        message.sender,
        message.asker,
    )
    return head + message.box + data


def request_missing(party: PartyInterface, missing: tuple[int, ...]) -> list[Effect]:
    """Request the missing messages from all peers, with an encryption key for private payloads."""
    state = party.state
    encryption_key = b""
    if state.current is not None and state.current.private_length:
        if state.box is None or state.box[0] != state.round:
            key = PrivateKey(party.randomness.octets(_KEY))
            state.box = (state.round, Secret(key))
        encryption_key = bytes(state.box[1].reveal_to("this party").public_key)
    effects: list[Effect] = []
    for number in missing:
        request = AskAgain(party.session, state.round, number, party.number, encryption_key)
        signature = (
            party.sign(_signed_bytes(b"ask", party.session, request, b""))
            if encryption_key
            else b""
        )
        signed = msgspec.structs.replace(request, signature=signature)
        effects += [Send(peer, signed) for peer in party.parties if peer != party.me]
    return effects


def on_ask(party: PartyInterface, peer: NodeId, ask: AskAgain) -> list[Effect]:
    """Resend the requested message, and forward a request for a private payload to its sender."""
    state, requester = party.state, ask.asker
    if ask.session != party.session or ask.round not in state.rounds:
        return []
    if not (1 <= requester <= party.n and 1 <= ask.sender <= party.n) or requester == party.number:
        return []
    is_direct = party.parties[requester - 1] == peer
    if ask.sender == party.number:
        sent = state.rounds[ask.round].sent.get(requester)
        if sent is None or is_direct:
            return [Send(peer, sent)] if sent is not None else []
        must_respond = bool(sent.private) and _is_signed_request(party, ask)
        return [Send(peer, _encrypt_answer(party, ask, sent))] if must_respond else []
    broadcast = state.rounds[ask.round].said.get(ask.sender)
    if broadcast is None and is_direct:
        # Remember the request and answer it when the message arrives, so that a late sender cannot
        # let some parties advance ahead of others.
        state.rounds[ask.round].wanted.setdefault(ask.sender, set()).add(requester)
    if broadcast is None or not is_direct:
        return []
    effects: list[Effect] = [Send(peer, relay(ask.sender, broadcast))]
    is_late = ask.round < state.round - 1
    if is_late or not state.rounds[ask.round].is_private or not _is_signed_request(party, ask):
        return effects
    forwarded = PendingMessage(ask.round, state.tick)
    existing = state.pending.setdefault((requester, ask.sender), forwarded)
    if existing.round != ask.round:
        state.pending[requester, ask.sender] = forwarded
    return [*effects, Send(party.parties[ask.sender - 1], ask)]


def relay(author: int, message: Said) -> Relay:
    """Return another party's broadcast without its private part, ready to be forwarded."""
    return Relay(author, msgspec.structs.replace(message, private=b"", private_signature=b""))


def _is_signed_request(party: PartyInterface, ask: AskAgain) -> bool:
    text = _signed_bytes(b"ask", party.session, ask, b"")
    return len(ask.box) == _KEY and party.is_by(ask.asker, text, ask.signature)


def _encrypt_answer(party: PartyInterface, ask: AskAgain, message: Said) -> Sealed:
    """Encrypt and sign this party's private payload for the party that requested it."""
    try:
        ciphertext = SealedBox(PublicKey(ask.box)).encrypt(
            message.private + message.private_signature
        )
    except CryptoError:
        ciphertext = b""  # The requester sent an invalid key.
    unsigned = Sealed(party.session, ask.round, party.number, ask.asker, ask.box, ciphertext, b"")
    signature = party.sign(_signed_bytes(b"sealed", party.session, unsigned, ciphertext))
    return msgspec.structs.replace(unsigned, signature=signature)


def on_sealed(party: PartyInterface, peer: int, sealed: Sealed) -> list[Effect]:
    """Forward an encrypted response to its requester, or decrypt it if that is this party."""
    state = party.state
    if not _is_by_sender(party, sealed):
        return []
    if sealed.asker != party.number:
        forwarded = state.pending.get((sealed.asker, sealed.sender))
        if peer != sealed.sender or forwarded is None or forwarded.round != sealed.round:
            return []
        forwarded.is_done |= state.tick <= forwarded.since + 1
        forwarded.until = state.tick if forwarded.until < 0 else forwarded.until
        return [Send(party.parties[sealed.asker - 1], sealed)]
    if state.box is None or state.is_over or not state.round == state.box[0] == sealed.round:
        return []
    key = state.box[1].reveal_to("this party")
    broadcast = state.rounds[state.round].said.get(sealed.sender)
    if sealed.box != bytes(key.public_key) or broadcast is None:
        return []
    private = _decrypt_answer(party, sealed, key)
    if private is None:
        # No party is blamed: others could verify this only with the key, which stays secret.
        return _abort.fail(party, "a forwarded message could not be decrypted")
    complete = msgspec.structs.replace(broadcast, private=private[0], private_signature=private[1])
    return party.on_said(sealed.sender, complete)


def _is_by_sender(party: PartyInterface, sealed: Sealed) -> bool:
    numbers = range(1, party.n + 1)
    if sealed.session != party.session or not {sealed.sender, sealed.asker} <= set(numbers):
        return False
    text = _signed_bytes(b"sealed", party.session, sealed, sealed.inside)
    return party.is_by(sealed.sender, text, sealed.signature)


def _decrypt_answer(
    party: PartyInterface, sealed: Sealed, key: PrivateKey
) -> tuple[bytes, bytes] | None:
    """Return the private payload and its signature, or None if the sender did not sign it."""
    try:
        data = SealedBox(key).decrypt(sealed.inside)
    except (CryptoError, ValueError):
        return None
    private, signature = data[:-_SIGNATURE], data[-_SIGNATURE:]
    text = private_statement(party.session, sealed.round, sealed.sender, sealed.asker, private)
    is_signed = bool(private) and party.is_by(sealed.sender, text, signature)
    return (private, signature) if is_signed else None


def find_silent(
    pending: Mapping[tuple[int, int], PendingMessage],
    missing: tuple[int, ...],
    senders_by_round: Mapping[int, frozenset[int]],
    tick: int,
) -> tuple[int, ...]:
    """Return the parties to blame for the missing messages.

    A party that lacks another's private payload of the previous round cannot continue. It is
    excused, and the other is blamed instead, if the other broadcast in that round, was also asked
    for that payload by this party, and did not respond in time.

    Parameters
    ----------
    pending
        The forwarded requests, by requester and sender.
    missing
        The parties whose messages have not arrived.
    senders_by_round
        The parties whose broadcast has arrived, by round.
    tick
        This party's count of timeouts.
    """
    blamed = set()
    for number in missing:
        unresponsive = {
            sender
            for (requester, sender), request in pending.items()
            if requester == number
            and not request.is_done
            and tick > request.since
            and sender in senders_by_round.get(request.round, frozenset())
        }
        blamed |= unresponsive or {number}
    return tuple(sorted(blamed))


def at_fault(state: PartyState, accuser: int, accused: Iterable[int]) -> set[int]:
    """Return the parties at fault when ``accuser`` timed out waiting for ``accused`` [mpc 7.2].

    An accused party is at fault if it kept this party waiting as well, or did not answer a request
    that this party forwarded. If none did either, the accuser is at fault. The result is empty if
    the evidence does not decide.
    """
    rounds = range(max(0, state.round - ROUNDS_KEPT + 1), state.round + 1)
    recent = {key: request for key, request in state.pending.items() if request.round in rounds}
    guilty, is_unclear = set[int](), bool(state.failure or state.alarms)
    for number in accused:
        forwarded = recent.get((accuser, number))
        is_unresponsive = (
            forwarded is not None and not forwarded.is_done and state.tick > forwarded.since + 1
        )
        timeouts_waited = {
            round_number: state.rounds[round_number].late[number] for round_number in rounds
        }
        # A party that had to wait for a forwarded private payload may be late for that reason.
        is_excused = any(
            requester == number and (request.until < 0 or request.until > request.since)
            for (requester, _), request in recent.items()
        )
        is_late = any(
            count >= (LATE_TIMEOUTS if round_number else LATE_TIMEOUTS_FIRST)
            for round_number, count in timeouts_waited.items()
        )
        if is_unresponsive or (is_late and not is_excused):
            guilty.add(number)
        is_unclear |= is_excused or timeouts_waited.get(0, 0) > 0
    return guilty or (set() if is_unclear else {accuser})
