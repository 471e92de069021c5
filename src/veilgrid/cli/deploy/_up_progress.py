"""Shared parts of ``veilgrid up``: the dashboard, its event file and graceful shutdown."""

import json
import math
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from types import FrameType
from typing import Any

from veilgrid.errors import SetupError

EVENTS = "events.jsonl"
RESULT = "result.json"


@contextmanager
def stoppable() -> Iterator[None]:
    """Turn SIGINT and SIGTERM into ``KeyboardInterrupt``, so that child processes are stopped."""

    def stop(_number: int, _frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    previous_handlers = {
        number: signal.signal(number, stop) for number in (signal.SIGTERM, signal.SIGINT)
    }
    try:
        yield
    finally:
        for number, former in previous_handlers.items():
            signal.signal(number, former)


@contextmanager
def dashboard(folder: Path) -> Iterator[str]:
    """Serve the dashboard of a folder on a free port, yield its URL, and stop it on exit."""
    command = [sys.executable, "-m", "veilgrid", "serve", str(folder)]
    process = subprocess.Popen(  # noqa: S603 - our own interpreter, our own module
        [*command, "--port", "0", "--read-only", "--json"],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )
    try:
        line = process.stdout.readline() if process.stdout else ""
        if not line:
            raise SetupError(f"the dashboard did not start (exit code {process.wait(10)})")
        yield str(json.loads(line)["url"])
    finally:
        process.terminate()
        try:
            process.wait(10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait(10)
        if process.stdout is not None:
            process.stdout.close()


class EventFile:
    """The file that the dashboard follows."""

    def __init__(self, path: Path) -> None:
        self._path = path
        path.touch()

    def write(self, kind: str, **fields: Any) -> None:
        """Append one event."""
        moment = datetime.now(UTC).isoformat(timespec="milliseconds")
        with self._path.open("a", encoding="utf-8") as file:
            file.write(as_line({"kind": kind, "time": moment, **fields}))


def as_line(payload: dict[str, Any], indent: int | None = None) -> str:
    """Return a line of JSON in which non-finite numbers, such as a first residual, are null."""
    finite = {
        key: None if isinstance(value, float) and not math.isfinite(value) else value
        for key, value in payload.items()
    }
    return json.dumps(finite, indent=indent, allow_nan=False) + "\n"
