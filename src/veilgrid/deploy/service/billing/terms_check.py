"""The check of the operator's billing terms by sites and parties.

An operator that could choose the period, the prices or the members freely could make a total equal
to a single reading. A process therefore derives the terms from its own files and accepts only
those. It takes two things from the operator, and only for a day whose final daily inputs it lacks:
the prices, and which of the members that it knows from the neighbouring days took part.
"""

from datetime import date, time
from typing import Final

import msgspec
import numpy as np
from msgspec.structs import replace

from veilgrid.billing.terms import BillingTerms, Member
from veilgrid.deploy.deployment_file import POWER_LIMIT_KW
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.deploy.service.billing.bill_messages import Account, BillJob
from veilgrid.deploy.service.billing.contracts import (
    MEMBERS_FILE,
    SHARES_FILE,
    deployment_during,
    with_contracts,
)
from veilgrid.deploy.service.billing.periods import (
    BilledDay,
    Period,
    billed_accounts,
    billed_day,
    build_job,
    day_horizon,
    ended_periods,
    interval_at,
    period_of_terms,
)
from veilgrid.deploy.service.directory import Directory, RecordedDay, is_run_by_operator
from veilgrid.deploy.settings import DeploymentFile
from veilgrid.errors import InputError, SetupError
from veilgrid.tables.reader import Diagnostics

_OTHER_AXIS: Final = "their days, interval length or time zone are not those that were published"
_OTHER_CONTRACTS: Final = (
    f"the shares or contracts differ from this host's {SHARES_FILE} or {MEMBERS_FILE}"
)


class _Rejection(Exception):
    """The terms differ from those that this process derives."""


def site_rejection_reason(directory: Directory, job: BillJob, now_s: float) -> str:
    """Return why a site process must not submit readings under some terms; empty if it may.

    Raises
    ------
    InputError
        This host's own table of shares or members is invalid.
    """
    stated, job, settings = job, _as_listed(job), directory.settings
    terms = job.terms
    if problem := _check_well_formed(directory, job):
        return problem
    if period_of_terms(settings.deployment, terms) not in ended_periods(directory, now_s):
        return "the period has not ended, or lies before this process's first daily inputs"
    entries = [settings.me, *(site for day in directory.days.values() for site in day.sites)]
    buses = {bus for entry in entries if entry.node == settings.node for bus in entry.buses}
    own = [member for member in terms.members if job.accounts[member.name].node == settings.node]
    if any(job.accounts[member.name].bus not in buses for member in own):
        return "they give this process a bus that it has never had"
    # It cannot know who left before it joined, and those members share no interval with it.
    joined = [_day_at(terms, member.first) for member in own]
    try:
        derived = _derive_job(
            directory,
            deployment_during(settings, terms.horizon),
            job,
            min(*joined, *directory.days, date.max),
        )
    except _Rejection as rejection:
        return str(rejection)
    expected = with_contracts(settings, derived, Diagnostics())
    for field in msgspec.structs.fields(BillingTerms):
        if getattr(stated.terms, field.name) != getattr(expected.terms, field.name):
            if field.name in ("members", "share_total", "producers"):
                return _OTHER_CONTRACTS
            return f"{field.name} differs from deployment.toml"
    return "" if stated.listed == expected.listed else _OTHER_CONTRACTS


def party_rejection_reason(directory: Directory, job: BillJob) -> str:
    """Return why a party must not compute a bill under some terms; empty if it may.

    A party checks what was published, which protects the members that have missed a day's inputs.
    Fees, contracts and the members whose sites the operator runs (``hosted_members``) may have
    changed since the period, so it leaves those to the members.
    """
    job = _as_listed(job)
    if problem := _check_well_formed(directory, job):
        return problem
    hosted = tuple(a.bus for a in job.accounts.values() if is_run_by_operator(a.node))
    deployment = replace(directory.settings.deployment, hosted_members=hosted)
    try:
        _derive_job(directory, deployment, job, min(directory.days, default=date.max))
    except _Rejection as rejection:
        return str(rejection)
    return ""


def _as_listed(job: BillJob) -> BillJob:
    """Return a job with the memberships as the operator says that the daily inputs list them."""
    members = tuple(
        Member(member.name, member.share, *job.listed.get(member.name, (member.first, member.end)))
        for member in job.terms.members
    )
    return replace(job, terms=replace(job.terms, members=members))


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
    if not 1 <= terms.power_max_kw <= POWER_LIMIT_KW:
        return "their bound on readings is out of range"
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


