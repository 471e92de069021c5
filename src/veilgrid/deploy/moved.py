"""Find the module that a released path below ``veilgrid.deploy`` stands for."""

import importlib
import importlib.util
import sys
from collections.abc import Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Final

_PACKAGE: Final = "veilgrid.deploy."

#: Paths below ``veilgrid.deploy``, and their places below ``veilgrid``. The longest match applies.
_MOVED: Final = {
    "attestation": "admin.attestation",
    "attested_roles": "admin.attested_roles",
    "cometbft": "lab.cometbft",
    "cometbft.validator": "node.cometbft_validator",
    "connectors": "home.connectors",
    "daily": "community.daily",
    "daily.openadr": "feeds.openadr",
    "daily.price_feeds": "feeds.price_feeds",
    "day_files": "home.day_files",
    "deployment_file": "community.deployment_file",
    "devices": "home.devices",
    "enrolment": "admin.enrolment",
    "folder_files": "admin.folder_files",
    "gate_closure": "community.gate_closure",
    "http_client": "feeds.http_client",
    "keys": "admin.keys",
    "local": "lab",
    "log": "community.log",
    "maintenance": "admin.maintenance",
    "member_data": "home.member_data",
    "members": "admin.members",
    "members.add_device": "home.add_device",
    "members.check_data": "home.check_data",
    "mqtt": "feeds.mqtt",
    "next_day": "admin.next_day",
    "node": "node",
    "preflight": "admin.preflight",
    "report_tables": "home.report_tables",
    "scaffold": "admin.scaffold",
    "service": "community",
    "service.billing": "community.billing",
    "service.billing.bill_operator": "admin.operator.bill_operator",
    "service.billing.bill_site": "home.services.bill_site",
    "service.billing.bill_tables": "admin.operator.bill_tables",
    "service.billing.hosted_history": "home.hosted_history",
    "service.billing.links": "admin.operator.links",
    "service.billing.meter_files": "feeds.meter_files",
    "service.billing.site_readings": "home.services.site_readings",
    "service.billing.supply_monitor": "admin.operator.supply_monitor",
    "service.controller": "home.controller",
    "service.flexibility": "community.flexibility",
    "service.flexibility.openadr": "admin.operator.openadr",
    "service.flexibility.site": "home.services.site_flexibility",
    "service.forecasts": "home.forecasts",
    "service.meter_folder": "admin.operator.meter_folder",
    "service.meters": "home.meters",
    "service.operator": "node.machines",
    "service.party": "node.machines",
    "service.planned_day": "home.planned_day",
    "service.setpoint_file": "home.setpoint_file",
    "service.site": "node.machines",
    "service.sums": "community.sums",
    "service.sums.site_sums": "home.services.site_sums",
    "service_files": "admin.service_files",
    "settings": "community.settings",
    "state": "community.state",
    "telemetry": "home.telemetry",
}


def present_name(released: str) -> str | None:
    """Return the present name of a module below ``veilgrid.deploy``, or None if it has none."""
    if not released.startswith(_PACKAGE):
        return None
    parts = released.removeprefix(_PACKAGE).split(".")
    for length in range(len(parts), 0, -1):
        place = _MOVED.get(".".join(parts[:length]))
        if place is not None:
            return ".".join(["veilgrid", place, *parts[length:]])
    return None


class _Alias(Loader):
    """Load a released name as the module that it stands for, so that both share their classes."""

    def __init__(self, present: ModuleSpec) -> None:
        self._present = present

    def exec_module(self, module: ModuleType) -> None:
        """Put the present module in the place of the empty one that Python has made."""
        present = importlib.import_module(self._present.name)
        if self._present.submodule_search_locations is None:
            sys.modules[module.__name__] = present
        else:
            # A package keeps its own object, because its former modules may now be elsewhere.
            module.__doc__ = present.__doc__

    def get_code(self, _name: str) -> CodeType:
        """Return the module's code, which ``python -m`` runs."""
        code: CodeType = self._present.loader.get_code(self._present.name)  # type: ignore[union-attr]
        return code


class MovedModules(MetaPathFinder):
    """The finder for all modules below ``veilgrid.deploy``."""

    def find_spec(
        self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return an alias if ``name`` is a released path."""
        present = present_name(name)
        found = importlib.util.find_spec(present) if present is not None else None
        if found is None:
            return None
        is_package = found.submodule_search_locations is not None
        return ModuleSpec(name, _Alias(found), origin=found.origin, is_package=is_package)
