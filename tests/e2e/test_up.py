"""A masked day by real processes outlives kill -9 of a validator and of a worker.

`make outage` does the same to a day of the source paper; it takes about a minute.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import httpx
import pytest

from tests.support.sealed_days import small
from tests.support.small_day import small_day
from veilgrid.cli.deploy._up_progress import dashboard
from veilgrid.coordination.baselines import central
from veilgrid.deploy.local.masked import Size, deployed
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.ledger.day.client import Patience
from veilgrid.machine import NodeId
from veilgrid.masked.messages import DayResult
from veilgrid.scenario.folders import open_scenario, save_scenario

QUICK = Patience(worker_ns=1_000_000_000, again_ns=500_000_000, view_ns=1_500_000_000)


DAY = os.environ.get("VEILGRID_DAY", "")


def killed(day: Day, patience: Patience, site_processes: int) -> DayResult:
    """Run a day, kill a validator and a worker after its first step, return how it ended."""
    size = Size(site_processes=site_processes)
    with deployed(day, size, patience=patience) as running:
        assert running.wait_for_step(1, 180)
        for name in ("validator-1", "worker-1"):
            running.deployment.kill(NodeId(name))
        assert running.result is None
        assert running.wait(240)
        assert not running.is_running("validator-1")
        assert not running.is_running("worker-1")
        assert running.result is not None
        return running.result


def check(day: Day, result: DayResult) -> None:
    assert result.status == "converged"
    assert result.excluded == ()
    optimum = day.cost(central(day, Limits.of(day.network)).setpoints)
    assert result.cost == pytest.approx(optimum, rel=2e-4)
    assert sum(amount for _, amount in result.payments) == 0


@pytest.mark.slow
def test_a_day_by_processes_ends_the_same_after_kill_9() -> None:
    """A power cut at one validator and one worker must not change what anybody pays."""
    check(small_day(), killed(small_day(), QUICK, 1))


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["masked", "sealed"])
def test_up_writes_plain_json_and_its_dashboard_shows_its_day(scheme: str, tmp_path: Path) -> None:
    """The first residual is infinite, which JSON has no word for."""
    day, out = save_scenario(small(1), tmp_path / "day"), tmp_path / "out"
    words = ["up", day, "--scheme", scheme, "--sites", "1", "--out", out, "--once"]
    done = subprocess.run(
        [sys.executable, "-m", "veilgrid", *words], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    lines = (out / "events.jsonl").read_text().splitlines()
    assert "iteration" in {json.loads(one, parse_constant=pytest.fail)["kind"] for one in lines}
    cost = json.loads((out / "result.json").read_text(), parse_constant=pytest.fail)["cost"]
    with dashboard(out) as url:
        page = httpx.get(url, trust_env=False).text
    assert "A day planned by separate processes" in page
    assert f"{abs(cost):.2f} and passes" in page


@pytest.mark.skipif(not DAY, reason="VEILGRID_DAY names no scenario; `make outage` names one")
def test_a_day_of_the_paper_ends_the_same_after_kill_9() -> None:
    """What holds for four buses must hold for the sixty of the paper, with 4 MB a problem."""
    day = open_scenario(DAY).day()
    began = time.monotonic()
    # No site is lost here; on a busy machine masks of sixty take longer than sites usually get.
    result = killed(day, Patience(worker_ns=4_000_000_000, site_ns=240_000_000_000), 3)
    seconds = time.monotonic() - began
    print(f"{DAY}: cost {result.cost:.2f}, {result.iterations} iterations, {seconds:.1f} s")
    print(f"replaced: {', '.join(result.dropped_workers)}")
    check(day, result)
