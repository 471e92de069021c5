"""Retransmission of missing messages through the other parties [mpc 7.2].

Any party that received a broadcast can forward it. Private words cannot be forwarded, so the party
that lacks them signs a fresh encryption key, and the others carry its request to the sender and
the encrypted answer back. A sender that does not answer is then silent to all who asked.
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
from veilgrid.mpc.party.state import ROUNDS_KEPT, PartyState, PendingMessage, Side
from veilgrid.secret import Secret

_SIGNATURE: Final = 64
_KEY: Final = 32

LATE: Final = 2
"""Counts of patience that no honest party is late, if it has all it needs: who lacks words that
others heard asks for them after one, and has them at once."""

LATE_FIRST: Final = 4
"""The same in the first round: parties may begin at different times."""


def _text(kind: bytes, session: bytes, told: AskAgain | Sealed, octets: bytes) -> bytes:
    head = b"%s %d:%s|%d|%d|%d|" % (
        kind,
        len(session),
        session,
        told.round,
        told.sender,
        told.asker,
    )
    return head + told.box + octets


def asks(party: Side, missing: tuple[int, ...]) -> list[Effect]:
    """Ask everybody for what is missing; private words need a box."""
    state = party.state
    box = b""
    if state.current is not None and state.current.private_length:
        if state.box is None or state.box[0] != state.round:
            key = PrivateKey(party.randomness.octets(_KEY))
            state.box = (state.round, Secret(key))
        box = bytes(state.box[1].reveal_to("own box").public_key)
    out: list[Effect] = []
    for number in missing:
        ask = AskAgain(party.session, state.round, number, party.number, box)
        signature = party.sign(_text(b"ask", party.session, ask, b"")) if box else b""
        signed = msgspec.structs.replace(ask, signature=signature)
        out += [Send(peer, signed) for peer in party.parties if peer != party.me]
    return out


def on_ask(party: Side, messenger: NodeId, ask: AskAgain) -> list[Effect]:
    """Tell again what was said, by oneself or by another; carry on what is for another."""
    state, asker = party.state, ask.asker
    if ask.session != party.session or ask.round not in state.rounds:
        return []
    if not (1 <= asker <= party.n and 1 <= ask.sender <= party.n) or asker == party.number:
        return []
    is_direct = party.parties[asker - 1] == messenger
    if ask.sender == party.number:
        own = state.rounds[ask.round].sent.get(asker)
        if own is None or is_direct:
            return [Send(messenger, own)] if own is not None else []
        is_owed = bool(own.private) and _is_genuine(party, ask)
        return [Send(messenger, _sealed(party, ask, own))] if is_owed else []
    said = state.rounds[ask.round].said.get(ask.sender)
    if said is None and is_direct:
        # Who waits for it has it as soon as it comes: nobody gets further by somebody's late word.
        state.rounds[ask.round].wanted.setdefault(ask.sender, set()).add(asker)
    if said is None or not is_direct:
        return []
    told: list[Effect] = [Send(messenger, relay(ask.sender, said))]
    is_late = ask.round < state.round - 1
    if is_late or not state.rounds[ask.round].is_private or not _is_genuine(party, ask):
        return told
    waiting = PendingMessage(ask.round, state.tick)
    known = state.pending.setdefault((asker, ask.sender), waiting)
    if known.round != ask.round:
        state.pending[asker, ask.sender] = waiting
    return [*told, Send(party.parties[ask.sender - 1], ask)]


def relay(author: int, said: Said) -> Relay:
    """Return what another said, for all to hear."""
    return Relay(author, msgspec.structs.replace(said, private=b"", private_signature=b""))


def _is_genuine(party: Side, ask: AskAgain) -> bool:
    text = _text(b"ask", party.session, ask, b"")
    return len(ask.box) == _KEY and party.is_by(ask.asker, text, ask.signature)


def _sealed(party: Side, ask: AskAgain, own: Said) -> Sealed:
    try:
        inside = SealedBox(PublicKey(ask.box)).encrypt(own.private + own.private_signature)
    except CryptoError:
        inside = b""  # The asker sent an invalid key.
    plain = Sealed(party.session, ask.round, party.number, ask.asker, ask.box, inside, b"")
    signature = party.sign(_text(b"sealed", party.session, plain, inside))
    return msgspec.structs.replace(plain, signature=signature)


def on_sealed(party: Side, messenger: int, sealed: Sealed) -> list[Effect]:
    """Bring an answer to who asked; open one's own."""
    state = party.state
    if not _is_by_sender(party, sealed):
        return []
    if sealed.asker != party.number:
        waiting = state.pending.get((sealed.asker, sealed.sender))
        if messenger != sealed.sender or waiting is None or waiting.round != sealed.round:
            return []
        waiting.is_done |= state.tick <= waiting.since + 1
        waiting.until = state.tick if waiting.until < 0 else waiting.until
        return [Send(party.parties[sealed.asker - 1], sealed)]
    if state.box is None or state.is_over or not state.round == state.box[0] == sealed.round:
        return []
    key = state.box[1].reveal_to("own box")
    known = state.rounds[state.round].said.get(sealed.sender)
    if sealed.box != bytes(key.public_key) or known is None:
        return []
    private = _opened(party, sealed, key)
    if private is None:
        # Nobody is named: others could verify this only with the key, which stays secret.
        return _abort.fail(party, "a forwarded message could not be decrypted")
    whole = msgspec.structs.replace(known, private=private[0], private_signature=private[1])
    return party.on_said(sealed.sender, whole)


