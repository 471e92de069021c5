"""A site process, whose edge devices bid, announce problems and recover schedules [masked 9.4].

An *edge device* is a site's controller, and its *bid* is the site's optimisation problem. In each
*step* on the ledger, the operator's prices determine the linear cost c' of the masked problem, and
the device announces the digest of that problem for a worker to solve. Handlers do no I/O and return
effects (:mod:`veilgrid.machine`).
"""

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from veilgrid.coordination.anderson import IntervalBalance
from veilgrid.coordination.public.float_bytes import decode_checked_doubles, octets_of
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.ledger.day.client import (
    AGAIN,
    LedgerAgreement,
    LedgerClient,
    bus_of,
    client_of,
    send_all,
)
from veilgrid.ledger.day.operations import Announce, Bid
from veilgrid.machine import (
    START,
    Compute,
    Computed,
    Decide,
    Effect,
    Event,
    NodeId,
    Persist,
    Received,
    Send,
    TimerFired,
)
from veilgrid.masked.edge_device import EdgeDevice, SitePrices, agrees
from veilgrid.masked.masking.site_problem import site_form
from veilgrid.masked.masking.transform import NO_OPTION, MaskedProblem, MaskOptions, linear_digest
from veilgrid.masked.messages import (
    NEAR,
    TARIFF,
    BidDigests,
    Closed,
    Costs,
    Declared,
    FetchBook,
    FetchCosts,
    FetchDeclared,
    FetchProblem,
    FetchSolved,
    MaskSeed,
    Offered,
    ProblemData,
    Solved,
)
from veilgrid.masked.worker import solution_of
from veilgrid.secret import Randomness
from veilgrid.signature import Signs


class Stretched:
    """Pseudorandom bytes expanded from a secret seed."""

    is_deterministic = False

    def __init__(self, seed: bytes) -> None:
        self._seed, self._count = seed, 0

    def octets(self, count: int) -> bytes:
        """Return the next bytes."""
        self._count += 1
        prefix = b"veilgrid mask 1" + self._seed + self._count.to_bytes(8, "big")
        return hashlib.shake_256(prefix).digest(count)


def edge_kernel(
    site: Site, penalty_p: float, penalty_q: float, seed: bytes, options: MaskOptions
) -> EdgeDevice:
    """Mask a site's problem."""
    return EdgeDevice(site_form(site, penalty_p, penalty_q), options, Stretched(seed))


def is_bid_sound(site: Site) -> bool:
    """Return whether a bid is valid: finite, convex and with ordered bounds.

    The uncontrolled set-points must lie within the bid's bounds.
    """
    numbers = (site.quadratic, site.linear, site.load_p, site.load_q, site.uncontrolled)
    if not all(bool(np.isfinite(part).all()) for part in numbers):
        return False
    is_ordered = bool((site.lower <= site.upper).all()) and bool(
        (site.row_lower <= site.row_upper).all()
    )
    is_within = bool(
        ((site.uncontrolled >= site.lower - 1e-9) & (site.uncontrolled <= site.upper + 1e-9)).all()
    )
    return is_ordered and is_within and bool((site.quadratic >= 0.0).all())


@dataclass(slots=True)
class _Device:
    """The bid, mask and latest solutions of one edge device.

    Attributes
    ----------
    announced, kinds
        The digest that it announced, and the kind of subproblem, by step.
    settled, recovered
        The step and digest of the newest accepted solution, and of the one that the set-points were
        recovered from.
    """

    site: Site
    cost_alone: float | None
    edge: EdgeDevice | None = None
    declared: Declared | None = None
    announced: dict[int, bytes] = field(default_factory=dict)
    kinds: dict[int, str] = field(default_factory=dict)
    solved: dict[int, Solved] = field(default_factory=dict)
    settled: tuple[int, bytes] | None = None
    recovered: tuple[int, bytes] | None = None
    setpoints: Floats | None = None


