"""Billing periods of a deployment: the operator's terms, and a member's check of them."""

from collections import Counter
from datetime import date, datetime, timedelta
from typing import Any, Final, NamedTuple

import numpy as np
from msgspec.structs import replace

from veilgrid.billing.terms import PRICE_DECIMALS, BillingTerms, Member
from veilgrid.billing.terms_input import currency_of, parse_amount
from veilgrid.deploy.daily.calendar import horizon_on, source_intervals
from veilgrid.deploy.maintenance import BILLING_DAYS
from veilgrid.deploy.service.bill_messages import Account, BillJob
from veilgrid.deploy.service.bill_tables import SHARES, agreed_shares
from veilgrid.deploy.service.directory import Directory, RecordedDay
from veilgrid.deploy.settings import DeploymentFile
from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.grid.network import Floats
from veilgrid.tables.reader import Notes

MISSED_DAYS_MAX: Final = 7
"""The prices of a day are used for at most this many missed days after it."""
_REUSED: Final = "the operator is unreachable"
"""The start of the warning with which a member marks its own substitute for a bulletin."""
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
        """Return the days of the period."""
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


def make_job(directory: Directory, period: Period, notes: Notes | None = None) -> BillJob:
    """Return the terms of a period, with the prices and members that were published each day.

    A day that the operator has missed gets those of an earlier day. ``notes`` receives a warning
    for it, and the warnings about the table of shares.

    Raises
    ------
    InputError
        Prices are missing for more than a week, there is no member, or the shares are invalid.
    """
    deployment, notes = directory.settings.deployment, notes or Notes()
    where = f"billing period from {period.label}"
    days = [
        directory.days.get(day) or _substitute_day(directory, day, notes)
        for day in period.days()
        if min(directory.days, default=date.max) <= day <= max(directory.days, default=date.min)
    ]
    if not days:
        raise InputError([Finding(where, "has no published prices", _BY_HAND)])
    first, last = days[0].inputs.horizon, days[-1].inputs.horizon
    horizon = Horizon(
        start=first.start,
        interval_minutes=first.interval_minutes,
        interval_count=interval_at(first, last) + last.interval_count,
        time_zone=first.time_zone,
    )
    prices, spans = np.full((2, horizon.interval_count), np.nan), dict[Account, tuple[int, int]]()
    for recorded in days:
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
        account.bus if owners[account.bus] == 1 else f"{account.bus} ({account.node})": account
        for account in spans
    }
    shares = agreed_shares(directory.settings, accounts, notes)
    terms = BillingTerms(
        horizon=horizon,
        members=tuple(Member(name, shares[name], *spans[accounts[name]]) for name in accounts),
        buy=tuple(prices[0].tolist()),
        sell=tuple(prices[1].tolist()),
        party_keys=tuple(map(directory.key, directory.parties)),
        **agreed_rules(deployment),
    )
    return BillJob(issued_s=0.0, terms=terms, accounts=accounts)


def _substitute_day(directory: Directory, day: date, notes: Notes) -> RecordedDay:
    """Return the last published day before a missed one, moved to its date."""
    earlier = max(published for published in directory.days if published < day)
    if (day - earlier).days > MISSED_DAYS_MAX:
        problem = f"has no published prices, and neither have the {MISSED_DAYS_MAX} days before it"
        raise InputError([Finding(str(day), problem, "bill its period with `veilgrid bill`")])
    notes.remark(str(day), f"has no published prices, so the prices and members of {earlier} apply")
    inputs, sites = directory.days[earlier]
    horizon = horizon_on(inputs.horizon, str(day), directory.settings.deployment.zone)
    intervals = source_intervals(inputs.horizon, horizon)
    buy, sell = (tuple(np.take(prices, intervals).tolist()) for prices in (inputs.buy, inputs.sell))
    return RecordedDay(replace(inputs, horizon=horizon, buy=buy, sell=sell), sites)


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
    shares = agreed_shares(directory.settings, job.accounts, Notes())
    if any(member.share != shares[member.name] for member in terms.members):
        return f"the shares differ from this host's {SHARES}, or are not equal if it has none"
    members = {job.accounts[member.name]: member for member in terms.members}
    for day in [day for day in period.days() if day in directory.days]:
        recorded = directory.days[day]
        if any(warning.startswith(_REUSED) for warning in recorded.inputs.warnings):
            continue  # This process does not know what was published, if anything.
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
