"""Operating envelopes in a deployment: the MPC parties' query, and a site's input and result.

Each site has a private *path* for import and one for export: a sequence of ever wider limits on its
net demand. The parties reveal only how far along their paths all sites may go (the *positions*)
without violating a network limit; see :mod:`veilgrid.control.envelope`.
"""

import json
from collections.abc import Mapping
from typing import Final

import numpy as np

from veilgrid.control.envelope import (
    Envelope,
    error_contribution,
    safety_factor,
    site_envelope,
    site_paths,
    uncontrollable_errors,
)
from veilgrid.control.secure_envelopes import EnvelopeQuery, envelope_input
from veilgrid.deploy.daily.messages import DailyInputs
from veilgrid.deploy.daily.store import load_record
from veilgrid.deploy.devices.site_signals import envelope_path
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.planned_day import PlannedDay, PlannedSite
from veilgrid.deploy.settings import Settings
from veilgrid.files import PRIVATE_FILE, PRIVATE_FOLDER, write_file
from veilgrid.forecast.profiles import HISTORY_DAYS
from veilgrid.grid.network import Floats
from veilgrid.sealed.public_parameters_file import PublicParametersFile

_HISTORY_DAYS_MIN: Final = 3


def envelope_query(
    directory: Directory, run_id: str, input_bounds: Mapping[str, int]
) -> EnvelopeQuery | None:
    """Return the query of a planning run; None unless exactly the run's sites submit inputs.

    ``input_bounds`` limit the input of each submitting site process, as fixed-point values in MW.
    """
    sites, deployment = directory.planned_sites(run_id), directory.settings.deployment
    members = directory.planned_members(run_id)
    if not deployment.risk or sites.keys() != input_bounds.keys():
        return None
    daily_inputs = load_record(directory.settings, run_id, DailyInputs)
    if daily_inputs is None or len(members) < deployment.min_group_size:
        return None
    parameter_file, horizon = (
        PublicParametersFile.decode(daily_inputs.encoded_parameters, run_id),
        daily_inputs.inputs.horizon,
    )
    limits = parameter_file.public.public_parameters.limits
    return EnvelopeQuery(
        limits=limits,
        buses={
            node: [*map(parameter_file.buses.index, sorted(sites[node]))] for node in sorted(sites)
        },
        input_bounds=input_bounds,
        base_mva=parameter_file.base_mva,
        interval_count=horizon.interval_count,
        block_length=_block_length(horizon.hours),
        sample_count=HISTORY_DAYS,
    )


def envelope_summand(day: PlannedDay, risk: float) -> Floats:
    """Return the input of a process's sites in MW, in the order of their names.

    ``risk`` is the accepted fraction of intervals in which a network limit is violated.
    """
    inputs = []
    for _, site in sorted(day.sites.items()):
        uncontrollable = uncontrollable_errors(
            site.model, site.load_errors, site.load_errors - site.errors
        )
        errors = error_contribution(
            uncontrollable, site.reactive_errors, _block_length(day.interval_hours)
        )
        inputs.append(
            envelope_input(_site_safety_factor(site, risk) * errors, _envelope_paths(site, risk))
        )
    return day.base_kw / 1e3 * np.concatenate(inputs)


def derive_envelopes(day: PlannedDay, risk: float, positions: Floats) -> dict[str, Envelope]:
    """Return each site's envelope, per-unit, from the public positions (2, interval)."""
    return {
        bus: site_envelope(_envelope_paths(site, risk), (positions[0], positions[1]))
        for bus, site in day.sites.items()
    }


def save_envelopes(settings: Settings, day: PlannedDay) -> None:
    """Store a day's envelopes in kW; an empty file records that the process has contributed."""
    path = envelope_path(settings.state_folder, day.run_id)
    limits_kw = {
        bus: (day.base_kw * np.array(pair)).tolist() for bus, pair in day.envelopes.items()
    }
    path.parent.mkdir(parents=True, exist_ok=True, mode=PRIVATE_FOLDER)
    write_file(path, json.dumps(limits_kw), mode=PRIVATE_FILE)


def _block_length(hours: float) -> int:
    """Return the number of intervals in an hour, over which errors are pooled."""
    return max(int(1.0 / hours + 1e-9), 1)


def _site_safety_factor(site: PlannedSite, risk: float) -> float:
    """Return a site's safety factor; samples may repeat, so only distinct days are counted."""
    day_count = np.median([len(np.unique(samples)) for samples in site.errors.T])
    return safety_factor(risk, max(int(day_count), _HISTORY_DAYS_MIN))


def _envelope_paths(site: PlannedSite, risk: float) -> Floats:
    return site_paths(site.model, site.plan, site.errors, _site_safety_factor(site, risk))
