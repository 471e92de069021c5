"""A street whose operator and members have their own folders, and bulletins opened in threads."""

import socket
import threading
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click
from click.testing import CliRunner

from veilgrid.cli import cli
from veilgrid.deploy.daily.member import fetch_daily_inputs
from veilgrid.deploy.daily.messages import DailyInputs
from veilgrid.deploy.daily.operator import DailyInputsService
from veilgrid.deploy.daily.store import settings_for_run
from veilgrid.deploy.day_files import snapshot_at_gate_closure
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.deploy.next_day import set_toml_keys
from veilgrid.deploy.node.sealed_inputs import SealedInputs, read_sealed_inputs
from veilgrid.deploy.settings import Settings, read_settings

PARTIES = ("party-1", "party-2", "party-3")


def veilgrid(*arguments: object, group: click.Command = cli) -> str:
    """Run a command in this process and return its output."""
    done = CliRunner().invoke(group, [str(one) for one in arguments], standalone_mode=False)
    if done.exception is not None:
        raise done.exception
    return done.output


class Community:
    """The operator `dso` with three parties, and the members `anna` (home-1) and `ben` (home-6)."""

    def __init__(self, home: Path, *, is_new: bool = True) -> None:
        self.home, self.dso = home, home / "dso"
        self._now_s = 0.0
        self.service = DailyInputsService(lambda: self.settings("operator"), lambda: self._now_s)
        if not is_new:
            return
        veilgrid("new", "street", home / "street")
        requests: list[object] = []
        for name, bus in (("anna", "home-1"), ("ben", "home-6")):
            veilgrid("join", home / name, "--bus", bus)
            requests += ["--request", home / name / f"{name}.request"]
        options = ("--closes", "13:30", "--prices", home / "prices-{date}.json", *requests)
        veilgrid("init", self.dso, "--scenario", home / "street", *options)
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            keys = {"bulletin_port": str(free.getsockname()[1])}
        directory = self.dso / "deployment.toml"
        directory.write_text(set_toml_keys(directory.read_text(), keys))
        veilgrid("key", "rotate", self.dso)
        for name in ("anna", "ben"):
            veilgrid("join", home / name, self.dso / "bundles" / f"{name}.bundle")

    def settings(self, node: str) -> Settings:
        host = self.home / node.removesuffix("-site") if node.endswith("-site") else self.dso
        return read_settings(host / "nodes" / f"{node}.toml")

    def open(
        self, turn: PlanningRun, sites: Iterable[str], *, retries: bool = False
    ) -> DailyInputs:
        """Open a run with the parties and these site processes; the service must be listening."""
        deadline, failed = time.monotonic() + 120, threading.Event()

        def pause(_seconds: float, waiting_for: dict[str, str]) -> None:
            assert time.monotonic() < deadline, waiting_for
            assert not failed.wait(0.2)

        def let_time_pass(seconds: float, waiting_for: dict[str, str]) -> None:
            """Reach the operator's timeout only when all who take part have reported."""
            if not any("has not" in waiting_for.get(node, "") for node in nodes):
                self._now_s += 3600
            pause(seconds, waiting_for)

        nodes = [*PARTIES, *sites]
        with ThreadPoolExecutor(len(nodes)) as pool:
            fetches = [
                pool.submit(fetch_daily_inputs, self.settings(n), turn, pause) for n in nodes
            ]
            try:
                bulletin = self.service.publish(turn, let_time_pass, retries=retries)
                assert all(fetch.result() == bulletin for fetch in fetches)
            finally:
                failed.set()
        return bulletin

    def known(self, node: str, turn: PlanningRun, bulletin: DailyInputs) -> SealedInputs:
        """Return what a process plans with; this fails if its data do not fit the register."""
        settings = settings_for_run(self.settings(node), turn, bulletin)
        return read_sealed_inputs(snapshot_at_gate_closure(settings, turn, bulletin.inputs))
