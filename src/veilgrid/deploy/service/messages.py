"""The messages on the links of the real-time control and billing services [deploy 9]."""

import hashlib

import msgspec

from veilgrid.billing import machines
from veilgrid.deploy.log.messages import LogMessage
from veilgrid.deploy.service.billing.bill_messages import BillingMessage, BillJob
from veilgrid.deploy.service.sums.messages import SumMessage

Job = BillJob


class JobMessage(msgspec.Struct, frozen=True, tag=True):
    """A message of the secure computation of one billing run."""

    job: bytes
    message: machines.Message


class SiteStatus(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A site process's readiness for billing, which it reports every second and on changes.

    Attributes
    ----------
    readings
        For each ended billing period, when its readings last changed.
    complete
        The periods whose readings reach their last day.
    statements
        For each billing period, how many bills and corrections it has stored.
    """

    readings: dict[str, float] = {}
    complete: tuple[str, ...] = ()
    statements: dict[str, int] = {}


Message = BillingMessage | JobMessage | SiteStatus | SumMessage | LogMessage


def job_id(job: Job) -> bytes:
    """Return the digest of a job. It is part of every session, so all must have the same job."""
    return hashlib.sha256(msgspec.msgpack.encode(job)).digest()[:16]
