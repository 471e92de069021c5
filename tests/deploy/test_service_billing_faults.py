"""Billing in a deployment with a corrupt operator or member, with all services in memory."""

import math
import os
import shutil
from dataclasses import replace as replace_field
from datetime import date, timedelta

import msgspec
import numpy as np
import pytest
from msgspec.structs import replace

from tests.support.billing_service import BUSES, PARTIES, BillingService
from veilgrid.billing.archive import load_revisions
from veilgrid.billing.terms import Assignment, Member
from veilgrid.billing.totals import MeterSeries
from veilgrid.deploy.daily.messages import DailyInputs
from veilgrid.deploy.daily.store import load_record, save_record
from veilgrid.deploy.next_day import set_toml_keys
from veilgrid.deploy.service.billing import bill_runs, bill_site
from veilgrid.deploy.service.billing.bill_limit import ROUNDS_PER_RUN_MAX, next_run_s
from veilgrid.deploy.service.billing.bill_messages import Account, StatementDelivery
from veilgrid.deploy.service.billing.bills import (
    Archive,
    PeriodRecord,
    PeriodRecords,
    check_delivery,
)
from veilgrid.deploy.service.billing.periods import (
    make_bill_job,
    period_of,
)
from veilgrid.deploy.service.billing.terms_check import (
    party_rejection_reason,
    site_rejection_reason,
)
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.messages import SiteStatus
from veilgrid.deploy.service.party import PartyService
from veilgrid.deploy.state import BILLING_RETENTION_DAYS
from veilgrid.errors import SetupError
from veilgrid.machine import Send
from veilgrid.mpc import Submission
from veilgrid.mpc.session.messages import RoundCall, signed_call

DAY, NEXT = date(2026, 10, 22), date(2026, 10, 23)
LATER_S = 2e9
NET_KWH = {"anna": 1.0, "ben": -2.0, "cara": 3.0, "dora": 0.5}


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    """Return a street with readings of two days, on the second of which dora has left."""
    home = tmp_path_factory.mktemp("street")
    street = BillingService(home, list(NET_KWH), billing_period="day", billing_wait_hours=0)
    for day in (DAY, NEXT):
        street.publish(day)
        for name in street.members:
            street.write_readings(name, day, np.full(24, NET_KWH[name]))
        if day == DAY:
            street.dismiss("dora")
    return street


@pytest.fixture
def street(template, tmp_path):
    street = template.copy_to(tmp_path / "copy")
    street.set_clock(NEXT, 1)
    return street


def weekly(street, node):
    settings = street.settings(node)
    deployment = replace(settings.deployment, billing_period="week")
    return Directory(replace_field(settings, deployment=deployment))


def weekly_job(street):
    operator = weekly(street, "operator")
    return make_bill_job(operator, period_of(operator.settings.deployment, DAY))


def with_terms(job, **changes):
    return replace(job, terms=replace(job.terms, **changes))


def with_member(job, account, first, end):
    job = with_terms(job, members=(Member("probe", 1.0, first, end), *job.terms.members))
    return replace(job, accounts={"probe": account, **job.accounts})


def with_quarter_hours(job):
    """Keep the published prices in the first quarter of the intervals, and choose the others."""
    terms = job.terms
    return with_terms(
        job,
        horizon=replace_field(terms.horizon, interval_minutes=15, interval_count=192),
        buy=(*terms.buy[:24], *[9.0] * 72, *terms.buy[24:], *[9.0] * 72),
        sell=terms.sell * 4,
        members=tuple(replace(member, end=4 * member.end) for member in terms.members),
    )


def with_axis(job, **changes):
    return with_terms(job, horizon=replace_field(job.terms.horizon, **changes))


def with_dora_staying(job):
    return with_terms(job, members=tuple(replace(member, end=48) for member in job.terms.members))


def without_ben(job):
    job = with_terms(job, members=tuple(m for m in job.terms.members if m.name != "home-2"))
    return replace(job, accounts={m.name: job.accounts[m.name] for m in job.terms.members})


