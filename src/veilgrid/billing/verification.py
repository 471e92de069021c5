"""A member's check of its statement against the terms, the signed result and its own readings.

The *terms* are the public prices, fees and members of the billing period. The signed result
(``proof``) exists if MPC parties computed the member's totals. Among the totals, ``drawn`` and
``fed_in`` are the metered import and export, and ``received`` and ``supplied`` are the parts that
were shared within the energy community. The amount ``alone`` is the cost without the community.
"""

from dataclasses import dataclass, field

import msgspec
import numpy as np

from veilgrid.billing.protocol import open_proof
from veilgrid.billing.rates import RateTable
from veilgrid.billing.statements import (
    ENERGY_ITEMS,
    Statement,
    energy_cost,
    make_statement,
)
from veilgrid.billing.terms import BillingTerms
from veilgrid.billing.totals import MICRO, MeterSeries, to_micro
from veilgrid.errors import InputError

_TOLERANCE = 2
"""Millionths by which a total may differ from its recomputed value."""


@dataclass
class Verification:
    """The checks that have passed, those that have failed, and those that were not possible."""

    confirmed: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)

    def record(self, problems: list[str], success: str) -> None:
        """Add the problems of one check, or its confirmation if it has none."""
        self.problems += problems
        self.confirmed += [] if problems else [success]


def verify_statement(
    statement: Statement, terms: BillingTerms, series: MeterSeries | None = None
) -> Verification:
    """Check a statement. ``series`` holds the member's own readings, if they are at hand."""
    result, names = Verification(), [member.name for member in terms.members]
    if statement.terms != terms.digest() or statement.member not in names:
        result.problems.append("the statement was not issued under these terms")
        return result
    row = names.index(statement.member)
    result.record(_check_amounts(statement, terms, row), "the amounts follow from the totals")
    if terms.party_keys:
        result.record(_check_proof(statement, terms), "the parties have signed these totals")
    else:
        result.unchecked.append(
            "the shared energy: the bill was computed in plaintext, so it has no signed result"
        )
    if series is None:
        result.unchecked.append("the energy drawn and fed in: pass your readings with --readings")
    else:
        problems = _check_readings(statement, terms, series.net_kwh * terms.membership_mask()[row])
        result.record(problems, "the energy drawn and fed in matches your readings")
    if statement.corrects or statement.previous_cents:
        result.unchecked.append(f"the amount billed before: compare it with {statement.corrects}")
    return result


def _check_amounts(statement: Statement, terms: BillingTerms, row: int) -> list[str]:
    totals, problems = statement.totals, []
    energy_cents = sum(map(statement.cents, (*ENERGY_ITEMS, "rounding")))
    rates = RateTable(terms).of_member(row)
    if abs(energy_cents - energy_cost(terms, rates, totals)) > 1:
        problems.append("the cost of energy is more than a cent away from its exact value")
    identity = {"number": statement.number, "member": statement.member, "terms": statement.terms}
    expected = make_statement(terms, rates, totals, energy_cents, **identity)
    if expected.lines != statement.lines:
        items = sorted({line.item for line in set(expected.lines) ^ set(statement.lines)})
        problems.append(f"these lines do not follow from the totals: {', '.join(items)}")
    for name in ("vat", "total", "alone"):
        stated, correct = (
            getattr(version, f"{name}_cents") / 100 for version in (statement, expected)
        )
        if stated != correct:
            problems.append(f"the amount {name} is {stated:.2f}, but should be {correct:.2f}")
    for part, whole in ((totals.received, totals.drawn), (totals.supplied, totals.fed_in)):
        if not -_TOLERANCE <= part <= whole + _TOLERANCE:
            problems.append("the shared energy exceeds the metered energy, or is negative")
    return problems


def _check_proof(statement: Statement, terms: BillingTerms) -> list[str]:
    if statement.proof is None:
        return ["the statement lacks the signed result that its terms call for"]
    try:
        signed = open_proof(terms, statement.member, statement.proof)
    except InputError as error:
        return [f"the signed result {finding.problem}" for finding in error.findings]
    stated = msgspec.structs.asdict(statement.totals)
    different = [name for name, value in stated.items() if value != getattr(signed, name)]
    if statement.missing != statement.proof.entry.missing:
        different.append("missing")
    return [f"the parties have signed other totals: {', '.join(different)}"] if different else []


def _check_readings(statement: Statement, terms: BillingTerms, net_kwh: np.ndarray) -> list[str]:
    net_kwh = to_micro(net_kwh) / MICRO
    drawn, fed_in = net_kwh.clip(min=0), (-net_kwh).clip(min=0)
    totals, currency = statement.totals, terms.currency
    comparisons = (
        ("energy drawn", totals.drawn, drawn, "kWh"),
        ("energy fed in", totals.fed_in, fed_in, "kWh"),
        ("tariff value of the energy drawn", totals.drawn_value, drawn * terms.buy, currency),
        ("tariff value of the energy fed in", totals.fed_in_value, fed_in * terms.sell, currency),
    )
    problems = [
        f"the {label} is {stated / MICRO:.6f} {unit}, but your readings give {metered.sum():.6f}"
        for label, stated, metered, unit in comparisons
        if abs(stated - metered.sum() * MICRO) > _TOLERANCE
    ]
    if problems and totals.estimated_intervals:
        problems.append("the statement rests on estimates; ask the operator for a correction")
    return problems
