"""Turn a site's day-ahead plan into a policy: the value of stored energy in every interval.

A plan holds for one forecast only. To act on what really happens, each store (a battery, a car or a
thermal store) needs to know what a unit of energy is worth later. That value comes from stochastic
dynamic programming over samples of the forecast error. In each sample the store faces its share of
the community's net import: it pays ``buy`` for moving the community into import and earns ``sell``
for moving it into export. With equal batteries this is the optimal policy of one large battery at
the substation.

A site is the load and devices of one bus, and a *group* is one quantity of a device, such as its
charging power. A site needs its own model, plan and error samples, the tariff, and one vector of
community sums (:func:`day_ahead_contribution`).
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import numpy as np

from veilgrid.control.model import SiteModel, Store
from veilgrid.grid.contract import Charges, charges_of
from veilgrid.grid.day import Day
from veilgrid.grid.network import Floats
from veilgrid.scenario.scenario import Scenario

ENERGY_LEVEL_COUNT: Final = 21
"""Number of energy levels at which the value of a store is computed."""

CAPACITY_HOURS_MAX: Final = 2.0
"""Stores share the community's imbalance by capacity, counted up to this many hours of power."""

HEAT_RESERVE_FACTOR: Final = 1.25
"""A store keeps enough energy for a demand that is this multiple of the forecast."""

LIMIT_PENALTY: Final = 10.0
"""Cost of exceeding a limit of the site, as a multiple of the highest price."""


@dataclass(frozen=True, kw_only=True)
class SiteTerms:
    """A site's prices and limits. Prices are per per-unit of power held for one interval.

    Attributes
    ----------
    buy, sell : (interval,)
        The tariff at the substation.
    import_price, export_price : (interval,)
        The charges of the site's contract for each unit that passes its meter.
    lower, upper : (interval,), per-unit
        Limits on the site's net demand from its connection and its operating envelope.
    peak_price, peak_reached
        The charge on the highest import, and the import that is already paid for.
    """

    buy: Floats
    sell: Floats
    import_price: Floats
    export_price: Floats
    lower: Floats
    upper: Floats
    peak_price: float = 0.0
    peak_reached: float = 0.0

    @classmethod
    def of(
        cls, buy: Floats, sell: Floats, charges: Charges | None, hours: float, base_mva: float
    ) -> "SiteTerms":
        """Combine the tariff of a :class:`~veilgrid.grid.day.Day` with a site's contract."""
        zeros = np.zeros(len(buy))
        charges = charges or Charges(import_price=zeros, export_price=zeros)
        return cls(
            buy=buy,
            sell=sell,
            import_price=charges.import_price * (hours * base_mva),
            export_price=charges.export_price * (hours * base_mva),
            lower=zeros - charges.export_max_mw / base_mva,
            upper=zeros + charges.import_max_mw / base_mva,
            peak_price=charges.peak_price * base_mva,
            peak_reached=charges.peak_reached_mw / base_mva,
        )

    def with_limits(self, lower: Floats, upper: Floats) -> "SiteTerms":
        """Add limits on the net demand; those of the site's connection take precedence."""
        lower, upper = (np.clip(limit, self.lower, self.upper) for limit in (lower, upper))
        return replace(self, lower=lower, upper=upper)

    @property
    def surplus_price(self) -> Floats:
        """The value of surplus generation, which is curtailed rather than sold at a loss."""
        return np.asarray(np.minimum(np.maximum(self.sell, 0.0), self.buy))


def site_terms(scenario: Scenario, day: Day) -> list[SiteTerms]:
    """Return the prices and the connection limits of each bus."""
    names = [str(site.name) for site in day.sites]
    return [
        SiteTerms.of(day.buy, day.sell, charges, day.horizon.hours, day.network.base_mva)
        for charges in charges_of(scenario.contracts, names, scenario.buy, scenario.sell)
    ]


