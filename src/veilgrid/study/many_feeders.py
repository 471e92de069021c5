"""A feeder with its days in a row, planned by itself: many of them are planned side by side."""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import numpy as np
import pandas as pd

from veilgrid.errors import Finding, InputError
from veilgrid.plan.best_effort import plan_best_effort
from veilgrid.plan.carry_over import begun_after, stored_at_end
from veilgrid.plan.day_plan import DayPlan
from veilgrid.plan.pipeline import plan_day
from veilgrid.scenario.discovery import concerns
from veilgrid.scenario.folders import bundled_scenarios
from veilgrid.scenario.load import FILES
from veilgrid.scenario.scenario import Scenario
from veilgrid.secret import SeededRandomness

TABLES: Final = ("buses", "branches", "devices", "substation", "settlement")
"""What is kept of each plan, besides one row a day."""

REACHED: Final = 1e-5
"""Per-unit: a limit that a plan comes so close to binds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Feeder:
    """What to plan: nothing but data, so that it can be planned anywhere.

    Attributes
    ----------
    days
        By name, in order, the files of a scenario by their names.
    is_energy_kept
        Whether each day begins with what its own files say is stored, not with what is left.
    """

    name: str
    days: Mapping[str, Mapping[str, bytes]] = field(repr=False)
    scheme: str = "exchange"
    coordination: str | None = None
    is_energy_kept: bool = False
    is_best_effort: bool = False
    seed: int | None = None

    @property
    def digest(self) -> str:
        """What identifies the task: the same files planned in the same way."""
        asked = (self.scheme, self.coordination, self.is_energy_kept, self.is_best_effort)
        found = hashlib.sha256(repr(asked).encode())
        for day, files in self.days.items():
            for name, data in sorted(files.items()):
                found.update(f"|{day}|{name}|{len(data)}|".encode() + data)
        return found.hexdigest()


def days_in(path: str) -> dict[str, Path]:
    """Return where the days of a feeder are, by name and in order.

    A scenario (a folder, a workbook or the name of a bundled one) is a feeder of one day; a folder
    of scenarios is a feeder with these days in a row.

    Raises
    ------
    InputError
        There is none.
    """
    folder = Path(path)
    if not folder.exists() and path in bundled_scenarios():
        return {path: bundled_scenarios()[path]}
    if folder.is_file() or _is_scenario(folder):
        return {folder.stem if folder.is_file() else folder.resolve().name: folder}
    inside = sorted(folder.iterdir()) if folder.is_dir() else []
    days = {one.name: one for one in inside if one.is_dir() and _is_scenario(one)}
    if not days:
        problem = "holds no scenario" if folder.is_dir() else "no such folder"
        advice = "name a scenario folder, or a folder of them: the days of one feeder"
        raise InputError([Finding(path, problem, advice)])
    return days


def files_in(day: Path) -> dict[str, bytes]:
    """Return the contents of a scenario's files, as :meth:`Scenario.from_files` takes them."""
    files = [day] if day.is_file() else sorted(day.iterdir())
    return {one.name: one.read_bytes() for one in files if one.is_file() and _concerns(one)}


def _is_scenario(folder: Path) -> bool:
    return folder.is_dir() and any(one.is_file() and _concerns(one) for one in folder.iterdir())


def _concerns(file: Path) -> bool:
    return concerns(file.name, FILES) or file.suffix.casefold() == ".xlsx"


@dataclass(frozen=True, slots=True)
class Planned:
    """A feeder that was planned.

    Attributes
    ----------
    days
        One row a day: see :func:`row_of`.
    tables
        By name, of all days together; without rows where no day has a plan.
    """

    days: list[dict[str, Any]]
    tables: dict[str, pd.DataFrame] = field(repr=False)


