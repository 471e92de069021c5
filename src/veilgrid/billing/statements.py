"""Turn totals into statements in whole cents that add up exactly.

Each line is rounded to the nearest cent. The members' energy costs must also add up to the
community's bill, so cents are apportioned by largest remainder. A rounding line shows the effect,
and every member's energy cost stays within one cent of its exact value.

A member's *totals* are its energies and their tariff values over the period, in millionths.
``drawn`` and ``fed_in`` are its metered import and export, and ``received`` and ``supplied`` are
the parts of these that were shared within the community. The *terms* are the bill's public prices,
fees, members and allocation rule (``key``).
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from typing import TYPE_CHECKING, Any, Final

import msgspec

from veilgrid.billing.protocol import Proof
from veilgrid.billing.terms import BillingTerms
from veilgrid.billing.totals import MICRO, PeriodTotals, Reconciliation, Totals
from veilgrid.errors import Finding

if TYPE_CHECKING:
    import pandas as pd

STATEMENT_FORMAT: Final = "veilgrid statement 1"
ENERGY_ITEMS: Final = ("grid_import", "received", "supplied", "grid_export")
ITEMS: Final = (*ENERGY_ITEMS, "network_fee", "membership_fee", "rounding")
TAXED_ITEMS: Final = ("grid_import", "received", "network_fee", "membership_fee")
_CENT: Final = MICRO // 100


class Line(msgspec.Struct, frozen=True):
    """A line of a statement: one of `ITEMS`, its kWh or months, its mean price, and its cents."""

    item: str
    quantity: float
    price: float
    cents: int


class Address(msgspec.Struct, frozen=True, kw_only=True):
    """The details of a statement's issuer or recipient; each may be empty."""

    name: str = ""
    lines: tuple[str, ...] = ()
    tax_number: str = ""
    bank_account: str = ""


class Statement(msgspec.Struct, frozen=True, kw_only=True):
    """One member's statement. Amounts are in cents, and credits are negative.

    Attributes
    ----------
    number
        The statement's identifier: the period's label and the member's position in the terms.
    terms
        The digest of the billing terms.
    alone_cents
        The cost without the community: the same readings at the tariff, with VAT and no fees.
    missing
        Why all of the member's readings were replaced by an estimate; empty if they were not.
    corrects, previous_cents
        The number and the total of the statement that this one corrects.
    proof
        The signed result of the computing parties, if the totals were computed under MPC.
    issuer, recipient
        The addresses, if the operator has stated them. The parties do not sign them.
    """

    format: str = STATEMENT_FORMAT
    number: str
    member: str
    terms: str
    totals: Totals
    lines: tuple[Line, ...]
    vat_cents: int
    total_cents: int
    alone_cents: int
    missing: str = ""
    corrects: str = ""
    previous_cents: int = 0
    proof: Proof | None = None
    issuer: Address | None = None
    recipient: Address | None = None

    @property
    def net_cents(self) -> int:
        """The sum of the lines, before VAT."""
        return sum(line.cents for line in self.lines)

    @property
    def due_cents(self) -> int:
        """The amount that remains to be paid after the earlier statements of the period."""
        return self.total_cents - self.previous_cents

    @property
    def file_stem(self) -> str:
        """The name of the statement's files, without their extension."""
        return f"{self.number}_{re.sub(r'[^0-9A-Za-zÀ-ž]+', '-', self.member)[:40]}"

    def cents(self, item: str) -> int:
        """Return the amount of one item."""
        return sum(line.cents for line in self.lines if line.item == item)

    def to_dict(self) -> dict[str, Any]:
        """Return the member's row of the operator's table, in kWh and currency."""
        energy = ("drawn", "received", "supplied", "fed_in")
        amounts = {item: self.cents(item) for item in ITEMS} | {
            "net": self.net_cents,
            "vat": self.vat_cents,
            "total": self.total_cents,
            "previously_billed": self.previous_cents,
            "due": self.due_cents,
            "total_alone": self.alone_cents,
            "saving": self.alone_cents - self.total_cents,
        }
        return {
            "member": self.member,
            "number": self.number,
            **{f"{name}_kwh": getattr(self.totals, name) / MICRO for name in energy},
            **{name: cents / 100 for name, cents in amounts.items()},
            "estimated_intervals": self.totals.estimated_intervals,
        }


