"""Four organisations plan with published prices and a limit while one member is offline."""

import json
import re
import signal
import time
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import numpy as np
import pytest

from tests.support.community import veilgrid
from tests.support.forked_command import ForkedCommand
from tests.support.free_ports import free_ports
from tests.support.small_day import small_scenario
from veilgrid.deploy.next_day import set_toml_keys
from veilgrid.scenario.folders import save_scenario

pytestmark = pytest.mark.slow


def plan_one_day(configs: list[Path], home: Path) -> list[int]:
    """Run the processes until all have written their plans, and return their exit codes."""
    log, deadline_s = home / "log", time.monotonic() + 600
    options = ("--rehearse", 1, "--linger", 600)
    with ExitStack() as stack:
        processes = [stack.enter_context(ForkedCommand(log, "node", c, *options)) for c in configs]
        while len(list(home.glob("*/plans/*/*.json"))) < len(configs):
            assert all(process.is_running for process in processes), log.read_text()
            assert time.monotonic() < deadline_s, log.read_text()
            time.sleep(0.2)
        for process in processes:
            process.send_signal(signal.SIGTERM)
        return [process.wait() for process in processes]


def test_a_day_is_planned_with_the_days_inputs_and_without_an_offline_member(
    tmp_path: Path,
) -> None:
    scenario, dso, now = small_scenario(), tmp_path / "dso", datetime.now(UTC)
    span = {
        "start": (now - timedelta(days=2)).isoformat(),
        "end": (now + timedelta(days=3)).isoformat(),
    }
    (tmp_path / "prices.json").write_text(json.dumps([{**span, "value": 0.045}]))
    (tmp_path / "limit.json").write_text(json.dumps([{**span, "value": 400}]))
    members = {
        "coop": ("--role", "party", "--bus", "a"),
        "third": ("--role", "party"),
        "fourth": ("--role", "party"),
        "offline": ("--bus", "c"),
    }
    options: list[object] = ["--closes", f"{(now.hour + 12) % 24:02}:00"]
    for name, roles in members.items():
        veilgrid("join", tmp_path / name, *roles, "--base-port", free_ports(1))
        options += ["--request", tmp_path / name / f"{name}.request"]
    options += ["--prices", tmp_path / "prices.json", "--base-port", free_ports(10)]
    output = veilgrid(
        "init", dso, "--scenario", save_scenario(scenario, tmp_path / "small"), *options
    )
    assert "4 party" in output
    assert "warning" not in output
    with (dso / "inputs.toml").open("a") as file:
        file.write('[limit]\nsource = "../limit.json"\nunit = "kW"\n')
    keys = {"bulletin_port": str(free_ports(1)), "patience_s": "25"}
    (dso / "deployment.toml").write_text(set_toml_keys((dso / "deployment.toml").read_text(), keys))
    veilgrid("key", "rotate", dso)
    for name in members:
        veilgrid("join", tmp_path / name, dso / "bundles" / f"{name}.bundle")
    configs = [
        config
        for name in ("dso", "coop", "third", "fourth")
        for config in (tmp_path / name).glob("nodes/*.toml")
        if (tmp_path / name / "keys" / f"{config.stem}.seed").exists()
    ]
    codes = plan_one_day(configs, tmp_path)
    text = (tmp_path / "log").read_text()
    assert codes == [0] * 7, text
    assert re.search("third-party: .* offline-site is left out", text)
    plans = [json.loads(path.read_text()) for path in tmp_path.glob("*/plans/*/*site*.json")]
    assert [(plan["status"], list(plan["left_out"])) for plan in plans] == [
        ("converged", ["c"])
    ] * 2
    sites = [site for plan in plans for site in plan["sites"]]
    supplied = sum(np.array(device["p_mw"]) for site in sites for device in site["devices"])
    imported = scenario.load_p_mw[:3].sum(axis=0) - supplied
    assert 0.35 < imported.min() <= imported.max() <= 0.4, "gas is dearer than the grid's 45"
    assert all(45 < price < 70 for site in sites for price in site.get("price", ()))
