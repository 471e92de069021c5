"""One process of a deployment on disk: its files, links, machine and its end [deploy 3]."""

import asyncio
import contextlib
import hashlib
import math
import re
import signal
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from veilgrid.deploy.node.health import Board, State
from veilgrid.deploy.settings import Settings
from veilgrid.errors import OtherRun, RunAborted, Unreachable
from veilgrid.machine import Machine
from veilgrid.runtime.audit_log import AuditLog
from veilgrid.runtime.codec import Codec
from veilgrid.runtime.journal import Journal
from veilgrid.runtime.link import Run
from veilgrid.runtime.node import NodeProcess, alarm, spare_collections
from veilgrid.runtime.transport import CLOCK_DIFFERENCE_S
from veilgrid.sealed.attestation import Admitting

_LOOK_S: Final = 0.1
_WATCH_S: Final = 0.5
_ASK_S: Final = 3.0
"""A process whose day has ended asks its peers so long whether that is the day they plan."""
_SILENT_S: Final = 8.0
"""Four heartbeats: who is quiet so long is named."""
_DAY_LENGTH_MAX: Final = 100
_SHORTEN_S: Final = 3600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """What one process of a deployment does on one day.

    Attributes
    ----------
    day
        Names its journal: each day has its own.
    messages, records
        The unions that cross its links and that its journal holds.
    build
        Makes its machine from the journal's records.
    peers
        Roles of the processes that it talks to.
    quorum
        Roles and how many processes of them must be there; with fewer nothing can come of the day.
    needed
        Roles of which everybody must be there at first.
    is_end
        Whether an outcome is how the day ended for this process.
    is_stop
        Whether an outcome is that it ended without a result.
    is_over
        Whether records say that it has ended, so that there is nobody to wait for.
    kept
        Which records are still needed when a process starts: the journal is shortened to them, then
        and every hour. None: it never is, for the day ends.
    beside
        Runs beside its machine, to which it may post events; what it raises ends the process.
    what, state
        What the process does, in its log and in its health.
    """

    day: str
    messages: Any
    records: Any
    build: Callable[[Sequence[Any]], Machine]
    peers: frozenset[str]
    quorum: tuple[str, int]
    needed: frozenset[str]
    is_end: Callable[[Any], bool]
    is_stop: Callable[[Any], bool] = lambda _: False
    is_over: Callable[[Sequence[Any]], bool] = lambda _: False
    kept: Callable[[Sequence[Any]], Sequence[Any]] | None = None
    beside: Callable[[NodeProcess], Coroutine[Any, Any, None]] | None = None
    what: str = "the day"
    state: State = "planning"


@dataclass(frozen=True, slots=True, kw_only=True)
class Manners:
    """How a process waits, what it tells, and how long it stays.

    Attributes
    ----------
    wait_s
        For its peers.
    linger_s
        It serves its peers so long after the day has ended: they hear from it how.
    stays
        Whether it serves them until it is stopped, if the day had a result.
    until_s : seconds since 1970
        When the next day begins: whatever runs ends then.
    grace_s
        How long it waits for the remaining peers once those that the day needs are connected.
    left_out
        Processes that do not take part in this day.
    tell
        Called with a line for its owner, and whether it is a warning.
    on_outcome
        Called with each outcome.
    board
        Where operators read how it is.
    is_stopped
        Returns whether a stop signal has arrived while the day was being prepared.
    """

    wait_s: float
    linger_s: float
    stays: bool
    tell: Callable[[str, bool], None]
    on_outcome: Callable[[Any], None]
    board: Board
    until_s: float = math.inf
    grace_s: float = math.inf
    left_out: frozenset[str] = frozenset()
    is_stopped: Callable[[], bool] = bool


@dataclass(slots=True)
class _Progress:
    """How far a process is with its day."""

    machine: Machine | None = None
    is_ended: bool = False
    leave_s: float = 0.0
    leaving: asyncio.Event = field(default_factory=asyncio.Event)
    stopped: asyncio.Event = field(default_factory=asyncio.Event)


def journal_path(settings: Settings, day: str) -> Path:
    """Return the file of a day's journal."""
    slug = re.sub(r"[^A-Za-z0-9._-]+", "_", day)[:80]
    return settings.journal_path.parent / f"{slug}.journal"


