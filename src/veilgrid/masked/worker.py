"""The worker of a masked day, which solves and signs its assigned tasks [masked 9.4].

A *task* is one site's masked problem ``min y'H'y/2 + c'.y`` subject to ``G'y <= h'`` in one *step*
on the ledger. The site sends H', G' and h' once, and the operator sends c' for each step. Handlers
do no I/O and return effects (:mod:`veilgrid.machine`).
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final
from weakref import WeakValueDictionary

import numpy as np

from veilgrid.coordination.anderson import IntervalBalance
from veilgrid.coordination.public.float_bytes import decode_checked_doubles, decode_doubles
from veilgrid.ledger.day.client import AGAIN, LedgerAgreement, LedgerClient, bus_of, send_all
from veilgrid.ledger.day.operations import Solve
from veilgrid.ledger.day.view import TaskView
from veilgrid.machine import (
    START,
    Compute,
    Computed,
    Decide,
    Effect,
    Event,
    NodeId,
    Persist,
    Received,
    Send,
    TimerFired,
)
from veilgrid.masked.masking.dense_solver import DenseSolution
from veilgrid.masked.masking.transform import MaskedProblem, linear_digest
from veilgrid.masked.messages import (
    Closed,
    FetchProblem,
    FetchSolved,
    FetchTask,
    ProblemData,
    Solved,
    Tasked,
)
from veilgrid.masked.task import (
    SolveTask,
    TaskSolver,
    WorkerSolution,
    assign,
    scale_penalty,
    with_linear,
)
from veilgrid.signature import Signs

_STEPS_KEPT = 3
_READ: Final = WeakValueDictionary[ProblemData, MaskedProblem]()
"""Parsed problems in this process, keyed by their message, so that roles share them."""


def problem_of(data: ProblemData) -> MaskedProblem | None:
    """Parse H', G', h'; return None unless they match their digest."""
    problem = _READ.get(data) or _read(data)
    if problem is not None:
        _READ[data] = problem
    return problem


def _read(data: ProblemData) -> MaskedProblem | None:
    """Parse the matrices without copying them, because they are large and never modified."""
    rows, width = data.rows, data.width
    sizes = (width * width, rows * width, rows)
    if rows < 0 or width < 1 or len(data.octets) != 8 * sum(sizes):
        return None
    flat = decode_doubles(data.octets)
    if not np.isfinite(flat).all():
        return None
    quadratic, matrix, bound = np.split(flat, np.cumsum(sizes)[:-1])
    problem = MaskedProblem(
        quadratic=quadratic.reshape(width, width),
        linear=np.zeros(width),
        matrix=matrix.reshape(rows, width),
        bound=bound,
    )
    problem.__dict__["encoded"] = data.octets  # Fill the cached property without a copy.
    return problem if problem.digest == data.digest else None


