"""Exact subproblem solutions for sites with at most one store and any number of generators.

A battery, a car or load with an energy to take, or a heat pump with its thermal store; beside it
producers and a contract's own prices. :func:`form_of` says which sites that fits; the others keep
the general solver (:mod:`veilgrid.coordination.site_step`).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from veilgrid.coordination._storage_kernel import Stores, answer_stores
from veilgrid.grid.devices import (
    Battery,
    ElectricVehicleCharger,
    FlexibleLoad,
    Generator,
    HeatPump,
    Photovoltaic,
    Wind,
)
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site, Span

SLOPE = 1e-7
"""Costs are curved by at least this part of a penalty, so that each worth has one answer."""

KEPT_LEAST = 1e-4
"""Part of its energy that a store keeps over the horizon at least, for the pass to be exact."""

PRODUCERS = (Generator.kind, Photovoltaic.kind, Wind.kind)
WINDOWED = (ElectricVehicleCharger.kind, FlexibleLoad.kind)
OWN_ROWS = ("stored energy", "stored heat", "charged energy", "energy in the window", "net demand")
"""The rows that the pass accounts for; a site with any other row needs the general solver."""


@dataclass(frozen=True, kw_only=True)
class StoreForm:
    """One site as the pass takes it, and where its variables lie.

    Attributes
    ----------
    own
        Arrays (interval,), those of producers (producer, interval).
    charge, discharge, energy, meter
        Starts of groups of variables, -1 = there is none.
    produce
        Starts of the producers' groups.
    kept, gained : (interval,)
        Part of the energy counted by the pass that is still there, and what others added.
    reactive
        Reactive power that goes with a unit of active power.
    single_from : (interval,), currency
        Where power is worth less, charging and discharging at once would pay.
    """

    site: Site
    own: Stores
    charge: int
    discharge: int
    energy: int
    meter: int
    produce: tuple[int, ...]
    kept: Floats
    gained: Floats
    reactive: float
    single_from: Floats


class _Store(NamedTuple):
    """The store of a site, arrays (interval,); a site without one has an idle one."""

    charge: int
    discharge: int
    energy: int
    up: Floats
    down: Floats
    floor: Floats
    ceiling: Floats
    kept: Floats
    gained: Floats


def form_of(site: Site) -> StoreForm | None:
    """Return a site's problem for the pass, ``None`` where it is of another kind."""
    count = site.interval_count
    stores = [span for span in site.spans if span.kind not in PRODUCERS]
    produce = tuple(span.start for span in site.spans if span.kind in PRODUCERS)
    groups, reactive = {span.group for span in site.spans}, _reactive_share(site)
    if len({span.device for span in stores}) > 1 or "q" in groups or reactive is None:
        return None
    if any(what not in OWN_ROWS for _, what, _ in site.row_names):
        return None
    store = _store_of(site, stores)
    if store is None:
        return None

    def part(values: Floats, start: int) -> Floats:
        return values[start : start + count] if start >= 0 else np.zeros(count)

    def all_of(values: Floats) -> Floats:
        return np.array([part(values, start) for start in produce]).reshape(-1, count)

    least, most = part(site.lower, store.charge), part(site.upper, store.charge)
    if store.discharge >= 0:
        if least.any() or part(site.lower, store.discharge).any():
            return None
        least = -part(site.upper, store.discharge)
    produce_low, produce_high = all_of(site.lower), all_of(site.upper)
    lowest = site.load_p - produce_high.sum(axis=0) + least
    meter = _meter_of(site, lowest, site.load_p - produce_low.sum(axis=0) + most)
    if meter is None:
        return None
    own = Stores(
        load=site.load_p,
        low=meter.low,
        high=meter.high,
        taken=meter.taken,
        given=meter.given,
        least=least,
        most=most,
        up=store.up,
        down=store.down,
        charge_linear=part(site.linear, store.charge),
        charge_quadratic=part(site.quadratic, store.charge),
        discharge_linear=part(site.linear, store.discharge),
        discharge_quadratic=part(site.quadratic, store.discharge),
        floor=store.floor,
        ceiling=store.ceiling,
        produce_low=produce_low,
        produce_high=produce_high,
        produce_linear=all_of(site.linear),
        produce_quadratic=all_of(site.quadratic),
    )
    return StoreForm(
        site=site,
        own=own,
        charge=store.charge,
        discharge=store.discharge,
        energy=store.energy,
        meter=meter.start,
        produce=produce,
        kept=store.kept,
        gained=store.gained,
        reactive=reactive,
        single_from=_single_from(own),
    )


