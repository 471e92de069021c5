"""One deployment plans, controls devices in real time and bills, as real processes."""

from pathlib import Path

import pytest

from tests.e2e.test_device_link import PROGRAM
from tests.support.service_days import Street
from veilgrid.billing.archive import load_period

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not PROGRAM, reason="mosquitto is not installed; run `make broker`"),
]


def test_a_street_plans_controls_and_bills_without_an_administrator(tmp_path: Path) -> None:
    street = Street(tmp_path, {}, 4, "day")
    day = street.first
    street.publish_prices(day)
    with street.running():
        street.plans(day)
        street.wait(lambda: "day-ahead sums have arrived" in street.log("coop-site"), "the sums")
        print(f"reaction: {street.control(day):.1f} s")
        for name in street.members:
            street.write_readings(name, day)

        # Any three parties compute the sums, but two homes are too small a group for them.
        street.stop("fourth-party")
        street.measure("home-2", 0.3)
        print(f"reaction without a party: {street.wait_for_batteries('live', 0.5):.1f} s")
        del street.readings["home-2"]
        street.wait_for_batteries("self-consumption", 0.2)
        street.readings.clear()
        street.set_clock(day, 12.5)
        street.wait(lambda: street.setpoints["battery-1"]["mode"] == "plan", "the plan's set-point")

        # The next day has no prices yet, so the parties are idle apart from billing.
        street.set_clock(day, 24.5)
        street.check_bill(str(day))
        street.write_readings("third", day, seed=1)
        street.check_bill(str(day))
        street.wait(lambda: street.setpoints["battery-1"] == {"mode": "local"}, "the withdrawal")
    closed = load_period(tmp_path / "third" / "plans" / "bills" / str(day))
    assert (closed.bill.revision, len(closed.bill.statements)) == (1, 1)
    assert len(list(closed.folder.glob("statements/*.html"))) == 1
    assert "uses the typical day instead of a forecast" in street.log("coop-site")
    assert not [path for path in tmp_path.glob("*.log") if "Traceback" in path.read_text()]
