"""The real-time controller of a site process: from meter readings and live sums to set-points.

It runs :mod:`veilgrid.control.realtime`, as a backtest does. Each site *offers* its net demand at a
few public price steps. The MPC parties add up all offers every second (the *live sum*), from which
each site derives the price at which the community clears. Once for each plan, they also add up the
sites' planned demand and forecast errors (the *day-ahead sums*).

A site with fresh readings follows the live sums, or maximises its self-consumption while there are
none. Without fresh readings it follows the plan.
"""

import json
import logging
import math
import threading
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from veilgrid.control.clearing import clearing_position
from veilgrid.control.model import SiteModel
from veilgrid.control.policy import DAY_AHEAD_ROWS
from veilgrid.control.realtime import (
    DemandCurve,
    SiteState,
    compute_demand_curve,
    dispatch_cleared,
    self_consume,
)
from veilgrid.deploy.day_files import plan_files
from veilgrid.deploy.devices.mqtt_topics import LiveSetpoint
from veilgrid.deploy.devices.readings import Sample, parse_site_message, parse_value, range_problem
from veilgrid.deploy.devices.stored_energy import StoredEnergyFile
from veilgrid.deploy.service.envelopes import derive_envelopes, envelope_summand, save_envelopes
from veilgrid.deploy.service.meters import MeterHistory
from veilgrid.deploy.service.planned_day import PlannedDay, load_planned_day
from veilgrid.deploy.service.setpoint_file import SiteReport
from veilgrid.deploy.service.status import (
    DAY_SUMS,
    ENVELOPES,
    LIVE_SUMS,
    WARNING_DELAY_S,
    ServiceStatus,
)
from veilgrid.deploy.settings import Settings
from veilgrid.deploy.state import StateError
from veilgrid.files import PRIVATE_FILE, PRIVATE_FOLDER, write_file
from veilgrid.grid.network import Floats
from veilgrid.tables.diagnostics import format_names

READING_AGE_MAX_S: Final = 15.0
SUM_AGE_MAX_S: Final = 6.0
SUMS_FOLDER: Final = "sums"
_PLAN_SCAN_INTERVAL_S: Final = 0.9
_log = logging.getLogger("veilgrid.node")


class Summand(NamedTuple):
    """A private input to an MPC job, in MW, and a callback for the result and contributor count."""

    values: Floats
    on_sum: Callable[[Floats, int], None]
    result_shape: tuple[int, ...]


class _DeviceReading(NamedTuple):
    kw: float = 0.0
    kwh: float | None = None
    available_kw: float | None = None


class MeterReading(NamedTuple):
    """The latest values of a site's grid meter and devices."""

    grid_kw: float
    devices: dict[str, _DeviceReading]


class _Clearing(NamedTuple):
    """The result of a live sum, with the offers that went into it and when they were made."""

    made_s: float
    offers: Mapping[str, DemandCurve]
    position: float  # The clearing price, as a fractional index into the public price steps.
    contributors: int


