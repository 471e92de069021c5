"""`run --scheme sealed` gives every party and the sites processes of their own, and leaves none."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.sealed_days import small
from veilgrid.coordination.baselines import central
from veilgrid.coordination.outcome import Interrupted, Progress
from veilgrid.deploy.local.sealed import ByProcesses
from veilgrid.grid.lindistflow import Limits
from veilgrid.ledger.pbft.export import check_export
from veilgrid.plan.pipeline import plan_day
from veilgrid.scenario.folders import save_scenario

SCENARIO = small(4, low=0.97)
SCRIPT = Path(sys.executable).parent / "veilgrid"


def pids(line: str) -> list[int]:
    return [int(found) for found in re.findall(r"[a-z]+(?:-\d)? \((\d+)\)", line)]


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_processes_that_see_their_own_data_alone_plan_the_best_day(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nobody is worse off than alone, all payments sum to zero, and no file is left."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("tempfile.tempdir", None)
    day, said, seen = SCENARIO.day(), list[str](), list[Progress]()
    plan = plan_day(day, "sealed", progress=seen.append, drive=ByProcesses(tell=said.append))
    optimum = day.cost(central(day, Limits.of(day.network)).setpoints)
    assert plan.is_as_wanted
    assert plan.cost == pytest.approx(optimum, rel=1e-4)
    assert [one.iteration for one in seen] == [one.iteration for one in plan.outcome.history]
    assert plan.settlement is not None
    assert plan.settlement.total == 0
    assert all(one.cost <= one.cost_alone + 3 for one in plan.settlement.accounts)
    assert any(one.made_whole < -100 for one in plan.settlement.accounts)
    assert plan.outcome.warm is not None
    assert check_export(plan.ledger, "ledger.json").problems == ()
    running = pids(said[-1])
    assert len(running) == 7
    assert not any(is_alive(pid) for pid in running)
    assert not list(tmp_path.iterdir())


def test_a_day_that_is_stopped_ends_its_processes(tmp_path: Path) -> None:
    """Ctrl-C at the first iteration: what was reached is told, as by every scheme."""
    said = list[str]()

    def stop(_: Progress) -> None:
        raise Interrupted

    plan = plan_day(SCENARIO.day(), "sealed", progress=stop, drive=ByProcesses(tell=said.append))
    assert (str(plan.outcome.status), plan.outcome.setpoints) == ("aborted", [])
    assert not any(is_alive(pid) for pid in pids(said[-1]))


@pytest.mark.slow
def test_a_run_that_is_dropped_goes_on_from_what_its_processes_kept(tmp_path: Path) -> None:
    """Two Ctrl-C drop a run at once; --resume goes on from the committed bids."""
    folder, out = save_scenario(SCENARIO, tmp_path / "day"), tmp_path / "out"
    command = [str(SCRIPT), "run", str(folder), "--scheme", "sealed", "--json", "--out", str(out)]
    environment = {**os.environ, "TMPDIR": str(tmp_path / "temporary")}
    (tmp_path / "temporary").mkdir()
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment
    )
    assert process.stderr is not None
    lines = []
    while "are committed and kept" not in (line := process.stderr.readline()):
        assert line, "".join(lines)
        lines.append(line)
    for _ in range(2):
        process.send_signal(signal.SIGINT)
        time.sleep(0.3)
    _, said = process.communicate(timeout=60)
    running = pids(next(line for line in lines if "processes" in line))
    assert "--resume" in said
    assert len(running) == 7
    assert not any(is_alive(pid) for pid in running)
    assert not list((tmp_path / "temporary").iterdir())
    kept = tmp_path / "out.unfinished"
    assert all(one.stat().st_mode & 0o077 == 0 for one in (kept, *kept.iterdir()))
    done = subprocess.run([*command, "--resume"], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "were committed and stand" in done.stderr
    assert json.loads(done.stdout)["status"] == "converged"
    assert not kept.exists()
