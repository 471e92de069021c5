"""Workers and validators of masked days: problems in, accepted solutions out [masked 4].

Who coordinates, and what the problems mean, does not matter here: a problem goes to the worker of
its site, the validators judge what comes back, and a worker that was refused gets no further task.
"""

import hashlib
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

import msgspec
import numpy as np

from veilgrid.errors import RunAborted, invariant
from veilgrid.grid.day import Day
from veilgrid.ledger.day_client import client_of
from veilgrid.ledger.in_memory import InMemoryLedger, digest_of_records
from veilgrid.ledger.operation import (
    Announce,
    Assigned,
    Operation,
    Result,
    Settled,
    Solve,
    Verdict,
    is_digest,
)
from veilgrid.masked.mask import MaskedProblem, linear_digest
from veilgrid.masked.record import Misconduct, SettledTask
from veilgrid.masked.task import Council, SolveTask, TaskSolver, assign
from veilgrid.masked.traffic import Traffic
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signer

_NO_WORKER = "no worker is left that delivers acceptable solutions"


def _digest(said: bytes) -> bytes:
    """Return what a worker names its solution by, whatever a cheat put there."""
    return said if is_digest(said) else hashlib.sha256(said).digest()


class SolverPool:
    """Workers with their factors and keys, and the validators.

    Parameters
    ----------
    worker_count : >= 1
    fault_max : >= 0
        f of ``3f + 1`` validators.
    randomness
        Of the workers' keys.
    pool
        Workers run in it, side by side.
    misconduct
        Which workers cheat.
    day
        Whose sites have the tasks.
    is_recorded
        Whether a ledger records tasks, claims and verdicts, draws workers and settles. Without one
        a day of small problems takes half the time; studies need none.
    """

    def __init__(
        self,
        worker_count: int,
        fault_max: int,
        randomness: Randomness,
        pool: ThreadPoolExecutor,
        misconduct: Misconduct,
        day: Day,
        *,
        is_recorded: bool,
    ) -> None:
        self._pool, self._misconduct = pool, misconduct
        self._day, self._randomness, self._is_recorded = day, randomness, is_recorded
        self.chain: InMemoryLedger | None = None
        self._open_step: bytes | None = None
        self.residuals = (np.inf, np.inf)
        """Primal and dual, of the step under way: what its record says."""
        self.council = Council(fault_max=fault_max)
        self.workers = {
            name: TaskSolver(name, Signer(Secret(randomness.octets(32))))
            for name in (f"worker-{k}" for k in range(worker_count))
        }
        self.traffic = Traffic(len(self.council.names))
        self.refused: list[tuple[SolveTask, str, str]] = []
        self.assigned: dict[int, str] = {}
        self._names = [str(site.name) for site in day.sites]

    @property
    def readers(self) -> int:
        """How many read what lies beside the ledger: one worker and all validators."""
        return 1 + len(self.council.names)

    def open(self, bids: Mapping[int, bytes]) -> None:
        """Open the day on its ledger, once; sites without tasks bid what they declare.

        Parameters
        ----------
        bids
            Digests, by index of the sites that have tasks.
        """
        if not self._is_recorded or self.chain is not None:
            return
        named = {}
        for index, site in enumerate(self._day.sites):
            declared = b"declared 1 " + site.load_p.tobytes() + site.load_q.tobytes()
            named[self._names[index]] = bids.get(index) or hashlib.sha256(declared).digest()
        rigid = [name for index, name in enumerate(self._names) if index not in bids]
        signers = {name: worker.signer for name, worker in self.workers.items()}
        self.chain = InMemoryLedger(
            self._day.name, named, rigid, signers, self.council.names, self._randomness
        )

    def settle(
        self, kind: str, iteration: int, problems: Mapping[int, MaskedProblem]
    ) -> dict[int, SettledTask]:
        """Get an accepted solution for each site's problem; replace workers that fail."""
        if self.chain is not None:
            self._announce(self.chain, problems)
        done: dict[int, SettledTask] = {}
        while left := [index for index in problems if index not in done]:
            if self.chain is None:
                self._share(problems)
            jobs = [
                self._pool.submit(self._work, kind, iteration, worker, left, problems)
                for worker in self.workers
            ]
            found = {index: record for job in jobs for index, record in job.result()}
            if self.chain is not None:
                self._record(self.chain, found)
            for index, record in found.items():
                self._count(problems[index], record)
                if self.council.outcome(record.verdicts):
                    done[index] = record
                else:
                    task = record.task
                    self.refused.append((task, task.worker, record.verdicts[0].reason))
            for _ in range(3):  # tasks, claims, verdicts
                self.traffic.batch()
        self._open_step = digest_of_records(
            [done[index].task.data + done[index].submission.claim.solution for index in problems]
        )
        return done

    def _share(self, problems: Mapping[int, MaskedProblem]) -> None:
        """Deal sites out to workers that were never refused, the largest problems first."""
        barred = {worker for _, worker, _ in self.refused}
        names = [name for name in self.workers if name not in barred]
        if not names:
            raise RunAborted(_NO_WORKER)
        by_size = sorted(problems, key=lambda index: -problems[index].matrix.size)
        self.assigned = dict(zip(by_size, cycle(names)))

    def _announce(self, chain: InMemoryLedger, problems: Mapping[int, MaskedProblem]) -> None:
        """Begin a step on the ledger, which draws a worker for each task."""
        self.finish(is_last=False)
        names = {index: client_of(self._names[index]) for index in problems}
        data = {i: linear_digest(p.digest, p.linear) for i, p in problems.items()}
        drawn = chain.write({names[i]: [Announce(chain.day, chain.step, data[i])] for i in data})
        for index, name in names.items():
            self._draw(index, drawn[name][0])

    def _draw(self, index: int, result: Result) -> None:
        """Take the worker that the ledger drew."""
        workers = result.workers if isinstance(result, Assigned | Settled) else ()
        if not workers:
            raise RunAborted(_NO_WORKER)
        self.assigned[index] = workers[0]

    def _record(self, chain: InMemoryLedger, found: Mapping[int, SettledTask]) -> None:
        """Record claims and verdicts; for a refused claim the ledger draws another worker."""
        claims: dict[str, list[Operation]] = {name: [] for name in self.workers}
        ballots: dict[str, list[Operation]] = {name: [] for name in chain.voters}
        for task, submission, verdicts in found.values():
            where = chain.day, chain.step, client_of(task.site)
            said = _digest(submission.claim.solution)
            claims[task.worker].append(Solve(*where, task.data, said))
            for vote in verdicts:
                ballots[vote.validator].append(Verdict(*where, task.worker, said, vote.is_accepted))
        chain.write(claims)
        results = zip(*chain.write(ballots).values(), strict=True)
        for (index, record), own in zip(found.items(), results, strict=True):
            settled = [result for result in own if isinstance(result, Settled)]
            is_accepted = self.council.outcome(record.verdicts)
            is_same = [result.is_accepted for result in settled] == [is_accepted]
            invariant(is_same, "the ledger settles a claim once, as its quorum voted")
            if not is_accepted:
                self._draw(index, settled[0])

    def finish(self, *, is_last: bool = True) -> None:
        """Record what the step under way came to; the last one ends the day's tasks."""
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
        kind: str,
        iteration: int,
        worker: str,
        sites: list[int],
        problems: Mapping[int, MaskedProblem],
    ) -> list[tuple[int, SettledTask]]:
        """Let one worker solve its tasks, and the validators judge them."""
        found, own = [], self.workers[worker]
        tamper = self._misconduct.workers.get(worker)
        for index in (i for i in sites if self.assigned[i] == worker):
            problem = problems[index]
            task = assign(problem, self._names[index], iteration, kind, worker)
            submission = own.solve(task, problem)
            if tamper is not None:
                submission = tamper(task, problem, submission)
            verdicts = self.council.verdicts(task, problem, submission, own.signer.verify_key)
            found.append((index, SettledTask(task, submission, tuple(verdicts))))
        return found

    def _count(self, problem: MaskedProblem, record: SettledTask) -> None:
        traffic, claim = self.traffic, len(msgspec.msgpack.encode(record.submission.claim))
        linear = 8 * len(problem.linear)
        traffic.send(linear)
        traffic.send(linear, self.readers)
        traffic.order(len(msgspec.msgpack.encode(record.task)))
        solution = len(record.submission.solution.octets)
        traffic.send(solution)
        traffic.send(solution, len(self.council.names))
        traffic.send(8 * len(problem.linear))  # y, to whoever holds the recovery rows
        traffic.order(claim)
        for verdict in record.verdicts:
            traffic.order(len(msgspec.msgpack.encode(verdict)))
