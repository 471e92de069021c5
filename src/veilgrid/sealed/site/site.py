"""The sites' state machine, which submits bids, ADMM states, answers and proofs [sealed 4.1].

A group holds the edge devices of several sites that run in one process. Each site signs and shares
its own messages; grouping only lets their small subproblems be solved together. This module handles
the messages. The numerical state is in :mod:`._private_state`, and the solvers are in
:mod:`._local_solver`.
"""

import copy
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any, Final

import msgspec
import numpy as np

from veilgrid.coordination.public.float_bytes import octets_of
from veilgrid.coordination.public.public_parameters import FACTOR_BITS, POWER_BITS, Integers
from veilgrid.coordination.public.sparsity import Shape
from veilgrid.coordination.site_step import SiteAnswer
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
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
    SetTimer,
    TimerFired,
)
from veilgrid.mpc.field.fields import approximate
from veilgrid.mpc.inputs.client import (
    LaterInput,
    Seeds,
    digest_of,
    submit_each,
    submit_with_seeds,
    unpadded_each,
)
from veilgrid.mpc.messages import Submission
from veilgrid.mpc.session import elimination
from veilgrid.sealed.ephemeral_keys import KEYS, KEYS_NS, DayKeys
from veilgrid.sealed.iteration.inputs import BID, client_of
from veilgrid.sealed.iteration.program import Binding
from veilgrid.sealed.keys import SiteKeys
from veilgrid.sealed.messages import (
    Again,
    Agreement,
    Began,
    DayKey,
    DayOver,
    Notice,
    Rejoined,
    SplittingStates,
    Stopped,
)
from veilgrid.sealed.proofs.bid import bid_of
from veilgrid.sealed.proofs.kkt import COST_BITS
from veilgrid.sealed.quorum import WORDS, WORDS_NS, Stops, agreed
from veilgrid.sealed.restart import sign_restart, signing_bus
from veilgrid.sealed.schedule import LIMIT, TaskSchedule
from veilgrid.sealed.site._local_solver import Cheapest, cheapest, cheapest_each, free_of_cost, near
from veilgrid.sealed.site._private_state import OwnSites
from veilgrid.sealed.site.journal_records import Proved, SiteOutcome, SiteRecord
from veilgrid.sealed.task_kinds import (
    ANSWER,
    CERTIFICATE,
    CHALLENGE,
    DONE,
    INFEASIBILITY,
    RAY,
    SITE_GAP,
    STATE,
)
from veilgrid.secret import Randomness, Secret

_ANSWERED: Final = "answered"
_CHEAPEST: Final = "cheapest"
STATES_KEPT_INTERVAL: Final = 4
"""Iterations between two journal records of the sites' ADMM states."""


def _octets(own: list[int], arrays: Floats | list[Floats]) -> dict[int, bytes]:
    return {bus: octets_of(one) for bus, one in zip(own, arrays, strict=True)}


