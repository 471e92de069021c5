"""Recognise the readings of a register, which counts up, and turn them into interval energies."""

from dataclasses import dataclass
from typing import Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.network import Floats
from veilgrid.scenario.meters.times import DAY

_ROWS_MIN: Final = 20
_RISING_SHARE_MIN: Final = 0.9
"""A series counts as a register with restarts if at least this fraction of its changes rise."""
_NET_REGISTER_KWH_MIN: Final = 10.0
"""The smallest median reading of a net register, which counts import minus export."""
_NET_REGISTER_SWINGS_MIN: Final = 3.0
"""A net register's median reading is at least this many times its range within a day."""
_PERSISTENCE_MIN: Final = 0.7
"""The smallest fraction of a net register's changes that have the sign of the previous change.

For a load that is pure noise, the fraction is one third.
"""


@dataclass(frozen=True, slots=True)
class RegisterKind:
    """Why a series looks like a register.

    ``kind`` is ``rising``, ``daily`` or ``net``, and ``index`` is a value that shows it.
    """

    kind: str
    index: int
    reason: str


def find_register(values: Floats, walls: Floats) -> RegisterKind | None:
    """Recognise a register by its readings in kWh, which have no gaps, and their wall times.

    Interval energies return to the same level every day and often change direction.
    """
    if len(values) < 3:
        return None
    sizes, hours = np.abs(values), float(walls[-1] - walls[0]) / 60
    changes = np.diff(sizes)
    falls, rises = np.flatnonzero(changes < 0), changes[changes > 0]
    is_high = len(rises) > 1 and np.median(sizes) > 50 * np.median(rises) and sizes.max() >= 10
    counts_up = (
        len(values) >= _ROWS_MIN
        and (len(rises) > 0.2 * len(changes) or len(rises) >= 5 * _ROWS_MIN)
        and (sizes[0] > 5 * rises.sum() or hours > 35 or is_high)
    )
    if not len(falls) and (counts_up or is_high):
        return RegisterKind("rising", 0, "never falls, so it looks like cumulative meter readings")
    reason = (
        "falls here but rises almost everywhere else, so it looks like cumulative meter "
        "readings that restart"
    )
    is_at_midnight = walls[falls + 1] % DAY <= np.diff(walls)[falls]
    if len(falls) and len(rises) >= 4 * len(falls) and is_at_midnight.mean() >= 0.8:
        is_reset = sizes[falls + 1] < 0.25 * sizes[falls]
        if is_reset.mean() >= 0.8 and len(falls) >= 0.5 * (hours // 24):
            return RegisterKind("daily", int(falls[0]) + 1, reason)
    if counts_up and len(falls) <= (1 - _RISING_SHARE_MIN) * np.count_nonzero(changes):
        return RegisterKind("rising", int(changes.argmin()) + 1, reason)
    return _find_net_register(values, hours)


def is_unmistakable(values: Floats) -> bool:
    """Return whether a register's readings are far above its steps, or restart several times."""
    changes = np.diff(np.abs(values))
    is_high = np.abs(values).max() > 50 * np.median(np.abs(changes[changes != 0]))
    return bool(is_high or np.count_nonzero(changes < 0) > 2)


def _find_net_register(values: Floats, hours: float) -> RegisterKind | None:
    """Recognise a series that moves steadily, and only by a small fraction of its value."""
    signs = np.sign(np.diff(values))
    signs = signs[signs != 0]
    if len(signs) < _ROWS_MIN or np.mean(signs[1:] == signs[:-1]) < _PERSISTENCE_MIN:
        return None
    level_kwh = np.median(np.abs(values))
    if level_kwh < _NET_REGISTER_KWH_MIN:
        return None
    days = np.array_split(values, min(len(values), max(1, round(hours / 24))))
    swing_kwh = np.median([np.ptp(day) for day in days])
    if level_kwh < _NET_REGISTER_SWINGS_MIN * swing_kwh:
        return None
    reason = (
        f"is about {level_kwh:.0f} kWh but moves by only {swing_kwh:.3g} kWh in a day, so it looks "
        "like cumulative meter readings of a net register (import minus export)"
    )
    return RegisterKind("net", 0, reason)


def find_false_readings(values: Floats) -> NDArray[np.bool_]:
    """Mark the readings of a rising register after which it continues as if they had not been.

    These are dropouts, such as a sensor that reads 0 for a while, and single readings that are too
    high.
    """
    is_false, resume = np.zeros(len(values), bool), 0
    for index in np.flatnonzero(np.diff(values) < 0).tolist():
        if index < resume:
            continue
        level, after = values[index], values[index + 1 :]
        before = [i for i in range(max(index - 3, 0), index) if not is_false[i]]
        if fitting := [i for i in before if values[i] <= after[0]]:
            is_false[fitting[-1] + 1 : index + 1] = True
            continue
        count = int(np.argmax(after >= level))
        if count and (count <= 3 or after[count] - after[count - 1] > 0.5 * (level - after[0])):
            resume = index + 1 + count
            is_false[index + 1 : resume] = True
    first = int(np.argmax(values > 0))
    if 0 < first < len(values) - 1 and values[first] > 50 * np.diff(values[first:]).max():
        is_false[:first] = True  # The logger wrote zeros until it had a first reading.
    return is_false


def find_stalled_readings(values: Floats, instants: Floats) -> NDArray[np.bool_]:
    """Mark readings that stand still until the register catches up with one large step."""
    changes, is_stalled = np.diff(values), np.zeros(len(values), bool)
    moves = np.flatnonzero(changes > 0)
    if len(moves) >= _ROWS_MIN:
        powers = changes[moves] / np.diff(instants)[moves]
        usual, counts = np.quantile(powers, 0.98), np.diff(moves, prepend=-1)
        is_catching_up = (powers > 5 * usual) & (counts > 4) & (powers < usual * counts)
        for move, count in zip(moves[is_catching_up], counts[is_catching_up], strict=True):
            is_stalled[move - count + 2 : move + 1] = True
    return is_stalled


def includes_own_row(values: Floats, walls: Floats) -> bool:
    """Return whether a daily total at midnight already holds the energy of the day's first row."""
    falls = np.flatnonzero(np.diff(values) < 0) + 1
    return bool(len(falls) and np.mean((walls[falls] % DAY == 0) & (values[falls] > 0)) > 0.5)
