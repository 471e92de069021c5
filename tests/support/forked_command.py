"""Run the command line in a process of its own, without paying for imports each time.

A new interpreter spends two seconds on libraries and kernels, which is more than a small day takes.
These processes are forked from a server that has loaded both once. In every other respect they are
ordinary processes, with their own pid, signals and exit code.
"""

import multiprocessing
import os
import signal
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path

from veilgrid.cli import main

TIMEOUT_S = 300.0
"""A test gives up on an event after this time, so that a hanging process cannot stop the suite."""

PATIENCE_S = round(4 * TIMEOUT_S)
"""The ``patience_s`` and ``--wait`` of a test in which nobody is to be taken for silent.

The test gives up before a timeout excludes anybody, but not before a lost message is repeated.
"""

_CONTEXT = multiprocessing.get_context("forkserver")
_CONTEXT.set_forkserver_preload([__name__, "pytest", "tests.support.preloaded"])


class ForkedCommand:
    """A running command whose standard output and standard error are appended to ``log``."""

    def __init__(
        self,
        log: Path,
        *arguments: object,
        run: Callable[[list[str]], None] = main,
        **variables: str,
    ) -> None:
        self._log = log
        log.touch()
        words = [str(argument) for argument in arguments]
        self._process = _CONTEXT.Process(
            target=_run, args=(log, run, words, os.environ | variables)
        )
        self._process.start()

    def __enter__(self) -> "ForkedCommand":
        return self

    def __exit__(self, *_: object) -> None:
        """Let the command stop its own children, and kill it if it does not."""
        self.send_signal(signal.SIGTERM)
        self._process.join(30)
        self.kill()

    @property
    def output(self) -> str:
        return self._log.read_text(errors="replace")

    @property
    def is_running(self) -> bool:
        return self._process.is_alive()

    def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait for a condition that must come true before the process ends."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            was_running = self._process.is_alive()
            if condition():
                return
            assert was_running, self.output
            assert time.monotonic() < deadline, self.output
            time.sleep(0.01)

    def wait_for(self, text: str) -> None:
        self.wait_until(lambda: text in self.output)

    def wait(self) -> int:
        """Return the exit code."""
        self._process.join(TIMEOUT_S)
        assert self._process.exitcode is not None, self.output
        return self._process.exitcode

    def send_signal(self, number: int) -> None:
        if self._process.is_alive():
            os.kill(self._process.pid, number)

    def kill(self) -> None:
        if self._process.is_alive():
            self._process.kill()
        self.wait()


def _run(
    log: Path,
    run: Callable[[list[str]], None],
    arguments: list[str],
    environment: Mapping[str, str],
) -> None:
    os.environ.clear()
    os.environ.update(environment)
    tempfile.tempdir = None
    with log.open("ab") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    run(arguments)
