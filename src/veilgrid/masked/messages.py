"""What the participants of a masked day on the ledger tell each other beside it [masked 9.3].

The ledger orders digests; data travel here and are believed only by digest, by signature, or, of
the operator, as far as validators and sites can check them.
"""

from typing import Final

import msgspec

from veilgrid.coordination.loop import Ask
from veilgrid.ledger.day.messages import MESSAGES as DAY_MESSAGES
from veilgrid.ledger.day.messages import ClientRecord
from veilgrid.ledger.pbft.messages import digest_of, encode
from veilgrid.ledger.pbft.wal_records import RECORDS as LEDGER_RECORDS
from veilgrid.masked.task import Claim, WorkerSolution, solution_digest

TARIFF: Final = Ask.TARIFF.value
NEAR: Final = Ask.NEAR.value
CHEAPEST: Final = Ask.CHEAPEST.value
VOID: Final = "void"
"""Kind of a step whose answers are not used, because a site was excluded meanwhile."""


class BidDigests(msgspec.Struct, frozen=True, tag="Book"):
    """A site's bid by digests; its own digest is what is bid on the ledger.

    Attributes
    ----------
    near, cheapest
        Digests of H', G', h' with and without penalty; empty for a site without choice.
    linear, rows
        Digests of the registered c' and of the recovery rows.
    """

    site: str
    near: bytes = b""
    cheapest: bytes = b""
    linear: bytes = b""
    rows: bytes = b""

    @property
    def digest(self) -> bytes:
        """What is bid."""
        return digest_of("bid", encode(self))

    def tasked(self, step: int, kind: str, linear: bytes, power: int) -> "Tasked":
        """Return the task that this bid makes of a c' and a power of the penalties."""
        if kind != NEAR:
            return Tasked(step, kind, self.site, self.cheapest, linear)
        other = self.cheapest if power else b""
        return Tasked(step, kind, self.site, self.near, linear, power, other)


class Declared(msgspec.Struct, frozen=True, tag=True):
    """What the operator needs of a site: its demand without choice, and its recovery rows.

    Attributes
    ----------
    demand_p, demand_q : (interval,) doubles
        Of a site without choice; of others what they do uncontrolled.
    rows, offset : (coupling, masked) and (coupling,) doubles
    near, cheapest : (masked,) doubles
        c' of the devices alone, under both quadratic costs.
    costs : currency
        Of its devices when they are uncontrolled, and at the masked solution zero, from which
        masked costs count. Journals of earlier versions lack them.
    """

    book: BidDigests
    demand_p: bytes
    demand_q: bytes
    rows: bytes = b""
    offset: bytes = b""
    near: bytes = b""
    cheapest: bytes = b""
    costs: tuple[float, float] | None = None


class FetchDeclared(msgspec.Struct, frozen=True, tag=True):
    """The operator misses what a site declares."""

    site: str


class FetchBook(msgspec.Struct, frozen=True, tag=True):
    """A validator misses the book of a site."""

    site: str


class Offered(msgspec.Struct, frozen=True, tag=True):
    """Prices and targets of one site, (interval,) doubles, and the c' that follows from them.

    Its penalties are multiplied by ``BALANCE_FACTOR ** power``.
    """

    step: int
    kind: str
    site: str
    price_p: bytes
    price_q: bytes
    target_p: bytes
    target_q: bytes
    linear: bytes
    power: int = 0


class Tasked(msgspec.Struct, frozen=True, tag=True):
    """The c' of one task for workers and validators; ``base`` is the digest of the rest.

    Where ``power`` is not zero, H' follows from that of ``base`` and that of ``cheapest``.
    """

    step: int
    kind: str
    site: str
    base: bytes
    linear: bytes
    power: int = 0
    cheapest: bytes = b""

    @property
    def problems(self) -> tuple[bytes, ...]:
        """Digests of the registered problems that it needs."""
        return (self.base, self.cheapest) if self.power else (self.base,)


class FetchTask(msgspec.Struct, frozen=True, tag=True):
    """Somebody misses the c' of a task."""

    step: int
    site: str


class FetchProblem(msgspec.Struct, frozen=True, tag=True):
    """Somebody misses the H', G', h' with this digest."""

    site: str
    digest: bytes


class ProblemData(msgspec.Struct, frozen=True, tag=True):
    """H', G', h' as doubles; believed by their digest."""

    digest: bytes
    rows: int
    width: int
    octets: bytes


class Solved(msgspec.Struct, frozen=True, tag=True):
    """A worker's signed claim with the solution that it names."""

    site: str
    step: int
    claim: Claim
    variables: bytes
    multipliers: bytes

    @classmethod
    def of(cls, site: str, step: int, submission: WorkerSolution) -> "Solved":
        """Write a submission as it travels."""
        claim, solution = submission
        parts = (part.astype("<i8").tobytes() for part in (solution.y, solution.multipliers))
        return cls(site, step, claim, *parts)

    @property
    def digest(self) -> bytes:
        """Of the solution, whatever the claim says."""
        return solution_digest(self.variables + self.multipliers)


class FetchSolved(msgspec.Struct, frozen=True, tag=True):
    """Somebody misses the solution of a task."""

    step: int
    site: str


