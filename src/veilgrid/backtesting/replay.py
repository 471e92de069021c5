"""Backtest a community: for each day forecast, plan, control, check the network and bill.

The result is compared with stand-alone operation (``alone``) and with the optimum under perfect
foresight (``perfect``).

A scenario is a community's input data: its network, devices, tariff and time series. A site, or
member, is the load and devices of one bus. A window is the range of intervals in which a car is
plugged in or an appliance may run.
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import date, timedelta
from pathlib import Path
from typing import Final

import numpy as np

from veilgrid.backtesting.baselines import Period, run_perfect_foresight, run_standalone
from veilgrid.backtesting.bills import compensation, member_costs
from veilgrid.backtesting.flows import FlowRecord
from veilgrid.backtesting.operation import operate
from veilgrid.backtesting.planning import DEFAULT_SCHEME, prepare_day, site_models
from veilgrid.backtesting.result import Backtest, ForecastQuality, NetworkResult, SiteResult
from veilgrid.billing.terms_input import parse_amount
from veilgrid.control.sums import MIN_GROUP_SIZE, Aggregator, CleartextAggregator
from veilgrid.errors import Finding, InputError
from veilgrid.forecast.history import History, describe_gaps, open_history, parse_date
from veilgrid.forecast.profiles import HISTORY_DAYS, Forecast
from veilgrid.forecast.rolling import (
    LOOK_AHEAD_HOURS,
    expand_sessions,
    has_daily_windows,
    has_window,
    relax_unreachable,
    slice_scenario,
)
from veilgrid.forecast.scenario_forecast import ScenarioForecast, forecast_scenario
from veilgrid.grid.ac_power_flow import LIMIT_TOLERANCE_PU, ac_flow
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats, Network
from veilgrid.plan.schemes import SCHEMES
from veilgrid.scenario.scenario import Scenario
from veilgrid.tables.reader import format_names, suggest_name

RISK_HISTORY_DAYS: Final = 3
"""Margins need the forecast errors of at least this many days."""

_POWER_FLOW_BATCH: Final = 2000
"""The AC power flow handles this many intervals at a time."""

Progress = Callable[[str, float], None]
"""Receives the name of a stage and the fraction of it that is done."""


@dataclass(frozen=True, kw_only=True)
class _Options:
    scheme: str
    risk: float | None
    estimate_prices: bool
    min_group_size: int


@dataclass
class _ReplayResult:
    """The results of the day-by-day replay; ``fallback_dates`` lists the dates of each fallback."""

    flows: FlowRecord
    forecast_mw: Floats
    quantiles_mw: Floats
    envelopes_mw: Floats | None = None
    fallback_dates: dict[str, list[str]] = field(default_factory=dict)


def backtest(
    scenario: str | Path | Scenario,
    first_day: str | date | None = None,
    last_day: str | date | None = None,
    scheme: str = DEFAULT_SCHEME,
    risk: float | None = None,
    *,
    community_price: str | None = None,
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
        The accepted fraction of intervals that violate a network limit. It enables margins and
        operating envelopes; the period is then replayed a second time without them, to report their
        cost.
    community_price
        The price of shared energy, such as ``"0.18 EUR/kWh"``; by default the mean of the tariff's
        import and export prices.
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
    options = _Options(
        scheme=scheme, risk=risk, estimate_prices=estimate_prices, min_group_size=min_group_size
    )
    _check_options(options)
    history = open_history(scenario, forecasts)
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
    price = None
    if community_price:
        option = "--community-price"
        price = 1e3 * parse_amount(community_price, option, recorded.currency, per_kwh=True)
    if risk is not None and Limits.of(recorded.network).are_absent:
        warnings.append(Finding("--risk", "has no effect, because the network has no limits"))
        options = replace(options, risk=None)

    def stage(name: str) -> Callable[[int], None]:
        done = 0

        def advance(intervals: int) -> None:
            nonlocal done
            done += intervals
            if progress is not None:
                progress(name, done / (stop - start))

        advance(0)
        return advance

    run = _replay(history, period, options, stage("forecast, plan and control"))
    alone, perfect = period.new_record(recorded), period.new_record(recorded)
    run_standalone(period, alone, stage("alone"))
    if infeasible_starts := run_perfect_foresight(period, perfect, stage("perfect foresight")):
        days = [
            f"{recorded.horizon.local_time(interval):%Y-%m-%d}" for interval in infeasible_starts
        ]
        problem = f"ignores limits that no control can meet in the week from {format_names(days)}"
        warnings.append(Finding("cost_perfect", problem))
    actual = replace(
        slice_scenario(recorded, start, stop), devices=_without_windows(recorded, start, stop)
    )
    is_shared = scheme != "alone"

    def costs_of(flows: FlowRecord, is_shared: bool) -> Floats:
        bills = member_costs(actual, flows.net_p_mw, price, is_shared=is_shared)
        return bills + flows.device_cost

    costs, costs_alone = costs_of(run.flows, is_shared), costs_of(alone, is_shared=False)
    net_mw = _net_load_mw(recorded)
    site_errors = 1e3 * np.abs(run.forecast_mw - net_mw[:, start:stop]).mean(axis=1)
    yesterday = np.maximum(np.arange(start, stop) - round(24 / recorded.horizon.hours), 0)
    result = Backtest(
        period=actual,
        first_day=first,
        last_day=last,
        scheme=scheme,
        risk=risk,
        sites=_site_results(period, run.flows, costs, costs_alone, site_errors, is_shared),
        flows=run.flows,
        costs=costs.sum(axis=0),
        costs_alone=costs_alone.sum(axis=0),
        costs_perfect=costs_of(perfect, is_shared=True).sum(axis=0),
        forecast=ForecastQuality(
            actual_kw=1e3 * net_mw[:, start:stop].sum(axis=0),
            mean_kw=1e3 * run.forecast_mw.sum(axis=0),
            low_kw=1e3 * run.quantiles_mw[0],
            high_kw=1e3 * run.quantiles_mw[1],
            persistence_kw=1e3 * net_mw[:, yesterday].sum(axis=0),
        ),
        violations=check_network(actual, run.flows),
        violations_alone=check_network(actual, alone),
        envelopes_mw=run.envelopes_mw,
        warnings=(*recorded.remarks, *warnings, *_warnings(history, period, options, run)),
    )
    if options.risk is None:
        return result
    run_without_risk = _replay(
        history, period, replace(options, risk=None), stage("the same without --risk")
    )
    return replace(
        result,
        cost_without_risk=float(costs_of(run_without_risk.flows, is_shared).sum()),
        violations_without_risk=check_network(actual, run_without_risk.flows),
    )


def check_network(period: Scenario, flows: FlowRecord) -> NetworkResult:
    """Run the AC power flow on recorded flows and compare it with the network's own limits."""
    count = flows.net_p_mw.shape[1]
    parts = [
        _power_flow(period.network, flows, slice(first, first + _POWER_FLOW_BATCH))
        for first in range(0, count, _POWER_FLOW_BATCH)
    ]
    is_violated, lowest, highest, loading, losses = np.concatenate(parts, axis=1)
    return NetworkResult(
        is_violated=is_violated > 0.0,
        voltage_min_pu=lowest,
        voltage_max_pu=highest,
        loading_max=loading,
        losses_kwh=float(np.nansum(losses)) * 1e3 * period.network.base_mva * period.horizon.hours,
    )