ANNA, PHANTOM = Account("anna-site", "home-1"), Account("site-1", "nowhere")


@pytest.mark.parametrize(
    ("forge", "reason"),
    [
        (lambda job: with_member(job, ANNA, 5, 6), "an account twice"),
        (lambda job: with_member(job, PHANTOM, 5, 6), "does not consist of whole days"),
        (lambda job: with_member(job, PHANTOM, 24, 72), "does not consist of whole days"),
        (lambda job: with_member(job, PHANTOM, 0, 24), "probe was not a member on 2026-10-22"),
        (with_dora_staying, "home-4 was not a member on 2026-10-23"),
        (without_ben, "leave out home-2"),
        (with_quarter_hours, "interval length"),
        (lambda job: with_axis(job, time_zone="Africa/Cairo"), "whole days"),
        (lambda job: with_axis(job, time_zone="Nowhere"), "time axis is invalid"),
        (lambda job: with_terms(job, power_max_kw=0.5), "bound on readings"),
        (lambda job: with_terms(job, members=job.terms.members[::-1]), "another order"),
    ],
)
def test_sites_and_parties_reject_terms_that_single_out_readings(template, forge, reason):
    job = replace(forge(weekly_job(template)), issued_s=101.0)
    assert reason in site_rejection_reason(weekly(template, "anna-site"), job, LATER_S)
    clock = iter([100.0])
    party = PartyService(weekly(template, PARTIES[0]), set, lambda: next(clock, 101.0))
    party.on_message("operator", job)
    assert not party.jobs
    assert reason in party.status.failures["billing"]


def test_missed_daily_inputs_block_no_bill_and_the_other_checks_remain(template):
    job = weekly_job(template)
    site, party = weekly(template, "anna-site"), weekly(template, PARTIES[0])
    assert (site_rejection_reason(site, job, LATER_S), party_rejection_reason(party, job)) == (
        "",
        "",
    )
    del site.days[NEXT]
    assert site_rejection_reason(site, job, LATER_S) == ""
    alias = with_member(job, Account("anna-site", "HOME-1"), 24, 48)
    assert "never had" in site_rejection_reason(site, alias, LATER_S)
    for day in (DAY, NEXT):
        del party.days[day]
        assert party_rejection_reason(party, job) == ""
        assert party_rejection_reason(party, with_member(job, PHANTOM, 5, 6))


@pytest.mark.parametrize("account", [PHANTOM, Account("eve-site", "home-6")])
@pytest.mark.parametrize("missed", [[DAY], [NEXT], [DAY, NEXT]])
def test_withheld_days_admit_no_account_that_no_stored_day_lists(template, account, missed):
    """With one such account for each interval, one bill would reveal all of anna's readings."""
    site, party = weekly(template, "anna-site"), weekly(template, PARTIES[0])
    for directory in (site, party):
        directory.days[date(2026, 10, 18)] = directory.days[DAY]
        directory.days = {day: d for day, d in directory.days.items() if day not in missed}
    operator = weekly(template, "operator")
    operator.days[date(2026, 10, 18)] = operator.days[DAY]  # It has missed the days between.
    job = make_bill_job(operator, period_of(operator.settings.deployment, DAY))
    assert site_rejection_reason(site, job, LATER_S) == party_rejection_reason(party, job) == ""
    for first, end in ((0, 120), (0, 24), (72, 120)):
        forged = with_member(job, account, first, end)
        assert "probe was not a member" in site_rejection_reason(site, forged, LATER_S)
        assert "probe was not a member" in party_rejection_reason(party, forged)


def test_a_new_member_accepts_accounts_that_ended_before_its_own_began(template):
    job, site = weekly_job(template), weekly(template, "anna-site")
    del site.days[DAY]
    anna, *others = job.terms.members
    stranger = {"home-6": Account("eve-site", "home-6")}

    def reason(anna_first, stranger_end):
        members = (Member("home-6", 1.0, 0, stranger_end), *others, replace(anna, first=anna_first))
        forged = replace(with_terms(job, members=members), accounts=job.accounts | stranger)
        return site_rejection_reason(site, forged, LATER_S)

    assert reason(24, 24) == ""
    assert "home-6 was not a member on 2026-10-22" in reason(0, 24)
    assert "home-6 was not a member on 2026-10-23" in reason(24, 48)


