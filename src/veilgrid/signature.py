"""Ed25519 signatures over a canonical, domain-separated encoding [runtime 6].

A message is never signed directly. The signed bytes are

    "veilgrid signature 1" 0x00 | length of domain u16 | domain | SHA-256 of the payload

so that a signature made in one protocol says nothing in another. ``domain`` names the protocol,
its version and the kind of statement, for example ``ledger/1/prepare``.
"""

import hashlib
from functools import lru_cache
from typing import Final, Protocol

from veilgrid.errors import SetupError, invariant
from veilgrid.secret import Secret

_PREFIX: Final = b"veilgrid signature 1\x00"
SIGNATURE_LENGTH: Final = 64
KEY_LENGTH: Final = 32

_REMEMBERED: Final = 1 << 13
_right: set[bytes] = set()
"""Keys with what this process signed or found signed by them: its machines hear each other."""


class Signs(Protocol):
    """The capability to sign, handed to machines like :class:`~veilgrid.secret.Randomness`."""

    verify_key: bytes

    def sign(self, domain: str, payload: bytes) -> bytes:
        """Return the signature of ``payload`` in ``domain``."""
        ...


def canonical(domain: str, payload: bytes) -> bytes:
    """Return the bytes that are signed for ``payload`` in ``domain``."""
    return _head(domain) + hashlib.sha256(payload).digest()


@lru_cache(maxsize=256)
def _head(domain: str) -> bytes:
    name = domain.encode()
    invariant(0 < len(name) < 256, "a domain has between 1 and 255 octets")
    return _PREFIX + len(name).to_bytes(2, "big") + name


class Signer:
    """An ed25519 signing key.

    Parameters
    ----------
    seed : 32 bytes
        The private key.
    """

    __slots__ = ("_key", "verify_key")

    def __init__(self, seed: Secret[bytes]) -> None:
        from nacl.signing import SigningKey

        data = seed.reveal_to("signature key")
        if len(data) != KEY_LENGTH:
            raise SetupError(f"a signature key must be {KEY_LENGTH} bytes long, found {len(data)}")
        key = SigningKey(data)
        self._key = Secret(key)
        self.verify_key: bytes = bytes(key.verify_key)

    @property
    def seed(self) -> Secret[bytes]:
        """The secret half, to be stored."""
        return Secret(self._key.reveal_to("key file").encode())

    def sign(self, domain: str, payload: bytes) -> bytes:
        """Return the signature of ``payload`` in ``domain``, 64 bytes."""
        key = self._key.reveal_to("signing")
        signed = key.sign(canonical(domain, payload))
        _remember(signed, self.verify_key)
        return signed.signature


def verify(verify_key: bytes, domain: str, payload: bytes, signature: bytes) -> bool:
    """Return whether ``signature`` was made over ``payload`` in ``domain`` by that key."""
    if len(verify_key) != KEY_LENGTH or len(signature) != SIGNATURE_LENGTH:
        return False
    return _opens(signature + canonical(domain, payload), verify_key)


def _opens(signed: bytes, verify_key: bytes) -> bool:
    """Check signed bytes, unless they are known to be right."""
    if verify_key + signed in _right:
        return True
    import nacl.bindings
    import nacl.exceptions

    try:
        nacl.bindings.crypto_sign_open(signed, verify_key)
    except (nacl.exceptions.CryptoError, ValueError):
        return False
    _remember(signed, verify_key)
    return True


def _remember(signed: bytes, verify_key: bytes) -> None:
    if len(_right) >= _REMEMBERED:
        _right.clear()
    _right.add(verify_key + signed)
