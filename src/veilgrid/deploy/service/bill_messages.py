"""Billing messages on the service links."""

import msgspec

from veilgrid.billing.statements import Statement
from veilgrid.billing.terms import BillingTerms


class Account(msgspec.Struct, frozen=True):
    """The site process and the bus of a billed member."""

    node: str
    bus: str


class BillJob(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The operator starts a billing run; ``accounts`` are by the members' names in the terms."""

    issued_s: float
    terms: BillingTerms
    accounts: dict[str, Account]


class Delivery(msgspec.Struct, frozen=True, tag=True):
    """The statements of one site process from one revision of a bill."""

    job: BillJob
    statements: tuple[Statement, ...]
    revision: int