async def serve(settings: Settings, part: Part, manners: Manners) -> tuple[bool, bool]:
    """Run one process until it is stopped or has done its part.

    Returns
    -------
    tuple
        Whether the day ended, and whether a signal has stopped the process.

    Raises
    ------
    SetupError
        A key cannot be read, the port is taken, or the journal is in use.
    TransportError
        Too few peers could be reached in time, or they plan another day than this process.
    RunAborted
        So many have no good evidence that nothing can come of the day.
    """
    progress, made = _Progress(), list[Machine]()

    def decided(outcome: Any) -> None:
        is_end, is_stop = part.is_end(outcome), part.is_stop(outcome)
        if progress.is_ended and (is_end or is_stop):
            return  # Said before, from the journal.
        manners.on_outcome(outcome)
        if is_end or is_stop:
            progress.is_ended = True
            stays = manners.stays and not is_stop
            progress.leave_s = manners.until_s if stays else time.time() + manners.linger_s
            manners.board.ended(is_planned=is_end)
            progress.leaving.set()

    journal, records = _journal(settings, part)
    member = NodeProcess(
        settings.node,
        codec=Codec(part.messages),
        credentials=settings.credentials,
        signer=settings.signer(),
        build=lambda _: made[0],
        on_decide=decided,
        journal=journal,
        audit=AuditLog(settings.audit_path, alarm),
        run=_run_of(settings, part.day),
    )
    manners.board.metrics = member.metrics
    manners.board.update(day=part.day, state="waiting")
    is_over = part.is_over(records)
    loop = asyncio.get_running_loop()
    watch = loop.create_task(PeerWatch(settings, manners, member, progress).run())
    try:
        with _signals(progress.stopped):
            if manners.is_stopped():
                return False, True
            meeting = _meet(settings, part, manners, member, is_over=is_over)
            if not await _before(progress.stopped, meeting):
                return False, True
            # Kernels may compile for a minute: peers are to hear heartbeats meanwhile.
            made.append(await loop.run_in_executor(None, part.build, records))
            progress.machine = made[0]
            member.build()
            if is_over:
                decided(next(one for one in records if part.is_end(one)))
            spare_collections()
            verb = "goes on" if member.record_count else "begins"
            manners.tell(f"{part.what} {verb}", False)
            if not progress.is_ended:
                manners.board.update(state=part.state)
            end = loop.create_task(_leave(member, progress))
            run = loop.create_task(member.run(()))
            beside = [loop.create_task(part.beside(member))] if part.beside else []
            beside += [loop.create_task(_shorten(member, part.kept))] if part.kept else []
            try:
                await _first(run, watch, *beside)
            finally:
                end.cancel()
                await asyncio.gather(end, return_exceptions=True)
    finally:
        watch.cancel()
        await asyncio.gather(watch, return_exceptions=True)
        await member.close()
    return progress.is_ended, progress.stopped.is_set()


def _journal(settings: Settings, part: Part) -> tuple[Journal, Sequence[Any]]:
    """Open the journal of a day; return it and the records that are still needed."""
    settings.journal_path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    path = journal_path(settings, part.day)
    journal = Journal.open(path, Codec(part.records), settings.journal_key())
    if part.kept is None:
        return journal, journal.records
    records = part.kept(journal.records)
    journal.compact(records)
    return journal, records


async def _shorten(member: NodeProcess, kept: Callable[[Sequence[Any]], Sequence[Any]]) -> None:
    """Keep a journal short that would grow for as long as the process runs."""
    while True:
        await asyncio.sleep(_SHORTEN_S)
        member.compact(kept)


def _run_of(settings: Settings, day: str) -> Run:
    """Return what peers compare; a hello has little room for names."""
    name = day.encode()[:_DAY_LENGTH_MAX].decode(errors="ignore")
    return Run(name, hashlib.sha256(day.encode() + settings.shared_digest()).digest()[:16])


