"""Shifted energy is credited at the terms' price, up to their bound, and costs no other member."""

from msgspec.structs import replace

from tests.support.billing_oracle import community_terms, random_community
from veilgrid.billing.run_local import run_under_mpc
from veilgrid.billing.statements import make_bill
from veilgrid.billing.totals import compute_totals
from veilgrid.billing.verification import verify_statement


def test_the_credit_is_the_same_on_shares_and_cannot_be_altered() -> None:
    net, _ = random_community(3, members=5, intervals=8)
    plain_terms, readings = community_terms(net, "pro-rata", vat_percent=20.0)
    del readings["m4"]
    without = make_bill(plain_terms, compute_totals(plain_terms, readings))
    for name, kwh in {"m0": 2.5004, "m1": 900.0, "m2": -3.0}.items():
        readings[name] = replace(readings[name], flexibility_kwh=kwh)
    terms = replace(plain_terms, flexibility_price=0.75, flexibility_kwh_max=30.0)
    run = run_under_mpc(terms, readings, None, 3, seed=1)
    bill = make_bill(run.terms, run.result.totals, run.result.proofs)
    for other in (bill, make_bill(terms, compute_totals(terms, readings))):
        pairs = zip(other.statements, without.statements, strict=True)
        assert [new.total_cents - old.total_cents for new, old in pairs] == [-188, -2250, 0, 0, 0]
    assert [row["flexibility"] for row in bill.rows()] == [-1.88, -22.5, 0, 0, 0]
    assert "flexibility" not in without.rows()[0]
    assert not any(verify_statement(own, run.terms).problems for own in bill.statements)
    first, *others = run.result.totals.members
    forged = replace(run.result.totals, members=(replace(first, flexibility=0), *others))
    statement = make_bill(run.terms, forged, run.result.proofs).statements[0]
    assert "signed other totals" in "".join(verify_statement(statement, run.terms).problems)
