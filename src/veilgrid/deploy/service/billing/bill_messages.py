"""The billing messages that the operator sends to the MPC parties and the site processes."""

import msgspec

from veilgrid.billing.statements import Statement
from veilgrid.billing.terms import BillingTerms


class Account(msgspec.Struct, frozen=True):
    """The site process and the bus of a billed member."""

    node: str
    bus: str


class BillJob(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The announcement of a billing run.

    Attributes
    ----------
    issued_s : seconds since 1970
        The time of the announcement.
    terms
        The public inputs of the bill: time axis, members, prices and fees.
    accounts
        The account of each member of the community, by name.
    """

    issued_s: float
    terms: BillingTerms
    accounts: dict[str, Account]


class StatementDelivery(msgspec.Struct, frozen=True, tag="Delivery"):
    """The statements of one site process from one revision of a bill."""

    job: BillJob
    statements: tuple[Statement, ...]
    revision: int


BillingMessage = BillJob | StatementDelivery