def test_a_site_rejects_a_change_to_any_field_of_the_terms(template):
    job, site = weekly_job(template), weekly(template, "anna-site")
    spike = (9.0, *[0.0] * 47)
    anna, *others = job.terms.members
    single_hour = replace(anna, assignments=(Assignment("home-1", 5, 6, 1.0),))
    changes = {
        "members": (single_hour, *others),
        "horizon": replace_field(job.terms.horizon, interval_count=24),
        "key": "static",
        "price_rule": "mean",
        "share_total": 9.0,
        "party_keys": job.terms.party_keys[::-1],
        "producers": ("home-1",),
    }
    for name, value in msgspec.structs.asdict(job.terms).items():
        if name not in changes:  # A field that is added later is tried as well.
            by_type = {str: "other", tuple: spike, float: 2.0, bool: not value}
            changes[name] = by_type[type(value)]
        assert site_rejection_reason(site, with_terms(job, **{name: changes[name]}), LATER_S), name


def test_readings_beyond_the_connection_are_not_billed(street, monkeypatch):
    """Dora's process skips its own check, so the parties have to find the 16 kW on shares."""
    for path in street.home.glob("*/deployment.toml"):
        path.write_text(set_toml_keys(path.read_text(), {"member_power_max_kw": "15"}))
    honest = bill_site.load_local_readings

    def load(directory, *arguments):
        is_dora = directory.settings.node == "dora-site"
        return (
            {"home-4": MeterSeries(np.full(24, -16.0))}
            if is_dora
            else honest(directory, *arguments)
        )

    monkeypatch.setattr(bill_site, "load_local_readings", load)
    street.start(*street.nodes(), "dora-site")
    street.run(5)
    dora = revisions(street, "dso")[0].statements[3]
    assert (dora.missing, dora.totals.fed_in) == ("out of range", 0)


def test_a_bill_is_on_the_disk_before_the_record_that_says_so(street, monkeypatch):
    flushed, at_record, save = set(), [], PeriodRecords.save
    monkeypatch.setattr(os, "fsync", lambda descriptor: flushed.add(os.fstat(descriptor).st_ino))

    def save_and_check(records, label, record):
        for host, is_closed in (("dso", record.billed_versions), ("anna", record.stored_revisions)):
            bills = street.home / host / "plans" / "bills"
            if is_closed and bills.exists():
                at_record.extend(p.stat().st_ino in flushed for p in (bills, *bills.rglob("*")))
        save(records, label, record)

    monkeypatch.setattr(PeriodRecords, "save", save_and_check)
    street.start(*street.nodes(), "dora-site")
    street.run(5)
    assert len(at_record) > 20
    assert all(at_record)


def test_a_party_that_missed_a_replan_accepts_its_prices(template):
    party, job = weekly(template, PARTIES[0]), with_terms(weekly_job(template), sell=(0.0,) * 48)
    assert "prices of 2026-10-22" in party_rejection_reason(party, job)
    deployment = replace(party.settings.deployment, replans=("12:00",))
    party.settings = replace_field(party.settings, deployment=deployment)
    assert party_rejection_reason(party, job) == ""


def revisions(street, host, day=DAY):
    folder = street.home / host / "plans" / "bills" / str(day)
    return [closed.bill for closed in load_revisions(folder)]


def report_versions(street, next_version):
    """Let anna's process report other versions of its readings of the first day."""
    site = street.machines["anna-site"]
    honest_tick = site.on_tick

    def forge(status: SiteStatus):
        return replace(status, readings=status.readings | {str(DAY): next_version()})

    site.on_tick = lambda: [Send(send.to, forge(send.message)) for send in honest_tick()]


def test_a_version_that_is_not_a_number_leaves_the_records_readable(street):
    street.start(*street.nodes(), "dora-site")
    report_versions(street, lambda: math.nan)
    street.run(10)
    record = PeriodRecords(street.settings("operator")).by_label[str(DAY)]
    assert record.billed_versions.keys() == {"ben-site", "cara-site", "dora-site"}


