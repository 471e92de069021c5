"""What a sealed day cannot do, found out before it begins."""

from typing import Final

from veilgrid.coordination.integer_choices import must_choose_before_bidding
from veilgrid.errors import Finding, InputError
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import INNER_RADIUS, Limits
from veilgrid.scenario.scenario import Scenario

SIZE_MAX: Final = 500_000
"""Buses times intervals; for each a party keeps some 27 kB until the certificate is checked."""


def check_size(day: Day | Scenario) -> None:
    """Raise :class:`InputError` for a day that would take a party tens of gigabytes."""
    buses, intervals = len(day.network.buses), day.horizon.interval_count
    if buses * intervals > SIZE_MAX:
        problem = f"has {buses:,} buses; sealed plans {SIZE_MAX // intervals:,} at most"
        advice = "plan its feeders one by one, or by --scheme exchange"
        raise InputError([Finding(day.name, f"{problem} over {intervals} intervals", advice)])


def shortcomings(day: Day) -> list[str]:
    """Return where the plan of this day may cost more than that of other schemes."""
    found = []
    if len(Limits.of(day.network).rated):
        found.append(f"sealed uses ratings to between {100 * INNER_RADIUS:.1f} and 100 %")
    if any(must_choose_before_bidding(site, day.sell) for site in day.sites):
        found.append(
            "under sealed each site chooses alone when devices are off and which way batteries "
            "go; the certificate bounds what that costs"
        )
    if day.has_phases:
        found.append("sealed keeps the fuse of each phase, but plans with the balanced power flow")
    return found
