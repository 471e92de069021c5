"""Backtest a community: for each day forecast, plan, control, check the network and bill.

The result is compared with stand-alone operation (``alone``), with the steps between that and
coordination, with having no batteries, and with the optimum under perfect foresight (``perfect``).
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Final

import numpy as np

from veilgrid.backtesting.baselines import Period, run_perfect_foresight, run_standalone
from veilgrid.backtesting.bills import Billing, Costs, open_billing
from veilgrid.backtesting.days import (
    CommunityRun,
    RunOptions,
    has_signal,
    net_load_mw,
    run_community,
)
from veilgrid.backtesting.faults import parse_faults
from veilgrid.backtesting.flows import FlowRecord
from veilgrid.backtesting.hardware import HARDWARE
from veilgrid.backtesting.network_check import check_network
from veilgrid.backtesting.planning import DEFAULT_SCHEME
from veilgrid.backtesting.requests import read_requests
from veilgrid.backtesting.result import Backtest, BatteryResult, ForecastQuality, SiteResult
from veilgrid.billing.sharing import SHARING_KEYS, SharingKey
from veilgrid.billing.terms_input import parse_amount, parse_community_price
from veilgrid.control.member_tariffs import with_member_tariffs
from veilgrid.control.model import RENEWABLE_KINDS
from veilgrid.control.sums import MIN_GROUP_SIZE
from veilgrid.control.terms import SharingRules
from veilgrid.errors import Finding, InputError
from veilgrid.forecast.history import History, describe_gaps, open_history, parse_date
from veilgrid.forecast.profiles import HISTORY_DAYS
from veilgrid.forecast.rolling import (
    device_name,
    expand_sessions,
    has_daily_windows,
    has_window,
    slice_scenario,
)
from veilgrid.grid.devices import Battery
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats
from veilgrid.plan.schemes import SCHEMES
from veilgrid.scenario.scenario import Scenario
from veilgrid.tables.reader import format_names, suggest_name

RISK_HISTORY_DAYS: Final = 3
"""Margins need the forecast errors of at least this many days."""

Progress = Callable[[str, float], None]
"""Receives the name of a stage and the fraction of it that is done."""


def backtest(
    scenario: str | Path | Scenario,
    first_day: str | date | None = None,
    last_day: str | date | None = None,
    scheme: str = DEFAULT_SCHEME,
    risk: float | None = None,
    *,
    community_price: str | None = None,
    network_fee: str = "",
    key: SharingKey = "pro-rata",
    members: str | Path | None = None,
    battery_wear: str = "",
    share_grid_energy: bool = True,
    hardware: str = "ideal",
    passive: Collection[str] = (),
    requests: str | Path | None = None,
    request_price: str = "",
    faults: Mapping[str, str] | None = None,
    seed: int | None = None,
    forecasts: str | Path | None = None,
    estimate_prices: bool = False,
    min_group_size: int = MIN_GROUP_SIZE,
    progress: Progress | None = None,
) -> Backtest:
    """Replay recorded days as a community would have operated, without knowing the future.

    Parameters
    ----------
    scenario
        A folder or bundled name whose tables hold what really happened on many days, or a
        :class:`Scenario` whose horizon covers them.
    first_day, last_day
        Both are included; earlier days are history. By default the period begins after two weeks of
        history (after half of a shorter table) and ends with the tables.
    scheme
        The coordination method of the day-ahead plan. Under ``sealed``, which plans with secure
        multi-party computation, all community sums are also computed on secret shares.
    risk : in (0, 0.5)
        The accepted fraction of intervals that violate a network limit. It sets the margins of
        the operating envelopes; the period is then replayed a second time with the default margins,
        to report the difference.
    community_price, network_fee, key, members
        As for :func:`veilgrid.bill`. The default price is ``"dynamic"``.
    battery_wear
        The cost of each discharged kWh, such as ``"3 ct/kWh"``, for batteries that state none.
    share_grid_energy
        Whether batteries may feed in energy that they have charged from the grid.
    hardware
        The simulated sensors and devices: ``ideal``, ``typical`` or ``modes``.
    passive
        The sites that have no live meter and no control.
    requests, request_price
        A table of temporary limits on the community's exchange, each of which becomes known at its
        start, and the least that their source pays for a shifted kWh.
    faults
        By site, a grid meter that is wrong (``watts``, ``sign`` or ``frozen``), or false offers
        (``lie``). Bills use the true flows.
    seed
        The seed of the simulated hardware and of the signal's noise; 0 by default.
    forecasts
        A folder of external forecasts, named like the measured tables.
    estimate_prices
        Plan as if the prices after the end of each day were not published yet.
    min_group_size
        No sum of fewer sites is revealed.
    progress
        Called after each step.

    Raises
    ------
    InputError
        The scenario is invalid, the dates are outside its tables, the period has gaps, or the
        history is too short.
    """
    _check_options(scheme, risk, key, hardware, min_group_size)
    history = open_history(scenario, forecasts)
    currency = history.scenario.currency
    price, price_rule = parse_community_price(community_price or "dynamic", currency)
    rules = SharingRules(
        price=price_rule or price,
        network_fee=parse_amount(network_fee, "--network-fee", currency, per_kwh=True),
        key=key,
        may_share_grid_energy=share_grid_energy,
    )
    wear = parse_amount(battery_wear, "--battery-wear", currency, per_kwh=True)
    history = replace(history, scenario=_with_battery_wear(history.scenario, 1e3 * wear))
    first, last = _resolve_dates(history, first_day, last_day)
    subject = "the first day of the backtest" if first_day is None else "--from"
    warnings = history.check_history(first, 1 if risk is None else RISK_HISTORY_DAYS, subject)
    if first_day is None and (first - history.first_day).days < HISTORY_DAYS:
        problem = (
            f"cover only {(history.last_day - history.first_day).days + 1} days, so their first "
            f"half is history and the backtest begins on {first}"
        )
        warnings.insert(0, Finding("the tables", problem, "--from chooses another first day"))
    period = _build_period(history, first, last)
    recorded, start, stop = history.scenario, period.day_boundaries[0], period.day_boundaries[-1]
    actual = replace(
        slice_scenario(recorded, start, stop), devices=_without_windows(recorded, start, stop)
    )
    billing = open_billing(actual, period.members, rules, members)
    history, period = _with_member_tariffs(history, period, billing)
    options = RunOptions(
        scheme=scheme,
        risk=risk,
        rules=rules,
        hardware=hardware,
        passive=_passive_buses(period, passive),
        estimate_prices=estimate_prices,
        min_group_size=min_group_size,
        seed=seed or 0,
        faults=parse_faults(faults or {}, _site_buses(period), passive),
    )
    options, billing = _with_requests(options, billing, period, requests, request_price)
    if risk is not None and Limits.of(recorded.network).are_absent:
        warnings.append(Finding("--risk", "has no effect, because the network has no limits"))
        options = replace(options, risk=None)
    stage = partial(_start_stage, progress, stop - start)
    progress_of_run = stage("forecast, plan and control")
    run = run_community(
        history, period, options, billing.is_member, progress_of_run, with_own_control=True
    )
    alone, perfect = period.new_record(recorded), period.new_record(recorded)
    run_standalone(period, alone, stage("alone"))
    optimum = run_perfect_foresight(period, rules, perfect, stage("perfect foresight"))
    warnings += _infeasibility_warnings(recorded, optimum.infeasible_starts)
    is_shared = SCHEMES[scheme].is_joint

    def cost_of(flows: FlowRecord) -> float:
        return float(billing.costs(flows, is_shared=is_shared).total.sum())

    costs = billing.costs(run.flows, is_shared=is_shared)
    costs_own = billing.costs(run.own_flows, is_shared=is_shared)
    costs_alone, batteries = billing.costs(alone, is_shared=False), None
    if any(map(_is_stationary_battery, recorded.devices)):
        flows = _run_without_batteries(history, period, options, billing, stage("no batteries"))
        batteries = BatteryResult(
            cost_without=cost_of(flows),
            cycles=_battery_cycles(actual, run.flows),
            cycles_alone=_battery_cycles(actual, alone),
        )
    errors_mw = run.forecast_mw - net_load_mw(recorded)[:, start:stop]
    warnings += [*billing.warnings, *_warnings(history, period, options, run)]
    result = Backtest(
        period=actual,
        first_day=first,
        last_day=last,
        scheme=scheme,
        risk=risk,
        rules=rules,
        hardware=hardware,
        passive=tuple(passive),
        faults=dict(faults or {}),
        buses=period.members,
        sites=_site_results(
            billing,
            (costs, costs_alone, costs_own),
            1e3 * np.abs(errors_mw).mean(axis=1),
            run.flows.shifted_kwh,
        ),
        flows=run.flows,
        costs=costs.by_interval,
        costs_alone=costs_alone.by_interval,
        costs_perfect=billing.lowest_costs(perfect),
        cost_sharing_only=cost_of(alone),
        cost_own_control=float(costs_own.total.sum()),
        shared_price=_mean_shared_price(costs),
        batteries=batteries,
        devices=run.devices,
        requests=tuple(run.requests),
        request_price=billing.terms.flexibility_price or 0.0,
        plan_gap=run.plan_gap,
        perfect_gap=optimum.gap,
        forecast=_forecast_quality(recorded, start, stop, run),
        violations=check_network(actual, run.flows),
        violations_alone=check_network(actual, alone),
        violations_own=check_network(actual, run.own_flows),
        envelopes_mw=run.envelopes_mw,
        warnings=(*recorded.remarks, *warnings),
    )
    if options.risk is None:
        return result
    options, progress_of_run = replace(options, risk=None), stage("the same without --risk")
    flows = run_community(history, period, options, billing.is_member, progress_of_run).flows
    return replace(
        result,
        cost_without_risk=cost_of(flows),
        violations_without_risk=check_network(actual, flows),
    )


def _start_stage(progress: Progress | None, count: int, name: str) -> Callable[[int], None]:
    """Report the start of a stage, and return a function that counts its finished intervals."""
    done = 0

    def advance(intervals: int) -> None:
        nonlocal done
        done += intervals
        if progress is not None:
            progress(name, done / count)

    advance(0)
    return advance


def _with_member_tariffs(
    history: History, period: Period, billing: Billing
) -> tuple[History, Period]:
    """Give plan and control the members' own prices, with which they are billed."""
    sites = [str(history.scenario.network.buses[bus].name) for bus in billing.buses]
    priced = with_member_tariffs(history.scenario, billing.terms, sites, period.day_boundaries[0])
    sessions = replace(period.sessions, contracts=priced.contracts)
    return replace(history, scenario=priced), replace(period, sessions=sessions)


