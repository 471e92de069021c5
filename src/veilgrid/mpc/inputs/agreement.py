"""Agreement on the set of client submissions, which are forwarded where missing [mpc 7.5]."""

from collections.abc import Sequence
from typing import Final

import msgspec
import numpy as np

from veilgrid.mpc.engine import Engine
from veilgrid.mpc.field.fields import Words, octets_of, words_of
from veilgrid.mpc.field.lagrange import key_sets
from veilgrid.mpc.inputs.client import Mailbox, digest_of
from veilgrid.mpc.interface import CheckFailed
from veilgrid.mpc.messages import Submission
from veilgrid.mpc.prss import Members
from veilgrid.mpc.rounds import EMPTY, Incoming, Round, Steps

_ENTRY: Final = 5  # four words of digest, one of complaints


def agree_on_submissions(
    mpc: Engine, mailbox: Mailbox, names: Sequence[str], flags: dict[str, str]
) -> Steps[dict[str, bytes]]:
    """Return the digests of the submissions that count and that every party can read.

    The reason for excluding any other client is added to ``flags``.
    """
    entries = yield Round(_roster(mailbox, names), label="roster")
    if _is_unanimous(entries):
        digests = _table(entries)[0][:, :4]
        return {name: digest.tobytes() for name, digest in zip(names, digests, strict=True)}
    chosen = _chosen(mpc, entries, names, flags)
    if _lacking(mpc, entries, names, chosen):
        yield from _forward(mpc, mailbox, entries, names, chosen)
        entries = yield Round(_roster(mailbox, names), label="roster again")
    yield from _seeds(mpc, mailbox, entries, names, chosen, flags)
    if len(chosen) < len(names):
        # A program may end here. Parties that were sent different rosters must not end differently.
        yield from mpc.agree()
    return chosen


def _roster(mailbox: Mailbox, names: Sequence[str]) -> Words:
    """Return each client's submission digest and which of this party's seeds are invalid."""
    sets = enumerate(key_sets(mailbox.n, mailbox.degree))
    own = [(1 << place, members) for place, members in sets if mailbox.party in members]
    out = bytearray()
    for received in map(mailbox.received.get, names):
        if received is None:
            out += bytes(8 * _ENTRY)
            continue
        bad = sum(bit for bit, members in own if members not in received.seeds)
        out += received.digest + bad.to_bytes(8, "little")
    return words_of(out)


def _is_unanimous(entries: Sequence[Incoming]) -> bool:
    """Return whether all parties hold the same submission of every client, and can read it."""
    first, *others = _table(entries)
    is_whole = bool(first[:, :4].any(axis=1).all()) and not first[:, 4].any()
    return is_whole and all(np.array_equal(first, other) for other in others)


def _table(entries: Sequence[Incoming]) -> list[Words]:
    return [one.shared.reshape(-1, _ENTRY) for one in entries]


def _chosen(
    mpc: Engine, entries: Sequence[Incoming], names: Sequence[str], flags: dict[str, str]
) -> dict[str, bytes]:
    """Return the digest of each submission that enough parties hold."""
    chosen: dict[str, bytes] = {}
    tables = _table(entries)
    for row, name in enumerate(names):
        counts: dict[bytes, int] = {}
        for table in tables:
            digest = table[row, :4].tobytes()
            if any(digest):
                counts[digest] = counts.get(digest, 0) + 1
        enough = [digest for digest, count in counts.items() if count >= mpc.n - mpc.degree]
        if len(enough) == 1:
            chosen[name] = enough[0]
        else:
            flags[name] = "contradictory" if counts and len(counts) > 1 else "missing"
    return chosen


def _lacking(
    mpc: Engine, entries: Sequence[Incoming], names: Sequence[str], chosen: dict[str, bytes]
) -> list[tuple[str, int]]:
    """Return the submissions that some party lacks, each with the first party that holds it."""
    tables, out = _table(entries), []
    for row, name in enumerate(names):
        if name not in chosen:
            continue
        holders = [
            party
            for party in range(1, mpc.n + 1)
            if tables[party - 1][row, :4].tobytes() == chosen[name]
        ]
        if len(holders) < mpc.n:
            out.append((name, holders[0]))
    return out


def _size(mailbox: Mailbox, name: str) -> int:
    """Return the maximum size in words of this client's encoded submission."""
    sets = len(key_sets(mailbox.n, mailbox.degree))
    own = 16 * sets + 64
    octets = (
        16 * mailbox.size(name)
        + 40 * sets
        + mailbox.n * own
        + 4 * len(name)
        + len(mailbox.session)
        + 512
    )
    return octets // 8 + 1


