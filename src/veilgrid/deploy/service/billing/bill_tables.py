"""Optional billing tables in a deployment folder: shares, addresses and substation readings.

A *share* here is a member's weight in the allocation of shared energy, and not a secret share.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import numpy as np
from msgspec.structs import replace

from veilgrid.billing.addresses import read_addresses
from veilgrid.billing.inputs.members import read_shares
from veilgrid.billing.inputs.meters import SUBSTATION
from veilgrid.billing.readings import (
    check_plausible,
    meter_columns,
    raise_errors,
    read_header,
    read_readings,
    readings_file,
)
from veilgrid.billing.statements import Address, Bill
from veilgrid.billing.time_axis import infer_horizon
from veilgrid.billing.totals import MICRO, Reconciliation
from veilgrid.deploy.service.billing.bill_messages import Account, BillJob
from veilgrid.deploy.settings import Settings
from veilgrid.errors import Finding, InputError
from veilgrid.scenario.discovery import InputFile
from veilgrid.tables.reader import Diagnostics, format_names, suggest_name

SHARES_FILE: Final = "shares.csv"
DEFAULT_ROW: Final = "others"
"""The row of the table of shares that applies to every member without a row of its own."""
_INPUTS_FOLDER: Final = "inputs"
_SUBSTATION_MAX_KW: Final = 100_000.0
_INTERVAL_MAX_MINUTES: Final = 720
"""With one row a day, a time at midnight could be the start or the end of its interval."""
_Energies = dict[tuple[int, int], float]
"""kWh by the start and the end of an interval, in seconds since 1970."""


def with_contracts(settings: Settings, job: BillJob, diagnostics: Diagnostics) -> BillJob:
    """Return a job with the members' shares from this host's table.

    Raises
    ------
    InputError
        The table is invalid.
    """
    shares = read_member_shares(settings, job.accounts, diagnostics)
    members = tuple(replace(member, share=shares[member.name]) for member in job.terms.members)
    return replace(job, terms=replace(job.terms, members=members))


def read_member_shares(
    settings: Settings, accounts: Mapping[str, Account], diagnostics: Diagnostics
) -> dict[str, float]:
    """Return each member's share by this host's copy of the table; without one, all are equal.

    Raises
    ------
    InputError
        The table is invalid, or gives no member a share.
    """
    path, equal_shares = settings.deployment_path.parent / SHARES_FILE, dict.fromkeys(accounts, 1.0)
    if not path.exists():
        return equal_shares
    if settings.deployment.sharing_key == "pro-rata":
        diagnostics.add_warning(SHARES_FILE, "is not used by the pro-rata key", "set sharing_key")
        return equal_shares
    by_bus = read_shares(InputFile(SHARES_FILE, path.read_bytes()), diagnostics)
    buses = {account.bus for account in accounts.values()}
    for name in sorted(by_bus.keys() - buses - {DEFAULT_ROW}):
        problem = f"{name} is not a member in this period, so the row is not used"
        diagnostics.add_warning(SHARES_FILE, problem, suggest_name(name, buses - by_bus.keys()))
    if DEFAULT_ROW not in by_bus and (unlisted := sorted(buses - by_bus.keys())):
        problem = f"has no row for {format_names(unlisted)}, whose share is therefore zero"
        diagnostics.add_warning(
            SHARES_FILE, problem, f"add a row for each, or the row {DEFAULT_ROW}"
        )
    default = by_bus.get(DEFAULT_ROW, 0.0)
    shares = {name: by_bus.get(account.bus, default) for name, account in accounts.items()}
    if not any(shares.values()):
        raise InputError(
            [Finding(SHARES_FILE, "gives no member a share", "name members by their bus")]
        )
    return shares


def read_operator_addresses(
    settings: Settings, members: list[str], diagnostics: Diagnostics
) -> dict[str, Address]:
    """Return the addresses in ``inputs/addresses.*``; there are none without that file.

    Raises
    ------
    InputError
        The table is invalid, or there are two.
    """
    paths = _input_files(settings, "addresses.*")
    if len(paths) > 1:
        raise InputError([Finding(paths[1].name, "is a second table of addresses", "keep one")])
    if not paths:
        return {}
    return read_addresses(InputFile(paths[0].name, paths[0].read_bytes()), members, diagnostics)


class SubstationMeter:
    """The readings in ``inputs/substation*``. Each file has its own span and interval length.

    The operator knows every member's energy for a period, so the comparison of the totals needs no
    secure computation and can be made whenever the readings arrive.

    Attributes
    ----------
    version
        Changes whenever :meth:`refresh` finds a new, changed or removed file.
    """

    def __init__(self, settings: Settings) -> None:
        self._settings, self.version = settings, 0
        self._files: dict[tuple[Path, int, int], _Energies | Finding] = {}

    def refresh(self) -> None:
        """Read the files that have changed."""
        files = {}
        for path in _input_files(self._settings, f"{SUBSTATION}*"):
            try:
                key = path, path.stat().st_mtime_ns, path.stat().st_size
            except OSError:
                continue  # It has just been removed.
            files[key] = self._files[key] if key in self._files else self._read(path)
        self.version += files.keys() != self._files.keys()
        self._files = files

    def reconcile(self, bill: Bill, diagnostics: Diagnostics) -> Reconciliation | None:
        """Compare the meter with the members' totals; add a warning if that is not possible."""
        if not self._files:
            return None
        horizon = bill.terms.horizon
        start_s = round(horizon.local_time(0).timestamp())
        end_s, energies, is_ambiguous = start_s + 60 * horizon.minutes, _Energies(), False
        for content in self._files.values():
            if isinstance(content, Finding):
                diagnostics.add_warning(content.where, content.problem, content.advice)
                continue
            for span, energy_kwh in content.items():
                if start_s <= span[0] and span[1] <= end_s:
                    is_ambiguous |= energies.setdefault(span, energy_kwh) != energy_kwh
        spans = sorted(energies)
        ends, starts = [start_s, *(span[1] for span in spans)], [span[0] for span in spans]
        gaps_s = np.subtract([*starts, end_s], ends)
        if is_ambiguous or gaps_s.any():
            problem = (
                "has two different readings for the same time"
                if is_ambiguous or gaps_s.min() < 0
                else f"lacks the readings of {gaps_s.sum() / 3600:g} hours of this period"
            )
            advice = (
                f"the comparison is made as soon as {_INPUTS_FOLDER}/{SUBSTATION}* covers it once"
            )
            diagnostics.add_warning("substation meter", problem, advice)
            return None
        members_net = sum(
            statement.totals.drawn - statement.totals.fed_in for statement in bill.statements
        )
        return Reconciliation(round(sum(energies.values()) * MICRO) - members_net, None)

    def _read(self, path: Path) -> _Energies | Finding:
        try:
            return _read_substation(path, self._settings.deployment.zone)
        except InputError as error:
            return error.findings[0]
        except OSError as error:
            return Finding(path.name, f"cannot be read: {error.strerror}")