def _with_requests(
    options: RunOptions, billing: Billing, period: Period, path: str | Path | None, price: str
) -> tuple[RunOptions, Billing]:
    """Add the requests of a table to the options, and their price and warnings to the bills."""
    stated_price = parse_amount(price, "--request-price", billing.terms.currency, per_kwh=True)
    if path is None:
        unused = [Finding("--request-price", "has no effect without --requests")] * bool(price)
        return options, replace(billing, warnings=(*billing.warnings, *unused))
    if not has_signal(options, period):
        advice = f"choose a joint scheme, and at least {options.min_group_size} sites"
        raise InputError([Finding("--requests", "needs the live signal", advice)])
    timeline, warnings = read_requests(path, billing.period.horizon)
    billing = replace(billing, warnings=(*billing.warnings, *warnings))
    return replace(options, requests=timeline), billing.with_requests(timeline, stated_price)


def _check_options(
    scheme: str, risk: float | None, key: str, hardware: str, min_group_size: int
) -> None:
    errors = []
    for option, value, kind, choices in (
        ("--scheme", scheme, "scheme", tuple(SCHEMES)),
        ("--key", key, "sharing key", SHARING_KEYS),
        ("--hardware", hardware, "kind of hardware", tuple(HARDWARE)),
    ):
        if value not in choices:
            advice = suggest_name(value, choices) or f"choose one of {', '.join(choices)}"
            errors.append(Finding(option, f"{value!r} is not a {kind}", advice))
    if risk is not None and not 0.0 < risk < 0.5:
        problem = f"is {risk:g}, but must be above 0 and below 0.5"
        errors.append(Finding("--risk", problem, "0.01 stands for 1 % of the intervals"))
    if min_group_size < MIN_GROUP_SIZE:
        problem = f"is {min_group_size}, but must be at least {MIN_GROUP_SIZE}"
        advice = "leave it out: the sites of a smaller community optimise against their own tariff"
        errors.append(Finding("--min-group-size", problem, advice))
    if errors:
        raise InputError(errors)


