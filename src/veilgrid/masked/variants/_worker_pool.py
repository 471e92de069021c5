"""Workers and validators for the consensus ADMM of [Sun 2024], called in sequence [masked 3.2].

A *task* is one site's masked problem in one iteration, and the ledger records each iteration as one
*step*. This variant has no operator that computes the linear costs or states prices, so the state
machines of a masked day could not check its steps. Tasks are solved, verified and recorded by the
same rules, one after another.
"""

import hashlib
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec
import numpy as np

from veilgrid.errors import InvariantError, RunAborted, invariant
from veilgrid.grid.day import Day
from veilgrid.ledger.day.client import client_of
from veilgrid.ledger.day.in_memory import InMemoryLedger, digest_of_records
from veilgrid.ledger.day.operations import (
    Announce,
    Assigned,
    Operation,
    Result,
    Settled,
    Solve,
    Verdict,
    is_digest,
)
from veilgrid.masked.masking.transform import MaskedProblem, linear_digest
from veilgrid.masked.messages import NEAR
from veilgrid.masked.task import Council, SolveTask, TaskSolver, Vote, WorkerSolution, assign
from veilgrid.masked.variants._traffic_model import Traffic
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signer

_NO_WORKER = "no worker is left that delivers acceptable solutions"


class SettledTask(NamedTuple):
    """A decided task, as recorded on the ledger."""

    task: SolveTask
    submission: WorkerSolution
    verdicts: tuple[Vote, ...]


@dataclass(frozen=True, kw_only=True)
class Misconduct:
    """Injected misbehaviour for tests and attacks. It is empty in a real run.

    Attributes
    ----------
    workers
        The function with which each named worker alters its submissions.
    refusing
        The iteration from which each site, by index, stays silent.
    """

    workers: Mapping[str, Callable[[WorkerSolution], WorkerSolution]] = field(default_factory=dict)
    refusing: Mapping[int, int] = field(default_factory=dict)


def _digest(payload: bytes) -> bytes:
    """Return the digest of a claimed solution, even if a cheating worker malformed it."""
    return payload if is_digest(payload) else hashlib.sha256(payload).digest()


