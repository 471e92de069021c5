"""Direct examples of the rules by which energy becomes cents."""

import dataclasses
from fractions import Fraction

import numpy as np
import pytest
from msgspec.structs import replace

from tests.support.billing_oracle import community_terms
from veilgrid.billing.rates import RateTable
from veilgrid.billing.statements import (
    BASELINE,
    Bill,
    Line,
    apportion,
    make_bill,
    make_statement,
    metering_points,
    saving_baseline,
    small_group_warnings,
    substation_warnings,
)
from veilgrid.billing.terms import Assignment
from veilgrid.billing.totals import Reconciliation, compute_totals

NET_KWH = np.array([[20.0, 10.0], [-10.0, -30.0]])
"""A consumer and a producer, who share 10 kWh in each of two intervals."""


def bill_of(members=("m0", "m1"), **changes) -> Bill:
    """Bill the readings of these members, with shared energy at 12 ct and a fee of 2 ct."""
    terms, readings = community_terms(NET_KWH, "pro-rata", network_fee=0.02, vat_percent=20.0)
    terms = replace(terms, buy=(0.3, 0.2), sell=(0.1, 0.05), **changes)
    return make_bill(terms, compute_totals(terms, {name: readings[name] for name in members}))


def test_each_line_has_its_quantity_price_and_amount_and_only_charges_carry_vat():
    consumer, producer = bill_of().statements
    assert [line for line in consumer.lines if line.cents] == [
        Line("grid_import", 10, 0.3, 300),
        Line("received", 20, 0.12, 240),
        Line("network_fee", 20, 0.02, 40),
    ]
    assert [line for line in producer.lines if line.cents] == [
        Line("supplied", 20, 0.12, -240),
        Line("grid_export", 20, 0.05, -100),
    ]
    assert (consumer.vat_cents, consumer.total_cents, consumer.alone_cents) == (116, 696, 960)
    assert (producer.vat_cents, producer.total_cents, producer.alone_cents) == (0, -340, -250)


def test_prices_are_shown_with_six_decimals_and_the_fee_with_all():
    consumer, _ = bill_of(community_price=0.12345678, network_fee=0.01234567).statements
    assert [line.price for line in consumer.lines if line.cents][1:3] == [0.123457, 0.01234567]


def test_the_json_of_a_bill_is_in_kwh_and_currency():
    bill = bill_of()
    reconciled = dataclasses.replace(bill, reconciliation=Reconciliation(500_000, 1_500_000))
    result = reconciled.to_dict()
    assert (result["shared_kwh"], result["total"], result["saving"]) == (20, 3.56, 3.54)
    assert result["saving_baseline"] == saving_baseline(bill.terms) == BASELINE
    assert result["substation"] == {"difference_kwh": 0.5, "absolute_difference_kwh": 1.5}
    expected = {"drawn_kwh": 30, "received_kwh": 20, "vat": 1.16, "total": 6.96, "due": 6.96}
    expected |= {"total_alone": 9.6, "saving": 2.64, "grid_import": 3, "network_fee": 0.4}
    expected["vat_by_rate"] = [{"percent": 20, "is_credit": False, "net": 5.8, "vat": 1.16}]
    assert {key: result["members"][0][key] for key in expected} == expected
    assert not {"prepaid", "flexibility"} & result["members"][0].keys()
    prepaid = replace(bill.statements[0], advance_cents=500).to_dict()
    assert (prepaid["prepaid"], prepaid["due"]) == (5, 1.96)


@pytest.mark.parametrize(
    ("kwh", "price", "lines"),
    [(3, 0.5, [Line("flexibility", 3, 0.5, -150)]), (0, 0.5, []), (3, None, [])],
)
def test_shifted_energy_is_credited_if_it_has_a_price(kwh, price, lines):
    bill = bill_of()
    terms = replace(bill.terms, flexibility_price=price)
    totals = replace(bill.statements[0].totals, flexibility=kwh * 10**6)
    rates = RateTable(bill.terms).of_member(0)
    statement = make_statement(terms, rates, totals, 540, number="1", member="m0", terms="")
    assert [line for line in statement.lines if line.item == "flexibility"] == lines


def test_a_statement_lists_its_meters_unless_the_only_one_has_the_members_name():
    bill = bill_of()
    statement, member = bill.statements[0], bill.terms.members[0]
    meters = (Assignment("AT1", 0, 2, 1.0), Assignment("AT2", 0, 2, 1.0, part=0.25))
    stated = replace(statement, stated_points=("AT2", "AT3"))
    points = metering_points(stated, replace(member, assignments=meters))
    assert points == ("AT1", "AT2 (25 %)", "AT3")
    assert metering_points(replace(statement, stated_points=("m0",)), member) == ()


def test_estimates_small_groups_and_a_difference_of_one_wh_get_a_warning():
    assert "the other members' average draw is billed" in str(bill_of(["m0"]).remarks)
    assert "no energy is billed" in str(bill_of(["m1"]).remarks)
    terms = bill_of().terms
    assert "only two members" in str(small_group_warnings(terms))
    assert "only one member" in str(small_group_warnings(replace(terms, members=terms.members[:1])))
    differences = [Reconciliation(millionths, None) for millionths in (999, -1000)]
    assert [len(substation_warnings(difference)) for difference in differences] == [0, 1]


@pytest.mark.parametrize(
    ("amounts", "total", "cents"),
    [
        (["1.2", "1.7", "1.1"], 4, [1, 2, 1]),
        (["0.5", "0.5", "0.5"], 2, [1, 1, 0]),
        (["-1.2", "-1.7", "2.9"], 0, [-1, -2, 3]),
        (["0.501", "0.504"], 1, [1, 0]),  # Remainders are compared in hundredths of a cent.
        (["0.50", "0.51"], 1, [0, 1]),
    ],
)
def test_spare_cents_go_to_the_largest_remainders_and_ties_go_by_order(amounts, total, cents):
    assert apportion([*map(Fraction, amounts)], total) == cents
