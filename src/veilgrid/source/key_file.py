"""The file that a source keeps: its own keys, and which rounds it has sent something in."""

import hmac
import itertools
import secrets
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from veilgrid.runtime.codec import Codec
from veilgrid.runtime.journal import Journal
from veilgrid.secret import Secret
from veilgrid.signature import KEY_LENGTH, Signer

_RECORDS_MAX: Final = 1000


class Own(msgspec.Struct, frozen=True, tag=True):
    """Kept: the secret half of the source's own key."""

    seed: bytes


class RegisteredKeys(msgspec.Struct, frozen=True, tag="Registered"):
    """Kept: keys for parties that compute together."""

    scope: bytes
    masters: tuple[tuple[tuple[int, ...], bytes], ...]
    codes: tuple[bytes, ...]


class RoundUsed(msgspec.Struct, frozen=True, tag="Sent"):
    """Kept: a message of this round may have left; another one would show their difference."""

    number: int
    question: str = ""


Kept = Own | RegisteredKeys | RoundUsed


class OwnKeys:
    """The open file; several threads may use it, each for another question.

    Attributes
    ----------
    signer
        Made at first, the same for all questions.

    Raises
    ------
    SetupError
        The file is in use, or cannot be written.
    """

    def __init__(self, path: Path) -> None:
        self._journal = Journal.open(path, Codec(Kept))
        self._lock = threading.Lock()
        self._registered: dict[bytes, RegisteredKeys] = {}
        self._last: dict[str, int] = {}
        seed = b""
        for record in self._journal.records:
            match record:
                case Own(own):
                    seed = own
                case RegisteredKeys(scope):
                    self._registered[scope] = record
                case RoundUsed(number, question):
                    self._last[question] = max(self.last(question), number)
        if not seed:
            seed = secrets.token_bytes(KEY_LENGTH)
            self._keep(Own(seed))
        elif len(self._journal.records) > _RECORDS_MAX:
            sent = [RoundUsed(number, question) for question, number in self._last.items()]
            self._journal.compact([Own(seed), *self._registered.values(), *sent])
        self.signer = Signer(Secret(seed))

    def close(self) -> None:
        """Let another process use the file."""
        self._journal.close()

    def last(self, question: str) -> int:
        """Return the last round of a question in which something may have been sent."""
        return self._last.get(question, 0)

    def draws(self, scope: bytes) -> Callable[[int], bytes]:
        """Return where the keys of a registration come from: the same ones each time.

        Of two that differ the coordinator could give one party the earlier.
        """
        seed, numbers = self.signer.seed.reveal_to("own keys"), itertools.count()

        def draw(length: int) -> bytes:
            label = b"veilgrid source key %d|" % next(numbers)
            return hmac.digest(seed, label + scope, "sha256")[:length]

        return draw

    def registered(self, scope: bytes) -> RegisteredKeys | None:
        """Return the keys for parties that compute together, if the parties have them."""
        return self._registered.get(scope)

    def register(self, keys: RegisteredKeys) -> None:
        """Keep keys that the parties have taken."""
        self._registered[keys.scope] = keys
        self._keep(keys)

    def forget(self, scope: bytes) -> None:
        """Hand the keys in again next time."""
        self._registered.pop(scope, None)

    def sending(self, question: str, number: int) -> None:
        """Make durable that a message of this round leaves."""
        self._last[question] = number
        self._keep(RoundUsed(number, question))

    def _keep(self, record: Kept) -> None:
        with self._lock:
            self._journal.append(record)
            self._journal.sync()
