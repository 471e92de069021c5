"""The plaintext schemes ``ledger`` and ``neighbour-ledger``, which record and verify all data.

In ``ledger``, bids are recorded, and one worker solves the whole problem and signs its plan. Each
of ``2f + 1`` validators recomputes the optimality certificate from the recorded bids, and a
rejected plan is reassigned to the next worker. In ``neighbour-ledger``, neighbours plan as they
would without a ledger, and every iterate is recorded [masked 6].

The validators run one after another in this process. On request, bid digests, plans or iterates,
and votes are written to a ledger [masked 4.1]. ``messages`` and ``bytes`` count what a deployment
would send.

A site's *bid* is its whole optimisation problem.
"""

import hashlib
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec
import numpy as np

from veilgrid.coordination.baselines import central
from veilgrid.coordination.coordinator import ExchangeState, Metric
from veilgrid.coordination.loop import LocalSites, SubproblemKind
from veilgrid.coordination.neighbour.scheme import NeighbourSettings, plan_neighbour
from veilgrid.coordination.optimality_gap import certify
from veilgrid.coordination.outcome import Coordination, Progress, ProgressSink, RunStatus
from veilgrid.coordination.public.float_bytes import decode_doubles, octets_of
from veilgrid.coordination.site_step import SiteAnswer
from veilgrid.errors import RunAborted
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.site import Site
from veilgrid.ledger.day.in_memory import InMemoryLedger, digest_of_records
from veilgrid.masked.masking.transform import QUANTUM
from veilgrid.masked.task import Council, Vote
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


def bid_octets(site: Site) -> bytes:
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
    body = b"".join(octets_of(part) for part in parts)
    return str(site.name).encode() + b"\x00" + body


def bids_digest(day: Day) -> bytes:
    """Return the digest of all recorded bids."""
    hasher = hashlib.sha256(b"plain bids 1")
    for site in day.sites:
        hasher.update(hashlib.sha256(bid_octets(site)).digest())
    return hasher.digest()


def sign_plan(day: Day, outcome: Coordination, worker: str, signer: Signer) -> SignedPlan:
    """Quantise and sign a plan."""
    plan = SignedPlan(
        bids=bids_digest(day),
        setpoints=tuple(np.rint(x / QUANTUM).astype("<i8").tobytes() for x in outcome.setpoints),
        price_p=octets_of(outcome.price_p),
        price_q=octets_of(outcome.price_q),
        worker=worker,
    )
    return msgspec.structs.replace(plan, signature=signer.sign(PLAN_DOMAIN, plan.signed))


def decode_plan(day: Day, plan: SignedPlan, outcome: Coordination) -> Coordination:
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


