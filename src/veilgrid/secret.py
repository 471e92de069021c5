"""A wrapper that keeps secrets from leaking by accident, and the sources of randomness."""

import hmac
import secrets
import sys
from typing import Any, Generic, NoReturn, Protocol, TypeVar

T = TypeVar("T")


class Secret(Generic[T]):
    """A wrapper for a secret share, a random mask, a key or a participant's private data.

    Its ``repr`` shows only the type, and it cannot be pickled or encoded. The value is accessible
    only through :meth:`reveal_to`, which is easy to search for.
    """

    __slots__ = ("_value",)

    def __init__(self, value: T) -> None:
        self._value = value

    def reveal_to(self, receiver: object) -> T:
        """Return the value; ``receiver`` documents who will see it, and is not enforced."""
        if receiver is None:
            raise ValueError("the receiver of a secret must be given")
        return self._value

    def __repr__(self) -> str:
        return f"Secret[{type(self._value).__name__}]"

    __str__ = __repr__

    def __reduce__(self) -> NoReturn:
        raise TypeError("a secret cannot be pickled or copied")

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Secret):
            return NotImplemented
        return hmac.compare_digest(_to_bytes(self._value), _to_bytes(other._value))

    __hash__ = None  # type: ignore[assignment]


def _to_bytes(value: Any) -> bytes:
    if isinstance(value, bytes):
        return value
    numpy = sys.modules.get("numpy")  # NumPy is already loaded if the value is an array.
    if numpy is not None and isinstance(value, numpy.ndarray):
        data: bytes = value.tobytes()
        return str(value.dtype).encode() + str(value.shape).encode() + data
    return repr(value).encode()


class Randomness(Protocol):
    """A source of random bytes. It is passed to each state machine and is never global."""

    is_deterministic: bool

    def random_bytes(self, count: int) -> bytes:
        """Return ``count`` random bytes."""
        ...


class SystemRandomness:
    """The operating system's secure generator, for production."""

    is_deterministic = False

    def random_bytes(self, count: int) -> bytes:
        """Return ``count`` unpredictable bytes."""
        return secrets.token_bytes(count)


class SeededRandomness:
    """Reproducible bytes for simulations and tests. Real processes reject it."""

    is_deterministic = True

    def __init__(self, seed: int) -> None:
        import numpy as np

        self._generator = np.random.Generator(np.random.PCG64(seed))

    def random_bytes(self, count: int) -> bytes:
        """Return the next ``count`` bytes of the seed's stream."""
        return self._generator.bytes(count)


def randomness_of(seed: int | None) -> Randomness:
    """Return the system's randomness, or a seeded source for a reproducible run."""
    return SystemRandomness() if seed is None else SeededRandomness(seed)
