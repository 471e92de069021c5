"""Check cleared trades by AC power flow, and clear again by zone if a limit is violated.

A *cut* is a bus at which a zone is split off the feeder. Trades are *withheld* (cancelled) if they
cause a violation that no cut removes. A *round* is one clearing of the market or of a zone. The
*scenario* supplies the network and its loads.
"""

from dataclasses import replace
from fractions import Fraction
from typing import Any, Final

import numpy as np

from veilgrid.analytics.market.auction import Clearing
from veilgrid.analytics.market.flag_orders_cleartext import OrderBook
from veilgrid.analytics.market.orders import WEIGHT_SCALE, Orders, QuantisedOrders, quantise_orders
from veilgrid.analytics.market.run import (
    MarketRound,
    build_market_report,
    clear_orders,
    resolve_rule,
)
from veilgrid.analytics.market.zones import assign_zones, choose_next_cut
from veilgrid.errors import Finding, InputError
from veilgrid.grid.ac_power_flow import ElectricalCheck, check_ac_limits
from veilgrid.grid.network import Network
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.scenario.scenario import Scenario

CUTS_MAX: Final = 50


def clear_on_network(
    orders: Orders, scenario: Scenario, interval: int, rule: str, seed: int | None
) -> dict[str, Any]:
    """Return the JSON object of ``veilgrid market --scenario``; quantities are in MW.

    Raises
    ------
    InputError
        A bus or the interval does not exist.
    """
    buses = _bus_indices(orders, scenario, interval)
    quantised, effective_rule = quantise_orders(orders), resolve_rule(orders.book, rule)
    cuts: list[int] = []
    unsplit_round: MarketRound | None = None
    base_case = _run_power_flow(scenario, interval, np.zeros(len(buses)), buses)
    while True:
        zones = assign_zones(scenario.network.tree, cuts)
        rounds = _clear_zones(orders, quantised, zones[buses], effective_rule, seed, unsplit_round)
        unsplit_round = unsplit_round or rounds[0]
        traded = sum(outcome.traded for outcome in rounds.values())
        signed = np.where(orders.book.is_buy, 1.0, -1.0) * np.asarray(traded, np.float64)
        weight_scale = 1 if (orders.weights == WEIGHT_SCALE).all() else WEIGHT_SCALE
        check = _run_power_flow(
            scenario, interval, signed * float(quantised.quantity_unit) / weight_scale, buses
        )
        cut = None if check.passed else choose_next_cut(scenario.network, check.findings, cuts)
        if check.passed or not base_case.passed or cut is None or len(cuts) >= CUTS_MAX:
            break
        cuts.append(cut)
    withheld = not check.passed and base_case.passed
    rounds[min(rounds)] = replace(
        rounds[min(rounds)], flags=unsplit_round.flags, sample_seed=unsplit_round.sample_seed
    )
    report = _build_network_report(
        orders,
        quantised,
        rounds,
        effective_rule,
        check,
        scenario.network,
        cuts,
        base_case,
        withheld,
    )
    report["network"]["start"] = scenario.horizon.local_time(interval).isoformat()
    return report


def _bus_indices(orders: Orders, scenario: Scenario, interval: int) -> Integers:
    indices = {str(bus.name): index for index, bus in enumerate(scenario.network.buses)}
    findings = [
        Finding("BIDS column bus", f"{bus!r} is not a bus of the scenario")
        for bus in sorted(set(orders.buses))
        if bus not in indices
    ]
    count = scenario.horizon.interval_count
    if not 0 <= interval < count:
        findings.append(Finding("--interval", f"found {interval}, expected 0..{count - 1}"))
    if findings:
        raise InputError(findings)
    return np.array([indices[bus] for bus in orders.buses], np.int64)


def _run_power_flow(
    scenario: Scenario, interval: int, demand_mw: Any, buses: Integers
) -> ElectricalCheck:
    real = np.array(scenario.load_p_mw[:, interval], np.float64)
    np.add.at(real, buses, demand_mw)
    reactive = np.array(scenario.load_q_mvar[:, interval], np.float64)
    base = scenario.network.base_mva
    return check_ac_limits(scenario.network, real[:, None] / base, reactive[:, None] / base)


