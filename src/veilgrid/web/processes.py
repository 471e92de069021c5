"""Poll the health endpoints of a deployment's processes.

Each process serves its status on its own host [docs/deploy.md 3]. For a remote process that cannot
be polled, the page shows what the local processes report about it.
"""

import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Final
from zoneinfo import ZoneInfo

import msgspec

from veilgrid.deploy.enrolment import REQUEST, REQUESTS, read_request
from veilgrid.deploy.node.health import ask_health, split
from veilgrid.deploy.settings import (
    COMMITTEE,
    DEPLOYMENT,
    ProcessEntry,
    read_deployment,
    read_settings,
)
from veilgrid.errors import Finding, InputError, SetupError
from veilgrid.web.middleware import is_loopback
from veilgrid.web.model import Process, Processes, Waiting

LOOK_INTERVAL_S: Final = 3.0
ASKED_AT_ONCE: Final = 16


class _Told(msgspec.Struct, frozen=True):
    """The status that a process reports. Unknown keys are ignored."""

    node: str
    state: str
    day: str
    missing: dict[str, str]
    days_ended: int
    days_failed: int


@dataclass(slots=True)
class _Watched:
    """One monitored process and its last known status.

    Attributes
    ----------
    address
        Its status address, or empty if it can be polled only from its own host.
    seen_s, since_s : seconds since 1970
        When it answered last, and since when it is in its present state; 0 if it never answered.
    missing_s
        The time since which it has been waiting for each peer.
    """

    entry: ProcessEntry
    organisation: str
    address: str
    told: _Told | None = None
    answers: bool = False
    problem: str = ""
    seen_s: float = 0.0
    since_s: float = 0.0
    missing_s: dict[str, float] = field(default_factory=dict)

    def look(self) -> None:
        """Ask it once."""
        try:
            _, answer = ask_health(self.address)
            told = msgspec.convert(answer, _Told)
        except SetupError as error:
            self.answers, self.problem = False, str(error)
            return
        except msgspec.ValidationError:
            self.answers, self.problem = False, f"another program answers on {self.address}"
            return
        if told.node != self.entry.node:
            self.answers, self.problem = False, f"{told.node} answers on {self.address}"
            return
        now = time.time()
        if self.told is None or (told.state, told.day) != (self.told.state, self.told.day):
            self.since_s = now
        self.missing_s = {peer: self.missing_s.get(peer, now) for peer in told.missing}
        self.told, self.answers, self.problem, self.seen_s = told, True, "", now


class ProcessWatch:
    """Monitor the processes that a deployment folder lists.

    Raises
    ------
    InputError
        The folder is not a deployment folder, or its files are invalid.
    SetupError
        A file cannot be read.
    """

    def __init__(self, folder: Path) -> None:
        if not (folder / DEPLOYMENT).is_file():
            advice = "create one with `veilgrid init` or `veilgrid join`"
            raise InputError([Finding(str(folder), "is not a deployment folder", advice)])
        deployment = read_deployment(folder / DEPLOYMENT)
        self._name, self._zone = deployment.name, ZoneInfo(deployment.zone)
        self.committee_folder = folder if deployment.scheme == COMMITTEE else None
        organisations = _organisations(folder)
        addresses, own = _addresses(folder)
        self._watched = [
            _Watched(
                one,
                organisations.get(one.node, folder.resolve().name if one.node in own else ""),
                addresses.get(one.node, ""),
            )
            for one in deployment.process
        ]
        self._begun_s = time.time()

    def look(self) -> None:
        """Ask every process once, several at a time."""
        asked = [one for one in self._watched if one.address]
        with ThreadPoolExecutor(ASKED_AT_ONCE, "veilgrid-health") as pool:
            list(pool.map(_Watched.look, asked))

    def processes(self) -> Processes:
        """Return how all are, as of the last look."""
        return Processes(
            deployment=self._name,
            now=self._moment(time.time()),
            watched_since=self._moment(self._begun_s),
            processes=[self._process(one) for one in self._watched],
        )

    def _process(self, one: _Watched) -> Process:
        told = one.told
        return Process(
            node=one.entry.node,
            role=one.entry.role,
            organisation=one.organisation,
            host=one.entry.host,
            answers=one.answers if one.address else None,
            problem=one.problem,
            seen=self._moment(one.seen_s),
            state=told.state if told else "",
            since=self._moment(one.since_s),
            day=told.day if told else "",
            waits_for=self._waits_for(one) if one.answers else [],
            missed_by=sorted(
                other.entry.node
                for other in self._watched
                if other.answers and one.entry.node in other.missing_s
            ),
            days_planned=told.days_ended if told else 0,
            days_failed=told.days_failed if told else 0,
        )

    def _waits_for(self, one: _Watched) -> list[Waiting]:
        reasons = one.told.missing if one.told else {}
        return [
            Waiting(peer, reason, self._moment(one.missing_s.get(peer, 0.0)))
            for peer, reason in reasons.items()
        ]

    def _moment(self, seconds: float) -> str:
        """Write a time as clocks of the deployment show it; empty for never."""
        if not seconds:
            return ""
        return datetime.fromtimestamp(seconds, self._zone).isoformat(timespec="seconds")


def _organisations(folder: Path) -> dict[str, str]:
    """Return whose process each is, as far as requests to join lie in the folder."""
    files: Iterable[Path] = (*folder.glob(f"*{REQUEST}"), *(folder / REQUESTS).glob(f"*{REQUEST}"))
    requests = [read_request(path) for path in sorted(files)]
    return {one.entry.node: told.organisation for told in requests for one in told.processes}


def _addresses(folder: Path) -> tuple[dict[str, str], set[str]]:
    """Return where processes are asked, and whose keys are here.

    Whoever set a deployment up also has the files of the others' processes, whose loopback
    addresses mean their own hosts.
    """
    addresses, own = {}, set()
    for path in sorted((folder / "nodes").glob("*.toml")):
        settings = read_settings(path)
        node, address = settings.me.node, settings.file.status
        if (settings.keys_folder / f"{node}.seed").is_file():
            own.add(node)
        if address and (node in own or not is_loopback(split(address)[0])):
            addresses[node] = address
    return addresses, own