def _forward(
    mpc: Engine,
    mailbox: Mailbox,
    entries: Sequence[Incoming],
    names: Sequence[str],
    chosen: dict[str, bytes],
) -> Steps[None]:
    """Forward submissions to parties that lack them; a party that listed one must produce it."""
    lacking = _lacking(mpc, entries, names, chosen)
    lengths = [0] * mpc.n
    own = [EMPTY]
    for name, holder in lacking:
        lengths[holder - 1] += _size(mailbox, name)
        received = mailbox.received.get(name)
        if holder == mpc.me and received is not None:
            own.append(_padded(received.submission, _size(mailbox, name)))
    incoming = yield Round(np.concatenate(own), tuple(lengths), label="submissions")
    at = [0] * mpc.n
    for name, holder in lacking:
        size = _size(mailbox, name)
        words = incoming[holder - 1].shared[at[holder - 1] : at[holder - 1] + size]
        at[holder - 1] += size
        _take(mailbox, name, chosen[name], words, holder)


def _padded(submission: Submission, size: int) -> Words:
    octets = msgspec.msgpack.encode(submission)
    out = np.zeros(8 * size, np.uint8)
    out[: len(octets) + 8] = np.frombuffer(len(octets).to_bytes(8, "little") + octets, np.uint8)
    return out.view(np.uint64)


def _take(mailbox: Mailbox, name: str, digest: bytes, words: Words, holder: int) -> None:
    octets = bytes(octets_of(words))
    length = min(int.from_bytes(octets[:8], "little"), len(octets) - 8)
    try:
        submission = msgspec.msgpack.decode(octets[8 : 8 + length], type=Submission)
    except msgspec.DecodeError:
        raise CheckFailed("a party did not show a submission it claimed", (holder,)) from None
    if digest_of(submission) != digest or submission.client != name:
        raise CheckFailed("a party did not show a submission it claimed", (holder,))
    known = mailbox.received.get(name)
    if known is None or known.digest != digest:
        mailbox.received.pop(name, None)
        if mailbox.accept_vouched(submission):
            raise CheckFailed("a party showed a forged submission", (holder,))


def _seeds(
    mpc: Engine,
    mailbox: Mailbox,
    entries: Sequence[Incoming],
    names: Sequence[str],
    chosen: dict[str, bytes],
    flags: dict[str, str],
) -> Steps[None]:
    """Have a holder of each seed send it to the holders that could not read it.

    The seed travels in a private message, and only to parties that are entitled to it. A complaint
    therefore reveals nothing, even if an honest party makes it because it has lost its key.
    """
    sets, tables = key_sets(mailbox.n, mailbox.degree), _table(entries)
    repairs: list[tuple[str, Members, int, list[int]]] = []
    for row, name in enumerate(names):
        if name not in chosen:
            continue
        for place, members in enumerate(sets):
            holders = mailbox.holders(members)
            lacking = [p for p in holders if int(tables[p - 1][row, 4]) >> place & 1]
            able = [p for p in holders if p not in lacking]
            if lacking and not able:
                flags[name] = "unreadable"
                del chosen[name]
                break
            if lacking:
                repairs.append((name, members, able[0], lacking))
    repairs = [repair for repair in repairs if repair[0] in chosen]
    if not repairs:
        return
    outgoing = np.zeros((mpc.n, len(repairs), 2), np.uint64)
    for row, (name, members, sender, lacking) in enumerate(repairs):
        if sender == mpc.me:
            seed = mailbox.received[name].seeds.get(members, bytes(16))
            outgoing[[party - 1 for party in lacking], row] = words_of(seed)
    private = tuple(outgoing.reshape(mpc.n, -1))
    incoming = yield Round(EMPTY, private=private, private_length=2 * len(repairs), label="seeds")
    for row, (name, members, sender, lacking) in enumerate(repairs):
        if mpc.me not in lacking:
            continue
        seed = incoming[sender - 1].private[2 * row : 2 * row + 2].tobytes()
        received = mailbox.received[name]
        if not mailbox.is_committed(received.submission, members, seed):
            # Nobody is named, because others cannot verify a private message without seeing it.
            raise CheckFailed("a party did not send a seed that it claimed to hold")
        received.seeds[members] = seed
        mailbox.received[name] = received
