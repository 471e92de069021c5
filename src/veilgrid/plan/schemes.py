"""One record for each scheme: how it coordinates a day, and who sees what.

Each solver imports its protocol when it is called, so that a run loads only the scheme it uses.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from veilgrid.coordination.baselines import alone, central
from veilgrid.coordination.loop import plan_exchange
from veilgrid.coordination.outcome import (
    Coordination,
    Interrupted,
    ProgressSink,
)
from veilgrid.errors import Finding, InputError
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.plan.integer_choices import Choosing
from veilgrid.secret import Randomness, SystemRandomness
from veilgrid.tables.reader import meant

if TYPE_CHECKING:
    from veilgrid.sealed.scheme import Incarnation

Solver = Callable[..., Coordination]
"""Coordinates the convex part of a day. Its arguments are day, limits, start and progress."""


class Variant(NamedTuple):
    """Another way to coordinate a scheme, with what it exposes."""

    solve: Solver
    exposed: str


@dataclass(frozen=True, kw_only=True)
class Scheme:
    """Everything that differs between schemes. Calling a scheme calls its solver.

    Attributes
    ----------
    exposed
        Who sees what [model 4].
    coordination
        The iteration that it runs; ``None`` if it solves one problem for all.
    variants
        Other coordinations, by name; ``published`` is consensus ADMM [coordination 11.2].
    choosing
        When sites make their integer decisions.
    is_randomised
        Whether it draws keys, masks or shares; its solver then also takes ``randomness``.
    is_joint
        Whether sites plan together. Otherwise the network's limits play no part.
    uses_mpc
        Whether a committee runs it on secret shares. Its solver then checks the balanced power flow
        and narrows limits itself, can resume a run, and takes the sites' stand-alone plans.
    """

    name: str
    solve: Solver
    exposed: str
    coordination: str | None = None
    variants: Mapping[str, Variant] = field(default_factory=dict)
    choosing: Choosing = Choosing.AFTERWARDS
    is_randomised: bool = False
    is_joint: bool = True
    uses_mpc: bool = False

    @property
    def is_replanned(self) -> bool:
        """Whether the pipeline plans again after a plan fails the AC power flow."""
        return self.is_joint and not self.uses_mpc

    def __call__(self, *arguments: Any, **options: Any) -> Coordination:
        """Coordinate a day; see :data:`Solver`."""
        return self.solve(*arguments, **options)


def scheme_named(name: str, coordination: str | None = None) -> Scheme:
    """Return a scheme, or the variant of it that has another coordination.

    Raises
    ------
    InputError
        There is no such scheme or variant.
    """
    if name not in SCHEMES:
        advice = meant(name, SCHEMES) or f"one of {', '.join(SCHEMES)}"
        raise InputError([Finding("scheme", f"is {name!r}, no scheme is called so", advice)])
    scheme = SCHEMES[name]
    if coordination is None:
        return scheme
    if coordination not in scheme.variants:
        others = ", ".join(scheme.variants)
        advice = f"one of {others}, or leave it out" if others else "leave it out"
        problem = f"is {coordination!r}, {name} is not coordinated in this way"
        raise InputError([Finding("coordination", problem, advice)])
    return replace(scheme, coordination=coordination, **scheme.variants[coordination]._asdict())


def exposed(scheme: str, coordination: str | None = None) -> str:
    """Return who sees what under a scheme or one of its variants."""
    own = SCHEMES[scheme]
    return own.variants.get(coordination or "", own).exposed


def _central(
    day: Day, limits: Limits, _start: object, progress: ProgressSink | None
) -> Coordination:
    outcome = central(day, limits)
    if progress is not None and outcome.history:
        with suppress(Interrupted):  # the one solve is done; there is nothing to cut short
            progress(outcome.history[-1])
    return outcome


def _alone(
    day: Day, _limits: Limits, _start: object, _progress: ProgressSink | None
) -> Coordination:
    return alone(day)


def _exchange(
    day: Day, limits: Limits, start: object, progress: ProgressSink | None
) -> Coordination:
    return plan_exchange(day, limits, start=start, progress=progress)


def _neighbour(
    day: Day, limits: Limits, start: object, progress: ProgressSink | None
) -> Coordination:
    from veilgrid.coordination.neighbour.scheme import plan_neighbour

    return plan_neighbour(day, limits, start=start, progress=progress)


def _ledger(
    day: Day,
    limits: Limits,
    _start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
) -> Coordination:
    from veilgrid.masked.variants.plain_ledger import LedgerRun

    run = LedgerRun(randomness=randomness or SystemRandomness(), is_recorded=True)
    outcome = run.run(day, limits)
    if progress is not None and outcome.history:
        with suppress(Interrupted):
            progress(outcome.history[-1])
    return outcome


def _neighbour_ledger(
    day: Day,
    limits: Limits,
    start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
) -> Coordination:
    from veilgrid.masked.variants.plain_ledger import plan_neighbour_ledger

    return plan_neighbour_ledger(day, limits, start, progress, randomness or SystemRandomness())


def _masked(
    day: Day,
    limits: Limits,
    start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
) -> Coordination:
    from veilgrid.masked.scheme import plan_masked

    draw = randomness or SystemRandomness()
    return plan_masked(day, limits, draw, start=start, progress=progress).coordination


def _masked_neighbour(
    day: Day,
    limits: Limits,
    start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
) -> Coordination:
    from veilgrid.coordination.neighbour.scheme import NeighbourSettings
    from veilgrid.masked.in_memory import MaskedSettings
    from veilgrid.masked.scheme import plan_masked

    draw = randomness or SystemRandomness()
    settings = MaskedSettings(exchange=NeighbourSettings())
    return plan_masked(day, limits, draw, settings, start, progress).coordination


def _masked_published(
    day: Day,
    limits: Limits,
    _start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
) -> Coordination:
    from veilgrid.masked.variants.masked_consensus import PUBLISHED, plan_masked_published

    draw = randomness or SystemRandomness()
    return plan_masked_published(day, limits, draw, PUBLISHED, progress=progress).coordination


def _neighbour_published(
    day: Day, limits: Limits, _start: object, progress: ProgressSink | None
) -> Coordination:
    from veilgrid.coordination.neighbour.scheme import plan_neighbour
    from veilgrid.masked.variants.masked_consensus import PUBLISHED

    return plan_neighbour(day, limits, PUBLISHED, progress=progress)


def _sealed(
    day: Day,
    limits: Limits,
    start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
    incarnation: "Incarnation | None" = None,
    alone: Mapping[int, Floats] | None = None,
) -> Coordination:
    from veilgrid.sealed.scheme import plan_sealed

    draw = randomness or SystemRandomness()
    return plan_sealed(
        day,
        limits,
        randomness=draw,
        progress=progress,
        is_recorded=True,
        start=start,
        incarnation=incarnation,
        alone=alone,
    )


_MASKED_PROBLEMS = "workers and validators see masked problems, from which schedules, forecasts"

SCHEMES: dict[str, Scheme] = {
    scheme.name: scheme
    for scheme in (
        Scheme(
            name="alone",
            solve=_alone,
            exposed="nothing: nobody plans together",
            choosing=Choosing.ALONE,
            is_joint=False,
        ),
        Scheme(
            name="central",
            solve=_central,
            exposed="the operator sees every bid, device and load",
            choosing=Choosing.TOGETHER,
        ),
        Scheme(
            name="ledger",
            solve=_ledger,
            exposed="everybody who reads the ledger sees every bid, device, load and schedule",
            choosing=Choosing.BEFORE,
            is_randomised=True,
        ),
        Scheme(
            name="neighbour",
            solve=_neighbour,
            exposed="parents see sums over what hangs below them, of a leaf its own net demand; "
            "all see prices and binding limits",
            coordination="neighbour",
            variants={
                "published": Variant(
                    _neighbour_published,
                    "neighbours see the copies of the edge they share, flows and voltage, in every "
                    "iteration",
                )
            },
        ),
        Scheme(
            name="neighbour-ledger",
            solve=_neighbour_ledger,
            exposed="everybody who reads the ledger sees every bid and every iterate",
            coordination="neighbour",
            choosing=Choosing.BEFORE,
            is_randomised=True,
        ),
        Scheme(
            name="exchange",
            solve=_exchange,
            exposed="the coordinator sees each site's net demand and cost in every iteration",
            coordination="exchange",
        ),
        Scheme(
            name="masked",
            solve=_masked,
            exposed=f"{_MASKED_PROBLEMS} and battery sizes can be read (veilgrid audit); the "
            "coordinator sees net demands",
            coordination="exchange",
            variants={
                "neighbour": Variant(
                    _masked_neighbour,
                    f"{_MASKED_PROBLEMS} and battery sizes can be read (veilgrid audit); parents "
                    "see their children's net demands; all see prices and binding limits",
                ),
                "published": Variant(
                    _masked_published,
                    f"{_MASKED_PROBLEMS}, battery sizes, flows and voltages can be read; "
                    "neighbours see the copies of the edge they share",
                ),
            },
            is_randomised=True,
        ),
        Scheme(
            name="sealed",
            solve=_sealed,
            exposed="each site sees its own prices; all parties see which limits bind, which way "
            "the exchange goes, total cost and gap; a site's data only if two of the three parties "
            "collude",
            coordination="exchange",
            choosing=Choosing.BIDDING,
            is_randomised=True,
            uses_mpc=True,
        ),
    )
}
