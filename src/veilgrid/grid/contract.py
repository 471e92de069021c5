"""A site's contract: its own tariff, fees, a peak-demand charge and connection limits.

What a site takes or gives is charged at its meter, whoever is at the other end. The network trades
at the substation's tariff; the difference to the site's own, its fees included, is a cost of the
site, ``h (import_price import + export_price export)`` with ``import - export`` its net demand. So
a site alone pays exactly its own tariff, and together the community saves what it need not buy and
sell at the substation.

Where selling is dearer than buying, nobody gains by trading with a neighbour: the network trades at
the price of buying, and each site gets the rest for what leaves its meter. A meter nets, so a site
either takes or gives [:attr:`veilgrid.grid.site.Site.either`].
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

import numpy as np
from scipy import sparse

from veilgrid.grid.constraints import Block, Builder, assembled
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import BusId, Floats
from veilgrid.grid.site import Site


@dataclass(frozen=True, kw_only=True)
class Contract:
    """What a site is charged; whatever is absent is as for everybody.

    Attributes
    ----------
    buy, sell : (interval,), currency/MWh, or None
        Its own tariff; ``None`` = that of the substation.
    import_fee, export_fee : (interval,), currency/MWh, or None
        Grid fees, taxes and levies on what the site takes or gives; ``None`` = none.
    peak_price : currency/MW, >= 0
        On the highest power that the site takes within the horizon.
    peak_reached_mw : >= 0
        Highest power of the billing period so far: only what exceeds it is charged.
    import_max_mw, export_max_mw : >= 0
        Highest power that the connection lets the site take and give.
    import_limits_mw, export_limits_mw : (interval,), >= 0, or None
        Further limits that differ by interval (an operating envelope); the lower limit applies.
    phase
        ``L1``, ``L2`` or ``L3`` for the site's load and for those of its devices that state no
        phase; empty if the load is spread evenly.
    fuse_a : > 0, ampere
        Rating of the fuse on each phase.
    """

    bus: BusId
    buy: Floats | None = field(default=None, repr=False)
    sell: Floats | None = field(default=None, repr=False)
    import_fee: Floats | None = field(default=None, repr=False)
    export_fee: Floats | None = field(default=None, repr=False)
    peak_price: float = 0.0
    peak_reached_mw: float = 0.0
    import_max_mw: float = math.inf
    export_max_mw: float = math.inf
    import_limits_mw: Floats | None = field(default=None, repr=False)
    export_limits_mw: Floats | None = field(default=None, repr=False)
    phase: str = ""
    fuse_a: float = math.inf

    @property
    def import_cap_mw(self) -> float | Floats:
        """The import limit that applies, a constant or (interval,)."""
        limits = self.import_limits_mw
        return self.import_max_mw if limits is None else np.minimum(limits, self.import_max_mw)

    @property
    def export_cap_mw(self) -> float | Floats:
        """The export limit that applies, a constant or (interval,)."""
        limits = self.export_limits_mw
        return self.export_max_mw if limits is None else np.minimum(limits, self.export_max_mw)

    @property
    def is_only_wiring(self) -> bool:
        """Whether the contract states a phase or a fuse and nothing that needs a meter."""
        series = (self.buy, self.sell, self.import_fee, self.export_fee)
        is_free = all(prices is None for prices in series) and not self.peak_price
        is_unlimited = np.isinf(self.import_cap_mw).all() and np.isinf(self.export_cap_mw).all()
        return is_free and bool(is_unlimited) and (bool(self.phase) or self.fuse_a < math.inf)


@dataclass(frozen=True, kw_only=True)
class Charges:
    """What a site pays beyond the prices at which the network trades, and what its meter lets by.

    Attributes
    ----------
    import_price, export_price : (interval,), currency/MWh taken or given
    peak_price, peak_reached_mw, import_max_mw, export_max_mw
        As of :class:`Contract`.
    """

    import_price: Floats
    export_price: Floats
    peak_price: float = 0.0
    peak_reached_mw: float = 0.0
    import_max_mw: float | Floats = math.inf
    export_max_mw: float | Floats = math.inf


def charges_of(
    contracts: Iterable[Contract], names: Sequence[str], buy: Floats, sell: Floats
) -> list[Charges | None]:
    """Return what each site, by name of its bus, pays beyond the tariff at which all trade."""
    own = {str(contract.bus): contract for contract in contracts if not contract.is_only_wiring}
    is_dearer = bool(np.any(sell > buy))
    plain = [Contract(bus=BusId(name)) if is_dearer else None for name in names]
    found = [own.get(name, none) for name, none in zip(names, plain, strict=True)]
    return [None if one is None else _charges(one, buy, sell) for one in found]


def traded_sell(buy: Floats, sell: Floats) -> Floats:
    """Return the price of selling at which the network trades: never above that of buying."""
    return np.minimum(buy, sell)


def _charges(contract: Contract, buy: Floats, sell: Floats) -> Charges:
    own_buy = buy if contract.buy is None else contract.buy
    own_sell = sell if contract.sell is None else contract.sell
    import_fee = 0.0 if contract.import_fee is None else contract.import_fee
    export_fee = 0.0 if contract.export_fee is None else contract.export_fee
    return Charges(
        import_price=own_buy - buy + import_fee,
        export_price=traded_sell(buy, sell) - own_sell + export_fee,
        peak_price=contract.peak_price,
        peak_reached_mw=contract.peak_reached_mw,
        import_max_mw=contract.import_cap_mw,
        export_max_mw=contract.export_cap_mw,
    )


def charged(site: Site, charges: Charges | None, horizon: Horizon, base_mva: float) -> Site:
    """Add the variables ``import``, ``export`` and ``peak`` that a site's charges are paid on."""
    if charges is None:
        return site
    block = _meter(site, charges, horizon, base_mva)
    (height, width), count, added = site.matrix.shape, site.interval_count, len(block.linear)
    uncontrolled = _metered(site, site.uncontrolled, charges.peak_reached_mw / base_mva)[:added]
    is_decided = not site.is_flexible and bool(np.all(uncontrolled <= block.upper + 1e-12))
    least, most = (uncontrolled, uncontrolled) if is_decided else (block.lower, block.upper)
    has_both = (most[:count] > 0.0) & (most[count : 2 * count] > 0.0)
    is_dearer = charges.import_price + charges.export_price < 0.0
    either = ((width, width + count),) if np.any(is_dearer & has_both) else ()
    parts = [(0, 0, site.matrix), (height, 0, site.inject_p), (height, width, block.matrix)]
    blank = sparse.csr_matrix((count, added))
    return replace(
        site,
        quadratic=np.concatenate([site.quadratic, block.quadratic]),
        linear=np.concatenate([site.linear, block.linear]),
        lower=np.concatenate([site.lower, least]),
        upper=np.concatenate([site.upper, most]),
        matrix=assembled(parts, (height + len(block.row_lower), width + added)).tocsc(),
        row_lower=np.concatenate([site.row_lower, block.row_lower]),
        row_upper=np.concatenate([site.row_upper, block.row_upper]),
        row_names=(*site.row_names, *(("contract", *row) for row in block.rows)),
        inject_p=sparse.csr_matrix(sparse.hstack([site.inject_p, blank])),
        inject_q=sparse.csr_matrix(sparse.hstack([site.inject_q, blank])),
        uncontrolled=np.concatenate([site.uncontrolled, np.minimum(uncontrolled, block.upper)]),
        either=(*site.either, *either),
        least=np.concatenate([site.least, block.least]),
    )


