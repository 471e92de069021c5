"""What every ``veilgrid up`` has: a dashboard, the events that it follows, and an orderly end."""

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
    """Let Ctrl-C and SIGTERM end this process in order, and its processes with it."""

    def stop(_number: int, _frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    held = {number: signal.signal(number, stop) for number in (signal.SIGTERM, signal.SIGINT)}
    try:
        yield
    finally:
        for number, former in held.items():
            signal.signal(number, former)


@contextmanager
def dashboard(folder: Path) -> Iterator[str]:
    """Start the dashboard of a folder on a free port; end it when done."""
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


def as_line(told: dict[str, Any], indent: int | None = None) -> str:
    """Write JSON; what is infinite, as the residual of a first step, is null there."""
    known = {
        key: None if isinstance(value, float) and not math.isfinite(value) else value
        for key, value in told.items()
    }
    return json.dumps(known, indent=indent, allow_nan=False) + "\n"
