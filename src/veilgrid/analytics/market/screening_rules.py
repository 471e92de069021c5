"""The parameters of market screening, and the weights that follow from flags [analytics 6.9].

A flag changes no price. It lowers the participant's *weight*, which is the fraction of its quantity
that counts, from the next round on.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, fields
from fractions import Fraction
from typing import Final

import numpy as np

from veilgrid.grid.network import Floats
from veilgrid.mpc.inputs.layout import Integers

WEIGHT_SCALE: Final = 1000
"""The integer that represents a weight of one."""
WEIGHT_FLOOR: Final = 0.02
RECOVERY_STEP: Final = 0.02

REJECTED: Final = "rejected"
"""The kind of flag for an order that fails validation."""
SERIOUS_KINDS: Final = frozenset(
    {"spoof", "wash", "withholding", "out-of-capability", "payment-cycle"}
)
UNPENALISED_KINDS: Final = frozenset({"pivotal"})

_RANGES: Final = {
    "price_score": (1.0, 50.0, 1),
    "size_share": (0.0, 1.0, 3),
    "size_multiple": (2.0, 1e6, None),
    "penalty": (0.0, 1.0, None),
    "mild_penalty": (0.0, 1.0, None),
    "recovery": (1.0, 50.0, None),
}
"""Each parameter's bounds, and its number of decimals if it enters a comparison on shares."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScreeningRules:
    """The thresholds of the flags and their effect on weights.

    Attributes
    ----------
    price_score
        The robust z-score above which a participant's price is an outlier.
    size_share
        A participant with at most this share of its side is never oversized or pivotal.
    size_multiple
        Beyond that share, about this multiple of its side's median quantity is oversized, however
        widely the quantities vary. The default is too large to have an effect.
    penalty, mild_penalty
        The factors on a weight after a serious flag and after any other one.
    recovery
        The factor on a weight after a round without a penalty.
    """

    price_score: float = 6.0
    size_share: float = 0.02
    size_multiple: float = 1e6
    penalty: float = 0.1
    mild_penalty: float = 0.5
    recovery: float = 1.2

    @property
    def exact_size_share(self) -> Fraction:
        """``size_share`` without the rounding of its binary form."""
        return Fraction(str(self.size_share))

    def find_errors(self) -> Iterator[tuple[str, str]]:
        """Yield the name and the problem of each invalid parameter."""
        for name, (lower, upper, decimals) in _RANGES.items():
            value = getattr(self, name)
            if not lower <= value <= upper:
                yield name, f"is {value:g}, expected {lower:g} to {upper:g}"
            elif decimals is not None and round(value, decimals) != value:
                yield name, f"is {value:g}, expected a multiple of {10.0**-decimals:g}"

    def next_weight(self, weight: float, kinds: frozenset[str]) -> float:
        """Return a participant's weight for the next round from this round's flags."""
        if kinds & SERIOUS_KINDS:
            return max(self.penalty * weight, WEIGHT_FLOOR)
        if kinds - UNPENALISED_KINDS:
            return max(self.mild_penalty * weight, WEIGHT_FLOOR)
        return min(1.0, weight * self.recovery + RECOVERY_STEP)

    def update_weights(
        self, weights: Mapping[str, float], members: Iterable[str], flags: Iterable[tuple[str, str]]
    ) -> dict[str, float]:
        """Return the next weights of a round's participants; one that is left out has weight 1.

        ``flags`` holds pairs of a participant and a kind of flag.
        """
        kinds: dict[str, set[str]] = {}
        for participant, kind in flags:
            kinds.setdefault(participant, set()).add(kind)
        return {
            name: self.next_weight(weights.get(name, 1.0), frozenset(kinds.get(name, ())))
            for name in sorted(members)
            if name in weights or name in kinds
        }


DEFAULT_RULES: Final = ScreeningRules()
PARAMETERS: Final = tuple(field.name for field in fields(ScreeningRules))


def scale_weights(scaled_weights: Integers | int, factors: Floats) -> Integers:
    """Return weights in units of 1 / :data:`WEIGHT_SCALE` times factors, rounded down."""
    scaled = np.floor(scaled_weights * factors + 1e-9).astype(np.int64)
    return np.minimum(scaled, WEIGHT_SCALE)
