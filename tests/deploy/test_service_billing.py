"""Billing in a deployment, with the state machines of all its services in memory."""

import logging
import shutil
from dataclasses import replace as replace_field
from datetime import date, timedelta
from types import SimpleNamespace

import msgspec
import numpy as np
import pytest
from msgspec.structs import replace

from tests.support.billing_oracle import expected_totals, traces
from tests.support.billing_service import (
    BUSES,
    PARTIES,
    BillingService,
    buying_prices,
    horizon_of,
    readings_table,
)
from tests.support.community import veilgrid
from tests.support.web_client import application, get
from veilgrid.billing.archive import load_revisions
from veilgrid.deploy.daily import member
from veilgrid.deploy.gate_closure import PlanningRun
from veilgrid.deploy.service.billing.bill_tables import SubstationMeter
from veilgrid.deploy.service.billing.contracts import read_member_shares
from veilgrid.deploy.service.billing.periods import make_bill_job, period_of
from veilgrid.deploy.service.billing.terms_check import (
    site_rejection_reason,
)
from veilgrid.deploy.service.directory import Directory
from veilgrid.errors import InputError, Unreachable
from veilgrid.tables.reader import Diagnostics
from veilgrid.web.processes import ProcessMonitor

DAYS = [date(2026, 10, 22) + timedelta(number) for number in range(4)]
"""Thursday to Sunday. The Sunday has 25 hours, and the operator misses it."""
MONDAY, WEEK, FOLDER = date(2026, 10, 26), "2026-10-19", "2026-10-22_2026-10-25"
STARTS = [0, 24, 48, 72, 97]
SHARES = "member,share\nhome-1,40 %\nhome-2,0 %\nhome-3,30 %\nothers,15 %\n"
ADDRESSES = """member,name,address
issuer,Sun Co-op,Ring 1; 1010 Wien
home-1,Anna Example,Gasse 2; 1020 Wien
home-2,Ben Sample,Weg 3; 1030 Wien
"""
RULES = {"network_fee": "2 ct/kWh", "membership_fee": "3.10 EUR", "vat_percent": 20}
LOSSES_KWH = 0.125


class LogBook(logging.Handler):
    def __init__(self):
        super().__init__()
        self.lines = []

    def emit(self, record):
        self.lines.append(record.getMessage())


def run_week(street, net_kwh):
    """Let emil join on Friday and dora leave before Saturday, while cara's host is offline."""
    (street.dso / "shares.csv").write_text(SHARES)
    veilgrid("key", "rotate", street.dso)
    for name in street.members:
        veilgrid("join", street.home / name, street.dso / "bundles" / f"{name}.bundle")
    for number, day in enumerate(DAYS):
        if number == 1:
            street.admit("emil")
        if number == 2:
            street.dismiss("dora")
        if number < 3:
            street.publish(day)
        for name in street.members:
            row = list(BUSES).index(name)
            street.write_readings(name, day, net_kwh[row, STARTS[number] : STARTS[number + 1]])
    (street.dso / "inputs").mkdir(exist_ok=True)
    states, online = {}, ["anna-site", "ben-site", "dora-site", "emil-site"]

    def note(step, seconds=12):
        street.run(seconds)
        states[step] = street.statuses()[WEEK]

    street.set_clock(MONDAY, 1)
    street.start("operator", *PARTIES[:2], *online)
    note("no plan since", 3)
    street.publish(MONDAY)
    street.start("operator")
    note("late", 3)
    street.set_clock(MONDAY, 3)
    note("no party", 3)
    (street.dso / "inputs" / "addresses.csv").write_text(ADDRESSES + "home-1,Twice,\n")
    street.start(PARTIES[2])
    note("bad table", 3)
    (street.dso / "inputs" / "addresses.csv").write_text(ADDRESSES)
    note("running", 3)
    note("closed")
    return states, note


