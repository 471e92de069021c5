"""Run a masked day with operator, validators, workers and sites as processes [masked 11]."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

from veilgrid.coordination.baselines import with_own_rule_choices
from veilgrid.deploy.attested_roles import Files, software_files
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.ledger.day.client import LedgerAgreement, Patience
from veilgrid.machine import NodeId
from veilgrid.masked.assembly import (
    agreement_of,
    group_arguments,
    operator_arguments,
    validator_arguments,
)
from veilgrid.masked.messages import DayResult, StepEnded
from veilgrid.runtime.supervisor.supervisor import Deployment, ProcessSpec

_MESSAGES = "veilgrid.masked.messages:MESSAGES"
_RECORDS = "veilgrid.masked.messages:RECORDS"
_FACTORY = "veilgrid.masked.assembly:"
_ATTESTED = "veilgrid.deploy.attested_roles:"


@dataclass(frozen=True, slots=True, kw_only=True)
class Size:
    """The number of processes of each role."""

    validators: int = 4
    workers: int = 2
    site_processes: int = 3


def specs_of(
    day: Day,
    size: Size,
    patience: Patience | None = None,
    evidence: Files | None = None,
) -> list[ProcessSpec]:
    """Return each process's factory and arguments; none receives another site's bid.

    ``evidence`` names a software root key and a policy. With it, all processes but the operator
    present attestation evidence, which the validators require.
    """
    day, limits = with_own_rule_choices(day), Limits.of(day.network)
    agreement = agreement_of(
        day,
        validator_count=size.validators,
        worker_count=size.workers,
        group_count=size.site_processes,
        patience=patience,
    )
    agreement = msgspec.structs.replace(agreement, is_attested=evidence is not None)

    def is_asked(role: str) -> bool:
        return evidence is not None and role != "operator"

    def told_to(role: str, arguments: object) -> object:
        return evidence.told(arguments) if evidence and is_asked(role) else arguments

    def spec(name: str, role: str, factory: str, arguments: object, count: int = 1) -> ProcessSpec:
        return ProcessSpec(
            node=NodeId(name),
            role=role,
            factory=(_ATTESTED if is_asked(role) else _FACTORY) + factory,
            messages=_MESSAGES,
            records=_RECORDS,
            arguments=told_to(role, arguments),
            outcome_count=count,
        )

    public = validator_arguments(day, limits, agreement)
    for_operator = operator_arguments(day, limits, agreement)
    groups = dict.fromkeys(agreement.groups.values())
    return [
        spec(agreement.operator, "operator", "build_operator", for_operator),
        *(spec(n, "validator", "build_validator", public) for n in agreement.validators),
        *(spec(n, "worker", "build_worker", agreement) for n in agreement.workers),
        *(
            spec(n, "site", "build_group", group_arguments(day, limits, agreement, n))
            for n in groups
        ),
    ]


def result_told(result: DayResult) -> dict[str, Any]:
    """Return the result of a day as a JSON object."""
    return {
        "status": result.status,
        "cost": result.cost,
        "iterations": result.iterations,
        "steps": result.steps,
        "excluded": list(result.excluded),
        "replaced_workers": list(result.dropped_workers),
        "ac_check": {
            "passed": result.is_ac_passed,
            "vm_min_pu": result.vm_min_pu,
            "vm_max_pu": result.vm_max_pu,
            "loading_max": result.loading_max,
        },
        "payments": {bus: amount / 1e6 for bus, amount in result.payments},
    }


class DayDeployment:
    """A masked day that is running in separate processes."""

    def __init__(self, deployment: Deployment, agreement: LedgerAgreement) -> None:
        self.deployment, self.agreement = deployment, agreement
        self._shown = 0

    @property
    def processes(self) -> list[dict[str, object]]:
        """The name, role and process id of each process."""
        roles = {self.agreement.operator: "operator"}
        roles |= dict.fromkeys(self.agreement.validators, "validator")
        roles |= dict.fromkeys(self.agreement.workers, "worker")
        roles |= dict.fromkeys(self.agreement.groups.values(), "site")
        return [
            {"node": name, "role": role, "pid": self.deployment.pid(NodeId(name))}
            for name, role in roles.items()
        ]

    def is_running(self, name: str) -> bool:
        """Return whether a process still runs."""
        return self.deployment.is_running(NodeId(name))

    @property
    def steps(self) -> list[StepEnded]:
        """Steps that the operator has seen approved."""
        return [o for o in self._outcomes() if isinstance(o, StepEnded)]

    @property
    def result(self) -> DayResult | None:
        """The result of the day; None until it has ended."""
        ended = [o for o in self._outcomes() if isinstance(o, DayResult)]
        return ended[-1] if ended else None

    def _outcomes(self) -> list[DayResult | StepEnded]:
        outcomes: list[DayResult | StepEnded] = self.deployment.outcomes(
            NodeId(self.agreement.operator), DayResult | StepEnded
        )
        return outcomes

    @property
    def seconds(self) -> float:
        """The time from the start of the operator's machine to its last outcome."""
        return self.deployment.seconds(NodeId(self.agreement.operator))

    def wait(self, timeout_s: float, watch: Callable[[StepEnded], None] | None = None) -> bool:
        """Wait for the end of the day; return False on timeout or if the operator exited."""

        def is_over() -> bool:
            steps = self.steps
            for step in steps[self._shown :]:
                if watch is not None:
                    watch(step)
            self._shown = len(steps)
            is_gone = not self.deployment.is_running(NodeId(self.agreement.operator))
            return self.result is not None or is_gone

        return self.deployment.wait_until(is_over, timeout_s) and self.result is not None

    def wait_for_step(self, step: int, timeout_s: float) -> bool:
        """Wait until a step was approved."""
        return self.deployment.wait_until(
            lambda: any(ended.step >= step for ended in self.steps), timeout_s
        )


@contextmanager
def deployed(
    day: Day,
    size: Size,
    *,
    folder: Path | None = None,
    patience: Patience | None = None,
    start_timeout_s: float = 120.0,
) -> Iterator[DayDeployment]:
    """Start the processes of a day, and stop each of them by its pid on exit.

    Attestation evidence is signed in software with a temporary root key, not by hardware.
    """
    agreement = agreement_of(
        day,
        validator_count=size.validators,
        worker_count=size.workers,
        group_count=size.site_processes,
        patience=patience,
    )
    with tempfile.TemporaryDirectory(prefix="veilgrid-evidence-") as held:
        specs = specs_of(day, size, patience, software_files(Path(held)))
        with Deployment(specs, folder=folder) as deployment:
            deployment.start(start_timeout_s)
            yield DayDeployment(deployment, agreement)
