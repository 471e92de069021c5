"""Billing with the readings that the operator *supplies* from the grid operator's files.

Whoever chooses the input of one account can probe the other members' readings through their totals
(see `bill_limit`), and nobody can check that a file is the grid operator's. Three rules follow.

1. A member's readings of a period are either all supplied or all its own. If its own readings
   filled the gaps of a file, its totals would reveal them.
2. The operator supplies the readings of a member that has its own process only if it supplies those
   of all such members, so that the run has no secret input. A site process that is asked for its
   readings enforces that, unless its own ``deployment.toml`` sets ``partial_meter_files``.
3. Each statement comes with the supplied readings from which it was computed.
"""

import csv
import hashlib
import io
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

import msgspec
import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from veilgrid.billing.machines import Roster
from veilgrid.billing.readings import fill_gaps
from veilgrid.billing.terms import BillingTerms
from veilgrid.billing.totals import MICRO, MeterSeries
from veilgrid.deploy.deployment_file import METER_FILES_FOLDER, DeploymentFile
from veilgrid.deploy.service.billing.bill_messages import BillJob, SuppliedMeter
from veilgrid.deploy.service.billing.meter_files import FileReadings, MeterFiles, UnusedReadings
from veilgrid.deploy.service.directory import is_run_by_operator
from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats
from veilgrid.tables.reader import Diagnostics, format_names

_COVERAGE_MIN: Final = 0.9
"""The files replace a member's own readings once they cover this fraction of its membership."""


@dataclass(frozen=True)
class Supply:
    """The readings of one period that the operator submits.

    Attributes
    ----------
    members, meters
        The members whose readings are supplied, and these readings by connection.
    incomplete
        The members that occur in the files, but whose readings do not reach the period's end yet.
    """

    members: tuple[str, ...] = ()
    meters: dict[str, SuppliedMeter] = field(default_factory=dict)
    incomplete: tuple[str, ...] = ()
    warnings: tuple[Finding, ...] = ()

    @property
    def unused(self) -> list[Finding]:
        """The warnings that name readings which are not billed."""
        return [warning for warning in self.warnings if isinstance(warning, UnusedReadings)]

    @cached_property
    def version(self) -> float:
        """A positive number that changes with the readings."""
        digest = hashlib.sha256(msgspec.msgpack.encode(self.meters)).digest()
        return 1.0 + int.from_bytes(digest[:6])