@pytest.fixture(scope="module")
def week(tmp_path_factory):
    """Bill a week with an estimate; then the substation's readings and cara's arrive."""
    rules = {"sharing_key": "static", "billing_period": "week", "billing_wait_hours": 2, **RULES}
    street = BillingService(tmp_path_factory.mktemp("week"), list(BUSES)[:4], **rules)
    net_kwh = np.random.default_rng(3).uniform(100, 240, (5, 97)).round(6)
    net_kwh[1] *= -2
    net_kwh[3, 48:] = net_kwh[4, :24] = 0
    log, logger = LogBook(), logging.getLogger("veilgrid")
    level = logger.level
    logger.addHandler(log)
    logger.setLevel(logging.DEBUG)
    try:
        states, note = run_week(street, net_kwh)
        substation = readings_table("import", DAYS[0], net_kwh.sum(axis=0) + LOSSES_KWH)
        (street.dso / "inputs" / "substation_kwh.csv").write_text(substation)
        note("metered", 3)
        del street.machines["dora-site"]
        street.start("cara-site")
        note("dora offline", 5)
        street.start("dora-site")
        note("corrected")
    finally:
        logger.removeHandler(log)
        logger.setLevel(level)
    bills = [closed.bill for closed in load_revisions(street.dso / "plans" / "bills" / FOLDER)]
    return SimpleNamespace(street=street, net=net_kwh, states=states, bills=bills, log=log.lines)


def totals_of(bill):
    return np.array([msgspec.structs.astuple(s.totals)[:8] for s in bill.statements]) / 1e6


def test_the_terms_have_the_shares_the_memberships_and_prices_for_the_missed_day(week):
    terms = week.bills[0].terms
    assert [msgspec.structs.astuple(member)[:4] for member in terms.members] == [
        ("home-1", 0.4, 0, 97),
        ("home-2", 0.0, 0, 97),
        ("home-3", 0.3, 0, 97),
        ("home-4", 0.15, 0, 48),
        ("home-5", 0.15, 24, 97),
    ]
    published = np.concatenate([buying_prices(day) for day in DAYS[:3]])
    assert terms.buy == pytest.approx([*published, *(buying_prices(DAYS[3]) - 0.001)])
    warning = "2026-10-25: has no published prices, so the prices and members of 2026-10-24 apply"
    assert all(warning in map(str, bill.remarks) for bill in week.bills)


def test_a_missing_member_is_estimated_and_corrected_when_it_returns(week):
    first, corrected = week.bills
    without_cara = np.where(np.arange(5)[:, None] == 2, np.nan, week.net)
    expected = expected_totals(first.terms, without_cara)
    np.testing.assert_allclose(totals_of(first), expected, atol=1e-4, rtol=0)
    assert [statement.missing for statement in first.statements] == ["", "", "missing", "", ""]
    expected = expected_totals(first.terms, week.net)
    np.testing.assert_allclose(totals_of(corrected), expected, atol=2e-6, rtol=0)
    assert not any(statement.totals.estimated_intervals for statement in corrected.statements)
    assert corrected.statements[2].previous_cents == first.statements[2].total_cents


def test_each_member_receives_its_own_statements_with_fees_tax_and_address(week):
    for row, name in enumerate(BUSES):
        received = load_revisions(week.street.home / name / "plans" / "bills" / FOLDER)
        assert [closed.bill.statements for closed in received] == [
            (bill.statements[row],) for bill in week.bills
        ]
    statements = week.bills[1].statements
    assert [statement.cents("membership_fee") for statement in statements] == [40, 40, 40, 20, 30]
    anna = statements[0]
    assert anna.cents("network_fee") == round(2 * anna.totals.received / 1e6) > 0
    assert anna.vat_cents == round(0.2 * (anna.net_cents - anna.cents("rounding")))
    pages = [path.read_text("utf-8") for path in week.street.home.glob("anna/plans/**/*.html")]
    assert len(pages) == 2
    assert all("Gasse 2" in page and "Ring 1" in page and "Weg 3" not in page for page in pages)


def test_the_substation_is_reconciled_also_if_its_readings_come_after_the_bill(week):
    first, corrected = week.bills
    assert (first.reconciliation, week.states["closed"].substation_difference_kwh) == (None, None)
    estimate_kwh = first.statements[2].totals.drawn / 1e6
    difference_kwh = 97 * LOSSES_KWH + week.net[2].sum() - estimate_kwh
    assert week.states["metered"].substation_difference_kwh == pytest.approx(difference_kwh)
    assert any(f"of the members by {difference_kwh:+.3f} kWh" in line for line in week.log)
    assert corrected.reconciliation.difference == 97 * LOSSES_KWH * 1e6
    assert "by +12.125 kWh" in str(corrected.remarks[-1])
    assert week.states["corrected"].substation_difference_kwh == 12.125


