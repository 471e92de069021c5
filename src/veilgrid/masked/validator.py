"""The validator of a masked day: a ledger replica that also verifies results [masked 9.4].

In each *step* on the ledger, every flexible site has one *task*: the masked problem
``min y'H'y/2 + c'.y`` subject to ``G'y <= h'``, which a worker solves. The operator then proposes a
report. Floating-point checks cannot run in the replicated state machine, so each validator runs
them here and submits a vote. Handlers do no I/O and return effects (:mod:`veilgrid.machine`).
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import numpy as np

from veilgrid.coordination.network_step import INNER_MAX, NetworkStep
from veilgrid.coordination.public.float_bytes import decode_checked_doubles
from veilgrid.coordination.public.public_day import PublicDay
from veilgrid.grid.lindistflow import flows
from veilgrid.grid.network import Floats
from veilgrid.ledger.day.client import LedgerAgreement, bus_of, send_all
from veilgrid.ledger.day.operations import (
    Absent,
    Approve,
    Late,
    ProposeIteration,
    ProposeSettlement,
    Verdict,
    subject_of,
)
from veilgrid.ledger.day.replica import DayReplica
from veilgrid.ledger.day.view import TaskView
from veilgrid.machine import (
    Compute,
    Computed,
    Decide,
    Effect,
    Event,
    NodeId,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from veilgrid.masked.masking.dense_solver import DenseSolution
from veilgrid.masked.masking.transform import MaskedProblem, linear_digest
from veilgrid.masked.messages import (
    NEAR,
    TARIFF,
    AgreedPayments,
    BidDigests,
    Closed,
    FetchBook,
    FetchProblem,
    FetchReport,
    FetchSolved,
    FetchTask,
    ProblemData,
    Solved,
    StepReport,
    Tasked,
)
from veilgrid.masked.task import Claim, SolveTask, WorkerSolution, refusal, site_gap_of
from veilgrid.masked.worker import ProblemCache, solution_of
from veilgrid.signature import Signs

GAP_ACCEPTED: Final = 5e-4
EXCESS_ACCEPTED: Final = 1e-6
PRICE_ACCEPTED: Final = 1e-3
"""The tolerance between stated and recomputed prices, relative to the highest tariff."""
RESIDUAL_UNIT: Final = 1e-9
QUEUE_USUAL: Final = 16
"""The number of tasks of one step that a worker should solve within the base timeout."""
COLD_FACTOR: Final = 4
"""The factor on the timeout for a problem that the worker has not solved before."""
_JUDGED: Final[dict[tuple[SolveTask, bytes, Claim, int, bytes, bytes], bool]] = {}
"""A cache of recent verdicts, keyed by all their inputs, which validators in one process share."""
_JUDGED_MAX: Final = 1 << 12


def judge_kernel(task: SolveTask, problem: MaskedProblem, solved: Solved, key: bytes) -> bool:
    """Return whether a worker's solution is authentic and optimal, using only masked data."""
    data = linear_digest(problem.digest, problem.linear)
    cache_key = task, data, solved.claim, len(solved.variables), solved.digest, key
    is_valid = _JUDGED.get(cache_key)
    if is_valid is None:
        solution = solution_of(solved)
        submission = None if solution is None else WorkerSolution(solved.claim, solution)
        is_valid = submission is not None and refusal(task, problem, submission, key) is None
        if len(_JUDGED) >= _JUDGED_MAX:
            _JUDGED.clear()
        _JUDGED[cache_key] = is_valid
    return is_valid


