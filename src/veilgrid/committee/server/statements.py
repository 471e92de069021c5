"""The coordinator's side of a market's statements: a source's padded trades from the results log.

The source verifies the answer against a signed result; see :mod:`veilgrid.source.statement`.
"""

import threading
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import msgspec

from veilgrid.committee.definition import SourceEntry
from veilgrid.committee.server.results_log import decode_result_line
from veilgrid.committee.server.source_changes import SourceAdded, SourceChanges, configure_queries
from veilgrid.community.settings import Settings
from veilgrid.source import messages as wire
from veilgrid.source.statement import (
    DIGESTS,
    STATEMENT_DOMAIN,
    ClearedRound,
    PaddedStatement,
    TradeEntry,
    find_entry,
)

_MARKER: Final = f'"{DIGESTS}"'.encode()
_QUEUE_S: Final = 10.0


@dataclass(slots=True)
class _Period:
    """A period's last result, and for each round its predecessor and the source's entry."""

    last_line: bytes = b""
    last_round: int = 0
    rounds: dict[int, tuple[int, TradeEntry | None]] = field(default_factory=dict)
    has_source: bool = False

    def to_statement(self) -> PaddedStatement:
        """Follow the chain back from the last round, which leaves out any abandoned one."""
        entries = []
        number = self.last_round
        while number in self.rounds:
            number, entry = self.rounds[number]
            if entry is not None:
                entries.append(entry)
        return PaddedStatement(self.last_line.decode(), tuple(reversed(entries)))


def collect_statements(lines: Iterable[bytes], source: str, period: str) -> list[PaddedStatement]:
    """Return a source's statements for all periods whose name begins with ``period``.

    If it is empty, they are for the latest period in which each market had the source.
    """
    periods: dict[tuple[str, str], _Period] = {}
    name_marker = f'"period": "{period}'.encode()
    for line in lines:
        if name_marker not in line or _MARKER not in line:
            continue
        result = decode_result_line(line)
        cleared = msgspec.convert(result["cleared"], ClearedRound)
        if cleared.round != result["round"]:  # A withheld result only carries the state on.
            continue
        state = periods.setdefault((result.get("question", ""), cleared.period), _Period())
        state.last_line = line
        state.last_round = cleared.round
        state.rounds[cleared.round] = cleared.previous, find_entry(cleared, result, source)
        state.has_source |= source in result["awards"] or any(
            rejection["source"] == source for rejection in result["rejected"]
        )
    selected = {
        (query, name if period else ""): state
        for (query, name), state in periods.items()
        if state.has_source
    }
    return [state.to_statement() for state in selected.values()]


class StatementDesk:
    """Answers the requests of sources for their statements, one at a time.

    Parameters
    ----------
    sources
        All sources, including those that have left.
    log_path
        The coordinator's results log.
    """

    def __init__(self, committee: str, sources: Iterable[SourceEntry], log_path: Path) -> None:
        self._committee = committee
        self._invitation_keys = {entry.name: bytes.fromhex(entry.invitation) for entry in sources}
        self._log_path = log_path
        self._lock = threading.Lock()

    def respond(
        self, request: wire.SignedRequest, period: str
    ) -> list[PaddedStatement] | wire.CoordinatorResponse:
        """Return the statements, or the reason why there are none. This reads the whole log."""
        key = self._invitation_keys.get(request.node)
        if key is None or not wire.is_signed_request(
            self._committee, STATEMENT_DOMAIN, key, request
        ):
            return wire.CoordinatorResponse(
                "refused", "it is not signed with a source's invitation"
            )
        if not self._lock.acquire(timeout=_QUEUE_S):
            return wire.CoordinatorResponse("busy", "other statements are being read; ask again")
        try:
            statements = self._read(request.node, period)
        finally:
            self._lock.release()
        when = f"in {period[:40]}" if period else "yet"
        detail = f"no market of this source has cleared a round {when}, so it has no amount"
        return statements or wire.CoordinatorResponse("unknown", detail)

    def _read(self, source: str, period: str) -> list[PaddedStatement]:
        if not self._log_path.exists():
            return []
        with self._log_path.open("rb") as log:
            complete_lines = (line[:-1] for line in log if line.endswith(b"\n"))
            return collect_statements(complete_lines, source, period)


def create_desk(settings: Settings, changes: SourceChanges, log_path: Path) -> StatementDesk | None:
    """Return the desk of a committee, or None if none of its queries has a period."""
    files = [config.file for config in configure_queries(settings).values()]
    if not any(file.period for file in files):
        return None
    sources = [entry for file in files for entry in file.source]
    sources += [change.source for change in changes if isinstance(change, SourceAdded)]
    return StatementDesk(settings.deployment.name, sources, log_path)
