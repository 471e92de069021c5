"""The public parameters of a sealed day: network, tariff and fixed-point scales [sealed 2].

All numbers on shares are integers: power in steps of ``2**-32`` per-unit, prices in steps of
``2**-32`` price units, network coefficients in steps of ``2**-30``. What they are rounded from is
the same on every processor (:mod:`.alike`), and parties compare its digest before they share
anything.
"""

import hashlib
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Final

import numpy as np
import numpy.typing as npt

from veilgrid.coordination.deterministic_float import (
    INNER_RADIUS,
    SIDES,
    added,
    power_of_two_above,
    shared_impedance,
)
from veilgrid.coordination.public.float_bytes import octets_of
from veilgrid.errors import invariant
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats

Integers = npt.NDArray[np.int64]

POWER_BITS: Final = 32
"""Binary places of powers and of prices in units."""

FACTOR_BITS: Final = 30
"""Binary places of public factors."""

POWER_MAX: Final = 2**38
"""Bound of a site's power in steps: 64 per-unit."""

STATE_MAX: Final = 2**42
"""Bound of a site's state in steps: where penalties are small, prices make up most of it."""

STATE_SPAN: Final = 2**36
"""Every site may ask for so much, in steps: 16 per-unit."""

STATE_PRICE: Final = 3.0 * 2**10
"""Price units times its inverse penalty that a site may ask for, where that is more."""

PRICE_ACCEPTED_MAX: Final = 2.0**20
"""Price units, beyond anything that rows in force add up to; sites take larger ones for this."""

EXCESS_TOLERANCE: Final = 1e-8
"""Per-unit; rows exceeded by less are kept. Below it lies the rounding of factors."""


COEFFICIENT_MIN: Final = 1e-6
"""Per-unit; rows whose coefficients are all smaller are not scaled: nothing moves them."""


_OF_NETWORK: Final = frozenset(
    {"_injected", "_rows", "_voltage_bounds", "charging_flow", "impedances", "members", "unit"}
)
"""What a register works out of its network and tariff alone."""