def plan_supply(
    deployment: DeploymentFile,
    job: BillJob,
    files: MeterFiles,
    billed: Mapping[str, SuppliedMeter],
    nodes_with_readings: frozenset[str],
) -> Supply:
    """Decide whose readings of a period come from the files.

    ``billed`` are the supplied readings of the bill in force. They stay until a file replaces them,
    so that removing an old file changes no bill.

    Raises
    ------
    InputError
        A file is invalid, or has a reading beyond the power of a connection.
    """
    terms, diagnostics = job.terms, Diagnostics()
    connections = terms.connections()
    read = files.read(terms.horizon, [*map(job.meter_name, connections)], diagnostics)
    meters: dict[str, dict[str, SuppliedMeter]] = {}
    unbilled: dict[str, NDArray[np.bool_]] = {}
    coverage, incomplete = dict[str, float](), dict[str, None]()
    for connection, is_billed in zip(connections, terms.connection_mask(), strict=True):
        member, name = terms.members[connection.member].name, job.meter_name(connection)
        meter = _merge(billed.get(connection.name), read.get(name), is_billed)
        is_known = ~_gaps(meter)[is_billed]
        coverage[member] = min(coverage.get(member, 1.0), float(is_known.mean()))
        has_last_day = is_known[-(720 // terms.horizon.interval_minutes) :].any()
        if files.has_meter(name) and not (has_last_day and is_known.mean() >= _COVERAGE_MIN):
            incomplete[member] = None
        if is_known.any():
            meters.setdefault(member, {})[connection.name] = meter
            _check_power(terms, name, meter, diagnostics)
        if name in read:
            unbilled[name] = unbilled.get(name, np.nansum(read[name].kwh, axis=0) > 0) & ~is_billed
    if diagnostics.errors:
        raise InputError(diagnostics.errors)
    if outside := [name for name, is_unbilled in unbilled.items() if is_unbilled.any()]:
        problem = f"the readings of {format_names(outside)} outside the membership are not billed"
        diagnostics.add_warning(METER_FILES_FOLDER, problem)
    chosen = [
        member
        for member, own in meters.items()
        if coverage[member] >= _COVERAGE_MIN
        or own.keys() & billed.keys()
        or (
            is_run_by_operator(node := job.accounts[member].node)
            and node not in nodes_with_readings
        )
    ]
    _warn_of_unused(
        [member for member in meters if member not in chosen],
        f"they cover less than {100 * _COVERAGE_MIN:g} % of the period",
        "a correction follows when the rest arrives",
        diagnostics,
    )
    if exposed := _exposed_members(deployment, replace(job, supplied=tuple(chosen))):
        _warn_of_unused(
            [member for member in chosen if not is_run_by_operator(job.accounts[member].node)],
            f"the files lack {format_names(exposed)}, whose readings could be probed through them",
            "add the missing readings, or have all members set partial_meter_files = true",
            diagnostics,
        )
        chosen = [member for member in chosen if is_run_by_operator(job.accounts[member].node)]
    used = {name: meter for member in chosen for name, meter in meters[member].items()}
    return Supply(tuple(chosen), used, tuple(incomplete), tuple(diagnostics.warnings))


def supply_rejection_reason(deployment: DeploymentFile, job: BillJob, node: str) -> str:
    """Return why a site process must not submit its readings beside the supplied ones, if so."""
    if not set(job.supplied) <= job.accounts.keys():
        return "it supplies readings of an account that does not exist"
    if any(job.accounts[member].node == node for member in _exposed_members(deployment, job)):
        return (
            "it replaces the readings of other members that have their own process, which would "
            "let it probe yours; that needs partial_meter_files in deployment.toml"
        )
    return ""


def with_supplied_keys(roster: Roster, job: BillJob) -> Roster:
    """Return the roster in which only the operator may submit the supplied members' readings."""
    reporting = job.reporting_nodes()
    return replace(
        roster,
        member_nodes=tuple(node for node in roster.member_nodes if node in reporting),
        member_keys=roster.member_keys | dict.fromkeys(job.supplied, roster.operator_key),
    )


def energies_kwh(meter: SuppliedMeter) -> Floats:
    """Return the import and the feed-in, (2, interval), with NaN where there is no reading."""
    kwh: Floats = np.array([meter.drawn, meter.fed_in], dtype=float) / MICRO
    return kwh


def supplied_series(
    terms: BillingTerms, meters: Mapping[str, SuppliedMeter]
) -> dict[str, MeterSeries]:
    """Return the readings as they are billed, with estimates in their gaps, by connection."""
    series: dict[str, MeterSeries] = {}
    for connection, is_billed in zip(terms.connections(), terms.connection_mask(), strict=True):
        if (meter := meters.get(connection.name)) is not None:
            filled = fill_directions(terms, energies_kwh(meter), _estimates(meter), is_billed)
            series |= {} if filled is None else {connection.name: filled}
    return series


def fill_directions(
    terms: BillingTerms, kwh: Floats, is_estimate: NDArray[np.bool_], is_billed: NDArray[np.bool_]
) -> MeterSeries | None:
    """Estimate the gaps in a meter's import and feed-in; None if it has no readings.

    The gaps count as estimates, and so do the intervals that ``is_estimate`` marks.
    """
    drawn, fed_in = (fill_gaps(direction, is_billed, terms.horizon) for direction in kwh)
    if drawn is None or fed_in is None:
        return None
    count = int(((is_estimate | np.isnan(kwh).any(axis=0)) & is_billed).sum())
    return MeterSeries.from_directions(drawn.net_kwh, fed_in.net_kwh, count)


def readings_tables(terms: BillingTerms, meters: Mapping[str, SuppliedMeter]) -> dict[str, bytes]:
    """Return for each supplied member a CSV table of the readings that were billed."""
    series, tables = supplied_series(terms, meters), dict[str, io.StringIO]()
    times = (
        [time.isoformat(timespec="minutes") for time in terms.horizon.local_times()]
        if series
        else []
    )
    for connection, is_billed in zip(terms.connections(), terms.connection_mask(), strict=True):
        if connection.name not in series:
            continue
        header = "time,meter,import [kWh],export [kWh],status\n"
        table = tables.setdefault(terms.members[connection.member].name, io.StringIO(header))
        table.seek(0, io.SEEK_END)
        kwh = np.array(series[connection.name].directions(is_separate=True)) / MICRO
        status = np.where(_estimates(meters[connection.name]), "estimated", "measured")
        csv.writer(table, lineterminator="\n").writerows(
            (times[t], connection.meter, f"{kwh[0, t]:.6f}", f"{kwh[1, t]:.6f}", status[t])
            for t in np.flatnonzero(is_billed)
        )
    return {member: table.getvalue().encode() for member, table in tables.items()}


def _estimates(meter: SuppliedMeter) -> NDArray[np.bool_]:
    return _gaps(meter) | np.isin(np.arange(len(meter.drawn)), meter.substitutes)


def _gaps(meter: SuppliedMeter) -> NDArray[np.bool_]:
    return np.asarray(np.isnan(energies_kwh(meter)).any(axis=0))


def _exposed_members(deployment: DeploymentFile, job: BillJob) -> list[str]:
    """Return the members whose secret readings would meet those supplied for their peers."""
    own_process = [name for name, a in job.accounts.items() if not is_run_by_operator(a.node)]
    if deployment.partial_meter_files or set(job.supplied).isdisjoint(own_process):
        return []
    return [member for member in own_process if member not in job.supplied]


def _merge(
    billed: SuppliedMeter | None, read: FileReadings | None, is_billed: NDArray[np.bool_]
) -> SuppliedMeter:
    """Return the files' readings of a membership, and the billed ones where the files have none."""
    kwh = np.full((2, len(is_billed)), np.nan) if billed is None else energies_kwh(billed)
    is_substitute = np.isin(np.arange(len(is_billed)), billed.substitutes if billed else ())
    if read is not None:
        is_new = ~np.isnan(read.kwh) & (read.is_metered[:, np.newaxis] | np.isnan(kwh))
        kwh = np.where(is_new, read.kwh, kwh)
        is_substitute = np.where(is_new.any(axis=0), read.is_substitute.any(axis=0), is_substitute)
    micro = np.rint(np.where(is_billed, kwh, np.nan) * MICRO).tolist()
    drawn, fed_in = (tuple(None if math.isnan(v) else int(v) for v in row) for row in micro)
    return SuppliedMeter(drawn, fed_in, tuple(np.flatnonzero(is_substitute & is_billed).tolist()))


def _check_power(
    terms: BillingTerms, name: str, meter: SuppliedMeter, diagnostics: Diagnostics
) -> None:
    power_kw = np.nan_to_num(energies_kwh(meter)).max(axis=0) / terms.horizon.hours
    if power_kw.max() > terms.power_max_kw:
        when = terms.horizon.local_time(int(power_kw.argmax()))
        diagnostics.add_error(
            f"{METER_FILES_FOLDER}, meter {name}",
            f"has {power_kw.max():g} kW at {when:%Y-%m-%d %H:%M}, "
            f"but member_power_max_kw is {terms.power_max_kw:g}",
            "check the unit of the file",
        )


def _warn_of_unused(members: list[str], cause: str, advice: str, diagnostics: Diagnostics) -> None:
    if members:
        problem = f"the readings of {format_names(members)} are not used, because {cause}"
        diagnostics.warnings.append(UnusedReadings(METER_FILES_FOLDER, problem, advice))
