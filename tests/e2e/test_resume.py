"""A run that is killed, and the next one that goes on from what it left, under its scheme."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from veilgrid.scenario.folders import open_scenario, save_scenario

SCRIPT = Path(sys.executable).parent / "veilgrid"
TIMEOUT_S = 300.0


def ran(*arguments: object) -> tuple[int, dict, str]:
    command = [str(SCRIPT), "run", *(str(one) for one in arguments), "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    return done.returncode, json.loads(done.stdout) if done.stdout else {}, done.stderr


def kept_size(folder: Path) -> int:
    return sum(one.stat().st_size for one in folder.glob("sites-*.journal"))


def killed(target: Path, *arguments: object, records: int = 4) -> None:
    """Kill who started the processes once so much is kept after gate closure.

    They end by themselves then, and leave no file but what the run needs to go on.
    """
    temporary = target.parent / "temporary"
    temporary.mkdir(parents=True)
    folder = target.with_name(target.name + ".unfinished")
    process = subprocess.Popen(
        [str(SCRIPT), "run", *(str(one) for one in arguments), "--scheme", "sealed"],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "TMPDIR": str(temporary)},
    )
    deadline = time.monotonic() + TIMEOUT_S
    try:
        assert process.stderr is not None
        said = f"bids of 6 sites are committed and kept in {folder};"
        while said not in (line := process.stderr.readline()):
            assert line, "the run says that bids are kept"
        sizes = {kept_size(folder)}
        while len(sizes) < records:
            assert process.poll() is None
            assert time.monotonic() < deadline
            sizes.add(kept_size(folder))
            time.sleep(0.01)
    finally:
        process.kill()
        process.wait()
        if process.stderr is not None:
            process.stderr.close()
    while any(temporary.iterdir()):
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.mark.slow
def test_a_killed_day_goes_on_from_its_committed_bids(tmp_path: Path) -> None:
    """Who is interrupted must not have to ask every site for its bid again."""
    target, kept = tmp_path / "day", tmp_path / "day.unfinished"
    killed(target, "six-bus", "--out", target)
    assert not target.exists()
    machines = [*(f"party-{k}" for k in (1, 2, 3)), "payer", *(f"sites-{k}" for k in (1, 2, 3))]
    names = ["journal", "key", *(f"{name}.journal" for name in machines)]
    assert sorted(one.name for one in kept.iterdir()) == sorted(names)
    assert kept.stat().st_mode & 0o077 == 0
    assert all(one.stat().st_mode & 0o077 == 0 for one in kept.iterdir())
    another = save_scenario(open_scenario("simbench-rural-2016-01-18"), tmp_path / "another")
    code, _, err = ran(another, "--out", target, "--resume")
    assert code == 2
    assert "another scenario" in err
    code, found, err = ran("six-bus", "--out", target, "--resume")
    assert code == 0, err
    assert "bids of 6 sites were committed and stand" in err
    assert found["status"] == "converged"
    assert found["iterations"] < 38
    assert found["cost"] == pytest.approx(718.2, rel=1e-4)
    assert json.loads((target / "run.json").read_text()) == found
    assert (target / "ledger.json").is_file()
    assert not kept.exists()
    code, again, err = ran("six-bus", "--out", target, "--resume")
    assert (code, again) == (0, found)
    assert "finished before" in err


@pytest.mark.slow
def test_finished_days_are_kept_when_a_later_one_is_killed(tmp_path: Path) -> None:
    """The second day is cut short; the first one's results stay as they are."""
    out = tmp_path / "runs"
    days = ("six-bus", save_scenario(open_scenario("six-bus"), tmp_path / "a"))
    killed(out / "six-bus-2", *days, "--out", out, records=2)
    first = (out / "six-bus" / "run.json").read_text()
    code, found, err = ran(*days, "--out", out, "--resume")
    assert code == 0, err
    assert "six-bus was finished before" in err
    assert "bids of 6 sites were committed and stand" in err
    assert (out / "six-bus" / "run.json").read_text() == first
    assert found["days"][0] == json.loads(first)
    assert found["days"][1]["status"] == "converged"
    assert found["days"][1]["iterations"] < 38
