"""The plaintext schemes ``ledger`` and ``neighbour-ledger``, which record and verify all data.

In ``ledger``, each site's whole optimisation problem (its *bid*) is recorded, and one worker solves
the whole problem and signs its plan. Each of ``2f + 1`` validators recomputes the optimality
certificate from the recorded bids, and a rejected plan is reassigned to the next worker. In
``neighbour-ledger``, neighbours plan as they would without a ledger, and every iterate is recorded
[masked 6].

The validators run one after another in this process. On request, bid digests, plans or iterates,
and votes are written to a ledger [masked 4.1]. ``message_count`` and ``byte_count`` count what a
deployment would send.
"""

import hashlib
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec
import numpy as np

from veilgrid.coordination.baselines import plan_central
from veilgrid.coordination.coordinator import Penalties, PricesAndTargets
from veilgrid.coordination.loop import LocalSubproblemSolver, SubproblemKind
from veilgrid.coordination.neighbour.scheme import NeighbourSettings, plan_neighbour
from veilgrid.coordination.optimality_gap import certify
from veilgrid.coordination.outcome import CoordinationResult, Progress, ProgressCallback, RunStatus
from veilgrid.coordination.public.float_bytes import decode_doubles, encode_doubles
from veilgrid.coordination.site_step import SiteSolutions
from veilgrid.errors import RunAborted
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.site import Site
from veilgrid.ledger.day.in_memory import InMemoryLedger, digest_of_records
from veilgrid.masked.masking.transform import QUANTUM
from veilgrid.masked.task import ValidatorSet, Vote
from veilgrid.masked.variants._traffic_model import Traffic
from veilgrid.secret import Randomness, Secret
from veilgrid.signature import Signer, verify

PLAN_DOMAIN: Final = "masked/1/plan"


class SignedPlan(msgspec.Struct, frozen=True, tag=True):
    """A worker's plan of the whole day.

    Attributes
    ----------
    bids
        Digest of all recorded bids.
    setpoints
        Whole multiples of 1e-9, as one int64 array per site.
    price_p, price_q
        (bus, interval) doubles.
    """

    bids: bytes
    setpoints: tuple[bytes, ...]
    price_p: bytes
    price_q: bytes
    worker: str
    signature: bytes = b""

    @property
    def signed(self) -> bytes:
        """The bytes under the signature."""
        return msgspec.msgpack.encode(msgspec.structs.replace(self, signature=b""))


def encode_bid(site: Site) -> bytes:
    """Write a site's whole bid as it is recorded in plain text."""
    rows = site.matrix.tocsr()
    parts = (
        site.quadratic,
        site.linear,
        site.lower,
        site.upper,
        rows.data,
        rows.indices,
        rows.indptr,
        site.row_lower,
        site.row_upper,
        site.inject_p.tocsr().data,
        site.inject_q.tocsr().data,
        site.load_p,
        site.load_q,
    )
    body = b"".join(encode_doubles(part) for part in parts)
    return str(site.name).encode() + b"\x00" + body


def bids_digest(day: Day) -> bytes:
    """Return the digest of all recorded bids."""
    hasher = hashlib.sha256(b"plain bids 1")
    for site in day.sites:
        hasher.update(hashlib.sha256(encode_bid(site)).digest())
    return hasher.digest()


def sign_plan(day: Day, outcome: CoordinationResult, worker: str, signer: Signer) -> SignedPlan:
    """Quantise and sign a plan."""
    plan = SignedPlan(
        bids=bids_digest(day),
        setpoints=tuple(np.rint(x / QUANTUM).astype("<i8").tobytes() for x in outcome.setpoints),
        price_p=encode_doubles(outcome.price_p),
        price_q=encode_doubles(outcome.price_q),
        worker=worker,
    )
    return msgspec.structs.replace(plan, signature=signer.sign(PLAN_DOMAIN, plan.signed))


def decode_plan(day: Day, plan: SignedPlan, outcome: CoordinationResult) -> CoordinationResult:
    """Decode setpoints and prices, so that the executed plan is the one that was hashed."""
    shape = (len(day.sites), day.interval_count)
    return replace(
        outcome,
        setpoints=[
            np.clip(np.frombuffer(part, dtype="<i8") * QUANTUM, site.lower, site.upper)
            for site, part in zip(day.sites, plan.setpoints, strict=True)
        ],
        price_p=decode_doubles(plan.price_p).reshape(shape).copy(),
        price_q=decode_doubles(plan.price_q).reshape(shape).copy(),
    )