class Validator(DayReplica):
    """A replica that recomputes what workers and the operator claim.

    Parameters
    ----------
    public
        The network and the tariff, with which the last step is recomputed.
    tells_all
        Whether the replica's outcomes are passed on as effects, for checkers and exports.
    """

    def __init__(
        self,
        me: NodeId,
        agreement: LedgerAgreement,
        public: PublicDay,
        signer: Signs,
        records: Sequence[Any] = (),
        *,
        tells_all: bool = True,
    ) -> None:
        super().__init__(me, agreement, signer, records, tells_all=tells_all)
        self.public, self.cache = public, ProblemCache()
        self._solved: dict[tuple[int, str, str], Solved] = {}
        self._books: dict[str, BidDigests] = {}
        self._reports: dict[int, StepReport] = {}
        self._accepted: dict[tuple[int, str], Solved] = {}
        self._warm: set[tuple[str, str, int, str]] = set()
        self._judging: set[tuple[Any, ...]] = set()
        self._payments: dict[str, int] | None = None
        self._touched: set[str] = set()
        """The sites whose tasks have changed since this validator last acted."""
        self._absent: set[str] = set()
        """The sites that it has reported as absent in this step."""
        self._excluded_count = 0

    def accepted(self, step: int, site: str) -> DenseSolution | None:
        """Return the solution of a recent task that a quorum accepted, or None if it is missing."""
        stored = self._accepted.get((step, site))
        return None if stored is None else solution_of(stored)

    # -- events ----------------------------------------------------------------------------------

    def _take(self, event: Event) -> list[Effect]:
        operator = self.agreement.operator
        match event:
            case TimerFired(name) if name.startswith(("late ", "absent ")):
                return self._on_timeout(name)
            case Computed(
                ("solution", int() as step, str() as site, str() as worker, digest), verdict
            ):
                return self._judge_solution(step, site, worker, digest, is_accepted=bool(verdict))
            case Computed(("report", int() as step, bytes() as subject), verdict):
                return self._on_approval(step, subject, is_accepted=bool(verdict))
            case Received(sender, Tasked() as task_message) if sender == operator:
                return self._on_task(task_message)
            case Received(sender, StepReport() as report) if sender == operator:
                self._reports[report.step] = report
                self._reports = {s: r for s, r in self._reports.items() if s > report.step - 3}
            case Received(_, ProblemData() as data):
                self.cache.keep(data, frozenset(self.cache.missing))
                self._touched.update(self.view.tasks)
            case Received(sender, Solved() as solution):
                self._on_solved(sender, solution)
            case Received(sender, BidDigests(site=site) as digests) if sender == self._home(site):
                self._books.setdefault(site, digests)
                self._touched.add(site)
            case Received(sender, FetchSolved(step, site)):
                accepted = self._accepted.get((step, site))
                return [Send(sender, accepted)] if accepted and sender != self.me else []
            case Received(sender, AgreedPayments(payments)) if sender == self.me:
                self._payments = dict(payments)
            case _:
                return super()._take(event)
        return []

    def _on_folded(self, before: int) -> None:
        if self.view.iteration != before:
            self._advance_step(before)
        self._touched.update(self.view.tasks)
        self._keep_accepted(self.view.tasks)

    def _advance_step(self, step: int) -> None:
        """Discard the state of earlier steps, except the most recent solutions."""
        self._accepted = {k: v for k, v in self._accepted.items() if k[0] >= step - 1}
        self._solved = {k: v for k, v in self._solved.items() if k[0] > step}
        self._absent.clear()
        self._done = {key for key in self._done if key[0] == "once" or key[1] > step}
        self._judging = {key for key in self._judging if key[0] > step}

    def _keep_accepted(self, tasks: Mapping[str, TaskView]) -> None:
        step = self.view.iteration
        for site, task in tasks.items():
            if task.accepted and (step, site) not in self._accepted:
                message = self._solved.get((step, site, task.accepted))
                if message is not None and message.claim.solution == task.solution:
                    self._accepted[step, site] = message
                    task_message = self.cache.tasks.get((step, site))
                    if task_message is not None:
                        self._warm.add((site, task_message.kind, task_message.power, task.accepted))

    # -- off-ledger messages ---------------------------------------------------------------------

    def _on_task(self, tasked: Tasked) -> list[Effect]:
        """Store a task's c' and start the timeout for its site's announcement."""
        if not self.view.iteration <= tasked.step <= self.view.iteration + 1:
            return []
        if not self.cache.put(tasked):
            return []
        self._touched.add(tasked.site)
        timer = f"absent {tasked.step} {tasked.site}"
        fetch = [
            Send(self.agreement.home(tasked.site), FetchProblem(tasked.site, digest))
            for digest in self.cache.missing_problems(tasked)
            if self._home(tasked.site) != tasked.site
        ]
        return [SetTimer(timer, self.agreement.patience.site_ns), *fetch]

    def _on_solved(self, sender: str, solved: Solved) -> None:
        step, key = self.view.iteration, (solved.step, solved.site)
        if sender in self.agreement.workers and step <= solved.step <= step + 1:
            self._solved[*key, sender] = solved
            self._touched.add(solved.site)
        if solved.step <= step and key not in self._accepted:
            expected = self.view.solution(*key)
            if expected and solved.digest == expected == solved.claim.solution:
                self._accepted[key] = solved

    def _fetch(self) -> list[Effect]:
        """Request the missing data that is needed to verify the current step."""
        view, effects = self.view, list[Effect]()
        step = view.iteration
        for digest, site in self.cache.overdue().items():
            if self._home(site) != site:
                effects.append(Send(self.agreement.home(site), FetchProblem(site, digest)))
        for site, task in view.tasks.items():
            if (step, site) not in self.cache.tasks:
                effects.append(Send(NodeId(self.agreement.operator), FetchTask(step, site)))
            for worker in task.solutions:
                if (step, site, worker) not in self._solved:
                    effects.append(Send(NodeId(worker), FetchSolved(step, site)))
        for site, digest in view.bids.items():
            if site not in self._books or self._books[site].digest != digest:
                effects.append(Send(self.agreement.home(site), FetchBook(site)))
        if isinstance(view.proposal, ProposeIteration) and step not in self._reports:
            effects.append(Send(NodeId(self.agreement.operator), FetchReport(step)))
        if view.last is not None and view.last.iteration not in self._reports:
            last = view.last.iteration
            effects.append(Send(NodeId(self.agreement.operator), FetchReport(last)))
        others = [name for name in self.agreement.validators if name != self.me]
        for missing in self._missing_solutions(step):
            effects += send_all([*others, *self.agreement.workers], FetchSolved(*missing))
        return effects

    def _has_all(self, step: int, report: StepReport) -> bool:
        """Return whether all data for verifying the last step has arrived."""
        has_problems = all(self.cache.problem(step, site) is not None for site in report.members)
        return has_problems and not self._missing_solutions(step)

    def _missing_solutions(self, step: int) -> list[tuple[int, str]]:
        """Return the sites with a missing accepted solution of this step or the one before."""
        return [
            (number, site)
            for number in (step - 1, step)
            for site in self.agreement.members
            if self.view.solution(number, site) and (number, site) not in self._accepted
        ]

    # -- actions ---------------------------------------------------------------------------------

    def _act(self) -> list[Effect]:
        view, effects = self.view, super()._act()
        if not view.is_open:
            return effects
        step = view.iteration
        if len(view.excluded) != self._excluded_count:
            self._excluded_count = len(view.excluded)
            effects += self._vote_again(step)
        tasks = {site: view.tasks[site] for site in sorted(self._touched) if site in view.tasks}
        self._touched.clear()
        self._keep_accepted(tasks)
        for site, task in tasks.items():
            for worker in task.workers:
                if self._once("late", step, site, worker, task.attempt):
                    timeout_ns = self._timeout_ns(step, site, worker)
                    effects.append(SetTimer(f"late {step} {site} {worker}", timeout_ns))
            if not task.accepted:
                effects += self._judge(step, site, task)
        effects += self._examine()
        if view.is_closed and self._once("once", "closed"):
            effects.append(Decide(Closed(view.iteration, self.agreement.day.encode())))
        return effects

    def _vote_again(self, step: int) -> list[Effect]:
        """Vote again, because excluding a site discards all open votes [masked 9.4].

        It reports only the first absent site, since that exclusion would discard the other votes.
        """
        self._judging.clear()
        self._done = {key for key in self._done if key[0] != "late"}
        self._absent -= set(self.view.excluded)
        return self._on_timeout(f"absent {step} {min(self._absent)}") if self._absent else []

    def _timeout_ns(self, step: int, site: str, worker: str) -> int:
        """Return the timeout, which is longer if the worker has new problems or a queue."""
        task_message = self.cache.tasks.get((step, site))
        is_warm = (
            task_message is not None
            and (site, task_message.kind, task_message.power, worker) in self._warm
        )
        queue = sum(worker in task.workers for task in self.view.tasks.values())
        factor = max(1, queue // QUEUE_USUAL) * (1 if is_warm else COLD_FACTOR)
        return self.agreement.patience.worker_ns * factor

    def _judge(self, step: int, site: str, task: TaskView) -> list[Effect]:
        """Verify the certificates of the solutions that have no verdict yet."""
        unverified = {
            worker: digest
            for worker, digest in task.solutions.items()
            if (step, site, worker, digest, task.attempt) not in self._judging
        }
        if not unverified:
            return []
        problem = self.cache.problem(step, site)
        if problem is None or linear_digest(problem.digest, problem.linear) != task.problem:
            return []
        if not self._matches_bid(step, site):
            return []
        effects: list[Effect] = []
        for worker, digest in unverified.items():
            message = self._solved.get((step, site, worker))
            key = (step, site, worker, digest, task.attempt)
            if message is None or message.claim.solution != digest:
                continue
            self._judging.add(key)
            kind = self.cache.tasks[step, site].kind
            expected = SolveTask(
                site=site, iteration=step, kind=kind, data=task.problem, worker=worker
            )
            arguments = (expected, problem, message, self.agreement.keys[worker])
            effects.append(Compute(("solution", *key[:4]), judge_kernel, arguments))
        return effects

    def _matches_bid(self, step: int, site: str) -> bool:
        """Return whether a task's H', G', h' are those that the site has bid."""
        task_message, digests = self.cache.tasks[step, site], self._books.get(site)
        if digests is None or digests.digest != self.view.bids.get(site):
            return False
        return task_message == digests.tasked(
            step, task_message.kind, task_message.linear, task_message.power
        )

    def _judge_solution(
        self, step: int, site: str, worker: str, digest: Any, *, is_accepted: bool
    ) -> list[Effect]:
        if step != self.view.iteration:
            return []
        day = self.agreement.day
        verdict = Verdict(day, step, site, worker, digest, self._verdict(is_accepted))
        return self.clients.submit(self.me, verdict)

    def _verdict(self, is_accepted: bool) -> bool:
        """Return the verdict on a solution. A dishonest validator overrides this."""
        return is_accepted

    def _on_timeout(self, name: str) -> list[Effect]:
        """Report the participants that missed the timeout."""
        view, day = self.view, self.agreement.day
        kind, step_text, subject = name.split(" ", 2)
        step = int(step_text)
        if step != view.iteration:
            return []
        if kind == "late":
            site, worker = subject.rsplit(" ", 1)
            return self._on_late(step, site, worker)
        task = view.tasks.get(subject)
        if subject in view.excluded or (task is not None and task.accepted):
            return []
        has_delivered = (
            task is not None
            and bool(task.workers)
            and self.cache.data_digest(step, subject) == task.problem
            and self._matches_bid(step, subject)
        )
        retry_timer = SetTimer(name, self.agreement.patience.site_ns)
        if has_delivered:
            return [retry_timer]
        self._absent.add(subject)
        return [*self.clients.submit(self.me, Absent(day, subject)), retry_timer]

    def _on_late(self, step: int, site: str, worker: str) -> list[Effect]:
        task, day = self.view.tasks.get(site), self.agreement.day
        if task is None or worker not in task.workers or task.accepted:
            return []
        digest = task.solutions.get(worker)
        if (step, site, worker, digest, task.attempt) in self._judging:
            return []
        if digest is not None and self.cache.problem(step, site) is None:
            return []  # The site withholds its problem, which its own timeout covers.
        return self.clients.submit(self.me, Late(day, step, site, worker, task.attempt))

    # -- steps and settlement --------------------------------------------------------------------

    def _examine(self) -> list[Effect]:
        """Verify the operator's proposal."""
        proposal, step = self.view.proposal, self.view.iteration
        if isinstance(proposal, ProposeIteration):
            report = self._reports.get(step)
            if report is None or report.digest != proposal.digest:
                return []
            if report.is_last and not self._has_all(step, report):
                return []  # The data was lost in a restart and is fetched from others.
            proposal_digest = subject_of(proposal)
            if not self._once("report", step, proposal_digest, len(self.view.excluded)):
                return []
            active_sites = [m for m in self.agreement.members if m not in self.view.excluded]
            if list(report.members) != active_sites:
                return self._on_approval(step, proposal_digest, is_accepted=False)
            arguments = (self._public(), report, proposal, self._site_gap(report))
            return [Compute(("report", step, proposal_digest), report_kernel, arguments)]
        if isinstance(proposal, ProposeSettlement):
            report, last = self._reports.get(step - 1), self.view.last
            if report is None or last is None or report.digest != last.digest:
                return []
            proposal_digest = subject_of(proposal)
            if not self._once("settle", step, proposal_digest):
                return []
            return self._on_approval(
                step, proposal_digest, is_accepted=self._settles(proposal, report)
            )
        return []

    def _public(self) -> PublicDay:
        """Return the public day with excluded sites as inflexible sites."""
        register = self.public.register
        for site in self.view.excluded:
            register = register.without(self.agreement.buses.index(bus_of(site)))
        return replace(self.public, register=register)

    def _on_approval(self, step: int, subject: bytes, *, is_accepted: bool) -> list[Effect]:
        proposal = self.view.proposal
        if proposal is None or step != self.view.iteration or subject_of(proposal) != subject:
            return []
        approve = Approve(self.agreement.day, subject, is_accepted)
        return self.clients.submit(self.me, approve)

    def _site_gap(self, report: StepReport) -> float | None:
        """Return the sites' optimality gap at the last step's prices, from masked data."""
        if not report.is_last:
            return 0.0
        sites = []
        for site in report.members:
            problem = self.cache.problem(report.step, site)
            pair = [self._accepted.get((step, site)) for step in (report.step - 1, report.step)]
            if pair[0] is None or not self._is_answer(report.step - 1, site, pair[0]):
                return None
            solutions = [solution_of(entry) for entry in pair if entry is not None]
            if problem is None or len(solutions) != 2 or None in solutions:
                return None
            planned, best = (solution.values for solution in solutions if solution is not None)
            sites.append((problem, planned, best))
        return site_gap_of(sites)

    def _is_answer(self, step: int, site: str, solved: Solved) -> bool:
        """Return whether an accepted solution is of the kind from which plans are built."""
        task = self.view.past[step][site]
        return any(
            solved.claim.task == SolveTask(site, step, kind, task.problem, task.accepted).digest
            for kind in (TARIFF, NEAR)
        )

    def _settles(self, proposal: ProposeSettlement, report: StepReport) -> bool:
        """Return whether the payments are the agreed ones, or else prices times demands."""
        if self._payments is not None:
            return dict(proposal.payments) == self._payments
        expected = payments_of(self.public, report)
        if expected is None:
            return False
        proposed = dict(proposal.payments)
        buses = [f"site:{bus}" for bus in self.agreement.buses]
        return proposed == dict(zip(buses, expected, strict=True))


def payments_of(public: PublicDay, report: StepReport) -> list[int] | None:
    """Return each bus's payment under the final report, in millionths of a currency unit."""
    shape = (public.register.bus_count, public.register.interval_count)
    parts = [
        decode_checked_doubles(part, *shape)
        for part in (report.price_p, report.price_q, report.total_p, report.total_q)
    ]
    if any(part is None for part in parts):
        return None
    price_p, price_q, demand_p, demand_q = parts
    amounts = (price_p * demand_p + price_q * demand_q).sum(axis=1)  # type: ignore[operator]
    payments = [round(float(amount) * 1e6) for amount in amounts]
    payments[public.register.limits.tree.root] -= sum(payments)
    return payments


def report_kernel(
    public: PublicDay, report: StepReport, proposal: ProposeIteration, site_gap: float | None
) -> bool:
    """Check a step's residual or, for the last step, its limits, prices and optimality gap."""
    if not report.is_last:
        return proposal.is_last == report.is_last and _residual_holds(public, report, proposal)
    if not proposal.is_last or site_gap is None:
        return False
    register = public.register
    shape = (register.bus_count, register.interval_count)
    names = ("price_p", "price_q", "total_p", "total_q", "target_p", "target_q")
    parts = [decode_checked_doubles(getattr(report, name), *shape) for name in names]
    if any(part is None for part in parts):
        return False
    price_p, price_q, demand_p, demand_q, target_p, target_q = (
        part for part in parts if part is not None
    )
    limits = register.limits
    if not limits.are_absent:
        excess = limits.excess(flows(limits.tree, demand_p, demand_q))
        if float(excess.max()) > EXCESS_ACCEPTED:
            return False
    rent = recompute_rent(public, (price_p, price_q), (target_p, target_q), report.inner or 0.0)
    exchange = demand_p.sum(axis=0)
    cost = float(np.maximum(register.buy * exchange, register.sell * exchange).sum())
    payment_total = float((price_p * demand_p).sum() + (price_q * demand_q).sum())
    scale = max(abs(cost), public.turnover_min * register.unit)
    return rent is not None and cost - payment_total + rent + site_gap <= GAP_ACCEPTED * scale


def recompute_rent(
    public: PublicDay, price: tuple[Floats, Floats], target: tuple[Floats, Floats], inner: float
) -> float | None:
    """Return the congestion rent in currency, or None if the stated prices are impossible.

    The network step of ADMM is repeated at the stated targets and prices, and must reproduce them.
    The rent uses the true limits, so the cost of the tightening margin is part of the gap.
    """
    if not 0.0 <= inner <= INNER_MAX:
        return None
    register = public.register
    step = NetworkStep(
        register.limits,
        register.buy,
        register.sell,
        register.inverse_penalty_p,
        register.inverse_penalty_q,
        register.shadow_price_max,
    )
    step.inner = inner
    state_p = target[0] + price[0] * register.inverse_penalty_p[:, np.newaxis]
    state_q = target[1] + price[1] * register.inverse_penalty_q[:, np.newaxis]
    projection = step.project(state_p, state_q)
    price_error = max(
        float(np.abs(projection.price_p - price[0]).max(initial=0.0)),
        float(np.abs(projection.price_q - price[1]).max(initial=0.0)),
    )
    tariff_max = float(np.max(np.abs(register.buy))) or register.unit
    return float(projection.rent.sum()) if price_error <= PRICE_ACCEPTED * tariff_max else None


def _residual_holds(public: PublicDay, report: StepReport, proposal: ProposeIteration) -> bool:
    if report.kind not in (TARIFF, NEAR):
        return True
    shape = (len(report.members), public.register.interval_count)
    parts = [
        decode_checked_doubles(part, *shape)
        for part in (report.demand_p, report.demand_q, report.target_p, report.target_q)
    ]
    if any(part is None for part in parts):
        return False
    demand_p, demand_q, target_p, target_q = (part for part in parts if part is not None)
    residual = np.abs(np.concatenate([demand_p - target_p, demand_q - target_q]))
    primal = round(float(residual.max(initial=0.0)) / RESIDUAL_UNIT)
    return abs(primal - proposal.primal_residual) <= 1