def _clear_zones(
    orders: Orders,
    quantised: QuantisedOrders,
    zones: Integers,
    rule: str,
    seed: int | None,
    unsplit_round: MarketRound | None,
) -> dict[int, MarketRound]:
    """Clear each zone separately, returning arrays that span all orders.

    Flags and caps are those of the whole market, from its first clearing.
    """
    by_zone = {}
    weights = 1 if (orders.weights == WEIGHT_SCALE).all() else orders.weights
    capped = quantised.quantities
    if unsplit_round is not None:
        capped = unsplit_round.effective // np.maximum(weights, 1)
    for zone in sorted(set(zones.tolist())):
        rows = np.flatnonzero(zones == zone)
        book = _select_orders(quantised.book, rows, capped[rows])
        zone_orders = replace(
            quantised, ticks=quantised.ticks[rows], quantities=capped[rows], book=book
        )
        empty = np.zeros(len(zones), np.int64)
        outcome = MarketRound(Clearing(rule, 0, 0, 0, 0, 0, 0, 0), empty, empty, {})
        if zone_orders.quantities.sum():
            cleared = clear_orders(
                zone_orders,
                book.is_buy,
                orders.weights[rows],
                rule,
                seed,
                screens_orders=unsplit_round is None,
            )
            traded, effective = empty.copy(), empty.copy()
            traded[rows], effective[rows] = cleared.traded, cleared.effective
            rejected = {str(rows[int(name)]): reason for name, reason in cleared.rejected.items()}
            outcome = replace(
                cleared, traded=traded, effective=effective, rejected=rejected, opened=None
            )
        by_zone[zone] = outcome
    return by_zone


def _select_orders(book: OrderBook, rows: Integers, fixed_point_quantities: Integers) -> OrderBook:
    names = [book.participants[int(row)] for row in rows]
    return OrderBook(
        names,
        book.is_buy[rows],
        book.prices[rows],
        book.quantities[rows],
        book.capabilities[rows],
        fixed_point_quantities,
        book.quantity_unit,
    )


def _build_network_report(
    orders: Orders,
    quantised: QuantisedOrders,
    rounds: dict[int, MarketRound],
    rule: str,
    check: ElectricalCheck,
    network: Network,
    cuts: list[int],
    base_case: ElectricalCheck,
    withheld: bool,
) -> dict[str, Any]:
    zone_reports = [
        build_market_report(orders, quantised, outcome, rule) for outcome in rounds.values()
    ]
    volume = sum(zone_report["volume"] for zone_report in zone_reports)
    names = ["rest", *(str(network.buses[cut].name) for cut in cuts)]
    price = sum(
        zone_report["price"] * zone_report["volume"]
        for zone_report in zone_reports
        if zone_report["volume"]
    )
    # Every zone's report repeats the rows that were left out of the file.
    rejected = list(zone_reports[0]["rejected"])
    for zone_report in zone_reports[1:]:
        rejected += [entry for entry in zone_report["rejected"] if entry not in rejected]
    report = {
        **zone_reports[0],
        "rejected": rejected,
        "price": price / volume if volume else None,
        "volume": volume,
        "welfare": sum(zone_report["welfare"] for zone_report in zone_reports),
        "welfare_optimum": sum(zone_report["welfare_optimum"] for zone_report in zone_reports),
        "trades": [trade for zone_report in zone_reports for trade in zone_report["trades"]],
        "surplus": float(
            sum(Fraction(str(zone_report["surplus"])) for zone_report in zone_reports)
        ),
        "seconds": sum(zone_report["seconds"] for zone_report in zone_reports),
        "bytes": sum(zone_report["bytes"] for zone_report in zone_reports),
        "zones": [
            {"zone": names[zone], "price": zone_report["price"], "volume": zone_report["volume"]}
            for zone, zone_report in zip(rounds, zone_reports, strict=True)
        ],
        "network": {
            "passed": check.passed,
            "passed_before_trading": base_case.passed,
            "withheld": withheld,
            "vm_min_pu": check.vm_min_pu,
            "vm_max_pu": check.vm_max_pu,
            "loading_max": check.loading_max,
            "findings": [str(finding) for finding in check.findings],
        },
    }
    if withheld:
        report |= {"price": None, "volume": 0.0, "welfare": 0.0, "trades": []}
    return report
