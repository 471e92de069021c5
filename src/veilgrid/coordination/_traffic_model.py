"""A formula for the traffic of scheme ``exchange``; these messages are sized but never sent.

See [coordination 10].
"""

import msgspec

from veilgrid.coordination.outcome import RunStatus
from veilgrid.grid.day import Day


class Offer(msgspec.Struct, frozen=True, tag=True):
    """What the coordinator sends to a site: (interval,) arrays of float64.

    ``powers`` (interval,) are signed octets: to these powers of
    :data:`veilgrid.coordination.anderson.BALANCE_FACTOR` the site's penalties are multiplied.
    """

    iteration: int
    price_p: bytes
    price_q: bytes
    target_p: bytes
    target_q: bytes
    powers: bytes


class DemandAnswer(msgspec.Struct, frozen=True, tag="Answer"):
    """What a site sends back: (interval,) arrays of float64, and what its own devices cost."""

    iteration: int
    demand_p: bytes
    demand_q: bytes
    cost: float


class GapRequest(msgspec.Struct, frozen=True, tag="Check"):
    """Asks a site how far its last answer is from its cheapest one at these prices alone."""

    iteration: int
    price_p: bytes
    price_q: bytes


class SiteGap(msgspec.Struct, frozen=True, tag=True):
    """What a site would save by its cheapest answer, currency, >= 0; sums to the sites' gap."""

    iteration: int
    amount: float


class EndOfRun(msgspec.Struct, frozen=True, tag="Close"):
    """Ends a run. ``iteration`` names the receiver's answer that is in the plan, -1 = none."""

    iteration: int
    status: str


Message = Offer | DemandAnswer | GapRequest | SiteGap | EndOfRun


def traffic(
    day: Day,
    status: RunStatus,
    iterations: int,
    checked: list[int],
    *,
    are_limits_absent: bool,
) -> tuple[int, int]:
    """Estimate the messages and bytes of a run between separate participants [coordination 10].

    Parameters
    ----------
    day
        What was planned.
    status
        How it ended.
    iterations, checked
        How many there were, and those whose plan was certified.
    are_limits_absent
        Then reactive parts stay empty.
    """
    part = bytes(8 * day.interval_count)
    other = b"" if are_limits_absent else part
    powers = bytes(day.interval_count)
    flexible, count = len(day.flexible), len(day.sites)
    sent: list[tuple[int, Message]] = [(count - flexible, DemandAnswer(0, part, other, 0.0))]
    for iteration in range(1, iterations + 1):
        if iteration > 1:  # First answers are to the tariff and need no offer.
            sent.append((flexible, Offer(iteration, part, other, part, other, powers)))
        sent.append((flexible, DemandAnswer(iteration, part, other, 0.0)))
    for iteration in checked:
        sent += [
            (flexible, GapRequest(iteration, part, other)),
            (flexible, SiteGap(iteration, 0.0)),
        ]
    sent.append((count - flexible, EndOfRun(0, status)))
    sent.append((flexible, EndOfRun(iterations, status)))
    return (
        sum(number for number, _ in sent),
        sum(number * len(msgspec.msgpack.encode(message)) for number, message in sent),
    )