def _derive_job(
    directory: Directory, deployment: DeploymentFile, job: BillJob, known_from: date
) -> BillJob:
    """Return `build_job` of this process's own days, if it has the job's axis, prices and members.

    Before ``known_from``, this process has no record of the members, and takes them from the job.

    Raises
    ------
    _Rejection
        It differs from the job.
    """
    terms, horizon = job.terms, job.terms.horizon
    axes = [recorded.inputs.horizon for recorded in directory.days.values()]
    if axes and (horizon.interval_minutes, horizon.zone) not in [
        (axis.interval_minutes, axis.zone) for axis in axes
    ]:
        raise _Rejection(_OTHER_AXIS)
    stated = Period(_day_at(terms, 0), _day_at(terms, horizon.interval_count)).days()
    known = [*stated, *directory.days]
    if stated != [
        d for d in period_of_terms(deployment, terms).days() if min(known) <= d <= max(known)
    ]:
        raise _Rejection(_OTHER_AXIS)
    days, final_days = dict[date, BilledDay](), set[date]()
    for day in stated:
        if (recorded := directory.days.get(day)) and _is_final(deployment, day, recorded):
            days[day] = billed_day(deployment, recorded)
            final_days.add(day)
        else:
            days[day] = _stated_day(job, day)
            if day >= known_from:
                neighbours = _accounts_around(directory, deployment, day)
                days[day].accounts[:] = [a for a in days[day].accounts if a in neighbours]
    _compare_days(job, days, final_days)
    try:
        derived = build_job(directory, list(days.values()))
    except InputError as error:
        raise _Rejection(str(error.findings[0])) from None
    if derived.terms.horizon != horizon:
        raise _Rejection(_OTHER_AXIS)
    spans = [[(m.name, m.first, m.end) for m in j.terms.members] for j in (job, derived)]
    if derived.accounts != job.accounts or spans[0] != spans[1]:
        raise _Rejection("their members have other names or another order than were published")
    return derived


def _compare_days(job: BillJob, days: dict[date, BilledDay], final_days: set[date]) -> None:
    """Raise a `_Rejection` that names the first day whose prices or members the job misstates."""
    for day, own in days.items():
        stated = _stated_day(job, day)
        if not np.array_equal(stated.prices, own.prices):
            raise _Rejection(f"the prices of {day} are not those that were published")
        if absent := set(own.accounts).difference(stated.accounts):
            raise _Rejection(f"they leave out {min(a.bus for a in absent)} on {day}")
    listed = {day: set(own.accounts) for day, own in days.items()}
    for member in job.terms.members:
        account = job.accounts[member.name]
        span = Period(_day_at(job.terms, member.first), _day_at(job.terms, member.end)).days()
        # A membership may span days between leaving and joining again, but not only such days.
        required = [span[0], span[-1]]
        checked = [day for day in span if day in final_days]
        required += [] if any(account in listed[day] for day in checked) else checked
        for day in required:
            if account not in listed[day]:
                raise _Rejection(f"{member.name} was not a member on {day}")


def _stated_day(job: BillJob, day: date) -> BilledDay:
    """Return the prices and members that a job states for one of its days."""
    terms = job.terms
    horizon = day_horizon(terms.horizon, day)
    start = interval_at(terms.horizon, horizon)
    end = start + horizon.interval_count
    accounts = [job.accounts[m.name] for m in terms.members if m.first <= start < m.end]
    return BilledDay(horizon, np.array([terms.buy[start:end], terms.sell[start:end]]), accounts)


def _accounts_around(directory: Directory, deployment: DeploymentFile, day: date) -> set[Account]:
    """Return the accounts of a day's stored inputs, and of the received days before and after it.

    Without an earlier day, the installed membership file takes its place.
    """
    received = [other for other, recorded in directory.days.items() if not recorded.is_reused]
    before = max((other for other in received if other < day), default=None)
    after = min((other for other in received if other > day), default=None)
    sites = [
        site
        for d in (before, day, after)
        if d in directory.days
        for site in directory.days[d].sites
    ]
    return set(billed_accounts(deployment, (*sites, *(() if before else deployment.process))))


def _is_final(deployment: DeploymentFile, day: date, recorded: RecordedDay) -> bool:
    """Return whether a day's inputs are the operator's, and no re-plan can have replaced them."""
    last_run = PlanningRun(0.0, str(day), max(deployment.replans, default=""))
    return not recorded.is_reused and recorded.inputs.run_id >= last_run.run_id


def _day_at(terms: BillingTerms, interval: int) -> date:
    return terms.horizon.local_time(interval).date()