class Controller:
    """Turns readings into set-points. One thread calls :meth:`step`; any may call the rest.

    Attributes
    ----------
    changed
        Is set when a reading or a sum has arrived, so that a step is worthwhile.
    fallback_cause
        The reason why no live sums arrive, as far as the site's service knows it.
    """

    def __init__(
        self, settings: Settings, clock: Callable[[], float], status: ServiceStatus | None = None
    ) -> None:
        self._settings, self._clock, self._status = settings, clock, status or ServiceStatus()
        self.history, self.changed = MeterHistory(settings), threading.Event()
        self.fallback_cause, self._stored_energy = "", StoredEnergyFile(settings)
        self._days: dict[tuple[Path, int], PlannedDay] = {}
        self._loaded_s: dict[str, float] = {}
        self._scanned_s = -math.inf
        self._readings: dict[str, tuple[float, MeterReading]] = {}
        self._offers: tuple[float, dict[str, DemandCurve], Floats] = 0.0, {}, np.empty(0)
        self._offered = self._offers
        self._clearing = _Clearing(0.0, {}, 0.0, 0)
        self._setpoints: dict[str, LiveSetpoint] = {}
        self._modes: dict[str, tuple[str, float]] = {}

    def on_reading(self, label: str, payload: bytes) -> str:
        """Store a message with readings of the site with this label; return any problem."""
        return self._accept(label, lambda now_s: parse_site_message(payload, now_s))

    def on_value(self, label: str, device: str, key: str, payload: bytes) -> str:
        """Store one value of a site's grid meter or device; return any problem."""
        return self._accept(label, lambda now_s: [parse_value(device, key, payload, now_s)])

    def _accept(self, label: str, parse: Callable[[float], list[Sample]]) -> str:
        now_s, days = self._clock(), list(self._days.values())
        day = self._day_at(now_s) or (days[-1] if days else None)
        if day is None or (bus := day.buses.get(label)) is None:
            return "is ignored until the site has a plan"
        try:
            samples, power_max_kw = parse(now_s), self._settings.deployment.member_power_max_kw
        except ValueError as error:
            return str(error)
        for sample in samples:
            if problem := range_problem(sample, power_max_kw):
                return problem
        self.history.add(bus, samples, power_max_kw)
        read_s, (grid_kw, devices) = self._readings.get(bus, (0.0, MeterReading(0.0, {})))
        devices = dict(devices)
        for device, key, value, time_s in samples:
            if key == "grid_kw":
                read_s, grid_kw = time_s, value
            elif key in _DeviceReading._fields:
                devices[device] = devices.get(device, _DeviceReading())._replace(**{key: value})
        reading = MeterReading(grid_kw, devices)
        self._readings[bus] = read_s, reading
        self.changed.set()
        if not _find_mismatch(day.sites[bus].model, reading, day.base_kw):
            stored_kwh = _stored_kwh(day.sites[bus].model, reading, day.base_kw)
            self._stored_energy.update(stored_kwh, now_s)
        return ""

    def site_reports(self) -> dict[str, SiteReport]:
        """Return the latest grid power of each site that has reported one."""
        readings = dict(self._readings).items()
        return {bus: SiteReport(one.grid_kw, read_s) for bus, (read_s, one) in readings if read_s}

    def setpoints(self) -> dict[str, LiveSetpoint]:
        """Return the live set-points that are still valid, by device."""
        now_s, setpoints = self._clock(), self._setpoints.items()
        return {
            name: setpoint for name, setpoint in setpoints if setpoint.until.timestamp() > now_s
        }

    def offer_mw(self) -> Floats | None:
        """Return the sum of the present offers of this process's sites, if there are any."""
        made_s, offers, total_mw = self._offered = self._offers
        if not offers or self._clock() - made_s > SUM_AGE_MAX_S:
            return None
        return np.append(total_mw, total_mw.mean())

    def substation_mw(self) -> float | None:
        """Return the interval's mean import that a live meter at the substation expects."""
        return None

    def on_signal(self, position: float, contributors: int) -> None:
        """Take the clearing position that answers the latest offer."""
        self._clearing = _Clearing(*self._offered[:2], position, contributors)
        self.changed.set()

    def live_summand(self) -> Summand | None:
        """Return the sum of the present offers of this process's sites, if there are any."""
        made_s, offers, total_mw = self._offers
        if not offers or self._clock() - made_s > SUM_AGE_MAX_S:
            return None

        def on_sum(sums_mw: Floats, contributors: int) -> None:
            self._clearing = _Clearing(made_s, offers, clearing_position(sums_mw), contributors)
            self.changed.set()

        return Summand(total_mw, on_sum, total_mw.shape)

    def plans_without_sums(self) -> dict[str, int]:
        """Return the length of the summand of each current plan that has not been submitted."""
        return {
            day.run_id: DAY_AHEAD_ROWS * len(day.sites[day.members[0]].model.load_p)
            for day in self._days.values()
            if day.members and not day.has_contributed_to_sums and day.end_s > self._clock()
        }

    def take_day_summand(self, run_id: str) -> Summand | None:
        """Return the summand of a plan's day-ahead sums, but only once, even across restarts."""
        day = next((day for day in self._days.values() if day.run_id == run_id), None)
        if day is None or day.has_contributed_to_sums or not day.members:
            return None
        path, base_mva = self._sums_path(run_id), day.base_kw / 1e3
        path.parent.mkdir(parents=True, exist_ok=True, mode=PRIVATE_FOLDER)
        write_file(path, b"null", mode=PRIVATE_FILE)
        day.has_contributed_to_sums = True

        def on_sum(sums_mw: Floats, contributors: int) -> None:
            day.sums = sums = sums_mw / base_mva
            write_file(path, json.dumps(sums.tolist()).encode(), mode=PRIVATE_FILE)
            _log.info(
                "%s: the day-ahead sums of %d site processes have arrived", run_id, contributors
            )

        total_mw = base_mva * np.sum([*map(day.contribution, day.members)], axis=0)
        return Summand(total_mw, on_sum, total_mw.shape)

    def plans_without_envelopes(self) -> tuple[str, ...]:
        """Return the current plans whose operating envelopes still lack this process's input."""
        days = self._days.values() if self._settings.deployment.risk else ()
        return tuple(
            day.run_id
            for day in days
            if not day.has_contributed_to_envelopes and day.end_s > self._clock()
        )

    def take_envelope_summand(self, run_id: str) -> Summand | None:
        """Return the input to a plan's operating envelopes, but only once, even across restarts."""
        day = next((day for day in self._days.values() if day.run_id == run_id), None)
        if day is None or run_id not in self.plans_without_envelopes():
            return None
        risk = self._settings.deployment.risk
        save_envelopes(self._settings, day)
        day.has_contributed_to_envelopes = True

        # The positions say how far all sites may widen their import and export limits.
        def on_positions(positions: Floats, _contributors: int) -> None:
            day.envelopes = derive_envelopes(day, risk, positions)
            save_envelopes(self._settings, day)
            _log.info("%s: the operating envelopes have arrived", run_id)
            unsafe_count = int((positions.min(axis=0) < 0.0).sum())
            problem = f"{run_id}: no envelope is safe in {unsafe_count} intervals"
            self._status.set_warning("network_limits", problem if unsafe_count else "")

        count = round((day.end_s - day.start_s) / (3600 * day.interval_hours))
        return Summand(envelope_summand(day, risk), on_positions, (2, count))

    def step(self) -> None:
        """Load new plans, and compute the offer and the set-points of each site with readings."""
        if abs(self._clock() - self._scanned_s) >= _PLAN_SCAN_INTERVAL_S:
            self._load_plans()
            self._scanned_s = self._clock()
        readings, now_s = dict(self._readings), self._clock()
        day, modes = self._day_at(now_s), dict.fromkeys(readings, "plan")
        offers, setpoints = dict[str, DemandCurve](), dict[str, LiveSetpoint]()
        for bus, (read_s, reading) in readings.items():
            if day is None or bus not in day.sites or now_s - read_s > READING_AGE_MAX_S:
                continue
            if _find_mismatch(day.sites[bus].model, reading, day.base_kw):
                continue  # A new day has other devices.
            until = datetime.fromtimestamp(int(min(read_s + READING_AGE_MAX_S, day.end_s)), UTC)
            offers[bus], powers_kw, contributors = self._control_site(day, bus, reading, now_s)
            modes[bus] = "live" if contributors else "self-consumption"
            # A generator that does not report its available power controls itself, because a
            # limit at its present output would never rise again.
            model = day.sites[bus].model
            renewable = [model.spans[group].device for group in model.renewable]
            for name, power_kw in powers_kw.items():
                is_self_controlled = (
                    name in renewable and reading.devices[name].available_kw is None
                )
                mode = "local" if is_self_controlled else modes[bus]
                setpoints[name] = LiveSetpoint(mode, round(power_kw, 4) + 0.0, until, contributors)
        base_mva = 0.0 if day is None else day.base_kw / 1e3
        total_mw = base_mva * np.sum([offer.demands for offer in offers.values()], axis=0)
        self._offers, self._setpoints = (now_s, offers, total_mw), setpoints
        self._report_modes(day, modes, now_s)
        try:
            if self.history.save_if_due(now_s):
                self._status.set_warning("meter_history", "")
        except StateError as error:
            self._status.set_warning("meter_history", f"{error}; the readings are kept in memory")

    def _control_site(
        self, day: PlannedDay, bus: str, reading: MeterReading, now_s: float
    ) -> tuple[DemandCurve, dict[str, float], int]:
        """Return a site's offer, its devices' feed-in in kW, and the sum's contributor count."""
        elapsed_intervals = (now_s - day.start_s) / (3600 * day.interval_hours)
        t, remaining = int(elapsed_intervals), max(1.0 - elapsed_intervals % 1.0, 1e-3)
        policy = day.policy(bus, self._day_at(day.end_s))
        model = _with_reading(day.sites[bus].model, t, reading, day.base_kw)
        stored_kwh = [reading.devices[store.device].kwh for store in model.stores]
        state = SiteState(np.array(stored_kwh, float) / day.base_kw)
        offer, clearing = compute_demand_curve(policy, model, t, state, remaining), self._clearing
        summed_offer = (
            clearing.offers.get(bus) if now_s - clearing.made_s <= SUM_AGE_MAX_S else None
        )
        if summed_offer is None:
            setpoints = self_consume(model, t, state, policy.terms, policy, remaining)
        else:
            setpoints = dispatch_cleared(
                policy,
                model,
                t,
                state,
                offer,
                clearing.position,
                summed_curve=summed_offer,
                remaining=remaining,
            )
        powers_kw = {span.device: 0.0 for span in model.spans}
        for span, power in zip(model.spans, -model.demand_p[:, t] * setpoints, strict=True):
            powers_kw[span.device] += float(power) * day.base_kw
        return offer, powers_kw, 0 if summed_offer is None else clearing.contributors

    def _report_modes(self, day: PlannedDay | None, modes: dict[str, str], now_s: float) -> None:
        """Log changes of the control mode, and warn of the fallbacks that are in use."""
        for bus, mode in modes.items():
            if self._modes.get(bus, ("", 0.0))[0] != mode:
                self._modes[bus] = mode, now_s
                _log.info("the control mode of %s is now %s", bus, mode)
        buses_by_mode: dict[str, list[str]] = {"plan": [], "self-consumption": [], "live": []}
        for bus, (mode, since_s) in self._modes.items():
            if day is not None and now_s - since_s > WARNING_DELAY_S:
                buses_by_mode[mode].append(bus)
        members = [] if day is None else day.members
        without_forecast = [bus for bus in members if day and not day.sites[bus].has_forecast]
        # The sums and the envelopes are computed a few seconds after the plan.
        is_new = day is not None and now_s - self._loaded_s[day.run_id] <= WARNING_DELAY_S
        waiting = [] if is_new else members
        without_sums = waiting if day and day.sums is None else []
        without_envelope = (
            waiting if day and self._settings.deployment.risk and not day.envelopes else []
        )
        cause = f"; {self.fallback_cause}" if self.fallback_cause else ""
        for service, buses, problem in (
            (
                ENVELOPES,
                without_envelope,
                "today has no operating envelope, so the stated risk is not kept",
            ),
            (
                "meter_readings",
                buses_by_mode["plan"],
                "no fresh readings arrive, so the plan is followed",
            ),
            (
                LIVE_SUMS,
                buses_by_mode["self-consumption"],
                f"no live sum arrives, so batteries follow the site's own meter{cause}",
            ),
            (
                DAY_SUMS,
                without_sums,
                "today's sums are missing, so stored energy is valued as for a stand-alone site",
            ),
            (
                "forecast",
                without_forecast,
                "today's plan is based on the typical day or a table, and not on a forecast",
            ),
        ):
            self._status.set_warning(service, f"{format_names(buses)}: {problem}" if buses else "")

    def _day_at(self, time_s: float) -> PlannedDay | None:
        return next((day for day in self._days.values() if day.start_s <= time_s < day.end_s), None)

    def _sums_path(self, run_id: str) -> Path:
        return self._settings.state_folder / SUMS_FOLDER / f"{run_id}.json"

    def _load_plans(self) -> None:
        days: dict[tuple[Path, int], PlannedDay] = {}
        for plan_path, data_folder in list(plan_files(self._settings).values())[-2:]:
            key = plan_path, plan_path.stat().st_mtime_ns
            day = self._days.get(key) or self._load_plan(plan_path, data_folder)
            days |= {key: day} if day.sites else {}
        self._days, now_s = days, self._clock()
        self._loaded_s = {
            day.run_id: self._loaded_s.get(day.run_id, now_s) for day in days.values()
        }

    def _load_plan(self, plan_path: Path, data_folder: Path) -> PlannedDay:
        day = load_planned_day(self._settings, plan_path, data_folder)
        if (path := self._sums_path(day.run_id)).exists():
            sums = json.loads(path.read_bytes())
            day.has_contributed_to_sums, day.sums = True, None if sums is None else np.array(sums)
        return day


