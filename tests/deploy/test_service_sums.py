"""Live and day-ahead sums of a deployment against a curious operator and faulty parties."""

from collections.abc import Callable
from datetime import date, timedelta
from pathlib import Path

import numpy as np
import pytest

from tests.support.billing_service import BillingService
from tests.support.community import veilgrid
from veilgrid.deploy.service.controller import Summand
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.messages import SiteStatus, SumJob, job_id
from veilgrid.machine import Send
from veilgrid.mpc.session.coordinator import CommitteeReport

DAY = date(2026, 10, 1)
SITES = ("anna-site", "ben-site", "cara-site")


class FixedOffers:
    """A controller that always offers the same values and records the sums that it gets."""

    def __init__(self, *, is_live: bool, plans: dict[str, int]) -> None:
        self.is_live, self.plans, self.sums = is_live, plans, []

    def _summand(self) -> Summand:
        return Summand(np.full(8, 0.001), lambda total, _: self.sums.append(total), (8,))

    def live_summand(self) -> Summand | None:
        return self._summand() if self.is_live else None

    def take_day_summand(self, plan: str) -> Summand | None:
        return self._summand() if self.plans.pop(plan, None) else None

    def plans_without_sums(self) -> dict[str, int]:
        return dict(self.plans)

    def plans_without_envelopes(self) -> tuple[str, ...]:
        return ()


class LossyService(BillingService):
    """The services on a network that drops the messages for which ``is_lost`` holds."""

    is_lost: Callable[[str, Send], bool] = staticmethod(lambda _sender, _send: False)

    def _carry_out(self, node: str, effect: object) -> None:
        if not (isinstance(effect, Send) and self.is_lost(node, effect)):
            super()._carry_out(node, effect)

    def offer(self, *, is_live: bool = False, plan: str = "") -> list[FixedOffers]:
        controllers = [FixedOffers(is_live=is_live, plans={plan: 8} if plan else {}) for _ in SITES]
        for site, controller in zip(SITES, controllers, strict=True):
            self.machines[site]._controller = controller
        return controllers


@pytest.fixture
def service(tmp_path: Path) -> LossyService:
    service = LossyService(tmp_path, ["anna", "ben", "cara"], patience_s=60)
    service.publish(DAY)
    service.set_clock(DAY, 12)
    service.start(*service.nodes())
    service.now_s += 1
    return service


def test_the_operator_cannot_pad_a_group_with_names_whose_inputs_it_knows(
    service: LossyService,
) -> None:
    """It would submit zeros under those names and read the member's offer from the sum."""
    parties = service.machines["operator"].directory.parties

    def accepted_by(*sites: str) -> list[bool]:
        job = SumJob(issued_s=service.now_s, plan="", length=8, parties=parties, sites=sites)
        return [service.machines[node].accepts("operator", job) for node in (*parties, SITES[0])]

    assert all(accepted_by(*SITES))
    assert all(accepted_by(*SITES, "site-1"))
    for padding in (("operator", "party-1"), ("ben-site", "site-1"), ("ben-site", "invented")):
        assert not any(accepted_by(SITES[0], *padding))


def test_a_listed_member_that_sends_nothing_does_not_hide_the_others(service: LossyService) -> None:
    """The operator's own site process must not complete a group of two members."""
    service.start("site-1")
    service.machines["site-1"]._controller = own = FixedOffers(is_live=True, plans={})
    service.offer(is_live=True)
    service.run(2)
    assert own.sums[-1] == pytest.approx(0.004, abs=1e-6)
    service.is_lost = lambda sender, send: sender == "cara-site" and send.to != "operator"
    own.sums.clear()
    service.run(5)
    assert own.sums == []


def test_the_operator_names_an_offline_member_and_the_others_learn_the_cause(
    service: LossyService,
) -> None:
    (anna, *_), operator = service.offer(is_live=True), service.machines["operator"]
    online = {*service.nodes(), "site-1"} - {"cara-site"}
    operator.connected = lambda: online
    service.run(2)
    assert operator.status.warnings == {}
    assert "from 3 site processes, but the operator counts 2" in anna.fallback_cause
    service.now_s += 31
    service.run(2)
    assert operator.status.warnings["connections"] == "cara-site is offline"
    assert anna.fallback_cause in operator.status.warnings["live_sums"]
    online.add("cara-site")
    service.run(3)
    assert operator.status.warnings == {}
    service.machines["anna-site"].connected = lambda: online - {"operator"}
    service.machines["anna-site"].on_tick()
    assert anna.fallback_cause == "the operator is offline"


def test_a_former_member_is_no_current_site(service: LossyService) -> None:
    veilgrid("member", "remove", service.dso, "cara-site")
    for later, is_current in ((1, True), (2, False)):
        service.publish(DAY + timedelta(later))
        directory = Directory(service.settings("party-1"))
        assert ("cara-site" in directory.current_sites()) == is_current


def test_one_broken_link_does_not_lose_the_day_ahead_sums(service: LossyService) -> None:
    """Two parties have all inputs at once, and the third waits until its input timeout."""
    service.is_lost = lambda sender, send: (sender, send.to) == ("cara-site", "party-3")
    controllers = service.offer(plan=str(DAY))
    service.run(130, lambda: controllers[0].sums and controllers[1].sums)
    assert controllers[0].sums == [pytest.approx(0.003, abs=1e-6)]


def test_a_sum_that_sites_do_not_get_makes_the_operator_ask_other_parties(
    service: LossyService,
) -> None:
    """A corrupt party can report success to the operator and withhold the result from sites."""
    operator = service.machines["operator"]
    service.is_lost = lambda _, send: type(send.message).__name__ == "SumResult"
    service.offer(is_live=True)
    service.run(2.5)
    assert operator._rotation >= 1

    # Several reports about one sum, or a report about a sum that failed anyway, count once.
    (announcement, *_), before = operator._start_sum("", 8, list(SITES)), operator._rotation
    operator.on_outcome(announcement.message, CommitteeReport([], "a party is silent"))
    for site in SITES:
        operator.on_message(site, SiteStatus(missed_sum=job_id(announcement.message)))
    assert operator._rotation == before + 1