def plan_rejection_reason(
    day: Day, limits: Limits, plan: SignedPlan, assigned: str, verify_key: bytes
) -> str:
    """Verify a plan using only the recorded bids. An empty reason means that it is accepted.

    Parameters
    ----------
    day, limits
        The recorded bids and the public network.
    plan
        The worker's signed plan.
    assigned, verify_key
        The assigned worker and its key.
    """
    if plan.worker != assigned:
        return "from a worker that the task is not assigned to"
    if not verify(verify_key, PLAN_DOMAIN, plan.signed, plan.signature):
        return "without a valid signature of its worker"
    if plan.bids != bids_digest(day):
        return "about other bids"
    lengths = [8 * len(site.linear) for site in day.sites]
    price_length = 8 * len(day.sites) * day.interval_count
    if [len(part) for part in plan.setpoints] != lengths or not (
        len(plan.price_p) == len(plan.price_q) == price_length
    ):
        return "of the wrong shape"
    blank = CoordinationResult(
        status=RunStatus.CONVERGED, setpoints=[], price_p=np.zeros(0), price_q=np.zeros(0)
    )
    decoded = decode_plan(day, plan, blank)
    if not (np.isfinite(decoded.price_p).all() and np.isfinite(decoded.price_q).all()):
        return "of the wrong shape"
    residuals = certify(
        day, limits, decoded.setpoints, decoded.price_p, decoded.price_q
    ).certificate
    if not residuals.is_accepted:
        return f"primal {residuals.primal:.1e} or gap {residuals.gap:.1e} beyond what is accepted"
    return "" if residuals.is_supported_by_prices else "with prices that do not follow from it"


def open_plaintext_ledger(
    day: Day, validators: ValidatorSet, randomness: Randomness
) -> InMemoryLedger:
    """Open a ledger for a day without workers, and record the digests of all bids."""
    bids = {str(site.name): hashlib.sha256(encode_bid(site)).digest() for site in day.sites}
    return InMemoryLedger(day.name, bids, (), {}, validators.names, randomness)


Solver = Callable[[Day, Limits], CoordinationResult]


@dataclass(kw_only=True)
class LedgerRun:
    """One day in the scheme ``ledger``.

    Attributes
    ----------
    solvers
        The solver that each dishonest worker uses instead, by name.
    is_recorded
        Whether bids, plans and votes go on a ledger; else votes are only counted.
    rejections
        The worker and the reason of each plan that the validators rejected.
    """

    randomness: Randomness
    worker_count: int = 2
    validators: ValidatorSet = field(default_factory=ValidatorSet)
    is_recorded: bool = False
    solvers: Mapping[str, Solver] = field(default_factory=dict)
    rejections: list[tuple[str, str]] = field(default_factory=list)

    def run(self, day: Day, limits: Limits) -> CoordinationResult:
        """Record bids, let workers solve until validators accept a plan."""
        traffic = Traffic(len(self.validators.names))
        for site in day.sites:
            traffic.count_request(len(encode_bid(site)))
        traffic.count_batch()
        ledger = (
            open_plaintext_ledger(day, self.validators, self.randomness)
            if self.is_recorded
            else None
        )
        for number in range(self.worker_count):
            worker = f"worker-{number}"
            signer = Signer(Secret(self.randomness.random_bytes(32)))
            outcome = self.solvers.get(worker, plan_central)(day, limits)
            if not outcome.setpoints:
                return replace(
                    outcome, message_count=traffic.message_count, byte_count=traffic.byte_count
                )
            plan = sign_plan(day, outcome, worker, signer)
            traffic.count_request(len(msgspec.msgpack.encode(plan)))
            votes = self._collect_votes(day, limits, plan, worker, signer.verify_key, traffic)
            traffic.count_batch()
            is_accepted = bool(self.validators.tally(votes))
            if ledger is not None:
                digest = hashlib.sha256(plan.signed).digest()
                primal = outcome.history[-1].primal if outcome.history else 0.0
                ledger.record_step(digest, primal, 0.0, is_last=True, is_accepted=is_accepted)
            if is_accepted:
                return replace(
                    decode_plan(day, plan, outcome),
                    message_count=traffic.message_count,
                    byte_count=traffic.byte_count,
                    ledger=ledger,
                )
            self.rejections.append((worker, votes[0].reason))
        raise RunAborted(
            "no worker delivered an acceptable plan", ", ".join(name for name, _ in self.rejections)
        )

    def _collect_votes(
        self,
        day: Day,
        limits: Limits,
        plan: SignedPlan,
        worker: str,
        verify_key: bytes,
        traffic: Traffic,
    ) -> list[Vote]:
        digest = hashlib.sha256(plan.signed).digest()
        votes = []
        for name in self.validators.names[: self.validators.quorum]:
            reason = plan_rejection_reason(day, limits, plan, worker, verify_key)
            vote = Vote(
                task=plan.bids,
                solution=digest,
                validator=name,
                is_accepted=not reason,
                reason=reason,
            )
            traffic.count_request(len(msgspec.msgpack.encode(vote)))
            votes.append(vote)
        return votes


