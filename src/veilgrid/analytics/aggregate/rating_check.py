"""Plausibility and overload check of an aggregate against a rated element [figures 3.7].

``risk_adjusted`` is the aggregate's one-sided confidence bound. The JSON key ``faults`` lists the
failed checks, not electrical faults.
"""

from typing import Any, Final

from veilgrid.analytics.aggregate.query import AggregateAnswer

SHORT_CIRCUIT: Final = 25.0
"""Short-circuit current of a transformer with 4 % impedance, as a multiple of its rating."""

METER_TOLERANCE: Final = 0.1
"""Fraction of the measured value that losses and metering errors may account for."""

_SLACK: Final = 1e-9


def check_rating(
    answer: AggregateAnswer, rating: float, measured: float | None = None
) -> dict[str, Any]:
    """Return the JSON fields of the overload check; they blank out an implausible aggregate."""
    problems = electrical_faults(answer, rating, measured, METER_TOLERANCE)
    fields = {"rating": rating, "electrical_check": {"passed": not problems, "faults": problems}}
    if problems:
        withheld = ("value", "risk_adjusted", "confidence_interval", "overloaded", "loading")
        return fields | dict.fromkeys(withheld)
    return fields | {
        "overloaded": answer.risk_adjusted > rating,
        "loading": answer.risk_adjusted / rating,
    }


def electrical_faults(
    answer: AggregateAnswer, rating: float, measured: float | None, tolerance: float
) -> list[str]:
    """Return the reasons why an aggregate is physically implausible, if there are any.

    The texts are part of signed results, so all parties must use the same spelling.

    Parameters
    ----------
    answer
        The aggregate, in the unit of the rating.
    rating : > 0
        Rating of the transformer or line.
    measured
        Reading of the element's own meter; None if it has none.
    tolerance : 0..1
        Fraction of the measured value that losses and metering errors may account for.
    """
    problems = []
    low, high = answer.reach
    margin = _SLACK * max(abs(low), abs(high), 1.0)
    if not low - margin <= answer.value <= high + margin:
        problems.append(
            f"{answer.value:.6g} is not between {low:.6g} and {high:.6g}, which is all that the "
            "bounds of the sources allow"
        )
    loading = max(abs(answer.value), abs(answer.risk_adjusted)) / rating
    if loading > SHORT_CIRCUIT:
        problems.append(
            f"{loading:.3g} times the rating is more than a short circuit gives at 4 % impedance; "
            "readings and rating are probably in different units"
        )
    if measured is not None and abs(answer.value - measured) > tolerance * abs(measured):
        problems.append(
            f"the readings give {answer.value:.6g}, the meter of the element says {measured:.6g}; "
            f"by Kirchhoff's law they agree up to losses (tolerance {tolerance:.0%})"
        )
    return problems
