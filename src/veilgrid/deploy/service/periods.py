"""Billing periods of a deployment: the operator builds their terms, and the others validate them.

The terms are the public inputs of a bill: time axis, members, prices and fees. Sites and MPC
parties compare them with the daily inputs that the operator has published and they have stored.

A *share* here is a community member's weight in the allocation of shared energy. The `Directory`
holds the stored prices and members of recent days.
"""

from collections import Counter
from datetime import date, datetime, time, timedelta
from typing import Any, Final, NamedTuple

import numpy as np
from msgspec.structs import replace

from veilgrid.billing.terms import POWER_MAX_KW, PRICE_DECIMALS, BillingTerms, Member
from veilgrid.billing.terms_input import currency_of, parse_amount
from veilgrid.deploy.daily.calendar import horizon_on, source_intervals
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.deploy.service.bill_messages import Account, BillJob
from veilgrid.deploy.service.bill_tables import SHARES_FILE, read_member_shares
from veilgrid.deploy.service.directory import Directory, RecordedDay, member_buses
from veilgrid.deploy.settings import DeploymentFile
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


def billing_rules(deployment: DeploymentFile) -> dict[str, Any]:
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
    deployment, diagnostics = directory.settings.deployment, diagnostics or Diagnostics()
    where = f"billing period from {period.label}"
    days = [
        directory.days.get(day) or _substitute_day(directory, day, diagnostics)
        for day in period.days()
        if min(directory.days, default=date.max) <= day <= max(directory.days, default=date.min)
    ]
    if not days:
        raise InputError([Finding(where, "has no published prices", _MANUAL_BILLING_ADVICE)])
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
    shares = read_member_shares(directory.settings, accounts, diagnostics)
    terms = BillingTerms(
        horizon=horizon,
        members=tuple(Member(name, shares[name], *spans[accounts[name]]) for name in accounts),
        buy=tuple(prices[0].tolist()),
        sell=tuple(prices[1].tolist()),
        party_keys=tuple(map(directory.verify_key, directory.parties)),
        **billing_rules(deployment),
    )
    return BillJob(issued_s=0.0, terms=terms, accounts=accounts)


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


def site_rejection_reason(directory: Directory, job: BillJob, now_s: float) -> str:
    """Return why a site process must not submit readings under some terms; empty if it may.

    An operator that could choose the period, the prices or the members freely could make a total
    equal to a single reading.
    """
    terms, settings = job.terms, directory.settings
    if problem := _check_well_formed(directory, job):
        return problem
    if period_of_terms(settings.deployment, terms) not in ended_periods(directory, now_s):
        return "the period has not ended, or lies before this process's first daily inputs"
    rules = billing_rules(settings.deployment)
    if changed := [name for name, value in rules.items() if getattr(terms, name) != value]:
        return f"{changed[0]} differs from deployment.toml"
    entries = [settings.me, *(site for day in directory.days.values() for site in day.sites)]
    buses = {bus for entry in entries if entry.node == settings.node for bus in entry.buses}
    if any(a.node == settings.node and a.bus not in buses for a in job.accounts.values()):
        return "they give this process a bus that it has never had"
    if problem := _check_against_daily_inputs(directory, settings.deployment, job):
        return problem
    shares = read_member_shares(settings, job.accounts, Diagnostics())
    if any(member.share != shares[member.name] for member in terms.members):
        return f"the shares differ from this host's {SHARES_FILE}, or are not equal if it has none"
    return ""


def party_rejection_reason(directory: Directory, job: BillJob) -> str:
    """Return why a party must not compute a bill under some terms; empty if it may.

    A party checks what was published, which protects the members that have missed a day's inputs.
    Fees, shares and the members whose sites the operator runs (``hosted_members``) may have changed
    since the period, so it leaves those to the members.
    """
    deployment = replace(directory.settings.deployment, hosted_members=())
    operator_run_buses = [
        a.bus for a in job.accounts.values() if not member_buses(deployment, a.node, [a.bus])
    ]
    deployment = replace(deployment, hosted_members=tuple(operator_run_buses))
    return _check_well_formed(directory, job) or _check_against_daily_inputs(
        directory, deployment, job
    )


