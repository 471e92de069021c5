"""Attacks on a site's data by which it was once read, each left with no more than its bound."""

from dataclasses import replace
from typing import Any

import msgspec
import numpy as np
import pytest
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, SealedBox

from tests.support.sealed_days import SITES, Change, Ended, cast_for, run_cast, run_day, small
from veilgrid.coordination.public.public_day import PublicDay
from veilgrid.coordination.public.public_parameters import POWER_BITS, Register
from veilgrid.coordination.public.sparsity import Shape
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.machine import (
    START,
    Effect,
    Event,
    NodeId,
    Persist,
    Received,
    Send,
    SetTimer,
    TimerFired,
)
from veilgrid.mpc.field.fields import PRIME, PRIME_FIELD
from veilgrid.mpc.messages import Submission
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed import schedule
from veilgrid.sealed.ephemeral_keys import KEYS_TIMER
from veilgrid.sealed.iteration import dual as step_dual
from veilgrid.sealed.iteration.active_set import FREE, ActiveSet
from veilgrid.sealed.iteration.inputs import BID, client_of
from veilgrid.sealed.iteration.program import OUTSIDE_BID
from veilgrid.sealed.messages import Began, BidsCommitted, DayEnded, DayKey, Notice
from veilgrid.sealed.party.party import SealedParty
from veilgrid.sealed.proofs.bid import parts_of
from veilgrid.sealed.schedule import PRICE_STEP_INITIAL, TaskSchedule
from veilgrid.sealed.stall_watch import StallWatch
from veilgrid.sealed.task_kinds import SITE_GAP, STATE
from veilgrid.secret import SeededRandomness
from veilgrid.study.leakage.insiders import (
    RecordingGroup,
    attack_dispute,
    attack_total,
    between,
    play_up_to,
)
from veilgrid.study.leakage.score import Target


def register_of(day: Day) -> Register:
    return PublicDay.of(day, Limits.of(day.network)).register


def all_results(ended: Ended) -> list[dict[str, Any]]:
    """Return what all heard of each task."""
    told = (one for _, to, one in ended.sent if isinstance(one, Notice) and to == SITES)
    results = {one.task: one.result for one in told}
    return [msgspec.msgpack.decode(result) for _, result in sorted(results.items())]


EXACT = 1e-7
"""Per-unit; what was read of exact prices."""


@pytest.mark.parametrize("is_exact", [False, True], ids=["in steps", "exact"])
@pytest.mark.parametrize("at", [1, 9], ids=["curious", "lies once"])
def test_a_sites_prices_tell_what_all_others_draw_no_finer_than_they_open(
    monkeypatch: pytest.MonkeyPatch, *, at: int, is_exact: bool
) -> None:
    """With exact prices everybody read the sum of all others' demands."""
    is_lying = at > 1
    day = small(6).day() if is_lying else open_scenario("six-bus").day()
    if is_exact:
        monkeypatch.setattr(TaskSchedule, "_hidden_price_bits", 0)
        monkeypatch.setattr(step_dual, "FRESH_GRAIN", 0)
    limits = Limits.of(day.network)
    found = attack_total(day, limits, 4, SeededRandomness(1), at=at, is_lying=is_lying)
    assert found, "the price lies between the tariffs somewhere"
    register = register_of(day)
    least = PRICE_STEP_INITIAL if at == 1 else 2.0 ** (step_dual.FRESH_GRAIN - POWER_BITS)
    step = least * register.unit * float(register.inverse_penalty_p.sum()) * day.network.base_mva
    if is_exact:
        assert found[0].max_error < EXACT
    else:
        assert 0.1 * step < found[0].max_error


