"""All processes of a deployment whose keys are on this host, started and kept running."""

import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from veilgrid.deploy.maintenance import try_renewal
from veilgrid.deploy.preflight import check_files
from veilgrid.deploy.settings import (
    COMMITTEE,
    DEPLOYMENT,
    node_files,
    read_deployment,
    read_settings,
)
from veilgrid.errors import Finding, InputError, SetupError, TransportError

_AGAIN_S: Final = 5.0
_LOOK_S: Final = 0.2
_END_S: Final = 20.0
_PASSING: Final = frozenset({SetupError.exit_code, TransportError.exit_code})
"""Exit codes after which a later start may do: a full disk, peers that are away."""


@dataclass(slots=True)
class _Child:
    process: "subprocess.Popen[bytes]"
    again_at: float = 0.0


def is_deployment(path: Path) -> bool:
    """Return whether a folder is one that ``veilgrid init`` or ``veilgrid join`` has filled."""
    return (path / DEPLOYMENT).is_file()


def results_folder(folder: Path) -> Path:
    """Return where processes of a folder write what comes out: plans, or a committee's figures."""
    plans, figures = folder / "plans", folder / "figures"
    is_committee = read_deployment(folder / DEPLOYMENT).scheme == COMMITTEE
    return figures if is_committee and not plans.exists() else plans


def nodes_here(folder: Path) -> list[Path]:
    """Return the files of the processes whose keys are here.

    Raises
    ------
    InputError
        There are none.
    """
    files = node_files(folder)
    found = []
    for path in files:
        settings = read_settings(path)
        if (settings.keys_folder / f"{settings.me.node}.seed").is_file():
            found.append(path)
    if not found:
        advice = "`veilgrid join` takes a bundle in"
        raise InputError([Finding(str(folder), "holds the keys of no process", advice)])
    return found


def run_host(folder: Path, options: Sequence[str], tell: Callable[[str], None]) -> int:
    """Run the processes of this host until they have ended or are stopped.

    One that is killed, or ends because the disk is full or peers are away, is started again.

    Parameters
    ----------
    folder
        Of the deployment.
    options
        Of ``veilgrid node``; with ``--once`` or ``--rehearse`` nothing is started again that ended
        in order.
    tell
        Called with a line when a process has ended.

    Returns
    -------
    int
        The highest exit code; 0 after a stop.

    Raises
    ------
    SetupError
        All files that processes of this host lack; none has been started then.
    """
    files = nodes_here(folder)
    _check(files)
    stopped = [False]

    def stop(*_: Any) -> None:
        stopped[0] = True

    children: dict[Path, _Child] = {}

    def pass_on(number: int, _: Any) -> None:
        for child in children.values():
            if child.process.poll() is None:
                child.process.send_signal(number)

    signal.signal(signal.SIGTERM, stop)
    signal.signal(signal.SIGINT, stop)
    signal.signal(signal.SIGHUP, pass_on)
    codes: dict[Path, int] = {}
    try:
        for path in files:
            children[path] = _Child(_started(path, options))
        while len(codes) < len(children) and not stopped[0]:
            time.sleep(_LOOK_S)
            for path, child in children.items():
                if path not in codes:
                    _look(path, child, codes, options, tell)
    finally:
        _end([child.process for child in children.values()])
    return 0 if stopped[0] else max(codes.values())


def _check(files: Sequence[Path]) -> None:
    problems = []
    for path in files:
        try:
            settings = read_settings(path)
            try_renewal(settings)
            check_files(settings, time.time())
        except SetupError as error:
            problems.append(str(error))
    if problems:
        raise SetupError("\n".join(problems))


def _look(
    path: Path,
    child: _Child,
    codes: dict[Path, int],
    options: Sequence[str],
    tell: Callable[[str], None],
) -> None:
    code = child.process.poll()
    if code is None:
        return
    if code >= 0 and code not in _PASSING:
        codes[path] = code
        tell(f"{path.stem} has ended with exit code {code}")
    elif not child.again_at:
        why = f"was ended by signal {-code}" if code < 0 else f"has ended with exit code {code}"
        tell(f"{path.stem} {why}; it is started again in {_AGAIN_S:g} s")
        child.again_at = time.monotonic() + _AGAIN_S
    elif time.monotonic() >= child.again_at:
        child.process, child.again_at = _started(path, options), 0.0


def _started(path: Path, options: Sequence[str]) -> "subprocess.Popen[bytes]":
    command = [sys.executable, "-m", "veilgrid", "node", str(path), *options]
    return subprocess.Popen(  # noqa: S603 - our own interpreter, our own module
        command, stdin=subprocess.DEVNULL, start_new_session=True
    )


def _end(processes: Sequence["subprocess.Popen[bytes]"]) -> None:
    """End what still runs, each by its own id."""
    for process in processes:
        if process.poll() is None:
            process.terminate()
    deadline = time.monotonic() + _END_S
    for process in processes:
        try:
            process.wait(max(deadline - time.monotonic(), 0.1))
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