class EnergyCost(NamedTuple):
    """The expected cost of a horizon, up to a constant, for some initial energies of a store."""

    levels: Floats
    costs: Floats


@dataclass(frozen=True)
class StoreValue:
    """The value of the energy that a store holds at the end of each interval.

    Attributes
    ----------
    levels : (interval, level)
        A grid over the energies from which the store can still meet all its later obligations.
    marginal : (interval, level - 1)
        The value of one more unit of energy between two levels.
    """

    levels: Floats = field(repr=False)
    marginal: Floats = field(repr=False)


@dataclass(frozen=True, kw_only=True)
class Policy:
    """The control policy of a site between two plans.

    Attributes
    ----------
    plan : (group, interval)
        The planned set-points.
    values
        One entry for each store of the site's model.
    initial_energy_costs
        For each stationary store, how the cost of the horizon depends on its initial energy.
    planned_peak : per-unit
        The import up to which the plan accepts the peak charge.
    is_damped
        If true, batteries respond gradually to prices between ``sell`` and ``buy``. With short
        intervals, an exact response would make similar batteries take turns at full power.
    """

    terms: SiteTerms
    plan: Floats = field(repr=False)
    values: tuple[StoreValue, ...] = field(repr=False)
    initial_energy_costs: Mapping[str, EnergyCost] = field(default_factory=dict, repr=False)
    planned_peak: float = math.inf
    is_damped: bool = False


def day_ahead_contribution(model: SiteModel, plan: Floats, errors: Floats, hours: float) -> Floats:
    """Return the site's summand of the day-ahead sums, (sample + 1, interval), per-unit.

    The first rows are the planned net demand before curtailment plus each error sample. The last
    row is the site's storage capacity.
    """
    capacity = sum((_capacity(model, store, hours) for store in model.stores), 0.0 * model.load_p)
    return np.vstack([_net_samples(model, plan, errors), capacity])


def make_policy(
    model: SiteModel,
    plan: Floats,
    errors: Floats,
    sums: Floats,
    terms: SiteTerms,
    hours: float,
    final_costs: Mapping[str, EnergyCost] | None = None,
) -> Policy:
    """Value the energy in each store of a site.

    Parameters
    ----------
    model
        The site with its forecasts.
    plan : (group, interval)
        Its planned set-points.
    errors : (sample, interval), per-unit
        Error samples of its net demand.
    sums : (sample + 1, interval)
        The sum of :func:`day_ahead_contribution` over all sites. A site that passes its own
        contribution optimises for its own meter.
    terms
        Its prices and limits.
    hours
        Length of an interval.
    final_costs
        The ``initial_energy_costs`` of the horizon that follows. Without them, energy that is left
        at the end has no value.
    """
    net_samples = _net_samples(model, plan, errors)
    peak = max(terms.peak_reached, float(model.net_demand(plan)[0].max()))
    peak = peak if terms.peak_price > 0.0 else math.inf
    values, initial_energy_costs = [], {}
    for store in model.stores:
        capacity = _capacity(model, store, hours)
        share = np.divide(capacity, sums[-1], out=np.zeros_like(capacity), where=sums[-1] > 0.0)
        planned = plan[store.charge] - (0.0 if store.discharge is None else plan[store.discharge])
        balancing = planned - np.minimum(share, 1.0) * sums[:-1]
        cost = _StageCost(model, store, terms, balancing, planned - net_samples, peak)
        final = None if store.has_window else (final_costs or {}).get(store.device)
        value, initial_energy_cost = _compute_store_value(model, store, plan, cost, final)
        values.append(value)
        if not store.has_window:
            initial_energy_costs[store.device] = initial_energy_cost
    return Policy(
        terms=terms,
        plan=plan,
        values=tuple(values),
        initial_energy_costs=initial_energy_costs,
        planned_peak=peak,
        is_damped=hours < 0.25,
    )


def _net_samples(model: SiteModel, plan: Floats, errors: Floats) -> Floats:
    return np.asarray(model.net_demand(plan)[0] - model.curtailment(plan) + errors)


