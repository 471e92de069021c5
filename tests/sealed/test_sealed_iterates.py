"""In every iteration the committee's prices are those of the plain network step on the same states.

What sites answer is computed by the same code in the open and behind shares; so iterates differ
from those of plain exchange only where rows are looked at less often [sealed 3.2] and by rounding.
"""

import sys
from collections.abc import Mapping
from typing import Any

import numpy as np
import pytest

from tests.support.sealed_days import cast_for, small
from veilgrid.coordination.network_step import NetworkStep
from veilgrid.coordination.public.public_parameters import POWER_BITS
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.machine import Effect
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed.iteration import dual
from veilgrid.sealed.iteration.active_set_check import ALL_CONSTRAINTS
from veilgrid.sealed.schedule import TaskSchedule
from veilgrid.sealed.scheme import step_in_memory
from veilgrid.sealed.site.site import SiteGroup
from veilgrid.sealed.task_kinds import STATE


class Compared(SiteGroup):
    """Sites that repeat each network step in the open, from what they ask for."""

    def prepare(self, day: Day) -> None:
        self.still = day.demands(day.uncontrolled)
        self.errors: list[float] = []
        self.row_counts: list[int] = []
        self.net: NetworkStep | None = None

    def _submit(self, vectors: Mapping[int, Any], name: str) -> list[Effect]:
        if self.schedule.task.kind == STATE:
            self.states = {
                bus: np.array([float(int(value)) for value in one]) / 2.0**POWER_BITS
                for bus, one in vectors.items()
            }
        return super()._submit(vectors, name)

    def _read_outputs(self, own: Mapping[int, bytes], result: Mapping[str, Any]) -> None:
        super()._read_outputs(own, result)
        register, times = self.schedule.register, self.schedule.register.interval_count
        if self.schedule.task.kind != STATE:
            return
        if self.net is None or self.net.limits is not register.limits:
            inverse_penalty = register.inverse_penalty_p, register.inverse_penalty_q
            shadow_price = register.shadow_price_max
            self.net = NetworkStep(
                register.limits, register.buy, register.sell, *inverse_penalty, shadow_price
            )
        self.net.inner = register.inner
        self.net.stiffen(np.ones(times) if register.stiffness is None else register.stiffness)
        state_p, state_q = (one.copy() for one in self.still)
        for bus, one in self.states.items():
            state_p[bus], state_q[bus] = one[:times], one[times : 2 * times]
        plain, members = self.net.project(state_p, state_q), self._mine.own
        off_p = np.abs(plain.price_p[members] - self._mine.price_p).max()
        off_q = np.abs(plain.price_q[members] - self._mine.price_q).max()
        self.errors.append(max(off_p, off_q) / np.abs(register.buy).max())
        self.row_counts.append(len(self.net.shadow_prices()))


def compared(day: Day) -> Compared:
    """Run a day; return its sites."""
    cast = cast_for(day, Limits.of(day.network))
    group = cast.group
    group.__class__ = Compared
    assert isinstance(group, Compared)
    group.prepare(day)
    with cast.pool:
        step_in_memory(cast.machines)
    return group


def test_prices_are_those_of_the_plain_step_in_every_iteration(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With limits that bind, a refused plan, narrowed limits and penalties that change."""
    monkeypatch.setattr(TaskSchedule, "check_scope", property(lambda _: ALL_CONSTRAINTS))
    monkeypatch.setattr(dual, "FRESH_GRAIN", 0)
    monkeypatch.setattr(
        TaskSchedule, "_hidden_price_bits", 0
    )  # Prices as exact as they are before they are rounded.
    group = compared(small(5, rating=0.45, low=0.975).day())
    assert group.schedule.status == "converged"
    assert group.schedule.refused
    assert len(group.errors) > 20
    assert max(group.row_counts) >= 2
    assert max(group.errors) < 1e-6


def main(names: list[str]) -> None:
    """Print how far prices are off on whole days, as shares of the highest tariff."""
    for name in names:
        group = compared(open_scenario(name).day())
        errors = np.array(group.errors)
        print(f"{name}: {len(errors)} states, prices off by {errors.max():.1e} at most")


if __name__ == "__main__":
    main(sys.argv[1:])
