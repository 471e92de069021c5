"""The energies that a device can reach if it is either off or above a minimum power.

All energies are in MWh at the store or the vehicle, powers in MW.
"""

import math
from typing import NamedTuple

import numpy as np

from veilgrid.grid.network import Floats

ROUNDING = 1e-12
"""Relative; what sums of powers lose."""


class Runs(NamedTuple):
    """How energy is taken in some intervals at a power that is zero or between two bounds.

    Attributes
    ----------
    least, highest : MWh
        What one interval takes at the least and at the highest power.
    intervals
        Length of the window.
    shortest
        Number of intervals that a run lasts at least.
    """

    least: float
    highest: float
    intervals: int
    shortest: int = 0

    def needed(self, energy: float) -> int:
        """Return in how many intervals the device has to run at least to take ``energy``."""
        if energy <= 0.0:
            return 0
        if self.highest <= 0.0:
            return self.intervals + 1
        return max(math.ceil(energy / self.highest * (1.0 - ROUNDING)), self.shortest)

    def smallest(self, energy: float) -> float:
        """Return the least energy from ``energy`` on that can be taken."""
        return max(energy, self.needed(energy) * self.least)

    def at_once(self, energy: float) -> Floats:
        """Return what each interval takes if ``energy`` is taken as early as possible.

        Where that is more than can be had, all intervals take the most.
        """
        taken, runs = np.zeros(self.intervals), min(self.needed(energy), self.intervals)
        taken[:runs] = np.clip(energy - self.highest * np.arange(runs), 0.0, self.highest)
        if runs and taken[runs - 1] < self.least:
            taken[:runs] = max(energy / runs, self.least)
        return taken


Reach = list[tuple[float, float]]
"""Stored energies as intervals in increasing order that do not touch."""


def viable(
    source: Floats, kept: float, least: Floats, highest: Floats, store: tuple[float, float, float]
) -> list[Reach]:
    """Return from which stored energies a device can still serve its demand.

    Parameters
    ----------
    source : (interval,)
        Energy that the demand takes out of the store.
    kept
        Part of the stored energy that is left after an interval.
    least, highest : (interval,)
        What one interval stores at the least and at the highest power; off, it stores nothing.
    store
        The least, the final least and the highest energy.

    Returns
    -------
    list of Reach
        Before each interval, and at the end.
    """
    low, final, high = store
    slack = ROUNDING * max(high, float(highest.max()))
    found: list[Reach] = [[(final, high)]]
    for taken, smallest, largest in np.column_stack([source, least, highest])[::-1].tolist():
        before: Reach = []
        for start, stop in found[-1]:
            ways = ((start, stop), (start - largest, stop - smallest))
            before += [((a + taken) / kept, (b + taken) / kept) for a, b in ways]
        cut = sorted((max(a, low), min(b, high)) for a, b in before)
        merged: Reach = []
        for start, stop in cut:
            if stop < start - slack:
                continue
            if merged and start <= merged[-1][1] + slack:
                merged[-1] = (merged[-1][0], max(merged[-1][1], stop))
            else:
                merged.append((start, max(start, stop)))
        found.append(merged)
    return found[::-1]


def nearest(wanted: float, allowed: Reach, reachable: Reach) -> float | None:
    """Return the energy nearest to ``wanted`` that lies in both; ``None`` if there is none."""
    pairs = [(max(a, c), min(b, d)) for a, b in allowed for c, d in reachable]
    slack = ROUNDING * max((abs(end) for pair in pairs for end in pair), default=0.0)
    common = [(start, max(start, stop)) for start, stop in pairs if start <= stop + slack]
    chosen = [min(max(wanted, start), stop) for start, stop in common]
    return min(chosen, key=lambda one: abs(one - wanted), default=None)