@contextlib.contextmanager
def _signals(stopped: asyncio.Event) -> Iterator[None]:
    """Let SIGTERM and Ctrl-C end the process in order, also while it waits for others."""
    loop, former = asyncio.get_running_loop(), {}
    with contextlib.suppress(RuntimeError, ValueError):  # Outside the main thread nobody sends any.
        for number in (signal.SIGTERM, signal.SIGINT):
            before = signal.getsignal(number)
            loop.add_signal_handler(number, stopped.set)
            former[number] = before
    try:
        yield
    finally:
        for number, before in former.items():
            loop.remove_signal_handler(number)
            signal.signal(number, before)


async def _before(stopped: asyncio.Event, work: Coroutine[Any, Any, None]) -> bool:
    """Wait for ``work``; False if the process was stopped first."""
    loop = asyncio.get_running_loop()
    task, stop = loop.create_task(work), loop.create_task(stopped.wait())
    try:
        await asyncio.wait({task, stop}, return_when=asyncio.FIRST_COMPLETED)
        if task.done():
            task.result()
        return task.done()
    finally:
        for one in (task, stop):
            one.cancel()
        await asyncio.gather(task, stop, return_exceptions=True)


async def _first(run: "asyncio.Task[None]", *others: "asyncio.Task[None]") -> None:
    """Wait for the machine's end; what the others raise ends it, too."""
    try:
        await asyncio.wait({run, *others}, return_when=asyncio.FIRST_COMPLETED)
        for one in others:
            if one.done():
                one.result()
        await run
    finally:
        for one in (run, *others):
            one.cancel()
        await asyncio.gather(run, *others, return_exceptions=True)


async def _leave(member: NodeProcess, progress: _Progress) -> None:
    """End the machine when it is told to, or so long after the day as it stays."""
    if await _before(progress.stopped, _awaited(progress.leaving)):
        # The clock is read again and again, because it may be set or the host suspended.
        while (left_s := progress.leave_s - time.time()) > 0 and not progress.stopped.is_set():
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(progress.stopped.wait(), min(left_s, 1.0))
    await member.stop()


async def _awaited(event: asyncio.Event) -> None:
    await event.wait()


async def _meet(
    settings: Settings, part: Part, manners: Manners, member: NodeProcess, *, is_over: bool
) -> None:
    """Listen, and wait for the peers: all of them at first, for enough of them later."""
    peers = tuple(one for one in settings.peers(part.peers) if one.node not in manners.left_out)
    if settings.me.port is not None:
        port = member.listen(settings.listen_host, settings.me.port)
        manners.tell(f"{settings.node} listens on {settings.listen_host} port {port}", False)
    member.update_peers(peers)
    if is_over:
        await _same_day(part, member)
        return
    role, count = part.quorum
    able = {peer.node for peer in peers if peer.role == role}
    needed = max(count - (settings.me.role == role), 0)
    is_resumed = member.record_count > 0

    def has_quorum() -> bool:
        return len(able - set(member.missing)) >= needed

    must = {peer.node for peer in peers if peer.role in part.needed and not is_resumed}
    loop = asyncio.get_running_loop()
    deadline, grace_end = loop.time() + manners.wait_s, math.inf
    while missing := sorted(member.missing):
        if is_resumed and has_quorum():
            return
        is_ready = has_quorum() and not must & set(missing)
        grace_end = min(grace_end, loop.time() + manners.grace_s) if is_ready else math.inf
        if loop.time() >= min(deadline, grace_end):
            break
        await asyncio.sleep(_LOOK_S)
    if not missing:
        return
    if not has_quorum() or must & set(missing):
        reasons = "; ".join(reasons_of(settings, member).values())
        raise Unreachable(f"no connection to {', '.join(missing)}: {reasons}")
    manners.tell(f"going on without {', '.join(missing)}", True)


async def _same_day(part: Part, member: NodeProcess) -> None:
    """Ask whether the day that has ended here is the one that the others plan.

    Who finds nobody has nobody to wait for: they have all gone home. Who is in another run stays
    until all have heard so: to a peer that comes later it would only be a port that is shut.

    Raises
    ------
    OtherRun
        They plan another one, so this process has files of an earlier day.
    """
    loop = asyncio.get_running_loop()
    deadline = loop.time() + _ASK_S
    others: list[OtherRun] = []
    while loop.time() < deadline and len(others) < member.peer_count:
        failures = member.failures
        others = [one for one in failures.values() if isinstance(one, OtherRun)]
        if not others and len(failures) < member.peer_count:
            return
        await asyncio.sleep(_LOOK_S)
    if others:
        advice = "copy the present deployment.toml, and what goes with it, to this host"
        raise OtherRun(f"{part.day!r} has ended here before, but {others[0]}; {advice}")


