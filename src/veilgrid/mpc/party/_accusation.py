"""Who deviated: from what is computed again [mpc 8.2, 8.3].

Nothing told here helps anybody: summands are of values that are open or blinded, and any
``degree`` parties know all of them but one. No key and no seed is ever shown. Where two holders of
a key claim different summands, one of them lies, and both know who; everybody else knows that it is
one of them.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec
import numpy as np

from veilgrid.mpc.field import binary
from veilgrid.mpc.field.fields import BINARY_FIELD, PRIME_FIELD, Field, Words, octets_of, words_of
from veilgrid.mpc.field.lagrange import octal_spike, spike, weights
from veilgrid.mpc.messages import DisputeFinding
from veilgrid.mpc.multiplication_check import both_sides
from veilgrid.mpc.party._evidence import failing_round, private_words
from veilgrid.mpc.party._key_setup import groups_of, key_of
from veilgrid.mpc.party._replay import (
    PairZeros,
    PublicWords,
    Replayed,
    SetSummand,
    Summands,
    Transcript,
    replay,
)
from veilgrid.mpc.party.state import Side
from veilgrid.mpc.prss import Members
from veilgrid.mpc.rounds import Incoming

_OPENED: Final = {
    "masked": PRIME_FIELD,
    "output": PRIME_FIELD,
    "check prime": PRIME_FIELD,
    "check binary": BINARY_FIELD,
    "masked bits": None,
}
"""Rounds in which shares of the degree are told, and their field; None stands for GF(8)."""


class Recomputed(msgspec.Struct, frozen=True):
    """What a party computed again: by group number, what the group's summand was in a round."""

    round: int
    summands: dict[int, bytes]


@dataclass(frozen=True, slots=True)
class _Section:
    """One opening within a round: whose words are where."""

    label: str
    field: Field | None
    starts: tuple[int, ...]
    sizes: tuple[int, ...]


# -- what should have been said -----------------------------------------------------------------


UNREADABLE: Final = -1
"""Round of a finding that cannot be read."""

PUBLIC: Final = -1
"""Group number of what needs no key: constants and opened products."""


def _record(party: Side) -> Transcript | None:
    """Return the rounds of the function up to the failing one, with what kings heard."""
    state, last = party.state, failing_round(party)
    if state.stage is None or last < state.first or state.rounds[last].incoming is None:
        return None
    to_kings = _king_words(party)
    rounds = []
    for number in range(state.first, last + 1):
        incoming = state.rounds[number].incoming or []
        if incoming and state.spoken[number].private_length:
            columns = to_kings.get(number)
            if columns is None:
                return None
            incoming = [Incoming(one.shared, columns[i]) for i, one in enumerate(incoming)]
        rounds.append(incoming)
    return Transcript(state.stage, state.stock, rounds, state.heads[state.first : last + 1])


def _king_words(party: Side) -> dict[int, list[Words]]:
    """Return, for each round with kings, what each party said to each: (word, king)."""
    state = party.state
    found = {
        (number, sender, king): words_of(private)
        for number, sender, king, private in private_words(party)
        if len(private) % 8 == 0
    }
    out: dict[int, list[Words]] = {}
    for number, record in enumerate(state.rounds):
        if record.incoming is None or number < state.first:
            continue
        size = state.spoken[number].private_length
        if number == 0 or size == 0:
            continue
        blocks = [np.zeros((size, party.n), np.uint64) for _ in range(party.n)]
        is_whole = True
        for sender in range(1, party.n + 1):
            for king in range(1, party.n + 1):
                words = found.get((number, sender, king))
                if words is not None and words.size == size:
                    blocks[sender - 1][:, king - 1] = words
                elif sender != king:
                    is_whole = False
        if is_whole:
            out[number] = blocks
    return out


def _sections(party: Side) -> list[_Section]:
    """Return the openings of shares within the failing round."""
    spoken = party.state.spoken[failing_round(party)]
    starts = [0] * party.n
    out = []
    for label, sizes in spoken.parts(party.n):
        if label in _OPENED:
            out.append(_Section(label, _OPENED[label], tuple(starts), sizes[: party.n]))
        starts = [start + size for start, size in zip(starts, sizes, strict=False)]
    return out


