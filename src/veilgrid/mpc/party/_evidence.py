"""What parties testify to once a check has failed, and who is named by that alone [mpc 8.1].

Nothing is computed again here: signatures, lengths and digests show who said two things, told
what nobody signed, cannot show what it must have heard, or raised a false alarm.
"""

import hashlib
from collections.abc import Iterator, Mapping
from typing import Final

import numpy as np

from veilgrid.errors import invariant
from veilgrid.mpc.messages import DisputeEvidence, private_statement, statement
from veilgrid.mpc.party._relay import proves
from veilgrid.mpc.party.state import Side

_NOTHING: Final = bytes(32)


def testify(party: Side) -> DisputeEvidence:
    """Return what this party heard: digests with signatures, and what it heard as a king."""
    digests, signatures = bytearray(), bytearray()
    private: list[tuple[int, int, bytes, bytes]] = []
    for number, record in enumerate(party.state.rounds):
        for sender in range(1, party.n + 1):
            said = record.said.get(sender)
            digests += record.digests.get(sender, _NOTHING)
            signatures += bytes(64) if said is None else said.signature
            # The private words of the first round are keys: those stay private.
            if said is not None and said.private and number > 0:
                private.append((number, sender, said.private, said.private_signature))
    alarms = [(raiser, *alarm) for raiser, alarm in sorted(party.state.alarms.items())]
    return DisputeEvidence(
        party.session,
        len(party.state.rounds),
        bytes(digests),
        bytes(signatures),
        private,
        alarms,
        list(party.state.accusations),
    )


def contradictions(party: Side, told_by: Mapping[int, DisputeEvidence]) -> set[int]:
    """Return who signed two different things, or testified to what nobody signed."""
    named: set[int] = set()
    shaped: dict[int, DisputeEvidence] = {}
    for witness, evidence in told_by.items():
        for accusation in evidence.accusations[: party.n]:
            named.add(accusation.sealed.sender if proves(party, accusation) else witness)
        count = evidence.round_count * party.n
        if len(evidence.digests) != 32 * count or len(evidence.signatures) != 64 * count:
            named.add(witness)
        else:
            shaped[witness] = evidence
    longest = max((one.round_count for one in shaped.values()), default=0)
    for place in range(longest * party.n):
        told: dict[bytes, list[int]] = {}
        for witness, evidence in shaped.items():
            digest = evidence.digests[32 * place : 32 * place + 32]
            if digest and digest != _NOTHING:
                told.setdefault(digest, []).append(witness)
        if len(told) > 1:
            named |= _contradicting(party, shaped, place, told)
    return named


def _contradicting(
    party: Side, shaped: Mapping[int, DisputeEvidence], place: int, told: Mapping[bytes, list[int]]
) -> set[int]:
    """Return whose signatures show that a sender said two things, or else who made them up."""
    round_number, sender = place // party.n, place % party.n + 1
    named: set[int] = set()
    signed = set()
    for digest, witnesses in told.items():
        text = statement(party.session, round_number, sender, digest)
        for witness in witnesses:
            signature = shaped[witness].signatures[64 * place : 64 * place + 64]
            if party.is_by(sender, text, signature):
                signed.add(digest)
            else:
                named.add(witness)
    return named | ({sender} if len(signed) > 1 else set())


def _alarms(party: Side) -> tuple[dict[int, set[int]], set[int]]:
    """Return who raised an alarm of which round, and who testified to one that nobody signed."""
    raised: dict[int, set[int]] = {}
    liars: set[int] = set()
    for witness, evidence in party.state.evidence.items():
        for raiser, number, signature in evidence.alarms[: party.n]:
            text = statement(party.session, number, raiser, b"alarm")
            if 1 <= raiser <= party.n and party.is_by(raiser, text, signature):
                raised.setdefault(number, set()).add(raiser)
            else:
                liars.add(witness)
    return raised, liars


def failing_round(party: Side) -> int:
    """Return the earliest round of which all evidence together shows an alarm."""
    state = party.state
    invariant(len(state.evidence) == party.n, "everybody testifies before anything is computed")
    if state.failing is None:
        state.failing = min(_alarms(party)[0])
    return state.failing


def at_sight(party: Side, cheaters: tuple[int, ...]) -> set[int]:
    """Return who is seen to have deviated once everybody has testified to the same.

    Whether a check fails depends on what was said to all. So who heard the failing round and
    found nothing wrong knows that the alarm is false.
    """
    state = party.state
    raised, liars = _alarms(party)
    failing = min(raised)
    if failing < 0:
        return liars | raised[failing]
    named = liars | _misshapen(party) | _forgetful(party, failing)
    if named:
        return named
    if state.failed_at == failing:
        return set(cheaters) or _other_digests(party, failing)
    is_passed = failing < len(state.rounds) and state.rounds[failing].incoming is not None
    return raised[failing] if is_passed else set()


def private_words(party: Side) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield round, sender, king and words of what was said to kings, where it is signed."""
    for king, evidence in party.state.evidence.items():
        for number, sender, private, signature in evidence.private:
            if not (1 <= sender <= party.n and 0 < number < len(party.state.spoken)):
                continue
            digest = hashlib.sha256(private).digest()
            text = private_statement(party.session, number, sender, king, digest)
            if sender != king and party.is_by(sender, text, signature):
                yield number, sender, king, private


def _misshapen(party: Side) -> set[int]:
    """Return who said too many or too few words to a king."""
    return {
        sender
        for number, sender, _, private in private_words(party)
        if len(private) != 8 * party.state.spoken[number].private_length
    }


def _forgetful(party: Side, failing: int) -> set[int]:
    """Return which kings cannot show what they must have heard to come so far in this stage."""
    rounds = {
        number
        for number, spoken in enumerate(party.state.spoken[:failing])
        if number >= max(party.state.first, 1) and spoken.private_length
    }
    shown = {(number, sender, king) for number, sender, king, _ in private_words(party)}
    everyone = range(1, party.n + 1)
    return {
        king
        for king in everyone
        for number in rounds
        if any(sender != king and (number, sender, king) not in shown for sender in everyone)
    }


def _other_digests(party: Side, failing: int) -> set[int]:
    """Return who claimed in the failing round to have heard something else."""
    incoming = party.state.rounds[failing].incoming
    own = np.frombuffer(party.state.heads[failing], "<u8")
    starts, named = [0] * party.n, set()
    for label, sizes in party.state.spoken[failing].parts(party.n):
        for number in range(1, party.n + 1) if incoming is not None and label == "agree" else ():
            start = starts[number - 1]
            told = incoming[number - 1].shared[start : start + own.size]  # type: ignore[index]
            if not np.array_equal(told, own):
                named.add(number)
        starts = [start + size for start, size in zip(starts, sizes, strict=False)]
    return named