def reasons_of(settings: Settings, member: NodeProcess) -> dict[str, str]:
    """Return for each peer that is not there what is known of it."""
    entries = {one.node: one for one in settings.deployment.process}
    found = {}
    for node, failure in sorted(member.failures.items()):
        is_dialled = settings.me.port is not None and settings.node > node
        calls = entries[node].port is None or is_dialled
        unknown = f"{node} has not called" if calls else f"{node} is not reached yet"
        reason = unknown if failure is None else str(failure)
        found[str(node)] = reason if node in reason else f"{node}: {reason}"
    return found


class PeerWatch:
    """Names peers that are lost, silent or in another run, and clocks that differ.

    Everybody who waits does so, so that a fault is seen on each host within seconds.
    """

    def __init__(
        self, settings: Settings, manners: Manners, member: NodeProcess, progress: _Progress
    ) -> None:
        self._settings, self._manners = settings, manners
        self._member, self._progress = member, progress
        self._told: dict[str, str] = {}
        self._clocks: set[str] = set()
        self._refused: set[str] = set()
        self._expires_s = manners.board.status.certificate_expires_s

    async def run(self) -> None:
        """Look twice a second until cancelled."""
        loop = asyncio.get_running_loop()
        await asyncio.sleep(_WATCH_S)
        while True:
            before = loop.time()
            await asyncio.sleep(_WATCH_S)
            if loop.time() - before > 2 * _WATCH_S + 1:
                continue  # This process was busy itself: nobody else has been silent.
            self._look()

    def _look(self) -> None:
        board, tell = self._manners.board, self._manners.tell
        clocks = {str(node): ahead for node, ahead in self._member.clocks_ahead_s.items()}
        board.update(clocks_ahead_s=clocks)
        for node, ahead in clocks.items():
            if abs(ahead) >= CLOCK_DIFFERENCE_S and node not in self._clocks:
                self._clocks.add(node)
                where = "ahead of" if ahead > 0 else "behind"
                tell(f"the clock of {node} is {abs(ahead):.0f} s {where} this host's", True)
        if board.status.certificate_expires_s != self._expires_s:
            self._expires_s = board.status.certificate_expires_s
            self._member.rotate()
        self._look_at_evidence()
        if self._progress.is_ended:
            board.update(missing={})
            return
        if time.time() >= self._manners.until_s:
            raise RunAborted("the next day begins", ", ".join(self._told) or None)
        missing = reasons_of(self._settings, self._member)
        for node, seconds in self._member.silences_s.items():
            if seconds > _SILENT_S:
                missing[str(node)] = f"{node} has been silent for {seconds:.0f} s"
        board.update(missing=missing)
        fresh = {
            node: reason
            for node, reason in missing.items()
            if node not in self._told or _kind(reason) != _kind(self._told[node])
        }
        if fresh:
            tell(f"waiting: {'; '.join(fresh.values())}", True)
        back = [node for node in self._told if node not in missing]
        if back:
            tell(f"{', '.join(back)} {'is' if len(back) == 1 else 'are'} there", False)
        self._told = missing

    def _look_at_evidence(self) -> None:
        """Name whose evidence is refused; end if nobody is left who could tell the result."""
        machine = self._progress.machine
        if not isinstance(machine, Admitting) or self._progress.is_ended:
            return
        for node in machine.refused.keys() - self._refused:
            self._manners.tell(f"evidence of {node} is refused: {machine.refused[node]}", True)
        self._refused = set(map(str, machine.refused))
        parties = [one.node for one in self._settings.deployment.process if one.role == "party"]
        degree = self._settings.deployment.degree
        degree = (len(parties) - 1) // 2 if degree is None else degree
        believed = [node for node in parties if node not in self._refused]
        if len(believed) <= degree:
            names = ", ".join(sorted(self._refused & set(parties)))
            raise RunAborted("too few parties have shown good evidence", names)


def _kind(reason: str) -> str:
    """Return a reason without its numbers: seconds that go by are no news."""
    return re.sub(r"\d+", "", reason)