def _find_mismatch(model: SiteModel, reading: MeterReading, base_kw: float) -> str:
    """Return why a reading does not describe the planned devices; empty if it does."""
    planned = {span.device for span in model.spans}
    if not planned <= reading.devices.keys():
        return f"must list all of the site's planned devices: {', '.join(sorted(planned))}"
    for store in model.stores:
        stored_kwh, capacity_kwh = reading.devices[store.device].kwh, store.upper.max() * base_kw
        if stored_kwh is None:
            return f"lacks kwh for {store.device}"
        if stored_kwh > 1.01 * capacity_kwh and not store.has_window:
            return (
                f"has {stored_kwh:g} kWh for {store.device}, which holds {capacity_kwh:g} at most"
            )
    return ""


def _stored_kwh(model: SiteModel, reading: MeterReading, base_kw: float) -> dict[str, float]:
    """Return the energy of each stationary store, within its bounds so that a re-plan is feasible.

    A charging session is left out, because a car that is late or absent could not catch up.
    """
    return {
        store.device: float(np.clip(kwh, store.lower.min() * base_kw, store.upper.max() * base_kw))
        for store in model.stores
        if not store.has_window and (kwh := reading.devices[store.device].kwh) is not None
    }


def _with_reading(model: SiteModel, t: int, reading: MeterReading, base_kw: float) -> SiteModel:
    """Return the model with the measured load and available generation in one interval.

    A device that is not planned yet counts as part of the load.
    """
    load, lower, upper = model.load_p.copy(), model.lower.copy(), model.upper.copy()
    planned = {span.device for span in model.spans}
    load[t] = (reading.grid_kw + sum(reading.devices[name].kw for name in planned)) / base_kw
    for group in model.renewable:
        device, total = reading.devices[model.spans[group].device], model.upper[group].sum()
        must_run = model.lower[group].sum() / total if total > 0.0 else 0.0
        if device.available_kw is None:
            lower[group, t] = upper[group, t] = max(device.kw, 0.0) / base_kw
        else:
            upper[group, t] = device.available_kw / base_kw
            lower[group, t] = must_run * upper[group, t]
    return replace(model, load_p=load, lower=lower, upper=upper)
