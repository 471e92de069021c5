"""The result of a backtest as pandas tables, in kW, kWh and local time."""

from typing import Any

import numpy as np
import pandas as pd

from veilgrid.backtesting.result import Backtest
from veilgrid.grid.network import Floats
from veilgrid.plan.tables import starts_of


def result_tables(result: Backtest) -> dict[str, pd.DataFrame]:
    """Return the tables by the names of their files."""
    period, flows = result.period, result.flows
    count, starts = period.horizon.interval_count, starts_of(period.horizon)

    def by_interval(labels: dict[str, list[Any]], **series: Floats) -> pd.DataFrame:
        intervals = np.tile(np.arange(count), len(next(iter(labels.values()))))
        return pd.DataFrame(
            {name: np.repeat(np.array(values, object), count) for name, values in labels.items()}
            | {"interval": intervals, "start": starts.take(intervals)}
            | {name: np.round(1e3 * np.ravel(values), 6) + 0.0 for name, values in series.items()}
        )

    devices, unknown = period.devices, np.full(count, np.nan)
    names = [str(bus.name) for bus in period.network.buses]
    members = [names.index(site.site) for site in result.sites]
    limits = {}
    if result.envelopes_mw is not None:
        lower, upper = np.where(np.isfinite(result.envelopes_mw), result.envelopes_mw, np.nan)
        limits = {"import_max_kw": upper[members], "export_max_kw": -lower[members]}
    network, forecast = result.violations, result.forecast
    return {
        "devices": by_interval(
            {
                "device": [device.name for device in devices],
                "kind": [device.kind for device in devices],
                "bus": [device.bus for device in devices],
            },
            p_kw=flows.p_mw,
            q_kvar=flows.q_mvar,
            energy_kwh=flows.energy_mwh,
            available_kw=np.array([getattr(one, "available_mw", unknown) for one in devices]),
        ),
        "meters": by_interval(
            {"site": [site.site for site in result.sites]},
            load_kw=period.load_p_mw[members],
            net_demand_kw=flows.net_p_mw[members],
            net_demand_kvar=flows.net_q_mvar[members],
            **limits,
        ),
        "intervals": pd.DataFrame(
            {
                "interval": np.arange(count),
                "start": starts,
                "exchange_kw": np.round(1e3 * flows.net_p_mw.sum(axis=0), 6) + 0.0,
                "cost": result.costs,
                "cost_alone": result.costs_alone,
                "cost_perfect": result.costs_perfect,
                "net_load_kw": forecast.actual_kw.round(6),
                "net_load_forecast_kw": forecast.mean_kw.round(6),
                "voltage_min_pu": network.voltage_min_pu.round(6),
                "voltage_max_pu": network.voltage_max_pu.round(6),
                "loading_max": network.loading_max.round(6),
                "violated": network.is_violated.astype(int),
            }
        ),
        "members": pd.DataFrame([vars(site) | {"saving": site.saving} for site in result.sites]),
    }