def _meter(site: Site, charges: Charges, horizon: Horizon, base_mva: float) -> Block:
    """Return the meter's variables; its first rows lack the devices' injection.

    ``peak`` is the highest power so far beyond what was reached before, one variable an interval.
    """
    low, high = (base_mva * power for power in _range(site))
    builder = Builder(horizon, base_mva)
    builder.variable("import", 0.0, np.clip(high, 0.0, charges.import_max_mw))
    builder.variable("export", 0.0, np.clip(-low, 0.0, charges.export_max_mw))
    every = sparse.identity(horizon.interval_count, format="csc")
    load = base_mva * site.load_p
    builder.row("net demand", {"import": every, "export": -every}, load, load)
    prices = [horizon.hours * charges.import_price, horizon.hours * charges.export_price]
    if charges.peak_price > 0.0:
        builder.variable("peak", 0.0, max(float(high.max()) - charges.peak_reached_mw, 0.0))
        before = sparse.eye(horizon.interval_count, k=-1, format="csc")
        power = {"peak": every, "import": -every}
        builder.row("highest power", power, -charges.peak_reached_mw, np.inf)
        builder.row("highest power so far", {"peak": every - before}, 0.0, np.inf)
        prices.append(np.append(np.zeros(horizon.interval_count - 1), charges.peak_price))
    return replace(builder.build(), linear=base_mva * np.concatenate(prices))


def _range(site: Site) -> tuple[Floats, Floats]:
    """Return the least and the highest net demand that the devices' bounds allow, (interval,)."""
    gives, takes = site.inject_p.maximum(0.0), (-site.inject_p).maximum(0.0)
    low = site.load_p - gives @ site.upper + takes @ site.lower
    return low, site.load_p - gives @ site.lower + takes @ site.upper


def _metered(site: Site, x: Floats, reached: float) -> Floats:
    """Return import, export and the highest power so far of set-points x, per-unit."""
    demand = site.demand_p(x)
    taken = np.maximum(demand, 0.0)
    peak = np.maximum.accumulate(np.maximum(taken - reached, 0.0))
    return np.concatenate([taken, np.maximum(-demand, 0.0), peak])
