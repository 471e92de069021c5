"""Connection setup on non-blocking sockets: accept limit, TCP and TLS handshakes [runtime 4.1]."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Final

from veilgrid.errors import HandshakeFailed, Unreachable
from veilgrid.runtime.link import TokenBucket

_ADDRESSES_MAX: Final = 4096


class AcceptLimiter:
    """A limit on the rate of new connections from each address, in bounded memory."""

    def __init__(self, per_s: float, burst: float) -> None:
        self._per_s, self._burst = per_s, burst
        self._buckets: dict[str, TokenBucket] = {}

    def admits(self, address: str, now: float) -> bool:
        """Return whether ``address`` may open another connection now."""
        if address not in self._buckets:
            if len(self._buckets) >= _ADDRESSES_MAX:
                self._buckets = {
                    host: bucket
                    for host, bucket in self._buckets.items()
                    if not bucket.is_full(now)
                }
            if len(self._buckets) >= _ADDRESSES_MAX:
                return False
            self._buckets[address] = TokenBucket(self._per_s, self._burst, now)
        return self._buckets[address].admits(now)


async def open_socket(node: str, host: str, port: int | None, timeout_s: float) -> socket.socket:
    """Open a TCP connection to a peer, or raise :class:`Unreachable`."""
    sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
    sock.setblocking(False)
    try:
        async with asyncio.timeout(timeout_s):
            await asyncio.get_running_loop().sock_connect(sock, (host, port))
    except (OSError, TimeoutError) as error:
        sock.close()
        raise Unreachable(f"{node} at {host} port {port} ({type(error).__name__})") from None
    except asyncio.CancelledError:
        sock.close()
        raise
    return sock


async def tls_handshake(
    sock: socket.socket, context: ssl.SSLContext, timeout_s: float, *, is_server: bool
) -> ssl.SSLSocket:
    """Secure a connected socket with TLS. On failure the socket is closed.

    Raises
    ------
    HandshakeFailed
        A certificate was rejected.
    Unreachable
        The connection was lost, or the handshake timed out.
    """
    loop = asyncio.get_running_loop()
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    try:
        secured = context.wrap_socket(sock, server_side=is_server, do_handshake_on_connect=False)
    except OSError as error:
        sock.close()
        raise Unreachable(f"connection lost before TLS ({type(error).__name__})") from None
    descriptor = secured.fileno()
    try:
        async with asyncio.timeout(timeout_s):
            while True:
                try:
                    secured.do_handshake()
                    return secured
                except ssl.SSLWantReadError:
                    await _wait_until_ready(descriptor, loop.add_reader, loop.remove_reader)
                except ssl.SSLWantWriteError:
                    await _wait_until_ready(descriptor, loop.add_writer, loop.remove_writer)
    except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionError, TimeoutError) as error:
        secured.close()
        raise Unreachable(f"TLS handshake ended early ({type(error).__name__})") from None
    except OSError as error:
        secured.close()
        reason = getattr(error, "verify_message", None) or getattr(error, "reason", None)
        reason = reason or type(error).__name__
        raise HandshakeFailed(
            f"TLS handshake failed ({reason}); check that both certificates are valid "
            "and from this deployment's authority, and that both clocks are right"
        ) from None
    except asyncio.CancelledError:
        secured.close()
        raise


async def _wait_until_ready(
    descriptor: int, add: Callable[..., None], remove: Callable[[int], bool]
) -> None:
    waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    add(descriptor, _wake, waiter)
    try:
        await waiter
    finally:
        remove(descriptor)


def _wake(waiter: "asyncio.Future[None]") -> None:
    if not waiter.done():
        waiter.set_result(None)