def test_the_status_says_what_a_run_waits_for(week):
    expected = {
        "no plan since": ("waiting", "no prices until the next plan"),
        "late": ("waiting", "cara-site, dora-site are missing. From 26 October, 02:00"),
        "no party": ("waiting", "missing: party-3"),
        "bad table": ("failed", "addresses.csv row 5, column member: repeats home-1"),
        "running": ("running", ""),
        "closed": ("closed", ""),
        "dora offline": ("waiting", "A correction needs the readings of dora-site"),
        "corrected": ("closed", ""),
    }
    for step, (state, detail) in expected.items():
        assert (step, week.states[step].state) == (step, state)
        assert detail in week.states[step].detail


def test_the_pages_show_what_the_services_have_written(week):
    def show(host, page):
        folder = week.street.home / host
        app = application(folder, watch=ProcessMonitor(folder), clock=lambda: week.street.now_s)
        view, html = get(app, f"/api/{page}", f"/{page}")
        assert (html.status_code, view.json()["problems"]) == (200, [])
        return app, view.json(), html.text

    _, view, html = show("dso", "operator")
    (period,) = view["periods"]
    assert (period["title"], period["revision"]) == ("22 to 25 October 2026", 1)
    assert (period["substation_difference_kwh"], view["billing_runs"]) == (12.125, [])
    assert view["next_bill"] == "2026-11-02"
    assert "2026-10-25: has no published prices" in html
    app, view, _ = show("cara", "member")
    assert [entry["is_estimated"] for entry in view["statements"]] == [False, True]
    assert not any("not computed by" in warning for warning in view["visibility"]["warnings"])
    (statement,) = get(app, view["statements"][0]["url"] + ".html")
    assert "Corrected statement for home-3" in statement.text


def test_marked_readings_are_in_no_message_log_or_file_of_another_host(week):
    def files_of(name):
        paths = (week.street.home / name).rglob("*")
        return b"".join(path.read_bytes() for path in paths if path.is_file())

    frames = b"".join(frame for sent in week.street.frames.values() for frame in sent)
    public = frames + "\n".join(week.log).encode() + files_of("dso")
    sample = week.net[:, 30:48:12]
    assert traces([*sample.ravel(), *sample.sum(axis=0)], public) == []
    # The search does find a member's readings on its own host, and the totals in the messages.
    for row, name in enumerate(BUSES):
        assert traces(sample.ravel(), files_of(name)) == sample[row].tolist()
    drawn = week.net[0].sum()
    assert traces([drawn], frames) == [drawn]


@pytest.fixture
def anna(week, tmp_path):
    """Return the settings of a copy of anna's host."""
    shutil.copytree(week.street.home / "anna", tmp_path / "anna")
    settings, folder = week.street.settings("anna-site"), tmp_path / "anna"
    path = folder / "nodes" / "anna-site.toml"
    return replace_field(settings, path=path, deployment_path=folder / "deployment.toml")


def objection_of(week, settings):
    operator = Directory(week.street.settings("operator"))
    job = make_bill_job(operator, period_of(settings.deployment, DAYS[0]))
    return site_rejection_reason(Directory(settings), job, week.street.now_s)


def test_a_member_rejects_shares_that_differ_from_its_own_copy(week, anna):
    table = anna.deployment_path.with_name("shares.csv")
    assert objection_of(week, anna) == ""
    table.write_text(SHARES.replace("40", "45"))
    assert "the shares or contracts differ" in objection_of(week, anna)
    table.unlink()
    assert "the shares or contracts differ" in objection_of(week, anna)