def _site_buses(period: Period) -> dict[str, int]:
    return {str(period.sessions.network.buses[bus].name): bus for bus in period.members}


def _passive_buses(period: Period, passive: Collection[str]) -> tuple[int, ...]:
    buses = _site_buses(period)
    if unknown := [name for name in passive if name not in buses]:
        everybody = f"the sites are {format_names(list(buses))}"
        raise InputError(
            Finding("--passive", f"{name!r} is not a site", suggest_name(name, buses) or everybody)
            for name in unknown
        )
    return tuple(buses[name] for name in dict.fromkeys(passive))


def _is_stationary_battery(device: Any) -> bool:
    return isinstance(device, Battery) and not has_window(device)


def _with_battery_wear(scenario: Scenario, cost_per_mwh: float) -> Scenario:
    devices: list[Any] = [
        replace(device, cost_linear=cost_per_mwh)
        if isinstance(device, Battery) and not device.cost_linear
        else device
        for device in scenario.devices
    ]
    return replace(scenario, devices=tuple(devices))


def _battery_cycles(period: Scenario, flows: FlowRecord) -> dict[str, float]:
    """Return the full cycles of each stationary battery: its discharge over its capacity."""
    discharged = period.horizon.hours * np.maximum(flows.p_mw, 0.0).sum(axis=1)
    return {
        device.name: float(mwh / device.discharge_efficiency / device.energy_max_mwh)
        for device, mwh in zip(period.devices, discharged, strict=True)
        if isinstance(device, Battery) and not has_window(device) and device.energy_max_mwh
    }