def _is_by_sender(party: Side, sealed: Sealed) -> bool:
    numbers = range(1, party.n + 1)
    if sealed.session != party.session or not {sealed.sender, sealed.asker} <= set(numbers):
        return False
    text = _text(b"sealed", party.session, sealed, sealed.inside)
    return party.is_by(sealed.sender, text, sealed.signature)


def _opened(party: Side, sealed: Sealed, key: PrivateKey) -> tuple[bytes, bytes] | None:
    """Return private words and their signature, or None if the sender did not sign them."""
    try:
        octets = SealedBox(key).decrypt(sealed.inside)
    except (CryptoError, ValueError):
        return None
    private, signature = octets[:-_SIGNATURE], octets[-_SIGNATURE:]
    text = private_statement(party.session, sealed.round, sealed.sender, sealed.asker, private)
    is_signed = bool(private) and party.is_by(sealed.sender, text, signature)
    return (private, signature) if is_signed else None


def silent(
    pending: Mapping[tuple[int, int], PendingMessage],
    missing: tuple[int, ...],
    said: Mapping[int, frozenset[int]],
    tick: int,
) -> tuple[int, ...]:
    """Return who is silent: those whose words are missing, or who owes them words.

    Who lacks words of another in the round before cannot go on. It is excused if the other has
    spoken in that round, was asked for them by this party too, and did not answer in time.

    Parameters
    ----------
    pending
        By asker and sender.
    missing
        Whose words are not there.
    said
        Who has spoken in which round.
    tick
        Own count of patience.
    """
    out = set()
    for number in missing:
        owing = {
            sender
            for (asker, sender), waiting in pending.items()
            if asker == number
            and not waiting.is_done
            and tick > waiting.since
            and sender in said.get(waiting.round, frozenset())
        }
        out |= owing or {number}
    return tuple(sorted(out))


def at_fault(state: PartyState, accuser: int, accused: Iterable[int]) -> set[int]:
    """Return who is at fault where a party gave up because others were silent to it [mpc 7.2].

    Whom it accuses, if they kept this party waiting as well or did not answer what it carried to
    them; the accuser, if they did neither; nobody, if that cannot be told.
    """
    rounds = range(max(0, state.round - ROUNDS_KEPT + 1), state.round + 1)
    recent = {key: one for key, one in state.pending.items() if one.round in rounds}
    guilty, is_unclear = set[int](), bool(state.failure or state.alarms)
    for number in accused:
        debt = recent.get((accuser, number))
        is_owing = debt is not None and not debt.is_done and state.tick > debt.since + 1
        late = {at: state.rounds[at].late[number] for at in rounds}
        # Who had to wait for words that were carried to it may be late for that.
        is_excused = any(
            asker == number and (one.until < 0 or one.until > one.since)
            for (asker, _), one in recent.items()
        )
        is_late = any(count >= (LATE if at else LATE_FIRST) for at, count in late.items())
        if is_owing or (is_late and not is_excused):
            guilty.add(number)
        is_unclear |= is_excused or late.get(0, 0) > 0
    return guilty or (set() if is_unclear else {accuser})
