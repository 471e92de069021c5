"""Workers and validators for the consensus ADMM of [Sun 2024], called in sequence [masked 3.2].

A site's *bid* is the digest by which it commits to its problem. The ledger records each iteration
as one *step*. This variant has no operator that computes the linear costs or states prices, so the
state machines of the scheme ``masked`` could not check its steps. Tasks are solved, verified and
recorded by the same rules, one after another.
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
    Operation,
    QuorumReached,
    Result,
    Solve,
    Verdict,
    WorkersAssigned,
    is_digest,
)
from veilgrid.masked.masking.transform import MaskedProblem, linear_digest
from veilgrid.masked.messages import PROXIMAL
from veilgrid.masked.task import (
    SolveTask,
    TaskSolver,
    ValidatorSet,
    Vote,
    WorkerSolution,
    make_task,
)
from veilgrid.masked.variants._traffic_model import Traffic
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signer

_NO_WORKER = "no worker is left that delivers acceptable solutions"


class DecidedTask(NamedTuple):
    """A decided task, as recorded on the ledger."""

    task: SolveTask
    submission: WorkerSolution
    votes: tuple[Vote, ...]


@dataclass(frozen=True, kw_only=True)
class InjectedFaults:
    """Injected misbehaviour for tests and attacks. It is empty in a real run.

    Attributes
    ----------
    workers
        The function with which each named worker alters its submissions.
    silent_from
        The iteration from which each site, by index, stays silent.
    """

    workers: Mapping[str, Callable[[WorkerSolution], WorkerSolution]] = field(default_factory=dict)
    silent_from: Mapping[int, int] = field(default_factory=dict)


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
    faults
        The injected misbehaviour of workers.
    day
        The day whose sites own the tasks.
    """

    def __init__(
        self,
        worker_count: int,
        fault_max: int,
        randomness: Randomness,
        pool: ThreadPoolExecutor,
        faults: InjectedFaults,
        day: Day,
    ) -> None:
        self._pool, self._faults = pool, faults
        self._day, self._randomness = day, randomness
        self.ledger: InMemoryLedger | None = None
        self._step_digest: bytes | None = None
        self.residuals = (np.inf, np.inf)
        """The primal and dual residuals of the current step, for its record."""
        self.validators = ValidatorSet(fault_max=fault_max)
        self.workers = {
            name: TaskSolver(name, Signer(Secret(randomness.random_bytes(32))))
            for name in (f"worker-{k}" for k in range(1, worker_count + 1))
        }
        self.traffic = Traffic(len(self.validators.names))
        self.rejected_workers: set[str] = set()
        self.assigned: dict[int, str] = {}
        self._names = [str(site.name) for site in day.sites]

    @property
    def recipient_count(self) -> int:
        """The number of readers of off-ledger data: one worker and all validators."""
        return 1 + len(self.validators.names)

    def open_day(self, bids: Mapping[int, bytes]) -> None:
        """Open the day on its ledger, once. Sites without tasks commit to their loads.

        Parameters
        ----------
        bids
            Digests, by index of the sites that have tasks.
        """
        if self.ledger is not None:
            return
        bids_by_name = {}
        for index, site in enumerate(self._day.sites):
            declaration = b"declared 1 " + site.load_p.tobytes() + site.load_q.tobytes()
            bids_by_name[self._names[index]] = (
                bids.get(index) or hashlib.sha256(declaration).digest()
            )
        inflexible = [name for index, name in enumerate(self._names) if index not in bids]
        signers = {name: worker.signer for name, worker in self.workers.items()}
        self.ledger = InMemoryLedger(
            self._day.name,
            bids_by_name,
            inflexible,
            signers,
            self.validators.names,
            self._randomness,
        )

    def solve_all(
        self, iteration: int, problems: Mapping[int, MaskedProblem]
    ) -> dict[int, DecidedTask]:
        """Get an accepted solution for each site's problem; replace workers that fail."""
        ledger = self.ledger
        if ledger is None:
            raise InvariantError("violated: a day is opened before its tasks")
        self._announce(ledger, problems)
        accepted: dict[int, DecidedTask] = {}
        while pending := [index for index in problems if index not in accepted]:
            jobs = [
                self._pool.submit(self._run_worker, iteration, worker, pending, problems)
                for worker in self.workers
            ]
            records = {index: record for job in jobs for index, record in job.result()}
            self._record(ledger, records)
            for index, record in records.items():
                self._count_traffic(problems[index], record)
                if self.validators.tally(record.votes):
                    accepted[index] = record
                else:
                    self.rejected_workers.add(record.task.worker)
            for _ in range(3):  # One batch each for tasks, solutions and votes.
                self.traffic.count_batch()
        self._step_digest = digest_of_records(
            [
                accepted[index].task.data + accepted[index].submission.commitment.solution
                for index in problems
            ]
        )
        return accepted

    def _announce(self, ledger: InMemoryLedger, problems: Mapping[int, MaskedProblem]) -> None:
        """Begin a step on the ledger, which assigns a worker to each task."""
        self.finish_step(is_last=False)
        names = {index: client_of(self._names[index]) for index in problems}
        data = {i: linear_digest(p.digest, p.linear) for i, p in problems.items()}
        assignments = ledger.write(
            {names[i]: [Announce(ledger.day, ledger.step, data[i])] for i in data}
        )
        for index, name in names.items():
            self._store_assignment(index, assignments[name][0])

    def _store_assignment(self, index: int, result: Result) -> None:
        """Store the worker that the ledger has sampled for a site's task."""
        workers = result.workers if isinstance(result, WorkersAssigned | QuorumReached) else ()
        if not workers:
            raise RunAborted(_NO_WORKER)
        self.assigned[index] = workers[0]

    def _record(self, ledger: InMemoryLedger, records: Mapping[int, DecidedTask]) -> None:
        """Record solutions and votes. The ledger reassigns the task of a rejected solution."""
        commitments: dict[str, list[Operation]] = {name: [] for name in self.workers}
        ballots: dict[str, list[Operation]] = {name: [] for name in ledger.voters}
        for task, submission, votes in records.values():
            task_key = ledger.day, ledger.step, client_of(task.site)
            digest = _digest(submission.commitment.solution)
            commitments[task.worker].append(Solve(*task_key, task.data, digest))
            for vote in votes:
                ballots[vote.validator].append(
                    Verdict(*task_key, task.worker, digest, vote.is_accepted)
                )
        ledger.write(commitments)
        results = zip(*ledger.write(ballots).values(), strict=True)
        for (index, record), task_results in zip(records.items(), results, strict=True):
            decisions = [result for result in task_results if isinstance(result, QuorumReached)]
            is_accepted = self.validators.tally(record.votes)
            is_same = [result.is_accepted for result in decisions] == [is_accepted]
            invariant(is_same, "the ledger decides on a solution once, as its quorum voted")
            if not is_accepted:
                self._store_assignment(index, decisions[0])

    def finish_step(self, *, is_last: bool = True) -> None:
        """Record the result of the current step. The last step ends the day's tasks."""
        if self.ledger is not None and self._step_digest is not None:
            self.ledger.record_step(self._step_digest, *self.residuals, is_last=is_last)
            self._step_digest = None

    def exclude(self, site: str) -> None:
        """Record that a site is silent."""
        if self.ledger is not None:
            self.finish_step(is_last=False)
            self.ledger.exclude(site)

    def _run_worker(
        self,
        iteration: int,
        worker: str,
        sites: list[int],
        problems: Mapping[int, MaskedProblem],
    ) -> list[tuple[int, DecidedTask]]:
        """Let one worker solve its tasks, and the validators verify them."""
        records, solver = [], self.workers[worker]
        tamper = self._faults.workers.get(worker)
        for index in (i for i in sites if self.assigned[i] == worker):
            problem = problems[index]
            task = make_task(problem, self._names[index], iteration, PROXIMAL, worker)
            submission = solver.solve(task, problem)
            if tamper is not None:
                submission = tamper(submission)
            votes = self.validators.collect_votes(
                task, problem, submission, solver.signer.verify_key
            )
            records.append((index, DecidedTask(task, submission, tuple(votes))))
        return records

    def _count_traffic(self, problem: MaskedProblem, record: DecidedTask) -> None:
        traffic = self.traffic
        commitment_size = len(msgspec.msgpack.encode(record.submission.commitment))
        linear = 8 * len(problem.linear)
        traffic.count_message(linear)
        traffic.count_message(linear, self.recipient_count)
        traffic.count_request(len(msgspec.msgpack.encode(record.task)))
        solution = len(record.submission.solution.encoded)
        traffic.count_message(solution)
        traffic.count_message(solution, len(self.validators.names))
        traffic.count_message(8 * len(problem.linear))  # The masked solution, sent for unmasking.
        traffic.count_request(commitment_size)
        for vote in record.votes:
            traffic.count_request(len(msgspec.msgpack.encode(vote)))
