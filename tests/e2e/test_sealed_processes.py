"""A sealed day by real processes: a party and all sites are killed with -9, a party lies."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from tests.support.sealed_days import small
from veilgrid.coordination.public.public_day import SETTINGS, PublicDay
from veilgrid.deploy.local.progress import BidsGathered, ProgressEvent
from veilgrid.deploy.local.sealed import Participants, sealed_specs
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.machine import NodeId
from veilgrid.runtime.supervisor.supervisor import Deployment
from veilgrid.sealed.messages import Collected, DayEnded, Stopped
from veilgrid.sealed.scheme import SITES
from veilgrid.sealed.site.journal_records import SiteOutcome
from veilgrid.secret import SystemRandomness

ROOT = Path(__file__).parents[2]
VICTIM = NodeId("party-2")


DAY = small(6, rating=0.55, low=0.97).day()
ENDS = DayEnded | Stopped | SiteOutcome | Collected | ProgressEvent


def deployed(day: Day, factory: str = "", *, parties: int = 3, **more: Any) -> Deployment:
    public = PublicDay.of(day, Limits.of(day.network), SETTINGS)
    crew = Participants.drawn(parties, len(day.sites), SystemRandomness(), **more)
    specs = sealed_specs(day, public, crew)
    if factory:
        specs = [replace(s, factory=factory) if s.node == VICTIM else s for s in specs]
    return Deployment(specs, import_paths=[ROOT])


def is_over(deployment: Deployment) -> bool:
    """Whether the sites said more than how far the day is."""
    return any(not isinstance(one, ProgressEvent) for one in deployment.outcomes(SITES, ENDS))


def have_bids(deployment: Deployment) -> bool:
    """Whether every party keeps what the sites committed to."""
    parties = [NodeId(f"party-{k}") for k in (1, 2, 3)]
    return all(
        any(isinstance(one, BidsGathered) for one in deployment.outcomes(party, ENDS))
        for party in parties
    )


def ended(deployment: Deployment, seconds: float = 120) -> Any:
    assert deployment.wait_until(lambda: is_over(deployment), seconds)
    results = deployment.stop(ENDS)
    found: Sequence[Any] = next(one.outcomes for one in results if one.node == SITES)
    return next(one for one in found if not isinstance(one, ProgressEvent))


def test_a_day_goes_on_after_a_party_and_the_sites_were_killed_at_once() -> None:
    """Neither is there to say that the other is missing. Their journals hold what was committed:
    nobody bids again, nobody is left out."""
    with deployed(DAY) as deployment:
        deployment.start()
        assert deployment.wait_until(lambda: have_bids(deployment), 60)
        assert not is_over(deployment)
        for node in (VICTIM, SITES):
            deployment.kill(node)
        for node in (SITES, VICTIM):
            deployment.restart(node)
        found = ended(deployment)
    assert isinstance(found, SiteOutcome), found
    assert found.public["status"] == "converged"
    assert found.public["excluded"] == {}


def test_a_party_of_three_that_signs_a_wrong_share_ends_the_day_as_a_suspect() -> None:
    with deployed(
        DAY, "tests.support.sealed_liar:build_liar", patience_ns=4_000_000_000
    ) as deployment:
        deployment.start()
        found = ended(deployment)
    assert isinstance(found, Stopped)
    assert (found.culprits, "party-2" in found.reason) == ([], True)


def test_four_parties_finish_the_day_when_one_is_killed_midway() -> None:
    with deployed(DAY, parties=4, patience_ns=4_000_000_000) as deployment:
        deployment.start()
        assert deployment.wait_until(lambda: have_bids(deployment), 60)
        assert not is_over(deployment)
        deployment.kill(VICTIM)
        found = ended(deployment)
    assert isinstance(found, SiteOutcome), found
    assert (found.public["status"], found.public["excluded"]) == ("converged", {})