def _power_flow(network: Network, flows: FlowRecord, intervals: slice) -> Floats:
    base = network.base_mva
    state = ac_flow(
        network.tree, flows.net_p_mw[:, intervals] / base, flows.net_q_mvar[:, intervals] / base
    )
    voltage, loading = state.magnitude, state.loading.max(axis=0)
    is_violated = ~state.is_converged | (loading > 1.0 + LIMIT_TOLERANCE_PU)
    for sign, limits in zip((-1.0, 1.0), network.voltage_limits_pu, strict=True):
        if limits is not None:
            is_violated |= (sign * (voltage - limits[:, np.newaxis]) > LIMIT_TOLERANCE_PU).any(0)
    values = [voltage.min(axis=0), voltage.max(axis=0), loading, state.losses]
    return np.vstack([is_violated, np.where(state.is_converged, values, np.nan)])


def _check_options(options: _Options) -> None:
    errors = []
    if options.scheme not in SCHEMES:
        advice = suggest_name(options.scheme, SCHEMES) or f"choose one of {', '.join(SCHEMES)}"
        errors.append(Finding("--scheme", f"{options.scheme!r} is not a scheme", advice))
    if options.risk is not None and not 0.0 < options.risk < 0.5:
        problem = f"is {options.risk:g}, but must be above 0 and below 0.5"
        errors.append(Finding("--risk", problem, "0.01 stands for 1 % of the intervals"))
    if options.min_group_size < MIN_GROUP_SIZE:
        problem = f"is {options.min_group_size}, but must be at least {MIN_GROUP_SIZE}"
        errors.append(Finding("--min-group-size", problem))
    if errors:
        raise InputError(errors)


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


def _aggregator(options: _Options, members: tuple[int, ...]) -> Aggregator:
    if not SCHEMES[options.scheme].uses_mpc:
        return CleartextAggregator(options.min_group_size)
    from veilgrid.control.secure_sums import SecureAggregator

    return SecureAggregator(members, options.min_group_size)