def _run_without_batteries(
    history: History,
    period: Period,
    options: RunOptions,
    billing: Billing,
    report_progress: Callable[[int], None],
) -> FlowRecord:
    """Return the flows of the same community without its stationary batteries."""

    def without_batteries(scenario: Scenario) -> Scenario:
        devices = tuple(item for item in scenario.devices if not _is_stationary_battery(item))
        return replace(scenario, devices=devices)

    options = replace(options, requests=())
    history = replace(history, scenario=without_batteries(history.scenario))
    period = replace(period, sessions=without_batteries(period.sessions))
    is_inflexible = all(device.kind in RENEWABLE_KINDS for device in period.sessions.devices)
    if is_inflexible and billing.period.sell.min() >= 0.0:  # Nothing is left to control.
        flows = period.new_record(history.scenario)
        run_standalone(period, flows, report_progress)
        return flows
    return run_community(history, period, options, billing.is_member, report_progress).flows


def _resolve_dates(
    history: History, first_day: str | date | None, last_day: str | date | None
) -> tuple[date, date]:
    """Return the period, with defaults filled in and checked against the tables."""
    begin, end = history.first_day, history.last_day
    default = begin + timedelta(min(HISTORY_DAYS, ((end - begin).days + 1) // 2))
    first = default if first_day is None else parse_date(first_day, "--from")
    last = end if last_day is None else parse_date(last_day, "--to")
    if end <= begin:
        problem = f"cover only {begin}, but a backtest needs at least two whole days"
        advice = "give the loads, the generation and the tariff of many days, with dates"
        raise InputError([Finding(f"the tables of {history.scenario.name}", problem, advice)])
    advice = f"choose dates from {begin + timedelta(1)} to {end}, or extend the tables"
    errors = [
        Finding(option, f"is {day}, but the tables cover {begin} to {end}", advice)
        for option, day in (("--from", first), ("--to", last))
        if not begin <= day <= end
    ]
    if last < first and not errors:
        errors.append(Finding("--to", f"is {last}, before --from {first}", "swap the two dates"))
    if errors:
        raise InputError(errors)
    return first, last


def _build_period(history: History, first: date, last: date) -> Period:
    recorded = history.scenario
    bounds = tuple(
        history.start_of(first + timedelta(day)) for day in range((last - first).days + 2)
    )
    start, stop = bounds[0], bounds[-1]
    if gaps := history.gaps(start, stop):
        advice = "fill in the readings, or choose --from and --to so that the period has no gap"
        raise InputError(
            Finding(
                where, f"has no readings {describe_gaps(recorded.horizon, start, mask)}", advice
            )
            for where, mask in gaps.items()
        )
    owners = {device.bus for device in recorded.devices}
    loads = np.abs(np.nan_to_num([recorded.load_p_mw, recorded.load_q_mvar])).sum(axis=(0, 2))
    members = [
        index
        for index, bus in enumerate(recorded.network.buses)
        if loads[index] or bus.name in owners
    ]
    return Period(expand_sessions(recorded, start, stop), bounds, tuple(members))


def _without_windows(recorded: Scenario, start: int, stop: int) -> tuple:  # type: ignore[type-arg]
    """Return all devices in their order; those with a window keep their original window."""
    sliced = {device.name: device for device in slice_scenario(recorded, start, stop).devices}
    return tuple(
        device if has_window(device) else sliced[device.name] for device in recorded.devices
    )


def _forecast_quality(
    recorded: Scenario, start: int, stop: int, run: CommunityRun
) -> ForecastQuality:
    net_kw = 1e3 * net_load_mw(recorded).sum(axis=0)
    yesterday = np.maximum(np.arange(start, stop) - round(24 / recorded.horizon.hours), 0)
    return ForecastQuality(
        actual_kw=net_kw[start:stop],
        mean_kw=1e3 * run.forecast_mw.sum(axis=0),
        low_kw=1e3 * run.quantiles_mw[0],
        high_kw=1e3 * run.quantiles_mw[1],
        persistence_kw=net_kw[yesterday],
    )


def _site_results(
    billing: Billing, runs: tuple[Costs, Costs, Costs], errors_kw: Floats, shifted_kwh: Floats
) -> tuple[SiteResult, ...]:
    costs, costs_alone, costs_own = runs
    drawn, fed_in, received, supplied = (
        billing.by_member(energy.sum(axis=1)).round(6) for energy in costs.energies[:4]
    )
    errors_kw, shifted_kwh = (
        billing.by_member(values[list(billing.buses)]) for values in (errors_kw, shifted_kwh)
    )
    return tuple(
        SiteResult(
            site=member.name,
            cost=float(costs.total[index]),
            cost_alone=float(costs_alone.total[index]),
            forecast_error_kw=float(errors_kw[index]),
            bill=float(costs.bill[index]),
            contract_cost=float(costs.contract[index]),
            device_cost=float(costs.devices[index]),
            shifted_kwh=float(shifted_kwh[index]),
            cost_own=float(costs_own.total[index]),
            drawn_kwh=float(drawn[index]),
            fed_in_kwh=float(fed_in[index]),
            received_kwh=float(received[index]),
            supplied_kwh=float(supplied[index]),
        )
        for index, member in enumerate(billing.terms.members)
    )


def _mean_shared_price(costs: Costs) -> float | None:
    shared_kwh = costs.energies.received.sum(axis=0)
    return float(np.average(costs.energies.price, weights=shared_kwh)) if shared_kwh.any() else None


def _infeasibility_warnings(recorded: Scenario, starts: list[int]) -> list[Finding]:
    days = [f"{recorded.horizon.local_time(start):%Y-%m-%d}" for start in starts]
    problem = "ignores limits that no control can meet in the week from"
    return [Finding("cost_perfect", f"{problem} {format_names(days)}")] if days else []


def _warnings(
    history: History, period: Period, options: RunOptions, run: CommunityRun
) -> list[Finding]:
    """Report every assumption and fallback of the replay."""
    warnings = [Finding(format_names(days), problem) for problem, days in run.event_dates.items()]
    warnings += [outcome.warning() for outcome in run.requests if not outcome.is_met]
    if SCHEMES[options.scheme].is_joint and not has_signal(options, period):
        count = len(period.members)
        problem = (
            f"the community has {count} site{'s' * (count != 1)}, but sums need at least "
            f"{options.min_group_size}; each site was controlled against its own tariff"
        )
        warnings.append(Finding("--min-group-size", problem))
    if has_daily_windows(history.scenario):
        problem = "all windows begin on the first day of the tables, so they repeat every day"
        warnings.append(Finding("devices.csv", problem))
    count = history.scenario.horizon.interval_count
    start, stop = period.day_boundaries[0], period.day_boundaries[-1]
    cut = [
        device_name(session.name)
        for session in expand_sessions(
            history.scenario, max(start - count, 0), stop + count
        ).devices
        for begin, end in [[getattr(session, n, None) or 0 for n in ("window_start", "window_end")]]
        if begin < start < end or begin < stop < end
    ]
    if cut:
        problem = (
            f"the windows of {format_names(list(dict.fromkeys(cut)))} that reach beyond the period "
            "are left out of the cost and of its baselines"
        )
        warnings.append(Finding("devices.csv", problem))
    if options.estimate_prices:
        problem = "prices after the end of each day were estimated from earlier days"
        warnings.append(Finding("--estimate-prices", problem))
    return warnings
