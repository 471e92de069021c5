"""Pruning, backup and restore, the upgrade of a released deployment, and the service files."""

import os
import re
import shutil
import subprocess
import tarfile
import time
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

from tests.support.community import Community, veilgrid
from tests.support.free_ports import free_ports
from veilgrid.deploy.daily.transport import serving
from veilgrid.deploy.gate_closure import Turn
from veilgrid.deploy.maintenance import maintained, prune
from veilgrid.deploy.next_day import with_keys
from veilgrid.deploy.node.health import Board
from veilgrid.deploy.preflight import check_files
from veilgrid.deploy.settings import read_settings
from veilgrid.pki import Authority

ROOT = Path(__file__).parents[2]
SITES = ("site-1", "anna-site", "ben-site")
DAY_S = 86_400


def test_old_journals_are_pruned_and_plans_stay_for_settlement(tmp_path: Path) -> None:
    veilgrid("init", tmp_path / "grid", "--scenario", "six-bus", "--closes", "12:00")
    settings = read_settings(tmp_path / "grid" / "nodes" / "site-1.toml")
    ages = {"new.journal": 13, "old.journal": 15, "plans/a.json": 399, "plans/b.json": 401}
    (settings.state_folder / "plans").mkdir(parents=True)
    for name, days in (ages | {"audit.jsonl": 999}).items():
        (settings.state_folder / name).touch()
        os.utime(settings.state_folder / name, (0, (1000 - days) * DAY_S))
    assert [path.name for path in prune(settings, 1000 * DAY_S)] == ["old.journal", "b.json"]
    board, registry = Board("site-1", "site"), CollectorRegistry()
    registry.register(board)
    with maintained(settings, lambda expiry: board.update(certificate_expires_s=expiry)):
        expiry_s = registry.get_sample_value("veilgrid_certificate_expiry_timestamp_seconds")
    assert round((expiry_s - time.time()) / DAY_S) == 30


def test_a_backup_made_as_the_manual_says_restores_a_community(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "operator.md").read_text()
    backup, restore = re.findall(r"^    (.*tar .*)$", page, re.MULTILINE)
    community, first = Community(tmp_path), Turn(0.0, "2026-06-01")
    with serving(community.settings("operator"), community.service.respond):
        bulletin = community.open(first, SITES)
    for name in ("dso", "anna"):
        subprocess.run(["sh", "-ec", backup.replace("DIR", name)], cwd=tmp_path, check=True)
        shutil.rmtree(tmp_path / name)
        subprocess.run(["sh", "-ec", restore.replace("DIR", name)], cwd=tmp_path, check=True)
    for node in ("operator", "party-1", "anna-site"):
        assert check_files(community.settings(node), time.time()) == []
    with serving(community.settings("operator"), community.service.respond):
        assert community.open(first, SITES) == bulletin
        assert community.open(Turn(1.0, "2026-06-02"), SITES).left_out == {}


def test_a_released_deployment_is_upgraded_to_daily_inputs(tmp_path: Path) -> None:
    with tarfile.open(ROOT / "tests" / "released" / "deployments.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    folder = (tmp_path / "sealed").rename(tmp_path / "dso")
    directory = folder / "deployment.toml"
    directory.write_text(with_keys(directory.read_text(), {"closes": '"13:30"'}))
    before = {path: path.read_bytes() for path in folder.glob("sites/*/*")}
    scenario = read_settings(folder / "nodes" / "operator.toml").scenario
    veilgrid("init", folder, "--next-day", "--scenario", scenario, "--prices", "prices.json")
    assert {path: path.read_bytes() for path in before} == before
    directory.write_text(with_keys(directory.read_text(), {"bulletin_port": str(free_ports(1))}))
    community, turn = Community(tmp_path, is_new=False), Turn(0.0, "2026-10-25")
    processes = community.settings("operator").deployment.process
    Authority.create().save(folder / "authority")  # The archive has none.
    veilgrid("key", "rotate", folder)
    sites = [entry.node for entry in processes if entry.role == "site"]
    with serving(community.settings("operator"), community.service.respond):
        bulletin = community.open(turn, sites)
    assert bulletin.left_out == {}
    assert all(community.known(node, turn, bulletin).sites for node in sites)


def test_service_files_quote_paths_and_mount_only_own_keys(tmp_path: Path) -> None:
    folder = tmp_path / "my 100% grid"
    output = veilgrid(
        "init", folder, "--scenario", "six-bus", "--scheme", "sealed", "--closes", "12:00"
    )
    assert "4 parties, each run by another organisation, are recommended" in output
    unit = (folder / "veilgrid.service").read_text()
    assert f' up "{tmp_path}/my 100%% grid"\n' in unit
    assert "\nUser=veilgrid\n" in unit
    services = re.split(r"^  (\S+):$", (folder / "compose.yaml").read_text(), flags=re.MULTILINE)
    for node, text in zip(services[1::2], services[2::2], strict=True):
        assert set(re.findall(r'"\./(?:keys|sites|state)/([^.:]+)', text)) == {node, "software"}
        assert ("./authority" in text) == (node == "operator")
        assert "restart: unless-stopped" in text
    if shutil.which("systemd-analyze") is None:
        pytest.skip("systemd-analyze is not installed, so the unit's syntax was not checked")
    command = ["systemd-analyze", "verify", folder / "veilgrid.service"]
    checked = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "veilgrid.service" not in checked.stderr


def test_init_warns_that_the_default_scheme_is_not_private(tmp_path: Path) -> None:
    warning = "does not keep schedules private"
    assert warning in veilgrid("init", tmp_path / "a", "--scenario", "six-bus")
    assert warning not in veilgrid(
        "init", tmp_path / "b", "--scenario", "six-bus", "--scheme", "masked"
    )
