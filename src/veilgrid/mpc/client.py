"""A client's one message with its input in shares, and a party's mailbox [mpc 7.4].

A client chooses one seed for each set of parties. What the seeds expand to, plus a correction
that all may see, is its input; so a sharing is of the right degree whatever the client does.
"""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec
import numpy as np
import numpy.typing as npt
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox

from veilgrid.mpc._points import key_sets
from veilgrid.mpc.field import (
    PRIME_FIELD,
    Words,
    decode,
    encode,
    encode_words,
    octets_of,
    words_of,
)
from veilgrid.mpc.message import Submission
from veilgrid.mpc.prss import Members, client_words
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signs, verify

DOMAIN: Final = "mpc/1/submission"
_SEED: Final = 16


@dataclass(frozen=True, slots=True)
class Enrolled:
    """A client that the parties know.

    Attributes
    ----------
    verify_key
        Of its signatures.
    size
        Elements that it sends; left out where all send alike (:mod:`veilgrid.mpc.bulk`).
    """

    verify_key: bytes
    size: int = 0


def commitment(session: bytes, client: str, members: Members, seed: bytes) -> bytes:
    """Return what a client commits to a seed of one set by."""
    head = b"veilgrid mpc seed %d:%s%d:%s" % (
        len(session),
        session,
        len(client.encode()),
        client.encode(),
    )
    return hashlib.sha256(head + bytes([len(members), *members]) + seed).digest()


def _payload(submission: Submission) -> bytes:
    return msgspec.msgpack.encode(msgspec.structs.replace(submission, signature=b""))


def digest_of(submission: Submission) -> bytes:
    """Return what identifies a submission between parties."""
    return hashlib.sha256(msgspec.msgpack.encode(submission)).digest()


def submit(
    session: bytes,
    client: str,
    bits: Sequence[int] | npt.NDArray[np.int64],
    *,
    degree: int,
    box_keys: Sequence[bytes],
    signer: Signs,
    randomness: Randomness,
) -> Submission:
    """Make a client's one message.

    Parameters
    ----------
    session
        Of the computation; a message for another one is refused.
    client
        Own name.
    bits
        The elements of the input.
    degree
        Of the sharings.
    box_keys
        Public encryption key of each party, in order.
    signer
        Own signature key.
    randomness
        Where seeds come from.
    """
    return submit_with_seeds(
        session,
        client,
        bits,
        degree=degree,
        box_keys=box_keys,
        signer=signer,
        randomness=randomness,
    )[0]


@dataclass(frozen=True, slots=True)
class Seeds:
    """What a client chose for its message: only it knows all of them [mpc 7.9].

    Attributes
    ----------
    n, degree
        The committee.
    octets
        One seed for each set of parties, in order.
    """

    n: int
    degree: int
    octets: Secret[bytes]

    def words(self, count: int, purpose: bytes = b"") -> Words:
        """Return what all of them stand for together: ``count`` uniform elements a purpose."""
        octets, total = self.octets.reveal_to("own pads"), PRIME_FIELD.zeros(count)
        for number, members in enumerate(key_sets(self.n, self.degree)):
            seed = octets[_SEED * number : _SEED * (number + 1)]
            words = client_words(seed, members, 2 * count, purpose)
            total = PRIME_FIELD.add(total, PRIME_FIELD.from_words(words))
        return total

    def unpadded(self, octets: bytes, purpose: bytes) -> list[int]:
        """Return what opened to this client alone, from what opened to all behind its pads."""
        opened = PRIME_FIELD.from_words(words_of(octets))
        return decode(PRIME_FIELD.subtract(opened, self.words(len(opened), purpose)))


def submit_with_seeds(
    session: bytes,
    client: str,
    bits: Sequence[int] | npt.NDArray[np.int64],
    *,
    degree: int,
    box_keys: Sequence[bytes],
    signer: Signs,
    randomness: Randomness,
) -> tuple[Submission, Seeds]:
    """Make a client's one message, and keep its seeds: pads come from them [mpc 7.9]."""
    sets, n = key_sets(len(box_keys), degree), len(box_keys)
    drawn = [randomness.octets(_SEED) for _ in sets]
    seeds = Seeds(n, degree, Secret(b"".join(drawn)))
    elements = encode_words(bits) if isinstance(bits, np.ndarray) else encode(bits)
    rest = PRIME_FIELD.subtract(elements, seeds.words(len(bits)))
    boxes = [
        SealedBox(PublicKey(key)).encrypt(
            b"".join(seed for members, seed in zip(sets, drawn, strict=True) if party in members)
        )
        for party, key in enumerate(box_keys, 1)
    ]
    plain = Submission(
        session,
        client,
        f"bits {len(bits)}",
        bytes(octets_of(PRIME_FIELD.flat(PRIME_FIELD.from_words(PRIME_FIELD.flat(rest))))),
        [
            commitment(session, client, members, seed)
            for members, seed in zip(sets, drawn, strict=True)
        ],
        boxes,
        b"",
    )
    return (
        msgspec.structs.replace(plain, signature=signer.sign(DOMAIN, _payload(plain))),
        seeds,
    )


