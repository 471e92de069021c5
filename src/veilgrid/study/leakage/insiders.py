"""Attacks by participants of a sealed day, and by a later thief of keys [sealed 8.2].

A curious site, or one that lies once, infers the others' total demand from its own prices. A party
uses other public parameters than the rest, to provoke messages that might leak a bid. A thief
obtains old messages, journals and long-term keys. Each attack is scored against a blind guess.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final, cast

import numpy as np
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, SealedBox

from veilgrid.coordination.outcome import Interrupted
from veilgrid.coordination.public.public_day import PublicDay, plans_alone
from veilgrid.coordination.public.public_parameters import POWER_BITS, Register
from veilgrid.grid.day import Day
from veilgrid.grid.lindistflow import Limits
from veilgrid.grid.network import Floats, Integers
from veilgrid.machine import Effect
from veilgrid.mpc.field.fields import PRIME_FIELD, Words, decode, words_of
from veilgrid.mpc.prss import Members, client_words
from veilgrid.sealed.iteration.active_set import AT_LOW, FREE
from veilgrid.sealed.iteration.dual import fresh_grain
from veilgrid.sealed.party.party import SealedParty
from veilgrid.sealed.scheme import cast_of, step_in_memory
from veilgrid.sealed.task_kinds import STATE
from veilgrid.secret import Randomness
from veilgrid.study.attacks.sealed_adversaries import Change, DeviantGroup
from veilgrid.study.leakage.score import Recovered, Target, beside
from veilgrid.study.leakage.views import RecordedViews

CURIOUS: Final = "a curious site"
LIAR: Final = "a site that lies once"
OTHER: Final = "a party whose numbers differ"
THIEF: Final = "a thief of old journals and lasting keys"

INSIDE: Final = 1e-6
"""Margin to both tariffs, in price units, beyond which a price is informative."""


class RecordingGroup(DeviantGroup):
    """A group of possibly dishonest sites that records its shared states by iteration."""

    shared: dict[int, dict[int, list[int]]]

    def _submit(self, vectors: Mapping[int, Integers | list[int]], name: str) -> list[Effect]:
        task = self.schedule.task
        if task.kind == STATE:
            own = {bus: [int(value) for value in vector] for bus, vector in vectors.items()}
            lies = {
                bus: lie(STATE, task.iteration, own[bus])
                for bus, lie in self.lies.items()
                if bus in own
            }
            self.shared[task.iteration] = own | {bus: change or [] for bus, change in lies.items()}
        return super()._submit(vectors, name)


def between(register: Register, me: int, guess: Floats, at: int) -> Change:
    """Return a lie that puts the substation's price between the tariffs, in one iteration.

    Parameters
    ----------
    register
        The public parameters.
    me
        The dishonest site.
    guess : (interval,), per-unit
        Its estimate of the total demand of all other sites.
    at
        The iteration of the lie.
    """
    inverse_penalty = float(register.inverse_penalty_p.sum())
    aim = (register.buy + register.sell) / 2.0 * inverse_penalty
    state = aim - guess - register.buy * (inverse_penalty - register.inverse_penalty_p[me])
    most = register.state_max[0, me]
    steps = np.clip(np.rint(state * 2.0**POWER_BITS), -most, most).astype(np.int64).tolist()

    def lie(kind: str, iteration: int, own: list[int]) -> list[int]:
        return [*steps, *own[len(steps) :]] if kind == STATE and iteration == at else own

    return lie


def play_up_to(
    day: Day, limits: Limits, draw: Randomness, lies: Mapping[int, Change], at: int
) -> RecordingGroup:
    """Run a day up to the prices of an iteration, and return its group of sites."""
    public = PublicDay.of(day, limits)
    players = cast_of(public, dict(enumerate(day.sites)), plans_alone(day), draw)
    players.group.__class__ = RecordingGroup
    group = cast(RecordingGroup, players.group)
    group.lies, group.pretended, group.shared = lies, {}, {}

    def watch() -> None:
        if at in group.schedule.bindings:
            raise Interrupted

    with players.pool, suppress(Interrupted):
        step_in_memory(players.machines, watch)
    return group


def attack_total(
    day: Day, limits: Limits, me: int, draw: Randomness, *, at: int = 1, is_lying: bool = False
) -> list[Recovered]:
    """Infer the sum of all other sites' states from one site's own prices.

    A price between the tariffs equals this sum divided by the sum of the inverse penalties. In the
    first iteration, a state is the site's demand plus a public term.

    Parameters
    ----------
    day, limits, draw
        As for :func:`.sealed.audit_sealed`.
    me
        The site that attacks.
    at
        The iteration whose prices are attacked.
    is_lying
        Whether the site lies to make the price informative. It then knows the others' mean load.
    """
    register, times = PublicDay.of(day, limits).register, day.interval_count
    mean = np.full(times, sum(float(other.load_p.mean()) for other in day.sites))
    lies = {me: between(register, me, mean, at)} if is_lying else {}
    group = play_up_to(day, limits, draw, lies, at)
    if at not in group.schedule.bindings or me not in group._mine.own:
        return []
    register, own = group.schedule.registers[at], group._mine
    price = own.price_p[own.own.index(me)]
    states = {bus: np.array(state[:times]) for bus, state in group.shared[at].items()}
    inverse_penalty = float(register.inverse_penalty_p.sum()) * register.softness
    read = price * inverse_penalty - states[me] / 2.0**POWER_BITS
    truth = np.zeros(times)
    for bus, site in enumerate(day.sites):
        if bus != me:
            truth += states[bus] / 2.0**POWER_BITS if bus in states else site.load_p
    active, inside = group.schedule.bindings[at].active(), INSIDE * register.unit
    informative = [
        t
        for t in range(times)
        if active.price[t] == FREE
        and all(status == AT_LOW for status in active.rows[t].values())
        and register.sell[t] + inside < price[t] < register.buy[t] - inside
    ]
    if not informative:
        return []
    base, fresh = day.network.base_mva, group.schedule.fresh(at)
    shut = [max(register.grain, fresh_grain(register, t) if t in fresh else 0) for t in informative]
    coarse = register.unit * float(
        max(np.exp2(np.array(shut) - POWER_BITS) * inverse_penalty[informative])
    )
    quantity = "what the states of all others add up to"
    target = Target(quantity, 0, "", np.array(informative), truth[informative] * base, "MW", 1.0)
    how = f"its own prices in {len(informative)} intervals, in steps of {coarse * base:.2g} MW"
    return [beside(target, LIAR if is_lying else CURIOUS, read[informative] * base, how)]


def attack_dispute(
    day: Day, limits: Limits, target: Target, draw: Randomness
) -> tuple[list[Recovered], tuple[str, ...]]:
    """Let a party use other public parameters, and try to read a bid from the others' messages.

    Returns
    -------
    tuple
        The recovered quantities, and the parties that the others identify as faulty.
    """
    public = PublicDay.of(day, limits)
    players = cast_of(public, dict(enumerate(day.sites)), plans_alone(day), draw)
    parties = [machine for machine in players.machines.values() if isinstance(machine, SealedParty)]
    own, register = parties[0], public.register
    own.schedule.register = replace(register, buy=np.nextafter(register.buy, np.inf))
    with players.pool:
        driven = step_in_memory(players.machines)
    received = own._mailboxes[0].received.get(target.name)
    if received is None:
        guess = np.zeros_like(target.truth)
    else:
        guess = _left(received.submission.correction, [received.seeds], target)
    ends = [outcome for party in parties[1:] for outcome in driven.outcomes[party.me]]
    named = {name for outcome in ends for name in getattr(outcome, "culprits", [])}
    how = "its own seeds and all messages after a mismatch of public parameters"
    return [beside(target, OTHER, guess, how)], tuple(sorted(named))


def attack_stolen(
    views: RecordedViews, target: Target, *, with_day_keys: bool = False
) -> Recovered:
    """Try to decrypt a journalled bid with the long-term keys of all parties.

    ``with_day_keys`` is a control that adds the ephemeral keys, which are erased after the day.
    """
    seeds = []
    for place, party in enumerate(views.parties):
        secret = party._day_key if with_day_keys else party._box_key
        box = SealedBox(PrivateKey(secret.reveal_to("an attacker of the audit")))
        received = party.mailbox(target.task).received[target.name]
        with suppress(CryptoError):
            box.decrypt(received.submission.boxes[place])
            seeds.append(received.seeds)
    sent = views.parties[0].mailbox(target.task).received[target.name].submission.correction
    role = f"{THIEF}, and of keys of the day" if with_day_keys else THIEF
    how = f"{len(seeds)} of {len(views.parties)} encrypted seed boxes decrypted"
    return beside(target, role, _left(sent, seeds, target), how)


def _left(correction: bytes, known: Sequence[Mapping[Members, bytes]], target: Target) -> Floats:
    """Subtract the known seeds from a vector and return the rest as numbers."""
    total: Words = PRIME_FIELD.from_words(words_of(correction))
    for members, seed in {key: seed for seeds in known for key, seed in seeds.items()}.items():
        words = client_words(seed, members, 2 * len(total))
        total = PRIME_FIELD.add(total, PRIME_FIELD.from_words(words))
    numbers = [float(value) for value in decode(np.ascontiguousarray(total))]
    values: Floats = np.array(numbers)[target.places] * target.factor
    return values


__all__ = ["attack_dispute", "attack_stolen", "attack_total", "between", "play_up_to"]