class RecordingSolver(LocalSubproblemSolver):
    """Sites whose solutions are recorded in every iteration and checked against their bids."""

    def __init__(
        self, day: Day, penalties: Penalties, pool: ThreadPoolExecutor, ledger: InMemoryLedger
    ) -> None:
        super().__init__(day, penalties, pool)
        self._bids, self._ledger = [day.sites[i] for i in day.flexible], ledger
        self._pending_solutions: SiteSolutions | None = None
        self._pending_progress: Progress | None = None

    def solve(
        self, kind: SubproblemKind, iterate: PricesAndTargets, iteration: int
    ) -> SiteSolutions:
        """Record the previous iterate, then let all sites solve their subproblems."""
        solutions = super().solve(kind, iterate, iteration)
        self.set_solutions(solutions)
        return solutions

    def set_solutions(self, solutions: SiteSolutions) -> None:
        """Record the previous iteration, and keep the latest solutions for the next record."""
        self.record_iteration(is_last=False)
        self._pending_solutions = solutions

    def set_progress(self, entry: Progress) -> None:
        """Store the progress of the current iteration."""
        self._pending_progress = entry

    def record_iteration(self, *, is_last: bool) -> None:
        """Record the pending iteration on the ledger, if there is one.

        Raises
        ------
        RunAborted
            The validators rejected it, because a site's net demand does not match its set-points.
        """
        solutions, entry = self._pending_solutions, self._pending_progress
        if solutions is None or entry is None:
            return
        inconsistent_sites = [
            str(site.name)
            for site, x, demand in zip(
                self._bids, solutions.setpoints, solutions.demand_p, strict=True
            )
            if float(np.max(np.abs(site.demand_p(x) - demand))) > BALANCE_TOLERANCE
        ]
        data = [encode_doubles(x) for x in solutions.setpoints]
        digest = digest_of_records(
            [*data, solutions.demand_p.tobytes(), solutions.demand_q.tobytes()]
        )
        is_approved = self._ledger.record_step(
            digest, entry.primal, entry.dual, is_last=is_last, is_accepted=not inconsistent_sites
        )
        if not is_approved:
            raise RunAborted("validators refused an iterate", ", ".join(inconsistent_sites))
        self._pending_solutions = self._pending_progress = None


def plan_neighbour_ledger(
    day: Day,
    limits: Limits,
    start: object = None,
    progress: ProgressCallback | None = None,
    randomness: Randomness | None = None,
) -> CoordinationResult:
    """Coordinate between neighbours, and record every iterate in plain text.

    Parameters
    ----------
    day, limits
        The day to plan, and the network limits.
    start
        The ``warm`` attribute of the previous day's outcome. With any other value, the run starts
        from the tariff.
    progress
        Called after each iteration.
    randomness
        The source of the ledger's keys. With ``None``, messages are counted but not recorded.
    """
    if randomness is None or len(day.sites) == 1:
        outcome = plan_neighbour(day, limits, start=start, progress=progress)
    else:
        outcome = _plan_and_record(
            day, limits, start, progress, open_plaintext_ledger(day, ValidatorSet(), randomness)
        )
    traffic = Traffic(len(ValidatorSet().names))
    for site in day.sites:
        traffic.count_request(len(encode_bid(site)))
    per_iteration = outcome.byte_count // max(1, outcome.iteration_count * len(day.sites))
    for _ in range(outcome.iteration_count):
        for _ in day.sites:
            traffic.count_request(per_iteration + RECORD_BYTES)
        traffic.count_batch()
    return replace(
        outcome,
        message_count=outcome.message_count + traffic.message_count,
        byte_count=outcome.byte_count + traffic.byte_count,
    )


def _plan_and_record(
    day: Day,
    limits: Limits,
    start: object,
    progress: ProgressCallback | None,
    ledger: InMemoryLedger,
) -> CoordinationResult:
    settings = NeighbourSettings()
    penalties = Penalties.of(day, limits, settings.penalty, settings.penalty_uniformity)
    with ThreadPoolExecutor() as pool:
        solver = RecordingSolver(day, penalties, pool, ledger)

        def on_iteration(entry: Progress) -> None:
            """Store an iteration's progress for its record, then report it."""
            solver.set_progress(entry)
            if progress is not None:
                progress(entry)

        outcome = plan_neighbour(day, limits, settings, start, on_iteration, sites=solver)
        solver.record_iteration(is_last=True)
    return replace(outcome, ledger=ledger)


BALANCE_TOLERANCE: Final = 1e-6
"""The tolerance, per-unit, between a recorded net demand and the one that set-points imply."""

RECORD_BYTES = 160
"""The size of the name, iteration, digest and signature of one recorded iterate."""