class _Meter(NamedTuple):
    """Bounds of net demand and what it costs beside its price, arrays (interval,)."""

    start: int
    low: Floats
    high: Floats
    taken: Floats
    given: Floats


def _meter_of(site: Site, low: Floats, high: Floats) -> _Meter | None:
    """Return a site's meter; ``None`` where it charges the highest power or sells dearer.

    ``low`` and ``high`` are what the devices can do: without a contract there is no other bound.
    """
    count = site.interval_count
    start = count * len(site.spans)
    if len(site.linear) == start:
        return _Meter(-1, low, high, np.zeros(count), np.zeros(count))
    if len(site.linear) != start + 2 * count or site.lower[start:].any():
        return None
    taken, given = site.linear[start : start + count], site.linear[start + count :]
    most, least = site.upper[start : start + count], site.upper[start + count :]
    if ((taken + given < 0.0) & (most > 0.0) & (least > 0.0)).any():
        return None
    return _Meter(start, -least, most, taken, given)


def _reactive_share(site: Site) -> float | None:
    """Return reactive over active power where it is the same for all variables."""
    active, reactive = site.inject_p, site.inject_q
    if not reactive.nnz:
        return 0.0
    if not np.array_equal(active.indices, reactive.indices):
        return None
    share = reactive.data / active.data
    return float(share[0]) if (share == share[0]).all() else None


def _store_of(site: Site, spans: Sequence[Span]) -> _Store | None:
    """Return the one store that spans belong to; ``None`` where the pass does not serve it."""
    count = site.interval_count
    zeros, full = np.zeros(count), np.ones(count)
    endless = np.full(count, np.inf)
    if not spans:
        return _Store(-1, -1, -1, full, full, -endless, endless, full, zeros)
    kind, start = spans[0].kind, {span.group: span.start for span in spans}
    first = length = 0
    for device, _, length in site.row_names:
        if device == spans[0].device:
            break
        first += length
    if kind in WINDOWED:
        if length > 1:
            return None
        charge = spans[0].start
        up = _entries(site, slice(first, first + 1), charge)
        floor, ceiling = -endless, endless.copy()
        floor[-1], ceiling[-1] = site.row_lower[first], site.row_upper[first]
        if (up[site.upper[charge : charge + count] > 0.0] <= 0.0).any():
            return None
        return _Store(
            charge, -1, -1, np.where(up > 0.0, up, 1.0), full, floor, ceiling, full, zeros
        )
    if kind not in (Battery.kind, HeatPump.kind):
        return None
    rows = slice(first, first + count)
    charge = start["charge"] if kind == Battery.kind else start["consumption"]
    discharge, energy = start.get("discharge", -1), start["energy"]
    kept, gained = np.ones(count), site.row_lower[rows].copy()
    passed = -_entries(site, rows, energy, before=1)
    for t in range(1, count):
        kept[t] = kept[t - 1] * passed[t]
        gained[t] += gained[t - 1] * passed[t]
    if kept[-1] < KEPT_LEAST:
        return None
    up = -_entries(site, rows, charge) / kept
    down = _entries(site, rows, discharge) / kept if discharge >= 0 else full
    bounds = [(part[energy : energy + count] - gained) / kept for part in (site.lower, site.upper)]
    return _Store(charge, discharge, energy, up, down, bounds[0], bounds[1], kept, gained)


def _entries(site: Site, rows: slice, start: int, before: int = 0) -> Floats:
    """Return what one group of variables counts in rows, one an interval or one for all."""
    count, matrix = site.interval_count, site.matrix
    ends = matrix.indptr[start : start + count + 1]
    places = matrix.indices[ends[0] : ends[-1]] - rows.start
    interval = np.repeat(np.arange(count), np.diff(ends))
    wanted = interval + before if rows.stop - rows.start == count else np.zeros_like(interval)
    is_own = (places == wanted) & (places < rows.stop - rows.start)
    found = np.zeros(count)
    found[interval[is_own] + before] = matrix.data[ends[0] : ends[-1]][is_own]
    return found


def _single_from(own: Stores) -> Floats:
    """Return below which worth of power charging and discharging at once would pay."""
    loss = own.down / own.up - 1.0
    cost = own.discharge_linear + own.charge_linear * own.down / own.up
    has_both = (own.least < 0.0) & (own.most > 0.0) & (loss > 0.0)
    return np.asarray(np.where(has_both, -cost / np.where(has_both, loss, 1.0), -np.inf))


