"""A site of a deployment plans and controls with the prices at which its member is billed."""

import pytest

from tests.support.community import PARTIES, Community
from tests.support.community_log import LocalLog
from veilgrid.community.daily.store import settings_for_run
from veilgrid.community.gate_closure import PlanningRun
from veilgrid.home.day_files import snapshot_at_gate_closure
from veilgrid.scenario.folders import open_scenario

RUN = PlanningRun(0.0, "2026-10-25")
"""A day of 25 hours."""


def test_a_site_takes_its_supplier_from_the_charter_or_from_its_own_files(tmp_path):
    more = [("carl", "home-2")]
    community = Community(tmp_path, more_members=more, options=("--community-price", "dynamic"))
    table = "member,buy [ct/kWh],sell [ct/kWh]\nhome-1,31,\nhome-6,32,9\n"
    files = community.log.state.charter_on(RUN.day).files | {"members.csv": table.encode()}
    deployment = community.settings("operator").deployment
    community._log = LocalLog(deployment, lambda: community.now_s, files)
    own_file = community.settings("ben-site").owner_folder / "contracts.csv"
    own_file.write_text("bus,supplier_buy [ct/kWh]\nhome-6,25\n")
    expected = {"anna-site": (310, None), "ben-site": (250, 90), "carl-site": (None, None)}
    requests = community.close_gate(RUN, ["operator", *PARTIES, *expected])
    for node, prices in expected.items():
        daily = requests[node].daily_inputs
        settings = settings_for_run(community.settings(node), RUN, daily)
        snapshot = snapshot_at_gate_closure(settings, RUN, daily.inputs, requests[node].typical)
        contract = next(iter(open_scenario(snapshot.data_folder).contracts), None)
        for field, price in zip(("supplier_buy", "supplier_sell"), prices, strict=True):
            stated = getattr(contract, field, None)
            assert stated is None if price is None else stated == pytest.approx(price)
        assert community.known(node, RUN, daily).sites, "its bid has the declared structure"