def _capacity(model: SiteModel, store: Store, hours: float) -> Floats:
    """Return the electrical energy with which a store can balance deviations, (interval,)."""
    power = (model.upper - model.lower)[store.groups].sum(axis=0)
    usable_energy = float(store.upper.max() - store.lower.min())
    return np.asarray(
        np.minimum(usable_energy * hours / store.charge_gain, CAPACITY_HOURS_MAX * power)
    )


class _StageCost:
    """The cost of a store's power in one interval, for each error sample.

    ``balancing`` and ``site_balancing`` (sample, interval) are the powers at which the community's
    net import and the site's own net demand are zero.
    """

    def __init__(
        self,
        model: SiteModel,
        store: Store,
        terms: SiteTerms,
        balancing: Floats,
        site_balancing: Floats,
        peak: float,
    ) -> None:
        self.model, self.store, self.terms = model, store, terms
        self.balancing, self.site_balancing = balancing, site_balancing
        self.sell = terms.surplus_price
        self.spread = terms.buy - self.sell
        self.upper = np.minimum(terms.upper, peak)
        self.curtailable = (model.upper - model.lower)[model.renewable].sum(axis=0)
        self.penalty = LIMIT_PENALTY * float(np.abs([terms.buy, terms.sell]).max())
        self.has_fees = bool(terms.import_price.any() or terms.export_price.any())
        self.is_limited = bool(np.isfinite([terms.lower, self.upper]).any())
        groups = store.groups
        self.has_cycling_cost = bool(model.linear[groups].any() or model.quadratic[groups].any())
        kinks = [0.0 * balancing, balancing]
        if self.has_fees:
            kinks.append(site_balancing)
        if self.is_limited:
            kinks += [site_balancing + terms.lower, site_balancing + self.upper]
        self.kinks = np.transpose(kinks, (2, 1, 0))

    def __call__(self, t: int, power: Floats) -> Floats:
        """Price powers whose axes are (level, sample, candidate)."""
        exchange = power - self.balancing[:, t, np.newaxis]
        cost = self.sell[t] * exchange + self.spread[t] * np.maximum(exchange, 0.0)
        if self.has_cycling_cost:
            for group, sign in zip(self.store.groups, (1.0, -1.0), strict=False):
                used = np.maximum(sign * power, 0.0)
                model = self.model
                cost += used * (model.linear[group, t] + 0.5 * model.quadratic[group, t] * used)
        if self.has_fees or self.is_limited:
            net, terms = power - self.site_balancing[:, t, np.newaxis], self.terms
            curtailed = np.clip(terms.lower[t] - net, 0.0, self.curtailable[t])
            net += curtailed
            cost += max(self.sell[t], 0.0) * curtailed
            cost += terms.import_price[t] * np.maximum(net, 0.0)
            cost -= terms.export_price[t] * np.minimum(net, 0.0)
            violation = np.maximum(net - self.upper[t], terms.lower[t] - net)
            cost += self.penalty * np.maximum(violation, 0.0)
        return np.asarray(cost)


def _power_range(model: SiteModel, store: Store, plan: Floats) -> tuple[Floats, Floats]:
    """Return the lowest and highest power of a store while the other devices keep their plan."""
    others = plan.copy()
    others[[*store.groups, *model.reactive]] = 0.0
    others[model.renewable] = model.upper[model.renewable]
    slack = np.maximum(model.bounds - np.einsum("trg,gt->tr", model.rows, others), 0.0)

    def highest(group: int) -> Floats:
        weight = model.rows[:, :, group]
        headroom = np.divide(slack, weight, out=np.full_like(slack, np.inf), where=weight > 0.0)
        allowed = np.maximum(headroom.min(axis=1, initial=np.inf), plan[group])
        return np.asarray(np.minimum(model.upper[group], allowed))

    lowest = model.lower[store.charge]
    if store.discharge is not None:
        lowest = lowest - highest(store.discharge)
    return lowest, highest(store.charge)


