"""One signed request and one signed response over TLS, between a process and the operator.

The client presents no certificate, because its own may have expired; its signature identifies it.

The operator's server publishes the *daily inputs* (each planning run's prices, limit and
membership), renews certificates, and lets members of the community join and leave.
"""

import contextlib
import socket
import socketserver
import threading
import time
from collections.abc import Callable, Iterator
from typing import Final

from veilgrid.deploy.daily.messages import Request, Response, sign_message, verify_message
from veilgrid.deploy.http_client import connection_problem
from veilgrid.deploy.members.invitations import SENDER_PREFIX, MemberInvitation
from veilgrid.deploy.settings import Settings
from veilgrid.errors import SetupError, Unreachable, VeilgridError
from veilgrid.pki import anonymous_client_context
from veilgrid.secret import Secret
from veilgrid.signature import Signer

_TIMEOUT_S: Final = 20.0
_DOWNLOAD_TIMEOUT_S: Final = 600.0
_REQUEST_MAX: Final = 16 << 20
_RESPONSE_MAX: Final = 256 << 20
_CLIENTS_MAX: Final = 256


def call_operator(settings: Settings, request: Request) -> Response:
    """Send a request to the operator's server for daily inputs and verify the response.

    Raises
    ------
    Unreachable
        There is no valid response.
    """
    operator = next(entry for entry in settings.deployment.process if entry.role == "operator")
    message = sign_message(request, settings.me.node, settings.signer())
    address = operator.host, settings.deployment.daily_inputs_port
    keys = {operator.node: operator.verify_key}
    return _exchange(address, keys, message)


def call_with_invitation(invitation: MemberInvitation, request: Request) -> Response:
    """Send a request as a new member, and verify the response with the key in the invitation.

    The member has no CA certificate yet, so the server's certificate is not checked. This is safe
    because both messages are signed and neither holds a secret.
    """
    sender, signer = SENDER_PREFIX + invitation.name, Signer(Secret(invitation.seed))
    address = invitation.host, invitation.port
    keys = {invitation.operator: invitation.operator_key.hex()}
    return _exchange(address, keys, sign_message(request, sender, signer))


def _exchange(address: tuple[str, int], operator_key: dict[str, str], message: bytes) -> Response:
    where = f"the operator at {address[0]}:{address[1]}"
    try:
        context = anonymous_client_context(None)
        with (
            socket.create_connection(address, _TIMEOUT_S) as tcp_socket,
            context.wrap_socket(tcp_socket) as connection,
        ):
            _send(connection, message)
            data = _receive(connection, _RESPONSE_MAX, _DOWNLOAD_TIMEOUT_S)
        return verify_message(data, Response, operator_key)[1]
    except (OSError, ValueError) as error:
        raise Unreachable(f"{where} {connection_problem(error)}") from None


@contextlib.contextmanager
def serve_requests(settings: Settings, respond: Callable[[bytes], bytes]) -> Iterator[None]:
    """Serve requests on the port for daily inputs (``bulletin_port``) from background threads.

    Raises
    ------
    SetupError
        The port cannot be opened.
    """
    slots = threading.Semaphore(_CLIENTS_MAX)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            if not slots.acquire(blocking=False):
                return
            self.request.settimeout(_TIMEOUT_S)
            with contextlib.suppress(OSError, VeilgridError), contextlib.ExitStack() as stack:
                stack.callback(slots.release)
                context = (
                    settings.credentials.anonymous_server_context()
                )  # It may have been renewed.
                connection = stack.enter_context(
                    context.wrap_socket(self.request, server_side=True)
                )
                _send(connection, respond(_receive(connection, _REQUEST_MAX, _TIMEOUT_S)))

    class Server(socketserver.ThreadingTCPServer):
        address_family = socket.AF_INET6 if ":" in settings.listen_host else socket.AF_INET
        allow_reuse_address = daemon_threads = True
        request_queue_size = _CLIENTS_MAX

    address = settings.listen_host, settings.deployment.daily_inputs_port
    try:
        server = Server(address, Handler)
    except OSError as error:
        problem = f"cannot listen on {address[0]}:{address[1]} ({error.strerror})"
        raise SetupError(f"{problem}; it is the bulletin_port of deployment.toml") from None
    thread = threading.Thread(target=server.serve_forever, args=(0.1,), daemon=True)
    with server:
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()


def _send(connection: socket.socket, data: bytes) -> None:
    connection.sendall(len(data).to_bytes(4) + data)


def _receive(connection: socket.socket, length_max: int, total_s: float) -> bytes:
    """Read one message within a total time, so that a slow sender cannot hold a connection."""
    deadline_s = time.monotonic() + total_s

    def read(count: int) -> bytes:
        data = bytearray()
        while len(data) < count:
            if time.monotonic() > deadline_s:
                raise TimeoutError("the message arrives too slowly")
            if not (chunk := connection.recv(min(count - len(data), 1 << 16))):
                raise ConnectionError("the message is truncated")
            data += chunk
        return bytes(data)

    length = int.from_bytes(read(4))
    if not 0 < length <= length_max:
        raise ConnectionError("the message is empty or too long")
    return read(length)
