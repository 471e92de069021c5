"""Mutual TLS 1.3 over TCP between the processes of a deployment [runtime 4].

An :class:`Endpoint` holds one :class:`Link` for each peer. A link outlives its connections: frames
are numbered, kept until the peer has acknowledged them and sent again after a reconnect, so that
within one session (until either process restarts) each frame is delivered exactly once and in
order. The process with the smaller NodeId dials, unless the other one has no address. The
*directory* is the list of expected peers, and *guests* are peers that are admitted by the role in
their certificate alone. The *hello* is the first frame on a connection. It names the sender's
*run*, that is one execution of a protocol, such as the planning of one day.

Sockets are driven directly from the event loop's readiness callbacks: asyncio's own TLS transport
takes 50% more processor time per byte [runtime 9].
"""

import asyncio
import contextlib
import logging
import random
import secrets
import socket
import ssl
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

import msgspec

from veilgrid.errors import (
    FrameTooLarge,
    HandshakeFailed,
    RunMismatch,
    SetupError,
    TransportError,
    Unreachable,
    invariant,
)
from veilgrid.machine import NodeId
from veilgrid.pki import Credentials, Identity, identity_of, public_key_of
from veilgrid.runtime import codec as wire
from veilgrid.runtime.handshake import AcceptLimiter, open_socket, tls_handshake
from veilgrid.runtime.link import (
    Connection,
    Deliver,
    Hello,
    Link,
    LinkLimits,
    Metrics,
    Receipt,
    RunIdentity,
)
from veilgrid.signature import SupportsSigning, verify

