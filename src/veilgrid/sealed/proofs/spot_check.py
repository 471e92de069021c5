"""Check on shares that past iterations of every site follow from its committed bid [sealed 6.4].

In an iteration a site minimises ``cost + price d + penalty (d - target)^2 / 2``. The minimiser is
its cheapest plan at the *marginal price* ``price + penalty (d - target)``, so the KKT check of the
certificate proves it. Everything else that the site shared is linear in this plan and in its past.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import numpy as np

from veilgrid.coordination.anderson import BALANCE_FACTOR
from veilgrid.coordination.public.public_parameters import (
    FACTOR_BITS,
    POWER_BITS,
    POWER_MAX,
    STATE_MAX,
    Integers,
    Register,
    factors,
    power_steps,
)
from veilgrid.coordination.public.sparsity import PRICE_MAX, Shape
from veilgrid.grid.network import Floats
from veilgrid.mpc import Engine, Mailbox, Shares, Steps, concatenate, together
from veilgrid.mpc.inputs.range_proofs import not_negative
from veilgrid.sealed.anderson import Mixture
from veilgrid.sealed.iteration.dual import COMPARED_BOUND, rounded_steps
from veilgrid.sealed.iteration.inputs import BID, client_of, ranged, take_in, vector
from veilgrid.sealed.iteration.past_states import (
    PastStates,
    Submissions,
    inverse_penalties,
    penalty_steps,
    scaled,
    site_prices,
)
from veilgrid.sealed.iteration.program import AMOUNT_BITS, CLAIM_MAX, Priced
from veilgrid.sealed.proofs.kkt import (
    COST_BITS,
    NARROW,
    beyond,
    check_kkt,
    demands,
    own_costs,
    rounded,
)
from veilgrid.sealed.proofs.proof_layout import Stack
from veilgrid.sealed.proofs.report_check import WEIGHT_BITS, amount_tolerance, combinations
from veilgrid.sealed.stall_watch import SpotCheck

STEP_MAX: Final = 2.0**-19
"""Per-unit; a shared state or demand may differ by this much from the one that is proved."""

_ONE: Final = 2**FACTOR_BITS
_RATIO_SCALE: Final = int(BALANCE_FACTOR)
_AMOUNT_SCALE: Final = 2 ** (COST_BITS + 1 - AMOUNT_BITS)


@dataclass(frozen=True)
class CheckedIteration:
    """The public facts of an iteration that is checked.

    Attributes
    ----------
    number
        The iteration.
    priced
        The network step before it, whose prices the sites answered.
    register
        The public parameters with the penalties under which they answered.
    origin
        How its point was to follow from the past; ``None`` if the point is itself an image.
    has_image
        False if the sites undid a mixing instead of sharing their update.
    """

    number: int
    priced: Priced
    register: Register
    origin: Mixture | None
    has_image: bool


@dataclass(frozen=True)
class Challenge:
    """The inputs of a spot check.

    Attributes
    ----------
    allowed : price units
        The gap at which the coordination ends.
    """

    check: SpotCheck
    iterations: Mapping[int, CheckedIteration]
    sent: Submissions
    relaxation: float
    allowed: float

    @property
    def by_proof(self) -> list[CheckedIteration]:
        """The iteration of each proof; that of the site gap comes last."""
        numbers = [*self.check.iterations, self.check.site_gap_at]
        return [self.iterations[number] for number in numbers if number is not None]


class _Relation(NamedTuple):
    """A vector (part, site, interval) that sites shared, and its error at scale 2**62."""

    proof: int
    shared: Shares
    error: Shares
    clipped_at: Integers | None


def challenge_program(
    mpc: Engine, shapes: Sequence[Shape], bids: Mailbox, proofs: Mailbox, challenge: Challenge
) -> Steps[dict[str, Any]]:
    """Open which sites fail the spot check.

    Only the earliest iteration with a failure counts: a deviation can lead to prices so extreme
    that the solvers of honest sites miss the tolerances afterwards.
    """
    proved = yield from take_in(mpc, proofs, PRICE_MAX)
    if proved.flags:
        return proved.refusal
    past, buses, count = PastStates(mpc, challenge.sent), challenge.sent.buses, len(proved.vectors)
    checked = challenge.by_proof
    runs = {bus: shapes[bus].proof_runs * len(checked) for bus in buses}
    proved = yield from ranged(mpc, proved, runs, _shared_by_site(past, challenge))
    if proved.flags:
        return proved.refusal
    lengths = {bus: len(proved.vectors[bus]) // len(checked) for bus in buses}
    stack = Stack.of(
        [shapes[bus] for bus in buses] * len(checked),
        [vector(mpc, bids, client_of(bus, BID), PRICE_MAX) for bus in buses] * len(checked),
        [
            proved.vectors[bus][proof * lengths[bus] : (proof + 1) * lengths[bus]]
            for proof in range(len(checked))
            for bus in buses
        ],
    )
    planned = _by_proof(concatenate((yield from demands(mpc, stack))), len(checked))
    offered, marginal = yield from _prices(mpc, past, challenge, planned)
    half = len(marginal[0]) // 2
    price_p, price_q = (concatenate(one[at : at + half] for one in marginal) for at in (0, half))
    kkt = yield from check_kkt(mpc, stack, price_p, price_q)
    costs = yield from own_costs(mpc, stack, kkt.products.bent)
    outside, wrong_amounts, wrong_states = yield from together(
        beyond(mpc, kkt.windows),
        _wrong_amounts(mpc, past, challenge, (kkt.gaps, costs), (offered[-1], planned[-1])),
        _wrong_relations(mpc, _relations(mpc, past, challenge, planned, offered), count),
    )
    broken = [place for place, failures in enumerate(kkt.failed) if failures]
    wrong = {*broken, *outside, *wrong_amounts, *wrong_states}
    first = min(wrong, default=0) // count
    return {"strange": [buses[place % count] for place in sorted(wrong) if place // count == first]}


def _shared_by_site(past: PastStates, challenge: Challenge) -> dict[str, Any]:
    """Return the numbers that the check relies on, with their bounds, as :func:`ranged` takes."""
    sent, site_gap_at = challenge.sent, challenge.check.site_gap_at
    checked = [challenge.iterations[number] for number in challenge.check.iterations]
    answered = [one.number for one in checked if one.number in sent.answers]
    states = [past.state(one.number - 1) for one in checked]
    states += [past.image(one.number) for one in checked if one.has_image]
    amounts = [past.cost(number) for number in answered]
    amounts += [] if site_gap_at is None else [past.site_gap(site_gap_at)]
    groups = {
        "states": (states, sent.interval_count, STATE_MAX),
        "demands": ([past.demand(number) for number in answered], sent.interval_count, POWER_MAX),
        "amounts": (amounts, 1, CLAIM_MAX),
    }
    out = {}
    for name, (vectors, width, bound) in groups.items():
        if vectors:
            whole = concatenate(vectors)
            places = np.arange(len(whole)).reshape(-1, len(sent.buses), width)
            by_bus = {bus: whole[places[:, site].ravel()] for site, bus in enumerate(sent.buses)}
            out[name] = (by_bus, [(len(whole) // len(sent.buses), bound)])
    return out


def _by_proof(whole: Shares, proof_count: int) -> list[Shares]:
    """Split (part, proof, site, interval) into one vector (part, site, interval) a proof."""
    places = np.arange(len(whole)).reshape(2, proof_count, -1)
    return [whole[places[:, proof].ravel()] for proof in range(proof_count)]


def _price_factors(before: Register, now: Register, buses: Sequence[int]) -> Floats:
    """Return ``c`` of the marginal price ``c price - penalty (point - d)``.

    The target is ``point - price / former penalty``, so ``c`` is 2 unless the penalties changed.
    """
    is_flexible = inverse_penalties(now, buses) > 0.0
    return np.asarray(1.0 + is_flexible * (before.softness / now.softness))


def _prices(
    mpc: Engine, past: PastStates, challenge: Challenge, planned: Sequence[Shares]
) -> Steps[tuple[list[Shares], list[Shares]]]:
    """Return for each proof the prices that sites were given, and those at which it must hold."""
    buses, checked = challenge.sent.buses, challenge.by_proof
    offered = [site_prices(one.priced.step(mpc), buses) for one in checked]
    marginal = []
    for proof, one in enumerate(checked[: len(challenge.check.iterations)]):
        weights = _RATIO_SCALE * _price_factors(one.priced.register, one.register, buses)
        away = past.state(one.number - 1) - planned[proof]
        pull = scaled(mpc, away, _RATIO_SCALE * penalty_steps(one.register, buses))
        marginal.append(scaled(mpc, offered[proof], weights.astype(np.int64)) - pull)
    shift = FACTOR_BITS + _RATIO_SCALE.bit_length() - 1
    wide = concatenate(marginal) + mpc.constant([2 ** (shift - 1)])
    given, moved = yield from together(
        rounded(mpc, concatenate(offered)), mpc.truncate(wide.claim(COMPARED_BOUND), shift)
    )
    width = len(offered[0])
    offered, marginal = (
        [whole[at : at + width].claim(NARROW) for at in range(0, len(whole), width)]
        for whole in (given, moved)
    )
    return offered, marginal + offered[len(marginal) :]


def _relations(
    mpc: Engine,
    past: PastStates,
    challenge: Challenge,
    planned: Sequence[Shares],
    offered: Sequence[Shares],
) -> list[_Relation]:
    """Return how points, images and reported demands differ from what they should be."""
    buses, out = challenge.sent.buses, []
    for proof, number in enumerate(challenge.check.iterations):
        one, point = challenge.iterations[number], past.state(number - 1)
        if one.origin is not None:
            error = point * _ONE - _mixed(past, one.origin)
            out.append(_Relation(proof, point, error, _state_max(one.priced.register, buses)))
        before, now = (inverse_penalties(r, buses) for r in (one.priced.register, one.register))
        if number in challenge.sent.rebased:  # The target stays when the penalties change.
            start = past.point(number)
            error = (start - point) * _ONE - scaled(mpc, offered[proof], factors(now - before))
            out.append(_Relation(proof, start, error, _state_max(one.register, buses)))
        if one.has_image:
            # image = target + price / penalty + relaxation (d - target)
            pulled = scaled(
                mpc, planned[proof] - point, factors(np.where(now > 0.0, challenge.relaxation, 0.0))
            )
            priced = scaled(mpc, offered[proof], factors(now + (challenge.relaxation - 1) * before))
            error = (past.image(number) - point) * _ONE - pulled - priced
            out.append(_Relation(proof, past.image(number), error, _state_max(one.register, buses)))
        if number in challenge.sent.answers:
            demand = past.demand(number)
            out.append(_Relation(proof, demand, (demand - planned[proof]) * _ONE, None))
    return out


def _state_max(register: Register, buses: Sequence[int]) -> Integers:
    return register.state_max[:, list(buses)].ravel()


def _mixed(past: PastStates, mixture: Mixture) -> Shares:
    """Return the state that a mixture prescribes, scale 2**62."""
    base = past.image(mixture.base)
    moves = [(past.image(k) - base) * a + past.step(k) * b for k, a, b in mixture.terms]
    return sum(moves, base * _ONE).claim(COMPARED_BOUND)


def _wrong_relations(mpc: Engine, relations: Sequence[_Relation], count: int) -> Steps[list[int]]:
    """Open where a linear relation fails, as ``proof * count + site``.

    Random combinations clear almost every honest site. The others are compared element by element,
    because an honest site clips its state at the public bound.
    """
    if not relations:
        return []
    length = len(relations[0].error)
    places = np.arange(length).reshape(2, count, -1).swapaxes(0, 1).reshape(count, -1)
    pairs = [(relation, site) for relation in relations for site in range(count)]
    errors = [relation.error[places[site]] for relation, site in pairs]
    tolerance = rounded_steps(STEP_MAX, POWER_BITS + FACTOR_BITS)
    sums = yield from combinations(mpc, errors)
    most = mpc.constant([tolerance << WEIGHT_BITS])
    is_near = yield from not_negative(mpc, concatenate([most - sums, most + sums]), COMPARED_BOUND)
    doubted = np.flatnonzero(~np.reshape(is_near, (2, len(pairs), -1)).all(axis=(0, 2))).tolist()
    if not doubted:
        return []
    slacks, near = [], mpc.constant([tolerance])
    for index in doubted:
        relation, site = pairs[index]
        slacks += [near - errors[index], near + errors[index]]
        if relation.clipped_at is None:
            slacks += [mpc.constant([-1] * places.shape[1])] * 2
        else:
            shared = relation.shared[places[site]]
            bound = mpc.constant(relation.clipped_at[places[site]].tolist())
            slacks += [-bound - shared, shared - bound]
    holds = yield from not_negative(mpc, concatenate(slacks), COMPARED_BOUND)
    # A value may be too high only at the lower bound, and too low only at the upper bound.
    is_right = [sides.any(axis=0).all() for sides in np.reshape(holds, (len(doubted), 2, -1))]
    wrong = [pairs[index] for index, ok in zip(doubted, is_right, strict=True) if not ok]
    return [relation.proof * count + site for relation, site in wrong]


def _wrong_amounts(
    mpc: Engine,
    past: PastStates,
    challenge: Challenge,
    proved: tuple[Shares, Shares],
    last: tuple[Shares, Shares],
) -> Steps[list[int]]:
    """Open where a plan is not the cheapest or a reported amount is false, by proof and site.

    Parameters
    ----------
    mpc, past, challenge
        The computation and its inputs.
    proved : (proof * site,), scale 2**65
        The optimality gap and the device cost of each plan.
    last : (part, site, interval)
        The prices and demands of the last proof, which is the cheapest plan if a site gap is due.
    """
    (gaps, costs), sent = proved, challenge.sent
    count, site_gap_at = len(sent.buses), challenge.check.site_gap_at
    # A gap far below zero is wrong as well: a bid that contradicts itself could hide any plan.
    errors, owners = [gaps], [np.arange(len(gaps))]
    for proof, number in enumerate(challenge.check.iterations):
        if number in sent.answers:
            owners.append(proof * count + np.arange(count))
            errors.append(past.cost(number) * _AMOUNT_SCALE - costs[owners[-1]])
    if site_gap_at is not None:
        price, cheapest = last
        extra = (past.demand(site_gap_at) - cheapest).claim(NARROW)
        paid = yield from mpc.inner(price, extra, sent.interval_count)
        least = (past.cost(site_gap_at) - past.site_gap(site_gap_at)) * _AMOUNT_SCALE
        owners.append(len(gaps) - count + np.arange(count))
        errors.append(least + (paid[:count] + paid[count:]) * 2 - costs[owners[-1]])
    error = concatenate(errors).claim(COMPARED_BOUND)
    most = mpc.constant([amount_tolerance(challenge.allowed, count, sent.interval_count)])
    is_near = yield from not_negative(
        mpc, concatenate([most - error, most + error]), COMPARED_BOUND
    )
    is_wrong = ~np.reshape(is_near, (2, -1)).all(axis=0)
    return [int(place) for place in np.concatenate(owners)[is_wrong]]


def marginal_prices(
    before: Register,
    now: Register,
    buses: Sequence[int],
    price: Floats,
    point: Floats,
    demand: Integers,
) -> Floats:
    """Return the prices at which the sites' answers are the cheapest, as the parties round them.

    Parameters
    ----------
    before, now
        The public parameters of the network step that was answered, and of the answer.
    buses
        The sites.
    price : (part, site, interval), currency per per-unit
        The prices that were answered.
    point : (part, site, interval), per-unit
        The states that went into that network step.
    demand : (part, site, interval), scale 2**32
        The demands of the answers, from :func:`plan_steps`.
    """
    offered = _price_factors(before, now, buses) * price / now.unit * 2.0**POWER_BITS
    pull = penalty_steps(now, buses) / _ONE * (power_steps(point) - demand)
    return np.asarray(np.rint(offered - pull) / 2.0**POWER_BITS * now.unit)


def plan_steps(site: Any, x: Floats) -> tuple[Integers, Integers]:
    """Return a site's active and reactive demands as the parties compute them, scale 2**32."""
    steps = power_steps(x)
    reactive = site.inject_q.copy()
    reactive.data = np.rint(reactive.data * 2.0**FACTOR_BITS)
    return (
        _demand_steps(power_steps(site.load_p), site.inject_p, steps, is_rounded=False),
        _demand_steps(power_steps(site.load_q), reactive, steps, is_rounded=True),
    )


def _demand_steps(load: Integers, inject: Any, x: Integers, *, is_rounded: bool) -> Integers:
    """Return load minus injection; ``inject`` has scale 2**30 if ``is_rounded``, else scale 1."""
    entries, moved = inject.tocoo(), [0] * len(load)
    for row, column, value in zip(entries.row, entries.col, entries.data, strict=True):
        moved[row] += int(value) * int(x[column])
    if is_rounded:
        half = 2 ** (FACTOR_BITS - 1)
        moved = [(value + half) >> FACTOR_BITS for value in moved]
    return np.asarray(load - np.array(moved, dtype=np.int64), dtype=np.int64)
