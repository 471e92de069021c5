"""Billing periods of a deployment, and their terms as they follow from a host's own files.

The terms are the public inputs of a bill: time axis, members, prices and fees. The operator, the
parties and the sites all derive them with `build_job` from the daily inputs that they have stored.
"""

import dataclasses
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import date, datetime, timedelta
from typing import Final, NamedTuple

import numpy as np
from msgspec.structs import replace

from veilgrid.billing.terms import PRICE_DECIMALS, BillingTerms, Member
from veilgrid.deploy.daily.calendar import horizon_on, source_intervals
from veilgrid.deploy.service.billing.bill_messages import Account, BillJob
from veilgrid.deploy.service.billing.contracts import deployment_during, with_contracts
from veilgrid.deploy.service.billing.rules import billing_rules
from veilgrid.deploy.service.directory import Directory, RecordedDay, member_buses
from veilgrid.deploy.settings import DeploymentFile, ProcessEntry
from veilgrid.deploy.state import BILLING_RETENTION_DAYS
from veilgrid.errors import Finding, InputError, SetupError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.tables.reader import Diagnostics

MISSED_DAYS_MAX: Final = 7
"""The prices of a day are used for at most this many missed days after it."""
_MANUAL_BILLING_ADVICE: Final = "bill it with `veilgrid bill`"


class Period(NamedTuple):
    """The days ``first <= day < end``. Its label is that of its first day."""

    first: date
    end: date

    @property
    def label(self) -> str:
        """The name of the period in messages and in the state folder."""
        return self.first.isoformat()

    def days(self) -> list[date]:
        """Return the days of the period."""
        return [self.first + timedelta(n) for n in range((self.end - self.first).days)]


class BilledDay(NamedTuple):
    """A day's intervals, its buying and selling prices in currency/kWh, and its members."""

    horizon: Horizon
    prices: Floats
    accounts: list[Account]


def period_of(deployment: DeploymentFile, day: date) -> Period:
    """Return the billing period that contains a day: its month, its week from Monday, or itself."""
    if deployment.billing_period == "month":
        first = day.replace(day=1)
        return Period(first, (first + timedelta(31)).replace(day=1))
    if deployment.billing_period == "week":
        monday = day - timedelta(day.weekday())
        return Period(monday, monday + timedelta(7))
    return Period(day, day + timedelta(1))


def period_of_terms(deployment: DeploymentFile, terms: BillingTerms) -> Period:
    """Return the period in which some terms begin.

    Raises
    ------
    SetupError
        Their start or time zone is invalid.
    """
    try:
        return period_of(deployment, terms.horizon.local_time(0).date())
    except (ValueError, KeyError, OverflowError, OSError) as error:
        raise SetupError(f"the time axis of the billing terms is invalid: {error}") from None


def ended_periods(directory: Directory, now_s: float) -> list[Period]:
    """Return the periods that have ended since the first stored day, oldest first."""
    if not directory.days:
        return []
    deployment, first = directory.settings.deployment, min(directory.days)
    today = datetime.fromtimestamp(now_s, directory.days[first].inputs.horizon.zone).date()
    days = Period(first, min(today, max(directory.days) + timedelta(BILLING_RETENTION_DAYS))).days()
    periods = {period_of(deployment, day) for day in days}
    return sorted(period for period in periods if period.end <= today)


def make_bill_job(
    directory: Directory, period: Period, diagnostics: Diagnostics | None = None
) -> BillJob:
    """Return the terms of a period, with the prices and members that were published each day.

    A day that the operator has missed gets those of an earlier day. ``diagnostics`` receives a
    warning for it, and the warnings about the table of shares.

    Raises
    ------
    InputError
        Prices are missing for more than a week, there is no member, or the shares are invalid.
    """
    diagnostics = diagnostics or Diagnostics()
    where = f"billing period from {period.label}"
    recorded = [
        directory.days.get(day) or _substitute_day(directory, day, diagnostics)
        for day in period.days()
        if min(directory.days, default=date.max) <= day <= max(directory.days, default=date.min)
    ]
    if not recorded:
        raise InputError([Finding(where, "has no published prices", _MANUAL_BILLING_ADVICE)])
    horizon = _joined_horizon(recorded[0].inputs.horizon, recorded[-1].inputs.horizon)
    deployment = deployment_during(directory.settings, horizon)
    job = build_job(directory, [billed_day(deployment, day) for day in recorded])
    return with_contracts(directory.settings, job, diagnostics)


