"""Settle what really flowed: meter readings against the plan, deviations at a stated price.

After the day its owner puts ``DAY/readings.csv`` into the own folder: interval, and for each site
its net demand in MW. Who took more than planned pays the day's tariff for it, who took less gets
what the substation gets for it, and both pay ``deviation_price`` for each MWh that they were off.
The other side of each payment is the substation, so all payments sum to zero.
"""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import numpy as np

from veilgrid.deploy.day_files import plan_files
from veilgrid.deploy.settings import Settings
from veilgrid.errors import Finding, InputError
from veilgrid.grid.day import Day
from veilgrid.grid.network import Floats
from veilgrid.pki import write_private
from veilgrid.scenario.folders import open_scenario
from veilgrid.scenario.for_date import are_readings, read_meters

_UNITS: Final = 1_000_000
"""Payments are whole millionths of the currency, as those of the plan."""


def settle_past_days(settings: Settings, out: Path) -> list[Path]:
    """Settle every day of which readings came since; return the files that were written.

    Raises
    ------
    InputError
        All that is wrong with readings; the other days are settled.
    """
    written, findings = [], list[Finding]()
    for day, (plan, data) in plan_files(settings).items():
        readings = [
            one for one in (settings.own_folder / day).glob("[!.~]*") if are_readings(one.name)
        ]
        path = out / day / f"{settings.node}.settled.json"
        if not readings or not data.is_dir():
            continue
        if path.exists() and all(path.stat().st_mtime >= one.stat().st_mtime for one in readings):
            continue
        scenario = open_scenario(data)
        base_mva, files = (
            scenario.network.base_mva,
            {one.name: one.read_bytes() for one in readings},
        )
        try:
            metered, remarks = read_meters(files, settings.me.buses, scenario.horizon)
        except InputError as error:
            findings += [replace(one, where=f"{day}/{one.where}") for one in error.findings]
            continue
        price = settings.deployment.deviation_price
        told = settled(scenario.day(), json.loads(plan.read_bytes()), metered, base_mva, price)
        told["remarks"] = [str(one) for one in remarks]
        path.parent.mkdir(parents=True, exist_ok=True)
        write_private(path, json.dumps({"day": day, **told}, indent=1).encode() + b"\n")
        written.append(path)
    if findings:
        raise InputError(findings)
    return written


def settled(
    day: Day,
    plan: list[dict[str, Any]],
    metered: dict[str, Floats],
    base_mva: float,
    deviation_price: float,
) -> dict[str, Any]:
    """Return what each site pays for its deviations, and what the substation gets.

    Parameters
    ----------
    day
        As it was planned.
    plan
        Of the own sites, with what the process has kept of them.
    metered
        Net demand by site, (interval,), MW.
    base_mva
        Of per-unit numbers.
    deviation_price
        Currency for each MWh of deviation.
    """
    sites = {str(site.name): site for site in day.sites}
    hours, told, total = day.horizon.hours, [], 0
    for one in plan:
        name = one["site"]
        if name not in metered or "kept" not in one:
            continue
        x, load = np.asarray(one["kept"]["x"]), np.asarray(one["kept"]["load_p"])
        planned_mw = (load - sites[name].inject_p @ x) * base_mva
        apart_mw = metered[name] - planned_mw
        cost = day.exchange_cost(apart_mw / base_mva)
        cost += deviation_price * float(np.abs(apart_mw).sum()) * hours
        units = round(cost * _UNITS)
        total += units
        told.append(
            {
                "site": name,
                "planned_mwh": round(float(planned_mw.sum()) * hours, 9),
                "metered_mwh": round(float(metered[name].sum()) * hours, 9),
                "payment": one["payment"],
                "deviation_payment": units / _UNITS,
            }
        )
    return {"sites": told, "substation": -total / _UNITS, "deviation_price": deviation_price}
