"""The shares that a deployment takes from its table of members."""

from datetime import date

import pytest

from tests.support.billing_service import BillingService
from veilgrid.deploy.service.billing.periods import make_bill_job, period_of
from veilgrid.deploy.service.directory import Directory

DAY = date(2026, 10, 21)


@pytest.fixture(scope="module")
def street(tmp_path_factory):
    home = tmp_path_factory.mktemp("street")
    street = BillingService(home, ["anna", "ben"], billing_period="day", sharing_key="static")
    street.publish(DAY)
    return street


@pytest.mark.parametrize(
    ("table", "fractions"),
    [
        ("member,share\nhome-1,100 %\n", [1, 0]),
        ("member,role\nhome-1,consumer\n", [0.5, 0.5]),
        # The daily inputs do not list home-3, so its percentage goes to the grid.
        ("member,share\nhome-1,20 %\nhome-2,30 %\nhome-3,50 %\n", [0.2, 0.3]),
        ("member,share\nhome-1,2\nhome-2,3\nhome-3,5\n", [0.4, 0.6]),
    ],
)
def test_percentages_stay_fixed_parts_whoever_else_is_a_member(street, table, fractions):
    (street.dso / "members.csv").write_text(table)
    operator = Directory(street.settings("operator"))
    job = make_bill_job(operator, period_of(operator.settings.deployment, DAY))
    weights, whole = job.terms.weights()
    assert (weights / whole)[:, 0] == pytest.approx(fractions)