def test_ever_changing_readings_cause_few_runs_and_delay_no_later_bill(street):
    street.set_clock(NEXT + timedelta(1), 1)
    street.start(*street.nodes(), "dora-site")
    report_versions(street, lambda: street.now_s)
    operator, periods = street.machines["operator"], []
    start = operator.start
    operator.start = lambda job, machine: periods.append(job.terms.period()) or start(job, machine)
    street.run(30)
    assert periods == [str(DAY), str(NEXT), *[str(DAY)] * 7]
    assert "has been computed 8 times" in street.statuses()[str(DAY)].detail
    street.write_readings("ben", DAY, np.full(24, -1.0))
    street.now_s += 4000
    street.run(8)
    assert periods[9:] == [str(DAY)]
    assert revisions(street, "ben")[-1].statements[0].totals.fed_in == 24e6


def test_an_operator_with_a_probe_account_reads_only_a_few_intervals(street, monkeypatch):
    """The operator controls dora, who floods one hour in each run so that anna's totals show it."""
    anna_kwh = np.random.default_rng(1).uniform(0.1, 2.0, 24).round(3)
    street.write_readings("anna", DAY, anna_kwh)
    street.write_readings("ben", DAY, np.ones(24))
    monkeypatch.setattr(bill_runs, "next_run_s", lambda _: -math.inf)
    street.start(*street.nodes(), "dora-site")

    def is_read(hour):
        street.write_readings("dora", DAY, -100.0 * (np.arange(24) == hour))
        street.run(7)
        received_kwh = revisions(street, "dso")[-1].statements[0].totals.received / 1e6
        return received_kwh == pytest.approx(anna_kwh[hour], abs=1e-5)

    assert [is_read(hour) for hour in range(9)] == [True] * 8 + [False]
    assert "submitted 8 times" in street.machines["anna-site"].status.failures["billing"]
    street.start(*street.nodes(), "dora-site")
    assert not is_read(9)  # The count survives a restart.


def test_a_site_submits_in_at_most_four_rounds_of_one_run(street):
    directory = Directory(street.settings("operator"))
    street.start("operator", "anna-site")
    operator, site = street.machines["operator"], street.machines["anna-site"]
    job = make_bill_job(directory, period_of(directory.settings.deployment, DAY))
    job = replace(job, issued_s=street.now_s + 1)
    site.on_message("operator", job)
    ((_, gateway),) = site.jobs.values()
    committee = operator.roster(job).committee()
    submitted = []
    for number in range(1, 7):
        call = signed_call(
            RoundCall(committee.committee, number, 0, [1, 2, 3], 1, []), operator.signer
        )
        submitted.append(
            any(isinstance(e.message, Submission) for e in gateway.respond_to_call(call))
        )
    assert submitted == [True] * 4 + [False] * 2


def test_the_limit_allows_36_rounds_while_a_period_can_be_corrected(template):
    """Search all choices of the number of rounds in each run."""
    job, earliest_s = weekly_job(template), {0: 0.0}
    for count in range(100):
        if count in earliest_s:
            record = PeriodRecord(job, round_count=count, last_round_s=earliest_s[count])
            if (start_s := max(next_run_s(record), 0.0)) <= BILLING_RETENTION_DAYS * 86_400:
                for total in range(count + 1, count + ROUNDS_PER_RUN_MAX + 1):
                    earliest_s[total] = min(earliest_s.get(total, math.inf), start_s)
    assert max(earliest_s) == 36


def test_terms_that_cannot_be_computed_stop_the_run_but_not_the_party(street, monkeypatch):
    """Parties leave fees to the sites, and an exception would also end their live signal."""

    def forged_job(*arguments):
        return with_terms(make_bill_job(*arguments), network_fees=(0.0, 0.0))

    monkeypatch.setattr(bill_runs, "make_bill_job", forged_job)
    street.start(*street.nodes())
    party = street.machines[PARTIES[0]]
    street.run(30, lambda: "billing" in party.status.failures)
    assert "cannot be computed" in party.status.failures["billing"]


