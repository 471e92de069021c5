"""Each member's totals for a period, computed in plaintext.

Totals are all that a statement needs, and all that billing under MPC reveals. They are
integers in millionths of a kWh or of the currency.

The energy that the community's allocation rule (its *sharing key*) passes from one member's feed-in
to another's import is called *shared*. The *terms* are the public prices, members and key of the
period.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
import numpy as np

from veilgrid.billing.sharing import allocate, price_allocation
from veilgrid.billing.terms import BillingTerms
from veilgrid.grid.network import Floats, Integers

MICRO: Final = 1_000_000


class MeterSeries(msgspec.Struct, frozen=True):
    """One member's net demand by interval in kWh, and how many of the values are estimates."""

    net_kwh: Floats
    estimated_intervals: int = 0


class Totals(msgspec.Struct, frozen=True):
    """One member's totals in millionths.

    Attributes
    ----------
    drawn, fed_in, received, supplied
        The import and the feed-in at the member's meter, and the part of each that was shared.
    drawn_value, received_value
        The value of the energy imported (drawn) and received at the tariff's buying price.
    fed_in_value, supplied_value
        The value of the energy fed in and supplied at the tariff's selling price.
    estimated_intervals
        The number of intervals without a reading. It is not scaled to millionths.
    """

    drawn: int
    fed_in: int
    received: int
    supplied: int
    drawn_value: int
    fed_in_value: int
    received_value: int
    supplied_value: int
    estimated_intervals: int


class Reconciliation(msgspec.Struct, frozen=True):
    """The substation's meter minus the sum of the members, in millionths of a kWh.

    ``absolute`` adds up the magnitudes of the differences by interval, so that energy which is
    reported in the wrong interval does not cancel out. It is ``None`` for a bill under MPC.
    """

    difference: int
    absolute: int | None


class PeriodTotals(msgspec.Struct, frozen=True):
    """The totals of all members, in the order in which the billing terms list them.

    ``missing`` gives the reason for each member whose readings were replaced by an estimate.
    """

    members: tuple[Totals, ...]
    missing: dict[str, str]
    reconciliation: Reconciliation | None = None


def to_micro(values: Floats) -> Integers:
    """Round to whole millionths."""
    return np.rint(np.asarray(values) * MICRO).astype(np.int64)


def compute_totals(
    terms: BillingTerms, readings: Mapping[str, MeterSeries], substation_kwh: Floats | None = None
) -> PeriodTotals:
    """Apply the sharing key and add up the period.

    A member without readings is estimated to import the average of the members with readings in
    each interval, and to feed in nothing.
    """
    presence = terms.membership_mask()
    has_readings = np.array([member.name in readings for member in terms.members])
    net = np.zeros(presence.shape, np.int64)
    for row in np.flatnonzero(has_readings):
        net[row] = to_micro(readings[terms.members[row].name].net_kwh * presence[row])
    average = net.clip(min=0).sum(axis=0) // presence[has_readings].sum(axis=0).clip(min=1)
    net[~has_readings] = average * presence[~has_readings]
    net_kwh = net / MICRO
    allocation = allocate(net_kwh, terms.key, terms.weights()[:, None] * presence)
    charges = price_allocation(net_kwh, allocation, terms.buy, terms.sell, terms.community_price)
    drawn, fed_in = net_kwh.clip(min=0), (-net_kwh).clip(min=0)
    drawn_value, fed_in_value = drawn * terms.buy, fed_in * terms.sell
    series = (
        *(drawn, fed_in, *allocation, drawn_value, fed_in_value),
        *(drawn_value - charges.grid_import, fed_in_value + charges.grid_export),
    )
    estimated = [
        readings[m.name].estimated_intervals if m.name in readings else m.end - m.first
        for m in terms.members
    ]
    table = np.column_stack([*(to_micro(values.sum(axis=1)) for values in series), estimated])
    reconciliation = None
    if substation_kwh is not None:
        differences = to_micro(substation_kwh) - net.sum(axis=0)
        reconciliation = Reconciliation(int(differences.sum()), int(np.abs(differences).sum()))
    missing = {m.name: "missing" for m in terms.members if m.name not in readings}
    return PeriodTotals(tuple(Totals(*row) for row in table.tolist()), missing, reconciliation)
