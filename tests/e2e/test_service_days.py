"""One deployment plans, controls devices in real time and bills, as real processes."""

from datetime import timedelta
from pathlib import Path

import pytest

from tests.e2e.test_device_link import PROGRAM
from tests.support.service_days import CLOCK_CHANGE, Programme, Street, check_against_backtest
from tests.support.web_client import application, get
from veilgrid.billing.archive import load_period
from veilgrid.web.processes import ProcessMonitor

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not PROGRAM, reason="mosquitto is not installed; run `make broker`"),
]

TWO_DAYS = Programme(
    first=CLOCK_CHANGE - timedelta(1),
    count=2,
    joins=1,
    battery=1,
    leaves=1,
    offline=range(1, 2),
    party_down=range(1, 2),
    outage_hour=18,
    valid_days=1,
    patience_s=120,
)
"""Every event of `make service-days`. The outages miss no gate closure, so no timeout has to pass,
and it can be long enough for a loaded machine."""


def test_a_street_plans_controls_and_bills_without_an_administrator(tmp_path: Path) -> None:
    street = Street(tmp_path, TWO_DAYS)
    with street.running():
        street.run()
        assert not street.health("operator")["service_failures"]
        assert len(street.missed) <= 4, street.missed
        assert street.live_hours >= 12
        for number in (0, 1):
            assert street.billed_costs(number) == street.open_costs(number)
        costs = street.member_costs()

        # A changed reading leads to a correction.
        street.homes["third"].metered_kwh[street.hours(1).start] += 1.0
        street.write_readings(1)
        street.await_bills(2)
    closed = load_period(tmp_path / "third" / "plans" / "bills" / str(CLOCK_CHANGE))
    assert (closed.bill.revision, closed.bill.terms.horizon.interval_count) == (1, 23)
    assert len(list(closed.folder.glob("statements/*.html"))) == 1
    for host, page, bills in (("dso", "operator", "periods"), ("third", "member", "statements")):
        app = application(tmp_path / host, watch=ProcessMonitor(tmp_path / host))
        api, html = get(app, *(f"{prefix}/{page}?day={CLOCK_CHANGE}" for prefix in ("/api", "")))
        view = api.json()
        assert (html.status_code, view["problems"]) == (200, [])
        assert len(view[bills]) >= 2
        assert view["ac_check"]["passed"] if host == "dso" else view["plan"]["grid"]["power_kw"]
    assert street.expiry_count() >= 2
    check_against_backtest(costs, 2)
