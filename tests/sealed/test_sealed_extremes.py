"""Numbers of one site that no honest one sends: they stop nobody and keep no day from its end."""

from dataclasses import replace

import msgspec
import pytest

from tests.sealed.test_sealed_liars import ANSWER, on, plus
from tests.support.sealed_days import run_day, small
from veilgrid.coordination.public.public_day import SETTINGS, PublicDay
from veilgrid.coordination.public.public_parameters import POWER_BITS, POWER_MAX
from veilgrid.grid.lindistflow import Limits
from veilgrid.mpc.field.fields import BOUND_MAX
from veilgrid.sealed import schedule
from veilgrid.sealed.iteration.program import AMOUNT_BITS, CLAIM_MAX, NARROW_PRICE
from veilgrid.sealed.messages import Notice
from veilgrid.sealed.schedule import CONVERGED, TaskSchedule

SCENARIO = small(2, rating=0.55, low=0.97)
DAY, LIMITS = SCENARIO.day(), Limits.of(SCENARIO.network)
LIAR = 2
"""The bus with the battery."""
TIMES = 2 * DAY.interval_count


@pytest.mark.parametrize("amount", [2**60, -(2**125) // 3])
def test_an_image_whose_square_wraps_around_stops_nobody(amount: int) -> None:
    """The squared step can then be negative, and its root is no real number."""
    lie = on(ANSWER, plus(slice(TIMES + 1, None), amount))
    ended = run_day(DAY, LIMITS, {LIAR: lie}, settings=replace(SETTINGS, iteration_count_max=40))
    assert ended.excluded == {LIAR: "a number out of range"}
    assert ended.public["status"] == CONVERGED
    assert all(isinstance(one[3], float) for one in ended.public["history"])


def test_demands_claimed_on_the_way_neither_stop_a_day_nor_keep_it_from_its_end() -> None:
    """They set the distance kept from limits, and machines stopped on it."""

    def lie(kind: str, at: int, own: list[int]) -> list[int] | None:
        return plus(slice(0, TIMES), 2**60)(own) if kind == ANSWER and at < 9 else own

    settings = replace(SETTINGS, iteration_count_max=80)
    ended = run_day(DAY, LIMITS, {LIAR: lie}, settings=settings)
    assert ended.excluded.keys() <= {LIAR}
    assert ended.public["status"] == CONVERGED


def test_claims_move_the_distance_from_limits_within_public_bounds_only() -> None:
    """Set by claimed costs, one lie kept limits out of reach for good, or let plans touch them."""
    now = TaskSchedule.of(PublicDay.of(DAY, LIMITS))
    assert now.register.inner == schedule.INNER_PU
    still = schedule.IterationOutput(4, 0.0, 1e9, 0.0, 1)
    now._shrink_margin(schedule.IterationOutput(4, 0.0, 1e9, 1.0, 1))
    assert now.register.inner == schedule.INNER_PU, "sites still move"
    for _ in range(9):
        now._shrink_margin(still)
    assert now.register.inner == schedule.INNER_MIN_PU


def test_a_gap_that_stays_too_wide_brings_limits_nearer_once() -> None:
    """24 January with a tighter voltage limit: the distance alone costs 2.7 times the tolerance."""
    now = TaskSchedule.of(PublicDay.of(DAY, LIMITS))
    first_at = {}
    for iteration in range(1, 120):
        # Within the tolerance once, too late for a first look back.
        gap = 0.0 if iteration == schedule.SLOW_GAP_FROM - 2 else 1e9
        now.history.append(schedule.IterationOutput(iteration, 0.0, gap, 1.0, 1))
        now._shrink_margin(now.history[-1])
        first_at.setdefault(now.register.inner, iteration)
    nearer = schedule.MARGIN_SHRINK * schedule.INNER_PU
    assert first_at == {
        schedule.INNER_PU: 1,
        nearer: schedule.SLOW_GAP_FROM - 2 + schedule.SLOW_GAP_COUNT,
    }


def test_sums_over_thousands_of_sites_without_choice_are_let_pass() -> None:
    """They were refused from 1,366 buses on, and the day stopped without a name."""
    count = 5_000 * 2 * 96
    assert NARROW_PRICE * POWER_MAX * count <= BOUND_MAX


def test_no_honest_payment_is_out_of_range() -> None:
    """A large load on an expensive day was named as if it had lied."""
    dear, most = 3.0 * 288, POWER_MAX / 2.0**POWER_BITS
    assert dear * most * 2.0**AMOUNT_BITS <= CLAIM_MAX


def test_a_plan_that_exceeds_a_row_is_not_accepted_however_small_its_gap() -> None:
    """Here any gap is small enough and answers may exceed rows, so only the certificate objects."""
    scenario = small(2, low=0.98)
    scenario = replace(scenario, load_p_mw=1.5 * scenario.load_p_mw)
    settings = replace(SETTINGS, iteration_count_max=1, gap_max=1.0, excess_max=1.0)
    ended = run_day(scenario.day(), Limits.of(scenario.network), settings=settings)
    notice = [message for _, _, message in ended.sent if isinstance(message, Notice)][-1]
    opened = msgspec.msgpack.decode(notice.result)
    assert opened["exceeded"]
    assert opened["gap"] <= opened["cost"]
    assert not opened["is_close"]
    assert (ended.public["status"], ended.public["certificate"]) == (schedule.LIMIT, {})