class StoreAnswer(NamedTuple):
    """Answers by the pass.

    Attributes
    ----------
    setpoints : one (variable,) array a site
    demand_p, demand_q : (site, interval), per-unit
    is_found : (site,)
        Where it is not, the pass has no answer.
    """

    setpoints: list[Floats]
    demand_p: Floats
    demand_q: Floats
    is_found: "np.typing.NDArray[np.bool_]"


class StorageStep:
    """Answer prices and targets for sites that the pass fits.

    Parameters
    ----------
    forms
        Of sites with the same horizon.
    penalty_p, penalty_q : (site, interval), currency per per-unit squared and interval
        Zero asks for the cheapest answer to the price alone.
    """

    def __init__(self, forms: Sequence[StoreForm], penalty_p: Floats, penalty_q: Floats) -> None:
        self._forms, self._penalty_p, self._penalty_q = forms, penalty_p, penalty_q
        self._reactive = np.array([form.reactive for form in forms])[:, np.newaxis]
        self._load_q = np.array([form.site.load_q for form in forms])
        self._single_from = np.array([form.single_from for form in forms])
        most = max(len(form.produce) for form in forms)
        count = penalty_p.shape[1]

        def joined(parts: Sequence[Floats]) -> Floats:
            if parts[0].ndim == 1:
                return np.array(parts)
            blank = np.zeros((most, count))
            return np.array([np.concatenate([part, blank[len(part) :]]) for part in parts])

        self._own = Stores(*(joined(parts) for parts in zip(*(f.own for f in forms), strict=True)))

    def answer(
        self, price_p: Floats, price_q: Floats, target_p: Floats, target_q: Floats
    ) -> StoreAnswer:
        """Answer for all sites; arrays are (site, interval)."""
        own, share = self._own, self._reactive
        # Reactive power follows active power, so both prices and penalties act on the latter.
        level = self._load_q - share * own.load
        price = price_p + share * price_q
        penalty = self._penalty_p + share**2 * self._penalty_q
        pull = self._penalty_p * target_p + share * self._penalty_q * (target_q - level)
        wide = np.maximum((own.high - own.low).max(axis=1, keepdims=True), 1e-9)
        highest = np.abs(price).max(axis=1, keepdims=True)
        least = SLOPE * np.maximum(highest, 1e-9) / wide
        is_near = penalty > 0.0
        target = np.where(is_near, pull / np.where(is_near, penalty, 1.0), own.load)
        penalty = np.maximum(penalty, least)
        # Less would vanish beside the worth of power, and what is produced is read off their ratio.
        curved = np.maximum(
            own.produce_quadratic, np.maximum(SLOPE * penalty, least)[:, np.newaxis]
        )
        power, value, is_found = answer_stores(
            own._replace(produce_quadratic=curved), price, penalty, target
        )
        is_found &= (value >= self._single_from - 1e-9 * highest).all(axis=1)
        made = (value[:, np.newaxis] - own.produce_linear) / curved
        made = np.clip(made, own.produce_low, own.produce_high)
        demand = own.load + power - made.sum(axis=1)
        energy = np.cumsum(np.where(power > 0.0, own.up, own.down) * power, axis=1)
        setpoints = [
            _setpoints(form, *parts)
            for form, *parts in zip(self._forms, power, energy, made, demand, strict=True)
        ]
        return StoreAnswer(setpoints, demand, level + share * demand, is_found)


def _setpoints(
    form: StoreForm, power: Floats, energy: Floats, made: Floats, demand: Floats
) -> Floats:
    """Put an answer in its places, (variable,)."""
    count, x = len(power), np.zeros(len(form.site.linear))
    if form.charge >= 0:
        x[form.charge : form.charge + count] = np.maximum(power, 0.0)
    if form.discharge >= 0:
        x[form.discharge : form.discharge + count] = np.maximum(-power, 0.0)
    if form.energy >= 0:
        x[form.energy : form.energy + count] = form.gained + form.kept * energy
    for start, values in zip(form.produce, made, strict=False):
        x[start : start + count] = values
    if form.meter >= 0:
        x[form.meter : form.meter + count] = np.maximum(demand, 0.0)
        x[form.meter + count : form.meter + 2 * count] = np.maximum(-demand, 0.0)
    return np.minimum(np.maximum(x, form.site.lower), form.site.upper)
