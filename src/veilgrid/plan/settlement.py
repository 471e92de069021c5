"""Who pays whom: prices times quantities, in integer micro-units, with the checks [model 6].

At marginal prices site i pays ``price_p . d + price_q . q``. The substation's bus receives what all
others pay and buys the exchange with the grid above; what is left over is the congestion rent.
Payments of all sites therefore sum to zero, and costs of all sites to the cost of the plan.

Where limits bind, marginal prices leave some sites worse off than alone though all together save.
Make-whole payments mend that [:func:`make_whole`]; they are part of the settlement unless marginal
prices alone are asked for.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal

import numpy as np

from veilgrid.grid.day import Day
from veilgrid.grid.network import Floats

MICRO = 1_000_000

Rule = Literal["make-whole", "marginal"]
RULES: Final[tuple[Rule, ...]] = ("make-whole", "marginal")
"""How a plan can be settled; the first is what is done unless another is asked for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """One site's line, integer micro-units of currency.

    Attributes
    ----------
    payment
        To the community; negative = receives.
    cost
        Own devices plus payment; at the substation also the exchange with the grid above.
    cost_alone
        What the site would bear alone, on its own contract.
    made_whole
        Part of the payment that marginal prices do not ask: negative = the site receives it so that
        it does not lose, positive = its share in what others receive.
    """

    site: str
    payment: int
    cost: int
    cost_alone: int
    made_whole: int = 0

    @property
    def is_rational(self) -> bool:
        """Whether the site is not worse off than alone, to 1e-4 of its cost alone or 0.01."""
        return self.cost <= self.cost_alone + max(abs(self.cost_alone) // 10_000, MICRO // 100)


@dataclass(frozen=True, kw_only=True)
class Settlement:
    """All accounts with their checks, integer micro-units.

    Attributes
    ----------
    rent
        What the substation collects at marginal prices beyond its exchange: congestion rent. Sites
        are made whole from it first; the substation keeps the rest.
    rent_expected
        The same from shadow prices and bounds of the binding rows, independent of the payments.
    """

    accounts: tuple[Account, ...]
    rent: int
    rent_expected: int

    @property
    def total(self) -> int:
        """Sum of all payments: zero when the budget balances."""
        return sum(account.payment for account in self.accounts)

    @property
    def is_rational(self) -> bool:
        """Whether no site is worse off than alone."""
        return all(account.is_rational for account in self.accounts)


def micro(amount: float) -> int:
    """Round an amount of currency to micro-units, half to even."""
    return round(amount * MICRO)


def settle(
    day: Day,
    setpoints: list[Floats],
    setpoints_alone: list[Floats],
    price_p: Floats,
    price_q: Floats,
    rent_expected: float,
    rule: Rule = "make-whole",
) -> Settlement:
    """Settle a plan at nodal prices.

    Parameters
    ----------
    day
        The data.
    setpoints, setpoints_alone : one (variable,) array a site
        The plan, and what each site would do alone.
    price_p, price_q : (bus, interval), currency per per-unit and interval
        Nodal prices that the network can have.
    rent_expected : currency
        Shadow prices times bounds of the binding rows.
    rule
        Whether sites that would lose are made whole.
    """
    demand_p, demand_q = day.demands(setpoints)
    paid = (price_p * demand_p + price_q * demand_q).sum(axis=1)
    exchange = day.exchange_cost(demand_p.sum(axis=0))
    return _accounts(day, setpoints, setpoints_alone, paid, exchange, rent_expected, rule)


def settle_told(
    day: Day,
    setpoints: list[Floats],
    setpoints_alone: list[Floats],
    price_p: Floats,
    price_q: Floats,
    payments: Mapping[int, float],
    rent_expected: float,
) -> Settlement:
    """Settle a plan by what each site was told that it pays, made whole or not.

    Parameters
    ----------
    day, setpoints, setpoints_alone, price_p, price_q, rent_expected
        As of :func:`settle`.
    payments : by bus, currency
        Of every site.
    """
    demand_p, demand_q = day.demands(setpoints)
    paid = (price_p * demand_p + price_q * demand_q).sum(axis=1)
    exchange = day.exchange_cost(demand_p.sum(axis=0))
    told = [micro(payments[bus]) for bus in range(len(day.sites))]
    return _accounts(day, setpoints, setpoints_alone, paid, exchange, rent_expected, told)


def settle_alone(day: Day, setpoints: list[Floats]) -> Settlement:
    """Settle contracts of each site with the substation at its tariff."""
    demand_p, _ = day.demands(setpoints)
    paid = np.array([day.exchange_cost(demand) for demand in demand_p])
    return _accounts(day, setpoints, setpoints, paid, float(paid.sum()), 0.0, "marginal")


def deviation_payment(
    day: Day, planned: Floats, metered: Floats, payment: float | None, penalty: float = 0.0
) -> int:
    """Return what a site pays on top of its planned payment, in micro-units.

    Deviations have one price in both directions, midway between the tariff's prices, so those of
    different sites cancel. A site whose meter shows less than half of the planned energy is also
    released from the rest of its planned payment, gradually, and in full if it shows nothing.

    Parameters
    ----------
    day
        The data that the plan was made from.
    planned, metered : (interval,), per-unit
        The site's net demand.
    payment : currency
        The site's planned payment, if it is known.
    penalty : currency per per-unit and interval
        The additional price of a deviation in either direction.
    """
    price, deviation = (day.buy + day.sell) / 2, metered - planned
    amount = float(price @ deviation) + penalty * float(np.abs(deviation).sum())
    half, used = float(np.abs(planned).sum()) / 2, float(np.abs(metered).sum())
    if payment is not None and used < half:
        amount -= (1 - used / half) * (payment - float(price @ planned))
    return micro(amount)


def make_whole(gains: Sequence[int], rent: int) -> list[int]:
    """Return what each site pays more (> 0) or less, so that none loses while all together gain.

    Losses are covered by the rent first, then by the sites that gain, in proportion to their gains.
    If both are not enough, nobody gains, and losses are covered in proportion. The result does not
    depend on the order of sites, and what rounding leaves, less than a micro-unit a site, goes to
    the rent. Only sums, comparisons and proportions are used, so that it can be computed on shares.

    Parameters
    ----------
    gains : micro-units
        Cost alone minus cost at marginal prices, of each site.
    rent : micro-units
        What binding limits collect; where it is negative, those who gain cover it too.
    """
    won, lost = [max(gain, 0) for gain in gains], [max(-gain, 0) for gain in gains]
    all_won, all_lost = sum(won), sum(lost)
    asked = min(max(all_lost - rent, 0), all_won)
    given = [-(-asked * one // all_won) if one else 0 for one in won]
    covered = min(rent + sum(given), all_lost)
    return [
        share - (covered * one // all_lost if one else 0)
        for share, one in zip(given, lost, strict=True)
    ]


def _accounts(
    day: Day,
    setpoints: list[Floats],
    setpoints_alone: list[Floats],
    paid: Floats,
    exchange: float,
    rent_expected: float,
    rule: Rule | list[int],
) -> Settlement:
    """Write the accounts of marginal payments (bus,) and of what the substation pays for exchange.

    ``rule`` says what else is paid, or what each site pays in the end, micro-units.
    """
    demand_alone, _ = day.demands(setpoints_alone)
    own = [micro(site.cost(x)) for site, x in zip(day.sites, setpoints, strict=True)]
    without = [
        micro(site.cost(x) + day.exchange_cost(demand))
        for site, x, demand in zip(day.sites, setpoints_alone, demand_alone, strict=True)
    ]
    payments = [micro(amount) for amount in paid]
    rent = sum(payments) - micro(exchange)
    moved = [0] * len(payments)
    if rule == "make-whole":
        gains = [w - o - p for w, o, p in zip(without, own, payments, strict=True)]
        moved = make_whole(gains, rent)
    elif rule != "marginal":
        moved = [told - payment for told, payment in zip(rule, payments, strict=True)]
    payments = [payment + more for payment, more in zip(payments, moved, strict=True)]
    substation = day.network.tree.root
    payments[substation] -= sum(payments)
    own[substation] += micro(exchange)
    accounts = tuple(
        Account(
            site=str(site.name),
            payment=payments[index],
            cost=own[index] + payments[index],
            cost_alone=without[index],
            made_whole=moved[index],
        )
        for index, site in enumerate(day.sites)
    )
    return Settlement(accounts=accounts, rent=rent, rent_expected=micro(rent_expected))
