"""Which degree goes with which function, said before any input is taken [mpc 7.6]."""

from collections.abc import Callable
from typing import Final

from veilgrid.errors import Finding, InputError
from veilgrid.mpc.shamir import check_degree

LINEAR: Final = frozenset({"sum", "mean", "weighted-sum"})
QUADRATIC: Final = frozenset({"variance"})
PARTIES_MAX: Final = 7
COMPARING: Final = frozenset({"median", "quantile", "sort", "clip"})


def linear_degree(n: int) -> int:
    """Return the default for linear functions: opening takes two thirds of the parties."""
    return max(-(-2 * n // 3) - 1, 1)


def product_degree(n: int) -> int:
    """Return the largest degree at which shares can be multiplied."""
    return (n - 1) // 2


def default_degree(n: int, function: str, checked_inputs: bool = True) -> int:
    """Return the degree that a function gets if none is asked for."""
    is_linear = function in LINEAR and not checked_inputs
    return linear_degree(n) if is_linear else product_degree(n)


def check(
    n: int,
    degree: int,
    function: str,
    *,
    checked_inputs: bool = True,
    where: Callable[[str], str] = str,
) -> None:
    """Refuse a function that cannot run under the degree, and say what would.

    Parameters
    ----------
    n, degree
        Of the committee.
    function
        Name of the function.
    checked_inputs
        Whether inputs are validated on shares, which takes multiplications.
    where
        How findings name a parameter.

    Raises
    ------
    InputError
        All findings at once.
    """
    check_degree(n, degree)
    findings = []
    multiplies = function in QUADRATIC or checked_inputs
    largest = product_degree(n)
    if function in COMPARING and degree > largest:
        findings.append(
            Finding(
                where("degree"),
                f"{function} compares numbers, which needs 2 x degree + 1 <= parties; "
                f"found degree {degree} with {n} parties",
                _instead(degree, largest),
            )
        )
    elif multiplies and degree > largest:
        what = "validated inputs" if function in LINEAR else function
        findings.append(
            Finding(
                where("degree"),
                f"{what} need multiplications, that is 2 x degree + 1 <= parties; found "
                f"degree {degree} with {n} parties",
                _instead(degree, largest),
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


def _instead(degree: int, largest: int) -> str:
    """Say what would work: fewer who may collude, or more parties, of which there are up to 7."""
    needed = 2 * degree + 1
    more = f", or {needed} parties or more" if needed <= PARTIES_MAX else ""
    return f"use degree {largest} or less{more}"