@pytest.mark.parametrize(("at", "stiffness"), [(12, 4.0), (18, 16.0)])
def test_a_site_that_has_penalties_raised_reads_the_total_no_finer_for_it(
    monkeypatch: pytest.MonkeyPatch, at: int, stiffness: float
) -> None:
    """Prices then move more with every megawatt: in the same steps they told 16 times as much.

    The parties balance the penalties on shares and check sites that stall. The test grants the
    attacker the best case anyway: every balancing raises the penalties, and it is never checked.
    """
    rebalance = TaskSchedule._rebalance
    monkeypatch.setattr(
        TaskSchedule, "_rebalance", lambda self, *_: rebalance(self, list(range(6)), [])
    )
    monkeypatch.setattr(StallWatch, "select", lambda *_, **__: None)
    day, me = small(6).day(), 4
    limits, first, times = Limits.of(day.network), register_of(day), day.interval_count
    last: list[int] = []

    def lie(kind: str, iteration: int, own: list[int]) -> list[int]:
        if kind == SITE_GAP:  # Its gap keeps the day from ending.
            return [own[0] + 2**45]
        return [*last, *own[len(last) :]] if kind == STATE and iteration == at else own

    def played() -> tuple[RecordingGroup, np.ndarray]:
        group = play_up_to(day, limits, SeededRandomness(1), {me: lie}, at)
        states = [np.array(one[:times]) for bus, one in group.shared[at].items() if bus != me]
        rigid = [site.load_p for bus, site in enumerate(day.sites) if bus not in day.flexible]
        return group, sum(states) / 2.0**POWER_BITS + sum(rigid)

    # The test aims for the liar, which would have to guess that well.
    group, others = played()
    assert (group.schedule.registers[at].stiffness == stiffness).all()
    inverse_penalty = float(first.inverse_penalty_p.sum()) / stiffness
    share = np.random.default_rng(1).uniform(0.3, 0.7, times)
    aim = (first.sell + share * (first.buy - first.sell)) * inverse_penalty
    last += np.rint((aim - others) * 2.0**POWER_BITS).astype(np.int64).tolist()
    group, others = played()
    active, own = group.schedule.bindings[at].active(), group._mine
    told = [
        t
        for t in group.schedule.fresh(at)
        if active.price[t] == FREE and FREE not in active.rows[t].values()
    ]
    assert len(told) >= 3, "its lie makes the price leave the tariff"
    read = own.price_p[own.own.index(me)] * inverse_penalty - np.array(last) / 2.0**POWER_BITS
    least = 2.0 ** (step_dual.FRESH_GRAIN - POWER_BITS)
    step = least * first.unit * float(first.inverse_penalty_p.sum())
    assert np.abs(read - others)[told].max() > 0.3 * step


def test_a_first_state_that_its_bid_cannot_draw_is_named_before_prices_open() -> None:
    """It put the price between the tariffs at will, while nobody knew anything else."""
    day, me = small(6).day(), 4
    register = register_of(day)
    lie = between(register, me, np.full(6, 0.5), 1)
    ended = run_day(day, Limits.of(day.network), {me: lie})
    assert ended.excluded == {me: OUTSIDE_BID}
    assert all_results(ended)[1] == {"missing": [[me, OUTSIDE_BID]]}
    assert ended.public["status"] == "converged"


