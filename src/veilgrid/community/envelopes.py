"""Network limits in a deployment: the MPC parties' queries, and a site's input and envelope.

Each site has a private *path* for import and one for export: a sequence of ever wider limits on its
net demand. The parties reveal only how far along their paths all sites may go (the *positions*)
without violating a network limit; see :mod:`veilgrid.control.envelope`.
"""

import math
from collections.abc import Mapping

import numpy as np

from veilgrid.community.daily.limits import exchange_limits_mw
from veilgrid.community.daily.messages import DailyInputs
from veilgrid.community.daily.store import latest_inputs, load_record
from veilgrid.community.directory import Directory
from veilgrid.community.settings import Settings
from veilgrid.community.state import PLAN_ENVELOPES
from veilgrid.control.day_ahead import error_block_length, share_of_exchange
from veilgrid.control.envelope import Envelope, needs_envelopes
from veilgrid.control.secure_envelopes import EnvelopeQuery, envelope_input
from veilgrid.forecast.profiles import HISTORY_DAYS
from veilgrid.grid.network import Floats
from veilgrid.home.planned_day import LINES_SUFFIX, PlannedDay
from veilgrid.sealed.public_parameters_file import PublicParametersFile


def exchange_limits_at(settings: Settings, time_s: float) -> tuple[float, float]:
    """Return the community's import and export limits at a time in MW; inf where there is none.

    They are those of the day's latest run, even if it was skipped. They are rounded to watts so
    that all parties agree.
    """
    for daily_inputs in latest_inputs(settings):
        horizon = daily_inputs.inputs.horizon
        t = math.floor((time_s - horizon.local_time(0).timestamp()) / (3600 * horizon.hours))
        if 0 <= t < horizon.interval_count:
            import_max, export_max = exchange_limits_mw(daily_inputs)
            return round(float(import_max[t]), 6), round(float(export_max[t]), 6)
    return math.inf, math.inf


def envelope_query(
    directory: Directory, run_id: str, input_bounds: Mapping[str, int]
) -> EnvelopeQuery | None:
    """Return the query of a planning run; None unless exactly the run's sites submit inputs.

    ``input_bounds`` limit the input of each submitting site process, as fixed-point values in MW.
    """
    sites, deployment = directory.planned_sites(run_id), directory.settings.deployment
    members = directory.planned_members(run_id)
    if sites.keys() != input_bounds.keys():
        return None
    daily_inputs = load_record(directory.settings, run_id, DailyInputs)
    if daily_inputs is None or not daily_inputs.encoded_parameters:
        return None
    parameter_file, horizon = (
        PublicParametersFile.decode(daily_inputs.encoded_parameters, run_id),
        daily_inputs.inputs.horizon,
    )
    limits = parameter_file.public.public_parameters.limits
    if len(members) < deployment.min_group_size or not needs_envelopes(limits):
        return None
    return EnvelopeQuery(
        limits=limits,
        buses={
            node: [*map(parameter_file.buses.index, sorted(sites[node]))] for node in sorted(sites)
        },
        input_bounds=input_bounds,
        base_mva=parameter_file.base_mva,
        interval_count=horizon.interval_count,
        block_length=error_block_length(horizon.hours),
        sample_count=HISTORY_DAYS,
    )


def envelope_summand(day: PlannedDay) -> Floats:
    """Return the input of a process's sites in MW, in the order of their names."""
    sites = [site for _, site in sorted(day.sites.items())]
    inputs = [envelope_input(site.pooled_errors(), site.paths) for site in sites]
    return day.base_kw / 1e3 * np.concatenate(inputs)


def derive_envelopes(day: PlannedDay, positions: Floats) -> dict[str, Envelope]:
    """Return each site's envelope, per-unit, from the public positions (2, interval)."""
    return {bus: site.envelope(positions) for bus, site in day.sites.items()}


def save_envelopes(settings: Settings, day: PlannedDay) -> None:
    """Store a day's envelopes in kW.

    Other controllers, such as evcc, are served these envelopes and take no part in the live
    clearing. The entry of a bus therefore includes its share of the substation's limits.
    """
    limits_kw = {}
    for bus, envelope in day.envelopes.items():
        served = np.array(envelope)
        if day.exchange_limits is not None:
            served = np.clip(
                served, *share_of_exchange(day.sites[bus], day.sums, day.exchange_limits)
            )
        limits_kw[bus] = (day.base_kw * served).tolist()
        limits_kw[bus + LINES_SUFFIX] = (day.base_kw * np.array(envelope)).tolist()
    settings.state.save(PLAN_ENVELOPES, limits_kw, day.run_id)