def recompute(party: Side) -> bytes | None:
    """Return what the summand of each own group was in the failing round."""
    record = _record(party)
    engine = party.state.engine
    if record is None or engine is None or not _sections(party):
        return None
    summands = {}
    for group, parts in party.keyring.contributions.items():
        words = _summand(party, record, group, parts, _own_seeds(party, group))
        summands[group] = bytes(octets_of(words))
    return msgspec.msgpack.encode(Recomputed(failing_round(party), summands))


def _own_seeds(party: Side, group: int) -> dict[str, bytes]:
    """Return clients' seeds for a set; a pair's key makes zero shares only and has none."""
    if group >= _set_count(party):
        return {}
    members = groups_of(party.n, party.degree)[group]
    return {
        client: seeds[members] for client, seeds in party.keyring.seeds.items() if members in seeds
    }


def _summand(
    party: Side, record: Transcript, group: int, parts: list[bytes], seeds: Mapping[str, bytes]
) -> Words:
    members = groups_of(party.n, party.degree)[group]
    key, session = key_of(members, parts), party.keyring.session
    source: Replayed
    if group < _set_count(party):
        source = SetSummand(party.n, party.degree, members, key, session, seeds)
    else:
        source = PairZeros(party.n, party.degree, members, key, session)
    return replay(source, record)


def _set_count(party: Side) -> int:
    return len(groups_of(party.n, party.degree)) - party.n * (party.n - 1) // 2


def claims_of(finding: DisputeFinding) -> Recomputed:
    """Return what a finding claims; nothing, of any round, if it cannot be read."""
    try:
        return msgspec.msgpack.decode(finding.body, type=Recomputed)
    except msgspec.DecodeError:
        return Recomputed(UNREADABLE, {})


def senders_of_findings(party: Side, step: int) -> set[int]:
    """Return whose findings of a step are there; those of another round do not count."""
    findings = party.state.findings.get(step, {})
    if step != 1:
        return set(findings)
    here = (failing_round(party), UNREADABLE)
    return {holder for holder, one in findings.items() if claims_of(one).round in here}


def _claims(party: Side) -> dict[int, dict[int, Words]]:
    """Return by group and holder what was claimed, restricted to what matters."""
    out: dict[int, dict[int, Words]] = {}
    groups = groups_of(party.n, party.degree)
    size = 8 * party.state.spoken[failing_round(party)].shared.size
    for holder, finding in party.state.findings.get(1, {}).items():
        claims = claims_of(finding)
        for group, members in enumerate(groups):
            if holder in members:
                body = claims.summands.get(group, b"")
                words = words_of(body) if len(body) == size else np.empty(0, np.uint64)
                out.setdefault(group, {})[holder] = _relevant(party, group, words)
    return out


def _relevant(party: Side, group: int, words: Words) -> Words:
    """Keep the words of openings; zero shares matter in the last step of a check only."""
    kept = [np.empty(0, np.uint64)]
    is_set = group < _set_count(party)
    for section in _sections(party):
        if is_set or section.label.startswith("check"):
            start = section.starts[party.number - 1]
            part = words[start : start + section.sizes[party.number - 1]]
            kept.append(part if is_set else part[-_element(section) :])
    return np.concatenate(kept)


def _element(section: _Section) -> int:
    """Return how many words the last element of a check has: what is claimed of its vectors."""
    return 0 if section.field is None else section.field.words


# -- who it was ---------------------------------------------------------------------------------


def conclude(party: Side) -> tuple[set[int], set[int]]:
    """Return who is proved to have deviated; else who contradict each other, if anybody does."""
    record = _record(party)
    if not party.state.findings.get(1) or record is None:
        return set(), set()
    liars, at_odds = _liars(party)
    # Where claims contradict each other, nothing else follows from them.
    return (liars, at_odds) if at_odds else (_deviating(party, record), set())


def _liars(party: Side) -> tuple[set[int], set[int]]:
    """Return who claimed a wrong summand, as far as this party can tell, and who is at odds.

    A holder of the key knows the right summand. Others believe what more than ``degree`` claim.
    """
    liars: set[int] = set()
    at_odds: set[int] = set()
    for claims in _claims(party).values():
        said = {holder: words.tobytes() for holder, words in claims.items()}
        if len(set(said.values())) < 2:
            continue
        at_odds |= set(said)
        known = [one for one in said.values() if [*said.values()].count(one) > party.degree]
        right = said.get(party.number, known[0] if known else None)
        liars |= {holder for holder, one in said.items() if right is not None and one != right}
    return liars, at_odds