class EdgeDevices:
    """Edge devices of several sites in one process.

    Parameters
    ----------
    sites, costs_alone
        Each site's bid and stand-alone cost, by bus name. Without the costs, the operator receives
        none at the end of the day.
    penalties
        The public ADMM penalties of active and reactive demand, by bus name.
    options
        The masking options. They must be the same after a restart.
    """

    def __init__(
        self,
        me: NodeId,
        agreement: LedgerAgreement,
        signer: Signs,
        sites: Mapping[str, Site],
        costs_alone: Mapping[str, float],
        penalties: Mapping[str, tuple[float, float]],
        randomness: Randomness,
        records: Sequence[Any] = (),
        *,
        options: MaskOptions = NO_OPTION,
    ) -> None:
        self.me, self.agreement, self._options = me, agreement, options
        self.devices = {
            client_of(bus): _Device(site, costs_alone.get(bus)) for bus, site in sites.items()
        }
        self.ledger = LedgerClient(me, agreement, self.devices, signer, records)
        self._penalties = penalties
        self._seeds = {r.site: r.seed for r in records if isinstance(r, MaskSeed)}
        self._fresh: list[Effect] = []
        for name in self.devices:
            if bus_of(name) in penalties and name not in self._seeds:
                self._seeds[name] = randomness.octets(32)
                self._fresh.append(Persist(MaskSeed(name, self._seeds[name])))
        self._bid: set[str] = set()
        self._served: set[tuple[NodeId, bytes]] = set()
        self._told_costs = False
        self._is_closed = False

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        effects = self._take(event)
        return [*effects, *self._act()]

    def _take(self, event: Event) -> list[Effect]:
        operator = NodeId(self.agreement.operator)
        match event:
            case TimerFired(name) if name == START:
                return self._start()
            case TimerFired(name) if name == AGAIN:
                self._served.clear()
                return [*self.ledger.again(), *self._fetch()]
            case Computed(("edge", name), edge):
                self._declare(str(name), edge)
            case Received(sender, Offered() as prices) if sender == operator:
                return self._on_offer(prices)
            case Received(sender, FetchProblem(name, digest)):
                return self._serve(sender, name, digest)
            case Received(_, Solved() as solution):
                self._on_solved(solution)
            case Received(sender, FetchBook(name)):
                device = self.devices.get(name)
                return [Send(sender, device.declared.book)] if device and device.declared else []
            case Received(sender, FetchDeclared(name)) if sender == operator:
                device = self.devices.get(name)
                return [Send(sender, device.declared)] if device and device.declared else []
            case Received(sender, FetchCosts(name)) if sender == operator:
                return self._costs(name)
            case Received() | TimerFired():
                return self.ledger.handle(event) or []
        return []

    # -- bids ------------------------------------------------------------------------------------

    def _start(self) -> list[Effect]:
        effects, self._fresh = [*self._fresh, *self.ledger.start()], []
        for name, device in self.devices.items():
            if not is_bid_sound(device.site):
                continue
            if name in self._seeds:
                arguments = (device.site, *self._penalties[bus_of(name)], self._seeds[name])
                effects.append(Compute(("edge", name), edge_kernel, (*arguments, self._options)))
            else:
                uncontrolled = device.site.uncontrolled
                device.declared = Declared(
                    BidDigests(name),
                    octets_of(device.site.demand_p(uncontrolled)),
                    octets_of(device.site.demand_q(uncontrolled)),
                    costs=(device.site.cost(uncontrolled), 0.0),
                )
        return effects

    def _declare(self, name: str, edge: EdgeDevice) -> None:
        device = self.devices[name]
        device.edge, rows = edge, edge.rows()
        uncontrolled = device.site.uncontrolled
        device.declared = Declared(
            edge.bid(),
            octets_of(device.site.demand_p(uncontrolled)),
            octets_of(device.site.demand_q(uncontrolled)),
            octets_of(rows.matrix),
            octets_of(rows.offset),
            octets_of(edge.near.linear),
            octets_of(edge.cheapest.linear),
            (device.site.cost(uncontrolled), edge.cost_at_zero),
        )

    def _serve(self, asker: NodeId, name: str, digest: bytes) -> list[Effect]:
        """Send a problem once, however often it was asked for while this process was busy."""
        data = None if (asker, digest) in self._served else self._problem(name, digest)
        if data is None:
            return []
        self._served.add((asker, digest))
        return [Send(asker, data)]

    def _problem(self, name: str, digest: bytes) -> ProblemData | None:
        device = self.devices.get(name)
        edge = device.edge if device else None
        if edge is None:
            return None
        problems: list[MaskedProblem] = [
            p for p in (edge.near, edge.cheapest) if p.digest == digest
        ]
        if not problems:
            return None
        rows, width = problems[0].matrix.shape
        return ProblemData(digest, rows, width, problems[0].octets)

    # -- steps -----------------------------------------------------------------------------------

    def _on_offer(self, offered: Offered) -> list[Effect]:
        """Announce the operator's c', if the edge device derives the same one from the prices."""
        device, view = self.devices.get(offered.site), self.ledger.view
        if device is None or device.edge is None or offered.step < view.iteration:
            return []
        expected = _problem_due(device.edge, offered)
        stated_linear = (
            None
            if expected is None
            else decode_checked_doubles(offered.linear, len(expected.linear))
        )
        if expected is None or stated_linear is None or not agrees(stated_linear, expected.linear):
            return []
        digest = self._digest_to_announce(offered, linear_digest(expected.digest, stated_linear))
        if digest is None:
            return []
        device.kinds = {s: k for s, k in device.kinds.items() if s > offered.step - 8}
        if device.announced.get(offered.step) == digest:
            return []
        device.announced = {offered.step: digest}
        device.kinds[offered.step] = offered.kind
        operation = Announce(self.agreement.day, offered.step, digest)
        return self.ledger.clients.submit(offered.site, operation)

    def _digest_to_announce(self, offered: Offered, digest: bytes) -> bytes | None:  # noqa: ARG002
        """Return the digest to announce. A dishonest or silent site overrides this."""
        return digest

    def _on_solved(self, solved: Solved) -> None:
        device = self.devices.get(solved.site)
        if device is not None and len(device.solved) < 64:
            device.solved[solved.step] = solved
            oldest = self.ledger.view.iteration - 8
            device.solved = {s: solution for s, solution in device.solved.items() if s >= oldest}

    def _act(self) -> list[Effect]:
        view, effects = self.ledger.view, list[Effect]()
        if view.is_open and view.is_bidding:
            for name, device in self.devices.items():
                is_admitted = not self.agreement.is_attested or name in view.admitted
                if device.declared is not None and is_admitted and name not in self._bid:
                    self._bid.add(name)
                    bid = Bid(self.agreement.day, device.declared.book.digest)
                    effects += self.ledger.clients.submit(name, bid)
                    effects.append(Send(NodeId(self.agreement.operator), device.declared))
                    effects += send_all(self.agreement.validators, device.declared.book)
        for name, task in view.tasks.items():
            own_device = self.devices.get(name)
            if own_device is not None and task.accepted:
                if own_device.kinds.get(view.iteration) in (TARIFF, NEAR):
                    own_device.settled = (view.iteration, task.solution)
                self._recover(name)
        if view.last is not None:  # The plan is that of the step before the final gap check.
            step = view.last.iteration - 1
            for name, own_device in self.devices.items():
                if digest := view.solution(step, name):
                    own_device.settled = (step, digest)
                    self._recover(name)
        if view.settlement is not None and not self._told_costs:
            self._told_costs = True
            for name in self.devices:
                effects += self._costs(name)
        if view.is_closed and not self._is_closed:
            self._is_closed = True
            effects.append(Decide(Closed(view.iteration, self.agreement.day.encode())))
        return effects

    def _recover(self, name: str) -> None:
        """Recover the set-points of the newest accepted solution, ignoring optimality checks."""
        device = self.devices[name]
        if device.edge is None or device.settled in (None, device.recovered):
            return
        step, digest = device.settled or (0, b"")
        message = device.solved.get(step)
        if message is None or message.claim.solution != digest:
            return
        solution = solution_of(message)
        if solution is not None and message.digest == digest:
            device.setpoints = device.edge.setpoints(solution)
            device.recovered = device.settled

    def _fetch(self) -> list[Effect]:
        """Ask for accepted solutions that did not arrive."""
        return [
            *(
                effect
                for name, device in self.devices.items()
                if device.settled is not None and device.settled != device.recovered
                for effect in send_all(
                    [*self.agreement.validators, *self.agreement.workers],
                    FetchSolved(device.settled[0], name),
                )
            ),
        ]

    def setpoints(self, name: str) -> Floats | None:
        """Return a site's setpoints, or the uncontrolled ones if it is inflexible or excluded.

        The result is None until its newest accepted solution has arrived.
        """
        device = self.devices[name]
        if name in self.ledger.view.excluded or name not in self._seeds:
            return device.site.uncontrolled
        self._recover(name)
        return device.setpoints if device.settled == device.recovered else None

    def _costs(self, name: str) -> list[Effect]:
        """Report the cost of the devices under the plan."""
        device, view = self.devices.get(name), self.ledger.view
        if device is None or device.cost_alone is None or view.settlement is None:
            return []
        setpoints = self.setpoints(name)
        if setpoints is None:
            return []
        costs = Costs(name, device.site.cost(setpoints), device.cost_alone)
        return [Send(NodeId(self.agreement.operator), costs)]


def _problem_due(edge: EdgeDevice, offered: Offered) -> MaskedProblem | None:
    """Return an edge device's problem for the given prices, or None if they are malformed."""
    parts = (offered.price_p, offered.price_q, offered.target_p, offered.target_q)
    decoded = [decode_checked_doubles(part, edge.form.site.interval_count) for part in parts]
    valid = [part for part in decoded if part is not None]
    if len(valid) < len(parts) or abs(offered.power) > IntervalBalance.POWER_MAX:
        return None
    price_p, price_q, target_p, target_q = valid
    return edge.task(offered.kind, SitePrices(price_p, price_q, target_p, target_q, offered.power))
