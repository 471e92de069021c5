"""A fork server that starts processes with their libraries already loaded [runtime 7].

Numerical libraries take a second to load. The server loads them once, never receives data or keys,
and forks on request. The new process becomes a child of the requester, which waits for it and stops
it like any other.
"""

import atexit
import contextlib
import ctypes
import gc
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import IO, Final, NoReturn

import msgspec

from veilgrid.runtime.gc_tuning import tune

_SET_PARENT_DEATH_SIGNAL: Final = 1
_SET_CHILD_SUBREAPER: Final = 36
"""Of prctl(2): a process whose parent ended becomes a child of the caller, if it descends from
it."""

IS_POSSIBLE: Final = sys.platform.startswith("linux")
"""Whether the system lets a process adopt others."""

_REQUEST_MAX: Final = 1 << 16


class Template:
    """A server process that has loaded modules and forks copies of itself.

    Parameters
    ----------
    environment
        The environment of the server and of all its copies.
    """

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._socket, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with child_end:
            self._process = subprocess.Popen(  # noqa: S603 - our own interpreter, our own module
                [
                    sys.executable,
                    "-c",
                    "from veilgrid.runtime.supervisor.fork_server import serve; serve()",
                    str(child_end.fileno()),
                ],
                stdin=subprocess.DEVNULL,
                pass_fds=(child_end.fileno(),),
                env=dict(environment),
            )

    @property
    def is_alive(self) -> bool:
        """Whether it still makes copies."""
        return self._process.poll() is None

    def start(self, names: Sequence[str], control: socket.socket, output: IO[bytes]) -> int | None:
        """Start a process that obeys ``control``, and return its id; None if that failed.

        Parameters
        ----------
        names
            ``package.module:name`` of what it will need.
        control
            Its end of the socket pair to the supervisor.
        output
            Where it writes what it prints.
        """
        if not _adopts(True):
            return None
        try:
            descriptors = [control.fileno(), output.fileno()]
            socket.send_fds(self._socket, [msgspec.msgpack.encode(names)], descriptors)
            answer = self._socket.recv(_REQUEST_MAX)
        except OSError:
            return None
        finally:
            _adopts(False)  # Other processes' orphans are not waited for here.
        return int.from_bytes(answer, "big") or None

    def close(self) -> None:
        """Stop the server. Its copies keep running."""
        self._socket.close()
        self._process.wait()


_kept: dict[tuple[tuple[str, str], ...], Template] = {}


def template_for(environment: Mapping[str, str]) -> Template:
    """Return the process to copy."""
    key = tuple(sorted(environment.items()))
    if key not in _kept or not _kept[key].is_alive:
        _close_all()
        _kept[key] = Template(environment)
    return _kept[key]


@atexit.register
def _close_all() -> None:
    while _kept:
        _kept.popitem()[1].close()


def ends_with_parent() -> Callable[[], object] | None:
    """Return a function that makes the calling process die with its parent, if supported."""
    if not IS_POSSIBLE:
        return None
    prctl = ctypes.CDLL(None).prctl
    return lambda: prctl(_SET_PARENT_DEATH_SIGNAL, int(signal.SIGKILL), 0, 0, 0)


def _adopts(is_wanted: bool) -> bool:
    """Set whether this process adopts orphaned descendants, and report whether that works."""
    with contextlib.suppress(OSError, AttributeError):
        return bool(ctypes.CDLL(None).prctl(_SET_CHILD_SUBREAPER, is_wanted, 0, 0, 0) == 0)
    return False


# -- within the process that is copied -------------------------------------------------------------


def serve() -> None:
    """Fork on request until the requester disconnects."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the supervisor.
    tune()
    from veilgrid.runtime.supervisor import child
    from veilgrid.runtime.supervisor.control import load_name

    requests, loaded = socket.socket(fileno=int(sys.argv[1])), set[int]()
    while True:
        request, descriptors, _, _ = socket.recv_fds(requests, _REQUEST_MAX, 2)
        if not request:
            return
        for name in msgspec.msgpack.decode(request, type=list[str]):
            with contextlib.suppress(Exception):  # Who needs it finds out and says why.
                load_name(name)
        _load_kernels(loaded)
        gc.freeze()
        read, write = os.pipe()
        between = os.fork()
        if between == 0:
            # The copy outlives its parent, so that the supervisor adopts it.
            copy = os.fork()
            if copy:
                os.write(write, copy.to_bytes(8, "big"))
                os._exit(0)
            os.close(read)
            os.close(write)
            requests.close()
            _become(child.serve, *descriptors)
        os.close(write)
        os.waitpid(between, 0)
        with os.fdopen(read, "rb") as pid_pipe:
            answer = pid_pipe.read() or bytes(8)
        for descriptor in descriptors:
            os.close(descriptor)
        requests.send(answer)


def _load_kernels(loaded: set[int]) -> None:
    """Load numba's cached kernels once, so that the copies do not have to.

    Numba has no public way to ask what its cache holds; without, copies load what they use.
    """
    numba = sys.modules.get("numba.core.dispatcher")
    if numba is None:
        return
    for kernel in [
        instance for instance in gc.get_objects() if isinstance(instance, numba.Dispatcher)
    ]:
        if id(kernel) in loaded:
            continue
        loaded.add(id(kernel))
        with contextlib.suppress(Exception):
            for signature, *_ in kernel._cache._cache_file._load_index():
                kernel.compile(signature)


def _become(serve_on: Callable[[socket.socket], int], control: int, output: int) -> NoReturn:
    """Be the process that was asked for, and nothing else afterwards."""
    for standard in (1, 2):
        os.dup2(output, standard)
    os.close(output)
    code = serve_on(socket.socket(fileno=control))
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)
