"""``veilgrid bench``: our figures beside a peer's in the same run [contract]."""

import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table

from veilgrid.bench.dispatch import SIZES, Row, bench_dispatch
from veilgrid.errors import Finding, InputError
from veilgrid.scenario.scenario import BUNDLED_DAY


def _asked(sites: str, schemes: str) -> tuple[tuple[int, ...], tuple[str, ...]]:
    """Read the lists of sizes and schemes; every entry that is none is a finding."""
    from veilgrid.plan.schemes import SCHEMES

    sizes = [size.strip() for size in sites.split(",")]
    names = [name.strip() for name in schemes.split(",")]
    findings = [
        Finding("--sites", f"{size or 'nothing'} is no number of sites", "use 60,250")
        for size in sizes
        if not size.isdecimal() or int(size) < 1
    ]
    findings += [
        Finding("--schemes", f"{name or 'nothing'} is no scheme", f"use {list(SCHEMES)}")
        for name in names
        if name not in SCHEMES
    ]
    if findings:
        raise InputError(findings)
    return tuple(int(size) for size in sizes), tuple(names)


def _tell(text: str) -> None:
    click.echo(text, err=True)


@click.group()
def bench() -> None:
    """Measure veilgrid beside its peers in the same run."""


def _print(name: str, rows: list[Row], as_json: bool, columns: tuple[str, ...]) -> int:
    if as_json:
        click.echo(json.dumps({"name": name, "rows": rows}))
        return 0
    table = Table(title=f"bench {name}; ratio = peer / ours, above one is better")
    for column in columns:
        table.add_column(column, justify="left" if column in ("what", "status") else "right")
    for row in rows:
        values = [row.get(column) for column in columns]
        table.add_row(
            *("-" if v is None else f"{v:.3g}" if isinstance(v, float) else str(v) for v in values)
        )
    Console(highlight=False, width=None if sys.stdout.isatty() else 130).print(table)
    return 0