@dataclass(frozen=True, kw_only=True)
class Bill:
    """The statements of all members of a community for one period.

    Attributes
    ----------
    reconciliation
        The comparison with the substation's meter, if it has one.
    revision
        0 for the first bill of a period, and then the number of the correction.
    remarks
        Warnings about the input, estimates, and a difference at the substation.
    """

    terms: BillingTerms = field(repr=False)
    statements: tuple[Statement, ...] = field(repr=False)
    reconciliation: Reconciliation | None = None
    revision: int = 0
    remarks: tuple[Finding, ...] = ()

    @property
    def members(self) -> "pd.DataFrame":
        """The operator's table with one row for each member, in kWh and currency."""
        import pandas as pd

        return pd.DataFrame([statement.to_dict() for statement in self.statements])

    def to_dict(self) -> dict[str, Any]:
        """Return the JSON object that ``veilgrid bill --json`` prints."""
        terms, reconciliation, statements = self.terms, self.reconciliation, self.statements
        return {
            "period": terms.period(),
            "start": terms.horizon.start,
            "end": terms.horizon.local_time(terms.horizon.interval_count).isoformat(),
            "key": terms.key,
            "currency": terms.currency,
            "terms": terms.digest(),
            "parties": len(terms.party_keys),
            "revision": self.revision,
            "members": [statement.to_dict() for statement in statements],
            "shared_kwh": sum(s.totals.received for s in statements) / MICRO,
            "total": sum(s.total_cents for s in statements) / 100,
            "saving": sum(s.alone_cents - s.total_cents for s in statements) / 100,
            "substation": reconciliation
            and {
                "difference_kwh": reconciliation.difference / MICRO,
                "absolute_difference_kwh": None
                if reconciliation.absolute is None
                else reconciliation.absolute / MICRO,
            },
            "remarks": [str(warning) for warning in self.remarks],
        }