@dataclass(frozen=True, kw_only=True)
class Register:
    """The operator's model of network and connections; public to parties and sites.

    Attributes
    ----------
    limits
        Voltage limits and ratings with their planning margin.
    buy, sell : (interval,), currency per per-unit and interval
        Tariff at the substation.
    inverse_penalty_p, inverse_penalty_q : (bus,), >= 0
        Inverse penalties, from the register's rated ranges; 0 = the bus has no flexible device.
    stiffness : (interval,), None = one everywhere
        By which the penalties of all buses are multiplied; always powers of two.
    shadow_price_max : > 0
        Ceiling of a scaled row's shadow price, currency.
    inner : >= 0, per-unit
        Distance kept from limits while iterates still disagree.
    grain : >= 0
        Binary places of prices and shadow prices, of their :data:`POWER_BITS`, that stay shut.
    voltage_limits : (bus,), per-unit of the tree's base, None = unbounded
        Lower and upper limits without any margin, for the AC power flow.
    """

    limits: Limits
    buy: Floats
    sell: Floats
    inverse_penalty_p: Floats
    inverse_penalty_q: Floats
    shadow_price_max: float
    inner: float = 0.0
    voltage_limits: tuple[Floats | None, Floats | None] = (None, None)
    stiffness: Floats | None = None
    grain: int = 0

    def __post_init__(self) -> None:
        invariant(len(self.inverse_penalty_p) == len(self.limits.tree), "one inverse penalty a bus")

    @property
    def bus_count(self) -> int:
        """Number of buses."""
        return len(self.inverse_penalty_p)

    @property
    def interval_count(self) -> int:
        """Number of intervals."""
        return len(self.buy)

    @cached_property
    def state_max(self) -> Integers:
        """Bounds of states in steps, (active then reactive, bus, interval) [sealed 6.6]."""
        inverse_penalty = (
            np.stack([self.inverse_penalty_p, self.inverse_penalty_q])[:, :, np.newaxis]
            * self.softness
        )
        own = np.floor(STATE_PRICE * self.unit * inverse_penalty * 2.0**POWER_BITS)
        bounds = np.where(inverse_penalty > 0.0, np.clip(own, STATE_SPAN, STATE_MAX), STATE_MAX)
        return np.asarray(bounds, dtype=np.int64)

    @cached_property
    def softness(self) -> Floats:
        """By which inverse penalties are multiplied, (interval,)."""
        return np.ones(self.interval_count) if self.stiffness is None else 1.0 / self.stiffness

    def stiffened(self, stiffness: Floats | None) -> "Register":
        """Multiply the penalties given at first by other numbers, (interval,)."""
        return self._but(stiffness=stiffness)

    def voltage_bounds(self, kind: int) -> Floats:
        """Return the bounds (bus, interval) of lower (0) or upper (1) voltage rows, unscaled."""
        if kind not in self._voltage_bounds:
            limits = self.limits
            count = self.bus_count
            own = np.array([self._unscaled(kind * count + bus)[2] for bus in range(count)])
            wide = np.repeat(own[:, np.newaxis], self.interval_count, axis=1)
            if limits.correction is not None:
                wide = wide - limits.correction[kind]
            self._voltage_bounds[kind] = wide
        return self._voltage_bounds[kind]

    @cached_property
    def _voltage_bounds(self) -> dict[int, Floats]:
        return {}

    def tightened(self, inner: float) -> "Register":
        """Keep an inner distance from limits, per-unit."""
        return self._but(inner=inner)

    def grained(self, grain: int) -> "Register":
        """Let prices open in coarser or finer steps, which no matrix depends on."""
        return self if grain == self.grain else self._but(grain=grain)

    def _but(self, **changes: Any) -> "Register":
        """Return this register with other rules; what follows from network and tariff is kept."""
        other = replace(self, **changes)
        kept = {name: own for name, own in self.__dict__.items() if name in _OF_NETWORK}
        other.__dict__.update(kept, prepared=self.prepared, responses=self.responses)
        return other

    @cached_property
    def reach(self) -> float:
        """What all sites together move by, in the metric, where every price moves by one unit."""
        return self.unit * float(added(self.inverse_penalty_p)) * float(added(self.softness))

    def without(self, bus: int) -> "Register":
        """Treat a bus as one without choice."""
        inverse_penalty_p, inverse_penalty_q = (
            self.inverse_penalty_p.copy(),
            self.inverse_penalty_q.copy(),
        )
        inverse_penalty_p[bus] = inverse_penalty_q[bus] = 0.0
        return replace(
            self, inverse_penalty_p=inverse_penalty_p, inverse_penalty_q=inverse_penalty_q
        )

    @cached_property
    def charging_flow(self) -> Floats:
        """Reactive power that line charging sends up each branch, (branch,), per-unit."""
        return added(self.members * self._injected)

    @cached_property
    def _injected(self) -> Floats:
        """Reactive power of line charging and shunts at each bus, (bus,), per-unit."""
        tree = self.limits.tree
        return np.asarray(tree.shunt_pu * (tree.slack_voltage_pu * tree.slack_voltage_pu))

    @cached_property
    def unit(self) -> float:
        """Price unit: the power of two above the highest tariff; one where energy is free."""
        highest = float(np.max(np.maximum(np.abs(self.buy), np.abs(self.sell))))
        return power_of_two_above(max(highest, 1e-6)) if highest > 0.0 else 1.0

    @cached_property
    def members(self) -> Floats:
        """(branch, bus): one where the bus lies behind the branch."""
        return np.asarray(self.limits.tree.subtree.toarray(), dtype=np.float64)

    @cached_property
    def impedances(self) -> tuple[Floats, Floats]:
        """Twice the resistance and the reactance that two buses' paths share, (bus, bus) each."""
        tree = self.limits.tree
        first, second = (
            shared_impedance(tree.parent, tree.order, self.members, own)
            for own in (tree.resistance_pu, tree.reactance_pu)
        )
        return first, second

    def _unscaled(self, number: int) -> tuple[Floats, Floats, float]:
        """Return a row of :class:`Limits` as every processor computes it: ``a_p, a_q, bound``."""
        limits, tree = self.limits, self.limits.tree
        kind, bus = divmod(number, self.bus_count)
        if kind < 2:
            limit = (limits.squared_min, limits.squared_max)[kind]
            invariant(limit is not None, "a row exists only where its limit does")
            sign = 1.0 if kind == 0 else -1.0
            active, reactive = (sign * own[bus] for own in self.impedances)
            bound = sign * (tree.slack_voltage_pu * tree.slack_voltage_pu - float(limit or 0.0))
        else:
            cosine, sine = SIDES[kind - 2]
            active, reactive = cosine * self.members[bus], sine * self.members[bus]
            bound = float(tree.rating_pu[bus]) * INNER_RADIUS
        return active, reactive, bound + float(added(reactive * self._injected))

    def row(self, number: int) -> tuple[Floats, Floats, float, float]:
        """Return a row scaled to largest coefficient one: ``a_p, a_q, bound, factor``.

        One that hardly anything moves, behind a branch without impedance, stays as it is.
        """
        if number not in self._rows:
            active, reactive, bound = self._unscaled(number)
            largest = float(max(np.abs(active).max(), np.abs(reactive).max()))
            scale = largest if largest > COEFFICIENT_MIN else 1.0
            self._rows[number] = (active / scale, reactive / scale, bound / scale, scale)
        return self._rows[number]

    def bound(self, number: int, interval: int) -> float:
        """Return a scaled row's bound in an interval."""
        _, _, bound, scale = self.row(number)
        return bound - self.limits.narrowing(number, interval) / scale

    @cached_property
    def _rows(self) -> dict[int, tuple[Floats, Floats, float, float]]:
        return {}

    @cached_property
    def digest(self) -> bytes:
        """What all parties have to compute with alike: network, tariff, penalties and limits."""
        tree, limits = self.limits.tree, self.limits
        voltages = [
            self.voltage_bounds(kind)
            for kind, limit in enumerate((limits.squared_min, limits.squared_max))
            if limit is not None
        ]
        scalars = [self.unit, self.grain, self.inner, self.shadow_price_max, tree.slack_voltage_pu]
        scalars += [float(one is not None) for one in self.voltage_limits]
        parts = [
            np.array(scalars),
            *(self.buy, self.sell, self.softness, self.inverse_penalty_p, self.inverse_penalty_q),
            *(tree.parent, tree.resistance_pu, tree.reactance_pu, tree.charging_pu),
            *(tree.base_pu, tree.conductance_pu, tree.susceptance_pu),
            *(tree.rating_pu, *(limits.correction or ()), *voltages, *self.impedances),
            *(one for one in self.voltage_limits if one is not None),
        ]
        found = hashlib.sha256()
        for part in parts:
            found.update(octets_of(part))
        return found.digest()

    @cached_property
    def responses(self) -> dict[object, Floats]:
        """What rows move under the penalties given at first, as far as that was asked for."""
        return {}

    @cached_property
    def prepared(self) -> dict[object, Any]:
        """What may be asked for again; keys name the stiffness and distance that it is for."""
        return {}


def factors(values: Floats) -> Integers:
    """Round public factors to :data:`FACTOR_BITS` binary places."""
    scaled = np.rint(np.asarray(values) * 2.0**FACTOR_BITS)
    invariant(bool(np.all(np.abs(scaled) < 2.0**62)), "public factors fit 62 bits")
    return np.asarray(scaled, dtype=np.int64)


def power_steps(values: Floats) -> Integers:
    """Round powers or prices in units to :data:`POWER_BITS` binary places."""
    return np.asarray(np.rint(np.asarray(values) * 2.0**POWER_BITS), dtype=np.int64)