_log = logging.getLogger("veilgrid.runtime.transport")
_jitter = random.SystemRandom()
_KEY_PROOF_DOMAIN: Final = "runtime/1/tls-key"
CLOCK_DIFFERENCE_S: Final = 10.0
"""The smallest offset of a peer's clock that is reported as a problem."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """The address and expected identity of a peer.

    Attributes
    ----------
    role
        The role that its certificate must state.
    port
        None for a process that only dials.
    verify_key : 32 bytes, or empty
        If given, its certificate must name this Ed25519 key, and the peer must have signed its TLS
        key with it. The certificate authority alone therefore cannot impersonate the peer.
    """

    node: NodeId
    role: str
    host: str = "127.0.0.1"
    port: int | None = None
    verify_key: bytes = b""


@dataclass(slots=True)
class _Dialler:
    """The task that keeps one link connected."""

    task: "asyncio.Task[None]"
    wake: asyncio.Event = field(default_factory=asyncio.Event)


class AuditWriter(Protocol):
    """Write one line of an audit log."""

    def __call__(self, kind: str, /, **fields: str | int | float | bool) -> None:
        """Append an event."""
        ...


def _no_audit(_kind: str, /, **_fields: str | int | float | bool) -> None:
    """Keep no audit log."""


class Endpoint:
    """All links of one process.

    Parameters
    ----------
    me
        Must equal the NodeId in this process's certificate.
    codec
        The protocol's messages. Any other message closes the connection.
    deliver
        Called as ``deliver(peer, message, receipt)`` for each message, in order. The frame is
        acknowledged only after :meth:`acknowledge` of the receipt, so a message that was not fully
        processed is sent again.
    guest_roles
        Roles admitted without being in the directory; they must dial.
    audit
        Called for each connection, rejection and disconnection;
        for example :meth:`veilgrid.runtime.audit_log.AuditLog.write`.
    run
        The run that this process takes part in. Peers in another run are rejected.
    signer
        This process's signing key. It is required if the peers' directories list a key for this
        process.
    """

    def __init__(
        self,
        me: NodeId,
        credentials: Credentials,
        codec: wire.Codec,
        deliver: Deliver,
        *,
        peers: Iterable[Peer] = (),
        limits: LinkLimits | None = None,
        guest_roles: frozenset[str] = frozenset(),
        audit: AuditWriter | None = None,
        run: RunIdentity | None = None,
        signer: SupportsSigning | None = None,
    ) -> None:
        self.me = me
        self._signer = signer
        self._run = run or RunIdentity()
        self.codec = codec
        self.deliver = deliver
        self.limits = limits or LinkLimits()
        self.metrics = Metrics()
        self.loop = asyncio.get_running_loop()
        self.now = time.monotonic
        self.clock = time.time
        self.after_reading: Callable[[], None] = lambda: None
        self._audit = audit or _no_audit
        self._last_heartbeat_s = self.now()
        self.port: int | None = None
        self._instance_id = secrets.token_bytes(16)
        self._guest_roles = guest_roles
        self._guests: list[NodeId] = []
        self._peers: dict[NodeId, Peer] = {}
        self._links: dict[NodeId, Link] = {}
        self._diallers: dict[NodeId, _Dialler] = {}
        self._connections: set[Connection] = set()
        self._handshakes: dict[asyncio.Task[None], socket.socket] = {}
        self._accept_limiter = AcceptLimiter(self.limits.accept_per_s, self.limits.accept_burst)
        self._listener: socket.socket | None = None
        self._dirty: set[Link] = set()
        self._changed = asyncio.Event()
        self._is_closing = False
        self._server_context = credentials.server_context()
        self._client_context = credentials.client_context()
        self._key_proof = self._prove_key(credentials)
        self._heartbeat_timer = self.loop.call_later(self.limits.heartbeat_s, self._heartbeat)
        self.update_peers(peers)

    # -- set up ----------------------------------------------------------------------------------

    def listen(self, host: str = "127.0.0.1", port: int = 0) -> int:
        """Accept connections; port 0 lets the operating system choose. Return the port."""
        invariant(self._listener is None, "an endpoint listens once")
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.socket(family, socket.SOCK_STREAM)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((host, port))
            listener.listen(128)
        except OSError as error:
            listener.close()
            raise SetupError(
                f"cannot listen on {host} port {port} ({error.strerror}); choose a free port"
            ) from None
        listener.setblocking(False)
        self._listener = listener
        self.port = int(listener.getsockname()[1])
        for node in [node for node in self._diallers if not self._dials(self._peers[node])]:
            self._diallers.pop(node).task.cancel()  # If both dialled, they would displace links.
        self._start_accepting()
        return self.port

    def _start_accepting(self) -> None:
        """Start accepting once peers are expected. Until then, they wait in the backlog."""
        if self._listener is not None and (self._peers or self._guest_roles):
            self.loop.add_reader(self._listener.fileno(), self._accept)

    def update_peers(self, peers: Iterable[Peer]) -> None:
        """Apply a new directory: connect to new and moved peers, and drop removed ones.

        A peer whose signing key or role has changed counts as removed and added again.
        """
        directory = {peer.node: peer for peer in peers if peer.node != self.me}
        for node, old in self._peers.items():
            new = directory.get(node)
            if new is not None and (new.verify_key, new.role) == (old.verify_key, old.role):
                continue
            if (dialler := self._diallers.pop(node, None)) is not None:
                dialler.task.cancel()
            link = self._links.pop(node)
            if link.connection is not None:
                link.connection.close("no longer in the membership directory")
        for node, peer in directory.items():
            self._peers[node] = peer
            self._links.setdefault(node, Link())
            if not self._dials(peer):
                continue
            if node in self._diallers:
                self._diallers[node].wake.set()
            else:
                self._diallers[node] = _Dialler(self.loop.create_task(self._dial(node)))
        self._peers = directory
        self._start_accepting()

    def _dials(self, peer: Peer) -> bool:
        if peer.port is None:
            return False
        return self._listener is None or self.me < peer.node

    def rotate(self, credentials: Credentials) -> None:
        """Use new keys from now on; every link reconnects, and loses and repeats nothing."""
        server, client = credentials.server_context(), credentials.client_context()
        self._key_proof = self._prove_key(credentials)
        self._server_context, self._client_context = server, client
        for connection in list(self._connections):
            connection.close("keys are rotated")

    def _prove_key(self, credentials: Credentials) -> bytes:
        """Sign this process's TLS public key, which binds its connections to its signing key."""
        if self._signer is None:
            return b""
        return self._signer.sign(_KEY_PROOF_DOMAIN, credentials.public_key())

    async def wait_connected(self, timeout_s: float, among: Iterable[NodeId] | None = None) -> None:
        """Wait until all peers of the directory are connected, or only those in ``among``.

        Raises
        ------
        HandshakeFailed
            A peer could not be authenticated, or rejected this process, and did not recover in
            time.
        Unreachable
            A peer did not answer in time.
        """
        awaited = set(self._peers if among is None else among)
        try:
            async with asyncio.timeout(timeout_s):
                while missing := [node for node in self.missing() if node in awaited]:
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            for node in missing:
                failure = self._links[node].failure
                if isinstance(failure, HandshakeFailed):
                    raise failure from None
            raise Unreachable(
                f"no connection to {', '.join(missing)} within {timeout_s:g} s; "
                "are they running, and are their addresses right?"
            ) from None

    def missing(self) -> list[NodeId]:
        """Return the peers of the directory that are not connected now."""
        return [node for node in self._peers if self._links[node].connection is None]

    @property
    def peer_count(self) -> int:
        """The number of peers in the directory."""
        return len(self._peers)

    def failures(self) -> dict[NodeId, TransportError | None]:
        """Return why each missing peer is not connected, as far as that is known."""
        return {node: self._links[node].failure for node in self.missing()}

    def idle_times_s(self) -> dict[NodeId, float]:
        """Return how long each connected peer has sent nothing, not even a heartbeat."""
        now = self.now()
        return {
            node: now - link.connection.last_received_s
            for node, link in self._links.items()
            if link.connection is not None
        }

    def clock_offsets_s(self) -> dict[NodeId, float]:
        """Return by how much each connected peer's clock was ahead of ours at its hello."""
        return {node: link.clock_ahead_s for node, link in self._links.items() if link.connection}

    # -- sending ---------------------------------------------------------------------------------

    def send(self, to: NodeId, message: Any) -> None:
        """Queue ``message`` until the next :meth:`flush`.

        A message to an unknown peer, or to one whose queue is full, is dropped and counted.

        Raises
        ------
        FrameTooLarge
            The message exceeds the limit of this endpoint.
        """
        body = self.codec.encode(message)
        limits, link = self.limits, self._links.get(to)
        if len(body) + wire.HEADER_LENGTH > limits.frame_length_max:
            raise FrameTooLarge(
                f"a {type(message).__name__} has {len(body)} bytes, but at most "
                f"{limits.frame_length_max} may be sent; split it or raise frame_length_max"
            )
        if (
            link is None
            or link.queued_bytes + len(body) > limits.queue_bytes_max
            or len(link.unacknowledged) >= limits.queue_frames_max
        ):
            self.metrics.messages_dropped += 1
            return
        link.push(body)
        self._dirty.add(link)

    def acknowledge(self, peer: NodeId, receipt: Receipt) -> None:
        """Acknowledge that the message of ``receipt`` has been fully processed."""
        link = self._links.get(peer)
        if link is None or link.peer_instance_id != receipt[0]:
            return  # The peer has restarted or left in the meantime.
        link.consumed = max(link.consumed, receipt[1])
        if link.consumed - link.last_acknowledged >= 64:
            self._dirty.add(link)
        elif not link.has_timer:
            link.has_timer = True
            self.loop.call_later(0.02, self._acknowledge_late, link)

    def _acknowledge_late(self, link: Link) -> None:
        link.has_timer = False
        if link.connection is not None and link.last_acknowledged < link.consumed:
            link.connection.post(wire.ACKNOWLEDGE)

    def flush(self) -> None:
        """Write all queued frames."""
        while self._dirty:
            link = self._dirty.pop()
            if link.connection is None:
                continue
            if link.has_unsent:
                link.connection.write()
            elif link.consumed > link.last_acknowledged:
                link.connection.post(wire.ACKNOWLEDGE)

    async def wait_drained(self, timeout_s: float) -> bool:
        """Wait until connected peers have acknowledged everything; False if time ran out."""
        self.flush()
        deadline = self.now() + timeout_s
        while any(link.connection and link.unacknowledged for link in self._links.values()):
            if self.now() > deadline:
                return False
            await asyncio.sleep(0.005)
        return True

    def pause(self) -> None:
        """Stop reading until :meth:`resume`, because the state machine's driver cannot keep up."""
        for connection in self._connections:
            connection.pause("driver")

    def resume(self) -> None:
        """Resume reading."""
        for connection in list(self._connections):
            connection.resume("driver")

    async def close(self) -> None:
        """Send a goodbye to each peer, close every socket and cancel every task."""
        self._is_closing = True
        self._heartbeat_timer.cancel()
        if self._listener is not None:
            self.loop.remove_reader(self._listener.fileno())
            self._listener.close()
            self._listener = None
        tasks = [dialler.task for dialler in self._diallers.values()] + list(self._handshakes)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for connection in list(self._connections):
            if connection.link is not None:
                connection.post(wire.GOODBYE)
            connection.close("this process is shutting down")

    # -- connections -----------------------------------------------------------------------------

    def _accept(self) -> None:
        invariant(self._listener is not None, "only a listener accepts")
        for _ in range(64):
            try:
                sock, address = self._listener.accept()  # type: ignore[union-attr]
            except OSError:
                return
            if (
                not self._accept_limiter.admits(address[0], self.now())
                or len(self._handshakes) >= self.limits.handshakes_max
            ):
                self.metrics.refused += 1
                sock.close()
                continue
            task = self.loop.create_task(self._admit_incoming(sock))
            self._handshakes[task] = sock
            task.add_done_callback(self._end_handshake)

    def _end_handshake(self, task: "asyncio.Task[None]") -> None:
        """Close the plain socket, which is still open only if the task was cancelled early."""
        self._handshakes.pop(task).close()

    async def _admit_incoming(self, sock: socket.socket) -> None:
        try:
            timeout_s = self.limits.handshake_timeout_s
            key_proof = self._key_proof
            secured = await tls_handshake(sock, self._server_context, timeout_s, is_server=True)
            try:
                identity = identity_of(secured.getpeercert())
                self._admit(identity)
            except HandshakeFailed:
                secured.close()
                raise
        except HandshakeFailed as error:
            self.metrics.handshakes_failed += 1
            self._audit("refused", reason=str(error))
            _log.warning("connection refused: %s", error)
            return
        except Unreachable as error:
            _log.info("an incoming connection was closed: %s", error)
            return
        self._connect(secured, identity, key_proof)

    def _admit(self, identity: Identity) -> None:
        """Raise :class:`HandshakeFailed` unless the certificate's holder may connect."""
        node, peer = identity.node, self._peers.get(identity.node)
        if peer is None:
            if identity.role not in self._guest_roles or node == self.me:
                raise HandshakeFailed(f"{node} is not in the directory")
            if node not in self._links:
                self._make_room_for(node)
                self._guests.append(node)
                self._links[node] = Link()
            return
        if identity.role != peer.role:
            raise HandshakeFailed(f"{node} has role {identity.role}, expected {peer.role}")
        if peer.verify_key and identity.verify_key != peer.verify_key:
            raise HandshakeFailed(f"{node} has another signature key than the directory lists")

    def _make_room_for(self, node: NodeId) -> None:
        if len(self._guests) < self.limits.guests_max:
            return
        for guest in self._guests:
            if self._links[guest].connection is None:
                self._guests.remove(guest)
                del self._links[guest]
                return
        raise HandshakeFailed(
            f"no room for {node}: {len(self._guests)} guests are already connected"
        )

    async def _dial(self, node: NodeId) -> None:
        """Keep the link to ``node`` connected, with exponential backoff after failures."""
        pause = self.limits.backoff_min_s
        while not self._is_closing:
            dialler, link, peer = self._diallers[node], self._links[node], self._peers[node]
            dialler.wake.clear()
            connection = None
            try:
                connection = await self._connect_to(peer)
            except TransportError as error:
                if isinstance(error, HandshakeFailed):
                    self.metrics.handshakes_failed += 1
                if not isinstance(link.failure, RunMismatch):
                    link.failure = error  # A run mismatch remains the reported reason.
                _log.info("cannot reach %s: %s", node, error)
            if connection is not None:
                while not connection.is_closed:
                    await dialler.wake.wait()
                    dialler.wake.clear()
                if connection.is_attached:
                    pause = self.limits.backoff_min_s
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(dialler.wake.wait(), pause * _jitter.uniform(0.5, 1.0))
            pause = min(2 * pause, self.limits.backoff_max_s)

    async def _connect_to(self, peer: Peer) -> Connection:
        timeout_s = self.limits.handshake_timeout_s
        sock = await open_socket(peer.node, peer.host, peer.port, timeout_s)
        key_proof = self._key_proof
        secured = await tls_handshake(sock, self._client_context, timeout_s, is_server=False)
        try:
            identity = identity_of(secured.getpeercert())
            if identity.node != peer.node:
                raise HandshakeFailed(f"{identity.node} answers where {peer.node} was expected")
            self._admit(identity)
        except HandshakeFailed:
            secured.close()
            raise
        return self._connect(secured, identity, key_proof)

    def _connect(self, sock: ssl.SSLSocket, identity: Identity, key_proof: bytes) -> Connection:
        """Send the hello; ``key_proof`` is of the handshake's key, which may have been rotated."""
        self.metrics.connections += 1
        connection = Connection(self, sock, identity)
        self._connections.add(connection)
        link = self._links[identity.node]
        hello = Hello(
            self._instance_id,
            link.peer_instance_id,
            link.delivered,
            self._run,
            self.clock(),
            key_proof,
        )
        connection.post(wire.HELLO, msgspec.msgpack.encode(hello))
        return connection

    def attach(self, connection: Connection, hello: Hello) -> None:
        """Attach a connection to the link of its peer, whose hello has arrived."""
        node = connection.identity.node
        link = self._links.get(node)
        if link is None:
            connection.close("no longer in the membership directory")
            return
        if not self._has_proved_key(connection, hello):
            reason = (
                f"a process with a certificate for {node} did not prove that it holds the "
                "signing key of that node; it is an impostor, or it runs an older version"
            )
            self._audit("refused", reason=reason)
            _log.warning("connection refused: %s", reason)
            connection.close(reason, HandshakeFailed(reason))
            return
        ahead_s = hello.clock_s - self.clock() if hello.clock_s else 0.0
        if (problem := self._describe_run_mismatch(node, hello.run)) is not None:
            if abs(ahead_s) >= CLOCK_DIFFERENCE_S:  # This may be why it is in another run.
                direction = "ahead" if ahead_s > 0 else "behind"
                problem += f"; its clock is {abs(ahead_s):.0f} s {direction}"
            if not isinstance(link.failure, RunMismatch):
                self._audit("refused", reason=problem)
            link.failure = RunMismatch(problem)
            connection.close(problem, link.failure)
            return
        link.clock_ahead_s = ahead_s
        previous = link.connection
        link.connection = None
        if previous is not None:
            previous.link = None
            previous.close("replaced by a newer connection")
        link.resume(self._instance_id, hello)
        link.failure = None
        link.connection, connection.link = connection, link
        connection.is_attached = True
        self._audit("connected", peer=node, role=connection.identity.role)
        self._changed.set()
        connection.write()

    def _has_proved_key(self, connection: Connection, hello: Hello) -> bool:
        """Check that the signing key in the directory has signed this connection's TLS key."""
        peer = self._peers.get(connection.identity.node)
        if peer is None or not peer.verify_key:
            return True
        tls_key = public_key_of(connection.peer_certificate)
        return verify(peer.verify_key, _KEY_PROOF_DOMAIN, tls_key, hello.key_proof)

    def _describe_run_mismatch(self, node: NodeId, peer_run: RunIdentity) -> str | None:
        """Return how a peer's run differs from that of this process; None if it does not."""
        own_run = self._run
        if not own_run.name or not peer_run.name or own_run == peer_run:
            return None
        if own_run.name != peer_run.name:
            return f"{node} takes part in {peer_run.name!r}, this process in {own_run.name!r}"
        return f"{node} and this process have different files for {own_run.name!r}"

    def on_connection_lost(
        self, connection: Connection, reason: str, failure: TransportError | None
    ) -> None:
        """Handle a closed connection."""
        node = connection.identity.node
        self._audit("disconnected", peer=node, reason=reason)
        _log.info("connection to %s closed: %s", node, reason)
        self._connections.discard(connection)
        link = self._links.get(node)
        if link is not None:
            if failure is not None:
                if not isinstance(link.failure, RunMismatch):
                    link.failure = failure
                if isinstance(failure, HandshakeFailed):
                    self.metrics.handshakes_failed += 1
            if link.connection is connection:
                link.connection = None
        if (dialler := self._diallers.get(node)) is not None:
            dialler.wake.set()

    def _heartbeat(self) -> None:
        """Send heartbeats and disconnect silent peers.

        If this process was too busy to read for a while, no peer counts as silent.
        """
        now, limits = self.now(), self.limits
        was_busy = now - self._last_heartbeat_s > 2 * limits.heartbeat_s
        self._last_heartbeat_s = now
        for connection in list(self._connections):
            if now - connection.last_received_s > limits.silence_max_s and not was_busy:
                connection.close("silent for too long")
            else:
                connection.send_heartbeat()
        self._heartbeat_timer = self.loop.call_later(limits.heartbeat_s, self._heartbeat)