def _replay(
    history: History, period: Period, options: _Options, report_progress: Callable[[int], None]
) -> _ReplayResult:
    """Forecast, plan and control day by day."""
    recorded, origin = history.scenario, period.day_boundaries[0]
    flows, base = period.new_record(recorded), recorded.network.base_mva
    run = _ReplayResult(
        flows, np.zeros_like(flows.net_p_mw), np.zeros((2, flows.net_p_mw.shape[1]))
    )
    aggregator = _aggregator(options, period.members)
    for start, end in period.chunks(1):
        actual, count = period.horizon(start, end, LOOK_AHEAD_HOURS, flows), end - start
        forecast = forecast_scenario(
            recorded,
            start,
            start + actual.horizon.interval_count,
            horizon_scenario=actual,
            external=history.external,
            prices_until=end if options.estimate_prices else None,
        )
        expected, relaxed = relax_unreachable(forecast.scenario)
        history_days = min(round(start * recorded.horizon.hours / 24), HISTORY_DAYS)
        prepared = prepare_day(
            replace(forecast, scenario=expected),
            *(period.members, options.scheme, aggregator, options.risk, history_days),
        )
        measured = site_models(actual, actual.day(), period.members)
        realtime_aggregator = None if options.scheme == "alone" else aggregator
        operation = operate(prepared.policies, measured, count, realtime_aggregator)
        flows.add(actual, start, measured, operation.setpoints)
        intervals = slice(start - origin, end - origin)
        _record_forecast(run, forecast, intervals)
        for bus, envelope in prepared.envelopes.items():
            if run.envelopes_mw is None:
                run.envelopes_mw = np.full((2, *flows.net_p_mw.shape), np.nan)
            run.envelopes_mw[:, bus, intervals] = base * np.array(envelope)[:, :count]
        fallbacks = [*prepared.fallbacks]
        fallbacks += [f"device {name} could not reach its target" for name in relaxed]
        fallbacks += ["a store ran empty and left demand unserved"] * (operation.unserved > 1e-9)
        for fallback in dict.fromkeys(fallbacks):
            run.fallback_dates.setdefault(fallback, []).append(actual.horizon.start[:10])
        report_progress(count)
    return run


def _net_load_mw(scenario: Scenario) -> Floats:
    """Return each bus's load minus its available generation, (bus, interval)."""
    names, net = [bus.name for bus in scenario.network.buses], scenario.load_p_mw.copy()
    for device in scenario.devices:
        net[names.index(device.bus)] -= getattr(device, "available_mw", 0.0)
    return net


def _record_forecast(run: _ReplayResult, forecast: ScenarioForecast, intervals: slice) -> None:
    count, net = intervals.stop - intervals.start, _net_load_mw(forecast.scenario)
    errors = forecast.net_errors.sum(axis=0) * forecast.scenario.network.base_mva
    run.forecast_mw[:, intervals] = net[:, :count]
    run.quantiles_mw[:, intervals] = Forecast(net.sum(axis=0), errors).quantiles([0.1, 0.9])[
        :, :count
    ]


def _site_results(
    period: Period,
    flows: FlowRecord,
    costs: Floats,
    costs_alone: Floats,
    errors_kw: Floats,
    is_shared: bool,
) -> tuple[SiteResult, ...]:
    shared, alone = costs.sum(axis=1), costs_alone.sum(axis=1)
    payments = is_shared * compensation(alone - shared, np.abs(flows.net_p_mw).sum(axis=1))
    return tuple(
        SiteResult(
            site=str(period.sessions.network.buses[bus].name),
            cost=float(shared[bus] - payments[bus]),
            cost_alone=float(alone[bus]),
            compensation=float(payments[bus]) + 0.0,
            forecast_error_kw=float(errors_kw[bus]),
        )
        for bus in period.members
    )


def _warnings(
    history: History, period: Period, options: _Options, run: _ReplayResult
) -> list[Finding]:
    """Report every assumption and fallback of the replay."""
    warnings = [
        Finding(format_names(days), problem) for problem, days in run.fallback_dates.items()
    ]
    if len(period.members) < options.min_group_size and options.scheme != "alone":
        problem = (
            f"the community has {len(period.members)} sites, but sums need at least "
            f"{options.min_group_size}; no sums or envelopes were computed, and batteries "
            "followed their own meter"
        )
        warnings.append(Finding("--min-group-size", problem))
    if has_daily_windows(history.scenario):
        problem = "all windows begin on the first day of the tables, so they repeat every day"
        warnings.append(Finding("devices.csv", problem))
    count = history.scenario.horizon.interval_count
    start, stop = period.day_boundaries[0], period.day_boundaries[-1]
    for session in expand_sessions(history.scenario, max(start - count, 0), stop + count).devices:
        begin, end = (getattr(session, name, None) or 0 for name in ("window_start", "window_end"))
        if begin < start < end or begin < stop < end:
            problem = "windows that reach beyond the period are left out of all three costs"
            warnings.append(Finding("devices.csv", problem))
            break
    if options.estimate_prices:
        problem = "prices after the end of each day were estimated from earlier days"
        warnings.append(Finding("--estimate-prices", problem))
    return warnings
