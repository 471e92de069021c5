"""Ed25519 signatures over a canonical, domain-separated encoding [runtime 6].

A message is never signed directly. The signed bytes are

    "veilgrid signature 1" 0x00 | length of domain u16 | domain | SHA-256 of the payload

so that a signature made in one protocol is invalid in any other. ``domain`` names the protocol, its
version and the kind of statement, for example ``ledger/1/prepare``.
"""

import hashlib
from functools import lru_cache
from typing import Final, Protocol

from veilgrid.errors import SetupError, invariant
from veilgrid.secret import Secret

_PREFIX: Final = b"veilgrid signature 1\x00"
SIGNATURE_LENGTH: Final = 64
KEY_LENGTH: Final = 32

_CACHE_SIZE: Final = 1 << 13
_verified: set[bytes] = set()
"""The signatures that this process made or verified, each with its key and signed bytes."""


class SupportsSigning(Protocol):
    """The capability to sign, which is passed to a protocol's state machine as an argument."""

    verify_key: bytes

    def sign(self, domain: str, payload: bytes) -> bytes:
        """Return the signature of ``payload`` in ``domain``."""
        ...


def canonical(domain: str, payload: bytes) -> bytes:
    """Return the bytes that are signed for ``payload`` in ``domain``."""
    return _domain_prefix(domain) + hashlib.sha256(payload).digest()


@lru_cache(maxsize=256)
def _domain_prefix(domain: str) -> bytes:
    name = domain.encode()
    invariant(0 < len(name) < 256, "a domain is 1 to 255 bytes long")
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
        """The private key, for storage."""
        return Secret(self._key.reveal_to("key file").encode())

    def sign(self, domain: str, payload: bytes) -> bytes:
        """Return the 64-byte signature of ``payload`` in ``domain``."""
        key = self._key.reveal_to("signing")
        signed = key.sign(canonical(domain, payload))
        _cache(signed, self.verify_key)
        return signed.signature


def verify(verify_key: bytes, domain: str, payload: bytes, signature: bytes) -> bool:
    """Return whether ``signature`` was made over ``payload`` in ``domain`` by that key."""
    if len(verify_key) != KEY_LENGTH or len(signature) != SIGNATURE_LENGTH:
        return False
    return _verify_signed(signature + canonical(domain, payload), verify_key)


def _verify_signed(signed: bytes, verify_key: bytes) -> bool:
    """Verify signed bytes, unless the cache already holds them."""
    if verify_key + signed in _verified:
        return True
    import nacl.bindings
    import nacl.exceptions

    try:
        nacl.bindings.crypto_sign_open(signed, verify_key)
    except (nacl.exceptions.CryptoError, ValueError):
        return False
    _cache(signed, verify_key)
    return True


def _cache(signed: bytes, verify_key: bytes) -> None:
    if len(_verified) >= _CACHE_SIZE:
        _verified.clear()
    _verified.add(verify_key + signed)


def derive_decryption_key(signer: Signer) -> Secret[bytes]:
    """Return the decryption key that is derived from a signing key by libsodium's conversion."""
    from nacl.signing import SigningKey

    key = SigningKey(signer.seed.reveal_to("own decryption key"))
    return Secret(bytes(key.to_curve25519_private_key()))


@lru_cache(maxsize=_CACHE_SIZE)
def is_usable_key(verify_key: bytes) -> bool:
    """Return whether `derive_encryption_key` accepts a key, as it does any that a `Signer` has."""
    from nacl.exceptions import CryptoError

    try:
        derive_encryption_key(verify_key)
    except (CryptoError, ValueError):
        return False
    return True


def derive_encryption_key(verify_key: bytes) -> bytes:
    """Return the public encryption key that is derived from a public signing key."""
    from nacl.signing import VerifyKey

    return bytes(VerifyKey(verify_key).to_curve25519_public_key())
