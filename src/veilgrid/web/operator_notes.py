"""What the operator's page needs to put English messages into the reader's language.

The JSON of that page has only the messages themselves.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from veilgrid.community.billing.bill_status import RunStatus, status_path
from veilgrid.community.settings import Settings
from veilgrid.i18n.notices import Notice
from veilgrid.report.bill_warnings import summarise_warnings
from veilgrid.web.host import HostFiles
from veilgrid.web.model import Process


class ServiceProblem(NamedTuple):
    """A failure or a warning. ``service`` is its code: the service's name without a period."""

    service: str
    is_failure: bool
    text: str


@dataclass(frozen=True)
class OperatorNotes:
    """The problems of the operator's services, and the notices of each billing run's detail."""

    services: Sequence[ServiceProblem]
    run_notices: Mapping[str, Sequence[Notice | str]]

    def of_bill(self, warnings: Sequence[str]) -> dict[Notice, list[str]]:
        """Return sentences about a bill, each with the English messages that it stands for."""
        parts = [part for text in warnings for part in self.run_notices.get(text) or (text,)]
        summaries = summarise_warnings(part for part in parts if isinstance(part, str))
        return summaries | {part: [] for part in parts if isinstance(part, Notice)}


def run_statuses(host: HostFiles, operator: Settings) -> list[RunStatus]:
    """Return the billing service's status of each period that has ended, newest first."""
    path = status_path(operator)
    by_period = host.decode(path, dict[str, RunStatus]) if path.exists() else None
    return [status for _, status in sorted((by_period or {}).items(), reverse=True)]


def operator_notes(host: HostFiles, processes: Sequence[Process]) -> OperatorNotes:
    """Return the notes of a host that runs the operator."""
    operator = host.with_role("operator")[0]
    services = []
    for health in (p for p in processes if p.node == operator.me.node and p.answers):
        names = [*health.failed_services, *health.warning_services]
        for index, (name, text) in enumerate(zip(names, health.service_problems, strict=True)):
            is_failure = index < len(health.failed_services)
            services.append(ServiceProblem(re.sub(r"_[\d-]+$", "", name), is_failure, text))
    statuses = run_statuses(host, operator)
    return OperatorNotes(services, {status.detail: status.notices for status in statuses})
