"""The billing messages that the operator sends to the MPC parties and the site processes."""

from typing import Annotated

import msgspec

from veilgrid.billing.statements import Statement
from veilgrid.billing.terms import BillingTerms, Connection

_Energy = Annotated[int, msgspec.Meta(ge=0, le=10**12)] | None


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
    listed
        The first interval and the end of each membership according to the daily inputs, where a
        contract has shortened it in the terms.
    supplied
        The members whose readings the operator submits in this run, from the grid operator's files.
    """

    issued_s: float
    terms: BillingTerms
    accounts: dict[str, Account]
    listed: dict[str, tuple[int, int]] = {}
    supplied: tuple[str, ...] = ()

    def of_period(self) -> "BillJob":
        """Return the part that is the same in all runs of the period."""
        return msgspec.structs.replace(self, issued_s=0.0, supplied=())

    def reporting_nodes(self) -> set[str]:
        """Return the site processes that submit readings themselves."""
        supplied = set(self.supplied)
        return {account.node for name, account in self.accounts.items() if name not in supplied}

    def meter_name(self, connection: Connection) -> str:
        """Return the name of a connection's meter in files: its contract's, or else its bus."""
        member = self.terms.members[connection.member].name
        return self.accounts[member].bus if connection.meter == member else connection.meter


class SuppliedMeter(msgspec.Struct, frozen=True):
    """One meter's readings of a period from the grid operator's files.

    Attributes
    ----------
    drawn, fed_in : (interval,), millionths of a kWh
        The import and the feed-in; None where the files have no reading.
    substitutes
        The intervals whose readings the files mark as estimates.
    """

    drawn: tuple[_Energy, ...]
    fed_in: tuple[_Energy, ...]
    substitutes: tuple[int, ...] = ()


class StatementDelivery(msgspec.Struct, frozen=True, tag="Delivery"):
    """The statements of one site process from one revision of a bill.

    ``readings`` are those from the grid operator's files that were used for them, by connection.
    """

    job: BillJob
    statements: tuple[Statement, ...]
    revision: int
    readings: dict[str, SuppliedMeter] = {}


BillingMessage = BillJob | StatementDelivery