@dataclass(slots=True)
class CheckedSubmission:
    """A submission that one party could check for itself.

    Attributes
    ----------
    seeds
        The own sets' seeds that match their commitments.
    """

    submission: Submission
    digest: bytes
    seeds: dict[Members, bytes]


class Mailbox:
    """One party's submissions of one session.

    Parameters
    ----------
    party, n, degree
        Own number, and the committee.
    clients
        Who may send, and what.
    box_key, lasting_key
        The own decryption key, 32 octets, and another one that clients may have used.
    """

    def __init__(
        self,
        party: int,
        n: int,
        degree: int,
        session: bytes,
        clients: Mapping[str, Enrolled],
        box_key: Secret[bytes],
        lasting_key: Secret[bytes] | None = None,
    ) -> None:
        self.party, self.n, self.degree, self.session = party, n, degree, session
        self.clients = dict(clients)
        keys = [box_key] if lasting_key is None else [box_key, lasting_key]
        self._boxes = [SealedBox(PrivateKey(key.reveal_to("decryption"))) for key in keys]
        self.received: dict[str, CheckedSubmission] = {}

    def accept(self, submission: Submission) -> str:
        """Take a submission; return why it was refused, or an empty text.

        The first genuine one counts. A second, another session's or a forged one is refused.
        """
        enrolled = self.clients.get(submission.client)
        if enrolled is None:
            return "unknown client"
        if submission.session != self.session:
            return "other session"
        if not self._is_shaped(submission):
            return "wrong shape"
        digest = self.checked(submission, enrolled.verify_key)
        if digest is None:
            return "forged"
        if submission.client in self.received:
            return "repeated"
        seeds = self._opened(submission)
        self.received[submission.client] = CheckedSubmission(submission, digest, seeds)
        return ""

    def checked(self, submission: Submission, verify_key: bytes) -> bytes | None:
        """Return the digest of a submission that this key signed; None if it did not."""
        is_genuine = verify(verify_key, DOMAIN, _payload(submission), submission.signature)
        return digest_of(submission) if is_genuine else None

    def accept_vouched(self, submission: Submission) -> str:
        """Take a submission that ``n - degree`` parties hold; return why it was refused."""
        return self.accept(submission)

    def size(self, client: str) -> int:
        """Return how many elements a client sends."""
        return self.clients[client].size

    def label(self, client: str) -> str:
        """Return how a client's message names its shape."""
        return f"bits {self.size(client)}"

    def _is_shaped(self, submission: Submission) -> bool:
        sets = key_sets(self.n, self.degree)
        own = sum(1 in members for members in sets)
        return (
            len(submission.correction) == 16 * self.size(submission.client)
            and submission.form == self.label(submission.client)
            and [len(one) for one in submission.commitments] == [32] * len(sets)
            and [len(box) for box in submission.boxes] == [_SEED * own + 48] * self.n
        )

    def _opened(self, submission: Submission) -> dict[Members, bytes]:
        octets = self._decrypted(submission.boxes[self.party - 1])
        own = [members for members in key_sets(self.n, self.degree) if self.party in members]
        if len(octets) != _SEED * len(own):
            return {}
        seeds = {
            members: octets[_SEED * place : _SEED * (place + 1)]
            for place, members in enumerate(own)
        }
        return {
            members: seed
            for members, seed in seeds.items()
            if self.is_committed(submission, members, seed)
        }

    def _decrypted(self, box: bytes) -> bytes:
        """Open a box with the first key that fits; nothing is in it if none does."""
        for own in self._boxes:
            try:
                return own.decrypt(box)
            except CryptoError:
                continue
        return b""

    def is_committed(self, submission: Submission, members: Members, seed: bytes) -> bool:
        """Return whether the client committed to this seed of this set."""
        place = key_sets(self.n, self.degree).index(members)
        right = commitment(submission.session, submission.client, members, seed)
        return submission.commitments[place] == right