def _viable_levels(store: Store, power_min: Floats, power_max: Floats) -> Floats:
    """Return energy levels, (interval, level), from which all later bounds can be met."""
    floor, ceiling = store.lower.copy(), store.upper.copy()
    source_with_reserve = np.where(
        store.source < 0.0, HEAT_RESERVE_FACTOR * store.source, store.source
    )
    gain_max = source_with_reserve + store.charge_gain * power_max
    gain_min = (
        store.source
        + np.where(power_min > 0.0, store.charge_gain, store.discharge_gain) * power_min
    )
    for t in range(len(floor) - 1, 0, -1):
        if store.retention[t] > 0.0:
            ceiling[t - 1] = min(ceiling[t - 1], (ceiling[t] - gain_min[t]) / store.retention[t])
            needed = (floor[t] - gain_max[t]) / store.retention[t]
            floor[t - 1] = min(max(floor[t - 1], needed), ceiling[t - 1])
    return np.asarray(
        floor[:, np.newaxis] + np.outer(ceiling - floor, np.linspace(0, 1, ENERGY_LEVEL_COUNT))
    )


def _compute_store_value(
    model: SiteModel, store: Store, plan: Floats, cost: _StageCost, final_cost: EnergyCost | None
) -> tuple[StoreValue, EnergyCost]:
    """Run the backward recursion; also return the cost of the energy before the first interval.

    Stage cost and value are piecewise linear, so the best power either reaches one of the next
    energy levels or lies at a kink of the stage cost.
    """
    power_min, power_max = _power_range(model, store, plan)
    levels = _viable_levels(store, power_min, power_max)
    # Row t of these two belongs to the start of interval t, and row t + 1 to its end.
    starts, cost_to_go = (
        np.vstack([levels[:1], levels]),
        np.zeros((len(levels) + 1, ENERGY_LEVEL_COUNT)),
    )
    if final_cost is not None:
        cost_to_go[-1] = np.interp(levels[-1], *final_cost)
    samples, kink_count = cost.kinks.shape[1:]
    power = np.empty((ENERGY_LEVEL_COUNT, samples, ENERGY_LEVEL_COUNT + kink_count))
    for t in reversed(range(len(levels))):
        if power_min[t] == power_max[t] == store.source[t] == 0.0:  # The device is absent.
            cost_to_go[t] = np.interp(store.retention[t] * starts[t], levels[t], cost_to_go[t + 1])
            continue
        charge_gain, discharge_gain = store.charge_gain[t], store.discharge_gain[t]
        idle = (store.retention[t] * starts[t] + store.source[t])[:, np.newaxis, np.newaxis]
        change = levels[t] - idle
        to_level = change / np.where(change > 0.0, charge_gain, discharge_gain)
        to_level = np.minimum(np.maximum(to_level, power_min[t]), power_max[t])
        power[:, :, :ENERGY_LEVEL_COUNT] = to_level
        kinks = np.minimum(np.maximum(cost.kinks[t], to_level[:, :, :1]), to_level[:, :, -1:])
        power[:, :, ENERGY_LEVEL_COUNT:] = kinks
        total = cost(t, power)
        for part, moves in (
            (total[:, :, :ENERGY_LEVEL_COUNT], to_level),
            (total[:, :, ENERGY_LEVEL_COUNT:], kinks),
        ):
            after = idle + moves * np.where(moves > 0.0, charge_gain, discharge_gain)
            part += np.interp(after, levels[t], cost_to_go[t + 1])
        expected = total.min(axis=2).sum(axis=1) / samples
        cost_to_go[t] = expected - expected[0]
    width = np.diff(levels)
    marginal = np.divide(
        -np.diff(cost_to_go[1:]), width, out=np.zeros_like(width), where=width > 1e-14
    )
    return StoreValue(levels, marginal), EnergyCost(starts[0], cost_to_go[0])
