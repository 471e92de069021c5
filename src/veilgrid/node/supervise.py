"""Run all processes of a deployment folder whose keys are on this host [deploy 3]."""

import math
import signal
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

from veilgrid.admin.maintenance import try_renewal
from veilgrid.admin.preflight import check_files
from veilgrid.community.settings import (
    COMMITTEE,
    DEPLOYMENT_FILE,
    local_node_files,
    read_deployment,
    read_settings,
)
from veilgrid.errors import SetupError
from veilgrid.node.process_lock import check_not_running
from veilgrid.runtime.supervisor.lifecycle import Launched, Supervisor, spawn_python
from veilgrid.runtime.supervisor.lifeline import SHUTDOWN_TIMEOUT_S, lifeline


def is_deployment(path: Path) -> bool:
    """Return whether ``veilgrid init`` or ``veilgrid join`` has filled this folder."""
    return (path / DEPLOYMENT_FILE).is_file()


def results_folder(folder: Path) -> Path:
    """Return the default folder for a deployment's results.

    A *committee*, which is a long-running MPC service, writes its statistics to ``figures``.
    """
    plans, statistics = folder / "plans", folder / "figures"
    is_committee = read_deployment(folder / DEPLOYMENT_FILE).scheme == COMMITTEE
    return statistics if is_committee and not plans.exists() else plans


def run_host(folder: Path, options: Sequence[str], log: Callable[[str], None]) -> int:
    """Supervise the processes of this host until all have ended, or until SIGTERM or SIGINT.

    Crashed processes are restarted any number of times. SIGHUP is forwarded to all processes.
    If the supervisor is killed, they stop by themselves.

    Parameters
    ----------
    folder
        The deployment's folder.
    options
        The command-line options for each ``veilgrid node``.
    log
        Called with a message when a process has ended.

    Returns
    -------
    int
        The highest exit code, or 0 after a signal to stop.

    Raises
    ------
    SetupError
        Files are missing or invalid, or processes are running already. The error lists all of them,
        and no process has been started.
    """
    files = local_node_files(folder)
    _check_all_files(files)
    with lifeline() as spawn_options:
        return _supervise(files, partial(_launch_node, options, spawn_options), log)


def _supervise(
    files: Sequence[Path], launch: Callable[[Path], Launched], log: Callable[[str], None]
) -> int:
    signals: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda number, _: signals.append(number))
    supervisor = Supervisor(restarts_max=None, on_exit=lambda process_exit: log(str(process_exit)))
    try:
        for path in files:
            supervisor.start(path.stem, partial(launch, path))
        while supervisor.wait_until(lambda: bool(signals), math.inf):
            if signals.pop(0) != signal.SIGHUP:
                return 0
            supervisor.send_signal(signal.SIGHUP)
        return max(
            process_exit.code for path in files if (process_exit := supervisor.exit_of(path.stem))
        )
    finally:
        supervisor.stop(lambda: supervisor.send_signal(signal.SIGTERM), SHUTDOWN_TIMEOUT_S)
        supervisor.close()


def _check_all_files(files: Sequence[Path]) -> None:
    problems = []
    for path in files:
        try:
            settings = read_settings(path)
            check_not_running(settings)
            try_renewal(settings, time.time())
            check_files(settings, time.time())
        except SetupError as error:
            problems.append(str(error))
    if problems:
        raise SetupError("\n".join(problems))


def _launch_node(options: Sequence[str], spawn_options: dict[str, Any], path: Path) -> Launched:
    arguments = ["-m", "veilgrid", "node", str(path), *options]
    return Launched(spawn_python(arguments, start_new_session=True, **spawn_options))
