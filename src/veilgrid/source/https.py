"""The line to a committee's coordinator: JSON over HTTPS, kept open from question to question."""

import http.client
import selectors
from functools import cache
from typing import Any, Final, TypeVar

import msgspec

from veilgrid.errors import HandshakeFailed, Unreachable
from veilgrid.pki import identity_of, trusting
from veilgrid.source.messages import Answer

REQUEST_S: Final = 60.0
T = TypeVar("T")

_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)  # They open no file.
_context_for = cache(trusting)  # One for all sources of a gateway.


class Line:
    """Dials when it is used, and looks who answers before anything is said.

    Parameters
    ----------
    host, port, coordinator
        Whom it dials, and the name that must be in the certificate there.
    authority : PEM
        Who signs that certificate.
    """

    def __init__(self, host: str, port: int, coordinator: str, authority: str) -> None:
        self._host, self._port, self._coordinator = host, port, coordinator
        self._context = _context_for(authority)
        self._connection: http.client.HTTPSConnection | None = None

    def ask(
        self, method: str, path: str, message: Any, kind: type[T], wait_s: float = REQUEST_S
    ) -> T | Answer | None:
        """Return the answer, or None if there is nothing yet.

        Raises
        ------
        Unreachable
            Nobody answers, or no coordinator.
        HandshakeFailed
            It is another one.
        """
        where = f"{self._coordinator} at {self._host}:{self._port}"
        body = None if message is None else msgspec.json.encode(message)
        try:
            connection = self._connection
            if connection is None or _is_closed(connection):
                self.close()
                connection = self._dialled()
            connection.sock.settimeout(wait_s)
            connection.request(method, path, body, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            octets = answer.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise Unreachable(f"{where} does not answer ({type(error).__name__})") from None
        if answer.status == http.client.NO_CONTENT:
            return None
        try:
            if answer.status == http.client.OK:
                return msgspec.json.decode(octets, type=kind)
            return msgspec.json.decode(octets, type=Answer)
        except (msgspec.DecodeError, UnicodeDecodeError):
            problem = f"{where} gives no answer of a committee (HTTP {answer.status})"
            raise Unreachable(problem) from None

    def _dialled(self) -> http.client.HTTPSConnection:
        address = self._host, self._port
        connection = http.client.HTTPSConnection(*address, timeout=REQUEST_S, context=self._context)
        connection.connect()
        identity = identity_of(connection.sock.getpeercert())
        if (identity.role, identity.node) != ("coordinator", self._coordinator):
            connection.close()
            problem = f"{self._host}:{self._port} is {identity.node}"
            raise HandshakeFailed(f"{problem}, not {self._coordinator}")
        self._connection = connection
        return connection

    def close(self) -> None:
        """Hang up; the next question dials again."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def _is_closed(connection: http.client.HTTPSConnection) -> bool:
    """Return whether the other end has hung up: between two requests it says nothing else."""
    if connection.sock is None:
        return True
    with _Selector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(0))