@dataclass(slots=True)
class ProblemCache:
    """A cache of problems by digest, and of the c' of recent tasks."""

    problems: dict[bytes, MaskedProblem] = field(default_factory=dict)
    tasks: dict[tuple[int, str], Tasked] = field(default_factory=dict)
    _stiffened: dict[str, tuple[tuple[bytes, bytes, int], MaskedProblem]] = field(
        default_factory=dict
    )
    _count: int = 0

    def put(self, tasked: Tasked) -> bool:
        """Store the first c' for a step and site, and return whether it is new."""
        key = (tasked.step, tasked.site)
        if key in self.tasks:
            return False
        self.tasks[key] = tasked
        oldest = tasked.step - _STEPS_KEPT
        if next(iter(self.tasks))[0] <= oldest:
            self.tasks = {k: t for k, t in self.tasks.items() if k[0] > oldest}
        return True

    def keep(self, data: ProblemData, requested: frozenset[bytes]) -> None:
        """Store a requested problem if it matches its digest."""
        if data.digest in requested and data.digest not in self.problems:
            problem = problem_of(data)
            if problem is not None:
                self.problems[data.digest] = problem

    @property
    def missing(self) -> dict[bytes, str]:
        """Return the digests of the missing problems that tasks refer to, with their sites."""
        sites_by_digest = {
            digest: task.site for task in self.tasks.values() for digest in task.problems
        }
        return {
            digest: site for digest, site in sites_by_digest.items() if digest not in self.problems
        }

    def missing_problems(self, tasked: Tasked) -> list[bytes]:
        """Return the digests of the problems that one task needs and that are missing."""
        return [digest for digest in tasked.problems if digest not in self.problems]

    def overdue(self) -> dict[bytes, str]:
        """Return the missing problems, unless some have come since the last call.

        Each has several megabytes, so requesting one that is in transit would only queue a
        duplicate.
        """
        is_arriving, self._count = len(self.problems) > self._count, len(self.problems)
        return {} if is_arriving else self.missing

    def data_digest(self, step: int, site: str) -> bytes | None:
        """Return the digest that the site must have announced, or None if a part is missing."""
        problem = self.problem(step, site)
        return None if problem is None else linear_digest(problem.digest, problem.linear)

    def problem(self, step: int, site: str) -> MaskedProblem | None:
        """Return the whole problem of a task, or None if a part is missing."""
        task_message = self.tasks.get((step, site))
        base = self._base(task_message) if task_message else None
        if task_message is None or base is None:
            return None
        linear = decode_checked_doubles(task_message.linear, len(base.linear))
        return None if linear is None else with_linear(base, linear)

    def _base(self, tasked: Tasked) -> MaskedProblem | None:
        """Return H', G', h' under a task's penalties; the latest are cached for each site."""
        base, best_response = self.problems.get(tasked.base), self.problems.get(tasked.cheapest)
        if base is None or not tasked.power:
            return base
        if best_response is None or best_response.matrix.shape != base.matrix.shape:
            return None
        if abs(tasked.power) > IntervalBalance.POWER_MAX:
            return None
        key, cached = (tasked.base, tasked.cheapest, tasked.power), self._stiffened.get(tasked.site)
        if cached is None or cached[0] != key:
            cached = self._stiffened[tasked.site] = (
                key,
                scale_penalty(base, best_response, tasked.power),
            )
        return cached[1]


def solution_of(solved: Solved) -> DenseSolution | None:
    """Parse a solution from its wire form."""
    if len(solved.variables) % 8 or len(solved.multipliers) % 8:
        return None
    return DenseSolution(
        y=np.frombuffer(solved.variables, dtype="<i8").astype(np.int64),
        multipliers=np.frombuffer(solved.multipliers, dtype="<i8").astype(np.int64),
    )


