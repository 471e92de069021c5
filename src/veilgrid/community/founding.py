"""Found a community's log from the files that its hosts have installed [log 6].

A deployment of an earlier release migrates in the same way. The operator proposes the record,
because only its folder has the network and the price sources.
"""

import hashlib
from typing import Final

import msgspec

from veilgrid.admin.next_day import PUBLIC_PARAMETERS_FILE, PUBLIC_SCENARIO_FOLDER
from veilgrid.community.billing.contracts import MEMBERS_FILE, SHARES_FILE
from veilgrid.community.daily.prices import day_terms
from veilgrid.community.daily.sources import charter_inputs, read_inputs_file
from veilgrid.community.directory import Directory
from veilgrid.community.log.records import (
    LOCAL_KEYS,
    Approve,
    Charter,
    Found,
    Join,
    Propose,
    is_run_by_operator,
)
from veilgrid.community.log.view import Enacted, LogState
from veilgrid.community.process import Context, Service
from veilgrid.community.rules_upgrade import check_supported
from veilgrid.community.settings import INPUTS_FILE, DeploymentFile, ProcessEntry, Settings
from veilgrid.errors import SetupError, VeilgridError
from veilgrid.machine import Effect
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed.public_parameters_file import PublicParametersFile

_FOUNDING: Final = "first_charter"
_CONTRACT_TABLES: Final = (MEMBERS_FILE, SHARES_FILE)
_CLOCK_GAP_MAX_S: Final = 86_400 + 3600


def installed_files(settings: Settings) -> dict[str, bytes]:
    """Return a host's files as a charter holds them. Only the operator has all of them.

    Raises
    ------
    VeilgridError
        A file cannot be read or is invalid.
    """
    files = _read_files(settings, (*_CONTRACT_TABLES, PUBLIC_PARAMETERS_FILE))
    if settings.me.role == "operator":
        folder = settings.deployment_path.parent
        public = open_scenario(folder / PUBLIC_SCENARIO_FOLDER).files()
        files |= {f"{PUBLIC_SCENARIO_FOLDER}/{name}": data for name, data in public.items()}
        files[INPUTS_FILE] = charter_inputs(read_inputs_file(folder / INPUTS_FILE))
    return files


def founding_record(settings: Settings) -> Found:
    """Return the founding record that follows from a host's folder; the operator's is complete.

    Raises
    ------
    VeilgridError
        A file is missing or invalid.
    """
    deployment, files = settings.deployment, installed_files(settings)
    if settings.me.role == "operator":
        files[PUBLIC_PARAMETERS_FILE] = settings.read_public_parameters()
    sites = [entry for entry in deployment.process if entry.role == "site"]
    buses = tuple(bus for entry in sites for bus in entry.buses)
    keys = {entry.verify_key for entry in deployment.process}
    former = [entry for entry in _known_members(settings) if entry.verify_key not in keys]
    names = {entry.node for entry in sites}
    return Found(
        Charter.of(deployment, buses, files),
        tuple(_join(entry) for entry in sites if not is_run_by_operator(entry.node)),
        tuple({e.node: _join(e) for e in former if e.node not in names}.values()),
    )


def disagreement(settings: Settings, found: Found) -> str:
    """Return how a founding record differs from a host's own files; empty if it does not."""
    own, charter = settings.deployment, found.charter
    own_keys, keys = _shared_settings(own), _shared_settings(charter.deployment)
    differences = [f"the key {key}" for key in own_keys if own_keys[key] != keys[key]]
    entries = {entry.node: entry for entry in charter.deployment.process}
    for entry in own.process:
        other = entries.get(entry.node)
        if entry.role != "site" and entry != other:
            differences.append(f"the entry of {entry.node}")
        elif is_run_by_operator(entry.node) and (not other or other.verify_key != entry.verify_key):
            differences.append(f"the key of {entry.node}")
    added = entries.keys() - {entry.node for entry in own.process}
    differences += [f"the entry of {n}" for n in sorted(added) if entries[n].role != "site"]
    tables = _read_files(settings, _CONTRACT_TABLES)
    differences += [n for n in _CONTRACT_TABLES if tables.get(n) != charter.files.get(n)]
    parameters = hashlib.sha256(charter.files.get(PUBLIC_PARAMETERS_FILE, b"")).hexdigest()
    if parameters != charter.deployment.public_parameters_sha256:
        differences.append(PUBLIC_PARAMETERS_FILE)
    differences += [f"the member {node}" for node in _disputed_members(settings, found)]
    if not differences:
        return ""
    return (
        f"the community's first charter differs from the files beside {settings.deployment_path} "
        f"in {', '.join(differences)}; if you agree with it, install the operator's files with "
        "`veilgrid join`, and otherwise have the operator correct its own"
    )


