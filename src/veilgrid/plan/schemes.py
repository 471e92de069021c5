"""The table of schemes: how each coordinates a day, and who sees what."""

from collections.abc import Callable, Mapping
from contextlib import suppress

from veilgrid.coordination.baselines import alone, central
from veilgrid.coordination.loop import plan_exchange
from veilgrid.coordination.neighbour.scheme import NeighbourSettings, plan_neighbour
from veilgrid.coordination.outcome import (
    Coordination,
    Interrupted,
    ProgressSink,
)
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.masked.in_memory import MaskedSettings
from veilgrid.masked.scheme import plan_masked
from veilgrid.masked.variants.masked_consensus import PUBLISHED, plan_masked_published
from veilgrid.masked.variants.plain_ledger import LedgerRun, plan_neighbour_ledger
from veilgrid.sealed.scheme import Incarnation, plan_sealed
from veilgrid.secret import Randomness, SystemRandomness

EXPOSED = {
    "alone": "nothing: nobody plans together",
    "central": "the operator sees every bid, device and load",
    "exchange": "the coordinator sees each site's net demand and cost in every iteration",
    "neighbour": "parents see sums over what hangs below them, of a leaf its own net demand; "
    "all see prices and binding limits",
    "ledger": "everybody who reads the ledger sees every bid, device, load and schedule",
    "neighbour-ledger": "everybody who reads the ledger sees every bid and every iterate",
    "masked": "workers and validators see masked problems, from which schedules, forecasts and "
    "battery sizes can be read (veilgrid audit); the coordinator sees net demands",
    "sealed": "each site sees its own prices; all parties see which limits bind, which way the "
    "exchange goes, total cost and gap; a site's data only if two of the three parties collude",
}
"""Who sees what under each scheme [model 4]."""

_EXPOSED_OTHERWISE = {
    ("masked", "neighbour"): "workers and validators see masked problems, from which schedules, "
    "forecasts and battery sizes can be read (veilgrid audit); parents see their children's net "
    "demands; all see prices and binding limits",
    ("masked", "published"): "workers and validators see masked problems, from which schedules, "
    "forecasts, battery sizes, flows and voltages can be read; neighbours see the copies of the "
    "edge they share",
    ("neighbour", "published"): "neighbours see the copies of the edge they share, flows and "
    "voltage, in every iteration",
}


def exposed(scheme: str, coordination: str | None = None) -> str:
    """Say who sees what under a scheme, coordinated its own way unless told otherwise."""
    return _EXPOSED_OTHERWISE.get((scheme, coordination or ""), EXPOSED[scheme])


Scheme = Callable[..., Coordination]
"""Takes day, limits, start, progress; those in :data:`DRAWING` also ``randomness``."""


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
    return plan_neighbour(day, limits, start=start, progress=progress)


def _ledger(
    day: Day,
    limits: Limits,
    _start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
) -> Coordination:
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
    return plan_neighbour_ledger(day, limits, start, progress, randomness or SystemRandomness())


def _masked(
    day: Day,
    limits: Limits,
    start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
) -> Coordination:
    draw = randomness or SystemRandomness()
    return plan_masked(day, limits, draw, start=start, progress=progress).coordination


def _masked_neighbour(
    day: Day,
    limits: Limits,
    start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
) -> Coordination:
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
    draw = randomness or SystemRandomness()
    return plan_masked_published(day, limits, draw, PUBLISHED, progress=progress).coordination


def _neighbour_published(
    day: Day, limits: Limits, _start: object, progress: ProgressSink | None
) -> Coordination:
    return plan_neighbour(day, limits, PUBLISHED, progress=progress)


def _sealed(
    day: Day,
    limits: Limits,
    start: object,
    progress: ProgressSink | None,
    randomness: Randomness | None = None,
    incarnation: Incarnation | None = None,
    alone: Mapping[int, Floats] | None = None,
) -> Coordination:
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


SCHEMES: dict[str, Scheme] = {
    "alone": _alone,
    "central": _central,
    "ledger": _ledger,
    "neighbour": _neighbour,
    "neighbour-ledger": _neighbour_ledger,
    "exchange": _exchange,
    "masked": _masked,
    "sealed": _sealed,
}

COORDINATIONS: dict[tuple[str, str], Scheme] = {
    ("masked", "neighbour"): _masked_neighbour,
    ("masked", "published"): _masked_published,
    ("neighbour", "published"): _neighbour_published,
}
"""Schemes coordinated in other ways too; ``published`` = edge by edge [coordination 11.2]."""

DRAWING = frozenset({"ledger", "masked", "neighbour-ledger", "sealed"})
"""Schemes that draw keys, masks or shares."""