class StepReport(msgspec.Struct, frozen=True, tag="Report"):
    """What a step came to; its digest is what validators approve.

    Attributes
    ----------
    demand_p, demand_q, target_p, target_q : (member, interval) doubles
    price_p, price_q, total_p, total_q : (bus, interval) doubles
        Of the last step: prices and net demands of all buses.
    inner : per-unit
        Of the last step: the distance from limits with which the network step gives these prices.
        It lets validators do that step anew, and is no part of what they approve.
    """

    step: int
    kind: str
    members: tuple[str, ...]
    demand_p: bytes = b""
    demand_q: bytes = b""
    target_p: bytes = b""
    target_q: bytes = b""
    price_p: bytes = b""
    price_q: bytes = b""
    total_p: bytes = b""
    total_q: bytes = b""
    rent: float = 0.0
    is_last: bool = False
    inner: float | msgspec.UnsetType = msgspec.UNSET

    @property
    def digest(self) -> bytes:
        """What the ledger holds of it."""
        return digest_of("report", encode(msgspec.structs.replace(self, inner=msgspec.UNSET)))


class FetchReport(msgspec.Struct, frozen=True, tag=True):
    """A validator misses the report of a step."""

    step: int


class Costs(msgspec.Struct, frozen=True, tag=True):
    """What a site's devices cost in the plan, and the site alone, currency."""

    site: str
    own: float
    alone: float


class FetchCosts(msgspec.Struct, frozen=True, tag=True):
    """The operator misses the costs of a site."""

    site: str


BESIDE = (
    BidDigests
    | Declared
    | FetchDeclared
    | FetchBook
    | Offered
    | Tasked
    | FetchTask
    | FetchProblem
    | ProblemData
    | Solved
    | FetchSolved
    | StepReport
    | FetchReport
    | Costs
    | FetchCosts
)
MESSAGES = DAY_MESSAGES | BESIDE
"""The union that crosses the wire of a day."""


# -- what an owner tells its own machine; it crosses no wire --------------------------------------


class AgreedPayments(msgspec.Struct, frozen=True, tag=True):
    """The day is settled by these payments, micro-units by ledger name [masked 9.7]."""

    payments: tuple[tuple[str, int], ...]


class AskCheckpoint(msgspec.Struct, frozen=True, tag=True):
    """The operator is to have what is recorded so far certified."""


# -- records --------------------------------------------------------------------------------------


class MaskSeed(msgspec.Struct, frozen=True, tag="Keyed"):
    """The seed from which a site's mask follows; journals are encrypted."""

    site: str
    seed: bytes


class DeclarationReceived(msgspec.Struct, frozen=True, tag="Known"):
    """The operator has what a site declares."""

    declared: Declared


class Begun(msgspec.Struct, frozen=True, tag=True):
    """The operator began to coordinate without these sites.

    Journals of earlier versions lack ``asks_tariff``. Their days go on as they began: from the
    forecasts, under fixed penalties.
    """

    excluded: tuple[str, ...]
    asks_tariff: bool = False


class AnswersReceived(msgspec.Struct, frozen=True, tag="Taken"):
    """The operator has the answers of a step.

    Attributes
    ----------
    variables : (masked,) doubles
        The accepted masked solutions, to the tariff or near targets, by site.
    site_gap
        Of the cheapest answers: what they would save, currency.
    excluded
        Sites excluded during the step: the answers are not used.
    own_cost
        What the devices of all sites cost under these answers, currency; 0 where it is not known.
    """

    step: int
    kind: str
    variables: dict[str, bytes] = {}
    site_gap: float = msgspec.field(default=0.0, name="regret")
    excluded: tuple[str, ...] = ()
    own_cost: float = 0.0


RECORDS = (
    LEDGER_RECORDS
    | ClientRecord
    | MaskSeed
    | DeclarationReceived
    | Begun
    | AnswersReceived
    | Solved
)
"""The union that journals of a day hold."""


# -- outcomes -------------------------------------------------------------------------------------


class StepEnded(msgspec.Struct, frozen=True, tag=True):
    """A step was approved: what the operator says of it, for a dashboard."""

    step: int
    kind: str
    primal: float
    dual: float


class DayResult(msgspec.Struct, frozen=True, tag=True):
    """How the operator's day ended.

    Attributes
    ----------
    status
        ``converged``, ``iteration_limit`` or ``refused``.
    cost
        Currency; None if a site did not say what its devices cost.
    steps, iterations
        On the ledger, and of the coordination.
    payments
        By bus, micro-units.
    demand_p, demand_q : (bus, interval) doubles
    """

    status: str
    cost: float | None
    steps: int
    iterations: int
    excluded: tuple[str, ...]
    payments: tuple[tuple[str, int], ...]
    costs: tuple[Costs, ...]
    demand_p: bytes
    demand_q: bytes
    is_ac_passed: bool
    vm_min_pu: float
    vm_max_pu: float
    loading_max: float | None
    dropped_workers: tuple[str, ...] = ()


class Closed(msgspec.Struct, frozen=True, tag=True):
    """A participant has seen the day closed."""

    iteration: int
    settlement: bytes