def check_founding(settings: Settings, state: LogState) -> str:
    """Return how the founding of a log differs from a host's own files; empty if it does not."""
    founders = [member for member in state.members.values() if not member.first_day]
    members = tuple(member.join for member in founders if member.includes(state.founded_day))
    former = tuple(member.join for member in founders if member.join not in members)
    return disagreement(settings, Found(state.charters[0].charter, members, former))


class Founding(Service):
    """Proposes the founding record on the operator's host, and approves it on a party's."""

    needs_charter = False

    def __init__(self, context: Context) -> None:
        self._context, self._settings = context, context.directory.installed
        self._proposal: Propose | None = None
        self._verdicts: dict[bytes, str] = {}

    def on_wake(self) -> list[Effect]:
        """Submit what the log lacks."""
        context, state, problem = self._context, self._context.log.state, ""
        if not state.is_founded and self._settings.me.role == "operator":
            problem = self._propose(state)
        elif not state.is_founded and abs(context.clock() - state.time_s) < _CLOCK_GAP_MAX_S:
            for key, proposal in state.proposals.items():
                is_genuine = state.processes()[proposal.proposer].role == "operator"
                if is_genuine and isinstance(found := proposal.change, Found):
                    if key not in self._verdicts:
                        verdict = disagreement(self._settings, found) or _file_problem(state, found)
                        self._verdicts = {key: verdict}
                    problem = self._verdicts[key]
                    if not problem and self._settings.node not in proposal.approvers:
                        context.log.submit(Approve(key))
        context.status.set_failure(_FOUNDING, problem)
        return []

    def _propose(self, state: LogState) -> str:
        log = self._context.log
        self._proposal = proposal = self._proposal or Propose(founding_record(self._settings))
        own = (item for item in state.proposals.values() if item.proposer == self._settings.node)
        if all(item.change != proposal.change for item in own):
            log.submit(proposal)
        rejection = log.rejection(proposal)
        return f"the log rejects the files of this folder: {rejection}" if rejection else ""


def _file_problem(state: LogState, found: Found) -> str:
    """Return why nobody could plan with the files of a founding record; empty if they can."""
    founded = msgspec.structs.replace(state, charters=(Enacted(found.charter, "", 0, ()),))
    try:
        check_supported(found.charter)
        day_terms(founded, founded.today)
        PublicParametersFile.decode(found.charter.files[PUBLIC_PARAMETERS_FILE], "the charter")
    except (VeilgridError, ValueError, KeyError, ArithmeticError, RecursionError) as error:
        return f"the operator has proposed a first charter with an invalid file: {str(error)!r}"
    return ""


def _disputed_members(settings: Settings, found: Found) -> list[str]:
    """Return the members on which a host's files and a founding record contradict each other.

    With one approval, the operator alone admits and removes members, so other hosts' lists may be
    out of date. A name must still not get another key or another bus.
    """
    known = {_join(entry) for entry in _known_members(settings)}
    names, joins = {join.node for join in known}, (*found.members, *found.former)
    if settings.deployment.join_approvals == 1:
        return [join.node for join in joins if join.node in names and join not in known]
    listed = {_join(entry) for entry in settings.deployment.process if _is_member(entry)}
    disputed = listed.symmetric_difference(found.members) | (set(found.former) - known)
    return sorted({join.node for join in disputed})


def _known_members(settings: Settings) -> list[ProcessEntry]:
    """Return the members of the stored daily inputs, oldest first, and of the membership file."""
    entries = [site for day in Directory(settings).days.values() for site in day.sites]
    return [entry for entry in (*entries, *settings.deployment.process) if _is_member(entry)]


def _is_member(entry: ProcessEntry) -> bool:
    return entry.role == "site" and not is_run_by_operator(entry.node)


def _join(entry: ProcessEntry) -> Join:
    return Join(entry.node, entry.verify_key, entry.buses, entry.node.removesuffix("-site"))


def _shared_settings(deployment: DeploymentFile) -> dict[str, object]:
    settings: dict[str, object] = msgspec.to_builtins(deployment)
    return {key: value for key, value in settings.items() if key not in (*LOCAL_KEYS, "process")}


def _read_files(settings: Settings, names: tuple[str, ...]) -> dict[str, bytes]:
    paths = [settings.deployment_path.with_name(name) for name in names]
    try:
        return {path.name: path.read_bytes() for path in paths if path.exists()}
    except OSError as error:
        raise SetupError(f"{error.filename} cannot be read ({error.strerror})") from None