def to_cents(millionths: Fraction | int) -> int:
    """Round millionths of the currency to cents, with halves away from zero."""
    cents = int((abs(Fraction(millionths)) + _CENT // 2) // _CENT)
    return cents if millionths >= 0 else -cents


def _decimal_value(number: float) -> Fraction:
    """Return the exact value of a float's shortest decimal representation."""
    return Fraction(repr(float(number)))


def _energy_items(terms: BillingTerms, totals: Totals) -> list[tuple[int, Fraction | int]]:
    """Return the energy and the unrounded amount of each of `ENERGY_ITEMS`, in millionths."""
    price = _decimal_value(terms.community_price)
    return [
        (totals.drawn - totals.received, totals.drawn_value - totals.received_value),
        (totals.received, price * totals.received),
        (totals.supplied, -price * totals.supplied),
        (totals.fed_in - totals.supplied, totals.supplied_value - totals.fed_in_value),
    ]


def energy_cost(terms: BillingTerms, totals: Totals) -> Fraction:
    """Return a member's unrounded cost of energy in cents, before fees and VAT."""
    return Fraction(sum(amount for _, amount in _energy_items(terms, totals))) / _CENT


def make_statement(
    terms: BillingTerms, totals: Totals, months: float, energy_cents: int, /, **other_fields: Any
) -> Statement:
    """Return the statement of a member whose energy lines must add up to ``energy_cents``.

    ``other_fields`` holds the remaining fields of `Statement`, such as its number and the member's
    name.
    """
    lines = []
    for item, (energy, amount) in zip(ENERGY_ITEMS, _energy_items(terms, totals), strict=True):
        price = float(amount / energy) if energy > MICRO // 2000 else 0.0
        price = terms.community_price if item in ("received", "supplied") else price
        price = -price if item == "grid_export" else price
        lines.append(Line(item, max(energy, 0) / MICRO, round(price, 6) + 0.0, to_cents(amount)))
    rounding = energy_cents - sum(line.cents for line in lines)
    if terms.network_fee:
        cents = to_cents(_decimal_value(terms.network_fee) * totals.received)
        lines.append(Line("network_fee", totals.received / MICRO, terms.network_fee, cents))
    if terms.membership_fee:
        cents = to_cents(_decimal_value(terms.membership_fee) * _decimal_value(months) * MICRO)
        lines.append(Line("membership_fee", months, terms.membership_fee, cents))
    if rounding:
        lines.append(Line("rounding", 0.0, 0.0, rounding))
    rate = _decimal_value(terms.vat_percent) / 100
    vat = to_cents(rate * _CENT * sum(line.cents for line in lines if line.item in TAXED_ITEMS))
    stand_alone_vat = to_cents(rate * _CENT * to_cents(totals.drawn_value))
    return Statement(
        totals=totals,
        lines=tuple(lines),
        vat_cents=vat,
        total_cents=sum(line.cents for line in lines) + vat,
        alone_cents=to_cents(totals.drawn_value - totals.fed_in_value) + stand_alone_vat,
        **other_fields,
    )


def apportion(amounts: Sequence[Fraction], total: int) -> list[int]:
    """Round amounts so that they add up to ``total``, by largest remainder; ties go by order."""
    rounded = [amount // 1 for amount in amounts]
    order = sorted(range(len(amounts)), key=lambda i: round(rounded[i] - amounts[i], 2))
    for index in order[: total - sum(rounded)]:
        rounded[index] += 1
    return rounded


def make_bill(
    terms: BillingTerms,
    totals: PeriodTotals,
    proofs: Sequence[Proof] = (),
    warnings: Sequence[Finding] = (),
) -> Bill:
    """Return the statements for the totals of a period, however those were computed."""
    costs = [energy_cost(terms, member) for member in totals.members]
    energy_cents = apportion(costs, to_cents(Fraction(sum(costs)) * _CENT))
    digest, period, months = terms.digest(), terms.period(), terms.months()
    statements = tuple(
        make_statement(
            terms,
            totals.members[row],
            months[row],
            energy_cents[row],
            number=f"{period}-{row + 1:03}",
            member=member.name,
            terms=digest,
            missing=totals.missing.get(member.name, ""),
            proof=proofs[row] if proofs else None,
        )
        for row, member in enumerate(terms.members)
    )
    return Bill(
        terms=terms,
        statements=statements,
        reconciliation=totals.reconciliation,
        remarks=(
            *warnings,
            *small_group_warnings(terms),
            *_estimate_warnings(statements),
            *substation_warnings(totals.reconciliation),
        ),
    )


def small_group_warnings(terms: BillingTerms) -> list[Finding]:
    """Return a warning if a period has too few members to hide one among the others."""
    count = len(terms.members)
    if count > 2:
        return []
    problem = (
        "has only one member, so no energy is shared and the community's totals are that member's"
        if count == 1
        else "has only two members, so each one's statement reveals the other's shared energy"
    )
    return [Finding(f"period {terms.period()}", problem)]


def _estimate_warnings(statements: Sequence[Statement]) -> list[Finding]:
    warnings, advice = [], "bill the period again to issue a correction when the readings arrive"
    for statement in statements:
        where, count = f"member {statement.member}", statement.totals.estimated_intervals
        if statement.missing:
            problem = f"readings are {statement.missing}; the other members' average draw is billed"
            warnings.append(Finding(where, problem, advice))
        elif count:
            problem = f"{count} missing readings are estimated from the member's other readings"
            warnings.append(Finding(where, problem, advice))
    return warnings


def substation_warnings(reconciliation: Reconciliation | None) -> list[Finding]:
    """Return a warning if the substation's meter differs from the members by a Wh or more."""
    if (
        reconciliation is None
        or (reconciliation.absolute or abs(reconciliation.difference)) < MICRO // 1000
    ):
        return []
    problem = f"differs from the sum of the members by {reconciliation.difference / MICRO:+.3f} kWh"
    if reconciliation.absolute is not None:
        magnitude = f"{reconciliation.absolute / MICRO:.3f} kWh in magnitude"
        problem += f"; the differences by interval add up to {magnitude}"
    advice = "causes are network losses, unmetered loads, estimates and wrong readings"
    return [Finding("substation meter", problem, advice)]
