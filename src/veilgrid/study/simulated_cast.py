"""Dishonest sites, workers and validators of a masked day [masked 10]."""

from collections.abc import Mapping
from typing import Any

import numpy as np

from veilgrid.machine import Effect, Event, Send
from veilgrid.masked.dense import DenseSolution
from veilgrid.masked.message import Offered
from veilgrid.masked.site import EdgeDevices
from veilgrid.masked.task import SolveTask, WorkerSolution, claimed, replace_signature
from veilgrid.masked.validator import Validator
from veilgrid.masked.worker import Worker


class LyingWorker(Worker):
    """Solve, and submit something else, signed as well as it can be."""

    kind = "infeasible"

    def _told(self, task: SolveTask, submission: WorkerSolution) -> WorkerSolution:
        claim, solution = submission
        if self.kind == "unsigned":
            return WorkerSolution(replace_signature(claim, bytes(64)), solution)
        return claimed(task, self._lie(task.site, solution), self.me, self._solver.signer)

    def _lie(self, site: str, found: DenseSolution) -> DenseSolution:
        if self.kind == "stale":
            first = self.__dict__.setdefault("first_solutions", {})
            return first.setdefault(site, found)  # type: ignore[no-any-return]
        if self.kind == "suboptimal":
            return DenseSolution(y=found.y, multipliers=found.multipliers // 2 + 10_000_000)
        return DenseSolution(y=found.y + np.int64(500_000_000), multipliers=found.multipliers)


class WrongVerdicts(Validator):
    """Agree on the order, and refuse every sound claim."""

    def _verdict(self, is_accepted: bool) -> bool:
        return not is_accepted


class LyingGroup(EdgeDevices):
    """A process of sites of which some are silent or announce what does not follow."""

    lies: Mapping[str, tuple[str, int]] = {}

    def handle(self, event: Event) -> list[Effect]:
        """Step; sites that do not bid forget that they have something to declare."""
        for site, (kind, _) in self.lies.items():
            if kind == "no-bid" and site in self.devices:
                self._bid.add(site)
        return super().handle(event)

    def _announced(self, offered: Offered, digest: bytes) -> bytes | None:
        kind, since = self.lies.get(offered.site, ("", 0))
        if kind == "silent" and offered.step >= since:
            return None
        if kind == "falsifying" and offered.step >= since:
            return bytes([digest[0] ^ 1]) + digest[1:]
        return digest


class SilentSince:
    """Behave until a step of the ledger, then say nothing."""

    def __init__(self, machine: Any, since: int) -> None:
        self._machine, self._since = machine, since

    @property
    def ledger(self) -> Any:
        """As of the wrapped machine."""
        return self._machine.ledger

    def handle(self, event: Event) -> list[Effect]:
        """Drop what it would send."""
        effects: list[Effect] = self._machine.handle(event)
        view = getattr(self._machine, "view", None) or self._machine.ledger.view
        if view.iteration < self._since:
            return effects
        return [effect for effect in effects if type(effect) is not Send]
