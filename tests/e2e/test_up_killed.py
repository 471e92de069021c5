"""A host's processes have one supervisor, end with it, and keep their plans across a restore."""

import json
import signal
import socket
import time
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.community import veilgrid
from tests.support.file_owners import WRITES_VARIABLE, contested_files, read_writes
from tests.support.forked_command import TIMEOUT_S, ForkedCommand
from tests.support.free_ports import free_ports
from tests.support.small_day import small_scenario
from veilgrid.community.settings import read_settings
from veilgrid.errors import SetupError
from veilgrid.node.process_lock import check_not_running

pytestmark = pytest.mark.slow


def found(home: Path, *options: object) -> Path:
    (home / "small").mkdir()
    small_scenario().write(home / "small")
    arguments = ("--scenario", home / "small", "--scheme", "sealed", "--sites", 1, *options)
    veilgrid("init", home / "grid", *arguments, "--base-port", free_ports(10))
    return home / "grid"


def test_a_second_supervisor_is_refused_and_the_processes_end_with_the_first(tmp_path):
    folder = found(tmp_path)
    for path in folder.glob("keys/[ps][ai]*.seed"):  # The operator alone waits for ever.
        path.unlink()
    operator = read_settings(folder / "nodes" / "operator.toml")
    with ForkedCommand(tmp_path / "first.log", "up", folder) as first:
        first.wait_for("operator listens on")
        process_id = (operator.state_folder / "lock").read_text()
        for arguments in (("up", folder, "--once"), ("node", operator.path)):
            with ForkedCommand(tmp_path / f"{arguments[0]}.log", *arguments) as second:
                assert second.wait() == SetupError.exit_code
                assert f"is running already with the process ID {process_id};" in second.output
        first.send_signal(signal.SIGKILL)
        assert first.wait() == -signal.SIGKILL
    deadline_s = time.monotonic() + TIMEOUT_S
    while is_running(operator):
        assert time.monotonic() < deadline_s, first.output
        time.sleep(0.01)
    assert "the supervisor has ended" in first.output
    socket.create_server(("127.0.0.1", operator.me.port)).close()


def is_running(settings) -> bool:
    try:
        check_not_running(settings)
    except SetupError:
        return True
    return False


def test_a_restored_host_keeps_the_plan_of_the_day_and_each_file_has_one_writer(tmp_path):
    """The parties still serve the finished run, whose outputs the others can no longer decrypt."""
    folder = found(tmp_path, "--closes", f"{(datetime.now(UTC).hour + 12) % 24:02}:00")
    restored = ("operator", "site-1")

    def start(log: str, node: str, *options: object) -> ForkedCommand:
        config = folder / "nodes" / f"{node}.toml"
        variables = {WRITES_VARIABLE: str(tmp_path / f"{node}.writes")}
        command = ForkedCommand(tmp_path / log, "node", config, *options, **variables)
        return stack.enter_context(command)

    def plans() -> dict[Path, bytes]:
        paths = [*folder.glob("plans/*/*.json"), *folder.glob("state/*/plans/*.json")]
        return {path: path.read_bytes() for path in paths if not path.name.startswith("party")}

    with ExitStack() as stack:
        for number in (1, 2, 3):
            start("parties.log", f"party-{number}")
        options = ("--once", "--linger", 0, "--wait", 60)
        for process in [start("first.log", node, *options) for node in restored]:
            assert process.wait() == 0, process.output
        before = plans()
        for node in restored:
            for journal in folder.glob(f"state/{node}/*.journal"):
                journal.unlink()
        for process in [start("second.log", node, *options) for node in restored]:
            assert process.wait() == 0, process.output
    assert plans() == before
    assert json.loads(next(folder.glob("plans/*/operator.json")).read_text())["sites"]
    writes = read_writes(tmp_path, folder)
    assert len(writes) == 5
    assert all(any("plans" in path.parts for path in writes[node]) for node in restored)
    assert contested_files(writes) == []
