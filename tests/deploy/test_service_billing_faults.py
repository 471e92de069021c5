"""Billing in a deployment with a corrupt operator or member, with all services in memory."""

import math
import shutil
from dataclasses import replace as replace_field
from datetime import date, timedelta

import numpy as np
import pytest
from msgspec.structs import replace

from tests.support.billing_service import BUSES, PARTIES, BillingService
from veilgrid.billing.archive import load_revisions
from veilgrid.billing.terms import Member
from veilgrid.deploy.service.bill_messages import Account, Delivery
from veilgrid.deploy.service.bills import Archive, PeriodRecords, check_delivery
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.messages import SiteStatus
from veilgrid.deploy.service.party import PartyService
from veilgrid.deploy.service.periods import make_job, objection, party_objection, period_of
from veilgrid.errors import SetupError
from veilgrid.machine import Send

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
    return make_job(operator, period_of(operator.settings.deployment, DAY))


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
    ],
)
def test_sites_and_parties_reject_terms_that_single_out_readings(template, forge, reason):
    job = replace(forge(weekly_job(template)), issued_s=101.0)
    assert reason in objection(weekly(template, "anna-site"), job, LATER_S)
    clock = iter([100.0])
    party = PartyService(weekly(template, PARTIES[0]), set, lambda: next(clock, 101.0))
    party.on_message("operator", job)
    assert not party.jobs
    assert reason in party.status.failures["billing"]


def test_missed_daily_inputs_block_no_bill_and_the_other_checks_remain(template):
    job = weekly_job(template)
    site, party = weekly(template, "anna-site"), weekly(template, PARTIES[0])
    assert (objection(site, job, LATER_S), party_objection(party, job)) == ("", "")
    del site.days[NEXT]
    assert objection(site, job, LATER_S) == ""
    alias = with_member(job, Account("anna-site", "HOME-1"), 24, 48)
    assert "never had" in objection(site, alias, LATER_S)
    for day in (DAY, NEXT):
        del party.days[day]
        assert party_objection(party, job) == ""
        assert party_objection(party, with_member(job, PHANTOM, 5, 6))


def test_a_party_that_missed_a_replan_accepts_its_prices(template):
    party, job = weekly(template, PARTIES[0]), with_terms(weekly_job(template), sell=(0.0,) * 48)
    assert "prices of 2026-10-22" in party_objection(party, job)
    deployment = replace(party.settings.deployment, replans=("12:00",))
    party.settings = replace_field(party.settings, deployment=deployment)
    assert party_objection(party, job) == ""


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
    assert record.billed.keys() == {"ben-site", "cara-site", "dora-site"}


def test_ever_changing_readings_cause_few_runs_and_delay_no_later_bill(street):
    street.set_clock(NEXT + timedelta(1), 1)
    street.start(*street.nodes(), "dora-site")
    report_versions(street, lambda: street.now_s)
    operator, periods = street.machines["operator"], []
    start = operator.start
    operator.start = lambda job, machine: periods.append(job.terms.period()) or start(job, machine)
    street.run(20)
    assert periods == [str(DAY), str(NEXT), str(DAY), str(DAY), str(DAY)]
    street.now_s += 86_400
    street.run(8)
    assert periods[5:] == [str(DAY)]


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
        return check_delivery(Directory(settings), archive, Delivery(job, (statement,), revision))

    for statement, revision in ((estimate, 0), (metered, 1)):
        with pytest.raises(SetupError, match="amount billed before"):
            check(replace(statement, previous_cents=-50_000), revision)
    replayed = replace(estimate, corrects=metered.number, previous_cents=metered.total_cents)
    with pytest.raises(SetupError, match="replaces billed readings with an estimate"):
        check(replayed, 2)
    shutil.rmtree(archive.folder)
    assert "is unchecked" in str(check(metered, 1)[0])