def _check_well_formed(directory: Directory, job: BillJob) -> str:
    """Check the properties that all terms have, even if no day of their period is stored."""
    terms, horizon = job.terms, job.terms.horizon
    has_all_prices = len(terms.buy) == len(terms.sell) == horizon.interval_count
    if not has_all_prices or not np.isfinite([terms.buy, terms.sell]).all():
        return "they lack prices"
    try:
        period = period_of_terms(directory.settings.deployment, terms)
        start_time, end_time = horizon.local_time(0), horizon.local_time(horizon.interval_count)
    except (SetupError, OverflowError):
        return "their time axis is invalid"
    if {start_time.time(), end_time.time()} != {
        time()
    } or not start_time.date() < end_time.date() <= period.end:
        return "they do not cover whole days of one period"
    if terms.power_max_kw != POWER_MAX_KW:
        return f"their bound on readings is not {POWER_MAX_KW:g} kW"
    if terms.party_keys != tuple(map(directory.verify_key, directory.parties)):
        return "they name other parties"
    if sorted(member.name for member in terms.members) != sorted(job.accounts):
        return "their members and accounts differ"
    if len(set(job.accounts.values())) < len(job.accounts):
        return "they list an account twice"
    for member in terms.members:
        is_inside = 0 <= member.first < member.end <= horizon.interval_count
        if not is_inside or any(
            horizon.local_time(interval).time() != time() for interval in (member.first, member.end)
        ):
            return f"the membership of {member.name} does not consist of whole days"
    return ""


def _check_against_daily_inputs(
    directory: Directory, deployment: DeploymentFile, job: BillJob
) -> str:
    """Compare the time axis, the prices and the members with the stored daily inputs."""
    terms, horizon = job.terms, job.terms.horizon
    published = {
        day: recorded
        for day in period_of_terms(deployment, terms).days()
        if (recorded := directory.days.get(day)) and _is_final(deployment, day, recorded)
    }
    horizons = [recorded.inputs.horizon for recorded in (published or directory.days).values()]
    if horizons and (horizon.interval_minutes, horizon.zone) not in [
        (axis.interval_minutes, axis.zone) for axis in horizons
    ]:
        return "their interval length or time zone is not the one that was published"
    members = {job.accounts[member.name]: member for member in terms.members}
    for day, recorded in published.items():
        start = interval_at(horizon, recorded.inputs.horizon)
        end = start + recorded.inputs.horizon.interval_count
        stated = [terms.buy[start:end], terms.sell[start:end]]
        if start < 0 or not np.array_equal(stated, _prices(recorded)):
            return f"the prices of {day} are not those that were published"
        listed = dict.fromkeys(_accounts(deployment, recorded))
        for account in listed:
            member = members.get(account)
            if member is None or not member.first <= start < end <= member.end:
                return f"they leave out {account.bus} on {day}"
        # A membership spans the days between leaving and joining again, so only its ends count.
        for account, member in members.items():
            if account not in listed and (start <= member.first < end or start < member.end <= end):
                return f"{member.name} was not a member on {day}"
    return ""


def _is_final(deployment: DeploymentFile, day: date, recorded: RecordedDay) -> bool:
    """Return whether a day's inputs are the operator's, and no re-plan can have replaced them."""
    last_run = PlanningRun(0.0, str(day), max(deployment.replans, default=""))
    return not recorded.is_reused and recorded.inputs.run_id >= last_run.run_id


def interval_at(horizon: Horizon, other: Horizon) -> int:
    """Return the interval of a horizon in which another one starts."""
    seconds = other.local_time(0).timestamp() - horizon.local_time(0).timestamp()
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
        for bus in member_buses(deployment, site.node, site.buses)
    ]