class SiteGroup:
    """The state machine of one process's sites over all tasks of a day.

    Parameters
    ----------
    me
        Name of the process.
    agreement
        The day's participants.
    schedule
        The initial schedule, as a copy that only this group uses.
    sites : by bus
        The sites' own problems.
    plans_alone : by bus, (variable,), per-unit
        Each site's stand-alone plan at the tariff, against which its gain is measured.
    keys : by bus
        Each site's own keys.
    executor
        Solves the sites' subproblems in parallel.
    records
        The journal records from before a restart.
    start
        The sites' final states of the previous day. They warm-start the second iteration if the
        same sites take part. The first iteration always responds to the tariff.
    """

    def __init__(
        self,
        me: NodeId,
        agreement: Agreement,
        schedule: TaskSchedule,
        sites: Mapping[int, Site],
        plans_alone: Mapping[int, Floats],
        *,
        keys: Mapping[int, SiteKeys],
        randomness: Randomness,
        executor: ThreadPoolExecutor,
        records: Sequence[SiteRecord] = (),
        start: SplittingStates | None = None,
    ) -> None:
        self.me, self.agreement, self.schedule = me, agreement, schedule
        self._sites, self._alone, self._keys = dict(sites), dict(plans_alone), dict(keys)
        self._shapes = {bus: Shape.of(site) for bus, site in sites.items()}
        self._randomness, self._executor = randomness, executor
        self._notices: dict[int, dict[NodeId, Notice]] = {}
        self._seeds: dict[int, Seeds] = {}
        self._sessions: set[bytes] = set()
        self._payments: dict[int, float] = {}
        self._own_costs: dict[int, float] = {}
        self._is_over = False
        self._stops = Stops()
        self._opening, self._agains = copy.deepcopy(schedule), dict[NodeId, Again]()
        self._is_back = False
        self._last_states: SplittingStates | None = None
        self._start = start
        self._ended: SiteOutcome | None = None
        self._proved: Proved | None = None
        self._overs: dict[NodeId, DayOver] = {}
        self.bid_digests: dict[int, bytes] = {}
        self._bids_to_resend: list[Submission] = []
        self._day_keys, self._is_waiting = DayKeys(agreement), False
        self._restore(records)
        self._arrange()

    def _restore(self, records: Sequence[SiteRecord]) -> None:
        """Restore the state from the journal; nothing more is sent in the interrupted attempt."""
        for record in records:
            match record:
                case Began(attempt, _, bids, seeds):
                    self.bid_digests, self._bids_to_resend = dict(bids), record.submissions
                    n, degree = len(self.agreement.parties), self.agreement.degree
                    self._seeds = {bus: Seeds(n, degree, Secret(one)) for bus, one in seeds.items()}
                    self._is_back = True
                    self.agreement = replace(self.agreement, attempt=attempt)
                case SplittingStates():
                    self._last_states = record
                case Proved():
                    self._proved = record
                case SiteOutcome():
                    self._ended = record

    def _arrange(self) -> None:
        """Prepare for the sites that still take part."""
        own = [bus for bus in self.schedule.members if bus in self._sites]
        self._mine = OwnSites(self._sites, own, self.schedule.register, self._executor)
        self._cheapest: Cheapest | None = None

    # -- events ---------------------------------------------------------------------------------

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event. All branching on event kind happens here."""
        if self._is_over:
            return []
        match event:
            case TimerFired(name) if name == START:
                return self._back() if self._is_back else self._bid()
            case Received(sender, DayKey() as told) if sender in self.agreement.parties:
                return self._on_key(sender, told)
            case TimerFired(name) if name == KEYS and self._is_waiting:
                is_due = self._day_keys.are_enough
                return self._bid_now() if is_due else self._ask_for_keys()
            case Received(sender, DayOver() as over) if sender in self.agreement.parties:
                return self._on_over(sender, over)
            case Received(_, Notice()) if self._is_back:
                return []
            case Computed((_, number), value) if number == self._job:
                return self._on_computed(value)
            case Received(sender, Notice() as notice) if sender in self.agreement.parties:
                return self._on_notice(sender, notice)
            case Received(sender, Stopped() as stopped) if sender in self.agreement.parties:
                return self._on_word(sender, stopped)
            case TimerFired(name) if name == WORDS and self._stops.last is not None:
                return self._on_stopped(self._stops.last)
            case Received(sender, Again() as again) if sender in self.agreement.parties:
                return self._on_again(sender, again)
            case _:
                return []

    def _back(self) -> list[Effect]:
        """Request a new attempt, because an attempt cannot be continued after a restart."""
        if self._ended is not None:
            self._is_over = True
            return [Decide(self._ended)]
        agreement, nonce = self.agreement, self._randomness.octets(16)
        signer = self._keys[signing_bus(agreement, self.me) or 0].signer
        request = Rejoined(agreement.day, agreement.attempt, group=self.me, nonce=nonce)
        messages = (*self._bids_to_resend, sign_restart(request, signer))
        return [Send(party, message) for message in messages for party in agreement.parties]

    def _ask_for_keys(self) -> list[Effect]:
        """Ask for the keys of the day, which may have been announced before this process began."""
        request = Rejoined(self.agreement.day, self.agreement.attempt, is_new=True)
        return [
            *(Send(party, request) for party in self.agreement.parties),
            SetTimer(KEYS, KEYS_NS),
        ]

    def _on_key(self, sender: NodeId, key: DayKey) -> list[Effect]:
        """Bid once all keys are known. A party that starts late gets the same bids again."""
        self._day_keys.take(sender, key)
        if self._is_waiting:
            return self._bid_now() if self._day_keys.are_known else []
        is_own_key = sender == key.party and key.day == self.agreement.day
        return [Send(sender, bid) for bid in self._bids_to_resend] if is_own_key else []

    def _on_over(self, sender: NodeId, over: DayOver) -> list[Effect]:
        """Finish with the proved plan, because the day ended while this process was down."""
        if not (self._is_back or self._is_waiting) or over.day != self.agreement.day:
            return []
        self._overs[sender] = over
        told, proved = agreed(self._overs, self.agreement), self._proved
        if told is None:
            return []
        opened, ended = msgspec.msgpack.decode(told.public), (told.attempt, told.task)
        is_last = proved is not None and (proved.attempt, proved.task + 1) == ended
        if proved is None or not is_last or not opened["certificate"]:
            reason = "the day ended while this process was away, and its part is lost"
            return self._on_stopped(Stopped(self.agreement.day, told.task, reason, []))
        session = replace(self.agreement, attempt=told.attempt).session(proved.task)
        self._read_amounts(told.own, session)
        outcome = msgspec.structs.replace(
            proved.plan,
            payments=self._payments,
            own_costs=self._own_costs,
            public=opened,
        )
        self._is_over = True
        return [Persist(outcome), Decide(outcome)]

    def _read_amounts(self, own: Mapping[int, bytes], session: bytes) -> None:
        """Read payments and costs; a site that never bid pays nothing."""
        unit = self.schedule.register.unit
        self._payments = dict.fromkeys(self._sites, 0.0)
        self._own_costs = dict.fromkeys(self._sites, 0.0)
        for bus, octets in own.items():
            values = self._seeds[bus].unpadded(octets, session)
            amounts = [value / 2.0 ** (COST_BITS + 1) * unit for value in values]
            self._payments[bus], self._own_costs[bus] = amounts

    def _bid(self) -> list[Effect]:
        """Bid as soon as the parties' ephemeral keys are known or the timeout has expired."""
        if self._day_keys.are_known:
            return self._bid_now()
        self._is_waiting = True
        return [SetTimer(KEYS, KEYS_NS)]

    def _bid_now(self) -> list[Effect]:
        self._is_waiting = False
        unit = self.schedule.register.unit
        bids = {bus: bid_of(site, unit, self._alone[bus]) for bus, site in self._sites.items()}
        said = self._submit(bids, BID)
        parties = self.agreement.parties
        if elimination.is_used(len(parties), self.agreement.degree):  # They never ask for new bids.
            sends = [effect for effect in said if isinstance(effect, Send)]
            self._bids_to_resend = [send.message for send in sends if send.to == parties[0]]
        return [Persist(self._began()), *said]

    def _began(self) -> Began:
        """Return the journal record of the current attempt, with the seeds of the bids' pads."""
        seeds = {
            bus: one.octets.reveal_to("own encrypted journal") for bus, one in self._seeds.items()
        }
        attempt, resend = self.agreement.attempt, self._bids_to_resend
        return Began(attempt, bids=self.bid_digests, seeds=seeds, submissions=resend)

    def _submit(self, vectors: Mapping[int, Integers | list[int]], name: str) -> list[Effect]:
        """Secret-share one vector per site for the current task."""
        session = self.agreement.session(self.schedule.task.number)
        invariant(session not in self._sessions, "a site sends once in a session")
        self._sessions.add(session)
        if name == BID:
            messages = [self._message(session, bus, name, one) for bus, one in vectors.items()]
        else:  # Their seeds follow from those of the bids [sealed 4.2].
            later = [
                LaterInput(client_of(bus, name), one, self._seeds[bus], self._keys[bus].signer)
                for bus, one in vectors.items()
            ]
            messages = submit_each(session, later)
        return [Send(party, one) for one in messages for party in self.agreement.parties]

    def _message(
        self, session: bytes, bus: int, name: str, vector: Integers | list[int]
    ) -> Submission:
        """Create a bid's submission with fresh, encrypted seeds."""
        client, signer = client_of(bus, name), self._keys[bus].signer
        submission, self._seeds[bus] = submit_with_seeds(
            session,
            client,
            vector,
            degree=self.agreement.degree,
            box_keys=self._day_keys.keys,
            signer=signer,
            randomness=self._randomness,
        )
        self.bid_digests[bus] = digest_of(submission)
        return submission

    # -- hearing --------------------------------------------------------------------------------

    def _on_notice(self, sender: NodeId, notice: Notice) -> list[Effect]:
        number = self.schedule.task.number
        if not self._is_of_now(notice) or not number <= notice.task <= number + 1:
            return []
        self._notices.setdefault(notice.task, {})[sender] = notice
        return self._go_on()

    def _is_of_now(self, said: Notice) -> bool:
        return (said.day, said.attempt) == (self.agreement.day, self.agreement.attempt)

    @property
    def _job(self) -> tuple[int, int]:
        return self.agreement.attempt, self.schedule.task.number

    def _on_again(self, sender: NodeId, again: Again) -> list[Effect]:
        """Restart from the last states once more than ``degree`` parties announce an attempt."""
        agreement = self.agreement
        if again.day != agreement.day or again.attempt <= agreement.attempt:
            return []
        self._agains[sender] = again
        if list(self._agains.values()).count(again) <= agreement.degree:
            return []
        self._agains.clear()
        self._notices.clear()
        self.agreement = replace(agreement, attempt=again.attempt)
        is_warm = self.schedule.task.iteration > 1
        former, was_back, self._is_back = self._mine, self._is_back, False
        self.schedule = copy.deepcopy(self._opening)
        if again.is_from_bids:
            self._arrange()
            return self._bid()
        self._is_waiting, self._bids_to_resend = False, []
        self.schedule.advance(msgspec.msgpack.decode(again.bids))
        self.schedule.begin_again()
        self._arrange()
        if is_warm:
            self._start = SplittingStates(former.own, former.packed())
        elif was_back:
            self._start = self._last_states
        return [Persist(self._began()), *self._act()]

    def _on_word(self, sender: NodeId, stopped: Stopped) -> list[Effect]:
        """Stop once more than ``degree`` parties report an abort."""
        is_clear = self._stops.take(sender, stopped, self.agreement)
        if is_clear and self._stops.last is not None:
            return self._on_stopped(self._stops.last)
        return [SetTimer(WORDS, WORDS_NS)] if self._stops.last else []

    def _on_stopped(self, stopped: Stopped) -> list[Effect]:
        self._is_over = True
        return [Decide(stopped)]

    def _go_on(self) -> list[Effect]:
        """Start the next task once enough parties agree on the output of the last one."""
        task = self.schedule.task
        notice = agreed(self._notices.get(task.number, {}), self.agreement)
        if notice is None:
            return []
        result = msgspec.msgpack.decode(notice.result)
        self._read(notice.own, result)
        self._notices.pop(task.number, None)
        before = set(self.schedule.excluded), len(self.schedule.refused)
        self.schedule.advance(result)
        if (set(self.schedule.excluded), len(self.schedule.refused)) != before:
            self._start = self.stand()  # Fits after a rejected plan, not after an exclusion.
            self._arrange()
        elif self._mine.is_of_other_rules(self.schedule.register):
            self._mine.reweigh(self.schedule.register)
        return self._act()

    def _read(self, own: Mapping[int, bytes], result: Mapping[str, Any]) -> None:
        """Remove the pads from the private outputs of this group's sites."""
        task, unit = self.schedule.task, self.schedule.register.unit
        session = self.agreement.session(task.number)
        if task.kind == CERTIFICATE:
            self._read_amounts(own, session)
            return
        if not own:
            return
        elements = unpadded_each([self._seeds[bus] for bus in own], list(own.values()), session)
        values = approximate(elements).reshape(len(own), -1)
        prices = values * (unit / 2.0 ** (POWER_BITS + FACTOR_BITS))
        if task.kind == STATE:  # Reactive prices that are known to be zero do not open.
            times = self.schedule.register.interval_count
            congested = msgspec.convert(result["binding"], Binding).congested
            opened, prices = prices, np.zeros((len(own), 2 * times))
            prices[:, [*range(times), *(times + one for one in congested)]] = opened
        for bus, its in zip(own, prices, strict=True):
            self._mine.hear(bus, its, is_ray=task.kind == RAY)

    # -- acting ---------------------------------------------------------------------------------

    def _act(self) -> list[Effect]:
        """Do what the present task asks of the sites."""
        task = self.schedule.task
        if task.kind == DONE:
            self._is_over = True
            outcome = self._outcome()
            return [Persist(outcome), Decide(outcome)]
        if not self._mine.own:
            return []
        if task.kind == STATE:
            if task.iteration == 2:
                self._begin_warm()
            if task.iteration > 1:
                return self._send_state() if self._mine.is_stepped else [self._answer()]
            mine = self._mine
            nothing = np.zeros_like(mine.price_p)
            own = (mine.alone_steps, mine.price_p, mine.price_q, nothing, nothing)
            return [Compute((_ANSWERED, self._job), near, own)]
        if task.kind == ANSWER:
            if task.iteration == 1:
                return self._send_answer()
            return [self._answer()]
        if task.kind == RAY:
            return []
        if task.kind == INFEASIBILITY:
            sites = [free_of_cost(site) for site in self._mine.members]
            asked = (sites, self._mine.ray_p, self._mine.ray_q)
            return [Compute((_CHEAPEST, self._job), cheapest, asked)]
        if task.kind == CHALLENGE:
            checked = (self._mine.members, self._checked_prices())
            return [Compute((_CHEAPEST, self._job), cheapest_each, checked)]
        if task.kind in (SITE_GAP, CERTIFICATE) and self._cheapest is None:
            agreed = (self._mine.members, self._mine.price_p.copy(), self._mine.price_q.copy())
            return [Compute((_CHEAPEST, self._job), cheapest, agreed)]
        return self._send_proof()

    def _begin_warm(self) -> None:
        """Warm-start once from the previous day or a rejected plan, as after a restart."""
        start, self._start = self._start, None
        if start is not None and start.own == self._mine.own:
            self._mine.restore(start.values)

    def stand(self) -> SplittingStates:
        """Return the sites' current ADMM states, which are as secret as their data."""
        return SplittingStates(self._mine.own, self._mine.packed())

    def _answer(self) -> Compute:
        mine = self._mine
        arguments = (mine.steps, mine.price_p, mine.price_q, *mine.targets)
        return Compute((_ANSWERED, self._job), near, arguments)

    def _on_computed(self, value: SiteAnswer | Cheapest | list[Cheapest]) -> list[Effect]:
        if isinstance(value, SiteAnswer):
            return self._on_answered(value)
        if isinstance(value, list):
            check, prices = self.schedule.spot_check, self._checked_prices()
            return self._submit(self._mine.checked_proofs(check, prices, value), self._name())
        task = self.schedule.task
        if task.kind == INFEASIBILITY:
            return self._submit(self._mine.excess_proofs(value), self._name())
        self._cheapest = value
        if task.kind == SITE_GAP:
            return self._submit(self._mine.site_gaps(value), self._name())
        return self._send_proof()

    def _on_answered(self, answer: SiteAnswer) -> list[Effect]:
        task = self.schedule.task
        self._mine.take(answer.setpoints)
        self._cheapest = None
        if task.iteration > 1:
            self._measure()
        if task.kind == ANSWER:
            return self._send_answer()
        if task.iteration > 1:
            return self._send_state()
        self._mine.state_first()
        return self._send_state()

    def _measure(self) -> None:
        iteration, relaxation = self.schedule.task.iteration, self.schedule.settings.relaxation
        self._mine.update(iteration, relaxation, is_rebased=iteration in self.schedule.rebased)
        self._mine.forget(self.schedule.oldest_needed)

    def _send_state(self) -> list[Effect]:
        iteration = self.schedule.task.iteration
        states = self._mine.next_states(self.schedule.mixtures.get(iteration))
        if iteration in self.schedule.rebased:
            states = self._mine.with_points(states, iteration)
        kept: list[Effect] = []
        if iteration % STATES_KEPT_INTERVAL == 0:
            kept.append(Persist(SplittingStates(self._mine.own, self._mine.packed())))
        return [*kept, *self._submit(states, self._name())]

    def _name(self) -> str:
        task = self.schedule.task
        return f"{task.kind} {task.number}"

    def _send_answer(self) -> list[Effect]:
        return self._submit(self._mine.answers(), self._name())

    def _checked_prices(self) -> list[Floats]:
        return self._mine.checked_prices(self.schedule.spot_check, self.schedule.register_of)

    def _send_proof(self) -> list[Effect]:
        found = self._cheapest
        invariant(found is not None, "the cheapest answers are known")
        agreement, task = self.agreement, self.schedule.task
        kept = Persist(Proved(agreement.attempt, task.number, self._outcome()))
        return [kept, *self._submit(self._mine.proofs(found), self._name())]  # type: ignore[arg-type]

    def salts(self) -> dict[int, bytes]:
        """Return each site's salt of commitments on this day, from its own key [sealed 6.5]."""
        return {bus: keys.salt(self.agreement.day, bus) for bus, keys in self._keys.items()}

    def _outcome(self) -> SiteOutcome:
        mine = self._mine
        if self.schedule.status == LIMIT:  # Every site takes its fallback [sealed 4.11].
            return SiteOutcome({}, {}, {}, {}, {}, self.schedule.outcome())
        return SiteOutcome(
            setpoints=_octets(mine.own, mine.setpoints),
            payments=self._payments,
            own_costs=self._own_costs,
            price_p=_octets(mine.own, mine.price_p),
            price_q=_octets(mine.own, mine.price_q),
            public=self.schedule.outcome(),
        )
