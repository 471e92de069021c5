"""A process that copies the lines of a growing file, each with the Unix time at which it appeared.

A study's own process may be busy with thousands of simulated sources, so it cannot time results.
"""

import sys
import time
from pathlib import Path
from typing import Final, NoReturn

from veilgrid.runtime.supervisor.lifeline import end_with_supervisor

_POLL_S: Final = 0.005


def stamp_lines(source: Path, target: Path) -> NoReturn:
    """Append each complete line of ``source`` to ``target``, after its time and a space."""
    while not source.exists():
        time.sleep(_POLL_S)
    with source.open("rb") as lines, target.open("ab", buffering=0) as stamped:
        line = b""
        while True:
            line += lines.readline()
            if line.endswith(b"\n"):
                stamped.write(b"%.4f %s" % (time.time(), line))
                line = b""
            else:
                time.sleep(_POLL_S)


if __name__ == "__main__":
    end_with_supervisor()
    stamp_lines(*map(Path, sys.argv[1:3]))
