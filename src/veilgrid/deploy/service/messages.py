"""Messages of the real-time control and billing services [deploy 9].

A *live sum* adds up the sites' real-time flexibility offers under MPC. The *day-ahead sums* add up
their planned demand and forecast errors, once for each planning run.
"""

import hashlib
from typing import Literal

import msgspec

from veilgrid.billing import machines
from veilgrid.deploy.service.bill_messages import BillJob, StatementDelivery


class SumJob(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The operator asks some parties for the sum of one vector from each of some site processes.

    ``plan`` is the ID of the planning run whose day-ahead sums are requested, or empty for a live
    sum. With ``is_envelope``, the job computes the operating envelopes of that run instead; the
    length of each input then follows from the run's public parameters.
    """

    issued_s: float
    plan: str
    length: int
    parties: tuple[str, ...]
    sites: tuple[str, ...]
    is_envelope: bool = False


Job = SumJob | BillJob


class JobMessage(msgspec.Struct, frozen=True, tag=True):
    """A message of the secure computation of one job."""

    job: bytes
    message: machines.Message


class SumResult(msgspec.Struct, frozen=True, tag=True):
    """A party's result of a job, which it sends to the sites whose inputs were included.

    Sums are in MW. For envelopes, ``values`` say how far all sites may widen their import and
    export limits (see :mod:`veilgrid.deploy.service.envelopes`).
    """

    job: bytes
    values: tuple[float, ...]
    contributors: int = 0


class SiteStatus(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The readiness of a site process, which it reports every second and after each change.

    Attributes
    ----------
    is_live
        True if it has a plan and fresh meter readings.
    missed_sum
        The ID of the last live sum to which it contributed without getting the result.
    plans
        The length of its summand for each planning run that still lacks the day-ahead sums.
    envelopes
        The planning runs whose operating envelopes it has not contributed to yet.
    readings
        For each ended billing period, when its readings last changed.
    complete
        The periods whose readings reach their last day.
    statements
        For each billing period, how many bills and corrections it has stored.
    """

    is_live: bool = False
    missed_sum: bytes = b""
    plans: dict[str, int] = {}
    envelopes: tuple[str, ...] = ()
    readings: dict[str, float] = {}
    complete: tuple[str, ...] = ()
    statements: dict[str, int] = {}


class LiveSumShortage(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The operator's notice that too few sites or parties are available for a live sum."""

    of: Literal["sites", "parties"]
    available: int
    needed: int

    def __str__(self) -> str:
        if self.of == "parties":
            return f"{self.needed} parties are needed, but the operator reaches {self.available}"
        return (
            f"privacy requires fresh readings from {self.needed} site processes, but the operator "
            f"counts {self.available}"
        )


Message = (
    SumJob | BillJob | JobMessage | SumResult | SiteStatus | StatementDelivery | LiveSumShortage
)


def job_id(job: Job) -> bytes:
    """Return the digest of a job. It is part of every session, so all must have the same job."""
    return hashlib.sha256(msgspec.msgpack.encode(job)).digest()[:16]
