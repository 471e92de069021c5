"""The degrees of Shamir sharing with which each aggregate function can be computed [mpc 7.6]."""

from collections.abc import Callable
from typing import Final

from veilgrid.errors import Finding, InputError
from veilgrid.mpc.shamir import check_degree

LINEAR_FUNCTIONS: Final = frozenset({"sum", "mean", "weighted-sum"})
QUADRATIC_FUNCTIONS: Final = frozenset({"variance"})
PARTIES_MAX: Final = 7
COMPARISON_FUNCTIONS: Final = frozenset({"median", "quantile", "sort", "clip"})


def linear_degree(n: int) -> int:
    """Return the default degree for linear functions: reconstruction takes 2/3 of the parties."""
    return max(-(-2 * n // 3) - 1, 1)


def product_degree(n: int) -> int:
    """Return the largest degree at which shares can be multiplied."""
    return (n - 1) // 2


def default_degree(n: int, function: str, checked_inputs: bool = True) -> int:
    """Return the degree that is used for a function if none is given."""
    is_linear = function in LINEAR_FUNCTIONS and not checked_inputs
    return linear_degree(n) if is_linear else product_degree(n)


def check(
    n: int,
    degree: int,
    function: str,
    *,
    checked_inputs: bool = True,
    where: Callable[[str], str] = str,
) -> None:
    """Reject a function that cannot run with this degree, and suggest a remedy.

    Parameters
    ----------
    n, degree
        The number of parties and the degree of the sharing.
    function
        Name of the function.
    checked_inputs
        Whether inputs are validated on shares, which takes multiplications.
    where
        Returns the name under which error messages refer to a parameter.

    Raises
    ------
    InputError
        Lists all problems at once.
    """
    check_degree(n, degree)
    findings = []
    multiplies = function in QUADRATIC_FUNCTIONS or checked_inputs
    largest = product_degree(n)
    if function in COMPARISON_FUNCTIONS and degree > largest:
        findings.append(
            Finding(
                where("degree"),
                f"{function} compares numbers, which needs 2 x degree + 1 <= parties; "
                f"found degree {degree} with {n} parties",
                _remedy(degree, largest),
            )
        )
    elif multiplies and degree > largest:
        subject = (
            "validated inputs" if function in LINEAR_FUNCTIONS else f"the squares of {function}"
        )
        findings.append(
            Finding(
                where("degree"),
                f"{subject} need multiplications, that is 2 x degree + 1 <= parties; found "
                f"degree {degree} with {n} parties",
                _remedy(degree, largest),
            )
        )
    elif degree > n - 2:
        findings.append(
            Finding(
                where("degree"),
                f"a wrong share of the result is noticed only if degree <= parties - 2; found "
                f"{degree} with {n} parties",
                f"use degree {n - 2} or less",
            )
        )
    if findings:
        raise InputError(findings)


def _remedy(degree: int, largest: int) -> str:
    """Suggest a lower degree, or more parties if at most 7 are needed."""
    needed = 2 * degree + 1
    alternative = f", or {needed} parties or more" if needed <= PARTIES_MAX else ""
    return f"use degree {largest} or less{alternative}"
