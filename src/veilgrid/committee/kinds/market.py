"""A market as a query of the committee service [analytics 6.10]."""

from collections.abc import Iterator
from fractions import Fraction
from typing import Final

import numpy as np

from veilgrid.analytics.market.query import MarketQuery, PriceGrid
from veilgrid.committee.definition import SingleQueryFile
from veilgrid.committee.kinds.kind import QueryKind
from veilgrid.errors import Finding
from veilgrid.mpc.session.messages import CommitteeTerms


def _check_market(file: SingleQueryFile, where: str) -> Iterator[Finding]:
    lower, upper, step = file.price_lower or 0.0, file.price_upper, file.price_step
    for key, value in (("price_upper", upper), ("price_step", step)):
        if value is None:
            yield Finding(f"{where}, key {key}", "is missing")
    if upper is not None and not upper > lower:
        problem = f"is {upper:g}, the lowest price is {lower:g}"
        yield Finding(f"{where}, key price_upper", problem, "give a higher price")
    if step is not None and not step > 0:
        yield Finding(f"{where}, key price_step", f"is {step:g}", "above 0")


def _build_market_query(file: SingleQueryFile, _terms: CommitteeTerms) -> MarketQuery:
    bounds = np.array([(source.lower, source.upper) for source in file.source], np.float64)
    prices = PriceGrid(
        lower=Fraction(str(file.price_lower or 0.0)),
        upper=Fraction(str(file.price_upper)),
        step=Fraction(str(file.price_step)),
    )
    names = [source.name for source in file.source]
    return MarketQuery(names, bounds[:, 0], bounds[:, 1], prices, file.rule, file.minimum)


# Orders are never held, because an order's one-time pad can hide only one allocation.
KIND: Final = QueryKind(
    ("price_lower", "price_upper", "price_step", "rule"), _check_market, _build_market_query
)
