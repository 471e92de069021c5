"""Plausibility and overload check of an aggregate against a rated element [analytics 3.7].

The element is a transformer or line, and a *source* is a meter or device behind it.
``risk_adjusted`` is the aggregate's one-sided confidence bound. The JSON key ``faults`` lists the
failed checks, not electrical faults.
"""

from typing import Any, Final

from veilgrid.analytics.aggregate.query import AggregateEstimate

SHORT_CIRCUIT_RATIO: Final = 25.0
"""Short-circuit current of a transformer with 4 % impedance, as a multiple of its rating."""

METER_TOLERANCE: Final = 0.1
"""Fraction of the measured value that losses and metering errors may account for."""

_RELATIVE_TOLERANCE: Final = 1e-9


def check_rating(
    estimate: AggregateEstimate, rating: float, measured: float | None = None
) -> dict[str, Any]:
    """Return the JSON fields of the overload check; they blank out an implausible aggregate."""
    problems = find_implausibilities(estimate, rating, measured, METER_TOLERANCE)
    fields = {"rating": rating, "electrical_check": {"passed": not problems, "faults": problems}}
    if problems:
        withheld = ("value", "risk_adjusted", "confidence_interval", "overloaded", "loading")
        return fields | dict.fromkeys(withheld)
    return fields | {
        "overloaded": estimate.risk_adjusted > rating,
        "loading": estimate.risk_adjusted / rating,
    }


def find_implausibilities(
    estimate: AggregateEstimate, rating: float, measured: float | None, tolerance: float
) -> list[str]:
    """Return the reasons why an aggregate is physically implausible, if there are any.

    The texts are part of signed results, so all parties must use the same spelling.

    Parameters
    ----------
    estimate
        The aggregate, in the unit of the rating.
    rating : > 0
        Rating of the transformer or line.
    measured
        Reading of the element's own meter; None if it has none.
    tolerance : 0..1
        Fraction of the measured value that losses and metering errors may account for.
    """
    problems = []
    low, high = estimate.feasible_range
    margin = _RELATIVE_TOLERANCE * max(abs(low), abs(high), 1.0)
    if not low - margin <= estimate.value <= high + margin:
        problems.append(
            f"{estimate.value:.6g} is not between {low:.6g} and {high:.6g}, which is all that the "
            "bounds of the sources allow"
        )
    loading = max(abs(estimate.value), abs(estimate.risk_adjusted)) / rating
    if loading > SHORT_CIRCUIT_RATIO:
        problems.append(
            f"{loading:.3g} times the rating is more than a short circuit gives at 4 % impedance; "
            "readings and rating are probably in different units"
        )
    if measured is not None and abs(estimate.value - measured) > tolerance * abs(measured):
        problems.append(
            f"the readings give {estimate.value:.6g}, the meter of "
            f"the element says {measured:.6g}; "
            f"by Kirchhoff's law they agree up to losses (tolerance {tolerance:.0%})"
        )
    return problems