def test_unlisted_unknown_and_unused_shares_are_reported(week, anna):
    job = make_bill_job(Directory(anna), period_of(anna.deployment, DAYS[0]))
    table, diagnostics = anna.deployment_path.with_name("shares.csv"), Diagnostics()
    table.write_text("member,share\nhome-1,2\nhome2,1\n")
    assert list(read_member_shares(anna, job.accounts, diagnostics).values()) == [2, 0, 0, 0, 0]
    pro_rata = replace_field(anna, deployment=replace(anna.deployment, sharing_key="pro-rata"))
    assert set(read_member_shares(pro_rata, job.accounts, diagnostics).values()) == {1}
    problems = ("home2 is not a member", "has no row for home-2", "is not used by the pro-rata")
    assert all(
        text in str(warning) for text, warning in zip(problems, diagnostics.warnings, strict=True)
    )
    table.write_text("member,share\nanna,1\n")
    with pytest.raises(InputError, match="gives no member a share"):
        read_member_shares(anna, job.accounts, diagnostics)


def test_a_member_that_planned_with_old_inputs_accepts_the_published_prices(
    week, anna, monkeypatch
):
    def call_operator(*_):
        raise Unreachable("the link is down")

    monkeypatch.setattr(member, "call_operator", call_operator)
    shutil.rmtree(anna.state_folder / "bulletins" / str(DAYS[2]))
    impatient = replace_field(anna, deployment=replace(anna.deployment, timeout_s=0))
    bulletin = member.fetch_daily_inputs(impatient, PlanningRun(0.0, str(DAYS[2])), lambda *_: None)
    assert bulletin.inputs.buy == pytest.approx(1e3 * buying_prices(DAYS[1]))
    assert objection_of(week, anna) == ""


def test_prices_are_not_carried_over_more_than_a_week(anna):
    directory, later = Directory(anna), MONDAY + timedelta(9)
    inputs, sites, _ = recorded = directory.days[MONDAY]
    directory.days[later] = type(recorded)(replace(inputs, horizon=horizon_of(later)), sites)
    diagnostics = Diagnostics()
    assert make_bill_job(directory, period_of(anna.deployment, MONDAY), diagnostics).terms.period()
    assert sum("no published prices" in str(warning) for warning in diagnostics.warnings) == 6
    with pytest.raises(InputError, match="2026-11-03: has no published prices"):
        make_bill_job(directory, period_of(anna.deployment, later))


@pytest.mark.parametrize(
    ("files", "problem"),
    [
        ({"a_kwh": (0, 48), "b_kwh": (48, 97)}, ""),
        ({"a_kwh": (0, 97), "b_kwh": (48, 72)}, ""),
        ({"a_kwh": (0, 72)}, "lacks the readings of 25 hours"),
        ({"a_kwh": (0, 97), "b_wh": (48, 72)}, "two different readings"),
        ({"a": (0, 97)}, "does not state its unit"),
    ],
)
def test_the_substation_is_compared_only_if_its_files_cover_the_period(week, anna, files, problem):
    folder = anna.deployment_path.with_name("inputs")
    folder.mkdir(exist_ok=True)
    for name, (first, end) in files.items():
        table = readings_table("meter", DAYS[first // 24], week.net.sum(axis=0)[first:end])
        (folder / f"substation_{name}.csv").write_text(table)
    meter, diagnostics = SubstationMeter(anna), Diagnostics()
    meter.refresh()
    reconciliation = meter.reconcile(week.bills[1], diagnostics)
    if problem:
        assert reconciliation is None
        assert problem in str(diagnostics.warnings[0])
    else:
        assert (reconciliation.difference, diagnostics.warnings) == (0, [])


def test_a_run_with_too_few_members_fails_visibly_and_is_repeated_with_new_readings(tmp_path):
    street = BillingService(tmp_path, list(BUSES)[:3], billing_period="day", billing_wait_hours=0)
    street.publish(DAYS[0])
    for name in street.members:
        street.write_readings(name, DAYS[0], np.ones(24))
    street.set_clock(DAYS[1], 1)
    street.start(*street.nodes()[:-1])
    street.run(20)
    status = street.statuses()[str(DAYS[0])]
    street.run(10)
    assert street.statuses()[str(DAYS[0])] == status
    assert status.state == "failed"
    assert "fewer than 3 members have submitted valid readings" in status.detail
    assert status.detail in street.machines["operator"].status.failures[f"billing_{DAYS[0]}"]
    assert not (street.dso / "plans").exists()
    street.start("cara-site")
    street.run(8)
    assert street.statuses()[str(DAYS[0])].state == "closed"
    assert not street.machines["operator"].status.failures
