"""A validator withstands bids and logs that are crafted against it."""

import io
import zipfile
from dataclasses import replace

import msgspec
import numpy as np
import pytest

from tests.support.small_feeder import small_day
from veilgrid.coordination.neighbour.stopping import NeighbourSettings
from veilgrid.coordination.neighbour.subproblem import DeviceSolver, LocalSolution, SolveRequest
from veilgrid.grid.lindistflow import Limits
from veilgrid.ledger.day.client import Timeouts
from veilgrid.masked.neighbour.assembly import divide_day, roster_of
from veilgrid.masked.neighbour.bids import PlainBid, verified_solution
from veilgrid.masked.neighbour.messages import LOG_DOMAIN, LogPart, MessageId, Receipt, UsedSolution
from veilgrid.masked.neighbour.replay import Replay
from veilgrid.masked.neighbour.roster import Hosts
from veilgrid.study.simulation.day import simulated_signer

DAY = small_day()
DIVIDED = divide_day(DAY, Limits.of(DAY.network))
SITE, PROFILE = DIVIDED.sites[1]
REQUEST = SolveRequest(np.zeros((2, 2)), np.array([DAY.buy, 0.0 * DAY.buy]), True)


class LaxBid:
    """A bid whose scale is so large that every solution passes its own conditions."""

    solution_size = 0

    def __init__(self, solution: LocalSolution) -> None:
        self.solution = solution

    def evaluate(self, *_):
        return self.solution


@pytest.mark.parametrize(
    ("extra_cost", "extra_demand", "is_accepted"),
    [(0.0, 0.0, True), (1e4, 0.0, False), (0.0, -1e6, False)],
    ids=["optimal", "claims a loss", "drives the prices"],
)
def test_public_numbers_bound_what_a_lax_bid_allows(extra_cost, extra_demand, is_accepted) -> None:
    best = DeviceSolver(SITE).solve(REQUEST)
    claim = LocalSolution(best.demand + extra_demand, best.device_cost + extra_cost)
    used = UsedSolution(0, 0, b"", b"", claim.demand.tobytes(), claim.device_cost)
    assert (verified_solution(PROFILE, LaxBid(claim), REQUEST, used) is not None) is is_accepted


def test_a_plain_bid_that_is_unreadable_or_concave_is_rejected() -> None:
    alone = DIVIDED.standalone[1]
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as file:
        file.writestr("linear.npy", b"")
    for packed in (b"", archive.getvalue(), msgspec.msgpack.encode([{}, b""])):
        assert PlainBid.decode(msgspec.msgpack.encode([packed, b""]), PROFILE) is None
    concave = replace(SITE, quadratic=-SITE.quadratic)
    profile = replace(PROFILE, forecast_cost=concave.cost(alone))
    assert PlainBid.decode(PlainBid(concave, alone).encode(), profile) is None
    assert PlainBid.decode(PlainBid(SITE, alone).encode(), PROFILE) is not None


def test_a_log_takes_bounded_memory() -> None:
    settings = NeighbourSettings(iteration_count_max=4)
    roster = roster_of(
        DAY, settings, lambda name: simulated_signer(name).verify_key, timeouts=Timeouts()
    )
    replay = Replay(roster, 0, Hosts(roster, ()), DIVIDED.feeder.profiles, {}, {})

    def send(count: int, digest: bytes) -> None:
        entries = (Receipt(MessageId(0, "b", "d", k), digest, bytes(64)) for k in range(count))
        part = LogPart("site:d", 0, 0, tuple(entries))
        signature = simulated_signer("site-5").sign(LOG_DOMAIN, part.statement(DAY.name))
        replay.add_part(msgspec.structs.replace(part, signature=signature))

    for count in range(1, 100):
        send(count, bytes(32))
    assert (len(replay.logs["site:d"]), replay.falsifiers) == (20, {})
    assert sum(len(part.entries) for part in replay.parts["site:d"]) <= 80
    send(1, bytes(10_000))
    assert "malformed" in replay.falsifiers["site:d"]