def test_a_site_that_lies_once_reads_its_neighbour_no_finer_than_prices_open(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Both alone behind a rated branch: exact prices told what the neighbour draws to 1e-9."""
    case, me, neighbour = small(4), 3, 4
    branches = tuple(
        replace(one, rating_mva=1.0 if one.child == "c" else np.inf)
        for one in case.network.branches
    )
    day = replace(case, network=replace(case.network, branches=branches)).day()
    register = register_of(day)
    least = 2.0 ** (step_dual.FRESH_GRAIN - POWER_BITS)
    step = least * register.unit * float(register.inverse_penalty_p[[me, neighbour]].sum())
    monkeypatch.setattr(schedule, "RATINGS_INTERVAL", 2)
    assert neighbour_read(day, me, neighbour) > 0.05 * step
    monkeypatch.setattr(TaskSchedule, "_hidden_price_bits", 0)
    monkeypatch.setattr(step_dual, "FRESH_GRAIN", 0)
    assert neighbour_read(day, me, neighbour) < EXACT


def neighbour_read(day: Day, me: int, neighbour: int, at: int = 3) -> float:
    """Lie once so that the branch binds; solve own prices for the neighbour's state."""
    register, times = register_of(day), day.interval_count
    lied = 1.4 + register.buy * register.inverse_penalty_p[me]
    steps = [*(round(one * 2**POWER_BITS) for one in lied), *[0] * times]

    def lie(kind: str, iteration: int, own: list[int]) -> list[int]:
        return [*steps, *own[len(steps) :]] if kind == STATE and iteration == at else own

    group = play_up_to(day, Limits.of(day.network), SeededRandomness(1), {me: lie}, at)
    own, active, errors = group._mine, group.schedule.bindings[at].active(), list[float]()
    price = np.stack([own.price_p, own.price_q])[:, own.own.index(me)]
    state = np.array(group.shared[at][neighbour][: 2 * times]).reshape(2, -1) / 2.0**POWER_BITS
    for t in range(times):
        dual = step_dual._build_dual(group.schedule.registers[at], active, t)
        places = list(dual.free)
        if not places or places[-1] == 0:
            continue
        known = dual.fixed.copy()
        known[places] = 0.0
        table = np.stack([dual.active[places, me], dual.reactive[places, me]])
        left = price[:, t] - [known @ dual.active[:, me], known @ dual.reactive[:, me]]
        free = np.linalg.lstsq(table, left, rcond=None)[0]
        row_p, row_q = dual.map_p[-1], dual.map_q[-1]
        others = [bus for bus in range(len(row_p)) if abs(row_p[bus]) > 1e-9 and bus != me]
        if others != [neighbour]:
            continue
        told = (free - dual.offset)[-1] - row_p[me] * steps[t] / 2.0**POWER_BITS
        true = row_p[neighbour] * state[0, t] + row_q[neighbour] * state[1, t]
        errors.append(abs(told - true) / abs(row_p[neighbour]))
    assert errors, "the branch binds, and the price is known"
    return max(errors)


def giant(register: Register, at: int, guess: float, me: int) -> tuple[Change, int]:
    """Ask for what makes a price of ``-2**17 a`` look like one between the tariffs."""
    times = register.interval_count
    ready = step_dual._encode_dual(register, ActiveSet([0] * times, [{} for _ in range(times)]), at)
    slope = PRIME_FIELD.numbers(ready.factors.reshape(-1, 2))[0]

    def looks_negative(value: int, bits: int = 78) -> bool:
        shifted = ((value + 2**bits + 3 * 2**23) * 4 + 3) % PRIME
        return not shifted >> (bits + 2) & 1

    for factor in range(2**14, 0, -1):
        off = -(2**79) * factor * pow(slope, -1, PRIME) % PRIME
        near = (2**30 * (off + round(s * 2**32)) % PRIME for s in (-1, 0, 1, 2))
        if all(looks_negative(one) for one in near):
            break
    honest = between(register, me, np.full(times, guess), 1)

    def lie(kind: str, iteration: int, own: list[int]) -> list[int]:
        if kind != STATE or iteration != 1:
            return own
        value = (honest(kind, iteration, own)[at] + off) % PRIME
        return [*own[:at], value if value <= PRIME // 2 else value - PRIME, *own[at + 1 :]]

    return lie, factor


def test_a_state_out_of_range_is_named_before_a_gap_opens_under_its_prices() -> None:
    """The gap was a price far below all tariffs times the load of the one rigid site."""
    case = small(4)
    case = replace(case, devices=tuple(one for one in case.devices if one.name != "oil"))
    day, me = case.day(), 3
    lie, _ = giant(register_of(day), 0, 0.75, me)
    ended = run_day(day, Limits.of(day.network), {me: lie})
    assert ended.excluded == {me: OUTSIDE_BID}
    assert all_results(ended)[1] == {"missing": [[me, OUTSIDE_BID]]}
    assert ended.public["status"] == "converged"


def test_no_step_tells_what_limits_collect_or_weigh() -> None:
    """Rent over shadow price was the demand of the only site behind a branch."""
    case = small(1)
    branches = tuple(
        replace(one, rating_mva=0.12 if one.child == "d" else np.inf)
        for one in case.network.branches
    )
    case = replace(case, network=replace(case.network, branches=branches))
    day = case.day()
    ended = run_day(day, Limits.of(day.network))
    told = [one for _, to, one in ended.sent if isinstance(one, Notice) and to == SITES]
    opened = [msgspec.msgpack.decode(one.result) for one in told]
    steps = [one for one in opened if "binding" in one]
    assert any(status == 0 for one in steps for _, _, status in one["binding"]["rows"])
    known = {"binding", "passes", "kept", "square", "stiffer", "softer"}
    assert all(set(one) <= known for one in steps)
    for notice, one in zip(told, opened, strict=True):
        if "binding" in one:  # Reactive prices open where a limit binds, and nowhere else.
            congested = {t for t, _, status in one["binding"]["rows"] if status >= 0}
            assert set(map(len, notice.own.values())) == {
                16 * (day.interval_count + len(congested))
            }


def test_old_messages_and_journals_tell_nothing_to_who_steals_lasting_keys_later() -> None:
    """Two of three parties' keys opened all boxes of every past day."""
    day = small(2).day()
    cast = cast_for(day, Limits.of(day.network))
    machines = [one for one in cast.machines.values() if isinstance(one, SealedParty)]
    journals = [kept_by(one) for one in machines]
    lasting = [SealedBox(PrivateKey(one._box_key.reveal_to("a thief"))) for one in machines]
    ended = run_cast(cast)
    sent = {one.signature: one for _, _, one in ended.sent if isinstance(one, Submission)}
    assert len(sent) > len(day.sites), (
        "bids, the settlement agent's message, states, answers and proofs"
    )
    first = [one for one in sent.values() if one.boxes]
    assert len(first) == len(day.sites) + 1, "seeds of later messages follow from these"
    for one in first:
        for box, sealed in zip(lasting, one.boxes, strict=True):
            with pytest.raises(CryptoError):
                box.decrypt(sealed)
    for journal in journals:
        assert {type(record) for record in journal} == {Began, BidsCommitted, DayEnded}


def kept_by(machine: SealedParty) -> list[Any]:
    """Return what a machine's journal holds, as it runs."""
    journal: list[Any] = []
    handle = machine.handle

    def handled(event: Event) -> list[Effect]:
        effects = handle(event)
        for effect in effects:
            if isinstance(effect, Persist):
                journal[:] = [one for one in journal if not isinstance(one, effect.instead_of)]
                journal.append(effect.record)
        return effects

    machine.handle = handled  # type: ignore[method-assign]
    return journal


def test_no_site_seals_its_bid_for_lasting_keys_of_more_than_may_be_corrupt() -> None:
    """Who holds up the parties' words would have them stolen later."""
    day = small(2).day()
    cast = cast_for(day, Limits.of(day.network))
    group = cast.group
    assert any(isinstance(one, SetTimer) for one in group.handle(TimerFired(START)))
    for count, party in enumerate(group.agreement.parties):
        said = group.handle(TimerFired(KEYS_TIMER))
        sent = [one.message for one in said if isinstance(one, Send)]
        assert any(isinstance(one, Submission) for one in sent) == (count >= 2)
        if count < 2:
            key = DayKey(group.agreement.day, party, bytes(PrivateKey.generate().public_key))
            group.handle(Received(party, key))


def test_a_dispute_over_other_numbers_shows_nothing() -> None:
    """It showed keys and seeds, from which an honest party read all bids."""
    day = small(2).day()
    site = day.sites[4]
    shape = Shape.of(site)
    places = parts_of(np.arange(sum(shape.bid_parts.values())), shape.bid_parts)["load_p"]
    scale = 2.0**-POWER_BITS
    load = Target("load", 0, client_of(4, BID), places, site.load_p, "MW", scale)
    rows, named = attack_dispute(day, Limits.of(day.network), load, SeededRandomness(1))
    assert named == ("party-1",)
    assert rows[0].share_recovered == 0.0
    assert rows[0].max_error >= 0.3 * (rows[0].baseline_error or 0.0)


def test_a_party_that_tells_no_key_of_the_day_stops_nobody() -> None:
    """Nor does one that tells sites another key than the other parties."""
    day = small(2).day()
    for told in (None, bytes(32)):

        def meddle(sender: NodeId, to: NodeId, message: Any, told: bytes | None = told) -> Any:
            if not isinstance(message, DayKey) or sender != "party-2":
                return message
            if told is None:
                return None
            is_lie = to == SITES and message.party == "party-2"
            return msgspec.structs.replace(message, key=told) if is_lie else message

        ended = run_day(day, Limits.of(day.network), meddle=meddle)
        assert ended.public["status"] == "converged"
        assert ended.excluded == {}