def _input_files(settings: Settings, pattern: str) -> list[Path]:
    return sorted((settings.deployment_path.parent / _INPUTS_FOLDER).glob(pattern))


def _read_substation(path: Path, zone: str) -> _Energies:
    diagnostics, file = Diagnostics(), readings_file(path.name, path.read_bytes())
    header = read_header(file)
    horizon = infer_horizon(
        header, zone, None, None, diagnostics, minutes_max=_INTERVAL_MAX_MINUTES
    )
    columns = meter_columns(header, diagnostics)
    if len(columns) != 1:
        columns = [name for name in columns if name.casefold() == SUBSTATION]
    if len(columns) != 1:
        advice = f"keep one column of net import, or name it {SUBSTATION}"
        raise InputError([Finding(path.name, "does not have exactly one meter's column", advice)])
    readings = read_readings(file, columns, horizon, diagnostics)
    check_plausible(readings, columns, horizon.hours, _SUBSTATION_MAX_KW, diagnostics)
    raise_errors(diagnostics)
    start_s, length_s = round(horizon.local_time(0).timestamp()), 60 * horizon.interval_minutes
    return {
        (start_s + interval * length_s, start_s + (interval + 1) * length_s): float(energy_kwh)
        for interval, energy_kwh in enumerate(readings.net_kwh[columns[0]])
        if not np.isnan(energy_kwh)
    }