def plan_feeder(feeder: Feeder) -> Planned:
    """Plan the days of a feeder one after the other; a day that cannot be read is told as such."""
    days: list[dict[str, Any]] = []
    tables: dict[str, list[pd.DataFrame]] = {name: [] for name in TABLES}
    last: tuple[dict[str, float], str] | None = None
    warm: object = None
    for name, files in feeder.days.items():
        try:
            scenario = Scenario.from_files(files, best_effort=feeder.is_best_effort)
            if last is not None and not feeder.is_energy_kept:
                scenario = begun_after(scenario, *last)
            plan = _plan(feeder, scenario, warm)
        except InputError as error:
            days.append(
                {"feeder": feeder.name, "day": name, "status": "refused", "why": str(error)}
            )
            continue
        warm = plan.outcome.warm
        found = plan.tables()
        last = stored_at_end(found["devices"]), scenario.name
        days.append({"feeder": feeder.name, "day": name} | row_of(plan))
        for table in TABLES:
            tables[table].append(_labelled(found[table], feeder.name, name))
    return Planned(days, {name: _joined(parts) for name, parts in tables.items()})


def _plan(feeder: Feeder, scenario: Scenario, warm: object) -> DayPlan:
    more: dict[str, Any] = {"start": warm, "coordination": feeder.coordination}
    if feeder.seed is not None:
        more["randomness"] = SeededRandomness(feeder.seed)
    if feeder.is_best_effort:
        return plan_best_effort(scenario, feeder.scheme, **more).plan
    return plan_day(scenario, feeder.scheme, **more)


def row_of(plan: DayPlan) -> dict[str, Any]:
    """Return a day in one row: what it costs, how sound it is, which limits bind or forbid it."""
    check, cost = plan.ac_check, plan.cost
    return {
        "status": str(plan.outcome.status),
        "why": "; ".join(str(one) for one in plan.obstacles[:3]),
        "start": pd.Timestamp(plan.day.horizon.start).tz_convert("UTC"),
        "currency": plan.day.currency,
        "cost": cost,
        "cost_alone": plan.cost_alone,
        "saving": None if cost is None else plan.cost_alone - cost,
        "limits": limits_of(plan),
        "is_certified": plan.certificate is not None and plan.certificate.is_accepted,
        "is_sound": check is not None and check.passed,
        "vm_min_pu": None if check is None else check.vm_min_pu,
        "vm_max_pu": None if check is None else check.vm_max_pu,
        "loading_max": None if check is None else check.loading_max,
        "iterations": plan.iteration_count_total,
        "sites": len(plan.day.sites),
    }


def limits_of(plan: DayPlan) -> list[str]:
    """Return which limits bind, or forbid any plan, as ``voltage_max at bus`` by number of rows."""
    day, limits = plan.day, plan.limits
    if not plan.outcome.setpoints:
        return list(dict.fromkeys(f"{one.limit} at {one.bus}" for one in plan.obstacles))
    if limits.are_absent:
        return []
    excess = limits.excess(day.flows(plan.outcome.setpoints))
    times = (excess > -REACHED).sum(axis=1)
    names: dict[str, int] = {}
    for row in np.flatnonzero(times):
        what, bus = limits.describe(int(row))
        name = f"{what} at {day.network.buses[bus].name}"
        names[name] = names.get(name, 0) + int(times[row])
    return sorted(names, key=lambda name: -names[name])


def _labelled(table: pd.DataFrame, feeder: str, day: str) -> pd.DataFrame:
    """Say whose rows these are; times become UTC, as feeders may stand in several zones."""
    told = table.copy()
    if "start" in told and len(told):
        told["start"] = pd.DatetimeIndex(told["start"]).tz_convert("UTC")
    told.insert(0, "feeder", feeder)
    told.insert(1, "day", day)
    return told


def _joined(parts: Iterable[pd.DataFrame]) -> pd.DataFrame:
    kept = [part for part in parts if len(part)]
    return pd.concat(kept, ignore_index=True) if kept else pd.DataFrame()