class SolverPool:
    """Workers with their factorisations and keys, and the validators.

    Parameters
    ----------
    worker_count : >= 1
    fault_max : >= 0
        The number f of Byzantine faults that the ``3f + 1`` validators tolerate.
    randomness
        The source of the workers' keys.
    pool
        The pool in which workers run in parallel.
    misconduct
        Which workers cheat.
    day
        The day whose sites own the tasks.
    """

    def __init__(
        self,
        worker_count: int,
        fault_max: int,
        randomness: Randomness,
        pool: ThreadPoolExecutor,
        misconduct: Misconduct,
        day: Day,
    ) -> None:
        self._pool, self._misconduct = pool, misconduct
        self._day, self._randomness = day, randomness
        self.chain: InMemoryLedger | None = None
        self._open_step: bytes | None = None
        self.residuals = (np.inf, np.inf)
        """The primal and dual residuals of the current step, for its record."""
        self.council = Council(fault_max=fault_max)
        self.workers = {
            name: TaskSolver(name, Signer(Secret(randomness.octets(32))))
            for name in (f"worker-{k}" for k in range(1, worker_count + 1))
        }
        self.traffic = Traffic(len(self.council.names))
        self.refused: set[str] = set()
        self.assigned: dict[int, str] = {}
        self._names = [str(site.name) for site in day.sites]

    @property
    def readers(self) -> int:
        """The number of readers of off-ledger data: one worker and all validators."""
        return 1 + len(self.council.names)

    def open(self, bids: Mapping[int, bytes]) -> None:
        """Open the day on its ledger, once. Sites without tasks bid the digest of their loads.

        Parameters
        ----------
        bids
            Digests, by index of the sites that have tasks.
        """
        if self.chain is not None:
            return
        bids_by_name = {}
        for index, site in enumerate(self._day.sites):
            declaration = b"declared 1 " + site.load_p.tobytes() + site.load_q.tobytes()
            bids_by_name[self._names[index]] = (
                bids.get(index) or hashlib.sha256(declaration).digest()
            )
        inflexible = [name for index, name in enumerate(self._names) if index not in bids]
        signers = {name: worker.signer for name, worker in self.workers.items()}
        self.chain = InMemoryLedger(
            self._day.name, bids_by_name, inflexible, signers, self.council.names, self._randomness
        )

    def settle(
        self, iteration: int, problems: Mapping[int, MaskedProblem]
    ) -> dict[int, SettledTask]:
        """Get an accepted solution for each site's problem; replace workers that fail."""
        ledger = self.chain
        if ledger is None:
            raise InvariantError("violated: a day is opened before its tasks")
        self._announce(ledger, problems)
        accepted: dict[int, SettledTask] = {}
        while pending := [index for index in problems if index not in accepted]:
            jobs = [
                self._pool.submit(self._work, iteration, worker, pending, problems)
                for worker in self.workers
            ]
            records = {index: record for job in jobs for index, record in job.result()}
            self._record(ledger, records)
            for index, record in records.items():
                self._count(problems[index], record)
                if self.council.outcome(record.verdicts):
                    accepted[index] = record
                else:
                    self.refused.add(record.task.worker)
            for _ in range(3):  # One batch each for tasks, solutions and votes.
                self.traffic.batch()
        self._open_step = digest_of_records(
            [
                accepted[index].task.data + accepted[index].submission.claim.solution
                for index in problems
            ]
        )
        return accepted

    def _announce(self, chain: InMemoryLedger, problems: Mapping[int, MaskedProblem]) -> None:
        """Begin a step on the ledger, which assigns a worker to each task."""
        self.finish(is_last=False)
        names = {index: client_of(self._names[index]) for index in problems}
        data = {i: linear_digest(p.digest, p.linear) for i, p in problems.items()}
        assignments = chain.write(
            {names[i]: [Announce(chain.day, chain.step, data[i])] for i in data}
        )
        for index, name in names.items():
            self._draw(index, assignments[name][0])

    def _draw(self, index: int, result: Result) -> None:
        """Store the worker that the ledger has sampled for a site's task."""
        workers = result.workers if isinstance(result, Assigned | Settled) else ()
        if not workers:
            raise RunAborted(_NO_WORKER)
        self.assigned[index] = workers[0]

    def _record(self, chain: InMemoryLedger, records: Mapping[int, SettledTask]) -> None:
        """Record solutions and votes. The ledger reassigns the task of a rejected solution."""
        commitments: dict[str, list[Operation]] = {name: [] for name in self.workers}
        ballots: dict[str, list[Operation]] = {name: [] for name in chain.voters}
        for task, submission, votes in records.values():
            task_key = chain.day, chain.step, client_of(task.site)
            digest = _digest(submission.claim.solution)
            commitments[task.worker].append(Solve(*task_key, task.data, digest))
            for vote in votes:
                ballots[vote.validator].append(
                    Verdict(*task_key, task.worker, digest, vote.is_accepted)
                )
        chain.write(commitments)
        results = zip(*chain.write(ballots).values(), strict=True)
        for (index, record), task_results in zip(records.items(), results, strict=True):
            decisions = [result for result in task_results if isinstance(result, Settled)]
            is_accepted = self.council.outcome(record.verdicts)
            is_same = [result.is_accepted for result in decisions] == [is_accepted]
            invariant(is_same, "the ledger decides on a solution once, as its quorum voted")
            if not is_accepted:
                self._draw(index, decisions[0])

    def finish(self, *, is_last: bool = True) -> None:
        """Record the result of the current step. The last step ends the day's tasks."""
        if self.chain is not None and self._open_step is not None:
            self.chain.close_step(self._open_step, *self.residuals, is_last=is_last)
            self._open_step = None

    def exclude(self, site: str) -> None:
        """Record that a site is silent."""
        if self.chain is not None:
            self.finish(is_last=False)
            self.chain.exclude(site)

    def _work(
        self,
        iteration: int,
        worker: str,
        sites: list[int],
        problems: Mapping[int, MaskedProblem],
    ) -> list[tuple[int, SettledTask]]:
        """Let one worker solve its tasks, and the validators verify them."""
        records, solver = [], self.workers[worker]
        tamper = self._misconduct.workers.get(worker)
        for index in (i for i in sites if self.assigned[i] == worker):
            problem = problems[index]
            task = assign(problem, self._names[index], iteration, NEAR, worker)
            submission = solver.solve(task, problem)
            if tamper is not None:
                submission = tamper(submission)
            votes = self.council.verdicts(task, problem, submission, solver.signer.verify_key)
            records.append((index, SettledTask(task, submission, tuple(votes))))
        return records

    def _count(self, problem: MaskedProblem, record: SettledTask) -> None:
        traffic = self.traffic
        commitment_size = len(msgspec.msgpack.encode(record.submission.claim))
        linear = 8 * len(problem.linear)
        traffic.send(linear)
        traffic.send(linear, self.readers)
        traffic.order(len(msgspec.msgpack.encode(record.task)))
        solution = len(record.submission.solution.octets)
        traffic.send(solution)
        traffic.send(solution, len(self.council.names))
        traffic.send(8 * len(problem.linear))  # The masked solution, sent for unmasking.
        traffic.order(commitment_size)
        for vote in record.verdicts:
            traffic.order(len(msgspec.msgpack.encode(vote)))