def test_a_restarted_party_rejects_a_replayed_run(street):
    job = replace(weekly_job(street), issued_s=120.0)
    for is_first in (True, False):
        party = PartyService(weekly(street, PARTIES[0]), set, lambda: 100.0)
        party.on_message("operator", job)
        assert bool(party.jobs) == is_first


def test_a_site_rejects_a_period_that_overlaps_a_billed_one(street):
    """Another label for the same days would have a limit of its own."""
    PeriodRecords(street.settings("anna-site")).save("2026-10-19", PeriodRecord(weekly_job(street)))
    street.start(*street.nodes(), "dora-site")
    street.run(3)
    assert "overlap a period" in street.machines["anna-site"].status.failures["billing"]


def test_a_member_that_has_left_blocks_no_correction_and_keeps_its_totals(street):
    street.start(*street.nodes(), "dora-site")
    street.run(5)
    del street.machines["dora-site"]
    street.write_readings("anna", DAY, np.full(24, 2.0))
    street.run(25)
    first, partial = revisions(street, "dso")
    assert partial.statements[0].totals.drawn == 48e6
    assert [s.totals for s in partial.statements[1:]] == [s.totals for s in first.statements[1:]]
    assert "lacks the readings of home-4" in str(partial.remarks[0])
    assert street.statuses()[str(DAY)].state == "closed"
    street.start("dora-site")
    street.run(10)
    full = revisions(street, "dso")[2]
    received = [statement.totals.received / 1e6 for statement in full.statements]
    assert received == pytest.approx(np.array([2, 0, 3, 0.5]) * 48 / 5.5)
    assert [len(revisions(street, name)) for name in NET_KWH] == [3] * 4


def test_a_site_rejects_false_statements_and_warns_of_an_estimate_of_its_readings(street):
    street.start(*street.nodes()[:-3], "ben-site", "cara-site", "dora-site")
    street.run(15)
    street.start("anna-site")
    street.run(10)
    estimated, corrected = revisions(street, "anna")
    assert "is an estimate, but you have readings" in str(estimated.remarks[0])
    assert (corrected.remarks, street.machines["anna-site"].status.warnings) == ((), {})

    settings = street.settings("anna-site")
    job = PeriodRecords(settings).by_label[str(DAY)].job
    archive = Archive(street.home / "anna" / "plans" / "bills", lambda _: {})
    (estimate,), (metered,) = estimated.statements, corrected.statements
    assert metered.member == BUSES["anna"]

    def check(statement, revision):
        return check_delivery(
            Directory(settings), archive, StatementDelivery(job, (statement,), revision)
        )

    for statement, revision in ((estimate, 0), (metered, 1)):
        with pytest.raises(SetupError, match="amount billed before"):
            check(replace(statement, previous_cents=-50_000), revision)
    replayed = replace(estimate, corrects=metered.number, previous_cents=metered.total_cents)
    with pytest.raises(SetupError, match="replaces billed readings with an estimate"):
        check(replayed, 2)
    shutil.rmtree(archive.folder)
    assert "is unchecked" in str(check(metered, 1)[0])


def test_unreadable_daily_inputs_do_not_stop_the_services(street):
    settings = street.settings("anna-site")
    stored = load_record(settings, str(NEXT), DailyInputs)
    broken = replace(stored, inputs=replace(stored.inputs, membership_text="= no TOML"))
    save_record(settings, str(NEXT), broken)
    assert list(Directory(settings).days) == [DAY]


def test_too_few_readings_do_not_use_up_the_runs_of_a_first_bill(street):
    street.start("operator", *PARTIES, "anna-site", "ben-site")
    street.run(30)
    assert street.statuses()[str(DAY)].state == "failed"
    assert not PeriodRecords(street.settings("anna-site")).by_label
    street.start("cara-site")
    street.run(60, lambda: street.statuses()[str(DAY)].state == "closed")
    assert street.statuses()[str(DAY)].state == "closed"
