"""Absent processes do not block a day, and the plan, the log and the health check name them."""

import asyncio
import json
import signal
import time
from dataclasses import replace
from pathlib import Path

import pytest

from tests.deploy.test_serve import Owner, hosts, part, settings  # noqa: F401 - hosts is a fixture
from tests.support.community import Community
from veilgrid.deploy.daily.transport import serve_requests
from veilgrid.deploy.gate_closure import current_run
from veilgrid.deploy.node.health import StatusRegistry, StatusServer, query_health
from veilgrid.deploy.node.main import DailyRunner, DayRunner, RunOptions
from veilgrid.deploy.node.role import ProcessRole
from veilgrid.deploy.node.serve import serve
from veilgrid.sealed.site.journal_records import SiteOutcome

OPTIONS = RunOptions(wait_s=60, linger_s=0, keeps_serving=False, out=None)


def test_parties_start_without_a_site_after_the_grace_period(hosts: dict[str, Path]) -> None:  # noqa: F811
    """They would otherwise wait for it until the next gate closure."""
    day, owners = (
        replace(part("day"), peer_roles=frozenset({"party", "site"})),
        [Owner() for _ in hosts],
    )

    async def main() -> list[tuple[bool, bool]]:
        runs = [
            serve(settings(hosts, node), day, replace(owner.manners(86_400), grace_s=0.2))
            for node, owner in zip(hosts, owners, strict=True)
        ]
        return await asyncio.wait_for(asyncio.gather(*runs), 120)

    assert asyncio.run(main()) == [(True, False)] * 3
    assert all("continuing without site-1" in owner.lines for owner in owners)


def test_a_site_that_falls_silent_midway_is_named(
    hosts: dict[str, Path],  # noqa: F811
    caplog: pytest.LogCaptureFixture,
) -> None:
    board = StatusRegistry("party-1", "party")
    day = DayRunner(settings(hosts, "party-1"), OPTIONS, board)
    public = {"status": "converged", "excluded": {"1": "it sent nothing"}}
    work = ProcessRole(replace(part("day"), is_result=lambda _: True), buses=("grid", "home"))
    day._on_outcome(work, SiteOutcome({}, {}, {}, {}, {}, public))
    with StatusServer(board, "127.0.0.1:0") as server:
        _, health = query_health(server.address)
    assert day.result["left_out"] == health["left_out"] == {"home": "it sent nothing"}
    assert "site home is left out of the plan: it sent nothing" in caplog.text


def test_a_members_ignored_file_is_a_warning_of_its_planning_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    community, registry = Community(tmp_path), StatusRegistry("anna", "site")
    (community.settings("anna-site").owner_folder / "mine.csv").write_text("time,home-1\n")
    turn = current_run(community.settings("operator").deployment, time.time())
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    monkeypatch.setattr("veilgrid.deploy.node.main.current_run", lambda *_: turn)
    monkeypatch.setattr("veilgrid.deploy.node.main.DayRunner.run", lambda _: 0)
    with serve_requests(community.settings("operator"), community.service.respond):
        community.open(turn, ("site-1", "anna-site", "ben-site"))
        assert DailyRunner(lambda: community.settings("anna-site"), OPTIONS, registry, 1).run() == 0
    assert "mine.csv: is not read" in registry.status.warnings[-1]


def test_a_late_member_learns_that_it_was_left_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    community = Community(tmp_path)
    turn = current_run(community.settings("operator").deployment, time.time())
    monkeypatch.setattr(signal, "signal", lambda *_: None)
    monkeypatch.setattr("veilgrid.deploy.node.main.current_run", lambda *_: turn)
    with serve_requests(community.settings("operator"), community.service.respond):
        community.open(turn, ("site-1", "anna-site"))
        days = DailyRunner(
            lambda: community.settings("ben-site"), OPTIONS, StatusRegistry("ben", "site"), 1
        )
        assert days.run() == 1
    plan = json.loads((tmp_path / "ben" / "plans" / turn.run_id / "ben-site.json").read_text())
    assert (plan["status"], list(plan["left_out"])) == ("left_out", ["home-6"])
    assert "estimated from the typical day: the file cannot be read" in plan["warnings"][0]
