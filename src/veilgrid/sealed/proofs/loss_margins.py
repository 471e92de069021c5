"""Tighten limits after the AC power flow rejects a plan, without revealing demands [sealed 6.1].

The locations at which the plan violates its limits are public in any case. For each of them, the
parties also open the difference between the AC and the linear model, rounded to ``2**-13``. This is
the effect of the losses on a voltage or a branch flow, and the limit is tightened by it. Other
limits are unchanged; if the next plan violates one of them, the day is planned again. The voltages
themselves are never opened, because those of a bus and its neighbours would reveal that site's
demand.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from veilgrid.grid.lindistflow import Correction, Limits
from veilgrid.grid.loss_margins import STEP_PU, carried_over
from veilgrid.grid.network import Floats

REFUSALS_MAX: Final = 6
"""Maximum number of re-plans; the AC verdict on the plan after that is final."""

SHOWN_BITS: Final = 13
"""Fractional bits of opened differences, in per-unit squared or relative to a squared rating."""

HALF: Final = 2.0 ** -(SHOWN_BITS + 1)
"""The largest amount by which a difference may have been rounded down."""

OVER_MAX: Final = 0.75
"""A rating is halved at most."""

Places = Sequence[Sequence[float]]
"""Entries of a bus, an interval and the values there."""


def narrowed(
    limits: Limits,
    voltage_limits: tuple[Floats | None, Floats | None],
    interval_count: int,
    shown: Mapping[str, Places],
) -> Limits:
    """Tighten the limits at the locations where a plan was rejected.

    Parameters
    ----------
    limits
        The limits under which the plan was made; none of them is widened.
    voltage_limits : (bus,), per-unit of the tree's base, None = unbounded
        The limits that the AC power flow must meet.
    interval_count
        The number of intervals in the day.
    shown
        ``low``, ``high``: bus, interval, squared voltage in LinDistFlow less that in AC, per-unit;
        ``over``: branch, interval, squared apparent power in AC (the larger end) less that in
        LinDistFlow, per-unit of the squared rating.

    Notes
    -----
    A plan keeps its limits in LinDistFlow, so at a bus beyond them in AC its drop is taken to be
    what they allow. A branch over its rating carries at least the rating in AC, which bounds what
    it carries beyond LinDistFlow.
    """
    tree = limits.tree
    blank = np.zeros((len(tree), interval_count))
    before = limits.by_interval(interval_count).correction or Correction(blank, blank, blank)
    parts = [part.copy() for part in before]
    slack = tree.slack_voltage_pu * tree.slack_voltage_pu
    planned = (limits.squared_min, limits.squared_max)
    for side, (name, sign) in enumerate((("low", 1.0), ("high", -1.0))):
        by_bus, own = voltage_limits[side], planned[side]
        if by_bus is None or own is None:
            continue
        for bus, interval, missed in shown.get(name, ()):
            place, limit = (int(bus), int(interval)), float(by_bus[int(bus)])
            left = 2.0 * limit * STEP_PU - sign * (own - limit * limit)
            drop = np.array(slack - (own + sign * before[side][place]))
            found = float(carried_over(np.array(missed), drop, slack - limit * limit))
            parts[side][place] = max(parts[side][place], sign * found + HALF + left)
    for branch, interval, missed in shown.get("over", ()):
        place, rating = (int(branch), int(interval)), float(tree.rating_pu[int(branch)])
        square = min(max(missed + HALF, 0.0), OVER_MAX)
        more = rating * (square / (1.0 + math.sqrt(1.0 - square)) + STEP_PU)
        parts[2][place] = max(parts[2][place], more)
    return Limits(
        tree=tree,
        squared_min=limits.squared_min,
        squared_max=limits.squared_max,
        correction=Correction(*parts),
    )


def has_places(shown: Mapping[str, Any]) -> bool:
    """Whether the plan violated a limit at any location."""
    return any(shown.get(name) for name in ("low", "high", "over"))