class Worker:
    """Solve the tasks that the ledger assigns to this worker.

    Parameters
    ----------
    me, agreement, signer
        The worker's name, the day's membership and the worker's signing key.
    records
        The journal's records, which hold only its submissions. Its tasks come from the ledger.
    """

    def __init__(
        self, me: NodeId, agreement: LedgerAgreement, signer: Signs, records: Sequence[Any] = ()
    ) -> None:
        self.me, self.agreement, self._solver = me, agreement, TaskSolver(me, signer)
        self.ledger = LedgerClient(me, agreement, [me], signer, records)
        self.cache = ProblemCache()
        self._busy: set[str] = set()
        self._solved: dict[tuple[int, str], Solved] = {}
        self._submitted: dict[tuple[int, str], int] = {}
        self._is_closed = False
        for record in records:
            if isinstance(record, Solved):
                self._keep(record)

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        effects = self._take(event)
        return [*effects, *self._act()]

    def _take(self, event: Event) -> list[Effect]:
        match event:
            case TimerFired(name) if name == START:
                return self.ledger.start()
            case TimerFired(name) if name == AGAIN:
                return [*self.ledger.again(), *self._fetch()]
            case Received(sender, Tasked() as new_task) if sender == self.agreement.operator:
                missing = self.cache.missing_problems(new_task) if self.cache.put(new_task) else []
                return self._fetch_problems(dict.fromkeys(missing, new_task.site))
            case Received(_, ProblemData() as data):
                self.cache.keep(data, frozenset(self.cache.missing))
            case Received(sender, FetchSolved(step, site)):
                message = self._solved.get((step, site))
                return [Send(sender, message)] if message else []
            case Computed(SolveTask() as task, submission):
                return self._on_solution(task, submission)
            case Received() | TimerFired():
                return self.ledger.handle(event) or []
        return []

    def _fetch(self) -> list[Effect]:
        """Ask sites for problems, and the operator for tasks, that are missing."""
        view, cache = self.ledger.view, self.cache
        return [
            *self._fetch_problems(cache.overdue()),
            *(
                Send(NodeId(self.agreement.operator), FetchTask(view.iteration, site))
                for site, task in view.tasks.items()
                if self.me in task.workers and (view.iteration, site) not in cache.tasks
            ),
        ]

    def _fetch_problems(self, sites_by_digest: Mapping[bytes, str]) -> list[Effect]:
        """Ask sites for problems, by digest."""
        return [
            Send(self.agreement.home(site), FetchProblem(site, digest))
            for digest, site in sites_by_digest.items()
            if site in self.ledger.view.sites
        ]

    def _act(self) -> list[Effect]:
        """Start the assigned tasks whose data has arrived."""
        view = self.ledger.view
        effects: list[Effect] = []
        if view.is_closed and not self._is_closed and view.settlement is not None:
            self._is_closed = True
            effects.append(Decide(Closed(view.iteration, self.agreement.day.encode())))
        for site, task in view.tasks.items():
            step = view.iteration
            is_assigned = self.me in task.workers and self.me not in task.solutions
            if not is_assigned:
                continue
            if (step, site) in self._solved:
                effects += self._submit(step, site, task)
                continue
            problem = None if site in self._busy else self.cache.problem(step, site)
            if problem is None:
                continue
            assignment = assign(problem, site, step, self.cache.tasks[step, site].kind, self.me)
            if assignment.data == task.problem:
                self._busy.add(site)
                effects.append(
                    Compute(assignment, TaskSolver.solve, (self._solver, assignment, problem))
                )
        return effects

    def _on_solution(self, task: SolveTask, submission: WorkerSolution) -> list[Effect]:
        step, site = task.iteration, task.site
        self._busy.discard(site)
        if (step, site) not in self.cache.tasks:
            return []
        message = Solved.of(site, step, self._prepare_submission(task, submission))
        self._keep(message)
        recipients = [*self.agreement.validators, self.agreement.operator]
        # Only the digest is on the ledger, so the worker has to store the solution itself.
        return [
            Persist(message),
            *send_all([*recipients, self.agreement.groups[bus_of(site)]], message),
        ]

    def _keep(self, solved: Solved) -> None:
        oldest = solved.step - _STEPS_KEPT
        self._solved = {k: s for k, s in self._solved.items() if k[0] > oldest}
        self._submitted = {k: a for k, a in self._submitted.items() if k[0] > oldest}
        self._solved[solved.step, solved.site] = solved

    def _submit(self, step: int, site: str, task: TaskView) -> list[Effect]:
        """Submit a solution once per assignment, because the ledger drops it on reassignment."""
        if self._submitted.get((step, site)) == task.attempt:
            return []
        self._submitted[step, site] = task.attempt
        message = self._solved[step, site]
        expected = (self.agreement.day, step, site, task.problem, message.claim.solution)
        return self.ledger.clients.submit(self.me, Solve(*expected))

    def _prepare_submission(self, task: SolveTask, submission: WorkerSolution) -> WorkerSolution:  # noqa: ARG002
        """Return the solution to submit. A dishonest worker overrides this."""
        return submission
