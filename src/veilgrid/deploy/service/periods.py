"""Billing periods of a deployment: the operator's terms, and a member's check of them."""

from collections import Counter
from datetime import date, datetime, timedelta
from typing import Any, Final, NamedTuple

import numpy as np

from veilgrid.billing.terms import PRICE_DECIMALS, BillingTerms, Member
from veilgrid.billing.terms_input import currency_of, parse_amount
from veilgrid.deploy.maintenance import BILLING_DAYS
from veilgrid.deploy.service.bill_messages import Account, BillJob
from veilgrid.deploy.service.directory import Directory, RecordedDay
from veilgrid.deploy.settings import DeploymentFile
from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats

_BY_HAND: Final = "bill it with `veilgrid bill`"


class Period(NamedTuple):
    """The days ``first <= day < end``. Its label is that of its first day."""

    first: date
    end: date

    @property
    def label(self) -> str:
        """The name of the period in messages and in the state folder."""
        return self.first.isoformat()

    def days(self) -> list[date]:
        """Return its days."""
        return [self.first + timedelta(n) for n in range((self.end - self.first).days)]


def period_of(deployment: DeploymentFile, day: date) -> Period:
    """Return the calendar month, the week from Monday or the day that is billed with a day."""
    if deployment.billing_period == "month":
        first = day.replace(day=1)
        return Period(first, (first + timedelta(31)).replace(day=1))
    if deployment.billing_period == "week":
        monday = day - timedelta(day.weekday())
        return Period(monday, monday + timedelta(7))
    return Period(day, day + timedelta(1))


def period_of_terms(deployment: DeploymentFile, terms: BillingTerms) -> Period:
    """Return the period in which some terms begin."""
    return period_of(deployment, terms.horizon.local_time(0).date())


def ended_periods(directory: Directory, now_s: float) -> list[Period]:
    """Return the periods that have ended since the first stored bulletin, oldest first."""
    if not directory.days:
        return []
    deployment, first = directory.settings.deployment, min(directory.days)
    today = datetime.fromtimestamp(now_s, directory.days[first].inputs.horizon.zone).date()
    days = Period(first, min(today, max(directory.days) + timedelta(BILLING_DAYS))).days()
    periods = {period_of(deployment, day) for day in days}
    return sorted(period for period in periods if period.end <= today)


def agreed_rules(deployment: DeploymentFile) -> dict[str, Any]:
    """Return the fields of the billing terms that ``deployment.toml`` fixes.

    Raises
    ------
    InputError
        An amount lacks its unit or is out of range.
    """
    currency = currency_of(deployment.community_price, deployment.currency)
    amounts = {"community_price": True, "network_fee": True, "membership_fee": False}
    return {
        "community": deployment.name,
        "currency": currency,
        "key": deployment.sharing_key,
        "vat_percent": deployment.vat_percent,
    } | {
        name: parse_amount(getattr(deployment, name), name, currency, per_kwh=per_kwh)
        for name, per_kwh in amounts.items()
    }


