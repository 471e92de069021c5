"""A site that keeps a day from ending by its states is found out by proofs drawn at random."""

from typing import Any, ClassVar

import msgspec
import pytest

from tests.sealed.test_sealed_liars import LIAR, Pretender
from tests.support.sealed_days import Change, LiarGroup, run_day, small
from veilgrid.grid.lindistflow import Limits
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed import schedule
from veilgrid.sealed import scheme as sealed_day
from veilgrid.sealed.iteration import program
from veilgrid.sealed.messages import Notice
from veilgrid.sealed.site.site import SiteGroup
from veilgrid.sealed.task_kinds import ANSWER, STATE
from veilgrid.secret import SeededRandomness
from veilgrid.study.attacks.sealed_adversaries import play_lie
from veilgrid.study.leakage.insiders import play_up_to

STRANGE = "its state is not what its bid makes of its prices"
TIGHT = small(2, rating=0.55, low=0.97)
PLAIN = small(2)


@pytest.fixture(autouse=True)
def _impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Watch from early on, and ask for every second state."""
    monkeypatch.setattr(schedule, "STALLED_FROM", 3)
    monkeypatch.setattr(program, "CHALLENGED_OF", 2)


def test_truthful_states_pass_the_day_still_ends_and_nothing_opens_but_who_failed() -> None:
    """With reactive power, a battery, linear and quadratic costs; nobody may be blamed."""
    ended = run_day(TIGHT.day(), Limits.of(TIGHT.network))
    assert ended.public["status"] == "converged"
    assert ended.excluded == {}
    notices = [message for _, _, message in ended.sent if isinstance(message, Notice)]
    results = [msgspec.msgpack.decode(notice.result) for notice in notices]
    asked = [result for result in results if "strange" in result]
    assert asked
    assert all(result == {"strange": []} for result in asked)


def test_a_site_that_lies_in_its_states_is_named() -> None:
    """Its answers are true, so no claim differs from its proof: only the state itself tells."""
    limits = Limits.of(PLAIN.network)
    ended = play_lie(PLAIN.day(), limits, SeededRandomness(3), LIAR, "state")
    assert ended.coordination is not None
    assert ended.coordination.status == "converged"
    assert ended.excluded == {LIAR: STRANGE}


def reporting(square: int, times: int) -> Change:
    """Return a lie about nothing but the square of the site's step, where one is asked for."""

    def lie(kind: str, _: int, own: list[int]) -> list[int]:
        at = 2 * times + 2
        return [*own[:at], square, *own[at + 1 :]] if kind == ANSWER and own[at:] else own

    return lie


@pytest.mark.parametrize("square", [2**90, -(2**90)])
def test_a_site_that_misreports_its_step_does_not_keep_the_day_from_ending(
    monkeypatch: pytest.MonkeyPatch, square: int
) -> None:
    """Prices stayed as coarse as at first, to the last iteration, and nobody was named."""
    monkeypatch.setattr(schedule, "STALLED_FROM", 9)
    day = small(4, low=0.982).day()
    ended = run_day(day, Limits.of(day.network), {LIAR: reporting(square, day.interval_count)})
    assert ended.public["status"] == "converged"


def test_prices_of_a_long_day_get_finer_whatever_a_site_reports(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(schedule, "STALLED_FROM", 120)
    monkeypatch.setattr(schedule, "DEAR_FROM", 9)
    day = open_scenario("six-bus").day()
    lies = {4: reporting(2**90, day.interval_count)}
    steps = play_up_to(
        day, Limits.of(day.network), SeededRandomness(1), lies, 20
    ).schedule.registers
    assert steps[1].grain == steps[9].grain > steps[20].grain


def test_a_square_below_zero_opens_no_exact_prices(monkeypatch: pytest.MonkeyPatch) -> None:
    """It counted as no movement at all."""
    monkeypatch.setattr(schedule, "STALLED_FROM", 120)
    day = open_scenario("six-bus").day()
    lying = {4: reporting(-(2**90), day.interval_count)}
    honest, lied = (
        play_up_to(day, Limits.of(day.network), SeededRandomness(1), lies, 8).schedule.registers
        for lies in ({}, lying)
    )
    assert all(lied[step].grain >= honest[step].grain > 0 for step in range(1, 9))


def test_the_step_that_parties_measure_is_the_one_that_sites_took(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pairs: list[tuple[float, float]] = []

    class Comparing(SiteGroup):
        def _read(self, own: Any, result: Any) -> None:
            if self.schedule.task.kind == STATE and self.schedule.is_measured:
                square = ((self._mine._weight * self._mine.step) ** 2).sum()
                pairs.append((result["square"], float(square)))
            super()._read(own, result)

    monkeypatch.setattr(sealed_day, "SiteGroup", Comparing)
    run_day(TIGHT.day(), Limits.of(TIGHT.network))
    assert len(pairs) > 2
    assert all(
        abs(measured**0.5 - true**0.5) < 1e-8 + 1e-6 * true**0.5 for measured, true in pairs
    ), pairs


class Pusher(LiarGroup):
    """Its states move by less than they should; all else that it says follows from them."""

    lies: ClassVar[dict[int, Change]] = {}

    def _measure(self) -> None:
        super()._measure()
        if LIAR in self._mine.own:
            self._mine.step[0, self._mine.own.index(LIAR)] -= 2.0**-4


def test_a_site_whose_states_move_as_it_likes_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its answers are the cheapest near its states: that these do not follow is all that tells."""
    monkeypatch.setattr(sealed_day, "SiteGroup", Pusher)
    ended = run_day(PLAIN.day(), Limits.of(PLAIN.network))
    assert ended.excluded == {LIAR: STRANGE}


def test_states_for_devices_that_were_not_bid_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """It moves as an answer of its own would, but of another site than it committed to."""
    monkeypatch.setattr(sealed_day, "SiteGroup", Pretender)
    monkeypatch.setattr(Pretender, "lies", {}, raising=False)
    scenario = PLAIN
    ended = run_day(scenario.day(), Limits.of(scenario.network))
    assert ended.excluded == {LIAR: STRANGE}
