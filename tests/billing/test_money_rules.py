"""Direct examples of the rules by which energy becomes cents."""

from fractions import Fraction

import pytest

from veilgrid.billing.statements import apportion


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
