"""The ``capacity`` and ``market`` benchmarks, run on a committee of processes."""

from typing import Any, Final

from veilgrid.bench._cleartext import beside_plain
from veilgrid.bench.market_workload import MarketWorkload, expected

MARKET_SIZES: Final = (5_000, 100_000)
FLEET_SIZE: Final = 10_000
PARTIES: Final = 3
DEGREE: Final = 1


def bench_market(sizes: tuple[int, ...] = MARKET_SIZES) -> list[dict[str, Any]]:
    """Time market rounds; the peer is the same computation in cleartext."""
    rows = [
        timed(f"market, {size} orders", MarketWorkload("market", size, DEGREE)) for size in sizes
    ]
    what = f"market, {min(sizes)} orders, price and volume only"
    return [*rows, timed(what, MarketWorkload("prices", min(sizes), DEGREE))]


def bench_capacity(size: int = FLEET_SIZE) -> list[dict[str, Any]]:
    """Time a fleet's capacity under sixteen scenarios, and a refresh of a hundredth of it."""
    return [
        timed(f"capacity, {size} devices, 16 scenarios", MarketWorkload("capacity", size, DEGREE)),
        timed(
            f"refresh of {size // 100} of {size} devices", MarketWorkload("refresh", size, DEGREE)
        ),
    ]


def timed(what: str, work: MarketWorkload, parties: int = PARTIES) -> dict[str, Any]:
    """Run a workload on processes over TLS and in cleartext, and compare the results."""
    expected(MarketWorkload(work.kind, 200, work.degree))  # Compiled parts are warm from here on.
    factory = "veilgrid.bench.market_workload:build_party"
    return beside_plain(what, factory, work, parties, lambda: expected(work))