def plan_refusal(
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
    blank = Coordination(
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
    return "" if residuals.is_priced else "with prices that do not follow from it"


def plain_chain(day: Day, council: Council, randomness: Randomness) -> InMemoryLedger:
    """Open a ledger for a day without workers, and record the digests of all bids."""
    bids = {str(site.name): hashlib.sha256(bid_octets(site)).digest() for site in day.sites}
    return InMemoryLedger(day.name, bids, (), {}, council.names, randomness)


Solver = Callable[[Day, Limits], Coordination]


@dataclass(kw_only=True)
class LedgerRun:
    """One day in the scheme ``ledger``.

    Attributes
    ----------
    solvers
        The solver that each dishonest worker uses instead, by name.
    is_recorded
        Whether bids, plans and votes go on a ledger; else votes are only counted.
    refused
        The worker and the reason of each plan that the validators rejected.
    """

    randomness: Randomness
    worker_count: int = 2
    council: Council = field(default_factory=Council)
    is_recorded: bool = False
    solvers: Mapping[str, Solver] = field(default_factory=dict)
    refused: list[tuple[str, str]] = field(default_factory=list)

    def run(self, day: Day, limits: Limits) -> Coordination:
        """Record bids, let workers solve until validators accept a plan."""
        traffic = Traffic(len(self.council.names))
        for site in day.sites:
            traffic.order(len(bid_octets(site)))
        traffic.batch()
        ledger = plain_chain(day, self.council, self.randomness) if self.is_recorded else None
        for number in range(self.worker_count):
            worker = f"worker-{number}"
            signer = Signer(Secret(self.randomness.octets(32)))
            outcome = self.solvers.get(worker, central)(day, limits)
            if not outcome.setpoints:
                return replace(outcome, message_count=traffic.messages, byte_count=traffic.octets)
            plan = sign_plan(day, outcome, worker, signer)
            traffic.order(len(msgspec.msgpack.encode(plan)))
            votes = self._verdicts(day, limits, plan, worker, signer.verify_key, traffic)
            traffic.batch()
            is_accepted = bool(self.council.outcome(votes))
            if ledger is not None:
                digest = hashlib.sha256(plan.signed).digest()
                primal = outcome.history[-1].primal if outcome.history else 0.0
                ledger.close_step(digest, primal, 0.0, is_last=True, is_accepted=is_accepted)
            if is_accepted:
                return replace(
                    decode_plan(day, plan, outcome),
                    message_count=traffic.messages,
                    byte_count=traffic.octets,
                    record=ledger,
                )
            self.refused.append((worker, votes[0].reason))
        raise RunAborted(
            "no worker delivered an acceptable plan", ", ".join(name for name, _ in self.refused)
        )

    def _verdicts(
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
        for name in self.council.names[: self.council.quorum]:
            reason = plan_refusal(day, limits, plan, worker, verify_key)
            vote = Vote(
                task=plan.bids,
                solution=digest,
                validator=name,
                is_accepted=not reason,
                reason=reason,
            )
            traffic.order(len(msgspec.msgpack.encode(vote)))
            votes.append(vote)
        return votes


class RecordedSites(LocalSites):
    """Sites whose solutions are recorded in every iteration and checked against their bids."""

    def __init__(
        self, day: Day, metric: Metric, pool: ThreadPoolExecutor, chain: InMemoryLedger
    ) -> None:
        super().__init__(day, metric, pool)
        self._bids, self._chain = [day.sites[i] for i in day.flexible], chain
        self._said: SiteAnswer | None = None
        self._entry: Progress | None = None

    def answer(self, question: SubproblemKind, offer: ExchangeState, iteration: int) -> SiteAnswer:
        """Record the previous iterate, then let all sites solve their subproblems."""
        solutions = super().answer(question, offer, iteration)
        self.take(solutions)
        return solutions

    def take(self, site_answer: SiteAnswer) -> None:
        """Remember the sites' latest solutions."""
        self.close(is_last=False)
        self._said = site_answer

    def note(self, entry: Progress) -> None:
        """Store the progress of the current iteration."""
        self._entry = entry

    def close(self, *, is_last: bool) -> None:
        """Record the current iteration.

        Raises
        ------
        RunAborted
            The validators rejected it, because a site's net demand does not match its set-points.
        """
        solutions, entry = self._said, self._entry
        if solutions is None or entry is None:
            return
        inconsistent_sites = [
            str(site.name)
            for site, x, demand in zip(
                self._bids, solutions.setpoints, solutions.demand_p, strict=True
            )
            if float(np.max(np.abs(site.demand_p(x) - demand))) > BALANCE_MAX
        ]
        data = [octets_of(x) for x in solutions.setpoints]
        digest = digest_of_records(
            [*data, solutions.demand_p.tobytes(), solutions.demand_q.tobytes()]
        )
        is_approved = self._chain.close_step(
            digest, entry.primal, entry.dual, is_last=is_last, is_accepted=not inconsistent_sites
        )
        if not is_approved:
            raise RunAborted("validators refused an iterate", ", ".join(inconsistent_sites))
        self._said = self._entry = None


def plan_neighbour_ledger(
    day: Day,
    limits: Limits,
    start: object = None,
    progress: ProgressSink | None = None,
    randomness: Randomness | None = None,
) -> Coordination:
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
            day, limits, start, progress, plain_chain(day, Council(), randomness)
        )
    traffic = Traffic(len(Council().names))
    for site in day.sites:
        traffic.order(len(bid_octets(site)))
    per_iteration = outcome.byte_count // max(1, outcome.iteration_count * len(day.sites))
    for _ in range(outcome.iteration_count):
        for _ in day.sites:
            traffic.order(per_iteration + RECORD_OCTETS)
        traffic.batch()
    return replace(
        outcome,
        message_count=outcome.message_count + traffic.messages,
        byte_count=outcome.byte_count + traffic.octets,
    )


def _plan_and_record(
    day: Day, limits: Limits, start: object, progress: ProgressSink | None, chain: InMemoryLedger
) -> Coordination:
    settings = NeighbourSettings()
    penalties = Metric.of(day, limits, settings.penalty, settings.evenness)
    with ThreadPoolExecutor() as pool:
        solver = RecordedSites(day, penalties, pool, chain)

        def on_iteration(entry: Progress) -> None:
            """Record an iteration, then report it."""
            solver.note(entry)
            if progress is not None:
                progress(entry)

        outcome = plan_neighbour(day, limits, settings, start, on_iteration, sites=solver)
        solver.close(is_last=True)
    return replace(outcome, record=chain)


BALANCE_MAX: Final = 1e-6
"""The tolerance, per-unit, between a recorded net demand and the one that set-points imply."""

RECORD_OCTETS = 160
"""The size of the name, iteration, digest and signature of one recorded iterate."""