def make_job(directory: Directory, period: Period) -> BillJob:
    """Return the terms of a period, with the prices and members that were published each day.

    Raises
    ------
    InputError
        Prices are missing between two planned days, or there is no member.
    """
    deployment = directory.settings.deployment
    days = {day: directory.days[day] for day in period.days() if day in directory.days}
    where = f"billing period from {period.label}"
    if not days:
        raise InputError([Finding(where, "has no published prices", _BY_HAND)])
    first, last = days[min(days)].inputs.horizon, days[max(days)].inputs.horizon
    horizon = Horizon(
        start=first.start,
        interval_minutes=first.interval_minutes,
        interval_count=interval_at(first, last) + last.interval_count,
        time_zone=first.time_zone,
    )
    prices, spans = np.full((2, horizon.interval_count), np.nan), dict[Account, tuple[int, int]]()
    for recorded in days.values():
        start = interval_at(horizon, recorded.inputs.horizon)
        end = start + recorded.inputs.horizon.interval_count
        prices[:, start:end] = _prices(recorded)
        for account in _accounts(deployment, recorded):
            spans[account] = spans.get(account, (start, end))[0], end
    if np.isnan(prices).any():
        when = horizon.local_time(int(np.isnan(prices[0]).argmax()))
        problem = f"has no published prices for {when:%Y-%m-%d %H:%M}"
        raise InputError([Finding(where, problem, _BY_HAND)])
    if not spans:
        raise InputError([Finding(where, "has no members", "see hosted_members")])
    owners = Counter(account.bus for account in spans)
    accounts = {
        one.bus if owners[one.bus] == 1 else f"{one.bus} ({one.node})": one for one in spans
    }
    terms = BillingTerms(
        horizon=horizon,
        members=tuple(Member(name, 1.0, *spans[one]) for name, one in accounts.items()),
        buy=tuple(prices[0].tolist()),
        sell=tuple(prices[1].tolist()),
        party_keys=tuple(map(directory.key, directory.parties)),
        **agreed_rules(deployment),
    )
    return BillJob(issued_s=0.0, terms=terms, accounts=accounts)


def objection(directory: Directory, job: BillJob, now_s: float) -> str:
    """Return why a site process must not submit readings under some terms; empty if it may.

    An operator that could choose the period or the prices freely could make a total equal to a
    single reading.
    """
    terms, deployment = job.terms, directory.settings.deployment
    period, horizon = period_of_terms(deployment, terms), terms.horizon
    if period not in ended_periods(directory, now_s):
        return "the period has not ended, or lies before this process's first bulletin"
    opens, closes = (horizon.local_time(at) for at in (0, horizon.interval_count))
    if f"{opens:%H%M}{closes:%H%M}" != "00000000" or not opens.date() < closes.date() <= period.end:
        return "they do not cover whole days of one period"
    if not len(terms.buy) == len(terms.sell) == horizon.interval_count:
        return "they lack prices"
    rules = agreed_rules(deployment)
    if changed := [name for name, value in rules.items() if getattr(terms, name) != value]:
        return f"{changed[0]} differs from deployment.toml"
    if terms.party_keys != tuple(map(directory.key, directory.parties)):
        return "they name other parties"
    if sorted(member.name for member in terms.members) != sorted(job.accounts):
        return "their members and accounts differ"
    if any(member.share != 1.0 for member in terms.members):
        return "the shares are not equal"
    members = {job.accounts[member.name]: member for member in terms.members}
    for day in [day for day in period.days() if day in directory.days]:
        recorded = directory.days[day]
        start = interval_at(horizon, recorded.inputs.horizon)
        end = start + recorded.inputs.horizon.interval_count
        stated = [terms.buy[start:end], terms.sell[start:end]]
        if start < 0 or not np.array_equal(stated, _prices(recorded)):
            return f"the prices of {day} are not those that were published"
        for account in _accounts(deployment, recorded):
            member = members.get(account)
            if member is None or not member.first <= start < end <= member.end:
                return f"they leave out {account.bus} on {day}"
    return ""


def interval_at(horizon: Horizon, part: Horizon) -> int:
    """Return the interval of a horizon in which another one starts."""
    seconds = part.local_time(0).timestamp() - horizon.local_time(0).timestamp()
    return round(seconds) // (60 * horizon.interval_minutes)


def _prices(recorded: RecordedDay) -> Floats:
    """Return the buying and selling prices of a day in currency/kWh."""
    per_kwh: Floats = np.array([recorded.inputs.buy, recorded.inputs.sell]) / 1e3
    return per_kwh.round(PRICE_DECIMALS)


def _accounts(deployment: DeploymentFile, recorded: RecordedDay) -> list[Account]:
    """Return the billed buses. The operator's own site processes also hold the vacant ones."""
    return [
        Account(site.node, bus)
        for site in recorded.sites
        for bus in site.buses
        if bus in deployment.hosted_members or not site.node.removeprefix("site-").isdecimal()
    ]
