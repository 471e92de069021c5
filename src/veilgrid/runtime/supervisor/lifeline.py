"""End a child process when its supervisor has died, even by SIGKILL [runtime 7].

The supervisor holds the only writing end of a pipe, and never writes. The kernel closes that end
when the supervisor dies, so a child that reads the other end sees the end of the file.
"""

import logging
import os
import signal
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

SHUTDOWN_TIMEOUT_S: Final = 20.0
"""The time between the request to stop a child and SIGKILL."""
_VARIABLE: Final = "VEILGRID_LIFELINE_FD"
_log = logging.getLogger("veilgrid.node")


@contextmanager
def lifeline() -> Iterator[dict[str, Any]]:
    """Yield the options of ``Popen`` for a child that calls `end_with_supervisor`."""
    reading_end, writing_end = os.pipe()
    try:
        yield {"pass_fds": (reading_end,), "env": os.environ | {_VARIABLE: str(reading_end)}}
    finally:
        os.close(reading_end)
        os.close(writing_end)


def end_with_supervisor() -> None:
    """Stop this process as soon as its supervisor is gone; do nothing if it has none."""
    if descriptor := os.environ.pop(_VARIABLE, ""):
        arguments = (int(descriptor),)
        threading.Thread(target=_watch, args=arguments, name="lifeline", daemon=True).start()


def _watch(descriptor: int) -> None:
    os.read(descriptor, 1)
    os.kill(os.getpid(), signal.SIGTERM)
    _log.warning("the supervisor has ended, so this process stops")
    time.sleep(SHUTDOWN_TIMEOUT_S)
    os.kill(os.getpid(), signal.SIGKILL)
