"""Payments on shares are those of the open rule, and who says what it would pay alone proves it."""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.sealed.test_sealed_certificate import Prepared, prepared_of
from tests.support.sealed_days import small
from veilgrid.mpc.cleartext import Plain
from veilgrid.mpc.field.fields import decode
from veilgrid.plan.settlement import MICRO, make_whole, micro
from veilgrid.sealed.proofs.bid import parts_of
from veilgrid.sealed.proofs.kkt import COST_BITS
from veilgrid.sealed.proofs.make_whole import AMOUNT_BITS, Payments, apply_make_whole

UP = 2 ** (COST_BITS + 1 - AMOUNT_BITS)
"""From steps of payments to the scale of the certificate."""

AMOUNTS = st.integers(-(2**36), 2**36) | st.integers(-3, 3)


def made(paid: list[int], gains: list[int], rent: int) -> Payments:
    mpc = Plain()
    shared = [mpc.constant([v * UP for v in one]) for one in (paid, gains, [rent])]
    return mpc.run(apply_make_whole(mpc, *shared))  # type: ignore[return-value]


def told(found: Payments) -> list[int]:
    return [value // UP for value in decode(found.payments.data)]


@given(
    sites=st.lists(st.tuples(AMOUNTS, AMOUNTS), min_size=1, max_size=12),
    rent=st.integers(0, 2**36) | st.integers(0, 3),
)
@settings(max_examples=60, deadline=None)
def test_payments_on_shares_are_those_of_the_open_rule(
    sites: list[tuple[int, int]], rent: int
) -> None:
    """Amounts are the same whole numbers here; a step is less than a unit that is paid in."""
    paid, gains = (list(column) for column in zip(*sites, strict=True))
    found = made(paid, gains, rent)
    expected = [p + more for p, more in zip(paid, make_whole(gains, rent), strict=True)]
    assert max(abs(a - b) for a, b in zip(told(found), expected, strict=True)) <= 2
    missing = -sum(gains) - rent
    losers = sum(gain < 0 for gain in gains)
    if missing <= 0:
        assert found.worse_off == 0
    elif missing > 2**17:
        assert found.worse_off == losers


@pytest.fixture(scope="module", params=["truth", "asks more"])
def tight(request: pytest.FixtureRequest) -> Prepared:
    """A day on which limits make some sites pay more than alone at marginal prices.

    What a site gains by another bid than its true one is the same in the open and on shares if
    both rules pay the same for that bid, too.
    """
    scenario = small(4, rating=0.35, low=0.97)
    if request.param == "asks more":
        dearer = (
            replace(one, cost_linear=1.2 * one.cost_linear) if one.name == "gas" else one
            for one in scenario.devices
        )
        scenario = replace(scenario, devices=tuple(dearer))
    return prepared_of(scenario)


def test_a_day_is_settled_as_by_the_open_rule_on_the_opened_data(tight: Prepared) -> None:
    """An independent oracle: what would open of each site, in floating point and micro-units."""
    found, unit = tight.certified(), tight.public.register.unit
    assert not any(found.failed)
    mpc, day = Plain(), tight.day
    saved = found.costs_alone - found.own_costs - found.payments
    collected = found.payments.claim(2**70).sum() - found.exchanged
    paid: Payments = mpc.run(apply_make_whole(mpc, found.payments, saved, collected))  # type: ignore[assignment]

    def amounts(shared: object) -> list[int]:
        return [micro(v / 2.0 ** (COST_BITS + 1) * unit) for v in decode(shared.data)]  # type: ignore[attr-defined]

    marginal, own = amounts(found.payments), amounts(found.own_costs)
    alone = [
        micro(site.cost(x) + day.exchange_cost(site.demand_p(x)))
        for site, x in zip(day.sites, tight.alone, strict=True)
    ]
    np.testing.assert_allclose(amounts(found.costs_alone), alone, atol=2)
    gains = [a - o - p for a, o, p in zip(alone, own, marginal, strict=True)]
    assert min(gains) < -MICRO // 100, "somebody has to be made whole"
    rent = sum(marginal) - amounts(found.exchanged)[0]
    expected = [p + more for p, more in zip(marginal, make_whole(gains, rent), strict=True)]
    np.testing.assert_allclose(amounts(paid.payments), expected, atol=2)
    assert paid.worse_off == 0
    for gain, before, now in zip(gains, marginal, amounts(paid.payments), strict=True):
        assert gain + before - now >= -2, "nobody pays more than alone"


def test_a_plan_alone_that_its_site_could_not_carry_out_is_seen(tight: Prepared) -> None:
    """Who claims to pay little alone would be paid for it by all others."""
    for bus in tight.proofs:
        cut = parts_of(tight.bids[bus], tight.public.shapes[bus].bid_parts)
        lie = cut["alone"].copy()
        lie[int(np.argmax(cut["upper"]))] = int(cut["upper"].max()) + 2**26
        bid = np.concatenate([lie if name == "alone" else own for name, own in cut.items()])
        failed = tight.certified(bids={bus: bid}).failed
        assert failed[bus] > 0
        assert not any(count for other, count in enumerate(failed) if other != bus)


def test_no_plan_alone_serves_a_site_better_than_its_cheapest(tight: Prepared) -> None:
    """Any other one that keeps its bid costs more: the site is made whole for less."""
    truth = decode(tight.certified().costs_alone.data)
    for bus in tight.proofs:
        cut = parts_of(tight.bids[bus], tight.public.shapes[bus].bid_parts)
        other = np.rint(tight.setpoints[bus] * 2.0**32).astype(np.int64)
        lie = np.concatenate([other if name == "alone" else own for name, own in cut.items()])
        found = tight.certified(bids={bus: lie})
        assert not any(found.failed)
        assert decode(found.costs_alone.data)[bus] >= truth[bus] - 2**45