@bench.command()
@click.option("--scenario", default=BUNDLED_DAY, show_default=True, help="Day to plan.")
@click.option("--sites", default=",".join(map(str, SIZES)), show_default=True, help="Sizes.")
@click.option(
    "--schemes",
    default="alone,central,exchange,neighbour",
    show_default=True,
    help="Comma-separated.",
)
@click.option("--timeout", "timeout_s", default=600.0, show_default=True, help="Seconds a run.")
@click.option("--seed", type=int, help="Accepted by every verb; nothing here is random.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def dispatch(
    scenario: str,
    sites: str,
    schemes: str,
    timeout_s: float,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Time the schemes on copies of a feeder, beside one central operator."""
    rows = bench_dispatch(scenario, *_asked(sites, schemes), timeout_s, _tell)
    columns = ("what", "ours", "peer", "ratio", "unit", "memory_mib", "iterations", "gap", "status")
    return _print("dispatch", rows, as_json, columns)


@bench.command()
@click.option("--growth", is_flag=True, help="Instead: growth with inputs and with parties.")
@click.option(
    "--update",
    type=click.Path(path_type=Path, dir_okay=False),
    help="With --growth: put picture and table into this page.",
)
@click.option("--seed", type=int, help="Accepted by every verb; a benchmark draws afresh.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def mpc(
    growth: bool,
    update: Path | None,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Time secure computation between processes over TLS, beside MPyC."""
    from veilgrid.bench.mpc import bench_mpc

    if growth or update:
        from veilgrid.bench import scaling

        return _growth("mpc-growth", scaling, update, as_json)
    measure: Callable[[], list[Row]] = bench_mpc
    columns = ("what", "ours", "ours_continued", "peer", "ratio", "unit")
    return _print("mpc", measure(), as_json, columns)


def _growth(name: str, measure: Any, page: Path | None, as_json: bool) -> int:
    """Measure how one kind of work grows: ``measure`` has ``bench_growth`` and ``update``."""
    rows = measure.bench_growth(told=_tell)
    for path in measure.update(page, rows) if page else []:
        click.echo(f"wrote {path}", err=True)
    columns = ("what", "parties", "count", "seconds", "megabytes", "rounds", "peak_megabytes")
    return _print(name, rows, as_json, columns)


@bench.command("growth")
@click.option("--kinds", default="plan,aggregate,capacity,market", show_default=True)
@click.option("--factors", default="1,10,100", show_default=True, help="Times the usual size.")
@click.option("--seed", type=int, help="Accepted by every verb; inputs are always the same.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def growth_of_verbs(kinds: str, factors: str, seed: int | None, as_json: bool) -> int:  # noqa: ARG001 - contract
    """Measure how processor time and memory of whole commands grow with their input."""
    from veilgrid.bench.commands import USUAL, bench_growth

    chosen = [kind.strip() for kind in kinds.split(",")]
    sizes = [factor.strip() for factor in factors.split(",")]
    findings = [
        Finding("--kinds", f"{kind or 'nothing'} is not measured", f"use {', '.join(USUAL)}")
        for kind in chosen
        if kind not in USUAL
    ]
    findings += [
        Finding("--factors", f"{size or 'nothing'} is no factor", "use 1,10,100")
        for size in sizes
        if not size.isdecimal() or int(size) < 1
    ]
    if findings:
        raise InputError(findings)
    rows = bench_growth(chosen, [int(size) for size in sizes], _tell)
    columns = ("what", "processor_seconds", "memory_mb", "exponent", "memory_exponent")
    return _print("growth", rows, as_json, columns)


@bench.command()
@click.option("--requests", default=300, show_default=True, help="One by one, for the median.")
@click.option("--operations", default=20_000, show_default=True, help="Batched, for the rate.")
@click.option("--validators", default=4, show_default=True, help="3f + 1 of them.")
@click.option(
    "--engine",
    type=click.Choice(["auto", "pbft", "cometbft"]),
    default="auto",
    show_default=True,
    help="auto: ours, beside CometBFT where it is installed.",
)
@click.option("--seed", type=int, help="Accepted by every verb; nothing here is random.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def ledger(
    requests: int,
    operations: int,
    validators: int,
    engine: str,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Time agreement between validators over TLS, with synced journals."""
    from veilgrid.bench.ledger import bench_ledger

    if validators < 4 or (validators - 1) % 3:
        raise click.BadParameter("must be 3f + 1: 4, 7, 10, ...", param_hint="--validators")
    columns = ("what", "ours", "peer", "ratio", "unit", "percentile_95", "megabytes", "memory_mib")
    rows = bench_ledger(requests, operations, validators, engine, _tell)
    return _print("ledger", rows, as_json, columns)


@bench.command()
@click.option("--devices", type=click.IntRange(200), default=10_000, show_default=True)
@click.option("--seed", type=int, help="Accepted by every verb; the fleet is always the same.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def capacity(devices: int, seed: int | None, as_json: bool) -> int:  # noqa: ARG001 - contract
    """Time what a fleet can be relied on for, between processes over TLS, and a refresh of it."""
    from veilgrid.bench.rounds import bench_capacity

    columns = ("what", "ours", "peer", "ratio", "unit", "ours_megabytes", "rounds")
    return _print("capacity", bench_capacity(devices), as_json, columns)


@bench.command()
@click.option("--sources", default="1000,10000,100000", show_default=True, help="Sizes.")
@click.option("--growth", is_flag=True, help="Instead: rounds of all kinds by number of inputs.")
@click.option(
    "--update",
    type=click.Path(path_type=Path, dir_okay=False),
    help="With --growth: put picture and table into this page.",
)
@click.option("--seed", type=int, help="Accepted by every verb; the readings are always the same.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def aggregate(
    sources: str,
    growth: bool,
    update: Path | None,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Time weighted robust means between processes over TLS, and each part's share."""
    from veilgrid.bench import scaling_rounds
    from veilgrid.bench.aggregate import bench_aggregate

    if growth or update:
        return _growth("rounds-growth", scaling_rounds, update, as_json)
    sizes = [size.strip() for size in sources.split(",")]
    bad = [size for size in sizes if not size.isdecimal() or int(size) < 10]
    if bad:
        problem = f"{', '.join(bad) or 'nothing'} is no number of sources"
        raise InputError([Finding("--sources", problem, "use 1000,100000")])
    columns = ("what", "ours", "peer", "ratio", "unit", "ours_megabytes", "rounds")
    return _print("aggregate", bench_aggregate(tuple(map(int, sizes))), as_json, columns)


@bench.command()
@click.option("--orders", default="5000,100000", show_default=True, help="Sizes.")
@click.option("--seed", type=int, help="Accepted by every verb; the orders are always the same.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def market(orders: str, seed: int | None, as_json: bool) -> int:  # noqa: ARG001 - contract
    """Time rounds of the market between processes over TLS."""
    from veilgrid.bench.rounds import bench_market

    sizes = [size.strip() for size in orders.split(",")]
    bad = [size for size in sizes if not size.isdecimal() or int(size) < 2]
    if bad:
        problem = f"{', '.join(bad) or 'nothing'} is no number of orders"
        raise InputError([Finding("--orders", problem, "use 5000,100000")])
    columns = ("what", "ours", "peer", "ratio", "unit", "ours_megabytes", "rounds")
    return _print("market", bench_market(tuple(map(int, sizes))), as_json, columns)


@bench.command()
@click.option("--scenario", default=BUNDLED_DAY, show_default=True, help="Day to plan.")
@click.option("--sites", default="60", show_default=True, help="Sizes, comma-separated.")
@click.option("--peers", default="central,exchange,masked", show_default=True, help="Schemes.")
@click.option("--parties", type=click.IntRange(3, 7), default=3, show_default=True)
@click.option("--delay-ms", default="", help="Also with processes so far apart, e.g. 0.5,20.")
@click.option(
    "--delay-by",
    type=click.Choice(["namespaces", "relays"]),
    default="namespaces",
    show_default=True,
    help="What keeps them apart; relays need no rights.",
)
@click.option("--timeout", "timeout_s", default=600.0, show_default=True, help="Seconds a run.")
@click.option("--seed", type=int, help="Accepted by every verb; a benchmark draws afresh.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def sealed(
    scenario: str,
    sites: str,
    peers: str,
    parties: int,
    delay_ms: str,
    delay_by: str,
    timeout_s: float,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Time a sealed day between processes over TLS, beside schemes that see the data."""
    from veilgrid.bench.latency import round_trips
    from veilgrid.bench.sealed import bench_sealed

    sizes, names = _asked(sites, peers)
    delays = round_trips(delay_ms)
    rows = bench_sealed(scenario, sizes, names, parties, timeout_s, _tell, delays, delay_by)
    columns = ("what", "ours", "peer", "ratio", "unit", "iterations", "gap", "rounds", "megabytes")
    return _print("sealed", rows, as_json, (*columns, "wan_seconds", "status"))