def _deviating(party: Side, record: Transcript) -> set[int]:
    """Return whose messages differ from what the undisputed summands give."""
    true = {group: next(iter(claims.values())) for group, claims in _claims(party).items()}
    public = replay(PublicWords(party.n, party.degree), record)
    true[PUBLIC] = _relevant(party, 0, public)
    return _wrong_shares(party, true) or _wrong_products(party, record, true)


def _cut(section: _Section, words: Words, party: int) -> Words:
    start = section.starts[party - 1]
    return words[start : start + section.sizes[party - 1]]


def _offsets(party: Side) -> Iterator[tuple[_Section, int]]:
    at = 0
    for section in _sections(party):
        yield section, at
        at += section.sizes[party.number - 1]


def _wrong_shares(party: Side, true: Mapping[int, Words]) -> set[int]:
    """Return whose opened shares are not what the summands add up to."""
    incoming = party.state.rounds[failing_round(party)].incoming or []
    named = set()
    for section, at in _offsets(party):
        size = section.sizes[party.number - 1]
        for number in range(1, party.n + 1):
            told = _cut(section, incoming[number - 1].shared, number)
            should = _share(party, section.field, true, at, size, number)
            if section.field is not None:
                told = section.field.flat(section.field.from_words(told))
            if not np.array_equal(told, should):
                named.add(number)
    return named


def _share(
    party: Side, field: Field | None, true: Mapping[int, Words], at: int, size: int, number: int
) -> Words:
    """Return what a party should have told: its share, put together from the summands."""
    groups = groups_of(party.n, party.degree)[: _set_count(party)]
    known = true[PUBLIC][at : at + size]
    total = known.reshape(-1, 3).copy() if field is None else field.from_words(known)
    for group, members in enumerate(groups):
        if number not in members:
            continue
        part = true[group][at : at + size]
        if field is None:
            factor = np.array([octal_spike(party.n, members, number)], np.uint64)
            total ^= binary.octal_combine(factor, np.array([part]))
        else:
            factors = field.vector([spike(field, party.n, members, number)])
            field.accumulate(total, factors, field.from_words(part))
    return total.reshape(-1) if field is None else field.flat(field.from_words(field.flat(total)))


def _wrong_products(party: Side, record: Transcript, true: Mapping[int, Words]) -> set[int]:
    """Return whose messages in multiplications do not fit its own shares [mpc 8.3]."""
    named = set()
    for section, at in _offsets(party):
        field = section.field
        if field is None or not section.label.startswith("check"):
            continue
        size, words = section.sizes[party.number - 1], field.words
        e = _number(field, true[PUBLIC][at + size - words : at + size])
        for number in range(1, party.n + 1):
            share = _share(party, field, true, at, size, number)
            product, z = both_sides(field, field.from_words(share))
            told = replay(Summands(party.n, party.degree, number), record)
            w = _number(field, _cut(section, told, party.number)[-words:])
            mask = field.minus(e, z)
            weight = weights(field, party.n)[number - 1]
            right = field.times(weight, field.plus(product, mask))
            right = field.plus(right, _zeros(party, section, true, number))
            if right != w:
                named.add(number)
    return named


def _zeros(party: Side, section: _Section, true: Mapping[int, Words], number: int) -> int:
    """Return a party's combined zero share: the sum over its pairs."""
    field = section.field
    total = 0
    if field is None:
        return total
    checks = [one for one in _sections(party) if one.label.startswith("check")]
    at = sum(_element(one) for one in checks[: checks.index(section)])
    groups = groups_of(party.n, party.degree)
    for group in range(_set_count(party), len(groups)):
        pair: Members = groups[group]
        if number in pair:
            part = _number(field, true[group][at : at + field.words])
            total = field.plus(total, part) if number == pair[0] else field.minus(total, part)
    return total


def _number(field: Field, words: Words) -> int:
    return field.numbers(field.from_words(words))[0]