def billed_day(deployment: DeploymentFile, recorded: RecordedDay) -> BilledDay:
    """Return what a day's published inputs contribute to a bill."""
    prices = np.array([recorded.inputs.buy, recorded.inputs.sell]) / 1e3
    accounts = billed_accounts(deployment, recorded.sites)
    return BilledDay(recorded.inputs.horizon, prices.round(PRICE_DECIMALS), accounts)


def billed_accounts(deployment: DeploymentFile, sites: Iterable[ProcessEntry]) -> list[Account]:
    """Return the billed buses. The operator's own site processes also hold the vacant ones."""
    return [
        Account(site.node, bus)
        for site in sites
        for bus in member_buses(deployment, site.node, site.buses)
    ]


def build_job(directory: Directory, days: Sequence[BilledDay]) -> BillJob:
    """Return the terms of consecutive days, with equal shares and no individual contracts.

    A membership lasts from the first to the last day that lists its account.

    Raises
    ------
    InputError
        The days leave a gap, or list no member.
    """
    horizon = _joined_horizon(days[0].horizon, days[-1].horizon)
    where = f"billing period from {horizon.local_time(0).date()}"
    prices, spans = np.full((2, horizon.interval_count), np.nan), dict[Account, tuple[int, int]]()
    for day in days:
        start = interval_at(horizon, day.horizon)
        end = start + day.horizon.interval_count
        if day.horizon.interval_minutes != horizon.interval_minutes or end > len(prices[0]):
            raise InputError(
                [Finding(where, "has days of different time axes", _MANUAL_BILLING_ADVICE)]
            )
        prices[:, start:end] = day.prices
        for account in day.accounts:
            spans[account] = spans.get(account, (start, end))[0], end
    if np.isnan(prices).any():
        when = horizon.local_time(int(np.isnan(prices[0]).argmax()))
        problem = f"has no published prices for {when:%Y-%m-%d %H:%M}"
        raise InputError([Finding(where, problem, _MANUAL_BILLING_ADVICE)])
    if not spans:
        raise InputError([Finding(where, "has no members", "see hosted_members")])
    owner_counts = Counter(account.bus for account in spans)
    accounts = {
        account.bus
        if owner_counts[account.bus] == 1
        else f"{account.bus} ({account.node})": account
        for account in spans
    }
    terms = BillingTerms(
        horizon=horizon,
        members=tuple(Member(name, 1.0, *spans[account]) for name, account in accounts.items()),
        buy=tuple(prices[0].tolist()),
        sell=tuple(prices[1].tolist()),
        party_keys=tuple(map(directory.verify_key, directory.parties)),
        **billing_rules(directory.settings.deployment),
    )
    return BillJob(issued_s=0.0, terms=terms, accounts=accounts)


def _joined_horizon(first: Horizon, last: Horizon) -> Horizon:
    return Horizon(
        start=first.start,
        interval_minutes=first.interval_minutes,
        interval_count=interval_at(first, last) + last.interval_count,
        time_zone=first.time_zone,
    )


def _substitute_day(directory: Directory, day: date, diagnostics: Diagnostics) -> RecordedDay:
    """Return the last published day before a missed one, moved to its date."""
    earlier = max(published for published in directory.days if published < day)
    if (day - earlier).days > MISSED_DAYS_MAX:
        problem = f"has no published prices, and neither have the {MISSED_DAYS_MAX} days before it"
        raise InputError([Finding(str(day), problem, "bill its period with `veilgrid bill`")])
    diagnostics.add_warning(
        str(day), f"has no published prices, so the prices and members of {earlier} apply"
    )
    inputs, sites, _ = directory.days[earlier]
    horizon = horizon_on(inputs.horizon, str(day), directory.settings.deployment.zone)
    intervals = source_intervals(inputs.horizon, horizon)
    buy, sell = (tuple(np.take(prices, intervals).tolist()) for prices in (inputs.buy, inputs.sell))
    return RecordedDay(replace(inputs, horizon=horizon, buy=buy, sell=sell), sites)


def interval_at(horizon: Horizon, other: Horizon) -> int:
    """Return the interval of a horizon in which another one starts."""
    seconds = other.local_time(0).timestamp() - horizon.local_time(0).timestamp()
    return round(seconds) // (60 * horizon.interval_minutes)


def day_horizon(horizon: Horizon, day: date) -> Horizon:
    """Return the intervals of one day of a period."""
    count = 1440 // horizon.interval_minutes
    standard_day = dataclasses.replace(horizon, interval_count=count, time_zone="")
    return horizon_on(standard_day, day.isoformat(), horizon.time_zone)
