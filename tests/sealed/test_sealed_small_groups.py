"""Owners are told beforehand which ratings are about few of them."""

from dataclasses import replace

import numpy as np

from tests.support.sealed_days import small
from veilgrid.grid.day import Day
from veilgrid.sealed.disclosure_check import small_groups


def rated(**ratings: float) -> Day:
    case = small(4)
    branches = tuple(
        replace(one, rating_mva=ratings.get(str(one.child), np.inf))
        for one in case.network.branches
    )
    return replace(case, network=replace(case.network, branches=branches)).day()


def test_a_rating_that_one_or_two_sites_can_fill_is_told_to_them() -> None:
    groups = {one.branch: one for one in small_groups(rated(b=0.3, c=0.3, d=0.3))}
    assert {name: one.sites for name, one in groups.items()} == {"c": ("c", "d"), "d": ("d",)}
    day = rated(d=0.3)
    site = day.sites[4]
    drawn = site.load_p - np.array([[0.0], [0.5]])  # Its generator can run at half a megawatt.
    assert groups["d"].loading > np.abs(drawn).max() / 0.3
    assert "what this site draws" in str(groups["d"])
    assert "each of them the other's part" in str(groups["c"])


def test_a_rating_that_nobody_can_reach_is_no_matter() -> None:
    assert small_groups(rated(b=0.3, c=9.0, d=2.0)) == []
