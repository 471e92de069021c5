"""Allocate a community's feed-in to its consumers, and price the allocation.

The allocation rule is called the *sharing key*. In each interval ``c_i`` is a member's import,
``g_i`` its feed-in, ``C`` and ``G`` their sums, and ``k_i`` its agreed fraction (*share*) of the
feed-in; the shares sum to one. A member receives this much *shared energy*:

========  ==========================================================================
static    ``min(c_i, k_i G)``
pro-rata  ``c_i min(1, G / C)``
hybrid    the static amount, then the remaining feed-in in proportion to unmet demand
repeated  ``min(c_i, x k_i)`` with the largest ``x`` that the feed-in covers (water-filling)
========  ==========================================================================

Producers supply the shared energy in proportion to their feed-in.
"""

from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

import numpy as np
from numpy.typing import ArrayLike

from veilgrid.grid.network import Floats

SharingKey = Literal["pro-rata", "static", "hybrid", "repeated"]
SHARING_KEYS: Final[tuple[SharingKey, ...]] = ("pro-rata", "static", "hybrid", "repeated")


class Allocation(NamedTuple):
    """Shared energy in kWh, with shape (members, intervals). Neither array is negative."""

    received_kwh: Floats
    supplied_kwh: Floats


@dataclass(frozen=True, kw_only=True)
class Charges:
    """Energy charges in currency, with shape (members, intervals). Credits are negative.

    Attributes
    ----------
    grid_import, grid_export
        The energy that is not shared, at the tariff's buying and selling price.
    received, supplied
        The shared energy at the community price, which members pay each other for it.
    stand_alone
        The cost of the same readings at the tariff, without any sharing.
    """

    grid_import: Floats
    grid_export: Floats
    received: Floats
    supplied: Floats
    stand_alone: Floats

    @property
    def total(self) -> Floats:
        """Each member's cost of energy in each interval."""
        return self.grid_import + self.grid_export + self.received + self.supplied


def allocate(
    net_kwh: ArrayLike, key: str = "pro-rata", shares: ArrayLike | None = None
) -> Allocation:
    """Allocate the feed-in of each interval to the members that import energy in it.

    Parameters
    ----------
    net_kwh : (members, intervals)
        Net demand; feed-in is negative.
    key
        One of ``SHARING_KEYS``.
    shares : (members,) or (members, intervals)
        Non-negative weights, which are scaled to sum to one in each interval. The default is
        equal shares. The pro-rata key does not use them.

    Raises
    ------
    ValueError
        If the key is unknown, or an array has the wrong shape or an invalid value.
    """
    net = np.asarray(net_kwh, dtype=np.float64)
    if key not in SHARING_KEYS:
        raise ValueError(f"unknown sharing key {key!r}; choose one of {', '.join(SHARING_KEYS)}")
    if net.ndim != 2 or not np.isfinite(net).all():
        raise ValueError("net_kwh must be a finite array with shape (members, intervals)")
    imported, fed_in = np.maximum(net, 0.0), np.maximum(-net, 0.0)
    return allocate_flows(imported, fed_in, key, normalise_shares(shares, net.shape))


def allocate_flows(imported: Floats, fed_in: Floats, key: str, fractions: Floats) -> Allocation:
    """Allocate separate series of import and feed-in, each with shape (meters, intervals).

    ``fractions`` are the meters' parts of the feed-in. They may add up to less than one.
    """
    generation = fed_in.sum(axis=0)
    if key == "pro-rata":
        received = _share_pro_rata(imported, generation)
    elif key == "repeated":
        received = _share_repeatedly(imported, generation, fractions)
    else:
        received = np.minimum(imported, fractions * generation)
        if key == "hybrid":
            remaining = np.maximum(generation - received.sum(axis=0), 0.0)
            received = np.minimum(
                received + _share_pro_rata(imported - received, remaining), imported
            )
    return Allocation(received, _share_pro_rata(fed_in, received.sum(axis=0)))


def price_allocation(
    net_kwh: ArrayLike,
    allocation: Allocation,
    buy: ArrayLike,
    sell: ArrayLike,
    community_price: ArrayLike,
) -> Charges:
    """Price shared energy at the community price and all other energy at the tariff.

    Prices are in currency per kWh: scalars, or arrays with shape (intervals,) or
    (members, intervals).
    """
    net = np.asarray(net_kwh, dtype=np.float64)
    imported, fed_in = np.maximum(net, 0.0), np.maximum(-net, 0.0)
    buy, sell, community = (np.asarray(p, dtype=np.float64) for p in (buy, sell, community_price))
    return Charges(
        grid_import=(imported - allocation.received_kwh) * buy,
        grid_export=-(fed_in - allocation.supplied_kwh) * sell,
        received=allocation.received_kwh * community,
        supplied=-allocation.supplied_kwh * community,
        stand_alone=imported * buy - fed_in * sell,
    )


def normalise_shares(shares: ArrayLike | None, shape: tuple[int, ...]) -> Floats:
    """Return shares of the given shape that sum to one, or to zero where no member has any."""
    weights = np.ones(shape[0]) if shares is None else np.asarray(shares, dtype=np.float64)
    if weights.shape not in (shape[:1], shape):
        raise ValueError("shares must have shape (members,) or (members, intervals)")
    if not np.isfinite(weights).all() or (weights < 0).any():
        raise ValueError("shares must be finite and not negative")
    weights = weights[:, None] if weights.ndim == 1 else weights
    return np.broadcast_to(_divide(weights, weights.sum(axis=0)), shape)


def _divide(numerator: Floats, denominator: Floats) -> Floats:
    """Divide, with a result of zero where the denominator is zero."""
    result = np.zeros(np.broadcast_shapes(numerator.shape, denominator.shape))
    return np.divide(numerator, denominator, out=result, where=denominator > 0)


def _share_pro_rata(demands: Floats, available: Floats) -> Floats:
    """Meet the same fraction of every demand, as far as the available energy goes."""
    total = demands.sum(axis=0)
    return demands * _divide(np.minimum(available, total), total)


def _share_repeatedly(imported: Floats, generation: Floats, fractions: Floats) -> Floats:
    """Return the limit of repeating the static key among the members with unmet demand.

    Each pass meets the whole demand of at least one more member in an interval or leaves it
    unchanged, so the loop ends after at most one pass for each member.
    """
    is_covered = np.zeros(imported.shape, dtype=bool)
    while True:
        remaining = np.maximum(generation - (imported * is_covered).sum(axis=0), 0.0)
        uncovered_shares = fractions * ~is_covered
        offered = _divide(uncovered_shares, uncovered_shares.sum(axis=0)) * remaining
        newly_covered = (uncovered_shares > 0) & (imported <= offered)
        if not newly_covered.any():
            return np.where(is_covered, imported, offered)
        is_covered |= newly_covered
